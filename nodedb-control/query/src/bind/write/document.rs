//! Writes of documents: single fields, which are named like columns, and whole documents, whose members
//! go to the columns of the same names.

use nodedb_expr::expr::{Expr, Unknown};
use nodedb_expr::function::document::{CHECKED, REST, SET, UNSET};
use nodedb_expr::name::name_parts;
use nodedb_sql::extension::is_unset;
use nodedb_types::schema::{DOCUMENT, Identity};
use nodedb_types::{Collection, DataType, Failure, Result, SqlState, Value, budget};
use sqlparser::ast;
use sqlparser::tokenizer::Span;

use crate::bind::sequence::{is_default, takes_value};
use crate::bind::{Binder, define, document, type_of};

/// What makes an object of names and values.
const OBJECT: &str = "jsonb_build_object";

/// For each target of an `INSERT`, the name of the document field, or `None` if the target is a column. The parallel list
/// of column positions has the document column's position for each field.
pub(super) type Fields = Vec<Option<String>>;

fn text(value: &str) -> Expr {
    Expr::Constant(Value::Text(value.to_owned()), DataType::Text(None))
}

/// Returns the value of `DEFAULT` for a field in `VALUES`, which leaves the field out. It is a `CASE` without branches,
/// because no statement can write that. Where it is evaluated all the same, it is NULL.
pub(super) fn absent() -> Expr {
    Expr::Case {
        branches: Vec::new(),
        otherwise: Box::new(Expr::Constant(Value::Null, DataType::Text(None))),
        data_type: DataType::Text(None),
    }
}

/// Whether a value comes from [`absent`].
pub(super) fn is_absent(value: &Expr) -> bool {
    matches!(value, Expr::Case { branches, .. } if branches.is_empty())
}

/// Returns the expected type of each value of an `INSERT`. A literal for a document field is read as text.
pub(super) fn types_into(
    collection: &Collection,
    targets: &[usize],
    fields: &[Option<String>],
) -> Vec<DataType> {
    let given = targets.iter().enumerate();
    let types = given.map(|(at, target)| match fields.get(at) {
        Some(Some(_)) => DataType::Text(None),
        _ => collection.columns[*target].data_type,
    });
    types.collect()
}

/// Columns that a member of a document can go to.
fn own_columns(collection: &Collection, at: usize) -> impl Iterator<Item = usize> {
    let shown = collection.shown().map(|(column, _)| column);
    shown.filter(move |column| *column != at)
}

/// Returns the columns that an inserted document must not set, because `may_insert` is false for them.
pub(super) fn denied_columns(
    collection: &Collection,
    mut may_insert: impl FnMut(usize) -> bool,
) -> Vec<usize> {
    let columns = collection.document().map(|at| own_columns(collection, at));
    let columns = columns.into_iter().flatten();
    columns.filter(|column| !may_insert(*column)).collect()
}

/// A bound object taken apart: its names, and its values as they were written.
fn members_of(object: &Expr) -> Option<Vec<(String, Expr)>> {
    let Expr::Call {
        function,
        arguments,
        ..
    } = object
    else {
        return None;
    };
    if function.name != OBJECT {
        return None;
    }
    let pairs = arguments.chunks(2).map(|pair| match pair {
        [Expr::Constant(Value::Text(name), _), value] => Some((name.clone(), value.clone())),
        _ => None,
    });
    pairs.collect()
}

/// The path of a document field that a `SET` list names.
pub(super) struct AssignedPath {
    column: usize,
    steps: Vec<String>,
    /// The column before the statement.
    stored: Expr,
    is_removed: bool,
}

impl AssignedPath {
    /// Fails where the result of both assignments would depend on their order.
    fn check_beside(&self, other: &AssignedPath) -> Result<()> {
        budget::tick();
        if self.column != other.column {
            return Ok(());
        }
        let Some(fork) = self
            .steps
            .iter()
            .zip(&other.steps)
            .position(|(a, b)| a != b)
        else {
            let shared = self.steps[..self.steps.len().min(other.steps.len())].join(".");
            let message = format!("multiple assignments to same field \"{shared}\"");
            return Err(Failure::new(SqlState::SyntaxError, message));
        };
        let places = [self, other].map(|path| path.steps[fork].parse::<i64>().ok());
        let removes = |path: &AssignedPath| path.is_removed && path.steps.len() == fork + 1;
        match places {
            [Some(a), Some(b)] if a.min(b) < 0 && (removes(self) || removes(other)) => {
                Err(Failure::unsupported(
                    "UNSET of an element together with a negative index into its array",
                ))
            }
            _ => Ok(()),
        }
    }
}

/// Fills `given`, the column values of an inserted row, from a whole document or from individual fields. The statement
/// fails if the document has a member for one of the [`denied_columns`].
pub(super) fn row_of(
    binder: &mut Binder<'_>,
    collection: &Collection,
    denied: &[usize],
    given: &mut [Option<Expr>],
    whole: Option<Expr>,
    fields: Vec<(String, Expr)>,
) -> Result<()> {
    let Some(at) = (collection.document()).filter(|_| whole.is_some() || !fields.is_empty()) else {
        return Ok(());
    };
    let mut fields = fields;
    let whole = match whole.as_ref().and_then(members_of) {
        Some(members) => {
            for (name, value) in members {
                let column = own_columns(collection, at);
                let mut column = column.filter(|c| collection.columns[*c].name == name);
                match column.next() {
                    Some(column) if denied.contains(&column) => {
                        return Err(nodedb_expr::name::denied("table", &collection.name));
                    }
                    Some(column) if takes_value(binder, collection, column)? => {
                        given[column] = Some(member_into(binder, collection, column, value)?);
                    }
                    Some(_) => {}
                    None => fields.push((name, value)),
                }
            }
            None
        }
        None => whole,
    };
    let mut arguments = Vec::with_capacity(2 * fields.len());
    for (name, value) in fields {
        arguments.extend([text(&name), value]);
    }
    let named = if arguments.is_empty() && whole.is_some() {
        None
    } else {
        Some(binder.call(OBJECT, arguments, Span::empty())?)
    };
    let Some(whole) = whole else {
        given[at] = named;
        return Ok(());
    };
    let (mut names, mut kept) = (vec![whole.clone()], vec![whole.clone()]);
    for column in own_columns(collection, at) {
        let definition = &collection.columns[column];
        let name = text(&definition.name);
        let is_always = definition.is_generated || definition.identity == Some(Identity::Always);
        if is_always || denied.contains(&column) {
            kept.push(name);
            continue;
        }
        names.push(name.clone());
        if given[column].is_some() {
            continue;
        }
        let has = binder.call("?", vec![whole.clone(), name], Span::empty())?;
        let member = document::field(whole.clone(), std::slice::from_ref(&definition.name))?;
        let value = document::field_into(binder, member, definition.data_type, false)?;
        given[column] = Some(Expr::Case {
            branches: vec![(has, value)],
            otherwise: Box::new(define::default_of(binder, collection, column)?),
            data_type: definition.data_type,
        });
    }
    let mut rest = binder.call(REST, names, Span::empty())?;
    if kept.len() > 1 {
        kept[0] = rest;
        rest = binder.call(CHECKED, kept, Span::empty())?;
    }
    given[at] = Some(match named {
        Some(named) => binder.call("||", vec![rest, named], Span::empty())?,
        None => rest,
    });
    Ok(())
}

/// A member of an object that is written out, on its way into a column.
fn member_into(
    binder: &mut Binder<'_>,
    collection: &Collection,
    column: usize,
    value: Expr,
) -> Result<Expr> {
    let to = collection.columns[column].data_type;
    let value = match value {
        Expr::Constant(Value::Text(text), _) => Expr::Unknown(Unknown::Text(text, 0)),
        Expr::Constant(Value::Null, _) => Expr::Unknown(Unknown::Null),
        value if type_of(&value) == Some(DataType::Jsonb) && to != DataType::Jsonb => {
            return document::field_into(binder, value, to, false);
        }
        // It has no declared type, and JSON has no other way to write most types.
        value if matches!(type_of(&value), Some(DataType::Text(_))) => {
            return binder.convert(value, to, false);
        }
        value => value,
    };
    binder.assigned(collection, column, value)
}

/// The column and the path in it that an assignment names, where that is no column; and what is there now.
fn assigned_field(
    binder: &mut Binder<'_>,
    collection: &Collection,
    name: &ast::ObjectName,
) -> Result<Option<(usize, Vec<String>, Expr)>> {
    let Some(at) = collection.document() else {
        return Ok(None);
    };
    let parts = name_parts(name)?.into_iter().map(nodedb_sql::name::field);
    let mut parts: Vec<String> = parts.collect();
    let column = match collection.column(&parts[0]) {
        Some(_) if parts.len() == 1 => return Ok(None),
        Some(column) => {
            parts.remove(0);
            column
        }
        None if parts == [DOCUMENT] => return Ok(None),
        None => {
            if parts[0] == DOCUMENT {
                parts.remove(0);
            }
            at
        }
    };
    let definition = &collection.columns[column];
    if definition.data_type != DataType::Jsonb {
        let message = format!("column \"{}\" has no fields", definition.name);
        return Err(Failure::new(SqlState::DatatypeMismatch, message));
    }
    let target = binder
        .levels
        .scopes
        .last()
        .and_then(|scope| scope.relations.first());
    let id = target.and_then(|target| {
        if column == at {
            target.document
        } else {
            let mut columns = target.columns.iter();
            columns.find(|c| c.name == definition.name).map(|c| c.id)
        }
    });
    let id = id.ok_or_else(|| Failure::internal("a document without its column"))?;
    let id = binder.statement.permissions.masked.plain(id);
    binder.statement.permissions.names(id);
    Ok(Some((column, parts, Expr::column(id, DataType::Jsonb))))
}

/// Binds `SET a.b = value` or `UNSET a.b` as an assignment to the column that contains the field. Returns false if the
/// name is not a field. Call [`remove_fields`] with all `paths` afterwards.
pub(super) fn assign_field(
    binder: &mut Binder<'_>,
    collection: &Collection,
    name: &ast::ObjectName,
    value: &ast::Expr,
    assignments: &mut Vec<(usize, Expr)>,
    paths: &mut Vec<AssignedPath>,
) -> Result<bool> {
    let Some((column, steps, stored)) = assigned_field(binder, collection, name)? else {
        return if is_unset(value) {
            Err(Failure::unsupported("UNSET of a column")
                .with_hint("Set it to NULL, or to DEFAULT."))
        } else {
            Ok(false)
        };
    };
    let path = AssignedPath {
        column,
        steps,
        stored,
        is_removed: is_unset(value) || is_default(value),
    };
    paths
        .iter()
        .try_for_each(|other| path.check_beside(other))?;
    if !path.is_removed {
        let value = match binder.expr(value)? {
            Expr::Unknown(Unknown::Null) => Expr::Constant(Value::Null, DataType::Jsonb),
            value if type_of(&value) == Some(DataType::Jsonb) => value,
            // GeoJSON would lose M and some digits.
            value if matches!(type_of(&value), Some(DataType::Geometry(_))) => {
                let digits = binder.convert(value, DataType::Text(None), true)?;
                binder.call("to_jsonb", vec![digits], Span::empty())?
            }
            value => binder.call("to_jsonb", vec![value], Span::empty())?,
        };
        let own = document::field(path.stored.clone(), &path.steps)?;
        let value = document::strict_in(value, &own)?;
        change_path(binder, &path, Some(value), assignments)?;
        // `SET document.a = …` must not create a field beside a column `a`.
        let first = path.steps.first();
        if first.is_some_and(|step| collection.column(step).is_some())
            && let Some((_, changed)) = assignments.pop()
        {
            assignments.push((column, whole_document(binder, collection, column, changed)?));
        }
    }
    paths.push(path);
    Ok(true)
}

/// Applies the `UNSET` paths after all other assignments, removing higher array indexes first. So every array index
/// refers to the array as it was before the statement.
pub(super) fn remove_fields(
    binder: &mut Binder<'_>,
    mut paths: Vec<AssignedPath>,
    assignments: &mut Vec<(usize, Expr)>,
) -> Result<()> {
    paths.retain(|path| path.is_removed);
    paths.sort_by_cached_key(|path| {
        let places = path.steps.iter().map(|step| step.parse::<i64>().ok());
        std::cmp::Reverse(places.collect::<Vec<_>>())
    });
    let mut paths = paths.iter();
    paths.try_for_each(|path| change_path(binder, path, None, assignments))
}

/// Sets a field to a value, or removes it.
fn change_path(
    binder: &mut Binder<'_>,
    path: &AssignedPath,
    value: Option<Expr>,
    assignments: &mut Vec<(usize, Expr)>,
) -> Result<()> {
    let before = assignments.iter().position(|(c, _)| *c == path.column);
    let now = before.map_or_else(|| path.stored.clone(), |at| assignments.remove(at).1);
    let function = if value.is_some() { SET } else { UNSET };
    let steps = path.steps.iter().map(|step| text(step));
    let arguments = [now].into_iter().chain(value).chain(steps);
    let changed = binder.call(function, arguments.collect(), Span::empty())?;
    assignments.push((path.column, changed));
    Ok(())
}

/// Binds `SET document = value`, which replaces all fields at once. Adds a check that no field has the name of a
/// column.
pub(super) fn whole_document(
    binder: &mut Binder<'_>,
    collection: &Collection,
    target: usize,
    value: Expr,
) -> Result<Expr> {
    if collection.document() != Some(target) {
        return Ok(value);
    }
    let names = own_columns(collection, target).map(|c| text(&collection.columns[c].name));
    let arguments = [value].into_iter().chain(names);
    binder.call(CHECKED, arguments.collect(), Span::empty())
}
