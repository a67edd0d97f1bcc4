//! Converts a data directory of the previous format when a server opens it.
//!
//! 1. The files of the shards are converted (`nodedb_data::shard::convert`). The WAL stays as it is.
//! 2. The manifest is written in the current format.
//!
//! After a crash the manifest still has the old format, so the next start continues the conversion.

use nodedb_data::core::run::IoChoice;
use nodedb_data::shard::convert::convert as convert_store;
use nodedb_types::{Result, SqlState};

use super::{DataDir, FORMAT, with_io, write_manifest};

/// Converts a data directory to the current format, unless it already has that format.
pub(crate) fn convert(dir: &mut DataDir) -> Result<()> {
    let from = dir.manifest.format;
    if from == FORMAT {
        return Ok(());
    }
    let shown = dir.path.display().to_string();
    tracing::info!(
        from,
        to = FORMAT,
        data_dir = shown,
        "converting the data directory"
    );
    let (shards, database) = (dir.manifest.shards, dir.manifest.database_id()?);
    with_io(IoChoice::Threads, async |io| {
        convert_store(io, &dir.path, shards, database).await
    })?;
    match write_manifest(&dir.path, &dir.manifest) {
        Ok(text) => {
            dir.text = text;
            dir.manifest.format = FORMAT;
            tracing::info!(data_dir = shown, "the data directory is converted");
            Ok(())
        }
        // A full disk keeps no server from its start.
        Err(failure) if failure.code() == SqlState::DiskFull => {
            tracing::warn!("could not finish converting the data directory: {failure}");
            Ok(())
        }
        Err(failure) => Err(failure),
    }
}
