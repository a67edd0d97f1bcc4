//! The settings of a session that the text forms of values depend on.

use crate::datatype::table::range::Kind;
use crate::datatype::table::time::TIME;
use crate::datatype::table::timetz::TIMETZ;
use crate::datetime::{DateFormat, DateOrder, DateStyle, IntervalStyle, TimeZone};
use crate::value::DataType;

/// The session settings that [`parse_in`](super::parse_in) and [`format_in`](super::format_in) depend on.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug)]
pub struct Style {
    pub zone: TimeZone,
    pub formats: Formats,
}

/// The settings in a [`Style`] that affect only the text form of values, and not computations.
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
    /// Whether these settings can make the text output of the type `of` differ from the default output.
    pub fn change_output(self, of: DataType) -> bool {
        self != Formats::default()
            && match innermost(of) {
                DataType::Date | DataType::Timestamp | DataType::TimestampTz => {
                    self.dates.format != DateFormat::Iso
                }
                DataType::Interval => self.intervals != IntervalStyle::default(),
                DataType::Float4 | DataType::Float8 => self.float_digits.is_some(),
                DataType::Bytea => self.escapes_bytes,
                DataType::Record(_) => true,
                _ => false,
            }
    }

    /// Whether these settings can change how text is parsed as the type `of`, compared with the default settings.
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
    /// Creates a style with the given time zone and the default formats.
    pub fn in_zone(zone: TimeZone) -> Style {
        Style {
            zone,
            formats: Formats::default(),
        }
    }

    /// Whether this style can change the text output of the type `of`, compared with the default output of
    /// [`format`](super::format).
    pub fn changes_output(&self, of: DataType) -> bool {
        self.formats.change_output(of) || !self.zone.is_utc() && of.has_time_zone()
    }

    /// Serialises the style to a text that [`Style::named`] parses, so that a style can be passed as a function argument.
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

    /// Parses a style from the text that [`Style::name`] returns.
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
