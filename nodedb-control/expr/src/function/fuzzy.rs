//! The extension `fuzzystrmatch`: Levenshtein distance and Soundex.

use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

use super::{Function, INT4, TEXT, TEXT_TYPE, arguments, row, wrong_arguments};

/// Longest argument of `levenshtein`, characters: PostgreSQL's figure.
const CHARACTERS_MAX: usize = 255;

/// The costs of an insertion, a deletion and a substitution may follow the texts. A greatest distance, which comes
/// last, only allows a shortcut.
fn levenshtein(values: &[Value]) -> Result<Value> {
    let [Value::Text(from), Value::Text(to), rest @ ..] = values else {
        return Err(wrong_arguments(values));
    };
    let [insert, delete, replace] = match rest {
        [Value::Int4(a), Value::Int4(b), Value::Int4(c), ..] => [*a, *b, *c].map(i64::from),
        _ => [1; 3],
    };
    let (is_bounded, bound) = match rest {
        [Value::Int4(most)] | [_, _, _, Value::Int4(most)] if *most >= 0 => {
            (true, i64::from(*most) + 1)
        }
        _ => (false, i64::MAX),
    };
    let (length, to): (usize, Vec<char>) = (from.chars().count(), to.chars().collect());
    if length.min(to.len()) > 0 && length.max(to.len()) > CHARACTERS_MAX && !is_bounded {
        let message =
            format!("levenshtein argument exceeds maximum length of {CHARACTERS_MAX} characters");
        return Err(Failure::new(SqlState::InvalidParameterValue, message));
    }
    let mut costs: Vec<i64> = (0..=to.len() as i64).map(|count| count * insert).collect();
    for own in from.chars() {
        budget::spend(1 + to.len());
        let mut diagonal = costs[0];
        costs[0] += delete;
        for (at, other) in to.iter().enumerate() {
            let replaced = diagonal + if own == *other { 0 } else { replace };
            diagonal = costs[at + 1];
            costs[at + 1] = replaced.min(diagonal + delete).min(costs[at] + insert);
        }
    }
    Value::Int8(costs[to.len()].min(bound)).coerce(&DataType::Int4)
}

/// The first letter and three digits; empty without a letter.
fn soundex(text: &str) -> String {
    const GROUPS: [&str; 6] = ["BFPV", "CGJKQSXZ", "DT", "L", "MN", "R"];
    let group = |c: char| GROUPS.iter().position(|letters| letters.contains(c));
    let mut letters = text
        .chars()
        .map(|c| c.to_ascii_uppercase())
        .skip_while(|c| !c.is_ascii_alphabetic());
    let Some(first) = letters.next() else {
        return String::new();
    };
    let mut before = group(first);
    let changes = letters
        .map(group)
        .filter(|own| std::mem::replace(&mut before, *own) != *own);
    let digits = changes
        .flatten()
        .map(|group| char::from(b'1' + group as u8));
    std::iter::once(first)
        .chain(digits)
        .chain(['0'; 3])
        .take(4)
        .collect()
}

fn difference(a: &str, b: &str) -> Value {
    let [a, b] = [a, b].map(|text| format!("{:4}", soundex(text)));
    Value::Int4(a.bytes().zip(b.bytes()).filter(|(a, b)| a == b).count() as i32)
}

const I: DataType = DataType::Int4;
const BOUNDED: &str = "the edit distance, or more than the last argument";

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Function] = &[
    row("levenshtein", &[TEXT, TEXT], I, levenshtein, "the edit distance"),
    row("levenshtein", &[TEXT, TEXT, INT4, INT4, INT4], I, levenshtein, "the same with costs of inserting, deleting and replacing"),
    row("levenshtein_less_equal", &[TEXT, TEXT, INT4], I, levenshtein, BOUNDED),
    row("levenshtein_less_equal", &[TEXT, TEXT, INT4, INT4, INT4, INT4], I, levenshtein, BOUNDED),
    row("soundex", &[TEXT], TEXT_TYPE, |v| arguments!(v, Value::Text(text) => Ok(soundex(text).into())), "the Soundex code"),
    row("text_soundex", &[TEXT], TEXT_TYPE, |v| arguments!(v, Value::Text(text) => Ok(soundex(text).into())), "the Soundex code"),
    row("difference", &[TEXT, TEXT], I, |v| arguments!(v, Value::Text(a), Value::Text(b) => Ok(difference(a, b))), "the equal places of two Soundex codes, 0 to 4"),
];
