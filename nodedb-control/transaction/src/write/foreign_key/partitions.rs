//! Foreign keys that refer to a partitioned table.
//!
//! A unique key of such a table includes its partition key, so a referenced value belongs to one leaf. The foreign key is
//! stored once, with the partitioned table as its target, and is narrowed to a leaf where it is used.

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_expr::partition::CollatedParts;
use nodedb_planner::plan::{Change, Watched};
use nodedb_types::partition::{self, Bound};
use nodedb_types::schema::{Reference, ReferenceAction};
use nodedb_types::{Collection, Failure, Result, Value};

use super::target;
use super::types::as_referenced;
use crate::transaction::{Command, StatementContext};
use crate::write::tracked::Written;

/// The partitions of one table, arranged to find that of a key.
struct Bounds {
    /// The end and the partition of each range of keys, by its start.
    ranges: BTreeMap<Vec<u8>, (Vec<u8>, usize)>,
    /// The partitions by their modulus, and then by their remainder.
    hashed: BTreeMap<u32, BTreeMap<u32, usize>>,
    default: Option<usize>,
}

impl Bounds {
    fn of(partitions: &[&Arc<Collection>], parts: &CollatedParts) -> Result<Bounds> {
        let mut all = Bounds {
            ranges: BTreeMap::new(),
            hashed: BTreeMap::new(),
            default: None,
        };
        for (at, table) in partitions.iter().enumerate() {
            match table.bound() {
                Some(Bound::Hash { modulus, remainder }) => {
                    all.hashed
                        .entry(*modulus)
                        .or_default()
                        .insert(*remainder, at);
                }
                Some(Bound::Default) | None => all.default = Some(at),
                Some(bound) => {
                    let ranges = parts.bound(bound)?.ranges().into_iter();
                    all.ranges
                        .extend(ranges.map(|(start, end)| (start, (end, at))));
                }
            }
        }
        Ok(all)
    }

    /// The position of the partition that accepts these values of the partition key.
    fn find(&self, values: &[Value]) -> Result<Option<usize>> {
        for (modulus, partitions) in &self.hashed {
            if let Some(at) = partitions.get(&partition::remainder(*modulus, values)?) {
                return Ok(Some(*at));
            }
        }
        let key = partition::key(0, values)?;
        let last = self.ranges.range(..=key.clone()).next_back();
        let within = last.filter(|(_, (end, _))| key < *end);
        Ok(within.map(|(_, (_, at))| *at).or(self.default))
    }
}

/// Locks the rows that `keys` refer to, each in its leaf. Returns a key that has no row, if any.
pub(super) async fn lock_keys(
    context: &StatementContext,
    command: &Command,
    of: &Collection,
    reference: &Reference,
    keys: &[Vec<Value>],
) -> Result<Option<Vec<Value>>> {
    let catalog = command.transaction.catalog();
    let mut pending = vec![(reference.clone(), keys.to_vec())];
    while let Some((reference, keys)) = pending.pop() {
        let to = target(&catalog, &reference)?;
        if !to.is_partitioned() {
            match super::lock_keys(context, command, of, &reference, &keys).await? {
                None => continue,
                missing => return Ok(missing),
            }
        }
        let partitions = Vec::from_iter(catalog.partitions(&to));
        let parts = CollatedParts::of(&to, |name| catalog.order_of(name));
        let bounds = Bounds::of(&partitions, &parts)?;
        let mut routed = BTreeMap::<usize, Vec<_>>::new();
        for key in keys {
            let value = |column: &usize| {
                let at = reference.to_columns.iter().position(|own| own == column)?;
                as_referenced(context, &key[at], &to.columns[*column]).transpose()
            };
            let values: Option<Result<Vec<Value>>> = to.partition_key().iter().map(value).collect();
            match values
                .map(|values| bounds.find(&parts.values(values?)?))
                .transpose()?
                .flatten()
            {
                Some(at) => routed.entry(at).or_default().push(key),
                None => return Ok(Some(key)),
            }
        }
        let narrowed =
            |(at, keys): (usize, _)| (catalog.narrowed(&reference, partitions[at]), keys);
        pending.extend(routed.into_iter().map(narrowed));
    }
    Ok(None)
}

/// Returns the deletions of rows that an `UPDATE` moves to other partitions as the updates that they are.
/// Fails with 0A000 if `reference` would cascade a generated value, which only the new partition computes.
pub(super) fn as_updates(
    written: &Written,
    changes: &[Change],
    reference: &Reference,
) -> Result<Vec<Change>> {
    let is_generated = |at: &usize| written.collection.columns[*at].is_generated;
    if reference.on_update == ReferenceAction::Cascade
        && reference.to_columns.iter().any(is_generated)
    {
        let what =
            "ON UPDATE CASCADE of a generated column in a row that moves to another partition";
        return Err(Failure::unsupported(what));
    }
    let update = |change: &Change| Change {
        before: change.before.clone(),
        after: change.before.as_ref().and_then(|row| {
            Some(Watched {
                key: row.key.clone(),
                values: written.moved_to.as_ref()?.get(&row.key)?.clone(),
            })
        }),
    };
    Ok(changes.iter().map(update).collect())
}
