//! Acquires locks for statements. The cores keep row locks, and [`crate::node::locks`] the others.

pub mod advisory;
pub mod borrowed;
pub(crate) mod range;
pub(crate) mod row;
pub mod table;
