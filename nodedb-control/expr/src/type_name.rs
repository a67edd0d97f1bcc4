//! The built-in types that declarations and casts name.

pub mod absent;

use nodedb_sql::name::ident;
use nodedb_types::datatype::IntervalFields;
use nodedb_types::datatype::table::identifier::REGCLASS;
use nodedb_types::datatype::table::string::VARCHAR;
use nodedb_types::datatype::table::{bit, json, time, timetz, tsquery, tsvector};
use nodedb_types::datatype::{Declared, PRECISION_MAX};
use nodedb_types::geo::{SRID_MAX, SRID_WGS84, Subtype};
use nodedb_types::value::Element;
use nodedb_types::{DataType, Failure, Result, SqlState, limits};
use sqlparser::ast;

use crate::name::{INFORMATION_SCHEMA, schema_and_name};

/// Returns the array type for an element type. An array type is returned unchanged. Fails with 0A000 if arrays of the type
/// are not supported.
pub fn array_type(element: DataType) -> Result<DataType> {
    match (Element::of(element), element) {
        (Some(element), _) => Ok(DataType::Array(element)),
        (None, DataType::Array(_)) => Ok(element),
        (None, _) => {
            let message = format!("an array of type {}", element.plain_name());
            Err(Failure::unsupported(message))
        }
    }
}

/// Applies a declared precision to a date or time type. A precision above the maximum is reduced to the maximum.
pub fn with_precision(of: DataType, digits: Option<u64>) -> DataType {
    let digits = digits.map(|digits| digits.min(PRECISION_MAX.into()) as u8);
    digits.and_then(|n| of.with_precision(n)).unwrap_or(of)
}

/// Returns the interval type with these fields. Fails with 42601 if they are no valid range.
pub fn interval_type(fields: IntervalFields, digits: Option<u64>) -> Result<DataType> {
    let digits = digits.map(|digits| digits.min(PRECISION_MAX.into()) as u8);
    DataType::interval_of(fields, digits).ok_or_else(|| {
        let message = format!(
            "syntax error at or near \"{}\"",
            fields.1.name().to_uppercase()
        );
        Failure::new(SqlState::SyntaxError, message)
    })
}

fn interval_fields(written: ast::IntervalFields) -> IntervalFields {
    use ast::IntervalFields as Written;
    use nodedb_types::datatype::IntervalField::{Day, Hour, Minute, Month, Second, Year};
    let (first, last) = match written {
        Written::Year => (Year, Year),
        Written::Month => (Month, Month),
        Written::Day => (Day, Day),
        Written::Hour => (Hour, Hour),
        Written::Minute => (Minute, Minute),
        Written::Second => (Second, Second),
        Written::YearToMonth => (Year, Month),
        Written::DayToHour => (Day, Hour),
        Written::DayToMinute => (Day, Minute),
        Written::DayToSecond => (Day, Second),
        Written::HourToMinute => (Hour, Minute),
        Written::HourToSecond => (Hour, Second),
        Written::MinuteToSecond => (Minute, Second),
    };
    IntervalFields(first, last)
}

/// Resolves the built-in type that a declaration or cast names. Fails with 42704 for an unknown name, and with 0A000 for a
/// known type that is not supported.
pub fn data_type(declared: &ast::DataType) -> Result<DataType> {
    use ast::{DataType as T, TimezoneInfo as Zone};
    Ok(match declared {
        T::Bool | T::Boolean => DataType::Bool,
        T::SmallInt(None) | T::Int2(None) => DataType::Int2,
        T::Int(None) | T::Integer(None) | T::Int4(None) => DataType::Int4,
        T::BigInt(None) | T::Int8(None) => DataType::Int8,
        T::Real | T::Float4 => DataType::Float4,
        T::DoublePrecision | T::Float8 | T::Double(_) => DataType::Float8,
        T::Float(ast::ExactNumberInfo::Precision(0 | 54..)) => {
            let message = "precision for type float must be between 1 and 53 bits";
            return Err(Failure::new(SqlState::InvalidParameterValue, message));
        }
        T::Float(ast::ExactNumberInfo::Precision(bits)) if *bits <= 24 => DataType::Float4,
        T::Float(_) => DataType::Float8,
        T::Numeric(size) | T::Decimal(size) | T::Dec(size) => numeric(size)?,
        T::Text => DataType::Text(None),
        T::Varchar(length) | T::CharacterVarying(length) | T::CharVarying(length) => {
            characters(length.as_ref())?.map_or(VARCHAR, |n| DataType::Text(Some(n)))
        }
        T::Char(length) | T::Character(length) => {
            DataType::Char(characters(length.as_ref())?.unwrap_or(1))
        }
        T::Bit(length) => with_length(bit::BIT, length.unwrap_or(1).into())?,
        T::BitVarying(None) | T::VarBit(None) => bit::VARBIT,
        T::BitVarying(Some(length)) | T::VarBit(Some(length)) => {
            with_length(bit::VARBIT, (*length).into())?
        }
        T::Bytea => DataType::Bytea,
        T::Uuid => DataType::Uuid,
        T::Date => DataType::Date,
        T::Time(digits, Zone::None | Zone::WithoutTimeZone) => with_precision(time::TIME, *digits),
        T::Time(digits, _) => with_precision(timetz::TIMETZ, *digits),
        T::Timestamp(digits, Zone::None | Zone::WithoutTimeZone) => {
            with_precision(DataType::Timestamp, *digits)
        }
        T::Timestamp(digits, _) => with_precision(DataType::TimestampTz, *digits),
        T::Interval {
            fields: None,
            precision,
        } => with_precision(DataType::Interval, *precision),
        T::Interval {
            fields: Some(fields),
            precision,
        } => interval_type(interval_fields(*fields), *precision)?,
        T::JSON => json::JSON,
        T::JSONB => DataType::Jsonb,
        T::TsVector => tsvector::TSVECTOR,
        T::TsQuery => tsquery::TSQUERY,
        T::GeometricType(_)
            if let Some(of) =
                DataType::from_spelling(&declared.to_string().to_ascii_lowercase()) =>
        {
            of
        }
        T::Regclass => REGCLASS,
        T::Trigger => nodedb_types::datatype::table::pseudo::TRIGGER,
        T::Array(ast::ArrayElemTypeDef::SquareBracket(element, _)) => {
            crate::type_name::array_type(match data_type(element)? {
                DataType::Rounded(of, PRECISION_MAX) => of.data_type(),
                DataType::Rounded(..) | DataType::WideNumeric(..) => {
                    return Err(Failure::unsupported(format!("the type {declared}")));
                }
                element => element,
            })?
        }
        _ if let Some(domain) = standard_domain(declared) => domain.data_type,
        T::Custom(name, modifiers) => {
            return custom(name, &Vec::from_iter(modifiers.iter().map(modifier)));
        }
        other => return Err(Failure::unsupported(format!("the type {other}"))),
    })
}

/// `NUMERIC(p, s)`. 22023 if the precision or the scale is out of range.
fn numeric(size: &ast::ExactNumberInfo) -> Result<DataType> {
    let (precision, scale) = match size {
        ast::ExactNumberInfo::None => return Ok(DataType::Numeric(None)),
        ast::ExactNumberInfo::Precision(precision) => (*precision, 0),
        ast::ExactNumberInfo::PrecisionAndScale(precision, scale) => (*precision, *scale),
    };
    DataType::numeric(precision.try_into().unwrap_or(0), scale).ok_or_else(|| {
        let max = limits::NUMERIC_PRECISION_MAX;
        let message = if (1..=max.into()).contains(&precision) {
            format!("NUMERIC scale {scale} must be between -{max} and {max}")
        } else {
            format!("NUMERIC precision {precision} must be between 1 and {max}")
        };
        Failure::new(SqlState::InvalidParameterValue, message)
    })
}

pub(crate) fn characters(length: Option<&ast::CharacterLength>) -> Result<Option<u32>> {
    match length {
        None | Some(ast::CharacterLength::Max) => Ok(None),
        Some(ast::CharacterLength::IntegerLength { length, .. }) => u32::try_from(*length)
            .ok()
            .filter(|n| (1..=limits::CHARACTERS_MAX).contains(n))
            .map(Some)
            .ok_or_else(|| {
                Failure::new(
                    SqlState::InvalidParameterValue,
                    "length for type varchar must be between 1 and 10485760",
                )
            }),
    }
}

/// The text of a type modifier. A string loses its quotes.
fn modifier(written: &ast::TypeModifier) -> String {
    match written {
        ast::TypeModifier::Identifier(name) => name.to_string(),
        ast::TypeModifier::Number(text, _) | ast::TypeModifier::String(text) => text.clone(),
    }
}

fn custom(name: &ast::ObjectName, modifiers: &[String]) -> Result<DataType> {
    let (_, name, _) = schema_and_name(name)?;
    Ok(match (name.as_str(), modifiers) {
        (name @ ("vector" | "halfvec" | "sparsevec" | "bit" | "varbit"), [length, more @ ..]) => {
            let of = DataType::from_spelling(name).filter(|_| more.is_empty());
            let of = of.ok_or_else(|| bad_modifier(name))?;
            with_length(of, length.parse().map_err(|_| bad_modifier(name))?)?
        }
        ("geometry", modifiers) => shape(modifiers, false)?,
        ("geography", modifiers) => shape(modifiers, true)?,
        ("varchar", [length]) => {
            let length = length.parse().map_err(|_| bad_modifier("varchar"))?;
            let length = ast::CharacterLength::IntegerLength { length, unit: None };
            DataType::Text(characters(Some(&length))?)
        }
        ("numeric", [precision, scale @ ..]) if scale.len() <= 1 => {
            let precision = precision.parse().map_err(|_| bad_modifier("numeric"))?;
            let scale = scale.first().map_or(Ok(0), |scale| scale.parse());
            let scale = scale.map_err(|_| bad_modifier("numeric"))?;
            numeric(&ast::ExactNumberInfo::PrecisionAndScale(precision, scale))?
        }
        ("nchar", []) => DataType::Char(1),
        ("nchar" | "bpchar", [length]) => {
            let length = length.parse().map_err(|_| bad_modifier("character"))?;
            let length = ast::CharacterLength::IntegerLength { length, unit: None };
            DataType::Char(characters(Some(&length))?.unwrap_or(1))
        }
        (name @ ("time" | "timetz" | "timestamp" | "timestamptz" | "interval"), [digits]) => {
            let digits = digits.parse().map_err(|_| bad_modifier(name))?;
            let of = DataType::from_spelling(name).ok_or_else(|| bad_modifier(name))?;
            with_precision(of, Some(digits))
        }
        (name, _) if absent::named(name).is_some() => {
            return Err(Failure::unsupported(format!("the type {name}")));
        }
        (name, [])
            if let Some(element) = name.strip_prefix('_')
                && let Ok(element) = custom(&ident(element).into(), &[])
                && !matches!(element, DataType::Array(_)) =>
        {
            crate::type_name::array_type(element)?
        }
        (name, modifiers) => match DataType::from_spelling(name) {
            // The catalog's spellings of modifiers and arrays are not SQL.
            Some(data_type) if modifiers.is_empty() && !name.contains(['(', '[']) => data_type,
            _ => {
                return Err(Failure::new(
                    SqlState::UndefinedObject,
                    format!("type \"{name}\" does not exist"),
                ));
            }
        },
    })
}

/// A type of vectors or bit strings with its length. 22023 if it is out of range.
fn with_length(of: DataType, length: i128) -> Result<DataType> {
    let sized = u32::try_from(length).ok().and_then(|n| of.with_length(n));
    sized.ok_or_else(|| {
        let what = if bit::is_bit_string(of) {
            "length"
        } else {
            "dimensions"
        };
        let bound = match of.length_max() {
            Some(max) if length > 0 => format!("cannot exceed {max}"),
            _ => "must be at least 1".to_owned(),
        };
        let message = format!("{what} for type {} {bound}", of.catalog_name());
        Failure::new(SqlState::InvalidParameterValue, message)
    })
}

fn bad_modifier(name: &str) -> Failure {
    Failure::new(
        SqlState::InvalidParameterValue,
        format!("invalid type modifier of {name}"),
    )
}

fn shape(modifiers: &[String], geography: bool) -> Result<DataType> {
    let (name, srid) = match modifiers {
        [] => ("geometry", "0"),
        [kind] => (kind.as_str(), "0"),
        [kind, srid] => (kind.as_str(), srid.as_str()),
        _ => return Err(bad_modifier("geometry")),
    };
    // A negative SRID means unknown. The parser has kept the quotes of the modifiers.
    let srid = srid
        .trim_matches('\'')
        .parse::<i32>()
        .ok()
        .filter(|n| *n <= SRID_MAX);
    let srid = srid.ok_or_else(|| bad_modifier("geometry"))?.max(0);
    let name = name.trim_matches(['\'', '"']);
    let Some((kind, dimensions)) = Subtype::parse_name(name) else {
        let upper = name.to_ascii_uppercase();
        if nodedb_types::geo::wkt::is_unsupported_kind(&upper) {
            return Err(Failure::unsupported(format!("a geometry of type {upper}")));
        }
        let message = format!("invalid geometry type modifier: {name}");
        return Err(Failure::new(SqlState::InvalidParameterValue, message));
    };
    match (geography, srid) {
        (false, _) => Ok(DataType::Geometry(Subtype::new(kind, dimensions, srid))),
        (true, _) if modifiers.is_empty() => Ok(DataType::Geography(None)),
        (true, 0 | SRID_WGS84) => Ok(DataType::Geography(Subtype::new(
            kind, dimensions, SRID_WGS84,
        ))),
        (true, _) => Err(Failure::unsupported(format!("SRID {srid} of a geography"))
            .with_hint("Geographies are in SRID 4326.")),
    }
}

/// Returns the domain of `information_schema` that a type name means, if it means one.
pub fn standard_domain(declared: &ast::DataType) -> Option<Declared> {
    let ast::DataType::Custom(name, _) = declared else {
        return None;
    };
    match schema_and_name(name).ok()? {
        (Some(schema), name, _) if schema == INFORMATION_SCHEMA => Declared::standard(&name),
        _ => None,
    }
}
