//! The status and the headers of a response, and the errors that depend on the number of rows.

use axum::body::{Body, Bytes};
use axum::http::{HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use nodedb_services::json_text;
use nodedb_types::Failure;

use super::error::{Error, Result};
use super::plan::{Action, Plan};
use super::query::{encoded, unsatisfiable};
use super::request::Request;
use super::write::key_mismatch;

/// The result of a request's statement.
#[derive(Default)]
pub(super) struct Outcome {
    /// The number of rows in the body, or of those that a write without a body has changed.
    pub rows: i64,
    pub body: Bytes,
    /// The number of rows without the range, or of written rows, if that can differ from `rows`.
    pub total: Option<i64>,
    /// How many of an upsert's rows are new.
    pub inserted: Option<i64>,
    /// The primary key of a new row, as a JSON object.
    pub key: Option<String>,
}

/// The value of `Content-Range` for so many `rows` after `offset`.
fn content_range(offset: i64, rows: i64, total: Option<i64>) -> String {
    let total = total.map_or_else(|| "*".to_owned(), |own| own.to_string());
    match rows {
        0 => format!("*/{total}"),
        _ => format!("{offset}-{}/{total}", offset.saturating_add(rows - 1)),
    }
}

/// The query string that finds the row with this key.
fn filters(key: &str) -> String {
    let filter = |(name, json): (String, &str)| {
        let text = serde_json::from_str(json).unwrap_or_else(|_| json.to_owned());
        match json {
            "null" => format!("{}=is.null", encoded(&name)),
            _ => format!("{}=eq.{}", encoded(&name), encoded(&text)),
        }
    };
    let members = json_text::members(key).unwrap_or_default();
    Vec::from_iter(members.into_iter().map(filter)).join("&")
}

/// Fails if the statement has met another number of rows than the request allows. Its transaction is then rolled back.
fn check_rows(request: &Request, plan: &Plan, outcome: &Outcome) -> Result<()> {
    let rows = outcome.rows;
    let affected = match plan.action {
        Action::Update | Action::Delete => Some(outcome.total.unwrap_or(rows)),
        Action::Call { .. } => Some(rows),
        Action::Put if outcome.total.unwrap_or(rows) != 1 => return Err(key_mismatch()),
        _ => None,
    };
    if plan.media.is_single() && rows != 1 {
        let message = "Cannot coerce the result to a single JSON object";
        let details = format!("The result contains {rows} rows");
        return Err(Error::new(406, "PGRST116", message).with_details(details));
    }
    let exceeding = |most: Option<i64>| affected.zip(most).filter(|(own, most)| own > most);
    if let Some((affected, _)) = exceeding(request.preferences.max_affected()) {
        let message = "Query result exceeds max-affected preference constraint";
        let details = format!("The query affects {affected} rows");
        return Err(Error::new(400, "PGRST124", message).with_details(details));
    }
    // PostgREST ignores the limit, and would change more rows than the client means.
    if let Some((affected, limit)) = exceeding(plan.range.limit) {
        let failure = Failure::unsupported("a limit below the number of rows to update or delete")
            .with_detail(format!(
                "The filters match {affected} rows, and the limit is {limit}."
            ))
            .with_hint("Choose the rows by filters alone.");
        return Err(failure.into());
    }
    Ok(())
}

/// The status of a read or a call. Fails with PGRST103 if its range begins beyond the `total` rows.
fn page_status(offset: i64, rows: i64, total: Option<i64>) -> Result<StatusCode> {
    match total {
        Some(all) if offset > all => {
            let details =
                format!("An offset of {offset} was requested, but there are only {all} rows.");
            let range = content_range(offset, rows, total);
            Err(unsatisfiable(details).with_header(header::CONTENT_RANGE, &range))
        }
        Some(all) if rows < all => Ok(StatusCode::PARTIAL_CONTENT),
        _ => Ok(StatusCode::OK),
    }
}

pub(super) fn build(request: &Request, plan: &Plan, outcome: Outcome) -> Result<Response> {
    check_rows(request, plan, &outcome)?;
    let (preferences, rows) = (&request.preferences, outcome.rows);
    let counted = preferences.get("count").map(|_| rows);
    let mut has_content = preferences.has("return", "representation");
    let changed = if has_content {
        StatusCode::OK
    } else {
        StatusCode::NO_CONTENT
    };
    let (status, range, observed): (_, _, &[&str]) = match plan.action {
        Action::Read | Action::Call { .. } => {
            let (offset, total) = (plan.range.offset, outcome.total.or(counted));
            let range = Some(content_range(offset, rows, total));
            has_content = !matches!(plan.action, Action::Call { is_void: true, .. });
            match plan.action {
                Action::Read => (page_status(offset, rows, total)?, range, &[]),
                _ if has_content => (page_status(offset, rows, total)?, range, &["max-affected"]),
                _ => (StatusCode::NO_CONTENT, range, &["max-affected"]),
            }
        }
        Action::Insert { resolves } => {
            let status = match outcome.inserted {
                Some(0) => StatusCode::OK,
                _ => StatusCode::CREATED,
            };
            let observed = &["resolution", "missing", "return"][usize::from(!resolves)..];
            (status, Some(content_range(0, 0, counted)), observed)
        }
        Action::Put if outcome.inserted == Some(1) => (StatusCode::CREATED, None, &["return"]),
        Action::Put => (changed, None, &["return"]),
        Action::Update => {
            let range = Some(content_range(0, rows, counted));
            (changed, range, &["missing", "return", "max-affected"])
        }
        Action::Delete => {
            let range = Some(content_range(0, 0, counted));
            (changed, range, &["return", "max-affected"])
        }
    };
    // Relative to the API's root, as behind any gateway of PostgREST.
    let address = |query: &str| {
        let mark = if query.is_empty() { "" } else { "?" };
        format!("/{}{mark}{query}", encoded(&request.name))
    };
    let key = outcome.key.filter(|_| rows == 1);
    let is_read = plan.action == Action::Read;
    let headers = [
        (
            "content-type",
            has_content.then(|| plan.media.content_type()),
        ),
        (
            "content-profile",
            (has_content && request.shows_schema).then(|| request.schema.clone()),
        ),
        ("content-range", range),
        (
            "content-location",
            is_read.then(|| address(&plan.canonical)),
        ),
        ("location", key.map(|key| address(&filters(&key)))),
        ("preference-applied", preferences.applied(observed)),
        ("vary", Some("Accept, Prefer, Range".to_owned())),
    ];
    let mut response = Response::new(match request.method {
        // The body was not computed, so it has no length to announce.
        Method::HEAD => Body::from_stream(futures::stream::empty::<std::io::Result<Bytes>>()),
        _ => outcome.body.into(),
    });
    *response.status_mut() = status;
    response
        .headers_mut()
        .extend(headers.into_iter().filter_map(|(name, value)| {
            Some((
                HeaderName::from_static(name),
                HeaderValue::try_from(value?).ok()?,
            ))
        }));
    Ok(response)
}
