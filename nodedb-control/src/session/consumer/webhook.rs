//! Webhooks: sends batches of events as JSON arrays, signed as <https://www.standardwebhooks.com> describes.
//!
//! The position moves after the receiver has answered with 2xx, so delivery is at least once. There is one request at a
//! time, so events arrive in their order.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use nodedb_expr::catalog::ResultColumn;
use nodedb_types::limits::WEBHOOK_RETRY_AFTER_SECONDS_MAX;
use nodedb_types::{CollectionId, DataType, Failure, RelationName, Result, SqlState, Value};
use ring::{digest, hmac};

use super::outgoing::{Outgoing, Reader};
use super::{Applied, DeadLetter, Handler, OnFailure, dropped};
use crate::catalog::Snapshot;
use crate::catalog::consumer::Position;
use crate::catalog::group::Source;
use crate::catalog::webhook::{Options, Secret, Webhook};
use crate::node::outbound::{Client, Request, undelivered};
use crate::runtime;
use crate::session::{Session, utility};

pub struct Sender {
    id: CollectionId,
    client: Option<Box<dyn Client>>,
    /// Of the definition that the last request has used.
    attempts_max: u32,
    retry_after: Duration,
}

pub fn definition(catalog: &Snapshot, id: CollectionId) -> Result<Arc<Webhook>> {
    catalog
        .all_webhooks()
        .find(|webhook| webhook.id == id)
        .cloned()
        .ok_or_else(|| dropped(id))
}

pub fn columns(with_secrets: bool) -> Arc<[ResultColumn]> {
    let texts =
        ["name", "kind", "schema_name", "source", "url", "owner"].map(|name| (name, utility::TEXT));
    let options = Options::default()
        .list()
        .map(|(name, _)| (name, DataType::Int8));
    let secret = with_secrets.then_some(("secret", utility::TEXT));
    utility::columns(
        &texts
            .into_iter()
            .chain(options)
            .chain(secret)
            .collect::<Vec<_>>(),
    )
}

/// Returns the rows of `SHOW WEBHOOKS`, one for each webhook that the role owns.
pub fn list(session: &Session, with_secrets: bool) -> Result<Vec<Vec<Value>>> {
    let (catalog, who) = (session.catalog(), session.who());
    if with_secrets && !who.is_superuser {
        return Err(Failure::new(
            SqlState::InsufficientPrivilege,
            "must be superuser to show secrets",
        ));
    }
    let row = |webhook: &Arc<Webhook>| {
        let (kind, schema, source) = match webhook.source {
            Source::Topic(id) => {
                let name = catalog.collection_by_id(id).map(|topic| &topic.name);
                (
                    "topic",
                    name.map(RelationName::schema),
                    name.map(|name| &**name),
                )
            }
            Source::Stream(id) => {
                let stream = catalog.all_streams().find(|stream| stream.id == id);
                ("stream", None, stream.map(|stream| &*stream.name))
            }
        };
        let owner = catalog.role_by_id(webhook.access.owner);
        let texts = [
            Some(&*webhook.name),
            Some(kind),
            schema,
            source,
            Some(&*webhook.url),
            owner.as_ref().map(|role| &*role.name),
        ];
        let options = webhook
            .options
            .list()
            .map(|(_, number)| Value::Int8(number.into()));
        let secret = with_secrets.then(|| Value::Text(webhook.secret.text()));
        texts
            .into_iter()
            .map(Value::from)
            .chain(options)
            .chain(secret)
            .collect()
    };
    let own = catalog
        .all_webhooks()
        .filter(|webhook| webhook.access.is_owned_by(&who));
    Ok(own.map(row).collect())
}

/// The headers of Standard Webhooks. The id is a hash of the events, so it is the same whenever a batch is sent again.
fn signed(
    webhook: CollectionId,
    secret: &Secret,
    body: &str,
    seconds: u64,
) -> [(&'static str, String); 3] {
    let mut hash = digest::Context::new(&digest::SHA256);
    hash.update(&webhook.0.to_le_bytes());
    hash.update(body.as_bytes());
    let id = format!(
        "msg_{}",
        URL_SAFE_NO_PAD.encode(&hash.finish().as_ref()[..18])
    );
    let mut signature = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, &secret.0));
    signature.update(format!("{id}.{seconds}.").as_bytes());
    signature.update(body.as_bytes());
    [
        ("webhook-id", id),
        ("webhook-timestamp", seconds.to_string()),
        (
            "webhook-signature",
            format!("v1,{}", STANDARD.encode(signature.sign())),
        ),
    ]
}

impl Sender {
    pub fn new(id: CollectionId) -> Sender {
        Sender {
            id,
            client: None,
            attempts_max: u32::MAX,
            retry_after: Duration::ZERO,
        }
    }

    /// `events`: JSON objects.
    async fn send(&mut self, session: &Session, events: &[&str]) -> Result<()> {
        let worker = &session.worker;
        let webhook = definition(&worker.catalog.load(), self.id)?;
        self.attempts_max = webhook.options.max_attempts;
        let body = format!("[{}]", events.join(","));
        let seconds = worker.node.clock.time().unix_ms() / 1000;
        let mut headers = signed(self.id, &webhook.secret, &body, seconds).to_vec();
        let trace = session.inner.tracing.current();
        headers.extend(trace.map(|span| ("traceparent", span.context.to_string())));
        let post = Request {
            url: &webhook.url,
            headers: &headers,
            body: Some(&body),
            answer_bytes_max: None,
        };
        let outbound = worker.node.sessions.consumers.outbound()?;
        let client = self.client.get_or_insert_with(|| outbound.client());
        let timeout_ms = webhook.options.timeout_ms;
        let deadline_ns = worker.runtime.now_ns() + u64::from(timeout_ms) * 1_000_000;
        let answer = runtime::until(&*worker.runtime, Some(deadline_ns), client.send(&post)).await;
        let answer = answer.ok_or_else(|| {
            undelivered(format!(
                "the receiver has not answered within {timeout_ms} ms"
            ))
        })??;
        if (200..300).contains(&answer.status) {
            return Ok(());
        }
        let longest = Duration::from_secs(WEBHOOK_RETRY_AFTER_SECONDS_MAX);
        self.retry_after = answer.retry_after.unwrap_or_default().min(longest);
        Err(undelivered(format!(
            "the receiver has answered with status {}",
            answer.status
        )))
    }
}

impl Handler for Sender {
    type Source = Reader;

    const ON_FAILURE: OnFailure = OnFailure::RejectBatch;

    fn source(&self, from: Position) -> Reader {
        Reader::new(from)
    }

    async fn apply(&mut self, session: &mut Session, events: &[Outgoing]) -> Result<Applied> {
        let all: Vec<_> = events.iter().map(|event| &*event.json).collect();
        self.send(session, &all).await?;
        Ok(Applied::Events(events.len()))
    }

    fn attempts_max(&self, _failure: &Failure) -> u32 {
        self.attempts_max
    }

    fn retry_after(&mut self) -> Duration {
        std::mem::take(&mut self.retry_after)
    }

    fn dead_letter(&self, event: &Outgoing) -> Result<DeadLetter> {
        Ok(DeadLetter {
            commit_ts: event.commit_ts,
            shown: event.json.clone(),
            payload: event.json.clone(),
        })
    }

    async fn retry(&mut self, session: &mut Session, payload: &str) -> Result<()> {
        self.send(session, &[payload]).await
    }
}
