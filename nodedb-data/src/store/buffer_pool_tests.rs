//! Pages in a file of the simulated disk that are evicted, being read, and freed.

use std::cell::RefCell;
use std::future::Future;
use std::path::Path;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use nodedb_types::{Result, ShardId, SqlState};

use super::buffer_pool::{BufferPool, Fetch, PageKind};
use super::file::{ExtentWriter, StoreFile};
use super::page_table::PageTable;
use super::page_table::tests::BYTES;
use crate::executor::LocalFuture;
use crate::io::sim::SimDisk;
use crate::io::{IoHandle, drive};
use crate::pace::Budget;

type Tasks = Rc<RefCell<Vec<LocalFuture>>>;

struct PendingFree {
    disk: SimDisk,
    io: Rc<IoHandle>,
    file: StoreFile,
    buffer_pool: Rc<BufferPool>,
    /// Readings that were begun.
    tasks: Tasks,
    page_table: PageTable<u32>,
}

/// Pages 0 to 3, stored and not in memory.
fn pending_free() -> PendingFree {
    let disk = SimDisk::new(1);
    let io = IoHandle::new(Box::new(disk.io()));
    let budget = Rc::new(Budget::new(u32::MAX));
    let tasks = Tasks::default();
    let begun = tasks.clone();
    let spawn = Box::new(move |task| begun.borrow_mut().push(task));
    let buffer_pool = BufferPool::new(0, false, budget.clone(), spawn);
    let mut page_table = PageTable::new(&buffer_pool, PageKind::Rows);
    (0..4u32).for_each(|n| page_table.put(n, n * 10, 0));
    let file: Option<Result<StoreFile>> = drive::run(&io, async {
        let file = StoreFile::create(&io, Path::new("/"), ShardId(0)).await?;
        let mut writer = ExtentWriter::new(&file, &budget);
        writer.put_pages(&page_table).await?;
        writer.flush().await?;
        drop(writer);
        Ok(file)
    });
    buffer_pool.drop_clean();
    assert_eq!((buffer_pool.bytes(), buffer_pool.stats().evicted), (0, 4));
    PendingFree {
        file: file.unwrap().unwrap(),
        disk,
        io,
        buffer_pool,
        tasks,
        page_table,
    }
}

impl PendingFree {
    fn fetch(&self, number: u32) -> Fetch {
        self.page_table.read(number).unwrap_err().fetch()
    }

    /// Runs what was begun to its end.
    fn finish(&self) {
        for task in self.tasks.take() {
            drive::run(&self.io, task).unwrap();
        }
    }
}

fn poll(fetch: Fetch) -> Poll<Result<()>> {
    pin!(fetch).poll(&mut Context::from_waker(Waker::noop()))
}

#[test]
fn misses_of_one_page_share_one_read() {
    let mut all = pending_free();
    let (first, second) = (all.fetch(2), all.fetch(2));
    assert_eq!(all.tasks.borrow().len(), 1);
    assert!(poll(first.clone()).is_pending());
    all.finish();
    assert_eq!(
        (poll(first), poll(second)),
        (Poll::Ready(Ok(())), Poll::Ready(Ok(())))
    );
    assert_eq!(*all.page_table.read(2).unwrap(), 20);
    assert_eq!(
        (all.buffer_pool.bytes(), all.buffer_pool.stats().read),
        (BYTES, 1)
    );
    // Read and changed, it stays until it is stored again.
    *all.page_table.change(2) = 21;
    all.buffer_pool.drop_clean();
    assert_eq!(*all.page_table.read(2).unwrap(), 21);
}

#[test]
fn what_is_freed_on_its_way_does_not_come_back_and_keeps_its_place_until_then() {
    let mut all = pending_free();
    let fetch = all.fetch(1);
    all.page_table.remove(1);
    let on_pending_free = |all: &PendingFree| all.file.take_pending_free().len();
    assert_eq!(on_pending_free(&all), 1, "the table of the group");
    all.finish();
    assert_eq!(poll(fetch), Poll::Ready(Ok(())));
    assert!(!all.page_table.contains(1));
    assert_eq!((on_pending_free(&all), all.buffer_pool.bytes()), (1, 0));
    // Another page in its place is not touched by a reading of the old one.
    let fetch = all.fetch(0);
    all.page_table.remove(0);
    all.page_table.put(0, 7, 0);
    all.finish();
    drop(fetch);
    assert_eq!(*all.page_table.read(0).unwrap(), 7);
    assert_eq!(all.buffer_pool.bytes(), BYTES);
}

#[test]
fn a_snapshot_state_of_what_is_away_needs_only_its_place() {
    let mut all = pending_free();
    let fetch = all.fetch(3);
    all.finish();
    drop(fetch);
    *all.page_table.change(3) = 31;
    let snapshot = all.page_table.clone();
    *all.page_table.change(3) = 32;
    let budget = Budget::new(u32::MAX);
    let mut writer = ExtentWriter::new(&all.file, &budget);
    let written: Option<Result<u64>> = drive::run(&all.io, async {
        writer.put_pages(&snapshot).await?;
        writer.flush().await?;
        Ok(writer.written())
    });
    assert_eq!(written.unwrap(), Ok(4 + 4 * 16), "one page and the table");
    assert_eq!(snapshot.extent(3).map(|p| p.bytes), Some(4));
    assert_eq!(all.page_table.extent(3), None, "it changed since");
    assert_eq!(all.page_table.extent(0), snapshot.extent(0));
    drop(snapshot);
    assert_eq!(
        (all.buffer_pool.bytes(), all.buffer_pool.dirty()),
        (BYTES, BYTES)
    );
}

#[test]
fn a_reading_that_fails_tells_those_who_wait_and_the_next_one_tries_again() {
    let all = pending_free();
    let fetch = all.fetch(1);
    all.disk.fail_read(1);
    all.finish();
    let Poll::Ready(Err(failure)) = poll(fetch) else {
        panic!("the disk does not give it")
    };
    assert_eq!(failure.code(), SqlState::IoError);
    let at = u64::from(all.page_table.extent(1).unwrap().block) * 8192;
    let path = all.disk.files()[0].0.clone();
    for expected in [Some(SqlState::DataCorrupted), None] {
        assert!(all.disk.flip_bit(&path, at, 0));
        if expected.is_none() {
            assert!(all.page_table.read(1).is_err());
        }
        let fetch = all.fetch(1);
        all.finish();
        let code = match poll(fetch) {
            Poll::Ready(result) => result.err().map(|f| f.code()),
            Poll::Pending => panic!("the reading has ended"),
        };
        assert_eq!(code, expected);
    }
    assert_eq!(*all.page_table.read(1).unwrap(), 10);
}
