//! Applies the readable log records of a damaged directory.
//!
//! A first pass finds the committed transactions. So the second one applies a Prepare record when it meets it, and keeps
//! nothing in memory. That keeps the order of each row's changes, because a row is locked from the Prepare to the outcome.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use nodedb_bridge::event::EventOp;
use nodedb_types::row::RowView;
use nodedb_types::row::stub::is_stub;
use nodedb_types::{CommitTs, Lsn, Result, TxnId};

use super::checkpoint::Checkpoint;
use super::target::Target;
use super::{Losses, Replicated, noted};
use crate::backup::damaged;
use crate::fields::{Fields, malformed};
use crate::io::IoHandle;
use crate::shard::apply::Commit;
use crate::shard::effect::Piece;
use crate::shard::payload::{participants, read_effects};
use crate::shard::schema_codec::decode_step;
use crate::shard::set_aside::{copies, has_lost_copy, records_of_copy};
use crate::verify::Directory;
use crate::wal::codec::decode_record;
use crate::wal::{Chain, ChainReader, Record, RecordKind, WalError, scan_chains};

/// The pieces of each transaction's next large row.
type Pieces = BTreeMap<TxnId, Vec<Vec<u8>>>;

pub(super) struct Log<'a> {
    io: &'a Rc<IoHandle>,
    from: &'a Directory,
    chains: Vec<Chain>,
    replicated: Replicated<'a>,
    commits: BTreeMap<TxnId, CommitTs>,
    /// The newest timestamp in any record.
    pub clock: CommitTs,
}

impl<'a> Log<'a> {
    pub async fn open(
        io: &'a Rc<IoHandle>,
        from: &'a Directory,
        replicated: Replicated<'a>,
        losses: &mut Losses,
    ) -> Result<Log<'a>> {
        let chains = scan_chains(io, &from.path.join("wal"), from.database).await;
        let chains =
            noted(&mut losses.unknown, "the log", chains.map_err(Into::into))?.unwrap_or_default();
        let (mut commits, mut clock) = (BTreeMap::new(), CommitTs::default());
        let log = Log {
            io,
            from,
            chains,
            replicated,
            commits: BTreeMap::new(),
            clock,
        };
        let mut note = async |Record { header, .. }: &Record<'_>| {
            clock = clock.max(header.commit_ts).max(CommitTs(header.txn.0));
            if matches!(header.kind, RecordKind::Decision | RecordKind::Decided) {
                commits.insert(header.txn, header.commit_ts);
            }
            Ok(())
        };
        log.each_skipped(&mut losses.unknown, &mut note).await?;
        log.each_logged(&mut losses.unknown, &mut note).await?;
        log.each_replicated(Lsn(0), &mut note).await?;
        Ok(Log {
            commits,
            clock,
            ..log
        })
    }

    /// Visits the records that set-aside tables have skipped. Some may come twice, and then all later ones do too.
    async fn each_skipped(
        &self,
        problems: &mut Vec<String>,
        see: &mut impl AsyncFnMut(&Record<'_>) -> Result<()>,
    ) -> Result<()> {
        for path in copies(self.io, &self.from.path).await? {
            let bytes = self.io.read_file(path.clone()).await?.unwrap_or_default();
            let records =
                records_of_copy(&bytes).ok_or_else(|| damaged(&path, "checksum mismatch"));
            let mut rest = noted(problems, "changes of a table that was set aside", records)?
                .unwrap_or_default();
            while let Some((record, taken)) = decode_record(rest) {
                see(&record).await?;
                rest = &rest[taken..];
            }
        }
        Ok(())
    }

    async fn each_logged(
        &self,
        problems: &mut Vec<String>,
        see: &mut impl AsyncFnMut(&Record<'_>) -> Result<()>,
    ) -> Result<()> {
        let dir = self.from.path.join("wal");
        for chain in self
            .chains
            .iter()
            .filter(|chain| chain.end.is_none_or(|end| end > chain.beginning()))
        {
            let mut reader = ChainReader::new(
                self.io.clone(),
                &dir,
                self.from.database,
                chain,
                Some(chain.beginning()),
            );
            loop {
                let next = reader.next().await.map_err(|error| match error {
                    // The manifest has this release's version, so the frame's version field is damaged.
                    WalError::OtherVersion { .. } => {
                        damaged(&dir, "a frame has an unknown format version")
                    }
                    other => other.into(),
                });
                let frame = match noted(problems, "commits in the log", next)? {
                    Some(Some(frame)) => frame,
                    None if reader.skip_damage().await.unwrap_or(false) => continue,
                    _ => break,
                };
                for record in frame.records() {
                    see(&record).await?;
                }
            }
            reader.close().await?;
        }
        Ok(())
    }

    /// Visits the records of the Raft log whose LSN is above `after`.
    async fn each_replicated(
        &self,
        after: Lsn,
        see: &mut impl AsyncFnMut(&Record<'_>) -> Result<()>,
    ) -> Result<()> {
        let mut batch = 0;
        while let Some(bytes) = (self.replicated)(batch)? {
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                let decoded = decode_record(rest);
                let (record, taken) =
                    decoded.ok_or_else(|| malformed("an entry of the Raft log"))?;
                if record.header.lsn > after {
                    see(&record).await?;
                }
                rest = &rest[taken..];
            }
            batch += 1;
        }
        Ok(())
    }

    /// Applies the records of one shard that its checkpoint lacks.
    pub async fn replay(
        &self,
        checkpoint: Option<&Checkpoint>,
        target: &mut Target<'_>,
        losses: &mut Losses,
    ) -> Result<()> {
        let (shard, mut pieces) = (target.shard.id, Pieces::new());
        let (stored, open) = checkpoint.map_or((Lsn(0), &[][..]), |own| {
            (own.root.lsn, &own.manifest.open[..])
        });
        // A crash can leave copies for a table that has applied the records after all. They would undo its later changes.
        let tables = checkpoint.iter().flat_map(|own| &own.manifest.tables);
        let behind = tables.filter(|entry| {
            entry
                .set_aside
                .as_ref()
                .is_some_and(|mark| mark.has_skipped)
        });
        let behind = Vec::from_iter(behind.map(|entry| entry.collection.id));
        let mut without_copy = behind.clone();
        // The first pass has reported these.
        let known = &mut Vec::new();
        let mut skipped = async |record: &Record<'_>| {
            if record.header.shard == shard
                && record.header.kind != RecordKind::Schema
                && behind.contains(&record.header.collection)
            {
                without_copy.retain(|table| *table != record.header.collection);
                self.apply(record, target, &mut pieces, losses).await
            } else {
                Ok(())
            }
        };
        self.each_skipped(known, &mut skipped).await?;
        for table in behind.iter().filter_map(|id| target.shard.table(*id)) {
            if without_copy.contains(&table.id)
                || has_lost_copy(self.io, &self.from.path, table.id, shard).await?
            {
                losses.unknown.push(format!(
                    "changes of \"{}\" in shard {shard}: the folder set-aside lacks them",
                    table.collection().name
                ));
            }
        }
        let last = Cell::new(stored);
        let mut logged = async |record: &Record<'_>| {
            let header = &record.header;
            if header.shard != shard
                || !header.kind.is_numbered()
                || header.lsn <= stored && !open.contains(&header.txn)
            {
                return Ok(());
            }
            if header.lsn.0 > last.get().0 + 1 {
                let (count, next) = (header.lsn.0 - last.get().0 - 1, header.commit_ts.0);
                losses.unknown.push(format!(
                    "shard {shard} lacks {count} log records from before commit {next}"
                ));
            }
            last.set(last.get().max(header.lsn));
            self.apply(record, target, &mut pieces, losses).await
        };
        self.each_logged(known, &mut logged).await?;
        self.each_replicated(last.get(), &mut logged).await
    }

    async fn apply(
        &self,
        record: &Record<'_>,
        target: &mut Target<'_>,
        pieces: &mut Pieces,
        losses: &mut Losses,
    ) -> Result<()> {
        let (header, mut fields) = (&record.header, Fields::new(record.payload));
        let what = format!("log record {} of shard {}", header.lsn, header.shard);
        let commit_ts = match (header.kind, self.commits.get(&header.txn)) {
            (RecordKind::Rows, _) => header.commit_ts,
            (RecordKind::Prepare, Some(commit_ts)) => {
                participants(&mut fields).map(|_| *commit_ts)?
            }
            (RecordKind::Schema, _) => {
                let step = noted(&mut losses.unknown, &what, decode_step(record.payload))?;
                step.into_iter().for_each(|step| target.define(step));
                return Ok(());
            }
            _ => return Ok(()),
        };
        let Some(table) = target.shard.table(header.collection) else {
            return Ok(());
        };
        if let Ok(Some(piece)) = Piece::read(fields) {
            if !piece.is_before {
                let own = pieces.entry(header.txn).or_default();
                if own.iter().map(Vec::len).sum::<usize>() != piece.offset {
                    own.clear();
                }
                own.push(piece.bytes.to_vec());
            }
            return Ok(());
        }
        let commit = Commit {
            commit_ts,
            actor: header.actor,
            schema: header.schema_version,
        };
        for mut effect in
            noted(&mut losses.unknown, &what, read_effects(fields))?.unwrap_or_default()
        {
            let mut own = Vec::new();
            if is_stub(&effect.after) {
                own = pieces.remove(&header.txn).unwrap_or_default();
                if own.iter().map(Vec::len).sum::<usize>()
                    != RowView::new(&effect.after)?.out_of_line_bytes()
                {
                    noted::<()>(
                        &mut losses.unknown,
                        &what,
                        Err(malformed("a piece of a large row is missing")),
                    )?;
                    effect.op = EventOp::Delete;
                }
            }
            target.put(&table, effect, commit, own).await?;
        }
        Ok(())
    }
}
