//! Binds `highlight(text, query [, start, stop [, words]])`.
//!
//! The text must come from a table with a full-text index. The call gets that index's definition as
//! constant arguments, and is an ordinary function of its row from then on.

use nodedb_expr::expr::Expr;
use nodedb_expr::function::Function;
use nodedb_expr::function::resolve::undefined;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast;

use super::Binder;
use super::start::Start;

const TEXT: DataType = DataType::Text(None);

fn text(text: &str) -> Expr {
    Expr::Constant(Value::Text(text.to_owned()), TEXT)
}

pub(super) fn call(
    binder: &mut Binder<'_>,
    function: &'static Function,
    written: &[&ast::Expr],
) -> Result<Expr> {
    let given = binder.exprs(written)?;
    if !matches!(given.len(), 2 | 4 | 5) {
        let types: Vec<_> = given.iter().map(super::type_of).collect();
        return Err(undefined(function.name, &types));
    }
    let Some(definition) = index_definition(binder, &given[0]) else {
        let message = format!(
            "{} requires a text column of a table with a fulltext index",
            function.name
        );
        let failure = Failure::new(SqlState::UndefinedObject, message)
            .with_hint("A view or a subquery must return the column unchanged.");
        return Err(binder.at(failure, written[0].start()));
    };
    let mut arguments = Vec::new();
    for (argument, to) in given
        .into_iter()
        .zip([TEXT, TEXT, TEXT, TEXT, DataType::Int8])
    {
        arguments.push(binder.coerce(argument, to)?);
    }
    let whole = Expr::Constant(Value::Null, DataType::Int8);
    let defaults = [text("<b>"), text("</b>"), whole].into_iter();
    arguments.extend(defaults.skip(arguments.len() - 2));
    arguments.extend(definition);
    Ok(Expr::Call {
        function,
        arguments,
        returns: TEXT,
    })
}

/// The arguments that describe the index for a text: one that has its column, or else the table's first.
fn index_definition(binder: &Binder<'_>, of: &Expr) -> Option<Vec<Expr>> {
    let mut first = None;
    of.visit(&mut |e| {
        if let Expr::Column { id, .. } = e {
            first = first.or(Some(*id));
        }
    });
    let id = first?;
    let relations = binder
        .levels
        .scopes
        .iter()
        .rev()
        .flat_map(|scope| &scope.relations);
    let mut scans = relations.filter_map(|relation| relation.scan.as_ref());
    let (scan, position) = scans
        .find_map(|scan| Some((&**scan, scan.position(id)?)))
        .or_else(|| binder.statement.searches.origin(id))?;
    let indexes = scan
        .indexes
        .iter()
        .filter(|index| index.method == "fulltext");
    let index = indexes.min_by_key(|index| (!index.columns.contains(&position), index.id.0))?;
    let column = index.columns.iter().position(|at| *at == position);
    let column = column.map_or(Value::Null, |at| Value::Int4(at as i32));
    let mut arguments = vec![Expr::Constant(column, DataType::Int4)];
    arguments.extend(super::text_search::definition(&scan.collection, index));
    Some(arguments)
}
