//! The table in which a database records its migrations.
//!
//! A row says how many statements of a file are applied. It changes in the transaction of those statements, and only if it
//! is still as the runner has read it. So no statement is applied twice, even by a runner that has lost its lock.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use tokio_postgres::Client;

use crate::dump::{ask, literal};

/// The schema of the ledger. `ndb schema` ignores it.
pub const SCHEMA: &str = "ndb_migrations";
/// The advisory lock of the tools that change a schema: "ndb_migr" in ASCII.
const LOCK: i64 = 0x6e64_625f_6d69_6772;

const CREATE: &str = "CREATE TABLE ndb_migrations.ledger (version text PRIMARY KEY, file text NOT NULL, state text NOT NULL, \
    statements bigint NOT NULL, checksum text NOT NULL, applied_at timestamptz NOT NULL, applied_by text NOT NULL)";
/// For the schema and the table: the owner, and whether the runner may trust it. A trigger on the ledger would run with the
/// runner's rights (S3).
const OWNERS: &str = "SELECT r.rolname, r.rolsuper OR r.oid = (SELECT datdba FROM pg_database WHERE datname = current_database()) \
    OR current_setting('is_superuser') = 'off' AND pg_has_role(r.oid, 'MEMBER') FROM pg_roles r JOIN ( \
    SELECT nspowner FROM pg_namespace WHERE nspname = 'ndb_migrations' UNION ALL SELECT c.relowner FROM pg_class c \
    JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = 'ndb_migrations' AND c.relname = 'ledger') o (id) ON o.id = r.oid";
/// Sets aside the settings of a migration until the transaction ends.
const AS_RUNNER: &str = "SET LOCAL statement_timeout = 0; SET LOCAL role TO DEFAULT; SET LOCAL SESSION AUTHORIZATION DEFAULT; \
    SET LOCAL search_path = ''; SET LOCAL client_encoding = 'UTF8'; SET LOCAL system_time TO DEFAULT";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum State {
    Applied,
    /// Some statements are applied, and the next one is not.
    Partial,
    /// Some statements are applied. The next one was started outside of a transaction, and may be applied too.
    Started,
}

const STATES: [(State, &str); 3] = [
    (State::Applied, "applied"),
    (State::Partial, "partial"),
    (State::Started, "started"),
];

#[derive(Clone)]
pub struct Entry {
    pub version: String,
    pub file: String,
    pub state: State,
    /// The number of applied statements.
    pub statements: usize,
    /// The checksum of the applied statements.
    pub checksum: String,
}

/// Waits until no other runner works on the database. The lock ends with the session.
pub async fn lock(client: &Client) -> Result<()> {
    let tried = ask(
        client,
        &format!("SELECT pg_catalog.pg_try_advisory_lock({LOCK})"),
    )
    .await?;
    if tried.iter().all(|row| row.text(0) != "t") {
        eprintln!("waiting for another migration of this database");
        ask(client, "SET lock_timeout = 0; SET statement_timeout = 0").await?;
        ask(
            client,
            &format!("SELECT pg_catalog.pg_advisory_lock({LOCK})"),
        )
        .await?;
    }
    Ok(())
}

/// Reads the entries, by their versions. With `creates`, a missing ledger is created.
pub async fn read(client: &Client, creates: bool) -> Result<BTreeMap<String, Entry>> {
    ask(client, "SET search_path = ''").await?;
    let owners = ask(client, OWNERS).await?;
    if let Some(other) = owners.iter().find(|row| row.text(1) != "t") {
        bail!(
            "{SCHEMA}.ledger or its schema belongs to the role \"{}\"\n  connect as that role, or give both to the owner of the database",
            other.text(0)
        );
    }
    let mut entries = BTreeMap::new();
    if owners.len() < 2 {
        if creates && owners.is_empty() {
            ask(client, &format!("CREATE SCHEMA {SCHEMA}")).await?;
        }
        if creates {
            ask(client, CREATE).await?;
        }
        return Ok(entries);
    }
    let query = "SELECT version, file, state, statements, checksum FROM ndb_migrations.ledger";
    for row in ask(client, query).await? {
        let Some((state, _)) = STATES.into_iter().find(|(_, name)| *name == row.text(2)) else {
            bail!(
                "{} has the unknown state \"{}\" in {SCHEMA}.ledger",
                row.text(1),
                row.text(2)
            );
        };
        let entry = Entry {
            version: row.text(0).to_owned(),
            file: row.text(1).to_owned(),
            state,
            statements: row.text(3).parse()?,
            checksum: row.text(4).to_owned(),
        };
        entries.insert(entry.version.clone(), entry);
    }
    Ok(entries)
}

/// Writes an entry at the end of a transaction. Fails unless the ledger has `before` applied statements for its file.
pub async fn write(client: &Client, entry: &Entry, before: usize) -> Result<()> {
    let [version, file, checksum] =
        [&entry.version, &entry.file, &entry.checksum].map(|text| literal(text));
    let (state, statements) = (STATES[entry.state as usize].1, entry.statements);
    let upsert = format!(
        "INSERT INTO ndb_migrations.ledger AS l VALUES ({version}, {file}, '{state}', {statements}, {checksum}, now(), session_user) \
         ON CONFLICT (version) DO UPDATE SET file = excluded.file, state = excluded.state, statements = excluded.statements, \
         checksum = excluded.checksum, applied_at = excluded.applied_at, applied_by = excluded.applied_by \
         WHERE l.statements = {before} AND l.state <> 'applied' RETURNING 1"
    );
    ask(client, AS_RUNNER).await?;
    if ask(client, &upsert).await?.is_empty() {
        bail!("another runner has applied {} meanwhile", entry.file);
    }
    Ok(())
}
