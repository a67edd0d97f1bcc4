//! `CREATE PEER` and `ALTER PEER`. A peer writes every row of its tables, and may have a private address. So only a
//! superuser runs them. They do not connect, so that a node can be set up while it is offline.

use std::sync::Arc;

use nodedb_bridge::peer::PeerAddress;
use nodedb_sql::name::fold;
use nodedb_sql::statement::peer::{self as syntax, Action, PeerStatement};
use nodedb_sql::statement::subscription::ListChange;
use nodedb_sync::PULL_TABLES_MAX;
use nodedb_transaction::catalog::object::{Kind, Object};
use nodedb_transaction::catalog::peer::{PEERS_VERSION, Peer, Target};
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::system;
use nodedb_types::access::Access;
use nodedb_types::{CollectionId, Failure, RelationName, Result, SqlState};
use sqlparser::ast::{Ident, ObjectName};

use super::owned;
use crate::change::{DdlContext, Outcome};
use crate::locks;
use crate::stop::Stop;
use crate::table::sync::checked_url;

const KIND: Kind = Kind::Peer;

fn name_of(name: &Ident) -> Result<RelationName> {
    Ok(RelationName::new("", fold(name)?))
}

/// Fails with 42501 unless the current role is a superuser. Owning a peer gives no rights.
pub(super) fn require_superuser(ddl: &DdlContext) -> Result<()> {
    if ddl.who().is_superuser {
        return Ok(());
    }
    let message = "must be superuser to manage peers";
    Err(Failure::new(SqlState::InsufficientPrivilege, message))
}

pub(super) async fn run(
    ddl: &DdlContext,
    statement: PeerStatement,
    stop: &mut Stop,
) -> Result<Outcome> {
    require_superuser(ddl)?;
    ddl.require_cluster_version(PEERS_VERSION, "a peer")?;
    let name = name_of(&statement.name)?;
    if let Action::Create(target, tables) = &statement.action {
        owned::reserve_name(ddl, (KIND, &name), stop).await?;
        ddl.keep_role(ddl.who().role, stop).await?;
        let id = super::new_id(ddl, stop).await?;
        let mut new = Peer {
            id,
            name,
            access: Access::of(ddl.who().role),
            target: checked(ddl, id, target, stop).await?,
            is_enabled: true,
            tables: Vec::new(),
        };
        change_tables(ddl, &mut new, ListChange::Add, tables, stop).await?;
        super::insert(ddl, Object::Peer(Arc::new(new))).await?;
        return Ok(Outcome::Done);
    }
    let Object::Peer(old) = owned::require_own(ddl, KIND, &name, stop).await? else {
        return Err(Failure::internal("an object of another kind"));
    };
    let mut new = Peer::clone(&old);
    match &statement.action {
        Action::Create(target, _) | Action::Connect(target) => {
            new.target = checked(ddl, new.id, target, stop).await?;
        }
        Action::Enable(is_enabled) => new.is_enabled = *is_enabled,
        Action::Tables(change, tables) => {
            change_tables(ddl, &mut new, *change, tables, stop).await?
        }
        Action::Rename(to) => {
            new.name = name_of(to)?;
            owned::reserve_name(ddl, (KIND, &new.name), stop).await?;
            ddl.delete(system::NAMES, owned::name_key(ddl, KIND, &name))
                .await?;
            ddl.note(Change::DropObject(Object::Peer(old)));
        }
    }
    super::replace(ddl, Object::Peer(Arc::new(new))).await?;
    Ok(Outcome::Done)
}

async fn checked(
    ddl: &DdlContext,
    id: CollectionId,
    target: &syntax::Target,
    stop: &mut Stop,
) -> Result<Target> {
    let (key, address, database) = match target {
        syntax::Target::Connection(url) => {
            return checked_url(ddl, url).map(Target::Connection);
        }
        syntax::Target::Key {
            key,
            address,
            database,
        } => (key.parse()?, address.clone(), database),
    };
    PeerAddress::parse_list(address.as_deref().unwrap_or_default())?;
    if ddl.worker().node.sync.peer_transport()?.key()? == key {
        let message = "a node cannot be its own peer";
        return Err(Failure::new(SqlState::InvalidParameterValue, message)
            .with_hint("Run SELECT ndb_peer_key() on the other node."));
    }
    // The key of a pull must select one list of tables.
    let lock = locks::routine_name(&RelationName::new(KIND.name(), key.to_string()));
    ddl.take(lock, stop).await?;
    let catalog = ddl.catalog();
    if let Some(other) = (catalog.all_peers()).find(|own| own.key() == Some(key) && own.id != id) {
        let message = format!("peer \"{}\" already has this key", other.name);
        return Err(Failure::new(SqlState::DuplicateObject, message));
    }
    Ok(Target::Key {
        key,
        address,
        database: database.as_ref().map(fold).transpose()?,
    })
}

async fn change_tables(
    ddl: &DdlContext,
    peer: &mut Peer,
    change: ListChange,
    names: &[ObjectName],
    stop: &mut Stop,
) -> Result<()> {
    if change == ListChange::Set {
        peer.tables.clear();
    }
    for name in names {
        let catalog = ddl.catalog();
        let table = ddl
            .hold(catalog.require(&catalog.relation(name)?)?.id, stop)
            .await?;
        let (id, name) = (table.first_id(), &table.name);
        let (code, message) = match (change, peer.tables.contains(&id)) {
            (ListChange::Drop, true) => {
                peer.tables.retain(|own| *own != id);
                continue;
            }
            (ListChange::Drop, false) => (SqlState::UndefinedObject, "is not"),
            (_, true) => (SqlState::DuplicateObject, "is already"),
            (_, false) if table.properties.has_peers() => {
                peer.tables.push(id);
                continue;
            }
            (_, false) => {
                let message = format!("table \"{name}\" cannot be shared with peers");
                return Err(
                    Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
                        .with_hint("Its owner can run ALTER TABLE ... SET (sync = 'peers')."),
                );
            }
        };
        let message = format!(
            "table \"{name}\" {message} shared with peer \"{}\"",
            peer.name
        );
        return Err(Failure::new(code, message));
    }
    if peer.tables.len() > PULL_TABLES_MAX {
        let message = format!("a peer can have at most {PULL_TABLES_MAX} tables");
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
    }
    Ok(())
}

/// Removes a table from all peers. `table` is its first id.
pub(crate) async fn forget_table(
    ddl: &DdlContext,
    table: CollectionId,
    stop: &mut Stop,
) -> Result<()> {
    let catalog = ddl.catalog();
    for found in catalog
        .all_peers()
        .filter(|own| own.tables.contains(&table))
    {
        if let Some(Object::Peer(old)) = super::lock(ddl, KIND, &found.name, stop).await? {
            let mut new = Peer::clone(&old);
            new.tables.retain(|own| *own != table);
            super::replace(ddl, Object::Peer(Arc::new(new))).await?;
        }
    }
    Ok(())
}
