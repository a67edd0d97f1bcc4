//! Points in InfluxDB's line protocol as rows of time series.
//!
//! A measurement is a table with the engine `timeseries`, tags are text columns, and fields have columns of their types:
//!
//! | field | column | also goes into |
//! |---|---|---|
//! | `1.5` | double precision | real, numeric |
//! | `1i` | bigint | smaller integers that hold it, numeric |
//! | `1u` | numeric(20) | integers that hold it |
//! | `true` | boolean | |
//! | `"text"` | text | types that have a text form: timestamps, uuid, jsonb |
//!
//! 1. [`decode`] reads a line, [`rows`] finds the columns of its names and makes a row. Further lines with the same
//!    names are read by a [`template`], and their values go into the row as bytes.
//! 2. Where a table or a column is missing, the transaction is rolled back, everything missing is created
//!    with ordinary statements ([`define`]), and the text is read again from its start.
//! 3. Rows are written like those of a `COPY`. All rows of a text are one transaction.
//! 4. In a table that merges points, the time and the [`identity`] of a point are the key of its row. Most points are
//!    new, so they are merged among themselves and appended. When a key is taken, the transaction is rolled back and
//!    the text is read again, this time to merge its points with the rows.
//!
//! A line that cannot be read, or whose row does not fit its table, is skipped and reported.

mod decode;
mod define;
mod identity;
mod rows;
pub mod tcp;
mod template;

use std::collections::HashMap;
use std::sync::Arc;

use nodedb_types::access::{ObjectKind, Privilege};
use nodedb_types::name::PUBLIC;
use nodedb_types::{Collection, Failure, Result, SqlState};

pub use decode::complete;
use nodedb_control::session::Session;
use nodedb_sql::statement::transaction::Modes;
use nodedb_types::database::DEFAULT_DATABASE;

/// How often tables may be changed by others while a text is written.
const ATTEMPTS_MAX: usize = 20;
/// Lines that are named in an answer. All are counted.
const SHOWN_MAX: usize = 100;
/// Lines whose encoding is checked before other sessions have their turn.
const CHECKED_LINES: u64 = 4096;

/// The unit of the timestamps in a line protocol request. It holds the number of microseconds per unit, or `None` for
/// nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Precision(Option<i64>);

impl Precision {
    pub const NANOSECONDS: Precision = Precision(None);

    /// Parses a precision such as `ns`, `ms` or `s`, in the spellings of both versions of InfluxDB's HTTP API.
    pub fn named(name: &str) -> Option<Precision> {
        Some(Precision(match name {
            "" | "n" | "ns" => None,
            "u" | "us" | "µ" | "µs" => Some(1),
            "ms" => Some(1_000),
            "s" => Some(1_000_000),
            "m" => Some(60_000_000),
            "h" => Some(3_600_000_000),
            _ => return None,
        }))
    }

    fn micros(self, time: i64) -> Option<i64> {
        match self.0 {
            None => Some(time.div_euclid(1000)),
            Some(unit) => time.checked_mul(unit),
        }
    }

    /// The nanoseconds that [`Precision::micros`] leaves out.
    fn nanos(self, time: i64) -> u16 {
        match self.0 {
            None => time.rem_euclid(1000) as u16,
            Some(_) => 0,
        }
    }
}

/// How the points of tables that merge them are written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// As new rows; 23505 when one of them is there.
    Append,
    Merge,
}

/// Where and how a line protocol request writes its data: the target schema, and the unit of the request's timestamps.
pub struct Target {
    pub schema: String,
    pub precision: Precision,
}

impl Target {
    /// Creates the destination of a line protocol write. `database` is the InfluxDB database or bucket that the client has
    /// named. NodeDB uses it as a schema name.
    pub fn new(database: &str, precision: Precision) -> Target {
        let schema = match database {
            "" | DEFAULT_DATABASE => PUBLIC,
            other => other,
        };
        Target {
            schema: schema.to_owned(),
            precision,
        }
    }

    fn not_found(&self) -> Failure {
        let message = format!("database not found: \"{}\"", self.schema);
        Failure::new(SqlState::InvalidSchemaName, message)
            .with_hint("A database or bucket is a schema. Create it with CREATE SCHEMA.")
    }
}

/// A line of a line protocol request that was rejected, with the reason.
#[derive(Debug, Clone, PartialEq)]
pub struct Refused {
    /// The number of the rejected line within the line protocol text, starting at 1.
    pub line: u64,
    pub reason: String,
}

/// The outcome of writing a line protocol text, including the lines that were rejected.
#[derive(Debug, Default, PartialEq)]
pub struct Written {
    pub rows: u64,
    /// The first few lines of the line protocol request that were rejected, each with the reason.
    pub refused: Vec<Refused>,
    pub refused_count: u64,
}

impl Written {
    fn refuse(&mut self, line: u64, reason: String) {
        self.refused_count += 1;
        if self.refused.len() < SHOWN_MAX {
            self.refused.push(Refused { line, reason });
        }
    }

    /// Formats a message that lists the rejected lines with their reasons.
    pub fn complaint(&self) -> String {
        let shown = self.refused.iter();
        let shown = shown.map(|refused| format!("line {}: {}", refused.line, refused.reason));
        let mut all = shown.collect::<Vec<_>>().join("; ");
        if let Some(more @ 1..) = self.refused_count.checked_sub(self.refused.len() as u64) {
            all.push_str(&format!("; and {more} more lines"));
        }
        all
    }
}

/// Why tables and columns could not be created: by measurement, and by the column where one is meant.
type Unmade = HashMap<(String, Option<String>), Failure>;

/// Fails with 42501 if the session's role can neither create a table in the target nor insert into one.
pub fn check_writable(session: &Session, target: &Target) -> Result<()> {
    let (catalog, who) = (session.catalog(), session.who());
    let schema = catalog.schema(&target.schema);
    let schema = schema.ok_or_else(|| target.not_found())?;
    let may_insert = |table: &Arc<Collection>| {
        let mut columns = table.access.parts.iter();
        table
            .access
            .allows(ObjectKind::Table, &who)
            .has(Privilege::Insert)
            || columns.any(|grant| who.has_role(grant.to) && grant.what.has(Privilege::Insert))
    };
    let mut tables = catalog
        .all_collections()
        .filter(|table| table.name.schema() == target.schema);
    let may = schema.access.allows(ObjectKind::Schema, &who);
    if may.has(Privilege::Create) || tables.any(may_insert) {
        return Ok(());
    }
    let message = format!(
        "permission denied to write points to schema {}",
        target.schema
    );
    Err(Failure::new(SqlState::InsufficientPrivilege, message)
        .with_hint("Grant CREATE on the schema, or INSERT on its tables."))
}

/// Writes the points of a line protocol text. Bad lines are reported in the result. Any other problem fails the call, and
/// then no point has been written.
pub async fn write(session: &mut Session, target: &Target, text: &[u8]) -> Result<Written> {
    if session.catalog().schema(&target.schema).is_none() {
        return Err(target.not_found());
    }
    let mut unreadable = Written::default();
    let text = &*readable(text, &mut unreadable).await;
    let mut unmade = Unmade::new();
    let mut mode = Mode::Append;
    for _ in 0..ATTEMPTS_MAX {
        session.begin_block(Modes::default())?;
        match rows::write(session, target, text, &unmade, mode).await {
            Ok(Some(mut written)) => {
                session.commit_block().await?;
                written.refused_count += unreadable.refused_count;
                written.refused.append(&mut unreadable.refused);
                written.refused.sort_by_key(|refused| refused.line);
                return Ok(written);
            }
            Ok(None) => {
                session.roll_back_block().await;
                define::missing(session, target, text, &mut unmade).await?;
            }
            Err(failure) => {
                session.roll_back_block().await;
                match failure.code() {
                    SqlState::UniqueViolation if mode == Mode::Append => mode = Mode::Merge,
                    // Another request writes some of the same points.
                    SqlState::DeadlockDetected => mode = Mode::Merge,
                    // Somebody has changed a table meanwhile.
                    SqlState::ObjectInUse => {}
                    _ if failure.retry() => {}
                    _ => return Err(failure),
                }
            }
        }
    }
    Err(Failure::new(
        SqlState::SerializationFailure,
        "could not write the points because of repeated schema changes",
    ))
}

/// A text without the lines that are not UTF-8.
async fn readable<'t>(bytes: &'t [u8], unreadable: &mut Written) -> std::borrow::Cow<'t, str> {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => {
            let mut text = String::with_capacity(bytes.len());
            for (line, part) in (1..).zip(bytes.split_inclusive(|byte| *byte == b'\n')) {
                if line % CHECKED_LINES == 0 {
                    nodedb_control::worker::pace().await;
                }
                match std::str::from_utf8(part) {
                    Ok(part) => text.push_str(part),
                    Err(_) => {
                        unreadable.refuse(line, "invalid UTF-8".to_owned());
                        text.push('\n');
                    }
                }
            }
            text.into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_of_time() {
        let micros = |unit, time| Precision::named(unit).expect(unit).micros(time);
        assert_eq!(micros("", -1), Some(-1));
        assert_eq!(micros("ns", 1_999), Some(1));
        assert_eq!(micros("ms", 2), Some(2_000));
        assert_eq!(micros("h", 1), Some(3_600_000_000));
        assert_eq!(micros("h", i64::MAX), None);
        assert_eq!(Precision::named("d"), None);
    }

    #[tokio::test]
    async fn lines_that_are_no_text_are_left_out() {
        let mut unreadable = Written::default();
        let text = readable(b"a b=1\n\xff c=1\nd e=1", &mut unreadable).await;
        assert_eq!(text, "a b=1\n\nd e=1");
        assert_eq!(unreadable.complaint(), "line 2: invalid UTF-8");
    }
}
