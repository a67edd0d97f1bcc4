//! Sets a table aside that cannot be loaded, or to which a committed record cannot be applied (N1).
//!
//! 1. The shard marks the table (`shard::set_aside`) and enters it in the node's list. Requests for it fail with XX001
//!    on every core. The other tables go on.
//! 2. Its later records are skipped, but for those that rename or drop it.
//! 3. Before a checkpoint passes a skipped record, the table's records since the last checkpoint are copied to the
//!    folder `set-aside`. So the shard's file and these copies still hold all that was committed (W4).
//! 4. A table that has skipped nothing is tried again at the next start. Otherwise it stays aside until it is dropped.
//!
//! System tables are never set aside, and neither is a table for a failure of the disk. Both stop the core.

use std::collections::BTreeSet;

use nodedb_bridge::event::EventOp;
use nodedb_bridge::upcall::Upcall;
use nodedb_types::{CollectionId, Failure, Result, ShardId};

use super::commit::Part;
use super::state::State;
use crate::backup::file::NewFile;
use crate::inventory;
use crate::io::IoErrorKind;
use crate::shard::Shard;
use crate::shard::effect::RowEffect;
use crate::shard::manifest::SetAsideMark;
use crate::shard::schema_codec::{SchemaRecord, indexed_collection, placeholder};
use crate::shard::set_aside::{FOLDER, HEADER, copy_prefix, is_of_table};
use crate::shard::table::Table;
use crate::store::file::spend_bytes;
use crate::wal::{Chain, ChainReader, Position, RecordKind};

impl State {
    /// Takes a table out of service because a committed record cannot be applied to it.
    ///
    /// Returns `failure` as an error instead if the table is a system table, or if the failure is not specific to the
    /// table. After such an error the core must stop.
    pub fn set_table_aside(&self, table: &Table, failure: Failure) -> Result<()> {
        if table.id.is_system() || !is_of_table(&failure) {
            return Err(failure);
        }
        if !table.is_set_aside() && !table.is_dropped() {
            table.mark_set_aside(SetAsideMark::new(&failure), None);
            self.announce_set_aside(table);
        }
        table.skips_record();
        Ok(())
    }

    /// Takes a collection's table in one shard out of service (sets it aside) after a failure. Does nothing if the table
    /// has been dropped.
    pub fn set_collection_aside(
        &self,
        shard: ShardId,
        id: CollectionId,
        failure: Failure,
    ) -> Result<()> {
        match self.shard(shard)?.table(id) {
            Some(table) => self.set_table_aside(&table, failure),
            None => Ok(()),
        }
    }

    /// Takes a table out of service (sets it aside) because `step`, a schema change in the WAL, cannot be decoded or
    /// applied. If `step` was to create the table, an empty placeholder table is set aside instead.
    pub fn set_step_aside(&self, shard: ShardId, step: &[u8], failure: Failure) -> Result<()> {
        if let Some(collection) = placeholder(step) {
            let id = collection.id;
            if self.shard(shard)?.table(id).is_none() {
                self.apply_schema(&[shard], &SchemaRecord::Collection(collection))?;
            }
            return self.set_collection_aside(shard, id, failure);
        }
        match indexed_collection(step) {
            Some(id) => self.set_collection_aside(shard, id, failure),
            None => Err(failure),
        }
    }

    /// Tells the other cores and the server log that a table is out of service (set aside). Called when a table is set
    /// aside, or is loaded in that state.
    pub fn announce_set_aside(&self, table: &Table) {
        let Some(mark) = table.set_aside_mark() else {
            return;
        };
        self.damage.set_aside.add(table.id, table.shard);
        self.upcall(Upcall::SetAside {
            shard: table.shard,
            table: table.collection().name.to_string(),
            why: mark.why,
        });
        // `ndb check` reads the mark from the checkpoint.
        self.want_checkpoint();
    }

    /// Fails with XX001 if any shard of the node has taken the collection out of service (set it aside) after a failure.
    pub fn check_not_set_aside(&self, id: CollectionId) -> Result<()> {
        if !self.damage.set_aside.contains(id) {
            return Ok(());
        }
        let tables = self.shards.values().filter_map(|shard| shard.table(id));
        let marked = tables.max_by_key(|table| table.is_set_aside());
        marked.map_or(Ok(()), |table| Err(table.set_aside_failure()))
    }

    /// Fails with XX001 if any of the row changes in `parts` is for a table that has been taken out of service (set aside)
    /// after a failure.
    pub fn check_parts_usable(&self, parts: &[Part]) -> Result<()> {
        parts.iter().try_for_each(|part| {
            self.check_not_set_aside(part.table.id)?;
            part.table.check_usable()
        })
    }

    /// Fails with XX001 if any table on this core is out of service (set aside), because a backup would lack its rows.
    pub fn check_whole_for_backup(&self) -> Result<()> {
        let mut tables = self.shards.values().flat_map(Shard::tables);
        let checked = tables.try_for_each(|table| table.check_usable());
        checked.map_err(|failure| {
            failure.with_hint(
                "A backup would not contain this table. Drop the table first; earlier backups are not affected.",
            )
        })
    }

    /// A hook for fault injection. Fails if a test has enabled the fault `fail_updates`, and `effects` updates a row of a
    /// user table.
    pub fn planted_failure(&self, table: &Table, effects: &[RowEffect]) -> Result<()> {
        let is_update = |effect: &RowEffect| effect.op == EventOp::Update;
        if self.config.faults.fail_updates && !table.id.is_system() && effects.iter().any(is_update)
        {
            Err(Failure::internal("a fault that a test asked for"))
        } else {
            Ok(())
        }
    }

    /// Copies the skipped WAL records of out-of-service tables to separate files, so that they are not lost when the old
    /// WAL is deleted. A checkpoint calls this after it has taken its snapshot.
    pub async fn copy_out_skipped(&self, shard: &Shard) -> Result<()> {
        for table in shard.tables().iter().filter(|table| table.take_copy_due()) {
            if let Err(failure) = self.copy_out(shard, table.id).await {
                // The next round copies them.
                table.skips_record();
                return Err(failure);
            }
        }
        Ok(())
    }

    /// The file has the number of the next checkpoint. If that one fails, the next try copies the same records and more.
    async fn copy_out(&self, shard: &Shard, table: CollectionId) -> Result<()> {
        let (io, data_dir) = (&self.io, &self.config.data_dir);
        let folder = data_dir.join(FOLDER);
        match io.create_dir(&*folder).await {
            Err(error) if error.kind != IoErrorKind::Exists => return Err(error.into()),
            _ => io.sync_dir(&**data_dir).await?,
        }
        let number = shard.last_checkpoint().0 + 1;
        let path = folder.join(format!("{}{number:08}.log", copy_prefix(table, shard.id)));
        let unfinished = path.with_extension("new");
        // An earlier try may have left it.
        let _ = io.unlink(&*unfinished).await;
        let mut file = NewFile::create(io, &unfinished).await?;
        let copied = self.copy_records(shard, table, &mut file).await;
        file.finish_after(copied).await?;
        io.rename(unfinished, path.clone()).await?;
        io.sync_dir(folder).await?;
        Ok(inventory::add(io, &path).await?)
    }

    /// Writes the table's rows, the outcomes of their transactions, and the shard's schema steps.
    async fn copy_records(
        &self,
        shard: &Shard,
        table: CollectionId,
        file: &mut NewFile,
    ) -> Result<()> {
        let dir = self.config.data_dir.join("wal");
        let (mut prepared, mut bytes) = (BTreeSet::new(), Vec::new());
        file.put(HEADER).await?;
        for (chain, from) in self.log_since_checkpoint(shard) {
            let mut reader = ChainReader::new(
                self.io.clone(),
                &dir,
                self.config.database,
                &chain,
                Some(from),
            );
            while let Some(frame) = reader.next().await? {
                bytes.clear();
                for record in frame
                    .records()
                    .filter(|record| record.header.shard == shard.id)
                {
                    let header = &record.header;
                    let is_wanted = match header.kind {
                        RecordKind::Rows => header.collection == table,
                        RecordKind::Prepare if header.collection == table => {
                            prepared.insert(header.txn);
                            true
                        }
                        RecordKind::Decided | RecordKind::Abort => prepared.remove(&header.txn),
                        kind => kind == RecordKind::Schema,
                    };
                    if is_wanted {
                        record.append_to(&mut bytes);
                    }
                }
                if let Err(failure) = file.put(&bytes).await {
                    reader.close().await?;
                    return Err(failure);
                }
                let frame_bytes = frame.end().offset() - frame.position().offset();
                spend_bytes(&self.budget, frame_bytes as usize).await;
            }
        }
        file.pad(size_of::<u32>()).await?;
        file.put(&file.crc().to_le_bytes()).await
    }

    /// The durable log that may have records of a shard which its last checkpoint lacks, oldest first.
    fn log_since_checkpoint(&self, shard: &Shard) -> Vec<(Chain, Position)> {
        let mut chains = self.retention.older.borrow().1.clone();
        chains.push(self.wal().chain());
        let needed = |chain: Chain| {
            let from = match shard.last_checkpoint().1 {
                Some((id, from)) if id == chain.id => from,
                Some((id, _)) if id.epoch >= chain.id.epoch => return None,
                _ => chain.beginning(),
            };
            (chain.end > Some(from)).then_some((chain, from))
        };
        chains.into_iter().filter_map(needed).collect()
    }
}
