//! Sequential writing and reading of the files in a data directory, with checksums.

use std::path::Path;
use std::rc::Rc;

use nodedb_types::Result;

use super::contents::Sum;
use crate::io::encrypted::SECTOR_BYTES;
use crate::io::{AlignedBuf, FileId, IoError, IoErrorKind, IoHandle, OpenMode};

/// The number of bytes that one read or write of a backup file transfers.
pub const WINDOW_BYTES: usize = 1 << 20;

/// Most bytes that are written and not synced. A sync of another file on the same disk waits for
/// them too.
pub const UNSYNCED_BYTES_MAX: u64 = 16 << 20;

/// A new file, which is written sequentially with a running checksum.
pub struct NewFile {
    io: Rc<IoHandle>,
    file: FileId,
    buf: AlignedBuf,
    written: u64,
    synced: u64,
    crc: u32,
}

impl NewFile {
    pub async fn create(io: &Rc<IoHandle>, path: &Path) -> Result<NewFile> {
        let file = io.open(path, OpenMode::CREATE_NEW).await?;
        let mut buf = io.buffer(WINDOW_BYTES);
        buf.set_len(0);
        Ok(NewFile {
            io: io.clone(),
            file,
            buf,
            written: 0,
            synced: 0,
            crc: 0,
        })
    }

    pub async fn put(&mut self, mut bytes: &[u8]) -> Result<()> {
        self.crc = crc32c::crc32c_append(self.crc, bytes);
        while !bytes.is_empty() {
            let used = self.buf.len();
            assert!(used < WINDOW_BYTES, "a full buffer was written");
            let (now, later) = bytes.split_at(bytes.len().min(WINDOW_BYTES - used));
            self.buf.set_len(used + now.len());
            self.buf[used..].copy_from_slice(now);
            bytes = later;
            if self.buf.len() == WINDOW_BYTES {
                self.flush().await?;
            }
        }
        Ok(())
    }

    /// Adds zeros, so that the file has whole sectors after `trailer_bytes` more. Encryption needs that.
    pub async fn pad(&mut self, trailer_bytes: usize) -> Result<()> {
        // Only whole windows have been written.
        let end = self.buf.len() + trailer_bytes;
        let zeros = end.next_multiple_of(SECTOR_BYTES) - end;
        self.put(&[0; SECTOR_BYTES][..zeros]).await
    }

    async fn flush(&mut self) -> Result<()> {
        let buf = std::mem::take(&mut self.buf);
        let bytes = buf.len() as u64;
        let (result, buf) = self.io.write(self.file, self.written, buf).await;
        self.buf = buf;
        self.buf.set_len(0);
        self.written += bytes;
        result?;
        if self.written - self.synced >= UNSYNCED_BYTES_MAX {
            self.io.sync(self.file).await?;
            self.synced = self.written;
        }
        Ok(())
    }

    /// The checksum of all bytes added to the file so far.
    pub fn crc(&self) -> u32 {
        self.crc
    }

    /// Closes the file. If `written`, the result of the preceding writes, is `Ok`, flushes and syncs the file first.
    pub async fn finish_after(mut self, written: Result<()>) -> Result<()> {
        let finished = async {
            written?;
            self.flush().await?;
            Ok(self.io.sync(self.file).await?)
        };
        let finished: Result<()> = finished.await;
        self.io.close(self.file).await?;
        finished
    }

    /// Syncs and closes the file, and returns its length and checksum. The caller must still sync the directory, or the
    /// file may be missing after a crash.
    pub async fn finish(mut self) -> Result<Sum> {
        self.flush().await?;
        assert_eq!(self.buf.len(), 0, "the checksum covers only written bytes");
        self.io.sync(self.file).await?;
        self.io.close(self.file).await?;
        Ok(Sum {
            bytes: self.written,
            crc: self.crc,
        })
    }
}

/// Reads a file from its beginning to its end.
pub struct Reader {
    io: Rc<IoHandle>,
    file: FileId,
    buf: AlignedBuf,
    at: u64,
    /// The last reading stopped at the end.
    is_over: bool,
}

impl Reader {
    /// Opens a file for sequential reading. Returns `None` if it does not exist.
    pub async fn open(io: &Rc<IoHandle>, path: &Path) -> Result<Option<Reader>> {
        let file = match io.open(path, OpenMode::READ.direct()).await {
            Ok(file) => file,
            Err(IoError {
                kind: IoErrorKind::NotFound,
                ..
            }) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        Ok(Some(Reader {
            io: io.clone(),
            file,
            buf: io.buffer(WINDOW_BYTES),
            at: 0,
            is_over: false,
        }))
    }

    /// Returns the current size of the file, in bytes.
    pub async fn size(&self) -> Result<u64> {
        Ok(self.io.size(self.file).await?)
    }

    /// Reads the next chunk of the file, which is empty at the end. Every chunk except the last has [`WINDOW_BYTES`] bytes.
    pub async fn next(&mut self) -> Result<&mut [u8]> {
        if self.is_over {
            return Ok(&mut []);
        }
        assert!(
            self.at.is_multiple_of(WINDOW_BYTES as u64),
            "direct reads are aligned"
        );
        let mut buf = std::mem::take(&mut self.buf);
        buf.set_len(WINDOW_BYTES);
        let (read, buf) = self.io.read(self.file, self.at, buf).await;
        self.buf = buf;
        let read = read?;
        self.at += read as u64;
        self.is_over = read < WINDOW_BYTES;
        self.buf.set_len(read);
        Ok(&mut self.buf)
    }

    pub async fn close(self) -> Result<()> {
        self.io.recycle(self.buf);
        Ok(self.io.close(self.file).await?)
    }
}

/// Reads a whole file. Returns `None` if it does not exist.
pub async fn read(io: &Rc<IoHandle>, path: &Path) -> Result<Option<Vec<u8>>> {
    let Some(mut reader) = Reader::open(io, path).await? else {
        return Ok(None);
    };
    let mut bytes = Vec::new();
    loop {
        let more = reader.next().await?;
        if more.is_empty() {
            reader.close().await?;
            return Ok(Some(bytes));
        }
        bytes.extend_from_slice(more);
    }
}

pub async fn exists(io: &IoHandle, path: &Path) -> Result<bool> {
    match io.open(path, OpenMode::READ).await {
        Ok(file) => {
            io.close(file).await?;
            Ok(true)
        }
        Err(IoError {
            kind: IoErrorKind::NotFound,
            ..
        }) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
