//! Writes that depend on a logged row whose flush then fails.

use std::sync::Arc;

use nodedb_bridge::expression::{Rewrite, RowRewrite};
use nodedb_bridge::plan::{Expected, Finish, OnConflict, Outcome, Prepare, RowAction, RowWrite};
use nodedb_bridge::request::Op;
use nodedb_types::{CoreId, Result, SqlState};

use super::machine::{Answer, Machine, Node, encode, fails, with_collection};
use crate::io::sim::{Fault, TearVariant};

#[derive(Debug)]
struct Delete;

impl RowRewrite for Delete {
    fn rewrite(&self, _: &[u8], _: Option<&[u8]>) -> Result<Rewrite> {
        Ok(Rewrite::Delete)
    }
}

fn delete(node: &Node, id: i64) -> RowWrite {
    let (shard, key) = node.place(id);
    let action = RowAction::Rewrite(Arc::new(Delete));
    RowWrite { shard, key, action }
}

/// Rows that are checked in many turns, after the first one.
fn with_more(node: &Node, first: RowWrite) -> Vec<RowWrite> {
    let more = (1000..1300).map(|id| node.put(id, None, "more"));
    std::iter::once(first).chain(more).collect()
}

/// A node on one core with row 7 and with ids for many more.
fn started(machine: &mut Machine) -> Node {
    let mut node = with_collection(machine, 1);
    let rows = with_more(&node, node.put(7, Some(0), "kept"));
    node.write(rows).unwrap().result.unwrap();
    node
}

/// The next write that reaches the disk finds no space.
fn fill_up(machine: &Machine) {
    let next = machine.disk.operations() + 1;
    machine.disk.fail_at(next, Fault::NoSpace);
}

/// What the node shows is what it finds after a restart, and its indexes agree.
fn holds_after_restart(machine: &mut Machine, mut node: Node) {
    let before = node.all().unwrap();
    assert!(node.check().unwrap().is_empty());
    drop(node);
    machine.restart(TearVariant::LoseUnsynced);
    let mut node = machine.start(2).unwrap();
    assert_eq!(node.all().unwrap(), before);
}

/// `first` is refused for want of space while `second`, which found its row, is under way.
/// Gives the second answer.
fn overtaken(
    machine: &Machine,
    node: &mut Node,
    steps: usize,
    first: RowWrite,
    second: Vec<RowWrite>,
) -> Answer {
    fill_up(machine);
    let first = node.start_write(vec![first]);
    (0..steps).for_each(|_| node.step());
    let second = node.start_write(second);
    let first = node.finish(first).unwrap();
    fails(&first, SqlState::DiskFull);
    node.finish(second).unwrap()
}

#[test]
fn a_write_that_found_a_row_in_the_log_decides_again_when_the_row_is_given_up() {
    for steps in 0..12 {
        let mut machine = Machine::new(31 + steps as u64, 4);
        let mut node = started(&mut machine);
        // A new row, and a deletion after which the key would be free.
        let row = node.put(1, Some(1), "refused");
        let second = with_more(&node, node.put(1, Some(2), "taken"));
        let answer = overtaken(&machine, &mut node, steps, row, second);
        if answer.result.is_ok() {
            assert_eq!(node.get(1).unwrap(), Some((Some(2), "taken".into())));
        }
        let row = delete(&node, 7);
        let second = with_more(&node, node.put(7, Some(3), "taken"));
        let answer = overtaken(&machine, &mut node, steps, row, second);
        if answer.result.is_ok() {
            assert_eq!(node.get(7).unwrap(), Some((Some(3), "taken".into())));
        }
        holds_after_restart(&mut machine, node);
    }
}

#[test]
fn an_answer_that_changes_nothing_does_not_tell_of_a_row_that_was_given_up() {
    let mut machine = Machine::new(32, 4);
    let mut node = started(&mut machine);
    for (id, on_conflict) in [(1, OnConflict::Fail), (2, OnConflict::Nothing)] {
        let row = node.insert(id, Some(1), "refused", OnConflict::Fail);
        let second = vec![node.insert(id, Some(2), "taken", on_conflict)];
        let answer = overtaken(&machine, &mut node, 0, row, second);
        match &answer.result {
            Ok(()) => assert_eq!(answer.written(), 1),
            Err(_) => {
                fails(&answer, SqlState::DiskFull);
            }
        }
    }
    // Of a row that stays it tells once that is durable.
    let rows = [3, 3].map(|id| vec![node.insert(id, None, "row", OnConflict::Fail)]);
    let [first, second] = rows.map(|row| node.start_write(row));
    node.finish(first).unwrap().result.unwrap();
    fails(&node.finish(second).unwrap(), SqlState::UniqueViolation);
    holds_after_restart(&mut machine, node);
}

#[test]
fn a_transaction_does_not_prepare_on_a_row_that_was_given_up() {
    for steps in 0..12 {
        let mut machine = Machine::new(33 + steps, 4);
        let mut node = started(&mut machine);
        let row = |id| (id, Expected::Absent, Some(encode(id, None, "staged")));
        let ids = std::iter::once(7).chain(2000..2300);
        let staged = node
            .stage_expecting(&ids.map(row).collect::<Vec<_>>())
            .unwrap();
        fill_up(&machine);
        let deletion = delete(&node, 7);
        let deleted = node.start_write(vec![deletion]);
        (0..steps).for_each(|_| node.step());
        let prepare = Op::Prepare(Prepare {
            txn: staged.txn,
            participants: staged.participants.clone(),
            may_commit: false,
            voted_event_rows: 0,
        });
        let voted = node.send(CoreId(0), node.statement(), prepare);
        fails(&node.finish(deleted).unwrap(), SqlState::DiskFull);
        let vote = node.finish(voted).unwrap();
        // The deletion did not happen, so the key is not free.
        assert!(vote.result.is_err(), "step {steps}: {vote:?}");
        node.finish_transaction(&staged, Outcome::Aborted).unwrap();
        assert_eq!(node.get(7).unwrap(), Some((Some(0), "kept".into())));
        holds_after_restart(&mut machine, node);
    }
}

#[test]
fn nobody_builds_on_an_outcome_that_has_to_be_logged_again() {
    for steps in 0..12 {
        let mut machine = Machine::new(34 + steps, 4);
        let mut node = started(&mut machine);
        let rows = [(1, Some(encode(1, Some(1), "first")))];
        let staged = node.stage(&rows).unwrap();
        node.prepare(&staged).unwrap().unwrap();
        let ts = node.decide(&staged).unwrap();
        fill_up(&machine);
        let finish = Op::Finish(Finish {
            txn: staged.txn,
            outcome: Outcome::Committed(ts),
        });
        let finished = node.send(CoreId(0), node.statement(), finish);
        (0..steps).for_each(|_| node.step());
        let rows = with_more(&node, node.put(1, Some(2), "second"));
        let written = node.start_write(rows);
        node.finish(finished).unwrap().result.unwrap();
        let written = node.finish(written).unwrap();
        let expected = match written.result {
            Ok(()) => (Some(2), "second".to_owned()),
            Err(_) => (Some(1), "first".to_owned()),
        };
        assert_eq!(node.get(1).unwrap(), Some(expected));
        holds_after_restart(&mut machine, node);
    }
}
