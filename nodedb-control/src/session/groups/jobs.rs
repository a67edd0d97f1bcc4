//! The background job that keeps a group's copy of the directory current.
//!
//! The leader of each other group always has one request open at group 0, which answers when it has a new version or after
//! a second. The next request says what is committed. So the traffic between groups does not depend on their load, and no
//! statement waits for this job except those that change the directory (G3).

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use nodedb_bridge::runtime;
use nodedb_ddl::database::remote;
use nodedb_ddl::directory::{copy, groups};
use nodedb_transaction::background::{BackgroundJob, JobContext};
use nodedb_transaction::catalog::consumer;
use nodedb_transaction::catalog::directory::{Group, GroupId, Holds};
use nodedb_transaction::node::groups::messages::{DirectoryCopy, Row};
use nodedb_transaction::node::groups::{Answer, Message, Route, no_answer, versions};
use nodedb_transaction::node::{Node, Worker, monitor};
use nodedb_transaction::persist::{self, directory::pass_ids};
use nodedb_types::{CommitTs, DatabaseId, Failure, Result, RoleId, threshold};

use super::{TAG, change, change_as};

/// How long a version waits for a lock. It ends the holders before that.
const COPY_LOCK_WAIT: &str = "3s";
/// How long a recovered group 0 waits for all other groups, before it takes the newest copy among those that answer.
const RECOVERY_WAIT: Duration = Duration::from_secs(30);
/// The lost group 0 may have drawn ids that no copy has. A recovered one skips so many.
const IDS_SKIPPED: u32 = 10_000;
/// The numbers of groups that a recovered group 0 skips, for the same reason.
const GROUPS_SKIPPED: GroupId = 100;
/// How long a group goes on with a copy that group 0 has not confirmed. It then admits only superusers.
const UNCONFIRMED_MAX: Duration = Duration::from_secs(5 * 60);
/// How often a waiting run looks whether the node stops.
const STOP_POLL_NS: u64 = 100_000_000;

/// The job that polls group 0. In group 0 it keeps the groups' addresses current, and forgets finished drops.
#[derive(Default)]
pub struct DirectoryUpkeep {
    /// Why the last version was not applied.
    problem: Option<String>,
    is_cut_off: bool,
    first_run: Option<Instant>,
    /// When this leader last knew that its copy was current.
    confirmed: Option<Instant>,
}

/// The job that deletes the contents of databases which group 0 has dropped.
#[derive(Default)]
pub struct DatabaseCleanup {
    /// The orphaned databases that this leader has logged.
    reported: BTreeSet<DatabaseId>,
}

/// Deletes the dead letters of the worker's database. They may be too many for the transaction that deletes the rest.
pub(super) async fn delete_letters(worker: &Worker) -> Result<()> {
    for own in consumer::all(&worker.catalog.load()) {
        persist::consumer::delete_letters(worker, own.id).await?;
    }
    Ok(())
}

async fn finish_drop(worker: &Rc<Worker>) -> Result<()> {
    let task = |ddl, mut stop| async move { remote::finish_drop(&ddl, &mut stop).await };
    change(worker, "DROP DATABASE", task).await
}

impl BackgroundJob for DatabaseCleanup {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (node, mut outcome) = (&context.worker.node, Ok(()));
            super::orphans::report(node, &mut self.reported);
            let all = copy::dropping(&node.catalogs.shared()).into_iter();
            for id in all.take_while(|_| node.has_directory() && !context.must_stop()) {
                let worker = context.worker.with_database(id)?;
                delete_letters(&worker).await?;
                outcome = outcome.and(finish_drop(&worker).await);
            }
            outcome
        })
    }
}

impl BackgroundJob for DirectoryUpkeep {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (worker, node) = (&context.worker, &context.worker.node);
            super::split::adopt_restored(worker).await?;
            let head = node.catalogs.shared().directory().head.clone();
            let is_skipped = match head {
                Some(head) => {
                    head.is_retired && (head.group, head.generation) == node.incarnation()
                }
                None => node.incarnation() == (0, 0),
            };
            if is_skipped {
                return Ok(());
            }
            let first_run = *self.first_run.get_or_insert_with(Instant::now);
            let mut work = Box::pin(async {
                match node.group() {
                    0 if node.has_directory() => maintain(worker).await,
                    0 => recover(worker, first_run).await,
                    _ => self.follow(worker).await,
                }
            });
            while !context.must_stop() {
                let next = worker.runtime.now_ns() + STOP_POLL_NS;
                if let Some(done) = runtime::until(&*worker.runtime, Some(next), &mut work).await {
                    return done;
                }
            }
            Ok(())
        })
    }
}

impl DirectoryUpkeep {
    /// Applies the versions of the directory for as long as group 0 answers.
    async fn follow(&mut self, worker: &Rc<Worker>) -> Result<()> {
        let node = &worker.node;
        loop {
            let head = node.catalogs.shared().directory().head.clone();
            let head = head.filter(|_| node.has_directory());
            let most = threshold(UNCONFIRMED_MAX, Duration::from_secs(5));
            if (self.confirmed.or(self.first_run)).is_some_and(|at| at.elapsed() > most) {
                // A failure is repeated in the next round, and must not keep this one from polling.
                let _ = store_cut_off(worker, true).await;
            }
            monitor::collect_cores(worker).await?;
            let mut health = node.own_health(head.map_or(0, |head| head.version));
            health.problem = self.problem.clone().or(health.problem);
            let poll = Message::Poll(node.nodes_of(node.group()), health);
            let (all, copy) = match node.ask(0, &poll).await {
                Ok(Answer::Polled(all, copy)) => (all, copy),
                Ok(Answer::NotMember) => return retire(worker).await,
                Ok(other) => return Err(other.unexpected()),
                Err(failure) => {
                    self.note_cut_off(worker, &failure);
                    return Ok(());
                }
            };
            node.groups.note_health(all);
            if std::mem::take(&mut self.is_cut_off) {
                tracing::info!("group 0 answers again");
            }
            if let Some(copy) = copy {
                let applied = apply(worker, *copy).await;
                let problem = |why| format!("it cannot store the directory: {why}");
                self.problem = applied.as_ref().err().map(|own| problem(own.message()));
                applied?;
            }
            self.confirmed = Some(Instant::now());
            store_cut_off(worker, false).await?;
        }
    }

    fn note_cut_off(&mut self, worker: &Worker, failure: &Failure) {
        worker.node.groups.note_health(Vec::new());
        if !std::mem::replace(&mut self.is_cut_off, true) {
            tracing::warn!(
                detail = failure.message(),
                "this group cannot reach group 0, and goes on with its copy of the roles and databases"
            );
        }
    }
}

/// Makes the group admit only superusers, or all roles again.
async fn store_cut_off(worker: &Rc<Worker>, is_cut_off: bool) -> Result<()> {
    let node = &worker.node;
    let stored = (node.catalogs.shared().directory().head.as_ref()).map(|own| own.is_cut_off);
    if stored != Some(!is_cut_off) || !node.has_directory() {
        return Ok(());
    }
    let task =
        move |ddl, mut stop| async move { groups::note_cut_off(&ddl, is_cut_off, &mut stop).await };
    change(worker, TAG, task).await?;
    if is_cut_off {
        node.sessions.end_revoked(&node.catalogs.shared());
        tracing::warn!("this group admits only superusers until it reaches group 0 again");
    }
    Ok(())
}

async fn apply(worker: &Rc<Worker>, mut new: DirectoryCopy) -> Result<()> {
    let node = &worker.node;
    if !node.has_directory()
        && let needed @ [_, ..] = &*copy::needed_roles(node, &new)
    {
        tracing::warn!(
            hint = "Use REASSIGN OWNED and DROP OWNED, and drop them again.",
            "the recovered data depends on roles that were dropped; they come back as ndb_dropped_ID, without attributes"
        );
        if node.group() != 0 {
            // The next version has them.
            return node
                .ask(0, &Message::RestoreRoles(needed.to_vec()))
                .await?
                .done();
        }
        for &id in needed {
            new.roles
                .push((id, Some(Row::of_role(&copy::placeholder_role(id))?)));
        }
    }
    let (new, dropping) = (Rc::new(new), copy::dropping(&node.catalogs.shared()));
    let task = move |ddl, mut stop| async move { copy::apply(&ddl, &new, &mut stop).await };
    change_as(
        worker,
        (RoleId::OWNER, COPY_LOCK_WAIT),
        "COPY DIRECTORY",
        task,
    )
    .await?;
    // `DROP DATABASE` returns after this, and the names of its slots are then free. `DatabaseCleanup` repeats what fails.
    let now = copy::dropping(&node.catalogs.shared()).into_iter();
    for own in now
        .filter(|id| !dropping.contains(id))
        .flat_map(|id| worker.with_database(id))
    {
        let _ = finish_drop(&own).await;
    }
    Ok(())
}

/// Stops serving, because the cluster no longer has this group or has another generation of it (G2).
async fn retire(worker: &Rc<Worker>) -> Result<()> {
    if worker.node.has_directory() {
        let task = |ddl, mut stop| async move { groups::retire(&ddl, &mut stop).await };
        change(worker, TAG, task).await?;
        worker.node.sessions.end_those(|_| true);
        tracing::error!(
            hint = "Stop its nodes, and erase their data directories.",
            "this group was removed from its cluster or has been replaced, and serves nothing any more"
        );
    }
    Ok(())
}

/// One round of the leader of group 0.
async fn maintain(worker: &Rc<Worker>) -> Result<()> {
    let node = &worker.node;
    let (version, all) = (versions::newest(node)?, &node.groups.versions);
    let (directory, others) = (
        version.catalog.directory(),
        versions::started(&version.catalog),
    );
    let mut own = directory.groups.get(&0).cloned().unwrap_or_default();
    if directory.has_groups() {
        monitor::collect_cores(worker).await?;
    }
    let (nodes, incarnation) = (node.nodes_of(0), node.incarnation());
    if directory.has_groups() && own.nodes != nodes {
        own.nodes.clone_from(&nodes);
        let task = move |ddl, mut stop| async move {
            groups::note_nodes(&ddl, incarnation, nodes, &mut stop).await
        };
        change(worker, TAG, task).await?;
    }
    let dropped = Vec::from_iter(directory.dropped.iter().copied());
    if !dropped.is_empty() && (others.iter()).all(|id| all.has_reached(*id, version.number)) {
        let task = move |ddl, mut stop| async move {
            groups::forget_dropped(&ddl, &dropped, &mut stop).await
        };
        change(worker, TAG, task).await?;
    }
    // A new leader asks all groups, so it learns at once if its group was replaced.
    let silent = (others.into_iter()).filter(|id| all.health(*id).is_none());
    let message = Message::Addresses(own);
    let mut answers = FuturesUnordered::from_iter(silent.map(|id| node.ask(id, &message)));
    while let Some(answer) = answers.next().await {
        if matches!(answer, Ok(Answer::NotMember)) {
            return retire(worker).await;
        }
    }
    Ok(())
}

/// Whether the data of a recovered group 0 has everything that a copy has. A version is a timestamp of group 0's commit
/// clock, so that holds if the recovery has kept later commits of the same or a later generation.
fn has_later_directory(node: &Node, copy: &DirectoryCopy) -> bool {
    let (catalog, version) = (node.catalogs.shared(), CommitTs(copy.version));
    let own = catalog.directory().head.as_ref().map(|own| own.generation);
    let first = copy.groups.iter().find(|group| group.id == 0);
    own >= Some(first.map_or(0, |first| first.generation))
        && node.lineage.undone_at(version).is_none()
        && (node.lineage.last_undone()).is_some_and(|undone| undone.kept >= version)
}

/// Returns the newest directory that this or another group has, or `None` if this group 0 was replaced again.
async fn newest_copy(node: &Node, first_run: Instant) -> Result<Option<DirectoryCopy>> {
    let mut known = Vec::from_iter(node.catalogs.shared().directory().groups.values().cloned());
    // This node's data may know none of the present groups.
    match node.ask_at(Route::to_seeds(), &Message::Copy).await {
        Ok(Answer::Polled(_, Some(copy))) => known.extend(copy.groups),
        Ok(Answer::NotMember) => return Ok(None),
        _ => {}
    }
    let (mut asked, mut copies) = (Vec::new(), Vec::new());
    // A copy may name groups that are newer than this node's data.
    while let Some(group) = known.pop() {
        let key = (group.id, group.generation);
        if group.id == 0 || !group.is_started || asked.contains(&key) {
            continue;
        }
        asked.push(key);
        // The group may have been replaced too.
        let route = Route {
            generation: 0,
            ..Route::to(&group)
        };
        match node.ask_at(route, &Message::Copy).await {
            Ok(Answer::Polled(_, Some(copy))) => {
                known.extend(copy.groups.iter().cloned());
                copies.push((group.id, *copy));
            }
            Ok(Answer::NotMember) => return Ok(None),
            _ => {}
        }
    }
    copies.sort_by_key(|(_, copy)| copy.version);
    let Some((_, mut newest)) = copies.last().cloned() else {
        return Err(no_answer(asked.first().map_or(1, |(id, _)| *id)));
    };
    if has_later_directory(node, &newest) {
        newest = versions::copy_of(&node.catalogs.shared(), None)?;
    }
    let mut started = (newest.groups.iter()).filter(|own| own.id != 0 && own.is_started);
    if let Some(missing) = started.find(|own| copies.iter().all(|(id, _)| *id != own.id))
        && first_run.elapsed() < RECOVERY_WAIT
    {
        return Err(no_answer(missing.id));
    }
    if node.clock.next().0 <= newest.version {
        let message = "the clock of this node is behind the newest version of the directory";
        return Err(Failure::internal(message));
    }
    // The two sides of a split know of it before the directory does.
    for (id, group, _) in &mut newest.databases {
        let all = copies.iter().flat_map(|(_, copy)| &copy.databases);
        let same = all.filter(|(other, ..)| other == id);
        *group = same.fold(*group, |newest, (_, other, _)| newest.max(*other));
    }
    Ok(Some(newest))
}

/// Gives a recovered group 0 its directory. Until then it serves nothing.
async fn recover(worker: &Rc<Worker>, first_run: Instant) -> Result<()> {
    let node = &worker.node;
    let mut newest = if node.cluster().is_some_and(|own| own.raft.keeps_directory()) {
        let mut own = versions::copy_of(&node.catalogs.shared(), None)?;
        own.groups.iter_mut().for_each(Group::forget_certificates);
        own
    } else if let Some(copy) = newest_copy(node, first_run).await? {
        copy
    } else {
        return Ok(());
    };
    newest.holds = Holds::default();
    newest.last_group = newest.last_group.saturating_add(GROUPS_SKIPPED);
    newest.groups.retain(|own| own.id != 0);
    newest.groups.push(Group {
        generation: node.incarnation().1,
        nodes: node.nodes_of(0),
        is_started: true,
        ..Group::default()
    });
    let role = newest.roles.iter().map(|(id, _)| *id).max();
    let database = newest.databases.iter().map(|(id, ..)| *id).max();
    pass_ids(worker, [role, database], IDS_SKIPPED).await?;
    apply(worker, newest).await?;
    tracing::info!("this group has its directory, and is group 0 again");
    Ok(())
}
