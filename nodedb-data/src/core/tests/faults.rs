//! Disks that fill up and fail.

use std::path::PathBuf;

use nodedb_bridge::plan::{OnConflict, Outcome, SchemaStep};
use nodedb_types::{IndexId, SqlState};

use super::checkpoints::index_steps;
use super::machine::{Machine, encode, fails, index_on_n, with_collection};
use crate::io::sim::{Fault, TearVariant};

#[test]
fn a_full_disk_refuses_writes_and_nothing_else_until_there_is_space() {
    let mut machine = Machine::new(21, 4);
    let mut node = with_collection(&mut machine, 1);
    let row = node.put(1, Some(1), "kept");
    node.write(vec![row]).unwrap().result.unwrap();
    let used: u64 = machine.disk.files().iter().map(|(_, len)| len).sum();
    machine.disk.set_capacity(Some(used));
    let text = "x".repeat(100_000);
    let mut refused = 0;
    for id in 2..60 {
        let row = node.insert(id, None, &text, OnConflict::Fail);
        let answer = node.write(vec![row]).unwrap();
        if answer.result.is_err() {
            fails(&answer, SqlState::DiskFull);
            refused += 1;
            assert_eq!(node.get(id).unwrap(), None);
        }
    }
    assert!(refused > 0, "the log's segments are used up");
    assert_eq!(node.get(1).unwrap(), Some((Some(1), "kept".into())));
    machine.disk.set_capacity(None);
    let mut tries = 0;
    loop {
        let row = node.put(100, None, &text);
        if node.write(vec![row]).unwrap().result.is_ok() {
            break;
        }
        tries += 1;
        assert!(tries < 20, "writes resume when there is space");
    }
    let before = node.all().unwrap();
    drop(node);
    machine.restart(TearVariant::LoseUnsynced);
    let mut node = machine.start(2).unwrap();
    assert_eq!(node.all().unwrap(), before);
    assert!(node.check().unwrap().is_empty());
}

#[test]
fn a_start_on_a_full_disk_drops_half_built_indexes_when_there_is_space() {
    let mut machine = Machine::new(24, 4);
    let mut node = with_collection(&mut machine, 1);
    let row = node.put(1, Some(1), "kept");
    node.write(vec![row]).unwrap().result.unwrap();
    let indexes = (10..20).map(|id| index_on_n(IndexId(id)));
    for index in indexes.clone() {
        node.schema(SchemaStep::AddIndex(index)).unwrap().unwrap();
    }
    drop(node);
    machine.restart(TearVariant::LoseUnsynced);
    let used: u64 = machine.disk.files().iter().map(|(_, len)| len).sum();
    machine.disk.set_capacity(Some(used));
    let mut node = machine.start(1).unwrap();
    assert_eq!(node.get(1).unwrap(), Some((Some(1), "kept".into())));
    let row = node.put(1, Some(2), "refused");
    fails(&node.write(vec![row]).unwrap(), SqlState::DiskFull);
    machine.disk.set_capacity(None);
    for _ in 0..5_000 {
        node.step();
    }
    for index in indexes {
        for step in index_steps(index) {
            node.schema(step).unwrap().unwrap();
        }
    }
    assert_eq!(node.count(IndexId(10), 1, 1).unwrap(), 1);
}

#[test]
fn a_failed_sync_makes_the_node_read_only_until_it_is_restarted() {
    let mut machine = Machine::new(22, 4);
    let mut node = with_collection(&mut machine, 2);
    let row = node.put(1, Some(1), "kept");
    let other = (2..50).find(|&id| node.core_of(node.place(id).0) != node.core_of(row.shard));
    node.write(vec![row]).unwrap().result.unwrap();
    for operation in 1..4 {
        machine
            .disk
            .fail_at(machine.disk.operations() + operation, Fault::Eio);
    }
    let (first, second) = (node.put(1, Some(2), "lost"), node.put(1, Some(3), "lost"));
    let writes = [
        node.start_write(vec![first]),
        node.start_write(vec![second]),
    ];
    for write in writes {
        let answer = node.finish(write).unwrap();
        let failure = answer.result.unwrap_err();
        assert!(
            matches!(failure.code(), SqlState::IoError | SqlState::ReadOnly),
            "{failure:?}"
        );
    }
    assert_eq!(
        node.get(1).unwrap(),
        Some((Some(1), "kept".into())),
        "reads go on"
    );
    // The other core is read-only too.
    let row = node.put(other.unwrap(), None, "late");
    fails(&node.write(vec![row]).unwrap(), SqlState::ReadOnly);
    drop(node);
    machine.restart(TearVariant::LoseUnsynced);
    let mut node = machine.start(2).unwrap();
    let row = node.put(1, Some(4), "again");
    node.write(vec![row]).unwrap().result.unwrap();
}

#[test]
fn a_decided_transaction_takes_effect_on_a_read_only_node() {
    let mut machine = Machine::new(23, 4);
    let mut node = with_collection(&mut machine, 2);
    let rows: Vec<_> = (0..8)
        .map(|id| (id, Some(encode(id, Some(1), "t"))))
        .collect();
    let staged = node.stage(&rows).unwrap();
    node.prepare(&staged).unwrap().unwrap();
    let ts = node.decide(&staged).unwrap();
    for operation in 1..8 {
        machine
            .disk
            .fail_at(machine.disk.operations() + operation, Fault::Eio);
    }
    node.finish_transaction(&staged, Outcome::Committed(ts))
        .unwrap();
    assert_eq!(node.all().unwrap().len(), 8);
    drop(node);
    machine.restart(TearVariant::LoseUnsynced);
    let mut node = machine.start(1).unwrap();
    assert_eq!(node.all().unwrap().len(), 8);
}

#[test]
fn a_flipped_bit_in_the_log_is_found_and_the_core_does_not_start() {
    let mut machine = Machine::new(24, 4);
    let mut node = with_collection(&mut machine, 1);
    for id in 0..20 {
        let row = node.put(id, None, "row");
        node.write(vec![row]).unwrap().result.unwrap();
    }
    drop(node);
    machine.restart(TearVariant::LoseUnsynced);
    let files = machine.disk.files().into_iter().map(|(path, _)| path);
    let is_used = |path: &PathBuf| path.to_string_lossy().contains("/wal-");
    let log = files.into_iter().find(is_used).unwrap();
    // The sixth block of 4 KiB holds a frame that later ones name as durable.
    assert!(machine.disk.flip_bit(log, 5 * 4096 + 100, 3));
    let mut node = machine.boot(1);
    let broken = (0..10_000).find_map(|n| match node.cores[0].step(n * 50_000) {
        crate::core::Progress::Broken(failure) => Some(failure),
        _ => None,
    });
    assert_eq!(broken.unwrap().code(), SqlState::DataCorrupted);
}

#[test]
fn a_record_that_a_replay_could_not_read_is_not_logged() {
    let mut machine = Machine::new(25, 4);
    let mut node = with_collection(&mut machine, 2);
    let mut wide = nodedb_types::Collection::clone(&machine.collection());
    wide.columns.resize(
        nodedb_types::limits::COLUMNS_MAX + 1,
        wide.columns[1].clone(),
    );
    let step = nodedb_bridge::plan::SchemaStep::CreateCollection(wide.into());
    let refused = node.schema(step).unwrap().unwrap_err();
    assert!(refused.message().contains("cannot be read back"));
    let row = node.put(1, None, "row");
    node.write(vec![row]).unwrap().result.unwrap();
    drop(node);
    machine.restart(TearVariant::LoseUnsynced);
    assert_eq!(machine.start(1).unwrap().all().unwrap().len(), 1);
}
