//! What [`exact`] cannot tell from the type of a column (W4): that it is a `name` or a `"char"`, which cut a text, and the
//! fields of a composite type, which a client gets as text.

use nodedb_types::datatype::table::string::{CHAR, NAME};
use nodedb_types::limits::NAME_BYTES_MAX;
use nodedb_types::value::Element;
use nodedb_types::{Column, DataType, Result, Value, text};

use super::exact;

const TEXT: DataType = DataType::Text(None);
const TEXTS: DataType = DataType::Array(Element::Text(None));

/// A column's type, in enough detail for an import to detect lossy casts. It sets `name` and `"char"` apart from
/// text, and includes the fields of a composite type.
#[derive(Clone)]
pub enum Shape {
    /// A column type that its `DataType` describes fully, such as `integer` or `numeric(5,2)`.
    Plain(DataType),
    Name,
    Char,
    Row(Vec<Shape>),
    Array(Box<Shape>),
}

impl Shape {
    pub fn of_column(column: &Column) -> Shape {
        Shape::of_type(column.data_type)
    }

    /// Describes a built-in column type for an import's check against rounding and truncation. `oid` and `modifier` are the
    /// column's `atttypid` and `atttypmod`. Returns `None` if `oid` is not a known built-in type.
    pub fn of_oid(oid: u32, modifier: i32) -> Option<Shape> {
        let of = DataType::from_oid(oid)?.with_modifier(modifier);
        Some(Shape::of_type(of))
    }

    fn of_type(of: DataType) -> Shape {
        let element = match of.element_or_self() {
            NAME => Shape::Name,
            CHAR => Shape::Char,
            DataType::Record(row) => {
                let fields = row.fields().unwrap_or_default();
                Shape::Row(
                    fields
                        .iter()
                        .map(|own| Shape::of_type(own.data_type))
                        .collect(),
                )
            }
            _ if of.needs_names() => return Shape::Plain(of.map_element(|_| TEXT)),
            _ => return Shape::Plain(of),
        };
        match of {
            DataType::Array(_) => Shape::Array(element.into()),
            _ => element,
        }
    }

    /// Returns the `DataType` whose text syntax an imported value of this column type uses. It is the type itself for
    /// `Plain`, `text[]` for `Array`, and `text` otherwise.
    pub fn written_as(&self) -> DataType {
        match self {
            Shape::Plain(of) => *of,
            Shape::Array(_) => TEXTS,
            _ => TEXT,
        }
    }

    /// Whether importing a value into a column of this type can silently round or truncate it, as `numeric(5,2)` can.
    pub fn may_change(&self) -> bool {
        match self {
            Shape::Plain(of) => exact::may_change(of),
            _ => true,
        }
    }

    /// Fails if importing the input text `written` into a column of this type would round or truncate the value.
    pub fn check(&self, written: &str) -> Result<()> {
        self.check_with(written, &exact::check)
    }

    /// Like [`Shape::check`], but `plain` checks each value or field that has a plain type.
    pub(super) fn check_with(
        &self,
        written: &str,
        plain: &impl Fn(&str, &DataType) -> Result<()>,
    ) -> Result<()> {
        match self {
            Shape::Plain(of) => plain(written, of),
            Shape::Name if written.len() > NAME_BYTES_MAX => {
                Err(exact::changed("name", "all characters", written))
            }
            Shape::Char if written.len() > 1 && !is_octal_byte(written) => {
                Err(exact::changed("\"char\"", "all characters", written))
            }
            Shape::Name | Shape::Char => Ok(()),
            Shape::Row(fields) => (fields.iter().zip(fields_of(written)))
                .try_for_each(|(field, written)| field.check_with(&written, plain)),
            Shape::Array(of) => {
                let Ok(Value::Array(texts)) = text::parse(written, &TEXTS) else {
                    return Ok(());
                };
                texts.items()?.iter().try_for_each(|item| match item {
                    Value::Text(item) => of.check_with(item, plain),
                    _ => Ok(()),
                })
            }
        }
    }
}

/// Whether it is the form in which `"char"` shows a byte that is not ASCII.
fn is_octal_byte(written: &str) -> bool {
    matches!(
        written.as_bytes(),
        [b'\\', b'0'..=b'3', b'0'..=b'7', b'0'..=b'7']
    )
}

/// The texts of the fields of a row. That of NULL is empty. The server reports a malformed row.
fn fields_of(written: &str) -> Vec<String> {
    let rest = written.trim_start().strip_prefix('(').unwrap_or_default();
    let (mut fields, mut field) = (Vec::new(), String::new());
    let (mut chars, mut is_quoted) = (rest.chars().peekable(), false);
    while let Some(next) = chars.next() {
        match next {
            '\\' => field.extend(chars.next()),
            '"' if is_quoted && chars.next_if_eq(&'"').is_some() => field.push('"'),
            '"' => is_quoted = !is_quoted,
            ',' | ')' if !is_quoted => fields.push(std::mem::take(&mut field)),
            other => field.push(other),
        }
    }
    fields
}
