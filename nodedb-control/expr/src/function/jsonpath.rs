//! The functions and operators of `jsonpath`.
//!
//! The arguments are a document, a path, the variables, and whether errors of the path are suppressed. The binder adds
//! the session's time zone to the forms whose names end with `_tz`.

mod evaluate;
mod layout;
mod method;
mod moment;
mod predicate;

use std::cell::RefCell;
use std::rc::Rc;

use nodedb_types::datatype::table::jsonpath::{JSONPATH, Path, text_of};
use nodedb_types::json::Json;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::json::json;
use super::set::{SetFunction, set};
use super::text_search::with_setting;
use super::{Argument, BOOL, Function, JSONB, TEXT, TEXT_TYPE, row, wrong_arguments, zone};
use evaluate::{Evaluator, Stop};

/// Longest path that a thread keeps parsed, bytes.
const KEPT_BYTES_MAX: usize = 4096;

thread_local! {
    /// The last path, since it is usually one for all rows.
    static KEPT: RefCell<Option<(String, Rc<Path>)>> = const { RefCell::new(None) };
}

fn parsed(text: &str) -> Result<Rc<Path>> {
    let kept = KEPT.with_borrow(|kept| {
        kept.as_ref()
            .filter(|(own, _)| own == text)
            .map(|(_, path)| path.clone())
    });
    if let Some(path) = kept {
        return Ok(path);
    }
    let path = Rc::new(Path::parse(text)?);
    KEPT.set((text.len() <= KEPT_BYTES_MAX).then(|| (text.to_owned(), path.clone())));
    Ok(path)
}

/// The items of a path up to its first error, and whether that was suppressed.
struct Found {
    items: Vec<Json>,
    has_failed: bool,
}

fn is_silent(values: &[Value]) -> bool {
    values.get(3) == Some(&Value::Bool(true))
}

/// `is_probe`: only whether there is an item matters.
fn find(values: &[Value], is_silent: bool, is_probe: bool) -> Result<Found> {
    let [Value::Jsonb(document), path, rest @ ..] = values else {
        return Err(wrong_arguments(values));
    };
    let variables = match rest.first() {
        Some(Value::Jsonb(text)) if text.starts_with('{') => Json::parse(text)?,
        None => Json::Object(Vec::new()),
        Some(_) => {
            return Err(Failure::new(
                SqlState::InvalidParameterValue,
                "\"vars\" argument is not an object",
            )
            .with_detail(
                "Jsonpath parameters should be encoded as key-value pairs of \"vars\" object.",
            ));
        }
    };
    let zone = match rest {
        [_, _, Value::Text(name)] => Some(zone::session(name)?),
        _ => None,
    };
    let (document, path) = (Json::parse(document)?, parsed(text_of(path)?)?);
    let evaluator = Evaluator::new([&document, &variables], path.is_strict, zone);
    let (scope, mut items) = (evaluator.top(), Vec::new());
    let outcome = if is_probe {
        evaluator
            .exists(&path.root, scope)
            .map(|is| items.extend(is.then_some(Json::Null)))
    } else {
        evaluator.each(&path.root, scope, &mut |item| {
            items.push(item.to_json()?);
            Ok(())
        })
    };
    match outcome {
        Err(Stop::Fatal(failure)) => Err(failure),
        Err(Stop::Error(failure)) if !is_silent => Err(failure),
        outcome => Ok(Found {
            items,
            has_failed: outcome.is_err(),
        }),
    }
}

fn exists(values: &[Value], is_silent: bool) -> Result<Value> {
    let found = find(values, is_silent, true)?;
    Ok((!found.has_failed)
        .then_some(!found.items.is_empty())
        .into())
}

fn matches(values: &[Value], is_silent: bool) -> Result<Value> {
    match find(values, is_silent, false)?.items[..] {
        [Json::Bool(is)] => Ok(is.into()),
        [Json::Null] => Ok(Value::Null),
        _ if is_silent => Ok(Value::Null),
        _ => Err(Failure::new(
            SqlState::SingletonJsonItemRequired,
            "single boolean result is expected",
        )),
    }
}

fn items(values: &[Value]) -> Result<Vec<Json>> {
    Ok(find(values, is_silent(values), false)?.items)
}

fn query(values: &[Value]) -> Result<Vec<Value>> {
    Ok(items(values)?.iter().map(json).collect())
}

fn query_array(values: &[Value]) -> Result<Value> {
    // The array is a level more.
    let mut text = String::new();
    Json::Array(items(values)?).write(&mut text);
    nodedb_types::datatype::table::json::jsonb_from_written(text)
}

fn query_first(values: &[Value]) -> Result<Value> {
    Ok(items(values)?.first().map_or(Value::Null, json))
}

const PATH: Argument = Argument::Is(JSONPATH);
const B: DataType = DataType::Bool;
const J: DataType = DataType::Jsonb;
const IN_ZONE: &str = "the same, with the session's time zone for comparisons of dates and times";

macro_rules! functions {
    ($(($name:literal, $returns:expr, $kernel:expr, $summary:literal),)*) => {
        &[
            row("@?", &[JSONB, PATH], B, |v| exists(v, true), "a path yields an item"),
            row("@@", &[JSONB, PATH], B, |v| matches(v, true), "a path that is a predicate is true"),
            $(
                row($name, &[JSONB, PATH], $returns, $kernel, $summary),
                row($name, &[JSONB, PATH, JSONB], $returns, $kernel, "the same with variables"),
                row($name, &[JSONB, PATH, JSONB, BOOL], $returns, $kernel, "the same, perhaps without errors"),
                with_setting(concat!($name, "_tz"), &[JSONB, PATH], $returns, IN_ZONE),
                with_setting(concat!($name, "_tz"), &[JSONB, PATH, JSONB], $returns, IN_ZONE),
                with_setting(concat!($name, "_tz"), &[JSONB, PATH, JSONB, BOOL], $returns, IN_ZONE),
                row(concat!($name, "_tz"), &[JSONB, PATH, JSONB, BOOL, TEXT], $returns, $kernel, "the same with a named time zone"),
            )*
        ]
    };
}

pub(super) static FUNCTIONS: &[Function] = functions![
    (
        "jsonb_path_exists",
        B,
        |v| exists(v, is_silent(v)),
        "whether a path yields an item"
    ),
    (
        "jsonb_path_match",
        B,
        |v| matches(v, is_silent(v)),
        "the value of a path that is a predicate"
    ),
    (
        "jsonb_path_query_array",
        J,
        query_array,
        "the items of a path as an array"
    ),
    (
        "jsonb_path_query_first",
        J,
        query_first,
        "the first item of a path"
    ),
];

pub(super) static SET_FUNCTIONS: &[SetFunction] = &[
    set("jsonb_path_query", &[J, JSONPATH], J, query),
    set("jsonb_path_query", &[J, JSONPATH, J], J, query),
    set("jsonb_path_query", &[J, JSONPATH, J, B], J, query),
    set(
        "jsonb_path_query_tz",
        &[J, JSONPATH, J, B, TEXT_TYPE],
        J,
        query,
    ),
];
