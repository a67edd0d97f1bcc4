//! The limits of time and memory of one script (P5).
//!
//! The interpreter calls [`Meter::check`] between instructions, and so do the loops of the functions that are
//! written in Rust. Lua's allocator refuses what the memory account could not grant at the last check. The first failure
//! is kept, and every later check fails too. So `pcall` cannot catch it.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Instant;

use mlua::Lua;
use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_bridge::offload::Stop;
use nodedb_bridge::schedule::thread_cpu_ns;
use nodedb_types::{Failure, Result, SqlState};

/// The memory of a script, if its account grants that much. It also bounds the time of a single instruction.
const MEMORY_BYTES_MAX: usize = 512 << 20;
/// Memory is charged in steps of this size.
const STEP_BYTES: usize = 128 << 10;
/// Iterations of a loop between two checks.
const TICKS_PER_CHECK: usize = 4096;

/// Measures the time and the memory of a running script. It belongs to the script's thread.
pub struct Meter {
    stop: Stop,
    account: Arc<MemoryAccount>,
    charge: RefCell<Charge>,
    cpu_ns_max: Option<u64>,
    started: Instant,
    started_cpu_ns: u64,
    ticks: Cell<usize>,
    /// The bytes outside of Lua that the last check has counted.
    checked_bytes: Cell<usize>,
    failure: RefCell<Option<Failure>>,
}

/// Creates the error for a script that has exceeded its time limit.
pub fn too_long() -> Failure {
    let message = "the script was stopped because it ran too long";
    Failure::new(SqlState::QueryCanceled, message)
}

/// Creates the error for a script that has exceeded its memory limit.
pub fn out_of_memory() -> Failure {
    let message = "the script was stopped because it needs too much memory";
    Failure::new(SqlState::OutOfMemory, message)
}

impl Meter {
    /// Starts measuring. Call it on the thread that runs the script.
    pub fn new(stop: Stop, account: Arc<MemoryAccount>, cpu_ns_max: Option<u64>) -> Meter {
        Meter {
            stop,
            charge: RefCell::new(Charge::new(account.clone())),
            account,
            cpu_ns_max,
            started: Instant::now(),
            started_cpu_ns: thread_cpu_ns(),
            ticks: Cell::new(0),
            checked_bytes: Cell::new(0),
            failure: RefCell::new(None),
        }
    }

    /// Returns why the script must stop, if it must.
    pub fn failure(&self) -> Option<Failure> {
        self.failure.borrow().clone()
    }

    /// Stops the script with `failure`, unless it has an earlier one. Returns the error to raise in Lua.
    pub fn fail(&self, failure: Failure) -> mlua::Error {
        self.failure.borrow_mut().get_or_insert(failure);
        mlua::Error::runtime("the script was stopped")
    }

    /// Fails if the script must stop. `bytes` is memory outside of Lua that the caller holds or is about to allocate.
    pub fn check(&self, lua: &Lua, bytes: usize) -> mlua::Result<()> {
        self.checked_bytes.set(bytes);
        self.review(lua, bytes)
            .map_err(|failure| self.fail(failure))
    }

    /// Counts `steps` iterations of a loop, and calls [`Meter::check`] from time to time, or if `bytes` has grown.
    pub fn tick(&self, lua: &Lua, steps: usize, bytes: usize) -> mlua::Result<()> {
        self.ticks.set(self.ticks.get() + steps);
        if self.ticks.get() < TICKS_PER_CHECK && bytes < self.checked_bytes.get() + STEP_BYTES {
            return Ok(());
        }
        self.ticks.set(0);
        self.check(lua, bytes)
    }

    fn review(&self, lua: &Lua, bytes: usize) -> Result<()> {
        if let Some(failure) = self.failure() {
            return Err(failure);
        }
        self.stop.check()?;
        // Reading the thread's clock is a system call. It cannot be ahead of the elapsed time.
        if let Some(most) = self.cpu_ns_max
            && self.started.elapsed().as_nanos() > u128::from(most)
            && thread_cpu_ns() - self.started_cpu_ns > most
        {
            return Err(too_long());
        }
        let used = lua.used_memory().saturating_add(bytes);
        let mut charge = self.charge.borrow_mut();
        let more = used.saturating_sub(charge.bytes());
        if more == 0 {
            return Ok(());
        }
        if used > MEMORY_BYTES_MAX || charge.add(more.next_multiple_of(STEP_BYTES)).is_err() {
            return Err(out_of_memory());
        }
        let limit = charge.bytes().saturating_add(self.account.free());
        let limited = lua.set_memory_limit(limit.min(MEMORY_BYTES_MAX));
        limited.map(drop).map_err(|_| out_of_memory())
    }
}
