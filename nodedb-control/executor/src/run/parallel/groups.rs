//! Hash aggregation of many groups on several threads.
//!
//! The input is divided by the hashes of its keys, and each partition has an aggregation of its own. So no groups need to be
//! merged, and each group gets its rows in the order of the input. Only the order of the groups differs from one thread's.
//!
//! 1. The first rows are a sample. If the input ends there, has few groups or has wide rows, one aggregation gets all of it.
//!    Dividing it would cost as much as grouping it.
//! 2. Otherwise the input is read in rounds. One task for each partition copies its rows of a round and adds them to its
//!    groups. Meanwhile the query's thread reads and hashes the next round.
//! 3. One more task for each partition computes its results. Partitions that have spilled finish one after the other instead,
//!    because a merge of files takes all the memory that it can get.

use std::sync::{Arc, Mutex};

use arrow::array::{Array, RecordBatch};
use datafusion_common::Result;
use datafusion_common::hash_utils::{RandomState, create_hashes};
use datafusion_execution::TaskContext;
use datafusion_physical_plan::aggregates::AggregateExec;
use futures::channel::mpsc::{UnboundedSender, unbounded};
use futures::stream::{self, Fuse};
use futures::{StreamExt, TryStreamExt};
use nodedb_bridge::budget::account::Charge;
use nodedb_types::Failure;

use super::{Task, Workers, lock, waiting_bytes};
use crate::run::column::{SEED, mixed};
use crate::run::copy::interleave;
use crate::run::emitter::{Emitter, stream_of};
use crate::run::error::wrap;
use crate::run::operator::{Input, Rows, operator};

/// A round ends with the batch that brings it to this size.
const ROUND_BYTES: usize = 8 << 20;
/// The rows that an aggregation gets at a time. It checks its memory after each batch.
const BATCH_ROWS: usize = 8192;
/// The bits of a hash by which the groups of a sample are counted.
const COUNTED_BITS: u32 = 18;
/// The free memory that several partitions need. One of them may have to merge its files while the others keep their groups.
const FREE_BYTES_MIN: usize = 256 << 20;

/// Hands an input to the next run of an aggregation.
type Feed = Arc<Mutex<Option<Rows>>>;
/// Rows of a round, each as the number of its batch and its position in it.
type Positions = Vec<(usize, usize)>;

/// Creates the aggregation that `build` returns for an input. It may be partitioned by the first `keys` columns of `input`, unless
/// `keys` is 0.
pub(in crate::run) fn partitioned(
    input: Input,
    keys: usize,
    build: impl FnOnce(Input) -> Result<AggregateExec>,
) -> Result<Input> {
    if keys == 0 {
        return Ok(Arc::new(build(input)?));
    }
    let feed = Feed::default();
    let taken = feed.clone();
    let fed = operator("Partition", Vec::new(), input.schema(), move |_, _| {
        let rows = lock(&taken).take();
        rows.ok_or_else(|| wrap(Failure::internal("an aggregation has no input")))
    });
    let plan: Input = Arc::new(build(fed)?);
    let schema = plan.schema();
    Ok(operator(
        "Groups",
        vec![input, plan],
        schema,
        move |inputs, context| {
            let rows = inputs[0].execute(0, context.clone())?.boxed();
            let workers = Workers::of(&context).filter(|workers| partitions(workers) > 1);
            let aggregation = Aggregation {
                plan: inputs[1].clone(),
                feed: feed.clone(),
                context,
                keys,
            };
            let Some(workers) = workers else {
                return aggregation.of(rows);
            };
            // It must count as an operator that can spill before the joins below it take their memory.
            let first = aggregation.partition()?;
            let groups = move |emitter| aggregation.run(workers, first, rows.fuse(), emitter);
            Ok(stream_of(groups).boxed())
        },
    ))
}

/// Returns the number of partitions for which there are threads and memory now.
fn partitions(workers: &Workers) -> usize {
    if workers.account().free() < FREE_BYTES_MIN {
        1
    } else {
        workers.threads()
    }
}

/// Batches of the input that are divided together.
struct Round {
    batches: Vec<RecordBatch>,
    rows: usize,
    charge: Charge,
}

impl Round {
    /// Reads about `rows` rows. The round has none at the end of the input.
    async fn read(input: &mut Fuse<Rows>, rows: usize, charge: Charge) -> Result<Round> {
        let mut round = Round {
            batches: Vec::new(),
            rows: 0,
            charge,
        };
        while round.rows < rows && round.charge.bytes() < ROUND_BYTES {
            let Some(batch) = input.try_next().await? else {
                break;
            };
            if batch.num_rows() == 0 {
                continue;
            }
            let is_charged = round.charge.add(waiting_bytes(batch.columns())).is_ok();
            round.rows += batch.num_rows();
            round.batches.push(batch);
            if !is_charged {
                break;
            }
        }
        Ok(round)
    }

    /// Calls `see` with the position of each row and a 32-bit hash of its first `keys` columns.
    fn hash(&self, keys: usize, mut see: impl FnMut((usize, usize), u64)) -> Result<()> {
        let state = RandomState::with_seed(SEED);
        for (at, batch) in self.batches.iter().enumerate() {
            let mut hashes = vec![0; batch.num_rows()];
            create_hashes(&batch.columns()[..keys], &state, &mut hashes)?;
            for (row, hash) in hashes.into_iter().enumerate() {
                // The library's hashes are not well mixed for every type.
                see((at, row), mixed(hash, SEED) >> 32);
            }
        }
        Ok(())
    }

    /// Whether about every second row, or more, begins a group.
    fn has_many_groups(&self, keys: usize) -> Result<bool> {
        let mut seen = vec![0u64; (1 << COUNTED_BITS) / 64];
        self.hash(keys, |_, hash| {
            let bit = hash >> (32 - COUNTED_BITS);
            seen[(bit / 64) as usize] |= 1 << (bit % 64);
        })?;
        let groups: u32 = seen.iter().map(|word| word.count_ones()).sum();
        Ok(2 * groups as usize >= self.rows.min(1 << COUNTED_BITS))
    }

    /// Returns the rows of each of `count` partitions. They are copied by the thread that reads them.
    fn divide(self, keys: usize, count: usize) -> Result<Vec<Rows>> {
        let mut all: Vec<Positions> = vec![Vec::new(); count];
        self.hash(keys, |position, hash| {
            all[((hash * count as u64) >> 32) as usize].push(position);
        })?;
        let round = Arc::new(self);
        let rows = |own: Positions| {
            let (round, count) = (round.clone(), own.len());
            let copy = move |from: usize| round.copy(&own[from..count.min(from + BATCH_ROWS)]);
            stream::iter((0..count).step_by(BATCH_ROWS))
                .map(copy)
                .boxed()
        };
        Ok(all.into_iter().map(rows).collect())
    }

    fn copy(&self, positions: &[(usize, usize)]) -> Result<RecordBatch> {
        let schema = self.batches[0].schema();
        let mut columns = Vec::with_capacity(schema.fields().len());
        for at in 0..schema.fields().len() {
            let arrays: Vec<&dyn Array> = self
                .batches
                .iter()
                .map(|batch| &**batch.column(at))
                .collect();
            columns.push(interleave(&arrays, positions)?);
        }
        Ok(RecordBatch::try_new(schema, columns)?)
    }
}

/// A running aggregation of some of the groups.
struct Partition {
    /// Takes the input piece by piece. Dropping it ends the input.
    input: UnboundedSender<Rows>,
    groups: Rows,
}

/// Adds rows to the input of a partition.
fn send(input: &UnboundedSender<Rows>, rows: Rows) {
    // An aggregation that has stopped reading returns its error.
    let _ = input.unbounded_send(rows);
}

/// The plan of an aggregation, which runs once for each partition.
struct Aggregation {
    plan: Input,
    feed: Feed,
    context: Arc<TaskContext>,
    keys: usize,
}

impl Aggregation {
    /// Returns the groups of `rows`.
    fn of(&self, rows: Rows) -> Result<Rows> {
        *lock(&self.feed) = Some(rows);
        Ok(self.plan.execute(0, self.context.clone())?.boxed())
    }

    fn partition(&self) -> Result<Partition> {
        let (input, pieces) = unbounded::<Rows>();
        let groups = self.of(pieces.flatten().boxed())?;
        Ok(Partition { input, groups })
    }

    fn has_spilled(&self) -> bool {
        let files = self.plan.metrics().and_then(|all| all.spill_count());
        files.is_some_and(|count| count > 0)
    }

    async fn run(
        self,
        workers: Arc<Workers>,
        first: Partition,
        mut input: Fuse<Rows>,
        emitter: Arc<Emitter>,
    ) -> Result<()> {
        let sampled = 2 * workers.task_rows();
        let sample = Round::read(&mut input, sampled, workers.charge()).await?;
        let count = partitions(&workers);
        let is_divided = count > 1
            && (workers.is_forced()
                || sample.rows >= sampled && sample.has_many_groups(self.keys)?);
        let (mut inputs, mut all) = (vec![first.input], vec![first.groups]);
        if is_divided {
            for _ in 1..count {
                let partition = self.partition()?;
                inputs.push(partition.input);
                all.push(partition.groups);
            }
            all = self.fill(&workers, &inputs, all, sample, input).await?;
        } else {
            let Round {
                batches, charge, ..
            } = sample;
            drop(charge);
            send(
                &inputs[0],
                stream::iter(batches).map(Ok).chain(input).boxed(),
            );
        }
        drop(inputs);
        if is_divided && !self.has_spilled() {
            for task in start_all(&workers, all) {
                task.emit(&emitter).await?;
            }
        } else {
            for groups in all {
                emitter.emit_all(groups).await?;
            }
        }
        Ok(())
    }

    /// Adds `round` and the rest of `input` to the groups of the partitions. Returns their streams, which wait for more input.
    async fn fill(
        &self,
        workers: &Workers,
        inputs: &[UnboundedSender<Rows>],
        mut all: Vec<Rows>,
        round: Round,
        mut input: Fuse<Rows>,
    ) -> Result<Vec<Rows>> {
        let mut pieces = round.divide(self.keys, inputs.len())?;
        loop {
            for (partition, piece) in inputs.iter().zip(pieces) {
                send(partition, piece);
            }
            let tasks = start_all(workers, all);
            let rows = inputs.len() * workers.task_rows();
            let next = Round::read(&mut input, rows, workers.charge()).await;
            let next = next.and_then(|round| {
                let divided = (round.rows > 0).then(|| round.divide(self.keys, inputs.len()));
                divided.transpose()
            });
            // The errors of earlier rows come first.
            all = tasks.into_iter().map(waiting).collect::<Result<_>>()?;
            match next? {
                Some(more) => pieces = more,
                None => return Ok(all),
            }
        }
    }
}

fn start_all(workers: &Workers, all: Vec<Rows>) -> Vec<Task> {
    let start = |groups| workers.start(groups, workers.charge());
    all.into_iter().map(start).collect()
}

/// Returns the stream of a partition when its task has run.
fn waiting(task: Task) -> Result<Rows> {
    let mut outcome = task.wait();
    match (outcome.ready.pop().transpose()?, outcome.rest) {
        (None, Some(groups)) => Ok(groups),
        _ => Err(wrap(Failure::internal(
            "an aggregation has ended before its input",
        ))),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use arrow::array::types::Int64Type;
    use arrow::array::{ArrayRef, AsArray, Int64Array};
    use futures::executor::block_on;
    use nodedb_bridge::budget::account::MemoryAccount;
    use nodedb_expr::rel::{AggregateCall, AggregateKind, OnError};
    use nodedb_types::DataType;

    use super::*;
    use crate::run::grouping::{Keys, group, output};
    use crate::run::parallel::tests::{AMPLE_BYTES, context_with_workers, started_tasks};
    use crate::run::stream::source;
    use crate::run::temporary::tests::temporary_files;

    const BATCHES: i64 = 30;
    const ROWS: i64 = 4096;

    fn key(row: i64, groups: i64) -> Option<i64> {
        Some(row % groups).filter(|key| *key != 3)
    }

    fn batch(number: i64, groups: i64) -> RecordBatch {
        let keys = (number * ROWS..(number + 1) * ROWS).map(|row| key(row, groups));
        let column: ArrayRef = Arc::new(keys.collect::<Int64Array>());
        RecordBatch::try_from_iter_with_nullable([("key", column, true)]).expect("a batch")
    }

    /// Counts the rows of each group and checks the result. `before` is called with the number of each batch.
    fn check_counts(
        context: &Arc<TaskContext>,
        groups: i64,
        before: impl Fn(i64) + Clone + Send + Sync + 'static,
    ) {
        let input = source("Keys", batch(0, groups).schema(), move || {
            let before = before.clone();
            let next = move |number| {
                before(number);
                Ok(batch(number, groups))
            };
            stream::iter(0..BATCHES).map(next).boxed()
        });
        let keys = Keys {
            keys: vec![output(0, DataType::Int8)],
            sets: None,
        };
        let count = AggregateCall {
            kind: AggregateKind::CountStar,
            arguments: Vec::new(),
            distinct: false,
            filter: None,
            order: Vec::new(),
            returns: DataType::Int8,
            on_error: OnError::Fail,
        };
        let plan = group(input, keys, &[count]).expect("a plan");
        let rows = plan.execute(0, context.clone()).expect("a stream");
        let batches: Vec<RecordBatch> = block_on(rows.try_collect()).expect("groups");
        let mut got = Vec::new();
        for batch in &batches {
            let [keys, counts] = [0, 1].map(|at| batch.column(at).as_primitive::<Int64Type>());
            got.extend(keys.iter().zip(counts.values().iter().copied()));
        }
        got.sort_unstable();
        let mut wanted: BTreeMap<Option<i64>, i64> = BTreeMap::new();
        for row in 0..BATCHES * ROWS {
            *wanted.entry(key(row, groups)).or_default() += 1;
        }
        assert!(got == Vec::from_iter(wanted), "{groups} groups");
    }

    #[test]
    fn only_many_groups_are_partitioned_unless_it_is_forced() {
        for (groups, is_forced, has_tasks) in [
            (100, false, false),
            (100, true, true),
            (50_000, false, true),
        ] {
            let account = Arc::new(MemoryAccount::new(AMPLE_BYTES));
            let context = context_with_workers(&account, None, is_forced);
            check_counts(&context, groups, |_| ());
            assert_eq!(started_tasks(&context) > 0, has_tasks, "{groups} groups");
            assert_eq!(account.used(), 0);
        }
    }

    #[test]
    fn partitions_spill() {
        const TAKEN_BYTES: usize = AMPLE_BYTES - (1 << 20);
        let account = Arc::new(MemoryAccount::new(AMPLE_BYTES));
        let files = temporary_files(1 << 30);
        let context = context_with_workers(&account, Some(&files), true);
        let taken = account.clone();
        check_counts(&context, 100_000, move |number| match number {
            10 => taken.force(TAKEN_BYTES),
            20 => taken.release(TAKEN_BYTES),
            _ => {}
        });
        assert!(started_tasks(&context) > 0 && files.written_bytes() > 0);
        assert_eq!((account.used(), files.used_bytes()), (0, 0));
    }
}
