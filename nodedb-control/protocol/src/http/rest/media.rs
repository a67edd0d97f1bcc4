//! The media types of responses: which one the `Accept` header asks for, and the aggregate that writes its body.

use axum::http::{HeaderMap, header};
use nodedb_sql::build::Sql;
use nodedb_sql::sql;

use super::error::{Error, Result};
use crate::http::header_list;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Media {
    Json {
        /// Whether the body is one object instead of an array.
        is_single: bool,
        strips_nulls: bool,
    },
    Csv,
    GeoJson,
    /// The value of a function, whose result is a domain with the name of this media type.
    Raw(String),
}

/// One item of an `Accept` header.
struct Accepted<'a> {
    /// In lower case.
    name: String,
    parameters: Vec<&'a str>,
    quality: f32,
}

impl Accepted<'_> {
    fn read(item: &str) -> Accepted<'_> {
        let mut parts = item.split(';').map(str::trim);
        let name = parts.next().unwrap_or_default().to_ascii_lowercase();
        let (weights, parameters): (Vec<_>, _) = parts.partition(|own| own.starts_with("q="));
        let quality = weights.first().and_then(|own| own[2..].parse().ok());
        Accepted {
            name,
            parameters,
            quality: quality.unwrap_or(1.0),
        }
    }

    fn media(&self, raw: Option<&str>) -> Option<Media> {
        let is_stripped = |own: &&str| own.eq_ignore_ascii_case("nulls=stripped");
        let json = |is_single| Media::Json {
            is_single,
            strips_nulls: self.parameters.iter().any(is_stripped),
        };
        Some(match &*self.name {
            _ if raw == Some("*/*") => Media::Raw("application/octet-stream".to_owned()),
            name if raw == Some(name) => Media::Raw(name.to_owned()),
            "*/*" | "application/json" => Media::JSON,
            "application/vnd.pgrst.array+json" | "application/vnd.pgrst.array" => json(false),
            "application/vnd.pgrst.object+json" | "application/vnd.pgrst.object" => json(true),
            "text/csv" => Media::Csv,
            "application/geo+json" => Media::GeoJson,
            _ => return None,
        })
    }
}

/// What the rows of a statement are, as far as the body depends on it.
#[derive(Clone, Copy, Default)]
pub(super) struct Shape {
    /// Whether a row stands for the value of its only column.
    pub is_scalar: bool,
    /// Whether there is always one row, as for a function that returns no set.
    pub is_single: bool,
}

impl Media {
    pub(super) const JSON: Media = Media::Json {
        is_single: false,
        strips_nulls: false,
    };

    /// Chooses the media type of a response. `raw` is one more that the resource offers. Fails with PGRST107.
    pub(super) fn choose(headers: &HeaderMap, raw: Option<&str>) -> Result<Media> {
        let items = header_list::items(headers, header::ACCEPT).filter(|own| !own.is_empty());
        let mut all: Vec<Accepted<'_>> = items.map(Accepted::read).collect();
        if all.is_empty() {
            all.push(Accepted::read("*/*"));
        }
        let wildcards = |own: &Accepted<'_>| own.name.matches('*').count();
        all.sort_by(|a, b| (b.quality.total_cmp(&a.quality)).then(wildcards(a).cmp(&wildcards(b))));
        all.iter().find_map(|own| own.media(raw)).ok_or_else(|| {
            let shown =
                |own: &Accepted<'_>| [&[&*own.name][..], &own.parameters].concat().join("; ");
            let names = all.iter().map(shown).collect::<Vec<_>>().join(", ");
            let message = format!("None of these media types are available: {names}");
            Error::new(406, "PGRST107", message)
        })
    }

    pub(super) fn is_single(&self) -> bool {
        matches!(self, Media::Json { is_single, .. } if *is_single)
    }

    pub(super) fn content_type(&self) -> String {
        let name = match self {
            Media::Json {
                is_single,
                strips_nulls,
            } => match (is_single, strips_nulls) {
                (false, false) => "application/json",
                (false, true) => "application/vnd.pgrst.array+json;nulls=stripped",
                (true, false) => "application/vnd.pgrst.object+json",
                (true, true) => "application/vnd.pgrst.object+json;nulls=stripped",
            },
            Media::Csv => "text/csv",
            Media::GeoJson => "application/geo+json",
            Media::Raw(name) if ["text/plain", "text/xml"].contains(&&**name) => name,
            Media::Raw(name) => return name.clone(),
        };
        format!("{name}; charset=utf-8")
    }

    /// The aggregate that computes the body from the rows of the relation `page`, which has these columns. Its type is
    /// `text`, or `bytea` for a raw value of that type.
    pub(super) fn body(&self, page: &Sql, columns: &[String], shape: Shape) -> Sql {
        let row = sql!("{}.*", page);
        let value = match columns {
            [only] if shape.is_scalar => sql!("{}.{}", page, Sql::name(only)),
            _ => row.clone(),
        };
        match self {
            Media::Json {
                is_single,
                strips_nulls,
            } => {
                let mut all = sql!("pg_catalog.json_agg({})", value);
                if *strips_nulls {
                    all = sql!("pg_catalog.json_strip_nulls({})", all);
                }
                if *is_single || shape.is_single {
                    sql!("COALESCE(CAST({} -> 0 AS text), 'null')", all)
                } else {
                    sql!("COALESCE(CAST({} AS text), '[]')", all)
                }
            }
            // A line is the text of a row value without its parentheses.
            Media::Csv => sql!(
                "COALESCE({} || pg_catalog.string_agg(
                    pg_catalog.left(pg_catalog.substr(CAST(ROW({}) AS text), 2), -1), {}), {})",
                Sql::string(&(columns.join(",") + "\n")),
                row,
                Sql::string("\n"),
                Sql::string("\n"),
            ),
            Media::GeoJson => sql!(
                "CAST(pg_catalog.json_build_object('type', 'FeatureCollection', 'features',
                    COALESCE(pg_catalog.json_agg(CAST(st_asgeojson({}) AS json)), '[]')) AS text)",
                row
            ),
            Media::Raw(_) => sql!("pg_catalog.string_agg({}, '')", value),
        }
    }
}
