//! Names that are no column of a collection with the engine `document`: they are fields of its documents.
//!
//! A field is a call of [`FIELD`] over the column `document`, or over a column of type jsonb, with the steps of
//! its path. It is of type jsonb. Its context decides the type that it is read as:
//!
//! * Beside texts, numbers, booleans and other fields it is compared as jsonb, so that an index over the field answers
//!   the comparison. `=` and `<>` compare any two values; `<` and its like are false for a value of another kind.
//! * A parameter without a type is a text, and also the number or boolean that it spells, since some drivers send
//!   every value so.
//! * Beside any other type, and as an argument of a function that takes no jsonb, it is a value of the wanted type,
//!   or NULL where it is none ([`READ`]).
//! * A cast, or a column that it is written to, wants its value in that type, and fails where it has none ([`INTO`]).

use nodedb_expr::aggregate::Fields;
use nodedb_expr::coercion::{is_number, plain};
use nodedb_expr::expr::{ColumnId, Expr, Unknown};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::function::document::{FIELD, INTO, NUMBER, READ, READ_OWN, SCALAR};
use nodedb_expr::function::resolve::resolve;
use nodedb_expr::function::{Function, overloads};
use nodedb_types::json::order::BELOW_NUMBERS;
use nodedb_types::schema::DOCUMENT;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, json};
use sqlparser::ast::{self, Ident};
use sqlparser::tokenizer::Span;

use super::name::{NamedRelation, Scope, fold_case};
use super::state::Statement;
use super::{Binder, resolution, type_of};

const TEXT: DataType = DataType::Text(None);

/// Functions that write their arguments out.
const WRITERS: [&str; 3] = ["concat", "concat_ws", "format"];

fn text(value: &str) -> Expr {
    Expr::Constant(Value::Text(value.to_owned()), TEXT)
}

fn document(text: impl Into<String>) -> Expr {
    Expr::Constant(Value::Jsonb(text.into()), DataType::Jsonb)
}

fn function(name: &str) -> Result<&'static Function> {
    let found = overloads(name).first().copied();
    found.ok_or_else(|| Failure::internal(format!("the function {name} is missing")))
}

/// Builds an expression that extracts the field at the path `steps` from the document `of`.
pub(super) fn field(of: Expr, steps: &[String]) -> Result<Expr> {
    if steps.is_empty() {
        return Ok(of);
    }
    let (mut arguments, steps) = (vec![of], steps.iter().map(|step| text(step)));
    arguments.extend(steps);
    Ok(Expr::Call {
        function: function(FIELD)?,
        arguments,
        returns: DataType::Jsonb,
    })
}

/// Makes an assignment to the document field `own` strict about the field's old value. Wherever `value` reads that field, a
/// value of the wrong type raises an error instead of giving NULL. So `SET n = n + 1` does not erase a text value.
pub(super) fn strict_in(value: Expr, own: &Expr) -> Result<Expr> {
    let strict = function(READ_OWN)?;
    Ok(value.replace(&|part| match part {
        Expr::Call {
            function,
            arguments,
            returns,
        } if function.name == READ && arguments.first() == Some(own) => Some(Expr::Call {
            function: strict,
            arguments: arguments.clone(),
            returns: *returns,
        }),
        _ => None,
    }))
}

/// A relation in scope that has documents, and where a name leads in them.
struct Found {
    column: ColumnId,
    steps: Vec<String>,
}

/// Where the parts of a name lead in a relation's documents.
fn within(relation: &NamedRelation, parts: &[String]) -> Option<Found> {
    let rest = relation.document?;
    let (first, behind) = parts.split_first()?;
    let of_column = |column, steps: &[String]| Found {
        column,
        steps: steps.to_vec(),
    };
    if first == DOCUMENT {
        return Some(of_column(rest, behind));
    }
    match relation.columns.iter().find(|c| c.name == *first) {
        Some(column) if column.data_type == DataType::Jsonb => Some(of_column(column.id, behind)),
        Some(_) => None,
        None => Some(of_column(rest, parts)),
    }
}

/// The kind of a value that jsonb can have, by what stands below and above all values of the kind.
fn bounds_of(data_type: DataType) -> Option<[(CompareOp, &'static str); 2]> {
    Some(match plain(data_type) {
        DataType::Text(_) => [(CompareOp::GtEq, "\"\""), (CompareOp::Lt, BELOW_NUMBERS)],
        DataType::Bool => [(CompareOp::GtEq, "false"), (CompareOp::LtEq, "true")],
        other if is_number(other) => [(CompareOp::Gt, BELOW_NUMBERS), (CompareOp::Lt, "false")],
        _ => return None,
    })
}

/// A comparison that is false for values of another kind, whose bounds are given.
fn among(
    op: CompareOp,
    own: Expr,
    value: Expr,
    bounds: Option<[(CompareOp, &'static str); 2]>,
) -> Expr {
    let compared = Expr::Compare(op, Box::new(own.clone()), Box::new(value));
    let (bound, edge) = match (op, bounds) {
        (CompareOp::Eq | CompareOp::NotEq, _) | (_, None) => return compared,
        (CompareOp::Lt | CompareOp::LtEq, Some([low, _])) => low,
        (CompareOp::Gt | CompareOp::GtEq, Some([_, high])) => high,
    };
    let guard = Expr::Compare(bound, Box::new(own), Box::new(document(edge)));
    Expr::And(vec![compared, guard])
}

/// Resolves a name that is not a column as a document field in `scope`. `depth` is the number of levels between that
/// scope and the innermost one.
pub(super) fn field_named(
    binder: &mut Binder<'_>,
    scope: &Scope,
    depth: usize,
    written: &[Ident],
) -> Result<Option<Expr>> {
    let mut qualifiers = 0;
    let parts: Vec<String> = written.iter().map(nodedb_sql::name::field).collect();
    let qualifier = |at: usize| fold_case(&written[at]);
    let is_named = |r: &&NamedRelation| parts.len() > 1 && r.is_called(None, &qualifier(0));
    let is_elsewhere = || {
        let mut relations = binder
            .levels
            .scopes
            .iter()
            .flat_map(|scope| &scope.relations);
        relations.any(|r| is_named(&r))
    };
    let has_schema =
        |r: &&NamedRelation| parts.len() > 2 && r.is_called(Some(&qualifier(0)), &qualifier(1));
    let found = if let Some(relation) = scope.relations.iter().find(is_named) {
        qualifiers = 1;
        within(relation, &parts[1..])
    } else if let Some(relation) = scope.relations.iter().find(has_schema) {
        qualifiers = 2;
        within(relation, &parts[2..])
    } else if is_elsewhere() {
        None
    } else {
        let mut all = scope.relations.iter().filter_map(|r| within(r, &parts));
        let first = all.next();
        if first.is_some() && all.next().is_some() {
            let name = parts.join(".");
            let message = format!("field reference \"{name}\" is ambiguous");
            let hint = format!("Write the collection before it, such as collection.{name}.");
            return Err(Failure::new(SqlState::AmbiguousColumn, message).with_hint(hint));
        }
        first
    };
    let Some(found) = found else {
        return Ok(None);
    };
    binder.statement.permissions.names(found.column);
    let (definition, step) = (&mut binder.definition, found.steps.first());
    resolution::record_column(definition, &binder.levels, depth, found.column, step);
    super::resolve::note_column(binder, written, qualifiers, depth, found.column);
    let column = super::name::NamedColumn {
        name: String::new(),
        id: found.column,
        data_type: DataType::Jsonb,
    };
    let of = binder.value_of(&column, depth > 0);
    if found.steps.is_empty() {
        return Ok(Some(of));
    }
    field(of, &found.steps).map(Some)
}

/// Whether an expression is the value of a document field. Such a value takes its type from its context.
pub(super) fn is_field(statement: &Statement, e: &Expr) -> bool {
    let is_null = |e: &Expr| e.constant().is_some_and(Value::is_null);
    match e {
        Expr::Call { function, .. } => function.name == FIELD,
        Expr::Column { id, .. } => statement.columns.fields.contains(id),
        Expr::Coalesce(items, DataType::Jsonb) => items.iter().all(|e| is_field(statement, e)),
        Expr::Case {
            branches,
            otherwise,
            data_type: DataType::Jsonb,
        } => {
            let results = branches.iter().map(|(_, result)| result);
            let mut results = results.chain([&**otherwise]).filter(|e| !is_null(e));
            results.clone().next().is_some() && results.all(|e| is_field(statement, e))
        }
        _ => false,
    }
}

/// Records that a query's output column holds a document field, if `is_field` is true.
pub(super) fn note_field(statement: &mut Statement, column: ColumnId, is_field: bool) {
    if is_field {
        statement.columns.fields.insert(column);
    }
}

/// Extends a document path by one step: an object key or an array index.
pub(super) fn step_into(binder: &mut Binder<'_>, value: Expr, step: Expr) -> Result<Expr> {
    let step = match step {
        Expr::Constant(Value::Int4(place), _) => text(&place.to_string()),
        step => binder.convert(step, TEXT, true)?,
    };
    match value {
        Expr::Call {
            function,
            mut arguments,
            returns,
        } if function.name == FIELD => {
            arguments.push(step);
            Ok(Expr::Call {
                function,
                arguments,
                returns,
            })
        }
        value => Ok(Expr::Call {
            function: function(FIELD)?,
            arguments: vec![value, step],
            returns: DataType::Jsonb,
        }),
    }
}

/// Returns the type to read a document field as, beside a value of type `other`. It has no length or scale, which would
/// truncate or round the field.
pub(super) fn type_beside(other: DataType) -> DataType {
    match other {
        DataType::Text(_) | DataType::Char(_) | DataType::Numeric(_) => other.without_modifier(),
        _ => other,
    }
}

/// Reads a document field as type `to`. The result is NULL if the field holds a value of another type.
pub(super) fn field_as(binder: &mut Binder<'_>, e: Expr, to: DataType) -> Result<Expr> {
    if to == DataType::Jsonb {
        return Ok(e);
    }
    if to.is_json() {
        return field_into(binder, e, to, false);
    }
    Ok(Expr::Call {
        function: function(READ)?,
        arguments: vec![e],
        returns: to,
    })
}

/// Converts a document field to type `to`, for an assignment to a column or for a cast.
pub(super) fn field_into(
    binder: &mut Binder<'_>,
    e: Expr,
    to: DataType,
    explicit: bool,
) -> Result<Expr> {
    let returns = match to {
        DataType::Jsonb => return Ok(e),
        _ if to.is_json() => {
            let operand = Box::new(e);
            return Ok(Expr::Cast {
                operand,
                to,
                explicit,
            });
        }
        DataType::Array(_) => to,
        // Moments depend on the session.
        _ => TEXT,
    };
    let value = Expr::Call {
        function: function(INTO)?,
        arguments: vec![e],
        returns,
    };
    binder.convert(value, to, explicit)
}

/// What a field is compared with, as jsonb; `Err` gives it back where jsonb has no such value.
fn as_json(binder: &mut Binder<'_>, e: Expr) -> Result<std::result::Result<Expr, Expr>> {
    Ok(Ok(match e {
        Expr::Unknown(Unknown::Null) => Expr::Constant(Value::Null, DataType::Jsonb),
        Expr::Unknown(Unknown::Text(value, _)) => {
            let mut quoted = String::new();
            json::quote(&value, &mut quoted);
            document(quoted)
        }
        Expr::Unknown(parameter) => {
            let parameter = binder.coerce(Expr::Unknown(parameter), TEXT)?;
            binder.call("to_jsonb", vec![parameter], Span::empty())?
        }
        e if e.data_type() == DataType::Jsonb => e,
        e if bounds_of(e.data_type()).is_some() => {
            binder.call("to_jsonb", vec![e], Span::empty())?
        }
        e => return Ok(Err(e)),
    }))
}

/// Converts a document field and the other operand of a comparison to a common type: `jsonb` if possible, otherwise the
/// other operand's type.
pub(super) fn beside_field(binder: &mut Binder<'_>, l: Expr, r: Expr) -> Result<(Expr, Expr)> {
    if !is_field(&binder.statement, &l) {
        let (r, l) = beside_field(binder, r, l)?;
        return Ok((l, r));
    }
    match as_json(binder, r)? {
        Ok(r) => Ok((l, r)),
        Err(r) => {
            let own = r.data_type();
            Ok((field_as(binder, l, own)?, r))
        }
    }
}

/// Binds a comparison in which an operand is a document field. If the field's JSON type differs from the other operand's,
/// the field is neither less nor greater than that operand.
pub(super) fn compare_field(
    binder: &mut Binder<'_>,
    op: CompareOp,
    l: Expr,
    r: Expr,
) -> Result<Expr> {
    if !is_field(&binder.statement, &l) {
        return compare_field(binder, op.flipped(), r, l);
    }
    if let Some(text) = open_parameter(binder, &r)? {
        return compare_open(binder, op, l, text);
    }
    let kind = match &r {
        Expr::Unknown(_) => Some(TEXT),
        other => type_of(other),
    };
    let (own, value) = beside_field(binder, l, r)?;
    Ok(among(op, own, value, kind.and_then(bounds_of)))
}

/// A parameter without a type, as text.
fn open_parameter(binder: &mut Binder<'_>, e: &Expr) -> Result<Option<Expr>> {
    match e {
        Expr::Unknown(Unknown::Parameter(at))
            if binder.statement.parameters.types[*at].is_none() =>
        {
            binder.statement.parameters.open.insert(*at);
            binder.coerce(e.clone(), TEXT).map(Some)
        }
        Expr::Parameter(at, _) if binder.statement.parameters.open.contains(at) => {
            Ok(Some(e.clone()))
        }
        _ => Ok(None),
    }
}

/// A text as JSON, and the number or truth that it writes, or else the same text.
fn written(binder: &mut Binder<'_>, value: &Expr) -> Result<[Expr; 2]> {
    let span = Span::empty();
    let written = binder.call("to_jsonb", vec![value.clone()], span)?;
    let scalar = binder.call(SCALAR, vec![value.clone(), written.clone()], span)?;
    Ok([written, scalar])
}

fn compare_open(binder: &mut Binder<'_>, op: CompareOp, own: Expr, value: Expr) -> Result<Expr> {
    let [written, scalar] = written(binder, &value)?;
    if matches!(op, CompareOp::Eq | CompareOp::NotEq) {
        let found = Expr::InList(Box::new(own), vec![written, scalar]);
        return Ok(match op {
            CompareOp::Eq => found,
            _ => found.negate(),
        });
    }
    // Where the text is no number, nothing lies between the bound of numbers and itself.
    let none = match op {
        CompareOp::Lt | CompareOp::LtEq => BELOW_NUMBERS,
        _ => "false",
    };
    let number = binder.call(NUMBER, vec![value, document(none)], Span::empty())?;
    Ok(Expr::Or(vec![
        among(op, own.clone(), written, bounds_of(TEXT)),
        among(op, own, number, bounds_of(DataType::Numeric(None))),
    ]))
}

/// Binds `field IN (…)` for a document field. Returns `None` unless all items can be represented as `jsonb`.
pub(super) fn field_in(
    binder: &mut Binder<'_>,
    operand: &Expr,
    items: &[Expr],
) -> Result<Option<Expr>> {
    let mut list = Vec::with_capacity(items.len());
    for item in items {
        if let Some(text) = open_parameter(binder, item)? {
            list.extend(written(binder, &text)?);
            continue;
        }
        match as_json(binder, item.clone())? {
            Ok(item) => list.push(item),
            Err(_) => return Ok(None),
        }
    }
    Ok(Some(Expr::InList(Box::new(operand.clone()), list)))
}

/// Converts the document fields among the branches of `CASE` or a similar construct to the type of the other branches.
pub(super) fn unified_fields(binder: &mut Binder<'_>, items: Vec<Expr>) -> Result<Vec<Expr>> {
    let is_other =
        |e: &&Expr| !is_field(&binder.statement, e) && !matches!(e, Expr::Unknown(Unknown::Null));
    let others: Vec<Option<DataType>> = items.iter().filter(is_other).map(type_of).collect();
    if others.is_empty() || others.len() == items.len() {
        return Ok(items);
    }
    let to = match nodedb_expr::coercion::common_type("fields", others)? {
        number if is_number(number) && !matches!(number, DataType::Float4 | DataType::Float8) => {
            DataType::Numeric(None)
        }
        other => type_beside(other),
    };
    let read = |e| {
        if is_field(&binder.statement, &e) {
            field_as(binder, e, to)
        } else {
            Ok(e)
        }
    };
    items.into_iter().map(read).collect()
}

/// Converts the document fields among a function's arguments to types that the function accepts.
pub(super) fn field_arguments(
    binder: &mut Binder<'_>,
    name: &str,
    arguments: Vec<Expr>,
) -> Result<Vec<Expr>> {
    let fields: Vec<bool> = arguments
        .iter()
        .map(|e| is_field(&binder.statement, e))
        .collect();
    if !fields.contains(&true) {
        return Ok(arguments);
    }
    let types: Vec<Option<DataType>> = arguments.iter().map(type_of).collect();
    let mut others = types
        .iter()
        .zip(&fields)
        .filter(|(_, is_field)| !**is_field);
    let joins_texts = name == "||" && others.clone().all(|(t, _)| *t != Some(DataType::Jsonb));
    let mut choices = Vec::new();
    let is_of_number = |(t, _): (&Option<DataType>, &bool)| t.is_some_and(is_number);
    if WRITERS.contains(&name) || joins_texts {
        choices.push(TEXT);
    } else if name == "-" && others.clone().any(is_of_number) {
        // Beside a text it takes a member away.
        choices.push(DataType::Numeric(None));
    } else if resolve(name, &types).is_ok() {
        return Ok(arguments);
    }
    if others.any(|(t, _)| t.is_some_and(|t| matches!(t, DataType::Float4 | DataType::Float8))) {
        choices.push(DataType::Float8);
    }
    choices.extend([
        TEXT,
        DataType::Numeric(None),
        DataType::TimestampTz,
        DataType::Date,
        DataType::Bool,
        DataType::Float8,
        DataType::Int4,
        DataType::Array(nodedb_types::value::Element::Text(None)),
    ]);
    for choice in choices {
        let tried = types
            .iter()
            .zip(&fields)
            .map(|(t, is_field)| if *is_field { Some(choice) } else { *t });
        if resolve(name, &tried.collect::<Vec<_>>()).is_err() {
            continue;
        }
        let read = |(e, is_field)| {
            if is_field {
                field_as(binder, e, choice)
            } else {
                Ok(e)
            }
        };
        return arguments.into_iter().zip(fields).map(read).collect();
    }
    Ok(arguments)
}

/// Converts the aggregate arguments that are document fields. `fields` says whether they are read as a given type, stay
/// `jsonb`, or are refused.
pub(super) fn aggregated_fields(
    binder: &mut Binder<'_>,
    fields: Fields,
    arguments: Vec<Expr>,
) -> Result<Vec<Expr>> {
    let to = match fields {
        Fields::As(to) => to,
        Fields::Refused if arguments.iter().any(|e| is_field(&binder.statement, e)) => {
            let message = "min and max of a field that may have values of several kinds";
            return Err(Failure::unsupported(message)
                .with_hint("Cast the field, as in min(price::numeric)."));
        }
        Fields::Refused | Fields::AsJsonb => return Ok(arguments),
    };
    let read = |e| {
        if is_field(&binder.statement, &e) {
            field_as(binder, e, to)
        } else {
            Ok(e)
        }
    };
    arguments.into_iter().map(read).collect()
}

/// Binds `value = ANY (field)`, which tests whether the JSON array in a document field contains the value.
pub(super) fn in_field(binder: &mut Binder<'_>, value: Expr, array: Expr) -> Result<Expr> {
    if let Some(text) = open_parameter(binder, &value)? {
        let values = written(binder, &text)?;
        let has = |value| binder.call("@>", vec![array.clone(), value], Span::empty());
        let found = values.into_iter().map(has);
        return Ok(Expr::Or(found.collect::<Result<_>>()?));
    }
    match as_json(binder, value)? {
        Ok(value) => binder.call("@>", vec![array, value], Span::empty()),
        Err(value) => Err(Failure::unsupported(format!(
            "a value of type {} in a JSON array",
            value.data_type().plain_name()
        ))),
    }
}

/// Splits an access chain into its leading dotted name and the remaining steps. In `a.b[0].c`, the name is `a.b`.
pub(super) fn leading_name<'a>(
    root: &ast::Expr,
    chain: &'a [ast::AccessExpr],
) -> (Option<Vec<Ident>>, &'a [ast::AccessExpr]) {
    let mut parts = match root {
        ast::Expr::Identifier(ident) => vec![ident.clone()],
        ast::Expr::CompoundIdentifier(parts) => parts.clone(),
        _ => return (None, chain),
    };
    let mut rest = chain;
    while let [
        ast::AccessExpr::Dot(ast::Expr::Identifier(ident)),
        behind @ ..,
    ] = rest
    {
        parts.push(ident.clone());
        rest = behind;
    }
    (Some(parts), rest)
}
