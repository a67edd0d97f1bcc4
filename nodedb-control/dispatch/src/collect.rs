//! Reads complete replies: the single reply of one core, or the replies of several cores as one.

use std::future::poll_fn;
use std::task::Poll;

use arrow::array::RecordBatch;
use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_bridge::plan::{LockWait, Locked, ScanReport, TextStatistics};
use nodedb_bridge::reply::{Frame, ReplyReader};
use nodedb_bridge::report::CoreReport;
use nodedb_types::{CommitTs, Failure, Result, TxnId};

use super::Dispatcher;

/// Returns the internal error for a reply stream that closed without a final frame, which means that the core dropped the
/// request.
pub fn broken_off() -> Failure {
    Failure::internal("a core dropped a request without an answer")
}

/// Returns the internal error for a reply frame of a kind that the request should not produce.
pub fn unexpected(frame: &Frame) -> Failure {
    let kind = match frame {
        Frame::Batch(_) | Frame::Found(_) => "rows",
        Frame::Row(_) => "a row",
        Frame::Count(_) => "a count",
        Frame::Written(_) => "a number of written rows",
        Frame::Answers(_) => "answers of key operations",
        Frame::Statistics(_) => "statistics",
        Frame::Vote { .. } => "a vote",
        Frame::Committed(_) => "a commit",
        Frame::NewestCommits(_) => "the newest commits",
        Frame::Locked(_) => "locked rows",
        Frame::Waits(_) => "waits for locks",
        Frame::Report(_) | Frame::Space(_) | Frame::Retained(_) => "a report",
        Frame::Progress { .. } => "progress",
        Frame::End(_) => "the end",
        Frame::Failed(_) => "a failure",
    };
    Failure::internal(format!("unexpected reply from a core: {kind}"))
}

/// A core's reply to the prepare request of a two-phase commit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Vote {
    /// The core has prepared the transaction and waits for the commit decision. The list has extra transaction ids that
    /// must commit together with it: a bulk load logs its rows in chunks, each under its own id. The number counts the rows that
    /// have events.
    Ready(Vec<TxnId>, u64),
    /// The core has committed the transaction at this timestamp. In two-phase commit, the core that is asked last can
    /// commit at once, because all other cores have prepared.
    Committed(CommitTs),
}

/// The reply streams of several cores, which are read together.
pub struct Gathered {
    /// By position; none where the stream has ended.
    readers: Vec<Option<ReplyReader>>,
}

/// Implements [`Gathered::drain`]. It removes each stream that has ended or is no longer needed.
pub(crate) fn drain(
    readers: &mut [Option<ReplyReader>],
    mut take: impl FnMut(usize, Frame) -> Result<()>,
) -> impl Future<Output = Result<()>> {
    let mut failed = None;
    poll_fn(move |cx| {
        let mut at = 0;
        let mut is_waiting = false;
        while at < readers.len() {
            let Some(reader) = &mut readers[at] else {
                at += 1;
                continue;
            };
            match reader.poll_next(cx) {
                Poll::Ready(Some(Frame::End(_))) => readers[at] = None,
                Poll::Ready(Some(Frame::Failed(failure))) if failure.is_of_values() => {
                    readers[at..].fill_with(|| None);
                    failed = Some(failure);
                }
                Poll::Ready(Some(Frame::Failed(failure))) => return Poll::Ready(Err(failure)),
                Poll::Ready(Some(_)) if failed.is_some() => {}
                Poll::Ready(Some(frame)) => take(at, frame)?,
                Poll::Ready(None) => return Poll::Ready(Err(broken_off())),
                Poll::Pending => {
                    is_waiting = true;
                    at += 1;
                }
            }
        }
        if is_waiting {
            Poll::Pending
        } else {
            Poll::Ready(failed.take().map_or(Ok(()), Err))
        }
    })
}

impl Gathered {
    pub fn new(readers: Vec<ReplyReader>) -> Gathered {
        Gathered {
            readers: readers.into_iter().map(Some).collect(),
        }
    }

    fn len(&self) -> usize {
        self.readers.len()
    }

    /// Reads the replies of all cores to their end. `take` gets the index of the reply stream and each data frame.
    ///
    /// If a core fails, the other requests are cancelled. For a data error, such as a division by zero, it first waits for
    /// the lower-numbered cores and returns the error of the lowest one. So the reported error does not depend on timing.
    pub async fn drain(mut self, take: impl FnMut(usize, Frame) -> Result<()>) -> Result<()> {
        drain(&mut self.readers, take).await
    }

    /// Collects the row batches of each reply stream, and charges them to `account` as they arrive.
    pub async fn batches(self, account: &MemoryAccount) -> Result<Vec<Vec<RecordBatch>>> {
        let mut parts = vec![Vec::new(); self.len()];
        self.drain(|at, frame| match frame {
            Frame::Batch(batch) => {
                account.charge(batch.get_array_memory_size())?;
                parts[at].push(batch);
                Ok(())
            }
            other => Err(unexpected(&other)),
        })
        .await?;
        Ok(parts)
    }

    /// Returns the sum of the counts that the cores reply with.
    pub async fn count(self) -> Result<u64> {
        let counts = self.each(|frame| match frame {
            Frame::Count(n) => Ok(n),
            other => Err(other),
        });
        Ok(counts.await?.into_iter().sum())
    }

    /// Merges the full-text statistics that the cores reply with.
    pub async fn statistics(self) -> Result<TextStatistics> {
        let parts = self.each(|frame| match frame {
            Frame::Statistics(part) => Ok(part),
            other => Err(other),
        });
        let mut all = TextStatistics::default();
        for part in parts.await? {
            all.merge(&part);
        }
        Ok(all)
    }

    /// The answers, of which each stream has one of one kind.
    async fn each<T>(
        self,
        kind: impl Fn(Frame) -> std::result::Result<T, Frame>,
    ) -> Result<Vec<T>> {
        let mut got: Vec<Option<T>> = std::iter::repeat_with(|| None).take(self.len()).collect();
        self.drain(|at, frame| {
            if got[at].is_some() {
                return Err(unexpected(&frame));
            }
            got[at] = Some(kind(frame).map_err(|frame| unexpected(&frame))?);
            Ok(())
        })
        .await?;
        got.into_iter()
            .map(|one| one.ok_or_else(broken_off))
            .collect()
    }
}

impl Dispatcher {
    /// Reads a reply stream to its end, and passes each data frame to `take`. Returns the core's scan report, if it sent
    /// one.
    pub async fn drain(
        &self,
        mut reader: ReplyReader,
        mut take: impl FnMut(Frame) -> Result<()>,
    ) -> Result<Option<Box<ScanReport>>> {
        loop {
            match reader.next().await {
                Some(Frame::End(report)) => return Ok(report),
                Some(Frame::Failed(failure)) => return Err(failure),
                Some(frame) => take(frame)?,
                None => return Err(broken_off()),
            }
        }
    }

    /// Waits for a reply without data, which confirms that the work is done and durable.
    pub async fn done(&self, reader: ReplyReader) -> Result<()> {
        self.drain(reader, |frame| Err(unexpected(&frame))).await?;
        Ok(())
    }

    /// Waits for all replies to end, even if one fails, and then returns the first failure.
    pub async fn all_done(&self, readers: Vec<ReplyReader>) -> Result<()> {
        let mut all = Ok(());
        // Each reply is one frame, so reading them in order blocks no core.
        for reader in readers {
            let end = self.done(reader).await;
            all = all.and(end);
        }
        all
    }

    /// Reads a core's reply to a write request. Returns the rows for `RETURNING` and the number of rows changed.
    pub async fn written(&self, reader: ReplyReader) -> Result<(Vec<RecordBatch>, u64)> {
        let (mut batches, mut rows) = (Vec::new(), 0);
        self.drain(reader, |frame| match frame {
            Frame::Batch(batch) => {
                batches.push(batch);
                Ok(())
            }
            Frame::Written(n) => {
                rows = n;
                Ok(())
            }
            other => Err(unexpected(&other)),
        })
        .await?;
        Ok((batches, rows))
    }

    /// Reads a reply that holds the results of key operations, such as Redis commands.
    pub async fn answers(&self, reader: ReplyReader) -> Result<Vec<Box<[u8]>>> {
        self.one(reader, |frame| match frame {
            Frame::Answers(answers) => Ok(answers),
            other => Err(other),
        })
        .await
    }

    pub async fn batches(&self, reader: ReplyReader) -> Result<Vec<RecordBatch>> {
        let mut batches = Vec::new();
        self.drain(reader, |frame| match frame {
            Frame::Batch(batch) => {
                batches.push(batch);
                Ok(())
            }
            other => Err(unexpected(&other)),
        })
        .await?;
        Ok(batches)
    }

    /// Reads a reply that holds at most one row, and returns the row's encoded bytes.
    pub async fn row(&self, reader: ReplyReader) -> Result<Option<Box<[u8]>>> {
        let mut row = None;
        self.drain(reader, |frame| match frame {
            Frame::Row(bytes) => {
                row = Some(bytes);
                Ok(())
            }
            other => Err(unexpected(&other)),
        })
        .await?;
        Ok(row)
    }

    pub async fn vote(&self, reader: ReplyReader) -> Result<Vote> {
        self.one(reader, |frame| match frame {
            Frame::Vote {
                chunks, event_rows, ..
            } => Ok(Vote::Ready(chunks.into_vec(), event_rows)),
            Frame::Committed(commit_ts) => Ok(Vote::Committed(commit_ts)),
            other => Err(other),
        })
        .await
    }

    /// Reads the reply to a request for row locks, which has one outcome for each row.
    pub async fn locked(&self, reader: ReplyReader) -> Result<Vec<Locked>> {
        self.one(reader, |frame| match frame {
            Frame::Locked(rows) => Ok(rows),
            other => Err(other),
        })
        .await
    }

    pub async fn lock_waits(&self, reader: ReplyReader) -> Result<Vec<LockWait>> {
        self.one(reader, |frame| match frame {
            Frame::Waits(waits) => Ok(waits),
            other => Err(other),
        })
        .await
    }

    pub async fn report(&self, reader: ReplyReader) -> Result<CoreReport> {
        self.one(reader, |frame| match frame {
            Frame::Report(report) => Ok(*report),
            other => Err(other),
        })
        .await
    }

    /// An answer of exactly one frame of one kind.
    async fn one<T>(
        &self,
        reader: ReplyReader,
        kind: impl Fn(Frame) -> std::result::Result<T, Frame>,
    ) -> Result<T> {
        let mut got = None;
        self.drain(reader, |frame| {
            if got.is_some() {
                return Err(unexpected(&frame));
            }
            got = Some(kind(frame).map_err(|frame| unexpected(&frame))?);
            Ok(())
        })
        .await?;
        got.ok_or_else(broken_off)
    }
}
