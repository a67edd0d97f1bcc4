//! Fuzzy words: the tokens within an edit distance of a word.
//!
//! An edit inserts, deletes or replaces a character, or swaps two neighbours (the optimal string
//! alignment distance). The table of distances is filled one row for each character of the token. If
//! a row has no entry within the limit, no token with that prefix matches, and a walk over sorted
//! tokens can skip them all.

use super::words::TOKEN_BYTES_MAX;

/// The maximum edit distance of a fuzzy word. With more edits, nearly all short words would match.
pub const EDITS_MAX: u32 = 2;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fuzzy {
    /// At most [`TOKEN_BYTES_MAX`].
    word: Vec<char>,
    edits: u8,
    /// The stem of the word in a fuzzy search such as `word~1`. Tokens with this stem match at any edit distance, so
    /// `word~1` finds everything that `word` finds.
    pub stem: Box<str>,
}

impl Fuzzy {
    pub(super) fn new(word: &str, edits: u32, stem: &str) -> Fuzzy {
        Fuzzy {
            word: word.chars().take(TOKEN_BYTES_MAX).collect(),
            edits: edits as u8,
            stem: stem.into(),
        }
    }

    /// Whether `token` is within the allowed edit distance of the fuzzy word.
    pub fn is_near(&self, token: &str) -> bool {
        self.compare(token) == Ok(true)
    }

    /// Returns whether `token` is within the edit distance of the fuzzy word. Also sets `next` to a lower bound for the
    /// next match, so that a scan of sorted tokens can skip ahead.
    pub fn step(&self, token: &str, next: &mut String) -> bool {
        let compared = self.compare(token);
        next.clear();
        if let Err((at, failed)) = compared {
            // A character that the word lacks does no better than the one that failed.
            let candidates = self.word.iter().filter(|c| **c > failed);
            next.push_str(&token[..at]);
            next.push(*candidates.min().unwrap_or(&char::MAX));
        }
        if next.as_str() <= token {
            next.clear();
            next.push_str(token);
            next.push('\0');
        }
        compared == Ok(true)
    }

    /// The error has the offset and the character at which the token's prefix became too distant.
    fn compare(&self, token: &str) -> Result<bool, (usize, char)> {
        const BAND: usize = 2 * EDITS_MAX as usize + 1;
        const FAR: u8 = EDITS_MAX as u8 + 1;
        // Entry k of row i is the distance of i characters of the token to i + k - EDITS_MAX of the word.
        // All entries outside of this band are beyond the limit.
        let length = |row: usize, k: usize| {
            let length = (row + k).checked_sub(EDITS_MAX as usize);
            length.filter(|length| *length <= self.word.len())
        };
        let mut last: [u8; BAND] = std::array::from_fn(|k| length(0, k).map_or(FAR, |n| n as u8));
        let (mut before, mut previous, mut rows) = ([FAR; BAND], None, 0);
        for (at, c) in token.char_indices() {
            rows += 1;
            let mut row = [FAR; BAND];
            for k in 0..BAND {
                let Some(n) = length(rows, k) else { continue };
                let mut least = last.get(k + 1).map_or(FAR, |above| above + 1);
                if n > 0 {
                    least = least.min(last[k] + u8::from(self.word[n - 1] != c));
                }
                if k > 0 {
                    least = least.min(row[k - 1] + 1);
                }
                if n > 1 && self.word[n - 2] == c && Some(self.word[n - 1]) == previous {
                    least = least.min(before[k] + 1);
                }
                row[k] = least.min(FAR);
            }
            if row.iter().all(|distance| *distance > self.edits) {
                return Err((at, c));
            }
            (before, last, previous) = (last, row, Some(c));
        }
        let whole = (0..BAND).find(|k| length(rows, *k) == Some(self.word.len()));
        Ok(whole.is_some_and(|k| last[k] <= self.edits))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn each_kind_of_edit_counts_once() {
        let fuzzy = Fuzzy::new("größe", 1, "");
        for token in ["größe", "röße", "größer", "grüße", "göräe", "gröeß"] {
            assert_eq!(fuzzy.is_near(token), token != "göräe", "{token}");
        }
        assert!(!fuzzy.is_near("grö") && Fuzzy::new("größe", 2, "").is_near("grö"));
    }

    proptest! {
        #[test]
        fn a_walk_skips_no_match(
            word in "[a-dé]{1,5}",
            edits in 1u32..=2,
            tokens in prop::collection::btree_set("[a-eé]{1,6}", 0..80),
        ) {
            let fuzzy = Fuzzy::new(&word, edits, "");
            let (mut next, mut found) = (String::new(), Vec::new());
            while let Some(token) = tokens.range(next.clone()..).next() {
                if fuzzy.step(token, &mut next) {
                    found.push(token);
                }
            }
            let near: Vec<_> = tokens.iter().filter(|token| fuzzy.is_near(token)).collect();
            prop_assert_eq!(found, near);
        }
    }
}
