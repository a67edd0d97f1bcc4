//! The steps of a [`Sink`] whose generated columns or CHECK constraints call routines.
//!
//! Control runs [`Sink::generate_calling`], then the ordinary [`Sink::fold`] of [`Sink::without_expressions`], and then
//! [`Sink::check_calling`]. That is the order of the rules for a table without calls.

use std::sync::Arc;

use arrow::array::types::Int32Type;
use arrow::array::{AsArray, BooleanArray, RecordBatch};
use nodedb_expr::batch::arrow_failure;
use nodedb_expr::expr::call::Routines;
use nodedb_types::{Result, budget};

use super::{Command, ROW_IDENTITY, Sink, SinkKind};

impl Sink {
    /// The position of the table's first column in the input.
    pub(super) fn first_column(&self) -> usize {
        match self.kind {
            SinkKind::Insert { .. } => 0,
            _ => ROW_IDENTITY.len(),
        }
    }

    /// Selects the input rows that have new values.
    fn written_rows(&self, batch: &RecordBatch) -> BooleanArray {
        let SinkKind::Merge { commands } = &self.kind else {
            return vec![true; batch.num_rows()].into();
        };
        let chosen = batch.column(batch.num_columns() - 1);
        let chosen = chosen.as_primitive::<Int32Type>().values().iter();
        Vec::from_iter(chosen.map(|at| commands[*at as usize] != Command::Delete)).into()
    }

    /// Returns the input rows with their generated columns. `routines` runs the calls.
    pub async fn generate_calling(
        &self,
        batch: &RecordBatch,
        routines: &dyn Routines,
    ) -> Result<RecordBatch> {
        let (checks, first, written) =
            (&self.checks, self.first_column(), self.written_rows(batch));
        let batch = checks
            .generate_calling(batch, first, &written, routines)
            .await?;
        if first == 0 || self.collection.properties.embeddings.is_empty() {
            return Ok(batch);
        }
        // The choice of a MERGE follows the old values.
        let width = batch.num_columns() - usize::from(matches!(self.kind, SinkKind::Merge { .. }));
        let rows = batch.project(&Vec::from_iter(0..width));
        let rows = rows.map_err(arrow_failure)?;
        let Some(cleared) = budget::scope(|| self.without_old_vectors(&rows))? else {
            return Ok(batch);
        };
        let columns = [cleared.columns(), &batch.columns()[width..]].concat();
        let named = columns.into_iter().map(|column| ("", column, true));
        let batch = RecordBatch::try_from_iter_with_nullable(named).map_err(arrow_failure)?;
        checks
            .generate_calling(&batch, first, &written, routines)
            .await
    }

    /// Returns a copy that neither computes generated columns nor evaluates CHECK constraints.
    pub fn without_expressions(&self) -> Sink {
        Sink {
            checks: Arc::new(self.checks.without_expressions()),
            ..self.clone()
        }
    }

    /// Fails with 23514 if a row of the result of [`Sink::generate_calling`] violates a CHECK constraint.
    pub async fn check_calling(&self, batch: &RecordBatch, routines: &dyn Routines) -> Result<()> {
        let (first, written) = (self.first_column(), self.written_rows(batch));
        self.checks
            .check_calling(batch, first, &written, routines)
            .await
    }
}
