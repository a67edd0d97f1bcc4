//! One set of centroids, with the lists of codes that were encoded against them.
//!
//! A vector has a code in the list of its nearest centroid, and mostly a second one. A query misses the first list if it
//! resembles the vector in the very way in which the vector differs from that centroid. So the second list is the nearest
//! one in that direction. This follows Sun et al., "SOAR" (2023), with a shifted vector in place of their loss function.

use std::rc::Rc;

use nodedb_types::vector::Metric;

use super::centroids::{Centroid, Training};
use super::codes::{Code, CodePage};
use super::order::{CentroidCodes, ListOrder};
use super::space::Space;
use crate::index::pages::{PageList, Pages};
use crate::index::step::Step;
use crate::index::vector::points::Points;
use crate::pace::Budget;
use crate::row_set::RowSet;

/// A vector is far from its centroid if their squared distance is so many times the usual one.
const FAR_VARIANCES: f32 = 4.0;
/// A vector gets no second code if that squared distance is at most this share of the usual one.
const NEAR_VARIANCES: f32 = 0.25;
/// To choose its second list, a vector is moved away from its centroid by this multiple of their distance.
const SHIFT: f32 = 1.5;

/// Centroids and their lists. The default has none, and stands for a shard without lists.
#[derive(Default)]
pub(super) struct Generation {
    pub centroids: Rc<Vec<Centroid>>,
    pub centroid_codes: CentroidCodes,
    /// The pages of each centroid's list. A new generation adds them one by one.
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
    /// Takes the centroids of a finished training. All `rows` wait.
    pub(super) fn new(training: &mut Training, rows: &RowSet) -> Generation {
        Generation {
            centroids: Rc::new(std::mem::take(&mut training.centroids)),
            waiting: rows.clone(),
            trained_rows: training.rows,
            drift: training.drift,
            variance: training.variance(),
            ..Generation::default()
        }
    }

    /// Adds the list of the next centroid.
    pub(super) fn push_list(&mut self, list: PageList) {
        self.centroid_codes.push_next(&self.centroids);
        self.lists.push(list);
    }

    pub(super) fn exists(&self) -> bool {
        !self.centroids.is_empty()
    }

    /// Records that a commit has changed the vector of a row. `changes` counts the old vector and the new one.
    pub(super) fn note_change(&mut self, row: u32, needs_code: bool, changes: u64) {
        self.drift = self.drift.saturating_add(changes);
        if needs_code && self.exists() {
            self.waiting.insert(row);
        } else {
            self.waiting.remove(row);
        };
    }

    /// Returns the list that is nearest to a rotated vector, and their squared distance. The list `except` is left out.
    fn nearest(
        &self,
        vector: Vec<f32>,
        except: Option<usize>,
        budget: &Budget,
    ) -> Option<(usize, f32)> {
        let read_units = 1 + vector.len() as u32 / 768;
        let mut order = ListOrder::new(&self.centroid_codes, vector, Metric::L2);
        let found =
            std::iter::from_fn(|| order.take(&self.centroids)).find(|(at, _)| Some(*at) != except);
        budget.spend(self.centroid_codes.units() + order.reads * read_units);
        found
    }

    /// Appends the codes of the first waiting row to their lists. Returns whether the vector is far from its centroid.
    pub(super) fn encode_next(
        &mut self,
        space: &Space,
        points: &Points,
        pages: &Pages,
        budget: &Budget,
    ) -> Step<bool> {
        let Some(row) = self.waiting.next_after(None) else {
            return Ok(false);
        };
        let mut is_far = false;
        if let Some(vector) = space.read(points, row)?
            && let Some((first, squares)) = self.nearest(vector.clone(), None, budget)
        {
            let mut chosen = vec![first];
            if squares > NEAR_VARIANCES * self.variance {
                let both = vector.iter().zip(&self.centroids[first].mean);
                let shifted = both.map(|(x, c)| x + SHIFT * (x - c)).collect();
                chosen.extend(self.nearest(shifted, Some(first), budget).map(|(at, _)| at));
            }
            // Nothing changes before both pages are in memory.
            let mut has_room = Vec::new();
            for at in &chosen {
                let last = self.lists[*at]
                    .ids()
                    .last()
                    .map(|id| pages.get::<CodePage>(*id));
                has_room.push(last.transpose()?.is_some_and(|page| !page.is_full()));
            }
            let mut chosen = Vec::from_iter(chosen.into_iter().zip(has_room));
            // A new page may displace one that was just read.
            chosen.sort_by_key(|(_, has_room)| !has_room);
            for (at, has_room) in chosen {
                let (code, list) = (
                    Code::new(space.metric, &vector, &self.centroids[at].mean),
                    &mut self.lists[at],
                );
                if !has_room {
                    list.push(CodePage::new(space.width));
                }
                let last = list.ids()[list.ids().len() - 1];
                pages.change(last, |page: &mut CodePage| page.push(row, &code))?;
                self.codes += 1;
            }
            is_far = squares > FAR_VARIANCES * self.variance;
        }
        self.waiting.remove(row);
        Ok(is_far)
    }
}
