//! Errors in PostgREST's form: a status, and an object with `code`, `details`, `hint` and `message`.

use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use hyper::ext::ReasonPhrase;
use nodedb_types::{Failure, SqlState, untrusted_json};
use serde_json::{Value as Json, json};

use super::custom;
use super::media::Media;

pub(super) type Result<T> = std::result::Result<T, Error>;

#[derive(Debug)]
pub(super) struct Error(Box<Parts>);

#[derive(Debug)]
struct Parts {
    status: u16,
    reason: Option<ReasonPhrase>,
    code: String,
    message: String,
    details: Json,
    hint: Option<String>,
    headers: Vec<(HeaderName, HeaderValue)>,
}

/// The statuses of SQLSTATEs and of their classes. The first prefix that fits counts, and all other errors have 400.
#[rustfmt::skip]
const STATUSES: &[(&str, u16)] = &[
    ("08", 503), ("09", 500), ("0L", 403), ("0P", 403), ("21000", 500), ("23503", 409), ("23505", 409), ("25006", 405),
    ("25", 500), ("28", 403), ("2D", 500), ("38", 500), ("39", 500), ("3B", 500), ("40", 500), ("42501", 403),
    ("42883", 404), ("42P01", 404), ("42P17", 500), ("53400", 500), ("53N01", 429), ("53", 503), ("54", 500), ("55", 500),
    ("57P01", 503), ("57P03", 503), ("57", 500), ("58", 500), ("F0", 500), ("HV", 500), ("P0001", 400), ("P0", 500),
    ("XX", 500),
];

/// Whether a number can be the status of a final response.
pub(super) fn is_status(number: &u16) -> bool {
    (200..1000).contains(number)
}

fn status_of(sqlstate: &str) -> u16 {
    if let Some(chosen) = sqlstate.strip_prefix("PT") {
        return chosen.parse().ok().filter(is_status).unwrap_or(500);
    }
    let found = STATUSES.iter().find(|row| sqlstate.starts_with(row.0));
    found.map_or(400, |row| row.1)
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        let sqlstate = failure.sqlstate();
        if sqlstate == "PGRST" {
            return raised(&failure).unwrap_or_else(|error| error);
        }
        let mut error = Error::new(status_of(sqlstate), sqlstate, failure.message());
        error.0.details = failure.detail().into();
        error.with_hint(failure.hint().map(str::to_owned))
    }
}

/// The error that a function describes with `RAISE SQLSTATE 'PGRST'`. Fails with PGRST121 if the description is malformed.
fn raised(failure: &Failure) -> Result<Error> {
    let malformed = |details: String, hint: &str| {
        let message = "Could not parse JSON in the \"RAISE SQLSTATE 'PGRST'\" error";
        let error = Error::new(500, "PGRST121", message);
        error.with_details(details).with_hint(hint.to_owned())
    };
    let body = untrusted_json::parse(failure.message()).unwrap_or_default();
    let (Some(code), Some(message)) = (body["code"].as_str(), body["message"].as_str()) else {
        return Err(malformed(
            format!("Invalid JSON value for MESSAGE: '{}'", failure.message()),
            "MESSAGE must be a JSON object with obligatory keys: 'code', 'message' and optional keys: 'details', 'hint'.",
        ));
    };
    let hint = "DETAIL must be a JSON object with obligatory keys: 'status', 'headers' and optional key: 'status_text'.";
    let Some(detail) = failure.detail() else {
        let details = "DETAIL is missing in the RAISE statement".to_owned();
        return Err(malformed(details, hint));
    };
    let head = untrusted_json::parse(detail).unwrap_or_default();
    let status = head["status"].as_u64().and_then(|own| own.try_into().ok());
    let (Some(status), Some(headers)) =
        (status.filter(is_status), custom::headers(&head["headers"]))
    else {
        let details = format!("Invalid JSON value for DETAIL: '{detail}'");
        return Err(malformed(details, hint));
    };
    let mut error = Error::new(status, code, message);
    let reason = head["status_text"].as_str().map(str::as_bytes);
    error.0.reason = reason.and_then(|own| own.try_into().ok());
    error.0.headers = headers;
    error.0.details = body["details"].as_str().into();
    Ok(error.with_hint(body["hint"].as_str().map(str::to_owned)))
}

impl Error {
    pub(super) fn new(status: u16, code: &str, message: impl Into<String>) -> Error {
        Error(Box::new(Parts {
            status,
            reason: None,
            code: code.to_owned(),
            message: message.into(),
            details: Json::Null,
            hint: None,
            headers: Vec::new(),
        }))
    }

    /// The error for a request that exceeds a limit. Its class has the status 500, but sending it again cannot help.
    pub(super) fn too_large(message: impl Into<String>) -> Error {
        Error::new(413, SqlState::ProgramLimitExceeded.code(), message)
    }

    pub(super) fn with_details(mut self, details: impl Into<Json>) -> Error {
        self.0.details = details.into();
        self
    }

    pub(super) fn with_hint(mut self, hint: impl Into<Option<String>>) -> Error {
        self.0.hint = hint.into();
        self
    }

    pub(super) fn with_status(mut self, status: u16) -> Error {
        self.0.status = status;
        self
    }

    /// Adds a header, unless the value cannot be sent.
    pub(super) fn with_header(mut self, name: HeaderName, value: &str) -> Error {
        let value = HeaderValue::try_from(value).ok();
        self.0.headers.extend(value.map(|value| (name, value)));
        self
    }

    /// The error as the anonymous role gets it. It is asked to log in where others are forbidden.
    pub(super) fn for_anonymous(self) -> Error {
        if self.0.status == 403 && self.0.code == SqlState::InsufficientPrivilege.code() {
            self.with_status(401)
        } else {
            self
        }
    }

    pub(super) fn json(&self) -> Json {
        let own = &self.0;
        json!({"code": own.code, "details": own.details, "hint": own.hint, "message": own.message})
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let body = self.json().to_string();
        let proxy_status = format!("PostgREST; error={}", self.0.code);
        let name = HeaderName::from_static("proxy-status");
        // A range beyond the last row counts as a result, which PostgREST does not mark.
        let is_result = self
            .0
            .headers
            .iter()
            .any(|own| own.0 == header::CONTENT_RANGE);
        let own = if is_result {
            self.0
        } else {
            self.with_header(name, &proxy_status).0
        };
        let status = StatusCode::from_u16(own.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let kind = [(header::CONTENT_TYPE, Media::JSON.content_type())];
        let mut response = (status, kind, body).into_response();
        let required = match status {
            StatusCode::UNAUTHORIZED => Some((header::WWW_AUTHENTICATE, "Bearer")),
            StatusCode::TOO_MANY_REQUESTS => Some((header::RETRY_AFTER, "1")),
            _ => None,
        };
        let required = required.map(|(name, value)| (name, HeaderValue::from_static(value)));
        response.headers_mut().extend(required);
        custom::replace(response.headers_mut(), own.headers);
        if let Some(reason) = own.reason {
            response.extensions_mut().insert(reason);
        }
        response
    }
}
