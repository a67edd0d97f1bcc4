//! Runs BERT models on the CPU: text embeddings and cross-encoders.
//!
//! Every call blocks its thread. Threads and downloads belong to `nodedb-server`. This is a crate of its own so that a
//! debug build can optimise it.
//!
//! | module | holds |
//! |---|---|
//! | `sentence` | an embedding model: pooling and normalisation |
//! | `cross_encoder` | a model that scores a text for a query |
//! | `bert` | the encoder |
//! | `tokenizer` | WordPiece |
//! | `weights` | the safetensors format |
//! | `folder` | a model's files |
//! | `simd` | products of matrices, and the functions of rows |

mod bert;
mod cross_encoder;
mod folder;
mod sentence;
mod simd;
mod tokenizer;
mod weights;

pub use cross_encoder::CrossEncoder;
pub use folder::{WEIGHTS, file_bytes_max, unusable};
pub use sentence::SentenceModel;
