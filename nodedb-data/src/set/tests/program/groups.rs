//! Partial aggregates of random programs, merged and compared with those of the rows.

use std::collections::BTreeMap;

use arrow::array::types::Decimal256Type;
use arrow::array::{Array, AsArray, RecordBatch};
use nodedb_bridge::plan::{Grouping, Measure, Operand, PartialAggregate};

use super::*;

/// Aggregates of `n`, `t` and the key, and what the rows of a group make of them.
const AGGREGATES: [(Measure, Option<usize>, Option<usize>); 8] = [
    (Measure::Count, None, None),
    (Measure::Count, Some(1), None),
    (Measure::Sum, Some(1), None),
    (Measure::Sum, Some(0), Some(3)),
    (Measure::Least, Some(2), None),
    (Measure::Greatest, Some(2), Some(3)),
    (Measure::Least, Some(1), None),
    (Measure::Greatest, Some(0), None),
];

fn grouping(keys: &[usize]) -> Grouping {
    let even = Divisible {
        divisor: 2,
        least: i32::MIN,
    };
    let mut values: Vec<Operand> = (0..3).map(Operand::Column).collect();
    values.push(Operand::Expression(Arc::new(even)));
    let aggregates = AGGREGATES
        .iter()
        .map(|(measure, of, filter)| PartialAggregate {
            measure: *measure,
            of: *of,
            filter: *filter,
        });
    Grouping {
        values,
        keys: keys.to_vec(),
        sets: Vec::new(),
        aggregates: aggregates.collect(),
    }
}

type Merged = BTreeMap<String, Vec<Value>>;

/// Adds one part of an aggregate to what is known of it.
fn merge(measure: Measure, known: &mut Value, part: Value) {
    let taken = std::mem::replace(known, Value::Null);
    *known = match (taken, part) {
        (Value::Null, value) | (value, Value::Null) => value,
        (Value::Int8(a), Value::Int8(b)) if matches!(measure, Measure::Count | Measure::Sum) => {
            Value::Int8(a + b)
        }
        (a, b) => match (compare(&a, &b), measure) {
            (Ordering::Less, Measure::Least) | (Ordering::Greater, Measure::Greatest) => a,
            _ => b,
        },
    };
}

fn add(merged: &mut Merged, key: &[Value], parts: Vec<Value>) {
    let known = merged.entry(format!("{key:?}"));
    let known = known.or_insert_with(|| vec![Value::Null; AGGREGATES.len()]);
    for ((known, part), (measure, _, _)) in known.iter_mut().zip(parts).zip(AGGREGATES) {
        merge(measure, known, part);
    }
}

fn given(batches: &[RecordBatch], keys: &[usize]) -> Merged {
    let types = [
        DataType::Int8,
        DataType::Int4,
        DataType::Text(None),
        DataType::Bool,
    ];
    let mut merged = Merged::new();
    for batch in batches {
        assert!(batch.num_rows() > 0, "an empty batch");
        for row in 0..batch.num_rows() {
            let cell = |at: usize, data_type| value_at(batch.column(at), row, data_type).unwrap();
            let key = keys
                .iter()
                .enumerate()
                .map(|(at, key)| cell(at, &types[*key]));
            let key: Vec<Value> = key.collect();
            let parts = AGGREGATES.iter().enumerate().map(|(at, (measure, of, _))| {
                let column = batch.column(keys.len() + at);
                match measure {
                    _ if column.is_null(row) => Value::Null,
                    Measure::Sum => {
                        let sum = column.as_primitive::<Decimal256Type>().value(row);
                        Value::Int8(sum.to_i128().unwrap() as i64)
                    }
                    Measure::Count => cell(keys.len() + at, &DataType::Int8),
                    _ => cell(keys.len() + at, &types[of.unwrap()]),
                }
            });
            add(&mut merged, &key, parts.collect());
        }
    }
    merged
}

fn expected(rows: &[Wanted], keys: &[usize]) -> Merged {
    let mut merged = Merged::new();
    for row in rows {
        let (n, t) = (row.fields.n, row.fields.t);
        let values = [
            Value::Int8(row.id),
            n.map_or(Value::Null, Value::Int4),
            t.map_or(Value::Null, |t| Value::Text(t.to_owned())),
            n.map_or(Value::Null, |n| Value::Bool(n % 2 == 0)),
        ];
        let key: Vec<Value> = keys.iter().map(|at| values[*at].clone()).collect();
        let parts = AGGREGATES.iter().map(|(measure, of, filter)| {
            let counts = filter.is_none_or(|at| values[at] == Value::Bool(true));
            let value = match of {
                _ if !counts => Value::Null,
                None => Value::Bool(true),
                Some(of) => values[*of].clone(),
            };
            match (measure, value) {
                (Measure::Count, value) => Value::Int8(i64::from(!value.is_null())),
                (Measure::Sum, Value::Int4(n)) => Value::Int8(i64::from(n)),
                (_, value) => value,
            }
        });
        add(&mut merged, &key, parts.collect());
    }
    merged
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(nodedb_testing::cases(200)))]

    /// With little memory the groups are sent after each batch, and rows with unique keys are then sent without hashing.
    #[test]
    fn groups_are_those_of_the_rows(
        program in program(),
        past in writes(300),
        keys in prop::collection::vec(0usize..4, 0..4),
        memory in prop::sample::select(vec![100, 1 << 20]),
    ) {
        let program = Program { past, by: By::Any, ..program };
        let shards: Vec<_> = (0..program.shards).map(Shard::new).collect();
        let mut writer = Writer { shards: shards.clone(), clock: 0, given: 0 };
        program.past.iter().for_each(|write| writer.apply(write));
        let snapshot = CommitTs(writer.clock);
        program.recent.iter().for_each(|write| writer.apply(write));
        let rows = wanted(&program, &shards, snapshot);

        let session = Session::new(snapshot, memory);
        session.reader.borrow_mut().slow_every = program.slow_every;
        shards.iter().for_each(|shard| shard.pend_every.set(program.pend_every));
        let sources = program.predicates.iter().map(Predicate::source).collect();
        let output = Output::Groups(Arc::new(grouping(&keys)));
        let asked = query(sources, program.set.clone(), Order::Any, output);
        let mut meanwhile = program.meanwhile.iter();
        let report = session.run(&asked, &shards, program.units, || {
            if let Some(write) = meanwhile.next() {
                writer.apply(write);
            }
        });
        let report = report.unwrap().unwrap();
        prop_assert_eq!(report.set_rows, Some(rows.len() as u64));
        prop_assert_eq!(given(&session.batches(), &keys), expected(&rows, &keys));
    }
}
