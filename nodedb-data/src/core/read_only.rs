//! The node's read-only flag (W1).
//!
//! After a failed sync, or a failed write other than on a full disk, the whole node is read-only
//! until it is restarted. All cores share the flag. It keeps the first reason.

use std::sync::{Arc, OnceLock};

use nodedb_types::{Failure, Result, SqlState};

/// The flag that makes the node read-only after a failed write or sync. All cores of the node share it.
#[derive(Clone, Default, Debug)]
pub struct ReadOnlyFlag(Arc<OnceLock<Failure>>);

impl ReadOnlyFlag {
    /// Makes the node read-only because of the failure `why`. Returns false if it was read-only already.
    pub fn set(&self, why: Failure) -> bool {
        self.0.set(why).is_ok()
    }

    pub fn why(&self) -> Option<&Failure> {
        self.0.get()
    }

    /// Fails with 25006 when the node is read-only.
    pub fn check(&self) -> Result<()> {
        let Some(why) = self.why() else {
            return Ok(());
        };
        let failure = Failure::new(
            SqlState::ReadOnly,
            "the node is read-only after a failed write",
        );
        Err(failure
            .with_detail(why.message().to_owned())
            .with_hint("Restart the server once the disk works again."))
    }
}

/// Creates the error for a write that was in progress when the disk failed. The write may or may not be durable.
pub fn outcome_unknown(why: &Failure) -> Failure {
    Failure::new(
        SqlState::IoError,
        "the write may or may not have become durable",
    )
    .with_detail(why.message().to_owned())
    .with_hint("The node is read-only. Restart it, then check whether the write took effect.")
}
