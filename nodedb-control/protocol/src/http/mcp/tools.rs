//! The tools of the MCP endpoint. Each runs SQL with the client's rights, and its result is cut to fit a model's context.

use nodedb_control::session::Session;
use nodedb_services::json_value::check_exact;
use nodedb_sql::statement::Class;
use nodedb_types::{Failure, Result, SqlState};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value as Json, json};

use crate::client_schema::ClientSchema;
use crate::http::body::{columns_json, failure_json, put_row};
use crate::http::request::{Params, Text};

const ROWS_DEFAULT: usize = 100;
const ROWS_MAX: usize = 10_000;
/// A result ends before the row that would make it longer, bytes.
const RESULT_BYTES_MAX: usize = 256 << 10;
/// Each text of an error is cut here, because it can quote a value.
const ERROR_TEXT_BYTES_MAX: usize = 4 << 10;
const TIMEOUT_MS_DEFAULT: u64 = 30_000;
const TIMEOUT_MS_MAX: u64 = 600_000;

/// The SQL query that lists the tables and views of which the role may read at least one column.
const TABLES: &str = "\
SELECT n.nspname::text AS schema, c.relname::text AS name,
  CASE c.relkind WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized view' ELSE 'table' END AS kind,
  pg_catalog.obj_description(c.oid, 'pg_class') AS comment
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p', 'v', 'm') AND NOT c.relispartition AND c.relpersistence <> 't'
  AND n.nspname NOT IN ('pg_catalog', 'information_schema') AND ($1::text IS NULL OR n.nspname = $1)
  AND pg_catalog.has_schema_privilege(n.oid, 'USAGE') AND pg_catalog.has_any_column_privilege(c.oid, 'SELECT')
ORDER BY 1, 2";
const TABLE: &str = "\
SELECT c.oid::int8 AS oid, n.nspname::text AS schema, c.relname::text AS name,
  pg_catalog.obj_description(c.oid, 'pg_class') AS comment
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p', 'v', 'm') AND c.relname = $1::text
  AND CASE WHEN $2::text IS NULL THEN pg_catalog.pg_table_is_visible(c.oid) ELSE n.nspname = $2 END
  AND pg_catalog.has_schema_privilege(n.oid, 'USAGE') AND pg_catalog.has_any_column_privilege(c.oid, 'SELECT')";
/// The lists in the description of the table with the OID `$1`.
const PARTS: [(&str, &str); 3] = [
    (
        "columns",
        "SELECT a.attname::text AS name, pg_catalog.format_type(a.atttypid, a.atttypmod) AS type,
           NOT a.attnotnull AS nullable, pg_catalog.pg_get_expr(d.adbin, d.adrelid) AS \"default\",
           pg_catalog.col_description(a.attrelid, a.attnum) AS comment
         FROM pg_catalog.pg_attribute a LEFT JOIN pg_catalog.pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
         WHERE a.attrelid = $1::int8::oid AND a.attnum > 0 AND NOT a.attisdropped
           AND pg_catalog.has_column_privilege(a.attrelid, a.attnum, 'SELECT') ORDER BY a.attnum",
    ),
    (
        "constraints",
        "SELECT conname::text AS name, pg_catalog.pg_get_constraintdef(oid) AS definition
         FROM pg_catalog.pg_constraint WHERE conrelid = $1::int8::oid ORDER BY 1",
    ),
    (
        "indexes",
        "SELECT pg_catalog.pg_get_indexdef(indexrelid) AS definition
         FROM pg_catalog.pg_index WHERE indrelid = $1::int8::oid ORDER BY 1",
    ),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tool {
    ListTables,
    DescribeTable,
    Query,
    /// The only MCP tool that can write data.
    Execute,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OfSchema {
    schema: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OfTable {
    table: String,
    schema: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OfStatement {
    sql: String,
    params: Option<Params>,
    max_rows: Option<usize>,
    timeout_ms: Option<u64>,
}

fn invalid(message: String) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

fn read<T: DeserializeOwned>(arguments: &str) -> Result<T> {
    serde_json::from_str(arguments).map_err(|error| invalid(format!("invalid arguments: {error}")))
}

/// Builds the result of an MCP `tools/call` request. A failure also becomes a result, so that the language model can read
/// it.
pub(super) fn result(called: Result<Json>) -> Json {
    let content = |json: &Json| json!([{"type": "text", "text": json.to_string()}]);
    match called {
        Ok(json) => json!({"content": content(&json), "structuredContent": json, "isError": false}),
        Err(failure) => {
            let mut json = failure_json(&failure);
            for member in json
                .as_object_mut()
                .into_iter()
                .flat_map(|all| all.values_mut())
            {
                if let Json::String(text) = member {
                    text.truncate(text.floor_char_boundary(ERROR_TEXT_BYTES_MAX));
                }
            }
            json!({"content": content(&json), "isError": true})
        }
    }
}

impl Tool {
    pub(super) const ALL: [Tool; 4] = [
        Tool::ListTables,
        Tool::DescribeTable,
        Tool::Query,
        Tool::Execute,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Tool::ListTables => "list_tables",
            Tool::DescribeTable => "describe_table",
            Tool::Query => "query",
            Tool::Execute => "execute",
        }
    }

    /// Returns the tool's entry in the reply to `tools/list`.
    pub(super) fn json(self) -> Json {
        let text = |about: &str| json!({"type": "string", "description": about});
        let number = |most: u64, default: u64| json!({"type": "integer", "minimum": 1, "maximum": most, "default": default});
        let statement = json!({
            "sql": text("One statement in PostgreSQL's dialect."),
            "params": {"type": "array", "items": {}, "description": "The values of $1, $2 and so on."},
            "max_rows": number(ROWS_MAX as u64, ROWS_DEFAULT as u64),
            "timeout_ms": number(TIMEOUT_MS_MAX, TIMEOUT_MS_DEFAULT),
        });
        let (description, properties, required) = match self {
            Tool::ListTables => (
                "Lists the tables and views that you may read, with their comments.",
                json!({"schema": text("Only those of this schema.")}),
                json!([]),
            ),
            Tool::DescribeTable => (
                "Shows the columns, types, comments, constraints and indexes of a table or view.",
                json!({"table": text("Its name, without quotes."), "schema": text("By default the search path is used.")}),
                json!(["table"]),
            ),
            Tool::Query => (
                "Runs one statement that only reads, such as SELECT, EXPLAIN or SHOW. \"truncated\" says that there are more rows.",
                statement,
                json!(["sql"]),
            ),
            Tool::Execute => (
                "Runs one statement that changes data or the schema, and commits it.",
                statement,
                json!(["sql"]),
            ),
        };
        let writes = self == Tool::Execute;
        json!({
            "name": self.name(),
            "description": description,
            "inputSchema": {"type": "object", "properties": properties, "required": required, "additionalProperties": false},
            "annotations": {"readOnlyHint": !writes, "destructiveHint": writes, "openWorldHint": false},
        })
    }

    pub(super) async fn run(self, session: &mut Session, arguments: &str) -> Result<Json> {
        limit_time(session, TIMEOUT_MS_DEFAULT);
        let is_restricted = session.principal().is_restricted();
        match self {
            Tool::ListTables if is_restricted => Ok(list_open(session, read(arguments)?)),
            Tool::DescribeTable if is_restricted => describe_open(session, read(arguments)?),
            Tool::ListTables => {
                let OfSchema { schema } = read(arguments)?;
                let (tables, is_cut) = objects(session, TABLES, vec![schema.into()]).await?;
                Ok(json!({"tables": tables, "truncated": is_cut}))
            }
            Tool::DescribeTable => describe(session, read(arguments)?).await,
            Tool::Query | Tool::Execute => {
                let OfStatement {
                    sql,
                    params,
                    max_rows,
                    timeout_ms,
                } = read(arguments)?;
                let (rows_max, timeout_ms) = (
                    max_rows.unwrap_or(ROWS_DEFAULT),
                    timeout_ms.unwrap_or(TIMEOUT_MS_DEFAULT),
                );
                if !(1..=ROWS_MAX).contains(&rows_max)
                    || !(1..=TIMEOUT_MS_MAX).contains(&timeout_ms)
                {
                    return Err(invalid(format!(
                        "max_rows must be 1 to {ROWS_MAX}, and timeout_ms 1 to {TIMEOUT_MS_MAX}"
                    )));
                }
                limit_time(session, timeout_ms);
                let params = params.unwrap_or_default();
                rows(
                    session,
                    &Text { sql, params },
                    rows_max,
                    self == Tool::Execute,
                )
                .await
            }
        }
    }
}

/// A shorter `statement_timeout` of the role stays in force.
fn limit_time(session: &mut Session, timeout_ms: u64) {
    let of_role = session.settings.statement_timeout_ns().unwrap_or(u64::MAX);
    session.set_timeout_ns(Some(of_role.min(timeout_ms * 1_000_000)));
}

/// The first rows of a statement. `finishes`: it runs to its end in any case.
async fn rows(
    session: &mut Session,
    statement: &Text,
    rows_max: usize,
    finishes: bool,
) -> Result<Json> {
    let prepared = statement.prepare(session).await?;
    let (prepared, values) =
        prepared.ok_or_else(|| Failure::new(SqlState::SyntaxError, "the statement is empty"))?;
    if prepared.parsed.syntax.class == Class::Transaction {
        return Err(Failure::unsupported("transaction control in a tool call")
            .with_hint("Each call is one transaction."));
    }
    let mut execution = session.run(&prepared, &values).await?;
    let columns = execution.columns.clone().unwrap_or_default();
    let (mut rows, mut bytes, mut is_cut) = (Vec::<Json>::new(), 0, false);
    while (finishes || !is_cut)
        && let Some(batch) = execution.next().await?
    {
        for row in 0..batch.num_rows() {
            let mut text = String::new();
            if !is_cut && rows.len() < rows_max {
                put_row(&execution, &batch, row, false, &mut text).await?;
            }
            bytes += text.len();
            is_cut = text.is_empty() || bytes > RESULT_BYTES_MAX;
            if is_cut {
                break;
            }
            let cells: Vec<Box<RawValue>> = read(&text)?;
            rows.push(cells.iter().map(|json| cell(json.get())).collect());
        }
    }
    let command = execution.tag.text(rows.len() as u64);
    Ok(
        json!({"columns": columns_json(&columns), "rows": rows, "truncated": is_cut, "command": command}),
    )
}

/// What serde cannot hold stays text: a very deep document, or one with a number that it would round.
fn cell(json: &str) -> Json {
    check_exact(json)
        .ok()
        .and_then(|()| serde_json::from_str(json).ok())
        .unwrap_or_else(|| json.into())
}

/// The rows of a query of the catalog as objects without their NULLs, and whether there are more.
async fn objects(session: &mut Session, sql: &str, params: Vec<Json>) -> Result<(Vec<Json>, bool)> {
    let (sql, params) = (sql.to_owned(), read(&Json::Array(params).to_string())?);
    let found = rows(session, &Text { sql, params }, ROWS_MAX, false).await?;
    let list = |json: &Json| json.as_array().cloned().unwrap_or_default();
    let columns = list(&found["columns"]);
    let object = |row: Json| {
        let names = columns.iter().filter_map(|column| column["name"].as_str());
        names
            .zip(list(&row))
            .filter(|(_, value)| !value.is_null())
            .collect()
    };
    Ok((
        list(&found["rows"]).into_iter().map(object).collect(),
        found["truncated"] == true,
    ))
}

async fn describe(session: &mut Session, OfTable { table, schema }: OfTable) -> Result<Json> {
    let (mut found, _) =
        objects(session, TABLE, vec![table.as_str().into(), schema.into()]).await?;
    let Some(Json::Object(mut described)) = found.pop() else {
        return Err(no_table(&table));
    };
    let oid = described.shift_remove("oid").unwrap_or_default();
    for (name, sql) in PARTS {
        let (part, _) = objects(session, sql, vec![oid.clone()]).await?;
        described.insert(name.to_owned(), part.into());
    }
    Ok(described.into())
}

fn no_table(table: &str) -> Failure {
    let message = format!("there is no table or view \"{table}\" that you may read");
    Failure::new(SqlState::UndefinedTable, message).with_hint("list_tables shows the names.")
}

/// Lists the tables of a restricted session, which cannot query the catalog.
fn list_open(session: &Session, OfSchema { schema }: OfSchema) -> Json {
    let all = ClientSchema::describe(session).tables.into_iter();
    let wanted = all.filter(|own| schema.as_ref().is_none_or(|name| *name == own.schema));
    let tables: Json = wanted
        .map(|own| json!({"schema": own.schema, "name": own.name}))
        .collect();
    json!({"tables": tables, "truncated": false})
}

/// Describes a table to a restricted session: its key, and the names and types of its columns.
fn describe_open(session: &Session, OfTable { table, schema }: OfTable) -> Result<Json> {
    let name = session.catalog().find(schema.as_deref(), &table);
    let mut all = ClientSchema::describe(session).tables.into_iter();
    let found = all.find(|own| own.name == table && own.schema == name.schema());
    found.map(|own| json!(own)).ok_or_else(|| no_table(&table))
}
