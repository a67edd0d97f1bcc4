//! The hash that chains the rows of the audit log.
//!
//! The hash of a row is SHA-256 over these bytes. It can be recomputed from an export of the log.
//!
//! | bytes | what |
//! |---|---|
//! | 32 | the hash of the row before; zeros for the first row |
//! | 4 | of each column but the hash, in their order: the length of its text, big-endian; `ff ff ff ff` for NULL |
//! | so many | its text in UTF-8, as SQL shows it in UTC |

use sha2::{Digest, Sha256};

use crate::{Value, text};

pub type Hash = [u8; 32];

/// The start of the audit log's hash chain. The first row uses it in place of the previous row's hash.
pub const BEGINNING: Hash = [0; 32];

/// Returns the hash of an audit log row. `before` is the hash of the previous row. `values` are the row's columns without
/// its hash.
pub fn hash(before: &Hash, values: &[Value]) -> Hash {
    let mut sum = Sha256::new();
    sum.update(before);
    let mut shown = String::new();
    for value in values {
        if value.is_null() {
            sum.update(u32::MAX.to_be_bytes());
            continue;
        }
        shown.clear();
        text::format(value, &mut shown);
        sum.update((shown.len() as u32).to_be_bytes());
        sum.update(&shown);
    }
    sum.finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(hash: Hash) -> String {
        hash.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// The expected hashes were computed by another program from the table above.
    #[test]
    fn hashes_are_as_documented() {
        let text = |text: &str| Value::Text(text.to_owned());
        // 2026-12-24 18:00:00+00
        let moment = Value::TimestampTz(1_798_135_200_000_000);
        let first = [Value::Int8(1), moment, Value::Null, text("é")];
        let first = hash(&BEGINNING, &first);
        assert_eq!(
            hex(first),
            "1d485ae62804054a818c562f47b9021d94ff401fc0a5261b76a370430835a8a7"
        );
        let second = hash(&first, &[Value::Int8(2), text(""), text("x")]);
        assert_eq!(
            hex(second),
            "2111caa9ada5a1ac8c8d74a146f001dd8290a6937abb7b926dd0a7a980aa0c67"
        );
        // Nothing moves from one column to the next.
        assert_ne!(
            hash(&BEGINNING, &[text("ab"), text("c")]),
            hash(&BEGINNING, &[text("a"), text("bc")])
        );
    }
}
