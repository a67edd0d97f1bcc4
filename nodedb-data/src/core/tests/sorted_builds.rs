//! Index builds with several sorted runs on each shard: beside writers and checkpoints, cancelled, and cut by a power loss.

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_bridge::plan::SchemaStep;
use nodedb_bridge::reply::{Frame, ReplyReader};
use nodedb_bridge::request::Op;
use nodedb_types::{CoreId, IndexId};

use super::checkpoints::{checkpoint, deletion, index_steps};
use super::machine::{Machine, Node, index_on_n, seeds, with_collection};
use crate::io::sim::{Rng, TearVariant};
use crate::store::buffer_pool::PageKind;

const INDEX: IndexId = IndexId(5);
/// Each of the four shards gets more entries than a run has.
const ROWS: i64 = 20_000;
const VALUES: u64 = 3_000;

/// The column `n` by id.
type Model = BTreeMap<i64, Option<i32>>;

fn any_value(rng: &mut Rng) -> Option<i32> {
    (!rng.chance(1, 20)).then(|| rng.below(VALUES) as i32)
}

fn filled(machine: &mut Machine, rng: &mut Rng) -> (Node, Model) {
    let mut node = with_collection(machine, 1);
    let model: Model = (0..ROWS).map(|id| (id, any_value(rng))).collect();
    for from in (0..ROWS).step_by(50) {
        let rows = (from..from + 50).map(|id| node.put(id, model[&id], "t"));
        let rows = rows.collect();
        node.write(rows).unwrap().result.unwrap();
    }
    (node, model)
}

/// Adds an index on these columns, and starts its build.
fn start_build(node: &mut Node, id: IndexId, columns: &[usize]) -> ReplyReader {
    let mut index = index_on_n(id);
    Arc::make_mut(&mut index).columns = columns.to_vec();
    let [add, build, _] = index_steps(index);
    node.schema(add).unwrap().unwrap();
    node.send(CoreId(0), node.statement(), Op::Schema(build))
}

fn has_ended(build: &mut ReplyReader) -> bool {
    while let Some(frame) = build.take() {
        match frame {
            Frame::End(_) => return true,
            Frame::Failed(failure) => panic!("{failure:?}"),
            _ => {}
        }
    }
    false
}

/// Whether some shard has read all its rows, and has not stored all their entries yet.
fn is_merging(node: &Node, id: IndexId) -> bool {
    let parts = node.cores[0].state.index_parts(id).unwrap();
    parts
        .iter()
        .any(|(_, part)| part.built.get() == u32::MAX && !part.is_complete())
}

/// Runs a build until it is in the middle of a merge.
fn until_merging(node: &mut Node, build: &mut ReplyReader, id: IndexId) {
    let merges = |node: &mut Node| {
        assert!(!has_ended(build), "a merge takes several turns");
        is_merging(node, id)
    };
    node.until(merges).unwrap();
}

/// Inserts, updates or deletes a few rows in one commit.
fn change(node: &mut Node, model: &mut Model, rng: &mut Rng) {
    let (first, mut rows) = (rng.below(ROWS as u64) as i64, Vec::new());
    for id in (0..8).map(|at| (first + at * 2_711) % (ROWS + 2_000)) {
        if rng.chance(1, 4) {
            model.remove(&id);
            rows.push(deletion(node, id));
        } else {
            let value = any_value(rng);
            model.insert(id, value);
            rows.push(node.put(id, value, "changed"));
        }
    }
    node.write(rows).unwrap().result.unwrap();
}

fn assert_right(node: &mut Node, model: &Model, id: IndexId) {
    for (low, high) in [(0, VALUES as i32), (17, 17), (1_000, 1_500)] {
        let values = model.values().flatten();
        let inside = values.filter(|value| (low..=high).contains(*value));
        assert_eq!(node.count(id, low, high).unwrap(), inside.count() as u64);
    }
    assert!(node.check().unwrap().is_empty());
}

#[test]
fn a_sorted_build_survives_writers_and_checkpoints() {
    for seed in seeds(6) {
        let (mut machine, mut rng) = (Machine::new(seed, 4), Rng::new(seed));
        machine.page_faults = seed % 2 == 1;
        let (mut node, mut model) = filled(&mut machine, &mut rng);
        for (id, columns) in [(INDEX, &[1][..]), (IndexId(6), &[2, 1][..])] {
            let mut build = start_build(&mut node, id, columns);
            // The first write meets the merge of the first shard, and later ones all phases of the others.
            until_merging(&mut node, &mut build, id);
            while !has_ended(&mut build) {
                change(&mut node, &mut model, &mut rng);
                if rng.chance(1, 8) {
                    node.cores[0].checkpoint();
                }
            }
            node.schema(SchemaStep::PublishIndex(id)).unwrap().unwrap();
        }
        assert_right(&mut node, &model, INDEX);
        change(&mut node, &mut model, &mut rng);
        drop(node);
        machine.restart(TearVariant::Subset);
        assert_right(&mut machine.start(2).unwrap(), &model, INDEX);
    }
}

#[test]
fn a_checkpoint_keeps_no_index_that_is_half_merged() {
    let (mut machine, mut rng) = (Machine::new(21, 4), Rng::new(21));
    let (mut node, mut model) = filled(&mut machine, &mut rng);
    let mut build = start_build(&mut node, INDEX, &[1]);
    until_merging(&mut node, &mut build, INDEX);
    // The build stays where it is, with its runs and some leaves.
    drop(build);
    change(&mut node, &mut model, &mut rng);
    checkpoint(&mut node).unwrap();
    assert!(is_merging(&node, INDEX));
    drop(node);
    machine.restart(TearVariant::LoseUnsynced);
    let mut node = machine.start(1).unwrap();
    for step in index_steps(index_on_n(INDEX)) {
        node.schema(step).unwrap().unwrap();
    }
    assert_right(&mut node, &model, INDEX);
}

#[test]
fn a_build_that_is_cancelled_in_a_merge_can_be_continued_or_dropped() {
    let (mut machine, mut rng) = (Machine::new(22, 4), Rng::new(22));
    let (mut node, mut model) = filled(&mut machine, &mut rng);
    for is_continued in [false, true] {
        let mut build = start_build(&mut node, INDEX, &[1]);
        until_merging(&mut node, &mut build, INDEX);
        drop(build);
        change(&mut node, &mut model, &mut rng);
        let [_, build, publish] = index_steps(index_on_n(INDEX));
        assert!(node.schema(publish.clone()).unwrap().is_err());
        if is_continued {
            // On a follower, too, several tasks work on one index.
            let send = |_| node.send(CoreId(0), node.statement(), Op::Schema(build.clone()));
            let mut builds: Vec<ReplyReader> = (0..2).map(send).collect();
            let have_ended = |_: &mut Node| {
                builds.retain_mut(|build| !has_ended(build));
                builds.is_empty()
            };
            node.until(have_ended).unwrap();
            node.schema(publish).unwrap().unwrap();
            assert_right(&mut node, &model, INDEX);
        } else {
            node.schema(SchemaStep::DropIndex(INDEX)).unwrap().unwrap();
            let pool = node.cores[0].state.buffer_pool.clone();
            node.until(|_| pool.held(PageKind::Indexes) == 0).unwrap();
        }
    }
}
