//! A panic in a request fails that request; one in a background task stops the core.

use std::sync::Arc;

use nodedb_bridge::expression::{Rewrite, RowRewrite};
use nodedb_bridge::plan::{Outcome, Prepare, RowAction, RowWrite};
use nodedb_bridge::request::Op;
use nodedb_types::{CoreId, Result, SqlState};

use super::machine::{Machine, encode, fails, with_collection};
use crate::core::{Faults, PanicIn, Progress};

#[derive(Debug)]
struct Panics;

impl RowRewrite for Panics {
    fn rewrite(&self, _: &[u8], _: Option<&[u8]>) -> Result<Rewrite> {
        panic!("an expression's own fault")
    }
}

#[test]
fn a_request_that_panics_fails_alone() {
    let mut machine = Machine::new(41, 4);
    let mut node = with_collection(&mut machine, 1);
    let row = node.put(1, Some(1), "kept");
    node.write(vec![row]).unwrap().result.unwrap();
    let (shard, key) = node.place(1);
    let action = RowAction::Rewrite(Arc::new(Panics));
    let answer = node.write(vec![RowWrite { shard, key, action }]).unwrap();
    fails(&answer, SqlState::Internal);
    // Its intents are gone with it.
    let row = node.put(1, Some(2), "next");
    node.write(vec![row]).unwrap().result.unwrap();
    assert_eq!(node.get(1).unwrap(), Some((Some(2), "next".into())));
}

#[test]
fn a_prepare_that_panics_can_be_finished() {
    let mut machine = Machine::new(42, 4);
    machine.faults.panics_in = Some(PanicIn::Prepare);
    let mut node = with_collection(&mut machine, 1);
    let row = node.put(1, Some(1), "kept");
    node.write(vec![row]).unwrap().result.unwrap();
    let staged = node.stage(&[(1, Some(encode(1, None, "staged")))]).unwrap();
    let prepare = Op::Prepare(Prepare {
        txn: staged.txn,
        participants: staged.participants.clone(),
        may_commit: false,
        voted_event_rows: 0,
    });
    fails(&node.call(CoreId(0), prepare).unwrap(), SqlState::Internal);
    node.finish_transaction(&staged, Outcome::Aborted).unwrap();
    let row = node.put(1, Some(2), "next");
    node.write(vec![row]).unwrap().result.unwrap();
    assert_eq!(node.get(1).unwrap(), Some((Some(2), "next".into())));
}

#[test]
fn a_background_task_that_panics_stops_the_core() {
    let mut machine = Machine::new(43, 4);
    machine.faults = Faults {
        panics_in: Some(PanicIn::Apply),
        ..Faults::default()
    };
    let mut node = with_collection(&mut machine, 1);
    let row = node.put(1, Some(1), "row");
    let _reader = node.start_write(vec![row]);
    let failure = (0..10_000).find_map(|_| {
        let now = node.now_ns();
        match node.cores[0].step(now) {
            Progress::Broken(failure) => Some(failure),
            _ => None,
        }
    });
    let failure = failure.expect("the core does not go on");
    assert_eq!(failure.code(), SqlState::Internal);
    assert_eq!(failure.detail(), Some("a fault that a test asked for"));
    drop(node);
    machine.faults = Faults::default();
    machine.disk.kill();
    let mut node = machine.start(1).unwrap();
    assert_eq!(
        node.get(1).unwrap(),
        Some((Some(1), "row".into())),
        "it was durable"
    );
}
