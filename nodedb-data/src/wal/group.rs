//! The frames of a group commit that are appended and not yet written.

use std::collections::VecDeque;

use nodedb_types::limits::WAL_FRAME_BYTES_MAX;

use super::codec::{FRAME_HEADER_BYTES, FrameHeader, Record, frame_is_valid};
use crate::io::buf::round_up;
use crate::io::{AlignedBuf, IoHandle};

/// The maximum total size in bytes of the WAL frames that are waiting for a flush. A flush in progress may hold up to the
/// same amount, so a core's WAL buffers at most twice this size.
pub(super) const GROUP_BYTES_MAX: usize = 4 << 20;
/// Bytes of frames from which on a later flush would save nothing.
const LARGE_BYTES: usize = 256 << 10;
/// First size of a frame's buffer, bytes; it doubles as records come.
const FRAME_BUFFER_BYTES: usize = 16 << 10;

const _: () = assert!(GROUP_BYTES_MAX >= 2 * WAL_FRAME_BYTES_MAX);

/// A WAL frame under construction. Its buffer has space reserved for the header, followed by the records.
pub(super) struct OpenFrame<T> {
    pub(super) buf: AlignedBuf,
    /// The values that statements passed to the WAL along with their records. The values are handed back when this frame is
    /// durable.
    pub(super) values: Vec<T>,
    pub(super) records: u32,
    /// Bytes used, header included.
    used: usize,
}

impl<T> OpenFrame<T> {
    fn new(io: &IoHandle) -> OpenFrame<T> {
        let buf = io.buffer(FRAME_BUFFER_BYTES);
        OpenFrame {
            buf,
            values: Vec::new(),
            records: 0,
            used: FRAME_HEADER_BYTES,
        }
    }

    pub(super) fn payload_bytes(&self) -> u32 {
        (self.used - FRAME_HEADER_BYTES) as u32
    }

    /// The size of the frame on disk, in bytes, including header and padding.
    pub(super) fn frame_bytes(&self) -> usize {
        round_up(self.used)
    }

    /// Completes the frame by writing its header. The buffer then holds the frame's on-disk bytes.
    pub(super) fn finish(&mut self, header: &FrameHeader) {
        self.buf.set_len(self.frame_bytes());
        header.finish(&mut self.buf);
        debug_assert!(
            frame_is_valid(header, &self.buf),
            "a frame passes the reader's checks"
        );
    }

    /// Makes room for records of so many bytes.
    fn reserve(&mut self, io: &IoHandle, bytes: usize) {
        let needed = self.used + bytes;
        if needed > self.buf.len() {
            let mut bigger = io.buffer(needed.next_power_of_two().min(WAL_FRAME_BYTES_MAX));
            bigger[..self.used].copy_from_slice(&self.buf[..self.used]);
            io.recycle(std::mem::replace(&mut self.buf, bigger));
        }
    }

    fn push(&mut self, record: &Record<'_>) {
        self.used += record.encode(&mut self.buf[self.used..]);
        self.records += 1;
    }
}

fn encoded_bytes(records: &[Record<'_>]) -> usize {
    records.iter().map(Record::encoded_bytes).sum()
}

/// The open commit group: the WAL frames that are waiting to be flushed, oldest first.
pub(super) struct Group<T> {
    frames: VecDeque<OpenFrame<T>>,
    bytes: usize,
    frame_bytes_max: usize,
}

impl<T> Group<T> {
    /// Creates an empty commit group. `frame_bytes_max` is the maximum size of a frame, including its header.
    pub(super) fn new(frame_bytes_max: usize) -> Group<T> {
        Group {
            frames: VecDeque::new(),
            bytes: 0,
            frame_bytes_max,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    pub(super) fn is_large(&self) -> bool {
        self.bytes >= LARGE_BYTES
    }

    /// Returns the size of a frame that holds only `records`, including the frame header.
    pub(super) fn frame_bytes_of(records: &[Record<'_>]) -> usize {
        FRAME_HEADER_BYTES + encoded_bytes(records)
    }

    /// Whether the commit group has room for another statement's records. `bytes` is the size of a WAL frame that would
    /// hold only these records.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.bytes + bytes <= GROUP_BYTES_MAX
    }

    /// Adds the records of one statement to the commit group, all in the same WAL frame. The group must have room for them.
    pub(super) fn add(&mut self, io: &IoHandle, records: &[Record<'_>], value: Option<T>) {
        let bytes = encoded_bytes(records);
        let fits = |frame: &OpenFrame<T>| frame.used + bytes <= self.frame_bytes_max;
        if !self.frames.back().is_some_and(fits) {
            self.frames.push_back(OpenFrame::new(io));
            self.bytes += FRAME_HEADER_BYTES;
        }
        let frame = self.frames.back_mut().expect("it was pushed");
        frame.reserve(io, bytes);
        for record in records {
            frame.push(record);
        }
        frame.values.extend(value);
        self.bytes += bytes;
        assert!(
            frame.used <= self.frame_bytes_max,
            "a frame stays within its limit"
        );
        assert!(self.bytes <= GROUP_BYTES_MAX, "the caller checked for room");
    }

    /// Removes and returns the oldest frames that together fit into `room` bytes of a segment. The result may be empty.
    pub(super) fn take_fitting(&mut self, mut room: usize) -> Vec<OpenFrame<T>> {
        let mut taken = Vec::new();
        while let Some(frame) = self.frames.front() {
            let frame_bytes = frame.frame_bytes();
            if frame_bytes > room {
                break;
            }
            room -= frame_bytes;
            let frame = self.frames.pop_front().expect("there is a front");
            self.bytes -= frame.used;
            taken.push(frame);
        }
        assert_eq!(
            self.frames.is_empty(),
            self.bytes == 0,
            "every byte belongs to a frame"
        );
        taken
    }

    /// Discards the commit group's WAL frames. Returns the values that statements had passed along with their records, in
    /// order.
    pub(super) fn abandon(&mut self, io: &IoHandle) -> Vec<T> {
        self.bytes = 0;
        let mut values = Vec::new();
        for frame in self.frames.drain(..) {
            io.recycle(frame.buf);
            values.extend(frame.values);
        }
        values
    }
}
