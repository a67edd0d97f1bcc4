//! The task that serves one reader of a change stream.
//!
//! It reads from the WAL until it reaches the bus's window, and from the window after that. If the window moves past it
//! (a slow reader, or a ring overflow), it returns to the WAL at the same position. A read that does not follow the
//! stream ends with what was committed when it began.
//!
//! A reader needs a permit (`LogPermit`) to hold a page of the WAL, until it has sent that page. If it
//! stalls while others wait for a permit, it discards the unsent events and reads them again later. Waiting for new
//! commits needs no permit.
//!
//! The request lists the versions of the table. Each is read from its own collections, with its own columns, and may
//! begin with a `truncate` or `reset` event. These events are not in the WAL.
//!
//! The event plane's thread never evaluates a user's expression (B2). Events that a filter or a row policy must test are
//! rendered on an offload thread, within the reader's share of threads and memory. That work ends with the reader.

pub mod filter;
mod render;

use std::rc::Rc;
use std::sync::Arc;

use futures::future::{Either, select};
use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_bridge::event::EventBatch;
use nodedb_bridge::port::{
    EventPosition, LogQuery, ReaderGone, StreamEvent, StreamRequest, StreamSender, TableVersion,
};
use nodedb_types::limits::{STREAM_LOG_PAGE_BYTES, STREAM_PAGE_BYTES};
use nodedb_types::{CollectionId, CommitTs, Result};

use crate::bus::{Next, position};
use crate::log::LogPermit;
use crate::shared::Shared;
use render::{Piece, Render};

/// Serves one read of a change stream, until the read ends or fails, or the reader goes away.
pub async fn serve(
    shared: Rc<Shared>,
    request: StreamRequest,
    mut to: StreamSender,
    gone: ReaderGone,
) {
    let work = async move {
        let mut reader = Reader::new(&shared, &request);
        loop {
            let next = {
                let end = std::pin::pin!(to.end_requested());
                match select(end, std::pin::pin!(reader.next())).await {
                    Either::Left((end, _)) => Either::Left(end),
                    Either::Right((next, _)) => Either::Right(next),
                }
            };
            let next = match next {
                Either::Left(end) => {
                    reader.before = reader.before.min(end);
                    continue;
                }
                Either::Right(next) => next,
            };
            match next {
                Ok(Some(piece)) if piece.is_empty() => {}
                Ok(Some(piece)) => {
                    let mut sent = std::pin::pin!(async {
                        match piece.events(&request.delegate).await {
                            Ok(events) => events.is_empty() || to.send(Ok(events)).await,
                            Err(failure) => {
                                to.send(Err(failure)).await;
                                false
                            }
                        }
                    });
                    if reader.permit.is_some() {
                        let wanted = std::pin::pin!(shared.wanted());
                        match select(sent.as_mut(), wanted).await {
                            Either::Left((true, _)) => continue,
                            Either::Left((false, _)) => return,
                            Either::Right(((), _)) => reader.give_back(),
                        }
                    }
                    if !sent.await {
                        return;
                    }
                }
                Ok(None) => return to.end().await,
                Err(failure) => {
                    // Nobody may be left to hear it.
                    to.send(Err(failure)).await;
                    return;
                }
            }
        }
    };
    match select(std::pin::pin!(work), gone).await {
        Either::Left(((), _)) | Either::Right(((), _)) => {}
    }
}

struct Reader<'a> {
    shared: &'a Shared,
    account: &'a MemoryAccount,
    /// The version of the table that is being read, and the later ones.
    versions: &'a [TableVersion],
    /// For the version that is being read.
    render: Arc<Render>,
    /// The ids of its leaves.
    collections: Arc<[CollectionId]>,
    /// The event with which that version begins, until it is sent or skipped.
    table_event: Option<StreamEvent>,
    retention_bytes: u64,
    /// The first commit that may be read.
    first: CommitTs,
    /// The next event wanted; `None`: the oldest kept.
    at: Option<EventPosition>,
    /// Where a read ends that does not follow.
    before: CommitTs,
    /// Read and not sent: the batch and its next event.
    ready: std::collections::VecDeque<(Arc<EventBatch>, usize)>,
    /// The last batch that events were taken from, and how many of its events.
    taken: (EventPosition, usize),
    /// Events of that batch which are passed over where it is read again.
    passed: usize,
    /// The commit and the ordinal of the last row event, visible or not.
    counted: (CommitTs, u32),
    /// While it may hold a page of the log.
    permit: Option<LogPermit>,
}

impl<'a> Reader<'a> {
    fn new(shared: &'a Shared, request: &'a StreamRequest) -> Reader<'a> {
        let version = &request.versions[0];
        let first = version.since;
        let now = shared.bus.borrow().now();
        Reader {
            shared,
            account: &request.delegate.account,
            versions: &request.versions,
            render: Arc::new(Render::new(version, request.leaves.clone())),
            collections: request.leaves.ids(),
            table_event: render::table_event(version),
            retention_bytes: request.retention_bytes,
            first,
            at: request
                .since
                .map(|since| EventPosition::at(since.max(first))),
            before: if request.follow {
                CommitTs(u64::MAX)
            } else {
                CommitTs(now.0 + 1)
            },
            ready: std::collections::VecDeque::new(),
            taken: (EventPosition::default(), 0),
            passed: 0,
            counted: (CommitTs(0), 0),
            permit: None,
        }
    }

    /// The next piece, which may be empty; `None` at the end. Dropping the future loses nothing.
    async fn next(&mut self) -> Result<Option<Piece>> {
        if !self.ready.is_empty() {
            return Ok(Some(self.take()));
        }
        // Those who wait come first.
        self.permit = None;
        let from = self.at.unwrap_or(EventPosition::at(self.first));
        if from.commit_ts >= self.before {
            return Ok(None);
        }
        self.seek(from.commit_ts);
        // Taken before the look, so that news in between is not missed.
        let news = self.shared.news.notified();
        let (collections, until) = (&self.collections, self.until());
        let next = {
            let bus = self.shared.bus.borrow();
            match bus.next(collections, from, until, STREAM_PAGE_BYTES) {
                // The log tells what is kept only up to `before`, so that spans all versions.
                Next::Log { .. } => bus.next(collections, from, self.before, STREAM_PAGE_BYTES),
                next => next,
            }
        };
        match next {
            Next::Wait => {
                // What was committed before this read began may be in the rings still.
                if !self.shared.drain() {
                    news.await;
                }
                return Ok(Some(Piece::new(&self.render, None)));
            }
            Next::Window(batches, next) => {
                self.ready.extend(batches.into_iter().map(|b| (b, 0)));
                self.at = Some(next);
            }
            Next::Log { before } => {
                let (page, permit) = self
                    .shared
                    .page_for(self.account, self.query(before))
                    .await?;
                self.permit = Some(permit);
                if page.again {
                    return Ok(Some(Piece::new(&self.render, None)));
                }
                if self.at.is_none() && page.oldest > self.first {
                    // The beginning of this version is not kept, and perhaps none of it.
                    self.table_event = None;
                    // The log tells no more than `before`, so even later events may be gone.
                    if page.oldest >= until.min(before) {
                        self.first = page.oldest;
                        return Ok(Some(Piece::new(&self.render, None)));
                    }
                }
                let batches = page.batches.into_iter().map(|b| (Arc::new(b), 0));
                self.ready.extend(batches);
                self.at = Some(page.next.unwrap_or(EventPosition::at(before.min(until))));
            }
        }
        Ok(Some(self.take()))
    }

    /// Moves on to the version of the table that a commit belongs to.
    fn seek(&mut self, commit_ts: CommitTs) {
        let passed = self.versions[1..].partition_point(|next| next.since <= commit_ts);
        if passed > 0 {
            let mut leaves = self.render.leaves.clone();
            for next in &self.versions[1..=passed] {
                leaves = leaves.after(&next.leaf_changes, &next.collection);
            }
            (self.versions, self.collections) = (&self.versions[passed..], leaves.ids());
            let version = &self.versions[0];
            self.render = Arc::new(Render::new(version, leaves));
            self.table_event = render::table_event(version);
            self.first = self.first.max(version.since);
        }
        self.table_event
            .take_if(|event| event.commit_ts < commit_ts);
    }

    /// Where the version that is being read ends, or the read itself.
    fn until(&self) -> CommitTs {
        let next = self.versions.get(1);
        next.map_or(self.before, |next| next.since.min(self.before))
    }

    fn query(&self, before: CommitTs) -> LogQuery {
        LogQuery {
            collections: self.collections.clone(),
            from: self.at,
            since: self.first,
            before,
            until: self.until(),
            retention_bytes: self.retention_bytes,
            bytes_max: STREAM_LOG_PAGE_BYTES,
        }
    }

    /// Forgets what was read back and not sent. It is read again from the last batch that
    /// something was taken from; before that, `at` is where it was.
    fn give_back(&mut self) {
        if !self.ready.is_empty() {
            self.ready.clear();
            let (batch, taken) = self.taken;
            self.at = Some(batch);
            self.passed = taken;
        }
        self.permit = None;
    }

    /// Takes about a page from what is ready.
    fn take(&mut self) -> Piece {
        let mut piece = Piece::new(&self.render, self.table_event.take());
        let mut bytes = 0;
        while bytes < STREAM_PAGE_BYTES
            && let Some((batch, next)) = self.ready.front_mut()
        {
            let Some(event) = batch.events.get(*next) else {
                self.ready.pop_front();
                continue;
            };
            *next += 1;
            if self.collections.binary_search(&event.collection).is_ok() {
                let place = position(batch);
                if self.taken.0 != place {
                    (self.taken, self.passed) = ((place, 0), 0);
                }
                if self.passed > 0 {
                    self.passed -= 1;
                    continue;
                }
                self.taken.1 += 1;
                if self.counted.0 != event.commit_ts {
                    let version = &self.versions[0];
                    let has_table_event =
                        version.since == event.commit_ts && version.event.is_some();
                    self.counted = (event.commit_ts, has_table_event.into());
                }
                self.counted.1 += 1;
                bytes += piece.add(batch, *next - 1, self.counted.1);
            }
        }
        piece
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use super::*;
    use crate::log::LogClient;
    use crate::plane::Plane;
    use crate::tests::node::{Node, PAGE_PARTS, ids, request, update, wait};

    /// A commit that the log gives in many parts, and a reader that gives its permit back after each
    /// piece of it: it goes on with the part where it stopped, whatever came before.
    #[test]
    fn a_commit_is_read_on_from_the_part_where_its_reader_stopped() {
        let (mut node, events) = Node::new(64);
        let wide = "x".repeat(STREAM_PAGE_BYTES / 3);
        let ts = node.begin(0);
        let rows: Vec<i64> = (0..300).collect();
        let changes = rows.iter().map(|id| update(ts, *id, &wide));
        node.finish(0, ts, changes.collect());
        let (log, thread) = LogClient::start(node.open_log()).unwrap();
        let (plane, streams) = Plane::new(events, node.clock.clone(), log);
        let shared = plane.shared();
        shared.drain();
        let request = request(None, false);
        let (mut got, mut pieces) = (Vec::new(), 0);
        wait(async {
            let mut reader = Reader::new(&shared, &request);
            while let Some(piece) = reader.next().await.unwrap() {
                let piece = piece.events(&request.delegate).await.unwrap();
                let ordinals = piece.iter().map(|event| i64::from(event.ordinal) - 1);
                assert!(ordinals.eq(ids(&piece)));
                got.extend(ids(&piece));
                reader.give_back();
                pieces += 1;
            }
        });
        assert_eq!(got, rows);
        assert!(pieces > 80);
        assert!(node.log.given.load(Ordering::Relaxed) <= pieces * PAGE_PARTS as u64);
        drop((plane, shared, streams));
        thread.join().unwrap();
    }
}
