//! Acquires table locks and advisory locks for statements. Their state is in [`crate::node::locks`].

pub mod advisory;
pub mod table;
