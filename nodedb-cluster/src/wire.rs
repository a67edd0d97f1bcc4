//! The messages between nodes, and the connection that carries them. `docs/format/raft.md` has the bytes.

pub mod messages;

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteResponse,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::{TlsConnector, TlsStream};

use self::messages::{AppendResponse, Candidacy};
use crate::ancestry::AncestryReport;
use crate::identity::{GroupId, Identity, Incarnation};
use crate::keyring::{Home, Keyring};
use crate::link::Blob;
use crate::tenures::Tenures;
use crate::types::{NodeId, Position, Types, Vote, decode, encode, invalid};
use crate::version::{Generation, NodeRecord, OLDEST, Release};

const MAGIC: [u8; 4] = *b"NDBC";
/// It is 0 in every group, because the certificates name the groups.
const GROUP: u16 = 0;

/// The maximum size of a network message from another cluster node, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// The maximum size of an answer of another group, with all its parts. The largest is the whole directory.
const GROUP_ANSWER_BYTES_MAX: usize = 1 << 30;
pub const GREETING_BYTES_MAX: usize = 4 << 10;
/// The timeout for opening a connection, including its handshake.
pub const CONNECT_MAX: Duration = Duration::from_secs(2);
/// While a request keeps arriving, its receiver sends a receipt this often.
pub const RECEIPT_EVERY: Duration = Duration::from_millis(500);
/// [`send_steadily`] gives each part of this size its own time.
const PART_BYTES: usize = 64 << 10;

pub type Stream = TlsStream<TcpStream>;

/// The purpose of a connection between nodes. It is sent before TLS begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Purpose {
    /// A joining node fetches the cluster's CA certificate. This connection does not use TLS.
    Authority = 1,
    Requests = 2,
    /// A node uses the connection to relay one client's traffic to its leader, or to another group.
    Relay = 3,
}

/// The first bytes of a connection between nodes.
#[derive(Clone, Copy)]
pub struct Preamble {
    /// The cluster version of the messages that follow. A receiver that does not support it closes the connection.
    pub version: u16,
    pub purpose: Purpose,
}

impl Purpose {
    /// Returns the preamble of a connection that has this purpose and uses a cluster version.
    pub fn at(self, version: u16) -> Preamble {
        Preamble {
            version,
            purpose: self,
        }
    }
}

/// The first message on a connection to a cluster node, after the TLS handshake. The sender either identifies itself as
/// a member or asks to join.
#[derive(Clone, Serialize, Deserialize)]
pub enum Hello {
    /// Identifies the sender as a cluster member. `address` is where the sender listens. It is `None` if the sender is the
    /// `ndb cluster` command.
    Member {
        node: NodeId,
        address: Option<String>,
    },
    Join {
        secret: [u8; 16],
        address: String,
    },
    /// Asks to join as a read replica. It needs cluster version 4.
    JoinAsReplica {
        secret: [u8; 16],
        address: String,
    },
    /// Identifies the sender as a node of a group, usually another one. This and the following need cluster version 9.
    Foreign(Foreign),
    /// Asks to join another group than group 0.
    JoinGroup {
        secret: [u8; 16],
        address: String,
        group: GroupId,
        is_replica: bool,
    },
    /// Asks for keys with which the node `node` replaces a lost group.
    RecoverGroup {
        secret: [u8; 16],
        group: GroupId,
        node: NodeId,
    },
}

/// A node of any group of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Foreign {
    pub group: Incarnation,
    pub node: NodeId,
}

/// The addresses at which clients reach a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClientAddresses {
    pub pg: String,
    pub http: String,
    pub native: String,
}

/// The status that a node reports about itself once a second.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status {
    pub clients: ClientAddresses,
    /// The reason why the node should not lead, if there is one.
    pub problem: Option<String>,
    /// The ids of the collections that the node has set aside because it cannot use them. `None` while the node loads its
    /// data.
    pub set_aside: Option<Vec<u32>>,
    /// The index of the last committed entry in the reporting node's Raft log.
    pub committed: u64,
    pub applied: u64,
    /// How far the node's cores are behind the cluster, in milliseconds.
    pub lag_ms: u64,
    pub wall_ms: u64,
    pub release: Release,
}

/// What two nodes tell each other before any vote or entry. It needs cluster version 6.
#[derive(Serialize, Deserialize)]
pub struct Greeting {
    /// A random id of the sender's process.
    pub process: u64,
    pub report: AncestryReport,
    /// The fingerprint of the sender's certificate in each generation of keys that it has stored.
    pub certificates: BTreeMap<Generation, String>,
}

/// The result of a replacement of the cluster's keys.
#[derive(Serialize, Deserialize)]
pub struct Rotation {
    pub generation: Generation,
    /// The members that have not taken the new keys yet.
    pub waiting: Vec<NodeId>,
    /// The new join token.
    pub token: String,
    /// The other groups that have not taken the new keys yet. They are sent beside the rest, whose encoding is older.
    #[serde(skip)]
    pub waiting_groups: Vec<GroupId>,
}

/// A summary of one table's rows in one shard, which `CHECK CLUSTER` compares between nodes. The fields are the shard
/// id, the table id, the shard's LSN, the row count and the hash of the rows.
pub type TableDigest = (u16, u32, u64, u64, u64);

#[derive(Serialize, Deserialize)]
pub enum Request {
    Append(AppendEntriesRequest<Types>),
    Vote(Candidacy),
    PreVote(Candidacy),
    TransferLeader(TransferLeaderRequest<Types>),
    /// Starts the transfer of a Raft snapshot. The receiver answers with [`Response::Staged`], which says how many pieces
    /// it already has. The sender then sends the remaining [`Piece`]s and waits for a final response.
    Snapshot(Transfer),
    /// Tells the receiver that it cannot catch up. The leader has no disk space to keep the log entries that follow the
    /// receiver's snapshot.
    Abandon,
    Status,
    /// Asks the leader for a timestamp at or above all acknowledged commits. The reply also has the Raft index that a
    /// follower must apply before it can read at that timestamp.
    ReadPoint,
    /// Asks a node for the row counts and hashes of its tables, for `CHECK CLUSTER`. The number is the index of the Raft
    /// entry that started the check.
    Digests(u64),
    Nodes,
    Remove(NodeId),
    Transfer(Option<NodeId>),
    /// Asks to change the superuser's password to the given string.
    SetPassword(String),
    /// This request and the following ones need cluster version 6.
    Greet(Box<Greeting>),
    /// Asks for the id of the receiver's process.
    Process,
    /// Tells how many bytes the sender has written to the connections of relayed clients, each with its id.
    Relayed(Vec<(u64, u64)>),
    RotateKeys,
    /// As [`Request::Snapshot`], with the authors of the entries that the snapshot stands for.
    SnapshotWithTenures(Transfer, Tenures),
    /// Asks whether the receiver leads this group. This request and the following ones need cluster version 9.
    Leader(Incarnation),
    /// A request for the leader's control plane, from another group or from `ndb cluster`.
    Group(Blob),
    /// Says that a node of another group still relays clients to the receiver. The counts are those of [`Request::Relayed`].
    Keepalive(Vec<(u64, u64)>),
    /// Gives the leader of another group the certificate authority and the join secret of a new generation of keys.
    TakeKeys(Generation, Box<Identity>),
}

#[derive(Serialize, Deserialize)]
pub enum Response {
    Append(AppendResponse),
    Vote(VoteResponse<Types>),
    TransferLeader(TransferLeaderResponse<Types>),
    /// The reply to the start of a Raft snapshot transfer. It holds the number of pieces that the receiver already has, so
    /// that an interrupted transfer can resume after them.
    Staged(u64),
    Snapshot(SnapshotResponse<Types>),
    Status(Status),
    ReadPoint {
        timestamp: u64,
        index: u64,
    },
    Digests(Vec<TableDigest>),
    Nodes(Vec<Member>),
    Joined(Box<Identity>),
    Done,
    /// Tells the requester to try again. It holds the id and address of the node to ask instead, or `None` to ask the same
    /// node.
    Retry(Option<(NodeId, String)>),
    Refused(String),
    /// The node that sent the request has been removed from the cluster.
    Removed,
    /// This response and the following ones need cluster version 6.
    Greeted(Box<Greeting>),
    Process(u64),
    /// Another process of the node that sent the request runs at this address.
    Duplicate(String),
    /// A receipt for so many bytes of a request. The response follows.
    Receiving(u32),
    Rotated(Rotation),
    JoinedWithKeyring(Box<Keyring>),
    /// The receiver leads, and has this id. This response and the following ones need cluster version 9.
    Leader(NodeId),
    Group(Blob),
    JoinedGroup(Box<Keyring>, Home),
    /// The sender is the first node of its group.
    Founded(Box<Keyring>, Home),
    /// The receiver's counts for the same connections.
    Keepalive(Vec<(u64, u64)>),
    /// As [`Response::Rotated`], if these groups have not taken the new keys yet.
    RotatedWithout(Rotation, Vec<GroupId>),
    /// The next bytes of a large answer. [`Response::Group`] has its end.
    GroupPart(Blob),
}

/// A cluster member, as another node sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Member {
    pub id: NodeId,
    /// The member's record in the log, with the address that it gave last.
    pub record: NodeRecord,
    pub is_voter: bool,
    pub is_leader: bool,
    /// The member's last reported status, if it has answered.
    pub status: Option<Status>,
    pub is_reachable: bool,
}

/// Describes a Raft snapshot that the leader sends to another node, including its log position and its size.
#[derive(Clone, Serialize, Deserialize)]
pub struct Transfer {
    /// The random id of the transfer. It stays the same when the transfer is resumed.
    pub id: u64,
    pub vote: Vote,
    pub position: Position,
    pub bytes: u64,
}

/// A chunk of one data file, sent as part of a Raft snapshot.
#[derive(Serialize, Deserialize)]
pub struct FilePiece {
    /// The file's path, relative to the data directory.
    pub name: String,
    pub offset: u64,
    pub bytes: Blob,
}

/// One message of a Raft snapshot transfer: either a chunk of a file, or the end marker.
#[derive(Serialize, Deserialize)]
pub enum Piece {
    File(FilePiece),
    End,
}

/// Awaits `work` with the timeout `most`. Fails with `TimedOut` if the timeout expires.
pub async fn within<T>(most: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    // reason: a partition drops packets without a word.
    tokio::time::timeout(most, work).await?
}

/// Opens a TCP connection to the cluster node at `address`, and sends the preamble.
pub async fn dial(address: &str, preamble: Preamble) -> io::Result<TcpStream> {
    let mut socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    let (version, group) = (preamble.version.to_le_bytes(), GROUP.to_le_bytes());
    let preamble = [&MAGIC[..], &version, &group, &[preamble.purpose as u8]].concat();
    socket.write_all(&preamble).await?;
    Ok(socket)
}

/// Reads the preamble of a connection. Fails unless its version is between [`OLDEST`] and `version_max`.
pub async fn read_preamble(socket: &mut TcpStream, version_max: u16) -> io::Result<Preamble> {
    let mut preamble = [0; 9];
    socket.read_exact(&mut preamble).await?;
    let number = |at: usize| u16::from_le_bytes([preamble[at], preamble[at + 1]]);
    if preamble[..4] != MAGIC {
        return Err(invalid("the peer is not a cluster node"));
    }
    if !(OLDEST..=version_max).contains(&number(4)) || number(6) != GROUP {
        return Err(invalid(format!(
            "the peer uses unsupported protocol version {}",
            number(4)
        )));
    }
    let purposes = [Purpose::Authority, Purpose::Requests, Purpose::Relay];
    let purpose = purposes.into_iter().find(|p| *p as u8 == preamble[8]);
    let known = purpose.map(|purpose| purpose.at(number(4)));
    known.ok_or_else(|| invalid("the peer requested an unknown connection type"))
}

/// Opens a TLS connection to the node `name` at `address`, and sends `hello`.
pub async fn connect(
    connector: &TlsConnector,
    address: &str,
    name: ServerName<'static>,
    preamble: Preamble,
    hello: &Hello,
) -> io::Result<Stream> {
    let open = async {
        let socket = dial(address, preamble).await?;
        let mut stream = Stream::from(connector.connect(name, socket).await?);
        send(&mut stream, hello).await?;
        Ok(stream)
    };
    within(CONNECT_MAX, open).await
}

pub async fn send<T: Serialize>(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &T,
) -> io::Result<()> {
    stream.write_all(&framed(message)?).await?;
    stream.flush().await
}

fn framed<T: Serialize>(message: &T) -> io::Result<Vec<u8>> {
    let mut bytes = encode(message, vec![0; 4]);
    let length = u32::try_from(bytes.len() - 4).map_err(invalid)?;
    bytes[..4].copy_from_slice(&length.to_le_bytes());
    Ok(bytes)
}

/// Sends a message, however long that takes. Fails with `TimedOut` if the connection takes nothing for `silence_max`.
pub async fn send_steadily<T: Serialize>(
    stream: &mut Stream,
    message: &T,
    silence_max: Duration,
) -> io::Result<()> {
    for part in framed(message)?.chunks(PART_BYTES) {
        within(silence_max, stream.write_all(part)).await?;
    }
    within(silence_max, stream.flush()).await
}

fn buffer(length: u32, bytes_max: usize) -> io::Result<Vec<u8>> {
    if length as usize > bytes_max {
        return Err(invalid(format!("a message of {length} bytes is too long")));
    }
    Ok(vec![0; length as usize])
}

pub async fn receive<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
    bytes_max: usize,
) -> io::Result<T> {
    let mut bytes = buffer(stream.read_u32_le().await?, bytes_max)?;
    stream.read_exact(&mut bytes).await?;
    decode(&bytes)
}

/// Receives a message, however long that takes. Fails with `TimedOut` if nothing arrives for `silence_max`. With
/// `sends_receipts` it tells the sender of a slow message how much has arrived, which the sender's socket does not show.
pub async fn receive_steadily<T: DeserializeOwned>(
    stream: &mut Stream,
    silence_max: Duration,
    sends_receipts: bool,
) -> io::Result<T> {
    let length = within(silence_max, stream.read_u32_le()).await?;
    let mut bytes = buffer(length, MESSAGE_BYTES_MAX)?;
    let (mut filled, mut told) = (0, Instant::now());
    while filled < bytes.len() {
        filled += match within(silence_max, stream.read(&mut bytes[filled..])).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            read => read,
        };
        if sends_receipts && told.elapsed() >= RECEIPT_EVERY {
            let receipt = Response::Receiving(filled as u32);
            within(silence_max, send(stream, &receipt)).await?;
            told = Instant::now();
        }
    }
    decode(&bytes)
}

/// Adds a part of an answer to `parts`, and returns `None`. Returns any other response, and an answer with all its parts.
fn assemble(parts: &mut Vec<u8>, response: Response) -> io::Result<Option<Response>> {
    match response {
        Response::GroupPart(part) if parts.len() + part.0.len() > GROUP_ANSWER_BYTES_MAX => {
            Err(invalid("the answer of another group is too long"))
        }
        Response::GroupPart(part) => {
            parts.extend_from_slice(&part.0);
            Ok(None)
        }
        Response::Group(end) if !parts.is_empty() => {
            parts.extend_from_slice(&end.0);
            Ok(Some(Response::Group(Blob(std::mem::take(parts).into()))))
        }
        whole => Ok(Some(whole)),
    }
}

/// Sends a request and reads its response.
pub async fn ask(stream: &mut Stream, request: &Request) -> io::Result<Response> {
    send(stream, request).await?;
    let mut parts = Vec::new();
    loop {
        match receive(stream, MESSAGE_BYTES_MAX).await? {
            Response::Receiving(_) => {}
            response => {
                if let Some(whole) = assemble(&mut parts, response)? {
                    return Ok(whole);
                }
            }
        }
    }
}

/// Sends a large request and reads its response. Fails with `TimedOut` after `silence_max` without a receipt. `received`
/// gets the bytes of each receipt.
pub async fn ask_steadily(
    stream: &mut Stream,
    request: &Request,
    silence_max: Duration,
    mut received: impl FnMut(u32),
) -> io::Result<Response> {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let answer = async {
        let mut parts = Vec::new();
        loop {
            match within(silence_max, receive(&mut reader, MESSAGE_BYTES_MAX)).await? {
                Response::Receiving(bytes) => received(bytes),
                response => {
                    if let Some(whole) = assemble(&mut parts, response)? {
                        return io::Result::Ok(whole);
                    }
                }
            }
        }
    };
    let ((), response) = tokio::try_join!(send(&mut writer, request), answer)?;
    Ok(response)
}

impl Response {
    /// Returns the result of a rotation, or else this response.
    pub fn into_rotation(self) -> Result<Rotation, Box<Response>> {
        match self {
            Response::Rotated(rotation) => Ok(rotation),
            Response::RotatedWithout(rotation, waiting_groups) => Ok(Rotation {
                waiting_groups,
                ..rotation
            }),
            other => Err(Box::new(other)),
        }
    }

    /// The error for a response that is not the one expected.
    pub fn unexpected(self) -> io::Error {
        io::Error::other(match self {
            Response::Refused(why) => why,
            Response::Removed => "this node was removed from the cluster".to_owned(),
            Response::Retry(_) => "the node is not the leader".to_owned(),
            _ => "the node sent an unexpected response".to_owned(),
        })
    }
}
