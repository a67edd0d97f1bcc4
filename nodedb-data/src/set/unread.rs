//! Predicates and distances of the spatial index for shapes that are stored out of line.
//!
//! The index cannot read such a shape within a turn, and knows only that the row has one. So the query reads the shape,
//! and computes the exact answer on another thread (P2).

use nodedb_bridge::op::IndexRank;
use nodedb_bridge::op::spatial::Op;
use nodedb_types::row::RowView;
use nodedb_types::{DataType, Failure, Result};

use super::context::Context;
use super::part::Part;
use crate::index::spatial;

impl Part {
    /// Whether `op` is true for the shape in `column` of the visible version of a row.
    pub(super) async fn test_unread(
        &self,
        cx: &Context,
        row: u32,
        column: usize,
        op: &Op,
    ) -> Result<bool> {
        let op = op.clone();
        let work = move |ewkb: &[u8], is_geodetic| spatial::holds(&op, is_geodetic, ewkb);
        self.with_shape(cx, row, column, work).await
    }

    /// The distance that `rank` gives the shape in `column` of the visible version of a row.
    pub(super) async fn score_unread(
        &self,
        cx: &Context,
        row: u32,
        column: usize,
        rank: &IndexRank,
    ) -> Result<Option<f64>> {
        let IndexRank::Spatial(rank) = rank.clone() else {
            return Err(Failure::internal(
                "only a spatial index ranks unread values",
            ));
        };
        let work = move |ewkb: &[u8], is_geodetic| spatial::distance(&rank, is_geodetic, ewkb);
        self.with_shape(cx, row, column, work).await
    }

    /// Returns the default for a row that the row policies hide.
    async fn with_shape<T: Default + Send + 'static>(
        &self,
        cx: &Context,
        row: u32,
        column: usize,
        work: impl FnOnce(&[u8], bool) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let mut stub = Vec::new();
        self.read_each(cx, [row], 1, |version, _| {
            stub = version.row.to_vec();
            Ok(())
        })
        .await?;
        if self.is_hidden(cx, &stub).await? {
            return Ok(T::default());
        }
        let (stub, columns) = (RowView::new(&stub)?, [column]);
        let shape = cx.task().project(&*self.rows, &stub, &columns).await?;
        let data_type = self.collection.columns[column].data_type;
        let is_geodetic = matches!(data_type, DataType::Geography(_));
        let work = move || {
            let ewkb = RowView::new(shape.as_ref())?.column_bytes(0)?;
            work(ewkb.unwrap_or_default(), is_geodetic)
        };
        cx.task().offload(work).await?
    }
}
