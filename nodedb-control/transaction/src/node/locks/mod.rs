//! The lock tables of the control plane. They only keep state: [`crate::transaction::locks`] acquires locks and waits
//! for them. Row locks are on the cores.

pub mod advisory;
pub mod blocking;
pub mod range;
pub mod table;
pub mod victims;
pub mod view;
