//! Compaction keeps the row logs near the size of their live rows, under concurrent reads and
//! crashes.

use std::collections::BTreeMap;

use super::checkpoints::{bytes_in, checkpoint, deletion};
use super::machine::{Cells, Machine, Node, seeds, with_collection};
use crate::io::sim::{Rng, TearVariant};

type Model = BTreeMap<i64, Cells>;

const KEYS: i64 = 200;
/// Rows of a statement.
const BATCH: usize = 20;

fn cells(rng: &mut Rng, round: i32) -> Cells {
    (Some(round), "x".repeat(1000 + rng.below(3000) as usize))
}

/// Writes the rows, [`BATCH`] in a statement; `None` when the power fails.
fn write(node: &mut Node, model: &mut Model, rows: &[(i64, Option<Cells>)]) -> Option<()> {
    let core_of = |node: &Node, id| node.core_of(node.place(id).0);
    let mut rows = rows.to_vec();
    rows.sort_by_key(|(id, _)| core_of(node, *id));
    let by_core = rows.chunk_by(|(a, _), (b, _)| core_of(node, *a) == core_of(node, *b));
    let statements: Vec<_> = by_core.flat_map(|rows| rows.chunks(BATCH)).collect();
    for rows in statements {
        let writes = rows.iter().map(|(id, row)| match row {
            Some((n, text)) => node.put(*id, *n, text),
            None => deletion(node, *id),
        });
        let writes = writes.collect();
        node.write(writes)?.result.unwrap();
        for (id, row) in rows {
            match row {
                Some(row) => model.insert(*id, row.clone()),
                None => model.remove(id),
            };
        }
    }
    Some(())
}

/// Steps until nothing of the past is kept and compaction has done its work.
fn wait_for_compaction(node: &mut Node) -> Option<()> {
    for _ in 0..2_000 {
        node.step();
    }
    checkpoint(node)?;
    // Space that the first one no longer names is free when the second one has ended.
    checkpoint(node)
}

#[test]
fn the_store_stays_near_the_size_of_what_lives() {
    let mut machine = Machine::new(61, 4);
    machine.checkpoint_units = 20_000;
    let mut node = with_collection(&mut machine, 1);
    let (mut rng, mut model) = (Rng::new(3), Model::new());
    let mut next = KEYS;
    for round in 0..40 {
        // Nine of ten rows change.
        let changed = (0..KEYS).filter(|_| round == 0 || rng.chance(9, 10));
        let changed: Vec<_> = changed.collect();
        let rows = changed
            .into_iter()
            .map(|id| (id, Some(cells(&mut rng, round))));
        write(&mut node, &mut model, &rows.collect::<Vec<_>>()).unwrap();
        // As in a queue, most new rows are soon deleted.
        let new = next..next + KEYS;
        next = new.end;
        let rows = new.clone().map(|id| (id, Some(cells(&mut rng, round))));
        write(&mut node, &mut model, &rows.collect::<Vec<_>>()).unwrap();
        let gone = new.filter(|id| id % 50 != 0).map(|id| (id, None));
        write(&mut node, &mut model, &gone.collect::<Vec<_>>()).unwrap();
        if round % 10 == 9 {
            wait_for_compaction(&mut node).unwrap();
            let live: usize = model.values().map(|(_, text)| text.len()).sum();
            let store = bytes_in(&machine, "/store");
            assert!(
                store < 4 * live as u64 + (2 << 20),
                "round {round}: {store} bytes for {live} that live"
            );
            assert!(node.cores[0].row_bytes() < live * 5 / 4);
        }
    }
    assert_eq!(node.all().unwrap(), model);
    drop(node);
    machine.restart(TearVariant::LoseUnsynced);
    let mut node = machine.start(2).unwrap();
    assert_eq!(node.all().unwrap(), model);
    assert!(node.check().unwrap().is_empty());
}

/// Overwrites most rows a few times while an old snapshot is read; `None` when the power fails.
fn overwrite(node: &mut Node, model: &mut Model, rng: &mut Rng) -> Option<()> {
    let slot = node.slot.clone();
    let guard = slot.acquire();
    let before = model.clone();
    for round in 0..3 {
        let ids = (0..KEYS).filter(|_| rng.chance(4, 5));
        let ids: Vec<_> = ids.collect();
        let rows = ids.into_iter().map(|id| {
            let is_gone = model.contains_key(&id) && rng.chance(1, 6);
            (id, (!is_gone).then(|| cells(rng, round)))
        });
        let rows: Vec<_> = rows.collect();
        write(node, model, &rows)?;
        for _ in 0..10 {
            let id = rng.below(KEYS as u64) as i64;
            let found = node.get_at(id, guard.snapshot())?;
            assert_eq!(found.unwrap().as_ref(), before.get(&id), "row {id}");
        }
    }
    drop(guard);
    Some(())
}

#[test]
fn rows_are_moved_under_readers_and_crashes() {
    for seed in seeds(6) {
        let mut machine = Machine::new(seed, 4);
        machine.page_faults = seed % 2 == 0;
        machine.checkpoint_units = 5_000;
        machine.history_bytes_max = 64 << 20;
        let (mut rng, mut model) = (Rng::new(seed), Model::new());
        let mut node = with_collection(&mut machine, 2);
        for round in 0..8 {
            machine
                .disk
                .crash_at(machine.disk.operations() + 20 + rng.below(400));
            let mut after = model.clone();
            let done = overwrite(&mut node, &mut after, &mut rng);
            drop(node);
            machine.restart(TearVariant::ALL[round % 3]);
            node = machine.start(1 + (round % 3) as u16).unwrap();
            let found = node.all().unwrap();
            // Only the statement in flight may differ from `after`.
            let differs = |id: &i64| found.get(id) != after.get(id);
            let ids: Vec<i64> = (0..KEYS).filter(differs).collect();
            assert!(ids.len() <= BATCH, "seed {seed}, round {round}: {ids:?}");
            assert!(done.is_none() || ids.is_empty());
            assert!(node.check().unwrap().is_empty());
            model = found;
        }
    }
}

/// Memory for rows and keys.
const LIMIT: usize = 1 << 20;

#[test]
fn rows_are_moved_no_faster_than_checkpoints_write_them() {
    let mut machine = Machine::new(63, 4);
    machine.buffer_pool_bytes_max = LIMIT;
    let mut node = with_collection(&mut machine, 1);
    let (mut rng, mut model) = (Rng::new(5), Model::new());
    let rows = (0..3000).map(|id| (id, Some(cells(&mut rng, 0))));
    write(&mut node, &mut model, &rows.collect::<Vec<_>>()).unwrap();
    checkpoint(&mut node).unwrap();
    // Nothing is written after this, so nobody else asks for checkpoints.
    let gone = (0..3000).filter(|id| id % 5 > 1).map(|id| (id, None));
    write(&mut node, &mut model, &gone.collect::<Vec<_>>()).unwrap();
    let mut most = 0;
    for _ in 0..20_000 {
        node.step();
        most = most.max(node.cores[0].pages().unwritten_bytes);
    }
    assert!(
        most < 2 * LIMIT as u64,
        "{most} bytes wait for a checkpoint"
    );
    assert_eq!(node.all().unwrap(), model);
}
