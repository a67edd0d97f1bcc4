//! Routing of set queries: which shards can have the rows of some conditions.
//!
//! The options `shard_by` and `shards = 1` tell the shards when the query is planned. A unique index tells them when the
//! query is sent: its hidden collection maps the indexed values to the key of the row ([`unique_entries`]).

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_bridge::expression::BatchExpression;
use nodedb_bridge::op::IndexOp;
use nodedb_bridge::op::ordered::{self, List, Op};
use nodedb_bridge::plan::{Hints, Order, SetExpr, SetQuery, Source};
use nodedb_expr::expr::Expr;
use nodedb_expr::expr::compiled::Compiled;
use nodedb_expr::rel::Scan;
use nodedb_types::{DataType, Index, IndexId, Result, ShardId, Value, key};

use super::expression_index::partial;
use super::path::Conditions;

/// The most combinations of `shard_by` values that are hashed. More would select nearly all shards.
pub const ROUTED_VALUES_MAX: usize = 1024;

/// Builds the hints that route a set query on `scan`, whose rows satisfy all `conjuncts`.
pub(crate) fn hints(scan: &Scan, conjuncts: &[Expr]) -> Hints {
    Hints {
        shards: shards(scan, conjuncts),
        partial_indexes: partial_indexes(scan, conjuncts),
        is_oblivious: scan.hints.is_oblivious,
        ..Hints::default()
    }
}

/// Returns the hint [`Hints::policy`]. The policies of `scan` must have the values of the current execution.
pub(crate) fn policy_hint(scan: &Scan) -> Option<Arc<dyn BatchExpression>> {
    let compiled = Compiled::condition(scan.allowed.as_ref()?, scan).ok()?;
    Some(Arc::new(compiled))
}

fn shards(scan: &Scan, conjuncts: &[Expr]) -> Option<Vec<ShardId>> {
    let (shards, seed) = scan.shards?;
    match scan.collection.shard_columns() {
        [] => Some(vec![scan.collection.only_shard(seed, shards)?]),
        columns => {
            let conditions = Conditions::on_columns(scan, conjuncts, columns);
            shards_of_values(scan, &conditions.values(columns)?)
        }
    }
}

/// The number of combinations of some lists of values, or `None` if one is no list.
fn combinations(lists: &[&Op]) -> Option<usize> {
    lists.iter().try_fold(1, |count: usize, op| match op {
        Op::In(values) => count.checked_mul(values.len()),
        Op::Listed(list) => count.checked_mul(list.bytes().len()),
        Op::IsNull => Some(count),
        Op::Range { .. } | Op::Leading(_) => None,
    })
}

/// Returns the shards that store the rows with certain values in the table's `shard_by` columns. Each of the
/// `alternatives` has a list of values for each of these columns. Returns `None` if there are too many values,
/// or composite ones.
pub fn shards_of_values(scan: &Scan, alternatives: &[Vec<&Op>]) -> Option<Vec<ShardId>> {
    let (shards, seed) = scan.shards?;
    // `ALTER TYPE` changes the key of a composite value, and moves no row.
    let table = &scan.collection;
    let is_composite = |at: &usize| matches!(table.columns[*at].data_type, DataType::Record(_));
    if table.shard_columns().iter().any(is_composite) {
        return None;
    }
    let (mut all, mut room) = (BTreeSet::new(), ROUTED_VALUES_MAX);
    for lists in alternatives {
        match combinations(lists)? {
            0 => continue,
            count => room = room.checked_sub(count)?,
        }
        let lists = Vec::from_iter(lists.iter().copied().cloned());
        for prefix in ordered::prefixes(&[], &lists).ok()? {
            all.insert(scan.collection.shard_of_prefix(&prefix, seed, shards));
        }
    }
    Some(all.into_iter().collect())
}

/// Divides the lists of `shard_by` values that `query` looks up among the shards, so that each shard looks up only its own
/// values, and only these shards are asked. `shards` and `seed` are the data directory's shard count and hash seed.
pub fn split_lists(scan: &Scan, query: &mut SetQuery, shards: u16, seed: u64) -> Result<()> {
    // An ordered scan has its own copy of the list.
    let ([column], Order::Any) = (scan.collection.shard_columns(), &query.order) else {
        return Ok(());
    };
    let begins_with_it = |id: IndexId| {
        let mut indexes = scan.indexes.iter();
        indexes.any(|index| {
            index.id == id
                && index.method == ordered::CONTRACT.method
                && index.columns.first() == Some(column)
        })
    };
    for term in query.set.terms() {
        let SetExpr::Source(at) = term else { continue };
        let op = match &mut query.sources[*at] {
            Source::Keys(op) if scan.collection.key.first() == Some(column) => op,
            Source::Index {
                index,
                op: IndexOp::Ordered(op),
            } if begins_with_it(*index) => op,
            _ => continue,
        };
        if let Op::In(values) = op
            && values.len() > 1
        {
            *op = Op::Listed(List::new(std::mem::take(values))?);
        }
        if let Op::Listed(list) = op {
            let (mut owners, planned) = (
                list.split(&scan.collection, shards, seed),
                &query.hints.shards,
            );
            owners.retain(|shard| planned.as_ref().is_none_or(|all| all.contains(shard)));
            query.hints.shards = Some(owners);
        }
    }
    Ok(())
}

/// The partial unique indexes whose conditions are among `conjuncts`.
fn partial_indexes(scan: &Scan, conjuncts: &[Expr]) -> Vec<IndexId> {
    let implied = |index: &Arc<Index>| {
        let guard = scan.columns.get(index.unique?.guard?)?;
        let (_, computed) = scan.computed.iter().find(|(id, _)| id == guard)?;
        let terms = partial(computed)?.0.clone().conjuncts();
        let is_known = |term: &Expr| conjuncts.iter().any(|own| own.is_equivalent(term));
        terms.iter().all(is_known).then_some(index.id)
    };
    scan.indexes.iter().filter_map(implied).collect()
}

/// Returns the conditions on ordered indexes that all rows of `query` satisfy.
pub fn index_lookups(query: &SetQuery) -> impl Iterator<Item = (IndexId, &Op)> {
    query.set.terms().iter().filter_map(|term| match term {
        SetExpr::Source(at) => match query.sources.get(*at)? {
            Source::Index {
                index,
                op: IndexOp::Ordered(op),
            } => Some((*index, op)),
            _ => None,
        },
        _ => None,
    })
}

/// Finds a unique index that has an entry for each row of `query`, and returns it with the keys that these entries can have.
/// `indexes` are those of the query's table. Returns `None` unless an index needs at most `keys_max` keys.
pub fn unique_entries<'a>(
    query: &SetQuery,
    indexes: &[&'a Index],
    keys_max: usize,
) -> Option<(&'a Index, Vec<Box<[u8]>>)> {
    let has_all_rows = |index: &&Index| {
        let is_implied = query.hints.partial_indexes.contains(&index.id);
        (index.unique).is_some_and(|unique| unique.guard.is_none() || is_implied)
    };
    index_lookups(query).find_map(|(id, op)| {
        // The planner may have preferred another index that has the unique columns.
        let searched = indexes.iter().find(|index| index.id == id)?;
        let spans = match op {
            Op::Leading(leading) => leading.spans()?.iter().map(Vec::as_slice).collect(),
            op => vec![std::slice::from_ref(op)],
        };
        let mut candidates = indexes.iter().copied().filter(has_all_rows);
        candidates.find_map(|index| {
            let mut keys = Vec::new();
            for span in &spans {
                let list = |at| span.get(searched.columns.iter().position(|own| own == at)?);
                let lists: Vec<&Op> = index.columns.iter().map(list).collect::<Option<_>>()?;
                if !(1..=keys_max - keys.len()).contains(&combinations(&lists)?) {
                    return None;
                }
                keys.extend(entry_keys(index, &lists)?);
            }
            Some((index, keys))
        })
    })
}

/// The keys in a unique index of all combinations of `lists`. `None` if the index leaves out the rows of one.
fn entry_keys(index: &Index, lists: &[&Op]) -> Option<Vec<Box<[u8]>>> {
    let mut rows = vec![Vec::new()];
    for op in lists {
        let values = match op {
            Op::Listed(list) if lists.len() == 1 && index.is_key() => {
                return Some(list.bytes().iter().map(Box::from).collect());
            }
            Op::In(values) => &values[..],
            Op::IsNull => &[Value::Null],
            _ => return None,
        };
        let longer = rows.iter().flat_map(|row| {
            let each = values.chunks(1);
            each.map(|value| [&row[..], value].concat())
        });
        rows = longer.collect();
    }
    let key = |mut row: Vec<Value>| {
        row.extend(index.unique?.guard.map(|_| Value::Bool(true)));
        let key = key::of_all(&index.entry(row).ok()??).ok()?;
        key::check_length(&key).ok().map(|()| key.into())
    };
    rows.into_iter().map(key).collect()
}
