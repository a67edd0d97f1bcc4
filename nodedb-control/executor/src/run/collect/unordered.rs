//! `array_agg` of numbers and times, and `string_agg` of texts, without `ORDER BY` and `DISTINCT`.
//!
//! These keep their values in one buffer. Their states have the form of [`super::Collected`]'s: a list for each argument.

use arrow::array::types::{
    Date32Type, Float64Type, Int32Type, Int64Type, TimestampMicrosecondType,
};
use arrow::array::{Array, ArrayRef, AsArray};
use datafusion_common::{Result, ScalarValue};
use datafusion_expr::Accumulator;
use nodedb_expr::rel::AggregateKind;
use nodedb_types::value::{self, Element};
use nodedb_types::{DataType, Failure, SqlState, Value, arrow_map, budget};

use super::{Collect, lists_at, state_list};
use crate::run::error::wrap;
use crate::run::groups::RowAccumulator;

const TEXT: DataType = DataType::Text(None);

fn is_unordered(how: &Collect, kind: AggregateKind) -> bool {
    how.kind == kind && how.order.is_empty() && !how.distinct
}

/// The values of an `array_agg`, each in 64 bits.
#[derive(Clone, Debug)]
pub(super) struct Numbers {
    element: Element,
    values: Vec<Option<i64>>,
}

impl Numbers {
    /// Returns `None` if the call is of another kind.
    pub(super) fn of(how: &Collect) -> Option<Numbers> {
        use Element::{Date, Float8, Int4, Int8, Timestamp, TimestampTz};
        let DataType::Array(element @ (Int4 | Int8 | Float8 | Date | Timestamp | TimestampTz)) =
            how.returns
        else {
            return None;
        };
        let fits =
            is_unordered(how, AggregateKind::ArrayAgg) && how.types == [DataType::from(element)];
        fits.then_some(Numbers {
            element,
            values: Vec::new(),
        })
    }

    fn items(&self) -> impl ExactSizeIterator<Item = Value> {
        self.values.iter().map(|bits| match (*bits, self.element) {
            (None, _) => Value::Null,
            (Some(bits), Element::Int4) => Value::Int4(bits as i32),
            (Some(bits), Element::Date) => Value::Date(bits as i32),
            (Some(bits), Element::Float8) => Value::Float8(f64::from_bits(bits as u64)),
            (Some(bits), Element::Timestamp) => Value::Timestamp(bits),
            (Some(bits), Element::TimestampTz) => Value::TimestampTz(bits),
            (Some(bits), _) => Value::Int8(bits),
        })
    }
}

impl RowAccumulator for Numbers {
    fn add_row(&mut self, values: &[ArrayRef], row: usize) -> Result<()> {
        let array = &values[0];
        let bits = array.is_valid(row).then(|| match self.element {
            Element::Int4 => i64::from(array.as_primitive::<Int32Type>().value(row)),
            Element::Date => i64::from(array.as_primitive::<Date32Type>().value(row)),
            Element::Int8 => array.as_primitive::<Int64Type>().value(row),
            Element::Float8 => array.as_primitive::<Float64Type>().value(row).to_bits() as i64,
            _ => array.as_primitive::<TimestampMicrosecondType>().value(row),
        });
        self.values.push(bits);
        Ok(())
    }

    fn merge_row(&mut self, states: &[ArrayRef], row: usize) -> Result<()> {
        self.add_rows(&lists_at(states, row))
    }
}

impl Accumulator for Numbers {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add_rows(values)
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.merge_rows(states)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        if self.values.is_empty() {
            return Ok(ScalarValue::Binary(None));
        }
        let bytes = budget::scope(|| {
            budget::reserve(size_of_val(&self.values[..]));
            let array = value::Array::from_values(self.element, self.items())?;
            Ok(array.bytes().to_vec())
        });
        Ok(ScalarValue::Binary(Some(bytes.map_err(wrap)?)))
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let items = Vec::from_iter(self.items());
        Ok(vec![state_list(&DataType::from(self.element), &items)?])
    }

    fn size(&self) -> usize {
        size_of::<Numbers>() + self.values.capacity() * size_of::<Option<i64>>()
    }
}

/// The text of a `string_agg` so far.
#[derive(Clone, Debug, Default)]
pub(super) struct Joined {
    text: Option<String>,
    /// The delimiter of the first value. It is needed if this state is merged behind another.
    first_delimiter: String,
}

impl Joined {
    /// Returns `None` if the call is of another kind.
    pub(super) fn of(how: &Collect) -> Option<Joined> {
        let fits = is_unordered(how, AggregateKind::StringAgg) && how.types == [TEXT, TEXT];
        fits.then(Joined::default)
    }
}

impl RowAccumulator for Joined {
    fn add_row(&mut self, values: &[ArrayRef], row: usize) -> Result<()> {
        if values[0].is_null(row) {
            return Ok(());
        }
        let value = arrow_map::text(&values[0], row).map_err(wrap)?;
        let delimiter = if values[1].is_valid(row) {
            arrow_map::text(&values[1], row).map_err(wrap)?
        } else {
            ""
        };
        budget::scan(delimiter.len() + value.len());
        match &mut self.text {
            Some(text) => text.extend([delimiter, value]),
            none => {
                *none = Some(value.to_owned());
                self.first_delimiter = delimiter.to_owned();
            }
        }
        Ok(())
    }

    fn merge_row(&mut self, states: &[ArrayRef], row: usize) -> Result<()> {
        self.add_rows(&lists_at(states, row))
    }
}

impl Accumulator for Joined {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add_rows(values)
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.merge_rows(states)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let text = budget::scope(|| {
            let bytes = self.text.as_ref().map_or(0, String::len);
            // The offsets of an array have 32 bits.
            if i32::try_from(bytes).is_err() {
                let message = "requested length too large";
                return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
            }
            budget::reserve(bytes);
            Ok(self.text.clone())
        });
        Ok(ScalarValue::Utf8(text.map_err(wrap)?))
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let text = self.text.clone().map(Value::Text);
        let delimiter = text
            .is_some()
            .then(|| Value::Text(self.first_delimiter.clone()));
        Ok(vec![
            state_list(&TEXT, text.as_slice())?,
            state_list(&TEXT, delimiter.as_slice())?,
        ])
    }

    fn size(&self) -> usize {
        let text = self.text.as_ref().map_or(0, String::capacity);
        size_of::<Joined>() + text + self.first_delimiter.capacity()
    }
}
