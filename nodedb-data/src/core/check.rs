//! `CHECK COLLECTION`: compares the rows with the key index and with every other index.
//!
//! Keys are compared one by one: the key index is walked, then each row's key is looked up. Indexes
//! are compared by XORs of hashes per chunk of 1,024 surrogates. A row that changes during the pass
//! invalidates its chunk's sum, so a second pass checks those chunks again. Commits are not applied
//! during the second pass, nor during the walk of the key index.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::rc::Rc;
use std::task::Poll;

use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::Statement;
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::limits::CHUNK_IDS;
use nodedb_types::row::RowView;
use nodedb_types::{CollectionId, DataType, Result, ShardId, Surrogate, Value};

use super::overtaking::Overtaking;
use super::reply::Reply;
use super::state::State;
use crate::index::{Hashes, mix};
use crate::offload::Task;
use crate::row_set::RowSet;
use crate::rows::Rows;
use crate::shard::table::{Table, TableIndex};

/// Rows or keys looked at in one piece.
const PIECE: usize = 128;
/// Units for a row that is hashed, and the bytes of it that cost one more.
const HASH_UNITS: u32 = 10;
const HASH_BYTES_PER_UNIT: usize = 32;
/// Findings reported at the most.
const FINDINGS_MAX: usize = 100;

/// What is wrong with a shard.
struct Finding {
    shard: ShardId,
    index: String,
    problem: String,
}

/// Keeps the rows and indexes of a collection still while it lives. Commits on other collections go on.
struct ApplyPause<'a>(&'a Overtaking, CollectionId);

impl<'a> ApplyPause<'a> {
    fn new(overtaking: &'a Overtaking, table: &Table) -> ApplyPause<'a> {
        overtaking.paused.borrow_mut().push(table.id);
        ApplyPause(overtaking, table.id)
    }
}

impl Drop for ApplyPause<'_> {
    fn drop(&mut self) {
        let mut paused = self.0.paused.borrow_mut();
        if let Some(at) = paused.iter().position(|id| *id == self.1) {
            paused.swap_remove(at);
        }
        self.0.resumed.notify();
    }
}

impl State {
    /// Handles `Op::Check`: compares a collection's rows on this core with its indexes, for `CHECK COLLECTION`.
    pub async fn check(
        &self,
        statement: &Statement,
        collection: CollectionId,
        reply: &Reply,
    ) -> Result<()> {
        self.check_schema_versions(statement)?;
        let mut findings = Vec::new();
        let tables = self.tables(collection, None)?;
        // What is applied from now on lies above the snapshot, so no trim forgets that it changed.
        self.wait_applied(&tables, statement, reply).await?;
        for table in tables {
            self.check_table(&table, statement, reply, &mut findings)
                .await?;
        }
        if findings.is_empty() {
            return Ok(());
        }
        findings.truncate(FINDINGS_MAX);
        reply.send(Frame::Batch(batch_of(&findings)?)).await
    }

    async fn check_table(
        &self,
        table: &Rc<Table>,
        statement: &Statement,
        reply: &Reply,
        findings: &mut Vec<Finding>,
    ) -> Result<()> {
        let task = self.task(statement, reply);
        self.check_keys(table, reply, findings).await?;
        self.check_rows(table, reply, findings).await?;
        for index in table.indexes().into_iter().filter(TableIndex::is_current) {
            if let Err(cause) = index.check_valid() {
                findings.push(Finding {
                    shard: table.shard,
                    index: index.definition.name.to_string(),
                    problem: format!("the index is invalid until REINDEX: {cause}"),
                });
                continue;
            }
            if !index.is_complete() {
                continue;
            }
            let mark = table.mark();
            let wrong = self.compare(table, &index, task).await?;
            let changed: BTreeSet<u32> = table
                .changed_after(mark, statement.snapshot)?
                .iter()
                .map(|s| s / CHUNK_IDS)
                .collect();
            let (again, sure): (Vec<u32>, Vec<u32>) =
                wrong.into_iter().partition(|chunk| changed.contains(chunk));
            let mut wrong = sure;
            if !again.is_empty() {
                let _held = ApplyPause::new(&self.overtaking, table);
                let still = self.compare(table, &index, task).await?;
                wrong.extend(still.into_iter().filter(|chunk| again.contains(chunk)));
            }
            findings.extend(wrong.into_iter().map(|chunk| Finding {
                shard: table.shard,
                index: index.definition.name.to_string(),
                problem: format!(
                    "entries of rows {} to {} differ from the rows",
                    chunk * CHUNK_IDS,
                    chunk * CHUNK_IDS + (CHUNK_IDS - 1)
                ),
            }));
        }
        Ok(())
    }

    /// As many keys as live rows, each leading to another one.
    async fn check_keys(
        &self,
        table: &Rc<Table>,
        reply: &Reply,
        findings: &mut Vec<Finding>,
    ) -> Result<()> {
        let _held = ApplyPause::new(&self.overtaking, table);
        let mut after: Option<Box<[u8]>> = None;
        let (mut keys, mut led_to) = (0, RowSet::new());
        loop {
            let mut entries = Vec::new();
            let from = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            table
                .paged(|t| t.scan(from, true, PIECE, &mut entries))
                .await?;
            let Some((last, _)) = entries.last() else {
                break;
            };
            after = Some(last.clone());
            keys += entries.len() as u64;
            for (_, id) in entries {
                let row = Surrogate::new(id).filter(|&s| table.is_alive(s));
                if row.is_none() || !led_to.insert(id) {
                    let problem =
                        format!("a key points to {id}, which is missing or has another key");
                    findings.push(key_finding(table, problem));
                }
            }
            self.spend(PIECE as u32 * 2).await;
            // Writers wait for this walk, which may read the whole key index from the disk.
            if reply.is_cancelled() {
                return Err(crate::offload::cancelled());
            }
        }
        if keys != table.rows() {
            let problem = format!("{keys} keys point to {} rows", table.rows());
            findings.push(key_finding(table, problem));
        }
        Ok(())
    }

    /// Every live row is led to by its key. Row and key are looked at in one turn, so this need not
    /// hold anything still.
    async fn check_rows(
        &self,
        table: &Rc<Table>,
        reply: &Reply,
        findings: &mut Vec<Finding>,
    ) -> Result<()> {
        let mut from = Some(0);
        while let Some(first) = from {
            let rows = table.alive_from(first, PIECE);
            from = rows.last().and_then(|last| last.get().checked_add(1));
            for surrogate in rows {
                let led_to = |t: &Table| {
                    let found = t.latest(surrogate, |version| t.surrogate_of(version.key))?;
                    found.transpose()
                };
                // A row that went meanwhile has no key.
                let found = table.paged(led_to).await?;
                if found.is_some_and(|found| found != Some(surrogate)) {
                    let problem =
                        format!("the key of row {surrogate} is missing or points to another row");
                    findings.push(key_finding(table, problem));
                }
                self.spend(HASH_UNITS).await;
            }
            if reply.is_cancelled() {
                return Err(crate::offload::cancelled());
            }
        }
        Ok(())
    }

    /// The chunks in which the index does not hold exactly what the rows say.
    async fn compare(
        &self,
        table: &Rc<Table>,
        index: &TableIndex,
        task: Task<'_>,
    ) -> Result<Vec<u32>> {
        let mut sums = Hashes::new();
        let mut hash_scan = index.method.borrow().hash_scan();
        self.budget
            .drive(|turn| {
                if task.requester.is_cancelled() {
                    Poll::Ready(Err(crate::offload::cancelled()))
                } else {
                    index
                        .method
                        .borrow()
                        .poll_hashes(&mut hash_scan, &mut sums, turn)
                }
            })
            .await?;
        let mut from = 0;
        loop {
            let rows = table.alive_from(from, PIECE);
            let Some(last) = rows.last() else {
                break;
            };
            let end = last.get().checked_add(1);
            for surrogate in rows {
                // What is in both takes itself out; what is left over differs.
                if let Some(hash) = self.row_hash(table, index, surrogate, task).await? {
                    mix(&mut sums, surrogate.get(), hash);
                }
            }
            match end {
                Some(next) => from = next,
                None => break,
            }
            if task.requester.is_cancelled() {
                return Err(crate::offload::cancelled());
            }
        }
        Ok(sums.into_keys().collect())
    }

    /// The checksum of the entries that a row should have. `None` if the row is gone.
    async fn row_hash(
        &self,
        table: &Table,
        index: &TableIndex,
        surrogate: Surrogate,
        task: Task<'_>,
    ) -> Result<Option<u64>> {
        let (mut slow, mut bytes) = (None, 0);
        let hash = table.paged(|table| {
            table.latest(surrogate, |version| {
                let (view, method) = (RowView::new(version.row)?, index.method.borrow());
                (slow, bytes) = (method.slow_row_hash(surrogate, &view), version.row.len());
                match slow {
                    Some(_) => Ok(0),
                    None => method.row_hash(surrogate, &view),
                }
            })
        });
        let hash = hash.await?.transpose()?;
        self.spend_large(HASH_UNITS + (bytes / HASH_BYTES_PER_UNIT) as u32)
            .await;
        match slow {
            Some(work) => Box::pin(task.offload(|| Ok(work()))).await?.map(Some),
            None => Ok(hash),
        }
    }
}

fn key_finding(table: &Table, problem: String) -> Finding {
    Finding {
        shard: table.shard,
        index: format!("{}_pkey", table.collection().name),
        problem,
    }
}

fn batch_of(findings: &[Finding]) -> Result<arrow::array::RecordBatch> {
    let mut builder = BatchBuilder::new(&[
        ("shard".to_owned(), DataType::Int4),
        ("index".to_owned(), DataType::Text(None)),
        ("problem".to_owned(), DataType::Text(None)),
    ]);
    for finding in findings {
        builder.push_value(0, &Value::Int4(i32::from(finding.shard.0)))?;
        builder.push_value(1, &Value::Text(finding.index.clone()))?;
        builder.push_value(2, &Value::Text(finding.problem.clone()))?;
        builder.end_row();
    }
    builder.finish()
}
