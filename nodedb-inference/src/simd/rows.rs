//! Softmax, GELU and layer normalisation, without calls or branches in their loops.

use std::f32::consts::{FRAC_1_SQRT_2, LN_2, LOG2_E};

use super::multiply_add;

kernel! {
    /// Replaces each row of `width` elements by the softmax of the row times `scale`.
    pub fn softmax(rows: &mut [f32], width: usize, scale: f32) = softmax_with
}

kernel! {
    /// Applies GELU, in its form with the error function.
    pub fn gelu(all: &mut [f32]) = gelu_with
}

kernel! {
    /// Gives each row the mean 0 and the variance 1. Then multiplies it by `weight` and adds `bias`.
    pub fn normalize(rows: &mut [f32], weight: &[f32], bias: &[f32], epsilon: f32) = normalize_with
}

/// Evaluates a polynomial whose highest coefficient comes first.
#[inline(always)]
fn polynomial<const FMA: bool, const N: usize>(coefficients: [f32; N], x: f32) -> f32 {
    let mut sum = coefficients[0];
    for coefficient in &coefficients[1..] {
        sum = multiply_add::<FMA>(sum, x, *coefficient);
    }
    sum
}

/// Returns e to the power of `x`, which must not be positive, as 2^n · e^r with a Taylor series for e^r.
#[inline(always)]
fn exp<const FMA: bool>(x: f32) -> f32 {
    /// A sum with this number is rounded to an integer, which is in its lowest bits.
    const ROUND: f32 = 12_582_912.0;
    const SERIES: [f32; 7] = [
        1.0 / 720.0,
        1.0 / 120.0,
        1.0 / 24.0,
        1.0 / 6.0,
        0.5,
        1.0,
        1.0,
    ];
    // Smaller results would lead to subnormal numbers, which are slow.
    let x = if x < -50.0 { -50.0 } else { x };
    let rounded = multiply_add::<FMA>(x, LOG2_E, ROUND);
    let rest = multiply_add::<FMA>(rounded - ROUND, -LN_2, x);
    polynomial::<FMA, 7>(SERIES, rest) * f32::from_bits(rounded.to_bits().wrapping_add(127) << 23)
}

/// Folds the terms of a row in independent lanes. `start` must be neutral for `combine`.
#[inline(always)]
fn fold(
    row: &[f32],
    start: f32,
    term: impl Fn(f32) -> f32,
    combine: impl Fn(f32, f32) -> f32,
) -> f32 {
    let (chunks, rest) = row.as_chunks::<16>();
    let mut lanes = [start; 16];
    for chunk in chunks {
        for (lane, x) in lanes.iter_mut().zip(chunk) {
            *lane = combine(*lane, term(*x));
        }
    }
    let all = lanes.into_iter().fold(start, &combine);
    rest.iter().fold(all, |all, x| combine(all, term(*x)))
}

#[inline(always)]
fn softmax_with<const ROWS: usize, const COLUMNS: usize, const FMA: bool>(
    rows: &mut [f32],
    width: usize,
    scale: f32,
) {
    for row in rows.chunks_exact_mut(width) {
        let most = fold(row, f32::MIN, |x| x, |a, b| if a > b { a } else { b });
        for x in row.iter_mut() {
            *x = exp::<FMA>((*x - most) * scale);
        }
        let factor = fold(row, 0.0, |x| x, |a, b| a + b).recip();
        for x in row {
            *x *= factor;
        }
    }
}

/// The error function is formula 7.1.26 of Abramowitz and Stegun, whose error is below 1.5e-7.
#[inline(always)]
fn gelu_with<const ROWS: usize, const COLUMNS: usize, const FMA: bool>(all: &mut [f32]) {
    const SERIES: [f32; 5] = [
        1.061_405_4,
        -1.453_152,
        1.421_413_8,
        -0.284_496_72,
        0.254_829_6,
    ];
    for x in all {
        let z = x.abs() * FRAC_1_SQRT_2;
        let t = multiply_add::<FMA>(z, 0.327_591_1, 1.0).recip();
        let erf = 1.0 - polynomial::<FMA, 5>(SERIES, t) * t * exp::<FMA>(-z * z);
        *x = 0.5 * multiply_add::<FMA>(x.abs(), erf, *x);
    }
}

#[inline(always)]
fn normalize_with<const ROWS: usize, const COLUMNS: usize, const FMA: bool>(
    rows: &mut [f32],
    weight: &[f32],
    bias: &[f32],
    epsilon: f32,
) {
    let width = weight.len() as f32;
    for row in rows.chunks_exact_mut(weight.len()) {
        let mean = fold(row, 0.0, |x| x, |a, b| a + b) / width;
        let variance = fold(row, 0.0, |x| (x - mean) * (x - mean), |a, b| a + b) / width;
        let scale = (variance + epsilon).sqrt().recip();
        for ((x, weight), bias) in row.iter_mut().zip(weight).zip(bias) {
            *x = multiply_add::<FMA>((*x - mean) * scale, *weight, *bias);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_near(found: &[f32], expected: &[f32]) {
        for (found, expected) in found.iter().zip(expected) {
            assert!((found - expected).abs() < 2e-6, "{found} is not {expected}");
        }
    }

    #[test]
    fn softmax_agrees_with_the_standard_library() {
        let mut row = Vec::from_iter((0..37).map(|at| 900.0 - (at * at) as f32 / 4.0));
        let powers = Vec::from_iter(row.iter().map(|x| ((x - 900.0) * 0.5).exp()));
        let sum: f32 = powers.iter().sum();
        softmax(&mut row, 37, 0.5);
        assert_near(&row, &Vec::from_iter(powers.iter().map(|x| x / sum)));
    }

    #[test]
    fn gelu_has_its_known_values() {
        let mut all = [-100.0, -1.0, 0.0, 0.5, 2.0, 100.0];
        gelu(&mut all);
        assert_near(&all, &[0.0, -0.158_655, 0.0, 0.345_731, 1.9545, 100.0]);
    }

    #[test]
    fn each_row_is_normalized() {
        let mut rows = [1.0, 3.0, 50.0, 10.0];
        normalize(&mut rows, &[1.0, 2.0], &[0.0, 1.0], 0.0);
        assert_near(&rows, &[-1.0, 3.0, 1.0, -1.0]);
    }
}
