//! Samples the recall of a vector index: ranks one query exactly, and by walks of growing effort until one of them
//! finds all of the exact rows.
//!
//! Rows are compared by their distances, so any one of several rows with the same distance counts as found.

use nodedb_bridge::op::IndexRank;
use nodedb_bridge::op::vector::{EFFORT_STEPS, Rank, RecallSample, Search, ef_of_step};
use nodedb_types::{IndexId, Result};

use super::context::Context;
use super::part::{Part, index_of};
use super::scan::Scan;
use super::send::MemoryCharge;
use crate::index::{Ranked, SharedIndex};
use crate::row_set::RowSet;

/// Samples the recall of a vector index on this core's shards, for a query that wants `k` rows.
pub(super) async fn sample(
    cx: &Context,
    parts: &[Part],
    (index, rank): (IndexId, &Rank),
    k: u64,
) -> Result<RecallSample> {
    let mut sample = RecallSample::default();
    for part in parts {
        let method = index_of(&*part.rows, index)?;
        let (nodes, changes) = method.borrow().graph_size();
        sample.nodes += nodes;
        sample.changes += changes;
        if nodes == 0 {
            continue;
        }
        let (mut allowed, mut held) = (RowSet::new(), MemoryCharge::new(cx));
        let mut scan = Scan::new(part, cx, false);
        while let Some(piece) = scan.next().await? {
            allowed.add_block(piece.block, piece.steady);
            held.set(allowed.heap_bytes())?;
        }
        let trial = Trial {
            cx,
            method: &method,
            rank,
            allowed: &allowed,
            k,
        };
        trial.add_to(&mut sample).await?;
    }
    Ok(sample)
}

/// The query on one shard.
struct Trial<'a> {
    cx: &'a Context,
    method: &'a SharedIndex,
    rank: &'a Rank,
    allowed: &'a RowSet,
    k: u64,
}

impl Trial<'_> {
    async fn ranked(&self, search: Search) -> Result<Ranked> {
        let (method, k) = (self.method, self.k as usize);
        let rank = IndexRank::Vector(Rank {
            search,
            ..self.rank.clone()
        });
        let mut ranking = method.borrow().ranking(&rank)?;
        let mut ranked = self
            .cx
            .drive(|turn| {
                method
                    .borrow()
                    .poll_rank(&mut ranking, self.allowed, k, turn)
            })
            .await?;
        ranked.rows.truncate(k);
        self.cx.spend(1 + k as u32 / 8).await?;
        Ok(ranked)
    }

    async fn add_to(&self, sample: &mut RecallSample) -> Result<()> {
        let of_step = |step| self.ranked(Search::with_ef(ef_of_step(self.k, step)));
        let is_exact = |ranked: &Ranked| ranked.walked.is_none_or(|walked| walked.is_abandoned);
        let mut found = of_step(0).await?;
        if let Some(walked) = found.walked {
            sample.classes[walked.class] = true;
        }
        let exact = match is_exact(&found) {
            true => found.rows.clone(),
            false => self.ranked(Search::Exact).await?.rows,
        };
        let mut rows: Vec<_> = exact.iter().map(|row| (row.0, EFFORT_STEPS)).collect();
        for step in 0..EFFORT_STEPS {
            if step > 0 {
                found = of_step(step).await?;
            }
            // Both lists ascend.
            let mut distances = found.rows.iter().map(|row| row.0).peekable();
            for (exact, first) in &mut rows {
                while distances.next_if(|distance| *distance < *exact).is_some() {}
                if distances.next_if_eq(exact).is_some() || is_exact(&found) {
                    *first = step.min(*first);
                }
            }
            if rows.iter().all(|(_, first)| *first <= step) {
                break;
            }
        }
        sample.rows.extend(rows);
        Ok(())
    }
}
