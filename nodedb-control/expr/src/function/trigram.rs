//! The extension `pg_trgm`: the similarity of texts by their trigrams.

use std::collections::{HashMap, HashSet};

use nodedb_bridge::op::inverted::trigram::{Trigram, trigrams};
use nodedb_types::datatype::table::tsquery::legacy_crc32;
use nodedb_types::{DataType, Result, Value, budget};

use super::{FLOAT8, Function, INT4, TEXT, arguments, array, row, stable, wrong_arguments};

/// Shared trigrams as a share of all.
fn ratio(shared: usize, first: usize, second: usize) -> f32 {
    match shared {
        0 => 0.0,
        _ => shared as f32 / (first + second - shared) as f32,
    }
}

fn set_of(text: &str) -> HashSet<Trigram> {
    budget::ticking(trigrams(text)).collect()
}

fn similarity(a: &str, b: &str) -> f32 {
    let (a, b) = (set_of(a), set_of(b));
    ratio(a.intersection(&b).count(), a.len(), b.len())
}

/// The greatest similarity of `word` to a run of the trigrams of `text`, which are whole words if `is_strict`.
///
/// It is PostgreSQL's greedy approximation: the end of the run moves through the text, and at each possible end the
/// start moves forward to where the run is most similar.
fn word_similarity(word: &str, text: &str, is_strict: bool) -> f32 {
    let (wanted, text) = (set_of(word), trigrams(text));
    // Where each trigram comes next. A run has it once more if that is within the run.
    let (mut next, mut later) = (vec![usize::MAX; text.len()], HashMap::new());
    for (at, trigram) in budget::ticking(text.iter().enumerate().rev()) {
        next[at] = later.insert(trigram, at).unwrap_or(usize::MAX);
    }
    let is_wanted: Vec<bool> = text
        .iter()
        .map(|trigram| wanted.contains(trigram))
        .collect();
    let (mut start, mut best) = (0, 0f32);
    for end in (0..text.len()).filter(|at| {
        if is_strict {
            text[*at][2] == ' '
        } else {
            is_wanted[*at]
        }
    }) {
        let (mut shared, mut distinct, mut here) = (0, 0, (0f32, start));
        for first in budget::ticking((start..=end).rev()) {
            if next[first] > end {
                distinct += 1;
                shared += usize::from(is_wanted[first]);
            }
            let similarity = ratio(shared, wanted.len(), distinct);
            if similarity >= here.0 && (!is_strict || text[first][1] == ' ') {
                here = (similarity, first);
            }
        }
        (best, start) = (best.max(here.0), here.1);
    }
    best
}

#[derive(Clone, Copy)]
enum Measure {
    Whole,
    Word,
    StrictWord,
}
use Measure::{StrictWord, Whole, Word};

impl Measure {
    fn of(self, values: &[Value], is_swapped: bool) -> Result<f32> {
        let [Value::Text(a), Value::Text(b), ..] = values else {
            return Err(wrong_arguments(values));
        };
        let (a, b) = if is_swapped { (b, a) } else { (a, b) };
        Ok(match self {
            Whole => similarity(a, b),
            Word | StrictWord => word_similarity(a, b, matches!(self, StrictWord)),
        })
    }

    fn reaches(self, values: &[Value], is_swapped: bool) -> Result<Value> {
        arguments!(values, _, _, Value::Float8(threshold) => Ok((f64::from(self.of(values, is_swapped)?) >= *threshold).into()))
    }

    fn distance(self, values: &[Value], is_swapped: bool) -> Result<Value> {
        Ok(Value::Float4(1.0 - self.of(values, is_swapped)?))
    }
}

/// PostgreSQL keeps three bytes: those of an ASCII trigram, or else a part of a checksum.
fn show(text: &str) -> Value {
    let packed = |trigram: Trigram| {
        let text = String::from_iter(trigram);
        let [a, b, c, _] = legacy_crc32(text.as_bytes()).to_le_bytes();
        <[u8; 3]>::try_from(text.as_bytes()).unwrap_or([a, b, c])
    };
    let mut all: Vec<[u8; 3]> = set_of(text).into_iter().map(packed).collect();
    all.sort_unstable_by_key(|bytes| bytes.map(u8::cast_signed));
    let shown = |bytes: [u8; 3]| {
        if bytes
            .iter()
            .all(|b| b.is_ascii_alphanumeric() || *b == b' ')
        {
            String::from_iter(bytes.map(char::from))
        } else {
            format!("0x{}", hex::encode(bytes))
        }
    };
    all.into_iter().map(shown).collect::<Vec<_>>().into()
}

const B: DataType = DataType::Bool;
const F4: DataType = DataType::Float4;

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Function] = &[
    row("similarity", &[TEXT, TEXT], F4, |v| Whole.of(v, false).map(Value::Float4), "the share of common trigrams"),
    row("similarity_dist", &[TEXT, TEXT], F4, |v| Whole.distance(v, false), "1 minus `similarity`"),
    row("word_similarity", &[TEXT, TEXT], F4, |v| Word.of(v, false).map(Value::Float4), "the greatest similarity to a part of the second text"),
    row("strict_word_similarity", &[TEXT, TEXT], F4, |v| StrictWord.of(v, false).map(Value::Float4), "the same for parts that are whole words"),
    row("show_trgm", &[TEXT], array::TEXTS, |v| arguments!(v, Value::Text(text) => Ok(show(text))), "the trigrams"),
    stable("show_limit", &[], F4, |_, e| Ok(Value::Float4(e.session.text.thresholds[0] as f32)), "`pg_trgm.similarity_threshold`"),
];

/// The operators of `pg_trgm`, such as `%` and `<->`. Those that return a Boolean take the session's similarity
/// threshold as a hidden third argument.
///
/// They are kept out of ordinary overload resolution. Otherwise `%` (also modulo) and `<->` (also vector distance)
/// would treat untyped literals and document fields as text.
#[rustfmt::skip]
pub static OPERATORS: &[Function] = &[
    row("%", &[TEXT, TEXT, FLOAT8], B, |v| Whole.reaches(v, false), "`similarity` reaches the session's threshold"),
    row("<%", &[TEXT, TEXT, FLOAT8], B, |v| Word.reaches(v, false), "`word_similarity` reaches the session's threshold"),
    row("%>", &[TEXT, TEXT, FLOAT8], B, |v| Word.reaches(v, true), "`<%` with the operands swapped"),
    row("<<%", &[TEXT, TEXT, FLOAT8], B, |v| StrictWord.reaches(v, false), "`strict_word_similarity` reaches the session's threshold"),
    row("%>>", &[TEXT, TEXT, FLOAT8], B, |v| StrictWord.reaches(v, true), "`<<%` with the operands swapped"),
    row("<->", &[TEXT, TEXT], F4, |v| Whole.distance(v, false), "1 minus `similarity`"),
    row("<<->", &[TEXT, TEXT], F4, |v| Word.distance(v, false), "1 minus `word_similarity`"),
    row("<->>", &[TEXT, TEXT], F4, |v| Word.distance(v, true), "`<<->` with the operands swapped"),
    row("<<<->", &[TEXT, TEXT], F4, |v| StrictWord.distance(v, false), "1 minus `strict_word_similarity`"),
    row("<->>>", &[TEXT, TEXT], F4, |v| StrictWord.distance(v, true), "`<<<->` with the operands swapped"),
];

/// The internal function that returns one of the session's three trigram similarity thresholds. Its argument is an index
/// into `TextSettings::THRESHOLDS`.
pub static THRESHOLD: Function = stable(
    "trigram_threshold",
    &[INT4],
    DataType::Float8,
    |v, e| arguments!(v, Value::Int4(at) => Ok(Value::Float8(e.session.text.thresholds[*at as usize]))),
    "",
);

/// Like [`THRESHOLD`], but ignores what the client has set.
pub static DEFAULT_THRESHOLD: Function = stable(
    "default_trigram_threshold",
    &[INT4],
    DataType::Float8,
    |v, e| arguments!(v, Value::Int4(at) => Ok(Value::Float8(e.session.end_user.default_text.thresholds[*at as usize]))),
    "",
);
