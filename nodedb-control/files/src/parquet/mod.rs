//! Decodes Parquet files that may be damaged or crafted, for files as tables and for `ndb import`.
//!
//! `limits` checks the footer and the page headers before the library allocates for them, and [`pages`] checks the content
//! of pages. [`values`] maps columns to SQL types and cells to values.

mod arrow_schema;
mod limits;
pub mod pages;
pub mod values;
