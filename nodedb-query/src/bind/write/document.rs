//! Writes of documents: fields that are named as columns are, and whole documents, whose members go to the columns
//! of their names.

use nodedb_types::schema::{DOCUMENT, Identity};
use nodedb_types::{Collection, DataType, Failure, Result, SqlState, Value};
use sqlparser::ast;
use sqlparser::tokenizer::Span;

use crate::bind::name::{fold_case, name_parts};
use crate::bind::sequence::is_default;
use crate::bind::{Binder, document, type_of};
use crate::expr::{Expr, Unknown};
use crate::function::document::{CHECKED, REST, SET, UNSET};

/// `UNSET field` comes as an assignment of this name, which users cannot write.
pub const UNSET_FIELD: &str = "\0unset";

/// What makes an object of names and values.
const OBJECT: &str = "jsonb_build_object";

/// What the columns of an INSERT are: `Some` for a field of the document, whose position they then have.
pub(super) type Fields = Vec<Option<String>>;

fn text(value: &str) -> Expr {
    Expr::Constant(Value::Text(value.to_owned()), DataType::Text(None))
}

/// The types of what an INSERT gives; a literal for a field is text.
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

fn is_unset(value: &ast::Expr) -> bool {
    matches!(value, ast::Expr::Identifier(ident) if ident.value == UNSET_FIELD)
}

/// Columns that a member of a document can go to.
fn own_columns(collection: &Collection, at: usize) -> impl Iterator<Item = usize> {
    let shown = collection.shown().map(|(column, _)| column);
    shown.filter(move |column| *column != at)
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

impl Binder<'_> {
    /// A row whose document is given as a whole, or by fields.
    pub(super) fn document_row(
        &mut self,
        collection: &Collection,
        at: usize,
        given: &mut [Option<Expr>],
        whole: Option<Expr>,
        fields: Vec<(String, Expr)>,
    ) -> Result<()> {
        let mut fields = fields;
        let whole = match whole.as_ref().and_then(members_of) {
            Some(members) => {
                for (name, value) in members {
                    let column = own_columns(collection, at);
                    let mut column = column.filter(|c| collection.columns[*c].name == name);
                    match column.next() {
                        Some(column) => {
                            given[column] = Some(self.member_into(collection, column, value)?);
                        }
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
        let named = match arguments.is_empty() && whole.is_some() {
            true => None,
            false => Some(self.call(OBJECT, arguments, Span::empty())?),
        };
        let Some(whole) = whole else {
            given[at] = named;
            return Ok(());
        };
        let (mut names, mut kept) = (vec![whole.clone()], vec![whole.clone()]);
        for column in own_columns(collection, at) {
            let definition = &collection.columns[column];
            let name = text(&definition.name);
            if definition.is_generated || definition.identity == Some(Identity::Always) {
                kept.push(name);
                continue;
            }
            names.push(name.clone());
            if given[column].is_some() {
                continue;
            }
            let has = self.call("?", vec![whole.clone(), name], Span::empty())?;
            let member = document::field(whole.clone(), std::slice::from_ref(&definition.name))?;
            let value = self.field_into(member, definition.data_type, false)?;
            given[column] = Some(Expr::Case {
                branches: vec![(has, value)],
                otherwise: Box::new(self.default_of(collection, column)?),
                data_type: definition.data_type,
            });
        }
        let mut rest = self.call(REST, names, Span::empty())?;
        if kept.len() > 1 {
            kept[0] = rest;
            rest = self.call(CHECKED, kept, Span::empty())?;
        }
        given[at] = Some(match named {
            Some(named) => self.call("||", vec![rest, named], Span::empty())?,
            None => rest,
        });
        Ok(())
    }

    /// A member of an object that is written out, on its way into a column.
    fn member_into(&mut self, collection: &Collection, column: usize, value: Expr) -> Result<Expr> {
        let to = collection.columns[column].data_type;
        let value = match value {
            Expr::Constant(Value::Text(text), _) => Expr::Unknown(Unknown::Text(text, 0)),
            Expr::Constant(Value::Null, _) => Expr::Unknown(Unknown::Null),
            value if type_of(&value) == Some(DataType::Jsonb) && to != DataType::Jsonb => {
                return self.field_into(value, to, false);
            }
            // Nobody has said what it is, and JSON has no other way to write most types.
            value if matches!(type_of(&value), Some(DataType::Text(_))) => {
                return self.convert(value, to, false);
            }
            value => value,
        };
        self.assigned(collection, column, value)
    }

    /// The column and the path in it that an assignment names, where that is no column; and what is there now.
    fn assigned_field(
        &mut self,
        collection: &Collection,
        name: &ast::ObjectName,
    ) -> Result<Option<(usize, Vec<String>, Expr)>> {
        let Some(at) = collection.document() else {
            return Ok(None);
        };
        let parts = name_parts(name)?.into_iter().map(fold_case);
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
        let target = self.scopes.last().and_then(|scope| scope.relations.first());
        let id = target.and_then(|target| match column == at {
            true => target.document,
            false => {
                let mut columns = target.columns.iter();
                columns.find(|c| c.name == definition.name).map(|c| c.id)
            }
        });
        let id = id.ok_or_else(|| Failure::internal("a document without its column"))?;
        self.names(id);
        Ok(Some((column, parts, Expr::column(id, DataType::Jsonb))))
    }

    /// `SET a.b = value` and `UNSET a.b`: what becomes of the column that has the field. True where it was one.
    pub(super) fn assign_field(
        &mut self,
        collection: &Collection,
        name: &ast::ObjectName,
        value: &ast::Expr,
        assignments: &mut Vec<(usize, Expr)>,
    ) -> Result<bool> {
        let Some((column, steps, now)) = self.assigned_field(collection, name)? else {
            return match is_unset(value) {
                true => Err(Failure::unsupported("UNSET of a column")
                    .with_hint("Set it to NULL, or to DEFAULT.")),
                false => Ok(false),
            };
        };
        let before = assignments.iter().position(|(c, _)| *c == column);
        let now = before.map_or(now, |at| assignments.remove(at).1);
        // `SET document.a = …` must not create a field beside a column `a`.
        let is_column = steps
            .first()
            .is_some_and(|step| collection.column(step).is_some());
        let steps = steps.iter().map(|step| text(step));
        let mut changed = if is_unset(value) || is_default(value) {
            let arguments = [now].into_iter().chain(steps);
            self.call(UNSET, arguments.collect(), Span::empty())?
        } else {
            let value = self.expr(value)?;
            let value = match value {
                Expr::Unknown(Unknown::Null) => Expr::Constant(Value::Null, DataType::Jsonb),
                value if type_of(&value) == Some(DataType::Jsonb) => value,
                value => self.call("to_jsonb", vec![value], Span::empty())?,
            };
            let arguments = [now, value].into_iter().chain(steps);
            self.call(SET, arguments.collect(), Span::empty())?
        };
        if is_column {
            changed = self.whole_document(collection, column, changed)?;
        }
        assignments.push((column, changed));
        Ok(true)
    }

    /// `SET document = value`: all fields at once, none of which may be a column.
    pub(super) fn whole_document(
        &mut self,
        collection: &Collection,
        target: usize,
        value: Expr,
    ) -> Result<Expr> {
        if collection.document() != Some(target) {
            return Ok(value);
        }
        let names = own_columns(collection, target).map(|c| text(&collection.columns[c].name));
        let arguments = [value].into_iter().chain(names);
        self.call(CHECKED, arguments.collect(), Span::empty())
    }
}
