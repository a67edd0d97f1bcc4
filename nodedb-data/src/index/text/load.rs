//! Loads the snapshot of a full-text index, which [`super::save`] wrote.

use nodedb_bridge::op::text::analyze::Analyzer;
use nodedb_types::Result;

use super::FullText;
use super::backlog::{Change, Columns};
use super::document::Document;
use super::part::{Body, Part};
use super::postings::Posting;
use super::run::Run;
use super::save::{PUT, PUT_NULL, REMOVE, RUN, SEALED, VERSION};
use super::tail::Tail;
use crate::index::codec::{Reader, Sets, copy_units, read_set_entry};
use crate::index::pages::Pages;
use crate::index::snapshot::{LoadedPart, malformed, read_header};
use crate::index::step::{Step, pay};
use crate::pace::Budget;

/// Units for a token that is read: stemming it and adding it to the dictionary.
const TOKEN_UNITS: u32 = 20;
/// Tokens of a document that are linked in one piece, and for a unit.
const LINKS: usize = 512;
const LINKS_PER_UNIT: usize = 2;

/// The state of a full-text index while it is loaded from a snapshot.
#[derive(Default)]
pub(super) struct Loader {
    /// The number of the part with changes that wait.
    waiting: Option<usize>,
    length: u64,
    sets: Sets,
    building: Option<PartLoader>,
}

/// A sealed tail or a run on its way back.
struct PartLoader {
    body: Body,
    tokens: u32,
    /// The row that was read last, and the ids and postings of its tokens that are not linked yet.
    row: u32,
    unlinked: Vec<(u32, Posting)>,
}

impl Loader {
    pub(super) fn new(header: &[u8], parts: usize) -> Result<Loader> {
        let [is_waiting, length @ ..] = read_header::<9>(header, VERSION, parts)?;
        Ok(Loader {
            waiting: parts.checked_sub(1).filter(|_| is_waiting != 0),
            length: u64::from_le_bytes(length),
            ..Loader::default()
        })
    }
}

impl FullText {
    pub(super) fn read_part(&mut self, part: &mut LoadedPart<'_>, budget: &Budget) -> Step<()> {
        let (loader, state) = (&mut self.loader, self.state.get_mut());
        if part.number == 0 {
            part.entries(budget, |reader| read_set_entry(reader, &mut loader.sets))?;
            state.corpus.restore(
                part.id,
                loader.sets.remove(&0).unwrap_or_default(),
                loader.length,
            );
            return Ok(());
        }
        if loader.waiting == Some(part.number) {
            return part.entries(budget, |reader| {
                read_change(reader, self.columns.len()).map(|change| state.backlog.change(change))
            });
        }
        let mut building = match loader.building.take() {
            Some(building) => building,
            None => PartLoader::begin(&mut part.reader, &self.pages)?,
        };
        if let Err(stop) = building.read(part, &self.analyzer, budget) {
            loader.building = Some(building);
            return Err(stop);
        }
        let live = loader
            .sets
            .remove(&(part.number as u32))
            .unwrap_or_default();
        state
            .corpus
            .restore_part(Part::new(part.id, building.body, live));
        Ok(())
    }
}

impl PartLoader {
    fn begin(reader: &mut Reader<'_>, pages: &Pages) -> Result<PartLoader> {
        let body = match reader.u8()? {
            SEALED => Body::Tail(Box::default()),
            RUN => Body::Run(Box::new(Run::new(pages))),
            _ => return Err(malformed("a part has an unknown kind")),
        };
        Ok(PartLoader {
            body,
            tokens: reader.u32()?,
            row: 0,
            unlinked: Vec::new(),
        })
    }

    fn read(
        &mut self,
        part: &mut LoadedPart<'_>,
        analyzer: &Analyzer,
        budget: &Budget,
    ) -> Step<()> {
        let tail = match &mut self.body {
            Body::Run(run) => return part.entries(budget, |reader| run.read_page(reader)),
            Body::Tail(tail) => tail.get_mut(),
        };
        let reader = &mut part.reader;
        while tail.ids() < self.tokens {
            read_token(reader, tail, analyzer)?;
            pay(budget, TOKEN_UNITS)?;
        }
        loop {
            while !self.unlinked.is_empty() {
                let piece = self
                    .unlinked
                    .drain(self.unlinked.len().saturating_sub(LINKS)..);
                let units = 1 + (piece.len() / LINKS_PER_UNIT) as u32;
                piece.for_each(|(id, posting)| tail.link(id, posting));
                pay(budget, units)?;
            }
            if reader.is_at_end() {
                return Ok(());
            }
            let (row, len) = (reader.u32()?, reader.u32()? as usize);
            let bytes = reader.take(len)?;
            let document = Document::check(bytes, self.tokens).filter(|_| row > self.row);
            let document = document.ok_or_else(|| malformed("a document is invalid"))?;
            self.row = row;
            self.unlinked.extend((0..document.tokens()).map(|at| {
                let posting = Posting {
                    row,
                    frequency: document.weighted_frequency(at, analyzer),
                    length: document.length(),
                };
                (document.id(at), posting)
            }));
            tail.put(row, bytes.into());
            pay(budget, 2 * copy_units(len))?;
        }
    }
}

fn read_token(reader: &mut Reader<'_>, tail: &mut Tail, analyzer: &Analyzer) -> Result<()> {
    let len = usize::from(reader.u8()?);
    match std::str::from_utf8(reader.take(len)?) {
        Ok(text) if tail.restore_token(text, analyzer) => Ok(()),
        _ => Err(malformed("a token is not UTF-8 or occurs twice")),
    }
}

fn read_change(reader: &mut Reader<'_>, columns: usize) -> Result<Change> {
    let row = reader.u32()?;
    Ok(match reader.u8()? {
        REMOVE => Change::Remove(row),
        PUT_NULL => Change::PutNull(row),
        PUT => {
            let mut text = || {
                let len = reader.u32()? as usize;
                let text = std::str::from_utf8(reader.take(len)?);
                text.map(Box::from)
                    .map_err(|_| malformed("a column is not UTF-8"))
            };
            let columns = (0..columns).map(|_| text());
            Change::Put(row, columns.collect::<Result<Columns>>()?)
        }
        _ => return Err(malformed("a change has an unknown kind")),
    })
}
