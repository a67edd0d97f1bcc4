//! OpenPGP messages that are encrypted with a password (RFC 4880): `pgp_sym_encrypt` and `pgp_sym_decrypt`.
//!
//! A message has two packets. The first tells how the key is derived from the password. The second is encrypted, and
//! holds a packet of literal data, which may be compressed, and a checksum (the modification detection code, MDC).

use std::io::Read;

use flate2::Compression;
use flate2::read::{DeflateDecoder, DeflateEncoder, ZlibDecoder, ZlibEncoder};
use md5::Md5;
use nodedb_types::text::encoding::Encoding;
use nodedb_types::{Failure, Result, Value, budget};
use sha1::Sha1;
use sha2::{Digest, Sha256, Sha384, Sha512};

use super::cipher::Cipher;
use super::{bytes, failed};
use crate::function::wrong_arguments;
use crate::size::check_length;

// The tags of packets.
const SESSION_KEY: u8 = 3;
const COMPRESSED: u8 = 8;
const ENCRYPTED: u8 = 9;
const MARKER: u8 = 10;
const LITERAL: u8 = 11;
const PROTECTED: u8 = 18;

/// The beginning of the packet with the checksum: its tag and its length.
const CHECKSUM_HEADER: [u8; 2] = [0xD3, 20];
/// The ciphers, each with its number in OpenPGP and the size of its key in bytes.
const CIPHERS: [(&str, u8, usize); 6] = [
    ("bf", BLOWFISH, 16),
    ("blowfish", BLOWFISH, 16),
    ("aes", AES128, 16),
    ("aes128", AES128, 16),
    ("aes192", 8, 24),
    ("aes256", 9, 32),
];
const BLOWFISH: u8 = 4;
const AES128: u8 = 7;
const DIGESTS: [(&str, u8); 5] = [
    ("md5", 1),
    ("sha1", 2),
    ("sha256", 8),
    ("sha384", 9),
    ("sha512", 10),
];
/// The bytes that are hashed or decompressed between two checks of the statement's limits.
const STEP_BYTES: usize = 16 << 10;

fn corrupt() -> Failure {
    failed("Wrong key or corrupt data")
}

fn illegal() -> Failure {
    failed("Illegal argument to function")
}

/// The options of a call, from a text such as `cipher-algo=aes256, compress-algo=1`.
struct Options {
    cipher: u8,
    /// The cipher of a separate session key, if it differs from that of the data.
    key_cipher: Option<u8>,
    has_session_key: bool,
    derivation: Derivation,
    compression: u8,
    compression_level: u32,
    has_checksum: bool,
    converts_line_ends: bool,
    is_unicode: bool,
}

fn cipher_named(name: &str) -> Result<u8> {
    match CIPHERS.iter().find(|known| known.0 == name) {
        Some(known) => Ok(known.1),
        None if ["3des", "cast5"].contains(&name) => {
            Err(Failure::unsupported(format!("the cipher {name}")))
        }
        None => Err(failed("Unsupported cipher algorithm")),
    }
}

impl Options {
    fn of(given: &[Value]) -> Result<Options> {
        let mut options = Options {
            cipher: AES128,
            key_cipher: None,
            has_session_key: false,
            derivation: Derivation {
                mode: 3,
                digest: 2,
                salt: rand::random(),
                count: rand::random_range(96..128),
            },
            compression: 0,
            compression_level: 6,
            has_checksum: true,
            converts_line_ends: false,
            is_unicode: false,
        };
        if let [Value::Text(text)] = given {
            for option in budget::ticking(text.to_ascii_lowercase().split_terminator(',')) {
                let (name, value) = option.split_once('=').ok_or_else(illegal)?;
                options.set(name.trim(), value.trim())?;
            }
        }
        Ok(options)
    }

    fn set(&mut self, name: &str, value: &str) -> Result<()> {
        match (name, value.parse::<u32>()) {
            ("cipher-algo", _) => self.cipher = cipher_named(value)?,
            ("s2k-cipher-algo", _) => self.key_cipher = Some(cipher_named(value)?),
            ("s2k-digest-algo", _) => {
                let found = DIGESTS.iter().find(|known| known.0 == value);
                self.derivation.digest = found
                    .ok_or_else(|| failed("Unsupported digest algorithm"))?
                    .1;
            }
            ("s2k-mode", Ok(mode @ (0 | 1 | 3))) => self.derivation.mode = mode as u8,
            ("s2k-count", Ok(wanted @ 1024..)) => {
                let count = (0..=u8::MAX).find(|count| hashed_bytes(*count) >= wanted as usize);
                self.derivation.count = count.ok_or_else(illegal)?;
            }
            ("sess-key", Ok(flag)) => self.has_session_key = flag != 0,
            ("compress-algo", Ok(algorithm @ 0..=2)) => self.compression = algorithm as u8,
            ("compress-level", Ok(level @ 0..=9)) => self.compression_level = level,
            ("disable-mdc", Ok(flag)) => self.has_checksum = flag == 0,
            ("convert-crlf", Ok(flag)) => self.converts_line_ends = flag != 0,
            ("unicode-mode", Ok(flag)) => self.is_unicode = flag != 0,
            _ => return Err(illegal()),
        }
        Ok(())
    }
}

/// How a key is derived from a password: OpenPGP's string-to-key (S2K) specifier.
struct Derivation {
    /// 0 is simple, 1 is salted, and 3 is salted and iterated.
    mode: u8,
    digest: u8,
    salt: [u8; 8],
    /// The argument of [`hashed_bytes`].
    count: u8,
}

/// Decodes the number of bytes that an iterated derivation hashes. It is at most 65,011,712.
fn hashed_bytes(count: u8) -> usize {
    (16 + usize::from(count & 15)) << ((count >> 4) + 6)
}

/// Hashes `zeros` zero bytes, and then the first `length` bytes of `unit` repeated without end.
fn hash_repeated<D: Digest>(zeros: usize, unit: &[u8], mut length: usize) -> Vec<u8> {
    let mut hash = D::new_with_prefix(vec![0; zeros]);
    let step = unit.repeat(STEP_BYTES.min(length).div_ceil(unit.len().max(1)));
    while length > 0 {
        let part = &step[..step.len().min(length)];
        budget::scan(part.len());
        hash.update(part);
        length -= part.len();
    }
    hash.finalize().to_vec()
}

impl Derivation {
    fn read(rest: &mut &[u8]) -> Result<Derivation> {
        let [mode @ (0 | 1 | 3), digest] = take(rest)? else {
            return Err(corrupt());
        };
        let salt = if mode > 0 { take(rest)? } else { [0; 8] };
        let [count] = if mode == 3 { take(rest)? } else { [0] };
        Ok(Derivation {
            mode,
            digest,
            salt,
            count,
        })
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.extend([self.mode, self.digest]);
        out.extend(self.salt.iter().filter(|_| self.mode > 0));
        out.extend((self.mode == 3).then_some(self.count));
    }

    fn key(&self, password: &[u8], cipher: u8) -> Result<Vec<u8>> {
        let hash: fn(usize, &[u8], usize) -> Vec<u8> = match self.digest {
            1 => hash_repeated::<Md5>,
            2 => hash_repeated::<Sha1>,
            8 => hash_repeated::<Sha256>,
            9 => hash_repeated::<Sha384>,
            10 => hash_repeated::<Sha512>,
            _ => return Err(failed("Unsupported digest algorithm")),
        };
        let unit = [&self.salt[..if self.mode > 0 { 8 } else { 0 }], password].concat();
        let length = unit.len().max(if self.mode == 3 {
            hashed_bytes(self.count)
        } else {
            0
        });
        let hashes = (0..).flat_map(|zeros| hash(zeros, &unit, length));
        Ok(hashes.take(key_bytes(cipher)?).collect())
    }
}

fn key_bytes(cipher: u8) -> Result<usize> {
    match CIPHERS.iter().find(|known| known.1 == cipher) {
        Some(known) => Ok(known.2),
        None if [2, 3].contains(&cipher) => Err(Failure::unsupported(
            "a message with the cipher 3des or cast5",
        )),
        None => Err(corrupt()),
    }
}

fn keyed(cipher: u8, key: &[u8]) -> Result<Cipher> {
    match cipher {
        BLOWFISH => Cipher::blowfish(key),
        _ => Cipher::aes(key),
    }
}

fn take<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N]> {
    let (first, after) = rest.split_first_chunk().ok_or_else(corrupt)?;
    *rest = after;
    Ok(*first)
}

fn packet(tag: u8, body: &[u8]) -> Vec<u8> {
    let mut out = vec![0xC0 | tag];
    match body.len() {
        short @ ..192 => out.push(short as u8),
        long => out.extend([0xFF].into_iter().chain((long as u32).to_be_bytes())),
    }
    out.extend(body);
    out
}

/// Reads a packet in the old or the new format. Returns its tag and its body, which may have come in several parts.
fn read_packet(rest: &mut &[u8]) -> Result<(u8, Vec<u8>)> {
    let [first @ 0x80..=0xFF] = take(rest)? else {
        return Err(corrupt());
    };
    let (is_new, mut body) = (first & 0x40 != 0, Vec::new());
    loop {
        let (length, is_last) = match (is_new, first & 3) {
            (false, 0) => (usize::from(u8::from_be_bytes(take(rest)?)), true),
            (false, 1) => (usize::from(u16::from_be_bytes(take(rest)?)), true),
            (false, 2) => (u32::from_be_bytes(take(rest)?) as usize, true),
            (false, _) => (rest.len(), true),
            (true, _) => match u8::from_be_bytes(take(rest)?) {
                short @ ..192 => (usize::from(short), true),
                high @ 192..224 => {
                    let [low] = take(rest)?;
                    (
                        usize::from(u16::from_be_bytes([high - 192, low])) + 192,
                        true,
                    )
                }
                0xFF => (u32::from_be_bytes(take(rest)?) as usize, true),
                partial => (1 << (partial & 31), false),
            },
        };
        budget::scan(length.min(rest.len()));
        body.extend(rest.split_off(..length).ok_or_else(corrupt)?);
        if is_last {
            return Ok((
                if is_new {
                    first & 63
                } else {
                    (first >> 2) & 15
                },
                body,
            ));
        }
    }
}

/// Reads what a compressor or a decompressor produces. Fails if that is longer than a value may be.
fn read_all(mut source: impl Read) -> Result<Vec<u8>> {
    let mut all = Vec::new();
    loop {
        budget::spend(STEP_BYTES);
        let read = source
            .by_ref()
            .take(STEP_BYTES as u64)
            .read_to_end(&mut all);
        check_length(all.len())?;
        if read.map_err(|_| corrupt())? == 0 {
            return Ok(all);
        }
    }
}

/// The packet of literal data, inside a compressed packet if the options ask for one.
fn content(data: &Value, options: &Options) -> Result<Vec<u8>> {
    // The format is followed by an empty file name and a time.
    let mut body = vec![b'b', 0, 0, 0, 0, 0];
    if let Value::Text(_) = data {
        body[0] = if options.is_unicode { b'u' } else { b't' };
    }
    match data {
        Value::Text(text) if options.converts_line_ends => {
            body.extend(text.replace('\n', "\r\n").bytes())
        }
        _ => body.extend(bytes(data)),
    }
    let (literal, level) = (
        packet(LITERAL, &body),
        Compression::new(options.compression_level),
    );
    let compressed = match (options.compression, options.compression_level) {
        (0, _) | (_, 0) => return Ok(literal),
        (1, _) => read_all(DeflateEncoder::new(&literal[..], level))?,
        _ => read_all(ZlibEncoder::new(&literal[..], level))?,
    };
    Ok(packet(
        COMPRESSED,
        &[vec![options.compression], compressed].concat(),
    ))
}

fn checksum(data: &[u8]) -> Vec<u8> {
    budget::scan(data.len());
    Sha1::digest(data).to_vec()
}

pub(super) fn encrypt(values: &[Value]) -> Result<Value> {
    let [data, Value::Text(password), options @ ..] = values else {
        return Err(wrong_arguments(values));
    };
    let options = Options::of(options)?;
    if password.is_empty() {
        return Err(illegal());
    }
    let key_cipher = options
        .key_cipher
        .filter(|_| options.has_session_key)
        .unwrap_or(options.cipher);
    let mut key = options.derivation.key(password.as_bytes(), key_cipher)?;
    let mut header = vec![4, key_cipher];
    options.derivation.write(&mut header);
    if options.has_session_key {
        let wrapping = keyed(key_cipher, &key)?;
        key = rand::random::<[u8; 32]>()[..key_bytes(options.cipher)?].to_vec();
        let mut wrapped = [&[options.cipher][..], &key].concat();
        wrapping.feed_back(&[], &mut wrapped, true);
        header.extend(wrapped);
    }
    let cipher = keyed(options.cipher, &key)?;
    // A random block takes the place of an initialization vector. Its last two bytes are repeated.
    let size = cipher.block_bytes();
    let mut body = rand::random::<[u8; 16]>()[..size].to_vec();
    body.extend_from_within(size - 2..);
    body.extend(content(data, &options)?);
    let encrypted = if options.has_checksum {
        body.extend(CHECKSUM_HEADER);
        body.extend(checksum(&body));
        cipher.feed_back(&[], &mut body, true);
        body.insert(0, 1);
        packet(PROTECTED, &body)
    } else {
        let (prefix, rest) = body.split_at_mut(size + 2);
        cipher.feed_back(&[], prefix, true);
        cipher.feed_back(&prefix[2..], rest, true);
        packet(ENCRYPTED, &body)
    };
    Ok(Value::Bytea(
        [packet(SESSION_KEY, &header), encrypted].concat(),
    ))
}

/// Returns the cipher of the data, from the body of a message's first packet.
fn session_cipher(mut header: &[u8], password: &str) -> Result<Cipher> {
    let [4, key_cipher] = take(&mut header)? else {
        return Err(corrupt());
    };
    let key = Derivation::read(&mut header)?.key(password.as_bytes(), key_cipher)?;
    let (derived, mut wrapped) = (keyed(key_cipher, &key)?, header.to_vec());
    derived.feed_back(&[], &mut wrapped, false);
    match wrapped.split_first() {
        None => Ok(derived),
        Some((cipher, key)) if key_bytes(*cipher).is_ok_and(|size| size == key.len()) => {
            keyed(*cipher, key)
        }
        Some(_) => Err(corrupt()),
    }
}

/// Decrypts a message and checks its integrity. Returns the packets that it holds.
fn opened(mut message: &[u8], password: &str) -> Result<Vec<u8>> {
    let mut first = read_packet(&mut message)?;
    if first.0 == MARKER {
        first = read_packet(&mut message)?;
    }
    let ((SESSION_KEY, header), (tag, mut body)) = (first, read_packet(&mut message)?) else {
        return Err(corrupt());
    };
    let cipher = session_cipher(&header, password)?;
    let size = cipher.block_bytes();
    match tag {
        PROTECTED if body.len() > size + 24 && body[0] == 1 => {
            body.remove(0);
            cipher.feed_back(&[], &mut body, false);
            let sum = body.split_off(body.len() - 20);
            if !nodedb_types::scram::is_same(&checksum(&body), &sum)
                || !body.ends_with(&CHECKSUM_HEADER)
            {
                return Err(corrupt());
            }
            body.truncate(body.len() - CHECKSUM_HEADER.len());
        }
        ENCRYPTED if body.len() > size + 2 => {
            let (prefix, rest) = body.split_at_mut(size + 2);
            cipher.feed_back(&prefix[2..], rest, false);
            cipher.feed_back(&[], prefix, false);
        }
        _ => return Err(corrupt()),
    }
    if message.is_empty() && body[size - 2..size] == body[size..size + 2] {
        Ok(body.split_off(size + 2))
    } else {
        Err(corrupt())
    }
}

/// Decrypts a message to text if `IS_TEXT` is set, and to bytes otherwise.
pub(super) fn decrypt<const IS_TEXT: bool>(values: &[Value]) -> Result<Value> {
    let [Value::Bytea(message), Value::Text(password), options @ ..] = values else {
        return Err(wrong_arguments(values));
    };
    let options = Options::of(options)?;
    if password.is_empty() {
        return Err(illegal());
    }
    let (mut tag, mut body) = read_packet(&mut &opened(message, password)?[..])?;
    if tag == COMPRESSED {
        let inner = match body.split_first() {
            Some((0, plain)) => plain.to_vec(),
            Some((1, compressed)) => read_all(DeflateDecoder::new(compressed))?,
            Some((2, compressed)) => read_all(ZlibDecoder::new(compressed))?,
            _ => return Err(failed("Unsupported compression algorithm")),
        };
        (tag, body) = read_packet(&mut &inner[..])?;
    }
    let (LITERAL, [format, name_bytes, rest @ ..]) = (tag, &body[..]) else {
        return Err(corrupt());
    };
    let data = rest
        .get(usize::from(*name_bytes) + 4..)
        .ok_or_else(corrupt)?;
    if !IS_TEXT {
        return Ok(Value::Bytea(data.to_vec()));
    }
    if !b"tu".contains(format) {
        return Err(failed("Not text data"));
    }
    let text = Encoding::Utf8.decode(data)?;
    Ok(Value::Text(if options.converts_line_ends {
        text.replace("\r\n", "\n")
    } else {
        text.into_owned()
    }))
}
