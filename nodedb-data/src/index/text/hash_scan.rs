//! The hashes that `CHECK COLLECTION` compares: of the entries that a row must have, and of those
//! that the index holds.
//!
//! An entry is a row's document (or that it has none), each token of it with its positions,
//! each row of a token, and each posting of a stem. The walk goes over the tokens, the postings and then
//! the documents of each part, in the order of their pages.

use std::collections::BTreeMap;
use std::rc::Rc;

use nodedb_bridge::op::text::analyze::{Analyzer, Positions};
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use super::corpus::Corpus;
use super::document::Document;
use super::part::Part;
use super::postings::{self, List, Posting};
use super::run::{self, Kind};
use super::stems;
use super::table::Record;
use crate::index::step::{Step, pay};
use crate::index::{Hashes, mix};
use crate::pace::Budget;
use crate::row_set::RowSet;

/// What a hash is of.
const NULL: &[u8] = b"null";
const LENGTH: u8 = 0;
const TOKEN: u8 = 1;
const ROW: u8 = 2;

/// Units for a document or a token, and positions that cost another.
const ENTRY_UNITS: u32 = 3;
const POSITIONS_PER_UNIT: usize = 8;

fn length_hash(surrogate: u32, length: u32) -> u64 {
    let mut bytes = [LENGTH; 5];
    bytes[1..].copy_from_slice(&length.to_le_bytes());
    xxh3_64_with_seed(&bytes, u64::from(surrogate))
}

/// What stands for a token in the hashes of its entries.
fn digest(token: &[u8]) -> u32 {
    xxh3_64_with_seed(token, 0) as u32
}

fn token_hash(surrogate: u32, token: u32, positions: &[u32]) -> u64 {
    let mut hasher = Xxh3::with_seed(u64::from(surrogate));
    hasher.update(&[TOKEN]);
    hasher.update(&token.to_le_bytes());
    for position in positions {
        hasher.update(&position.to_le_bytes());
    }
    hasher.digest()
}

fn member_hash(surrogate: u32, token: u32) -> u64 {
    let mut hasher = Xxh3::with_seed(u64::from(surrogate));
    hasher.update(&[ROW]);
    hasher.update(&token.to_le_bytes());
    hasher.digest()
}

/// `stem` is the digest of the stem's key.
fn posting_hash(stem: u32, posting: Posting) -> u64 {
    let numbers = [stem, posting.frequency, posting.length].map(u32::to_le_bytes);
    xxh3_64_with_seed(numbers.as_flattened(), u64::from(posting.row))
}

/// Returns the hash of the full-text index entries that a row should have. `columns` has the text of each indexed column,
/// with an empty text for NULL. It is `None` if all columns are NULL.
pub(super) fn row_hash(surrogate: u32, columns: Option<&[&str]>, analyzer: &Analyzer) -> u64 {
    let Some(columns) = columns else {
        return xxh3_64_with_seed(NULL, u64::from(surrogate));
    };
    let mut tokens: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    let mut positions = Positions::new(columns.len() as u32);
    let mut length = 0;
    for text in columns {
        analyzer.each_token(text, |token| {
            let position = positions.place(token.position);
            match tokens.get_mut(token.text) {
                Some(list) => list.push(position),
                None => {
                    tokens.insert(token.text.to_owned(), vec![position]);
                }
            }
            length += 1;
        });
        positions.next_column();
    }
    // Those of several columns are interleaved.
    tokens.values_mut().for_each(|list| list.sort_unstable());
    let mut frequencies: BTreeMap<Vec<u8>, u32> = BTreeMap::new();
    for (token, list) in &tokens {
        let frequency = frequencies
            .entry(stems::key(&analyzer.stem(token)))
            .or_default();
        *frequency += list.iter().map(|at| analyzer.weight(*at)).sum::<u32>();
    }
    let of_stems = frequencies.into_iter().map(|(stem, frequency)| {
        let row = surrogate;
        posting_hash(
            digest(&stem),
            Posting {
                row,
                frequency,
                length,
            },
        )
    });
    let tokens = tokens
        .iter()
        .map(|(token, list)| (digest(token.as_bytes()), list));
    let hashes = tokens
        .map(|(token, list)| token_hash(surrogate, token, list) ^ member_hash(surrogate, token));
    hashes
        .chain(of_stems)
        .fold(length_hash(surrogate, length), |sum, hash| sum ^ hash)
}

/// The progress of `CHECK COLLECTION` while it hashes the entries of a full-text index.
#[derive(Default)]
pub struct TextHashScan {
    /// The last row whose columns are all NULL that was hashed.
    null: Option<u32>,
    /// The parts that are left; the last one is under way.
    parts: Option<Vec<Rc<Part>>>,
    walk: PartHashScan,
}

#[derive(Default)]
struct PartHashScan {
    /// The digests of the tokens by their ids.
    digests: Vec<u32>,
    /// The token under way, its live rows, and the last of them that was hashed.
    token: Option<Record>,
    rows: RowSet,
    row: Option<u32>,
    /// The last record of postings that was hashed.
    postings: Option<Record>,
    /// The document under way, and how many of its tokens are left.
    document: Option<Record>,
    left: usize,
}

impl TextHashScan {
    pub(super) fn add_hashes(
        &mut self,
        corpus: &Corpus,
        hashes: &mut Hashes,
        budget: &Budget,
    ) -> Step<()> {
        while let Some(row) = corpus.nulls().next_after(self.null) {
            mix(hashes, row, xxh3_64_with_seed(NULL, u64::from(row)));
            self.null = Some(row);
            pay(budget, 1)?;
        }
        let parts = self.parts.get_or_insert_with(|| corpus.parts().to_vec());
        while let Some(part) = parts.last() {
            if self.walk.document.is_none() {
                if self.walk.postings.is_none() {
                    self.walk.add_tokens(part, hashes, budget)?;
                }
                self.walk.add_postings(part, hashes, budget)?;
            }
            self.walk.add_documents(part, hashes, budget)?;
            self.walk = PartHashScan::default();
            parts.pop();
        }
        Ok(())
    }
}

impl PartHashScan {
    fn add_tokens(&mut self, part: &Part, hashes: &mut Hashes, budget: &Budget) -> Step<()> {
        loop {
            while let Some((token, row)) = self.token.as_ref().zip(self.rows.next_after(self.row)) {
                mix(
                    hashes,
                    row,
                    member_hash(row, self.digests[token.number as usize]),
                );
                self.row = Some(row);
                pay(budget, ENTRY_UNITS)?;
            }
            let Some(token) = part.after(Kind::Tokens, self.token.as_ref())? else {
                return Ok(());
            };
            let id = token.number as usize;
            self.digests.resize(self.digests.len().max(id + 1), 0);
            self.digests[id] = digest(token.key());
            (self.rows, self.row) = (RowSet::new(), None);
            run::add_rows(token.value(), &part.live.borrow(), &mut self.rows)?;
            pay(
                budget,
                ENTRY_UNITS + run::rows_units(self.token.insert(token).value()),
            )?;
        }
    }

    fn add_postings(&mut self, part: &Part, hashes: &mut Hashes, budget: &Budget) -> Step<()> {
        while let Some(record) = part.after(Kind::Postings, self.postings.as_ref())? {
            let (stem, first_row) = postings::split_key(record.key());
            let (stem, list) = (digest(stem), List::new(record.value())?);
            for posting in list.live(first_row, &part.live.borrow()) {
                mix(hashes, posting.row, posting_hash(stem, posting));
            }
            let units = ENTRY_UNITS + 3 * postings::units(list.len());
            self.postings = Some(record);
            pay(budget, units)?;
        }
        Ok(())
    }

    fn add_documents(&mut self, part: &Part, hashes: &mut Hashes, budget: &Budget) -> Step<()> {
        let mut positions = Vec::new();
        loop {
            while let Some((record, at)) = self.document.as_ref().zip(self.left.checked_sub(1)) {
                let (row, document) = (run::row_of(record.key()), Document::new(record.value()));
                positions.clear();
                document.positions(at, &mut positions);
                // A row that came meanwhile may have tokens that were not seen.
                let token = self
                    .digests
                    .get(document.id(at) as usize)
                    .copied()
                    .unwrap_or(0);
                mix(hashes, row, token_hash(row, token, &positions));
                self.left = at;
                pay(
                    budget,
                    ENTRY_UNITS + (positions.len() / POSITIONS_PER_UNIT) as u32,
                )?;
            }
            let Some(record) = part.after(Kind::Documents, self.document.as_ref())? else {
                return Ok(());
            };
            let (row, document) = (run::row_of(record.key()), Document::new(record.value()));
            if part.live.borrow().contains(row) {
                mix(hashes, row, length_hash(row, document.length()));
                self.left = document.tokens();
            }
            self.document = Some(record);
            pay(budget, ENTRY_UNITS)?;
        }
    }
}
