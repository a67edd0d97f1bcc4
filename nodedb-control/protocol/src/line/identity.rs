//! The id of a point: it distinguishes points of the same microsecond.
//!
//! It is stored in the column [`POINT_ID`](nodedb_types::schema::POINT_ID) and in dumps, so its bytes never change:
//!
//! | at | size | point with a timestamp | point without |
//! |---:|---:|---|---|
//! | 0 | 2 | nanoseconds beyond the microsecond | `FF FF` |
//! | 2 | 14 | the last bytes of the XXH3-128 hash of the tags | a number of the request (8), that of the line (6) |
//!
//! Numbers are big-endian, so rows sort by their nanoseconds. Tags are hashed in the order of their names, each as
//! name, `00`, value, `00`; neither can hold that byte. A tag that a point does not have adds nothing, so ids stay the
//! same when a table gets more tags. A point without a timestamp cannot be recognized when it is sent again, and has an
//! id that no other one has.

use xxhash_rust::xxh3::xxh3_128;

pub type PointId = [u8; 16];

/// Computes the ids of line protocol points by hashing their tags. One `TagSet` serves all points that have the same tag
/// names in the same order.
#[derive(Default)]
pub struct TagSet {
    /// Each name with its place in the line, sorted.
    names: Vec<(String, usize)>,
    /// Kept for its memory.
    bytes: Vec<u8>,
}

impl TagSet {
    pub fn new(names: &[String]) -> TagSet {
        let mut names: Vec<(String, usize)> = names.iter().cloned().zip(0..).collect();
        names.sort_unstable();
        TagSet {
            names,
            bytes: Vec::new(),
        }
    }

    /// Computes the id that tells apart line protocol points of the same microsecond. It consists of `nanos`, the
    /// timestamp's nanoseconds beyond the microsecond, and a hash of the tags. `value(i)` must return the value of the
    /// line's tag at position `i`.
    pub fn id<'v>(&mut self, nanos: u16, value: impl Fn(usize) -> &'v [u8]) -> PointId {
        self.bytes.clear();
        for (name, place) in &self.names {
            for part in [name.as_bytes(), value(*place)] {
                self.bytes.extend_from_slice(part);
                self.bytes.push(0);
            }
        }
        let mut id = xxh3_128(&self.bytes).to_be_bytes();
        id[..2].copy_from_slice(&nanos.to_be_bytes());
        id
    }
}

/// Builds a unique id for a line protocol point that has no timestamp. `request` is a number that identifies the write
/// request, and `line` is the point's line number in it.
pub fn unique(request: u64, line: u64) -> PointId {
    (0xFFFF << 112 | u128::from(request) << 48 | u128::from(line)).to_be_bytes()
}
