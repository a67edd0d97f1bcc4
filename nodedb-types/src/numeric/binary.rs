//! PostgreSQL's binary form of a numeric.
//!
//! It consists of big-endian 16-bit words: the number of digits, the power of 10000 of the first one, the sign, the
//! display scale, and the digits in base 10000.

use super::{Digits, Form, Numeric};
use crate::failure::{Failure, Result};
use crate::limits::NUMERIC_SCALE_MAX;
use crate::sqlstate::SqlState;

const POSITIVE: u16 = 0;
const NEGATIVE: u16 = 0x4000;
const NAN: u16 = 0xc000;
const INFINITY: u16 = 0xd000;
const NEGATIVE_INFINITY: u16 = 0xf000;

impl Numeric {
    /// Decodes PostgreSQL's binary wire format. Digits beyond the display scale are dropped. Fails with 22P03 for malformed
    /// bytes.
    pub fn receive(bytes: &[u8]) -> Result<Numeric> {
        let bad = || {
            let message = "incorrect binary data format for type numeric";
            Failure::new(SqlState::InvalidBinaryRepresentation, message)
        };
        let (words, rest) = bytes.as_chunks::<2>();
        let words: Vec<u16> = words.iter().map(|word| u16::from_be_bytes(*word)).collect();
        let ([count, weight, sign, scale, groups @ ..], []) = (&words[..], rest) else {
            return Err(bad());
        };
        if groups.len() != usize::from(*count)
            || groups.iter().any(|group| *group > 9999)
            || i32::from(*scale) > NUMERIC_SCALE_MAX
        {
            return Err(bad());
        }
        match *sign {
            NAN => return Ok(Numeric::NAN),
            INFINITY | NEGATIVE_INFINITY => return Ok(Numeric::infinity(*sign != INFINITY)),
            POSITIVE | NEGATIVE => {}
            _ => return Err(bad()),
        }
        let four = |group: &u16| [1000, 100, 10, 1].map(|unit| b'0' + (group / unit % 10) as u8);
        let own_scale = 4 * (i64::from(*count) - 1 - i64::from(*weight as i16));
        let digits = Digits::new(*sign == NEGATIVE, groups.iter().flat_map(four), own_scale);
        digits.cut((*scale).into(), false).finish()
    }

    /// Encodes the value in PostgreSQL's binary wire format.
    pub fn send(&self) -> Vec<u8> {
        let sign = match self.0 {
            Form::NaN => NAN,
            Form::Infinity => INFINITY,
            Form::NegativeInfinity => NEGATIVE_INFINITY,
            _ if self.is_negative() => NEGATIVE,
            _ => POSITIVE,
        };
        // Groups are counted from the point, so the last one is filled up.
        let mut all = self.digits().trimmed();
        all.extend_to((all.scale + 3).div_euclid(4) * 4);
        let group = |digits: &[u8]| digits.iter().fold(0, |n, d| n * 10 + u16::from(d - b'0'));
        let groups = all.digits.rchunks(4).rev().map(group);
        let weight = all.weight().div_euclid(4);
        let head = [
            groups.len() as u16,
            weight as u16,
            sign,
            self.scale() as u16,
        ];
        let words = head.into_iter().chain(groups);
        words.flat_map(u16::to_be_bytes).collect()
    }
}
