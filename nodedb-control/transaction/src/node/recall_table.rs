//! `ndb_vector_recall`: the measured recall of the vector indexes whose tables the reader owns.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::op::vector::FILTER_PERCENTS;
use nodedb_expr::catalog::{ResultColumn, VirtualTable};
use nodedb_types::access::Authority;
use nodedb_types::{DataType, Result, Value};

use super::registry::Registry;
use super::virtual_table::{batch_of, columns_of};
use crate::catalog::Snapshot;
use crate::node::recall::Line;

const COLUMNS: [(&str, DataType); 8] = [
    ("schema_name", DataType::Text(None)),
    ("index_name", DataType::Text(None)),
    ("k", DataType::Int4),
    ("selectivity_min", DataType::Float4),
    ("samples", DataType::Int4),
    ("target", DataType::Float4),
    ("ef_search", DataType::Int4),
    ("recall", DataType::Float4),
];

pub(super) struct RecallTable {
    pub sessions: Arc<Registry>,
    pub catalog: Arc<Snapshot>,
    pub reader: Arc<Authority>,
}

impl RecallTable {
    fn row(&self, line: &Line) -> Option<[Value; COLUMNS.len()]> {
        let mut indexes = self.catalog.all_indexes();
        let index = indexes.find(|index| index.id == line.index)?;
        let table = self.catalog.collection_by_id(index.collection)?;
        let recall = line.effort.and_then(|effort| effort.recall);
        table.access.is_owned_by(&self.reader).then(|| {
            [
                Value::Text(index.name.schema().to_owned()),
                Value::Text(str::to_owned(&index.name)),
                Value::Int4(line.k as i32),
                Value::Float4(FILTER_PERCENTS[line.class] as f32 / 100.0),
                Value::Int4(line.samples.round() as i32),
                Value::Float4(line.target),
                line.effort
                    .map_or(Value::Null, |effort| Value::Int4(effort.ef as i32)),
                Value::Float4(recall.unwrap_or(1.0)),
            ]
        })
    }
}

impl VirtualTable for RecallTable {
    fn columns(&self) -> Vec<ResultColumn> {
        columns_of(&COLUMNS)
    }

    fn rows(&self) -> Result<RecordBatch> {
        let lines = self.sessions.recalls.lines();
        batch_of(&COLUMNS, lines.iter().filter_map(|line| self.row(line)))
    }
}
