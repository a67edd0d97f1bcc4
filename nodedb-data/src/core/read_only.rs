//! The node's read-only flag (W1).
//!
//! After a failed sync, or a failed write other than on a full disk, the whole node is read-only
//! until it is restarted. All cores share the flag. It keeps the first reason.
//!
//! The cores of a former leader use the flag too. They are closed and opened again, and report no fault of the disk.

use std::sync::{Arc, OnceLock};

use nodedb_types::{Failure, Result, SqlState};

/// The flag that makes the node read-only after a failed write or sync. All cores of the node share it.
#[derive(Clone, Default, Debug)]
pub struct ReadOnlyFlag(Arc<OnceLock<Reason>>);

#[derive(Debug)]
enum Reason {
    /// The disk has failed with this.
    Disk(Failure),
    /// The disk is sound, and writes are refused with this.
    Closed(Failure),
}

impl ReadOnlyFlag {
    /// Makes the node read-only because of the disk failure `why`. Returns false if it was read-only already.
    pub fn set(&self, why: Failure) -> bool {
        self.0.set(Reason::Disk(why)).is_ok()
    }

    /// Refuses all further writes of these cores with `refusal`, although the disk is sound.
    pub fn close(&self, refusal: Failure) {
        // The first reason stays.
        let _ = self.0.set(Reason::Closed(refusal));
    }

    pub fn is_closed(&self) -> bool {
        matches!(self.0.get(), Some(Reason::Closed(_)))
    }

    pub fn why(&self) -> Option<&Failure> {
        self.0
            .get()
            .map(|(Reason::Disk(why) | Reason::Closed(why))| why)
    }

    /// Fails with 25006 when the node is read-only.
    pub fn check(&self) -> Result<()> {
        let why = match self.0.get() {
            None => return Ok(()),
            Some(Reason::Closed(refusal)) => return Err(refusal.clone()),
            Some(Reason::Disk(why)) => why,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_flag_does_not_blame_the_disk() {
        let flag = ReadOnlyFlag::default();
        flag.close(Failure::new(SqlState::ReadOnly, "no leader"));
        let refusal = flag.check().expect_err("it is closed");
        assert_eq!((refusal.message(), refusal.detail()), ("no leader", None));
        assert!(flag.why().is_some());
    }
}
