//! The table `bit` of a script: operations on 32-bit integers, with the interface of Lua BitOp.

use mlua::{Result, Value};

use super::native::{Arguments, Native, Returned};

/// The functions of the table `bit`.
pub const FUNCTIONS: &[(&str, Native)] = &[
    ("tobit", |call| signed(bits(call, 0)?)),
    ("bnot", |call| signed(!bits(call, 0)?)),
    ("bswap", |call| signed(bits(call, 0)?.swap_bytes())),
    ("band", |call| fold(call, |a, b| a & b)),
    ("bor", |call| fold(call, |a, b| a | b)),
    ("bxor", |call| fold(call, |a, b| a ^ b)),
    ("lshift", |call| shift(call, u32::wrapping_shl)),
    ("rshift", |call| shift(call, u32::wrapping_shr)),
    ("arshift", |call| {
        shift(call, |a, by| (a as i32).wrapping_shr(by) as u32)
    }),
    ("rol", |call| shift(call, u32::rotate_left)),
    ("ror", |call| shift(call, u32::rotate_right)),
    ("tohex", to_hex),
];

/// An argument, rounded to an integer modulo 2^32.
fn bits(call: &Arguments<'_>, at: usize) -> Result<u32> {
    // After this addition the last bit of the mantissa has the value 1.
    const BIAS: f64 = (3_u64 << 51) as f64;
    Ok((call.number(at)? + BIAS).to_bits() as u32)
}

fn signed(bits: u32) -> Returned {
    Ok(vec![Value::Number(f64::from(bits as i32))])
}

fn fold(call: &Arguments<'_>, operation: fn(u32, u32) -> u32) -> Returned {
    let mut result = bits(call, 0)?;
    for at in 1..call.values.len() {
        result = operation(result, bits(call, at)?);
    }
    signed(result)
}

fn shift(call: &Arguments<'_>, operation: fn(u32, u32) -> u32) -> Returned {
    signed(operation(bits(call, 0)?, bits(call, 1)?))
}

/// The last hexadecimal digits of a number. A negative count of digits asks for upper case.
fn to_hex(call: &Arguments<'_>) -> Returned {
    let mut text = format!("{:08x}", bits(call, 0)?);
    let digits = if call.values.len() > 1 {
        bits(call, 1)? as i32
    } else {
        8
    };
    if digits < 0 {
        text.make_ascii_uppercase();
    }
    let skipped = 8 - digits.unsigned_abs().min(8) as usize;
    Ok(vec![call.vm.string(&text[skipped..])?])
}
