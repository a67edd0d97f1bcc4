//! Imports that create their table or map its columns, and the options that `ndb sql` shares with psql.

use std::process::Command;

use crate::import::{fed, ndb, text};
use crate::server::{Folder, Server, Start};

fn start(folder: &Folder) -> Server {
    let start = Start {
        cores: 1,
        io: "auto",
    };
    Server::start(&folder.path().join("data"), start)
}

/// Runs each command with its input, and expects a part of its output or its errors.
fn check(server: &Server, folder: &Folder, cases: &[(&str, &str, &str)]) {
    for (line, input, expected) in cases {
        let command = ndb(server, folder.path(), &Vec::from_iter(line.split(' ')));
        let done = fed(command, input.as_bytes());
        let said = text(&done.stdout) + &text(&done.stderr);
        assert!(said.contains(expected), "{line}: {input}: {said}");
    }
}

#[test]
fn the_file_names_its_table() {
    let folder = Folder::new("import-name");
    std::fs::write(folder.path().join("Stocks-2026.csv"), "a\n1\n").expect("the file");
    let cases = [
        ("import ./Stocks-2026.csv", "", "committed to stocks_2026"),
        ("sql --format csv", "TABLE stocks_2026", "a\n1\n"),
        ("import - --format csv", "", "--into is required"),
    ];
    check(&start(&folder), &folder, &cases);
}

#[test]
fn no_row_is_committed_with_another_value() {
    let folder = Folder::new("import-values");
    // "a\n{}\n" in a stored block of gzip, with a wrong checksum.
    let damaged = b"\x1f\x8b\x08\0\0\0\0\0\0\xff\x01\x05\0\xfa\xffa\n{}\n\0\0\0\0\x05\0\0\0";
    std::fs::write(folder.path().join("a.csv.gz"), damaged).expect("the file");
    let composite = "import - --format tsv --into u --date-format DD/MM/YYYY";
    let cases = [
        ("sql", "CREATE TABLE t (a date[], r daterange)", "CREATE"),
        ("import a.csv.gz --into t", "", "cannot read a.csv.gz"),
        (
            "import - --format tsv --into t --date-format DD/MM/YYYY",
            "a\tr\n{NULL,1/2/2026}\t[03/04/2026,)\n",
            "1 row",
        ),
        (
            "sql --format csv",
            "SELECT count(*), min(a[2]), min(lower(r)) FROM t",
            "1,2026-02-01,2026-04-03",
        ),
        (
            "sql",
            "CREATE TYPE p AS (a date, b date); CREATE TABLE u (p p)",
            "CREATE TABLE",
        ),
        (composite, "p\n(1/2/2026,)\n", "inside a composite value"),
        (composite, "p\n(2026-02-01,)\n", "1 row"),
    ];
    let server = start(&folder);
    check(&server, &folder, &cases);
    let piped = ["import", "-", "--format", "csv", "--into", "t"];
    let done = fed(ndb(&server, folder.path(), &piped), damaged);
    assert!(!done.status.success());
    let count = ("sql --format csv", "SELECT count(*) FROM t", "\n1\n");
    check(&server, &folder, &[count]);
}

#[test]
fn dates_need_a_format_unless_they_begin_with_the_year() {
    let folder = Folder::new("import-dates");
    let (csv, asked) = ("import - --format tsv --into t", "--date-format");
    let cases = [
        (
            "sql",
            "CREATE TYPE p AS (d date); CREATE TABLE t (d date, at timestamptz(0), a date[], r daterange, p p)",
            "CREATE TABLE",
        ),
        (csv, "d\n04.05.1990\n", asked),
        (csv, "d\n12/31/1990\n", asked),
        (csv, "at\n4-5-90 10:00\n", asked),
        (csv, "a\n{1990-01-01,04/05/1990}\n", asked),
        (csv, "r\n[04/05/1990,)\n", asked),
        (csv, "p\n(04/05/1990)\n", asked),
        (
            "import - --format ndjson --into t",
            "{\"d\": \"04/05/1990\"}",
            asked,
        ),
        ("sql --format csv", "SELECT count(*) FROM t", "\n0\n"),
        (
            csv,
            "d\tat\n4 May 1990\tMay 4 1990 10:00 -0500\n1990/05/04\t1990-05-04T10:00:00Z\n",
            "2 rows",
        ),
        (
            "sql --format csv",
            "SELECT DISTINCT d FROM t",
            "d\n1990-05-04\n",
        ),
        // Without the quotes, `COPY` would end at this row.
        ("sql --format csv", "SELECT '\\.' AS s", "s\n\"\\.\"\n"),
    ];
    check(&start(&folder), &folder, &cases);
}

#[test]
fn files_create_tables_and_find_their_columns() {
    let folder = Folder::new("import-new");
    let (csv, json) = (
        "import - --format csv --into c --date-format DD/MM/YYYY --null N/A",
        "import - --format json --into j",
    );
    let cases = [
        (
            csv,
            "Day,day,,2nd\n1/2/2026,01/02/2026,0.1,N/A\nN/A,x,0.2,\"N/A\"\n",
            "(day date, day_2 text, column3 numeric, c_2nd text)",
        ),
        (
            "sql --format csv",
            "SELECT min(day), min(day_2), sum(column3), count(c_2nd) FROM c",
            "2026-02-01,01/02/2026,0.3,1",
        ),
        (csv, "DAY\n01.02.2026\n", "does not have the date format"),
        (csv, "DAY\n02/13/2026\n", "out of range"),
        (csv, "day,DAY\n,\n", "twice"),
        (
            json,
            " [ {\"userId\": 1,\n\"s\": \"],\\\"\\\\\"} , {\"userId\": 2} ]\n",
            "(user_id bigint, s text)\n2 rows",
        ),
        (json, "[]", "0 rows"),
        (
            "import - --format csv --into j --column user_id=s",
            "User ID\n5\n",
            "the file has no column",
        ),
        (
            "import - --format csv --into k --column b=c",
            "a\n5\n",
            "the file has no column",
        ),
        (
            "import - --format json --into j --column user_id=s",
            "{\"userId\": 5}",
            "correct the option",
        ),
        (
            json,
            "[{\"User ID\": 3}, {",
            "row 2: the JSON array is not closed",
        ),
        (json, "[{}] {}", "text follows"),
        (json, "[{},]", "row 2: not a JSON object"),
        (
            "import - --format json --into j --column n=user_id",
            "{\"n\": 4}",
            "1 row",
        ),
        (
            "sql --format csv",
            "SELECT sum(user_id), max(length(s)) FROM j",
            "10,4",
        ),
    ];
    check(&start(&folder), &folder, &cases);
}

#[test]
fn the_shell_serves_the_habits_of_other_databases() {
    let folder = Folder::new("habits");
    let server = start(&folder);
    let table = "CREATE MODEL m WITH (url = 'https://example.com/', dimensions = 2); \
        CREATE TABLE t (id int PRIMARY KEY, a text, v vector(2) EMBED (a) USING m); \
        ALTER TABLE t ALTER a SET MASK (NULL); GRANT RESTRICTED ACCESS ON t; \
        CREATE POLICY p ON t AS RESTRICTIVE FOR SELECT TO nodedb USING (true)";
    let cases = [
        (
            "sql -1",
            "CREATE TABLE t (); SELECT 1 / 0",
            "division by zero",
        ),
        (
            "sql -1",
            "\\c nodedb\nCREATE TABLE t ()",
            "cannot be used with -1",
        ),
        ("sql -1", table, "CREATE POLICY"),
        ("sql --format csv", "SHOW TABLES", "t,document_strict"),
        ("sql", "\\d t", "v EMBED (a) USING m"),
        ("sql", "\\d t", "v MASK (NULL)\nRestricted access:"),
        (
            "sql",
            "\\d t",
            "p AS RESTRICTIVE FOR SELECT TO nodedb USING",
        ),
        (
            "sql",
            "SELECT 'POINT(1 2)'::geography",
            "SRID=4326;POINT(1 2)",
        ),
        ("sql", "\\set a 1", "has no variables"),
        ("sql -h", "", "Usage:"),
    ];
    check(&server, &folder, &cases);
    let address = server.native.to_string();
    let (host, port) = address.split_once(':').expect("an address");
    let mut shell = Command::new(env!("CARGO_BIN_EXE_ndb"));
    shell.args([
        "sql",
        "-h",
        host,
        "-p",
        port,
        "-U",
        "nodedb",
        "-d",
        "postgres",
        "-c",
        "SELECT current_database()",
    ]);
    let done = shell.output().expect("it runs");
    assert!(text(&done.stdout).contains("postgres"), "{done:?}");
}
