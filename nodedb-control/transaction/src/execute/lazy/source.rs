//! A piece of a lazy query that the ordinary executors run.
//!
//! Only under a limit do the cores follow an index and stop early. So for a consumer that wants few rows, the piece is read
//! with a limit. If that proves too small, it is read again with a larger one, and the rows that were returned before are
//! left out. They are recognized by their values, because ties may come in another order.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::row::{RowConverter, SortField};
use futures::StreamExt;
use nodedb_bridge::budget::account::Charge;
use nodedb_expr::batch::arrow_failure;
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::rel::{Query, Rel};
use nodedb_planner::access::plan_query;
use nodedb_planner::plan::lazy::unnamed;
use nodedb_planner::plan::{Cost, Plan};
use nodedb_planner::relational::Columns;
use nodedb_types::arrow_map::arrow_type;
use nodedb_types::{DataType, Result, Value, threshold};

use super::{Run, bytes_of};
use crate::execute::read::{self, Rows};

/// The rows that the first read has beyond the demand, because some may be locked or fail a condition.
const SPARE_ROWS: u64 = 16;
/// Each read has this many times the rows of the one before.
const GROWTH: u64 = 16;
/// The first read has no limit if it would need a larger one.
const FIRST_LIMIT_MAX: u64 = 1 << 20;
/// A later read has no limit if it would need a larger one.
const LIMIT_MAX: u64 = 8192;

pub(super) struct Source {
    query: Arc<Query>,
    rows: Option<Rows>,
    /// The limit of the present read, and how many rows it has given.
    limit: Option<u64>,
    read: u64,
    /// `None` if the piece is read only once.
    converter: Option<RowConverter>,
    /// The rows that were returned under a limit.
    returned: Vec<RecordBatch>,
    /// How often the present read must still leave out each of them.
    repeated: HashMap<Box<[u8]>, usize>,
    /// For these rows.
    memory: Charge,
}

/// Whether a piece reads a table and can be read twice, with a limit on top.
fn takes_limit(rel: &Rel) -> bool {
    fn reads_table(rel: &Rel) -> bool {
        matches!(rel, Rel::Scan(_)) || rel.inputs().into_iter().any(reads_table)
    }
    fn is_streamed(rel: &Rel) -> bool {
        match rel {
            Rel::Scan(_) | Rel::Values { .. } | Rel::Virtual { .. } => true,
            Rel::Filter { .. } | Rel::Project { .. } | Rel::Sort { .. } | Rel::Join { .. } => {
                rel.inputs().into_iter().all(is_streamed)
            }
            _ => false,
        }
    }
    reads_table(rel) && is_streamed(rel) && !rel.is_volatile() && !rel.calls_routine()
}

impl Source {
    /// `wanted`: the rows that the consumer asks for first.
    pub fn new(rel: Rel, columns: &Columns, wanted: u64, memory: Charge) -> Source {
        let limit = wanted.saturating_add(threshold(SPARE_ROWS, 0));
        let is_limited = limit <= FIRST_LIMIT_MAX && !columns.is_empty() && takes_limit(&rel);
        let fields = columns.iter().map(|(_, of)| SortField::new(arrow_type(of)));
        let converter = is_limited.then(|| RowConverter::new(fields.collect()).ok());
        let converter = converter.flatten();
        let ids = columns.iter().map(|(id, _)| *id);
        let columns = ids.zip(unnamed(columns)).collect();
        Source {
            query: Arc::new(Query { rel, columns }),
            rows: None,
            limit: converter.is_some().then_some(limit),
            read: 0,
            converter,
            returned: Vec::new(),
            repeated: HashMap::new(),
            memory,
        }
    }

    pub async fn read(&mut self, run: &Run) -> Result<Option<RecordBatch>> {
        loop {
            let rows = match &mut self.rows {
                Some(rows) => rows,
                None => {
                    // Only a new run of the statement can undo what routines have done before a wait.
                    let rows = if self.query.rel.calls_routine() {
                        Box::pin(self.start(run)).await?
                    } else {
                        run.waiting(async || self.start(run).await).await?
                    };
                    self.rows.insert(rows)
                }
            };
            let Some(batch) = run.context.deadline.guard(rows.next()).await? else {
                if self.limit.is_none_or(|limit| self.read < limit) {
                    return Ok(None);
                }
                self.read_again()?;
                continue;
            };
            let batch = batch?;
            self.read += batch.num_rows() as u64;
            let batch = self.without_repeated(batch)?;
            if self.limit.is_some() {
                self.memory.add(2 * bytes_of(&batch))?;
                self.returned.push(batch.clone());
            }
            if batch.num_rows() > 0 {
                return Ok(Some(batch));
            }
        }
    }

    async fn start(&self, run: &Run) -> Result<Rows> {
        let (query, limit) = (self.query.clone(), self.limit);
        let (parameters, environment) = (run.parameters.clone(), run.environment.clone());
        let plan = move || {
            let mut query = Query::clone(&query);
            if let Some(rows) = limit {
                query.rel = Rel::Limit {
                    input: Box::new(query.rel),
                    limit: Some(Expr::Constant(Value::Int8(rows as i64), DataType::Int8)),
                    offset: None,
                };
            }
            plan_query(query, &Given::new(&parameters, &environment))
        };
        let mut plan = run.context.computer().run(Cost::Unknown, plan).await?;
        if let Plan::Relational(plan) = &mut plan {
            // All that can be lazy has been taken out of the piece.
            plan.lazy = None;
        }
        let mut rows = read::start(run.context.clone(), plan).await?;
        let rel = &self.query.rel;
        if !run.is_suspended || !rel.calls_routine() && !rel.may_wait() {
            return Ok(rows);
        }
        // Nobody answers a call between two fetches. And after a wait, only a piece that has given no rows can run again.
        let (mut all, mut memory) = (Vec::new(), Charge::new(run.context.account()));
        while let Some(batch) = rows.next().await.transpose()? {
            memory.add(bytes_of(&batch))?;
            all.push(batch);
        }
        let rows = futures::stream::iter(all).map(move |batch| {
            let _charged = &memory;
            Ok(batch)
        });
        Ok(rows.boxed_local())
    }

    fn read_again(&mut self) -> Result<()> {
        let larger = self.limit.map(|rows| rows * GROWTH);
        self.limit = larger.filter(|rows| *rows <= LIMIT_MAX);
        (self.rows, self.read) = (None, 0);
        self.repeated.clear();
        for batch in &self.returned {
            for row in self.encoded(batch)? {
                *self.repeated.entry(row).or_default() += 1;
            }
        }
        if self.limit.is_none() {
            self.returned.clear();
        }
        Ok(())
    }

    fn encoded(&self, batch: &RecordBatch) -> Result<Vec<Box<[u8]>>> {
        let Some(converter) = &self.converter else {
            return Ok(Vec::new());
        };
        let rows = converter.convert_columns(batch.columns());
        let rows = rows.map_err(arrow_failure)?;
        Ok(rows.iter().map(|row| row.as_ref().into()).collect())
    }

    fn without_repeated(&mut self, batch: RecordBatch) -> Result<RecordBatch> {
        if self.repeated.is_empty() {
            return Ok(batch);
        }
        let mut is_new = Vec::with_capacity(batch.num_rows());
        for row in self.encoded(&batch)? {
            let times = self.repeated.remove(&row);
            if let Some(times @ 2..) = times {
                self.repeated.insert(row, times - 1);
            }
            is_new.push(times.is_none());
        }
        filter_record_batch(&batch, &BooleanArray::from(is_new)).map_err(arrow_failure)
    }
}
