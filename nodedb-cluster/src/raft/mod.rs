//! The state of a node behind openraft's callbacks: what its tasks share, the state machine, and snapshots.

pub(crate) mod greeting;
pub(crate) mod history;
pub(crate) mod machine;
pub(crate) mod roles;
pub(crate) mod shared;
pub(crate) mod snapshot;
