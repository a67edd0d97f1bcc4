//! Files as tables: the readers of Parquet, CSV, TSV and NDJSON, and the writers of Parquet and `.npy`.
//!
//! [`FileTables`] serves the paths in statements. Uploads and `ndb import` use the readers in [`text`] and [`parquet`]
//! directly. A [`location`] is on this machine or in a bucket. The server implements the traits of [`bucket`].
//! [`LakeFiles`] writes and reads the file sets of tablespaces, and writes Iceberg's metadata.
//!
//! Everything here blocks. Nothing here checks privileges: the binder and `COPY` do that before they pass a path.

pub mod bucket;
mod file_set;
pub mod format;
mod iceberg;
mod lake;
pub mod location;
pub mod modes;
pub mod npy;
pub mod output;
pub mod parquet;
mod remote;
mod table;
pub mod text;

pub use lake::LakeFiles;
pub use table::{FileTables, Upload};
