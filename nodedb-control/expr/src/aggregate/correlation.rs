//! Statistics of pairs `(y, x)`: correlation, covariance and linear regression.
//!
//! The state has the count, both means, and the sums of the squares and of the products of the
//! deviations from the means. States are combined by the pairwise update of Chan, Golub and LeVeque,
//! which avoids the cancellation in sums of raw squares. A row is a state with a count of 1.

use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::{Fold, Given, Signature};
use crate::coercion::is_number;

/// Defines a fold by its result for a state of at least one pair.
macro_rules! statistics {
    ($($fold:ident, $name:literal, $result:expr;)*) => {
        static ALL: &[&Fold] = &[$(&$fold),*];
        $(
        pub(super) static $fold: Fold = Fold {
            name: $name,
            initial: &[const { Value::Float8(0.0) }; 6],
            transition,
            combine: |state, later| update(state, |own| own.merge(Moments(floats(later)?))),
            finish: |state| finish(state, $result),
        };
        )*
    };
}

statistics! {
    CORRELATION, "corr", |[_, _, _, yy, xx, xy]| (yy != 0.0 && xx != 0.0).then(|| xy / (xx * yy).sqrt());
    COVARIANCE, "covar_pop", |[n, .., xy]| Some(xy / n);
    SAMPLE_COVARIANCE, "covar_samp", |[n, .., xy]| (n > 1.0).then(|| xy / (n - 1.0));
    MEAN_X, "regr_avgx", |[_, _, x, ..]| Some(x);
    MEAN_Y, "regr_avgy", |[_, y, ..]| Some(y);
    INTERCEPT, "regr_intercept", |[_, y, x, _, xx, xy]| (xx != 0.0).then(|| y - x * xy / xx);
    DETERMINATION, "regr_r2", |[.., yy, xx, xy]| (xx != 0.0).then(|| if yy == 0.0 { 1.0 } else { xy * xy / (xx * yy) });
    SLOPE, "regr_slope", |[.., xx, xy]| (xx != 0.0).then(|| xy / xx);
    SQUARES_X, "regr_sxx", |[.., xx, _]| Some(xx);
    PRODUCTS, "regr_sxy", |[.., xy]| Some(xy);
    SQUARES_Y, "regr_syy", |[.., yy, _, _]| Some(yy);
}

/// The state of a statistic of pairs `(y, x)`: the count, the means of `y` and `x`, and the sums of the squares of `y`, the
/// squares of `x` and the products, all as deviations from the means.
#[derive(Clone, Copy, Debug, Default)]
pub struct Moments(pub [f64; 6]);

impl Moments {
    /// Whether the state of `fold` has these six floats. A caller can then keep it in this form.
    pub fn is_state_of(fold: &Fold) -> bool {
        ALL.contains(&fold)
    }

    /// Adds a pair. Fails with 22003 if finite values overflow.
    #[inline]
    pub fn add(&mut self, y: f64, x: f64) -> Result<()> {
        // The deviation of an infinite value from its own mean is NaN.
        let [dy, dx] = [y, x].map(|own| if own.is_finite() { 0.0 } else { f64::NAN });
        self.merge(Moments([1.0, y, x, dy, dx, dy + dx]))
    }

    /// Adds the state of later pairs. Fails with 22003 if finite values overflow.
    #[inline]
    pub fn merge(&mut self, later: Moments) -> Result<()> {
        combined(self.0, later.0).map(|sum| self.0 = sum)
    }
}

/// Changes a state that is kept as values.
fn update(state: &mut [Value], change: impl FnOnce(&mut Moments) -> Result<()>) -> Result<()> {
    let mut moments = Moments(floats(state)?);
    change(&mut moments)?;
    for (value, float) in state.iter_mut().zip(moments.0) {
        *value = Value::Float8(float);
    }
    Ok(())
}

fn transition(state: &mut [Value], arguments: &[Value]) -> Result<()> {
    let [y, x] = floats(arguments)?;
    update(state, |moments| moments.add(y, x))
}

fn finish(state: &[Value], result: fn([f64; 6]) -> Option<f64>) -> Result<Value> {
    Ok(Some(floats::<6>(state)?)
        .filter(|[n, ..]| *n > 0.0)
        .and_then(result)
        .into())
}

/// Returns the signature of `regr_count`. The binder rewrites the call to a `count` with a single argument.
pub(super) fn count(given: &Given) -> Result<Signature> {
    signature(given).map(|(arguments, _)| (arguments, DataType::Int8))
}

pub(super) fn signature(given: &Given) -> Result<Signature> {
    if given.exactly::<2>()?.into_iter().flatten().all(is_number) {
        Ok((vec![DataType::Float8; 2], DataType::Float8))
    } else {
        Err(given.undefined())
    }
}

fn floats<const N: usize>(values: &[Value]) -> Result<[f64; N]> {
    let mut floats = [0.0; N];
    for (float, value) in floats.iter_mut().zip(values) {
        let Value::Float8(value) = value else {
            return Err(Failure::internal(
                "a pair of other than double precision values",
            ));
        };
        *float = *value;
    }
    Ok(floats)
}

#[inline(always)]
fn combined(own: [f64; 6], other: [f64; 6]) -> Result<[f64; 6]> {
    let ([n, y, x, yy, xx, xy], [n2, y2, x2, yy2, xx2, xy2]) = (own, other);
    let (count, dy, dx) = (n + n2, y2 - y, x2 - x);
    let sum = match (n == 0.0, n2 == 0.0) {
        (true, _) => other,
        (_, true) => own,
        _ => {
            let weight = n * n2 / count;
            [
                count,
                if dy.is_finite() {
                    y + dy * n2 / count
                } else {
                    y + y2
                },
                if dx.is_finite() {
                    x + dx * n2 / count
                } else {
                    x + x2
                },
                yy + yy2 + dy * dy * weight,
                xx + xx2 + dx * dx * weight,
                xy + xy2 + dy * dx * weight,
            ]
        }
    };
    let is_finite = |state: [f64; 6]| state.into_iter().all(f64::is_finite);
    if !is_finite(sum) && is_finite(own) && is_finite(other) {
        let message = "value out of range: overflow";
        return Err(Failure::new(SqlState::NumericOutOfRange, message));
    }
    Ok(sum)
}
