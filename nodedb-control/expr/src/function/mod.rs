//! Every function and operator of the SQL surface: a line each in the table of its file.
//!
//! A line gives name, argument types, result, kernel and summary. The binder picks among lines of
//! one name as PostgreSQL picks among overloads ([`resolve`]); the reference documentation is
//! generated from the same table ([`reference`]). Operators are functions named by their symbol.
//! What needs the binder (aggregates, windows, `text_match`, catalog lookups) is resolved there.

pub mod absent;
mod accumulate;
mod advisory;
pub(crate) mod arithmetic;
pub mod array;
pub mod auth;
pub mod bit;
pub mod byte_count;
pub mod byte_order;
mod bytes;
pub mod cast;
pub mod catalog;
pub mod caught;
mod chunk;
mod citext;
pub mod clause;
pub mod collation;
pub mod compare;
pub mod convert;
mod crypto;
pub mod datetime;
pub(crate) mod decimal;
pub mod document;
pub mod extreme;
mod fuzzy;
pub mod geometric;
pub mod hash;
pub mod highlight;
pub mod history;
pub mod hstore;
pub mod interval;
pub mod introspection;
mod json;
mod json_edit;
mod json_lookup;
pub mod json_part;
pub mod json_text;
mod jsonpath;
mod ltree;
pub mod mask;
pub mod math;
mod monitoring;
mod network;
mod normal;
pub mod notification;
mod null;
mod number_template;
pub mod operator_function;
mod patch;
pub mod path;
mod pattern;
pub mod populate;
mod posix;
pub mod power;
mod privilege;
mod quote;
pub mod range;
pub mod record;
mod regexp;
pub mod registry;
pub mod relative_time;
pub mod resolve;

pub mod search;
mod sequence;
mod server;
pub mod set;
mod sketch;
mod spatial;
mod string;
pub mod subscript;
mod system;
mod template;
pub mod text_index;
pub mod text_search;
pub mod tile;
mod time;
pub mod time_bucket;
mod transaction;
mod trigonometry;
pub mod trigram;
mod typed;
pub mod user_type;
mod uuid;
pub mod vector;
pub mod zone;

pub use json::{jsonb_of, key_of};
pub use zone::add_in;

use std::collections::HashMap;
use std::sync::LazyLock;

use arrow::array::ArrayRef;
use nodedb_types::datatype::table::{counter, identifier};
use nodedb_types::{DataType, Failure, Result, RoleId, Value};

use crate::batch::Evaluated;
use crate::catalog::environment::Environment;
use crate::catalog::lookup::CatalogLookup;
use crate::catalog::{AdvisoryLocks, Notifications, Sequences, Sessions};
use crate::volatility::Volatility;
use json_edit::equality_key;

/// The type that a function requires of an argument.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Argument {
    /// The argument has this type, or is implicitly cast to it.
    Is(DataType),
    /// The argument may have any type.
    Any,
    /// All `Same` arguments of a call are cast to their common type.
    Same,
    /// The argument may be any array. All `Array` and `Element` arguments of one call get the same element type, as in
    /// `array_append(array, element)`.
    Array,
    /// The argument has the element type of the call's array arguments, like `x` in `array_append(array, x)`.
    Element,
    /// The argument may be any range type. All range, multirange and bound arguments of one call must have the same element
    /// type, such as `integer` for `int4range`.
    Range,
    Multirange,
    /// The argument is a single value of a range's element type, such as the `5` in `int4range(1, 9) @> 5`.
    Bound,
}

/// How the return type of a built-in function is determined: it is either fixed or derived from the argument types.
#[derive(Clone, Copy)]
pub enum Returns {
    Is(DataType),
    /// The return type is the common type to which the function's [`Argument::Same`] arguments are cast.
    Same,
    /// The result type is computed from the argument types by this function.
    Of(fn(&[DataType]) -> DataType),
}

type ArrayKernel = fn(&[Evaluated], usize, &DataType) -> Result<ArrayRef>;

/// Computes the usual cases of a row kernel over whole arrays. `None` leaves the batch to the row kernel, which
/// also reports all failures.
type FastPath = fn(&[Evaluated], &DataType) -> Option<ArrayRef>;

/// The Rust code that implements a built-in SQL function. The variants differ in what the code is given, such as one
/// row's arguments, whole Arrow arrays, or access to the catalog.
#[derive(Clone, Copy)]
pub enum Kernel {
    Row(fn(&[Value]) -> Result<Value>),
    /// An implementation that is called once per row, with the argument values and the call's return type.
    Typed(fn(&[Value], &DataType) -> Result<Value>),
    Array(ArrayKernel),
    Stable(fn(&[Value], &Environment) -> Result<Value>),
    /// The implementation of a function like `random()`. It receives a counter that differs for every row, and uses it as
    /// the seed of its result.
    Volatile(fn(u64) -> Value),
    /// A function that is called anew for each row but has no side effects, such as one that reads the clock or draws
    /// random bytes.
    PerRow(fn(&[Value], &dyn Sessions) -> Result<Value>),
    /// The implementation of a function that inspects or signals other sessions, such as `pg_blocking_pids` or
    /// `pg_cancel_backend`. It also receives the calling role.
    Session(fn(&[Value], RoleId, &dyn Sessions) -> Result<Value>),
    /// The implementation of a sequence function, such as `nextval`. Because of their side effects, such calls run in a
    /// fixed order: row by row, and from left to right within a row.
    Sequence(fn(&[Value], &dyn Sequences) -> Result<Value>),
    /// The implementation of an advisory lock function, such as `pg_advisory_lock`. Because of their side effects, such
    /// calls run in a fixed order: row by row, and from left to right within a row.
    Lock(fn(&[Value], &dyn AdvisoryLocks) -> Result<Value>),
    /// The implementation of `pg_notify`, which queues a notification. Because of this side effect, calls run in a fixed
    /// order: row by row, and from left to right within a row.
    Notify(fn(&[Value], &dyn Notifications) -> Result<Value>),
    /// The implementation of a function that reads the catalog, such as `has_table_privilege`.
    Access(fn(&[Value], &dyn CatalogLookup) -> Result<Value>),
}

/// The definition of one overload of a built-in SQL function or operator: its name, types and implementation.
pub struct Function {
    pub name: &'static str,
    pub arguments: &'static [Argument],
    /// The last argument may be repeated.
    pub variadic: bool,
    pub returns: Returns,
    pub volatility: Volatility,
    /// Whether the result is NULL whenever an argument is NULL.
    pub strict: bool,
    pub summary: &'static str,
    pub kernel: Kernel,
    pub(crate) fast_path: Option<FastPath>,
    /// Whether a row of a batch takes only some nanoseconds, and the result is not much longer than the arguments. Cores
    /// then use larger batches.
    pub(crate) is_quick: bool,
}

impl Function {
    pub const fn new(
        name: &'static str,
        arguments: &'static [Argument],
        returns: Returns,
        kernel: Kernel,
        summary: &'static str,
    ) -> Function {
        Function {
            name,
            arguments,
            variadic: false,
            returns,
            volatility: match kernel {
                Kernel::Row(_) | Kernel::Typed(_) | Kernel::Array(_) => Volatility::Immutable,
                Kernel::Stable(_) | Kernel::Access(_) => Volatility::Stable,
                Kernel::Volatile(_)
                | Kernel::PerRow(_)
                | Kernel::Session(_)
                | Kernel::Sequence(_)
                | Kernel::Notify(_)
                | Kernel::Lock(_) => Volatility::Volatile,
            },
            strict: true,
            summary,
            kernel,
            fast_path: None,
            is_quick: matches!(kernel, Kernel::Array(_)),
        }
    }

    const fn with_fast_path(mut self, fast_path: FastPath) -> Function {
        self.fast_path = Some(fast_path);
        self
    }

    const fn quick(mut self, is_quick: bool) -> Function {
        self.is_quick = is_quick;
        self
    }

    /// Makes the result type depend on the argument types.
    const fn returning(mut self, of: fn(&[DataType]) -> DataType) -> Function {
        self.returns = Returns::Of(of);
        self
    }

    pub const fn variadic(mut self) -> Function {
        self.variadic = true;
        self
    }

    /// Makes the function non-strict: its implementation is called even if an argument is NULL. By default, a NULL argument
    /// gives a NULL result without a call.
    pub const fn sees_null(mut self) -> Function {
        self.strict = false;
        self
    }

    /// Whether this is a sequence function such as `nextval`, or one that is treated like them because of its side effects:
    /// an advisory lock function or `pg_notify`.
    pub fn is_of_sequences(&self) -> bool {
        matches!(self.kernel, Kernel::Sequence(_)) || self.takes_locks() || self.notifies()
    }

    /// Whether calling the function has side effects, as `nextval` does.
    pub fn has_effects(&self) -> bool {
        match self.kernel {
            Kernel::Sequence(_) => matches!(self.name, "nextval" | "setval"),
            Kernel::Lock(_) | Kernel::Notify(_) | Kernel::Session(_) => true,
            _ => false,
        }
    }

    pub fn takes_locks(&self) -> bool {
        matches!(self.kernel, Kernel::Lock(_))
    }

    /// Whether it takes an advisory lock, and waits if another session has that.
    pub fn may_wait(&self) -> bool {
        self.takes_locks() && !self.name.starts_with("pg_try_") && !self.name.contains("unlock")
    }

    pub fn notifies(&self) -> bool {
        matches!(self.kernel, Kernel::Notify(_))
    }

    /// Returns the type in which the implementation takes or returns a value of the declared type `of`. It computes with
    /// bigints in place of `oid`, `regclass`, `xid` and their like.
    pub fn kernel_type(of: DataType) -> DataType {
        of.map_element(|own| {
            if own == identifier::OID
                || identifier::Registry::of(own).is_some_and(|own| !own.is_of_text_search())
                || counter::is_counter(own)
            {
                DataType::Int8
            } else {
                own
            }
        })
    }

    /// Whether this is an operator, whose name is a symbol.
    pub fn is_operator(&self) -> bool {
        !self
            .name
            .starts_with(|c: char| c.is_alphabetic() || c == '_')
    }
}

const fn row(
    name: &'static str,
    arguments: &'static [Argument],
    returns: DataType,
    kernel: fn(&[Value]) -> Result<Value>,
    summary: &'static str,
) -> Function {
    Function::new(
        name,
        arguments,
        Returns::Is(returns),
        Kernel::Row(kernel),
        summary,
    )
}

const fn array(
    name: &'static str,
    arguments: &'static [Argument],
    returns: DataType,
    kernel: ArrayKernel,
    summary: &'static str,
) -> Function {
    Function::new(
        name,
        arguments,
        Returns::Is(returns),
        Kernel::Array(kernel),
        summary,
    )
}

const fn stable(
    name: &'static str,
    arguments: &'static [Argument],
    returns: DataType,
    kernel: fn(&[Value], &Environment) -> Result<Value>,
    summary: &'static str,
) -> Function {
    Function::new(
        name,
        arguments,
        Returns::Is(returns),
        Kernel::Stable(kernel),
        summary,
    )
}

const BOOL: Argument = Argument::Is(DataType::Bool);
const INT2: Argument = Argument::Is(DataType::Int2);
const INT4: Argument = Argument::Is(DataType::Int4);
const INT8: Argument = Argument::Is(DataType::Int8);
const FLOAT4: Argument = Argument::Is(DataType::Float4);
const FLOAT8: Argument = Argument::Is(DataType::Float8);
const NUMERIC: Argument = Argument::Is(DataType::Numeric(None));
const TEXT: Argument = Argument::Is(DataType::Text(None));
const BYTEA: Argument = Argument::Is(DataType::Bytea);
const DATE: Argument = Argument::Is(DataType::Date);
const TIMESTAMP: Argument = Argument::Is(DataType::Timestamp);
const TIMESTAMPTZ: Argument = Argument::Is(DataType::TimestampTz);
const INTERVAL: Argument = Argument::Is(DataType::Interval);
const JSONB: Argument = Argument::Is(DataType::Jsonb);
const VECTOR: Argument = Argument::Is(DataType::Vector(None));
const GEOMETRY: Argument = Argument::Is(DataType::Geometry(None));
const GEOGRAPHY: Argument = Argument::Is(DataType::Geography(None));
/// An array of text, such as a path into a document.
const TEXTS: Argument = Argument::Is(array::TEXTS);
const TEXT_TYPE: DataType = DataType::Text(None);
const NUMERIC_TYPE: DataType = DataType::Numeric(None);

/// Reads the arguments of a row kernel by type; the resolver has made sure of the types.
macro_rules! arguments {
    ($values:expr, $($pattern:pat),+ => $body:expr) => {
        match $values {
            [$($pattern),+] => $body,
            other => Err($crate::function::wrong_arguments(other)),
        }
    };
}
pub(crate) use arguments;

pub(crate) fn wrong_arguments(values: &[Value]) -> Failure {
    Failure::internal(format!(
        "a function met arguments of other types: {values:?}"
    ))
}

static TABLES: &[&[Function]] = &[
    arithmetic::FUNCTIONS,
    math::FUNCTIONS,
    power::FUNCTIONS,
    trigonometry::FUNCTIONS,
    string::FUNCTIONS,
    quote::FUNCTIONS,
    hash::FUNCTIONS,
    crypto::FUNCTIONS,
    uuid::FUNCTIONS,
    bytes::FUNCTIONS,
    byte_count::FUNCTIONS,
    byte_order::FUNCTIONS,
    normal::FUNCTIONS,
    pattern::FUNCTIONS,
    regexp::FUNCTIONS,
    datetime::FUNCTIONS,
    time::FUNCTIONS,
    template::FUNCTIONS,
    number_template::FUNCTIONS,
    interval::FUNCTIONS,
    zone::FUNCTIONS,
    time_bucket::FUNCTIONS,
    sketch::FUNCTIONS,
    accumulate::FUNCTIONS,
    json::FUNCTIONS,
    json_text::FUNCTIONS,
    document::FUNCTIONS,
    patch::FUNCTIONS,
    json_edit::FUNCTIONS,
    jsonpath::FUNCTIONS,
    text_search::FUNCTIONS,
    trigram::FUNCTIONS,
    fuzzy::FUNCTIONS,
    convert::FUNCTIONS,
    number_template::input::FUNCTIONS,
    null::FUNCTIONS,
    relative_time::FUNCTIONS,
    monitoring::FUNCTIONS,
    server::FUNCTIONS,
    transaction::FUNCTIONS,
    notification::FUNCTIONS,
    bit::FUNCTIONS,
    network::FUNCTIONS,
    citext::FUNCTIONS,
    hstore::FUNCTIONS,
    ltree::TESTS,
    ltree::FUNCTIONS,
    geometric::OVERLOADS,
    geometric::FUNCTIONS,
    geometric::spatial::FUNCTIONS,
    range::FUNCTIONS,
    range::CONSTRUCTORS,
    range::RELATIONS,
    vector::VECTOR_DISTANCES,
    vector::HALFVEC_DISTANCES,
    vector::SPARSEVEC_DISTANCES,
    vector::FUNCTIONS,
    array::FUNCTIONS,
    tile::FUNCTIONS,
    history::FUNCTIONS,
    record::FUNCTIONS,
    system::FUNCTIONS,
    catalog::FUNCTIONS,
    privilege::FUNCTIONS,
    introspection::acl::FUNCTIONS,
    introspection::address::FUNCTIONS,
    introspection::counters::FUNCTIONS,
    introspection::size::FUNCTIONS,
    introspection::internal::FUNCTIONS,
    introspection::keyword::FUNCTIONS,
    introspection::property::FUNCTIONS,
    introspection::standard::FUNCTIONS,
    sequence::FUNCTIONS,
    advisory::FUNCTIONS,
];

fn all() -> impl Iterator<Item = &'static Function> {
    TABLES.iter().copied().flatten().chain(&*spatial::FUNCTIONS)
}

static BY_NAME: LazyLock<HashMap<&'static str, Vec<&'static Function>>> = LazyLock::new(|| {
    let mut by_name: HashMap<_, Vec<_>> = HashMap::new();
    for function in all() {
        by_name.entry(function.name).or_default().push(function);
    }
    by_name
});

/// Returns all built-in overloads of the function or operator `name`.
pub fn overloads(name: &str) -> &'static [&'static Function] {
    BY_NAME.get(name).map_or(&[], |v| v.as_slice())
}

/// The tables with functions that PostgreSQL gets from extensions, besides those of shapes.
static TABLES_OF_EXTENSIONS: &[&[Function]] = &[
    citext::FUNCTIONS,
    crypto::FUNCTIONS,
    fuzzy::FUNCTIONS,
    sketch::FUNCTIONS,
    tile::FUNCTIONS,
    time_bucket::FUNCTIONS,
    trigram::FUNCTIONS,
    uuid::FUNCTIONS,
    vector::VECTOR_DISTANCES,
    vector::HALFVEC_DISTANCES,
    vector::SPARSEVEC_DISTANCES,
    vector::FUNCTIONS,
];

/// Whether `name` is a built-in function that no extension has, so that its only schema is `pg_catalog`.
pub fn is_only_in_catalog(name: &str) -> bool {
    let tables = TABLES_OF_EXTENSIONS.iter().copied().flatten();
    let mut of_extensions = tables.chain(&*spatial::FUNCTIONS);
    !overloads(name).is_empty()
        && crate::extension::Package::of_function(name).is_none()
        && of_extensions.all(|own| own.name != name)
}

/// Iterates over the names of all built-in functions, for the hints in error messages.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    BY_NAME.keys().copied()
}

/// Iterates over all built-in functions and operators, for the reference documentation.
pub fn reference() -> impl Iterator<Item = &'static Function> {
    all().chain(trigram::OPERATORS)
}
