//! `ndb` and `ndb sql` as scripts run them: exit codes, complete output, mistyped commands.

use std::io::Read;
use std::process::{Command, Output, Stdio};

use crate::import::{fed, ndb, text};
use crate::server::{Folder, Server, Start};

fn start(folder: &Folder) -> Server {
    let start = Start {
        cores: 1,
        io: "auto",
    };
    Server::start(&folder.path().join("data"), start)
}

#[test]
fn a_word_that_is_no_command_makes_no_folder() {
    let folder = Folder::new("words");
    let run = |arguments: &[&str]| -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
        command.args(arguments).current_dir(folder.path());
        command
            .env("HOME", folder.path())
            .output()
            .expect("it runs")
    };
    for (arguments, hint) in [
        (
            &["selct"][..],
            "commands are serve, sql, import, migrate, schema, fork, backup, backups, restore, check, dump, salvage, accept-loss, load, generate, passwd, key, cluster, demo",
        ),
        (
            &["improt", "f.csv", "--into", "t"],
            "did you mean \"import\"?",
        ),
        (&["--format", "csv", "newdata"], "write it as ./newdata"),
        (&["SELECT 1"], "ndb -c"),
    ] {
        let done = run(arguments);
        let said = text(&done.stderr);
        assert_eq!(done.status.code(), Some(2), "{arguments:?}: {said}");
        assert!(said.contains(hint), "{arguments:?}: {said}");
    }
    let left = std::fs::read_dir(folder.path())
        .expect("the folder")
        .count();
    assert_eq!(left, 0, "nothing was made");
    for arguments in [
        &["--help"][..],
        &["sql", "--help"],
        &["help", "import"],
        &["--version"],
    ] {
        let done = run(arguments);
        assert!(
            done.status.success() && !done.stdout.is_empty(),
            "{arguments:?}: {done:?}"
        );
        assert!(done.stderr.is_empty(), "{arguments:?}: {done:?}");
    }
    let done = run(&["sql", "--frmat", "csv"]);
    assert_eq!(done.status.code(), Some(2));
    assert!(text(&done.stderr).contains("--format"), "{done:?}");
    let done = run(&["./new", "-c", "SELECT 1 AS one"]);
    assert!(text(&done.stdout).contains("one"), "{done:?}");
}

#[test]
fn a_model_that_cannot_be_downloaded_says_how_to_supply_a_folder() {
    let folder = Folder::new("hub");
    for (offline, why) in [("0", "could not connect"), ("1", "HF_HUB_OFFLINE")] {
        let mut ndb = Command::new(env!("CARGO_BIN_EXE_ndb"));
        ndb.env("HF_ENDPOINT", "http://127.0.0.1:1")
            .env("HF_HUB_OFFLINE", offline)
            .current_dir(folder.path());
        let sql = "CREATE MODEL m WITH (provider = 'local', model = 'a/b')";
        let done = ndb.args(["./data", "-c", sql]).output().expect("it runs");
        for part in [why, "hf download a/b modules.json", "absolute path"] {
            assert!(text(&done.stderr).contains(part), "{done:?}");
        }
    }
}

#[test]
fn the_demo_refuses_a_database_with_other_tables() {
    let folder = Folder::new("demo");
    let run = |arguments: &[&str]| {
        let mut ndb = Command::new(env!("CARGO_BIN_EXE_ndb"));
        let done = ndb.current_dir(folder.path()).args(arguments).output();
        done.expect("it runs")
    };
    run(&[
        "./mine",
        "-c",
        "CREATE TABLE details AS SELECT 'kept' AS note",
    ]);
    let done = run(&["demo", "--offline", "--data-dir", "./mine"]);
    assert!(!done.status.success(), "{done:?}");
    assert!(
        text(&done.stderr).contains("does not belong to the demo"),
        "{done:?}"
    );
    let done = run(&["./mine", "-c", "TABLE details"]);
    assert!(text(&done.stdout).contains("kept"), "{done:?}");
    run(&["./mine", "-c", "CREATE SCHEMA ndb_demo; CREATE ROLE eve"]);
    let done = run(&["demo", "--offline", "--data-dir", "./mine"]);
    assert!(text(&done.stderr).contains("the role \"eve\""), "{done:?}");
}

#[test]
fn piped_output_is_whole() {
    let folder = Folder::new("piped");
    let server = start(&folder);
    let run = |arguments: &[&str]| {
        ndb(&server, folder.path(), arguments)
            .output()
            .expect("it runs")
    };
    let done = run(&[
        "sql",
        "-c",
        "SELECT repeat('x', 1000) || '!' FROM generate_series(1, 600)",
    ]);
    let out = text(&done.stdout);
    assert_eq!(out.matches(&format!("{}!", "x".repeat(1000))).count(), 600);
    assert!(out.ends_with("(600 rows)\n"));
}

#[test]
fn rows_as_lines_come_as_they_are_made() {
    let folder = Folder::new("lines");
    let server = start(&folder);
    let count = "SELECT n, 'a,b' AS t FROM generate_series(1, 1000000000) AS g (n)";
    for (format, first) in [
        ("csv", "n,t\n1,\"a,b\"\n2,\"a,b\"\n"),
        (
            "ndjson",
            "{\"n\": 1, \"t\": \"a,b\"}\n{\"n\": 2, \"t\": \"a,b\"}\n",
        ),
    ] {
        let mut command = ndb(
            &server,
            folder.path(),
            &["sql", "--format", format, "-c", count],
        );
        let mut child = command.stdout(Stdio::piped()).spawn().expect("it runs");
        let mut begin = vec![0; first.len()];
        let mut out = child.stdout.take().expect("its output");
        out.read_exact(&mut begin).expect("rows");
        assert_eq!(text(&begin), first);
        // The reader has seen enough, as `head` has, which ends the statement.
        drop(out);
        let status = child.wait().expect("it ends");
        assert!(status.success(), "{status}");
    }
    // What came before a failure is there.
    let failing = "SELECT 1 / (90000 - n) AS q FROM generate_series(1, 100000) AS g (n)";
    let done = ndb(
        &server,
        folder.path(),
        &["sql", "--format", "csv", "-c", failing],
    )
    .output()
    .expect("it runs");
    assert_eq!(done.status.code(), Some(3), "{done:?}");
    assert!(text(&done.stdout).starts_with("q\n0\n0\n"), "{done:?}");
}

#[test]
fn a_closed_output_is_no_error_to_tell_of() {
    let folder = Folder::new("closed");
    drop(start(&folder));
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
    let command = command.arg("check").arg(folder.path().join("data"));
    let command = command.stdout(writer);
    let done = command.output().expect("it runs");
    assert_eq!(text(&done.stderr), "");
    assert_eq!(done.status.code(), Some(141));
}

#[test]
fn exit_codes_are_those_of_psql() {
    let folder = Folder::new("codes");
    let server = start(&folder);
    let run = |arguments: &[&str]| {
        ndb(&server, folder.path(), arguments)
            .output()
            .expect("it runs")
    };
    for (sql, code) in [
        ("SELECT 1; SELECT 2", 0),
        ("\\dt", 0),
        ("\\q", 0),
        ("\\foo", 1),
        ("\\d nosuch", 1),
        ("\\timing maybe", 1),
        ("SELECT 1/0", 3),
        ("SELEC 1", 3),
    ] {
        let done = run(&["sql", "-c", sql]);
        assert_eq!(done.status.code(), Some(code), "{sql}: {done:?}");
        assert_eq!(done.stderr.is_empty(), code == 0, "{sql}: {done:?}");
    }
    // Several texts, one after the other, up to the first that fails.
    let several = [
        "sql",
        "--format",
        "csv",
        "-c",
        "SELECT 1 AS a",
        "-c",
        "\\q",
        "-c",
        "SELECT 2 AS b",
    ];
    let done = run(&several);
    assert_eq!(done.status.code(), Some(0), "{done:?}");
    assert_eq!(text(&done.stdout), "a\n1\nb\n2\n", "{done:?}");
    for (failing, code) in [("SELECT 1/0", 3), ("\\foo", 1)] {
        let done = run(&[
            "sql",
            "--format",
            "csv",
            "-c",
            failing,
            "-c",
            "SELECT 2 AS b",
        ]);
        assert_eq!(done.status.code(), Some(code), "{done:?}");
        assert_eq!(text(&done.stdout), "", "{done:?}");
    }
    // A script stops where it fails; what was shown before stays.
    let script = b"SELECT 1 AS a;\n\\timing on\n\\nonsense\nSELECT 2 AS b;\n";
    std::fs::write(folder.path().join("f.sql"), script).expect("a file");
    let from_file = run(&["sql", "-f", "f.sql", "--format", "csv"]);
    let from_stdin = fed(
        ndb(&server, folder.path(), &["sql", "--format", "csv"]),
        script,
    );
    for done in [from_file, from_stdin] {
        assert_eq!(done.status.code(), Some(3), "{done:?}");
        assert_eq!(text(&done.stdout), "a\n1\nTiming is on.\n", "{done:?}");
        assert!(text(&done.stderr).contains("\\nonsense"), "{done:?}");
    }
    let done = run(&["sql", "-f", "nosuch.sql"]);
    assert_eq!(done.status.code(), Some(1), "{done:?}");
    let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
    let done = command
        .args(["sql", "--url", "ndb://127.0.0.1:1", "-c", "SELECT 1"])
        .output();
    assert_eq!(done.expect("it runs").status.code(), Some(2));
}

#[test]
fn copy_moves_all_rows_or_none() {
    let folder = Folder::new("copy");
    let server = start(&folder);
    let run = |script: &str| {
        let command = ndb(&server, folder.path(), &["sql", "--format", "csv"]);
        let done = fed(command, script.as_bytes());
        text(&done.stdout) + &text(&done.stderr)
    };
    let script = "CREATE TABLE t (id INT PRIMARY KEY, note TEXT);
        COPY t FROM stdin;\n1\tit's; \\\\x\n2\t\\N\n\\.
        INSERT INTO t SELECT i, repeat('x', 500) FROM generate_series(3, 3000) AS g (i);
        BEGIN; CREATE TEMP TABLE u (LIKE t);
        \\copy t TO 'a b.csv' WITH (FORMAT csv, HEADER)
        \\copy u FROM 'a b.csv' csv header
        \\copy t TO PROGRAM 'gzip >t.gz' (FORMAT binary)
        \\copy u FROM PROGRAM 'gunzip <t.gz' (FORMAT binary)
        SELECT count(*) FROM t JOIN u ON t.id = u.id AND t.note IS NOT DISTINCT FROM u.note;
        COMMIT; COPY (TABLE t ORDER BY id LIMIT 2) TO STDOUT;";
    assert_eq!(run(script), "count\n6000\n1\tit's; \\\\x\n2\t\\N\n");
    for (failing, said) in [
        // The server refuses the data while much is still to be sent.
        ("\\copy t (id) FROM PROGRAM 'echo 0; yes'", "22P02"),
        (
            "\\copy t (id) FROM PROGRAM 'echo 0; exit 7'",
            "exit status: 7",
        ),
        ("\\copy t TO PROGRAM 'true'", "Broken pipe"),
        ("\\copy t FROM nosuch.csv", "cannot read nosuch.csv"),
        ("\\copy t FROM .", "Is a directory"),
        ("\\copy nosuch FROM 'a b.csv'", "42P01"),
        ("\\copy nosuch TO 'a b.csv'", "42P01"),
    ] {
        let output = run(failing);
        assert!(output.contains(said), "{failing}: {output}");
    }
    assert_eq!(run("SELECT count(*) FROM t"), "count\n3000\n");
    let on_one_line =
        "BEGIN; COPY t (id) FROM stdin; COPY t (id) FROM stdin; COMMIT;\n-1\n\\.\n-2\n\\.\n";
    assert_eq!(run(on_one_line), "");
    assert_eq!(run("SELECT count(*) FROM t"), "count\n3002\n");
    let kept = folder.path().join("a b.csv").metadata().expect("the file");
    assert!(kept.len() > 0, "a refused COPY leaves the file");
}

#[test]
fn every_listing_runs_and_files_include_files() {
    let folder = Folder::new("listings");
    let server = start(&folder);
    let run = |script: &str| {
        let done = fed(ndb(&server, folder.path(), &["sql"]), script.as_bytes());
        (text(&done.stdout), text(&done.stderr))
    };
    let (help, _) = run("\\?");
    let listings = help.lines().filter(|line| line.contains("[PATTERN]"));
    let names = listings.filter_map(|line| line.split_whitespace().next());
    let script = String::from_iter(names.map(|name| format!("{name}+\n")));
    let (out, errors) = run(&format!("{script}\\dtS\n\\df abs"));
    assert_eq!(errors, "");
    assert!(
        out.contains("pg_class") && out.contains("smallint"),
        "{out}"
    );

    let write = |name, text| std::fs::write(folder.path().join(name), text).expect("a file");
    std::fs::create_dir(folder.path().join("sql")).expect("a folder");
    write("sql/a.sql", "\\ir b.sql\n\\echo is not reached");
    write("sql/b.sql", "\\echo in b\n\nSELECT 1/0;");
    write("loop.sql", "\\i loop.sql");
    let (out, errors) = run("\\i sql/a.sql");
    assert_eq!(out, "in b\n");
    assert_eq!(errors, "sql/b.sql:3: ERROR:  division by zero (22012)\n");
    assert!(run("\\i loop.sql").1.contains("nested more than 32 deep"));
}
