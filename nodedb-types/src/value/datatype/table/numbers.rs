//! `int2vector` and `oidvector`: the lists of numbers in the catalog, written as `1 2 3`.
//!
//! They are cast implicitly to arrays whose subscripts start at 0. Each number is stored in eight big-endian bytes, with an
//! offset that makes it positive. So the lists sort like arrays.

use super::identifier::{self, OID, OIDS};
use super::{TypeDefinition, array, bad_binary};
use crate::datatype::{DataType, Datum, LogicalType, Methods};
use crate::failure::Result;
use crate::text;
use crate::value::{Array, Dimension, Element, Value};

pub const INT2VECTOR: DataType = DataType::Logical(LogicalType::of_bytes(22));
pub const OIDVECTOR: DataType = DataType::Logical(LogicalType::of_bytes(30));

const OFFSET: i64 = 1 << 15;

/// Returns the array type that an `int2vector` or an `oidvector` is cast to. `None` for other types.
#[inline]
pub fn array_type(of: DataType) -> Option<DataType> {
    match of {
        INT2VECTOR => Some(DataType::Array(Element::Int2)),
        OIDVECTOR => Some(OIDS),
        _ => None,
    }
}

/// Converts an `int2vector` or an `oidvector` to an array whose subscripts start at 0. `None` for other values.
pub fn as_array(value: &Value) -> Option<Value> {
    let Value::Logical(own) = value else {
        return None;
    };
    let DataType::Array(element) = array_type(own.data_type())? else {
        return None;
    };
    let items = numbers(own.datum()).map(|n| Value::Int8(n).coerce(&element.into()).ok());
    let items = items.collect::<Option<Vec<Value>>>()?;
    let shape = Dimension {
        lower: 0,
        ..Dimension::of_length(items.len())
    };
    Array::shaped(element, &[shape], &items)
        .ok()
        .map(Value::Array)
}

fn numbers<'a>(datum: Datum<&'a str, &'a [u8]>) -> impl ExactSizeIterator<Item = i64> + 'a {
    let words = datum.bytes().as_chunks::<8>().0.iter();
    words.map(|word| i64::from_be_bytes(*word) - OFFSET)
}

fn stored(numbers: impl Iterator<Item = Result<i64>>) -> Result<Datum> {
    let mut bytes = Vec::new();
    for number in numbers {
        crate::budget::reserve(size_of::<i64>());
        bytes.extend((number? + OFFSET).to_be_bytes());
    }
    Ok(Datum::Bytes(bytes.into()))
}

fn parse_int2(word: &str) -> Result<i64> {
    match text::parse(word, &DataType::Int2)? {
        Value::Int2(number) => Ok(number.into()),
        _ => unreachable!("a smallint is read as one"),
    }
}

fn output(datum: Datum<&str, &[u8]>, out: &mut String) {
    for (at, number) in numbers(datum).enumerate() {
        out.extend((at > 0).then_some(' '));
        out.push_str(&number.to_string());
    }
}

/// The binary form is that of an array with one dimension that starts at 0.
fn header(of: DataType, count: usize) -> Vec<u8> {
    let words = [1, 0, of.oid(), count as u32, 0];
    words.into_iter().flat_map(u32::to_be_bytes).collect()
}

fn send(of: DataType, datum: Datum<&str, &[u8]>) -> Vec<u8> {
    let (width, mut out) = (of.typlen() as usize, header(of, numbers(datum).len()));
    for number in numbers(datum) {
        out.extend((width as u32).to_be_bytes());
        out.extend(&number.to_be_bytes()[8 - width..]);
    }
    out
}

fn receive(of: DataType, name: &str, bytes: &[u8]) -> Result<Datum> {
    let width = of.typlen() as usize;
    let (head, items) = bytes.split_at_checked(20).ok_or_else(|| bad_binary(name))?;
    if head != header(of, items.len() / (4 + width)) {
        return Err(bad_binary(name));
    }
    stored(items.chunks(4 + width).map(|item| match (width, item) {
        (2, &[0, 0, 0, 2, a, b]) => Ok(i16::from_be_bytes([a, b]).into()),
        (4, &[0, 0, 0, 4, a, b, c, d]) => Ok(u32::from_be_bytes([a, b, c, d]).into()),
        _ => Err(bad_binary(name)),
    }))
}

pub(super) static INT2_DEFINITION: TypeDefinition = TypeDefinition {
    summary: "a list of 16-bit integers, in the catalog",
    array: array(1006, "int2vector[]", "_int2vector"),
    category: "A",
    methods: Some(&Methods {
        input: |text| stored(text.split_ascii_whitespace().map(parse_int2)),
        output,
        receive: |bytes| receive(DataType::Int2, "int2vector", bytes),
        send: |datum| send(DataType::Int2, datum),
        casts: &[],
    }),
    ..TypeDefinition::new(INT2VECTOR, 22, "int2vector")
};

pub(super) static OID_DEFINITION: TypeDefinition = TypeDefinition {
    summary: "a list of OIDs, in the catalog",
    array: array(1013, "oidvector[]", "_oidvector"),
    category: "A",
    methods: Some(&Methods {
        input: |text| stored(text.split_ascii_whitespace().map(identifier::parse)),
        output,
        receive: |bytes| receive(OID, "oidvector", bytes),
        send: |datum| send(OID, datum),
        casts: &[],
    }),
    ..TypeDefinition::new(OIDVECTOR, 30, "oidvector")
};
