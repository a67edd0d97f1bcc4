//! Label matchers, as PromQL defines them. A missing label has the empty value, and a regular expression must match a
//! whole value.

use nodedb_types::{Failure, Result, budget};
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson;
use regex_automata::util::{start, syntax};
use regex_automata::{Anchored, MatchKind};

use super::limits::{self, AUTOMATON_BYTES_MAX};
use super::messages::{LabelMatcher, malformed};
use super::re2;

/// The least memory for the states of one automaton. They are computed again when it is full.
const CACHE_BYTES: usize = 256 << 10;
/// The units of work of one byte of a value. It may need a new state.
const UNITS_PER_BYTE: usize = 16;

/// The labels of a series, with `__name__`. They are sorted by name, and no value is empty.
pub type Labels = Vec<(String, String)>;

/// What `.` matches in a regular expression.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dot {
    /// As in Prometheus 3.
    Any,
    /// As in Prometheus 2.
    NotNewline,
}

pub struct Matcher {
    name: String,
    test: Test,
    is_negated: bool,
}

enum Test {
    Equal(String),
    Pattern(Box<Pattern>),
}

/// A lazy DFA. It is run byte by byte, so that a match can be interrupted (P5).
struct Pattern {
    automaton: DFA,
    cache: Cache,
}

impl Matcher {
    /// Fails with 2201B for an invalid regular expression, and with 54000 for one that is too large.
    pub fn new(message: LabelMatcher, dot: Dot) -> Result<Matcher> {
        let test = match message.operator {
            0 | 1 => Test::Equal(message.value),
            2 | 3 => Test::Pattern(Box::new(Pattern::new(&message.value, dot)?)),
            _ => return Err(malformed("unknown type of label matcher")),
        };
        Ok(Matcher {
            name: message.name,
            test,
            is_negated: message.operator % 2 == 1,
        })
    }

    /// The label that every matching series has, if an index can find it.
    pub fn required(&self) -> Option<(&str, &str)> {
        let Test::Equal(value) = &self.test else {
            return None;
        };
        let is_storable = !self.name.contains('\0') && !value.contains('\0');
        (!self.is_negated && !value.is_empty() && is_storable).then_some((&self.name, value))
    }

    pub fn matches(&mut self, labels: &Labels) -> Result<bool> {
        let at = labels.binary_search_by(|(name, _)| name.cmp(&self.name));
        let value = at.map_or("", |at| labels[at].1.as_str());
        let passes = match &mut self.test {
            Test::Equal(own) => own == value,
            Test::Pattern(pattern) => pattern.matches(value)?,
        };
        Ok(passes != self.is_negated)
    }

    /// The memory that it can come to hold.
    pub fn bytes(&self) -> usize {
        match &self.test {
            Test::Equal(value) => value.len(),
            Test::Pattern(pattern) => {
                let nfa_bytes = pattern.automaton.get_nfa().memory_usage();
                nfa_bytes + pattern.cache.memory_usage() + CACHE_BYTES
            }
        }
    }
}

impl Pattern {
    fn new(source: &str, dot: Dot) -> Result<Pattern> {
        let most = limits::PATTERN_BYTES_MAX;
        limits::check(source.len(), most, "bytes in a regular expression")?;
        let translated = re2::translate(source)?;
        // An ASCII word boundary could split a character, but every atom consumes whole characters.
        let syntax = syntax::Config::new().utf8(false);
        let config = thompson::Config::new()
            .utf8(false)
            .which_captures(thompson::WhichCaptures::None)
            .nfa_size_limit(Some(AUTOMATON_BYTES_MAX));
        let nfa = thompson::Compiler::new()
            .syntax(syntax.dot_matches_new_line(dot == Dot::Any))
            .configure(config)
            .build(&translated);
        let nfa = nfa.map_err(|error| match error.size_limit() {
            Some(most) => limits::exceeded(most, "bytes in a compiled regular expression"),
            None => re2::invalid(source, "it cannot be compiled"),
        })?;
        budget::scan(nfa.memory_usage());
        let config = DFA::config()
            .match_kind(MatchKind::All)
            .cache_capacity(CACHE_BYTES)
            .skip_cache_capacity_check(true);
        let automaton = DFA::builder().configure(config).build_from_nfa(nfa);
        let automaton = automaton.map_err(broken)?;
        let cache = automaton.create_cache();
        Ok(Pattern { automaton, cache })
    }

    fn matches(&mut self, value: &str) -> Result<bool> {
        let Pattern { automaton, cache } = self;
        let at_start = start::Config::new().anchored(Anchored::Yes);
        let mut state = automaton.start_state(cache, &at_start).map_err(broken)?;
        for byte in value.bytes() {
            if state.is_dead() {
                return Ok(false);
            }
            budget::spend(UNITS_PER_BYTE);
            state = automaton.next_state(cache, state, byte).map_err(broken)?;
        }
        // A state reports the matches that have ended before its input, so these end with the value.
        let last = automaton.next_eoi_state(cache, state).map_err(broken)?;
        Ok(last.is_match())
    }
}

/// The automaton is configured never to give up.
fn broken(error: impl std::fmt::Display) -> Failure {
    Failure::internal(format!("a regular expression has failed: {error}"))
}
