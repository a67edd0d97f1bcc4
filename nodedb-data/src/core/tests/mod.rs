//! Cores over the simulated disk, driven through their rings.

mod checkpoints;
mod compaction;
mod columns;
mod concurrent;
mod convert;
mod dependents;
mod faults;
mod ids;
mod index_snapshots;
mod indexes;
mod keys;
mod machine;
mod memory;
mod model;
mod panics;
mod key_operations;
mod replay;
mod streams;
mod threads;
mod transactions;
