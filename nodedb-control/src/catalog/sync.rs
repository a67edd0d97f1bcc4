//! Synced tables and subscriptions as the catalog has them, and the layout of `sys.sync`.
//!
//! Both are properties of tables. A subscription is the set of the tables that have its id, so it ends with the last one.
//!
//! A key of `sys.sync` is one byte for its [`Kind`], the ids of its database and of its object, and a rest:
//!
//! | kind | object | rest | data |
//! |---|---|---|---|
//! | `s` | a table's first id | the epoch, and the key of a row | the row's stamps, or its tombstone |
//! | `c` | a table's first id | a timestamp | a [`Conflict`] |
//! | `l` | 0 | the id of a replica | its owner and its ledger |
//! | `h` | 0 | the id of a replica, NUL, and a number | a held part of an unfinished transaction |
//! | `o` | a subscription | a timestamp | a local write that the replica has not taken |
//! | `r` | a subscription | the name of a record of its replica | the name, NUL, and the record |
//!
//! Integers are big-endian, so that keys sort by them. The data is JSON.
//!
//! There are as many stamps as synced rows, so they are spread over the shards ([`shard_of`]). All other rows are on shard 0.

use std::sync::Arc;

use base64::Engine;
use nodedb_types::properties::{Connection, Subscribed, Synced};
use nodedb_types::{
    Collection, CollectionId, DataType, DatabaseId, Failure, Result, ShardId, SqlState, key,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::Snapshot;

/// Columns of `sys.sync`. `time_us` of stamps is the row's version. A row with `expires` is deleted after a retention.
pub(crate) const COLUMNS: [(&str, DataType, bool); 4] = [
    ("key", DataType::Bytea, true),
    ("time_us", DataType::Int8, true),
    ("expires", DataType::Bool, true),
    ("data", DataType::Bytea, true),
];

/// A longer part of a key is replaced by its hash.
const PART_BYTES_MAX: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Kind {
    Stamps = b's',
    Conflict = b'c',
    Ledger = b'l',
    Held = b'h',
    Outbox = b'o',
    Record = b'r',
}

impl Kind {
    pub fn key(self, database: DatabaseId, object: CollectionId, rest: &[u8]) -> Vec<u8> {
        [
            &[self as u8][..],
            &database.0.to_be_bytes(),
            &object.0.to_be_bytes(),
            rest,
        ]
        .concat()
    }

    /// The reverse of [`Kind::key`].
    pub fn parse(key: &[u8]) -> Option<(Kind, DatabaseId, CollectionId, &[u8])> {
        let (first, rest) = key.split_first()?;
        let kinds = [
            Kind::Stamps,
            Kind::Conflict,
            Kind::Ledger,
            Kind::Held,
            Kind::Outbox,
            Kind::Record,
        ];
        let kind = kinds.into_iter().find(|kind| *kind as u8 == *first)?;
        let (database, rest) = rest.split_first_chunk()?;
        let (object, rest) = rest.split_first_chunk()?;
        Some((
            kind,
            DatabaseId(u32::from_be_bytes(*database)),
            CollectionId(u32::from_be_bytes(*object)),
            rest,
        ))
    }
}

/// Bytes of any length as the last part of a key. The first byte is kept.
pub fn shortened(part: &[u8]) -> Vec<u8> {
    match part.len() < PART_BYTES_MAX {
        true => part.to_vec(),
        false => [
            &part[..PART_BYTES_MAX / 2],
            ring::digest::digest(&ring::digest::SHA256, part).as_ref(),
        ]
        .concat(),
    }
}

/// The key of the stamps of the row with these key bytes.
pub fn stamps_key(database: DatabaseId, table: &Collection, row_key: &[u8]) -> Vec<u8> {
    let epoch = table.properties.synced.as_ref().map_or(0, |own| own.epoch);
    Kind::Stamps.key(
        database,
        table.first_id(),
        &[&epoch.to_be_bytes()[..], &shortened(row_key)].concat(),
    )
}

/// This bit of a table's epoch says that its stamps are spread. An epoch from before that was possible lacks it, and its
/// stamps stay on shard 0.
pub const SPREAD_EPOCH: u64 = 1 << 62;

/// The shard of the row of `sys.sync` with this key. Stamps are usually on the shard of their row.
pub fn shard_of(key: &[u8], seed: u64, shards: u16) -> ShardId {
    let stamps = Kind::parse(key).filter(|(kind, ..)| *kind == Kind::Stamps);
    match stamps.and_then(|(.., rest)| rest.split_first_chunk()) {
        Some((epoch, row_key)) if u64::from_be_bytes(*epoch) & SPREAD_EPOCH != 0 => {
            key::shard_of(row_key, seed, shards)
        }
        _ => ShardId::CATALOG,
    }
}

/// A value that has lost, or a change of a subscription that the server has refused.
#[derive(Serialize, Deserialize)]
pub struct Conflict {
    /// JSON text, like `value`.
    pub key: String,
    /// `None` for a whole change.
    pub column: Option<usize>,
    pub value: Option<String>,
    pub reason: String,
    /// Empty for a write of the server.
    pub replica: String,
    pub role: u32,
    /// The role has sent this very value.
    pub is_pushed: bool,
    pub written_us: u64,
    pub detail: Option<String>,
}

/// The columns of a subscribed table that it shares with the server. It computes the others itself.
pub fn shared_columns(table: &Collection) -> Vec<usize> {
    let is_embedded = |at: usize| {
        table
            .properties
            .embeddings
            .iter()
            .any(|own| own.column == at)
    };
    let shared = table
        .shown()
        .filter(|(at, column)| table.is_key(*at) || !column.is_generated && !is_embedded(*at));
    shared.map(|(at, _)| at).collect()
}

impl Snapshot {
    /// Every subscribed table.
    pub fn all_subscribed(&self) -> impl Iterator<Item = (&Arc<Collection>, &Subscribed)> {
        self.all_collections()
            .filter_map(|table| Some((table, table.properties.subscribed.as_ref()?)))
    }
}

/// The parts of `http[s]://[user:password@ | token@]host[:port][/database]`.
pub struct Endpoint {
    /// The scheme, the host and the port.
    pub origin: String,
    pub database: Option<String>,
    /// The value of the header `Authorization`.
    pub authorization: Option<String>,
}

fn percent_decoded(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next()?);
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok()
}

impl Endpoint {
    /// Fails with 22023. The message does not quote the text.
    pub fn parse(connection: &Connection) -> Result<Endpoint> {
        Endpoint::read(&connection.0).ok_or_else(|| {
            Failure::new(SqlState::InvalidParameterValue, "invalid connection string").with_hint(
                "Write https://user:password@host:port/database, with the server's HTTP port.",
            )
        })
    }

    fn read(text: &str) -> Option<Endpoint> {
        let (scheme, rest) = text
            .split_once("://")
            .filter(|_| !text.contains(['?', '#']))?;
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (login, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        let login = percent_decoded(login)?;
        let authorization = match login.contains(':') {
            true => Some(format!(
                "Basic {}",
                base64::engine::general_purpose::STANDARD.encode(&login)
            )),
            false => (!login.is_empty()).then(|| format!("Bearer {login}")),
        };
        let database = Some(percent_decoded(path)?).filter(|name| !name.is_empty());
        let is_valid = ["http", "https"].contains(&scheme) && !path.contains('@');
        is_valid.then(|| Endpoint {
            origin: format!("{scheme}://{host}"),
            database,
            authorization,
        })
    }
}

pub(super) fn synced_json(own: &Synced) -> Json {
    json!([own.epoch, own.counters, own.retention_seconds])
}

pub(super) fn read_synced(own: &Json) -> Option<Synced> {
    let (epoch, counters, retention_seconds) = serde_json::from_value(own.clone()).ok()?;
    Some(Synced {
        epoch,
        counters,
        retention_seconds,
    })
}

pub(super) fn subscribed_json(own: &Subscribed) -> Json {
    json!([
        own.id.0,
        own.name,
        own.connection.0,
        own.is_enabled,
        own.remote,
        own.condition
    ])
}

pub(super) fn read_subscribed(own: &Json) -> Option<Subscribed> {
    let (id, name, connection, is_enabled, remote, condition) =
        serde_json::from_value(own.clone()).ok()?;
    Some(Subscribed {
        id: CollectionId(id),
        name,
        connection: Connection(connection),
        is_enabled,
        remote,
        condition,
    })
}
