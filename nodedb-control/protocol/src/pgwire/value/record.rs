//! The binary form of row values.

use bytes::{BufMut, BytesMut};
use nodedb_types::datatype::RowType;
use nodedb_types::value::Record;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::{bad_binary, decode_binary, encode_as};

pub(super) fn encode(out: &mut BytesMut, record: &Record) {
    out.put_u32(record.fields().len() as u32);
    record.shown(|_, field, value| {
        out.put_u32(field.declared().oid());
        let at = out.len();
        out.put_i32(-1);
        if !value.is_null() {
            encode_as(out, &value, field.data_type);
            let length = (out.len() - at - 4) as u32;
            out[at..at + 4].copy_from_slice(&length.to_be_bytes());
        }
    });
}

/// Decodes a row value from PostgreSQL's binary format. Fails with 42804 if its fields do not match the row type.
pub(super) fn decode(mut bytes: &[u8], of: RowType) -> Result<Value> {
    let Some(fields) = of.fields().filter(|_| !of.is_anonymous()) else {
        return Err(Failure::unsupported("input of anonymous composite types"));
    };
    let bad = || bad_binary(&DataType::Record(of));
    let word = |bytes: &mut &[u8]| {
        let taken = bytes.split_off(..4).and_then(|word| word.try_into().ok());
        taken.map(i32::from_be_bytes).ok_or_else(bad)
    };
    let mismatch = |message| Err(Failure::new(SqlState::DatatypeMismatch, message));
    let (given, expected) = (word(&mut bytes)?, fields.len());
    if given as usize != expected {
        return mismatch(format!(
            "wrong number of columns: {given}, expected {expected}"
        ));
    }
    let mut values = Vec::with_capacity(expected);
    for field in fields.iter() {
        let (given, expected) = (word(&mut bytes)? as u32, field.data_type.oid());
        let is_domain = field.domain.is_some() && given >= FIRST_USER_OID;
        if !is_domain && is_other_type(given, field.data_type) {
            return mismatch(format!("wrong data type: {given}, expected {expected}"));
        }
        values.push(match usize::try_from(word(&mut bytes)?) {
            Ok(length) => {
                let own = bytes.split_off(..length).ok_or_else(bad)?;
                decode_binary(own, &field.data_type)?
            }
            Err(_) => Value::Null,
        });
    }
    if bytes.is_empty() {
        Record::new(of, &values).map(Value::Record)
    } else {
        Err(bad())
    }
}

/// The least OID of a user-defined type in PostgreSQL.
const FIRST_USER_OID: u32 = 16_384;

/// Whether the OID in a binary value names another type than the expected one. Those of users' types differ from server
/// to server, so only built-in ones are compared.
fn is_other_type(given: u32, expected: DataType) -> bool {
    given.min(expected.oid()) < FIRST_USER_OID
        && DataType::from_oid(given) != DataType::from_oid(expected.oid())
}
