//! Whether a document satisfies a query.
//!
//! Below a phrase operator a query stands for the positions at which its matches end, or for all others. Lexemes
//! without positions make such a set unknown, and the phrase false.

use nodedb_types::budget;
use nodedb_types::datatype::table::tsquery::{Node, Operator, Term};
use nodedb_types::datatype::table::tsvector::{Document, Lexeme};

/// A callback that returns the positions of a term in a document, in any order, or `None` if the term occurs without
/// positions.
pub(super) type Occurrences<'a> = &'a dyn Fn(&Term) -> Option<Vec<usize>>;

pub(super) fn holds(query: &Node, occurrences: Occurrences<'_>) -> bool {
    budget::spend(4);
    match query {
        Node::Term(term) => occurrences(term).is_none_or(|positions| !positions.is_empty()),
        Node::Not(operand, _) => !holds(operand, occurrences),
        Node::Binary(Operator::And, both, _) => both.iter().all(|one| holds(one, occurrences)),
        Node::Binary(Operator::Or, both, _) => both.iter().any(|one| holds(one, occurrences)),
        Node::Binary(..) => Ends::of(query, occurrences).is_some_and(|ends| !ends.is_empty()),
    }
}

/// Where the matches of a part of a phrase end.
#[derive(Default)]
struct Ends {
    /// Ascending.
    listed: Vec<usize>,
    /// They end everywhere but at the listed positions.
    is_inverted: bool,
    /// From the first position of a match to its last.
    width: usize,
}

impl Ends {
    fn is_empty(&self) -> bool {
        self.listed.is_empty() && !self.is_inverted
    }

    fn of(query: &Node, occurrences: Occurrences<'_>) -> Option<Ends> {
        let (operator, operands) = match query {
            Node::Term(term) => {
                let mut listed = occurrences(term)?;
                listed.sort_unstable();
                listed.dedup();
                return Some(Ends {
                    listed,
                    ..Ends::default()
                });
            }
            Node::Not(operand, _) => {
                let ends = Ends::of(operand, occurrences)?;
                return Some(Ends {
                    is_inverted: !ends.is_inverted,
                    ..ends
                });
            }
            Node::Binary(operator, operands, _) => (*operator, operands),
        };
        let sides = operands
            .each_ref()
            .map(|operand| Ends::of(operand, occurrences));
        if operator != Operator::Or && sides.iter().flatten().any(Ends::is_empty) {
            return Some(Ends::default());
        }
        let [left, right] = sides.map(|side| {
            side.map(|ends| {
                if ends.is_empty() {
                    Ends::default()
                } else {
                    ends
                }
            })
        });
        Some(Ends::combined(operator, left?, right?))
    }

    fn combined(operator: Operator, mut left: Ends, mut right: Ends) -> Ends {
        // The operands of `&` and `|` begin at the same position.
        let width = match operator {
            Operator::Phrase(distance) => left.width + usize::from(distance) + right.width,
            _ => left.width.max(right.width),
        };
        left.listed
            .iter_mut()
            .for_each(|end| *end += width - left.width);
        if !matches!(operator, Operator::Phrase(_)) {
            right
                .listed
                .iter_mut()
                .for_each(|end| *end += width - right.width);
        }
        let combine = |a: bool, b: bool| {
            if operator == Operator::Or {
                a || b
            } else {
                a && b
            }
        };
        let is_inverted = combine(left.is_inverted, right.is_inverted);
        let has =
            |side: &Ends, at: &usize| side.listed.binary_search(at).is_ok() != side.is_inverted;
        let mut listed = [&left.listed[..], &right.listed].concat();
        budget::spend(4 * listed.len());
        listed.sort();
        listed.dedup();
        listed.retain(|at| combine(has(&left, at), has(&right, at)) != is_inverted);
        Ends {
            listed,
            is_inverted,
            width,
        }
    }
}

/// Returns the index range of the lexemes that `term` matches. `lexemes` must be sorted.
pub(super) fn matched(lexemes: &[Lexeme<'_>], term: &Term) -> std::ops::Range<usize> {
    let first = lexemes.partition_point(|lexeme| *lexeme.word < *term.word);
    let count = lexemes[first..].partition_point(|lexeme| term.matches(lexeme.word));
    budget::spend(1 + count);
    first..first + count
}

/// Evaluates `document @@ query`: whether a `tsvector` satisfies a `tsquery`.
pub(crate) fn matches(document: Document<'_>, query: &Node) -> bool {
    let lexemes: Vec<Lexeme<'_>> = document.lexemes().collect();
    holds(query, &|term| {
        let mut found = Vec::new();
        for lexeme in &lexemes[matched(&lexemes, term)] {
            let positions = Some(lexeme.positions()).filter(|all| all.len() > 0)?;
            found.extend(
                positions
                    .filter(|p| term.allows(p.weight))
                    .map(|p| usize::from(p.at)),
            );
        }
        Some(found)
    })
}

/// Records where each term of a `tsquery` matches in a document, so that many ranges of the document can be tested against
/// the query.
pub(super) struct Hits<'q> {
    query: &'q Node,
    /// By the address of the term: the number of each item, ascending, and its position.
    of_terms: std::collections::HashMap<*const Term, Vec<(usize, usize)>>,
}

impl<'q> Hits<'q> {
    pub(super) fn new(query: &'q Node) -> Hits<'q> {
        Hits {
            query,
            of_terms: Default::default(),
        }
    }

    /// Records that a query term matches the document item with the index `item`, at the word position `position`. Items
    /// must be added in ascending order.
    pub(super) fn add(&mut self, term: &'q Term, item: usize, position: usize) {
        self.of_terms
            .entry(term)
            .or_default()
            .push((item, position));
    }

    /// Whether the document's items from `first` to `last`, inclusive, are enough to satisfy the query.
    pub(super) fn cover(&self, first: usize, last: usize) -> bool {
        holds(self.query, &|term| {
            let all = self
                .of_terms
                .get(&std::ptr::from_ref(term))
                .map_or(&[][..], Vec::as_slice);
            let within = &all[all.partition_point(|hit| hit.0 < first)
                ..all.partition_point(|hit| hit.0 <= last)];
            budget::spend(8 + within.len());
            Some(within.iter().map(|(_, position)| *position).collect())
        })
    }
}
