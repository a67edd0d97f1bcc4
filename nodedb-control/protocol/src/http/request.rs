//! Decodes the body of `POST /v1/query`: JSON or SQL text, according to its `Content-Type`.
//!
//! Unknown members, URL parameters and encodings are rejected by name, never ignored.

use std::rc::Rc;
use std::sync::Arc;

use axum::http::{HeaderMap, StatusCode, header};
use bytes::Bytes;
use nodedb_bridge::trace::SpanContext;
use nodedb_control::session::Session;
use nodedb_control::session::execution::{Execution, Tag};
use nodedb_expr::catalog::similar;
use nodedb_query::plans::Prepared;
use nodedb_services::json_text;
use nodedb_services::json_value::parameter;
use nodedb_sql::parse::Statement;
use nodedb_sql::statement::setting::SettingStatement;
use nodedb_types::limits::ROW_BYTES_MAX;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, untrusted_json};
use serde_json::Value as Json;

use super::cancel::Named;
use super::decoded::BodyMemory;
use super::received::Refused;
use crate::buffers::Buffers;
use crate::client_schema::ClientSchema;

/// One statement of a request: its SQL text and its parameters.
#[derive(Debug, Default)]
pub struct Text {
    pub sql: String,
    pub params: Params,
}

/// The parameters of a statement as raw JSON, so that numbers keep all their digits.
pub type Params = Vec<Box<str>>;

/// A decoded query request: one statement, or a list of statements that takes effect atomically.
#[derive(Debug, Default)]
pub struct Query {
    pub statements: Vec<Text>,
    pub is_list: bool,
    pub timeout_ms: Option<u64>,
    /// Whether `int8` values are sent as JSON strings, for clients whose numbers are doubles.
    pub int8_as_string: bool,
    /// Whether the request's session is restricted to reading. See [`Session::confine`].
    pub is_read_only: bool,
    /// The definitions of the tables and views that a generated client library expects. They are compared with the catalog
    /// before the request's statements run.
    pub schema: Option<ClientSchema>,
    /// Keeps this request registered under its `Query-Id` header, so that a client can cancel the request by that id.
    pub named: Named,
    pub trace: Option<SpanContext>,
    _memory: Option<BodyMemory>,
}

/// Members of the body.
const MEMBERS: [&str; 7] = [
    "sql",
    "params",
    "statements",
    "timeout_ms",
    "int8_as_string",
    "read_only",
    "schema",
];
/// Members of a statement in a list.
const STATEMENT_MEMBERS: [&str; 2] = ["sql", "params"];

const HINT: &str = "Send {\"sql\": \"…\", \"params\": […], \"timeout_ms\": n}, or a list of \
                    {\"sql\", \"params\"} as \"statements\".";

impl Query {
    /// Decodes the body of a query request. `address` is the query string of the URL, the part after `?`.
    pub fn read(
        headers: &HeaderMap,
        address: Option<&str>,
        body: &Bytes,
        buffers: &Arc<Buffers>,
    ) -> std::result::Result<Query, Refused> {
        check_address(address)?;
        check_headers(headers)?;
        let declared = header(headers, header::CONTENT_TYPE);
        let (kind, parameters) = declared.split_once(';').unwrap_or((declared, ""));
        let mut memory = BodyMemory::new(body, buffers);
        let query = match kind.trim().to_ascii_lowercase().as_str() {
            "application/json" => json(body, &mut memory)
                .map_err(|failure| (super::status_of(failure.code()), failure)),
            "application/sql" | "text/sql" | "application/x-sql" => {
                check_charset(parameters)?;
                let sql = std::str::from_utf8(body).map_err(|_| {
                    let failure = Failure::new(
                        SqlState::CharacterNotInRepertoire,
                        "invalid byte sequence for encoding \"UTF8\"",
                    );
                    (StatusCode::BAD_REQUEST, failure)
                })?;
                let statement = Text {
                    sql: sql.to_owned(),
                    params: Vec::new(),
                };
                Ok(Query {
                    statements: vec![statement],
                    ..Query::default()
                })
            }
            _ => {
                let failure = Failure::new(
                    SqlState::ProtocolViolation,
                    "the body must be declared as JSON or SQL text",
                )
                .with_hint("Set Content-Type to application/json or application/sql.");
                Err((StatusCode::UNSUPPORTED_MEDIA_TYPE, failure))
            }
        };
        Ok(Query {
            _memory: Some(memory),
            ..query?
        })
    }
}

impl Text {
    pub async fn run(&self, session: &mut Session) -> Result<Execution> {
        match self.prepare(session).await? {
            Some((prepared, values)) => session.run(&prepared, &values).await,
            None => Ok(Execution::done(Tag::Empty)),
        }
    }

    /// Prepares the statement, and returns it with its parameter values. `None` if the SQL text is empty.
    pub async fn prepare(&self, session: &Session) -> Result<Option<(Rc<Prepared>, Arc<[Value]>)>> {
        let hints = vec![None; self.params.len()];
        let Some(prepared) = session.prepare_client_text(&self.sql, &hints).await? else {
            return Ok(None);
        };
        if !session.is_in_transaction() {
            check_alone(&prepared.parsed.statement)?;
        }
        if prepared.parameters.len() != self.params.len() {
            return Err(Failure::new(
                SqlState::ProtocolViolation,
                format!(
                    "the request has {} parameters, but the statement requires {}",
                    self.params.len(),
                    prepared.parameters.len()
                ),
            ));
        }
        let read = |params: &Params, types: &[DataType]| -> Result<Arc<[Value]>> {
            let values = params.iter().zip(types);
            values
                .map(|(json, data_type)| parameter(json, data_type))
                .collect()
        };
        let bytes: usize = self.params.iter().map(|json| json.len()).sum();
        let attempt = || nodedb_types::budget::attempt(|| read(&self.params, &prepared.parameters));
        let values = match (bytes <= ROW_BYTES_MAX).then(attempt).flatten() {
            Some(values) => values?,
            None => {
                let (params, types) = (self.params.clone(), prepared.parameters.to_vec());
                session
                    .prepare_aside(move || read(&params, &types))
                    .await?
                    .0
            }
        };
        Ok(Some((prepared, values)))
    }
}

/// A header's text; empty when it is not there or not ASCII.
fn header(headers: &HeaderMap, name: header::HeaderName) -> &str {
    let value = headers.get(name).and_then(|value| value.to_str().ok());
    value.unwrap_or_default()
}

fn check_address(query: Option<&str>) -> std::result::Result<(), Refused> {
    match query.unwrap_or_default().split(['&', '=']).next() {
        None | Some("") => Ok(()),
        Some(name) => {
            let failure = Failure::new(
                SqlState::InvalidParameterValue,
                format!("unrecognized URL parameter \"{name}\""),
            )
            .with_hint("Send parameters as members of a JSON body.");
            Err((StatusCode::BAD_REQUEST, failure))
        }
    }
}

/// Refuses what a client must not believe to be in force.
pub(super) fn check_headers(headers: &HeaderMap) -> std::result::Result<(), Refused> {
    let encoding = header(headers, header::CONTENT_ENCODING).trim();
    if headers.contains_key(header::CONTENT_ENCODING) && !encoding.eq_ignore_ascii_case("identity")
    {
        let failure = Failure::unsupported(format!("a body in the encoding \"{encoding}\""))
            .with_hint("Send the body without Content-Encoding.");
        return Err((StatusCode::UNSUPPORTED_MEDIA_TYPE, failure));
    }
    Ok(())
}

fn check_charset(parameters: &str) -> std::result::Result<(), Refused> {
    let charset = parameters.split(';').find_map(|parameter| {
        let (name, value) = parameter.split_once('=')?;
        let is_charset = name.trim().eq_ignore_ascii_case("charset");
        is_charset.then(|| value.trim().trim_matches('"'))
    });
    match charset {
        Some(name) if !["utf-8", "utf8", "us-ascii"].contains(&&*name.to_ascii_lowercase()) => {
            let failure = Failure::unsupported(format!("a body in the character set \"{name}\""))
                .with_hint("Send the body in UTF-8.");
            Err((StatusCode::UNSUPPORTED_MEDIA_TYPE, failure))
        }
        _ => Ok(()),
    }
}

/// A session's settings end with the request, if that is one statement. `RESET` is fine: they are as
/// it wants them.
fn check_alone(statement: &Statement) -> Result<()> {
    match statement {
        Statement::Setting(statement) if matches!(**statement, SettingStatement::Set { .. } | SettingStatement::SetZoneOffset { .. }) => Err(
            Failure::unsupported("SET as the only statement of an HTTP request").with_hint(
                "Each request has its own session. Use timeout_ms to limit a request. Other settings need a \
                 transaction, or a session over PostgreSQL's protocol.",
            ),
        ),
        _ => Ok(()),
    }
}

/// The members of a JSON object as they were sent, in order: of two with one name a map would keep
/// the later, and nobody would hear of the other.
struct Members<'a>(Vec<(String, &'a str)>);

impl<'a> Members<'a> {
    /// Each at most once, and only these.
    fn check(&self, known: &[&str], of: &str) -> Result<()> {
        let Members(members) = self;
        for (at, (name, _)) in members.iter().enumerate() {
            if !known.contains(&name.as_str()) {
                let failure = invalid(format!("\"{name}\" is not a member of {of}"));
                return Err(match similar(name, known.iter().copied()) {
                    Some(near) => failure.with_hint(format!("did you mean \"{near}\"?")),
                    None => failure,
                });
            }
            if members[..at].iter().any(|(earlier, _)| earlier == name) {
                return Err(invalid(format!("\"{name}\" is sent more than once")));
            }
        }
        Ok(())
    }

    /// Removes a member, and returns its text.
    fn take(&mut self, wanted: &str) -> Option<&'a str> {
        let at = self.0.iter().position(|(name, _)| name == wanted)?;
        Some(self.0.swap_remove(at).1)
    }

    /// Removes a member, and decodes it.
    fn value(&mut self, wanted: &str, memory: &mut BodyMemory) -> Result<Option<Json>> {
        let Some(text) = self.take(wanted) else {
            return Ok(None);
        };
        untrusted_json::check_names(text.as_bytes()).map_err(|error| invalid(error.to_string()))?;
        decode(text, usize::MAX, memory, serde_json::from_str).map(Some)
    }

    /// Takes `sql` and `params` out.
    fn statement(&mut self, memory: &mut BodyMemory) -> Result<Text> {
        let sql = match self.value("sql", memory)? {
            Some(Json::String(sql)) => sql,
            Some(_) => return Err(invalid("\"sql\" must be a string".to_owned())),
            None => return Err(malformed("the body lacks \"sql\"".to_owned())),
        };
        let params = match self.take("params") {
            None | Some("null") => Vec::new(),
            Some(list) if list.starts_with('[') => decode(list, 1, memory, params)?,
            Some(_) => return Err(invalid("\"params\" must be an array".to_owned())),
        };
        Ok(Text { sql, params })
    }
}

/// Splits a JSON array into parameters.
pub(super) fn params(list: &str) -> serde_json::Result<Params> {
    Ok(json_text::elements(list)?
        .into_iter()
        .map(Box::from)
        .collect())
}

/// Decodes a part of the body. `levels`: how many levels of it `read` decodes, and does not keep as text.
fn decode<'a, T>(
    json: &'a str,
    levels: usize,
    memory: &mut BodyMemory,
    read: impl FnOnce(&'a str) -> serde_json::Result<T>,
) -> Result<T> {
    memory.count_levels(json.as_bytes(), levels)?;
    read(json).map_err(no_query)
}

fn no_query(error: impl std::fmt::Display) -> Failure {
    malformed(format!("the body is not a valid JSON query: {error}"))
}

fn invalid(message: String) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message).with_hint(HINT)
}

fn malformed(message: String) -> Failure {
    Failure::new(SqlState::ProtocolViolation, message).with_hint(HINT)
}

fn json(body: &[u8], memory: &mut BodyMemory) -> Result<Query> {
    let body = str::from_utf8(body).map_err(no_query)?;
    let mut members = Members(decode(body, 1, memory, json_text::members)?);
    members.check(&MEMBERS, "a query")?;
    let mut query = Query::default();
    if let Some(value) = members.value("timeout_ms", memory)?
        && value != Json::Null
    {
        query.timeout_ms = value.as_u64().filter(|ms| *ms > 0);
        if query.timeout_ms.is_none() {
            let wanted = "a whole number of milliseconds, at least 1";
            return Err(invalid(format!("\"timeout_ms\" must be {wanted}")));
        }
    }
    if let Some(value) = members.value("schema", memory)?
        && value != Json::Null
    {
        query.schema = Some(ClientSchema::from_json(value)?);
    }
    for (flag, is_set) in [
        ("int8_as_string", &mut query.int8_as_string),
        ("read_only", &mut query.is_read_only),
    ] {
        if let Some(value) = members.value(flag, memory)? {
            let Json::Bool(is_wanted) = value else {
                return Err(invalid(format!("\"{flag}\" must be true or false")));
            };
            *is_set = is_wanted;
        }
    }
    let Some(statements) = members.take("statements") else {
        query.statements.push(members.statement(memory)?);
        return Ok(query);
    };
    if !members.0.is_empty() {
        let message = "\"statements\" cannot be combined with \"sql\" or \"params\"";
        return Err(invalid(message.to_owned()));
    }
    let statements = decode(statements, 2, memory, json_text::elements)?;
    if statements.is_empty() {
        return Err(invalid("\"statements\" is empty".to_owned()));
    }
    query.is_list = true;
    for statement in statements {
        let mut statement = Members(json_text::members(statement).map_err(no_query)?);
        statement.check(&STATEMENT_MEMBERS, "a statement")?;
        query.statements.push(statement.statement(memory)?);
    }
    Ok(query)
}

#[cfg(test)]
mod tests {
    use nodedb_services::json_text::{elements, members};

    use super::*;

    fn read(kind: &str, body: &str) -> std::result::Result<Query, StatusCode> {
        let mut headers = HeaderMap::new();
        if let Ok(kind) = kind.parse() {
            headers.insert(header::CONTENT_TYPE, kind);
        }
        Query::read(&headers, None, &body.to_owned().into(), &Buffers::new(0))
            .map_err(|(status, _)| status)
    }

    #[test]
    fn bodies_must_be_declared() {
        let query = read(
            "application/json; charset=utf-8",
            r#"{"sql": "SELECT $1", "params": [1]}"#,
        );
        assert_eq!(query.expect("reads").statements[0].params.len(), 1);
        let query = read("application/sql", "SELECT 1").expect("reads");
        assert_eq!(query.statements[0].sql, "SELECT 1");
        let body = r#"{"statements": [{"sql": "a"}, {"sql": "b", "params": [1]}]}"#;
        let query = read("application/json", body).expect("reads");
        assert!(query.is_list && query.statements.len() == 2);
        let refused = |kind, body| read(kind, body).expect_err("refused");
        assert_eq!(
            refused("text/plain", "SELECT 1"),
            StatusCode::UNSUPPORTED_MEDIA_TYPE
        );
        assert_eq!(refused("", "SELECT 1"), StatusCode::UNSUPPORTED_MEDIA_TYPE);
        assert_eq!(refused("application/json", "{"), StatusCode::BAD_REQUEST);
        for body in [
            r#"{"sql": "", "x": 1}"#,
            r#"{"sql": "SELECT 1", "params": [], "sql": "SELECT 2"}"#,
            r#"{"sql": "SELECT 1", "timeout_ms": 1, "timeout_ms": null}"#,
            r#"{"statements": []}"#,
            r#"{"statements": "SELECT 1"}"#,
            r#"{"statements": [{"sql": "SELECT 1"}], "sql": "SELECT 2"}"#,
            r#"{"statements": [{"sql": "SELECT 1", "sql": "SELECT 2"}]}"#,
            r#"{"statements": [{"sql": "SELECT 1", "timeout_ms": 2}]}"#,
            r#"{"statements": [{"statements": []}]}"#,
        ] {
            assert_eq!(
                refused("application/json", body),
                StatusCode::BAD_REQUEST,
                "{body}"
            );
        }
        // Within a value the last one counts, as in PostgreSQL's jsonb.
        let body = r#"{"sql": "SELECT $1::jsonb", "params": [{"a": 1, "a": 2}]}"#;
        let query = read("application/json", body).expect("reads");
        let value = parameter(query.statements[0].params[0].as_ref(), &DataType::Jsonb);
        assert_eq!(value.expect("fits"), Value::Jsonb(r#"{"a": 2}"#.into()));
    }

    #[test]
    fn parameters_take_their_types() {
        let value = |json: &str, t: DataType| parameter(json, &t);
        assert_eq!(value("7", DataType::Int8).expect("fits"), Value::Int8(7));
        assert_eq!(
            value("\"7\"", DataType::Int4).expect("fits"),
            Value::Int4(7)
        );
        assert_eq!(value("null", DataType::Int4).expect("fits"), Value::Null);
        assert_eq!(
            value("[1, 2.5]", DataType::Vector(Some(2))).expect("fits"),
            Value::Vector(vec![1.0, 2.5])
        );
        assert_eq!(
            value("{\"a\":1}", DataType::Jsonb).expect("fits"),
            Value::Jsonb("{\"a\": 1}".into())
        );
        value("[1]", DataType::Int4).expect_err("no vector");
        value("[1]", DataType::Vector(Some(2))).expect_err("another dimension");
    }

    #[test]
    fn the_parts_of_a_body_keep_their_text() {
        let reserved = r#"{"$serde_json::private::RawValue": "1"}"#;
        let deep = "[".repeat(1000) + &"]".repeat(1000);
        let parts = [
            "1.10",
            r#""é\\\",]:\\""#,
            r#"{"a": [1, {}]}"#,
            reserved,
            &deep,
        ];
        let array = format!(" [ {} ]\n", parts.join(" ,\t"));
        assert_eq!(elements(&array).unwrap(), parts);
        let object = parts.map(|part| format!(r#""\u0061" : {part}"#)).join(",");
        let expected = parts.map(|part| ("a".to_owned(), part));
        assert_eq!(members(&format!("{{{object}}}")).unwrap(), expected);
        assert!(elements("[ ]").unwrap().is_empty() && members("{}").unwrap().is_empty());
    }

    #[test]
    fn only_arrays_and_objects_have_parts() {
        for json in ["", "1", "[1,]", "[1] 2", "[[1]", r#"{"a"}"#, r#""[]""#] {
            assert!(elements(json).is_err() && members(json).is_err(), "{json}");
        }
        assert!(elements("{}").is_err() && members("[]").is_err());
    }
}
