//! The state of a table that its shard has set aside (N1). `core::set_aside` says when that happens.
//!
//! The table stays in the shard and in its checkpoints, as far as it has come, but it is neither read nor changed.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use nodedb_types::limits::CHUNK_IDS;
use nodedb_types::{Collection, CollectionId, Failure, Result, ShardId, SqlState};

use super::manifest::{SetAsideMark, TableEntry};
use super::table::Table;
use crate::inventory;
use crate::io::{IoErrorKind, IoHandle};
use crate::pace::{Budget, ROW_READ};
use crate::store::columns::Columns;
use crate::store::extent::Extent;
use crate::store::file::damaged;

/// The folder of a data directory with the log records that such tables have skipped.
pub const FOLDER: &str = "set-aside";
/// A file in [`FOLDER`] begins with its magic and the version 1.
pub const HEADER: &[u8] = b"NDBASIDE\x01\0\0\0";

/// Lists the files with skipped records in a data directory, in the order of their names.
pub async fn copies(io: &IoHandle, data_dir: &Path) -> Result<Vec<PathBuf>> {
    let folder = data_dir.join(FOLDER);
    let names = match io.list_dir(&*folder).await {
        Err(error) if error.kind == IoErrorKind::NotFound => Vec::new(),
        names => names?,
    };
    let finished = names.iter().filter(|name| name.ends_with(".log"));
    Ok(finished.map(|name| folder.join(name)).collect())
}

/// How the names of a table's files in [`FOLDER`] begin.
pub fn copy_prefix(table: CollectionId, shard: ShardId) -> String {
    format!("table-{}-shard-{:03}-", table.0, shard.0)
}

/// Whether the inventory names a file with skipped records of this table that is gone.
pub async fn has_lost_copy(
    io: &IoHandle,
    data_dir: &Path,
    table: CollectionId,
    shard: ShardId,
) -> Result<bool> {
    let (present, prefix) = (copies(io, data_dir).await?, copy_prefix(table, shard));
    let is_own = |path: &&PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str());
        name.is_some_and(|name| name.starts_with(&prefix))
    };
    let listed = inventory::list_of(io, data_dir, &[FOLDER]).await?;
    let mut own = listed.iter().filter(is_own);
    Ok(own.any(|path| !present.contains(path)))
}

/// Returns the records in the bytes of a file in [`FOLDER`], or `None` if the file is damaged. Zeros may follow them.
pub fn records_of_copy(bytes: &[u8]) -> Option<&[u8]> {
    let (body, crc) = bytes.split_last_chunk()?;
    let is_whole = crc32c::crc32c(body).to_le_bytes() == *crc;
    body.strip_prefix(HEADER).filter(|_| is_whole)
}

/// Characters of a reason that a checkpoint keeps.
const REASON_CHARS_MAX: usize = 500;

/// The state of a damaged table while it is set aside (taken out of service).
pub(super) struct SetAside {
    pub mark: SetAsideMark,
    /// A record was skipped since the table's records were last copied out.
    is_copy_due: bool,
    /// The table's original entry in the checkpoint manifest, if the table failed to load. Such a table is empty in memory,
    /// so later checkpoints write this entry again.
    pub unloaded: Option<Rc<TableEntry>>,
}

/// Whether an error is caused by the table's content rather than by the disk. Such an error takes only that table out of
/// service. A disk error may be temporary, so it stops the core instead.
pub fn is_of_table(failure: &Failure) -> bool {
    !matches!(failure.code(), SqlState::IoError | SqlState::DiskFull)
}

/// What an operator can do about damage.
pub const DAMAGE_HINT: &str = "Restore a backup, or save the readable rows with ndb salvage. In a cluster, remove this node, wipe its data directory and join it again.";

/// Creates the XX001 error that names the table to which a damaged page belongs.
pub fn damaged_table(table: &Collection, cause: &Failure) -> Failure {
    let kind = if table.id.is_system() {
        "catalog table"
    } else {
        "table"
    };
    Failure::new(
        SqlState::DataCorrupted,
        format!("{kind} \"{}\" is damaged", table.name),
    )
    .with_detail(format!("A read failed: {}.", cause.message()))
    .with_hint(DAMAGE_HINT)
}

impl SetAsideMark {
    /// Creates the record that a damaged table is set aside (out of service), with the message of `failure` as the reason.
    pub fn new(failure: &Failure) -> SetAsideMark {
        SetAsideMark {
            why: failure.message().chars().take(REASON_CHARS_MAX).collect(),
            has_skipped: false,
        }
    }
}

impl Table {
    /// Whether the page at `extent` is part of the table's key index or columns.
    pub fn has_page_at(&self, extent: Extent) -> bool {
        let is_column = |columns: &RefCell<Columns>| {
            columns
                .borrow()
                .snapshot()
                .parts
                .number_at(extent)
                .is_some()
        };
        self.pages.borrow().snapshot().0.number_at(extent).is_some()
            || self.columns.as_ref().is_some_and(is_column)
    }

    /// Fills the empty key index of a loaded table from its rows. No page can be written yet, so this fails with XX001 if the
    /// index does not fit into the buffer pool.
    pub(super) async fn rebuild_keys(&self, budget: &Budget) -> Result<()> {
        let mut next = Some(0);
        while let Some(id) = next.and_then(|from| self.alive_from(from, 1).pop()) {
            next = id.get().checked_add(1);
            if self.buffer_pool.dirty() > self.buffer_pool.limit() {
                return Err(damaged(
                    self.shard,
                    "a key index needs more memory to be rebuilt",
                ));
            }
            if !self
                .columns
                .as_ref()
                .is_some_and(|columns| columns.borrow().has_key_of(id))
            {
                let key = self
                    .paged(|own| own.latest(id, |version| version.key.to_vec()))
                    .await?;
                let key = key.expect("a live row has a version");
                self.paged(|own| {
                    own.keys
                        .borrow_mut()
                        .insert(&mut own.pages.borrow_mut(), &key, id.get())
                })
                .await?;
            }
            budget.spend(2 * ROW_READ);
            budget.turn().await;
        }
        Ok(())
    }

    /// Whether the newest version of a row lies in this segment of the row log.
    pub async fn has_row_in(&self, segment: u32, budget: &Budget) -> bool {
        let (mut next, mut is_found) = (Some(0), false);
        while let Some(from) = next.filter(|_| !is_found) {
            let mut seen = 0;
            next = self.locations.borrow().walk(from, |_, location| {
                is_found |= location.segment() == Some(segment);
                seen += 1;
                seen < CHUNK_IDS
            });
            budget.spend(seen / 16 + 1);
            budget.turn().await;
        }
        is_found
    }

    pub fn is_set_aside(&self) -> bool {
        self.set_aside.borrow().is_some()
    }

    /// Returns the reason why the table is set aside (out of service because it is damaged), or `None` if it is in service.
    pub fn set_aside_mark(&self) -> Option<SetAsideMark> {
        let state = self.set_aside.borrow();
        state.as_ref().map(|state| state.mark.clone())
    }

    /// Takes the table out of service as damaged ("sets it aside"), for the reason in `mark`. Does nothing if it is already
    /// set aside.
    ///
    /// If the table failed to load, `unloaded` is its entry in the checkpoint. Later checkpoints write that entry again.
    pub fn mark_set_aside(&self, mark: SetAsideMark, unloaded: Option<Rc<TableEntry>>) {
        assert!(!self.id.is_system(), "a node needs its system tables");
        self.set_aside.borrow_mut().get_or_insert(SetAside {
            mark,
            is_copy_due: false,
            unloaded,
        });
    }

    /// Returns true if the caller must skip a committed WAL record, because this table is damaged and out of service.
    ///
    /// The table remembers the skip, so that the next checkpoint saves a copy of the skipped records.
    pub fn skips_record(&self) -> bool {
        let mut state = self.set_aside.borrow_mut();
        if let Some(state) = &mut *state {
            (state.mark.has_skipped, state.is_copy_due) = (true, true);
        }
        state.is_some()
    }

    /// Whether a WAL record for this table was skipped since the last call, because the table is out of service as damaged.
    /// If so, the caller must copy the skipped records to a separate file, or they would be lost.
    pub fn take_copy_due(&self) -> bool {
        let mut state = self.set_aside.borrow_mut();
        state
            .as_mut()
            .is_some_and(|state| std::mem::take(&mut state.is_copy_due))
    }

    /// Fails with XX001 if this shard has set the table aside (taken it out of service as damaged).
    pub fn check_usable(&self) -> Result<()> {
        if self.is_set_aside() {
            Err(self.set_aside_failure())
        } else {
            Ok(())
        }
    }

    /// Creates the error for a request to a table that is set aside (out of service as damaged) on this or another shard.
    #[cold]
    pub fn set_aside_failure(&self) -> Failure {
        let message = format!(
            "table \"{}\" is damaged and was set aside",
            self.collection().name
        );
        let detail = match self.set_aside_mark() {
            Some(mark) => format!("Shard {} cannot use it: {}.", self.shard, mark.why),
            None => "The server's log has the reason.".to_owned(),
        };
        Failure::new(SqlState::DataCorrupted, message)
            .with_detail(detail)
            .with_hint(DAMAGE_HINT)
    }
}
