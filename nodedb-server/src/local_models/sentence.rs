//! A folder as sentence-transformers saves it: a BERT encoder, pooling by the mean or the first token, and optional normalisation.

use std::path::Path;

use nodedb_types::{Failure, Result, vector};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value as Json};

use super::bert::Bert;
use super::tokenizer::Tokenizer;
use super::unusable;
use super::weights::Weights;

const MODULES: &str = "modules.json";
const ENCODER: &str = "config.json";
const SENTENCES: &str = "sentence_bert_config.json";
const POOLING: &str = "1_Pooling/config.json";
const TOKENIZER: &str = "tokenizer.json";
const WEIGHTS: &str = "model.safetensors";
pub const FILES: [&str; 6] = [MODULES, ENCODER, SENTENCES, POOLING, TOKENIZER, WEIGHTS];

#[derive(Deserialize)]
struct Module {
    r#type: String,
}

#[derive(Deserialize)]
struct Sentences {
    max_seq_length: usize,
    #[serde(default)]
    do_lower_case: bool,
}

pub struct SentenceModel {
    tokenizer: Tokenizer,
    encoder: Bert,
    sentences: Sentences,
    /// Otherwise the vector is that of the first token.
    pools_mean: bool,
    normalizes: bool,
}

/// Attention takes memory in the square of the tokens.
const TOKENS_MAX: usize = 4096;

/// Returns the size limit in bytes for one file of an embedding model: 2 GiB for the weights, 64 MiB for any other.
pub fn file_bytes_max(file: &str) -> usize {
    if file == WEIGHTS { 2 << 30 } else { 64 << 20 }
}

fn read(folder: &Path, file: &str) -> Result<Vec<u8>> {
    let (path, failed) = (folder.join(file), |error| {
        unusable(format!("{file}: {error}"))
    });
    if std::fs::metadata(&path).map_err(failed)?.len() > file_bytes_max(file) as u64 {
        Err(unusable(format!("{file} is too large")))
    } else {
        std::fs::read(path).map_err(failed)
    }
}

fn read_json<T: DeserializeOwned>(folder: &Path, file: &str) -> Result<T> {
    serde_json::from_slice(&read(folder, file)?)
        .map_err(|error| unusable(format!("{file}: {error}")))
}

impl SentenceModel {
    /// Loads a sentence-transformers model from a folder. Fails with 0A000 for an unsupported kind of model.
    pub fn read(folder: &Path) -> Result<SentenceModel> {
        let modules: Vec<Module> = read_json(folder, MODULES)?;
        let normalizes = match Vec::from_iter(
            modules
                .iter()
                .filter_map(|module| module.r#type.rsplit('.').next()),
        )[..]
        {
            ["Transformer", "Pooling"] => false,
            ["Transformer", "Pooling", "Normalize"] => true,
            _ => {
                return Err(Failure::unsupported(
                    "a local model with modules other than Transformer, Pooling and Normalize",
                ));
            }
        };
        let pooling: Map<String, Json> = read_json(folder, POOLING)?;
        let modes =
            pooling
                .iter()
                .filter_map(|(name, value)| match name.strip_prefix("pooling_mode")? {
                    "" => value.as_str(),
                    mode => (*value == true).then_some(mode),
                });
        let pools_mean = match Vec::from_iter(modes)[..] {
            ["_mean_tokens" | "mean"] => true,
            ["_cls_token" | "cls"] => false,
            _ => {
                return Err(Failure::unsupported(
                    "a local model with this kind of pooling",
                ));
            }
        };
        let config: Json = read_json(folder, ENCODER)?;
        let is_absolute = config
            .get("position_embedding_type")
            .is_none_or(|kind| kind == "absolute");
        if config["model_type"] != "bert" || config["hidden_act"] != "gelu" || !is_absolute {
            return Err(Failure::unsupported(
                "a local model that is not a plain BERT",
            ));
        }
        let config: super::bert::Config = serde_json::from_value(config).map_err(unusable)?;
        let mut sentences: Sentences = read_json(folder, SENTENCES)?;
        sentences.max_seq_length = sentences
            .max_seq_length
            .min(config.max_position_embeddings)
            .min(TOKENS_MAX);
        if sentences.max_seq_length < 2 {
            return Err(unusable("it takes no tokens"));
        }
        Ok(SentenceModel {
            tokenizer: Tokenizer::new(&read_json(folder, TOKENIZER)?, config.vocab_size)?,
            encoder: Bert::new(config, &Weights::new(&read(folder, WEIGHTS)?)?)?,
            sentences,
            pools_mean,
            normalizes,
        })
    }

    /// Computes one embedding vector per text. Texts are truncated to the model's maximum number of tokens.
    pub fn embed(&self, texts: &[String]) -> Vec<Vec<f32>> {
        let tokens = |text: &String| {
            if self.sentences.do_lower_case {
                self.tokenizer
                    .encode(&text.to_lowercase(), self.sentences.max_seq_length)
            } else {
                self.tokenizer.encode(text, self.sentences.max_seq_length)
            }
        };
        let tokens = Vec::from_iter(texts.iter().map(tokens));
        let (states, width) = (self.encoder.encode(&tokens), self.encoder.width());
        let mut rest = &states[..];
        let pooled = |tokens: &Vec<usize>| {
            let own;
            (own, rest) = rest.split_at(tokens.len() * width);
            let count = if self.pools_mean { tokens.len() } else { 1 };
            let mean =
                |at: usize| own[at..].iter().step_by(width).take(count).sum::<f32>() / count as f32;
            let mean = Vec::from_iter((0..width).map(mean));
            if self.normalizes {
                vector::l2_normalize(&mean)
            } else {
                mean
            }
        };
        tokens.iter().map(pooled).collect()
    }
}
