//! Cores over the simulated disk, driven through their rings.

mod checkpoints;
mod columns;
mod compaction;
mod concurrent;
mod dependents;
mod faults;
mod ids;
mod index_snapshots;
mod indexes;
mod key_operations;
mod keys;
mod loads;
mod losses;
mod machine;
mod memory;
mod model;
mod panics;
mod replay;
mod seeks;
mod sorted_builds;
mod streams;
mod threads;
mod transactions;
