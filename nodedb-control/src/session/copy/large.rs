//! Decodes a large row of a COPY, or completes a slow one, on another thread, so that the worker's other sessions do not wait for it (P5).

use super::columns::Input;
use nodedb_bridge::plan::at_line;
use nodedb_planner::plan::Cost;
use nodedb_transaction::execute::compute::offload;
use nodedb_types::{Result, Value, budget};

use super::CopyIn;

impl CopyIn {
    /// Builds one table row for the `COPY`, moving its column values out of `values`. The result stays in the `COPY`'s row
    /// builder, `maker`.
    pub(super) async fn make(&mut self, values: &mut [Value]) -> Result<()> {
        if self.maker.is_plain() {
            return budget::scope(|| self.maker.make(values).map(drop));
        }
        // Defaults and checks can take any time.
        self.context.deadline.check()?;
        budget::scope(|| self.maker.begin(values))?;
        let (computer, complete) = (self.context.computer(), || {
            self.maker.complete(values).map(drop)
        });
        if let Some(done) = computer.attempt(Cost::Unknown, complete).await {
            return done;
        }
        let mut given: Vec<_> = (values.iter_mut())
            .map(|value| std::mem::replace(value, Value::Null))
            .collect();
        let mut maker = self.maker.take();
        let complete = move || {
            maker.complete(&mut given)?;
            Ok(maker)
        };
        self.maker = Box::pin(offload(
            &self.context.worker,
            &self.context.deadline,
            complete,
        ))
        .await?;
        Ok(())
    }

    /// Decodes and adds the next row on another thread, if all of it has arrived. After a failure the `COPY` cannot
    /// continue.
    pub(super) async fn take_large_row(&mut self) -> Result<()> {
        let mut input = std::mem::replace(&mut self.input, Input::new(None));
        let (mut columns, mut maker) = (self.columns.clone(), self.maker.take());
        let work = move || {
            let mut values = Vec::new();
            let mut make = || match input.next(false)? {
                Some(row) if columns.read(row, &mut values)? => {
                    maker.make(&mut values).map(|_| true)
                }
                _ => Ok(false),
            };
            let is_made = make()
                .map_err(|failure| at_line(failure, &columns.collection.name, input.line()))?;
            Ok((input, columns, maker, is_made))
        };
        let is_made;
        (self.input, self.columns, self.maker, is_made) =
            offload(&self.context.worker, &self.context.deadline, work).await?;
        if !is_made {
            return Ok(());
        }
        let line = self.input.line();
        let kept = self.keep_row(line).await;
        kept.map_err(|failure| at_line(failure, &self.columns.collection.name, line))
    }
}
