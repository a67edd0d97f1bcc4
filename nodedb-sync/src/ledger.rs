//! What the server stores about one replica. It commits with the replica's changes, so each has its effect once.
//!
//! It moves by whole transactions (W4). The server holds the parts of one that spans several pushes until the last arrives.

use serde::{Deserialize, Serialize};

use crate::{Change, PUSH_CHANGES_MAX, PushReply, PushRequest, Refusal};

/// The length to which the message and the detail of a refusal are cut.
const TEXT_BYTES_MAX: usize = 512;

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Ledger {
    /// The number of the last change that was merged or refused.
    pub applied: u64,
    /// The errors of the replica's transactions that the server refused. A reply may be lost, so each error is kept until
    /// the replica confirms that it has arrived.
    pub refused: Vec<Refusal>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held: Option<Held>,
}

/// The first parts of a transaction that spans several pushes. The server has stored them but not applied them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Held {
    transaction: u64,
    /// Of the last change that has arrived.
    number: u64,
    parts: u32,
}

impl Ledger {
    /// Starts processing a push, and returns its unprocessed changes, grouped by transaction. The first group may continue
    /// an incomplete transaction from an earlier push, and the last group may be incomplete.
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

    /// Returns how many parts of an incomplete transaction the server has stored, or 0 if there is no such transaction.
    pub fn parts(&self) -> u32 {
        self.held.map_or(0, |held| held.parts)
    }

    /// Records that the server has stored another part of an incomplete transaction. `last` is the last change of that
    /// part.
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
