//! Replacements for functions of Lua's standard library. The originals cannot be interrupted, load bytecode, or share
//! their state with other scripts.

use mlua::{Error, Result, Value};

use super::interpreter::compile;
use super::native::{Arguments, Native, Returned, type_of};
use super::patterns::Matcher;

/// The functions that `prelude.lua` puts into the standard library.
pub const FUNCTIONS: &[(&str, Native)] = &[
    ("find", |call| search(call, true)),
    ("match", |call| search(call, false)),
    ("gmatch", next_match),
    ("gsub", substitute),
    ("rep", repeat),
    ("random", random),
    ("randomseed", seed_random),
    ("loadstring", load_string),
];

fn count(n: usize) -> Value {
    Value::Number(n as f64)
}

/// `string.find`, which returns positions, and `string.match`.
fn search(call: &Arguments<'_>, with_positions: bool) -> Returned {
    let (text, pattern) = (call.string(0)?.as_bytes(), call.string(1)?.as_bytes());
    let (given, length) = (call.integer_or(2, 1)?, text.len() as i64);
    let from = if given < 0 { given + length + 1 } else { given };
    let from = (from - 1).clamp(0, length) as usize;
    call.vm.scan(pattern.len())?;
    let is_plain = !matches!(call.get(3), Value::Nil | Value::Boolean(false))
        || !pattern.iter().any(|byte| b"^$*+?.([%-".contains(byte));
    if with_positions && is_plain {
        let found = memchr::memmem::find(&text[from..], &pattern);
        call.vm.scan(found.unwrap_or(text.len()))?;
        return Ok(match found {
            Some(at) => vec![count(from + at + 1), count(from + at + pattern.len())],
            None => vec![Value::Nil],
        });
    }
    let mut matcher = Matcher::new(call.vm, &text, &pattern, true);
    let Some(found) = matcher.find(from)? else {
        return Ok(vec![Value::Nil]);
    };
    if !with_positions {
        return matcher.captures(Some(&found));
    }
    let positions = vec![count(found.start + 1), count(found.end)];
    Ok([positions, matcher.captures(None)?].concat())
}

/// One step of `string.gmatch`. Takes the position to search from, and returns the next one and the captures.
fn next_match(call: &Arguments<'_>) -> Returned {
    let (text, pattern) = (call.string(0)?.as_bytes(), call.string(1)?.as_bytes());
    let mut matcher = Matcher::new(call.vm, &text, &pattern, false);
    let Some(found) = matcher.find(call.number(2)? as usize)? else {
        return Ok(Vec::new());
    };
    let next = count(found.end + usize::from(found.is_empty()));
    Ok([vec![next], matcher.captures(Some(&found))?].concat())
}

/// `string.gsub`.
fn substitute(call: &Arguments<'_>) -> Returned {
    let vm = call.vm;
    let (text, pattern) = (call.string(0)?.as_bytes(), call.string(1)?.as_bytes());
    let replacement = match call.get(2) {
        given @ (Value::Function(_) | Value::Table(_)) => given,
        _ => match call.string(2) {
            Ok(template) => Value::String(template),
            Err(_) => return Err(call.bad(2, "string/function/table expected")),
        },
    };
    let most = call.integer_or(3, i64::MAX)?;
    let mut matcher = Matcher::new(vm, &text, &pattern, true);
    let (mut out, mut copied, mut from, mut replaced) = (Vec::new(), 0, 0, 0);
    while replaced < most
        && let Some(found) = matcher.find(from)?
    {
        out.extend_from_slice(&text[copied..found.start]);
        let value = match &replacement {
            Value::Function(function) => vm.call(function, matcher.captures(Some(&found))?)?,
            Value::Table(table) => table.get::<Value>(matcher.capture(0, &found)?)?,
            template => {
                let template = template.as_string().map(mlua::LuaString::as_bytes);
                matcher.expand(template.as_deref().unwrap_or_default(), &found, &mut out)?;
                vm.string("")?
            }
        };
        append(call, value, &text[found.clone()], &mut out)?;
        vm.tick(out.len())?;
        (copied, from) = (found.end, found.end + usize::from(found.is_empty()));
        replaced += 1;
    }
    out.extend_from_slice(&text[copied..]);
    vm.scan(text.len())?;
    Ok(vec![vm.string(out)?, Value::Number(replaced as f64)])
}

/// Appends the replacement of a match. Nil and false keep the `original`.
fn append(call: &Arguments<'_>, value: Value, original: &[u8], out: &mut Vec<u8>) -> Result<()> {
    if matches!(value, Value::Nil | Value::Boolean(false)) {
        out.extend_from_slice(original);
        return Ok(());
    }
    let kind = type_of(&value);
    let Some(text) = call.vm.lua.coerce_string(value)? else {
        return Err(Error::runtime(format!(
            "invalid replacement value (a {kind})"
        )));
    };
    out.extend_from_slice(&text.as_bytes());
    Ok(())
}

/// `string.rep`.
fn repeat(call: &Arguments<'_>) -> Returned {
    let text = call.string(0)?.as_bytes();
    let times = call.number(1)? as usize;
    // Lua copies the result.
    call.vm
        .check(text.len().saturating_mul(times).saturating_mul(2))?;
    let times = if text.is_empty() { 0 } else { times };
    Ok(vec![call.vm.string(text.repeat(times))?])
}

/// `math.random`, with the generator of POSIX's `lrand48`. A seed gives the same numbers as in Redis.
fn random(call: &Arguments<'_>) -> Returned {
    const MODULUS: u64 = i32::MAX as u64;
    let state = &call.vm.state.random;
    state.set(state.get().wrapping_mul(0x5_deec_e66d).wrapping_add(11) & ((1 << 48) - 1));
    let fraction = ((state.get() >> 17) % MODULUS) as f64 / MODULUS as f64;
    let (low, high) = match call.values.len() {
        0 => return Ok(vec![Value::Number(fraction)]),
        1 => (1.0, call.number(0)?.trunc()),
        2 => (call.number(0)?.trunc(), call.number(1)?.trunc()),
        _ => return Err(Error::runtime("wrong number of arguments")),
    };
    if low > high {
        return Err(call.bad(call.values.len() - 1, "interval is empty"));
    }
    Ok(vec![Value::Number(
        (fraction * (high - low + 1.0)).floor() + low,
    )])
}

fn seed_random(call: &Arguments<'_>) -> Returned {
    let seed = call.number(0)? as i64 as u32;
    call.vm.state.random.set(u64::from(seed) << 16 | 0x330e);
    Ok(Vec::new())
}

/// `loadstring`, for source text only.
fn load_string(call: &Arguments<'_>) -> Returned {
    let source = call.string(0)?;
    let name = call.string(1).unwrap_or_else(|_| source.clone());
    let name = name.to_string_lossy().replace('\0', "");
    Ok(match compile(call.vm, &source.as_bytes(), &name)? {
        Ok(function) => vec![Value::Function(function)],
        Err(text) => vec![Value::Nil, call.vm.string(text)?],
    })
}
