//! The `id` of `.keyvalue()`, which tells objects apart.
//!
//! As in PostgreSQL it is the offset of the object in that server's binary form of its document, plus 10^10 times the
//! number of the document: 0 for the argument, 1 for the variables, and further ones for objects that the path makes.

use std::collections::HashMap;

use nodedb_types::budget;
use nodedb_types::json::Json;

const DOCUMENT: i64 = 10_000_000_000;
/// A header or an entry of a container, and the alignment of containers and numbers.
const WORD: usize = 4;

/// The `.keyvalue()` ids of JSON objects, keyed by each object's address.
pub(super) struct Ids(HashMap<*const Json, i64>);

impl Ids {
    pub(super) fn new(roots: [&Json; 2]) -> Ids {
        let mut ids = Ids(HashMap::new());
        ids.place(roots[0], 0);
        ids.place(roots[1], DOCUMENT as usize);
        ids
    }

    /// Returns the `.keyvalue()` id of an object. `made` is the number of objects that the path has created so far.
    pub(super) fn of(&self, object: &Json, made: i64) -> i64 {
        let known = self.0.get(&std::ptr::from_ref(object)).copied();
        known.unwrap_or((made + 1).saturating_mul(DOCUMENT))
    }

    /// Returns where the value ends if the one before it ends at `at`.
    fn place(&mut self, value: &Json, at: usize) -> usize {
        budget::tick();
        let start = at.next_multiple_of(WORD);
        match value {
            Json::Null | Json::Bool(_) => at,
            Json::String(text) => at + text.len(),
            Json::Number(digits) => {
                // A header, and two bytes for each four digits from the point on.
                let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
                let whole = whole.trim_start_matches(['-', '0']);
                start
                    + 6
                    + 2 * (whole.len().div_ceil(4)
                        + fraction.trim_end_matches('0').len().div_ceil(4))
            }
            Json::Array(items) => items
                .iter()
                .fold(start + WORD * (1 + items.len()), |at, item| {
                    self.place(item, at)
                }),
            Json::Object(members) => {
                self.0.insert(value, start as i64);
                let keys: usize = members.iter().map(|(key, _)| key.len() + 2 * WORD).sum();
                members
                    .iter()
                    .fold(start + WORD + keys, |at, (_, value)| self.place(value, at))
            }
        }
    }
}
