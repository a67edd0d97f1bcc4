//! A read of a change stream that continues with later commits.
//!
//! One table is followed directly ([`Follower`]). Several tables are read up to the present and merged, again whenever one
//! of them has news. A snapshot is such a read too.

use std::rc::Rc;

use futures::future::{Either, LocalBoxFuture, select};
use nodedb_control::session::Session;
use nodedb_control::session::budget::{self, StatementSlot};
use nodedb_types::role_budget::Limit;
use nodedb_types::{CommitTs, Result};

use super::changes::{self, Change, Changes};
use super::reader::{Follower, Found};

enum State {
    Reading(Changes),
    /// All commits before this one are sent.
    Waiting(CommitTs),
    Following(Box<Follower>),
}

pub struct Subscription {
    session: Rc<Session>,
    name: String,
    /// The tables as the role saw them at the beginning.
    opened: Vec<Found>,
    state: State,
    /// While a snapshot is read, which counts as a statement and a transaction: its slot, and when it began, nanoseconds.
    snapshot: Option<(StatementSlot, u64)>,
}

impl Subscription {
    pub fn open(
        session: Session,
        name: &str,
        since: Option<CommitTs>,
    ) -> LocalBoxFuture<'_, Result<Subscription>> {
        Box::pin(async move {
            let session = Rc::new(session);
            let opened = Found::all(&session, &session.worker().catalog.load(), name)?;
            let has_snapshot =
                since.is_none() && opened.iter().any(|own| own.stream.options.has_snapshot);
            let snapshot = if has_snapshot {
                budget::take_slot(&session)?.zip(Some(session.worker().runtime.now_ns()))
            } else {
                None
            };
            if snapshot.is_some() {
                // A client that stops reading never gets to the check in `next`. This has it terminated.
                let now_us = session.worker().node.clock.time().unix_us();
                session.activity().note_transaction(Some(now_us), false);
            }
            let state = match &opened[..] {
                [_] if !has_snapshot => State::Following(Box::new(
                    Follower::open(session.clone(), name, since).await?,
                )),
                _ => State::Reading(Changes::open(&session, name, since, None).await?),
            };
            Ok(Subscription {
                session,
                name: name.to_owned(),
                opened,
                state,
                snapshot,
            })
        })
    }

    /// Waits for the next events. Returns an empty list when `timeout` completes or the catalog changes. Fails if the
    /// stream is dropped, the session is terminated, or the role's access to the stream has changed.
    pub async fn next(&mut self, timeout: impl Future<Output = ()>) -> Result<Vec<Change>> {
        let (session, name) = (&self.session, &self.name);
        if let Some((_, from_ns)) = &self.snapshot
            && let Some(ms) = budget::limit(session, Limit::TransactionTimeout)
            && (session.worker().runtime.now_ns() - from_ns) / 1_000_000 > ms
        {
            return Err(Limit::TransactionTimeout.exceeded(ms));
        }
        let mut events = Vec::new();
        match &mut self.state {
            State::Following(follower) => return follower.next(timeout).await,
            State::Reading(changes) => match changes.next().await {
                Some(piece) => {
                    events = piece?;
                    if !events.is_empty() {
                        (changes.functions).check(&session.worker().catalog.load(), name)?;
                    }
                }
                None => {
                    self.snapshot = None;
                    session.activity().note_transaction(None, false);
                    let since = CommitTs(changes.until.0 + 1);
                    self.state = match changes.tables.len() {
                        1 => State::Following(Box::new(
                            Follower::open(session.clone(), name, Some(since)).await?,
                        )),
                        _ => State::Waiting(since),
                    };
                }
            },
            State::Waiting(since) => {
                let since = *since;
                let (timeout, terminated) = (
                    std::pin::pin!(timeout),
                    std::pin::pin!(session.cancel().terminated()),
                );
                let news = select(changes::news(session, name, since)?, timeout);
                if let Either::Left(_) = select(terminated, news).await {
                    return Err(session.cancel().termination());
                }
                self.state = State::Reading(Changes::open(session, name, Some(since), None).await?);
            }
        }
        let catalog = session.worker().catalog.load();
        self.opened
            .iter()
            .try_for_each(|found| found.again(session, &catalog).map(drop))?;
        Ok(events)
    }
}
