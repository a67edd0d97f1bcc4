//! Change streams over SQL and as server-sent events, through restarts and slow readers.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use nodedb_server::Node;
use tokio_postgres::{Client, SimpleQueryMessage};

use crate::node::{Folder, block_on, code, connect, open};

/// Rows as text; NULL is `-`.
async fn rows(client: &Client, sql: &str) -> Vec<Vec<String>> {
    texts(client.simple_query(sql).await.expect("is answered"))
}

fn texts(messages: Vec<SimpleQueryMessage>) -> Vec<Vec<String>> {
    let row = |message: SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => Some(
            (0..row.len())
                .map(|n| row.get(n).unwrap_or("-").to_owned())
                .collect(),
        ),
        _ => None,
    };
    messages.into_iter().filter_map(row).collect()
}

async fn run(client: &Client, sql: &str) {
    client.batch_execute(sql).await.expect("runs");
}

/// A connection that reads server-sent events.
struct Events(BufReader<TcpStream>);

impl Events {
    fn open(node: &Node, stream: &str, headers: &str) -> Events {
        let address = node.addresses().http;
        let mut socket = TcpStream::connect(address).expect("connects");
        let head =
            format!("GET /v1/streams/{stream}/events HTTP/1.1\r\nHost: {address}\r\n{headers}\r\n");
        socket.write_all(head.as_bytes()).expect("sends");
        let mut events = Events(BufReader::new(socket));
        let status = events.line();
        assert!(status.contains(" 200 "), "{status}");
        events
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).expect("is sent");
        assert!(!line.is_empty(), "the server ended the events");
        line
    }

    /// The next event's id and data.
    fn next(&mut self) -> (u64, String) {
        let mut id = 0;
        loop {
            let line = self.line();
            if let Some(text) = line.strip_prefix("id: ") {
                id = text.trim().parse().expect("a timestamp");
            }
            if let Some(data) = line.strip_prefix("data: ") {
                return (id, data.trim().to_owned());
            }
        }
    }
}

#[test]
fn a_stream_shows_every_change_in_commit_order_and_again_after_a_restart() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    let before = block_on(async {
        let client = connect(&node).await;
        run(&client, "CREATE TABLE t (id int PRIMARY KEY, s text)").await;
        run(&client, "INSERT INTO t VALUES (0, 'unseen')").await;
        run(&client, "CREATE CHANGE STREAM s ON t").await;
        assert!(rows(&client, "SELECT * FROM STREAM s").await.is_empty());
        run(
            &client,
            "INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'c'), (4, 'd')",
        )
        .await;
        run(&client, "UPDATE t SET s = 'z' WHERE id = 2").await;
        run(&client, "UPDATE t SET s = s || '!' WHERE id >= 3").await;
        run(&client, "DELETE FROM t WHERE id = 1").await;
        let all = rows(&client, "SELECT * FROM STREAM s").await;
        let ops: Vec<&str> = all.iter().map(|r| &*r[1]).collect();
        assert_eq!(
            ops,
            [
                "insert", "insert", "insert", "insert", "update", "update", "update", "delete"
            ]
        );
        // Four rows on several shards are one commit.
        assert!(all[..4].iter().all(|r| r[0] == all[0][0]));
        assert_eq!(
            all[4][2..5],
            [
                r#"{"id": 2}"#,
                r#"{"s": "b", "id": 2}"#,
                r#"{"s": "z", "id": 2}"#
            ]
        );
        assert_eq!(
            all[7][2..5],
            [r#"{"id": 1}"#, r#"{"s": "a", "id": 1}"#, "-"]
        );
        let times: Vec<u64> = all
            .iter()
            .map(|r| r[0].parse().expect("a number"))
            .collect();
        assert!(times.is_sorted());
        let since = format!("SELECT * FROM STREAM s SINCE {} LIMIT 2", times[4]);
        assert_eq!(rows(&client, &since).await, all[4..6]);
        for (sql, refused) in [
            ("SELECT * FROM STREAM nosuch", "42704"),
            ("SELECT nosuch FROM STREAM s", "42703"),
            ("EXPLAIN SELECT * FROM STREAM s", "0A000"),
            ("SELECT * FROM s", "42P01"),
        ] {
            assert_eq!(code(client.simple_query(sql).await), refused, "{sql}");
        }
        all
    });
    node.stop().expect("stops");
    // Other cores, and everything from the log.
    let node = open(&folder, 1);
    block_on(async {
        let client = connect(&node).await;
        assert_eq!(rows(&client, "SELECT * FROM STREAM s").await, before);
        run(&client, "INSERT INTO t VALUES (9, 'new')").await;
        let all = rows(&client, "SELECT * FROM STREAM s").await;
        assert_eq!(all[..before.len()], before);
        assert_eq!(all[before.len()][4], r#"{"s": "new", "id": 9}"#);
    });
    node.stop().expect("stops");
}

#[test]
fn events_are_pushed_and_resumed_by_their_commit() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let client = connect(&node).await;
        run(&client, "CREATE TABLE t (id bigint PRIMARY KEY, s text)").await;
        run(&client, "CREATE CHANGE STREAM s ON t").await;
        let mut events = Events::open(&node, "s", "");
        run(&client, "INSERT INTO t VALUES (1, 'one')").await;
        let (first, data) = events.next();
        assert_eq!(
            data,
            format!(
                r#"{{"commit_ts":{first},"op":"insert","key":{{"id": 1}},"before":null,"after":{{"s": "one", "id": 1}},"table_name":"t","role_name":"nodedb"}}"#
            )
        );
        run(&client, "INSERT INTO t VALUES (2, 'x'), (3, 'y'), (5, 'z')").await;
        let (second, _) = events.next();
        assert!(second > first);
        // Gone in the middle of a commit: it comes again whole.
        drop(events);
        run(&client, "DELETE FROM t WHERE id = 1").await;
        let mut events = Events::open(&node, "s", &format!("Last-Event-ID: {second}\r\n"));
        let again: Vec<(u64, String)> = (0..4).map(|_| events.next()).collect();
        assert!(again[..3].iter().all(|(id, _)| *id == second));
        assert!(again[3].0 > second && again[3].1.contains("delete"));
    });
    node.stop().expect("stops");
}

#[test]
fn a_stalled_reader_slows_nobody_and_misses_nothing() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    let count = 20_000;
    block_on(async {
        let client = connect(&node).await;
        run(&client, "CREATE TABLE t (id bigint PRIMARY KEY, s text)").await;
        run(&client, "CREATE CHANGE STREAM s ON t").await;
        let mut events = Events::open(&node, "s", "");
        let filler = "f".repeat(400);
        for first in (0..count).step_by(500) {
            let values: Vec<String> = (first..first + 500)
                .map(|id| format!("({id}, '{filler}')"))
                .collect();
            run(
                &client,
                &format!("INSERT INTO t VALUES {}", values.join(", ")),
            )
            .await;
        }
        // More than the window keeps and the socket holds was committed meanwhile.
        let mut seen = vec![false; count];
        for _ in 0..count {
            let (_, data) = events.next();
            let key = data.split_once(r#""key":{"id": "#).expect("a key").1;
            let id = key.split_once('}').expect("its end").0;
            let place = &mut seen[id.parse::<usize>().expect("a number")];
            assert!(!*place, "row {id} twice");
            *place = true;
        }
        let all = rows(&client, "SELECT * FROM STREAM s").await;
        assert_eq!(all.len(), count);
    });
    node.stop().expect("stops");
}

#[test]
fn what_retention_has_dropped_is_refused_with_the_oldest_position() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let client = connect(&node).await;
        run(&client, "CREATE TABLE t (id bigint PRIMARY KEY, s text)").await;
        let stream = "CREATE CHANGE STREAM s ON t WITH (retention_bytes = 2000000)";
        run(&client, stream).await;
        let filler = "f".repeat(100_000);
        for id in 0..60 {
            run(&client, &format!("INSERT INTO t VALUES ({id}, '{filler}')")).await;
        }
        let kept = rows(&client, "SELECT * FROM STREAM s").await;
        assert!(!kept.is_empty() && kept.len() < 60, "{}", kept.len());
        assert_eq!(kept[kept.len() - 1][2], r#"{"id": 59}"#);
        // An idle core seals its log, so a little more may go between any two statements. Each
        // refusal must then name a later position.
        let mut since = 1;
        let again = loop {
            let sql = format!("SELECT * FROM STREAM s SINCE {since}");
            let error = match client.simple_query(&sql).await {
                Ok(messages) => break texts(messages),
                Err(error) => error,
            };
            let error = error.as_db_error().expect("from the server");
            assert_eq!(error.code().code(), "55000");
            let detail = error.detail().expect("it names the oldest position");
            let oldest: u64 = detail
                .trim_end_matches('.')
                .rsplit(' ')
                .next()
                .and_then(|n| n.parse().ok())
                .expect("a position");
            assert!(oldest > since, "{since} is refused: {detail}");
            since = oldest;
        };
        assert!(since > 1, "the dropped events are refused");
        assert!(!again.is_empty() && kept.ends_with(&again));
    });
    node.stop().expect("stops");
}

#[test]
fn table_events_are_pushed_and_read_back_after_a_restart() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    let before = block_on(async {
        let client = connect(&node).await;
        run(&client, "CREATE TABLE t (id int PRIMARY KEY)").await;
        run(&client, "CREATE CHANGE STREAM s ON t").await;
        let mut events = Events::open(&node, "s", "");
        for sql in [
            "INSERT INTO t VALUES (1)",
            "BEGIN; TRUNCATE t; INSERT INTO t VALUES (2); COMMIT",
            "BEGIN; ALTER TABLE t ADD a int; INSERT INTO t VALUES (3, 3); COMMIT",
            "ALTER TABLE t ALTER a TYPE text",
            "DELETE FROM t WHERE id = 3",
        ] {
            run(&client, sql).await;
        }
        let all = rows(&client, "SELECT * FROM STREAM s").await;
        let ops: Vec<&str> = all.iter().map(|row| &*row[1]).collect();
        assert_eq!(
            ops.join(" "),
            "insert truncate insert reset insert reset delete"
        );
        assert_eq!(all[1][0], all[2][0], "one commit");
        for row in &all {
            let [ts, op, key, before, after] =
                [0, 1, 2, 3, 4].map(|at| row[at].replace('-', "null"));
            let start = format!(
                r#"{{"commit_ts":{ts},"op":"{op}","key":{key},"before":{before},"after":{after},"table_name":"#
            );
            let pushed = events.next().1;
            assert!(pushed.starts_with(&start), "{pushed}");
        }
        all
    });
    node.stop().expect("stops");
    let node = open(&folder, 1);
    block_on(async {
        let client = connect(&node).await;
        assert_eq!(rows(&client, "SELECT * FROM STREAM s").await, before);
        let commit: u64 = before[1][0].parse().expect("a number");
        for (since, skipped) in [(commit, 1), (commit + 1, 3)] {
            let sql = format!("SELECT * FROM STREAM s SINCE {since}");
            assert_eq!(rows(&client, &sql).await, before[skipped..]);
        }
    });
    node.stop().expect("stops");
}

#[test]
fn table_events_go_with_the_log_around_them() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let client = connect(&node).await;
        run(&client, "CREATE TABLE t (id int PRIMARY KEY, s text)").await;
        run(
            &client,
            "CREATE CHANGE STREAM s ON t WITH (retention_bytes = 1000000)",
        )
        .await;
        for count in [1, 1, 40] {
            run(&client, "TRUNCATE t").await;
            for id in 0..count {
                run(
                    &client,
                    &format!("INSERT INTO t VALUES ({id}, repeat('f', 100000))"),
                )
                .await;
            }
        }
        run(&client, "TRUNCATE t").await;
        // An earlier `truncate` would claim that the rows after it are complete.
        let mut ops = rows(&client, "SELECT op FROM STREAM s").await.concat();
        ops.dedup();
        assert_eq!(ops, ["insert", "truncate"]);
    });
    node.stop().expect("stops");
}

#[test]
fn a_pushed_stream_ends_with_the_login_or_the_privileges() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let client = connect(&node).await;
        run(
            &client,
            "CREATE ROLE readers; CREATE SCHEMA a; CREATE TABLE a.t (id int)",
        )
        .await;
        run(&client, "CREATE CHANGE STREAM s ON a.t").await;
        let changes = [
            ("ALTER ROLE eve NOLOGIN", "28000"),
            ("DROP ROLE eve", "28000"),
            ("DROP TOKEN pushed FOR eve", "28000"),
            ("ALTER ROLE eve VALID UNTIL '2001-01-01'", "28000"),
            ("REVOKE readers FROM eve", "42501"),
            ("REVOKE SELECT ON a.t FROM readers", "42501"),
            ("REVOKE USAGE ON SCHEMA a FROM readers", "42501"),
            ("REVOKE CONNECT ON DATABASE nodedb FROM PUBLIC", "42501"),
            ("ALTER TABLE a.t ENABLE ROW LEVEL SECURITY", "42501"),
            ("DROP CHANGE STREAM s", "42704"),
        ];
        for (change, sqlstate) in changes {
            let prepare = "DROP ROLE IF EXISTS eve; CREATE USER eve; GRANT readers TO eve; \
                GRANT CONNECT ON DATABASE nodedb TO PUBLIC; \
                GRANT USAGE ON SCHEMA a TO readers; GRANT SELECT ON a.t TO readers";
            run(&client, prepare).await;
            let token = rows(&client, "CREATE TOKEN pushed FOR eve VALID FOR '1 day'").await;
            let header = format!("Authorization: Bearer {}\r\n", token[0][0]);
            let mut events = Events::open(&node, "s", &header);
            run(&client, change).await;
            let (_, last) = events.next();
            assert!(
                last.contains(&format!("\"{sqlstate}\"")),
                "{change}: {last}"
            );
        }
    });
    node.stop().expect("stops");
}

#[test]
fn the_time_advances_in_the_policies_of_a_pushed_stream() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let client = connect(&node).await;
        let prepare = "CREATE TABLE t (id int PRIMARY KEY, until timestamptz); \
            CREATE USER eve; GRANT SELECT ON t TO eve; ALTER TABLE t ENABLE ROW LEVEL SECURITY; \
            CREATE POLICY unexpired ON t USING (until >= now())";
        run(&client, prepare).await;
        run(&client, "CREATE CHANGE STREAM s ON t").await;
        let token = rows(&client, "CREATE TOKEN pushed FOR eve VALID FOR '1 day'").await;
        let header = format!("Authorization: Bearer {}\r\n", token[0][0]);
        let mut events = Events::open(&node, "s", &header);
        let opened = rows(&client, "SELECT now()").await.concat().concat();
        let is_later = format!("SELECT now() > '{opened}'");
        while rows(&client, &is_later).await != [["t"]] {}
        run(&client, &format!("INSERT INTO t VALUES (1, '{opened}')")).await;
        run(&client, "INSERT INTO t VALUES (2, '3000-01-01')").await;
        let (_, data) = events.next();
        assert!(data.contains(r#""key":{"id": 2}"#), "{data}");
    });
    node.stop().expect("stops");
}

#[test]
fn a_slow_reader_gets_no_backlog_under_a_replaced_function() {
    let change =
        "CREATE OR REPLACE FUNCTION is_open() RETURNS bool LANGUAGE sql STABLE AS 'SELECT false'";
    backlog_is_refused("is_open()", change);
}

#[test]
fn a_slow_reader_gets_no_backlog_under_a_revoked_privilege() {
    let condition = "has_table_privilege('t', 'INSERT')";
    backlog_is_refused(condition, "REVOKE INSERT ON t FROM eve");
}

/// `change` makes the `condition` of a policy false while a reader is behind.
fn backlog_is_refused(condition: &str, change: &str) {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let client = connect(&node).await;
        let function = "FUNCTION is_open() RETURNS bool LANGUAGE sql STABLE AS";
        let prepare = format!(
            "CREATE TABLE t (id int PRIMARY KEY, s text); CREATE {function} 'SELECT true'; \
            CREATE USER eve; GRANT SELECT, INSERT ON t TO eve; ALTER TABLE t ENABLE ROW LEVEL SECURITY; \
            CREATE POLICY p ON t USING (id = 0 OR {condition})"
        );
        run(&client, &prepare).await;
        run(&client, "CREATE CHANGE STREAM s ON t").await;
        // The events are far more than the buffers of a socket hold.
        for tens in 0..30 {
            let values = "repeat('f', 100000) FROM generate_series(1, 10) n";
            let insert = format!("INSERT INTO t SELECT {tens} * 10 + n, {values}");
            run(&client, &insert).await;
        }
        let token = rows(&client, "CREATE TOKEN pushed FOR eve VALID FOR '1 day'").await;
        let header = format!("Authorization: Bearer {}\r\n", token[0][0]);
        let mut events = Events::open(&node, "s", &header);
        events.next();
        run(&client, change).await;
        let is_refused = (1..300).any(|_| events.next().1.contains("\"42501\""));
        assert!(is_refused, "all events were sent");
    });
    node.stop().expect("stops");
}
