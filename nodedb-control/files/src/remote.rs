//! Reads files in a bucket by range requests, so that only the footer and the wanted column chunks are transferred.
//!
//! Every request names the object's version. So a statement fails rather than mix two versions of a file.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use nodedb_types::{Failure, Result, budget};
use parquet::file::reader::{ChunkReader, Length};

use crate::bucket::{Bucket, Entry, OpenBucket};
use crate::location::Url;

/// Requests that a statement sends at a time.
pub(crate) const REQUESTS_MAX: usize = 16;
/// So much of a Parquet file's end is read first. A longer footer takes a second request.
const TAIL_BYTES: u64 = 4 << 10;
/// The length of the footer and the magic.
const TRAILER_BYTES: usize = 8;
/// The bytes that are read ahead for all columns of a row group together, and the limits for one column.
const AHEAD_BYTES: u64 = 16 << 20;
const WINDOW_BYTES_MIN: u64 = 64 << 10;
const WINDOW_BYTES_MAX: u64 = 4 << 20;
/// So much work makes the thread check whether its statement was cancelled.
const CHECK_UNITS: usize = 1 << 16;

/// Opens a bucket for the running statement. A cancel or a timeout ends each wait for it.
pub(crate) fn bucket(open: OpenBucket, url: &Url) -> Result<Arc<dyn Bucket>> {
    // A worker hands the work to another thread instead of waiting (O1).
    budget::before_effect();
    let check = || {
        budget::scope(|| {
            budget::spend(CHECK_UNITS);
            Ok(())
        })
    };
    open(url, Arc::new(check))
}

/// One version of a file in a bucket.
#[derive(Clone)]
pub(crate) struct Object {
    pub bucket: Arc<dyn Bucket>,
    pub entry: Entry,
    /// The end of a Parquet file, with its whole footer. It is empty until [`read_footers`].
    pub tail: Bytes,
}

impl Object {
    /// The range before `tail` that must be read next for the footer, if there is one.
    fn missing_tail(&self) -> Option<Range<u64>> {
        let wanted = match self.tail.last_chunk::<TRAILER_BYTES>() {
            Some(&[a, b, c, d, b'P', b'A', b'R', b'1']) => {
                u64::from(u32::from_le_bytes([a, b, c, d])) + TRAILER_BYTES as u64
            }
            _ => TAIL_BYTES,
        };
        Some(self.entry.bytes.saturating_sub(wanted)..self.tail_start())
            .filter(|range| !range.is_empty())
    }

    fn tail_start(&self) -> u64 {
        self.entry.bytes.saturating_sub(self.tail.len() as u64)
    }
}

/// Reads the footers of Parquet files in one bucket, all at once.
pub(crate) fn read_footers(mut objects: Vec<&mut Object>) -> Result<()> {
    for _ in 0..2 {
        objects.retain(|object| object.missing_tail().is_some());
        let Some(first) = objects.first() else { break };
        let ranges = objects
            .iter()
            .filter_map(|object| Some((&object.entry, object.missing_tail()?)));
        let ranges: Vec<_> = ranges.collect();
        budget::scope(|| {
            budget::reserve(
                ranges
                    .iter()
                    .map(|(_, range)| (range.end - range.start) as usize)
                    .sum(),
            );
            Ok(())
        })?;
        let read = first.bucket.ranges(&ranges)?;
        for (object, bytes) in objects.iter_mut().zip(read) {
            object.tail = [&bytes[..], &object.tail[..]].concat().into();
        }
    }
    Ok(())
}

/// A range of the file that is read from its beginning to its end, such as a column chunk.
struct Chunk {
    end: u64,
    group: usize,
    /// The bytes that were fetched last, with their position. `None` before the first request.
    window: Option<(u64, Bytes)>,
}

#[derive(Default)]
struct Progress {
    /// By the position at which they begin.
    chunks: BTreeMap<u64, Chunk>,
    window_bytes: u64,
    /// Why a request has failed. A decoder would report that as a damaged file.
    failure: Option<Failure>,
}

/// A file in a bucket that is being read. Clones share what is fetched.
#[derive(Clone)]
pub(crate) struct Reader(Arc<(Object, Mutex<Progress>)>);

impl Reader {
    pub fn new(object: &Object) -> Reader {
        Reader(Arc::new((object.clone(), Mutex::default())))
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.0.1.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Announces the column chunks that will be read in each row group. The chunks of a group are fetched together.
    pub fn expect(&self, groups: Vec<Vec<Range<u64>>>) {
        let mut progress = self.progress();
        let columns = groups.first().map_or(0, Vec::len).max(1) as u64;
        progress.window_bytes = (AHEAD_BYTES / columns).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
        for (group, chunks) in groups.into_iter().enumerate() {
            for Range { start, end } in chunks.into_iter().filter(|range| !range.is_empty()) {
                progress.chunks.insert(
                    start,
                    Chunk {
                        end,
                        group,
                        window: None,
                    },
                );
            }
        }
    }

    /// Returns the failure of a request if there was one, and otherwise `reported`.
    pub fn cause(&self, reported: Failure) -> Failure {
        self.progress().failure.take().unwrap_or(reported)
    }

    pub fn cursor(&self, at: u64) -> Cursor {
        let (reader, ahead) = (self.clone(), Bytes::new());
        Cursor { reader, at, ahead }
    }

    /// Returns some bytes from a position on. They are empty only at the end of the file.
    fn bytes_from(&self, at: u64) -> Result<Bytes> {
        let (object, tail_start) = (&self.0.0, self.0.0.tail_start());
        if at >= tail_start {
            return Ok(object
                .tail
                .slice(object.tail.len().min((at - tail_start) as usize)..));
        }
        // No lock is held during the wait, which a cancel may interrupt.
        let (starts, ranges): (Vec<_>, Vec<_>) = {
            let progress = self.progress();
            let range = |from: u64, end: u64, bytes: u64| {
                (&object.entry, from..end.min(tail_start).min(from + bytes))
            };
            match progress
                .chunks
                .range(..=at)
                .next_back()
                .filter(|(_, own)| at < own.end)
            {
                None => (
                    vec![u64::MAX],
                    vec![range(at, tail_start, WINDOW_BYTES_MAX)],
                ),
                Some((
                    _,
                    Chunk {
                        window: Some((from, bytes)),
                        ..
                    },
                )) if (*from..from + bytes.len() as u64).contains(&at) => {
                    return Ok(bytes.slice((at - from) as usize..));
                }
                Some((&start, own)) => {
                    let later = progress
                        .chunks
                        .range(start..tail_start)
                        .take_while(|(_, other)| other.group == own.group);
                    later
                        .filter(|(from, other)| **from == start || other.window.is_none())
                        .take(REQUESTS_MAX)
                        .map(|(&from, chunk)| {
                            (from, range(from.max(at), chunk.end, progress.window_bytes))
                        })
                        .unzip()
                }
            }
        };
        let read = object.bucket.ranges(&ranges)?;
        let mut progress = self.progress();
        for ((start, (_, range)), bytes) in starts.iter().zip(&ranges).zip(&read) {
            if let Some(chunk) = progress.chunks.get_mut(start) {
                chunk.window = Some((range.start, bytes.clone()));
            }
        }
        Ok(read[0].clone())
    }
}

impl Length for Reader {
    fn len(&self) -> u64 {
        self.0.0.entry.bytes
    }
}

impl ChunkReader for Reader {
    type T = Cursor;

    fn get_read(&self, start: u64) -> parquet::errors::Result<Cursor> {
        Ok(self.cursor(start))
    }

    fn get_bytes(&self, start: u64, length: usize) -> parquet::errors::Result<Bytes> {
        let end = start.saturating_add(length as u64);
        if end > self.len() {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        let mut bytes = vec![0; length];
        self.cursor(start).read_exact(&mut bytes)?;
        // After the last page of a chunk its window is freed.
        if let Some((_, chunk)) = self.progress().chunks.range_mut(..end).next_back()
            && chunk.end == end
        {
            chunk.window = Some((end, Bytes::new()));
        }
        Ok(bytes.into())
    }
}

/// Reads a file in a bucket sequentially.
pub(crate) struct Cursor {
    reader: Reader,
    at: u64,
    ahead: Bytes,
}

impl Read for Cursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.ahead.is_empty() {
            self.ahead = self.reader.bytes_from(self.at).map_err(|failure| {
                io::Error::other(
                    self.reader
                        .progress()
                        .failure
                        .insert(failure)
                        .message()
                        .to_owned(),
                )
            })?;
        }
        let taken = self.ahead.split_to(buffer.len().min(self.ahead.len()));
        buffer[..taken.len()].copy_from_slice(&taken);
        self.at += taken.len() as u64;
        Ok(taken.len())
    }
}
