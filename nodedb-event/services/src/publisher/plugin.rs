//! What the output plugins have in common: their interface, their options, and the text of values.

use std::sync::Arc;

use bytes::Bytes;
use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_control::session::Session;
use nodedb_expr::catalog::lookup::CatalogLookup;
use nodedb_expr::function::registry;
use nodedb_query::BindContext;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::replication_history::{Truncation, Version};
use nodedb_types::datatype::Declared;
use nodedb_types::replication::PgLsn;
use nodedb_types::row::RowView;
use nodedb_types::text::encoding::Encoding;
use nodedb_types::text::{self, Style};
use nodedb_types::{Collection, CommitTs, Failure, Result, SqlState, Value, budget};

use super::route::{Change, Route, Selection};
use super::timeline::Definitions;

/// The options that a client gives a plugin. Some have no value.
pub type Options = Vec<(String, Option<String>)>;

/// Fails with 54000 if a plugin's options, or a command that can have them, take so many bytes.
pub fn check_options_size(bytes: usize) -> Result<()> {
    if bytes <= OPTIONS_BYTES_MAX {
        return Ok(());
    }
    let message = format!("the options of a slot take more than {OPTIONS_BYTES_MAX} bytes");
    Err(Failure::new(SqlState::ProgramLimitExceeded, message))
}

const OPTIONS_BYTES_MAX: usize = 256 << 10;
/// An update has two rows, and PostgreSQL's clients take no message of 1 GiB.
const SENT_ROW_BYTES_MAX: usize = 500 << 20;
/// A value is in memory by itself, in its message and in the socket's buffer.
const ROW_COPIES: usize = 3;

/// Encodes a value in PostgreSQL's binary format, with text in the given encoding.
pub type BinaryEncoder = fn(&Value, Declared, Encoding) -> Result<Vec<u8>>;

/// One message of a plugin.
pub struct Output {
    pub lsn: PgLsn,
    pub xid: u32,
    /// Whether it only describes a table or a type for the next message. On a connection it has no LSN.
    pub is_description: bool,
    pub data: Bytes,
}

/// The commit that a plugin writes, and the messages that are not sent yet.
pub(super) struct Writer {
    pub commit_ts: CommitTs,
    /// The wall time of the commit, in microseconds since 1970.
    pub committed_us: i64,
    /// The number of the commit's changes that are not written yet.
    pub left: u64,
    pub messages: Vec<Output>,
    pub bytes: usize,
    pub values: Values,
    pub account: Arc<MemoryAccount>,
}

/// The memory for the values of a row while they become a message. A short row can have a long text, as with `char(n)`.
pub(super) struct RowMemory {
    charge: Charge,
    commit_ts: CommitTs,
}

impl RowMemory {
    /// Counts a converted value. Fails with 53200 if there is no memory for the row, and with 54000 if it is too long.
    pub fn add(&mut self, bytes: usize) -> Result<()> {
        budget::scan(bytes);
        let added = if self.charge.bytes() / ROW_COPIES + bytes > SENT_ROW_BYTES_MAX {
            Err(Failure::new(
                SqlState::ProgramLimitExceeded,
                "a row is too long for a replication slot",
            ))
        } else {
            self.charge.add(ROW_COPIES * bytes)
        };
        added.map_err(|failure| passable(failure, self.commit_ts))
    }
}

/// Adds the hint for a commit that cannot be sent.
pub(super) fn passable(failure: Failure, commit_ts: CommitTs) -> Failure {
    let end = PgLsn::after(commit_ts);
    failure.with_hint(format!(
        "To leave out this commit, advance the slot to {end}."
    ))
}

impl Writer {
    pub fn row_memory(&self) -> RowMemory {
        RowMemory {
            charge: Charge::new(self.account.clone()),
            commit_ts: self.commit_ts,
        }
    }

    /// The LSN of the next change.
    pub fn lsn(&self) -> PgLsn {
        PgLsn::of_change(self.commit_ts, self.left)
    }

    /// A transaction id for the commit. It is never one of PostgreSQL's three special ids.
    pub fn xid(&self) -> u32 {
        (self.commit_ts.0 as u32).max(3)
    }

    pub fn put(&mut self, lsn: PgLsn, data: impl Into<Bytes>) -> &mut Output {
        let data = data.into();
        self.bytes += data.len() + size_of::<Output>();
        self.messages.push(Output {
            lsn,
            xid: self.xid(),
            is_description: false,
            data,
        });
        self.messages.last_mut().expect("it was just added")
    }
}

pub(super) trait Plugin {
    /// Decides what is sent of the first table of `lineage`. `present` is the newest catalog.
    fn select(
        &self,
        all: &Definitions,
        present: &Snapshot,
        lineage: &[Arc<Version>],
    ) -> Option<Selection>;

    /// How many of a commit's truncated tables share one message.
    fn truncated_together(&self) -> usize;

    /// Is called when routes were built anew, so that what was derived from the earlier ones is outdated.
    fn forget_routes(&mut self);

    fn begin(&mut self, out: &mut Writer) -> Result<()>;

    fn truncate(&mut self, tables: &[&Route], how: Truncation, out: &mut Writer) -> Result<()>;

    fn change(&mut self, route: &Route, change: &Change, out: &mut Writer) -> Result<()>;

    fn commit(&mut self, out: &mut Writer) -> Result<()>;
}

/// Reads a Boolean option. One without a value is true.
pub fn boolean(name: &str, value: Option<&str>) -> Result<bool> {
    match value.map(str::to_lowercase).as_deref() {
        None | Some("true" | "t" | "on" | "yes" | "y" | "1") => Ok(true),
        Some("false" | "f" | "off" | "no" | "n" | "0") => Ok(false),
        Some(other) => Err(invalid_option(name, other)),
    }
}

pub(super) fn invalid_option(name: &str, value: &str) -> Failure {
    let message = format!("could not parse value \"{value}\" for parameter \"{name}\"");
    Failure::new(SqlState::InvalidParameterValue, message)
}

/// Prints values as the reader's session does.
pub(super) struct Values {
    pub style: Style,
    pub encoding: Encoding,
    pub lookup: Box<dyn CatalogLookup>,
}

impl Values {
    pub fn of(session: &Session) -> Values {
        let context = BindContext {
            catalog: session.session_catalog(session.catalog()),
            session: session.info(),
            text: "",
        };
        Values {
            style: session.style().clone(),
            encoding: session.settings.encoding(),
            lookup: Box::new(context.lookup()),
        }
    }

    /// Returns the text of a value that is not NULL.
    pub fn text(&self, value: Value) -> Result<String> {
        Ok(match registry::named(value, &*self.lookup)? {
            Value::Text(text) => text,
            value => {
                let mut text = String::new();
                text::format_in(&value, &self.style, &mut text);
                text
            }
        })
    }
}

/// Decodes the column at position `at` of a row of `table`.
pub(super) fn value(table: &Collection, row: &RowView<'_>, at: usize) -> Result<Value> {
    let of = &table.columns[at].data_type;
    Ok(row.column(at, of)?.to_owned().padded(of))
}
