//! Columnar storage: rows are converted when they stop changing, and read and change like any
//! others.

use std::collections::BTreeMap;

use nodedb_bridge::plan::{RowAction, SchemaStep};
use nodedb_types::limits::ROW_BYTES_MAX;
use nodedb_types::{Collection, Column, DataType, Engine, IndexId, Value, row};

use super::checkpoints::{checkpoint, deletion, index_steps};
use super::machine::{COLLECTION, Cells, Machine, Node, index_on_n, index_on_t, with_collection};
use crate::io::sim::{Rng, TearVariant};
use crate::store::ids::IdSpace;

type Model = BTreeMap<i64, Cells>;

const ROWS: i64 = 600;
const INDEX: IndexId = IndexId(5);

fn machine(seed: u64) -> Machine {
    let mut machine = Machine::new(seed, 4);
    machine.engine = Engine::Columnar;
    machine.space = IdSpace {
        ids_per_range: 128,
        id_ranges: 64,
    };
    machine
}

fn write(node: &mut Node, model: &mut Model, rows: impl Iterator<Item = (i64, Option<Cells>)>) {
    for (id, row) in rows {
        let write = match &row {
            Some((n, text)) => node.put(id, *n, text),
            None => deletion(node, id),
        };
        node.write(vec![write]).unwrap().result.unwrap();
        match row {
            Some(row) => model.insert(id, row),
            None => model.remove(&id),
        };
    }
}

fn columnar(node: &Node) -> u64 {
    let shards = node
        .cores
        .iter()
        .flat_map(|core| core.state.shards.values());
    let tables = shards.filter_map(|shard| shard.table(COLLECTION));
    tables.map(|table| table.columnar_row_count()).sum()
}

fn logged_bytes(node: &Node) -> usize {
    node.cores.iter().map(|core| core.row_bytes()).sum()
}

fn rest(node: &mut Node) {
    (0..3000).for_each(|_| node.step());
}

fn cells(rng: &mut Rng, round: i32) -> Cells {
    let n = rng.chance(9, 10).then(|| round + rng.below(20) as i32);
    (n, format!("text {} of {round}", rng.below(30)))
}

#[test]
fn rows_become_columnar_and_stay_what_they_are() {
    for (page_faults, has_hidden_keys) in
        [(false, false), (true, false), (false, true), (true, true)]
    {
        let mut machine = machine(3);
        machine.page_faults = page_faults;
        machine.has_hidden_keys = has_hidden_keys;
        let mut node = with_collection(&mut machine, 2);
        let (mut rng, mut model) = (Rng::new(9), Model::new());
        let rows: Vec<_> = (0..ROWS).map(|id| (id, Some(cells(&mut rng, 0)))).collect();
        write(&mut node, &mut model, rows.into_iter());
        rest(&mut node);
        // Of each id range, two in a shard, fewer rows than a sixteenth of its ids may stay in the
        // log.
        let few = 2 * 4 * 128 / 16;
        assert!(
            columnar(&node) > ROWS as u64 - few,
            "{} rows",
            columnar(&node)
        );
        assert!(logged_bytes(&node) < 4 * 128 / 16 * 128);
        assert_eq!(node.all().unwrap(), model);
        for definition in [index_on_n(INDEX), index_on_t(IndexId(6))] {
            for step in index_steps(definition) {
                node.schema(step).unwrap().unwrap();
            }
        }

        // An old snapshot still reads the columnar version.
        let slot = node.slot.clone();
        let guard = slot.acquire();
        let before = model.clone();
        let changed: Vec<_> = (0..ROWS)
            .filter(|id| id % 3 > 0)
            .map(|id| (id, (id % 3 == 1).then(|| cells(&mut rng, 50))))
            .collect();
        write(&mut node, &mut model, changed.into_iter());
        rest(&mut node);
        assert_eq!(node.all_at(guard.snapshot()).unwrap(), before);
        for id in (0..ROWS).step_by(7) {
            let found = node.get_at(id, guard.snapshot()).unwrap();
            assert_eq!(found.unwrap().as_ref(), before.get(&id), "row {id}");
        }
        drop(guard);
        assert_eq!(node.all().unwrap(), model);
        assert!(node.check().unwrap().is_empty());

        // The same from a checkpoint, from the log, and from both.
        for round in 0..3 {
            if round != 1 {
                checkpoint(&mut node).unwrap();
            }
            let more: Vec<_> = (round * 100..round * 100 + 40)
                .map(|id| (id, Some(cells(&mut rng, 70))))
                .collect();
            write(&mut node, &mut model, more.into_iter());
            drop(node);
            machine.restart(TearVariant::LoseUnsynced);
            node = machine.start([1, 4, 2][round as usize]).unwrap();
            assert_eq!(node.all().unwrap(), model);
            assert!(node.check().unwrap().is_empty());
            rest(&mut node);
            assert!(columnar(&node) > model.len() as u64 - few);
            assert_eq!(node.all().unwrap(), model);
        }

        // Few rows are left of an id range: they are rows again, and their ids return.
        let gone: Vec<_> = model.keys().filter(|id| *id % 97 != 0).collect();
        let gone: Vec<_> = gone.into_iter().map(|&id| (id, None)).collect();
        write(&mut node, &mut model, gone.into_iter());
        rest(&mut node);
        assert_eq!(columnar(&node), 0);
        assert_eq!(node.all().unwrap(), model);
        let again: Vec<_> = (0..ROWS)
            .map(|id| (id, Some(cells(&mut rng, 90))))
            .collect();
        write(&mut node, &mut model, again.into_iter());
        rest(&mut node);
        assert_eq!(node.all().unwrap(), model);
        assert!(node.check().unwrap().is_empty());

        node.schema(SchemaStep::DropCollection(COLLECTION))
            .unwrap()
            .unwrap();
        rest(&mut node);
        assert_eq!(logged_bytes(&node), 0);
        checkpoint(&mut node).unwrap();
    }
}

#[test]
fn rows_that_compaction_moves_during_their_conversion_become_columnar() {
    let mut machine = machine(3);
    let (mut node, mut model) = (with_collection(&mut machine, 1), Model::new());
    // The snapshot delays the conversion until all rows are there, as the commit of a load does.
    let slot = node.slot.clone();
    let guard = slot.acquire();
    // About 40 rows fit a segment of the log, so segments cross the borders of id ranges.
    let rows = (0..2 * ROWS).map(|id| (id, Some((None, "x".repeat(1500)))));
    write(&mut node, &mut model, rows);
    drop(guard);
    (0..4).for_each(|_| rest(&mut node));
    let shards = node.cores[0].state.shards.values();
    for table in shards.filter_map(|shard| shard.table(COLLECTION)) {
        let logged = table.rows() - table.columnar_row_count();
        // No row has the id 0.
        let in_last_range = (table.rows() + u64::from(table.shard.0 == 0)) % 128;
        assert!(logged == 0 || logged == in_last_range, "{logged} rows");
    }
    assert_eq!(node.all().unwrap(), model);
    assert!(node.check().unwrap().is_empty());
}

#[test]
fn a_row_that_added_columns_make_too_long_for_the_row_log_stays_in_its_row_group() {
    let mut machine = machine(3);
    let (mut node, mut model) = (with_collection(&mut machine, 1), Model::new());
    let long = (None, "x".repeat(ROW_BYTES_MAX - 100));
    let mut wider = Collection::clone(&machine.collection());
    wider
        .columns
        .push(Column::new("more", DataType::Text(None)));
    let types = wider.types();
    let encoded =
        |id, more| row::encode(&[Value::Int8(id), Value::Null, Value::Null, more], &types).unwrap();
    wider.added = Some(encoded(0, Value::Text("d".repeat(4000))).into());
    write(&mut node, &mut model, [(0, Some(long))].into_iter());
    node.schema(SchemaStep::CreateCollection(wider.into()))
        .unwrap()
        .unwrap();
    for id in 1..100 {
        let mut put = node.put(id, None, "");
        put.action = RowAction::Put {
            row: encoded(id, Value::Null).into(),
        };
        node.write(vec![put]).unwrap().result.unwrap();
    }
    rest(&mut node);
    write(&mut node, &mut model, (1..100).map(|id| (id, None)));
    rest(&mut node);
    assert_eq!(columnar(&node), 1);
    assert_eq!(node.all().unwrap(), model);
}
