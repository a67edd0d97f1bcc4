//! Queries: rows by key, set queries over the cores, and the relational executor.

use std::sync::Arc;
use std::task::Poll;

use arrow::array::RecordBatch;
use futures::future::LocalBoxFuture;
use futures::stream::LocalBoxStream;
use futures::{StreamExt, TryStreamExt};

use nodedb_bridge::plan::{Get, GetRow, KeyList, Order, Output, SetExpr, SetQuery, Source};
use nodedb_bridge::reply::{Frame, ReplyReader};
use nodedb_bridge::request::{Op, Statement};
use nodedb_planner::plan::{Cost, GetPlan, Merge, Plan, Projection, SetPlan};
use nodedb_types::{Failure, Result, ShardId, threshold};

use super::ordered::Ordered;
use super::ranking::send_completed;
use super::{locate, page, scan};
use crate::transaction::StatementContext;
use nodedb_dispatch::collect::{Gathered, broken_off, unexpected};

pub type Rows = LocalBoxStream<'static, Result<RecordBatch>>;

/// Starts a query and waits for its first rows. Because it waits, a plan that a schema change has outdated fails in
/// this call, and the caller can still plan again. The returned `Rows` holds the query's MVCC snapshot.
pub fn start(context: StatementContext, plan: Plan) -> LocalBoxFuture<'static, Result<Rows>> {
    Box::pin(async move {
        let deadline = context.deadline.clone();
        deadline.guard(std::pin::pin!(begin(context, plan))).await?
    })
}

/// Works like [`start`], for the query of a client's statement.
///
/// Outside of a transaction, a search reads at a snapshot without the newest commits that nobody can have seen. So it does
/// not wait for their flush. Other queries do wait, so that they see all commits before a client's position in a stream.
pub fn start_statement(
    mut context: StatementContext,
    mut plan: Plan,
) -> LocalBoxFuture<'static, Result<Rows>> {
    if context.command.is_none() && threshold(true, false) && is_search(&mut plan) {
        context.reading.snapshot = Some(context.worker.slot.acquire_visible());
    }
    start(context, plan)
}

/// Whether a query ranks rows by distance or score, or has a text search below its other operators.
fn is_search(plan: &mut Plan) -> bool {
    match plan {
        Plan::Set(set) => matches!(set.query.order, Order::Rank(_)),
        Plan::Relational(plan) => {
            let (rel, mut has_search) = (&mut plan.query.rel, false);
            rel.scans_mut(&mut |scan| has_search |= !scan.extras.is_empty());
            has_search
        }
        _ => false,
    }
}

async fn begin(context: StatementContext, plan: Plan) -> Result<Rows> {
    match plan {
        Plan::Get(get) => {
            let batches = Box::pin(get_rows(&context, get)).await?;
            Ok(futures::stream::iter(batches.into_iter().map(Ok)).boxed_local())
        }
        Plan::Set(set) => Box::pin(set_rows(context, set)).await,
        Plan::Relational(plan) => scan::relational(context, *plan, None).await,
        Plan::Cached(plan) => {
            if let Some(rows) = scan::cached(&context, &plan).await? {
                return Ok(rows);
            }
            let plan = context
                .computer()
                .run(Cost::Unknown, move || plan.plan_again())
                .await?;
            Box::pin(begin(context, plan)).await
        }
        Plan::Write(_) | Plan::Lock(_) => Err(Failure::internal(
            "a statement that locks was run as a query",
        )),
    }
}

/// Runs a query to its end, and returns all of its rows.
pub async fn collect(context: StatementContext, plan: Plan) -> Result<Vec<RecordBatch>> {
    let deadline = context.deadline.clone();
    let mut rows = start(context, plan).await?;
    let mut batches = Vec::new();
    while let Some(batch) = deadline.guard(rows.next()).await? {
        batches.push(batch?);
    }
    Ok(batches)
}

/// Reads one row by its key, and returns its encoded bytes if it exists.
pub async fn row(context: &StatementContext, get: GetRow) -> Result<Option<Box<[u8]>>> {
    context.count_key_lookup(get.collection);
    let (statement, _guard) = context.snapshot();
    if let Some(reads) = context.reads() {
        reads.note_keys(get.collection, [(get.shard, &*get.key)]);
    }
    let dispatcher = &context.worker.dispatcher;
    let (shard, statement) = (get.shard, context.reading_of(&statement, get.collection));
    let reader = match dispatcher.try_send_to(shard, &statement, Op::GetRow(get)) {
        Ok(reader) => reader,
        Err(op) => Box::pin(dispatcher.send_to(shard, &statement, op)).await,
    };
    dispatcher.row(reader).await
}

async fn get_rows(context: &StatementContext, plan: GetPlan) -> Result<Vec<RecordBatch>> {
    let (statement, _guard) = context.snapshot();
    context.count_key_lookup(plan.get.collection);
    let batches = fetch(context, &statement, plan.get).await?;
    context
        .computer()
        .project_all(&plan.projection, batches)
        .await
}

/// Reads rows by key, asking each core that owns some of the keys.
pub async fn fetch(
    context: &StatementContext,
    statement: &Arc<Statement>,
    get: Get,
) -> Result<Vec<RecordBatch>> {
    let dispatcher = &context.worker.dispatcher;
    let mut readers = ask_keys(context, statement, get).await;
    if readers.len() == 1 {
        return dispatcher.batches(readers.remove(0)).await;
    }
    let parts = readers.into_iter().map(|r| dispatcher.batches(r));
    let parts: Result<Vec<_>> = futures::future::join_all(parts).await.into_iter().collect();
    Ok(parts?.into_iter().flatten().collect())
}

/// Sends each core a read request for the keys that it owns, and returns the reply streams.
pub async fn ask_keys(
    context: &StatementContext,
    statement: &Arc<Statement>,
    get: Get,
) -> Vec<ReplyReader> {
    let dispatcher = &context.worker.dispatcher;
    if get.keys.is_empty() {
        return Vec::new();
    }
    let statement = &*context.reading_of(statement, get.collection);
    if let Some(reads) = context.reads() {
        let keys = get.keys.iter().map(|(shard, key)| (*shard, &**key));
        match get
            .filter
            .as_ref()
            .filter(|_| context.info.inputs.is_restricted)
        {
            // The filter has the row policies. Without it, a conflict would show that a hidden row has the key (S1).
            Some(filter) => {
                let keys = keys.map(|(shard, key)| (shard, key.into()));
                let list = KeyList::of_bytes(keys, context.worker.node.config.shards);
                let sources = vec![
                    Source::KeyList(Arc::new(list)),
                    Source::Expression(filter.clone()),
                ];
                let both = SetExpr::And(vec![SetExpr::Source(0), SetExpr::Source(1)]);
                reads.note_set(&Arc::new(SetQuery::count(get.collection, sources, both)));
            }
            None => reads.note_keys(get.collection, keys),
        }
    }
    if let Some(core) = dispatcher.single_core(&get.keys) {
        return vec![dispatcher.send(core, statement, Op::Get(get)).await];
    }
    let mut readers = Vec::new();
    for (core, keys) in dispatcher.scatter(get.keys) {
        let part = Get {
            collection: get.collection,
            keys,
            filter: get.filter.clone(),
            output: get.output.clone(),
        };
        readers.push(dispatcher.send(core, statement, Op::Get(part)).await);
    }
    readers
}

/// Sends a set query to every core that can hold matching rows.
pub async fn ask(
    context: &StatementContext,
    statement: &Arc<Statement>,
    query: &Arc<SetQuery>,
) -> Vec<ReplyReader> {
    let op = || Op::Query(query.clone());
    let statement = &*context.reading_of(statement, query.collection);
    let shards = begin_query(context, statement, query).await;
    context
        .worker
        .dispatcher
        .send_to_owners(shards, statement, op)
        .await
}

/// Like [`ask`], for a query that may rank its rows by distance or text score.
pub fn ask_ranked<'a>(
    context: &'a StatementContext,
    statement: &'a Arc<Statement>,
    query: &'a Arc<SetQuery>,
) -> LocalBoxFuture<'a, Result<Vec<ReplyReader>>> {
    Box::pin(async move { send_completed(context, statement, query, ask).await })
}

/// Records a set query in the statistics and the read set, and returns the shards to ask. `None` stands for all.
async fn begin_query(
    context: &StatementContext,
    statement: &Arc<Statement>,
    query: &Arc<SetQuery>,
) -> Option<Vec<ShardId>> {
    context.count_scan(query);
    if let Some(reads) = context.reads() {
        reads.note_set(query);
    }
    locate::shards(context, statement, query).await
}

/// Sends a set query to every core that can hold matching rows, for a caller that needs all replies before it can use any.
async fn ask_together(
    context: &StatementContext,
    statement: &Arc<Statement>,
    query: &Arc<SetQuery>,
) -> Gathered {
    let (dispatcher, op) = (&context.worker.dispatcher, || Op::Query(query.clone()));
    let statement = &*context.reading_of(statement, query.collection);
    match begin_query(context, statement, query).await {
        None => dispatcher.gather(statement, |_| op()).await,
        shards => Gathered::new(dispatcher.send_to_owners(shards, statement, op).await),
    }
}

async fn set_rows(context: StatementContext, mut plan: SetPlan) -> Result<Rows> {
    let (statement, guard) = context.snapshot();
    if page::is_deep(&plan) {
        Box::pin(page::narrow(&context, &statement, &mut plan)).await?;
    }
    let share = share_of_core(&context, &plan);
    let query = plan.query;
    let computer = context.computer();
    if matches!(query.output, Output::Count) {
        let gathered = ask_together(&context, &statement, &query).await;
        let count = gathered.count().await?;
        let batch = computer
            .project(&plan.projection, Projection::count_batch(count)?)
            .await?;
        let kept = window(batch, plan.offset, plan.limit);
        return Ok(futures::stream::iter(kept.map(Ok)).boxed_local());
    }
    let Some(merge) = plan.merge else {
        let mut source = Unordered {
            is_core_by_core: plan.limit.is_none() && matches!(query.set, SetExpr::All),
            readers: ask_ranked(&context, &statement, &query).await?,
            failed: None,
            cut: Cut {
                skip: plan.offset,
                left: plan.limit.unwrap_or(u64::MAX),
            },
            next: 0,
        };
        // The first rows decide whether the plan still fits the schema.
        let first = source.next().await?;
        let projection = plan.projection;
        let state = (first, source, guard);
        let rows = futures::stream::try_unfold(state, move |(ready, mut source, guard)| {
            let (projection, computer) = (projection.clone(), computer.clone());
            async move {
                let Some(batch) = ready else {
                    return Ok(None);
                };
                let shown = computer.project(&projection, batch).await?;
                let following = source.next().await?;
                Ok::<_, Failure>(Some((shown, (following, source, guard))))
            }
        });
        return Ok(rows.boxed_local());
    };
    let wanted = plan.limit.map(|limit| limit.saturating_add(plan.offset));
    let few = wanted.filter(|rows| *rows <= threshold(GATHERED_ROWS_MAX, 1));
    let mut cut = Cut {
        skip: plan.offset,
        left: plan.limit.unwrap_or(u64::MAX),
    };
    let Some(few) = few else {
        let readers = ask_ranked(&context, &statement, &query).await?;
        let mut source = Ordered::new(merge, readers);
        // The first rows decide whether the plan still fits the schema.
        let first = source.next().await?;
        let state = (first, source, cut, guard);
        let projection = plan.projection;
        let rows =
            futures::stream::try_unfold(state, move |(ready, mut source, mut cut, guard)| {
                let (projection, computer) = (projection.clone(), computer.clone());
                async move {
                    if ready.is_empty() || cut.left == 0 {
                        return Ok(None);
                    }
                    let kept = ready.into_iter().filter_map(|batch| cut.apply(batch));
                    let shown = computer.project_all(&projection, kept.collect()).await?;
                    let following = match cut.left {
                        0 => Vec::new(),
                        _ => source.next().await?,
                    };
                    let shown = futures::stream::iter(shown.into_iter().map(Ok));
                    Ok::<_, Failure>(Some((shown, (following, source, cut, guard))))
                }
            });
        return Ok(rows.try_flatten().boxed_local());
    };
    let of_shares = match share {
        Some(share) => Box::pin(shares(&context, &statement, &query, &merge, share)).await?,
        None => None,
    };
    let parts = if let Some(parts) = of_shares {
        parts
    } else {
        let gathered = send_completed(&context, &statement, &query, ask_together).await?;
        gathered.batches(&statement.account).await?
    };
    let merged = merge.merge(parts, usize::try_from(few).ok())?;
    let kept = merged.into_iter().filter_map(|batch| cut.apply(batch));
    let shown = computer
        .project_all(&plan.projection, kept.collect())
        .await?;
    let rows = futures::stream::iter(shown).map(move |batch| {
        // They are charged to the statement for as long as some of them wait here.
        let _ = &statement;
        Ok(batch)
    });
    Ok(rows.boxed_local())
}

/// Returns the rows of an ordered page that one core almost surely has at most, if that is a quarter less than all.
fn share_of_core(context: &StatementContext, plan: &SetPlan) -> Option<u64> {
    let is_ordered = matches!(plan.query.order, Order::Key(_) | Order::Index { .. });
    let end = plan
        .query
        .limit
        .filter(|end| is_ordered && *end <= GATHERED_ROWS_MAX)?;
    let mean = page::mean_per_core(context, plan, end);
    let share = mean + threshold(2 * mean.isqrt() + 2, 0);
    (share > 0 && share + threshold(end / 4, 1) <= end).then_some(share)
}

/// Asks each core for `share` rows instead of the query's limit. Returns `None` if a core may have more rows of the page.
async fn shares(
    context: &StatementContext,
    statement: &Arc<Statement>,
    query: &SetQuery,
    merge: &Merge,
    share: u64,
) -> Result<Option<Vec<Vec<RecordBatch>>>> {
    let shorter = Arc::new(SetQuery {
        limit: Some(share),
        ..query.clone()
    });
    let gathered = ask_together(context, statement, &shorter).await;
    let parts = gathered.batches(&statement.account).await?;
    let end = query.limit.map_or(usize::MAX, |end| end as usize);
    Ok(merge
        .has_first(&parts, share as usize, end)?
        .then_some(parts))
}

/// Up to so many rows in order are asked of all cores together and merged at once.
const GATHERED_ROWS_MAX: u64 = 1024;

/// What OFFSET and LIMIT leave of a stream of rows.
struct Cut {
    skip: u64,
    left: u64,
}

impl Cut {
    fn apply(&mut self, batch: RecordBatch) -> Option<RecordBatch> {
        let rows = batch.num_rows() as u64;
        let kept = window(batch, self.skip, Some(self.left));
        self.skip -= self.skip.min(rows);
        self.left -= kept.as_ref().map_or(0, |kept| kept.num_rows() as u64);
        kept
    }
}

/// One batch cut by OFFSET and LIMIT; none when nothing is left.
fn window(batch: RecordBatch, offset: u64, limit: Option<u64>) -> Option<RecordBatch> {
    let rows = batch.num_rows() as u64;
    let from = offset.min(rows);
    let kept = (rows - from).min(limit.unwrap_or(u64::MAX));
    (kept > 0).then(|| {
        if kept == rows {
            batch
        } else {
            batch.slice(from as usize, kept as usize)
        }
    })
}

/// Streams of several cores, in the order in which their rows arrive.
struct Unordered {
    readers: Vec<ReplyReader>,
    /// Each core is read to its end before the next. A whole table then comes in the same order every time, so two dumps
    /// of it are equal. That costs little, because cores send unfiltered rows faster than they are used.
    is_core_by_core: bool,
    cut: Cut,
    /// Where the next look begins, so that no core is favoured.
    next: usize,
    /// What the rows have made a core fail with. It counts when the cores before have ended, so
    /// that which of several does is no matter of time; there are no more rows meanwhile.
    failed: Option<Failure>,
}

impl Unordered {
    /// The next rows within OFFSET and LIMIT. Readers that are not needed any more are dropped,
    /// which stops their cores.
    async fn next(&mut self) -> Result<Option<RecordBatch>> {
        loop {
            if self.cut.left == 0 {
                self.readers.clear();
            }
            let Some(batch) = self.arrival().await? else {
                return Ok(None);
            };
            if let Some(kept) = self.cut.apply(batch) {
                return Ok(Some(kept));
            }
        }
    }

    async fn arrival(&mut self) -> Result<Option<RecordBatch>> {
        std::future::poll_fn(|cx| {
            let mut looked = 0;
            while looked < self.readers.len() {
                let at = self.next % self.readers.len();
                match self.readers[at].poll_next(cx) {
                    Poll::Ready(Some(Frame::Batch(_))) if self.failed.is_some() => {}
                    Poll::Ready(Some(Frame::Batch(batch))) => {
                        self.next += usize::from(!self.is_core_by_core);
                        return Poll::Ready(Ok(Some(batch)));
                    }
                    Poll::Ready(Some(Frame::End(_))) => {
                        self.readers.remove(at);
                        looked = 0;
                    }
                    Poll::Ready(Some(Frame::Failed(failure))) if failure.is_of_values() => {
                        self.readers.truncate(at);
                        self.failed = Some(failure);
                        looked = 0;
                    }
                    Poll::Ready(Some(Frame::Failed(failure))) => {
                        return Poll::Ready(Err(failure));
                    }
                    Poll::Ready(Some(other)) => return Poll::Ready(Err(unexpected(&other))),
                    Poll::Ready(None) => return Poll::Ready(Err(broken_off())),
                    Poll::Pending if self.is_core_by_core => break,
                    Poll::Pending => {
                        self.next += 1;
                        looked += 1;
                    }
                }
            }
            match (self.readers.is_empty(), self.failed.take()) {
                (true, None) => Poll::Ready(Ok(None)),
                (true, Some(failure)) => Poll::Ready(Err(failure)),
                (false, failed) => {
                    self.failed = failed;
                    Poll::Pending
                }
            }
        })
        .await
    }
}
