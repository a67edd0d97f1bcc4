//! Computes rows of a view although its query fails for some keys.
//!
//! 1. One statement reads the view's rows and those of the tolerant query, sorted by key. A key with an error keeps its
//!    rows. So does a key whose rows have not changed.
//! 2. The old rows of the other keys are deleted.
//! 3. Their new rows are inserted from memory. If that fails, as on a unique index, the keys are divided. A single key that
//!    fails gets its old rows back, unless these fail too.
//!
//! So the sources are read once, however many keys fail. If the changed rows take too much memory, the steps are repeated
//! for the remaining keys.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::StreamExt;
use nodedb_control::session::Session;
use nodedb_ddl::table::incremental::Analysis;
use nodedb_ddl::table::materialized;
use nodedb_ddl::table::partition::aging::time_of;
use nodedb_expr::function::caught::describe;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::execute::nested::RunAs;
use nodedb_transaction::execute::read;
use nodedb_types::arrow_map::value_at;
use nodedb_types::datatype::table::tid::TID;
use nodedb_types::row::{self, RowView};
use nodedb_types::value::{Array, Element};
use nodedb_types::{Collection, DataType, Failure, Result, SqlState, Value, text, threshold};

use super::letters::{Cause, FailedKey, Failures, digest};
use super::{Condition, attempt, write_view};

/// The values that one statement inserts, and the rows that one statement deletes.
const VALUES_MAX: usize = 4096;
/// The parts into which keys are divided after their insert has failed. Halves would insert each row many more times.
const PARTS: usize = 32;
/// The memory of a row beside its bytes.
const ROW_OVERHEAD_BYTES: usize = 256;
/// A dead letter shows this many bytes of each value of a key, and this many values.
const SHOWN_BYTES_MAX: usize = 200;
const SHOWN_VALUES_MAX: usize = 16;

/// The rows of one key, before and after the batch. They are encoded as they are stored.
#[derive(Default)]
struct Group {
    key: Vec<Value>,
    digests: Vec<String>,
    /// The `ctid` of each old row.
    ids: Vec<Value>,
    old: Vec<Vec<u8>>,
    new: Vec<Vec<u8>>,
    error: Option<String>,
    bytes: usize,
}

pub(super) struct Isolator<'a> {
    view: &'a Collection,
    analysis: &'a Analysis,
    condition: &'a Condition,
    /// It has the tolerant query.
    catalog: Arc<Snapshot>,
    /// The statement that reads the old and the new rows.
    select: Sql,
    types: Vec<DataType>,
    /// The keys that earlier passes have written.
    written: BTreeSet<Vec<String>>,
    failures: Failures,
}

impl<'a> Isolator<'a> {
    pub(super) fn new(
        catalog: &Snapshot,
        view: &'a Collection,
        analysis: &'a Analysis,
        condition: &'a Condition,
    ) -> Result<Isolator<'a>> {
        let (catalog, query, errors) = materialized::with_tolerant_query(catalog, view)?;
        let keys = || analysis.query.keys.iter().map(|(at, _)| *at);
        let columns = Sql::list(view.shown().map(|(_, column)| Sql::name(&column.name)));
        let of_keys = keys().map(|at| errors[at].clone());
        let mut select = sql!(
            "SELECT * FROM (SELECT {}, {}, NULL::text, NULL::text FROM {} WHERE {} \
             UNION ALL SELECT {}, NULL, coalesce({}), coalesce({}) FROM {} WHERE {}) AS versions",
            columns,
            Sql::name(nodedb_query::INTERNAL_CTID),
            Sql::relation(&view.name),
            condition.sql,
            columns,
            Sql::list(of_keys.chain([sql!("NULL::text")])),
            Sql::list(errors.iter().cloned()),
            query,
            condition.sql
        );
        let names = (0..errors.len() + 2).map(|at| Sql::name(&at.to_string()));
        select.push(sql!(" ({})", Sql::list(names)));
        // Keys are told apart by their bytes, which a collation may consider equal.
        let order = keys().map(|at| match view.columns[at].collation {
            Some(_) => sql!("{} COLLATE ucs_basic", Sql::name(&at.to_string())),
            None => Sql::name(&at.to_string()),
        });
        if keys().next().is_some() {
            select.push(sql!(" ORDER BY {}", Sql::list(order)));
        }
        Ok(Isolator {
            view,
            analysis,
            condition,
            catalog: Arc::new(catalog),
            select,
            types: view
                .shown()
                .map(|(_, own)| own.data_type.unrounded())
                .collect(),
            written: BTreeSet::new(),
            failures: Failures::default(),
        })
    }

    /// Computes the rows that satisfy the condition, and returns the keys that have failed.
    pub(super) async fn run(mut self, session: &mut Session) -> Result<Failures> {
        loop {
            let (mut groups, is_complete) = self.read(session).await?;
            self.delete(session, &groups).await?;
            // A key that had rows is served first by a unique index.
            groups.sort_by_key(|group| group.old.is_empty());
            self.insert(session, &groups).await?;
            if is_complete {
                return Ok(self.failures);
            }
            self.written
                .extend(groups.into_iter().map(|own| own.digests));
        }
    }

    /// Returns keys whose rows have changed, and whether these are all.
    async fn read(&mut self, session: &Session) -> Result<(Vec<Group>, bool)> {
        let bytes_max = session.worker().node.config.statement_bytes_max;
        let deadline = session.deadline();
        let mut context = session.statement_context([].into(), &deadline);
        let (tree, parameters) = (self.select.tree()?, self.condition.parameters.clone());
        let run_as = RunAs::owner_of(self.view);
        let plan = run_as.plan_over(self.catalog.clone(), &mut context, &tree, parameters)?;
        let transaction = &context.require_command()?.transaction;
        transaction.check_filled(&context.schema_versions)?;
        let mut rows = read::start(context, plan).await?;
        let (mut groups, mut group, mut bytes) = (Vec::new(), Group::default(), 0);
        while let Some(batch) = deadline.guard(rows.next()).await? {
            let batch = batch?;
            for row in 0..batch.num_rows() {
                let key = self.key_at(&batch, row)?;
                let digests = key.iter().map(digest).collect::<Result<Vec<_>>>()?;
                if digests != group.digests {
                    let next = Group {
                        key,
                        digests,
                        ..Group::default()
                    };
                    bytes += self.close(std::mem::replace(&mut group, next), &mut groups);
                    if bytes > threshold(bytes_max / 4, 4096) {
                        return Ok((groups, false));
                    }
                }
                self.add_row(&mut group, &batch, row)?;
                if group.bytes > bytes_max / 2 && group.error.is_none() {
                    let message =
                        format!("the rows of one key take more than {} bytes", bytes_max / 2);
                    let failure = Failure::new(SqlState::ProgramLimitExceeded, message);
                    group.error = Some(describe(&failure));
                }
            }
            session.pace(&deadline).await?;
        }
        self.close(group, &mut groups);
        Ok((groups, true))
    }

    fn key_at(&self, batch: &RecordBatch, row: usize) -> Result<Vec<Value>> {
        let keys = self.analysis.query.keys.iter();
        keys.map(|(at, _)| value_at(batch.column(*at), row, &self.types[*at]))
            .collect()
    }

    fn add_row(&mut self, group: &mut Group, batch: &RecordBatch, row: usize) -> Result<()> {
        let width = self.types.len();
        let error = |at: usize| value_at(batch.column(width + at), row, &DataType::Text(None));
        if let Value::Text(error) = error(1)? {
            self.fail(group, true, error);
        } else if let Value::Text(error) = error(2)? {
            group.error.get_or_insert(error);
        } else if group.error.is_none() {
            let columns = self.types.iter().zip(batch.columns());
            let values = columns.map(|(of, column)| value_at(column, row, of));
            let values = values.collect::<Result<Vec<_>>>();
            let bytes = match values.and_then(|values| row::encode(&values, &self.types)) {
                Ok(bytes) => bytes,
                Err(failure) if failure.is_catchable() => {
                    group.error = Some(describe(&failure));
                    return Ok(());
                }
                Err(failure) => return Err(failure),
            };
            group.bytes += bytes.len() + ROW_OVERHEAD_BYTES;
            match value_at(batch.column(width), row, &TID)? {
                Value::Null => group.new.push(bytes),
                id => {
                    group.ids.push(id);
                    group.old.push(bytes);
                }
            }
        }
        Ok(())
    }

    /// Adds a key to `changed` if its rows must be written, and returns the memory that it takes there.
    fn close(&mut self, mut group: Group, changed: &mut Vec<Group>) -> usize {
        if let Some(error) = group.error.take() {
            self.fail(&group, false, error);
            return 0;
        }
        group.old.sort_unstable();
        group.new.sort_unstable();
        if group.old == group.new || self.written.contains(&group.digests) {
            return 0;
        }
        let bytes = group.bytes;
        changed.push(group);
        bytes
    }

    fn fail(&mut self, group: &Group, is_partial: bool, error: String) {
        let columns = self.analysis.query.keys.iter().map(|(at, _)| *at);
        let mut values = columns.zip(&group.key);
        let shown = values.clone().take(SHOWN_VALUES_MAX).map(|(at, value)| {
            let mut shown = String::new();
            text::format(value, &mut shown);
            shown.truncate(shown.floor_char_boundary(SHOWN_BYTES_MAX));
            let shown = (!value.is_null()).then_some(shown);
            (self.view.columns[at].name.clone(), shown.into())
        });
        let shown = serde_json::Map::from_iter(shown);
        let name = if is_partial { "partial_key" } else { "key" };
        let bucket = self.analysis.bucket.as_ref().map(|bucket| bucket.column);
        let bucket = values.find(|(at, _)| Some(*at) == bucket);
        let key = FailedKey {
            values: Some(group.digests.clone()),
            is_partial,
            bucket_us: bucket.and_then(|(_, time)| time_of(time)),
        };
        let shown = serde_json::json!({ name: shown });
        self.failures.add(key, Cause { error, shown });
    }

    async fn delete(&self, session: &mut Session, groups: &[Group]) -> Result<()> {
        let element = Element::of(TID).ok_or_else(|| Failure::internal("tid has no array"))?;
        let delete = sql!(
            "DELETE FROM {} WHERE {} = ANY ({}) AND {}",
            Sql::relation(&self.view.name),
            Sql::name(nodedb_query::INTERNAL_CTID),
            Sql::parameter(self.condition.parameters.len() + 1),
            self.condition.sql
        );
        let ids = Vec::from_iter(groups.iter().flat_map(|group| &group.ids));
        for ids in ids.chunks(VALUES_MAX) {
            let mut parameters = self.condition.parameters.clone();
            parameters.push(Value::Array(Array::new(element, ids.iter().copied())?));
            write_view(session, &self.catalog, self.view, &delete, &parameters).await?;
        }
        Ok(())
    }

    async fn insert(&mut self, session: &mut Session, groups: &[Group]) -> Result<()> {
        let (mut pending, mut failed) = (vec![groups], Vec::new());
        while let Some(groups) = pending.pop() {
            let rows = Vec::from_iter(groups.iter().flat_map(|group| &group.new));
            match (self.try_insert(session, &rows).await?, groups) {
                (None, _) => {}
                (Some(failure), [group]) => {
                    self.fail(group, false, describe(&failure));
                    failed.push(group);
                }
                (Some(_), _) => {
                    pending.extend(groups.chunks(groups.len().div_ceil(PARTS)).rev());
                }
            }
        }
        for group in failed {
            let old = Vec::from_iter(&group.old);
            // Another key may have taken a unique value of the old rows. Nothing else may cost a key its rows.
            if let Some(failure) = self.try_insert(session, &old).await?
                && !failure.sqlstate().starts_with("23")
            {
                return Err(failure);
            }
        }
        Ok(())
    }

    /// Inserts all of the rows or none. Returns the failure if the rows have caused it.
    async fn try_insert(
        &self,
        session: &mut Session,
        rows: &[&Vec<u8>],
    ) -> Result<Option<Failure>> {
        if rows.is_empty() {
            return Ok(None);
        }
        let width = self.types.len();
        let insert = async |session: &mut Session| {
            for rows in rows.chunks((VALUES_MAX / width.max(1)).max(1)) {
                let (mut lists, mut values) = (Vec::new(), Vec::new());
                for row in rows {
                    let numbers = (1..=width).map(|at| Sql::parameter(values.len() + at));
                    lists.push(sql!("({})", Sql::list(numbers)));
                    values.extend(RowView::new(row)?.to_values(&self.types)?);
                }
                let name = Sql::relation(&self.view.name);
                let insert = sql!("INSERT INTO {} VALUES {}", name, Sql::list(lists));
                write_view(session, &self.catalog, self.view, &insert, &values).await?;
            }
            Ok(())
        };
        attempt(session, insert).await
    }
}
