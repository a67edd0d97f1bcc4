//! Fetches the wanted chunks of a set's row groups, in order, and verifies them (H5).
//!
//! At first one row group is requested, so that a `LIMIT` stays cheap. That number doubles with each group that is taken,
//! until the requests under way reach [`AHEAD_BYTES_MAX`] or [`AHEAD_REQUESTS_MAX`].

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use nodedb_expr::catalog::file_sets::CountBytes;
use nodedb_types::{Result, budget};

use super::folder::{Folder, Request, verify};
use super::list::{self, Chunk, Group, List};
use super::statistics::Statistics;

/// The limits of what a scan has requested and not taken (B1). A single row group may exceed them.
const AHEAD_BYTES_MAX: u64 = 16 << 20;
const AHEAD_REQUESTS_MAX: usize = 32;
/// A longer range is read by several requests.
const REQUEST_BYTES_MAX: u64 = 8 << 20;
/// Chunks with at most so many bytes between them are read together.
const GAP_BYTES_MAX: u64 = 4 << 10;
/// The indexes that are read at once.
const INDEXES_MAX: usize = 8;

/// Whether a file or a row group may have rows that are wanted. The argument gives the statistics of a column of the set.
pub(super) type Filter = Box<dyn for<'a> Fn(&dyn Fn(usize) -> &'a Statistics) -> bool + Send>;

/// The wanted chunks of a row group.
struct Planned {
    file: usize,
    rows: u64,
    chunks: Vec<Chunk>,
    /// The ranges that cover the chunks, in ascending order.
    ranges: Vec<Range<u64>>,
}

/// The verified chunks of a row group.
pub(super) struct Fetched {
    pub rows: usize,
    pub chunks: Vec<Bytes>,
    pub decoded_bytes: usize,
}

pub(super) struct Fetcher {
    folder: Folder,
    list: List,
    /// The positions of the wanted columns in the list.
    columns: Vec<usize>,
    filter: Filter,
    count: CountBytes,
    /// The files that the filter accepts, and whose row groups are not planned yet.
    files: VecDeque<usize>,
    planned: VecDeque<Planned>,
    requested: VecDeque<(Planned, Vec<Request>)>,
    /// The most row groups in `requested`.
    window: usize,
}

impl Planned {
    fn new(file: usize, group: &Group, columns: &[usize]) -> Planned {
        let chunks = Vec::from_iter(columns.iter().map(|at| group.chunks[*at].clone()));
        let mut wanted = Vec::from_iter(chunks.iter().map(|chunk| chunk.range.clone()));
        wanted.sort_unstable_by_key(|range| range.start);
        let gap_max = match &wanted[..] {
            // Wider gaps are then too few to exceed the limit of requests.
            [first, .., last] if wanted.len() > AHEAD_REQUESTS_MAX => {
                (last.end - first.start) / AHEAD_REQUESTS_MAX as u64
            }
            _ => 0,
        };
        wanted.dedup_by(|next, range| {
            let is_near = next.start <= range.end + gap_max.max(GAP_BYTES_MAX);
            if is_near {
                range.end = next.end;
            }
            is_near
        });
        let ranges = wanted.into_iter().flat_map(|Range { start, end }| {
            let starts = (start..end).step_by(REQUEST_BYTES_MAX as usize);
            starts.map(move |start| start..end.min(start + REQUEST_BYTES_MAX))
        });
        Planned {
            file,
            rows: group.rows,
            chunks,
            ranges: ranges.collect(),
        }
    }

    fn bytes(&self) -> u64 {
        self.ranges.iter().map(|own| own.end - own.start).sum()
    }

    /// Cuts a chunk out of the contents of `ranges`.
    fn cut(&self, chunk: &Range<u64>, contents: &[Bytes]) -> Bytes {
        let parts = self
            .ranges
            .iter()
            .zip(contents)
            .filter_map(|(range, bytes)| {
                let (start, end) = (range.start.max(chunk.start), range.end.min(chunk.end));
                let within = |at: u64| (at - range.start) as usize;
                (start < end).then(|| bytes.slice(within(start)..within(end)))
            });
        match &parts.collect::<Vec<_>>()[..] {
            [whole] => whole.clone(),
            parts => {
                budget::reserve((chunk.end - chunk.start) as usize);
                parts.concat().into()
            }
        }
    }
}

impl Fetcher {
    pub fn new(
        folder: Folder,
        list: List,
        columns: Vec<usize>,
        filter: Filter,
        count: CountBytes,
    ) -> Fetcher {
        let files = (0..list.files.len())
            .filter(|number| filter(&|at| &list.files[*number].columns[at].0))
            .collect();
        Fetcher {
            folder,
            list,
            columns,
            filter,
            count,
            files,
            planned: VecDeque::new(),
            requested: VecDeque::new(),
            window: 1,
        }
    }

    /// Plans the row groups of further files, until there is one or no file is left.
    fn plan(&mut self) -> Result<()> {
        let mut at_once = self.window;
        while self.planned.is_empty() && !self.files.is_empty() {
            let mut indexes = Vec::new();
            at_once = at_once.min(INDEXES_MAX).min(self.files.len());
            for number in self.files.drain(..at_once) {
                let checksum = self.list.files[number].index_checksum;
                let request = (number + 1 < self.list.files.len()).then(|| {
                    self.folder
                        .send_verified(&list::index_name(number), checksum)
                });
                indexes.push((number, request.transpose()?));
            }
            for (number, request) in indexes {
                let groups = match request {
                    Some(request) => {
                        let index = request.wait()?;
                        (self.count)(index.len() as u64)?;
                        list::decode_index(&index, self.list.columns.len())?
                    }
                    None => std::mem::take(&mut self.list.last_groups),
                };
                let wanted = budget::ticking(&groups)
                    .filter(|group| (self.filter)(&|at| &group.chunks[at].statistics));
                (self.planned).extend(wanted.map(|own| Planned::new(number, own, &self.columns)));
            }
            at_once *= 2;
        }
        Ok(())
    }

    /// Requests the first row group if that needs no wait and at most `bytes_max` bytes.
    pub fn begin(&mut self, bytes_max: u64) -> Result<()> {
        if self.list.files.len() > 1 {
            return Ok(());
        }
        self.plan()?;
        match self.planned.front() {
            Some(first) if first.bytes() <= bytes_max => self.request(),
            _ => Ok(()),
        }
    }

    /// Requests row groups until the window is full.
    fn request(&mut self) -> Result<()> {
        while self.requested.len() < self.window {
            self.plan()?;
            let all = self.requested.iter().map(|(group, _)| group);
            let all = all.chain(self.planned.front());
            let bytes: u64 = all.clone().map(Planned::bytes).sum();
            let requests: usize = all.map(|group| group.ranges.len()).sum();
            let has_room = self.requested.is_empty()
                || bytes <= AHEAD_BYTES_MAX && requests <= AHEAD_REQUESTS_MAX;
            let Some(group) = self.planned.pop_front_if(|_| has_room) else {
                break;
            };
            (self.count)(group.bytes())?;
            budget::reserve(bytes as usize);
            let name = list::file_name(group.file);
            let requests = group.ranges.iter();
            let requests = requests.map(|range| self.folder.send(&name, Some(range.clone())));
            let requests = requests.collect::<Result<_>>()?;
            self.requested.push_back((group, requests));
        }
        Ok(())
    }

    pub fn next(&mut self) -> Result<Option<Fetched>> {
        self.request()?;
        let Some((group, requests)) = self.requested.pop_front() else {
            return Ok(None);
        };
        self.window = AHEAD_REQUESTS_MAX.min(2 * self.window);
        let contents = requests.into_iter().map(Request::wait);
        let contents = contents.collect::<Result<Vec<_>>>()?;
        let url = self.folder.url_of(&list::file_name(group.file));
        let chunks = group.chunks.iter().map(|chunk| {
            let bytes = group.cut(&chunk.range, &contents);
            verify(&url, &bytes, chunk.checksum).map(|()| bytes)
        });
        Ok(Some(Fetched {
            rows: group.rows as usize,
            chunks: chunks.collect::<Result<_>>()?,
            decoded_bytes: group
                .chunks
                .iter()
                .map(|own| own.decoded_bytes as usize)
                .sum(),
        }))
    }
}
