//! The dates and times that `.datetime()` makes of strings.

use std::cmp::Ordering;

use nodedb_types::datatype::table::time::{self, TIME};
use nodedb_types::datatype::table::timetz::TIMETZ;
use nodedb_types::datetime::{self, DAY_US, TimeZone};
use nodedb_types::json::{self, Json};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, text};

use super::evaluate::{Item, Outcome, Stop, error};
use crate::function::template::input::{Reading, read_standard};

#[derive(Clone, Copy)]
pub(super) struct Moment(Reading);

/// The forms of ISO 8601 that are read without a template.
fn templates() -> impl Iterator<Item = String> {
    let times = ["", "YYYY-MM-DD ", "YYYY-MM-DD\"T\""]
        .into_iter()
        .flat_map(|date| {
            let endings = [".USTZH:TZM", ".USTZH", "TZH:TZM", "TZH", ".US", ""];
            endings.map(|ending| [date, "HH24:MI:SS", ending].concat())
        });
    std::iter::once("YYYY-MM-DD".to_owned()).chain(times)
}

impl Moment {
    pub(super) fn read(item: Item<'_>, template: Option<&str>) -> Outcome<Moment> {
        let code = SqlState::InvalidJsonDatetimeArgument;
        let Item::Json(Json::String(text)) = item else {
            return error(
                code,
                "jsonpath item method .datetime() can only be applied to a string",
            );
        };
        if let Some(template) = template {
            return read_standard(text, template)?
                .map(Moment)
                .map_err(Stop::Error);
        }
        let found = templates().find_map(|template| read_standard(text, &template).ok()?.ok());
        found.map(Moment).ok_or_else(|| {
            let failure = Failure::new(
                code,
                format!("datetime format is not recognized: \"{text}\""),
            );
            Stop::Error(
                failure.with_hint(
                    "Use a datetime template argument to specify the input data format.",
                ),
            )
        })
    }

    pub(super) fn data_type(self) -> DataType {
        match (self.0.has_date, self.0.has_time, self.0.offset) {
            (true, false, _) => DataType::Date,
            (true, _, None) => DataType::Timestamp,
            (true, _, Some(_)) => DataType::TimestampTz,
            (false, _, None) => TIME,
            (false, _, Some(_)) => TIMETZ,
        }
    }

    /// Formats the date or time as it would appear in JSON. It keeps the UTC offset that it was parsed with.
    pub(super) fn to_text(self) -> Result<String> {
        let (Reading { local, offset, .. }, mut out) = (self.0, String::new());
        match self.data_type() {
            DataType::Date => datetime::format_date(datetime::date_of_timestamp(local), &mut out),
            DataType::Timestamp => json::write_value(&Value::Timestamp(local), &mut out),
            DataType::TimestampTz => {
                let zone = TimeZone::of_offset(offset.unwrap_or(0));
                out = json::moment_in(zone.moment(local)?, &zone)?;
            }
            _ => {
                text::format(&time::after_midnight(local.rem_euclid(DAY_US)), &mut out);
                offset
                    .into_iter()
                    .for_each(|seconds| datetime::format_offset(seconds, true, &mut out));
            }
        }
        Ok(out.replace('"', ""))
    }

    /// Compares two dates or times. Returns `None` if only one of them has a date. Fails with 0A000 if only one has a UTC
    /// offset and `zone` is `None`.
    pub(super) fn compare(
        self,
        other: Moment,
        zone: Option<&TimeZone>,
    ) -> Result<Option<Ordering>> {
        if self.0.has_date != other.0.has_date {
            return Ok(None);
        }
        let key = |own: Moment, other: Moment| {
            let Reading {
                local,
                has_date,
                offset,
                ..
            } = own.0;
            let offset = match (offset, other.0.offset, zone) {
                (Some(own), ..) => own,
                (None, None, _) => 0,
                // The earliest timestamps have no moment in some zones.
                (None, _, Some(zone)) if has_date => zone.offset_of_local(local).unwrap_or(0),
                (None, _, Some(zone)) => zone.fixed_offset().ok_or_else(|| {
                    Failure::unsupported(
                        "comparing time with timetz in a time zone whose offset changes",
                    )
                })?,
                (None, _, None) => {
                    let (from, to) = (
                        own.data_type().catalog_name(),
                        other.data_type().catalog_name(),
                    );
                    let message =
                        format!("cannot convert value from {from} to {to} without time zone usage");
                    return Err(Failure::new(SqlState::FeatureNotSupported, message)
                        .with_hint("Use *_tz() function for time zone support."));
                }
            };
            // Times of day with different offsets are never equal.
            Ok((
                i128::from(local) - i128::from(offset) * 1_000_000,
                if has_date { 0 } else { -offset },
            ))
        };
        Ok(Some(key(self, other)?.cmp(&key(other, self)?)))
    }
}
