//! The Iceberg types in which file sets store SQL types, and their forms in Parquet and Arrow.

use std::sync::Arc;

use arrow::datatypes::{DataType as Arrow, Field, FieldRef, TimeUnit};
use nodedb_types::{DataType, Failure, Result};
use parquet::basic::{LogicalType, Repetition, TimeUnit as Unit, Type as Physical};
use parquet::schema::types::{SchemaDescriptor, Type};

/// The field id of a list's elements is that of its column plus this number. No table has so many columns.
const ELEMENT_IDS: u32 = 1_000_000;
const ELEMENT: &str = "element";

/// A primitive type of Iceberg.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Primitive {
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Decimal(u8, u8),
    Date,
    Timestamp,
    TimestampTz,
    String,
    Uuid,
    Binary,
}

/// The Iceberg type of a column.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Stored {
    pub primitive: Primitive,
    /// Whether a value is a list of `primitive`.
    pub is_list: bool,
}

impl Primitive {
    /// Returns the counterpart of a SQL type, if Iceberg has one.
    pub fn of(data_type: DataType) -> Option<Primitive> {
        Some(match data_type.unrounded() {
            DataType::Bool => Primitive::Boolean,
            DataType::Int2 | DataType::Int4 => Primitive::Int,
            DataType::Int8 => Primitive::Long,
            DataType::Float4 => Primitive::Float,
            DataType::Float8 => Primitive::Double,
            DataType::Numeric(Some((precision, scale))) => Primitive::Decimal(precision, scale),
            DataType::Date => Primitive::Date,
            DataType::Timestamp => Primitive::Timestamp,
            DataType::TimestampTz => Primitive::TimestampTz,
            DataType::Text(_) | DataType::Char(_) => Primitive::String,
            DataType::Uuid => Primitive::Uuid,
            DataType::Bytea => Primitive::Binary,
            _ => return None,
        })
    }

    /// The name in an Iceberg schema.
    pub fn name(self) -> String {
        match self {
            Primitive::Boolean => "boolean",
            Primitive::Int => "int",
            Primitive::Long => "long",
            Primitive::Float => "float",
            Primitive::Double => "double",
            Primitive::Decimal(precision, scale) => {
                return format!("decimal({precision}, {scale})");
            }
            Primitive::Date => "date",
            Primitive::Timestamp => "timestamp",
            Primitive::TimestampTz => "timestamptz",
            Primitive::String => "string",
            Primitive::Uuid => "uuid",
            Primitive::Binary => "binary",
        }
        .to_owned()
    }

    /// The inverse of [`Primitive::name`].
    fn named(name: &str) -> Option<Primitive> {
        use Primitive::*;
        if let Some(size) = name.strip_prefix("decimal(") {
            let (precision, scale) = size.strip_suffix(')')?.split_once(", ")?;
            return Some(Decimal(precision.parse().ok()?, scale.parse().ok()?));
        }
        #[rustfmt::skip]
        let plain = [Boolean, Int, Long, Float, Double, Date, Timestamp, TimestampTz, String, Uuid, Binary];
        plain.into_iter().find(|own| own.name() == name)
    }

    fn arrow(self) -> Arrow {
        match self {
            Primitive::Boolean => Arrow::Boolean,
            Primitive::Int => Arrow::Int32,
            Primitive::Long => Arrow::Int64,
            Primitive::Float => Arrow::Float32,
            Primitive::Double => Arrow::Float64,
            Primitive::Decimal(precision, scale) => Arrow::Decimal128(precision, scale as i8),
            Primitive::Date => Arrow::Date32,
            Primitive::Timestamp => Arrow::Timestamp(TimeUnit::Microsecond, None),
            Primitive::TimestampTz => Arrow::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
            Primitive::String => Arrow::Utf8,
            Primitive::Uuid => Arrow::FixedSizeBinary(16),
            Primitive::Binary => Arrow::Binary,
        }
    }

    /// The Parquet type that Appendix A of Iceberg's specification prescribes.
    fn parquet(self, name: &str, id: u32) -> parquet::errors::Result<Type> {
        let of = |physical, logical| {
            Type::primitive_type_builder(name, physical).with_logical_type(logical)
        };
        let timestamp = |is_utc| Some(LogicalType::timestamp(is_utc, Unit::MICROS));
        let builder = match self {
            Primitive::Boolean => of(Physical::BOOLEAN, None),
            Primitive::Int => of(Physical::INT32, None),
            Primitive::Long => of(Physical::INT64, None),
            Primitive::Float => of(Physical::FLOAT, None),
            Primitive::Double => of(Physical::DOUBLE, None),
            Primitive::Decimal(precision, scale) => {
                let logical = Some(LogicalType::decimal(scale.into(), precision.into()));
                let bits = 10_u128.pow(precision.into()).ilog2() + 2;
                let builder = match precision {
                    ..=9 => of(Physical::INT32, logical),
                    10..=18 => of(Physical::INT64, logical),
                    _ => of(Physical::FIXED_LEN_BYTE_ARRAY, logical)
                        .with_length(bits.div_ceil(8) as i32),
                };
                builder
                    .with_precision(precision.into())
                    .with_scale(scale.into())
            }
            Primitive::Date => of(Physical::INT32, Some(LogicalType::Date)),
            Primitive::Timestamp => of(Physical::INT64, timestamp(false)),
            Primitive::TimestampTz => of(Physical::INT64, timestamp(true)),
            Primitive::String => of(Physical::BYTE_ARRAY, Some(LogicalType::String)),
            Primitive::Uuid => {
                of(Physical::FIXED_LEN_BYTE_ARRAY, Some(LogicalType::Uuid)).with_length(16)
            }
            Primitive::Binary => of(Physical::BYTE_ARRAY, None),
        };
        let builder = builder.with_repetition(Repetition::OPTIONAL);
        builder.with_id(Some(id as i32)).build()
    }
}

impl Stored {
    pub fn of(data_type: DataType) -> Stored {
        let (primitive, is_list) = match data_type {
            DataType::Vector(_) => (Some(Primitive::Float), true),
            DataType::Array(element) => (Primitive::of(element.into()), true),
            DataType::Geometry(_) | DataType::Geography(_) => (Some(Primitive::Binary), false),
            other => (Primitive::of(other), false),
        };
        Stored {
            primitive: primitive.unwrap_or(Primitive::String),
            is_list: is_list && primitive.is_some(),
        }
    }

    /// Such as `int` or `list<string>`.
    pub fn name(self) -> String {
        if self.is_list {
            format!("list<{}>", self.primitive.name())
        } else {
            self.primitive.name()
        }
    }

    /// The inverse of [`Stored::name`].
    pub fn named(name: &str) -> Option<Stored> {
        let element = name.strip_prefix("list<").and_then(|s| s.strip_suffix('>'));
        Some(Stored {
            primitive: Primitive::named(element.unwrap_or(name))?,
            is_list: element.is_some(),
        })
    }

    /// Whether values that were stored in this type are also values of `other`. Only the precision of a decimal may grow.
    pub fn is_readable_as(self, other: Stored) -> bool {
        self.is_list == other.is_list
            && match (self.primitive, other.primitive) {
                (Primitive::Decimal(own, a), Primitive::Decimal(wider, b)) => {
                    own <= wider && a == b
                }
                (a, b) => a == b,
            }
    }

    /// The type of the arrays that go to Parquet's encoder.
    pub fn arrow(self) -> Arrow {
        if self.is_list {
            Arrow::List(element_field(self.primitive.arrow()))
        } else {
            self.primitive.arrow()
        }
    }

    fn parquet(self, name: &str, id: u32) -> parquet::errors::Result<Type> {
        if !self.is_list {
            return self.primitive.parquet(name, id);
        }
        let element = self.primitive.parquet(ELEMENT, element_id(id))?;
        let repeated = Type::group_type_builder("list")
            .with_repetition(Repetition::REPEATED)
            .with_fields(vec![Arc::new(element)]);
        Type::group_type_builder(name)
            .with_logical_type(Some(LogicalType::List))
            .with_repetition(Repetition::OPTIONAL)
            .with_id(Some(id as i32))
            .with_fields(vec![Arc::new(repeated.build()?)])
            .build()
    }
}

/// The field id of the elements of the list column with the field id `id`.
pub(crate) fn element_id(id: u32) -> u32 {
    ELEMENT_IDS + id
}

pub(super) fn element_field(of: Arrow) -> FieldRef {
    Arc::new(Field::new(ELEMENT, of, true))
}

/// The Parquet schema of columns with these names, field ids and types. Each column has one leaf.
pub(super) fn parquet_schema<'a>(
    columns: impl Iterator<Item = (&'a str, u32, Stored)>,
) -> Result<SchemaDescriptor> {
    let fields = columns.map(|(name, id, stored)| stored.parquet(name, id).map(Arc::new));
    let fields = fields.collect::<Result<_, _>>().map_err(unexpected)?;
    let root = Type::group_type_builder("table").with_fields(fields);
    Ok(SchemaDescriptor::new(Arc::new(
        root.build().map_err(unexpected)?,
    )))
}

/// An error of Arrow or Parquet. They get only valid values and verified bytes, so it is a bug.
pub(super) fn unexpected(error: impl std::fmt::Display) -> Failure {
    Failure::internal(format!("the rows of a file set: {error}"))
}
