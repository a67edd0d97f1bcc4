//! The insert buffers of an ordered index: new entries wait in their branch while their leaf is on disk.
//!
//! Without them, each insert in random order would read and write a leaf once the index has outgrown the buffer pool. The
//! idea is that of InnoDB's change buffer and of B-epsilon trees (Brodal and Fagerberg, 2003), with one level of buffers.
//!
//! 1. An entry is buffered only while its leaf is not in memory. It is known to be new, so the counts of rows stay exact.
//! 2. A reader adds the buffered entries to the copy of the leaf in memory. The page stays clean, and the buffer stays.
//! 3. A writer that has the leaf in memory empties the buffer. A full buffer makes the next writer read the leaf.
//!
//! Buffers are saved with their branches.

use std::rc::Rc;

use nodedb_types::Result;

use super::super::node::{FIRST, Key, Leaf, key_of, write_value};
use super::{Position, Values};
use crate::store::buffer_pool::Loan;

/// The most bytes in one buffer, which is 25 entries of a `bigint`.
const BUFFER_BYTES_MAX: usize = 384;
/// All buffers of a core take at most this part of the size of its buffer pool.
const POOL_PART: usize = 8;
/// The bytes of an entry beside its value, and the memory of an allocation beside its content.
const ENTRY_BYTES: usize = 6;
const ALLOCATION_BYTES: usize = 32;

/// Entries in the order of their arrival: the length of the value (2 bytes), the value, and the row id (4).
#[derive(Clone, Default)]
pub(super) struct InsertBuffer(Option<Rc<[u8]>>);

impl InsertBuffer {
    fn bytes(&self) -> &[u8] {
        self.0.as_deref().unwrap_or_default()
    }

    pub(super) fn memory(&self) -> usize {
        self.0
            .as_ref()
            .map_or(0, |bytes| bytes.len() + ALLOCATION_BYTES)
    }

    /// Adds an entry, and adds its memory to `total`.
    pub(super) fn push(&mut self, value: &[u8], row: u32, total: &mut Loan) {
        let others = total.bytes() - self.memory();
        let mut bytes = Vec::with_capacity(BUFFER_BYTES_MAX);
        bytes.extend_from_slice(self.bytes());
        write_value(value, &mut bytes);
        bytes.extend(row.to_le_bytes());
        self.0 = Some(bytes.into());
        total.set(others + self.memory());
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = (&[u8], u32)> {
        let mut bytes = self.bytes();
        std::iter::from_fn(move || {
            let (len, rest) = bytes.split_first_chunk()?;
            let (value, rest) = rest.split_at(usize::from(u16::from_le_bytes(*len)));
            let (row, rest) = rest.split_first_chunk()?;
            bytes = rest;
            Some((value, u32::from_le_bytes(*row)))
        })
    }

    fn add_to(&self, leaf: &mut Leaf) {
        for (value, row) in self.entries() {
            leaf.insert(key_of(value, row), row as u16);
        }
    }
}

impl Values {
    /// Like [`Values::pin`], but a leaf stays on disk if its buffer has room. The entry must be new, or pinned as well.
    pub(in super::super) fn pin_for_new(&self, value: &[u8], row: u32) {
        let Some(child) = self.locate(key_of(value, row)).map(|at| self.child(at)) else {
            return;
        };
        let pool = self.pages.buffer_pool();
        let has_room = child.buffer.bytes().len() + value.len() + ENTRY_BYTES <= BUFFER_BYTES_MAX
            && pool.buffered_bytes.get() < pool.limit() / POOL_PART;
        if !has_room || self.pages.is_in_memory(child.page) {
            self.pages.pin(child.page);
        }
    }

    /// Adds an entry to a leaf that is not in memory.
    pub(super) fn buffer(&mut self, at: Position, value: &[u8], row: u32) {
        let child = self.branches[at.branch].change().item_mut(at.leaf);
        child.buffer.push(value, row, &mut self.buffered);
        self.note(at, 1);
    }

    /// Returns a leaf as a reader must see it.
    pub(super) fn with_buffered(&self, at: Position, mut leaf: Rc<Leaf>) -> Rc<Leaf> {
        let child = self.child(at);
        if child.buffer.0.is_some() && !leaf.has_buffered {
            let copy = Rc::make_mut(&mut leaf);
            child.buffer.add_to(copy);
            copy.has_buffered = true;
            self.pages.replace_until_evicted(child.page, leaf.clone());
        }
        leaf
    }

    /// Moves the buffered entries into a leaf that is in memory. That may split it, so this returns the leaf of `key`.
    pub(super) fn merge_buffer(&mut self, at: Position, key: Key<'_>) -> Result<Position> {
        if self.child(at).buffer.0.is_none() {
            return Ok(at);
        }
        let child = self.branches[at.branch].change().item_mut(at.leaf);
        let buffer = std::mem::take(&mut child.buffer);
        self.buffered.set(self.buffered.bytes() - buffer.memory());
        self.pages.change(child.page, |leaf| buffer.add_to(leaf))?;
        self.split_if_full(at, FIRST)?;
        Ok(self.locate(key).unwrap_or(at))
    }
}
