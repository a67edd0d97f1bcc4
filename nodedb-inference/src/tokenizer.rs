//! BERT's tokenizer, as a `tokenizer.json` describes it: normalisation, a split at spaces and punctuation, and WordPiece.

use std::collections::HashMap;

use nodedb_types::{Failure, Result};
use regex::Regex;
use serde_json::Value as Json;
use unicode_normalization::UnicodeNormalization;

use crate::folder::unusable;

/// Controls, formats, private characters, and the replacement character.
const INVISIBLE: &str = r"[\p{Cc}\p{Cf}\p{Co}\x{FFFD}--\t\n\r]";
/// Each of these is a word of its own.
const PUNCTUATION: &str = r"\p{P}[:punct:]";
const IDEOGRAPHS: &str = r"\x{3400}-\x{4DBF}\x{4E00}-\x{9FFF}\x{F900}-\x{FAFF}\x{20000}-\x{2A6DF}\x{2A700}-\x{2B81F}\x{2B920}-\x{2CEAF}\x{2F800}-\x{2FA1F}";
/// A longer word is unknown.
const WORD_CHARS_MAX: usize = 100;

/// The input of the encoder: one text, or a pair of texts.
pub struct Tokens {
    pub ids: Vec<usize>,
    /// The number of ids that belong to the first text. The others have the second token type.
    pub first_length: usize,
}

pub struct Tokenizer {
    /// A piece inside of a word begins with `##`.
    vocabulary: HashMap<String, usize>,
    /// The ids of `[CLS]`, `[SEP]` and `[UNK]`.
    first: usize,
    last: usize,
    unknown: usize,
    /// Tokens such as `[SEP]`, which are found before the normalisation.
    special: Regex,
    invisible: Regex,
    /// Set if accents are removed.
    marks: Option<Regex>,
    lowercases: bool,
    word: Regex,
}

impl Tokenizer {
    /// Creates a tokenizer from the contents of `tokenizer.json`. `tokens` is the size of the encoder's vocabulary.
    pub fn new(file: &Json, tokens: usize) -> Result<Tokenizer> {
        let (normalizer, model) = (&file["normalizer"], &file["model"]);
        let is_plain = normalizer["type"] == "BertNormalizer"
            && normalizer["clean_text"] == true
            && file["pre_tokenizer"]["type"] == "BertPreTokenizer"
            && model["continuing_subword_prefix"] == "##";
        let Some(vocabulary) = model["vocab"].as_object().filter(|_| is_plain) else {
            return Err(Failure::unsupported(
                "a local model with a tokenizer other than BERT's",
            ));
        };
        let entry = |(piece, id): (&String, &Json)| {
            Some((
                piece.clone(),
                Some(id.as_u64()? as usize).filter(|id| *id < tokens)?,
            ))
        };
        let vocabulary: Option<HashMap<_, _>> = vocabulary.iter().map(entry).collect();
        let vocabulary =
            vocabulary.ok_or_else(|| unusable("its vocabulary does not fit its weights"))?;
        let id = |token: &str| {
            vocabulary
                .get(token)
                .copied()
                .ok_or_else(|| unusable(format!("it has no token {token}")))
        };
        let added = file["added_tokens"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|token| token["content"].as_str());
        let special = added
            .chain(["[UNK]"])
            .map(|token| id(token).map(|_| regex::escape(token)));
        let pattern = |text: &str| Regex::new(text).map_err(unusable);
        let ideographs = if normalizer["handle_chinese_chars"] == true {
            IDEOGRAPHS
        } else {
            ""
        };
        let lowercases = normalizer["lowercase"] == true;
        let strips_accents = normalizer["strip_accents"].as_bool().unwrap_or(lowercases);
        Ok(Tokenizer {
            first: id("[CLS]")?,
            last: id("[SEP]")?,
            unknown: id("[UNK]")?,
            special: pattern(&special.collect::<Result<Vec<_>>>()?.join("|"))?,
            invisible: pattern(INVISIBLE)?,
            marks: strips_accents.then(|| pattern(r"\p{Mn}")).transpose()?,
            lowercases,
            word: pattern(&format!(r"[^\s{PUNCTUATION}{ideographs}]+|\S"))?,
            vocabulary,
        })
    }

    /// Returns the token ids of a text, enclosed in `[CLS]` and `[SEP]`. The result has at most `length` ids including
    /// these two, so `length` must be at least 2.
    pub fn encode(&self, text: &str, length: usize) -> Tokens {
        let ids = [&[self.first][..], &self.ids(text, length - 2), &[self.last]].concat();
        let first_length = ids.len();
        Tokens { ids, first_length }
    }

    /// Returns `[CLS] query [SEP] text [SEP]` for each text, with at most `length` ids, which must be at least 3. The
    /// longer part is truncated first.
    pub fn encode_pairs(&self, query: &str, texts: &[String], length: usize) -> Vec<Tokens> {
        let (query, room) = (self.ids(query, length), length - 3);
        let pair = |text: &String| {
            let text = self.ids(text, length);
            let half = if query.len() > text.len() {
                room.div_ceil(2)
            } else {
                room / 2
            };
            let query = &query[..query.len().min(half.max(room.saturating_sub(text.len())))];
            let text = &text[..text.len().min(room - query.len())];
            Tokens {
                ids: [&[self.first][..], query, &[self.last], text, &[self.last]].concat(),
                first_length: query.len() + 2,
            }
        };
        texts.iter().map(pair).collect()
    }

    /// Returns the first `length` token ids of a text.
    fn ids(&self, text: &str, length: usize) -> Vec<usize> {
        let (mut ids, mut special) = (Vec::new(), self.special.find_iter(text));
        for part in self.special.split(text) {
            for word in self.word.find_iter(&self.normalized(part)).take(length) {
                ids.extend(
                    self.pieces(word.as_str())
                        .unwrap_or_else(|| vec![self.unknown]),
                );
            }
            ids.extend(
                special
                    .next()
                    .and_then(|token| self.vocabulary.get(token.as_str())),
            );
            if ids.len() >= length {
                break;
            }
        }
        ids.truncate(length);
        ids
    }

    fn normalized(&self, text: &str) -> String {
        let mut text = self.invisible.replace_all(text, "").into_owned();
        if let Some(marks) = &self.marks {
            text = marks
                .replace_all(&text.nfd().collect::<String>(), "")
                .into_owned();
        }
        if self.lowercases {
            // Letter by letter, so that a sigma at the end of a word is like any other.
            text.chars().flat_map(char::to_lowercase).collect()
        } else {
            text
        }
    }

    /// The longest known pieces of a word, from left to right. `None` if they do not cover it.
    fn pieces(&self, word: &str) -> Option<Vec<usize>> {
        if word.chars().count() > WORD_CHARS_MAX {
            return None;
        }
        let (mut ids, mut rest) = (Vec::new(), word);
        while !rest.is_empty() {
            let prefix = if ids.is_empty() { "" } else { "##" };
            let mut ends = rest
                .char_indices()
                .rev()
                .map(|(at, letter)| at + letter.len_utf8());
            let (end, id) = ends.find_map(|end| {
                Some((end, self.vocabulary.get(&[prefix, &rest[..end]].concat())?))
            })?;
            ids.push(*id);
            rest = &rest[end..];
        }
        Some(ids)
    }
}
