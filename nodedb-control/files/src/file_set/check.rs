//! Verifies a file set against its list. Nothing here comes from the cache.

use std::sync::Arc;

use nodedb_types::Result;
use nodedb_types::file_set::FileSet;

use super::decode::Batches;
use super::fetch::Fetcher;
use super::folder::{Folder, checksum, damaged, verify};
use super::list::{self, LIST_NAME, List};

/// The bytes of a Parquet file before its first chunk.
const MAGIC: &[u8] = b"PAR1";

/// Checks that all files exist and have their sizes. With `reads_all` it verifies every byte, and decodes every chunk.
pub(crate) fn check(folder: Folder, set: &FileSet, reads_all: bool) -> Result<()> {
    let folder = folder.uncached();
    let list = List::decode(&folder.send_verified(LIST_NAME, set.checksum)?.wait()?)?;
    let sizes = folder.sizes()?;
    for (number, file) in list.files.iter().enumerate() {
        let (name, index) = (list::file_name(number), list::index_name(number));
        let url = folder.url_of(&name);
        match sizes.get(&name) {
            None => return Err(damaged(&url, "is missing")),
            Some(bytes) if *bytes != file.bytes => return Err(damaged(&url, "has a wrong size")),
            Some(_) => {}
        }
        if number + 1 < list.files.len() && !sizes.contains_key(&index) {
            return Err(damaged(&folder.url_of(&index), "is missing"));
        }
        if reads_all {
            let (start, expected) = file.footer;
            let magic = folder.send(&name, Some(0..MAGIC.len() as u64))?;
            let footer = folder.send(&name, Some(start..file.bytes))?;
            verify(&url, &magic.wait()?, checksum(MAGIC))?;
            verify(&url, &footer.wait()?, expected)?;
        }
    }
    if !reads_all || list.columns.is_empty() {
        return Ok(());
    }
    let (url, types) = (folder.url_of(LIST_NAME), list.columns.clone());
    let all = (0..types.len()).collect();
    let fetcher = Fetcher::new(folder, list, all, Box::new(|_| true), Arc::new(|_| Ok(())));
    let (mut batches, mut rows) = (Batches::new(fetcher, &types)?, 0);
    while let Some(batch) = batches.next()? {
        rows += batch.num_rows() as u64;
    }
    if rows != set.rows {
        return Err(damaged(&url, "has a wrong number of rows"));
    }
    Ok(())
}
