//! The statements that free disk space: `VACUUM` and `REMOVE AUDIT ROWS`.
//!
//! `VACUUM FULL` warns of everything that may still hold erased values, so a run without warnings has removed them (W4).

use std::sync::Arc;

use nodedb_bridge::replica::ERASURE_VERSION;
use nodedb_bridge::space::Retainer;
use nodedb_ddl::lake::ledger::parse_keep;
use nodedb_ddl::lake::sweep::{self, Vacuum};
use nodedb_transaction::catalog::audit::REMOVAL;
use nodedb_transaction::catalog::consumer::shown;
use nodedb_transaction::catalog::file_set::{Entry, Purpose};
use nodedb_transaction::catalog::system;
use nodedb_transaction::execute::analyze;
use nodedb_transaction::execute::vacuum::{self, Retained, Scope};
use nodedb_transaction::node::cancel::Deadline;
use nodedb_transaction::node::forks;
use nodedb_transaction::node::space::{log_readers, sees_all_sizes};
use nodedb_transaction::persist::sync::erased;
use nodedb_transaction::persist::{audit, file_sets};
use nodedb_transaction::write::audit::By;
use nodedb_types::{Collection, Failure, Result, SqlState};
use sqlparser::ast::ObjectName;

use super::Session;
use super::execution::{Execution, Tag};

/// Checks the options of a `VACUUM` of the `named` tables.
pub(super) fn options(
    session: &Session,
    is_full: bool,
    keep_cold: Option<&str>,
    named: &[ObjectName],
) -> Result<Vacuum> {
    if keep_cold.is_some() {
        if !session.who().is_superuser {
            let message = "must be superuser to use the option KEEP_COLD";
            return Err(Failure::new(SqlState::InsufficientPrivilege, message));
        }
        if !named.is_empty() {
            return Err(Failure::unsupported("KEEP_COLD with a list of tables"));
        }
        session.check_leading("KEEP_COLD")?;
    }
    let keep_seconds = keep_cold.map(|text| parse_keep("keep_cold", text));
    Ok(Vacuum {
        is_full,
        keep_seconds: keep_seconds.transpose()?,
    })
}

/// Runs `VACUUM` on the `named` tables, or on the database if there are none. Returns the notices for the client.
pub(super) async fn vacuum(
    session: &Session,
    named: &[Arc<Collection>],
    options: Vacuum,
    deadline: &Deadline,
) -> Result<Vec<Failure>> {
    let (worker, catalog, who) = (&session.worker, session.catalog(), session.who());
    let owns_all = catalog.database().access.is_owned_by(&who);
    let (mut tables, mut notices) = (Vec::new(), Vec::new());
    for table in named
        .iter()
        .chain(catalog.all_collections().filter(|_| named.is_empty()))
    {
        if owns_all || table.access.is_owned_by(&who) {
            tables.push(table.clone());
            tables.extend(catalog.descendants(table).into_iter().cloned());
        } else {
            let message = format!(
                "skipping \"{}\" --- only table or database owner can vacuum it",
                table.name
            );
            notices.push(Failure::new(SqlState::Warning, message));
        }
    }
    tables.sort_by_key(|table| table.id);
    tables.dedup_by_key(|table| table.id);
    if tables.is_empty() && !owns_all {
        return Ok(notices);
    }
    let (pace, runtime) = (&worker.node.space.vacuum_pace, &worker.runtime);
    let start = || pace.start(deadline.claimant(), runtime.now_ns());
    if !options.is_full {
        if start().is_ok() {
            timed(session, deadline, vacuum::plain(worker)).await?;
            if owns_all {
                deadline.guard(sweep::for_vacuum(worker, options)).await?;
            }
        } else {
            let message = "skipping VACUUM because this role has run it too often";
            let hint = "One run covers all tables, and compaction goes on in the background.";
            notices.push(Failure::new(SqlState::Warning, message).with_hint(hint));
        }
        return Ok(notices);
    }
    session.check_leading("VACUUM FULL")?;
    check_cluster_version(session, "VACUUM FULL")?;
    let turn = worker.node.space.vacuum_turn(deadline.claimant());
    let _alone = deadline.guard(turn.lock()).await?;
    while let Err(due_ns) = start() {
        deadline.guard(runtime.sleep_until(due_ns)).await?;
    }
    let scopes = if named.is_empty() && owns_all {
        vec![Scope::Database(worker.database())]
    } else {
        tables
            .iter()
            .map(|table| Scope::Table(table.first_id()))
            .collect()
    };
    let full = async {
        for table in tables.iter().filter(|own| own.properties.has_peers()) {
            erased::erase_all(worker, table).await?;
        }
        vacuum::full(worker, &scopes).await
    };
    let retained = timed(session, deadline, full).await?;
    notices.extend(of_files(session, &retained));
    notices.extend(of_forks(session));
    if owns_all {
        deadline.guard(sweep::for_vacuum(worker, options)).await?;
    }
    notices.extend(deadline.guard(of_file_sets(session, &scopes)).await??);
    notices.extend(deadline.guard(of_copies(session, &tables)).await??);
    // The planner's statistics are only in memory, but `pg_stats` shows their values.
    for table in tables {
        // A table that is set aside or was dropped meanwhile cannot be sampled.
        let _ = analyze::analyze(worker, &table, deadline).await;
        deadline.check()?;
    }
    Ok(notices)
}

/// Awaits the work of a `VACUUM`, and counts its duration against the role.
async fn timed<T>(
    session: &Session,
    deadline: &Deadline,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let (node, runtime) = (&session.worker.node, &session.worker.runtime);
    let (pace, started_ns) = (&node.space.vacuum_pace, runtime.now_ns());
    let outcome = deadline.guard(work).await;
    pace.end(deadline.claimant(), started_ns, runtime.now_ns());
    outcome?
}

/// Fails with 55000 while the cluster may have a node that does not know `command` (R8).
fn check_cluster_version(session: &Session, command: &str) -> Result<()> {
    let cluster = session.worker.node.cluster();
    if cluster.is_some_and(|own| own.replica.active_version() < ERASURE_VERSION) {
        let message = format!("{command} needs cluster version {ERASURE_VERSION}");
        return Err(
            Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
                .with_hint("Upgrade all nodes first."),
        );
    }
    Ok(())
}

fn warning(place: &str, hint: &str) -> Failure {
    Failure::new(
        SqlState::Warning,
        format!("erased values may remain {place}"),
    )
    .with_hint(hint)
}

/// Returns the warnings about files that could not be rewritten or removed.
fn of_files(session: &Session, retained: &Retained) -> Vec<Failure> {
    let (node, mut all) = (&session.worker.node, Vec::new());
    for retainer in &retained.on_cores {
        all.push(match retainer {
            Retainer::Transaction => warning(
                "for open transactions or running statements",
                "Run VACUUM FULL again when they have ended. The view pg_stat_activity lists them.",
            ),
            Retainer::Streams => warning(
                "in the WAL that change streams and consumers retain",
                "They are removed when later writes exceed the retention. Or drop these objects, and run VACUUM FULL again.",
            )
            .with_detail(format!("The WAL is retained by {}.", readers(session))),
            Retainer::Unloaded => warning(
                "in the blocks of a damaged table or index that could not be loaded",
                "Drop the tables that are set aside, if any. Then restart the server, and run VACUUM FULL again.",
            ),
            Retainer::Backup => warning(
                "in backups, and in the files that are kept for the next backup",
                "Make a backup in a new place, run VACUUM FULL again, and delete the older backups.",
            ),
            Retainer::SetAside => warning(
                "in a table that is damaged or set aside",
                "Restore the table or drop it, and delete its files in the folder set-aside.",
            ),
        });
    }
    if retained.in_raft_log {
        all.push(warning(
            "in the Raft log",
            "They are removed when all nodes have caught up.",
        ));
    }
    if node
        .cluster()
        .is_some_and(|cluster| cluster.raft.nodes().len() > 1)
    {
        let hint = "Each node runs VACUUM FULL in the background, and logs when it has completed.";
        all.push(warning("on the other nodes of the cluster", hint));
    }
    all
}

/// Returns the warning about forks, if there are any. It names those that the role may see.
fn of_forks(session: &Session) -> Option<Failure> {
    let (all, who) = (forks::list(&session.worker.node.monitor), session.who());
    let visible = all.iter().filter(|fork| forks::owns(&who, fork.owner));
    let names = Vec::from_iter(visible.map(|fork| fork.name.as_str())).join(", ");
    let warning = warning("in forks", "Drop or reset the forks.");
    match (all.is_empty(), names.is_empty()) {
        (true, _) => None,
        (false, true) => Some(warning),
        (false, false) => Some(warning.with_detail(format!("The forks include {names}."))),
    }
}

/// Returns the warnings about file sets. They never change, so they keep the rows and columns that were erased since.
async fn of_file_sets(session: &Session, scopes: &[Scope]) -> Result<Vec<Failure>> {
    let (catalog, is_superuser) = (session.catalog(), session.who().is_superuser);
    let is_covered = |entry: &Entry| {
        scopes.iter().any(|scope| match scope {
            Scope::Table(id) => entry.table == *id && entry.database == catalog.database_id(),
            Scope::Split => false,
            // Nobody can vacuum a database that was dropped.
            Scope::Database(id) => {
                entry.database == *id
                    || is_superuser && catalog.database_by_id(entry.database).is_none()
            }
        })
    };
    let mut all = file_sets::read_all(&session.worker).await?;
    all.retain(|entry| !entry.is_emptied && is_covered(entry));
    let is_cold = |entry: &Entry| entry.purpose == Purpose::Cold;
    let kinds = [
        (
            all.iter().any(|own| is_cold(own) && own.released.is_none()),
            "in the files of cold tables",
            "They keep the columns that were dropped after the move. Move such tables back to pg_default.",
        ),
        (
            all.iter().any(|own| is_cold(own) && own.released.is_some()),
            "in the files of tables that were cold",
            "They are deleted after the keep of their tablespace. Without one, run VACUUM (KEEP_COLD 'age') with the age of the oldest backup or copy that is still needed. The view ndb_file_sets lists them.",
        ),
        (
            !all.iter().all(is_cold),
            "in the files of Iceberg snapshots",
            "Run REFRESH ICEBERG, and wait until the earlier snapshots have expired. The view ndb_file_sets lists them.",
        ),
    ];
    let found = kinds.into_iter().filter(|(exists, ..)| *exists);
    Ok(found.map(|(_, place, hint)| warning(place, hint)).collect())
}

/// Lists the streams and consumers that retain WAL. Those of other databases are named only for a privileged role.
fn readers(session: &Session) -> String {
    let (worker, mut names) = (&session.worker, Vec::new());
    for catalog in worker.node.catalogs.snapshots() {
        names.extend(log_readers(&catalog).into_iter().map(|own| {
            if catalog.database_id() == worker.database() {
                format!("{} {}", own.kind, own.name)
            } else if sees_all_sizes(&session.who()) {
                format!("{} {} in database {}", own.kind, own.name, own.database)
            } else {
                "another database".to_owned()
            }
        }));
    }
    names.dedup();
    names.join(", ")
}

/// Returns the warnings about live rows in which the server has copied values of `tables`.
async fn of_copies(session: &Session, tables: &[Arc<Collection>]) -> Result<Vec<Failure>> {
    let mut all = Vec::new();
    for table in tables {
        let name = shown(&table.name);
        if table.properties.versioning.is_some() {
            let hint = "Use DELETE HISTORY, unless you have done so, and run VACUUM FULL again.";
            all.push(warning(&format!("in the history of table {name}"), hint));
        }
        if table.is_audited {
            let hint =
                "It has the texts of statements. Use REMOVE AUDIT ROWS, and run VACUUM FULL again.";
            all.push(warning(&format!("in the audit log of table {name}"), hint));
        }
    }
    for view in session
        .catalog()
        .all_collections()
        .filter(|own| own.materialized.is_some())
    {
        let hint = "If it has copied them, refresh it and run VACUUM FULL on it.";
        all.push(warning(
            &format!("in materialized view {}", shown(&view.name)),
            hint,
        ));
    }
    for (id, place) in [
        (system::DEAD_LETTERS, "in the dead letters of consumers"),
        (
            system::REPLIES,
            "in the replies that are stored for idempotency keys",
        ),
        (system::SYNC, "in the state of offline sync"),
    ] {
        if analyze::count(&session.worker, id).await? > 0 {
            all.push(warning(
                place,
                "Run VACUUM FULL again when these rows have expired or were removed.",
            ));
        }
    }
    Ok(all)
}

/// Runs `REMOVE AUDIT ROWS BEFORE first`.
pub(super) async fn remove_audit_rows(
    session: &Session,
    first: i64,
    deadline: &Deadline,
) -> Result<Execution> {
    session.check_alone(REMOVAL)?;
    session.check_writable(REMOVAL)?;
    check_cluster_version(session, REMOVAL)?;
    let worker = &session.worker;
    let _alone = deadline.guard(worker.node.audit.removing.lock()).await?;
    if let Some((rows, write)) = deadline.guard(audit::plan_removal(worker, first)).await?? {
        let by = By::new(
            session.statement_context([].into(), deadline),
            session.activity(),
        );
        by.autocommit(REMOVAL, &rows, system::COUNTERS, write)
            .await?;
    }
    deadline.guard(audit::finish_removal(worker)).await??;
    Ok(Execution::done(Tag::Plain(REMOVAL)))
}
