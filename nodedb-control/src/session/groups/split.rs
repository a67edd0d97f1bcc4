//! Takes a split from one stage to the next, on both of its sides. `docs/internals/splits.md` describes it.
//!
//! A step reads the stored stage, does work that can be repeated, and then stores the next stage. So any leader continues
//! (G7).

use std::collections::BTreeSet;
use std::rc::Rc;

use futures::future::LocalBoxFuture;
use nodedb_ddl::directory::split as stored;
use nodedb_transaction::background::{BackgroundJob, JobContext};
use nodedb_transaction::catalog::directory::{GroupId, GroupNode, State};
use nodedb_transaction::catalog::split::{Outcome, Request, Reservation, Split, Stage};
use nodedb_transaction::execute::vacuum::{self, Scope};
use nodedb_transaction::node::groups::messages::SplitStatus;
use nodedb_transaction::node::groups::{Answer, Message, Route, no_answer};
use nodedb_transaction::node::{Node, Worker};
use nodedb_transaction::persist;
use nodedb_types::{DatabaseId, Failure, Result, SqlState};

use super::change;

/// The command in the audit log.
const TAG: &str = "SPLIT CLUSTER";

fn latest(node: &Node) -> Option<Split> {
    node.catalogs.shared().directory().split.clone()
}

/// Whether the directory has the new group of a split. It has from before the cut, until the group is removed.
fn is_listed(node: &Node, group: GroupId) -> bool {
    (node.catalogs.shared().directory().groups).contains_key(&group)
}

/// Returns the new group if only that can know the outcome. This source was recovered during the split, so its log may have
/// lost `done`, and it must not cancel (G2).
fn may_be_done(node: &Node, split: &Split) -> Option<GroupId> {
    let is_open = split.stage.outcome() == Outcome::Pending;
    let is_recovered = split.generation != node.incarnation().1;
    (split.group).filter(|group| is_open && is_recovered && is_listed(node, *group))
}

fn reached(node: &Node, step: &str) {
    tracing::info!(step, "a split has completed a step");
    if let Ok(splitter) = node.groups.splits.splitter() {
        splitter.reached(step);
    }
}

/// Answers [`Message::Split`].
pub(super) async fn begin(worker: &Rc<Worker>, request: Request) -> Result<Answer> {
    let task = move |ddl, mut stop| async move { stored::plan(&ddl, request, &mut stop).await };
    let split = change(worker, TAG, task).await?;
    reached(&worker.node, "planned");
    Ok(status(&worker.node, split.id))
}

/// Answers [`Message::SplitStatus`]. A new group answers only after it has opened its databases.
pub(super) fn status(node: &Node, id: u64) -> Answer {
    let split = latest(node).filter(|own| own.id == id);
    let members = node.cluster().map(|own| own.raft.nodes());
    let answering = members
        .iter()
        .flatten()
        .filter(|own| own.lag_entries.is_some());
    let catalog = node.catalogs.shared();
    let lacking = (catalog.directory().placements.iter())
        .filter(|(_, own)| own.state == State::Elsewhere && own.group <= node.group());
    Answer::Split(Box::new(SplitStatus {
        split,
        problem: node.groups.splits.problem(),
        answering: answering.map(|own| own.id).collect(),
        lacking: lacking.map(|(id, _)| id.0).collect(),
    }))
}

/// Answers [`Message::SplitOutcome`].
///
/// A later split replaces the stored one only when the new group has opened its databases, or is removed. In the first case
/// its nodes learn the outcome from their own log. In the second they are refused.
pub(super) async fn outcome(worker: &Rc<Worker>, id: u64, is_ready: bool) -> Result<Answer> {
    let stage = || {
        latest(&worker.node)
            .filter(|own| own.id == id)
            .map(|own| own.stage)
    };
    if is_ready && stage() == Some(Stage::Cut) {
        let task = move |ddl, mut stop| async move { stored::complete(&ddl, id, &mut stop).await };
        change(worker, TAG, task).await?;
        if stage() == Some(Stage::Done) {
            reached(&worker.node, "done");
        }
    }
    Ok(Answer::Outcome(
        stage().map_or(Outcome::Pending, Stage::outcome),
    ))
}

/// Answers [`Message::Reserve`].
pub(super) async fn reserve(
    worker: &Rc<Worker>,
    by: Reservation,
    nodes: Vec<GroupNode>,
) -> Result<Answer> {
    let task =
        move |ddl, mut stop| async move { stored::reserve(&ddl, by, nodes, &mut stop).await };
    change(worker, TAG, task).await.map(Answer::Group)
}

/// Answers [`Message::Unreserve`].
pub(super) async fn unreserve(worker: &Rc<Worker>, by: Reservation) -> Result<Answer> {
    let task = move |ddl, mut stop| async move { stored::unreserve(&ddl, by, &mut stop).await };
    change(worker, TAG, task).await.map(|()| Answer::Done)
}

/// Asks the source of a split for its outcome, from any node of the new group. With `is_ready` it asks the source to commit
/// `done`, which only a leader that has loaded its catalog may do. The outcome is pending if the source does not answer.
pub async fn ask_outcome(node: &Node, source: Route, id: u64, is_ready: bool) -> Outcome {
    let message = Message::SplitOutcome { id, is_ready };
    match node.ask_at(source, &message).await {
        Ok(Answer::Outcome(outcome)) => outcome,
        Ok(Answer::NotMember) => Outcome::Cancelled,
        _ => Outcome::Pending,
    }
}

/// Whether the catalog of a new group's node is no longer that of the source.
pub fn is_adopted(node: &Node) -> bool {
    node.catalogs.shared().directory().own_group() == node.group()
}

/// Makes one attempt to take over the databases, on a leader of the new group that has loaded the source's catalog. Until
/// this returns [`Outcome::Done`], the leader must serve nothing and run no job (G2).
pub fn adopt(
    worker: Rc<Worker>,
    source: Route,
    id: u64,
) -> LocalBoxFuture<'static, Result<Outcome>> {
    Box::pin(async move {
        let node = &worker.node;
        if !node.groups.splits.faults().serves_before_done {
            let outcome = ask_outcome(node, source, id, true).await;
            if outcome != Outcome::Done {
                return Ok(outcome);
            }
        }
        reached(node, "told");
        let task = move |ddl, mut stop| async move { stored::adopt(&ddl, id, &mut stop).await };
        change(&worker, TAG, task).await?;
        reached(node, "adopted");
        Ok(Outcome::Done)
    })
}

/// Gives the databases of a split to a node that replaces its lost new group with a backup of the source. It does nothing
/// on any other node.
pub(super) async fn adopt_restored(worker: &Rc<Worker>) -> Result<()> {
    let node = &worker.node;
    let is_ours = |own: &Split| own.stage == Stage::Done && own.group == Some(node.group());
    let Some(Split { id, .. }) = latest(node).filter(|own| is_ours(own) && !is_adopted(node))
    else {
        return Ok(());
    };
    let task = move |ddl, mut stop| async move { stored::adopt(&ddl, id, &mut stop).await };
    change(worker, TAG, task).await
}

/// The job that advances this group's split. Its state lasts for one tenure.
#[derive(Default)]
pub struct SplitSteps {
    /// The split and its stage at the last look, and since when it has been there, in nanoseconds.
    seen: Option<(u64, Stage, u64)>,
    /// Whether this tenure may have closed the databases. It has served them, so it must end.
    has_cut: bool,
}

impl BackgroundJob for SplitSteps {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (worker, node) = (&context.worker, &context.worker.node);
            let mut before = None;
            while let Some(split) = latest(node).filter(|own| !own.stage.is_over())
                && before.as_ref() != Some(&split)
                && node.has_directory()
                && !context.must_stop()
            {
                let stepped = Box::pin(self.step(context, &split)).await;
                let problem = stepped.err().map(|failure| failure.message().to_owned());
                if node.groups.splits.note_problem(problem.clone())
                    && let Some(detail) = &problem
                {
                    tracing::warn!(stage = split.stage.name(), detail, "a split is waiting");
                }
                if split.stage.outcome() == Outcome::Pending
                    && may_be_done(node, &split).is_none()
                    && latest(node).as_ref() == Some(&split)
                    && self.is_late(worker, &split)
                {
                    cancel(worker, &split, problem).await?;
                }
                before = Some(split);
            }
            Ok(())
        })
    }
}

impl SplitSteps {
    /// Whether this tenure has seen the split at its stage for longer than its timeout.
    fn is_late(&mut self, worker: &Worker, split: &Split) -> bool {
        let now_ns = worker.runtime.now_ns();
        (self.seen).take_if(|(id, stage, _)| (*id, *stage) != (split.id, split.stage));
        let (.., since_ns) = *self.seen.get_or_insert((split.id, split.stage, now_ns));
        now_ns - since_ns >= u64::from(split.timeout_seconds) * 1_000_000_000
    }

    async fn step(&mut self, context: &JobContext, split: &Split) -> Result<()> {
        let (worker, node, id) = (&context.worker, &context.worker.node, split.id);
        let (splitter, is_late) = (node.groups.splits.splitter()?, self.is_late(worker, split));
        let by = Reservation {
            source: split.source,
            generation: split.generation,
            split: id,
        };
        if let Some(to) = may_be_done(node, split) {
            answering_nodes(node, to, split).await?;
            let task =
                move |ddl, mut stop| async move { stored::complete(&ddl, id, &mut stop).await };
            return change(worker, TAG, task).await;
        }
        match (split.stage, split.group) {
            (Stage::Planned, None) => assign_group(worker, split, by).await,
            // The new group takes this copy of the directory along, so the copy must have it.
            (Stage::Planned, Some(group)) if !is_listed(node, group) => {
                (!is_late).then_some(()).ok_or_else(|| no_answer(0))
            }
            (Stage::Planned, Some(group)) => {
                node.check_replicas(&split.nodes, true)?;
                splitter.mark(group, &split.nodes).await?;
                reached(node, "marked");
                self.has_cut = true;
                let task =
                    move |ddl, mut stop| async move { stored::cut(&ddl, id, &mut stop).await };
                change(worker, TAG, task).await?;
                reached(node, "cut");
                Ok(())
            }
            (Stage::Cut, _) if self.has_cut => {
                splitter.end_tenure();
                Ok(())
            }
            (Stage::Cut, _) if node.groups.splits.faults().deletes_at_cut => {
                discard(context, split.moving().collect()).await
            }
            (Stage::Done, Some(to)) if node.group() == split.source && !is_listed(node, to) => {
                let task =
                    move |ddl, mut stop| async move { stored::abandon(&ddl, id, &mut stop).await };
                change(worker, TAG, task).await
            }
            (Stage::Done, Some(to)) => {
                // The source keeps its copy until the new group no longer needs its answer.
                if node.group() == split.source {
                    answering_nodes(node, to, split).await?;
                }
                let databases = split.databases.clone();
                node.ask(0, &Message::Moved { databases, to })
                    .await?
                    .done()?;
                advance(worker, split, Stage::Deleting).await
            }
            (Stage::Deleting, Some(to)) => {
                let all = BTreeSet::from_iter(split.discarded.iter().copied().map(DatabaseId));
                discard(context, all).await?;
                if node.group() == split.source {
                    release_founders(node, to, split, is_late).await?;
                }
                // Every node of the group carries out the request.
                vacuum::full(worker, &[Scope::Split]).await?;
                advance(worker, split, Stage::Finished).await
            }
            (Stage::Cancelling, _) => {
                for leaving in splitter.leaving() {
                    splitter.release(leaving).await?;
                }
                node.ask(0, &Message::Unreserve(by)).await?.done()?;
                advance(worker, split, Stage::Cancelled).await
            }
            _ => Ok(()),
        }
    }
}

async fn assign_group(worker: &Rc<Worker>, split: &Split, by: Reservation) -> Result<()> {
    let node = &worker.node;
    node.check_replicas(&split.nodes, false)?;
    let mut nodes = node.nodes_of(node.group());
    nodes.retain(|own| split.nodes.contains(&own.id));
    nodes.iter_mut().for_each(|own| own.is_voter = true);
    let (id, group) = match node.ask(0, &Message::Reserve(by, nodes)).await? {
        Answer::Group(group) => (split.id, group),
        other => return Err(other.unexpected()),
    };
    reached(node, "reserved");
    let task = move |ddl, mut stop| async move { stored::assign(&ddl, id, group, &mut stop).await };
    change(worker, TAG, task).await
}

async fn cancel(worker: &Rc<Worker>, split: &Split, problem: Option<String>) -> Result<()> {
    let (id, seconds) = (split.id, split.timeout_seconds);
    let reason =
        problem.unwrap_or_else(|| format!("the new group had no leader after {seconds} seconds"));
    let detail = reason.clone();
    let task =
        move |ddl, mut stop| async move { stored::cancel(&ddl, id, reason, &mut stop).await };
    if change(worker, TAG, task).await? {
        tracing::warn!(detail, "a split was cancelled");
        reached(&worker.node, "cancelling");
    }
    Ok(())
}

async fn advance(worker: &Rc<Worker>, split: &Split, to: Stage) -> Result<()> {
    let (id, stages) = (split.id, [split.stage, to]);
    let task =
        move |ddl, mut stop| async move { stored::advance(&ddl, id, stages, &mut stop).await };
    change(worker, TAG, task).await?;
    reached(&worker.node, to.name());
    Ok(())
}

/// Returns the nodes of the new group that its leader hears from. Fails unless that group has opened the databases, because
/// the source may have their only copy (G5).
async fn answering_nodes(node: &Node, group: GroupId, split: &Split) -> Result<Vec<u64>> {
    let status = match node.ask(group, &Message::SplitStatus(split.id)).await? {
        Answer::Split(status) => status,
        other => return Err(other.unexpected()),
    };
    if split.stage != Stage::Deleting
        && split.databases.iter().any(|id| status.lacking.contains(id))
    {
        let message = format!("group {group} was recovered without the databases of the split");
        return Err(Failure::new(
            SqlState::ObjectNotInPrerequisiteState,
            message,
        ));
    }
    Ok(status.answering)
}

/// Removes the replicas from the source. One that is slow to found the new group would stop when it hears of that, so it
/// stays until the split `is_late`. Fails with 55000 while one is left.
async fn release_founders(node: &Node, group: GroupId, split: &Split, is_late: bool) -> Result<()> {
    let splitter = node.groups.splits.splitter()?;
    let mut gone = splitter.leaving();
    if !is_late && !gone.is_empty() && is_listed(node, group) {
        let answering = answering_nodes(node, group, split).await?;
        gone.retain(|own| answering.contains(own));
    }
    for founder in gone {
        splitter.release(founder).await?;
    }
    splitter.leaving().first().map_or(Ok(()), |slow| {
        let message = format!("node {slow} is not in group {group} yet");
        Err(Failure::new(
            SqlState::ObjectNotInPrerequisiteState,
            message,
        ))
    })
}

/// Deletes all that this group has of these databases.
async fn discard(context: &JobContext, all: BTreeSet<DatabaseId>) -> Result<()> {
    let (worker, node) = (&context.worker, &context.worker.node);
    persist::split::disown_file_sets(worker, &all).await?;
    for &id in &all {
        let state = node.catalogs.shared().directory().placement(id).state;
        let catalog = node.catalogs.get(id);
        let Some(catalog) = catalog.filter(|_| matches!(state, State::Closed | State::Orphaned))
        else {
            continue;
        };
        let worker = worker.with_catalog(catalog);
        super::jobs::delete_letters(&worker).await?;
        let task = |ddl, mut stop| async move { stored::discard(&ddl, &mut stop).await };
        change(&worker, TAG, task).await?;
        reached(node, "discarded");
    }
    persist::split::delete_remains(worker, &all).await
}
