//! The output styles that the settings `DateStyle` and `IntervalStyle` select, other than the default ones.
//!
//! The forms are those of section 8.5 of PostgreSQL's manual.

use std::fmt::Write;

use super::{
    DAY_US, Interval, TimeZone, civil_from_days, format_date, format_interval, format_timestamp,
    format_timestamptz_in, is_finite, is_finite_date, write_time,
};

const MONTHS: [&str; 12] = [
    "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
];
/// From the weekday of 1970-01-01 on.
const WEEKDAYS: [&str; 7] = ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"];

/// The output format for dates and timestamps that the `DateStyle` setting selects, such as `ISO` or `German`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub enum DateFormat {
    /// The `ISO` output format of the `DateStyle` setting: `1997-12-17 07:37:16-08`.
    #[default]
    Iso,
    /// The `SQL` output format of the `DateStyle` setting: `12/17/1997 07:37:16 PST`.
    Sql,
    /// The `Postgres` output format of the `DateStyle` setting: `Wed Dec 17 07:37:16 1997 PST`.
    Postgres,
    /// The `German` output format of the `DateStyle` setting: `17.12.1997 07:37:16 PST`.
    German,
}

/// The order of day, month and year in an ambiguous date such as `01/02/03`. It is part of the `DateStyle` setting.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub enum DateOrder {
    #[default]
    Mdy,
    Dmy,
    Ymd,
}

/// A parsed value of the `DateStyle` setting, such as `ISO, MDY`: the output format of dates, and the order of their
/// day, month and year.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub struct DateStyle {
    pub format: DateFormat,
    pub order: DateOrder,
}

impl DateStyle {
    /// Returns the style that results from `SET DateStyle` to `words`, such as `SQL, DMY`. `None` for unknown or
    /// conflicting words.
    ///
    /// If `words` omits the output format or the day/month order, that part comes from `self`. It comes from `initial`
    /// instead if `words` includes `default`.
    pub fn changed(self, words: &str, initial: DateStyle) -> Option<DateStyle> {
        let (mut base, mut format, mut order) = (self, None, None);
        for word in words.split(',').filter(|_| !words.trim().is_empty()) {
            let mut set_format = |new| (*format.get_or_insert(new) == new).then_some(());
            let mut set_order = |new| (*order.get_or_insert(new) == new).then_some(());
            match &*word.trim().trim_matches('"').to_ascii_lowercase() {
                "iso" => set_format(DateFormat::Iso)?,
                "sql" => set_format(DateFormat::Sql)?,
                "postgres" | "postgresql" => set_format(DateFormat::Postgres)?,
                "german" => set_format(DateFormat::German)?,
                "mdy" | "us" | "noneuro" | "noneuropean" => set_order(DateOrder::Mdy)?,
                "dmy" | "euro" | "european" => set_order(DateOrder::Dmy)?,
                "ymd" => set_order(DateOrder::Ymd)?,
                "default" => base = initial,
                _ => return None,
            }
        }
        let implied = (format == Some(DateFormat::German)).then_some(DateOrder::Dmy);
        Some(DateStyle {
            format: format.unwrap_or(base.format),
            order: order.or(implied).unwrap_or(base.order),
        })
    }

    /// The text that `SHOW DateStyle` prints for this style.
    pub fn name(self) -> String {
        let format = match self.format {
            DateFormat::Iso => "ISO",
            DateFormat::Sql => "SQL",
            DateFormat::Postgres => "Postgres",
            DateFormat::German => "German",
        };
        let order = match self.order {
            DateOrder::Mdy => "MDY",
            DateOrder::Dmy => "DMY",
            DateOrder::Ymd => "YMD",
        };
        format!("{format}, {order}")
    }

    /// Formats a date, given in days since 1970, in this style and appends it to `out`.
    pub fn write_date(self, days: i32, out: &mut String) {
        if self.format == DateFormat::Iso || !is_finite_date(days) {
            return format_date(days, out);
        }
        let date = Civil::of(days.into());
        self.write_digits(&date, out);
        out.push_str(date.era);
    }

    /// Appends a timestamp, given in microseconds since 1970. With a `zone` it is written as a `timestamptz` in that zone,
    /// and without one as a `timestamp`.
    pub fn write_timestamp(self, micros: i64, zone: Option<&TimeZone>, out: &mut String) {
        if self.format == DateFormat::Iso || !is_finite(micros) {
            return match zone {
                Some(zone) => format_timestamptz_in(micros, zone, out),
                None => format_timestamp(micros, out),
            };
        }
        let zone = zone.map(|zone| zone.at(micros.div_euclid(1_000_000)));
        let offset = zone.as_ref().map_or(0, |(seconds, _)| *seconds);
        let local = i128::from(micros) + i128::from(offset) * 1_000_000;
        let days = local.div_euclid(DAY_US.into()) as i64;
        let (date, time) = (Civil::of(days), local.rem_euclid(DAY_US.into()) as u64);
        if self.format == DateFormat::Postgres {
            let (month, day) = (MONTHS[date.month as usize - 1], date.day);
            out.push_str(WEEKDAYS[days.rem_euclid(7) as usize]);
            match self.order {
                DateOrder::Dmy => put(out, format_args!(" {day:02} {month} ")),
                DateOrder::Mdy | DateOrder::Ymd => put(out, format_args!(" {month} {day:02} ")),
            }
            write_time(time, out);
            put(out, format_args!(" {:04}", date.year));
        } else {
            self.write_digits(&date, out);
            out.push(' ');
            write_time(time, out);
        }
        if let Some((_, abbreviation)) = zone {
            put(out, format_args!(" {abbreviation}"));
        }
        out.push_str(date.era);
    }

    fn write_digits(self, date: &Civil, out: &mut String) {
        let mark = match self.format {
            DateFormat::German => '.',
            DateFormat::Sql => '/',
            DateFormat::Iso | DateFormat::Postgres => '-',
        };
        let (first, second) = match (self.format, self.order) {
            (DateFormat::German, _) | (_, DateOrder::Dmy) => (date.day, date.month),
            _ => (date.month, date.day),
        };
        let year = date.year;
        put(
            out,
            format_args!("{first:02}{mark}{second:02}{mark}{year:04}"),
        );
    }
}

/// A date with a positive year.
struct Civil {
    year: i64,
    month: u32,
    day: u32,
    era: &'static str,
}

impl Civil {
    fn of(days: i64) -> Civil {
        let (year, month, day) = civil_from_days(days);
        let (year, era) = if year > 0 {
            (year, "")
        } else {
            (1 - year, " BC")
        };
        Civil {
            year,
            month,
            day,
            era,
        }
    }
}

/// The text format of `interval` values, as chosen by the `IntervalStyle` setting.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub enum IntervalStyle {
    /// Writes intervals in PostgreSQL's default style, such as `1 year 2 mons 3 days 04:05:06`.
    #[default]
    Postgres,
    /// Writes intervals with a word for every unit, such as `@ 1 year 2 mons 3 days 4 hours 5 mins 6 secs`.
    Verbose,
    /// The SQL standard style, such as `+1-2 +3 +4:05:06`. In input, a leading minus applies to all fields if there is no
    /// other sign.
    SqlStandard,
    /// Writes intervals as ISO 8601 durations, such as `P1Y2M3DT4H5M6S`.
    Iso8601,
}

impl IntervalStyle {
    /// Looks up an interval style by its name, ignoring case.
    pub fn named(name: &str) -> Option<IntervalStyle> {
        use IntervalStyle::{Iso8601, Postgres, SqlStandard, Verbose};
        let mut all = [Postgres, Verbose, SqlStandard, Iso8601].into_iter();
        all.find(|style| style.name().eq_ignore_ascii_case(name))
    }

    pub fn name(self) -> &'static str {
        match self {
            IntervalStyle::Postgres => "postgres",
            IntervalStyle::Verbose => "postgres_verbose",
            IntervalStyle::SqlStandard => "sql_standard",
            IntervalStyle::Iso8601 => "iso_8601",
        }
    }

    /// Formats `interval` as text in this style, and appends it to `out`.
    pub fn write(self, interval: Interval, out: &mut String) {
        match self {
            IntervalStyle::Postgres => format_interval(interval, out),
            IntervalStyle::Verbose => write_verbose(fields(interval), out),
            IntervalStyle::SqlStandard => write_standard(interval, out),
            IntervalStyle::Iso8601 => write_iso_8601(fields(interval), out),
        }
    }
}

/// Years, months, days, hours, minutes and seconds, each in millionths.
fn fields(interval: Interval) -> [i64; 6] {
    let (months, micros) = (i64::from(interval.months), interval.micros);
    let minutes = micros / 60_000_000;
    let whole = [
        months / 12,
        months % 12,
        interval.days.into(),
        minutes / 60,
        minutes % 60,
    ];
    let [years, months, days, hours, minutes] = whole.map(|value| value * 1_000_000);
    [years, months, days, hours, minutes, micros % 60_000_000]
}

fn put(out: &mut String, text: std::fmt::Arguments<'_>) {
    out.write_fmt(text).expect("a string takes all");
}

fn write_millionths(value: i64, out: &mut String) {
    let (sign, size) = (if value < 0 { "-" } else { "" }, value.unsigned_abs());
    let digits = format!("{sign}{}.{:06}", size / 1_000_000, size % 1_000_000);
    out.push_str(digits.trim_end_matches('0').trim_end_matches('.'));
}

/// If the first field is negative, all are negated and `ago` follows.
fn write_verbose(fields: [i64; 6], out: &mut String) {
    let Some(sign) = fields.iter().find(|v| **v != 0).map(|v| v.signum()) else {
        return out.push_str("@ 0");
    };
    out.push('@');
    let units = ["year", "mon", "day", "hour", "min", "sec"];
    for (value, unit) in fields.into_iter().zip(units).filter(|(v, _)| *v != 0) {
        let value = value * sign;
        let is_one = value == 1_000_000 || unit == "sec" && value == -1_000_000;
        out.push(' ');
        write_millionths(value, out);
        put(
            out,
            format_args!(" {unit}{}", if is_one { "" } else { "s" }),
        );
    }
    out.push_str(if sign < 0 { " ago" } else { "" });
}

fn write_iso_8601(fields: [i64; 6], out: &mut String) {
    if fields == [0; 6] {
        return out.push_str("PT0S");
    }
    out.push('P');
    for (at, (value, designator)) in fields.into_iter().zip("YMDHMS".chars()).enumerate() {
        if at == 3 && fields[3..] != [0; 3] {
            out.push('T');
        }
        if value != 0 {
            write_millionths(value, out);
            out.push(designator);
        }
    }
}

/// The standard has intervals of years and months, and of days and time, with one sign. Others get all three parts,
/// each with a sign.
fn write_standard(interval: Interval, out: &mut String) {
    let parts = [
        interval.months.into(),
        interval.days.into(),
        interval.micros,
    ];
    let [months, days, micros] = parts.map(i64::unsigned_abs);
    let years = format!("{}-{}", months / 12, months % 12);
    let mut padded = String::new();
    write_time(micros, &mut padded);
    let time = padded.strip_prefix('0').unwrap_or(&padded);
    let is_negative = parts.iter().any(|part| *part < 0);
    let minus = if is_negative { "-" } else { "" };
    let has_both_signs = is_negative && parts.iter().any(|part| *part > 0);
    match (months, days, micros) {
        (0, 0, 0) => out.push('0'),
        (_, 0, 0) => put(out, format_args!("{minus}{years}")),
        (0, 0, _) => put(out, format_args!("{minus}{time}")),
        (0, ..) if !has_both_signs => put(out, format_args!("{minus}{days} {time}")),
        _ => {
            let [a, b, c] = parts.map(|part| if part < 0 { '-' } else { '+' });
            put(out, format_args!("{a}{years} {b}{days} {c}{time}"));
        }
    }
}
