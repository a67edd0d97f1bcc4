//! The manifest of a snapshot, which lists its data files, and the manifest list, which names the manifest.

use nodedb_types::Result;
use nodedb_types::file_set::Field;
use serde_json::Value as Json;

use super::avro::{Encoder, array, by_field, container, optional, record, required};
use crate::file_set::list::{File, List, file_name};
use crate::file_set::statistics::Statistics;
use crate::file_set::types::Primitive;

/// The status of an entry whose file the snapshot adds.
const ADDED: u64 = 1;
/// The content of a data file and of its manifest, unlike that of deletes.
const DATA: u64 = 0;

/// The data files of one snapshot.
pub(super) struct Manifest {
    /// The snapshot's id and sequence number.
    number: u64,
    entries: Vec<Encoder>,
    pub rows: u64,
    pub bytes: u64,
}

/// A column of a data file.
struct Column<'a> {
    id: u32,
    primitive: Primitive,
    statistics: &'a Statistics,
    bytes: u64,
}

fn entry_schema() -> Json {
    let file = [
        required(134, "content", "int"),
        required(100, "file_path", "string"),
        required(101, "file_format", "string"),
        required(102, "partition", record("r102", &[])),
        required(103, "record_count", "long"),
        required(104, "file_size_in_bytes", "long"),
        optional(108, "column_sizes", by_field(117, "long")),
        optional(109, "value_counts", by_field(119, "long")),
        optional(110, "null_value_counts", by_field(121, "long")),
        optional(137, "nan_value_counts", by_field(138, "long")),
        optional(125, "lower_bounds", by_field(126, "bytes")),
        optional(128, "upper_bounds", by_field(129, "bytes")),
        optional(131, "key_metadata", "bytes"),
        optional(132, "split_offsets", array(133, "long")),
        optional(135, "equality_ids", array(136, "int")),
        optional(140, "sort_order_id", "int"),
    ];
    let entry = [
        required(0, "status", "int"),
        optional(1, "snapshot_id", "long"),
        optional(3, "sequence_number", "long"),
        optional(4, "file_sequence_number", "long"),
        required(2, "data_file", record("r2", &file)),
    ];
    record("manifest_entry", &entry)
}

fn list_schema() -> Json {
    let summary = [
        required(509, "contains_null", "boolean"),
        optional(518, "contains_nan", "boolean"),
        optional(510, "lower_bound", "bytes"),
        optional(511, "upper_bound", "bytes"),
    ];
    let manifest = [
        required(500, "manifest_path", "string"),
        required(501, "manifest_length", "long"),
        required(502, "partition_spec_id", "int"),
        required(517, "content", "int"),
        required(515, "sequence_number", "long"),
        required(516, "min_sequence_number", "long"),
        required(503, "added_snapshot_id", "long"),
        required(504, "added_files_count", "int"),
        required(505, "existing_files_count", "int"),
        required(506, "deleted_files_count", "int"),
        required(512, "added_rows_count", "long"),
        required(513, "existing_rows_count", "long"),
        required(514, "deleted_rows_count", "long"),
        optional(507, "partitions", array(508, record("r508", &summary))),
        optional(519, "key_metadata", "bytes"),
    ];
    record("manifest_file", &manifest)
}

impl Manifest {
    pub fn new(number: u64) -> Manifest {
        Manifest {
            number,
            entries: Vec::new(),
            rows: 0,
            bytes: 0,
        }
    }

    pub fn files(&self) -> u64 {
        self.entries.len() as u64
    }

    /// Adds the files of the set at `location`, with the statistics of those columns that the table still has.
    pub fn add(&mut self, location: &str, list: &List, fields: &[Field]) -> Result<()> {
        let mut places = Vec::new();
        for field in fields {
            places.extend(
                list.position(field)?
                    .filter(|at| !list.columns[*at].1.is_list),
            );
        }
        for (number, file) in list.files.iter().enumerate() {
            let columns = places.iter().map(|at| Column {
                id: list.columns[*at].0,
                primitive: list.columns[*at].1.primitive,
                statistics: &file.columns[*at].0,
                bytes: file.columns[*at].1,
            });
            let path = format!("{location}/{}", file_name(number));
            (self.entries).push(self.entry(&path, file, &Vec::from_iter(columns)));
            self.rows += file.rows;
            self.bytes += file.bytes;
        }
        Ok(())
    }

    fn entry(&self, path: &str, file: &File, columns: &[Column]) -> Encoder {
        let mut out = Encoder::default();
        out.number(ADDED);
        // The snapshot and the two sequence numbers.
        (0..3).for_each(|_| out.some().number(self.number));
        out.number(DATA);
        out.bytes(path);
        out.bytes("PARQUET");
        out.number(file.rows);
        out.number(file.bytes);
        let counts: [fn(&Column) -> Option<u64>; 4] = [
            |own| Some(own.bytes),
            |own| Some(own.statistics.values + own.statistics.nulls),
            |own| Some(own.statistics.nulls),
            |own| {
                let is_float = matches!(own.primitive, Primitive::Float | Primitive::Double);
                is_float.then_some(own.statistics.nans)
            },
        ];
        for count in counts {
            let pairs = columns.iter().filter_map(|own| Some((own.id, count(own)?)));
            out.some().items(pairs, |out, (id, count)| {
                out.number(id.into());
                out.number(count);
            });
        }
        for is_upper in [false, true] {
            // Iceberg's Java library compares uuids as signed numbers, so it would skip files that match.
            let ordered = columns
                .iter()
                .filter(|own| own.primitive != Primitive::Uuid);
            let pairs = ordered.filter_map(|own| Some((own.id, own.statistics.bounds.as_ref()?)));
            out.some().items(pairs, |out, (id, (lower, upper))| {
                out.number(id.into());
                out.bytes(if is_upper { upper } else { lower });
            });
        }
        // From `key_metadata` on.
        (0..4).for_each(|_| out.none());
        out
    }

    /// Returns the contents of the manifest, which will be at `url`, and of the manifest list.
    pub fn encode(self, url: &str, schema: &Json) -> (Vec<u8>, Vec<u8>) {
        let (number, files) = (self.number, self.files());
        let metadata = [
            ("schema", schema.to_string()),
            ("schema-id", schema["schema-id"].to_string()),
            ("partition-spec", "[]".into()),
            ("partition-spec-id", "0".into()),
            ("format-version", "2".into()),
            ("content", "data".into()),
        ];
        let manifest = container(&entry_schema(), &metadata, self.entries.into_iter());
        let mut out = Encoder::default();
        out.bytes(url);
        let length = manifest.len() as u64;
        let numbers = [
            length, 0, DATA, number, number, number, files, 0, 0, self.rows, 0, 0,
        ];
        numbers.into_iter().for_each(|own| out.number(own));
        // No partition fields, and no key.
        out.some().number(0);
        out.none();
        let metadata = [
            ("snapshot-id", number.to_string()),
            ("sequence-number", number.to_string()),
            ("format-version", "2".into()),
        ];
        let manifests = (files > 0).then_some(out).into_iter();
        (manifest, container(&list_schema(), &metadata, manifests))
    }
}
