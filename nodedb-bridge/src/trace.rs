//! Spans of OpenTelemetry traces, which follow a statement across the planes.
//!
//! A node has a [`Tracer`] only if it exports traces. A statement that is sampled carries a [`Parent`] in its requests, and
//! each plane begins its spans under that. Without one, tracing costs a test of an `Option`.
//!
//! A finished span goes into a bounded queue that the exporter polls. No thread ever waits on that queue, so sending takes
//! no lock and a core may do it (P2). A span that finds the queue full is dropped and counted.
//!
//! Write events carry no trace. The thread that assigns the timestamp of a traced commit notes it here, before the commit is
//! visible, and consumers look it up. Only the last [`COMMITS_MAX`] are known, and none after a restart.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_types::{CommitTs, Failure};

use crate::clock::TimeSource;

/// Bytes at the end of a statement in which its comment is looked for.
const COMMENT_BYTES_MAX: usize = 2048;

/// Spans that wait for the exporter, and commits that wait to be sorted in.
const QUEUED_MAX: usize = 16 << 10;
/// The maximum number of traced commits that are remembered, so that consumers can continue their traces.
pub const COMMITS_MAX: usize = 64 << 10;

/// The identity of a span, as W3C Trace Context defines it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SpanContext {
    pub trace_id: u128,
    pub span_id: u64,
    pub is_sampled: bool,
}

impl SpanContext {
    /// Reads the context in the last comment of a statement, as in `… /*traceparent='00-…'*/`.
    pub fn in_comment(text: &str) -> Option<SpanContext> {
        let text = text.strip_suffix("*/")?;
        let end = &text[text.floor_char_boundary(text.len().saturating_sub(COMMENT_BYTES_MAX))..];
        let (_, comment) = end.rsplit_once("/*")?;
        let (_, value) = comment.split_once("traceparent='")?;
        SpanContext::read(value.split_once('\'')?.0)
    }

    /// Reads the value of a `traceparent` header. `None` if it is malformed.
    pub fn read(text: &str) -> Option<SpanContext> {
        let mut parts = text.split('-');
        let mut number = |digits: usize| {
            let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
            let part = parts.next().filter(|part| part.len() == digits)?;
            let number = u128::from_str_radix(part, 16).ok();
            number.filter(|_| part.bytes().all(is_digit))
        };
        let (version, trace_id, span_id) = (number(2)?, number(32)?, number(16)? as u64);
        let is_sampled = number(2)? & 1 == 1;
        // Later versions may append fields.
        let is_whole = version != 0xff && (version > 0 || parts.next().is_none());
        (is_whole && trace_id != 0 && span_id != 0).then_some(SpanContext {
            trace_id,
            span_id,
            is_sampled,
        })
    }
}

/// The value of a `traceparent` header.
impl fmt::Display for SpanContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flags = u8::from(self.is_sampled);
        write!(
            f,
            "00-{:032x}-{:016x}-{flags:02x}",
            self.trace_id, self.span_id
        )
    }
}

/// The kind of a span. The discriminants are OpenTelemetry's numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SpanKind {
    Internal = 1,
    Server = 2,
    Consumer = 5,
}

#[derive(Clone, PartialEq, Debug)]
pub enum Attribute {
    Text(String),
    Integer(i64),
}

/// The data of one tracing span, for export through OpenTelemetry.
#[derive(Clone, Debug)]
pub struct SpanData {
    pub context: SpanContext,
    pub parent_id: Option<u64>,
    /// An optional link to a span in another trace. When several traces share one piece of work, such as a batch of events,
    /// only one span records the details and the others link to it.
    pub link: Option<SpanContext>,
    pub name: String,
    pub kind: SpanKind,
    /// The start time, in microseconds since 1970.
    pub start_us: i64,
    pub end_us: i64,
    pub attributes: Vec<(&'static str, Attribute)>,
    pub has_failed: bool,
}

/// Creates a node's spans for distributed tracing, and queues the finished ones for export.
pub struct Tracer {
    time: Arc<dyn TimeSource>,
    /// The share of new traces that is sampled, 0 to 1.
    ratio: f64,
    /// Random. Ids are hashes of a counter that begins with the first.
    seeds: (AtomicU64, u64),
    spans: SyncSender<SpanData>,
    dropped: AtomicU64,
    noted: SyncSender<(CommitTs, SpanContext)>,
    commits: Mutex<Commits>,
}

struct Commits {
    noted: Receiver<(CommitTs, SpanContext)>,
    known: BTreeMap<CommitTs, SpanContext>,
}

/// The finalizer of SplitMix64.
fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

impl Tracer {
    /// Creates a tracer, and the queue that receives its finished spans. Poll the queue, and never block on it.
    ///
    /// `ratio` is the fraction of new traces to sample. `seeds` initializes the generator of trace and span ids.
    pub fn new(
        time: Arc<dyn TimeSource>,
        ratio: f64,
        seeds: [u64; 2],
    ) -> (Arc<Tracer>, Receiver<SpanData>) {
        let (spans, finished) = sync_channel(QUEUED_MAX);
        let (noted, commits) = sync_channel(QUEUED_MAX);
        let commits = Commits {
            noted: commits,
            known: BTreeMap::new(),
        };
        let tracer = Tracer {
            time,
            ratio,
            seeds: (AtomicU64::new(seeds[0]), seeds[1]),
            spans,
            dropped: AtomicU64::new(0),
            noted,
            commits: Mutex::new(commits),
        };
        (Arc::new(tracer), finished)
    }

    fn id(&self) -> u64 {
        let (counter, key) = &self.seeds;
        mix(mix(counter.fetch_add(1, Ordering::Relaxed)) ^ key).max(1)
    }

    /// Creates the ids and the sampling decision for a new tracing span. The span inherits its trace id and sampling
    /// decision from `parent`. Without a parent, it begins a new trace.
    pub fn context(&self, parent: Option<SpanContext>) -> SpanContext {
        let span_id = self.id();
        let Some(parent) = parent else {
            let low = self.id();
            return SpanContext {
                trace_id: (u128::from(self.id()) << 64) | u128::from(low),
                span_id,
                is_sampled: ((low >> 11) as f64) < self.ratio * (1_u64 << 53) as f64,
            };
        };
        SpanContext { span_id, ..parent }
    }

    /// Begins a span. `context` must be the result of [`Tracer::context`] for `parent`.
    pub fn span(
        self: &Arc<Self>,
        context: SpanContext,
        parent: Option<SpanContext>,
        name: String,
        kind: SpanKind,
    ) -> Span {
        let data = SpanData {
            context,
            parent_id: parent.map(|parent| parent.span_id),
            link: None,
            name,
            kind,
            start_us: self.time.unix_us(),
            end_us: 0,
            attributes: Vec::new(),
            has_failed: false,
        };
        Span(Box::new((self.clone(), data)))
    }

    fn commits(&self) -> MutexGuard<'_, Commits> {
        let mut guard = self.commits.lock().unwrap_or_else(PoisonError::into_inner);
        let commits = &mut *guard;
        commits
            .known
            .extend(commits.noted.try_iter().take(QUEUED_MAX));
        while commits.known.len() > COMMITS_MAX {
            commits.known.pop_first();
        }
        guard
    }

    /// Drains the queue of recently traced commits, so that it does not fill up. The commits move to the map in which
    /// `of_commit` finds a commit's span. Takes a lock.
    pub fn sort_commits(&self) {
        drop(self.commits());
    }

    /// Returns the tracing span in which the commit at `commit_ts` was made, so that consumers of its events can continue
    /// the trace. Returns `None` if the tracer has no record of the commit. Takes a lock.
    pub fn of_commit(self: &Arc<Self>, commit_ts: CommitTs) -> Option<Parent> {
        let context = *self.commits().known.get(&commit_ts)?;
        let tracer = self.clone();
        Some(Parent { tracer, context })
    }

    /// Returns how many spans could not be queued for export since the last call, and resets the count.
    pub fn take_dropped(&self) -> u64 {
        self.dropped.swap(0, Ordering::Relaxed)
    }
}

/// A handle for creating child spans under a span of a sampled trace. It stays usable after that span has ended.
#[derive(Clone)]
pub struct Parent {
    tracer: Arc<Tracer>,
    pub context: SpanContext,
}

impl fmt::Debug for Parent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.context, f)
    }
}

impl Parent {
    pub fn child(&self, name: String, kind: SpanKind) -> Span {
        let parent = Some(self.context);
        (self.tracer).span(self.tracer.context(parent), parent, name, kind)
    }

    /// Records this span as the origin of the commit at `commit_ts`, so that consumers of the commit's events can continue
    /// the trace.
    pub fn note_commit(&self, commit_ts: CommitTs) {
        // With a full queue the trace ends at the commit.
        let _ = self.tracer.noted.try_send((commit_ts, self.context));
    }
}

/// A tracing span that is in progress. It ends when it is dropped.
pub struct Span(Box<(Arc<Tracer>, SpanData)>);

impl Span {
    pub fn as_parent(&self) -> Arc<Parent> {
        let (tracer, data) = &*self.0;
        Arc::new(Parent {
            tracer: tracer.clone(),
            context: data.context,
        })
    }

    pub fn text(&mut self, name: &'static str, value: impl Into<String>) {
        let value = Attribute::Text(value.into());
        self.0.1.attributes.push((name, value));
    }

    pub fn integer(&mut self, name: &'static str, value: u64) {
        let value = Attribute::Integer(i64::try_from(value).unwrap_or(i64::MAX));
        self.0.1.attributes.push((name, value));
    }

    pub fn link(&mut self, to: SpanContext) {
        self.0.1.link = Some(to);
    }

    /// Ends the span without exporting it.
    pub fn discard(mut self) {
        self.0.1.context.is_sampled = false;
    }

    /// Marks the span as failed and records the error's SQLSTATE. The error message is omitted, because it may contain row
    /// data.
    pub fn fail(&mut self, failure: &Failure) {
        if !std::mem::replace(&mut self.0.1.has_failed, true) {
            self.text("error.type", failure.sqlstate());
            self.text("db.response.status_code", failure.sqlstate());
        }
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        let (tracer, data) = &mut *self.0;
        let finished = SpanData {
            name: std::mem::take(&mut data.name),
            attributes: std::mem::take(&mut data.attributes),
            end_us: tracer.time.unix_us().max(data.start_us),
            ..*data
        };
        if data.context.is_sampled && tracer.spans.try_send(finished).is_err() {
            tracer.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_read_strictly() {
        let header = "00-0000000000000000000000000000abcd-00000000000000ef-01";
        let context = SpanContext::read(header).expect("a header");
        assert_eq!((context.trace_id, context.span_id), (0xabcd, 0xef));
        assert_eq!(context.to_string(), header);
        assert!(SpanContext::read(&format!("01{}-more", &header[2..])).is_some());
        for wrong in [
            header.to_uppercase(),
            header.replace("abcd", "0000"),
            header.replace("ef", "00"),
            header.replace("-01", "-+1"),
            format!("{header}-more"),
            format!("ff{}", &header[2..]),
        ] {
            assert_eq!(SpanContext::read(&wrong), None, "{wrong}");
        }
    }

    #[test]
    fn only_the_last_comment_counts() {
        let value = "traceparent='00-0000000000000000000000000000abcd-00000000000000ef-01'";
        let found = SpanContext::in_comment(&format!("SELECT 1 /*route='x',{value}*/"));
        assert_eq!(found.map(|context| context.span_id), Some(0xef));
        assert_eq!(
            SpanContext::in_comment(&format!("SELECT $$ /*{value}*/ $$")),
            None
        );
        assert_eq!(
            SpanContext::in_comment(&format!("SELECT /*{value}*/ 1 /* other */")),
            None
        );
    }
}
