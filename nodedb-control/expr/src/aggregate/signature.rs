//! Argument and result types of aggregates.

use nodedb_types::datatype::table::bit::{BIT, is_bit_string};
use nodedb_types::datatype::table::identifier::{OID, is_identifier};
use nodedb_types::datatype::table::json::JSON;
use nodedb_types::datatype::table::network::{CIDR, INET};
use nodedb_types::datatype::table::range::Kind;
use nodedb_types::{DataType, Failure, Result};

use crate::coercion::{casts_implicitly, in_array, is_integer, is_number, plain};
use crate::function::compare::{has_equality, is_ordered};
use crate::function::resolve::{ambiguous, undefined};

const TEXT: DataType = DataType::Text(None);

/// The resolved signature of an aggregate call: the types to which its arguments are cast, and its result type.
pub type Signature = (Vec<DataType>, DataType);

/// The function name and argument types of an aggregate call, before any casts are added. The call's signature is
/// resolved from them.
pub struct Given<'a> {
    pub name: &'a str,
    /// The type of each argument, or `None` for a literal or parameter of unknown type.
    pub types: &'a [Option<DataType>],
}

impl Given<'_> {
    pub(super) fn undefined(&self) -> Failure {
        undefined(self.name, self.types)
    }

    /// Returns the types of exactly `N` arguments. Fails with 42883 if the call has another number of arguments.
    pub(super) fn exactly<const N: usize>(&self) -> Result<[Option<DataType>; N]> {
        self.types.try_into().map_err(|_| self.undefined())
    }

    /// Fails with 42725 for an unknown type.
    fn known(&self, data_type: Option<DataType>) -> Result<DataType> {
        data_type.ok_or_else(|| ambiguous(self.name, self.types))
    }

    /// The type of the only argument, which must be known.
    fn single(&self) -> Result<DataType> {
        let [only] = self.exactly()?;
        self.known(only)
    }

    /// The type of the only argument; text if it is unknown.
    fn single_or_text(&self) -> Result<DataType> {
        let [only] = self.exactly()?;
        Ok(only.unwrap_or(TEXT))
    }
}

fn unary(argument: DataType, returns: DataType) -> Result<Signature> {
    Ok((vec![argument], returns))
}

pub(super) fn count_rows(given: &Given) -> Result<Signature> {
    given.exactly::<0>().map(|_| (Vec::new(), DataType::Int8))
}

pub(super) fn count(given: &Given) -> Result<Signature> {
    unary(given.single_or_text()?, DataType::Int8)
}

pub(super) fn sum(given: &Given) -> Result<Signature> {
    match given.single()? {
        DataType::Int2 | DataType::Int4 => unary(DataType::Int8, DataType::Int8),
        DataType::Int8 => unary(DataType::Int8, DataType::Numeric(Some((38, 0)))),
        of @ DataType::Numeric(Some((..=super::SUMMED_DIGITS_MAX, scale))) => {
            unary(of, DataType::Numeric(Some((38, scale))))
        }
        of @ DataType::Numeric(_) => unary(of, DataType::Numeric(None)),
        float @ (DataType::Float4 | DataType::Float8) => unary(DataType::Float8, float),
        vector if vector.is_dense_vector() => unary(vector, vector),
        t if casts_implicitly(t, DataType::Interval) => {
            unary(DataType::Interval, DataType::Interval)
        }
        _ => Err(given.undefined()),
    }
}

pub(super) fn average(given: &Given) -> Result<Signature> {
    match given.single()? {
        vector if vector.is_dense_vector() => unary(vector, vector),
        t if casts_implicitly(t, DataType::Interval) => {
            unary(DataType::Interval, DataType::Interval)
        }
        _ => statistic(given),
    }
}

/// Returns the signature of a variance or standard deviation. The result is `numeric` for integers and numerics, and
/// `double precision` for floats.
pub(super) fn statistic(given: &Given) -> Result<Signature> {
    match given.single()? {
        t if is_integer(t) => unary(DataType::Int8, DataType::Numeric(None)),
        t @ DataType::Numeric(_) => unary(t, DataType::Numeric(None)),
        DataType::Float4 | DataType::Float8 => unary(DataType::Float8, DataType::Float8),
        _ => Err(given.undefined()),
    }
}

pub(super) fn bitwise(given: &Given) -> Result<Signature> {
    match given.single()? {
        t if is_integer(t) => unary(t, t),
        t if is_bit_string(t) => unary(t, BIT),
        _ => Err(given.undefined()),
    }
}

pub(super) fn boolean(given: &Given) -> Result<Signature> {
    match given.exactly()? {
        [None | Some(DataType::Bool)] => unary(DataType::Bool, DataType::Bool),
        _ => Err(given.undefined()),
    }
}

pub(super) fn min_max(given: &Given) -> Result<Signature> {
    use DataType::{Bool, Bytea, Jsonb, Record, Uuid, Vector};
    match given.single_or_text()? {
        Bool | Uuid | Bytea | Jsonb | Record(_) | Vector(_) => Err(given.undefined()),
        DataType::Geometry(_) | DataType::Geography(_) => Err(given.undefined()),
        t if Kind::of_either(t).is_some() => Err(given.undefined()),
        CIDR => unary(INET, INET),
        DataType::Text(_) => unary(TEXT, TEXT),
        t if is_identifier(t) => unary(OID, OID),
        t if is_ordered(t) => unary(t, t),
        _ => Err(given.undefined()),
    }
}

pub(super) fn string_agg(given: &Given) -> Result<Signature> {
    let types = given.exactly::<2>()?;
    let fits = |wanted: &DataType| types.iter().flatten().all(|t| plain(*t) == *wanted);
    let found = [TEXT, DataType::Bytea].into_iter().find(fits);
    found
        .map(|t| (vec![t, t], t))
        .ok_or_else(|| given.undefined())
}

pub(super) fn array_agg(given: &Given) -> Result<Signature> {
    let element = in_array(given.single_or_text()?);
    unary(element, crate::type_name::array_type(element)?)
}

/// Returns the signature of an aggregate over ranges or multiranges. With `is_union` the result is always a multirange, and
/// otherwise it has the argument's type.
pub(super) fn ranges(given: &Given, is_union: bool) -> Result<Signature> {
    let of = given.single()?;
    let kind = Kind::of_either(of).ok_or_else(|| given.undefined())?;
    unary(of, if is_union { kind.multirange } else { of })
}

pub(super) fn jsonb_agg(given: &Given) -> Result<Signature> {
    unary(given.single_or_text()?, DataType::Jsonb)
}

pub(super) fn json_agg(given: &Given) -> Result<Signature> {
    unary(given.single_or_text()?, JSON)
}

pub(super) fn jsonb_object_agg(given: &Given) -> Result<Signature> {
    let types = given.exactly::<2>()?.map(|given| given.unwrap_or(TEXT));
    Ok((types.to_vec(), DataType::Jsonb))
}

pub(super) fn json_object_agg(given: &Given) -> Result<Signature> {
    jsonb_object_agg(given).map(|(types, _)| (types, JSON))
}

/// Returns the signature of `first` and `last`, which take a value of any type and a sort key.
pub(super) fn first_last(given: &Given) -> Result<Signature> {
    let [value, time] = given.exactly()?;
    let (value, time) = (value.unwrap_or(TEXT), given.known(time)?);
    if is_ordered(time) {
        Ok((vec![value, time], value))
    } else {
        Err(given.undefined())
    }
}

/// Returns the signature of a counter aggregate, which takes a counter's reading and the time of that reading.
pub(super) fn counter(given: &Given) -> Result<Signature> {
    let [value, time] = given.exactly()?;
    let time = match given.known(time)? {
        DataType::Date | DataType::Timestamp => DataType::Timestamp,
        DataType::TimestampTz => DataType::TimestampTz,
        _ => return Err(given.undefined()),
    };
    if is_number(given.known(value)?) {
        Ok((vec![DataType::Float8, time], DataType::Float8))
    } else {
        Err(given.undefined())
    }
}

pub(super) fn percentile_sketch(given: &Given) -> Result<Signature> {
    if is_number(given.single()?) {
        unary(DataType::Float8, DataType::Bytea)
    } else {
        Err(given.undefined())
    }
}

pub(super) fn distinct_sketch(given: &Given, returns: DataType) -> Result<Signature> {
    match given.single_or_text()? {
        t if has_equality(t) && !matches!(t, DataType::Vector(_)) => unary(t, returns),
        _ => Err(given.undefined()),
    }
}

pub(super) fn rollup(given: &Given) -> Result<Signature> {
    match given.single()? {
        DataType::Bytea => unary(DataType::Bytea, DataType::Bytea),
        _ => Err(given.undefined()),
    }
}
