//! The table `cmsgpack` of a script: MessagePack without its binary and extension types, as in Redis.

use mlua::{Error, Result, Table, Value};

use super::native::{Arguments, DEPTH_MAX, Native, Returned, Vm};

/// The functions of the table `cmsgpack`.
pub const FUNCTIONS: &[(&str, Native)] = &[
    ("pack", pack),
    ("unpack", |call| Ok(unpack(call, 0, i64::MAX)?.1)),
    ("unpack_one", |call| {
        unpack_part(call, call.integer_or(1, 0)?, 1)
    }),
    ("unpack_limit", |call| {
        unpack_part(call, call.integer_or(2, 0)?, call.number(1)? as i64)
    }),
];

/// Tables that are nested deeper are packed as nil, so that cycles end.
const PACKED_DEPTH_MAX: usize = 16;
/// Values that one call returns. Lua's stack holds no more.
const RESULTS_MAX: usize = 7900;

fn pack(call: &Arguments<'_>) -> Returned {
    if call.values.is_empty() {
        let text = "bad argument #0 to 'pack' (MessagePack pack needs input.)";
        return Err(Error::runtime(text));
    }
    let mut writer = Writer {
        vm: call.vm,
        out: Vec::new(),
    };
    for value in &call.values {
        writer.value(value, 0)?;
    }
    Ok(vec![call.vm.string(writer.out)?])
}

struct Writer<'a> {
    vm: Vm<'a>,
    out: Vec<u8>,
}

impl Writer<'_> {
    /// Writes a tag, and the last `bytes` bytes of `bits`.
    fn put(&mut self, tag: u8, bits: u64, bytes: usize) {
        self.out.push(tag);
        self.out.extend_from_slice(&bits.to_be_bytes()[8 - bytes..]);
    }

    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        self.vm.tick(self.out.len())?;
        match value {
            Value::Boolean(flag) => self.out.push(0xc2 + u8::from(*flag)),
            Value::Integer(n) => self.integer(*n),
            Value::Number(x) if f64::from(*x as f32) == *x => {
                self.put(0xca, u64::from((*x as f32).to_bits()), 4);
            }
            Value::Number(x) => self.put(0xcb, x.to_bits(), 8),
            Value::String(text) => {
                let text = text.as_bytes();
                match text.len() as u64 {
                    length @ ..32 => self.out.push(0xa0 + length as u8),
                    length @ ..=0xff => self.put(0xd9, length, 1),
                    length @ ..=0xffff => self.put(0xda, length, 2),
                    length => self.put(0xdb, length, 4),
                }
                self.out.extend_from_slice(&text);
            }
            Value::Table(table) if depth < PACKED_DEPTH_MAX => self.table(table, depth + 1)?,
            _ => self.out.push(0xc0),
        }
        Ok(())
    }

    fn integer(&mut self, n: i64) {
        let (tag, bytes) = match n {
            -32..=0x7f => (n as u8, 0),
            0x80..=0xff => (0xcc, 1),
            0x100..=0xffff => (0xcd, 2),
            0x1_0000..=0xffff_ffff => (0xce, 4),
            0x1_0000_0000.. => (0xcf, 8),
            -0x80..=-33 => (0xd0, 1),
            -0x8000..=-0x81 => (0xd1, 2),
            -0x8000_0000..=-0x8001 => (0xd2, 4),
            _ => (0xd3, 8),
        };
        self.put(tag, n as u64, bytes);
    }

    /// A table is an array if its keys are 1 to n. Otherwise it is a map.
    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        let (mut count, mut greatest) = (0_i64, 0_i64);
        table.for_each(|key: Value, _: Value| {
            count += 1;
            greatest = match key {
                Value::Integer(n @ 1..) => greatest.max(n),
                _ => i64::MAX,
            };
            self.vm.tick(self.out.len())
        })?;
        let is_array = greatest == count;
        let (short, long): (u8, u8) = if is_array { (0x90, 0xdc) } else { (0x80, 0xde) };
        match count {
            ..16 => self.out.push(short + count as u8),
            16..=0xffff => self.put(long, count as u64, 2),
            _ => self.put(long + 1, count as u64, 4),
        }
        if is_array {
            return (1..=count).try_for_each(|at| self.value(&table.raw_get::<Value>(at)?, depth));
        }
        table.for_each(|key: Value, value: Value| {
            self.value(&key, depth)?;
            self.value(&value, depth)
        })
    }
}

/// Returns the offset of the next value, or -1 at the end, and then the values.
fn unpack_part(call: &Arguments<'_>, offset: i64, most: i64) -> Returned {
    if offset == 0 && most == 0 {
        return Ok(unpack(call, 0, i64::MAX)?.1);
    }
    let (next, mut values) = unpack(call, offset, most)?;
    values.insert(0, Value::Integer(next));
    Ok(values)
}

fn unpack(call: &Arguments<'_>, offset: i64, most: i64) -> Result<(i64, Vec<Value>)> {
    let data = call.string(0)?.as_bytes();
    let length = data.len();
    if offset < 0 || most < 0 {
        return Err(Error::runtime(format!(
            "Invalid request to unpack with offset of {offset} and limit of {length}."
        )));
    }
    let Some(rest) = data.get(offset as usize..) else {
        return Err(Error::runtime(format!(
            "Start offset {offset} greater than input length {length}."
        )));
    };
    let (mut reader, mut values) = (Reader { vm: call.vm, rest }, Vec::new());
    while !reader.rest.is_empty() && (values.len() as i64) < most {
        if values.len() == RESULTS_MAX {
            return Err(Error::runtime(
                "stack overflow (too many return values at once)",
            ));
        }
        values.push(reader.value(0)?);
    }
    let next = match reader.rest.len() {
        0 => -1,
        left => (length - left) as i64,
    };
    Ok((next, values))
}

struct Reader<'a> {
    vm: Vm<'a>,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn take(&mut self, bytes: u64) -> Result<&'a [u8]> {
        let parts = self.rest.split_at_checked(bytes as usize);
        let (taken, rest) = parts.ok_or_else(|| Error::runtime("Missing bytes in input."))?;
        self.rest = rest;
        Ok(taken)
    }

    fn unsigned(&mut self, bytes: u64) -> Result<u64> {
        let bytes = self.take(bytes)?.iter();
        Ok(bytes.fold(0, |bits, byte| bits << 8 | u64::from(*byte)))
    }

    fn value(&mut self, depth: usize) -> Result<Value> {
        self.vm.tick(0)?;
        if depth > DEPTH_MAX {
            return Err(Error::runtime("stack overflow (too many nested values)"));
        }
        let tag = self.unsigned(1)?;
        let number = match tag {
            0xc0 => return Ok(Value::Nil),
            0xc2 | 0xc3 => return Ok(Value::Boolean(tag == 0xc3)),
            0x00..=0x7f | 0xe0..=0xff => f64::from(tag as i8),
            0xca => f64::from(f32::from_bits(self.unsigned(4)? as u32)),
            0xcb => f64::from_bits(self.unsigned(8)?),
            0xcc..=0xcf => self.unsigned(1 << (tag - 0xcc))? as f64,
            0xd0..=0xd3 => {
                let bytes: u64 = 1 << (tag - 0xd0);
                let unused = 64 - 8 * bytes;
                ((self.unsigned(bytes)? << unused) as i64 >> unused) as f64
            }
            0xa0..=0xbf => return self.vm.string(self.take(tag - 0xa0)?),
            0xd9..=0xdb => {
                let length = self.unsigned(1 << (tag - 0xd9))?;
                return self.vm.string(self.take(length)?);
            }
            0x80..=0x9f => return self.table(tag & 0xf, tag < 0x90, depth + 1),
            0xdc..=0xdf => {
                let count = self.unsigned(2 << (tag & 1))?;
                return self.table(count, tag >= 0xde, depth + 1);
            }
            _ => return Err(Error::runtime("Bad data format in input.")),
        };
        Ok(Value::Number(number))
    }

    fn table(&mut self, count: u64, is_map: bool, depth: usize) -> Result<Value> {
        let table = self.vm.lua.create_table()?;
        for at in 1..=count {
            let key = if is_map {
                self.value(depth)?
            } else {
                Value::Number(at as f64)
            };
            match key {
                Value::Nil => return Err(Error::runtime("table index is nil")),
                Value::Number(x) if x.is_nan() => return Err(Error::runtime("table index is NaN")),
                key => table.raw_set(key, self.value(depth)?)?,
            }
        }
        Ok(Value::Table(table))
    }
}
