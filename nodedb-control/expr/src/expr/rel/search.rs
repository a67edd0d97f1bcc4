//! Searches in a relational tree: how to recognize them, and how a scan's hidden columns reach the operators that use them.
//!
//! A text match or score is a column of a scan, as the row's key is. A view or a subquery above the scan does not list such
//! columns, so [`Rel::expose`] adds them to its select list.

use std::sync::Arc;

use nodedb_types::DataType;
use nodedb_types::vector::Metric;

use super::{AggregateCall, AggregateKind, JoinKind, OnError, Rel, Scan, SetCallKind, SetKind};
use crate::expr::{ColumnId, Expr};
use crate::function::search::{DEFERRED_MATCH, DEFERRED_SCORE};

type Column = (ColumnId, DataType);

/// A query that is planned and run for each row of another one, so that an index gets that row's values as constants.
#[derive(Debug)]
pub struct Subplan {
    pub rel: Rel,
    /// The columns of `rel` that stand for the values of the outer row.
    pub parameters: Vec<Column>,
    pub columns: Vec<Column>,
    /// Whether a run that fails has no rows instead, as `try` requires. Such a subplan has at most one row.
    pub is_tried: bool,
}

/// If `e` is a text search with a computed query, returns the scan's column for its result, and the query. The scan has
/// NULL as its query until the value is known.
pub fn deferred(e: &Expr) -> Option<(ColumnId, &Expr)> {
    match e {
        Expr::Call {
            function,
            arguments,
            ..
        } if std::ptr::eq(*function, &DEFERRED_MATCH)
            || std::ptr::eq(*function, &DEFERRED_SCORE) =>
        {
            Some((arguments.first()?.as_column()?, arguments.get(1)?))
        }
        _ => None,
    }
}

/// Whether `e` is a distance of vectors or of places.
pub fn is_distance(e: &Expr) -> bool {
    matches!(e, Expr::Call { function, .. }
        if Metric::from_operator(function.name).is_some() || function.name.ends_with("distance"))
}

impl Rel {
    /// Returns the query that this operator runs for each input row, if it is such an operator.
    pub fn subplan(&self) -> Option<&Arc<Subplan>> {
        match self {
            Rel::Expand { calls, .. }
                if let SetCallKind::Subplan(plan) = &calls.first()?.1.kind =>
            {
                Some(plan)
            }
            _ => None,
        }
    }

    /// Returns the scan of a relation that only filters, sorts and projects the rows of one table, as a simple view does.
    pub fn base_table(&self) -> Option<&Scan> {
        match self {
            Rel::Scan(scan) => Some(scan),
            Rel::Filter { input, .. } | Rel::Project { input, .. } | Rel::Sort { input, .. } => {
                input.base_table()
            }
            Rel::Limit { input, .. } if self.is_barrier() => input.base_table(),
            _ => None,
        }
    }

    /// Returns the distance or text score that `e`, an expression over this relation's rows, stands for.
    pub fn ranking_of<'a>(&'a self, e: &'a Expr) -> Option<&'a Expr> {
        let Expr::Column { id, .. } = e else {
            let is_score = deferred(e).is_some() && e.data_type() == DataType::Float8;
            return (is_score || is_distance(e)).then_some(e);
        };
        match self {
            Rel::Scan(scan) => scan
                .extras
                .iter()
                .any(|x| x.is_score() && x.column == *id)
                .then_some(e),
            Rel::Project { input, expressions } => {
                input.ranking_of(&expressions.iter().find(|(own, _)| own == id)?.1)
            }
            Rel::SetOperation { left, columns, .. } => {
                let at = columns.iter().position(|(own, _)| own == id)?;
                let (own, data_type) = *left.columns().get(at)?;
                left.ranking_of(&Expr::column(own, data_type)).map(|_| e)
            }
            other => other
                .inputs()
                .into_iter()
                .find_map(|input| input.ranking_of(e)),
        }
    }

    /// If this operator is the limit of `ORDER BY ranking LIMIT k`, returns the ranked rows and the ranking.
    pub fn top_k(&self) -> Option<(&Rel, &Expr)> {
        match self {
            Rel::Limit {
                input,
                limit: Some(_),
                ..
            } if let Rel::Sort { input, keys } = &**input => {
                Some((input, input.ranking_of(&keys.first()?.expr)?))
            }
            _ => None,
        }
    }

    /// Whether `test` is true for an operator of the tree or of its subqueries.
    pub fn any_operator(&self, test: &dyn Fn(&Rel) -> bool) -> bool {
        let is_inside = |e: &Expr| matches!(e, Expr::Subquery(own) if own.rel.any_operator(test));
        test(self)
            || self.inputs().iter().any(|input| input.any_operator(test))
            || self.expressions().iter().any(|e| e.any(is_inside))
    }

    /// Whether the tree or one of its subqueries has a text search, a facet or a top-k ranking.
    pub fn has_search(&self) -> bool {
        self.any_operator(&|rel| match rel {
            Rel::Scan(scan) => !scan.extras.is_empty() || scan.hints.is_copied,
            other => other.top_k().is_some(),
        })
    }

    /// Makes a column of a scan or another operator below this relation visible above it. Returns false if no such column
    /// can be reached.
    ///
    /// `is_derived` says that the column is a text search of the relation's own columns. Only then can it pass a grouping,
    /// `DISTINCT`, `INTERSECT` or `EXCEPT`.
    pub fn expose(&mut self, column: Column, is_derived: bool) -> bool {
        let (id, data_type) = column;
        match self {
            Rel::Scan(scan) => scan.visible().iter().any(|(own, _)| *own == id),
            Rel::Project { expressions, .. } if expressions.iter().any(|(own, _)| *own == id) => {
                true
            }
            Rel::Project { input, expressions } => {
                let is_below = input.expose(column, is_derived);
                expressions.extend(is_below.then(|| (id, Expr::column(id, data_type))));
                is_below
            }
            Rel::Expand { calls, .. } if calls.iter().any(|(own, _)| *own == id) => true,
            Rel::Aggregate { .. } | Rel::Distinct { on: None, .. } | Rel::SetOperation { .. } => {
                self.columns().iter().any(|(own, _)| *own == id)
                    || self.passes_columns(is_derived) && self.expose_in_groups(column)
            }
            _ if self.passes_columns(is_derived) => self
                .inputs_mut()
                .into_iter()
                .any(|input| input.expose(column, is_derived)),
            other => other.columns().iter().any(|(own, _)| *own == id),
        }
    }

    /// Exposes a text search above an operator that merges equal rows. The operator becomes a grouping.
    fn expose_in_groups(&mut self, (id, data_type): Column) -> bool {
        let own = self.columns();
        if !self
            .inputs_mut()
            .swap_remove(0)
            .expose((id, data_type), true)
        {
            return false;
        }
        match self {
            Rel::Distinct { input, .. } => *self = (**input).clone().grouped_by(&own),
            Rel::SetOperation {
                kind, left, right, ..
            } => {
                let values = |side: &Rel| {
                    side.columns()
                        .into_iter()
                        .map(|(id, of)| Expr::column(id, of))
                };
                let same = values(left)
                    .zip(values(right))
                    .take(own.len())
                    .map(|(l, r)| Expr::Same(Box::new(l), Box::new(r)));
                let rows = Rel::Join {
                    kind: if *kind == SetKind::Except {
                        JoinKind::Anti
                    } else {
                        JoinKind::Semi
                    },
                    on: Expr::all(same.collect()),
                    left: left.clone(),
                    right: right.clone(),
                };
                let renamed = own.iter().map(|(id, _)| *id).zip(values(left));
                let expressions = renamed.chain([(id, Expr::column(id, data_type))]).collect();
                *self = Rel::Project {
                    input: Box::new(rows),
                    expressions,
                }
                .grouped_by(&own);
            }
            _ => {}
        }
        let Rel::Aggregate {
            input,
            keys,
            aggregates,
            ..
        } = self
        else {
            return false;
        };
        let is_determined = input.any_operator(&|rel| {
            let Rel::Scan(scan) = rel else { return false };
            let is_key = |at: &usize| {
                matches!(scan.collection.columns[*at].data_type, DataType::Text(_))
                    && keys.iter().any(|(own, _)| *own == scan.columns[*at])
            };
            scan.extras
                .iter()
                .any(|own| own.column == id && own.index.columns.iter().all(is_key))
        });
        let (value, is_match) = (Expr::column(id, data_type), data_type == DataType::Bool);
        if is_match && is_determined {
            // A condition on a key reaches the index.
            keys.push((id, value));
        } else {
            // Equal texts from different tables can have different results.
            let best = AggregateCall {
                kind: if is_match {
                    AggregateKind::BoolOr
                } else {
                    AggregateKind::Max
                },
                arguments: vec![value],
                distinct: false,
                filter: None,
                order: Vec::new(),
                returns: data_type,
                on_error: OnError::Fail,
            };
            aggregates.push((id, best));
        }
        true
    }

    /// Builds `GROUP BY columns` without aggregates.
    pub fn grouped_by(self, columns: &[Column]) -> Rel {
        Rel::Aggregate {
            input: Box::new(self),
            keys: columns
                .iter()
                .map(|(id, of)| (*id, Expr::column(*id, *of)))
                .collect(),
            sets: None,
            aggregates: Vec::new(),
        }
    }

    /// Whether [`Rel::expose`] can carry a column of an input through this operator.
    pub fn passes_columns(&self, is_derived: bool) -> bool {
        match self {
            Rel::Distinct { on, .. } => is_derived || on.is_some(),
            Rel::Aggregate {
                keys, sets: None, ..
            } => is_derived && !keys.is_empty(),
            Rel::SetOperation {
                kind, all: false, ..
            } => is_derived && *kind != SetKind::Union,
            Rel::Project { .. }
            | Rel::Filter { .. }
            | Rel::Sort { .. }
            | Rel::Limit { .. }
            | Rel::Join { .. }
            | Rel::Window { .. }
            | Rel::Expand { .. } => true,
            _ => false,
        }
    }

    /// [Exposes](Rel::expose) each of `columns` to the operators of the tree that refer to it. Returns those that are
    /// referred to and cannot be reached inside the tree.
    pub fn expose_where_used(&mut self, columns: &[ColumnId], is_derived: bool) -> Vec<Column> {
        let mut used = Vec::new();
        for input in self.inputs_mut() {
            used.extend(input.expose_where_used(columns, is_derived));
        }
        for slot in self.expressions_mut() {
            let taken = std::mem::replace(slot, Expr::bool(true));
            let Ok(done) = taken.transform::<!>(&mut |mut e| {
                match &mut e {
                    Expr::Column { id, data_type, .. } if columns.contains(id) => {
                        used.push((*id, *data_type))
                    }
                    Expr::Subquery(own) => {
                        used.extend(own.rel.expose_where_used(columns, is_derived))
                    }
                    _ => {}
                }
                Ok(e)
            });
            *slot = done;
        }
        used.retain(|column| {
            !self
                .inputs_mut()
                .into_iter()
                .any(|input| input.expose(*column, is_derived))
        });
        used
    }
}
