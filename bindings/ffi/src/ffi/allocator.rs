//! The allocator of the library's Rust code: the host's `malloc`, counted for [`nodedb_types::budget`]. Without the count,
//! the memory limit of a statement would not cover parsing, planning and functions.

use std::alloc::{GlobalAlloc, Layout, System};

use nodedb_types::heap;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

struct Counting;

// SAFETY: every call is passed on to `System` unchanged. Counting neither allocates nor unwinds.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the contract of this method.
        heap::allocated(unsafe { System.alloc(layout) }, layout.size())
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the contract of this method.
        heap::allocated(unsafe { System.alloc_zeroed(layout) }, layout.size())
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        heap::freeing(block, layout.size());
        // SAFETY: the block is one of `System`, with this layout.
        unsafe { System.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the block is one of `System`, with this layout.
        let resize = || unsafe { System.realloc(block, layout, size) };
        heap::resized(block, layout.size(), size, &resize)
    }
}
