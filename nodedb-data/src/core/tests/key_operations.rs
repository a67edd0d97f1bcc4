//! Key operations that answer before their rows are durable.

use std::sync::Arc;

use nodedb_bridge::key_operation::{KeyOperation, KeyRows, PlacedOperation, Run, Stop};
use nodedb_bridge::plan::Outcome;
use nodedb_bridge::reply::{Frame, ReplyReader};
use nodedb_bridge::request::Op;
use nodedb_types::CoreId;

use super::machine::{COLLECTION, Machine, Node, encode, with_collection};
use crate::io::sim::TearVariant;

/// Answers with the row under a key, and replaces it if there is a new one.
#[derive(Debug)]
struct Swap(Box<[u8]>, Option<Vec<u8>>);

impl KeyOperation for Swap {
    fn run(&self, rows: &mut dyn KeyRows) -> Result<Box<[u8]>, Stop> {
        let Swap(key, new) = self;
        let old = rows.get(0, key)?;
        if new.is_some() {
            rows.put(0, key, new.clone())?;
        }
        Ok(old.map_or_else(Box::default, |old| (*old.row).into()))
    }
}

/// Writes a text into rows, or reads them.
fn send(node: &mut Node, ids: impl IntoIterator<Item = i64>, text: Option<&str>) -> ReplyReader {
    let placed = |id| {
        let (shard, key) = node.place(id);
        let operation = Arc::new(Swap(key, text.map(|text| encode(id, None, text))));
        PlacedOperation { shard, operation }
    };
    let run = Run {
        collections: [COLLECTION].into(),
        operations: ids.into_iter().map(placed).collect(),
        is_lazy: true,
        is_batch: false,
    };
    let op = if text.is_some() {
        Op::Run(run)
    } else {
        Op::Look(run)
    };
    node.send(CoreId(0), node.statement(), op)
}

fn last_answer(node: &mut Node, reader: ReplyReader) -> Vec<u8> {
    match &node.finish(reader).unwrap().frames[..] {
        [Frame::Answers(answers)] => answers.last().unwrap().to_vec(),
        other => panic!("{other:?} are no answers"),
    }
}

#[test]
fn a_reader_sees_an_answered_write_under_the_lock_of_the_next() {
    let mut node = with_collection(&mut Machine::new(1, 4), 1);
    let first = send(&mut node, [1], Some("answered"));
    last_answer(&mut node, first);
    let long = send(&mut node, (1..2000).chain([1]), Some("planned"));
    let read = send(&mut node, [1], None);
    assert_eq!(last_answer(&mut node, read), encode(1, None, "answered"));
    assert_eq!(last_answer(&mut node, long), encode(1, None, "planned"));
}

#[test]
fn a_reader_waits_for_a_transaction_that_is_decided() {
    let mut node = with_collection(&mut Machine::new(1, 4), 1);
    let row = encode(1, None, "decided");
    let staged = node.stage(&[(1, Some(row.clone()))]).unwrap();
    node.prepare(&staged).unwrap().unwrap();
    let commit_ts = node.decide(&staged).unwrap();
    let read = send(&mut node, [1], None);
    node.finish_transaction(&staged, Outcome::Committed(commit_ts))
        .unwrap();
    assert_eq!(last_answer(&mut node, read), row);
}

#[test]
fn writes_that_nobody_waits_for_are_durable_after_ten_milliseconds() {
    let mut machine = Machine::new(1, 4);
    let mut node = with_collection(&mut machine, 1);
    let write = send(&mut node, 0..10, Some("kept"));
    last_answer(&mut node, write);
    (0..200).for_each(|_| node.step());
    drop(node);
    machine.restart(TearVariant::LoseUnsynced);
    assert_eq!(machine.start(1).unwrap().all().unwrap().len(), 10);
}

#[test]
fn answers_are_ahead_of_the_disk_by_a_bounded_number_of_commits() {
    let mut machine = Machine::new(1, 4);
    machine.depths.requests = 1024;
    machine.depths.streams = 2048;
    let mut node = with_collection(&mut machine, 1);
    let writes: Vec<_> = (0..1000)
        .map(|id| send(&mut node, [id], Some("x")))
        .collect();
    for write in writes {
        last_answer(&mut node, write);
    }
    drop(node);
    machine.restart(TearVariant::LoseUnsynced);
    assert!(machine.start(1).unwrap().all().unwrap().len() >= 1000 - 128);
}
