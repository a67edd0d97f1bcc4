//! The proleptic Gregorian calendar as arithmetic on day numbers.
//!
//! After Howard Hinnant, "chrono-Compatible Low-Level Date Algorithms" (`days_from_civil`,
//! `civil_from_days`): years start in March, so that the leap day is the last of its year, and
//! the 400-year era makes every division one of non-negative numbers. Centuries and years are
//! found in quarter days (Neri and Schneider, "Euclidean affine functions and their application to
//! calendar algorithms", 2022).

/// Microseconds in a day.
pub const DAY_US: i64 = 86_400_000_000;

/// Converts a date to days since 1970-01-01. `year` is astronomical: 0 is 1 BC. `month` must be 1 to 12 and `day` 1 to 31;
/// neither is checked.
#[inline]
pub fn days_from_civil(year: i64, month: u32, day: u32) -> i64 {
    let year = if month <= 2 { year - 1 } else { year };
    let era = year.div_euclid(400);
    let year_of_era = year.rem_euclid(400);
    let month_from_march = i64::from((month + 9) % 12);
    let day_of_year = (153 * month_from_march + 2) / 5 + i64::from(day) - 1;
    let day_of_era = year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year;
    era * 146_097 + day_of_era - 719_468
}

/// Converts days since 1970-01-01 to a year, a month (1 to 12) and a day (1 to 31). The year is astronomical: 0 is 1 BC.
#[inline]
pub fn civil_from_days(days: i64) -> (i64, u32, u32) {
    let days = days + 719_468;
    let era = days.div_euclid(146_097);
    let quarter_days = 4 * days.rem_euclid(146_097) as u32 + 3;
    let (century, of_century) = (quarter_days / 146_097, (quarter_days % 146_097) | 3);
    let (year_of_era, day_of_year) = (100 * century + of_century / 1_461, of_century % 1_461 / 4);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let is_next_year = month_from_march >= 10;
    let month = month_from_march + 3 - 12 * u32::from(is_next_year);
    let year = era * 400 + i64::from(year_of_era) + i64::from(is_next_year);
    (year, month, day)
}

/// Returns the number of days in a month. `year` is astronomical: 0 is 1 BC.
pub fn days_in_month(year: i64, month: u32) -> u32 {
    let leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    match month {
        4 | 6 | 9 | 11 => 30,
        2 if leap => 29,
        2 => 28,
        _ => 31,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_days() {
        assert_eq!(days_from_civil(1970, 1, 1), 0);
        assert_eq!(days_from_civil(2000, 3, 1), 11_017);
        assert_eq!(days_from_civil(1969, 12, 31), -1);
        assert_eq!(civil_from_days(11_016), (2000, 2, 29));
    }

    #[test]
    fn every_day_of_four_centuries_follows_its_predecessor() {
        let (mut year, mut month, mut day) = (-1, 1, 1);
        let first = days_from_civil(year, month, day);
        for number in first..first + 146_097 * 2 {
            assert_eq!(civil_from_days(number), (year, month, day));
            assert_eq!(days_from_civil(year, month, day), number);
            day += 1;
            if day > days_in_month(year, month) {
                (day, month) = (1, month + 1);
            }
            if month > 12 {
                (month, year) = (1, year + 1);
            }
        }
    }
}
