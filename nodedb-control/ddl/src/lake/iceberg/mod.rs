//! Publishes tables as Apache Iceberg tables, for other engines to read.
//!
//! [`option`] has the table option and the rights, [`refresh`] runs `REFRESH ICEBERG`, and [`state`] stores the result.

mod copies;
pub(super) mod decimal;
pub mod option;
pub mod refresh;
pub mod state;

pub use state::{expire, named_locations};
