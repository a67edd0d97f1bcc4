//! Index-only reads: a query that looks up keys in an ordered index, or reads ranges of the primary key, and needs only
//! columns of that index, takes their values from the entries.
//!
//! An entry is that of the applied version of its row. So it is taken only if the row is not in U at that moment. U is
//! brought up to date in each step, before the index is read. At the end, the rows of U that were not taken before they
//! changed are tested and read in their visible versions. Each row of the set thus comes exactly once.

use std::rc::Rc;
use std::task::Poll;

use arrow::array::RecordBatch;
use nodedb_bridge::expression::Input;
use nodedb_bridge::op::IndexOp;
use nodedb_bridge::op::ordered::readable_key;
use nodedb_bridge::plan::{SetExpr, SetQuery, Source};
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::sharding::Sharding;
use nodedb_types::{Failure, Result};

use super::columns::{Columns, named};
use super::context::Context;
use super::part::{Form, Part};
use crate::index::{EntrySink, step};
use crate::pace::{BLOCK_OPERATION, INDEX_STEP};
use crate::row_set::{RowSet, RowSetBuilder};
use crate::rows::{Mark, Rows};

/// Prepares an index-only scan, and returns one [`Part`] for each shard. Returns `None` unless the query's index has all
/// columns that the query reads.
///
/// The returned parts evaluate only the index predicate. The caller must test the query's other predicates row by row.
pub(super) fn parts_of(query: &SetQuery, shards: &[Rc<dyn Rows>]) -> Result<Option<Vec<Part>>> {
    // Entries come in the order of all their columns, also of hidden ones, and in batches with hidden rows (S1).
    let is_count = matches!(query.output, nodedb_bridge::plan::Output::Count);
    if query.hints.is_oblivious && (!is_count || query.is_observable()) {
        return Ok(None);
    }
    let Some(at) = query.sole_lookup() else {
        return Ok(None);
    };
    if !shards
        .first()
        .is_some_and(|rows| is_covered(query, &query.sources[at], &**rows))
    {
        return Ok(None);
    }
    let listed = SetQuery {
        set: SetExpr::Source(at),
        ..query.clone()
    };
    let wanted = shards.iter();
    let wanted = wanted.filter(|rows| query.shard.is_none_or(|shard| rows.shard() == shard));
    let parts = wanted.map(|rows| Part::new(&listed, rows.clone()));
    let parts = parts.collect::<Result<Vec<_>>>()?;
    Ok((!parts.is_empty()).then_some(parts))
}

/// Whether the entries that answer `source` have all columns that the query reads.
fn is_covered(query: &SetQuery, source: &Source, rows: &dyn Rows) -> bool {
    match source {
        Source::Index {
            index,
            op: op @ IndexOp::Ordered(_),
        } => rows.index(*index).is_some_and(|method| {
            // Most indexes cover nothing, and this first test allocates nothing.
            let covers = |columns: &[usize]| method.borrow().covers(op, columns);
            covers(&[]) && query.columns_read().is_some_and(|read| covers(&read))
        }),
        Source::Keys(_) if !query.hints.breaks_ties_by_id => {
            let table = rows.collection();
            // Columns are read faster than keys. A table with one shard returns its rows in the order of their ids.
            let is_plain = table.has_primary_key()
                && !table.engine.has_columns()
                && table.properties.sharding != Sharding::Single;
            let covers = |read: Vec<usize>| {
                let key = readable_key(&table);
                read.iter().all(|at| key.contains(at))
            };
            is_plain && query.columns_read().is_some_and(covers)
        }
        _ => false,
    }
}

/// Runs an index-only read over the parts that [`parts_of`] returns. A batch may have rows of several shards.
pub(super) struct Reader<'a> {
    cx: &'a Context,
    /// The shards that are not done.
    parts: &'a [Part],
    sink: EntrySink,
    phase: Phase,
    /// For the rows of U.
    columns: Columns,
    /// The number of rows whose values came from index entries.
    pub(super) from_index: u64,
    /// The number of rows that were read from the table.
    pub(super) fetched: u64,
}

/// How far the first shard is.
enum Phase {
    Start,
    /// The sink skips U as of this mark.
    Entries(Mark),
    /// The blocks of U from this one on, and the rows of the block before that are still to be read.
    Changed(Option<u16>, Vec<u32>),
}

impl<'a> Reader<'a> {
    /// Creates the reader for an index-only scan. `parts` must not be empty. `inputs` must be whole columns rather than
    /// document fields, and must have no duplicates.
    pub(super) fn new(
        cx: &'a Context,
        parts: &'a [Part],
        inputs: &[Input],
        rows_max: usize,
    ) -> Result<Reader<'a>> {
        let collection = &parts[0].collection;
        Ok(Reader {
            cx,
            parts,
            sink: EntrySink {
                columns: inputs.iter().map(|input| input.column).collect(),
                batch: BatchBuilder::new(&named(collection, inputs)?),
                rows_max,
                skipped: RowSet::new(),
                taken: RowSetBuilder::default(),
            },
            phase: Phase::Start,
            columns: Columns::new(collection, inputs)?,
            from_index: 0,
            fetched: 0,
        })
    }

    /// Returns the next batch, which is never empty, or `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<RecordBatch>> {
        while let Some(part) = self.parts.first().filter(|_| !self.sink.is_full()) {
            self.cx.spend(INDEX_STEP).await?;
            match std::mem::replace(&mut self.phase, Phase::Start) {
                Phase::Start => self.start(part).await?,
                Phase::Entries(mark) => self.read_entries(part, mark).await?,
                Phase::Changed(from, mut rows) if !rows.is_empty() => {
                    let piece = &rows[..rows.len().min(self.sink.rows_max)];
                    let batch = part.columns(self.cx, piece, &mut self.columns).await?;
                    rows.drain(..batch.num_rows());
                    self.phase = Phase::Changed(from, rows);
                    self.fetched += batch.num_rows() as u64;
                    return Ok(Some(batch));
                }
                Phase::Changed(from, _) => self.test_changed(part, from).await?,
            }
        }
        self.from_index += self.sink.batch.rows() as u64;
        match self.sink.batch.rows() {
            0 => Ok(None),
            _ => self.sink.batch.finish().map(Some),
        }
    }

    /// Finds U. What changes meanwhile comes after the mark.
    async fn start(&mut self, part: &Part) -> Result<()> {
        let mark = part.rows.mark();
        self.sink.skipped = RowSet::new();
        self.sink.taken = RowSetBuilder::default();
        let mut from = Some(0);
        while let Some(first) = from
            && let Some(block) = part.next_changed_block(self.cx, first)?
        {
            let changed = part.changed_since(self.cx, block)?;
            self.sink.skipped.add_block(block, changed);
            from = block.checked_add(1);
            self.cx.spend(BLOCK_OPERATION).await?;
        }
        self.phase = Phase::Entries(mark);
        Ok(())
    }

    async fn read_entries(&mut self, part: &Part, mut mark: Mark) -> Result<()> {
        let SetExpr::Source(at) = part.set else {
            return Err(Failure::internal("an index-only read without an index"));
        };
        let (cx, sink, leaf) = (self.cx, &mut self.sink, part.leaf(at)?);
        let (before, from_ns) = (sink.batch.rows(), cx.metered_ns());
        let is_over = cx.drive(|turn| {
            if part.rows.mark() != mark {
                let changed = part.rows.changed_after(mark, cx.snapshot())?;
                sink.skipped.union(&changed);
                mark = part.rows.mark();
            }
            match leaf.form() {
                Form::Index { method, source } => step::poll(turn, || {
                    let source = &mut source.borrow_mut();
                    method.borrow().read_entries(source, sink, turn.budget)
                }),
                Form::Keys(keys) => keys.borrow_mut().poll_entries(&*part.rows, sink, turn),
                Form::RowIds(_) | Form::Expression(_) => {
                    Poll::Ready(Err(Failure::internal("a source without entries")))
                }
            }
        });
        let is_over = is_over.await?;
        leaf.add_to_tally(sink.batch.rows() - before, 0);
        leaf.add_time(cx, from_ns);
        if is_over && !sink.skipped.is_empty() {
            sink.skipped.subtract(&sink.taken.finish());
        }
        self.phase = if is_over {
            Phase::Changed(Some(0), Vec::new())
        } else {
            Phase::Entries(mark)
        };
        Ok(())
    }

    /// Tests the next block of U, or goes on to the next shard.
    async fn test_changed(&mut self, part: &Part, from: Option<u16>) -> Result<()> {
        let changed = &self.sink.skipped;
        let block = from.and_then(|from| changed.next_block(from));
        let Some((block, rows)) = block.and_then(|block| Some((block, changed.block(block)?)))
        else {
            self.parts = &self.parts[1..];
            return Ok(());
        };
        let found = part.visible(self.cx, block, rows).await?;
        self.phase = Phase::Changed(block.checked_add(1), found.to_surrogates(block));
        Ok(())
    }
}
