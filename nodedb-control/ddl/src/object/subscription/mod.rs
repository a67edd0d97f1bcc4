//! The statements of a subscription to publications. `nodedb_services::subscriber` copies its tables and applies its changes.
//!
//! A slot is created or dropped on the publisher as the last step of a statement, because no rollback can undo that.

mod options;

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_bridge::plan::RowWrite;
use nodedb_sql::name::fold;
use nodedb_sql::statement::schema::SchemaStatement;
use nodedb_sql::statement::subscription::{Action, ListChange};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::object::{Kind, Object};
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::publication::REPLICATION_VERSION;
use nodedb_transaction::catalog::subscription::{Member, Options, State, Subscription};
use nodedb_transaction::persist::subscription::{self as stored, POSITION, SYSTEM, VERSION};
use nodedb_types::access::Access;
use nodedb_types::properties::Connection;
use nodedb_types::replication::PgLsn;
use nodedb_types::replication::connection::ConnectionString;
use nodedb_types::{Failure, RelationName, Result, SqlState};
use sqlparser::ast::Ident;

use self::options::{Given, STORED};
use super::owned;
use crate::change::{DdlContext, Outcome, duplicate};
use crate::publisher::{Publisher, no_slot};
use crate::stop::Stop;
use crate::table::unchecked::check_between;

const KIND: Kind = Kind::Subscription;
/// How long `DROP SUBSCRIPTION` waits until the publisher has noticed that the task has left the slot.
const RELEASE_WAIT_NS: u64 = 10_000_000_000;
const RELEASE_PAUSE_NS: u64 = 20_000_000;
const KEEP_SLOT_HINT: &str = "To leave the slot on the publisher, run ALTER SUBSCRIPTION with DISABLE, and then with SET (slot_name = NONE).";

/// If a statement creates or drops a slot, returns its name for the error that it is in a transaction block.
pub fn changes_slot(
    statement: &SchemaStatement,
    catalog: &Snapshot,
) -> Result<Option<&'static str>> {
    let SchemaStatement::Subscription(statement) = statement else {
        return Ok(None);
    };
    Ok(match &statement.action {
        Action::Follow { options, .. } => (New::read(options, fold(&statement.name)?)?
            .creates_slot)
            .then_some("CREATE SUBSCRIPTION ... WITH (create_slot = true)"),
        Action::Drop { .. } => (catalog.subscription(&fold(&statement.name)?))
            .and_then(|own| own.options.slot.as_ref())
            .map(|_| "DROP SUBSCRIPTION"),
        _ => None,
    })
}

fn notice(message: String) -> Failure {
    Failure::new(SqlState::SuccessfulCompletion, message)
}

fn not_now(message: &str) -> Failure {
    Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
}

fn is_restored(ddl: &DdlContext) -> bool {
    let held = &ddl.worker().node.sessions.consumers.held;
    held.database().is_some()
}

fn checked(connection: &str) -> Result<Connection> {
    ConnectionString::parse(connection).map(|_| Connection(connection.to_owned()))
}

async fn connect(ddl: &DdlContext, own: &Subscription) -> Result<Publisher> {
    Publisher::connect(ddl.worker(), own, ddl.context.account()).await
}

async fn write(ddl: &DdlContext, rows: impl Iterator<Item = Result<RowWrite>>) -> Result<()> {
    let rows = rows.collect::<Result<Vec<_>>>()?;
    if rows.is_empty() {
        return Ok(());
    }
    ddl.write(stored::TABLE, rows).await.map(drop)
}

/// What the options of `CREATE SUBSCRIPTION` say.
struct New {
    options: Options,
    connects: bool,
    creates_slot: bool,
    wants_copy: bool,
}

impl New {
    fn read(given: &[(String, String)], name: String) -> Result<New> {
        let given = Given::new(given, &[STORED, "connect enabled create_slot copy_data"])?;
        let mut options = Options {
            slot: Some(name),
            is_enabled: false,
            disables_on_error: false,
            is_binary: false,
            is_streaming: false,
            synchronous_commit: "off".to_owned(),
        };
        given.apply(&mut options)?;
        let connects = given.unless("connect", None)?;
        let offline = (!connects).then_some("connect = false");
        let idle = offline.or(options.slot.is_none().then_some("slot_name = NONE"));
        options.is_enabled = given.unless("enabled", idle)?;
        Ok(New {
            options,
            connects,
            creates_slot: given.unless("create_slot", idle)?,
            wants_copy: given.unless("copy_data", offline)?,
        })
    }
}

/// Runs `CREATE SUBSCRIPTION … PUBLICATION`. The caller has locked the name and found it free.
pub(crate) async fn create(
    ddl: &DdlContext,
    name: &str,
    (connection, publications): (&str, &[Ident]),
    options: &[(String, String)],
    stop: &mut Stop,
) -> Result<Outcome> {
    ddl.require_cluster_version(REPLICATION_VERSION, "a subscription to a publication")?;
    let (new, owner) = (New::read(options, name.to_owned())?, ddl.who().role);
    ddl.keep_role(owner, stop).await?;
    let mut own = Subscription {
        id: super::new_id(ddl, stop).await?,
        name: RelationName::new("", name),
        access: Access::of(owner),
        version: 0,
        connection: checked(connection)?,
        publications: Vec::new(),
        options: new.options,
        skip: PgLsn(0),
        tables: Vec::new(),
        next_number: stored::FIRST_TABLE,
    };
    change_list(&mut own, ListChange::Set, publications)?;
    let (id, mut publisher, mut notices) = (own.id, None, Vec::new());
    if new.connects {
        let publisher = publisher.insert(stop.unless(connect(ddl, &own)).await??);
        stop.unless(refresh(ddl, publisher, &mut own, new.wants_copy))
            .await??;
    } else {
        let failure = Failure::new(SqlState::Warning, "the subscription has no tables yet");
        notices.push(failure.with_hint("Run ALTER SUBSCRIPTION ... REFRESH PUBLICATION."));
    }
    let slot = own.options.slot.clone().filter(|_| new.creates_slot);
    super::insert(ddl, Object::Subscription(Arc::new(own))).await?;
    let rows = [VERSION, POSITION, SYSTEM].into_iter();
    write(ddl, rows.map(|number| stored::insert(id, number, 0))).await?;
    if let (Some(slot), Some(publisher)) = (slot, &mut publisher) {
        let system = stop.unless(publisher.identify()).await??;
        let start = stop.unless(publisher.create_slot(&slot)).await??;
        let rows = [(POSITION, start.0), (SYSTEM, system.id)].into_iter();
        write(ddl, rows.map(|(at, value)| stored::replace(id, at, value))).await?;
        notices.push(notice(format!(
            "created replication slot \"{slot}\" on publisher"
        )));
    }
    if is_restored(ddl) {
        let message = "this is a restored copy: subscriptions are paused until RESUME JOBS";
        notices.push(Failure::new(SqlState::Warning, message));
    }
    Ok(Outcome::noted(notices))
}

fn change_list(own: &mut Subscription, change: ListChange, names: &[Ident]) -> Result<()> {
    let list = &mut own.publications;
    if change == ListChange::Set {
        list.clear();
    }
    for name in names {
        let name = fold(name)?;
        let (code, relation) = match (change, list.iter().position(|known| *known == name)) {
            (ListChange::Drop, Some(at)) => {
                list.remove(at);
                continue;
            }
            (ListChange::Drop, None) => (SqlState::InvalidObjectDefinition, "not"),
            (_, Some(_)) => (SqlState::DuplicateObject, "already"),
            (_, None) => {
                list.push(name);
                continue;
            }
        };
        let of = &own.name;
        let message = format!("publication \"{name}\" is {relation} in subscription \"{of}\"");
        return Err(Failure::new(code, message));
    }
    if list.is_empty() {
        let message = "cannot drop all the publications from a subscription";
        return Err(Failure::new(SqlState::InvalidObjectDefinition, message));
    }
    Ok(())
}

/// Makes the subscription's tables those that the publisher has in its publications now.
async fn refresh(
    ddl: &DdlContext,
    publisher: &mut Publisher,
    own: &mut Subscription,
    wants_copy: bool,
) -> Result<()> {
    let published = publisher.tables(&own.publications).await?;
    let (catalog, mut old) = (ddl.catalog(), std::mem::take(&mut own.tables));
    let mut covered = BTreeSet::new();
    for remote in published {
        // A table that was renamed only here stays a member.
        let is_same = |member: &&Member| {
            member.remote_oid == remote.oid || catalog.require(&remote.name).is_err()
        };
        let known = old
            .iter()
            .find(|member| member.remote == remote.name)
            .filter(is_same);
        let table = match known.and_then(|member| member.local(&catalog)) {
            Some(table) => table,
            None => catalog.require(&remote.name)?,
        };
        table.require_table()?;
        if table.properties.subscribed.is_some() || table.name.is_temporary() {
            let what = "a publication for a temporary table, or for a replica of offline sync,";
            return Err(Failure::unsupported(what));
        }
        if !(catalog.tree_of(table.id).into_iter()).all(|id| covered.insert(id)) {
            let what = format!("receiving the rows of \"{}\" by two names", table.name);
            return Err(Failure::unsupported(what));
        }
        let (number, wants_copy) = match old.iter().position(|m| m.table == table.first_id()) {
            Some(at) => {
                let member = old.swap_remove(at);
                (member.number, member.wants_copy)
            }
            None => {
                remote.positions_in(table)?;
                if wants_copy {
                    remote.check_readable()?;
                }
                own.next_number += 1;
                (own.next_number - 1, wants_copy)
            }
        };
        own.tables.push(Member {
            number,
            table: table.first_id(),
            remote: remote.name,
            remote_oid: remote.oid,
            wants_copy,
        });
    }
    Ok(())
}

/// Runs `ALTER SUBSCRIPTION` or `DROP SUBSCRIPTION`. The caller has locked the name, and for a rename the new one.
pub(crate) async fn change(
    ddl: &DdlContext,
    name: &str,
    action: &Action,
    stop: &mut Stop,
) -> Result<Outcome> {
    let key = RelationName::new("", name);
    let Object::Subscription(old) = owned::require_own(ddl, KIND, &key, stop).await? else {
        return Err(super::undefined(ddl, KIND, &key));
    };
    let (mut own, mut refreshes) = (Subscription::clone(&old), None);
    own.version += 1;
    match action {
        Action::Create { .. } | Action::Follow { .. } => {
            return Err(duplicate(SqlState::DuplicateObject, KIND.name(), name));
        }
        Action::Drop { .. } => return remove(ddl, own, stop).await,
        Action::Connect(connection) => own.connection = checked(connection)?,
        Action::Enable(is_enabled) => own.options.is_enabled = *is_enabled,
        Action::Set(options) => Given::new(options, &[STORED])?.apply(&mut own.options)?,
        Action::Skip(options) => own.skip = skipped(ddl, &own, options).await?,
        Action::Refresh(options) => {
            refreshes = Some(Given::new(options, &["copy_data"])?.unless("copy_data", None)?);
        }
        Action::Publications {
            change,
            names,
            options,
        } => {
            change_list(&mut own, *change, names)?;
            let given = Given::new(options, &["refresh copy_data"])?;
            let wants_copy = given.unless("copy_data", None)?;
            refreshes = given.unless("refresh", None)?.then_some(wants_copy);
        }
        Action::Owner(to) => {
            let to = ddl.role(to)?.id;
            if !ddl.catalog().authority(to).is_superuser {
                let message = "the owner of a subscription must be a superuser";
                return Err(Failure::new(SqlState::InsufficientPrivilege, message));
            }
            ddl.keep_role(to, stop).await?;
            own.access.give_to(to);
        }
        Action::Rename(to) => {
            own.name = RelationName::new("", fold(to)?);
            ddl.note(Change::DropObject(Object::Subscription(old.clone())));
        }
    }
    if own.options.is_enabled && own.options.slot.is_none() {
        return Err(not_now("an enabled subscription needs a slot name"));
    }
    if let Some(wants_copy) = refreshes {
        let mut publisher = stop.unless(connect(ddl, &own)).await??;
        stop.unless(refresh(ddl, &mut publisher, &mut own, wants_copy))
            .await??;
    }
    let kept = BTreeSet::from_iter(own.tables.iter().map(|member| member.number));
    let gone = old.tables.iter().filter(|own| !kept.contains(&own.number));
    stop.unless(store(ddl, own)).await??;
    write(ddl, gone.map(|own| stored::delete(old.id, own.number))).await?;
    Ok(Outcome::Done)
}

/// Stores a new version of a subscription. From then on, the task cannot commit work for the old one.
async fn store(ddl: &DdlContext, own: Subscription) -> Result<()> {
    let row = stored::replace(own.id, VERSION, own.version);
    write(ddl, std::iter::once(row)).await?;
    super::replace(ddl, Object::Subscription(Arc::new(own))).await
}

async fn skipped(
    ddl: &DdlContext,
    own: &Subscription,
    options: &[(String, String)],
) -> Result<PgLsn> {
    let lsn = Given::new(options, &["lsn"])?.lsn()?;
    let position = stored::load(ddl.worker(), own.id).await?.position;
    if lsn.0 > 0 && lsn < position {
        let message = format!("cannot skip {lsn}: the subscription has reached {position}");
        return Err(Failure::new(SqlState::InvalidParameterValue, message));
    }
    Ok(lsn)
}

async fn remove(ddl: &DdlContext, mut own: Subscription, stop: &mut Stop) -> Result<Outcome> {
    let status = ddl.worker().node.sessions.subscriptions.of(own.id);
    let (_suspension, slot) = (status.suspend(), own.options.slot.take());
    stop.unless(store(ddl, own.clone())).await??;
    let state = stored::load(ddl.worker(), own.id).await?;
    stop.unless(Box::pin(super::delete(ddl, KIND, &own.name)))
        .await??;
    let Some(slot) = slot else {
        return Ok(Outcome::Done);
    };
    let dropped = stop.unless(drop_slot(ddl, &own, &slot, &state)).await?;
    let said = dropped.map_err(|failure| failure.with_hint(KEEP_SLOT_HINT))?;
    Ok(Outcome::Noted(vec![said]))
}

/// Drops a slot unless it may belong to another subscriber, as to the original of a restored copy. Returns what to tell the client.
async fn drop_slot(
    ddl: &DdlContext,
    own: &Subscription,
    slot: &str,
    state: &State,
) -> Result<Failure> {
    let left = |why: &str| {
        let message = format!("replication slot \"{slot}\" was left on the publisher: {why}");
        Ok(Failure::new(SqlState::Warning, message))
    };
    if is_restored(ddl) {
        return left("this is a restored copy");
    }
    let mut publisher = connect(ddl, own).await?;
    let Some(confirmed) = publisher.confirmed(slot).await? else {
        return Ok(notice(no_slot(slot).message().to_owned()));
    };
    let system = publisher.identify().await?.id;
    if state.system != 0 && (system != state.system || confirmed > state.position) {
        return left("another subscriber has read it");
    }
    let runtime = &ddl.worker().runtime;
    let end_ns = runtime.now_ns() + RELEASE_WAIT_NS;
    while let Err(failure) = publisher.drop_slot(slot).await {
        if failure.code() != SqlState::ObjectInUse || runtime.now_ns() > end_ns {
            return Err(failure);
        }
        (runtime.sleep_until(runtime.now_ns() + RELEASE_PAUSE_NS)).await;
    }
    Ok(notice(format!(
        "dropped replication slot \"{slot}\" on publisher"
    )))
}

/// Fails with 55006 if the subscription has a slot, which would stay after a deletion and fill the publisher's disk.
pub(crate) fn check_has_no_slot(own: &Subscription) -> Result<()> {
    if own.options.slot.is_some() {
        let message = format!("subscription \"{}\" has a replication slot", own.name);
        let failure = Failure::new(SqlState::ObjectInUse, message);
        return Err(failure.with_hint("Run DROP SUBSCRIPTION first."));
    }
    Ok(())
}

/// Called before any statement deletes a subscription. Fails as [`check_has_no_slot`] does, and with 23503 if it has left
/// rows that violate a foreign key on which a property graph relies from now on.
pub(super) async fn check_deletion(ddl: &DdlContext, own: &Subscription) -> Result<()> {
    check_has_no_slot(own)?;
    // It waits for the task's commit, and keeps a later one from adding a row.
    write(ddl, std::iter::once(stored::delete(own.id, VERSION))).await?;
    let catalog = ddl.catalog();
    for graph in catalog.all_graphs() {
        let tables = Vec::from_iter(graph.view.reads.iter().map(|(name, _)| name.clone()));
        check_between(ddl, &tables).await?;
    }
    Ok(())
}
