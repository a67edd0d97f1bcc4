//! Access paths: the ranges of the primary key or of an ordered index that hold the rows of some conditions.
//!
//! 1. Each condition becomes a tree of `AND` and `OR` over [`Restriction`]s. A row comparison and a list of rows are
//!    such trees already.
//! 2. For one index, the trees are multiplied out to alternatives. Conditions on other columns count as true.
//! 3. Each alternative becomes a span: values for the first columns, and then at most one range.
//!
//! A path has every row for which all conditions are true. It *answers* a condition if that is true for all its rows.
//! Paths may be used only where an unknown (NULL) condition counts as false.

use std::cmp::Ordering;
use std::collections::{BTreeSet, HashSet};
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use nodedb_bridge::op::IndexOp;
use nodedb_bridge::op::ordered::{self, Leading, List, Op, Span};
use nodedb_bridge::plan::{KeyList, SortedKeys, Source};
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::Scan;
use nodedb_types::schema::ColumnOrder;
use nodedb_types::{DataType, Index, IndexId, Result, Value, budget, key, threshold};

use super::restriction::Restriction;

/// The most ranges that several lists or `OR`s are multiplied out to. Beyond it, the later ones are tested on the rows.
/// One list may have any length.
const RANGES_MAX: usize = 4096;
/// The most restrictions of one alternative. Further conditions are tested on the rows.
const RESTRICTIONS_MAX: usize = 64;

/// The primary key or an ordered index of a table.
#[derive(Clone, Copy)]
pub(super) struct Tree<'a> {
    /// `None` is the primary key.
    pub index: Option<&'a Index>,
    /// The positions of its columns in the table.
    pub columns: &'a [usize],
}

impl<'a> Tree<'a> {
    pub(super) fn key(scan: &'a Scan) -> Tree<'a> {
        Tree {
            index: None,
            columns: &scan.collection.key,
        }
    }

    /// Returns the declared primary key of the scanned table, and then its ordered indexes.
    pub(super) fn all(scan: &'a Scan) -> impl Iterator<Item = Tree<'a>> {
        let ordered = scan
            .indexes
            .iter()
            .filter(|index| index.method == ordered::CONTRACT.method);
        let key = scan.collection.has_primary_key().then(|| Tree::key(scan));
        key.into_iter().chain(ordered.map(|index| Tree {
            index: Some(index),
            columns: &index.columns,
        }))
    }

    pub(super) fn id(self) -> Option<IndexId> {
        self.index.map(|index| index.id)
    }

    /// Returns the order of the index column `at` in an ascending scan.
    pub(super) fn order(self, at: usize) -> ColumnOrder {
        self.index
            .map(|index| index.walk_order(at))
            .unwrap_or_default()
    }
}

enum Condition {
    One(Restriction),
    And(Vec<Condition>),
    Or(Vec<Condition>),
    Other,
}

/// Restrictions that hold together, each with the position of its condition.
type Alternative<'c> = Vec<(usize, &'c Restriction)>;

/// The conditions that all rows of a scan satisfy, prepared for the choice of access paths.
pub(super) struct Conditions {
    terms: Vec<Condition>,
}

/// The part of the primary key or of an ordered index that holds the rows of some conditions.
pub(super) struct Path<'a> {
    pub tree: Tree<'a>,
    /// Empty if the conditions contradict each other.
    pub spans: Vec<Span>,
    /// What narrows the path, as pairs of a condition's position and a table column.
    pub used: BTreeSet<(usize, usize)>,
    /// For each condition, whether it is true for all rows of the path.
    pub answered: Vec<bool>,
    /// Whether the path has values that a subquery returned.
    pub is_computed: bool,
}

impl Conditions {
    /// Prepares `terms` for the paths of the primary key and all ordered indexes. `outer` has further conditions that the
    /// rows satisfy, if `terms` is a branch of an `OR`. Its single restrictions follow `terms`.
    pub(super) fn new(scan: &Scan, terms: &[Expr], outer: Option<&Conditions>) -> Conditions {
        let is_indexed = |column| Tree::all(scan).any(|tree| tree.columns.contains(&column));
        let mut terms = Condition::each(scan, terms, &is_indexed);
        let outer = outer.into_iter().flat_map(Conditions::restrictions);
        let fixed = outer.filter(|one| one.is_fixed()).take(RESTRICTIONS_MAX);
        terms.extend(fixed.cloned().map(Condition::One));
        Conditions { terms }
    }

    /// Prepares `terms` for the path of the primary key only.
    pub(super) fn on_key(scan: &Scan, terms: &[Expr]) -> Conditions {
        Conditions::on_columns(scan, terms, &scan.collection.key)
    }

    /// Prepares what `terms` say about the table columns at the positions `columns`.
    pub(super) fn on_columns(scan: &Scan, terms: &[Expr], columns: &[usize]) -> Conditions {
        let terms = Condition::each(scan, terms, &|column| columns.contains(&column));
        Conditions { terms }
    }

    /// Returns alternatives that together have all rows of the conditions. Each has a list of values, or `IS NULL`, for each
    /// of `columns`. Returns `None` if the conditions do not list the values of some column.
    pub(super) fn values(&self, columns: &[usize]) -> Option<Vec<Vec<&Op>>> {
        let mut alternatives = vec![Vec::new()];
        for (at, term) in self.terms.iter().enumerate() {
            multiply(
                &mut alternatives,
                &term.alternatives(at, &|_| true, &mut true),
            );
        }
        let lists = alternatives.iter().map(|alternative| {
            let shortest = |column: &usize| {
                let own = alternative.iter().filter(|(_, one)| one.column == *column);
                own.map(|&(_, one)| &one.op)
                    .filter(|op| matches!(op, Op::In(_) | Op::IsNull))
                    .min_by_key(|op| count_of(op))
            };
            columns.iter().map(shortest).collect()
        });
        lists.collect()
    }

    /// Returns the conditions that are a single restriction.
    pub(super) fn restrictions(&self) -> impl Iterator<Item = &Restriction> {
        self.terms.iter().filter_map(|term| match term {
            Condition::One(one) => Some(one),
            _ => None,
        })
    }

    /// Whether a column has the same value in all rows of the conditions.
    pub(super) fn is_fixed(&self, column: usize) -> bool {
        self.restrictions()
            .any(|one| one.column == column && one.is_fixed())
    }

    /// Whether a column is NULL in no row of the conditions.
    pub(super) fn is_not_null(&self, scan: &Scan, column: usize) -> bool {
        let table = &scan.collection;
        let excludes_null = |one: &Restriction| one.column == column && one.op != Op::IsNull;
        table.columns[column].not_null
            || table.is_key(column)
            || self.restrictions().any(excludes_null)
    }

    /// Derives the path through `tree`. Returns `None` if the conditions do not restrict its first column.
    pub(super) fn path<'a>(&self, tree: Tree<'a>) -> Result<Option<Path<'a>>> {
        if !self
            .terms
            .iter()
            .any(|term| term.restricts(tree.columns[0]))
        {
            return Ok(None);
        }
        let mut path = Path {
            tree,
            spans: Vec::new(),
            used: BTreeSet::new(),
            answered: vec![true; self.terms.len()],
            is_computed: false,
        };
        let mut alternatives: Vec<Alternative<'_>> = vec![Vec::new()];
        for (at, term) in self.terms.iter().enumerate() {
            if let (Condition::One(one), [only]) = (term, &mut alternatives[..])
                && only.len() < RESTRICTIONS_MAX
            {
                path.answered[at] = tree.columns.contains(&one.column);
                only.extend(path.answered[at].then_some((at, one)));
                continue;
            }
            let own = term.alternatives(
                at,
                &|column| tree.columns.contains(&column),
                &mut path.answered[at],
            );
            path.answered[at] &= multiply(&mut alternatives, &own);
        }
        let room = threshold(RANGES_MAX, 4) / alternatives.len().max(1);
        let is_alone = alternatives.len() == 1;
        let (mut used, mut narrowing) = (BTreeSet::new(), None::<Vec<usize>>);
        for alternative in &alternatives {
            match Self::span(alternative, room, is_alone, &mut path)? {
                Some(span) if span.is_empty() => return Ok(None),
                Some(span) if is_alone => {
                    return Ok(Some(Path {
                        spans: vec![span],
                        ..path
                    }));
                }
                Some(span) => {
                    let terms = Vec::from_iter(path.used.iter().map(|(term, _)| *term));
                    narrowing
                        .get_or_insert_with(|| terms.clone())
                        .retain(|term| terms.contains(term));
                    path.spans.push(span);
                }
                None => {}
            }
            used.extend(std::mem::take(&mut path.used));
        }
        // An `OR` narrows the path only if all its branches do.
        used.retain(|(term, _)| narrowing.as_ref().is_none_or(|terms| terms.contains(term)));
        path.used = used;
        if path.used.is_empty() && !path.spans.is_empty() {
            return Ok(None);
        }
        Ok(Some(path))
    }

    /// The span of one alternative, or `None` if it has no rows. `room` is the number of ranges that it may have.
    fn span(
        alternative: &Alternative<'_>,
        room: usize,
        is_alone: bool,
        path: &mut Path<'_>,
    ) -> Result<Option<Span>> {
        let (mut span, mut ranges, mut unused) = (Vec::new(), 1, alternative.clone());
        for &column in path.tree.columns {
            budget::reserve(size_of::<Op>());
            let fits = |(_, one): &mut (usize, &Restriction)| {
                let count = count_of(&one.op);
                one.column == column
                    && (count <= 1 || ranges * count <= room || is_alone && ranges == 1)
            };
            let mut narrowest = None;
            for (term, one) in unused.extract_if(.., fits) {
                path.used.insert((term, column));
                path.is_computed |= one.is_computed;
                path.answered[term] &= one.is_exact;
                narrowest = Some(match narrowest {
                    Some(known) => intersection(known, one.op.clone())?,
                    None => one.op.clone(),
                });
            }
            let Some(op) = narrowest else {
                break;
            };
            ranges *= count_of(&op);
            if ranges == 0 || op == Op::IsNull && path.tree.index.is_none() {
                return Ok(None);
            }
            span.push(op);
            if let Some(Op::Range { .. }) = span.last() {
                break;
            }
        }
        for (term, _) in unused {
            path.answered[term] = false;
        }
        Ok(Some(span))
    }
}

impl Condition {
    /// Converts each term. Only the wanted columns get restrictions.
    fn each(scan: &Scan, terms: &[Expr], is_wanted: &dyn Fn(usize) -> bool) -> Vec<Condition> {
        let convert = |e: &Expr| Condition::of(scan, e, true, is_wanted);
        terms.iter().map(convert).collect()
    }

    /// The condition that `e` has the value `truth`. De Morgan's laws also hold with unknown values.
    fn of(scan: &Scan, e: &Expr, truth: bool, is_wanted: &dyn Fn(usize) -> bool) -> Condition {
        budget::tick();
        let of = |e: &Expr, truth: bool| Condition::of(scan, e, truth, is_wanted);
        let one =
            |e: &Expr| Restriction::of(scan, e, is_wanted).map_or(Condition::Other, Condition::One);
        match e {
            Expr::And(terms) | Expr::Or(terms) => {
                let terms: Vec<Condition> = terms.iter().map(|term| of(term, truth)).collect();
                if matches!(e, Expr::And(_)) == truth {
                    Condition::And(terms)
                } else {
                    Condition::Or(terms)
                }
            }
            Expr::Not(inner) => of(inner, !truth),
            Expr::Constant(value, _) if *value != Value::Bool(truth) => Condition::Or(Vec::new()),
            Expr::Compare(CompareOp::Eq, inner, other)
                if let Some(Value::Bool(is)) = other.constant() =>
            {
                of(inner, *is == truth)
            }
            Expr::Same(inner, other) if truth && let Some(Value::Bool(is)) = other.constant() => {
                of(inner, *is)
            }
            Expr::Compare(CompareOp::NotEq, left, right)
                if truth && right.constant().is_some() && is_in_partial_index(scan, left) =>
            {
                let side = |op| one(&Expr::Compare(op, left.clone(), right.clone()));
                Condition::Or(vec![side(CompareOp::Lt), side(CompareOp::Gt)])
            }
            _ if truth => one(e),
            Expr::Compare(op, left, right) => {
                let opposite = match op {
                    CompareOp::Eq => CompareOp::NotEq,
                    CompareOp::NotEq => CompareOp::Eq,
                    CompareOp::Lt => CompareOp::GtEq,
                    CompareOp::LtEq => CompareOp::Gt,
                    CompareOp::Gt => CompareOp::LtEq,
                    CompareOp::GtEq => CompareOp::Lt,
                };
                one(&Expr::Compare(opposite, left.clone(), right.clone()))
            }
            Expr::Column { .. } | Expr::IsNull(_) => one(&e.clone().negate()),
            _ => Condition::Other,
        }
    }

    /// Whether every alternative has a restriction of the column.
    fn restricts(&self, column: usize) -> bool {
        match self {
            Condition::One(one) => one.column == column,
            Condition::And(terms) => terms.iter().any(|term| term.restricts(column)),
            Condition::Or(terms) => terms.iter().all(|term| term.restricts(column)),
            Condition::Other => false,
        }
    }

    /// The disjunctive normal form over the wanted columns. Clears `is_whole` if a part is left out.
    fn alternatives(
        &self,
        at: usize,
        is_wanted: &dyn Fn(usize) -> bool,
        is_whole: &mut bool,
    ) -> Vec<Alternative<'_>> {
        let mut all = vec![Vec::new()];
        match self {
            Condition::One(one) if is_wanted(one.column) => all[0].push((at, one)),
            Condition::One(_) | Condition::Other => *is_whole = false,
            Condition::And(terms) => {
                for term in terms {
                    let own = term.alternatives(at, is_wanted, is_whole);
                    *is_whole &= multiply(&mut all, &own);
                }
            }
            Condition::Or(terms) => {
                let mut any = Vec::new();
                for term in terms {
                    let own = term.alternatives(at, is_wanted, is_whole);
                    let is_multiplied = matches!(term, Condition::And(_)) && own.len() > 1;
                    if own.iter().any(Vec::is_empty) || is_multiplied && any.len() > RANGES_MAX {
                        *is_whole = false;
                        return all;
                    }
                    any.extend(own);
                }
                return any;
            }
        }
        all
    }
}

/// Whether `e` is a column of a partial index. Such an index has entries for all rows, and its condition usually excludes
/// most of them. So the two ranges of a condition with `<>` are worth searching.
fn is_in_partial_index(scan: &Scan, e: &Expr) -> bool {
    let Expr::Column { id, data_type, .. } = e else {
        return false;
    };
    let has_it = |index: &Arc<Index>| {
        let position = scan.position(*id);
        index.condition.is_some() && position.is_some_and(|at| index.columns.contains(&at))
    };
    *data_type != DataType::Bool && scan.indexes.iter().any(has_it)
}

/// Replaces `all` by its conjunction with `other`. Returns false, and changes nothing, if the result would be too large.
fn multiply<'c>(all: &mut Vec<Alternative<'c>>, other: &[Alternative<'c>]) -> bool {
    budget::tick();
    let longest = |of: &[Alternative<'c>]| of.iter().map(Vec::len).max().unwrap_or(0);
    match other {
        [only] if only.is_empty() => {}
        _ if longest(all) + longest(other) > RESTRICTIONS_MAX => return false,
        [only] => all.iter_mut().for_each(|own| own.extend(only)),
        _ if all.len() > 1 && all.len() * other.len() > threshold(RANGES_MAX, 4) => return false,
        _ => {
            let pairs = all
                .iter()
                .flat_map(|own| other.iter().map(|more| [&own[..], more].concat()));
            *all = pairs.collect();
        }
    }
    true
}

/// The number of ranges that a restriction has.
fn count_of(op: &Op) -> usize {
    match op {
        Op::In(values) => values.len(),
        _ => 1,
    }
}

fn encoded(bound: &Bound<Value>) -> Result<Bound<Vec<u8>>> {
    Ok(match bound {
        Bound::Included(value) => Bound::Included(key::of(value)?),
        Bound::Excluded(value) => Bound::Excluded(key::of(value)?),
        Bound::Unbounded => Bound::Unbounded,
    })
}

/// The values of a column that two restrictions both allow.
fn intersection(a: Op, b: Op) -> Result<Op> {
    let filtered = |values: Vec<Value>, is_kept: &dyn Fn(&Vec<u8>) -> bool| {
        let mut kept = Vec::new();
        for value in values {
            kept.extend(is_kept(&key::of(&value)?).then_some(value));
        }
        Ok(Op::In(kept))
    };
    match (a, b) {
        (Op::IsNull, Op::IsNull) => Ok(Op::IsNull),
        (Op::In(values), Op::In(others)) => {
            let others = others.iter().map(key::of).collect::<Result<HashSet<_>>>()?;
            filtered(values, &|key| others.contains(key))
        }
        (Op::In(values), Op::Range { low, high }) | (Op::Range { low, high }, Op::In(values)) => {
            let range = (encoded(&low)?, encoded(&high)?);
            filtered(values, &|key| range.contains(key))
        }
        (
            Op::Range { low, high },
            Op::Range {
                low: from,
                high: to,
            },
        ) => Ok(Op::Range {
            low: tighter(low, from, Ordering::Greater)?,
            high: tighter(high, to, Ordering::Less)?,
        }),
        _ => Ok(Op::In(Vec::new())),
    }
}

/// The bound that allows fewer values. `inward` is how its value compares with that of the other.
fn tighter(a: Bound<Value>, b: Bound<Value>, inward: Ordering) -> Result<Bound<Value>> {
    use Bound::{Excluded, Included, Unbounded};
    let is_first = match (&a, &b) {
        (_, Unbounded) => true,
        (Unbounded, _) => false,
        (Included(x) | Excluded(x), Included(y) | Excluded(y)) => {
            match key::of(x)?.cmp(&key::of(y)?) {
                Ordering::Equal => matches!(a, Excluded(_)),
                order => order == inward,
            }
        }
    };
    Ok(if is_first { a } else { b })
}

impl Path<'_> {
    /// The largest number of index columns that one span restricts.
    pub(super) fn depth(&self) -> usize {
        self.spans.iter().map(Vec::len).max().unwrap_or(0)
    }

    /// Whether the path is a list of whole primary keys.
    pub(super) fn is_key_list(&self) -> bool {
        let is_whole =
            |span: &Span| matches!(span.get(self.tree.columns.len() - 1), Some(Op::In(_)));
        self.tree.index.is_none() && self.spans.iter().all(is_whole)
    }

    /// Encodes the keys of a list of whole primary keys, in the order in which they were written.
    pub(super) fn keys(&self) -> Result<Vec<Box<[u8]>>> {
        let mut keys = Vec::new();
        for span in &self.spans {
            keys.extend(ordered::prefixes(&[], span)?);
        }
        Ok(keys)
    }

    /// Removes and returns the values of a path that is one list for the first column.
    fn take_list(&mut self) -> Option<Vec<Value>> {
        let is_list = !self.is_computed
            && self
                .spans
                .iter()
                .all(|span| matches!(span[..], [Op::In(_)]));
        let values = |op| match op {
            Op::In(values) => values,
            _ => Vec::new(),
        };
        is_list.then(|| self.spans.drain(..).flatten().flat_map(values).collect())
    }

    /// Converts the path to a predicate of its index.
    pub(super) fn into_op(mut self) -> Result<Op> {
        if let Some(values) = self.take_list() {
            return ordered::listed(Op::In(values));
        }
        if let [span] = &mut self.spans[..]
            && let [Op::Range { .. }] = span[..]
        {
            return Ok(span.remove(0));
        }
        for op in self.spans.iter_mut().flatten().filter(|_| self.is_computed) {
            if let Op::In(values) = op {
                *op = Op::Listed(List::of_sorted(SortedKeys::of_values(values)?));
            }
        }
        let orders = Vec::from_iter((0..self.depth()).map(|at| self.tree.order(at)));
        Leading::op(&orders, self.spans)
    }

    /// Converts the path to a predicate of a set query.
    pub(super) fn into_source(mut self, scan: &Scan) -> Result<Source> {
        if let Some(index) = self.tree.id() {
            let op = if self.spans == [[Op::IsNull]] {
                Op::IsNull
            } else {
                self.into_op()?
            };
            let op = IndexOp::Ordered(op);
            return Ok(Source::Index { index, op });
        }
        let Some((shards, seed)) = scan.shards.filter(|_| self.is_key_list()) else {
            return self.into_op().map(Source::Keys);
        };
        let placed = |key: Box<[u8]>| (scan.collection.shard_of(&key, seed, shards), key);
        Ok(Source::KeyList(Arc::new(match self.take_list() {
            Some(values) => KeyList::new(&scan.collection, values, shards, seed)?,
            None => KeyList::of_bytes(self.keys()?.into_iter().map(placed), shards),
        })))
    }
}
