//! `to_number`: reads a number by a template.
//!
//! A place for a digit takes one character, whatever it is, and a blank and a sign before it. Other parts of the
//! template never take a digit.

use nodedb_types::numeric::Numeric;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, text};

use super::super::{Function, NUMERIC_TYPE, TEXT, arguments, row};
use super::{Part, Template};

/// The decimals that a `V` adds to the result.
const SHIFT_SCALE: i32 = 16;

#[derive(Default)]
struct Reader<'t> {
    rest: &'t str,
    sign: Option<char>,
    whole: String,
    /// From the point on.
    fraction: Option<String>,
}

impl Reader<'_> {
    fn take_if(&mut self, is_wanted: impl Fn(char) -> bool) -> Option<char> {
        let next = self.rest.chars().next().filter(|c| is_wanted(*c))?;
        self.rest = &self.rest[next.len_utf8()..];
        Some(next)
    }

    fn skip_symbol(&mut self) {
        self.take_if(|c| !c.is_ascii_digit() && !".,+-".contains(c));
    }

    fn take_sign(&mut self, signs: &str) -> bool {
        let sign = self.take_if(|c| signs.contains(c));
        self.sign = sign.or(self.sign);
        sign.is_some()
    }

    fn has_digits(&self) -> bool {
        !self.whole.is_empty()
            || self
                .fraction
                .as_ref()
                .is_some_and(|digits| !digits.is_empty())
    }

    fn place(&mut self, part: Part<'_>, template: &Template<'_>) {
        let signs = template.signs;
        self.take_if(|c| c == ' ');
        if part != Part::Point && self.sign.is_none() && !self.has_digits() {
            self.take_sign(if signs.has_brackets { "+-<" } else { "+-" });
        }
        match (self.take_if(|_| true), &mut self.fraction) {
            (Some('0'..='9'), Some(digits)) if digits.len() == template.behind => return,
            (Some(digit @ '0'..='9'), digits) => {
                digits.as_mut().unwrap_or(&mut self.whole).push(digit)
            }
            (Some('.'), None) if template.has_point => self.fraction = Some(String::new()),
            (Some(sign @ ('+' | '-')), _) if signs.has_minus || signs.has_plus => {
                self.sign = self.sign.or(self.has_digits().then_some(sign));
                return;
            }
            _ => return,
        }
        if self.sign.is_none() && self.has_digits() && signs.is_anchored {
            self.take_sign("+-");
        }
    }
}

fn to_number(given: &str, template: &str) -> Result<Value> {
    if template.is_empty() {
        return Ok(Value::Null);
    }
    let template = Template::parse(template)?;
    if template.has_exponent || template.is_roman {
        return Err(Failure::unsupported("\"EEEE\" or \"RN\" for input"));
    }
    let mut reader = Reader {
        rest: given,
        ..Reader::default()
    };
    for part in &template.parts {
        match part {
            Part::Nine | Part::Zero | Part::Point => reader.place(*part, &template),
            Part::Group if !template.is_bare => _ = reader.take_if(|c| c == ','),
            Part::Text(_) => _ = reader.take_if(|_| true),
            Part::Minus if reader.take_sign("-") => {}
            Part::Plus if reader.take_sign("+") => {}
            Part::SignHere if reader.take_sign("+-") => {}
            Part::Minus | Part::Plus | Part::SignHere | Part::Currency => reader.skip_symbol(),
            Part::Ordinal(_) if !template.has_point => (0..2).for_each(|_| reader.skip_symbol()),
            _ => {}
        }
    }
    if !reader.has_digits() {
        return text::parse(" ", &DataType::Numeric(None));
    }
    let places = template.before + template.shift.unwrap_or(0);
    if reader.whole.trim_start_matches('0').len() > places {
        return Err(Failure::new(
            SqlState::NumericOutOfRange,
            "numeric field overflow",
        ));
    }
    let is_negative = matches!(reader.sign, Some('-' | '<'));
    let sign = if is_negative { "-" } else { "" };
    let fraction = reader.fraction.unwrap_or_default();
    let shift = template.shift.unwrap_or(0);
    let number = Numeric::parse(&format!("{sign}0{}.{fraction}e-{shift}", reader.whole))?;
    Ok(Value::Numeric(match template.shift {
        Some(_) => number.round(SHIFT_SCALE)?,
        None => number,
    }))
}

pub(in crate::function) static FUNCTIONS: &[Function] = &[row(
    "to_number",
    &[TEXT, TEXT],
    NUMERIC_TYPE,
    |v| arguments!(v, Value::Text(given), Value::Text(template) => to_number(given, template)),
    "a number read by a template",
)];
