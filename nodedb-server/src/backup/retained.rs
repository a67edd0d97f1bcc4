//! Connects the owner of retained log to the data directory and to the server's log (W5).

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use nodedb_data::backup::mark;
use nodedb_data::core::run::IoChoice;
use nodedb_data::inventory;
use nodedb_data::wal::retained::{LogGap, RetainedLog};
use nodedb_types::Result;

use crate::data_dir::with_io;

/// Tells `retained` what the last backup has copied, and makes it log each gap once. Call it before the cores start.
pub(crate) fn open(retained: &RetainedLog, data_dir: &Path) -> Result<()> {
    let backed_up = with_io(IoChoice::Threads, async |io| mark::read(io, data_dir).await)?;
    let known = Mutex::new(BTreeSet::new());
    let announce = move |gap: &LogGap| {
        let mut known = known.lock().unwrap_or_else(PoisonError::into_inner);
        let is_new = known.insert((gap.chain, gap.last));
        if is_new {
            tracing::warn!(
                files = %gap,
                hint = "The tables are not affected. Make a backup, and check the disk.",
                "a part of the log is damaged or missing; change streams and incremental backups cannot read across it"
            );
        }
        is_new
    };
    retained.open(backed_up, Box::new(announce));
    Ok(())
}

/// Reports the segments that are lost. The cores have started, so checkpoints have passed them.
pub(crate) fn report_lost(retained: &RetainedLog, data_dir: &Path) {
    let missing = with_io(IoChoice::Threads, async |io| {
        Ok(inventory::missing(io, data_dir).await?)
    });
    // After an error, the first reader of such a segment reports it.
    for gap in missing
        .iter()
        .flatten()
        .filter_map(|path| LogGap::of_file(path))
    {
        retained.report(&gap);
    }
}
