//! `DELETE /v1/queries/{id}` cancels the request that its client has named with the header `Query-Id`.
//!
//! Each role and each end user has its own names. Unlike closing the connection, this leaves the client with a reply that says whether the
//! request has taken effect.

use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::Extension;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use futures::task::AtomicWaker;
use nodedb_transaction::node::cancel::Cancel;
use nodedb_transaction::node::principal::{Principal, PrincipalId};
use nodedb_types::{Failure, Result, SqlState};

use super::routes::Segment;
use super::{Server, problem};

pub(super) const HEADER: &str = "query-id";
const NAME_BYTES_MAX: usize = 128;

type Key = (PrincipalId, String);

/// The registry of running HTTP requests that have a `Query-Id`, by which they can be cancelled. Its size is bounded,
/// because each request occupies a connection.
#[derive(Default)]
pub(super) struct Queries(Mutex<HashMap<Key, Arc<Wish>>>);

#[derive(Default)]
struct Wish {
    is_cancelled: AtomicBool,
    waker: AtomicWaker,
}

/// A guard that keeps a request registered under its optional `Query-Id` header, so that it can be cancelled.
/// Dropping the guard frees the id.
#[derive(Default)]
pub struct Named(Option<(Arc<Queries>, Key, Arc<Wish>)>);

impl std::fmt::Debug for Named {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.as_ref().map(|(_, key, _)| key).fmt(f)
    }
}

impl Drop for Named {
    fn drop(&mut self) {
        self.release();
    }
}

impl Queries {
    fn lock(&self) -> MutexGuard<'_, HashMap<Key, Arc<Wish>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a request under its `Query-Id` header, if it has one. Fails with 22023 for a malformed id, and with 42710
    /// for one that is in use.
    pub(super) fn enter(
        self: &Arc<Self>,
        owner: PrincipalId,
        headers: &HeaderMap,
    ) -> Result<Named> {
        let Some(name) = headers.get(HEADER) else {
            return Ok(Named(None));
        };
        let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"._-".contains(byte);
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.as_bytes().iter().all(is_plain) {
            let message = format!(
                "Query-Id must be 1 to {NAME_BYTES_MAX} letters, digits, dots, dashes or underscores"
            );
            return Err(Failure::new(SqlState::InvalidParameterValue, message));
        }
        let key = (owner, String::from_utf8_lossy(name.as_bytes()).into_owned());
        let mut all = self.lock();
        if all.contains_key(&key) {
            let message = format!("a request with the Query-Id \"{}\" is running", key.1);
            return Err(Failure::new(SqlState::DuplicateObject, message));
        }
        let wish = all.entry(key.clone()).or_default().clone();
        Ok(Named(Some((self.clone(), key, wish))))
    }
}

impl Named {
    /// Frees the id. That must precede the end of the reply, after which the client may use the id again.
    pub(super) fn release(&self) {
        let Some((all, key, wish)) = &self.0 else {
            return;
        };
        let mut all = all.lock();
        if all.get(key).is_some_and(|known| Arc::ptr_eq(known, wish)) {
            all.remove(key);
        }
    }

    /// Fails with 57014 if the request is cancelled.
    pub(super) fn check(&self) -> Result<()> {
        match &self.0 {
            Some((.., wish)) if wish.is_cancelled.load(Ordering::SeqCst) => Err(Failure::new(
                SqlState::QueryCanceled,
                "canceling statement due to user request",
            )),
            _ => Ok(()),
        }
    }

    /// Runs `work`, and sets the session's cancel flag if the HTTP request is cancelled. The flag is set again each time
    /// `work` waits, because every new statement clears it.
    pub(super) async fn watch<T>(&self, session: &Cancel, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|cx| {
            let polled = work.as_mut().poll(cx);
            if let Some((.., wish)) = self.0.as_ref().filter(|_| polled.is_pending()) {
                wish.waker.register(cx.waker());
                if self.check().is_err() && !session.is_raised() {
                    session.raise();
                }
            }
            polled
        })
        .await
    }
}

pub(super) async fn delete(
    State(server): State<Server>,
    Extension(principal): Extension<Principal>,
    Segment(name): Segment,
) -> Response {
    let Some(wish) = server.queries.lock().get(&(principal.id(), name)).cloned() else {
        let failure = Failure::new(
            SqlState::UndefinedObject,
            "no request with this Query-Id is running",
        );
        return problem(StatusCode::NOT_FOUND, &failure);
    };
    wish.is_cancelled.store(true, Ordering::SeqCst);
    wish.waker.wake();
    StatusCode::NO_CONTENT.into_response()
}
