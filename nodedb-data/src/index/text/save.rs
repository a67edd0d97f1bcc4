//! Saves the snapshot of a full-text index (`docs/format/indexes.md`): the sets of rows, the
//! backlog and the parts. The tail is sealed first.
//!
//! For a run it saves the page directory. For a sealed tail it saves the tokens and documents;
//! [`super::load`] derives the rest.

use std::rc::Rc;

use super::backlog::{Backlog, Change};
use super::corpus::Corpus;
use super::part::{Body, Part};
use super::tail::Tail;
use crate::index::pages::Pages;
use crate::index::snapshot::{IndexSnapshot, SnapshotPart};

/// The format version of full-text index snapshots. It must change whenever an analyzer, a stemmer or a list of stop words
/// changes, because the index stores the tokens and stems that they produce.
pub(super) const VERSION: u16 = 5;

pub(super) const SEALED: u8 = 0;
pub(super) const RUN: u8 = 1;

pub(super) const REMOVE: u8 = 0;
pub(super) const PUT_NULL: u8 = 1;
pub(super) const PUT: u8 = 2;

/// Appends a token, or behind them a document; `at` then is their number plus the row to go on with.
fn write_of_tail(tail: &Tail, at: u64, out: &mut Vec<u8>) -> Option<u64> {
    let ids = u64::from(tail.ids());
    let Some(from) = at.checked_sub(ids) else {
        let text = tail.text(at as u32);
        out.push(u8::try_from(text.len()).expect("tokens are short"));
        out.extend_from_slice(text.as_bytes());
        return Some(at + 1);
    };
    let (row, document) = tail.documents.range(u32::try_from(from).ok()?..).next()?;
    out.extend(row.to_le_bytes());
    out.extend((document.len() as u32).to_le_bytes());
    out.extend_from_slice(document);
    Some(ids + u64::from(*row) + 1)
}

fn save_part(part: Rc<Part>) -> SnapshotPart {
    SnapshotPart::new(part.id, move |cursor, out| {
        let Some(at) = cursor.checked_sub(1) else {
            out.push(if part.is_run() { RUN } else { SEALED });
            out.extend(part.ids().to_le_bytes());
            return Some(1);
        };
        match &part.body {
            Body::Tail(tail) => Some(1 + write_of_tail(&tail.borrow(), at, out)?),
            Body::Run(run) => run.write_page(at as usize, out).then_some(cursor + 1),
        }
    })
}

fn write_change(change: &Change, out: &mut Vec<u8>) {
    match change {
        Change::Remove(row) => {
            out.extend(row.to_le_bytes());
            out.push(REMOVE);
        }
        Change::PutNull(row) => {
            out.extend(row.to_le_bytes());
            out.push(PUT_NULL);
        }
        Change::Put(row, columns) => {
            out.extend(row.to_le_bytes());
            out.push(PUT);
            for text in columns.iter() {
                out.extend((text.len() as u32).to_le_bytes());
                out.extend_from_slice(text.as_bytes());
            }
        }
    }
}

pub(super) fn save(corpus: &mut Corpus, backlog: &mut Backlog, pages: &Pages) -> IndexSnapshot {
    backlog.restart();
    corpus.seal();
    let mut parts = vec![corpus.saved_sets()];
    parts.extend(corpus.sealed().iter().cloned().map(save_part));
    let changes = backlog.changes();
    let mut header = vec![u8::from(!changes.is_empty())];
    header.extend(corpus.length().to_le_bytes());
    if !changes.is_empty() {
        parts.push(SnapshotPart::list(
            pages.part_id(),
            changes.len(),
            move |at, out| write_change(&changes[at], out),
        ));
    }
    IndexSnapshot::new(VERSION, &header, parts)
}
