//! Enters folders of a tablespace in `sys.file_sets`, so that a sweep can delete them when nothing names them (H6).
//!
//! 1. [`begin`] commits the row before the first file is written. So no crash leaves files without a row.
//! 2. The row is marked as committed inside the transaction. For cold rows [`commit_set`] does that, and only then do they
//!    wait for `keep`. So the files of an attempt that was given up are deleted soon.
//! 3. The transaction holds the folder in memory, until its changes of the catalog are published or undone.

use nodedb_transaction::catalog::consumer::shown;
use nodedb_transaction::catalog::file_set::{Entry, keep_name};
use nodedb_transaction::catalog::model::invalid;
use nodedb_transaction::catalog::system::{COUNTERS, FILE_SETS};
use nodedb_transaction::node::ledger::LAKE_VERSION;
use nodedb_transaction::persist::store;
use nodedb_transaction::random::random;
use nodedb_types::datetime::parse_interval;
use nodedb_types::file_set::{FileSet, KEEP_FOREVER, Tablespace};
use nodedb_types::{Collection, Failure, Result, SqlState, Value};

use crate::change::DdlContext;

pub use nodedb_transaction::catalog::file_set::Purpose;

/// Fails with 55000 while the cluster may have a node that does not know tablespaces (R8).
pub fn check_version(ddl: &DdlContext) -> Result<()> {
    ddl.require_cluster_version(LAKE_VERSION, "a tablespace")
}

/// Enters a new folder for the files of `table`, and returns its URL. The folder is deleted after the transaction has ended,
/// unless a table or an Iceberg snapshot then names it.
pub async fn begin(
    ddl: &DdlContext,
    tablespace: &Tablespace,
    purpose: Purpose,
    table: &Collection,
) -> Result<String> {
    super::protection::check(ddl, tablespace, purpose)?;
    let node = &ddl.worker().node;
    let (writer, id) = (node.ledger.setup()?.writer, u128::from_le_bytes(random()?));
    let mut entry = Entry {
        location: format!("{}/{writer:016x}/{id:032x}", tablespace.location),
        purpose,
        writer,
        database: ddl.database(),
        table: table.first_id(),
        names: (
            ddl.catalog().database().name.to_string(),
            shown(&table.name),
        ),
        tablespace: tablespace.id,
        keep_seconds: tablespace.keep_seconds,
        begun: node.clock.next(),
        is_committed: false,
        size: None,
        released: None,
        is_emptied: false,
    };
    if !hold_in_memory(ddl, &entry.location) {
        return Err(Failure::internal("a new folder is being deleted"));
    }
    store::put(ddl.worker(), FILE_SETS, entry.to_row()?).await?;
    if purpose != Purpose::Cold {
        entry.is_committed = true;
        write(ddl, &entry).await?;
    }
    super::protection::prepare(ddl, tablespace, &entry.location).await?;
    Ok(entry.location)
}

/// Marks a file set that this transaction has written as committed, and records its size. Call it before a table names the
/// set.
pub async fn commit_set(ddl: &DdlContext, set: &FileSet) -> Result<()> {
    let entry = read(ddl, &set.location).await?;
    let entry = Entry {
        is_committed: true,
        size: Some((set.rows, set.files, set.bytes)),
        ..entry.ok_or_else(|| Failure::internal("a file set is not in the ledger"))?
    };
    write(ddl, &entry).await
}

/// Keeps an existing folder from being deleted until the transaction has ended, so that the transaction can name it.
/// Returns false if it is too late for that: nothing has named the folder for a moment, and a sweep has released it.
pub async fn hold(ddl: &DdlContext, location: &str) -> Result<bool> {
    Ok(hold_in_memory(ddl, location)
        && (read(ddl, location).await?).is_some_and(|entry| entry.released.is_none()))
}

/// Parses how long an option keeps cold rows, and returns it in seconds. Fails with 22023.
pub fn parse_keep(option: &str, text: &str) -> Result<u64> {
    if text.eq_ignore_ascii_case("forever") {
        return Ok(KEEP_FOREVER);
    }
    let span_us = parse_interval(text).ok().map(|own| own.span());
    let span_us = span_us.filter(|us| *us >= 0);
    let seconds = span_us.and_then(|us| u64::try_from(us / 1_000_000).ok());
    seconds.ok_or_else(|| {
        invalid(format!("invalid value for option \"{option}\": \"{text}\""))
            .with_hint("Specify an interval such as '30 days', or 'forever'.")
    })
}

/// Gives the new `keep` of an altered tablespace to all its file sets. It stays when the tablespace is dropped.
pub async fn set_keep(ddl: &DdlContext, tablespace: &Tablespace) -> Result<()> {
    let name = keep_name(ddl.database(), tablespace.id);
    let seconds = (tablespace.keep_seconds).and_then(|seconds| i64::try_from(seconds).ok());
    let row = [Value::Text(name), Value::Int8(seconds.unwrap_or(-1))];
    let put = store::row_put(COUNTERS, &row)?;
    ddl.write(COUNTERS, vec![put]).await.map(drop)
}

/// Returns a warning if the archive can restore moments whose cold rows the tablespace has deleted.
pub fn warn_of_keep(ddl: &DdlContext, tablespace: &Tablespace) -> Option<Failure> {
    let archive = (ddl.worker().node.ledger.setup.get()?.archive_keep)()?;
    (tablespace.keep_seconds? < archive.min(KEEP_FOREVER)).then(|| {
        let name = &tablespace.name;
        let message = format!("keep of tablespace \"{name}\" is below --archive-keep");
        Failure::new(SqlState::Warning, message)
            .with_detail("Backups do not copy the files of cold tables. A restore to an early moment may lack them.")
            .with_hint("Set keep to more than the age of the oldest backup.")
    })
}

fn hold_in_memory(ddl: &DdlContext, location: &str) -> bool {
    let Some(hold) = ddl.worker().node.ledger.hold(location) else {
        return false;
    };
    let held = &ddl.command.transaction.deferred.folders;
    held.borrow_mut().push(hold);
    true
}

async fn read(ddl: &DdlContext, location: &str) -> Result<Option<Entry>> {
    let row = store::get(ddl.worker(), FILE_SETS, &Value::Text(location.to_owned())).await?;
    row.as_deref().map(Entry::from_row).transpose()
}

async fn write(ddl: &DdlContext, entry: &Entry) -> Result<()> {
    let put = store::row_put(FILE_SETS, &entry.to_row()?)?;
    ddl.write(FILE_SETS, vec![put]).await.map(drop)
}
