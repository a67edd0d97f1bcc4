//! Synced tables and subscriptions as the catalog has them, and the layout of `sys.sync`.
//!
//! Both are properties of tables. A subscription is the set of the tables that have its id, so it ends with the last one.
//!
//! A key of `sys.sync` is one byte for its [`Kind`], the ids of its database and of its object, and a rest:
//!
//! | kind | object | rest | data |
//! |---|---|---|---|
//! | `s` | a table's first id | the epoch, and the key of a row | the row's stamps or its tombstone, for replicas and for peers |
//! | `e` | a table's first id | the epoch, and a hash of the key of a row | a tombstone for peers, without its key |
//! | `c` | a table's first id | a timestamp | a [`Conflict`] |
//! | `l` | 0 | the id of a replica | its owner and its ledger |
//! | `h` | 0 | the id of a replica, NUL, and a number | a held part of an unfinished transaction |
//! | `o` | a subscription | a timestamp | a local write that the replica has not taken |
//! | `r` | a subscription | the name of a record of its replica | the name, NUL, and the record |
//!
//! For an end user, a hash of the subject and a slash come before the id of a replica. An `l` with only the slash before
//! the id names the first subject that has used the id.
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

/// The columns of `sys.sync`. Some of its rows hold the merge metadata (stamps) of a synced row, and there `time_us` is
/// that synced row's version. A row with `expires` set is deleted after a retention period.
pub const COLUMNS: [(&str, DataType, bool); 4] = [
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
    Erased = b'e',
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

    /// Decodes a key of `sys.sync`, the system table for offline sync. Returns the kind of record, the ids of the database
    /// and the object that the record belongs to, and the rest of the key. It is the inverse of [`Kind::key`].
    pub fn parse(key: &[u8]) -> Option<(Kind, DatabaseId, CollectionId, &[u8])> {
        let (first, rest) = key.split_first()?;
        let kinds = [
            Kind::Stamps,
            Kind::Erased,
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

/// Limits the length of a byte string that goes into a key of the system table `sys.sync`. A short input is returned
/// unchanged. A long one is replaced by its leading bytes, followed by the SHA-256 hash of the whole input.
pub fn shortened(part: &[u8]) -> Vec<u8> {
    if part.len() < PART_BYTES_MAX {
        part.to_vec()
    } else {
        [
            &part[..PART_BYTES_MAX / 2],
            ring::digest::digest(&ring::digest::SHA256, part).as_ref(),
        ]
        .concat()
    }
}

/// Returns the key in `sys.sync` for the stamps of one table row. Stamps record when and by which replica the row's
/// values were written, so that offline sync can resolve conflicts. `row_key` is the row's encoded primary key.
pub fn stamps_key(database: DatabaseId, table: &Collection, row_key: &[u8]) -> Vec<u8> {
    let epoch = table.properties.synced.as_ref().map_or(0, |own| own.epoch);
    Kind::Stamps.key(
        database,
        table.first_id(),
        &[&epoch.to_be_bytes()[..], &shortened(row_key)].concat(),
    )
}

/// Returns the shard that stores this key of `sys.sync`, the system table for offline sync. The merge metadata of a
/// table row is placed by the hash of that row's key. All other entries are on the catalog's shard.
pub fn shard_of(key: &[u8], seed: u64, shards: u16) -> ShardId {
    let stamps = Kind::parse(key).filter(|(kind, ..)| *kind == Kind::Stamps);
    // The row's key follows the epoch.
    match stamps.and_then(|(.., rest)| rest.get(size_of::<u64>()..)) {
        Some(row_key) => key::shard_of(row_key, seed, shards),
        None => ShardId::CATALOG,
    }
}

/// A record of a write that offline sync did not keep. Either a conflicting write won, or the server refused a change
/// that a replica had made.
#[derive(Serialize, Deserialize)]
pub struct Conflict {
    /// The primary key of the row that had the sync conflict, as JSON text. The field `value` is JSON text too.
    pub key: String,
    /// The position in the table of the column whose value lost in the sync conflict. `None` if the conflict is about a
    /// change to the row as a whole.
    pub column: Option<usize>,
    pub value: Option<String>,
    pub reason: String,
    /// The id of the replica whose write lost in the sync conflict. Empty if that write was made on the server.
    pub replica: String,
    pub role: u32,
    /// Whether the value that lost the sync conflict is exactly what the writing `role` uploaded, unchanged by triggers or
    /// schema changes. A role that is subject to row policies may see a losing value only if it uploaded that value itself.
    pub is_pushed: bool,
    pub written_us: u64,
    pub detail: Option<String>,
}

/// Returns the positions of the columns that offline sync transfers between a replica's table and the server. Generated
/// columns and embeddings are left out unless they are in the primary key, because the replica computes them itself.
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
    /// Iterates over all tables that a sync subscription copies from a server, each with its subscription properties.
    pub fn all_subscribed(&self) -> impl Iterator<Item = (&Arc<Collection>, &Subscribed)> {
        self.all_collections()
            .filter_map(|table| Some((table, table.properties.subscribed.as_ref()?)))
    }
}

/// The address of a sync server, parsed from `http[s]://[user:password@ | token@]host[:port][/database]`.
pub struct Endpoint {
    /// The base URL of the sync server: `http[s]://host[:port]`.
    pub origin: String,
    pub database: Option<String>,
    /// The HTTP `Authorization` header for requests to the sync server. `None` if the server's URL has no credentials.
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
    /// Parses the URL of a sync server. Fails with 22023 if it is invalid. The error message leaves out the URL, because it
    /// may contain a password.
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
        let authorization = if login.contains(':') {
            Some(format!(
                "Basic {}",
                base64::engine::general_purpose::STANDARD.encode(&login)
            ))
        } else {
            (!login.is_empty()).then(|| format!("Bearer {login}"))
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
    if own.has_peers {
        json!([own.epoch, own.counters, own.retention_seconds, true])
    } else {
        json!([own.epoch, own.counters, own.retention_seconds])
    }
}

pub(super) fn read_synced(own: &Json, former_names: &Json) -> Option<Synced> {
    let (first, rest) = own.as_array()?.split_at_checked(3)?;
    let (epoch, counters, retention_seconds) = serde_json::from_value(first.into()).ok()?;
    Some(Synced {
        epoch,
        counters,
        retention_seconds,
        has_peers: rest == [json!(true)],
        former_names: serde_json::from_value::<Option<_>>(former_names.clone())
            .ok()?
            .unwrap_or_default(),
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
