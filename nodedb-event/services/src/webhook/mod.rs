//! Webhooks as consumers: reads the events of a stream or a topic with the owner's rights ([`outgoing`]).
//!
//! [`nodedb_event::webhook`] signs and delivers them.

pub(crate) mod listing;
pub(crate) mod outgoing;

use std::sync::Arc;
use std::time::Duration;

use nodedb_bridge::outbound::undelivered;
use nodedb_control::session::Session;
use nodedb_event::retry::OnFailure;
use nodedb_event::webhook::{Delivery, Sender};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::consumer::Position;
use nodedb_transaction::catalog::webhook::Webhook;
use nodedb_types::{CollectionId, Failure, Result};

use self::outgoing::{Outgoing, Reader};
use crate::consumer::dead_letters::Letter;
use crate::consumer::{Applied, Handler, dropped};

/// How often an event is sent by itself if the receiver refuses its content.
const REFUSED_ATTEMPTS: u32 = 3;

/// The consumer that delivers one webhook's events. It hands them to a [`Sender`], which makes the HTTP requests.
pub struct Forwarder {
    id: CollectionId,
    sender: Sender,
    /// Of the definition that the last request has used.
    attempts_max: u32,
}

pub fn definition(catalog: &Snapshot, id: CollectionId) -> Result<Arc<Webhook>> {
    catalog
        .all_webhooks()
        .find(|webhook| webhook.id == id)
        .cloned()
        .ok_or_else(|| dropped(id))
}

impl Forwarder {
    pub fn new(id: CollectionId) -> Forwarder {
        Forwarder {
            id,
            sender: Sender::default(),
            attempts_max: u32::MAX,
        }
    }

    /// `events`: JSON objects.
    async fn send(&mut self, session: &Session, events: &[&str]) -> Result<()> {
        let (worker, node) = (session.worker(), &session.worker().node);
        let webhook = definition(&worker.catalog.load(), self.id)?;
        if !webhook.is_complete() {
            // No event becomes a dead letter meanwhile.
            self.attempts_max = u32::MAX;
            return Err(undelivered("the webhook lacks its URL or its secret")
                .with_hint("Set them with ALTER WEBHOOK."));
        }
        self.attempts_max = webhook.options.max_attempts;
        let delivery = Delivery {
            webhook: self.id,
            url: &webhook.url.0,
            secret: &webhook.secret.0,
            timeout_ms: webhook.options.timeout_ms,
            events,
            trace: session.current_span(),
        };
        let (outbound, time) = (node.sessions.consumers.outbound()?, node.clock.time());
        self.sender
            .send(&delivery, outbound, &*worker.runtime, &**time)
            .await
    }
}

impl Handler for Forwarder {
    type Source = Reader;

    const ON_FAILURE: OnFailure = OnFailure::IsolateEvent;

    fn source(&self, from: Position) -> Reader {
        Reader::new(from)
    }

    async fn apply(&mut self, session: &mut Session, events: &[Outgoing]) -> Result<Applied> {
        let all: Vec<_> = events.iter().map(|event| &*event.json).collect();
        self.send(session, &all).await?;
        Ok(Applied::Events(events.len()))
    }

    fn attempts_max(&self, _failure: &Failure) -> u32 {
        if self.sender.has_refused_content() {
            self.attempts_max.min(REFUSED_ATTEMPTS)
        } else {
            self.attempts_max
        }
    }

    fn is_helped_by_halving(&self, _failure: &Failure) -> bool {
        self.sender.has_refused_content()
    }

    fn retry_after(&mut self) -> Duration {
        self.sender.take_retry_after()
    }

    fn dead_letter(&self, event: &Outgoing) -> Result<Letter> {
        Ok(Letter::new(
            event.commit_ts,
            event.json.clone(),
            str::to_owned,
        ))
    }

    async fn retry(&mut self, session: &mut Session, payload: &str) -> Result<()> {
        self.send(session, &[payload]).await
    }
}
