//! Statements whose rows do not fit into memory spill to temporary files.

use nodedb_server::{Config, Node};
use tokio_postgres::{Client, NoTls};

use crate::http::ask;
use crate::node::{Folder, block_on, code, connect, open_with};

/// A statement may hold a quarter of it.
const MEMORY: u64 = 32 << 20;
const ROWS: i64 = 400_000;

fn node(folder: &Folder, temp_file_limit: Option<u64>) -> Node {
    let settings = Config {
        memory: Some(MEMORY),
        temp_file_limit,
        ..Config::default()
    };
    open_with(folder, 2, settings)
}

/// Statements that do not fit into memory, and the number that each gives.
fn statements() -> [(String, i64); 5] {
    let numbers = |name: &str| format!("generate_series(1, {ROWS}) AS {name}(n)");
    let (a, b, c) = (numbers("a"), numbers("b"), numbers("c"));
    // Half of the rows, and more that match none.
    let half = format!("generate_series({}, {}) AS b(n)", ROWS / 2 + 1, 2 * ROWS);
    [
        (
            format!("SELECT sum(a.n + b.n)::bigint FROM {a} JOIN {b} ON a.n = b.n"),
            ROWS * (ROWS + 1),
        ),
        (
            format!("SELECT count(b.n) FROM {a} JOIN {b} ON a.n = b.n JOIN {c} ON c.n = b.n"),
            ROWS,
        ),
        (
            format!(
                "SELECT count(*) FROM {a} WHERE NOT EXISTS (SELECT FROM {half} WHERE a.n = b.n)"
            ),
            ROWS / 2,
        ),
        (
            // Read to the end, since no limit says that a few rows are enough.
            format!(
                "SELECT n::bigint FROM {a} ORDER BY (n * 7919::bigint) % 1000003 + n * 0, n OFFSET {}",
                ROWS - 1
            ),
            last_of_sort(),
        ),
        (
            format!(
                "WITH t AS MATERIALIZED (SELECT n, repeat('x', 30) AS x FROM {a}) \
                     SELECT count(*) FROM t JOIN t AS u ON u.n = t.n + 1 WHERE u.x = t.x"
            ),
            ROWS - 1,
        ),
    ]
}

fn last_of_sort() -> i64 {
    let last = (1..=ROWS).max_by_key(|n| ((n * 7919) % 1_000_003, *n));
    last.expect("there are rows")
}

async fn number(client: &Client, sql: &str) -> Result<i64, tokio_postgres::Error> {
    Ok(client.query_one(sql, &[]).await?.get(0))
}

/// The value of a metric of the node.
fn metric(node: &Node, name: &str) -> u64 {
    let (_, text) = ask(node, "GET", "/metrics", &[], "");
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let value = line.unwrap_or_else(|| panic!("no {name}"));
    value.trim().parse().expect("a number")
}

/// Waits until the files of ended statements are gone: a statement's thread may end after its answer.
fn assert_no_files(node: &Node, folder: &Folder) {
    let used = || metric(node, "ndb_temporary_file_bytes ");
    let spill = folder.path().join("spill");
    let files = || std::fs::read_dir(&spill).expect("a folder").count();
    let begun = std::time::Instant::now();
    while used() > 0 || files() > 0 {
        assert!(begun.elapsed() < crate::transactions::SOON, "files stay");
    }
}

#[test]
fn rows_that_do_not_fit_into_memory_go_to_files() {
    let folder = Folder::new();
    let node = node(&folder, None);
    block_on(async {
        let client = connect(&node).await;
        for (sql, wanted) in statements() {
            let before = metric(&node, "ndb_temporary_file_written_bytes_total ");
            assert_eq!(number(&client, &sql).await.expect(&sql), wanted, "{sql}");
            let after = metric(&node, "ndb_temporary_file_written_bytes_total ");
            assert!(after > before, "no files for {sql}");
        }
        assert_no_files(&node, &folder);
    });
}

#[test]
fn files_have_a_limit() {
    for (limit, refused) in [(1 << 18, "53400"), (0, "53200")] {
        let folder = Folder::new();
        let node = node(&folder, Some(limit));
        block_on(async {
            let client = connect(&node).await;
            for (sql, _) in statements() {
                assert_eq!(code(number(&client, &sql).await), refused, "{sql}");
            }
            assert_eq!(number(&client, "SELECT 1::bigint").await.ok(), Some(1));
            assert_no_files(&node, &folder);
        });
    }
}

#[test]
fn a_cancelled_statement_leaves_no_files() {
    let folder = Folder::new();
    let node = node(&folder, None);
    block_on(async {
        let client = connect(&node).await;
        let cancel = client.cancel_token();
        let numbers = "generate_series(1, 100000000)";
        let sql =
            format!("SELECT count(a.n) FROM {numbers} AS a(n) JOIN {numbers} AS b(n) ON a.n = b.n");
        let running = tokio::spawn(async move { number(&client, &sql).await });
        while metric(&node, "ndb_temporary_file_bytes ") == 0 {
            assert!(!running.is_finished(), "it ended without files");
            tokio::task::yield_now().await;
        }
        cancel.cancel_query(NoTls).await.expect("a connection");
        assert_eq!(code(running.await.expect("an answer")), "57014");
        assert_no_files(&node, &folder);
    });
}

#[test]
fn a_start_deletes_what_is_left() {
    let folder = Folder::new();
    drop(node(&folder, None));
    let left = folder.path().join("spill").join("rows-1-1");
    std::fs::write(&left, "x").expect("a file");
    drop(node(&folder, None));
    assert!(!left.exists());
}
