//! The snapshot with which a stream can begin: the rows of one table as events.
//!
//! They have the timestamp of the MVCC snapshot at which they are read. The commits after it follow without a gap.

use std::rc::Rc;
use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::future::LocalBoxFuture;
use nodedb_bridge::clock::SnapshotGuard;
use nodedb_bridge::offload::Delegate;
use nodedb_bridge::plan::{Order, Output, OutputColumn, SetExpr, SetQuery};
use nodedb_bridge::port::{StreamEvent, TableVersion};
use nodedb_bridge::reply::{Frame, ReplyReader};
use nodedb_bridge::request::Op;
use nodedb_dispatch::collect::{broken_off, unexpected};
use nodedb_event::stream::filter;
use nodedb_expr::size::encoded::Expanding;
use nodedb_transaction::node::Worker;
use nodedb_transaction::persist::parts;
use nodedb_types::{ActorId, CommitTs, DataType, Failure, Result, Value, json, row};

/// The `op` of the events that carry the rows of a stream's initial snapshot.
pub(super) const OP: &str = "read";

/// Rows that are rendered before the worker's other tasks run.
const ROWS_AT_A_TIME: usize = 256;

pub(super) struct TableScan {
    worker: Rc<Worker>,
    snapshot: SnapshotGuard,
    version: Arc<TableVersion>,
    delegate: Delegate,
    /// The events that are being made. They are kept here, so that a dropped call of [`TableScan::next`] loses none.
    rendering: Option<LocalBoxFuture<'static, Result<Vec<StreamEvent>>>>,
    /// `None` until the first rows are asked for.
    readers: Option<Vec<ReplyReader>>,
    rest: Option<RecordBatch>,
}

impl TableScan {
    pub fn new(
        worker: Rc<Worker>,
        snapshot: SnapshotGuard,
        version: TableVersion,
        delegate: Delegate,
    ) -> TableScan {
        TableScan {
            worker,
            snapshot,
            version: Arc::new(version),
            delegate,
            rendering: None,
            readers: None,
            rest: None,
        }
    }

    async fn start(&self) -> Vec<ReplyReader> {
        let table = &self.version.collection;
        let columns = (0..table.columns.len()).map(OutputColumn::Column);
        let query = Arc::new(SetQuery {
            order: Order::Any,
            output: Output::Rows(columns.chain([OutputColumn::Key]).collect()),
            ..SetQuery::count(table.id, Vec::new(), SetExpr::All)
        });
        // The scan returns hidden rows too, and their size must not fail it. So it has the reader's fair share of memory
        // instead of its budget.
        let (node, reader) = (&self.worker.node, &self.delegate.account);
        let throttle = reader.throttle().map(|own| (**own).clone());
        let pool = node
            .memory
            .share_of(reader.claimant())
            .with_limits(None, throttle, None);
        let account = Arc::new(node.account_in(&pool));
        let statement = self
            .worker
            .statement_with(account, self.snapshot.snapshot());
        self.worker
            .dispatcher
            .broadcast(&statement, |_| Op::Query(query.clone()))
            .await
    }

    async fn batch(&mut self) -> Result<Option<RecordBatch>> {
        if self.readers.is_none() {
            self.readers = Some(self.start().await);
        }
        let readers = self.readers.get_or_insert_default();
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
        let Some(batch) = self.rest.take() else {
            return Ok(None);
        };
        let expanding = Expanding::new(self.version.collection.types().into_iter());
        let count =
            expanding.leading_rows(&batch.slice(0, batch.num_rows().min(ROWS_AT_A_TIME)))?;
        self.rest =
            Some(batch.slice(count, batch.num_rows() - count)).filter(|rest| rest.num_rows() > 0);
        let renderer = Renderer {
            version: self.version.clone(),
            commit_ts: self.snapshot.snapshot(),
        };
        let events = renderer.events(batch.slice(0, count), self.delegate.clone());
        Ok(Some(Box::pin(events)))
    }
}

/// Turns the rows of a scan into events.
struct Renderer {
    version: Arc<TableVersion>,
    commit_ts: CommitTs,
}

impl Renderer {
    /// Returns the events of the rows that the reader sees.
    async fn events(self, batch: RecordBatch, delegate: Delegate) -> Result<Vec<StreamEvent>> {
        let mut types = self.version.collection.types();
        types.push(DataType::Bytea);
        let mut rows = parts::values(&[batch], &types)?;
        types.pop();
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
                object(&shown.collect::<Vec<_>>())
            }
            Some(Value::Bytea(id)) if let Ok(id) = id[..].try_into() => {
                u64::from_be_bytes(id).to_string()
            }
            _ => return Err(Failure::internal("a row without a key or an id")),
        };
        Ok(StreamEvent {
            memory: Default::default(),
            commit_ts: self.commit_ts,
            ordinal: 0,
            op: OP,
            key: Some(key),
            before: None,
            after: Some(object(&self.version.columns)),
            actor: ActorId::SYSTEM,
        })
    }
}
