//! Runs `xts-mode` over many sectors with AES instances that are prepared once.
//!
//! `xts-mode` passes AES one block at a time. On a processor with VAES, `aes` prepares its round keys anew for each call,
//! which takes many times as long as the block.

use aes::Aes256;
use aes::cipher::consts::U16;
use aes::cipher::{
    BlockCipherDecBackend, BlockCipherDecClosure, BlockCipherDecrypt, BlockCipherEncBackend,
    BlockCipherEncClosure, BlockCipherEncrypt, BlockSizeUser,
};
use xts_mode::{Xts128, get_tweak_default};

/// The work for a prepared instance of the data's cipher. Each sector comes with its number.
pub(crate) struct Sectors<'a, I> {
    pub tweak: &'a Aes256,
    pub all: I,
}

/// `Xts128` needs one type for its two ciphers. It only encrypts with that of the tweak.
enum Half<'a, B> {
    Data(B),
    Tweak(&'a Aes256),
}

struct Encrypting<'a, B>(&'a B);
struct Decrypting<'a, B>(&'a B);

impl<I> BlockSizeUser for Sectors<'_, I> {
    type BlockSize = U16;
}

impl<B> BlockSizeUser for Half<'_, B> {
    type BlockSize = U16;
}

impl<B: BlockCipherEncBackend<BlockSize = U16>> BlockCipherEncrypt for Half<'_, Encrypting<'_, B>> {
    #[inline(always)]
    fn encrypt_with_backend(&self, work: impl BlockCipherEncClosure<BlockSize = U16>) {
        match self {
            Half::Data(own) => work.call(own.0),
            Half::Tweak(aes) => aes.encrypt_with_backend(work),
        }
    }
}

impl<B> BlockCipherEncrypt for Half<'_, Decrypting<'_, B>> {
    fn encrypt_with_backend(&self, work: impl BlockCipherEncClosure<BlockSize = U16>) {
        match self {
            Half::Data(_) => unreachable!("a decryption encrypts only tweaks"),
            Half::Tweak(aes) => aes.encrypt_with_backend(work),
        }
    }
}

impl<B: BlockCipherDecBackend<BlockSize = U16>> BlockCipherDecrypt for Half<'_, Decrypting<'_, B>> {
    #[inline(always)]
    fn decrypt_with_backend(&self, work: impl BlockCipherDecClosure<BlockSize = U16>) {
        match self {
            Half::Data(own) => work.call(own.0),
            Half::Tweak(_) => unreachable!("no tweak is decrypted"),
        }
    }
}

impl<'s, I: Iterator<Item = (u128, &'s mut [u8])>> BlockCipherEncClosure for Sectors<'_, I> {
    #[inline(always)]
    fn call<B: BlockCipherEncBackend<BlockSize = U16>>(self, backend: &B) {
        let xts = Xts128::new(Half::Data(Encrypting(backend)), Half::Tweak(self.tweak));
        for (number, sector) in self.all {
            xts.encrypt_sector(sector, get_tweak_default(number));
        }
    }
}

impl<'s, I: Iterator<Item = (u128, &'s mut [u8])>> BlockCipherDecClosure for Sectors<'_, I> {
    #[inline(always)]
    fn call<B: BlockCipherDecBackend<BlockSize = U16>>(self, backend: &B) {
        let xts = Xts128::new(Half::Data(Decrypting(backend)), Half::Tweak(self.tweak));
        for (number, sector) in self.all {
            xts.decrypt_sector(sector, get_tweak_default(number));
        }
    }
}
