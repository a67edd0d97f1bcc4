//! Saves and loads the current generation of the lists.
//!
//! | part | content |
//! |---|---|
//! | 0 | for each centroid: the length of its vectors, and its elements (`f32` each) |
//! | 1 | for each list: the number of its pages, and their ids (4 bytes each) |
//! | 2 | sets: 0 the rows that can have a code, 1 the irregular rows, 2 the waiting rows |
//! | 3 | the codes, the trained rows and the drift (8 bytes each), and the variance (`f32`) |

use std::rc::Rc;

use nodedb_types::Result;

use super::Lists;
use super::centroids::Centroid;
use crate::index::codec::{Reader, Sets, read_set_entry, sets_part};
use crate::index::pages::PageList;
use crate::index::snapshot::{LoadedPart, SnapshotPart, malformed};
use crate::index::step::Step;
use crate::pace::Budget;

/// The number of parts in a snapshot of the lists.
pub const PARTS: usize = 4;

impl Lists {
    pub fn save(&mut self) -> [SnapshotPart; PARTS] {
        let (current, new_id) = (&self.current, || self.pages.part_id());
        let centroids_id = *self.centroids_id.get_or_insert_with(new_id);
        let [lists_id, sets_id, counts_id] = *self
            .contents_ids
            .get_or_insert_with(|| [new_id(), new_id(), new_id()]);
        let centroids = current.centroids.clone();
        let lists: Vec<_> = current
            .lists
            .iter()
            .map(|list| list.ids().to_vec())
            .collect();
        let counts = [current.codes, current.trained_rows, current.drift].map(u64::to_le_bytes);
        let counts = [counts.as_flattened(), &current.variance.to_le_bytes()].concat();
        [
            SnapshotPart::list(centroids_id, centroids.len(), move |at, out| {
                centroids[at].write(out)
            }),
            SnapshotPart::list(lists_id, lists.len(), move |at, out| {
                out.extend((lists[at].len() as u32).to_le_bytes());
                out.extend(lists[at].iter().flat_map(|id| id.0.to_le_bytes()));
            }),
            sets_part(
                sets_id,
                (0..).zip([&self.rows, &self.irregular, &current.waiting]),
            ),
            SnapshotPart::list(counts_id, 1, move |_, out| out.extend(&counts)),
        ]
    }

    /// Loads one part of a snapshot. `at` is its position among the parts of the lists.
    pub fn load(&mut self, at: usize, part: &mut LoadedPart<'_>, budget: &Budget) -> Step<()> {
        match at {
            0 => self.centroids_id = Some(part.id),
            _ => self.contents_ids.get_or_insert_default()[at - 1] = part.id,
        }
        match at {
            0 => part.entries(budget, |reader| self.read_centroid(reader)),
            1 => part.entries(budget, |reader| {
                budget.spend(self.space.units());
                self.read_list(reader)
            }),
            2 => part.entries(budget, |reader| self.read_rows(reader)),
            _ => Ok(self.read_counts(&mut part.reader)?),
        }
    }

    fn read_centroid(&mut self, reader: &mut Reader<'_>) -> Result<()> {
        let centroids =
            Rc::get_mut(&mut self.current.centroids).expect("a loading index is not saved");
        centroids.push(Centroid::read(reader, self.space.width)?);
        Ok(())
    }

    fn read_list(&mut self, reader: &mut Reader<'_>) -> Result<()> {
        let mut list = PageList::new(&self.pages);
        (0..reader.u32()?).try_for_each(|_| list.adopt(reader))?;
        self.current.push_list(list);
        Ok(())
    }

    fn read_rows(&mut self, reader: &mut Reader<'_>) -> Result<()> {
        let mut read = Sets::new();
        read_set_entry(reader, &mut read)?;
        let sets = [
            &mut self.rows,
            &mut self.irregular,
            &mut self.current.waiting,
        ];
        for (number, set) in (0..).zip(sets) {
            set.union(&read.remove(&number).unwrap_or_default());
        }
        Ok(())
    }

    fn read_counts(&mut self, reader: &mut Reader<'_>) -> Result<()> {
        let current = &mut self.current;
        (current.codes, current.trained_rows, current.drift) =
            (reader.u64()?, reader.u64()?, reader.u64()?);
        current.variance = f32::from_bits(reader.u32()?);
        if current.lists.len() != current.centroids.len() {
            return Err(malformed("its lists do not match its centroids"));
        }
        reader.end()
    }
}
