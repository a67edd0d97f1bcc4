//! Compares the accumulator of many groups with one accumulator for each group, for every aggregate of this crate.

use arrow::array::{ArrayRef, BooleanArray};
use arrow::compute::filter;
use datafusion_common::ScalarValue;
use datafusion_expr::{Accumulator, EmitTo};
use datafusion_physical_expr::aggregate::AggregateFunctionExpr;
use nodedb_expr::aggregate::Aggregate;
use nodedb_expr::batch::array_of;
use nodedb_expr::rel::{AggregateCall, OnError};
use nodedb_types::value::Element;
use nodedb_types::{DataType, Value, text};

use crate::run::collect::{Collected, is_collecting};
use crate::run::grouping::{Prepared, output};

const ROWS: usize = 200;
/// The last group gets no row.
const GROUPS: usize = 8;
const TEXT: DataType = DataType::Text(None);
const NUMERIC: DataType = DataType::Numeric(None);

/// The values of the argument at the position `at`, with NULLs and duplicates.
fn column(of: DataType, at: usize) -> ArrayRef {
    let value = |row: usize| {
        let number = (row * (37 + 6 * at) + at) % 29;
        let written = match of {
            _ if number.is_multiple_of(6) => return Value::Null,
            DataType::Date | DataType::Timestamp | DataType::TimestampTz => {
                format!("2026-02-{number:02}")
            }
            DataType::Vector(_) => format!("[{number},1]"),
            DataType::Int4 | DataType::Int8 => number.to_string(),
            _ => format!("{number}.50"),
        };
        text::parse(&written, &of).unwrap()
    };
    array_of(&of, &Vec::from_iter((0..ROWS).map(value))).unwrap()
}

/// Aggregates each half of the rows, merges the states, and compares the results with those of `single`.
fn compare(
    function: &AggregateFunctionExpr,
    types: &[DataType],
    single: &dyn Fn() -> Box<dyn Accumulator>,
) {
    assert!(function.groups_accumulator_supported(), "{function:?}");
    let columns = Vec::from_iter(types.iter().enumerate().map(|(at, of)| column(*of, at)));
    let mut merged = function.create_groups_accumulator().unwrap();
    let mut expected = Vec::from_iter((0..GROUPS).map(|_| single()));
    let (half, all) = (ROWS / 2, Vec::from_iter(0..GROUPS));
    for first in [0, half] {
        let values = Vec::from_iter(columns.iter().map(|own| own.slice(first, half)));
        let groups = Vec::from_iter((first..first + half).map(|row| row % (GROUPS - 1)));
        let passes = |row: usize| (!row.is_multiple_of(11)).then_some(!row.is_multiple_of(5));
        let passed: BooleanArray = (0..half).map(passes).collect();
        let mut part = function.create_groups_accumulator().unwrap();
        let empty_bytes = part.size();
        part.update_batch(&values, &groups, Some(&passed), GROUPS)
            .unwrap();
        assert!(part.size() > empty_bytes, "{function:?}");
        let states = part.state(EmitTo::All).unwrap();
        assert_eq!(part.size(), empty_bytes, "{function:?}");
        merged.merge_batch(&states, &all, GROUPS).unwrap();

        for (group, total) in expected.iter_mut().enumerate() {
            let is_own = |row: usize| Some(groups[row] == group && passes(row) == Some(true));
            let mask: BooleanArray = (0..half).map(is_own).collect();
            let rows = values.iter().map(|own| filter(own, &mask).unwrap());
            let mut part = single();
            part.update_batch(&Vec::from_iter(rows)).unwrap();
            let states = part.state().unwrap();
            let states = states.iter().map(|state| state.to_array().unwrap());
            total.merge_batch(&Vec::from_iter(states)).unwrap();
        }
    }
    let mut results = Vec::new();
    for emit_to in [EmitTo::First(3), EmitTo::All, EmitTo::All] {
        let array = merged.evaluate(emit_to).unwrap();
        assert_eq!(array.data_type(), function.field().data_type());
        let rows = (0..array.len()).map(|row| ScalarValue::try_from_array(&array, row).unwrap());
        results.extend(rows);
    }
    let expected = Vec::from_iter(expected.iter_mut().map(|own| own.evaluate().unwrap()));
    assert_eq!(results, expected, "{function:?}");
}

#[test]
fn many_groups_agree_with_single_ones() {
    use DataType::{Array, Bytea, Date, Float8, Int4, Int8, Jsonb, Timestamp, TimestampTz, Vector};
    let calls: &[(&str, &[DataType], DataType)] = &[
        ("avg", &[NUMERIC], NUMERIC),
        ("avg", &[Vector(None)], Vector(None)),
        ("max", &[NUMERIC], NUMERIC),
        ("stddev", &[Float8], Float8),
        ("var_pop", &[Int8], NUMERIC),
        ("corr", &[Float8, Float8], Float8),
        ("first", &[TEXT, Timestamp], TEXT),
        ("last", &[Int4, Int8], Int4),
        ("rate", &[Float8, TimestampTz], Float8),
        ("percentile_agg", &[Float8], Bytea),
        ("approx_count_distinct", &[TEXT], Int8),
        ("jsonb_agg", &[Int4], Jsonb),
        ("string_agg", &[TEXT, TEXT], TEXT),
        ("array_agg", &[TEXT], Array(Element::Text(None))),
        ("array_agg", &[Int4], Array(Element::Int4)),
        ("array_agg", &[Int8], Array(Element::Int8)),
        ("array_agg", &[Float8], Array(Element::Float8)),
        ("array_agg", &[Date], Array(Element::Date)),
        ("array_agg", &[Timestamp], Array(Element::Timestamp)),
        ("array_agg", &[TimestampTz], Array(Element::TimestampTz)),
    ];
    for &(name, types, returns) in calls {
        let arguments = types.iter().enumerate().map(|(at, of)| output(at, *of));
        let call = AggregateCall {
            kind: Aggregate::named(name).unwrap().kind,
            arguments: arguments.collect(),
            distinct: false,
            filter: None,
            order: Vec::new(),
            returns,
            on_error: OnError::Fail,
        };
        let prepared = Prepared::new(&[], std::slice::from_ref(&call)).unwrap();
        let function = &prepared.functions[0];
        compare(function, types, &|| function.create_accumulator().unwrap());
        if is_collecting(call.kind) {
            compare(function, types, &|| Box::new(Collected::of(&call)));
        }
    }
}

#[test]
fn the_first_value_of_many_groups_agrees_with_single_ones() {
    let prepared = Prepared::new(&[output(0, NUMERIC)], &[]).unwrap();
    let function = &prepared.functions[0];
    compare(function, &[NUMERIC], &|| {
        function.create_accumulator().unwrap()
    });
}
