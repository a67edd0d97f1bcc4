//! Writes words to a file without a system call, through a shared mapping.
//!
//! A store changes the page cache, so it survives the end of the process. It is durable after the next sync of the file.
//!
//! The kernel raises SIGBUS if it cannot back a page: the file was truncated, or a copy-on-write file system is full. That
//! must not end the process. So a signal handler replaces the mapping by private memory, and later words are written with
//! system calls. They are written that way from the start on a file system that cannot map files, and in a process that
//! has not called [`allow_mappings`].

use std::ffi::{c_int, c_void};
use std::fs::File;
use std::ops::Deref;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::ptr;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, compiler_fence};

use super::Mapping;

/// The mappings that a process can have at a time, one for each core. Further ones use system calls.
const MAPPINGS_MAX: usize = 1024;

/// What the signal handler knows of a mapping.
struct Registration {
    /// 0 while the registration is free.
    start: AtomicUsize,
    bytes: AtomicUsize,
    /// The handler has replaced the mapping.
    is_lost: AtomicBool,
}

static REGISTRATIONS: [Registration; MAPPINGS_MAX] = [const {
    Registration {
        start: AtomicUsize::new(0),
        bytes: AtomicUsize::new(0),
        is_lost: AtomicBool::new(false),
    }
}; MAPPINGS_MAX];

static HAS_HANDLER: AtomicBool = AtomicBool::new(false);

/// Lets the cores of this process map files, which saves system calls in each commit. It installs a handler for SIGBUS, so
/// only a program calls it. A library must leave the signals to its host.
pub fn allow_mappings() {
    type Handler = extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void);
    // SAFETY: zeros are a valid action, with an empty set of signals.
    let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
    action.sa_sigaction = on_bus_error as Handler as usize;
    action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
    // SAFETY: the action is valid for the call, and the handler does only what a signal handler may do.
    let result = unsafe { libc::sigaction(libc::SIGBUS, &action, ptr::null_mut()) };
    HAS_HANDLER.store(result == 0, SeqCst);
}

/// The beginning of a file, mapped for writing. `F` keeps the file open.
pub(super) struct MappedFile<F> {
    file: F,
    bytes: usize,
    mapped: Option<(*mut u8, &'static Registration)>,
}

impl<F: Deref<Target = File>> MappedFile<F> {
    pub fn new(file: F, bytes: usize) -> MappedFile<F> {
        let mapped = if HAS_HANDLER.load(SeqCst) {
            map(&file, bytes)
        } else {
            None
        };
        MappedFile {
            file,
            bytes,
            mapped,
        }
    }
}

impl<F: Deref<Target = File>> Mapping for MappedFile<F> {
    fn store(&self, offset: usize, word: u64) {
        assert!(
            offset.is_multiple_of(8) && offset < self.bytes && self.bytes - offset >= 8,
            "the word lies in the mapping"
        );
        if let Some((start, registration)) = self.mapped {
            // SAFETY: the word is aligned and lies in the mapping, which lasts as long as `self`. All accesses are atomic.
            let target = unsafe { AtomicU64::from_ptr(start.wrapping_add(offset).cast()) };
            target.store(word.to_le(), Relaxed);
            // The handler runs on this thread, during the store.
            compiler_fence(SeqCst);
            if !registration.is_lost.load(Relaxed) {
                return;
            }
        }
        // After a failure the file keeps its earlier word, as it may after a power loss.
        let _ = self.file.write_all_at(&word.to_le_bytes(), offset as u64);
    }
}

impl<F> Drop for MappedFile<F> {
    fn drop(&mut self) {
        if let Some((start, registration)) = self.mapped {
            registration.bytes.store(0, SeqCst);
            registration.start.store(0, SeqCst);
            unmap(start.cast(), self.bytes);
        }
    }
}

fn map(file: &File, bytes: usize) -> Option<(*mut u8, &'static Registration)> {
    let (access, fd) = (libc::PROT_READ | libc::PROT_WRITE, file.as_raw_fd());
    // SAFETY: the kernel chooses the address, so no memory in use is replaced.
    let start = unsafe { libc::mmap(ptr::null_mut(), bytes, access, libc::MAP_SHARED, fd, 0) };
    if start == libc::MAP_FAILED {
        return None;
    }
    let takes = |own: &&Registration| {
        let taken = own.start.compare_exchange(0, start.addr(), SeqCst, SeqCst);
        taken.is_ok()
    };
    let Some(registration) = REGISTRATIONS.iter().find(takes) else {
        unmap(start, bytes);
        return None;
    };
    registration.is_lost.store(false, SeqCst);
    registration.bytes.store(bytes, SeqCst);
    Some((start.cast(), registration))
}

fn unmap(start: *mut c_void, bytes: usize) {
    // SAFETY: the callers own the mapping, and do not use it again.
    unsafe { libc::munmap(start, bytes) };
}

extern "C" fn on_bus_error(signal: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    // SAFETY: the kernel passes a valid description of the signal.
    let details = unsafe { &*info };
    // SAFETY: the field exists for every signal. If a process has sent this one, it matches no mapping.
    let address = unsafe { details.si_addr() }.addr();
    if !REGISTRATIONS.iter().any(|own| own.replace_at(address)) {
        // SAFETY: the call is allowed in a signal handler, and takes no pointer.
        unsafe { libc::signal(signal, libc::SIG_DFL) };
        // SAFETY: the call is allowed in a signal handler. The signal ends the process when the handler returns.
        unsafe { libc::raise(signal) };
    }
}

impl Registration {
    /// Replaces the mapping by private memory if it contains `address`. Returns whether it has.
    fn replace_at(&self, address: usize) -> bool {
        let (start, bytes) = (self.start.load(SeqCst), self.bytes.load(SeqCst));
        if !(start..start + bytes).contains(&address) {
            return false;
        }
        self.is_lost.store(true, SeqCst);
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_FIXED | libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        // SAFETY: the range is the mapping of the thread that the signal has interrupted, so it stays mapped meanwhile.
        let replaced = unsafe { libc::mmap(start as *mut c_void, bytes, access, flags, -1, 0) };
        replaced != libc::MAP_FAILED
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nodedb_testing::TempDir;

    #[test]
    fn words_reach_the_file_also_after_it_was_truncated() {
        let dir = TempDir::new("mapped");
        let path = dir.0.join("words");
        std::fs::write(&path, [0; 16]).unwrap();
        let file = File::options().read(true).write(true).open(&path).unwrap();
        allow_mappings();
        let mapping = MappedFile::new(&file, 16);
        assert!(mapping.mapped.is_some());
        let words = || {
            let bytes = std::fs::read(&path).unwrap();
            Vec::from_iter(bytes.as_chunks().0.iter().map(|w| u64::from_le_bytes(*w)))
        };
        mapping.store(8, 7);
        assert_eq!(words(), [0, 7]);
        file.set_len(0).unwrap();
        mapping.store(0, 5);
        mapping.store(8, 9);
        assert_eq!(words(), [5, 9]);
    }
}
