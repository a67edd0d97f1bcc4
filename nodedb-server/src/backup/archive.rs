//! The continuous archive: an incremental backup that repeats by itself, with a retention.
//!
//! One thread stores the new log in each interval. Long work runs beside it, so that it does not delay the log: one thread
//! takes a base, and one removes files. In a cluster each node writes an archive of its own, as a leader or as a follower.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nodedb_bridge::port::BackupReport;
use nodedb_bridge::schedule;
use nodedb_data::backup::base::NewBase;
use nodedb_data::backup::check_wanted;
use nodedb_data::backup::contents::{CONTENTS, CONTENTS_COPY, Contents};
use nodedb_data::backup::make::{BackupWriter, Cut, Task};
use nodedb_data::backup::objects::{Objects, read_contents, remove_where};
use nodedb_data::backup::restorable::Fresh;
use nodedb_encryption::KeyId;
use nodedb_files::location::Location;
use nodedb_types::wall_time::Downtime;
use nodedb_types::{CommitTs, Failure, Result, SqlState};

use super::node::{NodeBackups, note_time, remove_garbage, report};
use super::storage::{Storage, in_use, warn_of_skipped};
use crate::bucket::receive;

/// How long a server that stops waits for the archive to store the rest of the log.
const LAST_ROUND_MAX: Duration = Duration::from_secs(10);
/// How long a server that stops waits for the archive's cancelled threads. Only a folder that hangs takes so long.
const STOP_MAX: Duration = Duration::from_secs(1);
/// How long the first write is repeated before the log says that the archive cannot be written.
const PROBE_TIME: Duration = Duration::from_secs(1);
/// How long the start of a single server waits for that write. The node of a cluster has other work, and does not wait.
const PROBE_WAIT_MAX: Duration = Duration::from_secs(3);
/// The pause before a failed round is repeated, unless the interval is shorter. It doubles with each failure.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
/// The pause before a failed base is taken again. It doubles with each failure, up to [`CLEANUP_EVERY`].
const BASE_PAUSE_MIN: Duration = Duration::from_secs(2);
/// The longest such pause while no log can be stored without a new base.
const NEEDED_BASE_PAUSE_MAX: Duration = Duration::from_secs(300);
/// Unneeded files are removed when a base expires, and at least this often.
const CLEANUP_EVERY: Duration = Duration::from_secs(3600);
/// A waiting archive notices a reloaded interval within this time.
const RELOAD_DELAY_MAX: Duration = Duration::from_secs(1);
/// How many bases one `BACKUP` statement takes to get past damaged files. The first may have been under way already.
const REPAIRS_MAX: usize = 2;
/// Failures are logged at most this often.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// A request to the archive's thread. There is at most one for each statement that waits.
enum Order {
    /// Stores the log now. The flag says whether this is like a periodic round, and not a `BACKUP`.
    Store(bool, Sender<Result<BackupReport>>),
    /// Ends the thread, which then drops the sender.
    Stop(Sender<()>),
}

/// The handle of a running archive.
pub(super) struct Archive {
    orders: Sender<Order>,
    cancelled: Arc<AtomicBool>,
}

impl Archive {
    pub fn start(
        backups: Arc<NodeBackups>,
        location: Location,
        node: Option<u64>,
    ) -> Result<Archive> {
        let storage = Storage::new(location, backups.keys.clone());
        let ((orders, received), cancelled) = (mpsc::channel(), storage.cancelled.clone());
        let archiver = Archiver {
            keys: backups.keys.ids(),
            has_new_key: false,
            backups,
            storage,
            node,
            objects: None,
            writer: None,
            has_written: false,
            refusal: None,
            new_base: None,
            taking: None,
            failed_base: None,
            cleaning: None,
            cleaned: None,
            warned: None,
        };
        let (probing, probed) = mpsc::channel::<()>();
        spawn(move || {
            archiver.probe();
            drop(probing);
            archiver.run(&received);
        })?;
        if node.is_none() && probed.recv_timeout(PROBE_WAIT_MAX) == Err(RecvTimeoutError::Timeout) {
            tracing::error!(
                detail = "its storage does not answer",
                "the archive cannot be written"
            );
        }
        Ok(Archive { orders, cancelled })
    }

    fn order_round(&self, is_periodic: bool) -> Receiver<Result<BackupReport>> {
        let (sender, result) = mpsc::channel();
        // If the thread has ended, the receiver notices.
        let _ = self.orders.send(Order::Store(is_periodic, sender));
        result
    }

    /// Waits until the archive has everything that was committed before the call.
    pub fn store_now(&self, cancelled: &AtomicBool) -> Result<BackupReport> {
        receive(&self.order_round(false), &|| check_wanted(cancelled))?
    }

    pub fn stop(&self, stores_rest: bool) {
        if stores_rest
            && !matches!(
                self.order_round(true).recv_timeout(LAST_ROUND_MAX),
                Ok(Ok(_))
            )
        {
            tracing::warn!("the archive lacks the last commits until the server starts again");
        }
        self.cancelled.store(true, Relaxed);
        let (sender, ended) = mpsc::channel();
        if self.orders.send(Order::Stop(sender)).is_ok() {
            // Nothing is ever sent.
            let _ = ended.recv_timeout(STOP_MAX);
        }
    }
}

fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<JoinHandle<T>> {
    let thread = std::thread::Builder::new().name("ndb-archive".to_owned());
    thread.spawn(work).map_err(|error| {
        let message = format!("could not start a thread for the archive: {error}");
        Failure::new(SqlState::InsufficientResources, message)
    })
}

fn join<T>(thread: JoinHandle<Result<T>>) -> Result<T> {
    let panicked = |_| Err(Failure::internal("a thread of the archive panicked"));
    thread.join().unwrap_or_else(panicked)
}

/// Fails with 53100 while the disk reserve is short. A base holds blocks that SQL must be able to free then.
fn check_space(backups: &NodeBackups) -> Result<()> {
    let message = "the archive takes no full backup while the disk is full";
    if backups.reserve.is_short() {
        Err(Failure::new(SqlState::DiskFull, message).with_hint("Free some disk space."))
    } else {
        Ok(())
    }
}

/// Takes a base, and gives it up if the disk becomes full. After a rotation of the key meanwhile, it takes it again.
fn take_base(backups: &NodeBackups, task: &Task, contents: &Contents) -> Result<NewBase> {
    let wanted = || check_wanted(&task.cancelled).and_then(|()| check_space(backups));
    loop {
        let key = backups.keys.ids().first().copied();
        let base = backups.take_base(task, contents, &wanted)?;
        // The list of a base must show which key all its files need.
        if backups.keys.ids().first() == key.as_ref() {
            return Ok(base);
        }
    }
}

/// The failure of the last base, and the pause before the next one.
struct FailedBase {
    failure: Failure,
    at: Instant,
    pause: Duration,
}

/// The state of the archive's thread.
struct Archiver {
    backups: Arc<NodeBackups>,
    /// The configured location. With a `node`, the archive is in that node's folder there.
    storage: Storage,
    node: Option<u64>,
    objects: Option<Arc<dyn Objects>>,
    /// `None` after a failure, because the list may or may not have been replaced.
    writer: Option<BackupWriter>,
    has_written: bool,
    /// The error for an archive of another history. That does not change, however much the server writes.
    refusal: Option<Failure>,
    new_base: Option<NewBase>,
    taking: Option<JoinHandle<Result<NewBase>>>,
    failed_base: Option<FailedBase>,
    cleaning: Option<JoinHandle<Result<()>>>,
    /// When the last removal of files began, and the number of the oldest base at that time.
    cleaned: Option<(Instant, u32)>,
    warned: Option<Instant>,
    /// The keys in the last round.
    keys: Vec<KeyId>,
    /// Whether the first key has changed since the last base was begun.
    has_new_key: bool,
}

impl Archiver {
    /// Logs at once if nothing can be written. A round would first wait long for the store to return.
    fn probe(&self) {
        let own = self.node.map(|id| self.storage.of_node(id));
        let storage = own.as_ref().unwrap_or(&self.storage);
        if let Err(failure) = storage.probe(&self.backups.source.data_dir, PROBE_TIME)
            && check_wanted(&storage.cancelled).is_ok()
        {
            tracing::error!(
                code = failure.sqlstate(),
                detail = failure.message(),
                hint = failure.hint(),
                "the archive cannot be written"
            );
        }
    }

    fn run(mut self, orders: &Receiver<Order>) {
        // The next round is due one interval after `since`, or after `pause_max` if that is shorter.
        let (mut since, mut pause_max, mut failures) = (Instant::now(), Duration::ZERO, 0);
        let ended = loop {
            let every = *self.backups.config.archive_every.get();
            let left = every.min(pause_max).saturating_sub(since.elapsed());
            let (is_periodic, waiting) = match orders.recv_timeout(left.min(RELOAD_DELAY_MAX)) {
                Ok(Order::Store(is_periodic, waiting)) => (is_periodic, Some(waiting)),
                Err(RecvTimeoutError::Timeout) if left > RELOAD_DELAY_MAX => continue,
                Err(RecvTimeoutError::Timeout) => (true, None),
                Ok(Order::Stop(ended)) => break Some(ended),
                Err(RecvTimeoutError::Disconnected) => break None,
            };
            (since, pause_max) = (Instant::now(), Duration::MAX);
            let stored = self.round(is_periodic);
            match &stored {
                Ok(_) if std::mem::take(&mut failures) > 0 => {
                    tracing::info!("the archive works again")
                }
                Ok(_) => {}
                Err(failure) => {
                    self.note_failure("storing the log", failure);
                    (since, pause_max) = (Instant::now(), RETRY_PAUSE_MIN * (1 << failures));
                    failures = (failures + 1).min(8_u32);
                }
            }
            // The statement may have been cancelled.
            let _ = waiting.map(|waiting| waiting.send(stored));
        };
        // The threads are cancelled. They hold the lock of a folder until they end.
        let _ = (self.taking.take().map(join), self.cleaning.take().map(join));
        drop(self);
        drop(ended);
    }

    fn note_failure(&mut self, step: &str, failure: &Failure) {
        if matches!(
            failure.code(),
            SqlState::AdminShutdown | SqlState::QueryCanceled
        ) {
            return;
        }
        let mut counts = self.backups.archive_counts();
        counts.failed += 1;
        counts.last_failed_ms = Some(self.backups.now_ms());
        drop(counts);
        if self.warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            self.warned = Some(Instant::now());
            tracing::error!(
                step,
                code = failure.sqlstate(),
                detail = failure.message(),
                hint = failure.hint(),
                "the archive has failed and will try again"
            );
        }
    }

    fn open(&mut self) -> Result<BackupWriter> {
        let own = self.node.map(|id| self.storage.of_node(id));
        let objects = match self.objects.take() {
            // Another thread still has it, and with it the lock of a folder.
            Some(objects) if Arc::strong_count(&objects) > 1 => objects,
            old => {
                drop(old);
                own.as_ref()
                    .unwrap_or(&self.storage)
                    .for_writing(&self.backups.source.data_dir)?
            }
        };
        self.objects = Some(objects.clone());
        let mut writer = self.backups.open(&self.storage, objects)?;
        if !writer.is_own_run() {
            // The files of a base in progress may be gone with the list that it was meant for.
            let _ = self.taking.take().map(join);
            // A removal that goes by that list would take the files of a new one for expired.
            let _ = self.cleaning.take().map(join);
            if let Some(new) = &self.new_base
                && !writer.is_unchanged_since(new)?
            {
                self.new_base = None;
            }
            // Two servers must not take the archive from each other in turns. The one that started later keeps it.
            if self.has_written && !writer.contents.bases.is_empty() {
                let hint = "Give each server its own archive, and restart this server.";
                return Err(in_use(writer.task.objects.location()).with_hint(hint));
            }
        }
        self.backups.adopt(&mut writer).inspect_err(|failure| {
            if failure.code() == SqlState::ObjectNotInPrerequisiteState {
                // The server that has the other history needs the lock of a folder.
                (self.objects, self.refusal) = (None, Some(failure.clone()));
            }
        })?;
        Ok(writer)
    }

    /// The last timestamp that is `--archive-keep` older than `newest`. Only time during which a server ran counts, so a
    /// wrong clock removes nothing (T1).
    fn expired_at(&self, newest: CommitTs) -> CommitTs {
        let Some(keep) = *self.backups.config.archive_keep.get() else {
            return CommitTs(0);
        };
        let (times, keep_us) = (self.backups.cores.clock.wall_times(), keep.as_micros());
        let keep_us = i64::try_from(keep_us).unwrap_or(i64::MAX);
        let aged = times.aged(keep_us, times.unix_us(newest), Downtime::Ignored);
        aged.min(newest)
    }

    /// Stores the log up to now.
    fn round(&mut self, is_periodic: bool) -> Result<BackupReport> {
        check_wanted(&self.storage.cancelled)?;
        self.refusal.clone().map_or(Ok(()), Err)?;
        let mut writer = self.writer.take().map_or_else(|| self.open(), Ok)?;
        writer.horizon = self.expired_at(self.backups.cores.clock.now());
        let sequence = writer.contents.sequence;
        let cut = if is_periodic {
            self.store(&mut writer, true)?
        } else {
            self.store_restorable(&mut writer)?
        };
        note_time(&self.backups.archived_ms, cut);
        self.backups
            .publish(&self.storage.location, &writer.contents);
        if writer.contents.sequence != sequence {
            self.backups.save_history();
            let mut counts = self.backups.archive_counts();
            counts.stored += 1;
            counts.last_stored_ms = Some(self.backups.now_ms());
        }
        if !std::mem::replace(&mut self.has_written, true) {
            // The key may have changed while the server was stopped.
            self.has_new_key |= self.backups.keys.has_met_older();
            tracing::info!(location = %writer.task.objects.location().display(), "the archive is up to date");
        }
        self.follow_keys(&mut writer)?;
        self.clean_up(&mut writer)?;
        // Log can expire only up to a base, so each period of retention gets one.
        let stored = report(&mut writer);
        let since = writer
            .contents
            .bases
            .last()
            .map_or(stored.until, |base| base.since);
        if writer.is_base_due() || since < self.expired_at(stored.until) {
            self.begin_base(&writer)?;
        }
        self.writer = Some(writer);
        Ok(stored)
    }

    /// Keeps the newest moment restorable with the keys that the operator has after a reload. A new first key makes a base
    /// due. So does the removal of a key that the newest base needs.
    fn follow_keys(&mut self, writer: &mut BackupWriter) -> Result<()> {
        let keys = self.backups.keys.ids();
        if self.keys.iter().any(|id| !keys.contains(id)) {
            self.backups.find_damage(writer, None)?;
        }
        self.has_new_key |= keys.first() != self.keys.first();
        self.keys = keys;
        // A base that is being taken has files with the old key, and resets the allowance.
        if self.has_new_key {
            writer.contents.allowance = 0;
        }
        Ok(())
    }

    /// Stores the log for a `BACKUP` statement, and takes a base if an earlier file that a restore needs is damaged.
    fn store_restorable(&mut self, writer: &mut BackupWriter) -> Result<Cut> {
        let mut fresh = Fresh::after(&writer.contents);
        fresh.base += u32::from(self.taking.is_some() || self.new_base.is_some());
        let mut repairs = 0;
        loop {
            let cut = self.store(writer, false)?;
            match self.backups.find_damage(writer, Some(fresh))? {
                None => return Ok(cut),
                Some(damage) if repairs == REPAIRS_MAX => return Err(damage),
                Some(_) => repairs += 1,
            }
            self.have_base(writer, Duration::ZERO)?;
        }
    }

    /// Waits for the base that is being taken, or takes one. See [`Archiver::check_base_allowed`] for `pause_max`.
    fn have_base(&mut self, writer: &BackupWriter, pause_max: Duration) -> Result<()> {
        self.finish_base();
        if self.new_base.is_none() {
            self.check_base_allowed(pause_max)?;
            self.note_base(take_base(&self.backups, &writer.task, &writer.contents))?;
        }
        Ok(())
    }

    fn store(&mut self, writer: &mut BackupWriter, is_periodic: bool) -> Result<Cut> {
        if self.taking.as_ref().is_some_and(JoinHandle::is_finished) {
            self.finish_base();
        }
        self.new_base.take_if(|new| !writer.lacks(new));
        let cut = match self
            .backups
            .continue_run(writer, self.new_base.as_ref(), is_periodic)?
        {
            Some(cut) => cut,
            None => {
                // A `BACKUP` statement tries at once.
                let pause_max = if is_periodic {
                    NEEDED_BASE_PAUSE_MAX
                } else {
                    Duration::ZERO
                };
                self.have_base(writer, pause_max)?;
                // If the list cannot be written, the next round uses the same base.
                let new = self.new_base.as_ref().expect("a base was taken");
                self.backups.begin_run(writer, new)?;
                self.new_base = None;
                // The base may have taken long. The moment that is reported must not be older than the call.
                let lost = || {
                    Failure::new(
                        SqlState::ObjectNotInPrerequisiteState,
                        "the log since the base is not retained",
                    )
                    .with_hint("Raise --backup-log, or free some disk space.")
                };
                self.backups
                    .continue_run(writer, None, is_periodic)?
                    .ok_or_else(lost)?
            }
        };
        self.new_base = None;
        Ok(cut)
    }

    fn begin_base(&mut self, writer: &BackupWriter) -> Result<()> {
        if self.taking.is_none() && self.check_base_allowed(Duration::MAX).is_ok() {
            let (backups, task, contents) = (
                self.backups.clone(),
                writer.task.clone(),
                writer.contents.clone(),
            );
            self.taking = Some(spawn(move || {
                schedule::low_priority();
                take_base(&backups, &task, &contents)
            })?);
            self.has_new_key = false;
        }
        Ok(())
    }

    /// Waits for the base that is being taken, if there is one.
    fn finish_base(&mut self) {
        if let Some(taken) = self.taking.take().map(join)
            && let Err(failure) = self.note_base(taken)
        {
            self.note_failure("taking a base", &failure);
        }
    }

    /// Fails while the disk is full, and during the pause after a failed base, which ends after `pause_max` at the latest.
    fn check_base_allowed(&self, pause_max: Duration) -> Result<()> {
        match &self.failed_base {
            Some(last) if last.at.elapsed() < last.pause.min(pause_max) => {
                Err(last.failure.clone())
            }
            _ => check_space(&self.backups),
        }
    }

    /// Keeps a complete base for the next list, or begins the pause after a failed one.
    fn note_base(&mut self, taken: Result<NewBase>) -> Result<()> {
        let last = self.failed_base.take();
        self.failed_base = taken.as_ref().err().map(|failure| FailedBase {
            failure: failure.clone(),
            at: Instant::now(),
            pause: last.map_or(BASE_PAUSE_MIN, |last| CLEANUP_EVERY.min(last.pause * 2)),
        });
        self.new_base = Some(taken?);
        Ok(())
    }

    /// Begins to remove unneeded files, if that is due. The list no longer names them (O4). It first checks that the
    /// newest base and its log are still there.
    fn clean_up(&mut self, writer: &mut BackupWriter) -> Result<()> {
        if let Some(Err(failure)) = self
            .cleaning
            .take_if(|thread| thread.is_finished())
            .map(join)
        {
            self.note_failure("removing expired files", &failure);
        }
        let keep = *self.backups.config.archive_keep.get();
        let every = CLEANUP_EVERY.min(keep.unwrap_or(CLEANUP_EVERY));
        let oldest = writer.contents.bases.first().map_or(0, |base| base.number);
        let is_recent = |(at, base): (Instant, u32)| base == oldest && at.elapsed() < every;
        if self.cleaning.is_some() || self.cleaned.is_some_and(is_recent) {
            return Ok(());
        }
        self.backups.find_damage(writer, None)?;
        self.cleaned = Some((Instant::now(), oldest));
        let (backups, storage, horizon) =
            (self.backups.clone(), self.storage.clone(), writer.horizon);
        let (objects, contents) = (writer.task.objects.clone(), writer.contents.clone());
        self.cleaning = Some(spawn(move || {
            schedule::low_priority();
            remove_garbage(&*objects, &contents)?;
            remove_former_nodes(&backups, &storage, horizon)
        })?);
        Ok(())
    }
}

/// On a leader, removes the archives of nodes that have left the cluster, once all their moments are before `horizon`.
fn remove_former_nodes(backups: &NodeBackups, storage: &Storage, horizon: CommitTs) -> Result<()> {
    let members = backups.cores.run(&storage.cancelled, |worker| async move {
        let cluster = worker.node.cluster().filter(|cluster| cluster.is_leading());
        Ok(cluster.map(|cluster| cluster.raft.nodes()))
    })?;
    let Some(members) = members else {
        return Ok(());
    };
    for id in storage.nodes()? {
        let former = storage.of_node(id);
        if members.iter().any(|member| member.id == id) {
            continue;
        }
        let read = read_contents(&*former.for_reading()?).inspect_err(warn_of_skipped);
        let Ok(Some(list)) = read else {
            continue;
        };
        let contents = list.contents;
        if contents.database == backups.source.database
            && contents.runs.iter().all(|run| run.until < horizon)
        {
            let objects = former.for_writing(&backups.source.data_dir)?;
            // The empty list stays until the files are gone, so that an interrupted removal is repeated.
            let empty = Contents::new(contents.database).encode().into_bytes();
            objects.delete(&[CONTENTS_COPY.to_owned()])?;
            objects.replace(CONTENTS, empty, list.version.as_deref())?;
            remove_where(&*objects, |_, _| true)?;
            objects.delete(&[format!("{CONTENTS}.probe"), CONTENTS.to_owned()])?;
        }
    }
    Ok(())
}
