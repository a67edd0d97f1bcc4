//! The encrypting backend, on a simulated disk and on the real one.

use nodedb_testing::TempDir;

use super::*;
use crate::io::sim::{SimDisk, TearVariant};
use crate::io::threads::ThreadIo;
use crate::io::{IoHandle, OpenMode, drive};

const MARK: &[u8; 16] = b"a marked secret!";

fn marked(len: usize) -> AlignedBuf {
    let mut buf = AlignedBuf::zeroed(len);
    for (byte, mark) in buf.iter_mut().zip(MARK.iter().cycle()) {
        *byte = *mark;
    }
    buf
}

fn has_mark(bytes: &[u8]) -> bool {
    bytes.windows(MARK.len()).any(|window| window == MARK)
}

#[test]
fn the_disk_has_only_ciphertext() {
    let dir = TempDir::new("encrypted");
    let threads = Box::new(ThreadIo::new(None).unwrap());
    let io = IoHandle::new(EncryptedIo::wrap(threads, Some(&Key::random())));
    let (path, large) = (dir.0.join("shard-000.data"), 1 << 20);
    let script = async {
        let file = io.open(&*path, OpenMode::CREATE_NEW.direct()).await?;
        for (offset, len) in [(0, 4096), (8192, large), (0, 0)] {
            let (written, buf) = io.write_synced(file, offset, marked(len)).await;
            written?;
            assert!(buf[..] == marked(len)[..], "the caller's buffer stays");
        }
        io.close(file).await?;
        io.read_file(path.clone()).await
    };
    let read = drive::run(&io, script).unwrap().unwrap().unwrap();
    assert!(read == [&marked(4096)[..], &[0; 4096][..], &marked(large)[..]].concat());
    let stored = std::fs::read(&path).unwrap();
    assert!(stored.len() == read.len() && !has_mark(&stored));
    assert_eq!(io.in_flight(), 0);
}

#[test]
fn what_cannot_be_encrypted_is_not_written() {
    let disk = SimDisk::encrypted(1);
    let io = IoHandle::new(disk.backend());
    let script = async {
        let file = io.open("/new-kind", OpenMode::CREATE_NEW).await.unwrap();
        for (offset, len) in [(0, 100), (100, 512)] {
            let (written, buf) = io.write(file, offset, marked(len)).await;
            let kind = written.unwrap_err().kind;
            assert_eq!((kind, buf.len()), (IoErrorKind::Os(libc::EINVAL), len));
        }
        let closing = io.submit(IoOp::Close { file });
        let (written, _) = io.write(file, 0, marked(512)).await;
        assert_eq!(written.unwrap_err().kind, IoErrorKind::NotOpen);
        closing.await.result.unwrap();
        let plain = io.open("/backed-up.new", OpenMode::CREATE_NEW).await;
        io.write(plain.unwrap(), 0, marked(100)).await.0.unwrap();
    };
    drive::run(&io, script).unwrap();
    assert_eq!(disk.content("/new-kind"), Some(Vec::new()));
    assert!(has_mark(&disk.content("/backed-up.new").unwrap()));
}

#[test]
fn an_open_file_takes_the_key_of_its_new_name() {
    let io = IoHandle::new(SimDisk::encrypted(2).backend());
    let script = async {
        let file = io.open("/spare.log", OpenMode::CREATE_NEW).await?;
        io.write(file, 0, AlignedBuf::zeroed(8192)).await.0?;
        io.rename("/spare.log", "/segment.log").await?;
        io.write(file, 0, marked(4096)).await.0?;
        io.read_file("/segment.log".into()).await
    };
    let read = drive::run(&io, script).unwrap().unwrap().unwrap();
    assert!(read == [&marked(4096)[..], &[0; 4096][..]].concat());
}

#[test]
fn a_torn_write_leaves_old_and_new_sectors() {
    for seed in 0..20 {
        let disk = SimDisk::encrypted(seed);
        let io = IoHandle::new(disk.backend());
        let script = async {
            let file = io.open("/segment.log", OpenMode::CREATE_NEW).await?;
            io.write_synced(file, 0, AlignedBuf::zeroed(8192)).await.0?;
            io.sync_dir("/").await?;
            io.write(file, 0, marked(8192)).await.0
        };
        drive::run(&io, script).unwrap().unwrap();
        disk.crash_now();
        disk.restart(TearVariant::Subset);
        let io = IoHandle::new(disk.backend());
        let read = drive::run(&io, io.read_file("/segment.log".into()));
        for sector in read.unwrap().unwrap().unwrap().chunks(SECTOR_BYTES) {
            assert!(*sector == [0; SECTOR_BYTES] || *sector == marked(SECTOR_BYTES)[..]);
        }
    }
}

#[test]
fn a_large_write_takes_several_turns() {
    let disk = SimDisk::encrypted(3);
    let io = IoHandle::new(disk.backend());
    let file = drive::run(&io, io.open("/shard.data", OpenMode::CREATE_NEW));
    let write = io.submit(IoOp::Write {
        file: file.unwrap().unwrap(),
        offset: 0,
        buf: marked(8 * REAP_BYTES),
        sync: false,
    });
    for _ in 0..8 {
        assert_eq!((io.poll(), io.in_flight()), (0, 1));
    }
    assert_eq!(disk.content("/shard.data"), Some(Vec::new()));
    drive::run(&io, write).unwrap().result.unwrap();
}
