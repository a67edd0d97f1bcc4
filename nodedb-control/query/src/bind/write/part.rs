//! Assignments to an element of an array or to a field of a row: `SET tags[2] = …`, `SET address.city = …`.
//!
//! They become an assignment of the whole column. Several of them to one column are applied in their order.

use nodedb_expr::coercion::{casts_implicitly, casts_on_assignment};
use nodedb_expr::expr::{Expr, Unknown};
use nodedb_expr::function::geometric;
use nodedb_expr::function::hstore::WITH_KEY;
use nodedb_expr::function::json_part::WITH_JSON_PART;
use nodedb_expr::function::record::{OPEN_BOUND, WITH_PART};
use nodedb_expr::rel::{Query, Rel, Scan};
use nodedb_sql::extension::{slice_of, subscript_of};
use nodedb_types::datatype::table::hstore::HSTORE;
use nodedb_types::value::{Dimension, Element};
use nodedb_types::{Collection, DataType, Failure, Result, SqlState, Value};
use sqlparser::ast;

use super::{Source, is_default};
use crate::bind::expression::number;
use crate::bind::name::fold_case;
use crate::bind::record::call;
use crate::bind::select::literal_text;
use crate::bind::{Binder, document, sequence, type_of};

/// Positions of columns, and rows with a value for each of them.
type InsertedRows = (Vec<usize>, Source);

/// Binds an assignment to an array element or a row field. Returns the column's position and its whole new value, or
/// `None` if the target is neither. `earlier` holds the preceding assignments of this kind.
pub(super) fn assign(
    binder: &mut Binder<'_>,
    scan: &Scan,
    (name, value): (&ast::ObjectName, &ast::Expr),
    earlier: &mut Vec<(usize, Expr)>,
) -> Result<Option<(usize, Expr)>> {
    let collection = &*scan.collection;
    let [ast::ObjectNamePart::Identifier(first), steps @ ..] = &name.0[..] else {
        return Ok(None);
    };
    let column = fold_case(first);
    let Some(target) = collection.column(&column).filter(|_| !steps.is_empty()) else {
        return Ok(None);
    };
    let is_json = collection.columns[target].data_type == DataType::Jsonb;
    if is_json && collection.document().is_some() {
        return Ok(None);
    }

    sequence::check_updatable(binder, value, collection, target)?;
    let whole = match earlier.iter().position(|(known, _)| *known == target) {
        Some(at) => earlier.remove(at).1,
        None => {
            binder.statement.permissions.names(scan.columns[target]);
            Expr::column(scan.columns[target], collection.columns[target].data_type)
        }
    };
    if is_json {
        return Ok(Some((
            target,
            with_json_part(binder, whole, steps, value, &column)?,
        )));
    }
    Ok(Some((
        target,
        with_part(binder, whole, &column, steps, value)?,
    )))
}

/// Binds the rows of an `INSERT` whose column list names array elements or row fields, combining them into one value
/// per column. Returns `None` if the list has only whole columns.
pub(super) fn inserted_parts(
    binder: &mut Binder<'_>,
    names: &[ast::ObjectName],
    source: Option<&ast::Query>,
    collection: &Collection,
) -> Result<Option<InsertedRows>> {
    let target =
        |name: &ast::ObjectName| collection.column(&fold_case(name.0.first()?.as_ident()?));
    if !names
        .iter()
        .any(|name| name.0.len() > 1 && target(name).is_some())
    {
        return Ok(None);
    }
    let is_plain = |query: &&ast::Query| {
        query.with.is_none()
            && query.order_by.is_none()
            && query.limit_clause.is_none()
            && query.fetch.is_none()
    };
    let (Some(source), None) = (source, collection.document()) else {
        return Err(Failure::unsupported(
            "a field or an element in the columns of an INSERT into a document table",
        ));
    };
    let (written, input): (Vec<Vec<ast::Expr>>, _) = match &*source.body {
        ast::SetExpr::Values(values) if is_plain(&source) => (
            values.rows.iter().map(|row| row.content.clone()).collect(),
            None,
        ),
        _ => {
            let query = binder.query(source)?;
            let values = query.columns.iter().map(|(id, column)| {
                let value = match literal_text(&query.rel, *id) {
                    Some(text) => Expr::Unknown(Unknown::Text(text, 0)),
                    None => Expr::column(*id, column.data_type),
                };
                binder.statement.substitutes.syntax_of(value)
            });
            (vec![values.collect()], Some(query.rel))
        }
    };
    let (mut targets, mut places) = (Vec::new(), Vec::new());
    for (at, name) in names.iter().enumerate() {
        let column = name.0[0].as_ident().map(fold_case).unwrap_or_default();
        let own = binder.target_column(collection, &column)?;
        let first = names[..at]
            .iter()
            .position(|earlier| target(earlier) == Some(own));
        if first.is_some_and(|first| names[first].0.len() == 1 || name.0.len() == 1) {
            return Err(Failure::new(
                SqlState::DuplicateColumn,
                format!("column \"{column}\" specified more than once"),
            ));
        }
        places.push(first.map_or(targets.len(), |first| places[first]));
        targets.extend(first.is_none().then_some(own));
    }
    let mut rows = Vec::new();
    for written in &written {
        if written.len() != names.len() {
            return Err(Failure::new(
                SqlState::SyntaxError,
                "INSERT must have as many expressions as target columns",
            ));
        }
        let null =
            |at: &usize| Expr::Constant(Value::Null, collection.columns[*at].data_type.unrounded());
        let mut row: Vec<Expr> = targets.iter().map(null).collect();
        for ((name, value), place) in names.iter().zip(written).zip(&places) {
            let column = targets[*place];
            row[*place] = match &name.0[1..] {
                [] => sequence::inserted_value(binder, value, collection, column)?,
                steps => with_part(
                    binder,
                    row[*place].clone(),
                    &collection.columns[column].name,
                    steps,
                    value,
                )?,
            };
        }
        rows.push(row);
    }
    let types: Vec<DataType> = targets
        .iter()
        .map(|at| collection.columns[*at].data_type)
        .collect();
    let source = match input {
        Some(input) => computed_row(binder, input, rows.swap_remove(0), &types)?,
        None => Source::Rows(rows),
    };
    Ok(Some((targets, source)))
}

/// The source of an `INSERT` that computes `row` for each row of `input`. Literals take the types of their columns.
pub(super) fn computed_row(
    binder: &mut Binder<'_>,
    input: Rel,
    row: Vec<Expr>,
    types: &[DataType],
) -> Result<Source> {
    let mut expressions = Vec::with_capacity(row.len());
    for (at, e) in row.into_iter().enumerate() {
        let e = match types.get(at).filter(|_| e.is_unknown()) {
            Some(to) => binder.coerce(e, *to)?,
            None => binder.resolve_unknown(e)?,
        };
        expressions.push((binder.column_id(), e));
    }
    let input = Box::new(input);
    Ok(Source::Query(Box::new(Query::of(Rel::Project {
        input,
        expressions,
    }))))
}

/// The value of a column in which the part that `steps` name is `value`.
fn with_part(
    binder: &mut Binder<'_>,
    whole: Expr,
    column: &str,
    mut steps: &[ast::ObjectNamePart],
    value: &ast::Expr,
) -> Result<Expr> {
    if is_default(value) {
        return Err(Failure::unsupported(
            "setting an element or a field to DEFAULT",
        ));
    }
    let (returns, mut of) = (whole.data_type(), whole.data_type());
    let keyed = match geometric::part_type(of) {
        Some(part) => Some((&geometric::WITH_PART, part, DataType::Int4)),
        None => (of == HSTORE).then_some((&WITH_KEY, DataType::Text(None), DataType::Text(None))),
    };
    if let (Some((function, part, key)), [step]) = (keyed, steps)
        && is_subscript(step)
        && slice_of(step).is_none()
    {
        let subscript = match subscript_of(step) {
            Some(written) => binder.expr(written)?,
            None => number(step.as_ident().map_or("", |name| &name.value))?,
        };
        let value = assigned(binder, value, part, column)?;
        let arguments = vec![whole, value, binder.coerce(subscript, key)?];
        return Ok(call(function, arguments, returns));
    }
    let mut arguments = vec![whole, Expr::bool(true)];
    while let [step, ..] = steps {
        let subscripts = steps.iter().take_while(|step| is_subscript(step)).count();
        let (position, used);
        ((position, of), used) = match of {
            DataType::Array(_) if subscripts > 0 => {
                (subscripts_of(binder, of, &steps[..subscripts])?, subscripts)
            }
            _ => (field_of(of, step, column)?, 1),
        };
        arguments.push(position);
        steps = &steps[used..];
    }
    arguments[1] = assigned(binder, value, of, column)?;
    Ok(call(&WITH_PART, arguments, returns))
}

/// Binds the new value of a part that has the type `of`.
fn assigned(
    binder: &mut Binder<'_>,
    value: &ast::Expr,
    of: DataType,
    column: &str,
) -> Result<Expr> {
    let value = binder.expr(value)?;
    if let Some(from) = type_of(&value).filter(|from| {
        !casts_on_assignment(*from, of) && !document::is_field(&binder.statement, &value)
    }) {
        let (of, from) = (of.plain_name(), from.plain_name());
        let message = format!(
            "a part of column \"{column}\" is of type {of} but expression is of type {from}"
        );
        return Err(Failure::new(SqlState::DatatypeMismatch, message)
            .with_hint("You will need to rewrite or cast the expression."));
    }
    binder.coerce(value, of)
}

fn with_json_part(
    binder: &mut Binder<'_>,
    whole: Expr,
    steps: &[ast::ObjectNamePart],
    value: &ast::Expr,
    column: &str,
) -> Result<Expr> {
    let mismatch = |message| Err(Failure::new(SqlState::DatatypeMismatch, message));
    let value = binder.expr(value)?;
    if let Some(from) = type_of(&value).filter(|from| !casts_on_assignment(*from, DataType::Jsonb))
    {
        let from = from.plain_name();
        return mismatch(format!(
            "subscripted assignment to \"{column}\" requires type jsonb but expression is of type {from}"
        ));
    }
    let mut arguments = vec![whole, binder.coerce(value, DataType::Jsonb)?];
    for step in steps {
        let subscript = match (
            subscript_of(step),
            step.as_ident().map(|name| number(&name.value)),
        ) {
            (Some(written), _) => binder.typed(written)?,
            (_, Some(Ok(constant))) => constant,
            _ => return field_of(DataType::Jsonb, step, column).map(|(e, _)| e),
        };
        let mut fitting = [DataType::Int4, DataType::Text(None)].into_iter();
        let Some(to) = fitting.find(|to| casts_implicitly(subscript.data_type(), *to)) else {
            return mismatch(format!(
                "subscript type {} is not supported",
                subscript.data_type().plain_name()
            ));
        };
        arguments.push(binder.coerce(subscript, to)?);
    }
    Ok(call(&WITH_JSON_PART, arguments, DataType::Jsonb))
}

/// The step of [`WITH_PART`] for the subscripts of an array, and the type of what is there.
fn subscripts_of(
    binder: &mut Binder<'_>,
    of: DataType,
    steps: &[ast::ObjectNamePart],
) -> Result<(Expr, DataType)> {
    Dimension::check_count(steps.len())?;
    let is_slice = steps.iter().any(|step| slice_of(step).is_some());
    let mut positions = Vec::new();
    for step in steps {
        let Some(bounds) = slice_of(step) else {
            let at = match subscript_of(step) {
                Some(written) => binder.expr(written)?,
                None => number(step.as_ident().map_or("", |name| &name.value))?,
            };
            positions.extend(is_slice.then_some(Expr::Constant(Value::Int4(1), DataType::Int4)));
            positions.push(binder.position_in_array(at)?);
            continue;
        };
        for bound in bounds {
            positions.push(
                match bound.map(|written| binder.expr(written)).transpose()? {
                    Some(at) => binder.position_in_array(at)?,
                    None => Expr::Constant(Value::Int8(OPEN_BOUND), DataType::Int8),
                },
            );
        }
    }
    Ok(if is_slice {
        (binder.packed(positions, Element::Int8)?, of)
    } else {
        (
            binder.packed(positions, Element::Int4)?,
            of.element_or_self(),
        )
    })
}

/// The parser writes a constant subscript like a name.
fn is_subscript(step: &ast::ObjectNamePart) -> bool {
    step.as_ident().is_none_or(|name| {
        name.value
            .starts_with(|c: char| c == '-' || c.is_ascii_digit())
            && number(&name.value).is_ok()
    })
}

/// The position that a field's name selects in a value of a type, and the type of what is there.
fn field_of(of: DataType, step: &ast::ObjectNamePart, column: &str) -> Result<(Expr, DataType)> {
    let mismatch = |message| Err(Failure::new(SqlState::DatatypeMismatch, message));
    let (name, type_name) = (
        step.as_ident().map(fold_case).unwrap_or_default(),
        of.name(),
    );
    let refusal = format!("cannot assign to field \"{name}\" of column \"{column}\" because");
    match of {
        DataType::Record(row) if step.as_ident().is_some() => {
            let fields = row.fields().unwrap_or_default();
            let Some(at) = fields.iter().position(|field| field.name == name) else {
                let message = format!("{refusal} there is no such column in data type {type_name}");
                return Err(Failure::new(SqlState::UndefinedColumn, message));
            };
            Ok((
                Expr::Constant(Value::Int4(at as i32), DataType::Int4),
                fields[at].data_type,
            ))
        }
        _ if is_subscript(step) => mismatch(format!(
            "cannot subscript type {type_name} because it does not support subscripting"
        )),
        _ => mismatch(format!(
            "{refusal} its type {type_name} is not a composite type"
        )),
    }
}
