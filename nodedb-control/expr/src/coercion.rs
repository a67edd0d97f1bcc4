//! PostgreSQL's rules about which types go together: categories, implicit casts, the common type
//! of a comparison and of the branches of CASE, UNION and VALUES.
//!
//! Numbers of known scale keep it (`numeric(p, s)` inside the engine), so that sums and products
//! print the digits that PostgreSQL prints.

use nodedb_types::datatype::table::bit::{BIT, VARBIT, is_bit_string};
use nodedb_types::datatype::table::geometric::{BOX, CIRCLE, LSEG, PATH, POINT, POLYGON};
use nodedb_types::datatype::table::hstore::HSTORE;
use nodedb_types::datatype::table::identifier::{OID, REGCLASS, is_identifier};
use nodedb_types::datatype::table::json::JSON;
use nodedb_types::datatype::table::numbers;
use nodedb_types::datatype::table::sparsevec::SPARSEVEC;
use nodedb_types::datatype::table::string::{NAME, VARCHAR};
use nodedb_types::datatype::{Cast, RowType};
use nodedb_types::value::Element;
use nodedb_types::{DataType, Failure, Result, SqlState};

/// Returns the type that decides which casts and overloads apply. It has no modifier, and it is `text` for all string types.
pub fn plain(data_type: DataType) -> DataType {
    match data_type {
        DataType::Numeric(_) => DataType::Numeric(None),
        DataType::Text(_) | DataType::Char(_) | DataType::BPCHAR => DataType::Text(None),
        DataType::Vector(_) | DataType::Logical(_) => data_type.without_length(),
        DataType::Geometry(_) => DataType::Geometry(None),
        DataType::Geography(_) => DataType::Geography(None),
        DataType::Array(element) => DataType::Array(match element {
            Element::Numeric(_) => Element::Numeric(None),
            Element::Text(_) | Element::Char(_) => Element::Text(None),
            Element::Vector(_) | Element::Logical(_) => {
                Element::of(plain(element.into())).unwrap_or(element)
            }
            Element::Geometry(_) => Element::Geometry(None),
            Element::Geography(_) => Element::Geography(None),
            other => other,
        }),
        other => other.unrounded(),
    }
}

/// Returns the type to cast to in order to read a value for a column of the type `of`. It keeps all that decides how a
/// literal is read, such as the fields of an interval. It has no length, because a cast cuts what an assignment refuses.
pub fn uncut(of: DataType) -> DataType {
    match of.element_or_self() {
        DataType::BPCHAR | DataType::Rounded(..) => of,
        _ => plain(of),
    }
}

/// Whether the values of `of` are values of [`plain`]`(of)` as they are. A `bpchar` must lose its trailing blanks first.
pub fn passes_as_plain(of: DataType) -> bool {
    of.element_or_self() != DataType::BPCHAR
}

/// Returns the type that values have as the elements of a new array. Only `char(n)` keeps its modifier, because its blanks
/// depend on it.
pub fn in_array(data_type: DataType) -> DataType {
    match data_type.element_or_self() {
        DataType::Char(_) => data_type,
        _ => data_type.without_modifier(),
    }
}

pub fn is_number(data_type: DataType) -> bool {
    number_rank(data_type).is_some()
}

pub fn is_integer(data_type: DataType) -> bool {
    matches!(data_type, DataType::Int2 | DataType::Int4 | DataType::Int8)
}

/// Numbers in the order in which each converts implicitly to those behind it.
fn number_rank(data_type: DataType) -> Option<u8> {
    Some(match data_type {
        DataType::Int2 => 0,
        DataType::Int4 => 1,
        DataType::Int8 => 2,
        DataType::Numeric(_) => 3,
        DataType::Float4 => 4,
        DataType::Float8 => 5,
        _ => return None,
    })
}

fn time_rank(data_type: DataType) -> Option<u8> {
    Some(match data_type {
        DataType::Date => 0,
        DataType::Timestamp => 1,
        DataType::TimestampTz => 2,
        _ => return None,
    })
}

/// Whether there is an implicit cast from `from` to `to`.
pub fn casts_implicitly(from: DataType, to: DataType) -> bool {
    let (from, to) = (plain(from), plain(to));
    if from == to {
        return true;
    }
    if let (Some(a), Some(b)) = (number_rank(from), number_rank(to)) {
        return a <= b;
    }
    if let (Some(a), Some(b)) = (time_rank(from), time_rank(to)) {
        return a <= b;
    }
    if let (DataType::Array(from), DataType::Array(to)) = (as_array(from), to) {
        return casts_implicitly(from.into(), to.into());
    }
    // Functions of the catalog take an OID as a bigint.
    if is_identifier(from) && (is_identifier(to) || to == DataType::Int8)
        || is_integer(from) && is_identifier(to)
        || (from, to) == (DataType::Text(None), REGCLASS)
    {
        return true;
    }
    if let (DataType::Record(from), DataType::Record(to)) = (from, to) {
        // A table's row type has another version after ALTER TABLE.
        return from.is_anonymous() || to.is_anonymous() || from.oid() == to.oid();
    }
    matches!((from, to), (DataType::Geometry(_), DataType::Geography(_)))
        || Cast::find(from, to).is_some_and(|cast| cast.is_implicit)
}

/// Returns the array type that an `int2vector` or an `oidvector` stands for. Other types are unchanged.
fn as_array(data_type: DataType) -> DataType {
    numbers::array_type(data_type).unwrap_or(data_type)
}

/// Whether a cast between integer, numeric or text types preserves every value. Such a cast is cheap and cannot fail.
pub fn is_lossless(from: DataType, to: DataType) -> bool {
    use DataType::{Char, Int2, Int4, Int8, Text};
    matches!(
        (from, to),
        (Int2, Int4) | (Int2 | Int4, Int8) | (Text(_) | Char(_), Text(None) | VARCHAR)
    ) || is_widening(from, to)
}

/// Returns the letter of a type's category, as in PostgreSQL's `pg_type.typcategory`. For example, arrays have `A`.
pub fn category(data_type: DataType) -> &'static str {
    match data_type {
        DataType::Array(_) => "A",
        other => other.definition().category,
    }
}

/// Whether this is a preferred type of its category in PostgreSQL. Overload resolution favours such types.
pub fn is_preferred(data_type: DataType) -> bool {
    !matches!(data_type, DataType::Array(_)) && data_type.definition().is_preferred
}

/// `record` for two row types, and `record[]` for two arrays of rows. It takes the values of both as they are.
fn any_rows(left: DataType, right: DataType) -> Option<DataType> {
    match (left, right) {
        (DataType::Record(_), DataType::Record(_)) => Some(DataType::Record(RowType::ANY)),
        (DataType::Array(Element::Record(_)), DataType::Array(Element::Record(_))) => {
            Some(DataType::Array(Element::Record(RowType::ANY)))
        }
        _ => None,
    }
}

/// Returns the type to which both operands are cast when a `left` value is compared with a `right` value. `None` if the
/// two types cannot be compared.
pub fn comparison_type(left: DataType, right: DataType) -> Option<DataType> {
    if left == right {
        return Some(left);
    }
    if let Some(any) = any_rows(left, right) {
        return Some(any);
    }
    if let (Some(a), Some(b)) = (number_rank(left), number_rank(right)) {
        return Some(if a.max(b) >= 4 {
            DataType::Float8
        } else if is_integer(left) && is_integer(right) {
            if a > b { left } else { right }
        } else {
            exact_type(left, right)
        });
    }
    if let (Some(a), Some(b)) = (time_rank(left), time_rank(right)) {
        return Some(if a > b { left } else { right });
    }
    match (is_identifier(left), is_identifier(right)) {
        (true, true) => return Some(OID),
        (true, false) if is_integer(right) => return Some(left),
        (false, true) if is_integer(left) => return Some(right),
        _ => {}
    }
    if is_bit_string(left) && is_bit_string(right) && plain(left) != plain(right) {
        return Some(VARBIT);
    }
    (plain(left) == plain(right) || casts_implicitly(left, right))
        .then(|| plain(right))
        .or_else(|| casts_implicitly(right, left).then(|| plain(left)))
}

/// Returns the precision and scale of a numeric type, or those needed for every value of an integer type. `None` for other
/// types and for a `numeric` without a precision.
pub(crate) fn digits(data_type: DataType) -> Option<(u8, u8)> {
    match data_type {
        DataType::Int2 => Some((5, 0)),
        DataType::Int4 => Some((10, 0)),
        DataType::Int8 => Some((19, 0)),
        DataType::Numeric(size) => size,
        _ => None,
    }
}

/// Returns a numeric type that holds every value of both types exactly.
pub fn exact_type(left: DataType, right: DataType) -> DataType {
    match (digits(left), digits(right)) {
        (Some((p1, s1)), Some((p2, s2))) => {
            let scale = s1.max(s2);
            let whole = (p1 - s1).max(p2 - s2);
            if whole + scale <= 38 {
                DataType::Numeric(Some((whole + scale, scale)))
            } else {
                DataType::Numeric(None)
            }
        }
        _ => DataType::Numeric(None),
    }
}

/// Returns the common type of the branches of a construct such as `CASE`, `COALESCE`, `UNION` or `VALUES`. `what` names
/// the construct in the error message.
///
/// In `types`, `None` stands for a literal of unknown type. If all types are unknown, the result is `text`.
pub fn common_type(
    what: &str,
    types: impl IntoIterator<Item = Option<DataType>>,
) -> Result<DataType> {
    let unifies = |from, to| category(from) == category(to) && casts_implicitly(from, to);
    let mut common: Option<DataType> = None;
    for data_type in types.into_iter().flatten() {
        common = Some(match common {
            None => data_type,
            Some(have) if have == data_type => have,
            Some(have) if plain(have) == plain(data_type) => common_kind(have, data_type),
            Some(have) if is_integer(have) && is_identifier(data_type) => data_type,
            Some(have)
                if let Some(any) = any_rows(have, data_type)
                    && unifies(data_type, have) =>
            {
                let mut named = [have, data_type].into_iter().filter(|of| !of.is_pseudo());
                named.next().unwrap_or(any)
            }
            Some(have) if unifies(data_type, have) => plain(have),
            Some(have) if unifies(have, data_type) => plain(data_type),
            Some(have) => {
                return Err(Failure::new(
                    SqlState::DatatypeMismatch,
                    format!(
                        "{what} types {} and {} cannot be matched",
                        have.plain_name(),
                        data_type.plain_name()
                    ),
                ));
            }
        });
    }
    Ok(common.unwrap_or(DataType::Text(None)))
}

/// Returns the common type of two types that differ only in their modifiers, or that are both string types. As in
/// PostgreSQL, the first one wins, unless only the second can be converted to it implicitly.
fn common_kind(first: DataType, second: DataType) -> DataType {
    let second = second.element_or_self().without_modifier();
    first
        .without_modifier()
        .map_element(|first| match (first, second) {
            _ if first == second => first,
            (VARCHAR | DataType::BPCHAR, NAME) => NAME,
            (VARCHAR | NAME | DataType::BPCHAR, _) => first,
            _ => plain(first),
        })
}

/// Whether this is a cast of `hstore` or of a geometric type that is only explicit. A function computes it.
pub(crate) fn casts_by_function(from: DataType, to: DataType) -> bool {
    matches!(
        (from, to),
        (HSTORE, JSON | DataType::Jsonb)
            | (DataType::Array(Element::Text(_) | Element::Char(_)), HSTORE)
            | (LSEG, POINT)
            | (BOX, POINT | LSEG | CIRCLE)
            | (POLYGON, POINT | BOX | CIRCLE)
            | (CIRCLE, POINT | BOX | POLYGON)
            | (POINT | PATH | POLYGON, DataType::Geometry(_))
            | (DataType::Geometry(_), POINT | BOX | PATH | POLYGON)
    )
}

/// Whether an explicit `CAST` can convert a value of the type `from` to the type `to`.
pub fn casts_explicitly(from: DataType, to: DataType) -> bool {
    let (from, to) = (plain(from), plain(to));
    let text = DataType::Text(None);
    if from == to || from == text || casts_on_assignment(from, to) || casts_by_function(from, to) {
        return true;
    }
    if let (DataType::Array(from), DataType::Array(to)) = (as_array(from), to) {
        return casts_explicitly(from.into(), to.into());
    }
    matches!(
        (from, to),
        (DataType::Bool, DataType::Int4)
            | (DataType::Int4, DataType::Bool)
            | (DataType::Int4 | DataType::Int8, BIT)
            | (BIT, DataType::Int4 | DataType::Int8)
            | (DataType::Geography(_), DataType::Geometry(_))
            | (DataType::Geometry(_), JSON | DataType::Jsonb)
    ) || (from == DataType::Jsonb && (is_number(to) || to == DataType::Bool))
}

/// Whether a value of the type `from` is cast automatically when it is assigned to a column of the type `to`.
pub fn casts_on_assignment(from: DataType, to: DataType) -> bool {
    let (from, to) = (plain(from), plain(to));
    if let (DataType::Array(from), DataType::Array(to)) = (as_array(from), to) {
        return casts_on_assignment(from.into(), to.into());
    }
    match (from, to) {
        (DataType::Array(element), _) if is_vector(to) => return is_number(element.into()),
        (_, DataType::Array(Element::Float4)) if from.is_dense_vector() => return true,
        _ => {}
    }
    casts_implicitly(from, to)
        || (is_number(from) && is_number(to))
        || (time_rank(from).is_some() && time_rank(to).is_some())
        || is_spatial_conversion(from, to)
        || to == DataType::Text(None)
        || (is_identifier(from) && to == DataType::Int4)
        || Cast::find(from, to).is_some()
}

/// Whether the cast reads a shape from text or bytes, or writes one as bytes. PostGIS makes these casts implicit. Here they
/// apply to assignments and to the arguments of spatial functions, so that they change no other overload resolution.
pub(crate) fn is_spatial_conversion(from: DataType, to: DataType) -> bool {
    use DataType::{Bytea, Geography, Geometry, Text};
    matches!(
        (from, to),
        (Text(_), Geometry(_))
            | (Bytea, Geometry(_) | Geography(_))
            | (Geometry(_) | Geography(_), Bytea)
    )
}

/// Whether the type is `vector`, `halfvec` or `sparsevec`.
pub(crate) fn is_vector(data_type: DataType) -> bool {
    data_type.is_dense_vector() || data_type.without_length() == SPARSEVEC
}

/// Whether the numeric type `to` can hold every value of the integer or numeric type `from`.
pub(crate) fn is_widening(from: DataType, to: DataType) -> bool {
    match (digits(from), to) {
        (Some((all, scale)), DataType::Numeric(Some((to_all, to_scale)))) => {
            scale <= to_scale && all + to_scale <= to_all + scale
        }
        _ => false,
    }
}
