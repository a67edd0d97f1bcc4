//! The log: events of `tracing` as lines of text or JSON, on standard error or in a file.
//!
//! Events come from threads that must not wait for the disk. So a line is handed to a thread
//! that writes it, over a queue of limited length; when it is full, lines are left out and counted.
//! Each line is charged to its [`Author`], and its fields are cut. Lines beyond the author's rate are counted and reported.
//! The rates take a short lock. Cores send an upcall instead of an event (P2), and get here only by a panic or a fatal error.
//! Spans are not used: a session's events carry its number.
//!
//! ```text
//! 2026-01-31 12:00:00.123 WARN slow statement session=3 duration_ms=412.5 statement="SELECT …"
//! {"time":"2026-01-31T12:00:00.123Z","level":"WARN","message":"slow statement","session":3,…}
//! ```

use std::backtrace::Backtrace;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::panic::PanicHookInfo;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use nodedb_bridge::budget::log::{Author, Limiter};
use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::clock::TimeSource;
use nodedb_types::datetime::format_timestamp;
use nodedb_types::{Failure, Result, SqlState};
use serde_json::{Map, Value as Json};
use tracing::field::{Field, Visit};
pub use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::log_report::Suppressed;
use crate::time::MachineTime;

/// Lines that wait to be written.
const LINES_MAX: usize = 4096;
/// How long a process that ends waits for its last lines.
const FLUSH_MAX: Duration = Duration::from_secs(1);
/// How often it looks for room in a full queue meanwhile.
const FLUSH_TRIES: u32 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    Text,
    Json,
}

/// The configuration of the server log: what is logged, and where it is written.
#[derive(Clone, Debug, PartialEq)]
pub struct LogConfig {
    pub level: LevelFilter,
    pub format: LogFormat,
    /// The log file. `None` means standard error.
    pub file: Option<PathBuf>,
}

impl Default for LogConfig {
    fn default() -> LogConfig {
        LogConfig {
            level: LevelFilter::INFO,
            format: LogFormat::Text,
            file: None,
        }
    }
}

enum Entry {
    Line(String),
    /// Tells the writer that a report of suppressed lines has become due.
    Suppressed,
    /// Answered when all lines before it are written.
    Flush(SyncSender<()>),
}

/// The most backtraces that are logged for one place. They are slow and long, and a client may be able to repeat a panic.
const BACKTRACES_MAX: u64 = 3;

static QUEUE: OnceLock<SyncSender<Entry>> = OnceLock::new();
/// Lines that found the queue full.
static LOST: AtomicU64 = AtomicU64::new(0);
static LIMITER: Mutex<Limiter> = Mutex::new(Limiter::new());
static SUPPRESSED: Mutex<Suppressed> = Mutex::new(Suppressed::new());

/// The position of the current level in [`LEVELS`]. An event reads the level and the format without a lock.
static LEVEL: AtomicUsize = AtomicUsize::new(0);
static IS_JSON: AtomicBool = AtomicBool::new(false);
/// The log file and its path. `None` means standard error.
static FILE: Mutex<Option<(PathBuf, Arc<File>)>> = Mutex::new(None);

const LEVELS: [LevelFilter; 6] = [
    LevelFilter::OFF,
    LevelFilter::ERROR,
    LevelFilter::WARN,
    LevelFilter::INFO,
    LevelFilter::DEBUG,
    LevelFilter::TRACE,
];

fn level() -> LevelFilter {
    LEVELS[LEVEL.load(Ordering::Relaxed)]
}

fn format() -> LogFormat {
    if IS_JSON.load(Ordering::Relaxed) {
        LogFormat::Json
    } else {
        LogFormat::Text
    }
}

fn file() -> MutexGuard<'static, Option<(PathBuf, Arc<File>)>> {
    lock(&FILE)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn open(path: &Path) -> Result<(PathBuf, Arc<File>)> {
    // Logged statements and errors can contain data.
    let file = File::options()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(path);
    let file = file.map_err(|e| cannot(&format!("cannot open {}", path.display()), &e))?;
    Ok((path.to_owned(), Arc::new(file)))
}

/// Changes the level, the format and the file of the log. Changes nothing if the file cannot be opened.
pub(crate) fn reconfigure(config: &LogConfig) -> Result<()> {
    let opened = config.file.as_deref().map(open).transpose()?;
    *file() = opened;
    let level = LEVELS.iter().position(|own| *own == config.level);
    LEVEL.store(level.unwrap_or(0), Ordering::Relaxed);
    IS_JSON.store(config.format == LogFormat::Json, Ordering::Relaxed);
    tracing::callsite::rebuild_interest_cache();
    Ok(())
}

/// Opens the log file again by its path, because it may have been rotated. If that fails, the old file stays in use.
pub(crate) fn reopen() {
    let path = file().as_ref().map(|(path, _)| path.clone());
    match path.as_deref().map(open).transpose() {
        Ok(opened) => *file() = opened,
        Err(failure) => tracing::error!("the old log file stays in use: {failure}"),
    }
}

/// Starts logging for this process, including the logging of panics. Only the first call has an effect.
pub fn start(config: &LogConfig) -> Result<()> {
    if QUEUE.get().is_none() {
        reconfigure(config)?;
    }
    let (queue, lines) = sync_channel(LINES_MAX);
    if QUEUE.set(queue).is_err() {
        return Ok(());
    }
    std::thread::Builder::new()
        .name("log".to_owned())
        .spawn(move || write(&lines))
        .map_err(|e| cannot("cannot start the log", &e))?;
    let log = Log {
        time: MachineTime::new(),
    };
    // Another subscriber of this process stays.
    let _ = tracing::subscriber::set_global_default(log);
    std::panic::set_hook(Box::new(panicked));
    Ok(())
}

fn cannot(what: &str, error: &io::Error) -> Failure {
    Failure::new(SqlState::IoError, format!("{what}: {error}"))
}

/// Waits until all earlier log lines are written. It waits at most [`FLUSH_MAX`], because the log's reader may have
/// stalled.
pub fn flush() {
    let Some(queue) = QUEUE.get() else {
        return;
    };
    let (done, written) = sync_channel(1);
    let mut entry = Entry::Flush(done);
    for _ in 0..FLUSH_TRIES {
        match queue.try_send(entry) {
            Ok(()) => {
                let _ = written.recv_timeout(FLUSH_MAX);
                return;
            }
            Err(TrySendError::Full(refused)) => entry = refused,
            Err(TrySendError::Disconnected(_)) => return,
        }
        // reason: the queue is full, and std has no sender that waits for a limited time.
        std::thread::sleep(FLUSH_MAX / FLUSH_TRIES);
    }
}

fn write(lines: &Receiver<Entry>) {
    let time = MachineTime::new();
    loop {
        let due = lock(&SUPPRESSED).due();
        let received = match due {
            Some(due) => lines.recv_timeout(due.saturating_duration_since(Instant::now())),
            None => lines.recv().map_err(RecvTimeoutError::from),
        };
        let entry = match received {
            Ok(entry) => entry,
            Err(RecvTimeoutError::Timeout) => Entry::Suppressed,
            Err(RecvTimeoutError::Disconnected) => return,
        };
        let mut output: Box<dyn Write> = match &*file() {
            Some((_, opened)) => Box::new(opened.clone()),
            None => Box::new(io::stderr()),
        };
        // An error has nowhere to go when the log cannot be written.
        let flushed = match entry {
            Entry::Line(line) => {
                let _ = output.write_all(line.as_bytes());
                None
            }
            Entry::Suppressed => None,
            Entry::Flush(done) => Some(done),
        };
        let mut warn = |message: &str, others: &[(&str, Json)]| {
            let others = others
                .iter()
                .map(|(name, value)| ((*name).to_owned(), value.clone()));
            let fields = Fields {
                message: message.to_owned(),
                others: others.collect(),
            };
            let line = line(format(), time.unix_ms(), Level::WARN.as_str(), fields);
            let _ = output.write_all(line.as_bytes());
        };
        let lost = LOST.swap(0, Ordering::Relaxed);
        if lost > 0 {
            let message = "log events were dropped because the queue was full";
            warn(message, &[("events", lost.into())]);
        }
        let now = Instant::now();
        if flushed.is_some() || due.is_some_and(|due| due <= now) {
            let report = lock(&SUPPRESSED).take(now);
            for (author, count) in report {
                let fields = [("author", author.into()), ("lines", count.into())];
                warn("log lines were suppressed", &fields);
            }
        }
        if let Some(done) = flushed {
            let _ = output.flush();
            let _ = done.send(());
        }
    }
}

/// Whether this is one of the first [`BACKTRACES_MAX`] panics at its place in the code.
fn needs_backtrace(place: Option<String>) -> bool {
    static COUNTS: Mutex<BTreeMap<Option<String>, u64>> = Mutex::new(BTreeMap::new());
    let mut counts = COUNTS.lock().unwrap_or_else(PoisonError::into_inner);
    let count = counts.entry(place).or_default();
    *count += 1;
    *count <= BACKTRACES_MAX
}

fn panicked(info: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let payload = info.payload();
    let message = payload
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| payload.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("a panic without a message");
    let place = info.location().map(ToString::to_string);
    let backtrace = needs_backtrace(place.clone()).then(|| Backtrace::force_capture().to_string());
    tracing::error!(thread = thread.name(), place, backtrace, "panic: {message}");
    // The process may end with it.
    flush();
}

/// The subscriber.
struct Log {
    time: MachineTime,
}

/// The fields of an event.
#[derive(Default)]
struct Fields {
    message: String,
    others: Map<String, Json>,
}

impl Fields {
    fn set(&mut self, field: &Field, mut value: Json) {
        if let Json::String(text) = &mut value
            && field.name() != "backtrace"
        {
            cut(text, Author::current().field_bytes_max());
        }
        match (field.name(), value) {
            ("message", Json::String(text)) => self.message = text,
            (name, value) => {
                self.others.insert(name.to_owned(), value);
            }
        }
    }
}

/// Cuts a text so that it takes at most about `bytes_max` with its escapes.
fn cut(text: &mut String, bytes_max: usize) {
    let mut bytes = 0;
    let end = text.char_indices().find(|(_, character)| {
        bytes += match character {
            '\n' | '\r' | '\t' | '"' | '\\' => 2,
            _ if character.is_control() => 6,
            _ => character.len_utf8(),
        };
        bytes > bytes_max
    });
    if let Some((end, _)) = end {
        text.truncate(end);
        text.push('…');
    }
}

/// How a report of suppressed lines names their author. `user` is the field of that name in one of the lines.
fn name_of(author: Author, user: Option<&Json>, place: &Metadata<'_>) -> String {
    match (author.claimant(), user.and_then(Json::as_str)) {
        (Some(Claimant::Address(address)), _) => format!("address {address}"),
        (Some(Claimant::Subject(..)), Some(user)) => format!("end users of {user}"),
        (Some(_), Some(user)) => format!("role {user}"),
        (Some(Claimant::Role(id) | Claimant::Subject(id, _)), None) => format!("role with id {id}"),
        _ => format!("server, {}", place.target()),
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        self.set(field, format!("{value:?}").into());
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.set(field, value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.set(field, value.into());
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.set(field, value.into());
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.set(field, value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.set(field, value.into());
    }
}

impl Subscriber for Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        if metadata.target() == nodedb_transaction::node::activity::ASKED {
            return level() != LevelFilter::OFF;
        }
        // Libraries log for their own developers.
        *metadata.level() <= level() && metadata.target().starts_with("nodedb")
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(level().max(LevelFilter::INFO))
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let Some(queue) = QUEUE.get() else {
            return;
        };
        let mut fields = Fields::default();
        event.record(&mut fields);
        let (author, place) = (Author::current(), event.metadata());
        let user = fields.others.get("user").cloned();
        let line = line(
            format(),
            self.time.unix_ms(),
            place.level().as_str(),
            fields,
        );
        let (id, now_ns) = (std::ptr::from_ref(place).addr(), self.time.monotonic_ns());
        let is_admitted = lock(&LIMITER).admit(author, id, line.len(), now_ns);
        if !is_admitted {
            let name = name_of(author, user.as_ref(), place);
            if lock(&SUPPRESSED).count(name, Instant::now()) {
                // With a full queue the writer is awake anyway.
                let _ = queue.try_send(Entry::Suppressed);
            }
        } else if queue.try_send(Entry::Line(line)).is_err() {
            LOST.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// An event as it is written, with its line end.
fn line(format: LogFormat, unix_ms: u64, level: &str, fields: Fields) -> String {
    let mut time = String::new();
    format_timestamp((unix_ms / 1000 * 1_000_000) as i64, &mut time);
    let ms = unix_ms % 1000;
    match format {
        LogFormat::Json => {
            let mut object = Map::new();
            let time = format!("{}.{ms:03}Z", time.replacen(' ', "T", 1));
            object.insert("time".to_owned(), time.into());
            object.insert("level".to_owned(), level.into());
            object.insert("message".to_owned(), fields.message.into());
            object.extend(fields.others);
            format!("{}\n", Json::Object(object))
        }
        LogFormat::Text => {
            let mut line = format!("{time}.{ms:03} {level} ");
            // A message can quote a client, which must not be able to begin a line of its own.
            for character in fields.message.chars() {
                if character.is_control() {
                    line.extend(character.escape_default());
                } else {
                    line.push(character);
                }
            }
            let (long, short): (Vec<_>, Vec<_>) = fields
                .others
                .into_iter()
                .partition(|(name, _)| name == "backtrace");
            for (name, value) in short {
                write!(line, " {name}={value}").expect("a string takes all");
            }
            line.push('\n');
            for text in long.iter().filter_map(|(_, value)| value.as_str()) {
                line.push_str(text.trim_end());
                line.push('\n');
            }
            line
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields() -> Fields {
        let mut others = Map::new();
        others.insert("session".to_owned(), 3.into());
        others.insert("statement".to_owned(), "SELECT\n\"a\"".into());
        Fields {
            message: "slow statement".to_owned(),
            others,
        }
    }

    #[test]
    fn a_client_cannot_forge_a_line_or_write_a_long_one() {
        let mut forged = fields();
        forged.message = "a\n1970 WARN b\x1b".to_owned();
        let written = line(LogFormat::Text, 0, "INFO", forged);
        assert!(written.contains(r"a\n1970 WARN b\u{1b}"), "{written}");
        let mut text = "é\x01".repeat(100);
        cut(&mut text, 17);
        assert_eq!(text, "é\x01é\x01…");
    }

    #[test]
    fn an_event_is_a_line_in_either_format() {
        assert_eq!(
            line(LogFormat::Text, 1_500, "WARN", fields()),
            "1970-01-01 00:00:01.500 WARN slow statement session=3 \
             statement=\"SELECT\\n\\\"a\\\"\"\n"
        );
        assert_eq!(
            line(LogFormat::Json, 1_500, "WARN", fields()),
            "{\"time\":\"1970-01-01T00:00:01.500Z\",\"level\":\"WARN\",\
             \"message\":\"slow statement\",\"session\":3,\"statement\":\"SELECT\\n\\\"a\\\"\"}\n"
        );
    }
}
