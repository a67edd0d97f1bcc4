//! Compares what the source and the target compute: generated columns and views (W4).
//!
//! A digest is a sum of hashes of rows, so their order does not count. Each field is read as the target's type first, so its
//! spelling does not count either.

use std::hash::{DefaultHasher, Hash, Hasher};

use anyhow::Result;
use nodedb_types::delimited::Dialect;
use nodedb_types::{DataType, text};

use super::Sink;

/// The precision with which fractional numbers are compared between the source and the target of an import.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fractions {
    Exactly,
    /// Compares only 12 digits of each number, because the rounding of a sum depends on the order in which rows are added.
    Closely,
}

#[derive(Clone, PartialEq)]
pub(super) struct Digest {
    /// `None` for a type that is compared as text.
    types: Vec<Option<DataType>>,
    fractions: Fractions,
    /// The row that has not ended yet.
    line: Vec<u8>,
    sum: u64,
}

impl Digest {
    pub fn new(types: Vec<Option<DataType>>, fractions: Fractions) -> Digest {
        Digest {
            types,
            fractions,
            line: Vec::new(),
            sum: 0,
        }
    }

    fn normal(&self, field: &[u8], of: Option<&DataType>) -> Option<String> {
        let (field, mut shown) = (str::from_utf8(field).ok()?, String::new());
        match of? {
            DataType::Float8 | DataType::Numeric(_) if self.fractions == Fractions::Closely => {
                return Some(format!("{:.11e}", field.parse::<f64>().ok()? + 0.0));
            }
            DataType::Numeric(_) => {
                text::format(&text::parse(field, of?).ok()?, &mut shown);
                if shown.contains('.') {
                    shown.truncate(shown.trim_end_matches('0').trim_end_matches('.').len());
                }
            }
            of => text::format(&text::parse(field, of).ok()?, &mut shown),
        }
        Some(shown)
    }
}

impl Sink for Digest {
    async fn add(&mut self, piece: &[u8]) -> Result<()> {
        for part in piece.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(part);
            let Some(line) = self.line.strip_suffix(b"\n") else {
                continue;
            };
            let mut hasher = DefaultHasher::new();
            for (at, field) in Dialect::text().fields(line).iter().enumerate() {
                let of = self.types.get(at).and_then(Option::as_ref);
                let normal = field.as_ref().and_then(|field| self.normal(field, of));
                let normal = normal.as_ref().map(String::as_bytes);
                normal.or(field.as_deref()).hash(&mut hasher);
            }
            self.sum = self.sum.wrapping_add(hasher.finish());
            self.line.clear();
        }
        Ok(())
    }
}
