//! `ndb import` as a shell runs it: files that are bad in many ways, other forms, interruption.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;

use arrow::array::{
    ArrayRef, Float64Array, Int64Array, RecordBatch, TimestampNanosecondArray, UInt64Array,
};
use parquet::arrow::ArrowWriter;

use crate::http::request;
use crate::load::rows;
use crate::server::{Folder, Server, Start};

/// A command line of `ndb` against a server.
pub fn ndb(server: &Server, folder: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
    command
        .args(arguments)
        .arg("--url")
        .arg(format!("ndb://{}", server.native))
        .current_dir(folder)
        .env("HOME", folder)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

/// Runs a command with this standard input to its end.
pub fn fed(mut command: Command, input: &[u8]) -> Output {
    let mut child = command.stdin(Stdio::piped()).spawn().expect("it starts");
    let mut stdin = child.stdin.take().expect("its input is a pipe");
    // It may end without reading all.
    let _ = stdin.write_all(input);
    drop(stdin);
    child.wait_with_output().expect("it ends")
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// A server over `folder/data` and a table.
async fn start(folder: &Folder, table: &str) -> Server {
    let start = Start {
        cores: 2,
        io: "auto",
    };
    let server = Server::start(&folder.path().join("data"), start);
    let client = server.connect().await;
    client.simple_query(table).await.expect(table);
    server
}

#[tokio::test]
async fn errors_name_the_row_and_what_was_committed() {
    let folder = Folder::new("import");
    let server = start(
        &folder,
        "CREATE TABLE t (id BIGINT PRIMARY KEY, name TEXT UNIQUE)",
    )
    .await;
    let client = server.connect().await;
    let big = format!("id,name\n1,a\n2,b\n3,{}\n4,d\n", "x".repeat(600_000));
    let cases: [(&str, &[u8], &str, usize); 8] = [
        ("big.csv", big.as_bytes(), "row 3: a value of 600000", 2),
        (
            "latin.csv",
            b"id,name\n1,a\n2,caf\xe9\n",
            "row 2: invalid UTF-8",
            1,
        ),
        (
            "latin.ndjson",
            b"{\"id\": 1}\n{\"name\": \"\xe9\"}\n",
            "row 2: invalid UTF-8",
            1,
        ),
        (
            "quote.csv",
            b"id,name\n1,a\n2,\"b\n3,c\n",
            "row 2: unterminated CSV quoted field; the row begins on line 3",
            1,
        ),
        (
            "fields.tsv",
            b"id\tname\n1\ta\n2\n",
            "row 2: 1 fields where the header has 2",
            1,
        ),
        ("wide.csv", b"\xff\xfei\0d\0", "UTF-16", 0),
        ("some.csv.gz", b"\x1f\x8b", "cannot read some.csv.gz", 0),
        (
            "cut.csv.zst",
            b"\x28\xb5\x2f\xfd",
            "cannot read cut.csv.zst",
            0,
        ),
    ];
    for (name, bytes, message, committed) in cases {
        std::fs::write(folder.path().join(name), bytes).expect("a file");
        let done = ndb(&server, folder.path(), &["import", name, "--into", "t"]).output();
        let done = done.expect("it runs");
        let said = text(&done.stderr);
        assert!(said.contains(message), "{name}: {said}");
        assert_eq!(done.status.code(), Some(1), "{name}: {said}");
        let count = rows(&client, "SELECT id FROM t").await.len();
        assert_eq!(count, committed, "{name}: {said}");
        assert!(count == 0 || said.contains("committed before it"), "{said}");
        client.simple_query("DELETE FROM t").await.expect("empty");
    }
}

#[tokio::test]
async fn other_forms_of_text_are_read() {
    let folder = Folder::new("import-forms");
    let server = start(&folder, "CREATE TABLE t (id BIGINT PRIMARY KEY, name TEXT)").await;
    let client = server.connect().await;
    let write =
        |name: &str, bytes: &[u8]| std::fs::write(folder.path().join(name), bytes).expect("a file");
    write("marked.csv", b"\xef\xbb\xbfid,name\r\n1,\"a\nb\"\r\n");
    write("tabs.tsv", b"id\tname\n2\ta,b\n");
    let packed = zstd::encode_all(&b"{\"id\": 3, \"name\": \"c\"}\n"[..], 1).expect("packs");
    write("lines.ndjson.zst", &packed);
    write("plain.txt", b"id,name\n4,d\n");
    for arguments in [
        &["import", "marked.csv", "--into", "t"][..],
        &["import", "tabs.tsv", "--into", "t"],
        &["import", "lines.ndjson.zst", "--into", "t"],
        &["import", "plain.txt", "--format", "csv", "--into", "t"],
    ] {
        let done = ndb(&server, folder.path(), arguments)
            .output()
            .expect("it runs");
        assert_eq!(text(&done.stdout), "1 row was committed to t\n", "{done:?}");
    }
    let stdin = ["import", "-", "--format", "csv", "--into", "t"];
    let done = fed(ndb(&server, folder.path(), &stdin), b"id,name\n5,e\n6,f\n");
    assert_eq!(
        text(&done.stdout),
        "2 rows were committed to t\n",
        "{done:?}"
    );
    let done = fed(
        ndb(&server, folder.path(), &["import", "-", "--into", "t"]),
        b"",
    );
    assert_eq!(done.status.code(), Some(1));
    assert!(text(&done.stderr).contains("--format"), "{done:?}");
    let names = rows(&client, "SELECT name FROM t ORDER BY id").await;
    let names: Vec<_> = names.iter().filter_map(|row| row[0].as_deref()).collect();
    assert_eq!(names, ["a\nb", "a,b", "c", "d", "e", "f"]);
}

#[tokio::test]
async fn parquet_values_that_do_not_fit_are_errors() {
    let folder = Folder::new("import-parquet");
    let server = start(&folder, "CREATE TABLE t (n BIGINT, d DATE, at TIMESTAMP)").await;
    let client = server.connect().await;
    let whole: ArrayRef = Arc::new(Float64Array::from(vec![1.0, 2.0]));
    let cases: [(&str, ArrayRef, Option<&str>); 7] = [
        ("n", whole, None),
        (
            "n",
            Arc::new(Float64Array::from(vec![1.0, 5001.5])),
            Some("invalid input syntax for type bigint: \"5001.5\""),
        ),
        (
            "n",
            Arc::new(Float64Array::from(vec![1.0, f64::NAN])),
            Some("\"NaN\""),
        ),
        (
            "n",
            Arc::new(UInt64Array::from(vec![1, u64::MAX])),
            Some("out of range"),
        ),
        (
            "d",
            Arc::new(TimestampNanosecondArray::from(vec![0, 3_600_000_000_000])),
            Some("for type date"),
        ),
        (
            "at",
            Arc::new(TimestampNanosecondArray::from(vec![1_000, 1_001])),
            Some("nanoseconds"),
        ),
        (
            "at",
            Arc::new(Int64Array::from(vec![None, Some(1)])),
            Some("is of type bigint"),
        ),
    ];
    for (column, values, wrong) in cases {
        let batch = RecordBatch::try_from_iter([(column, values)]).expect("a batch");
        let file = std::fs::File::create(folder.path().join("f.parquet")).expect("a file");
        let mut writer = ArrowWriter::try_new(file, batch.schema(), None).expect("a writer");
        writer.write(&batch).expect("rows");
        writer.close().expect("a file");
        let arguments = ["import", "f.parquet", "--into", "t"];
        let done = ndb(&server, folder.path(), &arguments)
            .output()
            .expect("it runs");
        let (said, count) = (
            text(&done.stderr),
            rows(&client, "SELECT * FROM t").await.len(),
        );
        client.simple_query("DELETE FROM t").await.expect("empty");
        let Some(message) = wrong else {
            assert_eq!(count, 2, "{said}");
            continue;
        };
        let place = format!("row 2, column \"{column}\": ");
        assert!(said.contains(&place) && said.contains(message), "{said}");
        assert_eq!(count, 1, "{said}");
    }
}

/// Imports NDJSON into `t` with the tool or as an upload. Returns the error.
async fn import_objects(
    server: &Server,
    folder: &Folder,
    is_upload: bool,
    lines: &str,
) -> Option<String> {
    if !is_upload {
        let arguments = ["import", "-", "--format", "ndjson", "--into", "t"];
        let done = fed(ndb(server, folder.path(), &arguments), lines.as_bytes());
        return (!done.status.success()).then(|| text(&done.stderr));
    }
    let (file, json) = (
        "Content-Type: application/octet-stream\r\n",
        "Content-Type: application/json\r\n",
    );
    let mut reply = request(
        server,
        "POST /v1/uploads?format=ndjson",
        file,
        lines.as_bytes(),
    )
    .await
    .json();
    if let Some(id) = reply["id"].as_str() {
        let what = format!("POST /v1/uploads/{id}/import");
        reply = request(server, &what, json, br#"{"table": "t"}"#)
            .await
            .json();
    }
    reply["message"].as_str().map(str::to_owned)
}

#[tokio::test]
async fn omitted_fields_get_their_defaults() {
    let folder = Folder::new("import-defaults");
    let table = "CREATE DOMAIN amount AS int DEFAULT 7; CREATE TABLE t (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, \
        word text DEFAULT 'none', n amount, more int GENERATED ALWAYS AS (n + 1) STORED)";
    let server = start(&folder, table).await;
    let client = server.connect().await;
    let lines = "{\"word\": \"a\"}\n{\"word\": null, \"n\": 1}\n{}\n{\"n\": 2}\n";
    for is_upload in [false, true] {
        assert_eq!(
            import_objects(&server, &folder, is_upload, lines).await,
            None
        );
        let found = rows(&client, "SELECT (word, n, more)::text FROM t ORDER BY id").await;
        let found = Vec::from_iter(found.iter().filter_map(|row| row[0].as_deref()));
        assert_eq!(found, ["(a,7,8)", "(,1,2)", "(none,7,8)", "(none,2,3)"]);
        client.simple_query("DELETE FROM t").await.expect("empty");
    }
}

#[tokio::test]
async fn no_value_is_rounded_or_cut() {
    let folder = Folder::new("import-exact");
    let table = "CREATE TYPE part AS (s text, n numeric(5, 2), at timestamp(0)); CREATE TYPE outer_part AS (p part); \
        CREATE DOMAIN named_part AS part; \
        CREATE TABLE t (p part, ps outer_part[], dp named_part, nm name, ch \"char\", n numeric(5, 2), ns numeric(5, 2)[], f float8, d date, at timestamp, whole timestamptz(0), \
        clock time, v varchar(2), j jsonb, js jsonb[], r daterange)";
    let server = start(&folder, table).await;
    let fitting = r#"{"n": 1.500, "ns": [1.5], "f": 0.10000000000000001, "d": "2026-01-02T00:00:00Z", "whole": "2026-01-02 10:00+02",
        "at": "2026-01-02 10:00:00.123456000", "p": "(\"a,1.239\",1.5,)", "dp": "(a,1,)", "ps": ["(\"(a,1,)\")"], "nm": "n", "ch": "c",
        "clock": "10:00", "v": "a ", "j": {"a:": {"a": 1}}, "js": ["1"]}"#.replace('\n', "");
    for is_upload in [false, true] {
        assert_eq!(
            import_objects(&server, &folder, is_upload, &fitting).await,
            None
        );
        for (member, problem) in [
            (r#""n": 1.239"#, "all digits"),
            (r#""ns": [1, 1.239]"#, "all digits"),
            (r#""p": "(a,1.239,)""#, "all digits"),
            (r#""dp": "(a,,2026-01-02 10:00:00.5)""#, "all digits"),
            (r#""ps": ["(\"(a,1.239,)\")"]"#, "all digits"),
            (&format!(r#""nm": "{}""#, "é".repeat(32)), "all characters"),
            (r#""ch": "ab""#, "all characters"),
            (r#""f": 9007199254740993"#, "all digits"),
            (r#""d": "2026-01-02 10:00""#, "the time of day"),
            (r#""d": "today""#, "not supported"),
            (r#""at": "2026-01-02 10:00+02""#, "the time zone"),
            (r#""at": "2026-01-02 10:00:00.1234567""#, "the nanoseconds"),
            (r#""whole": "2026-01-02 10:00:00.5""#, "all digits"),
            (r#""clock": "2026-01-02 10:00""#, "the date"),
            (r#""r": "[2026-01-02 10:00,)""#, "the time of day"),
            (r#""v": "ab ""#, "all spaces"),
            (r#""j": {"a": 1, "a": 2}"#, "a repeated key"),
            (r#""n": 1, "n": 2"#, "twice"),
        ] {
            let said = import_objects(&server, &folder, is_upload, &format!("{{{member}}}")).await;
            assert!(
                said.as_ref().is_some_and(|said| said.contains(problem)),
                "{member}: {said:?}"
            );
        }
    }
    let kinds = rows(&server.connect().await, "SELECT jsonb_typeof(js[1]) FROM t").await;
    assert_eq!(kinds, vec![vec![Some("string".to_owned())]; 2]);
    let documents = "DROP TABLE t; CREATE TABLE t (n numeric(5, 2), p part, js json[]) WITH (engine = 'document')";
    server
        .connect()
        .await
        .batch_execute(documents)
        .await
        .expect(documents);
    for is_upload in [false, true] {
        for (object, problem) in [
            (r#"{"n": 1.239}"#, "all digits"),
            (r#"{"p": "(a,1.239,)"}"#, "all digits"),
            (r#"{"p": {"n": 1.239}}"#, "malformed record"),
        ] {
            let said = import_objects(&server, &folder, is_upload, object).await;
            assert!(
                said.as_ref().is_some_and(|said| said.contains(problem)),
                "{said:?}"
            );
        }
        import_objects(&server, &folder, is_upload, r#"{"js": ["1"]}"#).await;
    }
    let kinds = rows(&server.connect().await, "SELECT json_typeof(js[1]) FROM t").await;
    assert_eq!(kinds, vec![vec![Some("string".to_owned())]; 2]);
}

#[tokio::test]
async fn an_interruption_says_what_was_committed() {
    let folder = Folder::new("import-stopped");
    let server = start(&folder, "CREATE TABLE t (id BIGINT PRIMARY KEY)").await;
    let client = server.connect().await;
    let arguments = ["import", "-", "--format", "csv", "--into", "t"];
    let mut child = ndb(&server, folder.path(), &arguments)
        .stdin(Stdio::piped())
        .spawn()
        .expect("it starts");
    let mut stdin = child.stdin.take().expect("its input is a pipe");
    // Rows come until it reads no more.
    let feeding = std::thread::spawn(move || {
        let _ = stdin.write_all(b"id\n");
        let all_read = (0..).try_for_each(|id: u64| writeln!(stdin, "{id}"));
        all_read.expect_err("it goes away");
    });
    while rows(&client, "SELECT id FROM t LIMIT 1").await.is_empty() {
        tokio::task::yield_now().await;
    }
    let interrupted = Command::new("kill")
        .args(["-INT", &child.id().to_string()])
        .status()
        .expect("a signal");
    assert!(interrupted.success());
    let done = child.wait_with_output().expect("it ends");
    feeding.join().expect("it was fed");
    assert_eq!(done.status.code(), Some(130), "{done:?}");
    let count = rows(&client, "SELECT id FROM t").await.len();
    assert_eq!(
        text(&done.stderr),
        format!("ndb: interrupted; {count} rows were committed\n")
    );
}

#[tokio::test]
async fn values_of_a_npy_file_are_not_changed_silently() {
    let folder = Folder::new("npy");
    let array =
        "CREATE ARRAY a DIMS (x INT [0..3]) ATTRS (whole INT, wide FLOAT8) TILE_EXTENTS (2)";
    let server = start(&folder, array).await;
    let too_long = (1i64 << 53) + 1;
    for (attribute, descr, value, problem) in [
        ("whole", "<f8", 1.5f64.to_le_bytes(), "invalid input syntax"),
        ("wide", "<i8", too_long.to_le_bytes(), "all digits"),
    ] {
        let header = format!("{{'descr': '{descr}', 'fortran_order': False, 'shape': (1,)}}\n");
        let length = (header.len() as u16).to_le_bytes();
        let file = [
            &b"\x93NUMPY\x01\x00"[..],
            &length,
            header.as_bytes(),
            &value,
        ]
        .concat();
        std::fs::write(folder.path().join("a.npy"), file).expect("it is written");
        let arguments = ["import", "a.npy", "--into", "a", "--attribute", attribute];
        let done = fed(ndb(&server, folder.path(), &arguments), b"");
        assert!(!done.status.success(), "{done:?}");
        assert!(text(&done.stderr).contains(problem), "{done:?}");
    }
}

#[tokio::test]
async fn arrays_of_names_become_object_identifiers() {
    let folder = Folder::new("import");
    let server = start(&folder, "CREATE TABLE t (types regtype[])").await;
    let arguments = ["import", "-", "--format", "csv", "--into", "t"];
    let output = fed(ndb(&server, folder.path(), &arguments), b"types\n{int4}\n");
    assert!(output.status.success(), "{}", text(&output.stderr));
    let found = rows(&server.connect().await, "TABLE t").await;
    assert_eq!(found, [[Some("{integer}".to_owned())]]);
}

#[tokio::test]
async fn the_name_of_a_file_selects_only_a_new_table() {
    let folder = Folder::new("import");
    let server = start(&folder, "CREATE TABLE users (id INT)").await;
    let import = |file: &str| {
        std::fs::write(folder.path().join(file), "id\n1\n").expect("it is written");
        fed(ndb(&server, folder.path(), &["import", file]), b"")
    };
    let refused = import("users.old.csv");
    assert!(!refused.status.success(), "{refused:?}");
    assert!(text(&refused.stderr).contains("--into users"));
    assert!(import("Sales Q1.csv").status.success());
    let client = server.connect().await;
    assert!(rows(&client, "TABLE users").await.is_empty());
    assert_eq!(rows(&client, "TABLE sales_q1").await.len(), 1);
}
