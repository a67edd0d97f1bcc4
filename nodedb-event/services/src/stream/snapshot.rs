//! The snapshot with which a stream can begin: the rows of one table as events.
//!
//! They have the timestamp of the MVCC snapshot at which they are read. The commits after it follow without a gap.
//!
//! The leaves of a partitioned table are read one after the other: a local one from the cores, and a cold one by a query.

use std::rc::Rc;
use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::StreamExt;
use futures::future::LocalBoxFuture;
use nodedb_bridge::clock::SnapshotGuard;
use nodedb_bridge::leaf_set::Leaf;
use nodedb_bridge::offload::Delegate;
use nodedb_bridge::plan::{Order, Output, OutputColumn, SetExpr, SetQuery};
use nodedb_bridge::port::{StreamEvent, TableVersion};
use nodedb_bridge::reply::{Frame, ReplyReader};
use nodedb_bridge::request::Op;
use nodedb_control::session::Session;
use nodedb_dispatch::collect::{broken_off, unexpected};
use nodedb_event::stream::filter;
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::rel::{ColumnId, Query, Rel, Scan};
use nodedb_expr::size::encoded::Expanding;
use nodedb_planner::access;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::execute::read::{self, Rows};
use nodedb_transaction::node::Worker;
use nodedb_transaction::persist::parts;
use nodedb_transaction::transaction::StatementContext;
use nodedb_types::{
    ActorId, Collection, CommitTs, DataType, Failure, Result, Value, budget, json, row,
};

/// The `op` of the events that carry the rows of a stream's initial snapshot.
pub(super) const OP: &str = "read";

/// Rows that are rendered before the worker's other tasks run.
const ROWS_AT_A_TIME: usize = 256;

enum Source {
    Cores(Vec<ReplyReader>),
    Query(Rows),
}

pub(super) struct TableScan {
    worker: Rc<Worker>,
    snapshot: SnapshotGuard,
    version: Arc<TableVersion>,
    delegate: Delegate,
    /// The events that are being made. They are kept here, so that a dropped call of [`TableScan::next`] loses none.
    rendering: Option<LocalBoxFuture<'static, Result<Vec<StreamEvent>>>>,
    /// The leaves that have not been read completely. The last one is read first.
    leaves: Vec<Arc<Collection>>,
    /// For the queries of cold leaves, if there are any.
    queries: Option<(Environment, StatementContext)>,
    /// `None` until the first rows of the last leaf are asked for.
    source: Option<Source>,
    rest: Option<RecordBatch>,
}

impl Source {
    async fn next(&mut self) -> Result<Option<RecordBatch>> {
        let readers = match self {
            Source::Cores(readers) => readers,
            Source::Query(rows) => return rows.next().await.transpose(),
        };
        while let Some(reader) = readers.last_mut() {
            match reader.next().await {
                Some(Frame::Batch(batch)) => return Ok(Some(batch)),
                Some(Frame::End(_)) => drop(readers.pop()),
                Some(Frame::Failed(failure)) => return Err(failure.without_retry()),
                Some(other) => return Err(unexpected(&other)),
                None => return Err(broken_off()),
            }
        }
        Ok(None)
    }
}

impl TableScan {
    pub fn new(
        session: &Session,
        catalog: &Snapshot,
        snapshot: SnapshotGuard,
        version: TableVersion,
    ) -> TableScan {
        let mut leaves = catalog.descendants(&version.collection);
        leaves.push(&version.collection);
        let leaves = leaves.into_iter().rev().filter(|own| !own.is_partitioned());
        let leaves = Vec::from_iter(leaves.cloned());
        let queries = leaves.iter().any(|leaf| leaf.is_cold()).then(|| {
            // The reader has its own limit of time.
            let mut deadline = session.deadline();
            deadline.deadline_ns = None;
            let mut context = session.statement_context([].into(), &deadline);
            // The rows of a cold collection are the same at every snapshot.
            context.command = None;
            (session.environment(), context)
        });
        TableScan {
            worker: session.worker().clone(),
            snapshot,
            version: Arc::new(version),
            delegate: session.delegate(),
            rendering: None,
            leaves,
            queries,
            source: None,
            rest: None,
        }
    }

    /// The columns that are read of a leaf, each with its position in the table and in the leaf.
    fn columns(&self, leaf: &Collection) -> Vec<(usize, usize)> {
        let table = &self.version.collection;
        let layout = Leaf::new(table, leaf);
        let all = (0..table.columns.len()).filter_map(|at| Some((at, layout.position(table, at)?)));
        let is_stored =
            |(_, at): &(usize, usize)| !leaf.is_cold() || leaf.kept().any(|own| own == *at);
        all.filter(is_stored).collect()
    }

    async fn start(&self, leaf: &Arc<Collection>) -> Result<Source> {
        let Some((environment, context)) = self.queries.as_ref().filter(|_| leaf.is_cold()) else {
            return Ok(Source::Cores(self.scan(leaf).await));
        };
        let query = rows_of(leaf, self.columns(leaf).into_iter().map(|(_, at)| at));
        let plan = budget::scope(|| access::plan_query(query, &Given::new(&[], environment)))?;
        let rows = read::start(context.clone(), plan).await;
        rows.map(Source::Query).map_err(Failure::without_retry)
    }

    async fn scan(&self, table: &Collection) -> Vec<ReplyReader> {
        let columns = self.columns(table).into_iter();
        let columns = columns.map(|(_, at)| OutputColumn::Column(at));
        let query = Arc::new(SetQuery {
            order: Order::Any,
            output: Output::Rows(columns.chain([OutputColumn::Key]).collect()),
            ..SetQuery::count(table.id, Vec::new(), SetExpr::All)
        });
        // The scan returns hidden rows too, and their size must not fail it. So it has the reader's fair share of memory
        // instead of its budget.
        let (node, reader) = (&self.worker.node, &self.delegate.account);
        let throttle = reader.throttle().map(|own| (**own).clone());
        let pool =
            node.memory
                .share_of(reader.claimant())
                .with_limits(Default::default(), throttle, None);
        let account = Arc::new(node.account_in(&pool));
        let statement = self
            .worker
            .statement_with(account, self.snapshot.snapshot());
        self.worker
            .dispatcher
            .broadcast(&statement, |_| Op::Query(query.clone()))
            .await
    }

    /// The next rows. They are of the leaf that is then the last one.
    async fn batch(&mut self) -> Result<Option<RecordBatch>> {
        while let Some(leaf) = self.leaves.last().cloned() {
            let source = match &mut self.source {
                Some(source) => source,
                None => {
                    let source = self.start(&leaf).await?;
                    self.source.insert(source)
                }
            };
            if let Some(batch) = source.next().await? {
                return Ok(Some(batch));
            }
            self.source = None;
            self.leaves.pop();
        }
        Ok(None)
    }

    /// Returns the next table rows of a change stream's initial snapshot, as events. The list may be empty even if more
    /// rows follow. Returns `None` at the end of the table.
    pub async fn next(&mut self) -> Result<Option<Vec<StreamEvent>>> {
        if self.rendering.is_none() {
            self.rendering = self.begin_rendering().await?;
        }
        let Some(rendering) = &mut self.rendering else {
            return Ok(None);
        };
        let events = rendering.await;
        self.rendering = None;
        events.map(Some)
    }

    async fn begin_rendering(
        &mut self,
    ) -> Result<Option<LocalBoxFuture<'static, Result<Vec<StreamEvent>>>>> {
        let throttle = self.delegate.account.throttle();
        if let Some(until_ns) = throttle.and_then(|own| own.paused_until_ns()) {
            self.worker.runtime.sleep_until(until_ns).await;
        }
        if self.rest.is_some() {
            self.worker.runtime.yield_now().await;
        } else {
            self.rest = self.batch().await?;
        }
        let (Some(batch), Some(leaf)) = (self.rest.take(), self.leaves.last()) else {
            return Ok(None);
        };
        let columns = Vec::from_iter(self.columns(leaf).into_iter().map(|(at, _)| at));
        let table = &self.version.collection;
        let expanding = Expanding::new(columns.iter().map(|at| table.columns[*at].data_type));
        let count =
            expanding.leading_rows(&batch.slice(0, batch.num_rows().min(ROWS_AT_A_TIME)))?;
        self.rest =
            Some(batch.slice(count, batch.num_rows() - count)).filter(|rest| rest.num_rows() > 0);
        let renderer = Renderer {
            version: self.version.clone(),
            columns,
            has_stored_key: !leaf.is_cold(),
            commit_ts: self.snapshot.snapshot(),
        };
        let events = renderer.events(batch.slice(0, count), self.delegate.clone());
        Ok(Some(Box::pin(events)))
    }
}

/// The query for some columns of all rows. It is not bound, because the privileges and policies that apply are those of the
/// stream's table, which [`Renderer`] tests.
fn rows_of(table: &Arc<Collection>, positions: impl Iterator<Item = usize>) -> Query {
    let (id, width) = (|at: usize| ColumnId(at as u32 + 1), table.columns.len());
    let scan = Scan {
        id: 1,
        name: table.name.to_string(),
        collection: table.clone(),
        indexes: Arc::default(),
        columns: (0..width).map(id).collect(),
        identity: std::array::from_fn(|at| id(width + at)),
        extras: Vec::new(),
        computed: Vec::new(),
        shards: None,
        allowed: None,
        is_fenced: false,
        hints: Default::default(),
        partitions: None,
    };
    let (mut expressions, mut columns) = (Vec::new(), Vec::new());
    for at in positions {
        let shown = id(width + scan.identity.len() + at);
        let data_type = table.columns[at].data_type.unrounded();
        expressions.push((shown, Expr::column(id(at), data_type)));
        columns.push((shown, ResultColumn::plain(String::new(), data_type)));
    }
    let input = Box::new(Rel::Scan(scan));
    let rel = Rel::Project { input, expressions };
    Query { rel, columns }
}

/// Turns the rows of a scan into events.
struct Renderer {
    version: Arc<TableVersion>,
    /// The positions in the table of the columns that a batch has.
    columns: Vec<usize>,
    /// Whether the stored key follows them.
    has_stored_key: bool,
    commit_ts: CommitTs,
}

impl Renderer {
    /// Returns the events of the rows that the reader sees.
    async fn events(self, batch: RecordBatch, delegate: Delegate) -> Result<Vec<StreamEvent>> {
        let types = self.version.collection.types();
        let mut read = Vec::from_iter(self.columns.iter().map(|at| types[*at]));
        read.extend(self.has_stored_key.then_some(DataType::Bytea));
        let mut rows = parts::values(&[batch], &read)?;
        for row in &mut rows {
            let values = std::mem::replace(row, vec![Value::Null; types.len() + 1]);
            for (at, value) in self.columns.iter().chain([&types.len()]).zip(values) {
                row[*at] = value;
            }
        }
        if let Some(test) = &self.version.seen {
            let stored =
                |values: &Vec<Value>| row::encode(&values[..types.len()], &types).map(Arc::from);
            let stored = rows.iter().map(stored).collect::<Result<Vec<_>>>()?;
            let mut matches = filter::matching(&delegate, test, stored).await?.into_iter();
            rows.retain(|_| matches.next() == Some(true));
        }
        rows.into_iter().map(|values| self.event(values)).collect()
    }

    /// `values`: the columns and the key of a row.
    fn event(&self, mut values: Vec<Value>) -> Result<StreamEvent> {
        let (table, key) = (&self.version.collection, values.pop());
        let object = |columns: &[usize]| {
            json::event_object(
                columns
                    .iter()
                    .map(|at| (&*table.columns[*at].name, &values[*at])),
            )
        };
        let key = match key {
            _ if table.has_key() => {
                let shown = table
                    .key
                    .iter()
                    .copied()
                    .filter(|at| self.version.columns.contains(at));
                Some(object(&shown.collect::<Vec<_>>()))
            }
            _ if table.is_partitioned() || table.is_cold() => None,
            Some(Value::Bytea(id)) if let Ok(id) = id[..].try_into() => {
                Some(u64::from_be_bytes(id).to_string())
            }
            _ => return Err(Failure::internal("a row without a key or an id")),
        };
        Ok(StreamEvent {
            memory: Default::default(),
            commit_ts: self.commit_ts,
            ordinal: 0,
            op: OP,
            key,
            before: None,
            after: Some(object(&self.version.columns)),
            actor: ActorId::SYSTEM,
        })
    }
}
