//! Cryptographic hashes and random bytes: `sha256` and its like, and the functions of `pgcrypto`.

use hmac::{Hmac, KeyInit, Mac};
use md5::Md5;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sha1::Sha1;
use sha2::{Digest, Sha224, Sha256, Sha384, Sha512};

use super::{BYTEA, Function, INT4, Kernel, Returns, TEXT, arguments, row, wrong_arguments};

/// The most bytes of one call of `gen_random_bytes`, as in pgcrypto.
const RANDOM_BYTES_MAX: usize = 1024;

/// The hash of `data`, or its HMAC if there is a key.
fn hash(algorithm: &str, data: &[u8], key: Option<&[u8]>) -> Result<Value> {
    macro_rules! with {
        ($hash:ty) => {
            match key.map(Hmac::<$hash>::new_from_slice) {
                None => <$hash>::digest(data).to_vec(),
                Some(mac) => {
                    let mac = mac.expect("HMAC takes keys of any length");
                    mac.chain_update(data).finalize().into_bytes().to_vec()
                }
            }
        };
    }
    Ok(Value::Bytea(
        match algorithm.to_ascii_lowercase().as_str() {
            "md5" => with!(Md5),
            "sha1" => with!(Sha1),
            "sha224" => with!(Sha224),
            "sha256" => with!(Sha256),
            "sha384" => with!(Sha384),
            "sha512" => with!(Sha512),
            _ => {
                let message = format!("Cannot use \"{algorithm}\": No such hash algorithm");
                let hint = "Use md5, sha1, sha224, sha256, sha384 or sha512.";
                return Err(Failure::new(SqlState::InvalidParameterValue, message).with_hint(hint));
            }
        },
    ))
}

fn bytes(value: &Value) -> &[u8] {
    match value {
        Value::Text(text) => text.as_bytes(),
        Value::Bytea(bytes) => bytes,
        _ => &[],
    }
}

fn digest(values: &[Value]) -> Result<Value> {
    match values {
        [data, Value::Text(algorithm)] => hash(algorithm, bytes(data), None),
        [data, key, Value::Text(algorithm)] => hash(algorithm, bytes(data), Some(bytes(key))),
        other => Err(wrong_arguments(other)),
    }
}

fn random_bytes(count: i32) -> Result<Value> {
    let Ok(count @ 1..=RANDOM_BYTES_MAX) = usize::try_from(count) else {
        let code = SqlState::ExternalRoutineInvocationException;
        return Err(Failure::new(code, "Length not in range"));
    };
    let mut bytes = vec![0u8; count];
    rand::fill(&mut bytes[..]);
    Ok(Value::Bytea(bytes))
}

const B: DataType = DataType::Bytea;

macro_rules! sha {
    ($name:literal) => {
        row($name, &[BYTEA], B, |v| arguments!(v, data => hash($name, bytes(data), None)), "a SHA-2 hash")
    };
}

const DIGEST: &str = "a hash by the named algorithm (pgcrypto)";
const HMAC: &str = "the HMAC of data and a key by the named algorithm (pgcrypto)";

pub(super) static FUNCTIONS: &[Function] = &[
    sha!("sha224"),
    sha!("sha256"),
    sha!("sha384"),
    sha!("sha512"),
    row("digest", &[TEXT, TEXT], B, digest, DIGEST),
    row("digest", &[BYTEA, TEXT], B, digest, DIGEST),
    row("hmac", &[TEXT, TEXT, TEXT], B, digest, HMAC),
    row("hmac", &[BYTEA, BYTEA, TEXT], B, digest, HMAC),
    Function::new(
        "gen_random_bytes",
        &[INT4],
        Returns::Is(B),
        Kernel::PerRow(|v, _| arguments!(v, Value::Int4(count) => random_bytes(*count))),
        "cryptographically strong random bytes (pgcrypto)",
    ),
];
