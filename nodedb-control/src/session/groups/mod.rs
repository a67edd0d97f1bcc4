//! The work of a leader for the other Raft groups of its cluster. `docs/internals/groups.md` describes it.
//!
//! | file | holds |
//! |---|---|
//! | here | the answers to the requests of other groups |
//! | `forward` | statements on roles, tokens and databases, which run in group 0 |
//! | [`jobs`] | copying the directory, and deleting dropped databases |
//! | `orphans` | the databases whose data a group has kept, although the directory lacks them |
//! | [`split`] | the steps of a split |

pub(super) mod forward;
pub mod jobs;
pub(super) mod orphans;
pub mod split;

use std::cell::Cell;
use std::rc::Rc;

use futures::future::LocalBoxFuture;
use nodedb_ddl::change::{DdlContext, Outcome};
use nodedb_ddl::database::remote;
use nodedb_ddl::directory::{self, groups};
use nodedb_ddl::stop::Stop;
use nodedb_transaction::catalog::directory::{GroupId, GroupNode, State};
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::node::groups::messages::Row;
use nodedb_transaction::node::groups::{
    Answer, Health, Message, Sender, no_answer, unknown, versions,
};
use nodedb_transaction::node::principal::Principal;
use nodedb_types::{DatabaseId, Failure, Result, RoleId, SqlState};

use super::{Session, schema};

/// The command in the audit log for changes that concern only the groups.
const TAG: &str = "ALTER CLUSTER";
/// How long the node's own changes wait for a lock. They are repeated, and other groups wait for the node meanwhile.
const LOCK_WAIT: &str = "1s";

/// Runs `task` as one transaction of `role` in the worker's database, whether or not this group serves that.
async fn change_as<T: 'static, F>(
    worker: &Rc<Worker>,
    (role, lock_wait): (RoleId, &str),
    tag: &'static str,
    task: impl FnOnce(DdlContext, Stop) -> F + Clone + 'static,
) -> Result<T>
where
    F: Future<Output = Result<T>> + 'static,
{
    let catalogs = &worker.node.catalogs;
    let role = catalogs
        .shared()
        .role_by_id(role)
        .ok_or_else(dropped_role)?;
    let (home, principal) = (
        worker.with_catalog(catalogs.default_database().clone()),
        Principal::unrestricted(role),
    );
    let settings = [("lock_timeout", lock_wait), ("search_path", "")];
    let origin = Origin::default();
    let mut session = Session::start(&home, origin, &principal, None, settings, Vec::new())?;
    session.set_background();
    let deadline = session.deadline();
    let mut context = session.statement_context([].into(), &deadline);
    context.worker = worker.clone();
    let output = Rc::new(Cell::new(None));
    let result = output.clone();
    let task = move |ddl, stop| async move {
        result.set(Some(task(ddl, stop).await?));
        Ok(Outcome::Done)
    };
    let before = catalogs.shared();
    (session.schema_change(context, tag, schema::boxed(task))).await?;
    // A split closes its databases together with the tenure. This is for a group that learns of one from the directory.
    let (node, after) = (&worker.node, catalogs.shared());
    node.sessions.end_those(|own| {
        let [old, new] = [&before, &after].map(|all| all.directory().placement(own.database));
        let has_left = new.state == State::Orphaned || new.group != node.group();
        old.state.has_jobs() && has_left && own.session != session.activity().session
    });
    worker.node.groups.versions.wake();
    output
        .take()
        .ok_or_else(|| Failure::internal("a change without a result"))
}

/// Runs `task` as one transaction of the node in the worker's database, whether or not this group serves that. `tag` is the
/// command in the audit log. It waits only briefly for locks.
pub async fn change<T: 'static, F>(
    worker: &Rc<Worker>,
    tag: &'static str,
    task: impl FnOnce(DdlContext, Stop) -> F + Clone + 'static,
) -> Result<T>
where
    F: Future<Output = Result<T>> + 'static,
{
    change_as(worker, (RoleId::OWNER, LOCK_WAIT), tag, task).await
}

fn dropped_role() -> Failure {
    Failure::new(SqlState::UndefinedObject, "the session's role was dropped")
}

/// Answers a request of another group or of `ndb cluster`. Returns `None` unless this node leads.
pub fn answer(
    worker: Rc<Worker>,
    sender: Sender,
    message: Message,
) -> LocalBoxFuture<'static, Option<Result<Answer>>> {
    Box::pin(async move {
        let node = &worker.node;
        if !node.cluster().is_some_and(|own| own.is_leading()) {
            return None;
        }
        if let Sender::Node { group, generation } = sender
            && (group, generation) != node.incarnation()
            && !(node.catalogs.shared().directory()).admits(group, generation)
        {
            // A group without a directory cannot tell.
            let can_tell = node.has_directory();
            return Some(
                can_tell
                    .then_some(Answer::NotMember)
                    .ok_or_else(|| no_answer(node.group())),
            );
        }
        Some(dispatch(&worker, sender, message).await)
    })
}

async fn dispatch(worker: &Rc<Worker>, sender: Sender, message: Message) -> Result<Answer> {
    let node = &worker.node;
    match message {
        Message::Addresses(group) => node.groups.note_group_zero(group),
        _ if !node.has_directory() => return Err(no_answer(node.group())),
        Message::Copy => {
            let copy = versions::copy_of(&node.catalogs.shared(), None)?;
            return Ok(Answer::Polled(Vec::new(), Some(Box::new(copy))));
        }
        Message::Dependents { role, database } => {
            let task = move |ddl, mut stop| async move {
                directory::dependents(&ddl, RoleId(role), DatabaseId(database), &mut stop).await
            };
            let lines = change_as(worker, (RoleId::OWNER, "0"), "DROP ROLE", task).await?;
            return Ok(Answer::Lines(lines));
        }
        Message::Create {
            id,
            row,
            template,
            by,
        } => Box::pin(create(worker, (id, &row), template, RoleId(by))).await?,
        Message::Vacate { id, removal, by } => {
            let task = move |ddl, mut stop| async move {
                remote::vacate_here(&ddl, DatabaseId(id), removal, &mut stop).await
            };
            change_as(worker, (RoleId(by), "0"), TAG, task).await?;
        }
        Message::Split(request) => return Box::pin(split::begin(worker, request)).await,
        Message::SplitStatus(id) => return Ok(split::status(node, id)),
        Message::SplitOutcome { id, is_ready } => {
            return Box::pin(split::outcome(worker, id, is_ready)).await;
        }
        Message::Recover(0) if node.group() != 0 => return replace_group_zero(worker).await,
        // The rest is for group 0.
        message if node.group() != 0 && sender == Sender::Command => {
            return node.ask(0, &message).await;
        }
        _ if node.group() != 0 => return Err(no_answer(0)),
        message => return Box::pin(dispatch_in_group_zero(worker, sender, message)).await,
    }
    Ok(Answer::Done)
}

async fn dispatch_in_group_zero(
    worker: &Rc<Worker>,
    sender: Sender,
    message: Message,
) -> Result<Answer> {
    let node = &worker.node;
    match (message, sender) {
        (Message::Poll(nodes, health), Sender::Node { group, generation }) => {
            poll(worker, (group, generation), nodes, health).await
        }
        (Message::Statement(statement), _) => Box::pin(forward::run(worker, *statement)).await,
        (Message::AddGroup { nodes }, _) => {
            let task =
                move |ddl, mut stop| async move { groups::add(&ddl, nodes, &mut stop).await };
            let group = change(worker, TAG, task).await?;
            tracing::info!(group, "a group was added");
            Ok(Answer::Group(group))
        }
        (Message::RemoveGroup(group), _) => {
            let task =
                move |ddl, mut stop| async move { groups::remove(&ddl, group, &mut stop).await };
            change(worker, TAG, task).await?;
            node.groups.versions.forget(group);
            tracing::info!(group, "a group was removed");
            Ok(Answer::Done)
        }
        (Message::RotateKeys, _) => {
            let cluster = node.cluster().ok_or_else(|| unknown(0))?;
            let (_, waiting) = cluster.raft.rotate_keys().await?;
            Ok(Answer::Lines(waiting))
        }
        (
            Message::Join {
                group,
                address,
                is_replica,
            },
            _,
        ) => {
            let task = move |ddl, mut stop| async move {
                groups::join(&ddl, group, (address, is_replica), &mut stop).await
            };
            change(worker, TAG, task).await
        }
        (Message::Recover(group), _) => {
            check_lost(worker, group).await?;
            let task =
                move |ddl, mut stop| async move { groups::replace(&ddl, group, &mut stop).await };
            let found = change(worker, TAG, task).await?;
            node.groups.versions.forget(group);
            tracing::warn!(group, "a recovered node replaces a group");
            Ok(found)
        }
        (Message::Moved { databases, to }, _) => {
            let task = move |ddl, mut stop| async move {
                groups::note_moved(&ddl, &databases, to, &mut stop).await
            };
            change(worker, TAG, task).await.map(|()| Answer::Done)
        }
        (Message::RestoreRoles(ids), _) => {
            let task = move |ddl, mut stop| async move {
                directory::copy::restore_roles(&ddl, &ids, &mut stop).await
            };
            change(worker, "CREATE ROLE", task)
                .await
                .map(|()| Answer::Done)
        }
        (Message::Reserve(by, nodes), _) => split::reserve(worker, by, nodes).await,
        (Message::Unreserve(by), _) => split::unreserve(worker, by).await,
        _ => Err(Failure::internal("group 0 has got an unexpected request")),
    }
}

async fn poll(
    worker: &Rc<Worker>,
    (group, generation): (GroupId, u32),
    nodes: Vec<GroupNode>,
    health: Health,
) -> Result<Answer> {
    let (node, has) = (&worker.node, health.version);
    let known = node
        .catalogs
        .shared()
        .directory()
        .groups
        .get(&group)
        .cloned();
    let known = known.ok_or_else(|| unknown(group))?;
    if !known.is_started || known.nodes != nodes {
        let task = move |ddl, mut stop| async move {
            groups::note_nodes(&ddl, (group, generation), nodes, &mut stop).await
        };
        // Changes must wait for a group before it gets its first copy. New addresses can wait for the next poll.
        let noted = change(worker, TAG, task).await;
        noted.or_else(|failure| known.is_started.then_some(()).ok_or(failure))?;
    }
    node.groups.versions.note_report(Health { group, ..health });
    let copy = versions::next_copy(worker, group, has).await?;
    Ok(Answer::Polled(node.group_health(), copy.map(Box::new)))
}

async fn create(
    worker: &Rc<Worker>,
    (id, row): (u32, &Row),
    template: Option<u32>,
    by: RoleId,
) -> Result<()> {
    let (catalogs, new) = (&worker.node.catalogs, row.database(id)?);
    // The statement was repeated in group 0.
    if catalogs.get(new.id).is_some() {
        return Ok(());
    }
    let worker = worker.with_catalog(catalogs.unlisted(new.id));
    let task = move |ddl, mut stop| async move {
        remote::create_here(&ddl, new, template.map(DatabaseId), &mut stop).await
    };
    change_as(&worker, (by, "0"), "CREATE DATABASE", task).await?;
    super::database::load_consumers(&worker).await
}

/// Fails with 55000 if a group serves. A mistyped number must not replace a group that works.
async fn check_lost(worker: &Worker, group: GroupId) -> Result<()> {
    let route = worker.node.route(group)?;
    match worker.node.ask_at(route, &Message::Copy).await {
        Ok(_) => Err(Failure::new(
            SqlState::ObjectNotInPrerequisiteState,
            format!("group {group} has a leader, so it cannot be replaced"),
        )),
        Err(_) => Ok(()),
    }
}

/// Lets a recovered node be group 0. It asks the other groups for the directory before it serves.
async fn replace_group_zero(worker: &Worker) -> Result<Answer> {
    check_lost(worker, 0).await?;
    let (node, catalog) = (&worker.node, worker.node.catalogs.shared());
    let others = versions::started(&catalog).into_iter();
    let nodes = others.flat_map(|group| node.nodes_of(group));
    Ok(Answer::Found {
        generation: node.route(0)?.generation + 1,
        seeds: nodes.map(|own| own.peer).collect(),
    })
}
