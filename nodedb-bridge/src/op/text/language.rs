//! The spelling rules of languages that apply before stemming: apostrophes, and letters with two spellings.
//!
//! A stemmer knows some of these rules too. But prefixes and fuzzy words are compared with tokens, not with stems.

use frostem::Algorithm;

use super::words::without_accents;

const FRENCH_ELISIONS: &str = "c ç d j l m n s t qu jusqu lorsqu puisqu quoiqu";
const ITALIAN_ELISIONS: &str = "c d l m n s t v ch gl un agl all coll dagl dall degl dell negl nell pell sugl sull \
    quell quest nessun ciascun alcun senz";

/// Whether `text` begins with an apostrophe and a letter or digit.
#[inline]
pub(super) fn starts_with_apostrophe(text: &str) -> bool {
    let rest = text.strip_prefix(['\'', '’', '‘', 'ʼ', '＇', '´']);
    rest.is_some_and(|rest| rest.starts_with(char::is_alphanumeric))
}

/// Whether a lowercase word before an apostrophe is an elided article, pronoun or preposition, as in `l'avion`.
pub(super) fn is_elision(language: Algorithm, word: &str) -> bool {
    let elisions = match language {
        Algorithm::French => FRENCH_ELISIONS,
        Algorithm::Italian => ITALIAN_ELISIONS,
        Algorithm::Portuguese => "d",
        _ => return false,
    };
    elisions.split(' ').any(|known| known == word)
}

/// Whether `ending`, which follows `word` and an apostrophe, only inflects that word, as in `dog's` and `Ankara'da`.
pub(super) fn is_ending(language: Algorithm, word: &str, ending: &str) -> bool {
    use Algorithm::{Danish, Dutch, English, German, Norwegian, Swedish, Turkish};
    match language {
        English | Danish | Dutch | German | Norwegian | Swedish => ending == "s",
        // A single letter begins a foreign name, such as O'Brien.
        Turkish => {
            ending.starts_with(char::is_alphabetic) && !matches!(word.as_bytes(), [b'a'..=b'z'])
        }
        _ => false,
    }
}

/// Gives one spelling to the letters of a lowercase word that readers of the language take for the same.
pub(super) fn respell(language: Algorithm, word: &mut String) {
    let pairs: &[(char, &str)] = match language {
        Algorithm::Arabic => &[('أ', "ا"), ('إ', "ا"), ('آ', "ا"), ('ٱ', "ا")],
        Algorithm::English | Algorithm::French => &[('œ', "oe"), ('æ', "ae")],
        Algorithm::German => &[('ß', "ss")],
        Algorithm::Romanian => &[('ş', "ș"), ('ţ', "ț")],
        Algorithm::Russian => &[('ё', "е"), ('ѐ', "е"), ('ѝ', "и")],
        // Greek capitals are written without accents.
        Algorithm::Greek if word.starts_with(|c| c >= '\u{370}') => {
            *word = without_accents(word);
            return;
        }
        _ => return,
    };
    for (written, plain) in pairs {
        if word.contains(*written) {
            *word = word.replace(*written, plain);
        }
    }
}
