//! The keys of `ltree` paths. A path has one key: its labels, each followed by a dot. So the key of a path is a prefix
//! of the keys of its descendants.

use nodedb_types::Value;
use nodedb_types::datatype::table::ltree::{self, pattern};
use nodedb_types::limits::INVERTED_LOOKUPS_MAX;

use super::keys::{Key, Keys, Maker};

fn of_labels<'a>(maker: Maker, labels: impl Iterator<Item = &'a str>) -> Key {
    maker.word(&labels.flat_map(|label| [label, "."]).collect::<String>())
}

pub(super) fn key(maker: Maker, path: &str) -> Key {
    of_labels(maker, ltree::labels(path))
}

/// The keys that a row needs in order to satisfy `column operator value`. The column has a path or an array of paths.
pub(super) fn needed(maker: Maker, operator: &str, value: &Value) -> Option<Keys> {
    if let ("?", Value::Array(patterns)) = (operator, value) {
        let patterns = patterns.items().ok()?;
        return Keys::any(patterns.iter().map(|own| needed(maker, "~", own)));
    }
    let text = ltree::text(value).ok()?;
    match operator {
        "=" => Some(Keys::One(key(maker, text))),
        "<@" if !text.is_empty() => Some(Keys::Prefix(key(maker, text))),
        "@>" => {
            let depth = Some(ltree::labels(text).count()).filter(|n| *n < INVERTED_LOOKUPS_MAX)?;
            let ancestor = |depth| of_labels(maker, ltree::labels(text).take(depth));
            Keys::any((0..=depth).map(|depth| Some(Keys::One(ancestor(depth)))))
        }
        "~" => {
            let levels = pattern::parse(text).ok()?;
            let fixed = levels.iter().map_while(|level| match level.words[..] {
                [word] if word.is_plain() && !level.is_negated && level.count() == (1, 1) => {
                    Some(word.label)
                }
                _ => None,
            });
            let mut fixed = fixed.peekable();
            fixed.peek()?;
            Some(Keys::Prefix(of_labels(maker, fixed)))
        }
        _ => None,
    }
}
