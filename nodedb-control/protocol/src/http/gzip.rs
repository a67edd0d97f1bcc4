//! Decompresses request bodies with the encoding `gzip`. The output size is limited, as a guard against compression bombs.

use std::io::Read;

use flate2::read::MultiGzDecoder;

/// The reason why a gzip request body cannot be decompressed.
#[derive(Debug, PartialEq)]
pub enum GzipError {
    /// The body is not gzip, or is truncated or damaged.
    Damaged,
    /// The decompressed body exceeds the size limit.
    TooLong,
}

/// Decompresses a gzip body. Fails if the result is longer than `most` bytes.
pub fn gunzip(bytes: &[u8], most: usize) -> Result<Vec<u8>, GzipError> {
    let mut out = Vec::new();
    let mut contents = MultiGzDecoder::new(bytes).take(most as u64 + 1);
    let read = contents.read_to_end(&mut out);
    if out.len() > most {
        Err(GzipError::TooLong)
    } else {
        read.map(|_| out).map_err(|_| GzipError::Damaged)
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

    #[test]
    fn members_are_read() {
        let text = b"cpu value=1\n".repeat(40);
        assert_eq!(gunzip(REPEATED, 480), Ok(text.clone()));
        assert_eq!(gunzip(REPEATED, 479), Err(GzipError::TooLong));
        assert_eq!(gunzip(STORED, 480), Ok(b"cpu value=1\n".to_vec()));
        let both = [STORED, REPEATED].concat();
        assert_eq!(gunzip(&both, 1000), Ok(b"cpu value=1\n".repeat(41)));
    }

    #[test]
    fn damage_is_found() {
        for bytes in [REPEATED, STORED] {
            for end in 0..bytes.len() {
                assert_eq!(gunzip(&bytes[..end], 480), Err(GzipError::Damaged));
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
