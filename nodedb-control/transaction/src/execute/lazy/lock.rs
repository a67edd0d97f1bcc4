//! Locks the rows of a lazy query as they are asked for.
//!
//! Earlier rows may have reached the client, so the statement cannot run again when it meets a row that has changed since
//! its snapshot. As in PostgreSQL, the newest version is locked instead, and the query is evaluated again for that row.

use std::collections::{HashMap, VecDeque};

use arrow::array::{AsArray, RecordBatch};
use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::plan::{LockRows, LockWaiting, Locked};
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::lazy::Laziness;
use nodedb_expr::rel::{Rel, Scan};
use nodedb_planner::plan::LockTarget;
use nodedb_planner::relational::Columns;
use nodedb_types::arrow_map::value_at;
use nodedb_types::value::Record;
use nodedb_types::{DataType, Failure, Result, Value, key};

use super::node::{Node, Operator};
use super::{ALL, Run, bytes_of, concatenated, one_row};
use crate::transaction::StatementContext;
use crate::transaction::locks::row::{ROWS_PER_REQUEST, lock_rows};

/// The position of the encoded key among the columns that identify a row.
const KEY: usize = 3;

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
    /// The rows that the query has for the newest versions of changed rows, by their keys, and their memory. A join can
    /// have several.
    rechecked: HashMap<Vec<Vec<u8>>, (VecDeque<RecordBatch>, Charge)>,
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
            for (collection, mut positions) in target.by_collection(batch, 0..batch.num_rows()) {
                let request = |rows| LockRows {
                    collection,
                    rows,
                    lock: target.lock,
                    waiting: target.waiting,
                };
                positions.retain(|at| outcomes[*at] != Outcome::Skipped);
                if positions.is_empty() {
                    continue;
                }
                let rows = request(target.rows(batch, &positions)?);
                let locked = lock_rows(context, command, rows).await?;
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
        let key = |target: &LockTarget| {
            let keys = row.column(target.first + KEY).as_binary::<i32>();
            keys.value(0).to_vec()
        };
        let keys: Vec<_> = self.targets.iter().map(key).collect();
        if let Some((rows, _)) = self.rechecked.get_mut(&keys) {
            return Ok(rows.pop_front());
        }
        let (mut query, columns) = (self.query.clone(), &self.input.columns);
        for (target, key) in self.targets.iter().zip(&keys) {
            let id = columns[target.first + KEY].0;
            query.leaves_mut(&mut |leaf| {
                if let Rel::Scan(scan) = &*leaf
                    && scan.identity[KEY] == id
                {
                    let predicate = has_key(scan, key);
                    let input = Box::new(std::mem::replace(leaf, one_row()));
                    *leaf = Rel::Filter { input, predicate };
                }
            });
        }
        let newest = run.at_newest()?;
        let mut memory = Charge::new(run.context.account());
        let all = newest.drain(query, columns, &mut memory).await?;
        if let Some(routines) = &run.context.routines {
            routines.read_as(run.context.require_command()?.clone());
        }
        let rows = (0..all.num_rows()).map(|at| all.slice(at, 1)).collect();
        let (rows, _) = self.rechecked.entry(keys).or_insert((rows, memory));
        Ok(rows.pop_front())
    }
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
