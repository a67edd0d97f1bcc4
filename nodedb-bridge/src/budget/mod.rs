//! Budgets and fair shares (B2).

pub mod account;
pub mod descriptors;
pub mod fairness;
pub mod heap_limit;
pub mod meter;
pub mod payer;
pub mod share;
pub mod throttle;
pub mod time_budget;
pub mod write_meter;
