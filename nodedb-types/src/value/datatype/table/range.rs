//! The six built-in range types and their multiranges.
//!
//! A value of either is a list of [`Range`]s that are not empty, in ascending order and with gaps between them. A range
//! value has at most one. The stored form sorts as PostgreSQL sorts the values:
//!
//! | bytes | meaning |
//! |---|---|
//! | `01`, lower, upper | for each range, the positions of its bounds |
//! | `00` | the end of the list |
//! | 2 each | the display scale of each numeric bound. The normal form lacks them. |
//!
//! The *position* of a bound is `00` below all values, `02` above all values, or the [key](crate::key) of its value and
//! one more byte: 0 just below the value, 1 at it, 2 just above it. So lower and upper bounds are in one order.

mod binary;
mod text;

use std::cmp::Ordering;

use super::{TypeDefinition, array};
use crate::datatype::{Cast, DataType, Datum, LogicalType, Methods};
use crate::datetime::{DATE_MAX, is_finite_date};
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;
use crate::value::Value;
use crate::{budget, key};

pub(crate) use text::{format_in, parse_in};

/// The most digits of a numeric bound. Zeros are not stored, so without a limit a few bytes could become 131,072 digits.
const DIGITS_MAX: usize = 1000;

/// A family of related SQL types: an element type, its range type and its multirange type. One example is `int4`,
/// `int4range` and `int4multirange`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Kind {
    pub subtype: DataType,
    pub range: DataType,
    pub multirange: DataType,
}

macro_rules! kinds {
    ($($definitions:ident $kind:ident $subtype:expr, $prefix:literal, $what:literal, $oid:literal, $multi:literal, $array:literal;)*) => {
        pub const KINDS: [Kind; 6] = [$($kind),*];
        $(
            pub const $kind: Kind = Kind {
                subtype: $subtype,
                range: DataType::Logical(LogicalType::of_bytes($oid)),
                multirange: DataType::Logical(LogicalType::of_bytes($multi)),
            };

            pub(super) static $definitions: [TypeDefinition; 2] = [
                definition!($kind, range, $oid, $oid + 1, concat!($prefix, "range"), concat!("a range of ", $what), []),
                definition!($kind, multirange, $multi, $array, concat!($prefix, "multirange"), concat!("a set of ranges of ", $what), [Cast {
                    from: $kind.range,
                    to: $kind.multirange,
                    is_implicit: false,
                    convert: |range| Ok($kind.multirange_of(ranges(range)?)),
                }]),
            ];
        )*
    };
}

macro_rules! definition {
    ($kind:ident, $of:ident, $oid:expr, $array:expr, $name:expr, $summary:expr, $casts:expr) => {
        TypeDefinition {
            summary: $summary,
            array: array($array, concat!($name, "[]"), concat!("_", $name)),
            category: "R",
            methods: Some(&Methods {
                input: |text| {
                    text::parse(text, $kind, $kind.$of, &crate::text::Style::default())
                        .map(|all| datum(&all, true))
                },
                output: |datum, out| {
                    text::format(
                        &$kind.shown(datum),
                        $kind.$of == $kind.multirange,
                        &crate::text::Style::default(),
                        out,
                    )
                },
                receive: |bytes| {
                    binary::receive(bytes, $kind, $kind.$of).map(|all| datum(&all, true))
                },
                send: |datum| binary::send(&$kind.shown(datum), $kind.$of == $kind.multirange),
                casts: &$casts,
            }),
            normal_form: match $kind.subtype {
                DataType::Numeric(_) => Some(|stored| datum(&$kind.shown(stored), false)),
                _ => None,
            },
            ..TypeDefinition::new($kind.$of, $oid, $name)
        }
    };
}

kinds! {
    INT4 OF_INT4 DataType::Int4, "int4", "integers", 3904, 4451, 6150;
    INT8 OF_INT8 DataType::Int8, "int8", "bigints", 3926, 4536, 6157;
    NUM OF_NUMERIC DataType::Numeric(None), "num", "numerics", 3906, 4532, 6151;
    TS OF_TIMESTAMP DataType::Timestamp, "ts", "timestamps without a time zone", 3908, 4533, 6152;
    TSTZ OF_TIMESTAMPTZ DataType::TimestampTz, "tstz", "points in time", 3910, 4534, 6153;
    DATE OF_DATE DataType::Date, "date", "dates", 3912, 4535, 6155;
}

const BELOW: u8 = 0;
const AT: u8 = 1;
const ABOVE: u8 = 2;

/// The lower or upper bound of a range. Bounds of both kinds can be compared with each other. An exclusive lower bound
/// sorts just after its value, and an exclusive upper bound just before it.
#[derive(Clone, Debug)]
pub struct Bound {
    /// The bound's value. NULL if the range is unbounded at this end.
    pub value: Value,
    position: Vec<u8>,
}

impl Bound {
    fn new(value: Value, side: u8) -> Result<Bound> {
        let mut position = Vec::with_capacity(16);
        if !value.is_null() {
            key::encode(&value, &mut position)?;
        }
        position.push(side);
        Ok(Bound { value, position })
    }

    /// The digits of a numeric bound before and after its point, or 0 for another bound.
    pub fn digits(&self) -> usize {
        match &self.value {
            Value::Numeric(number) if number.is_finite() => {
                let whole = number.approximate_log10().ceil().max(0.0) as usize;
                whole + number.scale().max(0) as usize
            }
            _ => 0,
        }
    }

    /// Creates a lower bound from a value of the range's subtype. NULL means unbounded.
    pub fn lower(value: Value, is_inclusive: bool) -> Result<Bound> {
        match (value.is_null(), is_inclusive) {
            (true, _) => Bound::new(value, BELOW),
            (false, true) => Bound::new(value, AT),
            (false, false) => Bound::new(value, ABOVE),
        }
    }

    /// Creates the upper bound of a SQL range. `value` has the range's element type, such as `int4` for `int4range`.
    /// Pass NULL for a range without an upper limit.
    pub fn upper(value: Value, is_inclusive: bool) -> Result<Bound> {
        match (value.is_null(), is_inclusive) {
            (true, _) => Bound::new(value, ABOVE),
            (false, true) => Bound::new(value, AT),
            (false, false) => Bound::new(value, BELOW),
        }
    }

    /// Bytes that sort as the bounds do.
    pub fn position(&self) -> &[u8] {
        &self.position
    }

    pub fn is_inclusive(&self) -> bool {
        self.position.last() == Some(&AT)
    }

    fn key(&self) -> &[u8] {
        &self.position[..self.position.len() - 1]
    }

    /// Whether a range that ends at this bound is adjacent to a range that starts at `lower`, with neither a gap nor an
    /// overlap. An example is `[1,3)` and `[3,5)`.
    pub fn meets(&self, lower: &Bound) -> bool {
        !self.value.is_null()
            && self.key() == lower.key()
            && self.is_inclusive() != lower.is_inclusive()
    }

    /// The bound at the next value of a discrete subtype. `None` for other subtypes and for infinite dates.
    fn successor(&self, side: u8) -> Result<Option<Bound>> {
        let (next, code, name) = match self.value {
            Value::Int4(n) => (
                n.checked_add(1).map(Value::Int4),
                SqlState::NumericOutOfRange,
                "integer",
            ),
            Value::Int8(n) => (
                n.checked_add(1).map(Value::Int8),
                SqlState::NumericOutOfRange,
                "bigint",
            ),
            Value::Date(n) if is_finite_date(n) => (
                (n < DATE_MAX).then(|| Value::Date(n + 1)),
                SqlState::DatetimeOverflow,
                "date",
            ),
            _ => return Ok(None),
        };
        let next = next.ok_or_else(|| Failure::new(code, format!("{name} out of range")))?;
        Bound::new(next, side).map(Some)
    }
}

impl PartialEq for Bound {
    fn eq(&self, other: &Bound) -> bool {
        self.position == other.position
    }
}

impl Eq for Bound {}

impl PartialOrd for Bound {
    fn partial_cmp(&self, other: &Bound) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Bound {
    fn cmp(&self, other: &Bound) -> Ordering {
        self.position.cmp(&other.position)
    }
}

/// The two bounds of a SQL range value, such as the `int4range` `[1,5)`. It never represents the empty range.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Range {
    pub lower: Bound,
    pub upper: Bound,
}

impl Range {
    /// Creates the range between two bounds, or returns `None` if it would be empty. A range of a discrete subtype is
    /// normalised to `[a,b)`.
    ///
    /// Fails with 22000 if the lower bound's value is greater than the upper bound's, and with 54000 if a numeric bound
    /// has more than 1,000 digits.
    pub fn new(mut lower: Bound, mut upper: Bound) -> Result<Option<Range>> {
        if lower.digits().max(upper.digits()) > DIGITS_MAX {
            let message = format!("a bound of a range has more than {DIGITS_MAX} digits");
            return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
        }
        if !upper.value.is_null() && lower.key() > upper.key() {
            let message = "range lower bound must be less than or equal to range upper bound";
            return Err(Failure::new(SqlState::DataException, message));
        }
        if lower > upper {
            return Ok(None);
        }
        if !lower.is_inclusive() {
            lower = lower.successor(AT)?.unwrap_or(lower);
        }
        if upper.is_inclusive() {
            upper = upper.successor(BELOW)?.unwrap_or(upper);
        }
        Ok((lower <= upper).then_some(Range { lower, upper }))
    }
}

/// Returns the union of SQL ranges as a sorted list. Overlapping and adjacent ranges are merged: `[1,3)` and
/// `[3,5)` become `[1,5)`.
pub fn merged(mut all: Vec<Range>) -> Vec<Range> {
    all.sort_by(|a, b| {
        budget::tick();
        a.cmp(b)
    });
    all.dedup_by(|next, kept| {
        let touches = next.lower <= kept.upper || kept.upper.meets(&next.lower);
        if touches && next.upper >= kept.upper {
            std::mem::swap(&mut next.upper, &mut kept.upper);
        }
        touches
    });
    all
}

/// Returns the ranges in a range or multirange value. Fails with XX000 for a value of another type.
pub fn ranges(value: &Value) -> Result<Vec<Range>> {
    match value {
        Value::Logical(own) if let Some(kind) = Kind::of_either(own.data_type()) => {
            kind.read(own.datum().bytes())
        }
        other => Err(Cast::wrong_value(other)),
    }
}

fn datum(all: &[Range], has_scales: bool) -> Datum {
    let mut bytes = Vec::new();
    for range in all {
        bytes.push(1);
        bytes.extend(&range.lower.position);
        bytes.extend(&range.upper.position);
    }
    bytes.push(0);
    for bound in all.iter().flat_map(|range| [&range.lower, &range.upper]) {
        if let (Value::Numeric(number), true) = (&bound.value, has_scales) {
            bytes.extend((number.scale() as u16).to_le_bytes());
        }
    }
    Datum::Bytes(bytes.into())
}

impl Kind {
    /// Given either a range type or a multirange type, returns its family of related types, such as `int4`, `int4range`
    /// and `int4multirange`. `None` for other types.
    pub fn of_either(data_type: DataType) -> Option<Kind> {
        if !matches!(data_type, DataType::Logical(_)) {
            return None;
        }
        KINDS
            .iter()
            .find(|kind| kind.range == data_type || kind.multirange == data_type)
            .copied()
    }

    /// Converts `range` to a SQL value of this `Kind`'s range type, such as `int4range`. `None` gives the empty range.
    pub fn range_of(self, range: Option<Range>) -> Value {
        value(self.range, range.as_slice())
    }

    /// The union of ranges as a value of the multirange type.
    pub fn multirange_of(self, all: Vec<Range>) -> Value {
        value(self.multirange, &merged(all))
    }

    /// For output, which cannot fail: bytes that are no value are shown as an empty one.
    fn shown(self, datum: Datum<&str, &[u8]>) -> Vec<Range> {
        self.read(datum.bytes()).unwrap_or_default()
    }

    fn read(self, mut rest: &[u8]) -> Result<Vec<Range>> {
        let mut all = Vec::new();
        while rest.split_off_first() == Some(&1) {
            budget::tick();
            let (lower, upper) = (self.read_bound(&mut rest)?, self.read_bound(&mut rest)?);
            all.push(Range { lower, upper });
        }
        let mut scales = rest.as_chunks().0.iter();
        for bound in all.iter_mut().flat_map(|r| [&mut r.lower, &mut r.upper]) {
            if let Value::Numeric(number) = &mut bound.value
                && let Some(scale) = scales.next()
            {
                *number = number.round(u16::from_le_bytes(*scale).into())?;
            }
        }
        Ok(all)
    }

    fn read_bound(self, rest: &mut &[u8]) -> Result<Bound> {
        let (value, used) = match rest.first() {
            Some(&(BELOW | ABOVE)) => (Value::Null, 0),
            _ => key::decode(rest, &self.subtype)?,
        };
        match rest.split_off(..used + 1) {
            Some(position) => Ok(Bound {
                value,
                position: position.to_vec(),
            }),
            None => Err(Failure::new(SqlState::DataCorrupted, "malformed range")),
        }
    }
}

fn value(of: DataType, all: &[Range]) -> Value {
    match of {
        DataType::Logical(logical) => logical.value(datum(all, true)),
        _ => unreachable!("ranges are logical types"),
    }
}
