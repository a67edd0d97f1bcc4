//! Conversions of text: other encodings, Unicode escapes, qualified names, and the binary forms of values.

use nodedb_types::datatype::table::string::{NAME, byte_of};
use nodedb_types::datetime::{is_finite, is_finite_date};
use nodedb_types::text::encoding::Encoding;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

use super::record::internal;
use super::{
    Argument, BOOL, BYTEA, FLOAT4, FLOAT8, Function, INT2, INT4, INT8, TEXT, TEXT_TYPE, arguments,
    array, row, wrong_arguments,
};

/// PostgreSQL's encodings, in the order of their numbers.
const ENCODINGS: &str = "SQL_ASCII EUC_JP EUC_CN EUC_KR EUC_TW EUC_JIS_2004 UTF8 MULE_INTERNAL LATIN1 LATIN2 LATIN3 \
    LATIN4 LATIN5 LATIN6 LATIN7 LATIN8 LATIN9 LATIN10 WIN1256 WIN1258 WIN866 WIN874 KOI8R WIN1251 WIN1252 ISO_8859_5 \
    ISO_8859_6 ISO_8859_7 ISO_8859_8 WIN1250 WIN1253 WIN1254 WIN1255 WIN1257 KOI8U SJIS BIG5 GBK UHC GB18030 JOHAB \
    SHIFT_JIS_2004";

fn encoding_name(number: i32) -> &'static str {
    let found = usize::try_from(number)
        .ok()
        .and_then(|at| ENCODINGS.split(' ').nth(at));
    found.unwrap_or("")
}

fn encoding_number(name: &str) -> i32 {
    let listed = || {
        ENCODINGS
            .split(' ')
            .position(|own| own.eq_ignore_ascii_case(name))
    };
    Encoding::from_name(name).map_or_else(|| listed().map_or(-1, |at| at as i32), Encoding::number)
}

fn encoding(name: &str, role: &str) -> Result<Encoding> {
    Encoding::from_name(name).ok_or_else(|| {
        if Encoding::is_unsupported(name) {
            Failure::unsupported(format!("the encoding \"{name}\""))
        } else {
            Failure::new(
                SqlState::InvalidParameterValue,
                format!("invalid {role} encoding name \"{name}\""),
            )
        }
    })
}

fn convert(values: &[Value]) -> Result<Value> {
    arguments!(values, Value::Bytea(bytes), Value::Text(from), Value::Text(to) => {
        // Bytes of SQL_ASCII have no meaning, so they are only checked as those of the other encoding.
        let (from, to) = match (encoding(from, "source")?, encoding(to, "destination")?) {
            (Encoding::SqlAscii, Encoding::SqlAscii) => (Encoding::Latin1, Encoding::Latin1),
            (Encoding::SqlAscii, other) | (other, Encoding::SqlAscii) => (other, other),
            both => both,
        };
        Ok(Value::Bytea(to.encode(&from.decode(bytes)?)?.into_owned()))
    })
}

fn unistr(text: &str) -> Result<Value> {
    let syntax = |message| Failure::new(SqlState::SyntaxError, message);
    let (mut units, mut rest) = (Vec::new(), text);
    while let Some((plain, escape)) = rest.split_once('\\') {
        budget::scan(plain.len());
        units.extend(plain.encode_utf16());
        let (skipped, length) = match escape.as_bytes().first() {
            Some(b'\\') => {
                units.push(b'\\'.into());
                rest = &escape[1..];
                continue;
            }
            Some(b'u') => (1, 4),
            Some(b'+') => (1, 6),
            Some(b'U') => (1, 8),
            _ => (0, 4),
        };
        let digits = escape
            .get(skipped..skipped + length)
            .filter(|digits| !digits.starts_with('+'));
        let code = digits
            .and_then(|digits| u32::from_str_radix(digits, 16).ok())
            .ok_or_else(|| {
                syntax("invalid Unicode escape")
                    .with_hint(r"Unicode escapes must be \XXXX, \+XXXXXX, \uXXXX, or \UXXXXXXXX.")
            })?;
        match (u16::try_from(code), char::from_u32(code)) {
            (Ok(unit @ 1..), _) => units.push(unit),
            (Err(_), Some(c)) => units.extend(c.encode_utf16(&mut [0; 2]).iter()),
            _ => {
                let message = format!("invalid Unicode code point: {code:04X}");
                return Err(Failure::new(SqlState::InvalidParameterValue, message));
            }
        }
        rest = &escape[skipped + length..];
    }
    let head = String::from_utf16(&units).map_err(|_| syntax("invalid Unicode surrogate pair"))?;
    Ok((head + rest).into())
}

/// The name at the start of a text, and the rest.
fn identifier(text: &str) -> Option<(String, &str)> {
    let is_letter = |c: char| c.is_ascii_alphabetic() || c == '_' || !c.is_ascii();
    let Some(mut rest) = text.strip_prefix('"') else {
        let end = text.find(|c: char| !is_letter(c) && !c.is_ascii_digit() && c != '$');
        let (name, rest) = text.split_at(end.unwrap_or(text.len()));
        return name
            .starts_with(is_letter)
            .then(|| (name.to_ascii_lowercase(), rest));
    };
    let mut name = String::new();
    loop {
        let (part, behind) = rest.split_once('"')?;
        name.push_str(part);
        let Some(further) = behind.strip_prefix('"') else {
            return (!name.is_empty()).then_some((name, behind));
        };
        name.push('"');
        rest = further;
    }
}

fn parse_ident(values: &[Value]) -> Result<Value> {
    let [Value::Text(text), is_strict @ ..] = values else {
        return Err(wrong_arguments(values));
    };
    let invalid = || {
        Failure::new(
            SqlState::InvalidParameterValue,
            format!("string is not a valid identifier: \"{text}\""),
        )
    };
    let (mut names, mut rest) = (Vec::new(), Some(&**text));
    while let Some(next) = rest {
        budget::tick();
        let (name, behind) = identifier(next.trim_ascii_start()).ok_or_else(invalid)?;
        names.push(name);
        rest = behind.trim_ascii_start().strip_prefix('.');
        if rest.is_none() && !behind.trim_ascii().is_empty() && is_strict != [Value::Bool(false)] {
            return Err(invalid());
        }
    }
    Ok(names.into())
}

pub(super) fn send(values: &[Value]) -> Result<Value> {
    Ok(Value::Bytea(match values {
        [Value::Int2(n)] => n.to_be_bytes().into(),
        [Value::Int4(n)] => n.to_be_bytes().into(),
        [Value::Int8(n)] => n.to_be_bytes().into(),
        [Value::Float4(x)] => x.to_be_bytes().into(),
        [Value::Float8(x)] => x.to_be_bytes().into(),
        [Value::Bool(is)] => vec![u8::from(*is)],
        [Value::Uuid(bytes)] => bytes.to_vec(),
        [Value::Text(text)] => text.as_bytes().to_vec(),
        [Value::Bytea(bytes)] => bytes.clone(),
        [Value::Numeric(number)] => number.send().to_vec(),
        [Value::Logical(own)] => own.send().to_vec(),
        [Value::Jsonb(text)] => [&[1], text.as_bytes()].concat(),
        [Value::Date(days)] if is_finite_date(*days) => (days - EPOCH_DAYS).to_be_bytes().into(),
        [Value::Date(infinity)] => infinity.to_be_bytes().into(),
        [Value::Timestamp(at) | Value::TimestampTz(at)] => {
            let epoch = i64::from(EPOCH_DAYS) * 86_400_000_000 * i64::from(is_finite(*at));
            at.wrapping_sub(epoch).to_be_bytes().into()
        }
        [Value::Interval(own)] => {
            let (days, months) = (own.days.to_be_bytes(), own.months.to_be_bytes());
            [&own.micros.to_be_bytes()[..], &days, &months].concat()
        }
        _ => return Err(Failure::unsupported("the binary form of an array or a row")),
    }))
}

/// The binary form of a value. The second argument says whether the value is a `"char"`, which looks like any text.
pub static SEND: Function = internal("send", &[Argument::Any, BOOL], |values, _| match values {
    [Value::Text(text), Value::Bool(true)] => Ok(Value::Bytea(vec![byte_of(text)])),
    _ => send(&values[..1]),
});

/// The binary forms count from 2000-01-01. This is that day, counted from 1970-01-01.
const EPOCH_DAYS: i32 = 10_957;

const BYTES: DataType = DataType::Bytea;
const BINARY: &str = "the binary form of a value";
const SENT: &str = "the bytes of a number, the highest first";

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Function] = &[
    row("pg_encoding_to_char", &[super::INT4], NAME, |v| arguments!(v, Value::Int4(number) => Ok(encoding_name(*number).into())), "the name of an encoding"),
    row("pg_char_to_encoding", &[TEXT], DataType::Int4, |v| arguments!(v, Value::Text(name) => Ok(encoding_number(name).into())), "the number of an encoding, or -1"),
    row("convert", &[BYTEA, TEXT, TEXT], BYTES, convert, "text in one encoding as text in another"),
    row("convert_from", &[BYTEA, TEXT], TEXT_TYPE, |v| arguments!(v, Value::Bytea(bytes), Value::Text(from) => Ok(encoding(from, "source")?.decode(bytes)?.into_owned().into())), "the text that bytes are in an encoding"),
    row("convert_to", &[TEXT, TEXT], BYTES, |v| arguments!(v, Value::Text(text), Value::Text(to) => Ok(encoding(to, "destination")?.encode(text)?.into_owned().into())), "the bytes of a text in an encoding"),
    row("length", &[BYTEA, TEXT], DataType::Int4, |v| arguments!(v, Value::Bytea(bytes), Value::Text(of) => Ok(Value::Int4(encoding(of, "source")?.decode(bytes)?.chars().count() as i32))), "the number of characters that bytes are in an encoding"),
    row("unistr", &[TEXT], TEXT_TYPE, |v| arguments!(v, Value::Text(text) => unistr(text)), "with its Unicode escapes replaced"),
    row("parse_ident", &[TEXT], array::TEXTS, parse_ident, "the parts of a qualified name"),
    row("parse_ident", &[TEXT, BOOL], array::TEXTS, parse_ident, "the same; if not strict, other text may follow"),
    row("int2send", &[INT2], BYTES, send, SENT),
    row("int4send", &[INT4], BYTES, send, SENT),
    row("int8send", &[INT8], BYTES, send, SENT),
    row("float4send", &[FLOAT4], BYTES, send, SENT),
    row("float8send", &[FLOAT8], BYTES, send, SENT),
    row("boolsend", &[BOOL], BYTES, send, BINARY),
    row("uuid_send", &[Argument::Is(DataType::Uuid)], BYTES, send, BINARY),
    row("textsend", &[TEXT], BYTES, send, BINARY),
    row("byteasend", &[BYTEA], BYTES, send, BINARY),
];
