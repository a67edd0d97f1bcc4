//! The thread that keeps the processes of forks running, stops them while the disk is low, and drops expired forks.
//!
//! It looks at all forks in rounds, and sleeps while there is none. It leaves a reserved fork to the thread of its
//! reservation, unless the disk is low. It starts that thread itself, so none begins while it is busy with a fork.

use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nodedb_transaction::node::forks::Change;
use nodedb_transaction::node::principal::inherited;
use nodedb_transaction::shutdown;
use nodedb_types::{Failure, Result, SqlState};

use super::child::{Child, Handover};
use super::logins::SourceLogins;
use super::work::{Reservation, spawn};
use super::{Entry, NodeForks, State};
use crate::data_dir::key::is_key_of;
use crate::temporary;

/// The pause between two rounds. It bounds what forks can write after the disk has become low.
const ROUND_PAUSE: Duration = Duration::from_millis(100);
/// How long the processes outlast a low disk while a cancelled copy gives its space back.
const CANCEL_MAX: Duration = Duration::from_secs(1);
/// The pause before a process is started again. It doubles each time that the process ends soon after its start.
const RESTART_PAUSE_MIN: Duration = Duration::from_secs(1);
/// The longest pause before a process is started again, and the pause before a failed expiry is repeated.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long a server that stops waits for the processes of its forks, and for cancelled work.
const STOP_MAX: Duration = Duration::from_secs(10);
/// The pause between two looks at a process that starts or stops.
pub(super) const PROCESS_POLL: Duration = Duration::from_millis(5);

/// The work of a statement. It has a reservation, so it must not be dropped under the lock of the forks.
pub(super) type Job = Box<dyn FnOnce() + Send>;

#[derive(Default)]
pub(super) enum Supervisor {
    #[default]
    NotStarted,
    Running(JoinHandle<()>),
    Stopped,
}

/// The process of one fork, and when to start it again.
#[derive(Default)]
pub(super) struct Process {
    child: Option<Child>,
    /// What the last process has got at its start.
    handover: Option<Handover>,
    started: Option<Instant>,
    /// Why there is no process.
    failure: Option<Failure>,
    /// When the last process has ended or could not start, and the pause from then on.
    retry: Option<(Instant, Duration)>,
    /// The sealed data key that the fork's directory is known to have.
    stored_key: Vec<u8>,
    /// Whether the last attempt to store it has failed.
    pub has_outdated_key: bool,
    /// When the expired fork was last tried to be dropped.
    expired: Option<Instant>,
}

impl Process {
    pub fn state(&self) -> &'static str {
        match &self.child {
            Some(child) if child.is_ready() => "running",
            Some(_) => "starting",
            None => "stopped",
        }
    }

    pub fn id(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    pub fn error(&self) -> Option<String> {
        (self.failure.as_ref()).map(|failure| failure.message().to_owned())
    }

    pub fn reload(&mut self) {
        self.child.iter_mut().for_each(Child::reload);
    }

    /// Gives up the process. The caller must drop it after releasing the lock of the forks.
    pub fn take(&mut self) -> Option<Child> {
        self.stored_key.clear();
        self.child.take()
    }

    /// Returns whether the process accepts clients. Fails with the reason if there is no process any more.
    pub fn poll(&mut self, fork: &str) -> Result<bool> {
        if let Some(how) = self.child.as_mut().and_then(Child::end) {
            // It has been waited for, so this does not block.
            drop(self.take());
            self.fail(fork, format!("the process of the fork has ended ({how})"));
        }
        match &self.child {
            Some(child) => Ok(child.is_ready()),
            None => Err(self.failure.clone().unwrap_or_else(shutdown::stopping)),
        }
    }

    fn fail(&mut self, fork: &str, message: String) {
        tracing::warn!(fork, "{message}");
        let has_lasted = (self.started.take()).is_some_and(|at| at.elapsed() > RETRY_PAUSE_MAX);
        let pause = match self.retry {
            Some((_, pause)) if !has_lasted => RETRY_PAUSE_MAX.min(2 * pause),
            _ => RESTART_PAUSE_MIN,
        };
        self.retry = Some((Instant::now(), pause));
        let failure = Failure::new(SqlState::ObjectNotInPrerequisiteState, message);
        self.failure = Some(failure.with_hint("The server's log has the reason."));
    }

    fn is_due(&self) -> bool {
        self.child.is_none() && self.retry.is_none_or(|(at, pause)| at.elapsed() >= pause)
    }
}

impl NodeForks {
    /// Starts the forks that the folder has. Call it once the node serves, on a thread with an ordinary priority.
    pub fn start(self: &Arc<Self>, is_embedded: bool) {
        let mut state = self.lock();
        state.is_embedded = is_embedded;
        if (is_embedded || state.config.forks.ports.is_some() || !state.forks.is_empty())
            && let Err(failure) = self.supervise(&mut state)
        {
            tracing::error!("the forks are not started: {failure}");
        }
    }

    /// Starts the supervisor, unless it runs. Fails with 57P01 once the forks have been stopped.
    pub(super) fn supervise(self: &Arc<Self>, state: &mut State) -> Result<()> {
        match state.supervisor {
            Supervisor::NotStarted => {
                let forks = self.clone();
                state.supervisor = Supervisor::Running(spawn(move || forks.run_rounds())?);
                Ok(())
            }
            Supervisor::Running(_) => Ok(()),
            Supervisor::Stopped => Err(shutdown::stopping()),
        }
    }

    /// Lets the supervisor start a thread for `job`. Fails with 57P01 once the forks have been stopped.
    pub(super) fn hand_to_supervisor(&self, job: Job) -> Result<()> {
        let mut state = self.lock();
        let Supervisor::Running(supervisor) = &state.supervisor else {
            drop(state);
            return Err(shutdown::stopping());
        };
        supervisor.thread().unpark();
        state.queued.push(job);
        Ok(())
    }

    fn start_queued(&self) {
        let queued = std::mem::take(&mut self.lock().queued);
        for job in queued {
            if let Err(failure) = spawn(job) {
                tracing::warn!("a statement on a fork fails: {failure}");
            }
        }
    }

    /// Cancels all work, and stops the processes of the forks. Call it before the planes stop.
    pub fn stop(&self) {
        let mut state = self.lock();
        let supervisor = std::mem::replace(&mut state.supervisor, Supervisor::Stopped);
        let mut children = Vec::new();
        for entry in state.forks.values_mut() {
            children.extend(entry.process.take());
            if let Some(reserved) = &entry.reserved {
                reserved.cancelled.store(true, Ordering::Relaxed);
            }
        }
        drop(state);
        children.iter_mut().for_each(Child::terminate);
        if let Supervisor::Running(thread) = supervisor {
            thread.thread().unpark();
            // A panic has been reported by its thread.
            let _ = thread.join();
        }
        let begun = Instant::now();
        while begun.elapsed() < STOP_MAX {
            children.retain_mut(|child| child.end().is_none());
            if children.is_empty() && self.lock().forks.values().all(|own| own.reserved.is_none()) {
                break;
            }
            // reason: the end of a process wakes no thread.
            std::thread::sleep(PROCESS_POLL);
        }
        drop(children);
        self.lock().folder_lock = Err(shutdown::stopping());
    }

    fn run_rounds(self: &Arc<Self>) {
        let mut low_since: Option<Instant> = None;
        let mut logins = SourceLogins::default();
        while !matches!(self.lock().supervisor, Supervisor::Stopped) {
            self.start_queued();
            self.send_logins(&mut logins);
            self.store_keys();
            // A copy that notices a low disk ends by itself, so this comes before the look at the disk.
            let is_copying = self.is_copying();
            match self.folder.check_space() {
                Ok(()) => {
                    low_since = None;
                    self.drop_expired();
                    self.stop_outdated();
                    self.start_due();
                }
                Err(failure) => {
                    self.cancel_all();
                    let since = *low_since.get_or_insert_with(Instant::now);
                    if !is_copying || since.elapsed() >= CANCEL_MAX {
                        self.stop_all(&failure);
                    }
                    self.drop_expired();
                }
            }
            if self.lock().forks.is_empty() {
                std::thread::park();
            } else {
                std::thread::park_timeout(ROUND_PAUSE);
            }
        }
        // They are cancelled, and only answer their statements.
        self.start_queued();
    }

    /// Tells the processes which logins the source still accepts (F5).
    fn send_logins(&self, logins: &mut SourceLogins) {
        if self.lock().forks.is_empty() {
            return;
        }
        let node = (self.lock().source.as_ref()).and_then(|source| source.node.upgrade());
        // A cluster node has no catalog until it hears of a commit.
        let Some(node) = node.filter(|node| node.catalogs.shared().version() > 0) else {
            return;
        };
        let present = logins.of(&node);
        for entry in self.lock().forks.values_mut() {
            (entry.process.child.iter_mut()).for_each(|child| child.send_logins(&present));
        }
    }

    fn is_copying(&self) -> bool {
        self.lock().forks.values().any(Entry::is_copying)
    }

    fn cancel_all(&self) {
        let state = self.lock();
        for reserved in state.forks.values().filter_map(|own| own.reserved.as_ref()) {
            reserved.cancelled.store(true, Ordering::Relaxed);
        }
    }

    /// Kills all processes, so that the source keeps the rest of the disk.
    fn stop_all(&self, why: &Failure) {
        let (mut state, mut children) = (self.lock(), Vec::new());
        for (fork, entry) in &mut state.forks {
            if let Some(child) = entry.process.take() {
                tracing::warn!(fork, hint = why.hint(), "a fork is stopped: {why}");
                children.push((fork.clone(), child));
            }
            entry.process.failure = entry.record.port.map(|_| why.clone());
        }
        drop(state);
        for (fork, child) in children {
            drop(child);
            // Otherwise they would stay until the next start, which needs their space.
            let _ = temporary::clear(&self.folder.of(&fork).join(temporary::FOLDER));
        }
    }

    /// Carries a rotation of the master key over to the directories of the forks. They have the source's data key, so the old
    /// master key must not go on opening them.
    fn store_keys(&self) {
        let source = self.lock().source.clone();
        let Some(key) = source.and_then(|own| own.key) else {
            return;
        };
        let (sealed, mut outdated) = (key.file().bytes().to_vec(), Vec::new());
        for (name, entry) in &self.lock().forks {
            // A process writes these files too while it starts.
            let is_busy = entry.reserved.is_some() || entry.process.state() == "starting";
            if !is_busy && entry.process.stored_key != sealed {
                outdated.push((name.clone(), entry.is_foreign));
            }
        }
        for (fork, is_foreign) in outdated {
            let dir = self.folder.of(&fork);
            let stored = if is_foreign && !is_key_of(&dir, Some(&key)) {
                Ok(())
            } else {
                key.store(&dir)
            };
            let mut state = self.lock();
            let Some(entry) = state.forks.get_mut(&fork) else {
                continue;
            };
            let has_warned =
                std::mem::replace(&mut entry.process.has_outdated_key, stored.is_err());
            match stored {
                Ok(()) => entry.process.stored_key.clone_from(&sealed),
                Err(_) if has_warned => {}
                Err(failure) => {
                    tracing::warn!(fork, "a fork keeps an earlier master key: {failure}")
                }
            }
        }
    }

    fn drop_expired(self: &Arc<Self>) {
        let (now_us, mut expired) = (self.now_us(), Vec::new());
        for (name, entry) in &mut self.lock().forks {
            let tried = entry.process.expired;
            if entry.record.expires_us.is_some_and(|us| us <= now_us)
                && entry.reserved.is_none()
                && tried.is_none_or(|at| at.elapsed() >= RETRY_PAUSE_MAX)
            {
                entry.process.expired = Some(Instant::now());
                let reservation = Reservation::new(self, name, entry, Change::Drop);
                expired.push((name.clone(), reservation));
            }
        }
        for (fork, reservation) in expired {
            tracing::info!(fork, "a fork has expired");
            // Without a thread, a later round tries again.
            let _ = spawn(move || {
                if let Err(failure) = reservation.run() {
                    tracing::warn!(fork, "an expired fork is not dropped yet: {failure}");
                }
            });
        }
    }

    fn handover(&self, state: &State, entry: &Entry) -> Handover {
        let node = (state.source.as_ref()).and_then(|source| source.node.upgrade());
        Handover::new(&state.config, &entry.record, node.as_deref(), self.now_us())
    }

    /// Kills a process that admits superusers by credentials that the source has changed (F5). It starts again at once.
    fn stop_outdated(&self) {
        let mut state = self.lock();
        let is_outdated = |entry: &Entry| {
            let is_replaced = |earlier: &Handover| self.handover(&state, entry).replaces(earlier);
            entry.reserved.is_none()
                && entry.process.child.is_some()
                && entry.process.handover.as_ref().is_some_and(is_replaced)
        };
        let found = state.forks.iter().find(|(_, entry)| is_outdated(entry));
        let Some(fork) = found.map(|(name, _)| name.clone()) else {
            return;
        };
        let child = (state.forks.get_mut(&fork)).and_then(|entry| entry.process.take());
        drop(state);
        tracing::info!(
            fork,
            "a fork restarts, because the source's superusers have changed"
        );
        drop(child);
    }

    fn start_due(&self) {
        let (now_us, mut state, mut due) = (self.now_us(), self.lock(), Vec::new());
        // A cluster node has no catalog until it hears of a commit. Until then it would hand over no password (F5).
        let node = (state.source.as_ref()).and_then(|source| source.node.upgrade());
        let knows_roles = node.is_some_and(|node| node.catalogs.shared().version() > 0);
        for (name, entry) in (state.forks.iter_mut()).filter(|(_, own)| own.reserved.is_none()) {
            let has_expired = entry.record.expires_us.is_some_and(|us| us <= now_us);
            if entry.process.poll(name).is_err() && entry.process.is_due() && !has_expired {
                due.push(name.clone());
            }
        }
        // One in each round keeps the round short.
        if let Some(name) = due
            .iter()
            .find(|name| knows_roles && state.port_of(&state.forks[*name]).is_some())
        {
            self.launch(state, name);
        }
    }

    /// Starts the process of a fork that has none. Returns false if this server does not serve the fork. A failure is noted
    /// in the fork's [`Process`]. It releases the lock meanwhile, so the caller must be the supervisor or have the reservation.
    pub(super) fn launch(&self, state: MutexGuard<'_, State>, name: &str) -> bool {
        let entry = &state.forks[name];
        let (Some(port), Some(source)) = (state.port_of(entry), &state.source) else {
            return false;
        };
        if matches!(state.supervisor, Supervisor::Stopped) {
            return true;
        }
        let (mut handover, is_past) = (self.handover(&state, entry), entry.record.is_past);
        let (config, key) = (state.config.clone(), source.key.clone());
        let node = source.node.upgrade();
        drop(state);
        let logins = node.map(|node| inherited::facts_of(&node));
        handover.logins = (!is_past).then(|| logins.unwrap_or_default());
        let dir = self.folder.of(name);
        let child = Child::start(&config, name, &dir, port, &handover, key.as_ref());
        handover.logins = None;
        let mut state = self.lock();
        let is_stopped = matches!(state.supervisor, Supervisor::Stopped);
        let Some(entry) = state.forks.get_mut(name).filter(|_| !is_stopped) else {
            // The child is killed without the lock.
            drop(state);
            return true;
        };
        let process = &mut entry.process;
        debug_assert!(process.child.is_none(), "a fork has one process");
        process.stored_key.clear();
        match child {
            Ok(child) => {
                (process.child, process.failure) = (Some(child), None);
                (process.started, process.handover) = (Some(Instant::now()), Some(handover));
            }
            Err(error) => process.fail(
                name,
                format!("the process of the fork cannot start: {error}"),
            ),
        }
        true
    }
}
