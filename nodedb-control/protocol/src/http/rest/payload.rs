//! The body of a write or of a call. JSON, CSV and forms all become JSON objects, which stay text until the statement
//! gives their members a type.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use nodedb_services::json_text;
use nodedb_types::budget;
use nodedb_types::limits::MESSAGE_BYTES_MAX;
use serde_json::{Map, Value as Json};

use super::error::{Error, Result};
use super::request::Request;
use crate::http::{received, url};

pub(super) const JSON: &str = "application/json";
pub(super) const FORM: &str = "application/x-www-form-urlencoded";

/// The memory of one member or row while the body is split, beside its text.
const PART_BYTES: usize = 96;

/// The members of an object, each as JSON text. Of equal keys the last one counts.
pub(super) type Members<'a> = BTreeMap<String, &'a str>;

pub(super) struct Payload<'a> {
    /// The JSON text of each object.
    pub rows: Vec<Cow<'a, str>>,
    /// The keys that count: those of the parameter `columns`, or else those that all rows have.
    pub keys: BTreeSet<String>,
    /// Whether some row lacks one of the keys.
    pub has_gaps: bool,
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new(400, "PGRST102", message)
}

fn invalid_json() -> Error {
    invalid("Empty or invalid json")
}

fn different_keys() -> Error {
    invalid("All object keys must match")
}

/// The media type of a request's body, which is JSON unless it says otherwise.
pub(super) fn media_type(request: &Request) -> String {
    let declared = Some(received::media_type(&request.headers));
    (declared.filter(|own| !own.is_empty())).unwrap_or_else(|| JSON.to_owned())
}

pub(super) fn text(request: &Request) -> Result<&str> {
    std::str::from_utf8(&request.body).map_err(|_| match &*media_type(request) {
        JSON => invalid_json(),
        _ => invalid("The body is not valid UTF-8"),
    })
}

/// Counts the memory that the parts of a body can take, before it is split. A part is far larger than its text.
pub(super) fn reserve(request: &Request, media_type: &str) {
    let separator = if media_type == FORM { b'&' } else { b',' };
    let parts = memchr::memchr_iter(separator, &request.body).count();
    budget::reserve(2 * request.body.len() + parts * PART_BYTES);
}

pub(super) fn members(row: &str) -> Result<Members<'_>> {
    budget::scan(row.len());
    let members = json_text::members(row).map_err(|_| different_keys())?;
    Ok(members.into_iter().collect())
}

fn json_rows(text: &str) -> Result<Vec<Cow<'_, str>>> {
    let json = json_text::validated(text).map_err(|_| invalid_json())?;
    Ok(match json.as_bytes().first() {
        Some(b'{') => vec![json.into()],
        // Any other value counts as an empty array.
        _ => (json_text::elements(json).into_iter().flatten())
            .map(Cow::from)
            .collect(),
    })
}

/// The first line has the keys. The field `NULL` stands for no value.
fn csv_rows(text: &str) -> Result<Vec<Cow<'_, str>>> {
    let malformed = |_| invalid("All lines must have same number of fields");
    let mut reader = csv::Reader::from_reader(text.as_bytes());
    let keys = reader.headers().map_err(malformed)?.clone();
    if keys.is_empty() {
        return Err(invalid("parse error (not enough input) at \"\""));
    }
    let (mut rows, mut bytes) = (Vec::new(), 0);
    for record in reader.records() {
        let record = record.map_err(malformed)?;
        let member = |(key, field): (&str, &str)| {
            (key.to_owned(), (field != "NULL").then_some(field).into())
        };
        let row = Json::from(keys.iter().zip(&record).map(member).collect::<Map<_, _>>());
        let row = row.to_string();
        budget::scan(row.len());
        // Each row repeats the keys.
        bytes += row.len() + size_of::<String>();
        if bytes > MESSAGE_BYTES_MAX {
            let message = format!("the rows take more than {MESSAGE_BYTES_MAX} bytes as JSON");
            return Err(Error::too_large(message));
        }
        rows.push(row.into());
    }
    Ok(rows)
}

impl<'a> Payload<'a> {
    /// Reads the body of a request. `columns` is its parameter of that name. Fails with PGRST102.
    pub(super) fn read(request: &'a Request, columns: Option<&[String]>) -> Result<Payload<'a>> {
        let kind = media_type(request);
        reserve(request, &kind);
        let rows = match &*kind {
            JSON if request.is_call && request.body.is_empty() => Vec::new(),
            JSON => json_rows(text(request)?)?,
            "text/csv" => csv_rows(text(request)?)?,
            FORM => {
                let pairs = url::parameters(text(request)?)?.into_iter();
                let row = pairs.map(|(key, value)| (key, Json::from(value)));
                vec![Json::from(row.collect::<Map<_, _>>()).to_string().into()]
            }
            other => return Err(invalid(format!("Content-Type not acceptable: {other}"))),
        };
        let keys: BTreeSet<String> = match (columns, rows.first()) {
            (Some(columns), _) => columns.iter().cloned().collect(),
            (None, Some(first)) => members(first)?.into_keys().collect(),
            (None, None) => BTreeSet::new(),
        };
        let mut has_gaps = false;
        for row in budget::ticking(&rows) {
            let members = members(row)?;
            if columns.is_none() && !members.keys().eq(&keys) {
                return Err(different_keys());
            }
            has_gaps = has_gaps || !keys.iter().all(|key| members.contains_key(key));
        }
        Ok(Payload {
            rows,
            keys,
            has_gaps,
        })
    }

    /// The members of the first row. There are none if there is no row.
    pub(super) fn first(&self) -> Result<Members<'_>> {
        members(self.rows.first().map_or("{}", |row| row))
    }

    /// All rows as one JSON array.
    pub(super) fn array(&self) -> String {
        ["[", &self.rows.join(","), "]"].concat()
    }
}
