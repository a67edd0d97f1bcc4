//! The files in a model's folder, and the limits on their sizes.

use std::path::Path;

use nodedb_types::{Failure, Result, SqlState};
use serde::de::DeserializeOwned;

pub const ENCODER: &str = "config.json";
pub const TOKENIZER: &str = "tokenizer.json";
pub const WEIGHTS: &str = "model.safetensors";

/// Creates the 39000 error for a model whose files are wrong. It must not look like the refusal of a text.
pub fn unusable(why: impl std::fmt::Display) -> Failure {
    Failure::new(
        SqlState::ExternalRoutineInvocationException,
        format!("cannot load the model: {why}"),
    )
}

/// Returns the size limit in bytes for one file of a model: 2 GiB for the weights, 64 MiB for any other.
pub fn file_bytes_max(file: &str) -> usize {
    if file == WEIGHTS { 2 << 30 } else { 64 << 20 }
}

pub fn read(folder: &Path, file: &str) -> Result<Vec<u8>> {
    let (path, failed) = (folder.join(file), |error| {
        unusable(format!("{file}: {error}"))
    });
    if std::fs::metadata(&path).map_err(failed)?.len() > file_bytes_max(file) as u64 {
        Err(unusable(format!("{file} is too large")))
    } else {
        std::fs::read(path).map_err(failed)
    }
}

pub fn read_json<T: DeserializeOwned>(folder: &Path, file: &str) -> Result<T> {
    serde_json::from_slice(&read(folder, file)?)
        .map_err(|error| unusable(format!("{file}: {error}")))
}
