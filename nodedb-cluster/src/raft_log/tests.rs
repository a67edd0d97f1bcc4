//! openraft's storage suite on the log, and what a start makes of torn and damaged files.

use std::fs;
use std::sync::atomic::AtomicU32;

use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::alias::SnapshotMetaOf;
use openraft::{EntryPayload, RaftSnapshotBuilder, StorageError};

use super::*;
use crate::link::{Blob, Body, Command};
use crate::machine::{Snapshot, snapshot_at};
use crate::types::{LeaderId, Members};

/// A folder that is removed with this.
struct Folder(PathBuf);

impl Folder {
    fn new() -> Folder {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let dir = std::env::temp_dir().join(format!("ndb-raft-{}-{count}", std::process::id()));
        fs::create_dir_all(&dir).expect("a folder");
        Folder(dir)
    }

    fn open(&self) -> io::Result<RaftLog> {
        RaftLog::open(&self.0, &self.outside(), None)
    }

    fn outside(&self) -> PathBuf {
        self.0.join("outside")
    }

    fn change(&self, segment: u32, change: impl FnOnce(&mut Vec<u8>)) {
        let file = segment::path(&self.0, segment);
        let mut bytes = fs::read(&file).expect("the segment");
        change(&mut bytes);
        fs::write(file, bytes).expect("the segment");
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// The suite needs a state machine that applies at once, and the real one leaves that to the cores.
#[derive(Clone, Default)]
struct Memory(Arc<Mutex<[Position; 2]>>);

impl RaftStateMachine<Types> for Memory {
    type SnapshotData = Position;
    type SnapshotBuilder = Memory;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Members)> {
        let [applied, _] = &*lock(&self.0);
        Ok((applied.log_id, (*applied.members).clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            lock(&self.0)[0].advance(&entry);
            responder
                .into_iter()
                .for_each(|responder| responder.send(()));
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Memory {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMetaOf<Types>,
        at: Position,
    ) -> io::Result<()> {
        *lock(&self.0) = [at.clone(), at];
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let saved = lock(&self.0)[1].clone();
        Ok(saved.log_id.is_some().then(|| snapshot_at(saved)))
    }
}

impl RaftSnapshotBuilder<Types> for Memory {
    type SnapshotData = Position;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let [applied, saved] = &mut *lock(&self.0);
        *saved = applied.clone();
        Ok(snapshot_at(saved.clone()))
    }
}

struct Builder;

impl StoreBuilder<Types, RaftLog, Memory, Folder> for Builder {
    async fn build(&self) -> Result<(Folder, RaftLog, Memory), StorageError<Types>> {
        let folder = Folder::new();
        let log = folder.open().expect("an empty log");
        Ok((folder, log, Memory::default()))
    }
}

#[tokio::test]
async fn the_storage_suite_of_openraft_passes() {
    Suite::test_all(Builder).await.expect("the suite passes");
}

fn id(term: u64, index: u64) -> LogId {
    LogId::new(LeaderId { term, node_id: 1 }, index)
}

fn entry(term: u64, index: u64, bytes: usize) -> Entry {
    let step = Command::Step {
        tenure: term,
        number: index,
        ceiling: 2,
        closed: 1,
        body: Body::Records(Blob(vec![index as u8; bytes].into())),
    };
    Entry {
        log_id: id(term, index),
        payload: EntryPayload::Normal(step),
    }
}

/// Each entry has a sync of its own.
async fn append(log: &RaftLog, term: u64, indexes: Range<u64>, bytes: usize) {
    for index in indexes {
        let (done, written) = durable();
        log.add([entry(term, index, bytes)], done);
        written.wait().await.expect("it is written");
    }
}

#[tokio::test]
async fn a_start_finds_what_was_appended_truncated_and_purged() {
    let folder = Folder::new();
    let mut log = folder.open().expect("a log");
    log.save_vote(&Vote::new(2, 3)).await.expect("a vote");
    append(&log, 1, 0..20, 1 << 20).await;
    log.truncate_after(Some(id(1, 14)))
        .await
        .expect("a truncation");
    append(&log, 2, 15..18, 10).await;
    assert_eq!((log.segment_end(6), log.segment_end(9)), (None, Some(7)));
    log.purge(id(1, 9)).await.expect("a purge");
    log.close();
    assert_eq!(segment::list(&folder.0).expect("a list"), [2, 3]);
    let log = folder.open().expect("a log");
    let old = (10..15).map(|index| entry(1, index, 1 << 20));
    let expected: Vec<Entry> = old
        .chain((15..18).map(|index| entry(2, index, 10)))
        .collect();
    assert!(log.read(0..100, u64::MAX).await.expect("entries") == expected);
    assert_eq!(log.read_some(10..100).await.expect("entries").len(), 1);
    assert_eq!(log.marks().vote, Some(Vote::new(2, 3)));
    let terms = [8, 9, 14, 15, 17, 18].map(|index| log.id_at(index).map(|id| id.leader_id.term));
    assert_eq!(terms, [None, Some(1), Some(1), Some(2), Some(2), None]);
}

#[tokio::test]
async fn an_encrypted_log_shows_no_entry() {
    let (folder, key) = (Folder::new(), Key::random());
    let open = |key| RaftLog::open(&folder.0, &folder.outside(), key);
    let log = open(Some(&key)).expect("a log");
    append(&log, 1, 1..4, 100).await;
    log.close();
    let stored = fs::read(segment::path(&folder.0, 1)).expect("the segment");
    assert!(memchr::memmem::find(&stored, &[2; 16]).is_none());
    let other = Key::random();
    assert!(open(Some(&other)).is_err());
    let log = open(Some(&key)).expect("a log");
    let expected = Vec::from_iter((1..4).map(|index| entry(1, index, 100)));
    assert!(log.read(0..100, u64::MAX).await.expect("entries") == expected);
}

#[test]
fn a_committed_entry_has_the_next_index_and_no_lower_term() {
    let mut position = Position::default();
    position.advance(&entry(2, 5, 0));
    let follows = |(term, index)| position.check_next(&entry(term, index, 0)).is_ok();
    assert_eq!([(2, 6), (3, 6)].map(follows), [true; 2]);
    assert_eq!([(2, 5), (2, 7), (1, 6)].map(follows), [false; 3]);
}

#[test]
fn the_tail_has_only_the_steps_that_count() {
    let step = |tenure: u64, number: u64, byte: u8| Command::Step {
        tenure,
        number,
        ceiling: 2,
        closed: 1,
        body: Body::Records(Blob(vec![byte].into())),
    };
    let begin = |tenure: u64| Command::Begin { tenure, ceiling: 2 };
    // `b` follows a gap, and `c` is of an older tenure.
    let commands = [
        begin(7),
        step(7, 1, b'a'),
        step(7, 3, b'b'),
        begin(8),
        step(7, 1, b'c'),
        step(8, 1, b'd'),
    ];
    let entries = commands.into_iter().zip(1..).map(|(command, index)| Entry {
        log_id: id(1, index),
        payload: EntryPayload::Normal(command),
    });
    let folder = Folder::new();
    let log = folder.open().expect("a log");
    let (done, written) = durable();
    log.add(entries, done);
    written.block().expect("it is written");
    log.close();
    let tail = LogTail::open(&folder.0, None).expect("a whole log");
    assert_eq!(tail.records(0).expect("a batch"), Some(b"ad".to_vec()));
    assert!(tail.records(1).expect("the end").is_none());
}

/// A log of five entries, and where each of them is.
async fn five() -> (Folder, Vec<usize>) {
    let folder = Folder::new();
    let log = folder.open().expect("a log");
    append(&log, 1, 0..5, 100).await;
    log.close();
    let offsets = lock(&log.0.state)
        .places
        .iter()
        .map(|p| p.offset as usize)
        .collect();
    (folder, offsets)
}

#[tokio::test]
async fn a_torn_end_is_dropped_for_good() {
    let (folder, offsets) = five().await;
    folder.change(1, |bytes| bytes[offsets[4] + 50] ^= 1);
    for file in [folder.0.join(synced::NAME), folder.outside()] {
        let before_last = synced::open(&file).expect("it is there");
        synced::write(&before_last, 1 << 32 | offsets[4] as u64).expect("it is written");
    }
    let log = folder.open().expect("a log");
    assert_eq!(log.last_log_id(), Some(id(1, 3)));
    append(&log, 2, 4..5, 7).await;
    log.close();
    assert_eq!(folder.open().expect("a log").last_log_id(), Some(id(2, 4)));
}

#[tokio::test]
async fn damage_is_not_taken_for_a_torn_end() {
    let is_damaged = |folder: &Folder| {
        folder
            .open()
            .is_err_and(|e| e.kind() == io::ErrorKind::InvalidData)
    };
    let (flipped, offsets) = five().await;
    flipped.change(1, |bytes| bytes[offsets[2] + 50] ^= 1);
    let (cut, _) = five().await;
    cut.change(1, |bytes| bytes.truncate(offsets[3]));
    let (continued, _) = five().await;
    let log = continued.open().expect("a log");
    append(&log, 1, 5..6, 7).await;
    log.close();
    continued.change(1, |bytes| bytes[offsets[4] + 50] ^= 1);
    for folder in [&flipped, &cut, &continued] {
        std::fs::remove_file(folder.0.join(synced::NAME)).expect("it is there");
        std::fs::remove_file(folder.outside()).expect("it is there");
        assert!(is_damaged(folder));
    }
    let (last, _) = five().await;
    last.change(1, |bytes| bytes[offsets[4] + 50] ^= 1);
    let (removed, _) = five().await;
    std::fs::remove_file(segment::path(&removed.0, 1)).expect("it is there");
    // The whole folder is older than the data beside it.
    let (older, _) = five().await;
    older.change(1, |bytes| bytes[offsets[4]..].fill(0));
    std::fs::remove_file(older.0.join(synced::NAME)).expect("it is there");
    assert_eq!([&last, &removed, &older].map(is_damaged), [true; 3]);
}

/// openraft's types are stored as serde sees them, so another version of it could change the format.
#[test]
fn the_bytes_of_version_1_stay_the_same() {
    let nodes = [1, 2].map(|id| (id, crate::version::NodeRecord::default()));
    let members =
        openraft::Membership::new(vec![[1].into()], std::collections::BTreeMap::from(nodes));
    let members = members.expect("members");
    let mut saved = Position::default();
    saved.advance(&Entry {
        log_id: id(3, 4),
        payload: EntryPayload::Membership(members),
    });
    let marks = Marks {
        vote: Some(Vote::new_committed(3, 1)),
        purged: Some(id(2, 3)),
        saved,
    };
    let bytes = [Record::Entry(entry(3, 5, 2)), Record::Marks(marks)];
    let bytes = bytes.map(|record| crate::types::encode(&record, Vec::new()));
    let marks = [
        3, 1, 3, 1, 1, 1, 2, 1, 3, 1, 3, 1, 4, 1, 3, 1, 4, 1, 1, 1, 2, 1, 0, 2, 0, 2, 0, 0, 0,
    ];
    assert_eq!(
        bytes,
        [&[1, 3, 1, 5, 1, 1, 3, 5, 2, 1, 0, 2, 5, 5][..], &marks]
    );
}
