//! Begins the cold scans of a query before their turn, so that many small partitions do not each wait for the store.
//!
//! Scans are numbered as they are built, which is the order in which an `Append` runs them. The first two pieces of a file
//! set only send requests. While scans run to their ends one after another, those pieces of the next scans are taken early.
//! The distance grows slowly, so a `LIMIT` wastes little.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arrow::array::RecordBatch;
use nodedb_expr::catalog::Pieces;
use nodedb_expr::catalog::pruning::Pruning;
use nodedb_types::Result;

/// The most scans whose first row group is requested early. The lists of twice as many are requested.
const DISTANCE_MAX: usize = 16;

/// How a scan reads its file set.
pub(super) struct Source {
    /// Returns what the scan may skip by now. That changes when the keys of a join become known.
    pub pruning: Box<dyn Fn() -> Pruning + Send + Sync>,
    pub open: Box<dyn Fn(Pruning) -> Pieces + Send + Sync>,
}

struct Begun {
    pruning: Pruning,
    /// Pieces that were taken early. A failure among them counts only if the scan gets its turn.
    taken: Vec<Result<RecordBatch>>,
    rest: Pieces,
}

#[derive(Default)]
struct State {
    scans: Vec<(Arc<Source>, Option<Begun>)>,
    /// The numbers of the latest scans that have run to their ends in a row.
    ended: std::ops::Range<usize>,
}

/// The cold scans of one query.
#[derive(Clone, Default)]
pub(super) struct ReadAhead(Arc<Mutex<State>>);

impl ReadAhead {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a scan, and returns its number.
    pub fn add(&self, source: Source) -> usize {
        let mut state = self.state();
        state.scans.push((Arc::new(source), None));
        state.scans.len() - 1
    }

    /// Takes a scan out of the state, so that no lock is held while it waits. At least `pieces` of it are taken then.
    fn begun(&self, number: usize, pieces: usize) -> Begun {
        let (source, begun) = {
            let (source, begun) = &mut self.state().scans[number];
            (source.clone(), begun.take())
        };
        let pruning = (source.pruning)();
        let begun = begun.filter(|begun| begun.pruning == pruning);
        let mut begun = begun.unwrap_or_else(|| Begun {
            rest: Box::new((source.open)(pruning.clone()).fuse()),
            taken: Vec::new(),
            pruning,
        });
        let missing = pieces.saturating_sub(begun.taken.len());
        begun.taken.extend(begun.rest.by_ref().take(missing));
        begun
    }

    /// Returns the rows of a scan.
    pub fn read(&self, number: usize) -> Pieces {
        let (ended, count) = {
            let state = self.state();
            (state.ended.clone(), state.scans.len())
        };
        let first = if ended.end == number {
            ended.start
        } else {
            number
        };
        let distance = (2 * (number - first).saturating_sub(1)).min(DISTANCE_MAX);
        for (pieces, distance) in [(1, 2 * distance), (2, distance)] {
            for later in number..count.min(number + distance) {
                let taken = self.state().scans[later]
                    .1
                    .as_ref()
                    .map(|own| own.taken.len());
                if taken.is_none_or(|taken| taken < pieces) {
                    let begun = self.begun(later, pieces);
                    self.state().scans[later].1 = Some(begun);
                }
            }
        }
        let (Begun { taken, rest, .. }, shared) = (self.begun(number, 0), self.clone());
        let end = std::iter::from_fn(move || {
            shared.state().ended = first..number + 1;
            None
        });
        let all = taken.into_iter().chain(rest).chain(end);
        Box::new(all.filter(|piece| !matches!(piece, Ok(rows) if rows.num_rows() == 0)))
    }
}
