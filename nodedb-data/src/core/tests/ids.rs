//! Row ids: assignment, reuse and exhaustion.

use std::sync::Arc;

use nodedb_bridge::plan::{OnConflict, Outcome, RowAction, RowWrite};
use nodedb_types::{IndexId, ShardId, SqlState, Surrogate};

use super::checkpoints::{checkpoint, index_steps};
use super::machine::{Machine, Node, encode, fails, index_on_n, index_on_t, with_collection};
use super::model::DeleteIt;
use crate::io::sim::TearVariant;
use crate::store::ids::IdSpace;

/// 16 ids for each of four shards.
const SPACE: IdSpace = IdSpace {
    ids_per_range: 4,
    id_ranges: 16,
};
const SHARD: ShardId = ShardId(1);
const IDS: usize = 16;

fn small(seed: u64) -> Machine {
    let mut machine = Machine::new(seed, 4);
    machine.space = SPACE;
    machine
}

/// Keys of the shard.
fn keys(node: &Node, count: usize) -> Vec<i64> {
    let of_shard = |id: &i64| node.place(*id).0 == SHARD;
    (0..).filter(of_shard).take(count).collect()
}

fn insert(node: &mut Node, id: i64) -> Result<Surrogate, SqlState> {
    let row = node.insert(id, Some(id as i32), "a row", OnConflict::Fail);
    let answer = node.write(vec![row]).unwrap();
    answer.result.map_err(|failure| failure.code())?;
    Ok(node.version_of(id).unwrap().unwrap().0)
}

fn delete(node: &mut Node, ids: &[i64]) {
    let row = |id: &i64| {
        let (shard, key) = node.place(*id);
        let action = RowAction::Rewrite(Arc::new(DeleteIt));
        RowWrite { shard, key, action }
    };
    let rows = ids.iter().map(row).collect();
    node.write(rows).unwrap().result.unwrap();
}

#[test]
fn ids_of_deleted_rows_return_and_a_full_collection_refuses_rows() {
    let mut machine = small(1);
    let mut node = with_collection(&mut machine, 2);
    let keys = keys(&node, 2 * IDS);
    let mut ids: Vec<u32> = keys[..IDS]
        .iter()
        .map(|&key| insert(&mut node, key).unwrap().get())
        .collect();
    ids.sort_unstable();
    let own = (0..64).filter(|id| id / 4 % 4 == u32::from(SHARD.0));
    assert!(ids.into_iter().eq(own), "extents 1, 5, 9 and 13");

    let row = node.insert(keys[IDS], None, "one too many", OnConflict::Fail);
    let refused = node.write(vec![row]).unwrap();
    let failure = fails(&refused, SqlState::ProgramLimitExceeded);
    assert!(failure.message().contains("\"things\""), "{failure:?}");
    // Rows that are there can be changed, and other shards have ids.
    let row = node.put(keys[0], Some(7), "changed");
    node.write(vec![row]).unwrap().result.unwrap();
    let elsewhere = (0..).find(|&id| node.place(id).0 != SHARD).unwrap();
    insert(&mut node, elsewhere).unwrap();

    let gone = node.version_of(keys[3]).unwrap().unwrap().0;
    delete(&mut node, &keys[3..4]);
    assert_eq!(insert(&mut node, keys[IDS]), Ok(gone));
    assert_eq!(node.get(keys[3]).unwrap(), None);
    assert_eq!(node.get(keys[IDS]).unwrap().unwrap().1, "a row");

    // The log gives the same ids, and so does a checkpoint.
    for with_checkpoint in [false, true] {
        if with_checkpoint {
            checkpoint(&mut node).unwrap();
        }
        drop(node);
        machine.restart(TearVariant::TearLast);
        node = machine.start(1).unwrap();
        assert_eq!(node.version_of(keys[IDS]).unwrap().unwrap().0, gone);
        let full = insert(&mut node, keys[3]);
        assert_eq!(full, Err(SqlState::ProgramLimitExceeded));
        assert!(node.check().unwrap().is_empty());
    }
}

#[test]
fn an_id_does_not_return_while_a_snapshot_reads_its_row() {
    let mut machine = small(2);
    let mut node = with_collection(&mut machine, 1);
    let keys = keys(&node, 2 * IDS);
    for &key in &keys[..IDS] {
        insert(&mut node, key).unwrap();
    }
    let reader = node.slot.acquire();
    delete(&mut node, &keys[..IDS]);
    for &key in &keys[IDS..] {
        let full = insert(&mut node, key);
        assert_eq!(full, Err(SqlState::ProgramLimitExceeded));
    }
    for &key in &keys[..IDS] {
        let seen = node.get_at(key, reader.snapshot()).unwrap().unwrap();
        assert_eq!(seen, Some((Some(key as i32), "a row".to_owned())));
    }
    drop(reader);
    let later = node.slot.acquire();
    for &key in &keys[IDS..] {
        insert(&mut node, key).unwrap();
    }
    // The new rows are not those that had their ids before.
    for &key in &keys {
        assert_eq!(node.get_at(key, later.snapshot()).unwrap().unwrap(), None);
    }
    assert_eq!(node.all().unwrap().len(), IDS);
}

#[test]
fn an_id_belongs_to_a_prepared_transaction_until_that_is_aborted() {
    let mut machine = small(3);
    let mut node = with_collection(&mut machine, 2);
    let keys = keys(&node, IDS + 2);
    for &key in &keys[..IDS - 1] {
        insert(&mut node, key).unwrap();
    }
    let (mine, other) = (keys[IDS - 1], keys[IDS]);
    let row = encode(mine, None, "prepared");
    let staged = node.stage(&[(mine, Some(row.clone()))]).unwrap();
    node.prepare(&staged).unwrap().unwrap();
    let full = insert(&mut node, other);
    assert_eq!(full, Err(SqlState::ProgramLimitExceeded));
    node.finish_transaction(&staged, Outcome::Aborted).unwrap();
    insert(&mut node, other).unwrap();
    delete(&mut node, &[other]);

    // One that a crash leaves without an outcome is aborted, one that was decided has its row.
    for is_decided in [false, true] {
        let staged = node.stage(&[(mine, Some(row.clone()))]).unwrap();
        node.prepare(&staged).unwrap().unwrap();
        if is_decided {
            node.decide(&staged).unwrap();
        }
        drop(node);
        machine.restart(TearVariant::LoseUnsynced);
        node = machine.start(1).unwrap();
        assert_eq!(node.get(mine).unwrap().is_some(), is_decided);
        if is_decided {
            assert_eq!(
                insert(&mut node, other),
                Err(SqlState::ProgramLimitExceeded)
            )
        } else {
            insert(&mut node, other).unwrap();
            delete(&mut node, &[other]);
        }
    }
}

#[test]
fn a_statement_that_finds_too_few_ids_keeps_none() {
    let mut machine = small(4);
    let mut node = with_collection(&mut machine, 1);
    let keys = keys(&node, IDS + 1);
    for _ in 0..3 {
        let rows = keys.iter().map(|&id| node.put(id, None, "x")).collect();
        let refused = node.write(rows).unwrap();
        fails(&refused, SqlState::ProgramLimitExceeded);
        let rows: Vec<_> = keys[1..]
            .iter()
            .map(|&id| node.put(id, None, "x"))
            .collect();
        node.write(rows).unwrap().result.unwrap();
        assert_eq!(node.all().unwrap().len(), IDS);
        delete(&mut node, &keys[1..]);
    }
}

#[test]
fn indexes_take_a_row_that_has_the_id_of_another_one() {
    let mut machine = small(5);
    machine.checkpoint_units = 300;
    let mut node = with_collection(&mut machine, 1);
    let by_n = IndexId(1);
    for definition in [index_on_n(by_n), index_on_t(IndexId(2))] {
        for step in index_steps(definition) {
            node.schema(step).unwrap().unwrap();
        }
    }
    // A queue: for each row that comes one goes, so that every id returns many times.
    let live = IDS - 2;
    let keys = keys(&node, 12 * IDS);
    for (n, &key) in keys.iter().enumerate() {
        insert(&mut node, key).unwrap();
        if let Some(oldest) = n.checked_sub(live) {
            delete(&mut node, &keys[oldest..=oldest]);
        }
        if n % IDS == 0 {
            assert!(node.check().unwrap().is_empty());
            let rows = node.all().unwrap().len() as u64;
            assert_eq!(node.count(by_n, 0, i32::MAX).unwrap(), rows);
        }
    }
    drop(node);
    machine.restart(TearVariant::Subset);
    let mut node = machine.start(2).unwrap();
    assert!(node.check().unwrap().is_empty());
    assert_eq!(node.all().unwrap().len(), live);
}
