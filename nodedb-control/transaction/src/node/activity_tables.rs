//! `pg_stat_activity` and `pg_stat_ssl`: one row per session.
//!
//! An HTTP request has a session of its own, so it is listed while it runs.
//! The columns with transaction ids, and those about client certificates, are NULL.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_expr::catalog::{Counted, Fields, ResultColumn, StateView, VirtualTable};
use nodedb_expr::statistics::{ScanStatistics, TableStatistics};
use nodedb_types::access::Authority;
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::datatype::table::counter::XID;
use nodedb_types::datatype::table::identifier::OID;
use nodedb_types::datatype::table::network::INET;
use nodedb_types::datatype::table::string::NAME;
use nodedb_types::{Collection, DataType, Engine, Result, SessionId, Value};

use super::activity::{Activity, Encryption, cut, now_us};
use super::cluster::Role;
use super::consumers::ConsumerTable;
use super::monitor;
use super::recall_table::RecallTable;
use super::registry::Registry;
use super::statistics::hides_totals;
use crate::catalog::Snapshot;
use crate::catalog::snapshot::{SessionCatalog, SessionTables};

const TEXT: DataType = DataType::Text(None);
const MOMENT: DataType = DataType::TimestampTz;

type Column = (&'static str, DataType);

/// Of `pg_stat_activity`, in PostgreSQL's order.
const COLUMNS: [Column; 22] = [
    ("datid", OID),
    ("datname", NAME),
    ("pid", DataType::Int4),
    ("leader_pid", DataType::Int4),
    ("usesysid", OID),
    ("usename", NAME),
    ("application_name", TEXT),
    ("client_addr", INET),
    ("client_hostname", TEXT),
    ("client_port", DataType::Int4),
    ("backend_start", MOMENT),
    ("xact_start", MOMENT),
    ("query_start", MOMENT),
    ("state_change", MOMENT),
    ("wait_event_type", TEXT),
    ("wait_event", TEXT),
    ("state", TEXT),
    ("backend_xid", XID),
    ("backend_xmin", XID),
    ("query_id", DataType::Int8),
    ("query", TEXT),
    ("backend_type", TEXT),
];

/// Of `pg_stat_ssl`, in PostgreSQL's order.
const ENCRYPTION_COLUMNS: [Column; 8] = [
    ("pid", DataType::Int4),
    ("ssl", DataType::Bool),
    ("version", TEXT),
    ("cipher", TEXT),
    ("bits", DataType::Int4),
    ("client_dn", TEXT),
    ("client_serial", DataType::Numeric(None)),
    ("issuer_dn", TEXT),
];

impl SessionTables for Registry {
    fn table(
        self: Arc<Self>,
        name: &str,
        reader: &SessionCatalog,
    ) -> Option<Arc<dyn VirtualTable>> {
        match name {
            "pg_stat_activity" => Some(Arc::new(ActivityTable {
                sessions: self,
                reader: reader.who.clone(),
            })),
            "pg_stat_ssl" => Some(Arc::new(EncryptionTable {
                sessions: self,
                reader: reader.who.clone(),
            })),
            "ndb_backups" => Some(Arc::new(super::backups::BackupTable {
                monitor: self.node()?.monitor.clone(),
                reader: reader.who.clone(),
            })),
            "ndb_forks" => Some(Arc::new(super::forks::ForkTable {
                monitor: self.node()?.monitor.clone(),
                catalog: reader.snapshot.clone(),
                reader: reader.who.clone(),
            })),
            "ndb_groups" => Some(Arc::new(super::groups::GroupTable(
                self.node.get()?.clone(),
            ))),
            "ndb_databases" => Some(Arc::new(super::groups::DatabaseTable(
                self.node.get()?.clone(),
            ))),
            "ndb_load" => Some(Arc::new(super::load::LoadTable {
                monitor: self.node()?.monitor.clone(),
                reader: reader.who.clone(),
            })),
            "ndb_nodes" => Some(Arc::new(super::cluster::NodeTable(
                self.cluster.get().cloned(),
            ))),
            view @ ("ndb_space" | "ndb_database_budgets" | "ndb_file_sets") => {
                let space = super::space::SpaceTable {
                    node: Arc::downgrade(&self.node()?),
                    catalog: reader.snapshot.clone(),
                    reader: reader.who.clone(),
                };
                match view {
                    "ndb_space" => Some(Arc::new(space)),
                    "ndb_file_sets" => Some(Arc::new(super::space::FileSetTable(space))),
                    _ => Some(Arc::new(super::space::BudgetTable(space))),
                }
            }
            "ndb_vector_recall" => Some(Arc::new(RecallTable {
                sessions: self,
                catalog: reader.snapshot.clone(),
                reader: reader.who.clone(),
            })),
            _ => None,
        }
    }

    fn counters(&self, of: Counted<'_>, reader: &SessionCatalog) -> Fields {
        let Some(node) = self.node() else {
            return Fields::new();
        };
        let (catalog, database) = (&reader.snapshot, |id| {
            node.statistics.database(id, &node.catalogs)
        });
        let table = |table| database(catalog.database_id()).table(table, catalog);
        match of {
            Counted::Database(id)
                if id != catalog.database_id() && !reader.who.reads_all_stats() =>
            {
                Fields::new()
            }
            Counted::Database(id) => {
                let is_client =
                    |own: &&Arc<Activity>| own.database == id && own.origin.client.is_some();
                let sessions = self.activities();
                let clients = sessions.iter().filter(is_client).inspect(|own| own.flush());
                let mut fields = database(id).fields(clients.count(), node.counters.started_us);
                if hides_totals(&reader.who, catalog) {
                    fields.retain(|(name, _)| !name.starts_with("tup_"));
                }
                // These count the reads of all databases, so a policy in any of them hides them (S1).
                let mut all = node.catalogs.snapshots().into_iter();
                if !all.any(|own| hides_totals(&reader.who, &own)) {
                    fields.retain(|(name, _)| !name.starts_with("blks_"));
                    fields.extend(super::monitor::blocks(&node));
                }
                fields
            }
            Counted::Table(own) => {
                let has_index =
                    own.has_primary_key() || catalog.indexes_of(own.id).next().is_some();
                let mut fields = table(own).fields(has_index);
                // The numbers of rows would count those that policies hide, also the policies of a table above a partition.
                let mut tables =
                    std::iter::successors(Some(own), |of| Some(&**catalog.parent(of)?));
                if !reader.who.reads_all_stats()
                    && tables.any(|of| of.policies.hold_for(&of.access, &reader.who))
                {
                    let counts = fields
                        .iter_mut()
                        .filter(|(name, _)| name.starts_with("n_") || name.contains("autoanalyze"));
                    counts.for_each(|(_, value)| *value = Value::Null);
                }
                fields
            }
            Counted::Index(own, index) => table(own).index_fields(index),
            Counted::Space(of) => super::space::sizes(&node, *of, catalog, &reader.who),
        }
    }

    fn statistics(&self, table: &Collection) -> Option<ScanStatistics> {
        // Only the writes of this node's SQL statements are recorded.
        let is_following = self
            .cluster
            .get()
            .is_some_and(|own| own.role() == Role::Following);
        Some(
            if is_following || table.id.is_system() || table.id != table.table_id() {
                ScanStatistics::new(TableStatistics::new(table.id), false)
            } else {
                ScanStatistics::new(self.tables.of(table.id), table.engine != Engine::Kv)
            },
        )
    }

    fn state(&self, view: StateView, process_id: i32, reader: &SessionCatalog) -> Vec<Fields> {
        let Some(node) = self.node() else {
            return Vec::new();
        };
        let statements = &node.statistics.statements;
        match view {
            StateView::Cursors | StateView::PreparedStatements => {
                let activity = self.activity(SessionId(u64::from(process_id as u32)));
                activity.map_or_else(Vec::new, |own| own.listed.rows(view))
            }
            StateView::Archiver => vec![monitor::archiver(&node)],
            StateView::Checkpoints => vec![monitor::checkpoints(&node)],
            StateView::Extensions => super::extension_folder::available(&node),
            StateView::ExtensionVersions => super::extension_folder::versions(&node),
            StateView::LogGaps => monitor::log_gaps(&node),
            StateView::Wal => vec![monitor::wal(&node)],
            StateView::Replication => {
                let senders = super::slots::sender_rows(&node, &reader.who);
                [monitor::replication(&node, &reader.who), senders].concat()
            }
            StateView::Slots => super::slots::rows(&node),
            StateView::ServerSettings => node.config.settings.rows(&reader.who),
            StateView::SharedByDatabases => vec![monitor::shared_by_databases(&node, &reader.who)],
            StateView::Locks => super::locks::view::rows(&node, &reader.who, &reader.snapshot),
            StateView::Statements => statements.rows(&reader.who, &reader.snapshot),
            StateView::Subscriptions(view) => {
                super::subscriptions::rows(view, &node, &reader.snapshot, &reader.who)
            }
            StateView::StatementsInfo => vec![statements.info()],
        }
    }

    fn now_us(&self) -> i64 {
        self.node().map_or(0, |node| now_us(&node.clock))
    }

    fn consumers(
        self: Arc<Self>,
        catalog: Arc<Snapshot>,
        reader: Arc<Authority>,
    ) -> Option<Arc<dyn VirtualTable>> {
        Some(Arc::new(ConsumerTable {
            sessions: self,
            catalog,
            reader,
        }))
    }
}

impl Registry {
    fn node(&self) -> Option<Arc<super::Node>> {
        self.node.get()?.upgrade()
    }
}

struct ActivityTable {
    sessions: Arc<Registry>,
    /// Who sees what others run only with their rights.
    reader: Arc<Authority>,
}

impl ActivityTable {
    fn row(&self, activity: &Activity, lock: Option<&str>) -> [Value; COLUMNS.len()] {
        let mut row = activity_row(activity, lock);
        if !self.reader.reads_all_stats() && !self.reader.has_role(activity.role) {
            for ((name, _), value) in COLUMNS.iter().zip(&mut row) {
                match *name {
                    "datid" | "datname" | "pid" | "usesysid" | "usename" => {}
                    "query" => *value = Value::Text("<insufficient privilege>".to_owned()),
                    _ => *value = Value::Null,
                }
            }
        }
        row
    }
}

impl VirtualTable for ActivityTable {
    fn columns(&self) -> Vec<ResultColumn> {
        columns(&COLUMNS)
    }

    fn rows(&self) -> Result<RecordBatch> {
        let node = self.sessions.node();
        let waiting = node
            .map(|node| super::locks::view::waiting(&node))
            .unwrap_or_default();
        rows(&self.sessions, &COLUMNS, |activity| {
            self.row(activity, waiting.get(&activity.session).copied())
        })
    }
}

struct EncryptionTable {
    sessions: Arc<Registry>,
    /// It sees only the process id of the sessions of other roles.
    reader: Arc<Authority>,
}

impl VirtualTable for EncryptionTable {
    fn columns(&self) -> Vec<ResultColumn> {
        columns(&ENCRYPTION_COLUMNS)
    }

    fn rows(&self) -> Result<RecordBatch> {
        rows(&self.sessions, &ENCRYPTION_COLUMNS, |activity| {
            let mut row = encryption_row(activity);
            if !self.reader.reads_all_stats() && !self.reader.has_role(activity.role) {
                row[1..].fill(Value::Null);
            }
            row
        })
    }
}

fn columns(columns: &[Column]) -> Vec<ResultColumn> {
    let column = |(name, data_type): &Column| ResultColumn::plain((*name).to_owned(), *data_type);
    columns.iter().map(column).collect()
}

/// A row for each session.
fn rows<const N: usize>(
    sessions: &Registry,
    columns: &[Column; N],
    row: impl Fn(&Activity) -> [Value; N],
) -> Result<RecordBatch> {
    let fields = columns.map(|(name, data_type)| (name.to_owned(), data_type));
    let mut builder = BatchBuilder::new(&fields);
    for activity in sessions.activities() {
        for (at, value) in row(&activity).into_iter().enumerate() {
            let value = match (value, columns[at].1) {
                (Value::Text(address), INET) => nodedb_types::text::parse(&address, &INET)?,
                (value, to) => value.coerce(&to)?,
            };
            builder.push_value(at, &value)?;
        }
        builder.end_row();
    }
    builder.finish()
}

fn encryption_row(activity: &Activity) -> [Value; ENCRYPTION_COLUMNS.len()] {
    let (version, cipher, bits) = match activity.origin.encryption {
        Some(Encryption { version, cipher }) => (
            Value::Text(version.to_owned()),
            // As the standard and OpenSSL write the suites of TLS 1.3.
            Value::Text(cipher.replace("TLS13_", "TLS_")),
            Value::Int4(if cipher.contains("AES_128") { 128 } else { 256 }),
        ),
        None => (Value::Null, Value::Null, Value::Null),
    };
    [
        Value::Int4(activity.session.0 as i32),
        Value::Bool(activity.origin.encryption.is_some()),
        version,
        cipher,
        bits,
        Value::Null,
        Value::Null,
        Value::Null,
    ]
}

/// `lock` is the kind of lock that the session waits for.
fn activity_row(activity: &Activity, lock: Option<&str>) -> [Value; COLUMNS.len()] {
    let present = activity.present();
    let text = |text: &str| Value::Text(text.to_owned());
    let is_unix = activity.origin.via == super::activity::Via::UnixSocket;
    let client = activity.origin.client.filter(|_| !is_unix);
    let has_run = !present.statement.is_empty();
    let only = |shown: bool, value: Value| if shown { value } else { Value::Null };
    let for_client = (!present.is_active).then_some(("Client", "ClientRead"));
    let (wait_type, wait_event) = lock.map(|kind| ("Lock", kind)).or(for_client).unzip();
    [
        Value::Int8(activity.database.oid().into()),
        text(&activity.database_name),
        Value::Int4(activity.session.0 as i32),
        Value::Null,
        Value::Int8(i64::from(activity.role.0)),
        text(&activity.user),
        text(&present.application),
        client.map_or(Value::Null, |client| text(&client.ip().to_string())),
        Value::Null,
        client.map_or(only(is_unix, Value::Int4(-1)), |client| {
            Value::Int4(client.port().into())
        }),
        Value::TimestampTz(activity.begun_us),
        present
            .transaction_begun_us()
            .map_or(Value::Null, Value::TimestampTz),
        only(has_run, Value::TimestampTz(present.statement_us)),
        Value::TimestampTz(present.changed_us),
        wait_type.into(),
        wait_event.into(),
        text(present.state()),
        Value::Null,
        Value::Null,
        Value::Null,
        text(cut(&present.statement)),
        text(match activity.origin.protocol.name() {
            "postgres" => "client backend",
            other => other,
        }),
    ]
}
