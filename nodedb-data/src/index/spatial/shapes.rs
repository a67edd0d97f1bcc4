//! A page with the geometries of a range of surrogates that are not points.
//!
//! On disk, by ascending surrogate: the surrogate (4 bytes), a length (4 bytes) and the EWKB.

use std::collections::BTreeMap;
use std::rc::Rc;

use nodedb_types::Result;

use crate::index::codec::Reader;
use crate::index::pages::Content;

/// Bytes of a page with several shapes. Tests split pages early.
const PAGE_BYTES: usize = if cfg!(test) { 512 } else { 32 << 10 };
const HEADER_BYTES: usize = 8;
/// Memory of a shape beside its bytes.
const ENTRY_BYTES: usize = 56;

#[derive(Clone, Default)]
pub(super) struct ShapePage {
    shapes: BTreeMap<u32, Rc<[u8]>>,
    /// On disk.
    bytes: usize,
}

impl ShapePage {
    pub(super) fn is_empty(&self) -> bool {
        self.shapes.is_empty()
    }

    pub(super) fn get(&self, row: u32) -> Option<Rc<[u8]>> {
        self.shapes.get(&row).cloned()
    }

    pub(super) fn set(&mut self, row: u32, ewkb: Option<Rc<[u8]>>) {
        self.bytes -= self
            .shapes
            .remove(&row)
            .map_or(0, |old| HEADER_BYTES + old.len());
        if let Some(ewkb) = ewkb {
            self.bytes += HEADER_BYTES + ewkb.len();
            self.shapes.insert(row, ewkb);
        }
    }

    /// Splits the page if it is too large, by moving its last shapes to a new page. Returns the first row of the new page,
    /// and that page. The new page is at most half full, or holds a single shape.
    pub(super) fn split(&mut self) -> Option<(u32, ShapePage)> {
        if self.bytes <= PAGE_BYTES {
            return None;
        }
        let mut right = ShapePage::default();
        while self.shapes.len() > 1
            && let Some((&row, ewkb)) = self.shapes.last_key_value()
            && (right.is_empty() || right.bytes + ewkb.len() <= PAGE_BYTES / 2)
        {
            right.set(row, Some(ewkb.clone()));
            self.set(row, None);
        }
        Some((*right.shapes.keys().next()?, right))
    }
}

impl Content for ShapePage {
    fn encode(&self, out: &mut Vec<u8>) {
        for (row, ewkb) in &self.shapes {
            out.extend(row.to_le_bytes());
            out.extend((ewkb.len() as u32).to_le_bytes());
            out.extend_from_slice(ewkb);
        }
    }

    fn decode(reader: &mut Reader<'_>) -> Result<ShapePage> {
        let mut page = ShapePage::default();
        while !reader.is_at_end() {
            let (row, len) = (reader.u32()?, reader.u32()?);
            page.set(row, Some(reader.take(len as usize)?.into()));
        }
        Ok(page)
    }

    fn memory(&self) -> usize {
        self.bytes + self.shapes.len() * ENTRY_BYTES
    }
}
