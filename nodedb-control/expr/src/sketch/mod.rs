//! Sketches: small, mergeable summaries of many values.
//!
//! | summary | answers | error |
//! |---|---|---|
//! | [`Quantiles`] | percentiles | at most 1 % of the value |
//! | [`Distinct`] | how many different values | 0.8 % of the number in standard deviation |
//!
//! Merging gives exactly the summary of all values together, in any order. So neither the number of cores nor the way
//! in which rows were grouped before changes an answer. Users keep summaries as `bytea`; the first byte tells which
//! one it is and the second its version, so their bytes keep their meaning.

mod distinct;
mod quantiles;

pub use distinct::Distinct;
pub use quantiles::Quantiles;

use nodedb_types::{Failure, Result, SqlState};

/// A mergeable summary of many values, either for percentiles or for a distinct count.
#[derive(Clone, Debug)]
pub enum Sketch {
    Quantiles(Quantiles),
    Distinct(Distinct),
}

fn invalid() -> Failure {
    Failure::new(
        SqlState::InvalidParameterValue,
        "the value is not a summary of percentiles or of distinct values",
    )
    .with_hint("Summaries are made by percentile_agg, hyperloglog and rollup.")
}

impl Sketch {
    /// Decodes a sketch: the summary of values that `percentile_agg` or `hyperloglog` returns. Fails with 22023 if the
    /// bytes are not a valid sketch.
    pub fn read(bytes: &[u8]) -> Result<Sketch> {
        match bytes.first() {
            Some(&quantiles::KIND) => Quantiles::read(bytes).map(Sketch::Quantiles),
            Some(&distinct::KIND) => Distinct::read(bytes).map(Sketch::Distinct),
            _ => Err(invalid()),
        }
    }

    pub fn write(&self) -> Vec<u8> {
        match self {
            Sketch::Quantiles(sketch) => sketch.write(),
            Sketch::Distinct(sketch) => sketch.write(),
        }
    }

    /// Adds the values summarised in `other` to this summary. Fails with 22023 if one estimates percentiles and the other a
    /// distinct count.
    pub fn merge(&mut self, other: &Sketch) -> Result<()> {
        match (self, other) {
            (Sketch::Quantiles(own), Sketch::Quantiles(other)) => own.merge(other),
            (Sketch::Distinct(own), Sketch::Distinct(other)) => own.merge(other),
            _ => {
                return Err(Failure::new(
                    SqlState::InvalidParameterValue,
                    "summaries of percentiles and of distinct values cannot be merged",
                ));
            }
        }
        Ok(())
    }

    pub fn bytes(&self) -> usize {
        match self {
            Sketch::Quantiles(sketch) => sketch.bytes(),
            Sketch::Distinct(sketch) => sketch.bytes(),
        }
    }
}

/// Appends a number in groups of seven bits, the lowest first.
fn put(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Reads what [`put`] wrote.
fn take(bytes: &mut &[u8]) -> Result<u64> {
    let mut number = 0u64;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = bytes.split_first().ok_or_else(invalid)?;
        *bytes = rest;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Ok(number);
        }
    }
    Err(invalid())
}
