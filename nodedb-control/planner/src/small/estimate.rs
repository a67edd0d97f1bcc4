//! Predicts what a table's indexes can do for conditions whose values are not known yet.
//!
//! The prediction only chooses among plans. [`crate::access`] derives the real access path from the values, so a wrong
//! prediction costs time and cannot change a result.

use nodedb_bridge::op::inverted;
use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{Scan, SortKey};
use nodedb_types::{DataType, Index, Value};

use super::UNBOUNDED;
use super::term::{Ids, equal, is_false, is_known};
use crate::access::expression_index::partial;
use crate::access::selectivity::Estimator;

/// The estimated rows for one value of an index that is not unique.
const EQUAL_ROWS: f64 = 10.0;
/// The estimated rows between two bounds, or for a search in an inverted index.
const RANGE_ROWS: f64 = 100.0;
/// The estimated rows for a condition that often keeps much of a table, such as a single bound or a Boolean value.
pub(super) const WEAK_ROWS: f64 = 1000.0;
/// The estimated rows of one tenant or one state under a row policy.
const COMMON_VALUE_ROWS: f64 = 100_000.0;

/// The primary key and the indexes of a table.
pub(super) struct Paths<'a> {
    scan: &'a Scan,
    own: &'a Ids,
    /// The expressions that hidden columns hold for the rows of this query, by position.
    computed: Vec<(usize, &'a Expr)>,
}

/// What a condition says about a column.
#[derive(Clone, Copy, PartialEq)]
enum Restriction {
    /// The column has one of so many values.
    Values(usize),
    /// The column has one value, which many rows may share.
    Common,
    /// The column has so many bounds.
    Bounds(usize),
}

/// Combines what several conditions say about one column, if all of them hold.
fn strongest(all: impl Iterator<Item = Option<Restriction>>) -> Option<Restriction> {
    use Restriction::{Bounds, Common, Values};
    all.flatten().reduce(|one, other| match (one, other) {
        (Values(a), Values(b)) => Values(a.min(b)),
        (Bounds(a), Bounds(b)) => Bounds(a + b),
        (Values(count), _) | (_, Values(count)) => Values(count),
        (Common, _) | (_, Common) => Common,
    })
}

fn is_never_null(scan: &Scan, e: &Expr) -> bool {
    let position = e.as_column().and_then(|id| scan.position(id));
    position.is_some_and(|at| scan.collection.columns[at].not_null || scan.collection.is_key(at))
}

/// Whether a call with this name and pattern matches only texts with some prefix.
fn has_prefix(name: &str, pattern: &Expr) -> bool {
    match (name, pattern.constant()) {
        ("^@" | "starts_with", _) => true,
        ("~~", Some(Value::Text(text))) => !text.starts_with(['%', '_']),
        ("~", Some(Value::Text(text))) => text.starts_with('^'),
        _ => false,
    }
}

impl<'a> Paths<'a> {
    pub(super) fn new(scan: &'a Scan, own: &'a Ids, conditions: &[Expr]) -> Paths<'a> {
        let holds = |condition: &Expr| {
            condition
                .clone()
                .conjuncts()
                .iter()
                .all(|e| conditions.contains(e))
        };
        let computed = scan.computed.iter().filter_map(|(id, e)| {
            let within = partial(e).filter(|(condition, _)| holds(condition));
            Some((scan.position(*id)?, within.map_or(e, |(_, e)| e)))
        });
        let computed = computed.collect();
        Paths {
            scan,
            own,
            computed,
        }
    }

    /// Whether these are the columns of a partial index whose condition the query has.
    fn is_partial(&self, columns: &[usize]) -> bool {
        let is_whole = |e: &Expr| self.scan.computed.iter().any(|(_, whole)| whole == e);
        self.computed
            .iter()
            .any(|(at, e)| columns.first() == Some(at) && !is_whole(e))
    }

    /// The columns of the primary key and of each ordered index.
    fn ordered(&self) -> impl Iterator<Item = (&'a [usize], Option<&'a Index>)> {
        let table = &self.scan.collection;
        let key = table.has_primary_key().then_some((&table.key[..], None));
        let indexes = self
            .scan
            .indexes
            .iter()
            .filter(|index| index.method == "btree");
        key.into_iter()
            .chain(indexes.map(|index| (&index.columns[..], Some(&**index))))
    }

    /// Whether a column of a table under a row policy looks as if its values have many rows each. Such a table has no
    /// statistics that could tell.
    ///
    /// A tenant's id is compared with a value by the policy, or several indexes begin with it. A state is an enum, or
    /// decides which rows a partial index is for.
    fn has_few_values(&self, column: usize) -> bool {
        let scan = self.scan;
        if scan.allowed.is_none() && !scan.is_fenced || Estimator::of(scan).is_some() {
            return false;
        }
        let fixes = |e: &Expr| matches!(self.restriction(e, column), Some(Restriction::Values(_)));
        let mut led = self
            .ordered()
            .filter(|(columns, _)| columns.len() > 1 && columns[0] == column);
        let selects_rows = |(columns, index): (&[usize], Option<&Index>)| {
            let count = index.map_or(0, |index| index.properties.condition_columns);
            count < columns.len() && columns[..count].contains(&column)
        };
        scan.allowed
            .as_ref()
            .is_some_and(|policy| policy.any(fixes))
            || led.nth(1).is_some()
            || scan.collection.columns[column].data_type.is_enum()
            || self.ordered().any(selects_rows)
    }

    /// Whether an expression reads the column at a position, apart from casts that keep its order.
    fn reads(&self, e: &Expr, column: usize) -> bool {
        use DataType::{Char, Date, Text};
        let is_text = |of: DataType| matches!(of, Text(_) | Char(_));
        match e {
            _ if self.computed.contains(&(column, e)) => true,
            Expr::Column { id, .. } => *id == self.scan.columns[column],
            Expr::Cast { operand, to, .. } => {
                *to != Date
                    && is_text(*to) == is_text(operand.data_type())
                    && self.reads(operand, column)
            }
            _ => false,
        }
    }

    fn restriction(&self, e: &Expr, column: usize) -> Option<Restriction> {
        let (reads, known) = (
            |e: &Expr| self.reads(e, column),
            |e: &Expr| is_known(e, self.own),
        );
        Some(match e {
            Expr::Compare(op, a, b) | Expr::Compare(op, b, a) if reads(a) && known(b) => match op {
                CompareOp::NotEq => return None,
                CompareOp::Eq if a.data_type() == DataType::Bool => Restriction::Common,
                CompareOp::Eq => Restriction::Values(1),
                _ => Restriction::Bounds(1),
            },
            Expr::InList(a, list) if reads(a) && list.iter().all(known) => {
                Restriction::Values(list.len())
            }
            Expr::InSet(a, set) if reads(a) => Restriction::Values(set.values().len()),
            Expr::InArray(a, b) if reads(a) && known(b) => Restriction::Values(EQUAL_ROWS as usize),
            Expr::Same(a, b) | Expr::Same(b, a) if reads(a) && known(b) => Restriction::Common,
            Expr::IsNull(a) if reads(a) => Restriction::Common,
            Expr::Not(a) if reads(a) => Restriction::Common,
            Expr::Not(a) if matches!(&**a, Expr::IsNull(a) if reads(a)) => Restriction::Bounds(0),
            Expr::Column { .. } if reads(e) => Restriction::Common,
            Expr::Not(a) => self.negated(a, column)?,
            Expr::Compare(CompareOp::Eq, a, b) | Expr::Same(a, b) => match b.constant()? {
                Value::Bool(true) => self.restriction(a, column)?,
                Value::Bool(false) if !matches!(e, Expr::Same(..)) => self.negated(a, column)?,
                _ => return None,
            },
            Expr::And(terms) => strongest(terms.iter().map(|e| self.restriction(e, column)))?,
            Expr::Call {
                function,
                arguments,
                ..
            } => match &arguments[..] {
                [a, b, ..] if reads(a) && known(b) && has_prefix(function.name, b) => {
                    Restriction::Bounds(2)
                }
                _ => return None,
            },
            _ => return None,
        })
    }

    /// What a condition says about a column in the rows for which it is false.
    fn negated(&self, e: &Expr, column: usize) -> Option<Restriction> {
        match e {
            Expr::Or(terms) => strongest(terms.iter().map(|e| self.negated(e, column))),
            Expr::Compare(CompareOp::Eq, ..) => None,
            Expr::Compare(CompareOp::NotEq, a, b) => {
                self.restriction(&equal((**a).clone(), (**b).clone()), column)
            }
            // The opposite comparison is a single bound too.
            Expr::Compare(..) => self.restriction(e, column),
            Expr::Not(inner) => self.restriction(inner, column),
            _ => None,
        }
    }

    /// Returns the estimated rows that satisfy the conditions, and the positions of the conditions that indexes serve.
    pub(super) fn estimate(&self, conditions: &[Expr]) -> (f64, Vec<usize>) {
        let all: Vec<&Expr> = conditions.iter().collect();
        let mut served = Vec::new();
        let plain = self.conjunction(&all, &mut served);
        let mut rows = plain;
        for (at, e) in conditions.iter().enumerate() {
            let Expr::Or(branches) = e else {
                continue;
            };
            let estimates = branches.iter().map(|branch| match branch {
                Expr::And(terms) => all.iter().copied().chain(terms).collect::<Vec<_>>(),
                one => all.iter().copied().chain([one]).collect(),
            });
            let estimates: Vec<f64> = estimates
                .map(|terms| self.conjunction(&terms, &mut Vec::new()))
                .collect();
            if estimates.iter().all(|own| *own < plain) {
                rows = rows.min(estimates.iter().sum());
                served.push(at);
            }
        }
        (rows.max(1.0), served)
    }

    fn conjunction(&self, conditions: &[&Expr], served: &mut Vec<usize>) -> f64 {
        if conditions.iter().any(|e| is_false(e)) {
            return 0.0;
        }
        let mut rows = UNBOUNDED;
        for (columns, index) in self.ordered() {
            let (is_unique, before) = (
                index.is_none_or(|index| index.unique.is_some()),
                served.len(),
            );
            rows = rows.min(self.along(columns, is_unique, conditions, served));
            if rows <= 1.0 {
                served.drain(..before);
                return rows;
            }
        }
        let indexes = self
            .scan
            .indexes
            .iter()
            .filter(|index| inverted::is_its(index));
        for column in indexes.flat_map(|index| &index.columns) {
            for (at, e) in conditions.iter().enumerate() {
                let mut open = e.children().filter(|operand| !is_known(operand, self.own));
                if matches!(e, Expr::Call { .. })
                    && open
                        .next()
                        .is_some_and(|operand| self.reads(operand, *column))
                    && open.next().is_none()
                {
                    rows = rows.min(RANGE_ROWS);
                    served.push(at);
                }
            }
        }
        rows
    }

    /// The estimated rows of a prefix of values and a range on the next column.
    fn along(
        &self,
        columns: &[usize],
        is_unique: bool,
        conditions: &[&Expr],
        served: &mut Vec<usize>,
    ) -> f64 {
        let (mut fixed, mut selective, mut lookups, mut bounds) = (0, 0, 1.0, None);
        let mut listed = 0;
        for column in columns {
            let (mut values, mut is_common) = (None::<usize>, false);
            for (at, e) in conditions.iter().enumerate() {
                match self.restriction(e, *column) {
                    Some(Restriction::Values(count)) => {
                        values = Some(values.unwrap_or(count).min(count))
                    }
                    Some(Restriction::Common) => is_common = true,
                    Some(Restriction::Bounds(count)) => bounds = Some(bounds.unwrap_or(0) + count),
                    None => continue,
                }
                served.push(at);
            }
            if values.is_none() && !is_common {
                break;
            }
            (fixed, bounds) = (fixed + 1, None);
            listed += usize::from(values.is_some());
            selective += usize::from(values.is_some() && !self.has_few_values(*column));
            lookups *= values.unwrap_or(1) as f64;
        }
        match (selective, bounds) {
            _ if is_unique && listed == columns.len() => lookups,
            (0, Some(2..)) => RANGE_ROWS,
            (0, None) if fixed == 0 && !self.is_partial(columns) => UNBOUNDED,
            (0, None) if listed > 0 && listed == fixed => COMMON_VALUE_ROWS,
            (0, _) => WEAK_ROWS,
            _ => {
                let open = 3f64.powi((columns.len() - fixed) as i32);
                let narrowing = listed + bounds.unwrap_or(0).min(2);
                lookups * (EQUAL_ROWS * open / narrowing as f64).max(2.0)
            }
        }
    }

    /// Returns the largest number of leading `keys` by which the primary key or an index is sorted.
    pub(super) fn sorted(&self, conditions: &[Expr], keys: &[&SortKey]) -> usize {
        let is_fixed = |(_, column): &(usize, &usize)| {
            let mut all = conditions
                .iter()
                .filter_map(|e| self.restriction(e, **column));
            all.any(|own| matches!(own, Restriction::Values(1) | Restriction::Common))
        };
        let count = |(columns, index): (&[usize], Option<&Index>)| {
            let (mut count, mut reversed) = (0, None);
            for (at, column) in columns.iter().enumerate().filter(|own| !is_fixed(own)) {
                let Some(key) = keys.get(count).filter(|key| self.reads(&key.expr, *column)) else {
                    return count;
                };
                let walk = index.map(|index| index.walk_order(at));
                let (descending, nulls_first) =
                    walk.map_or((false, false), |walk| (walk.descending, walk.nulls_first));
                let is_reversed = key.descending != descending;
                let nulls_fit = (key.nulls_first != nulls_first) == is_reversed
                    || is_never_null(self.scan, &key.expr);
                if *reversed.get_or_insert(is_reversed) != is_reversed || !nulls_fit {
                    return count;
                }
                count += 1;
            }
            // The entries of one index value are sorted by primary key.
            let ties = keys[count..].iter().zip(&self.scan.collection.key);
            count
                + ties
                    .take_while(|(key, column)| !key.descending && self.reads(&key.expr, **column))
                    .count()
        };
        if keys.is_empty() {
            return 0;
        }
        let sorted = self.ordered().map(count).max().unwrap_or(0);
        // An incremental sort above each partition would read ahead in all of them. The cores sort such ties instead.
        let is_partition = self.scan.collection.properties.partition.is_some();
        let is_indexed = |key: &&SortKey| {
            let position = key.expr.as_column().and_then(|id| self.scan.position(id));
            nodedb_types::key::is_in_order(&key.expr.data_type())
                && position
                    .is_some_and(|at| self.ordered().any(|(columns, _)| columns.contains(&at)))
        };
        if is_partition && sorted > 0 && keys[sorted..].iter().all(is_indexed) {
            keys.len()
        } else {
            sorted
        }
    }
}
