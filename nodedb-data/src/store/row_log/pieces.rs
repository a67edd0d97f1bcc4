//! The out-of-line values of large rows, as segments of the row log.
//!
//! The values of a row are one string of bytes, cut into *pieces* of 64 KiB. They take the segments behind one that is
//! kept for the row's version, its *place*. The version holds a [stub](nodedb_types::row::stub), which names the place.
//! Pieces are ordinary pages, so they are checkpointed, evicted and backed up like any other.
//!
//! 1. A transaction [reserves](RowLog::reserve) the segments and puts the pieces, long before its commit.
//! 2. When the commit is applied, the version is put at the place. It is alone there, so compaction never moves it.
//! 3. The pieces become unused when that segment is freed, or when the [`Reservation`] ends without a version.
//! 4. A task of the core frees unused pieces, a few in each turn. A start drops all pieces without a version.

use std::cell::{Ref, RefCell};
use std::rc::Rc;

use nodedb_types::row::RowView;

use super::{Location, RowLog, SEGMENT_BYTES, Segment, Version};
use crate::executor::Signal;
use crate::store::buffer_pool::PageMiss;
use crate::store::page_table::PageTable;

/// The size in bytes of one piece of a large row's data. Values that are stored outside their row are concatenated and
/// cut into pieces of this size. The last piece may be shorter.
pub const PIECE_BYTES: usize = SEGMENT_BYTES;
/// The note of a segment that is a piece.
pub const PIECE: u32 = u32::MAX;
/// Pieces that are read ahead after a page miss.
const READ_AHEAD: usize = 8;

/// A cleanup queue for the values that large rows store outside the row. A background task frees these values if no row
/// version uses them any more. Each row is identified by the number of its segment in the row store.
#[derive(Default)]
pub struct Unused {
    /// Each with the number of its pieces that are freed already.
    places: RefCell<Vec<(u32, usize)>>,
    pub added: Signal,
}

impl Unused {
    fn add(&self, place: u32) {
        self.places.borrow_mut().push((place, 0));
        self.added.notify();
    }
}

/// A guard that keeps the out-of-line values of a large row from being freed until the row's version is stored.
pub struct Reservation {
    pub place: u32,
    unused: Rc<Unused>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.unused.add(self.place);
    }
}

fn segment_of_piece(place: u32, at: usize) -> u32 {
    place.saturating_add(1).saturating_add(at as u32)
}

pub(super) fn is_piece(segments: &PageTable<Segment>, number: u32) -> bool {
    segments.note(number) == Some(PIECE)
}

/// Cleans up the segments loaded from a checkpoint. It removes the out-of-line values of uncommitted and superseded row
/// versions.
pub(super) fn remove_orphans(segments: &mut PageTable<Segment>) {
    let pieces: Vec<u32> = segments
        .numbers()
        .filter(|n| is_piece(segments, *n))
        .collect();
    for number in pieces {
        if !number
            .checked_sub(1)
            .is_some_and(|before| segments.contains(before))
        {
            segments.remove(number);
        }
    }
}

impl RowLog {
    /// Reserves space in the row log for a large row, ahead of its commit: one segment for the row itself, and further
    /// segments for the `bytes` bytes of values that are stored outside the row.
    pub fn reserve(&mut self, bytes: usize) -> Reservation {
        assert!(bytes > 0, "a stub has an out-of-line value");

        let place = self.next;
        // The last number stays unused, and marks the end of the pieces.
        let numbers = bytes.div_ceil(PIECE_BYTES) as u32 + 2;
        self.next = place
            .checked_add(numbers)
            .expect("segments have 32-bit numbers");
        let unused = self.unused.clone();
        Reservation { place, unused }
    }

    /// Stores one 64 KiB piece of the values that a large row keeps outside the row, in the space of `reservation`. `at` is
    /// the index of the piece. Pieces must be stored in order.
    pub fn put_piece(&mut self, reservation: &Reservation, at: usize, bytes: Vec<u8>) {
        let number = segment_of_piece(reservation.place, at);
        assert!(
            (1..=PIECE_BYTES).contains(&bytes.len()),
            "a piece fits a segment"
        );
        assert!(
            number < self.next && !self.segments.contains(number),
            "the segment is reserved"
        );
        self.segments.put(number, Segment(bytes), PIECE);
    }

    /// Stores a stub (a row version whose long values are out of line) in the segment that was reserved for it.
    pub(super) fn put_stub(&mut self, version: &Version<'_>) -> Location {
        let place = RowView::new(version.row).ok().and_then(|row| row.place());
        let place = place.expect("a stub was checked before it is applied");
        assert!(!self.segments.contains(place), "a stub is applied once");
        assert!(
            is_piece(&self.segments, segment_of_piece(place, 0)),
            "its values are stored"
        );
        let len = version.stored_bytes();
        let mut bytes = Vec::with_capacity(len);
        version.encode(&mut bytes);
        self.segments.put(place, Segment(bytes), 0);
        self.count(place, len, false);
        Location::new(place, 0, len, false)
    }

    /// Reads one 64 KiB piece of the values that a large row stores outside the row. `at` is the index of the piece, and
    /// `place` is the segment that holds the row itself. Returns `None` if the piece has been freed.
    pub fn piece(&self, place: u32, at: usize) -> Result<Option<Ref<'_, [u8]>>, PageMiss> {
        let number = segment_of_piece(place, at);
        if !is_piece(&self.segments, number) {
            return Ok(None);
        }
        Ok(Some(Ref::map(self.segments.read(number)?, |piece| {
            &piece.0[..]
        })))
    }

    /// Starts to read a large row's values from disk before they are needed. Such values are stored outside the row, cut
    /// into pieces of 64 KiB. `from` is the index of the first piece to read. `place` is the segment that holds the row
    /// itself.
    pub fn read_ahead(&self, place: u32, from: usize) {
        for at in from..from + READ_AHEAD {
            match self.piece(place, at) {
                Ok(None) => return,
                Ok(Some(_)) => {}
                Err(miss) => miss.fetch_ahead(),
            }
        }
    }

    /// Called after the row log segment `number` has been freed. If the segment held a large row, the row's out-of-line
    /// values are marked as unused.
    pub(super) fn release_pieces(&self, number: u32) {
        if is_piece(&self.segments, segment_of_piece(number, 0)) {
            self.unused.add(number);
        }
    }

    pub fn unused(&self) -> Rc<Unused> {
        self.unused.clone()
    }

    /// Does one step of freeing the values that large rows have stored outside the row and no longer use. A step frees at
    /// most one piece of 64 KiB. Returns false if no work is left.
    pub fn free_piece(&mut self) -> bool {
        let Some((place, at)) = self.unused.places.borrow_mut().pop() else {
            return false;
        };
        let number = segment_of_piece(place, at);
        if !self.segments.contains(place) && is_piece(&self.segments, number) {
            self.segments.remove(number);
            self.unused.places.borrow_mut().push((place, at + 1));
        }
        true
    }
}
