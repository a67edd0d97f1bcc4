//! Faults that a debug build has on purpose when `NODEDB_TEST_FAULT` names them. `oracles/cluster/` shows with
//! `--planted` that its checks notice each. A release build ignores the variable.

use nodedb_cluster::link;
use nodedb_data::core;

fn is_planted(name: &str) -> bool {
    cfg!(debug_assertions) && std::env::var("NODEDB_TEST_FAULT").is_ok_and(|fault| fault == name)
}

pub fn of_raft() -> link::Faults {
    link::Faults {
        answer_before_quorum: is_planted("answer_before_quorum"),
        ignore_numbers: is_planted("ignore_numbers"),
        no_lease_check: is_planted("no_lease_check"),
        feed_nothing: is_planted("feed_nothing"),
    }
}

/// Whether a leader finds no room for the log of a node that catches up.
pub fn has_no_room() -> bool {
    is_planted("no_room")
}

/// A number of processors that replaces the machine's.
pub fn processors() -> Option<u16> {
    is_planted("eight_processors").then_some(8)
}

pub fn of_cores() -> core::Faults {
    core::Faults {
        release_decisions_early: is_planted("release_decisions_early"),
        ..core::Faults::default()
    }
}
