//! The shell at its prompt, in a real terminal: completion, wide results, Ctrl-C, and a server that restarts.

mod ffi;
mod screen;

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use crate::import::ndb;
use crate::server::{Folder, Server};
use screen::{COLUMNS, Terminal};

const TABLES: &str = "CREATE TABLE people (id INT PRIMARY KEY, name TEXT, \"Born On\" DATE); \
    CREATE TABLE orders (id INT PRIMARY KEY, buyer INT REFERENCES people, amount INT)";

fn serve(folder: &Folder, port: u16) -> Server {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
    command.args([
        "serve",
        "--cores",
        "1",
        "--pg-port",
        "0",
        "--http-port",
        "0",
    ]);
    command.args(["--log-level", "error", "--native-port", &port.to_string()]);
    Server::launch(command.current_dir(folder.path())).expect("a server")
}

fn open(name: &str) -> (Terminal, Server, Folder) {
    let folder = Folder::new(name);
    let server = serve(&folder, 0);
    let made = ndb(&server, folder.path(), &["sql", "-c", TABLES]).output();
    assert!(made.expect("it runs").status.success());
    let mut command = ndb(&server, folder.path(), &["sql"]);
    command.env("TERM", "xterm").env_remove("NO_COLOR");
    command.env("PAGER", "cat >paged; echo the pager has run");
    command.env("VISUAL", "sed -i s/41/42/");
    (Terminal::start(command), server, folder)
}

#[track_caller]
fn assert_has(screen: &str, texts: &[&str]) {
    for text in texts {
        assert!(screen.contains(text), "no {text:?} in:\n{screen}");
    }
}

#[test]
fn tab_completes_by_context() {
    let (mut terminal, _server, _folder) = open("complete");
    for (keys, expected) in [
        ("sel\t", "=> select "),
        ("SELECT * FROM peo\t", "FROM people"),
        ("SELECT * FROM orders o WHERE o.am\t", "o.amount"),
        ("SELECT * FROM people WHERE bor\t", "WHERE \"Born On\""),
        (
            "SELECT * FROM people p JOIN orders o ON \t",
            "o.buyer = p.id",
        ),
        // The cursor is moved before FROM.
        (
            "SELECT  FROM orders\x01\x1b[C\x1b[C\x1b[C\x1b[C\x1b[C\x1b[C\x1b[Cbu\t",
            "SELECT buyer FROM",
        ),
        ("SELECT st_dwi\t", "st_dwithin("),
        ("SELECT 1::numran\t", "::numrange"),
        ("CREATE INDEX ON people USING full\t", "USING fulltext"),
        ("SET statement_t\t", "statement_timeout"),
        ("\\d ord\t", "\\d orders"),
        ("\\i ndb-d\t", "\\i ndb-data/"),
    ] {
        terminal.begin(keys);
        terminal.expect(expected);
        terminal.interrupt();
    }
    terminal.run("CREATE TABLE parcels (id INT);");
    // Completion leaves the transaction untouched, so its level can still be set.
    terminal.run("BEGIN;");
    terminal.begin("TABLE parc\t");
    terminal.expect("parcels");
    let style = |column: u16| terminal.screen().cell(0, column).map(|cell| cell.fgcolor());
    assert_ne!(
        style(10),
        style(16),
        "a keyword has another color than a name"
    );
    terminal.interrupt();
    let screen = terminal.run("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE;");
    assert_has(&screen, &["\nSET\n", "nodedb=*> "]);
    assert_has(&terminal.run("SELECT 1/0;"), &["nodedb=!> "]);
    assert!(terminal.quit().success());
}

#[test]
fn results_fit_the_terminal() {
    let (mut terminal, _server, folder) = open("wide");
    let table = |screen: &str| {
        let lines = screen
            .lines()
            .filter(|line| line.starts_with(['│', '┌', '╞', '└']));
        let widths = Vec::from_iter(lines.map(unicode_width::UnicodeWidthStr::width));
        assert!(widths.iter().all(|width| *width == widths[0]), "{screen}");
        assert!(widths[0] <= COLUMNS.into(), "{screen}");
    };
    let screen =
        terminal.run("SELECT 1234567890123456 AS n, repeat('語', 99) AS a, repeat('b', 200) AS b;");
    table(&screen);
    assert_has(&screen, &["1234567890123456", "語…", "bb…"]);
    let screen = terminal.run("SELECT * FROM pg_class WHERE relname = 'people';");
    table(&screen);
    assert_has(&screen, &["┆ … ┆", "columns, \\x shows all"]);
    let screen = terminal.run("SELECT chr(27) || '[2J' AS hostile;");
    assert_has(&screen, &["│ \\x1B[2J │"]);

    terminal.run("\\x auto");
    assert_has(&terminal.run("SELECT 1 AS narrow;"), &["│ narrow │"]);
    let screen = terminal.run("SELECT 1 AS id, repeat('z', 100) || '!' AS long;");
    assert_has(&screen, &["[ row 1 ]", "id   ┆ 1", "\n     ┆ zzz", "z!"]);

    let screen = terminal.run("SELECT * FROM generate_series(1, 5000) AS g (n);");
    assert_has(&screen, &["the pager has run"]);
    let paged = std::fs::read_to_string(folder.path().join("paged")).expect("its input");
    assert_has(
        &paged,
        &[
            "│  980 │\n│    … │\n│ 4981 │",
            "(5000 rows; the first 980 and the last 20",
        ],
    );
}

#[test]
fn ctrl_c_stops_the_statement_and_not_the_shell() {
    let (mut terminal, _server, _folder) = open("interrupt");
    terminal.begin("INSERT INTO people SELECT 1, pg_sleep(1000)::text;\r");
    terminal.expect("Ctrl-C cancels");
    let screen = terminal.interrupt();
    assert_has(&screen, &["canceling statement due to user request"]);
    assert!(!screen.contains("Ctrl-C cancels"), "{screen}");

    terminal.begin("SELECT * FROM generate_series(1, 10000000000);\r");
    terminal.expect(" rows");
    assert_has(&terminal.interrupt(), &["57014"]);

    terminal.begin("\\copy people (id) FROM PROGRAM 'seq 100; exec sleep 1000'\r");
    terminal.expect("292 B");
    terminal.interrupt();
    assert_has(&terminal.run("TABLE people;"), &["(0 rows)"]);

    terminal.begin("SELECT 6 * 7 \\watch 1000\r");
    terminal.expect("(1 row)");
    assert_has(&terminal.interrupt(), &["(every 1000 s)", "42 │"]);

    terminal.begin("SELECT 'unfinished\r");
    terminal.expect("-> ");
    terminal.interrupt();
    assert_has(&terminal.run("SELECT 2\r+ 3;"), &[" 5 │"]);
}

#[test]
fn the_shell_survives_a_restart_of_the_server() {
    let (mut terminal, server, folder) = open("restart");
    let port = server.native.port();
    terminal.run("INSERT INTO people VALUES (1, 'Ada');");
    assert!(server.terminate().success());
    terminal.begin("SELECT name FROM people;\r");
    terminal.expect("Connecting again");
    let server = serve(&folder, port);
    assert_has(&terminal.prompt(), &["in a new session", "was not run"]);
    assert_has(&terminal.run("\x1b[A"), &["│ Ada"]);

    // The rest of a transaction must not run by itself.
    terminal.run("BEGIN; INSERT INTO people VALUES (2, 'Grace');");
    server.kill();
    let server = serve(&folder, port);
    let screen = terminal.run("INSERT INTO people VALUES (3, 'Edsger');");
    assert_has(
        &screen,
        &["was rolled back", "Your input was not run", "\nnodedb=> "],
    );

    terminal.begin("SELECT pg_sleep(1000);\r");
    terminal.expect("Ctrl-C cancels");
    server.kill();
    terminal.expect("Connecting again");
    assert_has(
        &terminal.interrupt(),
        &["the connection failed", "nodedb!?> "],
    );
    let _server = serve(&folder, port);
    assert_has(&terminal.run("TABLE people;"), &["in a new session"]);
    assert_has(&terminal.run("TABLE people;"), &["(1 row)"]);
}

#[test]
fn statements_are_edited_and_remembered_without_secrets() {
    let (mut terminal, _server, folder) = open("edit");
    terminal.run("SELECT 41 + 100;");
    terminal.run("\\e");
    // The edited text is drawn after its prompt.
    terminal.expect("=> SELECT 42 + 100;");
    terminal.press("\r");
    terminal.expect("142 │");
    terminal.prompt();
    terminal.run("CREATE ROLE ada PASSWORD 'Lovelace';");
    terminal.run("BEGIN;");
    assert_has(&terminal.run("\\c nosuch"), &["3D000", "\nnodedb=*> "]);
    assert_has(&terminal.run("\\c postgres"), &["\npostgres=> "]);
    assert!(terminal.quit().success());
    let path = folder.path().join(".ndb_history");
    let history = std::fs::read_to_string(&path).expect("a history");
    assert!(
        history.contains("SELECT 41") && !history.contains("Lovelace"),
        "{history}"
    );
    let mode = path.metadata().expect("a file").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}
