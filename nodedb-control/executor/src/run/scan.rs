//! Scans of collections as set queries.
//!
//! The planner pushes conditions down to the scans. Those that the cores can test become part of one set
//! query ([`nodedb_planner::access`]). A subtree that is a set query, such as a ranking with its limit or a count,
//! is sent as a whole.

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use arrow::datatypes::{Field, Schema, SchemaRef};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::plan::{Get, Order, Output, ScanReport, SetQuery};
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::{ColumnId, Expr, eval};
use nodedb_expr::rel::{Rel, Scan};
use nodedb_planner::access::{self, ScanRequest, chain_of, plan_scan};
use nodedb_planner::plan::Merge;
use nodedb_planner::relational::{Columns, Wanted};
use nodedb_types::arrow_map::arrow_type;
use nodedb_types::{DataType, Failure, budget};

use super::cores::Cores;
use super::key_filter::ScanFilters;
use super::operator::Input;
use super::stream::{Batches, source};
use super::{Reports, RunContext, ScanItem, ScanRun, ScanStream};

/// Builds an Arrow schema in which each column is named after its id.
pub(super) fn schema_of(columns: &[(ColumnId, DataType)]) -> SchemaRef {
    let fields = columns.iter();
    let fields = fields.map(|(id, t)| Field::new(format!("{id:?}"), arrow_type(t), true));
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

/// Whether the cores can test a condition over a scan.
pub(super) fn is_for_cores(scan: &Scan, e: &Expr) -> bool {
    let known = |id: &ColumnId| {
        scan.position(*id).is_some() || scan.extras.iter().any(|extra| extra.column == *id)
    };
    scan.key_set(e).is_some()
        || scan.row_ids(e).is_some()
        || e.runs_on_cores() && e.columns().iter().all(|(id, _)| known(id)) && scan.is_plain(e)
}

/// Splits the conditions on a scan. Returns the conditions that the cores can test, the remaining conditions, and the
/// columns that the scan must return for the remaining conditions and for `wanted`.
pub(super) fn split(
    scan: &Scan,
    conditions: Vec<Expr>,
    wanted: &Wanted,
) -> (Vec<Expr>, Vec<Expr>, Columns) {
    let (inside, rest): (Vec<Expr>, Vec<Expr>) =
        conditions.into_iter().partition(|e| is_for_cores(scan, e));
    let mut shown = wanted.clone();
    for e in &rest {
        shown.extend(e.columns().into_iter().map(|(id, _)| id));
    }
    let mut columns = scan.visible();
    columns.retain(|(id, _)| shown.contains(id));
    (inside, rest, columns)
}

/// Creates the operator that scans a collection. The cores must be able to test all `conditions`.
pub(super) fn scan(
    scan: &Scan,
    conditions: Vec<Expr>,
    shown: &[(ColumnId, DataType)],
    filters: ScanFilters,
    context: &RunContext,
    environment: &Environment,
) -> nodedb_types::Result<Input> {
    let read = Arc::new(Read::new(scan, conditions, shown, environment)?);
    let (context, scan_id) = (context.clone(), scan.id);
    Ok(source("Scan", schema_of(shown), move || {
        read.open(filters.clone(), context.clone(), scan_id)
    }))
}

/// Creates the operator for a relation that runs entirely as one set query, such as a count or ordered rows with a limit.
/// Returns the operator and its output columns, or `None` for any other relation.
pub(super) fn whole(
    rel: &Rel,
    context: &RunContext,
) -> nodedb_types::Result<Option<(Input, Columns)>> {
    let Some((ready, columns)) = Ready::new(rel)? else {
        return Ok(None);
    };
    let (ready, context, width) = (Arc::new(ready), context.clone(), columns.len());
    let rows = match ready.query.output {
        Output::Count => source("Count", schema_of(&columns), move || {
            ready.clone().count(context.clone(), width)
        }),
        Output::Rows(_) | Output::Groups(_) | Output::SortKeys => {
            source("Top", schema_of(&columns), move || {
                ready.clone().open(context.clone())
            })
        }
    };
    Ok(Some((rows, columns)))
}

/// The request that a scan sends to the cores (a set query or a read by key), with the expressions that compute the scan's
/// columns from the returned rows.
pub(super) struct Read {
    pub source: ReadSource,
    expressions: Vec<Expr>,
}

#[derive(Clone)]
#[expect(clippy::large_enum_variant, reason = "a scan has only one")]
pub(crate) enum ReadSource {
    Query(SetQuery),
    Get(Get),
}

impl Read {
    pub(super) fn new(
        scan: &Scan,
        conjuncts: Vec<Expr>,
        shown: &[(ColumnId, DataType)],
        environment: &Environment,
    ) -> nodedb_types::Result<Read> {
        let expressions: Vec<Expr> = shown.iter().map(|(id, t)| Expr::column(*id, *t)).collect();
        let by_key = access::get_of(scan, &conjuncts, &expressions, environment)?;
        if let Some((get, expressions)) = by_key {
            return Ok(Read {
                source: ReadSource::Get(get),
                expressions,
            });
        }
        let request = ScanRequest {
            scan,
            conjuncts,
            order: Order::Any,
            ranked: None,
            limit: None,
        };
        let mut planned = request.plan(expressions)?;
        planned.query.hints.top.clone_from(&scan.hints.top);
        Ok(Read {
            source: ReadSource::Query(planned.query),
            expressions: planned.expressions,
        })
    }

    fn open(&self, filters: ScanFilters, context: RunContext, scan_id: u32) -> Batches {
        let expressions = self.expressions.clone();
        narrowed(self.source.clone(), filters, context, scan_id)
            .map(move |batch| project(&batch?, &expressions))
            .boxed()
    }
}

/// Runs a grouping set query, restricted by the runtime filters, and streams the cores' partial aggregates.
pub(super) fn groups(
    query: SetQuery,
    filters: ScanFilters,
    scan_id: u32,
    context: RunContext,
) -> Batches {
    narrowed(ReadSource::Query(query), filters, context, scan_id)
}

/// Asks when the first batch is wanted, since joins above know their keys only then.
fn narrowed(
    mut source: ReadSource,
    filters: ScanFilters,
    context: RunContext,
    scan_id: u32,
) -> Batches {
    let opened = async move {
        if let ReadSource::Query(query) = &mut source {
            filters.narrow(query)?;
        }
        // The query does not keep the sets of keys alive.
        let keep = move |_: &_| {
            let _filters = &filters;
        };
        Ok::<_, Failure>(asked(source, context, scan_id).inspect(keep))
    };
    stream::once(opened).try_flatten().boxed()
}

/// The batches of all cores.
fn asked(source: ReadSource, context: RunContext, scan_id: u32) -> Batches {
    let mut watched = context.explain.clone().map(|reports| Watched {
        reports,
        scan_id,
        query: None,
    });
    let opened = match source {
        ReadSource::Query(mut query) => {
            query.explain = watched.is_some();
            if let Some(watched) = &mut watched {
                watched.query = Some(Arc::new(query.clone()));
            }
            context.scans.query(query)
        }
        ReadSource::Get(get) => context.scans.get(get),
    };
    opened
        .map(move |streams| match streams {
            Ok(streams) => batches(streams, watched).boxed(),
            Err(failure) => stream::once(async move { Err(failure) }).boxed(),
        })
        .flatten_stream()
        .boxed()
}

/// A scan whose work is to be shown.
#[derive(Clone)]
struct Watched {
    reports: Reports,
    scan_id: u32,
    query: Option<Arc<SetQuery>>,
}

impl Watched {
    fn push(&self, report: ScanReport) {
        self.reports.push(ScanRun {
            scan_id: Some(self.scan_id),
            query: self.query.clone(),
            report,
        });
    }
}

/// The batches of all cores as they come.
fn batches(
    streams: Vec<ScanStream>,
    watched: Option<Watched>,
) -> impl futures::Stream<Item = nodedb_types::Result<RecordBatch>> + Send {
    by_core(streams, watched).map(|item| item.map(|(_, batch)| batch))
}

/// Merges the batches of all cores in the order of their arrival. Each comes with the position of the core that sent it.
fn by_core(
    streams: Vec<ScanStream>,
    watched: Option<Watched>,
) -> impl futures::Stream<Item = nodedb_types::Result<(usize, RecordBatch)>> + Send {
    Cores::new(streams).filter_map(move |item| {
        let kept = match item {
            Ok((at, ScanItem::Batch(batch))) => Some(Ok((at, batch))),
            Ok((_, ScanItem::Report(report))) => {
                if let Some(watched) = &watched {
                    watched.push(*report);
                }
                None
            }
            Ok((_, ScanItem::Count(_))) => Some(Err(Failure::internal("a count among rows"))),
            Err(failure) => Some(Err(failure)),
        };
        async move { kept }
    })
}

fn project(batch: &RecordBatch, expressions: &[Expr]) -> nodedb_types::Result<RecordBatch> {
    let arrays = expressions.iter().map(|e| eval::evaluate(e, batch));
    let arrays: Vec<ArrayRef> = budget::scope(|| arrays.collect())?;
    let fields: Vec<Field> = arrays
        .iter()
        .enumerate()
        .map(|(i, a)| Field::new(i.to_string(), a.data_type().clone(), true))
        .collect();
    let options = arrow::array::RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), arrays, &options)
        .map_err(|e| Failure::internal(format!("a scan's columns: {e}")))
}

/// A subtree of the plan that runs entirely as one set query.
pub(super) struct Ready {
    pub query: SetQuery,
    pub merge: Option<Merge>,
    pub expressions: Vec<Expr>,
    pub offset: u64,
    pub limit: Option<u64>,
    /// The id of the scan within its plan. `EXPLAIN ANALYZE` uses it to match the cores' statistics to this scan.
    pub scan_id: u32,
}

impl Ready {
    /// Converts a relation to a set query, and returns it with its output columns. `None` if one set query cannot compute
    /// the relation.
    pub(super) fn new(rel: &Rel) -> nodedb_types::Result<Option<(Ready, Columns)>> {
        if !matches!(rel, Rel::Limit { .. } | Rel::Aggregate { .. }) {
            return Ok(None);
        }
        let Some(chain) = chain_of(rel) else {
            return Ok(None);
        };
        let scan_id = chain.scan.id;
        if let Some(counts) = &chain.count {
            let ready = Ready {
                query: chain.count_query()?,
                merge: None,
                expressions: Vec::new(),
                offset: 0,
                limit: None,
                scan_id,
            };
            let columns = counts.iter().map(|id| (*id, DataType::Int8)).collect();
            return Ok(Some((ready, columns)));
        }
        let is_worth_it = |limit: u64| {
            !chain.order.is_empty() || limit.saturating_add(chain.offset) <= access::TOP_ROWS_MAX
        };
        // The rows are collected before the first is returned. Without an order, many rows are better streamed.
        if !chain.limit.is_some_and(is_worth_it) || chain.meaning.is_empty() {
            return Ok(None);
        }
        let shown: Vec<Expr> = chain.meaning.iter().map(|(_, e)| e.clone()).collect();
        let columns = chain.meaning.iter().map(|(id, e)| (*id, e.data_type()));
        let columns = columns.collect();
        let Some(planned) = plan_scan(&chain, &shown)? else {
            return Ok(None);
        };
        let ready = Ready {
            query: planned.query,
            merge: planned.merge,
            expressions: planned.expressions,
            offset: chain.offset,
            limit: chain.limit,
            scan_id,
        };
        Ok(Some((ready, columns)))
    }

    /// Rows in order, cut to the limit.
    fn open(self: Arc<Self>, context: RunContext) -> Batches {
        let mut query = self.query.clone();
        query.explain = context.explain.is_some();
        let watched = context.explain.clone().map(|reports| Watched {
            reports,
            scan_id: self.scan_id,
            query: Some(Arc::new(query.clone())),
        });
        let ready = self.clone();
        let opened = context.scans.query(query);
        let mut charge = Charge::new(context.account);
        async move {
            let streams = opened.await?;
            let mut cores = vec![Vec::new(); streams.len()];
            let mut rows = std::pin::pin!(by_core(streams, watched));
            while let Some((at, batch)) = rows.try_next().await? {
                charge.add(batch.get_array_memory_size())?;
                cores[at].push(batch);
            }
            Ok((ready.finish(cores)?, charge))
        }
        .map(|done: nodedb_types::Result<_>| match done {
            Ok((batches, charge)) => {
                let mut batches = batches.into_iter();
                // The rows are charged for as long as some of them wait here.
                let held = stream::poll_fn(move |_| {
                    let _ = &charge;
                    std::task::Poll::Ready(batches.next().map(Ok))
                });
                held.boxed()
            }
            Err(failure) => stream::once(async move { Err(failure) }).boxed(),
        })
        .flatten_stream()
        .boxed()
    }

    fn finish(&self, cores: Vec<Vec<RecordBatch>>) -> nodedb_types::Result<Vec<RecordBatch>> {
        let end = self.limit.map(|l| l.saturating_add(self.offset));
        let end = end.map(|e| usize::try_from(e).unwrap_or(usize::MAX));
        let merged = match &self.merge {
            Some(merge) => merge.merge(cores, end)?,
            None => cores.into_iter().flatten().collect(),
        };
        let mut skip = usize::try_from(self.offset).unwrap_or(usize::MAX);
        let mut left = self
            .limit
            .map_or(usize::MAX, |l| usize::try_from(l).unwrap_or(usize::MAX));
        let mut kept = Vec::new();
        for batch in merged {
            let skipped = skip.min(batch.num_rows());
            skip -= skipped;
            let rows = (batch.num_rows() - skipped).min(left);
            left -= rows;
            if rows > 0 {
                kept.push(project(&batch.slice(skipped, rows), &self.expressions)?);
            }
        }
        Ok(kept)
    }

    /// One row with the sum of the cores' counts.
    fn count(self: Arc<Self>, context: RunContext, columns: usize) -> Batches {
        let mut query = self.query.clone();
        query.explain = context.explain.is_some();
        let watched = context.explain.clone().map(|reports| Watched {
            reports,
            scan_id: self.scan_id,
            query: Some(Arc::new(query.clone())),
        });
        let opened = context.scans.query(query);
        stream::once(async move {
            let mut items = Cores::new(opened.await?);
            let mut total = 0u64;
            while let Some(item) = items.next().await {
                match item? {
                    (_, ScanItem::Count(count)) => total += count,
                    (_, ScanItem::Report(report)) => {
                        if let Some(watched) = &watched {
                            watched.push(*report);
                        }
                    }
                    (_, ScanItem::Batch(_)) => {
                        return Err(Failure::internal("rows where a count was asked for"));
                    }
                }
            }
            let array: ArrayRef = Arc::new(Int64Array::from(vec![total as i64]));
            let named = (0..columns).map(|i| (i.to_string(), array.clone(), true));
            RecordBatch::try_from_iter_with_nullable(named)
                .map_err(|e| Failure::internal(format!("a count: {e}")))
        })
        .boxed()
    }
}
