//! What the server stores about one replica. It commits with the replica's changes, so each has its effect once.

use serde::{Deserialize, Serialize};

use crate::{Change, PUSH_CHANGES_MAX, PushRequest, Refusal};

/// The length to which the message and the detail of a refusal are cut.
const TEXT_BYTES_MAX: usize = 512;

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Ledger {
    /// The number of the last change that was merged or refused.
    pub applied: u64,
    /// Kept until the replica confirms them, because the reply may be lost.
    pub refused: Vec<Refusal>,
}

impl Ledger {
    /// Begins a push, and returns its changes that are not done yet.
    pub fn admit<'a>(&mut self, push: &'a PushRequest) -> &'a [Change] {
        self.refused
            .retain(|refusal| refusal.number > push.confirmed);
        &push.changes[push
            .changes
            .partition_point(|change| change.number <= self.applied)..]
    }

    pub fn merged(&mut self, number: u64) {
        self.applied = number;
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
        self.applied = refusal.number;
        self.refused.push(refusal);
    }
}
