//! `PUBLISH`: queues the messages of a topic until the commit. [`retention`] deletes old ones.

pub mod retention;

use std::sync::Arc;

use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_control::session::Session;
use nodedb_control::session::execution::{Execution, Tag};
use nodedb_query::plans::Prepared;
use nodedb_sql::build::cache_key;
use nodedb_sql::parse::{Parsed, Statement};
use nodedb_sql::statement::topic::Publish;
use nodedb_transaction::catalog::topic::{Message, Topic};
use nodedb_transaction::execute::topic;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::persist::parts;
use nodedb_transaction::transaction::Command;
use nodedb_transaction::transaction::locks::table;
use nodedb_types::access::Privilege;
use nodedb_types::datatype::table::json::check_depth;
use nodedb_types::limits::TOPIC_MESSAGE_BYTES_MAX;
use nodedb_types::{
    CollectionId, DataType, Failure, RelationName, Result, SqlState, Value, json, text,
};

/// A handle for publishing to one topic. It queues the messages until the transaction commits.
pub(crate) struct Publisher {
    account: Arc<MemoryAccount>,
    command: Command,
    id: CollectionId,
    topic: Topic,
}

impl Publisher {
    /// Queues a message, to be published to the topic when the transaction commits. `key` selects the partition and may be
    /// NULL. `value` is NULL, a JSON value, or text that parses as JSON. Fails with 54000 if the message is too large.
    pub fn publish(&self, key: Value, value: Value) -> Result<()> {
        let key = (!key.is_null()).then(|| {
            let mut shown = String::new();
            text::format(&key, &mut shown);
            shown
        });
        let value = match value {
            Value::Null => None,
            // A computed value can be deeper than a dump could load.
            Value::Jsonb(value) => Some(check_depth(&value).map(|()| value)?),
            other => {
                let mut shown = String::new();
                text::format(&other, &mut shown);
                check_size(shown.len())?;
                Some(json::canonical(&shown)?)
            }
        };
        // Messages without a key stay together, so those of one transaction keep their order.
        let transaction = &self.command.transaction;
        let own = transaction.id.0.to_le_bytes();
        let partition = self
            .topic
            .partition_of(key.as_ref().map_or(&own[..], String::as_bytes));
        let message = Message {
            partition,
            offset: 0,
            key,
            value,
            published_us: 0,
        };
        check_size(message.bytes())?;
        transaction.deferred.messages.push(
            &self.account,
            self.command.transaction_ref.command,
            self.id,
            message,
        )
    }
}

fn check_size(bytes: usize) -> Result<()> {
    if bytes <= TOPIC_MESSAGE_BYTES_MAX {
        return Ok(());
    }
    let message =
        format!("message is too large: {bytes} bytes, the maximum is {TOPIC_MESSAGE_BYTES_MAX}");
    Err(Failure::new(SqlState::ProgramLimitExceeded, message))
}

/// Returns a publisher for a topic, and locks the topic against `DROP` and `ALTER` until the transaction ends. Fails
/// with 42501 without the `INSERT` privilege.
pub(crate) async fn publisher(
    session: &Session,
    name: &RelationName,
    deadline: &Deadline,
) -> Result<Publisher> {
    let context = session.writing_context(deadline)?;
    let mut locked = None;
    loop {
        let catalog = session.catalog();
        let found = catalog.require(name)?;
        let topic = Topic::require(found)?;
        topic::check_privilege(&catalog, &session.who(), found, Privilege::Insert)?;
        if locked.replace(found.id) == Some(found.id) {
            let command = context.require_command()?.clone();
            return Ok(Publisher {
                account: session.account(),
                command,
                id: found.id,
                topic,
            });
        }
        table::share(&context, found.id).await?;
    }
}

pub(crate) async fn run_publish(
    session: &mut Session,
    prepared: &Prepared,
    publish: &Publish,
    parameters: &Arc<[Value]>,
    deadline: &Deadline,
) -> Result<Execution> {
    let name = session.catalog().relation(&publish.topic)?;
    let query = Statement::Sql(Box::new(publish.messages.clone()));
    let query = Arc::new(Parsed::new(&cache_key(&publish.messages), query));
    let query = session.prepare_part(&query, prepared).await?;
    let types: Vec<DataType> = query
        .columns
        .iter()
        .flat_map(|all| all.iter())
        .map(|c| c.data_type)
        .collect();
    let ([value] | [_, value]) = &types[..] else {
        let message = "the query of PUBLISH must return a value, or a key and a value";
        return Err(Failure::new(SqlState::SyntaxError, message));
    };
    if !matches!(value, DataType::Text(_)) && !value.name().starts_with("json") {
        let message = format!(
            "the value of a message must be of type jsonb, not {}",
            value.name()
        );
        return Err(Failure::new(SqlState::DatatypeMismatch, message).with_hint("Use to_jsonb()."));
    }
    let run = async |session: &mut Session, _| {
        // Before the query, which may have effects.
        let mut publisher = publisher(session, &name, deadline).await?;
        let mut rows = session
            .run_counted(&query, parameters, deadline.clone())
            .await?;
        // The routines of the query have run by now. Messages are queued in the order of their commands.
        publisher.command = publisher.command.again();
        let mut count = 0;
        while let Some(batch) = rows.next().await? {
            for mut row in parts::values(&[batch], &types)? {
                let value = row.pop().unwrap_or(Value::Null);
                publisher.publish(row.pop().unwrap_or(Value::Null), value)?;
                count += 1;
                if count % parts::ROWS_AT_A_TIME as u64 == 0 {
                    session.pace(deadline).await?;
                }
            }
        }
        Ok(Execution::done(Tag::Changed("PUBLISH", count)))
    };
    session.in_transaction(deadline, run).await
}
