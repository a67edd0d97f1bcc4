//! Comments as the rows of the catalog store them.

use nodedb_types::comment::{Comments, Described};
use serde_json::{Value as Json, json};

/// Encodes comments as JSON for a catalog row. Each has the kind of its target, the target's position or name, and the
/// text.
pub fn json(comments: &Comments) -> Json {
    let one = |(what, text): (&Described, &String)| match what {
        Described::Object => json!(["object", null, text]),
        Described::Column(at) => json!(["column", at, text]),
        Described::Constraint(name) => json!(["constraint", name, text]),
        Described::Key => json!(["key", null, text]),
        Described::KeyIndex => json!(["key index", null, text]),
        Described::Policy(name) => json!(["policy", name, text]),
    };
    comments.iter().map(one).collect()
}

pub fn read(items: &[Json]) -> Option<Comments> {
    let one = |item: &Json| {
        let [what, which, text] = &item.as_array()?[..] else {
            return None;
        };
        let what = match what.as_str()? {
            "object" => Described::Object,
            "column" => Described::Column(which.as_u64()? as usize),
            "constraint" => Described::Constraint(which.as_str()?.to_owned()),
            "key" => Described::Key,
            "key index" => Described::KeyIndex,
            "policy" => Described::Policy(which.as_str()?.to_owned()),
            _ => return None,
        };
        Some((what, text.as_str()?.to_owned()))
    };
    items.iter().map(one).collect()
}

/// Reads the comments from a catalog object's JSON definition. A definition may have no comments.
pub(crate) fn member(definition: &Json) -> Option<Comments> {
    match definition.get("comments") {
        None => Some(Comments::new()),
        Some(comments) => read(comments.as_array()?),
    }
}
