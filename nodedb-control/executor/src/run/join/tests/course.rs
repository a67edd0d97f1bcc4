//! How a join runs: when it reads, when it stops, what it may use.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use datafusion_execution::SendableRecordBatchStream;
use datafusion_physical_plan::ExecutionPlan;
use futures::{StreamExt, stream};
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_types::{DataType, Failure, SqlState, Value};

use super::{Case, Means, Relation, batch, by_first, column, plan_of, schema_of, spec};
use crate::run::error::unwrap;
use crate::run::join::program::Sizes;
use crate::run::join::{JoinMode, join};
use crate::run::parallel::tests::started_tasks;

const AMPLE: usize = 256 << 20;

#[derive(Default)]
struct Wakes(AtomicUsize);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

/// Reads to the end: rows, and polls that ended without a batch.
fn polled(mut batches: SendableRecordBatchStream) -> (usize, usize) {
    let wakes = Arc::new(Wakes::default());
    let waker = Waker::from(wakes.clone());
    let (mut rows, mut pending) = (0, 0);
    loop {
        match batches.poll_next_unpin(&mut Context::from_waker(&waker)) {
            Poll::Ready(Some(batch)) => rows += batch.expect("rows").num_rows(),
            Poll::Ready(None) => return (rows, pending),
            Poll::Pending => {
                pending += 1;
                assert_eq!(
                    wakes.0.load(Ordering::Relaxed),
                    pending,
                    "nobody would poll again"
                );
            }
        }
    }
}

#[test]
fn a_second_row_of_a_single_join_fails() {
    let case = |right: &[i32]| {
        let right = Relation::numbers(right.iter().copied());
        Case::new(Relation::numbers([1, 2]), right, by_first(JoinMode::Single))
    };
    let rows = case(&[2, 3, 3])
        .run(&Means::memory(AMPLE))
        .expect("one match each");
    assert_eq!(rows[0], [Value::Int4(1), Value::Null]);
    assert_eq!(rows[1], [Value::Int4(2), Value::Int4(2)]);
    let failure = case(&[2, 2])
        .run(&Means::memory(AMPLE))
        .expect_err("two matches");
    assert_eq!(failure.code(), SqlState::CardinalityViolation);
    let text = "more than one row returned by a subquery used as an expression";
    assert_eq!(failure.message(), text);
}

#[test]
fn a_wide_key_does_not_match_the_narrow_key_with_its_tag() {
    let relation = |key| Relation::new(vec![DataType::Int8], vec![vec![Value::Int8(key)]]);
    // The filter of a chain lets one of 32 other keys pass.
    for low in 0..200i32 {
        let narrow = i64::from(low ^ 0x9e37_79b1_u32.cast_signed());
        let wide = (1 << 32) + i64::from(low);
        for (left, right) in [(wide, narrow), (narrow, wide)] {
            let mut spec = by_first(JoinMode::Inner);
            spec.keys[0].left = column(0, DataType::Int8);
            spec.keys[0].right = column(0, DataType::Int8);
            let case = Case::new(relation(left), relation(right), spec);
            assert!(case.run(&Means::memory(AMPLE)).expect("rows").is_empty());
        }
    }
}

#[test]
fn without_files_the_right_rows_must_fit_into_memory() {
    let case = Case::new(
        Relation::numbers(0..10),
        Relation::numbers(0..200_000),
        by_first(JoinMode::Inner),
    );
    let failure = case.run(&Means::memory(1 << 20)).expect_err("too much");
    assert_eq!(failure.code(), SqlState::OutOfMemory);
    assert_eq!(case.run(&Means::memory(16 << 20)).expect("rows").len(), 10);
}

#[test]
fn right_rows_that_do_not_fit_go_to_files() {
    let case = |mode| {
        let (left, right) = (
            Relation::numbers(0..100_000),
            Relation::numbers(50_000..250_000),
        );
        Case::new(left, right, by_first(mode))
    };
    let wanted = |numbers: std::ops::Range<i32>| numbers.collect::<Vec<_>>();
    let ample = Means::new(4 << 20, Some(1 << 30));
    let rows = case(JoinMode::Inner).run(&ample).expect("rows");
    assert_eq!(first_numbers(rows), wanted(50_000..100_000));
    let rows = case(JoinMode::LeftAnti).run(&ample).expect("rows");
    assert_eq!(first_numbers(rows), wanted(0..50_000));

    let scarce = Means::new(4 << 20, Some(100_000));
    let failure = case(JoinMode::Inner).run(&scarce);
    let failure = failure.expect_err("too much for the files");
    assert_eq!(failure.code(), SqlState::ConfigurationLimitExceeded);
}

fn first_numbers(rows: Vec<Vec<Value>>) -> Vec<i32> {
    let first = rows.iter().map(|row| match row[0] {
        Value::Int4(n) => n,
        _ => panic!("{row:?} has no number"),
    });
    let mut numbers: Vec<i32> = first.collect();
    numbers.sort();
    numbers
}

#[test]
fn parts_that_do_not_fit_are_divided_again() {
    let (left, right) = (0..40_000, 0..200_000);
    let bytes = 4 * (left.len() + right.len()) as u64;
    let mut case = Case::new(
        Relation::numbers(left.clone()),
        Relation::numbers(right),
        by_first(JoinMode::Inner),
    );
    case.sizes = Sizes {
        rows: 512,
        bytes: 1 << 14,
        part_bits: 1,
    };
    let means = Means::new(400_000, Some(1 << 30));
    let rows = case.run(&means).expect("rows");
    assert_eq!(first_numbers(rows), left.collect::<Vec<_>>());
    // Every time that the rows are divided they are written again.
    let written = means.written_bytes();
    assert!(written > 4 * bytes, "{written} bytes of {bytes}");
}

#[test]
fn a_key_whose_rows_do_not_fit_is_joined_in_rounds() {
    let same = |n: usize| Relation::numbers(std::iter::repeat_n(7, n));
    for (mode, rows) in [
        (JoinMode::LeftSemi, 30),
        (JoinMode::LeftAnti, 0),
        (JoinMode::RightSemi, 200_000),
        (JoinMode::Inner, 30 * 200_000),
    ] {
        let case = Case::new(same(30), same(200_000), by_first(mode));
        let means = Means::new(4 << 20, Some(1 << 30));
        let (given, _) = polled(case.plan().execute(0, means.context.clone()).expect("rows"));
        assert_eq!(given, rows, "{mode:?}");
        // The rows are divided once.
        assert!((800_000..2_000_000).contains(&means.written_bytes()));
        means.assert_unused();
    }
}

#[test]
fn long_work_is_done_in_many_polls() {
    let run = |left, right, spec| {
        let case = Case::new(Relation::numbers(left), Relation::numbers(right), spec);
        let means = Means::memory(AMPLE);
        polled(case.plan().execute(0, means.context).expect("a stream"))
    };
    // The building alone.
    let (rows, pending) = run(0..1, 0..300_000, by_first(JoinMode::Inner));
    assert_eq!(rows, 1);
    assert!(pending > 20, "{pending} polls");
    // Pairs that give no row.
    let both = [column(0, DataType::Int4), column(1, DataType::Int4)].map(Box::new);
    let [l, r] = both;
    let mut never = spec(JoinMode::Inner);
    never.filter = Some(Expr::Compare(CompareOp::Gt, l, r));
    let (rows, pending) = run(0..1000, 1000..2000, never);
    assert_eq!(rows, 0);
    assert!(pending > 20, "{pending} polls");
    // Right rows at the end.
    let (rows, pending) = run(0..0, 0..300_000, by_first(JoinMode::RightAnti));
    assert_eq!(rows, 300_000);
    assert!(pending > 20, "{pending} polls");
}

#[test]
fn an_answer_is_given_before_all_pairs_are_met() {
    let numbers = || Relation::numbers(0..30_000);
    let means = Means::memory(AMPLE);
    let case = Case::new(numbers(), numbers(), spec(JoinMode::Inner));
    let mut batches = case
        .plan()
        .execute(0, means.context.clone())
        .expect("a stream");
    let first = futures::executor::block_on(batches.next());
    assert!(first.expect("a batch").expect("rows").num_rows() > 0);
    drop(batches);
    means.assert_unused();
}

/// Batches of one row each, which are counted as they are read.
fn counted(rows: usize) -> (Arc<dyn ExecutionPlan>, Arc<AtomicUsize>) {
    let read = Arc::new(AtomicUsize::new(0));
    let counter = read.clone();
    let plan = plan_of(&[DataType::Int4], move || {
        let counter = counter.clone();
        let next = move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
            Ok(batch(&[DataType::Int4], &[vec![Value::Int4(0)]]))
        };
        stream::iter(0..rows).map(next).boxed()
    });
    (plan, read)
}

#[test]
fn an_empty_side_ends_the_join_where_it_can() {
    let run = |left: usize, right: usize, mode| {
        let ((left, left_read), (right, right_read)) = (counted(left), counted(right));
        let types = super::natural_types(mode, &[DataType::Int4], &[DataType::Int4]);
        let plan = join(left, right, by_first(mode), schema_of(&types)).expect("a plan");
        let (rows, _) = polled(
            plan.execute(0, Means::memory(AMPLE).context)
                .expect("a stream"),
        );
        let read = |counter: Arc<AtomicUsize>| counter.load(Ordering::Relaxed);
        (rows, read(left_read), read(right_read))
    };
    assert_eq!(run(5, 0, JoinMode::Inner), (0, 0, 0));
    assert_eq!(run(5, 0, JoinMode::LeftSemi), (0, 0, 0));
    assert_eq!(run(5, 0, JoinMode::LeftAnti), (5, 5, 0));
    assert_eq!(run(0, 5, JoinMode::Left), (0, 0, 1));
    assert_eq!(run(0, 5, JoinMode::Mark), (0, 0, 1));
    assert_eq!(run(0, 5, JoinMode::Full), (5, 0, 5));
}

#[test]
fn an_error_of_an_input_ends_the_stream() {
    let failing = || {
        plan_of(&[DataType::Int4], || {
            let row = batch(&[DataType::Int4], &[vec![Value::Int4(1)]]);
            let failure = Failure::new(SqlState::DivisionByZero, "division by zero");
            stream::iter([Ok(row), Err(failure.clone()), Err(failure)]).boxed()
        })
    };
    let good = || Relation::numbers([1]).plan(1);
    for (left, right) in [(failing(), good()), (good(), failing())] {
        let schema = schema_of(&[DataType::Int4; 2]);
        let plan = join(left, right, by_first(JoinMode::Inner), schema).expect("a plan");
        let means = Means::memory(AMPLE);
        let batches = plan.execute(0, means.context.clone()).expect("a stream");
        let batches: Vec<_> = futures::executor::block_on(batches.collect());
        let mut errors = batches.into_iter().filter_map(|batch| batch.err());
        assert_eq!(
            unwrap(errors.next().expect("an error")).code(),
            SqlState::DivisionByZero
        );
        assert!(errors.next().is_none());
        means.assert_unused();
    }
}

#[test]
fn only_a_large_join_uses_workers() {
    for (rows, mode) in [
        (30_000, JoinMode::Inner),
        (120_000, JoinMode::Inner),
        (120_000, JoinMode::RightSemi),
    ] {
        let left = Relation::numbers((0..rows).map(|n| n / 3));
        let right = Relation::numbers((0..rows).step_by(7));
        let case = Case::new(left, right, by_first(mode));
        let means = Means::with_workers(false);
        let alone = case.run(&Means::memory(AMPLE)).expect("rows");
        assert!(case.run(&means).expect("rows") == alone, "{mode:?}");
        assert_eq!(started_tasks(&means.context) > 0, rows > 30_000);
    }
}

#[test]
fn workers_give_the_rows_before_an_error_of_the_input() {
    let left = plan_of(&[DataType::Int4], || {
        let row = |_| Ok(batch(&[DataType::Int4], &[vec![Value::Int4(1)]]));
        let failure = Failure::new(SqlState::DivisionByZero, "division by zero");
        stream::iter((0..20).map(row).chain([Err(failure)])).boxed()
    });
    let (right, schema) = (
        Relation::numbers([1]).plan(1),
        schema_of(&[DataType::Int4; 2]),
    );
    let plan = join(left, right, by_first(JoinMode::Inner), schema).expect("a plan");
    let means = Means::with_workers(true);
    let batches = plan.execute(0, means.context.clone()).expect("a stream");
    let batches: Vec<_> = futures::executor::block_on(batches.collect());
    assert_eq!(batches.len(), 21);
    assert!(batches[..20].iter().all(Result::is_ok) && batches[20].is_err());
    means.assert_unused();
}

#[test]
fn workers_hold_no_rows_back_for_an_input_that_gives_no_more() {
    // The last rows do not fill a task.
    const ROWS: usize = 60_000;
    let left = plan_of(&[DataType::Int4], || {
        let rows = batch(&[DataType::Int4], &vec![vec![Value::Int4(1)]; 1000]);
        let endless = stream::poll_fn(|context| {
            context.waker().wake_by_ref();
            Poll::Pending
        });
        let all = std::iter::repeat_n(rows, ROWS / 1000).map(Ok);
        stream::iter(all).chain(endless).boxed()
    });
    let right = Relation::numbers([1]).plan(1);
    let schema = schema_of(&[DataType::Int4; 2]);
    let plan = join(left, right, by_first(JoinMode::Inner), schema).expect("a plan");
    let means = Means::with_workers(false);
    let mut batches = plan.execute(0, means.context.clone()).expect("a stream");
    let (mut context, mut rows) = (Context::from_waker(Waker::noop()), 0);
    for _ in 0..1000 {
        if let Poll::Ready(Some(batch)) = batches.poll_next_unpin(&mut context) {
            rows += batch.expect("rows").num_rows();
        }
    }
    assert_eq!(rows, ROWS);
    assert!(started_tasks(&means.context) > 0);
    drop(batches);
    means.assert_unused();
}
