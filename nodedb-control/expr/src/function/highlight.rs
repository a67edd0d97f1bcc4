//! `highlight` and `text_search_highlight`: a text with the words of a query marked.
//!
//! They are not in the table of functions, because the binder adds the definition of a full-text
//! index to their arguments. These are, in order: the text, the query, the two marks, the most words
//! (or NULL), the text's position among the index's columns (or NULL), the number of these columns,
//! their names, and the name and value of each option.

use std::cell::RefCell;
use std::rc::Rc;

use nodedb_bridge::op::text::analyze::Analyzer;
use nodedb_bridge::op::text::highlight::Highlighter;
use nodedb_bridge::op::text::{parse, parse_web};
use nodedb_types::{Failure, Result, SqlState, Value, budget};

use super::{Argument, Function, TEXT_TYPE, row, wrong_arguments};
use crate::size::check_size;

/// A highlighter for a longer query is not kept, bytes.
const KEPT_QUERY_BYTES_MAX: usize = 64 << 10;

/// A highlighter, and the arguments that it was made from.
struct Kept {
    is_web: bool,
    query: String,
    definition: Vec<Value>,
    analyzer: Rc<Analyzer>,
    highlighter: Rc<Highlighter>,
}

thread_local! {
    /// Rows in sequence mostly have the same query.
    static LAST: RefCell<Option<Kept>> = const { RefCell::new(None) };
}

pub static FUNCTIONS: [Function; 2] = [
    row(
        "highlight",
        &[Argument::Any],
        TEXT_TYPE,
        |values| highlight(values, false),
        "the text with the words of a query marked",
    )
    .variadic()
    .sees_null(),
    row(
        "text_search_highlight",
        &[Argument::Any],
        TEXT_TYPE,
        |values| highlight(values, true),
        "the text with the words of a search box's query marked",
    )
    .variadic()
    .sees_null(),
];

fn highlight(values: &[Value], is_web: bool) -> Result<Value> {
    let [
        Value::Text(text),
        Value::Text(query),
        Value::Text(start),
        Value::Text(stop),
        words_max,
        definition @ ..,
    ] = values
    else {
        return Ok(Value::Null);
    };
    let words_max = match words_max {
        Value::Int8(words @ 1..) => Some(*words as usize),
        Value::Null => None,
        _ => {
            let message = "the number of words of a fragment must be positive";
            return Err(Failure::new(SqlState::InvalidParameterValue, message));
        }
    };
    let highlighter = highlighter(query, definition, is_web)?;
    let fragment = highlighter.fragment(text, words_max);
    check_size(fragment.marked_bytes(start, stop))?;
    Ok(Value::Text(fragment.marked(start, stop)))
}

fn highlighter(query: &str, definition: &[Value], is_web: bool) -> Result<Rc<Highlighter>> {
    let (analyzer, kept) = LAST.with_borrow(|last| {
        let last = last.as_ref().filter(|kept| kept.definition == definition);
        let same = last.filter(|kept| kept.is_web == is_web && kept.query == query);
        let analyzer = last.map(|kept| kept.analyzer.clone());
        (analyzer, same.map(|kept| kept.highlighter.clone()))
    });
    if let Some(kept) = kept {
        return Ok(kept);
    }
    let [column, Value::Int4(columns), texts @ ..] = definition else {
        return Err(wrong_arguments(definition));
    };
    let texts = texts.iter().filter_map(|text| match text {
        Value::Text(text) => Some(text.as_str()),
        _ => None,
    });
    let texts: Vec<&str> = texts.collect();
    let (names, options) = texts.split_at(*columns as usize);
    let analyzer = match analyzer {
        Some(kept) => kept,
        None => {
            // Each word of the lists is stemmed.
            budget::spend(options.iter().map(|text| text.len()).sum());
            let options = options.as_chunks().0.iter();
            let options = options.map(|[name, value]| ((*name).to_owned(), (*value).to_owned()));
            Rc::new(Analyzer::new(
                &options.collect::<Vec<_>>(),
                *columns as u32,
            )?)
        }
    };
    let column = match column {
        Value::Int4(column) => Some(*column as usize),
        _ => None,
    };
    let parsed = if is_web {
        parse_web(query)
    } else {
        parse(query, names)?
    };
    let highlighter = Rc::new(Highlighter::new(&parsed, analyzer.clone(), column)?);
    if query.len() <= KEPT_QUERY_BYTES_MAX {
        LAST.set(Some(Kept {
            is_web,
            query: query.to_owned(),
            definition: definition.to_vec(),
            analyzer,
            highlighter: highlighter.clone(),
        }));
    }
    Ok(highlighter)
}
