//! Serves consumers: pages of some collections' events as they are stored, and waits for new ones.
//!
//! Each request stands alone, so a consumer that is slow or paused holds nothing here.
//!
//! A consumer counts the events of a commit, and may continue after a restart with the log where it began with the window.
//! So both must give a commit in the same order. They do, except for the rows of a bulk load, which are therefore always
//! read from the log.

use std::rc::Rc;
use std::sync::Arc;

use futures::future::{Either, select};
use nodedb_bridge::port::{EventPosition, FeedAnswer, FeedPage, FeedRequest, LogQuery};
use nodedb_types::limits::{LOAD_BYTES_MIN, STREAM_LOG_PAGE_BYTES, STREAM_PAGE_BYTES};
use nodedb_types::{CollectionId, CommitTs, Result, threshold};

use crate::bus::{Next, batch_bytes};
use crate::shared::{Counted, Shared};

/// While other tables are written, a wait ends after this time, so that the consumer can record its progress.
const PROGRESS_MS: u64 = 1000;
const NO_END: CommitTs = CommitTs(u64::MAX);

/// Answers one request of an event consumer: either reads a page of write events, or waits until there are new ones. It
/// stops early if the consumer no longer waits for the answer.
pub async fn serve(shared: Rc<Shared>, request: FeedRequest, mut answer: FeedAnswer) {
    let _open = Counted::new(&shared.feed_requests);
    shared.feed_requested_at.set(shared.bus.borrow().now());
    let work = std::pin::pin!(async {
        match request {
            FeedRequest::Page {
                collections,
                from,
                until,
            } => page(&shared, collections, from, until).await,
            FeedRequest::Wait { collections, from } => Ok(FeedPage {
                batches: Vec::new(),
                next: EventPosition::at(wait(&shared, collections, from).await),
            }),
        }
    });
    let page = match select(work, answer.cancellation()).await {
        Either::Left((page, _)) => page,
        Either::Right(_) => return,
    };
    // The consumer may have gone since.
    let _ = answer.send(page);
}

async fn page(
    shared: &Shared,
    collections: Arc<[CollectionId]>,
    from: EventPosition,
    until: CommitTs,
) -> Result<FeedPage> {
    let after = |commit_ts: CommitTs| CommitTs(commit_ts.0 + 1);
    let before = loop {
        // Taken before the look, so that news in between is not missed.
        let news = shared.news.notified();
        let next = shared
            .bus
            .borrow()
            .next(&collections, from, until, STREAM_PAGE_BYTES);
        match next {
            Next::Wait if shared.drain() => {}
            Next::Wait => news.await,
            // Not limited to `until`, so that a gap is reported with its real end.
            Next::Log { .. } => match shared.bus.borrow().next(&collections, from, NO_END, 0) {
                Next::Log { before } => break before,
                _ => unreachable!("the window has not moved"),
            },
            // Only the log gives positions within a commit.
            Next::Window(..) if from != EventPosition::at(from.commit_ts) => {
                break after(from.commit_ts);
            }
            Next::Window(mut batches, mut next) => {
                if next != EventPosition::at(next.commit_ts) {
                    let end = after(next.commit_ts);
                    let rest = shared
                        .bus
                        .borrow()
                        .next(&collections, next, end, usize::MAX);
                    if let Next::Window(rest, _) = rest {
                        batches.extend(rest);
                    }
                    next = EventPosition::at(end);
                }
                if batches
                    .iter()
                    .map(|batch| batch_bytes(batch))
                    .sum::<usize>()
                    >= threshold(LOAD_BYTES_MIN, 256)
                {
                    break next.commit_ts;
                }
                return Ok(FeedPage { batches, next });
            }
        }
    };
    let query = LogQuery {
        collections,
        from: Some(from),
        since: CommitTs(0),
        before,
        until,
        retention_bytes: u64::MAX,
        bytes_max: STREAM_LOG_PAGE_BYTES,
    };
    loop {
        let (page, _permit) = shared
            .log
            .page(query.clone(), shared.permit().await, None)
            .await?;
        if !page.again {
            return Ok(FeedPage {
                batches: page.batches.into_iter().map(Into::into).collect(),
                next: page.next.unwrap_or(EventPosition::at(before.min(until))),
            });
        }
    }
}

/// Returns a timestamp below which the collections have no events from `begin` on.
async fn wait(shared: &Shared, mut collections: Vec<CollectionId>, begin: CommitTs) -> CommitTs {
    collections.sort_unstable();
    let mut from = begin;
    loop {
        let news = shared.news.notified();
        {
            let bus = shared.bus.borrow();
            match bus.next(&collections, EventPosition::at(from), NO_END, 1) {
                Next::Wait => {}
                Next::Window(batches, _) if batches.is_empty() => {}
                Next::Window(..) | Next::Log { .. } => return from,
            }
            from = from.max(bus.final_before());
        }
        if from.unix_ms() > begin.unix_ms() + PROGRESS_MS {
            return from;
        }
        news.await;
    }
}
