//! Templates of `to_char`, `to_date` and `to_timestamp` for dates, times and intervals. (Those for
//! numbers are in [`super::number_template`].)
//!
//! A template is keywords, of which the longest that fits is taken, and other characters, which
//! stand for themselves; text in double quotes does so always. `FM` before a keyword takes its padding
//! away, `TH` behind it adds an English ordinal.

pub(super) mod input;

use arrow::array::ArrayRef;
use nodedb_types::budget;
use nodedb_types::datetime::{
    DAY_US, Interval, TimeZone, civil_from_days, days_from_civil, is_finite,
};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::datetime::JULIAN_DAY_OF_1970;
use super::typed::{constant, each};
use super::{
    Argument, Function, INTERVAL, TEXT, TEXT_TYPE, TIMESTAMP, TIMESTAMPTZ, arguments, row,
};
use crate::batch::Evaluated;
use input::read;

const HOUR_US: i64 = 3_600_000_000;
const MINUTE_US: i64 = 60_000_000;
const SECOND_US: i64 = 1_000_000;

const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
const DAYS: [&str; 7] = [
    "Sunday",
    "Monday",
    "Tuesday",
    "Wednesday",
    "Thursday",
    "Friday",
    "Saturday",
];
const ROMAN_MONTHS: [&str; 12] = [
    "I", "II", "III", "IV", "V", "VI", "VII", "VIII", "IX", "X", "XI", "XII",
];

/// Longer ones before those that begin like them.
const KEYWORDS: &[&str] = &[
    "Y,YYY", "YYYY", "YYY", "YY", "Y", "IYYY", "IYY", "IY", "IDDD", "ID", "IW", "I", "A.D.",
    "B.C.", "A.M.", "P.M.", "AD", "BC", "AM", "PM", "CC", "DAY", "DDD", "DD", "DY", "D", "FF1",
    "FF2", "FF3", "FF4", "FF5", "FF6", "HH24", "HH12", "HH", "J", "MI", "MM", "MONTH", "MON", "MS",
    "OF", "Q", "RM", "SSSSS", "SSSS", "SS", "TZH", "TZM", "TZ", "US", "WW", "W",
];

enum Part<'t> {
    Text(&'t str),
    /// A blank or a punctuation mark outside quotes.
    Separator(char),
    Field {
        /// As [`KEYWORDS`] spells it.
        keyword: &'static str,
        written: &'t str,
        is_filled: bool,
        /// `TH` or `th`.
        ordinal: Option<&'t str>,
    },
}

fn starts_with(text: &str, prefix: &str) -> bool {
    text.get(..prefix.len())
        .is_some_and(|head| head.eq_ignore_ascii_case(prefix))
}

/// A keyword is written in capitals or in small letters throughout; a name may have a capital.
fn fits(text: &str, keyword: &str) -> bool {
    let Some(written) = text.get(..keyword.len()) else {
        return false;
    };
    let is_name = written.is_ascii() && matches!(keyword, "MONTH" | "MON" | "DAY" | "DY");
    let capitalised =
        || written[..1] == keyword[..1] && written[1..] == keyword[1..].to_lowercase();
    written == keyword || written == keyword.to_lowercase() || is_name && capitalised()
}

fn is_separator(c: char) -> bool {
    c.is_ascii_whitespace() || c.is_ascii_punctuation()
}

/// Consumes the literal text at the start of a date or number template, and returns the rest of the template. The literal
/// is a whole quoted string, or else one character. `push` is called for each of its characters.
///
/// Inside quotes, a backslash escapes any character. Outside quotes, it escapes only a quote.
pub(super) fn literal<'t>(template: &'t str, mut push: impl FnMut(&'t str)) -> &'t str {
    let mut take = |text: &'t str| {
        let (first, rest) = text.split_at(text.chars().next().map_or(0, char::len_utf8));
        push(first);
        rest
    };
    let Some(mut rest) = template.strip_prefix('"') else {
        return take(&template[usize::from(template.starts_with("\\\""))..]);
    };
    while !rest.is_empty() && !rest.starts_with('"') {
        rest = take(&rest[usize::from(rest.starts_with('\\') && rest.len() > 1)..]);
    }
    rest.get(1..).unwrap_or("")
}

fn parts(template: &str) -> Vec<Part<'_>> {
    let mut all = Vec::new();
    let mut rest = template;
    while !rest.is_empty() {
        budget::spend(64);
        let mut at = rest;
        let mut is_filled = true;
        while starts_with(at, "FM") || starts_with(at, "FX") || starts_with(at, "TM") {
            is_filled &= starts_with(at, "FX");
            at = &at[2..];
        }
        let Some(keyword) = KEYWORDS.iter().find(|k| fits(at, k)) else {
            let is_quoted = rest.starts_with('"');
            rest = match rest.len() - at.len() {
                0 => literal(rest, |text| match text.chars().next() {
                    Some(c) if !is_quoted && is_separator(c) => all.push(Part::Separator(c)),
                    _ => all.push(Part::Text(text)),
                }),
                // A prefix alone stands for nothing.
                _ => at,
            };
            continue;
        };
        let written = &at[..keyword.len()];
        rest = &at[keyword.len()..];
        let mut ordinal = None;
        if starts_with(rest, "TH") {
            ordinal = Some(&rest[..2]);
            rest = &rest[2..];
        }
        all.push(Part::Field {
            keyword,
            written,
            is_filled,
            ordinal,
        });
    }
    all
}

/// Returns the English ordinal suffix of `n`, such as the "nd" of "2nd".
pub(super) fn ordinal_ending(n: i64) -> &'static str {
    match (n.rem_euclid(100), n.rem_euclid(10)) {
        (11..=13, _) => "th",
        (_, 1) => "st",
        (_, 2) => "nd",
        (_, 3) => "rd",
        _ => "th",
    }
}

/// In the case in which a name was written: all upper, all lower, or with a capital.
fn cased(name: &str, written: &str) -> String {
    let mut letters = written.chars().filter(|c| c.is_alphabetic());
    let first = letters.next().is_some_and(char::is_uppercase);
    let second = letters.next().is_some_and(char::is_uppercase);
    match (first, second) {
        (true, true) => name.to_uppercase(),
        (true, false) => name.to_owned(),
        (false, _) => name.to_lowercase(),
    }
}

/// What a template prints: a moment, or the parts of an interval.
struct Moment {
    year: i64,
    month: i64,
    day: i64,
    /// Of the day, or of an interval.
    hour: i64,
    minute: i64,
    second: i64,
    micros: i64,
    /// Since 1970; `None` for an interval.
    date: Option<i64>,
    zone: Option<Zone>,
}

/// The offset of a moment's zone, seconds, and its abbreviation then.
struct Zone {
    seconds: i32,
    abbreviation: String,
}

impl Moment {
    /// `micros`: the local time in `zone`.
    fn of_timestamp(micros: i64, zone: Option<Zone>) -> Moment {
        let days = micros.div_euclid(DAY_US);
        let time = micros.rem_euclid(DAY_US);
        let (year, month, day) = civil_from_days(days);
        Moment {
            year,
            month: i64::from(month),
            day: i64::from(day),
            hour: time / HOUR_US,
            minute: time % HOUR_US / MINUTE_US,
            second: time % MINUTE_US / SECOND_US,
            micros: time % SECOND_US,
            date: Some(days),
            zone,
        }
    }

    /// The local time of a finite `timestamptz`.
    fn in_zone(zone: &TimeZone, moment: i64) -> Result<Moment> {
        let (seconds, abbreviation) = zone.at(moment.div_euclid(SECOND_US));
        let shown = Zone {
            seconds,
            abbreviation: abbreviation.into_owned(),
        };
        Ok(Moment::of_timestamp(zone.local(moment)?, Some(shown)))
    }

    fn of_interval(interval: Interval) -> Moment {
        let time = interval.micros;
        Moment {
            year: i64::from(interval.months / 12),
            month: i64::from(interval.months % 12),
            day: i64::from(interval.days),
            hour: time / HOUR_US,
            minute: time % HOUR_US / MINUTE_US,
            second: time % MINUTE_US / SECOND_US,
            micros: time % SECOND_US,
            date: None,
            zone: None,
        }
    }

    fn days(&self) -> Result<i64> {
        self.date.ok_or_else(|| {
            Failure::new(
                SqlState::DatetimeFormat,
                "invalid format specification for an interval value",
            )
            .with_hint("Intervals are not tied to specific calendar dates.")
        })
    }

    fn day_of_year(&self) -> Result<i64> {
        Ok(self.days()? - days_from_civil(self.year, 1, 1) + 1)
    }

    /// Sunday is 0.
    fn weekday(&self) -> Result<usize> {
        Ok((self.days()? + 4).rem_euclid(7) as usize)
    }

    /// Year and week by ISO 8601: the week of the year's first Thursday is its first.
    fn iso_week(&self) -> Result<(i64, i64)> {
        let days = self.days()?;
        let thursday = days - (days + 3).rem_euclid(7) + 3;
        let (year, _, _) = civil_from_days(thursday);
        let week = (thursday - days_from_civil(year, 1, 1)) / 7 + 1;
        Ok((if year > 0 { year } else { 1 - year }, week))
    }

    /// As years are printed: there is no year 0, 1 BC is the one before 1.
    fn shown_year(&self) -> i64 {
        match (self.date, self.year) {
            (Some(_), year) if year <= 0 => 1 - year,
            (_, year) => year,
        }
    }

    fn hour12(&self) -> i64 {
        match self.hour % 12 {
            0 => 12,
            hour => hour,
        }
    }
}

fn name(text: &str, written: &str, width: usize, is_filled: bool) -> String {
    let shown = cased(text, written);
    if is_filled {
        format!("{shown:<width$}")
    } else {
        shown
    }
}

/// A field as text, and the number that an ordinal goes by.
fn field(m: &Moment, keyword: &str, written: &str, is_filled: bool) -> Result<String> {
    budget::tick();
    let padded = |n: i64, width: usize| match (is_filled, n < 0) {
        (true, false) => format!("{n:0width$}"),
        (true, true) => format!("-{:0width$}", -n),
        (false, _) => n.to_string(),
    };
    let month = usize::try_from(m.month - 1).unwrap_or(0);
    Ok(match keyword {
        "Y,YYY" => format!("{},{:03}", m.shown_year() / 1000, m.shown_year() % 1000),
        "YYYY" => padded(m.shown_year(), 4),
        "YYY" => padded(m.shown_year() % 1000, 3),
        "YY" => padded(m.shown_year() % 100, 2),
        "Y" => padded(m.shown_year() % 10, 1),
        "IYYY" => padded(m.iso_week()?.0, 4),
        "IYY" => padded(m.iso_week()?.0 % 1000, 3),
        "IY" => padded(m.iso_week()?.0 % 100, 2),
        "I" => padded(m.iso_week()?.0 % 10, 1),
        "IW" => padded(m.iso_week()?.1, 2),
        "ID" => padded((m.weekday()? as i64 + 6) % 7 + 1, 1),
        "IDDD" => {
            let monday = (m.days()? + 3).rem_euclid(7);
            padded((m.iso_week()?.1 - 1) * 7 + monday + 1, 3)
        }
        "CC" => match m.year {
            year if m.date.is_none() => padded(year / 100, 2),
            1.. => padded((m.year - 1) / 100 + 1, 2),
            year => padded(year / 100 - 1, 2),
        },
        "Q" if m.month == 0 => String::new(),
        "Q" => padded((m.month - 1) / 3 + 1, 1),
        "MM" => padded(m.month, 2),
        "MONTH" => {
            m.days()?;
            name(MONTHS[month], written, 9, is_filled)
        }
        "MON" => {
            m.days()?;
            cased(&MONTHS[month][..3], written)
        }
        "RM" => match (m.month, m.year) {
            (0, 0) => String::new(),
            // The months of a negative interval count back from December.
            (month, year) => {
                let is_positive = month > 0 || month == 0 && year > 0;
                let roman = ROMAN_MONTHS[(month - i64::from(is_positive)).rem_euclid(12) as usize];
                let shown = if written.starts_with('r') {
                    roman.to_lowercase()
                } else {
                    roman.to_owned()
                };
                if is_filled {
                    format!("{shown:<4}")
                } else {
                    shown
                }
            }
        },
        "WW" => padded((m.day_of_year()? - 1) / 7 + 1, 2),
        "W" => padded((m.day - 1) / 7 + 1, 1),
        "DDD" => padded(m.day_of_year()?, 3),
        "DD" => padded(m.day, 2),
        "D" => padded(m.weekday()? as i64 + 1, 1),
        "DAY" => name(DAYS[m.weekday()?], written, 9, is_filled),
        "DY" => cased(&DAYS[m.weekday()?][..3], written),
        "J" => padded(m.days()? + JULIAN_DAY_OF_1970, 1),
        "HH24" => padded(m.hour, 2),
        "HH12" | "HH" => padded(m.hour12(), 2),
        "MI" => padded(m.minute, 2),
        "SS" => padded(m.second, 2),
        "SSSS" | "SSSSS" => padded((m.hour * 60 + m.minute) * 60 + m.second, 1),
        "MS" | "FF3" => format!("{:03}", m.micros / 1000),
        "US" | "FF6" => format!("{:06}", m.micros),
        "FF1" => format!("{:01}", m.micros / 100_000),
        "FF2" => format!("{:02}", m.micros / 10_000),
        "FF4" => format!("{:04}", m.micros / 100),
        "FF5" => format!("{:05}", m.micros / 10),
        "AM" | "PM" | "A.M." | "P.M." => {
            let half = if m.hour % 24 < 12 { "A" } else { "P" };
            let dotted = written.contains('.');
            let shown = if dotted {
                format!("{half}.M.")
            } else {
                format!("{half}M")
            };
            if written.starts_with(|c: char| c.is_lowercase()) {
                shown.to_lowercase()
            } else {
                shown
            }
        }
        "AD" | "BC" | "A.D." | "B.C." => {
            m.days()?;
            let shown = match (m.year > 0, written.contains('.')) {
                (true, false) => "AD",
                (true, true) => "A.D.",
                (false, false) => "BC",
                (false, true) => "B.C.",
            };
            if written.starts_with(|c: char| c.is_lowercase()) {
                shown.to_lowercase()
            } else {
                shown.to_owned()
            }
        }
        "TZ" => match (&m.zone, written.starts_with('t')) {
            (None, _) => m.days().map(|_| String::new())?,
            (Some(zone), true) => zone.abbreviation.to_lowercase(),
            (Some(zone), false) => zone.abbreviation.clone(),
        },
        "TZH" | "TZM" | "OF" => {
            let seconds = m.zone.as_ref().map_or(0, |zone| zone.seconds);
            let sign = if seconds < 0 { '-' } else { '+' };
            let (hours, minutes) = (seconds.abs() / 3600, seconds.abs() / 60 % 60);
            m.days()?;
            match (keyword, minutes) {
                ("TZM", _) => format!("{minutes:02}"),
                ("TZH", _) => format!("{sign}{hours:02}"),
                (_, 0) => format!("{sign}{}", padded(hours.into(), 2)),
                _ => format!("{sign}{}:{minutes:02}", padded(hours.into(), 2)),
            }
        }
        other => return Err(Failure::internal(format!("the template keyword {other}"))),
    })
}

/// Longest template, bytes.
const TEMPLATE_BYTES_MAX: usize = 64 << 10;

/// Fails with 54000 for a template that is too long.
pub(super) fn check_template(template: &str) -> Result<()> {
    if template.len() > TEMPLATE_BYTES_MAX {
        Err(Failure::new(
            SqlState::ProgramLimitExceeded,
            "the template is too long",
        ))
    } else {
        Ok(())
    }
}

fn print(template: &str, moment: &Moment) -> Result<Value> {
    if template.is_empty() {
        return Ok(Value::Null);
    }
    check_template(template)?;
    printed(&parts(template), moment).map(Value::Text)
}

/// The fast path of `to_char` for timestamps with a constant template. With a `zone` they are of the type `timestamptz`.
pub(super) fn print_all(
    arguments: &[Evaluated],
    returns: &DataType,
    zone: Option<&TimeZone>,
) -> Option<ArrayRef> {
    let template = constant(arguments, 1).filter(|template| !template.is_empty())?;
    check_template(template).ok()?;
    let parts = parts(template);
    each(&arguments[0], returns, |micros: i64| {
        let moment = match zone {
            _ if !is_finite(micros) => return Ok(None),
            Some(zone) => Moment::in_zone(zone, micros)?,
            None => Moment::of_timestamp(micros, None),
        };
        printed(&parts, &moment).map(Some)
    })
}

fn printed(parts: &[Part<'_>], moment: &Moment) -> Result<String> {
    let mut out = String::new();
    for part in parts {
        match *part {
            Part::Text(text) => out.push_str(text),
            Part::Separator(c) => out.push(c),
            Part::Field {
                keyword,
                written,
                is_filled,
                ordinal,
            } => {
                let shown = field(moment, keyword, written, is_filled)?;
                out.push_str(&shown);
                if let Some(th) = ordinal
                    && let Ok(n) = shown.replace(',', "").parse::<i64>()
                {
                    let ending = ordinal_ending(n.abs());
                    if th.starts_with('T') {
                        out.push_str(&ending.to_uppercase())
                    } else {
                        out.push_str(ending)
                    }
                }
            }
        }
    }
    Ok(out)
}

/// Formats a `timestamptz` with a `to_char` template, in the given time zone.
pub(super) fn print_in(zone: &TimeZone, moment: i64, template: &str) -> Result<Value> {
    if !is_finite(moment) {
        return Ok(Value::Null);
    }
    print(template, &Moment::in_zone(zone, moment)?)
}

fn print_timestamp(micros: i64, template: &str) -> Result<Value> {
    if is_finite(micros) {
        print(template, &Moment::of_timestamp(micros, None))
    } else {
        Ok(Value::Null)
    }
}

fn to_date(text: &str, template: &str) -> Result<Value> {
    let micros = read(text, template)?.local;
    i32::try_from(micros.div_euclid(DAY_US))
        .map(Value::Date)
        .map_err(|_| Failure::new(SqlState::DatetimeOverflow, "date out of range"))
}

const T: DataType = TEXT_TYPE;
const INPUT: &[Argument] = &[TEXT, TEXT];

pub(super) static FUNCTIONS: &[Function] = &[
    row(
        "to_char",
        &[TIMESTAMP, TEXT],
        T,
        |v| arguments!(v, Value::Timestamp(t), Value::Text(p) => print_timestamp(*t, p)),
        "printed by a template",
    )
    .with_fast_path(|a, returns| print_all(a, returns, None)),
    row(
        "to_char",
        &[TIMESTAMPTZ, TEXT],
        T,
        |v| arguments!(v, Value::TimestampTz(t), Value::Text(p) => print_in(&TimeZone::default(), *t, p)),
        "printed by a template",
    )
    .with_fast_path(|a, returns| print_all(a, returns, Some(&TimeZone::default()))),
    row(
        "to_char",
        &[INTERVAL, TEXT],
        T,
        |v| arguments!(v, Value::Interval(i), Value::Text(p) => print(p, &Moment::of_interval(*i))),
        "printed by a template",
    ),
    row(
        "to_date",
        INPUT,
        DataType::Date,
        |v| arguments!(v, Value::Text(s), Value::Text(p) => to_date(s, p)),
        "a date read by a template",
    ),
    row(
        "to_timestamp",
        INPUT,
        DataType::TimestampTz,
        |v| arguments!(v, Value::Text(s), Value::Text(p) => read(s, p)?.moment(&TimeZone::default())),
        "a moment read by a template",
    ),
    row(
        "session_template",
        &[TEXT, TEXT, TEXT],
        DataType::TimestampTz,
        |v| arguments!(v, Value::Text(s), Value::Text(p), Value::Text(zone) => read(s, p)?.moment(&super::zone::session(zone)?)),
        "`to_timestamp` in the session's time zone",
    ),
    Function::new(
        "timeofday",
        &[],
        super::Returns::Is(T),
        super::Kernel::PerRow(|_, node| {
            print_in(
                &TimeZone::default(),
                node.now_us(),
                "Dy Mon DD HH24:MI:SS.US YYYY TZ",
            )
        }),
        "the time of the call, as text",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(template: &str) -> String {
        // 2024-02-09 13:04:05.678
        let micros = days_from_civil(2024, 2, 9) * DAY_US
            + 13 * HOUR_US
            + 4 * MINUTE_US
            + 5 * SECOND_US
            + 678_000;
        match print_in(&TimeZone::default(), micros, template) {
            Ok(Value::Text(text)) => text,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn templates_print_as_postgresql_prints_them() {
        for (template, expected) in [
            (
                "Dy, DD Mon YYYY HH24:MI:SS.MS",
                "Fri, 09 Feb 2024 13:04:05.678",
            ),
            (
                "FMDay, FMDD FMMonth YYYY HH12:MI:SS AM",
                "Friday, 9 February 2024 01:04:05 PM",
            ),
            (
                "DDD D WW IW IYYY Q CC Y,YYY YY pm p.m.",
                "040 6 06 06 2024 1 21 2,024 24 pm p.m.",
            ),
            (
                "YYYY-MM-DD\"T\"HH24:MI:SSOF TZ",
                "2024-02-09T13:04:05+00 UTC",
            ),
            ("DDth DDTH \"DD\"", "09th 09TH DD"),
            ("Month|MON|RM", "February |FEB|II  "),
            ("SSSS J", "47045 2460350"),
            ("Ddth dd", "66th 09"),
        ] {
            assert_eq!(shown(template), expected, "{template}");
        }
    }

    #[test]
    fn templates_read_what_they_print() {
        let read = |text: &str, template: &str| {
            let mut out = String::new();
            nodedb_types::datetime::format_timestamp(read(text, template).unwrap().local, &mut out);
            out
        };
        assert_eq!(read("2024-02-09", "YYYY-MM-DD"), "2024-02-09 00:00:00");
        assert_eq!(read("09 Feb 2024", "DD Mon YYYY"), "2024-02-09 00:00:00");
        assert_eq!(
            read("20240209 010203", "YYYYMMDD HH24MISS"),
            "2024-02-09 01:02:03"
        );
        assert_eq!(
            read("1:30 PM 5/6/24", "HH12:MI AM DD/MM/YY"),
            "2024-06-05 13:30:00"
        );
        assert!(super::read("2024-13-01", "YYYY-MM-DD").is_err());
        assert!(super::read("x", "YYYY").is_err());
    }
}
