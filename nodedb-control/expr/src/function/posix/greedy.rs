//! Recognizes the patterns for which the `regex` crate finds the match and the groups that POSIX prescribes.
//!
//! The crate gives each item of a pattern, from left to right, its first choice that lets the rest match. POSIX takes the
//! longest match, and then gives each part the longest text. Both agree if one way to match ends *every* item at least as
//! late as any other way does, and if each item tries its longer choices first.
//!
//! Such a way exists if any two ways can be combined by taking the later end of each item. That holds for each [`Item`]:
//!
//! * A fixed length leads from the later start to the later end.
//! * If one run of single characters starts later and ends earlier than another, the rest of the other is a run too.
//! * Any item has it if both ways start the item at the same place. They do if each item before it has only one end.

use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, HirKind};

use super::syntax::{Node, Preference};

/// A part of a pattern that is inside no repetition and no alternative.
#[derive(Clone, Copy)]
enum Item<'a> {
    /// Always matches the same number of characters.
    Fixed,
    /// A greedy repetition of a body that matches one character.
    Run(&'a Node),
    /// A greedy repetition of a body that has a greater fixed length.
    Rounds(&'a Node),
    /// Alternatives of fixed lengths, of which no two can begin with the same character.
    Choice,
}

/// Whether the crate's match of a pattern, with its groups, is that of POSIX for every text.
pub(super) fn is_posix(root: &Node) -> bool {
    let mut nodes = Vec::new();
    flatten(root, &mut nodes);
    let items = nodes.iter().map(|node| item_of(node));
    let Some(items) = items.collect::<Option<Vec<_>>>() else {
        return false;
    };
    let needs_one_start = |item: &Item<'_>| matches!(item, Item::Rounds(_) | Item::Choice);
    let last = items.iter().rposition(needs_one_start).unwrap_or(0);
    (0..last).all(|at| match items[at] {
        Item::Fixed | Item::Choice => true,
        // It cannot end where another round could begin.
        Item::Run(body) | Item::Rounds(body) => begin_differently([body, nodes[at + 1]]),
    })
}

fn flatten<'a>(node: &'a Node, nodes: &mut Vec<&'a Node>) {
    match node {
        Node::Capture(_, inner) => flatten(inner, nodes),
        Node::Sequence(items) => items.iter().for_each(|item| flatten(item, nodes)),
        other => nodes.push(other),
    }
}

fn item_of(node: &Node) -> Option<Item<'_>> {
    match node {
        _ if length(node, true).is_some() => Some(Item::Fixed),
        Node::Repeat {
            body,
            max,
            preference: Some(Preference::Longest),
            ..
        } if *max != Some(0) => match length(body, true)? {
            0 => None,
            1 => Some(Item::Run(body)),
            _ => Some(Item::Rounds(body)),
        },
        Node::Alternatives(branches) => {
            let are_fixed = branches.iter().all(|own| length(own, false).is_some());
            (are_fixed && begin_differently(branches)).then_some(Item::Choice)
        }
        _ => None,
    }
}

/// The number of characters in each match of a node. `None` if it varies, if the node prefers short matches, or if a group
/// of the node may take no part in a match.
fn length(node: &Node, may_capture: bool) -> Option<usize> {
    match node {
        Node::Char(_) | Node::Class(_) => Some(1),
        Node::Assertion(_) => Some(0),
        Node::Look { .. } | Node::Reference(_) => None,
        Node::Capture(_, inner) => length(inner, may_capture).filter(|_| may_capture),
        Node::Sequence(items) => items.iter().map(|item| length(item, may_capture)).sum(),
        Node::Alternatives(branches) => {
            let mut lengths = branches.iter().map(|own| length(own, false));
            let first = lengths.next()??;
            lengths.all(|own| own == Some(first)).then_some(first)
        }
        Node::Repeat {
            body,
            min,
            max,
            preference,
        } => {
            if *min == 0 || *max != Some(*min) || *preference == Some(Preference::Shortest) {
                return None;
            }
            let round = length(body, may_capture).filter(|round| *round > 0)?;
            round.checked_mul(*min as usize)
        }
    }
}

/// Whether each of the nodes begins with a character, and no two can begin with the same one.
fn begin_differently<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> bool {
    let mut seen = ClassUnicode::empty();
    for node in nodes {
        let Some(own) = first_characters(node) else {
            return false;
        };
        let mut common = seen.clone();
        common.intersect(&own);
        if !common.ranges().is_empty() {
            return false;
        }
        seen.union(&own);
    }
    true
}

/// The characters with which a match of the node can begin. `None` if it may begin with something that is empty.
fn first_characters(node: &Node) -> Option<ClassUnicode> {
    let only = |c: char| ClassUnicode::new([ClassUnicodeRange::new(c, c)]);
    match node {
        Node::Char(c) => Some(only(*c)),
        Node::Class(source) => {
            let parsed = ParserBuilder::new().build().parse(source).ok()?;
            match parsed.kind() {
                HirKind::Class(Class::Unicode(class)) => Some(class.clone()),
                HirKind::Literal(literal) => {
                    String::from_utf8_lossy(&literal.0).chars().next().map(only)
                }
                _ => None,
            }
        }
        Node::Capture(_, inner) => first_characters(inner),
        Node::Sequence(items) => first_characters(items.first()?),
        Node::Repeat { body, min: 1.., .. } => first_characters(body),
        Node::Alternatives(branches) => {
            let mut all = ClassUnicode::empty();
            for branch in branches {
                all.union(&first_characters(branch)?);
            }
            Some(all)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use crate::function::posix::{Groups, Options, Pattern};

    fn compiled(source: &str) -> Pattern {
        Pattern::new(source, Options::default()).unwrap()
    }

    fn all_groups(pattern: &Pattern, text: &str) -> Vec<Groups> {
        let (mut matches, mut all) = (pattern.matches(text, 0).unwrap(), Vec::new());
        while let Some(found) = matches.next_match().unwrap() {
            all.push(matches.groups(found).unwrap());
        }
        all
    }

    #[test]
    fn only_patterns_with_one_greatest_match_are_left_to_the_crate() {
        let left = [
            r"^https?://(?:www\.)?([^/]+)/.*$",
            r"(\d{4})-(\d\d)-(\d+)",
            r"(.*)@(.*)\.(com|org)",
            r"^(get|delete) (\S+)",
        ];
        for source in left {
            assert!(compiled(source).is_posix, "{source}");
        }
        for source in [
            "a|ab",
            "a?(ab)?",
            ".*(abc|b)",
            "(a*?)b*",
            "((a)|b)*",
            "(a*)*",
            "(a){0}",
            r"(a)\1",
        ] {
            assert!(!compiled(source).is_posix, "{source}");
        }
    }

    #[test]
    fn the_crate_and_the_automaton_agree_on_those_patterns() {
        const ATOMS: &str = "a b é . [ab] [^a] (a) (.) (ab) (?:ba) (a|b) (ab|ba) (a|bé) (a|ab) ((a)b) (a*) (a+b*) (b?a)";
        const QUANTIFIERS: [&str; 9] = ["", "", "", "*", "+", "?", "{2}", "{1,2}", "*?"];
        let atoms = Vec::from_iter(ATOMS.split(' '));
        let mut state = 75u64;
        let mut below = |bound: usize| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 33) as usize % bound
        };
        let mut left = nodedb_testing::cases(2000);
        while left > 0 {
            let mut source = String::from(["", "", "^"][below(3)]);
            for _ in 0..=below(4) {
                source.push_str(atoms[below(atoms.len())]);
                source.push_str(QUANTIFIERS[below(QUANTIFIERS.len())]);
            }
            source.push_str(["", "", "$", r"\y"][below(4)]);
            let mut pattern = compiled(&source);
            if !pattern.is_posix {
                continue;
            }
            left -= 1;
            for _ in 0..24 {
                let letters = (0..below(9)).map(|_| ['a', 'a', 'b', 'b', 'é', ' '][below(6)]);
                let text = String::from_iter(letters);
                let [of_crate, of_automaton] = [true, false].map(|is_posix| {
                    pattern.is_posix = is_posix;
                    all_groups(&pattern, &text)
                });
                assert_eq!(of_crate, of_automaton, "{source} in {text:?}");
            }
        }
    }
}
