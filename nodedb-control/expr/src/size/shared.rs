//! Limits the rows of restricted sessions to what other clients can process (B2).
//!
//! The policies of other subjects, the filters of streams and all consumers work on such a row, within their own memory. Its
//! stored size does not bound that work. The tree of a document takes about 70 bytes for each value. In the JSON of an event,
//! a control character takes six bytes, and the `float8` 1e308 takes 309. In a dump, each array or row value around a text
//! doubles its quotes. The product of two long numbers takes seconds.

use nodedb_types::datatype::Datum;
use nodedb_types::geo::Geometry;
use nodedb_types::geo::prepared::Prepared;
use nodedb_types::geo::sphere::Spherical;
use nodedb_types::{Failure, Result, SqlState, Value, budget, json};

/// The most values in one JSON document, and the most elements in the arrays of a row.
const VALUES_MAX: usize = 250_000;
/// The most levels of a JSON document. Queries can put it into further objects and arrays.
const DEPTH_MAX: usize = json::DEPTH_MAX * 3 / 4;
/// The most digits of a `numeric`, as for one with a declared precision.
const DIGITS_MAX: usize = 1000;
/// The most bytes that escapes and long numbers may add to the text of a row.
const GAINED_BYTES_MAX: usize = 2_500_000;
/// Elements whose JSON is no longer than this count only by their number, in bytes.
const PLAIN_ELEMENT_BYTES: usize = 40;

#[derive(Default)]
struct Size {
    elements: usize,
    gained_bytes: usize,
    /// The arrays and row values around the present value.
    depth: u32,
}

fn exceeded(message: String) -> Failure {
    Failure::new(SqlState::ProgramLimitExceeded, message)
        .with_detail("This limit holds in restricted sessions.")
        .with_hint("Divide the value among several rows, or store it as bytea.")
}

fn too_many_digits() -> Failure {
    exceeded(format!("a number has more than {DIGITS_MAX} digits"))
}

/// Fails with 54000 if a row exceeds one of the limits of this module, and as a search would for a shape that
/// cannot be measured.
pub fn check_row(row: &[Value]) -> Result<()> {
    let mut size = Size::default();
    row.iter().try_for_each(|value| size.add(value))?;
    if size.gained_bytes > GAINED_BYTES_MAX {
        Err(exceeded(format!(
            "escapes and numbers make the row more than {GAINED_BYTES_MAX} bytes longer as text"
        )))
    } else {
        Ok(())
    }
}

/// The commas and opening brackets outside of strings count as the values of a document.
fn check_document(text: &str) -> Result<()> {
    let (mut is_quoted, mut is_escaped, mut values, mut depth) = (false, false, 0, 0);
    let mut digits = 0;
    for byte in text.bytes().take_while(|_| text.len() > DEPTH_MAX) {
        is_quoted ^= byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        match byte {
            _ if is_quoted => {}
            b'0'..=b'9' if digits == DIGITS_MAX => return Err(too_many_digits()),
            b',' => values += 1,
            b'[' | b'{' => (values, depth) = (values + 1, depth + 1),
            b']' | b'}' => depth -= 1,
            _ => {}
        }
        digits = match byte {
            b'0'..=b'9' if !is_quoted => digits + 1,
            _ => 0,
        };
        if values > VALUES_MAX || depth > DEPTH_MAX {
            return Err(exceeded(format!(
                "a JSON document has more than {VALUES_MAX} values or {DEPTH_MAX} levels"
            )));
        }
    }
    Ok(())
}

impl Size {
    fn add(&mut self, value: &Value) -> Result<()> {
        match value {
            Value::Jsonb(text) => self.add_document(text)?,
            Value::Numeric(number)
                if number.heap_bytes() > 0
                    && number.to_string().len() > DIGITS_MAX + "-0.".len() =>
            {
                return Err(too_many_digits());
            }
            Value::Text(text) => self.add_text(text),
            // A shape that cannot be measured would fail every search that meets it.
            Value::Geometry(ewkb) => drop(Prepared::new(&Geometry::from_ewkb(ewkb)?)?),
            Value::Geography(ewkb) => drop(Spherical::new(&Geometry::from_ewkb(ewkb)?)?),
            Value::Logical(own) => match own.datum() {
                Datum::Text(text) if own.data_type().is_json() => self.add_document(text)?,
                Datum::Text(text) => self.add_text(text),
                _ => self.add_rendered(value, 4 * own.byte_length()),
            },
            Value::Record(record) => self.add_elements(&record.values()?)?,
            Value::Array(array) => {
                self.elements += array.len();
                if self.elements > VALUES_MAX {
                    let message =
                        format!("the arrays of the row have more than {VALUES_MAX} elements");
                    return Err(exceeded(message));
                }
                self.add_elements(&array.items()?)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn add_elements(&mut self, elements: &[Value]) -> Result<()> {
        self.depth += 1;
        budget::ticking(elements).try_for_each(|value| {
            if matches!(
                value,
                Value::Float4(_) | Value::Float8(_) | Value::Numeric(_) | Value::Vector(_)
            ) {
                self.add_rendered(value, 0);
            }
            self.add(value)
        })?;
        self.depth -= 1;
        Ok(())
    }

    fn add_document(&mut self, text: &str) -> Result<()> {
        self.add_text(text);
        check_document(text)
    }

    fn add_text(&mut self, text: &str) {
        self.gained_bytes += super::encoded::escape_bytes(text);
        if self.depth > 0 {
            let quotes = text.matches(['"', '\\']).count();
            self.gained_bytes += quotes * ((2 << self.depth.min(20)) - 2);
        }
    }

    /// Counts what the JSON of a value has beyond `plain_bytes`.
    fn add_rendered(&mut self, value: &Value, plain_bytes: usize) {
        let mut text = String::new();
        json::write_value(value, &mut text);
        self.gained_bytes += text.len().saturating_sub(plain_bytes + PLAIN_ELEMENT_BYTES);
    }
}
