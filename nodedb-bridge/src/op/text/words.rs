//! The tokenizer: cuts a text into words.
//!
//! A word is a run of letters and digits (Unicode's) with the marks that stand on them. It is read
//! in the form NFKC and in lower case, so case, ligatures, the width of letters and the encoding of
//! accents do not matter. Invisible characters and optional vowel marks are left out.
//!
//! Chinese, Japanese, Thai and similar scripts have no spaces between words, and Korean words have
//! endings. They are indexed as bigrams, and the last character of a run is a token by itself: 東京都
//! gives 東京, 京都 and 都. So two or more characters are found as a phrase, and one character as a
//! prefix.
//!
//! A word of more than [`TOKEN_BYTES_MAX`] bytes, such as a checksum, is stored as its prefix and a
//! hash of the whole. It is found by the whole word, and by a prefix of up to that length.
//!
//! A [`Cursor`] reads word by word, so a long text can be indexed in steps.

use std::fmt::Write;
use std::ops::Range;

use unicode_normalization::char::{
    canonical_combining_class, decompose_canonical, is_combining_mark,
};
use unicode_normalization::{IsNormalized, UnicodeNormalization, is_nfc_quick, is_nfkc_quick};
use xxhash_rust::xxh3::xxh3_64;

/// The maximum length in bytes of a lowercased token that is stored unchanged. A longer token is truncated and gets a hash
/// appended. This lets index snapshots store a token's length in one byte.
pub const TOKEN_BYTES_MAX: usize = 200;
/// A hash and the sign before it, which is in no word.
const HASH_BYTES: usize = 1 + 16;
/// Longest word, bytes in lower case: what stands behind is another one. It is read in one piece.
const WORD_BYTES_MAX: usize = 32 << 10;
/// Marks that can stand on one letter; UAX 15 has the same figure for a stream-safe text.
const MARKS_MAX: usize = 30;

const _: () = assert!(TOKEN_BYTES_MAX + HASH_BYTES <= u8::MAX as usize);
// Two characters of a script without spaces, of four bytes each as their marks, fit as well.
const _: () = assert!(2 * 4 * (1 + MARKS_MAX) <= u8::MAX as usize);

/// A unit of text for full-text search, such as a word or an n-gram, together with its position in the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token<'a> {
    /// The token's position among the tokens of the text.
    pub position: u32,
    pub text: &'a str,
    pub kind: Kind,
    /// The byte range of the token's word in the text.
    pub span: Range<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Word,
    /// A bigram: two adjacent characters of a script that is written without spaces.
    Pair,
    /// The last character of a text run that is written without spaces, such as Chinese. Each other character forms a token
    /// with its successor. This one has no successor, so it is a token by itself.
    Last,
    /// A stop word. It has a position, but is not indexed.
    Stop,
    /// An n-gram of a word.
    Gram,
    /// A word's last characters, when too few remain for an n-gram. With 3-grams, `table` yields `le` and `e`.
    Suffix,
}

/// The tokenizer's read position in a text.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cursor {
    at: usize,
}

impl Cursor {
    /// The number of bytes of the text that have been read.
    pub fn at(&self) -> usize {
        self.at
    }

    /// Reads the next word of `text` into `word`, without truncating it. Returns the word's kind and its byte range in
    /// `text`.
    #[inline]
    pub(super) fn read(&mut self, text: &str, word: &mut String) -> Option<(Kind, Range<usize>)> {
        let first = self.next_letter(text)?;
        let start = self.at;
        word.clear();
        if !is_unspaced(first) {
            self.read_word(text, word);
            return Some((Kind::Word, start..self.at));
        }
        self.at = read_character(text, self.at, word);
        Some(if text[self.at..].starts_with(is_unspaced) {
            (Kind::Pair, start..read_character(text, self.at, word))
        } else {
            (Kind::Last, start..self.at)
        })
    }

    /// Reads the whole text as one word, without the surrounding spaces. The part beyond [`WORD_BYTES_MAX`] is only hashed,
    /// so it is case-sensitive.
    pub(super) fn read_all(
        &mut self,
        text: &str,
        word: &mut String,
    ) -> Option<(Kind, Range<usize>)> {
        let rest = text[self.at..].trim_ascii_start();
        let start = text.len() - rest.len();
        self.at = text.len();
        let value = Some(rest.trim_ascii_end()).filter(|value| !value.is_empty())?;
        word.clear();
        let mut at = 0;
        while at < value.len().min(WORD_BYTES_MAX) {
            at = read_character(value, at, word);
        }
        if at < value.len() {
            push_hash(xxh3_64(&value.as_bytes()[at..]), word);
        }
        (!word.is_empty()).then_some((Kind::Word, start..start + value.len()))
    }

    /// Goes on to the next letter or digit.
    fn next_letter(&mut self, text: &str) -> Option<char> {
        let bytes = text.as_bytes();
        loop {
            let byte = *bytes.get(self.at)?;
            if byte.is_ascii_alphanumeric() {
                return Some(char::from(byte));
            }
            if byte.is_ascii() {
                self.at += 1;
                continue;
            }
            let next = text[self.at..].chars().next()?;
            if is_letter(next) || is_unspaced(next) {
                return Some(next);
            }
            self.at += next.len_utf8();
        }
    }

    fn read_word(&mut self, text: &str, word: &mut String) {
        let bytes = text.as_bytes();
        while word.len() < WORD_BYTES_MAX {
            let most = (self.at + WORD_BYTES_MAX - word.len()).min(bytes.len());
            let letters = bytes[self.at..most].iter();
            let letters = letters.take_while(|byte| byte.is_ascii_alphanumeric());
            let end = self.at + letters.count();
            let is_plain = bytes.get(end).is_none_or(u8::is_ascii);
            // Marks may stand on the last one.
            let plain_end = if is_plain {
                end
            } else {
                end.saturating_sub(1).max(self.at)
            };
            let from = word.len();
            word.push_str(&text[self.at..plain_end]);
            word[from..].make_ascii_lowercase();
            self.at = plain_end;
            let next = text[self.at..].chars().next();
            let goes_on = |c: char| is_letter(c) && !is_unspaced(c);
            if is_plain || !next.is_some_and(goes_on) {
                break;
            }
            self.at = read_character(text, self.at, word);
        }
    }
}

/// Shortens a word that is longer than [`TOKEN_BYTES_MAX`] bytes, by replacing its end with a hash of the whole word.
#[inline]
pub(super) fn shorten(word: &mut String) {
    if word.len() > TOKEN_BYTES_MAX {
        let hash = xxh3_64(word.as_bytes());
        word.truncate(word.floor_char_boundary(TOKEN_BYTES_MAX));
        push_hash(hash, word);
    }
}

fn push_hash(hash: u64, word: &mut String) {
    let written = write!(word, "~{hash:016x}");
    written.expect("a string takes all that is written");
}

/// Removes the accents from the Latin and Greek letters of a lowercase word, and replaces ё with е. The marks of other
/// scripts are kept, because they are vowels or form different letters.
pub(super) fn without_accents(word: &str) -> String {
    let mut plain = String::with_capacity(word.len());
    let mut is_folded = false;
    for c in word.chars() {
        let mut base = c;
        if matches!(c, '\u{300}'..='\u{36f}') && is_folded {
            continue;
        }
        is_folded = matches!(c, 'a'..='z' | 'à'..='\u{24f}' | 'ΐ'..='ώ' | 'ё' | '\u{1e00}'..='\u{1fbc}' | '\u{1fc2}'..='\u{1ffc}')
            && c.is_alphabetic();
        if is_folded {
            let mut first = None;
            decompose_canonical(c, |part| first = first.or(Some(part)));
            base = first.unwrap_or(c);
        }
        match base {
            'ß' => plain.push_str("ss"),
            'æ' => plain.push_str("ae"),
            'œ' => plain.push_str("oe"),
            'þ' => plain.push_str("th"),
            'ð' | 'đ' => plain.push('d'),
            'ħ' => plain.push('h'),
            'ı' => plain.push('i'),
            'ł' => plain.push('l'),
            'ø' => plain.push('o'),
            other => plain.push(other),
        }
    }
    plain
}

/// Appends the character at `at` with the marks that stand on it; gives where they end.
fn read_character(text: &str, at: usize, to: &mut String) -> usize {
    let mut chars = text[at..].chars();
    let Some(letter) = chars.next() else {
        return at;
    };
    let marks = chars
        .take(MARKS_MAX)
        .take_while(|c| is_attached(*c) || is_ignored(*c));
    let end = at + letter.len_utf8();
    let marks_end = end + marks.map(char::len_utf8).sum::<usize>();
    let is_normal = letter.is_ascii()
        || matches!(letter, 'À'..='ı' | 'Ѐ'..='џ')
        || is_nfkc_quick([letter].into_iter()) == IsNormalized::Yes;
    let written = &text[at..marks_end];
    if is_normal && marks_end == end {
        push_lower(letter, to);
    } else if is_normal || is_variant(letter) {
        written.nfkc().for_each(|c| push_lower(c, to));
    } else {
        written.nfc().for_each(|c| push_lower(c, to));
    }
    marks_end
}

/// Whether a character can begin a word. Unicode counts the apostrophe ʼ and some optional marks as letters.
fn is_letter(c: char) -> bool {
    c.is_alphanumeric() && c != 'ʼ' && !is_ignored(c)
}

/// Whether a character is only another shape of letters or digits, as a ligature or a wide letter is. `½` is not.
fn is_variant(c: char) -> bool {
    let plain = || std::iter::once(c).nfkc();
    matches!(c, '\u{3000}' | '\u{ff01}'..='\u{ff9f}')
        || !is_unspaced(c) && plain().all(char::is_alphanumeric) && plain().any(is_letter)
}

/// Whether a character neither changes nor ends a word.
fn is_ignored(c: char) -> bool {
    matches!(c,
        // The soft hyphen, joiners, direction marks and variation selectors.
        '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{180b}'..='\u{180f}' | '\u{200c}'..='\u{200f}'
            | '\u{202a}'..='\u{202e}' | '\u{2060}' | '\u{2066}'..='\u{2069}' | '\u{fe00}'..='\u{fe0f}'
            | '\u{feff}' | '\u{e0100}'..='\u{e01ef}'
            // The tatweel, which stretches Arabic words, and the presentation forms of Arabic vowel marks.
            | '\u{640}' | '\u{fe70}'..='\u{fe7f}')
        // The vowel and recitation marks of Hebrew, Arabic and Syriac.
        || matches!(c, '\u{591}'..='\u{74a}' | '\u{8ca}'..='\u{8ff}') && is_combining_mark(c)
}

/// Characters whose place or form in NFC may depend on the one before them.
fn is_attached(c: char) -> bool {
    // Most letters of texts, which are none.
    if matches!(c, '\0'..'\u{300}' | '\u{370}'..'\u{483}' | '\u{3400}'..'\u{a000}' | '\u{ac00}'..'\u{d7a4}')
    {
        return false;
    }
    // The voicing marks of half-width katakana.
    matches!(c, '\u{ff9e}' | '\u{ff9f}')
        || canonical_combining_class(c) != 0
        || is_nfc_quick([c].into_iter()) == IsNormalized::Maybe
}

/// Appends a character in lower case, one for one: final and other sigmas are the same letter, and
/// so are i and the small letter of İ. Arabic digits become ASCII.
fn push_lower(c: char, to: &mut String) {
    match c {
        'ς' => to.push('σ'),
        '\u{307}' if to.ends_with('i') => {}
        // Stress marks on Cyrillic letters.
        '\u{300}' | '\u{301}' if to.ends_with(|last| matches!(last, 'а'..='џ')) => {}
        '٠'..='٩' | '۰'..='۹' => to.extend(char::from_digit(u32::from(c) % 16, 10)),
        _ if is_ignored(c) => {}
        _ => to.extend(c.to_lowercase().next()),
    }
}

/// Letters of Chinese, Japanese, Korean, Thai, Lao, Khmer and Burmese, and their marks.
fn is_unspaced(c: char) -> bool {
    if c < '\u{e01}' {
        return false;
    }
    let is_of_script = matches!(c,
        '\u{e01}'..='\u{eff}'
            | '\u{1000}'..='\u{109f}'
            | '\u{1100}'..='\u{11ff}'
            | '\u{1780}'..='\u{17ff}'
            | '\u{3005}'..='\u{318f}'
            | '\u{31a0}'..='\u{31ff}'
            | '\u{3400}'..='\u{4dbf}'
            | '\u{4e00}'..='\u{9fff}'
            | '\u{a960}'..='\u{a97f}'
            | '\u{ac00}'..='\u{d7ff}'
            | '\u{f900}'..='\u{faff}'
            | '\u{ff66}'..='\u{ffdc}'
            | '\u{1b000}'..='\u{1b16f}'
            | '\u{20000}'..='\u{3ffff}');
    is_of_script && (c.is_alphabetic() || is_combining_mark(c))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::analyze::Analyzer;
    use super::*;

    fn tokens(text: &str) -> Vec<(u32, String)> {
        let mut found = Vec::new();
        let analyzer = Analyzer::named("simple", 1).unwrap();
        analyzer.each_token(text, |token| {
            found.push((token.position, token.text.to_owned()))
        });
        found
    }

    fn texts(text: &str) -> Vec<String> {
        let tokens = tokens(text);
        assert!(
            (0..)
                .zip(&tokens)
                .all(|(at, (position, _))| at == *position)
        );
        tokens.into_iter().map(|(_, text)| text).collect()
    }

    #[test]
    fn runs_of_letters_and_digits() {
        let words = texts("Hello, x86_64  ÄÖ-ß! 🎉5€");
        assert_eq!(words, ["hello", "x86", "64", "äö", "ß", "5"]);
        assert!(texts(" .,- ").is_empty());
        assert!(texts("").is_empty());
    }

    #[test]
    fn case_does_not_matter() {
        for (one, other) in [
            ("ÉCOLE", "école"),
            ("ΔΕΛΤΑΣ", "δελτας"),
            ("ЖУРНАЛ", "журнал"),
            ("İstanbul", "istanbul"),
            ("İSTANBUL", "i\u{307}stanbul"),
            ("STRASSE", "strasse"),
            ("\u{212a}elvin", "kelvin"),
        ] {
            assert_eq!(texts(one), texts(other), "{one}");
        }
    }

    #[test]
    fn marks_belong_to_their_letters() {
        // The first as one character and as two, the second never as one.
        assert_eq!(texts("cre\u{302}pe Cr\u{ea}pe"), ["crêpe", "crêpe"]);
        assert_eq!(texts("x\u{304}y"), ["x\u{304}y"]);
        assert_eq!(texts("नमस्ते दुनिया"), ["नमस्ते", "दुनिया"]);
        assert_eq!(texts("e\u{302} \u{302}e"), ["ê", "e"]);
    }

    #[test]
    fn scripts_without_spaces_are_cut_into_pairs() {
        assert_eq!(texts("東京都"), ["東京", "京都", "都"]);
        assert_eq!(
            texts("2024年、iPhoneのケース"),
            ["2024", "年", "iphone", "のケ", "ケー", "ース", "ス"]
        );
        assert_eq!(
            texts("서울에서 만나"),
            ["서울", "울에", "에서", "서", "만나", "나"]
        );
        assert_eq!(texts("น้ำ"), ["น้ำ", "ำ"]);
        assert_eq!(texts("เป็น ๒๕"), ["เป", "ป็", "็น", "น", "๒๕"]);
        assert_eq!(texts("か\u{3099}く"), texts("がく"));
        assert_eq!(texts("\u{1112}\u{1161}\u{11ab}글"), texts("한글"));
    }

    #[test]
    fn long_words() {
        let long = "Ab1".repeat(80);
        let [token] = &texts(&long)[..] else {
            panic!("a word is one token")
        };
        assert!(token.starts_with(&long.to_lowercase()[..TOKEN_BYTES_MAX]));
        assert_eq!(token.len(), TOKEN_BYTES_MAX + HASH_BYTES);
        assert_ne!(texts(&format!("{long}1"))[0], *token);
        assert_eq!(
            texts(&long[..TOKEN_BYTES_MAX]),
            [long[..TOKEN_BYTES_MAX].to_lowercase()]
        );
        // Between letters of two bytes the beginning is a byte shorter.
        assert_eq!(
            texts(&format!("a{}", "é".repeat(150)))[0].len(),
            199 + HASH_BYTES
        );
        assert_eq!(texts(&"x".repeat(WORD_BYTES_MAX * 2 + 5)).len(), 3);
        assert_eq!(texts(&"Ж".repeat(WORD_BYTES_MAX / 2 + 5))[1], "жжжжж");
        assert_eq!(texts(&format!("a{} b", "\u{301}".repeat(500))).len(), 2);
    }

    const ALPHABET: &str = "[a-cÀ-ö0-9 ,_\u{3a3}\u{3c2}\u{130}\u{4e00}\u{e19}\u{e49}\u{e47}\u{ac01}\u{300}\u{316}\u{304}\u{94d}\u{915}\u{338}<-]{0,60}";

    proptest! {
        #[test]
        fn words_of_most_scripts_equal_a_split(text in "[a-cÀ-ö0-9 ,_\u{3a3}\u{430}-]{0,60}") {
            let runs = text.split(|c: char| !c.is_alphanumeric()).filter(|run| !run.is_empty());
            let runs: Vec<_> = runs.map(|run| run.to_lowercase().replace('ς', "σ")).collect();
            prop_assert_eq!(texts(&text), runs);
        }

        #[test]
        fn equivalent_texts_have_the_same_tokens(text in ALPHABET) {
            let (nfc, nfd): (String, String) = (text.nfc().collect(), text.nfd().collect());
            prop_assert_eq!(tokens(&nfc), tokens(&nfd));
        }

        #[test]
        fn any_text_is_read_to_its_end(text in "\\PC{0,40}") {
            let tokens = texts(&text);
            prop_assert!(tokens.iter().all(|token| !token.is_empty() && token.len() <= 255));
            prop_assert_eq!(tokens.is_empty(), !text.chars().any(|c| is_letter(c) || is_unspaced(c)));
        }
    }
}
