//! Key templates: the access path of a read, derived before the values of its conditions are known.
//!
//! A template has values or lists for the first columns of one index, and then at most one range or row comparison. Other
//! comparisons of a column become tests on the cores. The remaining conditions are left to a filter.
//!
//! No template is made if the best path could depend on the values: if a condition that the index does not answer reads an
//! indexed column that the ranges do not fix. A set query then compares the sizes of the paths on the cores. The
//! exception is an index whose equalities leave few rows by the table's sample.

use std::cmp::Reverse;
use std::ops::Bound::{self, Included, Unbounded};
use std::sync::Arc;

use nodedb_bridge::op::seek::{SeekColumn, SeekShape};
use nodedb_bridge::plan::Direction;
use nodedb_expr::array::is_array;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::{CompareOp, is_its_key};
use nodedb_expr::rel::{Scan, SortKey};
use nodedb_types::schema::ColumnOrder;
use nodedb_types::sharding::Sharding;
use nodedb_types::{DataType, Value, key};

use super::expression_index::IndexedExpressions;
use super::path::Tree;
use super::selectivity::{Basis, Estimator};
use crate::plan::seek::{Allowed, RowField, SeekRead, bounds_of};
use crate::plan::small::Read;

/// Reading so many rows costs about as much as a set query does without any.
const SHORT_ROWS_MAX: f64 = 100.0;

/// A read as a seek. Its expressions are still those of the read.
pub(crate) struct Template {
    pub read: SeekRead,
    /// The columns that the seek returns.
    pub columns: Vec<(ColumnId, DataType)>,
    /// The conditions that a filter above the seek must test.
    pub rest: Vec<Expr>,
    /// Whether the seek looks up one value of a unique index in all shards.
    pub is_unique_lookup: bool,
}

/// What one condition allows for one column.
type Restriction = Option<(SeekColumn, Allowed)>;

/// The use that conditions and an order can make of one index.
struct Path<'a> {
    tree: Tree<'a>,
    key: Vec<(SeekColumn, Allowed)>,
    /// The number of leading columns that have one value in each range.
    fixed: usize,
    /// The positions of the conditions that the ranges answer.
    used: Vec<usize>,
    /// The position of a row comparison that narrows the ranges, but has fields that the index lacks.
    narrowing: Option<usize>,
    /// The number of leading sort keys by which each range is sorted.
    walked: usize,
    direction: Direction,
}

/// Whether key bytes of this type compare as its values do.
pub(crate) fn has_key_order(data_type: DataType) -> bool {
    key::is_key_type(&data_type) && key::is_in_order(&data_type)
}

/// Whether the table has only stored rows that the statement may see, and that it may sort by their keys (S1).
fn is_plain(scan: &Scan) -> bool {
    let (table, hints) = (&scan.collection, &scan.hints);
    let is_hidden = scan.allowed.is_some() || scan.is_fenced;
    let is_special = table.id.is_system()
        || table.engine.has_columns()
        || table.is_partitioned()
        || table.is_cold()
        || table.history_columns().is_some()
        || is_array(table);
    let is_search = !scan.extras.is_empty() || hints.is_copied;
    !(is_hidden || hints.is_key_hidden || hints.is_oblivious || is_special || is_search)
}

fn is_true(e: &Expr) -> bool {
    match e {
        Expr::Not(inner) => inner.constant() == Some(&Value::Bool(false)),
        _ => e.constant() == Some(&Value::Bool(true)),
    }
}

/// The table column that an expression is, apart from lossless casts.
fn column_of(scan: &Scan, e: &Expr) -> Option<SeekColumn> {
    let position = scan.position(e.as_column()?)?;
    let data_type = scan.collection.columns[position].data_type.unrounded();
    has_key_order(data_type).then_some(SeekColumn {
        position,
        data_type,
        order: ColumnOrder::default(),
    })
}

fn between(low: Bound<Expr>, high: Bound<Expr>) -> Allowed {
    Allowed::Between(Box::new([low, high]))
}

/// Whether an expression reads no column of the table.
fn is_known(scan: &Scan, e: &Expr) -> bool {
    let is_own = |id: &ColumnId| scan.position(*id).is_some() || scan.identity.contains(id);
    !e.columns().iter().any(|(id, _)| is_own(id))
}

/// Reads a comparison of a column with a known value.
fn comparison(scan: &Scan, e: &Expr) -> Option<RowField> {
    let (op, operand, value) = match e {
        Expr::Compare(op, left, right) if is_known(scan, right) => (*op, left, right),
        Expr::Compare(op, left, right) if is_known(scan, left) => (op.flipped(), right, left),
        _ => return None,
    };
    let (column, value) = (column_of(scan, operand)?, Expr::clone(value));
    Some(RowField { column, op, value })
}

/// Reads a row comparison in the form that the binder gives it: `a < x OR (a = x AND (b < y OR …))`.
fn row_comparison(scan: &Scan, mut e: &Expr) -> Option<Vec<RowField>> {
    let mut fields = Vec::new();
    while let Expr::Or(branches) = e {
        let [strict, Expr::And(terms)] = &branches[..] else {
            return None;
        };
        let [tie, rest] = &terms[..] else {
            return None;
        };
        let (field, tie) = (comparison(scan, strict)?, comparison(scan, tie)?);
        let is_same = field.column.position == tie.column.position && field.value == tie.value;
        if !is_same || tie.op != CompareOp::Eq || !matches!(field.op, CompareOp::Lt | CompareOp::Gt)
        {
            return None;
        }
        fields.push(field);
        e = rest;
    }
    fields.push(comparison(scan, e).filter(|last| bounds_of(last.op, ()).is_some())?);
    Some(fields)
}

/// Returns the leading fields of a row comparison that an index has from its column `place` on. If fields are left out, the
/// last one includes its value.
fn indexed_fields(tree: &Tree<'_>, place: usize, fields: &[RowField]) -> Vec<RowField> {
    let mut own = Vec::new();
    for (field, at) in fields.iter().zip(place..) {
        if tree.columns.get(at) != Some(&field.column.position) {
            break;
        }
        let mut field = field.clone();
        field.column.order = tree.order(at);
        own.push(field);
    }
    if own.len() < fields.len()
        && let Some(last) = own.last_mut()
    {
        last.op = match last.op {
            CompareOp::Lt => CompareOp::LtEq,
            _ => CompareOp::GtEq,
        };
    }
    own
}

fn restriction(scan: &Scan, e: &Expr) -> Restriction {
    let is_known = |e: &Expr| is_known(scan, e);
    let (operand, allowed): (&Expr, Allowed) = match e {
        Expr::Column { .. } => (e, Allowed::One(Expr::bool(true))),
        Expr::Not(inner) => match &**inner {
            Expr::IsNull(operand) => (&**operand, between(Unbounded, Unbounded)),
            operand => (operand, Allowed::One(Expr::bool(false))),
        },
        Expr::Compare(..) => {
            let RowField { column, op, value } = comparison(scan, e)?;
            let allowed = match op {
                CompareOp::Eq => Allowed::One(value),
                _ => Allowed::Between(Box::new(bounds_of(op, value)?)),
            };
            return Some((column, allowed));
        }
        Expr::Or(_) => {
            let fields = row_comparison(scan, e)?;
            return Some((fields[0].column, Allowed::Beyond(fields)));
        }
        Expr::InList(operand, list) if list.iter().all(is_known) => {
            (&**operand, Allowed::List(list.clone()))
        }
        Expr::InArray(operand, array) if is_known(array) => {
            (&**operand, Allowed::Elements(Expr::clone(array)))
        }
        _ => return None,
    };
    Some((column_of(scan, operand)?, allowed))
}

impl<'a> Path<'a> {
    fn new(tree: Tree<'a>, restrictions: &[Restriction]) -> Path<'a> {
        let (mut key, mut used, mut fixed) = (Vec::new(), Vec::new(), 0);
        let mut narrowing = None;
        for (place, position) in tree.columns.iter().enumerate() {
            let mut own: Vec<(usize, SeekColumn, &Allowed)> = Vec::new();
            for (at, restriction) in restrictions.iter().enumerate() {
                if let Some((column, allowed)) = restriction
                    && column.position == *position
                {
                    let order = tree.order(place);
                    own.push((at, SeekColumn { order, ..*column }, allowed));
                }
            }
            // Of two equalities the last is taken, because those with the outer row come last.
            let narrowest = own
                .iter()
                .rev()
                .min_by_key(|(_, _, allowed)| match allowed {
                    Allowed::One(_) => 0,
                    Allowed::List(_) | Allowed::Elements(_) => 1,
                    Allowed::Beyond(_) => 2,
                    Allowed::Between(_) => 3,
                });
            let Some(&(at, column, allowed)) = narrowest else {
                break;
            };
            if let Allowed::Beyond(fields) = allowed {
                let own = indexed_fields(&tree, place, fields);
                if own.len() == fields.len() {
                    used.push(at);
                } else {
                    narrowing = Some(at);
                }
                key.push((column, Allowed::Beyond(own)));
                break;
            }
            if !matches!(allowed, Allowed::Between(_)) {
                key.push((column, allowed.clone()));
                used.push(at);
                fixed += 1;
                continue;
            }
            let (mut low, mut high): (Bound<Expr>, Bound<Expr>) = (Unbounded, Unbounded);
            for (at, _, allowed) in own {
                let Allowed::Between(bounds) = allowed else {
                    continue;
                };
                match &**bounds {
                    [Unbounded, Unbounded] => {}
                    [bound, Unbounded] if matches!(low, Unbounded) => low = bound.clone(),
                    [Unbounded, bound] if matches!(high, Unbounded) => high = bound.clone(),
                    _ => continue,
                }
                used.push(at);
            }
            key.push((column, between(low, high)));
            break;
        }
        Path {
            tree,
            key,
            fixed,
            used,
            narrowing,
            walked: 0,
            direction: Direction::Ascending,
        }
    }

    /// Chooses the direction that gives the most leading keys of `order`.
    fn sorted(mut self, scan: &Scan, order: &[SeekColumn]) -> Path<'a> {
        let (columns, table) = (self.tree.columns, &scan.collection);
        let (mut next, mut is_reversed) = (self.fixed, None);
        for wanted in order {
            if !columns[..self.fixed].contains(&wanted.position) {
                if columns.get(next) != Some(&wanted.position) {
                    break;
                }
                let mut own = self.tree.order(next);
                if *is_reversed.get_or_insert(own.descending != wanted.order.descending) {
                    own = own.reversed();
                }
                let nulls_fit = own.nulls_first == wanted.order.nulls_first
                    || next < self.key.len()
                    || table.is_key(wanted.position)
                    || table.columns[wanted.position].not_null;
                if own.descending != wanted.order.descending || !nulls_fit {
                    break;
                }
                next += 1;
            }
            self.walked += 1;
        }
        if is_reversed == Some(true) {
            self.direction = Direction::Descending;
        }
        self
    }

    /// Whether each range has at most one row.
    fn is_unique(&self) -> bool {
        let is_whole = self.fixed == self.tree.columns.len();
        is_whole && self.tree.index.is_none_or(|index| index.unique.is_some())
    }

    fn is_by_key(&self) -> bool {
        self.tree.index.is_none() && self.is_unique()
    }

    /// Whether the ranges tell their shards. Returns `None` if only a set query could be routed.
    fn is_routed(&self, scan: &Scan, terms: &[Expr]) -> Option<bool> {
        let columns = scan.collection.shard_columns();
        if columns.is_empty() {
            return Some(false);
        }
        // The bytes of a descending column are not those that are hashed.
        if self.tree.columns[..self.fixed].starts_with(columns)
            && (0..columns.len()).all(|at| !self.tree.order(at).descending)
        {
            return Some(true);
        }
        let is_read = |at: &usize| {
            let mut read = terms.iter().flat_map(Expr::columns);
            read.any(|(id, _)| scan.position(id) == Some(*at))
        };
        (!columns.iter().all(is_read)).then_some(false)
    }
}

/// Chooses the index. Returns `None` if none restricts or sorts the rows, or if another might be better for some values.
fn best_path<'a>(
    scan: &'a Scan,
    terms: &[Expr],
    restrictions: &[Restriction],
    order: &[SeekColumn],
) -> Option<Path<'a>> {
    let paths = Tree::all(scan).map(|tree| Path::new(tree, restrictions).sorted(scan, order));
    let path = paths.max_by_key(|path| {
        let conditions = path.used.len() + usize::from(path.narrowing.is_some());
        let worth = (path.is_unique(), conditions, path.walked);
        let width = Reverse(path.tree.columns.len());
        (path.is_by_key(), worth, width, path.tree.index.is_none())
    })?;
    let is_indexed = |(id, _): (ColumnId, DataType)| {
        scan.position(id).is_some_and(|at| {
            let mut indexes = scan.indexes.iter();
            let is_in_index =
                scan.collection.is_key(at) || indexes.any(|index| index.columns.contains(&at));
            is_in_index && !path.tree.columns[..path.fixed].contains(&at)
        })
    };
    let unused =
        (0..terms.len()).filter(|at| !path.used.contains(at) && path.narrowing != Some(*at));
    let has_rival = unused.flat_map(|at| terms[at].columns()).any(is_indexed);
    let is_useful = !path.key.is_empty() || path.walked > 0;
    if has_rival && !path.is_unique() {
        return short_path(scan, terms, restrictions, order);
    }
    is_useful.then_some(path)
}

/// Returns the path with the fewest estimated rows, if no other path could save much.
fn short_path<'a>(
    scan: &'a Scan,
    terms: &[Expr],
    restrictions: &[Restriction],
    order: &[SeekColumn],
) -> Option<Path<'a>> {
    let paths = Tree::all(scan).map(|tree| Path::new(tree, restrictions).sorted(scan, order));
    let estimated = paths.filter(|path| path.fixed > 0).filter_map(|path| {
        let mut estimator = Estimator::of(scan)?;
        let rows = estimator.rows(path.used[..path.fixed].iter().map(|at| &terms[*at]));
        (estimator.basis != Basis::Guess && rows <= SHORT_ROWS_MAX).then_some((rows, path))
    });
    let fewest = estimated.min_by(|(rows, path), (others, other)| {
        let worth = |path: &Path<'_>| Reverse((path.used.len(), path.walked));
        rows.total_cmp(others).then(worth(path).cmp(&worth(other)))
    });
    fewest.map(|(_, path)| path)
}

fn sort_column(scan: &Scan, indexed: &IndexedExpressions<'_>, key: &SortKey) -> Option<SeekColumn> {
    let order = ColumnOrder {
        descending: key.descending,
        nulls_first: key.nulls_first,
    };
    let column = column_of(scan, &indexed.value(key.expr.clone()))?;
    Some(SeekColumn { order, ..column })
}

impl Template {
    /// Derives the template of a read. Returns `None` if the read needs a set query.
    pub(crate) fn of(read: &Read) -> Option<Template> {
        let scan = &read.scan;
        if read.policy.is_some() || !is_plain(scan) {
            return None;
        }
        let mut conditions = Vec::from_iter(read.conditions.iter().filter(|e| !is_true(e)));
        let first_lookup = conditions.len();
        conditions.extend(read.lookups.iter().map(|(e, _)| e));
        let indexed = IndexedExpressions::of(scan, &read.conditions);
        let terms = Vec::from_iter(conditions.iter().map(|e| indexed.term(Expr::clone(e))));
        let restrictions = Vec::from_iter(terms.iter().map(|e| restriction(scan, e)));
        let order = read.order.iter();
        let order = order.map(|key| sort_column(scan, &indexed, key));
        let order = order.collect::<Option<Vec<_>>>()?;
        let path = best_path(scan, &terms, &restrictions, &order)?;
        // Otherwise every outer row would read the same rows.
        if !read.lookups.is_empty() && path.used.iter().all(|at| *at < first_lookup) {
            return None;
        }
        let (mut tested, mut tests, mut rest) = (Vec::new(), Vec::new(), Vec::<Expr>::new());
        for (at, restriction) in restrictions.into_iter().enumerate() {
            match restriction.filter(|_| at < first_lookup) {
                _ if path.used.contains(&at) => {}
                Some((column, Allowed::One(e))) => {
                    tested.push(column);
                    tests.push([Included(e.clone()), Included(e)]);
                }
                Some((column, Allowed::Between(bounds))) => {
                    tested.push(column);
                    tests.push(*bounds);
                }
                _ => rest.push(conditions[at].clone()),
            }
        }
        let mut columns = read.columns.clone();
        for (id, data_type) in rest.iter().flat_map(Expr::columns) {
            if scan.position(id).is_some() && columns.iter().all(|(own, _)| *own != id) {
                columns.push((id, data_type));
            }
        }
        let positions = columns.iter().map(|(id, _)| scan.position(*id));
        let (is_routed, is_by_key) = (path.is_routed(scan, &terms)?, path.is_by_key());
        let is_single = scan.collection.properties.sharding == Sharding::Single;
        let is_spread = !is_routed && !is_by_key && !is_single;
        let is_unique_lookup = is_spread && path.is_unique() && read.lookups.is_empty();
        let is_same_in_ties = |(id, data_type): &(ColumnId, DataType)| {
            let is_sorted = order
                .iter()
                .any(|own| Some(own.position) == scan.position(*id));
            is_sorted && is_its_key(*data_type)
        };
        let is_in_order = !order.is_empty() && path.walked == order.len();
        let shape = SeekShape {
            collection: scan.collection.id,
            index: path.tree.id(),
            is_by_key,
            direction: path.direction,
            walked: path.walked,
            takes_any_ties: is_in_order && columns.iter().all(is_same_in_ties),
            is_by_id: is_single && order.is_empty(),
            order,
            tested,
            columns: positions.collect::<Option<_>>()?,
        };
        Some(Template {
            read: SeekRead {
                shape: Arc::new(shape),
                collection: scan.collection.clone(),
                key: path.key,
                tests,
                is_routed,
            },
            columns,
            rest,
            is_unique_lookup,
        })
    }
}
