//! One-dimensional arrays of nullable values, with subscripts from 1.
//!
//! An [`Array`] keeps its elements as the bytes in which it is stored and travels, little-endian:
//!
//! | offset | bytes | meaning |
//! |---|---|---|
//! | 0 | 4 | n, the number of elements |
//! | 4 | n × 4 | end of each element's bytes, counted from the start of the data; the top bit is set for NULL |
//! | … | … | the elements' bytes, each as a row has it ([`crate::row`]), one behind another |

use crate::budget;
use crate::datatype::{LogicalType, RowType};
use crate::failure::{Failure, Result};
use crate::geo::Kind;
use crate::row::{self, ValueRef};
use crate::sqlstate::SqlState;
use crate::value::{DataType, Value};

/// The element type of an array: a type whose definition has an array type.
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
    Geography(Option<Kind>),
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
            /// `None` for types of which there are no arrays.
            pub fn of(data_type: DataType) -> Option<Element> {
                Some(match data_type {
                    $(DataType::$name $(($size))? => Element::$name $(($size))?,)*
                    DataType::Logical(logical) if data_type.definition().array.is_some() => {
                        Element::Logical(logical)
                    }
DataType::Logical(_) | DataType::Rounded(..) | DataType::Array(_) => return None,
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

/// An array with bytes of its own.
#[derive(Clone, PartialEq, Debug)]
pub struct Array {
    element: Element,
    bytes: Vec<u8>,
}

/// An array whose bytes are somewhere else.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct ArrayView<'a> {
    element: Element,
    bytes: &'a [u8],
}

impl Array {
    /// Of values that are NULL or have the type of the elements already. XX000 for others, 54000 for
    /// more than 2 GiB.
    pub fn new<'a>(
        element: Element,
        items: impl IntoIterator<Item = &'a Value, IntoIter: ExactSizeIterator>,
    ) -> Result<Array> {
        let (items, data_type) = (items.into_iter(), DataType::from(element));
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

    /// As the module describes them.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Number of elements.
    pub fn len(&self) -> usize {
        self.view().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The elements in their order. XX001 when the bytes are none.
    pub fn items(&self) -> Result<Vec<Value>> {
        self.view().items()
    }

    /// The element at a position that counts from 0; NULL outside of the array.
    pub fn get(&self, at: usize) -> Result<Value> {
        match at < self.len() {
            true => Ok(self.view().get(at)?.to_owned()),
            false => Ok(Value::Null),
        }
    }

    /// The same as it is written out. Bytes that are no value are shown like NULL, because output cannot fail.
    pub fn shown(&self, at: usize) -> Value {
        let value = self.get(at).unwrap_or(Value::Null);
        value.padded(&self.element.into())
    }
}

fn malformed() -> Failure {
    Failure::new(SqlState::DataCorrupted, "malformed array")
}

impl<'a> ArrayView<'a> {
    /// Checks that the bytes are as long as their count says; XX001 otherwise. Single elements are
    /// checked when they are read.
    pub fn new(element: Element, bytes: &'a [u8]) -> Result<ArrayView<'a>> {
        let head = bytes.first_chunk::<WORD>().ok_or_else(malformed)?;
        let count = u32::from_le_bytes(*head) as usize;
        match bytes.len() / WORD > count {
            true => Ok(ArrayView { element, bytes }),
            false => Err(malformed()),
        }
    }

    pub fn element(&self) -> Element {
        self.element
    }

    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Number of elements.
    pub fn len(&self) -> usize {
        self.word(0) as usize
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn word(&self, at: usize) -> u32 {
        let bytes = self.bytes[WORD * at..].first_chunk::<WORD>();
        bytes.map_or(0, |bytes| u32::from_le_bytes(*bytes))
    }

    /// The element at a position below [`ArrayView::len`]. XX001 when its bytes are no such value.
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
