//! Lists the chains in the log's directory, finds their ends and removes their segments.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::codec::{ChainEnd, ChainId, Position, RecordKind};
use super::error::WalError;
use super::reader::ChainReader;
use super::segment::{parse_segment_name, segment_name};
use crate::inventory;
use crate::io::{IoError, IoErrorKind, IoHandle, OpenMode};

/// A WAL chain: the log that one core wrote during one run of the server. The struct lists the chain's segments. It also
/// has the chain's end position, if a newer chain has recorded it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Chain {
    pub id: ChainId,
    /// The numbers of this WAL chain's segment files that exist on disk, in ascending order.
    pub segments: Vec<u32>,
    /// The position at which this log ends, if it is known. If it is `None`, the end must be found by reading the log.
    pub end: Option<Position>,
}

/// Returns the WAL directory `<data>/wal`, and creates it durably if it is missing.
pub async fn open_dir(io: &IoHandle, data_dir: &Path) -> Result<PathBuf, WalError> {
    let dir = data_dir.join("wal");
    match io.create_dir(&*dir).await {
        Ok(())
        | Err(IoError {
            kind: IoErrorKind::Exists,
            ..
        }) => {}
        Err(error) => return Err(error.into()),
    }
    io.sync_dir(data_dir).await?;
    Ok(dir)
}

/// Lists the WAL chains in `dir`. A chain is the log that one core wrote during one run of the server. The result is
/// ordered by run, and then by core.
///
/// Newer chains record where older ones end, and these ends are included. Fails with [`WalError::Corrupt`] if two
/// chains record different ends for the same chain.
pub async fn scan_chains(
    io: &Rc<IoHandle>,
    dir: &Path,
    database: u64,
) -> Result<Vec<Chain>, WalError> {
    let segments = list_segments(io, dir).await?;
    let ends = all_logged_ends(io, dir, database, &segments).await?;
    let chain = |(id, segments)| Chain {
        id,
        segments,
        end: ends.get(&id).copied(),
    };
    Ok(segments.into_iter().map(chain).collect())
}

/// Lists the numbers of the existing WAL segments of each chain, in ascending order.
pub async fn list_segments(
    io: &Rc<IoHandle>,
    dir: &Path,
) -> Result<BTreeMap<ChainId, Vec<u32>>, WalError> {
    let mut segments: BTreeMap<ChainId, Vec<u32>> = BTreeMap::new();
    for name in io.list_dir(dir).await? {
        if let Some((chain, segment)) = parse_segment_name(&name) {
            segments.entry(chain).or_default().push(segment);
        }
    }
    segments.values_mut().for_each(|all| all.sort_unstable());
    Ok(segments)
}

/// Returns where each older WAL chain ends. A chain is the log that one core wrote during one run of the server, and
/// the chains of later runs record its end. The result includes chains whose files have since been removed.
///
/// Fails with [`WalError::Corrupt`] if two chains record different ends for the same chain.
pub async fn all_logged_ends(
    io: &Rc<IoHandle>,
    dir: &Path,
    database: u64,
    segments: &BTreeMap<ChainId, Vec<u32>>,
) -> Result<BTreeMap<ChainId, Position>, WalError> {
    let mut ends: BTreeMap<ChainId, Position> = BTreeMap::new();
    for (&id, segments) in segments {
        let chain = Chain {
            id,
            segments: segments.clone(),
            end: None,
        };
        for ChainEnd { chain, end } in logged_ends(io, dir, database, &chain).await? {
            if *ends.entry(chain).or_insert(end) != end {
                let what = "two later log chains disagree about where this chain ends";
                return Err(WalError::Corrupt {
                    chain,
                    position: end,
                    what,
                });
            }
        }
    }
    Ok(ends)
}

/// The ends of older chains that a chain begins with.
async fn logged_ends(
    io: &Rc<IoHandle>,
    dir: &Path,
    database: u64,
    chain: &Chain,
) -> Result<Vec<ChainEnd>, WalError> {
    let mut ends = Vec::new();
    if chain.segments.first() != Some(&0) {
        return Ok(ends);
    }
    let mut reader = ChainReader::new(Rc::clone(io), dir, database, chain, None);
    let mut leading = true;
    while leading {
        let Some(frame) = reader.next_valid().await? else {
            break;
        };
        for record in frame.records() {
            leading &= record.header.kind == RecordKind::ChainEnd;
            if leading {
                let what = "the record of an older chain's end is invalid";
                let end = ChainEnd::decode(record.payload);
                ends.push(end.ok_or(WalError::Corrupt {
                    chain: chain.id,
                    position: frame.position(),
                    what,
                })?);
            }
        }
    }
    reader.close().await?;
    Ok(ends)
}

/// Returns the number (*epoch*) for the server run that is starting. It is one more than the highest epoch among
/// `chains`, the WALs of earlier runs.
pub fn next_epoch(chains: &[Chain]) -> u32 {
    chains.iter().map(|chain| chain.id.epoch).max().unwrap_or(0) + 1
}

/// Returns the number (*epoch*) for the server run that is starting. It is one more than the highest epoch found in
/// `names`, the file names in the WAL directory.
pub fn epoch_after(names: &[String]) -> u32 {
    let epochs = names.iter().filter_map(|name| parse_segment_name(name));
    epochs.map(|(chain, _)| chain.epoch).max().unwrap_or(0) + 1
}

/// The length of a file of the log, or 0 if it is lost.
pub async fn file_bytes(io: &IoHandle, path: PathBuf) -> Result<u64, IoError> {
    let file = match io.open(path, OpenMode::READ).await {
        Err(error) if error.kind == IoErrorKind::NotFound => return Ok(0),
        file => file?,
    };
    let bytes = io.size(file).await;
    io.close(file).await.and(bytes)
}

impl Chain {
    /// Returns where to start reading this WAL chain (one core's log for one run of the server). This is normally the start
    /// of its oldest segment file.
    ///
    /// Segment 0 is skipped if the segments directly after it were removed. It was then kept only because it records where
    /// older chains end.
    pub fn beginning(&self) -> Position {
        match self.segments[..] {
            [0, next, ..] if next > 1 => Position::new(next, 0),
            [first, ..] => Position::new(first, 0),
            [] => Position::START,
        }
    }

    /// Returns each segment with the bytes that it takes on the disk. `is_shrunk` says whether [`Chain::shrink`] has worked.
    pub async fn allocated(
        &self,
        io: &IoHandle,
        dir: &Path,
        is_shrunk: bool,
    ) -> Result<Vec<(u32, u64)>, WalError> {
        let mut all = Vec::with_capacity(self.segments.len());
        for &segment in &self.segments {
            let bytes = match self.end {
                Some(end) if is_shrunk && segment == end.segment() => u64::from(end.offset()),
                _ => file_bytes(io, dir.join(segment_name(self.id, segment))).await?,
            };
            all.push((segment, bytes));
        }
        Ok(all)
    }

    /// Returns the space behind the chain's end to the file system. The segment keeps its length. Returns false if the space
    /// stays allocated, as on a file system without holes.
    ///
    /// Call it only after a later chain has logged where this one ends.
    pub async fn shrink(&self, io: &IoHandle, dir: &Path) -> bool {
        let Some(end) = self
            .end
            .filter(|end| self.segments.contains(&end.segment()))
        else {
            return true;
        };
        let path = dir.join(segment_name(self.id, end.segment()));
        let file = match io.open(path, OpenMode::WRITE).await {
            Ok(file) => file,
            Err(error) => return error.kind == IoErrorKind::NotFound,
        };
        let used = u64::from(end.offset());
        let released = match io.size(file).await {
            Ok(bytes) if bytes > used => io.release(file, used, bytes - used).await,
            other => other.map(drop),
        };
        io.close(file).await.and(released).is_ok()
    }

    /// Removes the WAL segment files that lie after the end of this chain, and returns how many it removed. They are unused
    /// or hold a torn write. The chain is one core's log from an earlier run of the server.
    ///
    /// Call it only after every core's new log has recorded where this chain ends.
    pub async fn trim(&mut self, io: &IoHandle, dir: &Path) -> Result<usize, WalError> {
        let end = self
            .end
            .expect("the end of a chain that is trimmed has been logged");
        self.remove(io, dir, |segment| Position::new(segment, 0) >= end)
            .await
    }

    /// Removes the WAL segment files that lie wholly before `position`, and returns how many it removed. This chain is one
    /// core's log from an earlier run of the server. A position past its last segment removes all segments.
    ///
    /// A chain's first segment records where earlier chains end. Set `names_ends` to keep that segment. For the same
    /// reason, chains must be released oldest first.
    pub async fn release_before(
        &mut self,
        io: &IoHandle,
        dir: &Path,
        position: Position,
        names_ends: bool,
    ) -> Result<usize, WalError> {
        self.remove(io, dir, |segment| {
            segment < position.segment() && !(names_ends && segment == 0)
        })
        .await
    }

    /// Removes all segments of the WAL chain.
    pub async fn release(&mut self, io: &IoHandle, dir: &Path) -> Result<usize, WalError> {
        self.remove(io, dir, |_| true).await
    }

    async fn remove(
        &mut self,
        io: &IoHandle,
        dir: &Path,
        unneeded: impl Fn(u32) -> bool,
    ) -> Result<usize, WalError> {
        debug_assert!(
            self.segments.is_sorted(),
            "segments are removed oldest first"
        );
        let before = self.segments.len();
        let mut going = self.segments.clone();
        going.retain(|&segment| unneeded(segment));
        let paths: Vec<_> = going
            .iter()
            .map(|&n| dir.join(segment_name(self.id, n)))
            .collect();
        let data_dir = dir.parent().unwrap_or(dir);
        let left_out = |&n: &u32| inventory::left_out(data_dir, &segment_name(self.id, n));
        let mut entries: Vec<_> = going.iter().map(left_out).collect();
        entries.extend_from_slice(&paths);
        inventory::forget(io, &entries).await?;
        for (segment, path) in going.into_iter().zip(paths) {
            io.remove(path).await?;
            self.segments.retain(|&kept| kept != segment);
        }
        let removed = before - self.segments.len();
        if removed > 0 {
            io.sync_dir(dir).await?;
        }
        Ok(removed)
    }
}
