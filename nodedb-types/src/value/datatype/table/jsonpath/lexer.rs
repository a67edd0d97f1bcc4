//! Cuts the text of a path into tokens.

use crate::budget;
use crate::failure::{Failure, Result};
use crate::json::{EXPANSION_MAX, decimal};
use crate::sqlstate::SqlState;

/// Longer ones before those that they begin with.
const SYMBOLS: [&str; 28] = [
    "**", "==", "!=", "<>", "<=", ">=", "&&", "||", "$", "@", ".", "*", "[", "]", "(", ")", "{",
    "}", "?", ",", "+", "-", "/", "%", "<", ">", "!", "=",
];
/// Characters that end a word.
const SPECIAL: &str = "?%$.[]{}()|&!=<>@#,*:-+/\" \t\n\r\x0c";

#[derive(Clone, PartialEq, Debug)]
pub(super) enum Token {
    Symbol(&'static str),
    /// A keyword or a key without quotes.
    Word(String),
    String(String),
    Variable(String),
    /// A number, as its canonical text.
    Number(String),
}

pub(super) fn syntax_error(what: &str) -> Failure {
    Failure::new(SqlState::SyntaxError, format!("{what} of jsonpath input"))
}

fn near(what: &str, rest: &str) -> Failure {
    let shown: String = rest.chars().take(20).collect();
    syntax_error(&format!("{what} at or near \"{shown}\""))
}

fn is_plain(c: char) -> bool {
    c != '\\' && !SPECIAL.contains(c)
}

pub(super) fn tokens(text: &str) -> Result<Vec<Token>> {
    let (mut lexer, mut tokens) = (Lexer { rest: text }, Vec::new());
    let mut expansion = EXPANSION_MAX;
    loop {
        budget::spend(8);
        lexer.rest = lexer.rest.trim_ascii_start();
        let start = lexer.rest;
        tokens.push(match start.as_bytes() {
            [] => return Ok(tokens),
            [b'/', b'*', ..] => {
                let end = start[2..].split_once("*/");
                lexer.rest = end
                    .ok_or_else(|| syntax_error("unexpected end of comment at end"))?
                    .1;
                continue;
            }
            [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => lexer.number(&mut expansion)?,
            _ if lexer.take("\"") => Token::String(lexer.text(true)?),
            _ if lexer.take("$\"") => Token::Variable(lexer.text(true)?),
            [b'$', ..] if start[1..].starts_with(is_plain) => {
                lexer.take("$");
                Token::Variable(lexer.run(is_plain).to_owned())
            }
            _ if let Some(symbol) = SYMBOLS.into_iter().find(|s| lexer.take(s)) => {
                Token::Symbol(symbol)
            }
            _ if start.starts_with(|c| SPECIAL.contains(c)) => {
                return Err(near("syntax error", start));
            }
            _ => Token::Word(lexer.text(false)?),
        });
    }
}

struct Lexer<'a> {
    rest: &'a str,
}

impl<'a> Lexer<'a> {
    fn take(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn run(&mut self, is_wanted: impl Fn(char) -> bool) -> &'a str {
        let end = self.rest.find(|c| !is_wanted(c)).unwrap_or(self.rest.len());
        let (run, rest) = self.rest.split_at(end);
        self.rest = rest;
        run
    }

    fn number(&mut self, expansion: &mut usize) -> Result<Token> {
        let (start, is_digit) = (self.rest, |c: char| c.is_ascii_digit());
        let whole = self.run(is_digit);
        let fraction = if self.take(".") {
            self.run(is_digit)
        } else {
            ""
        };
        let mut exponent = String::from("0");
        if self.take("e") || self.take("E") {
            let sign = ["+", "-"].into_iter().find(|sign| self.take(sign));
            exponent = [sign.unwrap_or(""), self.run(is_digit)].concat();
        }
        let has_leading_zero = whole.len() > 1 && whole.starts_with('0');
        if has_leading_zero || !exponent.ends_with(is_digit) || self.rest.starts_with(is_plain) {
            return Err(near("trailing junk after numeric literal", start));
        }
        let number = decimal(&format!("{whole:0>1}.{fraction}e{exponent}"), expansion);
        let overflow = || {
            Failure::new(
                SqlState::NumericOutOfRange,
                "value overflows numeric format",
            )
        };
        number.map(Token::Number).ok_or_else(overflow)
    }

    /// The rest of a string, or a word.
    fn text(&mut self, is_quoted: bool) -> Result<String> {
        let mut text = String::new();
        loop {
            budget::tick();
            text.push_str(self.run(|c| is_plain(c) || is_quoted && c != '"' && c != '\\'));
            if self.take("\\") {
                text.push(self.escape()?);
            } else if !is_quoted || self.take("\"") {
                return Ok(text);
            } else {
                return Err(syntax_error("unexpected end of quoted string at end"));
            }
        }
    }

    fn escape(&mut self) -> Result<char> {
        let mut chars = self.rest.chars();
        let letter = chars.next();
        self.rest = chars.as_str();
        let code =
            match letter.ok_or_else(|| syntax_error("unexpected end after backslash at end"))? {
                'b' => 0x08,
                'f' => 0x0c,
                'n' => 0x0a,
                'r' => 0x0d,
                't' => 0x09,
                'v' => 0x0b,
                'x' => self.hex(2)?,
                'u' => match self.code_unit()? {
                    high @ 0xd800..0xdc00 if self.take("\\u") => match self.code_unit()? {
                        low @ 0xdc00..0xe000 => 0x10000 + ((high - 0xd800) << 10) + (low - 0xdc00),
                        _ => high,
                    },
                    code => code,
                },
                other => other.into(),
            };
        match char::from_u32(code) {
            Some('\0') => Err(Failure::new(
                SqlState::UntranslatableCharacter,
                "unsupported Unicode escape sequence",
            )
            .with_detail("\\u0000 cannot be converted to text.")),
            Some(c) => Ok(c),
            None => Err(Failure::new(
                SqlState::InvalidTextRepresentation,
                "invalid input syntax for type jsonpath",
            )
            .with_detail("Unicode low surrogate must follow a high surrogate.")),
        }
    }

    /// Four hexadecimal digits, or up to six in braces.
    fn code_unit(&mut self) -> Result<u32> {
        if !self.take("{") {
            return self.hex(4);
        }
        let length = self
            .rest
            .bytes()
            .take(6)
            .take_while(u8::is_ascii_hexdigit)
            .count();
        match (self.hex(length)?, self.take("}")) {
            (code, true) => Ok(code),
            _ => Err(near("invalid unicode sequence", self.rest)),
        }
    }

    fn hex(&mut self, length: usize) -> Result<u32> {
        let digits = self
            .rest
            .get(..length)
            .filter(|digits| !digits.starts_with('+'));
        let code = digits.and_then(|digits| u32::from_str_radix(digits, 16).ok());
        let code = code.ok_or_else(|| near("invalid hexadecimal sequence", self.rest))?;
        self.rest = &self.rest[length..];
        Ok(code)
    }
}
