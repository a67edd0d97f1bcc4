//! Commands on keys, run on the tables of a database.

use std::sync::Arc;

use bytes::Bytes;
use nodedb_bridge::key_operation::{KeyOperation, PlacedOperation, Stop};
use nodedb_control::session::Session;
use nodedb_control::session::key_operation::{Shape, Tables};
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_sql::statement::transaction::Modes;
use nodedb_transaction::node::activity::now_us;
use nodedb_transaction::write::batch::Outcome;
use nodedb_types::{Failure, Result, SqlState};

use super::command::{NoRows, Step, Unit};
use super::generic;
use super::keys::{DROPPED_COLUMNS, ITEM_COLUMNS, KEY_COLUMNS, SCORE_COLUMNS};
use super::query::{SCHEMA, Table};
use super::reply::{Reply, Version};
use super::shared::Shared;
use super::watch::MissingKey;
use super::words::Call;

pub const DATABASES: usize = 16;
/// Times that commands are tried again when the schema has changed, or a transaction was in the way.
const TRIES_MAX: u32 = 100;

/// Commands that run together: their key operations, and bytes of their words.
const GROUP_STEPS_MAX: usize = 512;
const GROUP_BYTES_MAX: usize = 128 << 10;

/// What `EXEC` fails with when a key is another one than at its `WATCH`.
const WATCHED: &str = "a watched key has changed";

/// A Redis key that a client watches, with the version that it had when `WATCH` ran.
pub struct Watched {
    pub database: usize,
    pub key: Bytes,
    pub version: u64,
    /// Set where the key did not exist.
    missing: Option<MissingKey>,
}

impl Watched {
    /// Whether the key did not exist at the `WATCH` and has been written since. It may have been deleted again.
    pub fn was_created(&self) -> bool {
        self.missing.as_ref().is_some_and(MissingKey::was_written)
    }
}

/// A client's cache of the tables behind each Redis database that it has used.
#[derive(Default)]
pub struct Databases {
    known: [Option<Tables>; DATABASES],
    /// A database whose tables a transaction has missed. They are created before the next attempt.
    pub wanted: Option<usize>,
}

/// Consecutive pipelined requests of one Redis client that run as one batch. They are either all reads or all writes.
#[derive(Default)]
pub struct Group {
    pub units: Vec<Unit>,
    steps: usize,
    bytes: usize,
}

impl Group {
    pub fn takes(&self, unit: &Unit) -> bool {
        let Some(first) = self.units.first() else {
            return true;
        };
        first.writes == unit.writes
            && !first.is_alone
            && !unit.is_alone
            && self.steps + unit.steps.len() <= GROUP_STEPS_MAX
            && self.bytes + unit.bytes <= GROUP_BYTES_MAX
    }

    pub fn push(&mut self, unit: Unit) {
        self.steps += unit.steps.len();
        self.bytes += unit.bytes;
        self.units.push(unit);
    }
}

pub fn shapes(database: usize) -> [Shape; 4] {
    Table::ALL.map(|table| Shape {
        name: table.name(database),
        key_columns: match table {
            Table::Keys => 1,
            Table::Dropped => 2,
            Table::Items | Table::Scores => 3,
        },
        columns: match table {
            Table::Keys => &KEY_COLUMNS[..],
            Table::Items => &ITEM_COLUMNS[..],
            Table::Scores => &SCORE_COLUMNS[..],
            Table::Dropped => &DROPPED_COLUMNS[..],
        },
    })
}

/// The statement that creates a table unless it exists.
pub fn table_definition(shape: &Shape) -> Sql {
    let key = &shape.columns[..shape.key_columns];
    let columns = shape.columns.iter();
    let columns =
        columns.map(|(name, data_type)| sql!("{} {}", Sql::name(name), Sql::data_type(data_type)));
    sql!(
        "CREATE TABLE IF NOT EXISTS {} ({}, PRIMARY KEY ({})) WITH (engine = 'kv')",
        Sql::relation(&shape.name),
        Sql::list(columns),
        Sql::list(key.iter().map(|(name, _)| Sql::name(name))),
    )
}

/// The statements that create the tables of a database.
fn definitions(database: usize) -> Vec<Sql> {
    let mut all = vec![sql!("CREATE SCHEMA IF NOT EXISTS {}", Sql::name(SCHEMA))];
    for shape in &shapes(database) {
        all.push(table_definition(shape));
    }
    all.push(sql!(
        r#"CREATE INDEX IF NOT EXISTS {} ON {} ("key", "id", "score", "item")"#,
        Sql::name(&format!("db{database}_scores_order")),
        Sql::relation(&Table::Scores.name(database)),
    ));
    all
}

/// Converts a failure to a Redis error reply, with a prefix such as `ERR` or `NOPERM`.
pub fn error_of(failure: &Failure) -> Reply {
    let code = match failure.code() {
        SqlState::InsufficientPrivilege => "NOPERM",
        SqlState::ReadOnly => "READONLY",
        SqlState::DiskFull => "MISCONF",
        SqlState::OutOfMemory => "OOM",
        _ => "ERR",
    };
    Reply::error(format!("{code} {}", failure.message()))
}

impl Databases {
    /// Returns the tables that store the Redis database with this number, or `None` if they have not been created yet.
    pub fn tables(&mut self, session: &Session, database: usize) -> Result<Option<Tables>> {
        let known = &mut self.known[database];
        *known = session.tables(known.as_ref(), || shapes(database))?;
        Ok(known.clone())
    }

    /// Returns the tables of a Redis database, and creates them if they do not exist. Inside a transaction that is not
    /// possible. It then fails with 40001, so that the transaction begins again.
    pub async fn make(&mut self, session: &mut Session, database: usize) -> Result<Tables> {
        if let Some(tables) = self.tables(session, database)? {
            return Ok(tables);
        }
        if session.is_in_transaction() {
            self.wanted = Some(database);
            let message = "the tables of a database must be created first";
            return Err(Failure::new(SqlState::SerializationFailure, message));
        }
        let made = define(session, database).await;
        match self.tables(session, database)? {
            // Another client may have been first.
            Some(tables) => Ok(tables),
            None => Err(made.err().unwrap_or_else(|| {
                Failure::internal("the tables of a database are not there after they were made")
            })),
        }
    }

    /// Runs a client's pipelined requests in a batch shared with other clients. Returns one outcome per key of each
    /// request, or `None` if the requests cannot be batched.
    pub async fn run_in_batch(
        &self,
        session: &Session,
        database: usize,
        group: &Group,
        command: &Arc<str>,
    ) -> Option<Vec<Outcome>> {
        let first = group.units.first().filter(|unit| !unit.is_alone)?;
        let tables = self.known[database].as_ref()?;
        let steps = group.units.iter().flat_map(|unit| &unit.steps);
        let operations = steps.map(|step| placed(session, database, tables, step));
        let run = session.run_in_batch(tables, operations, group.bytes, command, first.writes);
        run.await
    }

    /// Runs several Redis requests (`units`) together on the Redis database `database`. Returns one list per request, with
    /// the encoded result for each of its keys.
    pub async fn run(
        &mut self,
        session: &mut Session,
        database: usize,
        units: &[Unit],
        command: &Arc<str>,
    ) -> Result<Vec<Vec<Box<[u8]>>>> {
        let writes = units.iter().any(|unit| unit.writes);
        let steps = units.iter().flat_map(|unit| &unit.steps);
        let steps: Vec<&Arc<Step>> = steps.collect();
        let answers = self.run_steps(session, database, &steps, command, writes);
        let mut answers = answers.await?.into_iter();
        let each = units.iter().map(|unit| {
            let own = answers.by_ref().take(unit.steps.len());
            own.collect()
        });
        Ok(each.collect())
    }

    /// Runs Redis commands that each write one key, and returns the encoded reply of each. They succeed or fail
    /// independently. Writes to the same key run in order. `found` has the outcomes of an earlier attempt: a command that
    /// has one is not run again.
    pub async fn run_apart(
        &mut self,
        session: &mut Session,
        database: usize,
        units: &[Unit],
        mut found: Vec<Outcome>,
        command: &Arc<str>,
    ) -> Vec<Result<Box<[u8]>>> {
        let steps: Vec<&Arc<Step>> = units.iter().flat_map(|unit| &unit.steps).collect();
        found.resize(steps.len(), None);
        let mut left: Vec<usize> = (0..steps.len()).filter(|at| found[*at].is_none()).collect();
        for _ in 0..TRIES_MAX {
            let tables = match self.make(session, database).await {
                Ok(tables) => tables,
                Err(failure) => {
                    left.iter()
                        .for_each(|at| found[*at] = Some(Err(failure.clone())));
                    break;
                }
            };
            let operations = left
                .iter()
                .map(|at| placed(session, database, &tables, steps[*at]));
            let operations: Vec<PlacedOperation> = operations.collect();
            let run = session.run_operations_apart(&tables, &operations, command);
            let mut again = Vec::new();
            for (at, answer) in left.into_iter().zip(run.await) {
                match answer {
                    // The schema has changed.
                    Err(failure) if failure.retry() => again.push(at),
                    answer => found[at] = Some(answer),
                }
            }
            left = again;
            if left.is_empty() {
                break;
            }
        }
        let endless = || Err(Failure::internal("commands were tried without end"));
        found
            .into_iter()
            .map(|found| found.unwrap_or_else(endless))
            .collect()
    }

    async fn run_steps(
        &mut self,
        session: &mut Session,
        database: usize,
        steps: &[&Arc<Step>],
        command: &Arc<str>,
        writes: bool,
    ) -> Result<Vec<Box<[u8]>>> {
        for _ in 0..TRIES_MAX {
            let tables = if writes {
                Some(self.make(session, database).await?)
            } else {
                self.tables(session, database)?
            };
            let Some(tables) = tables else {
                let now_us = now_us(&session.worker().node.clock);
                let none = |step: &&Arc<Step>| without_rows(&***step, now_us);
                return steps.iter().map(none).collect();
            };
            let operations = steps
                .iter()
                .map(|step| placed(session, database, &tables, step));
            let operations: Vec<PlacedOperation> = operations.collect();
            match session
                .run_operations(&tables, &operations, command, writes)
                .await
            {
                // The schema has changed, unless a transaction of the client is in the way.
                Err(failure) if failure.retry() && !session.is_in_transaction() => {}
                other => return other,
            }
        }
        Err(Failure::internal("commands were tried without end"))
    }

    /// Returns the row version of a Redis key, or 0 if the key does not exist.
    pub async fn version(
        &mut self,
        session: &mut Session,
        database: usize,
        key: &Bytes,
        command: &Arc<str>,
    ) -> Result<u64> {
        let step = Step::new(generic::version, about(key, 0));
        // In a transaction it locks the key.
        let steps = [&step];
        let answers = self.run_steps(session, database, &steps, command, false);
        let answer = answers.await?.pop().unwrap_or_default();
        let bytes = answer.first_chunk::<8>();
        Ok(bytes.map_or(0, |bytes| u64::from_le_bytes(*bytes)))
    }

    /// Runs `WATCH` for one key, and returns the key with its current version.
    pub async fn watch(
        &mut self,
        session: &mut Session,
        database: usize,
        key: &Bytes,
        command: &Arc<str>,
    ) -> Result<Watched> {
        // Registered first, so that no write comes between the read and the registration.
        let watches = &Shared::of(&session.worker().node).watches;
        let place = super::keys::place(key).ok();
        let missing = place.map(|place| watches.watch(database, &place));
        let version = self.version(session, database, key, command).await?;
        Ok(Watched {
            database,
            key: key.clone(),
            version,
            missing: missing.filter(|_| version == 0),
        })
    }

    /// Runs `units`, the Redis commands queued since `MULTI`. Returns them together with the encoded replies of each.
    /// Returns `None` instead if one of the `watched` keys has changed since `WATCH`.
    pub async fn run_unless_changed(
        &mut self,
        session: &mut Session,
        database: usize,
        watched: &[Watched],
        mut units: Vec<Unit>,
        command: &Arc<str>,
    ) -> Result<Option<(Vec<Unit>, Vec<Vec<Box<[u8]>>>)>> {
        let checks = watched.iter().map(|watched| {
            let call = about(&watched.key, watched.version);
            Step::new(unchanged, call)
        });
        let checks = Unit::of(checks.collect());
        units.insert(0, checks);
        match self.run(session, database, &units, command).await {
            Err(failure) if failure.message() == WATCHED => Ok(None),
            Err(failure) => Err(failure),
            Ok(mut answers) => {
                units.remove(0);
                answers.remove(0);
                Ok(Some((units, answers)))
            }
        }
    }
}

fn placed(
    session: &Session,
    database: usize,
    tables: &Tables,
    step: &Arc<Step>,
) -> PlacedOperation {
    // The key operation itself refuses a key that is too long.
    let place = step.first_key().unwrap_or_default();
    let watches = &Shared::of(&session.worker().node).watches;
    session.placed(
        tables,
        place,
        watches.observed(database, place, step.clone()),
    )
}

/// Words that say a key and a version of it.
fn about(key: &Bytes, version: u64) -> Call {
    let version = Bytes::copy_from_slice(&version.to_le_bytes());
    Call {
        words: [Bytes::new(), key.clone(), version].into(),
        version: Version::Resp2,
        seed: 0,
        is_together: false,
        is_part: false,
        frozen_us: None,
    }
}

/// Fails everything that runs with it when a key has changed since its `WATCH`.
fn unchanged(keys: &mut super::keys::Keys<'_>, call: &Call) -> super::keys::Answer {
    let version = keys.version(call.word(1))?.to_le_bytes();
    if version == *call.word(2) {
        Ok(super::reply::OK)
    } else {
        let failure = Failure::new(SqlState::SerializationFailure, WATCHED);
        Err(failure.without_retry().into())
    }
}

fn without_rows(operation: &dyn KeyOperation, now_us: i64) -> Result<Box<[u8]>> {
    match operation.run(&mut NoRows { now_us }) {
        Ok(answer) | Err(Stop::Refused(answer)) => Ok(answer),
        Err(Stop::Failed(failure)) => Err(failure),
        Err(Stop::Unread) => Err(Failure::internal("a key operation waits for nothing")),
    }
}

async fn define(session: &mut Session, database: usize) -> Result<()> {
    session.begin_block(Modes::default())?;
    for definition in definitions(database) {
        if let Err(failure) = session.run_built(&definition, &[]).await {
            session.roll_back_block().await;
            return Err(failure);
        }
    }
    session.commit_block().await
}
