//! Samples the recall of a vector index: ranks one query exactly, and by searches of growing effort until one of them
//! finds all of the exact rows.
//!
//! Rows are compared by their distances, so any one of several rows with the same distance counts as found. Each effort has
//! its own [`Cutoff`], as a real query has, because the rows of earlier shards shorten the search of later ones.

use nodedb_bridge::op::IndexRank;
use nodedb_bridge::op::vector::{EFFORT_STEPS, Rank, RecallSample, Search, ef_of_step};
use nodedb_types::{IndexId, Result};

use super::context::Context;
use super::cutoff::Cutoff;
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
    // One for each step of effort, and one for the exact rows.
    let mut cutoffs = vec![Cutoff::default(); EFFORT_STEPS + 1];
    for part in parts {
        let method = index_of(&*part.rows, index)?;
        let (nodes, changes) = method.borrow().begin_sample();
        sample.nodes += nodes;
        sample.changes += changes;
        if nodes == 0 {
            continue;
        }
        let (mut allowed, mut held) = (RowSet::new(), MemoryCharge::new(cx));
        let mut scan = Scan::new(part, cx, None);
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
        trial.add_to(&mut sample, &mut cutoffs).await?;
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
    async fn ranked(&self, search: Search, cutoff: &Cutoff) -> Result<Ranked> {
        let (method, k) = (self.method, self.k as usize);
        let rank = IndexRank::Vector(Rank {
            search,
            ..self.rank.clone()
        });
        let mut ranking = method.borrow().ranking(&rank)?;
        if let Some(score) = cutoff.score {
            method.borrow().confine(&mut ranking, score);
        }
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

    async fn add_to(&self, sample: &mut RecallSample, cutoffs: &mut [Cutoff]) -> Result<()> {
        let of_step = |step| Search::with_ef(ef_of_step(self.k, step));
        let is_exact = |ranked: &Ranked| ranked.walked.is_none_or(|walked| walked.is_abandoned);
        let mut found = self.ranked(of_step(0), &cutoffs[0]).await?;
        if let Some(walked) = found.walked {
            sample.classes[walked.class] = true;
        }
        let exact = if is_exact(&found) {
            found.rows.clone()
        } else {
            self.ranked(Search::Sample, &cutoffs[EFFORT_STEPS])
                .await?
                .rows
        };
        let mut rows: Vec<_> = exact.iter().map(|row| (row.0, EFFORT_STEPS)).collect();
        for (step, cutoff) in cutoffs.iter_mut().enumerate() {
            if step == EFFORT_STEPS || rows.iter().all(|(_, first)| *first < step) {
                cutoff.note(&exact, self.k as usize, true);
                self.cx.spend(1 + self.k as u32 / 8).await?;
                continue;
            }
            if step > 0 {
                found = self.ranked(of_step(step), cutoff).await?;
            }
            cutoff.note(&found.rows, self.k as usize, true);
            // Both lists ascend.
            let mut distances = found.rows.iter().map(|row| row.0).peekable();
            for (exact, first) in &mut rows {
                while distances.next_if(|distance| *distance < *exact).is_some() {}
                if distances.next_if_eq(exact).is_some() || is_exact(&found) {
                    *first = step.min(*first);
                }
            }
        }
        sample.rows.extend(rows);
        Ok(())
    }
}
