//! Tests of file sets in a folder. `oracles/lake/` has those with buckets, users' types and other engines.

use std::cmp::Ordering;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use arrow::array::RecordBatch;
use nodedb_expr::catalog::file_sets::FileSetWriter;
use nodedb_expr::catalog::pruning::{Bounds, Pruning};
use nodedb_types::arrow_map::{BatchBuilder, value_at};
use nodedb_types::file_set::{Field, FileSet};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, text};

use super::check::check;
use super::folder::{Folder, Stores, checksum};
use super::read::Scan;
use super::write::{Sizes, Writer};

type Rows = Vec<Vec<Value>>;

/// A temporary folder for one set.
struct Place(PathBuf, Folder);

impl Drop for Place {
    fn drop(&mut self) {
        self.1.remove().unwrap();
    }
}

impl Place {
    fn new() -> Place {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let name = format!(
            "ndb-set-{}-{}",
            std::process::id(),
            NUMBER.fetch_add(1, Relaxed)
        );
        let path = std::env::temp_dir().join(name);
        let stores = Stores::new(|_, _| Err(Failure::unsupported("a bucket")));
        let folder = Folder::new(&stores, &format!("file://{}", path.display()));
        Place(path, folder.unwrap().uncached())
    }

    /// Writes row groups of four rows, and three of them to a file.
    fn write(&self, fields: &[Field], rows: &Rows) -> Result<FileSet> {
        let sizes = Sizes {
            group_rows: 4,
            file_chunks: 3 * fields.len(),
        };
        let mut writer = Box::new(Writer::new(self.1.clone(), fields.to_vec(), sizes));
        let columns = Vec::from_iter(fields.iter().map(|own| (&*own.name, own.data_type)));
        for rows in rows.chunks(7) {
            let mut batch = BatchBuilder::named(&columns);
            for row in rows {
                for (at, value) in row.iter().enumerate() {
                    batch.push_value(at, value)?;
                }
                batch.end_row();
            }
            writer.write(&batch.finish()?)?;
        }
        writer.finish()
    }

    /// Returns the rows, and the bytes that were fetched.
    fn read(&self, set: &FileSet, fields: &[Field], pruning: Pruning) -> Result<(Rows, u64)> {
        let fetched = Arc::new(AtomicU64::new(0));
        let counter = fetched.clone();
        let count = Arc::new(move |bytes| {
            counter.fetch_add(bytes, Relaxed);
            Ok(())
        });
        let mut rows = Rows::new();
        for batch in Scan::new(self.1.clone(), set, fields.to_vec(), pruning, count) {
            let batch: RecordBatch = batch?;
            for row in 0..batch.num_rows() {
                let cells = batch.columns().iter().zip(fields);
                let cells = cells.map(|(array, own)| value_at(array, row, &own.data_type));
                rows.push(cells.collect::<Result<_>>()?);
            }
        }
        Ok((rows, fetched.load(Relaxed)))
    }
}

fn field(id: u32, spelling: &str) -> Field {
    let data_type = DataType::from_spelling(spelling).expect(spelling);
    Field {
        id,
        name: format!("c{id}"),
        data_type,
    }
}

/// Parses values that are separated by `|`, and adds a NULL.
fn values(field: &Field, texts: &str) -> Vec<Value> {
    let parsed = texts
        .split('|')
        .map(|own| text::parse(own, &field.data_type).expect(own));
    parsed.chain([Value::Null]).collect()
}

/// A number that depends only on the arguments.
fn random(seed: usize, step: usize, below: usize) -> usize {
    checksum(format!("{seed} {step}").as_bytes()) as usize % below
}

#[rustfmt::skip]
const ORDERED: [(&str, &str); 14] = [
    ("bool", "f|t"),
    ("int2", "-32768|-1|0|32767"),
    ("int4", "-2147483648|-1|0|256|2147483647"),
    ("int8", "-9223372036854775808|-1|0|256|9223372036854775807"),
    ("float4", "-Infinity|-2|-1|-0|0|1e-45|3.4e38|Infinity|NaN"),
    ("float8", "-Infinity|-2|-1|-0|0|5e-324|0.1|Infinity|NaN"),
    ("numeric(1,0)", "-9|0|9"),
    ("numeric(18,2)", "-9999999999999999.99|-1.29|-1.28|0|1.27|1.28|9999999999999999.99"),
    ("numeric(38,1)", "-9999999999999999999999999999999999999.9|-0.1|0|12.8|9999999999999999999999999999999999999.9"),
    ("text", "| |a|aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaéx|aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaéz|b|é|😀😀😀😀😀😀😀😀😀😀😀😀😀😀😀😀😀"),
    ("uuid", "00000000-0000-0000-0000-000000000001|7fffffff-0000-0000-0000-000000000000|ffffffff-ffff-ffff-ffff-ffffffffffff"),
    ("date", "4714-11-24 BC|1969-12-31|1970-01-01|5874897-12-31"),
    ("timestamp(3)", "4714-11-24 00:00 BC|1969-12-31 23:59:59.999|294000-01-01"),
    ("timestamptz", "0001-01-01 00:00+00|2025-03-30 01:00:00.000001+00"),
];

#[rustfmt::skip]
const OTHERS: [(&str, &str); 24] = [
    ("numeric", "1.50|1.5|0.000|NaN|Infinity|-Infinity|1e100|-1e-100"),
    ("numeric(50,10)", "1.5|NaN"),
    ("numeric(19,0)", "-9999999999999999999|9999999999999999999"),
    ("char(3)", "|a|abc"),
    ("bytea", "|\\x00ff"),
    ("interval", "1 day|24:00:00|-1 year 1 day -00:00:00.000001"),
    ("time", "00:00|24:00|12:00:00.000001"),
    ("timetz", "12:00+15:59|00:00-01"),
    ("jsonb", "null|{\"a\": [1.50, \"é\"]}"),
    ("json", " {\"a\":1, \"a\":2} "),
    ("citext", "Ab|aB"),
    ("vector(2)", "[1,2]|[-0,1e-45]"),
    ("vector", "[1]|[1,2,3]"),
    ("geometry", "POINT EMPTY|SRID=4326;POINT(1 2)|LINESTRING(0 0,1 1)"),
    ("bit(3)", "101"),
    ("int4range", "empty|[1,5)|(,)"),
    ("tsvector", "|a:1A 'b c':2"),
    ("int2[]", "{}|{NULL}|{1,NULL,-32768}"),
    ("text[]", "{\"\",NULL,\"NULL\"}|{}"),
    ("float8[]", "{NaN,-0,Infinity}"),
    ("numeric(5,2)[]", "{1.5,NULL}"),
    ("uuid[]", "{ffffffff-ffff-ffff-ffff-ffffffffffff,NULL}"),
    ("numeric[]", "{{1.50,NULL},{NaN,2}}|[0:0]={1}"),
    ("interval[]", "{\"1 day\",NULL}"),
];

#[test]
fn every_value_comes_back_exactly() {
    for (spelling, texts) in ORDERED.into_iter().chain(OTHERS) {
        let (place, fields) = (Place::new(), [field(3, spelling)]);
        let all = values(&fields[0], texts);
        let rows = Rows::from_iter(all.iter().cycle().take(30).map(|own| vec![own.clone()]));
        let set = place.write(&fields, &rows).expect(spelling);
        let (found, _) = place.read(&set, &fields, Pruning::NONE).expect(spelling);
        assert_eq!(format!("{found:?}"), format!("{rows:?}"), "{spelling}");
        assert_eq!((set.rows, set.files), (30, 3));
    }
}

#[test]
fn a_value_that_iceberg_lacks_is_named() {
    for (spelling, shown) in [
        ("date", "infinity"),
        ("timestamp", "-infinity"),
        ("timestamptz[]", "{NULL,infinity}"),
        ("numeric(5,2)", "NaN"),
        ("numeric(5,2)[]", "{NaN}"),
        ("int4[]", "{{1},{2}}"),
        ("text[]", "[0:0]={a}"),
    ] {
        let fields = [field(1, spelling)];
        let rows = values(&fields[0], shown)
            .into_iter()
            .rev()
            .map(|own| vec![own]);
        let failure = Place::new().write(&fields, &rows.collect()).unwrap_err();
        assert_eq!(failure.code(), SqlState::NumericOutOfRange, "{spelling}");
        assert!(
            failure
                .message()
                .contains(&format!("\"{shown}\" of column \"c1\""))
        );
    }
}

#[test]
fn a_value_may_be_larger_than_a_request() {
    let (place, fields) = (Place::new(), [field(1, "bytea")]);
    let noise = (0..1_u64 << 20 | 99).flat_map(|n| checksum(&n.to_le_bytes()).to_le_bytes());
    let rows = vec![vec![Value::Bytea(noise.collect())], vec![Value::Null]];
    let set = place.write(&fields, &rows).unwrap();
    assert!(place.read(&set, &fields, Pruning::NONE).unwrap().0 == rows);
}

#[test]
fn columns_are_found_by_their_ids() {
    let place = Place::new();
    let fields = [field(2, "int4"), field(5, "numeric(5,2)")];
    let row = vec![Value::Int4(7), values(&fields[1], "1.5").remove(0)];
    let set = place.write(&fields, &vec![row.clone(); 20]).unwrap();
    let wanted = [
        field(5, "numeric(30,2)"),
        field(9, "vector(2)"),
        field(2, "int4"),
    ];
    let (found, _) = place.read(&set, &wanted, Pruning::NONE).unwrap();
    assert_eq!(
        found,
        vec![vec![row[1].clone(), Value::Null, row[0].clone()]; 20]
    );
    assert_eq!(
        place.read(&set, &[], Pruning::NONE).unwrap(),
        (vec![vec![]; 20], 0)
    );
    assert!(
        place
            .read(&set, &[field(2, "int8")], Pruning::NONE)
            .is_err()
    );

    let empty = Place::new();
    let set = empty.write(&fields, &Rows::new()).unwrap();
    assert_eq!((set.files, set.bytes), (0, 0));
    assert_eq!(
        empty.read(&set, &fields, Pruning::NONE).unwrap(),
        (vec![], 0)
    );
}

/// Whether a value satisfies a condition. It uses the bounds of that value alone, which are exact.
fn holds(pruning: &Pruning, value: &Value) -> bool {
    pruning.may_match(&[Bounds {
        range: Some((value.clone(), value.clone())),
        has_no_nulls: !value.is_null(),
        has_only_nulls: value.is_null(),
    }])
}

#[test]
fn pruning_leaves_out_only_rows_that_do_not_match() {
    for (spelling, texts) in ORDERED {
        let fields = [field(1, spelling), field(2, "int4")];
        let (all, mut skipped) = (values(&fields[0], texts), 0);
        for seed in 0..6 {
            // Neighbouring rows have similar values, so that row groups and files differ.
            let value =
                |row| random(seed, row / 12 + 99, all.len()) + random(seed, row, 1 + seed / 2);
            let row = |row| vec![all[value(row) % all.len()].clone(), Value::Int4(row as i32)];
            let (place, rows) = (Place::new(), Rows::from_iter((0..40).map(row)));
            let set = place.write(&fields, &rows).unwrap();
            let orders = [Ordering::Less, Ordering::Equal, Ordering::Greater];
            let constants = all.iter().filter(|own| !own.is_null());
            let tests =
                constants.flat_map(|own| orders.map(|o| Pruning::Compare(0, o, own.clone())));
            for test in tests.chain([Pruning::IsNull(0), Pruning::IsNotNull(0)]) {
                let (found, _) = place.read(&set, &fields, test.clone()).unwrap();
                for row in rows.iter().filter(|row| holds(&test, &row[0])) {
                    assert!(found.iter().any(|own| own[1] == row[1]), "{test:?} {row:?}");
                }
                skipped +=
                    usize::from(matches!(test, Pruning::Compare(..))) * (rows.len() - found.len());
            }
        }
        assert!(skipped > 0, "{spelling}");
    }
}

#[test]
fn every_flipped_bit_is_detected() {
    let (place, fields) = (Place::new(), [field(1, "int4")]);
    let rows = Rows::from_iter((0..13).map(|n| vec![Value::Int4(n)]));
    let set = place.write(&fields, &rows).unwrap();
    let is_read_right = || match place.read(&set, &fields, Pruning::NONE) {
        Ok((found, _)) => found == rows,
        Err(failure) => failure.code() == SqlState::DataCorrupted,
    };
    let is_detected = |reads_all| {
        check(place.1.clone(), &set, reads_all).is_err_and(|e| e.code() == SqlState::DataCorrupted)
    };
    let names = place.1.sizes().unwrap();
    assert_eq!(names.len(), 4);
    for path in names.keys().map(|name| place.0.join(name)) {
        let whole = std::fs::read(&path).unwrap();
        for bit in 0..8 * whole.len() {
            let mut damaged = whole.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(&path, damaged).unwrap();
            assert!(is_detected(true), "{path:?} {bit}");
            assert!(bit % 9 > 0 || is_read_right(), "{path:?} {bit}");
        }
        std::fs::write(&path, &whole[..10]).unwrap();
        assert!(is_detected(true) && is_read_right(), "{path:?}");
        std::fs::remove_file(&path).unwrap();
        assert!(is_detected(false) && is_read_right(), "{path:?}");
        std::fs::write(&path, whole).unwrap();
    }
    assert!(!is_detected(true));
}
