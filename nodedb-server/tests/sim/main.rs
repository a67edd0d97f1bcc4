//! The simulation: sessions, catalog, coordinator, rings, cores and a simulated disk, stepped on
//! one thread in an order drawn from a seed.
//!
//! | file | holds |
//! |---|---|
//! | `machine` | the machine and the server on it |
//! | `tasks` | tasks and virtual time |
//! | `script` | every kind of statement, cut at every operation of the disk |
//! | `transactions` | the same of transactions, constraints and changes of tables |
//! | `models` | the same of transactions that write all data models |
//! | `queues` | the row locks of `SKIP LOCKED` |
//! | `rounds` | the requests that writes send to the cores, and their constraints in a race |
//! | `crowd` | eight sessions at once, cut at random |
//! | `cluster` | that crowd on three nodes over a scripted log |
//! | `split` | read replicas that become a new group, over two scripted logs |
//! | `streams` | change streams made and dropped, cut at every operation of the disk |
//! | `disk` | the same script on a disk that fails or is full |
//! | `churn` | rows that come and go until their ids return, with an index of each kind |
//! | `loads` | loads of many rows beside one another, cut at random |
//! | `jobs` | background jobs on virtual time |
//! | `columnar` | the fast paths of columnar scans against the plain ones |
//! | `faults` | faults that are built in and must be noticed |
//!
//! `NODEDB_TEST_SEED` takes another seed, `NODEDB_TEST_CRASHES` and `NODEDB_TEST_ROUNDS` lengthen
//! the runs. The quick level runs a fifth of the crash points. A failure prints the command that replays it.

mod churn;
mod cluster;
mod columnar;
mod crowd;
mod disk;
mod faults;
mod jobs;
mod large;
mod loads;
mod machine;
mod models;
mod queues;
mod rounds;
mod script;
mod split;
mod streams;
mod tasks;
mod transactions;
#[path = "../workload/mod.rs"]
mod workload;
