//! Translates a regular expression from RE2's syntax, which Prometheus uses, into that of the `regex` crates.
//!
//! The two look alike, but give some texts different meanings. In RE2:
//!
//! * `\d`, `\s`, `\w` and `\b` know only ASCII, and `\s` lacks the vertical tab.
//! * `\Q…\E` quotes, `\101` is an octal code, `\<` is a character, and so is a `{` that begins no repetition.
//! * `[`, `&&`, `--` and `~~` are characters inside a class.
//!
//! So the pattern is read token by token, and each character that stands for itself is written as its code.

use nodedb_types::{Failure, Result, SqlState, budget};

use super::limits;

/// The largest count in `{n,m}` that RE2 allows.
const REPETITIONS_MAX: u32 = 1_000;
#[rustfmt::skip]
const POSIX_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space", "upper", "word", "xdigit",
];

/// Creates the error for an invalid pattern (2201B).
pub fn invalid(pattern: &str, why: &str) -> Failure {
    let shown = String::from_iter(pattern.chars().take(100));
    let message = format!("invalid regular expression {shown:?}: {why}");
    Failure::new(SqlState::InvalidRegularExpression, message)
}

/// Returns a pattern that matches the same texts. Errors that both syntaxes share are left to its compiler.
pub fn translate(pattern: &str) -> Result<String> {
    let mut translator = Translator {
        rest: pattern,
        out: String::new(),
        classes: 0,
    };
    translator.all().map_err(|why| invalid(pattern, why))?;
    let (most, what) = (
        limits::PATTERN_CLASSES_MAX,
        "character classes in a regular expression",
    );
    limits::check(translator.classes, most, what)?;
    Ok(translator.out)
}

/// The error says what is wrong with the pattern.
type Step<T = ()> = std::result::Result<T, &'static str>;

struct Translator<'a> {
    rest: &'a str,
    out: String,
    classes: usize,
}

impl<'a> Translator<'a> {
    fn all(&mut self) -> Step {
        let mut follows_repetition = false;
        while !self.rest.is_empty() {
            let is_repetition = self.repetition()?;
            if is_repetition && follows_repetition {
                return Err("a repetition is repeated");
            }
            if !is_repetition {
                self.token()?;
            }
            follows_repetition = is_repetition;
        }
        Ok(())
    }

    fn take(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// Takes the text up to `end`, and `end` too.
    fn take_until(&mut self, end: &str) -> Option<&'a str> {
        let (before, after) = self.rest.split_once(end)?;
        self.rest = after;
        Some(before)
    }

    fn take_char(&mut self) -> Step<char> {
        budget::tick();
        let first = self.rest.chars().next().ok_or("it ends too early")?;
        self.rest = &self.rest[first.len_utf8()..];
        Ok(first)
    }

    fn write_literal(&mut self, character: char) {
        if character.is_ascii_alphanumeric() {
            self.out.push(character);
        } else {
            self.out += &format!("\\x{{{:x}}}", u32::from(character));
        }
    }

    /// Translates a repetition operator, if one is next.
    fn repetition(&mut self) -> Step<bool> {
        let length = match self.rest.as_bytes() {
            [b'*' | b'+' | b'?', ..] => 1,
            [b'{', ..] => counted_length(self.rest)?,
            _ => 0,
        };
        if length == 0 {
            return Ok(false);
        }
        let (operator, rest) = self.rest.split_at(length);
        self.out += operator;
        self.rest = rest;
        // Laziness does not change whether a whole value matches.
        self.take("?");
        Ok(true)
    }

    fn token(&mut self) -> Step {
        let assertions = [
            ("\\A", "\\A"),
            ("\\z", "\\z"),
            ("\\b", "(?-u:\\b)"),
            ("\\B", "(?-u:\\B)"),
        ];
        if let Some((_, assertion)) = assertions.iter().find(|(own, _)| self.take(own)) {
            self.out += assertion;
        } else if self.take("\\Q") {
            let quoted = self.take_until("\\E");
            let quoted = quoted.unwrap_or_else(|| std::mem::take(&mut self.rest));
            quoted.chars().for_each(|own| self.write_literal(own));
        } else if self.take("(") {
            self.group()?;
        } else if self.take("[") {
            self.class()?;
        } else if self.rest.starts_with([')', '|', '.', '^', '$']) {
            let operator = self.take_char()?;
            self.out.push(operator);
        } else if !self.escaped_class()? {
            let character = self.character()?;
            self.write_literal(character);
        }
        Ok(())
    }

    /// Translates what follows a `(`. No group captures.
    fn group(&mut self) -> Step {
        if self.take("?P<") || self.take("?<") {
            let name = self.take_until(">").filter(|name| is_name(name));
            name.ok_or("the name of a group is invalid")?;
        } else if self.take("?") {
            return self.flags();
        }
        self.out += "(?:";
        Ok(())
    }

    /// Translates what follows a `(?`. RE2 allows a flag to be named twice, and the last one counts.
    fn flags(&mut self) -> Step {
        let (mut on, mut off, mut is_off) = (String::new(), String::new(), false);
        let end = loop {
            match self.take_char()? {
                flag @ ('i' | 'm' | 's' | 'U') => {
                    on.retain(|own| own != flag);
                    off.retain(|own| own != flag);
                    if is_off { &mut off } else { &mut on }.push(flag);
                }
                '-' if !is_off => is_off = true,
                end @ (':' | ')') if !is_off || !off.is_empty() => break end,
                _ => return Err("a group has unknown flags"),
            }
        };
        if end == ':' || is_off || !on.is_empty() {
            let minus = if is_off { "-" } else { "" };
            self.out += &format!("(?{on}{minus}{off}{end}");
        }
        Ok(())
    }

    /// Translates what follows a `[`.
    fn class(&mut self) -> Step {
        self.classes += 1;
        let opening = if self.take("^") { "[^" } else { "[" };
        self.out += opening;
        // The first item may be a `]`.
        loop {
            if !self.posix_class()? && !self.escaped_class()? {
                let low = self.character()?;
                self.write_literal(low);
                if !self.rest.starts_with("-]") && self.take("-") {
                    let high = self.character()?;
                    self.out.push('-');
                    self.write_literal(high);
                }
            }
            if self.take("]") {
                self.out.push(']');
                return Ok(());
            }
        }
    }

    /// Translates a class such as `[:alpha:]`, if one is next.
    fn posix_class(&mut self) -> Step<bool> {
        let Some(inner) = self.rest.strip_prefix("[:") else {
            return Ok(false);
        };
        budget::scan(inner.len());
        let Some((name, rest)) = inner.split_once(":]") else {
            return Ok(false);
        };
        if !POSIX_CLASSES.contains(&name.strip_prefix('^').unwrap_or(name)) {
            return Err("a character class is unknown");
        }
        self.classes += 1;
        self.out += &format!("[:{name}:]");
        self.rest = rest;
        Ok(true)
    }

    /// Translates a class such as `\d` or `\p{Greek}`, if one is next. The result can also stand inside a class.
    fn escaped_class(&mut self) -> Step<bool> {
        let [b'\\', letter, ..] = *self.rest.as_bytes() else {
            return Ok(false);
        };
        let members = match letter.to_ascii_lowercase() {
            b'd' => Some("0-9"),
            b's' => Some("\\t\\n\\f\\r\\x20"),
            b'w' => Some("0-9A-Za-z_"),
            b'p' => None,
            _ => return Ok(false),
        };
        self.rest = &self.rest[2..];
        self.classes += 1;
        let is_negated = letter.is_ascii_uppercase();
        let class = match members {
            Some(members) if is_negated => format!("[^{members}]"),
            Some(members) => format!("[{members}]"),
            None => self.unicode_class(is_negated)?,
        };
        self.out += &class;
        Ok(true)
    }

    /// Translates what follows a `\p` or a `\P`.
    fn unicode_class(&mut self, mut is_negated: bool) -> Step<String> {
        let name = if self.take("{") {
            is_negated ^= self.take("^");
            self.take_until("}").unwrap_or_default().to_owned()
        } else {
            self.take_char()?.to_string()
        };
        if !is_name(&name) {
            return Err("a character class is unknown");
        }
        let letter = if is_negated { 'P' } else { 'p' };
        Ok(format!("\\{letter}{{{name}}}"))
    }

    /// Takes one character, which may be written as an escape.
    fn character(&mut self) -> Step<char> {
        const INVALID: &str = "an escape is invalid";
        if !self.take("\\") {
            return self.take_char();
        }
        let is_octal = |byte: &u8| (b'0'..=b'7').contains(byte);
        let octal = self.rest.bytes().take(3).take_while(is_octal).count();
        // One digit other than 0 would be a back reference.
        let (digits, radix) = if octal > 1 || self.rest.starts_with('0') {
            (self.rest.split_at_checked(octal), 8)
        } else if self.take("x{") {
            (self.rest.split_once('}'), 16)
        } else if self.take("x") {
            (self.rest.split_at_checked(2), 16)
        } else {
            return match self.take_char()? {
                'a' => Ok('\x07'),
                'f' => Ok('\x0c'),
                'n' => Ok('\n'),
                'r' => Ok('\r'),
                't' => Ok('\t'),
                'v' => Ok('\x0b'),
                other if other.is_ascii() && !other.is_ascii_alphanumeric() => Ok(other),
                _ => Err(INVALID),
            };
        };
        let digits = digits.filter(|(digits, _)| !digits.starts_with('+'));
        let (digits, rest) = digits.ok_or(INVALID)?;
        self.rest = rest;
        let code = u32::from_str_radix(digits, radix).ok();
        code.and_then(char::from_u32).ok_or(INVALID)
    }
}

fn is_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    !text.is_empty() && text.bytes().all(is_allowed)
}

/// The length of the `{n}`, `{n,}` or `{n,m}` with which `text` begins. It is 0 if its `{` is an ordinary character.
fn counted_length(text: &str) -> Step<usize> {
    let inner = &text[1..];
    let length = inner.find(|own: char| !own.is_ascii_digit() && own != ',');
    let Some(length) = length.filter(|at| inner[*at..].starts_with('}')) else {
        return Ok(0);
    };
    let counts = match inner[..length].split_once(',') {
        None => [&inner[..length]; 2],
        Some((low, "")) => [low; 2],
        Some((low, high)) => [low, high],
    };
    let is_number =
        |own: &&str| *own == "0" || !(own.is_empty() || own.starts_with('0') || own.contains(','));
    if !counts.iter().all(is_number) {
        return Ok(0);
    }
    let is_allowed = |own: &&str| own.parse().is_ok_and(|count: u32| count <= REPETITIONS_MAX);
    if !counts.iter().all(is_allowed) {
        return Err("a repetition count is above 1000");
    }
    Ok(length + 2)
}
