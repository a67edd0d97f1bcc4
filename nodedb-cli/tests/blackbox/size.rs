//! What rows take on disk once a checkpoint has written them.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::server::{Folder, Server, Start};

const ROWS: u64 = 60_000;
/// For a row of 72 bytes without anything that repeats itself: PostgreSQL takes 132.
const ROW_BYTES_MAX: u64 = 115;
/// Of a core's log after a checkpoint: the segment with its last record, the one in use, the next one
/// and the spare one.
const LOG_BYTES_MAX: u64 = 13 << 20;

/// Bytes that the files of a folder take.
fn taken(folder: &Path) -> u64 {
    let files = std::fs::read_dir(folder).expect("the folder");
    let blocks = |file: std::io::Result<std::fs::DirEntry>| {
        let file = file.expect("an entry").metadata();
        file.expect("its size").blocks() * 512
    };
    files.map(blocks).sum()
}

#[tokio::test]
async fn rows_take_less_than_in_postgresql_and_the_log_goes() {
    let folder = Folder::new("size");
    let start = Start {
        cores: 2,
        io: "auto",
    };
    // The system's tables take the same whatever the rows are.
    assert!(Server::start(folder.path(), start).terminate().success());
    let empty = taken(&folder.path().join("store"));
    let server = Server::start(folder.path(), start);
    let client = server.connect().await;
    let rows = format!(
        "INSERT INTO t SELECT i, i * 7919 % 1000003, substr(md5(i::text) || md5((-i)::text), 1, 60) \
         FROM generate_series(1, {ROWS}) AS g(i)"
    );
    for sql in [
        "CREATE TABLE t (id BIGINT PRIMARY KEY, n INT, s TEXT)",
        &rows,
    ] {
        client.simple_query(sql).await.expect(sql);
    }
    assert!(server.terminate().success());
    let store = taken(&folder.path().join("store")) - empty;
    assert!(store < ROWS * ROW_BYTES_MAX, "{} bytes a row", store / ROWS);
    let log = taken(&folder.path().join("wal"));
    assert!(log <= 2 * LOG_BYTES_MAX, "{log} bytes of log");
    let server = Server::start(folder.path(), start);
    let client = server.connect().await;
    let found = client
        .query_one("SELECT count(*), sum(length(s)) FROM t", &[])
        .await;
    let found = found.expect("the rows");
    let (rows, letters): (i64, i64) = (found.get(0), found.get(1));
    assert_eq!((rows as u64, letters as u64), (ROWS, 60 * ROWS));
}
