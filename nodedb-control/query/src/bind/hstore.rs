//! The calls of `hstore` that depend on the type of a row.

use nodedb_expr::expr::Expr;
use nodedb_expr::function::hstore::OF_ROW;
use nodedb_types::datatype::table::hstore::HSTORE;
use nodedb_types::value::Element;
use nodedb_types::{DataType, Result, Value};

use super::populate::{self, Populate};
use super::{Binder, record, registry, style, type_of};

/// Binds `hstore(row)` and `row #= hstore`. Returns `None` for any other call.
pub(super) fn row_call(
    binder: &mut Binder<'_>,
    name: &str,
    arguments: &[Expr],
) -> Result<Option<Expr>> {
    let Some(DataType::Record(of)) = arguments.first().and_then(type_of) else {
        return Ok(None);
    };
    match (name, arguments) {
        ("#=", [_, _]) => {
            populate::bind_call(binder, Populate::OF_HSTORE, None, arguments.to_vec()).map(Some)
        }
        ("hstore", [row]) => {
            let fields = of.fields().unwrap_or_default();
            let names: Vec<&str> = fields.iter().map(|field| &*field.name).collect();
            let mut arguments = vec![
                row.clone(),
                Expr::Constant(Value::from(names), DataType::Array(Element::Text(None))),
                Expr::Constant(
                    Value::from(&*style::current(binder).name()),
                    DataType::Text(None),
                ),
            ];
            registry::named_arguments(binder, &mut arguments[..1], DataType::Text(None));
            Ok(Some(record::call(&OF_ROW, arguments, HSTORE)))
        }
        _ => Ok(None),
    }
}
