//! The tables that the publisher has described on one connection, each with the changes that wait to be written.
//!
//! Foreign keys are off, so only the changes of one table must keep their order. They wait so that runs of them become one
//! statement. A trigger can read any table, so a change of a table with a trigger is written at once, after all others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_control::session::Session;
use nodedb_ddl::publisher::tables::local_column;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::subscription::Member;
use nodedb_transaction::node::subscriptions::Progress;
use nodedb_types::arrow_map::value_at;
use nodedb_types::quote::quoted;
use nodedb_types::replication::pgoutput::{Message, Relation, RelationColumn};
use nodedb_types::replication::{PgLsn, malformed};
use nodedb_types::{
    Collection, DataType, Failure, RelationName, Result, SqlState, Value, threshold,
};

use super::attempt::Attempt;
use super::shape::Change;
use super::target::Target;

/// Changes are written when those that wait take so much memory.
const WAITING_BYTES_MAX: usize = 4 << 20;
/// The memory of a field, of a described column and of an entry of a map, beside the bytes of the message.
const ITEM_BYTES: usize = 64;

struct Described {
    relation: Relation,
    /// The member that takes its changes, with the position from which it does. `None` if the table is not followed.
    member: Option<(Member, PgLsn)>,
    /// The version of the catalog in which `member` was looked up. PostgreSQL also describes tables that get no change.
    found_in: Option<u64>,
    /// It is made again after each change of the catalog, whose version it has.
    target: Option<(u64, Target)>,
    waiting: Vec<Change>,
    _memory: Charge,
}

/// What a local transaction adds to the subscription's [`Progress`].
#[derive(Default)]
struct Counts {
    changes: usize,
    missing_rows: u64,
    ignored_changes: u64,
}

pub(super) struct Tables {
    account: Arc<MemoryAccount>,
    /// By the publisher's OIDs.
    described: BTreeMap<u32, Described>,
    type_names: BTreeMap<u32, (String, Charge)>,
    /// The OIDs of the tables with waiting changes, and the memory of those.
    waiting: BTreeSet<u32>,
    waiting_bytes: usize,
    /// Whether the local transaction checks deferrable constraints at its commit.
    is_deferring: bool,
    counts: Counts,
}

fn undescribed() -> Failure {
    malformed("a table was not described")
}

/// Finds the member that takes the changes of a table. Returns `None` if the table waits for a refresh. Fails with 55000 if
/// there is no local table for it.
fn member_of(attempt: &Attempt, relation: &Relation) -> Result<Option<Member>> {
    let (members, catalog) = (&attempt.definition.tables, attempt.session.catalog());
    let name = RelationName::new(&relation.schema, &*relation.name);
    let same_oid = members.iter().find(|own| own.remote_oid == relation.oid);
    let local = catalog.require(&name).ok().map(|table| table.first_id());
    // A table that was renamed only here stays the member. Otherwise the present names count.
    let unchanged = same_oid.filter(|own| own.remote == name);
    let same_name = members.iter().find(|own| Some(own.table) == local);
    let without_table = || {
        members
            .iter()
            .find(|own| own.remote == name && local.is_none())
    };
    if let Some(member) = same_name.or(unchanged).or_else(without_table) {
        return Ok(Some(member.clone()));
    }
    let shown = format!("{}.{name}", name.schema());
    let (message, hint) = match (same_oid, local) {
        (None, Some(_)) => return Ok(None),
        (None, None) => (
            format!("the published table \"{shown}\" does not exist here"),
            "Create it, and run ALTER SUBSCRIPTION ... REFRESH PUBLICATION.",
        ),
        (Some(member), _) => (
            format!(
                "table \"{}\" is now \"{shown}\" on the publisher",
                member.remote
            ),
            "Give the local table the same name.",
        ),
    };
    Err(Failure::new(SqlState::ObjectNotInPrerequisiteState, message).with_hint(hint))
}

impl Tables {
    pub fn new(account: Arc<MemoryAccount>) -> Tables {
        Tables {
            account,
            described: BTreeMap::new(),
            type_names: BTreeMap::new(),
            waiting: BTreeSet::new(),
            waiting_bytes: 0,
            is_deferring: false,
            counts: Counts::default(),
        }
    }

    /// The number of changes in the local transaction, including those that wait.
    pub fn changes(&self) -> usize {
        self.counts.changes
    }

    /// Call this after each commit.
    pub fn count(&mut self, progress: &mut Progress) {
        let counts = std::mem::take(&mut self.counts);
        progress.changes += counts.changes as u64;
        progress.missing_rows += counts.missing_rows;
        progress.ignored_changes += counts.ignored_changes;
        self.is_deferring = false;
    }

    fn charge(&self, bytes: usize) -> Result<Charge> {
        let mut memory = Charge::new(self.account.clone());
        memory.add(bytes + ITEM_BYTES).map(|()| memory)
    }

    pub fn name_type(&mut self, oid: u32, schema: &str, name: &str) -> Result<()> {
        let name = match schema {
            "" => quoted(name),
            _ => format!("{}.{}", quoted(schema), quoted(name)),
        };
        let memory = self.charge(name.len())?;
        self.type_names.insert(oid, (name, memory));
        Ok(())
    }

    /// `bytes` is the size of the message.
    pub async fn describe(
        &mut self,
        attempt: &mut Attempt,
        relation: Relation,
        bytes: usize,
    ) -> Result<()> {
        if (self.described.get(&relation.oid)).is_some_and(|known| known.relation == relation) {
            return Ok(());
        }
        self.flush(attempt).await?;
        let described = Described {
            _memory: self.charge(bytes + (4 + relation.columns.len()) * ITEM_BYTES)?,
            member: None,
            found_in: None,
            relation,
            target: None,
            waiting: Vec::new(),
        };
        self.described.insert(described.relation.oid, described);
        Ok(())
    }

    /// Returns whether a change that commits at `lsn` is applied to a table, and counts it. The table's copy may have it already.
    fn admit(&mut self, attempt: &Attempt, oid: u32, lsn: PgLsn) -> Result<bool> {
        let described = self.described.get_mut(&oid).ok_or_else(undescribed)?;
        let version = Some(attempt.session.catalog_version());
        if described.found_in != version && described.waiting.is_empty() {
            let started = |member: Member| attempt.state.start_of(&member).map(|at| (member, at));
            described.member = member_of(attempt, &described.relation)?.and_then(started);
            described.found_in = version;
        }
        let member = &described.member;
        let is_wanted = member.as_ref().is_some_and(|(_, start)| lsn >= *start);
        self.counts.changes += usize::from(is_wanted);
        self.counts.ignored_changes += u64::from(member.is_none());
        Ok(is_wanted)
    }

    /// Takes a change of the transaction that commits at `lsn`. `bytes` is the size of its message.
    pub async fn add(
        &mut self,
        attempt: &mut Attempt,
        message: Message,
        lsn: PgLsn,
        bytes: usize,
    ) -> Result<()> {
        let (oid, change) = match message {
            Message::Insert { relation, new } => (relation, Change::Insert(new)),
            Message::Update { relation, old, new } => (relation, Change::Update(old, new)),
            Message::Delete { relation, old } => (relation, Change::Delete(old)),
            Message::Truncate {
                relations,
                restarts_identity,
                ..
            } => return Box::pin(self.truncate(attempt, &relations, restarts_identity, lsn)).await,
            _ => return Err(Failure::internal("a message is no change")),
        };
        if !self.admit(attempt, oid, lsn)? {
            return Ok(());
        }
        // The first change that waits locks its table, which then gets no new trigger.
        if !self.waiting.contains(&oid) && Box::pin(self.open(attempt, oid)).await?.has_triggers {
            self.flush(attempt).await?;
            self.push(oid, change, bytes)?;
            return self.flush(attempt).await;
        }
        self.push(oid, change, bytes)?;
        if self.waiting_bytes >= threshold(WAITING_BYTES_MAX, 4096) {
            self.flush(attempt).await?;
        }
        Ok(())
    }

    fn push(&mut self, oid: u32, change: Change, bytes: usize) -> Result<()> {
        let described = self.described.get_mut(&oid).ok_or_else(undescribed)?;
        let width = described.relation.columns.len();
        change.check_width(width)?;
        described.waiting.push(change);
        self.waiting.insert(oid);
        self.waiting_bytes += bytes + (1 + width) * ITEM_BYTES;
        Ok(())
    }

    /// Locks the local table for a followed one, and returns how it is written.
    async fn open(&mut self, attempt: &mut Attempt, oid: u32) -> Result<&Target> {
        let described = self.described.get_mut(&oid).ok_or_else(undescribed)?;
        let (member, _) = described.member.as_ref().ok_or_else(undescribed)?;
        // Before the table is read, so that a change in between leaves the target outdated.
        let version = attempt.session.catalog_version();
        let table = attempt.lock(member).await?;
        let is_current = |(known, own): &(u64, Target)| *known == version && own.table == table;
        let target = match described.target.take().filter(is_current) {
            Some((_, target)) => target,
            None => {
                let (session, mut columns) = (&mut attempt.session, Vec::new());
                for column in &described.relation.columns {
                    columns.push(match local_column(&table, &column.name, "") {
                        Ok(at) => at,
                        Err(_) => {
                            let of = type_name(session, &self.type_names, column).await?;
                            local_column(&table, &column.name, &of)?
                        }
                    });
                }
                Target::new(session, table, &described.relation, columns).await?
            }
        };
        // The publisher has checked these constraints at the end of a statement or of the transaction.
        if target.has_deferrable && !std::mem::replace(&mut self.is_deferring, true) {
            let defer = sql!("SET CONSTRAINTS ALL DEFERRED");
            attempt.session.run_built(&defer, &[]).await?;
        }
        Ok(&described.target.insert((version, target)).1)
    }

    /// Writes the changes that wait.
    pub async fn flush(&mut self, attempt: &mut Attempt) -> Result<()> {
        let is_careful = (attempt.applying).is_some_and(|lsn| lsn <= attempt.careful_until);
        for oid in std::mem::take(&mut self.waiting) {
            let described = self.described.get_mut(&oid).ok_or_else(undescribed)?;
            let (_, target) = described.target.as_mut().ok_or_else(undescribed)?;
            let changes = std::mem::take(&mut described.waiting);
            let written = target.write(&mut attempt.session, changes, is_careful);
            self.counts.missing_rows += Box::pin(written).await?;
        }
        self.waiting_bytes = 0;
        Ok(())
    }

    /// The publisher lists the tables to which its `CASCADE` has spread, so no other table is emptied here.
    async fn truncate(
        &mut self,
        attempt: &mut Attempt,
        oids: &[u32],
        restarts_identity: bool,
        lsn: PgLsn,
    ) -> Result<()> {
        self.flush(attempt).await?;
        let mut tables = Vec::new();
        for oid in BTreeSet::from_iter(oids) {
            if self.admit(attempt, *oid, lsn)?
                && let Some((member, _)) = &self.described[oid].member
            {
                tables.push(attempt.lock(member).await?);
            }
        }
        let session = &mut attempt.session;
        let mut statements = Vec::new();
        // A table with pending checks cannot be truncated.
        if !self.is_deferring && can_truncate(&session.catalog(), &tables) {
            let names = Sql::list(tables.iter().map(|table| Sql::relation(&table.name)));
            let restart = restarts_identity.then(|| sql!("RESTART IDENTITY"));
            let truncate = sql!("TRUNCATE {} {}", names, restart.unwrap_or_default());
            statements.extend(tables.first().map(|table| (table, truncate)));
        } else {
            let delete = |table: &Collection| sql!("DELETE FROM {}", Sql::relation(&table.name));
            statements.extend(tables.iter().map(|table| (table, delete(table))));
        }
        for (table, statement) in statements {
            let run = async |session: &mut Session| session.run_built(&statement, &[]).await;
            session.as_owner(table, run).await?;
        }
        Ok(())
    }
}

/// Whether one role can empty these tables with `TRUNCATE`. That is refused for a table with a history, and for one that is
/// referenced from outside of them.
fn can_truncate(catalog: &Snapshot, tables: &[Arc<Collection>]) -> bool {
    let ids = BTreeSet::from_iter(tables.iter().flat_map(|table| catalog.tree_of(table.id)));
    let mut all = ids.iter().filter_map(|id| catalog.collection_by_id(*id));
    all.all(|table| {
        let mut referencing = catalog.references_reaching(table);
        table.access.owner == tables[0].access.owner
            && table.properties.versioning.is_none()
            && referencing.all(|(of, _)| ids.contains(&of.id))
    })
}

/// Returns the type of a published column as SQL. Built-in types have the same OIDs here.
async fn type_name(
    session: &mut Session,
    known: &BTreeMap<u32, (String, Charge)>,
    column: &RelationColumn,
) -> Result<String> {
    if let Some((name, _)) = known.get(&column.type_oid) {
        return Ok(name.clone());
    }
    let query = sql!(
        "SELECT pg_catalog.format_type(CAST({} AS oid), {})",
        Sql::integer(column.type_oid),
        Sql::integer(column.type_modifier)
    );
    let batches = session.run_built(&query, &[]).await?.collect().await?;
    let batch = batches.iter().find(|batch| batch.num_rows() > 0);
    let name = batch.map(|batch| value_at(batch.column(0), 0, &DataType::Text(None)));
    match name.transpose()? {
        Some(Value::Text(name)) => Ok(name),
        _ => Err(Failure::internal("a type has no name")),
    }
}
