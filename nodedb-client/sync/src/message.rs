//! The bodies of `POST /v1/sync/push` and `POST /v1/sync/pull`, and of their replies.
//!
//! Requests refuse unknown members. Replies ignore them, so that a newer server can add some.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    BUCKETS_MAX, CLOCK_AHEAD_US_MAX, Error, NUMBER_MAX, Object, PULL_TABLES_MAX, PULL_WAIT_MS_MAX,
    PUSH_CHANGES_MAX, REPLICA_ID_BYTES_MAX, VALUE_DEPTH_MAX,
};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Op {
    Insert,
    Update,
    Delete,
}

/// An insert, update or delete of one row, which a replica pushes to the server.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Change {
    /// The sequence number of the change. Numbers ascend within a replica, possibly with gaps.
    pub number: u64,
    /// The table's name as written in SQL, with or without its schema.
    pub table: String,
    /// The values of the row's primary key, by column name.
    pub key: Object,
    pub op: Op,
    #[serde(default, skip_serializing_if = "Object::is_empty")]
    pub set: Object,
    /// The amount that an update adds to each counter column.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub add: BTreeMap<String, i64>,
    /// The time of the change by the replica's clock, in microseconds. If the row already has a later timestamp, this
    /// time is moved forward to keep the writes in order.
    pub time_us: u64,
    /// The version of the server's row that the replica had when it made this change. Later writes by others may conflict
    /// with the change. `None` if the replica inserted the row itself and has not pulled it yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen: Option<u64>,
    /// The sequence number of the last change in this change's transaction. `None` if this change is itself the last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<u64>,
    /// The trigger that made this change on the replica, if any. If the server has the same trigger, it skips the change,
    /// so that the trigger's effect is not applied twice.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trigger: Option<Trigger>,
}

/// Identifies a trigger by its table and its name.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Trigger {
    pub table: String,
    pub name: String,
}

impl Change {
    /// Returns the id of this change's transaction. The id is the sequence number of the transaction's last change.
    pub fn transaction(&self) -> u64 {
        self.until.unwrap_or(self.number)
    }

    pub fn ends_transaction(&self) -> bool {
        self.transaction() == self.number
    }

    /// Validates the change. Fails with 22023 if its fields contradict each other, and with 22008 if its time is too far
    /// after `now_us`.
    pub fn check(&self, now_us: u64) -> Result<(), Error> {
        let mut names = self.set.keys().chain(self.add.keys());
        if let Some(name) = names.find(|name| self.key.contains_key(*name)) {
            return Err(Error::invalid(format!(
                "a change cannot assign the key column \"{name}\""
            )));
        }
        if let Some(name) = self.add.keys().find(|name| self.set.contains_key(*name)) {
            return Err(Error::invalid(format!(
                "a change cannot both set and add to column \"{name}\""
            )));
        }
        let problem = match (self.op, self.set.is_empty(), self.add.is_empty()) {
            _ if self.key.is_empty() => Some("a change needs a key"),
            (Op::Update, true, true) => Some("an update needs a column"),
            (Op::Insert | Op::Delete, _, false) => Some("only an update can add to a counter"),
            (Op::Delete, false, _) => Some("a deletion cannot set a column"),
            _ => None,
        };
        if let Some(problem) = problem {
            return Err(Error::invalid(problem));
        }
        if self.time_us > now_us.saturating_add(CLOCK_AHEAD_US_MAX) {
            Err(Error::new(
                "22008",
                "the timestamp of the change is too far ahead of the server's clock",
            ))
        } else {
            Ok(())
        }
    }
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PushRequest {
    pub replica: String,
    /// The sequence number up to which the replica knows whether its changes were merged or refused. The server can stop
    /// keeping the errors of those changes.
    #[serde(default)]
    pub confirmed: u64,
    /// Whether all values, including those of JSON columns, are strings in PostgreSQL's text format.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub text: bool,
    /// Set if this push continues a transaction that is too large for one push. It is the sequence number of the last
    /// change that the server already has, copied from [`PushReply::held`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<u64>,
    pub changes: Vec<Change>,
}

impl PushRequest {
    /// Validates the request. Fails with 54000 if it has too many changes. Fails with 22023 if the replica id, the changes'
    /// sequence numbers or the transaction boundaries are invalid.
    pub fn check(&self) -> Result<(), Error> {
        check_replica(&self.replica)?;
        if self.changes.len() > PUSH_CHANGES_MAX {
            return Err(Error::new(
                "54000",
                format!("a push can have at most {PUSH_CHANGES_MAX} changes"),
            ));
        }
        let mut last = 0;
        for change in &self.changes {
            if change.number <= last || change.number > NUMBER_MAX {
                return Err(Error::invalid(
                    "change numbers must be ascending, at least 1 and less than 2^53",
                ));
            }
            last = change.number;
        }
        let is_within =
            |change: &Change| (change.number..=NUMBER_MAX).contains(&change.transaction());
        let is_continued = |two: &[Change]| {
            two[0].ends_transaction() || two[0].transaction() == two[1].transaction()
        };
        if self.changes.iter().all(is_within) && self.changes.windows(2).all(is_continued) {
            Ok(())
        } else {
            Err(Error::invalid(
                "each transaction must end with the change that \"until\" names",
            ))
        }
    }
}

/// The error with which a pushed transaction was refused. The transaction had no effect.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Refusal {
    /// Identifies the refused transaction: the sequence number that the sync replica gave to its last change.
    pub number: u64,
    /// The SQLSTATE of the error with which the server refused the replica's transaction.
    pub code: String,
    pub message: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct PushReply {
    /// The change number up to which the server has merged or refused all of the replica's changes.
    pub applied: u64,
    /// The errors of the replica's transactions that the server has refused. Every reply repeats an error until the replica
    /// acknowledges it in `PushRequest::confirmed`.
    pub refused: Vec<Refusal>,
    /// Set while a transaction that spans several pushes is incomplete: the sequence number of the last change received so
    /// far. The server holds these changes, and applies them only when the rest arrives.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held: Option<u64>,
    /// The server's current time, in microseconds.
    pub time_us: u64,
}

/// The rows and columns of one table that a replica keeps.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Subscription {
    pub table: String,
    /// A SQL condition that selects the rows to replicate. `params` supplies the values of `$1`, `$2` and so on.
    #[serde(default, rename = "where", skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub params: Vec<Value>,
    /// The columns to replicate. `None` means all columns that the role may read. The key is always included.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub columns: Option<Vec<String>>,
}

/// One table in a pull request: its [`Subscription`], and digests of the rows that the replica already has.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PullTable {
    pub table: String,
    #[serde(default, rename = "where", skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub params: Vec<Value>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub columns: Option<Vec<String>>,
    /// A summary of the replica's rows, from which the server finds what to send. Rows are grouped into buckets by key, and
    /// each digest is the sum of one bucket's row hashes. Empty if the replica has no rows, or if the request identifies
    /// them by a `position` token.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub digests: Vec<u64>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PullRequest {
    pub replica: String,
    /// The id of this request, which the reply repeats.
    #[serde(default)]
    pub request: u64,
    /// The sequence number of the replica's last change that its pulled rows already include. If the server has processed
    /// later changes, it replies without waiting.
    #[serde(default)]
    pub applied: u64,
    /// How long the server waits for changes before it replies, in milliseconds.
    #[serde(default)]
    pub wait_ms: u32,
    /// A single-use token from the previous pull reply, by which the server recalls which rows it has sent to the replica.
    /// Without it, the replica describes its rows in `PullTable::digests`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<String>,
    /// Asks for values as strings in PostgreSQL's text format.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub text: bool,
    pub tables: Vec<PullTable>,
}

impl PullRequest {
    /// Validates the request. Fails with 22023 if the replica id is invalid or `wait_ms` is too long, and with 54000 if
    /// there are too many tables or digests.
    pub fn check(&self) -> Result<(), Error> {
        check_replica(&self.replica)?;
        if self.wait_ms > PULL_WAIT_MS_MAX {
            return Err(Error::invalid(format!(
                "wait_ms must be at most {PULL_WAIT_MS_MAX}"
            )));
        }
        if self.tables.len() > PULL_TABLES_MAX {
            return Err(Error::new(
                "54000",
                format!("a pull can have at most {PULL_TABLES_MAX} tables"),
            ));
        }
        if self
            .tables
            .iter()
            .any(|table| table.digests.len() > BUCKETS_MAX)
        {
            Err(Error::new(
                "54000",
                format!("a table can have at most {BUCKETS_MAX} digests"),
            ))
        } else {
            Ok(())
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Column {
    pub name: String,
    /// The column's type as written in SQL.
    #[serde(rename = "type")]
    pub data_type: String,
}

/// The definition of a synced table, as the server sends it to a replica. It lists the primary key, the replicated
/// columns, and the counter columns, whose concurrent updates are added up.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Schema {
    pub key: Vec<String>,
    pub columns: Vec<Column>,
    pub counters: Vec<String>,
}

/// A table row as the server sends it to a sync replica, with its version and its hash.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Row {
    pub key: Object,
    /// The row's column values, including the key columns.
    pub values: Object,
    /// The row's version on the server: a timestamp in microseconds that increases with each write. It is never earlier
    /// than the time of any write to the row. It is 0 if the row has not been written since sync was enabled.
    pub version: u64,
    pub hash: u64,
}

/// The changes that bring a sync replica's copy of a table up to date. The replica discards its rows in the hash
/// buckets `cleared`, then deletes the keys in `removed`, and then stores `rows`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Difference {
    pub table: String,
    pub schema: Schema,
    /// The numbers of the buckets (groups of rows by key hash) in which the replica differs from the server. The replica
    /// discards all its rows in these buckets, and `rows` holds their replacements.
    pub cleared: Vec<usize>,
    pub removed: Vec<Object>,
    pub rows: Vec<Row>,
}

impl Difference {
    pub fn is_empty(&self) -> bool {
        self.cleared.is_empty() && self.removed.is_empty() && self.rows.is_empty()
    }
}

/// The server's reply to a pull. All of its contents come from one snapshot.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct PullReply {
    pub request: u64,
    /// A token that identifies which rows the replica now has. The replica sends it with its next pull. `None` means that
    /// the reply is empty and the replica must pull again, for example because its previous token was unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<String>,
    /// The sequence number of the replica's last change that the rows in this reply include. They include no later change.
    pub applied: u64,
    pub refused: Vec<Refusal>,
    pub time_us: u64,
    /// The changes that bring the replica's copy of each table up to date. The tables are in the order of the request.
    pub tables: Vec<Difference>,
}

/// Validates the id of a sync replica. Fails with 22023 unless it has 1 to 64 ASCII letters, digits, dashes and
/// underscores.
pub fn check_replica(id: &str) -> Result<(), Error> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if (1..=REPLICA_ID_BYTES_MAX).contains(&id.len()) && id.bytes().all(is_plain) {
        Ok(())
    } else {
        Err(Error::invalid(format!(
            "a replica id has 1 to {REPLICA_ID_BYTES_MAX} letters, digits, dashes and underscores"
        )))
    }
}

/// Whether a JSON value is nested too deeply to be sent in a sync message: more than `VALUE_DEPTH_MAX` levels.
pub fn is_too_deep(value: &Value) -> bool {
    fn exceeds(value: &Value, depth: usize) -> bool {
        match value {
            Value::Array(all) => depth == 0 || all.iter().any(|one| exceeds(one, depth - 1)),
            Value::Object(all) => depth == 0 || all.values().any(|one| exceeds(one, depth - 1)),
            _ => false,
        }
    }
    exceeds(value, VALUE_DEPTH_MAX)
}

/// The key of the wrapper object `{"$json": "…"}`. Some JSON values cannot be sent unchanged in a message. They are
/// serialized to a string and sent in this wrapper.
pub const WRAPPED: &str = "$json";

/// Returns the string inside `{"$json": "…"}`, or `None` for any other value. Sync messages use this wrapper for JSON
/// values that cannot be sent unchanged.
pub fn unwrapped(value: &Value) -> Option<&str> {
    let object = value.as_object().filter(|object| object.len() == 1)?;
    object.get(WRAPPED)?.as_str()
}

/// Counts the JSON values in `value`, including itself. It recurses, so `value` must not be nested too deeply.
pub(crate) fn size(value: &Value) -> usize {
    1 + match value {
        Value::Array(all) => all.iter().map(size).sum(),
        Value::Object(all) => all.values().map(size).sum(),
        _ => 0,
    }
}

/// Collects the items with `extend` instead of `collect`. For a B-tree, `collect` would add sorting code for each item type
/// to the WebAssembly module.
pub(crate) fn gathered<C: Default + Extend<T>, T>(items: impl IntoIterator<Item = T>) -> C {
    let mut all = C::default();
    all.extend(items);
    all
}

/// Serializes a sync message or record as JSON.
pub fn to_json(message: &impl Serialize) -> String {
    serde_json::to_string(message).expect("all maps have strings as keys")
}

/// Returns the canonical text of a primary key: its JSON, with the members sorted by name.
pub fn key_text(key: &Object) -> String {
    match key.len() {
        1 => to_json(key),
        _ => to_json(&gathered::<BTreeMap<_, _>, _>(key)),
    }
}
