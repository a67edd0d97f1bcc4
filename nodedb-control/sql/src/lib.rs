//! SQL text to syntax trees, and back.
//!
//! 1. [`tokens`] cuts a text into tokens by PostgreSQL's rules, and [`limits`] caps their depth and number.
//! 2. [`parse`] splits them into statements. The leading words select a row of [`statement::STATEMENTS`], which has the
//!    statement's parser. That grammar is ours.
//! 3. `select` has the grammar of queries. Expressions are parsed by sqlparser, to which `dialect` adds operators and
//!    operands. The trees are sqlparser's, and [`extension`] holds what they have no field for.
//! 4. [`print`] is the only way from a tree to text, and [`build`] the only way to an internal statement (law Q2).
//!
//! This crate knows no catalog. Names and types are resolved by `nodedb-query`.

mod backtracking;
mod data_type;
mod dialect;
pub mod extension;
mod grammar;
pub mod limits;
pub mod literals;
pub mod name;
pub mod normalize;
mod object;
pub mod operator;
pub mod plpgsql;
pub mod print;
pub mod query;
mod rewrite;
mod select;
mod special_call;
pub mod statement;
pub mod stored;
mod subquery;
mod tokens;
mod unicode;
mod unsupported;
mod word;

pub use statement::{build, parse};

pub use extension::{graph_table, temporal};

#[cfg(test)]
mod tests;
