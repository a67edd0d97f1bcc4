//! Replaces the steps that rewrite a table under a lock with steps that let its writers go on.
//!
//! 1. **Add.** Each new or converted column gets a *shadow*, a nullable column under another name. So do the columns that
//!    follow a converted one, because a column can only be added last, and `INSERT` and `SELECT *` rely on the order.
//! 2. **Keep in step.** A trigger computes the shadows of each row that is written.
//! 3. **Fill.** A backfill computes those of the other rows.
//! 4. **Validate.** Checks prove that all rows are filled. The wanted checks and indexes are built on the shadows.
//! 5. **Switch.** The plan's main transaction drops the old columns, and gives the shadows their names. The planner then
//!    creates what is missing, as after any change.
//!
//! [`shadow`] finds the shadows of a table, [`obstacle`] the known reasons against them, and [`phases`] writes the steps.
//! The rehearsal finds the other reasons: a table keeps its plain steps if one of these fails, blocks or loses more.
//! [`guard`] stops a switch that would undo the change of another session.
//!
//! The name of the trigger's function has a hash of what is being built. So a later plan continues an interrupted one if it
//! builds the same and the trigger is still enabled, and otherwise removes its shadows first.

mod guard;
mod obstacle;
mod phases;
mod shadow;

use std::collections::BTreeMap;

use anyhow::Result;

use super::diff::Change;
use super::planner::Planner;
use super::rehearsal::{self, NO_PLAN, Rehearsal};
use super::report;
use super::scratch::Target;
use super::step::{Phase, Step};
use super::wanted::Wanted;
use crate::dump::ask;
use crate::dump::item::{Catalog, Item, Kind};
use crate::words::{Words, bare};
use phases::Phases;
use shadow::Table;

/// The beginning of the name of a shadow. The server knows it too, and [`TRIGGER`].
const SHADOW: &str = "ndb_new_";
/// The beginning of the names of the function, and of the checks, indexes and sequences on shadows.
const PART: &str = "ndb_fill_";
/// The trigger. Triggers fire in the order of their names, and it must see what the others have assigned.
const TRIGGER: &str = "\"~ndb_fill\"";
/// The beginning of the statement that gives the trigger's function to the owner of the table, and to nobody else.
pub const OWNER_BLOCK: &str = "DO 'BEGIN /* the owner of the table */ ";
/// The beginning of the statements that keep the switch from running after the trigger was disabled, or the schema has changed.
pub const GUARD_BLOCK: &str = "DO 'BEGIN /* a condition of the switch */ ";
/// The tables and partitions whose trigger may have missed a write.
const DISABLED: &str =
    "SELECT tgrelid::regclass FROM pg_trigger WHERE tgname = '~ndb_fill' AND tgenabled <> 'A'";

type Transactions = Vec<Vec<Step>>;

/// The trigger of an unfinished change of a table.
fn trigger_of<'c>(table: &str, schema: &'c Catalog) -> Option<&'c Item> {
    schema.get(&format!("TRIGGER {TRIGGER} ON {table}"))
}

/// Whether a column or a sequence belongs to a change that has not reached its switch.
pub fn is_unfinished(item: &Item, schema: &Catalog) -> bool {
    match item.kind {
        Kind::Column => {
            bare(&item.name).starts_with(SHADOW) && trigger_of(item.table(), schema).is_some()
        }
        _ => bare(&item.name).starts_with(PART),
    }
}

/// Whether a step rewrites a table in order to add or convert a column.
fn rewrites(step: &Step) -> bool {
    step.has_job && step.assignment.is_some() && step.phase.is_none()
}

/// Why a plan with backfills is not used: the table that is the cause, if that is known, and the reason.
type Refusal = (Option<String>, String);

/// What a plan starts from.
pub struct Start<'a> {
    pub target: &'a Target,
    /// The dump of the present schema.
    pub dump: &'a str,
    pub wanted: &'a Wanted,
    pub present: &'a Catalog,
    /// The declared renames, and the schema after them.
    pub renames: &'a [Step],
    pub renamed: &'a Catalog,
}

impl<'a> Start<'a> {
    /// Returns the plan with as many backfills as possible, given the `plain` one. Also returns the steps that remove what
    /// these add.
    pub async fn plan(&self, mut plain: Transactions) -> Result<(Transactions, Vec<Step>)> {
        let steps = plain.concat();
        let mut names = Vec::from_iter(
            steps
                .iter()
                .filter(|own| rewrites(own))
                .flat_map(|own| &own.table),
        );
        names.sort();
        names.dedup();
        let (mut tables, mut obstacles) = (Vec::new(), BTreeMap::new());
        for name in names {
            match self.examine(name, &steps).await? {
                Ok(phases) => tables.push(phases),
                Err(reason) => drop(obstacles.insert(name.clone(), reason)),
            }
        }
        while !tables.is_empty() {
            let (table, reason) = match Box::pin(self.attempt(&tables, &steps)).await? {
                Ok(online) => {
                    plain = online;
                    break;
                }
                Err(refusal) => refusal,
            };
            let is_cause = |own: &Phases<'_>| table.as_ref().is_some_and(|of| own.table.has(of));
            let cause = tables.remove(tables.iter().position(is_cause).unwrap_or(0));
            obstacles.insert(cause.table.name.to_owned(), reason);
        }
        for step in plain.iter_mut().flatten().filter(|own| rewrites(own)) {
            step.obstacle = step
                .table
                .as_ref()
                .and_then(|own| obstacles.get(own))
                .cloned();
        }
        Ok((plain, tables.iter().flat_map(Phases::undo).collect()))
    }

    /// Prepares the change of one table, or returns the reason against it. `plain` are the steps of the plain plan.
    async fn examine(&self, name: &'a str, plain: &[Step]) -> Result<Result<Phases<'a>, String>> {
        let table = Table::new(name, self.renamed, &self.wanted.catalog, plain);
        if let Some(reason) = obstacle::in_schema(&table) {
            return Ok(Err(reason));
        }
        let shadowed = match self.wanted.renamed(&table.renames_to_shadows()).await {
            Ok(shadowed) => shadowed,
            Err(error) => return Ok(Err(refused(&error.to_string()))),
        };
        let disabled = ask(&self.target.client, DISABLED).await?;
        let is_stale = disabled.iter().any(|own| table.has(own.text(0)));
        Ok(Phases::new(table, &shadowed, is_stale))
    }

    /// Rehearses the plan in which these tables are changed by backfills.
    async fn attempt(
        &self,
        tables: &[Phases<'_>],
        plain: &[Step],
    ) -> Result<Result<Transactions, Refusal>> {
        let mut rehearsal = Rehearsal::new(self.target, "rehearsal", self.dump).await?;
        // If they can, the renames wait for the switch, so that the application sees one change.
        let is_unrenamed = |table: &Phases<'_>| {
            let mut parts = self.renamed.items.iter();
            parts
                .all(|own| !table.table.has(own.table()) || self.present.get(&own.key) == Some(own))
        };
        let (early, late) = if tables.iter().all(is_unrenamed) {
            (&[][..], self.renames)
        } else {
            (self.renames, &[][..])
        };
        let mut prepared = Transactions::new();
        if let Some(refusal) = rehearsal.run(early).await? {
            return Ok(Err((None, refused(&refusal))));
        }
        prepared.extend((!early.is_empty()).then(|| std::mem::take(&mut rehearsal.steps)));
        let mut switches: Vec<Change<'_>> = Vec::new();
        for table in tables {
            let done = prepared.concat();
            match table.prepare(&mut rehearsal, self.target, &done).await? {
                Ok((transactions, switch)) => {
                    prepared.extend(transactions);
                    switches.extend(switch);
                }
                Err(reason) => return Ok(Err((Some(table.table.name.to_owned()), reason))),
            }
        }
        if let Some(refusal) = rehearsal.run(late).await? {
            return Ok(Err((None, refused(&refusal))));
        }
        // All come first, because the switch of one table may drop a view that reads another.
        for table in tables {
            let guard = guard::statement(&table.table, &rehearsal.client).await?;
            let guard = guard.map(|sql| table.step(Phase::Switch, sql));
            if let Some(refusal) = rehearsal.run(guard.as_slice()).await? {
                return Ok(Err((Some(table.table.name.to_owned()), refused(&refusal))));
            }
        }
        let first = prepared.len();
        let planned = async {
            Planner::run(&mut rehearsal, self.wanted, self.renamed, &switches).await?;
            prepared.extend(report::transactions(std::mem::take(&mut rehearsal.steps)));
            rehearsal::replay(self.target, self.dump, &mut prepared).await
        };
        match planned.await {
            Err(error) if error.to_string().starts_with(NO_PLAN) => {
                Ok(Err((None, refused(&error.to_string()[NO_PLAN.len()..]))))
            }
            Err(error) => Err(error),
            Ok(()) => Ok(drawback(&prepared[first..], plain).map_or(Ok(prepared), Err)),
        }
    }
}

/// The reason for a statement that the server has refused, on one line.
fn refused(refusal: &str) -> String {
    let lines = Vec::from_iter(refusal.trim().lines().map(str::trim));
    format!("a step would fail: {}", lines.join(": "))
}

/// The beginning of a statement, for a reason.
fn outline(step: &Step) -> &str {
    Words::printed(&step.sql).until(&["(", "AS", "USING", ";"])
}

/// Finds a step of the switch, or after it, that blocks writers or loses data although the `plain` plan does not.
fn drawback(transactions: &[Vec<Step>], plain: &[Step]) -> Option<Refusal> {
    let loss = |step: &Step| {
        step.verdict
            .loss()
            .map(|own| (own.what.clone(), own.name.clone()))
    };
    for steps in transactions {
        let is_switch = steps.iter().any(|own| own.phase == Some(Phase::Switch));
        for step in steps {
            let reason = match loss(step) {
                Some(lost) if !plain.iter().any(|own| loss(own).as_ref() == Some(&lost)) => {
                    format!("the switch would lose {} of {}", lost.0, lost.1)
                }
                _ if is_switch
                    && step.is_slow
                    && !plain.iter().any(|own| own.is_slow && own.sql == step.sql) =>
                {
                    format!("writers would wait for {}", outline(step))
                }
                _ => continue,
            };
            return Some((step.table.clone(), reason));
        }
    }
    None
}
