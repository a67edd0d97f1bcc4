//! Finds the values of a view's keys on which a batch of events has an effect.
//!
//! Each key has its own set of values, so the result may cover more rows than have changed. A key with too many values is
//! left out. Without any key left, all rows are affected.

use std::collections::{BTreeMap, BTreeSet};

use arrow::array::RecordBatch;
use futures::StreamExt;
use nodedb_bridge::event::WriteEvent;
use nodedb_control::session::Session;
use nodedb_ddl::table::incremental::{Analysis, State};
use nodedb_ddl::table::partition::aging::time_of;
use nodedb_ddl::table::timeseries;
use nodedb_planner::plan::Plan;
use nodedb_query::Incremental;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_transaction::execute::read;
use nodedb_types::arrow_map::{BatchBuilder, value_at};
use nodedb_types::value::{Array, Element};
use nodedb_types::{ActorId, Collection, DataType, Result, Value, key, threshold};

use super::letters::digest;
use crate::consumer::feeds::{Changed, TableChange};

/// Bytes of changed rows that are held. Beyond it a view of one table looks up their keys, and a join gives up.
const IMAGE_BYTES_MAX: usize = 4 << 20;
/// Bytes of the values of one key. They must fit an array.
const KEY_BYTES_MAX: usize = 256 << 10;

/// The affected values of one key.
struct Key {
    column: usize,
    element: Element,
    /// By their key bytes, so in ascending order.
    values: BTreeMap<Vec<u8>, Value>,
    has_null: bool,
    bytes: usize,
}

/// The rows of a view that may have changed.
pub(super) struct Restriction {
    keys: Vec<Key>,
    is_empty: bool,
    /// Whether the view's expressions have failed for a changed row.
    pub has_failing_rows: bool,
}

pub(super) struct Collector<'a> {
    session: &'a Session,
    analysis: &'a Analysis,
    state: State,
    /// The changed rows of each source.
    images: Vec<BatchBuilder>,
    restriction: Restriction,
    /// Whether keys have failed in earlier batches.
    has_letters: bool,
}

fn builders(query: &Incremental) -> Vec<BatchBuilder> {
    let columns = query.sources.iter().map(|s| Incremental::image_columns(s));
    columns.map(|columns| BatchBuilder::new(&columns)).collect()
}

impl Key {
    fn is_usable(&self) -> bool {
        self.bytes <= threshold(KEY_BYTES_MAX, 256)
    }

    fn add(&mut self, value: Value) -> Result<()> {
        if value.is_null() {
            self.has_null = true;
            return Ok(());
        }
        let mut bytes = Vec::new();
        key::encode(&value, &mut bytes)?;
        let size = bytes.len() + 4;
        self.bytes += self.values.insert(bytes, value).map_or(size, |_| 0);
        if !self.is_usable() {
            self.values.clear();
        }
        Ok(())
    }
}

impl Restriction {
    pub(super) fn all() -> Restriction {
        Restriction {
            keys: Vec::new(),
            is_empty: false,
            has_failing_rows: false,
        }
    }

    /// Returns a test of whether the rows of a key are among the affected ones. It takes the [`digest`] of each value of the
    /// key, or `None` to ask for all keys.
    pub(super) fn covers(&self) -> Result<impl Fn(Option<&[String]>) -> bool + use<>> {
        let mut sets = Vec::new();
        for (at, key) in self.keys.iter().enumerate() {
            if key.is_usable() {
                let values = key
                    .values
                    .values()
                    .chain(key.has_null.then_some(&Value::Null));
                sets.push((at, values.map(digest).collect::<Result<BTreeSet<_>>>()?));
            }
        }
        let is_empty = self.is_empty;
        Ok(move |key: Option<&[String]>| {
            let value = |at: usize| key.and_then(|values| values.get(at));
            let mut sets = sets.iter();
            !is_empty && sets.all(|(at, set)| value(*at).is_some_and(|value| set.contains(value)))
        })
    }

    fn is_all(&self) -> bool {
        !self.is_empty && !self.keys.iter().any(Key::is_usable)
    }

    fn add(&mut self, rows: &RecordBatch) -> Result<()> {
        self.is_empty &= rows.num_rows() == 0;
        for (key, column) in self.keys.iter_mut().zip(rows.columns()) {
            for row in 0..rows.num_rows() {
                if key.is_usable() {
                    key.add(value_at(column, row, &DataType::from(key.element))?)?;
                }
            }
        }
        Ok(())
    }

    /// Builds a SQL condition that selects the view's affected rows, and returns its terms and their parameter values.
    /// Returns `None` if no row is affected.
    pub(super) fn condition(&self, view: &Collection) -> Result<Option<(Vec<Sql>, Vec<Value>)>> {
        let (mut terms, mut parameters) = (Vec::new(), Vec::new());
        let mut parameter = |value: Value| {
            parameters.push(value);
            Sql::parameter(parameters.len())
        };
        for key in self.keys.iter().filter(|key| key.is_usable()) {
            let (name, values) = (
                Sql::name(&view.columns[key.column].name),
                key.values.values(),
            );
            let (Some(first), Some(last)) = (values.clone().next(), values.clone().next_back())
            else {
                terms.push(sql!("{} IS NULL", name));
                continue;
            };
            let list = parameter(Value::Array(Array::new(key.element, values)?));
            terms.push(if key.has_null {
                sql!("({} = ANY ({}) OR {} IS NULL)", name, list, name)
            } else {
                sql!("{} = ANY ({})", name, list)
            });
            // A range of buckets becomes a range of the source's time.
            if !key.has_null && time_of(first).is_some() {
                let [first, last] = [first, last].map(|time| parameter(time.clone()));
                terms.push(sql!("{} >= {} AND {} <= {}", name, first, name, last));
            }
        }
        Ok((!self.is_empty).then_some((terms, parameters)))
    }
}

impl<'a> Collector<'a> {
    pub(super) fn new(
        session: &'a Session,
        analysis: &'a Analysis,
        state: State,
        has_letters: bool,
    ) -> Collector<'a> {
        let key = |&(column, element): &(usize, Element)| Key {
            column,
            element,
            values: BTreeMap::new(),
            has_null: false,
            bytes: 0,
        };
        Collector {
            session,
            analysis,
            state,
            images: builders(&analysis.query),
            restriction: Restriction {
                keys: analysis.query.keys.iter().map(key).collect(),
                is_empty: true,
                has_failing_rows: false,
            },
            has_letters,
        }
    }

    /// Stops collecting keys, and marks all rows of the view as affected.
    pub(super) fn give_up(&mut self) {
        self.restriction = Restriction::all();
    }

    /// Whether the collector still needs to see further events to determine the view's affected rows.
    pub(super) fn needs_events(&self) -> bool {
        !self.restriction.is_all() || self.analysis.bucket.is_some()
    }

    pub(super) async fn add(&mut self, change: &TableChange) -> Result<()> {
        let query = &self.analysis.query;
        let event = match &change.what {
            Changed::Row(event) => event,
            Changed::Expired(before_us) => {
                self.note_expired(change.feed, *before_us);
                return Ok(());
            }
            Changed::Table(event) => {
                tracing::debug!(?event, "a view is computed again");
                self.give_up();
                return Ok(());
            }
        };
        let (before, after) = (change.values(&event.before)?, change.values(&event.after)?);
        if self.note_retention(change, event, before.as_deref())?
            && query.scans_of(Some(change.feed)) == 1
        {
            return Ok(());
        }
        let source = &query.sources[change.feed];
        // A new column does not change the version.
        let shape = |table: &Collection| (table.id, table.version, table.columns.len());
        if shape(&change.table) != shape(source) {
            self.give_up();
            return Ok(());
        }
        let images = &mut self.images[change.feed];
        for (at, row) in after.iter().chain(&before).enumerate() {
            for (column, value) in row.iter().chain([&Value::Bool(at == 0)]).enumerate() {
                images.push_value(column, value)?;
            }
            images.end_row();
        }
        if self.images.iter().map(BatchBuilder::bytes).sum::<usize>()
            > threshold(IMAGE_BYTES_MAX, 64)
        {
            if query.scans_of(None) > 1 {
                self.give_up();
            }
            self.look_up().await?;
        }
        Ok(())
    }

    /// Retention has dropped partitions of a source. The buckets of their rows are frozen. If the view has these rows
    /// elsewhere too, all rows are affected.
    fn note_expired(&mut self, source: usize, before_us: i64) {
        let bucket = self.analysis.bucket.as_ref();
        let is_bucketed = bucket.is_some_and(|bucket| bucket.source == source);
        if is_bucketed {
            self.state.deleted_before_us = self.state.deleted_before_us.max(before_us);
        }
        if !is_bucketed || self.analysis.query.scans_of(Some(source)) > 1 {
            self.give_up();
        }
    }

    /// Returns whether retention has deleted a row of the bucketed source, which freezes its bucket.
    fn note_retention(
        &mut self,
        change: &TableChange,
        event: &WriteEvent,
        before: Option<&[Value]>,
    ) -> Result<bool> {
        let bucket = self.analysis.bucket.as_ref();
        let bucket = bucket.filter(|bucket| bucket.source == change.feed);
        let time = bucket.and_then(|bucket| time_of(before?.get(bucket.source_column)?));
        let (Some(time), None, ActorId::SYSTEM) = (time, &event.after, event.actor) else {
            return Ok(false);
        };
        // The table may have had a shorter retention then.
        if time < self.state.deleted_before_us {
            return Ok(true);
        }
        // The retention of another table deletes rows too, through foreign keys.
        let Some(retention) = timeseries::retention(&change.table)? else {
            return Ok(false);
        };
        let times = self.session.worker().node.clock.wall_times();
        let commit_us = (times.unix_ms(change.commit_ts) as i64 + 1) * 1000;
        let settled_us = times.settled_us(retention.span(), change.commit_ts, commit_us);
        let utc = nodedb_types::datetime::TimeZone::of_offset(0);
        let is_old = nodedb_expr::function::add_in(&utc, settled_us, retention, -1)
            .is_ok_and(|oldest| time < oldest);
        if is_old {
            self.state.deleted_before_us = self.state.deleted_before_us.max(time + 1);
        }
        Ok(is_old)
    }

    /// Runs a query and passes on its rows, until `each` returns false.
    async fn run(
        session: &Session,
        query: &Incremental,
        plan: Plan,
        mut each: impl FnMut(&RecordBatch) -> Result<bool>,
    ) -> Result<()> {
        let deadline = session.deadline();
        let context = session.statement_context(query.schema_versions.clone(), &deadline);
        let mut rows = read::start(context, plan).await?;
        while let Some(batch) = deadline.guard(rows.next()).await? {
            if !each(&batch?)? {
                break;
            }
        }
        Ok(())
    }

    /// Turns the images into keys. The queries evaluate expressions on rows that no longer exist, that never met, or that a
    /// policy hides. So their errors are not those of the view, and are never shown.
    async fn look_up(&mut self) -> Result<()> {
        let images = std::mem::replace(&mut self.images, builders(&self.analysis.query));
        let images = images.into_iter().map(|mut builder| builder.finish());
        let images = images.collect::<Result<Vec<_>>>()?;
        if images.iter().all(|rows| rows.num_rows() == 0) {
            return Ok(());
        }
        let counted = self.count_dropped(&images).await;
        if self.restriction.keys.is_empty() || self.restriction.is_all() {
            self.give_up();
        } else if let Err(failure) = counted.and(self.add_keys(&images).await) {
            tracing::debug!(
                code = failure.sqlstate(),
                "could not find the changed rows of a view"
            );
            self.give_up();
        }
        Ok(())
    }

    /// The plain queries use more indexes. But they can fail, and can miss the key under which a row has failed before.
    async fn add_keys(&mut self, images: &[RecordBatch]) -> Result<()> {
        match self.add_keys_by(images, false).await {
            Ok(()) if !self.has_letters => return Ok(()),
            Ok(()) => {}
            Err(_) => self.restriction.has_failing_rows = true,
        }
        self.add_keys_by(images, true).await
    }

    async fn add_keys_by(&mut self, images: &[RecordBatch], is_tolerant: bool) -> Result<()> {
        let (session, query) = (self.session, &self.analysis.query);
        let Some(plans) = query.affected_keys(images, is_tolerant, &session.environment())? else {
            self.give_up();
            return Ok(());
        };
        for plan in plans {
            let restriction = &mut self.restriction;
            let each = |rows: &RecordBatch| restriction.add(rows).map(|()| !restriction.is_all());
            Collector::run(session, query, plan, each).await?;
        }
        Ok(())
    }

    /// Counts the events in frozen buckets.
    async fn count_dropped(&mut self, images: &[RecordBatch]) -> Result<()> {
        let (session, analysis) = (self.session, self.analysis);
        let before_us = analysis.frozen_before_us(self.state);
        let (Some(bucket), Some(before_us)) = (&analysis.bucket, before_us) else {
            return Ok(());
        };
        let query = &analysis.query;
        let plan = query.buckets_of(bucket, &images[bucket.source], &session.environment())?;
        let dropped = &mut self.state.dropped;
        let each = |rows: &RecordBatch| {
            for row in 0..rows.num_rows() {
                let start = time_of(&value_at(rows.column(0), row, &bucket.data_type())?);
                *dropped += i64::from(start.is_some_and(|start| start < before_us));
            }
            Ok(true)
        };
        Collector::run(session, query, plan, each).await
    }

    pub(super) async fn finish(mut self) -> Result<(Restriction, State)> {
        self.look_up().await?;
        Ok((self.restriction, self.state))
    }
}
