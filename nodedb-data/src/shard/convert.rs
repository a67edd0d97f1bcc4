//! Converts the shards' files from older format versions.
//!
//! Version 5 reads every extent that versions 3 and 4 have written. Version 4 added compressed
//! extents ([`crate::store::compression`]), version 5 a dictionary form for short texts. So only
//! the root is written again, over both old roots, the older one first. After an interruption there
//! is a valid root of either version, and the next start continues.

use std::path::Path;
use std::rc::Rc;

use nodedb_types::{Result, ShardId};

use super::checkpoint::read_root;
use super::manifest::Root;
use crate::io::IoHandle;
use crate::store::file::{StoreFile, open_dir};

/// Upgrades the shard files of a data directory that is not in use to the current format version. Files of the current
/// version stay unchanged. Fails with 55N01 if a file's version cannot be converted.
pub async fn convert(io: &Rc<IoHandle>, data_dir: &Path, shards: u16, database: u64) -> Result<()> {
    let dir = open_dir(io, data_dir).await?;
    for shard in (0..shards).map(ShardId) {
        let Some(file) = StoreFile::open(io, &dir, shard).await? else {
            continue;
        };
        let converted = convert_file(&file, database).await;
        file.close().await?;
        converted?;
    }
    Ok(())
}

async fn convert_file(file: &StoreFile, database: u64) -> Result<()> {
    while let Some(newest) = read_root(file, database).await? {
        if !file
            .read_roots()
            .await?
            .iter()
            .any(|r| Root::is_previous(r))
        {
            break;
        }
        let sequence = newest.sequence + 1;
        let root = Root { sequence, ..newest };
        file.write_root(sequence, &root.encode()?).await?;
    }
    Ok(())
}
