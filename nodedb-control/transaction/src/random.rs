//! Random bytes for secrets.

use std::io::Read;

use nodedb_types::{Failure, Result, SqlState};

/// Returns `N` random bytes from the operating system, for secrets that clients must not be able to guess.
pub fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    let read = std::fs::File::open("/dev/urandom").and_then(|mut f| f.read_exact(&mut bytes));
    match read {
        Ok(()) => Ok(bytes),
        Err(e) => Err(Failure::new(
            SqlState::IoError,
            format!("cannot read random bytes: {e}"),
        )),
    }
}
