//! Reads a text by a template, for `to_date` and `to_timestamp`.
//!
//! Blanks around fields are skipped unless the template has `FX`. The text may end before the template does.
//! A part of the date that is missing or zero is the first of its kind: January, the first day, the year 1 BC.

use nodedb_types::datetime::{TimeZone, civil_from_days, days_from_civil, days_in_month};
use nodedb_types::{Failure, Result, SqlState, Value};

use super::super::datetime::{JULIAN_DAY_OF_1970, timestamp_at};
use super::{
    DAYS, MONTHS, Part, ROMAN_MONTHS, SECOND_US, check_template, is_separator, parts, starts_with,
};

/// Keywords that are read as words. All others begin with a digit.
const WORDS: &[&str] = &[
    "MONTH", "MON", "DAY", "DY", "AM", "PM", "A.M.", "P.M.", "AD", "BC", "A.D.", "B.C.", "RM",
    "TZH",
];
/// Keywords of the two calendars, which cannot be mixed.
const GREGORIAN: &[&str] = &[
    "Y,YYY", "YYYY", "YYY", "YY", "Y", "MONTH", "MON", "MM", "RM", "DDD", "DD", "D", "WW", "W",
];
const ISO: &[&str] = &["IYYY", "IYY", "IY", "I", "IDDD", "ID", "IW"];
/// Keywords of a time of day. The others but those of the zone belong to the date.
const TIME: &[&str] = &[
    "HH", "MI", "SS", "MS", "US", "FF", "AM", "PM", "A.M.", "P.M.",
];

/// The date and time that were parsed from a text with a template.
#[derive(Clone, Copy)]
pub(in crate::function) struct Reading {
    /// The date and time parsed with a format string, as in `to_timestamp`, in microseconds since 1970. It is the
    /// wall-clock time as written, with no UTC offset applied.
    pub local: i64,
    /// The UTC offset written in the parsed text, in seconds east of UTC. `None` if the text has no offset.
    pub offset: Option<i32>,
    /// Whether the format string that was used for parsing has date fields, such as `YYYY` or `DD`.
    pub has_date: bool,
    pub has_time: bool,
}

impl Reading {
    /// Converts the parsed time to a `timestamptz`. Uses `zone` if the text had no UTC offset.
    pub(super) fn moment(self, zone: &TimeZone) -> Result<Value> {
        let own = self.offset.map(TimeZone::of_offset);
        own.as_ref()
            .unwrap_or(zone)
            .moment(self.local)
            .map(Value::TimestampTz)
    }
}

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
    century: i64,
    week: i64,
    week_of_month: i64,
    julian_day: i64,
    quarter: i64,
    zone: Offset,
    seen: Seen,
}

#[derive(Default)]
struct Offset {
    hours: i64,
    minutes: i64,
    /// 1 or -1 if there is an offset.
    sign: i64,
}

/// What the template has said so far.
#[derive(Default)]
struct Seen {
    /// Whether the keywords so far are those of ISO 8601 weeks.
    is_iso: Option<bool>,
    has_short_year: bool,
    has_date: bool,
    has_time: bool,
    has_12_hours: bool,
    /// Digits of a second that are kept.
    digits: Option<i32>,
}

fn malformed(message: String) -> Failure {
    Failure::new(SqlState::DatetimeFormat, message)
}

pub(super) fn read(text: &str, template: &str) -> Result<Reading> {
    check_template(template)?;
    read_parts(text, &parts(template), starts_with(template, "FX"), false)
}

/// Parses a text by the strict rules of the SQL standard: it must match the whole template, with nothing left over. The
/// outer error means an invalid template, the inner one an invalid text.
pub(in crate::function) fn read_standard(text: &str, template: &str) -> Result<Result<Reading>> {
    check_template(template)?;
    let parts = parts(template);
    for part in &parts {
        match part {
            Part::Separator(c) if !"-./,':; ".contains(*c) => {
                return Err(malformed(format!(
                    "invalid datetime format separator: \"{c}\""
                )));
            }
            Part::Text(text) if !template.contains('"') => {
                return Err(malformed(format!(
                    "invalid datetime format separator: \"{text}\""
                )));
            }
            _ => {}
        }
    }
    Ok(
        read_parts(text, &parts, true, true).and_then(|reading| match reading {
            Reading {
                has_time: false,
                offset: Some(_),
                ..
            } => Err(malformed("datetime format is zoned but not timed".into())),
            Reading {
                has_time: false,
                has_date: false,
                ..
            } => Err(malformed(
                "datetime format is not dated and not timed".into(),
            )),
            reading => Ok(reading),
        }),
    )
}

fn read_parts(
    text: &str,
    parts: &[Part<'_>],
    is_exact: bool,
    is_standard: bool,
) -> Result<Reading> {
    let mut fields = Fields::default();
    let mut scan = Scan { rest: text };
    // Blanks that were skipped and that no part of the template has stood for yet.
    let mut skipped = 0;
    let unmatched = |what: &str| malformed(format!("unmatched format character \"{what}\""));
    for (at, part) in parts.iter().enumerate() {
        match scan.rest {
            "" if is_standard => {
                return Err(malformed(
                    "input string is too short for datetime format".into(),
                ));
            }
            "" => break,
            _ if !is_exact && (at == 0 || matches!(part, Part::Field { .. })) => {
                skipped += scan.blanks()
            }
            _ => {}
        }
        match part {
            Part::Separator(c) if is_standard && !scan.rest.starts_with(*c) => {
                return Err(unmatched(&c.to_string()));
            }
            Part::Text(own) if is_standard && !scan.rest.starts_with(own) => {
                return Err(unmatched(own));
            }
            // The sign of an offset is not a separator.
            Part::Separator(_)
                if !is_exact
                    && scan.rest.starts_with('-')
                    && is_before_offset(&parts[at + 1..], skipped) => {}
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
                fields.note(keyword)?;
                fields.read(keyword, is_fixed, &mut scan)?;
                scan.skip(ordinal.map_or(0, str::len));
                skipped = if is_exact { 0 } else { scan.blanks() };
            }
        }
    }
    if is_standard && !scan.rest.trim_ascii().is_empty() {
        return Err(malformed(
            "trailing characters remain in input string after datetime format".into(),
        ));
    }
    Ok(Reading {
        local: fields.timestamp(text)?,
        offset: fields.offset(text)?,
        has_date: fields.seen.has_date,
        has_time: fields.seen.has_time,
    })
}

/// Whether `TZH` is next, and the text has had more blanks than the template has stood for.
fn is_before_offset(rest: &[Part<'_>], skipped: i64) -> bool {
    skipped > 0 && matches!(rest.first(), Some(Part::Field { keyword: "TZH", .. }))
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
    /// Takes note of what a keyword belongs to.
    fn note(&mut self, keyword: &str) -> Result<()> {
        let is_time = TIME.iter().any(|start| keyword.starts_with(start));
        self.seen.has_time |= is_time;
        self.seen.has_date |= !is_time && !keyword.starts_with("TZ");
        self.seen.has_short_year |= matches!(keyword, "YY" | "Y" | "IY" | "I");
        let is_iso = ISO.contains(&keyword);
        if (is_iso || GREGORIAN.contains(&keyword))
            && self.seen.is_iso.replace(is_iso) == Some(!is_iso)
        {
            return Err(
                malformed("invalid combination of date conventions".to_owned()).with_hint(
                    "Do not mix Gregorian and ISO week date conventions in a formatting template.",
                ),
            );
        }
        Ok(())
    }

    fn offset(&self, text: &str) -> Result<Option<i32>> {
        if !(0..16).contains(&self.zone.hours) || !(0..60).contains(&self.zone.minutes) {
            let message = format!("time zone displacement out of range: \"{text}\"");
            return Err(Failure::new(SqlState::InvalidTimeZoneDisplacement, message));
        }
        let seconds = self.zone.sign * (self.zone.hours * 60 + self.zone.minutes) * 60;
        Ok((self.zone.sign != 0).then_some(seconds as i32))
    }

    /// The field and the value of the rarer keywords.
    fn read_other(
        &mut self,
        keyword: &str,
        is_fixed: bool,
        scan: &mut Scan<'_>,
    ) -> Result<(&mut i64, i64)> {
        if keyword == "TZH" {
            self.zone.sign = if scan.rest.starts_with('-') { -1 } else { 1 };
            scan.skip(scan.rest.starts_with(['+', '-', ' ']).into());
        }
        let mut number = |width| {
            scan.number(keyword, width, is_fixed)
                .map(|(value, _)| value)
        };
        Ok(match keyword {
            "CC" => (&mut self.century, number(2)?),
            "WW" | "IW" => (&mut self.week, number(2)?),
            "W" => (&mut self.week_of_month, number(1)?),
            "D" => (&mut self.weekday, number(1)?),
            "ID" => (&mut self.weekday, number(1)? % 7 + 1),
            "Q" => (&mut self.quarter, number(1)?),
            "J" => (&mut self.julian_day, number(1)?),
            "TZH" => (&mut self.zone.hours, number(2)?),
            "TZM" => {
                self.zone.sign |= 1;
                (&mut self.zone.minutes, number(2)?)
            }
            "Y,YYY" => {
                let thousands = scan.number(keyword, 1, false)?.0;
                scan.word(keyword, &[","])?;
                (
                    &mut self.year,
                    thousands * 1000 + scan.number(keyword, 3, true)?.0,
                )
            }
            "RM" => {
                // From the end, a numeral comes before those that it begins with.
                let mut numerals = ROMAN_MONTHS;
                numerals.reverse();
                (&mut self.month, 12 - scan.word(keyword, &numerals)?)
            }
            other => {
                return Err(Failure::unsupported(format!(
                    "the keyword {other} in an input template"
                )));
            }
        })
    }

    fn read(&mut self, keyword: &str, is_fixed: bool, scan: &mut Scan<'_>) -> Result<()> {
        let mut number = |width| scan.number(keyword, width, is_fixed);
        // Digits behind the point, in units of the last of `places`.
        let fraction = |(value, length): (i64, usize), places: usize| {
            value * 10i64.pow(places.saturating_sub(length) as u32)
        };
        self.seen.has_12_hours |= matches!(keyword, "HH" | "HH12" | "AM" | "PM" | "A.M." | "P.M.");
        let (field, value) = match keyword {
            "YYYY" | "IYYY" => (&mut self.year, number(4)?.0),
            // A short year is the one nearest to 2020.
            "YYY" | "YY" | "Y" | "IYY" | "IY" | "I" => match number(keyword.len())? {
                (year @ (..70 | 100..520), ..4) => (&mut self.year, year + 2000),
                (year @ 70..100, ..4) => (&mut self.year, year + 1900),
                (year, ..4) => (&mut self.year, year + 1000),
                (year, _) => (&mut self.year, year),
            },
            "MM" => (&mut self.month, number(2)?.0),
            "DD" => (&mut self.day, number(2)?.0),
            "DDD" | "IDDD" => (&mut self.day_of_year, number(3)?.0),
            "HH24" | "HH12" | "HH" => (&mut self.hour, number(2)?.0),
            "MI" => (&mut self.minute, number(2)?.0),
            "SS" => (&mut self.second, number(2)?.0),
            "SSSS" | "SSSSS" => (&mut self.second_of_day, number(keyword.len())?.0),
            "MS" => (&mut self.millis, fraction(number(3)?, 3)),
            "US" => (&mut self.micros, fraction(number(6)?, 6)),
            "FF1" | "FF2" | "FF3" | "FF4" | "FF5" | "FF6" => {
                let digits = keyword.as_bytes()[2] - b'0';
                self.seen.digits = Some(digits.into());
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
            other => self.read_other(other, is_fixed, scan)?,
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
        if self.seen.has_12_hours {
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
        let step = 10i64.pow(6 - self.seen.digits.unwrap_or(6).clamp(0, 6) as u32);
        let micros = (micros + step / 2) / step * step;
        timestamp_at(
            days,
            ((hour * 60 + minute) * 60 + second) * SECOND_US + micros,
        )
    }

    /// The astronomical year. A century completes a year of one or two digits, and is ignored beside a longer one.
    fn year(&self) -> i64 {
        let (sign, century) = (1 - 2 * self.before_christ, self.century);
        let year = match self.year {
            0 if century != 0 && century * sign > 0 => (century.abs() - 1) * 100 + 1,
            0 if century != 0 => -century.abs() * 100,
            year if century != 0 && self.seen.has_short_year => {
                ((century.abs() - 1) * 100 + (year - 1).rem_euclid(100) + 1)
                    * century.signum()
                    * sign
            }
            year => year * sign,
        };
        // There is no year 0.
        year + i64::from(year < 0)
    }

    /// The date by a Julian day, or by the weeks of ISO 8601.
    fn counted_days(&self, year: i64) -> Option<i64> {
        let fourth = days_from_civil(year, 1, 4);
        let first_monday = fourth - (fourth + 3).rem_euclid(7);
        let weekday = if self.weekday == 0 {
            0
        } else {
            (self.weekday + 5) % 7
        };
        match self.seen.is_iso {
            _ if self.julian_day != 0 => Some(self.julian_day - JULIAN_DAY_OF_1970),
            Some(true) if self.week != 0 => Some(first_monday + (self.week - 1) * 7 + weekday),
            Some(true) if self.day_of_year != 0 => Some(first_monday + self.day_of_year - 1),
            _ => None,
        }
    }

    /// Days since 1970, if there is such a date.
    fn days(&self) -> Result<Option<i64>> {
        let year = self.year();
        let by_week = |week: i64, otherwise| {
            if week == 0 {
                otherwise
            } else {
                (week - 1) * 7 + 1
            }
        };
        let (day, day_of_year) = (
            by_week(self.week_of_month, self.day),
            by_week(self.week, self.day_of_year),
        );
        if self.day_of_year != 0 && self.year == 0 && self.century == 0 {
            let message = "cannot calculate day of year without year information";
            return Err(malformed(message.to_owned()));
        }
        if let Some(days) = self.counted_days(year) {
            return Ok(Some(days));
        }
        let (Ok(mut month), Ok(mut day)) = (u32::try_from(self.month), u32::try_from(day)) else {
            return Ok(None);
        };
        if day_of_year != 0 {
            let date = civil_from_days(days_from_civil(year, 1, 1) + day_of_year - 1);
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
