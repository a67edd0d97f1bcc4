//! The keys of an `hstore`: a word for each key, and a hash for each pair.

use nodedb_types::Value;
use nodedb_types::datatype::table::hstore::{Hstore, Pair};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::keys::{Key, Keys, Maker, Tag};

fn of_pair(maker: Maker, (key, value): Pair<&str>) -> Key {
    let of_key = xxh3_64(key.as_bytes());
    let hash = value.map_or(of_key, |value| xxh3_64_with_seed(value.as_bytes(), of_key));
    maker.key(Tag::Leaf, &hash.to_le_bytes())
}

pub(super) fn keys(maker: Maker, own: Hstore<'_>) -> impl Iterator<Item = Key> {
    own.pairs()
        .flat_map(move |pair| [maker.word(pair.0), of_pair(maker, pair)])
}

/// The keys that a row needs in order to satisfy `column operator value`.
pub(super) fn needed(maker: Maker, operator: &str, value: &Value) -> Option<Keys> {
    let has_key = |key: &Value| match key {
        Value::Text(key) => Some(Keys::One(maker.word(key))),
        _ => None,
    };
    match (operator, value) {
        ("@>" | "=", _) => {
            let pairs = Hstore::of(value).ok()?.pairs();
            Keys::all(pairs.map(|pair| Some(Keys::One(of_pair(maker, pair)))))
        }
        ("?", _) => has_key(value),
        ("?|", Value::Array(keys)) => Keys::any(keys.items().ok()?.iter().map(has_key)),
        ("?&", Value::Array(keys)) => Keys::all(keys.items().ok()?.iter().map(has_key)),
        _ => None,
    }
}
