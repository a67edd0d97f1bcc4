//! The commands of each data type, as key operations on a core. Bitmaps and HyperLogLogs are stored in strings, and
//! positions in sorted sets.

pub mod bitmaps;
pub mod geo;
pub mod hashes;
pub mod hyperloglog;
pub mod lists;
pub mod sets;
pub mod sorted_sets;
pub mod streams;
pub mod strings;
