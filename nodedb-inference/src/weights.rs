//! The safetensors format: the length of a JSON header, that header, and the little-endian elements of all tensors.

use std::cell::Cell;

use nodedb_types::{Failure, Result};
use serde::Deserialize;
use serde_json::Value as Json;

use crate::folder::unusable;

pub struct Weights<'a> {
    header: Json,
    data: &'a [u8],
    /// Bytes that tensors may still take. Tensors that share their bytes could make a small file fill the memory.
    unused: Cell<usize>,
}

#[derive(Deserialize)]
struct Tensor {
    dtype: String,
    shape: Vec<usize>,
    data_offsets: (usize, usize),
}

impl<'a> Weights<'a> {
    pub fn new(file: &'a [u8]) -> Result<Weights<'a>> {
        let parts = file
            .split_first_chunk()
            .and_then(|(length, rest)| rest.split_at_checked(u64::from_le_bytes(*length) as usize));
        let (header, data) = parts.ok_or_else(|| unusable("its weights file is truncated"))?;
        Ok(Weights {
            header: serde_json::from_slice(header).map_err(unusable)?,
            data,
            unused: Cell::new(data.len()),
        })
    }

    /// Returns the elements of the tensor `name` in row-major order. Fails unless the tensor has the given `shape`.
    pub fn get(&self, name: &str, shape: &[usize]) -> Result<Vec<f32>> {
        let wrong = || unusable(format!("the tensor {name} is missing or has another shape"));
        let tensor = self
            .header
            .get(name)
            .or_else(|| self.header.get(format!("bert.{name}")));
        let tensor = tensor
            .and_then(|tensor| Tensor::deserialize(tensor).ok())
            .ok_or_else(wrong)?;
        if tensor.dtype != "F32" {
            return Err(Failure::unsupported(
                "a local model whose weights are not 32-bit floats",
            ));
        }
        let length = shape
            .iter()
            .try_fold(size_of::<f32>(), |bytes, size| bytes.checked_mul(*size));
        let bytes = self.data.get(tensor.data_offsets.0..tensor.data_offsets.1);
        let bytes = bytes
            .filter(|bytes| tensor.shape == shape && Some(bytes.len()) == length)
            .ok_or_else(wrong)?;
        self.unused.set(
            self.unused
                .get()
                .checked_sub(bytes.len())
                .ok_or_else(|| unusable("its tensors overlap"))?,
        );
        Ok(bytes
            .as_chunks()
            .0
            .iter()
            .map(|element| f32::from_le_bytes(*element))
            .collect())
    }
}
