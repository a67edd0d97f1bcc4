//! `highlight` and `text_search_highlight`: a text with the words of a query marked.
//!
//! They are not in the table of functions, because the binder adds the definition of a full-text
//! index to their arguments. These are, in order: the text, the query, the two marks, the most words
//! (or NULL), the text's position among the index's columns (or NULL), and the
//! [definition](super::text_index).

use std::cell::RefCell;
use std::rc::Rc;

use nodedb_bridge::op::text::highlight::Highlighter;
use nodedb_types::{Failure, Result, SqlState, Value};

use super::text_index::{KEPT_QUERY_BYTES_MAX, read_query};
use super::{Argument, Function, TEXT_TYPE, row, wrong_arguments};
use crate::size::check_size;

/// A highlighter, and the arguments that it was made from.
struct Kept {
    is_web: bool,
    query: String,
    definition: Vec<Value>,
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
    let kept = LAST.with_borrow(|last| {
        let last = last.as_ref().filter(|kept| kept.definition == definition);
        let same = last.filter(|kept| kept.is_web == is_web && kept.query == query);
        same.map(|kept| kept.highlighter.clone())
    });
    if let Some(kept) = kept {
        return Ok(kept);
    }
    let [column, index @ ..] = definition else {
        return Err(wrong_arguments(definition));
    };
    let column = match column {
        Value::Int4(column) => Some(*column as usize),
        _ => None,
    };
    let (parsed, analyzer) = read_query(query, is_web, index)?;
    let highlighter = Rc::new(Highlighter::new(&parsed, analyzer, column)?);
    if query.len() <= KEPT_QUERY_BYTES_MAX {
        LAST.set(Some(Kept {
            is_web,
            query: query.to_owned(),
            definition: definition.to_vec(),
            highlighter: highlighter.clone(),
        }));
    }
    Ok(highlighter)
}
