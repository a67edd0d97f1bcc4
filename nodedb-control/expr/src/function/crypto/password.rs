//! The password hashes of `pgcrypto`: `crypt` and `gen_salt`, with bcrypt and the MD5-based crypt.
//!
//! bcrypt (Provos and Mazières, 1999) is computed here from Blowfish's key schedule, because a statement must be able to
//! stop between its rounds. The highest cost takes days.

use base64::Engine;
use base64::alphabet::{BCRYPT, CRYPT};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use blowfish::Blowfish;
use md5::{Digest, Md5};
use nodedb_types::{Failure, Result, SqlState, Value, budget};

use super::cipher::KEY_SCHEDULE_UNITS;
use crate::function::{arguments, wrong_arguments};

const UNPADDED: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_encode_padding(false)
    .with_decode_padding_mode(DecodePaddingMode::RequireNone)
    .with_decode_allow_trailing_bits(true);

/// The binary logarithms of the numbers of bcrypt's rounds.
const COSTS: std::ops::RangeInclusive<i32> = 4..=31;
const DEFAULT_COST: i32 = 6;
const MD5_ROUNDS: i32 = 1000;
/// bcrypt ignores the rest of a password.
const KEY_BYTES_MAX: usize = 72;

fn invalid(message: &str) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

fn unsupported(what: &str) -> Failure {
    Failure::unsupported(what).with_hint("Use gen_salt('bf').")
}

/// Hashes a password. `setting` is a salt or an earlier hash, without its prefix `$2a$`.
fn bcrypt(password: &[u8], setting: &str) -> Option<String> {
    let encoding = GeneralPurpose::new(&BCRYPT, UNPADDED);
    let (cost, rest) = setting.split_once('$')?;
    let is_valid = |number: &i32| COSTS.contains(number) && format!("{number:02}") == cost;
    let cost = cost.parse().ok().filter(is_valid)?;
    let salt = encoding.decode(rest.get(..22)?).ok()?;
    let key: Vec<u8> = password
        .iter()
        .copied()
        .chain([0])
        .take(KEY_BYTES_MAX)
        .collect();
    let mut state = Blowfish::bc_init_state();
    state.salted_expand_key(&salt, &key);
    for _ in 0..1u64 << cost {
        budget::spend(2 * KEY_SCHEDULE_UNITS);
        state.bc_expand_key(&key);
        state.bc_expand_key(&salt);
    }
    let mut hash = Vec::new();
    for block in b"OrpheanBeholderScryDoubt".as_chunks::<8>().0 {
        let block = u64::from_be_bytes(*block);
        let halves = (0..64).fold([(block >> 32) as u32, block as u32], |halves, _| {
            state.bc_encrypt(halves)
        });
        hash.extend(halves.into_iter().flat_map(u32::to_be_bytes));
    }
    hash.pop();
    Some(format!(
        "$2a${cost:02}${}{}",
        encoding.encode(salt),
        encoding.encode(hash)
    ))
}

/// Hashes a password as FreeBSD's MD5-based crypt does. `setting` is a salt or an earlier hash, without its prefix `$1$`.
fn md5_crypt(password: &[u8], setting: &str) -> String {
    let salt = setting.split('$').next().unwrap_or_default();
    let salt = &salt[..salt.floor_char_boundary(8)];
    let hash = |parts: &[&[u8]]| {
        let message = parts.concat();
        budget::spend(message.len());
        Md5::digest(message).to_vec()
    };
    let alternate = hash(&[password, salt.as_bytes(), password]);
    let mut tail: Vec<u8> = alternate.into_iter().cycle().take(password.len()).collect();
    let bits =
        (0..usize::BITS - password.len().leading_zeros()).map(|at| (password.len() >> at) & 1);
    tail.extend(bits.map(|bit| if bit == 1 { 0 } else { password[0] }));
    let mut sum = hash(&[password, b"$1$", salt.as_bytes(), &tail]);
    for round in 0..MD5_ROUNDS {
        let (first, last) = match round % 2 {
            0 => (&sum[..], password),
            _ => (password, &sum[..]),
        };
        let salt = if round % 3 == 0 { "" } else { salt };
        let again = if round % 7 == 0 { &[] } else { password };
        sum = hash(&[first, salt.as_bytes(), again, last]);
    }
    let mut text = format!("$1${salt}$");
    let groups: [&[usize]; 6] = [
        &[0, 6, 12],
        &[1, 7, 13],
        &[2, 8, 14],
        &[3, 9, 15],
        &[4, 10, 5],
        &[11],
    ];
    for group in groups {
        let bits = group
            .iter()
            .fold(0, |bits, at| (bits << 8) | usize::from(sum[*at]));
        let digit = |at: usize| char::from(CRYPT.as_str().as_bytes()[(bits >> (6 * at)) & 63]);
        text.extend((0..=group.len()).map(digit));
    }
    text
}

pub(super) fn crypt(values: &[Value]) -> Result<Value> {
    arguments!(values, Value::Text(password), Value::Text(setting) => {
        let password = password.as_bytes();
        let hash = match (setting.strip_prefix("$2a$"), setting.strip_prefix("$1$")) {
            (Some(setting), _) => bcrypt(password, setting),
            (_, Some(setting)) => Some(md5_crypt(password, setting)),
            _ if setting.len() < 2 => None,
            _ => return Err(unsupported("a salt that begins with neither $2a$ nor $1$")),
        };
        hash.map(Value::Text).ok_or_else(|| invalid("invalid salt"))
    })
}

pub(super) fn gen_salt(values: &[Value]) -> Result<Value> {
    let (algorithm, rounds) = match values {
        [Value::Text(algorithm)] => (algorithm, 0),
        [Value::Text(algorithm), Value::Int4(rounds)] => (algorithm, *rounds),
        other => return Err(wrong_arguments(other)),
    };
    let random: [u8; 16] = rand::random();
    Ok(Value::Text(match &*algorithm.to_ascii_lowercase() {
        "bf" if rounds == 0 || COSTS.contains(&rounds) => {
            let cost = if rounds == 0 { DEFAULT_COST } else { rounds };
            format!(
                "$2a${cost:02}${}",
                GeneralPurpose::new(&BCRYPT, UNPADDED).encode(random)
            )
        }
        "md5" if [0, MD5_ROUNDS].contains(&rounds) => {
            format!(
                "$1${}",
                GeneralPurpose::new(&CRYPT, UNPADDED).encode(&random[..6])
            )
        }
        "bf" | "md5" => return Err(invalid("gen_salt: Incorrect number of rounds")),
        "des" | "xdes" => return Err(unsupported("a password hash with DES")),
        _ => return Err(invalid("gen_salt: Unknown salt algorithm")),
    }))
}
