//! Delta encoding of row versions on disk: each version stores only what differs from the one
//! before it.
//!
//! Each version of a segment (see [`super::row_log`]) becomes, one after the other:
//!
//! | bytes | content |
//! |---|---|
//! | 1 | bit n: word n of the header, 8 bytes each, is not what was expected: that of the version before, for word 3, which begins with the surrogate, one more |
//! | 1 to 10 each | of these words the difference, the sign in the lowest bit, 7 bits a byte, the lowest first; bit 7 is set in all bytes but the last |
//! | 4 | bit n: byte n of key and row is not that of the version before |
//! | 1 each | these bytes |
//! | | what follows behind the first 32 bytes of key and row |
//!
//! Key and row of less than 32 bytes stand as they are, without the bits. Before the first version
//! everything is zero. The padding is left out.

use super::row_log::HEADER_BYTES;

const WORDS: usize = HEADER_BYTES / 8;
/// The word that begins with the surrogate.
const SURROGATE: usize = 3;
/// The word with the lengths of row (4 bytes) and key (2 bytes).
const LENGTHS: usize = 5;
/// Bytes of key and row that are compared: the key, the row's own header, the first columns.
const COMPARED: usize = 32;

/// What the next version is compared with.
struct PreviousVersion {
    words: [u64; WORDS],
    start: [u8; COMPARED],
}

impl PreviousVersion {
    fn nothing() -> PreviousVersion {
        PreviousVersion {
            words: [0; WORDS],
            start: [0; COMPARED],
        }
    }

    fn expected(&self, word: usize) -> u64 {
        self.words[word].wrapping_add(u64::from(word == SURROGATE))
    }
}

/// Bytes of key and row, and of the padding behind them.
fn lengths(words: &[u64; WORDS]) -> (usize, usize) {
    let word = words[LENGTHS];
    let len = word as u32 as usize + usize::from((word >> 32) as u16);
    (len, len.next_multiple_of(8) - len)
}

/// Compresses a segment of the row store by keeping only how each row version differs from the one stored before it.
/// Appends the result to `out`. Returns false if `segment` does not consist of valid row versions.
pub fn delta_encode(mut segment: &[u8], out: &mut Vec<u8>) -> bool {
    let mut before = PreviousVersion::nothing();
    while !segment.is_empty() {
        let Some((header, rest)) = segment.split_first_chunk::<HEADER_BYTES>() else {
            return false;
        };
        let (header, _) = header.as_chunks();
        let words: [u64; WORDS] = std::array::from_fn(|n| u64::from_le_bytes(header[n]));
        let (len, padding) = lengths(&words);
        let Some((body, rest)) = rest.split_at_checked(len) else {
            return false;
        };
        let Some((zeros, rest)) = rest.split_at_checked(padding) else {
            return false;
        };
        if zeros.iter().any(|byte| *byte != 0) {
            return false;
        }
        segment = rest;
        put_words(&words, &before, out);
        before.words = words;
        put_body(body, &mut before, out);
    }
    true
}

fn put_words(words: &[u64; WORDS], before: &PreviousVersion, out: &mut Vec<u8>) {
    let at = out.len();
    out.push(0);
    for (n, word) in words.iter().enumerate() {
        let difference = word.wrapping_sub(before.expected(n)) as i64;
        if difference == 0 {
            continue;
        }
        out[at] |= 1 << n;
        let mut left = ((difference << 1) ^ (difference >> 63)) as u64;
        while left >= 0x80 {
            out.push(left as u8 | 0x80);
            left >>= 7;
        }
        out.push(left as u8);
    }
}

fn put_body(body: &[u8], before: &mut PreviousVersion, out: &mut Vec<u8>) {
    let Some((start, rest)) = body.split_first_chunk::<COMPARED>() else {
        out.extend_from_slice(body);
        return;
    };
    // Without branches: every byte is written, and the next one over it unless it counts.
    let mut differs = 0u32;
    let mut bytes = [0; COMPARED + 1];
    let mut used = 0;
    for (n, (byte, old)) in start.iter().zip(&before.start).enumerate() {
        bytes[used] = *byte;
        used += usize::from(byte != old);
        differs |= u32::from(byte != old) << n;
    }
    out.extend_from_slice(&differs.to_le_bytes());
    out.extend_from_slice(&bytes[..used]);
    out.extend_from_slice(rest);
    before.start = *start;
}

/// Restores a segment of the row store from `deltas`, the compressed form that [`delta_encode`] has produced. `segment`
/// receives the bytes and must have the original length. Returns false if `deltas` is invalid.
pub fn delta_decode(mut deltas: &[u8], mut segment: &mut [u8]) -> bool {
    let mut before = PreviousVersion::nothing();
    while !segment.is_empty() {
        let Some((header, rest)) = segment.split_first_chunk_mut::<HEADER_BYTES>() else {
            return false;
        };
        if take_words(&mut deltas, &mut before).is_none() {
            return false;
        }
        let (words, _) = header.as_chunks_mut();
        for (place, word) in words.iter_mut().zip(&before.words) {
            *place = word.to_le_bytes();
        }
        let (len, padding) = lengths(&before.words);
        let Some((body, rest)) = rest.split_at_mut_checked(len) else {
            return false;
        };
        let Some((zeros, rest)) = rest.split_at_mut_checked(padding) else {
            return false;
        };
        if take_body(&mut deltas, &mut before, body).is_none() {
            return false;
        }
        zeros.fill(0);
        segment = rest;
    }
    deltas.is_empty()
}

fn take_words(deltas: &mut &[u8], before: &mut PreviousVersion) -> Option<()> {
    let differs = *deltas.split_off_first()?;
    for n in 0..WORDS {
        let mut difference = 0;
        if differs & (1 << n) != 0 {
            let mut folded = 0;
            for shift in (0..64).step_by(7) {
                let byte = *deltas.split_off_first()?;
                folded |= u64::from(byte & 0x7f) << shift;
                if byte < 0x80 {
                    break;
                }
            }
            difference = (folded >> 1) ^ (folded & 1).wrapping_neg();
        }
        before.words[n] = before.expected(n).wrapping_add(difference);
    }
    Some(())
}

fn take_body(deltas: &mut &[u8], before: &mut PreviousVersion, body: &mut [u8]) -> Option<()> {
    let rest = match body.split_first_chunk_mut::<COMPARED>() {
        None => body,
        Some((start, rest)) => {
            let (differs, bytes) = deltas.split_first_chunk()?;
            let mut differs = u32::from_le_bytes(*differs);
            let (bytes, left) = bytes.split_at_checked(differs.count_ones() as usize)?;
            *deltas = left;
            for byte in bytes {
                before.start[differs.trailing_zeros() as usize] = *byte;
                differs &= differs - 1;
            }
            *start = before.start;
            rest
        }
    };
    rest.copy_from_slice(deltas.split_off(..rest.len())?);
    Some(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A version with any header.
    fn put_version(words: [u64; WORDS], body: &[u8], out: &mut Vec<u8>) {
        let mut words = words;
        words[LENGTHS] = (body.len() / 2) as u64 | ((body.len() - body.len() / 2) as u64) << 32;
        words
            .iter()
            .for_each(|w| out.extend_from_slice(&w.to_le_bytes()));
        out.extend_from_slice(body);
        out.resize(out.len().next_multiple_of(8), 0);
    }

    fn word() -> impl Strategy<Value = u64> {
        prop_oneof![0u64..3, any::<u64>()]
    }

    proptest! {
        #[test]
        fn a_segment_is_read_back(
            versions in prop::collection::vec(
                (prop::array::uniform7(word()), prop::collection::vec(0u8..3, 0..90)),
                0..20,
            ),
            at in any::<prop::sample::Index>(),
            byte in any::<u8>(),
        ) {
            let mut segment = Vec::new();
            for (words, body) in &versions {
                put_version(*words, body, &mut segment);
            }
            let mut deltas = Vec::new();
            prop_assert!(delta_encode(&segment, &mut deltas));
            let mut found = vec![7; segment.len()];
            prop_assert!(delta_decode(&deltas, &mut found));
            prop_assert_eq!(&found, &segment);
            if segment.is_empty() {
                return Ok(());
            }
            // Nothing that lies in a file makes it panic, nor anything that is no segment.
            let place = at.index(deltas.len());
            delta_decode(&deltas[..place], &mut found);
            deltas[place] = byte;
            delta_decode(&deltas, &mut found);
            let place = at.index(segment.len());
            delta_encode(&segment[..place], &mut Vec::new());
            segment[place] = byte;
            let mut deltas = Vec::new();
            if delta_encode(&segment, &mut deltas) {
                prop_assert!(delta_decode(&deltas, &mut found));
                prop_assert_eq!(&found, &segment);
            }
        }
    }

    #[test]
    fn rows_of_a_load_keep_little_but_their_text() {
        let mut segment = Vec::new();
        for n in 0..100u64 {
            let mut body = [b"key".as_slice(), &n.to_be_bytes(), &[1; 21]].concat();
            body.extend(format!("text of row {n:03}").bytes());
            put_version([9, 9, 0, n + 5, 7, 0, 0], &body, &mut segment);
        }
        let mut deltas = Vec::new();
        assert!(delta_encode(&segment, &mut deltas));
        assert_eq!(segment.len(), 104 * 100);
        assert!(deltas.len() < 22 * 100 + 100, "{}", deltas.len());
    }
}
