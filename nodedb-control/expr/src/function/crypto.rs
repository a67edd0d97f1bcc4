//! Cryptographic hashes and random bytes: `sha256` and its like, and the functions of `pgcrypto`.

pub(super) mod armor;
mod cipher;
mod password;
mod pgp;
mod series;

use hmac::{Hmac, KeyInit, Mac};
use md5::Md5;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sha1::Sha1;
use sha2::{Digest, Sha224, Sha256, Sha384, Sha512};

use super::{
    Argument, BYTEA, Function, INT4, JSONB, Kernel, Returns, TEXT, TEXT_TYPE, TEXTS, arguments,
    row, wrong_arguments,
};
use crate::catalog::Sessions;

/// The most bytes of one call of `gen_random_bytes`, as in pgcrypto.
const RANDOM_BYTES_MAX: usize = 1024;

/// The error 39000, with which pgcrypto reports most failures.
fn failed(message: &str) -> Failure {
    Failure::new(SqlState::ExternalRoutineInvocationException, message)
}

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
        return Err(failed("Length not in range"));
    };
    let mut bytes = vec![0u8; count];
    rand::fill(&mut bytes[..]);
    Ok(Value::Bytea(bytes))
}

const B: DataType = DataType::Bytea;
const T: DataType = TEXT_TYPE;

macro_rules! sha {
    ($name:literal) => {
        row($name, &[BYTEA], B, |v| arguments!(v, data => hash($name, bytes(data), None)), "a SHA-2 hash")
    };
}

const DIGEST: &str = "a hash by the named algorithm (pgcrypto)";
const HMAC: &str = "the HMAC of data and a key by the named algorithm (pgcrypto)";
const RAW: &str = "applies AES or Blowfish with a raw key, without authentication (pgcrypto)";
const ENCRYPTED: &str = "an OpenPGP message that is encrypted with a password (pgcrypto)";
const DECRYPTED: &str =
    "the content of an OpenPGP message that is encrypted with a password (pgcrypto)";

/// A function that draws random bytes in each call.
const fn random(
    name: &'static str,
    arguments: &'static [Argument],
    returns: DataType,
    kernel: fn(&[Value], &dyn Sessions) -> Result<Value>,
    summary: &'static str,
) -> Function {
    Function::new(
        name,
        arguments,
        Returns::Is(returns),
        Kernel::PerRow(kernel),
        summary,
    )
}

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Function] = &[
    sha!("sha224"),
    sha!("sha256"),
    sha!("sha384"),
    sha!("sha512"),
    row("prometheus_series_id", &[TEXT, JSONB], DataType::Uuid, series::id, "the id that a remote write gives the series with this metric name and these labels"),
    row("digest", &[TEXT, TEXT], B, digest, DIGEST),
    row("digest", &[BYTEA, TEXT], B, digest, DIGEST),
    row("hmac", &[TEXT, TEXT, TEXT], B, digest, HMAC),
    row("hmac", &[BYTEA, BYTEA, TEXT], B, digest, HMAC),
    random("gen_random_bytes", &[INT4], B, |v, _| arguments!(v, Value::Int4(count) => random_bytes(*count)), "cryptographically strong random bytes (pgcrypto)"),
    row("crypt", &[TEXT, TEXT], T, password::crypt, "the hash of a password, with a new salt or that of an earlier hash (pgcrypto)"),
    random("gen_salt", &[TEXT], T, |v, _| password::gen_salt(v), "a salt for `crypt`, of the kind `bf` or `md5` (pgcrypto)"),
    random("gen_salt", &[TEXT, INT4], T, |v, _| password::gen_salt(v), "a salt for `crypt`, with a cost (pgcrypto)"),
    row("encrypt", &[BYTEA, BYTEA, TEXT], B, cipher::encrypt, RAW),
    row("decrypt", &[BYTEA, BYTEA, TEXT], B, cipher::decrypt, RAW),
    row("encrypt_iv", &[BYTEA, BYTEA, BYTEA, TEXT], B, cipher::encrypt, RAW),
    row("decrypt_iv", &[BYTEA, BYTEA, BYTEA, TEXT], B, cipher::decrypt, RAW),
    random("pgp_sym_encrypt", &[TEXT, TEXT], B, |v, _| pgp::encrypt(v), ENCRYPTED),
    random("pgp_sym_encrypt", &[TEXT, TEXT, TEXT], B, |v, _| pgp::encrypt(v), ENCRYPTED),
    random("pgp_sym_encrypt_bytea", &[BYTEA, TEXT], B, |v, _| pgp::encrypt(v), ENCRYPTED),
    random("pgp_sym_encrypt_bytea", &[BYTEA, TEXT, TEXT], B, |v, _| pgp::encrypt(v), ENCRYPTED),
    row("pgp_sym_decrypt", &[BYTEA, TEXT], T, pgp::decrypt::<true>, DECRYPTED),
    row("pgp_sym_decrypt", &[BYTEA, TEXT, TEXT], T, pgp::decrypt::<true>, DECRYPTED),
    row("pgp_sym_decrypt_bytea", &[BYTEA, TEXT], B, pgp::decrypt::<false>, DECRYPTED),
    row("pgp_sym_decrypt_bytea", &[BYTEA, TEXT, TEXT], B, pgp::decrypt::<false>, DECRYPTED),
    row("armor", &[BYTEA], T, armor::armor, "bytes in OpenPGP's ASCII armor (pgcrypto)"),
    row("armor", &[BYTEA, TEXTS, TEXTS], T, armor::armor, "bytes in OpenPGP's ASCII armor, with headers (pgcrypto)"),
    row("dearmor", &[TEXT], B, armor::dearmor, "the bytes in an ASCII armor (pgcrypto)"),
];
