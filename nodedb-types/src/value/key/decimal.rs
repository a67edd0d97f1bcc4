//! Numerics as sortable bytes: sign, exponent, then the digits in pairs.
//!
//! A positive value is `0.d1d2… × 10^exponent` with `d1` not zero and no zero at the end, so
//! equal values have one form. A larger exponent is a larger value; under one exponent the pairs
//! compare like the digits. A negative value has everything after its first byte complemented.
//!
//! An exponent takes one byte if it can. The others take four more, behind a byte that is less or greater than those.

use crate::numeric::{Digits, Numeric};

const NEGATIVE_INFINITY: u8 = 0x20;
const NEGATIVE: u8 = 0x40;
const ZERO: u8 = 0x80;
const POSITIVE: u8 = 0xc0;
const INFINITY: u8 = 0xe0;
const NAN: u8 = 0xf0;
const EXPONENT_BIAS: i32 = 64;
const SMALL_EXPONENT: u8 = 0x01;
const LARGE_EXPONENT: u8 = 0xfe;
const END: u8 = 0;

pub(super) fn encode(value: &Numeric, out: &mut Vec<u8>) {
    let is_negative = value.is_negative();
    match (value.is_infinite(), is_negative) {
        _ if value.is_nan() => return out.push(NAN),
        _ if value.is_zero() => return out.push(ZERO),
        (true, true) => return out.push(NEGATIVE_INFINITY),
        (true, false) => return out.push(INFINITY),
        (false, true) => out.push(NEGATIVE),
        (false, false) => out.push(POSITIVE),
    }
    let start = out.len();
    let short = value.narrow().map(|(n, _)| u64::try_from(n.unsigned_abs()));
    if let Some(Ok(mut rest)) = short {
        let (mut digits, mut first) = ([0; 20], 20);
        while rest > 0 {
            first -= 1;
            digits[first] = b'0' + (rest % 10) as u8;
            rest /= 10;
        }
        encode_size(&digits[first..], value.scale(), out);
    } else {
        encode_size(&value.digits().digits, value.scale(), out);
    }
    if is_negative {
        out[start..].iter_mut().for_each(|b| *b = !*b);
    }
}

fn encode_size(digits: &[u8], scale: i32, out: &mut Vec<u8>) {
    let exponent = digits.len() as i32 - scale;
    let first = (exponent + EXPONENT_BIAS).clamp(SMALL_EXPONENT.into(), LARGE_EXPONENT.into());
    out.push(first as u8);
    if let SMALL_EXPONENT | LARGE_EXPONENT = first as u8 {
        out.extend((exponent ^ i32::MIN).to_be_bytes());
    }
    let last = digits.iter().rposition(|digit| *digit != b'0');
    for pair in digits[..=last.expect("the value is not zero")].chunks(2) {
        out.push((pair[0] - b'0') * 10 + pair.get(1).map_or(0, |digit| digit - b'0') + 1);
    }
    out.push(END);
}

/// Decodes the numeric key at the start of `bytes`. Returns the value and the number of bytes read, or `None` for bytes
/// that [`encode`] did not write.
pub(super) fn decode(bytes: &[u8]) -> Option<(Numeric, usize)> {
    let flip = match *bytes.first()? {
        ZERO => return Some((Numeric::ZERO, 1)),
        NAN => return Some((Numeric::NAN, 1)),
        INFINITY => return Some((Numeric::INFINITY, 1)),
        NEGATIVE_INFINITY => return Some((Numeric::NEGATIVE_INFINITY, 1)),
        POSITIVE => 0x00,
        NEGATIVE => 0xff,
        _ => return None,
    };
    let mut rest = bytes[1..].iter().map(|byte| byte ^ flip);
    let exponent = match rest.next()? {
        SMALL_EXPONENT | LARGE_EXPONENT => {
            i32::from_be_bytes([rest.next()?, rest.next()?, rest.next()?, rest.next()?]) ^ i32::MIN
        }
        biased => i32::from(biased) - EXPONENT_BIAS,
    };
    let mut digits = Vec::new();
    for pair in rest.take_while(|byte| *byte != END) {
        let pair = Some(pair - 1).filter(|pair| *pair <= 99)?;
        digits.extend([b'0' + pair / 10, b'0' + pair % 10]);
    }
    let scale = digits.len() as i64 - i64::from(exponent);
    let digits = Digits::new(flip != 0, digits.into_iter(), scale);
    let value = digits.trimmed().finish().ok()?;
    // Only the canonical form is a key.
    let mut again = Vec::new();
    encode(&value, &mut again);
    bytes.starts_with(&again).then_some((value, again.len()))
}
