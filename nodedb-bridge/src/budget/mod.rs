//! Budgets and fair shares: what keeps one statement, role or end user from taking what all clients need (B2).
//!
//! A role's budget names its limits (`nodedb_types::role_budget`). [`meter`] counts their use for each subject and role, and
//! gives a session the counters below. [`share`] divides what has no budget. `rate` has the arithmetic of all rates.
//!
//! | resource | counter | charged by | checked by | at the limit |
//! |---|---|---|---|---|
//! | memory that a statement holds | [`account::MemoryAccount`], in a [`account::MemoryPool`] | the operator, core or session that keeps the data | each charge | 53200 |
//! | memory of synchronous code | the thread's count, `nodedb_types::budget` | the allocator | the review of the scope | 53200 |
//! | all memory of a query or a session | the sampled heap, `nodedb_types::heap` | the allocator, for the task that [`payer`] names | the query's thread; [`heap_limit`] | 53200, which may end the session |
//! | what definitions keep in order to be used faster | [`cache::Cached`] | the allocator | each new value | unused values are evicted |
//! | other caches and queues | their own, with a limit from [`process`] | their owner | each new entry | eviction or disconnection |
//! | disk space | `nodedb_dispatch::disk_quota` | dispatch and the cores | each write | 53100 |
//! | CPU time | [`throttle::Throttle`] | query threads, cores and [`payer`] | each charge; each new request | a pause; 53N01 |
//! | written bytes | [`write_meter::WriteMeter`] | dispatch and the cores | each charge | 53N01 |
//! | requests, model calls, system bytes, time for large commits | [`meter::Allowance`] | the listener, session or commit | each charge | 53N01 |
//! | sessions, statements and live queries of a subject | [`meter::Held`] | the session that starts one | each charge | 53N01 |
//! | connections and sessions of a role | [`share::Shares`], [`share::Holdings`] | admission and login | each charge | 53300 |
//! | threads | [`crate::threads`] | each job | the start of a job | the job waits |
//! | a worker's time | the debt of a role in [`fairness`] | each long poll | the next poll | the role's tasks pause |
//! | a thread's time outside of sessions | a credit in `nodedb_protocol::listener::round_robin` | each poll of a connection | the next poll | claimants take turns |
//! | lines of the log | [`log::Limiter`] | the logger, to the [`log::Author`] | each line | the line is counted, and not written |
//! | file descriptors | their numbers, see [`descriptors`] | the kernel | the code that opens one for a client | it is closed again |
//! | time that background work loses | [`time_budget::TimeBudget`] | retries of consumers, waits for locks | each charge | the work stops waiting |
//!
//! Memory has three counters, because each sees what the others cannot. An account knows the owner and refuses before
//! the allocation. A scope sees every allocation of one thread. The sampled heap follows a block across threads. A new
//! limit on memory uses one of these.

pub mod account;
pub mod cache;
pub mod descriptors;
pub mod fairness;
pub mod heap_limit;
pub mod log;
pub mod meter;
pub mod payer;
pub mod process;
mod rate;
pub mod share;
pub mod throttle;
pub mod time_budget;
pub mod write_meter;
