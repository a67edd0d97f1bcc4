//! The parts of one statement that go to different cores.
//!
//! Two statements that lock rows on two cores at once can each get one core's rows, and then wait for each other.
//! Statements that take the cores in ascending order cannot.

use std::collections::BTreeMap;

use arrow::array::{AsArray, RecordBatch, UInt32Array};
use arrow::compute::{concat_batches, take_record_batch};
use nodedb_types::{Failure, Result};

/// Most existing rows that a statement changes or locks core after core. More are worth doing in parallel.
pub(crate) const IN_TURN_ROWS_MAX: usize = 1000;

/// Runs the lanes, which ascend by core, until one fails. `in_turn`: each starts when the one before has ended.
pub(super) async fn run<T>(
    lanes: impl Iterator<Item = impl Future<Output = Result<T>>>,
    in_turn: bool,
) -> Result<Vec<T>> {
    if !in_turn {
        return futures::future::try_join_all(lanes).await;
    }
    let mut results = Vec::new();
    for lane in lanes {
        results.push(lane.await?);
    }
    Ok(results)
}

/// Puts rows whose last column is their key into the order of `keys`.
pub(super) fn in_order(batches: &[RecordBatch], keys: &[Box<[u8]>]) -> Result<Vec<RecordBatch>> {
    let Some(first) = batches.first() else {
        return Ok(Vec::new());
    };
    let internal = |error: arrow::error::ArrowError| Failure::internal(error.to_string());
    let all = concat_batches(&first.schema(), batches).map_err(internal)?;
    let place: BTreeMap<&[u8], usize> = keys.iter().enumerate().map(|(n, k)| (&**k, n)).collect();
    let found = all.column(all.num_columns() - 1).as_binary::<i32>();
    let mut rows: Vec<u32> = (0..all.num_rows() as u32).collect();
    rows.sort_by_key(|row| place.get(found.value(*row as usize)));
    let sorted = take_record_batch(&all, &UInt32Array::from(rows)).map_err(internal)?;
    Ok(vec![sorted])
}
