//! Libraries of Lua functions: `FUNCTION`, and the lookup of `FCALL`.
//!
//! Libraries are rows of `redis.libraries`, and their functions rows of `redis.functions`. So they are durable, and all roles
//! share them. A role that writes these tables chooses the code that callers run, and so must be allowed to run scripts too (S3).

use std::sync::Arc;

use arrow::array::RecordBatch;
use bytes::Bytes;
use futures::FutureExt;
use nodedb_control::session::key_operation::Shape;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::access::{ObjectKind, Privilege};
use nodedb_types::arrow_map::value_at;
use nodedb_types::{DataType, Failure, RelationName, Result, SqlState, Value};

use super::interpreter::{Invocation, Purpose, SOURCE_BYTES_MAX};
use super::{limited, may_run, split_keys};
use crate::connection::Client;
use crate::database::table_definition;
use crate::keys::{Answer, fail, fail_with};
use crate::query::{Query, SCHEMA};
use crate::reply::{OK, Reply};
use crate::shared::Shared;
use crate::together;
use crate::words::{is, matches};

const BYTES: DataType = DataType::Bytea;

/// A function as its library has registered it.
#[derive(Clone)]
pub struct Registered {
    pub name: String,
    pub description: Option<Vec<u8>>,
    /// Separated by blanks.
    pub flags: String,
}

/// A statement on the tables of libraries.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Statement {
    /// Reads the name and the flags of the function `$1`, and the code of its library.
    Find,
    /// Reads all functions with their libraries.
    List,
    /// Adds a library, and returns a row unless it exists.
    AddLibrary,
    /// Adds a function, and returns a row unless it exists.
    AddFunction,
    /// Deletes the library `$1`, or all if that is NULL. Returns a row for each.
    DeleteLibrary,
    /// Deletes the functions of the library `$1`, or all if that is NULL.
    DeleteFunctions,
}

fn shapes() -> [Shape; 2] {
    let shape = |name: &str, columns: &'static [(&'static str, DataType)]| Shape {
        name: RelationName::new(SCHEMA, name),
        columns,
        key_columns: 1,
    };
    const LIBRARIES: &[(&str, DataType)] = &[("library", BYTES), ("code", BYTES)];
    // The key is the name in lower case.
    const FUNCTIONS: &[(&str, DataType)] = &[
        ("key", BYTES),
        ("library", BYTES),
        ("name", BYTES),
        ("description", BYTES),
        ("flags", BYTES),
    ];
    [shape("libraries", LIBRARIES), shape("functions", FUNCTIONS)]
}

impl Statement {
    pub fn sql(self) -> Sql {
        let [libraries, functions] = shapes().map(|shape| Sql::relation(&shape.name));
        let delete = |table: Sql| {
            sql!(
                r#"DELETE FROM {} WHERE "library" = $1 OR $1 IS NULL RETURNING "library""#,
                table
            )
        };
        match self {
            Statement::Find => sql!(
                r#"SELECT f."name", f."flags", l."code" FROM {} f JOIN {} l ON l."library" = f."library" WHERE f."key" = $1"#,
                functions,
                libraries
            ),
            Statement::List => sql!(
                r#"SELECT l."library", l."code", NULL::bytea, NULL::bytea, NULL::bytea FROM {} l UNION ALL SELECT f."library", NULL, f."name", f."description", f."flags" FROM {} f ORDER BY 1, 3 NULLS FIRST"#,
                libraries,
                functions
            ),
            Statement::AddLibrary => sql!(
                r#"INSERT INTO {} VALUES ($1, $2) ON CONFLICT DO NOTHING RETURNING "library""#,
                libraries
            ),
            Statement::AddFunction => sql!(
                r#"INSERT INTO {} VALUES ($1, $2, $3, $4, $5) ON CONFLICT DO NOTHING RETURNING "key""#,
                functions
            ),
            Statement::DeleteLibrary => delete(libraries),
            Statement::DeleteFunctions => delete(functions),
        }
    }

    async fn run(
        self,
        client: &mut Client,
        parameters: &[Option<&[u8]>],
    ) -> Result<Vec<Vec<Option<Vec<u8>>>>> {
        let value =
            |own: &Option<&[u8]>| own.map_or(Value::Null, |bytes| Value::Bytea(bytes.to_vec()));
        let parameters = parameters.iter().map(value).collect();
        let batches = client.query(0, Query::Library(self), parameters).await?;
        let mut rows = Vec::new();
        for batch in &batches {
            client.hold_part(batch.get_array_memory_size())?;
            for at in 0..batch.num_rows() {
                rows.push(row_of(batch, at)?);
            }
        }
        Ok(rows)
    }
}

fn row_of(batch: &RecordBatch, at: usize) -> Result<Vec<Option<Vec<u8>>>> {
    let mut row = Vec::new();
    for column in batch.columns() {
        row.push(match value_at(column, at, &BYTES)? {
            Value::Bytea(bytes) => Some(bytes),
            _ => None,
        });
    }
    Ok(row)
}

/// Whether the tables exist. Fails with 42809 if they are not as they were created, and with 42501 if a role that may not
/// run scripts owns them or has a grant to write them.
fn has_tables(client: &mut Client) -> Result<bool> {
    if client.session()?.tables(None, shapes)?.is_none() {
        return Ok(false);
    }
    let (catalog, roles) = (
        client.worker.catalog.load(),
        client.worker.node.catalogs.shared(),
    );
    for shape in shapes() {
        let Some(table) = shape.find(&catalog) else {
            return Ok(false);
        };
        let whole = table.access.whole(ObjectKind::Table);
        let grants = whole.iter().chain(&table.access.parts);
        let writers =
            grants.filter(|own| own.what.has(Privilege::Insert) || own.what.has(Privilege::Update));
        let mut writers = writers.map(|own| own.to).chain([table.access.owner]);
        if writers.any(|role| !may_run(&roles.authority(role))) {
            let message = format!(
                "a role that may not run scripts owns or can write {SCHEMA}.{}",
                shape.name
            );
            return Err(Failure::new(SqlState::InsufficientPrivilege, message));
        }
    }
    Ok(true)
}

/// Whether a name of a library or a function is valid.
pub fn is_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|c| c.is_ascii_alphanumeric() || *c == b'_')
}

/// Reads a first line such as `#!lua name=shop`. Returns the name, and where the code begins.
fn metadata(source: &[u8]) -> Answer<(String, usize)> {
    if source.len() > SOURCE_BYTES_MAX {
        return fail("ERR the library is too long, the limit is 1 MB");
    }
    if !source.starts_with(b"#!") {
        return fail("ERR Missing library metadata");
    }
    let Some(end) = memchr::memchr(b'\n', source) else {
        return fail("ERR Invalid library metadata");
    };
    let line = String::from_utf8_lossy(&source[2..end]);
    let mut parts = line.split_ascii_whitespace();
    let (engine, mut name) = (parts.next().unwrap_or_default(), None);
    for part in parts {
        match part.strip_prefix("name=") {
            Some(_) if name.is_some() => {
                return fail("ERR Invalid metadata value, name argument was given multiple times");
            }
            Some(own) => name = Some(own.trim_matches(['"', '\''])),
            None => return fail_with(format!("ERR Invalid metadata value given: {part}")),
        }
    }
    match name {
        None => fail("ERR Library name was not given"),
        Some(name) if !is_name(name.as_bytes()) => fail(
            "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
        ),
        Some(_) if !engine.eq_ignore_ascii_case("lua") => {
            fail_with(format!("ERR Engine '{engine}' not found"))
        }
        Some(name) => Ok((name.to_owned(), end)),
    }
}

/// Finds the function of an `FCALL` or `FCALL_RO`.
pub async fn invocation(client: &mut Client, words: &[Bytes]) -> Answer<Invocation> {
    let key = words[1].to_ascii_lowercase();
    let mut found = if has_tables(client)? {
        Statement::Find.run(client, &[Some(&key[..])]).await?
    } else {
        Vec::new()
    };
    let Some([Some(name), flags, Some(code)]) = found.first_mut().map(Vec::as_mut_slice) else {
        return fail("ERR Function not found");
    };
    let (keys, arguments) = split_keys(words)?;
    let mut flags = flags.as_deref().unwrap_or_default().split(|c| *c == b' ');
    let is_read_only = flags.any(|flag| flag == b"no-writes");
    if !is_read_only && is(&words[0], "fcall_ro") {
        return fail("ERR Can not execute a script with write flag using *_ro command.");
    }
    let source = Bytes::from(std::mem::take(code));
    Ok(Invocation {
        code_start: metadata(&source)?.1,
        source,
        digest: String::from_utf8_lossy(name).into_owned(),
        keys: keys.to_vec(),
        arguments: arguments.to_vec(),
        is_read_only,
        purpose: Purpose::Function,
    })
}

/// Implements `FUNCTION LOAD`, `LIST`, `DELETE` and `FLUSH`. The number of words must have been checked.
pub async fn answer(client: &mut Client, words: &[Bytes]) -> Result<Reply> {
    if is(&words[1], "list") {
        together::steps(list(client, words)).await
    } else {
        together::run(client, words, true, |client, words| {
            change(client, words).boxed_local()
        })
        .await
    }
}

async fn change(client: &mut Client, words: &[Bytes]) -> Result<Reply> {
    if is(&words[1], "load") {
        return together::steps(load(client, words)).await;
    }
    let name = is(&words[1], "delete").then(|| &words[2][..]);
    if name.is_none()
        && !(words.len() < 4
            && words[2..]
                .iter()
                .all(|mode| is(mode, "sync") || is(mode, "async")))
    {
        return Ok(Reply::error(
            "ERR FUNCTION FLUSH only supports SYNC|ASYNC option",
        ));
    }
    let is_deleted = has_tables(client)? && delete(client, name).await?;
    Ok(if is_deleted || name.is_none() {
        OK
    } else {
        Reply::error("ERR Library not found")
    })
}

async fn delete(client: &mut Client, name: Option<&[u8]>) -> Result<bool> {
    let deleted = Statement::DeleteLibrary.run(client, &[name]).await?;
    Statement::DeleteFunctions.run(client, &[name]).await?;
    Ok(!deleted.is_empty())
}

async fn load(client: &mut Client, words: &[Bytes]) -> Answer {
    let (source, options) = (&words[words.len() - 1], &words[2..words.len() - 1]);
    if let Some(other) = options.iter().find(|option| !is(option, "replace")) {
        return fail_with(format!(
            "ERR Unknown option given: {}",
            String::from_utf8_lossy(other)
        ));
    }
    let (name, code_start) = metadata(source)?;
    let invocation = Arc::new(Invocation {
        source: source.clone(),
        digest: name.clone(),
        code_start,
        keys: Vec::new(),
        arguments: Vec::new(),
        is_read_only: true,
        purpose: Purpose::Library,
    });
    let scripts = Shared::of(&client.worker.node).scripts.clone();
    let outcome = limited(client, &scripts, &invocation).await?;
    if outcome.reply.is_error() {
        return Ok(outcome.reply);
    }
    if outcome.functions.is_empty() {
        return fail("ERR No functions registered");
    }
    if !has_tables(client)? {
        let session = client.session()?;
        let schema = sql!("CREATE SCHEMA IF NOT EXISTS {}", Sql::name(SCHEMA));
        for definition in [schema]
            .into_iter()
            .chain(shapes().map(|shape| table_definition(&shape)))
        {
            session.run_built(&definition, &[]).await?;
        }
    }
    let library = Some(name.as_bytes());
    if !options.is_empty() {
        delete(client, library).await?;
    }
    if Statement::AddLibrary
        .run(client, &[library, Some(&source[..])])
        .await?
        .is_empty()
    {
        return fail_with(format!("ERR Library '{name}' already exists"));
    }
    for own in &outcome.functions {
        let key = own.name.to_ascii_lowercase();
        let [key, shown, flags] = [&key, &own.name, &own.flags].map(|text| Some(text.as_bytes()));
        let row = [key, library, shown, own.description.as_deref(), flags];
        if Statement::AddFunction.run(client, &row).await?.is_empty() {
            return fail_with(format!("ERR Function {} already exists", own.name));
        }
    }
    Ok(Reply::text(name))
}

async fn list(client: &mut Client, words: &[Bytes]) -> Answer {
    let (mut pattern, mut shows_code, mut rest) = (Bytes::from("*"), false, &words[2..]);
    while let [option, after @ ..] = rest {
        rest = after;
        match after {
            _ if is(option, "withcode") => shows_code = true,
            [own, after @ ..] if is(option, "libraryname") => {
                (pattern, rest) = (own.clone(), after)
            }
            _ => {
                return fail_with(format!(
                    "ERR Unknown argument {}",
                    String::from_utf8_lossy(option)
                ));
            }
        }
    }
    let rows = if has_tables(client)? {
        Statement::List.run(client, &[]).await?
    } else {
        Vec::new()
    };
    let shown = move || {
        let libraries = rows.chunk_by(|a, b| a[0] == b[0]);
        let wanted =
            libraries.filter(|own| matches(&pattern, own[0][0].as_deref().unwrap_or_default()));
        Ok(wanted.map(|own| described(own, shows_code)).collect())
    };
    Ok(Reply::Array(client.compute(shown).await?))
}

/// `rows` has the row of a library, and then those of its functions.
fn described(rows: &[Vec<Option<Vec<u8>>>], shows_code: bool) -> Reply {
    let field = |name: &str, value: &Option<Vec<u8>>| {
        (
            Reply::text(name),
            value.as_deref().map_or(Reply::Null, Reply::bulk),
        )
    };
    let function = |row: &Vec<Option<Vec<u8>>>| {
        let flags = row[4].as_deref().unwrap_or_default().split(|c| *c == b' ');
        let known =
            flags.filter_map(|own| super::FLAGS.into_iter().find(|flag| flag.as_bytes() == own));
        let flags = (
            Reply::text("flags"),
            Reply::Set(known.map(Reply::Status).collect()),
        );
        Reply::Map(vec![
            field("name", &row[2]),
            field("description", &row[3]),
            flags,
        ])
    };
    let mut fields = vec![
        field("library_name", &rows[0][0]),
        (Reply::text("engine"), Reply::text("LUA")),
        (
            Reply::text("functions"),
            Reply::Array(rows[1..].iter().map(function).collect()),
        ),
    ];
    fields.extend(shows_code.then(|| field("library_code", &rows[0][1])));
    Reply::Map(fields)
}
