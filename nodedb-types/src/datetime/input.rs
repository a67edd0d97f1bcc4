//! Reads dates, times and timestamps as PostgreSQL's input functions do.
//!
//! The text is cut into fields (numbers, dates with separators, times, words, zone offsets), each
//! field says what it sets, and a field that sets something twice is an error. Where the digits do
//! not tell the year, the month and the day apart, the [`DateOrder`] does.

use super::{
    DATE_MAX, DATE_MIN, DAY_US, DateOrder, TimeZone, check_timestamp, days_from_civil,
    days_in_month, field_overflow, invalid,
};
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;

const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
const WEEKDAYS: [&str; 7] = [
    "sunday",
    "monday",
    "tuesday",
    "wednesday",
    "thursday",
    "friday",
    "saturday",
];
/// The largest offset from UTC, in seconds: just under 16 hours, as in PostgreSQL.
pub const ZONE_SECONDS_MAX: i64 = 16 * 3600 - 1;

/// Parses a `date` into days since 1970-01-01. A time of day or a time zone in the text is ignored. Fails with 22007
/// for malformed text, and with 22008 for a value out of range.
pub fn parse_date(text: &str) -> Result<i32> {
    parse_date_as(text, DateOrder::default())
}

/// Parses a `date` like [`parse_date`]. `order` says which number is the day, the month and the year in an ambiguous
/// date such as `01/02/03`.
pub fn parse_date_as(text: &str, order: DateOrder) -> Result<i32> {
    if let Some(micros) = infinite(text) {
        return Ok(super::date_of_timestamp(micros));
    }
    let fields = Fields::read("date", text, order)?;
    let days = fields.days()?;
    fields.time_of_day()?;
    if !(i64::from(DATE_MIN)..=i64::from(DATE_MAX)).contains(&days) {
        return Err(Failure::new(
            SqlState::DatetimeOverflow,
            format!("date out of range: \"{text}\""),
        ));
    }
    Ok(days as i32)
}

/// Parses a `timestamp` into microseconds since 1970-01-01 00:00. A time zone in the text is ignored. Fails with 22007
/// for malformed text, and with 22008 for a value out of range.
pub fn parse_timestamp(text: &str) -> Result<i64> {
    parse_timestamp_as(text, DateOrder::default())
}

/// Parses a `timestamp` like [`parse_timestamp`]. `order` says which number is the day, the month and the year in an
/// ambiguous date such as `01/02/03`.
pub fn parse_timestamp_as(text: &str, order: DateOrder) -> Result<i64> {
    match infinite(text) {
        Some(micros) => Ok(micros),
        None => Fields::read("timestamp", text, order)?.micros(),
    }
}

/// Parses a `timestamptz` into microseconds since 1970-01-01 00:00 UTC. A text without a time zone is read as UTC.
/// Fails with 22007 for malformed text, 22008 for a value out of range, and 22023 for an unknown zone.
pub fn parse_timestamptz(text: &str) -> Result<i64> {
    parse_timestamptz_in(text, &TimeZone::default())
}

/// Like [`parse_timestamptz`], but a text without a time zone is read in `zone`.
pub fn parse_timestamptz_in(text: &str, zone: &TimeZone) -> Result<i64> {
    parse_timestamptz_as(text, zone, DateOrder::default())
}

/// Parses a `timestamptz` like [`parse_timestamptz_in`]. `order` says which number is the day, the month and the year
/// in an ambiguous date such as `01/02/03`.
pub fn parse_timestamptz_as(text: &str, zone: &TimeZone, order: DateOrder) -> Result<i64> {
    if let Some(micros) = infinite(text) {
        return Ok(micros);
    }
    let fields = Fields::read("timestamp with time zone", text, order)?;
    moment_of(&fields, zone)
}

/// The number of days after which the calendar repeats: 400 years.
pub const CYCLE_DAYS: i32 = 146_097;

/// Parses a timestamp that is too late for this crate, but not for PostgreSQL, and returns the time [`CYCLE_DAYS`] before
/// it. `zone` is set for a `timestamptz`. Returns `None` for any other text.
pub fn parse_far_timestamp(text: &str, zone: Option<&TimeZone>, order: DateOrder) -> Option<i64> {
    let mut fields = Fields::read("timestamp", text, order).ok()?;
    fields.year.as_mut()?.value -= 400;
    let micros = zone.map_or_else(|| fields.micros(), |zone| moment_of(&fields, zone));
    let first = i64::MAX - i64::from(CYCLE_DAYS) * DAY_US;
    let end = days_from_civil(294_277 - 400, 1, 1) * DAY_US;
    micros.ok().filter(|own| (first..end).contains(own))
}

/// Returns the moment that the fields stand for. Without a zone of their own, they are a time in `zone`.
fn moment_of(fields: &Fields<'_>, zone: &TimeZone) -> Result<i64> {
    let local = fields.micros()?;
    if fields.epoch {
        // The moment when Unix's time began, wherever one is.
        return Ok(0);
    }
    let moment = match &fields.zone {
        Some(Zone::Offset(seconds)) => local
            .checked_sub(seconds * 1_000_000)
            .and_then(|us| check_timestamp(us).ok()),
        Some(Zone::Named(own)) => own.moment(local).ok(),
        None => zone.moment(local).ok(),
    };
    moment.ok_or_else(|| fields.out_of_range())
}

/// The timestamp of `infinity` and `-infinity`.
fn infinite(text: &str) -> Option<i64> {
    let text = text.trim_ascii();
    let (word, micros) = match text.strip_prefix('-') {
        Some(word) => (word.trim_ascii_start(), i64::MIN),
        None => (text, i64::MAX),
    };
    word.eq_ignore_ascii_case("infinity").then_some(micros)
}

/// The result of parsing the text of a `time` or a `timetz`.
pub struct TimeOfDay {
    /// Microseconds since midnight.
    pub micros: i64,
    /// The offset in seconds east of UTC, if the text has a time zone.
    pub offset: Option<i32>,
    /// If the parsed text includes a date, the timestamp of midnight on that date.
    pub midnight: Option<i64>,
}

/// Parses the text of a `time` or a `timetz`. A text with a zone such as `Europe/Berlin` must also contain a date,
/// because the zone's offset depends on it. `kind` is the type name for error messages.
pub fn parse_time(kind: &'static str, text: &str) -> Result<TimeOfDay> {
    parse_time_as(kind, text, DateOrder::default())
}

/// Parses a time of day like [`parse_time`]. If the text also has an ambiguous date such as `01/02/03`, `order` says
/// which number is the day, the month and the year.
pub fn parse_time_as(kind: &'static str, text: &str, order: DateOrder) -> Result<TimeOfDay> {
    let fields = Fields::read_as(kind, text, order, true)?;
    let has_date = fields.year.is_some() || fields.month.is_some() || fields.day.is_some();
    let days = has_date.then(|| fields.days()).transpose()?;
    if fields.time.is_none() || fields.epoch {
        return Err(fields.invalid());
    }
    let micros = fields.time_of_day()?;
    let offset = match &fields.zone {
        None => None,
        Some(Zone::Offset(seconds)) => Some(*seconds as i32),
        Some(Zone::Named(zone)) if has_date => Some(zone.offset_of_local(fields.micros()?)?),
        Some(Zone::Named(zone)) => Some(zone.fixed_offset().ok_or_else(|| fields.invalid())?),
    };
    Ok(TimeOfDay {
        micros,
        offset,
        midnight: days.map(|days| days.saturating_mul(DAY_US)),
    })
}

#[derive(Clone, Copy, PartialEq)]
enum Meridiem {
    Am,
    Pm,
}

enum Zone {
    /// Seconds east of UTC.
    Offset(i64),
    Named(TimeZone),
}

/// A number with its count of digits, which tells `0024` from `24`.
#[derive(Clone, Copy)]
struct Number {
    value: i64,
    digits: usize,
}

/// What the text has set so far.
struct Fields<'a> {
    kind: &'static str,
    text: &'a str,
    year: Option<Number>,
    month: Option<u32>,
    day: Option<u32>,
    /// Microseconds of the day.
    time: Option<i64>,
    meridiem: Option<Meridiem>,
    zone: Option<Zone>,
    before_christ: Option<bool>,
    epoch: bool,
    /// A packed time needs no date before it.
    is_time: bool,
    order: DateOrder,
    is_month_named: bool,
}

impl<'a> Fields<'a> {
    fn read(kind: &'static str, text: &'a str, order: DateOrder) -> Result<Fields<'a>> {
        Fields::read_as(kind, text, order, false)
    }

    fn read_as(
        kind: &'static str,
        text: &'a str,
        order: DateOrder,
        is_time: bool,
    ) -> Result<Fields<'a>> {
        let mut fields = Fields {
            is_time,
            order,
            is_month_named: false,
            kind,
            text,
            year: None,
            month: None,
            day: None,
            time: None,
            meridiem: None,
            zone: None,
            before_christ: None,
            epoch: false,
        };
        let mut scan = Scan {
            rest: text.as_bytes(),
        };
        loop {
            scan.skip_blanks();
            let Some(&next) = scan.rest.first() else {
                break;
            };
            match next {
                b'0'..=b'9' => fields.number(&mut scan)?,
                b'a'..=b'z' | b'A'..=b'Z' => fields.word(&mut scan)?,
                b'+' | b'-' => fields.offset(&mut scan)?,
                _ => return Err(fields.invalid()),
            }
        }
        Ok(fields)
    }

    fn invalid(&self) -> Failure {
        invalid(self.kind, self.text)
    }

    fn overflow(&self) -> Failure {
        field_overflow(self.text)
    }

    fn set<T>(slot: &mut Option<T>, value: T, failure: Failure) -> Result<()> {
        if slot.replace(value).is_some() {
            Err(failure)
        } else {
            Ok(())
        }
    }

    fn has_date(&self) -> bool {
        self.year.is_some() && self.month.is_some() && self.day.is_some()
    }

    fn number(&mut self, scan: &mut Scan) -> Result<()> {
        let first = scan.digits().ok_or_else(|| self.overflow())?;
        let is_packed = self.is_time && first.digits == 6;
        match scan.rest.first() {
            Some(b':') => self.clock(first, scan),
            _ if is_packed => self.bare(first, scan),
            Some(&separator @ (b'-' | b'/' | b'.')) if !self.has_date() => {
                self.separated(first, separator, scan)
            }
            _ => self.bare(first, scan),
        }
    }

    /// `H:MM[:SS[.fraction]]`, the hours already read.
    fn clock(&mut self, hours: Number, scan: &mut Scan) -> Result<()> {
        scan.rest = &scan.rest[1..];
        let minutes = self.digits(scan)?;
        let mut seconds = 0;
        let mut fraction = 0;
        if scan.take(b':') {
            seconds = self.digits(scan)?.value;
            fraction = scan.fraction();
        }
        self.set_time(hours.value, minutes.value, seconds, fraction)
    }

    fn set_time(&mut self, hours: i64, minutes: i64, seconds: i64, fraction: i64) -> Result<()> {
        // 24:00:00 and a 60th second are allowed: they are the next day or minute.
        if hours > 24 || minutes > 59 || seconds > 60 {
            return Err(self.overflow());
        }
        let time = (hours * 3600 + minutes * 60 + seconds) * 1_000_000 + fraction;
        if time > DAY_US {
            return Err(self.overflow());
        }
        match self.time.replace(time) {
            Some(_) => Err(self.invalid()),
            None => Ok(()),
        }
    }

    fn digits(&self, scan: &mut Scan) -> Result<Number> {
        match scan.rest.first() {
            Some(b'0'..=b'9') => scan.digits().ok_or_else(|| self.overflow()),
            _ => Err(self.invalid()),
        }
    }

    /// A date of three parts with one separator, one of which may be the month's name.
    fn separated(&mut self, first: Number, separator: u8, scan: &mut Scan) -> Result<()> {
        scan.rest = &scan.rest[1..];
        let named = |scan: &mut Scan| month_of(scan.letters());
        if matches!(scan.rest.first(), Some(b) if b.is_ascii_alphabetic()) {
            let month = named(scan).ok_or_else(|| self.invalid())?;
            if !scan.take(separator) {
                return Err(self.invalid());
            }
            let last = self.digits(scan)?;
            let is_year_first = self.order == DateOrder::Ymd && last.digits <= 2;
            let (year, day) = if first.digits > 2 || is_year_first {
                (first, last)
            } else {
                (last, first)
            };
            return self.set_date(year, i64::from(month), day.value);
        }
        if let [b'0'..=b'9', b'0'..=b'9', b'0'..=b'9', rest @ ..] = scan.rest
            && !rest
                .first()
                .is_some_and(|b| b.is_ascii_digit() || *b == separator)
            && let day @ 1..=366 = self.digits(scan)?.value
            && first.digits > 2
        {
            return self.set_days(days_from_civil(first.value, 1, 1) + day - 1);
        }
        let second = self.digits(scan)?;
        if !scan.take(separator) {
            return Err(self.invalid());
        }
        let third = self.digits(scan)?;
        match self.order {
            DateOrder::Mdy if first.digits <= 2 => self.set_date(third, first.value, second.value),
            DateOrder::Dmy if first.digits <= 2 => self.set_date(third, second.value, first.value),
            _ => self.set_date(first, second.value, third.value),
        }
    }

    /// Sets the date from days since 1970.
    fn set_days(&mut self, days: i64) -> Result<()> {
        let (year, month, day) = super::civil_from_days(days);
        self.before_christ = (year < 1).then_some(true);
        let value = if year < 1 { 1 - year } else { year };
        self.set_date(Number { value, digits: 4 }, month.into(), day.into())
    }

    /// The number after `J`. Its fraction is a time of day.
    fn julian_day(&mut self, scan: &mut Scan) -> Result<()> {
        let day = self.digits(scan)?;
        self.set_days(i64::from(DATE_MIN) + day.value)?;
        if !scan.take(b'.') {
            return Ok(());
        }
        let digits = scan.take_while(|b| b.is_ascii_digit());
        let fraction: f64 = ["0.", digits].concat().parse().unwrap_or_default();
        self.set_time(0, 0, 0, (fraction * DAY_US as f64) as i64)
    }

    fn set_date(&mut self, year: Number, month: i64, day: i64) -> Result<()> {
        let failure = || invalid(self.kind, self.text);
        if self.year.is_some() || self.month.is_some() || self.day.is_some() {
            return Err(failure());
        }
        let part = |v: i64| u32::try_from(v).map_err(|_| field_overflow(self.text));
        (self.month, self.day) = (Some(part(month)?), Some(part(day)?));
        self.year = Some(year);
        Ok(())
    }

    /// A number that stands alone: a packed date or time, or a part of `Jan 8 1999`.
    fn bare(&mut self, number: Number, scan: &mut Scan) -> Result<()> {
        let Number { value, digits } = number;
        if (self.is_time || self.has_date()) && self.time.is_none() && matches!(digits, 4 | 6) {
            let (hours, rest) = if digits == 6 {
                (value / 10_000, value % 10_000)
            } else {
                (value / 100, value % 100 * 100)
            };
            let fraction = if digits == 6 { scan.fraction() } else { 0 };
            return self.set_time(hours, rest / 100, rest % 100, fraction);
        }
        if self.year.is_none()
            && self.month.is_none()
            && self.day.is_none()
            && matches!(digits, 6 | 8..)
        {
            let year = Number {
                value: value / 10_000,
                digits: digits - 4,
            };
            return self.set_date(year, value / 100 % 100, value % 100);
        }
        if self.time.is_none() && self.has_date() && digits <= 2 {
            // Hours of `2024-01-15 10 PM`; without AM or PM this is an error, found at the end.
            return Err(self.invalid());
        }
        self.date_part(number)
    }

    /// Takes a number as the year, the month or the day, by what is known so far.
    fn date_part(&mut self, number: Number) -> Result<()> {
        let part = Some(u32::try_from(number.value).map_err(|_| self.overflow())?);
        let is_long = number.digits > 2;
        let is_year = is_long || self.order == DateOrder::Ymd;
        match (self.year, self.month, self.day) {
            (None, None, None) if is_year => self.year = Some(number),
            (None, None, None) if self.order == DateOrder::Dmy => self.day = part,
            (Some(year), None, None) if number.digits == 3 && (1..=366).contains(&number.value) => {
                self.year = None;
                return self.set_days(days_from_civil(year.value, 1, 1) + number.value - 1);
            }
            (_, None, _) => self.month = part,
            (None, Some(_), None) if self.is_month_named && is_year => self.year = Some(number),
            // `8 Jan 1999`: what was taken for the year is the day.
            (Some(year), Some(_), None) if self.is_month_named && is_long && year.digits <= 2 => {
                (self.year, self.day) = (Some(number), Some(year.value as u32));
            }
            (_, Some(_), None) => self.day = part,
            (None, Some(_), Some(_)) => self.year = Some(number),
            (Some(_), Some(_), Some(_)) => return Err(self.invalid()),
        }
        Ok(())
    }

    fn word(&mut self, scan: &mut Scan) -> Result<()> {
        let from = scan.rest;
        let word = scan.letters().to_ascii_lowercase();
        let failure = self.invalid();
        if let Some(month) = month_of(&word) {
            scan.take(b'.');
            // `Jan-8-1999`: the hyphen is a separator here, not the sign of a zone.
            if self.day.is_none() && matches!(scan.rest, [b'-' | b'/', b'0'..=b'9', ..]) {
                scan.rest = &scan.rest[1..];
            }
            // A number that was taken for the month is the day.
            if !self.is_month_named && self.day.is_none() {
                self.day = self.month.take_if(|number| (1..=31).contains(number));
            }
            self.is_month_named = true;
            Fields::set(&mut self.month, month, failure)?;
            if self.day.is_none() && matches!(scan.rest.first(), Some(b'0'..=b'9')) {
                let number = self.digits(scan)?;
                self.bare(number, scan)?;
                if !self.has_date() && matches!(scan.rest, [b'-' | b'/', b'0'..=b'9', ..]) {
                    scan.rest = &scan.rest[1..];
                }
            }
            return Ok(());
        }
        match word.as_str() {
            "t" if self.time.is_none() && matches!(scan.rest.first(), Some(b'0'..=b'9')) => Ok(()),
            "j" | "jd" | "julian" => self.julian_day(scan),
            "am" => Fields::set(&mut self.meridiem, Meridiem::Am, failure),
            "pm" => Fields::set(&mut self.meridiem, Meridiem::Pm, failure),
            "bc" => Fields::set(&mut self.before_christ, true, failure),
            "ad" => Fields::set(&mut self.before_christ, false, failure),
            "epoch" => {
                self.epoch = true;
                Ok(())
            }
            "allballs" => {
                self.zone = Some(Zone::Offset(0));
                Fields::set(&mut self.time, 0, failure)
            }
            "today" | "tomorrow" | "yesterday" if self.is_time => Err(failure),
            "now" | "today" | "tomorrow" | "yesterday" => Err(Failure::unsupported(format_args!(
                "\"{word}\" as a value of type {}",
                self.kind
            ))),
            _ if WEEKDAYS.iter().any(|day| abbreviates(&word, day)) => {
                scan.take(b'.');
                Ok(())
            }
            _ => {
                scan.rest = from;
                let name = scan.take_while(|b| {
                    b.is_ascii_alphanumeric() || matches!(b, b'/' | b'_' | b'-' | b'+' | b':')
                });
                self.named_zone(name, failure)
            }
        }
    }

    /// Only a name of the form Area/City gets an error of its own.
    fn named_zone(&mut self, name: &str, failure: Failure) -> Result<()> {
        match TimeZone::of_operand(name) {
            Ok(zone) => Fields::set(&mut self.zone, Zone::Named(zone), failure),
            Err(unknown) if name.contains('/') => Err(unknown),
            Err(_) => Err(failure),
        }
    }

    /// `+HH`, `+HHMM`, `+HH:MM` or `+HH:MM:SS`.
    fn offset(&mut self, scan: &mut Scan) -> Result<()> {
        let negative = scan.rest[0] == b'-';
        scan.rest = &scan.rest[1..];
        if self.time.is_none() && !self.has_date() {
            return Err(self.invalid());
        }
        let first = self.digits(scan)?;
        let (hours, mut minutes, mut seconds) = match first.digits {
            1 | 2 => (first.value, 0, 0),
            3 | 4 => (first.value / 100, first.value % 100, 0),
            _ => return Err(self.invalid()),
        };
        if first.digits <= 2 && scan.take(b':') {
            minutes = self.digits(scan)?.value;
            if scan.take(b':') {
                seconds = self.digits(scan)?.value;
            }
        }
        if minutes > 59 || seconds > 59 {
            return Err(self.zone_overflow());
        }
        seconds += hours * 3600 + minutes * 60;
        if seconds > ZONE_SECONDS_MAX {
            return Err(self.zone_overflow());
        }
        let seconds = if negative { -seconds } else { seconds };
        match self.zone.replace(Zone::Offset(seconds)) {
            Some(_) => Err(self.invalid()),
            None => Ok(()),
        }
    }

    fn zone_overflow(&self) -> Failure {
        Failure::new(
            SqlState::InvalidTimeZoneDisplacement,
            format!("time zone displacement out of range: \"{}\"", self.text),
        )
    }

    /// Day number; the year made astronomical.
    fn days(&self) -> Result<i64> {
        if self.epoch {
            let alone = self.year.is_none() && self.month.is_none() && self.day.is_none();
            return if alone && self.time.is_none() {
                Ok(0)
            } else {
                Err(self.invalid())
            };
        }
        let (Some(year), Some(month), Some(day)) = (self.year, self.month, self.day) else {
            return Err(self.invalid());
        };
        let before_christ = self.before_christ == Some(true);
        let year = match (year.value, before_christ) {
            (0, true) => return Err(self.overflow()),
            (value, true) => 1 - value,
            (value @ 0..70, false) if year.digits <= 2 => 2000 + value,
            (value @ 70..100, false) if year.digits <= 2 => 1900 + value,
            (0, false) => return Err(self.overflow()),
            (value, false) => value,
        };
        if !(1..=12).contains(&month) || day == 0 || day > days_in_month(year, month) {
            return Err(self.overflow());
        }
        // Far beyond either type; the callers' bounds are exact.
        if year > 10_000_000 {
            return Err(self.overflow());
        }
        Ok(days_from_civil(year, month, day))
    }

    /// Microseconds since midnight, AM and PM applied.
    fn time_of_day(&self) -> Result<i64> {
        let Some(meridiem) = self.meridiem else {
            return Ok(self.time.unwrap_or(0));
        };
        let Some(time) = self.time else {
            return Err(self.invalid());
        };
        match (meridiem, time / 3_600_000_000) {
            (_, 13..) => Err(self.overflow()),
            (Meridiem::Am, 12) => Ok(time - DAY_US / 2),
            (Meridiem::Pm, 0..=11) => Ok(time + DAY_US / 2),
            (Meridiem::Am | Meridiem::Pm, _) => Ok(time),
        }
    }

    /// Of the time as it is written, whatever the zone.
    fn micros(&self) -> Result<i64> {
        let days = self.days()?;
        let time = self.time_of_day()?;
        days.checked_mul(DAY_US)
            .and_then(|us| us.checked_add(time))
            .and_then(|us| check_timestamp(us).ok())
            .ok_or_else(|| self.out_of_range())
    }

    fn out_of_range(&self) -> Failure {
        Failure::new(
            SqlState::DatetimeOverflow,
            format!("timestamp out of range: \"{}\"", self.text),
        )
    }
}

/// At least three letters of the month, as PostgreSQL accepts them (`sept` too).
fn month_of(word: &str) -> Option<u32> {
    let word = word.to_ascii_lowercase();
    let at = MONTHS.iter().position(|month| abbreviates(&word, month))?;
    Some(at as u32 + 1)
}

/// The whole name, its first three letters, or one of the four-letter forms in use.
fn abbreviates(word: &str, name: &str) -> bool {
    word == name
        || word.len() == 3 && name.starts_with(word)
        || matches!(word, "sept" | "tues" | "wednes" | "thur" | "thurs") && name.starts_with(word)
}

/// The text that is left.
struct Scan<'a> {
    rest: &'a [u8],
}

impl<'a> Scan<'a> {
    fn skip_blanks(&mut self) {
        while let [b' ' | b'\t'..=b'\r' | b',', rest @ ..] = self.rest {
            self.rest = rest;
        }
    }

    fn take(&mut self, byte: u8) -> bool {
        let found = self.rest.first() == Some(&byte);
        if found {
            self.rest = &self.rest[1..];
        }
        found
    }

    fn take_while(&mut self, wanted: impl Fn(u8) -> bool) -> &'a str {
        let end = self
            .rest
            .iter()
            .position(|b| !wanted(*b))
            .unwrap_or(self.rest.len());
        let (run, rest) = self.rest.split_at(end);
        self.rest = rest;
        std::str::from_utf8(run).expect("only ASCII is taken")
    }

    fn letters(&mut self) -> &'a str {
        self.take_while(|b| b.is_ascii_alphabetic())
    }

    /// None when the number is beyond all fields.
    fn digits(&mut self) -> Option<Number> {
        let run = self.take_while(|b| b.is_ascii_digit());
        // Ten digits hold every packed date; more is out of range for each field.
        let value = run.parse().ok().filter(|v: &i64| *v < 100_000_000_000)?;
        Some(Number {
            value,
            digits: run.len(),
        })
    }

    /// Microseconds of `.ffffff…`, rounded; 0 without a point.
    fn fraction(&mut self) -> i64 {
        if !matches!(self.rest, [b'.', ..]) {
            return 0;
        }
        self.rest = &self.rest[1..];
        micros_of_fraction(self.take_while(|b| b.is_ascii_digit()))
    }
}

/// Converts the fractional digits of a second to microseconds. More than six digits are rounded with floating-point
/// arithmetic.
pub(super) fn micros_of_fraction(digits: &str) -> i64 {
    if digits.len() > 6 {
        let fraction: f64 = ["0.", digits].concat().parse().unwrap_or_default();
        return (fraction * 1e6).round_ties_even() as i64;
    }
    let mut micros = 0;
    for at in 0..6 {
        micros = micros * 10 + digits.as_bytes().get(at).map_or(0, |b| i64::from(b - b'0'));
    }
    micros
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::datetime::{format_date, format_timestamp, format_timestamptz};

    fn date(text: &str) -> String {
        let mut out = String::new();
        format_date(
            parse_date(text).unwrap_or_else(|e| panic!("{text}: {e}")),
            &mut out,
        );
        out
    }

    fn timestamp(text: &str) -> String {
        let mut out = String::new();
        format_timestamp(
            parse_timestamp(text).unwrap_or_else(|e| panic!("{text}: {e}")),
            &mut out,
        );
        out
    }

    fn timestamptz(text: &str) -> String {
        let mut out = String::new();
        let us = parse_timestamptz(text).unwrap_or_else(|e| panic!("{text}: {e}"));
        format_timestamptz(us, &mut out);
        out
    }

    #[test]
    fn forms_of_one_date() {
        for text in [
            "1999-01-08",
            " 1999-1-8 ",
            "January 8, 1999",
            "Jan 8 1999",
            "8 Jan 1999",
            "1/8/1999",
            "1-8-1999",
            "1/8/99",
            "19990108",
            "990108",
            "1999-Jan-08",
            "Jan-08-1999",
            "08-Jan-1999",
            "08-Jan-99",
            "1999 Jan 8",
            "Fri Jan 8 1999",
            "1999-01-08 AD",
            "1999-01-08 23:59:60",
            "1999-01-08T04:05:06Z",
            "01/08/1999 AD",
        ] {
            assert_eq!(date(text), "1999-01-08", "{text}");
        }
        assert_eq!(date("0044-03-15 BC"), "0044-03-15 BC");
        assert_eq!(date("epoch"), "1970-01-01");
        assert_eq!(date("5874897-12-31"), "5874897-12-31");
        assert_eq!(date("4714-11-24 BC"), "4714-11-24 BC");
        assert_eq!(date("2024-02-29"), "2024-02-29");
    }

    #[test]
    fn forms_of_one_time() {
        for text in [
            "2024-05-06 15:04:05",
            "2024-05-06T15:04:05",
            "2024-05-06 03:04:05 PM",
            "2024-05-06 03:04:05PM",
            "20240506T150405",
            "20240506 150405",
            "May 6 15:04:05 2024",
            "Mon May 6 15:04:05 2024",
            "2024-05-06 15:04:05+02",
            "15:04:05 2024-05-06",
            "2024-05-06 15:04:05 UTC",
        ] {
            assert_eq!(timestamp(text), "2024-05-06 15:04:05", "{text}");
        }
        assert_eq!(timestamp("2024-05-06 15:04"), "2024-05-06 15:04:00");
        assert_eq!(
            timestamp("2024-05-06 15:04:05.1234567"),
            "2024-05-06 15:04:05.123457"
        );
        assert_eq!(timestamp("2024-05-06 24:00:00"), "2024-05-07 00:00:00");
        assert_eq!(timestamp("2024-12-31 23:59:60"), "2025-01-01 00:00:00");
        assert_eq!(timestamp("2024-05-06 12:30 am"), "2024-05-06 00:30:00");
        assert_eq!(timestamp("2024-05-06 12:30 pm"), "2024-05-06 12:30:00");
    }

    #[test]
    fn zones_are_offsets() {
        for text in [
            "2024-05-06 15:04:05+02",
            "2024-05-06 15:04:05 +0200",
            "2024-05-06T15:04:05+02:00",
            "2024-05-06 13:04:05Z",
            "2024-05-06 13:04:05 UTC",
            "2024-05-06 13:04:05",
            "2024-05-06 05:34:05-07:30",
        ] {
            assert_eq!(timestamptz(text), "2024-05-06 13:04:05+00", "{text}");
        }
    }

    #[test]
    fn zones_have_names_too() {
        for text in [
            "2024-05-06 15:04:05 Europe/Berlin",
            "2024-05-06 15:04:05 cest",
            "2024-05-06 09:04:05 America/New_York",
            "2024-05-06 08:04:05 EST",
            "2024-05-06 08:04:05 Etc/GMT+5",
        ] {
            assert_eq!(timestamptz(text), "2024-05-06 13:04:05+00", "{text}");
        }
        let berlin = TimeZone::named("Europe/Berlin").unwrap();
        for text in ["2024-05-06 15:04:05", "2024-05-06 13:04:05Z"] {
            let mut out = String::new();
            let us = parse_timestamptz_in(text, &berlin).unwrap();
            super::super::format_timestamptz_in(us, &berlin, &mut out);
            assert_eq!(out, "2024-05-06 15:04:05+02");
        }
        assert_eq!(parse_timestamptz_in("epoch", &berlin), Ok(0));
    }

    #[test]
    fn refusals_have_their_codes() {
        for (text, code) in [
            ("", "22007"),
            ("foo", "22007"),
            ("2024", "22007"),
            ("2024-01", "22007"),
            ("10:00", "22007"),
            ("2024-01-15 10:00 10:00", "22007"),
            ("2024-01-15 2024-01-15", "22007"),
            ("2024-13-01", "22008"),
            ("2023-02-29", "22008"),
            ("2024-00-10", "22008"),
            ("0000-01-01", "22008"),
            ("2024-01-01 25:00", "22008"),
            ("2024-01-01 10:60", "22008"),
            ("2024-01-01 10:00+17", "22009"),
            ("2024-01-01 10:00 foo", "22007"),
            ("2024-01-01 10:00 Mars/Olympus", "22023"),
            ("99999999999999999999-01-01", "22008"),
            ("inf", "22007"),
            ("+infinity", "22007"),
            ("now", "0A000"),
        ] {
            assert_eq!(
                parse_timestamptz(text).unwrap_err().code().code(),
                code,
                "{text}"
            );
        }
        assert_eq!(
            parse_date("5874898-01-01").unwrap_err().code().code(),
            "22008"
        );
        assert_eq!(
            parse_date("4714-11-23 BC").unwrap_err().code().code(),
            "22008"
        );
        assert_eq!(
            parse_timestamp("294248-01-01").unwrap_err().code().code(),
            "22008"
        );
    }
}
