//! Matches the patterns of Lua 5.1 (section 5.4.1 of its manual) by backtracking.
//!
//! A match can take exponential time. Unlike Lua's own matcher, this one obeys the script's limits and bounds its recursion.

use std::ops::Range;

use mlua::{Error, Result, Value};

use super::native::{Returned, Vm};

const CAPTURES_MAX: usize = 32;
/// The deepest recursion. Each repetition and each capture of a pattern takes one level.
const DEPTH_MAX: usize = 5000;

#[derive(Clone, Copy)]
enum Capture {
    /// It begins here, and its end is not reached yet.
    Unfinished(usize),
    /// `()`, which captures a position.
    Position(usize),
    Text(usize, usize),
}

/// Searches one text for one pattern.
pub struct Matcher<'a> {
    vm: Vm<'a>,
    text: &'a [u8],
    pattern: &'a [u8],
    is_anchored: bool,
    /// Set when an anchored pattern has had its only try.
    is_exhausted: bool,
    captures: Vec<Capture>,
    depth: usize,
}

/// The end of a match in the text, or `None` if there is no match.
type End = Result<Option<usize>>;

/// Whether `byte` is in the class `%name`.
fn is_in_class(name: u8, byte: u8) -> bool {
    let is_in = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => byte.is_ascii_whitespace() || byte == 0x0b,
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return name == byte,
    };
    is_in != name.is_ascii_uppercase()
}

/// Whether `byte` matches an element of a pattern: a character, `.`, a class or a set in brackets.
fn accepts(element: &[u8], byte: u8) -> bool {
    let (mut set, is_negated) = match element {
        [b'.'] => return true,
        [b'%', name] => return is_in_class(*name, byte),
        [b'[', b'^', set @ .., b']'] => (set, true),
        [b'[', set @ .., b']'] => (set, false),
        _ => return element == [byte],
    };
    loop {
        let (is_in, rest) = match set {
            [] => return is_negated,
            [b'%', name, rest @ ..] => (is_in_class(*name, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [one, rest @ ..] => (*one == byte, rest),
        };
        if is_in {
            return !is_negated;
        }
        set = rest;
    }
}

/// Splits a pattern behind its first element.
fn split_element(pattern: &[u8]) -> Result<(&[u8], &[u8])> {
    let length = match pattern {
        [b'%'] => return Err(Error::runtime("malformed pattern (ends with '%')")),
        [b'%', ..] => 2,
        [b'[', rest @ ..] => {
            let mut at = 1 + usize::from(rest.first() == Some(&b'^'));
            // The first character of a set does not end it.
            loop {
                match pattern.get(at) {
                    None => return Err(Error::runtime("malformed pattern (missing ']')")),
                    Some(b'%') => at += 2,
                    Some(_) => at += 1,
                }
                if pattern.get(at) == Some(&b']') {
                    break at + 1;
                }
            }
        }
        _ => 1,
    };
    Ok(pattern.split_at(length))
}

impl<'a> Matcher<'a> {
    /// Prepares a search. A leading `^` is an anchor only if `may_anchor` is set.
    pub fn new(vm: Vm<'a>, text: &'a [u8], pattern: &'a [u8], may_anchor: bool) -> Matcher<'a> {
        // In Lua 5.1 a pattern ends at a zero byte.
        let pattern = &pattern[..memchr::memchr(0, pattern).unwrap_or(pattern.len())];
        let is_anchored = may_anchor && pattern.starts_with(b"^");
        Matcher {
            vm,
            text,
            pattern: &pattern[usize::from(is_anchored)..],
            is_anchored,
            is_exhausted: false,
            captures: Vec::new(),
            depth: 0,
        }
    }

    /// Finds the first match that begins at `from` or later.
    pub fn find(&mut self, from: usize) -> Result<Option<Range<usize>>> {
        for start in from..=self.text.len() {
            if std::mem::replace(&mut self.is_exhausted, self.is_anchored) {
                break;
            }
            self.captures.clear();
            if let Some(end) = self.descend(start, self.pattern)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    /// Returns the captures of the last match. If the pattern has none, returns the text at `whole`, if that is given.
    pub fn captures(&self, whole: Option<&Range<usize>>) -> Returned {
        let count = self.captures.len().max(usize::from(whole.is_some()));
        let whole = whole.cloned().unwrap_or_default();
        (0..count).map(|at| self.capture(at, &whole)).collect()
    }

    /// Returns one capture of the last match, counted from 0. Without captures, the first one is the text at `whole`.
    pub fn capture(&self, at: usize, whole: &Range<usize>) -> Result<Value> {
        match self.captures.get(at) {
            Some(Capture::Text(start, end)) => self.vm.string(&self.text[*start..*end]),
            Some(Capture::Position(position)) => Ok(Value::Number((position + 1) as f64)),
            Some(Capture::Unfinished(_)) => Err(Error::runtime("unfinished capture")),
            None if at == 0 => self.vm.string(&self.text[whole.clone()]),
            None => Err(Error::runtime("invalid capture index")),
        }
    }

    /// Appends a replacement text to `out`. In it `%0` stands for the text at `whole`, and `%1` to `%9` for captures.
    pub fn expand(&self, template: &[u8], whole: &Range<usize>, out: &mut Vec<u8>) -> Result<()> {
        let mut bytes = template.iter().copied();
        while let Some(byte) = bytes.next() {
            self.vm.tick(out.len())?;
            if byte != b'%' {
                out.push(byte);
                continue;
            }
            match bytes.next().unwrap_or(0) {
                b'0' => out.extend_from_slice(&self.text[whole.clone()]),
                digit @ b'1'..=b'9' => {
                    let capture = self.capture(usize::from(digit - b'1'), whole)?;
                    if let Some(text) = self.vm.lua.coerce_string(capture)? {
                        out.extend_from_slice(&text.as_bytes());
                    }
                }
                other => out.push(other),
            }
        }
        Ok(())
    }

    fn descend(&mut self, at: usize, pattern: &[u8]) -> End {
        if self.depth == DEPTH_MAX {
            return Err(Error::runtime("pattern too complex"));
        }
        self.depth += 1;
        let end = self.sequence(at, pattern);
        self.depth -= 1;
        end
    }

    /// Matches all of `pattern` at position `at` of the text.
    fn sequence(&mut self, mut at: usize, mut pattern: &[u8]) -> End {
        loop {
            self.vm.tick(0)?;
            let (next, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', rest @ ..] => return self.begin(Capture::Position(at), at, rest),
                [b'(', rest @ ..] => return self.begin(Capture::Unfinished(at), at, rest),
                [b')', rest @ ..] => return self.finish(at, rest),
                [b'%', b'b', left, right, rest @ ..] => (self.balanced(at, *left, *right)?, rest),
                [b'%', b'b', ..] => return Err(Error::runtime("unbalanced pattern")),
                [b'%', b'f', b'[', ..] => {
                    let (set, rest) = split_element(&pattern[2..])?;
                    self.vm.scan(set.len())?;
                    let before = at.checked_sub(1).map_or(0, |at| self.text[at]);
                    let here = self.text.get(at).copied().unwrap_or(0);
                    (
                        (!accepts(set, before) && accepts(set, here)).then_some(at),
                        rest,
                    )
                }
                [b'%', b'f', ..] => {
                    return Err(Error::runtime("missing '[' after '%f' in pattern"));
                }
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.repeated(at, *digit)?, rest),
                _ => match split_element(pattern)? {
                    (element, [quantifier @ (b'?' | b'*' | b'+' | b'-'), rest @ ..]) => {
                        return self.quantified(at, element, *quantifier, rest);
                    }
                    (element, rest) => (self.has(at, element)?.then_some(at + 1), rest),
                },
            };
            let Some(next) = next else {
                return Ok(None);
            };
            (at, pattern) = (next, rest);
        }
    }

    fn has(&self, at: usize, element: &[u8]) -> Result<bool> {
        self.vm.scan(element.len())?;
        Ok(self
            .text
            .get(at)
            .is_some_and(|byte| accepts(element, *byte)))
    }

    fn quantified(&mut self, at: usize, element: &[u8], quantifier: u8, rest: &[u8]) -> End {
        let mut end = at;
        if quantifier == b'-' {
            loop {
                let found = self.descend(end, rest)?;
                if found.is_some() || !self.has(end, element)? {
                    return Ok(found);
                }
                end += 1;
            }
        }
        while (quantifier != b'?' || end == at) && self.has(end, element)? {
            end += 1;
        }
        for end in (at + usize::from(quantifier == b'+')..=end).rev() {
            if let Some(found) = self.descend(end, rest)? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn begin(&mut self, capture: Capture, at: usize, rest: &[u8]) -> End {
        if self.captures.len() == CAPTURES_MAX {
            return Err(Error::runtime("too many captures"));
        }
        self.captures.push(capture);
        let end = self.descend(at, rest)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn finish(&mut self, at: usize, rest: &[u8]) -> End {
        let mut all = self.captures.iter().enumerate().rev();
        let innermost = all.find_map(|(number, capture)| match capture {
            Capture::Unfinished(start) => Some((number, *start)),
            _ => None,
        });
        let (number, start) = innermost.ok_or_else(|| Error::runtime("invalid pattern capture"))?;
        self.captures[number] = Capture::Text(start, at);
        let end = self.descend(at, rest)?;
        if end.is_none() {
            self.captures[number] = Capture::Unfinished(start);
        }
        Ok(end)
    }

    /// `%bxy`: from `left` to the `right` that belongs to it.
    fn balanced(&self, at: usize, left: u8, right: u8) -> End {
        if self.text.get(at) != Some(&left) {
            return Ok(None);
        }
        let mut depth: usize = 1;
        for (position, byte) in self.text.iter().enumerate().skip(at + 1) {
            self.vm.tick(0)?;
            if *byte != right {
                depth += usize::from(*byte == left);
            } else if depth == 1 {
                return Ok(Some(position + 1));
            } else {
                depth -= 1;
            }
        }
        Ok(None)
    }

    /// `%1` to `%9`: the text of an earlier capture.
    fn repeated(&self, at: usize, digit: u8) -> End {
        match self.captures.get(usize::from(digit.wrapping_sub(b'1'))) {
            Some(Capture::Text(start, end)) => {
                let captured = &self.text[*start..*end];
                self.vm.scan(captured.len())?;
                Ok(self.text[at..]
                    .starts_with(captured)
                    .then_some(at + captured.len()))
            }
            Some(Capture::Position(_)) => Ok(None),
            _ => Err(Error::runtime("invalid capture index")),
        }
    }
}
