//! The values of a group in the order of `WITHIN GROUP`, without NULLs.
//!
//! Numbers and times become integers that have the same order. One percentile of these is selected in linear time.

use nodedb_types::row::ValueRef;
use nodedb_types::value::{Array, Element, one_nan_f64};
use nodedb_types::{Result, Value, budget, threshold};

use super::total;
use crate::function::compare::order;
use crate::size::heap_bytes;

/// The fewest values that are converted to integers.
const KEYS_MIN: usize = 8;
/// Comparisons of integers that are charged to the budget together.
const CHARGED_COMPARISONS: usize = 1 << 12;

/// Values that can be read by their position in the order.
pub(super) enum Sorted {
    Values(Vec<Value>),
    Keys {
        keys: Vec<i64>,
        element: Element,
        /// All bits for a descending order, else none. Each key is combined with it by exclusive or.
        flip: i64,
        is_sorted: bool,
    },
}

/// Maps the bits of a float to an integer with the same order, and back.
fn turned(bits: i64) -> i64 {
    bits ^ ((bits >> 63) & i64::MAX)
}

/// The keys of an array's elements. `None` if an element has none.
fn keys_of(array: &Array, flip: i64) -> Result<Option<Vec<i64>>> {
    let (view, mut keys) = (array.view(), Vec::new());
    for at in 0..view.len() {
        let key = match view.get(at)? {
            ValueRef::Null => continue,
            ValueRef::Int4(n) | ValueRef::Date(n) => i64::from(n),
            ValueRef::Int8(n) | ValueRef::Timestamp(n) | ValueRef::TimestampTz(n) => n,
            // -0 equals 0, but is shown differently.
            ValueRef::Float8(x) if x != 0.0 || x.is_sign_positive() => {
                turned(one_nan_f64(x).to_bits() as i64)
            }
            _ => return Ok(None),
        };
        keys.push(key ^ flip);
    }
    Ok(Some(keys))
}

/// The position of the first of the longest runs of equal items.
fn longest_run<T>(items: &[T], is_equal: impl FnMut(&T, &T) -> bool) -> Option<usize> {
    let runs = items.chunk_by(is_equal).scan(0, |end, run| {
        *end += run.len();
        Some((*end - run.len(), run.len()))
    });
    runs.min_by_key(|(_, length)| !length)
        .map(|(first, _)| first)
}

impl Sorted {
    /// `directions` has the [direction](super::direction) of the order. It is empty if `collected` is sorted already.
    pub(super) fn new(collected: Option<&Array>, directions: &[u8]) -> Result<Sorted> {
        let Some(array) = collected else {
            return Ok(Sorted::Values(Vec::new()));
        };
        if let [direction] = directions
            && array.len() >= threshold(KEYS_MIN, 0)
        {
            let flip = -i64::from(direction & 1);
            if let Some(keys) = keys_of(array, flip)? {
                return Ok(Sorted::Keys {
                    keys,
                    element: array.element(),
                    flip,
                    is_sorted: false,
                });
            }
        }
        Sorted::of_values(array, directions)
    }

    fn of_values(array: &Array, directions: &[u8]) -> Result<Sorted> {
        let mut all = array.items()?;
        all.retain(|value| !value.is_null());
        all.sort_by(|a, b| total(std::slice::from_ref(a), std::slice::from_ref(b), directions));
        Ok(Sorted::Values(all))
    }

    pub(super) fn count(&self) -> usize {
        match self {
            Sorted::Values(values) => values.len(),
            Sorted::Keys { keys, .. } => keys.len(),
        }
    }

    /// Sorts completely, so that each later [`Sorted::value`] takes constant time.
    pub(super) fn sort(&mut self) {
        if let Sorted::Keys {
            keys, is_sorted, ..
        } = self
        {
            let mut comparisons = 0usize;
            keys.sort_unstable_by(|a, b| {
                comparisons += 1;
                if comparisons.is_multiple_of(CHARGED_COMPARISONS) {
                    budget::spend(CHARGED_COMPARISONS);
                }
                a.cmp(b)
            });
            *is_sorted = true;
        }
    }

    /// Returns the value at a position of the order, which must be below [`Sorted::count`].
    pub(super) fn value(&mut self, at: usize) -> Value {
        match self {
            Sorted::Values(values) => {
                // An array of fractions can choose a large value many times.
                budget::reserve(heap_bytes(&values[at]));
                values[at].clone()
            }
            Sorted::Keys {
                keys,
                element,
                flip,
                is_sorted,
            } => {
                if !*is_sorted {
                    budget::spend(keys.len());
                    keys.select_nth_unstable(at);
                }
                let key = keys[at] ^ *flip;
                match element {
                    Element::Int4 => Value::Int4(key as i32),
                    Element::Date => Value::Date(key as i32),
                    Element::Float8 => Value::Float8(f64::from_bits(turned(key) as u64)),
                    Element::Timestamp => Value::Timestamp(key),
                    Element::TimestampTz => Value::TimestampTz(key),
                    _ => Value::Int8(key),
                }
            }
        }
    }

    /// Returns the first of the most frequent values, or NULL if there is no value.
    pub(super) fn most_frequent(&mut self) -> Value {
        self.sort();
        let first = match &*self {
            Sorted::Values(values) => {
                longest_run(values, |a, b| order(a, b).is_ok_and(|own| own.is_eq()))
            }
            Sorted::Keys { keys, .. } => longest_run(keys, |a, b| a == b),
        };
        first.map_or(Value::Null, |first| self.value(first))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::aggregate::ordered_set::direction;

    #[test]
    fn keys_have_the_order_of_values() {
        let floats = [f64::NAN, f64::INFINITY, -1e300, 0.0, 1e-320, -2.5, 2.5];
        let value = |element: Element, at: usize| {
            let number = (at * at % 13) as i32 - 6;
            match element {
                _ if at % 5 == 3 => Value::Null,
                Element::Int4 => Value::Int4(number.saturating_mul(i32::MAX / 4)),
                Element::Date => Value::Date(number),
                Element::Int8 => Value::Int8(i64::from(number).saturating_mul(i64::MAX / 4)),
                Element::Timestamp => Value::Timestamp(number.into()),
                Element::TimestampTz => Value::TimestampTz(number.into()),
                _ => Value::Float8(floats[at * 3 % floats.len()]),
            }
        };
        use Element::{Date, Float8, Int4, Int8, Timestamp, TimestampTz};
        for element in [Int4, Int8, Float8, Date, Timestamp, TimestampTz] {
            let array = Array::from_values(element, (0..40).map(|at| value(element, at))).unwrap();
            for is_descending in [false, true] {
                let directions = [direction(is_descending, false) as u8];
                let mut keys = Sorted::new(Some(&array), &directions).unwrap();
                let mut values = Sorted::of_values(&array, &directions).unwrap();
                assert!(matches!(keys, Sorted::Keys { .. }));
                let all = |sorted: &mut Sorted| {
                    let each = Vec::from_iter((0..sorted.count()).map(|at| sorted.value(at)));
                    // NaN differs from itself, but its text does not.
                    format!("{each:?} {:?}", sorted.most_frequent())
                };
                assert_eq!(all(&mut keys), all(&mut values), "{element:?}");
            }
        }
    }

    #[test]
    fn a_negative_zero_keeps_its_sign() {
        let zeros = (0..KEYS_MIN).map(|_| Value::Float8(-0.0));
        let array = Array::from_values(Element::Float8, zeros).unwrap();
        let mut sorted = Sorted::new(Some(&array), b"0").unwrap();
        assert!(matches!(sorted.value(1), Value::Float8(x) if x.is_sign_negative()));
    }
}
