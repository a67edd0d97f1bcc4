//! What [`exact`] cannot tell from the type of a column (W4): that it is a `name` or a `"char"`, which cut a text, and the
//! fields of a composite type, which a client gets as text.

use nodedb_types::datatype::CatalogType;
use nodedb_types::limits::NAME_BYTES_MAX;
use nodedb_types::value::Element;
use nodedb_types::{Column, DataType, Result, Value, text};

use super::exact;

const TEXT: DataType = DataType::Text(None);
const TEXTS: DataType = DataType::Array(Element::Text(None));

/// A column's type, in enough detail for an import to detect lossy casts. Unlike a `DataType`, it distinguishes `name` and
/// `"char"` from text, and includes the fields of a composite type.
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
        let cutting = column.shown_as.and_then(Shape::cutting);
        cutting.unwrap_or_else(|| Shape::of_type(column.data_type))
    }

    /// Describes a built-in column type for an import's check against rounding and truncation. `oid` and `modifier` are the
    /// column's `atttypid` and `atttypmod`. Returns `None` if `oid` is not a known built-in type.
    pub fn of_oid(oid: u32, modifier: i32) -> Option<Shape> {
        let plain = || Some(nodedb_query::sized(DataType::from_oid(oid)?, modifier));
        let cutting = CatalogType::from_oid(oid).and_then(Shape::cutting);
        cutting.or_else(|| plain().map(Shape::Plain))
    }

    fn cutting(of: CatalogType) -> Option<Shape> {
        match of {
            CatalogType::Name => Some(Shape::Name),
            CatalogType::Char => Some(Shape::Char),
            _ => Some(Shape::Array(Shape::cutting(of.element()?)?.into())),
        }
    }

    fn of_type(of: DataType) -> Shape {
        let DataType::Record(row) = of.element_or_self() else {
            return Shape::Plain(of);
        };
        let fields = row.fields().unwrap_or_default();
        let fields = fields.iter().map(|own| Shape::of_type(own.data_type));
        let row = Shape::Row(fields.collect());
        match of {
            DataType::Array(_) => Shape::Array(row.into()),
            _ => row,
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
        match self {
            Shape::Plain(of) => exact::check(written, of),
            Shape::Name if written.len() > NAME_BYTES_MAX => {
                Err(exact::changed("name", "all characters", written))
            }
            Shape::Char if written.len() > 1 && !is_octal_byte(written) => {
                Err(exact::changed("\"char\"", "all characters", written))
            }
            Shape::Name | Shape::Char => Ok(()),
            Shape::Row(fields) => (fields.iter().zip(fields_of(written)))
                .try_for_each(|(field, written)| field.check(&written)),
            Shape::Array(of) => {
                let Ok(Value::Array(texts)) = text::parse(written, &TEXTS) else {
                    return Ok(());
                };
                texts.items()?.iter().try_for_each(|item| match item {
                    Value::Text(item) => of.check(item),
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
