//! Awaitable I/O for the futures of a core.
//!
//! Every operation is submitted when its method is called, so several may be in flight before the
//! first is awaited. The core calls [`IoHandle::poll`] once a turn and [`IoHandle::wait`] when it
//! has nothing else to do. Dropping an operation's future forgets its result: a buffer goes back to
//! the pool and a file that was just opened is closed.

use std::cell::RefCell;
use std::future::Future;
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::buf::BufPool;
use super::{
    AlignedBuf, Completion, FileId, Io, IoError, IoErrorKind, IoOp, IoValue, Mapping, OpenMode,
    Token,
};

/// The handle through which the tasks of one core do file I/O.
pub struct IoHandle {
    inner: RefCell<Inner>,
    pool: RefCell<BufPool>,
}

struct Inner {
    io: Box<dyn Io>,
    slots: Vec<Slot>,
    free: Vec<u32>,
    reaped: Vec<Completion>,
}

enum Slot {
    Free,
    Waiting(Option<Waker>),
    Done(Completion),
    /// Its future is gone; the completion is still to come.
    Forgotten,
}

impl IoHandle {
    pub fn new(io: Box<dyn Io>) -> Rc<IoHandle> {
        let inner = Inner {
            io,
            slots: Vec::new(),
            free: Vec::new(),
            reaped: Vec::new(),
        };
        Rc::new(IoHandle {
            inner: RefCell::new(inner),
            pool: RefCell::default(),
        })
    }

    /// Collects the finished I/O operations, wakes their tasks, and returns the number of operations. It never blocks.
    pub fn poll(&self) -> usize {
        let mut reaped = std::mem::take(&mut self.inner.borrow_mut().reaped);
        self.inner.borrow_mut().io.reap(&mut reaped);
        let count = reaped.len();
        for completion in reaped.drain(..) {
            self.complete(completion);
        }
        self.inner.borrow_mut().reaped = reaped;
        count
    }

    /// Blocks the core's thread until an I/O operation finishes, another thread wakes the core, or `timeout` passes. It may
    /// return early.
    pub fn wait(&self, timeout: Option<Duration>) {
        self.inner.borrow_mut().io.wait(timeout);
    }

    /// The number of operations that have not completed yet.
    pub fn in_flight(&self) -> usize {
        self.inner.borrow().io.in_flight()
    }

    /// Whether the simulated machine has lost power. See [`Io::halted`].
    pub fn halted(&self) -> bool {
        self.inner.borrow().io.halted()
    }

    /// Returns an aligned buffer of `len` bytes from the pool. Its content is arbitrary.
    pub fn buffer(&self, len: usize) -> AlignedBuf {
        self.pool.borrow_mut().take(len)
    }

    /// Fills the pool of I/O buffers with large buffers in advance, so that their page faults do not delay a request later.
    pub fn warm(&self) {
        self.pool.borrow_mut().warm();
    }

    /// Gives a buffer back for reuse.
    pub fn recycle(&self, buf: AlignedBuf) {
        self.pool.borrow_mut().give(buf);
    }

    /// Starts an I/O operation of any kind. The returned future yields its [`Completion`].
    pub fn submit(&self, op: IoOp) -> PendingIo<'_> {
        let mut inner = self.inner.borrow_mut();
        let slot = match inner.free.pop() {
            Some(slot) => slot,
            None => {
                inner.slots.push(Slot::Free);
                (inner.slots.len() - 1) as u32
            }
        };
        inner.slots[slot as usize] = Slot::Waiting(None);
        inner.io.submit(Token(u64::from(slot)), op);
        PendingIo {
            handle: self,
            slot: Some(slot),
        }
    }

    pub async fn open(&self, path: impl Into<PathBuf>, mode: OpenMode) -> Result<FileId, IoError> {
        match self
            .submit(IoOp::Open {
                path: path.into(),
                mode,
            })
            .await
            .result?
        {
            IoValue::File(file) => Ok(file),
            other => unreachable!("open yielded {other:?}"),
        }
    }

    /// Reads from `offset` into `buf` and returns the number of bytes read. It is less than the buffer's length only at the
    /// end of the file.
    pub async fn read(
        &self,
        file: FileId,
        offset: u64,
        buf: AlignedBuf,
    ) -> (Result<usize, IoError>, AlignedBuf) {
        let (result, buf) = with_buf(self.submit(IoOp::Read { file, offset, buf }).await);
        (result.map(|value| bytes(value) as usize), buf)
    }

    /// Reads ranges of a file concurrently. Each is an offset and a length in bytes. Returns a buffer for each, which is
    /// shorter only at the end of the file.
    pub async fn read_ranges(
        &self,
        file: FileId,
        ranges: &[(u64, usize)],
    ) -> Result<Vec<AlignedBuf>, IoError> {
        let start = |&(offset, len): &(u64, usize)| {
            let buf = self.buffer(len);
            self.submit(IoOp::Read { file, offset, buf })
        };
        let reads: Vec<_> = ranges.iter().map(start).collect();
        let mut buffers = Vec::with_capacity(reads.len());
        for read in reads {
            let (result, mut buf) = with_buf(read.await);
            buffers.push(result.map(|value| {
                buf.set_len(bytes(value) as usize);
                buf
            }));
        }
        buffers.into_iter().collect()
    }

    /// Reads a whole file. Returns `None` if it does not exist.
    pub async fn read_file(&self, path: PathBuf) -> Result<Option<Vec<u8>>, IoError> {
        const WINDOW_BYTES: usize = 64 << 10;
        let file = match self.open(path, OpenMode::READ).await {
            Err(error) if error.kind == IoErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let mut content = Vec::new();
        let ended = loop {
            let buf = self.buffer(WINDOW_BYTES);
            let (read, buf) = self.read(file, content.len() as u64, buf).await;
            content.extend_from_slice(&buf[..read.unwrap_or(0)]);
            self.recycle(buf);
            if read != Ok(WINDOW_BYTES) {
                break read;
            }
        };
        self.close(file).await?;
        ended.map(|_| Some(content))
    }

    /// Maps the beginning of an open file. See [`Io::map`].
    pub fn map(&self, file: FileId, bytes: usize) -> Box<dyn Mapping> {
        self.inner.borrow().io.map(file, bytes)
    }

    /// Writes all of `buf` to the file at `offset`, without a sync. The buffer is handed back even if the write fails.
    pub async fn write(
        &self,
        file: FileId,
        offset: u64,
        buf: AlignedBuf,
    ) -> (Result<(), IoError>, AlignedBuf) {
        let op = IoOp::Write {
            file,
            offset,
            buf,
            sync: false,
        };
        let (result, buf) = with_buf(self.submit(op).await);
        (result.map(drop), buf)
    }

    /// Writes the whole of `buf` at `offset` and makes the file's completed writes durable.
    pub async fn write_synced(
        &self,
        file: FileId,
        offset: u64,
        buf: AlignedBuf,
    ) -> (Result<(), IoError>, AlignedBuf) {
        let op = IoOp::Write {
            file,
            offset,
            buf,
            sync: true,
        };
        let (result, buf) = with_buf(self.submit(op).await);
        (result.map(drop), buf)
    }

    pub async fn sync(&self, file: FileId) -> Result<(), IoError> {
        self.submit(IoOp::Sync { file }).await.result.map(drop)
    }

    pub async fn sync_dir(&self, path: impl Into<PathBuf>) -> Result<(), IoError> {
        self.submit(IoOp::SyncDir { path: path.into() })
            .await
            .result
            .map(drop)
    }

    pub async fn allocate(&self, file: FileId, len: u64) -> Result<(), IoError> {
        self.submit(IoOp::Allocate { file, len })
            .await
            .result
            .map(drop)
    }

    /// Returns the disk space of a byte range to the file system (punches a hole). The range then reads as zeros.
    pub async fn release(&self, file: FileId, offset: u64, len: u64) -> Result<(), IoError> {
        self.submit(IoOp::Release { file, offset, len })
            .await
            .result
            .map(drop)
    }

    pub async fn rename(
        &self,
        from: impl Into<PathBuf>,
        to: impl Into<PathBuf>,
    ) -> Result<(), IoError> {
        let op = IoOp::Rename {
            from: from.into(),
            to: to.into(),
        };
        self.submit(op).await.result.map(drop)
    }

    pub async fn unlink(&self, path: impl Into<PathBuf>) -> Result<(), IoError> {
        self.submit(IoOp::Unlink { path: path.into() })
            .await
            .result
            .map(drop)
    }

    /// Removes a file, unless it is already gone.
    pub async fn remove(&self, path: PathBuf) -> Result<(), IoError> {
        match self.unlink(path).await {
            Err(error) if error.kind == IoErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    pub async fn create_dir(&self, path: impl Into<PathBuf>) -> Result<(), IoError> {
        self.submit(IoOp::CreateDir { path: path.into() })
            .await
            .result
            .map(drop)
    }

    /// Lists the names in a directory, in ascending order. Use it only at start-up (see [`IoOp::ListDir`]).
    pub async fn list_dir(&self, path: impl Into<PathBuf>) -> Result<Vec<String>, IoError> {
        match self
            .submit(IoOp::ListDir { path: path.into() })
            .await
            .result?
        {
            IoValue::Names(names) => Ok(names),
            other => unreachable!("list yielded {other:?}"),
        }
    }

    /// The file's length in bytes.
    pub async fn size(&self, file: FileId) -> Result<u64, IoError> {
        self.submit(IoOp::Size { file }).await.result.map(bytes)
    }

    /// Free bytes of the file system that holds a directory (see [`IoOp::FreeSpace`]).
    pub async fn free_space(&self, path: impl Into<PathBuf>) -> Result<u64, IoError> {
        let op = IoOp::FreeSpace { path: path.into() };
        self.submit(op).await.result.map(bytes)
    }

    pub async fn close(&self, file: FileId) -> Result<(), IoError> {
        self.submit(IoOp::Close { file }).await.result.map(drop)
    }

    fn complete(&self, completion: Completion) {
        let slot = completion.token.0 as usize;
        let mut inner = self.inner.borrow_mut();
        match std::mem::replace(&mut inner.slots[slot], Slot::Free) {
            Slot::Waiting(waker) => {
                inner.slots[slot] = Slot::Done(completion);
                drop(inner);
                if let Some(waker) = waker {
                    waker.wake();
                }
            }
            Slot::Forgotten => {
                inner.free.push(slot as u32);
                drop(inner);
                self.discard(completion);
            }
            Slot::Free | Slot::Done(_) => panic!("a completion for a slot that awaits none"),
        }
    }

    /// Nobody wants this result any more.
    fn discard(&self, completion: Completion) {
        if let Some(buf) = completion.buf {
            self.recycle(buf);
        }
        if let Ok(IoValue::File(file)) = completion.result {
            drop(self.submit(IoOp::Close { file }));
        }
    }
}

fn with_buf(completion: Completion) -> (Result<IoValue, IoError>, AlignedBuf) {
    let buf = completion
        .buf
        .expect("reads and writes give their buffer back");
    (completion.result, buf)
}

fn bytes(value: IoValue) -> u64 {
    match value {
        IoValue::Bytes(bytes) => bytes,
        other => unreachable!("a count of bytes was expected, not {other:?}"),
    }
}

/// The future of an I/O operation that is in flight.
#[must_use = "dropping it forgets the operation's result"]
pub struct PendingIo<'a> {
    handle: &'a IoHandle,
    /// None once the completion has been taken.
    slot: Option<u32>,
}

impl Future for PendingIo<'_> {
    type Output = Completion;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Completion> {
        let slot = self.slot.expect("polled after it was ready");
        let mut inner = self.handle.inner.borrow_mut();
        let place = &mut inner.slots[slot as usize];
        match std::mem::replace(place, Slot::Free) {
            Slot::Done(completion) => {
                inner.free.push(slot);
                drop(inner);
                self.slot = None;
                Poll::Ready(completion)
            }
            Slot::Waiting(waker) => {
                let waker = match waker {
                    Some(waker) if waker.will_wake(context.waker()) => waker,
                    _ => context.waker().clone(),
                };
                *place = Slot::Waiting(Some(waker));
                Poll::Pending
            }
            Slot::Free | Slot::Forgotten => panic!("a future without its slot"),
        }
    }
}

impl Drop for PendingIo<'_> {
    fn drop(&mut self) {
        let Some(slot) = self.slot else { return };
        let mut inner = self.handle.inner.borrow_mut();
        match std::mem::replace(&mut inner.slots[slot as usize], Slot::Forgotten) {
            Slot::Waiting(_) => {}
            Slot::Done(completion) => {
                inner.slots[slot as usize] = Slot::Free;
                inner.free.push(slot);
                drop(inner);
                self.handle.discard(completion);
            }
            Slot::Free | Slot::Forgotten => panic!("a future without its slot"),
        }
    }
}
