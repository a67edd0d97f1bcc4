//! Turns the body of a remote write into rows of the two tables. It runs on an offload thread.
//!
//! The id of a series is the first 16 bytes of the SHA-256 hash of its labels, with `__name__`. They are hashed in the
//! byte order of their names, each as name, `00`, value, `00`. Neither can hold that byte. Labels with an empty value do
//! not count. Ids are stored, so this never changes. The SQL function `prometheus_series_id` computes the same.
//!
//! So writers need not agree on ids or read them, and an id never comes to mean another series. The hash is cryptographic,
//! so that a program that chooses its labels cannot take the id of another series.

use std::collections::BTreeMap;

use bytes::Bytes;
use nodedb_types::datetime::check_timestamp;
use nodedb_types::value::json::{self, Json};
use nodedb_types::value::{Array, Element};
use nodedb_types::{Result, Value, budget, threshold};
use ring::digest::{Context, SHA256};

use super::limits::{self, check};
use super::messages::{self, Label, NAME_LABEL, STALE_BITS, Sample, decode, malformed, measure};
use super::tables::SeriesId;

/// The rows of one statement.
const ROWS_AT_A_TIME: usize = 10_000;
/// The bytes of labels after which a statement takes no further series.
const LABEL_BYTES_AT_A_TIME: usize = 4 << 20;

/// A version of the remote write protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Version {
    V1,
    V2,
}

/// The parts of a write that cannot be stored.
#[derive(Default)]
pub struct Refused {
    pub histograms: usize,
    pub exemplars: usize,
    /// Samples of series with invalid labels.
    pub labels: usize,
    /// What is wrong with the labels of the first such series.
    pub first_reason: Option<String>,
    /// Samples whose time is out of range.
    pub timestamps: usize,
    /// Samples that the table's retention would delete.
    pub expired: usize,
    /// Samples whose series has another value at their time.
    pub conflicts: usize,
}

/// The parameters of one `INSERT`: an array for each column.
pub struct Rows {
    pub columns: [Value; 3],
    pub count: usize,
    /// For samples, the first and the last of their times.
    pub times_us: [i64; 2],
    bytes: usize,
}

/// A decoded write. Its rows are sorted by key, so that concurrent writes lock them in the same order.
pub struct Batch {
    pub series: Vec<Rows>,
    pub samples: Vec<Rows>,
    /// Samples that were left out because an earlier one has the same series, time and value.
    pub repeated: usize,
    pub refused: Refused,
}

impl Batch {
    /// Decodes a compressed request. Fails with 22P03 if it is malformed, and with 54000 if it exceeds a limit. Samples from
    /// before `oldest_us` are refused.
    pub fn decode(body: &[u8], version: Version, oldest_us: i64) -> Result<Batch> {
        let message = messages::decompress(body, limits::WRITE_BYTES_MAX)?;
        let [series_v1, _, _, symbols, series_v2] = measure(&message)?;
        let (own, other) = match version {
            Version::V1 => (series_v1, series_v2),
            Version::V2 => (series_v2, series_v1),
        };
        // It would be taken for an empty write.
        if own.count == 0 && other.count > 0 {
            return Err(malformed("its Content-Type names the other version"));
        }
        check(own.count, limits::WRITE_SERIES_MAX, "series in a write")?;
        let mut collector = Collector {
            oldest_us,
            ..Collector::default()
        };
        match version {
            Version::V1 => {
                let request: messages::WriteV1 = decode(message)?;
                for series in request.series {
                    collector.add_v1(series)?;
                }
            }
            Version::V2 => {
                let most = limits::WRITE_SYMBOLS_MAX;
                check(symbols.count, most, "symbols in a write")?;
                let request: messages::WriteV2 = decode(message)?;
                for series in request.series {
                    collector.add_v2(series, &request.symbols)?;
                }
            }
        }
        collector.finish()
    }

    /// The memory that the rows take.
    pub fn bytes(&self) -> usize {
        let all = self.series.iter().chain(&self.samples);
        all.map(|rows| rows.bytes).sum()
    }
}

#[derive(Default)]
struct Collector {
    /// The name and the other labels, as `jsonb`.
    series: BTreeMap<SeriesId, (String, String)>,
    /// The series, the time in microseconds, and the bits of the value.
    samples: Vec<(SeriesId, i64, u64)>,
    refused: Refused,
    oldest_us: i64,
    announced_samples: usize,
    label_bytes: usize,
}

impl Collector {
    fn add_v1(&mut self, bytes: Bytes) -> Result<()> {
        let [labels, samples, exemplars, histograms] = measure(&bytes)?;
        self.announce(samples.count, histograms.count, exemplars.count)?;
        if labels.count > limits::LABELS_MAX {
            self.refuse(samples.count, too_many_labels());
            return Ok(());
        }
        let series: messages::Series = decode(bytes)?;
        self.add(&series.labels, &series.samples)
    }

    fn add_v2(&mut self, bytes: Bytes, symbols: &[Bytes]) -> Result<()> {
        /// Two references, each with a key and a 32-bit number.
        const REFERENCE_BYTES_MAX: usize = 12;
        let [references, samples, histograms, exemplars] = measure(&bytes)?;
        self.announce(samples.count, histograms.count, exemplars.count)?;
        if references.bytes > REFERENCE_BYTES_MAX * limits::LABELS_MAX {
            self.refuse(samples.count, too_many_labels());
            return Ok(());
        }
        let series: messages::SeriesV2 = decode(bytes)?;
        let (pairs, []) = series.references.as_chunks::<2>() else {
            return Err(malformed("a label has no value"));
        };
        let symbol = |at: u32| {
            let found = symbols.get(at as usize).cloned();
            found.ok_or_else(|| malformed("a label is not in the symbol table"))
        };
        let labels = budget::ticking(pairs).map(|&[name, value]| {
            let (name, value) = (symbol(name)?, symbol(value)?);
            Ok(Label { name, value })
        });
        self.add(&labels.collect::<Result<Vec<_>>>()?, &series.samples)
    }

    /// Counts the contents of a series before they are decoded.
    fn announce(&mut self, samples: usize, histograms: usize, exemplars: usize) -> Result<()> {
        budget::tick();
        self.refused.histograms += histograms;
        self.refused.exemplars += exemplars;
        self.announced_samples += samples + histograms + exemplars;
        let most = limits::WRITE_SAMPLES_MAX;
        check(self.announced_samples, most, "samples in a write")
    }

    fn refuse(&mut self, samples: usize, reason: String) {
        if samples > 0 {
            self.refused.labels += samples;
            self.refused.first_reason.get_or_insert(reason);
        }
    }

    fn count_label_bytes(&mut self, bytes: usize) -> Result<()> {
        budget::scan(bytes);
        self.label_bytes += bytes;
        let most = limits::WRITE_LABEL_BYTES_MAX;
        check(self.label_bytes, most, "bytes of labels in a write")
    }

    fn add(&mut self, labels: &[Label], samples: &[Sample]) -> Result<()> {
        let bytes = labels.iter().map(|own| own.name.len() + own.value.len());
        let bytes = bytes.sum();
        self.count_label_bytes(bytes)?;
        let labels = match normalized(labels, bytes) {
            Ok(labels) => labels,
            Err(reason) => {
                self.refuse(samples.len(), reason);
                return Ok(());
            }
        };
        let (id, before) = (id_of(&labels), self.samples.len());
        for sample in budget::ticking(samples) {
            match sample.time_ms.checked_mul(1000).map(check_timestamp) {
                Some(Ok(time_us)) if time_us < self.oldest_us => self.refused.expired += 1,
                Some(Ok(time_us)) => self.samples.push((id, time_us, sample.bits)),
                _ => self.refused.timestamps += 1,
            }
        }
        if self.samples.len() > before && !self.series.contains_key(&id) {
            let (name, others) = columns_of(&labels);
            self.count_label_bytes((name.len() + others.len()).saturating_sub(bytes))?;
            self.series.insert(id, (name, others));
        }
        Ok(())
    }

    fn finish(mut self) -> Result<Batch> {
        let rows_max = threshold(ROWS_AT_A_TIME, 7);
        let all = self.samples.len();
        // The sort is stable, so the first of equal samples stays.
        self.samples.sort_by_key(|sample| (sample.0, sample.1));
        self.samples.dedup_by(|later, first| {
            let is_repeated = (later.0, later.1) == (first.0, first.1);
            self.refused.conflicts += usize::from(is_repeated && later.2 != first.2);
            is_repeated
        });
        let samples = self.samples.chunks(rows_max).map(|chunk| {
            let rows = chunk.iter().map(|&(id, time_us, bits)| {
                [Value::TimestampTz(time_us), Value::Uuid(id), value_of(bits)]
            });
            let types = [Element::TimestampTz, Element::Uuid, Element::Float8];
            let times = || chunk.iter().map(|sample| sample.1);
            Ok(Rows {
                times_us: [times().min(), times().max()].map(Option::unwrap_or_default),
                ..Rows::new(types, &Vec::from_iter(rows))?
            })
        });
        let samples = samples.collect::<Result<_>>()?;
        let (mut series, mut rows, mut bytes) = (Vec::new(), Vec::new(), 0);
        let last = self.series.len();
        for (number, (id, (name, others))) in (1..).zip(self.series) {
            bytes += name.len() + others.len();
            rows.push([Value::Uuid(id), Value::Text(name), Value::Jsonb(others)]);
            if rows.len() == rows_max || bytes > LABEL_BYTES_AT_A_TIME || number == last {
                let types = [Element::Uuid, Element::Text(None), Element::Jsonb];
                series.push(Rows::new(types, &std::mem::take(&mut rows))?);
                bytes = 0;
            }
        }
        Ok(Batch {
            series,
            samples,
            repeated: all - self.samples.len() - self.refused.conflicts,
            refused: self.refused,
        })
    }
}

impl Rows {
    fn new(types: [Element; 3], rows: &[[Value; 3]]) -> Result<Rows> {
        let column = |at: usize| Array::new(types[at], rows.iter().map(|row| &row[at]));
        let arrays = [column(0)?, column(1)?, column(2)?];
        Ok(Rows {
            count: rows.len(),
            times_us: [0; 2],
            bytes: arrays.iter().map(|array| array.bytes().len()).sum(),
            columns: arrays.map(Value::Array),
        })
    }
}

/// SQL has only one NaN, so a stale marker is stored as NULL. Aggregates then skip it too.
fn value_of(bits: u64) -> Value {
    match f64::from_bits(bits) {
        _ if bits == STALE_BITS => Value::Null,
        value if value.is_nan() => Value::Float8(f64::NAN.abs()),
        value => Value::Float8(value),
    }
}

fn too_many_labels() -> String {
    format!("more than {} labels", limits::LABELS_MAX)
}

/// Sorts the labels of a series, and removes those with an empty value. `bytes` is their size. The error says why the series
/// cannot be stored.
fn normalized(labels: &[Label], bytes: usize) -> std::result::Result<Vec<(&str, &str)>, String> {
    fn text(bytes: &[u8]) -> std::result::Result<&str, String> {
        match str::from_utf8(bytes) {
            Ok(text) if text.contains('\0') => Err("a label contains a NUL character".to_owned()),
            Ok(text) => Ok(text),
            Err(_) => Err("a label is not valid UTF-8".to_owned()),
        }
    }
    if labels.len() > limits::LABELS_MAX {
        return Err(too_many_labels());
    }
    if bytes > limits::LABEL_BYTES_MAX {
        let most = limits::LABEL_BYTES_MAX;
        return Err(format!("more than {most} bytes of labels"));
    }
    let mut pairs = Vec::with_capacity(labels.len());
    for label in labels {
        match (text(&label.name)?, text(&label.value)?) {
            ("", _) => return Err("a label has no name".to_owned()),
            (NAME_LABEL, name) if name.len() > limits::NAME_BYTES_MAX => {
                let most = limits::NAME_BYTES_MAX;
                return Err(format!("a metric name has more than {most} bytes"));
            }
            (_, "") => {}
            pair => pairs.push(pair),
        }
    }
    pairs.sort_unstable();
    if let Some([(name, _), _]) = pairs.array_windows().find(|[a, b]| a.0 == b.0) {
        return Err(format!("the label \"{name:.100}\" is repeated"));
    }
    if pairs.is_empty() {
        return Err("a series has no labels".to_owned());
    }
    Ok(pairs)
}

fn id_of(labels: &[(&str, &str)]) -> SeriesId {
    let mut hash = Context::new(&SHA256);
    for part in labels.iter().flat_map(|&(name, value)| [name, value]) {
        hash.update(part.as_bytes());
        hash.update(&[0]);
    }
    let digest = hash.finish();
    *digest.as_ref().first_chunk().expect("32 bytes")
}

/// The metric name, which is empty if there is none, and the other labels as canonical `jsonb`.
fn columns_of(labels: &[(&str, &str)]) -> (String, String) {
    let (mut metric, mut members) = ("", Vec::with_capacity(labels.len()));
    for &(name, value) in labels {
        match name {
            NAME_LABEL => metric = value,
            _ => members.push((name.to_owned(), Json::String(value.to_owned()))),
        }
    }
    members.sort_unstable_by(|a, b| json::key_order(&a.0, &b.0));
    let mut others = String::new();
    Json::Object(members).write(&mut others);
    (metric.to_owned(), others)
}
