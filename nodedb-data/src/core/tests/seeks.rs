//! Seeks return what a scan of all rows at the same snapshot has, whatever has changed since.

use std::ops::Bound;
use std::sync::Arc;

use nodedb_bridge::op::seek::{Seek, SeekColumn, SeekRange, SeekRows, SeekShape};
use nodedb_bridge::plan::{Direction, SchemaStep};
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::Op;
use nodedb_types::schema::ColumnOrder;
use nodedb_types::{CommitTs, CoreId, DataType, IndexId, Value};

use super::machine::{COLLECTION, Machine, Node, index_on_n, with_collection};
use crate::io::sim::Rng;

const INDEX: IndexId = IndexId(5);

/// Seeks the rows whose `n` (with `index`) or whose key lies between the two numbers of each range, and returns the keys
/// of each range's rows. Returns `None` if the core declines.
fn seek(
    node: &mut Node,
    index: Option<IndexId>,
    descending: bool,
    ranges: &[(i32, i32, u32)],
    at: CommitTs,
) -> Option<Vec<Vec<i64>>> {
    let (position, data_type) = index.map_or((0, DataType::Int8), |_| (1, DataType::Int4));
    let shape = SeekShape {
        collection: COLLECTION,
        index,
        is_by_key: false,
        direction: if descending {
            Direction::Descending
        } else {
            Direction::Ascending
        },
        order: vec![SeekColumn {
            position,
            data_type,
            order: ColumnOrder {
                descending,
                nulls_first: descending,
            },
        }],
        walked: 1,
        takes_any_ties: false,
        is_by_id: false,
        tested: Vec::new(),
        columns: vec![0],
    };
    let mut seek = Seek::new(Arc::new(shape), ranges.len());
    for (&(low, high, limit), group) in ranges.iter().zip(0..) {
        let ends = [low, high].map(|n| Bound::Included(Value::Int4(n).coerce(&data_type).unwrap()));
        let bounds = seek.between(&[], ColumnOrder::default(), &ends).unwrap();
        seek.ranges.push(SeekRange {
            bounds,
            shard: None,
            group,
            limit,
        });
    }
    let statement = node.statement_at(at);
    let op = Op::Seek(Arc::new(seek), SeekRows::default());
    let reader = node.send(CoreId(0), statement, op);
    let answer = node.finish(reader).unwrap();
    answer.result.as_ref().unwrap();
    let Some(Frame::Found(found)) = answer.frames.first() else {
        return None;
    };
    let mut groups = vec![Vec::new(); ranges.len()];
    for row in &found.rows {
        let id = found.values(*row).next().flatten().unwrap();
        let id = i64::from_le_bytes(id.of(&found.bytes).try_into().unwrap());
        groups[row.group as usize].push(id);
    }
    Some(groups)
}

fn put(node: &mut Node, rng: &mut Rng, id: i64) {
    let n = Some(rng.below(24) as i32).filter(|n| *n < 20);
    let row = node.put(id, n, "t");
    node.write(vec![row]).unwrap().result.unwrap();
}

fn with_index(machine: &mut Machine) -> Node {
    let mut node = with_collection(machine, 1);
    let build = SchemaStep::BuildIndex {
        index: INDEX,
        snapshot: CommitTs(0),
    };
    let added = SchemaStep::AddIndex(index_on_n(INDEX));
    for step in [added, build, SchemaStep::PublishIndex(INDEX)] {
        node.schema(step).unwrap().unwrap();
    }
    node
}

#[test]
fn ranges_have_the_first_rows_of_their_snapshot() {
    let mut machine = Machine::new(3, 4);
    if machine.collection().engine.has_columns() {
        return;
    }
    let (mut node, mut rng) = (with_index(&mut machine), Rng::new(3));
    (0..60).for_each(|id| put(&mut node, &mut rng, id));
    let guard = node.slot.acquire();
    let at = guard.snapshot();
    let rows = node.all_at(at).unwrap();
    for round in 0..40 {
        let (index, descending) = ((round % 2 == 0).then_some(INDEX), round % 4 < 2);
        let ranges = [0; 3].map(|_: u8| {
            let low = rng.below(20) as i32;
            (low, low + rng.below(12) as i32 - 1, 1 + rng.below(9) as u32)
        });
        let expected = ranges.map(|(low, high, limit)| {
            let values = rows.iter().filter_map(|(id, (n, _))| match index {
                Some(_) => n.map(|n| (n, *id)),
                None => Some((*id as i32, *id)),
            });
            let mut own = Vec::from_iter(values.filter(|(n, _)| (low..=high).contains(n)));
            own.sort_by_key(|(n, id)| (if descending { -*n } else { *n }, *id));
            Vec::from_iter(own.iter().take(limit as usize).map(|(_, id)| *id))
        });
        let found = seek(&mut node, index, descending, &ranges, at);
        assert_eq!(found, Some(expected.to_vec()), "{ranges:?} in {index:?}");
        let id = rng.below(70) as i64;
        put(&mut node, &mut rng, id);
    }
    let too_many = [(0, 100, u32::MAX); 20];
    assert_eq!(seek(&mut node, None, false, &too_many, at), None);
}

#[test]
fn prefix_filters_are_built_after_misses_and_follow_the_writes() {
    let mut machine = Machine::new(5, 4);
    if machine.collection().engine.has_columns() {
        return;
    }
    let (mut node, mut rng) = (with_index(&mut machine), Rng::new(5));
    let mut present = std::collections::BTreeSet::new();
    for _ in 0..300 {
        let n = rng.below(1000) as i32;
        present.insert(n);
        let row = node.put(n.into(), Some(n), "t");
        node.write(vec![row]).unwrap().result.unwrap();
        let at = node.slot.acquire().snapshot();
        let keys = [n, rng.below(1000) as i32];
        let expected = keys.map(|n| Vec::from_iter(present.get(&n).map(|n| i64::from(*n))));
        for index in [None, Some(INDEX)] {
            let found = seek(&mut node, index, false, &keys.map(|n| (n, n, 2)), at);
            assert_eq!(found, Some(expected.to_vec()), "{keys:?} in {index:?}");
        }
    }
    assert!(node.cores[0].state.buffer_pool.filter_bytes.get() > 0);
}
