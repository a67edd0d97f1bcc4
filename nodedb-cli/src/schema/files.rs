//! The SQL files of the wanted schema, and which of their statements may run in a scratch database.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail};
use tokio_postgres::Client;

use crate::dump::{BUDGET_BLOCK, told};
use crate::split;
use crate::sql_file::{self, Statement};
use crate::words::{Words, qualifier};

/// Begins a comment that declares a rename.
const RENAME: &str = "-- rename:";
const DEFAULT_PATHS: [&str; 2] = ["schema", "schema.sql"];
/// The objects whose statements would have effects outside of the scratch database.
const OF_SERVER: &[&str] = &[
    "ROLE",
    "USER",
    "GROUP",
    "DATABASE",
    "TOKEN",
    "SYSTEM",
    "SUBSCRIPTION",
    "PEER",
];

pub struct File {
    pub name: String,
    pub text: String,
}

/// Reads these files, and the `.sql` files in and below these folders, in the order of their names.
pub fn read(paths: &[PathBuf]) -> Result<Vec<File>> {
    let mut files = Vec::new();
    let default = DEFAULT_PATHS
        .map(Path::new)
        .into_iter()
        .find(|own| paths.is_empty() && own.exists());
    for path in paths.iter().map(PathBuf::as_path).chain(default) {
        collect(path, &mut files)?;
    }
    if files.is_empty() {
        bail!(
            "no SQL file was found\n  name files or folders, or create schema.sql with ndb dump --schema-only"
        );
    }
    Ok(files)
}

fn collect(path: &Path, files: &mut Vec<File>) -> Result<()> {
    let name = path.display().to_string();
    if !path.is_dir() {
        let text = sql_file::read(path)?;
        files.push(File { name, text });
        return Ok(());
    }
    let mut inner = Vec::new();
    for entry in std::fs::read_dir(path).with_context(|| format!("cannot read {name}"))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_ascii_lowercase();
        let is_sql = name.ends_with(".sql") && !name.ends_with(".down.sql");
        if !name.starts_with('.') && (is_sql || entry.path().is_dir()) {
            // Leading numbers count by their values, as those of migrations do.
            let number = name
                .split(|c: char| !c.is_ascii_digit())
                .next()
                .and_then(|own| own.parse().ok());
            inner.push((number.unwrap_or(u128::MAX), entry.path()));
        }
    }
    inner.sort();
    inner.iter().try_for_each(|(_, own)| collect(own, files))
}

/// Whether a statement runs in the scratch database, or is skipped because it defines nothing there. `None` if its words do
/// not tell.
fn is_definition(statement: &Statement<'_>) -> Option<bool> {
    let of_rows = [
        "INSERT", "UPDATE", "DELETE", "MERGE", "COPY", "TRUNCATE", "PUBLISH", "ANALYZE", "VACUUM",
        "WAIT FOR",
    ];
    if statement.starts_with(&of_rows)
        || statement.starts_with(&["SELECT setval (", "SELECT pg_catalog . setval ("])
        || statement.sql.starts_with(BUDGET_BLOCK)
        || statement.sql.starts_with(super::online::OWNER_BLOCK)
        || statement.sql.starts_with(super::online::GUARD_BLOCK)
    {
        return Some(false);
    }
    let mut words = Words::written(statement.sql);
    if words
        .one_of(&["CREATE", "ALTER", "DROP", "COMMENT ON"])
        .is_some()
    {
        let is_state = words.sees("CONSUMER") && !words.sees("CONSUMER GROUP");
        return (!words.sees("OWNED")).then(|| !is_state && !words.sees_any(OF_SERVER));
    }
    if words.one_of(&["GRANT", "REVOKE"]).is_some() {
        return Some(words.through("ON").is_some() && !words.sees("DATABASE"));
    }
    let others = [
        "SET",
        "RESET",
        "BEGIN",
        "START",
        "COMMIT",
        "END",
        "REFRESH",
        "CLUSTER",
        "SELECT pg_catalog . set_config (",
    ];
    words.sees_any(&others).then_some(true)
}

/// Reads the statement of a declared rename, and puts an unqualified object into `public`.
fn rename(text: &str) -> Option<String> {
    let mut words = Words::written(text);
    words.one_of(&["ALTER"])?;
    let kind = words.one_of(&[
        "TABLE",
        "TYPE",
        "DOMAIN",
        "SEQUENCE",
        "TOPIC",
        "VIEW",
        "MATERIALIZED VIEW",
        "SCHEMA",
        "MODEL",
        "TABLESPACE",
    ])?;
    let name = words.name()?;
    let is_complete =
        ["SCHEMA", "MODEL", "TABLESPACE"].contains(&kind) || !qualifier(&name).is_empty();
    let schema = if is_complete { "" } else { "public." };
    let action = words
        .sees_any(&["RENAME", "SET SCHEMA"])
        .then(|| words.until(&[";", ","]))?;
    words.eat(";");
    words
        .is_over()
        .then(|| format!("ALTER {kind} {schema}{name} {action}"))
}

impl File {
    /// Runs the definitions of the file. Returns the lines of the statements that were skipped.
    pub async fn load(&self, client: &Client) -> Result<Vec<usize>> {
        let (name, mut skipped) = (&self.name, Vec::new());
        for statement in sql_file::statements(&self.text)
            .with_context(|| name.clone())?
            .0
        {
            let line = statement.line;
            match is_definition(&statement) {
                Some(true) => statement
                    .run(client)
                    .await
                    .map_err(|error| anyhow!("{name}:{line}: {}", told(&error)))?,
                Some(false) => skipped.push(line),
                None => bail!(
                    "{name}:{line}: this statement is not a definition\n  move it to a migration"
                ),
            }
        }
        Ok(skipped)
    }

    /// The statements of the renames that the file's comments declare.
    pub fn renames(&self) -> Result<Vec<String>> {
        let (statements, end) =
            sql_file::statements(&self.text).with_context(|| self.name.clone())?;
        let texts = statements
            .iter()
            .flat_map(|own| [own.lead, own.sql])
            .chain([end]);
        let declared = texts
            .flat_map(split::tokens)
            .filter_map(|token| token.text.strip_prefix(RENAME));
        let read = |text: &str| {
            let example = "ALTER TABLE notes RENAME body TO text";
            rename(text).with_context(|| {
                format!(
                    "{}: invalid rename:{text}\n  write it like {RENAME} {example}",
                    self.name
                )
            })
        };
        declared.map(read).collect()
    }
}
