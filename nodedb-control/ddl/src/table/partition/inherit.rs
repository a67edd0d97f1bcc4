//! Keeps the columns, constraints, indexes and row triggers of partitions like those of their table.
//!
//! A statement changes the table that it names. [`follow`] then compares that table with what it was, repeats the
//! differences in its partitions, and fails if the table has lost something that its own parent has.

use std::sync::Arc;

use nodedb_expr::partition::{has_same_key, positions, same_indexes, same_reference};
use nodedb_sql::name::{fold, ident};
use nodedb_sql::statement::alter_table::{ColumnChange, Operation};
use nodedb_sql::statement::index::CreateIndex;
use nodedb_sql::statement::table::{Constraint, ConstraintKind};
use nodedb_sql::statement::trigger::TriggerStatement;
use nodedb_transaction::catalog::Snapshot;
use nodedb_types::access::{ObjectKind, Privilege};
use nodedb_types::comment::Comments;
use nodedb_types::schema::{Check, Reference};
use nodedb_types::trigger::Trigger;
use nodedb_types::{Collection, Failure, Index, RelationName, Result, SqlState};

use super::lock_tree;
use crate::change::{self, DdlContext, Outcome};
use crate::index::computed;
use crate::stop::Stop;
use crate::table::alter;
use crate::table::like::Copied;
use crate::trigger;

/// Parts of a table that its partitions have too.
#[derive(Default)]
struct Parts {
    has_key: bool,
    is_audited: bool,
    checks: Vec<Check>,
    references: Vec<Reference>,
    indexes: Vec<Arc<Index>>,
    triggers: Vec<Arc<Trigger>>,
}

impl Parts {
    fn of(catalog: &Snapshot, table: &Collection) -> Parts {
        Parts {
            has_key: table.has_primary_key(),
            is_audited: table.is_audited,
            checks: table.checks.clone(),
            references: table.references.clone(),
            indexes: catalog
                .indexes_by_age(table.id)
                .into_iter()
                .cloned()
                .collect(),
            triggers: table
                .triggers
                .iter()
                .filter(|own| own.is_per_row)
                .cloned()
                .collect(),
        }
    }

    /// Keeps only the parts that `other`, a different version of the same table, lacks. One statement changes either the
    /// name or the definition of a part, never both.
    fn without(mut self, other: &Parts) -> Parts {
        let unnamed = |key: &Reference| Reference {
            name: String::new(),
            ..key.clone()
        };
        self.has_key &= !other.has_key;
        self.is_audited &= !other.is_audited;
        self.checks.retain(|own| {
            !other
                .checks
                .iter()
                .any(|it| (&it.name, it.is_valid) == (&own.name, own.is_valid))
        });
        self.references.retain(|own| {
            !other
                .references
                .iter()
                .any(|it| unnamed(it) == unnamed(own))
        });
        self.indexes.retain(|own| {
            !other.indexes.iter().any(|it| {
                (it.id == own.id || *it.name == *own.name)
                    && it.is_constraint() == own.is_constraint()
            })
        });
        self.triggers.retain(|own| {
            let like_own = |it: &Trigger| Trigger {
                comment: own.comment.clone(),
                ..it.clone()
            };
            !other.triggers.iter().any(|it| like_own(it) == **own)
        });
        self
    }
}

/// Pairs each index of `parent` with the corresponding index of its partition `table`, if there is one.
pub fn counterparts(
    catalog: &Snapshot,
    parent: &Collection,
    table: &Collection,
) -> Vec<(Arc<Index>, Option<Arc<Index>>)> {
    let all = |of: &Collection| catalog.indexes_of(of.id).cloned().collect::<Vec<_>>();
    all(parent)
        .into_iter()
        .zip(same_indexes((parent, &all(parent)), (table, all(table))))
        .collect()
}

/// Returns the given constraint names, plus the names of the indexes that enforce these constraints in partitions.
pub fn with_those_of_partitions(catalog: &Snapshot, names: &[String]) -> Vec<String> {
    let mut all = names.to_vec();
    let roots = catalog
        .all_collections()
        .filter(|table| table.is_partitioned() && table.bound().is_none());
    let mut parents: Vec<_> = roots.collect();
    while let Some(parent) = parents.pop() {
        for partition in catalog.partitions(parent) {
            for (index, own) in counterparts(catalog, parent, partition) {
                if all.iter().any(|name| *name == *index.name) {
                    all.extend(own.map(|own| own.name.to_string()));
                }
            }
            parents.push(partition);
        }
    }
    all
}

/// Fails with 42804 unless `table` has the columns and checks of `parent`, which it needs to become a partition.
pub(super) fn check_definition(
    ddl: &DdlContext,
    parent: &Collection,
    table: &Arc<Collection>,
) -> Result<()> {
    let mismatch = |message| Err(Failure::new(SqlState::DatatypeMismatch, message));
    let is_same = |wanted: &str, own: &str| {
        ddl.bind(|context| nodedb_query::is_same_condition((parent, wanted), (table, own), context))
    };
    for (column, at) in parent.columns.iter().zip(positions(parent, table)?) {
        let Some(own) = at.map(|at| &table.columns[at]) else {
            continue;
        };
        if column.not_null && !own.not_null {
            return mismatch(format!(
                "column \"{}\" in child table must be marked NOT NULL",
                own.name
            ));
        }
        if let (true, Some(wanted), Some(text)) =
            (column.is_generated, &column.default, &own.default)
            && !is_same(wanted, text)?
        {
            return mismatch(format!(
                "column \"{}\" in child table has a conflicting generation expression",
                own.name
            ));
        }
    }
    for Check {
        name,
        condition,
        is_valid,
    } in &parent.checks
    {
        let Some(own) = table.checks.iter().find(|own| own.name == *name) else {
            return mismatch(format!("child table is missing constraint \"{name}\""));
        };
        if *is_valid && !own.is_valid || !is_same(condition, &own.condition)? {
            return mismatch(format!(
                "child table \"{}\" has different definition for check constraint \"{name}\"",
                table.name
            ));
        }
    }
    Ok(())
}

/// Fails with 0A000 if a partitioned table has a constraint that its partitions cannot enforce separately, such as a unique
/// key without the partition columns.
pub fn check_unique(catalog: &Snapshot, name: &RelationName) -> Result<()> {
    let table = catalog.require(name)?;
    let enforcing = || {
        catalog
            .indexes_of(table.id)
            .filter(|index| index.is_enforcing())
    };
    if enforcing().any(|index| {
        index
            .properties
            .exclusion
            .as_ref()
            .is_some_and(|own| !own.is_unique)
    }) {
        table.refuse_partitioned("an exclusion constraint")?;
    }
    let mut keys = enforcing()
        .map(|index| nodedb_expr::collation::declared_columns(table, &index.columns))
        .chain(table.has_key().then(|| table.key.clone()));
    let is_in =
        |at: &usize, columns: &[usize]| columns.contains(at) && !table.columns[*at].is_hidden;
    if keys.all(|columns| table.partition_key().iter().all(|at| is_in(at, &columns))) {
        Ok(())
    } else {
        Err(Failure::new(
            SqlState::FeatureNotSupported,
            "unique constraint on partitioned table must include all partitioning columns",
        ))
    }
}

/// Runs a statement that changes the indexes or triggers of a table, and lets its partitions follow.
async fn changing(
    ddl: &DdlContext,
    (name, is_only): (&RelationName, bool),
    change: impl AsyncFnOnce(&mut Stop) -> Result<Outcome>,
    stop: &mut Stop,
) -> Result<Outcome> {
    let in_tree = || {
        ddl.catalog()
            .collection(name)
            .filter(|table| table.is_partitioned() || table.bound().is_some())
            .cloned()
    };
    // A role without rights must not take the locks. Its statement fails.
    let may = |table: &Collection| {
        table.access.is_owned_by(&ddl.who())
            || table
                .access
                .allows(ObjectKind::Table, &ddl.who())
                .has(Privilege::Trigger)
            || ddl.may_drop(name).is_ok()
    };
    let was_in_tree = in_tree().is_some_and(|table| may(&table));
    if was_in_tree {
        lock_tree(ddl, name, stop).await?;
    }
    let before = ddl.catalog();
    let outcome = change(stop).await?;
    match in_tree() {
        Some(_) if was_in_tree => follow(ddl, &before, (name, is_only), stop).await?,
        Some(_) if !matches!(outcome, Outcome::Skipped(_)) => {
            return Err(Failure::new(
                SqlState::ObjectInUse,
                format!("table \"{name}\" was attached concurrently"),
            ));
        }
        _ => {}
    }
    Ok(outcome)
}

/// Runs `CREATE INDEX`, and repeats it on the partitions if the table is partitioned.
pub async fn create_index(
    ddl: &DdlContext,
    index: &CreateIndex,
    stop: &mut Stop,
) -> Result<Outcome> {
    let create =
        async |stop: &mut Stop| computed::create_index(ddl, index, Comments::new(), stop).await;
    let name = ddl.catalog().relation(&index.table)?;
    // Another index takes nothing from a partition, so its writers go on.
    if ddl
        .catalog()
        .collection(&name)
        .is_some_and(|table| table.is_partitioned())
    {
        changing(ddl, (&name, index.is_only), create, stop).await
    } else {
        create(stop).await
    }
}

/// Runs `DROP INDEX`, and repeats it on the partitions if the table is partitioned.
pub async fn drop_index(
    ddl: &DdlContext,
    name: &RelationName,
    (if_exists, cascade): (bool, bool),
    stop: &mut Stop,
) -> Result<Outcome> {
    let drop =
        async |stop: &mut Stop| change::drop_index(ddl, name, if_exists, cascade, stop).await;
    match ddl.catalog().table_of_index(name) {
        Some(table) => changing(ddl, (&table.name, false), drop, stop).await,
        None => drop(stop).await,
    }
}

/// Runs `CREATE`, `ALTER` or `DROP TRIGGER`, and repeats changes of row triggers on the table's partitions.
pub async fn change_trigger(
    ddl: &DdlContext,
    statement: TriggerStatement,
    stop: &mut Stop,
) -> Result<Outcome> {
    let name = ddl.catalog().relation(&statement.table);
    let change = async |stop: &mut Stop| trigger::run(ddl, statement, stop).await;
    match name {
        Ok(name) => changing(ddl, (&name, false), change, stop).await,
        Err(_) => change(stop).await,
    }
}

/// Derives the operation to run on one partition from a column operation that has run on the partitioned table. Returns
/// `None` if the partition needs no change. `old` is the partitioned table's definition before the operation.
pub(super) fn column_operation(
    ddl: &DdlContext,
    old: &Arc<Collection>,
    partition: &RelationName,
    operation: &Operation,
    is_only: bool,
) -> Result<Option<Operation>> {
    let catalog = ddl.catalog();
    let source = catalog.require(&old.name)?;
    Ok(match operation {
        Operation::AddColumn { column, .. } => {
            let at = crate::table::columns::require(source, &fold(&column.name)?)?;
            let column = Copied {
                source,
                name: partition,
                options: &["defaults", "generated"],
                ddl,
            }
            .column(at)?;
            if source.columns[at].identity.is_some() {
                return Err(Failure::new(
                    SqlState::InvalidTableDefinition,
                    "cannot recursively add identity column to table that has child tables",
                ));
            }
            Some(Operation::AddColumn {
                column,
                if_not_exists: false,
            })
        }
        Operation::AlterColumn {
            name,
            change:
                ColumnChange::SetType {
                    to,
                    collation,
                    using: Some(using),
                },
        } => {
            let copied = Copied {
                source: old,
                name: partition,
                options: &[],
                ddl,
            };
            let using = Some(copied.expression(&nodedb_sql::stored::stored_expression(
                &catalog.with_routine_schemas(using, nodedb_query::Operands::Row(old))?,
            )?)?);
            let change = ColumnChange::SetType {
                to: to.clone(),
                collation: collation.clone(),
                using,
            };
            Some(Operation::AlterColumn {
                name: name.clone(),
                change,
            })
        }
        Operation::AlterColumn { change, .. } => match change {
            ColumnChange::AddIdentity(..)
            | ColumnChange::AlterIdentity(..)
            | ColumnChange::SetMask(_)
            | ColumnChange::DropMask { .. }
            | ColumnChange::DropIdentity { .. } => None,
            ColumnChange::SetDefault(_) | ColumnChange::DropDefault | ColumnChange::DropNotNull
                if is_only =>
            {
                None
            }
            _ => Some(operation.clone()),
        },
        Operation::DropColumn { .. } | Operation::RenameColumn { .. } => Some(operation.clone()),
        Operation::Triggers(switch) if switch.is_all && !is_only => Some(operation.clone()),
        _ => None,
    })
}

/// Repeats the schema changes of a locked table on its partitions. The changes are the differences from the catalog
/// `before`. With `is_only`, it does not pass on new indexes, new keys or the enabled state of triggers.
pub(super) async fn follow(
    ddl: &DdlContext,
    before: &Snapshot,
    (name, is_only): (&RelationName, bool),
    stop: &mut Stop,
) -> Result<()> {
    let catalog = ddl.catalog();
    let (old, new) = (before.require(name)?, catalog.require(name)?);
    let removed = Parts::of(before, old).without(&Parts::of(&catalog, new));
    if let Some(parent) = catalog.parent(new) {
        check_kept(before, (parent, old, new), &removed)?;
    }
    repeat(ddl, before, name, is_only, stop).await
}

async fn repeat(
    ddl: &DdlContext,
    before: &Snapshot,
    name: &RelationName,
    is_only: bool,
    stop: &mut Stop,
) -> Result<()> {
    let catalog = ddl.catalog();
    check_unique(&catalog, name)?;
    let (old, new) = (before.require(name)?, catalog.require(name)?);
    let mut removed = Parts::of(before, old).without(&Parts::of(&catalog, new));
    let mut added = Parts::of(&catalog, new).without(&Parts::of(before, old));
    if is_only {
        let is_nullable = |table: &Collection, at: &usize| {
            table
                .column(&new.columns[*at].name)
                .is_some_and(|at| !table.columns[at].not_null)
        };
        if added.has_key
            && catalog
                .partitions(new)
                .any(|table| new.key.iter().any(|at| is_nullable(table, at)))
        {
            return Err(Failure::new(
                SqlState::InvalidTableDefinition,
                "constraint must be added to child tables too",
            ));
        }
        (added.has_key, added.indexes) = (false, Vec::new());
        // Only the state of a trigger can have changed.
        (added.triggers, removed.triggers) = (Vec::new(), Vec::new());
    }
    for partition in catalog.partitions(new) {
        // Triggers and checks run with the rights of the partition's writers.
        let allowed = partition.access.allows(ObjectKind::Table, &ddl.who());
        if !added.triggers.is_empty() && !allowed.has(Privilege::Trigger) {
            return Err(nodedb_expr::name::denied("table", &partition.name));
        }
        if !added.checks.is_empty() {
            ddl.owns(&partition.access, "table", &partition.name)?;
        }
        let partition = &partition.name;
        remove(
            ddl,
            before,
            (old, before.require(partition)?),
            &removed,
            stop,
        )
        .await?;
        add(ddl, new, partition, (&added, &removed), stop).await?;
        Box::pin(repeat(ddl, before, partition, false, stop)).await?;
    }
    Ok(())
}

/// Adds the parent's constraints, indexes and row triggers to a newly attached partition and to its own partitions.
pub(super) async fn add_all(
    ddl: &DdlContext,
    parent: &Arc<Collection>,
    name: &RelationName,
    stop: &mut Stop,
) -> Result<()> {
    Box::pin(crate::table::mask::inherit(ddl, parent, name)).await?;
    let before = ddl.catalog();
    add(
        ddl,
        parent,
        name,
        (&Parts::of(&before, parent), &Parts::default()),
        stop,
    )
    .await?;
    repeat(ddl, &before, name, false, stop).await
}

/// Fails if a partition has lost a part that its parent has.
fn check_kept(
    before: &Snapshot,
    (parent, old, new): (&Collection, &Collection, &Collection),
    removed: &Parts,
) -> Result<()> {
    let table = &new.name;
    let refused = |what: String| {
        Err(Failure::new(
            SqlState::InvalidTableDefinition,
            format!("cannot change inherited {what} of relation \"{table}\""),
        ))
    };
    let required = |what: String| {
        let message = format!(
            "cannot drop {what} of partition {table} because table {} requires it",
            parent.name
        );
        Err(Failure::new(SqlState::DependentObjectsStillExist, message))
    };
    let is_nullable = |name: &str| {
        new.column(name)
            .is_some_and(|at| !new.columns[at].not_null && old.columns[at].not_null)
    };
    if let Some((_, column)) = parent
        .shown()
        .find(|(_, column)| column.not_null && is_nullable(&column.name))
    {
        return refused(format!("NOT NULL constraint of column \"{}\"", column.name));
    }
    let checks = parent
        .checks
        .iter()
        .map(|own| &own.name)
        .filter(|name| !new.checks.iter().any(|own| own.name == **name));
    let keys = parent
        .references
        .iter()
        .filter(|key| same_reference(parent, key, new).is_none());
    if let Some(name) = checks.chain(keys.map(|key| &key.name)).next() {
        return refused(format!("constraint \"{name}\""));
    }
    if removed.is_audited && parent.is_audited {
        return refused("option audit".to_owned());
    }
    if removed.has_key && has_same_key(parent, old) {
        return refused(format!("constraint \"{}\"", old.key_name()));
    }
    let mut inherited = counterparts(before, parent, old)
        .into_iter()
        .filter_map(|(_, own)| own);
    match inherited.find(|own| removed.indexes.contains(own)) {
        Some(index) if index.is_constraint() => {
            return refused(format!("constraint \"{}\"", index.name));
        }
        Some(index) => return required(format!("index {}", index.name)),
        None => {}
    }
    // A copy of a trigger may only be enabled and disabled.
    let is_kept = |own: &Trigger| {
        new.triggers.iter().any(|it| {
            Trigger {
                state: own.state,
                ..Trigger::clone(it)
            } == *own
        })
    };
    let is_copy = |own: &Trigger| {
        parent
            .triggers
            .iter()
            .any(|it| it.is_per_row && it.name == own.name)
    };
    match removed
        .triggers
        .iter()
        .find(|own| is_copy(own) && !is_kept(own))
    {
        Some(trigger) => required(format!("trigger {}", trigger.name)),
        None => Ok(()),
    }
}

/// Drops the constraints and indexes that correspond to those which a table has lost. Both tables are as in `before`.
async fn remove(
    ddl: &DdlContext,
    before: &Snapshot,
    (parent, table): (&Collection, &Collection),
    parts: &Parts,
    stop: &mut Stop,
) -> Result<()> {
    let mut constraints: Vec<String> = parts.checks.iter().map(|own| own.name.clone()).collect();
    constraints.extend(
        parts
            .references
            .iter()
            .filter_map(|key| Some(same_reference(parent, key, table)?.name.clone())),
    );
    constraints.extend((parts.has_key && has_same_key(parent, table)).then(|| table.key_name()));
    for (_, own) in counterparts(before, parent, table)
        .into_iter()
        .filter(|(index, _)| parts.indexes.contains(index))
    {
        match own {
            Some(own) if own.is_constraint() => constraints.push(own.name.to_string()),
            Some(own) => change::drop_index(ddl, &own.name, true, false, stop)
                .await
                .map(drop)?,
            None => {}
        }
    }
    for name in constraints {
        // It may have gone with a column.
        let operation = Operation::DropConstraint {
            name: ident(&name),
            if_exists: true,
            cascade: false,
        };
        alter::alter(ddl, &table.name, operation, stop).await?;
    }

    Ok(())
}

/// Gives a partition those of its parent's `parts` that it lacks. Triggers and options among `removed` go.
async fn add(
    ddl: &DdlContext,
    parent: &Arc<Collection>,
    name: &RelationName,
    (parts, removed): (&Parts, &Parts),
    stop: &mut Stop,
) -> Result<()> {
    let (copied, now) = (
        Copied {
            source: parent,
            name,
            options: &[],
            ddl,
        },
        || ddl.catalog().require(name).cloned(),
    );
    let mut constraints = Vec::new();
    if parts.has_key && !has_same_key(parent, &*now()?) {
        constraints.push(Constraint::new(
            None,
            ConstraintKind::PrimaryKey(copied.names(&parent.key)),
        ));
    }
    for check in &parts.checks {
        let table = now()?;
        let is_same = |own: &Check| {
            ddl.bind(|context| {
                nodedb_query::is_same_condition(
                    (parent, &check.condition),
                    (&table, &own.condition),
                    context,
                )
            })
        };
        let own = table
            .checks
            .iter()
            .find(|own| own.name == check.name && (own.is_valid || !check.is_valid));
        if !own.map_or(Ok(false), is_same)? {
            let mut new = Constraint::new(
                Some(ident(&check.name)),
                ConstraintKind::Check(copied.expression(&check.condition)?),
            );
            new.attributes.is_not_valid = !check.is_valid;
            constraints.push(new);
        }
    }
    for (index, own) in counterparts(&ddl.catalog(), parent, &*now()?) {
        match own {
            None if !parts.indexes.contains(&index) => {}
            None if index.is_constraint() => constraints.push(copied.constraint_of(&index)?),
            None => computed::create_index(ddl, &copied.index(&index)?, Comments::new(), stop)
                .await
                .map(drop)?,
            Some(_) => {}
        }
    }
    for constraint in constraints {
        alter::alter(ddl, name, Operation::AddConstraint(constraint), stop).await?;
    }
    for key in &parts.references {
        add_reference(ddl, (parent, now()?), key, stop).await?;
    }
    if parts.is_audited || removed.is_audited {
        ddl.replace(Collection {
            is_audited: parts.is_audited,
            ..Collection::clone(&*now()?)
        })
        .await?;
    }
    if !(parts.triggers.is_empty() && removed.triggers.is_empty()) {
        trigger::replace_copies(
            ddl,
            (parent, now()?),
            (&removed.triggers, &parts.triggers),
            stop,
        )
        .await?;
    }
    Ok(())
}

async fn add_reference(
    ddl: &DdlContext,
    (parent, table): (&Collection, Arc<Collection>),
    key: &Reference,
    stop: &mut Stop,
) -> Result<()> {
    // The table that it refers to may have been rewritten since `parent` was read.
    let catalog = ddl.catalog();
    let key = catalog
        .require(&parent.name)?
        .references
        .iter()
        .find(|own| own.name == key.name)
        .unwrap_or(key);
    if same_reference(parent, key, &table).is_some() {
        return Ok(());
    }
    let own = |columns: &[usize]| {
        columns
            .iter()
            .filter_map(|at| table.column(&parent.columns[*at].name))
            .collect()
    };
    let is_free = |name: &String| {
        crate::table::constraint::check_name_is_free(&table, &catalog, name).is_ok()
    };
    let numbered = (1..).map(|number| format!("{}{number}", key.name));
    let name = std::iter::once(key.name.clone())
        .chain(numbered)
        .find(is_free)
        .unwrap_or_default();
    let copy = Reference {
        name,
        columns: own(&key.columns),
        set_columns: own(&key.set_columns),
        ..key.clone()
    };
    alter::enforce(ddl, table, Vec::new(), vec![copy], stop).await
}
