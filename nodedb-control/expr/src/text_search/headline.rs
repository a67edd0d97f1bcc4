//! `ts_headline`: the parts of a text that match a query best, with the matching words marked.
//!
//! A *cover* is a run of tokens that satisfies the query. Each cover is stretched or cut to the wanted number of
//! words, and should not end with a short word or with punctuation. The excerpts with the most matches are shown.

use std::cmp::Reverse;

use nodedb_types::datatype::table::tsquery::{Node, Term};
use nodedb_types::limits::LEXEME_POSITION_MAX;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget, text};

use super::configuration::Configuration;
use super::dictionary::Lexer;
use super::matching::Hits;
use super::parser::{Kind, tokens};
use crate::size::check_length;

/// Longest marker or delimiter, bytes: PostgreSQL's figure.
const MARKER_BYTES_MAX: usize = i16::MAX as usize;

pub struct Options {
    max_words: i64,
    min_words: i64,
    /// Words of at most so many bytes do not end an excerpt.
    short_word: i64,
    max_fragments: i64,
    shows_all: bool,
    start: String,
    stop: String,
    delimiter: String,
}

/// Reads `name = value` pairs. Commas or blanks separate them, and a value can have quotes.
fn pairs(text: &str) -> Option<Vec<(&str, String)>> {
    let is_separator = |c: char| c == ',' || c.is_whitespace();
    let (mut all, mut rest) = (Vec::new(), text.trim_start_matches(is_separator));
    while !rest.is_empty() {
        let (name, behind) = rest.split_once('=')?;
        let mut chars = behind.trim_start().chars();
        let (first, mut value) = (chars.next()?, String::new());
        if let '"' | '\'' = first {
            loop {
                budget::tick();
                match chars.next()? {
                    c if c != first => value.push(c),
                    _ if chars.as_str().starts_with(first) => value.extend(chars.next()),
                    _ => break,
                }
            }
        } else {
            value.push(first);
            value.extend(chars.by_ref().take_while(|c| !is_separator(*c)));
        }
        all.push((name.trim_end().trim_matches('"'), value));
        rest = chars.as_str().trim_start_matches(is_separator);
    }
    Some(all)
}

impl Options {
    /// Parses the options of `ts_headline`. Fails with 42601 for bad syntax, and with 22023 for an unknown option or a bad
    /// value.
    pub fn parse(text: &str) -> Result<Options> {
        let invalid = |message: &str| Err(Failure::new(SqlState::InvalidParameterValue, message));
        let mut own = Options {
            max_words: 35,
            min_words: 15,
            short_word: 3,
            max_fragments: 0,
            shows_all: false,
            start: "<b>".to_owned(),
            stop: "</b>".to_owned(),
            delimiter: " ... ".to_owned(),
        };
        let malformed = || {
            Failure::new(
                SqlState::SyntaxError,
                format!("invalid parameter list format: \"{text}\""),
            )
        };
        for (name, value) in pairs(text).ok_or_else(malformed)? {
            let number = || match text::parse(&value, &DataType::Int4)? {
                Value::Int4(number) => Ok(i64::from(number)),
                _ => Err(malformed()),
            };
            match &*name.to_ascii_lowercase() {
                _ if value.len() > MARKER_BYTES_MAX => {
                    return invalid(&format!("value for \"{name}\" is too long"));
                }
                "maxwords" => own.max_words = number()?,
                "minwords" => own.min_words = number()?,
                "shortword" => own.short_word = number()?,
                "maxfragments" => own.max_fragments = number()?,
                "startsel" => own.start = value,
                "stopsel" => own.stop = value,
                "fragmentdelimiter" => own.delimiter = value,
                "highlightall" => {
                    own.shows_all =
                        ["1", "on", "true", "t", "y", "yes"].contains(&&*value.to_lowercase())
                }
                _ => return invalid(&format!("unrecognized headline parameter: \"{name}\"")),
            }
        }
        match own {
            _ if own.shows_all => Ok(own),
            _ if own.min_words >= own.max_words => invalid("MinWords should be less than MaxWords"),
            _ if own.min_words <= 0 => invalid("MinWords should be positive"),
            _ if own.short_word < 0 => invalid("ShortWord should be >= 0"),
            _ if own.max_fragments < 0 => invalid("MaxFragments should be >= 0"),
            _ => Ok(own),
        }
    }
}

#[derive(Clone, Copy)]
struct Token<'a> {
    kind: Kind,
    text: &'a str,
    is_match: bool,
    /// A word that matches several terms is there once for each. Only the first is shown.
    is_copy: bool,
    is_shown: bool,
}

impl Token<'_> {
    /// Its parts follow it.
    fn is_compound(self) -> bool {
        matches!(
            self.kind,
            Kind::Url | Kind::AsciiHyphenated | Kind::Hyphenated | Kind::NumHyphenated
        )
    }

    fn words(self) -> i64 {
        i64::from(!self.is_compound() && !matches!(self.kind, Kind::Blank | Kind::Tag))
    }
}

/// The tokens from `first` to `last`, and how many words and matches they count as.
#[derive(Clone, Copy)]
struct Excerpt {
    first: usize,
    last: usize,
    words: i64,
    matches: i64,
}

struct Text<'a> {
    tokens: Vec<Token<'a>>,
    options: &'a Options,
}

/// Computes `ts_headline` for one text. An empty query matches nothing.
pub(crate) fn headline(
    configuration: Configuration<'_>,
    text: &str,
    query: Option<&Node>,
    options: &Options,
) -> Result<String> {
    let terms: Vec<&Term> = query.iter().flat_map(|query| query.terms()).collect();
    let (mut lexer, mut hits) = (Lexer::new(configuration), query.map(Hits::new));
    let (mut all, mut marked) = (Vec::new(), Vec::new());
    for (kind, text) in tokens(text) {
        let mut token = Token {
            kind,
            text,
            is_match: false,
            is_copy: false,
            is_shown: false,
        };
        if let (Some((word, at)), Some(hits)) = (lexer.read((kind, text)), &mut hits) {
            for term in budget::ticking(&terms).filter(|term| term.matches(&word)) {
                hits.add(term, all.len(), at.min(LEXEME_POSITION_MAX.into()));
                marked.push(all.len());
                (token.is_copy, token.is_match) = (token.is_match, true);
                all.push(token);
            }
        }
        all.extend((!token.is_match).then_some(token));
    }
    let longest = (options.max_words * 10)
        .max(100)
        .saturating_mul(options.max_fragments.max(1));
    let covers = marked.iter().enumerate().filter_map(|(at, first)| {
        let mut ends = marked[at..]
            .iter()
            .take_while(|last| ((*last - first) as i64) < longest);
        Some((
            *first,
            *ends.find(|last| hits.as_ref().is_some_and(|hits| hits.cover(*first, **last)))?,
        ))
    });
    let mut text = Text {
        tokens: all,
        options,
    };
    match options.max_fragments {
        0 if options.shows_all => text
            .tokens
            .iter_mut()
            .for_each(|token| token.is_shown = true),
        0 => text.show_best(covers),
        _ => text.show_fragments(covers),
    }
    text.write()
}

impl Text<'_> {
    fn is_new_match(&self, at: usize) -> bool {
        self.tokens[at].is_match && !self.tokens[at].is_copy
    }

    fn is_good_end(&self, at: usize) -> bool {
        use Kind::{Entity, Float, Protocol, Scientific, Signed, Unsigned, Version};
        let token = self.tokens[at];
        let is_sign = matches!(
            token.kind,
            Scientific | Version | Float | Signed | Unsigned | Protocol | Entity
        );
        self.is_new_match(at)
            || token.words() == 1 && !is_sign && token.text.len() as i64 > self.options.short_word
    }

    /// Adds the token at `at` to the counts of an excerpt (1), or takes it out (-1).
    fn count(&self, excerpt: &mut Excerpt, at: usize, sign: i64) {
        budget::tick();
        excerpt.words += sign * self.tokens[at].words();
        excerpt.matches += sign * i64::from(self.is_new_match(at));
    }

    /// The tokens from `first` on, up to `last` or up to so many words. It has at least one.
    fn take(&self, first: usize, last: usize, words: i64) -> Excerpt {
        let mut excerpt = Excerpt {
            first,
            last: first,
            words: 0,
            matches: 0,
        };
        self.count(&mut excerpt, first, 1);
        while excerpt.last < last && excerpt.words < words {
            excerpt.last += 1;
            let at = excerpt.last;
            self.count(&mut excerpt, at, 1);
        }
        excerpt
    }

    fn show(&mut self, excerpt: Excerpt) {
        self.tokens[excerpt.first..=excerpt.last]
            .iter_mut()
            .for_each(|token| token.is_shown = !token.is_copy);
    }

    fn show_beginning(&mut self) {
        if let Some(last) = self.tokens.len().checked_sub(1) {
            self.show(self.take(0, last, self.options.min_words));
        }
    }

    /// A cover with the words behind it, and those before it at the end of the text.
    fn around(&self, (first, last): (usize, usize)) -> Excerpt {
        let Options {
            min_words,
            max_words,
            ..
        } = *self.options;
        let mut excerpt = self.take(first, last, max_words);
        if excerpt.words >= max_words {
            let mut at = last.min(excerpt.last + 1);
            while excerpt.words > min_words && at > first && !self.is_good_end(at) {
                self.count(&mut excerpt, at, -1);
                at -= 1;
                excerpt.last = at;
            }
            return excerpt;
        }
        let is_done = |words: i64, end: usize| {
            words >= max_words || words >= min_words && self.is_good_end(end)
        };
        while !is_done(excerpt.words, excerpt.last) && excerpt.last + 1 < self.tokens.len() {
            excerpt.last += 1;
            let at = excerpt.last;
            self.count(&mut excerpt, at, 1);
        }
        let is_short = excerpt.words < min_words;
        while is_short && excerpt.first > 0 && !is_done(excerpt.words, excerpt.first) {
            excerpt.first -= 1;
            let at = excerpt.first;
            self.count(&mut excerpt, at, 1);
        }
        excerpt
    }

    fn show_best(&mut self, covers: impl Iterator<Item = (usize, usize)>) {
        let excerpts = covers.map(|cover| (self.around(cover), cover.1));
        let best = excerpts.min_by_key(|(own, end)| {
            Reverse((own.last >= *end, own.matches, self.is_good_end(own.last)))
        });
        match best {
            Some((excerpt, _)) => self.show(excerpt),
            None => self.show_beginning(),
        }
    }

    /// Cuts a cover into pieces that begin and end with a match.
    fn add_pieces(&self, (mut first, last): (usize, usize), pieces: &mut Vec<Excerpt>) {
        while first <= last {
            first = (first..last)
                .find(|at| self.is_new_match(*at))
                .unwrap_or(last);
            let mut piece = self.take(first, last, self.options.max_words);
            piece.last = last.min(piece.last + 1);
            if piece.last < last {
                while piece.last > first && !self.is_new_match(piece.last) {
                    piece.words -= self.tokens[piece.last].words();
                    piece.last -= 1;
                }
            }
            first = piece.last + 1;
            pieces.push(piece);
        }
    }

    /// Adds words on both sides, up to what is shown already.
    fn stretch(&self, piece: Excerpt) -> Excerpt {
        let (mut own, max_words) = (piece, self.options.max_words);
        let half = piece.words + (max_words - piece.words) / 2;
        while own.words < half && own.first > 0 && !self.tokens[own.first - 1].is_shown {
            own.first -= 1;
            own.words += self.tokens[own.first].words();
        }
        while own.first < piece.first && !self.is_good_end(own.first) {
            own.words -= self.tokens[own.first].words();
            own.first += 1;
        }
        while own.words < max_words
            && self
                .tokens
                .get(own.last + 1)
                .is_some_and(|next| !next.is_shown)
        {
            own.last += 1;
            own.words += self.tokens[own.last].words();
        }
        while own.last > piece.last && !self.is_good_end(own.last) {
            own.last -= 1;
        }
        own
    }

    fn show_fragments(&mut self, covers: impl Iterator<Item = (usize, usize)>) {
        let mut pieces = Vec::new();
        covers.for_each(|cover| self.add_pieces(cover, &mut pieces));
        if pieces.is_empty() {
            self.show_beginning();
        }
        for _ in 0..self.options.max_fragments {
            budget::spend(pieces.len());
            let Some(best) = pieces
                .iter()
                .min_by_key(|piece| (Reverse(piece.matches), piece.words))
            else {
                break;
            };
            let shown = self.stretch(*best);
            self.show(shown);
            pieces.retain(|piece| piece.last < shown.first || piece.first > shown.last);
        }
    }

    fn write(&self) -> Result<String> {
        let Options {
            start,
            stop,
            delimiter,
            shows_all,
            ..
        } = self.options;
        let (mut out, mut has_begun, mut has_gap) = (String::new(), false, false);
        for token in budget::ticking(&self.tokens).filter(|token| !token.is_copy) {
            if !token.is_shown {
                has_gap = has_begun;
                continue;
            }
            if std::mem::take(&mut has_gap) {
                out.push_str(delimiter);
            }
            has_begun = true;
            match token.kind {
                Kind::Tag if !shows_all => out.push(' '),
                _ if token.is_compound() => {}
                _ if token.is_match => out.extend([start, token.text, stop]),
                _ => out.push_str(token.text),
            }
            check_length(out.len())?;
        }
        Ok(out)
    }
}
