//! Sums of floats over frames.

use nodedb_expr::rel::{Exclude, FrameBound, WindowCall};
use nodedb_types::{DataType, Value};

use super::{batch, column, constant, means, relation, run, sum};

/// Sums over a frame of ROWS.
fn sums(floats: &[f64], start: FrameBound, end: FrameBound) -> Vec<f64> {
    let rows: Vec<_> = floats.iter().map(|x| vec![Value::Float8(*x)]).collect();
    let call = WindowCall {
        returns: DataType::Float8,
        arguments: vec![column(0, DataType::Float8)],
        ..sum(start, end, Exclude::NoOthers)
    };
    let types = [DataType::Float8];
    let input = relation(vec![batch(&types, &rows)]);
    let given = run(input, &types, &[call], &means(1 << 20)).expect("rows");
    let sums = given.iter().map(|row| match row[1] {
        Value::Float8(sum) => sum,
        ref other => panic!("a sum of {other:?}"),
    });
    sums.collect()
}

#[test]
fn a_value_that_left_the_frame_does_not_change_the_sum() {
    let floats = [1e300, 1.0, f64::INFINITY, 2.0, 3.0, 0.1, 0.2];
    let one = FrameBound::Preceding(Some(constant(Value::Int8(1), DataType::Int8)));
    let expected = [
        1e300,
        1e300,
        f64::INFINITY,
        f64::INFINITY,
        5.0,
        3.1,
        0.1 + 0.2,
    ];
    assert_eq!(sums(&floats, one, FrameBound::CurrentRow), expected);
}

#[test]
fn short_frames_are_summed_from_the_first_row_on() {
    let floats: Vec<f64> = (0..200).map(|n| 1.0 / f64::from(n + 1)).collect();
    let given = sums(&floats, FrameBound::CurrentRow, FrameBound::Following(None));
    for (at, sum) in given.iter().enumerate() {
        let in_order = floats[at..].iter().fold(0.0, |sum, x| sum + x);
        if at < 200 - 64 {
            assert!((sum - in_order).abs() < 1e-12, "{sum}, {in_order}")
        } else {
            assert_eq!(*sum, in_order)
        }
    }
}
