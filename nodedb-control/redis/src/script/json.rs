//! The table `cjson` of a script, with the interface and the error messages of Lua CJSON 2.1.
//!
//! Strings are bytes, and need not be UTF-8. JSON's `null` is `cjson.null`. An empty table is an object.

use std::ops::RangeInclusive;

use mlua::{Error, Result, Table, Value};

use super::native::{Arguments, DEPTH_MAX, Native, Returned, Vm, general, number_of, type_of};

/// The options of `cjson`. They last until the end of the script.
#[derive(Clone, Copy)]
pub struct Settings([i64; 9]);

/// The positions of the options in [`Settings`]. A switch is 0 or 1.
const SPARSE_CONVERTS: usize = 0;
const SPARSE_RATIO: usize = 1;
const SPARSE_SAFE: usize = 2;
const ENCODE_DEPTH: usize = 3;
const DECODE_DEPTH: usize = 4;
const PRECISION: usize = 5;
const KEEPS_BUFFER: usize = 6;
/// This switch is 2 if such numbers are encoded as `null`.
const ENCODES_INVALID: usize = 7;
const DECODES_INVALID: usize = 8;

impl Default for Settings {
    fn default() -> Settings {
        Settings([0, 2, 10, 1000, 1000, 14, 1, 0, 1])
    }
}

const COUNTS: RangeInclusive<i64> = 0..=i32::MAX as i64;
const DEPTHS: RangeInclusive<i64> = 1..=i32::MAX as i64;

const FUNCTIONS: &[(&str, Native)] = &[
    ("encode", encode),
    ("decode", decode),
    ("new", |call| Ok(vec![Value::Table(open(call.vm)?)])),
    ("encode_sparse_array", |call| {
        Ok(vec![
            switch(call, SPARSE_CONVERTS)?,
            limit(call, 1, SPARSE_RATIO, COUNTS)?,
            limit(call, 2, SPARSE_SAFE, COUNTS)?,
        ])
    }),
    ("encode_max_depth", |call| {
        Ok(vec![limit(call, 0, ENCODE_DEPTH, DEPTHS)?])
    }),
    ("decode_max_depth", |call| {
        Ok(vec![limit(call, 0, DECODE_DEPTH, DEPTHS)?])
    }),
    ("encode_number_precision", |call| {
        Ok(vec![limit(call, 0, PRECISION, 1..=14)?])
    }),
    ("encode_keep_buffer", |call| {
        Ok(vec![switch(call, KEEPS_BUFFER)?])
    }),
    ("encode_invalid_numbers", |call| {
        Ok(vec![switch(call, ENCODES_INVALID)?])
    }),
    ("decode_invalid_numbers", |call| {
        Ok(vec![switch(call, DECODES_INVALID)?])
    }),
];

/// Creates the table `cjson`.
pub fn open(vm: Vm<'_>) -> Result<Table> {
    let table = vm.library(FUNCTIONS)?;
    table.raw_set("null", Value::NULL)?;
    table.raw_set("_NAME", "cjson")?;
    table.raw_set("_VERSION", "2.1.0")?;
    Ok(table)
}

fn setting(vm: Vm<'_>, option: usize) -> i64 {
    vm.state.json.get().0[option]
}

fn set(vm: Vm<'_>, option: usize, value: i64) {
    let mut settings = vm.state.json.get();
    settings.0[option] = value;
    vm.state.json.set(settings);
}

/// Sets a numeric option to the argument at position `at`, if there is one. Returns the option's value.
fn limit(
    call: &Arguments<'_>,
    at: usize,
    option: usize,
    range: RangeInclusive<i64>,
) -> Result<Value> {
    let value = call.integer_or(at, setting(call.vm, option))?;
    if !range.contains(&value) {
        let (low, high) = range.into_inner();
        return Err(call.bad(0, &format!("expected integer between {low} and {high}")));
    }
    set(call.vm, option, value);
    Ok(Value::Integer(value))
}

/// Sets a switch to the first argument, if there is one. Returns the switch's value.
fn switch(call: &Arguments<'_>, option: usize) -> Result<Value> {
    let value = match call.get(0) {
        Value::Nil => setting(call.vm, option),
        Value::Boolean(flag) => i64::from(flag),
        _ => match call.string(0)?.to_string_lossy().as_str() {
            "off" => 0,
            "on" => 1,
            "null" if option == ENCODES_INVALID => 2,
            other => return Err(call.bad(0, &format!("invalid option '{other}'"))),
        },
    };
    set(call.vm, option, value);
    match value {
        2 => call.vm.string("null"),
        _ => Ok(Value::Boolean(value == 1)),
    }
}

fn encode(call: &Arguments<'_>) -> Returned {
    let [value] = &call.values[..] else {
        return Err(call.bad(0, "expected 1 argument"));
    };
    let mut writer = Writer {
        vm: call.vm,
        out: Vec::new(),
    };
    writer.value(value, 0)?;
    Ok(vec![call.vm.string(writer.out)?])
}

struct Writer<'a> {
    vm: Vm<'a>,
    out: Vec<u8>,
}

fn unserializable(kind: &str, why: &str) -> Error {
    Error::runtime(format!("Cannot serialise {kind}: {why}"))
}

impl Writer<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        self.vm.tick(self.out.len())?;
        match (value, number_of(value)) {
            (_, Some(x)) => self.number(x)?,
            (Value::String(text), _) => self.string(&text.as_bytes())?,
            (Value::Boolean(flag), _) => self.out.extend(flag.to_string().bytes()),
            (Value::Table(table), _) => self.table(table, depth + 1)?,
            _ if value.is_nil() || value.is_null() => self.out.extend_from_slice(b"null"),
            _ => return Err(unserializable(type_of(value), "type not supported")),
        }
        Ok(())
    }

    fn number(&mut self, x: f64) -> Result<()> {
        let text = match (x.is_finite(), setting(self.vm, ENCODES_INVALID)) {
            (false, 0) => return Err(unserializable("number", "must not be NaN or Inf")),
            (false, 2) => "null".to_owned(),
            _ if x.is_nan() => "nan".to_owned(),
            _ => general(x, setting(self.vm, PRECISION) as usize),
        };
        self.out.extend(text.bytes());
        Ok(())
    }

    fn string(&mut self, text: &[u8]) -> Result<()> {
        self.out.push(b'"');
        for part in text.chunks(4096) {
            self.vm.tick(self.out.len())?;
            for &byte in part {
                match byte {
                    b'"' | b'\\' | b'/' => self.out.extend([b'\\', byte]),
                    0x08 => self.out.extend_from_slice(b"\\b"),
                    0x0c => self.out.extend_from_slice(b"\\f"),
                    b'\n' => self.out.extend_from_slice(b"\\n"),
                    b'\r' => self.out.extend_from_slice(b"\\r"),
                    b'\t' => self.out.extend_from_slice(b"\\t"),
                    _ if byte.is_ascii_control() => {
                        self.out.extend(format!("\\u{byte:04x}").bytes())
                    }
                    _ => self.out.push(byte),
                }
            }
        }
        self.out.push(b'"');
        Ok(())
    }

    /// The length of a table as an array, or 0 if it is an object.
    fn array_length(&self, table: &Table) -> Result<i64> {
        let (mut count, mut greatest, mut is_array) = (0_i64, 0_i64, true);
        table.for_each(|key: Value, _: Value| {
            match key {
                Value::Integer(n @ 1..) => (count, greatest) = (count + 1, greatest.max(n)),
                _ => is_array = false,
            }
            self.vm.tick(self.out.len())
        })?;
        let ratio = setting(self.vm, SPARSE_RATIO);
        let is_sparse = ratio > 0 && greatest > (count * ratio).max(setting(self.vm, SPARSE_SAFE));
        if is_array && is_sparse && setting(self.vm, SPARSE_CONVERTS) == 0 {
            return Err(unserializable("table", "excessively sparse array"));
        }
        Ok(if is_array && !is_sparse { greatest } else { 0 })
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        if depth > DEPTH_MAX.min(setting(self.vm, ENCODE_DEPTH) as usize) {
            let text = format!("Cannot serialise, excessive nesting ({depth})");
            return Err(Error::runtime(text));
        }
        let length = self.array_length(table)?;
        if length > 0 {
            for at in 1..=length {
                self.out.push(if at == 1 { b'[' } else { b',' });
                self.value(&table.raw_get::<Value>(at)?, depth)?;
            }
            self.out.push(b']');
            return Ok(());
        }
        self.out.push(b'{');
        let start = self.out.len();
        table.for_each(|key: Value, value: Value| {
            if self.out.len() > start {
                self.out.push(b',');
            }
            match (&key, number_of(&key)) {
                (Value::String(text), _) => self.string(&text.as_bytes())?,
                (_, Some(x)) => {
                    self.out.push(b'"');
                    self.number(x)?;
                    self.out.push(b'"');
                }
                _ => {
                    let why = "table key must be a number or string";
                    return Err(unserializable(type_of(&key), why));
                }
            }
            self.out.push(b':');
            self.value(&value, depth)
        })?;
        self.out.push(b'}');
        Ok(())
    }
}

fn decode(call: &Arguments<'_>) -> Returned {
    if call.values.len() != 1 {
        return Err(call.bad(0, "expected 1 argument"));
    }
    let text = call.string(0)?.as_bytes();
    if text.len() >= 2 && text[..2].contains(&0) {
        return Err(Error::runtime(
            "JSON parser does not support UTF-16 or UTF-32",
        ));
    }
    let mut reader = Reader {
        vm: call.vm,
        text: &text,
        at: 0,
        token_start: 0,
    };
    let first = reader.token()?;
    let value = reader.value(first, 0)?;
    match reader.token()? {
        Token::End => Ok(vec![value]),
        other => Err(reader.unexpected("the end", &other)),
    }
}

enum Token {
    /// One of `{}[]:,`.
    Mark(u8),
    Scalar(Value),
    End,
    /// What is wrong with the text.
    Invalid(&'static str),
}

struct Reader<'a> {
    vm: Vm<'a>,
    text: &'a [u8],
    at: usize,
    /// The position that an error about the last token names.
    token_start: usize,
}

impl Reader<'_> {
    fn unexpected(&self, wanted: &str, token: &Token) -> Error {
        let found = match token {
            Token::Mark(b'{') => "T_OBJ_BEGIN",
            Token::Mark(b'}') => "T_OBJ_END",
            Token::Mark(b'[') => "T_ARR_BEGIN",
            Token::Mark(b']') => "T_ARR_END",
            Token::Mark(b':') => "T_COLON",
            Token::Mark(_) => "T_COMMA",
            Token::Scalar(Value::String(_)) => "T_STRING",
            Token::Scalar(Value::Number(_)) => "T_NUMBER",
            Token::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Token::Scalar(_) => "T_NULL",
            Token::End => "T_END",
            Token::Invalid(why) => *why,
        };
        let position = self.token_start + 1;
        Error::runtime(format!(
            "Expected {wanted} but found {found} at character {position}"
        ))
    }

    fn value(&mut self, token: Token, depth: usize) -> Result<Value> {
        let is_object = match token {
            Token::Scalar(value) => return Ok(value),
            Token::Mark(mark @ (b'{' | b'[')) => mark == b'{',
            other => return Err(self.unexpected("value", &other)),
        };
        let depth = depth + 1;
        if depth > DEPTH_MAX.min(setting(self.vm, DECODE_DEPTH) as usize) {
            return Err(Error::runtime(format!(
                "Found too many nested data structures ({depth}) at character {}",
                self.at
            )));
        }
        let (last, wanted) = if is_object {
            (b'}', "comma or object end")
        } else {
            (b']', "comma or array end")
        };
        let (table, mut token, mut count) = (self.vm.lua.create_table()?, self.token()?, 0);
        if matches!(token, Token::Mark(mark) if mark == last) {
            return Ok(Value::Table(table));
        }
        loop {
            count += 1;
            if is_object {
                self.member(&table, token, depth)?;
            } else {
                table.raw_seti(count, self.value(token, depth)?)?;
            }
            token = match self.token()? {
                Token::Mark(b',') => self.token()?,
                Token::Mark(mark) if mark == last => return Ok(Value::Table(table)),
                other => return Err(self.unexpected(wanted, &other)),
            };
        }
    }

    fn member(&mut self, object: &Table, token: Token, depth: usize) -> Result<()> {
        let key = match token {
            Token::Scalar(key @ Value::String(_)) => key,
            other => return Err(self.unexpected("object key string", &other)),
        };
        match self.token()? {
            Token::Mark(b':') => {
                let first = self.token()?;
                object.raw_set(key, self.value(first, depth)?)
            }
            other => Err(self.unexpected("colon", &other)),
        }
    }

    fn token(&mut self) -> Result<Token> {
        let blanks = self.text[self.at..].iter();
        self.at += blanks.take_while(|byte| b" \t\r\n".contains(byte)).count();
        self.vm.scan(self.at - self.token_start)?;
        self.token_start = self.at;
        let text = self.text;
        let (token, length) = match &text[self.at..] {
            [] | [0, ..] => (Token::End, 0),
            [mark @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => (Token::Mark(*mark), 1),
            [b'"', ..] => return self.string(),
            [b't', b'r', b'u', b'e', ..] => (Token::Scalar(Value::Boolean(true)), 4),
            [b'f', b'a', b'l', b's', b'e', ..] => (Token::Scalar(Value::Boolean(false)), 5),
            [b'n', b'u', b'l', b'l', ..] => (Token::Scalar(Value::NULL), 4),
            rest => match number(rest, setting(self.vm, DECODES_INVALID) == 1) {
                Some((x, length)) => (Token::Scalar(Value::Number(x)), length),
                None if matches!(rest[0], b'-' | b'0'..=b'9') => {
                    (Token::Invalid("invalid number"), 0)
                }
                None => (Token::Invalid("invalid token"), 0),
            },
        };
        self.at += length;
        Ok(token)
    }

    fn string(&mut self) -> Result<Token> {
        let mut out = Vec::new();
        self.at += 1;
        let why = loop {
            let rest = &self.text[self.at..];
            let plain = memchr::memchr3(b'"', b'\\', 0, rest).unwrap_or(rest.len());
            self.vm.tick(out.len() + plain)?;
            out.extend_from_slice(&rest[..plain]);
            self.at += plain;
            let (character, length) = match &rest[plain..] {
                [b'"', ..] => {
                    self.at += 1;
                    return Ok(Token::Scalar(self.vm.string(out)?));
                }
                [b'\\', byte @ (b'"' | b'\\' | b'/'), ..] => (char::from(*byte), 2),
                [b'\\', b'b', ..] => ('\x08', 2),
                [b'\\', b'f', ..] => ('\x0c', 2),
                [b'\\', b'n', ..] => ('\n', 2),
                [b'\\', b'r', ..] => ('\r', 2),
                [b'\\', b't', ..] => ('\t', 2),
                escape @ [b'\\', b'u', ..] => match unicode_escape(escape) {
                    Some(found) => found,
                    None => break "invalid unicode escape code",
                },
                [b'\\', ..] => break "invalid escape code",
                _ => break "unexpected end of string",
            };
            out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            self.at += length;
        };
        self.token_start = self.at;
        Ok(Token::Invalid(why))
    }
}

/// Reads one `\u` escape, or the two of a surrogate pair. Returns the character and the bytes that were read.
fn unicode_escape(text: &[u8]) -> Option<(char, usize)> {
    let units = text.as_chunks::<6>().0.iter().take(2).map_while(|escape| {
        let mut digits = escape.strip_prefix(b"\\u")?.iter();
        digits.try_fold(0_u16, |unit, digit| {
            Some(unit << 4 | char::from(*digit).to_digit(16)? as u16)
        })
    });
    let character = char::decode_utf16(units).next()?.ok()?;
    Some((character, 6 * character.len_utf16()))
}

/// Reads the number at the start of `text`, and returns it with its length. `is_lenient` allows what C reads and JSON does
/// not: a plus sign, leading zeros, hexadecimal digits, infinity and NaN.
fn number(text: &[u8], is_lenient: bool) -> Option<(f64, usize)> {
    let sign = usize::from(matches!(text.first(), Some(b'-' | b'+')));
    let signed = |x: f64| if text[0] == b'-' { -x } else { x };
    let digits = |from: usize, radix: u32| {
        let rest = text.iter().skip(from);
        rest.map_while(move |byte| char::from(*byte).to_digit(radix))
    };
    let has = |word: &str| {
        let part = text.get(sign..sign + word.len());
        part.is_some_and(|part| part.eq_ignore_ascii_case(word.as_bytes()))
    };
    let words = [
        ("infinity", f64::INFINITY),
        ("inf", f64::INFINITY),
        ("nan", f64::NAN),
    ];
    if let Some((word, x)) = words.into_iter().find(|(word, _)| has(word)) {
        return is_lenient.then(|| (signed(x), sign + word.len()));
    }
    if has("0x") && digits(sign + 2, 16).next().is_some() {
        let x = digits(sign + 2, 16).fold(0.0, |x, digit| x * 16.0 + f64::from(digit));
        return is_lenient.then(|| (signed(x), sign + 2 + digits(sign + 2, 16).count()));
    }
    let whole = digits(sign, 10).count();
    if sign + whole == 0 || !is_lenient && (text[0] == b'+' || whole > 1 && has("0")) {
        return None;
    }
    let mut end = sign + whole;
    if text.get(end) == Some(&b'.') {
        end += 1 + digits(end + 1, 10).count();
    }
    if matches!(text.get(end), Some(b'e' | b'E')) {
        let start = end + 1 + usize::from(matches!(text.get(end + 1), Some(b'-' | b'+')));
        let count = digits(start, 10).count();
        end = if count > 0 { start + count } else { end };
    }
    Some((std::str::from_utf8(&text[..end]).ok()?.parse().ok()?, end))
}
