//! Locks that the control plane keeps. Row locks are on the cores.

pub mod advisory;
pub mod table;
