//! The variables and the result of a trigger function.
//!
//! `NEW` and `OLD` have the columns that the table shows. Its hidden columns pass through a call unchanged.

use nodedb_sql::plpgsql::{Slot, TRIGGER_VARIABLES};
use nodedb_transaction::transaction::routine_calls::TriggerData;
use nodedb_types::datatype::table::identifier::OID;
use nodedb_types::datatype::table::string::NAME;
use nodedb_types::value::{Array, Dimension, Element};
use nodedb_types::{DataType, Failure, Result, Value};

use super::compiled::VariableType;
use super::frame::{Content, Row};
use super::machine::Machine;
use super::result::{check_fields, row_of};

const NEW: Slot = 0;
const OLD: Slot = 1;
const TEXT: DataType = DataType::Text(None);

/// Returns the types of [`TRIGGER_VARIABLES`]. `row` is the row type of the trigger's table.
pub(super) fn variable_types(row: DataType) -> [VariableType; TRIGGER_VARIABLES.len()] {
    TRIGGER_VARIABLES.map(|name| match name {
        "new" | "old" => VariableType::of(row),
        "tg_relid" => VariableType::Scalar(OID),
        "tg_name" | "tg_relname" | "tg_table_name" | "tg_table_schema" => {
            VariableType::Scalar(NAME)
        }
        "tg_nargs" => VariableType::Scalar(DataType::Int4),
        "tg_argv" => VariableType::Scalar(DataType::Array(Element::Text(None))),
        _ => VariableType::Scalar(TEXT),
    })
}

/// The value of a variable other than `NEW` and `OLD`.
fn value_of(name: &str, data: &TriggerData) -> Result<Value> {
    let trigger = &data.definition;
    Ok(match name {
        "tg_name" => (*trigger.name).into(),
        "tg_when" => Value::from(trigger.timing.name()),
        "tg_level" => Value::from(if trigger.is_per_row {
            "ROW"
        } else {
            "STATEMENT"
        }),
        "tg_op" => Value::from(data.event.name()),
        "tg_relid" => Value::Int8(nodedb_expr::oid::table_oid(&data.table)).coerce(&OID)?,
        "tg_relname" | "tg_table_name" => (*data.table.name).into(),
        "tg_table_schema" => data.table.name.schema().into(),
        "tg_nargs" => Value::Int4(trigger.arguments.len() as i32),
        "tg_argv" if !trigger.arguments.is_empty() => {
            let texts: Vec<_> = trigger.arguments.iter().cloned().map(Value::Text).collect();
            let dimension = Dimension {
                lower: 0,
                ..Dimension::of_length(texts.len())
            };
            Value::Array(Array::shaped(Element::Text(None), &[dimension], &texts)?)
        }
        _ => Value::Null,
    })
}

impl Machine<'_> {
    /// Initializes the special variables of a trigger function, such as `NEW` and `OLD`, from `data`. To avoid copying, it
    /// moves the user-visible columns out of the rows in `data`, and leaves NULLs there.
    pub fn set_trigger(&mut self, data: &mut TriggerData) -> Result<()> {
        let style = self.session.style();
        for (slot, row) in [(NEW, &mut data.new), (OLD, &mut data.old)] {
            let (Some(row), VariableType::Row(layout)) = (row, &self.code.types[slot]) else {
                continue;
            };
            let shown = data
                .table
                .shown()
                .map(|(at, _)| std::mem::replace(&mut row[at], Value::Null));
            let (layout, values) = (Some(layout.clone()), Some(shown.collect()));
            self.frame.set_row(slot, Row { layout, values }, style)?;
        }
        for (slot, name) in TRIGGER_VARIABLES.iter().enumerate().skip(OLD + 1) {
            self.frame.set(slot, value_of(name, data)?, style)?;
        }
        self.frame.tables = data.tables.iter().map(|table| table.rows.clone()).collect();
        Ok(())
    }

    /// Converts `operand`, the value that a trigger function gave to `RETURN`, to a complete row of the table. Hidden
    /// columns keep their values from `data`. Returns `None` if the function returned NULL, or for a statement-level
    /// trigger.
    pub fn trigger_result(
        &self,
        operand: Option<Content>,
        data: TriggerData,
    ) -> Result<Option<Vec<Value>>> {
        let VariableType::Row(expected) = &self.code.types[NEW] else {
            return Err(Failure::internal("a trigger without a row type"));
        };
        let row = operand.map(row_of).transpose()?.unwrap_or_default();
        let (Some(given), Some(_), Some(mut whole)) =
            (&row.layout, &row.values, data.new.or(data.old))
        else {
            return Ok(None);
        };
        if given.of != expected.of {
            let message =
                "returned row structure does not match the structure of the triggering table";
            check_fields(&given.fields, &expected.types(), message)?;
        }
        let values = row.converted(expected, self.session.style())?.values;
        for ((at, _), value) in data.table.shown().zip(values.into_iter().flatten()) {
            whole[at] = value;
        }
        Ok(Some(whole))
    }
}
