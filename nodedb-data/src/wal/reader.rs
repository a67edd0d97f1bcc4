//! Reads a chain: for recovery, for backups, and for change streams that fell behind.
//!
//! Frames have no gaps. Each begins where the previous one ends, or at the start of the next
//! segment, and names that end. Sequence numbers only grow, so frames of a group that was abandoned
//! on a full disk are not mistaken for their replacements.

use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::chain::Chain;
use super::codec::{
    self, FRAME_ALIGNMENT, FRAME_HEADER_BYTES, FrameHeader, Position, Record, decode_record,
};
use super::error::WalError;
use super::segment::segment_name;
use crate::io::{AlignedBuf, FileId, IoError, IoErrorKind, IoHandle, OpenMode};

/// Bytes read at a time; a longer frame is read whole.
const WINDOW_BYTES: usize = 256 << 10;

/// A WAL frame that was read and found to be valid.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Frame {
    header: FrameHeader,
    payload: Vec<u8>,
}

impl Frame {
    /// The position in the WAL at which this frame (a checksummed batch of records) begins.
    pub fn position(&self) -> Position {
        self.header.position
    }

    /// The position in the WAL just after this frame (a checksummed batch of records).
    pub fn end(&self) -> Position {
        self.header.end()
    }

    /// Returns the frame's bytes as they are stored in the log.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.header.frame_bytes()];
        bytes[FRAME_HEADER_BYTES..][..self.payload.len()].copy_from_slice(&self.payload);
        self.header.finish(&mut bytes);
        debug_assert!(
            codec::frame_is_valid(&self.header, &bytes),
            "a copy of a valid frame is valid"
        );
        bytes
    }

    /// Iterates over the frame's records in the order in which they were appended.
    pub fn records(&self) -> impl Iterator<Item = Record<'_>> {
        let mut rest = &self.payload[..];
        std::iter::from_fn(move || {
            let (record, taken) = decode_record(rest)?;
            rest = &rest[taken..];
            Some(record)
        })
    }
}

/// Reads the valid frames (checksummed batches of records) of one WAL chain in order. A chain is the log that one core
/// wrote during one run of the server.
pub struct ChainReader {
    io: Rc<IoHandle>,
    dir: PathBuf,
    database: u64,
    chain: Chain,
    /// Bytes read at a time.
    window_bytes: usize,
    /// Where the last frame ended.
    at: Position,
    last_sequence: Option<u64>,
    open: Option<OpenSegment>,
    finished: bool,
}

struct OpenSegment {
    segment: u32,
    /// None when the segment does not exist.
    file: Option<FileId>,
    /// What has been read of it, from `window_start` on.
    window: AlignedBuf,
    window_start: usize,
}

impl ChainReader {
    /// Creates a reader for `chain`, which is one core's WAL for one run of the server. Reading starts at `from`, or at the
    /// oldest existing segment file if `from` is `None`.
    ///
    /// `from` must be a frame boundary, such as [`Frame::end`] or [`super::Durable::end`].
    pub fn new(
        io: Rc<IoHandle>,
        dir: &Path,
        database: u64,
        chain: &Chain,
        from: Option<Position>,
    ) -> ChainReader {
        let oldest = chain.segments.first().copied().unwrap_or(0);
        ChainReader {
            io,
            dir: dir.to_owned(),
            database,
            chain: chain.clone(),
            window_bytes: WINDOW_BYTES,
            at: from.unwrap_or(Position::new(oldest, 0)),
            last_sequence: None,
            open: None,
            finished: false,
        }
    }

    /// Shrinks the reader's buffer for a caller that will read only `bytes` bytes of the WAL chain.
    pub fn reading(mut self, bytes: u64) -> ChainReader {
        let bytes = bytes.min(WINDOW_BYTES as u64) as usize;
        self.window_bytes = bytes.max(FRAME_ALIGNMENT).next_multiple_of(FRAME_ALIGNMENT);
        self
    }

    /// Returns the next WAL frame, or `None` at the end of the chain. After that, [`ChainReader::end`] returns the end
    /// position.
    ///
    /// If the end was not known in advance, the reader syncs the chain before it returns `None`. This is needed because,
    /// after a process crash, readable frames may not have reached the disk yet.
    pub async fn next(&mut self) -> Result<Option<Frame>, WalError> {
        if self.finished {
            return Ok(None);
        }
        if let Some(end) = self.chain.end
            && self.at >= end
        {
            if self.at > end {
                return Err(self.corrupt("the log ends in the middle of a frame"));
            }
            return self.finish().await;
        }
        if let Some(frame) = self.next_valid().await? {
            return Ok(Some(frame));
        }
        if self.chain.end.is_some() {
            return Err(self.corrupt("an invalid frame precedes the recorded end of the log"));
        }
        if self.is_named_durable_later().await? {
            return Err(
                self.corrupt("a frame is invalid, although a later frame shows that it was synced")
            );
        }
        if let Some(found) = self.other_version().await? {
            let dir = self.dir.clone();
            return Err(WalError::OtherVersion { dir, found });
        }
        self.load(self.at, FRAME_HEADER_BYTES).await?;
        if let Some(file) = self.open.as_ref().and_then(|open| open.file) {
            self.io.sync(file).await?;
        }
        self.finish().await
    }

    /// Moves on to the next valid frame after [`ChainReader::next`] has failed at a damaged one. Returns false if there is
    /// none. The records in between are lost, so only a salvage may call this.
    pub async fn skip_damage(&mut self) -> Result<bool, WalError> {
        let (here, end) = (self.at, self.chain.end);
        let found = self.find_later(|header| {
            header.previous_end > here && end.is_none_or(|end| header.end() <= end)
        });
        let Some(header) = found.await? else {
            return Ok(false);
        };
        self.at = header.previous_end;
        Ok(true)
    }

    /// The position at which the last frame read ends. After [`ChainReader::next`] has returned `None`, this is the end of
    /// the WAL chain.
    pub fn end(&self) -> Position {
        self.at
    }

    /// Closes the reader's files. Call it when you stop reading before the end of the WAL chain.
    pub async fn close(mut self) -> Result<(), WalError> {
        self.finish().await.map(drop)
    }

    /// Reads the next valid WAL frame, from the current position or else from the start of the next segment. Returns `None`
    /// if there is none, which can mean either the end of the chain or corruption.
    pub(super) async fn next_valid(&mut self) -> Result<Option<Frame>, WalError> {
        let here = self.at;
        let mut found = self.frame_at(here).await?;
        if found.is_none() {
            found = self.frame_at(Position::new(here.segment() + 1, 0)).await?;
        }
        let Some(header) = found else { return Ok(None) };
        let window = self.open.as_ref().expect("a frame was found in it");
        let start = header.position.offset() as usize - window.window_start;
        let frame = &window.window[start..start + header.frame_bytes()];
        let payload = codec::payload(&header, frame).to_vec();
        self.at = header.end();
        assert!(self.at > here, "a reader only moves forward");
        self.last_sequence = Some(header.sequence);
        Ok(Some(Frame { header, payload }))
    }

    /// The header of the frame at `place` if it is valid and follows the last one.
    async fn frame_at(&mut self, place: Position) -> Result<Option<FrameHeader>, WalError> {
        let Some(header) = self.valid_at(place).await? else {
            return Ok(None);
        };
        let follows = match self.last_sequence {
            Some(last) => header.sequence > last && header.previous_end == self.at,
            // The first of a segment names an end in the one before, which may be gone.
            None => header.previous_end == self.at || place == self.at && place.offset() == 0,
        };
        Ok(follows.then_some(header))
    }

    /// The header of the frame at `place` if it is a valid frame of this chain at this place.
    async fn valid_at(&mut self, place: Position) -> Result<Option<FrameHeader>, WalError> {
        let Some(head) = self.load(place, FRAME_HEADER_BYTES).await? else {
            return Ok(None);
        };
        let Some(header) = FrameHeader::parse(head) else {
            return Ok(None);
        };
        if header.database != self.database
            || header.chain != self.chain.id
            || header.position != place
        {
            return Ok(None);
        }
        let frame = self.load(place, header.frame_bytes()).await?;
        let valid = frame.is_some_and(|frame| codec::frame_is_valid(&header, frame));
        Ok(valid.then_some(header))
    }

    /// Whether a valid frame behind the present position names it as durable.
    async fn is_named_durable_later(&mut self) -> Result<bool, WalError> {
        let here = self.at;
        Ok(self
            .find_later(|header| header.durable > here)
            .await?
            .is_some())
    }

    /// The header of the first wanted valid frame from the present position on.
    async fn find_later(
        &mut self,
        is_wanted: impl Fn(&FrameHeader) -> bool,
    ) -> Result<Option<FrameHeader>, WalError> {
        let here = self.at;
        let later = self
            .chain
            .segments
            .iter()
            .copied()
            .filter(|&s| s >= here.segment());
        for segment in later.collect::<Vec<_>>() {
            let first = if segment == here.segment() {
                here.offset()
            } else {
                0
            };
            let mut place = Position::new(segment, first);
            while self.load(place, FRAME_ALIGNMENT).await?.is_some() {
                if let Some(header) = self.valid_at(place).await?
                    && is_wanted(&header)
                {
                    return Ok(Some(header));
                }
                place = place.plus(FRAME_ALIGNMENT);
            }
        }
        Ok(None)
    }

    /// The version of the next frame, if another release has written it. A chain is of one version,
    /// and its torn tail holds nothing of another one.
    async fn other_version(&mut self) -> Result<Option<u16>, WalError> {
        for place in [self.at, Position::new(self.at.segment() + 1, 0)] {
            let head = self.load(place, FRAME_HEADER_BYTES).await?;
            if let Some(found) = head.and_then(FrameHeader::other_version) {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// `len` bytes at `place`; None when the segment is shorter or missing.
    async fn load(&mut self, place: Position, len: usize) -> Result<Option<&[u8]>, WalError> {
        let offset = place.offset() as usize;
        self.open_segment(place.segment()).await?;
        let open = self.open.as_mut().expect("it was opened");
        let Some(file) = open.file else {
            return Ok(None);
        };
        let loaded = open.window_start..open.window_start + open.window.len();
        if !(loaded.contains(&offset) && offset + len <= loaded.end) {
            let mut buf = std::mem::take(&mut open.window);
            // A frame's length is of whole blocks, a header's is not.
            let wanted = len.next_multiple_of(FRAME_ALIGNMENT).max(self.window_bytes);
            if buf.capacity() < wanted {
                self.io.recycle(buf);
                buf = self.io.buffer(wanted);
            }
            buf.set_len(wanted);
            let (read, mut buf) = self.io.read(file, offset as u64, buf).await;
            buf.set_len(*read.as_ref().unwrap_or(&0));
            open.window = buf;
            open.window_start = offset;
            read?;
        }
        let start = offset - open.window_start;
        Ok(open.window.get(start..start + len))
    }

    async fn open_segment(&mut self, segment: u32) -> Result<(), WalError> {
        if self
            .open
            .as_ref()
            .is_some_and(|open| open.segment == segment)
        {
            return Ok(());
        }
        self.close_segment().await?;
        let path = self.dir.join(segment_name(self.chain.id, segment));
        let file = match self.io.open(path, OpenMode::READ.direct()).await {
            Ok(file) => Some(file),
            Err(IoError {
                kind: IoErrorKind::NotFound,
                ..
            }) => None,
            Err(error) => return Err(error.into()),
        };
        let window = AlignedBuf::default();
        self.open = Some(OpenSegment {
            segment,
            file,
            window,
            window_start: 0,
        });
        Ok(())
    }

    async fn close_segment(&mut self) -> Result<(), WalError> {
        if let Some(open) = self.open.take() {
            self.io.recycle(open.window);
            if let Some(file) = open.file {
                self.io.close(file).await?;
            }
        }
        Ok(())
    }

    async fn finish(&mut self) -> Result<Option<Frame>, WalError> {
        self.finished = true;
        self.close_segment().await?;
        Ok(None)
    }

    fn corrupt(&self, what: &'static str) -> WalError {
        WalError::Corrupt {
            chain: self.chain.id,
            position: self.at,
            what,
        }
    }
}
