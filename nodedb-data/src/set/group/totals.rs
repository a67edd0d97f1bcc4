//! Partial aggregates, one value for each group.
//!
//! A batch is added column by column: first it is known which group each row belongs to, then each
//! aggregate goes through the values of its own type in one loop.

use std::hint::select_unpredictable;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::types::{
    ArrowPrimitiveType, Date32Type, Decimal128Type, Decimal256Type, Float32Type, Float64Type,
    Int16Type, Int32Type, Int64Type, TimestampMicrosecondType,
};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, PrimitiveArray, StringArray};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::datatypes::{DataType as Arrow, i256};
use nodedb_bridge::plan::Measure;
use nodedb_types::arrow_map::{OPEN_NUMERIC, open_numerics};
use nodedb_types::numeric::{DECIMAL_NAN, Narrow, Numeric};
use nodedb_types::value::{one_nan_f32, one_nan_f64};
use nodedb_types::{Failure, Result};

/// The partial state of one aggregate, with a value for each group.
pub(super) struct Totals {
    /// Of the values; that of a count means nothing.
    data_type: Arrow,
    measure: Measure,
    /// Groups with a value.
    known: Vec<bool>,
    state: State,
}

enum State {
    Counts(Vec<i64>),
    /// In units of the type's scale; what does not fit is carried.
    Exact(Vec<i128>, Vec<i64>),

    Floats(Vec<f64>),
    /// Numbers in the order of the values, and how many of them are greater than others.
    Words(Vec<i64>),
    Wide(Vec<i128>),
    /// Sums or extremes of open numerics, with the bytes that they have on the heap.
    Open(Vec<Numeric>, usize),
    /// With the bytes of all of them.
    Texts(Vec<Box<[u8]>>, usize),
}

/// What is carried for a sum with a NaN. Later carries leave it below half of this.
const CARRIED_NAN: i64 = i64::MIN / 2;

/// Shows the rows that count, ascending.
#[inline(always)]
fn each(rows: usize, counted: Option<&BooleanBuffer>, mut add: impl FnMut(usize)) {
    let Some(counted) = counted else {
        for row in 0..rows {
            add(row);
        }
        return;
    };
    for row in counted.set_indices() {
        add(row);
    }
}

/// A float as an integer that is greater for a greater float, NaN above all others.
fn rank(value: f64) -> i64 {
    let bits = one_nan_f64(value).to_bits() as i64;
    bits ^ ((bits >> 63) & i64::MAX)
}

fn ranked(rank: i64) -> f64 {
    f64::from_bits((rank ^ ((rank >> 63) & i64::MAX)) as u64)
}

impl Totals {
    /// Creates the empty state of an aggregate. `of` is the type of its input values, or `None` if it counts rows.
    pub(super) fn new(measure: Measure, of: Option<&Arrow>) -> Result<Totals> {
        let refused = || Failure::internal(format!("{measure:?} of {of:?} in a core"));
        let is_open = of == Some(&OPEN_NUMERIC);
        let state = match (measure, of) {
            (Measure::Count, _) => State::Counts(Vec::new()),
            _ if is_open => State::Open(Vec::new(), 0),
            (Measure::Sum, Some(of)) => match of {
                Arrow::Int16 | Arrow::Int32 | Arrow::Int64 | Arrow::Decimal128(..) => {
                    State::Exact(Vec::new(), Vec::new())
                }
                Arrow::Float32 | Arrow::Float64 => State::Floats(Vec::new()),
                _ => return Err(refused()),
            },
            (Measure::Least | Measure::Greatest, Some(of)) => match of {
                Arrow::Decimal128(..) => State::Wide(Vec::new()),
                Arrow::Utf8 => State::Texts(Vec::new(), 0),
                Arrow::Boolean
                | Arrow::Int16
                | Arrow::Int32
                | Arrow::Int64
                | Arrow::Float32
                | Arrow::Float64
                | Arrow::Date32
                | Arrow::Timestamp(..) => State::Words(Vec::new()),
                _ => return Err(refused()),
            },
            (Measure::Sum | Measure::Least | Measure::Greatest, _) => {
                return Err(refused());
            }
        };
        Ok(Totals {
            data_type: of.cloned().unwrap_or(Arrow::Null),
            measure,
            known: Vec::new(),
            state,
        })
    }

    /// Bytes on the heap.
    pub(super) fn bytes(&self) -> usize {
        let width = match &self.state {
            State::Counts(_) | State::Floats(_) | State::Words(_) => 8,
            State::Wide(_) => 16,
            State::Exact(..) => 24,
            State::Open(_, bytes) => {
                return bytes + self.known.capacity() * (1 + size_of::<Numeric>());
            }
            State::Texts(_, bytes) => return bytes + self.known.capacity() * 17,
        };
        self.known.capacity() * (1 + width)
    }

    /// Resizes the state to hold `groups` groups.
    pub(super) fn grow(&mut self, groups: usize) {
        self.known.resize(groups, false);
        match &mut self.state {
            State::Counts(all) | State::Words(all) => all.resize(groups, 0),
            State::Exact(sums, carried) => {
                sums.resize(groups, 0);
                carried.resize(groups, 0);
            }

            State::Floats(all) => all.resize(groups, 0.0),
            State::Wide(all) => all.resize(groups, 0),
            State::Open(all, _) => all.resize(groups, Numeric::ZERO),
            State::Texts(all, _) => all.resize(groups, Box::default()),
        }
    }

    /// Forgets all groups.
    pub(super) fn clear(&mut self) {
        self.grow(0);
        if let State::Texts(_, bytes) | State::Open(_, bytes) = &mut self.state {
            *bytes = 0;
        }
    }

    /// Adds each row's value to the aggregate of its group. If `filter` is given, only the rows that it selects are added.
    pub(super) fn add(
        &mut self,
        groups: &[u32],
        values: Option<&ArrayRef>,
        filter: Option<&BooleanBuffer>,
    ) -> Result<()> {
        let nulls = values.and_then(|values| values.nulls());
        let nulls = nulls.filter(|nulls| nulls.null_count() > 0);
        let both = match (nulls, filter) {
            (Some(nulls), Some(filter)) => Some(nulls.inner() & filter),
            (Some(nulls), None) => Some(nulls.inner().clone()),
            (None, filter) => filter.cloned(),
        };
        let rows = Rows {
            groups,
            counted: both.as_ref(),
            known: &mut self.known,
        };
        let greatest = self.measure == Measure::Greatest;
        match (&mut self.state, values) {
            (State::Counts(counts), _) if counts.len() == 1 => counts[0] += rows.count() as i64,
            (State::Counts(counts), _) => {
                each(groups.len(), rows.counted, |row| {
                    counts[groups[row] as usize] += 1;
                });
            }
            (_, None) => return Err(Failure::internal("an aggregate of nothing")),
            (State::Exact(sums, carried), Some(values)) => match values.data_type() {
                Arrow::Int16 => rows.sum(sums, values.as_primitive::<Int16Type>().values()),
                Arrow::Int32 => rows.sum(sums, values.as_primitive::<Int32Type>().values()),
                Arrow::Int64 => rows.sum(sums, values.as_primitive::<Int64Type>().values()),
                _ => {
                    let values = values.as_primitive::<Decimal128Type>().values();
                    rows.sum_decimals(sums, carried, values);
                }
            },
            (State::Floats(sums), Some(values)) => match values.data_type() {
                Arrow::Float32 => rows.sum(sums, values.as_primitive::<Float32Type>().values()),
                _ => rows.sum(sums, values.as_primitive::<Float64Type>().values()),
            },
            (State::Words(best), Some(values)) => match values.data_type() {
                Arrow::Boolean => {
                    let values = values.as_boolean().values();
                    rows.best(best, greatest, |row| i64::from(values.value(row)));
                }
                Arrow::Int16 => rows.words::<Int16Type>(best, greatest, values, i64::from),
                Arrow::Int32 => rows.words::<Int32Type>(best, greatest, values, i64::from),
                Arrow::Date32 => rows.words::<Date32Type>(best, greatest, values, i64::from),
                Arrow::Int64 => rows.words::<Int64Type>(best, greatest, values, |v| v),
                Arrow::Float32 => {
                    rows.words::<Float32Type>(best, greatest, values, |v| rank(f64::from(v)));
                }
                Arrow::Float64 => rows.words::<Float64Type>(best, greatest, values, rank),
                _ => {
                    rows.words::<TimestampMicrosecondType>(best, greatest, values, |v| v);
                }
            },
            (State::Wide(best), Some(values)) => {
                let values = values.as_primitive::<Decimal128Type>().values();
                rows.best(best, greatest, |row| values[row]);
            }
            (State::Open(all, bytes), Some(values)) => {
                rows.open(values, all, bytes, self.measure)?
            }
            (State::Texts(best, bytes), Some(values)) => {
                let values = values.as_string::<i32>();
                each(groups.len(), rows.counted, |row| {
                    let (group, value) = (groups[row] as usize, values.value(row).as_bytes());
                    let known = &mut best[group];
                    let is_better = if greatest {
                        value > &known[..]
                    } else {
                        value < &known[..]
                    };
                    if is_better || !rows.known[group] {
                        *bytes = *bytes + value.len() - known.len();
                        *known = value.into();
                        rows.known[group] = true;
                    }
                });
            }
        }
        Ok(())
    }

    /// Adds to the count of the only group.
    pub(super) fn count_rows(&mut self, rows: usize) {
        if let State::Counts(counts) = &mut self.state {
            counts[0] += rows as i64;
        }
    }

    /// Returns the extreme of the only group so far. The values must be integers, dates or timestamps.
    pub(super) fn extreme(&self) -> Option<i64> {
        match &self.state {
            State::Words(best) if self.known[0] => Some(best[0]),
            _ => None,
        }
    }

    /// Estimates the size in bytes of one group's partial aggregate in an output batch.
    pub(super) fn width(&self, group: usize) -> usize {
        match &self.state {
            State::Texts(best, _) => best[group].len() + 4,
            State::Open(all, _) => all[group].bytes_max() + 8,
            _ => 16,
        }
    }

    /// Returns the partial aggregates of a range of groups as an Arrow array.
    pub(super) fn values(&self, groups: Range<usize>) -> Result<ArrayRef> {
        let known = &self.known[groups.clone()];
        let nulls = if known.iter().all(|known| *known) {
            None
        } else {
            Some(NullBuffer::from(known))
        };
        Ok(match &self.state {
            State::Counts(counts) => primitive::<Int64Type>(counts[groups].iter().copied(), None),
            State::Exact(sums, carried) => {
                let all = sums[groups.clone()].iter().zip(&carried[groups]);
                let whole = all.map(|(sum, carried)| match carried {
                    0 => i256::from_i128(*sum),
                    _ if *carried < CARRIED_NAN / 2 => i256::MAX,
                    // One for each 2^128.
                    _ => i256::from_parts(0, i128::from(*carried))
                        .wrapping_add(i256::from_i128(*sum)),
                });
                exact(whole.collect(), nulls)
            }

            State::Floats(sums) => primitive::<Float64Type>(sums[groups].iter().copied(), nulls),
            State::Words(best) => {
                let best = best[groups].iter().copied();
                match &self.data_type {
                    Arrow::Boolean => {
                        let values = best.map(|word| word != 0).collect::<BooleanBuffer>();
                        Arc::new(BooleanArray::new(values, nulls))
                    }
                    Arrow::Int16 => primitive::<Int16Type>(best.map(|word| word as i16), nulls),
                    Arrow::Int32 => primitive::<Int32Type>(best.map(|word| word as i32), nulls),
                    Arrow::Date32 => primitive::<Date32Type>(best.map(|word| word as i32), nulls),
                    Arrow::Int64 => primitive::<Int64Type>(best, nulls),
                    Arrow::Float32 => {
                        let values = best.map(|word| one_nan_f32(ranked(word) as f32));
                        primitive::<Float32Type>(values, nulls)
                    }
                    Arrow::Float64 => primitive::<Float64Type>(best.map(ranked), nulls),
                    timestamp => {
                        let values: Vec<i64> = best.collect();
                        let array =
                            PrimitiveArray::<TimestampMicrosecondType>::new(values.into(), nulls);
                        Arc::new(array.with_data_type(timestamp.clone()))
                    }
                }
            }
            State::Wide(best) => {
                let values = best[groups].to_vec();
                let array = PrimitiveArray::<Decimal128Type>::new(values.into(), nulls);
                Arc::new(array.with_data_type(self.data_type.clone()))
            }
            State::Open(all, _) => open_numerics(groups.len(), nulls, |row| {
                Ok(all[groups.start + row].clone())
            })?,
            State::Texts(best, _) => {
                let texts = best[groups]
                    .iter()
                    .zip(known)
                    .map(|(text, known)| known.then(|| String::from_utf8_lossy(text)));
                Arc::new(texts.collect::<StringArray>())
            }
        })
    }
}

/// The rows of a batch and the groups that they belong to.
struct Rows<'a> {
    groups: &'a [u32],
    /// None: all.
    counted: Option<&'a BooleanBuffer>,
    known: &'a mut [bool],
}

impl Rows<'_> {
    fn count(&self) -> usize {
        self.counted
            .map_or(self.groups.len(), BooleanBuffer::count_set_bits)
    }

    fn sum<S, V>(self, sums: &mut [S], values: &[V])
    where
        S: std::ops::AddAssign + From<V> + Copy,
        V: Copy,
    {
        // A single sum stays in a register, so that no row waits for the store of the one before.
        if sums.len() == 1 {
            let (mut sum, has_rows) = (sums[0], self.count() > 0);
            each(values.len(), self.counted, |row| {
                sum += S::from(values[row])
            });
            sums[0] = sum;
            self.known[0] |= has_rows;
            return;
        }
        each(self.groups.len(), self.counted, |row| {
            let group = self.groups[row] as usize;
            sums[group] += S::from(values[row]);
            self.known[group] = true;
        });
    }

    fn sum_decimals(self, sums: &mut [i128], carried: &mut [i64], values: &[i128]) {
        let (sums, carried) = (
            &mut sums[..self.known.len()],
            &mut carried[..self.known.len()],
        );
        let mut add = |group: usize, value: i128| {
            let (sum, is_over) = sums[group].overflowing_add(value);
            sums[group] = sum;
            if is_over {
                carried[group] += value.signum() as i64;
            }
            if value == DECIMAL_NAN {
                carried[group] = CARRIED_NAN;
            }
        };
        // A batch of values that fit 64 bits has no NaN, and its sum cannot overflow.
        if self.known.len() == 1 && values.iter().all(|value| i64::try_from(*value).is_ok()) {
            let mut sum = 0;
            each(values.len(), self.counted, |row| sum += values[row]);
            self.known[0] |= self.count() > 0;
            return add(0, sum);
        }
        each(
            self.groups.len(),
            self.counted,
            #[inline(always)]
            |row| {
                let group = self.groups[row] as usize;
                add(group, values[row]);
                self.known[group] = true;
            },
        );
    }

    fn words<T: ArrowPrimitiveType>(
        self,
        best: &mut [i64],
        greatest: bool,
        values: &ArrayRef,
        word: impl Fn(T::Native) -> i64,
    ) {
        let values = values.as_primitive::<T>().values();
        self.best(best, greatest, |row| word(values[row]));
    }

    fn best<V: Copy + PartialOrd>(
        self,
        best: &mut [V],
        greatest: bool,
        mut value: impl FnMut(usize) -> V,
    ) {
        // A single extreme rarely changes, so its branch is predicted well.
        if best.len() == 1 && self.known[0] {
            let mut kept = best[0];
            each(self.groups.len(), self.counted, |row| {
                let value = value(row);
                let is_better = if greatest { value > kept } else { value < kept };
                if is_better {
                    kept = value;
                }
            });
            best[0] = kept;
            return;
        }
        each(
            self.groups.len(),
            self.counted,
            #[inline(always)]
            |row| {
                let (group, value) = (self.groups[row] as usize, value(row));
                let is_better = if greatest {
                    value > best[group]
                } else {
                    value < best[group]
                };
                // With few rows in each group, a branch would often be mispredicted.
                let is_first = !std::mem::replace(&mut self.known[group], true);
                best[group] = select_unpredictable(is_better | is_first, value, best[group]);
            },
        );
    }

    /// Adds open numerics to sums or extremes. `bytes`: what those have on the heap.
    fn open(
        self,
        values: &ArrayRef,
        all: &mut [Numeric],
        bytes: &mut usize,
        measure: Measure,
    ) -> Result<()> {
        let (values, mut outcome) = (values.as_binary::<i64>(), Ok(()));
        each(
            self.groups.len(),
            self.counted,
            #[inline(always)]
            |row| {
                let (group, value) = (self.groups[row] as usize, values.value(row));
                let (own, is_first) = (
                    &mut all[group],
                    !std::mem::replace(&mut self.known[group], true),
                );
                if !is_first
                    && own.update_narrow(|own| add_narrow(own, Narrow::from_bytes(value)?, measure))
                {
                    return;
                }
                *bytes -= own.heap_bytes();
                if let Err(failure) = add_numeric(own, value, measure, is_first)
                    && outcome.is_ok()
                {
                    outcome = Err(failure);
                }
                *bytes += own.heap_bytes();
            },
        );
        outcome
    }
}

/// Returns the sum or the extreme after one more value. Of equal values, the first stays.
#[inline(always)]
fn add_narrow(own: Narrow, value: Narrow, measure: Measure) -> Option<Narrow> {
    if measure == Measure::Sum {
        return own.checked_add(value);
    }
    let (a, b, _) = own.aligned(value)?;
    let is_better = if measure == Measure::Greatest {
        b > a
    } else {
        b < a
    };
    Some(if is_better { value } else { own })
}

/// Like [`add_narrow`], for the stored bytes of any numeric.
fn add_numeric(own: &mut Numeric, value: &[u8], measure: Measure, is_first: bool) -> Result<()> {
    let value = Numeric::from_bytes(value)?;
    *own = match measure {
        _ if is_first => value,
        Measure::Sum => own.checked_add(&value)?,
        Measure::Greatest if value > *own => value,
        Measure::Least if value < *own => value,
        _ => return Ok(()),
    };
    Ok(())
}

fn exact(sums: Vec<i256>, nulls: Option<NullBuffer>) -> ArrayRef {
    let sums = PrimitiveArray::<Decimal256Type>::new(sums.into(), nulls);
    Arc::new(sums.with_data_type(Arrow::Decimal256(76, 0)))
}

fn primitive<T: ArrowPrimitiveType>(
    values: impl Iterator<Item = T::Native>,
    nulls: Option<NullBuffer>,
) -> ArrayRef {
    let values: Vec<T::Native> = values.collect();
    Arc::new(PrimitiveArray::<T>::new(values.into(), nulls))
}

#[cfg(test)]
mod tests {
    use arrow::array::Decimal128Array;
    use nodedb_types::arrow_map::open_numeric_at;
    use proptest::prelude::*;

    use super::*;

    fn decimal(values: &[i128]) -> ArrayRef {
        let values = Decimal128Array::from(values.to_vec());
        Arc::new(values.with_precision_and_scale(38, 2).unwrap())
    }

    proptest! {
        /// Sums pass beyond 128 bits, in both directions.
        #[test]
        fn sums_are_exact(values in prop::collection::vec((any::<i128>(), 0u32..3), 0..60)) {
            let groups: Vec<u32> = values.iter().map(|(_, group)| *group).collect();
            let units: Vec<i128> = values.iter().map(|(value, _)| value / 2).collect();
            let mut totals = Totals::new(Measure::Sum, Some(&Arrow::Decimal128(38, 2))).unwrap();
            totals.grow(3);
            totals.add(&groups, Some(&decimal(&units)), None).unwrap();
            let sums = totals.values(0..3).unwrap();
            let sums = sums.as_primitive::<Decimal256Type>();
            for group in 0..3 {
                let own = groups.iter().zip(&units).filter(|(of, _)| **of == group);
                let own: Vec<i256> = own.map(|(_, value)| i256::from_i128(*value)).collect();
                prop_assert_eq!(sums.is_null(group as usize), own.is_empty());
                let sum = own.into_iter().fold(i256::ZERO, i256::wrapping_add);
                prop_assert_eq!(sums.value(group as usize), sum);
            }
        }
    }

    #[test]
    fn nan_is_the_greatest_float_and_open_numerics_keep_their_digits() {
        let floats: ArrayRef = Arc::new(arrow::array::Float32Array::from(vec![
            Some(1.5),
            Some(f32::NAN),
            None,
            Some(-7.25),
        ]));
        for (measure, expected) in [(Measure::Least, -7.25), (Measure::Greatest, f32::NAN)] {
            let mut totals = Totals::new(measure, Some(&Arrow::Float32)).unwrap();
            totals.grow(2);
            totals.add(&[0; 4], Some(&floats), None).unwrap();
            let best = totals.values(0..2).unwrap();
            let best = best.as_primitive::<Float32Type>();
            assert_eq!(best.value(0).to_bits(), expected.to_bits());
            assert!(best.is_null(1));
        }
        let texts = ["1.50", "1.5", "-2"].map(|text| Numeric::parse(text).unwrap().to_bytes());
        let open = arrow::array::LargeBinaryArray::from_iter_values(texts);
        let open: ArrayRef = Arc::new(open);
        let of = |measure| {
            let mut totals = Totals::new(measure, Some(open.data_type())).unwrap();
            totals.grow(1);
            totals.add(&[0; 3], Some(&open), None).unwrap();
            open_numeric_at(&totals.values(0..1).unwrap(), 0)
                .unwrap()
                .to_string()
        };
        assert_eq!(of(Measure::Greatest), "1.50");
        assert_eq!(of(Measure::Sum), "1.00");
    }
}
