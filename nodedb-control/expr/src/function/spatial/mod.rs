//! Spatial functions, with the names and meanings of PostGIS. The algorithms are in [`crate::spatial`].
//!
//! An entry is written as a closure with typed arguments ([`function`]). Its argument and result types in SQL follow
//! from those in Rust. One entry can stand for several overloads: see [`Entry`].

mod access;
mod boxes;
pub(super) mod cell;
mod compute;
mod construct;
mod convert;
mod edit;
mod library;
mod output;
mod relation;
pub(super) mod sets;

use std::sync::LazyLock;

use nodedb_types::datatype::RowType;
use nodedb_types::datatype::table::box2d::{self, BOX2D};
use nodedb_types::datatype::table::box3d::{self, BOX3D, Cuboid};
use nodedb_types::datatype::table::json::{Fragment, JSON};
use nodedb_types::geo::bounds::Bounds;
use nodedb_types::geo::{Geometry, Shape};
use nodedb_types::value::{Element, Record};
use nodedb_types::{DataType, Result, Value};

use super::{Argument, Function, GEOGRAPHY, GEOMETRY, wrong_arguments};

/// The overloads of all spatial functions and operators.
pub(super) static FUNCTIONS: LazyLock<Vec<Function>> = LazyLock::new(|| {
    let tables = [
        convert::FUNCTIONS,
        output::FUNCTIONS,
        access::FUNCTIONS,
        boxes::FUNCTIONS,
        relation::FUNCTIONS,
        compute::FUNCTIONS,
        construct::FUNCTIONS,
        edit::FUNCTIONS,
        cell::FUNCTIONS,
        library::FUNCTIONS,
    ];
    tables
        .into_iter()
        .flatten()
        .flat_map(Entry::overloads)
        .collect()
});

/// A line of a table of spatial functions.
struct Entry {
    /// The overload with all arguments. Its name may be several names, separated by blanks.
    function: Function,
    /// How many of the last arguments may be omitted.
    optional: usize,
    /// Whether each overload also exists with geographies in the place of its geometry arguments.
    takes_geography: bool,
}

impl Entry {
    const fn of(function: Function) -> Entry {
        Entry {
            function,
            optional: 0,
            takes_geography: false,
        }
    }

    const fn or_geography(mut self) -> Entry {
        self.takes_geography = true;
        self
    }

    /// Makes NULL for an optional argument mean its default.
    const fn null_is_default(mut self) -> Entry {
        self.function = self.function.sees_null();
        self
    }

    fn overloads(&'static self) -> Vec<Function> {
        let (own, mut all) = (self.function.arguments, Vec::new());
        let on_globe = |of: &Argument| if *of == GEOMETRY { GEOGRAPHY } else { *of };
        let geographies = self
            .takes_geography
            .then(|| &*own.iter().map(on_globe).collect::<Vec<_>>().leak());
        for name in self.function.name.split(' ') {
            for arguments in [own].into_iter().chain(geographies) {
                all.extend(
                    (own.len() - self.optional..=own.len()).map(|count| Function {
                        name,
                        arguments: &arguments[..count],
                        ..self.function
                    }),
                );
            }
        }
        all
    }
}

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
struct Json(String);
struct Jsonb(String);
struct Box2d(Bounds);
struct Box3d(Cuboid);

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
    i16 = DataType::Int2, to n => Value::Int2(n);
    i32 = DataType::Int4, from Value::Int4(n) => *n, to n => Value::Int4(n);
    i64 = DataType::Int8, to n => Value::Int8(n);
    f64 = DataType::Float8, from Value::Float8(x) => *x, to x => Value::Float8(x);
    String = DataType::Text(None), from Value::Text(s) => s.clone(), to s => Value::Text(s);
    Vec<u8> = DataType::Bytea, from Value::Bytea(b) => b.clone(), to b => Value::Bytea(b);
    Json = JSON, from json @ Value::Logical(_) => Json(Fragment::of(json)?.text().to_owned());
    Jsonb = DataType::Jsonb, from Value::Jsonb(s) => Jsonb(s.clone());
    Record = DataType::Record(RowType::ANY), from Value::Record(row) => row.clone();
    Box2d = BOX2D, from own @ Value::Logical(_) => Box2d(box2d::bounds(own)?), to b => box2d::value(b.0);
    Box3d = BOX3D, from own @ Value::Logical(_) => Box3d(box3d::cuboid(own)?), to b => box3d::value(b.0);
    Geometry = DataType::Geometry(None),
        from Value::Geometry(ewkb) | Value::Geography(ewkb) => Geometry::from_ewkb(ewkb)?,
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

impl<T: FromSql> FromSql for Option<T> {
    fn read(value: &Value) -> Result<Self> {
        T::read(value).map(Some)
    }
}

impl<T: ToSql> ToSql for Option<T> {
    fn value(self) -> Value {
        self.map_or(Value::Null, T::value)
    }
}

/// An [`Entry`]: `function!(names, summary, |a: A, b: B| [c: C = default] -> R { … })`. The arguments in brackets are
/// optional. The body may use `?`.
macro_rules! function {
    ($name:literal, $summary:literal, |$($argument:ident: $of:ty),*|
        $([$($optional:ident: $optional_of:ty = $default:expr),+])? -> $returns:ty { $($body:tt)+ }) => {
        super::Entry {
            function: $crate::function::row(
                $name,
                &[
                    $($crate::function::Argument::Is(<$of as super::Sql>::TYPE),)*
                    $($($crate::function::Argument::Is(<$optional_of as super::Sql>::TYPE),)+)?
                ],
                <$returns as super::Sql>::TYPE,
                |values| {
                    let _rest = &mut values.iter();
                    $(let Some($argument) = super::next::<$of>(_rest)? else {
                        return Ok(nodedb_types::Value::Null);
                    };)*
                    $($(let $optional: $optional_of = match super::next(_rest)? {
                        Some(given) => given,
                        None => $default,
                    };)+)?
                    let result: $returns = { $($body)+ };
                    Ok(super::ToSql::value(result))
                },
                $summary,
            ),
            optional: <[&str]>::len(&[$($(stringify!($optional)),+)?]),
            takes_geography: false,
        }
    };
}
use function;

/// Reads the next argument of a call, unless it is omitted or NULL.
fn next<T: FromSql>(rest: &mut std::slice::Iter<'_, Value>) -> Result<Option<T>> {
    rest.next()
        .filter(|value| !value.is_null())
        .map(T::read)
        .transpose()
}

/// A shape without Z and M, in the reference system of another.
fn like(model: &Geometry, shape: Shape) -> Result<Geometry> {
    Geometry::of_shape(shape, model.srid())
}
