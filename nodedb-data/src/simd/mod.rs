//! Kernels with explicit vector instructions that only the data plane uses. Each has a portable version beside it.

pub mod signs;
