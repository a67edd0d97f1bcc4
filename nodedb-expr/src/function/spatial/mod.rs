//! Spatial functions, with the names and meanings of PostGIS. The algorithms are in [`crate::spatial`].
//!
//! An entry is written as a closure with typed arguments ([`function`]). Its argument and result types in SQL follow
//! from those in Rust.

pub(super) mod access;
pub(super) mod cell;
pub(super) mod compute;
pub(super) mod convert;
pub(super) mod relation;

use nodedb_types::datatype::table::box2d::{self, BOX2D};
use nodedb_types::geo::bounds::Bounds;
use nodedb_types::geo::{Geometry, Shape};
use nodedb_types::value::Element;
use nodedb_types::{DataType, Result, Value};

use super::wrong_arguments;

/// A Rust type that stands for a SQL type.
trait Sql {
    const TYPE: DataType;
}

trait FromSql: Sql + Sized {
    fn read(value: &Value) -> Result<Self>;
}

trait ToSql: Sql {
    fn value(self) -> Value;
}

/// A geometry on the globe.
struct Geography(Geometry);
/// An array of geometries.
struct Geometries(Value);
/// A geometry or NULL that is encoded already.
struct Encoded(Value);
struct Jsonb(String);
struct Box2d(Bounds);

macro_rules! sql_types {
    ($($rust:ty = $sql:expr $(, from $pattern:pat => $read:expr)? $(, to $own:ident => $value:expr)?;)+) => {$(
        impl Sql for $rust {
            const TYPE: DataType = $sql;
        }
        $(impl FromSql for $rust {
            fn read(value: &Value) -> Result<Self> {
                match value {
                    $pattern => Ok($read),
                    other => Err(wrong_arguments(std::slice::from_ref(other))),
                }
            }
        })?
        $(impl ToSql for $rust {
            fn value(self) -> Value {
                let $own = self;
                $value
            }
        })?
    )+};
}

sql_types! {
    bool = DataType::Bool, from Value::Bool(b) => *b, to b => Value::Bool(b);
    i32 = DataType::Int4, from Value::Int4(n) => *n, to n => Value::Int4(n);
    i64 = DataType::Int8, to n => Value::Int8(n);
    f64 = DataType::Float8, from Value::Float8(x) => *x, to x => Value::Float8(x);
    String = DataType::Text(None), from Value::Text(s) => s.clone(), to s => Value::Text(s);
    Vec<u8> = DataType::Bytea, from Value::Bytea(b) => b.clone(), to b => Value::Bytea(b);
    Jsonb = DataType::Jsonb, from Value::Jsonb(s) => Jsonb(s.clone());
    Box2d = BOX2D, to b => box2d::value(b.0);
    Geometry = DataType::Geometry(None),
        from Value::Geometry(ewkb) => Geometry::from_ewkb(ewkb)?,
        to g => Value::Geometry(g.to_ewkb());
    Geography = DataType::Geography(None),
        from Value::Geography(ewkb) => Geography(Geometry::from_ewkb(ewkb)?),
        to g => Value::Geography(g.0.to_ewkb());
    Geometries = DataType::Array(Element::Geometry(None)),
        from array @ Value::Array(_) => Geometries(array.clone());
    Encoded = DataType::Geometry(None), to encoded => encoded.0;
}

impl<T: Sql> Sql for Option<T> {
    const TYPE: DataType = T::TYPE;
}

impl<T: ToSql> ToSql for Option<T> {
    fn value(self) -> Value {
        self.map_or(Value::Null, T::value)
    }
}

/// An entry of the function table: `function!(name, summary, |a: A, b: B| -> R { … })`. The body may use `?`.
macro_rules! function {
    ($name:literal, $summary:literal, |$($argument:ident: $of:ty),+| -> $returns:ty { $($body:tt)+ }) => {
        $crate::function::row(
            $name,
            &[$($crate::function::Argument::Is(<$of as super::Sql>::TYPE)),+],
            <$returns as super::Sql>::TYPE,
            |values| {
                let [$($argument),+] = values else {
                    return Err($crate::function::wrong_arguments(values));
                };
                $(let $argument = <$of as super::FromSql>::read($argument)?;)+
                let result: $returns = { $($body)+ };
                Ok(super::ToSql::value(result))
            },
            $summary,
        )
    };
}
use function;

/// A shape in the reference system of another.
fn like(model: &Geometry, shape: Shape) -> Result<Geometry> {
    Geometry::of_shape(shape, model.srid())
}
