//! Tests of the planner's merge of sorted replies. They are here so that the planner is not compiled a second time.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, Int64Array, RecordBatch, StringArray};
use arrow::datatypes::{Float64Type, Int64Type};
use nodedb_planner::plan::{Merge, MergeKey};
use nodedb_types::DataType;

/// NaN is one value above infinity, -0 is 0.
fn in_sql(a: Option<f64>, b: Option<f64>, descending: bool, nulls_first: bool) -> Ordering {
    match (a, b) {
        (Some(a), Some(b)) => {
            let order = a.partial_cmp(&b);
            let order = order.unwrap_or_else(|| a.is_nan().cmp(&b.is_nan()));
            if descending { order.reverse() } else { order }
        }
        (a, b) if nulls_first => a.is_some().cmp(&b.is_some()),
        (a, b) => b.is_some().cmp(&a.is_some()),
    }
}

fn in_words(a: &str, b: &str, descending: bool) -> Ordering {
    if descending { b.cmp(a) } else { a.cmp(b) }
}

/// Streams of batches of different lengths, of which only the next are known.
#[test]
fn streams_merge_as_their_batches_come() {
    let merge = Merge {
        keys: vec![MergeKey {
            column: 0,
            data_type: DataType::Int8,
            descending: false,
            nulls_first: false,
        }],
    };
    let batch = |numbers: Vec<i64>| {
        let numbers: ArrayRef = Arc::new(Int64Array::from(numbers));
        RecordBatch::try_from_iter([("n", numbers)]).expect("a column")
    };
    for count in 1..7_i64 {
        let mut streams: Vec<Vec<RecordBatch>> = (0..count)
            .map(|stream| {
                let rows: Vec<i64> = (0..200).filter(|n| n % count == stream).collect();
                let parts = rows.chunks(3 + stream as usize * 4);
                parts.map(|part| batch(part.to_vec())).rev().collect()
            })
            .collect();
        let mut merged = Vec::new();
        while !streams.is_empty() {
            let heads: Vec<_> = streams.iter_mut().filter_map(Vec::pop).collect();
            let (batches, given) = merge.first(&heads).expect("merged");
            for batch in batches {
                merged.extend_from_slice(batch.column(0).as_primitive::<Int64Type>().values());
            }
            let rests = streams.iter_mut().zip(heads.iter().zip(given));
            for (stream, (head, given)) in rests {
                if given < head.num_rows() {
                    stream.push(head.slice(given, head.num_rows() - given));
                }
            }
            streams.retain(|stream| !stream.is_empty());
        }
        assert_eq!(merged, (0..200).collect::<Vec<_>>(), "{count} streams");
    }
}

/// Sorted as one batch, merged from two (compared) and from many (encoded): the same order,
/// SQL's, the odd floats and NULL among the keys.
#[test]
fn few_batches_and_many_merge_alike() {
    let odd = [0.0, -0.0, f64::NAN, -f64::NAN, f64::INFINITY, -1.5, 2.5];
    let score = |i: usize| (i % 9 != 8).then(|| odd[i * 5 % 7] * (i % 3) as f64);
    for (descending, nulls_first) in [(false, false), (true, false), (false, true)] {
        let key = |column, data_type| MergeKey {
            column,
            data_type,
            descending,
            nulls_first,
        };
        let merge = Merge {
            keys: vec![key(1, DataType::Float8), key(0, DataType::Text(None))],
        };
        let batch = |rows: &[usize]| {
            let names: ArrayRef = Arc::new(StringArray::from_iter_values(
                rows.iter().map(|i| format!("{:02}", i * 37 % 60)),
            ));
            let scores: ArrayRef =
                Arc::new(rows.iter().map(|i| score(*i)).collect::<Float64Array>());
            let batch = RecordBatch::try_from_iter_with_nullable([
                ("name", names, false),
                ("score", scores, true),
            ]);
            merge
                .sort(&batch.expect("columns of one length"), None)
                .expect("sortable")
        };
        let shown = |batches: &[RecordBatch]| {
            let rows = batches.iter().flat_map(|batch| {
                let scores = batch.column(1).as_primitive::<Float64Type>();
                let names = batch.column(0).as_string::<i32>();
                (0..batch.num_rows()).map(|i| {
                    let bits = scores.is_valid(i).then(|| scores.value(i).to_bits());
                    (names.value(i).to_owned(), bits)
                })
            });
            rows.collect::<Vec<_>>()
        };
        let want = shown(&[batch(&(0..60).collect::<Vec<_>>())]);
        let float = |bits: Option<u64>| bits.map(f64::from_bits);
        for pair in want.windows(2) {
            let (a, b) = (float(pair[0].1), float(pair[1].1));
            let scores = in_sql(a, b, descending, nulls_first);
            let both = scores.then_with(|| in_words(&pair[0].0, &pair[1].0, descending));
            assert!(
                both.is_le(),
                "{:?} before {:?}",
                (a, &pair[0].0),
                (b, &pair[1].0)
            );
        }
        for streams in [2, 3, 4, 6] {
            let part = |n| vec![batch(&(n..60).step_by(streams).collect::<Vec<_>>())];
            let merged = merge.merge((0..streams).map(part).collect(), Some(50));
            assert_eq!(shown(&merged.expect("merged")), want[..50], "{streams}");
        }
    }
}
