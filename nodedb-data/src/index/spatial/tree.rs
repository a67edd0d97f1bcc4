//! The R-tree of the spatial index: bounding boxes in a tail and in packed runs.
//!
//! The tree only yields candidates. An entry is *stale* when its row has another geometry or is
//! deleted. It stays in place, and the row is only removed from the run's set of live rows. So a
//! change reads no page of the tree, and a walk keeps its runs while merges replace them. Sealing
//! and merging drop stale entries.
//!
//! A full tail is sorted and sealed in one step. Four runs of similar size are merged into one. All
//! runs are merged when most entries are stale. Merges run in small steps.

use std::rc::Rc;

use super::bounds::{Bounds, World};
use super::run::{Builder, Entry, Run};
use crate::index::codec::{Sets, read_set_entry, sets_part};
use crate::index::pages::{Content, Pages};
use crate::index::snapshot::{LoadedPart, SnapshotPart};
use crate::index::step::{Step, pay};
use crate::pace::Budget;
use crate::row_set::RowSet;

/// The maximum number of new, unsorted entries (the tail) that the R-tree buffers. A full tail is sorted and becomes a
/// packed R-tree. The limit keeps that sort short enough to run during a commit.
pub(super) const TAIL_MAX: usize = 512;
/// Runs of one size that are merged; up to twice as many where more are waiting.
const MERGE_RUNS: usize = 4;
/// Entries of the tail that are looked at for a unit.
const TAIL_PER_UNIT: usize = 32;
/// Entries that a unit pays for where little is done with each.
const VISITS_PER_UNIT: usize = 8;
/// Units of merging one entry.
const MERGE_ENTRY: u32 = 3;

pub(super) struct Tree {
    world: World,
    tail_max: usize,
    tail: Vec<Entry>,
    /// Rows whose last entry in the tail is that of their present geometry.
    tail_rows: RowSet,
    runs: Vec<Rc<Run>>,
    merge: Option<Merge>,
    pages: Pages,
    /// The ids in snapshots of the tail and of the live rows; none once they have changed.
    ids: Option<[u64; 2]>,
    /// The run that is being read from a snapshot.
    loader: Option<Builder>,
}

impl Tree {
    pub(super) fn new(world: World, tail_max: usize, pages: Pages) -> Tree {
        Tree {
            world,
            tail_max,
            tail: Vec::new(),
            tail_rows: RowSet::new(),
            runs: Vec::new(),
            merge: None,
            pages,
            ids: None,
            loader: None,
        }
    }

    /// Sets the bounding box of a row, or removes it if `bounds` is `None`. The row's old entries become stale.
    pub(super) fn set(&mut self, surrogate: u32, bounds: Option<Bounds>) {
        self.ids = None;
        self.tail_rows.remove(surrogate);
        for run in &self.runs {
            run.live.borrow_mut().remove(surrogate);
        }
        if let Some(bounds) = bounds {
            self.tail.push(Entry { bounds, surrogate });
            self.tail_rows.insert(surrogate);
        }
        if self.tail.len() >= self.tail_max {
            self.seal();
        }
    }

    /// Returns the R-tree's newest, unsorted entries (its tail), leaving out stale entries of changed or deleted rows.
    pub(super) fn live_tail(&self) -> Vec<Entry> {
        let mut left = self.tail_rows.clone();
        let mut live: Vec<Entry> = self
            .tail
            .iter()
            .rev()
            .filter(|entry| left.remove(entry.surrogate))
            .copied()
            .collect();
        live.reverse();
        live
    }

    fn seal(&mut self) {
        let mut entries = self.live_tail();
        entries.sort_by_cached_key(|entry| (self.world.key(&entry.bounds), entry.surrogate));
        let mut builder = Builder::new(&self.pages);
        entries.into_iter().for_each(|entry| builder.push(entry));
        self.tail.clear();
        let live = std::mem::take(&mut self.tail_rows);
        self.runs.extend(builder.finish(self.pages.part_id(), live));
    }

    /// Returns the current contents of the index: its packed R-trees (runs), and a copy of its newest, unsorted entries
    /// (the tail).
    pub(super) fn snapshot(&self) -> (Vec<Rc<Run>>, Vec<Entry>) {
        (self.runs.clone(), self.tail.clone())
    }

    /// Returns the R-tree's parts of an index snapshot. They hold, in order: the unsorted new entries (the tail), the sets
    /// of live rows of all packed R-trees (runs), and each run.
    pub(super) fn save(&mut self) -> Vec<SnapshotPart> {
        let [tail_id, live_id] = *self
            .ids
            .get_or_insert_with(|| [self.pages.part_id(), self.pages.part_id()]);
        let tail = self.live_tail();
        let live: Vec<_> = self.runs.iter().map(|run| run.live.borrow()).collect();
        let mut parts = vec![
            SnapshotPart::list(tail_id, 1, move |_, out| tail.encode(out)),
            sets_part(live_id, (0..).zip(live.iter().map(|live| &**live))),
        ];
        parts.extend(self.runs.iter().map(Run::save));
        parts
    }

    /// Loads one of the R-tree's parts from an index snapshot. `number` is its position among those parts. Part 1 has the
    /// live rows of the packed R-trees, and `live` holds these sets until the trees themselves are loaded.
    pub(super) fn load(
        &mut self,
        number: usize,
        part: &mut LoadedPart<'_>,
        live: &mut Sets,
        budget: &Budget,
    ) -> Step<()> {
        match number {
            0 => {
                self.tail = Content::decode(&mut part.reader)?;
                self.tail_rows = self.tail.iter().map(|entry| entry.surrogate).collect();
            }
            1 => part.entries(budget, |reader| read_set_entry(reader, live))?,
            _ => {
                let builder = self.loader.get_or_insert_with(|| Builder::new(&self.pages));
                part.entries(budget, |reader| builder.read_page(reader))?;
                let live = live.remove(&(number as u32 - 2)).unwrap_or_default();
                self.runs.extend(
                    self.loader
                        .take()
                        .and_then(|builder| builder.finish(part.id, live)),
                );
                return Ok(());
            }
        }
        self.ids.get_or_insert_default()[number] = part.id;
        Ok(())
    }

    /// Merges the index's packed R-trees (runs) in steps, until no more of them need merging.
    pub(super) fn work(&mut self, budget: &Budget) -> Step<()> {
        loop {
            if self.merge.is_none() {
                self.merge = self.due().map(|runs| Merge::new(runs, &self.pages));
            }
            let Some(merge) = &mut self.merge else {
                return Ok(());
            };
            while merge.step(self.world)? {
                pay(budget, MERGE_ENTRY)?;
            }
            self.install();
        }
    }

    /// Replaces the inputs of a finished merge by its result.
    fn install(&mut self) {
        let Some(merge) = self.merge.take() else {
            return;
        };
        let mut live = RowSet::new();
        for input in &merge.inputs {
            live.union(&input.run.live.borrow());
            self.runs.retain(|run| !Rc::ptr_eq(&input.run, run));
        }
        self.runs
            .extend(merge.builder.finish(self.pages.part_id(), live));
        self.ids = None;
    }

    /// The runs to be merged next.
    fn due(&self) -> Option<Vec<Rc<Run>>> {
        let tier = |run: &Run| (run.len() / self.tail_max).max(1).ilog2() / 2;
        for run in &self.runs {
            let same: Vec<_> = self
                .runs
                .iter()
                .filter(|other| tier(other) == tier(run))
                .take(2 * MERGE_RUNS)
                .cloned()
                .collect();
            if same.len() >= MERGE_RUNS {
                return Some(same);
            }
        }
        let entries: usize = self.runs.iter().map(|run| run.len()).sum();
        let rows: u64 = self.runs.iter().map(|run| run.live.borrow().len()).sum();
        let is_stale = entries as u64 > 2 * rows + (MERGE_RUNS * self.tail_max) as u64;
        is_stale.then(|| self.runs.clone())
    }

    /// Estimates how many rows have bounds that intersect the boxes, from the upper levels of the tree alone.
    pub(super) fn estimate(&self, boxes: &[[f64; 4]]) -> u64 {
        let tail = self.tail.iter().take(64);
        let met = |entry: &&Entry| boxes.iter().any(|b| entry.bounds.meets(b));
        let sample = tail.clone().filter(met).count() * self.tail.len();
        let of_tail = sample / tail.len().max(1);
        let of_runs: f64 = self.runs.iter().map(|run| run.estimate(boxes)).sum();
        of_tail as u64 + of_runs.ceil() as u64
    }

    /// The cost in work units of a tree search that yields `proposed` candidate rows.
    pub(super) fn walk_units(&self, proposed: u64) -> u64 {
        // A leaf is a unit by itself, and not all of its entries are met.
        let visits = proposed * 2 / VISITS_PER_UNIT as u64;
        (self.tail.len() / TAIL_PER_UNIT) as u64 + self.runs.len() as u64 * 4 + visits
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.tail.capacity() * size_of::<Entry>()
            + self.runs.iter().map(|run| run.heap_bytes()).sum::<usize>()
            + self.merge.as_ref().map_or(0, |m| m.builder.heap_bytes())
    }

    pub(super) fn runs(&self) -> &[Rc<Run>] {
        &self.runs
    }
}

/// Runs on their way to become one.
struct Merge {
    inputs: Vec<Input>,
    builder: Builder,
}

struct Input {
    run: Rc<Run>,
    /// Entries that have been read.
    read: usize,
    /// The entries that were read from the run but are not merged yet, each with its Hilbert key. The next entry to merge
    /// is last.
    left: Vec<(u64, Entry)>,
}

impl Merge {
    fn new(runs: Vec<Rc<Run>>, pages: &Pages) -> Merge {
        let input = |run| Input {
            run,
            read: 0,
            left: Vec::new(),
        };
        Merge {
            inputs: runs.into_iter().map(input).collect(),
            builder: Builder::new(pages),
        }
    }

    /// Takes over one entry; false when there is none.
    fn step(&mut self, world: World) -> Step<bool> {
        for input in &mut self.inputs {
            if input.left.is_empty() && input.read < input.run.len() {
                let leaf = input.run.leaf(input.read)?;
                input.read += leaf.len();
                input.left.extend(
                    leaf.iter()
                        .rev()
                        .map(|entry| (world.key(&entry.bounds), *entry)),
                );
            }
        }
        let heads = self
            .inputs
            .iter_mut()
            .filter_map(|input| Some((*input.left.last()?, input)));
        let Some(((_, entry), input)) =
            heads.min_by_key(|((key, entry), _)| (*key, entry.surrogate))
        else {
            return Ok(false);
        };
        input.left.pop();
        if input.run.live.borrow().contains(entry.surrogate) {
            self.builder.push(entry);
        }
        Ok(true)
    }
}

/// A search for the R-tree entries whose bounds intersect a query. It may take several turns, and finds every matching row
/// whose geometry does not change meanwhile.
///
/// The search first reads the newest, unsorted entries (the tail), and then the packed R-trees that exist at that point. If
/// the tail is packed while it is being read, the search finds its entries in the resulting tree. The new tail holds only
/// entries added after the search began.
pub(super) enum Walk {
    Start,
    Tail {
        at: usize,
    },
    Runs {
        runs: Vec<Rc<Run>>,
        run: usize,
        at: usize,
    },
    Done,
}

impl Walk {
    pub(super) fn advance(
        &mut self,
        tree: &Tree,
        meets: impl Fn(&Bounds) -> bool,
        mut visit: impl FnMut(&Entry),
        budget: &Budget,
    ) -> Step<()> {
        loop {
            let mut visits = 0;
            match self {
                Walk::Start => {
                    *self = Walk::Tail { at: 0 };
                    continue;
                }
                Walk::Tail { at } if *at < tree.tail.len() => {
                    let rest = tree.tail[*at..].iter().take(TAIL_PER_UNIT);
                    *at += rest.len();
                    for entry in rest.filter(|entry| meets(&entry.bounds)) {
                        visit(entry);
                        visits += 1;
                    }
                }
                Walk::Tail { .. } => {
                    *self = Walk::Runs {
                        runs: tree.runs.clone(),
                        run: 0,
                        at: 0,
                    };
                }
                Walk::Runs { runs, run, at } => match runs.get(*run) {
                    Some(now) => {
                        let (leaf, next) = now.step(*at, &meets)?;
                        let leaf = leaf.as_deref().unwrap_or_default();
                        for entry in leaf.iter().filter(|entry| meets(&entry.bounds)) {
                            visit(entry);
                            visits += 1;
                        }
                        *at = next;
                        if next >= now.len() {
                            (*run, *at) = (*run + 1, 0);
                        }
                    }
                    None => *self = Walk::Done,
                },
                Walk::Done => return Ok(()),
            }
            pay(budget, 1 + (visits / VISITS_PER_UNIT) as u32)?;
        }
    }
}
