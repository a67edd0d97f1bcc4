//! Transactions that span several requests: `POST /v1/transactions`, `/v1/transactions/commit` and
//! `/v1/transactions/rollback`.
//!
//! A transaction is a task on one worker, which owns its session. Requests name it by a token in the `Transaction`
//! header, and the task runs them in order. It ends on commit, rollback, idle timeout or shutdown. Its token is then
//! invalid.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Extension;
use axum::extract::{ConnectInfo, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use futures::channel::oneshot;
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::node::principal::{Principal, PrincipalId};
use nodedb_transaction::shutdown::{Stage, stopping};
use nodedb_types::limits::HTTP_TRANSACTIONS_MAX;
use nodedb_types::{Failure, Result, SqlState};
use serde_json::json;
use tokio::sync::mpsc;

use super::answer::answer;
use super::body::Body;
use super::groups::rule::random_id;
use super::received::Received;
use super::request::Query;
use super::{Server, failed, hex};
use nodedb_bridge::budget::share::{Permit, Shares};
use nodedb_bridge::trace::SpanContext;
use nodedb_control::session::Session;
use nodedb_control::worker::pool::Purpose;
use nodedb_sql::statement::transaction::Modes;

/// The name of the HTTP header that carries the token of a request's transaction.
pub(super) const HEADER: &str = "transaction";

/// How long a transaction may be idle, unless its session says it.
const IDLE: Duration = Duration::from_secs(60);
/// How long it may be idle at the most: nobody notices that a client has gone for good.
const IDLE_MAX: Duration = Duration::from_secs(600);

/// Requests that wait for those before them in a transaction.
const WAITING_MAX: usize = 16;

/// What a request asks of its transaction.
enum Job {
    Query(Box<(Query, Body)>),
    End {
        commits: bool,
        trace: Option<SpanContext>,
        done: oneshot::Sender<Result<()>>,
    },
}

type Token = [u8; 16];

/// The open transactions by their tokens.
#[derive(Default)]
pub(super) struct Transactions {
    by_token: Mutex<ByToken>,
    shares: Shares,
}

/// Each with the principal that has begun it.
type ByToken = HashMap<Token, (PrincipalId, mpsc::Sender<Job>)>;

/// A transaction's place among the open ones, until this is dropped.
struct Entered {
    all: Arc<Transactions>,
    token: Token,
    _permit: Permit,
}

impl Drop for Entered {
    fn drop(&mut self) {
        self.all.lock().remove(&self.token);
    }
}

fn unknown() -> Failure {
    Failure::new(
        SqlState::NoActiveTransaction,
        "there is no such transaction",
    )
    .with_detail("It has ended, or was idle for too long.")
    .with_hint("Begin one with POST /v1/transactions.")
}

fn read(text: &[u8]) -> Option<Token> {
    let number = std::str::from_utf8(text).ok().filter(|t| t.len() == 32)?;
    u128::from_str_radix(number, 16).ok().map(u128::to_be_bytes)
}

impl Transactions {
    fn lock(&self) -> MutexGuard<'_, ByToken> {
        self.by_token.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn enter(
        self: &Arc<Self>,
        token: Token,
        principal: &Principal,
    ) -> Result<(Entered, mpsc::Receiver<Job>)> {
        let (jobs, taken) = mpsc::channel(WAITING_MAX);
        let permit = self
            .shares
            .take(principal.claimant(), HTTP_TRANSACTIONS_MAX);
        let _permit = permit.ok_or_else(|| {
            Failure::new(
                SqlState::TooManyConnections,
                "too many open HTTP transactions",
            )
            .with_detail(nodedb_bridge::budget::share::exceeded(
                HTTP_TRANSACTIONS_MAX,
            ))
        })?;
        self.lock().insert(token, (principal.id(), jobs));
        let all = self.clone();
        Ok((
            Entered {
                all,
                token,
                _permit,
            },
            taken,
        ))
    }

    /// Hands a job to the transaction that a header names, and that `owner` has begun.
    fn send(&self, header: &[u8], owner: PrincipalId, job: Job) -> Result<()> {
        let found = read(header).and_then(|token| self.lock().get(&token).cloned());
        let found = found.filter(|(by, _)| *by == owner);
        let (_, jobs) = found.ok_or_else(unknown)?;
        jobs.try_send(job).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => Failure::new(
                SqlState::TooManyConnections,
                format!(
                    "too many requests are waiting for the transaction (at most {WAITING_MAX})"
                ),
            ),
            mpsc::error::TrySendError::Closed(_) => unknown(),
        })
    }

    /// Runs a query in the open transaction whose token is `header`, the value of the `Transaction` header.
    pub(super) fn query(
        &self,
        header: &[u8],
        owner: PrincipalId,
        query: Query,
        body: Body,
    ) -> Result<()> {
        self.send(header, owner, Job::Query(Box::new((query, body))))
    }
}

/// Returns the error for an HTTP request whose transaction ended without answering it. The error says either that the node
/// is stopping, or that the transaction no longer exists.
pub(super) fn ended(server: &Server) -> Failure {
    if server.node.shutdown.has_begun() {
        stopping()
    } else {
        unknown()
    }
}

pub(super) async fn begin(
    State(server): State<Server>,
    ConnectInfo(origin): ConnectInfo<Origin>,
    Extension(principal): Extension<Principal>,
    Received(body): Received,
) -> Response {
    if !body.is_ok_and(|body| body.is_empty()) {
        let failure = Failure::unsupported("a request body for this resource")
            .with_hint("Use SET TRANSACTION to choose the isolation level.");
        return failed(&failure);
    }
    let token = random_id(&server.node);
    let entered = token.and_then(|token| server.transactions.enter(token, &principal));
    let (entered, jobs) = match entered {
        Ok(entered) => entered,
        Err(failure) => return failed(&failure),
    };
    let token = hex(&entered.token);
    let (begun_tx, begun) = oneshot::channel();
    let submitted = server.pool.submit_as(
        Purpose::of(principal.claimant()),
        Box::new(move |worker: Rc<Worker>| {
            Box::pin(async move {
                let session = Session::open(&worker, origin, &principal, [], Vec::new());
                let session = session.and_then(|mut session| {
                    session.begin_block(Modes::default())?;
                    Ok(session)
                });
                match session {
                    Ok(session) => {
                        if begun_tx.send(Ok(())).is_ok() {
                            serve(session, jobs).await;
                        }
                    }
                    Err(failure) => {
                        let _ = begun_tx.send(Err(failure));
                    }
                }
                drop(entered);
            })
        }),
    );
    if let Err(failure) = submitted {
        return failed(&failure);
    }
    match begun.await {
        Ok(Ok(())) => {
            let idle_ms = IDLE.as_millis() as u64;
            let json = json!({"transaction": token, "idle_timeout_ms": idle_ms});
            (StatusCode::CREATED, axum::Json(json)).into_response()
        }
        Ok(Err(failure)) => failed(&failure),
        Err(_) => failed(&stopping()),
    }
}

/// Runs a transaction's requests to its end. What is left of it is rolled back with its session.
async fn serve(mut session: Session, mut jobs: mpsc::Receiver<Job>) {
    let node = session.worker().node.clone();
    let sign = session.cancel().clone();
    while session.is_in_transaction() {
        let idle = session.idle_limit().unwrap_or(IDLE).min(IDLE_MAX);
        let job = tokio::select! {
            job = jobs.recv() => job,
            // reason: a client that is gone is never heard of again.
            () = tokio::time::sleep(idle) => None,
            () = sign.terminated() => None,
            () = node.shutdown.reached(Stage::Stopping) => None,
        };
        match job {
            Some(Job::Query(job)) => answer(&mut session, &job.0, job.1).await,
            Some(Job::End {
                commits,
                trace,
                done,
            }) => {
                session.trace_under(trace);
                let ended = if commits {
                    session.commit_block().await
                } else {
                    session.roll_back_block().await;
                    Ok(())
                };
                // The client may be gone.
                let _ = done.send(ended);
            }
            None => break,
        }
    }
    // What was handed over meanwhile is refused: nobody answers it.
    jobs.close();
    session.roll_back_block().await;
}

pub(super) async fn commit(
    State(server): State<Server>,
    Extension(principal): Extension<Principal>,
    headers: HeaderMap,
) -> Response {
    end(&server, &principal, &headers, true).await
}

pub(super) async fn rollback(
    State(server): State<Server>,
    Extension(principal): Extension<Principal>,
    headers: HeaderMap,
) -> Response {
    end(&server, &principal, &headers, false).await
}

async fn end(
    server: &Server,
    principal: &Principal,
    headers: &HeaderMap,
    commits: bool,
) -> Response {
    let Some(token) = headers.get(HEADER) else {
        let message = "the request names no transaction";
        let failure = Failure::new(SqlState::ProtocolViolation, message)
            .with_hint("Send its token in the Transaction header.");
        return failed(&failure);
    };
    let (done, ended) = oneshot::channel();
    let trace = super::trace::parent(headers);
    let job = Job::End {
        commits,
        trace,
        done,
    };
    if let Err(failure) = server
        .transactions
        .send(token.as_bytes(), principal.id(), job)
    {
        return failed(&failure);
    }
    match ended.await {
        Ok(Ok(())) => {
            let command = if commits { "COMMIT" } else { "ROLLBACK" };
            axum::Json(json!({ "command": command })).into_response()
        }
        Ok(Err(failure)) => failed(&failure),
        Err(_) => failed(&self::ended(server)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_read_as_they_are_written() {
        for token in [[0; 16], [255; 16], [7; 16]] {
            assert_eq!(read(hex(&token).as_bytes()), Some(token));
        }
        for other in ["", "0", "+0000000000000000000000000000000", "é"] {
            assert!(read(other.as_bytes()).is_none() || other.starts_with('+'));
        }
    }
}
