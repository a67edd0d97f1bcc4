//! Publishes to topics, and reads topics and change streams as a member of a consumer group.

use std::time::Duration;

use nodedb_types::{Failure, Result, Value};

use crate::{Channel, Row};

const PUBLISH: &str = "SELECT pg_catalog.count(pg_catalog.ndb_publish($1, k, v::jsonb) IS NULL) \
                       FROM unnest($2::text[], $3::text[]) AS m (k, v)";
const CONSUME_TOPIC: &str =
    "SELECT * FROM pg_catalog.ndb_consume_topic($1, $2, $3, $4::int8 * interval '1 millisecond')";
const CONSUME_STREAM: &str =
    "SELECT * FROM pg_catalog.ndb_consume_stream($1, $2, $3, $4::int8 * interval '1 millisecond')";

/// A message of a topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    pub partition: i32,
    pub offset: i64,
    pub key: Option<String>,
    /// The message's value, as JSON text.
    pub value: Option<String>,
    /// The time of publication, in microseconds since 1970.
    pub published_us: i64,
}

impl Message {
    fn of(row: &Row) -> Result<Message> {
        let text = |column| match row.get(column) {
            Some(Value::Text(text) | Value::Jsonb(text)) => Some(text.clone()),
            _ => None,
        };
        match ["partition", "offset", "published_at"].map(|column| row.get(column)) {
            [
                Some(&Value::Int4(partition)),
                Some(&Value::Int8(offset)),
                Some(&Value::TimestampTz(published_us)),
            ] => Ok(Message {
                partition,
                offset,
                key: text("key"),
                value: text("value"),
                published_us,
            }),
            _ => Err(Failure::internal(
                "the server sent a message with other columns",
            )),
        }
    }
}

impl Channel {
    /// Publishes messages to a topic, either all of them or none. Each message is an optional key and a value as JSON text.
    /// In a transaction, the messages become visible at the commit. `topic` is written as in SQL, so it can have a schema
    /// and quotes.
    pub async fn publish(&self, topic: &str, messages: &[(Option<&str>, &str)]) -> Result<()> {
        let texts = |all: Vec<Value>| {
            nodedb_types::value::Array::new(nodedb_types::value::Element::Text(None), &all)
                .map(Value::Array)
        };
        let keys = texts(messages.iter().map(|(key, _)| Value::from(*key)).collect())?;
        let values = texts(
            messages
                .iter()
                .map(|(_, value)| Value::from(*value))
                .collect(),
        )?;
        self.sql(PUBLISH, &[topic.into(), keys, values])
            .await?
            .collect()
            .await
            .map(drop)
    }

    /// Takes up to `limit` messages for a consumer group, and waits up to `wait` if there are none.
    ///
    /// In a transaction, the group's position advances at the commit, and a rollback returns the messages to the group.
    /// Outside a transaction, the position has already advanced when this returns, so a crash of the caller loses the
    /// messages.
    pub async fn consume(
        &self,
        topic: &str,
        group: &str,
        limit: u32,
        wait: Duration,
    ) -> Result<Vec<Message>> {
        let rows = self
            .take_batch(CONSUME_TOPIC, [topic, group], limit, wait)
            .await?;
        rows.iter().map(Message::of).collect()
    }

    /// Takes up to `limit` events of a change stream for a consumer group, like [`Channel::consume`]. The rows have the
    /// columns of `SELECT * FROM STREAM`.
    pub async fn consume_stream(
        &self,
        stream: &str,
        group: &str,
        limit: u32,
        wait: Duration,
    ) -> Result<Vec<Row>> {
        self.take_batch(CONSUME_STREAM, [stream, group], limit, wait)
            .await
    }

    async fn take_batch(
        &self,
        query: &str,
        [source, group]: [&str; 2],
        limit: u32,
        wait: Duration,
    ) -> Result<Vec<Row>> {
        let wait_ms = wait.as_millis().min(u32::MAX.into()) as i64;
        let parameters = [
            source.into(),
            group.into(),
            i64::from(limit).into(),
            wait_ms.into(),
        ];
        self.sql(query, &parameters).await?.collect().await
    }
}
