//! Conditions as sources of a set query.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_bridge::op::{contract, inverted, ordered, spatial};
use nodedb_bridge::plan::{KeyList, SetExpr, Source};
use nodedb_expr::array::is_array;
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::compiled::Compiled;
use nodedb_expr::expr::list::ConstantSet;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{ColumnId, Extra, Scan};
use nodedb_types::{DataType, Failure, Index, IndexId, Result, Value};

use super::lookup::{Lookup, keys_of_values};
use super::path::{Conditions, Path, Tree};
use super::{bare_column, call_of, extra_call, keys_of, slice};

/// The most column references of an `OR` whose branches get sources of their own although a path has narrowed it.
const OR_OPERANDS_MAX: usize = 32;
/// The most earlier terms that an expression inside an AND or OR repeats.
const GUARDS_MAX: usize = 8;

/// A builder that turns a scan's conditions into the sources (predicates) of a set query.
pub(crate) struct Sources<'a> {
    scan: &'a Scan,
    pub list: Vec<Source>,
    /// The conditions that each source stands for, so that one asked twice is one source.
    asked: Vec<Asked>,
    /// Whether the query reads rows in primary key order and has a limit. If so, a condition on the key determines where
    /// the read starts.
    pub walks_keys: bool,
    /// The ordered index in whose order the query reads rows, if any.
    pub walks_index: Option<IndexId>,
    /// Whether the query stops at a limit, so that it may never need the whole set of its rows.
    pub stops_early: bool,
    /// The conjunction around the terms that are being converted.
    outer: Option<Conditions>,
    /// Its terms that gain nothing from further indexes, and are only tested on the rows.
    narrowed: Vec<Expr>,
    /// The conditions that a row must pass before an expression that can fail.
    guards: Vec<Expr>,
}

/// Whether it matters that a condition is unknown, or unknown is as good as false.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unknown {
    Matters,
    IsFalse,
}

/// A condition and the source that an index has for it.
type Answered = (Expr, Option<Source>);

/// Conditions that one source answers together: mostly one.
struct Asked(Vec<Expr>);

impl Asked {
    fn is(&self, conditions: &[Expr]) -> bool {
        let same = |(mine, other): (&Expr, &Expr)| mine.is_equivalent(other);
        self.0.len() == conditions.len() && self.0.iter().zip(conditions).all(same)
    }
}

impl<'a> Sources<'a> {
    pub(crate) fn new(scan: &'a Scan) -> Sources<'a> {
        Sources {
            scan,
            list: Vec::new(),
            asked: Vec::new(),
            walks_keys: false,
            walks_index: None,
            stops_early: false,
            outer: None,
            narrowed: Vec::new(),
            guards: Vec::new(),
        }
    }

    /// Builds the set expression that selects the rows for which all `conjuncts` are true.
    pub(crate) fn set_of_all(&mut self, conjuncts: Vec<Expr>) -> Result<SetExpr> {
        let known = conjuncts.into_iter().map(|e| self.without_null_queries(e));
        let known: Vec<Expr> = known.map(without_null_keys).collect::<Result<_>>()?;
        let scan = self.scan;
        if is_array(&scan.collection) && keys_of(scan, known.clone())?.is_none() {
            self.slice(known)
        } else {
            self.conjunction(known)
        }
    }

    /// The cells of an array for which every condition is true.
    fn slice(&mut self, mut conjuncts: Vec<Expr>) -> Result<SetExpr> {
        let all = self.walks_keys.then(|| conjuncts.clone());
        let tiles = slice::tiles(self.scan, &mut conjuncts)?;
        let conjuncts = all.unwrap_or(conjuncts);
        let Some(tiles) = tiles else {
            return self.conjunction(conjuncts);
        };
        let tiles = SetExpr::Source(self.add(tiles, Vec::new()));
        Ok(match self.conjunction(conjuncts)? {
            SetExpr::All => tiles,
            SetExpr::And(rest) => SetExpr::And([vec![tiles], rest].concat()),
            rest => SetExpr::And(vec![tiles, rest]),
        })
    }

    /// Whether the key index should answer a condition on the first key column. In an array it costs more for each
    /// cell than the tiles and the columns do.
    fn asks_keys(&self, op: &ordered::Op) -> bool {
        let collection = &self.scan.collection;
        let names_cells = collection.key.len() == 1 && matches!(op, ordered::Op::In(_));
        !is_array(collection) || names_cells || self.walks_keys
    }

    /// A NULL text query is unknown for every row.
    fn without_null_queries(&self, e: Expr) -> Expr {
        e.replace(&|part| match part {
            Expr::Column { id, data_type, .. } => {
                let extra = self.scan.extras.iter().find(|extra| extra.column == *id)?;
                let query = extra.query.constant()?;
                query
                    .is_null()
                    .then(|| Expr::Constant(Value::Null, *data_type))
            }
            _ => None,
        })
    }

    /// The set of rows for which a condition is true.
    fn set_of(&mut self, e: Expr, unknown: Unknown) -> Result<SetExpr> {
        match e {
            Expr::Constant(Value::Bool(true), _) => Ok(SetExpr::All),
            Expr::Constant(Value::Bool(false), _) => Ok(SetExpr::Nothing),
            Expr::Constant(Value::Null, _) if unknown == Unknown::IsFalse => Ok(SetExpr::Nothing),
            Expr::And(terms) if unknown == Unknown::IsFalse => self.conjunction(terms),
            Expr::And(terms) => self.junction(Vec::new(), terms, true, unknown),
            Expr::Or(terms) => self.junction(Vec::new(), terms, false, unknown),
            Expr::Not(inner) if self.asks_index(&inner, Unknown::Matters)? => {
                let inner = self.set_of(*inner, Unknown::Matters)?;
                Ok(SetExpr::Not(Box::new(inner)))
            }
            Expr::IsNull(inner)
                if inner.data_type() == DataType::Bool
                    && self.asks_index(&inner, Unknown::Matters)? =>
            {
                let inner = self.set_of(*inner, Unknown::Matters)?;
                Ok(SetExpr::IsUnknown(Box::new(inner)))
            }
            e => match self.index_source(&e)? {
                Some(source) => Ok(SetExpr::Source(self.add(source, vec![e]))),
                None => match self.candidates(&e, unknown) {
                    Some(source) => {
                        let near = self.add_candidates(source, &e);
                        Ok(SetExpr::And(vec![near, self.expression(e, unknown)?]))
                    }
                    None => self.expression(e, unknown),
                },
            },
        }
    }

    /// The rows to which an index narrows a condition that it cannot answer.
    fn candidates(&self, e: &Expr, unknown: Unknown) -> Option<Source> {
        let is_spatial = |index: &Index| {
            contract(&index.method).is_some_and(|of| of.method == spatial::CONTRACT.method)
        };
        let narrows = |index: &&Arc<Index>| {
            is_spatial(index) || unknown == Unknown::IsFalse && inverted::is_its(index)
        };
        self.scan.indexes.iter().filter(narrows).find_map(|index| {
            let call = call_of(self.scan, e)?;
            let op = if is_spatial(index) {
                spatial::candidates(index, &call)?
            } else {
                inverted::candidates(&self.scan.collection, index, &call)?
            };
            Some(Source::Index {
                index: index.id,
                op,
            })
        })
    }

    fn add_candidates(&mut self, source: Source, e: &Expr) -> SetExpr {
        // The marker tells this source from those that answer the condition itself.
        SetExpr::Source(self.add(source, vec![e.clone(), Expr::bool(false)]))
    }

    /// Whether a source can fail because of a row. Indexes are asked before expressions, so no condition guards it.
    fn may_fail(&self, source: &Source) -> bool {
        let Source::Index { index, op } = source else {
            return false;
        };
        let index = self.scan.indexes.iter().find(|own| own.id == *index);
        index.is_some_and(|index| spatial::may_fail(&self.scan.collection, index, op))
    }

    fn known(&self, conditions: &[Expr]) -> Option<usize> {
        self.asked.iter().position(|asked| asked.is(conditions))
    }

    /// The source, or the one that there is already for the same.
    fn add(&mut self, source: Source, conditions: Vec<Expr>) -> usize {
        self.known(&conditions).unwrap_or_else(|| {
            self.list.push(source);
            self.asked.push(Asked(conditions));
            self.list.len() - 1
        })
    }

    /// Chooses the access paths for some conditions. A path is chosen if it uses a condition that no better path uses.
    /// Only the first `own` conditions count, because the others have paths of their own.
    fn paths(&self, conditions: &Conditions, own: usize) -> Result<Vec<Path<'a>>> {
        let mut paths = Vec::new();
        for tree in Tree::all(self.scan) {
            paths.extend(conditions.path(tree)?);
        }
        paths.retain(|path| {
            let is_sliced = is_array(&self.scan.collection) && path.tree.index.is_none();
            let is_sliced = is_sliced && !path.is_key_list() && !self.walks_keys;
            // The complement of the rows with NULL needs no scan of the index.
            let is_not_null = path.spans == [[ordered::Op::NOT_NULL]];
            let is_lookup = path.is_computed && path.depth() <= 1;
            !(is_sliced || is_lookup || is_not_null && !self.is_walked(path))
        });
        paths.sort_by_key(|path| {
            let width = path.tree.columns.len();
            let uses = (path.spans.is_empty(), path.is_key_list(), path.used.len());
            let is_narrow = (width == 1, path.tree.index.is_none());
            (Reverse((uses, self.is_walked(path), is_narrow)), width)
        });
        let key = paths.iter().find(|path| path.tree.index.is_none());
        let of_key = key.map(|path| path.used.clone()).unwrap_or_default();
        let mut used = BTreeSet::new();
        paths.retain(|path| {
            let before = used.len();
            used.extend(path.used.range(..(own, 0)).copied());
            // The cores weigh the range of an ordered scan against the other sources. That range excludes no further row if
            // the primary key answers all its conditions and more.
            let contains_key_range =
                (1..of_key.len()).contains(&path.used.len()) && path.used.is_subset(&of_key);
            let is_needed = self.outer.is_none() && self.is_walked(path) && !contains_key_range;
            used.len() > before || is_needed || path.spans.is_empty()
        });
        Ok(paths)
    }

    fn is_walked(&self, path: &Path<'_>) -> bool {
        path.tree
            .id()
            .map_or(self.walks_keys, |index| self.walks_index == Some(index))
    }

    /// The rows for which all terms are true. Access paths come first, and the terms that they do not answer follow.
    fn conjunction(&mut self, terms: Vec<Expr>) -> Result<SetExpr> {
        let terms = Expr::And(terms).conjuncts();
        let conditions = Conditions::new(self.scan, &terms, self.outer.as_ref());
        let paths = self.paths(&conditions, terms.len())?;
        let (mut sets, mut rest) = (Vec::new(), Vec::new());
        let narrowed_before = self.narrowed.len();
        for term in &terms {
            if self.stops_early && self.is_wide_or(term, &terms)? {
                self.narrowed.push(term.clone());
            }
        }
        for (at, term) in terms.into_iter().enumerate() {
            if paths.iter().any(|path| path.answered[at]) {
                continue;
            }
            let uses = |path: &Path<'_>| path.used.range((at, 0)..(at + 1, 0)).next().is_some();
            if paths.iter().any(uses) && self.needs_only_test(&term) {
                self.narrowed.push(term.clone());
            }
            rest.push(term);
        }
        for path in paths {
            if path.spans.is_empty() {
                sets = vec![SetExpr::Nothing];
                break;
            }
            sets.push(self.add_path(path)?);
        }
        let outer = self.outer.replace(conditions);
        let set = self.junction(sets, rest, true, Unknown::IsFalse);
        self.outer = outer;
        self.narrowed.truncate(narrowed_before);
        set
    }

    pub(super) fn add_path(&mut self, path: Path<'_>) -> Result<SetExpr> {
        self.list.push(path.into_source(self.scan)?);
        self.asked.push(Asked(Vec::new()));
        Ok(SetExpr::Source(self.list.len() - 1))
    }

    /// Adds a source that tests `terms` on the rows, without any index.
    pub(super) fn add_filter(&mut self, terms: Vec<Expr>) -> Result<SetExpr> {
        self.expression(Expr::all(terms), Unknown::IsFalse)
    }

    /// Whether a condition that has narrowed a path gains nothing from more indexes: a row comparison, or a long `OR`.
    fn needs_only_test(&self, e: &Expr) -> bool {
        let Expr::Or(terms) = e else {
            return false;
        };
        let mut operands = 0;
        e.visit(&mut |part| operands += usize::from(matches!(part, Expr::Column { .. })));
        let is_row = matches!(
            terms[..],
            [
                Expr::Compare(CompareOp::Lt | CompareOp::Gt, ..),
                Expr::And(_)
            ]
        );
        (is_row || operands > OR_OPERANDS_MAX)
            && e.columns()
                .iter()
                .all(|(id, _)| self.scan.position(*id).is_some())
    }

    /// Whether `e` is an `OR` of plain comparisons for which indexes cannot exclude many rows of the conjunction `terms`.
    /// Either one branch has no index, or one is `a > x` beside the term `a >= x`, as in keyset pagination.
    fn is_wide_or(&self, e: &Expr, terms: &[Expr]) -> Result<bool> {
        use CompareOp::{Gt, GtEq, Lt, LtEq};
        let Expr::Or(branches) = e else {
            return Ok(false);
        };
        let is_stored = |(id, _): &(ColumnId, DataType)| self.scan.position(*id).is_some();
        if branches.len().max(terms.len()) > OR_OPERANDS_MAX
            || !e.is_leakproof()
            || !e.columns().iter().all(is_stored)
        {
            return Ok(false);
        }
        for branch in branches.iter().filter(|own| own.constant().is_none()) {
            let is_its_bound = |term: &Expr| match (branch, term) {
                (Expr::Compare(Gt, a, x), Expr::Compare(GtEq, b, y))
                | (Expr::Compare(Lt, a, x), Expr::Compare(LtEq, b, y)) => a == b && x == y,
                _ => false,
            };
            if terms.iter().any(is_its_bound)
                || !(self.asks_index(branch, Unknown::IsFalse)? || self.has_path(branch)?)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether an access path narrows a condition inside an `OR`.
    fn has_path(&self, e: &Expr) -> Result<bool> {
        let conditions = Conditions::new(self.scan, std::slice::from_ref(e), self.outer.as_ref());
        Ok(!self.paths(&conditions, 1)?.is_empty())
    }

    /// Joins `sets` with the sets of `terms`. Terms that no index answers become one expression.
    fn junction(
        &mut self,
        mut sets: Vec<SetExpr>,
        terms: Vec<Expr>,
        and: bool,
        unknown: Unknown,
    ) -> Result<SetExpr> {
        let mut plain = Vec::new();
        let (met, terms) = if and {
            self.met(terms)?
        } else {
            (Vec::new(), self.with_sources(terms)?)
        };
        sets.extend(met);
        for (term, source) in terms {
            // A spatial test stays behind the expressions that are written before it.
            let is_guarded = !plain.is_empty() && source.as_ref().is_none_or(|s| self.may_fail(s));
            let is_branch = !and && unknown == Unknown::IsFalse && !matches!(term, Expr::Or(_));
            if is_branch && self.has_path(&term)? {
                sets.push(self.set_after(&plain, and, Expr::And(vec![term]), unknown)?);
            } else if is_guarded && let Some(near) = self.candidates(&term, unknown) {
                sets.extend(and.then(|| self.add_candidates(near, &term)));
                plain.push(term);
            } else if let Some(source) = source {
                sets.push(SetExpr::Source(self.add(source, vec![term])));
            } else if self.narrowed.iter().any(|known| known.is_equivalent(&term)) {
                plain.push(term);
            } else if term.constant().is_some() || self.asks_index(&term, unknown)? {
                sets.push(self.set_after(&plain, and, term, unknown)?);
            } else {
                plain.push(term);
            }
        }
        if plain.len() == 1 {
            sets.extend(
                plain
                    .pop()
                    .map(|e| self.expression(e, unknown))
                    .transpose()?,
            );
        } else if !plain.is_empty() {
            let all = if and {
                Expr::And(plain)
            } else {
                Expr::Or(plain)
            };
            sets.push(self.expression(all, unknown)?);
        }
        Ok(match sets.len() {
            0 if and => SetExpr::All,
            0 => SetExpr::Nothing,
            1 => sets.remove(0),
            _ if and => SetExpr::And(sets),
            _ => SetExpr::Or(sets),
        })
    }

    /// The set of a term that is written after the row-wise terms `earlier` of an AND or OR. A core may evaluate it
    /// first, so its expressions repeat these terms: `z <> 0` still guards `a = 1 OR 9 / z > 1`.
    fn set_after(
        &mut self,
        earlier: &[Expr],
        and: bool,
        term: Expr,
        unknown: Unknown,
    ) -> Result<SetExpr> {
        let before = self.guards.len();
        if unknown == Unknown::IsFalse && term.may_fail() {
            let guard = |e: &Expr| {
                if and {
                    e.clone()
                } else {
                    Expr::Same(Box::new(e.clone()), Box::new(Expr::bool(true))).negate()
                }
            };
            self.guards
                .extend(earlier.iter().take(GUARDS_MAX - before).map(guard));
        }
        let set = self.set_of(term, unknown);
        self.guards.truncate(before);
        set
    }

    /// Of conditions that must all be met, those that one op of an index answers together, such as
    /// the two bounds of a range; and the other conditions, with what an index has for each.
    fn met(&mut self, terms: Vec<Expr>) -> Result<(Vec<SetExpr>, Vec<Answered>)> {
        let mut sets = Vec::new();
        let mut rest: Vec<Answered> = Vec::new();
        for (term, source) in self.with_sources(terms)? {
            let pair = source.as_ref().and_then(|source| {
                let joined = |(at, (_, earlier)): (usize, &Answered)| {
                    Some((at, both(earlier.as_ref()?, source, self.scan)?))
                };
                rest.iter().enumerate().find_map(joined)
            });
            match pair {
                Some((at, source)) => {
                    let (earlier, _) = rest.remove(at);
                    let at = self.add(source, vec![earlier, term]);
                    sets.push(SetExpr::Source(at));
                }
                None => rest.push((term, source)),
            }
        }
        Ok((sets, rest))
    }

    fn with_sources(&self, terms: Vec<Expr>) -> Result<Vec<Answered>> {
        let answered = |term| {
            let source = self.index_source(&term)?;
            Ok((term, source))
        };
        terms.into_iter().map(answered).collect()
    }

    fn expression(&mut self, mut e: Expr, unknown: Unknown) -> Result<SetExpr> {
        if unknown == Unknown::IsFalse && !self.guards.is_empty() && !e.is_leakproof() {
            e = Expr::And([self.guards.clone(), e.conjuncts()].concat());
        }
        let is_condition = matches!(
            (&e, unknown),
            (Expr::And(_) | Expr::Compare(..), Unknown::IsFalse)
        );
        let compiled = match (is_condition, &self.scan.allowed) {
            (true, Some(allowed)) => Compiled::condition(&guarded(&e, allowed, true), self.scan)?,
            (true, None) => Compiled::condition(&e, self.scan)?,
            (false, Some(allowed)) => Compiled::new(&guarded(&e, allowed, false), self.scan)?,
            (false, None) => Compiled::new(&e, self.scan)?,
        };
        let mut asked = vec![e];
        if is_condition {
            // Where unknown matters it is another source.
            asked.push(Expr::bool(true));
        }
        let source = Source::Expression(Arc::new(observed(compiled, self.scan)));
        Ok(SetExpr::Source(self.add(source, asked)))
    }

    /// Whether any part of a condition is answered by an index.
    fn asks_index(&self, e: &Expr, unknown: Unknown) -> Result<bool> {
        if self.index_source(e)?.is_some() || self.candidates(e, unknown).is_some() {
            return Ok(true);
        }
        match e {
            Expr::And(terms) | Expr::Or(terms) => {
                for term in terms {
                    if self.asks_index(term, unknown)?
                        || unknown == Unknown::IsFalse && self.has_path(term)?
                    {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
            Expr::Not(inner) => self.asks_index(inner, Unknown::Matters),
            Expr::IsNull(inner) if inner.data_type() == DataType::Bool => {
                self.asks_index(inner, Unknown::Matters)
            }
            _ => Ok(false),
        }
    }

    /// The rows with these keys, which are bytes.
    fn key_list(&self, keys: &[Value]) -> Result<Source> {
        let Some((shards, seed)) = self.scan.shards else {
            return Err(Failure::internal("a list of keys without shards"));
        };
        let keys = keys.iter().filter_map(|key| match key {
            Value::Bytea(bytes) => Some(Box::<[u8]>::from(&bytes[..])),
            _ => None,
        });
        let collection = &self.scan.collection;
        let placed = |key: Box<[u8]>| (collection.shard_of(&key, seed, shards), key);
        Ok(Source::KeyList(Arc::new(if collection.has_key() {
            KeyList::of_bytes(keys.map(placed), shards)
        } else {
            KeyList::of_hidden(keys.collect(), shards)
        })))
    }

    /// Returns a source that evaluates the condition `e` through the primary key or an index, or `None` if neither can.
    pub(crate) fn index_source(&self, e: &Expr) -> Result<Option<Source>> {
        if let Expr::Column { id, .. } = e
            && let Some(extra) = self.extra(*id)
        {
            return self.extra_source(extra);
        }
        if let Some(keys) = self.scan.key_set(e) {
            return self.key_list(keys).map(Some);
        }
        // Only a whole term of the scan's conditions can have `ctid`, so unknown counts as false.
        if let Some(ids) = self.scan.row_ids(e) {
            return Ok(Some(Source::RowIds(ids.into())));
        }
        if let Expr::InSet(operand, set) = e
            && set.is_computed()
            && !set.has_null()
            && let Some(at) = bare_column(operand).and_then(|id| self.scan.position(id))
            && let Some(lookup) = Lookup::of(self.scan, at)
        {
            let keys = keys_of_values(set.values(), &self.scan.collection.columns[at].data_type)?;
            return Ok(keys.map(|keys| lookup.source(self.scan, keys)));
        }
        let Some(call) = call_of(self.scan, e) else {
            return Ok(None);
        };
        let collection = &self.scan.collection;
        // Spans of time are found faster by the zone maps than by the key of points.
        if let Some(first) = collection.key.first()
            && collection.has_primary_key()
            && let Some(op) = ordered::of_column(collection, *first, &call)
            && self.asks_keys(&op)
        {
            let placed = self.scan.shards.filter(|_| collection.key.len() == 1);
            return Ok(Some(match (op, placed) {
                (ordered::Op::In(values), Some((shards, seed))) => {
                    Source::KeyList(Arc::new(KeyList::new(collection, values, shards, seed)?))
                }
                (op, _) => Source::Keys(op),
            }));
        }
        // An index over this column alone is the smaller one.
        let indexes = self.scan.indexes.iter();
        let (narrow, wide) = (indexes.clone(), indexes);
        let narrow = narrow.filter(|index| index.columns.len() == 1);
        for index in narrow.chain(wide.filter(|index| index.columns.len() > 1)) {
            let Some(contract) = contract(&index.method) else {
                continue;
            };
            if let Some(op) = (contract.predicate)(&self.scan.collection, index, &call)? {
                let index = index.id;
                let source = Source::Index { index, op };
                // The failure would tell of a row that a policy hides (S1).
                let may_leak = self.scan.allowed.is_some() && self.may_fail(&source);
                return Ok((!may_leak).then_some(source));
            }
        }
        Ok(None)
    }

    fn extra(&self, id: ColumnId) -> Option<&'a Extra> {
        self.scan
            .extras
            .iter()
            .find(|e| e.column == id && !e.is_score())
    }

    fn extra_source(&self, extra: &Extra) -> Result<Option<Source>> {
        let Some(contract) = contract(&extra.index.method) else {
            return Ok(None);
        };
        let op = (contract.predicate)(&self.scan.collection, &extra.index, &extra_call(extra)?)?;
        Ok(op.map(|op| Source::Index {
            index: extra.index.id,
            op,
        }))
    }

    /// Returns the position of the source that computes the `text_match` in result column `id`. Returns `None` if the
    /// search query is NULL, because the match is then unknown for every row.
    pub(crate) fn truth(&mut self, id: ColumnId) -> Result<Option<usize>> {
        let Some(extra) = self.extra(id) else {
            return Ok(None);
        };
        let asked = Expr::column(id, DataType::Bool);
        if let Some(at) = self.known(std::slice::from_ref(&asked)) {
            return Ok(Some(at));
        }
        let source = self.extra_source(extra)?;
        Ok(source.map(|source| self.add(source, vec![asked])))
    }
}

/// Marks an expression whose errors could tell a restricted session about the hidden rows of `scan` (S1).
pub(super) fn observed(compiled: Compiled, scan: &Scan) -> Compiled {
    if scan.hints.is_oblivious {
        compiled.observed(crate::failing::can_fail_on_cores)
    } else {
        compiled
    }
}

/// A condition for which unknown counts as false, without the NULLs of a computed set. An index cannot answer for them.
fn without_null_keys(e: Expr) -> Result<Expr> {
    Ok(match e {
        Expr::InSet(operand, set) if set.is_computed() && set.has_null() => {
            let known = ConstantSet::computed(set.values().to_vec(), operand.data_type())?;
            Expr::InSet(operand, Arc::new(known))
        }
        other => other,
    })
}

/// A condition of a statement that is not computed for rows which row policies hide, as its failures would tell of
/// them: sources are asked in the order of their price. `in_order`: a row for which a term of an AND is not true does
/// not come to the terms after it.
fn guarded(e: &Expr, allowed: &Expr, in_order: bool) -> Expr {
    let mut hidden_by = allowed.clone().conjuncts();
    let all = hidden_by.clone();
    let terms = e.clone().conjuncts().into_iter().map(|term| {
        if all.iter().any(|own| own.is_equivalent(&term)) {
            if in_order {
                hidden_by.retain(|own| !own.is_equivalent(&term));
            }
            return term;
        }
        if hidden_by.is_empty() || !term.may_fail() {
            return term;
        }
        Expr::Case {
            branches: vec![(Expr::all(hidden_by.clone()), term)],
            otherwise: Box::new(Expr::Constant(Value::Null, DataType::Bool)),
            data_type: DataType::Bool,
        }
    });
    Expr::all(terms.collect())
}

/// The source for both of two conditions on the same index, or on the key.
fn both(a: &Source, b: &Source, scan: &Scan) -> Option<Source> {
    if let (Source::Keys(a), Source::Keys(b)) = (a, b) {
        return ordered::both_of(a, b).map(Source::Keys);
    }
    let (
        Source::Index { index, op: first },
        Source::Index {
            index: other,
            op: second,
        },
    ) = (a, b)
    else {
        return None;
    };
    let found = scan
        .indexes
        .iter()
        .find(|i| i.id == *index && i.id == *other)?;
    let op = (contract(&found.method)?.both)(first, second)?;
    Some(Source::Index { index: *index, op })
}
