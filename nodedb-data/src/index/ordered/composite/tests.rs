//! The composite index against a scan of its rows: random column orders, random writes and tiny
//! budgets.

use std::collections::BTreeMap;
use std::ops::Bound;

use nodedb_bridge::op::ordered::{Leading, List, Op};
use nodedb_types::{Value, key};
use proptest::prelude::*;

use super::*;
use crate::index::ordered::tests::{collection, finish, ids, index as one_column};
use crate::index::testing::{self, Driven};

const TYPES: [DataType; 2] = [DataType::Int4, DataType::Text(None)];

/// Texts of which some begin others.
const TEXTS: [&str; 6] = ["", "a", "a\0", "ab", "b", "\u{10ffff}"];

/// The two columns of a row.
type Fields = (Option<i32>, Option<&'static str>);
type Model = BTreeMap<u32, Fields>;

fn values((n, t): Fields) -> [Value; 2] {
    [
        n.map_or(Value::Null, Value::Int4),
        t.map_or(Value::Null, |t| Value::Text(t.to_owned())),
    ]
}

fn encode(fields: Fields) -> Vec<u8> {
    nodedb_types::row::encode(&values(fields), &TYPES).unwrap()
}

fn orders() -> BoxedStrategy<Vec<ColumnOrder>> {
    let order = any::<(bool, bool)>().prop_map(|(descending, nulls_first)| ColumnOrder {
        descending,
        nulls_first,
    });
    prop_oneof![Just(Vec::new()), prop::collection::vec(order, 2)].boxed()
}

/// Over both columns, with small leaves.
fn open(columns: &[usize], orders: &[ColumnOrder]) -> Composite {
    let mut index = one_column();
    index.columns = columns.to_vec();
    index.orders = orders.to_vec();
    Composite::with_leaves(&index, &collection(), 64, testing::pages())
}

fn write(index: &mut Composite, model: &mut Model, id: u32, new: Option<Fields>) {
    let before = model.get(&id).map(|fields| encode(*fields));
    let after = new.map(encode);
    let before = before.as_ref().map(|row| RowView::new(row).unwrap());
    let after = after.as_ref().map(|row| RowView::new(row).unwrap());
    let surrogate = Surrogate::new(id).unwrap();
    index
        .write(surrogate, before.as_ref(), after.as_ref())
        .unwrap();
    match new {
        Some(fields) => model.insert(id, fields),
        None => model.remove(&id),
    };
}

fn fields() -> BoxedStrategy<Fields> {
    let n = prop_oneof![1 => Just(None), 5 => (-3i32..4).prop_map(Some)];
    let t = prop_oneof![1 => Just(None), 5 => prop::sample::select(&TEXTS[..]).prop_map(Some)];
    (n, t).boxed()
}

fn writes(max: usize) -> BoxedStrategy<Vec<(u32, Option<Fields>)>> {
    prop::collection::vec((ids(), prop::option::weighted(0.8, fields())), 0..max).boxed()
}

fn filled(index: &mut Composite, writes: &[(u32, Option<Fields>)]) -> Model {
    let mut model = Model::new();
    for (id, new) in writes {
        write(index, &mut model, *id, *new);
    }
    model
}

/// A value of a column; the column is chosen afterwards.
type Pick = (i32, &'static str);

fn value_of(column: usize, (n, t): Pick) -> Value {
    match column {
        0 => Value::Int4(n),
        _ => Value::Text(t.to_owned()),
    }
}

fn pick() -> impl Strategy<Value = Pick> + Clone {
    (-4i32..5, prop::sample::select(&TEXTS[..]))
}

#[derive(Clone, Debug)]
enum Condition {
    In(Vec<Pick>, bool),
    Range(Bound<Pick>, Bound<Pick>),
    IsNull,
}

impl Condition {
    fn op(&self, column: usize) -> Op {
        let value = |pick: &Pick| value_of(column, *pick);
        match self {
            Condition::In(picks, listed) => {
                let values: Vec<_> = picks.iter().map(value).collect();
                if *listed {
                    Op::Listed(List::new(values).unwrap())
                } else {
                    Op::In(values)
                }
            }
            Condition::Range(low, high) => Op::Range {
                low: low.as_ref().map(value),
                high: high.as_ref().map(value),
            },
            Condition::IsNull => Op::IsNull,
        }
    }
}

fn condition() -> BoxedStrategy<Condition> {
    let bound = prop_oneof![
        Just(Bound::Unbounded),
        pick().prop_map(Bound::Included),
        pick().prop_map(Bound::Excluded),
    ];
    prop_oneof![
        3 => (prop::collection::vec(pick(), 0..20), any::<bool>())
            .prop_map(|(picks, listed)| Condition::In(picks, listed)),
        3 => (bound.clone(), bound).prop_map(|(low, high)| Condition::Range(low, high)),
        1 => Just(Condition::IsNull),
    ]
    .boxed()
}

/// What an index of columns is asked: a condition on the first, or one on each of both.
#[derive(Clone, Debug)]
enum Asked {
    First(Condition),
    Leading(Condition),
    Both(Option<Pick>, Condition),
}

impl Asked {
    fn op(&self, index: &Composite, columns: &[usize]) -> Op {
        let orders = Vec::from_iter(index.columns.iter().map(|column| column.order));
        match self {
            Asked::First(condition) => condition.op(columns[0]),
            _ => Leading::op(&orders, vec![self.span(columns)]).unwrap(),
        }
    }

    fn span(&self, columns: &[usize]) -> Vec<Op> {
        match self {
            Asked::First(condition) | Asked::Leading(condition) => vec![condition.op(columns[0])],
            Asked::Both(first, second) => {
                let first = match first {
                    Some(pick) => Op::In(vec![value_of(columns[0], *pick)]),
                    None => Op::IsNull,
                };
                vec![first, second.op(columns[1])]
            }
        }
    }
}

fn asked() -> BoxedStrategy<Asked> {
    prop_oneof![
        condition().prop_map(Asked::First),
        condition().prop_map(Asked::Leading),
        (prop::option::weighted(0.9, pick()), condition())
            .prop_map(|(first, second)| Asked::Both(first, second)),
    ]
    .boxed()
}

/// The value of a condition on one column.
fn holds(op: &Op, value: &Value) -> Option<bool> {
    if let Op::IsNull = op {
        return Some(value.is_null());
    }
    if value.is_null() {
        return None;
    }
    let bytes = |value: &Value| key::of(value).unwrap();
    let own = bytes(value);
    Some(match op {
        Op::In(list) => list.iter().any(|item| bytes(item) == own),
        Op::Listed(list) => list.bytes().iter().any(|item| *item == *own),
        Op::Range { low, high } => {
            let (low, high) = (low.as_ref().map(bytes), high.as_ref().map(bytes));
            std::ops::RangeBounds::contains(&(low, high), &own)
        }
        Op::IsNull | Op::Leading(_) => unreachable!(),
    })
}

fn expected(asked: &Asked, columns: &[usize], fields: Fields) -> Option<bool> {
    let values = values(fields);
    let ops = asked.span(columns);
    match asked {
        Asked::Leading(_) | Asked::Both(..) => {
            let mut each = ops.iter().zip(columns);
            Some(each.all(|(op, column)| holds(op, &values[*column]) == Some(true)))
        }
        Asked::First(_) => holds(&ops[0], &values[columns[0]]),
    }
}

/// How two rows stand in the order of an index.
fn compare(columns: &[usize], orders: &[ColumnOrder], a: Fields, b: Fields) -> std::cmp::Ordering {
    let (a, b) = (values(a), values(b));
    let by_column = columns.iter().enumerate().map(|(at, column)| {
        let order = orders.get(at).copied().unwrap_or_default();
        let (a, b) = (&a[*column], &b[*column]);
        match (a.is_null(), b.is_null()) {
            (false, false) => {
                let ascending = key::of(a).unwrap().cmp(&key::of(b).unwrap());
                if order.descending {
                    ascending.reverse()
                } else {
                    ascending
                }
            }
            (a, b) if order.nulls_first => b.cmp(&a),
            (a, b) => a.cmp(&b),
        }
    });
    by_column.fold(std::cmp::Ordering::Equal, std::cmp::Ordering::then)
}

fn columns() -> impl Strategy<Value = Vec<usize>> {
    prop::sample::select(vec![vec![0, 1], vec![1, 0]])
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(nodedb_testing::cases(300)))]

    #[test]
    fn sources_equal_a_scan(
        (columns, orders) in (columns(), orders()),
        writes in writes(80),
        asked in prop::collection::vec(asked(), 1..6),
        units in 1u32..40,
    ) {
        let mut index = open(&columns, &orders);
        let model = filled(&mut index, &writes);
        for asked in &asked {
            let op = asked.op(&index, &columns);
            let mut source = index.source(&IndexOp::Ordered(op.clone())).unwrap();
            let truth = |id: &u32| expected(asked, &columns, model[id]);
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
            for (id, fields) in &model {
                let stored = encode(*fields);
                let view = RowView::new(&stored).unwrap();
                prop_assert_eq!(index.matches(&source, &view).unwrap(), truth(id));
            }
            prop_assert_eq!(index.estimate(&source).setup, 0);
        }
    }

    /// A walk meets all rows, in order.
    #[test]
    fn walks_go_in_order_while_rows_change(
        (columns, orders) in (columns(), orders()),
        writes in writes(80),
        churn in prop::collection::vec((ids(), prop::option::weighted(0.5, fields())), 0..40),
        descending in any::<bool>(),
        units in 1u32..40,
        max in 1usize..7,
    ) {
        let mut index = open(&columns, &orders);
        let mut model = filled(&mut index, &writes);
        let direction = if descending { Direction::Descending } else { Direction::Ascending };
        let mut steady = model.clone();
        let mut after = None;
        let (mut walked, mut churn) = (Vec::new(), churn.into_iter());
        loop {
            let entries = finish(units, |turn| index.poll_walk(direction, after.as_ref(), max, turn));
            let Some(last) = entries.last().cloned() else {
                break;
            };
            prop_assert!(entries.len() <= max);
            walked.extend(entries);
            after = Some(last);
            if let Some((id, new)) = churn.next() {
                steady.remove(&id);
                write(&mut index, &mut model, id, new);
            }
        }
        // Rows that did not change come each once and in order.
        let kept = walked.iter().map(|(_, id)| *id);
        let kept: Vec<_> = kept.filter(|id| steady.contains_key(id)).collect();
        let mut wanted: Vec<_> = steady.iter().collect();
        // An index whose first column descends is the same one, walked the other way.
        let is_mirrored = orders.first().is_some_and(|order| order.descending);
        wanted.sort_by(|(a, x), (b, y)| {
            let order = compare(&columns, &orders, **x, **y);
            let order = if descending != is_mirrored { order.reverse() } else { order };
            order.then(a.cmp(b))
        });
        let wanted: Vec<_> = wanted.into_iter().map(|(id, _)| *id).collect();
        prop_assert_eq!(kept, wanted);
    }

    #[test]
    fn a_saved_index_comes_back(
        (columns, orders) in (columns(), orders()),
        load in writes(120),
        more in writes(40),
        units in prop_oneof![1u32..40, Just(10_000)],
    ) {
        let mut live = open(&columns, &orders);
        let mut model = filled(&mut live, &load);
        let written = testing::write(&live.snapshot(), None, units);
        let mut loaded = testing::load(open(&columns, &orders), &written, units).unwrap();
        let mut other = model.clone();
        for (id, new) in more {
            write(&mut live, &mut model, id, new);
            write(&mut loaded, &mut other, id, new);
        }
        for index in [&live, &loaded] {
            prop_assert_eq!(hashes_of_entries(index, units), hashes_of_rows(index, &model));
        }
        for id in model.keys().copied().collect::<Vec<_>>() {
            write(&mut loaded, &mut model, id, None);
        }
        let values = &loaded.content.values;
        prop_assert_eq!((values.rows(), values.heap_bytes()), (0, 0));
        prop_assert!(loaded.content.nulls.is_empty());
    }

    #[test]
    fn damaged_snapshots_are_refused(load in writes(100)) {
        let new = || open(&[0, 1], &[]);
        let mut index = new();
        filled(&mut index, &load);
        let written = testing::write(&index.snapshot(), None, 10_000);
        testing::refuses_damage(new, &written);
    }

    #[test]
    fn an_estimate_is_near(writes in writes(400), n in -3i32..4) {
        let mut index = open(&[0, 1], &[]);
        let model = filled(&mut index, &writes);
        let op = Op::In(vec![Value::Int4(n)]);
        let source = index.source(&IndexOp::Ordered(op)).unwrap();
        let rows = model.values().filter(|fields| fields.0 == Some(n)).count() as u64;
        let estimate = index.estimate(&source).rows;
        // The leaves at its ends may not be in memory.
        prop_assert!(estimate.abs_diff(rows) <= 32, "{estimate} for {rows}");
    }
}

fn hashes_of_rows(index: &Composite, model: &Model) -> Hashes {
    let mut hashes = Hashes::new();
    for (id, fields) in model {
        let stored = encode(*fields);
        let view = RowView::new(&stored).unwrap();
        let hash = index.row_hash(Surrogate::new(*id).unwrap(), &view).unwrap();
        mix(&mut hashes, *id, hash);
    }
    hashes
}

fn hashes_of_entries(index: &Composite, units: u32) -> Hashes {
    let (mut hash_scan, mut hashes) = (CompositeHashScan::default(), Hashes::new());
    finish(units, |turn| {
        index.poll_hashes(&mut hash_scan, &mut hashes, turn)
    });
    hashes
}

#[test]
fn the_columns_of_a_row_share_the_length_of_a_key() {
    let index = open(&[0, 1], &[]);
    let row = |len| {
        let values = [Value::Int4(1), Value::Text("y".repeat(len))];
        nodedb_types::row::encode(&values, &TYPES).unwrap()
    };
    let fits = nodedb_types::limits::KEY_BYTES_MAX - 5 - 3;
    assert!(index.check_row(&RowView::new(&row(fits)).unwrap()).is_ok());
    let failure = index
        .check_row(&RowView::new(&row(fits + 1)).unwrap())
        .unwrap_err();
    assert_eq!(failure.code(), nodedb_types::SqlState::ProgramLimitExceeded);
}
