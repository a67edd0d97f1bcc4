//! `tsvector`: the distinct lexemes of a document in ascending order, each with its positions.
//!
//! The stored bytes sort as PostgreSQL sorts the values. Numbers are big-endian.
//!
//! | bytes | meaning |
//! |---|---|
//! | 4 | the size that the value has in PostgreSQL, which is compared first |
//! | 4 | the number of lexemes. Each has the following fields. |
//! | 1 | 0 if it has positions, else 1 |
//! | n + 1 | its text and a NUL |
//! | 2 | if it has positions: their number, inverted |
//! | 2 each | four times the position plus the weight, inverted |

use std::fmt::Write;

use super::{TypeDefinition, array, bad_binary};
use crate::budget;
use crate::datatype::{Cast, DataType, Datum, LogicalType, Methods};
use crate::failure::{Failure, Result};
use crate::limits::{
    LEXEME_BYTES_MAX, LEXEME_POSITION_MAX, LEXEME_POSITIONS_MAX, LEXEMES_BYTES_MAX,
};
use crate::sqlstate::SqlState;
use crate::value::Value;

const NAME: &str = "tsvector";
const LOGICAL: LogicalType = LogicalType::of_bytes(3614);

pub const TSVECTOR: DataType = DataType::Logical(LOGICAL);

pub(super) static DEFINITION: TypeDefinition = TypeDefinition {
    summary: "the lexemes of a document, for text search",
    array: array(3643, "tsvector[]", "_tsvector"),
    methods: Some(&Methods {
        input,
        output,
        receive,
        send,
        casts: &[],
    }),
    ..TypeDefinition::new(TSVECTOR, LOGICAL.oid, NAME)
};

/// The letters that label `tsvector` weights, indexed by the weight's number (0 to 3).
pub const WEIGHTS: [char; 4] = ['D', 'C', 'B', 'A'];

/// Converts a `tsvector` weight letter to its number, from 0 for `D` to 3 for `A`. Case is ignored. `None` for
/// other characters.
pub fn weight_of(letter: char) -> Option<u8> {
    let letter = letter.to_ascii_uppercase();
    WEIGHTS.iter().position(|w| *w == letter).map(|at| at as u8)
}

/// One occurrence of a lexeme in a `tsvector`: its word position in the document, and its weight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Position {
    /// The word's position in the document, from 1 to [`LEXEME_POSITION_MAX`].
    pub at: u16,
    /// The `tsvector` weight of this occurrence of a lexeme, from 0 for `D` (the lowest) to 3 for `A` (the highest).
    pub weight: u8,
}

impl Position {
    /// Describes an occurrence of a `tsvector` lexeme at word number `at` of a document. `at` is clamped to
    /// [`LEXEME_POSITION_MAX`].
    pub fn new(at: usize, weight: u8) -> Position {
        let at = at.min(LEXEME_POSITION_MAX.into()) as u16;
        Position { at, weight }
    }
}

/// One lexeme of a stored `tsvector`.
#[derive(Clone, Copy)]
pub struct Lexeme<'a> {
    pub word: &'a str,
    positions: &'a [[u8; 2]],
}

impl<'a> Lexeme<'a> {
    /// Iterates over the lexeme's positions in the document, in ascending order. There may be none, for example after
    /// the SQL function `strip`.
    pub fn positions(self) -> impl ExactSizeIterator<Item = Position> + use<'a> {
        self.positions.iter().map(|stored| {
            let packed = !u16::from_be_bytes(*stored);
            Position::new((packed >> 2).into(), packed as u8 & 3)
        })
    }
}

/// A `tsvector` value in its stored form.
#[derive(Clone, Copy)]
pub struct Document<'a>(&'a [u8]);

impl<'a> Document<'a> {
    /// Borrows the stored form of a `tsvector` value. Fails with XX000 for a value of another type.
    pub fn of(value: &'a Value) -> Result<Document<'a>> {
        match value {
            Value::Logical(v) if v.data_type() == TSVECTOR => Ok(Document(v.datum().bytes())),
            other => Err(Cast::wrong_value(other)),
        }
    }

    /// The number of lexemes.
    pub fn count(self) -> usize {
        let count = self.0.get(4..).and_then(<[u8]>::first_chunk);
        count.map_or(0, |count| u32::from_be_bytes(*count) as usize)
    }

    /// Iterates over the lexemes in byte order.
    pub fn lexemes(self) -> impl Iterator<Item = Lexeme<'a>> {
        budget::scan(self.0.len());
        let mut rest = self.0.get(8..).unwrap_or_default();
        std::iter::from_fn(move || {
            let [is_stripped] = take(&mut rest)?;
            let word = take_word(&mut rest)?;
            let count = match is_stripped {
                0 => !u16::from_be_bytes(take(&mut rest)?),
                _ => 0,
            };
            let positions = rest.split_off(..2 * usize::from(count))?.as_chunks().0;
            Some(Lexeme { word, positions })
        })
    }
}

pub(super) fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    rest.split_off(..N)?.try_into().ok()
}

/// Takes a NUL-terminated string from the front of `rest`.
pub(super) fn take_word<'a>(rest: &mut &'a [u8]) -> Option<&'a str> {
    let length = rest.iter().position(|byte| *byte == 0)?;
    str::from_utf8(&rest.split_off(..=length)?[..length]).ok()
}

/// Creates a `tsvector` value from lexemes and their positions, in any order. Duplicate lexemes are merged. If a
/// lexeme has the same position twice, the greater weight is kept. Fails with 54000 if a lexeme or the value is too
/// long.
pub fn from_lexemes<W: AsRef<str>>(lexemes: Vec<(W, Vec<Position>)>) -> Result<Value> {
    encode(lexemes).map(|datum| LOGICAL.value(datum))
}

fn encode<W: AsRef<str>>(mut lexemes: Vec<(W, Vec<Position>)>) -> Result<Datum> {
    lexemes.sort_by(|(a, _), (b, _)| {
        budget::tick();
        a.as_ref().cmp(b.as_ref())
    });
    lexemes.dedup_by(|(word, positions), (kept, all)| {
        let is_same = word.as_ref() == kept.as_ref();
        if is_same {
            all.append(positions);
        }
        is_same
    });
    let (count, mut size, mut out) = (lexemes.len(), 0, vec![0; 8]);
    for (word, mut positions) in lexemes {
        let word = word.as_ref();
        check_word(word)?;
        out.push(positions.is_empty().into());
        out.extend(word.bytes().chain([0]));
        size += word.len();
        if positions.is_empty() {
            continue;
        }
        budget::spend(positions.len());
        positions.sort_unstable_by_key(|position| (position.at, !position.weight));
        positions.dedup_by_key(|position| position.at);
        positions.truncate(LEXEME_POSITIONS_MAX);
        size = size.next_multiple_of(2) + 2 + 2 * positions.len();
        out.extend((!(positions.len() as u16)).to_be_bytes());
        for Position { at, weight } in positions {
            out.extend((!(at << 2 | u16::from(weight))).to_be_bytes());
        }
    }
    if size > LEXEMES_BYTES_MAX {
        let message = format!(
            "string is too long for tsvector ({size} bytes, max {LEXEMES_BYTES_MAX} bytes)"
        );
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
    }
    out[..4].copy_from_slice(&((size + 4 * count) as u32).to_be_bytes());
    out[4..8].copy_from_slice(&(count as u32).to_be_bytes());
    Ok(Datum::Bytes(out.into()))
}

pub(super) fn check_word(word: &str) -> Result<()> {
    if word.len() > LEXEME_BYTES_MAX {
        let length = word.len();
        let message = format!("word is too long ({length} bytes, max {LEXEME_BYTES_MAX} bytes)");
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
    }
    crate::text::check_text(word)
}

/// A scanner over the text of a `tsvector` or a `tsquery`.
pub(super) struct Scan<'a> {
    pub rest: &'a str,
    text: &'a str,
    type_name: &'static str,
}

impl<'a> Scan<'a> {
    pub(super) fn new(text: &'a str, type_name: &'static str) -> Scan<'a> {
        Scan {
            rest: text,
            text,
            type_name,
        }
    }

    pub(super) fn fail(&self, what: &str) -> Failure {
        let message = format!("{what} in {}: \"{}\"", self.type_name, self.text);
        Failure::new(SqlState::SyntaxError, message)
    }

    /// Skips white space. Returns whether more follows.
    pub(super) fn has_more(&mut self) -> bool {
        self.rest = self.rest.trim_start();
        !self.rest.is_empty()
    }

    pub(super) fn take_if(&mut self, is_wanted: impl Fn(char) -> bool) -> Option<char> {
        budget::tick();
        let next = self.rest.chars().next().filter(|c| is_wanted(*c))?;
        self.rest = &self.rest[next.len_utf8()..];
        Some(next)
    }

    pub(super) fn take(&mut self, wanted: char) -> bool {
        self.take_if(|c| c == wanted).is_some()
    }

    /// Reads a run of digits as a number, saturating on overflow. `None` if no digit follows.
    pub(super) fn number(&mut self) -> Option<usize> {
        let length = self.rest.bytes().take_while(u8::is_ascii_digit).count();
        let (digits, rest) = self.rest.split_at(length);
        self.rest = rest;
        (length > 0).then(|| digits.parse().unwrap_or(usize::MAX))
    }

    /// Reads a lexeme. Unless it is quoted, it ends at white space, a colon or one of `delimiters`.
    pub(super) fn word(&mut self, delimiters: &str) -> Result<String> {
        let is_quoted = self.take('\'');
        let mut word = String::new();
        loop {
            let ends = |c: char| {
                c.is_whitespace() || delimiters.contains(c) || c == ':' && !word.is_empty()
            };
            match self.take_if(|c| is_quoted || !ends(c)) {
                Some('\\') => {
                    let escaped = self.take_if(|_| true);
                    word.push(escaped.ok_or_else(|| self.fail("there is no escaped character"))?);
                }
                Some('\'') if is_quoted && !self.take('\'') => break,
                Some(c) => word.push(c),
                None if is_quoted => return Err(self.fail("syntax error")),
                None => break,
            }
        }
        if word.is_empty() {
            Err(self.fail("syntax error"))
        } else {
            Ok(word)
        }
    }

    fn position(&mut self) -> Result<Position> {
        let at = self.number().ok_or_else(|| self.fail("syntax error"))?;
        if at == 0 {
            return Err(self.fail("wrong position info"));
        }
        let mut weight = 0;
        while let Some(c) = self.take_if(|c| c != ',' && !c.is_whitespace()) {
            match weight_of(c).or((c == '*').then_some(3)) {
                Some(given) if weight == 0 => weight = given,
                None if c.is_ascii_digit() => {}
                _ => return Err(self.fail("syntax error")),
            }
        }
        Ok(Position::new(at, weight))
    }
}

fn input(text: &str) -> Result<Datum> {
    let (mut scan, mut lexemes) = (Scan::new(text, NAME), Vec::new());
    while scan.has_more() {
        let (word, mut positions) = (scan.word("")?, Vec::new());
        while scan.take(if positions.is_empty() { ':' } else { ',' }) {
            positions.push(scan.position()?);
        }
        lexemes.push((word, positions));
    }
    encode(lexemes)
}

pub(super) fn push_quoted(word: &str, out: &mut String) {
    out.push('\'');
    for c in word.chars() {
        if matches!(c, '\'' | '\\') {
            out.push(c);
        }
        out.push(c);
    }
    out.push('\'');
}

fn output(datum: Datum<&str, &[u8]>, out: &mut String) {
    for (number, lexeme) in Document(datum.bytes()).lexemes().enumerate() {
        out.extend((number > 0).then_some(' '));
        push_quoted(lexeme.word, out);
        for (number, Position { at, weight }) in lexeme.positions().enumerate() {
            let separator = if number == 0 { ':' } else { ',' };
            write!(out, "{separator}{at}").expect("a string takes all");
            out.extend((weight > 0).then(|| WEIGHTS[usize::from(weight)]));
        }
    }
}

fn receive(mut bytes: &[u8]) -> Result<Datum> {
    let mut read = || {
        let mut lexemes = Vec::new();
        for _ in budget::ticking(0..u32::from_be_bytes(take(&mut bytes)?)) {
            let word = take_word(&mut bytes).filter(|word| !word.is_empty())?;
            let positions = (0..u16::from_be_bytes(take(&mut bytes)?)).map(|_| {
                let packed = u16::from_be_bytes(take(&mut bytes)?);
                let at = packed & LEXEME_POSITION_MAX;
                (at > 0).then(|| Position::new(at.into(), (packed >> 14) as u8))
            });
            lexemes.push((word, positions.collect::<Option<_>>()?));
        }
        bytes.is_empty().then_some(lexemes)
    };
    encode(read().ok_or_else(|| bad_binary(NAME))?)
}

fn send(datum: Datum<&str, &[u8]>) -> Vec<u8> {
    let document = Document(datum.bytes());
    let mut out = (document.count() as u32).to_be_bytes().to_vec();
    for lexeme in document.lexemes() {
        out.extend(lexeme.word.bytes().chain([0]));
        out.extend((lexeme.positions().len() as u16).to_be_bytes());
        for Position { at, weight } in lexeme.positions() {
            out.extend((u16::from(weight) << 14 | at).to_be_bytes());
        }
    }
    out
}
