//! `SELECT … FROM 'file'`: files of the server as tables.

mod buckets;
mod store;

use std::fs;
use std::sync::Arc;

use arrow::array::{
    ArrayRef, Float32Array, Int64Array, RecordBatch, StringArray, TimestampMillisecondArray,
};
use arrow::datatypes::Int32Type;
use nodedb_testing::by_level;
use parquet::arrow::ArrowWriter;

use crate::load::rows;
use crate::server::Folder;
use crate::users::{postgres, start};

fn write_parquet(path: &std::path::Path, batch: &RecordBatch) {
    let file = fs::File::create(path).expect("a file");
    let mut writer = ArrowWriter::try_new(file, batch.schema(), None).expect("a writer");
    writer.write(batch).expect("rows");
    writer.close().expect("a file");
}

fn cells(rows: &[Vec<Option<String>>]) -> String {
    let row = |row: &Vec<Option<String>>| {
        let cell = |cell: &Option<String>| cell.clone().unwrap_or_else(|| "NULL".to_owned());
        row.iter().map(cell).collect::<Vec<_>>().join("|")
    };
    rows.iter().map(row).collect::<Vec<_>>().join("\n")
}

#[tokio::test]
async fn queries_are_written_to_files() {
    let folder = Folder::new("written");
    let server = start(&folder);
    let client = server.connect().await;
    let path = folder.path().join("out.parquet").display().to_string();
    let query =
        "SELECT i AS id, 'row ' || i AS name, (i / 4.0)::numeric(12,2) AS part, i::numeric AS open,
                        timestamp '2026-01-01' + i * interval '1 hour' AS at, array[i, 2] AS list,
                        CASE WHEN i % 2 = 0 THEN i * 0.5::float8 END AS half
                 FROM generate_series(1, 10000) i";
    // Another user can guess the name of the unfinished file, and put a link there.
    let [victim, link] = ["victim", &format!(".out.parquet.{}-0", server.pid())]
        .map(|name| folder.path().join(name));
    std::os::unix::fs::symlink(&victim, link).expect("a link");
    let copied = client
        .execute(&format!("COPY ({query}) TO '{path}'"), &[])
        .await;
    assert_eq!(copied.expect("a file"), 10000);
    assert!(!victim.exists());
    let read = format!(
        "SELECT count(*), sum(id), max(name), sum(part), max(at), max(list), count(half), sum(half) FROM '{path}'"
    );
    assert_eq!(
        cells(&rows(&client, &read).await),
        "10000|50005000|row 9999|12501250.00|2027-02-21 16:00:00|{9999,2}|5000|12502500"
    );
    // Whatever fails leaves the file as it was.
    let fails = format!("COPY (SELECT 1 / (id - 9000) FROM '{path}') TO '{path}'");
    let failure = client
        .execute(&fails, &[])
        .await
        .expect_err("a division by zero");
    assert_eq!(failure.code().expect("a code").code(), "22012");
    let names = fs::read_dir(folder.path()).expect("a folder");
    let names = names.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    assert_eq!(names.filter(|name| name.contains("parquet")).count(), 1);
    assert!(cells(&rows(&client, &read).await).starts_with("10000|"));
    let elsewhere = client
        .execute("COPY (SELECT 1) TO '/nowhere/a.parquet'", &[])
        .await;
    assert_eq!(
        elsewhere
            .expect_err("no folder")
            .code()
            .expect("a code")
            .code(),
        "58P01"
    );
    let text = client
        .execute(&format!("COPY (SELECT 1) TO '{path}.csv'"), &[])
        .await;
    assert_eq!(
        text.expect_err("another format")
            .code()
            .expect("a code")
            .code(),
        "0A000"
    );
}

#[tokio::test]
async fn files_are_tables() {
    let folder = Folder::new("files");
    let server = start(&folder);
    let client = server.connect().await;
    let at = |name: &str| folder.path().join(name).display().to_string();
    fs::write(
        at("a-1.csv"),
        "id,name,born\n1,Ada,1815-12-10\n2,\"Hopper, Grace\",1906-12-09\n",
    )
    .expect("a file");
    fs::write(at("a-2.csv"), "id,name,born\n3,,1912-06-23\n").expect("a file");
    let objects = "{\"id\": 1, \"of\": {\"x\": [1]}}\n{\"id\": 2, \"score\": 0.5}\n";
    fs::write(at("b.ndjson"), objects).expect("a file");
    let mut vectors = arrow::array::ListBuilder::new(arrow::array::Float32Builder::new());
    let columns: [(&str, ArrayRef); 6] = [
        ("id", Arc::new(Int64Array::from(vec![1, 2, 3]))),
        ("kind", {
            let kinds = ["x", "y", "x"].into_iter();
            Arc::new(kinds.collect::<arrow::array::DictionaryArray<Int32Type>>())
        }),
        (
            "ratio",
            Arc::new(Float32Array::from(vec![Some(0.5), None, Some(2.0)])),
        ),
        (
            "at",
            Arc::new(TimestampMillisecondArray::from(vec![0, 1500, 86_400_000])),
        ),
        ("text", Arc::new(StringArray::from(vec!["a", "b", "c"]))),
        ("place", {
            for _ in 0..3 {
                vectors.values().append_slice(&[1.0, 2.0]);
                vectors.append(true);
            }
            Arc::new(vectors.finish())
        }),
    ];
    write_parquet(
        &folder.path().join("c.parquet"),
        &RecordBatch::try_from_iter(columns).expect("a batch"),
    );

    for (sql, expected) in [
        (
            "SELECT *, pg_typeof(born) FROM '{a-*.csv}' ORDER BY id",
            "1|Ada|1815-12-10|date\n2|Hopper, Grace|1906-12-09|date\n3|NULL|1912-06-23|date",
        ),
        ("SELECT count(*) FROM '{a-*.csv}'", "3"),
        // The name of the file is that of the relation.
        (
            "SELECT c.kind, sum(c.ratio), max(at) FROM '{c.parquet}' GROUP BY 1 ORDER BY 1",
            "x|2.5|1970-01-02 00:00:00\ny|NULL|1970-01-01 00:00:01.5",
        ),
        (
            "SELECT place FROM '{c.parquet}' AS p WHERE p.id = 2",
            "[1,2]",
        ),
        (
            "SELECT a.name, b.score, b.of FROM '{a-1.csv}' a JOIN '{b.ndjson}' b USING (id) ORDER BY id",
            "Ada|NULL|{\"x\": [1]}\nHopper, Grace|0.5|NULL",
        ),
    ] {
        let mut sql = sql.to_owned();
        while let Some((before, rest)) = sql.split_once('{') {
            let (name, after) = rest.split_once('}').expect("a name");
            sql = format!("{before}{}{after}", at(name));
        }
        assert_eq!(cells(&rows(&client, &sql).await), expected, "{sql}");
    }
    let make = format!("CREATE TABLE people AS SELECT * FROM '{}'", at("a-*.csv"));
    client.simple_query(&make).await.expect(&make);
    assert_eq!(
        rows(&client, "SELECT count(born) FROM people").await[0][0].as_deref(),
        Some("3")
    );

    fs::write(at("d.csv"), format!("n\n{}x\n", "1\n".repeat(20_000))).expect("a file");
    fs::write(at("e.csv"), "other\n1\n").expect("a file");
    for (file, code) in [
        ("none.csv", "58P01"),
        ("none-*.csv", "58P01"),
        ("x.docx", "0A000"),
        ("d.csv", "22P02"),
        ("[ae]*.csv", "58P01"),
        ("?*.csv", "42804"),
    ] {
        let sql = format!("SELECT * FROM '{}'", at(file));
        let failure = client.simple_query(&sql).await.expect_err(&sql);
        assert_eq!(
            failure.code().map(|code| code.code()),
            Some(code),
            "{sql}: {failure:?}"
        );
    }

    // A role that may not read the server's files may query a view that does, if its owner may.
    for sql in [
        "CREATE ROLE ada LOGIN PASSWORD 'x'",
        &format!("CREATE VIEW seen AS SELECT name FROM '{}'", at("a-1.csv")),
        "GRANT SELECT ON seen TO ada",
        "ALTER ROLE nodedb PASSWORD 'y'",
    ] {
        client.simple_query(sql).await.expect(sql);
    }
    let ada = postgres(server.pg, "ada", "x").await.expect("a session");
    assert_eq!(
        rows(&ada, "SELECT count(*) FROM seen").await[0][0].as_deref(),
        Some("2")
    );
    let sql = format!("SELECT * FROM '{}'", at("a-1.csv"));
    let failure = ada
        .simple_query(&sql)
        .await
        .expect_err("files are the superuser's");
    assert_eq!(failure.code().map(|code| code.code()), Some("42501"));
    // The check of a function's body must not show a file's columns.
    let grant = "GRANT CREATE ON SCHEMA public TO ada";
    client.simple_query(grant).await.expect(grant);
    let query = format!("SELECT nam FROM '{}'", at("a-1.csv"));
    for body in [format!("AS $$ {query} $$"), format!("RETURN ({query})")] {
        let sql = format!("CREATE FUNCTION probe() RETURNS text LANGUAGE sql {body}");
        let failure = ada.simple_query(&sql).await.expect_err("a file");
        let code = failure.code().map(|code| code.code());
        assert!(matches!(code, Some("0A000" | "42501")), "{failure:?}");
    }
    // No role's policy reads a file.
    let sql = format!(
        "CREATE POLICY p ON own USING (id IN (SELECT id FROM '{}'))",
        at("a-1.csv")
    );
    for (author, code) in [(&ada, "42501"), (&client, "0A000")] {
        let make = "CREATE TEMP TABLE own (id INT)";
        author.simple_query(make).await.expect(make);
        assert_eq!(answer(author, &sql).await, code);
    }
}

/// The rows of a query, or its SQLSTATE.
async fn answer(client: &tokio_postgres::Client, sql: &str) -> String {
    match client.simple_query(sql).await {
        Ok(_) => cells(&rows(client, sql).await),
        Err(error) => error.code().expect("a code").code().to_owned(),
    }
}

#[tokio::test]
async fn values_of_text_files_are_not_changed() {
    let folder = Folder::new("exact-texts");
    let server = start(&folder);
    let client = server.connect().await;
    let late = format!("n,s\n{}007,x\n", "1,x\n".repeat(20_000));
    let cases: [(&str, &[&[u8]], &str, &str); 19] = [
        (
            "csv",
            &[b"zip,phone,card,n\n01067,+4930,89490200001234567891,1.50\n"],
            "*",
            "01067|+4930|89490200001234567891|1.5",
        ),
        ("csv", &[b"a;b\r\n5\" x;1,5\n"], "*", "5\" x|1,5"),
        ("csv", &[b"a,b\n1,2\n", b"b,a\n3,4.5\n"], "*", "1|2\n4.5|3"),
        ("csv", &[b"a,b\n1,caf\xe9\n", b"a\n2\n"], "a", "1\n2"),
        ("csv", &[late.as_bytes()], "sum(n)", "22P02"),
        ("csv", &[late.as_bytes()], "count(s)", "20001"),
        (
            "ndjson",
            &[br#"{"n": 89490200001234567891, "o": {"x": 0.12345678901234567890}}"#],
            "*",
            r#"89490200001234567891|{"x": 0.12345678901234567890}"#,
        ),
        ("ndjson", &[b"{\"v\": 1}\n{\"v\": \"1\"}"], "*", "1\n\"1\""),
        ("ndjson", &[br#"{"a": 1, "b": "\u0000"}"#], "a", "1"),
        // Texts that look like numbers, truths or days.
        (
            "csv",
            &[b"a,b,c,d\n12E3,F,today,Nan\n5,F,tomorrow,Infinity\nA1,F,now,Bob\n"],
            "*",
            "12E3|F|today|Nan\n5|F|tomorrow|Infinity\nA1|F|now|Bob",
        ),
        ("csv", &[b"country\nNO\nNO\n"], "*", "NO\nNO"),
        (
            "csv",
            &[b"at\n2024-01-02\n2024-01-02 03:04:05\n"],
            "*",
            "2024-01-02 00:00:00\n2024-01-02 03:04:05",
        ),
        (
            "ndjson",
            &[br#"{"zip": "01067", "ok": "true"}"#],
            "zip, ok",
            "01067|true",
        ),
        // Headers and empty lines as spreadsheets write them.
        ("csv", &[b"id,note,note\n1,a,b\n\n\n"], "*", "1|a|b"),
        ("csv", &[b",x\n0,a\n"], "*", "0|a"),
        ("csv", &[b"a,b,,\n1,2,,\n"], "*", "1|2|NULL|NULL"),
        (
            "csv",
            &[b"\xef\xbb\xbfOrder ID,Total\r\n1,2.5\r\n"],
            r#""Order ID", "Total""#,
            "1|2.5",
        ),
        ("csv", &[b"a,b\n"], "count(*)", "0"),
        (
            "ndjson",
            &[b"{\"id\": 1}\n\n{\"x\": \"007\", \"id\": 9007199254740993}\n"],
            "id, x",
            "1|NULL\n9007199254740993|007",
        ),
    ];
    for (number, (ending, texts, select, expected)) in cases.into_iter().enumerate() {
        let path = |part: &str| folder.path().join(format!("{number}-{part}.{ending}"));
        for (part, text) in texts.iter().enumerate() {
            fs::write(path(&part.to_string()), text).expect("a file");
        }
        let sql = format!("SELECT {select} FROM '{}'", path("*").display());
        assert_eq!(answer(&client, &sql).await, expected, "case {number}");
    }
}

#[tokio::test]
async fn all_kinds_of_parquet_columns_are_read() {
    use arrow::array::{
        Int32Array, ListArray, StructArray, Time64NanosecondArray, TimestampNanosecondArray,
        UInt64Array,
    };
    use arrow::datatypes::{Float64Type, Int64Type};
    use parquet::basic::Compression;
    use parquet::file::properties::WriterProperties;

    let folder = Folder::new("exact-parquet");
    let server = start(&folder);
    let client = server.connect().await;
    let at: ArrayRef = Arc::new(TimestampNanosecondArray::from(vec![1_000_000_001]));
    let ids = ListArray::from_iter_primitive::<Int64Type, _, _>([Some([Some(i64::MAX), None])]);
    let ids: ArrayRef = Arc::new(ids);
    let fine = [Some([Some(0.123_456_789_012_3)])];
    let record = StructArray::try_from(vec![("ids", ids.clone()), ("at", at.clone())]);
    let columns: [(&str, ArrayRef); 8] = [
        ("n", Arc::new(Int32Array::from(vec![1]))),
        ("u", Arc::new(UInt64Array::from(vec![u64::MAX]))),
        ("at", at),
        (
            "t",
            Arc::new(Time64NanosecondArray::from(vec![61_000_000_005])),
        ),
        ("ids", ids),
        (
            "fine",
            Arc::new(ListArray::from_iter_primitive::<Float64Type, _, _>(fine)),
        ),
        ("r", Arc::new(record.expect("a record"))),
        ("zero", Arc::new(StringArray::from(vec!["a\0b"]))),
    ];
    let batch = RecordBatch::try_from_iter(columns).expect("a batch");
    let path = folder.path().join("a.parquet");
    let from = |select: &str, name: &str| {
        format!(
            "SELECT {select} FROM '{}'",
            folder.path().join(name).display()
        )
    };
    let record = r#"{"at": "1970-01-01T00:00:01.000000001", "ids": [9223372036854775807, null]}"#;
    let expected = format!(
        "18446744073709551615|1970-01-01 00:00:01|00:01:01.000000005|{{9223372036854775807,NULL}}|\
         {{0.1234567890123}}|{record}"
    );
    for compression in [
        Compression::GZIP(Default::default()),
        Compression::LZ4_RAW,
        Compression::BROTLI(Default::default()),
    ] {
        let properties = WriterProperties::builder().set_compression(compression);
        let file = fs::File::create(&path).expect("a file");
        let writer = ArrowWriter::try_new(file, batch.schema(), Some(properties.build()));
        let mut writer = writer.expect("a writer");
        writer.write(&batch).expect("rows");
        writer.close().expect("a file");
        let sql = from("u, at, t, ids, fine, r", "a.parquet");
        assert_eq!(answer(&client, &sql).await, expected, "{compression}");
    }
    let vector = answer(&client, &from("fine::vector(1)", "a.parquet")).await;
    assert_eq!(vector, "[0.12345679]");
    assert_eq!(answer(&client, &from("zero", "a.parquet")).await, "22021");

    // Another order, a wider type, and a type that has nothing in common with the first file's.
    let other: [(&str, ArrayRef); 2] = [
        ("u", Arc::new(StringArray::from(vec!["x"]))),
        ("n", Arc::new(Int64Array::from(vec![1 << 40]))),
    ];
    let other = RecordBatch::try_from_iter(other).expect("a batch");
    write_parquet(&folder.path().join("b.parquet"), &other);
    let both = async |select| answer(&client, &from(select, "*.parquet")).await;
    assert_eq!(both("n").await, "1\n1099511627776");
    assert_eq!(both("u").await, "42804");

    // An import reads the same, and keeps nanoseconds in a text.
    let create = "CREATE TABLE t (u numeric, at text, ids jsonb, fine vector(1), r jsonb)";
    client.simple_query(create).await.expect(create);
    write_parquet(&path, &batch.project(&[1, 2, 4, 5, 6]).expect("columns"));
    let arguments = ["import", "a.parquet", "--into", "t"];
    let done = crate::import::ndb(&server, folder.path(), &arguments).output();
    let done = done.expect("it runs");
    assert!(done.status.success(), "{done:?}");
    assert_eq!(
        answer(&client, "SELECT u, at, ids, fine, r FROM t").await,
        format!(
            "18446744073709551615|1970-01-01 00:00:01.000000001|[9223372036854775807, null]|[0.12345679]|{record}"
        )
    );
}

#[tokio::test]
async fn a_parquet_dictionary_is_not_expanded_at_once() {
    use arrow::array::{DictionaryArray, Int32Array};

    let folder = Folder::new("parquet-dictionary");
    let server = start(&folder);
    let client = server.connect().await;
    let values = Arc::new(StringArray::from(vec!["x".repeat(400_000)]));
    let column = DictionaryArray::<Int32Type>::new(Int32Array::from(vec![0; 500]), values);
    let batch = RecordBatch::try_from_iter([("a", Arc::new(column) as ArrayRef)]);
    let path = folder.path().join("long.parquet");
    write_parquet(&path, &batch.expect("a batch"));
    let before = server.peak_bytes();
    let sql = format!("SELECT sum(octet_length(a)) FROM '{}'", path.display());
    assert_eq!(answer(&client, &sql).await, "200000000");
    assert!(server.peak_bytes() - before < 100 << 20);
}

#[tokio::test]
async fn a_damaged_parquet_file_is_no_internal_error() {
    use arrow::array::ListArray;

    let folder = Folder::new("parquet-damaged");
    let server = start(&folder);
    let client = server.connect().await;
    let words = StringArray::from_iter_values((0..50).map(|n| format!("abc{}", n % 4)));
    let lists = (0..50).map(|n| Some([Some(n), None]));
    let lists = ListArray::from_iter_primitive::<Int32Type, _, _>(lists);
    let columns: [(_, ArrayRef); 2] = [("s", Arc::new(words)), ("l", Arc::new(lists))];
    let path = folder.path().join("damaged.parquet");
    write_parquet(
        &path,
        &RecordBatch::try_from_iter(columns).expect("a batch"),
    );
    let whole = fs::read(&path).expect("the file");
    // The pages come first.
    for at in (4..400).step_by(by_level(7, 1)) {
        let mut damaged = whole.clone();
        damaged[at] ^= 0x7f;
        fs::write(&path, damaged).expect("the file");
        let sql = format!("SELECT * FROM '{}'", path.display());
        let failed = client.simple_query(&sql).await.err();
        let code = failed.map(|error| error.code().expect("a code").code().to_owned());
        assert_ne!(code.as_deref(), Some("XX000"), "byte {at}");
    }
}

#[tokio::test]
async fn a_function_keeps_its_name_while_a_caller_lacks_its_file() {
    let folder = Folder::new("caller");
    let server = start(&folder);
    let client = server.connect().await;
    let path = folder.path().join("a.csv").display().to_string();
    fs::write(&path, "n\n1\n").expect("a file");
    let make = format!(
        "CREATE FUNCTION f() RETURNS int RETURN 7; CREATE VIEW v AS SELECT f() FROM '{path}'"
    );
    client.batch_execute(&make).await.expect(&make);
    fs::remove_file(&path).expect("a file");
    let rename = "ALTER FUNCTION f RENAME TO g";
    let failure = client.batch_execute(rename).await.expect_err(rename);
    assert_eq!(failure.code().expect("a code").code(), "55000");
    fs::write(&path, "n\n1\n").expect("a file");
    client.batch_execute(rename).await.expect(rename);
    assert_eq!(cells(&rows(&client, "TABLE v").await), "7");
}
