//! Reads a text query as a full-text index does, for functions that run without the index.
//!
//! The binder passes the *definition* of the index as constant arguments: the number of its columns, their names, and the
//! name and value of each option.

use std::cell::RefCell;
use std::rc::Rc;

use nodedb_bridge::op::text::analyze::Analyzer;
use nodedb_bridge::op::text::compiled::Compiled;
use nodedb_bridge::op::text::{Query, parse, parse_web};
use nodedb_types::{DataType, Result, Value, budget};

use super::{Argument, Function, row, wrong_arguments};

/// The result for a longer query is not kept, bytes.
pub(super) const KEPT_QUERY_BYTES_MAX: usize = 64 << 10;

thread_local! {
    /// The last definition, and its analyzer.
    static LAST_ANALYZER: RefCell<Option<(Vec<Value>, Rc<Analyzer>)>> = const { RefCell::new(None) };
    /// The last arguments of [`SCORED_WORDS`], and its result. Rows in sequence mostly have the same query.
    static LAST_WORDS: RefCell<(Vec<Value>, f64)> = const { RefCell::new((Vec::new(), 0.0)) };
}

/// The function that counts the words of a query that add to a text score. A word counts as often as its boost says, and a
/// query without such words counts as 1. The arguments are `(query, is_web, definition…)`.
pub static SCORED_WORDS: Function = row(
    "scored_words",
    &[Argument::Any],
    DataType::Float8,
    scored_words,
    "the number of words of a query that add to a text score",
)
.variadic();

fn scored_words(arguments: &[Value]) -> Result<Value> {
    let [Value::Text(text), Value::Bool(is_web), definition @ ..] = arguments else {
        return Err(wrong_arguments(arguments));
    };
    let kept = LAST_WORDS.with_borrow(|(last, words)| (last == arguments).then_some(*words));
    if let Some(words) = kept {
        return Ok(Value::Float8(words));
    }
    let (query, analyzer) = read_query(text, *is_web, definition)?;
    let scored = Compiled::new(&query, &analyzer)?.scored;
    let words: f64 = scored.iter().map(|term| term.weight).sum();
    let words = if words > 0.0 { words } else { 1.0 };
    if text.len() <= KEPT_QUERY_BYTES_MAX {
        LAST_WORDS.set((arguments.to_vec(), words));
    }
    Ok(Value::Float8(words))
}

/// Parses a query for the index with this definition. Returns the analyzer of the index too.
pub(super) fn read_query(
    text: &str,
    is_web: bool,
    definition: &[Value],
) -> Result<(Query, Rc<Analyzer>)> {
    let [Value::Int4(columns), texts @ ..] = definition else {
        return Err(wrong_arguments(definition));
    };
    let texts = texts.iter().filter_map(|text| match text {
        Value::Text(text) => Some(text.as_str()),
        _ => None,
    });
    let texts: Vec<&str> = texts.collect();
    let (names, options) = texts.split_at(*columns as usize);
    let kept = LAST_ANALYZER.with_borrow(|last| {
        let same = last.as_ref().filter(|(last, _)| last == definition);
        same.map(|(_, analyzer)| analyzer.clone())
    });
    let analyzer = match kept {
        Some(kept) => kept,
        None => {
            // Each word of the lists is stemmed.
            budget::spend(options.iter().map(|text| text.len()).sum());
            let options = options.as_chunks().0.iter();
            let options = options.map(|[name, value]| ((*name).to_owned(), (*value).to_owned()));
            let new = Rc::new(Analyzer::new(&Vec::from_iter(options), *columns as u32)?);
            LAST_ANALYZER.set(Some((definition.to_vec(), new.clone())));
            new
        }
    };
    let query = if is_web {
        parse_web(text)?
    } else {
        parse(text, names)?
    };
    Ok((query, analyzer))
}
