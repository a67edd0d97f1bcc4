//! Faults that a debug build has on purpose when `NODEDB_TEST_FAULT` names them. `oracles/cluster/` shows with
//! `--planted` that its checks notice each, and the black-box tests plant failures of indexes.
//! `NODEDB_TEST_THRESHOLDS` is the other switch for tests. A release build ignores both variables.

use nodedb_cluster::link;
use nodedb_data::core;
use nodedb_types::{Failure, Result, SqlState};

fn is_planted(name: &str) -> bool {
    cfg!(debug_assertions) && std::env::var("NODEDB_TEST_FAULT").is_ok_and(|fault| fault == name)
}

/// Ends the process at once, as a kill would, if the test fault `point` is active.
pub fn exit_at(point: &str) {
    if is_planted(point) {
        std::process::exit(137);
    }
}

/// Fails with 58030 if the test fault `point` is active.
pub(crate) fn fail_at(point: &str) -> Result<()> {
    if is_planted(point) {
        return Err(Failure::new(
            SqlState::IoError,
            format!("the fault {point} was planted"),
        ));
    }
    Ok(())
}

/// Lowers all size thresholds if `NODEDB_TEST_THRESHOLDS` is `low`, so that tests reach the code for large data with only a
/// few rows.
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
        feed_nothing: is_planted("feed_nothing"),
    }
}

/// Whether the test fault `no_room` is active. It simulates a leader without space to keep the log for a lagging
/// node.
pub fn has_no_room() -> bool {
    is_planted("no_room")
}

/// Whether the test fault `few_ids` is active. It moves the counters of ids to just before they wrap around.
pub fn has_few_ids() -> bool {
    is_planted("few_ids")
}

/// Whether the test fault `delete_before_keep` is active. Cold rows are then deleted without the wait for `keep`.
pub fn ignores_keep() -> bool {
    is_planted("delete_before_keep")
}

/// Whether the test fault `stale_copy` is active. `REFRESH ICEBERG` then reuses the copies of changed partitions.
pub fn reuses_stale_copies() -> bool {
    is_planted("stale_copy")
}

/// Whether the test fault `wrong_upper_bound` is active. The upper bounds of the files of a file set are then too low.
pub fn writes_wrong_bounds() -> bool {
    is_planted("wrong_upper_bound")
}

/// Whether the test fault `confirm_before_commit` is active. A subscription then confirms a position before it has committed.
pub fn confirms_before_commit() -> bool {
    is_planted("confirm_before_commit")
}

/// Returns a fake processor count if the test fault `eight_processors` is active.
pub fn processors() -> Option<u16> {
    is_planted("eight_processors").then_some(8)
}

pub fn of_cores() -> core::Faults {
    core::Faults {
        release_decisions_early: is_planted("release_decisions_early"),
        in_index: index_fault(),
        fail_updates: is_planted("fail_updates"),
        no_preload: is_planted("no_preload"),
        ..core::Faults::default()
    }
}

/// `index_fails` or `index_panics` for all index methods, or for one with a suffix such as `:gin`.
fn index_fault() -> Option<core::IndexFault> {
    let methods = nodedb_bridge::op::CONTRACTS
        .iter()
        .map(|of| Some(of.method));
    methods
        .chain([None])
        .flat_map(|method| [false, true].map(|panics| core::IndexFault { method, panics }))
        .find(|fault| {
            let effect = if fault.panics { "panics" } else { "fails" };
            let suffix = fault.method.map(|method| format!(":{method}"));
            is_planted(&format!("index_{effect}{}", suffix.unwrap_or_default()))
        })
}
