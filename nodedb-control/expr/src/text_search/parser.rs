//! The parser `default`: cuts a text into words, numbers, addresses, paths and markup.
//!
//! The first characters of a token select a few recognizers, which are tried in a fixed order. Each takes a byte offset
//! and returns where its match ends. A URL and a hyphenated word are followed by their parts.

use std::collections::VecDeque;

use nodedb_types::budget;
use unicode_normalization::char::is_combining_mark;

macro_rules! kinds {
    ($($kind:ident $alias:literal $description:literal,)*) => {
        /// The type of a token.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub(crate) enum Kind { $($kind,)* }

        impl Kind {
            pub(crate) const ALL: &[Kind] = &[$(Kind::$kind,)*];
        }

        /// The alias and the description of each [`Kind`], in the order of their numbers.
        pub(crate) const KINDS: &[(&str, &str)] = &[$(($alias, $description),)*];
    };
}

kinds! {
    AsciiWord "asciiword" "Word, all ASCII",
    Word "word" "Word, all letters",
    NumWord "numword" "Word, letters and digits",
    Email "email" "Email address",
    Url "url" "URL",
    Host "host" "Host",
    Scientific "sfloat" "Scientific notation",
    Version "version" "Version number",
    NumPart "hword_numpart" "Hyphenated word part, letters and digits",
    Part "hword_part" "Hyphenated word part, all letters",
    AsciiPart "hword_asciipart" "Hyphenated word part, all ASCII",
    Blank "blank" "Space symbols",
    Tag "tag" "XML tag",
    Protocol "protocol" "Protocol head",
    NumHyphenated "numhword" "Hyphenated word, letters and digits",
    AsciiHyphenated "asciihword" "Hyphenated word, all ASCII",
    Hyphenated "hword" "Hyphenated word, all letters",
    UrlPath "url_path" "URL path",
    File "file" "File or path name",
    Float "float" "Decimal notation",
    Signed "int" "Signed integer",
    Unsigned "uint" "Unsigned integer",
    Entity "entity" "XML entity",
}

/// A kind of token, and where it ends.
type Match = (Kind, usize);

fn is_letter(c: char) -> bool {
    // The C library counts the digits of other scripts as letters.
    c.is_alphabetic() || !c.is_ascii() && c.is_numeric() && regex_syntax::is_word_character(c)
}

pub(super) fn is_alphanumeric(c: char) -> bool {
    c.is_ascii_digit() || is_letter(c)
}

fn is_in_word(c: char) -> bool {
    is_alphanumeric(c) || !c.is_ascii() && is_combining_mark(c)
}

/// The one of three kinds that fits a word: only ASCII letters, any letters, with digits.
fn by_characters(word: &str, [ascii, letters, digits]: [Kind; 3]) -> Kind {
    match word {
        _ if word.bytes().any(|b| b.is_ascii_digit()) => digits,
        _ if word.is_ascii() => ascii,
        _ => letters,
    }
}

/// Splits a text into tokens for text search. A URL or a hyphenated word is returned twice: first whole, and then in parts.
/// Everything else in the text appears in exactly one token.
pub(crate) fn tokens(text: &str) -> Tokens<'_> {
    Tokens {
        text,
        at: 0,
        parts: VecDeque::new(),
        is_in_script: false,
        no_host_before: 0,
    }
}

pub(crate) struct Tokens<'a> {
    text: &'a str,
    at: usize,
    parts: VecDeque<(Kind, &'a str)>,
    /// Inside `<script>` or `<style>`, where all text is blank.
    is_in_script: bool,
    /// The end of the last run of labels that had no host name, so that it is not searched again for each label.
    no_host_before: usize,
}

impl<'a> Iterator for Tokens<'a> {
    type Item = (Kind, &'a str);

    fn next(&mut self) -> Option<(Kind, &'a str)> {
        budget::spend(8);
        if let Some(part) = self.parts.pop_front() {
            return Some(part);
        }
        let (start, first) = (self.at, self.text[self.at..].chars().next()?);
        let found = match first {
            '<' => self.tag(start).map(|end| (Kind::Tag, end)),
            _ if self.is_in_script => None,
            '0'..='9' => Some(self.after_digit(start)),
            '-' | '+' => self.signed(start),
            '&' => self.entity(start).map(|end| (Kind::Entity, end)),
            '~' | '/' | '.' => self.path(start),
            c if is_letter(c) => Some(self.after_letter(start)),
            _ => None,
        };
        let (kind, end) = found.unwrap_or_else(|| {
            let ends =
                |c| c == '<' || !self.is_in_script && ("-+&/".contains(c) || is_alphanumeric(c));
            (
                Kind::Blank,
                self.run(start + first.len_utf8(), |c| !ends(c)),
            )
        });
        self.at = end;
        let token = &self.text[start..end];
        self.queue_parts(kind, token);
        Some((kind, token))
    }
}

impl<'a> Tokens<'a> {
    /// NUL at the end.
    fn byte(&self, at: usize) -> u8 {
        self.text.as_bytes().get(at).copied().unwrap_or(0)
    }

    fn run(&self, from: usize, is_wanted: impl Fn(char) -> bool) -> usize {
        let rest = &self.text[from..];
        let length = rest.find(|c| !is_wanted(c)).unwrap_or(rest.len());
        budget::spend(1 + length);
        from + length
    }

    /// The end of one or more digits that follow `before` at `at`.
    fn digits_after(&self, before: &[u8], at: usize) -> Option<usize> {
        let is_there = before.contains(&self.byte(at)) && self.byte(at + 1).is_ascii_digit();
        is_there.then(|| self.run(at + 1, |c| c.is_ascii_digit()))
    }

    fn queue_parts(&mut self, kind: Kind, token: &'a str) {
        match kind {
            Kind::Url => {
                let (host, path) = token.split_at(token.find('/').unwrap_or_default());
                self.parts
                    .extend([(Kind::Host, host), (Kind::UrlPath, path)]);
            }
            Kind::AsciiHyphenated | Kind::Hyphenated | Kind::NumHyphenated => {
                for part in budget::ticking(token.split('-')) {
                    let kind = by_characters(part, [Kind::AsciiPart, Kind::Part, Kind::NumPart]);
                    self.parts.extend([(kind, part), (Kind::Blank, "-")]);
                }
                // A further hyphen is not the sign of a number.
                match self.text[self.at..].strip_prefix('-') {
                    Some(rest) if rest.starts_with(is_in_word) => self.at += 1,
                    _ => _ = self.parts.pop_back(),
                }
            }
            _ => {}
        }
    }

    fn after_letter(&mut self, start: usize) -> Match {
        let letters = self.run(start, |c| c.is_ascii_alphabetic());
        if letters > start && self.text[letters..].starts_with("://") {
            return (Kind::Protocol, letters + 3);
        }
        self.address(start).unwrap_or_else(|| self.word(start))
    }

    fn after_digit(&mut self, start: usize) -> Match {
        let digits = self.run(start, |c| c.is_ascii_digit());
        let found = self.exponent(digits).or_else(|| self.address(start));
        let found = found.or_else(|| self.fraction(digits));
        found.unwrap_or_else(|| match self.byte(digits) {
            _ if self.text[digits..].starts_with(is_in_word) => self.word(start),
            b'/' if let Some(path) = self.path(digits) => path,
            _ => (Kind::Unsigned, digits),
        })
    }

    fn signed(&self, start: usize) -> Option<Match> {
        let digits = self.digits_after(b"+-", start)?;
        match self.exponent(digits).or_else(|| self.fraction(digits)) {
            Some((Kind::Version, _)) => Some((Kind::Blank, start + 1)),
            found => found.or(Some((Kind::Signed, digits))),
        }
    }

    fn exponent(&self, at: usize) -> Option<Match> {
        let signed = || {
            self.digits_after(b"+-", at + 1)
                .filter(|_| b"eE".contains(&self.byte(at)))
        };
        let end = self.digits_after(b"eE", at).or_else(signed)?;
        Some((Kind::Scientific, end))
    }

    /// The rest of a decimal number or of a version.
    fn fraction(&self, at: usize) -> Option<Match> {
        let end = self.digits_after(b".", at)?;
        let further = std::iter::successors(self.digits_after(b".", end), |at| {
            self.digits_after(b".", *at)
        });
        let version = further.last().map(|end| (Kind::Version, end));
        version
            .or_else(|| self.exponent(end))
            .or(Some((Kind::Float, end)))
    }

    /// Letters and digits, and what they can be the beginning of.
    fn word(&self, start: usize) -> Match {
        let end = self.run(start, is_in_word);
        let kind = by_characters(
            &self.text[start..end],
            [Kind::AsciiWord, Kind::Word, Kind::NumWord],
        );
        let longer = match self.byte(end) {
            b'-' => self.hyphenated(start, end),
            _ if kind == Kind::Word => None,
            b'@' => self.email(end),
            b'/' => self.path(end),
            b'.' if is_in_name(self.byte(end + 1)) => Some(self.path_from(end + 1)),
            _ => None,
        };
        longer.unwrap_or((kind, end))
    }

    fn hyphenated(&self, start: usize, first_end: usize) -> Option<Match> {
        let part = |at: &usize| {
            let rest = self.text[*at..].strip_prefix('-')?;
            let end = self.run(at + 1, is_in_word);
            let has_letter = !self.text[at + 1..end].bytes().all(|b| b.is_ascii_digit());
            (has_letter && rest.starts_with(is_alphanumeric)).then_some(end)
        };
        let end = std::iter::successors(part(&first_end), part).last()?;
        let kinds = [Kind::AsciiHyphenated, Kind::Hyphenated, Kind::NumHyphenated];
        Some((by_characters(&self.text[start..end], kinds), end))
    }

    /// Where labels that are joined by `.`, `-` and `_` end, and where the last one ends that can be a top-level domain.
    fn labels(&self, start: usize) -> (usize, Option<usize>) {
        let (mut at, mut domain) = (start, None);
        loop {
            let end = self.run(at, |c| c.is_ascii_alphanumeric());
            let is_letters = self.text[at..end].bytes().all(|b| b.is_ascii_alphabetic());
            if at > start && self.byte(at - 1) == b'.' && end - at > 1 && is_letters {
                domain = Some(end);
            }
            if end == at
                || !b".-_".contains(&self.byte(end))
                || !self.byte(end + 1).is_ascii_alphanumeric()
            {
                return (end, domain);
            }
            at = end + 1;
        }
    }

    fn with_port(&self, domain: usize) -> usize {
        self.digits_after(b":", domain).unwrap_or(domain)
    }

    /// The rest of an address from its `@`. Of two such signs the second one counts.
    fn email(&self, at: usize) -> Option<Match> {
        let host = |at: usize| (self.byte(at) == b'@').then(|| self.labels(at + 1));
        let (end, domain) = host(at)?;
        let has_another = host(end).is_some_and(|(_, domain)| domain.is_some());
        domain
            .filter(|_| !has_another)
            .map(|end| (Kind::Email, self.with_port(end)))
    }

    /// An email address, a URL or a host name.
    fn address(&mut self, start: usize) -> Option<Match> {
        if start < self.no_host_before || !self.byte(start).is_ascii_alphanumeric() {
            return None;
        }
        let (end, domain) = self.labels(start);
        let found = self.email(end).or_else(|| {
            let host = self.with_port(domain?);
            let is_in_url = |c: char| c.is_ascii_graphic() && !"\"<>\\^`{|}".contains(c);
            let url = (self.byte(host) == b'/').then(|| self.run(host, is_in_url));
            let url = url
                .filter(|end| *end > host + 1)
                .map(|end| (Kind::Url, end));
            url.or(Some((Kind::Host, host)))
        });
        if found.is_none() {
            self.no_host_before = end;
        }
        found
    }

    /// Follows slashes, dots and tildes from `at`. Returns where a name begins behind them, or else where the last
    /// `..` ends.
    fn separators(&self, mut at: usize) -> Result<usize, Option<usize>> {
        let mut parent = None;
        loop {
            budget::tick();
            let has_slash = self.byte(at) == b'/';
            let start = at + usize::from(has_slash);
            at = match self.text.as_bytes()[start..] {
                [first, ..] if is_in_name(first) && has_slash => return Ok(start),
                [b'~', next, ..] if is_in_name(next) => return Ok(start + 1),
                [b'.', next, ..] if is_in_name(next) && has_slash => return Ok(start + 1),
                [b'~' | b'.', b'/', ..] => start + 1,
                [b'.', b'.', b'/', ..] => *parent.insert(start + 2),
                [b'.', b'.'] | [b'.', b'.', b' ' | b'\t'..=b'\r', ..] => {
                    return Err(Some(start + 2));
                }
                _ => return Err(parent),
            };
        }
    }

    fn path(&self, at: usize) -> Option<Match> {
        match self.separators(at) {
            Ok(name) => Some(self.path_from(name)),
            Err(end) => end.map(|end| (Kind::File, end)),
        }
    }

    /// The rest of a path from the beginning of a name.
    fn path_from(&self, mut name: usize) -> Match {
        loop {
            let end = self.run(name, |c| c == '-' || c.is_ascii() && is_in_name(c as u8));
            let next = match self.byte(end) {
                b'.' if is_in_name(self.byte(end + 1)) => Ok(end + 1),
                b'/' => self.separators(end),
                _ => Err(None),
            };
            match next {
                Ok(next) => name = next,
                Err(further) => return (Kind::File, further.unwrap_or(end)),
            }
        }
    }

    fn xml_name(&self, at: usize) -> Option<usize> {
        let begins = self.byte(at).is_ascii_alphabetic() || b":_".contains(&self.byte(at));
        begins.then(|| self.run(at, |c| is_alphanumeric(c) || ":_.-".contains(c)))
    }

    fn entity(&self, start: usize) -> Option<usize> {
        let end = match self.text.as_bytes()[start + 1..] {
            [b'#', b'x' | b'X', digit, ..] if digit.is_ascii_hexdigit() => {
                self.run(start + 3, |c| c.is_ascii_hexdigit())
            }
            [b'#', ..] => self.digits_after(b"#", start + 1)?,
            _ => self.xml_name(start + 1)?,
        };
        (self.byte(end) == b';').then_some(end + 1)
    }

    fn tag(&mut self, start: usize) -> Option<usize> {
        let is_closing = match self.text.as_bytes()[start + 1..] {
            [b'!', b'-', b'-', ..] => {
                budget::scan(self.text.len() - start);
                return Some(start + 7 + self.text[start + 4..].find("-->")?);
            }
            [b'!', b'D' | b'd', ..] | [b'?', b'x', ..] => return self.attributes(start + 3),
            [first, ..] => first == b'/',
            [] => return None,
        };
        let name = start + 1 + usize::from(is_closing);
        let end = self.xml_name(name)?;
        if self.text[end..].starts_with("/>") {
            return Some(end + 2);
        }
        if !self.text[end..].starts_with(|c: char| c == '>' || c.is_whitespace()) {
            return None;
        }
        if ["script", "style"]
            .iter()
            .any(|own| own.eq_ignore_ascii_case(&self.text[name..end]))
        {
            self.is_in_script = !is_closing;
        }
        self.attributes(end)
    }

    /// The rest of a tag.
    fn attributes(&self, from: usize) -> Option<usize> {
        let (mut rest, mut quote) = (budget::ticking(self.text[from..].char_indices()), None);
        loop {
            match (rest.next()?, quote) {
                ((_, '\\'), Some(_)) => _ = rest.next(),
                ((_, c), Some(open)) => quote = quote.filter(|_| c != open),
                ((at, '>'), None) => return Some(from + at + 1),
                ((_, c @ ('"' | '\'')), None) => quote = Some(c),
                ((_, c), None)
                    if c.is_ascii_alphanumeric()
                        || c.is_whitespace()
                        || "=-_#/:.&?%~".contains(c) => {}
                _ => return None,
            }
        }
    }
}

/// Whether the name of a file can begin with it.
fn is_in_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}
