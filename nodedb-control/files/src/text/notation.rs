//! How a file writes NULL and dates, where that differs from SQL.

use std::borrow::Cow;

use nodedb_types::{DataType, Failure, Result, SqlState};

use super::shape::Shape;

const NULL_MARKERS_MAX: usize = 32;
/// What stands between the elements of an array or the bounds of a range.
const DELIMITERS: [char; 9] = ['{', '}', '[', ']', '(', ')', ',', '"', '\\'];

/// The notation of a text file. By default only an empty field is NULL, and dates are read as SQL reads them.
#[derive(Clone, Default)]
pub struct Notation {
    null_markers: Vec<String>,
    dates: Option<DateFormat>,
}

#[derive(Clone, Copy)]
struct DateFormat {
    separator: char,
    /// The positions of the year, the month and the day.
    places: [usize; 3],
}

impl DateFormat {
    fn parse(format: &str) -> Option<DateFormat> {
        let separator = format.chars().find(|c| matches!(c, '/' | '.' | '-'))?;
        let parts = Vec::from_iter(format.split(separator));
        let place = |name| {
            parts
                .iter()
                .position(|part| part.eq_ignore_ascii_case(name))
        };
        let places = [place("YYYY")?, place("MM")?, place("DD")?];
        (parts.len() == 3).then_some(DateFormat { separator, places })
    }

    /// Rewrites a date in ISO 8601, and keeps a time that follows it. The numbers are not checked against the calendar.
    fn rewrite(self, text: &str) -> Option<String> {
        let (date, time) = text.split_at(text.find([' ', 'T']).unwrap_or(text.len()));
        let parts: [&str; 3] = Vec::from_iter(date.splitn(3, self.separator))
            .try_into()
            .ok()?;
        let [year, month, day] = self.places.map(|at| parts[at]);
        let is_number = |part: &&str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
        (parts.iter().all(is_number) && year.len() == 4 && month.len() <= 2 && day.len() <= 2)
            .then(|| format!("{year}-{month:0>2}-{day:0>2}{time}"))
    }
}

impl Notation {
    /// Creates a notation. `null_markers` are the unquoted fields of CSV that mean NULL. `date_format` is a pattern such as
    /// `DD/MM/YYYY`. Fails with 22023 if either is not valid.
    pub fn new(null_markers: Vec<String>, date_format: Option<&str>) -> Result<Notation> {
        let invalid = |message: String| Failure::new(SqlState::InvalidParameterValue, message);
        if null_markers.len() > NULL_MARKERS_MAX {
            return Err(invalid(format!(
                "a file can have at most {NULL_MARKERS_MAX} markers for NULL"
            )));
        }
        let dates = date_format.map(|format| {
            DateFormat::parse(format).ok_or_else(|| {
                invalid(format!("invalid date format \"{format}\"")).with_hint(
                    "Write DD, MM and YYYY in any order, separated by slashes, dots or hyphens.",
                )
            })
        });
        Ok(Notation {
            null_markers,
            dates: dates.transpose()?,
        })
    }

    /// Whether there is neither a marker for NULL nor a date format.
    pub fn is_default(&self) -> bool {
        self.null_markers.is_empty() && self.dates.is_none()
    }

    pub(super) fn is_null(&self, field: &[u8]) -> bool {
        self.null_markers
            .iter()
            .any(|marker| marker.as_bytes() == field)
    }

    /// Returns a value in ISO 8601 if it has the date format, and otherwise unchanged.
    pub(super) fn in_iso<'a>(&self, text: &'a str) -> Cow<'a, str> {
        let rewritten = self.dates.and_then(|format| format.rewrite(text));
        rewritten.map_or(Cow::Borrowed(text), Cow::Owned)
    }

    /// Converts a value of the file to the input text of a column's type. With a date format, a date must have that format
    /// or begin with its year. Any other fails with 22007, because SQL might take its day for the month.
    /// In a composite value, a date that has the format fails with 0A000.
    pub fn input<'a>(
        &self,
        text: Cow<'a, str>,
        to: &DataType,
        shape: &Shape,
    ) -> Result<Cow<'a, str>> {
        if self.dates.is_some() && !matches!(shape, Shape::Plain(_)) {
            shape.check_with(&text, &|field: &str, of: &DataType| {
                self.check_field(field, of)
            })?;
        }
        self.with_iso_dates(text, to)
    }

    /// Fails unless the dates in a field of a composite value are in ISO 8601. An empty field is NULL.
    fn check_field(&self, field: &str, of: &DataType) -> Result<()> {
        if field.is_empty() || self.with_iso_dates(field.into(), of)? == field {
            return Ok(());
        }
        Err(
            Failure::unsupported("a date format inside a composite value")
                .with_hint("Write these dates as YYYY-MM-DD."),
        )
    }

    fn with_iso_dates<'a>(&self, text: Cow<'a, str>, to: &DataType) -> Result<Cow<'a, str>> {
        use DataType::{Date, Timestamp, TimestampTz};
        let single = || {
            let element = to.element_or_self();
            super::exact::bound_of(&element).unwrap_or(element)
        };
        let has_date =
            |_: &DateFormat| matches!(single().unrounded(), Date | Timestamp | TimestampTz);
        let Some(format) = self.dates.filter(has_date) else {
            return Ok(text);
        };
        if single() != *to {
            let mut whole = String::new();
            for piece in text.split_inclusive(DELIMITERS) {
                let value = piece.trim_end_matches(DELIMITERS);
                if value.contains(|c: char| c.is_ascii_digit()) {
                    whole.push_str(&self.with_iso_dates(value.trim().into(), &Date)?);
                } else {
                    whole.push_str(value);
                }
                whole.push_str(&piece[value.len()..]);
            }
            return Ok(whole.into());
        }
        match format.rewrite(text.trim()) {
            Some(rewritten) => Ok(rewritten.into()),
            None if super::infer::after_date(&text).is_some() => Ok(text),
            None => {
                let message = format!("\"{text:.60}\" does not have the date format");
                Err(Failure::new(SqlState::DatetimeFormat, message))
            }
        }
    }
}
