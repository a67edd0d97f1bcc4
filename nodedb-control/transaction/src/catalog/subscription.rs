//! Subscriptions to the publications of another server. Those of offline sync are in [`super::sync`].

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_types::access::Access;
use nodedb_types::properties::Connection;
use nodedb_types::replication::PgLsn;
use nodedb_types::{Collection, CollectionId, RelationName};
use serde::{Deserialize, Serialize};

use super::Snapshot;

#[derive(Clone, PartialEq, Debug)]
pub struct Subscription {
    pub id: CollectionId,
    /// Its schema part is empty.
    pub name: RelationName,
    pub access: Access,
    /// Grows with each `ALTER SUBSCRIPTION`. Work for an older version cannot commit (`persist::subscription`).
    pub version: u64,
    pub connection: Connection,
    pub publications: Vec<String>,
    pub options: Options,
    /// The publisher's transaction that commits at this position is not applied.
    pub skip: PgLsn,
    pub tables: Vec<Member>,
    /// The [`Member::number`] of the next table that is added.
    pub next_number: u32,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Options {
    pub slot: Option<String>,
    pub is_enabled: bool,
    pub disables_on_error: bool,
    /// This and the next two are only shown. Values come as text, transactions come whole, and commits are durable.
    pub is_binary: bool,
    pub is_streaming: bool,
    pub synchronous_commit: String,
}

/// A table that a subscription follows.
#[derive(Clone, PartialEq, Debug)]
pub struct Member {
    /// Unique in the subscription. A table that is removed and added again gets a new one.
    pub number: u32,
    /// The local table's [`Collection::first_id`].
    pub table: CollectionId,
    /// The name and the OID of the table on the publisher, as of the last refresh.
    pub remote: RelationName,
    pub remote_oid: u32,
    /// Whether the rows that the table had when it was added are wanted (`copy_data`).
    pub wants_copy: bool,
}

/// How far a subscription has come. It is stored with the rows that it describes (L4).
#[derive(Clone, Default, Debug)]
pub struct State {
    /// All transactions that commit before it are applied. 0 until the slot's position is known.
    pub position: PgLsn,
    /// The publisher's system identifier, for which the positions count. 0 until it is known.
    pub system: u64,
    /// For each copied table by its [`Member::number`]: the copy has the transactions that commit before this position.
    pub copied: BTreeMap<u32, PgLsn>,
}

impl State {
    /// Returns the position from which a table's changes are applied, or `None` if it has yet to be copied.
    pub fn start_of(&self, member: &Member) -> Option<PgLsn> {
        let copied = self.copied.get(&member.number).copied();
        copied.or_else(|| (!member.wants_copy).then(PgLsn::default))
    }
}

impl Member {
    /// Returns the local table, unless it was dropped.
    pub fn local<'c>(&self, catalog: &'c Snapshot) -> Option<&'c Arc<Collection>> {
        let is_it = |table: &&Arc<Collection>| table.first_id() == self.table;
        let by_id = catalog.collection_by_id(self.table).filter(is_it);
        let by_name = || catalog.collection(&self.remote).filter(is_it);
        (by_id.or_else(by_name)).or_else(|| catalog.all_collections().find(is_it))
    }
}
