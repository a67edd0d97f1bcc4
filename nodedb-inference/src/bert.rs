//! The BERT encoder, in 32-bit floats. The tokens of several texts are the rows of one matrix, without padding.

use std::path::Path;

use nodedb_types::{Failure, Result};
use serde::Deserialize;
use serde_json::Value as Json;

use crate::folder::{ENCODER, read_json, unusable};
use crate::simd::{self, Panels, add_product};
use crate::tokenizer::Tokens;
use crate::weights::Weights;

/// Attention takes memory in the square of the tokens.
const TOKENS_MAX: usize = 4096;

/// The dimensions and parameters of a BERT model, from its `config.json`.
#[derive(Deserialize)]
pub struct Config {
    pub vocab_size: usize,
    pub type_vocab_size: usize,
    max_position_embeddings: usize,
    hidden_size: usize,
    intermediate_size: usize,
    num_attention_heads: usize,
    num_hidden_layers: usize,
    layer_norm_eps: f32,
}

impl Config {
    /// Reads the configuration in a model's folder. Fails with 0A000 for another architecture.
    pub fn read(folder: &Path) -> Result<Config> {
        let config: Json = read_json(folder, ENCODER)?;
        let is_absolute = config
            .get("position_embedding_type")
            .is_none_or(|kind| kind == "absolute");
        if config["model_type"] != "bert" || config["hidden_act"] != "gelu" || !is_absolute {
            return Err(Failure::unsupported(
                "a local model that is not a plain BERT",
            ));
        }
        serde_json::from_value(config).map_err(unusable)
    }

    /// Returns the most tokens that a text may have.
    pub fn tokens_max(&self) -> usize {
        self.max_position_embeddings.min(TOKENS_MAX)
    }
}

pub struct Bert {
    config: Config,
    words: Vec<f32>,
    positions: Vec<f32>,
    types: Vec<f32>,
    norm: Norm,
    layers: Vec<Layer>,
}

struct Layer {
    query: Linear,
    key: Linear,
    value: Linear,
    attended: Linear,
    attended_norm: Norm,
    intermediate: Linear,
    output: Linear,
    output_norm: Norm,
}

/// A linear layer.
pub struct Linear {
    weight: Panels,
    bias: Vec<f32>,
}

impl Linear {
    pub fn new(weights: &Weights<'_>, name: &str, inputs: usize, outputs: usize) -> Result<Linear> {
        let weight = weights.get(&format!("{name}.weight"), &[outputs, inputs])?;
        Ok(Linear {
            weight: Panels::new((inputs, outputs), &weight, (1, inputs)),
            bias: weights.get(&format!("{name}.bias"), &[outputs])?,
        })
    }

    pub fn apply(&self, rows: &[f32]) -> Vec<f32> {
        let inputs = self.weight.rows();
        let count = rows.len() / inputs;
        let mut out = self.bias.repeat(count);
        add_product(
            count,
            (rows, inputs),
            &self.weight,
            (&mut out, self.bias.len()),
        );
        out
    }
}

/// A layer normalisation.
struct Norm {
    weight: Vec<f32>,
    bias: Vec<f32>,
    epsilon: f32,
}

impl Norm {
    fn new(weights: &Weights<'_>, parent: &str, config: &Config) -> Result<Norm> {
        let get =
            |part: &str| weights.get(&format!("{parent}.LayerNorm.{part}"), &[config.hidden_size]);
        Ok(Norm {
            weight: get("weight")?,
            bias: get("bias")?,
            epsilon: config.layer_norm_eps,
        })
    }

    /// Adds `other` to the rows, and normalises each.
    fn add_and_apply(&self, rows: &mut [f32], other: &[f32]) {
        for (x, other) in rows.iter_mut().zip(other) {
            *x += other;
        }
        simd::normalize(rows, &self.weight, &self.bias, self.epsilon);
    }
}

impl Bert {
    pub fn new(config: Config, weights: &Weights<'_>) -> Result<Bert> {
        let (width, wide) = (config.hidden_size, config.intermediate_size);
        if [width, wide, config.type_vocab_size].contains(&0)
            || !width.is_multiple_of(config.num_attention_heads)
        {
            return Err(unusable("its dimensions are inconsistent"));
        }
        let layer = |number: usize| {
            let name = |part: &str| format!("encoder.layer.{number}.{part}");
            let linear =
                |part: &str, inputs, outputs| Linear::new(weights, &name(part), inputs, outputs);
            Ok(Layer {
                query: linear("attention.self.query", width, width)?,
                key: linear("attention.self.key", width, width)?,
                value: linear("attention.self.value", width, width)?,
                attended: linear("attention.output.dense", width, width)?,
                attended_norm: Norm::new(weights, &name("attention.output"), &config)?,
                intermediate: linear("intermediate.dense", width, wide)?,
                output: linear("output.dense", wide, width)?,
                output_norm: Norm::new(weights, &name("output"), &config)?,
            })
        };
        let table = |name: &str, rows: usize| {
            weights.get(
                &format!("embeddings.{name}_embeddings.weight"),
                &[rows, width],
            )
        };
        Ok(Bert {
            words: table("word", config.vocab_size)?,
            positions: table("position", config.max_position_embeddings)?,
            types: table("token_type", config.type_vocab_size)?,
            norm: Norm::new(weights, "embeddings", &config)?,
            layers: (0..config.num_hidden_layers)
                .map(layer)
                .collect::<Result<_>>()?,
            config,
        })
    }

    pub fn width(&self) -> usize {
        self.config.hidden_size
    }

    /// Runs the BERT model on tokenized texts. Returns one vector of [`Bert::width`] floats per token, all concatenated.
    ///
    /// Each text must have 1 to [`Config::tokens_max`] token ids, all below `vocab_size`. A pair needs two token types.
    pub fn encode(&self, texts: &[Tokens]) -> Vec<f32> {
        let width = self.width();
        let (mut states, mut positions) = (Vec::new(), Vec::new());
        for text in texts {
            for (at, id) in text.ids.iter().enumerate() {
                let of_type = &self.types[usize::from(at >= text.first_length) * width..];
                let word = self.words[id * width..][..width].iter();
                states.extend(word.zip(of_type).map(|(word, of_type)| word + of_type));
            }
            positions.extend_from_slice(&self.positions[..text.ids.len() * width]);
        }
        self.norm.add_and_apply(&mut states, &positions);
        for layer in &self.layers {
            let attended = layer.attended.apply(&self.attend(layer, &states, texts));
            layer.attended_norm.add_and_apply(&mut states, &attended);
            let mut wide = layer.intermediate.apply(&states);
            simd::gelu(&mut wide);
            layer
                .output_norm
                .add_and_apply(&mut states, &layer.output.apply(&wide));
        }
        states
    }

    /// Self-attention within each text, with the heads side by side.
    fn attend(&self, layer: &Layer, states: &[f32], texts: &[Tokens]) -> Vec<f32> {
        let [queries, keys, values] =
            [&layer.query, &layer.key, &layer.value].map(|part| part.apply(states));
        let (width, head) = (self.width(), self.width() / self.config.num_attention_heads);
        let (mut out, mut first) = (vec![0.0; states.len()], 0);
        for count in texts.iter().map(|text| text.ids.len()) {
            for at in (first..first + width).step_by(head) {
                let mut scores = vec![0.0; count * count];
                let keys = Panels::new((head, count), &keys[at..], (1, width));
                add_product(count, (&queries[at..], width), &keys, (&mut scores, count));
                simd::softmax(&mut scores, count, (head as f32).sqrt().recip());
                let values = Panels::new((count, head), &values[at..], (width, 1));
                add_product(count, (&scores, count), &values, (&mut out[at..], width));
            }
            first += count * width;
        }
        out
    }
}
