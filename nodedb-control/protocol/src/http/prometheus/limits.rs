//! The bounds of remote writes and reads (B1). A request above one fails with 54000, unless its comment says otherwise.

use nodedb_types::{Failure, Result, SqlState};

/// The bytes of a write, compressed or not. Senders stay below 8 MiB by default.
pub const WRITE_BYTES_MAX: usize = 32 << 20;
/// The series of a write. An empty one takes 2 bytes in the message, and many more in memory.
pub const WRITE_SERIES_MAX: usize = 500_000;
/// The samples of a write, with its native histograms and exemplars.
pub const WRITE_SAMPLES_MAX: usize = 1_000_000;
/// The strings in the symbol table of a write of version 2.0.
pub const WRITE_SYMBOLS_MAX: usize = 1_000_000;
/// The labels of all series of a write, as JSON. In version 2.0 each series can refer to the same long string.
pub const WRITE_LABEL_BYTES_MAX: usize = 64 << 20;

/// The labels of a series. Only that series is refused.
pub const LABELS_MAX: usize = 1_024;
/// The names and values of a series' labels together. Only that series is refused.
pub const LABEL_BYTES_MAX: usize = 64 << 10;
/// A metric name. It must fit into an ordered index. Only its series is refused.
pub const NAME_BYTES_MAX: usize = 2_048;

/// The bytes of a read request, compressed or not.
pub const READ_BYTES_MAX: usize = 1 << 20;
/// The queries of a read. Prometheus sends one.
pub const READ_QUERIES_MAX: usize = 128;
/// The matchers of a query.
pub const MATCHERS_MAX: usize = 128;
/// The samples of a reply, which is built in memory.
pub const READ_SAMPLES_MAX: usize = 10_000_000;
/// The bytes of a reply before compression. Each query can return the same long labels again.
pub const REPLY_BYTES_MAX: usize = 256 << 20;

/// The text of a regular expression. It holds a dashboard's list of some thousand hosts.
pub const PATTERN_BYTES_MAX: usize = 256 << 10;
/// The character classes of a regular expression. Compiling one can take milliseconds, and cannot be interrupted.
pub const PATTERN_CLASSES_MAX: usize = 256;
/// The memory of a compiled regular expression.
pub const AUTOMATON_BYTES_MAX: usize = 16 << 20;

/// Fails with 54000 if `count` is above `max`. `what` is a plural, such as "series in a write".
pub fn check(count: usize, max: usize, what: &str) -> Result<()> {
    if count > max {
        return Err(exceeded(max, what));
    }
    Ok(())
}

/// Creates the error of [`check`].
pub fn exceeded(max: usize, what: &str) -> Failure {
    let message = format!("more than {max} {what}");
    Failure::new(SqlState::ProgramLimitExceeded, message)
}
