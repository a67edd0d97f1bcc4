//! The order of an access path: which `ORDER BY` the primary key or an ordered index can give.
//!
//! Columns that the conditions fix to one value are skipped, in the index and in the `ORDER BY`. If the index gives only
//! the first terms, the cores sort its ties by the others (an incremental sort).

use std::cmp::Reverse;

use nodedb_bridge::plan::{Direction, Order, Ties};
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::is_its_key;
use nodedb_expr::rel::{Scan, SortKey};
use nodedb_types::datatype::Physical;
use nodedb_types::schema::ColumnOrder;
use nodedb_types::{Result, key};

use super::path::{Conditions, Path, Tree};
use super::selectivity::Estimator;
use super::{Chain, bare_column};

/// Up to this limit a core keeps only the first rows. Above it the core sorts all rows in memory, so orders that need
/// more than a plain index are left to the executor, which can spill.
pub const TOP_ROWS_MAX: u64 = 4096;

/// A term of an `ORDER BY`: a column's position in the table, and its order.
type Term = (usize, ColumnOrder);

/// An `ORDER BY` over plain columns, for the rows of some conditions.
pub(super) struct Wanted<'a> {
    scan: &'a Scan,
    conditions: Conditions,
    /// The column of the first term as it was written.
    first: Option<usize>,
    /// Without the terms that cannot change the order.
    terms: Vec<Term>,
    /// Whether the row id, or the hidden key of a table without a primary key, follows the terms.
    ends_with_row_key: bool,
    ignores_ties: bool,
}

/// A scan of the primary key or an ordered index that gives the first terms of an `ORDER BY`.
pub(super) struct Walk<'a> {
    tree: Tree<'a>,
    pub path: Option<Path<'a>>,
    /// The number of leading index columns that the rows are sorted by.
    columns: usize,
    direction: Direction,
    /// The number of terms that these columns give.
    terms: usize,
}

impl<'a> Wanted<'a> {
    /// Returns `None` if one of `keys` is not a column of the chain's table, or has a type that indexes cannot sort.
    pub(super) fn new(
        chain: &'a Chain,
        conjuncts: &[Expr],
        keys: &[SortKey],
    ) -> Option<Wanted<'a>> {
        let scan = &chain.scan;
        let conditions = Conditions::new(scan, conjuncts, None);
        let is_by_id = scan.hints.is_key_hidden;
        let last = scan.identity[if is_by_id { 0 } else { 3 }];
        let (mut terms, mut ends_with_row_key) = (Vec::<Term>::new(), is_by_id);
        for key in keys {
            let is_known = |column: &usize| {
                conditions.is_fixed(*column) || terms.iter().any(|term| term.0 == *column)
            };
            if scan.collection.has_key() && scan.collection.key.iter().all(is_known) {
                break;
            }
            let is_sorted = chain.takes_key_order || key::is_in_order(&key.expr.data_type());
            let id = bare_column(&key.expr).filter(|_| is_sorted)?;
            if id == last && !key.descending {
                ends_with_row_key = true;
                break;
            }
            let column = scan.position(id)?;
            if !is_known(&column) {
                let (descending, nulls_first) = (key.descending, key.nulls_first);
                terms.push((
                    column,
                    ColumnOrder {
                        descending,
                        nulls_first,
                    },
                ));
            }
        }
        Some(Wanted {
            scan,
            first: scan.position(bare_column(&keys.first()?.expr)?),
            conditions,
            terms,
            ends_with_row_key,
            ignores_ties: chain.ignores_ties,
        })
    }

    /// Whether the rows are in the wanted order however they come.
    pub(super) fn is_any(&self) -> bool {
        self.terms.is_empty() && !self.ends_with_row_key
    }

    /// Chooses the scan that is likely to meet the fewest unwanted rows. Without a limit only the primary key is used.
    pub(super) fn best(&self, limit: Option<u64>) -> Result<Option<Walk<'a>>> {
        let mut best: Option<(_, Walk<'a>)> = None;
        for mut walk in Tree::all(self.scan).filter_map(|tree| self.walk(tree)) {
            let ties = self.ties(&walk);
            let is_by_key = self.is_by_key(&walk);
            let is_allowed = match limit {
                Some(..=TOP_ROWS_MAX) => true,
                Some(_) if walk.tree.index.is_some() => ties.is_empty(),
                _ => is_by_key && self.first == walk.tree.columns.first().copied(),
            };
            if !is_allowed || !ties.iter().all(|term| self.is_short(term.0)) {
                continue;
            }
            walk.path = self.conditions.path(walk.tree)?;
            let narrowed = walk.path.as_ref().map(|path| path.used.len());
            let worth = (
                walk.columns - walk.terms,
                (walk.terms, narrowed, is_by_key),
                Reverse(walk.tree.columns.len()),
            );
            let is_better = best.as_ref().is_none_or(|(known, other)| {
                self.is_narrower(&walk, other).unwrap_or(worth > *known)
            });
            if is_better {
                best = Some((worth, walk));
            }
        }
        Ok(best.map(|(_, walk)| walk))
    }

    /// Compares two walks that give the same terms by the sampled sizes of their ranges. `None` if neither is clearly smaller.
    fn is_narrower(&self, walk: &Walk<'_>, other: &Walk<'_>) -> Option<bool> {
        let paths = walk.path.as_ref().zip(other.path.as_ref());
        let (own, other) = paths.filter(|_| walk.terms == other.terms)?;
        let estimator = Estimator::of(self.scan)?;
        let (own, other) = (estimator.path_share(own)?, estimator.path_share(other)?);
        (own.max(other) > 2.0 * own.min(other)).then_some(own < other)
    }

    fn walk(&self, tree: Tree<'a>) -> Option<Walk<'a>> {
        let (mut columns, mut terms, mut is_reversed) = (0, 0, None);
        for (at, &column) in tree.columns.iter().enumerate() {
            if self.conditions.is_fixed(column) {
                continue;
            }
            let Some((_, wanted)) = self.terms.get(terms).filter(|term| term.0 == column) else {
                break;
            };
            let mut own = tree.order(at);
            if *is_reversed.get_or_insert(own.descending != wanted.descending) {
                own = own.reversed();
            }
            let nulls_fit = own.nulls_first == wanted.nulls_first
                || self.conditions.is_not_null(self.scan, column);
            if own.descending != wanted.descending || !nulls_fit {
                break;
            }
            (columns, terms) = (at + 1, terms + 1);
        }
        (terms > 0).then_some(Walk {
            tree,
            path: None,
            columns,
            direction: match is_reversed {
                Some(true) => Direction::Descending,
                _ => Direction::Ascending,
            },
            terms,
        })
    }

    fn is_by_key(&self, walk: &Walk<'_>) -> bool {
        walk.tree.index.is_none() && walk.terms == self.terms.len() && !self.ends_with_row_key
    }

    /// The terms that the cores must sort the ties of a walk by. They sort by the ascending key in the end anyway.
    fn ties(&self, walk: &Walk<'_>) -> &[Term] {
        let is_by_key = |from: &usize| {
            let (before, rest) = self.terms.split_at(*from);
            let is_open = |column: &&usize| {
                !self.conditions.is_fixed(**column) && before.iter().all(|term| term.0 != **column)
            };
            let mut key = self.scan.collection.key.iter().filter(is_open);
            rest.iter()
                .all(|(column, order)| key.next() == Some(column) && !order.descending)
        };
        let end = (walk.terms..self.terms.len()).find(is_by_key);
        let end = end.filter(|_| !self.scan.hints.is_key_hidden);
        &self.terms[walk.terms..end.unwrap_or(self.terms.len())]
    }

    /// Whether the values of a column are never stored out of line, so that a core can sort them within a turn.
    fn is_short(&self, column: usize) -> bool {
        let data_type = self.scan.collection.columns[column].data_type;
        let may_be_long = matches!(
            data_type.physical(),
            Physical::Text
                | Physical::Bytea
                | Physical::Jsonb
                | Physical::Numeric(None)
                | Physical::Geometry
                | Physical::Geography
        );
        key::is_key_type(&data_type)
            && (!may_be_long || Tree::all(self.scan).any(|tree| tree.columns.contains(&column)))
    }

    /// Converts a walk to the order of a set query. `shown` is the query's select list.
    pub(super) fn order(&self, walk: Walk<'_>, shown: &[Expr]) -> Result<Order> {
        if self.is_by_key(&walk) {
            return Ok(Order::Key(walk.direction));
        }
        // Ties need no order if the result cannot tell them apart. Equal values such as 1.0 and 1.00 can differ.
        let is_same_in_ties = |(id, data_type)| {
            let column = self.scan.position(id);
            let is_sorted = self.terms[..walk.terms]
                .iter()
                .any(|term| Some(term.0) == column);
            is_sorted && is_its_key(data_type)
        };
        let are_ignored = self.ignores_ties && walk.terms == self.terms.len();
        let ties = if are_ignored || shown.iter().flat_map(Expr::columns).all(is_same_in_ties) {
            Ties::Any
        } else {
            Ties::By(self.ties(&walk).to_vec())
        };
        Ok(Order::Index {
            index: walk.tree.id(),
            columns: walk.columns,
            direction: walk.direction,
            within: walk.path.map(Path::into_op).transpose()?,
            ties,
        })
    }
}
