//! The table in which a database records its migrations.
//!
//! A row says how many statements of a file are applied. It changes in the transaction of those statements, and only if it
//! is still as the runner has read it. So no statement is applied twice, even by a runner that has lost its lock.
//! During a backfill the row also has its position, which changes in the same way with each range. The first backfill
//! adds the column for it. An older `ndb` does not know the row's state then, and stops instead of repeating the statement.
//!
//! A write runs the table's triggers, defaults and checks with the runner's privileges. So the runner must trust the owner
//! of the ledger (S3). The server tests that when it binds the write, because the table may have been replaced by then.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use tokio_postgres::Client;

use crate::backfill::position::Position;
use crate::dump::{ask, literal};
use crate::guard;

/// The schema of the ledger. `ndb schema` ignores it.
pub const SCHEMA: &str = "ndb_migrations";
/// The advisory lock of the tools that change a schema: "ndb_migr" in ASCII.
const LOCK: i64 = 0x6e64_625f_6d69_6772;

const CREATE: &str = "CREATE TABLE ndb_migrations.ledger (version text PRIMARY KEY, file text NOT NULL, state text NOT NULL, \
    statements bigint NOT NULL, checksum text NOT NULL, applied_at timestamptz NOT NULL, applied_by text NOT NULL)";
/// The roles of which the runner is a member. A superuser counts as a member of none.
const GROUPS: &str = "SELECT rolname FROM pg_roles WHERE current_setting('is_superuser') = 'off' AND pg_has_role(oid, 'MEMBER')";
/// For the schema and the table: the owner, and whether it is a superuser.
const OWNERS: &str = "SELECT r.rolname, r.rolsuper FROM pg_roles r JOIN ( \
    SELECT nspowner FROM pg_namespace WHERE nspname = 'ndb_migrations' UNION ALL SELECT c.relowner FROM pg_class c \
    JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = 'ndb_migrations' AND c.relname = 'ledger') o (id) ON o.id = r.oid";
/// Keeps new triggers from the ledger, and finds those that it has. Each range of a backfill runs this, so it is simple.
const TRIGGERS: &str = "LOCK TABLE ndb_migrations.ledger IN ROW EXCLUSIVE MODE; \
    SELECT FROM pg_trigger WHERE tgrelid = 'ndb_migrations.ledger'::regclass";
/// Finds the triggers that another role than the ledger's owner may have created. Such a role chooses the condition and the
/// arguments, even if a superuser owns the function.
const FOREIGN_TRIGGERS: &str = "SELECT t.tgname FROM pg_trigger t JOIN pg_class c ON c.oid = t.tgrelid WHERE c.oid = 'ndb_migrations.ledger'::regclass \
    AND NOT t.tgisinternal AND EXISTS (SELECT FROM aclexplode(c.relacl) a WHERE a.privilege_type = 'TRIGGER' AND a.grantee <> c.relowner)";
const HAS_POSITIONS: &str = "SELECT FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid JOIN pg_namespace n ON n.oid = c.relnamespace \
    WHERE n.nspname = 'ndb_migrations' AND c.relname = 'ledger' AND a.attname = 'backfill'";
/// Sets aside the settings of a migration until the transaction ends.
const AS_RUNNER: &str = "SET LOCAL statement_timeout = 0; SET LOCAL role TO DEFAULT; SET LOCAL SESSION AUTHORIZATION DEFAULT; \
    SET LOCAL client_encoding = 'UTF8'; SET LOCAL system_time TO DEFAULT";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum State {
    Applied,
    /// Some statements are applied, and the next one is not.
    Partial,
    /// Some statements are applied. The next one was started outside of a transaction, and may be applied too.
    Started,
    /// Some statements are applied. The next one is a backfill, and is applied to some rows.
    Backfilling,
}

const STATES: [(State, &str); 4] = [
    (State::Applied, "applied"),
    (State::Partial, "partial"),
    (State::Started, "started"),
    (State::Backfilling, "backfilling"),
];

#[derive(Clone)]
pub struct Entry {
    pub version: String,
    pub file: String,
    pub state: State,
    /// The number of applied statements.
    pub statements: usize,
    /// The checksum of the applied statements, and of a backfill that has begun.
    pub checksum: String,
    /// In the state [`State::Backfilling`], how far that has come.
    pub position: Option<Position>,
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

/// Prepares the ledger for writes, and creates it if it is missing. Returns the roles that may own it beside superusers:
/// the `named` ones, and those of which the runner is a member. Fails if it has another owner.
pub async fn open(client: &Client, named: &[String]) -> Result<Vec<String>> {
    let mut trusted = named.to_vec();
    for group in ask(client, GROUPS).await? {
        trusted.push(group.text(0).to_owned());
    }
    let owners = ask(client, OWNERS).await?;
    for owner in &owners {
        let name = owner.text(0);
        if owner.text(1) != "t" && trusted.iter().all(|own| own != name) {
            bail!(
                "{SCHEMA}.ledger or its schema belongs to the role \"{name}\", whose code could run with your privileges\n  \
                 connect as that role, or name it in --trust"
            );
        }
    }
    ask(client, &guard::trusting(&trusted)).await?;
    if owners.is_empty() {
        ask(client, &format!("CREATE SCHEMA {SCHEMA}")).await?;
    }
    if owners.len() < 2 {
        ask(client, CREATE).await?;
    }
    Ok(trusted)
}

/// Reads the entries, by their versions. That runs no code, so the ledger may have any owner.
pub async fn read(client: &Client) -> Result<BTreeMap<String, Entry>> {
    let mut entries = BTreeMap::new();
    if ask(client, OWNERS).await?.len() < 2 {
        return Ok(entries);
    }
    let begin = format!("BEGIN READ ONLY; {}", guard::local(guard::READING));
    ask(client, &begin).await?;
    let is_old = ask(client, HAS_POSITIONS).await?.is_empty();
    let position = if is_old { "NULL" } else { "backfill" };
    let query = format!(
        "SELECT version, file, state, statements, checksum, {position} FROM ndb_migrations.ledger"
    );
    let rows = ask(client, &query).await?;
    ask(client, "COMMIT").await?;
    for row in rows {
        let Some((state, _)) = STATES.into_iter().find(|(_, name)| *name == row.text(2)) else {
            bail!(
                "{} has the unknown state \"{}\" in {SCHEMA}.ledger",
                row.text(1),
                row.text(2)
            );
        };
        let position = (state == State::Backfilling).then(|| {
            let json = serde_json::from_str(row.text(5)).ok();
            json.as_ref()
                .and_then(Position::from_json)
                .with_context(|| {
                    format!("{} has an invalid position in {SCHEMA}.ledger", row.text(1))
                })
        });
        let entry = Entry {
            position: position.transpose()?,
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

/// Takes the runner's own role and settings until the transaction ends.
async fn as_runner(client: &Client, trusted: &[String]) -> Result<()> {
    ask(client, AS_RUNNER).await?;
    let settings = guard::local(&guard::trusting(trusted));
    ask(client, &settings).await.map(drop)
}

/// Gives the ledger the column for the positions of backfills, if it lacks it. `trusted` is the result of [`open`].
pub async fn add_positions(client: &Client, trusted: &[String]) -> Result<()> {
    ask(client, "BEGIN READ WRITE").await?;
    as_runner(client, trusted).await?;
    if ask(client, HAS_POSITIONS).await?.is_empty() {
        let add = "ALTER TABLE ndb_migrations.ledger ADD COLUMN backfill jsonb";
        ask(client, add).await?;
    }
    ask(client, "COMMIT").await.map(drop)
}

/// Writes an entry at the end of a transaction. Fails unless the ledger has `before` applied statements for its file, and
/// the position `from`. `trusted` is the result of [`open`].
pub async fn write(
    client: &Client,
    trusted: &[String],
    entry: &Entry,
    (before, from): (usize, Option<&Position>),
) -> Result<()> {
    let [version, file, checksum] =
        [&entry.version, &entry.file, &entry.checksum].map(|text| literal(text));
    let (state, statements) = (STATES[entry.state as usize].1, entry.statements);
    let json = |position: &Position| literal(&position.json().to_string());
    // Only a backfill names the column, which the ledger may lack otherwise.
    let (column, value, assignment) = match (&entry.position, from) {
        (None, None) => ("", String::new(), ""),
        (to, _) => (
            ", backfill",
            format!(", {}", to.as_ref().map_or("NULL".to_owned(), json)),
            ", backfill = excluded.backfill",
        ),
    };
    let is_unchanged = match from {
        Some(from) => format!("l.backfill = {}", json(from)),
        None => "l.state <> 'backfilling'".to_owned(),
    };
    let upsert = format!(
        "INSERT INTO ndb_migrations.ledger AS l (version, file, state, statements, checksum, applied_at, applied_by{column}) \
         VALUES ({version}, {file}, '{state}', {statements}, {checksum}, now(), session_user{value}) \
         ON CONFLICT (version) DO UPDATE SET file = excluded.file, state = excluded.state, statements = excluded.statements, \
         checksum = excluded.checksum, applied_at = excluded.applied_at, applied_by = excluded.applied_by{assignment} \
         WHERE l.statements = {before} AND l.state <> 'applied' AND {is_unchanged} RETURNING 1"
    );
    as_runner(client, trusted).await?;
    if !ask(client, TRIGGERS).await?.is_empty()
        && let Some(trigger) = ask(client, FOREIGN_TRIGGERS).await?.first()
    {
        bail!(
            "{SCHEMA}.ledger has the trigger \"{}\", which another role may have created\n  \
             drop it, or revoke TRIGGER on the ledger from all roles but its owner",
            trigger.text(0)
        );
    }
    if ask(client, &upsert).await?.is_empty() {
        bail!("another runner has applied {} meanwhile", entry.file);
    }
    Ok(())
}
