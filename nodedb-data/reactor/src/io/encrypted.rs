//! Encrypts what another backend writes, and decrypts what it reads. The formats above do not know of it (K1).
//!
//! [`FileCipher`] says which files are encrypted, and how. Their reads and writes are of whole sectors. Any other one fails
//! with `EINVAL`, as it does with direct I/O.
//!
//! A write is encrypted into a second buffer, because its caller gets the first one back and may write it again. A read is
//! decrypted in place. That work is done in steps, and each call of [`Io::reap`] does a bounded amount. So a large transfer
//! spreads over several turns of a core (P2), and a small one does not wait for its end.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use nodedb_encryption::FileCipher;
pub use nodedb_encryption::{Key, SECTOR_BYTES};

use super::buf::BufPool;
use super::{
    AlignedBuf, Completion, FileId, Io, IoError, IoErrorKind, IoOp, IoValue, Mapping, Token,
};

/// Bytes of one transfer that are encrypted or decrypted before the next transfer is served.
const STEP_BYTES: usize = 32 << 10;
/// A call of [`Io::reap`] begins no further step after so many bytes.
const REAP_BYTES: usize = 64 << 10;

/// A backend whose files are encrypted with the data key of a directory.
pub struct EncryptedIo {
    inner: Box<dyn Io>,
    key: Key,
    files: BTreeMap<FileId, OpenFile>,
    /// The operations of `inner` whose completions need more work.
    submitted: BTreeMap<Token, Submitted>,
    transfers: VecDeque<Transfer>,
    finished: Vec<Completion>,
    /// Empty between calls. It keeps its memory.
    reaped: Vec<Completion>,
    pool: BufPool,
}

struct OpenFile {
    path: PathBuf,
    /// `None` for a plain file.
    cipher: Option<Rc<FileCipher>>,
}

enum Submitted {
    Open(PathBuf),
    Rename { from: PathBuf, to: PathBuf },
    Read { cipher: Rc<FileCipher>, offset: u64 },
    Write { plain: AlignedBuf },
}

/// A write that is being encrypted, or a read that is being decrypted.
struct Transfer {
    token: Token,
    cipher: Rc<FileCipher>,
    offset: u64,
    /// The caller's buffer.
    buf: AlignedBuf,
    len: usize,
    done: usize,
    /// `None` for a read.
    write: Option<Write>,
}

struct Write {
    file: FileId,
    sync: bool,
    /// The first step allocates it.
    encrypted: AlignedBuf,
}

impl OpenFile {
    fn new(key: &Key, path: PathBuf) -> OpenFile {
        let cipher = FileCipher::of(key, &path).map(Rc::new);
        OpenFile { path, cipher }
    }
}

impl EncryptedIo {
    /// Returns `inner` itself if there is no key.
    pub fn wrap(inner: Box<dyn Io>, key: Option<&Key>) -> Box<dyn Io> {
        let Some(key) = key else { return inner };
        Box::new(EncryptedIo {
            inner,
            key: key.clone(),
            files: BTreeMap::new(),
            submitted: BTreeMap::new(),
            transfers: VecDeque::new(),
            finished: Vec::new(),
            reaped: Vec::new(),
            pool: BufPool::default(),
        })
    }

    /// Returns the cipher for a read or a write of an encrypted file, and `None` for any other operation.
    fn cipher_for(&self, op: &IoOp) -> Result<Option<Rc<FileCipher>>, IoError> {
        let (IoOp::Read { file, offset, buf }
        | IoOp::Write {
            file, offset, buf, ..
        }) = op
        else {
            return Ok(None);
        };
        // A write that overtakes the closing of its file must not reach the disk in clear.
        let open = self.files.get(file);
        let open = open.ok_or(IoError::new(IoErrorKind::NotOpen, op.stage()))?;
        let is_aligned =
            offset.is_multiple_of(SECTOR_BYTES as u64) && buf.len().is_multiple_of(SECTOR_BYTES);
        if open.cipher.is_some() && !is_aligned {
            return Err(IoError::from_errno(libc::EINVAL, op.stage()));
        }
        Ok(open.cipher.clone())
    }

    /// Submits an operation that needs no encryption, and notes what its completion needs.
    fn forward(&mut self, token: Token, op: IoOp, cipher: Option<Rc<FileCipher>>) {
        let submitted = match &op {
            IoOp::Open { path, .. } => Some(Submitted::Open(path.clone())),
            IoOp::Rename { from, to } => Some(Submitted::Rename {
                from: from.clone(),
                to: to.clone(),
            }),
            &IoOp::Read { offset, .. } => cipher.map(|cipher| Submitted::Read { cipher, offset }),
            IoOp::Close { file } => {
                self.files.remove(file);
                None
            }
            _ => None,
        };
        if let Some(submitted) = submitted {
            self.submitted.insert(token, submitted);
        }
        self.inner.submit(token, op);
    }

    /// Does the next step of a transfer, and returns its bytes. An unfinished transfer goes to the end of the queue.
    fn step(&mut self, mut transfer: Transfer) -> usize {
        let range = transfer.done..transfer.len.min(transfer.done + STEP_BYTES);
        let offset = transfer.offset + range.start as u64;
        let given = &mut transfer.buf[range.clone()];
        match &mut transfer.write {
            Some(write) => {
                if range.start == 0 {
                    write.encrypted = self.pool.take(transfer.len);
                }
                let copy = &mut write.encrypted[range.clone()];
                copy.copy_from_slice(given);
                transfer.cipher.encrypt(offset, copy);
            }
            None => transfer.cipher.decrypt(offset, given),
        }
        transfer.done = range.end;
        if transfer.done < transfer.len {
            self.transfers.push_back(transfer);
        } else {
            self.finish(transfer);
        }
        range.len()
    }

    /// Submits a write that is encrypted, or completes a read that is decrypted.
    fn finish(&mut self, transfer: Transfer) {
        let (token, buf) = (transfer.token, transfer.buf);
        match transfer.write {
            Some(write) => {
                let op = IoOp::Write {
                    file: write.file,
                    offset: transfer.offset,
                    buf: write.encrypted,
                    sync: write.sync,
                };
                let submitted = Submitted::Write { plain: buf };
                self.submitted.insert(token, submitted);
                self.inner.submit(token, op);
            }
            None => self.finished.push(Completion {
                token,
                result: Ok(IoValue::Bytes(transfer.len as u64)),
                buf: Some(buf),
            }),
        }
    }

    /// Handles a completion of `inner`.
    fn complete(&mut self, mut completion: Completion) {
        let token = completion.token;
        match (self.submitted.remove(&token), &completion.result) {
            (Some(Submitted::Open(path)), &Ok(IoValue::File(file))) => {
                self.files.insert(file, OpenFile::new(&self.key, path));
            }
            // The spare segment is open while it gets its name. It has only zeros, which every cipher reads alike.
            (Some(Submitted::Rename { from, to }), Ok(_)) => {
                for open in self.files.values_mut().filter(|open| open.path == from) {
                    *open = OpenFile::new(&self.key, to.clone());
                }
            }
            (Some(Submitted::Write { plain }), _) => {
                let encrypted = completion.buf.replace(plain);
                self.pool
                    .give(encrypted.expect("a write gives its buffer back"));
            }
            (Some(Submitted::Read { cipher, offset }), &Ok(IoValue::Bytes(len))) => {
                self.transfers.push_back(Transfer {
                    token,
                    cipher,
                    offset,
                    buf: completion.buf.expect("a read gives its buffer back"),
                    len: len as usize,
                    done: 0,
                    write: None,
                });
                return;
            }
            _ => {}
        }
        self.finished.push(completion);
    }
}

impl Io for EncryptedIo {
    fn submit(&mut self, token: Token, op: IoOp) {
        match (self.cipher_for(&op), op) {
            (Err(error), op) => self.finished.push(Completion {
                token,
                result: Err(error),
                buf: op.take_buf(),
            }),
            (
                Ok(Some(cipher)),
                IoOp::Write {
                    file,
                    offset,
                    buf,
                    sync,
                },
            ) => {
                let transfer = Transfer {
                    token,
                    cipher,
                    offset,
                    len: buf.len(),
                    buf,
                    done: 0,
                    write: Some(Write {
                        file,
                        sync,
                        encrypted: AlignedBuf::default(),
                    }),
                };
                // The frame of a commit reaches the disk as early as it does without encryption.
                if transfer.len <= STEP_BYTES {
                    self.step(transfer);
                } else {
                    self.transfers.push_back(transfer);
                }
            }
            (Ok(cipher), op) => self.forward(token, op, cipher),
        }
    }

    fn reap(&mut self, out: &mut Vec<Completion>) -> usize {
        let mut reaped = std::mem::take(&mut self.reaped);
        self.inner.reap(&mut reaped);
        for completion in reaped.drain(..) {
            self.complete(completion);
        }
        self.reaped = reaped;
        let mut bytes = 0;
        while bytes < REAP_BYTES
            && let Some(transfer) = self.transfers.pop_front()
        {
            bytes += self.step(transfer);
        }
        let count = self.finished.len();
        out.append(&mut self.finished);
        count
    }

    fn wait(&mut self, timeout: Option<Duration>) {
        if self.transfers.is_empty() && self.finished.is_empty() {
            self.inner.wait(timeout);
        }
    }

    fn in_flight(&self) -> usize {
        self.inner.in_flight() + self.transfers.len() + self.finished.len()
    }

    fn map(&self, file: FileId, bytes: usize) -> Box<dyn Mapping> {
        assert!(
            self.files[&file].cipher.is_none(),
            "only a plain file is mapped"
        );
        self.inner.map(file, bytes)
    }

    fn halted(&self) -> bool {
        self.inner.halted()
    }
}

#[cfg(test)]
mod tests;
