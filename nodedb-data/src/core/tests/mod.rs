//! Cores over the simulated disk, driven through their rings.

mod checkpoints;
mod cleaner;
mod columns;
mod concurrent;
mod convert;
mod dependents;
mod faults;
mod ids;
mod images;
mod indexes;
mod keys;
mod machine;
mod memory;
mod model;
mod panics;
mod programs;
mod replay;
mod streams;
mod threads;
mod transactions;
