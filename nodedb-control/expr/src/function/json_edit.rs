//! Functions that edit `jsonb` (remove, set, insert, strip nulls), print it with indentation, or test for
//! several keys.

use std::collections::HashSet;

use nodedb_types::budget;
use nodedb_types::json::Json;
use nodedb_types::value::Array;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::json::path_steps;
use super::json_lookup::has_key;
use super::{BOOL, Function, INT4, JSONB, TEXT, TEXT_TYPE, TEXTS, arguments, row};

const J: DataType = DataType::Jsonb;

fn written(j: &Json) -> Result<Value> {
    let mut out = String::new();
    j.write(&mut out);
    nodedb_types::json::canonical(&out).map(Value::Jsonb)
}

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message.into())
}

/// The position of an element, counted from the end when negative; it may lie outside.
fn place(index: i64, length: usize) -> i64 {
    if index < 0 {
        length as i64 + index
    } else {
        index
    }
}

/// The texts of a path or of a list of keys. Fails with 2202E if the array has several dimensions.
fn listed(texts: &Array) -> Result<Vec<Option<String>>> {
    if texts.is_list() || texts.dimensions().len() <= 1 {
        path_steps(texts)
    } else {
        Err(Failure::new(
            SqlState::ArraySubscriptError,
            "wrong number of array subscripts",
        ))
    }
}

/// NULL is no key.
fn listed_keys(keys: &Array) -> Result<Vec<String>> {
    Ok(listed(keys)?.into_iter().flatten().collect())
}

fn without_keys(j: &str, keys: &[String]) -> Result<Value> {
    let keys: HashSet<&String> = budget::ticking(keys).collect();
    let mut j = Json::parse(j)?;
    match &mut j {
        Json::Object(members) => members.retain(|(k, _)| !keys.contains(k)),
        Json::Array(items) => {
            items.retain(|item| !matches!(item, Json::String(s) if keys.contains(s)));
        }
        _ => return Err(invalid("cannot delete from scalar")),
    }
    written(&j)
}

fn without_element(j: &str, index: i32) -> Result<Value> {
    let mut j = Json::parse(j)?;
    match &mut j {
        Json::Array(items) => {
            let at = place(index.into(), items.len());
            if (0..items.len() as i64).contains(&at) {
                items.remove(at as usize);
            }
        }
        Json::Object(_) => {
            return Err(invalid("cannot delete from object using integer index"));
        }
        _ => return Err(invalid("cannot delete from scalar")),
    }
    written(&j)
}

/// What is done where a path ends.
enum Edit<'a> {
    Remove,
    /// `create`: where nothing is yet, too.
    Set {
        new: &'a Json,
        create: bool,
    },
    Insert {
        new: &'a Json,
        after: bool,
    },
}

fn is_container(j: &Json) -> bool {
    matches!(j, Json::Object(_) | Json::Array(_))
}

/// Follows a path and edits where it ends; a path that leads nowhere changes nothing.
fn edit(j: &mut Json, path: &[Option<String>], position: usize, what: &Edit<'_>) -> Result<()> {
    let adds = !matches!(what, Edit::Remove | Edit::Set { create: false, .. });
    if position == 0 && !adds && *j == Json::Array(Vec::new()) {
        // Nor is the path looked at.
        return Ok(());
    }
    let Some(step) = path.get(position) else {
        return Ok(());
    };
    let step = step.as_ref().ok_or_else(|| {
        let message = format!("path element at position {} is null", position + 1);
        Failure::new(SqlState::NullValueNotAllowed, message)
    })?;
    let last = position + 1 == path.len();
    match j {
        Json::Object(members) => {
            let found = members.iter().position(|(k, _)| k == step);
            match (found, last) {
                (Some(at), false) => edit(&mut members[at].1, path, position + 1, what)?,
                (None, false) => {}
                (found, true) => edit_member(members, step, found, what)?,
            }
        }
        Json::Array(items) => {
            let index: i64 = step.parse().map_err(|_| {
                Failure::new(
                    SqlState::InvalidTextRepresentation,
                    format!(
                        "path element at position {} is not an integer: \"{step}\"",
                        position + 1
                    ),
                )
            })?;
            let at = place(index, items.len());
            if last {
                edit_element(items, at, what);
            } else if let Ok(at) = usize::try_from(at)
                && let Some(item) = items.get_mut(at)
            {
                edit(item, path, position + 1, what)?;
            }
        }
        _ => {}
    }
    Ok(())
}

fn edit_member(
    members: &mut Vec<(String, Json)>,
    key: &str,
    found: Option<usize>,
    what: &Edit<'_>,
) -> Result<()> {
    match (what, found) {
        (Edit::Remove, Some(at)) => {
            members.remove(at);
        }
        (Edit::Set { new, .. }, Some(at)) => members[at].1 = (*new).clone(),
        (Edit::Set { new, create: true } | Edit::Insert { new, .. }, None) => {
            members.push((key.to_owned(), (*new).clone()));
        }
        (Edit::Insert { .. }, Some(_)) => {
            return Err(invalid("cannot replace existing key")
                .with_hint("Try using the function jsonb_set to replace key value."));
        }
        (Edit::Remove | Edit::Set { .. }, None) => {}
    }
    Ok(())
}

/// A position before the first is the first, one behind the last is behind it.
fn edit_element(items: &mut Vec<Json>, at: i64, what: &Edit<'_>) {
    let length = items.len() as i64;
    let inside = (0..length).contains(&at);
    match what {
        Edit::Remove if inside => {
            items.remove(at as usize);
        }
        Edit::Set { new, .. } if inside => items[at as usize] = (*new).clone(),
        Edit::Set { new, create: true } => {
            let at = if at < 0 { 0 } else { items.len() };
            items.insert(at, (*new).clone());
        }
        Edit::Insert { new, after } => {
            let shifted = at + i64::from(*after && inside);
            items.insert(shifted.clamp(0, length) as usize, (*new).clone());
        }
        Edit::Remove | Edit::Set { .. } => {}
    }
}

fn edited(j: &str, path: &Array, what: &Edit<'_>) -> Result<Value> {
    let mut j = Json::parse(j)?;
    if !is_container(&j) {
        let verb = match what {
            Edit::Remove => "delete path in",
            Edit::Set { .. } | Edit::Insert { .. } => "set path in",
        };
        return Err(invalid(format!("cannot {verb} scalar")));
    }
    edit(&mut j, &listed(path)?, 0, what)?;
    written(&j)
}

fn set(j: &str, path: &Array, new: &str, create: bool) -> Result<Value> {
    let new = Json::parse(new)?;
    edited(j, path, &Edit::Set { new: &new, create })
}

fn insert(j: &str, path: &Array, new: &str, after: bool) -> Result<Value> {
    let new = Json::parse(new)?;
    edited(j, path, &Edit::Insert { new: &new, after })
}

fn strip_nulls(j: &mut Json) {
    match j {
        Json::Object(members) => {
            members.retain(|(_, value)| !matches!(value, Json::Null));
            members.iter_mut().for_each(|(_, value)| strip_nulls(value));
        }
        Json::Array(items) => items.iter_mut().for_each(strip_nulls),
        _ => {}
    }
}

fn indent(depth: usize, out: &mut String) {
    budget::tick();
    out.push('\n');
    out.extend(std::iter::repeat_n(' ', depth * 4));
}

fn pretty(j: &Json, depth: usize, out: &mut String) {
    match j {
        Json::Object(members) => {
            out.push('{');
            for (i, (key, value)) in members.iter().enumerate() {
                out.push_str(if i > 0 { "," } else { "" });
                indent(depth + 1, out);
                nodedb_types::json::quote(key, out);
                out.push_str(": ");
                pretty(value, depth + 1, out);
            }
            indent(depth, out);
            out.push('}');
        }
        Json::Array(items) => {
            out.push('[');
            for (i, item) in items.iter().enumerate() {
                out.push_str(if i > 0 { "," } else { "" });
                indent(depth + 1, out);
                pretty(item, depth + 1, out);
            }
            indent(depth, out);
            out.push(']');
        }
        scalar => scalar.write(out),
    }
}

/// Returns a text that is the same for all equal JSON documents: the canonical text without the trailing zeros of numbers.
pub(crate) fn equality_key(canonical: &str) -> String {
    let bytes = canonical.as_bytes();
    let mut key = String::with_capacity(bytes.len());
    let (mut from, mut at, mut in_string) = (0, 0, false);
    while at < bytes.len() {
        match bytes[at] {
            b'\\' if in_string => at += 1,
            b'"' => in_string = !in_string,
            b'.' if !in_string => {
                let digits = bytes[at + 1..].iter();
                let end = at + 1 + digits.take_while(|b| b.is_ascii_digit()).count();
                let number = canonical[from..end].trim_end_matches('0');
                key.push_str(number.trim_end_matches('.'));
                (from, at) = (end, end - 1);
            }
            _ => {}
        }
        at += 1;
    }
    key.push_str(&canonical[from..]);
    key
}

fn keys(j: &str, keys: &Array, all: bool) -> Result<Value> {
    // The keys may have any shape here.
    let keys: Vec<String> = path_steps(keys)?.into_iter().flatten().collect();
    let mut found = keys.iter().map(|key| has_key(j, key));
    Ok(Value::Bool(if all {
        found.all(|f| f)
    } else {
        found.any(|f| f)
    }))
}

const LAX: &str = "`jsonb_set` with a choice of what a NULL value does";

/// The last argument says what to do if the new value is NULL.
fn set_lax(values: &[Value]) -> Result<Value> {
    let creates = values.get(3).unwrap_or(&Value::Bool(true));
    let ([Value::Jsonb(target), Value::Array(path), new, ..], Value::Bool(creates)) =
        (values, creates)
    else {
        return Ok(Value::Null);
    };
    let treatment = match values.get(4) {
        None => Some("use_json_null"),
        Some(Value::Text(treatment)) => Some(treatment.as_str()),
        Some(_) => None,
    };
    match (new, treatment) {
        (Value::Jsonb(new), Some(_)) => set(target, path, new, *creates),
        (_, Some("use_json_null")) => set(target, path, "null", *creates),
        (_, Some("delete_key")) => edited(target, path, &Edit::Remove),
        (_, Some("return_target")) => Ok(values[0].clone()),
        (_, Some("raise_exception")) => Err(Failure::new(
            SqlState::NullValueNotAllowed,
            "JSON value must not be null",
        )),
        _ => Err(invalid(
            "null_value_treatment must be \"delete_key\", \"return_target\", \"use_json_null\", or \"raise_exception\"",
        )),
    }
}

fn has_any(v: &[Value]) -> Result<Value> {
    arguments!(v, Value::Jsonb(j), Value::Array(k) => keys(j, k, false))
}

fn has_all(v: &[Value]) -> Result<Value> {
    arguments!(v, Value::Jsonb(j), Value::Array(k) => keys(j, k, true))
}

fn delete_key(v: &[Value]) -> Result<Value> {
    arguments!(v, Value::Jsonb(j), Value::Text(k) => without_keys(j, std::slice::from_ref(k)))
}

fn delete_element(v: &[Value]) -> Result<Value> {
    arguments!(v, Value::Jsonb(j), Value::Int4(i) => without_element(j, *i))
}

pub(super) static FUNCTIONS: &[Function] = &[
    row(
        "?|",
        &[JSONB, TEXTS],
        DataType::Bool,
        has_any,
        "has one of the keys",
    ),
    row(
        "?&",
        &[JSONB, TEXTS],
        DataType::Bool,
        has_all,
        "has all of the keys",
    ),
    row("-", &[JSONB, TEXT], J, delete_key, "without a key"),
    row("-", &[JSONB, INT4], J, delete_element, "without an element"),
    row(
        "-",
        &[JSONB, TEXTS],
        J,
        |v| arguments!(v, Value::Jsonb(j), Value::Array(k) => without_keys(j, &listed_keys(k)?)),
        "without several keys",
    ),
    row(
        "#-",
        &[JSONB, TEXTS],
        J,
        |v| arguments!(v, Value::Jsonb(j), Value::Array(p) => edited(j, p, &Edit::Remove)),
        "without what a path leads to",
    ),
    row(
        "jsonb_exists_any",
        &[JSONB, TEXTS],
        DataType::Bool,
        has_any,
        "the operator `?|`",
    ),
    row(
        "jsonb_exists_all",
        &[JSONB, TEXTS],
        DataType::Bool,
        has_all,
        "the operator `?&`",
    ),
    row(
        "jsonb_delete",
        &[JSONB, TEXT],
        J,
        delete_key,
        "the operator `-`",
    ),
    row(
        "jsonb_delete",
        &[JSONB, INT4],
        J,
        delete_element,
        "the operator `-`",
    ),
    row(
        "jsonb_delete_path",
        &[JSONB, TEXTS],
        J,
        |v| arguments!(v, Value::Jsonb(j), Value::Array(p) => edited(j, p, &Edit::Remove)),
        "without what a path leads to",
    ),
    row(
        "jsonb_set",
        &[JSONB, TEXTS, JSONB],
        J,
        |v| arguments!(v, Value::Jsonb(j), Value::Array(p), Value::Jsonb(n) => set(j, p, n, true)),
        "with another value where a path leads",
    ),
    row(
        "jsonb_set",
        &[JSONB, TEXTS, JSONB, BOOL],
        J,
        |v| arguments!(v, Value::Jsonb(j), Value::Array(p), Value::Jsonb(n), Value::Bool(c) => set(j, p, n, *c)),
        "with another value where a path leads",
    ),
    row("jsonb_set_lax", &[JSONB, TEXTS, JSONB], J, set_lax, LAX).sees_null(),
    row(
        "jsonb_set_lax",
        &[JSONB, TEXTS, JSONB, BOOL],
        J,
        set_lax,
        LAX,
    )
    .sees_null(),
    row(
        "jsonb_set_lax",
        &[JSONB, TEXTS, JSONB, BOOL, TEXT],
        J,
        set_lax,
        LAX,
    )
    .sees_null(),
    row(
        "jsonb_insert",
        &[JSONB, TEXTS, JSONB],
        J,
        |v| arguments!(v, Value::Jsonb(j), Value::Array(p), Value::Jsonb(n) => insert(j, p, n, false)),
        "with one more value where a path leads",
    ),
    row(
        "jsonb_insert",
        &[JSONB, TEXTS, JSONB, BOOL],
        J,
        |v| arguments!(v, Value::Jsonb(j), Value::Array(p), Value::Jsonb(n), Value::Bool(a) => insert(j, p, n, *a)),
        "with one more value where a path leads",
    ),
    row(
        "jsonb_strip_nulls",
        &[JSONB],
        J,
        |v| arguments!(v, Value::Jsonb(j) => { let mut j = Json::parse(j)?; strip_nulls(&mut j); written(&j) }),
        "without members that are null",
    ),
    row(
        "jsonb_pretty",
        &[JSONB],
        TEXT_TYPE,
        |v| arguments!(v, Value::Jsonb(j) => { let mut out = String::new(); pretty(&Json::parse(j)?, 0, &mut out); Ok(Value::Text(out)) }),
        "as text with indents",
    ),
];

#[cfg(test)]
mod tests {
    use nodedb_types::json::order::compare as order;

    use super::*;
    use nodedb_types::value::Element;

    #[test]
    fn the_order_of_values_is_postgres_own() {
        let ascending = [
            "[]",
            "null",
            "\"a\"",
            "\"b\"",
            "1",
            "1.5",
            "20",
            "false",
            "true",
            "[1]",
            "[2]",
            "[1, 1]",
            "{}",
            "{\"a\": 1}",
            "{\"a\": 2}",
            "{\"b\": 0}",
            "{\"a\": 1, \"b\": 1}",
        ];
        for (i, a) in ascending.iter().enumerate() {
            for (k, b) in ascending.iter().enumerate() {
                assert_eq!(order(a, b).expect("json"), i.cmp(&k), "{a} and {b}");
            }
        }
        assert!(order("1", "1.0").expect("json").is_eq());
    }

    #[test]
    fn paths_are_edited_where_they_end() {
        let json = |v: Result<Value>| match v {
            Ok(Value::Jsonb(s)) => s,
            other => format!("{other:?}"),
        };
        let path = |steps: &[&str]| {
            let steps: Vec<Value> = steps.iter().map(|step| (*step).into()).collect();
            Array::new(Element::Text(None), &steps).expect("an array")
        };
        assert_eq!(
            json(set("{\"a\":[1,2]}", &path(&["a", "-1"]), "9", true)),
            "{\"a\": [1, 9]}"
        );
        assert_eq!(
            json(set("{\"a\":1}", &path(&["b"]), "2", false)),
            "{\"a\": 1}"
        );
        assert_eq!(json(insert("[0,1]", &path(&["1"]), "9", true)), "[0, 1, 9]");
        assert_eq!(
            json(insert("[0,1]", &path(&["-5"]), "9", false)),
            "[9, 0, 1]"
        );
        assert!(json(insert("{\"a\":1}", &path(&["a"]), "9", false)).contains("22023"));
        assert_eq!(
            json(edited(
                "{\"a\":{\"b\":1,\"c\":2}}",
                &path(&["a", "b"]),
                &Edit::Remove
            )),
            "{\"a\": {\"c\": 2}}"
        );
    }
}
