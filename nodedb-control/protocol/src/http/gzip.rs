//! Decompresses request bodies with the encoding `gzip`. The output size is limited, as a guard against compression bombs.

use std::io::Read;

use flate2::read::MultiGzDecoder;
use nodedb_types::{Failure, Result, SqlState};

/// The bytes that are decompressed between two calls of the caller's check.
const STEP_BYTES: u64 = 256 << 10;

/// Decompresses a gzip body. `admit` gets the length of the result so far, and stops the work by failing. Fails with 08P01
/// if the body is not gzip, or is truncated or damaged.
pub fn gunzip(bytes: &[u8], mut admit: impl FnMut(usize) -> Result<()>) -> Result<Vec<u8>> {
    let (mut out, mut contents) = (Vec::new(), MultiGzDecoder::new(bytes));
    loop {
        match (&mut contents).take(STEP_BYTES).read_to_end(&mut out) {
            Ok(0) => return Ok(out),
            Ok(_) => admit(out.len())?,
            Err(_) => {
                let message = "the body is not valid gzip";
                return Err(Failure::new(SqlState::ProtocolViolation, message));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Forty lines, deflated by zlib, and one line that is stored as it is.
    const REPEATED: &[u8] = &[
        0x1f, 0x8b, 0x08, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0xff, 0x4b, 0x2e, 0x28, 0x55, 0x28,
        0x4b, 0xcc, 0x29, 0x4d, 0xb5, 0x35, 0xe4, 0x4a, 0x1e, 0x65, 0x0f, 0x3b, 0x36, 0x00, 0x89,
        0x67, 0x82, 0x57, 0xe0, 0x01, 0x00, 0x00,
    ];
    const STORED: &[u8] = &[
        0x1f, 0x8b, 0x08, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0xff, 0x01, 0x0c, 0x00, 0xf3, 0xff,
        0x63, 0x70, 0x75, 0x20, 0x76, 0x61, 0x6c, 0x75, 0x65, 0x3d, 0x31, 0x0a, 0x9d, 0x06, 0x93,
        0x47, 0x0c, 0x00, 0x00, 0x00,
    ];

    fn gunzip(bytes: &[u8], most: usize) -> Result<Vec<u8>, SqlState> {
        let too_long = || super::super::received::too_long(most);
        let admit = |length| (length <= most).then_some(()).ok_or_else(too_long);
        super::gunzip(bytes, admit).map_err(|failure| failure.code())
    }

    #[test]
    fn members_are_read() {
        let text = b"cpu value=1\n".repeat(40);
        assert_eq!(gunzip(REPEATED, 480), Ok(text.clone()));
        assert_eq!(gunzip(REPEATED, 479), Err(SqlState::ProgramLimitExceeded));
        assert_eq!(gunzip(STORED, 480), Ok(b"cpu value=1\n".to_vec()));
        let both = [STORED, REPEATED].concat();
        assert_eq!(gunzip(&both, 1000), Ok(b"cpu value=1\n".repeat(41)));
    }

    #[test]
    fn damage_is_found() {
        for bytes in [REPEATED, STORED] {
            for end in 0..bytes.len() {
                assert_eq!(gunzip(&bytes[..end], 480), Err(SqlState::ProtocolViolation));
            }
            for at in (0..bytes.len()).filter(|at| !(4..10).contains(at)) {
                let mut damaged = bytes.to_vec();
                damaged[at] ^= 0x10;
                // The last byte of the data may have bits that mean nothing.
                let read = gunzip(&damaged, 480);
                assert!(read.is_err() || read == gunzip(bytes, 480), "{at}");
            }
        }
    }
}
