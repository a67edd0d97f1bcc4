//! Connects the owner of retained log to the data directory and to the server's log (W5).

use std::sync::{Mutex, PoisonError};

use nodedb_bridge::clock::TimeSource;
use nodedb_data::backup::mark;
use nodedb_data::core::run::IoChoice;
use nodedb_data::inventory;
use nodedb_data::wal::retained::{GapList, LogGap, RetainedLog, left_out};
use nodedb_types::Result;

use crate::data_dir::{DataDir, with_io};
use crate::time::MachineTime;

/// The gaps of this start. Each is logged once.
#[derive(Default)]
struct LoggedGaps(Mutex<Vec<(LogGap, u64)>>);

impl GapList for LoggedGaps {
    fn add(&self, gap: &LogGap) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Readers meet the same gap from different segments.
        if (known.iter()).any(|(own, _)| (own.chain, own.last) == (gap.chain, gap.last)) {
            return;
        }
        known.push((*gap, MachineTime::new().unix_ms()));
        drop(known);
        tracing::warn!(
            files = %gap,
            hint = "The tables are not affected. Make a backup, and check the disk.",
            "a part of the log is damaged or missing; change streams and incremental backups cannot read across it"
        );
    }

    fn all(&self) -> Vec<(LogGap, u64)> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

/// Tells `retained` what the last backup has copied, and where to report gaps. Call it before the cores start.
pub(crate) fn open(retained: &RetainedLog, data_dir: &DataDir) -> Result<()> {
    let (key, data_dir) = (data_dir.data_key(), &*data_dir.path);
    let backed_up = with_io(IoChoice::Threads, key, async |io| {
        mark::read(io, data_dir).await
    })?;
    retained.set_backed_up_before(backed_up);
    retained.set_gap_list(Box::new(LoggedGaps::default()));
    Ok(())
}

/// Reports the segments that are lost or were left out. The cores have started, so checkpoints have passed them.
pub(crate) fn report_lost(retained: &RetainedLog, data_dir: &DataDir) {
    let (key, data_dir) = (data_dir.data_key(), &*data_dir.path);
    let gaps = with_io(IoChoice::Threads, key, async |io| {
        let mut gaps = left_out(io, data_dir).await?;
        let missing = inventory::missing(io, data_dir).await?;
        gaps.extend(missing.iter().filter_map(|path| LogGap::of_file(path)));
        Ok(gaps)
    });
    // After an error, the first reader of such a segment reports it.
    for gap in gaps.iter().flatten() {
        retained.report(gap);
    }
}
