//! The first round of a ranking by text: the statistics of the rows that the statement sees.
//!
//! The index counts the applied state. Each row that has changed since the snapshot, or that the transaction has written,
//! corrects that count: its applied version is subtracted and its visible version added.

use std::rc::Rc;

use nodedb_bridge::op::IndexRank;
use nodedb_bridge::op::text::{Counted, Rank};
use nodedb_bridge::plan::{SetQuery, TextStatistics};
use nodedb_types::row::RowView;
use nodedb_types::{IndexId, Result, Surrogate};

use super::context::Context;
use super::part::{Part, index_of};
use super::scan::Scan;
use crate::pace::ROW_READ;
use crate::row_set::RowSet;
use crate::rows::{Rows, Version};
use crate::store::buffer_pool::PendingRead;

/// Computes the text statistics that a BM25 ranking needs, over this core's shards. It counts the rows that are visible to
/// the statement.
pub async fn statistics(
    index: IndexId,
    rank: &IndexRank,
    shards: &[Rc<dyn Rows>],
    cx: &Context,
) -> Result<TextStatistics> {
    cx.check()?;
    let mut total = TextStatistics::default();
    for rows in shards {
        let method = index_of(&**rows, index)?;
        let of = match rank {
            IndexRank::Text(Rank {
                of: Some(Counted(of)),
                ..
            }) => Some(rows_of(of, rows.clone(), cx).await?),
            _ => None,
        };
        let mut ranking = method.borrow().ranking(rank)?;
        let of = of.as_ref();
        let mut part = cx
            .drive(|turn| method.borrow().poll_statistics(&mut ranking, of, turn))
            .await?;
        let of_row = |row: &RowView<'_>| method.borrow().row_statistics(&ranking, row);
        let mut from = Some(0);
        while let Some(first) = from
            && let Some(block) = rows.next_changed_block(cx.snapshot(), first)?
        {
            let changed = rows.changed_since(cx.snapshot(), block)?;
            for id in changed.surrogates(block) {
                match Surrogate::new(id).filter(|_| of.is_none_or(|of| of.contains(id))) {
                    Some(row) => correct(&mut part, &**rows, row, &of_row, cx).await?,
                    None => cx.spend(1).await?,
                }
            }
            from = block.checked_add(1);
        }
        total.merge(&part);
    }
    Ok(total)
}

/// Counts the visible version of a row instead of the applied one.
async fn correct(
    counted: &mut TextStatistics,
    rows: &dyn Rows,
    row: Surrogate,
    of_row: &dyn Fn(&RowView<'_>) -> Result<TextStatistics>,
    cx: &Context,
) -> Result<()> {
    for is_applied in [false, true] {
        let (mut reading, mut own) = (PendingRead::default(), TextStatistics::default());
        cx.drive(|turn| {
            let mut see = |version: Version<'_>| {
                own = of_row(&RowView::new(version.row)?)?;
                Ok(())
            };
            if is_applied {
                rows.poll_applied(row, &mut reading, turn, &mut see)
            } else {
                rows.poll_read(row, cx.snapshot(), &mut reading, turn, &mut see)
            }
        })
        .await?;
        if is_applied {
            counted.subtract(&own);
        } else {
            counted.merge(&own);
        }
        cx.spend(ROW_READ).await?;
    }
    Ok(())
}

/// The rows of a set in one shard.
async fn rows_of(query: &SetQuery, rows: Rc<dyn Rows>, cx: &Context) -> Result<RowSet> {
    let part = Part::prepare(query, rows, cx).await?;
    let (mut scan, mut found) = (Scan::new(&part, cx, None), RowSet::new());
    while let Some(piece) = scan.next().await? {
        let block = piece.block;
        found.add_block(block, piece.into_rows());
    }
    Ok(found)
}
