//! PostgreSQL's protocol: statements, portals, errors, COPY, and what is refused.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use bytes::{BufMut, BytesMut};
use futures::{SinkExt, TryStreamExt, pin_mut};
use tokio_postgres::SimpleQueryMessage;
use tokio_postgres::types::{FromSql, IsNull, ToSql, Type, to_sql_checked};

use crate::node::{Folder, block_on, code, connect, open};

#[test]
fn errors_leave_the_connection_usable() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let client = connect(&node).await;
        for (text, expected) in [
            ("SELEC 1", "42601"),
            ("SELECT * FROM nothing", "42P01"),
            ("PREPARE TRANSACTION 'x'", "0A000"),
            ("CREATE TABLE t (a int) INHERITS (u)", "0A000"),
            ("SET no_such_thing = 1", "42704"),
            ("CREATE TABLE a (i int); CREATE TABLE a (i int)", "42P07"),
            ("SELECT * FROM a", "42P01"),
            ("SELECT 1 / 0", "22012"),
        ] {
            assert_eq!(code(client.simple_query(text).await), expected, "{text}");
        }
        let rows = client
            .simple_query("SELECT 1 + 1 AS two")
            .await
            .expect("lives");
        let found = rows.iter().any(|m| match m {
            SimpleQueryMessage::Row(row) => row.get("two") == Some("2"),
            _ => false,
        });
        assert!(found);
        let empty = client
            .simple_query(" -- nothing")
            .await
            .expect("nothing to do");
        assert!(
            empty
                .iter()
                .all(|m| !matches!(m, SimpleQueryMessage::Row(_)))
        );
    });
    node.stop().expect("stops");
}

#[test]
fn parameters_are_inferred_and_described() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let client = connect(&node).await;
        client
            .batch_execute(
                "CREATE TABLE t (id int PRIMARY KEY, f float8, b bytea, s text, at timestamptz)",
            )
            .await
            .expect("creates");
        let statement = client
            .prepare("INSERT INTO t VALUES ($1, $2, $3, $4, '2020-01-02 03:04:05Z') RETURNING id, f, b, s")
            .await
            .expect("prepares");
        let types = [Type::INT4, Type::FLOAT8, Type::BYTEA, Type::TEXT];
        assert_eq!(statement.params(), types);
        let columns: Vec<_> = statement.columns().iter().map(|c| c.name()).collect();
        assert_eq!(columns, ["id", "f", "b", "s"]);
        let row = client
            .query_one(&statement, &[&1i32, &1.5f64, &&b"\x00\xff"[..], &"é"])
            .await
            .expect("inserts");
        assert_eq!(row.get::<_, i32>(0), 1);
        assert_eq!(row.get::<_, f64>(1), 1.5);
        assert_eq!(row.get::<_, &[u8]>(2), b"\x00\xff");
        assert_eq!(row.get::<_, &str>(3), "é");
    });
    node.stop().expect("stops");
}

/// A vector as the wire has it.
#[derive(Debug, PartialEq)]
struct Vector(Vec<f32>);

impl ToSql for Vector {
    fn to_sql(
        &self,
        _: &Type,
        out: &mut BytesMut,
    ) -> Result<IsNull, Box<dyn std::error::Error + Sync + Send>> {
        out.put_u16(self.0.len() as u16);
        out.put_u16(0);
        self.0.iter().for_each(|element| out.put_f32(*element));
        Ok(IsNull::No)
    }

    fn accepts(data_type: &Type) -> bool {
        data_type.name() == "vector"
    }

    to_sql_checked!();
}

impl<'a> FromSql<'a> for Vector {
    fn from_sql(
        _: &Type,
        bytes: &'a [u8],
    ) -> Result<Vector, Box<dyn std::error::Error + Sync + Send>> {
        let elements = bytes[4..].as_chunks::<4>().0;
        Ok(Vector(
            elements.iter().map(|e| f32::from_be_bytes(*e)).collect(),
        ))
    }

    fn accepts(data_type: &Type) -> bool {
        data_type.name() == "vector"
    }
}

/// The driver looks up a type that it does not know by statements of its own, in binary.
#[test]
fn drivers_find_types_in_the_catalog() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let client = connect(&node).await;
        client
            .batch_execute("CREATE TABLE t (id int PRIMARY KEY, e vector(2))")
            .await
            .expect("creates");
        let given = Vector(vec![1.0, -2.5]);
        client
            .execute("INSERT INTO t VALUES (1, $1)", &[&given])
            .await
            .expect("inserts");
        let row = client
            .query_one("SELECT e, e <-> $1 FROM t", &[&Vector(vec![1.0, -2.5])])
            .await
            .expect("reads");
        assert_eq!(row.get::<_, Vector>(0), given);
        assert_eq!(row.get::<_, f64>(1), 0.0);
        let statement = client
            .prepare(
                "SELECT c.oid, relname, relkind FROM pg_class c WHERE c.oid = $1 AND relname = $2",
            )
            .await
            .expect("prepares");
        assert_eq!(statement.params(), [Type::OID, Type::NAME]);
        let row = client
            .query_one(&statement, &[&1259u32, &"pg_class"])
            .await
            .expect("one");
        assert_eq!(row.get::<_, u32>(0), 1259);
        assert_eq!(row.get::<_, &str>(1), "pg_class");
        assert_eq!(row.get::<_, i8>(2), b'r' as i8);
        // A declared type is the client's own.
        let statement = client
            .prepare_typed("SELECT $1 = 7", &[Type::OID])
            .await
            .expect("prepares");
        let row = client.query_one(&statement, &[&7u32]).await.expect("one");
        assert!(row.get::<_, bool>(0));
        let casts = "SELECT min(oid::bigint), array_agg(oid::bigint), array_agg(oid)::bigint[],
            (SELECT relkind FROM pg_class LIMIT 1)::text FROM pg_class WHERE relname::text = 'pg_class'";
        let row = client.query_one(casts, &[]).await.expect("one");
        assert_eq!(row.get::<_, i64>(0), 1259);
        assert_eq!(row.get::<_, Vec<i64>>(1), [1259]);
        assert_eq!(row.get::<_, Vec<i64>>(2), [1259]);
        assert_eq!(row.get::<_, &str>(3).len(), 1);
        // Drivers ask like this for types that they do not know.
        let statement = client
            .prepare(
                "WITH RECURSIVE tree AS (
                   SELECT oid, typelem, typtype FROM pg_type WHERE oid = ANY($1::oid[])
                   UNION ALL SELECT t.oid, t.typelem, t.typtype FROM pg_type t JOIN tree ON t.oid = tree.typelem)
                 SELECT typtype, CASE WHEN typelem > 0 THEN (SELECT array_agg(oid ORDER BY oid) FROM tree) END
                 FROM tree ORDER BY oid DESC",
            )
            .await
            .expect("prepares");
        assert_eq!(statement.params(), [Type::OID_ARRAY]);
        let rows = client.query(&statement, &[&vec![1007u32]]).await;
        let rows = rows.expect("reads");
        let found = rows.iter().map(|row| (row.get(0), row.get(1)));
        let found: Vec<(i8, Option<Vec<u32>>)> = found.collect();
        let base = b'b' as i8;
        assert_eq!(found, [(base, Some(vec![23, 1007])), (base, None)]);
    });
    node.stop().expect("stops");
}

#[test]
fn the_condition_of_copy_needs_select_on_its_columns() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let client = connect(&node).await;
        let setup = "CREATE TABLE t (a int, b int DEFAULT 7); CREATE ROLE loader;
            GRANT INSERT, SELECT (a) ON t TO loader";
        client.batch_execute(setup).await.expect("creates");
        client.batch_execute("SET ROLE loader").await.expect("sets");
        for condition in ["true", "a = 1"] {
            let text = format!("COPY t (a) FROM STDIN WHERE {condition}");
            let sink = client.copy_in(text.as_str()).await.expect("begins");
            pin_mut!(sink);
            let row = bytes::Bytes::from_static(b"1\n");
            sink.send(row).await.expect("sends");
            assert_eq!(sink.finish().await.expect("loads"), 1);
        }
        for condition in ["b = 7", "t IS NULL"] {
            let text = format!("COPY t (a) FROM STDIN WHERE {condition}");
            assert_eq!(code(client.simple_query(&text).await), "42501", "{text}");
        }
    });
    node.stop().expect("stops");
}

#[test]
fn copy_loads_rows_or_none() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let client = connect(&node).await;
        client
            .batch_execute("CREATE TABLE t (id int PRIMARY KEY, s text)")
            .await
            .expect("creates");
        let copy = async |text: &str, data: &'static [u8]| {
            let sink = client.copy_in(text).await?;
            pin_mut!(sink);
            for piece in data.chunks(7) {
                sink.send(bytes::Bytes::from_static(piece)).await?;
            }
            sink.finish().await
        };
        let text = "COPY t FROM STDIN";
        let rows = copy(text, b"1\ta\\tb\n2\t\\N\n3\t\n").await;
        assert_eq!(rows.expect("loads"), 3);
        let csv = "COPY t (s, id) FROM STDIN WITH (FORMAT csv, HEADER)";
        let rows = copy(csv, b"s,id\n\"x, \"\"y\"\"\",4\n,5\n").await;
        assert_eq!(rows.expect("loads"), 2);
        let bad = copy(text, b"6\tx\n7\n").await;
        assert_eq!(code(bad), "22P04");
        let marks = "COPY t FROM STDIN (FORMAT csv, HEADER MATCH, FORCE_NULL (s))";
        assert_eq!(code(copy(marks, b"id,name\n6,x\n").await), "22P04");
        assert_eq!(code(copy(marks, b"id,s\r\n6,x\n").await), "22P04");
        assert_eq!(
            copy(marks, b"id,s\n6,\"\"\n\\.\n7,x\n")
                .await
                .expect("loads"),
            1
        );
        let old =
            "COPY t FROM STDIN WITH DELIMITER ';' NULL AS '-' CSV QUOTE '\'' FORCE NOT NULL s";
        assert_eq!(code(copy(old, b"").await), "42601");
        let old =
            "COPY t FROM STDIN WITH DELIMITER ';' NULL AS '-' CSV QUOTE '''' FORCE NOT NULL s";
        assert_eq!(copy(old, b"7;-\n8;'a;b'\n").await.expect("loads"), 2);
        let latin = "COPY t FROM STDIN (ENCODING 'latin1')";
        assert_eq!(copy(latin, b"9\tcaf\xe9\n").await.expect("loads"), 1);
        for (options, expected) in [
            ("FORMAT parquet", "22023"),
            ("FORMAT csv, DELIMITER 'ab'", "0A000"),
            ("QUOTE 'x'", "0A000"),
            ("DELIMITER 'a'", "22023"),
            ("FORMAT csv, FORMAT csv", "42601"),
            ("NONSENSE", "42601"),
            ("FORMAT csv, FORCE_NULL (x)", "42703"),
            ("ENCODING 'nonsense'", "22023"),
        ] {
            let text = format!("COPY t FROM STDIN ({options})");
            assert_eq!(
                code(client.simple_query(&text).await),
                expected,
                "{options}"
            );
        }
        let twice = copy(text, b"8\tx\n1\ty\n").await;
        assert_eq!(code(twice), "23505");
        let rows = client
            .query("SELECT id, s FROM t ORDER BY id", &[])
            .await
            .expect("reads");
        let rows: Vec<(i32, Option<String>)> = rows.iter().map(|r| (r.get(0), r.get(1))).collect();
        let some = |s: &str| Some(s.to_owned());
        assert_eq!(
            rows,
            [
                (1, some("a\tb")),
                (2, None),
                (3, some("")),
                (4, some("x, \"y\"")),
                (5, None),
                (6, None),
                (7, some("-")),
                (8, some("a;b")),
                (9, some("café")),
            ]
        );
    });
    node.stop().expect("stops");
}

#[test]
fn copy_sends_tables_and_queries() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let client = connect(&node).await;
        client
            .batch_execute(
                "CREATE TABLE t (id int PRIMARY KEY, s text);
                 INSERT INTO t VALUES (1, E'a\\tb'), (2, NULL), (3, ''), (4, 'x, \"y\"')",
            )
            .await
            .expect("creates");
        let copy = async |text: &str| {
            let pieces: Vec<_> = client.copy_out(text).await?.try_collect().await?;
            Ok::<_, tokio_postgres::Error>(String::from_utf8(pieces.concat()).expect("UTF-8"))
        };
        let sorted = "COPY (SELECT * FROM t ORDER BY id) TO STDOUT";
        let text = copy(sorted).await.expect("sends");
        assert_eq!(text, "1\ta\\tb\n2\t\\N\n3\t\n4\tx, \"y\"\n");
        let csv = copy(&format!("{sorted} (FORMAT csv, HEADER)")).await;
        let expected = "id,s\n1,a\tb\n2,\n3,\"\"\n4,\"x, \"\"y\"\"\"\n";
        assert_eq!(csv.expect("sends"), expected);
        let table = copy("COPY t (s) TO STDOUT").await.expect("sends");
        assert_eq!(table.lines().count(), 4);
        assert_eq!(code(copy("COPY nothing TO STDOUT").await), "42P01");
        // An error in the middle ends the rows, not the connection.
        let broken = copy("COPY (SELECT 1 / (id - 3) FROM t) TO STDOUT").await;
        assert_eq!(code(broken), "22012");
        client.simple_query("SELECT 1").await.expect("lives");
    });
    node.stop().expect("stops");
}

#[test]
fn statements_are_forgotten_by_name() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    block_on(async {
        let client = connect(&node).await;
        let statement = client.prepare("SELECT 1 + 1").await.expect("prepares");
        client.query_one(&statement, &[]).await.expect("runs");
        assert_eq!(
            code(client.simple_query("DEALLOCATE nothing").await),
            "26000"
        );
        client
            .simple_query("DEALLOCATE ALL")
            .await
            .expect("forgets");
        assert_eq!(code(client.query_one(&statement, &[]).await), "26000");
    });
    node.stop().expect("stops");
}

/// Drivers that number a parameter each time it is used send one value several times.
#[test]
fn equal_parameters_make_one_ranking() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let client = connect(&node).await;
        let tables = "CREATE TABLE t (id int PRIMARY KEY, s text);
            CREATE INDEX ON t USING fulltext (s);
            INSERT INTO t VALUES (1, 'a river'), (2, 'river river'), (3, 'a stone')";
        for statement in tables.split(';') {
            client.batch_execute(statement).await.expect("makes");
        }
        let ranked = "SELECT id, bm25_score(t, $1) FROM t WHERE text_match(t, $2)
            ORDER BY bm25_score(t, $3) DESC LIMIT 5";
        let river = "river";
        let rows = client.query(ranked, &[&river, &river, &river]).await;
        let rows = rows.expect("one ranking");
        let ids: Vec<i32> = rows.iter().map(|row| row.get(0)).collect();
        assert_eq!(ids, [2, 1]);
        assert!(rows.iter().all(|row| row.get::<_, f64>(1) > 0.0));
        // In a subquery, too, and without an order.
        let inner = "SELECT count(*) FROM (SELECT text_search_score(t, $1) AS a,
            text_search_score(t, $2) AS b FROM t) AS q WHERE a = b AND a > 0";
        let row = client.query_one(inner, &[&river, &river]).await;
        assert_eq!(row.expect("one ranking").get::<_, i64>(0), 2);
        let other = client.query(ranked, &[&river, &river, &"stone"]).await;
        let ids = Vec::from_iter(
            other
                .expect("two rankings")
                .iter()
                .map(|row| row.get::<_, i32>(0)),
        );
        assert_eq!(ids, [1, 2], "no match has a stone, so the key decides");
    });
    node.stop().expect("stops");
}

/// Protocol messages that a client sends at once, in an order that the driver cannot produce.
struct Messages(Vec<u8>);

impl Messages {
    fn login() -> Messages {
        Messages(Vec::new()).push(b"", b"\0\x03\0\0user\0me\0database\0nodedb\0\0")
    }

    fn push(mut self, kind: &[u8], body: &[u8]) -> Messages {
        self.0.extend(kind);
        self.0.extend((body.len() as u32 + 4).to_be_bytes());
        self.0.extend(body);
        self
    }

    fn query(self, sql: &str) -> Messages {
        self.push(b"Q", format!("{sql}\0").as_bytes())
    }

    /// Adds Parse, Bind and Execute for each statement, and one Sync.
    fn pipeline(mut self, statements: &[&str]) -> Messages {
        for sql in statements {
            self = self.push(b"P", format!("\0{sql}\0\0\0").as_bytes());
            self = self.push(b"B", &[0; 8]).push(b"E", &[0; 5]);
        }
        self.push(b"S", b"")
    }

    /// Sends the messages, and returns the server's answers once it has closed the connection.
    fn send(self, address: SocketAddr) -> String {
        let mut socket = TcpStream::connect(address).expect("connects");
        socket
            .set_read_timeout(Some(crate::transactions::SOON))
            .expect("a timeout");
        socket.write_all(&self.0).expect("sends");
        let mut answer = Vec::new();
        socket.read_to_end(&mut answer).expect("is closed");
        String::from_utf8_lossy(&answer).into_owned()
    }
}

/// The client would wait for ever if the server skipped the message while it looks for a Sync.
#[test]
fn a_query_in_place_of_copy_data_ends_the_connection() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    let answer = Messages::login()
        .query("CREATE TABLE t (a int)")
        .pipeline(&["COPY t FROM STDIN"])
        .query("SELECT 1")
        .send(node.addresses().pg);
    assert!(
        answer.contains("FATAL") && answer.contains("08P01"),
        "{answer}"
    );
    node.stop().expect("stops");
}

#[test]
fn settings_in_a_pipeline_belong_to_its_transaction() {
    let folder = Folder::new();
    let node = open(&folder, 1);
    let is_guest = |label| format!("SELECT '{label} ' || (current_user = 'guest')::text");
    let answer = Messages::login()
        .query("CREATE ROLE guest")
        .query("CREATE TABLE t (a int)")
        .pipeline(&["SET LOCAL ROLE guest", &is_guest("inside")])
        .query(&is_guest("after"))
        .pipeline(&["SET ROLE guest", "SELECT 1 / 0"])
        .query(&is_guest("failed"))
        .pipeline(&["SET TRANSACTION READ ONLY", "INSERT INTO t VALUES (1)"])
        .push(b"X", b"")
        .send(node.addresses().pg);
    for expected in ["inside true", "after false", "failed false", "25006"] {
        assert!(answer.contains(expected), "no {expected} in {answer}");
    }
    node.stop().expect("stops");
}
