//! `DUMP` and `RESTORE`: one value in the format of Redis's snapshot files (RDB). So keys can be moved between Redis and this
//! server. Streams are refused.
//!
//! | bytes | field |
//! |---|---|
//! | 1 | the type and its encoding |
//! | … | the value |
//! | 2 | the version of the format |
//! | 8 | the CRC-64 of all that, with Jones's polynomial |
//!
//! `DUMP` writes the plain encodings. `RESTORE` also reads the compact ones: integers, LZF, intsets, ziplists and listpacks.

use bytes::Bytes;
use nodedb_types::limits::VALUE_BYTES_MAX;
use nodedb_types::{Failure, SqlState, budget};

use super::connection::Client;
use super::keys::{Answer, fail};
use super::reply::{OK, Reply};
use super::together::{ask, ask_all};
use super::words::{float, integer, syntax};

/// The version of Redis 7.0, and the newest one whose encodings are known.
const VERSION: u16 = 10;
const VERSION_MAX: u16 = 12;
const FOOTER_BYTES: usize = 10;
/// The last byte of a ziplist or a listpack.
const END: u8 = 0xff;

static CRC_TABLE: [u64; 256] = {
    let (mut table, mut at) = ([0; 256], 0);
    while at < 256 {
        let (mut crc, mut bit) = (at as u64, 0);
        while bit < 8 {
            crc = (crc >> 1) ^ ((crc & 1) * 0x95ac_9329_ac4b_c9b5);
            bit += 1;
        }
        table[at] = crc;
        at += 1;
    }
    table
};

fn checksum(bytes: &[u8]) -> [u8; 8] {
    let mut crc = 0u64;
    for part in bytes.chunks(4096) {
        budget::spend(part.len() / 4);
        for byte in part {
            crc = CRC_TABLE[usize::from(crc as u8 ^ byte)] ^ (crc >> 8);
        }
    }
    crc.to_le_bytes()
}

fn push_length(length: usize, out: &mut Vec<u8>) {
    match length {
        0..64 => out.push(length as u8),
        64..16_384 => out.extend((length as u16 | 0x4000).to_be_bytes()),
        _ => {
            out.push(0x80);
            out.extend((length as u32).to_be_bytes());
        }
    }
}

/// `words` has the items of the value. Those of a hash (4) or a sorted set (5) are pairs.
fn encode(code: u8, words: &[Bytes]) -> Vec<u8> {
    let mut out = vec![code];
    if code > 0 {
        push_length(words.len() / if code < 4 { 1 } else { 2 }, &mut out);
    }
    for (at, word) in budget::ticking(words.iter().enumerate()) {
        if code == 5 && at % 2 == 1 {
            out.extend(float(word).unwrap_or(0.0).to_le_bytes());
        } else {
            push_length(word.len(), &mut out);
            out.extend_from_slice(word);
        }
    }
    out.extend(VERSION.to_le_bytes());
    out.extend(checksum(&out));
    out
}

/// Implements `DUMP`.
pub async fn dump(client: &mut Client, words: &[Bytes]) -> Answer {
    let kind = ask_all(client, "type", &words[1], []).await?.concat();
    let (code, reading, range): (u8, _, &[&'static str]) = match &kind[..] {
        b"none" => return Ok(Reply::Null),
        b"string" => (0, "get", &[]),
        b"list" => (1, "lrange", &["0", "-1"]),
        b"set" => (2, "smembers", &[]),
        b"hash" => (4, "hgetall", &[]),
        b"zset" => (5, "zrange", &["0", "-1", "withscores"]),
        _ => return fail("ERR DUMP of a stream is not supported"),
    };
    let range = range.iter().copied().map(Bytes::from);
    let items = ask_all(client, reading, &words[1], range).await?;
    // The key may have expired meanwhile.
    if items.is_empty() {
        return Ok(Reply::Null);
    }
    let payload = client.compute(move || Ok(encode(code, &items))).await?;
    client.hold_part(payload.len())?;
    Ok(Reply::Bulk(payload))
}

/// The bytes that are still to be read. Each method returns `None` for malformed ones.
struct Reader(Bytes);

fn digits(number: impl ToString) -> Bytes {
    number.to_string().into()
}

impl Reader {
    fn take(&mut self, count: usize) -> Option<Bytes> {
        budget::tick();
        (count <= self.0.len()).then(|| self.0.split_to(count))
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?[..].try_into().ok()
    }

    fn byte(&mut self) -> Option<u8> {
        self.array().map(|[byte]| byte)
    }

    /// Reads a signed little-endian integer of 1 to 8 bytes.
    fn integer(&mut self, bytes: usize) -> Option<Bytes> {
        let mut all = [0; 8];
        all[8 - bytes..].copy_from_slice(&self.take(bytes)?);
        Some(digits(i64::from_le_bytes(all) >> (64 - 8 * bytes)))
    }

    fn length(&mut self) -> Option<usize> {
        match self.byte()? {
            first @ ..0x40 => Some(first.into()),
            first @ 0x40..0x80 => Some(usize::from(first & 0x3f) << 8 | usize::from(self.byte()?)),
            0x80 => Some(u32::from_be_bytes(self.array()?) as usize),
            0x81 => u64::from_be_bytes(self.array()?).try_into().ok(),
            _ => None,
        }
    }

    fn string(&mut self) -> Option<Bytes> {
        let Some(encoding) = self.0.first()?.checked_sub(0xc0) else {
            let length = self.length()?;
            return self.take(length);
        };
        self.byte()?;
        match encoding {
            0..=2 => self.integer(1 << encoding),
            3 => {
                let (packed, length) = (self.length()?, self.length()?);
                Reader(self.take(packed)?).unpacked(length)
            }
            _ => None,
        }
    }

    /// Undoes the compression LZF: runs of literal bytes, and references to earlier ones.
    fn unpacked(mut self, length: usize) -> Option<Bytes> {
        let mut out = Vec::new();
        while out.len() < length.min(VALUE_BYTES_MAX) {
            let control = usize::from(self.byte()?);
            if control < 32 {
                out.extend_from_slice(&self.take(control + 1)?);
                continue;
            }
            let more = if control >> 5 == 7 { self.byte()? } else { 0 };
            let back = ((control & 31) << 8 | usize::from(self.byte()?)) + 1;
            let (from, count) = (
                out.len().checked_sub(back)?,
                (control >> 5) + usize::from(more) + 2,
            );
            budget::spend(count / 4);
            for at in from..from + count {
                out.push(out[at]);
            }
        }
        (out.len() == length && self.0.is_empty()).then(|| out.into())
    }

    fn intset(mut self, items: &mut Vec<Bytes>) -> Option<()> {
        let width = u32::from_le_bytes(self.array()?) as usize;
        for _ in 0..u32::from_le_bytes(self.array()?) {
            items.push(self.integer([2, 4, 8].into_iter().find(|own| *own == width)?)?);
        }
        Some(())
    }

    fn ziplist(mut self, items: &mut Vec<Bytes>) -> Option<()> {
        self.take(10)?;
        loop {
            // The length of the previous entry.
            match self.byte()? {
                END => return Some(()),
                0xfe => drop(self.take(4)?),
                _ => {}
            }
            if *self.0.first()? <= 0x80 {
                items.push(self.string()?);
                continue;
            }
            items.push(match self.byte()? {
                0xc0 => self.integer(2)?,
                0xd0 => self.integer(4)?,
                0xe0 => self.integer(8)?,
                0xf0 => self.integer(3)?,
                0xfe => self.integer(1)?,
                small @ 0xf1..=0xfd => digits(small - 0xf1),
                _ => return None,
            });
        }
    }

    fn listpack(mut self, items: &mut Vec<Bytes>) -> Option<()> {
        self.take(6)?;
        loop {
            let (before, first) = (self.0.len(), self.byte()?);
            items.push(match first {
                END => return Some(()),
                ..0x80 => digits(first),
                0x80..0xc0 => self.take(usize::from(first & 0x3f))?,
                0xc0..0xe0 => digits(i16::from_be_bytes([first, self.byte()?]) << 3 >> 3),
                0xe0..0xf0 => {
                    let length = u16::from_be_bytes([first & 0x0f, self.byte()?]);
                    self.take(length.into())?
                }
                0xf0 => {
                    let length = u32::from_le_bytes(self.array()?);
                    self.take(length as usize)?
                }
                0xf1..=0xf3 => self.integer(usize::from(first - 0xef))?,
                0xf4 => self.integer(8)?,
                _ => return None,
            });
            // The entry's own length follows, with seven bits in each byte.
            let own = before - self.0.len();
            let limits = [128, 16_383, 2_097_151, 268_435_455];
            self.take(1 + limits.into_iter().filter(|limit| own >= *limit).count())?;
        }
    }

    /// Returns the command that creates the value, and its arguments. A score comes after its member.
    fn value(mut self) -> Option<(&'static str, Vec<Bytes>)> {
        let (code, mut items) = (self.byte()?, Vec::new());
        match code {
            0 => items.push(self.string()?),
            1 | 2 | 4 | 5 | 14 | 18 => {
                for _ in 0..self.length()? {
                    match code {
                        4 => items.extend([self.string()?, self.string()?]),
                        5 => items
                            .extend([self.string()?, digits(f64::from_le_bytes(self.array()?))]),
                        14 => Reader(self.string()?).ziplist(&mut items)?,
                        // A node of a list is one large element (1) or a listpack.
                        18 if self.length()? != 1 => Reader(self.string()?).listpack(&mut items)?,
                        _ => items.push(self.string()?),
                    }
                }
            }
            11 => Reader(self.string()?).intset(&mut items)?,
            10 | 12 | 13 => Reader(self.string()?).ziplist(&mut items)?,
            16 | 17 | 20 => Reader(self.string()?).listpack(&mut items)?,
            _ => return None,
        }
        let (command, size) = match code {
            0 => ("set", 1),
            2 | 11 | 20 => ("sadd", 1),
            4 | 13 | 16 => ("hset", 2),
            5 | 12 | 17 => ("zadd", 2),
            _ => ("rpush", 1),
        };
        let is_whole = self.0.is_empty() && !items.is_empty() && items.len().is_multiple_of(size);
        is_whole.then_some((command, items))
    }
}

fn decode(payload: &Bytes) -> Result<(&'static str, Vec<Bytes>), Failure> {
    let refused = |text: &str| Failure::new(SqlState::InvalidParameterValue, text);
    let end = payload.len().checked_sub(FOOTER_BYTES).filter(|end| {
        u16::from_le_bytes([payload[*end], payload[end + 1]]) <= VERSION_MAX
            && payload[end + 2..] == checksum(&payload[..end + 2])
    });
    let end = end.ok_or_else(|| refused("DUMP payload version or checksum are wrong"))?;
    if matches!(payload[0], 15 | 19 | 21) {
        return Err(refused("RESTORE of a stream is not supported"));
    }
    let value = Reader(payload.slice(..end)).value();
    value.ok_or_else(|| refused("Bad data format"))
}

/// Implements `RESTORE`. Accesses are not tracked, so `IDLETIME` and `FREQ` have no effect.
pub async fn restore(client: &mut Client, words: &[Bytes]) -> Answer {
    let (key, mut rest) = (&words[1], &words[4..]);
    let (mut replaces, mut is_absolute) = (false, false);
    while let [option, after @ ..] = rest {
        rest = after;
        match (&option.to_ascii_lowercase()[..], after) {
            (b"replace", _) => replaces = true,
            (b"absttl", _) => is_absolute = true,
            (b"idletime" | b"freq", [number, after @ ..]) if integer(number)? >= 0 => rest = after,
            _ => return syntax(),
        }
    }
    if !replaces && ask_all(client, "exists", key, []).await?.concat() == b"1" {
        return fail("BUSYKEY Target key name already exists.");
    }
    let life = integer(&words[2])?;
    if life < 0 {
        return fail("ERR Invalid TTL value, must be >= 0");
    }
    let payload = words[3].clone();
    let (command, mut items) = match client.compute(move || Ok(decode(&payload))).await? {
        Ok(value) => value,
        Err(failure) => return Ok(super::database::error_of(&failure)),
    };
    for item in &items {
        client.hold_part(item.len())?;
    }
    if command == "zadd" {
        // Each score comes before its member then.
        items.reverse();
    }
    ask(client, "del", key, []).await?;
    ask(client, command, key, items).await?;
    if life > 0 {
        let command = if is_absolute { "pexpireat" } else { "pexpire" };
        ask(client, command, key, [words[2].clone()]).await?;
    }
    Ok(OK)
}
