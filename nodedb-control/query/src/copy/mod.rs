//! The options of `COPY`, and the decoding of its rows from text, CSV or PostgreSQL's binary format.
//!
//! [`options`] validates the options against a table. [`columns`] turns the input into the values of its columns, with
//! `nodedb_types::delimited` or [`binary`]. Sessions write the rows.

pub mod binary;
pub mod columns;
pub mod options;
