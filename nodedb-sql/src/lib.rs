//! SQL text to syntax trees, and back.

pub mod arbiter;
pub mod asof;
pub mod backtracking;
pub mod build;
pub mod dialect;
pub mod document;
pub mod exclusion;
pub mod extension;
mod like;
pub mod limits;
pub mod merge;
pub mod name;
pub mod parse;
pub mod query;
mod reset;
pub mod spelling;
pub mod statement;
pub mod tokens;
