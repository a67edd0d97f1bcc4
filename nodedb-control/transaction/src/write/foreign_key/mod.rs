//! The foreign key stage of the write pipeline.
//!
//! * A new reference locks the referenced row in the weakest mode ([`Lock::KeyShare`]), so that it cannot be deleted. If
//!   the reference is to a unique index, the index entry is locked.
//! * When a referenced key is removed, the referencing rows are searched at the newest snapshot. A transaction that adds
//!   such a row in the meantime needs the lock that this statement holds.
//! * Referential actions are nested statements. Their changes pass through the pipeline too.
//! * `NO ACTION` is checked at the end of the statement, and a deferred constraint at the commit ([`deferred`]).
//! * A key of a partitioned table is locked in the partition that it belongs to ([`partitions`]).

mod deferred;
mod early;
mod keys;
mod masks;
mod partitions;
mod types;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::plan::{Lock, LockRow, LockRows, LockWaiting};
use nodedb_bridge::request::Op;
use nodedb_planner::plan::{Change, Watched};
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_types::failure::Object;
use nodedb_types::schema::{Reference, ReferenceAction};
use nodedb_types::{Collection, CollectionId, Failure, Result, SqlState, Value, key, threshold};

use super::tracked::{Written, formatted, is_identical};
use crate::catalog::Snapshot;
use crate::execute::nested::{RunAs, Writer, as_stored};
use crate::transaction::deadlock::unless_deadlocked;
use crate::transaction::locks::table;
use crate::transaction::{Command, StatementContext, locks};
use nodedb_dispatch::route::{Pace, into_requests};

pub(super) use early::{check_before_routines, check_unwritten};
pub(super) use keys::Keys;
pub use types::{can_refer, compared};

/// Keys that one statement about the rows of a foreign key names.
const KEYS_AT_A_TIME: usize = 256;
/// Most values of keys in an action that is extended to the end of a cycle. Its cost grows with their square.
const CYCLE_VALUES_MAX: usize = 1024;

/// A foreign key check that runs at the end of the statement.
pub(super) enum Check {
    /// Checks that `keys` exist in the referenced table. `of` is the referencing table.
    Present {
        of: Arc<Collection>,
        reference: Reference,
        keys: Keys,
    },
    /// Checks that no row of the table `of` references these keys.
    Unused {
        to: Arc<Collection>,
        of: Arc<Collection>,
        reference: Reference,
        keys: Vec<Vec<Value>>,
        /// A guard that keeps the statement's triggers from altering the referencing table (`of`). It is held until the
        /// check has run or has been deferred.
        _in_use: Rc<[CollectionId]>,
    },
}

/// Whether foreign keys are switched off for the writes of a statement to `table`, by `session_replication_role` or by
/// `DISABLE TRIGGER ALL`.
pub(super) fn are_ignored(context: &StatementContext, table: &Collection) -> bool {
    context.info.inputs.is_replica || table.properties.ignores_foreign_keys
}

/// Fails with 0A000 if a property graph relies on the foreign keys of `table`, which a write is about to ignore.
/// No graph can be created over the table until the transaction ends. No graph relies on foreign keys while the database has a
/// subscription, so that may write.
pub(super) async fn refuse_graph(
    context: &StatementContext,
    command: &Command,
    table: &Collection,
) -> Result<()> {
    let own = StatementContext {
        command: Some(command.clone()),
        ..context.clone()
    };
    locks::table::share(&own, locks::table::unchecked_writes(table.id)).await?;
    let catalog = command.transaction.catalog();
    let has_keys =
        || !table.references.is_empty() || catalog.references_to(table.id).next().is_some();
    if !context.info.inputs.is_subscriber && catalog.is_in_graph(&table.name) && has_keys() {
        Err(Failure::unsupported(
            "writing to a table of a property graph while foreign keys are off",
        ))
    } else {
        Ok(())
    }
}

/// Whether `RESTRICT` is checked only at the end of a relaxed replay. In a restricted session it is not, because an end
/// user could then replace a protected row by another with its key.
fn postpones_restrict(context: &StatementContext, command: &Command) -> bool {
    command.transaction.deferred.replay.is_relaxed.get() && !context.info.inputs.is_restricted
}

/// Adds a check to `checks` for each foreign key for which the changed rows have new values.
fn add_presence_checks(
    written: &Written,
    changes: &[Change],
    checks: &mut Vec<Check>,
) -> Result<()> {
    let table = &written.collection;
    for reference in &table.references {
        let keys = new_references((table, &written.watched), changes, reference)?;
        if !keys.is_empty() {
            checks.push(Check::Present {
                of: table.clone(),
                reference: reference.clone(),
                keys,
            });
        }
    }
    Ok(())
}

/// Enforces the foreign keys for one write. Referential actions run through `writer`. Checks that must wait for the end of
/// the statement are added to `checks`.
pub(super) async fn enforce(
    context: &StatementContext,
    command: &Command,
    written: &Written,
    changes: &[Change],
    checks: &mut Vec<Check>,
    actions: &mut Actions,
    writer: &mut impl Writer,
) -> Result<()> {
    let table = &written.collection;
    if are_ignored(context, table) {
        return Box::pin(refuse_graph(context, command, table)).await;
    }
    if !written.has_locked_referenced {
        add_presence_checks(written, changes, checks)?;
    }
    if changes.iter().all(|change| change.before.is_none()) {
        return Ok(());
    }
    let referred = referring(context, command, written, changes).await?;
    if referred.is_empty() {
        return Ok(());
    }
    let in_use = command
        .transaction
        .use_tables(referred.iter().map(|(of, ..)| of.id));
    for (of, reference, removed) in &referred {
        for (action, removed) in by_action(reference, removed) {
            let unused = |keys| Check::Unused {
                to: written.collection.clone(),
                of: of.clone(),
                reference: reference.clone(),
                keys,
                _in_use: in_use.clone(),
            };
            match action {
                ReferenceAction::NoAction => {
                    let keys = removed.into_iter().filter(|removed| !removed.is_there);
                    checks.push(unused(keys.map(|removed| removed.before).collect()));
                }
                ReferenceAction::Restrict => {
                    let keys = removed.into_iter().map(|removed| removed.before).collect();
                    if postpones_restrict(context, command) {
                        checks.push(unused(keys))
                    } else {
                        Box::pin(check(context, command, unused(keys))).await?
                    }
                }
                _ => {
                    let key = (of, reference, &**table);
                    Box::pin(masks::check_action(context, command, key, action, &removed)).await?;
                    if removed[0].after.is_some() {
                        actions.note(of, reference, &removed)?;
                        actions.note_moves(of, reference, &removed, written.moved_to.is_some())?;
                    }
                    // The default may be the removed key itself, and a new key may be rounded to it.
                    let to = &written.collection;
                    let mut columns = reference.columns.iter().zip(&reference.to_columns);
                    let may_round = removed[0].after.is_some()
                        && columns.any(|(own, other)| {
                            of.columns[*own].data_type != to.columns[*other].data_type
                        });
                    if action == ReferenceAction::SetDefault || may_round {
                        let keys = removed.iter().filter(|removed| !removed.is_there);
                        checks.push(unused(keys.map(|removed| removed.before.clone()).collect()));
                    }
                    if command.transaction.deferred.replay.is_relaxed.get()
                        && !reference.is_to(&to.key)
                    {
                        Box::pin(deferred::refuse_shared_keys(
                            context, command, of, reference, &removed,
                        ))
                        .await?;
                    }
                    // One command number for all chunks, so that none sees the changes of another.
                    let (context, _) = newest(context, command);
                    let is_unique = is_in_unique_key(&command.transaction.catalog(), of, reference);
                    for keys in chunks(&removed, is_unique) {
                        let mut rows = Referring::new(of, reference, to);
                        let statement = rows.action(action, keys)?;
                        let owner = RunAs::owner_of(of);
                        Box::pin(owner.write(&context, &statement, rows.parameters, writer))
                            .await?;
                    }
                }
            }
        }
    }
    Ok(())
}

/// Runs a foreign key check, or queues it for the commit if its constraint is deferred. `has_nested` is true if later
/// writes of the statement may have changed the referencing rows again.
pub(super) async fn check_or_defer(
    context: &StatementContext,
    command: &Command,
    due: Check,
    has_nested: bool,
) -> Result<()> {
    match deferred::defer(context, command, due)? {
        Some(Check::Present {
            of,
            reference,
            keys,
        }) if has_nested => {
            Box::pin(deferred::present_if_used(
                context,
                command,
                &of,
                &reference,
                &keys.into_values(),
            ))
            .await
        }
        Some(now) => Box::pin(check(context, command, now)).await,
        None => Ok(()),
    }
}

/// A foreign key with its collection, and keys that it may refer to and that have gone.
type Referred = (Arc<Collection>, Reference, Vec<RemovedKey>);

/// The foreign keys that refer to keys which a write has removed. Takes the shared locks of their tables.
async fn referring(
    context: &StatementContext,
    command: &Command,
    written: &Written,
    changes: &[Change],
) -> Result<Vec<Referred>> {
    loop {
        let catalog = command.transaction.catalog();
        let mut all = Vec::new();
        for (of, reference) in catalog.references_reaching(&written.collection) {
            // A statement on the partitioned table takes care of it, and can move rows.
            if catalog.parent(of).is_some_and(|parent| {
                nodedb_expr::partition::parent_reference(parent, of, reference).is_some()
            }) {
                continue;
            }
            let is_inherited = reference.to != written.collection.id;
            let reference = catalog.narrowed(reference, &written.collection);
            let removed = if is_inherited && written.moved_to.is_some() {
                let updates = partitions::as_updates(written, changes, &reference)?;
                removed(&catalog, written, &updates, &reference)?
            } else {
                removed(&catalog, written, changes, &reference)?
            };
            if !removed.is_empty() {
                for table in std::iter::once(of).chain(catalog.descendants(of)) {
                    Box::pin(table::share(context, table.id)).await?;
                }
                all.push((of.clone(), reference, removed));
            }
        }
        // A schema change may have replaced a table during a lock wait.
        if command.transaction.catalog_version() == catalog.version() {
            return Ok(all);
        }
    }
}

/// The keys that the rows of a write refer to, and did not before.
fn new_references(
    (table, watched): (&Collection, &[usize]),
    changes: &[Change],
    reference: &Reference,
) -> Result<Keys> {
    let values = |row: &Watched| row.of(watched, &reference.columns);
    let mut keys = Keys::default();
    for change in changes {
        if let Some(after) = change.after.as_ref().map(values)
            && change.before.as_ref().map(values).as_ref() != Some(&after)
        {
            keys.add(table, reference, after.iter())?;
        }
    }
    Ok(keys)
}

fn target(catalog: &Snapshot, reference: &Reference) -> Result<Arc<Collection>> {
    let to = catalog.collection_by_id(reference.to).cloned();
    to.ok_or_else(|| Failure::internal("a foreign key refers to no collection"))
}

/// A key that a row had and has no more.
#[derive(Clone)]
struct RemovedKey {
    before: Vec<Value>,
    /// What the row has now; `None` when it was deleted.
    after: Option<Vec<Value>>,
    /// A row of the statement has an equal key now.
    is_there: bool,
    /// It is in one cycle with the key before it: each row of the cycle takes the key of another.
    continues_cycle: bool,
}

/// Keys that foreign keys refer to and that their rows have no more.
fn removed(
    catalog: &Snapshot,
    written: &Written,
    changes: &[Change],
    reference: &Reference,
) -> Result<Vec<RemovedKey>> {
    let values = |row: &Option<Watched>| {
        let values = row
            .as_ref()?
            .known(&written.watched, &reference.to_columns)?;
        Some(values.into_iter().cloned().collect::<Vec<_>>())
    };
    let key =
        |values: &Vec<Value>| keys::identity(catalog, (&written.collection, reference), values);
    let mut removed: BTreeMap<Vec<u8>, RemovedKey> = BTreeMap::new();
    let mut there = BTreeSet::new();
    for change in changes {
        if let Some(after) = &values(&change.after) {
            there.insert(key(after)?);
        }
        let Some(before) = values(&change.before) else {
            continue;
        };
        let after = change
            .after
            .as_ref()
            .map(|row| row.of(&written.watched, &reference.to_columns));
        if !after.as_ref().is_some_and(|after| {
            before
                .iter()
                .zip(after)
                .all(|(old, new)| is_identical(old, new))
        }) {
            removed.insert(
                key(&before)?,
                RemovedKey {
                    before,
                    after,
                    is_there: false,
                    continues_cycle: false,
                },
            );
        }
    }
    // A key comes after the key whose place it takes, so that actions in several chunks never meet a moved row again.
    // A cycle has no such order, so its keys are marked for one action.
    let mut ordered = Vec::with_capacity(removed.len());
    while let Some(first) = removed.pop_first() {
        let (first_key, mut is_cycle) = (first.0.clone(), false);
        let (start, mut next) = (ordered.len(), Some(first));
        while let Some((bytes, mut own)) = next {
            own.is_there = there.contains(&bytes);
            let after = own
                .after
                .as_ref()
                .filter(|after| !after.iter().any(Value::is_null));
            let after = after.map(key).transpose()?;
            is_cycle = after.as_ref() == Some(&first_key);
            next = after.and_then(|after| removed.remove_entry(&after));
            ordered.push(own);
        }
        ordered[start..].reverse();
        for own in &mut ordered[start + 1..] {
            own.continues_cycle = is_cycle;
        }
    }
    Ok(ordered)
}

/// Whether a column of a foreign key is part of a primary key or a unique index of its table.
fn is_in_unique_key(catalog: &Snapshot, of: &Collection, reference: &Reference) -> bool {
    let unique = catalog.indexes_of(of.id).filter(|own| own.unique.is_some());
    let mut columns = unique.flat_map(|own| &own.columns).chain(&of.key);
    let declared = |at: &usize| nodedb_expr::collation::keyed_column(of, *at).unwrap_or(*at);
    columns.any(|at| reference.columns.contains(&declared(at)))
}

/// Cuts keys into the parts that one action each takes. If the referencing columns are unique, a cycle of keys that is cut
/// fails with 23505. So a part is then extended to the end of its cycle, up to [`CYCLE_VALUES_MAX`] values.
fn chunks(mut rest: &[RemovedKey], is_unique: bool) -> impl Iterator<Item = &[RemovedKey]> {
    std::iter::from_fn(move || {
        let most = CYCLE_VALUES_MAX / rest.first()?.before.len();
        let usual = threshold(KEYS_AT_A_TIME, 2).min(rest.len());
        let later = rest[usual..].iter().take(most);
        let whole = usual + later.take_while(|key| key.continues_cycle).count();
        let (part, others) = rest.split_at(if is_unique && whole <= most {
            whole
        } else {
            usual
        });
        rest = others;
        Some(part)
    })
}

/// The columns that `ON UPDATE` actions have written in one statement.
#[derive(Default)]
pub(super) struct Actions {
    /// By table, column and foreign key: whether a key has moved to another row.
    written: BTreeMap<(CollectionId, usize), BTreeMap<String, bool>>,
    /// By table and foreign key: the new keys of the referenced rows that have moved to another partition.
    arrived: BTreeMap<(CollectionId, String), BTreeSet<Vec<u8>>>,
}

impl Actions {
    /// Notes an action for the rows of one partition. Fails with 0A000 if one of them has given up a key that a row of an
    /// earlier partition has taken, because the referencing rows of both have that key by now.
    fn note_moves(
        &mut self,
        of: &Collection,
        reference: &Reference,
        removed: &[RemovedKey],
        is_move: bool,
    ) -> Result<()> {
        if !is_move && self.arrived.is_empty() {
            return Ok(());
        }
        let arrived = self
            .arrived
            .entry((of.id, reference.name.clone()))
            .or_default();
        for own in removed {
            if arrived.contains(&key::of_all(&own.before)?) {
                let what =
                    "shifting or exchanging keys across partitions under an ON UPDATE action";
                return Err(
                    Failure::unsupported(what).with_hint("Change the keys to unused values first.")
                );
            }
        }
        let new = removed
            .iter()
            .filter_map(|own| own.after.as_ref().filter(|_| is_move));
        for after in new.filter(|after| !after.iter().any(Value::is_null)) {
            arrived.insert(key::of_all(after)?);
        }
        Ok(())
    }

    /// Notes an action. Fails with 0A000 if two foreign keys act on one column, and keys move to other rows. The second
    /// action would take the new values for old ones, and move the referencing rows again.
    fn note(
        &mut self,
        of: &Collection,
        reference: &Reference,
        removed: &[RemovedKey],
    ) -> Result<()> {
        for (at, column) in reference.columns.iter().enumerate() {
            let moves = |own: &RemovedKey| {
                own.is_there
                    && own.after.as_ref().is_some_and(|after| {
                        after[at].is_null() || key::of(&after[at]) != key::of(&own.before[at])
                    })
            };
            let all = self.written.entry((of.id, *column)).or_default();
            *all.entry(reference.name.clone()).or_default() |= removed.iter().any(moves);
            if let Some(other) = all.keys().find(|name| **name != reference.name)
                && all.values().any(|has_moved| *has_moved)
            {
                let detail = format!(
                    "The constraints \"{other}\" and \"{}\" of table \"{}\" share a column.",
                    reference.name, of.name
                );
                return Err(Failure::unsupported(
                    "shifting or exchanging keys under two ON UPDATE actions",
                )
                .with_detail(detail)
                .with_hint("Change the keys to unused values first."));
            }
        }
        Ok(())
    }
}

/// Keys by what becomes of the rows that refer to them.
fn by_action(
    reference: &Reference,
    removed: &[RemovedKey],
) -> Vec<(ReferenceAction, Vec<RemovedKey>)> {
    let (changed, deleted): (Vec<_>, Vec<_>) = removed
        .iter()
        .cloned()
        .partition(|removed| removed.after.is_some());
    [
        (reference.on_delete, deleted),
        (reference.on_update, changed),
    ]
    .into_iter()
    .filter(|(_, keys)| !keys.is_empty())
    .collect()
}

/// Builds a statement about the rows that refer to some keys. The keys become its parameters.
struct Referring<'a> {
    of: &'a Collection,
    reference: &'a Reference,
    to: &'a Collection,
    parameters: Vec<Value>,
}

impl<'a> Referring<'a> {
    fn new(of: &'a Collection, reference: &'a Reference, to: &'a Collection) -> Referring<'a> {
        Referring {
            of,
            reference,
            to,
            parameters: Vec::new(),
        }
    }

    fn parameter(&mut self, value: Value) -> Sql {
        self.parameters.push(value);
        Sql::parameter(self.parameters.len())
    }

    fn column(&self, at: usize) -> Sql {
        Sql::name(&self.of.columns[self.reference.columns[at]].name)
    }

    /// Converts a value of either side of the foreign key to the type in which they are compared.
    fn comparable(&self, at: usize, value: Sql) -> Sql {
        let own = &self.of.columns[self.reference.columns[at]];
        compared(value, own, &self.to.columns[self.reference.to_columns[at]])
    }

    fn compared(&self, at: usize) -> Sql {
        self.comparable(at, self.column(at))
    }

    fn key_part(&mut self, at: usize, value: &Value) -> Sql {
        let parameter = self.parameter(value.clone());
        self.comparable(at, parameter)
    }

    fn columns(&self) -> Sql {
        let pairs = self
            .reference
            .columns
            .iter()
            .zip(&self.reference.to_columns);
        Sql::list(pairs.map(|(own, other)| {
            let (own, other) = (&self.of.columns[*own], &self.to.columns[*other]);
            types::with_collation_of(as_stored(Sql::name(&own.name), own), own, other)
        }))
    }

    fn is(&mut self, key: &[Value]) -> Sql {
        let values = key.iter().enumerate();
        let terms =
            values.map(|(at, value)| sql!("{} = {}", self.compared(at), self.key_part(at, value)));
        Sql::join(" AND ", terms)
    }

    fn is_one_of<'k>(&mut self, keys: impl Iterator<Item = &'k Vec<Value>>) -> Sql {
        if self.reference.columns.len() == 1 {
            let values = Sql::list(keys.map(|key| self.key_part(0, &key[0])));
            return sql!("{} IN ({})", self.compared(0), values);
        }
        // In groups, so that the depth of the expression stays within its limit.
        let terms = Vec::from_iter(keys.map(|key| sql!("({})", self.is(key))));
        let group = |terms: &[Sql]| sql!("({})", Sql::join(" OR ", terms.iter().cloned()));
        Sql::join(" OR ", terms.chunks(KEYS_AT_A_TIME).map(group))
    }

    /// The statement that applies `CASCADE`, `SET NULL` or `SET DEFAULT`. The keys were all deleted, or all changed.
    fn action(&mut self, action: ReferenceAction, keys: &[RemovedKey]) -> Result<Sql> {
        let table = Sql::relation(&self.of.name);
        let before = keys.iter().map(|key| &key.before);
        if action == ReferenceAction::Cascade && keys[0].after.is_none() {
            return Ok(sql!(
                "DELETE FROM {} WHERE {}",
                table,
                self.is_one_of(before)
            ));
        }
        let mut assignments = Vec::new();
        let Reference {
            columns,
            set_columns,
            ..
        } = self.reference;
        let is_set = |at: &usize| {
            keys[0].after.is_some() || set_columns.is_empty() || set_columns.contains(&columns[*at])
        };
        for at in (0..columns.len()).filter(is_set) {
            let value = match action {
                ReferenceAction::SetNull => sql!("NULL"),
                ReferenceAction::SetDefault => sql!("DEFAULT"),
                _ => self.new_value(at, keys)?,
            };
            assignments.push(sql!("{} = {}", self.column(at), value));
        }
        let (assignments, condition) = (Sql::list(assignments), self.is_one_of(before));
        Ok(sql!(
            "UPDATE {} SET {} WHERE {}",
            table,
            assignments,
            condition
        ))
    }

    /// The value that `ON UPDATE CASCADE` gives a column of the foreign key.
    fn new_value(&mut self, at: usize, keys: &[RemovedKey]) -> Result<Sql> {
        let data_type = self.of.columns[self.reference.columns[at]].data_type;
        let mut cases = Sql::default();
        for key in keys {
            let new = key.after.as_ref().and_then(|after| after.get(at));
            let new = match new.cloned().unwrap_or(Value::Null) {
                // A parameter that is NULL would be a text.
                Value::Null => sql!("NULL"),
                new if types::needs_zone(&new, data_type) => {
                    let to = Sql::data_type(&data_type);
                    sql!("CAST({} AS {})", self.parameter(new), to)
                }
                new => self.parameter(new.coerce(&data_type)?),
            };
            cases.push(sql!(" WHEN {} THEN {}", self.is(&key.before), new));
        }
        Ok(sql!("CASE{} ELSE {} END", cases, self.column(at)))
    }
}

/// The next statement of the transaction, which reads what is committed by now.
fn newest(context: &StatementContext, command: &Command) -> (StatementContext, Command) {
    let command = command.again().at_newest();
    let mut context = context.clone();
    context.command = Some(command.clone());
    (context, command)
}

async fn check(context: &StatementContext, command: &Command, check: Check) -> Result<()> {
    match check {
        Check::Present {
            of,
            reference,
            keys,
        } => present(context, command, &of, &reference, &keys.into_values()).await,
        Check::Unused {
            to,
            of,
            reference,
            keys,
            ..
        } => unused(context, command, &to, &of, &reference, keys).await,
    }
}

/// The rows or unique entries that a foreign key check locks.
pub(super) struct Referenced {
    pub collection: CollectionId,
    pub rows: Vec<LockRow>,
}

/// Returns what the new references in `changes` must lock, for each foreign key of `table`. Returns `None` if a check has
/// to wait until the rows are written: it is deferred, or the write may remove a key that it refers to.
pub(super) fn newly_referenced(
    context: &StatementContext,
    command: &Command,
    (table, watched): (&Collection, &[usize]),
    changes: &[Change],
) -> Result<Option<Vec<Referenced>>> {
    let (catalog, deferred) = (command.transaction.catalog(), &command.transaction.deferred);
    let mut all = Vec::new();
    for reference in &table.references {
        if deferred.is_deferred(&reference.name, reference.timing)
            || are_ignored(context, table)
            || target(&catalog, reference)?.is_partitioned()
            || reference.to == table.id && changes.iter().any(|change| change.before.is_some())
        {
            return Ok(None);
        }
        let keys = new_references((table, watched), changes, reference)?.into_values();
        if !keys.is_empty() {
            all.push(referenced(context, &catalog, table, reference, &keys)?);
        }
    }
    Ok(Some(all))
}

/// Locates the row or unique entry for each of `keys`. Fails with 23503 for a key that no row can have.
fn referenced(
    context: &StatementContext,
    catalog: &Snapshot,
    of: &Collection,
    reference: &Reference,
    keys: &[Vec<Value>],
) -> Result<Referenced> {
    let to = target(catalog, reference)?;
    let (collection, order) = keys::referred(catalog, &to, reference)?;
    let index = catalog
        .indexes_of(to.id)
        .find(|index| index.unique.is_some_and(|own| own.entries == collection));
    let entries = index.and_then(|index| index.entries(&to));
    let mut rows = Vec::with_capacity(keys.len());
    for values in keys {
        let key = keys::referenced_key(
            context,
            catalog,
            &to,
            index.map(Arc::as_ref),
            reference,
            &order,
            values,
        )?;
        let key = key.ok_or_else(|| not_present(of, reference, &to, values))?;
        let shard = context.shard_of(entries.as_ref().unwrap_or(&to), &key);
        let read = None;
        rows.push(LockRow { shard, key, read });
    }
    Ok(Referenced { collection, rows })
}

/// Locks the rows that a foreign key refers to; 23503 when one of them is not there.
async fn present(
    context: &StatementContext,
    command: &Command,
    of: &Arc<Collection>,
    reference: &Reference,
    keys: &[Vec<Value>],
) -> Result<()> {
    let catalog = command.transaction.catalog();
    let to = target(&catalog, reference)?;
    let missing = if to.is_partitioned() {
        Box::pin(partitions::lock_keys(context, command, of, reference, keys)).await?
    } else {
        lock_keys(context, command, of, reference, keys).await?
    };
    missing.map_or(Ok(()), |key| Err(not_present(of, reference, &to, &key)))
}

/// Locks the rows that a foreign key refers to, in a table without partitions. Returns a key that has no row, if any.
async fn lock_keys(
    context: &StatementContext,
    command: &Command,
    of: &Collection,
    reference: &Reference,
    keys: &[Vec<Value>],
) -> Result<Option<Vec<Value>>> {
    let catalog = command.transaction.catalog();
    let Referenced {
        collection,
        mut rows,
    } = referenced(context, &catalog, of, reference, keys)?;
    let dispatcher = &context.worker.dispatcher;
    let statement = &context.within_statement();
    let wanted = BTreeMap::from_iter(rows.iter().map(|row| row.key.clone()).zip(keys));
    rows.sort_unstable_by(|a, b| a.key.cmp(&b.key));
    rows.dedup_by(|a, b| a.key == b.key);
    rows.iter()
        .for_each(|row| command.transaction.enter(row.shard));
    let all = dispatcher
        .scatter(rows)
        .run(Pace::Parallel, async |core, rows| {
            for rows in into_requests(rows, |row| row.key.len() + 32) {
                let keys: Vec<_> = rows.iter().map(|row| row.key.clone()).collect();
                let op = Op::Lock(LockRows {
                    collection,
                    rows,
                    lock: Lock::KeyShare,
                    waiting: LockWaiting::Wait,
                });
                let reader = dispatcher.send(core, statement, op).await;
                let locked = dispatcher.locked(reader).await?;
                let mut each = keys.into_iter().zip(locked);
                if let Some((key, _)) = each.find(|(_, locked)| !locked.is_held()) {
                    return Ok(Some(key));
                }
            }
            Ok(None)
        });
    let missing = unless_deadlocked(context, command, all).await?;
    let first = missing.into_iter().flatten().next();
    Ok(first.map(|key| wanted[&key].clone()))
}

fn violation(message: String, of: &Collection, reference: &Reference) -> Failure {
    Failure::new(SqlState::ForeignKeyViolation, message).with_object(Object {
        table: Some(of.name.clone()),
        column: None,
        constraint: Some(reference.name.clone()),
    })
}

fn shown(collection: &Collection, columns: &[usize], values: &[Value]) -> String {
    let shown: Vec<String> = values.iter().map(formatted).collect();
    let names = collection.names_of(columns);
    format!("Key ({names})=({})", shown.join(", "))
}

fn invalid_write(of: &Collection, reference: &Reference) -> Failure {
    let message = format!(
        "insert or update on table \"{}\" violates foreign key constraint \"{}\"",
        of.name, reference.name
    );
    violation(message, of, reference)
}

/// The 23503 error for a `MATCH FULL` foreign key that is partly NULL.
pub fn mixes_nulls(of: &Collection, reference: &Reference) -> Failure {
    invalid_write(of, reference)
        .with_detail("MATCH FULL does not allow mixing of null and nonnull key values.")
}

/// The 23503 error for a foreign key value that does not exist in the referenced table.
pub fn not_present(
    of: &Collection,
    reference: &Reference,
    to: &Collection,
    key: &[Value],
) -> Failure {
    let key = shown(of, &reference.columns, key);
    let detail = format!("{key} is not present in table \"{}\".", to.name);
    invalid_write(of, reference).with_detail(detail)
}

/// 23503 when a row refers to one of the keys.
async fn unused(
    context: &StatementContext,
    command: &Command,
    to: &Collection,
    of: &Collection,
    reference: &Reference,
    keys: Vec<Vec<Value>>,
) -> Result<()> {
    let (context, _) = newest(context, command);
    for keys in keys.chunks(threshold(KEYS_AT_A_TIME, 2)) {
        let mut rows = Referring::new(of, reference, to);
        let (table, condition) = (Sql::relation(&of.name), rows.is_one_of(keys.iter()));
        let query = sql!(
            "SELECT {} FROM {} WHERE {} LIMIT 1",
            rows.columns(),
            table,
            condition
        );
        let found = RunAs::owner_of(of)
            .query(&context, &query, rows.parameters)
            .await?;
        let Some(batch) = found.iter().find(|batch| batch.num_rows() > 0) else {
            continue;
        };
        let mut key = Vec::new();
        for (at, column) in reference.columns.iter().enumerate() {
            let data_type = &of.columns[*column].data_type;
            key.push(nodedb_types::arrow_map::value_at(
                batch.column(at),
                0,
                data_type,
            )?);
        }
        let message = format!(
            "update or delete on table \"{}\" violates foreign key constraint \"{}\" on table \"{}\"",
            to.name, reference.name, of.name
        );
        let key = shown(to, &reference.to_columns, &key);
        let detail = format!("{key} is still referenced from table \"{}\".", of.name);
        return Err(violation(message, of, reference).with_detail(detail));
    }
    Ok(())
}
