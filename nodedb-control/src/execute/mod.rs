//! Runs the reading part of a statement: requests to the cores, the relational executor and nested statements.

pub mod bulk;
pub mod compute;
pub mod nested;
pub mod ordered;
pub mod read;
pub mod scan;
