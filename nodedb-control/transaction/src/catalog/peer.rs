//! Peers as the catalog has them, and the counters of the tables that they share.

use std::sync::Arc;

use nodedb_bridge::peer::PeerKey;
use nodedb_types::access::Access;
use nodedb_types::numeric::Numeric;
use nodedb_types::properties::Connection;
use nodedb_types::{
    Collection, CollectionId, DataType, Failure, RelationName, Result, SqlState, Value,
};

use super::Snapshot;

/// The cluster version that introduced peers and the stamps of their tables.
pub const PEERS_VERSION: u16 = 8;

/// Another node, from which this one pulls rows.
#[derive(Clone, PartialEq, Debug)]
pub struct Peer {
    pub id: CollectionId,
    /// Its schema part is empty.
    pub name: RelationName,
    pub access: Access,
    pub target: Target,
    pub is_enabled: bool,
    /// The [`Collection::first_id`] of each shared table.
    pub tables: Vec<CollectionId>,
}

/// How a peer is reached.
#[derive(Clone, PartialEq, Debug)]
pub enum Target {
    Connection(Connection),
    /// The node with this key may also pull the peer's tables.
    Key {
        key: PeerKey,
        /// Addresses that are separated by commas.
        address: Option<String>,
        /// `None` for the database that has the name of the local one.
        database: Option<String>,
    },
}

impl Peer {
    pub fn key(&self) -> Option<PeerKey> {
        match self.target {
            Target::Connection(_) => None,
            Target::Key { key, .. } => Some(key),
        }
    }

    /// Returns the shared tables in the order of their ids.
    pub fn shared_tables(&self, catalog: &Snapshot) -> Vec<Arc<Collection>> {
        let is_shared = |table: &&Arc<Collection>| {
            table.properties.has_peers() && self.tables.contains(&table.first_id())
        };
        let mut tables = Vec::from_iter(catalog.all_collections().filter(is_shared).cloned());
        tables.sort_unstable_by_key(|table| table.first_id());
        tables
    }
}

/// The most digits of a counter. Twice such a number still fits into 128 bits.
const DIGITS_MAX: u8 = 37;
/// The digits after the point in a counter of type `numeric` without a scale.
const DEFAULT_SCALE: u8 = 18;

/// The type of a counter that peers share. They add its values as multiples of its smallest unit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CounterType {
    data_type: DataType,
    scale: u8,
    /// The largest value, in units.
    pub value_max: i128,
}

impl CounterType {
    /// Returns `None` unless the type is `bigint`, or `numeric` with at most 38 digits.
    pub fn new(data_type: DataType) -> Option<CounterType> {
        let with_digits = |digits: u8| 10_i128.pow(digits.min(DIGITS_MAX).into()) - 1;
        let (scale, value_max) = match data_type {
            DataType::Int8 => (0, i64::MAX.into()),
            DataType::Numeric(None) => (DEFAULT_SCALE, with_digits(DIGITS_MAX)),
            DataType::Numeric(Some((digits, scale))) => (scale, with_digits(digits)),
            _ => return None,
        };
        Some(CounterType {
            data_type,
            scale,
            value_max,
        })
    }

    /// Returns the type of a column, if it is a counter.
    pub fn of(table: &Collection, at: usize) -> Option<CounterType> {
        let synced = table.properties.synced.as_ref();
        synced.filter(|own| own.counters.contains(&at))?;
        CounterType::new(table.columns[at].data_type)
    }

    fn out_of_range() -> Failure {
        let message = "value is out of range for a counter";
        Failure::new(SqlState::NumericOutOfRange, message)
    }

    /// Converts a value to units, and NULL to `None`. Fails with 22003 if it is too large, or no multiple of the unit.
    pub fn units(self, value: &Value) -> Result<Option<i128>> {
        let scaled = |number: &Numeric| {
            let (digits, scale) = number.normalized().narrow()?;
            let units =
                digits.checked_mul(10_i128.checked_pow(self.scale.checked_sub(scale)?.into())?)?;
            (-self.value_max..=self.value_max)
                .contains(&units)
                .then_some(units)
        };
        match value {
            Value::Null => Ok(None),
            Value::Int8(number) => Ok(Some((*number).into())),
            Value::Numeric(number) => scaled(number).map(Some).ok_or_else(Self::out_of_range),
            _ => Err(Failure::internal("a counter of another type")),
        }
    }

    /// Converts units to a value. Fails with 22003 if the column cannot hold it.
    pub fn value(self, units: Option<i128>) -> Result<Value> {
        let Some(units) = units else {
            return Ok(Value::Null);
        };
        match self.data_type {
            DataType::Int8 => i64::try_from(units)
                .map(Value::Int8)
                .map_err(|_| Self::out_of_range()),
            _ if !(-self.value_max..=self.value_max).contains(&units) => Err(Self::out_of_range()),
            DataType::Numeric(None) => Ok(Value::Numeric(
                Numeric::new(units, self.scale)?.normalized(),
            )),
            _ => Numeric::new(units, self.scale).map(Value::Numeric),
        }
    }
}
