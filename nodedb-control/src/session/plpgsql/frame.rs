//! The variables of one call.
//!
//! A row is kept as one value for each field, so that reading or assigning a field decodes nothing. The memory of the
//! values is charged to the account of the outermost statement.

use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::budget::account::Charge;
use nodedb_expr::expr::simple::{assigned, value_bytes};
use nodedb_query::VariableUse;
use nodedb_sql::plpgsql::Slot;
use nodedb_types::datatype::table::pseudo::RECORD;
use nodedb_types::text::Style;
use nodedb_types::value::Record;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

use super::compiled::{Compiled, Layout, VariableType};

/// Memory is charged in steps of this size, and the first one is free.
const CHARGE_BYTES: usize = 16 << 10;

/// A row, or the NULL of a row type.
#[derive(Clone, Default)]
pub(super) struct Row {
    /// The type of the row. `None` for a record variable that has not been assigned yet.
    pub layout: Option<Rc<Layout>>,
    /// The values of the fields. `None` if the row is NULL; each of its fields is then NULL too.
    pub values: Option<Vec<Value>>,
}

/// The current value of a PL/pgSQL variable.
#[derive(Clone)]
pub(super) enum Content {
    Scalar(Value),
    /// A scalar value together with its type. Used for a variable that has no declared type, such as the operand of a
    /// `CASE`.
    Operand(Value, DataType),
    Row(Row),
}

/// Prepares a value of the type `of` for an assignment. A `char(n)` becomes a `bpchar`, because only its type knows its
/// trailing blanks.
#[inline]
pub(super) fn with_blanks(value: Value, of: DataType) -> Result<Value> {
    match of {
        DataType::Char(_) => budget::scope(|| value.padded(&of).coerce(&DataType::BPCHAR)),
        _ => Ok(value),
    }
}

impl Row {
    /// Returns the fields for an assignment ([`with_blanks`]), followed by any number of NULLs.
    pub fn into_fields(self) -> impl Iterator<Item = Result<Value>> {
        let (layout, values) = (self.layout, self.values.into_iter().flatten());
        let fields = values.enumerate().map(move |(at, value)| {
            match layout.as_ref().and_then(|own| own.fields.get(at)) {
                Some(field) => with_blanks(value, field.data_type),
                None => Ok(value),
            }
        });
        fields.chain(std::iter::repeat_with(|| Ok(Value::Null)))
    }

    /// Converts a composite value or NULL to a row. Fails with 42804 for a scalar.
    pub fn of_value(value: Value) -> Result<Row> {
        match value {
            Value::Null => Ok(Row::default()),
            Value::Record(row) => Ok(Row {
                layout: Some(Layout::new(row.row_type())),
                values: Some(row.values()?),
            }),
            _ => {
                let message = "cannot assign non-composite value to a record variable";
                Err(Failure::new(SqlState::DatatypeMismatch, message))
            }
        }
    }

    pub fn to_value(&self) -> Result<Value> {
        match (&self.layout, &self.values) {
            (Some(layout), Some(values)) => Record::new(layout.of, values).map(Value::Record),
            _ => Ok(Value::Null),
        }
    }

    fn data_type(&self) -> DataType {
        self.layout
            .as_ref()
            .map_or(RECORD, |layout| DataType::Record(layout.of))
    }

    /// Converts the row to the row type `to`, matching fields by position. Missing fields become NULL, and extra ones are
    /// dropped.
    pub fn converted(self, to: &Rc<Layout>, style: &Style) -> Result<Row> {
        let is_same = self.layout.as_ref().is_some_and(|own| own.of == to.of);
        let values = match self.values {
            Some(_) if !is_same => {
                let values = self.into_fields().zip(to.fields.iter());
                Some(
                    values
                        .map(|(value, to)| assigned(value?, &to.data_type, style))
                        .collect::<Result<_>>()?,
                )
            }
            values => values,
        };
        let layout = Some(to.clone());
        Ok(Row { layout, values })
    }
}

impl Content {
    fn bytes(&self) -> usize {
        match self {
            Content::Scalar(value) | Content::Operand(value, _) => value_bytes(value),
            Content::Row(row) => row.values.iter().flatten().map(value_bytes).sum(),
        }
    }

    pub fn to_value(&self) -> Result<Value> {
        match self {
            Content::Scalar(value) | Content::Operand(value, _) => Ok(value.clone()),
            Content::Row(row) => row.to_value(),
        }
    }
}

pub(super) struct Frame<'a> {
    code: &'a Compiled,
    slots: Vec<Content>,
    /// The rows of the trigger's transition tables, in the order of [`Compiled::tables`].
    pub tables: Vec<Arc<Value>>,
    /// Lets this PL/pgSQL call skip revalidating the cached plans of its statements. A plan that was validated under the
    /// current number is used as it is. The number changes whenever plans may have become outdated.
    pub epoch: u64,
    bytes: usize,
    memory: Charge,
}

impl<'a> Frame<'a> {
    /// Creates the variables for one call of a PL/pgSQL routine. `FOUND` starts as false, and all others as NULL.
    pub fn new(code: &'a Compiled, memory: Charge) -> Frame<'a> {
        let null = |data_type: &VariableType| match data_type {
            VariableType::Scalar(_) | VariableType::Cast(_) => Content::Scalar(Value::Null),
            VariableType::Operand => Content::Operand(Value::Null, DataType::Text(None)),
            VariableType::Record => Content::Row(Row::default()),
            VariableType::Row(layout) => Content::Row(Row {
                layout: Some(layout.clone()),
                values: None,
            }),
        };
        let mut frame = Frame {
            code,
            slots: code.types.iter().map(null).collect(),
            tables: Vec::new(),
            epoch: code.next_epoch(),
            bytes: code.types.len() * size_of::<Content>(),
            memory,
        };
        frame.set_found(false);
        frame
    }

    /// Marks the routine's cached plans as possibly outdated, so that each is validated again before its next use.
    pub fn invalidate(&mut self) {
        self.epoch = self.code.next_epoch();
    }

    pub fn get(&self, slot: Slot) -> &Content {
        &self.slots[slot]
    }

    pub fn set_found(&mut self, found: bool) {
        self.slots[self.code.body.found] = Content::Scalar(Value::Bool(found));
    }

    /// Returns the value to bind for a statement parameter that refers to a PL/pgSQL variable or to one of its fields.
    #[inline]
    pub fn value(&self, used: VariableUse) -> Result<Value> {
        let Some(content) = self.slots.get(used.slot) else {
            return Ok(Value::clone(&self.tables[used.slot - self.slots.len()]));
        };
        match (content, used.field) {
            (Content::Row(row), Some(at)) => Ok(row
                .values
                .as_ref()
                .map_or(Value::Null, |values| values[at].clone())),
            // A variable of a domain over a composite type.
            (Content::Scalar(Value::Record(row)), Some(at)) => row.get(at),
            (content, _) => content.to_value(),
        }
    }

    /// Returns the current type of a variable.
    pub fn type_of(&self, slot: Slot) -> DataType {
        match (&self.code.types[slot], &self.slots[slot]) {
            (VariableType::Scalar(data_type), _) | (_, Content::Operand(_, data_type)) => {
                *data_type
            }
            (VariableType::Cast(cast), _) => cast.data_type,
            (_, Content::Row(row)) => row.data_type(),
            (_, Content::Scalar(_)) => RECORD,
        }
    }

    /// Charges `bytes` of memory that the routine call holds. Fails with 53200 if that exceeds the statement's memory
    /// limit.
    #[inline]
    pub fn charge(&mut self, bytes: usize) -> Result<()> {
        let needed = self.bytes + bytes;
        if needed > self.memory.bytes() + CHARGE_BYTES {
            self.memory.add(needed - self.memory.bytes())?;
        }
        self.bytes = needed;
        Ok(())
    }

    #[inline]
    fn store(&mut self, slot: Slot, content: Content) -> Result<()> {
        let (old, new) = (self.slots[slot].bytes(), content.bytes());
        self.charge(new.saturating_sub(old))?;
        self.bytes -= old.saturating_sub(new);
        self.slots[slot] = content;
        Ok(())
    }

    fn check_not_null(&self, slot: Slot) -> Result<()> {
        let variable = &self.code.body.variables[slot];
        if !variable.is_not_null {
            return Ok(());
        }
        let name = &variable.name;
        let message =
            format!("null value cannot be assigned to variable \"{name}\" declared NOT NULL");
        Err(Failure::new(SqlState::NullValueNotAllowed, message))
    }

    /// Assigns `value` to the PL/pgSQL variable in `slot`, converting it to the variable's type. The exception is a
    /// variable of [`VariableType::Cast`]: its conversion needs a SQL `CAST`, which the caller must have run already.
    #[inline]
    pub fn set(&mut self, slot: Slot, value: Value, style: &Style) -> Result<()> {
        match (&mut self.slots[slot], &value) {
            (Content::Scalar(Value::Int4(old)), Value::Int4(new)) => *old = *new,
            (Content::Scalar(Value::Int8(old)), Value::Int8(new)) => *old = *new,
            _ => return self.convert_and_set(slot, value, style),
        }
        Ok(())
    }

    fn convert_and_set(&mut self, slot: Slot, value: Value, style: &Style) -> Result<()> {
        if value.is_null() {
            self.check_not_null(slot)?;
        }
        let value = match &self.code.types[slot] {
            VariableType::Scalar(data_type) => assigned(value, data_type, style)?,
            VariableType::Cast(_) | VariableType::Operand => value,
            VariableType::Row(layout) if !matches!(value, Value::Record(_)) => {
                let value = assigned(value, &DataType::Record(layout.of), style)?;
                return self.set_row(slot, Row::of_value(value)?, style);
            }
            VariableType::Row(_) | VariableType::Record => {
                return self.set_row(slot, Row::of_value(value)?, style);
            }
        };
        self.store(slot, Content::Scalar(value))
    }

    /// Stores the value of `x` in a PL/pgSQL `CASE x WHEN …` statement in the hidden variable `slot`. The `WHEN` values are
    /// then compared with that variable.
    pub fn set_operand(&mut self, slot: Slot, value: Value, data_type: DataType) -> Result<()> {
        if self.type_of(slot) != data_type {
            self.invalidate();
        }
        self.store(slot, Content::Operand(value, data_type))
    }

    /// Assigns a row to a row variable or a record.
    pub fn set_row(&mut self, slot: Slot, row: Row, style: &Style) -> Result<()> {
        if row.values.is_none() && row.layout.is_none() {
            self.check_not_null(slot)?;
        }
        let row = match (&self.code.types[slot], &self.slots[slot]) {
            (VariableType::Row(layout), _) => row.converted(layout, style)?,
            (_, Content::Row(old)) if old.data_type() == row.data_type() => row,
            _ => {
                self.invalidate();
                row
            }
        };
        self.store(slot, Content::Row(row))
    }

    /// Replaces the field at position `at` of a row variable. The row's type must be known, and `value` must already have
    /// the field's type.
    pub fn set_field(&mut self, slot: Slot, at: usize, value: Value) -> Result<()> {
        self.charge(value_bytes(&value))?;
        let Content::Row(Row {
            layout: Some(layout),
            values,
        }) = &mut self.slots[slot]
        else {
            return Err(Failure::internal("a field of no row"));
        };
        let values = values.get_or_insert_with(|| vec![Value::Null; layout.fields.len()]);
        self.bytes -= value_bytes(&std::mem::replace(&mut values[at], value));
        Ok(())
    }
}
