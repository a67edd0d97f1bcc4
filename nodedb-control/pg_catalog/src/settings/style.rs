//! The settings that say how text is written and read: the time zone, formats, and the client's encoding.

use std::borrow::Cow;

use nodedb_expr::text_search::TextSettings;
use nodedb_types::datetime::{DateStyle, IntervalStyle, TimeZone};
use nodedb_types::text::encoding::Encoding;

use super::{Checked, Refusal, Settings, known};

/// Farthest offset that is given as a number.
const ZONE_HOURS_MAX: f64 = 167.0;

fn date_style(value: &str) -> Option<DateStyle> {
    DateStyle::default().changed(value, DateStyle::default())
}

pub(super) const STORED_DEFINITIONS: &str = "stored_definitions";

impl Settings {
    /// Whether both have the same time zone, formats and options of text search.
    pub fn computes_like(&self, other: &Settings) -> bool {
        self.style == other.style && self.text == other.text
    }

    /// Takes the time zone, the formats and the options of text search from `other`. The client is not told, so the caller
    /// must undo this before the statement ends.
    pub fn compute_like(&mut self, other: &Settings) {
        let names = [
            "bytea_output",
            "DateStyle",
            "extra_float_digits",
            "IntervalStyle",
            "TimeZone",
            TextSettings::CONFIGURATION,
        ];
        let reported = self.reported.len();
        for definition in names.into_iter().chain(TextSettings::THRESHOLDS).map(known) {
            let value = other.value(definition);
            if self.value(definition) != value {
                self.store(definition, value);
            }
        }
        self.reported.truncate(reported);
    }

    /// Whether `stored_definitions` is on. The catalog then shows definitions as they are stored.
    pub fn shows_stored_definitions(&self) -> bool {
        let value = self.values.get(STORED_DEFINITIONS);
        value.is_some_and(|value| value == "on")
    }

    /// Completes a partial `DateStyle` value with the part of the current setting that it leaves unchanged. Returns the
    /// values of all other settings as they are.
    pub(super) fn completed<'v>(&self, name: &str, value: &'v str) -> Cow<'v, str> {
        if name != "DateStyle" {
            return value.into();
        }
        let initial = self
            .initial
            .get("datestyle")
            .and_then(|own| date_style(own));
        let changed = self
            .style
            .formats
            .dates
            .changed(value, initial.unwrap_or_default());
        changed.map_or(value.into(), |style| style.name().into())
    }

    /// Applies a validated setting to the session's output formats, time zone or client encoding.
    pub(super) fn note_style(&mut self, name: &str, value: &str) {
        let formats = &mut self.style.formats;
        match name {
            "bytea_output" => formats.escapes_bytes = value == "escape",
            "client_encoding" => self.encoding = Encoding::from_name(value).unwrap_or_default(),
            "DateStyle" => formats.dates = date_style(value).unwrap_or_default(),
            "extra_float_digits" => formats.float_digits = value.parse().ok().filter(|n| *n <= 0),
            "IntervalStyle" => formats.intervals = IntervalStyle::named(value).unwrap_or_default(),
            "TimeZone" => self.style.zone = TimeZone::named(value).unwrap_or_default(),
            _ => {}
        }
    }
}

pub(super) fn encoding(value: &str) -> Checked {
    match Encoding::from_name(value) {
        Some(encoding) => Ok(encoding.name().to_owned()),
        None if Encoding::is_unsupported(value) => Err(Refusal::Unsupported),
        None => Err(Refusal::Invalid),
    }
}

pub(super) fn dates(value: &str) -> Checked {
    date_style(value)
        .map(DateStyle::name)
        .ok_or(Refusal::Invalid)
}

pub(super) fn intervals(value: &str) -> Checked {
    let style = IntervalStyle::named(value).ok_or(Refusal::Invalid)?;
    Ok(style.name().to_owned())
}

/// Validates a time zone setting: a number of hours east of UTC, or a name that [`TimeZone::named`] knows.
pub(super) fn time_zone(value: &str) -> Checked {
    let zone = match value.trim().parse::<f64>() {
        Ok(hours) if hours.abs() <= ZONE_HOURS_MAX => {
            Some(TimeZone::of_offset((hours * 3600.0) as i32))
        }
        Ok(_) => None,
        Err(_) => TimeZone::named(value),
    };
    zone.map(|zone| zone.name().to_owned())
        .ok_or(Refusal::Invalid)
}
