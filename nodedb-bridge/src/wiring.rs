//! Creates all rings of a node and hands out their ends.
//!
//! There is one bounded request ring per (control worker, core), one doorbell ring per (core,
//! worker), and one upcall ring and one event ring per core. No end is shared.

pub mod replica;

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use nodedb_types::{CoreId, limits};

use crate::event::{Emitted, LowMark};
use crate::replica::ReplicaEnds;
use crate::reply::memory::ReplyMemory;
use crate::reply::{Doorbell, Pump, doorbells};
use crate::request::Request;
use crate::set_aside::SetAsideList;
use crate::upcall::Upcall;
use crate::wake::Wake;

/// The ring ends and wake-up handles that one core owns.
pub struct CoreEnds {
    pub core: CoreId,
    /// The incoming request rings, one per worker.
    pub requests: Vec<rtrb::Consumer<Request>>,
    /// The doorbells that announce replies, one per worker.
    pub doorbells: Vec<Doorbell>,
    pub upcalls: rtrb::Producer<Upcall>,
    /// Wakes worker 0, which reads the upcalls.
    pub upcall_wake: Arc<Wake>,
    pub events: rtrb::Producer<Emitted>,
    pub event_wake: Arc<Wake>,
    pub low: Arc<LowMark>,
    /// The position up to which the core's WAL is durable. The core updates it before it raises its low-water mark `low`.
    /// So after reading `low`, a thread finds all commits below that mark in the log up to this position.
    pub log_end: Arc<AtomicU64>,
    /// Bytes that all cores together have logged since the start.
    pub logged: Arc<AtomicU64>,
    /// The tables that are set aside (out of service) because a shard cannot use them. All cores share this list.
    pub set_aside: Arc<SetAsideList>,
    pub wake: Arc<Wake>,
    /// The core's rings to and from the Raft thread. Only a cluster node has them; see [`crate::replica::wire`].
    pub replica: Option<ReplicaEnds>,
}

/// The ring ends and wake-up handles that one control worker owns.
pub struct WorkerEnds {
    pub worker: u16,
    /// The outgoing request rings, one per core.
    pub requests: Vec<rtrb::Producer<Request>>,
    /// The wake-up handle of each core.
    pub core_wakes: Vec<Arc<Wake>>,
    /// The reply memory of each core. All workers share it.
    pub reply_memory: Vec<ReplyMemory>,
    pub pump: Pump,
    /// The rings on which cores send notifications without a request (upcalls), one ring per core. Only worker 0 has them.
    pub upcalls: Vec<rtrb::Consumer<Upcall>>,
}

/// The ring ends and wake-up handles that the event plane owns.
pub struct EventEnds {
    /// The incoming event rings, one per core.
    pub events: Vec<rtrb::Consumer<Emitted>>,
    /// The low-water mark of each core, below which all its commits have been emitted.
    pub low: Vec<Arc<LowMark>>,
    /// The durable end of each core's log, for the implementation of `port::EventLog`.
    pub log_ends: Vec<Arc<AtomicU64>>,
    /// The wake-up handle of each core. A core may need waking because it waits for room in its event ring, in order to
    /// report that the ring has overflowed.
    pub core_wakes: Vec<Arc<Wake>>,
    pub wake: Arc<Wake>,
}

/// The capacities of the rings. The simulation makes them tiny, so that the code for full rings runs all the time.
#[derive(Clone, Copy, Debug)]
pub struct Depths {
    pub requests: usize,
    pub streams: usize,
    pub upcalls: usize,
    pub events: usize,
    /// The [`ReplyMemory`] of one core, in bytes.
    pub reply_bytes: usize,
}

impl Default for Depths {
    fn default() -> Depths {
        Depths {
            requests: limits::REQUEST_RING,
            streams: limits::STREAMS_PER_WORKER_MAX,
            upcalls: limits::REQUEST_RING,
            events: limits::EVENT_RING,
            reply_bytes: limits::REPLY_MEMORY_BYTES_MIN,
        }
    }
}

/// Makes the rings of `cores` cores, `workers` control workers and one event plane.
/// Fails when the process is out of file descriptors.
pub fn wire(
    cores: u16,
    workers: u16,
    depths: Depths,
) -> io::Result<(Vec<CoreEnds>, Vec<WorkerEnds>, EventEnds)> {
    let event_wake = Wake::new()?;
    let mut core_ends = Vec::new();
    let mut upcall_consumers = Vec::new();
    let mut event_ends = EventEnds {
        events: Vec::new(),
        low: Vec::new(),
        log_ends: Vec::new(),
        core_wakes: Vec::new(),
        wake: event_wake.clone(),
    };
    let logged = Arc::new(AtomicU64::new(0));
    let set_aside = Arc::new(SetAsideList::default());
    let worker_wakes = (0..workers)
        .map(|_| Wake::new())
        .collect::<io::Result<Vec<_>>>()?;
    for core in 0..cores {
        let (upcalls, upcalls_rx) = rtrb::RingBuffer::new(depths.upcalls);
        let (events, events_rx) = rtrb::RingBuffer::new(depths.events);
        let low = Arc::new(LowMark {
            core: CoreId(core),
            low: AtomicU64::new(0),
        });
        upcall_consumers.push(upcalls_rx);
        event_ends.events.push(events_rx);
        event_ends.low.push(low.clone());
        let log_end = Arc::new(AtomicU64::new(0));
        event_ends.log_ends.push(log_end.clone());
        let wake = Wake::new()?;
        event_ends.core_wakes.push(wake.clone());
        core_ends.push(CoreEnds {
            core: CoreId(core),
            requests: Vec::new(),
            doorbells: Vec::new(),
            upcalls,
            upcall_wake: worker_wakes[0].clone(),
            events,
            event_wake: event_wake.clone(),
            low,
            log_end,
            logged: logged.clone(),
            set_aside: set_aside.clone(),
            wake,
            replica: None,
        });
    }
    let mut worker_ends = Vec::new();
    let reply_memory = Vec::from_iter((0..cores).map(|_| ReplyMemory::new(depths.reply_bytes)));
    for (worker, wake) in worker_wakes.into_iter().enumerate() {
        let (pump, bells) = doorbells(cores as usize, depths.streams, wake);
        let mut requests = Vec::new();
        for (core, bell) in core_ends.iter_mut().zip(bells) {
            let (tx, rx) = rtrb::RingBuffer::new(depths.requests);
            requests.push(tx);
            core.requests.push(rx);
            core.doorbells.push(bell);
        }
        worker_ends.push(WorkerEnds {
            worker: worker as u16,
            requests,
            core_wakes: core_ends.iter().map(|c| c.wake.clone()).collect(),
            reply_memory: reply_memory.clone(),
            pump,
            upcalls: if worker == 0 {
                std::mem::take(&mut upcall_consumers)
            } else {
                Vec::new()
            },
        });
    }
    Ok((core_ends, worker_ends, event_ends))
}
