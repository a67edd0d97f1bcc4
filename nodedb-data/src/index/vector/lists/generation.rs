//! One set of centroids, with the lists of codes that were encoded against them.

use std::rc::Rc;

use super::centroids::{Centroid, comparing_units, nearest};
use super::codes::{Code, CodePage};
use super::space::Space;
use crate::index::pages::{PageList, Pages};
use crate::index::step::Step;
use crate::index::vector::points::Points;
use crate::row_set::RowSet;

/// A vector is far from its centroid if their squared distance is so many times the usual one.
const FAR_VARIANCES: f32 = 4.0;

/// Centroids and their lists. The default has none, and stands for a shard without lists.
#[derive(Default)]
pub(super) struct Generation {
    pub centroids: Rc<Vec<Centroid>>,
    /// The pages of each centroid's list.
    pub lists: Vec<PageList>,
    /// The rows whose present vector has no code here yet.
    pub waiting: RowSet,
    /// The number of codes, including those of deleted and replaced vectors.
    pub codes: u64,
    /// The number of rows from which the centroids were computed.
    pub trained_rows: u64,
    /// The number of vectors that were added or removed since then. Those far from their centroids count more.
    pub drift: u64,
    /// The mean squared distance between a vector and its centroid during training.
    pub variance: f32,
}

impl Generation {
    /// Creates empty lists, for which all `rows` wait.
    pub(super) fn new(
        centroids: Vec<Centroid>,
        variance: f32,
        rows: &RowSet,
        pages: &Pages,
    ) -> Generation {
        Generation {
            lists: centroids.iter().map(|_| PageList::new(pages)).collect(),
            centroids: Rc::new(centroids),
            waiting: rows.clone(),
            codes: 0,
            trained_rows: rows.len(),
            drift: 0,
            variance,
        }
    }

    pub(super) fn exists(&self) -> bool {
        !self.centroids.is_empty()
    }

    /// Records that a commit has changed the vector of a row. `changes` counts the old vector and the new one.
    pub(super) fn note_change(&mut self, row: u32, needs_code: bool, changes: u64) {
        self.drift = self.drift.saturating_add(changes);
        match needs_code && self.exists() {
            true => self.waiting.insert(row),
            false => self.waiting.remove(row),
        };
    }

    /// The cost of [`Generation::encode_next`], in work units.
    pub(super) fn encoding_units(&self, space: &Space) -> u32 {
        space.units() + comparing_units(space, &self.centroids)
    }

    /// Appends the code of the first waiting row to its list. Returns whether the vector is far from its centroid.
    pub(super) fn encode_next(
        &mut self,
        space: &Space,
        points: &Points,
        pages: &Pages,
    ) -> Step<bool> {
        let Some(row) = self.waiting.next_after(None) else {
            return Ok(false);
        };
        let mut is_far = false;
        if let Some(vector) = space.read(points, row)? {
            let (at, squares) = nearest(&self.centroids, &vector);
            let code = Code::new(space.metric, &vector, &self.centroids[at].mean);
            let list = &mut self.lists[at];
            let last = list.ids().last().map(|id| pages.get::<CodePage>(*id));
            if last.transpose()?.is_none_or(|page| page.is_full()) {
                list.push(CodePage::new(space.width));
            }
            let last = list.ids()[list.ids().len() - 1];
            pages.change(last, |page: &mut CodePage| page.push(row, &code))?;
            self.codes += 1;
            is_far = squares > FAR_VARIANCES * self.variance;
        }
        self.waiting.remove(row);
        Ok(is_far)
    }
}
