//! Shared by the tests of all index methods: frequent page misses, and snapshots without a disk.

use std::rc::Rc;

use nodedb_types::row::RowView;
use nodedb_types::{Result, SqlState, Surrogate};

use super::pages::{Page, Pages};
use super::step::{Step, Stop};
use super::{IndexMethod, IndexSnapshot, LoadedPart, SnapshotPart};
use crate::pace::{Budget, OVERDRAFT_MAX};
use crate::store::buffer_pool::{BufferPool, PageKind};
use crate::store::page_table::{PageTable, Pageable};

/// Pages that a step may need at once.
const READABLE: usize = 6;

/// Creates a page store for index tests. Only the last few pages read stay in memory; reading any other page is a page
/// miss.
pub fn pages() -> Pages {
    Pages::new(&BufferPool::forgetful(READABLE))
}

/// Creates a page store for index tests that keeps all its pages in memory.
pub fn resident_pages() -> Pages {
    Pages::new(&BufferPool::alone(usize::MAX, false))
}

/// Calls the resumable index operation `step` until it finishes. Each simulated turn gives it a work budget of `units`.
pub fn complete<T>(units: u32, mut step: impl FnMut(&Budget) -> Step<T>) -> Result<T> {
    loop {
        let budget = Budget::new(units);
        let stepped = step(&budget);
        assert!(budget.overdrawn() <= OVERDRAFT_MAX, "a piece is too long");
        match stepped {
            Ok(value) => return Ok(value),
            Err(Stop::Spent) => assert!(budget.is_spent(), "it stopped with units left"),
            Err(Stop::PageMiss(miss)) => drop(miss.fetch()),
            Err(Stop::Failed(failure)) => return Err(failure),
        }
    }
}

/// Test helpers that drive an index in the way that a table and its core do.
pub trait Driven: IndexMethod {
    fn write(
        &mut self,
        row: Surrogate,
        before: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) -> Result<()> {
        self.pin(row, before, after)?;
        while self.pages().check_pinned().is_err() {}
        self.apply(row, before, after)?;
        self.pages().unpin();
        Ok(())
    }

    /// Does one step of background work. Returns true if more may be left.
    fn maintenance(&mut self, budget: &Budget) -> Result<bool> {
        match self
            .work(budget)
            .and_then(|()| self.pages().collect(budget))
        {
            Ok(()) => return Ok(false),
            Err(Stop::Spent) => {}
            Err(Stop::PageMiss(miss)) => drop(miss.fetch()),
            Err(Stop::Failed(failure)) => return Err(failure),
        }
        Ok(true)
    }

    fn snapshot(&mut self) -> (IndexSnapshot, PageTable<Page>) {
        (self.save().unwrap().unwrap(), self.pages().save())
    }
}

impl<E: IndexMethod> Driven for E {}

/// An index snapshot in its on-disk form, for tests: the header, and the parts and pages with their ids.
#[derive(Clone, Debug, PartialEq)]
pub struct SavedIndex {
    pub header: Vec<u8>,
    pub parts: Vec<(u64, Rc<Vec<u8>>)>,
    pub pages: Vec<(u32, Rc<Vec<u8>>)>,
}

pub fn write_part(part: &SnapshotPart, units: u32) -> Vec<u8> {
    let (mut cursor, mut out) = (0, Vec::new());
    complete(units, |budget| {
        part.write(&mut cursor, &mut out, usize::MAX, budget)
    })
    .unwrap();
    out
}

/// Serializes an index snapshot as a checkpoint would, with a work budget of `units` per turn. If an earlier snapshot
/// `before` is given, asserts that snapshot parts with the same id have the same bytes in both.
pub fn write(
    (saved, pages): &(IndexSnapshot, PageTable<Page>),
    before: Option<&SavedIndex>,
    units: u32,
) -> SavedIndex {
    let mut parts = Vec::new();
    for part in &saved.parts {
        let bytes = Rc::new(write_part(part, units));
        let known = before.and_then(|b| b.parts.iter().find(|(id, _)| *id == part.id));
        assert!(
            known.is_none_or(|known| known.1 == bytes),
            "an id stands for its bytes"
        );
        assert!(parts.iter().all(|(id, _)| *id != part.id), "ids differ");
        parts.push((part.id, bytes));
    }
    let page = |id| {
        let mut bytes = Vec::new();
        pages.peek(id).unwrap().encode(&mut bytes);
        assert!((1..=crate::store::extent::EXTENT_BYTES_MAX).contains(&bytes.len()));
        (id, Rc::new(bytes))
    };
    SavedIndex {
        header: saved.header.clone(),
        parts,
        pages: pages.numbers().map(page).collect(),
    }
}

/// Counts the pages of `snapshot` that the earlier snapshot `before` does not have.
pub fn new_pages(snapshot: &SavedIndex, before: &SavedIndex) -> usize {
    snapshot
        .pages
        .iter()
        .filter(|page| !before.pages.contains(page))
        .count()
}

pub fn load<E: IndexMethod>(mut method: E, snapshot: &SavedIndex, units: u32) -> Result<E> {
    let mut page_table = PageTable::new(method.pages().buffer_pool(), PageKind::Indexes);
    for (id, bytes) in &snapshot.pages {
        page_table.put(*id, Page::of_bytes(bytes).unwrap(), 0);
    }
    method
        .pages()
        .load(page_table, snapshot.parts.iter().map(|(id, _)| *id));
    method.load(&snapshot.header, snapshot.parts.len())?;
    for (number, (id, bytes)) in snapshot.parts.iter().enumerate() {
        let mut part = LoadedPart::new(number, *id, bytes);
        complete(units, |budget| method.load_part(&mut part, budget))?;
    }
    method.pages().release_unreferenced();
    Ok(method)
}

/// Corrupts a snapshot in many ways, and asserts that each load either succeeds or fails with XX001. A truncated header
/// must fail.
pub fn refuses_damage<E: IndexMethod>(open: impl Fn() -> E, snapshot: &SavedIndex) {
    let is_read = |damage: &dyn Fn(&mut SavedIndex)| {
        let mut snapshot = snapshot.clone();
        damage(&mut snapshot);
        let loaded = load(open(), &snapshot, 10_000);
        loaded
            .map_err(|failure| assert_eq!(failure.code(), SqlState::DataCorrupted))
            .is_ok()
    };
    assert!(is_read(&|_| {}));
    for at in 0..snapshot.header.len() {
        assert!(
            !is_read(&|snapshot| snapshot.header.truncate(at)),
            "a header of {at} bytes"
        );
        is_read(&|snapshot| snapshot.header[at] ^= 1 << (at % 8));
    }
    for (part, (_, bytes)) in snapshot.parts.iter().enumerate() {
        for at in (0..bytes.len()).step_by((bytes.len() / 40).max(1)) {
            is_read(&|snapshot| Rc::make_mut(&mut snapshot.parts[part].1).truncate(at));
            is_read(&|snapshot| Rc::make_mut(&mut snapshot.parts[part].1)[at] ^= 1 << (at % 8));
        }
    }
}
