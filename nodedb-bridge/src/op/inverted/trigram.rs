//! Trigrams, as the extension `pg_trgm` defines them.
//!
//! A word is a run of letters and digits. It is read in lower case, with two blanks before it and one behind.

use nodedb_types::datatype::Datum;
use nodedb_types::{Value, budget};

use super::keys::{Key, Keys, Maker};
use crate::op::Argument;

pub type Trigram = [char; 3];

/// Gives `see` the trigrams of characters. `None` is a wildcard, which no trigram spans.
fn scan(characters: impl Iterator<Item = Option<char>>, mut see: impl FnMut(Trigram)) {
    let mut before = [Some(' '); 2];
    for next in budget::ticking(characters.chain([Some(' ')])) {
        let next = next.map(|c| {
            if c.is_alphanumeric() {
                c.to_lowercase().next().unwrap_or(c)
            } else {
                ' '
            }
        });
        if let ([Some(first), Some(second)], Some(third)) = (before, next)
            && (second != ' ' || third != ' ')
        {
            see([first, second, third]);
        }
        before = match next {
            Some(' ') => [next; 2],
            _ => [before[1], next],
        };
    }
}

/// Returns the trigrams of a text in order, including duplicates. Each word is padded with two spaces in front and one
/// behind.
pub fn trigrams(text: &str) -> Vec<Trigram> {
    let mut all = Vec::new();
    scan(text.chars().map(Some), |trigram| all.push(trigram));
    all
}

pub(super) fn text_of(value: &Value) -> Option<&str> {
    match value {
        Value::Text(text) => Some(text),
        Value::Logical(own) if let Datum::Text(text) = own.datum() => Some(text),
        _ => None,
    }
}

/// Letters that `ILIKE` takes as equal have one key, although some have two forms in lower case.
fn key(maker: Maker, trigram: Trigram) -> Key {
    let fold = |c: char| {
        if c.is_ascii() {
            c
        } else {
            c.to_uppercase()
                .flat_map(char::to_lowercase)
                .next()
                .unwrap_or(c)
        }
    };
    maker.word(&String::from_iter(trigram.map(fold)))
}

fn distinct(maker: Maker, mut trigrams: Vec<Trigram>) -> impl Iterator<Item = Key> {
    trigrams.sort_unstable();
    trigrams.dedup();
    trigrams.into_iter().map(move |trigram| key(maker, trigram))
}

pub(super) fn keys(maker: Maker, text: &str) -> impl Iterator<Item = Key> {
    distinct(maker, trigrams(text))
}

/// Returns the trigram keys that a text must have for `text operator operand` to be true. `rest` holds the escape character
/// or the similarity threshold.
pub(super) fn needed(
    maker: Maker,
    operator: &str,
    operand: &str,
    rest: &[Argument],
) -> Option<Keys> {
    let escape = match (operator, rest) {
        ("=", []) => return Keys::all(keys(maker, operand).map(|key| Some(Keys::One(key)))),
        ("%" | "%>" | "%>>", [Argument::Constant(Value::Float8(threshold))]) => {
            // No similarity exceeds the share of the operand's trigrams that the text has. It is rounded to a float4.
            let all: Vec<Keys> = keys(maker, operand).map(Keys::One).collect();
            let least = (all.len() as f64 * threshold * (1.0 - 1e-6)).ceil();
            return Keys::at_least(least as usize, all);
        }
        ("~~" | "~~*", []) => Some('\\'),
        ("~~" | "~~*", [Argument::Constant(Value::Text(escape))]) => escape.chars().next(),
        // Under a collation. These languages, and a dotted I, can make letters equal that have other keys.
        (
            "~~*",
            [
                Argument::Constant(Value::Text(escape)),
                Argument::Constant(Value::Text(order)),
            ],
        ) if !["tr", "az", "lt"].iter().any(|own| order.starts_with(own))
            && !operand.contains(['İ', '\u{307}']) =>
        {
            escape.chars().next()
        }
        _ => return None,
    };
    let (mut pattern, mut all) = (operand.chars(), Vec::new());
    let characters = std::iter::from_fn(|| match pattern.next()? {
        c if Some(c) == escape => Some(pattern.next()),
        c => Some(Some(c).filter(|c| !matches!(c, '%' | '_'))),
    });
    scan(characters, |trigram| all.push(trigram));
    Keys::all(distinct(maker, all).map(|key| Some(Keys::One(key))))
}
