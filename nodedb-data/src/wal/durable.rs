//! The proof that a record is on disk (W1).

use super::codec::Position;

/// Proof that a statement's WAL records are durable. It wraps the value that the statement passed to the WAL along with
/// those records.
///
/// Only a finished flush creates a `Durable`. Code that requires one therefore cannot apply changes, reply or emit events
/// before the records are on disk.
#[derive(Debug)]
#[must_use = "what it holds has been committed and waits to be applied"]
pub struct Durable<T> {
    value: T,
    position: Position,
    end: Position,
}

impl<T> Durable<T> {
    pub(super) fn new(value: T, position: Position, end: Position) -> Durable<T> {
        assert!(
            position < end && position.segment() == end.segment(),
            "a frame lies in one segment"
        );
        Durable {
            value,
            position,
            end,
        }
    }

    pub fn value(&self) -> &T {
        &self.value
    }

    pub fn into_value(self) -> T {
        self.value
    }

    /// The WAL position at which the statement's records can be read back: the start of the frame (batch of records) that
    /// contains them.
    pub fn position(&self) -> Position {
        self.position
    }

    /// The WAL position just after the frame (batch of records) that contains the statement's records. The core's WAL is on
    /// disk up to this position.
    pub fn end(&self) -> Position {
        self.end
    }

    /// Applies `change` to the wrapped value. The result still proves that the same WAL records are on disk.
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> Durable<U> {
        Durable {
            value: change(self.value),
            position: self.position,
            end: self.end,
        }
    }
}
