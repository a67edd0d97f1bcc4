//! Replaces the scan of a partitioned table by the partitions that can have its rows.
//!
//! It runs once the parameters are known. Comparisons of the key with constants prune partitions; they stay in the plan as
//! conditions. One partition is read like any table, and several as a `UNION ALL`.

mod branches;

use std::sync::{Arc, OnceLock};

use nodedb_bridge::op::text::PartitionStatistics;
use nodedb_expr::expr::fold::Given;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::partition::{Child, Leaf, Level};
use nodedb_expr::rel::hints::PartitionOf;
use nodedb_expr::rel::{Extra, JoinKind, Rel, Scan, SetKind};
use nodedb_types::partition::{self, KeyRange, Strategy};
use nodedb_types::{DataType, Failure, Result, Value, threshold};

use super::{bare_column, buckets, prepare_scans, text, within};

pub(crate) use branches::Branches;

/// The ids that are given here lie between those of the binder and those of the planner.
const FIRST_ID: u32 = 1 << 28;
/// Most combinations of two conditions' values that pruning goes through.
const COMBINATIONS_MAX: usize = 10_000;

/// Replaces each scan of a partitioned table with scans of the partitions that remain after pruning. Fails with 0A000 if
/// the table's partitions were not bound.
pub(super) fn expand(rel: &mut Rel, given: &Given<'_>) -> Result<()> {
    let mut next = Ids {
        column: FIRST_ID,
        scan: 0,
    };
    rel.scans_mut(&mut |scan| next.scan = next.scan.max(scan.id));
    visit(rel, Vec::new(), &mut |scan, leaves| {
        // Subqueries may be expanded apart, and `EXPLAIN ANALYZE` must tell their scans from these.
        next.scan = next.scan.max(scan.id << u16::BITS);
        let scan = next.with_statistics(scan, given)?;
        next.union(&scan, leaves, scan.visible()).map(Some)
    })
}

/// Partition pruning: returns the positions of the leaf partitions that can hold rows matching the query `rel`. `id`
/// identifies the scan of the partitioned table within `rel`. Constant expressions in `rel` must already be evaluated.
pub fn leaves_of(mut rel: Rel, id: u32) -> Result<Vec<usize>> {
    let mut found = Vec::new();
    visit(&mut rel, Vec::new(), &mut |scan, leaves| {
        found.extend(leaves.iter().filter(|_| scan.id == id));
        Ok(None)
    })?;
    Ok(found)
}

/// If `scan` reads a partition and its column `id` is in the partition key, returns the id of that column in the key.
fn key_column(scan: &Scan, id: ColumnId) -> Option<ColumnId> {
    let (of, position) = (scan.hints.partition.as_ref()?, scan.position(id)?);
    let (_, id) = of.key.iter().find(|(at, _)| *at == position)?;
    Some(*id)
}

/// Whether `scan` reads a partition, and a condition uses a column of the partition key.
pub fn uses_key(scan: &Scan, condition: &Expr) -> bool {
    condition.any(|e| matches!(e, Expr::Column { id, .. } if key_column(scan, *id).is_some()))
}

/// Pruning at run time: whether the partition that `scan` reads can have rows for which all `terms` are true. Constant
/// expressions in them must already be evaluated.
pub fn can_match(scan: &Scan, terms: Vec<Expr>) -> Result<bool> {
    let Some(of) = &scan.hints.partition else {
        return Ok(true);
    };
    let in_key = |part: &Expr| match part {
        Expr::Column { id, data_type, .. } => {
            let id = key_column(scan, *id).unwrap_or(ColumnId(u32::MAX));
            Some(Expr::column(id, *data_type))
        }
        _ => None,
    };
    let terms = Vec::from_iter(terms.into_iter().map(|term| term.replace(&in_key)));
    let mut leaves = Vec::new();
    collect(&of.tree.root, &terms, &mut leaves)?;
    let mut tables = leaves.iter().map(|at| &of.tree.leaves[*at].scan.collection);
    Ok(tables.any(|table| table.id == scan.collection.id))
}

/// Gets a scan of a partitioned table with its remaining leaves, and may return what replaces it.
type Visitor<'a> = &'a mut dyn FnMut(&Scan, &[usize]) -> Result<Option<Rel>>;

/// `terms`: rows of `rel` for which one of them is not true do not matter.
fn visit(rel: &mut Rel, mut terms: Vec<Expr>, each: Visitor<'_>) -> Result<()> {
    for slot in rel
        .expressions_mut()
        .into_iter()
        .filter(|slot| slot.has_subquery())
    {
        *slot = std::mem::replace(slot, Expr::bool(true)).transform::<Failure>(&mut |mut e| {
            if let Expr::Subquery(subquery) = &mut e {
                visit(&mut subquery.rel, Vec::new(), each)?;
            }
            Ok(e)
        })?;
    }
    let of_inputs = match &*rel {
        Rel::Scan(scan) if scan.collection.is_partitioned() => {
            let Some(tree) = &scan.partitions else {
                return scan.collection.refuse_partitioned("this kind of query");
            };
            let ranges = Vec::from_iter(terms.iter().filter_map(buckets::implied).flatten());
            let mut leaves = Vec::new();
            collect(&tree.root, &[terms, ranges].concat(), &mut leaves)?;
            if let Some(replacement) = each(scan, &leaves)? {
                *rel = replacement;
            }
            return Ok(());
        }
        Rel::Filter { predicate, .. } => {
            terms.extend(terms_of(predicate));
            vec![terms]
        }
        Rel::Project { expressions, .. } => {
            let meaning = |part: &Expr| {
                let found = expressions
                    .iter()
                    .find(|(id, _)| matches!(part, Expr::Column { id: own, .. } if own == id));
                found.map(|(_, e)| e.clone())
            };
            vec![
                terms
                    .into_iter()
                    .map(|term| term.replace(&meaning))
                    .collect(),
            ]
        }
        Rel::Aggregate {
            keys, sets: None, ..
        } => vec![of_time_keys(terms, keys)],
        Rel::Join { kind, on, .. } => match kind {
            JoinKind::Inner => vec![[terms, terms_of(on)].concat(); 2],
            JoinKind::Left => vec![terms, terms_of(on)],
            JoinKind::Right => vec![terms_of(on), terms],
            _ => Vec::new(),
        },
        Rel::Distinct { on: None, .. } => vec![of_time_columns(terms)],
        other if other.is_barrier() || matches!(other, Rel::Sort { .. }) => vec![terms],
        _ => Vec::new(),
    };
    let mut of_inputs = of_inputs.into_iter();
    rel.inputs_mut()
        .into_iter()
        .try_for_each(|input| visit(input, of_inputs.next().unwrap_or_default(), each))
}

/// The terms that read only times. Equal times cannot be told apart, so such a term holds for all rows of a group or for none.
fn of_time_columns(mut terms: Vec<Expr>) -> Vec<Expr> {
    let is_time = |(_, of): &(ColumnId, DataType)| {
        matches!(
            of,
            DataType::Timestamp | DataType::TimestampTz | DataType::Date
        )
    };
    terms.retain(|term| term.columns().iter().all(is_time));
    terms
}

/// Turns terms about groups into terms about their rows. A term about an aggregate stays, and prunes nothing.
fn of_time_keys(terms: Vec<Expr>, keys: &[(ColumnId, Expr)]) -> Vec<Expr> {
    let meaning = |part: &Expr| {
        let found = keys.iter().find(|(id, _)| part.as_column() == Some(*id));
        found.map(|(_, e)| e.clone())
    };
    let terms = of_time_columns(terms).into_iter();
    terms.map(|term| term.replace(&meaning)).collect()
}

fn terms_of(condition: &Expr) -> Vec<Expr> {
    let mut terms = condition.clone().conjuncts();
    terms.retain(|term| !term.has_subquery());
    terms
}

/// Adds the leaves below a level that can have rows for which all terms are true.
fn collect(level: &Level, terms: &[Expr], leaves: &mut Vec<usize>) -> Result<()> {
    let marks = match level.strategy() {
        Strategy::Hash => by_hash(level, terms)?,
        Strategy::Range | Strategy::List => by_ranges(level, terms),
    };
    for (at, child) in level.children.iter().enumerate() {
        match child {
            _ if marks.as_ref().is_some_and(|marks| !marks[at]) => {}
            Child::Leaf(leaf) => leaves.push(*leaf),
            Child::Level(below) => collect(below, terms, leaves)?,
        }
    }
    Ok(())
}

fn is_key(e: &Expr, key: &Expr) -> bool {
    key.as_column().is_some_and(|id| bare_column(e) == Some(id)) || e.is_equivalent(key)
}

/// The values that a term allows a part of the key to have, if it lists them.
fn values(term: &Expr, key: &Expr) -> Option<Vec<Value>> {
    let constants: Vec<&Value> = match term {
        Expr::IsNull(e) if is_key(e, key) => return Some(vec![Value::Null]),
        Expr::Or(branches) => {
            return Some(
                branches
                    .iter()
                    .map(|e| values(e, key))
                    .collect::<Option<Vec<_>>>()?
                    .concat(),
            );
        }
        Expr::Compare(CompareOp::Eq, e, other) | Expr::Compare(CompareOp::Eq, other, e)
            if is_key(e, key) =>
        {
            vec![other.constant()?]
        }
        Expr::InList(e, list) if is_key(e, key) => {
            list.iter().map(Expr::constant).collect::<Option<_>>()?
        }
        Expr::InSet(e, set) if is_key(e, key) && !set.is_computed() => {
            set.values().iter().collect()
        }
        _ => return None,
    };
    let all = constants
        .into_iter()
        .map(|value| within(value, &key.data_type()));
    Some(
        all.collect::<Option<Vec<_>>>()?
            .into_iter()
            .flatten()
            .collect(),
    )
}

/// Which children remain; `None`: all.
fn by_hash(level: &Level, terms: &[Expr]) -> Result<Option<Vec<bool>>> {
    let mut rows = vec![Vec::new()];
    for part in &level.key {
        let listed = terms.iter().find_map(|term| values(term, part));
        let Some(listed) =
            listed.filter(|listed| listed.len() * rows.len() <= threshold(COMBINATIONS_MAX, 2))
        else {
            return Ok(None);
        };
        let longer = |row: &Vec<Value>| -> Vec<_> {
            listed
                .iter()
                .map(|value| [&row[..], std::slice::from_ref(value)].concat())
                .collect()
        };
        rows = rows.iter().flat_map(longer).collect();
    }
    let mut marks = vec![false; level.children.len()];
    for row in rows {
        if let Some(child) = level.child_for(&row)? {
            marks[child] = true;
        }
    }
    Ok(Some(marks))
}

/// Prunes partitions by the ranges that `terms` allow for the first part of the partition key. Returns for each child
/// whether it remains, or `None` if all remain.
fn by_ranges(level: &Level, terms: &[Expr]) -> Option<Vec<bool>> {
    let mut marks = vec![false; level.children.len()];
    for range in common_ranges(terms, level.key.first()?, level.key.len() == 1)? {
        level.mark(&range, &mut marks);
    }
    Some(marks)
}

/// The keys for which all terms can be true; `None`: any. `is_whole`: the key has no other part.
fn common_ranges(terms: &[Expr], key: &Expr, is_whole: bool) -> Option<Vec<KeyRange>> {
    terms
        .iter()
        .filter_map(|term| ranges(term, key, is_whole))
        .reduce(|one, other| {
            if one.len() * other.len() > threshold(COMBINATIONS_MAX, 2) {
                return one;
            }
            let pairs = one.iter().flat_map(|a| other.iter().map(move |b| (a, b)));
            let common = pairs.map(|(a, b)| ((&a.0).max(&b.0), (&a.1).min(&b.1)));
            common
                .filter(|(from, to)| from < to)
                .map(|(from, to)| (from.clone(), to.clone()))
                .collect()
        })
}

fn ranges(term: &Expr, key: &Expr, is_whole: bool) -> Option<Vec<KeyRange>> {
    let equal_to = |value: Value| {
        Some(partition::starting_with(
            partition::key(0, &[value]).ok()?,
            is_whole,
        ))
    };
    if let Some(listed) = values(term, key) {
        return listed.into_iter().map(equal_to).collect();
    }
    let (op, limit) = match term {
        Expr::And(terms) => return common_ranges(terms, key, is_whole),
        Expr::Or(branches) => {
            return Some(
                branches
                    .iter()
                    .map(|e| ranges(e, key, is_whole))
                    .collect::<Option<Vec<_>>>()?
                    .concat(),
            );
        }
        Expr::Compare(op, e, other) if is_key(e, key) => (*op, other),
        Expr::Compare(op, other, e) if is_key(e, key) => (op.flipped(), other),
        _ => return None,
    };
    let (first, last) = partition::all_values();
    let (from, to) = equal_to(within(limit.constant()?, &key.data_type())??)?;
    match op {
        _ if !nodedb_types::key::is_in_order(&key.data_type()) => None,
        CompareOp::Lt => Some(vec![(first, from)]),
        CompareOp::LtEq => Some(vec![(first, to)]),
        CompareOp::Gt => Some(vec![(to, last)]),
        CompareOp::GtEq => Some(vec![(from, last)]),
        CompareOp::Eq | CompareOp::NotEq => None,
    }
}

/// Rewrites a full-text search (`extra`) on a partitioned table (`root`) to use the index of the partition `leaf`.
/// Fails if the partition lacks that index.
pub fn leaf_extra(root: &Scan, leaf: &Leaf, extra: &Extra) -> Result<Extra> {
    let at = root
        .indexes
        .iter()
        .position(|index| index.id == extra.index.id);
    let index = at.and_then(|at| leaf.indexes[at].clone()).ok_or_else(|| {
        Failure::unsupported(format!(
            "a text search while partition \"{}\" lacks the index",
            leaf.scan.name
        ))
    })?;
    let on_column = extra.on_column.map(|at| {
        let mut columns = extra.index.columns.iter().zip(&index.columns);
        columns
            .find(|(own, _)| **own == at)
            .map_or(at, |(_, there)| *there)
    });
    Ok(Extra {
        index,
        on_column,
        ..extra.clone()
    })
}

/// The last ids that were given.
struct Ids {
    column: u32,
    scan: u32,
}

impl Ids {
    /// Gives each text score of a partitioned table the statistics of all partitions. Those that are pruned count too, so
    /// that a score does not depend on the query's conditions.
    fn with_statistics(&mut self, root: &Scan, given: &Given<'_>) -> Result<Scan> {
        let mut scan = root.clone();
        for (at, extra) in scan.extras.iter_mut().enumerate() {
            if !extra.is_score() || !text::is_countable(root, extra) {
                continue;
            }
            let mut parts = Vec::new();
            let leaves = root.partitions.iter().flat_map(|tree| &tree.leaves);
            // Cold partitions have no text index, and so no statistics.
            for leaf in leaves.filter(|leaf| !leaf.scan.collection.is_cold()) {
                let mut rows = self.leaf(root, leaf, &root.visible())?;
                prepare_scans(&mut rows, given)?;
                if let Some(own) = rows.base_table() {
                    let counted = text::counted_rows(own, &own.extras[at])?;
                    parts.push((own.collection.id, own.extras[at].index.id, counted));
                }
            }
            let total = OnceLock::new();
            extra.partitions = Some(Arc::new(PartitionStatistics { parts, total }));
        }
        Ok(scan)
    }

    fn columns(&mut self, like: &[(ColumnId, DataType)]) -> Vec<(ColumnId, DataType)> {
        let first = self.column + 1;
        self.column += like.len() as u32;
        (first..)
            .map(ColumnId)
            .zip(like.iter().map(|(_, of)| *of))
            .collect()
    }

    /// The rows of these leaves, as a balanced tree. `columns`: one for each of [`Scan::visible`].
    fn union(
        &mut self,
        root: &Scan,
        leaves: &[usize],
        columns: Vec<(ColumnId, DataType)>,
    ) -> Result<Rel> {
        match (leaves, &root.partitions) {
            ([], _) | (_, None) => Ok(Rel::Values {
                columns,
                rows: Vec::new(),
            }),
            ([only], Some(tree)) => self.leaf(root, &tree.leaves[*only], &columns),
            _ => {
                let (left, right) = leaves.split_at(leaves.len() / 2);
                let mut side = |leaves| {
                    let own = self.columns(&columns);
                    self.union(root, leaves, own).map(Box::new)
                };
                let (left, right) = (side(left)?, side(right)?);
                Ok(Rel::SetOperation {
                    kind: SetKind::Union,
                    all: true,
                    left,
                    right,
                    columns,
                })
            }
        }
    }

    fn leaf(&mut self, root: &Scan, leaf: &Leaf, columns: &[(ColumnId, DataType)]) -> Result<Rel> {
        self.scan += 1;
        let mut scan = Scan {
            id: self.scan,
            ..leaf.scan.clone()
        };
        for extra in &root.extras {
            self.column += 1;
            scan.extras.push(Extra {
                column: ColumnId(self.column),
                ..leaf_extra(root, leaf, extra)?
            });
        }
        let (own, width) = (scan.visible(), scan.columns.len());
        let column = |at: usize| Expr::column(own[at].0, own[at].1);
        let values = leaf.positions.iter().zip(columns);
        let values =
            values.map(|(at, (_, of))| at.map_or(Expr::Constant(Value::Null, *of), column));
        let oid = Expr::Constant(
            nodedb_expr::oid::table_oid(&scan.collection).into(),
            DataType::Int8,
        );
        let extras = width + scan.identity.len();
        let values = values
            .chain((width..extras).map(column))
            .chain([oid])
            .chain((extras..own.len()).map(column));
        let values: Vec<Expr> = values.collect();
        // With these, no other condition is evaluated on a row that policies hide.
        let of_root = root.visible();
        let own = |part: &Expr| {
            Some(
                values[of_root
                    .iter()
                    .position(|(own, _)| matches!(part, Expr::Column { id, .. } if id == own))?]
                .clone(),
            )
        };
        (scan.allowed, scan.is_fenced) = (
            root.allowed.clone().map(|allowed| allowed.replace(&own)),
            root.is_fenced,
        );
        scan.hints.is_scored_only = root.hints.is_scored_only;
        scan.hints.is_key_hidden = root.hints.is_key_hidden;
        scan.hints.is_oblivious = root.hints.is_oblivious;
        scan.hints.has_policy_of_sets = root.hints.has_policy_of_sets;
        scan.hints.partition = root.partitions.clone().map(|tree| {
            let used = tree.root.key.iter().flat_map(Expr::columns);
            let key = used.filter_map(|(id, _)| Some((leaf.positions[root.position(id)?]?, id)));
            let key = Vec::from_iter(key);
            Arc::new(PartitionOf { tree, key })
        });
        for extra in &mut scan.extras {
            extra.counted = extra.counted.take().map(|counted| counted.replace(&own));
        }
        let expressions = columns.iter().map(|(id, _)| *id).zip(values).collect();
        Ok(Rel::Project {
            input: Box::new(Rel::Scan(scan)),
            expressions,
        })
    }
}
