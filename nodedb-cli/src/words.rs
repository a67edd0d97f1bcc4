//! Reads the clauses of a statement from its tokens, for tools that need its outline but not a syntax tree.

use std::collections::BTreeSet;

use nodedb_types::quote::quoted;

use crate::split::{self, Kind, Token};

/// A cursor over the tokens of SQL text. A *phrase* is a list of tokens, separated by spaces.
pub struct Words<'t> {
    text: &'t str,
    tokens: Vec<Token<'t>>,
    at: usize,
    ignores_case: bool,
}

impl<'t> Words<'t> {
    /// Reads text that the server or a dump has printed. Its keywords are in upper case, so a name is never taken for one.
    pub fn printed(text: &'t str) -> Words<'t> {
        Words {
            text,
            tokens: split::words(text).collect(),
            at: 0,
            ignores_case: false,
        }
    }

    /// Reads text that a user has written, with keywords in any case.
    pub fn written(text: &'t str) -> Words<'t> {
        Words {
            ignores_case: true,
            ..Words::printed(text)
        }
    }

    pub fn is_over(&self) -> bool {
        self.at == self.tokens.len()
    }

    /// Whether this phrase comes next.
    pub fn sees(&self, phrase: &str) -> bool {
        phrase.split(' ').zip(self.at..).all(|(word, at)| {
            let token = self.tokens.get(at);
            token.is_some_and(|own| own.text == word || self.ignores_case && own.is(word))
        })
    }

    pub fn sees_any(&self, phrases: &[&str]) -> bool {
        phrases.iter().any(|phrase| self.sees(phrase))
    }

    /// Consumes a phrase if it comes next.
    pub fn eat(&mut self, phrase: &str) -> bool {
        let is_next = self.sees(phrase);
        if is_next {
            self.at += phrase.split(' ').count();
        }
        is_next
    }

    /// Consumes and returns the first of these phrases that comes next.
    pub fn one_of(&mut self, phrases: &[&'static str]) -> Option<&'static str> {
        phrases.iter().copied().find(|phrase| self.eat(phrase))
    }

    /// Consumes a name, which may be qualified. Equal names are returned with equal quotes.
    pub fn name(&mut self) -> Option<String> {
        let mut parts = Vec::new();
        loop {
            parts.push(quoted(&identifier(self.tokens.get(self.at)?)?));
            self.at += 1;
            if !self.eat(".") {
                return Some(parts.join("."));
            }
        }
    }

    /// Consumes a pair of parentheses, and returns the text between them.
    pub fn group(&mut self) -> Option<&'t str> {
        self.eat("(").then(|| self.through(")"))?
    }

    /// Consumes and returns the text before the first of these phrases that is outside of brackets, or else all the text.
    pub fn until(&mut self, phrases: &[&str]) -> &'t str {
        let (first, mut depth) = (self.at, 0_usize);
        while !self.is_over() && (depth > 0 || !self.sees_any(phrases)) {
            match self.tokens[self.at].text {
                "(" | "[" | "{" => depth += 1,
                ")" | "]" | "}" => depth = depth.saturating_sub(1),
                _ => {}
            }
            self.at += 1;
        }
        self.since(first)
    }

    /// Like [`Words::until`], but also consumes the phrase. Returns `None` if it is missing.
    pub fn through(&mut self, phrase: &str) -> Option<&'t str> {
        let text = self.until(&[phrase]);
        self.eat(phrase).then_some(text)
    }

    /// Consumes and returns all the remaining text.
    pub fn rest(&mut self) -> &'t str {
        self.until(&[])
    }

    fn since(&self, first: usize) -> &'t str {
        if first < self.at {
            &self.text[self.tokens[first].start..self.tokens[self.at - 1].end()]
        } else {
            ""
        }
    }
}

fn identifier(token: &Token<'_>) -> Option<String> {
    match token.kind {
        Kind::Word => Some(token.text.to_ascii_lowercase()),
        Kind::QuotedName if !token.is_open => {
            Some(token.text[1..token.text.len() - 1].replace("\"\"", "\""))
        }
        _ => None,
    }
}

/// Splits a text at the commas outside of brackets.
pub fn list(text: &str) -> Vec<&str> {
    let (mut words, mut items) = (Words::printed(text), Vec::new());
    while !words.is_over() {
        items.push(words.until(&[","]));
        words.eat(",");
    }
    items
}

/// All names and keywords of a text, without their quotes.
pub fn identifiers(text: &str) -> BTreeSet<String> {
    split::words(text)
        .filter_map(|token| identifier(&token))
        .collect()
}

/// The last part of a qualified name, without its quotes. The arguments of a routine may follow the name.
pub fn bare(name: &str) -> String {
    let tokens = split::words(name).take_while(|token| !token.is("("));
    tokens
        .filter_map(|token| identifier(&token))
        .last()
        .unwrap_or_default()
}

/// A qualified name without its last part.
pub fn qualifier(name: &str) -> &str {
    let dot = split::words(name).filter(|token| token.is(".")).last();
    dot.map_or("", |dot| &name[..dot.start])
}
