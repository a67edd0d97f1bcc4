//! The allocator of the library's Rust code: the host's `malloc`, counted for [`nodedb_types::budget`]. Without the count,
//! the memory limit of a statement would not cover parsing, planning and functions.

use std::alloc::{GlobalAlloc, Layout, System};

use nodedb_types::budget::note_allocation;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

struct Counting;

/// What a block takes with glibc's header, alignment and minimum size.
fn footprint(bytes: usize) -> isize {
    (bytes.wrapping_add(8 + 15) & !15).max(32) as isize
}

// SAFETY: every call is passed on to `System` unchanged. Counting neither allocates nor unwinds.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        note_allocation(footprint(layout.size()));
        // SAFETY: the caller keeps the contract of this method.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        note_allocation(footprint(layout.size()));
        // SAFETY: the caller keeps the contract of this method.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        note_allocation(-footprint(layout.size()));
        // SAFETY: the block is one of `System`, with this layout.
        unsafe { System.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        note_allocation(footprint(size) - footprint(layout.size()));
        // SAFETY: the block is one of `System`, with this layout.
        unsafe { System.realloc(block, layout, size) }
    }
}
