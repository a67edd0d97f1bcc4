//! What the tests of all engines share: pages that are often missing, and images without a disk.

use std::rc::Rc;

use nodedb_types::row::RowView;
use nodedb_types::{Result, SqlState, Surrogate};

use super::pages::{Page, Pages};
use super::step::{Step, Stop};
use super::{Engine, Frozen, FrozenPart, ThawPart};
use crate::pace::{Budget, OVERDRAFT_MAX};
use crate::store::page_table::{Leaf, Leaves};
use crate::store::buffer_pool::{Owner, Residency};

/// Pages that a step may need at once.
const READABLE: usize = 6;

/// Pages of which all but the last few that were read are missing.
pub fn pages() -> Pages {
    Pages::new(&Residency::forgetful(READABLE))
}

/// Pages that are never missing.
pub fn resident_pages() -> Pages {
    Pages::new(&Residency::alone(usize::MAX, false))
}

/// Runs a step to its end in turns of so many units.
pub fn complete<T>(units: u32, mut step: impl FnMut(&Budget) -> Step<T>) -> Result<T> {
    loop {
        let budget = Budget::new(units);
        let stepped = step(&budget);
        assert!(budget.overdrawn() <= OVERDRAFT_MAX, "a piece is too long");
        match stepped {
            Ok(value) => return Ok(value),
            Err(Stop::Spent) => assert!(budget.is_spent(), "it stopped with units left"),
            Err(Stop::Missing(missing)) => drop(missing.fetch()),
            Err(Stop::Failed(failure)) => return Err(failure),
        }
    }
}

/// What a table and its core do with an engine.
pub trait Driven: Engine {
    fn write(
        &mut self,
        row: Surrogate,
        before: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) -> Result<()> {
        self.pin(row, before, after)?;
        while self.pages().check_pinned().is_err() {}
        self.apply(row, before, after)?;
        self.pages().unpin();
        Ok(())
    }

    /// A piece of background work; true when there may be more.
    fn upkeep(&mut self, budget: &Budget) -> Result<bool> {
        match self
            .work(budget)
            .and_then(|()| self.pages().collect(budget))
        {
            Ok(()) => return Ok(false),
            Err(Stop::Spent) => {}
            Err(Stop::Missing(missing)) => drop(missing.fetch()),
            Err(Stop::Failed(failure)) => return Err(failure),
        }
        Ok(true)
    }

    fn image(&mut self) -> (Frozen, Leaves<Page>) {
        (self.freeze().unwrap().unwrap(), self.pages().freeze())
    }
}

impl<E: Engine> Driven for E {}

/// An image as it lies on disk: the header, and parts and pages with their ids.
#[derive(Clone, Debug, PartialEq)]
pub struct Image {
    pub header: Vec<u8>,
    pub parts: Vec<(u64, Rc<Vec<u8>>)>,
    pub pages: Vec<(u32, Rc<Vec<u8>>)>,
}

pub fn write_part(part: &FrozenPart, units: u32) -> Vec<u8> {
    let (mut cursor, mut out) = (0, Vec::new());
    complete(units, |budget| {
        part.write(&mut cursor, &mut out, usize::MAX, budget)
    })
    .unwrap();
    out
}

/// What a checkpoint would have on disk. Parts whose ids `before` has must have the same bytes.
pub fn write(
    (frozen, pages): &(Frozen, Leaves<Page>),
    before: Option<&Image>,
    units: u32,
) -> Image {
    let mut parts = Vec::new();
    for part in &frozen.parts {
        let bytes = Rc::new(write_part(part, units));
        let known = before.and_then(|b| b.parts.iter().find(|(id, _)| *id == part.id));
        assert!(
            known.is_none_or(|known| known.1 == bytes),
            "an id stands for its bytes"
        );
        assert!(parts.iter().all(|(id, _)| *id != part.id), "ids differ");
        parts.push((part.id, bytes));
    }
    let page = |id| {
        let mut bytes = Vec::new();
        pages.peek(id).unwrap().encode(&mut bytes);
        assert!((1..=crate::store::extent::PIECE_BYTES_MAX).contains(&bytes.len()));
        (id, Rc::new(bytes))
    };
    Image {
        header: frozen.header.clone(),
        parts,
        pages: pages.numbers().map(page).collect(),
    }
}

/// Pages of an image that an earlier one does not have.
pub fn new_pages(image: &Image, before: &Image) -> usize {
    image
        .pages
        .iter()
        .filter(|page| !before.pages.contains(page))
        .count()
}

pub fn thaw<E: Engine>(mut engine: E, image: &Image, units: u32) -> Result<E> {
    let mut leaves = Leaves::new(engine.pages().residency(), Owner::Indexes);
    for (id, bytes) in &image.pages {
        leaves.put(*id, Page::of_bytes(bytes).unwrap(), 0);
    }
    engine
        .pages()
        .thaw(leaves, image.parts.iter().map(|(id, _)| *id));
    engine.thaw(&image.header, image.parts.len())?;
    for (number, (id, bytes)) in image.parts.iter().enumerate() {
        let mut part = ThawPart::new(number, *id, bytes);
        complete(units, |budget| engine.thaw_part(&mut part, budget))?;
    }
    engine.pages().release_unclaimed();
    Ok(engine)
}

/// Damages an image in many ways; thawing it must fail with XX001 or give some index, and a short header
/// must fail.
pub fn refuses_damage<E: Engine>(open: impl Fn() -> E, image: &Image) {
    let is_read = |damage: &dyn Fn(&mut Image)| {
        let mut image = image.clone();
        damage(&mut image);
        let thawed = thaw(open(), &image, 10_000);
        thawed
            .map_err(|failure| assert_eq!(failure.code(), SqlState::DataCorrupted))
            .is_ok()
    };
    assert!(is_read(&|_| {}));
    for at in 0..image.header.len() {
        assert!(
            !is_read(&|image| image.header.truncate(at)),
            "a header of {at} bytes"
        );
        is_read(&|image| image.header[at] ^= 1 << (at % 8));
    }
    for (part, (_, bytes)) in image.parts.iter().enumerate() {
        for at in (0..bytes.len()).step_by((bytes.len() / 40).max(1)) {
            is_read(&|image| Rc::make_mut(&mut image.parts[part].1).truncate(at));
            is_read(&|image| Rc::make_mut(&mut image.parts[part].1)[at] ^= 1 << (at % 8));
        }
    }
}
