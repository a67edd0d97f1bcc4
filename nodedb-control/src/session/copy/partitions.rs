//! Streams the rows of a `COPY` into the partitions of its table.
//!
//! The first rows are held, and a small `COPY` writes them like one `INSERT`. When there are many, the load begins. From
//! then on each row is built for its partition at once. Points of the line protocol are never held, so that one without a
//! partition can be refused alone.

use nodedb_bridge::plan::at_line;
use nodedb_transaction::write::load::Load;
use nodedb_types::row::RowView;
use nodedb_types::{Failure, Result};

use super::{CopyIn, Held};

impl CopyIn {
    /// Passes the held rows to `load`, and all later ones. They stay held if a partition has come to need the session.
    pub(super) async fn begin_routing(&mut self, load: Load) -> Result<()> {
        if self.triggering.as_ref().is_some_and(|own| !own.can_route()) {
            self.is_held = true;
            return Ok(());
        }
        self.load = Some(load);
        let Some(insert) = self.triggering.take() else {
            return Ok(());
        };
        let later = self.maker.routed(&insert, false)?;
        self.maker = self.maker.routed(&insert, true)?;
        let held = std::mem::replace(&mut self.held, Held::new(self.context.account()));
        let table = self.columns.collection.clone();
        let types = Vec::from_iter(table.types());
        for (at, row) in held.rows.iter().enumerate() {
            let mut values = RowView::new(row.row)?.to_values(&types)?;
            let made = self.make_row(&mut values, row.line).await;
            made.map_err(|failure| at_line(failure, &table.name, row.line))?;
            if let Some(load) = &mut self.load
                && (at + 1).is_multiple_of(Held::ROWS_AT_A_TIME)
            {
                load.send_full().await?;
                tokio::task::yield_now().await;
            }
        }
        self.maker = later;
        Ok(())
    }

    /// Begins the load for the first point of the line protocol.
    pub(super) async fn begin_points(&mut self) -> Result<()> {
        self.begin_load().await?;
        if self.is_held {
            let what = "line protocol for partitions with triggers, an exclusion constraint or a foreign key to their table";
            return Err(Failure::unsupported(what).with_hint("Write the rows with SQL."));
        }
        Ok(())
    }
}
