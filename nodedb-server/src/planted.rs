//! Faults that a debug build has on purpose when `NODEDB_TEST_FAULT` names them. `oracles/cluster/` shows with
//! `--planted` that its checks notice each. `NODEDB_TEST_THRESHOLDS` is the other switch for tests. A release build
//! ignores both variables.

use nodedb_cluster::link;
use nodedb_data::core;

fn is_planted(name: &str) -> bool {
    cfg!(debug_assertions) && std::env::var("NODEDB_TEST_FAULT").is_ok_and(|fault| fault == name)
}

/// Lowers all size thresholds if `NODEDB_TEST_THRESHOLDS` is `low`, so that a few rows take the paths for large data.
pub fn apply_thresholds() {
    if std::env::var("NODEDB_TEST_THRESHOLDS").is_ok_and(|value| value == "low") {
        nodedb_types::lower_thresholds();
    }
}

pub fn of_raft() -> link::Faults {
    link::Faults {
        answer_before_quorum: is_planted("answer_before_quorum"),
        ignore_numbers: is_planted("ignore_numbers"),
        no_lease_check: is_planted("no_lease_check"),
    }
}

pub fn of_cores() -> core::Faults {
    core::Faults {
        release_decisions_early: is_planted("release_decisions_early"),
        ..core::Faults::default()
    }
}
