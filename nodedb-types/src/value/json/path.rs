//! Paths into canonical text, followed without reading the document as a whole.
//!
//! Canonical text has the keys of an object in order, shorter ones first, and no blanks but one behind each `:`
//! and `,`. So a search passes over the values before the wanted key and ends at the first longer key. What a path
//! leads to is a piece of the text, and canonical itself.
//!
//! A path for many documents first looks for the text `"key": ` with SIMD instructions. That decides unless a brace
//! comes before it, in which case the key may belong to another object.

use std::ops::Range;

use memchr::memmem::Finder;

use super::{Json, key_order, quote};

/// Bytes of an object in which the text of a key is looked for.
const SEARCHED_BYTES_MAX: usize = 4096;

/// A path into a JSON document: a sequence of object keys and array positions.
#[derive(Debug, Clone, PartialEq)]
pub struct Path {
    steps: Vec<Step>,
}

#[derive(Debug, Clone)]
struct Step {
    /// The key as it stands in the text.
    quoted: String,
    /// The length of the key without quotes and escapes, in bytes.
    length: usize,
    /// What it means in an array: a position from the first on, or from the end if it is negative.
    place: Option<i32>,
    /// Finds the quoted key with its colon.
    finder: Option<Box<Finder<'static>>>,
}

impl PartialEq for Step {
    fn eq(&self, other: &Step) -> bool {
        self.quoted == other.quoted
    }
}

impl Path {
    pub fn new<'s>(steps: impl IntoIterator<Item = &'s str>) -> Path {
        let step = |step: &str| {
            let mut quoted = String::with_capacity(step.len() + 2);
            quote(step, &mut quoted);
            Step {
                quoted,
                length: step.len(),
                place: step.parse().ok(),
                finder: None,
            }
        };
        Path {
            steps: steps.into_iter().map(step).collect(),
        }
    }

    /// Makes the path faster to look up in many JSON documents, by precomputing a substring searcher for its object
    /// keys.
    pub fn for_many(mut self) -> Path {
        for step in &mut self.steps {
            // These characters can follow a closing quote, so a search for such a key could match there.
            if !step.quoted[1..].starts_with([',', ':', '}', ']']) {
                let text = format!("{}: ", step.quoted);
                step.finder = Some(Box::new(Finder::new(&text).into_owned()));
            }
        }
        self
    }

    /// Returns the part of the JSON document `text` that this path selects, or `None` if there is no such value. `text`
    /// must be in the form in which `jsonb` is printed.
    pub fn find<'t>(&self, text: &'t str) -> Option<&'t str> {
        text.get(self.span(text.as_bytes())?)
    }

    /// Returns the byte range of the value that this path selects in a JSON document, or `None` if there is no such
    /// value. `bytes` must be text in the form in which `jsonb` is printed.
    pub fn span(&self, bytes: &[u8]) -> Option<Range<usize>> {
        let mut at = 0;
        for step in &self.steps {
            at = match bytes.get(at)? {
                b'{' => searched(bytes, at, step).unwrap_or_else(|| member(bytes, at, step))?,
                b'[' => element(bytes, at, step.place?)?,
                _ => return None,
            };
        }
        Some(at..end(bytes, at))
    }
}

/// Iterates over the texts of the elements of a JSON array. Any other value has none. `array` must be in the form in which
/// `jsonb` is printed.
pub fn elements(array: &str) -> impl Iterator<Item = &str> {
    let mut rest = array.strip_prefix('[').filter(|rest| *rest != "]");
    std::iter::from_fn(move || {
        let (element, behind) = rest?.split_at_checked(end(rest?.as_bytes(), 0))?;
        rest = behind.strip_prefix(", ");
        Some(element)
    })
}

/// Returns the text of the JSON `object` with its member `key` set to `value`. A `value` of `None` removes the
/// member. Returns `None` if `object` is not an object.
///
/// `object` and `value` must be in the form in which `jsonb` is printed, because the text is spliced, not
/// reformatted.
pub fn with_member(object: &str, key: &str, value: Option<&str>) -> Option<String> {
    let members = object.strip_prefix('{')?.strip_suffix('}')?;
    let bytes = members.as_bytes();
    // Where the members before the key end, and where those behind it begin.
    let (mut before, mut behind) = (0, 0);
    while behind < bytes.len() {
        let (close, is_plain) = string_end(bytes, behind);
        let order = if is_plain {
            key_order(members.get(behind + 1..close - 1)?, key)
        } else if let Ok(Json::String(known)) = Json::parse(&members[behind..close]) {
            key_order(&known, key)
        } else {
            return None;
        };
        if order.is_gt() {
            break;
        }
        let end = end(bytes, close + 2);
        if order.is_lt() {
            before = end;
        }
        behind = bytes.len().min(end + 2);
    }
    let mut member = String::new();
    if let Some(value) = value {
        quote(key, &mut member);
        member.extend([": ", value]);
    }
    let mut out = String::with_capacity(object.len() + member.len() + 2);
    out.push('{');
    for part in [members.get(..before)?, &member, members.get(behind..)?] {
        if out.len() > 1 && !part.is_empty() {
            out.push_str(", ");
        }
        out.push_str(part);
    }
    out.push('}');
    Some(out)
}

/// The result of [`member`], found by searching for the text of the key. `None` when the search cannot tell.
fn searched(bytes: &[u8], at: usize, step: &Step) -> Option<Option<usize>> {
    let finder = step.finder.as_ref()?;
    let rest = &bytes[at + 1..];
    let Some(key) = finder.find(&rest[..rest.len().min(SEARCHED_BYTES_MAX)]) else {
        return (rest.len() <= SEARCHED_BYTES_MAX).then_some(None);
    };
    let before = &rest[..key];
    // A quote after anything else is an escaped one within another key.
    let is_key = before.is_empty() || before.ends_with(b", ");
    let is_own = is_key && memchr::memchr2(b'{', b'}', before).is_none();
    is_own.then(|| Some(at + 1 + key + finder.needle().len()))
}

/// Where the value of a key begins, in the object that begins at `at`.
fn member(bytes: &[u8], mut at: usize, step: &Step) -> Option<usize> {
    let wanted = step.quoted.as_bytes();
    // Each turn begins at the `{` or at the blank behind a comma.
    loop {
        let key = at + 1;
        if bytes.get(key) != Some(&b'"') {
            return None;
        }
        let (close, is_plain) = string_end(bytes, key);
        let value = close + 2;
        if &bytes[key..close] == wanted {
            return Some(value);
        }
        if is_plain && close - key - 2 > step.length {
            return None;
        }
        at = end(bytes, value) + 1;
        if bytes.get(at - 1) != Some(&b',') {
            return None;
        }
    }
}

/// Where an element begins, in the array that begins at `at`.
fn element(bytes: &[u8], at: usize, place: i32) -> Option<usize> {
    if bytes.get(at + 1) == Some(&b']') {
        return None;
    }
    let next = |from: usize| {
        let end = end(bytes, from);
        (bytes.get(end) == Some(&b',')).then_some(end + 2)
    };
    let mut from = at + 1;
    let Ok(place) = usize::try_from(place) else {
        let mut starts = vec![from];
        while let Some(start) = next(from) {
            starts.push(start);
            from = start;
        }
        let behind = place.unsigned_abs() as usize;
        return starts.len().checked_sub(behind).map(|at| starts[at]);
    };
    for _ in 0..place {
        from = next(from)?;
    }
    Some(from)
}

/// The end of the value that begins at `at`.
fn end(bytes: &[u8], mut at: usize) -> usize {
    match bytes.get(at) {
        Some(b'"') => string_end(bytes, at).0,
        Some(b'{' | b'[') => {
            let mut depth = 0usize;
            while let Some(byte) = bytes.get(at) {
                match byte {
                    b'"' => {
                        at = string_end(bytes, at).0;
                        continue;
                    }
                    b'{' | b'[' => depth += 1,
                    b'}' | b']' => {
                        depth -= 1;
                        if depth == 0 {
                            return at + 1;
                        }
                    }
                    _ => {}
                }
                at += 1;
            }
            at
        }
        _ => {
            let rest = bytes.get(at..).unwrap_or_default();
            let is_end = |byte: &u8| matches!(byte, b',' | b'}' | b']');
            at + rest.iter().position(is_end).unwrap_or(rest.len())
        }
    }
}

/// Where the string that begins at `at` ends, behind its quote, and whether it has no escapes.
fn string_end(bytes: &[u8], at: usize) -> (usize, bool) {
    let (mut at, mut is_plain) = (at + 1, true);
    loop {
        at = quote_or_escape(bytes, at);
        match bytes.get(at) {
            Some(b'\\') => {
                is_plain = false;
                at += 2;
            }
            Some(_) => return (at + 1, is_plain),
            None => return (bytes.len(), is_plain),
        }
    }
}

/// The next `"` or `\`, looked for in eight bytes at once.
fn quote_or_escape(bytes: &[u8], mut at: usize) -> usize {
    const ONES: u64 = 0x0101_0101_0101_0101;
    const HIGH: u64 = 0x8080_8080_8080_8080;
    // The lowest high bit that is set belongs to the first byte that is 0.
    let zeros = |word: u64| word.wrapping_sub(ONES) & !word & HIGH;
    while let Some(chunk) = bytes.get(at..).and_then(<[u8]>::first_chunk) {
        let word = u64::from_le_bytes(*chunk);
        let quotes = zeros(word ^ (ONES * u64::from(b'"')));
        let found = quotes | zeros(word ^ (ONES * u64::from(b'\\')));
        if found != 0 {
            return at + found.trailing_zeros() as usize / 8;
        }
        at += 8;
    }
    let rest = bytes.get(at..).unwrap_or_default();
    let found = rest.iter().position(|byte| matches!(byte, b'"' | b'\\'));
    at + found.unwrap_or(rest.len())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::json::{canonical, order};

    fn found(text: &str, steps: &[&str]) -> Option<String> {
        let text = canonical(text).unwrap();
        let path = Path::new(steps.iter().copied());
        let found = path.find(&text);
        assert_eq!(path.for_many().find(&text), found);
        found.map(str::to_owned)
    }

    #[test]
    fn text_that_looks_like_a_key_is_none() {
        assert_eq!(found(r#"{"x\"a": 1}"#, &["a"]), None);
        assert_eq!(found(r#"{"x, \"a": 1}"#, &["a"]), None);
        assert_eq!(found(r#"{"x": ", \"a\": 1"}"#, &["a"]), None);
        assert_eq!(found(r#"{"x": "y, ", ": z": 1}"#, &[", "]), None);
        assert_eq!(found(r#"{"x": {"b": 0, "a": 1}}"#, &["a"]), None);
        assert_eq!(found(r#"{"x": {"b": 0}, "yy": 1}"#, &["x", "yy"]), None);
        let long = format!(r#"{{"a": "{}", "b": 2}}"#, "x".repeat(SEARCHED_BYTES_MAX));
        assert_eq!(found(&long, &["b"]).as_deref(), Some("2"));
        assert_eq!(found(&long, &["c"]), None);
    }

    #[test]
    fn paths_lead_to_values() {
        let text = r#"{"b": {"x": "a\"}]", "yy": [1, {"z": null}, []]}, "a": -1.50, "long": true}"#;
        for (steps, wanted) in [
            (&["a"][..], Some("-1.50")),
            (&["long"], Some("true")),
            (&["b", "x"], Some(r#""a\"}]""#)),
            (&["b", "yy", "1", "z"], Some("null")),
            (&["b", "yy", "-1"], Some("[]")),
            (&["b", "yy", "-3"], Some("1")),
            (&["b", "yy", "-4"], None),
            (&["b", "yy", "3"], None),
            (&["b", "yy", "x"], None),
            (&["b", "y"], None),
            (&["a", "x"], None),
            (&["no"], None),
        ] {
            assert_eq!(found(text, steps).as_deref(), wanted, "{steps:?}");
        }
        assert_eq!(found("{}", &["a"]), None);
        assert_eq!(found("[]", &["0"]), None);
        assert_eq!(found("3", &["0"]), None);
        assert_eq!(found("3", &[]).as_deref(), Some("3"));
    }

    fn any_json() -> impl Strategy<Value = Json> {
        let key = prop_oneof!["[a-c]{0,3}", "[\"\\\\é\n]{0,2}", "[0-3]", "[a,: \"]{1,3}"];
        let leaf = prop_oneof![
            Just(Json::Null),
            any::<bool>().prop_map(Json::Bool),
            (-99i32..99).prop_map(|n| Json::Number(n.to_string())),
            "[a-z\"\\\\{}\\[\\], ]{0,12}".prop_map(Json::String),
        ];
        leaf.prop_recursive(4, 40, 5, move |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..5).prop_map(Json::Array),
                prop::collection::vec((key.clone(), inner), 0..5).prop_map(Json::Object),
            ]
        })
    }

    fn walked<'j>(mut at: &'j Json, steps: &[String]) -> Option<&'j Json> {
        for step in steps {
            at = match at {
                Json::Object(_) => at.get(step)?,
                Json::Array(items) => {
                    let place: i32 = step.parse().ok()?;
                    let from_end = || items.len().checked_sub(place.unsigned_abs() as usize);
                    let place = usize::try_from(place).ok().or_else(from_end)?;
                    items.get(place)?
                }
                _ => return None,
            };
        }
        Some(at)
    }

    fn text_of(document: &Json) -> String {
        let mut text = String::new();
        document.write(&mut text);
        canonical(&text).unwrap()
    }

    proptest! {
        #[test]
        fn a_member_is_changed_in_the_text(
            mut members in prop::collection::vec(("[ab\"é\n]{0,2}", any_json()), 0..9),
            key in "[ab\"é\n]{0,2}",
            value in prop::option::of(any_json()),
        ) {
            let object = text_of(&Json::Object(members.clone()));
            let changed = with_member(&object, &key, value.as_ref().map(text_of).as_deref());
            members.retain(|(known, _)| *known != key);
            members.extend(value.map(|value| (key, value)));
            prop_assert_eq!(changed, Some(text_of(&Json::Object(members))));
        }

        #[test]
        fn texts_compare_as_their_keys(a in any_json(), b in any_json()) {
            let key = |text: &str| {
                let mut bytes = Vec::new();
                order::encode(text, &mut bytes).unwrap();
                bytes
            };
            let (a, b) = (text_of(&a), text_of(&b));
            for b in [&b, order::BELOW_NUMBERS] {
                prop_assert_eq!(order::compare(&a, b).unwrap(), key(&a).cmp(&key(b)));
            }
        }

        #[test]
        fn a_search_finds_what_a_walk_finds(
            document in any_json(),
            steps in prop::collection::vec(prop_oneof!["[a-c]{0,3}", "-?[0-3]", "[a,: \"]{1,3}", "[\"\\\\é\n]{0,2}"], 0..4),
        ) {
            let mut text = String::new();
            document.write(&mut text);
            let text = canonical(&text).unwrap();
            let document = Json::parse(&text).unwrap();
            let wanted = walked(&document, &steps).map(|found| {
                let mut text = String::new();
                found.write(&mut text);
                text
            });
            let path = Path::new(steps.iter().map(String::as_str));
            prop_assert_eq!(path.find(&text), wanted.as_deref());
            prop_assert_eq!(path.for_many().find(&text), wanted.as_deref());
        }
    }
}
