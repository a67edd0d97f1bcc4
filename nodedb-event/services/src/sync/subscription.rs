//! The job that keeps a task running for each enabled subscription, and that task.
//!
//! A task always has one pull open, and pushes whenever a local transaction has written its tables. After a failure it
//! pauses, and starts over from what is stored.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{LocalBoxFuture, select, select_all};
use nodedb_bridge::outbound::{Client, Request, undelivered};
use nodedb_bridge::runtime::until;
use nodedb_sync::{Difference, PullReply, PullRequest, PushReply, PushRequest, to_json};
use nodedb_transaction::background::{BackgroundJob, JobContext};
use nodedb_transaction::catalog::sync::Endpoint;
use nodedb_transaction::node::sync::Status;
use nodedb_transaction::node::{Node, Worker};
use nodedb_transaction::persist::sync::now_us;
use nodedb_transaction::shutdown::Stage;
use nodedb_types::limits::SYNC_REPLY_BYTES_MAX;
use nodedb_types::{Collection, CollectionId, Failure, Result, SqlState, untrusted_json};
use serde::de::DeserializeOwned;

use super::local::{Local, tables_of};

pub(super) const SECOND_NS: u64 = 1_000_000_000;
pub(super) const PULL_WAIT_MS: u32 = 25_000;
/// After this time without an answer the connection counts as lost.
const REQUEST_NS_MAX: u64 = 300 * SECOND_NS;
/// More time for each unsent change: the last push of a transaction applies all of it.
const CHANGE_NS_MAX: u64 = SECOND_NS / 20;
/// The limit for a pull with a position, which has little to do but wait.
const POLL_NS_MAX: u64 = 60 * SECOND_NS;
/// The pause after a failure doubles between these.
pub(super) const PAUSE_NS: [u64; 2] = [SECOND_NS / 10, 5 * SECOND_NS];

pub struct Subscriptions;

/// Marks a subscription's task as running for as long as it lives, also when it panics.
struct Running(Arc<Node>, CollectionId);

impl Running {
    fn update(&self, change: impl FnOnce(&mut Status)) {
        change(self.0.sync.subscriptions().entry(self.1).or_default());
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.update(|status| status.is_running = false);
    }
}

impl BackgroundJob for Subscriptions {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (node, mut known) = (&context.worker.node, Vec::new());
            for published in node.open_catalogs() {
                for (_, own) in published.load().all_subscribed() {
                    known.push(own.id);
                    let was_running = || {
                        std::mem::replace(
                            &mut node
                                .sync
                                .subscriptions()
                                .entry(own.id)
                                .or_default()
                                .is_running,
                            true,
                        )
                    };
                    if own.is_enabled && !was_running() {
                        let running = Running(node.clone(), own.id);
                        context.with_catalog(published.clone()).spawn(
                            move |context| async move {
                                select(
                                    pin!(running.0.shutdown.reached(Stage::Stopping)),
                                    pin!(run(&context, &running)),
                                )
                                .await;
                            },
                        )?;
                    }
                }
            }
            node.sync
                .subscriptions()
                .retain(|id, status| status.is_running || known.contains(id));
            Ok(())
        })
    }
}

pub(super) fn shown(failure: &Failure) -> String {
    format!("{} ({})", failure.message(), failure.sqlstate())
}

async fn run(context: &JobContext, running: &Running) {
    let (worker, mut pause_ns) = (&context.worker, PAUSE_NS[0]);
    while !context.must_stop() {
        let tables = tables_of(worker, running.1);
        let Some(own) = tables
            .first()
            .and_then(|table| table.properties.subscribed.clone())
            .filter(|own| own.is_enabled)
        else {
            return;
        };
        let followed = async {
            follow(
                context,
                running,
                Rc::new(Endpoint::parse(&own.connection)?),
                tables.clone(),
            )
            .await
        };
        let Err(failure) = Box::pin(followed).await else {
            continue;
        };
        if tables_of(worker, running.1) != tables {
            continue;
        }
        let text = shown(&failure);
        running.update(|status| {
            if status.last_error.is_none() {
                pause_ns = PAUSE_NS[0];
                tracing::warn!(subscription = %own.name, error = %text, "a subscription has failed and is retried");
            }
            status.last_error = Some(text);
        });
        until(
            &*worker.runtime,
            Some(worker.runtime.now_ns() + pause_ns),
            worker.catalog.changed(),
        )
        .await;
        pause_ns = PAUSE_NS[1].min(2 * pause_ns);
    }
}

/// One connection to the server.
pub(super) struct Connection {
    worker: Rc<Worker>,
    endpoint: Rc<Endpoint>,
    client: Box<dyn Client>,
}

impl Connection {
    pub fn new(worker: &Rc<Worker>, endpoint: &Rc<Endpoint>) -> Result<Connection> {
        let client = worker
            .node
            .sessions
            .consumers
            .outbound()?
            .trusting_client(&endpoint.origin)?;
        Ok(Connection {
            worker: worker.clone(),
            endpoint: endpoint.clone(),
            client,
        })
    }

    async fn post<T: DeserializeOwned>(
        &mut self,
        route: &str,
        body: &str,
        timeout_ns: u64,
    ) -> Result<T> {
        let runtime = self.worker.runtime.clone();
        let end_ns = runtime.now_ns() + timeout_ns;
        let answer = until(
            &*runtime,
            Some(end_ns),
            self.send(route, body, SYNC_REPLY_BYTES_MAX),
        )
        .await;
        let answer = answer.ok_or_else(|| undelivered("the server has not answered in time"))??;
        let malformed = |_| {
            Failure::new(
                SqlState::ProtocolViolation,
                "the server's answer is malformed",
            )
        };
        untrusted_json::check_names(&answer).map_err(malformed)?;
        serde_json::from_slice(&answer).map_err(malformed)
    }

    /// Posts to a route below `/v1/sync`, and returns the body of the answer. There is no timeout.
    pub async fn send(&mut self, route: &str, body: &str, bytes_max: usize) -> Result<Vec<u8>> {
        let headers = [
            ("authorization", &self.endpoint.authorization),
            ("database", &self.endpoint.database),
        ];
        let request = Request {
            url: &format!("{}/v1/sync/{route}", self.endpoint.origin),
            headers: &Vec::from_iter(
                headers
                    .into_iter()
                    .filter_map(|(name, value)| Some((name, value.clone()?))),
            ),
            body: Some(body),
            answer_bytes_max: Some(bytes_max),
        };
        let answer = self.client.send(&request).await?;
        if answer.status == 200 {
            return Ok(answer.body);
        }
        let problem = untrusted_json::parse(&answer.body).unwrap_or_default();
        Err(
            match (problem["code"].as_str(), problem["message"].as_str()) {
                (Some(code), Some(message)) => {
                    Failure::received(code, format!("the server returned an error: {message}"))
                }
                _ => undelivered(format!(
                    "the server has answered with status {}",
                    answer.status
                )),
            },
        )
    }

    /// It owns the connection, so that pushes can go on while it waits.
    fn pull(
        mut self,
        local: &mut Local,
    ) -> LocalBoxFuture<'static, (Connection, Result<PullReply>)> {
        let request = PullRequest {
            text: true,
            ..local
                .replica
                .pull_request(PULL_WAIT_MS, now_us(&self.worker))
        };
        let timeout_ns = if request.position.is_some() {
            POLL_NS_MAX
        } else {
            REQUEST_NS_MAX
        };
        Box::pin(async move {
            let reply = self.post("pull", &to_json(&request), timeout_ns).await;
            (self, reply)
        })
    }

    /// Asks for the columns and the counters of the tables, with a pull of no rows.
    async fn describe(&mut self, local: &mut Local) -> Result<()> {
        let mut request = local.replica.pull_request(0, now_us(&self.worker));
        for table in &mut request.tables {
            (table.condition, table.digests) = (Some("false".to_owned()), Vec::new());
        }
        let reply: PullReply = self.post("pull", &to_json(&request), POLL_NS_MAX).await?;
        if reply.position.is_none() {
            return Err(undelivered("the server's schema is changing"));
        }
        local.set_schemas(reply.tables).await?;
        // A restored node has the replica id of its original.
        if local.replica.unsent() > 0 || local.has_outbox().await? {
            local
                .change_rows(|replica| replica.refuse_overtaken(reply.applied))
                .await?;
        }
        Ok(())
    }

    /// Sends all that is pending or in the outbox now. Returns the failure of a request, which has changed nothing.
    async fn push(&mut self, local: &mut Local) -> Result<Option<Failure>> {
        if local.has_outbox().await? {
            local.change_rows(|_| ()).await?;
        }
        let timeout_ns = REQUEST_NS_MAX + local.replica.unsent() as u64 * CHANGE_NS_MAX;
        while let Some(request) = local.replica.push_request() {
            let request = PushRequest {
                text: true,
                ..request
            };
            let reply: PushReply = match self.post("push", &to_json(&request), timeout_ns).await {
                Ok(reply) => reply,
                Err(failure) => return Ok(Some(failure)),
            };
            if request
                .changes
                .iter()
                .any(|change| change.number > reply.held.unwrap_or(0).max(reply.applied))
            {
                return Err(Failure::new(
                    SqlState::ProtocolViolation,
                    "the server has skipped a change",
                ));
            }
            let now_us = now_us(&self.worker);
            if reply.refused.is_empty() {
                local
                    .change(|replica| replica.pushed(reply, now_us))
                    .await?
            } else {
                local
                    .change_rows(|replica| replica.pushed(reply, now_us))
                    .await?
            }
        }
        Ok(None)
    }
}

/// Syncs until the definition of a table changes, or the job stops.
async fn follow(
    context: &JobContext,
    running: &Running,
    endpoint: Rc<Endpoint>,
    tables: Vec<Arc<Collection>>,
) -> Result<()> {
    let worker = &context.worker;
    let mut wakeups = Vec::from_iter(
        tables
            .iter()
            .map(|table| worker.node.sync.writes.wakeups.subscribe(table.id)),
    );
    let mut local = Local::load(worker, running.1, tables).await?;
    let mut pushes = Connection::new(worker, &endpoint)?;
    // Before the outbox is read: a write of a counter becomes a difference then.
    pushes.describe(&mut local).await?;
    let mut pull = Connection::new(worker, &endpoint)?.pull(&mut local);
    loop {
        let catalog_changed = worker.catalog.changed();
        if context.must_stop() || !local.is_current() {
            return Ok(());
        }
        // Pulls go on while pushes fail.
        let unsent = pushes.push(&mut local).await?;
        if let Some(failure) = &unsent {
            running.update(|status| status.last_error = Some(shown(failure)));
        }
        let retry = worker
            .runtime
            .sleep_until(worker.runtime.now_ns() + SECOND_NS);
        let written = select_all(wakeups.iter_mut().map(|one| one.changed().boxed_local()));
        let (connection, reply) = tokio::select! {
            biased;
            done = &mut pull => done,
            _ = written => continue,
            () = catalog_changed => continue,
            () = retry, if unsent.is_some() => continue,
        };
        let (reply, now_us) = (reply?, now_us(worker));
        let is_synced = if local.is_settled() && reply.tables.iter().all(Difference::is_empty) {
            local
                .change(|replica| replica.pulled(reply, now_us))
                .await?
        } else {
            local
                .change_rows(|replica| replica.pulled(reply, now_us))
                .await?
        };
        if is_synced {
            local.fill_new_columns().await?;
            running.update(|status| {
                (status.synced_us, status.last_error) = (
                    Some(now_us as i64),
                    unsent.as_ref().or(local.problem.as_ref()).map(shown),
                )
            });
        }
        pull = connection.pull(&mut local);
    }
}
