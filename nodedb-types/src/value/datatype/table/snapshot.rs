//! `pg_snapshot` and `txid_snapshot`: which transactions had ended at one moment.
//!
//! Both are stored as their text, `xmin:xmax:running,…`.

use std::fmt;

use super::{Comparison, TypeDefinition, array, bad_binary};
use crate::datatype::{DataType, Datum, LogicalType, Methods, Storage};
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;
use crate::value::Value;

const fn of_oid(oid: u32) -> DataType {
    let storage = Storage::Text;
    DataType::Logical(LogicalType { oid, storage })
}

pub const PG_SNAPSHOT: DataType = of_oid(5038);
pub const TXID_SNAPSHOT: DataType = of_oid(2970);

const METHODS: Methods = Methods {
    input: |text| Snapshot::parse(text).map(|own| Datum::Text(own.to_string())),
    output: |datum, out| out.push_str(text_of(datum)),
    receive,
    send,
    casts: &[],
};

pub(super) static DEFINITION: TypeDefinition = TypeDefinition {
    summary: "the transactions that had ended at one moment",
    array: array(5039, "pg_snapshot[]", "_pg_snapshot"),
    comparison: Comparison::None,
    methods: Some(&METHODS),
    ..TypeDefinition::new(PG_SNAPSHOT, 5038, "pg_snapshot")
};

pub(super) static TXID_DEFINITION: TypeDefinition = TypeDefinition {
    summary: "the older form of `pg_snapshot`",
    array: array(2949, "txid_snapshot[]", "_txid_snapshot"),
    comparison: Comparison::None,
    methods: Some(&METHODS),
    ..TypeDefinition::new(TXID_SNAPSHOT, 2970, "txid_snapshot")
};

/// A decoded value of `pg_snapshot` or `txid_snapshot`.
pub struct Snapshot {
    /// All transactions with a lower id had ended.
    pub xmin: u64,
    /// No transaction with this id or a higher one had ended.
    pub xmax: u64,
    /// The ids in between whose transactions had not ended, in ascending order.
    pub running: Vec<u64>,
}

impl Snapshot {
    /// Decodes a value of either type.
    pub fn of(value: &Value) -> Result<Snapshot> {
        match value {
            Value::Logical(own) => Snapshot::parse(text_of(own.datum())),
            _ => Err(Failure::internal("a snapshot of another type")),
        }
    }

    /// Whether the transaction with this id had ended.
    pub fn has_ended(&self, id: u64) -> bool {
        id < self.xmax && self.running.binary_search(&id).is_err()
    }

    fn checked(xmin: u64, xmax: u64, mut running: Vec<u64>) -> Option<Snapshot> {
        running.dedup();
        let is_inside = running.iter().all(|id| (xmin..xmax).contains(id));
        let is_valid = (1..=xmax).contains(&xmin) && is_inside && running.is_sorted();
        is_valid.then_some(Snapshot {
            xmin,
            xmax,
            running,
        })
    }

    fn parse(text: &str) -> Result<Snapshot> {
        crate::budget::scan(text.len());
        let number = |digits: &str| digits.trim_start().parse::<u64>().ok();
        let read = || {
            let (xmin, rest) = text.split_once(':')?;
            let (xmax, running) = rest.split_once(':')?;
            let running = running.split_terminator(',').map(number);
            Snapshot::checked(
                number(xmin)?,
                number(xmax)?,
                running.collect::<Option<_>>()?,
            )
        };
        read().ok_or_else(|| {
            let message = format!("invalid input syntax for type pg_snapshot: \"{text}\"");
            Failure::new(SqlState::InvalidTextRepresentation, message)
        })
    }
}

impl fmt::Display for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let running: Vec<String> = self.running.iter().map(u64::to_string).collect();
        write!(f, "{}:{}:{}", self.xmin, self.xmax, running.join(","))
    }
}

fn text_of<'a>(datum: Datum<&'a str, &[u8]>) -> &'a str {
    match datum {
        Datum::Text(text) => text,
        _ => unreachable!("a snapshot is stored as text"),
    }
}

/// The binary form has the number of running transactions in 4 bytes, and then all ids in 8 bytes each.
fn receive(bytes: &[u8]) -> Result<Datum> {
    let read = || {
        let (count, ids) = bytes.split_first_chunk::<4>()?;
        let ([xmin, xmax, running @ ..], []) = ids.as_chunks::<8>() else {
            return None;
        };
        let running: Vec<u64> = running.iter().copied().map(u64::from_be_bytes).collect();
        let is_complete = running.len() == u32::from_be_bytes(*count) as usize;
        Snapshot::checked(
            u64::from_be_bytes(*xmin),
            u64::from_be_bytes(*xmax),
            running,
        )
        .filter(|_| is_complete)
    };
    read()
        .map(|own| Datum::Text(own.to_string()))
        .ok_or_else(|| bad_binary("pg_snapshot"))
}

fn send(datum: Datum<&str, &[u8]>) -> Vec<u8> {
    let ids: Vec<u64> = text_of(datum)
        .split([':', ','])
        .flat_map(str::parse::<u64>)
        .collect();
    let count = ids.len().saturating_sub(2) as u32;
    let ids = ids.into_iter().flat_map(u64::to_be_bytes);
    count.to_be_bytes().into_iter().chain(ids).collect()
}
