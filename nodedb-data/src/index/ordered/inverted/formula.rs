//! Evaluates a formula over keys block by block, in steps.

use std::ops::Bound;

use nodedb_bridge::op::inverted::Keys;
use nodedb_bridge::op::{IndexOp, ordered};
use nodedb_types::{Result, Value};

use crate::index::Estimate;
use crate::index::ordered::{Ordered, OrderedSource};
use crate::index::step::{Step, pay};
use crate::pace::{BLOCK_OPERATION, Budget, INDEX_STEP};
use crate::row_set::BlockSet;

/// A Boolean formula over the keys of an inverted index ([`Keys`]), prepared for evaluation one block of row ids at a time.
pub(super) enum Formula {
    Lookup(Box<OrderedSource>),
    AtLeast(Count),
}

/// A formula that is true for a row if at least `least` of its subformulas are true.
pub(super) struct Count {
    least: usize,
    parts: Vec<Formula>,
    /// The block that is being counted, and the parts that are done for it.
    progress: (u16, usize),
    /// At `n`, the rows that are in more than `n` of those parts. Levels that cannot lead to `least` are left behind.
    levels: Vec<BlockSet>,
    /// The block from which the next one is being looked for, and the answers of the first parts.
    next: (u16, Vec<Option<u16>>),
}

impl Formula {
    pub(super) fn new(index: &Ordered, keys: &Keys) -> Result<Formula> {
        let op = match keys {
            Keys::One(key) => ordered::Op::In(vec![Value::Bytea(key.clone())]),
            Keys::Prefix(prefix) => ordered::Op::Range {
                low: Bound::Included(Value::Bytea(prefix.clone())),
                high: Bound::Excluded(Value::Bytea([prefix, &[u8::MAX][..]].concat())),
            },
            Keys::AtLeast(least, parts) => {
                let parts = parts.iter().map(|part| Formula::new(index, part));
                let mut parts = parts.collect::<Result<Vec<_>>>()?;
                // With the rarest first, a block without a match ends early.
                parts.sort_by_cached_key(|part| part.estimate().rows);
                return Ok(Formula::AtLeast(Count {
                    least: *least,
                    parts,
                    progress: (0, 0),
                    levels: Vec::new(),
                    next: (0, Vec::new()),
                }));
            }
        };
        let source = OrderedSource::new(index, &IndexOp::Ordered(op))?;
        Ok(Formula::Lookup(Box::new(source)))
    }

    pub(super) fn estimate(&self) -> Estimate {
        let count = match self {
            Formula::Lookup(source) => return source.estimate(),
            Formula::AtLeast(count) => count,
        };
        // A match is in one of any so many parts.
        let enough = (count.parts.len() + 1).saturating_sub(count.least);
        let mut sum = Estimate::default();
        for (at, part) in count.parts.iter().map(Formula::estimate).enumerate() {
            sum.rows += if at < enough { part.rows } else { 0 };
            sum.setup += part.setup;
        }
        sum
    }

    /// Returns the first block at or after `from` that may have a match. The blocks that it skips have none.
    pub(super) fn next_block(
        &mut self,
        index: &Ordered,
        from: u16,
        budget: &Budget,
    ) -> Step<Option<u16>> {
        let count = match self {
            Formula::Lookup(source) => return source.next_block(index, from, budget),
            Formula::AtLeast(count) => count,
        };
        if count.next.0 != from {
            count.next = (from, Vec::new());
        }
        let found = &mut count.next.1;
        while let Some(part) = count.parts.get_mut(found.len()) {
            found.push(part.next_block(index, from, budget)?);
            pay(budget, INDEX_STEP)?;
        }
        let mut blocks: Vec<u16> = found.drain(..).flatten().collect();
        blocks.sort_unstable();
        Ok(blocks.get(count.least - 1).copied())
    }

    pub(super) fn block(&mut self, index: &Ordered, block: u16, budget: &Budget) -> Step<BlockSet> {
        let count = match self {
            Formula::Lookup(source) => return Ok(source.block(index, block, budget)?.yes),
            Formula::AtLeast(count) => count,
        };
        if count.progress.0 != block || count.levels.is_empty() {
            count.progress = (block, 0);
            count.levels = vec![BlockSet::new(); count.least];
        }
        while count.progress.1 < count.parts.len() {
            let done = count.progress.1;
            // Rows that this part lifts to a lower level cannot reach the last one any more.
            let lowest = count.least.saturating_sub(count.parts.len() - done);
            if lowest > 0 && count.levels[lowest - 1].is_empty() {
                break;
            }
            let rows = count.parts[done].block(index, block, budget)?;
            let levels = lowest..count.least.min(done + 1);
            let units = 2 * BLOCK_OPERATION * levels.len() as u32;
            for level in levels.rev() {
                let mut lifted = rows.clone();
                if let Some(below) = level.checked_sub(1) {
                    lifted.intersect(&count.levels[below]);
                }
                count.levels[level].union(&lifted);
            }
            count.progress.1 += 1;
            pay(budget, units)?;
        }
        Ok(std::mem::take(&mut count.levels).pop().unwrap_or_default())
    }
}
