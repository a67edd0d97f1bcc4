//! Reads: requests to the cores, the relational executor, and statements that are nested in others.

pub mod analyze;
pub mod bulk;
pub(crate) mod calls;
pub mod compute;
pub mod export;
pub mod lazy;
mod locate;
pub mod nested;
pub mod ordered;
pub mod page;
mod ranking;
pub mod read;
mod recall;
pub mod scan;
pub mod space;
pub mod topic;
pub mod vacuum;
