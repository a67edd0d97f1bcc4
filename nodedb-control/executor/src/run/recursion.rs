//! `WITH RECURSIVE`: rounds over the rows of the round before, until one gives none.
//!
//! With `UNION` only rows that were never given count. They are remembered by their keys
//! ([`super::key`]), which are charged to the statement like the rows of the last two rounds.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::datatypes::SchemaRef;
use arrow::row::{RowConverter, SortField};
use datafusion_common::Result;
use datafusion_common::utils::memory::get_record_batch_memory_size;
use datafusion_execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion_execution::{SendableRecordBatchStream, TaskContext};
use datafusion_physical_plan::execution_plan::reset_plan_states;
use futures::{StreamExt, TryStreamExt, stream};
use nodedb_expr::expr::{ColumnId, Expr, eval};
use nodedb_types::DataType;

use super::error::wrap;
use super::key;
use super::operator::{Input, operator};
use super::shared::SharedRows;
use super::stream::renamed;

/// The working table of a recursive query: the rows of the previous round, which the recursive step reads.
#[derive(Default)]
pub(super) struct Working {
    rows: Mutex<Vec<RecordBatch>>,
    /// Shared parts that are computed from the rows, and so hold for one round only.
    dependents: Mutex<Vec<Weak<SharedRows>>>,
}

impl Working {
    /// Creates an operator that reads the working table.
    pub(super) fn reader(self: &Arc<Self>, schema: SchemaRef) -> Input {
        let working = self.clone();
        operator("Working", Vec::new(), schema, move |_, _| {
            let rows = working.rows.lock().unwrap_or_else(PoisonError::into_inner);
            Ok(stream::iter(rows.clone().into_iter().map(Ok)).boxed())
        })
    }

    pub(super) fn add_dependent(&self, part: &Arc<SharedRows>) {
        let mut dependents = self
            .dependents
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        dependents.push(Arc::downgrade(part));
    }

    pub(super) fn set(&self, rows: Vec<RecordBatch>) {
        *self.rows.lock().unwrap_or_else(PoisonError::into_inner) = rows;
        let dependents = self
            .dependents
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        for part in dependents.iter().filter_map(Weak::upgrade) {
            part.reset();
        }
    }
}

/// What `UNION` compares.
#[derive(Clone)]
pub(super) struct Compared {
    types: Vec<DataType>,
    /// The equality keys that stand for some of the columns, by position.
    keys: Vec<(usize, Expr)>,
}

impl Compared {
    pub(super) fn new(columns: &[(ColumnId, DataType)], keys: &[(usize, Expr)]) -> Compared {
        let mut types = Vec::from_iter(columns.iter().map(|(_, of)| *of));
        for (at, key) in keys {
            types[*at] = key.data_type();
        }
        let keys = keys.to_vec();
        Compared { types, keys }
    }
}

/// Rows that were given before.
struct Seen {
    compared: Compared,
    converter: RowConverter,
    keys: HashSet<Box<[u8]>>,
}

impl Seen {
    fn new(compared: &Compared) -> Result<Seen> {
        let types = &compared.types;
        let fields = types.iter().map(|t| SortField::new(key::type_of_key(t)));
        Ok(Seen {
            compared: compared.clone(),
            converter: RowConverter::new(fields.collect())?,
            keys: HashSet::new(),
        })
    }

    /// The rows of a batch that are new, and how many bytes more are held.
    fn unseen(&mut self, batch: &RecordBatch) -> Result<(RecordBatch, usize)> {
        let mut columns = batch.columns().to_vec();
        for (at, key) in &self.compared.keys {
            columns[*at] = eval::evaluate(key, batch).map_err(wrap)?;
        }
        let arrays = columns.iter().zip(&self.compared.types);
        let arrays: Vec<_> = arrays.map(|(array, t)| key::of(array, t)).collect();
        let mut bytes = 0;
        let mut fresh = |row: &[u8]| {
            let is_new = !self.keys.contains(row) && self.keys.insert(row.into());
            bytes += usize::from(is_new) * (row.len() + size_of::<Box<[u8]>>());
            is_new
        };
        let mask: Vec<bool> = if arrays.is_empty() {
            // Rows without columns are all equal.
            (0..batch.num_rows()).map(|_| fresh(&[])).collect()
        } else {
            let rows = self.converter.convert_columns(&arrays)?;
            rows.iter().map(|row| fresh(row.as_ref())).collect()
        };
        let mask = BooleanArray::from(mask);
        Ok((filter_record_batch(batch, &mask)?, bytes))
    }
}

/// A round under way.
struct Rounds {
    context: Arc<TaskContext>,
    step: Input,
    working: Arc<Working>,
    rows: SendableRecordBatchStream,
    /// Rows of this round, which the next one reads.
    next: Vec<RecordBatch>,
    seen: Option<Seen>,
    /// Charged for what is seen, and for the rows of this round and the one before.
    held: MemoryReservation,
    round_memory: [MemoryReservation; 2],
}

impl Rounds {
    async fn advance(mut self) -> Result<Option<(RecordBatch, Rounds)>> {
        loop {
            if let Some(batch) = self.rows.try_next().await? {
                let batch = match &mut self.seen {
                    None => batch,
                    Some(seen) => {
                        let (batch, bytes) = seen.unseen(&batch)?;
                        self.held.try_grow(bytes)?;
                        batch
                    }
                };
                if batch.num_rows() == 0 {
                    continue;
                }
                self.round_memory[0].try_grow(get_record_batch_memory_size(&batch))?;
                self.next.push(batch.clone());
                return Ok(Some((batch, self)));
            }
            if self.next.is_empty() {
                return Ok(None);
            }
            self.working.set(std::mem::take(&mut self.next));
            self.round_memory.swap(0, 1);
            self.round_memory[0].free();
            self.rows = reset_plan_states(self.step.clone())?.execute(0, self.context.clone())?;
        }
    }
}

/// Creates the operator of `WITH RECURSIVE`, which returns the rows of `start` and of each round of `step`. If duplicates
/// are to be removed, `distinct` says how rows are compared.
pub(super) fn recursive(
    start: Input,
    step: Input,
    working: Arc<Working>,
    distinct: Option<Compared>,
) -> Input {
    let schema = start.schema();
    let given = schema.clone();
    operator(
        "Recursive",
        vec![start, step],
        schema,
        move |inputs, context| {
            let consumer = || MemoryConsumer::new("Recursive").register(context.memory_pool());
            let rounds = Rounds {
                rows: inputs[0].execute(0, context.clone())?,
                step: inputs[1].clone(),
                working: working.clone(),
                next: Vec::new(),
                seen: distinct.as_ref().map(Seen::new).transpose()?,
                held: consumer(),
                round_memory: [consumer(), consumer()],
                context: context.clone(),
            };
            let schema = given.clone();
            let rows = stream::try_unfold(rounds, Rounds::advance);
            Ok(rows
                .map(move |batch| renamed(&batch?, &schema).map_err(wrap))
                .boxed())
        },
    )
}
