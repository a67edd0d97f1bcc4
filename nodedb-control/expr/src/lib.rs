//! Typed expressions and relational trees, the functions of SQL, and the one evaluator.
//!
//! The binder (`nodedb-query`) makes an [`expr::Expr`] or a [`rel::Rel`], the planner (`nodedb-planner`) rewrites it, and
//! the executor, the writes and the cores all evaluate expressions with the code here. So an expression has one meaning
//! everywhere.
//!
//! | modules | contain |
//! |---|---|
//! | [`size`], [`volatility`], [`name`], [`oid`], [`coercion`], [`type_name`] | rules about values, names and types |
//! | [`sketch`], [`collation`], [`spatial`], [`text_search`], [`algorithm`] | the algorithms behind functions |
//! | [`array`], [`routine`], [`property_graph`], [`publication`], [`extension`], [`user_type`] | definitions of catalog objects |
//! | [`statistics`] | row counts and samples of tables, for the planner |
//! | [`catalog`] | the traits through which SQL sees the catalog and the session |
//! | [`batch`], [`function`], [`aggregate`] | the tables of functions and aggregates, with their kernels |
//! | [`expr`], [`rel`] | the bound trees. They contain each other, because a subquery is an expression. |
//!
//! A module imports only those above it in this table.

pub mod aggregate;
pub mod algorithm;
pub mod array;
pub mod batch;
pub mod case;
pub mod catalog;
pub mod coercion;
pub mod collation;
pub mod expr;
pub mod extension;
pub mod function;
pub mod name;
pub mod oid;
pub mod property_graph;
pub mod publication;
pub mod routine;
pub mod size;
pub mod sketch;
pub mod spatial;
pub mod statistics;
pub mod text_search;
pub mod type_name;
pub mod user_type;
pub mod volatility;

pub use expr::{partition, rel};
