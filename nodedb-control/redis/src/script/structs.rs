//! The table `struct` of a script: converts between values and binary records.
//!
//! | in a format | means |
//! |---|---|
//! | `>`, `<` | big-endian, little-endian (the default) |
//! | `!n` | align numbers to at most `n` bytes |
//! | `x` | a zero byte |
//! | `b`, `h`, `in`, `l` | a signed integer of 1, 2, `n` (or 4) and 8 bytes; unsigned in upper case, and `T` |
//! | `f`, `d` | a float, a double |
//! | `s` | a string that ends with a zero byte |
//! | `cn` | a string of `n` bytes. `c0` packs a whole string, and unpacks as many bytes as the previous number says. |

use mlua::{Error, Result, Value};

use super::native::{Arguments, Native, Returned, number_of};

/// The functions of the table `struct`.
pub const FUNCTIONS: &[(&str, Native)] = &[("pack", pack), ("unpack", unpack), ("size", size)];

const INTEGER_BYTES_MAX: usize = 32;
/// Values that one call returns. Lua's stack holds no more.
const RESULTS_MAX: usize = 7900;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Padding,
    Signed,
    Unsigned,
    Float,
    Terminated,
    Fixed,
}

/// Reads the fields of a format one by one.
struct Format<'a> {
    call: &'a Arguments<'a>,
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

/// A field of a record.
struct Field {
    kind: Kind,
    /// The bytes before it that align it.
    padding: usize,
    bytes: usize,
}

impl<'a> Format<'a> {
    fn new(call: &'a Arguments<'a>, text: &'a [u8]) -> Format<'a> {
        Format {
            call,
            rest: text,
            is_big_endian: false,
            alignment: 1,
        }
    }

    fn number_or(&mut self, default: usize) -> Result<usize> {
        let count = self.rest.iter().take_while(|byte| byte.is_ascii_digit());
        let (digits, rest) = self.rest.split_at(count.count());
        self.rest = rest;
        match String::from_utf8_lossy(digits).parse::<i32>() {
            Ok(number) => Ok(number as usize),
            Err(_) if digits.is_empty() => Ok(default),
            Err(_) => Err(Error::runtime("integral size overflow")),
        }
    }

    /// The next field, if the record has `offset` bytes before it.
    fn field(&mut self, offset: usize) -> Result<Option<Field>> {
        while let Some((&letter, rest)) = self.rest.split_first() {
            self.call.vm.tick(offset)?;
            self.rest = rest;
            let integer = if letter.is_ascii_lowercase() {
                Kind::Signed
            } else {
                Kind::Unsigned
            };
            let (kind, bytes) = match letter {
                b'x' => (Kind::Padding, 1),
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => match self.number_or(4)? {
                    bytes @ ..=INTEGER_BYTES_MAX => (integer, bytes),
                    bytes => {
                        let text = format!("integral size {bytes} is larger than limit of 32");
                        return Err(Error::runtime(text));
                    }
                },
                b'f' => (Kind::Float, 4),
                b'd' => (Kind::Float, 8),
                b's' => (Kind::Terminated, 0),
                b'c' => (Kind::Fixed, self.number_or(1)?),
                _ => {
                    self.option(letter)?;
                    continue;
                }
            };
            let unit = if kind == Kind::Fixed {
                1
            } else {
                bytes.clamp(1, self.alignment)
            };
            let padding = (unit - (offset & (unit - 1))) & (unit - 1);
            return Ok(Some(Field {
                kind,
                padding,
                bytes,
            }));
        }
        Ok(None)
    }

    fn option(&mut self, letter: u8) -> Result<()> {
        match letter {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = letter == b'>',
            b'!' => match self.number_or(8)? {
                bytes if bytes.is_power_of_two() => self.alignment = bytes,
                bytes => {
                    return Err(Error::runtime(format!(
                        "alignment {bytes} is not a power of 2"
                    )));
                }
            },
            _ => {
                let why = format!("invalid format option '{}'", char::from(letter));
                return Err(self.call.bad(0, &why));
            }
        }
        Ok(())
    }

    /// Converts between little-endian bytes and the order of the format.
    fn ordered(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        if self.is_big_endian {
            bytes.reverse();
        }
        bytes
    }
}

fn pack(call: &Arguments<'_>) -> Returned {
    let text = call.string(0)?.as_bytes();
    let (mut format, mut out, mut at) = (Format::new(call, &text), Vec::new(), 0);
    while let Some(field) = format.field(out.len())? {
        out.resize(out.len() + field.padding, 0);
        at += usize::from(field.kind != Kind::Padding);
        match field.kind {
            Kind::Padding => out.push(0),
            Kind::Signed | Kind::Unsigned => {
                let x = call.number(at)?;
                let bits = if x < 0.0 { x as i64 as u64 } else { x as u64 };
                let mut bytes = bits.to_le_bytes().to_vec();
                bytes.resize(field.bytes, 0);
                out.extend(format.ordered(bytes));
            }
            Kind::Float if field.bytes == 4 => {
                out.extend(format.ordered((call.number(at)? as f32).to_le_bytes().to_vec()));
            }
            Kind::Float => out.extend(format.ordered(call.number(at)?.to_le_bytes().to_vec())),
            Kind::Terminated | Kind::Fixed => {
                let string = call.string(at)?.as_bytes();
                let length = if field.bytes == 0 {
                    string.len()
                } else {
                    field.bytes
                };
                let part = string.get(..length);
                out.extend_from_slice(part.ok_or_else(|| call.bad(at + 1, "string too short"))?);
                out.extend((field.kind == Kind::Terminated).then_some(0));
            }
        }
    }
    Ok(vec![call.vm.string(out)?])
}

fn unpack(call: &Arguments<'_>) -> Returned {
    let (text, data) = (call.string(0)?.as_bytes(), call.string(1)?.as_bytes());
    let mut at = match call.integer_or(2, 1)? {
        position @ 1.. => position as usize - 1,
        _ => return Err(call.bad(2, "offset must be 1 or greater")),
    };
    let (mut format, mut values) = (Format::new(call, &text), Vec::new());
    let too_short = || call.bad(1, "data string too short");
    while let Some(mut field) = format.field(at.min(data.len()))? {
        if values.len() == RESULTS_MAX {
            return Err(Error::runtime("stack overflow (too many results)"));
        }
        at += field.padding;
        let rest = data.get(at..).ok_or_else(too_short)?;
        if field.kind == Kind::Terminated {
            let end = memchr::memchr(0, rest);
            field.bytes = end.ok_or_else(|| Error::runtime("unfinished string in data"))?;
            at += 1;
        } else if field.kind == Kind::Fixed && field.bytes == 0 {
            let Some(length) = values.pop().as_ref().and_then(number_of) else {
                return Err(Error::runtime("format 'c0' needs a previous size"));
            };
            field.bytes = if length < 0.0 {
                usize::MAX
            } else {
                length as usize
            };
        }
        let bytes = rest.get(..field.bytes).ok_or_else(too_short)?;
        at += field.bytes;
        values.push(match field.kind {
            Kind::Padding => continue,
            Kind::Terminated | Kind::Fixed => call.vm.string(bytes)?,
            kind => Value::Number(number(kind, &format.ordered(bytes.to_vec()))),
        });
    }
    values.push(Value::Number((at + 1) as f64));
    Ok(values)
}

/// Decodes a number from little-endian bytes. Only the first eight count.
fn number(kind: Kind, bytes: &[u8]) -> f64 {
    let bytes = &bytes[..bytes.len().min(8)];
    let bits = (bytes.iter().rev()).fold(0_u64, |bits, byte| bits << 8 | u64::from(*byte));
    let unused = 64 - 8 * bytes.len() as u32;
    match kind {
        Kind::Float if bytes.len() == 4 => f64::from(f32::from_bits(bits as u32)),
        Kind::Float => f64::from_bits(bits),
        Kind::Signed => (bits.wrapping_shl(unused) as i64).wrapping_shr(unused) as f64,
        _ => bits as f64,
    }
}

fn size(call: &Arguments<'_>) -> Returned {
    let text = call.string(0)?.as_bytes();
    let (mut format, mut bytes) = (Format::new(call, &text), 0);
    // Only the remainder matters for the alignment.
    while let Some(field) = format.field(bytes % INTEGER_BYTES_MAX)? {
        match (field.kind, field.bytes) {
            (Kind::Terminated, _) => return Err(call.bad(0, "option 's' has no fixed size")),
            (Kind::Fixed, 0) => return Err(call.bad(0, "option 'c0' has no fixed size")),
            _ => bytes += field.padding + field.bytes,
        }
    }
    Ok(vec![Value::Number(bytes as f64)])
}
