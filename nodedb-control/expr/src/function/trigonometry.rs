//! Angles: trigonometric and hyperbolic functions, in radians and in degrees.

use nodedb_types::{DataType, Failure, Result, SqlState};

use super::math::{float, without_overflow};
use super::typed::typed;
use super::{FLOAT8, Function};

const F8: DataType = DataType::Float8;

fn out_of_domain() -> Failure {
    Failure::new(SqlState::NumericOutOfRange, "input is out of range")
}

/// A function that exists where `within` holds; NaN stays NaN.
fn inside(x: f64, within: fn(f64) -> bool, f: fn(f64) -> f64) -> Result<f64> {
    if x.is_nan() {
        return Ok(x);
    }
    if !within(x) {
        return Err(out_of_domain());
    }
    Ok(f(x))
}

fn up_to_one(x: f64) -> bool {
    (-1.0..=1.0).contains(&x)
}

fn is_finite(x: f64) -> bool {
    x.is_finite()
}

/// The sine from 0 to 30 degrees, and 1 minus the cosine from 0 to 60. Both are scaled to end exactly at 0.5, as in
/// PostgreSQL, so the usual angles have exact results.
fn small_sine(x: f64) -> f64 {
    x.to_radians().sin() / 30f64.to_radians().sin() / 2.0
}

fn small_versine(x: f64) -> f64 {
    (1.0 - x.to_radians().cos()) / (1.0 - 60f64.to_radians().cos()) / 2.0
}

fn sine_and_cosine(degrees: f64) -> (f64, f64) {
    let turn = degrees % 360.0;
    let half = turn.abs().min(360.0 - turn.abs());
    let x = half.min(180.0 - half);
    let sine = if x <= 30.0 {
        small_sine(x)
    } else {
        1.0 - small_versine(90.0 - x)
    };
    let cosine = if x <= 60.0 {
        1.0 - small_versine(x)
    } else {
        small_sine(90.0 - x)
    };
    let is_below = (turn < 0.0) != (turn.abs() > 180.0);
    (
        if is_below { -sine } else { sine },
        if half > 90.0 { -cosine } else { cosine },
    )
}

fn sine_of_degrees(x: f64) -> f64 {
    sine_and_cosine(x).0
}

fn cosine_of_degrees(x: f64) -> f64 {
    sine_and_cosine(x).1
}

/// A ratio of the sine and the cosine, scaled to be exactly 1 at 45 degrees. Adding zero turns -0 into 0.
fn ratio_at(x: f64, ratio: fn((f64, f64)) -> f64) -> f64 {
    ratio(sine_and_cosine(x)) / ratio(sine_and_cosine(45.0)) + 0.0
}

/// The inverse sine and cosine of a number from 0 to 1, in degrees. They are exact at 0.5.
fn inverse_angles(x: f64) -> (f64, f64) {
    if x <= 0.5 {
        let angle = x.asin() / 0.5f64.asin() * 30.0;
        (angle, 90.0 - angle)
    } else {
        let angle = x.acos() / 0.5f64.acos() * 60.0;
        (90.0 - angle, angle)
    }
}

fn inverse_cosine(x: f64) -> f64 {
    if x >= 0.0 {
        inverse_angles(x).1
    } else {
        90.0 + inverse_angles(-x).0
    }
}

/// Radians as degrees, exact at multiples of 45.
fn in_degrees(radians: f64) -> f64 {
    radians / 1f64.atan() * 45.0
}

macro_rules! inside {
    ($name:literal, $within:expr, $f:expr, $summary:literal) => {
        typed!(
            $name,
            &[FLOAT8],
            F8,
            |x: f64| inside(x, $within, $f),
            $summary
        )
    };
}

pub(super) static FUNCTIONS: &[Function] = &[
    float!("degrees", f64::to_degrees, "radians as degrees"),
    float!("radians", f64::to_radians, "degrees as radians"),
    inside!("sin", is_finite, f64::sin, "sine"),
    inside!("cos", is_finite, f64::cos, "cosine"),
    inside!("tan", is_finite, f64::tan, "tangent"),
    inside!("cot", is_finite, |x| 1.0 / x.tan(), "cotangent"),
    inside!("sind", is_finite, sine_of_degrees, "sine of degrees"),
    inside!("cosd", is_finite, cosine_of_degrees, "cosine of degrees"),
    inside!(
        "tand",
        is_finite,
        |x| ratio_at(x, |(sine, cosine)| sine / cosine),
        "tangent of degrees"
    ),
    inside!(
        "cotd",
        is_finite,
        |x| ratio_at(x, |(sine, cosine)| cosine / sine),
        "cotangent of degrees"
    ),
    inside!("asin", up_to_one, f64::asin, "inverse sine"),
    inside!("acos", up_to_one, f64::acos, "inverse cosine"),
    float!("atan", f64::atan, "inverse tangent"),
    inside!(
        "asind",
        up_to_one,
        |x| inverse_angles(x.abs()).0.copysign(x),
        "inverse sine in degrees"
    ),
    inside!(
        "acosd",
        up_to_one,
        inverse_cosine,
        "inverse cosine in degrees"
    ),
    inside!(
        "atand",
        |_| true,
        |x| in_degrees(x.atan()),
        "inverse tangent in degrees"
    ),
    typed!(
        "atan2d",
        &[FLOAT8, FLOAT8],
        F8,
        |y: f64, x: f64| Ok(in_degrees(y.atan2(x))),
        "angle of a point in degrees"
    ),
    typed!(
        "sinh",
        &[FLOAT8],
        F8,
        |x: f64| Ok(x.sinh()),
        "hyperbolic sine"
    ),
    typed!(
        "cosh",
        &[FLOAT8],
        F8,
        |x: f64| Ok(x.cosh()),
        "hyperbolic cosine"
    ),
    float!("tanh", f64::tanh, "hyperbolic tangent"),
    float!("asinh", f64::asinh, "inverse hyperbolic sine"),
    inside!(
        "acosh",
        |x| x >= 1.0,
        f64::acosh,
        "inverse hyperbolic cosine"
    ),
    inside!("atanh", up_to_one, f64::atanh, "inverse hyperbolic tangent"),
    typed!(
        "atan2",
        &[FLOAT8, FLOAT8],
        F8,
        |y: f64, x: f64| Ok(y.atan2(x)),
        "angle of a point"
    ),
];
