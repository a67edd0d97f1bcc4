//! Functions that describe catalog objects. Most read the rows of `pg_catalog`, through
//! [`RowLookup`](crate::catalog::lookup::RowLookup).

pub(super) mod acl;
pub(super) mod address;
pub(super) mod counters;
pub(super) mod internal;
pub(super) mod keyword;
pub(super) mod property;
pub(super) mod size;
pub(super) mod standard;

use std::sync::OnceLock;

use nodedb_types::datatype::RowType;
use nodedb_types::value::{Array, Element, Record};
use nodedb_types::{DataType, Result, Value};

use super::{Argument, Function, Kernel, Returns};
use crate::catalog::lookup::CatalogLookup;

pub use counters::LIVE_ROWS;
pub use size::shows_size;

type Look = fn(&[Value], &dyn CatalogLookup) -> Result<Value>;

const fn look(
    name: &'static str,
    arguments: &'static [Argument],
    returns: DataType,
    kernel: Look,
    summary: &'static str,
) -> Function {
    let (returns, kernel) = (Returns::Is(returns), Kernel::Access(kernel));
    Function::new(name, arguments, returns, kernel, summary)
}

/// A function that returns a row, or an array of rows.
const fn look_rows(
    name: &'static str,
    arguments: &'static [Argument],
    returns: fn(&[DataType]) -> DataType,
    kernel: Look,
    summary: &'static str,
) -> Function {
    let (returns, kernel) = (Returns::Of(returns), Kernel::Access(kernel));
    Function::new(name, arguments, returns, kernel, summary)
}

/// Whether a function returns a size or a counter. Such a result changes while the catalog stays the same, so a prepared
/// statement must not keep it.
pub fn reads_measurement(name: &str) -> bool {
    shows_size(name)
        || counters::FUNCTIONS
            .iter()
            .any(|function| function.name == name)
}

/// Whether this is a set-returning function whose implementation returns all its rows as one array.
pub fn returns_array_of_rows(name: &str) -> bool {
    matches!(name, "aclexplode" | "pg_get_keywords" | "pg_partition_tree")
}

/// The columns of a function's result.
struct Columns {
    list: &'static [(&'static str, DataType)],
    of: OnceLock<RowType>,
}

impl Columns {
    const fn new(list: &'static [(&'static str, DataType)]) -> Columns {
        let of = OnceLock::new();
        Columns { list, of }
    }

    fn of(&self) -> RowType {
        *self.of.get_or_init(|| {
            let fields = self.list.iter().map(|(name, of)| ((*name).to_owned(), *of));
            let of = RowType::anonymous(fields).expect("a few columns that are not rows");
            // The type stays registered as long as the process lives.
            std::mem::forget(DataType::Record(of).pin());
            of
        })
    }

    fn row_type(&self) -> DataType {
        DataType::Record(self.of())
    }

    fn array_type(&self) -> DataType {
        DataType::Array(Element::Record(self.of()))
    }

    /// Makes a row. It converts each value to the type of its column.
    fn row<const N: usize>(&self, values: [Value; N]) -> Result<Value> {
        let typed = values.into_iter().zip(self.list);
        let typed = typed.map(|(value, (_, of))| value.coerce(of));
        Record::new(self.of(), &typed.collect::<Result<Vec<_>>>()?).map(Value::Record)
    }

    fn array(&self, rows: &[Value]) -> Result<Value> {
        Array::new(Element::Record(self.of()), rows).map(Value::Array)
    }
}
