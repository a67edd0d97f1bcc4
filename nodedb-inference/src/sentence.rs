//! A folder as sentence-transformers saves it: a BERT encoder, pooling by the mean or the first token, and optional normalisation.

use std::path::Path;

use nodedb_types::{Failure, Result, vector};
use serde::Deserialize;
use serde_json::{Map, Value as Json};

use crate::bert::{Bert, Config};
use crate::folder::{ENCODER, TOKENIZER, WEIGHTS, read, read_json, unusable};
use crate::tokenizer::{Tokenizer, Tokens};
use crate::weights::Weights;

const MODULES: &str = "modules.json";
const SENTENCES: &str = "sentence_bert_config.json";
const POOLING: &str = "1_Pooling/config.json";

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

impl SentenceModel {
    /// The files that [`SentenceModel::read`] needs.
    pub const FILES: &[&str] = &[MODULES, ENCODER, SENTENCES, POOLING, TOKENIZER, WEIGHTS];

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
        let config = Config::read(folder)?;
        let mut sentences: Sentences = read_json(folder, SENTENCES)?;
        sentences.max_seq_length = sentences.max_seq_length.min(config.tokens_max());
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
        let pooled = |tokens: &Tokens| {
            let own;
            (own, rest) = rest.split_at(tokens.ids.len() * width);
            let count = if self.pools_mean { tokens.ids.len() } else { 1 };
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
