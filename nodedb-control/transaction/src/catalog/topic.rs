//! Topics as data: their options, their messages and the offsets of their partitions.
//!
//! A topic is a collection with fixed columns and the option `partitions`. Offsets are dense and are assigned in the
//! publisher's commit, under the lock of the partition's row in `sys.partitions` (`write::topic`). So every snapshot
//! sees a prefix of each partition. The collection is never rewritten, so its id is stable.

use nodedb_types::datetime::{Interval, parse_interval};
use nodedb_types::limits::TOPIC_PARTITIONS_MAX;
use nodedb_types::schema::PARTITIONS;
use nodedb_types::{
    Collection, CollectionId, Column, DataType, Failure, RelationName, Result, SqlState, Value,
    json,
};

use super::system::{corrupt, integer, part_key};

const RETENTION: &str = "retention";
/// The name of the option that limits the bytes of each partition.
pub const RETENTION_BYTES: &str = "retention_bytes";

pub const COLUMNS: [(&str, DataType, bool); 5] = [
    ("partition", DataType::Int4, true),
    ("offset", DataType::Int8, true),
    ("key", DataType::Text(None), false),
    ("value", DataType::Jsonb, false),
    ("published_at", DataType::TimestampTz, true),
];
pub const KEY: [usize; 2] = [0, 1];

pub(super) const PARTITION_COLUMNS: [(&str, DataType, bool); 4] = [
    ("id", DataType::Int8, true),
    ("first_offset", DataType::Int8, true),
    ("next_offset", DataType::Int8, true),
    ("bytes", DataType::Int8, true),
];

pub fn columns() -> Vec<Column> {
    let column = |(name, data_type, not_null)| Column {
        not_null,
        ..Column::new(name, data_type)
    };
    COLUMNS.map(column).into()
}

pub fn not_a_topic(name: &RelationName) -> Failure {
    Failure::new(
        SqlState::WrongObjectType,
        format!("\"{name}\" is not a topic"),
    )
}

/// The options of a topic.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Topic {
    pub partitions: u16,
    pub retention: Option<Interval>,
    /// The retention limit of each partition, in bytes.
    pub retention_bytes: Option<u64>,
}

impl Topic {
    /// Returns the options of a topic, or `None` if the collection is not a topic.
    pub fn of(table: &Collection) -> Option<Topic> {
        table.is_topic().then(|| Topic::read(&table.options).ok())?
    }

    /// Returns the options of a topic. Fails with 42809 if the collection is not a topic.
    pub fn require(table: &Collection) -> Result<Topic> {
        Topic::of(table).ok_or_else(|| not_a_topic(&table.name))
    }

    /// Parses the options of a topic. Fails with 22023 for an unknown option or an invalid value.
    pub fn read(options: &[(String, String)]) -> Result<Topic> {
        let mut topic = Topic {
            partitions: 1,
            retention: None,
            retention_bytes: None,
        };
        for (name, value) in options {
            let invalid = |hint: String| {
                let message = format!("invalid value for parameter \"{name}\": \"{value}\"");
                Failure::new(SqlState::InvalidParameterValue, message).with_hint(hint)
            };
            match name.as_str() {
                PARTITIONS => {
                    let count = value
                        .parse::<u16>()
                        .ok()
                        .filter(|count| (1..=TOPIC_PARTITIONS_MAX).contains(count));
                    topic.partitions = count
                        .ok_or_else(|| invalid(format!("Use 1 to {TOPIC_PARTITIONS_MAX}.")))?;
                }
                RETENTION => {
                    let time = parse_interval(value).ok().filter(|time| time.span() > 0);
                    topic.retention = Some(
                        time.ok_or_else(|| invalid("Use an interval such as '7 days'.".into()))?,
                    );
                }
                RETENTION_BYTES => {
                    let bytes = value.parse::<i64>().ok().filter(|bytes| *bytes > 0);
                    topic.retention_bytes =
                        Some(bytes.ok_or_else(|| invalid("Use a positive number.".into()))? as u64);
                }
                _ => {
                    let message = format!("unrecognized parameter \"{name}\"");
                    return Err(Failure::new(SqlState::InvalidParameterValue, message)
                        .with_hint("The parameters of a topic are partitions, retention and retention_bytes."));
                }
            }
        }
        Ok(topic)
    }

    /// Returns the topic's options as the name-value pairs that its collection stores.
    pub fn options(&self) -> Vec<(String, String)> {
        let time = self.retention.map(|time| {
            let mut text = String::new();
            nodedb_types::datetime::format_interval(time, &mut text);
            text
        });
        let all = [
            (PARTITIONS, Some(self.partitions.to_string())),
            (RETENTION, time),
            (
                RETENTION_BYTES,
                self.retention_bytes.map(|bytes| bytes.to_string()),
            ),
        ];
        all.into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value?)))
            .collect()
    }

    /// Returns the partition for a message key. The hash does not depend on the data directory, so a key keeps its
    /// partition after a dump and a load.
    pub fn partition_of(&self, key: &[u8]) -> u16 {
        (xxhash_rust::xxh3::xxh3_64(key) % u64::from(self.partitions)) as u16
    }
}

/// The state of one partition of a topic, stored as a row of `sys.partitions`. The partition holds the messages with
/// the offsets `first..next`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Partition {
    pub first: i64,
    pub next: i64,
    /// The total size in bytes of the keys and values of all messages that this topic partition currently stores.
    pub bytes: i64,
}

impl Partition {
    pub fn row(&self, topic: CollectionId, partition: u16) -> Vec<Value> {
        let key = part_key(topic, partition.into());
        vec![key, self.first.into(), self.next.into(), self.bytes.into()]
    }

    pub fn read(row: &[Value]) -> Result<Partition> {
        let [_, first, next, bytes] = row else {
            return Err(corrupt("sys.partitions"));
        };
        Ok(Partition {
            first: integer(first)?,
            next: integer(next)?,
            bytes: integer(bytes)?,
        })
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    pub partition: u16,
    pub offset: i64,
    pub key: Option<String>,
    /// The message's `jsonb` payload, as text.
    pub value: Option<String>,
    pub published_us: i64,
}

impl Message {
    /// The size of the message's key and value, which counts towards `retention_bytes`.
    pub fn bytes(&self) -> usize {
        [&self.key, &self.value]
            .into_iter()
            .flatten()
            .map(String::len)
            .sum()
    }

    /// Converts the message to a row with one value for each of [`COLUMNS`].
    pub fn into_row(self) -> Vec<Value> {
        vec![
            Value::Int4(self.partition.into()),
            Value::Int8(self.offset),
            self.key.map_or(Value::Null, Value::Text),
            self.value.map_or(Value::Null, Value::Jsonb),
            Value::TimestampTz(self.published_us),
        ]
    }

    pub fn from_row(row: Vec<Value>) -> Result<Message> {
        let text = |value| match value {
            Value::Text(text) | Value::Jsonb(text) => Some(text),
            _ => None,
        };
        match <[Value; 5]>::try_from(row) {
            Ok(
                [
                    Value::Int4(partition),
                    Value::Int8(offset),
                    key,
                    value,
                    Value::TimestampTz(published_us),
                ],
            ) => Ok(Message {
                partition: partition as u16,
                offset,
                key: text(key),
                value: text(value),
                published_us,
            }),
            _ => Err(corrupt("a topic")),
        }
    }

    /// Formats the message as a JSON object with one member for each column.
    pub fn json(&self) -> String {
        let row = self.clone().into_row();
        json::object(COLUMNS.iter().map(|column| column.0).zip(&row))
    }
}
