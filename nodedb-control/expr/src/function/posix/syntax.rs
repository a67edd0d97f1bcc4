//! Parses PostgreSQL's advanced regular expressions into a tree, and prints the tree in the syntax of
//! the `regex` crate.
//!
//! A pattern of the basic or the extended dialect is translated first ([`super::dialect`]).

use std::fmt::Write;

use nodedb_types::budget;
use nodedb_types::{Failure, Result, SqlState};

use super::dialect::{self, Dialect};
use crate::case::{Case, Language};

/// Largest count of a bound such as `{2,5}`: PostgreSQL's figure.
const COUNT_MAX: u32 = 255;
/// Deepest nesting of parentheses: the parser and the automaton's builder recurse.
const DEPTH_MAX: usize = 60;
/// Most atoms of a pattern: the `regex` crate compiles no more within its size limit.
const ATOMS_MAX: usize = 100_000;
/// Most lookaround constraints: each has an automaton, and a flag for each byte of the text.
const LOOKS_MAX: usize = 64;

/// No later character has another case.
const LAST_CASED: char = '\u{1E943}';

/// The binder puts one of these before a pattern whose collation has other letters than the default. Each ends with a
/// Unicode noncharacter, because the literal pattern of the flag `q` can begin with any ordinary text.
const DIRECTORS: [(&str, Case); 3] = [
    ("***\u{FDD0}", Case::Ascii),
    ("***\u{FDD1}", Case::SimpleTurkic),
    ("***\u{FDD2}", Case::Full(Language::Other)),
];

pub fn director(case: Case) -> &'static str {
    let is_its = |own: Case| own == case || matches!((own, case), (Case::Full(_), Case::Full(_)));
    let found = DIRECTORS.iter().find(|(_, own)| is_its(*own));
    found.map_or("", |(text, _)| text)
}

/// Splits a pattern into the letters that its [`director`] names, and the rest.
pub fn without_director(pattern: &str) -> Option<(Case, &str)> {
    let mut all = DIRECTORS.iter();
    all.find_map(|(text, case)| Some((*case, pattern.strip_prefix(text)?)))
}

/// The options of a regular expression, set by a function's flags or by flags at the start of the pattern.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Options {
    pub ignores_case: bool,
    /// `.` and `[^…]` do not match a newline.
    stops_at_newline: bool,
    /// `^` and `$` match at every line.
    anchors_at_newline: bool,
    /// White space and comments are ignored.
    is_expanded: bool,
    /// No character is special.
    is_literal: bool,
    dialect: Dialect,
    case: Case,
}

impl Options {
    pub(crate) fn ignoring_ascii_case() -> Options {
        Options {
            case: Case::Ascii,
            ..Options::with_case(true)
        }
    }

    pub(crate) fn with_case(ignores_case: bool) -> Options {
        Options {
            ignores_case,
            ..Options::default()
        }
    }

    /// Sets the option for one flag letter of a regular expression, such as `i` to ignore case. Returns false for an
    /// unknown letter.
    pub fn set(&mut self, flag: char) -> bool {
        match flag {
            'i' | 'c' => self.ignores_case = flag == 'i',
            'x' | 't' => self.is_expanded = flag == 'x',
            'q' => self.is_literal = true,
            's' | 'n' | 'm' | 'p' | 'w' => {
                self.stops_at_newline = matches!(flag, 'n' | 'm' | 'p');
                self.anchors_at_newline = matches!(flag, 'n' | 'm' | 'w');
            }
            'b' => self.dialect = Dialect::Basic,
            'e' => self.dialect = Dialect::Extended,
            _ => return false,
        }
        true
    }
}

/// A zero-width assertion about a position in the text, such as the start of a line.
#[derive(Clone, Copy)]
pub(super) enum Assertion {
    TextStart,
    TextEnd,
    LineStart,
    LineEnd,
    Word { edge: WordEdge, is_ascii: bool },
}

#[derive(Clone, Copy)]
pub(super) enum WordEdge {
    Start,
    End,
    Either,
    Neither,
}

/// Which of several possible matches is taken.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Preference {
    Longest,
    Shortest,
}

pub(super) enum Node {
    Char(char),
    /// Matches one character of a character class. The class is written in the syntax of the `regex` crate.
    Class(String),
    Assertion(Assertion),
    /// A lookahead or lookbehind. It tests whether a pattern matches directly after or directly before the current
    /// position.
    Look {
        tree: Box<Tree>,
        is_ahead: bool,
        is_negated: bool,
    },
    /// A back reference, which matches the text that the group with this number has captured.
    Reference(usize),
    /// A capturing group with its number, counted from 1.
    Capture(usize, Box<Node>),
    Sequence(Vec<Node>),
    Alternatives(Vec<Node>),
    Repeat {
        body: Box<Node>,
        min: u32,
        max: Option<u32>,
        /// Whether the repetition prefers the longest or the shortest match. `None` for `{n}`, which keeps the preference
        /// of its body.
        preference: Option<Preference>,
    },
}

/// A parsed pattern.
pub(super) struct Tree {
    pub root: Node,
    pub groups: usize,
    /// The numbers of the capture groups that back references refer to.
    pub referenced: Vec<usize>,
    /// Whether the `regex` crate supports all constructs of the pattern.
    pub is_regular: bool,
    /// Set if back references ignore case. The other nodes have both cases of their letters.
    pub ignored_case: Option<Case>,
}

impl Node {
    /// Appends a pattern of the `regex` crate that matches the same strings. Its groups capture only if `captures` is set.
    pub(super) fn print(&self, captures: bool, out: &mut String) {
        match self {
            Node::Char(c) => push_char(*c, out),
            Node::Class(class) => out.push_str(class),
            Node::Assertion(Assertion::TextStart) => out.push_str(r"\A"),
            Node::Assertion(Assertion::TextEnd) => out.push_str(r"\z"),
            Node::Assertion(Assertion::LineStart) => out.push_str("(?m:^)"),
            Node::Assertion(Assertion::LineEnd) => out.push_str("(?m:$)"),
            Node::Assertion(Assertion::Word { edge, is_ascii }) => {
                let test = match edge {
                    WordEdge::Start => r"\b{start}",
                    WordEdge::End => r"\b{end}",
                    WordEdge::Either => r"\b",
                    WordEdge::Neither => r"\B",
                };
                out.extend([if *is_ascii { "(?-u:" } else { "(?:" }, test, ")"]);
            }
            Node::Look { .. } | Node::Reference(_) => {
                unreachable!("only a regular pattern is printed")
            }
            Node::Capture(_, inner) if captures => {
                out.push('(');
                inner.print(captures, out);
                out.push(')');
            }
            Node::Capture(_, inner) => inner.print(captures, out),
            Node::Sequence(items) => items.iter().for_each(|item| item.print(captures, out)),
            Node::Alternatives(branches) => {
                for (at, branch) in branches.iter().enumerate() {
                    out.push_str(if at == 0 { "(?:" } else { "|" });
                    branch.print(captures, out);
                }
                out.push(')');
            }
            Node::Repeat {
                body,
                min,
                max,
                preference,
            } => {
                out.push_str("(?:");
                body.print(captures, out);
                let max = max.map(|max| max.to_string()).unwrap_or_default();
                write!(out, "){{{min},{max}}}").expect("writing to a string does not fail");
                // The same strings match, but the search ends sooner.
                if *preference == Some(Preference::Shortest) {
                    out.push('?');
                }
            }
        }
    }
}

fn push_char(c: char, out: &mut String) {
    regex_syntax::escape_into(c.encode_utf8(&mut [0; 4]), out);
}

fn invalid(reason: &str) -> Failure {
    Failure::new(
        SqlState::InvalidRegularExpression,
        format!("invalid regular expression: {reason}"),
    )
}

fn bad_escape() -> Failure {
    invalid("invalid escape \\ sequence")
}

fn open_bracket() -> Failure {
    invalid("brackets [] not balanced")
}

pub(super) fn too_big() -> Failure {
    Failure::new(
        SqlState::ProgramLimitExceeded,
        "the regular expression is too big",
    )
}

/// The members of `[:name:]`, as they are written inside a class of the `regex` crate.
fn named_class(name: &str) -> Option<&'static str> {
    Some(match name {
        "alpha" => r"\p{Alphabetic}",
        "alnum" => r"\p{Alphabetic}\p{Nd}",
        "word" => r"\p{Alphabetic}\p{Nd}_",
        "digit" => "0-9",
        "xdigit" => "0-9A-Fa-f",
        "upper" => r"\p{Uppercase}",
        "lower" => r"\p{Lowercase}",
        // The C library does not count no-break spaces as white space.
        "space" => r"[\s--[\x85\xA0\u2007\u202F]]",
        "blank" => r" \t",
        "cntrl" => r"\p{Cc}",
        "punct" => r"\p{P}\p{S}",
        "graph" => r"[^\s\p{Cc}\p{Cn}]",
        "print" => r"[^\p{Cc}\p{Cn}]",
        "ascii" => r"\x00-\x7F",
        _ => return None,
    })
}

/// Parses a regular expression. Fails with 2201B if it is invalid, and with 54000 if it is too big.
pub(super) fn parse(pattern: &str, options: Options) -> Result<Tree> {
    let translated;
    let (case, pattern) = without_director(pattern).unwrap_or((options.case, pattern));
    let options = Options { case, ..options };
    let mut parser = Parser {
        rest: pattern,
        options,
        groups: 0,
        atoms: 0,
        closed: Vec::new(),
        referenced: Vec::new(),
        looks: 0,
        is_in_look: false,
    };
    parser.prefixes()?;
    let root = if parser.options.is_literal {
        if parser.rest.len() > ATOMS_MAX {
            return Err(too_big());
        }
        Node::Sequence(parser.rest.chars().map(|c| parser.letter(c)).collect())
    } else {
        if parser.options.dialect != Dialect::Advanced {
            translated = dialect::translate(parser.rest, parser.options.dialect);
            parser.rest = &translated;
        }
        parser.alternatives(0)?
    };
    Ok(Tree {
        root,
        groups: parser.groups,
        is_regular: parser.looks == 0 && parser.referenced.is_empty(),
        referenced: parser.referenced,
        ignored_case: parser.options.ignores_case.then_some(case),
    })
}

struct Parser<'p> {
    rest: &'p str,
    options: Options,
    groups: usize,
    atoms: usize,
    /// The groups that have ended, and those of them that back references name.
    closed: Vec<usize>,
    referenced: Vec<usize>,
    /// Lookaround constraints so far. Parentheses within one do not capture.
    looks: usize,
    is_in_look: bool,
}

impl Parser<'_> {
    fn take(&mut self, prefix: &str) -> bool {
        budget::tick();
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn next_char(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let c = chars.next();
        self.rest = chars.as_str();
        c
    }

    /// The characters that `c` matches, if case is ignored and `c` has another one.
    fn cases(&self, c: char) -> Option<[char; 2]> {
        let case = self.options.case;
        let both = self
            .options
            .ignores_case
            .then(|| [case.lower_char(c), case.upper_char(c)]);
        both.filter(|both| *both != [c; 2])
    }

    fn letter(&self, c: char) -> Node {
        match self.cases(c) {
            Some([lower, upper]) => Node::Class(String::from_iter(['[', lower, upper, ']'])),
            None => Node::Char(c),
        }
    }

    fn word_edge(&self, edge: WordEdge) -> Node {
        let is_ascii = self.options.case == Case::Ascii;
        Node::Assertion(Assertion::Word { edge, is_ascii })
    }

    /// The class `[:name:]` among the letters of the collation.
    fn class(&self, name: &str, is_negated: bool) -> Option<Node> {
        let members = match (name, self.options.case) {
            ("upper" | "lower", _) if self.options.ignores_case => named_class("alpha")?,
            ("digit", Case::Full(_)) => r"\p{Nd}",
            _ => named_class(name)?,
        };
        let not = if is_negated { "^" } else { "" };
        Some(Node::Class(match self.options.case {
            Case::Ascii if name != "cntrl" => format!(r"[{not}[{members}]&&[\x00-\x7F]]"),
            _ => format!("[{not}{members}]"),
        }))
    }

    /// Appends a range to a class, with the other cases of its letters.
    fn push_range(&mut self, low: char, high: char, class: &mut String) {
        push_char(low, class);
        class.push('-');
        push_char(high, class);
        if self.options.ignores_case {
            let cases = budget::ticking(low..=high.min(LAST_CASED)).filter_map(|c| self.cases(c));
            let before = class.len();
            class.extend(cases.flatten().filter(|c| !(low..=high).contains(c)));
            self.atoms += (class.len() - before) / 8;
        }
    }

    /// `***=`, `***:` and options such as `(?i)`.
    fn prefixes(&mut self) -> Result<()> {
        if self.options.is_literal || self.take("***=") {
            self.options.is_literal = true;
            return Ok(());
        }
        if self.take("***:") {
            self.options.dialect = Dialect::Advanced;
        }
        if self.options.dialect != Dialect::Advanced {
            return Ok(());
        }
        let flags = self.rest.strip_prefix("(?");
        let Some(flags) = flags.filter(|flags| flags.starts_with(char::is_alphabetic)) else {
            return Ok(());
        };
        let unknown = || invalid("invalid embedded option");
        let (flags, rest) = flags.split_once(')').ok_or_else(unknown)?;
        for flag in flags.chars() {
            if !self.options.set(flag) {
                return Err(unknown());
            }
        }
        self.rest = rest;
        Ok(())
    }

    /// Skips comments, and white space in the expanded syntax.
    fn skip_ignored(&mut self) {
        loop {
            if self.options.is_expanded {
                self.rest = self.rest.trim_start();
            }
            let end = match self.rest.as_bytes() {
                [b'(', b'?', b'#', ..] => ')',
                [b'#', ..] if self.options.is_expanded => '\n',
                _ => return,
            };
            self.rest = self.rest.split_once(end).map_or("", |(_, rest)| rest);
        }
    }

    /// Reads up to the end of the pattern or, at a depth above 0, past the closing parenthesis.
    fn alternatives(&mut self, depth: usize) -> Result<Node> {
        if depth > DEPTH_MAX {
            return Err(too_big());
        }
        let (mut branches, mut items) = (Vec::new(), Vec::new());
        loop {
            self.atoms += 1;
            if self.atoms > ATOMS_MAX {
                return Err(too_big());
            }
            self.skip_ignored();
            if self.take("|") {
                branches.push(Node::Sequence(std::mem::take(&mut items)));
            } else if self.rest.is_empty() || self.rest.starts_with(')') {
                break;
            } else {
                items.push(self.item(depth)?);
            }
        }
        if self.take(")") != (depth > 0) {
            return Err(invalid("parentheses () not balanced"));
        }
        if branches.is_empty() {
            return Ok(Node::Sequence(items));
        }
        branches.push(Node::Sequence(items));
        Ok(Node::Alternatives(branches))
    }

    /// An assertion, or an atom with its quantifier.
    fn item(&mut self, depth: usize) -> Result<Node> {
        if self.quantifier()?.is_some() {
            return Err(invalid("quantifier operand invalid"));
        }
        let atom = self.atom(depth)?;
        if matches!(atom, Node::Assertion(_) | Node::Look { .. }) {
            return Ok(atom);
        }
        self.skip_ignored();
        let Some((min, max, is_range)) = self.quantifier()? else {
            return Ok(atom);
        };
        let preference = if self.take("?") {
            Preference::Shortest
        } else {
            Preference::Longest
        };
        Ok(Node::Repeat {
            body: Box::new(atom),
            min,
            max,
            preference: is_range.then_some(preference),
        })
    }

    /// The least and the greatest count, and whether the quantifier is something other than `{n}`.
    fn quantifier(&mut self) -> Result<Option<(u32, Option<u32>, bool)>> {
        let simple = match self.rest.as_bytes() {
            [b'*', ..] => (0, None, true),
            [b'+', ..] => (1, None, true),
            [b'?', ..] => (0, Some(1), true),
            [b'{', b'0'..=b'9', ..] => return self.bound().map(Some),
            _ => return Ok(None),
        };
        self.next_char();
        Ok(Some(simple))
    }

    fn bound(&mut self) -> Result<(u32, Option<u32>, bool)> {
        let bad = || invalid("invalid repetition count(s)");
        let (counts, rest) = self.rest[1..]
            .split_once('}')
            .ok_or_else(|| invalid("braces {} not balanced"))?;
        self.rest = rest;
        let count = |text: &str| {
            let digits = if self.options.is_expanded {
                text.trim()
            } else {
                text
            };
            let count = digits.parse().ok().filter(|_| !digits.starts_with('+'));
            count.filter(|count| *count <= COUNT_MAX).ok_or_else(bad)
        };
        match counts.split_once(',') {
            None => count(counts).map(|n| (n, Some(n), false)),
            Some((min, "")) => Ok((count(min)?, None, true)),
            Some((min, max)) => match (count(min)?, count(max)?) {
                (min, max) if min <= max => Ok((min, Some(max), true)),
                _ => Err(bad()),
            },
        }
    }

    fn atom(&mut self, depth: usize) -> Result<Node> {
        let is_by_line = self.options.anchors_at_newline;
        Ok(match self.next_char().ok_or_else(bad_escape)? {
            '^' if is_by_line => Node::Assertion(Assertion::LineStart),
            '$' if is_by_line => Node::Assertion(Assertion::LineEnd),
            '^' => Node::Assertion(Assertion::TextStart),
            '$' => Node::Assertion(Assertion::TextEnd),
            '.' if self.options.stops_at_newline => Node::Class(r"[^\n]".to_owned()),
            '.' => Node::Class("(?s:.)".to_owned()),
            '(' if let Some(kind) = ["?=", "?!", "?<=", "?<!"]
                .into_iter()
                .find(|p| self.take(p)) =>
            {
                self.look(kind, depth)?
            }
            '(' if self.take("?:") || self.is_in_look => self.alternatives(depth + 1)?,
            '(' => {
                self.groups += 1;
                let number = self.groups;
                let inner = self.alternatives(depth + 1)?;
                self.closed.push(number);
                Node::Capture(number, Box::new(inner))
            }
            '[' if self.take("[:<:]]") => self.word_edge(WordEdge::Start),
            '[' if self.take("[:>:]]") => self.word_edge(WordEdge::End),
            '[' => self.bracket()?,
            '\\' => match self.escape()? {
                Node::Char(c) => self.letter(c),
                other => other,
            },
            c => self.letter(c),
        })
    }

    /// A lookaround constraint, after the characters that tell its kind.
    fn look(&mut self, kind: &str, depth: usize) -> Result<Node> {
        self.looks += 1;
        if self.looks > LOOKS_MAX {
            return Err(too_big());
        }
        let around = std::mem::replace(&mut self.is_in_look, true);
        let tree = Box::new(Tree {
            root: self.alternatives(depth + 1)?,
            groups: 0,
            referenced: Vec::new(),
            is_regular: false,
            ignored_case: None,
        });
        self.is_in_look = around;
        Ok(Node::Look {
            tree,
            is_ahead: !kind.contains('<'),
            is_negated: kind.contains('!'),
        })
    }

    /// What follows a backslash.
    fn escape(&mut self) -> Result<Node> {
        let from = self.rest;
        let c = self.next_char().ok_or_else(bad_escape)?;
        let class = |name: &str| {
            self.class(name, c.is_ascii_uppercase())
                .ok_or_else(bad_escape)
        };
        let code = match c {
            'd' | 'D' => return class("digit"),
            's' | 'S' => return class("space"),
            'w' | 'W' => return class("word"),
            'A' => return Ok(Node::Assertion(Assertion::TextStart)),
            'Z' => return Ok(Node::Assertion(Assertion::TextEnd)),
            'm' => return Ok(self.word_edge(WordEdge::Start)),
            'M' => return Ok(self.word_edge(WordEdge::End)),
            'y' => return Ok(self.word_edge(WordEdge::Either)),
            'Y' => return Ok(self.word_edge(WordEdge::Neither)),
            'a' => 0x07,
            // Most other dialects read these two as word boundaries.
            'b' => 0x08,
            'B' => 0x5C,
            't' => 0x09,
            'n' => 0x0A,
            'v' => 0x0B,
            'f' => 0x0C,
            'r' => 0x0D,
            'e' => 0x1B,
            'c' => u32::from(self.next_char().ok_or_else(bad_escape)?) & 0x1F,
            'u' => self.code(16, 4, 4)?,
            'U' => self.code(16, 8, 8)?,
            'x' => self.code(16, 1, usize::MAX)?,
            '0'..='9' => {
                self.rest = from;
                if let Some(number) = self.reference()? {
                    return Ok(Node::Reference(number));
                }
                self.code(8, 1, if self.rest < "4" { 3 } else { 2 })?
            }
            c if c.is_ascii_alphabetic() => return Err(bad_escape()),
            c => u32::from(c),
        };
        char::from_u32(code).map(Node::Char).ok_or_else(bad_escape)
    }

    /// Digits after a backslash are a back reference if there is one digit or such a group.
    fn reference(&mut self) -> Result<Option<usize>> {
        let length = self.rest.bytes().take_while(u8::is_ascii_digit).count();
        let group = self.rest[..length].parse().unwrap_or(usize::MAX);
        if self.rest.starts_with('0') || length > 1 && group > self.groups {
            return Ok(None);
        }
        budget::spend(self.closed.len());
        if self.is_in_look || !self.closed.contains(&group) {
            return Err(invalid("invalid backreference number"));
        }
        if !self.referenced.contains(&group) {
            self.referenced.push(group);
        }
        self.rest = &self.rest[length..];
        Ok(Some(group))
    }

    fn code(&mut self, radix: u32, digits_min: usize, digits_max: usize) -> Result<u32> {
        let digits = self.rest.chars().take(digits_max);
        let length = digits.take_while(|c| c.is_digit(radix)).count();
        let (digits, rest) = self.rest.split_at(length);
        self.rest = rest;
        let code = u32::from_str_radix(digits, radix).ok();
        code.filter(|_| length >= digits_min).ok_or_else(bad_escape)
    }

    /// A bracket expression, after its `[`.
    fn bracket(&mut self) -> Result<Node> {
        let mut class = String::from("[");
        if self.take("^") {
            let stops = self.options.stops_at_newline;
            class.push_str(if stops { r"^\n" } else { "^" });
        }
        let bad_range = || invalid("invalid character range");
        let mut is_first = true;
        while is_first || !self.take("]") {
            self.atoms += 1;
            if self.atoms > ATOMS_MAX {
                return Err(too_big());
            }
            if !std::mem::take(&mut is_first) && self.is_at_range() {
                return Err(bad_range());
            }
            match self.member()? {
                Node::Class(members) => class.push_str(&members),
                Node::Char(low) if self.is_at_range() => {
                    self.next_char();
                    match self.member()? {
                        Node::Char(high) if low <= high => self.push_range(low, high, &mut class),
                        _ => return Err(bad_range()),
                    }
                }
                Node::Char(c) => match self.cases(c) {
                    Some(both) => class.extend(both),
                    None => push_char(c, &mut class),
                },
                _ => return Err(bad_escape()),
            }
        }
        class.push(']');
        Ok(Node::Class(class))
    }

    fn is_at_range(&self) -> bool {
        self.rest.starts_with('-') && !self.rest.starts_with("-]")
    }

    fn member(&mut self) -> Result<Node> {
        let end = match self.next_char().ok_or_else(open_bracket)? {
            '\\' => return self.escape(),
            '[' if self.take(":") => ":]",
            '[' if self.take(".") => ".]",
            '[' if self.take("=") => "=]",
            c => return Ok(Node::Char(c)),
        };
        let (name, rest) = self.rest.split_once(end).ok_or_else(open_bracket)?;
        self.rest = rest;
        let mut chars = name.chars();
        match (end, chars.next(), chars.next()) {
            (":]", ..) => self
                .class(name, false)
                .ok_or_else(|| invalid("invalid character class")),
            (_, Some(c), None) => Ok(Node::Char(c)),
            _ => dialect::named_character(name)
                .map(Node::Char)
                .ok_or_else(|| invalid("invalid collating element")),
        }
    }
}
