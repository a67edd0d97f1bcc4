//! A query that is compiled for one index, with what its ranking needs to know about it.
//!
//! A statement asks a shard for the same query up to four times: for the statistics, the predicate,
//! the ranking, and the scores of changed rows. So the index keeps the last one.

use std::sync::Arc;

use nodedb_bridge::op::text::Query;
use nodedb_bridge::op::text::analyze::Analyzer;
use nodedb_bridge::op::text::compiled::{Compiled, Leaf, Node, Scored, Term};
use nodedb_types::Result;

use super::postings;

pub(super) struct Prepared {
    pub(super) written: Arc<Query>,
    pub(super) compiled: Arc<Compiled>,
    pub(super) analyzer: Arc<Analyzer>,
    /// The [key prefixes](postings::key_prefix) under which the postings of the query's scored terms are stored. It is
    /// `None` if the postings do not have the frequencies of every such term.
    pub(super) keys: Option<Vec<Vec<u8>>>,
}

/// Whether a matching row must contain any or all of the scored terms.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Required {
    Any,
    All,
}

impl Prepared {
    pub(super) fn new(query: &Arc<Query>, analyzer: &Arc<Analyzer>) -> Result<Prepared> {
        let compiled = Compiled::new(query, analyzer)?;
        let key = |scored: &Scored| match (&compiled.terms[scored.term], scored.column) {
            (Term::Stem(stem), None) => Some(postings::key_prefix(stem)),
            _ => None,
        };
        Ok(Prepared {
            written: query.clone(),
            keys: compiled.scored.iter().map(key).collect(),
            compiled: Arc::new(compiled),
            analyzer: analyzer.clone(),
        })
    }

    /// Returns whether a row must contain any or all of the scored terms to match the full-text query. Returns `None` if
    /// the query is not a plain OR or AND of terms, if a term is not scored, or if it cannot be ranked from the postings alone.
    pub(super) fn required(&self) -> Option<Required> {
        fn is_only(required: Required, node: &Node) -> bool {
            match (node, required) {
                (Node::Leaf(Leaf::Term(_)), _) => true,
                (Node::Or(nodes), Required::Any) | (Node::And(nodes), Required::All) => {
                    nodes.iter().all(|node| is_only(required, node))
                }
                _ => false,
            }
        }
        if self.keys.as_ref()?.len() < self.compiled.terms.len() {
            return None;
        }
        let mut both = [Required::Any, Required::All].into_iter();
        both.find(|required| is_only(*required, &self.compiled.node))
    }
}
