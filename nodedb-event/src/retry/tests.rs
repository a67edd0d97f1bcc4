//! The steps after each kind of failure.

use super::NextStep::{Pause, SetAside, TrySmaller};
use super::OnFailure::{IsolateEvent, Retry};
use super::*;

const FAILED: FailedBatch = FailedBatch {
    events: 4,
    is_helped_by_halving: true,
    is_transient: false,
    attempts_max: 2,
    took_ns: 0,
};

/// The steps after four failures.
fn steps(policy: OnFailure, failed: FailedBatch) -> [NextStep; 4] {
    let mut retries = Retries::new(policy);
    std::array::from_fn(|_| {
        let events = retries.events_max().min(failed.events);
        retries.after(FailedBatch { events, ..failed }, 0)
    })
}

#[test]
fn only_a_lasting_failure_makes_dead_letters() {
    assert_eq!(
        steps(IsolateEvent, FAILED),
        [TrySmaller, TrySmaller, Pause, SetAside]
    );
    let transient = FailedBatch {
        is_transient: true,
        ..FAILED
    };
    assert_eq!(steps(IsolateEvent, transient)[2..], [Pause; 2]);
    assert_eq!(steps(Retry, FAILED), [Pause; 4]);
}

#[test]
fn only_isolated_events_depend_on_the_budget() {
    let slow = FailedBatch {
        took_ns: CONSUMER_RETRYING_MS_MAX * 1_000_000,
        ..FAILED
    };
    assert_eq!(steps(IsolateEvent, slow)[2], SetAside);
    let of_receiver = FailedBatch {
        is_helped_by_halving: false,
        ..slow
    };
    assert_eq!(steps(IsolateEvent, of_receiver)[..2], [Pause, SetAside]);
    let unlimited = FailedBatch {
        attempts_max: u32::MAX,
        ..slow
    };
    assert_eq!(steps(IsolateEvent, unlimited)[2..], [Pause; 2]);
}
