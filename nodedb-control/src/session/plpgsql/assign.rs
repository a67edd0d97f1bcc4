//! Assignments to variables, fields and elements, and of rows to lists of targets.

use std::rc::Rc;
use std::sync::{Arc, LazyLock};

use nodedb_expr::expr::simple::assigned;
use nodedb_expr::function::json_part::with_json_part;
use nodedb_expr::function::relative_time::{is_relative, is_temporal, parse_at};
use nodedb_expr::function::subscript::{with_element, with_slice};
use nodedb_expr::function::{geometric, hstore};
use nodedb_query::settings::plpgsql::ExtraCheck;
use nodedb_query::{VariableUse, Variables, no_record_field, unassigned_record};
use nodedb_sql::build::Sql;
use nodedb_sql::parse::Parsed;
use nodedb_sql::plpgsql::{Access, Slot, SqlId, Target};
use nodedb_sql::sql;
use nodedb_types::datatype::table::hstore::HSTORE;
use nodedb_types::datatype::{Declared, Field};
use nodedb_types::text::Style;
use nodedb_types::value::{Element, Record};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

use super::compiled::{CastType, Layout, VariableType};
use super::cursor::RowReader;
use super::extra;
use super::frame::{Content, Row};
use super::machine::Machine;

/// A step into a value, with its subscripts evaluated.
enum Key<'a> {
    Field(&'a str),
    Element(Value),
    Slice(Option<Value>, Option<Value>),
}

impl Machine<'_> {
    /// Assigns a value to a PL/pgSQL variable, or to one of its fields or elements.
    #[inline]
    pub async fn assign(&mut self, target: &Target, mut value: Value) -> Result<()> {
        if let Value::Text(text) = &value
            && let Some(of) = self.temporal_type(target)
            && is_relative(text, of)
        {
            value = parse_at(text, &of, self.session.style(), self.session.now_us())?;
        }
        if target.path.is_empty() && !self.code.is_checked(target.slot) {
            self.frame.set(target.slot, value, self.session.style())
        } else {
            Box::pin(self.assign_part(target.slot, &target.path, value)).await
        }
    }

    /// The type of a variable or of one of its fields, if it has dates or times. A text for it may be `now` or `today`.
    fn temporal_type(&self, target: &Target) -> Option<DataType> {
        let (declared, content) = (&self.code.types[target.slot], self.frame.get(target.slot));
        let of = match (declared, content, &target.path[..]) {
            (VariableType::Scalar(of), _, []) => *of,
            (VariableType::Cast(cast), _, []) => cast.data_type,
            (_, Content::Row(row), [Access::Field(name)]) => {
                let layout = row.layout.as_ref()?;
                layout.fields[layout.position(name)?].data_type
            }
            _ => return None,
        };
        is_temporal(of).then_some(of)
    }

    /// Assigns `value` to the field or element of a PL/pgSQL variable that `path` selects, as in `r.a[1] := value`. With an
    /// empty `path`, assigns the whole variable. That is used if the value needs a SQL `CAST` or the check of a domain.
    pub async fn assign_part(&mut self, slot: Slot, path: &[Access], value: Value) -> Result<()> {
        let keys = self.keys(path).await?;
        let (code, style) = (self.code, self.session.style().clone());
        let name = &code.body.variables[slot].name;
        if let (Content::Row(row), [Key::Field(field), rest @ ..]) =
            (self.frame.get(slot), &keys[..])
        {
            let layout = row.layout.as_ref().ok_or_else(|| unassigned_record(name))?;
            let at = layout
                .position(field)
                .ok_or_else(|| no_record_field(name, field))?;
            let old = || {
                self.frame.value(VariableUse {
                    slot,
                    field: Some(at),
                })
            };
            let value = updated(&old, layout.fields[at].data_type, rest, value, &style)?;
            let declared = layout.fields[at].declared();
            self.check_domain(declared, &value).await?;
            return self.frame.set_field(slot, at, value);
        }
        let old = || self.frame.get(slot).to_value();
        let value = match &code.types[slot] {
            VariableType::Scalar(data_type) => updated(&old, *data_type, &keys, value, &style)?,
            VariableType::Cast(cast) => {
                let value = updated(&old, cast.data_type, &keys, value, &style)?;
                self.cast(cast, value).await?
            }
            VariableType::Row(layout) if keys.is_empty() => {
                let row = match value {
                    Value::Record(_) => Row::of_value(value)?,
                    other => Row::of_value(assigned(other, &DataType::Record(layout.of), &style)?)?,
                };
                return self.assign_whole_row(slot, row).await;
            }
            _ if keys.is_empty() => value,
            _ => return Err(not_subscriptable("record")),
        };
        match (code.attributes[slot].domain, &code.types[slot]) {
            (Some(domain), _) => self.check_domain(domain, &value).await?,
            (None, VariableType::Scalar(of))
                if keys.iter().any(|key| matches!(key, Key::Field(_))) =>
            {
                self.check_domain((*of).into(), &value).await?
            }
            _ => {}
        }
        self.frame.set(slot, value, &style)
    }

    async fn keys<'p>(&mut self, path: &'p [Access]) -> Result<Vec<Key<'p>>> {
        let mut keys = Vec::with_capacity(path.len());
        for access in path {
            keys.push(match access {
                Access::Field(name) => Key::Field(name),
                Access::Element(position) => Key::Element(self.value(*position).await?),
                Access::Slice(from, to) => {
                    Key::Slice(self.optional(*from).await?, self.optional(*to).await?)
                }
            });
        }
        Ok(keys)
    }

    /// Evaluates an optional expression. Returns `None` if `id` is `None`.
    pub async fn optional(&mut self, id: Option<SqlId>) -> Result<Option<Value>> {
        match id {
            Some(id) => self.value(id).await.map(Some),
            None => Ok(None),
        }
    }

    /// Assigns a row to a row variable or a record. A field is checked against its domain unless it has that domain already.
    async fn assign_whole_row(&mut self, slot: Slot, mut row: Row) -> Result<()> {
        let code = self.code;
        if let VariableType::Row(layout) = &code.types[slot]
            && layout.has_domain
        {
            row = self.checked_row(row, layout).await?;
        }
        self.frame.set_row(slot, row, self.session.style())
    }

    /// Converts a row to `layout`, and checks each field against its domain unless it has that domain already.
    pub(super) async fn checked_row(&mut self, row: Row, layout: &Rc<Layout>) -> Result<Row> {
        let given = row.layout.as_ref().map(|own| own.fields.clone());
        let given = given.unwrap_or_default();
        let row = row.converted(layout, self.session.style())?;
        let values = row.values.iter().flatten();
        for (at, (field, value)) in layout.fields.iter().zip(values).enumerate() {
            if given.get(at).map(Field::declared) != Some(field.declared()) {
                Box::pin(self.check_domain(field.declared(), value)).await?;
            }
        }
        Ok(row)
    }

    /// Fails with 23514 or 23502 if `value` violates a constraint of a domain in the type `declared`.
    async fn check_domain(&mut self, declared: Declared, value: &Value) -> Result<()> {
        static STATEMENT: LazyLock<Result<Arc<Parsed>>> = LazyLock::new(|| {
            sql!("SELECT {}", Sql::parameter(1))
                .statement()
                .map(Arc::new)
        });
        if !declared.has_domain() {
            return Ok(());
        }
        let variables = Variables {
            checked_as: Some(declared),
            ..Variables::of_arguments("", [("", declared.data_type)])
        };
        self.select(&(*STATEMENT).clone()?, variables, value.clone())
            .await
            .map(drop)
    }

    async fn cast(&mut self, cast: &CastType, value: Value) -> Result<Value> {
        let from = value.data_type_hint().unwrap_or(cast.data_type);
        self.select(
            &cast.statement,
            Variables::of_arguments("", [("", from)]),
            value,
        )
        .await
    }

    /// Runs a query that computes one value from `value`, its only variable.
    async fn select(
        &mut self,
        query: &Arc<Parsed>,
        variables: Variables,
        value: Value,
    ) -> Result<Value> {
        let prepared = self
            .session
            .prepare_inner(query, &Arc::new(variables))
            .await?;
        let execution = self.session.run_inner(&prepared, &[value].into()).await?;
        let row = RowReader::new(execution, None)?.next().await?;
        Ok(row.and_then(|mut row| row.pop()).unwrap_or(Value::Null))
    }

    /// Stores a result row in PL/pgSQL variables, as `INTO` does. A single row or record variable receives the whole row.
    /// Otherwise each target receives one column, in order, or NULL if the row has too few columns.
    pub async fn assign_row(&mut self, targets: &[Target], row: Row) -> Result<()> {
        let code = self.code;
        let is_row = |target: &Target| {
            target.path.is_empty()
                && matches!(
                    code.types[target.slot],
                    VariableType::Row(_) | VariableType::Record
                )
        };
        let wanted = match targets {
            [only] if is_row(only) => match &code.types[only.slot] {
                VariableType::Row(layout) => Some(layout.fields.len()),
                _ => None,
            },
            all => Some(all.len()),
        };
        if let (Some(wanted), Some(values)) = (wanted, &row.values)
            && wanted != values.len()
        {
            extra::report(self.session, ExtraCheck::StrictMultiAssignment, || {
                let message = "number of source and target fields in assignment does not match";
                Failure::new(SqlState::DatatypeMismatch, message)
            })?;
        }
        match targets {
            [only] if is_row(only) => {
                return self.assign_whole_row(only.slot, row).await;
            }
            [first, ..] if is_row(first) => {
                let message = "record variable cannot be part of multiple-item INTO list";
                return Err(Failure::new(SqlState::SyntaxError, message));
            }
            _ => {}
        }
        for (target, value) in targets.iter().zip(row.into_fields()) {
            self.assign(target, value?).await?;
        }
        Ok(())
    }
}

fn not_subscriptable(type_name: &str) -> Failure {
    let message =
        format!("cannot subscript type {type_name} because it does not support subscripting");
    Failure::new(SqlState::DatatypeMismatch, message)
}

/// The value of type `of` in which the part that `keys` name is `new`.
fn updated(
    old: &dyn Fn() -> Result<Value>,
    of: DataType,
    keys: &[Key<'_>],
    new: Value,
    style: &Style,
) -> Result<Value> {
    match (keys, of) {
        ([], _) => assigned(new, &of, style),
        ([Key::Field(name), rest @ ..], DataType::Record(row)) => {
            let layout = Layout::new(row);
            let at = layout
                .position(name)
                .ok_or_else(|| no_record_field(&of.name(), name))?;
            let mut values = match old()? {
                Value::Record(record) => record.values()?,
                _ => vec![Value::Null; layout.fields.len()],
            };
            values[at] = updated(
                &|| Ok(values[at].clone()),
                layout.fields[at].data_type,
                rest,
                new,
                style,
            )?;
            Record::new(row, &values).map(Value::Record)
        }
        ([Key::Field(name), ..], _) => {
            let name_of_type = of.plain_name();
            let message = format!(
                "cannot assign to field \"{name}\" because its type {name_of_type} is not a composite type"
            );
            Err(Failure::new(SqlState::DatatypeMismatch, message))
        }
        (_, DataType::Array(element)) => {
            budget::scope(|| updated_array(&old()?, element, keys, new, style))
        }
        (_, DataType::Jsonb) => budget::scope(|| updated_json(old()?, keys, new, style)),
        ([Key::Element(key)], HSTORE) => {
            let text = |value| assigned(value, &DataType::Text(None), style);
            budget::scope(|| hstore::with_key(&[old()?, text(new)?, text(key.clone())?]))
        }
        ([Key::Element(at)], _) if let Some(part) = geometric::part_type(of) => {
            let at = assigned(at.clone(), &DataType::Int4, style)?;
            geometric::with_part(&[old()?, assigned(new, &part, style)?, at], &of)
        }
        _ => Err(not_subscriptable(&of.plain_name())),
    }
}

/// Replaces the part of a `jsonb` value that `keys` name.
fn updated_json(old: Value, keys: &[Key<'_>], new: Value, style: &Style) -> Result<Value> {
    let mut arguments = vec![old, assigned(new, &DataType::Jsonb, style)?];
    for key in keys {
        arguments.push(match key {
            Key::Element(Value::Int2(at)) => Value::Int4((*at).into()),
            Key::Element(step @ (Value::Null | Value::Int4(_) | Value::Text(_))) => step.clone(),
            _ => {
                let message = "a subscript of jsonb must be one integer or text";
                return Err(Failure::new(SqlState::DatatypeMismatch, message));
            }
        });
    }
    with_json_part(&arguments)
}

/// Replaces the element or the slice that the first of `keys` name.
fn updated_array(
    old: &Value,
    element: Element,
    keys: &[Key<'_>],
    new: Value,
    style: &Style,
) -> Result<Value> {
    let position = |value: &Value| match assigned(value.clone(), &DataType::Int4, style)? {
        Value::Int4(position) => Ok(position),
        _ => {
            let message = "array subscript in assignment must not be null";
            Err(Failure::new(SqlState::NullValueNotAllowed, message))
        }
    };
    let (mut bounds, mut is_slice) = (Vec::new(), false);
    for key in keys {
        bounds.push(match key {
            Key::Element(at) => [Some(1), Some(position(at)?)],
            Key::Slice(from, to) => [
                from.as_ref().map(position).transpose()?,
                to.as_ref().map(position).transpose()?,
            ],
            Key::Field(_) => break,
        });
        is_slice |= matches!(key, Key::Slice(..));
    }
    let rest = &keys[bounds.len()..];
    if is_slice {
        let source = updated(
            &|| Ok(Value::Null),
            DataType::Array(element),
            rest,
            new,
            style,
        )?;
        return with_slice(old, element, &bounds, &source);
    }
    let subscripts: Vec<i32> = bounds.iter().filter_map(|[_, at]| *at).collect();
    with_element(old, element, &subscripts, |old| {
        updated(&|| Ok(old.clone()), element.into(), rest, new, style)
    })
}
