//! `ndb dump`: a database as SQL that `ndb load` and psql read.
//!
//! The schema is made from `pg_catalog`, the rows are what `COPY … TO STDOUT` gives, all as of one
//! snapshot. Definitions are read before and after the rows: where they differ, a table may have been
//! emptied or rebuilt in between, and the dump fails.
//!
//! What comes first is what later statements need: sequences, routines, tables with their keys and checks,
//! rows, indexes, foreign keys, change streams. An object gets its owner before anything can evaluate it (S3). Most privileges
//! come last. Retention follows even these, so that it deletes nothing during the load.
//!
//! Each definition is written as an [`item`], which also says how to compare and remove it. `ndb schema` works on these items.

mod access;
mod claims;
mod end_users;
mod events;
mod extension;
mod extras;
mod history;
pub mod item;
mod missing;
mod models;
mod object;
mod orphans;
mod publication;
mod routines;
mod schema;
mod script;
mod search_path;
mod sharing;
mod storage;
mod sync;
mod table;
mod tablespace;
mod triggers;
mod types;
mod view_order;

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail};
use clap::Args;
use futures::TryStreamExt;
use nodedb_types::quote::quoted;
use tokio_postgres::{Client, SimpleQueryMessage};

use crate::exit::Exit;
use crate::{guard, login};
pub use end_users::{BUDGET_BLOCK, change_of_budget};
use item::Catalog;
pub use missing::{COLD_TABLES, damage_of_cold};
use object::Object;
use schema::{Schema, Table};
use script::{Gap, Script};

/// Bytes of rows in one `COPY`, about: each is a statement that must fit a server's memory.
const COPY_BYTES: usize = 8 << 20;

#[derive(Args, Default)]
pub struct Dump {
    /// The file to write; otherwise standard output
    file: Option<PathBuf>,
    /// The server
    #[arg(long, default_value = crate::URL, env = crate::URL_VARIABLE, hide_env_values = true)]
    url: String,
    /// Leave out what PostgreSQL does not know: tables with vectors or places, other indexes than
    /// btree, change streams, property graphs
    #[arg(long)]
    postgres: bool,
    /// Leave out the rows, histories, secrets, and positions of sequences and consumer groups
    #[arg(long)]
    schema_only: bool,
    /// Leave out the owners of objects
    #[arg(long)]
    no_owner: bool,
    /// Leave out privileges: GRANT, REVOKE and ALTER DEFAULT PRIVILEGES
    #[arg(long)]
    no_privileges: bool,
    /// Succeed without frozen buckets, unread events, dead letters, and the objects that cannot be dumped
    #[arg(long)]
    allow_incomplete: bool,
    /// Leave out the peers. Nodes with one schema have different ones.
    #[arg(skip)]
    no_peers: bool,
}

/// Formats the error of a failed statement for the user.
pub fn told(error: &tokio_postgres::Error) -> String {
    let Some(error) = error.as_db_error() else {
        return error.to_string();
    };
    let mut text = format!("{} ({})", error.message(), error.code().code());
    for more in [error.detail(), error.hint()].into_iter().flatten() {
        text.push_str("\n  ");
        text.push_str(more);
    }
    text
}

pub async fn run(dump: &Dump) -> Result<Exit> {
    let client = login::connect_postgres(&dump.url).await?;
    let Some(path) = &dump.file else {
        // Rows are written in large pieces.
        return write(&client, dump, &mut std::io::stdout().lock()).await;
    };
    nodedb_files::output::check_replaceable(path)?;
    // A dump that was cut off does not have the name of a whole one.
    let part = path.with_added_extension("part");
    let written = write_file(&client, dump, &part).await;
    let cannot = || format!("cannot write {}", path.display());
    if written.is_err() {
        // It may not even have been made.
        let _ = std::fs::remove_file(&part);
    }
    let (exit, mut name) = (written?, path.clone());
    // The earlier dump may have the only copy of the rows that this one lacks.
    if !matches!(exit, Exit::Good) && path.exists() {
        name = path.with_added_extension("incomplete");
        eprintln!(
            "{} was not overwritten; this dump was written to {}",
            path.display(),
            name.display()
        );
    }
    std::fs::rename(&part, name).with_context(cannot)?;
    Ok(exit)
}

async fn write_file(client: &Client, dump: &Dump, path: &Path) -> Result<Exit> {
    let cannot = || format!("cannot write {}", path.display());
    // A dump has all rows, and the keys of models and webhooks. A file that an earlier dump has left may be readable by
    // others, so it is not reused. If it cannot be removed, the next call fails.
    let _ = std::fs::remove_file(path);
    let mut options = std::fs::File::options();
    options.write(true).create_new(true).mode(0o600);
    let file = options.open(path).with_context(cannot)?;
    let mut out = std::io::BufWriter::new(file);
    let exit = write(client, dump, &mut out).await?;
    let file = out.into_inner().with_context(cannot)?;
    file.sync_all().with_context(cannot)?;
    Ok(exit)
}

/// The exit code tells whether rows are missing.
async fn write(client: &Client, dump: &Dump, out: &mut impl Write) -> Result<Exit> {
    let out = &mut Script::to(out);
    // A role that does not see all rows is told so, and does not dump a part of them. With the session's empty search
    // path, every name in a definition comes with its schema.
    ask(client, guard::READING).await?;
    // Definitions are dumped as they are stored, so a load changes none of them.
    ask(client, "SET stored_definitions = on").await?;
    // A timeout of the role or the database is meant for applications.
    ask(client, "SET statement_timeout = 0").await?;
    // The server of an earlier release lacks this one.
    let _ = client.simple_query("SET transaction_timeout = 0").await;
    // Every session reads these forms as the same values.
    ask(
        client,
        "SET DateStyle = ISO; SET IntervalStyle = postgres; SET extra_float_digits = 3",
    )
    .await?;
    let undumpable = missing::undumpable(client, dump).await?;
    let schema = Schema::read(client, dump).await?;
    let exit = write_statements(client, dump, &schema, out).await?;
    let lacks_objects = missing::lacks_objects_of_superusers(client, dump).await?;
    if lacks_objects {
        out.comment("INCOMPLETE: objects that only a superuser can dump are missing")?;
    }
    for what in &undumpable {
        out.comment(&format!("INCOMPLETE: the dump lacks {what:?}"))?;
    }
    if Schema::read(client, dump).await? != schema {
        bail!("the schema changed during the dump\n  run ndb dump again");
    }
    out.empty_line()?;
    out.comment("end of the dump")?;
    out.flush()?;
    Ok(if lacks_objects || !undumpable.is_empty() {
        Exit::CommandFailed
    } else {
        exit
    })
}

/// Returns the items and the text of `ndb dump --schema-only`. The session must have an empty search path, and may be in a
/// transaction. Unless `as_written` is set, expressions and queries have their resolved form.
pub async fn definitions(client: &Client, as_written: bool) -> Result<(Catalog, String)> {
    let dump = Dump {
        schema_only: true,
        no_peers: true,
        ..Dump::default()
    };
    ask(client, &format!("SET stored_definitions = {as_written}")).await?;
    let schema = Schema::read(client, &dump).await?;
    let mut out: Script = Script::default();
    write_statements(client, &dump, &schema, &mut out).await?;
    let text = out.text().into_owned();
    Ok((out.into_catalog(), text))
}

async fn write_statements(
    client: &Client,
    dump: &Dump,
    schema: &Schema,
    out: &mut Script<impl Write>,
) -> Result<Exit> {
    let synced = sync::read(client, dump).await?;
    let models = models::read(client, dump).await?;
    let end_users = end_users::read(client, dump).await?;
    out.comment("NodeDB dump")?;
    out.command(Gap::Before, "SET client_encoding = 'UTF8'")?;
    out.append(&search_path::initial(dump)?)?;
    // A quoted body may name what comes later. It also gives definitions the room and the time that are kept for loads.
    out.command(Gap::After, "SET check_function_bodies = off")?;
    out.append(&tablespace::read(client, dump).await?)?;
    out.append(&sharing::read(client, dump).await?)?;
    out.append(&models.definitions)?;
    out.append(&schema.before)?;
    let (tables, sequences) = if dump.schema_only {
        (&[][..], &[][..])
    } else {
        (&schema.tables[..], &schema.sequences[..])
    };
    let mut lost = missing::set_aside(client, tables, &history::tables(client).await?).await;
    lost.extend(missing::cold_rows(client, tables).await?);
    lost.extend(missing::frozen_buckets(client, dump).await?);
    for name in &lost {
        // Escaped, because a name can have a line break.
        out.comment(&format!("INCOMPLETE: the rows of {name:?} are missing"))?;
        out.empty_line()?;
    }
    let readable = || tables.iter().filter(|own| !lost.contains(&own.name));
    let mut of_extensions = Vec::new();
    if !dump.schema_only {
        ask(client, "BEGIN ISOLATION LEVEL REPEATABLE READ").await?;
        of_extensions = extension::write_rows(client, out).await?;
    }
    // A view may need the history of a table, so the rows of such a table cannot wait for the views.
    let versioned = history::tables(client).await?;
    let is_late = |table: &&Table| table.has_names && !versioned.contains(&table.name);
    for table in readable().filter(|table| !is_late(table)) {
        copy(client, table, out).await?;
    }
    history::write(client, dump, &schema.tables, &lost, out).await?;
    // The unquoted body of a routine may need a period.
    out.append(&history::periods(client, dump, &schema.tables).await?)?;
    let events = events::read(client, dump).await?;
    out.append(&events.topics)?;
    out.append(&schema.derived)?;
    for table in readable().filter(is_late) {
        copy(client, table, out).await?;
    }
    let mut after = schema.after.clone();
    if !dump.schema_only {
        after = orphans::marked(client, &after, &lost).await?;
        ask(client, "COMMIT").await?;
    }
    // Whatever value is in a row was taken from its sequence before.
    for name in sequences.iter().chain(&of_extensions) {
        let position = ask(client, &format!("SELECT last_value, is_called FROM {name}")).await?;
        let [position] = &position[..] else {
            bail!("the sequence {name} was dropped during the dump");
        };
        let (name, last, is_called) = (literal(name), position.text(0), position.text(1));
        let sql = format!("SELECT pg_catalog.setval({name}, {last}, '{is_called}')");
        out.command(Gap::None, &sql)?;
    }
    out.append(&after)?;
    out.append(&models.embeddings)?;
    out.append(&synced)?;
    out.append(&events.consumers)?;
    out.append(&publication::read(client, dump).await?)?;
    out.append(&events.retention)?;
    out.append(&schema.retention)?;
    out.append(&end_users)?;
    Ok(if lost.is_empty() {
        Exit::Good
    } else {
        Exit::CommandFailed
    })
}

/// Writes the rows of a table.
async fn copy(client: &Client, table: &Table, out: &mut Script<impl Write>) -> Result<()> {
    let target = match table.columns.join(", ") {
        none if none.is_empty() => table.name.clone(),
        columns => format!("{} ({columns})", table.name),
    };
    copy_rows(client, &target, &target, out).await
}

/// Writes the rows of a table or a query as `COPY` statements into `target`.
async fn copy_rows(
    client: &Client,
    source: &str,
    target: &str,
    out: &mut Script<impl Write>,
) -> Result<()> {
    let rows = client.copy_out(&format!("COPY {source} TO STDOUT")).await;
    let mut rows = std::pin::pin!(rows.map_err(|e| anyhow!(told(&e)))?);
    let mut bytes = 0;
    while let Some(piece) = rows.try_next().await.map_err(|e| anyhow!(told(&e)))? {
        if bytes == 0 {
            out.command(Gap::None, &format!("COPY {target} FROM stdin"))?;
        }
        out.copy_data(&piece)?;
        bytes += piece.len();
        if bytes >= COPY_BYTES && piece.ends_with(b"\n") {
            out.end_copy()?;
            bytes = 0;
        }
    }
    if bytes > 0 {
        out.end_copy()?;
    }
    Ok(())
}

/// A result row whose fields are text.
#[derive(Clone)]
pub struct Row(Vec<Option<String>>);

impl Row {
    /// A field; `None` for NULL, and beyond the last one.
    pub fn field(&self, at: usize) -> Option<&str> {
        self.0.get(at)?.as_deref()
    }

    /// Returns a field as text, or an empty string for NULL.
    pub fn text(&self, at: usize) -> &str {
        self.field(at).unwrap_or_default()
    }
}

pub async fn ask(client: &Client, sql: &str) -> Result<Vec<Row>> {
    let answer = client.simple_query(sql).await;
    let answer = answer.map_err(|e| anyhow!("{}\n  {sql}", told(&e)))?;
    let row = |message| match message {
        SimpleQueryMessage::Row(row) => {
            let field = |at| row.get(at).map(str::to_owned);
            Some(Row((0..row.len()).map(field).collect()))
        }
        _ => None,
    };
    Ok(answer.into_iter().filter_map(row).collect())
}

/// Quotes a text as a SQL string literal.
pub fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

impl Dump {
    /// The options for a whole dump of the database at `url`.
    pub fn of_everything(url: String, file: PathBuf) -> Dump {
        Dump {
            file: Some(file),
            url,
            ..Dump::default()
        }
    }
}
