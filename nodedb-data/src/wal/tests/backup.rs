//! A backup copies the log while it grows.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;

use super::*;
use crate::backup::log::{FrameSink, LogCopy};
use crate::backup::make::Source;
use crate::io::backends;
use crate::io::drive;
use crate::wal::watermarks::LogWatermarks;
use nodedb_testing::TempDir;

/// Notes that a frame has arrived.
struct Arrival<'a>(&'a Cell<bool>);

impl FrameSink for Arrival<'_> {
    async fn add(
        &mut self,
        _: crate::wal::ChainId,
        _: &crate::wal::Frame,
    ) -> nodedb_types::Result<()> {
        self.0.set(true);
        Ok(())
    }
}

/// Makes one record of shard 0 durable.
async fn write(wal: &Wal<u64>, lsn: u64) {
    let header = RecordHeader {
        kind: RecordKind::Prepare,
        ..statement(lsn)[0].0
    };
    wal.append(
        &[Record {
            header,
            payload: &[7; 30_000],
        }],
        lsn,
    )
    .map_err(|refused| refused.error)
    .unwrap();
    wal.flush().await.unwrap();
}

#[test]
fn a_segment_that_begins_while_another_chain_is_copied_is_found() {
    let (_, io) = backends(None).into_iter().next().unwrap();
    let data = TempDir::new("growing");
    let begin = async {
        // The copy waits for the disk between the two older chains.
        for lsn in [1, 2] {
            let older = recover(&io, &data.0, 64 << 10).await.unwrap().wal;
            write(&older, lsn).await;
            older.close().await.unwrap();
        }
        recover(&io, &data.0, 64 << 10).await.unwrap().wal
    };
    let wal = drive::run(&io, begin).unwrap();
    let source = Source {
        data_dir: data.0.clone(),
        manifest: String::new(),
        key: None,
        database: DATABASE,
        epoch: wal.chain().id.epoch,
        shards: 1,
        log_bytes_min: 0,
        log_ends: vec![Arc::new(AtomicU64::new(0))],
        watermarks: LogWatermarks::new(1),
        is_replica: false,
    };
    let has_arrived = Cell::new(false);
    let mut sink = Arrival(&has_arrived);
    let mut copy = LogCopy::from_base(&io, &source, &[]);
    let main = async {
        let mut extending = std::pin::pin!(copy.extend(&mut sink, &[]));
        // The segments are listed before the first frame is copied.
        let has_listed = std::future::poll_fn(|context| {
            let progress = extending.as_mut().poll(context);
            assert!(progress.is_pending(), "it has ended early");
            if has_arrived.get() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        has_listed.await;
        for lsn in (3..).take_while(|_| wal.durable_end().segment() < 5) {
            write(&wal, lsn).await;
        }
        source.log_ends[0].store(wal.durable_end().to_bits(), Ordering::SeqCst);
        extending.await
    };
    let prepare: Background = Box::pin(Rc::clone(&wal).prepare_segments());
    assert!(drive::run_with(&io, main, vec![prepare]).unwrap().unwrap());
}
