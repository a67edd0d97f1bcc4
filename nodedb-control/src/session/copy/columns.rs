//! Decodes the input of a COPY into column values.

use std::sync::Arc;

use nodedb_expr::function::relative_time::parse_at;
use nodedb_types::delimited::{Dialect, Field, Rows};
use nodedb_types::text::Style;
use nodedb_types::text::encoding::Encoding;
use nodedb_types::{Collection, DataType, Failure, Result, SqlState, Value};

use super::binary::{self, ReadBinary, Tuples};
use super::options::{Header, Options};

/// The buffered input of a `COPY` that has not been split into rows yet.
pub enum Input {
    Text(Rows),
    Binary(Tuples),
}

impl Input {
    pub fn new(dialect: Option<&Dialect>) -> Input {
        match dialect {
            Some(dialect) => Input::Text(Rows::new(dialect.clone())),
            None => Input::Binary(Tuples::default()),
        }
    }

    /// Appends a chunk of input, which may end in the middle of a row. Read all complete rows before adding the next chunk.
    pub fn add(&mut self, data: &[u8]) {
        match self {
            Input::Text(rows) => rows.add(data),
            Input::Binary(tuples) => tuples.add(data),
        }
    }

    /// Returns the number of bytes of `COPY` input that are buffered because they do not form a complete row yet.
    pub fn pending_bytes(&self) -> usize {
        match self {
            Input::Text(rows) => rows.pending_bytes(),
            Input::Binary(tuples) => tuples.pending_bytes(),
        }
    }

    /// Returns the line number, within the `COPY` input, of the row that `next` returned last. In the binary format it is
    /// the row number.
    pub fn line(&self) -> u64 {
        match self {
            Input::Text(rows) => rows.line(),
            Input::Binary(tuples) => tuples.line(),
        }
    }

    /// Returns the next row of `COPY` input as raw bytes, which [`Columns::read`] decodes. Returns `None` if no complete
    /// row is buffered. `is_last` says that no more data will arrive.
    pub fn next(&mut self, is_last: bool) -> Result<Option<&[u8]>> {
        match self {
            Input::Text(rows) => {
                if is_last {
                    rows.last_row()
                } else {
                    rows.next_row()
                }
            }
            Input::Binary(tuples) => tuples.next(is_last),
        }
    }
}

/// Decodes the input rows of a `COPY FROM` into values. It holds the target table, the copied columns and the options.
#[derive(Clone)]
pub struct Columns {
    pub collection: Arc<Collection>,
    /// For each column that the `COPY` transfers, its position among the table's columns.
    pub positions: Vec<usize>,
    pub options: Options,
    pub style: Style,
    /// The time that fields such as `now` and `today` refer to, in microseconds since 1970.
    pub now_us: i64,
    pub read_binary: ReadBinary,
    /// How to treat the header row. It becomes `Header::None` once that row has been read.
    pub header: Header,
}

impl Columns {
    fn name(&self, at: usize) -> &str {
        &self.collection.columns[self.positions[at]].name
    }

    /// The type as which the fields of a column are read. The internal `INSERT` looks up the names in a `regclass` column.
    fn data_type(&self, at: usize) -> DataType {
        self.collection.columns[self.positions[at]]
            .data_type
            .named_form()
    }

    /// Decodes an input row into `values`. Returns false for the header row, which has no values.
    pub fn read(&mut self, row: &[u8], values: &mut Vec<Value>) -> Result<bool> {
        values.clear();
        let Some(dialect) = &self.options.dialect else {
            let types = (0..self.positions.len()).map(|at| self.data_type(at));
            binary::read(
                row,
                types,
                (self.read_binary, self.options.encoding),
                values,
            )?;
            return Ok(true);
        };
        // Before escapes are read: those of bytes stand for UTF-8.
        let converted = match self.options.encoding {
            same if same.is_unconverted() => None,
            other => Some(other.decode(row)?),
        };
        let fields = dialect.fields(converted.as_deref().map_or(row, str::as_bytes));
        match std::mem::replace(&mut self.header, Header::None) {
            Header::None => {}
            Header::Skipped => return Ok(false),
            Header::Matched => {
                self.check_header(&dialect.null, &fields)?;
                return Ok(false);
            }
        }
        // An empty line is one empty field, or the row of a table without columns.
        if self.positions.is_empty() && row.is_empty() {
            return Ok(true);
        }
        if fields.len() > self.positions.len() {
            return Err(bad("extra data after last expected column"));
        }
        if fields.len() < self.positions.len() {
            let column = self.name(fields.len());
            return Err(bad(format!("missing data for column \"{column}\"")));
        }
        for (at, field) in fields.iter().enumerate() {
            values.push(self.value(at, field, &dialect.null)?);
        }
        Ok(true)
    }

    fn check_header(&self, null: &str, fields: &[Field<'_>]) -> Result<()> {
        let expected = self.positions.len();
        if fields.len() != expected {
            return Err(bad(format!(
                "wrong number of fields in header line: got {}, expected {expected}",
                fields.len()
            )));
        }
        for (at, field) in fields.iter().enumerate() {
            let name = self.name(at);
            let got = match field {
                Some(field) if **field == *name.as_bytes() => continue,
                Some(field) => format!("\"{}\"", String::from_utf8_lossy(field)),
                None => format!("null value (\"{null}\")"),
            };
            return Err(bad(format!(
                "column name mismatch in header line field {}: got {got}, expected \"{name}\"",
                at + 1
            )));
        }
        Ok(())
    }

    fn value(&self, at: usize, field: &Field<'_>, null: &str) -> Result<Value> {
        let field = match field {
            None if self.options.force_not_null[at] => null.as_bytes(),
            Some(field) if self.options.force_null[at] && **field == *null.as_bytes() => {
                return Ok(Value::Null);
            }
            None => return Ok(Value::Null),
            Some(field) => field,
        };
        let data_type = &self.data_type(at);
        parse_at(
            &Encoding::Utf8.decode(field)?,
            data_type,
            &self.style,
            self.now_us,
        )
    }
}

pub fn bad(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::BadCopyFormat, message)
}
