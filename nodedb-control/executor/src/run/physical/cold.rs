//! The scan of a cold table, which reads its file set in place of the cores.
//!
//! The plan keeps its [`Scan`], so row policies apply as for local rows. The conditions only choose files and row groups.
//! They are tested here, on the rows that the policies allow (S1).

use std::cmp::Ordering;

use arrow::array::{ArrayRef, RecordBatch};
use datafusion_common::Result;
use futures::{StreamExt, TryStreamExt, stream};
use nodedb_bridge::budget::account::Charge;
use nodedb_expr::batch::{array_of, batch_of};
use nodedb_expr::catalog::pruning::Pruning;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::Scan;
use nodedb_planner::relational::{Columns, Wanted};
use nodedb_types::arrow_map::value_at;
use nodedb_types::file_set::{Cold, Field};
use nodedb_types::{Collection, DataType, Failure, SqlState, Value, budget, key, row};

use super::read_ahead::Source;
use super::virtual_table::{PRUNED_KEYS_MAX, all_of};
use super::{Built, Physical};
use crate::run::error::wrap;
use crate::run::key_filter::KeyFilter;
use crate::run::scan::{self, schema_of};
use crate::run::stream::source;

/// What an open scan holds between two batches: the decoder of each column, and the most that is fetched ahead. Both are
/// estimates. The reader's own reservations last only for one step.
const DECODER_BYTES: usize = 64 << 10;
const FETCHED_BYTES: u64 = 16 << 20;

/// Where the values of one column of a scan come from.
#[derive(Clone)]
enum Origin {
    /// The column at this position of the batches that are read.
    File(usize),
    /// All rows have this value, as in a column that was added after the move.
    Constant(Value),
    /// The number of the row in the file set, from 1 on. It serves as the row id.
    Number,
    /// The encoded primary key, from the columns at these positions. Without any, the number of the row.
    Key(Vec<usize>),
}

/// What a scan reads of a file set, and how it makes its columns of that.
#[derive(Clone)]
struct Reading {
    fields: Vec<Field>,
    /// The scan's column for each field.
    stored: Columns,
    origins: Vec<(Origin, DataType)>,
}

impl Physical {
    /// Builds the operator that returns the rows of a cold table for which the `conditions` hold.
    pub(super) fn cold(
        &self,
        scan: &Scan,
        cold: &Cold,
        conditions: Vec<Expr>,
        wanted: &Wanted,
        filters: &[KeyFilter],
    ) -> Result<Built> {
        let used = conditions
            .iter()
            .chain(&scan.allowed)
            .flat_map(Expr::columns);
        let mut needed = wanted.clone();
        needed.extend(used.map(|(id, _)| id));
        if scan
            .extras
            .iter()
            .any(|extra| needed.contains(&extra.column))
        {
            scan.collection.refuse_cold("a text search").map_err(wrap)?;
        }
        // The files lack the hidden columns of expression indexes.
        let computed = Vec::from_iter(scan.computed.iter().filter(|(id, _)| needed.contains(id)));
        needed.extend(
            computed
                .iter()
                .flat_map(|(_, e)| e.columns())
                .map(|(id, _)| id),
        );
        let mut columns = scan.visible();
        columns.retain(|(id, _)| needed.contains(id) && computed.iter().all(|(own, _)| own != id));

        let reading = Reading::new(scan, cold, &columns).map_err(wrap)?;
        // Bounds also cover hidden rows. A limit on the fetched bytes would show which of them a condition excludes (S1).
        let hides_rows =
            scan.allowed.is_some() || scan.is_fenced || scan.hints.is_oblivious || self.has_barrier;
        let (terms, filters) = if hides_rows && self.context.account.cold_bytes_max().is_some() {
            (scan.allowed.as_slice(), &[][..])
        } else {
            (&conditions[..], filters)
        };
        let pruning = all_of(terms, &reading.stored);
        let fetched_bytes = cold.set.bytes.min(FETCHED_BYTES) as usize;
        let held_bytes = reading.fields.len() * DECODER_BYTES + fetched_bytes;
        let (files, count) = self.context.scans.file_sets().map_err(wrap)?;
        let (set, schema, filters) = (cold.set.clone(), schema_of(&columns), filters.to_vec());
        let (scans, own, fields) = (
            self.cold_scans.clone(),
            reading.clone(),
            reading.fields.clone(),
        );
        let number = scans.add(Source {
            pruning: Box::new(move || own.pruning(pruning.clone(), &filters)),
            open: Box::new(move |pruning| files.read(&set, fields.clone(), pruning, count.clone())),
        });
        let (table, account) = (scan.collection.clone(), self.context.account.clone());
        let rows = source("Cold Scan", schema.clone(), move || {
            let (reading, schema, scans) = (reading.clone(), schema.clone(), scans.clone());
            let (table, mut memory) = (table.clone(), Charge::new(account.clone()));
            // The keys of a join are known only when the first rows are asked for.
            let open = async move {
                memory.add(held_bytes)?;
                let pieces = scans.read(number);
                let mut rows_before = 0;
                Ok::<_, Failure>(stream::iter(pieces.map(move |batch| {
                    let _charged = &memory;
                    let batch = batch.map_err(|failure| without_location(&table, failure))?;
                    let arrays = budget::scope(|| reading.arrays(&batch, rows_before))?;
                    rows_before += batch.num_rows() as i64;
                    batch_of(schema.clone(), arrays, batch.num_rows())
                })))
            };
            stream::once(open).try_flatten().boxed()
        });

        let mut built = Built { rows, columns }.filtered(scan.allowed.clone())?;
        if !computed.is_empty() {
            let plain = built
                .columns
                .iter()
                .map(|(id, of)| (*id, Expr::column(*id, *of)));
            let all = Vec::from_iter(plain.chain(computed.into_iter().cloned()));
            built = built.project(&all)?;
        }
        let (plain, others, _) = scan::split(scan, conditions, wanted);
        let all = |terms: Vec<Expr>| (!terms.is_empty()).then(|| Expr::all(terms));
        self.input_of(built.filtered(all(plain))?, &others)
            .filtered(all(others))
    }
}

/// Logs why files cannot be read, and returns a failure that names only their table. Anybody who can reach the bucket and
/// knows the folder could read all rows (S1).
fn without_location(table: &Collection, failure: Failure) -> Failure {
    let why = match failure.code() {
        SqlState::DataCorrupted => "a file is missing or damaged",
        SqlState::IoError => "its tablespace cannot be reached",
        _ => return failure,
    };
    let message = format!("cannot read the cold table \"{}\": {why}", table.name);
    tracing::warn!(cause = failure.message(), "{message}");
    Failure::new(failure.code(), message).with_hint("The server's log has the file and the cause.")
}

impl Reading {
    fn new(scan: &Scan, cold: &Cold, columns: &Columns) -> nodedb_types::Result<Reading> {
        let mut reading = Reading {
            fields: Vec::new(),
            stored: Columns::new(),
            origins: Vec::new(),
        };
        let [row_id, version, shard, _] = scan.identity;
        for &(id, data_type) in columns {
            let origin = match scan.position(id) {
                Some(at) => reading.origin_of(scan, cold, at)?,
                None if id == row_id => Origin::Number,
                None if id == version => Origin::Constant(Value::Int8(1)),
                None if id == shard => Origin::Constant(Value::Int4(0)),
                None => {
                    let parts = scan.collection.key.iter();
                    let parts = parts.map(|at| match reading.origin_of(scan, cold, *at)? {
                        Origin::File(at) => Ok(at),
                        _ => Err(Failure::internal("a file set without its primary key")),
                    });
                    Origin::Key(parts.collect::<nodedb_types::Result<_>>()?)
                }
            };
            reading.origins.push((origin, data_type));
        }
        Ok(reading)
    }

    /// Finds the origin of the table's column at position `at`, and reads its field if it has one.
    fn origin_of(&mut self, scan: &Scan, cold: &Cold, at: usize) -> nodedb_types::Result<Origin> {
        let (table, id) = (&scan.collection, scan.columns[at]);
        let column = &table.columns[at];
        if column.is_hidden {
            // It was dropped, or has the result of a routine. Only writes read those, and they fail for a cold row.
            return Ok(Origin::Constant(Value::Null));
        }
        let Some(field) = cold.positions.iter().position(|own| *own == at) else {
            let added = table.added.as_deref().map(row::RowView::new).transpose()?;
            let added = added.filter(|row| at < row.columns());
            let value = added
                .map(|row| row.column(at, &column.data_type))
                .transpose()?;
            return Ok(Origin::Constant(
                value.map_or(Value::Null, |own| own.to_owned()),
            ));
        };
        let known = self.position(id).unwrap_or_else(|| {
            self.stored.push((id, column.data_type.unrounded()));
            self.fields.push(Field {
                id: cold.set.fields[field],
                name: column.name.clone(),
                data_type: column.data_type,
            });
            self.fields.len() - 1
        });
        Ok(Origin::File(known))
    }

    fn position(&self, column: ColumnId) -> Option<usize> {
        self.stored.iter().position(|(id, _)| *id == column)
    }

    /// Returns what the reader may skip by: the scan's own conditions, and the keys of the joins above it.
    fn pruning(&self, own: Pruning, filters: &[KeyFilter]) -> Pruning {
        // Rows are numbered as they come, so none may be left out.
        let is_numbered = |(origin, _): &(Origin, DataType)| match origin {
            Origin::Number => true,
            Origin::Key(parts) => parts.is_empty(),
            _ => false,
        };
        if self.origins.iter().any(is_numbered) {
            return Pruning::NONE;
        }
        let of_keys = |filter: &KeyFilter| {
            let (at, keys) = (self.position(filter.column)?, filter.known_keys()?);
            let values = (keys.len() <= PRUNED_KEYS_MAX).then(|| keys.values().ok())??;
            let equal = |value| Pruning::Compare(at, Ordering::Equal, value);
            Some(Pruning::Or(values.into_iter().map(equal).collect()))
        };
        Pruning::And(filters.iter().filter_map(of_keys).chain([own]).collect())
    }

    fn arrays(&self, batch: &RecordBatch, rows_before: i64) -> nodedb_types::Result<Vec<ArrayRef>> {
        let rows = 0..batch.num_rows();
        let number = |row: usize| Value::Int8(rows_before + row as i64 + 1);
        let key_of = |parts: &[usize], row| {
            let part = |at: &usize| value_at(batch.column(*at), row, &self.stored[*at].1);
            let mut values = parts
                .iter()
                .map(part)
                .collect::<nodedb_types::Result<Vec<_>>>()?;
            values.extend(parts.is_empty().then(|| number(row)));
            Ok(Value::Bytea(key::of_all(&values)?))
        };
        let array = |(origin, of): &(Origin, DataType)| match origin {
            Origin::File(at) => Ok(batch.column(*at).clone()),
            Origin::Constant(value) => array_of(of, rows.clone().map(|_| value)),
            Origin::Number => array_of(of, &Vec::from_iter(rows.clone().map(number))),
            Origin::Key(parts) => {
                let keys = rows.clone().map(|row| key_of(parts, row));
                array_of(of, &keys.collect::<nodedb_types::Result<Vec<_>>>()?)
            }
        };
        self.origins.iter().map(array).collect()
    }
}
