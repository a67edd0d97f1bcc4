//! The rows of a statement as JSON, cut to fit a model's context.

use nodedb_control::session::Session;
use nodedb_control::session::execution::Execution;
use nodedb_services::json_value::check_exact;
use nodedb_sql::statement::Class;
use nodedb_types::{DataType, Failure, Result, SqlState};
use serde::Deserialize;
use serde_json::{Value as Json, json};

use crate::http::body::{columns_json, put_row};
use crate::http::request::Text;

pub(super) const ROWS_MAX: usize = 10_000;
/// A result ends before the row that would make it longer, bytes.
const RESULT_BYTES_MAX: usize = 256 << 10;
/// A longer vector is shortened. Its numbers mean nothing to a language model, and take about 12 bytes each.
const DIMENSIONS_MAX: usize = 8;
/// The elements that a shortened vector keeps.
const DIMENSIONS_KEPT: usize = 3;
/// Up to here, no two integers have the same nearest double.
const SAFE_INTEGER_MAX: u64 = (1 << 53) - 1;

pub(super) fn invalid(message: String) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

pub(super) fn read<'a, T: Deserialize<'a>>(arguments: &'a str) -> Result<T> {
    serde_json::from_str(arguments).map_err(|error| invalid(format!("invalid arguments: {error}")))
}

/// The JSON of each cell in the JSON of a row.
fn cells_of(row: &str) -> Result<Vec<&str>> {
    nodedb_services::json_text::elements(row)
        .map_err(|error| Failure::internal(format!("a row is no JSON array: {error}")))
}

/// Runs a statement, and returns its first rows. `finishes`: it runs to its end in any case.
pub(super) async fn of_text(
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
    first(session.run(&prepared, &values).await?, rows_max, finishes).await
}

/// Returns the first rows of a running statement. `finishes`: it runs to its end in any case.
pub(super) async fn first(
    mut execution: Execution,
    rows_max: usize,
    finishes: bool,
) -> Result<Json> {
    let columns = execution.columns.clone().unwrap_or_default();
    let (mut rows, mut bytes, mut is_cut) = (Vec::<Json>::new(), 0, false);
    while (finishes || !is_cut)
        && let Some(batch) = execution.next().await?
    {
        for row in 0..batch.num_rows() {
            is_cut |= rows.len() == rows_max;
            if is_cut {
                break;
            }
            let mut text = String::new();
            put_row(&execution, &batch, row, false, &mut text).await?;
            let cells = if columns.iter().any(|own| own.data_type.is_dense_vector()) {
                let cells = cells_of(&text)?.into_iter().zip(&*columns);
                let cells = cells.map(|(json, column)| shortened(json, column.data_type));
                format!("[{}]", Vec::from_iter(cells).join(","))
            } else {
                text
            };
            bytes += cells.len();
            is_cut = bytes > RESULT_BYTES_MAX;
            if is_cut {
                break;
            }
            rows.push(cells_of(&cells)?.into_iter().map(cell).collect());
        }
    }
    let command = execution.tag.text(rows.len() as u64);
    Ok(
        json!({"columns": columns_json(&columns), "rows": rows, "truncated": is_cut, "command": command}),
    )
}

/// Replaces the JSON of a long vector by a string with its first elements and its length. Other values stay.
fn shortened(json: &str, data_type: DataType) -> String {
    let elements = json.trim_matches(['"', '[', ']']).split(',');
    let vector = data_type
        .is_dense_vector()
        .then(|| Vec::from_iter(elements));
    match vector.filter(|all| all.len() > DIMENSIONS_MAX) {
        Some(all) => {
            let kept = all[..DIMENSIONS_KEPT].join(",");
            format!("\"[{kept},…] ({} dimensions)\"", all.len())
        }
        None => json.to_owned(),
    }
}

/// What serde or a client with doubles cannot hold stays text: a very deep document, or a value with a number that either
/// would round.
fn cell(json: &str) -> Json {
    check_exact(json)
        .ok()
        .and_then(|()| serde_json::from_str(json).ok())
        .filter(fits_doubles)
        .unwrap_or_else(|| json.into())
}

fn fits_doubles(json: &Json) -> bool {
    match json {
        Json::Number(number) if !number.is_f64() => number
            .as_i64()
            .is_some_and(|own| own.unsigned_abs() <= SAFE_INTEGER_MAX),
        Json::Array(elements) => elements.iter().all(fits_doubles),
        Json::Object(members) => members.values().all(fits_doubles),
        _ => true,
    }
}

/// The rows of a query of the catalog as objects without their NULLs, and whether there are more.
pub(super) async fn objects(
    session: &mut Session,
    sql: &str,
    params: Vec<Json>,
) -> Result<(Vec<Json>, bool)> {
    let params = params.iter().map(|param| param.to_string().into());
    let (sql, params) = (sql.to_owned(), params.collect());
    let found = of_text(session, &Text { sql, params }, ROWS_MAX, false).await?;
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
