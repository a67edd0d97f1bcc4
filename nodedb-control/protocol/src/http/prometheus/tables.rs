//! The tables `series` and `samples`: their definitions, and the statements on them (Q2).
//!
//! All statements run in the client's session, so its privileges, row policies, masks and budgets apply. A user may have
//! created or changed the tables. Only the names and types of the six columns are required.

use std::sync::Arc;

use nodedb_control::session::Session;
use nodedb_control::session::execution::Execution;
use nodedb_ddl::table::partition::aging;
use nodedb_ddl::table::timeseries;
use nodedb_expr::function::datetime::add_interval;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_sql::statement::transaction::Modes;
use nodedb_transaction::node::ledger::PRIVACY_VERSION;
use nodedb_types::access::{ObjectKind, Privilege};
use nodedb_types::arrow_map::value_at;
use nodedb_types::name::RelationName;
use nodedb_types::{Collection, DataType, Failure, Result, SqlState, Value};

use super::batch::Rows;

/// How often the creation of the tables may conflict with other sessions.
const ATTEMPTS_MAX: usize = 20;

const SERIES_COLUMNS: [(&str, DataType); 3] = [
    ("id", DataType::Uuid),
    ("name", DataType::Text(None)),
    ("labels", DataType::Jsonb),
];
const SAMPLES_COLUMNS: [(&str, DataType); 3] = [
    ("time", DataType::TimestampTz),
    ("series", DataType::Uuid),
    ("value", DataType::Float8),
];

/// The key of a series. [`super::batch`] computes it.
pub type SeriesId = [u8; 16];

/// The names of the two tables in one schema.
pub struct Tables {
    series: RelationName,
    samples: RelationName,
}

impl Tables {
    pub fn in_schema(schema: &str) -> Tables {
        Tables {
            series: RelationName::new(schema, "series"),
            samples: RelationName::new(schema, "samples"),
        }
    }

    /// Whether both tables exist. Fails with 42809 if something else has one of their names.
    pub fn exist(&self, session: &Session) -> Result<bool> {
        let has_series = exists(session, &self.series, &SERIES_COLUMNS)?;
        Ok(exists(session, &self.samples, &SAMPLES_COLUMNS)? && has_series)
    }

    /// Fails with 42501 if the role can neither insert samples nor create their table. A small body can mean much work, so
    /// this is checked before it is decompressed. The statements check all privileges.
    pub fn check_writable(&self, session: &Session) -> Result<()> {
        let (catalog, who) = (session.catalog(), session.who());
        let schema = self.samples.schema();
        let may = match (catalog.collection(&self.samples), catalog.schema(schema)) {
            (Some(table), _) => {
                let mut columns = table.access.parts.iter();
                let whole = table.access.allows(ObjectKind::Table, &who);
                whole.has(Privilege::Insert)
                    || columns.any(|own| who.has_role(own.to) && own.what.has(Privilege::Insert))
            }
            (None, Some(schema)) => {
                let may = schema.access.allows(ObjectKind::Schema, &who);
                may.has(Privilege::Create)
            }
            (None, None) => {
                let may = catalog.database().access.allows(ObjectKind::Database, &who);
                may.has(Privilege::Create)
            }
        };
        if may {
            return Ok(());
        }
        let message = format!("permission denied to write samples to schema {schema}");
        Err(Failure::new(SqlState::InsufficientPrivilege, message).with_hint(
            "Create the schema and grant CREATE on it, or grant INSERT on its tables series and samples.",
        ))
    }

    /// Creates the schema and the tables that are missing, in one transaction.
    pub async fn create(&self, session: &mut Session) -> Result<()> {
        let mut attempts = 0;
        while !self.exist(session)? {
            attempts += 1;
            match self.create_once(session).await {
                Err(failure) if is_conflict(&failure) && attempts < ATTEMPTS_MAX => {}
                Err(failure) if is_conflict(&failure) => {
                    let message = "could not create the tables because of other schema changes";
                    return Err(Failure::new(SqlState::SerializationFailure, message));
                }
                done => return done,
            }
        }
        Ok(())
    }

    async fn create_once(&self, session: &mut Session) -> Result<()> {
        let definitions = self.missing_definitions(session);
        session.begin_block(Modes::default())?;
        for definition in definitions {
            if let Err(failure) = session.run_built(&definition, &[]).await {
                session.roll_back_block().await;
                return Err(failure);
            }
        }
        session.commit_block().await
    }

    fn missing_definitions(&self, session: &Session) -> Vec<Sql> {
        let (catalog, schema) = (session.catalog(), self.series.schema());
        let (series, samples) = (Sql::relation(&self.series), Sql::relation(&self.samples));
        let mut all = Vec::new();
        if catalog.schema(schema).is_none() {
            all.push(sql!("CREATE SCHEMA {}", Sql::name(schema)));
        }
        if catalog.collection(&self.series).is_none() {
            // Without the check, a role could take the id of a series that a row policy keeps it from writing.
            // A node of an earlier version lacks its function, and may still become the leader.
            let cluster = session.worker().node.cluster();
            let table = if cluster.is_none_or(|own| own.replica.active_version() >= PRIVACY_VERSION)
            {
                sql!(
                    "CREATE TABLE {} (id uuid PRIMARY KEY, name text NOT NULL, labels jsonb NOT NULL, \
                     CHECK (id = pg_catalog.prometheus_series_id(name, labels)))",
                    series
                )
            } else {
                sql!(
                    "CREATE TABLE {} (id uuid PRIMARY KEY, name text NOT NULL, labels jsonb NOT NULL)",
                    series
                )
            };
            all.extend([
                table,
                sql!("CREATE INDEX ON {} (name)", series),
                sql!("CREATE INDEX ON {} USING gin (labels)", series),
            ]);
        }
        if catalog.collection(&self.samples).is_none() {
            // The key finds the samples of one series, and keeps a repeated request from storing them twice.
            all.push(sql!(
                "CREATE TABLE {} (time timestamptz NOT NULL, series uuid NOT NULL, value float8, \
                 PRIMARY KEY (series, time)) WITH (engine = 'timeseries', time_column = 'time', \
                 period = '1 day', shard_by = 'series')",
                samples
            ));
        }
        all
    }

    /// The time before which the retention of `samples` deletes rows, in microseconds since 1970.
    pub fn oldest_kept_us(&self, session: &Session) -> Result<i64> {
        let catalog = session.catalog();
        let is_aged_by_time = |table: &&Arc<Collection>| {
            timeseries::time_column(table).or(aging::time_key(table)) == table.column("time")
        };
        let table = catalog.collection(&self.samples).filter(is_aged_by_time);
        let retention = table.map(|own| timeseries::retention(own)).transpose()?;
        let oldest = |age| add_interval(session.now_us(), age, -1).ok();
        Ok(retention.flatten().and_then(oldest).unwrap_or(i64::MIN))
    }

    /// Counts the samples of an insertion whose series has another value at their time.
    ///
    /// A sender needs no `SELECT` privilege, so this reads as the table's owner. The sender learns only the count, and only
    /// for samples that it may insert.
    pub async fn count_conflicts(&self, session: &mut Session, samples: &Rows) -> Result<usize> {
        // Only their texts tell 0 from -0.
        let statement = sql!(
            "SELECT pg_catalog.count(*) FROM ROWS FROM \
             (pg_catalog.unnest($1), pg_catalog.unnest($2), pg_catalog.unnest($3)) AS sent (time, series, value) \
             JOIN {} AS stored ON stored.series = sent.series AND stored.time = sent.time \
             WHERE stored.series = ANY ($2) AND stored.time >= $4 AND stored.time <= $5 \
             AND (stored.value IS DISTINCT FROM sent.value \
             OR stored.value = 0 AND CAST(stored.value AS text) <> CAST(sent.value AS text))",
            Sql::relation(&self.samples),
        );
        let parameters = [
            &samples.columns[..],
            &samples.times_us.map(Value::TimestampTz),
        ]
        .concat();
        let count = async |session: &mut Session| {
            let batches = session
                .run_built(&statement, &parameters)
                .await?
                .collect()
                .await?;
            let row = batches.iter().find(|own| own.num_rows() == 1);
            match row
                .map(|own| value_at(own.column(0), 0, &DataType::Int8))
                .transpose()?
            {
                Some(Value::Int8(count)) => Ok(count as usize),
                _ => Err(Failure::internal("a count without its row")),
            }
        };
        as_owner(session, &self.samples, count).await
    }

    /// Inserts the series that are new. The parameters are arrays of ids, names and labels.
    pub fn insert_series(&self) -> Insertion {
        Insertion::new(&self.series, &SERIES_COLUMNS)
    }

    /// Inserts the samples that are new. The parameters are arrays of times, series and values.
    pub fn insert_samples(&self) -> Insertion {
        Insertion::new(&self.samples, &SAMPLES_COLUMNS)
    }

    /// Selects the id, name and labels of the series that meet all `conditions`.
    pub fn select_series(&self, conditions: Vec<Sql>) -> Sql {
        sql!(
            "SELECT id, name, labels FROM {} WHERE {}",
            Sql::relation(&self.series),
            Sql::join(" AND ", conditions.into_iter().chain([sql!("true")])),
        )
    }

    /// Selects the series, time and value of samples. The parameters are an array of ids, the first time and the last.
    pub fn select_samples(&self) -> Sql {
        sql!(
            "SELECT series, time, value FROM {} WHERE series = ANY ($1) AND time >= $2 AND time <= $3",
            Sql::relation(&self.samples),
        )
    }
}

/// A statement that inserts the rows of three arrays, and skips those that exist.
pub struct Insertion {
    table: RelationName,
    statement: Sql,
}

impl Insertion {
    /// `ON CONFLICT` names no key, because that would need the `SELECT` privilege. The function is qualified, so that none on
    /// the search path can replace it (S3).
    fn new(table: &RelationName, columns: &[(&str, DataType)]) -> Insertion {
        let statement = sql!(
            "INSERT INTO {} ({}) SELECT * FROM ROWS FROM \
             (pg_catalog.unnest($1), pg_catalog.unnest($2), pg_catalog.unnest($3)) ON CONFLICT DO NOTHING",
            Sql::relation(table),
            Sql::list(columns.iter().map(|(name, _)| Sql::name(name))),
        );
        let table = table.clone();
        Insertion { table, statement }
    }

    /// Runs it as one transaction.
    ///
    /// A sender need not have named the table, and any role that may create it can have given it a trigger. So a superuser
    /// inserts as the table's owner (S3).
    pub async fn run(&self, session: &mut Session, columns: &[Value]) -> Result<Execution> {
        if !session.who().is_superuser {
            return session.run_built(&self.statement, columns).await;
        }
        let insert =
            async |session: &mut Session| session.run_built(&self.statement, columns).await;
        as_owner(session, &self.table, insert).await
    }
}

/// Runs `work` in a transaction of its own, as the owner of a table.
async fn as_owner<T>(
    session: &mut Session,
    name: &RelationName,
    work: impl AsyncFnOnce(&mut Session) -> Result<T>,
) -> Result<T> {
    let missing = || {
        let message = format!("relation \"{name}\" does not exist");
        Failure::new(SqlState::UndefinedTable, message)
    };
    session.begin_block(Modes::default())?;
    let done = async {
        let before = session.catalog().collection(name).cloned();
        let before = before.ok_or_else(missing)?;
        // The lock keeps the name for this table. A sender with privileges on columns only could not take it itself.
        let lock = sql!("LOCK TABLE {} IN ROW EXCLUSIVE MODE", Sql::relation(name));
        let lock = async |session: &mut Session| session.run_built(&lock, &[]).await;
        if session.who().is_superuser {
            lock(session).await?;
        } else {
            session.as_owner(&before, lock).await?;
        }
        let table = session.catalog().collection(name).cloned();
        // The commit runs deferred triggers, so it is the owner's too.
        let commit = async |session: &mut Session| {
            let done = work(session).await?;
            session.commit_block().await.map(|()| done)
        };
        session.as_owner(&*table.ok_or_else(missing)?, commit).await
    };
    let done = done.await;
    if done.is_err() {
        session.roll_back_block().await;
    }
    done
}

fn exists(session: &Session, name: &RelationName, columns: &[(&str, DataType)]) -> Result<bool> {
    let catalog = session.catalog();
    let wrong = |why: &str| {
        let message = format!("relation \"{}.{name}\" {why}", name.schema());
        Err(Failure::new(SqlState::WrongObjectType, message)
            .with_hint("Choose another schema with the parameter \"schema\" in the URL."))
    };
    let Some(table) = catalog.collection(name) else {
        return if catalog.has_relation(name) {
            wrong("is not a table")
        } else {
            Ok(false)
        };
    };
    for (column, data_type) in columns {
        let found = table.column(column).map(|at| &table.columns[at].data_type);
        if found != Some(data_type) {
            let data_type = data_type.name();
            return wrong(&format!("has no column \"{column}\" of type {data_type}"));
        }
    }
    Ok(true)
}

/// Whether another session has changed the same objects at the same time.
fn is_conflict(failure: &Failure) -> bool {
    use SqlState as S;
    failure.retry()
        || matches!(
            failure.code(),
            S::DuplicateSchema
                | S::DuplicateTable
                | S::DuplicateObject
                | S::UniqueViolation
                | S::DeadlockDetected
                | S::ObjectInUse
        )
}
