//! Arrays of nullable values, with up to six dimensions and any bounds. Elements are in row-major order.
//!
//! An [`Array`] keeps its elements as the bytes in which it is stored and travels, little-endian:
//!
//! | offset | bytes | meaning |
//! |---|---|---|
//! | 0 | 4 | n, the number of elements; the top bit is set if a shape follows them |
//! | 4 | n × 4 | end of each element's bytes, counted from the start of the data; the top bit is set for NULL |
//! | … | … | the elements' bytes, each as a row has it ([`crate::row`]), one behind another |
//! | … | d × 8 + 1 | the shape: length and lower bound of each dimension, then d |
//!
//! A *list* has no shape: it is empty, or has one dimension with subscripts from 1.

use std::borrow::Borrow;

use crate::budget;
use crate::datatype::{LogicalType, RowType};
use crate::failure::{Failure, Result};
use crate::limits::{ARRAY_DIMENSIONS_MAX, ARRAY_ELEMENTS_MAX};
use crate::row::{self, ValueRef};
use crate::sqlstate::SqlState;
use crate::value::{DataType, Value};

/// The element type of an array. Not every SQL type can be an array element.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Element {
    Bool,
    Int2,
    Int4,
    Int8,
    Float4,
    Float8,
    Numeric(Option<(u8, u8)>),
    Text(Option<u32>),
    Bytea,
    Uuid,
    Date,
    Timestamp,
    TimestampTz,
    Interval,
    Char(u32),
    Jsonb,
    Vector(Option<u16>),
    Geometry(Option<crate::geo::Subtype>),
    Geography(Option<crate::geo::Subtype>),
    Logical(LogicalType),
    Record(RowType),
}

macro_rules! elements {
    ($($name:ident $(($size:ident))?),* $(,)?) => {
        impl From<Element> for DataType {
            fn from(element: Element) -> DataType {
                match element {
                    $(Element::$name $(($size))? => DataType::$name $(($size))?,)*
                    Element::Logical(logical) => DataType::Logical(logical),
                }
            }
        }

        impl Element {
            /// Converts a type to an array element type. `None` if the type has no array type.
            pub fn of(data_type: DataType) -> Option<Element> {
                Some(match data_type {
                    DataType::Text(Some(_)) if data_type.definition().array.is_none() => Element::Text(None),
                    $(DataType::$name $(($size))? => Element::$name $(($size))?,)*
                    DataType::Logical(logical) if data_type.definition().array.is_some() => {
                        Element::Logical(logical)
                    }
DataType::Logical(_) | DataType::Rounded(..) | DataType::WideNumeric(..) | DataType::Array(_) => return None,
                })
            }
        }
    };
}

elements! {
    Bool, Int2, Int4, Int8, Float4, Float8, Numeric(size), Text(limit), Bytea, Uuid,
    Date, Timestamp, TimestampTz, Interval, Char(length), Jsonb, Vector(dimensions),
    Geometry(kind), Geography(kind), Record(row),
}

/// Set in an element's end when it is NULL.
const NULL: u32 = 1 << 31;
const WORD: usize = 4;
/// Set in the number of elements when the array has a shape.
const SHAPED: u32 = 1 << 31;

/// One dimension of an array.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Dimension {
    pub length: i32,
    /// The subscript of the first element in this array dimension. It is usually 1.
    pub lower: i32,
}

impl Dimension {
    /// Creates a dimension of `length` elements whose subscripts start at 1.
    pub fn of_length(length: usize) -> Dimension {
        Dimension {
            length: i32::try_from(length).unwrap_or(i32::MAX),
            lower: 1,
        }
    }

    /// Creates a dimension with the subscripts `lower` to `upper`, inclusive. Fails with 54000 if it is too long.
    pub fn between(lower: i32, upper: i32) -> Result<Dimension> {
        let length = i32::try_from(i64::from(upper) - i64::from(lower) + 1);
        Ok(Dimension {
            length: length.map_err(|_| too_many_elements())?,
            lower,
        })
    }

    /// The subscript of the last element in this array dimension.
    pub fn upper(self) -> i32 {
        self.lower.saturating_add(self.length - 1)
    }

    /// Fails with 54000 for more dimensions than an array can have.
    pub fn check_count(count: usize) -> Result<()> {
        if count <= ARRAY_DIMENSIONS_MAX {
            return Ok(());
        }
        let message = format!(
            "number of array dimensions ({count}) exceeds the maximum allowed ({ARRAY_DIMENSIONS_MAX})"
        );
        Err(Failure::new(SqlState::ProgramLimitExceeded, message))
    }

    /// Returns the number of elements of an array with these dimensions. Fails with 54000 if they exceed the limits of an
    /// array.
    pub fn elements(dimensions: &[Dimension]) -> Result<usize> {
        Dimension::check_count(dimensions.len())?;
        let mut count = usize::from(!dimensions.is_empty());
        for Dimension { length, lower } in dimensions {
            let product = usize::try_from(*length).ok().map(|length| count * length);
            count = product
                .filter(|count| *count <= ARRAY_ELEMENTS_MAX)
                .ok_or_else(too_many_elements)?;
            if lower.checked_add(*length).is_none() {
                let message = format!("array lower bound is too large: {lower}");
                return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
            }
        }
        Ok(count)
    }
}

/// As in `[1:3]`.
impl std::fmt::Display for Dimension {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "[{}:{}]", self.lower, self.upper())
    }
}

fn too_many_elements() -> Failure {
    let message = format!("array size exceeds the maximum allowed ({ARRAY_ELEMENTS_MAX})");
    Failure::new(SqlState::ProgramLimitExceeded, message)
}

/// An SQL array value that owns its bytes.
#[derive(Clone, PartialEq, Debug)]
pub struct Array {
    element: Element,
    bytes: Vec<u8>,
}

/// An SQL array value that borrows its bytes.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct ArrayView<'a> {
    element: Element,
    bytes: &'a [u8],
}

impl Array {
    /// Creates a one-dimensional array from values that are NULL or already of the element type. Fails with XX000 for other
    /// values, and with 54000 above 2 GiB.
    pub fn new<'a>(
        element: Element,
        items: impl IntoIterator<Item = &'a Value, IntoIter: ExactSizeIterator>,
    ) -> Result<Array> {
        Array::from_values(element, items.into_iter())
    }

    /// Creates a one-dimensional array like [`Array::new`], from values that may be made one at a time.
    pub fn from_values(
        element: Element,
        items: impl ExactSizeIterator<Item = impl Borrow<Value>>,
    ) -> Result<Array> {
        let data_type = DataType::from(element);
        let too_long = || {
            Failure::new(
                SqlState::ProgramLimitExceeded,
                "array size exceeds the maximum allowed",
            )
        };
        let count = u32::try_from(items.len()).map_err(|_| too_long())?;
        let data_at = WORD + WORD * items.len();
        let mut bytes = vec![0; data_at];
        bytes[..WORD].copy_from_slice(&count.to_le_bytes());
        for (at, item) in items.enumerate() {
            budget::tick();
            let item: &Value = item.borrow();
            if !item.is_null() {
                row::append(item, &data_type, &mut bytes)?;
            }
            let end = u32::try_from(bytes.len() - data_at);
            let end = end
                .ok()
                .filter(|end| end & NULL == 0)
                .ok_or_else(too_long)?;
            let end = end | if item.is_null() { NULL } else { 0 };
            bytes[WORD + WORD * at..][..WORD].copy_from_slice(&end.to_le_bytes());
        }
        Ok(Array { element, bytes })
    }

    /// Creates an array with the given dimensions. Fails with 54000 if they exceed the limits, and with XX000 if they do
    /// not match the number of items.
    pub fn shaped(element: Element, dimensions: &[Dimension], items: &[Value]) -> Result<Array> {
        if Dimension::elements(dimensions)? != items.len() {
            return Err(Failure::internal(
                "an array's shape does not fit its elements",
            ));
        }
        let mut array = Array::new(element, items)?;
        if !items.is_empty() && !matches!(dimensions, [Dimension { lower: 1, .. }]) {
            array.bytes[..WORD].copy_from_slice(&(items.len() as u32 | SHAPED).to_le_bytes());
            let numbers = dimensions.iter().flat_map(|d| [d.length, d.lower]);
            array.bytes.extend(numbers.flat_map(i32::to_le_bytes));
            array.bytes.push(dimensions.len() as u8);
        }
        Ok(array)
    }

    /// Applies `convert` to each element, and returns the results as an array with the same dimensions. `element` is
    /// the element type of the new array.
    pub fn map(
        &self,
        element: Element,
        convert: impl FnMut(Value) -> Result<Value>,
    ) -> Result<Array> {
        let items = self.items()?.into_iter().map(convert);
        Array::shaped(
            element,
            &self.dimensions(),
            &items.collect::<Result<Vec<_>>>()?,
        )
    }

    /// The array's dimensions, from the outermost to the innermost. An empty array has none.
    pub fn dimensions(&self) -> Vec<Dimension> {
        self.view().dimensions().unwrap_or_default()
    }

    /// Whether the array is a plain list: empty, or one-dimensional with subscripts that start at 1.
    pub fn is_list(&self) -> bool {
        self.view().word(0) & SHAPED == 0
    }

    /// Appends the array to `out` as nested lists, such as `{{1,2},{3,4}}` for the delimiters `{`, `,` and `}`. `write`
    /// formats each element. It receives `char(n)` elements padded with blanks.
    pub fn write_nested(
        &self,
        [open, separator, close]: [&str; 3],
        out: &mut String,
        mut write: impl FnMut(&Value, &mut String),
    ) {
        let dimensions = self.dimensions();
        let inner = dimensions.iter().skip(1).rev().scan(1, |size, dimension| {
            *size *= dimension.length as usize;
            Some(*size)
        });
        let sizes: Vec<usize> = inner.collect();
        let edges = |at: usize| sizes.iter().filter(move |size| at.is_multiple_of(**size));
        out.push_str(open);
        for at in 0..self.len() {
            if at > 0 {
                out.push_str(separator);
            }
            out.extend(edges(at).map(|_| open));
            write(&self.shown(at), out);
            out.extend(edges(at + 1).map(|_| close));
        }
        out.push_str(close);
    }

    pub fn view(&self) -> ArrayView<'_> {
        let Array { element, bytes } = self;
        ArrayView {
            element: *element,
            bytes,
        }
    }

    pub fn element(&self) -> Element {
        self.element
    }

    /// The whole array in its encoded form, as it is stored in a row.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The number of elements in the array, across all its dimensions.
    pub fn len(&self) -> usize {
        self.view().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Decodes all elements in order. Fails with XX001 for malformed bytes.
    pub fn items(&self) -> Result<Vec<Value>> {
        self.view().items()
    }

    /// Returns the element at the 0-based position `at`, or NULL if `at` is past the end of the array.
    pub fn get(&self, at: usize) -> Result<Value> {
        if at < self.len() {
            Ok(self.view().get(at)?.to_owned())
        } else {
            Ok(Value::Null)
        }
    }

    /// Returns the element at the 0-based position `at`, ready for printing: a `char(n)` value is padded with blanks. A
    /// corrupt element is returned as NULL, because the printing functions cannot report errors.
    pub fn shown(&self, at: usize) -> Value {
        let value = self.get(at).unwrap_or(Value::Null);
        value.padded(&self.element.into())
    }
}

fn malformed() -> Failure {
    Failure::new(SqlState::DataCorrupted, "malformed array")
}

impl<'a> ArrayView<'a> {
    /// Wraps the encoded bytes of an array. Fails with XX001 if their length does not match the element count. Each element
    /// is checked when it is read.
    pub fn new(element: Element, bytes: &'a [u8]) -> Result<ArrayView<'a>> {
        let head = bytes.first_chunk::<WORD>().ok_or_else(malformed)?;
        let (word, view) = (u32::from_le_bytes(*head), ArrayView { element, bytes });
        let has_its_shape = || {
            let count = view
                .dimensions()
                .and_then(|all| Dimension::elements(&all).ok());
            count == Some(view.len()) && !view.is_empty()
        };
        if bytes.len() / WORD > view.len() && (word & SHAPED == 0 || has_its_shape()) {
            Ok(view)
        } else {
            Err(malformed())
        }
    }

    /// `None` if the bytes are too few.
    fn dimensions(&self) -> Option<Vec<Dimension>> {
        if self.word(0) & SHAPED == 0 {
            let only = (!self.is_empty()).then(|| Dimension::of_length(self.len()));
            return Some(only.into_iter().collect());
        }
        let (count, rest) = self.bytes.split_last()?;
        let start = rest.len().checked_sub(2 * WORD * usize::from(*count))?;
        let (pairs, _) = rest[start..].as_chunks::<WORD>().0.as_chunks::<2>();
        let pairs = pairs.iter().map(|pair| pair.map(i32::from_le_bytes));
        Some(
            pairs
                .map(|[length, lower]| Dimension { length, lower })
                .collect(),
        )
    }

    pub fn element(&self) -> Element {
        self.element
    }

    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// The number of elements in the array, across all its dimensions.
    pub fn len(&self) -> usize {
        (self.word(0) & !SHAPED) as usize
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn word(&self, at: usize) -> u32 {
        let bytes = self.bytes[WORD * at..].first_chunk::<WORD>();
        bytes.map_or(0, |bytes| u32::from_le_bytes(*bytes))
    }

    /// Returns the element at a position below [`ArrayView::len`]. Fails with XX001 if its bytes are malformed.
    pub fn get(&self, at: usize) -> Result<ValueRef<'a>> {
        budget::tick();
        let end = self.word(at + 1);
        if end & NULL != 0 {
            return Ok(ValueRef::Null);
        }
        let start = match at {
            0 => 0,
            _ => self.word(at) & !NULL,
        };
        let data = self.bytes.get(WORD + WORD * self.len()..);
        let item = data.and_then(|data| data.get(start as usize..end as usize));
        ValueRef::read(item.ok_or_else(malformed)?, &self.element.into())
    }

    pub fn items(&self) -> Result<Vec<Value>> {
        budget::reserve(self.len() * size_of::<Value>());
        let items = (0..self.len()).map(|at| Ok(self.get(at)?.to_owned()));
        items.collect()
    }

    pub fn to_owned(&self) -> Array {
        Array {
            element: self.element,
            bytes: self.bytes.to_vec(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_come_back() {
        let text = |t: &str| Value::Text(t.to_owned());
        for items in [
            vec![],
            vec![text("")],
            vec![Value::Null, text("a"), text(""), Value::Null, text("bc")],
        ] {
            let array = Array::new(Element::Text(None), &items).expect("fits");
            assert_eq!(array.items().expect("whole"), items);
            assert_eq!(array.len(), items.len());
            for (at, item) in items.iter().enumerate() {
                assert_eq!(array.get(at).expect("whole"), *item);
            }
            assert_eq!(array.get(items.len()).expect("none"), Value::Null);
        }
        let failure = Array::new(Element::Int4, &[Value::Int8(1)]).unwrap_err();
        assert_eq!(failure.code().code(), "XX000");
    }

    #[test]
    fn damaged_bytes_are_noticed() {
        let array = Array::new(Element::Int4, &[Value::Int4(1), Value::Int4(2)]).expect("fits");
        assert!(ArrayView::new(Element::Int4, &[]).is_err());
        assert!(ArrayView::new(Element::Int4, &[9, 0, 0, 0, 0, 0, 0, 0]).is_err());
        for cut in 0..array.bytes().len() {
            let view = ArrayView::new(Element::Int4, &array.bytes()[..cut]);
            assert!(view.and_then(|view| view.items()).is_err(), "{cut}");
        }
    }
}
