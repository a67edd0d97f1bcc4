//! `ndb import` of whole databases. The source over PostgreSQL's protocol is a second server.

mod tls;

use std::process::Command;

use crate::import::text;
use crate::server::{Folder, Server, Start};
use crate::streams::texts;

const SQLITE: &str = r#"
PRAGMA foreign_keys = off;
CREATE TABLE [Author] (
    Id INTEGER PRIMARY KEY AUTOINCREMENT,
    "Name" VARCHAR(3) NOT NULL COLLATE NOCASE UNIQUE,
    born DATE,
    active BOOLEAN DEFAULT 1,
    seen DATETIME DEFAULT CURRENT_TIMESTAMP,
    photo BLOB
);
CREATE TABLE book (
    shelf INT,
    place INT,
    author INT REFERENCES author (id) ON DELETE CASCADE,
    price DECIMAL(6, 2) CHECK (price > 0),
    year INT,
    doubled REAL AS (price * 2),
    anything,
    PRIMARY KEY (shelf, place)
) WITHOUT ROWID;
CREATE UNIQUE INDEX book_year ON book (year COLLATE NOCASE DESC, shelf) WHERE price > 1;
CREATE VIEW named AS SELECT name, ifnull(price, 0) AS price FROM author a JOIN book ON book.author == a.id WHERE name LIKE 'a%';
INSERT INTO author VALUES (1, 'Ada	\Lovelace', '1815-12-10', 0, '2024-01-02T03:04:05', x'00ff'), (9, 'gone', NULL, 1, NULL, NULL);
DELETE FROM author WHERE id = 9;
INSERT INTO book VALUES (1, 1, 1, 9.5, 1843, 1), (1, 2, 1, 20, 'unknown', 2.5);
"#;

const POSTGRES: &[&str] = &[
    "CREATE SCHEMA shop",
    "CREATE TYPE shop.state AS ENUM ('new', 'it''s paid')",
    "CREATE DOMAIN price AS numeric(8, 2) CHECK (VALUE >= 0)",
    "CREATE FUNCTION twice(n int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT n * 2'",
    "CREATE TABLE \"Customer\" (id serial PRIMARY KEY, name text UNIQUE, tags text[] DEFAULT '{}')",
    "CREATE TABLE shop.orders (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, customer int NOT NULL \
     REFERENCES \"Customer\", state shop.state DEFAULT 'new', total price, n int CHECK (n > 0), \
     more int GENERATED ALWAYS AS (n + 1) STORED)",
    "CREATE INDEX open_orders ON shop.orders (customer DESC) WHERE n > 1",
    "CREATE VIEW totals AS SELECT customer, sum(total) AS total, twice(1) AS two FROM shop.orders GROUP BY 1",
    "COMMENT ON COLUMN shop.orders.n IS 'pieces'",
    "INSERT INTO \"Customer\" (name) VALUES (E'a\\tb'), (NULL)",
    "INSERT INTO shop.orders (customer, total, n) SELECT 1, 1.5, n FROM generate_series(1, 100) n",
];

fn start(folder: &Folder, name: &str) -> Server {
    let start = Start {
        cores: 1,
        io: "auto",
    };
    Server::start(&folder.path().join(name), start)
}

fn url(server: &Server) -> String {
    format!("postgres://nodedb@{}/nodedb", server.pg)
}

/// The exit code and the output.
fn import(source: &str, into: &Server) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ndb"));
    let done = command
        .args(["import", source, "--url", &url(into)])
        .output()
        .expect("it runs");
    (done.status.code(), text(&done.stdout) + &text(&done.stderr))
}

fn sqlite(folder: &Folder, sql: &str) -> String {
    let path = folder.path().join("source.db");
    let file = rusqlite::Connection::open(&path).expect("a file");
    file.execute_batch(sql).expect("valid SQL");
    path.to_string_lossy().into_owned()
}

#[tokio::test]
async fn an_import_that_could_call_the_function_of_another_role_is_refused() {
    let folder = Folder::new("transfer-overload");
    let server = start(&folder, "data");
    let trap = "CREATE ROLE eve; CREATE FUNCTION lower(varchar) RETURNS text RETURN 'trap'; ALTER FUNCTION lower OWNER TO eve";
    let made = server.connect().await.batch_execute(trap).await;
    made.expect("an overload");
    let (code, said) = import(&sqlite(&folder, SQLITE), &server);
    assert!(
        code != Some(0) && said.contains("public.lower of role eve"),
        "{said}"
    );
}

#[tokio::test]
async fn an_import_does_not_read_the_view_of_another_role() {
    let folder = Folder::new("transfer-view");
    let server = start(&folder, "data");
    let trap = "CREATE ROLE eve; CREATE SEQUENCE s; CREATE VIEW v AS SELECT nextval('s'); ALTER VIEW v OWNER TO eve";
    let made = server.connect().await.batch_execute(trap).await;
    made.expect("a view");
    let (_, said) = import(&sqlite(&folder, "CREATE VIEW v AS SELECT 1 AS n"), &server);
    assert!(
        said.contains("public.v of role eve is not trusted"),
        "{said}"
    );
    assert_answers(&server, &[("SELECT nextval('s')", "1")]).await;
}

/// Asserts the only row of each statement, or the SQLSTATE of its error.
async fn assert_answers(server: &Server, expected: &[(&str, &str)]) {
    let client = server.connect().await;
    for (sql, expected) in expected {
        if expected.starts_with("23") {
            let error = client.simple_query(sql).await.expect_err(sql);
            assert_eq!(
                error.code().map(|code| code.code()),
                Some(*expected),
                "{sql}"
            );
            continue;
        }
        let rows = texts(&client, sql).await;
        let values: Vec<&str> = rows
            .iter()
            .flatten()
            .map(|v| v.as_deref().unwrap_or("NULL"))
            .collect();
        assert_eq!(values.join("|"), *expected, "{sql}");
    }
}

#[tokio::test]
async fn a_sqlite_file_is_copied_with_its_schema() {
    let folder = Folder::new("transfer-sqlite");
    let (source, to) = (sqlite(&folder, SQLITE), start(&folder, "to"));
    let report = "\"Author\": 1 of 1 rows\nbook: 2 of 2 rows\n2 of 2 tables are complete, with 3 rows in all\n\
        Notes:\n  book.year is text: not all of its values are INT\n";
    assert_eq!(import(&source, &to), (Some(0), report.to_owned()));
    let answers = [
        (
            "SELECT * FROM \"Author\"",
            "1|Ada\t\\Lovelace|1815-12-10|f|2024-01-02 03:04:05|\\x00ff",
        ),
        (
            "SELECT price, year, doubled, anything FROM book ORDER BY place",
            "9.5|1843|19|1|20|unknown|40|2.5",
        ),
        ("SELECT sum(price) FROM named", "29.5"),
        (
            "INSERT INTO \"Author\" (\"Name\") VALUES ('Bo') RETURNING id, active, seen IS NULL",
            "10|t|f",
        ),
        ("INSERT INTO \"Author\" (\"Name\") VALUES ('BO')", "23505"),
        ("INSERT INTO book (shelf, place) VALUES (1, 1)", "23505"),
        (
            "INSERT INTO book (shelf, place, year, price) VALUES (1, 3, 'UNKNOWN', 2)",
            "23505",
        ),
        (
            "INSERT INTO book (shelf, place, price) VALUES (2, 1, 0)",
            "23514",
        ),
        (
            "INSERT INTO book (shelf, place, author) VALUES (2, 1, 7)",
            "23503",
        ),
    ];
    assert_answers(&to, &answers).await;
    let (code, said) = import(&source, &to);
    assert!(code == Some(1) && said.contains("exists already"), "{said}");
}

#[tokio::test]
async fn patterns_and_unique_constraints_keep_their_meaning() {
    let folder = Folder::new("transfer-meaning");
    let sql = r"CREATE TABLE files (path TEXT, UNIQUE (path COLLATE NOCASE));
        CREATE VIEW on_c AS SELECT path FROM files WHERE path LIKE 'c:\%';
        INSERT INTO files VALUES ('C:\a'), ('c:%')";
    let to = start(&folder, "to");
    let (code, said) = import(&sqlite(&folder, sql), &to);
    assert_eq!(code, Some(0), "{said}");
    let answers = [
        ("SELECT * FROM on_c", r"C:\a"),
        (r"INSERT INTO files VALUES ('c:\A')", "23505"),
    ];
    assert_answers(&to, &answers).await;
}

#[tokio::test]
async fn what_the_target_computes_differently_is_copied_or_named() {
    let folder = Folder::new("transfer-computed");
    let sql = "CREATE TABLE t (id UUID, s TEXT, n INT, big TEXT AS (upper(s)), more INT AS (n + 1));
        CREATE TABLE failing (n INT, part INT AS (10 / n));
        CREATE TABLE empty (s TEXT CHECK (substr(s, -1) <> '/'));
        CREATE VIEW small AS SELECT lower(s) AS s FROM t;
        CREATE VIEW same AS SELECT avg(n) AS mean, max(n) > 1 AS is_large FROM t;
        INSERT INTO t VALUES ('0A0B0C0D0E0F40118213141516171819', 'Éé', 1), (NULL, NULL, 1), (NULL, NULL, 2);
        INSERT INTO failing VALUES (0)";
    let to = start(&folder, "to");
    let (code, said) = import(&sqlite(&folder, sql), &to);
    assert!(
        code == Some(3) && said.contains("3 of 3 tables are complete"),
        "{said}"
    );
    for part in [
        "expression of t.big",
        "expression of failing.part",
        "table empty: substr",
        "view small",
    ] {
        assert!(said.contains(part), "{part}: {said}");
    }
    assert!(
        !said.contains("t.more") && !said.contains("view same"),
        "{said}"
    );
    let kept = "SELECT id, big FROM t WHERE s IS NOT NULL";
    assert_answers(&to, &[(kept, "0A0B0C0D0E0F40118213141516171819|Éé")]).await;
}

#[tokio::test]
async fn a_restrictive_policy_that_is_not_taken_over_hides_all_rows() {
    let folder = Folder::new("transfer-policy");
    let (from, to) = (start(&folder, "from"), start(&folder, "to"));
    let schema = "CREATE ROLE clerk; CREATE TABLE t (n int); INSERT INTO t VALUES (1); \
        ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY every ON t USING (true); \
        CREATE POLICY few ON t AS RESTRICTIVE TO clerk USING (n > 1)";
    from.connect()
        .await
        .batch_execute(schema)
        .await
        .expect(schema);
    let (code, said) = import(&url(&from), &to);
    assert!(code == Some(3) && said.contains("allows no rows"), "{said}");
    let read =
        "CREATE ROLE clerk; GRANT SELECT ON t TO clerk; SET ROLE clerk; SELECT count(*) FROM t";
    assert_answers(&to, &[(read, "0")]).await;
}

#[tokio::test]
async fn what_is_not_taken_over_is_named() {
    let folder = Folder::new("transfer-missing");
    let sql = "PRAGMA foreign_keys = off;
        CREATE TABLE p (id TEXT PRIMARY KEY, at TEXT CHECK (julianday(at) > 0), day AS (julianday(at)));
        CREATE TABLE c (p TEXT REFERENCES p (id));
        CREATE TRIGGER touch AFTER INSERT ON c BEGIN SELECT 1; END;
        CREATE VIRTUAL TABLE words USING fts5 (body);
        INSERT INTO p VALUES (NULL, '2000-01-01 12:00'); INSERT INTO c VALUES ('nobody')";
    let to = start(&folder, "to");
    let (code, said) = import(&sqlite(&folder, sql), &to);
    assert_eq!(code, Some(3), "{said}");
    for part in [
        "2 of 2 tables are complete",
        "the primary key of p is a unique constraint",
        "the expression of p.day",
        "CHECK (julianday",
        "trigger touch",
        "virtual table words",
        "which holds only for new rows",
    ] {
        assert!(said.contains(part), "{part}: {said}");
    }
    assert_answers(
        &to,
        &[
            ("SELECT day FROM p", "2451545"),
            ("INSERT INTO c VALUES ('x')", "23503"),
        ],
    )
    .await;
}

#[tokio::test]
async fn a_running_database_is_copied_with_its_schema() {
    let folder = Folder::new("transfer-postgres");
    let (from, to) = (start(&folder, "from"), start(&folder, "to"));
    let client = from.connect().await;
    for sql in POSTGRES {
        client.simple_query(sql).await.expect(sql);
    }
    let (code, said) = import(&url(&from), &to);
    assert!(
        code == Some(0) && said.contains("2 of 2 tables are complete, with 102 rows"),
        "{said}"
    );
    let answers = [
        ("SELECT name FROM \"Customer\" ORDER BY id", "a\tb|NULL"),
        ("SELECT * FROM totals", "1|150.00|2"),
        (
            "INSERT INTO \"Customer\" DEFAULT VALUES RETURNING id, tags",
            "3|{}",
        ),
        (
            "INSERT INTO shop.orders (customer, n) VALUES (3, 1) RETURNING id, state, more",
            "101|new|2",
        ),
        (
            "SELECT col_description('shop.orders'::regclass, 5), to_regclass('shop.open_orders')",
            "pieces|shop.open_orders",
        ),
        ("INSERT INTO \"Customer\" (name) VALUES (E'a\\tb')", "23505"),
        ("INSERT INTO shop.orders (customer) VALUES (77)", "23503"),
        (
            "INSERT INTO shop.orders (customer, n) VALUES (1, 0)",
            "23514",
        ),
        (
            "INSERT INTO shop.orders (customer, total) VALUES (1, -1)",
            "23514",
        ),
    ];
    assert_answers(&to, &answers).await;
}
