//! The built-in functions of change streams, topics, schedules, models, sync, end users, replication and temporary files.
//! The session runs them, like any routine.

use std::sync::{Arc, LazyLock};

use nodedb_types::datatype::table::pseudo::{RECORD, VOID};
use nodedb_types::{CollectionId, DataType, RelationName};

use super::{
    Attributes, Declared, Form, Internal, Language, Mode, Parameter, Routine, RoutineKind,
};
use crate::name::PG_CATALOG;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EventFunction {
    Stream,
    StreamJson,
    ConsumeStream,
    ConsumeTopic,
    Publish,
    Topics,
    TopicPartitions,
    ConsumerGroups,
    Schedules,
    ScheduleRuns,
    Models,
    Embeddings,
    SyncedTables,
    SyncConflicts,
    Subscriptions,
    AuthProviders,
    AuthSecrets,
    RestrictedAccess,
    Budgets,
    BudgetUse,
    TemporaryFiles,
    IcebergTables,
    PublicationTables,
    CreateSlot,
    DropSlot,
    AdvanceSlot,
    GetChanges,
    PeekChanges,
    GetBinaryChanges,
    PeekBinaryChanges,
    Peers,
    PeerTables,
    PeerSecrets,
    PeerKey,
}

impl EventFunction {
    /// Whether it creates, drops, moves or reads a replication slot.
    pub fn is_of_slots(self) -> bool {
        self.reads_slot() || matches!(self, Self::CreateSlot | Self::DropSlot | Self::AdvanceSlot)
    }

    fn reads_slot(self) -> bool {
        matches!(
            self,
            Self::GetChanges | Self::PeekChanges | Self::GetBinaryChanges | Self::PeekBinaryChanges
        )
    }
}

/// Above the ids of the other internal routines, and below those of users' objects.
const FIRST_ID: u32 = 200;

const EVENT: &str = "commit_ts int8, op text, key jsonb, before jsonb, after jsonb, table_name text, role_name text";

const SLOT_READ: &str = "slot_name name, upto_lsn pg_lsn, upto_nchanges int4, options text[]";

/// The name, the inputs, how many of them are required, and the columns of the result. The others default to NULL.
#[rustfmt::skip]
const FUNCTIONS: [(&str, EventFunction, &str, usize, &str); 34] = [
    ("ndb_stream", EventFunction::Stream, "stream text, since int8", 1, EVENT),
    ("ndb_stream_json", EventFunction::StreamJson, "stream text, since int8", 1, "commit_ts int8, key jsonb, event jsonb"),
    ("ndb_consume_stream", EventFunction::ConsumeStream, "stream text, group_name text, max_rows int8, wait interval", 2, EVENT),
    ("ndb_consume_topic", EventFunction::ConsumeTopic, "topic text, group_name text, max_rows int8, wait interval", 2,
        "partition int4, offset int8, key text, value jsonb, published_at timestamptz"),
    ("ndb_publish", EventFunction::Publish, "topic text, key text, value jsonb", 3, ""),
    ("ndb_topics", EventFunction::Topics, "", 0,
        "schema_name text, name text, partitions int4, retention interval, retention_bytes int8, messages int8, bytes int8"),
    ("ndb_topic_partitions", EventFunction::TopicPartitions, "", 0,
        "schema_name text, topic text, partition int4, first_offset int8, next_offset int8, bytes int8"),
    ("ndb_consumer_groups", EventFunction::ConsumerGroups, "", 0,
        "name text, kind text, schema_name text, source text, owner text, partition int4, position int8, lag int8, \
         moved_at timestamptz"),
    ("ndb_schedules", EventFunction::Schedules, "", 0,
        "schema_name text, name text, owner text, timing text, missed text, timeout interval, history int4, \
         search_path text, next_run timestamptz, last_run timestamptz, last_result text, statement text"),
    ("ndb_schedule_runs", EventFunction::ScheduleRuns, "", 0,
        "schema_name text, schedule text, scheduled_at timestamptz, started_at timestamptz, duration interval, \
         status text, sqlstate text, result text"),
    ("ndb_models", EventFunction::Models, "", 0,
        "name text, owner text, provider text, url text, model text, dimensions int4, send_dimensions bool, \
         batch_size int4, timeout_ms int4, acl text, task text"),
    ("ndb_embeddings", EventFunction::Embeddings, "", 0,
        "schema_name text, table_name text, column_name text, source_column text, model text, consumer_id int8, \
         is_expression bool"),
    ("ndb_synced_tables", EventFunction::SyncedTables, "", 0, "schema_name text, table_name text, counters text, retention interval, peers bool"),
    ("ndb_sync_conflicts", EventFunction::SyncConflicts, "", 0,
        "schema_name text, table_name text, key jsonb, column_name text, value jsonb, reason text, replica text, \
         role_name text, written_at timestamptz, recorded_at timestamptz, detail text"),
    ("ndb_subscriptions", EventFunction::Subscriptions, "", 0,
        "name text, tables text, url text, enabled bool, pending int8, synced_at timestamptz, last_error text"),
    ("ndb_auth_providers", EventFunction::AuthProviders, "", 0,
        "name text, issuer text, audience text, jwks text, roles text[], role_claim text, enabled bool"),
    ("ndb_auth_secrets", EventFunction::AuthSecrets, "", 0, "name text, secret text"),
    ("ndb_restricted_access", EventFunction::RestrictedAccess, "", 0, "kind text, schema_name text, name text, object text"),
    ("ndb_budgets", EventFunction::Budgets, "", 0, "role_name text, is_total bool, name text, value text, is_default bool"),
    ("ndb_budget_use", EventFunction::BudgetUse, "", 0,
        "role_name text, subject text, is_total bool, sessions int8, concurrent_statements int8, live_queries int8, \
         memory int8, requests int8, refusals int8, measured_memory int8"),
    ("pg_ls_tmpdir", EventFunction::TemporaryFiles, "tablespace oid", 0, "name text, size int8, modification timestamptz"),
    ("ndb_iceberg_tables", EventFunction::IcebergTables, "", 0,
        "schema_name text, table_name text, iceberg_name text, tag text, refreshed_at timestamptz, row_count int8, \
         bytes int8, metadata_location text"),
    ("pg_get_publication_tables", EventFunction::PublicationTables, "pubname text", 1, "relid oid, attrs int2vector, qual pg_node_tree"),
    ("pg_create_logical_replication_slot", EventFunction::CreateSlot, "slot_name name, plugin name, temporary bool, twophase bool", 2,
        "slot_name name, lsn pg_lsn"),
    ("pg_drop_replication_slot", EventFunction::DropSlot, "slot_name name", 1, ""),
    ("pg_replication_slot_advance", EventFunction::AdvanceSlot, "slot_name name, upto_lsn pg_lsn", 2, "slot_name name, end_lsn pg_lsn"),
    ("pg_logical_slot_get_changes", EventFunction::GetChanges, SLOT_READ, 3, "lsn pg_lsn, xid xid, data text"),
    ("pg_logical_slot_peek_changes", EventFunction::PeekChanges, SLOT_READ, 3, "lsn pg_lsn, xid xid, data text"),
    ("pg_logical_slot_get_binary_changes", EventFunction::GetBinaryChanges, SLOT_READ, 3, "lsn pg_lsn, xid xid, data bytea"),
    ("pg_logical_slot_peek_binary_changes", EventFunction::PeekBinaryChanges, SLOT_READ, 3, "lsn pg_lsn, xid xid, data bytea"),
    ("ndb_peers", EventFunction::Peers, "", 0,
        "name text, tables text, url text, key text, address text, database text, enabled bool, path text, \
         synced_at timestamptz, last_error text, rows_received int8, rows_merged int8, rows_sent int8"),
    ("ndb_peer_tables", EventFunction::PeerTables, "", 0, "peer text, schema_name text, table_name text"),
    ("ndb_peer_secrets", EventFunction::PeerSecrets, "", 0, "name text, connection text"),
    ("ndb_peer_key", EventFunction::PeerKey, "", 0, ""),
];

pub(super) fn parameters(list: &str, mode: Mode) -> impl Iterator<Item = Parameter> {
    let pairs = list.split(", ").filter_map(|pair| pair.split_once(' '));
    pairs.map(move |(name, spelling)| Parameter {
        name: Some(name.to_owned()),
        mode,
        declared: Declared::Is(DataType::from_spelling(spelling).expect("a built-in type")),
        default: None,
    })
}

static ROUTINES: LazyLock<[Arc<Routine>; FUNCTIONS.len()]> = LazyLock::new(|| {
    FUNCTIONS.map(|(name, function, inputs, required, outputs)| {
        let mut all: Vec<_> = parameters(inputs, Mode::In).collect();
        for optional in &mut all[required..] {
            optional.default = Some("NULL".to_owned());
        }
        if let Some(options) = all.last_mut().filter(|_| function.reads_slot()) {
            options.mode = Mode::Variadic;
        }
        let has_one_row = matches!(
            function,
            EventFunction::CreateSlot | EventFunction::AdvanceSlot
        );
        all.extend(parameters(outputs, Mode::Out));
        Arc::new(Routine {
            id: CollectionId(FIRST_ID + function as u32),
            name: RelationName::new(PG_CATALOG, name),
            kind: RoutineKind::Function,
            language: Language::Internal(Internal::Event(function)),
            source: name.to_owned(),
            form: Form::Quoted,
            parameters: all,
            returns: Declared::Is(match function {
                EventFunction::PeerKey => DataType::Text(None),
                _ if outputs.is_empty() => VOID,
                _ => RECORD,
            }),
            returns_set: !outputs.is_empty() && !has_one_row,
            attributes: Attributes::default(),
            requires: Default::default(),
            access: Default::default(),
            comments: Default::default(),
            compiled: Default::default(),
        })
    })
});

pub(super) fn routines() -> impl Iterator<Item = &'static Arc<Routine>> {
    ROUTINES.iter()
}

/// Whether `name` is a built-in function that lists event plane objects, such as topics or schedules. These functions
/// take no arguments, and can be queried like `pg_catalog` views.
pub fn is_listing(name: &str) -> bool {
    FUNCTIONS
        .iter()
        .any(|row| row.0 == name && row.2.is_empty() && !row.4.is_empty())
}

impl Routine {
    /// Whether this is a built-in function that reads a change stream. Such a function returns its rows in chunks as they
    /// are requested, instead of all at once.
    pub fn is_streaming(&self) -> bool {
        matches!(
            self.language,
            Language::Internal(Internal::Event(
                EventFunction::Stream | EventFunction::StreamJson
            ))
        )
    }
}
