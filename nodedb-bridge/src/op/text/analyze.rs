//! Text analysis: the options of an index, the tokens of a text, their stems and their positions.
//!
//! A text goes through these steps. Documents and queries take the same ones.
//!
//! 1. It is cut into words ([`super::words`]). Under `keyword` it is one word.
//! 2. A language drops elisions and possessives, and unifies spellings ([`super::language`]).
//!    With `fold_accents`, the words lose their accents.
//! 3. Under `ngram`, each character of a word begins a token. Otherwise the word is the token.
//! 4. Stop words are left out. They keep their positions, and do not add to the length.
//!
//! Without the option `stopwords`, step 4 is skipped: the stop words of the language are indexed and matched like any
//! other word. Only [scores](super::compiled) and highlights leave them out.
//!
//! The index stores the tokens, and groups them by [stem](Analyzer::stem). All words of a group of
//! synonyms have one stem, so they are one term in phrases and scores.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::ops::{Range, RangeInclusive};

use frostem::{Algorithm, Stemmer};
use nodedb_types::limits::{COLUMNS_MAX, ROW_BYTES_MAX};
use nodedb_types::{DataType, Failure, Index, Result, SqlState, Value};
use unicode_normalization::UnicodeNormalization;

use super::language;
use super::words::{self, Cursor, Kind, TOKEN_BYTES_MAX, Token};

/// Longest list of stop words or synonyms, bytes. A core analyzes it in one piece.
const LIST_BYTES_MAX: usize = 16 << 10;
/// Longest synonym, bytes.
const SYNONYM_BYTES_MAX: usize = 256;
const GRAM_SIZES: RangeInclusive<usize> = 2..=8;
const GRAM_SIZE_DEFAULT: usize = 3;
/// Boosts of columns, in tenths. Weighted frequencies fit 32 bits.
const BOOST_TENTHS: RangeInclusive<f64> = 1.0..=1000.0;
const _: () = assert!(ROW_BYTES_MAX * 1000 <= u32::MAX as usize);

const OPTIONS: [&str; 6] = [
    "analyzer",
    "stopwords",
    "fold_accents",
    "synonyms",
    "gram_size",
    "boosts",
];

/// Each analyzer's name, its method, and the code of its language's stop words.
const ANALYZERS: [(&str, Method, &str); 21] = [
    ("simple", Method::Simple, ""),
    ("keyword", Method::Keyword, ""),
    ("ngram", Method::Grams(GRAM_SIZE_DEFAULT), ""),
    ("arabic", Method::Snowball(Algorithm::Arabic), "ar"),
    ("danish", Method::Snowball(Algorithm::Danish), "da"),
    ("dutch", Method::Snowball(Algorithm::Dutch), "nl"),
    ("english", Method::Snowball(Algorithm::English), "en"),
    ("finnish", Method::Snowball(Algorithm::Finnish), "fi"),
    ("french", Method::Snowball(Algorithm::French), "fr"),
    ("german", Method::Snowball(Algorithm::German), "de"),
    ("greek", Method::Snowball(Algorithm::Greek), "el"),
    ("hungarian", Method::Snowball(Algorithm::Hungarian), "hu"),
    ("italian", Method::Snowball(Algorithm::Italian), "it"),
    ("norwegian", Method::Snowball(Algorithm::Norwegian), "no"),
    ("portuguese", Method::Snowball(Algorithm::Portuguese), "pt"),
    ("romanian", Method::Snowball(Algorithm::Romanian), "ro"),
    ("russian", Method::Snowball(Algorithm::Russian), "ru"),
    ("spanish", Method::Snowball(Algorithm::Spanish), "es"),
    ("swedish", Method::Snowball(Algorithm::Swedish), "sv"),
    ("tamil", Method::Snowball(Algorithm::Tamil), "ta"),
    ("turkish", Method::Snowball(Algorithm::Turkish), "tr"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    Simple,
    Keyword,
    /// Of so many characters.
    Grams(usize),
    Snowball(Algorithm),
}

/// The rules by which a full-text index turns text into tokens: word splitting, stemming, stop words and synonyms.
#[derive(Debug, PartialEq, Eq)]
pub struct Analyzer {
    method: Method,
    folds_accents: bool,
    /// The stop words that are not indexed.
    stop_words: HashSet<Box<str>>,
    /// The stop words that are indexed, but add nothing to a score.
    unscored_stop_words: HashSet<Box<str>>,
    /// The stem that stands for its group, by the stem of each other synonym of one word.
    synonyms: HashMap<Box<str>, Box<str>>,
    /// The groups that have a synonym of several words, and their positions by the stems of each synonym.
    phrase_groups: Vec<Vec<Box<str>>>,
    phrase_group_of: HashMap<Vec<String>, usize>,
    /// What an occurrence in each column adds to a frequency. Empty without boosts.
    boosts: Vec<u32>,
    /// The scale of BM25 term frequencies, which are integers. One occurrence of a token counts this much, multiplied by
    /// the boost of its column.
    pub frequency_unit: u32,
    /// The number of columns in the index.
    pub columns: u32,
}

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

fn boolean(text: &str) -> Option<bool> {
    match nodedb_types::text::parse(text, &DataType::Bool) {
        Ok(Value::Bool(value)) => Some(value),
        _ => None,
    }
}

impl Analyzer {
    /// Creates the text analyzer of a full-text index, from the options in the index's definition.
    pub fn of(index: &Index) -> Result<Analyzer> {
        Analyzer::new(&index.options, index.columns.len() as u32)
    }

    /// Creates the analyzer with this name and default options, for documents with `columns` columns.
    pub fn named(name: &str, columns: u32) -> Result<Analyzer> {
        Analyzer::new(&[("analyzer".to_owned(), name.to_owned())], columns)
    }

    /// Creates the analyzer for a full-text index with these options and this number of columns. Fails with 22023 for an
    /// invalid option, and with 54000 if a value, such as the list of stop words, is too long.
    pub fn new(options: &[(String, String)], columns: u32) -> Result<Analyzer> {
        check_options(options)?;
        let option = |name: &str| {
            let found = options.iter().rfind(|(given, _)| given == name);
            found.map(|(_, value)| value.as_str())
        };
        let name = option("analyzer").unwrap_or("english");
        let Some(&(_, method, language)) = ANALYZERS.iter().find(|known| known.0 == name) else {
            let names = ANALYZERS.map(|known| known.0).join(", ");
            let failure = invalid(format!("unknown analyzer \"{name}\""));
            return Err(failure.with_hint(format!("The analyzers are {names}.")));
        };
        let foreign: &[&str] = match method {
            Method::Grams(_) => &["stopwords", "synonyms"],
            _ => &["gram_size"],
        };
        if let Some(foreign) = foreign.iter().find(|foreign| option(foreign).is_some()) {
            return Err(invalid(format!(
                "analyzer \"{name}\" has no parameter \"{foreign}\""
            )));
        }
        let method = match option("gram_size").map(str::parse) {
            None => method,
            Some(Ok(size)) if GRAM_SIZES.contains(&size) => Method::Grams(size),
            Some(_) => return Err(invalid("gram_size must be an integer from 2 to 8")),
        };
        let folds_accents = option("fold_accents").map_or(Some(false), boolean);
        let (boosts, frequency_unit) = match option("boosts") {
            Some(list) => read_boosts(list, columns)?,
            None => (Vec::new(), 1),
        };
        let mut analyzer = Analyzer {
            method,
            folds_accents: folds_accents
                .ok_or_else(|| invalid("fold_accents must be a Boolean value"))?,
            stop_words: HashSet::new(),
            unscored_stop_words: HashSet::new(),
            synonyms: HashMap::new(),
            phrase_groups: Vec::new(),
            phrase_group_of: HashMap::new(),
            boosts,
            frequency_unit,
            columns,
        };
        if let Some(list) = option("stopwords") {
            analyzer.stop_words = analyzer.read_stop_words(list, name, language)?;
        } else if stop_words::lookup(language).is_some() {
            analyzer.unscored_stop_words = analyzer.read_stop_words("true", name, language)?;
        }
        if let Some(list) = option("synonyms") {
            analyzer.read_synonyms(list)?;
        }
        Ok(analyzer)
    }

    /// `list` is a Boolean for the stop words of the language, or words between commas.
    fn read_stop_words(&self, list: &str, name: &str, language: &str) -> Result<HashSet<Box<str>>> {
        let mut found = HashSet::new();
        match boolean(list) {
            Some(false) => {}
            Some(true) => {
                let Some(words) = stop_words::lookup(language) else {
                    let failure = invalid(format!("analyzer \"{name}\" has no stop words"));
                    return Err(failure.with_hint("List them: stopwords = 'a, the'."));
                };
                for word in words {
                    let mut tokens = Vec::new();
                    self.each_token(word, |token| tokens.push(Box::from(token.text)));
                    // An entry such as "don't" is no token.
                    if tokens.len() == 1 {
                        found.extend(tokens);
                    }
                }
            }
            None => {
                for word in list.split(',') {
                    self.each_token(word, |token| {
                        found.insert(token.text.into());
                    });
                }
            }
        }
        Ok(found)
    }

    /// `list` has groups between semicolons or on lines, and their synonyms between commas.
    fn read_synonyms(&mut self, list: &str) -> Result<()> {
        let groups = list.split([';', '\n']);
        let groups = groups.filter(|group| !group.trim().is_empty());
        let groups: Vec<Vec<&str>> = groups
            .map(|group| group.split(',').map(str::trim).collect())
            .collect();
        let (mut synonyms, mut group_of) = (HashMap::new(), HashMap::new());
        for (at, group) in groups.iter().enumerate() {
            let mut first: Option<Box<str>> = None;
            for synonym in group {
                let stems = self.stems(synonym);
                let is_long = synonym.len() > SYNONYM_BYTES_MAX;
                if stems.is_empty() || is_long || group.len() < 2 || synonym.contains("=>") {
                    return Err(invalid(format!("invalid synonym \"{synonym}\""))
                        .with_hint("Write groups such as 'tv, television; nyc, new york'."));
                }
                if let [stem] = &stems[..] {
                    let first = first.get_or_insert_with(|| stem.as_str().into());
                    synonyms.insert(stem.as_str().into(), first.clone());
                }
                if *group_of.entry(stems).or_insert(at) != at {
                    return Err(invalid(format!("synonym \"{synonym}\" is in two groups")));
                }
            }
        }
        self.synonyms = synonyms;
        for group in groups {
            let mut distinct: Vec<(Vec<String>, &str)> =
                group.iter().map(|text| (self.stems(text), *text)).collect();
            distinct.sort_unstable();
            distinct.dedup_by(|a, b| a.0 == b.0);
            if distinct.len() > 1 {
                let texts = distinct.iter().map(|(_, text)| Box::from(*text)).collect();
                let at = self.phrase_groups.len();
                self.phrase_groups.push(texts);
                let keys = distinct.into_iter().map(|(stems, _)| (stems, at));
                self.phrase_group_of.extend(keys);
            }
        }
        Ok(())
    }

    fn stems(&self, text: &str) -> Vec<String> {
        let mut stems = Vec::new();
        self.each_token(text, |token| stems.push(self.stem(token.text).into_owned()));
        stems
    }

    /// Returns the synonyms of a word or phrase in a query. Returns `None` unless at least one of the synonyms has several
    /// words.
    pub(super) fn alternatives(&self, text: &str) -> Option<&[Box<str>]> {
        if self.phrase_groups.is_empty() || text.len() > 2 * SYNONYM_BYTES_MAX {
            return None;
        }
        let at = self.phrase_group_of.get(&self.stems(text))?;
        Some(&self.phrase_groups[*at])
    }

    /// Whether a token is a stop word that is indexed, but adds nothing to a score.
    pub fn is_unscored_stop_word(&self, token: &str) -> bool {
        self.unscored_stop_words.contains(token)
    }

    /// The stem of a token.
    #[inline]
    pub fn stem<'a>(&'a self, token: &'a str) -> Cow<'a, str> {
        let stem = match self.method {
            // Its end is a hash.
            _ if token.len() > TOKEN_BYTES_MAX => Cow::Borrowed(token),
            Method::Snowball(algorithm) => Stemmer::new(algorithm).stem(token),
            Method::Simple | Method::Keyword | Method::Grams(_) => Cow::Borrowed(token),
        };
        match self.synonyms.get(&*stem) {
            Some(shared) => Cow::Borrowed(shared),
            None => stem,
        }
    }

    /// Whether the stemmer always keeps a token's first byte. The German stemmer does not: it changes the first byte of
    /// `äpfel`.
    pub(super) fn keeps_first_byte(&self) -> bool {
        let may_change =
            matches!(self.method, Method::Snowball(algorithm) if algorithm != Algorithm::English);
        !may_change && self.synonyms.is_empty()
    }

    pub(super) fn has_grams(&self) -> bool {
        matches!(self.method, Method::Grams(_))
    }

    /// Whether the index's columns have boosts (score weights). Without boosts, a token's frequency is simply its number of
    /// occurrences.
    pub fn has_boosts(&self) -> bool {
        !self.boosts.is_empty()
    }

    /// Returns how much the token at `position` in a document adds to its BM25 term frequency. This depends on the boost of
    /// the column that the position belongs to. It is 1 if the index has no column boosts.
    #[inline]
    pub fn weight(&self, position: u32) -> u32 {
        if self.has_boosts() {
            self.boosts[(position % self.columns) as usize]
        } else {
            1
        }
    }

    /// Calls `see` for each token of a text, except for stop words.
    pub fn each_token(&self, text: &str, mut see: impl FnMut(&Token<'_>)) {
        let mut tokenizer = Tokenizer::default();
        while let Some(token) = tokenizer.next(text, self) {
            if token.kind != Kind::Stop {
                see(&token);
            }
        }
    }
}

fn check_options(options: &[(String, String)]) -> Result<()> {
    for (name, value) in options {
        if !OPTIONS.contains(&name.as_str()) {
            let names = OPTIONS.join(", ");
            return Err(invalid(format!("unrecognized parameter \"{name}\""))
                .with_hint(format!("A fulltext index accepts the parameters {names}.")));
        }
        if value.len() > LIST_BYTES_MAX {
            return Err(Failure::new(
                SqlState::ProgramLimitExceeded,
                format!("parameter \"{name}\" may have at most {LIST_BYTES_MAX} bytes"),
            ));
        }
    }
    Ok(())
}

/// The boosts as integers, and the integer that stands for 1.
fn read_boosts(list: &str, columns: u32) -> Result<(Vec<u32>, u32)> {
    let tenths = list.split(',').map(|boost| {
        let tenths = boost.trim().parse::<f64>().ok()? * 10.0;
        let is_valid = BOOST_TENTHS.contains(&tenths) && (tenths - tenths.round()).abs() < 1e-9;
        is_valid.then_some(tenths.round() as u32)
    });
    let tenths = tenths.collect::<Option<Vec<u32>>>();
    let Some(tenths) = tenths.filter(|tenths| tenths.len() == columns as usize) else {
        return Err(invalid(format!("invalid boosts \"{list}\"")).with_hint(
            "Give a number from 0.1 to 100, in steps of 0.1, for each column of the index: boosts = '3, 1'.",
        ));
    };
    Ok(if tenths.iter().all(|tenths| tenths.is_multiple_of(10)) {
        (tenths.iter().map(|tenths| tenths / 10).collect(), 1)
    } else {
        (tenths, 10)
    })
}

/// Reads the tokens of one text one by one, so a long text can be indexed in steps.
#[derive(Debug, Default)]
pub struct Tokenizer {
    cursor: Cursor,
    /// Of the next token.
    position: u32,
    /// The word that was read last, and where the text has it.
    word: String,
    span: Range<usize>,
    /// Where the next n-gram of the word begins.
    gram: Option<usize>,
}

impl Tokenizer {
    /// Resets the tokenizer for a new text. Call it after the previous text has ended.
    pub fn restart(&mut self) {
        (self.cursor, self.position) = (Cursor::default(), 0);
    }

    /// The number of bytes of the text that have been read.
    pub fn at(&self) -> usize {
        self.cursor.at()
    }

    /// Returns the next token of `text`, or `None` at its end. [Stop words](Kind::Stop), such as "the", are returned too.
    #[inline]
    pub fn next(&mut self, text: &str, analyzer: &Analyzer) -> Option<Token<'_>> {
        let mut kind = Kind::Word;
        if self.gram.is_none() {
            kind = self.read_word(text, analyzer)?;
        }
        let mut token = self.word.as_str();
        if let (Some(from), Method::Grams(size)) = (self.gram, analyzer.method) {
            let rest = &self.word[from..];
            let mut ends = rest.char_indices().map(|(at, c)| at + c.len_utf8());
            self.gram = ends
                .next()
                .filter(|end| *end < rest.len())
                .map(|end| from + end);
            (token, kind) = match ends.nth(size - 2) {
                Some(end) => (&rest[..end], Kind::Gram),
                None => (rest, Kind::Suffix),
            };
        }
        self.position += 1;
        Some(Token {
            position: self.position - 1,
            text: token,
            kind,
            span: self.span.clone(),
        })
    }

    #[inline]
    fn read_word(&mut self, text: &str, analyzer: &Analyzer) -> Option<Kind> {
        self.word
            .reserve(TOKEN_BYTES_MAX.saturating_sub(self.word.len()));
        let mut kind;
        (kind, self.span) = match analyzer.method {
            Method::Keyword => self.cursor.read_all(text, &mut self.word)?,
            _ => self.cursor.read(text, &mut self.word)?,
        };
        if let (Method::Snowball(algorithm), Kind::Word) = (analyzer.method, kind)
            && language::starts_with_apostrophe(&text[self.span.end..])
        {
            kind = self.read_apostrophe(text, algorithm);
        }
        if kind != Kind::Word {
            return Some(kind);
        }
        match analyzer.method {
            Method::Snowball(Algorithm::Turkish) => self.lower_turkish(text),
            Method::Snowball(algorithm) if !self.word.is_ascii() => {
                language::respell(algorithm, &mut self.word)
            }
            _ => {}
        }
        if analyzer.folds_accents && !self.word.is_ascii() {
            self.word = words::without_accents(&self.word);
        }
        match analyzer.method {
            Method::Grams(_) => self.gram = Some(0),
            _ => words::shorten(&mut self.word),
        }
        Some(if analyzer.stop_words.contains(self.word.as_str()) {
            Kind::Stop
        } else {
            Kind::Word
        })
    }

    /// Handles a word that an apostrophe joins to the next one. An elision is replaced by the next word, and an ending is
    /// skipped. Neither takes a position. Returns the kind of the remaining word.
    fn read_apostrophe(&mut self, text: &str, algorithm: Algorithm) -> Kind {
        let (mut ahead, mut next) = (self.cursor, String::new());
        let Some((kind, span)) = ahead.read(text, &mut next) else {
            return Kind::Word;
        };
        if language::is_elision(algorithm, &self.word) {
            (self.cursor, self.word, self.span) = (ahead, next, span);
            return kind;
        }
        if kind == Kind::Word && language::is_ending(algorithm, &self.word, &next) {
            self.cursor = ahead;
        }
        Kind::Word
    }

    /// In Turkish the small letter of I is ı.
    fn lower_turkish(&mut self, text: &str) {
        let written = &text[self.span.clone()];
        if written.contains(['I', 'Ｉ']) {
            let dotless = written
                .nfc()
                .map(|c| if matches!(c, 'I' | 'Ｉ') { 'ı' } else { c });
            Cursor::default().read(&dotless.collect::<String>(), &mut self.word);
        }
    }
}

/// Assigns positions to the tokens of a document that has n columns. The columns are interleaved: token p of column c gets
/// position p · n + c. So a phrase cannot span two columns, and a position identifies its column.
#[derive(Clone, Copy, Debug)]
pub struct Positions {
    column: u32,
    columns: u32,
}

impl Positions {
    /// Starts numbering the tokens of a row, at its first indexed column. `columns` is the number of columns in the
    /// full-text index.
    pub fn new(columns: u32) -> Positions {
        Positions { column: 0, columns }
    }

    /// Converts a token's position within the current column to a position that is unique across the row's indexed columns.
    /// The columns are interleaved, so the result is `position * columns + column`.
    pub fn place(&self, position: u32) -> u32 {
        position * self.columns + self.column
    }

    pub fn next_column(&mut self) {
        self.column += 1;
    }
}

/// The highest position is that of the last byte of the longest row in the last of all columns.
const _: () = assert!(ROW_BYTES_MAX * COLUMNS_MAX <= u32::MAX as usize);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn analyzer(name: &str) -> Analyzer {
        Analyzer::named(name, 1).unwrap()
    }

    #[test]
    fn stems() {
        let english = analyzer("english");
        for (token, stem) in [
            ("debugging", "debug"),
            ("analysis", "analysi"),
            ("performance", "perform"),
            ("the", "the"),
            ("dying", "die"),
        ] {
            assert_eq!(english.stem(token), stem);
        }
        assert_eq!(analyzer("simple").stem("debugging"), "debugging");
    }

    #[test]
    fn columns_are_interleaved() {
        let mut positions = Positions::new(3);
        assert_eq!((positions.place(0), positions.place(7)), (0, 21));
        positions.next_column();
        positions.next_column();
        assert_eq!(positions.place(2), 8);
        assert_eq!(Positions::new(1).place(7), 7);
    }

    proptest! {
        #[test]
        fn a_stem_keeps_the_first_byte(token in "([a-z]|[a-zà-ÿ0-9]|ing|ed|ly|ies|ation|y){1,12}") {
            let analyzer = analyzer("english");
            let stem = analyzer.stem(&token);
            prop_assert_eq!(stem.bytes().next(), token.bytes().next());
        }
    }
}
