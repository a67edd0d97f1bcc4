//! Locks the rows of a lazy query as they are asked for.
//!
//! Earlier rows may have reached the client, so the statement may be unable to run again when it meets a row that has
//! changed since its snapshot. As in PostgreSQL, the newest version is locked instead, and the query is evaluated again for
//! that row. All other rows are still read at the statement's snapshot. A row that was deleted is skipped.
//!
//! A row that has moved to another key or partition cannot be followed. The query then fails with a retryable 40001, so its
//! statement runs again unless it is suspended. `SKIP LOCKED` skips such a row, because it was locked during the statement.

use std::collections::{BTreeSet, HashMap, VecDeque};

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::plan::{Lock, LockRows, LockWaiting, Locked};
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::lazy::Laziness;
use nodedb_expr::rel::{Extra, Rel, Scan};
use nodedb_planner::plan::LockTarget;
use nodedb_planner::relational::Columns;
use nodedb_types::arrow_map::value_at;
use nodedb_types::value::Record;
use nodedb_types::{CollectionId, DataType, Failure, Result, Value, key};

use super::node::{Node, Operator};
use super::{ALL, Run, bytes_of, concatenated, table_of};
use crate::transaction::locks::row::{ROWS_PER_REQUEST, lock_rows};
use crate::transaction::{StatementContext, changed_meanwhile};

/// The position of the encoded key among the columns that identify a row.
const KEY: usize = 3;

/// The table or partition of a row, and its encoded key.
type Place = (CollectionId, Vec<u8>);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Held,
    Changed,
    Skipped,
}

/// Returns those rows of its input that it has locked, with all columns.
pub(super) struct Locker {
    input: Node,
    query: Rel,
    targets: Vec<LockTarget>,
    /// Whether the input has effects too.
    has_effects: bool,
    /// The rows of such an input if all are wanted, and their memory.
    unlocked: Option<(VecDeque<RecordBatch>, Charge)>,
    /// The rows that the query has for the newest versions of changed rows, by their places, and their memory. A join
    /// can have several.
    rechecked: HashMap<Vec<Place>, (VecDeque<RecordBatch>, Charge)>,
}

impl Locker {
    pub fn new(query: Rel, columns: Columns, targets: Vec<LockTarget>) -> Locker {
        Locker {
            has_effects: query.laziness() != Laziness::Never,
            unlocked: None,
            input: Node::new(query.clone(), columns),
            query,
            targets,
            rechecked: HashMap::new(),
        }
    }

    /// Returns the next rows to lock. An input with effects does not run while rows are locked. So it gives one row at a
    /// time, or all at once if all are wanted.
    async fn read(&mut self, run: &Run, wanted: u64) -> Result<Option<RecordBatch>> {
        if self.has_effects && wanted == ALL && self.unlocked.is_none() {
            let (mut all, mut memory) = (VecDeque::new(), Charge::new(run.context.account()));
            while let Some(batch) = self.input.next(run, ALL).await? {
                memory.add(bytes_of(&batch))?;
                all.push_back(batch);
            }
            self.unlocked = Some((all, memory));
        }
        if let Some((all, _)) = &mut self.unlocked {
            return Ok(all.pop_front());
        }
        let wanted = if self.has_effects { 1 } else { wanted };
        self.input.next(run, wanted).await
    }

    async fn lock(&self, run: &Run, batch: &RecordBatch) -> Result<Vec<Outcome>> {
        let (context, command) = (&run.context, run.context.require_command()?);
        let mut outcomes = vec![Outcome::Held; batch.num_rows()];
        for target in &self.targets {
            let waiting = match target.waiting {
                LockWaiting::Skip if run.is_suspended => LockWaiting::SkipUncommitted,
                other => other,
            };
            for (collection, mut positions) in target.by_collection(batch, 0..batch.num_rows()) {
                let request = |rows| LockRows {
                    collection,
                    rows,
                    lock: target.lock,
                    waiting,
                };
                positions.retain(|at| outcomes[*at] != Outcome::Skipped);
                if positions.is_empty() {
                    continue;
                }
                let rows = request(target.rows(batch, &positions)?);
                let locked = lock_rows(context, command, rows).await?;
                let has_moved = |at: usize| -> Result<bool> {
                    let (moves, since) =
                        (&context.worker.node.moves, command.snapshot().snapshot());
                    let read = target.rows(batch, &[at])?[0].read;
                    Ok(read.is_some_and(|(row, _)| moves.may_have_moved(collection, row, since)))
                };
                for (at, locked) in positions.into_iter().zip(locked) {
                    let outcome = match locked {
                        // A cursor does not return a row that a later statement of its transaction has written.
                        Locked::Rewritten if run.is_suspended => Outcome::Skipped,
                        Locked::Held | Locked::Rewritten => Outcome::Held,
                        Locked::Skipped => Outcome::Skipped,
                        // With `SKIP LOCKED` the core has left the newest version unlocked.
                        Locked::Changed if target.waiting == LockWaiting::Skip => {
                            let mut newest = target.rows(batch, &[at])?;
                            newest[0].read = None;
                            match lock_rows(context, command, request(newest)).await?[..] {
                                [Locked::Skipped] => Outcome::Skipped,
                                _ => Outcome::Changed,
                            }
                        }
                        Locked::Changed if has_moved(at)? => {
                            return Err(conflict(
                                "A row to be locked has moved to another key or partition.",
                            ));
                        }
                        Locked::Changed => Outcome::Changed,
                    };
                    outcomes[at] = outcomes[at].max(outcome);
                }
            }
        }
        Ok(outcomes)
    }

    /// Returns what has become of a row of the input, or `None` if the query no longer has it.
    async fn recheck(&mut self, run: &Run, row: &RecordBatch) -> Result<Option<RecordBatch>> {
        let mut places = Vec::new();
        for target in &self.targets {
            let key = row.column(target.first + KEY).as_binary::<i32>().value(0);
            let collections = target.by_collection(row, 0..1).into_keys();
            places.extend(collections.map(|collection| (collection, key.to_vec())));
        }
        assert_eq!(places.len(), self.targets.len(), "a row has one place");
        if let Some((rows, _)) = self.rechecked.get_mut(&places) {
            return Ok(rows.pop_front());
        }
        let (mut query, columns) = (self.query.clone(), &self.input.columns);
        let mut used = BTreeSet::from_iter(columns.iter().map(|(id, _)| *id));
        query.map_expressions::<Failure>(&mut |e| {
            if let Expr::Column { id, .. } = &e {
                used.insert(*id);
            }
            Ok(e)
        })?;
        for target in &self.targets {
            let id = columns[target.first + KEY].0;
            let (is_locked, mut found) = (|scan: &Scan| scan.identity[KEY] == id, None);
            query.scans_mut(&mut |scan| {
                if is_locked(scan) {
                    found = Some(scan.clone());
                }
            });
            let scan = found.ok_or_else(|| Failure::internal("a locked row without a scan"))?;
            let newest = Box::pin(run.newest_version(scan, &used, row, target.first));
            let Some(newest) = newest.await? else {
                return Ok(None);
            };
            query.leaves_mut(&mut |leaf| {
                if matches!(&*leaf, Rel::Scan(scan) if is_locked(scan)) {
                    *leaf = newest.clone();
                }
            });
        }
        let mut memory = Charge::new(run.context.account());
        let all = run.drain(query, columns, &mut memory).await?;
        // This lock admits updates, so some of these rows may have been returned before the change.
        if all.num_rows() > 1 && self.targets.iter().any(|own| own.lock == Lock::KeyShare) {
            return Err(conflict(
                "A row that is joined with several others has changed.",
            ));
        }
        let rows = (0..all.num_rows()).map(|at| all.slice(at, 1)).collect();
        let (rows, _) = self.rechecked.entry(places).or_insert((rows, memory));
        Ok(rows.pop_front())
    }
}

/// Returns the error for a changed row that the query cannot evaluate again.
fn conflict(detail: &str) -> Failure {
    changed_meanwhile().with_detail(detail).retryable()
}

/// Whether `scan` can compute the result of a search without the rest of its query.
fn is_independent(scan: &Scan, extra: &Extra) -> bool {
    let counts_hidden = extra.is_score() && (scan.is_fenced || extra.counted.is_some());
    extra.query.constant().is_some() && !counts_hidden
}

/// Returns the condition that a row of `scan` has the key `encoded`.
fn has_key(scan: &Scan, encoded: &[u8]) -> Expr {
    let equals = |id: ColumnId, value: Value, of: DataType| {
        let (column, value) = (Expr::column(id, of), Expr::Constant(value, of));
        Expr::Compare(CompareOp::Eq, Box::new(column), Box::new(value))
    };
    let (table, mut rest, mut terms) = (&scan.collection, encoded, Vec::new());
    // Only conditions on the key's columns become a lookup.
    for at in table.key.iter().copied() {
        let of = table.columns[at].data_type.unrounded();
        let is_plain = matches!(
            of,
            DataType::Int2 | DataType::Int4 | DataType::Int8 | DataType::Uuid | DataType::Text(_)
        );
        let Some((value, used)) = key::decode(rest, &of).ok().filter(|_| is_plain) else {
            break;
        };
        terms.push(equals(scan.columns[at], value, of));
        rest = &rest[used..];
    }
    if !rest.is_empty() || terms.is_empty() {
        let value = Value::Bytea(encoded.to_vec());
        terms.push(equals(scan.identity[KEY], value, DataType::Bytea));
    }
    Expr::all(terms)
}

impl Operator for Locker {
    fn next<'a>(
        &'a mut self,
        run: &'a Run,
        wanted: u64,
    ) -> LocalBoxFuture<'a, Result<Option<RecordBatch>>> {
        Box::pin(async move {
            let Some(batch) = self.read(run, wanted).await? else {
                return Ok(None);
            };
            let mut kept = Vec::new();
            for first in (0..batch.num_rows()).step_by(ROWS_PER_REQUEST) {
                let part = batch.slice(first, ROWS_PER_REQUEST.min(batch.num_rows() - first));
                let outcomes = self.lock(run, &part).await?;
                if outcomes.iter().all(|own| *own == Outcome::Held) {
                    kept.push(part);
                    continue;
                }
                for (at, outcome) in outcomes.into_iter().enumerate() {
                    match outcome {
                        Outcome::Held => kept.push(part.slice(at, 1)),
                        Outcome::Changed => {
                            kept.extend(self.recheck(run, &part.slice(at, 1)).await?);
                        }
                        Outcome::Skipped => {}
                    }
                }
            }
            concatenated(&self.input.columns, &kept).map(Some)
        })
    }
}

impl Run {
    /// Returns a table with the `used` columns of the newest version of a row of `scan`. Returns `None` if the row is
    /// deleted or hidden by now. The columns of `row` from position `first` on identify it.
    async fn newest_version(
        &self,
        scan: Scan,
        used: &BTreeSet<ColumnId>,
        row: &RecordBatch,
        first: usize,
    ) -> Result<Option<Rel>> {
        if !scan.extras.iter().all(|extra| is_independent(&scan, extra)) {
            return Err(conflict("A row that a search has found has changed."));
        }
        let (mut columns, identity) = (scan.visible(), Vec::from_iter(scan.row_identity()));
        columns.retain(|(id, _)| used.contains(id));
        let key = row.column(first + KEY).as_binary::<i32>().value(0);
        // Only in a scan is a plain row policy sure to come before the statement's conditions (S1).
        let mut terms = has_key(&scan, key).conjuncts();
        terms.extend(scan.allowed.clone().into_iter().flat_map(Expr::conjuncts));
        let read = Rel::Filter {
            input: Box::new(Rel::Scan(scan)),
            predicate: Expr::all(terms),
        };
        let (newest, mut memory) = (self.at_newest()?, Charge::new(self.context.account()));
        let found = newest.drain(read, &columns, &mut memory).await?;
        if let Some(routines) = &self.context.routines {
            routines.read_as(self.context.require_command()?.clone());
        }
        // The key may belong to a new row by now, and other partitions may have it too. The row id and the OID tell.
        let start = columns.iter().position(|own| *own == identity[0]);
        let start = start.ok_or_else(|| Failure::internal("a scan without row ids"))?;
        let is_same = |at: &usize| {
            let mut parts = std::iter::once(0).chain(KEY + 1..identity.len());
            parts.all(|part| {
                let new = found.column(start + part).as_primitive::<Int64Type>();
                let old = row.column(first + part).as_primitive::<Int64Type>();
                new.value(*at) == old.value(0)
            })
        };
        let at = (0..found.num_rows()).find(is_same);
        at.map(|at| table_of(&columns, found.slice(at, 1)))
            .transpose()
    }

    /// Returns a run that reads what has been committed by now.
    fn at_newest(&self) -> Result<Run> {
        let snapshot = self.context.worker.slot.acquire();
        let context = StatementContext {
            command: Some(self.context.require_command()?.clone().at(snapshot)),
            ..self.context.clone()
        };
        let routines = context.routines.as_ref();
        Ok(Run {
            evaluator: context.evaluator(routines.map(|own| own.port(context.nested_role()))),
            context,
            slots: self.slots.clone(),
            parameters: self.parameters.clone(),
            environment: self.environment.clone(),
            is_suspended: self.is_suspended,
            steps: 0.into(),
        })
    }
}

/// Returns the rows of a correlated locking subquery as values of the row type `of`.
pub(super) fn records(batch: &RecordBatch, of: DataType) -> Result<Vec<Value>> {
    let DataType::Record(of) = of else {
        return Err(Failure::internal("locked rows without a row type"));
    };
    let (fields, mut rows) = (of.fields().unwrap_or_default(), Vec::new());
    for row in 0..batch.num_rows() {
        let cells = batch.columns().iter().zip(fields.iter());
        let values = cells.map(|(cells, field)| value_at(cells, row, &field.data_type));
        let values = values.collect::<Result<Vec<_>>>()?;
        rows.push(Value::Record(Record::new(of, &values)?));
    }
    Ok(rows)
}
