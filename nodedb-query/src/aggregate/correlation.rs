//! `corr(y, x)`: the Pearson correlation coefficient.
//!
//! The state has the count, both means, and the sums of the squares and of the products of the
//! deviations from the means. States are combined by the pairwise update of Chan, Golub and LeVeque,
//! which avoids the cancellation in sums of raw squares. A row is a state with a count of 1.

use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::{Fold, Given, Signature};
use crate::expr::types::is_number;

pub(super) static CORRELATION: Fold = Fold {
    name: "corr",
    initial: &[const { Value::Float8(0.0) }; 6],
    transition: |state, arguments| {
        let [y, x] = floats(arguments)?;
        // The deviation of an infinite value from its own mean is NaN.
        let zero = y * 0.0 + x * 0.0;
        add(state, [1.0, y, x, zero, zero, zero])
    },
    combine: |state, later| add(state, floats(later)?),
    finish: |state| {
        let [_, _, _, yy, xx, xy] = floats(state)?;
        Ok(match yy == 0.0 || xx == 0.0 {
            true => Value::Null,
            false => Value::Float8(xy / (xx * yy).sqrt()),
        })
    },
};

pub(super) fn signature(given: &Given) -> Result<Signature> {
    match given.exactly::<2>()?.into_iter().flatten().all(is_number) {
        true => Ok((vec![DataType::Float8; 2], DataType::Float8)),
        false => Err(given.undefined()),
    }
}

fn floats<const N: usize>(values: &[Value]) -> Result<[f64; N]> {
    let mut floats = [0.0; N];
    for (float, value) in floats.iter_mut().zip(values) {
        let Value::Float8(value) = value else {
            return Err(Failure::internal("corr expects double precision values"));
        };
        *float = *value;
    }
    Ok(floats)
}

fn add(state: &mut [Value], other: [f64; 6]) -> Result<()> {
    let own = floats(state)?;
    let ([n, y, x, yy, xx, xy], [n2, y2, x2, yy2, xx2, xy2]) = (own, other);
    let (count, dy, dx) = (n + n2, y2 - y, x2 - x);
    let sum = match (n == 0.0, n2 == 0.0) {
        (true, _) => other,
        (_, true) => own,
        _ => {
            let weight = n * n2 / count;
            [
                count,
                y + dy * n2 / count,
                x + dx * n2 / count,
                yy + yy2 + dy * dy * weight,
                xx + xx2 + dx * dx * weight,
                xy + xy2 + dy * dx * weight,
            ]
        }
    };
    let is_finite = |state: [f64; 6]| state.into_iter().all(f64::is_finite);
    if is_finite(own) && is_finite(other) && !is_finite(sum) {
        let message = "value out of range: overflow";
        return Err(Failure::new(SqlState::NumericOutOfRange, message));
    }
    state.clone_from_slice(&sum.map(Value::Float8));
    Ok(())
}
