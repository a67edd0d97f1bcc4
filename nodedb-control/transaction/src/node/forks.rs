//! The forks of a node as sessions see them: the port through which statements change them, and the view `ndb_forks`.
//!
//! Forks belong to the server's process, and have no rows in the catalog. So they outlive a tenure, and each node of a
//! cluster lists only its own.

use std::path::PathBuf;
use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::future::BoxFuture;
use nodedb_expr::catalog::{ResultColumn, VirtualTable};
use nodedb_types::access::Authority;
use nodedb_types::{CommitTs, DataType, Result, RoleId, Value};

use super::monitor::Monitor;
use super::virtual_table::{batch_of, columns_of};
use crate::catalog::Snapshot;

/// The longest time for which a role that is no superuser keeps the data of a fork, in microseconds: a week. It bounds how
/// long that role can use privileges that the source has revoked.
pub const MEMBER_VALIDITY_US_MAX: i64 = 7 * 24 * 3600 * 1_000_000;

/// Creates, changes and lists the forks of a node. The server implements it. No call blocks.
pub trait Forks: Send + Sync {
    /// Returns all forks, by name.
    fn list(&self) -> Vec<Fork>;

    /// Checks a request, and reserves the fork for it. Fails with 42710 or 42704 for a name that exists or does not, with
    /// 42501 for the fork of another role, and with 55006 while another request has the fork.
    fn reserve(self: Arc<Self>, request: Request) -> Result<Work>;
}

/// The work of a request, which begins at the first poll. It returns the fork as it is afterwards, or `None` if it was
/// dropped. Dropping the future cancels a copy that is not complete.
pub type Work = BoxFuture<'static, Result<Option<Fork>>>;

/// What a statement asks of one fork.
pub struct Request {
    /// It has only letters, digits, `_` and `-`.
    pub name: String,
    pub by: Arc<Authority>,
    /// The role whose shares a new fork uses (B2). `None` for a superuser.
    pub payer: Option<RoleId>,
    pub change: Change,
}

/// The times of validity are positive. They count from the end of the work.
#[derive(Clone, Copy, Debug)]
pub enum Change {
    Create {
        as_of: Option<AsOf>,
        valid_us: Option<i64>,
    },
    Reset,
    Renew {
        valid_us: i64,
    },
    Drop,
}

/// The past moment of a fork.
#[derive(Clone, Copy, Debug)]
pub enum AsOf {
    Commit(CommitTs),
    /// Microseconds since 1970.
    Time(i64),
}

/// The description of a fork. Times are in microseconds since 1970.
#[derive(Clone, Debug)]
pub struct Fork {
    pub name: String,
    pub owner: RoleId,
    /// `creating`, `starting`, `running`, `resetting`, `dropping` or `stopped`.
    pub state: &'static str,
    /// The `host:port` of its SQL listener, and the URL of its HTTP listener. The fork of an embedded node has none.
    pub listeners: Option<(String, String)>,
    pub directory: PathBuf,
    /// `None` while the fork is being created.
    pub copied: Option<Copied>,
    pub expires_us: Option<i64>,
    /// Why it is stopped.
    pub error: Option<String>,
    pub process_id: Option<u32>,
}

/// What a fork has got from its source at its creation or at its last reset.
#[derive(Clone, Copy, Debug)]
pub struct Copied {
    /// The fork has the source's commits up to this timestamp.
    pub commit: CommitTs,
    /// The wall time of that timestamp.
    pub as_of_us: i64,
    pub created_us: i64,
    /// Whether the fork shares blocks with its source.
    pub is_cloned: bool,
}

/// Whether a role may see and change the forks of `owner`.
pub fn owns(who: &Authority, owner: RoleId) -> bool {
    who.is_superuser || who.has_role(owner)
}

impl Fork {
    /// The URL of a database in this fork. Without listeners, it is the path of the fork's directory.
    pub fn url(&self, database: &str) -> String {
        let Some((address, _)) = &self.listeners else {
            return self.directory.display().to_string();
        };
        let escaped = |byte: u8| {
            if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
                char::from(byte).to_string()
            } else {
                format!("%{byte:02X}")
            }
        };
        let database: String = database.bytes().map(escaped).collect();
        format!("postgres://{address}/{database}")
    }
}

/// Returns the forks of a node. One without a process of its own, as in a simulation, has none.
pub fn list(monitor: &Monitor) -> Vec<Fork> {
    (monitor.host.get()).map_or_else(Vec::new, |host| host.forks().list())
}

const TEXT: DataType = DataType::Text(None);
const COLUMNS: [(&str, DataType); 13] = [
    ("name", TEXT),
    ("owner", TEXT),
    ("state", TEXT),
    ("url", TEXT),
    ("http_url", TEXT),
    ("commit_ts", DataType::Int8),
    ("as_of", DataType::TimestampTz),
    ("created_at", DataType::TimestampTz),
    ("expires_at", DataType::TimestampTz),
    ("is_cloned", DataType::Bool),
    ("error", TEXT),
    ("directory", TEXT),
    ("pid", DataType::Int4),
];

pub(super) struct ForkTable {
    pub monitor: Arc<Monitor>,
    pub catalog: Arc<Snapshot>,
    pub reader: Arc<Authority>,
}

impl ForkTable {
    fn row(&self, fork: Fork) -> [Value; COLUMNS.len()] {
        let text = |text: Option<String>| text.map_or(Value::Null, Value::Text);
        let time = |us: Option<i64>| us.map_or(Value::Null, Value::TimestampTz);
        let (copied, sees_process) = (fork.copied, self.reader.is_superuser);
        let owner = self.catalog.role_by_id(fork.owner);
        let url = fork.url(&self.catalog.database().name);
        let process_id = fork.process_id.filter(|_| sees_process);
        [
            Value::Text(fork.name),
            text(owner.map(|role| role.name.to_string())),
            Value::Text(fork.state.to_owned()),
            Value::Text(url),
            text(fork.listeners.map(|(_, http_url)| http_url)),
            copied.map_or(Value::Null, |own| Value::Int8(own.commit.0 as i64)),
            time(copied.map(|own| own.as_of_us)),
            time(copied.map(|own| own.created_us)),
            time(fork.expires_us),
            copied.map_or(Value::Null, |own| Value::Bool(own.is_cloned)),
            text(fork.error),
            text(sees_process.then_some(fork.directory.display().to_string())),
            process_id.map_or(Value::Null, |id| Value::Int4(id as i32)),
        ]
    }
}

impl VirtualTable for ForkTable {
    fn columns(&self) -> Vec<ResultColumn> {
        columns_of(&COLUMNS)
    }

    fn rows(&self) -> Result<RecordBatch> {
        let all = list(&self.monitor).into_iter();
        let visible = all.filter(|fork| owns(&self.reader, fork.owner));
        batch_of(&COLUMNS, visible.map(|fork| self.row(fork)))
    }
}
