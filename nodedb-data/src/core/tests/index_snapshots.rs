//! Index snapshots of all methods: a loaded snapshot with the replayed log agrees with the rows.

use std::sync::Arc;

use nodedb_bridge::expression::{Rewrite, RowRewrite};
use nodedb_bridge::plan::{RowAction, RowWrite, SchemaStep, WriteBatch};
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::Op;
use nodedb_types::geo::Geometry;
use nodedb_types::schema::IndexState;
use nodedb_types::{
    Collection, CollectionId, Column, CommitTs, CoreId, DataType, Engine, Index, IndexId, Result,
    SchemaVersion, Value, row,
};

use super::machine::{Machine, Node};
use crate::index::snapshot::VERSIONS_AHEAD;
use crate::io::sim::{Rng, TearVariant};

const WIDE: CollectionId = CollectionId(1030);
const TYPES: [DataType; 5] = [
    DataType::Int8,
    DataType::Int4,
    DataType::Text(None),
    DataType::Vector(Some(4)),
    DataType::Geography(None),
];
/// Methods and the columns that they index.
const INDEXES: [(&str, &[usize]); 5] = [
    ("btree", &[1]),
    ("fulltext", &[2]),
    ("hnsw", &[3]),
    ("rtree", &[4]),
    ("btree", &[2, 1]),
];
const WORDS: [&str; 6] = ["river", "stone", "quick", "harbour", "copper", "lantern"];

#[derive(Debug)]
struct DeleteIt;

impl RowRewrite for DeleteIt {
    fn rewrite(&self, _: &[u8], _: Option<&[u8]>) -> Result<Rewrite> {
        Ok(Rewrite::Delete)
    }
}

fn wide() -> Arc<Collection> {
    let column = |(n, data_type): (usize, &DataType)| Column::new(format!("c{n}"), *data_type);
    Arc::new(Collection {
        properties: Default::default(),
        id: WIDE,
        name: "wide".into(),
        engine: Engine::DocumentStrict,
        checks: Vec::new(),
        references: Vec::new(),
        key_name: None,
        added: None,
        at_commit: Default::default(),
        access: Default::default(),
        policies: Default::default(),
        is_audited: false,
        materialized: None,
        triggers: Vec::new(),
        options: Vec::new(),
        comments: Default::default(),
        version: SchemaVersion(1),
        columns: TYPES.iter().enumerate().map(column).collect(),
        key: vec![0],
    })
}

fn build_all(node: &mut Node) {
    for (n, (method, columns)) in INDEXES.iter().enumerate() {
        let id = IndexId(20 + n as u32);
        let index = Arc::new(Index {
            properties: Default::default(),
            id,
            name: (&*format!("wide_{n}")).into(),
            collection: WIDE,
            method: (*method).to_owned(),
            columns: columns.to_vec(),
            orders: Vec::new(),
            operator_class: (*method == "hnsw").then(|| "vector_l2_ops".to_owned()),
            options: Vec::new(),
            state: IndexState::WriteOnly,
            unique: None,
            condition: None,
            included: Vec::new(),
            comments: Default::default(),
        });
        let snapshot = CommitTs(0);
        for step in [
            SchemaStep::AddIndex(index),
            SchemaStep::BuildIndex {
                index: id,
                snapshot,
            },
            SchemaStep::PublishIndex(id),
        ] {
            node.schema(step).unwrap().unwrap();
        }
    }
}

fn row_of(id: i64, rng: &mut Rng) -> Vec<u8> {
    let mut word = || WORDS[rng.below(6) as usize];
    let text = format!("{} {} {}", word(), word(), word());
    let mut unit = || rng.below(1000) as f64 / 1000.0;
    let vector = (0..4).map(|_| unit() as f32).collect();
    let place = Geometry::point(unit() * 360.0 - 180.0, unit() * 180.0 - 90.0, 4326).unwrap();
    let mut values = vec![
        Value::Int8(id),
        Value::Int4(rng.below(50) as i32),
        Value::Text(text),
        Value::Vector(vector),
        Value::Geography(place.to_ewkb()),
    ];
    if rng.chance(1, 8) {
        values[rng.below(4) as usize + 1] = Value::Null;
    }
    row::encode(&values, &TYPES).unwrap()
}

/// Puts or deletes some rows.
fn change(node: &mut Node, rng: &mut Rng, steps: u64) {
    for _ in 0..steps {
        let id = rng.below(150) as i64;
        let (shard, key) = node.place(id);
        let action = if rng.chance(1, 4) {
            RowAction::Rewrite(Arc::new(DeleteIt))
        } else {
            RowAction::Put {
                row: row_of(id, rng).into(),
            }
        };
        let batch = WriteBatch {
            collection: WIDE,
            rows: vec![RowWrite { shard, key, action }],
            returning: None,
        };
        let core = node.core_of(shard);
        node.call(core, Op::Write(batch)).unwrap().result.unwrap();
    }
}

/// Rows of the collection, by the reports of all cores.
fn rows(node: &mut Node) -> u64 {
    let mut rows = 0;
    for core in 0..node.cores.len() {
        let answer = node.call(CoreId(core as u16), Op::Report).unwrap();
        match &answer.frames[..] {
            [Frame::Report(report)] => rows += report.rows,
            frames => panic!("{frames:?} is no report"),
        }
    }
    rows
}

fn check(node: &mut Node) {
    for core in 0..node.cores.len() {
        let op = Op::Check { collection: WIDE };
        let answer = node.call(CoreId(core as u16), op).unwrap();
        answer.result.as_ref().unwrap();
        assert!(answer.frames.is_empty(), "{:?}", answer.frames);
    }
}

#[test]
fn indexes_of_all_methods_come_back_from_their_snapshots() {
    for faults in [false, true] {
        let mut machine = Machine::new(51, 4);
        machine.page_faults = faults;
        machine.checkpoint_units = 2_000;
        let mut rng = Rng::new(7);
        let mut node = machine.start(2).unwrap();
        node.schema(SchemaStep::CreateCollection(wide()))
            .unwrap()
            .unwrap();
        change(&mut node, &mut rng, 60);
        build_all(&mut node);
        for (round, cores) in [1, 4, 2, 2].into_iter().enumerate() {
            change(&mut node, &mut rng, 120);
            let ended: u64 = node.cores.iter().map(|c| c.checkpoints().ended).sum();
            assert!(ended > 0, "round {round}");
            check(&mut node);
            let before = rows(&mut node);
            drop(node);
            machine.restart(TearVariant::ALL[round % 3]);
            node = machine.start(cores).unwrap();
            assert_eq!(rows(&mut node), before, "round {round}");
            check(&mut node);
        }
    }
}

/// Snapshots that another release has written do not keep the node from starting.
#[test]
fn indexes_with_snapshots_of_another_version_are_built_from_the_rows() {
    let mut machine = Machine::new(52, 4);
    machine.checkpoint_units = 2_000;
    let mut rng = Rng::new(8);
    let mut node = machine.start(2).unwrap();
    node.schema(SchemaStep::CreateCollection(wide()))
        .unwrap()
        .unwrap();
    build_all(&mut node);
    VERSIONS_AHEAD.set(7);
    change(&mut node, &mut rng, 200);
    let ended: u64 = node.cores.iter().map(|c| c.checkpoints().ended).sum();
    assert!(ended > 0);
    VERSIONS_AHEAD.set(0);
    for round in 0..2 {
        let before = rows(&mut node);
        drop(node);
        machine.restart(TearVariant::ALL[round]);
        node = machine.start(2).unwrap();
        assert_eq!(rows(&mut node), before);
        check(&mut node);
        change(&mut node, &mut rng, 120);
        check(&mut node);
    }
}

/// A checkpoint is asked for, the node is stopped and starts with no page in memory.
fn cold(machine: &mut Machine, mut node: Node) -> Node {
    super::checkpoints::checkpoint(&mut node).unwrap();
    drop(node);
    machine.restart(TearVariant::LoseUnsynced);
    machine.buffer_pool_bytes_max = 0;
    machine.start(1).unwrap()
}

#[test]
fn a_page_that_cannot_be_read_fails_its_reader_and_nothing_else() {
    let mut machine = Machine::new(53, 4);
    let mut node = machine.start(1).unwrap();
    node.schema(SchemaStep::CreateCollection(wide()))
        .unwrap()
        .unwrap();
    build_all(&mut node);
    change(&mut node, &mut Rng::new(9), 200);
    node = cold(&mut machine, node);
    check(&mut node);
    for nth in 1..=20 {
        node = cold(&mut machine, node);
        machine.disk.fail_read(nth);
        let answer = node
            .call(CoreId(0), Op::Check { collection: WIDE })
            .unwrap();
        super::machine::fails(&answer, nodedb_types::SqlState::IoError);
        check(&mut node);
    }
}

#[test]
fn a_start_builds_an_index_again_whose_page_is_damaged() {
    let mut started = 0;
    for block in 2..40 {
        let mut machine = Machine::new(54, 4);
        let mut node = machine.start(1).unwrap();
        node.schema(SchemaStep::CreateCollection(wide()))
            .unwrap()
            .unwrap();
        build_all(&mut node);
        let mut rng = Rng::new(10);
        change(&mut node, &mut rng, 30);
        super::checkpoints::checkpoint(&mut node).unwrap();
        change(&mut node, &mut rng, 30);
        drop(node);
        machine.restart(TearVariant::LoseUnsynced);
        let files = machine.disk.files();
        let (path, _) = files
            .iter()
            .find(|(path, _)| path.ends_with("shard-002.data"))
            .unwrap();
        if !machine.disk.flip_bit(path, block * 8192 + 1, 3) {
            break;
        }
        machine.buffer_pool_bytes_max = 0;
        let mut node = machine.boot(1);
        let is_broken = (0..20_000).any(|n| {
            matches!(
                node.cores[0].step(n * 50_000),
                crate::core::Progress::Broken(_)
            )
        });
        if !is_broken && !node.is_set_aside() {
            check(&mut node);
            started += 1;
        }
    }
    assert!(
        started >= 5,
        "two ordered indexes, vectors, codes and points have a page each: {started}"
    );
}
