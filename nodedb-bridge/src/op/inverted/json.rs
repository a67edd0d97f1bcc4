//! The keys of JSON documents, for the operator classes `jsonb_ops` and `jsonb_path_ops` alike.
//!
//! A scalar at the top, or in an array at the top, is a key by itself. Any other scalar is hashed with the keys that
//! lead to it; arrays are not part of that path. The keys of an object at the top are keys too.

use nodedb_types::datatype::table::jsonpath::{self, Expression, Path, Predicate, Step};
use nodedb_types::json::{Json, order};
use nodedb_types::limits::INVERTED_BYTES_MAX;
use nodedb_types::{Result, Value};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::keys::{Key, Keys, Maker, Tag};

/// The hash of the keys that lead to a value.
type Place = u64;
const TOP: Place = 0;

fn below(place: Place, key: &str) -> Place {
    xxh3_64_with_seed(key.as_bytes(), place)
}

fn text_of(scalar: &Json) -> String {
    let mut text = String::new();
    scalar.write(&mut text);
    text
}

fn is_scalar(value: &Json) -> bool {
    !matches!(value, Json::Array(_) | Json::Object(_))
}

/// Returns the index key of a top-level scalar, which is given as canonical JSON text.
pub(super) fn element(maker: Maker, text: &str) -> Result<Key> {
    let mut bytes = Vec::new();
    order::encode(text, &mut bytes)?;
    Ok(maker.whole(&bytes))
}

fn leaf(maker: Maker, place: Place, scalar: &Json) -> Key {
    let text = text_of(scalar);
    // Equal numbers can differ in their zeros.
    let text = match scalar {
        Json::Number(_) if text.contains('.') => text.trim_end_matches('0').trim_end_matches('.'),
        _ => &text,
    };
    maker.key(Tag::Leaf, &below(!place, text).to_le_bytes())
}

fn add_leaves(maker: Maker, place: Place, value: &Json, keys: &mut Vec<Key>) {
    match value {
        Json::Array(items) => items
            .iter()
            .for_each(|item| add_leaves(maker, place, item, keys)),
        Json::Object(members) => {
            for (key, value) in members {
                add_leaves(maker, below(place, key), value, keys);
            }
        }
        scalar => keys.push(leaf(maker, place, scalar)),
    }
}

/// Appends the inverted index keys of a JSON document to `keys`. If document A contains document B (`@>`), the keys of A
/// include all keys of B.
pub(super) fn add_keys(maker: Maker, text: &str, keys: &mut Vec<Key>) -> Result<()> {
    let is_large = text.len() > INVERTED_BYTES_MAX;
    if is_large {
        keys.push(maker.key(Tag::TooLarge, &[]));
        // Scalars at the top are needed all the same, because the index answers for them exactly.
        if text.starts_with('{') {
            return Ok(());
        }
    }
    let document = Json::parse(text)?;
    let items = match &document {
        Json::Array(items) => &items[..],
        Json::Object(members) => {
            keys.extend(members.iter().map(|(key, _)| maker.word(key)));
            std::slice::from_ref(&document)
        }
        scalar => std::slice::from_ref(scalar),
    };
    for item in items {
        if is_scalar(item) {
            keys.push(element(maker, &text_of(item))?);
        } else if !is_large {
            add_leaves(maker, TOP, item, keys);
        }
    }
    Ok(())
}

/// Returns the keys that a document must have for `document operator value` to be true.
pub(super) fn needed(maker: Maker, operator: &str, value: &Value) -> Option<Keys> {
    let has_key = |key: &Value| {
        let Value::Text(key) = key else { return None };
        let string = element(maker, &text_of(&Json::String(key.clone()))).ok()?;
        Keys::any([maker.word(key), string].map(|key| Some(Keys::One(key))))
    };
    match (operator, value) {
        ("@>", Value::Jsonb(text)) if text.len() <= INVERTED_BYTES_MAX => {
            let mut keys = Vec::new();
            add_keys(maker, text, &mut keys).ok()?;
            // Leaves are rarer than the keys that lead to them.
            Keys::all(keys.into_iter().rev().map(|key| Some(Keys::One(key))))
        }
        ("?", _) => has_key(value),
        ("?|", Value::Array(keys)) => Keys::any(keys.items().ok()?.iter().map(has_key)),
        ("?&", Value::Array(keys)) => Keys::all(keys.items().ok()?.iter().map(has_key)),
        ("@?" | "@@", _) => {
            let root = Path::parse(jsonpath::text_of(value).ok()?).ok()?.root;
            match (operator, root) {
                ("@@", Expression::Predicate(predicate)) => when_true(maker, &predicate, None),
                ("@?", root) => follow(maker, &root, None).1,
                _ => None,
            }
        }
        _ => None,
    }
}

/// Where the items of an expression are, if that is known, and what a document needs in order to have one.
fn follow(maker: Maker, e: &Expression, current: Option<Place>) -> (Option<Place>, Option<Keys>) {
    let (start, steps) = match e {
        Expression::Root => return (Some(TOP), None),
        Expression::Current => return (current, None),
        Expression::Chain(start, steps) => (start, steps),
        _ => return (None, None),
    };
    let (mut place, mut needs) = (follow(maker, start, current).0, Vec::new());
    for step in steps {
        match step {
            Step::Key(key) => place = place.map(|place| below(place, key)),
            Step::Elements | Step::Subscripts(_) => {}
            Step::Filter(condition) => needs.push(when_true(maker, condition, place)),
            _ => place = None,
        }
    }
    (place, Keys::all(needs))
}

fn when_true(maker: Maker, predicate: &Predicate, current: Option<Place>) -> Option<Keys> {
    match predicate {
        Predicate::And(both) => Keys::all(both.iter().map(|p| when_true(maker, p, current))),
        Predicate::Or(both) => Keys::any(both.iter().map(|p| when_true(maker, p, current))),
        Predicate::Exists(e) => follow(maker, e, current).1,
        Predicate::Compare(
            "==",
            [e, Expression::Literal(scalar)] | [Expression::Literal(scalar), e],
        ) => {
            let (place, needs) = follow(maker, e, current);
            let equal = place.and_then(|place| {
                let at_top = element(maker, &text_of(scalar))
                    .ok()
                    .filter(|_| place == TOP);
                let keys = at_top.into_iter().chain([leaf(maker, place, scalar)]);
                Keys::any(keys.map(|key| Some(Keys::One(key))))
            });
            Keys::all([equal, needs])
        }
        _ => None,
    }
}
