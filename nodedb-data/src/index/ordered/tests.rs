//! The ordered index against a scan of its rows, under random writes and tiny budgets.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::task::Waker;

use nodedb_bridge::op::ordered::{List, Op};
use nodedb_types::schema::{Engine as Storage, IndexState};
use nodedb_types::{CollectionId, Column, IndexId, SchemaVersion, key, row};
use proptest::prelude::*;

use super::*;
use crate::index::testing::{self, Driven};
use crate::pace::Budget;

const TYPES: [DataType; 2] = [DataType::Int4, DataType::Text(None)];

pub(super) fn collection() -> Collection {
    let column = |name: &str, data_type| Column::new(name.to_owned(), data_type);
    Collection {
        properties: Default::default(),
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
        id: CollectionId::FIRST_USER,
        name: "c".into(),
        engine: Storage::DocumentStrict,
        version: SchemaVersion(1),
        columns: vec![column("n", TYPES[0]), column("t", TYPES[1])],
        key: Vec::new(),
    }
}

pub(super) fn index() -> Index {
    Index {
        properties: Default::default(),
        id: IndexId(1),
        name: "c_n".into(),
        collection: CollectionId::FIRST_USER,
        method: "btree".to_owned(),
        columns: vec![0],
        orders: Vec::new(),
        operator_class: None,
        options: Vec::new(),
        state: IndexState::Public,
        unique: None,
        condition: None,
        included: Vec::new(),
        comments: Default::default(),
    }
}

/// With small leaves, so that they split and join.
fn open() -> Ordered {
    Ordered::with_leaves(&index(), &collection(), 64, testing::pages()).unwrap()
}

fn encode(value: Option<i32>) -> Vec<u8> {
    let value = value.map_or(Value::Null, Value::Int4);
    row::encode(&[value, Value::Text("x".to_owned())], &TYPES).unwrap()
}

/// Polls with at most `units` a turn until it is done.
pub(super) fn finish<T>(units: u32, mut step: impl FnMut(&Turn<'_>) -> Poll<Result<T>>) -> T {
    loop {
        let budget = Budget::new(units);
        let turn = Turn {
            budget: &budget,
            waker: Waker::noop(),
        };
        if let Poll::Ready(done) = step(&turn) {
            return done.unwrap();
        }
        assert!(budget.is_spent(), "it stopped with units left");
    }
}

fn write(
    index: &mut Ordered,
    model: &mut BTreeMap<u32, Option<i32>>,
    id: u32,
    new: Option<Option<i32>>,
) {
    let before = model.get(&id).map(|value| encode(*value));
    let after = new.map(encode);
    let before = before.as_ref().map(|row| RowView::new(row).unwrap());
    let after = after.as_ref().map(|row| RowView::new(row).unwrap());
    let surrogate = Surrogate::new(id).unwrap();
    index
        .write(surrogate, before.as_ref(), after.as_ref())
        .unwrap();
    match new {
        Some(value) => model.insert(id, value),
        None => model.remove(&id),
    };
}

pub(super) fn ids() -> impl Strategy<Value = u32> {
    (0u32..3, 1u32..30).prop_map(|(block, low)| block << 16 | low)
}

fn values() -> impl Strategy<Value = Option<i32>> {
    prop_oneof![1 => Just(None), 5 => (-4i32..5).prop_map(Some), 2 => (5i32..60).prop_map(Some)]
}

fn bounds() -> impl Strategy<Value = Bound<Value>> {
    let value = (-5i32..6).prop_map(Value::Int4);
    prop_oneof![
        Just(Bound::Unbounded),
        value.clone().prop_map(Bound::Included),
        value.prop_map(Bound::Excluded),
    ]
}

fn ops() -> impl Strategy<Value = Op> {
    prop_oneof![
        prop::collection::vec((-5i32..40).prop_map(Value::Int4), 0..40).prop_map(Op::In),
        prop::collection::vec((-5i32..99).prop_map(Value::Int4), 0..120)
            .prop_map(|values| Op::Listed(List::new(values).unwrap())),
        (bounds(), bounds()).prop_map(|(low, high)| Op::Range { low, high }),
        Just(Op::IsNull),
    ]
}

/// Writes with more values than a leaf has.
fn writes(max: usize) -> impl Strategy<Value = Vec<(u32, Option<Option<i32>>)>> {
    prop::collection::vec((ids(), prop::option::weighted(0.8, values())), 0..max)
}

fn hashes_of_rows(index: &Ordered, model: &BTreeMap<u32, Option<i32>>) -> Hashes {
    let mut hashes = Hashes::new();
    for (id, value) in model {
        let stored = encode(*value);
        let view = RowView::new(&stored).unwrap();
        let hash = index.row_hash(Surrogate::new(*id).unwrap(), &view).unwrap();
        mix(&mut hashes, *id, hash);
    }
    hashes
}

fn hashes_of_entries(index: &Ordered, units: u32) -> Hashes {
    let (mut hash_scan, mut hashes) = (OrderedHashScan::default(), Hashes::new());
    finish(units, |turn| {
        index.poll_hashes(&mut hash_scan, &mut hashes, turn)
    });
    hashes
}

fn walk(index: &Ordered, direction: Direction) -> Vec<OrderPosition> {
    let mut all = Vec::new();
    loop {
        let more = finish(100_000, |turn| {
            index.poll_walk(direction, all.last(), usize::MAX, turn)
        });
        if more.is_empty() {
            return all;
        }
        all.extend(more);
    }
}

fn expected(op: &Op, value: Option<i32>) -> Option<bool> {
    let number = |bound: &Value| match bound {
        Value::Int4(n) => *n,
        other => panic!("{other:?}"),
    };
    match op {
        Op::IsNull => Some(value.is_none()),
        Op::Leading(_) => unreachable!("of one column"),
        Op::In(list) => value.map(|v| list.iter().any(|item| number(item) == v)),
        Op::Listed(list) => value.map(|v| {
            let bytes = key::of(&Value::Int4(v)).unwrap();
            list.bytes().iter().any(|item| *item == *bytes)
        }),
        Op::Range { low, high } => value.map(|v| {
            let above = match low {
                Bound::Included(low) => v >= number(low),
                Bound::Excluded(low) => v > number(low),
                Bound::Unbounded => true,
            };
            above
                && match high {
                    Bound::Included(high) => v <= number(high),
                    Bound::Excluded(high) => v < number(high),
                    Bound::Unbounded => true,
                }
        }),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(nodedb_testing::cases(200)))]

    #[test]
    fn sources_equal_a_scan(
        writes in prop::collection::vec((ids(), prop::option::weighted(0.8, values())), 0..80),
        ops in prop::collection::vec(ops(), 1..6),
        units in 1u32..40,
    ) {
        let mut index = open();
        let mut model = BTreeMap::new();
        for (id, new) in writes {
            write(&mut index, &mut model, id, new);
        }
        for op in &ops {
            let mut source = index.source(&IndexOp::Ordered(op.clone())).unwrap();
            let truth = |id: &u32| expected(op, model[id]);
            for block in 0..3u16 {
                let next = finish(units, |turn| index.poll_next_block(&mut source, block, turn));
                let first = model.keys().find(|id| (**id >> 16) as u16 >= block && truth(id) == Some(true));
                prop_assert_eq!(next, first.map(|id| (*id >> 16) as u16));
                let got = finish(units, |turn| index.poll_block(&mut source, block, None, turn));
                let inside = |wanted| {
                    let of_block = model.keys().filter(|id| (**id >> 16) as u16 == block);
                    of_block.filter(|id| truth(id) == wanted).map(|id| *id as u16).collect::<BlockSet>()
                };
                prop_assert_eq!(&got.yes, &inside(Some(true)));
                prop_assert_eq!(&got.unknown, &inside(None));
            }
            for (id, value) in &model {
                let stored = encode(*value);
                let view = RowView::new(&stored).unwrap();
                prop_assert_eq!(index.matches(&source, &view).unwrap(), truth(id));
            }
            prop_assert_eq!(index.estimate(&source).setup, 0);
        }
    }

    #[test]
    fn walks_go_in_order_while_rows_change(
        writes in prop::collection::vec((ids(), prop::option::weighted(0.8, values())), 0..80),
        churn in prop::collection::vec((ids(), prop::option::weighted(0.5, values())), 0..40),
        descending in any::<bool>(),
        units in 1u32..40,
        max in 1usize..7,
    ) {
        let mut index = open();
        let mut model = BTreeMap::new();
        for (id, new) in writes {
            write(&mut index, &mut model, id, new);
        }
        let direction = if descending { Direction::Descending } else { Direction::Ascending };
        let mut steady = model.clone();
        let (mut walked, mut churn) = (Vec::new(), churn.into_iter());
        loop {
            let entries = finish(units, |turn| index.poll_walk(direction, walked.last(), max, turn));
            if entries.is_empty() {
                break;
            }
            prop_assert!(entries.len() <= max);
            walked.extend(entries);
            if let Some((id, new)) = churn.next() {
                steady.remove(&id);
                write(&mut index, &mut model, id, new);
            }
        }
        // Rows that did not change come each once and in order.
        let kept = walked.iter().filter(|(_, id)| steady.contains_key(id));
        let kept: Vec<_> = kept.map(|(bytes, id)| (bytes.to_vec(), *id)).collect();
        let bytes = |value: &Option<i32>| key::of(&value.map_or(Value::Null, Value::Int4)).unwrap();
        let mut wanted: Vec<_> = steady.iter().map(|(id, value)| (bytes(value), *id)).collect();
        wanted.sort_by(|a, b| if descending {
b.0.cmp(&a.0).then(a.1.cmp(&b.1))
} else {
a.cmp(b)
});
        prop_assert_eq!(kept, wanted);
    }

    #[test]
    fn hashes_tell_a_wrong_entry(
        writes in prop::collection::vec((ids(), prop::option::weighted(0.8, values())), 1..60),
        units in 1u32..40,
    ) {
        let mut index = open();
        let mut model = BTreeMap::new();
        for (id, new) in writes {
            write(&mut index, &mut model, id, new);
        }
        prop_assert_eq!(hashes_of_rows(&index, &model), hashes_of_entries(&index, units));
        if let Some((id, value)) = model.iter().next() {
            // An entry under a value that the row does not have.
            let (row, other) = (encode(*value), encode(Some(99)));
            let (row, other) = (RowView::new(&row).unwrap(), RowView::new(&other).unwrap());
            let surrogate = Surrogate::new(*id).unwrap();
            index.write(surrogate, Some(&row), Some(&other)).unwrap();
            prop_assert_ne!(hashes_of_rows(&index, &model), hashes_of_entries(&index, units));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(nodedb_testing::cases(200)))]

    #[test]
    fn a_saved_index_comes_back(
        load in writes(120),
        more in writes(20),
        rest in writes(60),
        units in prop_oneof![1u32..40, Just(10_000)],
    ) {
        let (mut live, mut model) = (open(), BTreeMap::new());
        let apply = |index: &mut Ordered, model: &mut _, writes: &[_]| {
            writes.iter().for_each(|(id, new)| write(index, model, *id, *new));
        };
        apply(&mut live, &mut model, &load);
        let first = testing::write(&live.snapshot(), None, units);
        apply(&mut live, &mut model, &more);
        let saved = live.snapshot();
        let mut known = model.clone();
        apply(&mut live, &mut model, &rest);
        let snapshot = testing::write(&saved, Some(&first), units);

        let mut loaded = testing::load(open(), &snapshot, units).unwrap();
        let again = loaded.snapshot();
        prop_assert_eq!(&testing::write(&again, Some(&snapshot), units), &snapshot);
        prop_assert_eq!(hashes_of_entries(&loaded, units), hashes_of_rows(&loaded, &known));
        apply(&mut loaded, &mut known, &rest);
        for index in [&live, &loaded] {
            prop_assert_eq!(hashes_of_entries(index, units), hashes_of_rows(index, &model));
        }
        for direction in [Direction::Ascending, Direction::Descending] {
            prop_assert_eq!(walk(&live, direction), walk(&loaded, direction));
        }
        prop_assert_eq!(live.content.values.rows(), loaded.content.values.rows());
        for id in model.keys().copied().collect::<Vec<_>>() {
            write(&mut loaded, &mut model, id, None);
        }
        prop_assert_eq!((loaded.content.values.rows(), loaded.content.values.heap_bytes()), (0, 0));
        prop_assert_eq!(loaded.pages().count(), 0);
    }

    #[test]
    fn damaged_snapshots_are_refused(load in writes(100)) {
        let (mut index, mut model) = (open(), BTreeMap::new());
        load.into_iter().for_each(|(id, new)| write(&mut index, &mut model, id, new));
        let snapshot = testing::write(&index.snapshot(), None, 10_000);
        testing::refuses_damage(open, &snapshot);
    }
}

/// A row changes a leaf, and only that is written again; leaves stay well filled.
#[test]
fn a_row_changes_one_leaf() {
    let mut index = Ordered::open(&index(), &collection(), testing::pages()).unwrap();
    let mut model = BTreeMap::new();
    let rows = 4000u32;
    for n in 0..rows {
        write(&mut index, &mut model, n + 1, Some(Some(n as i32 * 10)));
    }
    let first = testing::write(&index.snapshot(), None, 100);
    assert_eq!(
        first.pages.len(),
        (rows as usize * 13).div_ceil(LEAF_BYTES),
        "ascending values fill"
    );
    write(&mut index, &mut model, 1, None);
    let second = testing::write(&index.snapshot(), Some(&first), 100);
    assert_eq!(testing::new_pages(&second, &first), 1);
    for id in 100..rows {
        write(&mut index, &mut model, id, None);
    }
    assert!(index.pages().count() < 3);
}

#[test]
fn applying_twice_is_applying_once() {
    let mut index = open();
    let (one, two) = (encode(Some(1)), encode(Some(2)));
    let (one, two) = (RowView::new(&one).unwrap(), RowView::new(&two).unwrap());
    let row = Surrogate::new(7).unwrap();
    for _ in 0..2 {
        index.write(row, None, Some(&one)).unwrap();
        assert_eq!((index.content.values.rows(), index.pages().count()), (1, 1));
    }
    // An update of a row that a build has not reached, and the build reaching it afterwards.
    let other = Surrogate::new(8).unwrap();
    index.write(other, Some(&one), Some(&two)).unwrap();
    index.write(other, None, Some(&two)).unwrap();
    assert_eq!(index.content.values.rows(), 2);
    for _ in 0..2 {
        index.write(row, Some(&one), None).unwrap();
        index.write(other, Some(&two), None).unwrap();
        assert_eq!(
            (
                index.content.values.rows(),
                index.content.values.heap_bytes()
            ),
            (0, 0)
        );
    }
}

#[test]
fn a_value_too_long_is_refused_before_it_is_written() {
    let mut by_text = index();
    by_text.columns = vec![1];
    let index = Ordered::open(&by_text, &collection(), testing::pages()).unwrap();
    let row = |len| row::encode(&[Value::Null, Value::Text("y".repeat(len))], &TYPES).unwrap();
    assert!(index.check_row(&RowView::new(&row(100)).unwrap()).is_ok());
    let failure = index
        .check_row(&RowView::new(&row(3000)).unwrap())
        .unwrap_err();
    assert_eq!(failure.code(), nodedb_types::SqlState::ProgramLimitExceeded);
}

/// Values beside one whose rows fill a leaf do not each get a leaf.
#[test]
fn neighbours_of_a_frequent_value_share_leaves() {
    let mut index = Ordered::open(&index(), &collection(), testing::pages()).unwrap();
    let mut model = BTreeMap::new();
    let approaching = (1..300).rev().flat_map(|n| [n, -n]);
    for (id, value) in (1..).zip(std::iter::repeat_n(0, 5000).chain(approaching)) {
        write(&mut index, &mut model, id, Some(Some(value)));
    }
    assert_eq!(index.pages().count(), 3);
    let loaded = testing::load(open(), &testing::write(&index.snapshot(), None, 100), 100).unwrap();
    assert_eq!(
        hashes_of_entries(&loaded, 100),
        hashes_of_rows(&index, &model)
    );
}

/// Collects the next row, or after the last one stores sorted entries for one turn. Returns true when the index is complete.
fn build_step(
    index: &mut Ordered,
    model: &BTreeMap<u32, Option<i32>>,
    built: &mut u32,
    units: u32,
) -> bool {
    let budget = Budget::new(units);
    let mut ahead = model.range((Bound::Excluded(*built), Bound::Unbounded));
    if let Some((id, value)) = ahead.next() {
        let (surrogate, stored) = (Surrogate::new(*id).unwrap(), encode(*value));
        let view = RowView::new(&stored).unwrap();
        index.collect(surrogate, &view, &budget).unwrap();
        *built = *id;
        return false;
    }
    *built = u32::MAX;
    match index.store_collected(&budget) {
        Ok(()) => return true,
        Err(Stop::Spent) => assert!(budget.is_spent(), "it stopped with units left"),
        Err(Stop::PageMiss(miss)) => drop(miss.fetch()),
        Err(Stop::Failed(failure)) => panic!("{failure:?}"),
    }
    false
}

/// Enough ids for several levels of merges.
fn many_ids() -> impl Strategy<Value = u32> {
    (0u32..3, 1u32..120).prop_map(|(block, low)| block << 16 | low)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(nodedb_testing::cases(200)))]

    #[test]
    fn a_sorted_build_is_right_though_rows_change(
        rows in prop::collection::btree_map(many_ids(), values(), 0..200),
        churn in prop::collection::vec((0u32..12, many_ids(), prop::option::weighted(0.8, values())), 0..150),
        units in 1u32..60,
    ) {
        let (mut index, mut model, mut built) = (open(), rows, 0);
        for (steps, id, new) in churn {
            for _ in 0..steps {
                build_step(&mut index, &model, &mut built, units);
            }
            if id <= built {
                write(&mut index, &mut model, id, new);
            } else if let Some(value) = new {
                model.insert(id, value);
            } else {
                model.remove(&id);
            }
        }
        while !build_step(&mut index, &model, &mut built, units) {}
        prop_assert!(!index.has_collected());

        let bytes = |value: &Option<i32>| key::of(&value.map_or(Value::Null, Value::Int4)).unwrap();
        let mut wanted: Vec<OrderPosition> = model.iter().map(|(id, value)| (bytes(value).into(), *id)).collect();
        wanted.sort();
        prop_assert_eq!(&walk(&index, Direction::Ascending), &wanted);
        prop_assert_eq!(index.content.values.rows(), model.values().flatten().count() as u64);
        let snapshot = testing::write(&index.snapshot(), None, 10_000);
        let loaded = testing::load(open(), &snapshot, 10_000).unwrap();
        prop_assert_eq!(&walk(&loaded, Direction::Ascending), &wanted);
        // Every entry is found by its key, and no page of a run is left.
        for id in model.keys().copied().collect::<Vec<_>>() {
            write(&mut index, &mut model, id, None);
        }
        prop_assert_eq!((index.content.values.rows(), index.pages().count()), (0, 0));
        prop_assert_eq!(index.pages().buffer_pool().lent_bytes.get(), 0);
    }
}

#[test]
fn a_sorted_build_fills_nine_tenths_of_each_leaf() {
    let mut index = Ordered::open(&index(), &collection(), testing::pages()).unwrap();
    let rows = 10_000_u32;
    let value = |id: u32| Some((id * 7919 % rows) as i32);
    let model: BTreeMap<u32, Option<i32>> = (1..=rows).map(|id| (id, value(id))).collect();
    let mut built = 0;
    while !build_step(&mut index, &model, &mut built, 500) {}
    let entries_of_leaf = (LEAF_BYTES - LEAF_BYTES / 10) / 13;
    assert_eq!(index.pages().count(), model.len().div_ceil(entries_of_leaf));
    assert_eq!(
        hashes_of_entries(&index, 500),
        hashes_of_rows(&index, &model)
    );
}
