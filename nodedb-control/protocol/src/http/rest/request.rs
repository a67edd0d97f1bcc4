//! A request as it has arrived, and what its method, its path and its headers say.

use axum::body::Bytes;
use axum::http::{HeaderMap, Method, header};

use super::error::{Error, Result};
use super::prefer::Preferences;
use super::query::{negative_limit, unsatisfiable};
use super::syntax::Range;

pub(super) struct Request {
    pub method: Method,
    /// The name of the table, view or function.
    pub name: String,
    pub is_call: bool,
    pub schema: String,
    /// Whether the response names the schema in `Content-Profile`.
    pub shows_schema: bool,
    pub query: String,
    pub headers: HeaderMap,
    pub preferences: Preferences,
    pub body: Bytes,
}

/// Chooses the schema by the request's profile header, and says whether the response names it. Fails with PGRST106.
pub(super) fn schema(
    exposed: &[String],
    method: &Method,
    headers: &HeaderMap,
) -> Result<(String, bool)> {
    let name = if method.is_safe() {
        "accept-profile"
    } else {
        "content-profile"
    };
    let Some(profile) = headers.get(name) else {
        let first = exposed.first().cloned().unwrap_or_default();
        return Ok((first, exposed.len() > 1));
    };
    let profile = String::from_utf8_lossy(profile.as_bytes()).into_owned();
    if exposed.contains(&profile) {
        return Ok((profile, true));
    }
    let hint = format!(
        "Only the following schemas are exposed: {}",
        exposed.join(", ")
    );
    Err(Error::new(406, "PGRST106", format!("Invalid schema: {profile}")).with_hint(hint))
}

impl Request {
    /// The path below the API's root.
    pub(super) fn path(&self) -> String {
        let folder = if self.is_call { "/rpc/" } else { "/" };
        [folder, &self.name].concat()
    }

    /// The first and the last row that the `Range` header of a `GET` asks for.
    fn range_header(&self) -> Option<(i64, Option<i64>)> {
        let range = self.headers.get(header::RANGE);
        let range = range.filter(|_| self.method == Method::GET)?;
        let (first, last) = range.to_str().ok()?.split_once('-')?;
        let number = |text: &str| {
            let is_plain = text.bytes().all(|own| own.is_ascii_digit());
            text.parse::<i64>().ok().filter(|_| is_plain)
        };
        let last = if last.is_empty() {
            None
        } else {
            Some(number(last)?)
        };
        Some((number(first)?, last))
    }

    /// Narrows the range of the query string to that of the `Range` header. Fails with PGRST103 if they share no row.
    pub(super) fn narrow(&self, range: Range) -> Result<Range> {
        let Some((first, last)) = self.range_header().filter(|_| range.limit != Some(0)) else {
            return Ok(range);
        };
        if last.is_some_and(|last| last < first) {
            return Err(unsatisfiable(
                "The lower boundary must be lower than or equal to the upper boundary in the Range header.",
            ));
        }
        let offset = range.offset.max(first);
        let ends = [
            range.limit.map(|limit| range.offset.saturating_add(limit)),
            last.map(|last| last.saturating_add(1)),
        ];
        match ends.into_iter().flatten().min().map(|end| end - offset) {
            Some(..=0) => Err(negative_limit()),
            limit => Ok(Range { offset, limit }),
        }
    }
}
