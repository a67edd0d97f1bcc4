//! The results of functions and procedures: `RETURN`, `RETURN NEXT`, `RETURN QUERY` and output parameters.

use std::rc::Rc;

use nodedb_expr::expr::simple::{assigned, is_same_type, value_bytes};
use nodedb_expr::routine::{Callee, RoutineKind};
use nodedb_sql::plpgsql::{Operand, Rows, Slot};
use nodedb_transaction::transaction::routine_calls::Returned;
use nodedb_types::datatype::table::pseudo::void;
use nodedb_types::datatype::{Field, RowType};
use nodedb_types::value::Record;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::compiled::Layout;
use super::frame::{Content, Row};
use super::machine::Machine;

/// Collects the result of a function or procedure call. It holds the declared result type and, for a set-returning
/// function, the rows returned so far.
pub(super) struct Output<'a> {
    callee: &'a Callee,
    /// Set if the result is a row whose fields are known.
    layout: Option<Rc<Layout>>,
    rows: Vec<Value>,
}

impl<'a> Output<'a> {
    pub fn new(callee: &'a Callee) -> Output<'a> {
        let layout = match callee.returns {
            DataType::Record(of) if of != RowType::ANY => Some(Layout::new(of)),
            _ => None,
        };
        let rows = Vec::new();
        Output {
            callee,
            layout,
            rows,
        }
    }

    /// The slots of the output parameters.
    fn slots(&self) -> impl Iterator<Item = Slot> + use<'a> {
        let all = self.callee.routine.parameters.iter().enumerate();
        all.filter(|(_, parameter)| parameter.mode.is_output())
            .map(|(slot, _)| slot)
    }
}

/// Checks that a row's fields have the `expected` types, without converting any. Fails with 42804 and `message` if they do
/// not.
pub(super) fn check_fields(given: &[Field], expected: &[DataType], message: &str) -> Result<()> {
    let mut pairs = given
        .iter()
        .map(|field| field.data_type)
        .zip(expected)
        .enumerate();
    let is_any_row = |given, expected| {
        matches!(
            (given, expected),
            (DataType::Record(_), DataType::Record(_))
        )
    };
    let detail = match pairs.find(|(_, (given, to))| {
        !is_same_type(given.numbered_form(), to.numbered_form()) && !is_any_row(*given, **to)
    }) {
        Some((at, (given, expected))) => {
            let (given, expected, column) = (given.name(), expected.name(), at + 1);
            format!(
                "Returned type {given} does not match expected type {expected} in column {column}."
            )
        }
        None if given.len() == expected.len() => return Ok(()),
        None => {
            let (given, expected) = (given.len(), expected.len());
            format!(
                "Number of returned columns ({given}) does not match expected column count ({expected})."
            )
        }
    };
    Err(Failure::new(SqlState::DatatypeMismatch, message).with_detail(detail))
}

/// Converts the operand of a `RETURN` to a row. Fails with 42804 for a scalar.
pub(super) fn row_of(operand: Content) -> Result<Row> {
    match operand {
        Content::Row(row) => Ok(row),
        Content::Scalar(value @ (Value::Null | Value::Record(_))) => Row::of_value(value),
        _ => {
            let message =
                "cannot return non-composite value from function returning composite type";
            Err(Failure::new(SqlState::DatatypeMismatch, message))
        }
    }
}

impl<'a> Machine<'a> {
    fn output(&self) -> Result<&Output<'a>> {
        self.output
            .as_ref()
            .ok_or_else(|| Failure::internal("a result of no function"))
    }

    /// An operand as a value of the result's type. `mismatch`: the message for a row with other fields.
    async fn returned(&mut self, operand: Content, mismatch: &str) -> Result<Value> {
        let (output, style) = (self.output()?, self.session.style());
        if !matches!(output.callee.returns, DataType::Record(_)) {
            return assigned(operand.to_value()?, &output.callee.returns, style);
        }
        let row = row_of(operand)?;
        match (output.layout.clone(), &row.layout) {
            (Some(expected), Some(given)) if row.values.is_some() && given.of != expected.of => {
                check_fields(&given.fields, &expected.types(), mismatch)?;
                self.as_result(row, &expected).await
            }
            _ => row.to_value(),
        }
    }

    /// Converts a row to the type of the result. The caller checks the domains of a composite type, but not those of a
    /// table's row.
    async fn as_result(&mut self, row: Row, layout: &Rc<Layout>) -> Result<Value> {
        if layout.has_domain && !layout.of.is_composite() {
            Box::pin(self.checked_row(row, layout)).await?.to_value()
        } else {
            row.converted(layout, self.session.style())?.to_value()
        }
    }

    /// The present values of the output parameters, as one value of the result's type.
    fn output_parameters(&self) -> Result<Value> {
        let output = self.output()?;
        let values = output.slots().map(|slot| self.frame.get(slot).to_value());
        let mut values = values.collect::<Result<Vec<_>>>()?;
        let is_row = values.len() > 1 || output.callee.routine.kind == RoutineKind::Procedure;
        match output.layout.as_ref().filter(|_| is_row) {
            Some(layout) if !values.is_empty() => {
                Record::new(layout.of, &values).map(Value::Record)
            }
            _ => Ok(values.pop().unwrap_or(Value::Null)),
        }
    }

    /// Builds the result of a finished PL/pgSQL call. `operand` is the value that was given to `RETURN`. Without one, the
    /// result is void or consists of the output parameters. A set-returning function returns the rows that it has
    /// collected.
    pub async fn result(&mut self, operand: Option<Content>) -> Result<Returned> {
        let callee = self.output()?.callee;
        if callee.routine.returns_set {
            let rows = self.output.take().map(|output| output.rows);
            return Ok(Returned::Set(rows.unwrap_or_default()));
        }
        Ok(Returned::Value(match operand {
            Some(operand) => {
                self.returned(
                    operand,
                    "returned record type does not match expected record type",
                )
                .await?
            }
            None if callee.returns_void() && callee.routine.kind == RoutineKind::Function => void(),
            None => self.output_parameters()?,
        }))
    }

    fn add_row(&mut self, row: Value) -> Result<()> {
        // The list of rows doubles when it grows.
        self.frame
            .charge(2 * size_of::<Value>() + value_bytes(&row))?;
        if let Some(output) = &mut self.output {
            output.rows.push(row);
        }
        Ok(())
    }

    pub async fn return_next(&mut self, operand: Option<Operand>) -> Result<()> {
        let row = match operand {
            Some(operand) => {
                let operand = self.operand(operand).await?;
                self.returned(operand, "wrong record type supplied in RETURN NEXT")
                    .await?
            }
            None => self.output_parameters()?,
        };
        let row = match (row, &self.output()?.layout) {
            (Value::Null, Some(layout)) => Value::Record(Record::new(
                layout.of,
                &vec![Value::Null; layout.fields.len()],
            )?),
            (row, _) => row,
        };
        self.add_row(row)
    }

    pub async fn return_query(&mut self, query: &Rows) -> Result<()> {
        const MISMATCH: &str = "structure of query does not match function result type";
        let ready = self
            .query(query)
            .await
            .map_err(|failure| match failure.code() {
                SqlState::InvalidCursorDefinition => {
                    Failure::new(SqlState::SyntaxError, "query does not return tuples")
                }
                _ => failure,
            })?;
        let mut rows = self.start(&ready).await?;
        let (returns, layout) = (self.output()?.callee.returns, self.output()?.layout.clone());
        let checked = match (&layout, returns) {
            (Some(layout), _) => check_fields(rows.fields(), &layout.types(), MISMATCH),
            (None, DataType::Record(_)) => Ok(()),
            (None, scalar) => check_fields(rows.fields(), &[scalar], MISMATCH),
        };
        checked.map_err(|failure| ready.failed(failure))?;
        self.row_count = 0;
        loop {
            let row = rows
                .next_row()
                .await
                .map_err(|failure| ready.failed(failure))?;
            let value = match (&row.values, &layout, returns) {
                (None, ..) => break,
                (_, Some(layout), _) => self.as_result(row, layout).await?,
                (_, None, DataType::Record(_)) => row.to_value()?,
                (_, None, _) => {
                    let only = row.into_fields().next().transpose()?;
                    assigned(only.unwrap_or(Value::Null), &returns, self.session.style())?
                }
            };
            self.add_row(value)?;
            self.row_count += 1;
            if self.row_count.is_multiple_of(PACE_ROWS) {
                self.session.pace(&self.deadline).await?;
            }
        }
        self.frame.set_found(self.row_count > 0);
        Ok(())
    }
}

/// Rows of `RETURN QUERY` between two looks at the clock.
const PACE_ROWS: u64 = 64;
