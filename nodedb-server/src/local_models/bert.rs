//! The BERT encoder, in 32-bit floats. The tokens of several texts are the rows of one matrix, without padding.

use std::f32::consts::FRAC_1_SQRT_2;

use nodedb_types::Result;
use serde::Deserialize;

use super::matrix::add_product;
use super::unusable;
use super::weights::Weights;

/// The dimensions and parameters of a BERT model, from its `config.json`.
#[derive(Deserialize)]
pub struct Config {
    pub vocab_size: usize,
    pub max_position_embeddings: usize,
    type_vocab_size: usize,
    hidden_size: usize,
    intermediate_size: usize,
    num_attention_heads: usize,
    num_hidden_layers: usize,
    layer_norm_eps: f32,
}

pub struct Bert {
    config: Config,
    words: Vec<f32>,
    positions: Vec<f32>,
    /// All tokens have the first type.
    types: Vec<f32>,
    norm: Affine,
    layers: Vec<Layer>,
}

struct Layer {
    query: Affine,
    key: Affine,
    value: Affine,
    attended: Affine,
    attended_norm: Affine,
    intermediate: Affine,
    output: Affine,
    output_norm: Affine,
}

/// The parameters of a linear layer or of a layer normalisation.
struct Affine {
    weight: Vec<f32>,
    bias: Vec<f32>,
}

impl Affine {
    /// `shape`: of the weight, the outputs first.
    fn new(weights: &Weights<'_>, name: &str, shape: &[usize]) -> Result<Affine> {
        Ok(Affine {
            weight: weights.get(&format!("{name}.weight"), shape)?,
            bias: weights.get(&format!("{name}.bias"), &shape[..1])?,
        })
    }

    fn linear(&self, rows: &[f32]) -> Vec<f32> {
        let (outputs, inputs) = (self.bias.len(), self.weight.len() / self.bias.len());
        let count = rows.len() / inputs;
        let mut out = self.bias.repeat(count);
        add_product(
            (count, inputs, outputs),
            (rows, inputs, 1),
            (&self.weight, 1, inputs),
            (&mut out, outputs),
        );
        out
    }

    /// Adds `other` to the rows, and normalises each.
    fn add_and_normalize(&self, rows: &mut [f32], other: &[f32], epsilon: f32) {
        rows.iter_mut()
            .zip(other)
            .for_each(|(x, other)| *x += other);
        let width = self.bias.len();
        for row in rows.chunks_exact_mut(width) {
            let mean = row.iter().sum::<f32>() / width as f32;
            let variance = row.iter().map(|x| (x - mean) * (x - mean)).sum::<f32>() / width as f32;
            let scale = (variance + epsilon).sqrt().recip();
            for ((x, weight), bias) in row.iter_mut().zip(&self.weight).zip(&self.bias) {
                *x = (*x - mean) * scale * weight + bias;
            }
        }
    }
}

fn softmax(row: &mut [f32], scale: f32) {
    let most = row.iter().copied().fold(f32::MIN, f32::max);
    row.iter_mut()
        .for_each(|x| *x = ((*x - most) * scale).exp());
    let sum: f32 = row.iter().sum();
    row.iter_mut().for_each(|x| *x /= sum);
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
            let part = |name: &str, shape: &[usize]| {
                Affine::new(weights, &format!("encoder.layer.{number}.{name}"), shape)
            };
            Ok(Layer {
                query: part("attention.self.query", &[width, width])?,
                key: part("attention.self.key", &[width, width])?,
                value: part("attention.self.value", &[width, width])?,
                attended: part("attention.output.dense", &[width, width])?,
                attended_norm: part("attention.output.LayerNorm", &[width])?,
                intermediate: part("intermediate.dense", &[wide, width])?,
                output: part("output.dense", &[width, wide])?,
                output_norm: part("output.LayerNorm", &[width])?,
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
            norm: Affine::new(weights, "embeddings.LayerNorm", &[width])?,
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
    /// There must be at least one text. Each must have 1 to `max_position_embeddings` token ids, all below `vocab_size`.
    pub fn encode(&self, texts: &[Vec<usize>]) -> Vec<f32> {
        let (width, epsilon) = (self.width(), self.config.layer_norm_eps);
        let (mut states, mut positions) = (Vec::new(), Vec::new());
        for ids in texts {
            for id in ids {
                states.extend(
                    self.words[id * width..][..width]
                        .iter()
                        .zip(&self.types)
                        .map(|(word, of)| word + of),
                );
            }
            positions.extend_from_slice(&self.positions[..ids.len() * width]);
        }
        self.norm
            .add_and_normalize(&mut states, &positions, epsilon);
        for layer in &self.layers {
            let attended = layer.attended.linear(&self.attend(layer, &states, texts));
            layer
                .attended_norm
                .add_and_normalize(&mut states, &attended, epsilon);
            let mut wide = layer.intermediate.linear(&states);
            // GELU.
            wide.iter_mut()
                .for_each(|x| *x *= 0.5 * (1.0 + libm::erff(*x * FRAC_1_SQRT_2)));
            layer
                .output_norm
                .add_and_normalize(&mut states, &layer.output.linear(&wide), epsilon);
        }
        states
    }

    /// Self-attention within each text, with the heads side by side.
    fn attend(&self, layer: &Layer, states: &[f32], texts: &[Vec<usize>]) -> Vec<f32> {
        let [queries, keys, values] =
            [&layer.query, &layer.key, &layer.value].map(|part| part.linear(states));
        let (width, head) = (self.width(), self.width() / self.config.num_attention_heads);
        let (mut out, mut first) = (vec![0.0; states.len()], 0);
        for count in texts.iter().map(Vec::len) {
            for at in (first..first + width).step_by(head) {
                let mut scores = vec![0.0; count * count];
                add_product(
                    (count, head, count),
                    (&queries[at..], width, 1),
                    (&keys[at..], 1, width),
                    (&mut scores, count),
                );
                scores
                    .chunks_exact_mut(count)
                    .for_each(|row| softmax(row, (head as f32).sqrt().recip()));
                add_product(
                    (count, count, head),
                    (&scores, count, 1),
                    (&values[at..], width, 1),
                    (&mut out[at..], width),
                );
            }
            first += count * width;
        }
        out
    }
}
