//! Row values.
//!
//! A [`Record`] keeps its fields as an encoded row ([`crate::row`]), each at the slot that its type gives. Slots beyond
//! the encoded ones are NULL, so `ADD ATTRIBUTE` changes no stored value.
//!
//! Where the declared type is `record`, five bytes before the row identify the value's own type. They are valid in this
//! process only. No column and no parameter of the native protocol has that type.

use std::sync::Arc;

use crate::budget;
use crate::datatype::{Field, Pin, RowType, too_deep};
use crate::failure::{Failure, Result};
use crate::limits::{LARGE_ROW_BYTES_MAX, ROW_DEPTH_MAX, STATEMENT_BYTES_MAX};
use crate::row::{self, RowView, ValueRef};
use crate::sqlstate::SqlState;
use crate::value::{DataType, Value};

/// A SQL row value, such as `ROW(1, 'a')` or a value of a composite type. It owns its encoded bytes.
#[derive(Clone, Debug)]
pub struct Record {
    of: RowType,
    bytes: Box<[u8]>,
    /// `None` on a core, which copies values without looking into them.
    definition: Option<Pin>,
}

/// A SQL row value, such as `ROW(1, 'a')`, that is read from borrowed bytes. `Record` is the owned form.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct RecordView<'a> {
    of: RowType,
    bytes: &'a [u8],
}

impl PartialEq for Record {
    fn eq(&self, other: &Record) -> bool {
        self.view() == other.view()
    }
}

fn undefined() -> Failure {
    Failure::internal("a row value without the definition of its type")
}

impl Record {
    /// Creates a row value of type `of` from one value per field. Each must be NULL or already have the field's type.
    ///
    /// Fails with XX000 for other values, with 54001 if rows are nested too deeply, and with 54000 if the row is too
    /// large. The size limit shrinks with each level of nesting.
    pub fn new(of: RowType, values: &[Value]) -> Result<Record> {
        let definition = DataType::Record(of).pin();
        let fields = definition.as_ref().and_then(Pin::fields);
        let fields = fields.ok_or_else(undefined)?;
        if fields.len() != values.len() {
            return Err(Failure::internal(
                "a row value with other fields than its type",
            ));
        }
        let mut data = Vec::new();
        let mut ranges = vec![None; fields.last().map_or(0, |last| last.slot + 1)];
        for (field, value) in fields.iter().zip(values).filter(|(_, v)| !v.is_null()) {
            budget::tick();
            let start = data.len();
            row::append(value, &field.data_type, &mut data)?;
            ranges[field.slot] = Some(start..data.len());
        }
        let depth = match DataType::Record(of).depth() {
            Some(depth) => depth,
            None => 1 + deepest(values)?,
        };
        if depth > ROW_DEPTH_MAX {
            return Err(too_deep());
        }
        // Each level can double the quotes in the text form.
        let bytes_max = match depth {
            // An event of a change stream has two images of a row as JSON, with byte strings in hexadecimal.
            1 => 5 * LARGE_ROW_BYTES_MAX,
            _ => STATEMENT_BYTES_MAX >> (depth - 1),
        };
        if data.len() + ranges.len() > bytes_max {
            let message = "row value is too large";
            return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
        }
        let cells = ranges.into_iter().map(|range| Some(&data[range?]));
        let bytes = row::of_cells(&cells.collect::<Vec<_>>())?.into();
        Ok(Record {
            of,
            bytes,
            definition,
        })
    }

    /// Like [`Record::new`], but creates an anonymous row type from `fields`.
    pub fn anonymous(
        fields: impl IntoIterator<Item = (String, DataType)>,
        values: &[Value],
    ) -> Result<Record> {
        Record::new(RowType::anonymous(fields)?, values)
    }

    /// The type of this row value. It is always a specific row type, never the pseudo-type `record` ([`RowType::ANY`]).
    pub fn row_type(&self) -> RowType {
        self.of
    }

    /// Returns the names and types of the row value's fields. Panics if the row type is known only by its OID, without
    /// its definition from the catalog.
    pub fn fields(&self) -> Arc<[Field]> {
        let fields = self.own_fields();
        fields.expect("the type of a row value is linked").clone()
    }

    fn own_fields(&self) -> Result<&Arc<[Field]>> {
        let fields = self.definition.as_ref().and_then(Pin::fields);
        fields.ok_or_else(undefined)
    }

    /// The position of the first field with this name.
    pub fn position(&self, name: &str) -> Option<usize> {
        let fields = self.own_fields().ok()?;
        fields.iter().position(|field| field.name == name)
    }

    /// Returns the value of the field at the 0-based position `at`.
    pub fn get(&self, at: usize) -> Result<Value> {
        let field = self.own_fields()?.get(at).ok_or_else(undefined)?;
        let value = RowView::new(&self.bytes)?.column(field.slot, &field.data_type)?;
        Ok(value.to_owned())
    }

    /// Returns the values of all fields of the row, in order.
    pub fn values(&self) -> Result<Vec<Value>> {
        let (fields, row) = (self.own_fields()?, RowView::new(&self.bytes)?);
        budget::spend(fields.len());
        let value = |field: &Field| Ok(row.column(field.slot, &field.data_type)?.to_owned());
        fields.iter().map(value).collect()
    }

    /// Calls `show` with the position, definition and value of each field, for printing the row. `char(n)` values are
    /// padded with blanks. A corrupt value is passed as NULL, because the printing functions cannot report errors.
    pub fn shown(&self, mut show: impl FnMut(usize, &Field, Value)) {
        for (at, field) in self.fields().iter().enumerate() {
            let value = self.get(at).unwrap_or(Value::Null);
            show(at, field, value.padded(&field.data_type));
        }
    }

    /// Returns a copy of the row with the field at position `at` set to `value`.
    pub fn with(&self, at: usize, value: Value) -> Result<Record> {
        let mut values = self.values()?;
        *values.get_mut(at).ok_or_else(undefined)? = value;
        Record::new(self.of, &values)
    }

    /// Casts the row to the row type `to`, matching the fields by position and applying `convert` to each. Fails with 42846
    /// if the numbers of fields differ.
    pub fn converted(
        self,
        to: RowType,
        convert: impl Fn(Value, &DataType) -> Result<Value>,
    ) -> Result<Record> {
        if to == RowType::ANY || to == self.of {
            return Ok(self);
        }
        let (values, fields) = (self.values()?, to.fields().ok_or_else(undefined)?);
        Record::check_width(self.of, values.len(), to)?;
        let pairs = values.into_iter().zip(fields.iter());
        let values = pairs.map(|(value, field)| convert(value, &field.data_type));
        Record::new(to, &values.collect::<Result<Vec<_>>>()?)
    }

    /// Checks that a row value with `given` fields can be cast to the row type `to`. Fails with 42846 if `to` has a
    /// different number of fields. The source type `from` is used only in the error message.
    pub fn check_width(from: RowType, given: usize, to: RowType) -> Result<()> {
        let detail = match to.fields().map(|fields| given.cmp(&fields.len())) {
            Some(std::cmp::Ordering::Less) => "Input has too few columns.",
            Some(std::cmp::Ordering::Greater) => "Input has too many columns.",
            _ => return Ok(()),
        };
        let [from, to] = [from, to].map(|of| DataType::Record(of).name());
        let message = format!("cannot cast type {from} to {to}");
        Err(Failure::new(SqlState::CannotCoerce, message).with_detail(detail))
    }

    pub fn view(&self) -> RecordView<'_> {
        RecordView {
            of: self.of,
            bytes: &self.bytes,
        }
    }

    /// The encoded row.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

/// Levels of rows and arrays in the deepest of these values.
fn deepest(values: &[Value]) -> Result<usize> {
    values.iter().try_fold(0, |most, value| {
        let depth = match (value.data_type_hint().map(|of| of.depth()), value) {
            (Some(Some(depth)), _) => depth,
            (_, Value::Record(record)) => 1 + deepest(&record.values()?)?,
            (_, Value::Array(array)) => 1 + deepest(&array.items()?)?,
            _ => 0,
        };
        Ok(most.max(depth))
    })
}

impl<'a> RecordView<'a> {
    /// Decodes a row value from its bytes, given its declared type.
    pub(crate) fn read(declared: RowType, bytes: &'a [u8]) -> Result<ValueRef<'a>> {
        let (of, bytes) = match bytes.split_first_chunk() {
            _ if declared != RowType::ANY => (declared, bytes),
            Some((tag, rest)) => (RowType::from_tag(*tag).ok_or_else(undefined)?, rest),
            None => return Err(row::malformed("a record without its type")),
        };
        RowView::new(bytes)?;
        Ok(ValueRef::Record(RecordView { of, bytes }))
    }

    /// Whether the row value is valid for the declared type: its own type, or [`RowType::ANY`].
    pub(crate) fn fits(&self, declared: RowType) -> bool {
        declared == self.of || declared == RowType::ANY
    }

    /// Appends the row value's bytes in the form that [`RecordView::read`] decodes.
    pub(crate) fn write(&self, declared: RowType, out: &mut Vec<u8>) {
        if declared == RowType::ANY {
            out.extend(self.of.tag());
        }
        out.extend(self.bytes);
    }

    pub fn to_owned(&self) -> Record {
        Record {
            of: self.of,
            bytes: self.bytes.into(),
            definition: DataType::Record(self.of).pin(),
        }
    }
}
