//! `ndb import --follow` and `--finish`: an import whose rows a subscription copies and keeps current.
//!
//! 1. [`start`] checks the source, and that the server can reach it. A failure up to here leaves nothing behind.
//! 2. It creates the schema, a publication of the source's tables, and the subscription. From then on the server needs
//!    no help, so the command may be interrupted while it shows the first copy, and may be run again.
//! 3. [`finish`] ends the subscription, but only if both sides have the same rows (W4).
//!
//! The subscription has the name of the source's database. The slot and the publication share a random name, so several
//! servers can follow one source. The commands keep no other state.

mod ending;
mod subscription;

use std::io::Write;

use anyhow::{Context, Result, bail};
use nodedb_types::quote::quoted;
use nodedb_types::replication::connection::Address;

use super::postgres::Postgres;
use super::target::Target;
use super::{Plan, Report, Source, Step, Table};
use crate::dump::literal;
use crate::exit::Exit;
pub use ending::finish;
use subscription::{SLOT_PREFIX, Subscription};

/// The materialized views that have rows, each after those that were created before it.
const MATERIALIZED: &str =
    "SELECT oid::regclass::text FROM pg_class WHERE relkind = 'm' AND relispopulated ORDER BY oid";

/// Begins to follow the database at `source_url`, and returns when its tables are copied. `url` is the target.
pub async fn start(source_url: &str, url: Option<&str>) -> Result<Exit> {
    let (mut source, target, name) = connect(source_url, url).await?;
    let (subscription, mut report) = match Subscription::find(&name, &source, &target).await? {
        Some(found) => (found, Report::default()),
        None => {
            check(&source).await?;
            let connection = connection(source_url)?;
            let slot = format!("{SLOT_PREFIX}{:08x}", getrandom::u32()?);
            let new = Subscription { name, slot };
            let report = publish_and_subscribe(&new, &connection, &mut source, &target).await?;
            (new, report)
        }
    };
    let published = source.section("published").await?;
    let estimates = published
        .iter()
        .map(|row| row.text(1).parse::<u64>().unwrap_or(0));
    let tables = subscription.wait_for_copy(&target, estimates.sum()).await?;
    refresh_views(&source, &target, &mut report).await?;
    let (are, them) = match tables {
        1 => ("table is", "it"),
        _ => ("tables are", "them"),
    };
    writeln!(
        std::io::stdout(),
        "{tables} {are} copied, and subscription {} keeps {them} current",
        subscription.name
    )?;
    report.print()
}

/// Connects to both sides. Also returns the name of the source's database.
async fn connect(source_url: &str, url: Option<&str>) -> Result<(Postgres, Target, String)> {
    let url = url.context(
        "no server is running, and only a server can follow a database\n  Start one with ndb serve, or name one with --url.",
    )?;
    let source = Postgres::open(source_url).await?;
    let rows = source.ask("SELECT current_database()").await?;
    let name = rows.first().map_or("", |row| row.text(0)).to_owned();
    Ok((source, Target::connect(url).await?, name))
}

/// Fails with every setting and privilege that the source lacks.
async fn check(source: &Postgres) -> Result<()> {
    let obstacles = source.section("obstacles").await?;
    if obstacles.is_empty() {
        return Ok(());
    }
    let lines = Vec::from_iter(obstacles.iter().map(|row| row.text(0)));
    bail!(
        "the source is not set up for logical replication; nothing was imported\n  {}",
        lines.join("\n  ")
    )
}

/// The connection string with which the server logs in to the source as this command has.
fn connection(url: &str) -> Result<String> {
    let options = super::connection::options(url)?;
    if options.addresses.iter().any(Address::is_socket) {
        bail!("the server reaches the source over TCP, so its URL needs a host name");
    }
    Ok(options.to_text())
}

/// Creates the publication, and drops it again unless a subscription uses it in the end.
async fn publish_and_subscribe(
    new: &Subscription,
    connection: &str,
    source: &mut Postgres,
    target: &Target,
) -> Result<Report> {
    source.begin().await?;
    let plan = source.plan().await?;
    source.ask("COMMIT").await?;
    target.check_absent(&plan.tables).await?;
    let publication = &new.slot;
    source
        .ask(&format!("CREATE PUBLICATION {publication}"))
        .await?;
    let subscribed = subscribe(new, connection, plan, source, target).await;
    // After a lost connection the subscription may exist.
    if subscribed.is_err()
        && let Ok(None) = Subscription::find(&new.name, source, target).await
        && let Err(error) = source.ask(&format!("DROP PUBLICATION {publication}")).await
    {
        eprintln!("ndb: the publication {publication} remains on the source: {error:#}");
    }
    subscribed
}

async fn subscribe(
    new: &Subscription,
    connection: &str,
    plan: Plan,
    source: &Postgres,
    target: &Target,
) -> Result<Report> {
    let (name, slot) = (quoted(&new.name), &new.slot);
    let create = format!(
        "CREATE SUBSCRIPTION {name} CONNECTION {} PUBLICATION {slot}",
        literal(connection)
    );
    let probe = format!("{create} WITH (enabled = false, create_slot = false, slot_name = NONE)");
    let probed = target.run_secret(&probe).await;
    probed.context("the server cannot subscribe to the source; nothing was imported")?;
    target.ask(&format!("DROP SUBSCRIPTION {name}")).await?;

    let (tables, report) = create_schema(plan, source, target).await?;
    if !tables.is_empty() {
        let tables = tables.join(", ONLY ");
        let publish = format!("ALTER PUBLICATION {slot} ADD TABLE ONLY {tables}");
        source.ask(&publish).await?;
    }
    let bar = super::target::progress(0, "{msg}")?;
    bar.set_message("creating the slot, which waits for the source's open transactions");
    bar.tick();
    let create = format!("{create} WITH (slot_name = '{slot}')");
    target.run_secret(&create).await?;
    Ok(report)
}

/// Creates everything but rows and the steps that wait for [`finish`]. Returns the tables that can be followed.
async fn create_schema(
    plan: Plan,
    source: &Postgres,
    target: &Target,
) -> Result<(Vec<String>, Report)> {
    let (mut report, mut followed) = (plan.report, Vec::new());
    let published = source.section("published").await?;
    let failed = target.run_all(plan.before).await?;
    let generated = |table: &Table| table.columns.iter().flat_map(|own| &own.generated).count();
    for table in plan.tables {
        let Some(made) = target.create(&table, &mut report).await? else {
            continue;
        };
        let why = if !published.iter().any(|row| row.text(0) == table.name) {
            "it is unlogged"
        } else if generated(&made) < generated(&table) {
            "the source does not send generated columns"
        } else {
            followed.push(table.name);
            continue;
        };
        let name = &table.name;
        report.notes.push(match made.partitioning {
            Some(_) => {
                format!("later partitions of {name} are not followed until they are published")
            }
            None => format!("{name} stays empty until --finish: {why}"),
        });
    }
    let (later, now): (Vec<Step>, Vec<Step>) =
        (plan.after.into_iter()).partition(|step| step.hinders_subscription);
    let note = |step: &Step| format!("{} waits for --finish", step.what);
    report.notes.extend(later.iter().map(note));
    let failed = failed.into_iter().map(|(step, _)| step);
    target
        .finish(failed.chain(now).collect(), &mut report)
        .await?;
    Ok((followed, report))
}

/// Computes the source's materialized views from the rows that the target has now.
async fn refresh_views(source: &Postgres, target: &Target, report: &mut Report) -> Result<()> {
    let mut steps = Vec::new();
    for view in source.ask(MATERIALIZED).await? {
        let name = view.text(0);
        if target.has(name).await? {
            let sql = format!("REFRESH MATERIALIZED VIEW {name}");
            steps.push(Step::new(format!("the rows of view {name}"), sql));
        }
    }
    target.finish(steps, report).await
}
