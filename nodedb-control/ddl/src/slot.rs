//! Creates and drops replication slots, outside of clients' transactions. The caller has claimed the slot's name.
//!
//! 1. The slot is stored as `Creating`. From then on schema changes are recorded, new tables emit events, and log is kept.
//! 2. Unless another slot is ready, it waits for the open transactions that have changed the schema without step 1. Then
//!    it makes all tables emit events. No writer waits for that (L3).
//! 3. It takes a snapshot, and stores the slot as `Ready`. Its first commit is the first after that snapshot.
//!
//! A slot that stays `Creating` is removed by the job `slots`. That job also ends the events after the last slot.

use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::clock::SnapshotGuard;
use nodedb_expr::publication::is_publishable;
use nodedb_sql::statement::transaction::Isolation;
use nodedb_transaction::catalog::consumer::Position;
use nodedb_transaction::catalog::object::Object;
use nodedb_transaction::catalog::publication::REPLICATION_VERSION;
use nodedb_transaction::catalog::slot::{Slot, State};
use nodedb_transaction::catalog::{Snapshot, database, system};
use nodedb_transaction::node::ids::Counter;
use nodedb_transaction::node::{Worker, consumers};
use nodedb_transaction::persist::consumer::{Edit, Row, key};
use nodedb_transaction::persist::cores::{emit_step, everywhere};
use nodedb_transaction::persist::{ids, store};
use nodedb_transaction::transaction::locks::table;
use nodedb_transaction::transaction::{StatementContext, Transaction};
use nodedb_transaction::write::audit::By;
use nodedb_types::limits::REPLICATION_SLOTS_MAX;
use nodedb_types::replication::PgLsn;
use nodedb_types::{CollectionId, Failure, Result, SqlState, TxnId};

use super::locks;
use super::stop::Stop;

/// The pause between two looks at the open schema changes, in nanoseconds.
const LOOK_AGAIN_NS: u64 = 10_000_000;

/// Creates `slot` with a new id, and returns the snapshot at which it begins. `caller` is the transaction of the session that
/// waits for this.
pub fn create<'a>(
    by: &'a By,
    mut slot: Slot,
    caller: Option<TxnId>,
    stop: &'a mut Stop,
) -> LocalBoxFuture<'a, Result<SnapshotGuard>> {
    Box::pin(async move {
        let worker = &by.context.worker;
        locks::require_cluster_version(worker, REPLICATION_VERSION, "a replication slot")?;
        locks::check_not_dropped(worker)?;
        let catalogs = worker.node.catalogs.snapshots();
        // The claimed names include this slot's, and those of others that are being created.
        let mut names = worker.node.sessions.slots.claimed();
        names.extend(
            catalogs
                .iter()
                .flat_map(|own| own.all_slots())
                .map(|own| (*own.name).to_owned()),
        );
        if names.len() > REPLICATION_SLOTS_MAX {
            let message = "all replication slots are in use";
            return Err(Failure::new(SqlState::ConfigurationLimitExceeded, message)
                .with_hint("Drop one with pg_drop_replication_slot."));
        }
        let drawn = ids::draw(worker, Counter::Collection, 1).await?;
        (slot.id, slot.state) = (CollectionId(drawn.first), State::Creating);
        if !announce(by, &slot).await? {
            stop.unless(wait_for_schema_changes(&by.context, caller))
                .await?;
            reset_events(&by.context, stop).await?;
        }
        let snapshot = worker.slot.acquire();
        let start = Position::confirmed_at(PgLsn::after(snapshot.snapshot()));
        save(worker, slot.id, &start).await?;
        set_state(worker, &slot, State::Ready).await?;
        Ok(snapshot)
    })
}

/// Stores and publishes a new slot. Returns whether the database had a slot that is ready.
async fn announce(by: &By, slot: &Slot) -> Result<bool> {
    let (worker, node) = (&by.context.worker, &by.context.worker.node);
    let (object, position) = (
        Object::Slot(Arc::new(slot.clone())),
        Position::at(node.clock.now()),
    );
    let row = Row {
        position: position.clone(),
        ..Row::default()
    };
    let rows = [
        (system::OBJECTS, object.row(worker.database())?),
        (system::CONSUMERS, row.values(key(slot.id))),
    ];
    let rows = rows.map(|(table, values)| Ok((table, store::row_write(table, &values)?)));
    let rows = rows.into_iter().collect::<Result<_>>()?;
    by.autocommit_all("CREATE_REPLICATION_SLOT", &described(slot), rows)
        .await?;
    let mut has_other = false;
    node.catalogs.change(&worker.catalog, |now| {
        has_other = now.all_slots().any(|own| own.state == State::Ready);
        now.with_object(object)
    });
    node.sessions.slots.emitting().insert(worker.database());
    node.sessions.consumers.of(slot.id).update(|progress| {
        progress.state = consumers::State::Running;
        (progress.saved, progress.position) = (position.commit_ts, position);
    });
    Ok(has_other)
}

fn described(slot: &Slot) -> String {
    format!("replication slot {}", slot.name)
}

/// Waits for the transactions that have changed the database's schema by now, except for `caller`.
async fn wait_for_schema_changes(context: &StatementContext, caller: Option<TxnId>) {
    let worker = &context.worker;
    let open = || table::holders(context, locks::schema_changes_in(worker.database()));
    let mut earlier = open();
    earlier.retain(|txn| Some(*txn) != caller);
    while !earlier.is_disjoint(&open()) {
        let runtime = &worker.runtime;
        runtime.sleep_until(runtime.now_ns() + LOOK_AGAIN_NS).await;
    }
}

/// Tells the cores of each table whether it must emit events, after the database has got its first slot or lost its last.
pub fn reset_events<'a>(
    context: &'a StatementContext,
    stop: &'a mut Stop,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let (worker, catalog) = (&context.worker, context.worker.catalog.load());
        let tables = catalog.all_collections();
        for own in tables.filter(|own| is_publishable(own) && !own.is_partitioned()) {
            // It writes nothing, and holds the locks until the next table.
            let holder = Transaction::new(worker, Isolation::ReadCommitted);
            let (command, mut locking) = (holder.command(context.lock_timeouts), context.clone());
            locking.command = Some(command.clone());
            let bytes = async {
                table::take(&locking, &command, locks::streams_of(own.id)).await?;
                if let bytes @ Some(_) = worker.catalog.load().retention_of(own.id) {
                    return Ok(bytes);
                }
                // An open transaction may be creating a consumer of the table.
                table::share(&locking, own.id).await?;
                Ok::<_, Failure>(worker.catalog.load().retention_of(own.id))
            };
            let bytes = stop.unless(bytes).await??;
            everywhere(worker, &emit_step(own.id, bytes)).await?;
            holder.roll_back().await;
        }
        Ok(())
    })
}

/// Raises the stored position of a slot, and then the one in memory.
pub fn save<'a>(
    worker: &'a Worker,
    slot: CollectionId,
    to: &'a Position,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let row = Edit::RaiseSlot(to.clone()).of(slot)?;
        store::write(worker, system::CONSUMERS, vec![row]).await?;
        worker.node.sessions.consumers.of(slot).update(|progress| {
            progress.position.raise_slot(to);
            progress.saved = progress.saved.max(to.commit_ts);
        });
        Ok(())
    })
}

/// Stores another state of a slot. It does nothing if the slot was dropped meanwhile.
pub fn set_state<'a>(
    worker: &'a Rc<Worker>,
    slot: &'a Slot,
    state: State,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let object = Object::Slot(Arc::new(Slot {
            state,
            ..slot.clone()
        }));
        let row = store::row_replace(system::OBJECTS, &object.row(worker.database())?)?;
        store::write(worker, system::OBJECTS, vec![row]).await?;
        let replace = |now: Snapshot| match now.slot(&slot.name) {
            Some(own) if own.id == slot.id => now.with_object(object),
            _ => now,
        };
        worker.node.catalogs.change(&worker.catalog, replace);
        Ok(())
    })
}

/// Drops a slot of the database of `by`.
pub fn drop<'a>(by: &'a By, slot: &'a Arc<Slot>) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let worker = &by.context.worker;
        let keys = [
            (system::OBJECTS, database::key(worker.database(), slot.id.0)),
            (system::CONSUMERS, key(slot.id)),
        ];
        let rows = keys.map(|(table, key)| Ok((table, store::row_delete(&key)?)));
        let rows = rows.into_iter().collect::<Result<_>>()?;
        by.autocommit_all("DROP_REPLICATION_SLOT", &described(slot), rows)
            .await?;
        let remove = |now: Snapshot| now.without_object(&Object::Slot(slot.clone()));
        worker.node.catalogs.change(&worker.catalog, remove);
        Ok(())
    })
}
