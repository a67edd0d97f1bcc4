//! A replication connection that reads `pgoutput` (L1 to L3). `oracles/replication/` has PostgreSQL's own clients.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use bytes::{Buf, Bytes};
use nodedb_server::Node;
use nodedb_types::replication::PgLsn;
use nodedb_types::replication::pgoutput::{Field, Message, Row};
use nodedb_types::replication::stream::{FromPublisher, StatusUpdate};

use crate::node::{Folder, open};

struct Connection(TcpStream);

impl Connection {
    fn new(node: &Node) -> Connection {
        let mut own = Connection(TcpStream::connect(node.addresses().pg).expect("connects"));
        let timeout = Some(Duration::from_secs(120));
        own.0.set_read_timeout(timeout).expect("a timeout");
        own.send(
            b"",
            b"\0\x03\0\0user\0me\0database\0nodedb\0replication\0database\0\0",
        );
        own.result().expect("logs in");
        own
    }

    fn send(&mut self, kind: &[u8], body: &[u8]) {
        let length = (body.len() as u32 + 4).to_be_bytes();
        self.0
            .write_all(&[kind, &length, body].concat())
            .expect("sends");
    }

    fn receive(&mut self) -> (u8, Bytes) {
        let mut head = [0; 5];
        self.0.read_exact(&mut head).expect("a message");
        let [kind, length @ ..] = head;
        let mut body = vec![0; u32::from_be_bytes(length) as usize - 4];
        self.0.read_exact(&mut body).expect("its body");
        (kind, body.into())
    }

    /// Reads until the server is ready or streams. Returns the fields of all rows, or an SQLSTATE.
    fn result(&mut self) -> Result<Vec<String>, String> {
        let (mut fields, mut code) = (Vec::new(), None);
        loop {
            match self.receive() {
                (b'D', mut row) => fields.extend((0..row.get_u16()).map(|_| {
                    let length = usize::try_from(row.get_i32()).unwrap_or(0);
                    text(&row.split_to(length))
                })),
                (b'E', error) => {
                    let mut parts = error.split(|byte| *byte == 0);
                    code = parts.find_map(|own| own.strip_prefix(b"C")).map(text);
                }
                (b'Z' | b'W', _) => return code.map_or(Ok(fields), Err),
                _ => {}
            }
        }
    }

    fn ask(&mut self, command: &str) -> Result<Vec<String>, String> {
        self.send(b"Q", format!("{command}\0").as_bytes());
        self.result()
    }

    fn run(&mut self, command: &str) -> Vec<String> {
        self.ask(command).expect(command)
    }

    fn start(&mut self) {
        self.run("START_REPLICATION SLOT s LOGICAL 0/0 (proto_version '1', publication_names 'p')");
    }

    /// Reads one commit. Returns its changes as text, and its end.
    fn commit(&mut self) -> (Vec<String>, PgLsn) {
        let mut changes = Vec::new();
        loop {
            let (kind, body) = self.receive();
            assert_eq!(kind, b'd', "{body:?}");
            let FromPublisher::Data { payload, .. } = FromPublisher::decode(body).expect("data")
            else {
                continue;
            };
            changes.push(match Message::decode(payload).expect("a message") {
                Message::Commit { end, .. } => return (changes, end),
                Message::Relation(own) => format!("table {}", own.name),
                Message::Insert { new, .. } => format!("insert {}", values(&new)),
                Message::Update { new, .. } => format!("update {}", values(&new)),
                Message::Delete { old, .. } => format!("delete {}", values(&old.into_row())),
                Message::Truncate { .. } => "truncate".to_owned(),
                _ => continue,
            });
        }
    }

    /// Confirms `lsn`, and ends the stream.
    fn stop_at(&mut self, lsn: PgLsn) {
        let mut body = Vec::new();
        let update = StatusUpdate {
            written: lsn,
            flushed: lsn,
            applied: lsn,
            sent_us: 0,
            wants_reply: false,
        };
        update.encode(&mut body);
        self.send(b"d", &body);
        self.send(b"c", b"");
        self.result().expect("the stream ends");
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn values(row: &Row) -> String {
    let value = |field: &Field| match field {
        Field::Text(bytes) => text(bytes),
        _ => "-".to_owned(),
    };
    Vec::from_iter(row.iter().map(value)).join(",")
}

#[test]
fn a_slot_goes_on_from_its_snapshot_and_after_a_restart() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    let (mut writer, mut reader) = (Connection::new(&node), Connection::new(&node));
    writer.run("CREATE TABLE t (id int PRIMARY KEY); CREATE PUBLICATION p FOR TABLE t; INSERT INTO t VALUES (1)");
    let slot = reader.run("CREATE_REPLICATION_SLOT s LOGICAL pgoutput");
    writer.run("INSERT INTO t VALUES (2)");
    writer.run("BEGIN ISOLATION LEVEL REPEATABLE READ");
    writer.run(&format!("SET TRANSACTION SNAPSHOT '{}'", slot[2]));
    assert_eq!(writer.run("SELECT id FROM t; COMMIT"), ["1"]);
    reader.start();
    let (changes, first) = reader.commit();
    assert_eq!(changes, ["table t", "insert 2"]);
    assert!(Some(first) > PgLsn::parse(&slot[1]));
    assert_eq!(
        writer.ask("DROP_REPLICATION_SLOT s"),
        Err("55006".to_owned())
    );
    writer.run("INSERT INTO t VALUES (3)");
    let (_, second) = reader.commit();
    // An LSN within a commit does not confirm it.
    reader.stop_at(PgLsn(second.0 - 1));
    drop((reader, writer));
    node.stop().expect("stops");

    let node = open(&folder, 1);
    let mut reader = Connection::new(&node);
    reader.start();
    let (changes, again) = reader.commit();
    assert_eq!(changes, ["table t", "insert 3"]);
    assert_eq!(again, second);
    drop(reader);
    node.stop().expect("stops");
}

#[test]
fn a_publication_selects_rows_and_columns_as_of_each_commit() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    let mut own = Connection::new(&node);
    for command in [
        "CREATE TABLE t (id int PRIMARY KEY, n int, secret text) PARTITION BY RANGE (id)",
        "CREATE TABLE part PARTITION OF t DEFAULT; CREATE TABLE other (id int)",
        "CREATE PUBLICATION p FOR TABLE t (id, n) WHERE (n > 0) WITH (publish_via_partition_root)",
        "CREATE_REPLICATION_SLOT s TEMPORARY LOGICAL pgoutput NOEXPORT_SNAPSHOT",
        "INSERT INTO other VALUES (1)",
        "INSERT INTO t VALUES (1, 0, 'a'), (2, 1, 'b')",
        "UPDATE t SET n = 1 - n",
        "UPDATE t SET n = 2 WHERE id = 1",
        "TRUNCATE t",
        "ALTER PUBLICATION p SET TABLE other",
        "INSERT INTO t VALUES (3, 3, 'c')",
        "INSERT INTO other VALUES (2)",
    ] {
        own.run(command);
    }
    own.start();
    for expected in [
        "insert 2,1",
        "delete 2,-; insert 1,1",
        "update 1,2",
        "truncate",
        "insert 2",
    ] {
        let (mut changes, _) = own.commit();
        changes.retain(|own| !matches!(own.as_str(), "table t" | "table other"));
        assert_eq!(changes.join("; "), expected);
    }
    drop(own);
    node.stop().expect("stops");
}
