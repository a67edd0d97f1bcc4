//! Notices that another session has changed the definitions around a column that the switch replaces.
//!
//! A fill can take hours. A mask, a check or an index that the old column gets meanwhile would be dropped with it, and a
//! view or a grant would be created again as the plan knows it.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use tokio_postgres::Client;

use super::PART;
use crate::dump;
use crate::dump::item::{Catalog, Item, Kind};
use crate::schema::step::{Phase, Step};
use crate::words::{bare, identifiers};

/// A table whose columns the switch replaces.
#[derive(Default)]
struct Watched {
    /// Without their quotes.
    columns: BTreeSet<String>,
    /// The schema before the table got its shadows.
    before: Option<Catalog>,
}

/// Follows a plan while it runs.
#[derive(Default)]
pub struct Watch {
    tables: BTreeMap<String, Watched>,
    /// The names in the steps between the phases and the switch, which build the plan's other indexes and constraints.
    own_names: BTreeSet<String>,
}

/// The items that name one of these columns of a table, and their parts.
fn around<'c>(table: &str, columns: &BTreeSet<String>, schema: &'c Catalog) -> Vec<&'c Item> {
    let mut found: Vec<&Item> = Vec::new();
    for item in &schema.items {
        if matches!(item.kind, Kind::Table | Kind::Routine) || item.key.contains(PART) {
            continue;
        }
        let names = identifiers(&format!("{} {}", item.key, item.body));
        let is_of_table =
            names.contains(&bare(table)) || schema.tables_above(item.table()).contains(&table);
        let is_parent = |own: &&Item| item.parent.as_ref() == Some(&own.key);
        if (is_of_table || item.table() == table) && !names.is_disjoint(columns)
            || found.iter().any(is_parent)
        {
            found.push(item);
        }
    }
    found
}

impl Watch {
    pub fn new<'s>(plan: impl Iterator<Item = &'s Step>) -> Watch {
        let mut watch = Watch::default();
        for step in plan.filter(|own| own.phase == Some(Phase::Switch)) {
            if let (Some(table), Some((column, _))) = (&step.table, &step.assignment) {
                let watched = watch.tables.entry(table.clone()).or_default();
                watched.columns.insert(bare(column));
            }
        }
        watch
    }

    /// Must be called before each step that precedes the transaction of the switch.
    pub async fn follow(&mut self, client: &Client, step: &Step) -> Result<()> {
        let watched = step.table.as_ref().and_then(|own| self.tables.get_mut(own));
        match (step.phase, watched) {
            (Some(Phase::Add), Some(watched)) if watched.before.is_none() => {
                watched.before = Some(dump::definitions(client, true).await?.0);
            }
            (None, _) => self.own_names.extend(identifiers(&step.sql)),
            _ => {}
        }
        Ok(())
    }

    /// Fails if the switch would undo what another session has changed.
    pub async fn check(&self, client: &Client) -> Result<()> {
        let now = dump::definitions(client, true).await?.0;
        for (table, Watched { columns, before }) in &self.tables {
            let Some(before) = before else {
                continue;
            };
            // Partitions come and go with their columns.
            let is_gone = |item: &Item, other: &Catalog| {
                item.table.is_some() && other.get(item.table()).is_none()
            };
            let is_own = |item: &Item| {
                matches!(item.kind, Kind::Index | Kind::Constraint)
                    && self.own_names.contains(&bare(&item.name))
            };
            let is_changed = |item: &&Item| match before.get(&item.key) {
                Some(old) => old.body != item.body,
                None => !(is_own(item) || item.is_inline && is_gone(item, before)),
            };
            let is_removed = |item: &&Item| now.get(&item.key).is_none() && !is_gone(item, &now);
            let changed = around(table, columns, &now).into_iter().find(is_changed);
            let removed = || around(table, columns, before).into_iter().find(is_removed);
            if let Some(item) = changed.or_else(removed) {
                bail!(
                    "the columns of {table} were not switched, because {} has changed meanwhile\n  \
                     add that change to the files, and run ndb schema apply again",
                    item.key
                );
            }
        }
        Ok(())
    }
}
