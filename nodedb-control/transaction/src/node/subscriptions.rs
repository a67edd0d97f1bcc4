//! What the node knows in memory of its subscriptions to publications, and the system views that show it.
//!
//! The durable state is in `persist::subscription`. Counts and errors here begin anew at each start.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_expr::catalog::{Fields, SubscriptionView};
use nodedb_expr::oid::{collection_oid, table_oid};
use nodedb_types::access::Authority;
use nodedb_types::replication::PgLsn;
use nodedb_types::replication::connection::ConnectionString;
use nodedb_types::{CollectionId, Failure, Value};

use super::Node;
use super::cancel::Cancel;
use crate::catalog::Snapshot;
use crate::catalog::subscription::{Member, State, Subscription};

#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub enum Phase {
    #[default]
    Starting,
    /// The table with this [`Member::number`] is being copied.
    Copying(u32),
    Streaming,
}

/// The last message from the publisher. Times are in microseconds since 1970.
#[derive(Clone, Copy)]
pub struct Heard {
    pub lsn: PgLsn,
    pub sent_us: i64,
    pub received_us: i64,
}

#[derive(Clone, Default)]
pub struct Progress {
    pub phase: Phase,
    /// A copy of what is stored.
    pub state: State,
    /// The process id and the cancel flag of the task's session, while it has one.
    pub session: Option<(i32, Arc<Cancel>)>,
    /// The number of statements that keep the task from having a session.
    suspensions: u32,
    pub heard: Option<Heard>,
    /// The commit time of the oldest transaction that was received and is not applied.
    pub pending_since_us: Option<i64>,
    pub rows_copied: u64,
    pub changes: u64,
    /// Updates and deletes that have found no row (L6).
    pub missing_rows: u64,
    /// Changes of tables that are published but not followed.
    pub ignored_changes: u64,
    pub apply_errors: u64,
    pub copy_errors: u64,
    /// The last failure, until the subscription has got past it.
    pub failure: Option<Failure>,
    /// The position of the publisher's transaction that `failure` is about.
    pub failed_lsn: Option<PgLsn>,
}

/// Whether a failure is likely to go away by itself, as a lost connection or a deadlock does.
pub fn is_transient(failure: &Failure) -> bool {
    let code = failure.sqlstate();
    ["08006", "53300", "55006", "55P03"].contains(&code)
        || code.starts_with("40")
        || code.starts_with("57")
}

/// The status of one subscription, which any thread may access.
#[derive(Default)]
pub struct Status {
    progress: Mutex<Progress>,
    pub has_task: AtomicBool,
}

/// Keeps a subscription's task from connecting, until it is dropped.
pub struct Suspension(Arc<Status>);

impl Drop for Suspension {
    fn drop(&mut self) {
        self.0.progress().suspensions -= 1;
    }
}

impl Status {
    pub fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Terminates the task's session, so that the publisher releases the slot.
    pub fn suspend(self: Arc<Self>) -> Suspension {
        let mut progress = self.progress();
        progress.suspensions += 1;
        if let Some((_, cancel)) = &progress.session {
            cancel.terminate();
        }
        drop(progress);
        Suspension(self)
    }

    /// Registers the task's new session. It is terminated at once if the subscription is suspended.
    pub fn attach(&self, process_id: i32, cancel: &Arc<Cancel>) {
        let mut progress = self.progress();
        if progress.suspensions > 0 {
            cancel.terminate();
        }
        progress.session = Some((process_id, cancel.clone()));
    }
}

#[derive(Default)]
pub struct Subscriptions(Mutex<BTreeMap<CollectionId, Arc<Status>>>);

impl Subscriptions {
    fn entries(&self) -> MutexGuard<'_, BTreeMap<CollectionId, Arc<Status>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn of(&self, id: CollectionId) -> Arc<Status> {
        self.entries().entry(id).or_default().clone()
    }

    /// Forgets the subscriptions that have no task and are not among `known`.
    pub fn retain(&self, known: &[CollectionId]) {
        self.entries()
            .retain(|id, status| known.contains(id) || status.has_task.load(Ordering::SeqCst));
    }
}

/// A subscription with what monitoring shows of it.
pub struct Listed {
    pub definition: Arc<Subscription>,
    pub state: &'static str,
    /// The age of the oldest commit that is known not to be applied. Without a connection it counts from the last message.
    pub lag_seconds: Option<f64>,
    pub progress: Progress,
}

/// Lists the subscriptions of a database by name.
pub fn list(node: &Node, catalog: &Snapshot) -> Vec<Listed> {
    let is_held = node.sessions.consumers.held.database().is_some();
    let now_us = node.clock.time().unix_us();
    let listed = |definition: &Arc<Subscription>| {
        let status = node.sessions.subscriptions.of(definition.id);
        let progress = status.progress().clone();
        let state = match (&progress.failure, progress.phase) {
            _ if !definition.options.is_enabled => "disabled",
            _ if is_held => "held",
            (Some(failure), _) if is_transient(failure) => "retrying",
            (Some(_), _) => "stopped",
            (None, Phase::Starting) => "starting",
            (None, Phase::Copying(_)) => "copying",
            (None, Phase::Streaming) => "streaming",
        };
        let current_us = match progress.heard {
            Some(_) if state == "streaming" => Some(now_us),
            heard => heard.map(|own| own.received_us),
        };
        let seconds = |since_us: i64| now_us.saturating_sub(since_us).max(0) as f64 / 1e6;
        Listed {
            definition: definition.clone(),
            state,
            lag_seconds: progress.pending_since_us.or(current_us).map(seconds),
            progress,
        }
    };
    catalog.all_subscriptions().map(listed).collect()
}

/// Returns the rows of a system view. Only superusers see connection strings and errors, which can hold passwords and rows.
pub(super) fn rows(
    view: SubscriptionView,
    node: &Node,
    catalog: &Snapshot,
    reader: &Authority,
) -> Vec<Fields> {
    let all = list(node, catalog);
    let all = all.iter();
    match view {
        SubscriptionView::Definitions => all.map(|own| own.definition(catalog, reader)).collect(),
        SubscriptionView::Tables => all.flat_map(|own| own.tables(catalog)).collect(),
        SubscriptionView::Workers => all.map(|own| own.worker(catalog)).collect(),
        SubscriptionView::Errors => all.map(Listed::errors).collect(),
        SubscriptionView::Status if reader.is_superuser || reader.reads_all_stats() => {
            all.map(|own| own.status(reader)).collect()
        }
        SubscriptionView::Status => Vec::new(),
    }
}

/// 0 is NULL.
fn lsn(position: Option<PgLsn>) -> Value {
    let known = position.filter(|own| own.0 > 0);
    known.map(|own| own.to_string()).into()
}

fn count(number: u64) -> Value {
    Value::Int8(number as i64)
}

impl Listed {
    fn oid(&self) -> Value {
        Value::Int8(collection_oid(self.definition.id))
    }

    fn name(&self) -> Value {
        Value::from(&*self.definition.name)
    }

    fn definition(&self, catalog: &Snapshot, reader: &Authority) -> Fields {
        let (own, options) = (&self.definition, &self.definition.options);
        let skip = Some(own.skip).filter(|skip| *skip >= self.progress.state.position);
        let connection =
            (reader.is_superuser).then(|| ConnectionString::without_password(&own.connection.0));
        vec![
            ("oid", self.oid()),
            ("subdbid", i64::from(catalog.database_id().oid()).into()),
            ("subskiplsn", skip.unwrap_or_default().to_string().into()),
            ("subname", self.name()),
            ("subowner", i64::from(own.access.owner.0).into()),
            ("subenabled", options.is_enabled.into()),
            ("subbinary", options.is_binary.into()),
            ("substream", options.is_streaming.into()),
            ("subtwophasestate", "d".into()),
            ("subdisableonerr", options.disables_on_error.into()),
            ("subconninfo", connection.unwrap_or_default().into()),
            ("subslotname", options.slot.clone().into()),
            ("subsynccommit", options.synchronous_commit.clone().into()),
            ("subpublications", own.publications.clone().into()),
        ]
    }

    fn tables(&self, catalog: &Snapshot) -> Vec<Fields> {
        let Progress { state, phase, .. } = &self.progress;
        let row = |member: &Member| {
            let start = state.start_of(member);
            let letter = match start {
                None if *phase == Phase::Copying(member.number) => "d",
                None => "i",
                Some(start) if state.position < start => "s",
                Some(_) => "r",
            };
            Some(vec![
                ("srsubid", self.oid()),
                ("srrelid", table_oid(member.local(catalog)?).into()),
                ("srsubstate", letter.into()),
                ("srsublsn", lsn(start)),
            ])
        };
        self.definition.tables.iter().filter_map(row).collect()
    }

    fn worker(&self, catalog: &Snapshot) -> Fields {
        let progress = &self.progress;
        let process_id = progress.session.as_ref().map(|(id, _)| *id);
        let heard = progress.heard.filter(|_| process_id.is_some());
        let time = |of: fn(Heard) -> i64| heard.map(of).map_or(Value::Null, Value::TimestampTz);
        let mut tables = self.definition.tables.iter();
        let copied = tables.find(|own| progress.phase == Phase::Copying(own.number));
        let copied = copied.and_then(|own| own.local(catalog));
        vec![
            ("subid", self.oid()),
            ("subname", self.name()),
            ("pid", process_id.into()),
            ("relid", copied.map(|table| table_oid(table)).into()),
            ("received_lsn", lsn(heard.map(|own| own.lsn))),
            ("last_msg_send_time", time(|own| own.sent_us)),
            ("last_msg_receipt_time", time(|own| own.received_us)),
            (
                "latest_end_lsn",
                lsn(heard.map(|_| progress.state.position)),
            ),
            ("latest_end_time", time(|own| own.sent_us)),
        ]
    }

    fn errors(&self) -> Fields {
        vec![
            ("subid", self.oid()),
            ("subname", self.name()),
            ("apply_error_count", count(self.progress.apply_errors)),
            ("sync_error_count", count(self.progress.copy_errors)),
            ("stats_reset", Value::Null),
        ]
    }

    fn status(&self, reader: &Authority) -> Fields {
        let (own, progress) = (&self.definition, &self.progress);
        let is_copied = |member: &&Member| progress.state.start_of(member).is_some();
        let copied = own.tables.iter().filter(is_copied).count();
        let source = ConnectionString::parse(&own.connection.0).ok();
        let failure = progress.failure.as_ref().filter(|_| reader.is_superuser);
        let error = failure.map(|own| match own.detail() {
            Some(detail) => format!("{}: {detail}", own.message()),
            None => own.message().to_owned(),
        });
        let failures = progress.apply_errors + progress.copy_errors;
        vec![
            ("name", self.name()),
            ("state", self.state.into()),
            ("source", source.map(|own| own.source()).into()),
            ("slot_name", own.options.slot.clone().into()),
            ("tables", count(own.tables.len() as u64)),
            ("tables_copied", count(copied as u64)),
            ("rows_copied", count(progress.rows_copied)),
            ("changes", count(progress.changes)),
            ("missing_rows", count(progress.missing_rows)),
            ("ignored_changes", count(progress.ignored_changes)),
            ("position", lsn(Some(progress.state.position))),
            ("lag", self.lag_seconds.into()),
            ("failures", count(failures)),
            ("failed_lsn", lsn(progress.failed_lsn)),
            ("last_sqlstate", failure.map(Failure::sqlstate).into()),
            ("last_error", error.into()),
            ("last_hint", failure.and_then(Failure::hint).into()),
        ]
    }
}
