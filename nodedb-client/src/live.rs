//! Live queries: the rows of a query, and then their changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use crate::connection::Connection;
use crate::connection::role::Role;
use crate::servers::Servers;
use crate::{Row, Rows};

/// The server sends these columns before those of the query: the event, the row's id, the id of the row before it, and
/// whether more events of the same update follow.
const LEADING: usize = 4;

/// A change in a live query's result. An `id` identifies a row for as long as the row is in the result.
///
/// For a query with `ORDER BY`, `after` gives the row's new position: it is the id of the preceding row, or 0 if the row
/// comes first.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    Enter {
        id: u64,
        after: Option<u64>,
        row: Row,
    },
    Change {
        id: u64,
        after: Option<u64>,
        row: Row,
    },
    Leave {
        id: u64,
    },
}

/// A live query. It has a connection of its own, and ends when it is dropped.
pub struct Live {
    connection: Connection,
    rows: Rows,
    columns: Arc<[(String, DataType)]>,
    /// The changes of an update that has not arrived whole.
    partial: Vec<Change>,
    renewal: Option<Renewal>,
}

/// What a client with a token function needs to start a live query again.
struct Renewal {
    servers: Arc<Servers>,
    role: Option<Role>,
    text: String,
    params: Vec<Value>,
    /// The rows that the caller has.
    ids: BTreeSet<u64>,
    /// Whether the token has expired, so that the next read must start the query again.
    is_due: bool,
}

fn malformed() -> Failure {
    Failure::new(
        SqlState::ProtocolViolation,
        "the statement is not a live query",
    )
    .with_hint("Begin the statement with LIVE SELECT.")
}

impl Live {
    pub(crate) async fn start(
        servers: &Arc<Servers>,
        role: Option<Role>,
        text: &str,
        params: &[Value],
    ) -> Result<Live> {
        let connection = servers.open().await?;
        connection.take_role(role.as_ref()).await?;
        let mut rows = connection.send_sql(text, params).await?;
        let columns = rows.columns().await?;
        Ok(Live {
            columns: columns.get(LEADING..).ok_or_else(malformed)?.into(),
            connection,
            rows,
            partial: Vec::new(),
            renewal: servers.tokens.is_some().then(|| Renewal {
                servers: servers.clone(),
                role,
                text: text.to_owned(),
                params: params.to_vec(),
                ids: BTreeSet::new(),
                is_due: false,
            }),
        })
    }

    /// Names and types of the query's columns.
    pub fn columns(&self) -> &[(String, DataType)] {
        &self.columns
    }

    /// Waits for the next update of the live query, and returns its changes. The first update has a [`Change::Enter`] for
    /// each row of the result, and may be empty. Applying each update yields the query's result as of one moment. A failure
    /// ends the query.
    ///
    /// Dropping the future loses no update, so it can be used with a timeout.
    pub async fn next(&mut self) -> Result<Vec<Change>> {
        loop {
            if let Some(old) = self.renewal.as_ref().filter(|own| own.is_due) {
                let start = Live::start(&old.servers, old.role.clone(), &old.text, &old.params);
                let mut new = Box::pin(start).await?;
                new.partial
                    .extend(old.ids.iter().map(|id| Change::Leave { id: *id }));
                new.renewal = self.renewal.take().map(|own| Renewal {
                    is_due: false,
                    ..own
                });
                *self = new;
            }
            match (self.read_update().await, &mut self.renewal) {
                (Err(failure), Some(own)) if failure.code() == SqlState::InvalidAuthorization => {
                    own.is_due = true
                }
                (Ok(changes), Some(own)) => {
                    for change in &changes {
                        match change {
                            Change::Enter { id, .. } | Change::Change { id, .. } => {
                                own.ids.insert(*id)
                            }
                            Change::Leave { id } => own.ids.remove(id),
                        };
                    }
                    return Ok(changes);
                }
                (update, _) => return update,
            }
        }
    }

    async fn read_update(&mut self) -> Result<Vec<Change>> {
        loop {
            let row = self.rows.next().await?.ok_or_else(malformed)?;
            let [
                Value::Text(event),
                id,
                after,
                Value::Bool(more),
                values @ ..,
            ] = row.values()
            else {
                return Err(malformed());
            };
            let number = |value: &Value| match value {
                Value::Int8(number) => u64::try_from(*number).ok(),
                _ => None,
            };
            let (after, row) = (
                number(after),
                Row::new(self.columns.clone(), values.to_vec()),
            );
            self.partial.extend(match (event.as_str(), number(id)) {
                ("row" | "enter", Some(id)) => Some(Change::Enter { id, after, row }),
                ("change", Some(id)) => Some(Change::Change { id, after, row }),
                ("leave", Some(id)) => Some(Change::Leave { id }),
                ("ready", None) => None,
                _ => return Err(malformed()),
            });
            if !more {
                return Ok(std::mem::take(&mut self.partial));
            }
        }
    }
}

impl Drop for Live {
    fn drop(&mut self) {
        self.connection.close();
    }
}
