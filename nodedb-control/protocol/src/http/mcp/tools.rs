//! The tools of the MCP endpoint. Each runs SQL with the client's rights, and its result is cut to fit a model's context.

use std::rc::Rc;

use nodedb_control::session::Session;
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::node::principal::Principal;
use nodedb_types::Result;
use serde::Deserialize;
use serde_json::{Value as Json, json};

use super::rows::{self, ROWS_MAX, invalid, read};
use super::{describe, search};
use crate::http::body::failure_json;
use crate::http::request::Text;

const ROWS_DEFAULT: usize = 100;
/// Each text of an error is cut here, because it can quote a value.
const ERROR_TEXT_BYTES_MAX: usize = 4 << 10;
const TIMEOUT_MS_DEFAULT: u64 = 30_000;
const TIMEOUT_MS_MAX: u64 = 600_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tool {
    ListTables,
    DescribeTable,
    Search,
    Query,
    /// The only MCP tool that can write data.
    Execute,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OfStatement {
    sql: String,
    params: Option<Vec<Box<serde_json::value::RawValue>>>,
    max_rows: Option<usize>,
    timeout_ms: Option<u64>,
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
    pub(super) const ALL: [Tool; 5] = [
        Tool::ListTables,
        Tool::DescribeTable,
        Tool::Search,
        Tool::Query,
        Tool::Execute,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Tool::ListTables => "list_tables",
            Tool::DescribeTable => "describe_table",
            Tool::Search => "search",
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
                "Lists the tables, views and graphs that you may read, with their comments and what can be searched.",
                json!({"schema": text("Only those of this schema.")}),
                json!([]),
            ),
            Tool::DescribeTable => (
                "Shows the columns, types, comments, embeddings, constraints, indexes and graphs of a table or view.",
                json!({"table": text("Its name, without quotes."), "schema": text("By default the search path is used.")}),
                json!(["table"]),
            ),
            Tool::Search => (
                "Finds the rows of a table that fit a text best, by its words and by its meaning. The best row comes first.",
                json!({
                    "table": text("Its name, without quotes. It needs a fulltext index or an embedded column."),
                    "text": text("A question or some words, in plain language. There are no operators."),
                    "schema": text("By default the search path is used."),
                    "columns": {"type": "array", "items": {"type": "string"}, "description": "The columns to return. By default all but vectors."},
                    "limit": number(search::LIMIT_MAX as u64, search::LIMIT_DEFAULT as u64),
                }),
                json!(["table", "text"]),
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

    /// Opens the session of one call. Only that of [`Tool::Execute`] can write.
    pub(crate) fn session(
        self,
        worker: &Rc<Worker>,
        origin: Origin,
        principal: &Principal,
    ) -> Result<Session> {
        let settings = [("application_name", "mcp")];
        let mut session = Session::open(worker, origin, principal, settings, Vec::new())?;
        if self != Tool::Execute {
            session.confine();
        }
        Ok(session)
    }

    pub(crate) async fn run(self, session: &mut Session, arguments: &str) -> Result<Json> {
        limit_time(session, TIMEOUT_MS_DEFAULT);
        match self {
            Tool::ListTables => describe::list(session, read(arguments)?).await,
            Tool::DescribeTable => describe::table(session, read(arguments)?).await,
            Tool::Search => search::run(session, read(arguments)?).await,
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
                let params = params.into_iter().flatten().map(Box::from).collect();
                rows::of_text(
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
