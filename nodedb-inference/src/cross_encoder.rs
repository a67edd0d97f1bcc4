//! A cross-encoder: BERT reads a query and a text together, and a classifier with one label scores the first token.

use std::path::Path;

use nodedb_types::Result;

use crate::bert::{Bert, Config, Linear};
use crate::folder::{ENCODER, TOKENIZER, WEIGHTS, read, read_json, unusable};
use crate::tokenizer::Tokenizer;
use crate::weights::Weights;

pub struct CrossEncoder {
    tokenizer: Tokenizer,
    tokens_max: usize,
    encoder: Bert,
    pooler: Linear,
    classifier: Linear,
}

impl CrossEncoder {
    /// The files that [`CrossEncoder::read`] needs.
    pub const FILES: &[&str] = &[ENCODER, TOKENIZER, WEIGHTS];

    /// Loads a `BertForSequenceClassification` from a folder. Fails with 0A000 for another architecture.
    pub fn read(folder: &Path) -> Result<CrossEncoder> {
        let config = Config::read(folder)?;
        let tokens_max = config.tokens_max();
        if tokens_max < 3 || config.type_vocab_size < 2 {
            return Err(unusable("it takes no pairs of texts"));
        }
        let tokenizer = Tokenizer::new(&read_json(folder, TOKENIZER)?, config.vocab_size)?;
        let file = read(folder, WEIGHTS)?;
        let weights = Weights::new(&file)?;
        let encoder = Bert::new(config, &weights)?;
        let width = encoder.width();
        Ok(CrossEncoder {
            tokenizer,
            tokens_max,
            encoder,
            classifier: Linear::new(&weights, "classifier", width, 1)
                .map_err(|_| unusable("it is not a cross-encoder with one label"))?,
            pooler: Linear::new(&weights, "pooler.dense", width, width)?,
        })
    }

    /// Returns the relevance of each text to `query`, from 0 to 1: the sigmoid of the model's output. A pair that is too
    /// long loses the end of its longer text.
    pub fn score(&self, query: &str, texts: &[String]) -> Vec<f64> {
        let pairs = self.tokenizer.encode_pairs(query, texts, self.tokens_max);
        let (states, width) = (self.encoder.encode(&pairs), self.encoder.width());
        let (mut first_tokens, mut at) = (Vec::new(), 0);
        for pair in &pairs {
            first_tokens.extend_from_slice(&states[at..][..width]);
            at += pair.ids.len() * width;
        }
        let pooled = Vec::from_iter(self.pooler.apply(&first_tokens).into_iter().map(f32::tanh));
        let logits = self.classifier.apply(&pooled).into_iter();
        logits
            .map(|logit| (1.0 + f64::from(-logit).exp()).recip())
            .collect()
    }
}
