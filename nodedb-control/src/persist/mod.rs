//! TODO

pub mod boot;
pub mod store;
