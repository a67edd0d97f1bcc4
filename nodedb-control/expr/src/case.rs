//! Letter case under a collation.
//!
//! | collation | letters | mapping |
//! |---|---|---|
//! | `C`, `POSIX`, `ucs_basic` | ASCII | one character to one |
//! | the default, and names of the C library | Unicode | one character to one, so `ß` stays |
//! | names of ICU | Unicode | the full mappings of section 3.13 of the Unicode Standard, with the rules of the language |

use nodedb_types::budget::{self, ticking};
use unicode_normalization::UnicodeNormalization;
use unicode_normalization::char::canonical_combining_class;
use unicode_segmentation::UnicodeSegmentation;

use crate::collation::built_in_of;

const DOT_ABOVE: char = '\u{307}';
const DIAERESIS: char = '\u{308}';
/// The combining class of marks that stand above a letter.
const ABOVE: u8 = 230;

/// The rules by which a collation changes the case of letters.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum Case {
    Ascii,
    #[default]
    Simple,
    /// The simple mapping, but `i` belongs to `İ` and `ı` to `I`.
    SimpleTurkic,
    Full(Language),
}

/// The languages that have case mappings of their own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Language {
    Other,
    Turkic,
    Lithuanian,
    Greek,
    Dutch,
}

impl Case {
    /// Returns the rules of the collation that has this [order](crate::collation::UserCollation::order).
    pub fn of(order: &str) -> Case {
        let name = built_in_of(order);
        let language = match name.split(['-', '_']).next() {
            Some("tr" | "az") => Language::Turkic,
            Some("lt") => Language::Lithuanian,
            Some("el") => Language::Greek,
            Some("nl") => Language::Dutch,
            _ => Language::Other,
        };
        match name {
            "C" | "POSIX" | "ucs_basic" => Case::Ascii,
            _ if name.ends_with("-x-icu") => Case::Full(language),
            _ if language == Language::Turkic => Case::SimpleTurkic,
            _ => Case::Simple,
        }
    }

    /// Maps one character to one, as regular expressions do.
    pub fn lower_char(self, c: char) -> char {
        match (self, c) {
            (Case::SimpleTurkic, 'I') => 'ı',
            _ if self == Case::Ascii || c.is_ascii() => c.to_ascii_lowercase(),
            // Only İ has a longer form, which begins with the i that it becomes.
            _ => c.to_lowercase().next().unwrap_or(c),
        }
    }

    /// Maps one character to one, as regular expressions do.
    pub fn upper_char(self, c: char) -> char {
        match (self, c) {
            (Case::SimpleTurkic, 'i') => 'İ',
            _ if self == Case::Ascii || c.is_ascii() => c.to_ascii_uppercase(),
            _ => {
                let mut full = c.to_uppercase();
                let single = full.next().filter(|_| full.next().is_none());
                single.or_else(|| with_capital_iota(c)).unwrap_or(c)
            }
        }
    }

    pub fn lower(self, text: &str) -> String {
        let Case::Full(language) = self else {
            return ticking(text.chars()).map(|c| self.lower_char(c)).collect();
        };
        budget::scan(text.len());
        match language {
            Language::Turkic => {
                let dotted = text.replace("I\u{307}", "i").replace('İ', "i");
                dotted.replace('I', "ı").to_lowercase()
            }
            Language::Lithuanian => with_kept_dots(text).to_lowercase(),
            _ => text.to_lowercase(),
        }
    }

    pub fn upper(self, text: &str) -> String {
        let Case::Full(language) = self else {
            return ticking(text.chars()).map(|c| self.upper_char(c)).collect();
        };
        budget::scan(text.len());
        match language {
            Language::Turkic => text.replace('i', "İ").to_uppercase(),
            Language::Lithuanian => {
                let dotless = text.replace("i\u{307}", "i").replace("j\u{307}", "j");
                dotless.replace("į\u{307}", "į").to_uppercase()
            }
            Language::Greek => greek_upper(text),
            _ => text.to_uppercase(),
        }
    }

    /// Puts the first letter of each word into title case, and the others into lower case.
    pub fn capitalized(self, text: &str) -> String {
        let mut out = String::with_capacity(text.len());
        if let Case::Full(language) = self {
            // ICU ends a word at a colon, too.
            for word in ticking(text.split_inclusive(':').flat_map(str::split_word_bounds)) {
                push_capitalized(word, language, &mut out);
            }
            return out;
        }
        let mut is_inside = false;
        for c in ticking(text.chars()) {
            out.push(if is_inside {
                self.lower_char(c)
            } else {
                self.upper_char(c)
            });
            is_inside = c.is_alphanumeric() && (c.is_ascii() || self != Case::Ascii);
        }
        out
    }
}

/// The one capital of a Greek letter with an iota below. Its full upper case has two letters.
fn with_capital_iota(c: char) -> Option<char> {
    let distance = match c {
        '\u{1F80}'..='\u{1F87}' | '\u{1F90}'..='\u{1F97}' | '\u{1FA0}'..='\u{1FA7}' => 8,
        '\u{1FB3}' | '\u{1FC3}' | '\u{1FF3}' => 9,
        _ => return None,
    };
    char::from_u32(u32::from(c) + distance)
}

/// Lithuanian keeps the dot of a small i or j below an accent.
fn with_kept_dots(text: &str) -> String {
    let (mut out, mut rest) = (String::new(), ticking(text.chars()).peekable());
    while let Some(c) = rest.next() {
        let is_accented = rest.peek().map(|next| canonical_combining_class(*next)) == Some(ABOVE);
        match c {
            'I' | 'J' | 'Į' if is_accented => out.extend([c, DOT_ABOVE]),
            'Ì' | 'Í' | 'Ĩ' => out.extend(['I', DOT_ABOVE].into_iter().chain(c.nfd().skip(1))),
            _ => out.push(c),
        }
    }
    out
}

/// Greek capitals have no accents. A diaeresis shows that a vowel does not belong to the one that has lost its accent.
fn greek_upper(text: &str) -> String {
    let is_greek = |c: char| matches!(c, '\u{386}'..='\u{3FF}' | '\u{1F00}'..='\u{1FFC}');
    let is_accent = |c: &char| matches!(c, '\u{300}' | '\u{301}' | '\u{342}');
    let mut out = String::with_capacity(text.len());
    for word in ticking(text.split_word_bounds()) {
        // The word "or" keeps its accent.
        if matches!(word, "ή" | "Ή") {
            out.push('Ή');
            continue;
        }
        let (mut follows_accent, mut follows_greek) = (false, false);
        for c in ticking(word.chars()) {
            if follows_greek && is_accent(&c) {
                follows_accent = true;
                continue;
            }
            follows_greek = is_greek(c) && c.is_alphabetic();
            if !follows_greek {
                follows_accent = false;
                out.extend(c.to_uppercase());
                continue;
            }
            let parts = Vec::from_iter(c.nfd());
            let has_diaeresis = parts.contains(&DIAERESIS);
            out.push(match Case::Simple.upper_char(parts[0]) {
                'Ι' if has_diaeresis || follows_accent => 'Ϊ',
                'Υ' if has_diaeresis || follows_accent => 'Ϋ',
                capital => capital,
            });
            out.extend(parts.contains(&'\u{345}').then_some('Ι'));
            follows_accent = !has_diaeresis && parts.iter().any(is_accent);
        }
    }
    out
}

fn push_capitalized(word: &str, language: Language, out: &mut String) {
    let (before, word) = word.split_at(word.find(char::is_alphanumeric).unwrap_or(word.len()));
    out.push_str(before);
    let Some(first) = word.chars().next() else {
        return;
    };
    // The first letter stays in the word, because it decides whether a sigma behind it is final.
    let case = Case::Full(language);
    let (lower, skipped) = (case.lower(word), case.lower(&word[..first.len_utf8()]));
    let rest = lower.get(skipped.len()..).unwrap_or_default();
    match first {
        'i' | 'I' if language == Language::Dutch && rest.starts_with('j') => {
            return out.extend(["IJ", &rest[1..]]);
        }
        'i' if language == Language::Turkic => out.push('İ'),
        'Ǆ'..='ǆ' => out.push('ǅ'),
        'Ǉ'..='ǉ' => out.push('ǈ'),
        'Ǌ'..='ǌ' => out.push('ǋ'),
        'Ǳ'..='ǳ' => out.push('ǲ'),
        // Georgian has no title case.
        'ა'..='ჿ' => out.push(first),
        _ if let Some(capital) = with_capital_iota(case.lower_char(first)) => out.push(capital),
        _ => {
            let mut capitals = first.to_uppercase();
            out.extend(capitals.next());
            out.extend(capitals.flat_map(char::to_lowercase));
        }
    }
    out.push_str(rest);
}
