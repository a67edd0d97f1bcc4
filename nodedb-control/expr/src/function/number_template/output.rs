//! `to_char` for numbers. The number is first written as a text with as many decimals as the template has places. Each
//! place of the template then takes one character of that text.

use nodedb_types::numeric::{DIGITS_MAX, Numeric};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

use super::super::template::ordinal_ending;
use super::super::{
    Argument, FLOAT4, FLOAT8, Function, INT4, INT8, NUMERIC, TEXT, TEXT_TYPE, arguments, row,
};
use super::{Part, Signs, Template};

fn roman(number: i128) -> String {
    const STEPS: [(i128, &str); 13] = [
        (1000, "M"),
        (900, "CM"),
        (500, "D"),
        (400, "CD"),
        (100, "C"),
        (90, "XC"),
        (50, "L"),
        (40, "XL"),
        (10, "X"),
        (9, "IX"),
        (5, "V"),
        (4, "IV"),
        (1, "I"),
    ];
    if !(1..=3999).contains(&number) {
        return "#".repeat(15);
    }
    let (mut out, mut rest) = (String::new(), number);
    for (value, letters) in STEPS {
        out.push_str(&letters.repeat((rest / value) as usize));
        rest %= value;
    }
    out
}

/// What stands for a number that does not fit.
fn overflow(before: usize, behind: usize) -> String {
    ["#".repeat(before), "#".repeat(behind)].join(".")
}

fn scientific(number: &Numeric, is_negative: bool, t: &Template<'_>) -> Result<String> {
    if !number.is_finite() {
        return Ok(format!(" {}", overflow(t.before, t.behind + 4)));
    }
    // Rounding may give a second digit before the point.
    let exponent = number.weight();
    let rounded = number.abs().round(t.behind as i32 - exponent)?;
    let before = 1 + usize::from(rounded.weight() > exponent);
    let (wanted, text) = (before + t.behind, rounded.to_string().replace('.', ""));
    let all = format!("{:0<wanted$.wanted$}", text.trim_start_matches('0'));
    let (head, tail) = all.split_at(before);
    let sign = if is_negative { '-' } else { ' ' };
    let point = if t.behind > 0 { "." } else { "" };
    Ok(format!("{sign}{head}{point}{tail}e{exponent:+03}"))
}

/// Prints a number in the places of a template.
struct Printer<'t> {
    template: &'t Template<'t>,
    /// The number without its sign. It is ASCII.
    number: &'t str,
    is_negative: bool,
    /// The number of places before the first digit.
    padding: usize,
    signs: Signs,
    /// Whether the sign next to the digits is printed already, or is not wanted.
    has_sign: bool,
    /// With `FM`: the position in `number` of the last character that is shown.
    last_shown: Option<usize>,
    /// The number of places behind which a closing sign stands.
    end: usize,
    /// The next place, and the position of the next character of `number`.
    place: usize,
    at: usize,
    follows_digit: bool,
    out: String,
    /// The length of `out` when a place found no character left. The result ends there.
    length: Option<usize>,
}

impl<'t> Printer<'t> {
    fn new(t: &'t Template<'t>, number: &'t str, is_negative: bool, padding: usize) -> Printer<'t> {
        let mut signs = t.signs;
        let has_sign = if signs.has_minus || signs.has_plus {
            signs.has_minus
        } else {
            let is_omitted = !is_negative && t.is_bare && !signs.is_anchored;
            signs.has_brackets &= !is_omitted;
            is_omitted
        };
        let shift = t.shift.unwrap_or(0);
        signs.leading = signs.leading.filter(|places| *places != t.before + shift);
        let last_shown = (t.is_bare && number.contains('.') && t.has_point).then(|| {
            let forced = t.last_zero.saturating_sub(padding).min(number.len() - 1);
            forced.max(number.trim_end_matches('0').len() - 1)
        });
        let places = t.before + shift + t.behind + usize::from(t.has_point);
        Printer {
            end: places.saturating_sub(usize::from(has_sign && padding == 0)),
            template: t,
            number,
            is_negative,
            padding,
            signs,
            has_sign,
            last_shown,
            place: 0,
            at: 0,
            follows_digit: false,
            out: String::new(),
            length: None,
        }
    }

    fn sign(&self) -> char {
        if self.is_negative { '-' } else { '+' }
    }

    fn push_blank(&mut self) {
        self.out.extend((!self.template.is_bare).then_some(' '));
    }

    fn push_leading_sign(&mut self) {
        match self.signs {
            signs if signs.is_anchored && signs.leading.is_none() => return,
            signs if signs.is_anchored => self.out.push(self.sign()),
            signs if signs.has_brackets => self.out.push(if self.is_negative { '<' } else { ' ' }),
            _ if self.is_negative => self.out.push('-'),
            _ => self.push_blank(),
        }
        self.has_sign = true;
    }

    fn push_closing_sign(&mut self) {
        if self.has_sign && self.signs.has_brackets {
            self.out.push(if self.is_negative { '>' } else { ' ' });
        } else if self.signs.is_anchored && self.signs.leading.is_none() {
            self.out.push(self.sign());
        }
    }

    /// Prints a place for a digit or for the point.
    fn push_place(&mut self, is_zero: bool) {
        let (t, bytes) = (self.template, self.number.as_bytes());
        let is_padding = self.place < self.padding;
        let is_forced = t.first_zero.is_some_and(|first| first <= self.place);
        // The 0 of 0.5 is left out, unless no decimal is shown.
        let is_lone_zero =
            t.first_zero.is_none() && self.at == 0 && bytes.first() == Some(&b'0') && t.behind > 0;
        let ends_at_point = self.last_shown.is_some_and(|last| bytes[last] == b'.');
        let begins = !is_padding || t.first_zero == Some(self.place);
        if !self.has_sign && begins && (!is_lone_zero || ends_at_point) {
            self.push_leading_sign();
        }
        self.follows_digit = false;
        if is_padding && is_forced {
            self.out.push('0');
            self.follows_digit = true;
        } else if is_padding {
            self.push_blank();
        } else {
            let is_cut = !is_zero && self.last_shown.is_some_and(|last| self.at > last);
            match bytes.get(self.at) {
                Some(b'.') => self.out.push('.'),
                _ if is_cut => {}
                _ if is_lone_zero && ends_at_point => self.out.push('0'),
                _ if is_lone_zero => self.push_blank(),
                Some(digit) => {
                    self.out.push(char::from(*digit));
                    self.follows_digit = true;
                }
                None => _ = self.length.get_or_insert(self.out.len()),
            }
            self.at = bytes.len().min(self.at + 1);
        }
        self.place += 1;
        if self.place == self.end && self.last_shown != Some(self.at) {
            self.push_closing_sign();
        }
    }

    fn push_ordinal(&mut self, is_upper: bool) -> Result<()> {
        let t = self.template;
        if t.is_roman || t.has_point || self.is_negative || self.number.starts_with('#') {
            return Ok(());
        }
        let last = &self.number[self.number.len().saturating_sub(2)..];
        let ending = ordinal_ending(last.parse().map_err(|_| {
            let message = format!("\"{}\" is not a number", self.number);
            Failure::new(SqlState::InvalidTextRepresentation, message)
        })?);
        self.push_cased(ending, is_upper);
        Ok(())
    }

    fn push_cased(&mut self, text: &str, is_upper: bool) {
        self.out.push_str(&if is_upper {
            text.to_ascii_uppercase()
        } else {
            text.to_ascii_lowercase()
        });
    }

    fn print(mut self) -> Result<String> {
        let t = self.template;
        for part in budget::ticking(t.parts.iter()) {
            match *part {
                Part::Nine | Part::Zero | Part::Point if t.is_roman => {}
                Part::Nine | Part::Zero | Part::Point => self.push_place(*part == Part::Zero),
                Part::Group if self.follows_digit => self.out.push(','),
                Part::Minus if self.is_negative => self.out.push('-'),
                // A Roman numeral has no sign.
                Part::Plus if !self.is_negative && !t.is_roman => self.out.push('+'),
                Part::Group | Part::Minus | Part::Plus => self.push_blank(),
                Part::SignHere if t.is_roman => _ = self.length.get_or_insert(self.out.len()),
                Part::SignHere => self.out.push(self.sign()),
                Part::Currency => self.out.push(' '),
                Part::Ordinal(is_upper) => self.push_ordinal(is_upper)?,
                Part::Roman(is_upper) => {
                    let width = if t.is_bare { 0 } else { 15 };
                    self.push_cased(&format!("{:>width$}", self.number), is_upper);
                }
                Part::Text(text) => self.out.push_str(text),
                _ => {}
            }
        }
        self.out.truncate(self.length.unwrap_or(usize::MAX));
        Ok(self.out)
    }
}

/// Prints a number that is written with the template's decimals, or as a word such as `NaN`.
fn in_places(written: &str, t: &Template<'_>) -> Result<String> {
    let digits = written.trim_start_matches('-');
    let is_negative = digits.len() < written.len();
    let places = t.before + t.shift.unwrap_or(0);
    match places.checked_sub(digits.find('.').unwrap_or(digits.len())) {
        Some(padding) => Printer::new(t, digits, is_negative, padding).print(),
        None => Printer::new(t, &overflow(places, t.behind), is_negative, 0).print(),
    }
}

/// Prints a numeric or an integer. `of` is its type, whose range also holds behind a `V`.
fn exact(number: &Numeric, of: DataType, template: &str) -> Result<String> {
    let t = &Template::parse(template)?;
    if t.is_roman {
        let whole = Value::Numeric(number.clone()).coerce(&DataType::Int4);
        return whole
            .and_then(|_| Printer::new(t, &roman(number.round_to_integer()), false, 0).print());
    }
    if t.has_exponent && of == DataType::Int4 {
        return float(number.to_f64(), 0, template);
    }
    if t.has_exponent {
        return scientific(number, number.is_negative(), t);
    }
    let mut number = number.clone();
    if let Some(shift) = t.shift {
        number = number.checked_mul(&Numeric::parse(&format!("1e{shift}"))?)?;
        Value::Numeric(number.clone()).coerce(&of)?;
    }
    let mut written = number.round(t.behind as i32)?.to_string();
    if number.is_finite() && t.behind > 0 {
        let (whole, fraction) = written.split_once('.').unwrap_or((&written, ""));
        written = format!("{whole}.{fraction:0<0$}", t.behind);
    }
    in_places(&written, t)
}

/// A float is rounded in binary, and shows no more than `digits_max` digits.
fn float(number: f64, digits_max: u32, template: &str) -> Result<String> {
    let mut t = Template::parse(template)?;
    if t.is_roman {
        return Printer::new(&t, &roman(number.round_ties_even() as i128), false, 0).print();
    }
    if t.has_exponent {
        let rounded = format!("{number:.*e}", t.behind.min(usize::from(DIGITS_MAX)));
        return scientific(&Numeric::parse(&rounded)?, number.is_sign_negative(), &t);
    }
    let mut shifted = number * 10f64.powi(t.shift.unwrap_or(0) as i32);
    if digits_max == f32::DIGITS {
        shifted = f64::from(shifted as f32);
    }
    let written = |decimals: usize| format!("{shifted:.decimals$}").replace("inf", "Infinity");
    let whole_digits = written(0).trim_start_matches('-').len();
    t.behind = (digits_max as usize)
        .saturating_sub(whole_digits)
        .min(t.behind);
    in_places(&written(t.behind), &t)
}

fn to_char(values: &[Value]) -> Result<Value> {
    arguments!(values, number, Value::Text(template) => match number {
        Value::Int4(n) => exact(&Numeric::from_i64(i64::from(*n)), DataType::Int4, template),
        Value::Int8(n) => exact(&Numeric::from_i64(*n), DataType::Int8, template),
        Value::Numeric(n) => exact(n, DataType::Numeric(None), template),
        Value::Float8(n) => float(*n, f64::DIGITS, template),
        Value::Float4(n) => float(f64::from(*n), f32::DIGITS, template),
        _ => Err(super::super::wrong_arguments(values)),
    }.map(Value::Text))
}

const fn line(argument: &'static [Argument]) -> Function {
    let summary = "a number printed by a template";
    row("to_char", argument, TEXT_TYPE, to_char, summary)
}

pub(in crate::function) static FUNCTIONS: &[Function] = &[
    line(&[INT4, TEXT]),
    line(&[INT8, TEXT]),
    line(&[NUMERIC, TEXT]),
    line(&[FLOAT8, TEXT]),
    line(&[FLOAT4, TEXT]),
];

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(number: &str, template: &str) -> String {
        let number = Numeric::parse(number).unwrap();
        exact(&number, DataType::Numeric(None), template).unwrap()
    }

    #[test]
    fn numbers_print_as_postgresql_prints_them() {
        for (number, template, expected) in [
            ("485", "999", " 485"),
            ("-485", "999", "-485"),
            ("485", "09999", " 00485"),
            ("1485", "9,999", " 1,485"),
            ("148.5", "999.999", " 148.500"),
            ("148.5", "FM999.999", "148.5"),
            ("148.5", "FM999.990", "148.500"),
            ("3148.5", "9G999D999", " 3,148.500"),
            ("-485", "999S", "485-"),
            ("-485", "999MI", "485-"),
            ("485", "999MI", "485 "),
            ("485", "FM999MI", "485"),
            ("485", "PL999", "+ 485"),
            ("485", "SG999", "+485"),
            ("-485", "9SG99", "4-85"),
            ("-485", "999PR", "<485>"),
            ("485", "RN", "        CDLXXXV"),
            ("5.2", "FMRN", "V"),
            ("482", "999th", " 482nd"),
            ("12", "99V999", " 12000"),
            ("12.45", "99V9", " 125"),
            ("0.0004859", "9.99EEEE", " 4.86e-04"),
            ("0.1", "0.9", " 0.1"),
            ("-0.1", "99.99", "  -.10"),
            ("-0.1", "FM9.99", "-.1"),
            ("12", "9990999.9", "    0012.0"),
            ("12", "FM9990999.9", "0012."),
            ("123456", "999", " ###"),
            ("0", "999", "   0"),
            ("0", "FM999", "0"),
            ("0.5", "FM999.99", ".5"),
            ("1234567.891", "FM9,999,999.00", "1,234,567.89"),
            ("485.8", "\"Pre:\"999\" Post:\" .999", "Pre: 485 Post: .800"),
        ] {
            assert_eq!(shown(number, template), expected, "{number} by {template}");
        }
    }
}
