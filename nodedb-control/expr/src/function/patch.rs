//! Changes that are documents themselves: merge patch (RFC 7396) and JSON patch (RFC 6902) with JSON pointers
//! (RFC 6901).

use nodedb_types::budget;
use nodedb_types::json::{self, Json};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::json::json;
use super::{Function, JSONB, arguments, equality_key, row};

fn merged(target: Json, patch: Json) -> Json {
    let Json::Object(changes) = patch else {
        return patch;
    };
    let mut members = match target {
        Json::Object(members) => members,
        _ => Vec::new(),
    };
    for (key, change) in changes {
        budget::spend(1 + members.len() / 4);
        let found = members.binary_search_by(|(known, _)| json::key_order(known, &key));
        match (found, change) {
            (Ok(at), Json::Null) => drop(members.remove(at)),
            (Err(_), Json::Null) => {}
            (Ok(at), change) => {
                let old = std::mem::replace(&mut members[at].1, Json::Null);
                members[at].1 = merged(old, change);
            }
            (Err(at), change) => members.insert(at, (key, merged(Json::Null, change))),
        }
    }
    Json::Object(members)
}

/// A patch that cannot be applied, or is none.
fn refused(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message.into())
}

/// The steps of a JSON pointer.
fn steps(pointer: &str) -> Result<Vec<String>> {
    let Some(steps) = pointer.strip_prefix('/') else {
        return match pointer {
            "" => Ok(Vec::new()),
            _ => Err(
                refused(format!("\"{pointer}\" is not a valid JSON pointer"))
                    .with_hint("A JSON pointer begins with a slash, such as /address/city."),
            ),
        };
    };
    let step = |step: &str| {
        let is_escaped = |rest: &str| rest.starts_with('0') || rest.starts_with('1');
        if step.split('~').skip(1).all(is_escaped) {
            Ok(step.replace("~1", "/").replace("~0", "~"))
        } else {
            Err(refused(format!(
                "\"{pointer}\" is not a valid JSON pointer"
            )))
        }
    };
    steps.split('/').map(step).collect()
}

/// A position in an array as a pointer writes it: digits without a zero in front.
fn place(step: &str) -> Option<usize> {
    let is_number = step.bytes().all(|byte| byte.is_ascii_digit()) && !step.is_empty();
    let is_short = step == "0" || !step.starts_with('0');
    step.parse().ok().filter(|_| is_number && is_short)
}

fn missing(step: &str) -> Failure {
    refused(format!(
        "the JSON patch refers to \"{step}\", which does not exist in the document"
    ))
}

/// The work of searching a container, or of moving its members.
fn width(document: &Json) -> usize {
    match document {
        Json::Object(members) => 1 + members.len(),
        Json::Array(items) => 1 + items.len() / 4,
        _ => 1,
    }
}

/// A copy that is `depth` levels deep in its document. Fails with 54001 if that becomes too deep.
fn copy_at(value: &Json, depth: usize) -> Result<Json> {
    budget::tick();
    let is_container = matches!(value, Json::Array(_) | Json::Object(_));
    if is_container && depth >= json::DEPTH_MAX {
        let message = format!("JSON is nested more than {} levels deep", json::DEPTH_MAX);
        return Err(Failure::new(SqlState::StatementTooComplex, message));
    }
    let inner = |value| copy_at(value, depth + 1);
    Ok(match value {
        Json::Array(items) => Json::Array(items.iter().map(inner).collect::<Result<_>>()?),
        Json::Object(members) => {
            let members = members
                .iter()
                .map(|(key, value)| Ok((key.clone(), inner(value)?)));
            Json::Object(members.collect::<Result<_>>()?)
        }
        scalar => scalar.clone(),
    })
}

fn find<'j>(document: &'j mut Json, steps: &[String]) -> Result<&'j mut Json> {
    steps.iter().try_fold(document, |at, step| {
        budget::spend(width(at));
        let found = match at {
            Json::Object(members) => {
                let found = members.iter_mut().find(|(key, _)| key == step);
                found.map(|(_, value)| value)
            }
            Json::Array(items) => place(step).and_then(|place| items.get_mut(place)),
            _ => None,
        };
        found.ok_or_else(|| missing(step))
    })
}

fn add(document: &mut Json, steps: &[String], value: Json) -> Result<()> {
    let Some((last, before)) = steps.split_last() else {
        *document = value;
        return Ok(());
    };
    match find(document, before)? {
        Json::Object(members) => {
            match members.binary_search_by(|(known, _)| json::key_order(known, last)) {
                Ok(at) => members[at].1 = value,
                Err(at) => members.insert(at, (last.clone(), value)),
            }
            Ok(())
        }
        Json::Array(items) => {
            let at = match last.as_str() {
                "-" => Some(items.len()),
                last => place(last).filter(|at| *at <= items.len()),
            };
            items.insert(at.ok_or_else(|| missing(last))?, value);
            Ok(())
        }
        _ => Err(missing(last)),
    }
}

fn remove(document: &mut Json, steps: &[String]) -> Result<Json> {
    let Some((last, before)) = steps.split_last() else {
        return Ok(std::mem::replace(document, Json::Null));
    };
    match find(document, before)? {
        Json::Object(members) => {
            let found = members.iter().position(|(key, _)| key == last);
            found.map(|at| members.remove(at).1)
        }
        Json::Array(items) => {
            let found = place(last).filter(|at| *at < items.len());
            found.map(|at| items.remove(at))
        }
        _ => None,
    }
    .ok_or_else(|| missing(last))
}

fn is_equal(a: &Json, b: &Json) -> bool {
    let text = |document: &Json| {
        let mut text = String::new();
        document.write(&mut text);
        equality_key(&text)
    };
    text(a) == text(b)
}

fn apply(document: &mut Json, operation: &Json) -> Result<()> {
    let text = |name: &str| match operation.get(name) {
        Some(Json::String(text)) => Ok(text.as_str()),
        _ => Err(refused(format!(
            "a JSON patch operation requires the string member \"{name}\""
        ))),
    };
    let value = || {
        let value = operation.get("value");
        value.ok_or_else(|| refused("a JSON patch operation requires the member \"value\""))
    };
    let name = text("op")?;
    let path = steps(text("path")?)?;
    match name {
        "add" => add(document, &path, copy_at(value()?, path.len())?),
        "remove" => remove(document, &path).map(drop),
        "replace" => {
            let new = copy_at(value()?, path.len())?;
            *find(document, &path)? = new;
            Ok(())
        }
        "move" => {
            let from = steps(text("from")?)?;
            if path.len() > from.len() && path.starts_with(&from) {
                return Err(refused("a JSON patch cannot move a value into itself"));
            }
            let value = copy_at(&remove(document, &from)?, path.len())?;
            add(document, &path, value)
        }
        "copy" => {
            let value = copy_at(find(document, &steps(text("from")?)?)?, path.len())?;
            add(document, &path, value)
        }
        "test" => {
            if is_equal(find(document, &path)?, value()?) {
                Ok(())
            } else {
                Err(
                    refused("a \"test\" operation of the JSON patch failed").with_detail(format!(
                        "The document has a different value at \"{}\".",
                        text("path")?
                    )),
                )
            }
        }
        other => Err(refused(format!("unknown JSON patch operation \"{other}\""))),
    }
}

fn patched(document: &str, patch: &str) -> Result<Value> {
    let Json::Array(operations) = Json::parse(patch)? else {
        return Err(refused("a JSON patch must be an array of operations"));
    };
    let mut changed = Json::parse(document)?;
    for operation in &operations {
        budget::spend(width(&changed));
        apply(&mut changed, operation)?;
    }
    Ok(json(&changed))
}

const J: DataType = DataType::Jsonb;

pub(super) static FUNCTIONS: &[Function] = &[
    row(
        "jsonb_merge_patch",
        &[JSONB, JSONB],
        J,
        |v| arguments!(v, Value::Jsonb(d), Value::Jsonb(p) => Ok(json(&merged(Json::parse(d)?, Json::parse(p)?)))),
        "a document changed by a merge patch (RFC 7396)",
    ),
    row(
        "jsonb_patch",
        &[JSONB, JSONB],
        J,
        |v| arguments!(v, Value::Jsonb(d), Value::Jsonb(p) => patched(d, p)),
        "a document changed by a JSON patch (RFC 6902)",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    /// The examples of RFC 7396.
    #[test]
    fn merge_patches_follow_their_rfc() {
        for (target, patch, result) in [
            (r#"{"a":"b"}"#, r#"{"a":"c"}"#, r#"{"a": "c"}"#),
            (r#"{"a":"b"}"#, r#"{"b":"c"}"#, r#"{"a": "b", "b": "c"}"#),
            (r#"{"a":"b"}"#, r#"{"a":null}"#, "{}"),
            (r#"{"a":"b","b":"c"}"#, r#"{"a":null}"#, r#"{"b": "c"}"#),
            (r#"{"a":["b"]}"#, r#"{"a":"c"}"#, r#"{"a": "c"}"#),
            (r#"{"a":"c"}"#, r#"{"a":["b"]}"#, r#"{"a": ["b"]}"#),
            (
                r#"{"a":{"b":"c"}}"#,
                r#"{"a":{"b":"d","c":null}}"#,
                r#"{"a": {"b": "d"}}"#,
            ),
            (r#"["a","b"]"#, r#"["c","d"]"#, r#"["c", "d"]"#),
            (r#"{"a":"b"}"#, r#"["c"]"#, r#"["c"]"#),
            (r#"{"a":"foo"}"#, "null", "null"),
            (r#"{"e":null}"#, r#"{"a":1}"#, r#"{"a": 1, "e": null}"#),
            ("[1,2]", r#"{"a":"b","c":null}"#, r#"{"a": "b"}"#),
            ("{}", r#"{"a":{"bb":{"ccc":null}}}"#, r#"{"a": {"bb": {}}}"#),
        ] {
            let (target, patch) = (Json::parse(target).unwrap(), Json::parse(patch).unwrap());
            assert_eq!(json(&merged(target, patch)), Value::Jsonb(result.into()));
        }
    }

    fn text(document: &Json) -> String {
        let mut text = String::new();
        document.write(&mut text);
        text
    }

    /// The public suite of JSON patch, where it is at hand.
    #[test]
    fn json_patches_follow_their_suite() {
        let source = "the files of github.com/json-patch/json-patch-tests";
        let Some(folder) = nodedb_testing::suite("json_patch", source) else {
            return;
        };
        let mut cases = 0;
        for file in ["tests.json", "spec_tests.json"] {
            let suite = std::fs::read_to_string(folder.join(file)).expect(file);
            let Ok(Json::Array(all)) = Json::parse(&suite) else {
                panic!("{file} is no array");
            };
            for case in &all {
                let (Some(document), Some(patch)) = (case.get("doc"), case.get("patch")) else {
                    continue;
                };
                if case.get("disabled") == Some(&Json::Bool(true)) {
                    continue;
                }
                cases += 1;
                let changed = patched(&text(document), &text(patch));
                match (case.get("error"), case.get("expected")) {
                    (Some(_), _) => assert!(changed.is_err(), "{}", text(case)),
                    (None, Some(expected)) => {
                        assert_eq!(changed, Ok(json(expected)), "{}", text(case));
                    }
                    (None, None) => assert!(changed.is_ok(), "{}", text(case)),
                }
            }
        }
        assert!(cases > 90, "{cases} cases");
    }

    #[test]
    fn operations_change_documents() {
        let document = r#"{"a": {"b/c": [1, 2]}, "x": null}"#;
        for (patch, result) in [
            (
                r#"[{"op": "add", "path": "/a/b~1c/-", "value": 3}]"#,
                Some(r#"{"a": {"b/c": [1, 2, 3]}, "x": null}"#),
            ),
            (
                r#"[{"op": "move", "from": "/a/b~1c/0", "path": "/x"}]"#,
                Some(r#"{"a": {"b/c": [2]}, "x": 1}"#),
            ),
            (
                r#"[{"op": "copy", "from": "/a", "path": "/a/d"}]"#,
                Some(r#"{"a": {"d": {"b/c": [1, 2]}, "b/c": [1, 2]}, "x": null}"#),
            ),
            (
                r#"[{"op": "test", "path": "/a/b~1c/1", "value": 2.0}, {"op": "remove", "path": "/a"}]"#,
                Some(r#"{"x": null}"#),
            ),
            (r#"[{"op": "move", "from": "/a", "path": "/a/b"}]"#, None),
            (r#"[{"op": "remove", "path": "/a/b~1c/2"}]"#, None),
            (r#"[{"op": "add", "path": "/a/b~1c/01", "value": 3}]"#, None),
            (r#"[{"op": "add", "path": "a", "value": 3}]"#, None),
            (r#"[{"op": "change", "path": "/a"}]"#, None),
            ("{}", None),
        ] {
            let changed = patched(document, patch).ok();
            assert_eq!(
                changed,
                result.map(|text| Value::Jsonb(text.into())),
                "{patch}"
            );
        }
    }
}
