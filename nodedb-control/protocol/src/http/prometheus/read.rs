//! Answers a remote read.
//!
//! For each query:
//!
//! 1. The indexes of `series` find the candidates by the matchers with `=`. All matchers are then tested here.
//! 2. The series are sorted by their labels, as Prometheus expects.
//! 3. Their samples are fetched by the key of `samples`, for some series at a time, and are sorted and encoded.
//!
//! All statements of a request read one snapshot. Work that grows with the data runs on offload threads, and what is kept
//! in between counts against the role's memory for large messages (B2).

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::Ordering;

use arrow::array::RecordBatch;
use bytes::Bytes;
use nodedb_control::session::Session;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_sql::statement::transaction::{Isolation, Modes};
use nodedb_transaction::execute::compute::offload;
use nodedb_transaction::node::cancel::Deadline;
use nodedb_types::arrow_map::value_at;
use nodedb_types::datetime::{TIMESTAMP_MAX, TIMESTAMP_MIN};
use nodedb_types::value::json::{self, Json};
use nodedb_types::value::{Array, Element};
use nodedb_types::{DataType, Failure, Result, Value, budget, threshold};
use prost::Message;

use super::limits::{self, check};
use super::matcher::{Dot, Labels, Matcher};
use super::messages::{self, Label, NAME_LABEL, NAN_BITS, STALE_BITS, Sample, decode, measure};
use super::tables::{SeriesId, Tables};
use crate::buffers::Counted;
use crate::shared::Listening;

/// The series whose samples one statement fetches.
const SERIES_AT_A_TIME: usize = 1_000;
/// The memory of a sample until it is in the reply: as a [`Sample`] in a growing list, and encoded.
const SAMPLE_BYTES: usize = 48;
/// The memory of a label or a series, beside its text.
const ENTRY_BYTES: usize = 96;

/// What a client has chosen outside of the body.
#[derive(Clone, Copy)]
pub struct Options {
    pub dot: Dot,
    pub samples_max: usize,
}

/// Returns the compressed `prometheus.ReadResponse`. Before the first write there are no tables, and all results are empty.
pub async fn read(
    session: &mut Session,
    tables: &Tables,
    body: Bytes,
    options: Options,
) -> Result<Bytes> {
    // The work between the statements can be cancelled too, and `statement_timeout` holds for all of it (P5).
    let (worker, deadline) = (session.worker().clone(), session.deadline());
    let queries = offload(&worker, &deadline, move || queries_of(&body)).await?;
    let node = &worker.node;
    let mut reader = Reader {
        tables,
        deadline: &deadline,
        options,
        memory: Counted::bounded(&node.shared().buffers.of(session.claimant())),
        held_bytes: 0,
        reply: Vec::new(),
        samples: 0,
    };
    session.begin_block(Modes {
        isolation: Some(Isolation::RepeatableRead),
        is_read_only: Some(true),
        is_deferrable: None,
    })?;
    let answered = reader.answer_all(session, queries).await;
    session.roll_back_block().await;
    answered?;
    let (reply, mut memory) = (reader.reply, reader.memory);
    let compress = move || messages::compress(&reply);
    let compressed = offload(&worker, &deadline, compress).await?;
    memory.resize(compressed.len())?;
    let counter = &node.shared().samples.read;
    counter.fetch_add(reader.samples as u64, Ordering::Relaxed);
    Ok(memory.attach(compressed))
}

/// The encoded queries of a request.
fn queries_of(body: &[u8]) -> Result<Vec<Bytes>> {
    let message = messages::decompress(body, limits::READ_BYTES_MAX)?;
    let [queries] = measure(&message)?;
    check(queries.count, limits::READ_QUERIES_MAX, "queries in a read")?;
    let request: messages::Read = decode(message)?;
    if !request.accepted.is_empty() && !request.accepted.contains(&0) {
        return Err(Failure::unsupported("a remote read of streamed chunks")
            .with_hint("Accept the response type SAMPLES too."));
    }
    Ok(request.queries)
}

/// A query, and the series that it has matched so far.
struct Selection {
    matchers: Vec<Matcher>,
    /// The first and the last time, in microseconds. `None` if the query can have no result.
    range_us: Option<[i64; 2]>,
    series: Vec<(Labels, SeriesId)>,
    bytes: usize,
}

impl Selection {
    fn new(bytes: Bytes, dot: Dot) -> Result<Selection> {
        let [_, _, matchers] = measure(&bytes)?;
        check(matchers.count, limits::MATCHERS_MAX, "matchers in a query")?;
        let query: messages::Query = decode(bytes)?;
        // Prometheus selects nothing without a matcher.
        let range_us = range_us(&query).filter(|_| matchers.count > 0);
        let matchers = query.matchers.into_iter();
        let matchers = matchers.map(|matcher| Matcher::new(matcher, dot));
        let matchers = matchers.collect::<Result<Vec<_>>>()?;
        Ok(Selection {
            bytes: matchers.iter().map(Matcher::bytes).sum(),
            matchers,
            range_us,
            series: Vec::new(),
        })
    }

    /// The conditions on `series` that indexes can answer, and their parameters.
    fn conditions(&self) -> (Vec<Sql>, Vec<Value>) {
        let required = self.matchers.iter().filter_map(Matcher::required);
        let (names, others): (Vec<_>, Vec<_>) = required.partition(|own| own.0 == NAME_LABEL);
        let (mut conditions, mut parameters) = (Vec::new(), Vec::new());
        if let Some(&(_, name)) = names.first() {
            parameters.push(Value::Text(name.to_owned()));
            conditions.push(sql!("name = {}", Sql::parameter(parameters.len())));
        }
        if !others.is_empty() {
            let others = others.iter();
            let members = others.map(|&(name, value)| (name, Value::Text(value.to_owned())));
            // Of two values for one label, either will do.
            let members = BTreeMap::from_iter(members);
            let object = json::object(members.iter().map(|(name, value)| (*name, value)));
            parameters.push(Value::Jsonb(object));
            conditions.push(sql!("labels @> {}", Sql::parameter(parameters.len())));
        }
        (conditions, parameters)
    }

    /// Keeps the rows of `series` that match.
    fn add(&mut self, rows: &RecordBatch) -> Result<()> {
        'rows: for row in budget::ticking(0..rows.num_rows()) {
            let Value::Uuid(id) = value_at(rows.column(0), row, &DataType::Uuid)? else {
                continue;
            };
            let name = value_at(rows.column(1), row, &DataType::Text(None))?;
            let labels = labels_of(name, value_at(rows.column(2), row, &DataType::Jsonb)?)?;
            for matcher in &mut self.matchers {
                if !matcher.matches(&labels)? {
                    continue 'rows;
                }
            }
            let sizes = labels.iter().map(|(name, value)| name.len() + value.len());
            self.bytes += sizes.sum::<usize>() + ENTRY_BYTES * (labels.len() + 1);
            self.series.push((labels, id));
        }
        Ok(())
    }

    /// Sorts the series, and divides them into the groups that one statement reads. Rows with equal labels become one series.
    /// SQL or a mask can have made them equal.
    fn into_groups(mut self) -> Vec<Group> {
        let series_max = threshold(SERIES_AT_A_TIME, 3);
        self.series.sort_unstable_by(|a, b| {
            budget::tick();
            a.cmp(b)
        });
        let (mut groups, mut group) = (Vec::new(), Group::default());
        for (labels, id) in budget::ticking(self.series) {
            if group.series.last().is_none_or(|last| last.0 != labels) {
                if group.series.len() == series_max {
                    groups.push(std::mem::take(&mut group));
                }
                group.series.push((labels, Vec::new()));
            }
            group.places.insert(id, group.series.len() - 1);
        }
        groups.extend((!group.series.is_empty()).then_some(group));
        groups
    }
}

/// The times of the samples that a query needs, in microseconds. SQL can store times between two milliseconds.
fn range_us(query: &messages::Query) -> Option<[i64; 2]> {
    let (mut start_ms, mut end_ms) = (query.start_ms, query.end_ms);
    // The query has the range of a whole PromQL expression, which an `offset` can make far longer.
    if let Some(hints) = query.hints.as_ref().filter(|hints| hints.end_ms != 0) {
        (start_ms, end_ms) = (start_ms.max(hints.start_ms), end_ms.min(hints.end_ms));
    }
    let first = start_ms.saturating_mul(1000).max(TIMESTAMP_MIN);
    let last = end_ms.saturating_mul(1000).saturating_add(999);
    let last = last.min(TIMESTAMP_MAX);
    (first <= last).then_some([first, last])
}

/// The labels of a row of `series`. Members that SQL has added count only if they are strings.
fn labels_of(name: Value, others: Value) -> Result<Labels> {
    let mut labels = Labels::new();
    if let Value::Jsonb(text) = others
        && let Json::Object(members) = Json::parse(&text)?
    {
        labels.extend(members.into_iter().filter_map(|(name, value)| match value {
            Json::String(value) if name != NAME_LABEL => Some((name, value)),
            _ => None,
        }));
    }
    if let Value::Text(name) = name {
        labels.push((NAME_LABEL.to_owned(), name));
    }
    labels.retain(|(name, value)| !name.is_empty() && !value.is_empty());
    labels.sort_unstable();
    Ok(labels)
}

/// Series that are neighbours in the reply, with their samples.
#[derive(Default)]
struct Group {
    series: Vec<(Labels, Vec<Sample>)>,
    /// The position of each id in `series`.
    places: HashMap<SeriesId, usize>,
}

impl Group {
    /// Takes rows of `samples`.
    fn add(&mut self, rows: &RecordBatch) -> Result<()> {
        for row in budget::ticking(0..rows.num_rows()) {
            let id = value_at(rows.column(0), row, &DataType::Uuid)?;
            let time = value_at(rows.column(1), row, &DataType::TimestampTz)?;
            let bits = match value_at(rows.column(2), row, &DataType::Float8)? {
                Value::Float8(value) if value.is_nan() => NAN_BITS,
                Value::Float8(value) => value.to_bits(),
                _ => STALE_BITS,
            };
            if let (Value::Uuid(id), Value::TimestampTz(time_us)) = (id, time)
                && let Some(place) = self.places.get(&id)
            {
                let time_ms = time_us.div_euclid(1000);
                self.series[*place].1.push(Sample { bits, time_ms });
            }
        }
        Ok(())
    }

    /// Encodes the series that have samples, as a part of a `prometheus.QueryResult`.
    fn encode(self) -> Vec<u8> {
        let mut out = Vec::new();
        for (labels, mut samples) in self.series {
            if samples.is_empty() {
                continue;
            }
            budget::spend(samples.len());
            // A table without the primary key has duplicates. The choice among them must not depend on the plan (P4).
            samples.sort_unstable_by_key(|sample| (sample.time_ms, sample.bits));
            samples.dedup_by_key(|sample| sample.time_ms);
            let labels = labels.into_iter().map(|(name, value)| Label {
                name: name.into(),
                value: value.into(),
            });
            let labels = labels.collect();
            let series = messages::Series { labels, samples };
            messages::append_element(&series.encode_to_vec(), &mut out);
        }
        out
    }
}

struct Reader<'a> {
    tables: &'a Tables,
    deadline: &'a Deadline,
    options: Options,
    memory: Counted,
    /// The memory of the current query's matchers and series.
    held_bytes: usize,
    /// The results of the finished queries, encoded.
    reply: Vec<u8>,
    samples: usize,
}

impl Reader<'_> {
    /// Reserves the memory of the reply, of the current query's series, and `more_bytes`.
    fn reserve(&mut self, more_bytes: usize) -> Result<()> {
        let bytes = self.reply.len() + self.held_bytes + more_bytes;
        self.memory.resize(bytes)
    }

    async fn answer_all(&mut self, session: &mut Session, queries: Vec<Bytes>) -> Result<()> {
        let (has_tables, dot) = (self.tables.exist(session)?, self.options.dot);
        for query in queries {
            let compile = move || Selection::new(query, dot);
            let selection = offload(session.worker(), self.deadline, compile).await?;
            let mut result = Vec::new();
            if let Some(range_us) = selection.range_us.filter(|_| has_tables) {
                for group in self.find_series(session, selection).await? {
                    let part = self.fetch(session, group, range_us, result.len()).await?;
                    result.extend(part);
                    let bytes = self.reply.len() + result.len();
                    check(bytes, limits::REPLY_BYTES_MAX, "bytes in a reply")?;
                }
            }
            messages::append_element(&result, &mut self.reply);
            self.held_bytes = 0;
            self.reserve(0)?;
        }
        Ok(())
    }

    async fn find_series(
        &mut self,
        session: &mut Session,
        mut selection: Selection,
    ) -> Result<Vec<Group>> {
        self.reserve(selection.bytes)?;
        let (conditions, parameters) = selection.conditions();
        let statement = self.tables.select_series(conditions);
        let mut execution = session.run_built(&statement, &parameters).await?;
        while let Some(rows) = execution.next().await? {
            let test = move || selection.add(&rows).map(|()| selection);
            selection = offload(session.worker(), self.deadline, test).await?;
            self.reserve(selection.bytes)?;
        }
        self.held_bytes = selection.bytes;
        offload(session.worker(), self.deadline, move || {
            Ok(selection.into_groups())
        })
        .await
    }

    /// Returns the encoded series of a group. `result_bytes` is the size of the groups before it.
    async fn fetch(
        &mut self,
        session: &mut Session,
        mut group: Group,
        [first_us, last_us]: [i64; 2],
        result_bytes: usize,
    ) -> Result<Vec<u8>> {
        let ids = group.places.keys().map(|id| Value::Uuid(*id));
        let parameters = [
            Value::Array(Array::from_values(Element::Uuid, ids)?),
            Value::TimestampTz(first_us),
            Value::TimestampTz(last_us),
        ];
        let statement = self.tables.select_samples();
        let mut execution = session.run_built(&statement, &parameters).await?;
        let (before, most) = (self.samples, self.options.samples_max);
        while let Some(rows) = execution.next().await? {
            self.samples += rows.num_rows();
            check(self.samples, most, "samples in a reply")
                .map_err(|failure| failure.with_hint("Select fewer series or a shorter time."))?;
            self.reserve(result_bytes + (self.samples - before) * SAMPLE_BYTES)?;
            let add = move || group.add(&rows).map(|()| group);
            group = offload(session.worker(), self.deadline, add).await?;
        }
        offload(session.worker(), self.deadline, move || Ok(group.encode())).await
    }
}
