//! Evaluates a text query on the text of one row, without the index.
//!
//! The time grows with the product of the row and the query. If it is too long for a turn (P2), the call fails and
//! [leaves the work](Budget::leave_slow_work) for another thread. The repeated call finds the result.

use std::cell::RefCell;
use std::sync::{Arc, OnceLock};

use nodedb_bridge::op::text::analyze::Analyzer;
use nodedb_bridge::op::text::compiled::{Compiled, Occurrences};
use nodedb_types::{Failure, Result, budget};

use super::prepared::Prepared;
use crate::pace::{Budget, UNITS_PER_TURN};

/// The bytes of text that are analyzed for one work unit.
const BYTES_PER_UNIT: usize = 8;

/// The texts of a row that was too slow, and their result once it is known.
struct SlowRow<T> {
    texts: Vec<String>,
    result: OnceLock<T>,
}

/// Computes a value from the occurrences of one query's terms in rows.
pub(super) struct RowWise<T> {
    compute: fn(&Compiled, &Analyzer, &Occurrences) -> T,
    slow: RefCell<Option<Arc<SlowRow<T>>>>,
}

impl<T: Clone + Send + Sync + 'static> RowWise<T> {
    pub(super) fn new(compute: fn(&Compiled, &Analyzer, &Occurrences) -> T) -> RowWise<T> {
        RowWise {
            compute,
            slow: RefCell::default(),
        }
    }

    /// Returns the value for a row with these columns. A NULL column is an empty text.
    pub(super) fn get(&self, query: &Prepared, texts: &[&str], turn: &Budget) -> Result<T> {
        let bytes: usize = texts.iter().map(|text| text.len()).sum();
        turn.spend(UNITS_PER_TURN.min((bytes / BYTES_PER_UNIT) as u32));
        if let Some(slow) = self
            .slow
            .borrow()
            .as_ref()
            .filter(|slow| slow.texts == texts)
            && let Some(result) = slow.result.get()
        {
            return Ok(result.clone());
        }
        let (compiled, analyzer, compute) =
            (query.compiled.clone(), query.analyzer.clone(), self.compute);
        let run = move |texts: &[&str]| {
            compute(
                &compiled,
                &analyzer,
                &compiled.occurrences(texts, &analyzer),
            )
        };
        if let Some(result) = budget::attempt(|| Ok(run(texts))) {
            return result;
        }
        let slow = Arc::new(SlowRow {
            texts: texts.iter().map(|text| (*text).to_owned()).collect(),
            result: OnceLock::new(),
        });
        self.slow.replace(Some(slow.clone()));
        turn.leave_slow_work(Box::new(move || {
            let result = run(&Vec::from_iter(slow.texts.iter().map(String::as_str)));
            slow.result.get_or_init(|| result);
        }));
        Err(Failure::internal("a slow text match was not offloaded"))
    }
}
