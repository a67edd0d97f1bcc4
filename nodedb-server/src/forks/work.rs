//! The work of a statement on one fork, on a thread of its own.
//!
//! A fork is reserved first, so at most one thread changes its directory, and the forks bound the threads (B1). The thread
//! needs an ordinary priority: while it clones, it holds a lock of the file system that the source's cores need (F4). A
//! thread inherits its priority, and a schedule runs with a low one. So the supervisor starts it.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use futures::channel::oneshot;
use nodedb_data::backup::check_wanted;
use nodedb_transaction::node::forks::{
    AsOf, Change, Fork, Forks, MEMBER_VALIDITY_US_MAX, Request, Work, owns,
};
use nodedb_transaction::shutdown;
use nodedb_types::access::Authority;
use nodedb_types::wall_time::shown;
use nodedb_types::{Failure, Result, RoleId, SqlState};

use super::folder::{link_models, share_blocks, store_bytes};
use super::record::Record;
use super::supervisor::{PROCESS_POLL, Supervisor};
use super::{Entry, NodeForks};
use crate::backup::{ForkTarget, Moment};
use crate::data_dir::io;
use crate::planted;

/// What the list of forks shows of a [`Reservation`].
pub(super) struct Reserved {
    pub change: Change,
    pub cancelled: Arc<AtomicBool>,
    /// One sender for each `DROP FORK` that waits for its end. Nothing is ever sent.
    pub droppers: Vec<oneshot::Sender<()>>,
    /// The size of the copy that is being made, once it is known.
    claimed_bytes: u64,
}

/// The exclusive right to make one change to a fork. Dropping it takes the lock of the forks.
pub(super) struct Reservation {
    forks: Arc<NodeForks>,
    name: String,
    change: Change,
    cancelled: Arc<AtomicBool>,
    /// Whether the fork has a directory. Without one, it leaves the list when the reservation ends.
    exists: bool,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.exists {
            self.with_entry(|entry| entry.reserved = None);
        } else {
            self.forks.lock().forks.remove(&self.name);
        }
    }
}

/// Cancels the work when nobody waits for it any more.
struct Waiting(Arc<AtomicBool>);

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

pub(super) fn spawn(work: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>> {
    let thread = std::thread::Builder::new().name("ndb-forks".to_owned());
    thread.spawn(work).map_err(|error| {
        let message = format!("could not start a thread for forks: {error}");
        Failure::new(SqlState::InsufficientResources, message)
    })
}

/// Fails with 22023 if a role that is no superuser would keep the data of a fork for more than a week (F5).
pub(super) fn check_renewal(record: &Record, who: &Authority, until_us: i64) -> Result<()> {
    let limit_us = record.created_us.saturating_add(MEMBER_VALIDITY_US_MAX);
    if who.is_superuser || until_us <= limit_us {
        return Ok(());
    }
    let message = format!("this fork must expire by {}", shown(limit_us));
    Err(Failure::new(SqlState::InvalidParameterValue, message)
        .with_detail(
            "Only a superuser can keep a fork for more than a week after it was created or reset.",
        )
        .with_hint("Specify a shorter time, or reset the fork first."))
}

/// Returns the work of a `DROP FORK` that finds its fork reserved. It cancels that work, and drops what is left.
pub(super) fn drop_afterwards(forks: Arc<NodeForks>, request: Request) -> Work {
    Box::pin(async move {
        let (sender, ended) = oneshot::channel();
        cancel_for_drop(&forks, &request, sender);
        // The end of the reservation drops the sender.
        let _ = ended.await;
        let work = match forks.reserve(request) {
            Err(failure) if failure.code() == SqlState::UndefinedObject => return Ok(None),
            work => work?,
        };
        work.await
    })
}

fn cancel_for_drop(forks: &NodeForks, request: &Request, dropper: oneshot::Sender<()>) {
    let mut state = forks.lock();
    // Another role may have taken the name since the request was checked.
    if let Some(entry) = state.forks.get_mut(&request.name)
        && owns(&request.by, RoleId(entry.record.owner))
        && let Some(reserved) = &mut entry.reserved
    {
        reserved.cancelled.store(true, Ordering::Relaxed);
        reserved.droppers.retain(|other| !other.is_canceled());
        reserved.droppers.push(dropper);
    }
}

impl Reservation {
    /// Reserves the fork `name`, whose entry in `forks` is `entry`.
    pub fn new(
        forks: &Arc<NodeForks>,
        name: &str,
        entry: &mut Entry,
        change: Change,
    ) -> Reservation {
        assert!(entry.reserved.is_none(), "a fork has one reservation");
        let cancelled = Arc::<AtomicBool>::default();
        entry.reserved = Some(Reserved {
            change,
            cancelled: cancelled.clone(),
            droppers: Vec::new(),
            claimed_bytes: 0,
        });
        Reservation {
            forks: forks.clone(),
            name: name.to_owned(),
            change,
            cancelled,
            exists: !matches!(change, Change::Create { .. }),
        }
    }

    pub fn into_work(self) -> Work {
        Box::pin(async move {
            let _waiting = Waiting(self.cancelled.clone());
            let (sender, result) = oneshot::channel();
            // The reservation ends before the answer, so the client's next statement gets the fork. The client may be gone.
            let forks = self.forks.clone();
            forks.hand_to_supervisor(Box::new(move || drop(sender.send(self.run()))))?;
            let message = "the thread of a fork could not start, or ended unexpectedly";
            let lost = |_| Failure::new(SqlState::InsufficientResources, message);
            result.await.map_err(lost)?
        })
    }

    fn with_entry<T>(&self, change: impl FnOnce(&mut Entry) -> T) -> T {
        let mut state = self.forks.lock();
        let entry = state.forks.get_mut(&self.name);
        change(entry.expect("a reserved fork stays in the list"))
    }

    /// Makes the change. Returns the fork as it is afterwards.
    pub fn run(mut self) -> Result<Option<Fork>> {
        let done = match self.change {
            Change::Create { as_of, valid_us } => self.create(as_of, valid_us),
            Change::Reset => self.reset(),
            Change::Renew { valid_us } => self.renew(valid_us),
            Change::Drop => self.remove(),
        };
        // If a reset could rename neither directory, the next start needs them.
        let is_between = self.exists && !self.forks.folder.of(&self.name).exists();
        let removed = (!is_between).then(|| self.forks.folder.remove_aside(&self.name));
        let done = done.and(removed.unwrap_or(Ok(())));
        done.map_err(|failure| self.explain(failure))?;
        let state = self.forks.lock();
        let describe = || (self.forks).describe(&state, &self.name, &state.forks[&self.name]);
        Ok(self.exists.then(describe))
    }

    /// Replaces the error of a cancellation that the client has not asked for with its reason.
    fn explain(&self, failure: Failure) -> Failure {
        if failure.code() != SqlState::QueryCanceled {
            return failure;
        }
        if matches!(self.forks.lock().supervisor, Supervisor::Stopped) {
            return shutdown::stopping();
        }
        let has_droppers = |own: &Reserved| !own.droppers.is_empty();
        if self.with_entry(|entry| entry.reserved.as_ref().is_some_and(has_droppers)) {
            let message = format!("fork \"{}\" was dropped by another statement", self.name);
            return Failure::new(SqlState::QueryCanceled, message);
        }
        // A client that has cancelled does not wait for this. The space of the copy is free again by now.
        let message = "the disk has too little free space for this fork";
        Failure::new(SqlState::DiskFull, message)
            .with_hint("Drop some forks, or free other disk space.")
    }

    fn create(&mut self, as_of: Option<AsOf>, valid_us: Option<i64>) -> Result<()> {
        if self.forks.folder.of(&self.name).symlink_metadata().is_ok() {
            let message = format!("the folder of forks already has an entry \"{}\"", self.name);
            return Err(Failure::new(SqlState::DuplicateObject, message)
                .with_hint("Choose another name, or move that entry away."));
        }
        let record = self.copy(as_of, valid_us)?;
        self.install(record)?;
        // The time counts from when the fork can be used.
        let served = (self.serve()).and_then(|()| valid_us.map_or(Ok(()), |us| self.renew(us)));
        served.or_else(|failure| self.remove().and(Err(failure)))
    }

    /// The old fork is served until the new copy is complete, and stays if that fails.
    fn reset(&mut self) -> Result<()> {
        let record = self.copy(None, None)?;
        self.install(record)?;
        self.serve()
    }

    fn renew(&self, valid_us: i64) -> Result<()> {
        let mut record = self.with_entry(|entry| entry.record.clone());
        record.expires_us = Some(self.forks.now_us() + valid_us);
        record.write(&self.forks.folder.of(&self.name))?;
        self.with_entry(|entry| entry.record = record);
        Ok(())
    }

    fn remove(&mut self) -> Result<()> {
        drop(self.with_entry(|entry| entry.process.take()));
        self.forks.folder.retire(&self.name)?;
        self.exists = false;
        planted::exit_at("fork_dropping");
        tracing::info!(fork = self.name, "a fork was dropped");
        Ok(())
    }

    /// Counts a copy of so many bytes against the share of the role that pays, together with that role's other copies, also
    /// those in progress. Fails with 53100 if it exceeds the share, or does not fit.
    fn claim(&self, bytes: u64) -> Result<()> {
        let set = |entry: &mut Entry, bytes| {
            if let Some(reserved) = &mut entry.reserved {
                reserved.claimed_bytes = bytes;
            }
        };
        let mut state = self.forks.lock();
        let entry = state.forks.get_mut(&self.name);
        let entry = entry.expect("a reserved fork stays in the list");
        set(entry, bytes);
        let payer = entry.record.payer;
        let (mut copied, mut claimed) = (0, 0);
        for own in state.forks.values().filter(|own| own.record.payer == payer) {
            copied += own.record.copied_bytes;
            claimed += own.reserved.as_ref().map_or(0, |own| own.claimed_bytes);
        }
        drop(state);
        let checked = match payer {
            Some(_) => self.forks.folder.check_room(claimed, Some(copied)),
            None => self.forks.folder.check_room(bytes, None),
        };
        checked.inspect_err(|_| self.with_entry(|entry| set(entry, 0)))
    }

    /// Makes a complete data directory beside the fork's own, and returns its record. Without `valid_us` the expiry stays.
    fn copy(&self, as_of: Option<AsOf>, valid_us: Option<i64>) -> Result<Record> {
        let (forks, folder) = (&self.forks, &self.forks.folder);
        let state = forks.lock();
        let (source, models) = (state.source.clone(), state.config.data_dir.join("models"));
        drop(state);
        let source = source.ok_or_else(shutdown::stopping)?;
        let (Some(node), Some(backups)) = (source.node.upgrade(), source.backups.upgrade()) else {
            return Err(shutdown::stopping());
        };
        let path = folder.prepare(&self.name)?;
        let copied_bytes = Cell::new(0);
        let check_room = |bytes| {
            copied_bytes.set(bytes);
            self.claim(bytes)
        };
        let target = ForkTarget {
            path: &path,
            key: source.key.as_ref(),
            cancelled: &self.cancelled,
            check_space: &|| folder.check_space(),
            check_room: &check_room,
        };
        let wanted = || check_wanted(&self.cancelled);
        let is_first = Cell::new(true);
        let share = |from: &Path, to: &Path, size: u64| -> Result<u64> {
            let shared = share_blocks(from, to, size, &wanted)?;
            // The first file shows whether all will be copied.
            if size > 0 && is_first.replace(false) && shared == 0 {
                check_room(store_bytes(from))?;
            }
            Ok(shared)
        };
        let past = |moment| backups.fork_past(&target, moment).map(|own| (own, false));
        let (until, is_cloned) = match as_of {
            None => backups.fork_present(&target, &node, &share)?,
            Some(AsOf::Commit(commit)) => past(Moment::Commit(commit))?,
            Some(AsOf::Time(us)) => past(Moment::Time(us))?,
        };
        planted::exit_at("fork_copied");
        link_models(&models, &path.join("models")).map_err(|e| io("cannot copy", &models, &e))?;
        let (old, now_us) = (self.with_entry(|own| own.record.clone()), forks.now_us());
        let record = Record {
            expires_us: valid_us.map(|us| now_us + us).or(old.expires_us),
            requires_passwords: node.is_on_network.load(Ordering::Relaxed)
                || node.catalogs.shared().owner().password.is_some(),
            commit: until.commit.0,
            as_of_us: until.unix_ms as i64 * 1000,
            created_us: now_us,
            is_cloned,
            copied_bytes: copied_bytes.get(),
            is_past: as_of.is_some(),
            ..old
        };
        record.write(&path)?;
        planted::exit_at("fork_recorded");
        wanted().map(|()| record)
    }

    /// Makes the new copy the fork. That ends the process of an earlier one.
    fn install(&mut self, record: Record) -> Result<()> {
        drop(self.with_entry(|entry| entry.process.take()));
        self.forks.folder.install(&self.name)?;
        self.exists = true;
        let (commit, is_cloned) = (record.commit, record.is_cloned);
        tracing::info!(fork = self.name, commit, is_cloned, "a fork was made");
        self.with_entry(|entry| {
            entry.record = record;
            // The record counts the copy from now on.
            entry
                .reserved
                .iter_mut()
                .for_each(|own| own.claimed_bytes = 0);
        });
        Ok(())
    }

    /// Makes the new directory durable. Then it starts the fork's process, if it gets one, and waits until that accepts clients.
    fn serve(&self) -> Result<()> {
        self.forks.folder.sync(&self.name)?;
        let is_served = self.forks.launch(self.forks.lock(), &self.name);
        while is_served && !self.with_entry(|entry| entry.process.poll(&self.name))? {
            check_wanted(&self.cancelled)?;
            // reason: neither the readiness nor the end of a process wakes this thread.
            std::thread::sleep(PROCESS_POLL);
        }
        Ok(())
    }
}
