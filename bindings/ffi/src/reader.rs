//! Reads an answer: row by row as text, or batch by batch as JSON or Arrow. It owns the strings that C is given.

use std::ffi::{CString, c_char};
use std::sync::{Arc, Mutex, OnceLock};

use arrow::array::{ArrayRef, RecordBatch, StructArray};
use arrow::datatypes::Fields;
use nodedb_protocol::http::{failure_json, standard_array, standard_field, value_json};
use nodedb_types::arrow_map::value_at;
use nodedb_types::{Failure, Result, Value, text};
use serde_json::{Value as Json, json};

use crate::answer::{Answer, Columns, Until, row_too_large};
use crate::lock;

/// A batch of JSON ends with the row that takes it beyond this size, bytes. So one call takes little time and memory.
const JSON_BATCH_BYTES: usize = 256 << 10;
/// The largest batch of JSON of a restricted session, bytes. JSON can be many times larger than the value.
const RESTRICTED_JSON_BYTES_MAX: usize = 17 << 20;

/// How values are written as JSON.
#[derive(Clone, Copy)]
pub enum JsonForm {
    /// As in replies over HTTP.
    Http,
    /// As in replies over HTTP, but a bigint is a string.
    QuotedBigints,
    /// Each value but NULL is a string with its text form.
    Texts,
}

/// Reads the answer to one request as text, JSON or Arrow. Dropping it cancels the request.
pub struct Reader {
    pub answer: Arc<Answer>,
    position: Mutex<Position>,
    /// These are set once and stay for as long as the reader.
    names: OnceLock<Vec<CString>>,
    columns: OnceLock<CString>,
    command: OnceLock<CString>,
    notices: OnceLock<CString>,
}

#[derive(Default)]
struct Position {
    /// What is left of the batch of the current row.
    rest: Option<RecordBatch>,
    cells: Vec<Option<CString>>,
    json: CString,
}

/// Converts text to a C string, removing NUL bytes. The server's texts contain none, but an error message that quotes the
/// caller's input may.
pub fn c_string(text: impl Into<String>) -> CString {
    let text = text.into();
    CString::new(text).unwrap_or_else(|error| {
        let mut bytes = error.into_vec();
        bytes.retain(|byte| *byte != 0);
        CString::new(bytes).unwrap_or_default()
    })
}

fn values(
    batch: &RecordBatch,
    row: usize,
    columns: &Columns,
) -> impl Iterator<Item = Result<Value>> {
    let cells = batch.columns().iter().zip(columns.iter());
    cells.map(move |(array, (_, data_type))| value_at(array, row, data_type))
}

/// As HTTP writes a value, but a bigint is a string, also in an array.
fn quoted_bigint_json(value: &Value, out: &mut String) {
    match value {
        Value::Int8(number) => out.push_str(&format!("\"{number}\"")),
        Value::Array(array) => array.write_nested(["[", ",", "]"], out, quoted_bigint_json),
        other => value_json(other, out),
    }
}

fn text_json(value: &Value, out: &mut String) {
    if value.is_null() {
        return out.push_str("null");
    }
    let mut written = String::new();
    text::format(value, &mut written);
    value_json(&Value::Text(written), out);
}

/// The rows of a batch after the first `count`, if it has any.
fn rest(batch: &RecordBatch, count: usize) -> Option<RecordBatch> {
    (batch.num_rows() > count).then(|| batch.slice(count, batch.num_rows() - count))
}

impl Reader {
    pub fn new(answer: Arc<Answer>) -> Reader {
        Reader {
            answer,
            position: Mutex::default(),
            names: OnceLock::new(),
            columns: OnceLock::new(),
            command: OnceLock::new(),
            notices: OnceLock::new(),
        }
    }

    /// The rows that are left of the current batch, or else the next one.
    fn batch(&self) -> Result<Option<(RecordBatch, Columns)>> {
        let rest = lock(&self.position).rest.take();
        let batch = match rest {
            Some(rest) => Some(rest),
            None => self.answer.take()?,
        };
        Ok(batch.map(|batch| (batch, self.answer.state().columns.clone())))
    }

    /// Waits for rows or for the end of the request, like [`Answer::wait`]. Returns false on timeout.
    pub fn wait(&self, until: Until, timeout: Option<std::time::Duration>) -> Result<bool> {
        if until == Until::Rows && lock(&self.position).rest.is_some() {
            Ok(true)
        } else {
            self.answer.wait(until, timeout)
        }
    }

    /// Moves to the next row. Returns false at the end.
    pub fn next_row(&self) -> Result<bool> {
        lock(&self.position).cells.clear();
        let Some((batch, columns)) = self.batch()? else {
            return Ok(false);
        };
        let cells = values(&batch, 0, &columns).map(|value| {
            Ok(Some(value?).filter(|value| !value.is_null()).map(|value| {
                let mut written = String::new();
                text::format(&value, &mut written);
                c_string(written)
            }))
        });
        let mut position = lock(&self.position);
        position.cells = cells.collect::<Result<_>>()?;
        position.rest = rest(&batch, 1);
        Ok(true)
    }

    /// Returns a value of the current row as text. The pointer is valid until the next row is read.
    pub fn cell(&self, column: usize) -> Option<*const c_char> {
        Some(lock(&self.position).cells.get(column)?.as_ref()?.as_ptr())
    }

    /// Returns the next batch of rows as a JSON array of arrays, or `None` at the end. The pointer is valid until the next
    /// call.
    pub fn next_json(&self, form: JsonForm) -> Result<Option<*const c_char>> {
        let Some((batch, columns)) = self.batch()? else {
            return Ok(None);
        };
        let write = match form {
            JsonForm::Http => value_json,
            JsonForm::QuotedBigints => quoted_bigint_json,
            JsonForm::Texts => text_json,
        };
        let (mut out, mut row) = (String::from("["), 0);
        while row < batch.num_rows() && out.len() < JSON_BATCH_BYTES {
            out.push_str(if row == 0 { "[" } else { ",[" });
            for (at, value) in values(&batch, row, &columns).enumerate() {
                if at > 0 {
                    out.push(',');
                }
                write(&value?, &mut out);
                if self.answer.is_restricted && out.len() > RESTRICTED_JSON_BYTES_MAX {
                    // A further call fails again, and does not skip rows.
                    lock(&self.position).rest = Some(batch.clone());
                    return Err(row_too_large());
                }
            }
            out.push(']');
            row += 1;
        }
        out.push(']');
        let mut position = lock(&self.position);
        position.rest = rest(&batch, row);
        position.json = c_string(out);
        Ok(Some(position.json.as_ptr()))
    }

    /// Waits until the result's columns are known, and returns them as Arrow fields with standard types.
    pub fn fields(&self) -> Result<Fields> {
        self.wait(Until::Rows, None)?;
        let columns = self.answer.state().columns.clone();
        let fields = columns.iter().map(|(name, of)| standard_field(name, *of));
        Ok(fields.collect())
    }

    /// Returns the next batch of rows as an Arrow array with the types of `fields`, or `None` at the end.
    pub fn next_arrow(&self, fields: &Fields) -> Result<Option<StructArray>> {
        let Some((batch, columns)) = self.batch()? else {
            return Ok(None);
        };
        let arrays = batch.columns().iter().zip(columns.iter());
        let arrays = arrays.map(|(array, (_, of))| standard_array(array, *of));
        let arrays = arrays.collect::<Result<Vec<ArrayRef>>>()?;
        let rows = StructArray::try_new_with_length(fields.clone(), arrays, None, batch.num_rows());
        rows.map(Some).map_err(|e| Failure::internal(e.to_string()))
    }

    /// `None` while they have not arrived, and for a statement without them.
    fn known_columns(&self) -> Option<Columns> {
        Some(self.answer.state().columns.clone()).filter(|columns| !columns.is_empty())
    }

    pub fn names(&self) -> &[CString] {
        self.known_columns().map_or(&[], |columns| {
            let names = || columns.iter().map(|(name, _)| c_string(name)).collect();
            self.names.get_or_init(names)
        })
    }

    pub fn columns_json(&self) -> Option<*const c_char> {
        let columns = self.known_columns()?;
        let all = columns.iter();
        let all = all.map(|(name, of)| json!({"name": name, "type": of.name()}));
        let written = || c_string(Json::from_iter(all).to_string());
        Some(self.columns.get_or_init(written).as_ptr())
    }

    /// Returns the command tag, or `None` unless the request has succeeded.
    pub fn command(&self) -> Option<*const c_char> {
        let state = self.answer.state();
        let done = state.outcome.as_ref()?.as_ref().ok()?;
        Some(
            self.command
                .get_or_init(|| c_string(&done.command))
                .as_ptr(),
        )
    }

    /// Returns the number of rows that were returned or changed, or `None` unless the request has succeeded.
    pub fn row_count(&self) -> Option<u64> {
        Some(self.answer.state().outcome.as_ref()?.as_ref().ok()?.rows)
    }

    /// Returns the request's notices as a JSON array. `None` if there are none, or if the request has not ended.
    pub fn notices_json(&self) -> Option<*const c_char> {
        let state = self.answer.state();
        let all = state.notices.iter().map(|notice| {
            let mut json = failure_json(&notice.report);
            json["level"] = notice.level.name().into();
            json
        });
        let written = || c_string(Json::from_iter(all).to_string());
        (!state.notices.is_empty()).then(|| self.notices.get_or_init(written).as_ptr())
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.answer.abandon();
    }
}
