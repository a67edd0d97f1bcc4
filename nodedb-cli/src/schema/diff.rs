//! Compares two lists of items. It does not know which change must precede another: [`super::planner`] finds that out.

use std::collections::{HashMap, HashSet};

use anyhow::Result;
use nodedb_types::quote::quoted;

use super::alter::{self, Way};
use super::replace;
use super::step::{Moved, Step};
use super::verdict::Verdict;
use crate::dump::item::{Catalog, Item, Kind};
use crate::words::bare;

/// What must happen to one item.
pub struct Change<'a> {
    /// The wanted item, or the present one if it is to be removed.
    pub item: &'a Item,
    /// The present item, if there is one.
    pub old: Option<&'a Item>,
    /// The alternatives, the best first.
    pub ways: Vec<Way>,
}

#[derive(Default)]
pub struct Diff<'a> {
    /// Constraints, indexes and the sequences of columns that differ only in their names. They are among the other changes too.
    pub renames: Vec<Change<'a>>,
    /// Dependents come first. An item that must be created again is only removed: the next comparison misses it.
    pub removals: Vec<Change<'a>>,
    /// The items to create or alter. Dependents come last.
    pub builds: Vec<Change<'a>>,
}

impl Diff<'_> {
    pub fn is_empty(&self) -> bool {
        self.removals.is_empty() && self.builds.is_empty()
    }
}

/// The item of the other schema that corresponds to one. A table has one primary key, whatever its name.
fn counterpart<'a>(item: &Item, other: &'a Catalog) -> Option<&'a Item> {
    match other.get(&item.key) {
        None if item.kind == Kind::PrimaryKey => other.primary_key(item.table()),
        found => found,
    }
}

fn renames<'a>(current: &'a Catalog, wanted: &'a Catalog) -> Vec<Change<'a>> {
    let mut missing = Vec::from_iter(
        wanted
            .items
            .iter()
            .filter(|own| current.get(&own.key).is_none()),
    );
    let mut found = Vec::new();
    for old in current
        .items
        .iter()
        .filter(|own| wanted.get(&own.key).is_none())
    {
        let is_alike =
            |new: &&Item| (new.kind, &new.table, &new.body) == (old.kind, &old.table, &old.body);
        let Some(item) = missing
            .iter()
            .position(is_alike)
            .map(|at| missing.remove(at))
        else {
            continue;
        };
        let sql = match (old.kind, &old.parent, &item.parent) {
            (Kind::PrimaryKey | Kind::Constraint, ..) => {
                format!(
                    "ALTER TABLE {} RENAME CONSTRAINT {} TO {}",
                    old.table(),
                    old.name,
                    item.name
                )
            }
            (Kind::Index, ..) => format!(
                "ALTER INDEX {} RENAME TO {}",
                old.key,
                quoted(&bare(&item.key))
            ),
            (Kind::SequenceOwner, Some(from), Some(to)) if wanted.get(from).is_none() => {
                format!("ALTER SEQUENCE {from} RENAME TO {}", quoted(&bare(to)))
            }
            _ => continue,
        };
        let ways = vec![vec![Step::on(item, sql, Verdict::RENAME)]];
        found.push(Change {
            item,
            old: Some(old),
            ways,
        });
    }
    found
}

/// Whether an item is, or belongs to, a partition that the files lack because the option `period` creates such partitions.
fn is_of_automatic_partition(item: &Item, current: &Catalog, wanted: &Catalog) -> bool {
    let table = item.table.as_ref().or(item.parent.as_ref());
    let table = table.unwrap_or(&item.key);
    let has_period = |above: &&str| wanted.property("period", above).is_some();
    wanted.get(table).is_none() && current.tables_above(table).iter().any(has_period)
}

/// Lists what differs. Fails if the attributes of a type would have to change their order.
pub fn compare<'a>(current: &'a Catalog, wanted: &'a Catalog) -> Result<Diff<'a>> {
    let mut diff = Diff {
        renames: renames(current, wanted),
        ..Diff::default()
    };
    let (mut gone, mut altered) = (HashSet::new(), HashMap::new());
    for old in &current.items {
        if old
            .parent
            .as_ref()
            .is_some_and(|parent| gone.contains(parent))
        {
            gone.insert(&old.key);
            continue;
        }
        if is_of_automatic_partition(old, current, wanted) {
            continue;
        }
        let must_go = old.sources.iter().any(|source| gone.contains(source))
            || replace::is_needed(old, current, wanted);
        if let Some(new) = counterpart(old, wanted).filter(|_| !must_go) {
            if (old.kind, &old.key, &old.body, &old.sources)
                == (new.kind, &new.key, &new.body, &new.sources)
            {
                continue;
            }
            let ways = alter::ways(old, new, current, wanted)?;
            if !ways.is_empty() {
                altered.insert(
                    &new.key,
                    Change {
                        item: new,
                        old: Some(old),
                        ways,
                    },
                );
                continue;
            }
        }
        if let Some(mut step) = Step::removing(old, current, wanted) {
            step.moved = Moved::by(old, current);
            let way = [step].into_iter().chain(replace::clearing(old, wanted));
            gone.insert(&old.key);
            diff.removals.push(Change {
                item: old,
                old: Some(old),
                ways: vec![way.collect()],
            });
        }
    }
    diff.removals.reverse();
    let mut created = HashSet::new();
    for item in &wanted.items {
        let is_under = |keys: &HashSet<&String>| {
            item.parent
                .as_ref()
                .is_some_and(|parent| keys.contains(parent))
        };
        if is_under(&gone) {
            gone.insert(&item.key);
        } else if item.is_inline && is_under(&created) {
            created.insert(&item.key);
        } else if counterpart(item, current).is_some() {
            diff.builds.extend(altered.remove(&item.key));
        } else {
            created.insert(&item.key);
            let way = vec![Step::creating(item, current, wanted)];
            let verdict = || way[0].verdict.clone();
            let placeholder = item
                .placeholder
                .clone()
                .map(|sql| Step::on(item, sql, verdict()));
            diff.builds.push(Change {
                item,
                old: None,
                ways: [way]
                    .into_iter()
                    .chain(placeholder.map(|step| vec![step]))
                    .collect(),
            });
        }
    }
    put_defaults_first(&mut diff.builds);
    Ok(diff)
}

/// Moves the default of each domain before the new columns of that domain, so that the existing rows get it. A dump has a
/// default that calls a function only after the tables.
fn put_defaults_first(builds: &mut [Change<'_>]) {
    for at in 0..builds.len() {
        let default = builds[at].item;
        if default.kind != Kind::Expression || default.table.is_some() {
            continue;
        }
        let first = builds[..at].iter().position(|own| {
            own.item.kind == Kind::Column
                && own.old.is_none()
                && default.parent.as_deref() == Some(super::step::type_of(own.item))
        });
        if let Some(first) = first {
            builds[first..=at].rotate_right(1);
        }
    }
}
