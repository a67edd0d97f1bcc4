//! Assignments to an element of an array or to a field of a row: `SET tags[2] = …`, `SET address.city = …`.
//!
//! They become an assignment of the whole column. Several of them to one column are applied in their order.

use nodedb_sql::extension::subscript_of;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast;

use super::is_default;
use crate::bind::expression::number;
use crate::bind::name::fold_case;
use crate::bind::record::call;
use crate::bind::{Binder, type_of};
use crate::expr::Expr;
use crate::expr::types::{casts_implicitly, casts_on_assignment};
use crate::function::json_part::WITH_JSON_PART;
use crate::function::record::WITH_PART;
use crate::rel::Scan;

impl Binder<'_> {
    /// The column of which an assignment names a part, and its new value. `None` if it names no such part. `earlier`:
    /// the assignments to parts before it.
    pub(super) fn assign_part(
        &mut self,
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
        if is_default(value) {
            return Err(Failure::unsupported(
                "setting an element or a field to DEFAULT",
            ));
        }
        self.check_updatable(value, collection, target)?;
        let whole = match earlier.iter().position(|(known, _)| *known == target) {
            Some(at) => earlier.remove(at).1,
            None => {
                self.names(scan.columns[target]);
                Expr::column(scan.columns[target], collection.columns[target].data_type)
            }
        };
        if is_json {
            return Ok(Some((
                target,
                self.with_json_part(whole, steps, value, &column)?,
            )));
        }
        let is_subscript = |step: &ast::ObjectNamePart| {
            step.as_ident()
                .is_none_or(|name| number(&name.value).is_ok())
        };
        if steps.windows(2).any(|pair| pair.iter().all(is_subscript)) {
            return Err(Failure::unsupported("a subscript of several dimensions"));
        }
        let mut of = whole.data_type();
        let mut arguments = vec![whole, Expr::bool(true)];
        for step in steps {
            let position;
            (position, of) = self.step_of(of, step, &column)?;
            arguments.push(position);
        }
        let value = self.expr(value)?;
        if let Some(from) =
            type_of(&value).filter(|from| !casts_on_assignment(*from, of) && !self.is_field(&value))
        {
            let (of, from) = (of.plain_name(), from.plain_name());
            let message = format!(
                "a part of column \"{column}\" is of type {of} but expression is of type {from}"
            );
            return Err(Failure::new(SqlState::DatatypeMismatch, message)
                .with_hint("You will need to rewrite or cast the expression."));
        }
        arguments[1] = self.coerce(value, of)?;
        Ok(Some((
            target,
            call(&WITH_PART, arguments, collection.columns[target].data_type),
        )))
    }

    fn with_json_part(
        &mut self,
        whole: Expr,
        steps: &[ast::ObjectNamePart],
        value: &ast::Expr,
        column: &str,
    ) -> Result<Expr> {
        let mismatch = |message| Err(Failure::new(SqlState::DatatypeMismatch, message));
        let value = self.expr(value)?;
        if let Some(from) =
            type_of(&value).filter(|from| !casts_on_assignment(*from, DataType::Jsonb))
        {
            let from = from.plain_name();
            return mismatch(format!(
                "subscripted assignment to \"{column}\" requires type jsonb but expression is of type {from}"
            ));
        }
        let mut arguments = vec![whole, self.coerce(value, DataType::Jsonb)?];
        for step in steps {
            let subscript = match (
                subscript_of(step),
                step.as_ident().map(|name| number(&name.value)),
            ) {
                (Some(written), _) => self.typed(written)?,
                (_, Some(Ok(constant))) => constant,
                _ => return self.step_of(DataType::Jsonb, step, column).map(|(e, _)| e),
            };
            let mut fitting = [DataType::Int4, DataType::Text(None)].into_iter();
            let Some(to) = fitting.find(|to| casts_implicitly(subscript.data_type(), *to)) else {
                return mismatch(format!(
                    "subscript type {} is not supported",
                    subscript.data_type().plain_name()
                ));
            };
            arguments.push(self.coerce(subscript, to)?);
        }
        Ok(call(&WITH_JSON_PART, arguments, DataType::Jsonb))
    }

    /// The position that a subscript or a field's name selects in a value of a type, and the type of what is there.
    fn step_of(
        &mut self,
        of: DataType,
        step: &ast::ObjectNamePart,
        column: &str,
    ) -> Result<(Expr, DataType)> {
        let mismatch = |message| Err(Failure::new(SqlState::DatatypeMismatch, message));
        let name = step.as_ident().map(fold_case).unwrap_or_default();
        // The parser writes a constant subscript like a name.
        let subscript = match subscript_of(step) {
            Some(written) => Some(self.expr(written)?),
            None => number(&name).ok(),
        };
        match (of, subscript) {
            (DataType::Array(element), Some(at)) => match type_of(&at) {
                Some(from) if !casts_on_assignment(from, DataType::Int4) => {
                    mismatch("array subscript must have type integer".to_owned())
                }
                _ => Ok((self.coerce(at, DataType::Int4)?, element.into())),
            },
            (DataType::Record(row), _) if step.as_ident().is_some() => {
                let fields = row.fields().unwrap_or_default();
                let Some(at) = fields.iter().position(|field| field.name == name) else {
                    let message = format!(
                        "cannot assign to field \"{name}\" of column \"{column}\" because there is no such column in data type {}",
                        of.name()
                    );
                    return Err(Failure::new(SqlState::UndefinedColumn, message));
                };
                Ok((
                    Expr::Constant(Value::Int4(at as i32), DataType::Int4),
                    fields[at].data_type,
                ))
            }
            (_, Some(_)) => mismatch(format!(
                "cannot subscript type {} because it does not support subscripting",
                of.name()
            )),
            (_, None) => mismatch(format!(
                "cannot assign to field \"{name}\" of column \"{column}\" because its type {} is not a composite type",
                of.name()
            )),
        }
    }
}
