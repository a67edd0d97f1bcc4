//! The block ciphers of `pgcrypto`, and its functions `encrypt` and `decrypt`.

use aes::cipher::{BlockCipherDecrypt, BlockCipherEncrypt, KeyInit};
use aes::{Aes128, Aes192, Aes256};
use blowfish::Blowfish;
use nodedb_types::{Failure, Result, SqlState, Value, budget};

use super::failed;
use crate::function::wrong_arguments;

const AES_KEY_BYTES_MAX: usize = 32;
const BLOWFISH_KEY_BYTES_MIN: usize = 4;
const BLOWFISH_KEY_BYTES_MAX: usize = 56;
/// The work of Blowfish's key schedule, in the units of [`budget::spend`].
pub(super) const KEY_SCHEDULE_UNITS: usize = 4096;

/// A block cipher with its key.
pub(super) enum Cipher {
    Aes128(Box<Aes128>),
    Aes192(Box<Aes192>),
    Aes256(Box<Aes256>),
    Blowfish(Box<Blowfish>),
}

/// Evaluates `$body` with `$cipher` bound to the implementation of a [`Cipher`].
macro_rules! with_cipher {
    ($of:expr, $cipher:ident => $body:expr) => {
        match $of {
            Cipher::Aes128($cipher) => $body,
            Cipher::Aes192($cipher) => $body,
            Cipher::Aes256($cipher) => $body,
            Cipher::Blowfish($cipher) => $body,
        }
    };
}

fn keyed<C: KeyInit>(key: &[u8]) -> Result<Box<C>> {
    let cipher = C::new_from_slice(key).map_err(|_| failed("Cipher cannot be initialized"))?;
    Ok(Box::new(cipher))
}

impl Cipher {
    /// AES with the shortest key size that holds `key`. The key is padded with zeros, or cut to 32 bytes.
    pub(super) fn aes(key: &[u8]) -> Result<Cipher> {
        let (mut padded, length) = ([0; AES_KEY_BYTES_MAX], key.len().min(AES_KEY_BYTES_MAX));
        padded[..length].copy_from_slice(&key[..length]);
        match length {
            ..=16 => keyed(&padded[..16]).map(Cipher::Aes128),
            17..=24 => keyed(&padded[..24]).map(Cipher::Aes192),
            _ => keyed(&padded).map(Cipher::Aes256),
        }
    }

    /// Blowfish with `key` cut to 56 bytes. Fails with 39000 for an empty key.
    pub(super) fn blowfish(key: &[u8]) -> Result<Cipher> {
        budget::spend(KEY_SCHEDULE_UNITS);
        // The key schedule reads the key cyclically, so repeating it changes nothing.
        let key = match key.len() {
            ..BLOWFISH_KEY_BYTES_MIN => key.repeat(BLOWFISH_KEY_BYTES_MIN),
            length => key[..length.min(BLOWFISH_KEY_BYTES_MAX)].to_vec(),
        };
        keyed(&key).map(Cipher::Blowfish)
    }

    pub(super) fn block_bytes(&self) -> usize {
        match self {
            Cipher::Blowfish(_) => 8,
            _ => 16,
        }
    }

    fn encrypt(&self, block: &mut [u8]) {
        budget::spend(block.len());
        with_cipher!(self, cipher => cipher.encrypt_block(block.try_into().expect("a whole block")));
    }

    fn decrypt(&self, block: &mut [u8]) {
        budget::spend(block.len());
        with_cipher!(self, cipher => cipher.decrypt_block(block.try_into().expect("a whole block")));
    }

    /// Encrypts or decrypts `data` in cipher feedback (CFB) mode. An empty `iv` stands for zeros.
    pub(super) fn feed_back(&self, iv: &[u8], data: &mut [u8], encrypts: bool) {
        let mut feedback = iv.to_vec();
        feedback.resize(self.block_bytes(), 0);
        for block in data.chunks_mut(feedback.len()) {
            self.encrypt(&mut feedback);
            for (byte, stream) in block.iter_mut().zip(&mut feedback) {
                let given = *byte;
                *byte ^= *stream;
                *stream = if encrypts { *byte } else { given };
            }
        }
    }
}

/// A cipher with a mode and a padding, as a text such as `aes-cbc/pad:pkcs` names them.
struct Scheme {
    cipher: Cipher,
    /// The initialization vector of the mode CBC. `None` in the mode ECB.
    iv: Option<Vec<u8>>,
    is_padded: bool,
}

impl Scheme {
    /// Reads the arguments of `encrypt`, `decrypt` and their forms with an initialization vector. Also returns the data.
    fn of(values: &[Value]) -> Result<(Scheme, Vec<u8>)> {
        let [
            Value::Bytea(data),
            Value::Bytea(key),
            iv @ ..,
            Value::Text(name),
        ] = values
        else {
            return Err(wrong_arguments(values));
        };
        let unknown = || {
            let message = format!("Cannot use \"{name}\": No such cipher algorithm");
            Failure::new(SqlState::InvalidParameterValue, message)
        };
        let lower = name.to_ascii_lowercase();
        let (algorithm, padding) = lower.split_once('/').unwrap_or((&lower, "pad:pkcs"));
        let (algorithm, mode) = algorithm.split_once('-').unwrap_or((algorithm, "cbc"));
        if !["cbc", "ecb"].contains(&mode) || !["pad:pkcs", "pad:none"].contains(&padding) {
            return Err(unknown());
        }
        let cipher = match algorithm {
            "aes" | "rijndael" => Cipher::aes(key)?,
            "bf" | "blowfish" => Cipher::blowfish(key)?,
            "des" | "des3" | "3des" | "cast5" => {
                return Err(Failure::unsupported(format!("the cipher {algorithm}")));
            }
            _ => return Err(unknown()),
        };
        let mut iv = iv.first().map(super::bytes).unwrap_or_default().to_vec();
        iv.resize(cipher.block_bytes(), 0);
        let scheme = Scheme {
            cipher,
            iv: (mode == "cbc").then_some(iv),
            is_padded: padding == "pad:pkcs",
        };
        Ok((scheme, data.clone()))
    }
}

fn xor(block: &mut [u8], other: &[u8]) {
    for (byte, other) in block.iter_mut().zip(other) {
        *byte ^= other;
    }
}

pub(super) fn encrypt(values: &[Value]) -> Result<Value> {
    let (mut scheme, mut data) = Scheme::of(values)?;
    let size = scheme.cipher.block_bytes();
    if scheme.is_padded {
        let missing = size - data.len() % size;
        data.resize(data.len() + missing, missing as u8);
    }
    if !data.len().is_multiple_of(size) {
        return Err(failed("encrypt error: Encryption failed"));
    }
    for block in data.chunks_exact_mut(size) {
        xor(block, scheme.iv.as_deref().unwrap_or_default());
        scheme.cipher.encrypt(block);
        if let Some(iv) = &mut scheme.iv {
            iv.copy_from_slice(block);
        }
    }
    Ok(Value::Bytea(data))
}

pub(super) fn decrypt(values: &[Value]) -> Result<Value> {
    let (mut scheme, mut data) = Scheme::of(values)?;
    let size = scheme.cipher.block_bytes();
    let wrong = || failed("decrypt error: Decryption failed");
    if !data.len().is_multiple_of(size) {
        return Err(wrong());
    }
    for block in data.chunks_exact_mut(size) {
        let before = scheme
            .iv
            .as_mut()
            .map(|iv| std::mem::replace(iv, block.to_vec()));
        scheme.cipher.decrypt(block);
        xor(block, &before.unwrap_or_default());
    }
    if scheme.is_padded {
        let count = data.last().copied().unwrap_or(0);
        if !(1..=size).contains(&usize::from(count)) || !data.ends_with(&vec![count; count.into()])
        {
            return Err(wrong());
        }
        data.truncate(data.len() - usize::from(count));
    }
    Ok(Value::Bytea(data))
}
