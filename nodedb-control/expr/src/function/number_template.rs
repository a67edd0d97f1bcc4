//! Templates of `to_char` and `to_number`: places for digits (`9`, `0`), point and groups (`.` `,` `D` `G`), signs (`S`
//! `MI` `PL` `SG` `PR`), `V`, `EEEE`, `RN`, `TH`, `L`, `FM`, and quoted text. The locale is "C": a blank for the
//! currency, and a comma between groups.
//!
//! Unusual templates give what they give in PostgreSQL, also where that looks like an accident.
//! `oracles/functions/number_templates.py` compares random ones.

pub(super) mod input;
mod output;

use nodedb_types::budget;
use nodedb_types::{Failure, Result, SqlState};

use super::template::{check_template, literal};

pub(super) use output::FUNCTIONS;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Part<'t> {
    /// Blank when there is no digit.
    Nine,
    Zero,
    Point,
    Group,
    /// Minus, else plus, next to the digits.
    Sign,
    Minus,
    Plus,
    SignHere,
    Brackets,
    Shift,
    Currency,
    Bare,
    Blank,
    Exponent,
    /// An ordinal suffix. The flag is set for upper case.
    Ordinal(bool),
    /// A Roman numeral. The flag is set for upper case.
    Roman(bool),
    /// A word that has no effect.
    Ignored,
    Text(&'t str),
}

/// A word comes before the shorter ones that it begins with.
const WORDS: [(&str, Part<'static>); 21] = [
    ("9", Part::Nine),
    ("0", Part::Zero),
    (".", Part::Point),
    ("D", Part::Point),
    (",", Part::Group),
    ("G", Part::Group),
    ("FM", Part::Bare),
    ("MI", Part::Minus),
    ("PL", Part::Plus),
    ("PR", Part::Brackets),
    ("SG", Part::SignHere),
    ("SP", Part::Ignored),
    ("S", Part::Sign),
    ("V", Part::Shift),
    ("L", Part::Currency),
    ("B", Part::Blank),
    ("C", Part::Ignored),
    ("EEEE", Part::Exponent),
    ("TH", Part::Ordinal(true)),
    ("RN", Part::Roman(true)),
    ("rn", Part::Roman(false)),
];

#[derive(Default)]
struct Template<'t> {
    parts: Vec<Part<'t>>,
    signs: Signs,
    is_bare: bool,
    is_blank: bool,
    is_roman: bool,
    has_exponent: bool,
    has_point: bool,
    /// Places before the point, and behind it.
    before: usize,
    behind: usize,
    /// The number of nines behind a `V`.
    shift: Option<usize>,
    /// The number of places before the first `0`, if that stands before the point.
    first_zero: Option<usize>,
    /// The number of places up to the last `0`.
    last_zero: usize,
}

/// The ways in which a template shows the sign.
#[derive(Clone, Copy, Default, PartialEq)]
struct Signs {
    /// It has an `S`.
    is_anchored: bool,
    /// The number of places before an `S` that stands before the point.
    leading: Option<usize>,
    has_minus: bool,
    has_plus: bool,
    has_brackets: bool,
}

fn refuse(is_wrong: bool, message: &str) -> Result<()> {
    if is_wrong {
        Err(Failure::new(SqlState::SyntaxError, message.to_owned()))
    } else {
        Ok(())
    }
}

/// The word at the start of `rest`, with its length. It is all in upper or all in lower case.
fn word_of(rest: &str) -> Option<(Part<'static>, usize)> {
    let written = |word: &str| rest.get(..word.len());
    let is_lower = |own: &str| !own.bytes().any(|byte| byte.is_ascii_uppercase());
    WORDS.iter().find_map(|(word, part)| {
        let part = match (written(word)?, *part) {
            (own, part) if own == *word => part,
            (own, _) if !own.eq_ignore_ascii_case(word) || !is_lower(own) => return None,
            (_, Part::Ordinal(_)) => Part::Ordinal(false),
            (_, Part::Roman(_)) => return None,
            (_, part) => part,
        };
        Some((part, word.len()))
    })
}

impl<'t> Template<'t> {
    fn parse(text: &'t str) -> Result<Template<'t>> {
        check_template(text)?;
        let (mut template, mut rest) = (Template::default(), text);
        while !rest.is_empty() {
            budget::spend(64);
            rest = match word_of(rest) {
                Some((part, length)) => {
                    template.add(part)?;
                    &rest[length..]
                }
                None => literal(rest, |text| template.parts.push(Part::Text(text))),
            };
        }
        Ok(template)
    }

    fn add(&mut self, part: Part<'t>) -> Result<()> {
        const POINT_AND_SHIFT: &str = "cannot use \"V\" and decimal point together";
        refuse(self.has_exponent, "\"EEEE\" must be the last pattern used")?;
        match part {
            Part::Nine | Part::Zero => self.add_place(part == Part::Zero)?,
            Part::Point => {
                refuse(self.has_point, "multiple decimal points")?;
                refuse(self.shift.is_some(), POINT_AND_SHIFT)?;
                self.has_point = true;
            }
            Part::Shift => {
                refuse(self.has_point, POINT_AND_SHIFT)?;
                self.shift.get_or_insert(0);
            }
            Part::Sign | Part::Minus | Part::Plus | Part::SignHere | Part::Brackets => {
                let leading = (!self.has_point).then_some(self.before);
                self.signs.add(part, leading)?;
            }
            Part::Bare => self.is_bare = true,
            Part::Blank => self.is_blank |= self.before + self.behind == 0,
            Part::Roman(_) => self.is_roman = true,
            Part::Exponent => {
                let has_mode = self.is_blank || self.is_bare || self.is_roman;
                refuse(
                    has_mode || self.shift.is_some() || self.signs != Signs::default(),
                    "\"EEEE\" is incompatible with other formats",
                )?;
                self.has_exponent = true;
            }
            _ => {}
        }
        self.parts.push(part);
        Ok(())
    }

    fn add_place(&mut self, is_zero: bool) -> Result<()> {
        let message = if is_zero {
            "\"0\" must be ahead of \"PR\""
        } else {
            "\"9\" must be ahead of \"PR\""
        };
        refuse(self.signs.has_brackets, message)?;
        if is_zero && !self.has_point {
            self.first_zero.get_or_insert(self.before);
        }
        match &mut self.shift {
            Some(shift) if !is_zero => *shift += 1,
            _ if self.has_point => self.behind += 1,
            _ => self.before += 1,
        }
        if is_zero {
            self.last_zero = self.before + self.behind;
        }
        Ok(())
    }
}

impl Signs {
    fn add(&mut self, part: Part<'_>, leading: Option<usize>) -> Result<()> {
        let is_placed = self.has_minus || self.has_plus;
        let with_anchor = "cannot use \"S\" and \"PL\"/\"MI\"/\"SG\"/\"PR\" together";
        match part {
            Part::Sign => {
                refuse(self.is_anchored, "cannot use \"S\" twice")?;
                refuse(is_placed || self.has_brackets, with_anchor)?;
                (self.is_anchored, self.leading) = (true, leading);
            }
            Part::Brackets => {
                let message = "cannot use \"PR\" and \"S\"/\"PL\"/\"MI\"/\"SG\" together";
                refuse(self.is_anchored || is_placed, message)?;
                self.has_brackets = true;
            }
            _ => {
                refuse(self.is_anchored, with_anchor)?;
                self.has_minus |= part != Part::Plus;
                self.has_plus |= part != Part::Minus;
            }
        }
        Ok(())
    }
}
