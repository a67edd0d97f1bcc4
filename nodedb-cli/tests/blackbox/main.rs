//! The server from outside: the real binary, real sockets, real kills.
//!
//! What only a process of its own can show is shown here: that `kill -9` loses nothing that was
//! acknowledged and leaves no half statement, that readers never see half of another statement
//! while cores really run at once, that a data directory opens with any number of cores, and that rows
//! may outgrow memory, that index builds can be stopped over every protocol, that row ids return,
//! that backups under load hold what was committed at every moment, that a COPY larger than the
//! memory is there as a whole or not at all.
//! The guides run here too, as a reader would type them.
//! What can be shown inside one process is in the server's own tests.
//!
//! These variables override the numbers of the test level (`nodedb_testing`):
//!
//! | variable | sets | quick | full |
//! |---|---|---|---|
//! | `NODEDB_TEST_KILLS` | the number of kills | 2 | 10 |
//! | `NODEDB_TEST_FULL_DISKS` | how often a disk fills up | 1 | 3 |
//! | `NODEDB_TEST_EVENTS` | events written beside a stalled reader | 2,000 | 20,000 |
//! | `NODEDB_TEST_RESTORES` | points in time that a backup is restored to | 3 | 10 |
//! | `NODEDB_TEST_SEED` | the seed of the writers | 1 | 1 |

mod backup;
mod builds;
mod cluster;
mod copy;
mod damage;
mod disk;
mod dump;
mod encryption;
mod expression_builds;
mod files;
mod forks;
mod guides;
mod help;
mod hostile;
mod http;
mod iceberg;
mod ids;
mod import;
mod import_new;
mod invalid_indexes;
mod kill;
mod large;
mod line_protocol;
mod load;
mod log;
mod machine;
mod mcp;
mod memory;
mod monitoring;
mod parquet_limits;
mod peers;
mod pending_work;
mod released;
mod replies;
mod resp;
mod restored;
mod retention;
mod rewrite_snapshots;
mod sdk;
mod sequences;
mod server;
mod shares;
mod shell;
mod size;
mod sorted_builds;
mod stop;
mod streams;
mod subscription;
mod sums;
mod sync;
mod terminal;
mod tls;
mod tokens;
mod transactions;
mod transfer;
mod traps;
mod triggers;
mod users;
mod values;
mod versions;
mod web;
#[path = "../../../nodedb-server/tests/workload/mod.rs"]
mod workload;
