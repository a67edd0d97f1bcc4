//! Loads without a transaction: each request is one commit.

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_bridge::plan::{LoadRow, LoadRows, RowList};
use nodedb_bridge::request::Op;
use nodedb_types::{CoreId, IndexId, ShardId, SqlState};

use super::checkpoints::index_steps;
use super::machine::{
    Answer, COLLECTION, Machine, Node, encode, fails, index_on_n, with_collection,
};
use crate::io::sim::TearVariant;

fn load(node: &mut Node, ids: impl IntoIterator<Item = i64>) -> Answer {
    let mut shards: BTreeMap<ShardId, RowList> = BTreeMap::new();
    for id in ids {
        let ((shard, key), row) = (node.place(id), encode(id, Some(id as i32), "loaded"));
        shards.entry(shard).or_default().push(LoadRow {
            key: &key,
            row: &row,
            line: 0,
        });
    }
    let rows = LoadRows {
        collection: COLLECTION,
        relation: Arc::default(),
        shards: shards.into_iter().collect(),
    };
    node.call(CoreId(0), Op::Load(rows)).unwrap()
}

#[test]
fn a_load_without_a_transaction_commits_all_rows_or_none() {
    let index = IndexId(5);
    for page_faults in [false, true] {
        let mut machine = Machine::new(31, 4);
        machine.page_faults = page_faults;
        let mut node = with_collection(&mut machine, 1);
        load(&mut node, (0..200).step_by(2)).result.unwrap();
        // An index whose build has not begun needs no entries yet.
        let [add, build, publish] = index_steps(index_on_n(index));
        node.schema(add).unwrap().unwrap();
        load(&mut node, (1..100).rev().step_by(2)).result.unwrap();
        node.schema(build).unwrap().unwrap();
        node.schema(publish).unwrap().unwrap();

        // A key of an earlier request, the greatest key, and a key of the same request.
        for duplicate in [7, 198, 250] {
            let refused = load(&mut node, (200..300).chain([duplicate]));
            let failure = fails(&refused, SqlState::UniqueViolation);
            let detail = format!("Key (id)=({duplicate}) already exists.");
            assert_eq!(failure.detail(), Some(&detail[..]));
        }
        assert_eq!(node.all().unwrap().len(), 150);
        load(&mut node, 200..300).result.unwrap();

        let rows = node.all().unwrap();
        assert_eq!(rows.len(), 250);
        drop(node);
        machine.restart(TearVariant::LoseUnsynced);
        let mut node = machine.start(2).unwrap();
        assert_eq!(node.all().unwrap(), rows);
        assert_eq!(node.count(index, 0, 300).unwrap(), 250);
        assert!(node.check().unwrap().is_empty());
    }
}
