//! Operators and functions of `ltree`, `lquery` and `ltxtquery`.

use nodedb_types::datatype::table::citext::folded;
use nodedb_types::datatype::table::ltree::search::Step;
use nodedb_types::datatype::table::ltree::{
    LQUERY, LTREE, LTXTQUERY, Word, labels, pattern, search, text, value,
};
use nodedb_types::value::Element;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

use super::compare::order;
use super::{Argument, Function, INT4, TEXT, TEXT_TYPE, arguments, row, wrong_arguments};

const fn array_of(element: DataType) -> DataType {
    match element {
        DataType::Logical(own) => DataType::Array(Element::Logical(own)),
        _ => panic!("a logical type"),
    }
}

pub(super) const PATHS: DataType = array_of(LTREE);

const P: Argument = Argument::Is(LTREE);
const PS: Argument = Argument::Is(PATHS);
const Q: Argument = Argument::Is(LQUERY);
const QS: Argument = Argument::Is(array_of(LQUERY));
const S: Argument = Argument::Is(LTXTQUERY);
const B: DataType = DataType::Bool;

/// A test of a path against the text of another path or of a query.
type Test = fn(&str, &str) -> Result<bool>;

fn is_ancestor(path: &str, other: &str) -> Result<bool> {
    let rest = other.strip_prefix(path);
    Ok(path.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.')))
}

fn is_descendant(path: &str, other: &str) -> Result<bool> {
    is_ancestor(other, path)
}

fn word_matches(word: &Word<'_>, label: &str) -> bool {
    let fits = |wanted: &str, given: &str| {
        budget::tick();
        given == wanted || word.is_prefix && given.starts_with(wanted)
    };
    let test = |wanted: &str, given: &str| {
        if !word.by_parts {
            return fits(wanted, given);
        }
        let mut parts = wanted.split('_').filter(|part| !part.is_empty());
        parts.all(|part| given.split('_').any(|own| fits(part, own)))
    };
    if word.ignores_case {
        test(&folded(word.label), &folded(label))
    } else {
        test(word.label, label)
    }
}

/// Matches an `lquery` without backtracking, in a time that is the product of both lengths.
fn matches_pattern(path: &str, query: &str) -> Result<bool> {
    let labels: Vec<&str> = labels(path).collect();
    // The numbers of leading labels that the levels so far can match, in ascending order.
    let mut reached = vec![0];
    for level in pattern::parse(query)? {
        let Some(&first) = reached.first() else { break };
        let (least, most) = level.count();
        let fits = |label: &str| {
            level.words.is_empty()
                || level.words.iter().any(|word| word_matches(word, label)) != level.is_negated
        };
        let (mut next, mut starts) = (Vec::new(), reached.iter().copied().peekable());
        for end in budget::ticking(first..=labels.len()) {
            let is_broken = end > first && !fits(labels[end - 1]);
            let earliest = if is_broken {
                end
            } else {
                end.saturating_sub(most)
            };
            while starts.next_if(|start| *start < earliest).is_some() {}
            match starts.peek() {
                Some(start) if start + least <= end => next.push(end),
                Some(_) => {}
                None => break,
            }
        }
        reached = next;
    }
    Ok(reached.last() == Some(&labels.len()))
}

fn matches_search(path: &str, query: &str) -> Result<bool> {
    let mut results = Vec::new();
    for step in search::parse(query)? {
        let mut operand = || results.pop() == Some(true);
        let result = match step {
            Step::Word(word) => labels(path).any(|label| word_matches(&word, label)),
            Step::Not => !operand(),
            Step::And => [operand(), operand()] == [true, true],
            Step::Or => [operand(), operand()] != [false, false],
        };
        results.push(result);
    }
    Ok(results == [true])
}

/// Returns the elements of an array, which must be a list without NULLs.
fn elements(array: &nodedb_types::value::Array) -> Result<Vec<Value>> {
    if array.dimensions().len() > 1 {
        return Err(Failure::new(
            SqlState::ArraySubscriptError,
            "array must be one-dimensional",
        ));
    }
    let items = array.items()?;
    if items.iter().any(Value::is_null) {
        return Err(Failure::new(
            SqlState::NullValueNotAllowed,
            "array must not contain nulls",
        ));
    }
    Ok(items)
}

/// Returns the first of the paths that passes the test with one of the others. Each operand is a value or an array.
fn first(paths: &Value, others: &Value, test: Test) -> Result<Value> {
    let all = |operand: &Value| match operand {
        Value::Array(array) => elements(array),
        one => Ok(vec![one.clone()]),
    };
    let others = all(others)?;
    if others.is_empty() {
        return Ok(Value::Null);
    }
    for path in all(paths)? {
        for other in budget::ticking(&others) {
            if test(text(&path)?, text(other)?)? {
                return Ok(path);
            }
        }
    }
    Ok(Value::Null)
}

fn holds(paths: &Value, others: &Value, test: Test) -> Result<Value> {
    match (paths, others) {
        (Value::Logical(_), Value::Logical(_)) => {
            test(text(paths)?, text(others)?).map(Value::Bool)
        }
        _ => Ok(Value::Bool(!first(paths, others, test)?.is_null())),
    }
}

fn concatenated(values: &[Value]) -> Result<Value> {
    let mut parts = Vec::new();
    for own in values {
        parts.push(match own {
            Value::Text(written) => value(written).map(|_| written.as_str())?,
            path => text(path)?,
        });
    }
    parts.retain(|part| !part.is_empty());
    value(&parts.join("."))
}

/// The labels of the first argument, and the integers among the others.
fn with_numbers(values: &[Value]) -> Result<(Vec<&str>, Vec<i64>)> {
    let numbers = values.iter().filter_map(|own| match own {
        Value::Int4(number) => Some(i64::from(*number)),
        _ => None,
    });
    Ok((labels(text(&values[0])?).collect(), numbers.collect()))
}

fn between(labels: &[&str], start: i64, end: i64) -> Result<Value> {
    if !(0..labels.len() as i64).contains(&start) || end < start {
        return Err(Failure::new(
            SqlState::InvalidParameterValue,
            "invalid positions",
        ));
    }
    value(&labels[start as usize..labels.len().min(end as usize)].join("."))
}

fn subpath(values: &[Value]) -> Result<Value> {
    let (labels, numbers) = with_numbers(values)?;
    let count = labels.len() as i64;
    // As in PostgreSQL, a negative offset may pass the start of the path once.
    let from_end = |offset: i64| if offset < 0 { offset + count } else { offset };
    let start = from_end(from_end(numbers[0]));
    let end = match numbers.get(1) {
        None => count,
        Some(length @ ..0) => count + length,
        Some(length) => start + length,
    };
    between(&labels, start, end)
}

fn position(values: &[Value]) -> Result<Value> {
    let (own, numbers) = with_numbers(values)?;
    let sought: Vec<&str> = labels(text(&values[1])?).collect();
    let start = match numbers.first() {
        Some(offset @ ..0) => own.len().saturating_sub(offset.unsigned_abs() as usize),
        offset => offset.map_or(0, |offset| *offset as usize),
    };
    let is_there = |at: &usize| {
        budget::spend(sought.len());
        !sought.is_empty() && own[*at..].starts_with(&sought)
    };
    Ok(Value::Int4(
        (start..own.len()).find(is_there).map_or(-1, |at| at as i32),
    ))
}

/// The longest path that is a proper ancestor of all. NULL if there is none.
fn common_ancestor(paths: &[Value]) -> Result<Value> {
    let mut common: Option<Vec<&str>> = None;
    for path in paths {
        let mut own: Vec<&str> = labels(text(path)?).collect();
        if own.pop().is_none() {
            return Ok(Value::Null);
        }
        if let Some(common) = &common {
            own.truncate(own.iter().zip(common).take_while(|(a, b)| a == b).count());
        }
        common = Some(own);
    }
    common.map_or(Ok(Value::Null), |labels| value(&labels.join(".")))
}

fn parsed(values: &[Value]) -> Result<Value> {
    match values {
        [Value::Text(written)] => value(written),
        _ => Err(wrong_arguments(values)),
    }
}

/// Defines the operators that test paths, each also with its operands swapped. Each has a second symbol that begins with
/// `^`, which no index serves.
macro_rules! with_tests {
    ($([$symbol:literal, $swapped:literal, $paths:ident, $other:ident, $test:ident, $summary:literal],)*) => {
        &[
            $(
                row($symbol, &[$paths, $other], B, |v| holds(&v[0], &v[1], $test), $summary),
                row($swapped, &[$other, $paths], B, |v| holds(&v[1], &v[0], $test), concat!("`", $symbol, "` with the operands swapped")),
                row(concat!("^", $symbol), &[$paths, $other], B, |v| holds(&v[0], &v[1], $test), concat!("`", $symbol, "` without an index")),
                row(concat!("^", $swapped), &[$other, $paths], B, |v| holds(&v[1], &v[0], $test), concat!("`", $swapped, "` without an index")),
            )*
        ]
    };
}

#[rustfmt::skip]
pub(super) static TESTS: &[Function] = with_tests![
    ["@>", "<@", P, P, is_ancestor, "is an ancestor of a path, or equal to it"],
    ["@>", "<@", PS, P, is_ancestor, "has an ancestor of a path"],
    ["<@", "@>", PS, P, is_descendant, "has a descendant of a path"],
    ["~", "~", P, Q, matches_pattern, "matches a pattern"],
    ["~", "~", PS, Q, matches_pattern, "has a path that matches a pattern"],
    ["?", "?", P, QS, matches_pattern, "matches one of the patterns"],
    ["?", "?", PS, QS, matches_pattern, "has a path that matches one of the patterns"],
    ["@", "@", P, S, matches_search, "its labels satisfy a query"],
    ["@", "@", PS, S, matches_search, "has a path whose labels satisfy a query"],
];

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Function] = &[
    row("?@>", &[PS, P], LTREE, |v| first(&v[0], &v[1], is_ancestor), "the first ancestor of a path"),
    row("?<@", &[PS, P], LTREE, |v| first(&v[0], &v[1], is_descendant), "the first descendant of a path"),
    row("?~", &[PS, Q], LTREE, |v| first(&v[0], &v[1], matches_pattern), "the first path that matches a pattern"),
    row("?@", &[PS, S], LTREE, |v| first(&v[0], &v[1], matches_search), "the first path whose labels satisfy a query"),
    row("||", &[P, P], LTREE, concatenated, "the labels of both"),
    row("||", &[P, TEXT], LTREE, concatenated, "the labels of both"),
    row("||", &[TEXT, P], LTREE, concatenated, "the labels of both"),
    row("nlevel", &[P], DataType::Int4, |v| Ok(Value::Int4(labels(text(&v[0])?).count() as i32)), "the number of labels"),
    row("subltree", &[P, INT4, INT4], LTREE, |v| with_numbers(v).and_then(|(labels, at)| between(&labels, at[0], at[1])), "the labels from a position, counted from 0, up to another"),
    row("subpath", &[P, INT4], LTREE, subpath, "the labels from an offset; a negative one counts from the end"),
    row("subpath", &[P, INT4, INT4], LTREE, subpath, "so many labels from an offset; a negative number leaves out the last ones"),
    row("index", &[P, P], DataType::Int4, position, "the position of the second path in the first, or -1"),
    row("index", &[P, P, INT4], DataType::Int4, position, "the position of the second path from an offset on, or -1"),
    row("lca", &[P, P], LTREE, common_ancestor, "the longest common ancestor").variadic(),
    row("lca", &[PS], LTREE, |v| arguments!(v, Value::Array(all) => common_ancestor(&elements(all)?)), "the longest common ancestor"),
    row("text2ltree", &[TEXT], LTREE, parsed, "the cast from text"),
    row("ltree2text", &[P], TEXT_TYPE, |v| text(&v[0]).map(Value::from), "the cast to text"),
    row("ltree_cmp", &[P, P], DataType::Int4, |v| Ok(Value::Int4(order(&v[0], &v[1])? as i32)), "-1, 0 or 1"),
];
