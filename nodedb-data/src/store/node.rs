//! One page of the key index: a sorted run of cells in up to 8 KiB.
//!
//! | offset | bytes | content |
//! |---|---|---|
//! | 0 | 4 | the page's checksum, see [`super::key_page`] |
//! | 4 | 1 | level: 0 a leaf, above it the height |
//! | 5 | 1 | zero |
//! | 6 | 2 | number of cells |
//! | 8 | 2 | lowest offset that a cell uses |
//! | 10 | 2 | bytes of cells that were removed |
//! | 12 | 4 | inner page: the child left of the first cell |
//! | 16 | 2 each | offsets of the cells, in the order of their keys |
//!
//! A cell is the key's length (2 bytes), a value (4 bytes: surrogate in a leaf, child page in an
//! inner page, whose keys are those at or above the cell's key) and the key.

use std::ops::Range;

use nodedb_types::simd::cache::prefetch;

use super::key_page::{PAGE_BYTES, PAGE_BYTES_MIN, Page};

const SLOTS_AT: usize = 16;
const CELL_HEADER: usize = 6;

/// The maximum length of a key, in bytes. Three keys of this length fit into a page, so [`split_point`] always finds a split.
pub const KEY_MAX: usize = nodedb_types::limits::KEY_BYTES_MAX;

const _: () = assert!((KEY_MAX + CELL_HEADER + 2) * 3 <= PAGE_BYTES - SLOTS_AT);

#[inline]
fn get_u16(page: &Page, at: usize) -> usize {
    usize::from(u16::from_le_bytes([page[at], page[at + 1]]))
}

fn set_u16(page: &mut Page, at: usize, value: usize) {
    let value = u16::try_from(value).expect("offsets within a page fit 16 bits");
    page[at..at + 2].copy_from_slice(&value.to_le_bytes());
}

fn get_u32(page: &Page, at: usize) -> u32 {
    u32::from_le_bytes(page[at..at + 4].try_into().expect("four bytes"))
}

/// Creates an empty leaf page of the minimum size.
pub fn empty() -> Box<Page> {
    let mut page: Box<Page> = vec![0; PAGE_BYTES_MIN].into();
    init(&mut page, 0, 0);
    page
}

/// Copies a page's cells into a new page of twice the size. Returns `None` if the page already has the maximum size.
pub fn enlarged(page: &Page) -> Option<Box<Page>> {
    if page.len() >= PAGE_BYTES {
        return None;
    }
    let mut larger: Box<Page> = vec![0; page.len() * 2].into();
    init(&mut larger, level(page), first_child(page));
    copy_cells(page, &mut larger);
    Some(larger)
}

/// Initializes `page` as a B+tree node without keys. `level` is 0 for a leaf. For an inner node, `first_child` is the
/// page id of its leftmost child.
pub fn init(page: &mut Page, level: u8, first_child: u32) {
    page.fill(0);
    page[4] = level;
    set_u16(page, 8, page.len());
    page[12..16].copy_from_slice(&first_child.to_le_bytes());
}

pub fn level(page: &Page) -> u8 {
    page[4]
}

pub fn count(page: &Page) -> usize {
    get_u16(page, 6)
}

pub fn first_child(page: &Page) -> u32 {
    get_u32(page, 12)
}

pub fn set_first_child(page: &mut Page, child: u32) {
    page[12..16].copy_from_slice(&child.to_le_bytes());
}

#[inline]
fn cell(page: &Page, slot: usize) -> usize {
    get_u16(page, SLOTS_AT + slot * 2)
}

#[inline]
pub fn key(page: &Page, slot: usize) -> &[u8] {
    let at = cell(page, slot);
    &page[at + CELL_HEADER..at + CELL_HEADER + get_u16(page, at)]
}

pub fn value(page: &Page, slot: usize) -> u32 {
    get_u32(page, cell(page, slot) + 2)
}

pub fn set_value(page: &mut Page, slot: usize, value: u32) {
    let at = cell(page, slot) + 2;
    page[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

/// Compares two keys bytewise. Keys are short, so this is faster than calling `memcmp`.
#[inline]
pub fn compare(mut a: &[u8], mut b: &[u8]) -> std::cmp::Ordering {
    while let (Some((x, rest_a)), Some((y, rest_b))) =
        (a.split_first_chunk(), b.split_first_chunk())
    {
        if x != y {
            return u64::from_be_bytes(*x).cmp(&u64::from_be_bytes(*y));
        }
        (a, b) = (rest_a, rest_b);
    }
    a.iter().cmp(b)
}

/// Searches a page for a key. Returns `Ok` with its slot, or `Err` with the slot at which to insert it.
pub fn search(page: &Page, wanted: &[u8]) -> Result<usize, usize> {
    let (mut low, mut high) = (0, count(page));
    // New keys often ascend.
    if high > 0 && compare(key(page, high - 1), wanted).is_lt() {
        return Err(high);
    }
    while low < high {
        let middle = (low + high) / 2;
        // One of these is compared next. Cells lie all over the page.
        for next in [(low + middle) / 2, (middle + high) / 2] {
            prefetch(&page[cell(page, next)..][..1]);
        }
        match compare(key(page, middle), wanted) {
            std::cmp::Ordering::Less => low = middle + 1,
            std::cmp::Ordering::Greater => high = middle,
            std::cmp::Ordering::Equal => return Ok(middle),
        }
    }
    Err(low)
}

/// Returns the index of the child to follow when searching an inner B+tree page for the key `wanted`. Index 0 is the
/// leftmost child. Index `n` is the child that is stored with the key in slot `n - 1`.
pub fn child_slot(page: &Page, wanted: &[u8]) -> usize {
    match search(page, wanted) {
        Ok(slot) => slot + 1,
        Err(slot) => slot,
    }
}

pub fn child(page: &Page, child_slot: usize) -> u32 {
    match child_slot {
        0 => first_child(page),
        n => value(page, n - 1),
    }
}

/// Inserts a cell with a key and its value into a B+tree page, at position `slot`. Returns false if the page is full.
pub fn insert(page: &mut Page, slot: usize, new_key: &[u8], new_value: u32) -> bool {
    let need = CELL_HEADER + new_key.len();
    let cells = count(page);
    debug_assert!(
        slot == 0 || key(page, slot - 1) < new_key,
        "a new key is above its left neighbour"
    );
    debug_assert!(
        slot == cells || new_key < key(page, slot),
        "a new key is below its right neighbour"
    );
    let slots_end = SLOTS_AT + (cells + 1) * 2;
    if slots_end + need > get_u16(page, 8) {
        if slots_end + need > get_u16(page, 8) + get_u16(page, 10) {
            return false;
        }
        compact(page);
    }
    let at = get_u16(page, 8) - need;
    set_u16(page, at, new_key.len());
    page[at + 2..at + 6].copy_from_slice(&new_value.to_le_bytes());
    page[at + CELL_HEADER..at + need].copy_from_slice(new_key);
    set_u16(page, 8, at);
    let from = SLOTS_AT + slot * 2;
    if slot < cells {
        page.copy_within(from..SLOTS_AT + cells * 2, from + 2);
    }
    set_u16(page, from, at);
    set_u16(page, 6, cells + 1);
    true
}

pub fn remove(page: &mut Page, slot: usize) {
    remove_all(page, slot..slot + 1);
}

pub fn remove_all(page: &mut Page, slots: Range<usize>) {
    let cells = count(page);
    debug_assert!(slots.end <= cells, "removed cells exist");
    let mut dead = get_u16(page, 10);
    for slot in slots.clone() {
        let at = cell(page, slot);
        let bytes = CELL_HEADER + get_u16(page, at);
        // A split during `VACUUM FULL` must leave no copy of an erased key in a page that is already rewritten.
        page[at..at + bytes].fill(0);
        dead += bytes;
    }
    let behind = SLOTS_AT + slots.end * 2..SLOTS_AT + cells * 2;
    page.copy_within(behind, SLOTS_AT + slots.start * 2);
    set_u16(page, 6, cells - slots.len());
    set_u16(page, 10, dead);
}

/// Whether removed cells have left gaps in the page.
pub fn has_gaps(page: &Page) -> bool {
    get_u16(page, 10) > 0
}

/// Whether the cells of two pages fit into one page of the maximum size.
pub fn fit_together(a: &Page, b: &Page) -> bool {
    let used = |page: &Page| page.len() - get_u16(page, 8) - get_u16(page, 10) + 2 * count(page);
    SLOTS_AT + used(a) + used(b) <= PAGE_BYTES
}

/// Closes the gaps that removed cells left.
pub fn compact(page: &mut Page) {
    let old: Box<Page> = (&*page).into();
    init(page, level(&old), first_child(&old));
    copy_cells(&old, page);
}

/// Copies the cells of a page into an empty one that has room for them.
fn copy_cells(from: &Page, to: &mut Page) {
    for slot in 0..count(from) {
        let fits = insert(to, slot, key(from, slot), value(from, slot));
        assert!(fits, "what fitted with gaps fits without");
    }
}

/// Splits a B+tree page: moves the entries at index `from` and above into the empty page `right`.
pub fn split_off(page: &mut Page, from: usize, right: &mut Page) {
    assert_eq!(count(right), 0, "a split fills an empty page");
    let cells = count(page);
    for slot in from..cells {
        let moved = insert(right, slot - from, key(page, slot), value(page, slot));
        assert!(moved, "half a page fits a page");
    }
    remove_all(page, from..cells);
}

/// Returns how many cells stay in a full B+tree page when it is split to make room for a key of `key_bytes` bytes at the slot
/// `inserting_at`. The new cell is counted: it goes to the left page if `inserting_at` is less than the result. Both pages
/// get at least one cell, and about the same number of bytes.
///
/// If the new key goes at the end, the left page keeps nearly all cells instead. Inserting keys in ascending order therefore
/// produces full pages.
pub fn split_point(page: &Page, inserting_at: usize, key_bytes: usize) -> usize {
    let cells = count(page);
    assert!(cells >= 2, "a full page has several cells");
    if inserting_at == cells {
        return cells - 1;
    }
    let bytes = |slot: usize| {
        let length = match slot.cmp(&inserting_at) {
            std::cmp::Ordering::Less => key(page, slot).len(),
            std::cmp::Ordering::Equal => key_bytes,
            std::cmp::Ordering::Greater => key(page, slot - 1).len(),
        };
        CELL_HEADER + 2 + length
    };
    // The total is at most 4/3 of a page, and a cell at most 1/3. So the left page takes at most 2/3 + 1/3.
    let total: usize = (0..=cells).map(bytes).sum();
    let mut left = 0;
    for slot in 0..cells - 1 {
        left += bytes(slot);
        if left * 2 >= total {
            return slot + 1;
        }
    }
    // The right page takes the last two cells, which always fit.
    cells - 1
}
