//! Creates all rings of a node and hands out their ends.
//!
//! There is one bounded request ring per (control worker, core), one doorbell ring per (core,
//! worker), and one upcall ring and one event ring per core. No end is shared.

pub mod flow;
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

/// One core's ends of the rings that connect it to other threads, with the handles for waking threads.
pub struct CoreEnds {
    pub core: CoreId,
    /// The incoming request rings, one per worker.
    pub requests: Vec<rtrb::Consumer<Request>>,
    /// For each control worker, the handle with which this core notifies it of new replies.
    pub doorbells: Vec<Doorbell>,
    pub upcalls: rtrb::Producer<Upcall>,
    /// The handle that wakes worker 0, the listener. It reads the upcalls, the notifications that cores send unasked.
    pub upcall_wake: Arc<Wake>,
    pub events: rtrb::Producer<Emitted>,
    pub event_wake: Arc<Wake>,
    pub low: Arc<LowMark>,
    /// The position up to which the core's WAL is durable. The core updates this before its low-water mark `low`. So if a
    /// thread reads `low` first, this position covers all commits below that mark.
    pub log_end: Arc<AtomicU64>,
    /// The total number of bytes that all cores have written to their WALs since they started.
    pub logged: Arc<AtomicU64>,
    /// The tables that are set aside (out of service) because a shard cannot use them. All cores share this list.
    pub set_aside: Arc<SetAsideList>,
    pub wake: Arc<Wake>,
    /// The core's rings to and from the Raft thread. Only a cluster node has them; see [`crate::replica::wire`].
    pub replica: Option<ReplicaEnds>,
}

/// One control worker's ends of the rings to and from the cores, with the handles for waking threads.
pub struct WorkerEnds {
    pub worker: u16,
    /// The outgoing request rings, one per core.
    pub requests: Vec<rtrb::Producer<Request>>,
    /// The wake-up handle of each core.
    pub core_wakes: Vec<Arc<Wake>>,
    /// For each core, the memory pool that its open scans use. All control workers share these pools.
    pub reply_memory: Vec<ReplyMemory>,
    pub pump: Pump,
    /// The rings on which cores send notifications without a request (upcalls), one ring per core. Only worker 0 has them.
    pub upcalls: Vec<rtrb::Consumer<Upcall>>,
}

/// The event plane's ends of the rings from the cores, with the handles that wake the threads on either side.
pub struct EventEnds {
    /// The incoming event rings, one per core.
    pub events: Vec<rtrb::Consumer<Emitted>>,
    /// The low-water mark of each core. This is a timestamp: the core has sent all its earlier commits to the event plane.
    pub low: Vec<Arc<LowMark>>,
    /// For each core, the position up to which its WAL is durable. The implementation of `port::EventLog` reads these.
    pub log_ends: Vec<Arc<AtomicU64>>,
    /// The wake-up handle of each core. After an event ring overflows, its core must be woken once there is room, so that
    /// it can report the overflow.
    pub core_wakes: Vec<Arc<Wake>>,
    pub wake: Arc<Wake>,
}

/// The capacities of the rings between the planes. Simulation tests make them tiny, to exercise the handling of full
/// rings.
#[derive(Clone, Copy, Debug)]
pub struct Depths {
    pub requests: usize,
    pub streams: usize,
    pub upcalls: usize,
    pub events: usize,
    /// The limit on the memory that the open scans of one core may use, in bytes. See [`ReplyMemory`].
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
