//! Exports spans to an OpenTelemetry collector: OTLP over HTTP, in its JSON encoding.
//!
//! One thread of low priority polls the tracer's queue and sends batches. A batch that the collector does not take is tried
//! a few times and then dropped, and meanwhile the queue may overflow. So a slow collector loses spans and delays nothing.

use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::thread::JoinHandle;
use std::time::Duration;

use nodedb_bridge::clock::TimeSource;
use nodedb_bridge::outbound::{Client, Outbound, Request, undelivered};
use nodedb_bridge::schedule;
use nodedb_bridge::trace::{Attribute, SpanContext, SpanData, Tracer};
use nodedb_transaction::random::random;
use nodedb_types::{Failure, Result, SqlState};
use serde_json::{Value as Json, json};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::outbound::Http;

const PATH: &str = "/v1/traces";
/// Spans of one request.
const BATCH_SPANS_MAX: usize = 512;
/// The pause when the queue is empty.
const PAUSE: Duration = Duration::from_millis(200);
const REQUEST_MAX: Duration = Duration::from_secs(10);
const ATTEMPTS: u32 = 3;
/// How long a server that stops waits for the collector.
const LAST_MAX: Duration = Duration::from_secs(2);

/// The settings for exporting spans to an OpenTelemetry collector.
pub struct Collector {
    /// The URL of the OpenTelemetry collector that receives trace spans. The suffix `/v1/traces` is optional.
    pub endpoint: String,
    /// The HTTP headers that are sent with each request to the collector.
    pub headers: Vec<(String, String)>,
    /// The fraction of new traces that are sampled for export to the OpenTelemetry collector, from 0 to 1.
    pub ratio: f64,
}

/// The handle of the thread that sends trace spans to an OpenTelemetry collector. Dropping it sends the remaining
/// spans.
pub struct Exporter {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Exporter {
    fn drop(&mut self) {
        self.stop = None;
        // A panic was reported where it happened.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Exporter {
    /// Starts the thread that sends trace spans to an OpenTelemetry collector. Returns the thread's handle, and the tracer
    /// that records the spans. Fails with 22023 for a malformed endpoint URL. The collector need not be reachable yet.
    pub fn start(
        mut collector: Collector,
        time: Arc<dyn TimeSource>,
    ) -> Result<(Exporter, Arc<Tracer>)> {
        let base = collector
            .endpoint
            .trim_end_matches('/')
            .trim_end_matches(PATH);
        collector.endpoint = format!("{base}{PATH}");
        let http = Http::trusting(&collector.endpoint)?;
        let word = || random().map(u64::from_le_bytes);
        let (tracer, spans) = Tracer::new(time, collector.ratio, [word()?, word()?]);
        let instance = format!("{:016x}", word()?);
        let cannot = |error| {
            Failure::new(
                SqlState::IoError,
                format!("cannot start the exporter of traces: {error}"),
            )
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(cannot)?;
        let ((stop, stopped), own) = (oneshot::channel(), tracer.clone());
        let export = move || {
            schedule::low_priority();
            let mut sender = Sender {
                client: http.client(),
                collector,
                instance,
                tracer: own,
                spans,
                is_failing: false,
            };
            runtime.block_on(sender.run(stopped));
            // A lookup of the collector's name may still be running.
            runtime.shutdown_background();
        };
        let thread = std::thread::Builder::new().name("traces".to_owned());
        let exporter = Exporter {
            stop: Some(stop),
            thread: Some(thread.spawn(export).map_err(cannot)?),
        };
        Ok((exporter, tracer))
    }
}

struct Sender {
    client: Box<dyn Client>,
    collector: Collector,
    instance: String,
    tracer: Arc<Tracer>,
    spans: Receiver<SpanData>,
    /// Only the first of a series of losses is logged.
    is_failing: bool,
}

impl Sender {
    async fn run(&mut self, mut stopped: oneshot::Receiver<()>) {
        loop {
            let is_full = {
                let mut sending = std::pin::pin!(self.send_batch());
                tokio::select! {
                    is_full = &mut sending => is_full,
                    _ = &mut stopped => {
                        // reason: a collector that is down must not keep the server from stopping.
                        match timeout(LAST_MAX, sending).await {
                            Ok(_) => break,
                            Err(_) => return,
                        }
                    }
                }
            };
            // reason: cores must not wake this thread, so it polls.
            if !is_full && timeout(PAUSE, &mut stopped).await.is_ok() {
                break;
            }
        }
        // reason: as above.
        let _ = timeout(LAST_MAX, async { while self.send_batch().await {} }).await;
    }

    /// Returns whether more spans may be waiting.
    async fn send_batch(&mut self) -> bool {
        self.tracer.sort_commits();
        let spans: Vec<Json> = self
            .spans
            .try_iter()
            .take(BATCH_SPANS_MAX)
            .map(span_json)
            .collect();
        let count = spans.len();
        if count == 0 {
            return false;
        }
        let sent = self
            .post(&request_json(&self.instance, spans).to_string())
            .await;
        let lost = self.tracer.take_dropped() + sent.as_ref().map_or(count as u64, |()| 0);
        if !std::mem::replace(&mut self.is_failing, lost > 0) && lost > 0 {
            let why = sent
                .as_ref()
                .err()
                .map_or("the queue is full", Failure::message);
            tracing::warn!(spans = lost, why, "spans of traces were dropped");
        }
        count == BATCH_SPANS_MAX
    }

    async fn post(&mut self, body: &str) -> Result<()> {
        let headers = self.collector.headers.iter();
        let headers: Vec<_> = headers
            .map(|(name, value)| (name.as_str(), value.clone()))
            .collect();
        let post = Request {
            url: &self.collector.endpoint,
            headers: &headers,
            body: Some(body),
            answer_bytes_max: None,
        };
        let mut attempt = 1;
        loop {
            // reason: the client has no timeout of its own.
            let answer = timeout(REQUEST_MAX, self.client.send(&post)).await;
            let (failure, may_pass) = match answer
                .unwrap_or_else(|_| Err(undelivered("the collector has not answered")))
            {
                Ok(answer) if (200..300).contains(&answer.status) => return Ok(()),
                Ok(answer) => (
                    undelivered(format!(
                        "the collector has answered with status {}",
                        answer.status
                    )),
                    matches!(answer.status, 429 | 502..=504),
                ),
                Err(failure) => (failure, true),
            };
            if !may_pass || attempt == ATTEMPTS {
                return Err(failure);
            }
            // reason: the collector may be restarting.
            sleep(PAUSE * 2_u32.pow(attempt)).await;
            attempt += 1;
        }
    }
}

/// OTLP's JSON has 64-bit integers as strings.
fn attributes(all: impl IntoIterator<Item = (&'static str, Attribute)>) -> Json {
    let pair = |(key, value)| match value {
        Attribute::Text(text) => json!({"key": key, "value": {"stringValue": text}}),
        Attribute::Integer(number) => {
            json!({"key": key, "value": {"intValue": number.to_string()}})
        }
    };
    all.into_iter().map(pair).collect()
}

fn ids(context: SpanContext) -> Json {
    json!({"traceId": format!("{:032x}", context.trace_id), "spanId": format!("{:016x}", context.span_id)})
}

fn span_json(span: SpanData) -> Json {
    let mut json = ids(span.context);
    if let Some(parent) = span.parent_id {
        json["parentSpanId"] = format!("{parent:016x}").into();
    }
    json["name"] = span.name.into();
    json["kind"] = (span.kind as u8).into();
    json["startTimeUnixNano"] = (i128::from(span.start_us) * 1000).to_string().into();
    json["endTimeUnixNano"] = (i128::from(span.end_us) * 1000).to_string().into();
    json["attributes"] = attributes(span.attributes);
    if let Some(link) = span.link {
        json["links"] = json!([ids(link)]);
    }
    if span.has_failed {
        json["status"] = json!({"code": 2});
    }
    json
}

fn request_json(instance: &str, spans: Vec<Json>) -> Json {
    let version = env!("CARGO_PKG_VERSION");
    let resource = [
        ("service.name", "nodedb"),
        ("service.version", version),
        ("service.instance.id", instance),
    ];
    let resource = resource.map(|(key, value)| (key, Attribute::Text(value.to_owned())));
    json!({"resourceSpans": [{
        "resource": {"attributes": attributes(resource)},
        "scopeSpans": [{"scope": {"name": "nodedb", "version": version}, "spans": spans}],
    }]})
}
