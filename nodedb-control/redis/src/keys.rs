//! The keys of one database as commands see them, and their layout in its tables.
//!
//! `redis.dbN` has a row for each key:
//!
//! | column | meaning |
//! |---|---|
//! | `key` | |
//! | `type` | `string`, `hash`, `list`, `set`, `zset` or `stream` |
//! | `value` | of a string; of a stream its [state](super::data_types::streams::State) |
//! | `id`, `length` | of the others: the name and the number of their items |
//! | `first` | where a list begins; of a sorted set the members whose names are shortened |
//! | `expires_at` | |
//!
//! `redis.dbN_items` has the fields, members and elements, and the [consumer groups](super::groups::records) of
//! streams. `redis.dbN_scores` has the members of sorted sets, and the
//! entries of streams, which need its ordered index too: their score is 0, and `whole` has their fields. Each item
//! belongs to a key and an id. A new value gets a new id, so a key is deleted or replaced in one row: what belongs
//! to the old id is noted in `redis.dbN_dropped`, and deleted later.
//!
//! All rows of a key are on one shard, so a command on a key is one key operation there.

use std::borrow::Cow;
use std::sync::Arc;

use nodedb_bridge::key_operation::{KeyRow, KeyRows, LISTED_MAX, Stop};
use nodedb_types::limits::KEY_BYTES_MAX;
use nodedb_types::row::{self, RowView, ValueRef};
use nodedb_types::{DataType, Failure, Value, key};
use ring::digest::{SHA256, digest};

use super::items::Item;
use super::reply::Reply;

/// The position of the keys table (one row per Redis key) among the tables that store a Redis database.
pub const KEYS: usize = 0;
pub const ITEMS: usize = 1;
pub const SCORES: usize = 2;
pub const DROPPED: usize = 3;

/// Longest item that is part of its row's key. Of a longer one the key has the beginning and a hash.
const SHORT_MAX: usize = 256;
const HASH_BYTES: usize = 32;
/// The bytes of a long item's name that are kept in its row's key, before the hash.
pub const KEPT_BYTES: usize = SHORT_MAX + 1 - HASH_BYTES;

pub const KEY_COLUMNS: [(&str, DataType); 7] = [
    ("key", DataType::Bytea),
    ("type", DataType::Text(None)),
    ("value", DataType::Bytea),
    ("id", DataType::Int8),
    ("length", DataType::Int8),
    ("first", DataType::Int8),
    ("expires_at", DataType::TimestampTz),
];
pub const ITEM_COLUMNS: [(&str, DataType); 5] = [
    ("key", DataType::Bytea),
    ("id", DataType::Int8),
    ("item", DataType::Bytea),
    ("whole", DataType::Bytea),
    ("value", DataType::Bytea),
];
pub const SCORE_COLUMNS: [(&str, DataType); 5] = [
    ("key", DataType::Bytea),
    ("id", DataType::Int8),
    ("item", DataType::Bytea),
    ("whole", DataType::Bytea),
    ("score", DataType::Float8),
];
pub const DROPPED_COLUMNS: [(&str, DataType); 3] = [
    ("key", DataType::Bytea),
    ("id", DataType::Int8),
    ("dropped_at", DataType::TimestampTz),
];

/// The Redis type of a key's value.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Kind {
    String,
    Hash,
    List,
    Set,
    Sorted,
    Stream,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::String => "string",
            Kind::Hash => "hash",
            Kind::List => "list",
            Kind::Set => "set",
            Kind::Sorted => "zset",
            Kind::Stream => "stream",
        }
    }

    fn named(name: &str) -> Option<Kind> {
        let all = [
            Kind::String,
            Kind::Hash,
            Kind::List,
            Kind::Set,
            Kind::Sorted,
            Kind::Stream,
        ];
        all.into_iter().find(|kind| kind.name() == name)
    }
}

/// The stored state of one Redis key: its type, its expiry time and, for a string, its value. The items of other types,
/// such as hash fields, are stored in rows of their own.
#[derive(Clone, PartialEq, Debug)]
pub struct Entry {
    pub kind: Kind,
    /// For a Redis string, its value. For a Redis stream, its encoded state. Empty for other types.
    pub value: Vec<u8>,
    /// The id that links a Redis key to the rows that store its items, such as hash fields or list elements.
    pub id: i64,
    pub length: i64,
    /// For a Redis list, the position of its first element. A sorted set reuses this field to count the members whose
    /// names are too long for a primary key.
    pub first: i64,
    /// The time at which the key expires, in microseconds since 1970.
    pub expires_us: Option<i64>,
}

/// The reason why a Redis command on a key stops without its normal reply.
#[derive(Debug)]
pub enum Halt {
    Stop(Stop),
    /// The command ends with this error reply, and has written nothing.
    Error(Reply),
    /// The key has more items, such as hash fields or list elements, than a core may read in a single operation.
    Large,
}

impl Halt {
    pub fn wrong_type() -> Halt {
        let text = "WRONGTYPE Operation against a key holding the wrong kind of value";
        Halt::Error(Reply::error(text))
    }

    /// Returns the Redis error reply or the failure that has stopped a command. It is for code outside of key operations.
    /// No other variant can arise there, so any other becomes an internal error.
    pub fn into_reply(self) -> Result<Reply, Failure> {
        match self {
            Halt::Error(error) => Ok(error),
            Halt::Stop(Stop::Failed(failure)) => Err(failure),
            _ => Err(Failure::internal(
                "rows were read outside of a key operation",
            )),
        }
    }
}

impl From<Stop> for Halt {
    fn from(stop: Stop) -> Halt {
        Halt::Stop(stop)
    }
}

impl From<Failure> for Halt {
    fn from(failure: Failure) -> Halt {
        Halt::Stop(Stop::Failed(failure))
    }
}

pub type Answer<T = Reply> = Result<T, Halt>;

pub fn fail<T>(text: &'static str) -> Answer<T> {
    Err(Halt::Error(Reply::error(text)))
}

/// Ends a command with an error reply. `text` begins with the error code.
pub fn fail_with<T>(text: String) -> Answer<T> {
    Err(Halt::Error(Reply::error(text)))
}

pub fn wrong_type<T>() -> Answer<T> {
    Err(Halt::wrong_type())
}

impl Entry {
    pub fn string(value: Vec<u8>) -> Entry {
        Entry {
            kind: Kind::String,
            value,
            id: 0,
            length: 0,
            first: 0,
            expires_us: None,
        }
    }

    /// Decodes the stored row of a Redis key. Fails with XX001 if the row is corrupt.
    pub fn decode(bytes: &[u8]) -> Result<Entry, Failure> {
        let view = RowView::new(bytes)?;
        let column = |at: usize| view.column(at, &KEY_COLUMNS[at].1);
        let integer = |at: usize| match column(at)? {
            ValueRef::Int8(n) => Ok::<_, Failure>(n),
            _ => Ok(0),
        };
        let kind = match column(1)? {
            ValueRef::Text(name) => Kind::named(name),
            _ => None,
        };
        let Some(kind) = kind else {
            let code = nodedb_types::SqlState::DataCorrupted;
            return Err(Failure::new(code, "the row of a key has an unknown type"));
        };
        let value = match column(2)? {
            ValueRef::Bytea(value) => value.to_vec(),
            _ => Vec::new(),
        };
        let expires_us = match column(6)? {
            ValueRef::TimestampTz(at) => Some(at),
            _ => None,
        };
        Ok(Entry {
            kind,
            value,
            id: integer(3)?,
            length: integer(4)?,
            first: integer(5)?,
            expires_us,
        })
    }

    pub fn encode(&self, key: &[u8]) -> Result<Vec<u8>, Failure> {
        let has_items = self.kind != Kind::String;
        let [id, length, first] = [self.id, self.length, self.first].map(i64::to_le_bytes);
        let expires = self.expires_us.map(i64::to_le_bytes);
        row::encode_cells(&[
            Some(key),
            Some(self.kind.name().as_bytes()),
            (!has_items || self.kind == Kind::Stream).then_some(&self.value[..]),
            has_items.then_some(&id[..]),
            has_items.then_some(&length[..]),
            has_items.then_some(&first[..]),
            expires.as_ref().map(|at| &at[..]),
        ])
    }
}

/// Encodes the name of a Redis key as the primary key of its row.
pub fn place(name: &[u8]) -> Answer<Vec<u8>> {
    let mut bytes = Vec::with_capacity(name.len() + 4);
    key::encode_bytes(name, &mut bytes);
    if bytes.len() <= KEY_BYTES_MAX {
        Ok(bytes)
    } else {
        fail("ERR the key is too long, the limit is 2712 bytes")
    }
}

/// What an item is called in the key of its row; `None`: as it is.
fn shortened(item: &[u8]) -> Option<Vec<u8>> {
    is_shortened(item).then(|| {
        let mut short = item[..KEPT_BYTES].to_vec();
        short.extend_from_slice(digest(&SHA256, item).as_ref());
        short
    })
}

/// Whether the name of a Redis item, such as a hash field, is too long to be stored in full in its row's primary key.
pub fn is_shortened(item: &[u8]) -> bool {
    item.len() > SHORT_MAX
}

/// The bytes of an item's row in the key index.
fn place_of_item(name: &[u8], id: i64, item: &[u8]) -> Answer<Vec<u8>> {
    let mut bytes = Vec::with_capacity(name.len() + item.len() + 24);
    key::encode_bytes(name, &mut bytes);
    key::encode(&Value::Int8(id), &mut bytes)?;
    key::encode_bytes(item, &mut bytes);
    if bytes.len() <= KEY_BYTES_MAX {
        Ok(bytes)
    } else {
        fail("ERR the key is too long for a list, hash, set, sorted set or stream")
    }
}

/// A handle through which a Redis command reads and writes the rows of its key, on one shard.
pub struct Keys<'a> {
    rows: &'a mut dyn KeyRows,
    /// The name of the command's key, and its [`place`].
    own: Option<(&'a [u8], &'a [u8])>,
    /// The time that the command sees instead of the clock.
    frozen_us: Option<i64>,
}

impl<'a> Keys<'a> {
    pub fn new(
        rows: &'a mut dyn KeyRows,
        own: Option<(&'a [u8], &'a [u8])>,
        frozen_us: Option<i64>,
    ) -> Keys<'a> {
        Keys {
            rows,
            own,
            frozen_us,
        }
    }

    fn place(&self, name: &[u8]) -> Answer<Cow<'a, [u8]>> {
        match self.own {
            Some((own, place)) if std::ptr::eq(own, name) || own == name => Ok(place.into()),
            _ => Ok(place(name)?.into()),
        }
    }

    fn now_us(&self) -> i64 {
        self.frozen_us.unwrap_or_else(|| self.rows.now_us())
    }

    /// Reads the row of a key, and judges its expiry by the time that the command sees.
    fn row(&mut self, place: &[u8]) -> Answer<Option<KeyRow>> {
        let mut found = self.rows.get(KEYS, place)?;
        if let Some(now_us) = self.frozen_us
            && let Some(found) = found.as_mut().filter(|found| found.is_expired)
        {
            let expires_us = Entry::decode(&found.row)?.expires_us;
            found.is_expired = expires_us.is_some_and(|at| at <= now_us);
        }
        Ok(found)
    }

    pub fn now_ms(&self) -> i64 {
        self.now_us() / 1000
    }

    pub fn find(&mut self, name: &[u8]) -> Answer<Option<Entry>> {
        let found = self.row(&self.place(name)?)?;
        let found = found.filter(|found| !found.is_expired);
        Ok(found.map(|found| Entry::decode(&found.row)).transpose()?)
    }

    /// Returns the row version of a Redis key for `WATCH`, or 0 if the key does not exist.
    pub fn version(&mut self, name: &[u8]) -> Answer<u64> {
        let found = self.row(&self.place(name)?)?;
        let found = found.filter(|found| !found.is_expired);
        Ok(found.map_or(0, |found| found.version.0))
    }

    /// Reads the row of the Redis key `name`, or returns `None` if the key does not exist. Fails with `WRONGTYPE` if the
    /// key's Redis type is not `kind`.
    pub fn of_kind(&mut self, name: &[u8], kind: Kind) -> Answer<Option<Entry>> {
        match self.find(name)? {
            Some(entry) if entry.kind != kind => wrong_type(),
            found => Ok(found),
        }
    }

    /// Stores `entry` as the row of the Redis key `name`. If `entry` has already expired, deletes the key instead.
    pub fn save(&mut self, name: &[u8], entry: &Entry) -> Answer<()> {
        if entry.expires_us.is_some_and(|at| at <= self.now_us()) {
            return self.delete(name);
        }
        let row = match entry.encode(name) {
            Ok(row) => row,
            Err(failure) => return too_big(failure),
        };
        let place = self.place(name)?;
        self.drop_expired(name, &place)?;
        Ok(self.rows.put(KEYS, &place, Some(row))?)
    }

    /// Notes the items of a value that has expired and is about to be replaced.
    fn drop_expired(&mut self, name: &[u8], place: &[u8]) -> Answer<()> {
        let found = self.row(place)?;
        match found.filter(|found| found.is_expired) {
            Some(found) => self.drop_items(name, Some(&Entry::decode(&found.row)?)),
            None => Ok(()),
        }
    }

    /// Deletes the Redis key `name` if it has expired, and returns whether it did.
    pub fn collect(&mut self, name: &[u8]) -> Answer<bool> {
        let place = self.place(name)?;
        let is_expired = self.row(&place)?.is_some_and(|found| found.is_expired);
        if is_expired {
            self.drop_expired(name, &place)?;
            self.rows.put(KEYS, &place, None)?;
        }
        Ok(is_expired)
    }

    /// Stores the string `entry` under the Redis key `name`. If the previous value `old` had items, such as hash fields,
    /// they are dropped.
    pub fn replace(&mut self, name: &[u8], old: Option<&Entry>, entry: &Entry) -> Answer<()> {
        self.drop_items(name, old)?;
        self.save(name, entry)
    }

    /// Deletes a Redis key and its value, if the key exists.
    pub fn delete(&mut self, name: &[u8]) -> Answer<()> {
        let Some(old) = self.find(name)? else {
            return Ok(());
        };
        self.drop_items(name, Some(&old))?;
        Ok(self.rows.put(KEYS, &self.place(name)?, None)?)
    }

    /// Notes that items belong to nothing any more.
    fn drop_items(&mut self, name: &[u8], old: Option<&Entry>) -> Answer<()> {
        let Some(old) = old.filter(|old| old.length > 0 || old.kind == Kind::Stream) else {
            return Ok(());
        };
        let mut bytes = place(name)?;
        key::encode(&Value::Int8(old.id), &mut bytes)?;
        let values = [
            Value::Bytea(name.to_vec()),
            Value::Int8(old.id),
            Value::TimestampTz(self.now_us()),
        ];
        let types = DROPPED_COLUMNS.map(|(_, data_type)| data_type);
        let row = row::encode(&values, &types)?;
        Ok(self.rows.put(DROPPED, &bytes, Some(row))?)
    }

    /// Creates the entry for a new, empty Redis container, such as a hash or a list. `seed` becomes the container's id,
    /// and must differ for each command.
    pub fn new_entry(&self, kind: Kind, seed: u64) -> Entry {
        Entry {
            kind,
            value: Vec::new(),
            // Commands have different seeds, also those that make a key in one millisecond.
            id: seed as i64,
            length: 0,
            first: 0,
            expires_us: None,
        }
    }

    /// Writes the row of a key whose number of items has changed. Deletes the key if no items are left.
    pub fn save_counted(&mut self, name: &[u8], entry: &Entry) -> Answer<()> {
        match entry.length {
            0 => Ok(self.rows.put(KEYS, &self.place(name)?, None)?),
            _ => self.save(name, entry),
        }
    }

    /// Declares the items (such as hash fields) that a Redis command will access, so that their rows are prefetched
    /// together.
    pub fn expect<'i>(
        &mut self,
        table: usize,
        name: &[u8],
        id: i64,
        items: impl IntoIterator<Item = &'i [u8]>,
    ) -> Answer<()> {
        let place = |item: &[u8]| {
            let short = shortened(item);
            place_of_item(name, id, short.as_deref().unwrap_or(item))
        };
        let places = items.into_iter().map(place).collect::<Answer<Vec<_>>>()?;
        Ok(self.rows.expect(table, &places)?)
    }

    fn item_row(
        &mut self,
        table: usize,
        name: &[u8],
        id: i64,
        item: &[u8],
    ) -> Answer<Option<Arc<[u8]>>> {
        let short = shortened(item);
        let bytes = place_of_item(name, id, short.as_deref().unwrap_or(item))?;
        Ok(self.rows.get(table, &bytes)?.map(|found| found.row))
    }

    /// Reads one item of the Redis key `name`, whose internal id is `id`. Returns the value of a hash field or list
    /// element, or empty bytes for a set member. Returns `None` if `item` does not exist.
    pub fn item(&mut self, name: &[u8], id: i64, item: &[u8]) -> Answer<Option<Vec<u8>>> {
        let Some(row) = self.item_row(ITEMS, name, id, item)? else {
            return Ok(None);
        };
        Ok(match RowView::new(&row)?.column(4, &DataType::Bytea)? {
            ValueRef::Bytea(value) => Some(value.to_vec()),
            _ => Some(Vec::new()),
        })
    }

    /// Reads one entry of the stream `name`, whose internal id is `id`. `entry` is the encoded entry id.
    pub fn entry(&mut self, name: &[u8], id: i64, entry: &[u8]) -> Answer<Option<Item>> {
        let row = self.item_row(SCORES, name, id, entry)?;
        Ok(row.map(|row| item_of(&row, Kind::Stream)).transpose()?)
    }

    pub fn has_item(&mut self, table: usize, name: &[u8], id: i64, item: &[u8]) -> Answer<bool> {
        Ok(self.item_row(table, name, id, item)?.is_some())
    }

    pub fn score(&mut self, name: &[u8], id: i64, member: &[u8]) -> Answer<Option<f64>> {
        let Some(row) = self.item_row(SCORES, name, id, member)? else {
            return Ok(None);
        };
        Ok(match RowView::new(&row)?.column(4, &DataType::Float8)? {
            ValueRef::Float8(score) => Some(score),
            _ => None,
        })
    }

    /// Reads all items of the Redis key `name`, such as its hash fields or set members. `entry` is the key's own row. The
    /// members of a sorted set are ordered by score. Fails with `Halt::Large` if there are too many to read at once.
    pub fn items(&mut self, name: &[u8], entry: &Entry) -> Answer<Vec<Item>> {
        if entry.length as usize > LISTED_MAX / 2 {
            return Err(Halt::Large);
        }
        let is_sorted = entry.kind == Kind::Sorted;
        let is_indexed = is_sorted || entry.kind == Kind::Stream;
        let table = if is_indexed { SCORES } else { ITEMS };
        let mut prefix = place(name)?;
        key::encode(&Value::Int8(entry.id), &mut prefix)?;
        let rows = self.rows.list(table, &prefix)?;
        let mut items = Vec::with_capacity(rows.len());
        for (_, row) in &*rows {
            items.push(item_of(&row.row, entry.kind)?);
        }
        if is_sorted {
            items.sort_by(|a, b| {
                a.score
                    .total_cmp(&b.score)
                    .then_with(|| a.name.cmp(&b.name))
            });
        }
        Ok(items)
    }

    pub fn put_item(
        &mut self,
        name: &[u8],
        id: i64,
        item: &[u8],
        value: Option<&[u8]>,
    ) -> Answer<()> {
        self.put(ITEMS, name, id, item, value)
    }

    pub fn put_score(&mut self, name: &[u8], id: i64, member: &[u8], score: f64) -> Answer<()> {
        self.put(SCORES, name, id, member, Some(&score.to_le_bytes()))
    }

    /// Stores one entry in the Redis stream `name`. `id` is the stream's internal id, `entry` is the encoded entry id, and
    /// `fields` holds the entry's encoded fields and values.
    pub fn put_entry(&mut self, name: &[u8], id: i64, entry: &[u8], fields: &[u8]) -> Answer<()> {
        let bytes = place_of_item(name, id, entry)?;
        let cells = [name, &id.to_le_bytes(), entry, fields, &0f64.to_le_bytes()];
        let row = row::encode_cells(&cells.map(Some)).or_else(too_big)?;
        Ok(self.rows.put(SCORES, &bytes, Some(row))?)
    }

    fn put(
        &mut self,
        table: usize,
        name: &[u8],
        id: i64,
        item: &[u8],
        last: Option<&[u8]>,
    ) -> Answer<()> {
        let short = shortened(item);
        let called = short.as_deref().unwrap_or(item);
        let bytes = place_of_item(name, id, called)?;
        let (id, whole) = (id.to_le_bytes(), short.is_some().then_some(item));
        let row = match row::encode_cells(&[Some(name), Some(&id), Some(called), whole, last]) {
            Ok(row) => row,
            Err(failure) => return too_big(failure),
        };
        Ok(self.rows.put(table, &bytes, Some(row))?)
    }

    pub fn remove_item(&mut self, table: usize, name: &[u8], id: i64, item: &[u8]) -> Answer<()> {
        let short = shortened(item);
        let bytes = place_of_item(name, id, short.as_deref().unwrap_or(item))?;
        Ok(self.rows.put(table, &bytes, None)?)
    }
}

/// Reads the row of an item.
fn item_of(row: &[u8], kind: Kind) -> Result<Item, Failure> {
    let view = RowView::new(row)?;
    let bytes = |at: usize| match view.column(at, &DataType::Bytea)? {
        ValueRef::Bytea(bytes) => Ok::<_, Failure>(Some(bytes.to_vec())),
        _ => Ok(None),
    };
    if kind == Kind::Stream {
        return Ok(Item {
            name: bytes(2)?.unwrap_or_default(),
            value: bytes(3)?.unwrap_or_default(),
            score: 0.0,
        });
    }
    let name = match bytes(3)? {
        Some(whole) => whole,
        None => bytes(2)?.unwrap_or_default(),
    };
    let (mut value, mut score) = (Vec::new(), 0.0);
    if kind == Kind::Sorted {
        if let ValueRef::Float8(given) = view.column(4, &DataType::Float8)? {
            // As -0 they would be apart in an order of all doubles.
            score = given + 0.0;
        }
    } else {
        value = bytes(4)?.unwrap_or_default();
    }
    Ok(Item { name, value, score })
}

/// A value that does not fit a row fails its command, not those that were sent with it.
fn too_big<T>(failure: Failure) -> Answer<T> {
    match failure.code() {
        nodedb_types::SqlState::ProgramLimitExceeded => Err(Halt::Error(Reply::error(format!(
            "ERR {}",
            failure.message()
        )))),
        _ => Err(failure.into()),
    }
}

/// Encodes the position of a Redis list element as the name under which the element is stored. The bytes sort in the same
/// order as the positions.
pub fn position(at: i64) -> [u8; 8] {
    ((at as u64) ^ (1 << 63)).to_be_bytes()
}
