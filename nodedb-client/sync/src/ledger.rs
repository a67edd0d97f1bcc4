//! What the server stores about one replica. It commits with the replica's changes, so each has its effect once.
//!
//! It moves by whole transactions (W4). The server holds the parts of one that spans several pushes until the last arrives.

use serde::{Deserialize, Serialize};

use crate::{Change, PUSH_CHANGES_MAX, PushReply, PushRequest, Refusal};

/// The length to which the message and the detail of a refusal are cut.
const TEXT_BYTES_MAX: usize = 512;

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Ledger {
    /// The sequence number of the sync replica's last change that the server has processed, by merging or refusing it.
    pub applied: u64,
    /// The errors of this replica's refused transactions. A reply can be lost, so the server keeps each error until the
    /// replica confirms it.
    pub refused: Vec<Refusal>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held: Option<Held>,
}

/// Tracks a large transaction that arrives in several pushes. The server stores the parts, and applies nothing until
/// the last one arrives.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Held {
    transaction: u64,
    /// Of the last change that has arrived.
    number: u64,
    parts: u32,
}

impl Ledger {
    /// Returns the changes in a sync push that the server has not processed yet, grouped by transaction. The first and last
    /// groups may be parts of transactions that span several pushes. Also forgets the saved errors that the replica
    /// confirms it has received.
    pub fn admit<'a>(&mut self, push: &'a PushRequest) -> Vec<&'a [Change]> {
        self.refused
            .retain(|refusal| refusal.number > push.confirmed);
        let new = &push.changes[push
            .changes
            .partition_point(|change| change.number <= self.applied)..];
        let Some(first) = new.first() else {
            return Vec::new();
        };
        match (push.after, self.held) {
            (None, _) => self.held = None,
            (Some(after), Some(held))
                if (after, first.transaction()) == (held.number, held.transaction)
                    && first.number > after => {}
            // The parts before these are missing. The reply tells the replica where to go on.
            _ => return Vec::new(),
        }
        Vec::from_iter(new.chunk_by(|a, b| a.transaction() == b.transaction()))
    }

    /// A replica can send a transaction in several pushes. Returns how many parts have arrived, or 0 if no such transaction
    /// is in progress.
    pub fn parts(&self) -> u32 {
        self.held.map_or(0, |held| held.parts)
    }

    /// Records that the server has stored one more part of a transaction that spans several sync pushes. `last` is the last
    /// change in that part.
    pub fn hold(&mut self, last: &Change) {
        self.held = Some(Held {
            transaction: last.transaction(),
            number: last.number,
            parts: self.parts() + 1,
        });
    }

    pub fn merged(&mut self, transaction: u64) {
        (self.applied, self.held) = (transaction, None);
    }

    pub fn reply(self, now_us: u64) -> PushReply {
        PushReply {
            applied: self.applied,
            refused: self.refused,
            held: self.held.map(|held| held.number),
            time_us: now_us,
        }
    }

    pub fn refuse(&mut self, mut refusal: Refusal) {
        for text in [&mut refusal.message]
            .into_iter()
            .chain(&mut refusal.detail)
        {
            text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        }
        // A replica confirms one push with the next, so it never loses a refusal here.
        if self.refused.len() == PUSH_CHANGES_MAX {
            self.refused.remove(0);
        }
        (self.applied, self.held) = (refusal.number, None);
        self.refused.push(refusal);
    }
}
