//! Counts what a Redis client holds on the server, in the share of its role (B2).

use std::sync::Arc;

use bytes::Bytes;
use nodedb_protocol::buffers::{Buffers, Counted};
use nodedb_types::Result;

/// The memory for one word of a request besides its bytes. Each word can become a key operation.
const WORD_BYTES: usize = 128;

/// A category of the memory that a Redis client holds on the server.
#[derive(Clone, Copy)]
pub enum Held {
    /// Memory for the Redis requests that a client has sent and that have no reply yet. This includes requests that are
    /// queued behind a blocking command such as `BLPOP`.
    Requests,
    /// Memory for a Redis transaction: the keys named in `WATCH`, and the commands queued since `MULTI`.
    Transaction,
    /// Memory for the pieces of a Redis reply that is not complete yet, such as the replies that `EXEC` has collected.
    Parts,
    /// Memory for encoded Redis replies that are not sent yet, because the rest of the client's pipeline is still running.
    Replies,
}

/// Tracks the memory that one Redis client holds, by category. The total is charged to the node's memory budget as a single
/// buffer.
pub struct Memory {
    counted: Counted,
    bytes: [usize; 4],
}

impl Memory {
    pub fn new(buffers: &Arc<Buffers>) -> Memory {
        Memory {
            counted: Counted::bounded(buffers),
            bytes: [0; 4],
        }
    }

    /// Sets the number of bytes that the client holds in one category. Fails with 53200 at the memory limit. After a
    /// failure the client's memory is no longer counted, so the caller must end the connection.
    pub fn set(&mut self, kind: Held, bytes: usize) -> Result<()> {
        if std::mem::replace(&mut self.bytes[kind as usize], bytes) == bytes {
            return Ok(());
        }
        self.counted.resize(self.bytes.iter().sum())
    }

    /// Charges this Redis client's memory to `buffers` from now on. Call it when the client logs in, with the memory budget
    /// of its new role. Nothing is charged there until the client's memory use next changes.
    pub fn move_to(&mut self, buffers: &Arc<Buffers>) {
        self.counted = Counted::bounded(buffers);
    }

    pub fn get(&self, kind: Held) -> usize {
        self.bytes[kind as usize]
    }
}

/// Estimates the memory, in bytes, of a Redis request's name and arguments.
pub fn footprint(words: &[Bytes]) -> usize {
    words.iter().map(|word| word.len() + WORD_BYTES).sum()
}

/// Copies an argument that must outlive its Redis request. The original is a slice of the input buffer, and would keep that
/// whole buffer alive.
pub fn detached(word: &Bytes) -> Bytes {
    Bytes::copy_from_slice(word)
}
