//! Acquires table locks, range locks and advisory locks for statements. Their state is in [`crate::node::locks`].

pub mod advisory;
pub mod borrowed;
pub(crate) mod range;
pub mod table;
