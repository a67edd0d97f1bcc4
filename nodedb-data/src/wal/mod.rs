//! The write-ahead log of a core: nothing is acknowledged or visible before it is durable here
//! (W1).
//!
//! Each core writes one **chain** of segment files per start of the server, named
//! `wal-{epoch}-{core}-{segment}.log` in `<data>/wal/`. Segments are filled with zeros in advance
//! and use direct I/O. So a commit is one write and one fdatasync that change no metadata. The
//! bytes are in [`codec`] and in `docs/format/wal.md`.
//!
//! * **Group commit** ([`Wal`]). [`Wal::append`] adds a statement's records to the open *frame*.
//!   [`Wal::flush`] writes and syncs the frames while the next ones accumulate. A frame has one
//!   checksum and up to 1 MiB, and is valid as a whole or not at all. The value that is passed to
//!   `append` comes back as [`Durable`], which only a finished flush can make. So an early
//!   acknowledgement does not compile.
//! * **Failures.** A full disk abandons everything that is not durable, because later records build
//!   on earlier ones. The log stays usable. After any other failed write, and any failed sync, it
//!   refuses appends until the restart.
//! * **Reading** ([`scan_chains`], [`ChainReader`]). An invalid frame is corruption if a later
//!   valid frame names a durable position beyond it. Otherwise it is the torn tail (W3). A frame of
//!   another format version makes the start fail. Every new chain first logs the ends that were
//!   found in the older ones ([`ChainEnd`]). These ends are final, and nothing after them is read
//!   again.
//! * **Sealing.** Each frame names the durable end at the time of its write, so no frame names the
//!   newest ones. An idle core therefore writes one more small frame ([`Wal::seal`]).
//! * **The durable end** ([`synced`]). A chain cannot show that it has lost its own end, so a file beside the log names it.
//!
//! The core assigns LSNs and defines the payloads. It also provides the clock and the disk.

mod chain;
pub mod codec;
mod durable;
mod error;
mod group;
mod reader;
pub mod reserve;
pub mod retained;
mod segment;
mod signal;
mod space;
pub mod synced;
pub mod watermarks;
mod writer;

pub use chain::{
    Chain, all_logged_ends, epoch_after, file_bytes, list_segments, next_epoch, open_dir,
    scan_chains,
};
pub use codec::{ChainEnd, ChainId, Position, Record, RecordHeader, RecordKind};
pub use durable::Durable;
pub use error::WalError;
pub use reader::{ChainReader, Frame};
pub use segment::{WalConfig, parse_segment_name, segment_name, spare_name};
pub use writer::{FlushFailed, Refused, Wal, WalStats};

#[cfg(test)]
mod tests;
