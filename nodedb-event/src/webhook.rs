//! The delivery of webhooks: sends batches of events as JSON arrays, signed as <https://www.standardwebhooks.com> describes.
//!
//! Requests leave through the port [`Outbound`]. A webhook has one request at a time, so events arrive in their order.
//! [`crate::retry`] decides what follows a failure. `nodedb-services` reads the events with the owner's rights, and moves
//! the position after the receiver has answered with 2xx. So delivery is at least once.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use nodedb_bridge::clock::TimeSource;
use nodedb_bridge::outbound::{Client, Outbound, Request, is_broken, undelivered};
use nodedb_bridge::runtime::{self, Runtime};
use nodedb_bridge::trace::SpanContext;
use nodedb_types::limits::{CONSUMER_BATCH_BYTES, WEBHOOK_RETRY_AFTER_SECONDS_MAX};
use nodedb_types::{CollectionId, Result};
use ring::{digest, hmac};

/// The statuses with which a receiver refuses the content of a request, and may accept other events.
const REFUSALS: [u16; 4] = [400, 413, 415, 422];

/// One webhook delivery: a batch of events and the receiver to send them to.
pub struct Delivery<'a> {
    pub webhook: CollectionId,
    pub url: &'a str,
    /// The webhook's secret key, with which the HTTP request is signed (HMAC-SHA256).
    pub secret: &'a [u8],
    /// The timeout for the whole request, including the time to connect.
    pub timeout_ms: u32,
    /// The events to send to the webhook's receiver, each as the text of a JSON object.
    pub events: &'a [&'a str],
    /// The trace span that is passed to the webhook's receiver in the `traceparent` header, if the events are traced.
    pub trace: Option<SpanContext>,
}

/// Sends the requests of one webhook, and keeps its connection between them.
#[derive(Default)]
pub struct Sender {
    client: Option<Box<dyn Client>>,
    retry_after: Duration,
    has_refused_content: bool,
}

impl Sender {
    /// Sends one batch of events to the webhook's receiver in an HTTP request. Fails with 39000 unless a 2xx response
    /// arrives within the delivery's timeout.
    pub async fn send(
        &mut self,
        delivery: &Delivery<'_>,
        outbound: &dyn Outbound,
        runtime: &dyn Runtime,
        time: &dyn TimeSource,
    ) -> Result<()> {
        self.has_refused_content = false;
        let body = format!("[{}]", delivery.events.join(","));
        let seconds = time.unix_ms() / 1000;
        let mut headers = signed(delivery.webhook, delivery.secret, &body, seconds).to_vec();
        headers.extend(delivery.trace.map(|span| ("traceparent", span.to_string())));
        let post = Request {
            url: delivery.url,
            headers: &headers,
            body: Some(&body),
            answer_bytes_max: None,
        };
        let client = self.client.get_or_insert_with(|| outbound.client());
        let timeout_ms = delivery.timeout_ms;
        let deadline_ns = runtime.now_ns() + u64::from(timeout_ms) * 1_000_000;
        let answer = runtime::until(runtime, Some(deadline_ns), client.send(&post)).await;
        let answer = answer.ok_or_else(|| {
            undelivered(format!(
                "the receiver has not answered within {timeout_ms} ms"
            ))
        })?;
        // A receiver that closes the connection before it has read a large request loses its own 413.
        self.has_refused_content = match &answer {
            Ok(answer) => REFUSALS.contains(&answer.status),
            Err(failure) => is_broken(failure) && body.len() > CONSUMER_BATCH_BYTES,
        };
        let answer = answer?;
        if (200..300).contains(&answer.status) {
            return Ok(());
        }
        let longest = Duration::from_secs(WEBHOOK_RETRY_AFTER_SECONDS_MAX);
        let wanted = answer.retry_after.filter(|_| !self.has_refused_content);
        self.retry_after = wanted.unwrap_or_default().min(longest);
        Err(undelivered(format!(
            "the receiver has answered with status {}",
            answer.status
        )))
    }

    /// Whether the last request has failed because of its events, and not because the receiver is down.
    pub fn has_refused_content(&self) -> bool {
        self.has_refused_content
    }

    /// Returns and clears the delay that the receiver requested in its last `Retry-After` header.
    pub fn take_retry_after(&mut self) -> Duration {
        std::mem::take(&mut self.retry_after)
    }
}

/// The headers of Standard Webhooks. The id is a hash of the events, so it is the same whenever a batch is sent again.
fn signed(
    webhook: CollectionId,
    secret: &[u8],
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
    let mut signature = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, secret));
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
