//! Finds the steps that turn one schema into another.
//!
//! It works in rounds. Each compares the rehearsal's database with the wanted schema, and tries the changes:
//!
//! 1. Renames, then removals, then the items to create or alter. A change that fails waits for a later round.
//! 2. If dependents keep an item from changing, as few as possible are dropped. A later round misses and creates them.
//! 3. What is slow but blocks no writer comes last, so that it can run after the other steps have committed.
//!
//! A plan is complete only when a comparison finds no difference. If a round achieves nothing, there is no plan.

use std::collections::{BTreeSet, HashMap, HashSet};

use anyhow::{Result, bail};

use super::alter;
use super::diff::{self, Change, Diff};
use super::rehearsal::{NO_PLAN, Rehearsal};
use super::replace::referenced;
use super::step::{Stage, Step};
use super::verdict::Verdict;
use super::wanted::Wanted;
use crate::dump::item::{Catalog, Item, Kind};
use crate::dump::{ask, told};
use crate::words::{bare, identifiers};

/// How often one statement may alter or remove an item. More means that it does not have the intended effect.
const REPEATS_MAX: usize = 2;
/// How often an item may be created. It is created again each time that it was in the way of another change.
const CREATIONS_MAX: usize = 8;
/// The errors of a declared rename that has been applied before: the old name is missing, or the new one is taken.
const APPLIED_BEFORE: [&str; 9] = [
    "42P01", "42703", "42704", "3F000", "22023", "42P07", "42701", "42710", "42P06",
];

pub struct Planner<'a> {
    rehearsal: &'a mut Rehearsal,
    wanted: &'a Wanted,
    /// The schema before the plan, but after the declared renames.
    original: &'a Catalog,
    /// The tables in which filled columns have replaced others.
    switched: Vec<&'a str>,
    repeats: HashMap<String, usize>,
    /// Why changes have failed in this round.
    refusals: Vec<String>,
}

/// Runs the declared renames that give the database a wanted name which it lacks. So a declaration can stay in the files
/// after it was applied. Returns the schema after them.
pub async fn rename(
    rehearsal: &mut Rehearsal,
    wanted: &Wanted,
    mut current: Catalog,
    mut renames: Vec<String>,
) -> Result<Catalog> {
    let (names, mut at) = (BTreeSet::from_iter(wanted.catalog.names()), 0);
    while let Some(sql) = renames.get(at) {
        let (client, mut renamed) = (&rehearsal.client, None);
        ask(client, "BEGIN").await?;
        match client.batch_execute(sql).await {
            Ok(()) => renamed = Some(wanted.read_other(client).await?.0),
            Err(error)
                if error
                    .code()
                    .is_some_and(|code| APPLIED_BEFORE.contains(&code.code())) => {}
            Err(error) => bail!("a declared rename fails:\n  {sql}\n  {}", told(&error)),
        }
        ask(client, "ROLLBACK").await?;
        let before = BTreeSet::from_iter(current.names());
        let gains = |after: &Catalog| {
            after
                .names()
                .iter()
                .any(|own| names.contains(own) && !before.contains(own))
        };
        let Some(after) = renamed.filter(gains) else {
            at += 1;
            continue;
        };
        let mut step = Step::new(renames.remove(at), Verdict::renaming(&current, &after));
        step.table = step.verdict.loss().map(|loss| loss.name.clone());
        if let Some(refusal) = rehearsal.run(&[step]).await? {
            bail!("a declared rename fails:\n  {refusal}");
        }
        // It may have made an earlier one possible.
        (current, at) = (after, 0);
    }
    Ok(current)
}

/// The removals of the items that may depend on `subject`, dependents first. The names in their definitions decide.
fn suspects(subject: &Item, current: &Catalog, wanted: &Catalog) -> Vec<Step> {
    let mut names = BTreeSet::from([bare(subject.table.as_ref().unwrap_or(&subject.name))]);
    let tables = current.of_kind(Kind::Table).map(|own| &own.key);
    names.extend(
        tables
            .filter(|own| current.tables_above(own).contains(&subject.table()))
            .map(|own| bare(own)),
    );
    let derived = current
        .items
        .iter()
        .filter(|own| own.kind.is_derived() && own.key != subject.key);
    let derived = Vec::from_iter(derived.map(|own| (own, identifiers(&own.sql))));
    loop {
        let is_suspect = |(item, words): &&(&Item, BTreeSet<String>)| {
            let is_beside = subject.kind == Kind::Column
                && item.table == subject.table
                && item.kind != Kind::Replaceable;
            // A literal can name an object too.
            let is_named = !words.is_disjoint(&names) || item.sql.contains(&subject.key);
            is_named && (!is_beside || words.contains(&bare(&subject.name)))
        };
        let found = Vec::from_iter(derived.iter().filter(is_suspect).map(|(item, _)| *item));
        let count = names.len();
        names.extend(
            found
                .iter()
                .filter(|own| own.parent.is_none())
                .map(|own| bare(&own.name)),
        );
        if names.len() == count {
            let removal = |item: &Item| match item.kind {
                Kind::Generated => {
                    Step::removing(current.get(item.parent.as_ref()?)?, current, wanted)
                }
                _ => Step::removing(item, current, wanted),
            };
            return found.into_iter().rev().filter_map(removal).collect();
        }
    }
}

/// Whether a definition of the schema may need the history of a table.
fn reads_history(schema: &Catalog, table: &str) -> bool {
    let is_of_past = |word: &String| {
        ["system_time", "row_start", "row_end"]
            .iter()
            .any(|own| word.starts_with(own))
    };
    let derived = schema.items.iter().filter(|own| own.kind.is_derived());
    derived
        .map(|own| identifiers(&own.sql))
        .any(|words| words.contains(&bare(table)) && words.iter().any(is_of_past))
}

impl<'a> Planner<'a> {
    /// Runs steps in the rehearsal until its schema is the wanted one. The `switches` come first. They finish the changes
    /// by which that schema differs from `original` now.
    pub async fn run(
        rehearsal: &'a mut Rehearsal,
        wanted: &'a Wanted,
        original: &'a Catalog,
        switches: &[Change<'a>],
    ) -> Result<()> {
        let mut planner = Planner {
            rehearsal,
            wanted,
            original,
            switched: switches.iter().map(|own| own.item.table()).collect(),
            repeats: HashMap::new(),
            refusals: Vec::new(),
        };
        let mut current = original.clone();
        for change in switches {
            if !planner.attempt(change, Some(original)).await? {
                bail!("{NO_PLAN}\n  {}", planner.refusals.concat());
            }
        }
        if !switches.is_empty() {
            current = wanted.read_other(&planner.rehearsal.client).await?.0;
        }
        loop {
            let diff = diff::compare(&current, &wanted.catalog)?;
            if diff.is_empty() {
                return Ok(());
            }
            let steps = planner.rehearsal.steps.len();
            planner.round(diff, &current).await?;
            if planner.rehearsal.steps.len() == steps {
                let mut seen = HashSet::new();
                let reasons = planner
                    .refusals
                    .into_iter()
                    .filter(|own| seen.insert(own.clone()));
                let reasons = Vec::from_iter(reasons.take(3)).join("\n  ");
                bail!("{NO_PLAN}\n  {reasons}");
            }
            current = wanted.read_other(&planner.rehearsal.client).await?.0;
        }
    }

    async fn round(&mut self, mut diff: Diff<'_>, current: &Catalog) -> Result<()> {
        let steps = self.rehearsal.steps.len();
        let has_advanced = |planner: &Self| planner.rehearsal.steps.len() > steps;
        for change in &diff.renames {
            self.attempt(change, None).await?;
        }
        self.refusals.clear();
        if has_advanced(self) {
            return Ok(());
        }
        let mut is_outdated = false;
        for change in &diff.removals {
            // The dependents of an item that is not wanted will change too, so its removal can wait for that.
            let is_replaced = self.wanted.catalog.get(&change.item.key).is_some();
            is_outdated |=
                self.attempt(change, is_replaced.then_some(current)).await? && is_replaced;
        }
        if is_outdated {
            return Ok(());
        }
        for change in diff.builds.iter_mut().filter(|own| own.old.is_none()) {
            change.ways[0].extend(alter::numbering(
                change.item,
                self.original,
                &self.wanted.catalog,
            ));
            if self.is_key_of_switched(change.item) {
                // The next comparison finds that it must be validated.
                let sql = format!("{} NOT VALID", change.item.sql);
                let step = Step::on(change.item, sql, change.ways[0][0].verdict.clone());
                change.ways.insert(0, vec![step]);
            }
        }
        let (late, main) = self.split_late(diff.builds);
        self.build(&main, current).await?;
        for change in &diff.removals {
            if !has_advanced(self) {
                self.attempt(change, Some(current)).await?;
            }
        }
        if !has_advanced(self) {
            // A change stream would divide the transaction, and nothing in it can need one.
            let is_last = main.is_empty() && diff.removals.is_empty();
            for change in late
                .iter()
                .filter(|own| is_last || own.item.kind != Kind::Stream)
            {
                self.attempt(change, None).await?;
            }
        }
        Ok(())
    }

    /// Whether an item is a valid foreign key from or to a table in which columns have been replaced.
    fn is_key_of_switched(&self, item: &Item) -> bool {
        let is_switched = |table: &str| self.switched.contains(&table);
        item.kind == Kind::Constraint
            && !item.body.ends_with(" NOT VALID")
            && referenced(item).is_some_and(|to| is_switched(&to) || is_switched(item.table()))
    }

    /// Creates and alters items, until the comparison is out of date.
    async fn build(&mut self, changes: &[Change<'_>], current: &Catalog) -> Result<()> {
        let mut changed_tables = HashSet::new();
        for change in changes {
            let (item, steps) = (change.item, self.rehearsal.steps.len());
            // A partition may have inherited the change.
            if current
                .tables_above(item.table())
                .iter()
                .any(|own| changed_tables.contains(own))
            {
                continue;
            }
            let can_be_blocked = matches!(
                item.kind,
                Kind::Column
                    | Kind::View
                    | Kind::Routine
                    | Kind::PrimaryKey
                    | Kind::Composite
                    | Kind::Enum
                    | Kind::Domain
            );
            if self
                .attempt(change, can_be_blocked.then_some(current))
                .await?
            {
                changed_tables.insert(item.table());
                let has_dropped = self.rehearsal.steps[steps..]
                    .iter()
                    .any(|own| own.sql.starts_with("DROP"));
                let is_type = matches!(
                    item.kind,
                    Kind::Enum | Kind::Composite | Kind::Domain | Kind::Collation
                );
                if change.old.is_some() && is_type || has_dropped {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Separates the changes that can follow the plan's transaction from the others. An index or a materialized view that
    /// replaces another is not among them, because queries may need it.
    fn split_late<'c>(&self, builds: Vec<Change<'c>>) -> (Vec<Change<'c>>, Vec<Change<'c>>) {
        let (mut late, mut main) = (Vec::<Change<'c>>::new(), Vec::new());
        let wanted = &self.wanted.catalog;
        for mut change in builds {
            let (item, table) = (change.item, change.item.table());
            let is_new = self.original.get(&item.key).is_none();
            let has_rows =
                self.original.get(table).is_some() && !self.rehearsal.new_tables.contains(table);
            let mut needed = item.parent.iter().chain(&item.sources);
            let is_late = match item.kind {
                Kind::Stream => true,
                Kind::Refresh => is_new,
                Kind::Constraint if change.ways[0].iter().any(|own| own.locks_late) => has_rows,
                // It cannot follow an index build in one transaction.
                Kind::Versioning => has_rows && !reads_history(wanted, table),
                Kind::Index => {
                    let is_in_tree =
                        wanted.is_partitioned(table) || !wanted.tables_above(table).is_empty();
                    is_new && has_rows && !is_in_tree && !item.body.starts_with("UNIQUE")
                }
                _ => needed.any(|key| late.iter().any(|own| own.item.key == *key)),
            };
            if is_late {
                change
                    .ways
                    .iter_mut()
                    .flatten()
                    .for_each(|step| step.stage = Stage::After);
                late.push(change);
            } else {
                main.push(change);
            }
        }
        (late, main)
    }

    /// Tries the ways of a change, and returns whether one has succeeded. With the `current` schema, it may drop dependents.
    async fn attempt(&mut self, change: &Change<'_>, current: Option<&Catalog>) -> Result<bool> {
        let most = if change.old.is_some() {
            REPEATS_MAX
        } else {
            CREATIONS_MAX
        };
        let text = |way: &[Step]| String::from_iter(way.iter().map(|step| step.sql.as_str()));
        let is_allowed = |way: &&Vec<Step>| {
            self.repeats
                .get(&text(way))
                .is_none_or(|count| *count < most)
        };
        let ways = Vec::from_iter(change.ways.iter().filter(is_allowed));
        let (mut first_refusal, mut taken) = (None, None);
        for way in &ways {
            let Some(refusal) = self.rehearsal.run(way).await? else {
                taken = Some(way);
                break;
            };
            first_refusal.get_or_insert(refusal);
        }
        // Definitions can be in the way of a new column too, if they read the whole row or a field of its name.
        let table = current
            .and_then(|all| all.get(change.item.table()))
            .filter(|_| change.item.kind == Kind::Column);
        if let (None, Some(subject), Some(current)) = (taken, change.old.or(table), current) {
            let suspects = suspects(subject, current, &self.wanted.catalog);
            for way in &ways {
                if self.force(way, &suspects).await? {
                    taken = Some(way);
                    break;
                }
            }
        }
        match taken {
            Some(way) => *self.repeats.entry(text(way)).or_default() += 1,
            None => {
                self.refusals.push(first_refusal.unwrap_or_else(|| {
                    format!("{} still differs after its change", change.item.key)
                }))
            }
        }
        Ok(taken.is_some())
    }

    /// Runs steps after those of the removals `suspects` that they need. Returns false if that does not help.
    async fn force(&mut self, way: &[Step], suspects: &[Step]) -> Result<bool> {
        let Some(mut needed) = self.rehearsal.probe(suspects.to_vec(), way).await? else {
            return Ok(false);
        };
        for suspect in suspects.iter().rev() {
            let fewer = Vec::from_iter(needed.iter().filter(|own| own.sql != suspect.sql).cloned());
            if fewer.len() < needed.len()
                && let Some(enough) = self.rehearsal.probe(fewer, way).await?
            {
                needed = enough;
            }
        }
        needed.extend_from_slice(way);
        Ok(self.rehearsal.run(&needed).await?.is_none())
    }
}
