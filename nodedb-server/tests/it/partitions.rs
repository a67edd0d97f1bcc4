//! Partitioned tables across sessions. `slt/session/partitions.slt` has what one session can show.

use tokio::time::timeout;

use crate::node::{Folder, block_on, connect, open};
use crate::transactions::{SOON, run};

const TABLES: &str = "CREATE TABLE t (id int PRIMARY KEY, n int) PARTITION BY RANGE (id);
    CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (1000);
    CREATE TABLE high PARTITION OF t FOR VALUES FROM (1000) TO (2000)";

#[test]
fn a_slow_write_ends_while_the_catalog_keeps_changing() {
    let folder = Folder::new();
    let node = open(&folder, 2);
    block_on(async {
        let (writer, other) = (connect(&node).await, connect(&node).await);
        run(&writer, TABLES).await;
        let write = run(&writer, "INSERT INTO t SELECT 1, 1 FROM pg_sleep(0.3)");
        let change = async {
            loop {
                run(&other, "CREATE TABLE u (a int)").await;
                run(&other, "DROP TABLE u").await;
            }
        };
        let (write, change) = (std::pin::pin!(write), std::pin::pin!(change));
        let first = timeout(SOON, futures::future::select(write, change)).await;
        assert!(first.is_ok(), "the write is repeated without end");
    });
}

#[test]
fn a_reader_sees_each_moving_row_once() {
    let folder = Folder::new();
    let node = open(&folder, 4);
    block_on(async {
        let (mover, reader) = (connect(&node).await, connect(&node).await);
        run(&mover, TABLES).await;
        run(
            &mover,
            "INSERT INTO t SELECT g * 40, 1 FROM generate_series(0, 49) g",
        )
        .await;
        let moves = async {
            for _ in 0..30 {
                run(&mover, "UPDATE t SET id = (id + 1001) % 2000").await;
            }
        };
        let reads = async {
            loop {
                let count = reader.query_one("SELECT sum(n) FROM t", &[]).await;
                assert_eq!(count.unwrap().get::<_, i64>(0), 50);
            }
        };
        futures::future::select(std::pin::pin!(moves), std::pin::pin!(reads)).await;
    });
}
