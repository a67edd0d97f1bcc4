//! Reads a text by a template, for `to_date` and `to_timestamp`.
//!
//! Blanks around fields are skipped unless the template has `FX`. The text may end before the template does.
//! A part of the date that is missing or zero is the first of its kind: January, the first day, the year 1 BC.

use nodedb_types::datetime::{civil_from_days, days_from_civil, days_in_month};
use nodedb_types::{Failure, Result, SqlState};

use super::super::datetime::timestamp_at;
use super::{DAYS, MONTHS, Part, SECOND_US, check_template, is_separator, parts, starts_with};

/// Keywords that are read as words. All others begin with a digit.
const WORDS: &[&str] = &[
    "MONTH", "MON", "DAY", "DY", "AM", "PM", "A.M.", "P.M.", "AD", "BC", "A.D.", "B.C.",
];

/// What the text has said so far. Zero is the same as nothing.
#[derive(Default)]
struct Fields {
    year: i64,
    month: i64,
    day: i64,
    day_of_year: i64,
    weekday: i64,
    hour: i64,
    minute: i64,
    second: i64,
    second_of_day: i64,
    millis: i64,
    micros: i64,
    afternoon: i64,
    before_christ: i64,
    has_12_hours: bool,
    /// Digits of a second that are kept.
    digits: Option<i32>,
}

fn malformed(message: String) -> Failure {
    Failure::new(SqlState::DatetimeFormat, message)
}

/// Microseconds since 1970.
pub(super) fn read(text: &str, template: &str) -> Result<i64> {
    check_template(template)?;
    let parts = parts(template);
    let is_exact = starts_with(template, "FX");
    let mut fields = Fields::default();
    let mut scan = Scan { rest: text };
    // Blanks that were skipped and that no part of the template has stood for yet.
    let mut skipped = 0;
    for (at, part) in parts.iter().enumerate() {
        if scan.rest.is_empty() {
            break;
        }
        if !is_exact && (at == 0 || matches!(part, Part::Field { .. })) {
            skipped += scan.blanks();
        }
        match part {
            Part::Separator(_) if is_exact || scan.rest.starts_with(is_separator) => scan.skip(1),
            Part::Separator(_) => skipped -= 1,
            Part::Text(_) if skipped > 0 => skipped -= 1,
            Part::Text(_) => scan.skip(1),
            Part::Field {
                keyword,
                is_filled,
                ordinal,
                ..
            } => {
                let digits_follow = match parts.get(at + 1) {
                    Some(Part::Field { keyword, .. }) => !WORDS.contains(keyword),
                    Some(Part::Text(text)) => text.starts_with(|c: char| c.is_ascii_digit()),
                    Some(Part::Separator(_)) | None => false,
                };
                let is_fixed = digits_follow && *is_filled && ordinal.is_none();
                fields.read(keyword, is_fixed, &mut scan)?;
                scan.skip(ordinal.map_or(0, str::len));
                skipped = if is_exact { 0 } else { scan.blanks() };
            }
        }
    }
    fields.timestamp(text)
}

struct Scan<'t> {
    rest: &'t str,
}

impl Scan<'_> {
    fn skip(&mut self, characters: usize) {
        let mut chars = self.rest.chars();
        chars.by_ref().take(characters).for_each(drop);
        self.rest = chars.as_str();
    }

    /// Skips blanks and returns their number.
    fn blanks(&mut self) -> i64 {
        let before = self.rest.len();
        self.rest = self.rest.trim_ascii_start();
        (before - self.rest.len()) as i64
    }

    /// An integer and the characters that it takes: exactly `width` if `is_fixed`.
    fn number(&mut self, keyword: &str, width: usize, is_fixed: bool) -> Result<(i64, usize)> {
        self.blanks();
        let sign = usize::from(self.rest.starts_with(['+', '-']));
        let digits = self.rest[sign..].bytes().take_while(u8::is_ascii_digit);
        let length = sign + digits.count();
        if length == sign || is_fixed && length < width {
            let shown: String = self.rest.chars().take(width).collect();
            return Err(malformed(format!(
                "invalid value \"{shown}\" for \"{keyword}\""
            )));
        }
        let (number, rest) = self.rest.split_at(if is_fixed { width } else { length });
        self.rest = rest;
        let value = number.parse::<i32>().map_err(|_| {
            let message = format!("value for \"{keyword}\" in source string is out of range");
            Failure::new(SqlState::DatetimeOverflow, message)
        })?;
        Ok((value.into(), number.len()))
    }

    /// The position, from 0, of the word that the text goes on with.
    fn word(&mut self, keyword: &str, words: &[&str]) -> Result<i64> {
        let Some(at) = words.iter().position(|word| starts_with(self.rest, word)) else {
            let shown = self.rest.split_whitespace().next().unwrap_or_default();
            let failure = malformed(format!("invalid value \"{shown}\" for \"{keyword}\""));
            return Err(failure.with_detail(
                "The given value did not match any of the allowed values for this field.",
            ));
        };
        self.rest = &self.rest[words[at].len()..];
        Ok(at as i64)
    }
}

impl Fields {
    fn read(&mut self, keyword: &str, is_fixed: bool, scan: &mut Scan<'_>) -> Result<()> {
        let mut number = |width| scan.number(keyword, width, is_fixed);
        // Digits behind the point, in units of the last of `places`.
        let fraction = |(value, length): (i64, usize), places: usize| {
            value * 10i64.pow(places.saturating_sub(length) as u32)
        };
        self.has_12_hours |= matches!(keyword, "HH" | "HH12" | "AM" | "PM" | "A.M." | "P.M.");
        let (field, value) = match keyword {
            "YYYY" => (&mut self.year, number(4)?.0),
            // A short year is the one nearest to 2020.
            "YYY" | "YY" | "Y" => match number(keyword.len())? {
                (year @ (..70 | 100..520), ..4) => (&mut self.year, year + 2000),
                (year @ 70..100, ..4) => (&mut self.year, year + 1900),
                (year, ..4) => (&mut self.year, year + 1000),
                (year, _) => (&mut self.year, year),
            },
            "MM" => (&mut self.month, number(2)?.0),
            "DD" => (&mut self.day, number(2)?.0),
            "DDD" => (&mut self.day_of_year, number(3)?.0),
            "HH24" | "HH12" | "HH" => (&mut self.hour, number(2)?.0),
            "MI" => (&mut self.minute, number(2)?.0),
            "SS" => (&mut self.second, number(2)?.0),
            "SSSS" | "SSSSS" => (&mut self.second_of_day, number(keyword.len())?.0),
            "MS" => (&mut self.millis, fraction(number(3)?, 3)),
            "US" => (&mut self.micros, fraction(number(6)?, 6)),
            "FF1" | "FF2" | "FF3" | "FF4" | "FF5" | "FF6" => {
                let digits = keyword.as_bytes()[2] - b'0';
                self.digits = Some(digits.into());
                (&mut self.micros, fraction(number(digits.into())?, 6))
            }
            "MONTH" => (&mut self.month, scan.word(keyword, &MONTHS)? + 1),
            "MON" => {
                let short = MONTHS.map(|month| &month[..3]);
                (&mut self.month, scan.word(keyword, &short)? + 1)
            }
            "DAY" => (&mut self.weekday, scan.word(keyword, &DAYS)? + 1),
            "DY" => {
                let short = DAYS.map(|day| &day[..3]);
                (&mut self.weekday, scan.word(keyword, &short)? + 1)
            }
            "AM" | "PM" => (&mut self.afternoon, scan.word(keyword, &["AM", "PM"])?),
            "A.M." | "P.M." => (&mut self.afternoon, scan.word(keyword, &["A.M.", "P.M."])?),
            "AD" | "BC" => (&mut self.before_christ, scan.word(keyword, &["AD", "BC"])?),
            "A.D." | "B.C." => {
                let eras = ["A.D.", "B.C."];
                (&mut self.before_christ, scan.word(keyword, &eras)?)
            }
            other => {
                return Err(Failure::unsupported(format!(
                    "the keyword {other} in an input template"
                )));
            }
        };
        if *field != 0 && *field != value {
            return Err(malformed(format!(
                "conflicting values for \"{keyword}\" field in formatting string"
            )));
        }
        *field = value;
        Ok(())
    }

    fn timestamp(&self, text: &str) -> Result<i64> {
        let or = |value: i64, otherwise: i64| if value == 0 { otherwise } else { value };
        let mut hour = or(self.hour, self.second_of_day / 3600);
        let minute = or(self.minute, self.second_of_day / 60 % 60);
        let second = or(self.second, self.second_of_day % 60);
        let micros = self.millis * 1000 + self.micros;
        if self.has_12_hours {
            if !(1..=12).contains(&hour) {
                let message = format!("hour \"{hour}\" is invalid for the 12-hour clock");
                return Err(malformed(message)
                    .with_hint("Use the 24-hour clock, or give an hour between 1 and 12."));
            }
            hour = hour % 12 + 12 * self.afternoon;
        }
        let bounds = [(hour, 24), (minute, 60), (second, 60), (micros, SECOND_US)];
        let is_time = bounds.iter().all(|(value, end)| (0..*end).contains(value));
        let days = self.days()?.filter(|_| is_time).ok_or_else(|| {
            let message = format!("date/time field value out of range: \"{text}\"");
            Failure::new(SqlState::DatetimeOverflow, message)
        })?;
        let step = 10i64.pow(6 - self.digits.unwrap_or(6).clamp(0, 6) as u32);
        let micros = (micros + step / 2) / step * step;
        timestamp_at(
            days,
            ((hour * 60 + minute) * 60 + second) * SECOND_US + micros,
        )
    }

    /// Days since 1970, if there is such a date.
    fn days(&self) -> Result<Option<i64>> {
        let year = self.year * (1 - 2 * self.before_christ);
        // There is no year 0.
        let year = year + i64::from(year < 0);
        let (Ok(mut month), Ok(mut day)) = (u32::try_from(self.month), u32::try_from(self.day))
        else {
            return Ok(None);
        };
        if self.day_of_year != 0 {
            if self.year == 0 {
                let message = "cannot calculate day of year without year information";
                return Err(malformed(message.to_owned()));
            }
            let date = civil_from_days(days_from_civil(year, 1, 1) + self.day_of_year - 1);
            if date.0 != year {
                return Ok(None);
            }
            month = if month > 1 { month } else { date.1 };
            day = if day > 1 { day } else { date.2 };
        }
        let (month, day) = (month.max(1), day.max(1));
        let exists = month <= 12 && day <= days_in_month(year, month);
        Ok(exists.then(|| days_from_civil(year, month, day)))
    }
}
