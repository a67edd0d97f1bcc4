//! Settings: flags, then `NODEDB_*`, then a TOML file, then defaults.
//!
//! All of them are in one table, [`SETTINGS`], from which the names of flags, variables and file
//! keys follow. An unknown key is an error with a suggestion. An unknown variable is only a warning, because
//! other programs set variables too. `NODEDB_TEST_*` are not settings, nor are `NODEDB_URL`, `NODEDB_TOKEN` and
//! `NODEDB_LIBRARY`, which clients use.

mod forks;
mod peers;
mod values;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nodedb_bridge::reloadable::Reloadable;
use nodedb_protocol::outbound::AllowList;
use nodedb_protocol::proxies::Proxies;
use nodedb_query::settings::parse_duration;
use nodedb_query::settings::server::Logging;
use nodedb_types::name::similar;
use nodedb_types::{Failure, Result, SqlState, limits};

pub use self::forks::{ForkConfig, ForkPorts};
pub use self::peers::PeerConfig;
pub(crate) use self::values::{bytes, on_or_off};
use self::values::{number, port_or_off};
use crate::backup::settings::{BackupConfig, archive_location, period};
use crate::data_dir::key::{KeySource, Secret};
use crate::log::{LevelFilter, LogConfig, LogFormat};

/// One server setting. A setting named `pg_port` in the configuration file has the flag `--pg-port` and the environment
/// variable `NODEDB_PG_PORT`.
pub struct Setting {
    pub name: &'static str,
    pub help: &'static str,
    pub default: &'static str,
    set: fn(&mut Config, &str) -> std::result::Result<(), String>,
}

/// Less would checkpoint after every few statements.
const CHECKPOINT_LOG_MIN: u64 = 64 << 10;

const CLUSTER_PORT: u16 = 6434;

/// Which I/O backend the cores use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IoSetting {
    /// Uses io_uring for I/O if the operating system allows it. Otherwise falls back to I/O threads.
    Auto,
    Uring,
    Threads,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Config {
    pub data_dir: PathBuf,
    /// The secret of an encrypted data directory. A new directory is encrypted if there is one.
    pub key: Option<KeySource>,
    /// The number of shards for a new data directory. For an existing directory, it must match the stored number.
    pub shards: Option<u16>,
    pub listen: IpAddr,
    pub pg_port: u16,
    pub http_port: u16,
    pub native_port: u16,
    /// The port for Redis clients (RESP). `None` disables the listener.
    pub resp_port: Option<u16>,
    /// The TCP port that accepts time-series data in InfluxDB line protocol. `None` disables the listener.
    pub points_port: Option<u16>,
    /// The directory of the Unix socket. `None` disables the listener.
    pub unix_socket_dir: Option<PathBuf>,
    pub proxies: Reloadable<Proxies>,
    /// Whether clients may use TLS. It is false for a node that only its own process connects to.
    pub has_tls: bool,
    /// Whether local clients need a password even if the superuser has none. It is for a node without a cluster.
    pub requires_passwords: bool,
    /// The PEM file with the TLS certificate. Set it together with `tls_key`, or set neither to let the server generate a
    /// certificate.
    pub tls_cert: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
    /// The PEM file with the certificate authorities whose client certificates identify users.
    pub tls_client_ca: Option<PathBuf>,
    pub cores: Option<u16>,
    pub io: IoSetting,
    /// The node's memory limit in bytes. A quarter is for statements, and the rest for rows, keys and indexes in memory.
    pub memory: Option<u64>,
    /// The total size limit of statements' temporary files, in bytes. 0 forbids temporary files.
    pub temp_file_limit: Option<u64>,
    /// The amount of WAL per core, in bytes, that triggers a checkpoint of the core's shards.
    pub checkpoint_log: Option<u64>,
    /// The bytes that are held back for freeing a full disk. 0 holds back none, and `None` selects the default.
    pub disk_reserve: Option<u64>,
    /// How long HTTP replies are kept to answer retries with the same `Idempotency-Key`.
    pub reply_retention: Duration,
    pub consumers: ConsumerConfig,
    pub cluster: ClusterSettings,
    /// The web origins from which a browser page may call the HTTP API (CORS).
    pub http_allow_origin: nodedb_protocol::http::Origins,
    /// The schemas and the anonymous role of the REST API.
    pub rest: nodedb_protocol::http::rest::Settings,
    /// The folder with the control files and scripts of extensions.
    pub extension_dir: Option<PathBuf>,
    /// A file with the superuser's password.
    pub superuser_password: Option<PathBuf>,
    /// The maximum number of WAL bytes to retain after a backup, for use by the next backup. 0 retains none, and `None`
    /// selects the default.
    pub backup_log: Option<u64>,
    pub backups: BackupConfig,
    pub forks: ForkConfig,
    pub peers: PeerConfig,
    /// The configuration of the server log: what is logged, and where it is written.
    pub log: LogConfig,
    /// The settings for logging SQL statements.
    pub logging: Logging,
    pub traces: TraceConfig,
    /// The settings that were set explicitly, in the order in which they were applied.
    pub given: Vec<Given>,
    /// The unknown `NODEDB_*` environment variables, which were ignored. Each comes with a suggested correct name, if there
    /// is one.
    pub ignored: Vec<(String, Option<String>)>,
    /// The configuration file, which a reload reads again.
    pub file: Option<PathBuf>,
}

/// The settings for exporting OpenTelemetry traces.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct TraceConfig {
    /// The URL of the OpenTelemetry collector. `None` disables tracing.
    pub endpoint: Option<String>,
    /// A file with the headers to send to the OpenTelemetry collector.
    pub headers_file: Option<PathBuf>,
    /// The fraction of new traces that are sampled. `None` samples all of them.
    pub ratio: Option<f64>,
}

/// A setting that was set explicitly, with its value and the source of that value.
#[derive(Clone, PartialEq, Debug)]
pub struct Given {
    pub name: &'static str,
    /// The value as it was written, or `(hidden)` for a secret.
    pub value: String,
    /// Where the value of a server setting came from: a command-line flag, the path of a configuration file, or the literal
    /// text `the environment`.
    pub origin: String,
    /// The value as it was written, even for a secret.
    pub(crate) written: String,
}

/// Settings whose values are never shown.
const SECRETS: &[&str] = &["join_token", "key_command", "otlp_endpoint"];

/// The settings for running event consumers.
#[derive(Clone, PartialEq, Debug)]
pub struct ConsumerConfig {
    /// The number of concurrent tasks that run each consumer.
    pub runners: u16,
    /// The non-public network destinations that webhooks and models may connect to. Public addresses are always allowed.
    pub outbound_allow: Reloadable<AllowList>,
}

/// How a node takes part in a cluster.
#[derive(Clone, PartialEq, Debug)]
pub struct ClusterSettings {
    /// The port on which this node listens for the other nodes.
    pub port: u16,
    /// The host, and optionally the port, at which the other nodes reach this node.
    pub advertise: Option<String>,
    /// The address of any node of the cluster to join. It is used only if the data directory is empty.
    pub join: Option<String>,
    pub join_token: Option<String>,
    /// The Raft group that the node joins.
    pub group: u16,
    /// Whether the node joins as a read replica, which never votes.
    pub is_replica: bool,
    /// The size in bytes of the Raft log that is retained so that lagging nodes can catch up.
    pub raft_log: u64,
}

/// The table of all server settings.
pub static SETTINGS: &[Setting] = &[
    Setting {
        name: "data_dir",
        help: "data directory; created if it does not exist",
        default: "./ndb-data",
        set: |c, v| {
            c.data_dir = PathBuf::from(v);
            Ok(())
        },
    },
    Setting {
        name: "shards",
        help: "shards of a new data directory, a power of two from 4 to 256; cannot be changed later",
        default: "the next power of two of the processors",
        set: |c, v| {
            let shards: u16 = number(v)?;
            if !shards.is_power_of_two()
                || !(limits::SHARDS_MIN..=limits::SHARDS_MAX).contains(&shards)
            {
                return Err("shards must be a power of two from 4 to 256".to_owned());
            }
            c.shards = Some(shards);
            Ok(())
        },
    },
    Setting {
        name: "key_file",
        help: "file with the key of an encrypted data directory, as 64 hexadecimal digits; SIGHUP reads it again",
        default: "none; a new data directory is not encrypted",
        set: |c, v| c.set_key(KeySource::File(v.into())),
    },
    Setting {
        name: "key_command",
        help: "shell command that prints the key, instead of a file",
        default: "none",
        set: |c, v| c.set_key(KeySource::Command(v.into())),
    },
    Setting {
        name: "passphrase_file",
        help: "file whose first line is the passphrase of an encrypted data directory, instead of a key",
        default: "none",
        set: |c, v| c.set_key(KeySource::PassphraseFile(v.into())),
    },
    Setting {
        name: "listen",
        help: "address to listen on; any but loopback needs a superuser password",
        default: "127.0.0.1",
        set: |c, v| {
            let address = if v == "localhost" { "127.0.0.1" } else { v };
            c.listen = address
                .parse()
                .map_err(|_| format!("\"{v}\" is not an IP address"))?;
            Ok(())
        },
    },
    Setting {
        name: "pg_port",
        help: "port for psql and PostgreSQL drivers; 0 picks a free one",
        default: "6432",
        set: |c, v| number(v).map(|port| c.pg_port = port),
    },
    Setting {
        name: "http_port",
        help: "port for HTTP; 0 picks a free one",
        default: "6480",
        set: |c, v| number(v).map(|port| c.http_port = port),
    },
    Setting {
        name: "native_port",
        help: "port for the SDK and ndb sql; 0 picks a free one",
        default: "6433",
        set: |c, v| number(v).map(|port| c.native_port = port),
    },
    Setting {
        name: "resp_port",
        help: "port for clients of Redis, such as 6379; 0 picks a free one",
        default: "off",
        set: |c, v| port_or_off(v).map(|port| c.resp_port = port),
    },
    Setting {
        name: "points_port",
        help: "port for points in InfluxDB's line protocol over TCP; 0 picks a free one",
        default: "off",
        set: |c, v| port_or_off(v).map(|port| c.points_port = port),
    },
    Setting {
        name: "unix_socket_dir",
        help: "directory of a Unix socket for psql, drivers and ndb, such as /run/nodedb",
        default: "none",
        set: |c, v| {
            c.unix_socket_dir = (!v.is_empty()).then(|| PathBuf::from(v));
            Ok(())
        },
    },
    Setting {
        name: "trusted_proxies",
        help: "proxies that may end TLS and name their clients, such as 127.0.0.1,10.1.0.0/16",
        default: "none",
        set: |c, v| {
            let mut proxies = Proxies::clone(&c.proxies.get());
            proxies.set_trusted(v)?;
            c.proxies = proxies.into();
            Ok(())
        },
    },
    Setting {
        name: "host_names",
        help: "names by which clients reach the server, such as db.example.com, separated by commas",
        default: "none",
        set: |c, v| {
            let mut proxies = Proxies::clone(&c.proxies.get());
            proxies.set_host_names(v)?;
            c.proxies = proxies.into();
            Ok(())
        },
    },
    Setting {
        name: "cluster_port",
        help: "port for the other nodes of a cluster; 0 picks a free one, and keeps it",
        default: "6434",
        set: |c, v| number(v).map(|port| c.cluster.port = port),
    },
    Setting {
        name: "advertise",
        help: "host, or host:port, at which the other nodes of a cluster reach this one",
        default: "the address to listen on",
        set: |c, v| {
            if v.contains(char::is_whitespace) {
                return Err(format!("\"{v}\" is not a host name or an address"));
            }
            c.cluster.advertise = Some(v.to_owned());
            Ok(())
        },
    },
    Setting {
        name: "join",
        help: "host:port of any node of a cluster; an empty data directory joins it",
        default: "none",
        set: |c, v| {
            let has_port = v
                .rsplit_once(':')
                .is_some_and(|(_, port)| number::<u16>(port).is_ok());
            let default = format!("{v}:{CLUSTER_PORT}");
            c.cluster.join = Some(if has_port { v.to_owned() } else { default });
            Ok(())
        },
    },
    Setting {
        name: "join_token",
        help: "the token that ndb cluster init has printed",
        default: "none",
        set: |c, v| {
            c.cluster.join_token = Some(v.to_owned());
            Ok(())
        },
    },
    Setting {
        name: "group",
        help: "Raft group to join, as ndb cluster group add has printed it",
        default: "0",
        set: |c, v| number(v).map(|group| c.cluster.group = group),
    },
    Setting {
        name: "no_vote",
        help: "on: join as a read replica, which never votes and never leads",
        default: "off",
        set: |c, v| on_or_off(v).map(|is_on| c.cluster.is_replica = is_on),
    },
    Setting {
        name: "raft_log",
        help: "Raft log to keep for an offline node; a node further behind copies a snapshot",
        default: "512MB",
        set: |c, v| bytes(v).map(|bytes| c.cluster.raft_log = bytes),
    },
    Setting {
        name: "tls_cert",
        help: "PEM file with the certificate for TLS; SIGHUP reads it again",
        default: "a self-signed certificate",
        set: |c, v| {
            c.tls_cert = Some(PathBuf::from(v));
            Ok(())
        },
    },
    Setting {
        name: "tls_key",
        help: "PEM file with the key of the certificate for TLS",
        default: "a self-signed certificate",
        set: |c, v| {
            c.tls_key = Some(PathBuf::from(v));
            Ok(())
        },
    },
    Setting {
        name: "tls_client_ca",
        help: "PEM file with authorities; clients with their certificates need no password",
        default: "clients are not asked for certificates",
        set: |c, v| {
            c.tls_client_ca = Some(PathBuf::from(v));
            Ok(())
        },
    },
    Setting {
        name: "cores",
        help: "data plane threads of this run, at most one per shard",
        default: "the processors",
        set: |c, v| {
            let cores: u16 = number(v)?;
            if cores == 0 {
                return Err("cores must be at least 1".to_owned());
            }
            c.cores = Some(cores);
            Ok(())
        },
    },
    Setting {
        name: "io",
        help: "auto, uring or threads",
        default: "auto",
        set: |c, v| {
            c.io = match v {
                "auto" => IoSetting::Auto,
                "uring" => IoSetting::Uring,
                "threads" => IoSetting::Threads,
                _ => return Err(format!("\"{v}\" is not auto, uring or threads")),
            };
            Ok(())
        },
    },
    Setting {
        name: "memory",
        help: "memory for statements, rows, keys and indexes, such as 512MB or 4GB",
        default: "half of the machine's memory",
        set: |c, v| {
            c.memory = Some(bytes(v)?);
            Ok(())
        },
    },
    Setting {
        name: "temp_file_limit",
        help: "disk space for what does not fit into the memory of statements, such as 10GB",
        default: "a quarter of the disk",
        set: |c, v| {
            c.temp_file_limit = Some(bytes(v)?);
            Ok(())
        },
    },
    Setting {
        name: "disk_reserve",
        help: "space that is held back so that DELETE, TRUNCATE, DROP and VACUUM work on a full disk; 0 holds back none",
        default: "a sixteenth of the disk, from 16MB to 512MB",
        set: |c, v| {
            c.disk_reserve = Some(bytes(v)?);
            Ok(())
        },
    },
    Setting {
        name: "checkpoint_log",
        help: "WAL size per core that triggers a checkpoint, such as 256MB",
        default: "64MB, or less when replaying it would take long",
        set: |c, v| {
            let log = bytes(v)?;
            if log < CHECKPOINT_LOG_MIN {
                return Err("checkpoint_log must be at least 64kB".to_owned());
            }
            c.checkpoint_log = Some(log);
            Ok(())
        },
    },
    Setting {
        name: "superuser_password_file",
        help: "file whose first line is the password of the superuser nodedb, set at each start",
        default: "none; without a password only root and the server's user can connect",
        set: |c, v| {
            c.superuser_password = Some(PathBuf::from(v));
            Ok(())
        },
    },
    Setting {
        name: "reply_retention",
        help: "time for which replies to requests with an Idempotency-Key are kept, such as 24h",
        default: "24h",
        set: |c, v| {
            let ms = parse_duration(v).filter(|ms| *ms > 0);
            let ms = ms.ok_or_else(|| format!("\"{v}\" is not a duration"))?;
            c.reply_retention = Duration::from_millis(ms);
            Ok(())
        },
    },
    Setting {
        name: "extension_dir",
        help: "folder with the control files and SQL scripts of extensions",
        default: "none",
        set: |c, v| {
            c.extension_dir = (!matches!(v, "" | "none")).then(|| v.into());
            Ok(())
        },
    },
    Setting {
        name: "outbound_allow",
        help: "private hosts that webhooks, models, subscriptions and peers may reach, such as localhost,10.1.0.0/16",
        default: "only public addresses",
        set: |c, v| AllowList::parse(v).map(|list| c.consumers.outbound_allow = list.into()),
    },
    Setting {
        name: "consumer_runners",
        help: "tasks that run each consumer at once, 1 to 4; more than 1 only to test failover",
        default: "1",
        set: |c, v| {
            let runners = Some(number(v)?).filter(|runners| (1..=4).contains(runners));
            c.consumers.runners = runners.ok_or("consumer_runners must be from 1 to 4")?;
            Ok(())
        },
    },
    Setting {
        name: "http_allow_origin",
        help: "sites whose pages may use HTTP, such as https://app.example.com, separated by commas",
        default: "none",
        set: |c, v| {
            c.http_allow_origin = v.parse()?;
            Ok(())
        },
    },
    Setting {
        name: "rest_schemas",
        help: "schemas that the REST API serves at /rest/v1/, separated by commas; the first is the default",
        default: "none",
        set: |c, v| c.rest.set_schemas(v),
    },
    Setting {
        name: "rest_anonymous_role",
        help: "role of REST requests without credentials",
        default: "none",
        set: |c, v| {
            c.rest.anonymous_role = (!v.is_empty()).then(|| v.into());
            Ok(())
        },
    },
    Setting {
        name: "rest_allow_rollback",
        help: "on: the REST API observes Prefer: tx=rollback",
        default: "off",
        set: |c, v| on_or_off(v).map(|is_on| c.rest.allows_rollback = is_on),
    },
    Setting {
        name: "backup_log",
        help: "log that is kept after a backup for the next one, such as 1GB; 0 keeps none",
        default: "4GB, at most a quarter of the free space",
        set: |c, v| {
            c.backup_log = Some(bytes(v)?);
            Ok(())
        },
    },
    Setting {
        name: "backup_key_file",
        help: "file with the key that encrypts backups and the archive, as 64 hexadecimal digits",
        default: "the key of the data directory; without one, backups are not encrypted",
        set: |c, v| {
            c.backups.key_file = Some(PathBuf::from(v));
            Ok(())
        },
    },
    Setting {
        name: "archive",
        help: "s3:// URL or directory to which the server backs up continuously",
        default: "none",
        set: |c, v| archive_location(v).map(|location| c.backups.archive = location),
    },
    Setting {
        name: "archive_every",
        help: "interval at which the archive stores new commits, such as 1s or 5min",
        default: "10s",
        set: |c, v| period(v).map(|every| c.backups.archive_every = every.into()),
    },
    Setting {
        name: "archive_keep",
        help: "how far back the archive can be restored, such as 14d; older files are removed",
        default: "forever",
        set: |c, v| {
            let keep = (v != "forever").then(|| period(v)).transpose()?;
            c.backups.archive_keep = keep.into();
            Ok(())
        },
    },
    Setting {
        name: "fork_ports",
        help: "range of ports for forks, such as 7000-7019; each fork takes two",
        default: "none; CREATE FORK is refused",
        set: |c, v| ForkPorts::parse(v).map(|ports| c.forks.ports = ports),
    },
    Setting {
        name: "fork_memory",
        help: "memory of each fork, in addition to that of the server",
        default: "256MB",
        set: |c, v| bytes(v).map(|bytes| c.forks.memory = bytes),
    },
    Setting {
        name: "fork_dir",
        help: "folder for the data directories of forks; blocks are shared only within one file system",
        default: "forks in the data directory",
        set: |c, v| {
            c.forks.dir = (!v.is_empty()).then(|| v.into());
            Ok(())
        },
    },
    Setting {
        name: "peer_port",
        help: "UDP port for peers that are named by their key, on all addresses; 0 picks a free one",
        default: "off, or a free one with a relay or a lookup",
        set: |c, v| c.peers.set_port(v),
    },
    Setting {
        name: "peer_relay",
        help: "URLs of relays through which peers reach each other, separated by commas",
        default: "none",
        set: |c, v| c.peers.set_relays(v),
    },
    Setting {
        name: "peer_lookup",
        help: "where peers find each other by their key: lan (mDNS), dht (the Mainline DHT), or lan,dht",
        default: "none",
        set: |c, v| c.peers.set_lookups(v),
    },
    Setting {
        name: "peer_key_file",
        help: "file with the private key for peers, as 64 hexadecimal digits",
        default: "a key that the database creates and stores",
        set: |c, v| c.peers.set_key_file(v),
    },
    Setting {
        name: "otlp_endpoint",
        help: "OpenTelemetry collector that gets traces over HTTP, such as http://localhost:4318",
        default: "none; nothing is traced",
        set: |c, v| {
            nodedb_protocol::outbound::Http::trusting(v).map_err(|f| f.message().to_owned())?;
            c.traces.endpoint = Some(v.to_owned());
            Ok(())
        },
    },
    Setting {
        name: "otlp_headers_file",
        help: "file with headers for the collector, one Name: value in each line",
        default: "none",
        set: |c, v| {
            c.traces.headers_file = Some(PathBuf::from(v));
            Ok(())
        },
    },
    Setting {
        name: "trace_ratio",
        help: "share of statements without a traceparent that are traced, 0 to 1",
        default: "1",
        set: |c, v| {
            let ratio = Some(number(v)?).filter(|ratio| (0.0..=1.0).contains(ratio));
            c.traces.ratio = Some(ratio.ok_or("trace_ratio must be from 0 to 1")?);
            Ok(())
        },
    },
    Setting {
        name: "log_level",
        help: "least severe events that are logged: error, warn, info, debug (connections too)",
        default: "info",
        set: |c, v| {
            c.log.level = match v {
                "error" => LevelFilter::ERROR,
                "warn" => LevelFilter::WARN,
                "info" => LevelFilter::INFO,
                "debug" => LevelFilter::DEBUG,
                _ => return Err(format!("\"{v}\" is not error, warn, info or debug")),
            };
            Ok(())
        },
    },
    Setting {
        name: "log_format",
        help: "text, or json with an object per line",
        default: "text",
        set: |c, v| {
            c.log.format = match v {
                "text" => LogFormat::Text,
                "json" => LogFormat::Json,
                _ => return Err(format!("\"{v}\" is not text or json")),
            };
            Ok(())
        },
    },
    Setting {
        name: "log_file",
        help: "file to append the log to",
        default: "standard error",
        set: |c, v| {
            c.log.file = Some(PathBuf::from(v));
            Ok(())
        },
    },
    Setting {
        name: "log_min_duration_statement",
        help: "log statements that take at least this long, such as 250ms or 2s; -1 logs none",
        default: "-1",
        set: |c, v| {
            c.logging.slow_ns = match v {
                "-1" => None,
                _ => {
                    let ms = parse_duration(v);
                    let ms = ms.ok_or_else(|| format!("\"{v}\" is not a duration"))?;
                    Some(ms * 1_000_000)
                }
            };
            Ok(())
        },
    },
    Setting {
        name: "log_parameters",
        help: "on: log the values of parameters with slow statements",
        default: "off",
        set: |c, v| on_or_off(v).map(|is_on| c.logging.parameters = is_on),
    },
];

/// The settings that are on or off. Their flags mean `on` if no value follows.
pub const SWITCHES: &[&str] = &["no_vote", "log_parameters", "rest_allow_rollback"];

impl Default for Config {
    fn default() -> Config {
        Config {
            data_dir: PathBuf::from("./ndb-data"),
            key: None,
            shards: None,
            listen: IpAddr::from([127, 0, 0, 1]),
            pg_port: 6432,
            http_port: 6480,
            native_port: 6433,
            resp_port: None,
            points_port: None,
            unix_socket_dir: None,
            proxies: Default::default(),
            has_tls: false,
            requires_passwords: false,
            tls_cert: None,
            tls_key: None,
            tls_client_ca: None,
            cores: None,
            io: IoSetting::Auto,
            memory: None,
            temp_file_limit: None,
            checkpoint_log: None,
            disk_reserve: None,
            reply_retention: Duration::from_secs(24 * 3600),
            http_allow_origin: Default::default(),
            rest: Default::default(),
            extension_dir: None,
            superuser_password: None,
            consumers: ConsumerConfig {
                runners: 1,
                outbound_allow: Reloadable::default(),
            },
            cluster: ClusterSettings {
                port: CLUSTER_PORT,
                advertise: None,
                join: None,
                join_token: None,
                group: 0,
                is_replica: false,
                raft_log: 512 << 20,
            },
            backup_log: None,
            backups: BackupConfig::default(),
            forks: ForkConfig::default(),
            peers: PeerConfig::default(),
            log: LogConfig::default(),
            logging: Logging::default(),
            traces: TraceConfig::default(),
            given: Vec::new(),
            ignored: Vec::new(),
            file: None,
        }
    }
}

fn bad(message: String) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

impl Config {
    /// Sets one setting, named as in the configuration file. `origin` is the source of the value, for error messages.
    pub fn set(&mut self, name: &str, value: &str, origin: &str) -> Result<()> {
        let Some(setting) = SETTINGS.iter().find(|s| s.name == name) else {
            let failure = bad(format!("unknown setting \"{name}\" in {origin}"));
            let near = similar(name, SETTINGS.iter().map(|s| s.name));
            return Err(match near {
                Some(near) => failure.with_hint(format!("did you mean \"{near}\"?")),
                None => failure,
            });
        };
        let place = match origin.strip_prefix("--") {
            Some(_) => origin.to_owned(),
            None => format!("{name} in {origin}"),
        };
        (setting.set)(self, value).map_err(|why| bad(format!("{place}: {why}")))?;
        self.given.retain(|given| given.name != setting.name);
        let is_secret = SECRETS.contains(&setting.name);
        self.given.push(Given {
            name: setting.name,
            value: if is_secret { "(hidden)" } else { value }.to_owned(),
            origin: origin.to_owned(),
            written: value.to_owned(),
        });
        Ok(())
    }

    /// Builds the configuration from `file` (TOML), then `environment` (`NODEDB_*` pairs), then `flags` (named as in the
    /// file). Later sources override earlier ones.
    pub fn load(
        file: Option<&Path>,
        environment: impl Iterator<Item = (String, String)>,
        flags: impl Iterator<Item = (String, String)>,
    ) -> Result<Config> {
        let mut config = Config::default();
        if let Some(path) = file {
            config.read_file(path)?;
            config.file = Some(path.to_owned());
        }
        for (variable, value) in environment {
            let Some(name) = variable.strip_prefix("NODEDB_") else {
                continue;
            };
            if name.starts_with("TEST_") || ["URL", "TOKEN", "LIBRARY"].contains(&name) {
                continue;
            }
            let name = name.to_ascii_lowercase();
            let mut names = SETTINGS.iter().map(|setting| setting.name);
            // For a service named nodedb-http, Kubernetes sets NODEDB_HTTP_PORT=tcp://192.0.2.1:6480.
            if value.starts_with("tcp://") {
                config.ignored.push((variable, None));
            } else if names.clone().any(|known| known == name) {
                config.set(&name, &value, "the environment")?;
            } else {
                let near = similar(&name, &mut names);
                let near = near.map(|near| format!("NODEDB_{}", near.to_ascii_uppercase()));
                config.ignored.push((variable, near));
            }
        }
        for (name, value) in flags {
            config.set(&name, &value, &format!("--{}", name.replace('_', "-")))?;
        }
        config.check()?;
        Ok(config)
    }

    /// Sets the source of the secret. It replaces only one of the same kind, so that no given key is ignored.
    pub fn set_key(&mut self, source: KeySource) -> std::result::Result<(), String> {
        let kind = std::mem::discriminant::<KeySource>;
        if self
            .key
            .as_ref()
            .is_some_and(|own| kind(own) != kind(&source))
        {
            return Err(
                "only one of a key file, a key command and a passphrase can be specified"
                    .to_owned(),
            );
        }
        self.key = Some(source);
        Ok(())
    }

    /// Reads the secret of the data directory from its source, if there is one.
    pub fn secret(&self) -> Result<Option<Secret>> {
        self.key.as_ref().map(KeySource::load).transpose()
    }

    pub(crate) fn read_file(&mut self, path: &Path) -> Result<()> {
        let shown = path.display();
        let text =
            std::fs::read_to_string(path).map_err(|e| bad(format!("cannot read {shown}: {e}")))?;
        let table: toml::Table = text
            .parse()
            .map_err(|e: toml::de::Error| bad(format!("{shown}: {}", e.message())))?;
        for (name, value) in table {
            let value = match value {
                toml::Value::String(text) => text,
                toml::Value::Integer(n) => n.to_string(),
                toml::Value::Float(n) => n.to_string(),
                toml::Value::Boolean(is_on) if SWITCHES.contains(&&*name) => is_on.to_string(),
                other => {
                    return Err(bad(format!(
                        "{shown}: {name} is a {}, not a text or number",
                        other.type_str()
                    )));
                }
            };
            self.set(&name, &value, &shown.to_string())?;
        }
        Ok(())
    }

    pub(crate) fn check(&self) -> Result<()> {
        if self.tls_cert.is_some() != self.tls_key.is_some() {
            return Err(bad("tls_cert and tls_key must be set together".to_owned())
                .with_hint("Set both, or set neither to use a self-signed certificate."));
        }
        if self.cluster.join.is_some() && self.cluster.join_token.is_none() {
            return Err(bad("join needs a join_token".to_owned()).with_hint(
                "Run ndb cluster token on any node of the cluster to print the token.",
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
