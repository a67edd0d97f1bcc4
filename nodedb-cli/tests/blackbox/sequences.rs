//! Sequences and `kill -9`: a returned value is never returned again.

use std::collections::BTreeSet;

use nodedb_testing::by_level;
use tokio_postgres::Client;

use crate::server::{Folder, Server, Start};

const CLIENTS: usize = 6;
const KILLS: usize = 6;

/// Takes values by a query and by an INSERT in turn, until the server is gone.
async fn take(client: Client) -> Vec<i64> {
    let mut seen = Vec::new();
    for turn in 0.. {
        let sql = match turn % 3 {
            0 => "SELECT nextval('t_id_seq')",
            1 => "INSERT INTO t (x) VALUES (1), (2) RETURNING id",
            _ => "SELECT nextval('t_id_seq') FROM generate_series(1, 50)",
        };
        match client.query(sql, &[]).await {
            Ok(rows) => seen.extend(rows.iter().map(|row| row.get::<_, i64>(0))),
            Err(_) => break,
        }
    }
    seen
}

#[tokio::test]
async fn no_value_comes_again_after_a_kill() {
    let folder = Folder::new("sequences");
    let start = |round: usize| Start {
        cores: [2, 4, 1][round % 3],
        io: "auto",
    };
    let mut seen = BTreeSet::new();
    for round in 0..by_level(2, KILLS) {
        let server = Server::start(folder.path(), start(round));
        let client = server.connect().await;
        if round == 0 {
            let table = "CREATE TABLE t (id BIGSERIAL PRIMARY KEY, x INT)";
            client.batch_execute(table).await.expect("a table");
        }
        let kept = client.query("SELECT id FROM t", &[]).await.expect("rows");
        let kept: BTreeSet<i64> = kept.iter().map(|row| row.get(0)).collect();
        let mut taking = Vec::new();
        for _ in 0..CLIENTS {
            taking.push(tokio::spawn(take(server.connect().await)));
        }
        // Until many have been given, however fast this machine is.
        let last = "SELECT last_value FROM t_id_seq";
        let begun: i64 = client.query_one(last, &[]).await.expect("a value").get(0);
        loop {
            let now: i64 = client.query_one(last, &[]).await.expect("a value").get(0);
            if now > begun + 500 * (round as i64 + 1) {
                break;
            }
        }
        server.kill();
        for task in taking {
            for value in task.await.expect("a client ends with the server") {
                assert!(!kept.contains(&value), "{value} is the id of an old row");
                assert!(seen.insert(value), "{value} was given twice, round {round}");
            }
        }
    }
}
