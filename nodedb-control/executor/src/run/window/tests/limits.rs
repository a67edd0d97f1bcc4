//! How long the steps of a window operator are, and how much memory it holds.

use std::task::{Context, Poll};

use arrow::array::RecordBatch;
use futures::StreamExt;
use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{
    AggregateKind, Exclude, Frame, FrameBound, FrameUnits, WindowCall, WindowKind,
};
use nodedb_types::{DataType, SqlState, Value};

use super::{ascending, batch, call, column, constant, means, relation, run, sum};
use crate::run::emitter::{WORK_PER_POLL, most_work};
use crate::run::window::windows;

const INT: DataType = DataType::Int8;

/// Numbers in order, in batches.
fn numbers(count: i64) -> Vec<RecordBatch> {
    let all: Vec<i64> = (0..count).collect();
    let rows = all.chunks(8192).map(|part| {
        let rows: Vec<_> = part.iter().map(|n| vec![Value::Int8(*n)]).collect();
        batch(&[INT], &rows)
    });
    rows.collect()
}

fn all() -> [FrameBound; 2] {
    [FrameBound::Preceding(None), FrameBound::Following(None)]
}

#[test]
fn no_poll_takes_long_over_a_large_partition() {
    const ROWS: i64 = 200_000;
    let distance = |n: i64| Some(constant(Value::Int8(n), INT));
    let [first, last] = all();
    let calls = [
        call(WindowKind::CumeDist, vec![], DataType::Float8),
        call(WindowKind::LastValue, vec![column(0, INT)], INT),
        sum(first.clone(), last.clone(), Exclude::CurrentRow),
        sum(FrameBound::CurrentRow, last, Exclude::NoOthers),
        sum(
            FrameBound::Preceding(distance(ROWS / 3)),
            FrameBound::Following(distance(ROWS / 3)),
            Exclude::Ties,
        ),
        WindowCall {
            frame: Some(Frame {
                units: FrameUnits::Range,
                start: FrameBound::Preceding(distance(ROWS / 2)),
                end: FrameBound::Following(distance(ROWS / 2)),
                exclude: Exclude::NoOthers,
            }),
            order: vec![ascending(0, INT)],
            ..call(
                WindowKind::Aggregate(AggregateKind::Max),
                vec![column(0, INT)],
                INT,
            )
        },
    ];
    let input = numbers(ROWS);
    for call in calls {
        let plan = windows(relation(input.clone()), &[INT], std::slice::from_ref(&call));
        let means = means(1 << 30);
        let mut batches = plan
            .expect("a plan")
            .execute(0, means.context)
            .expect("a stream");
        most_work();
        let (mut rows, mut pending) = (0, 0);
        let mut context = Context::from_waker(std::task::Waker::noop());
        loop {
            match batches.poll_next_unpin(&mut context) {
                Poll::Ready(Some(batch)) => rows += batch.expect("rows").num_rows(),
                Poll::Ready(None) => break,
                Poll::Pending => pending += 1,
            }
        }
        assert_eq!(rows, ROWS as usize);
        // Units of 10 ns: a millisecond, while a cancelled statement may go on for a hundred.
        let most = most_work();
        assert!(
            most <= 2 * WORK_PER_POLL,
            "{most} units in a poll: {call:?}"
        );
        assert!(pending > 20, "{pending} polls: {call:?}");
    }
}

#[test]
fn only_the_rows_that_are_still_needed_are_held() {
    let over_all = |call: WindowCall| {
        let input = relation(numbers(300_000));
        let means = means(2 << 20);
        run(input, &[INT], &[call], &means)
    };
    let number = || column(0, INT);
    let ten = || constant(Value::Int4(10), DataType::Int4);
    let [first, last] = all();
    for call in [
        sum(first.clone(), last, Exclude::NoOthers),
        call(WindowKind::CumeDist, vec![], DataType::Float8),
        call(WindowKind::Ntile, vec![ten()], DataType::Int4),
    ] {
        let failure = over_all(call).expect_err("too much");
        assert_eq!(failure.code(), SqlState::OutOfMemory);
    }
    let before = |rows: i64| FrameBound::Preceding(Some(constant(Value::Int8(rows), INT)));
    let after = |rows: i64| FrameBound::Following(Some(constant(Value::Int8(rows), INT)));
    let framed = |kind: WindowKind, arguments: Vec<Expr>, start: FrameBound| {
        let frame = sum(start, FrameBound::CurrentRow, Exclude::NoOthers).frame;
        WindowCall {
            frame,
            ..call(kind, arguments, INT)
        }
    };
    let least = WindowKind::Aggregate(AggregateKind::Min);
    let (nth, last_value) = (WindowKind::NthValue, WindowKind::LastValue);
    for (call, result) in [
        (call(WindowKind::RowNumber, vec![], INT), 300_000),
        (
            sum(first.clone(), FrameBound::CurrentRow, Exclude::NoOthers),
            44_999_850_000,
        ),
        (sum(before(2), after(2), Exclude::CurrentRow), 599_995),
        (call(WindowKind::Lag, vec![number(), ten()], INT), 299_989),
        (framed(least, vec![number()], first.clone()), 0),
        (framed(least, vec![number()], before(20_000)), 279_999),
        (framed(nth, vec![number(), ten()], first.clone()), 9),
        (framed(last_value, vec![number()], first.clone()), 299_999),
    ] {
        let shown = format!("{call:?}");
        let rows = over_all(call).expect(&shown);
        assert_eq!(rows.len(), 300_000);
        assert_eq!(rows[299_999][1], Value::Int8(result), "{shown}");
    }
}
