//! Converts the replies of commands to Lua values, and the result of a script to a reply, as Redis 7 does.
//!
//! | reply | Lua |
//! |---|---|
//! | integer, bulk string, array | number, string, table. A fraction is cut off, and an array ends at the first nil. |
//! | status, error | `{ok = …}`, `{err = …}` |
//! | null | `false`, or nil after `redis.setresp(3)` |
//! | double, map, set | `{double = …}`, `{map = …}`, `{set = …}` |
//! | big number, verbatim string | `{big_number = …}`, `{verbatim_string = {format = …, string = …}}` |

use mlua::{Error, Result, Table, Value};

use super::native::{DEPTH_MAX, Vm, general, number_of};
use crate::reply::{Reply, Version, bulk, line, number};
use crate::words::{exact_integer, float};

/// Converts the encoded reply of a command to a Lua value.
pub fn from_reply(vm: Vm<'_>, reply: &[u8]) -> Result<Value> {
    let mut reader = Reader {
        vm,
        rest: reply,
        bytes: reply.len(),
    };
    reader.value()
}

struct Reader<'a> {
    vm: Vm<'a>,
    rest: &'a [u8],
    /// The size of the whole reply.
    bytes: usize,
}

impl<'a> Reader<'a> {
    /// Takes `length` bytes and the line break behind them.
    fn take(&mut self, length: Option<usize>) -> Result<&'a [u8]> {
        let parts = length.and_then(|length| self.rest.split_at_checked(length + 2));
        let (taken, rest) = parts.ok_or_else(|| Error::runtime("a reply is incomplete"))?;
        self.rest = rest;
        Ok(&taken[..taken.len() - 2])
    }

    fn value(&mut self) -> Result<Value> {
        let vm = self.vm;
        vm.tick(self.bytes)?;
        let header = self.take(memchr::memchr(b'\r', self.rest))?;
        let (kind, text) = header.split_first().unwrap_or((&b'_', header));
        let count = exact_integer(text).unwrap_or(0);
        match *kind {
            b'+' => vm.tagged("ok", vm.string(text)?),
            b'-' => vm.tagged("err", vm.string(text)?),
            b':' => Ok(Value::Number(count as f64)),
            b',' => vm.tagged("double", Value::Number(float(text).unwrap_or(f64::NAN))),
            b'$' | b'*' if count < 0 => Ok(Value::Boolean(false)),
            b'$' => vm.string(self.take(Some(count as usize))?),
            b'*' => {
                let table = vm.lua.create_table_with_capacity(count as usize, 0)?;
                for at in 1..=count as usize {
                    table.raw_seti(at, self.value()?)?;
                }
                Ok(Value::Table(table))
            }
            b'%' | b'~' => {
                let (table, is_map) = (vm.lua.create_table()?, *kind == b'%');
                for _ in 0..count {
                    let key = self.value()?;
                    let value = if is_map {
                        self.value()?
                    } else {
                        Value::Boolean(true)
                    };
                    table.raw_set(key, value)?;
                }
                vm.tagged(if is_map { "map" } else { "set" }, Value::Table(table))
            }
            _ => Ok(Value::Nil),
        }
    }
}

/// Converts the result of a script to the reply for a client that speaks `version`.
pub fn to_reply(vm: Vm<'_>, value: &Value, version: Version) -> Result<Reply> {
    let mut writer = Writer {
        vm,
        version,
        out: Vec::new(),
    };
    writer.value(value, 0)?;
    Ok(Reply::Raw(writer.out.into()))
}

struct Writer<'a> {
    vm: Vm<'a>,
    version: Version,
    out: Vec<u8>,
}

/// The text of a reply that is a single line.
fn one_line(text: &[u8]) -> Vec<u8> {
    let text = text.iter().take_while(|byte| **byte != 0);
    let blanked = text.map(|byte| if b"\r\n".contains(byte) { b' ' } else { *byte });
    blanked.collect()
}

impl Writer<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        self.vm.tick(self.out.len())?;
        let (version, out) = (self.version, &mut self.out);
        let has_booleans = self.vm.state.version.get() == Version::Resp3;
        match value {
            Value::String(text) => bulk(&text.as_bytes(), out),
            Value::Integer(n) => number(b':', *n, out),
            Value::Number(x) if x.abs() < i64::MAX as f64 => number(b':', *x as i64, out),
            Value::Number(_) => number(b':', i64::MIN, out),
            Value::Boolean(flag) if has_booleans && version == Version::Resp3 => {
                line(b'#', if *flag { b"t" } else { b"f" }, out);
            }
            Value::Boolean(flag) if has_booleans || *flag => number(b':', i64::from(*flag), out),
            Value::Table(_) if depth == DEPTH_MAX => {
                line(b'-', b"ERR reached lua stack limit", out)
            }
            Value::Table(table) => self.table(table, depth + 1)?,
            _ => Reply::Null.encode(version, out),
        }
        Ok(())
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        if self.scalar(table)? {
            return Ok(());
        }
        let is_3 = self.version == Version::Resp3;
        for (name, kind) in [("map", b'%'), ("set", b'~')] {
            let Value::Table(pairs) = table.raw_get::<Value>(name)? else {
                continue;
            };
            let (mut count, is_map) = (0, kind == b'%');
            pairs.for_each(|_: Value, _: Value| {
                count += if is_map && !is_3 { 2 } else { 1 };
                self.vm.tick(self.out.len())
            })?;
            number(if is_3 { kind } else { b'*' }, count, &mut self.out);
            return pairs.for_each(|key: Value, value: Value| {
                self.value(&key, depth)?;
                if is_map {
                    self.value(&value, depth)
                } else {
                    Ok(())
                }
            });
        }
        let mut count: i64 = 0;
        while !table.raw_get::<Value>(count + 1)?.is_nil() {
            self.vm.tick(self.out.len())?;
            count += 1;
        }
        number(b'*', count, &mut self.out);
        (1..=count).try_for_each(|at| self.value(&table.raw_get::<Value>(at)?, depth))
    }

    /// Writes a table that stands for a single value, such as `{ok = 'OK'}`. Returns false for other tables.
    fn scalar(&mut self, table: &Table) -> Result<bool> {
        let (is_3, out) = (self.version == Version::Resp3, &mut self.out);
        let mut put = |kind: u8, text: &[u8]| {
            if is_3 || b"+-".contains(&kind) {
                line(kind, text, out)
            } else {
                bulk(text, out)
            }
        };
        if let Value::String(text) = table.raw_get::<Value>("err")? {
            put(b'-', &one_line(&text.as_bytes()));
        } else if let Value::String(text) = table.raw_get::<Value>("ok")? {
            put(b'+', &one_line(&text.as_bytes()));
        } else if let Some(x) = number_of(&table.raw_get::<Value>("double")?) {
            put(b',', general(x, 17).as_bytes());
        } else if let Value::String(text) = table.raw_get::<Value>("big_number")? {
            put(b'(', &one_line(&text.as_bytes()));
        } else if let Value::Table(verbatim) = table.raw_get::<Value>("verbatim_string")?
            && let Value::String(format) = verbatim.raw_get::<Value>("format")?
            && let Value::String(text) = verbatim.raw_get::<Value>("string")?
        {
            let text = text.as_bytes();
            if is_3 {
                number(b'=', text.len() as i64 + 4, &mut self.out);
                self.out
                    .extend(format.as_bytes().iter().chain(b"   ").take(3));
                line(b':', &text, &mut self.out);
            } else {
                bulk(&text, &mut self.out);
            }
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}
