//! Time zones: the names of the IANA database, offsets in POSIX form, and abbreviations.
//!
//! The transitions come from `chrono-tz`, which has them compiled in up to the year 2099. The rules
//! of a later year are those of an earlier one that has the same calendar.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::{Arc, LazyLock};

use chrono::{DateTime, Offset, TimeZone as _};
use chrono_tz::{OffsetComponents, OffsetName, TZ_VARIANTS, Tz, TzOffset};

use super::calendar::{civil_from_days, days_from_civil, days_in_month};
use super::daylight::Rules;
use super::{abbreviation, format_offset};
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;

const DAY_SECONDS: i64 = 86_400;
/// First second of the year 2100, from which on the database has no transitions.
const KNOWN_UNTIL: i64 = 4_102_444_800;
/// Farthest offset that a POSIX form may have, hours: PostgreSQL's limit.
const OFFSET_HOURS_MAX: i32 = 167;
/// The longest POSIX form. Its abbreviation can be printed with each timestamp of a result.
const POSIX_BYTES_MAX: usize = 64;

/// A time zone.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TimeZone {
    Named(Tz),
    /// A time zone with a constant offset from UTC.
    Fixed {
        /// Seconds east of UTC.
        seconds: i32,
        /// The zone's name in POSIX form, in which the sign of the offset is inverted: `<+02>-02`.
        name: Arc<str>,
    },
    /// A time zone in POSIX notation that has daylight saving time.
    Seasonal(Arc<Seasons>),
    /// The zone for the abbreviation `MSK` (Moscow time). Its offset is UTC+3, except for some years in which it was UTC+4.
    MoscowStandard,
}

/// A POSIX time zone with daylight saving, such as `CET-1CEST,M3.5.0,M10.5.0/3`. Fields that hold two values list standard
/// time first and daylight time second.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Seasons {
    name: String,
    abbreviations: [String; 2],
    /// Seconds east of UTC.
    offsets: [i32; 2],
    rules: Rules,
}

/// When `MSK` was four hours east of UTC and not three, from 2011 to 2014.
const MSK_ADVANCED: std::ops::Range<i64> = 1_301_180_400..1_414_274_400;

impl Default for TimeZone {
    fn default() -> TimeZone {
        TimeZone::Named(Tz::UTC)
    }
}

/// Every name, sorted without regard to case.
static NAMES: LazyLock<Vec<Tz>> = LazyLock::new(|| {
    let mut all = TZ_VARIANTS.to_vec();
    all.sort_by(|a, b| in_any_case(a.name(), b.name()));
    all
});

fn in_any_case(a: &str, b: &str) -> Ordering {
    let b = b.bytes().map(|b| b.to_ascii_lowercase());
    a.bytes().map(|b| b.to_ascii_lowercase()).cmp(b)
}

impl TimeZone {
    /// Parses a value of the `TimeZone` setting: a case-insensitive IANA name such as `Europe/Berlin`, or a POSIX offset.
    /// POSIX offsets are positive west of UTC, so `UTC+3` is three hours behind UTC.
    pub fn named(text: &str) -> Option<TimeZone> {
        match NAMES.binary_search_by(|zone| in_any_case(zone.name(), text)) {
            Ok(at) => Some(TimeZone::Named(NAMES[at])),
            Err(_) => posix(text),
        }
    }

    /// Iterates over all time zones of the IANA database, sorted by name.
    pub fn all() -> impl Iterator<Item = TimeZone> {
        NAMES.iter().copied().map(TimeZone::Named)
    }

    /// Lists the abbreviations that input accepts, in alphabetical order. Each has its offset in seconds at the given Unix
    /// time, and whether it stands for daylight saving time.
    pub fn abbreviations(unix_seconds: i64) -> Vec<(&'static str, i32, bool)> {
        let described = |word: &'static str| {
            let zone = TimeZone::of_operand(word).ok()?;
            let is_daylight = abbreviation::is_daylight(word) || zone.is_daylight(unix_seconds);
            Some((word, zone.offset_at(unix_seconds), is_daylight))
        };
        let words = abbreviation::all().chain(["MSK"]);
        let mut all: Vec<_> = words.filter_map(described).collect();
        all.sort_unstable();
        all
    }

    /// Whether daylight saving time is in effect in this zone at the given Unix time. Always false unless the zone is from
    /// the IANA database, such as `Europe/Berlin`. The result is valid only before the year 2100.
    pub fn is_daylight(&self, unix_seconds: i64) -> bool {
        let (TimeZone::Named(zone), Some(moment)) =
            (self, DateTime::from_timestamp(unix_seconds, 0))
        else {
            return false;
        };
        let offset = zone.offset_from_utc_datetime(&moment.naive_utc());
        !offset.dst_offset().is_zero()
    }

    /// Parses a time zone as it is written after `AT TIME ZONE` or inside a timestamp literal. The text is tried first as
    /// an abbreviation (`PST`), then as a zone name (`Europe/Berlin`) or an offset. Fails with 22023 for an unknown zone.
    pub fn of_operand(text: &str) -> Result<TimeZone> {
        if let Some(minutes) = abbreviation::minutes(text) {
            return Ok(TimeZone::abbreviated(text, i32::from(minutes) * 60));
        }
        if text.eq_ignore_ascii_case("MSK") {
            return Ok(TimeZone::MoscowStandard);
        }
        let text = abbreviation::place(text).unwrap_or(text);
        TimeZone::named(text).ok_or_else(|| {
            Failure::new(
                SqlState::InvalidParameterValue,
                format!("time zone \"{text}\" not recognized"),
            )
            .with_hint("Use a name such as Europe/Berlin or an offset such as +02:00.")
        })
    }

    /// Creates a time zone with a fixed offset, in seconds east of UTC. It is named as in PostgreSQL: two hours east is
    /// `<+02>-02`.
    pub fn of_offset(seconds: i32) -> TimeZone {
        let digits = |seconds: i32| {
            let mut out = String::new();
            format_offset(seconds, false, &mut out);
            out
        };
        let west = match seconds {
            0 => "-00".to_owned(),
            seconds => digits(-seconds),
        };
        TimeZone::Fixed {
            seconds,
            name: format!("<{}>{west}", digits(seconds)).into(),
        }
    }

    fn abbreviated(word: &str, seconds: i32) -> TimeZone {
        let TimeZone::Fixed { name, .. } = TimeZone::of_offset(seconds) else {
            unreachable!("an offset is fixed");
        };
        let west = name.split_once('>').map_or("", |(_, west)| west);
        TimeZone::Fixed {
            seconds,
            name: format!("<{}>{west}", word.to_ascii_uppercase()).into(),
        }
    }

    /// The name that `SHOW TimeZone` prints. [`TimeZone::named`] parses it.
    pub fn name(&self) -> &str {
        match self {
            TimeZone::Named(zone) => zone.name(),
            TimeZone::Fixed { name, .. } => name,
            TimeZone::Seasonal(seasons) => &seasons.name,
            TimeZone::MoscowStandard => "MSK",
        }
    }

    /// Whether this is the named zone `UTC` or `Etc/UTC`. Other zones with a zero offset do not count.
    pub fn is_utc(&self) -> bool {
        matches!(self, TimeZone::Named(Tz::UTC | Tz::Etc__UTC))
    }

    /// Returns the zone's offset in seconds east of UTC, and its abbreviation, at a given moment.
    pub fn at(&self, unix_seconds: i64) -> (i32, Cow<'_, str>) {
        let zone = match self {
            TimeZone::Named(zone) => zone,
            TimeZone::Fixed { seconds, name } => return (*seconds, abbreviation_of(name).into()),
            TimeZone::Seasonal(own) => {
                let at = usize::from(own.rules.is_daylight(unix_seconds, own.offsets));
                return (own.offsets[at], own.abbreviations[at].as_str().into());
            }
            TimeZone::MoscowStandard => {
                let hours = 3 + i32::from(MSK_ADVANCED.contains(&unix_seconds));
                return (hours * 3600, "MSK".into());
            }
        };
        let found = offset_of_named(zone, unix_seconds);
        let seconds = found.fix().local_minus_utc();
        let abbreviation = match found.abbreviation() {
            Some(name) => name.to_owned(),
            None => found.to_string(),
        };
        (seconds, abbreviation.into())
    }

    /// Returns the zone's offset at the given Unix time, in seconds east of UTC.
    pub fn offset_at(&self, unix_seconds: i64) -> i32 {
        match self {
            TimeZone::Fixed { seconds, .. } => *seconds,
            TimeZone::Named(Tz::UTC | Tz::Etc__UTC) => 0,
            TimeZone::Named(zone) => offset_of_named(zone, unix_seconds).fix().local_minus_utc(),
            _ => self.at(unix_seconds).0,
        }
    }

    /// Returns the zone's offset in seconds east of UTC, or `None` if the offset has ever changed.
    pub fn fixed_offset(&self) -> Option<i32> {
        // A zone of a place began with local mean time. The others change twice a year or never.
        let [first, winter, summer] = [i64::MIN, KNOWN_UNTIL - 1, KNOWN_UNTIL - DAY_SECONDS * 183]
            .map(|at| self.offset_at(at));
        (first == winter && winter == summer).then_some(first)
    }

    /// Returns the zone's offset, in seconds east of UTC, when its clocks show `local_micros`. A time that a clock change
    /// skips gets the offset from before the change. A time that occurs twice gets the offset from after it.
    pub fn offset_of_local(&self, local_micros: i64) -> Result<i32> {
        Ok(((local_micros - self.moment(local_micros)?) / 1_000_000) as i32)
    }

    /// Converts a UTC time to local time, both in microseconds since 1970-01-01 00:00. Fails with 22008 if the result is
    /// out of range.
    pub fn local(&self, micros: i64) -> Result<i64> {
        let offset = self.offset_at(micros.div_euclid(1_000_000));
        shifted(micros, i64::from(offset))
    }

    /// Converts a local time to UTC. Fails with 22008 if the result is out of range.
    ///
    /// Clock changes are handled as in PostgreSQL. A skipped local time uses the offset from before the change, and a
    /// repeated local time uses the offset from after it.
    pub fn moment(&self, local_micros: i64) -> Result<i64> {
        let local = local_micros.div_euclid(1_000_000);
        // No offset is as far as a day, so these lie on either side of a change near the time.
        let before = i64::from(self.offset_at(local - DAY_SECONDS));
        let after = i64::from(self.offset_at(local + DAY_SECONDS));
        let is_after = before != after
            && i64::from(self.offset_at(local - after)) == after
            && (i64::from(self.offset_at(local - before)) != before || before > after);
        // An abbreviation has the meaning of the moment that is so found.
        let is_after = is_after
            || *self == TimeZone::MoscowStandard
                && i64::from(self.offset_at(local - before)) == after;
        shifted(local_micros, -if is_after { after } else { before })
    }
}

/// The offset of a zone of the IANA database at a given moment.
fn offset_of_named(zone: &Tz, unix_seconds: i64) -> TzOffset {
    let offset = |seconds: i64| {
        // Within four centuries of 1970, which chrono holds.
        let moment = DateTime::from_timestamp(seconds, 0).unwrap_or_default();
        zone.offset_from_utc_datetime(&moment.naive_utc())
    };
    if unix_seconds < KNOWN_UNTIL {
        // Before 1800 there is local mean time only.
        offset(unix_seconds.max(-5_364_662_400))
    } else {
        let (winter, summer) = (
            offset(KNOWN_UNTIL - 1),
            offset(KNOWN_UNTIL - DAY_SECONDS * 183),
        );
        if winter.fix() == summer.fix() {
            winter
        } else {
            offset(same_calendar(unix_seconds))
        }
    }
}

fn shifted(micros: i64, seconds: i64) -> Result<i64> {
    if !super::is_finite(micros) {
        return Ok(micros);
    }
    micros
        .checked_add(seconds * 1_000_000)
        .ok_or_else(|| Failure::new(SqlState::DatetimeOverflow, "timestamp out of range"))
        .and_then(super::check_timestamp)
}

/// Maps a moment to the same date and time in a year from 2072 to 2099 that has the same calendar: the same first weekday
/// and the same length.
fn same_calendar(unix_seconds: i64) -> i64 {
    let year = civil_from_days(unix_seconds.div_euclid(DAY_SECONDS)).0;
    let shape = |year| {
        (
            days_from_civil(year, 1, 1).rem_euclid(7),
            days_in_month(year, 2),
        )
    };
    let alike = (2072..2100).find(|other| shape(*other) == shape(year));
    let days = days_from_civil(alike.unwrap_or(2099), 1, 1) - days_from_civil(year, 1, 1);
    unix_seconds + days * DAY_SECONDS
}

/// The first part of a POSIX form.
fn abbreviation_of(name: &str) -> &str {
    match name.strip_prefix('<') {
        Some(quoted) => quoted.split('>').next().unwrap_or(quoted),
        None => name
            .split(|c: char| !c.is_ascii_alphabetic())
            .next()
            .unwrap_or(name),
    }
}

/// An abbreviation and an offset to the west. Those of daylight time and its rules may follow.
fn posix(text: &str) -> Option<TimeZone> {
    /// Splits off an abbreviation and the offset behind it.
    fn part(text: &str) -> Option<(&str, &str)> {
        let rest = match text.strip_prefix('<') {
            Some(quoted) => quoted.split_once('>')?.1,
            None => text.trim_start_matches(|c: char| c.is_ascii_alphabetic()),
        };
        let end = rest.find(|c: char| !c.is_ascii_digit() && !"+-:".contains(c));
        Some(rest.split_at(end.unwrap_or(rest.len())))
    }
    let name = (text.len() <= POSIX_BYTES_MAX).then(|| text.to_ascii_uppercase())?;
    let (offset, daylight) = part(&name)?;
    let seconds = -signed_seconds(offset)?;
    if daylight.is_empty() {
        let name = name.into();
        return Some(TimeZone::Fixed { seconds, name });
    }
    let (offset, rules) = part(daylight).filter(|_| !abbreviation_of(daylight).is_empty())?;
    let advanced = match offset {
        "" => seconds + 3600,
        offset => -signed_seconds(offset)?,
    };
    Some(TimeZone::Seasonal(Arc::new(Seasons {
        abbreviations: [&name, daylight].map(|part| abbreviation_of(part).to_owned()),
        offsets: [seconds, advanced],
        rules: Rules::parse(rules)?,
        name,
    })))
}

/// Parses `hh`, `hh:mm` or `hh:mm:ss`, with an optional sign, into seconds.
pub(super) fn signed_seconds(text: &str) -> Option<i32> {
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    let mut seconds = 0;
    for (at, part) in digits.split(':').enumerate() {
        let (unit, max) = *[(3600, OFFSET_HOURS_MAX), (60, 59), (1, 59)].get(at)?;
        let is_number =
            !part.is_empty() && part.len() <= 3 && part.bytes().all(|b| b.is_ascii_digit());
        let number: i32 = part.parse().ok().filter(|n| is_number && *n <= max)?;
        seconds += number * unit;
    }
    Some(sign * seconds)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::datetime::{format_timestamp, parse_timestamp};

    fn zone(name: &str) -> TimeZone {
        TimeZone::named(name).unwrap_or_else(|| panic!("{name} is known"))
    }

    fn moment(name: &str, local: &str) -> String {
        let mut out = String::new();
        let local = parse_timestamp(local).expect("a timestamp");
        format_timestamp(zone(name).moment(local).expect("in range"), &mut out);
        out
    }

    #[test]
    fn names_are_found_in_any_case() {
        assert_eq!(zone("europe/BERLIN").name(), "Europe/Berlin");
        assert_eq!(zone("utc").name(), "UTC");
        for all in TZ_VARIANTS {
            assert_eq!(zone(all.name()), TimeZone::Named(all));
        }
        for unknown in [
            "",
            "Mars/Olympus",
            "PST",
            "UTC+",
            "UTC+1:60",
            "UTC+168",
            "Europe/Berlin ",
        ] {
            assert_eq!(TimeZone::named(unknown), None, "{unknown}");
        }
    }

    #[test]
    fn offsets_in_posix_form_count_to_the_west() {
        for (text, name, seconds, abbreviation) in [
            ("foo+3", "FOO+3", -10_800, "FOO"),
            ("<+02:30>-02:30", "<+02:30>-02:30", 9_000, "+02:30"),
            ("+05:30", "+05:30", -19_800, ""),
            ("UTC0", "UTC0", 0, "UTC"),
        ] {
            let zone = zone(text);
            assert_eq!(
                (zone.name(), zone.at(0)),
                (name, (seconds, abbreviation.into()))
            );
        }
        assert_eq!(TimeZone::of_offset(-25_200).name(), "<-07>+07");
        assert_eq!(TimeZone::of_offset(19_800).name(), "<+05:30>-05:30");
        assert_eq!(TimeZone::of_offset(0).name(), "<+00>-00");
    }

    #[test]
    fn times_that_are_skipped_or_shown_twice_have_one_moment() {
        for (local, utc) in [
            ("2024-03-31 01:59:59", "2024-03-31 00:59:59"),
            ("2024-03-31 02:30:00", "2024-03-31 01:30:00"),
            ("2024-03-31 03:00:00", "2024-03-31 01:00:00"),
            ("2024-10-27 01:59:59", "2024-10-26 23:59:59"),
            ("2024-10-27 02:30:00", "2024-10-27 01:30:00"),
            ("2024-10-27 03:00:00", "2024-10-27 02:00:00"),
        ] {
            assert_eq!(moment("Europe/Berlin", local), utc, "{local}");
        }
    }

    #[test]
    fn rules_go_on_after_the_last_known_year() {
        assert_eq!(
            moment("Europe/Berlin", "2500-07-01 12:00:00"),
            "2500-07-01 10:00:00"
        );
        assert_eq!(
            moment("Europe/Berlin", "2500-12-01 12:00:00"),
            "2500-12-01 11:00:00"
        );
        assert_eq!(
            moment("Africa/Casablanca", "2500-07-01 12:00:00"),
            "2500-07-01 11:00:00"
        );
        assert_eq!(
            zone("America/New_York").offset_at(i64::MAX / 1_000_000),
            -18_000
        );
    }

    #[test]
    fn abbreviations_come_first_in_operands() {
        let summer = 1_720_000_000;
        assert_eq!(zone("CET").offset_at(summer), 7_200);
        assert_eq!(
            TimeZone::of_operand("cet")
                .expect("known")
                .offset_at(summer),
            3_600
        );
        let unknown = TimeZone::of_operand("foo").expect_err("unknown");
        assert_eq!(unknown.code(), SqlState::InvalidParameterValue);
    }
}
