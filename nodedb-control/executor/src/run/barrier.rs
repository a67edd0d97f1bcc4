//! Cuts the rows that leave a security barrier into new batches (S1).
//!
//! The batches below a barrier end where hidden rows have filled them. Above it, the end of a batch decides whether a
//! failing row is reached before a limit. So the new batches depend only on the visible rows. They double in size, so a
//! limit reads at most twice as many visible rows as it needs.

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use datafusion_common::Result;
use datafusion_execution::SendableRecordBatchStream;
use futures::{StreamExt, TryStreamExt, stream};
use nodedb_expr::expr::Expr;
use nodedb_expr::function::caught::REDACTED;
use nodedb_expr::rel::Rel;
use nodedb_expr::routine::CallOrigin;
use nodedb_expr::size::encoded::row_bytes;

use super::RunContext;
use super::operator::{Input, operator};

/// The most rows of a batch, and the most bytes of one with several rows.
const ROWS_MAX: usize = 4096;
const BYTES_MAX: usize = 256 << 10;

struct Cutter {
    input: stream::Fuse<SendableRecordBatchStream>,
    /// The rows of the input's last batch that were not returned yet.
    rest: RecordBatch,
    /// The rows of the next batch.
    rows_max: usize,
    /// The factor by which batches grow.
    growth: usize,
}

impl Cutter {
    async fn next(&mut self) -> Result<Option<RecordBatch>> {
        let (mut parts, mut rows, mut bytes) = (Vec::new(), 0, 0);
        while rows < self.rows_max && bytes <= BYTES_MAX {
            if self.rest.num_rows() == 0 {
                match self.input.try_next().await? {
                    Some(batch) => self.rest = batch,
                    None => break,
                }
            }
            let wanted = 0..self.rest.num_rows().min(self.rows_max - rows);
            let fits = |at: &usize| {
                bytes += row_bytes(&self.rest, *at);
                bytes <= BYTES_MAX || rows + at == 0
            };
            let taken = wanted.take_while(fits).count();
            parts.extend((taken > 0).then(|| self.rest.slice(0, taken)));
            self.rest = self.rest.slice(taken, self.rest.num_rows() - taken);
            rows += taken;
        }
        self.rows_max = ROWS_MAX.min(self.growth * self.rows_max);
        match &parts[..] {
            [first, _, ..] => Ok(Some(concat_batches(first.schema_ref(), &parts)?)),
            _ => Ok(parts.pop()),
        }
    }
}

/// Gives `rows`, the input of the operator `limit`, new batches if that is a barrier of a restricted session.
/// If the query feeds a write row by row, a row is returned before the routines of a policy are called for the next one.
pub(super) fn above_barrier(limit: &Rel, rows: Input, context: &RunContext) -> Input {
    let is_row_by_row = context.routines.iter().any(|port| port.is_row_by_row());
    let hides = |own: &Rel| matches!(own, Rel::Scan(scan) if scan.hints.is_oblivious);
    if !(limit.is_barrier() && limit.any_operator(&hides)) {
        rows
    } else if is_row_by_row && !limit.routines().is_empty() {
        cut(rows, 1)
    } else {
        with_new_batches(rows)
    }
}

/// Whether `e` belongs to a view of a restricted session, and can fail. Its input needs new batches too.
pub(super) fn can_fail_in_view(e: &Expr) -> bool {
    e.any(|part| match part {
        Expr::Routine { callee, .. } => callee.origin == CallOrigin::View,
        other => other.argument_of(&REDACTED).is_some(),
    })
}

/// Creates an operator that returns the rows of `input` in batches that do not depend on the batches of `input`.
pub(super) fn with_new_batches(input: Input) -> Input {
    cut(input, 2)
}

fn cut(input: Input, growth: usize) -> Input {
    let schema = input.schema();
    operator("Barrier", vec![input], schema, move |inputs, context| {
        let cutter = Cutter {
            input: inputs[0].execute(0, context)?.fuse(),
            rest: RecordBatch::new_empty(inputs[0].schema()),
            rows_max: 1,
            growth,
        };
        let next = |mut own: Cutter| async move { Ok(own.next().await?.map(|batch| (batch, own))) };
        Ok(stream::try_unfold(cutter, next).boxed())
    })
}
