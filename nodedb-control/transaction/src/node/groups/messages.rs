//! What the leaders of two groups say to each other. Each request and each answer is one JSON document.

use std::net::SocketAddr;

use nodedb_types::database::Database;
use nodedb_types::role::Role;
use nodedb_types::{DatabaseId, Failure, NamespaceId, Result, SqlState, Value};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::catalog::directory::{Group, GroupId, GroupNode, Holds};
use crate::catalog::split::{self, Outcome, Reservation, Split, Stage};
use crate::catalog::{database, role, system};

/// Who has sent a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sender {
    /// `ndb cluster`, or a node that joins. It has proved its right to the receiving node.
    Command,
    Node {
        group: GroupId,
        generation: u32,
    },
}

#[derive(Clone, Serialize, Deserialize)]
pub enum Message {
    /// Tells group 0 the sender's state, and waits a moment for a newer directory.
    Poll(Vec<GroupNode>, Health),
    /// Tells a silent group where group 0 is now.
    Addresses(Group),
    /// Asks group 0 to run a statement.
    Statement(Box<Forwarded>),
    /// Asks for what keeps a role from being dropped.
    Dependents {
        role: u32,
        /// The database of the statement.
        database: u32,
    },
    /// Asks to create a database that group 0 holds. Without a template it is empty.
    Create {
        id: u32,
        row: Row,
        template: Option<u32>,
        by: u32,
    },
    /// Asks to keep clients out of a database that group 0 holds.
    Vacate {
        id: u32,
        removal: Removal,
        by: u32,
    },
    /// Asks group 0 for a new group. Without nodes, the first one that joins founds it.
    AddGroup {
        nodes: Vec<GroupNode>,
    },
    RemoveGroup(GroupId),
    /// Asks group 0 to replace the cluster's keys. The answer does not have the new token.
    RotateKeys,
    /// Asks group 0 how the node at `address` gets into a group.
    Join {
        group: GroupId,
        address: String,
        is_replica: bool,
    },
    /// Asks that a recovered node may replace a lost group.
    Recover(GroupId),
    /// Asks a group for its whole copy of the directory. A recovered group 0 sends it.
    Copy,
    /// Tells group 0 that a split has moved these databases.
    Moved {
        databases: Vec<u32>,
        to: GroupId,
    },
    /// Asks a group to begin a split.
    Split(split::Request),
    /// Asks a group how far the split with this id has come there.
    SplitStatus(u64),
    /// Asks the source of a split for its outcome. If the new group `is_ready`, the source commits `done` if it still can.
    SplitOutcome {
        id: u64,
        is_ready: bool,
    },
    /// Asks group 0 for the new group of a split, with these nodes.
    Reserve(Reservation, Vec<GroupNode>),
    /// Tells group 0 that a split was cancelled.
    Unreserve(Reservation),
    /// Asks group 0 for the dropped roles with these ids, on which the objects of a recovered group depend.
    RestoreRoles(Vec<u32>),
}

/// Why a database must lose its clients.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Removal {
    Rename,
    Drop,
    /// `DROP DATABASE … WITH (FORCE)`.
    ForcedDrop,
}

#[derive(Serialize, Deserialize)]
pub enum Answer {
    Done,
    Group(GroupId),
    /// The state of all groups, and the directory if the sender's is older.
    Polled(Vec<Health>, Option<Box<DirectoryCopy>>),
    /// The sender's group was removed or replaced.
    NotMember,
    /// A statement is done. `CREATE TOKEN` has a token.
    Ran {
        notices: Vec<Report>,
        token: Option<String>,
    },
    Lines(Vec<String>),
    /// The node must join one of the nodes at these addresses.
    JoinAt(Vec<String>),
    /// The node is the first of this generation of its group. `seeds` are the addresses of nodes of other groups.
    Found {
        generation: u32,
        seeds: Vec<String>,
    },
    Failed(Report),
    Split(Box<SplitStatus>),
    Outcome(Outcome),
}

/// How far a split has come in one group.
#[derive(Serialize, Deserialize)]
pub struct SplitStatus {
    /// `None` if the group has begun a later split.
    pub split: Option<Split>,
    /// Why its next step has failed.
    pub problem: Option<String>,
    /// The nodes of the group that its leader hears from.
    pub answering: Vec<u64>,
    /// The ids of the databases whose data the group lacks, unless it has given them to a newer one.
    pub lacking: Vec<u32>,
}

/// What the leader of a group reports about it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Health {
    pub group: GroupId,
    /// The leader's number. `None` if the group does not answer.
    pub leader: Option<u64>,
    /// The version of the directory that the group has committed.
    pub version: u64,
    /// The cluster version that the group has activated. The directory may use only what all groups have.
    pub cluster_version: Option<u16>,
    /// The bytes of the tables and indexes in the leader's files.
    pub bytes: Option<i64>,
    pub problem: Option<String>,
    /// The stage of the group's latest split.
    pub split: Option<Stage>,
    /// Always false. A node of cluster version 9 cannot read the message without it.
    pub has_forks: bool,
}

/// A statement on roles, tokens or databases, with what it needs of its session.
#[derive(Clone, Serialize, Deserialize)]
pub struct Forwarded {
    pub text: String,
    pub database: u32,
    /// The role that has logged in, the session's user and the current role.
    pub roles: [u32; 3],
    /// Whether the first of them must have the attribute `LOGIN`.
    pub needs_login: bool,
    /// The hash of the access token with which the client has logged in.
    pub token: Option<[u8; 32]>,
    pub settings: Vec<(String, String)>,
    pub client: Option<SocketAddr>,
    /// The name of the client's protocol.
    pub protocol: String,
    /// The routines of a restricted token, each with its schema. Only the session's group can look them up.
    pub routines: Vec<(String, String)>,
}

/// One version of the directory. A row is left out if the receiver has it.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct DirectoryCopy {
    pub version: u64,
    pub roles: Vec<(u32, Option<Row>)>,
    pub databases: Vec<(u32, GroupId, Option<Row>)>,
    pub dropped: Vec<u32>,
    pub groups: Vec<Group>,
    pub last_group: GroupId,
    pub holds: Holds,
    pub salt_seed: Option<u64>,
}

/// The name and the definition of a role or a database, as its catalog row has them.
#[derive(Clone, Serialize, Deserialize)]
pub struct Row(String, String);

impl Row {
    fn new(name: &str, row: &[Value]) -> Result<Row> {
        match row.last() {
            Some(Value::Jsonb(definition)) => Ok(Row(name.to_owned(), definition.to_string())),
            _ => Err(system::corrupt("the catalog")),
        }
    }

    pub fn name(&self) -> &str {
        &self.0
    }

    /// Default privileges are left out, because they belong to the group of their database.
    pub fn of_role(role: &Role) -> Result<Row> {
        let mut shared = role.clone();
        shared.defaults.clear();
        Row::new(&role.name, &role::row(&shared)?)
    }

    pub fn of_database(database: &Database) -> Result<Row> {
        Row::new(&database.name, &database::row(database)?)
    }

    pub fn role(&self, id: u32) -> Result<Role> {
        let Row(name, definition) = self.clone();
        let id = Value::Int8(id.into());
        role::read(&[Value::Text(name), id, Value::Jsonb(definition)])
    }

    pub fn database(&self, id: u32) -> Result<Database> {
        let Row(name, definition) = self.clone();
        let key = database::key(DatabaseId(id), NamespaceId::DATABASE.0);
        database::read(&[key, Value::Text(name), Value::Jsonb(definition)])
    }
}

/// An error or a notice.
#[derive(Clone, Serialize, Deserialize)]
pub struct Report {
    code: String,
    message: String,
    detail: Option<String>,
    hint: Option<String>,
}

impl From<Failure> for Report {
    fn from(failure: Failure) -> Report {
        Report {
            code: failure.sqlstate().to_owned(),
            message: failure.message().to_owned(),
            detail: failure.detail().map(str::to_owned),
            hint: failure.hint().map(str::to_owned),
        }
    }
}

impl Report {
    pub fn into_failure(self) -> Failure {
        let failure = Failure::received(&self.code, self.message).without_retry();
        let failure = (self.detail.into_iter()).fold(failure, Failure::with_detail);
        self.hint.into_iter().fold(failure, Failure::with_hint)
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("no map has other keys than strings")
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    serde_json::from_slice(bytes).map_err(|_| {
        let message = "a message of another group is malformed";
        Failure::new(SqlState::ProtocolViolation, message)
    })
}

impl Message {
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    pub fn decode(bytes: &[u8]) -> Result<Message> {
        decode(bytes)
    }
}

impl Answer {
    pub fn encode(answer: Result<Answer>) -> Vec<u8> {
        encode(&answer.unwrap_or_else(|failure| Answer::Failed(failure.into())))
    }

    /// Returns the other group's failure as an error.
    pub fn decode(bytes: &[u8]) -> Result<Answer> {
        match decode(bytes)? {
            Answer::Failed(report) => Err(report.into_failure()),
            answer => Ok(answer),
        }
    }

    /// The error for an answer that is not the one expected.
    pub fn unexpected(self) -> Failure {
        match self {
            Answer::NotMember => {
                let message = "this group was removed from its cluster, or has been replaced";
                Failure::new(SqlState::CannotConnectNow, message)
            }
            _ => Failure::internal("another group has sent an unexpected answer"),
        }
    }

    /// Fails unless the answer is [`Answer::Done`].
    pub fn done(self) -> Result<()> {
        match self {
            Answer::Done => Ok(()),
            other => Err(other.unexpected()),
        }
    }
}
