//! `ts_rewrite`: replaces a part of a query by another query.
//!
//! The order and the grouping of the operands of `&` and `|` do not matter, so chains of them are flattened and sorted.
//! The result has its operands in the order that PostgreSQL gives.

use std::cmp::Ordering;

use nodedb_types::datatype::table::tsquery::{Node, Operator, Term};
use nodedb_types::{Failure, Result, SqlState, budget};

#[derive(Clone)]
enum Tree<'a> {
    Term(&'a Term),
    /// `None` is `!`. The rightmost operand comes first.
    Operation(Option<Operator>, Vec<Tree<'a>>),
    /// A replacement, which is not searched.
    Final(Box<Tree<'a>>),
}

fn is_commutative(operator: Option<Operator>) -> bool {
    matches!(operator, Some(Operator::And | Operator::Or))
}

impl<'a> Tree<'a> {
    fn of(node: &'a Node, is_sorted: bool) -> Tree<'a> {
        budget::spend(8);
        let (operator, mut pending) = match node {
            Node::Term(term) => return Tree::Term(term),
            Node::Not(operand, _) => (None, vec![&**operand]),
            Node::Binary(operator, operands, _) => (Some(*operator), operands.iter().collect()),
        };
        let (is_chain, mut operands) = (is_sorted && is_commutative(operator), Vec::new());
        while let Some(next) = pending.pop() {
            match next {
                Node::Binary(own, both, _) if is_chain && Some(*own) == operator => {
                    pending.extend(both.iter())
                }
                operand => operands.push(Tree::of(operand, is_sorted)),
            }
        }
        if is_chain {
            operands.sort_by(Tree::order);
        }
        Tree::Operation(operator, operands)
    }

    /// Weights and `*` are ignored.
    fn order(&self, other: &Tree<'_>) -> Ordering {
        budget::spend(8);
        let rank = |operator: &Option<Operator>| match operator {
            Some(Operator::Phrase(distance)) => (0, !distance),
            Some(Operator::Or) => (1, 0),
            Some(Operator::And) => (2, 0),
            None => (3, 0),
        };
        match (self, other) {
            (Tree::Final(own), other) => own.order(other),
            (own, Tree::Final(other)) => own.order(other),
            (Tree::Term(a), Tree::Term(b)) => (a.rank(), &a.word).cmp(&(b.rank(), &b.word)),
            (Tree::Term(_), _) => Ordering::Greater,
            (_, Tree::Term(_)) => Ordering::Less,
            (Tree::Operation(a, own), Tree::Operation(b, others)) => {
                let operands = || {
                    own.iter()
                        .zip(others)
                        .map(|(a, b)| a.order(b))
                        .find(|order| order.is_ne())
                };
                let shape = rank(a).0.cmp(&rank(b).0).then(others.len().cmp(&own.len()));
                shape.then_with(|| operands().unwrap_or_else(|| rank(a).cmp(&rank(b))))
            }
        }
    }

    fn replaced(self, target: &Tree<'_>, substitute: Option<&Tree<'a>>) -> Option<Tree<'a>> {
        if matches!(self, Tree::Final(_)) {
            return Some(self);
        }
        if self.order(target).is_eq() {
            return substitute.map(Tree::copy);
        }
        let Tree::Operation(operator, mut operands) = self else {
            return Some(self);
        };
        if let Tree::Operation(own, wanted) = target
            && *own == operator
            && is_commutative(operator)
        {
            let mut wanted = wanted.iter().peekable();
            let is_taken =
                |operand: &Tree<'_>| wanted.next_if(|next| operand.order(next).is_eq()).is_some();
            let mut taken = operands
                .iter()
                .map(is_taken)
                .collect::<Vec<_>>()
                .into_iter();
            if wanted.next().is_none() {
                operands.retain(|_| taken.next() == Some(false));
                operands.extend(substitute.map(Tree::copy));
                operands.iter_mut().for_each(Tree::sort);
                operands.sort_by(Tree::order);
            }
        }
        let mut operands: Vec<_> = operands
            .into_iter()
            .filter_map(|own| own.replaced(target, substitute))
            .collect();
        match operands.len() {
            0 => None,
            1 if operator.is_some() => operands.pop(),
            _ => Some(Tree::Operation(operator, operands)),
        }
    }

    fn sort(&mut self) {
        match self {
            Tree::Term(_) => {}
            Tree::Final(tree) => tree.sort(),
            Tree::Operation(operator, operands) => {
                operands.iter_mut().for_each(Tree::sort);
                if is_commutative(*operator) {
                    operands.sort_by(Tree::order);
                }
            }
        }
    }

    fn copy(&self) -> Tree<'a> {
        Tree::Final(Box::new(self.clone()))
    }

    fn to_node(&self) -> Result<Node> {
        match self {
            Tree::Term(term) => Ok(Node::Term(Term::clone(term))),
            Tree::Final(tree) => tree.to_node(),
            Tree::Operation(None, operands) => operands[0].to_node()?.negated(),
            Tree::Operation(Some(operator), operands) => {
                let mut rest = operands[1..2].iter().chain(operands[2..].iter().rev());
                rest.try_fold(operands[0].to_node()?, |right, left| {
                    Node::binary(*operator, left.to_node()?, right)
                })
            }
        }
    }
}

/// Most nodes that the copies of a substitute may have together.
const COPIED_NODES_MAX: usize = 1 << 22;

/// Replaces `target` with `substitute` in a `tsquery`. A substitute of `None` removes the target. Fails with 54000 or 54001
/// if the result is too large.
pub(crate) fn rewrite(
    query: &Node,
    target: &Node,
    substitute: Option<&Node>,
) -> Result<Option<Node>> {
    let size = |node: &Node| node.nodes().count();
    if size(query) / size(target) * substitute.map_or(0, size) > COPIED_NODES_MAX {
        return Err(Failure::new(
            SqlState::ProgramLimitExceeded,
            "tsquery is too large",
        ));
    }
    let substitute = substitute.map(|node| Tree::of(node, false));
    let tree = Tree::of(query, true).replaced(&Tree::of(target, true), substitute.as_ref());
    tree.map(|tree| tree.to_node()).transpose()
}

/// Returns a copy of a `tsquery` with its operands in canonical order.
pub(crate) fn sorted(query: &Node) -> Result<Node> {
    Tree::of(query, true).to_node()
}

/// The part of a query that an index can search for; `None` if there is none.
pub(crate) fn indexable(query: &Node) -> Result<Option<Node>> {
    match query {
        Node::Term(_) => Ok(Some(query.clone())),
        Node::Not(..) => Ok(None),
        Node::Binary(operator, operands, _) => {
            match (indexable(&operands[0])?, indexable(&operands[1])?) {
                (None, _) | (_, None) if *operator == Operator::Or => Ok(None),
                (left, right) => Node::join(*operator, left, right),
            }
        }
    }
}
