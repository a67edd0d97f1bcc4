//! The settings of a session that the text forms of values depend on.

use crate::datatype::table::geometric::is_geometric;
use crate::datatype::table::range::Kind;
use crate::datatype::table::time::TIME;
use crate::datatype::table::timetz::TIMETZ;
use crate::datetime::{DateFormat, DateOrder, DateStyle, IntervalStyle, TimeZone};
use crate::value::DataType;

/// The session settings that affect how values are parsed from text and printed: the time zone, `DateStyle` and
/// others.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct Style {
    pub zone: TimeZone,
    pub formats: Formats,
}

/// The session settings that only affect how values are parsed and printed, such as `DateStyle`. The time zone also
/// affects computations, so it is a separate field of [`Style`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
pub struct Formats {
    pub dates: DateStyle,
    pub intervals: IntervalStyle,
    /// The setting `extra_float_digits`, if it is between -15 and 0. `None` selects the shortest text that round-trips.
    pub float_digits: Option<i8>,
    /// Whether the setting `bytea_output` is `escape`.
    pub escapes_bytes: bool,
}

/// The type of the elements of an array, of the bounds of a range, or the type itself.
fn innermost(of: DataType) -> DataType {
    let of = of.element_or_self();
    Kind::of_either(of).map_or(of.unrounded(), |kind| kind.subtype)
}

impl Formats {
    /// Whether these session settings, such as `DateStyle`, may change how values of type `of` are printed, compared
    /// with the default settings.
    pub fn change_output(self, of: DataType) -> bool {
        self != Formats::default()
            && match innermost(of) {
                DataType::Date | DataType::Timestamp | DataType::TimestampTz => {
                    self.dates.format != DateFormat::Iso
                }
                DataType::Interval => self.intervals != IntervalStyle::default(),
                DataType::Float4 | DataType::Float8 => self.float_digits.is_some(),
                shape if is_geometric(shape) => self.float_digits.is_some(),
                DataType::Bytea => self.escapes_bytes,
                DataType::Record(_) => true,
                _ => false,
            }
    }

    /// Whether this `DateStyle` or `IntervalStyle` may change how text is parsed as type `of`, compared with the
    /// default settings. For example, the date order decides whether `01/02/2020` is in January or in February.
    pub fn change_input(self, of: DataType) -> bool {
        let dates = self.dates.order != DateOrder::default();
        let intervals = self.intervals == IntervalStyle::SqlStandard;
        (dates || intervals)
            && match innermost(of) {
                DataType::Date | DataType::Timestamp | DataType::TimestampTz | TIME | TIMETZ => {
                    dates
                }
                DataType::Interval => intervals,
                DataType::Record(_) => true,
                _ => false,
            }
    }
}

impl Style {
    /// Creates settings for parsing and printing values in the time zone `zone`. All other settings, such as
    /// `DateStyle`, have their default values.
    pub fn in_zone(zone: TimeZone) -> Style {
        Style {
            zone,
            formats: Formats::default(),
        }
    }

    /// Whether these session settings may change how values of type `of` are printed, compared with the default
    /// settings and the time zone UTC.
    pub fn changes_output(&self, of: DataType) -> bool {
        self.formats.change_output(of) || !self.zone.is_utc() && of.has_time_zone()
    }

    /// Serialises these session settings (time zone, `DateStyle` and so on) as one string, so that they can be passed
    /// as an argument to a SQL function. [`Style::named`] parses the string.
    pub fn name(&self) -> String {
        let Formats {
            dates,
            intervals,
            float_digits,
            escapes_bytes,
        } = self.formats;
        let (dates, intervals, digits) =
            (dates.name(), intervals.name(), float_digits.unwrap_or(1));
        let bytes = if escapes_bytes { "escape" } else { "hex" };
        format!("{dates};{intervals};{digits};{bytes};{}", self.zone.name())
    }

    /// Restores session settings (time zone, `DateStyle` and so on) from the string that [`Style::name`] made of them.
    /// `None` if the string is malformed.
    pub fn named(name: &str) -> Option<Style> {
        let mut parts = name.splitn(5, ';');
        let formats = Formats {
            dates: DateStyle::default().changed(parts.next()?, DateStyle::default())?,
            intervals: IntervalStyle::named(parts.next()?)?,
            float_digits: Some(parts.next()?.parse().ok()?).filter(|digits| *digits <= 0),
            escapes_bytes: parts.next()? == "escape",
        };
        let zone = TimeZone::named(parts.next()?)?;
        Some(Style { zone, formats })
    }
}
