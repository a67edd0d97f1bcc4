//! Matches a pattern with back references, by a depth-first search of its automaton.
//!
//! The edges of a state are in the order of preference. A state is not entered twice at one position with the same
//! captures, so the search ends. The match is the longest (or shortest), and its groups are those of the first way to it.

use std::collections::HashSet;

use nodedb_types::budget;

use super::{Direction, Groups, Label, Matcher};

impl Matcher<'_> {
    /// Returns the capture groups of the preferred (longest or shortest) match that begins at `start`. With `takes_any`, it
    /// returns the first match that it finds instead.
    pub(super) fn search_at(&self, start: usize, takes_any: bool) -> Option<Groups> {
        let automaton = self.automaton;
        let (mut seen, mut best) = (HashSet::new(), None::<(usize, Groups)>);
        let mut pending = vec![(
            automaton.root.entry,
            start,
            vec![None; automaton.groups + 1],
        )];
        while let Some((state, at, groups)) = pending.pop() {
            budget::spend(16 + groups.len());
            let captured: Groups = automaton
                .referenced
                .iter()
                .map(|number| groups[*number].clone())
                .collect();
            if !seen.insert((state, at, captured)) {
                continue;
            }
            if state == automaton.root.exit {
                if best
                    .as_ref()
                    .is_none_or(|(end, _)| at != *end && (at < *end) == automaton.is_shortest)
                {
                    best = Some((at, groups));
                }
                if takes_any || at == self.text.len() && !automaton.is_shortest {
                    break;
                }
                continue;
            }
            for (label, to) in automaton.edges[state][Direction::Forward as usize]
                .iter()
                .rev()
            {
                let mut groups = groups.clone();
                pending.extend(
                    self.pass(*label, at, &mut groups)
                        .map(|at| (*to, at, groups)),
                );
            }
        }
        let (end, mut groups) = best?;
        groups[0] = Some(start..end);
        Some(groups)
    }

    /// The position behind an edge, if it can be taken at `at`.
    fn pass(&self, label: Label, at: usize, groups: &mut Groups) -> Option<usize> {
        let rest = &self.text[at..];
        match label {
            Label::Class(class) => rest
                .chars()
                .next()
                .filter(|c| self.automaton.has(class, *c))
                .map(|c| at + c.len_utf8()),
            Label::Open(number) => Some(groups[number].insert(at..at).end),
            Label::Close(number) => {
                groups[number].as_mut()?.end = at;
                Some(at)
            }
            Label::Reference(number) => {
                let (wanted, mut next) = (&self.text[groups[number].clone()?], rest.chars());
                let is_same = |a: char, b: char| {
                    let ignored = self.automaton.ignored_case;
                    a == b || ignored.is_some_and(|case| case.lower_char(a) == case.lower_char(b))
                };
                let is_there = budget::ticking(wanted.chars())
                    .all(|a| next.next().is_some_and(|b| is_same(a, b)));
                is_there.then(|| self.text.len() - next.as_str().len())
            }
            other => self.allows(other, at).then_some(at),
        }
    }
}
