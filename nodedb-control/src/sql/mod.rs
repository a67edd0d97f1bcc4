//! From text to statements.
//!
//! [`parse`] cuts and parses a text under the caps of [`limits`], its tokens put into the parser's
//! spelling before; [`ddl`] and [`alter`] give schema changes their meaning, [`stream`] reads change
//! streams, [`copy`] the syntax of COPY, [`transaction`] that of transactions, [`sequence`] and
//! [`serial`] sequences and the columns that have one. Queries and writes are bound by `nodedb-query`.

pub mod access_token;
pub mod alter;
pub mod arbiter;
mod asof;
mod backtracking;
pub mod comment;
pub mod constraint;
pub mod copy;
pub mod cursor;
pub mod ddl;
mod dialect;
mod document;
mod exclusion;
pub mod grant;
pub mod index;
pub mod key_value;
pub mod like;
pub mod limits;
mod merge;
pub mod options;
pub mod parse;
pub mod policy;
pub mod role;
pub mod sequence;
pub mod serial;
pub mod setting;
mod spelling;
pub mod stream;
pub mod timeseries;
mod tokens;
pub mod transaction;
