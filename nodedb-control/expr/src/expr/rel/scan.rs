//! The scan of a table in a logical plan, and the values that its indexes add to each row.

use std::sync::Arc;

use nodedb_bridge::op::text::{PartitionStatistics, TextFunction};
use nodedb_types::datatype::table::tid;
use nodedb_types::{Collection, DataType, Index, Value};

use super::hints::ScanHints;
use crate::expr::{ColumnId, Expr};
use crate::function::compare::CompareOp;
use crate::function::registry::TID_OF_ROW;

/// A read of one collection.
#[derive(Clone, Debug)]
pub struct Scan {
    /// The id of the scan, which is unique within the plan's tree.
    pub id: u32,
    /// The name or alias by which the statement refers to the collection.
    pub name: String,
    pub collection: Arc<Collection>,
    /// The indexes of the scanned collection that are ready for queries to use.
    pub indexes: Arc<[Arc<Index>]>,
    /// The ids by which the plan's expressions refer to the scanned collection's columns, in the collection's column order.
    pub columns: Vec<ColumnId>,
    /// The ids of the four system columns that identify a row: its row id, version, shard and key.
    pub identity: [ColumnId; 4],
    /// The values that an index must supply for each row, such as full-text matches and scores.
    pub extras: Vec<Extra>,
    /// The hidden columns that back expression indexes, each with the expression that it stores.
    pub computed: Vec<(ColumnId, Expr)>,
    /// The number of shards and the seed of the key hash, which together tell the planner which shard holds a key. `None`
    /// until the statement is planned for an execution.
    pub shards: Option<(u16, u64)>,
    /// The condition that the table's row policies put on each row. The plan also applies it as a filter above the scan.
    /// Policies that depend on data outside the row are not included, and set `is_fenced` instead.
    pub allowed: Option<Expr>,
    /// Whether a row's visibility depends on data outside that row, as with a row policy that reads another table. If so,
    /// the policy condition in `allowed` is not enough to decide which rows the user may see.
    pub is_fenced: bool,
    pub hints: ScanHints,
    /// The tree of partitions, if the scan reads a partitioned table.
    pub partitions: Option<Arc<crate::expr::partition::Partitions>>,
}

/// A per-row value that only an index can supply, such as the result of `text_match` or `bm25_score`.
#[derive(Debug)]
pub struct Extra {
    pub column: ColumnId,
    pub index: Arc<Index>,
    pub function: &'static TextFunction,
    /// What to search for: the query argument of a search function such as `text_match` or `bm25_score`.
    pub query: Expr,
    /// The position in the table of the column that a function such as `text_match` searches. `None` if the call names the
    /// whole table instead of one column.
    pub on_column: Option<usize>,
    /// A condition on the rows that the statistics of a score count, in addition to [`Scan::allowed`]. A view with a
    /// security barrier sets it.
    pub counted: Option<Expr>,
    /// The statistics of a score, if the scan reads one partition of the table that the statement names.
    pub partitions: Option<Arc<PartitionStatistics>>,
}

/// The planner copies a scan for each partition and each score, and a query may be long. So a copy checks the limits (P5).
impl Clone for Extra {
    fn clone(&self) -> Extra {
        nodedb_types::budget::tick();
        Extra {
            index: self.index.clone(),
            query: self.query.clone(),
            counted: self.counted.clone(),
            partitions: self.partitions.clone(),
            ..*self
        }
    }
}

impl Extra {
    pub fn is_score(&self) -> bool {
        self.function.is_score
    }

    pub fn data_type(&self) -> DataType {
        if self.is_score() {
            DataType::Float8
        } else {
            DataType::Bool
        }
    }

    pub fn is_equivalent(&self, other: &Extra) -> bool {
        self.function == other.function
            && self.index.id == other.index.id
            && self.query.is_equivalent(&other.query)
            && self.counted == other.counted
    }
}

impl Scan {
    /// Whether the statement asks for a text score of the scan's rows.
    pub fn has_score(&self) -> bool {
        self.extras.iter().any(Extra::is_score)
    }

    /// Whether no two rows have the same encoded key. Partitions may have primary keys that their table lacks.
    pub fn has_unique_keys(&self) -> bool {
        let mut leaves = self.partitions.iter().flat_map(|tree| &tree.leaves);
        self.collection.has_key() || leaves.all(|leaf| !leaf.scan.collection.has_key())
    }

    /// Returns the columns by which an order breaks ties: the key, or the row id and the partition if the key is hidden.
    pub fn tie_columns(&self) -> Vec<(ColumnId, DataType)> {
        if self.hints.is_key_hidden {
            self.row_identity().step_by(self.identity.len()).collect()
        } else {
            self.row_key()
        }
    }

    /// Returns the columns that tell the rows apart.
    pub fn row_key(&self) -> Vec<(ColumnId, DataType)> {
        let table = &self.collection;
        let column = |at: &usize| (self.columns[*at], table.columns[*at].data_type.unrounded());
        if table.has_key() {
            table.key.iter().map(column).collect()
        } else {
            self.row_identity().skip(3).collect()
        }
    }

    /// Returns the position of the column `id` in the scanned collection's definition, or `None` if it is not one of that
    /// collection's columns.
    pub fn position(&self, id: ColumnId) -> Option<usize> {
        self.columns.iter().position(|c| *c == id)
    }

    /// Returns the ids and types of the system columns that identify a scanned row: its row id, version, shard and key. For
    /// a partitioned table, the OID of the row's partition follows.
    pub fn row_identity(&self) -> impl Iterator<Item = (ColumnId, DataType)> + use<> {
        let types = [
            DataType::Int8,
            DataType::Int8,
            DataType::Int4,
            DataType::Bytea,
        ];
        let partition = self
            .partitions
            .as_ref()
            .map(|tree| (tree.oid, DataType::Int8));
        self.identity.into_iter().zip(types).chain(partition)
    }

    /// Returns all columns that the scan can output: the collection's own columns, the system columns that identify a row,
    /// and search results from indexes, such as `bm25_score`.
    pub fn visible(&self) -> Vec<(ColumnId, DataType)> {
        let own = self.columns.iter().zip(&self.collection.columns);
        let own = own.map(|(id, c)| (*id, c.data_type.unrounded()));
        let identity = self.row_identity();
        let extras = self
            .extras
            .iter()
            .map(|extra| (extra.column, extra.data_type()));
        own.chain(identity).chain(extras).collect()
    }

    /// If `condition` has the form `key IN (constants)` or `key = constant`, returns the constants. Here `key` is the scan's system column that
    /// holds each row's encoded key.
    pub fn key_set<'e>(&self, condition: &'e Expr) -> Option<&'e [Value]> {
        match condition {
            Expr::Compare(CompareOp::Eq, key, value)
                if key.as_column() == Some(self.identity[3]) =>
            {
                value.constant().map(std::slice::from_ref)
            }
            Expr::InSet(key, set) if key.as_column() == Some(self.identity[3]) => {
                Some(set.values())
            }
            _ => None,
        }
    }

    /// Whether `e` is the `ctid` of the scan's rows.
    pub fn is_ctid(&self, e: &Expr) -> bool {
        matches!(e, Expr::Call { function, arguments, .. }
            if std::ptr::eq(*function, &TID_OF_ROW) && arguments[0].as_column() == Some(self.identity[0]))
    }

    /// If `condition` has the form `ctid IN (constants)` or `ctid = constant`, returns the ascending ids of the rows for
    /// which it is true.
    pub fn row_ids(&self, condition: &Expr) -> Option<Vec<u32>> {
        let values: Vec<&Value> = match condition {
            Expr::Compare(CompareOp::Eq, a, b) | Expr::Compare(CompareOp::Eq, b, a)
                if self.is_ctid(a) =>
            {
                vec![b.constant()?]
            }
            Expr::InList(a, list) if self.is_ctid(a) => {
                list.iter().map(Expr::constant).collect::<Option<_>>()?
            }
            Expr::InSet(a, set) if self.is_ctid(a) => set.values().iter().collect(),
            _ => return None,
        };
        let mut ids = Vec::from_iter(values.into_iter().filter_map(tid::row_id));
        ids.sort_unstable();
        ids.dedup();
        Some(ids)
    }

    /// Whether the scan itself can handle all search functions in `condition`.
    ///
    /// A scan can handle matches such as `text_match(…)` under `AND`, `OR`, `NOT` or `IS NULL`. Scores, and matches inside
    /// other expressions, must be tested by the executor.
    pub fn is_plain(&self, condition: &Expr) -> bool {
        let extra = |id: ColumnId| self.extras.iter().find(|extra| extra.column == id);
        match condition {
            Expr::Column { id, .. } => extra(*id).is_none_or(|extra| !extra.is_score()),
            Expr::And(terms) | Expr::Or(terms) => terms.iter().all(|term| self.is_plain(term)),
            Expr::Not(inner) | Expr::IsNull(inner) => self.is_plain(inner),
            other => other.columns().iter().all(|(id, _)| extra(*id).is_none()),
        }
    }
}
