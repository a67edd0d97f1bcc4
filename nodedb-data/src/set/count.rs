//! Counts rows from an ordered index without reading them.
//!
//! The index counts the entries between two keys in the applied state. Each row that changed since
//! the snapshot corrects that count: its applied version is subtracted and its visible version
//! added. The count begins again if another row changes meanwhile.

use std::task::{Poll, ready};

use nodedb_bridge::plan::SetExpr;
use nodedb_types::row::RowView;
use nodedb_types::{Failure, Result, Surrogate, threshold};

use super::context::Context;
use super::part::{Form, Part};
use crate::index::step;
use crate::pace::ROW_READ;
use crate::rows::Version;
use crate::store::buffer_pool::PendingRead;

/// Changed rows that are judged; of more, the set itself is made.
const CHANGED_MAX: usize = 256;
const TRIES_MAX: u32 = 4;

/// Counts the matching rows from one index, without reading them. Returns `None` if the rows must be examined instead.
pub(super) async fn by_index(part: &Part, cx: &Context) -> Result<Option<u64>> {
    let SetExpr::Source(at) = &part.set else {
        return Ok(None);
    };
    let Form::Index { method, source } = part.leaf(*at)?.form() else {
        return Ok(None);
    };
    for _ in 0..TRIES_MAX {
        let mark = part.rows.mark();
        let count = || method.borrow().count(&source.borrow());
        let Some(rows) = cx.drive(|turn| step::poll(turn, count)).await? else {
            return Ok(None);
        };
        let Some(changed) = changed(part, cx)? else {
            return Ok(None);
        };
        let (mut more, mut less) = (0, 0);
        for row in changed {
            // `is_applied`: as the index has it, else as the statement sees it.
            let holds = async |is_applied: bool| {
                let (mut reading, mut holds) = (PendingRead::default(), false);
                cx.drive(|turn| {
                    let mut see = |version: Version<'_>| {
                        let row = RowView::new(version.row)?;
                        holds = method.borrow().matches(&source.borrow(), &row)? == Some(true);
                        Ok(())
                    };
                    let (rows, reading) = (&part.rows, &mut reading);
                    let seen = if is_applied {
                        rows.poll_applied(row, reading, turn, &mut see)
                    } else {
                        rows.poll_read(row, cx.snapshot(), reading, turn, &mut see)
                    };
                    Poll::Ready(ready!(seen).map(drop))
                })
                .await?;
                cx.examine(1);
                cx.spend(ROW_READ).await?;
                Ok::<_, Failure>(u64::from(holds))
            };
            less += holds(true).await?;
            more += holds(false).await?;
        }
        if part.rows.changed_after(mark, cx.snapshot())?.is_empty() {
            return Ok(Some((rows + more).saturating_sub(less)));
        }
    }
    Ok(None)
}

/// The rows that were changed since the snapshot, unless they are many.
fn changed(part: &Part, cx: &Context) -> Result<Option<Vec<Surrogate>>> {
    let (mut rows, mut from) = (Vec::new(), Some(0));
    while let Some(first) = from
        && let Some(block) = part.rows.next_changed_block(cx.snapshot(), first)?
    {
        let of_block = part.rows.changed_since(cx.snapshot(), block)?;
        if rows.len() + of_block.len() > threshold(CHANGED_MAX, 1) {
            return Ok(None);
        }
        rows.extend(of_block.surrogates(block).filter_map(Surrogate::new));
        from = block.checked_add(1);
    }
    Ok(Some(rows))
}
