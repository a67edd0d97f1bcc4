//! Counts the memory of a JSON body before it is decoded (B2).
//!
//! A decoded value takes about a hundred bytes, however short its text is. So a body that fits its size limit can need
//! far more memory than the node has.

use std::sync::Arc;

use bytes::Bytes;
use nodedb_services::json_size::{VALUE_BYTES, decoded_bytes};
use nodedb_types::{Failure, Result, SqlState};

use crate::buffers::{Buffers, Counted};

/// The most memory of the decoded body of a restricted session. It has room for the largest push of a replica.
const RESTRICTED_BYTES_MAX: usize = 450_000 * VALUE_BYTES;

/// A memory reservation for an HTTP request body and the values decoded from it. It counts against the share of the
/// memory budget that belongs to the client's role.
pub struct BodyMemory {
    _body: Bytes,
    values: Counted,
    values_bytes: usize,
}

impl std::fmt::Debug for BodyMemory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "BodyMemory({})", self.values_bytes)
    }
}

impl BodyMemory {
    pub fn new(body: &Bytes, buffers: &Arc<Buffers>) -> BodyMemory {
        BodyMemory {
            _body: body.clone(),
            values: Counted::bounded(buffers),
            values_bytes: 0,
        }
    }

    /// Reserves the memory that `json` will occupy once it is decoded. Fails with 53200 if the memory budget has no room.
    pub fn count(&mut self, json: &[u8]) -> Result<()> {
        self.count_levels(json, usize::MAX)
    }

    /// Fails with 54000 if a restricted session has sent so many values that decoding them would stall the worker (B2).
    pub fn check_restricted(&self) -> Result<()> {
        if self.values_bytes > RESTRICTED_BYTES_MAX {
            Err(Failure::new(
                SqlState::ProgramLimitExceeded,
                "the body has too many values",
            )
            .with_hint("Send them in several requests."))
        } else {
            Ok(())
        }
    }

    /// Reserves the memory needed to decode `json` down to a nesting depth of `levels`. Use it when deeper values will stay
    /// undecoded. Fails with 53200 if the memory budget has no room.
    pub fn count_levels(&mut self, json: &[u8], levels: usize) -> Result<()> {
        self.values_bytes += decoded_bytes(json, levels);
        self.values.resize(self.values_bytes)
    }
}
