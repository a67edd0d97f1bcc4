//! `text_chunks`: splits a long text into passages that fit an embedding model.
//!
//! A chunk ends at the best boundary in its later part: a paragraph's end, else that of a sentence or line, else a space.
//! Without any of them it is cut at its full size. Sizes count characters, so they do not depend on a model's tokenizer.

use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

use super::set::{SetFunction, set};
use super::{TEXT_TYPE, wrong_arguments};

/// About 200 tokens of English. Small embedding models read 256.
const SIZE_DEFAULT: i32 = 800;
/// The default overlap is the size divided by this.
const OVERLAP_DIVISOR: i32 = 8;

const NAME: &str = "text_chunks";
const INTEGER: DataType = DataType::Int4;

pub(super) static SET_FUNCTIONS: &[SetFunction] = &[
    set(NAME, &[TEXT_TYPE], TEXT_TYPE, chunks),
    set(NAME, &[TEXT_TYPE, INTEGER], TEXT_TYPE, chunks),
    set(NAME, &[TEXT_TYPE, INTEGER, INTEGER], TEXT_TYPE, chunks),
];

/// The places at which a text can be cut, from the worst to the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Boundary {
    Character,
    Word,
    Sentence,
    Paragraph,
}

fn boundary(before: &str, after: &str) -> Boundary {
    let starts_with_space = after.starts_with(char::is_whitespace);
    if after.starts_with("\n\n") || after.starts_with("\r\n\r\n") {
        Boundary::Paragraph
    } else if after.starts_with('\n')
        || before.ends_with(['。', '！', '？'])
        || starts_with_space && before.ends_with(['.', '!', '?'])
    {
        Boundary::Sentence
    } else if starts_with_space {
        Boundary::Word
    } else {
        Boundary::Character
    }
}

/// Returns the byte offsets at which the first chunk of `text` ends and the second begins. The second begins after at least
/// a quarter of `size`, which bounds the output.
fn first_cut(text: &str, size: usize, overlap: usize) -> (usize, usize) {
    let offsets = || text.char_indices().map(|(at, _)| at);
    if offsets().nth(size).is_none() {
        return (text.len(), text.len());
    }
    let ends = offsets().take(size + 1).skip((size + overlap).div_ceil(2));
    let end = budget::ticking(ends).max_by_key(|at| boundary(&text[..*at], &text[*at..]));
    let end = end.unwrap_or(text.len());
    // The overlap has whole words, unless the text has no spaces.
    let shared = text[..end].char_indices().rev().take(overlap).last();
    let from = shared.map_or(end, |(at, _)| at);
    let is_after_space = text[..from].ends_with(char::is_whitespace);
    let next = match text[from..end].find(char::is_whitespace) {
        _ if is_after_space => from,
        Some(space) => from + space,
        None if text[end..].starts_with(char::is_whitespace) => end,
        None => from,
    };
    (end, next)
}

fn chunks(arguments: &[Value]) -> Result<Vec<Value>> {
    let (text, size, overlap) = match arguments {
        [Value::Text(text)] => (text, SIZE_DEFAULT, SIZE_DEFAULT / OVERLAP_DIVISOR),
        [Value::Text(text), Value::Int4(size)] => (text, *size, size / OVERLAP_DIVISOR),
        [Value::Text(text), Value::Int4(size), Value::Int4(overlap)] => (text, *size, *overlap),
        _ => return Err(wrong_arguments(arguments)),
    };
    if size < 1 || !(0..=size / 2).contains(&overlap) {
        let message = "invalid size or overlap of text_chunks";
        return Err(Failure::new(SqlState::InvalidParameterValue, message)
            .with_hint("Give a positive size, and an overlap from 0 to half of the size."));
    }
    let (mut rest, mut found) = (text.trim(), Vec::new());
    while !rest.is_empty() {
        let (end, next) = first_cut(rest, size as usize, overlap as usize);
        budget::scan(end);
        budget::reserve(end + size_of::<Value>());
        found.push(Value::Text(rest[..end].trim_end().to_owned()));
        rest = rest[next..].trim_start();
    }
    Ok(found)
}
