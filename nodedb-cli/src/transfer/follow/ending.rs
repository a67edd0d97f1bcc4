//! `ndb import --finish`: ends a subscription that `--follow` has made.
//!
//! 1. Waits until the target has every commit of the source, and compares the rows of the followed tables.
//! 2. Waits again. If a change has arrived meanwhile, the source is still in use, and its later writes would be lost.
//! 3. Copies the tables that were not followed, and sets the sequences.
//! 4. Drops the subscription with its slot, and the publication.
//!
//! After a failure before the last step the subscription goes on, and the command can be run again.

use std::io::Write;

use anyhow::{Context, Result, bail};
use nodedb_types::quote::quoted;

use super::super::digest::Fractions;
use super::super::postgres::Postgres;
use super::super::target::{Target, progress};
use super::super::{Report, Source, Table, load};
use super::subscription::Subscription;
use super::{connect, refresh_views};
use crate::dump::literal;
use crate::exit::Exit;
use crate::guard;

const GOES_ON: &str = "the subscription goes on";

/// A table of the source's plan, with its position there.
type Listed<'a> = (usize, &'a Table);

/// Ends the following of the database at `source_url`. `url` is the target.
pub async fn finish(source_url: &str, url: Option<&str>) -> Result<Exit> {
    let (mut source, target, name) = connect(source_url, url).await?;
    let subscription = Subscription::find(&name, &source, &target).await?;
    let subscription = subscription.with_context(|| {
        format!("the server does not follow {name}\n  Begin with ndb import --follow.")
    })?;
    subscription.wait_for_copy(&target, 0).await?;
    let changes = subscription.catch_up(&source, &target).await?;

    source.begin().await?;
    let plan = source.plan().await?;
    let subscribed = subscription.tables(&target).await?;
    let tables = plan.tables.iter().enumerate();
    let (followed, others): (Vec<Listed>, Vec<Listed>) = tables
        .filter(|(_, table)| table.partitioning.is_none())
        .partition(|(_, table)| subscribed.contains(&table.name));
    let different = differing(&followed, &source, &target).await?;
    // In this order: a writer that has no lock any more has committed before the wait.
    let has_writers = !source.section("writers").await?.is_empty();
    if has_writers || subscription.catch_up(&source, &target).await? != changes {
        bail!(
            "the source is still being written; {GOES_ON}\n  Stop the applications that write to it, and run --finish again."
        );
    }
    refuse_differences(&different)?;
    for table in &others {
        fill_if_empty(*table, &source, &target).await?;
    }
    // The subscription does not report writes to these tables, so they are compared in a new snapshot.
    source.ask("COMMIT").await?;
    source.begin().await?;
    refuse_differences(&differing(&others, &source, &target).await?)?;
    // The objects may have been given to the application's roles by now. No statement below runs their code as this role.
    target.ask(guard::DEFINING).await?;
    let sequences = set_sequences(&source, &target).await?;
    source.ask("COMMIT").await?;

    let mut report = Report::default();
    let steps = plan.after.into_iter();
    let steps = steps.filter(|step| step.hinders_subscription).collect();
    target.finish(steps, &mut report).await?;
    refresh_views(&source, &target, &mut report).await?;
    let (name, slot) = (quoted(&subscription.name), &subscription.slot);
    target.ask(&format!("DROP SUBSCRIPTION {name}")).await?;
    source.ask(&format!("DROP PUBLICATION {slot}")).await?;
    // The server leaves a slot that another subscriber has read, and only warns of that.
    let left = format!("SELECT 1 FROM pg_replication_slots WHERE slot_name = '{slot}'");
    if !source.ask(&left).await?.is_empty() {
        report.missing.push(format!(
            "the slot {slot} remains on the source, and keeps its log: run pg_drop_replication_slot there"
        ));
    }
    writeln!(
        std::io::stdout(),
        "tables with the same rows on both sides: {}; sequences set: {sequences}\n\
         subscription {name} has ended",
        followed.len() + others.len()
    )?;
    report.print()
}

/// Begins a transaction that may read the tables of all roles.
fn begin_reading() -> String {
    format!("BEGIN READ ONLY; {}", guard::local(guard::READING))
}

/// The names of the tables whose rows differ between both sides. Generated columns, and those that only the target has, do not count.
async fn differing(
    tables: &[Listed<'_>],
    source: &Postgres,
    target: &Target,
) -> Result<Vec<String>> {
    let bar = progress(
        tables.len() as u64,
        "comparing {bar:32} {pos} of {len}  {wide_msg}",
    )?;
    let mut names = Vec::new();
    for (at, Table { name, columns, .. }) in tables {
        bar.set_message(name.clone());
        let stored =
            Vec::from_iter((0..columns.len()).filter(|at| columns[*at].generated.is_none()));
        let list = Vec::from_iter(stored.iter().map(|at| &*columns[*at].name)).join(", ");
        let query = format!("SELECT {list} FROM ONLY {name}");
        let compared = async {
            target.ask(&begin_reading()).await?;
            let (ours, mut theirs) = target.digest(&query, Fractions::Exactly, 0).await?;
            target.ask("COMMIT").await?;
            source.read(*at, &stored, &mut theirs).await?;
            anyhow::Ok(ours == theirs)
        };
        let failed = || format!("the rows of {name} cannot be compared; {GOES_ON}");
        if !compared.await.with_context(failed)? {
            names.push(name.clone());
        }
        bar.inc(1);
    }
    Ok(names)
}

fn refuse_differences(tables: &[String]) -> Result<()> {
    if tables.is_empty() {
        return Ok(());
    }
    bail!(
        "the rows of {} differ from the source's; {GOES_ON}\n  Make them equal on the server, and run --finish again.",
        tables.join(", ")
    )
}

/// Copies a table that the subscription does not have, such as an unlogged one, or one that is newer than it.
async fn fill_if_empty((at, table): Listed<'_>, source: &Postgres, target: &Target) -> Result<()> {
    let name = &table.name;
    if !target.has(name).await? {
        bail!(
            "the source has a table {name}, which the server lacks; {GOES_ON}\n  Create it on the server. The next --finish copies its rows."
        );
    }
    let rows = source.count(at).await?;
    target.ask(&begin_reading()).await?;
    let has_rows = target.count(name).await? > 0;
    target.ask("COMMIT").await?;
    if has_rows || rows == 0 {
        return Ok(());
    }
    let query = format!(
        "SELECT quote_ident(attname) FROM pg_attribute WHERE attrelid = {}::regclass AND attgenerated <> ''",
        literal(name)
    );
    let (computed, mut table) = (target.ask(&query).await?, table.clone());
    for column in &mut table.columns {
        let is_computed = computed.iter().any(|row| row.text(0) == column.name);
        column.generated.take_if(|_| !is_computed);
    }
    // The source has run the triggers, and has checked the foreign keys.
    target
        .ask("BEGIN; SET LOCAL session_replication_role = replica")
        .await?;
    let loaded = load(source, at, &table, rows, target).await;
    loaded.with_context(|| format!("the rows of {name} cannot be copied, which needs that the importing role owns it; {GOES_ON}"))?;
    target.ask("COMMIT").await.map(drop)
}

/// Returns how many sequences there are. One that stays behind would give keys that exist, so each must succeed.
async fn set_sequences(source: &Postgres, target: &Target) -> Result<usize> {
    let mut report = Report::default();
    let steps = source.positions(&mut report.missing).await?;
    let count = steps.len();
    target.finish(steps, &mut report).await?;
    if !report.missing.is_empty() {
        bail!(
            "not all sequences can be set; {GOES_ON}\n  {}",
            report.missing.join("\n  ")
        );
    }
    Ok(count)
}
