//! The hash of hash partitioning. It has the values of PostgreSQL's, because a dump names the partition of each row.
//!
//! The function is Bob Jenkins's lookup3 (2006), with the initial state and the seed that PostgreSQL uses.

use crate::failure::{Failure, Result};
use crate::{DataType, Value};

const SEED: u64 = 0x7A5B_2236_7996_DCFD;
const INITIAL: u32 = 0x9E37_79B9 + 3_923_095;
/// Added when the hashes of two columns are combined.
const BETWEEN_COLUMNS: u64 = 0x49A0_F4DD_15E5_A8E3;
/// Dates and timestamps are hashed as their distance from 2000-01-01.
const DAYS_TO_2000: i32 = 10_957;
const MICROSECONDS_TO_2000: i64 = DAYS_TO_2000 as i64 * 86_400_000_000;

/// Whether a hash partition key can have this type.
pub fn is_hashable(data_type: DataType) -> bool {
    use DataType::{Bool, Bytea, Date, Int2, Int4, Int8, Text, Timestamp, TimestampTz, Uuid};
    matches!(
        data_type.unrounded(),
        Bool | Int2 | Int4 | Int8 | Text(_) | Bytea | Uuid | Date | Timestamp | TimestampTz
    )
}

/// Hashes the partition key values of a row. NULLs are skipped.
pub(super) fn of_row(values: &[Value]) -> Result<u64> {
    let mut all = 0u64;
    for value in values.iter().filter(|value| !value.is_null()) {
        all ^= of_value(value)?
            .wrapping_add(BETWEEN_COLUMNS)
            .wrapping_add(all << 54)
            .wrapping_add(all >> 7);
    }
    Ok(all)
}

fn of_value(value: &Value) -> Result<u64> {
    Ok(match value {
        Value::Bool(v) => of_integer((*v).into()),
        Value::Int2(v) => of_integer((*v).into()),
        Value::Int4(v) => of_integer((*v).into()),
        Value::Int8(v) => of_integer(*v),
        // The infinities are the same in both epochs.
        Value::Date(v @ (i32::MIN | i32::MAX)) => of_integer((*v).into()),
        Value::Timestamp(v @ (i64::MIN | i64::MAX))
        | Value::TimestampTz(v @ (i64::MIN | i64::MAX)) => of_integer(*v),
        Value::Date(v) => of_integer(i64::from(*v) - i64::from(DAYS_TO_2000)),
        Value::Timestamp(v) | Value::TimestampTz(v) => {
            of_integer(v.wrapping_sub(MICROSECONDS_TO_2000))
        }
        Value::Text(v) => lookup3(v.as_bytes()),
        Value::Bytea(v) => lookup3(v),
        Value::Uuid(v) => lookup3(v),
        other => {
            return Err(Failure::unsupported(format!(
                "hash partitioning by type {}",
                other.type_name()
            )));
        }
    })
}

/// Equal numbers have equal hashes, whatever their width.
fn of_integer(value: i64) -> u64 {
    let high = (value >> 32) as u32;
    let folded = value as u32 ^ if value < 0 { !high } else { high };
    lookup3(&folded.to_le_bytes())
}

fn lookup3(bytes: &[u8]) -> u64 {
    let mut state = [INITIAL.wrapping_add(bytes.len() as u32); 3];
    add(&mut state, [(SEED >> 32) as u32, SEED as u32, 0]);
    mix(&mut state);
    let (blocks, rest) = bytes.as_chunks::<12>();
    for block in blocks {
        add(&mut state, words(block));
        mix(&mut state);
    }
    let mut last = [0; 12];
    last[..rest.len()].copy_from_slice(rest);
    let [a, b, c] = words(&last);
    add(&mut state, [a, b, c << 8]);
    for (step, bits) in [14, 11, 25, 16, 4, 14, 24].into_iter().enumerate() {
        let (to, from) = ((step + 2) % 3, state[(step + 1) % 3]);
        state[to] = (state[to] ^ from).wrapping_sub(from.rotate_left(bits));
    }
    u64::from(state[1]) << 32 | u64::from(state[2])
}

fn words(block: &[u8; 12]) -> [u32; 3] {
    let (words, _) = block.as_chunks::<4>();
    std::array::from_fn(|at| u32::from_le_bytes(words[at]))
}

fn add(state: &mut [u32; 3], words: [u32; 3]) {
    for (own, word) in state.iter_mut().zip(words) {
        *own = own.wrapping_add(word);
    }
}

fn mix(state: &mut [u32; 3]) {
    for (step, bits) in [4, 6, 8, 16, 19, 4].into_iter().enumerate() {
        let (to, next, previous) = (step % 3, (step + 1) % 3, (step + 2) % 3);
        state[to] = state[to].wrapping_sub(state[previous]) ^ state[previous].rotate_left(bits);
        state[previous] = state[previous].wrapping_add(state[next]);
    }
}
