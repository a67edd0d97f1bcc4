//! Partitioned tables: their keys, `PARTITION OF`, `ATTACH` and `DETACH`, and `ALTER TABLE` on a tree.
//!
//! A partition is a table with a copy of its parent's columns, constraints, indexes and row triggers ([`inherit`]). A
//! change locks a table and all below it. A writer locks the table that it names and the leaves that it can reach.

pub mod aging;
mod bound;
pub mod inherit;
pub(crate) mod referenced;

use std::sync::Arc;

use nodedb_bridge::plan::OutputColumn;
use nodedb_expr::collation::{is_by_code_point, order_of_column};
use nodedb_query::PartitionCheck;
use nodedb_sql::name::{fold, ident};
use nodedb_sql::statement::alter_table::{ColumnChange, Operation};
use nodedb_sql::statement::partition::{PartitionBy, PartitionOf};
use nodedb_sql::statement::table::{ColumnClause, ConstraintKind, CreateTable, Like};
use nodedb_sql::stored::stored_expression;
use nodedb_transaction::catalog::dependency::Address;
use nodedb_types::partition::{Bound, Partition, Partitioning, Strategy, is_hashable};
use nodedb_types::schema::AtCommit;
use nodedb_types::{Collection, Engine, Failure, RelationName, Result, SqlState, key};
use sqlparser::ast::{Expr, ObjectName};

use super::like::{self, Expanded};
use crate::change::{DdlContext, Outcome};
use crate::index::{self, entries};
use crate::stop::Stop;
use crate::table::rewrite::cold;
use crate::{cascade, stream_history, trigger};

/// As in PostgreSQL.
const KEY_COLUMNS_MAX: usize = 32;

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::InvalidObjectDefinition, message.into())
}

fn wrong_kind(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::WrongObjectType, message.into())
}

/// Other engines have ways to read and write that know nothing of partitions.
fn check_engine(table: &Collection) -> Result<()> {
    table.require_table()?;
    let is_plain = matches!(table.engine, Engine::DocumentStrict | Engine::Columnar)
        && !nodedb_expr::array::is_array(table);
    if is_plain && table.at_commit == AtCommit::Stays {
        Ok(())
    } else {
        Err(Failure::unsupported(
            "partitioning with ON COMMIT, or with an engine other than document_strict or columnar",
        ))
    }
}

/// Sets the partition key of a new table from its `PARTITION BY` clause.
pub fn set_key(ddl: &DdlContext, table: &mut Collection, by: &PartitionBy) -> Result<()> {
    check_engine(table)?;
    if by.strategy == Strategy::List && by.key.len() > 1 {
        return Err(invalid(
            "cannot use \"list\" partition strategy with more than one column",
        ));
    }
    if by.key.len() > KEY_COLUMNS_MAX {
        let message = format!("cannot partition using more than {KEY_COLUMNS_MAX} columns");
        return Err(Failure::new(SqlState::TooManyColumns, message));
    }
    let key = by
        .key
        .iter()
        .map(|part| key_column(ddl, table, index::bare(part)))
        .collect::<Result<Vec<_>>>()?;
    for column in key.iter().map(|at| &table.columns[*at]) {
        if column.is_generated && !column.is_hidden {
            return Err(invalid("cannot use generated column in partition key"));
        }
        let order = order_of_column(column, |name| ddl.catalog().order_of(name));
        let is_comparable =
            column.data_type.is_string() || order.is_none_or(|own| is_by_code_point(&own));
        let is_supported = is_comparable
            && match by.strategy {
                Strategy::Hash => is_hashable(column.data_type),
                Strategy::List => key::is_key_type(&column.data_type),
                Strategy::Range => {
                    key::is_key_type(&column.data_type) && key::is_in_order(&column.data_type)
                }
            };
        if !is_supported {
            let (strategy, name) = (by.strategy.name().to_lowercase(), &column.name);
            return Err(Failure::unsupported(format!(
                "{strategy} partitioning by the type or collation of {name}"
            )));
        }
    }
    table.properties.partitioning = Some(Partitioning {
        strategy: by.strategy,
        key,
    });
    aging::check(table)
}

/// The position of a column, or of the hidden column that is added for an expression.
fn key_column(ddl: &DdlContext, table: &mut Collection, part: &Expr) -> Result<usize> {
    if let Expr::Identifier(name) = part {
        let name = fold(name)?;
        return table.column(&name).ok_or_else(|| {
            if name == *table.name {
                return Failure::unsupported("a whole row as a partition key");
            }
            Failure::new(
                SqlState::UndefinedColumn,
                format!("column \"{name}\" named in partition key does not exist"),
            )
        });
    }
    let row = nodedb_query::Operands::Row(table);
    let part = ddl.catalog().with_routine_schemas(part, row)?;
    let (text, of) = (stored_expression(&part)?, Arc::new(table.clone()));
    let reads = ddl.bind(|context| nodedb_query::reads_in(&of, &text, context))?;
    if reads.is_empty() {
        return Err(invalid("cannot use constant expression as partition key"));
    }
    if reads.iter().any(|at| table.columns[*at].is_generated) {
        return Err(invalid("cannot use generated column in partition key"));
    }
    let data_type = ddl.bind(|context| nodedb_query::type_over(&of, &text, context))?;
    let collation = ddl.bind(|context| nodedb_query::collation_over(&of, &text, context))?;
    let at = index::computed(table, index::shown_in_index(&part)?, text, data_type);
    table.columns[at].collation = collation;
    Ok(at)
}

/// Locks a table that the role owns, which must be partitioned.
async fn lock_parent(
    ddl: &DdlContext,
    name: &RelationName,
    stop: &mut Stop,
) -> Result<Arc<Collection>> {
    let table = ddl
        .table(name, |table| ddl.owns(&table.access, "table", name), stop)
        .await?;
    if table.is_partitioned() {
        Ok(table)
    } else {
        Err(invalid(format!("\"{name}\" is not partitioned")))
    }
}

/// Locks a table and all partitions below it, and returns their names.
async fn lock_tree(
    ddl: &DdlContext,
    name: &RelationName,
    stop: &mut Stop,
) -> Result<Vec<RelationName>> {
    let names = || {
        let catalog = ddl.catalog();
        let below = catalog
            .collection(name)
            .map(|table| catalog.descendants(table))
            .unwrap_or_default();
        std::iter::once(name.clone())
            .chain(below.iter().map(|own| own.name.clone()))
            .collect::<Vec<_>>()
    };
    // Unlike the lock for a DROP, this one needs no right to the partitions.
    let address = |name: RelationName| {
        Address::part(
            &name,
            nodedb_transaction::catalog::dependency::Part::Constraint,
            "",
        )
    };
    cascade::lock_all(ddl, || names().into_iter().map(address).collect(), stop).await?;
    Ok(names())
}

/// Expands a `CREATE TABLE … PARTITION OF` into a plain table definition, copied from the parent. Also locks the
/// parent. The caller creates the table and then attaches it.
pub async fn definition(
    ddl: &DdlContext,
    create: &CreateTable,
    of: &PartitionOf,
    stop: &mut Stop,
) -> Result<Expanded> {
    let parent = lock_parent(ddl, &ddl.catalog().relation(&of.parent)?, stop).await?;
    let mut table = create.clone();
    let included = vec!["constraints", "defaults", "generated", "indexes"];
    table.likes.push(Like {
        position: 0,
        source: of.parent.clone(),
        included,
    });
    table
        .options
        .insert(0, ("engine".to_owned(), parent.engine.name().to_owned()));
    if super::options::set(&table.options, parent.engine)?
        .sharding
        .is_empty()
    {
        table.options.extend(parent.sharding_option());
    }
    let mut expanded = like::expand(&table, ddl)?;
    merge_checks(&mut expanded.table, create, of)?;
    let mut listed = std::collections::HashSet::new();
    for (name, clauses) in &of.columns {
        let name = fold(name)?;
        if !listed.insert(name.clone()) {
            let message = format!("column \"{name}\" specified more than once");
            return Err(Failure::new(SqlState::DuplicateColumn, message));
        }
        let column = expanded
            .table
            .columns
            .iter_mut()
            .find(|column| column.name == ident(&name));
        let column = column.ok_or_else(|| {
            Failure::new(
                SqlState::UndefinedColumn,
                format!("column \"{name}\" does not exist"),
            )
        })?;
        for clause in clauses {
            match clause {
                ColumnClause::Default(_) => column
                    .clauses
                    .retain(|own| !matches!(own, ColumnClause::Default(_))),
                ColumnClause::Generated(_) | ColumnClause::Identity(..) => {
                    return Err(Failure::unsupported(
                        "a generated or identity column in a partition",
                    ));
                }
                _ => {}
            }
            column.clauses.push(clause.clone());
        }
    }
    Ok(expanded)
}

/// Removes the copies of the parent's checks that the statement `create` declares too. [`attach`] compares the conditions.
fn merge_checks(expanded: &mut CreateTable, create: &CreateTable, of: &PartitionOf) -> Result<()> {
    let clauses = of.columns.iter().flat_map(|(_, clauses)| clauses);
    let of_columns = clauses.filter_map(|clause| match clause {
        ColumnClause::Constraint(own) => Some(own),
        _ => None,
    });
    let mut copies = expanded.constraints.split_off(create.constraints.len());
    for own in create.constraints.iter().chain(of_columns) {
        if let (Some(name), ConstraintKind::Check(_)) = (&own.name, &own.kind) {
            let name = Some(ident(&fold(name)?));
            copies.retain(|copy| copy.name != name);
        }
    }
    expanded.constraints.extend(copies);
    Ok(())
}

/// Attaches the table `name` as a partition of `parent`. Fails if the table has a row outside `bound`, or if another
/// partition has a row inside `bound`. `is_new` says that this statement has created the table.
pub async fn attach(
    ddl: &DdlContext,
    parent: &RelationName,
    name: &RelationName,
    bound: &Bound<Expr>,
    is_new: bool,
    stop: &mut Stop,
) -> Result<()> {
    let parent = lock_parent(ddl, parent, stop).await?;
    let bound = bound::evaluate(ddl, &parent, name, bound).await?;
    let table = ddl
        .table(name, |table| ddl.owns(&table.access, "table", name), stop)
        .await?;
    let mut checked = lock_tree(ddl, name, stop).await?;
    check_engine(&table)?;
    if table.bound().is_some() {
        return Err(wrong_kind(format!("\"{name}\" is already a partition")));
    }
    if checked.contains(&parent.name) {
        return Err(Failure::new(
            SqlState::DuplicateTable,
            "circular inheritance not allowed",
        ));
    }
    if name.is_temporary() != parent.name.is_temporary() {
        return Err(wrong_kind(
            "a partition and its partitioned table must both be temporary or both be permanent",
        ));
    }
    if table
        .triggers
        .iter()
        .any(|own| own.is_per_row && own.has_transition_tables())
    {
        return Err(Failure::unsupported(
            "a partition with a row trigger that has transition tables",
        ));
    }
    if table.properties.of_type.is_some() {
        return Err(wrong_kind("cannot attach a typed table as partition"));
    }
    inherit::check_definition(ddl, &parent, &table)?;
    let catalog = ddl.catalog();
    let (own, is_default) = (checked.len(), |other: &&Arc<Collection>| {
        other.bound() == Some(&Bound::Default)
    });
    if let Some(default) = catalog.partitions(&parent).find(is_default) {
        checked.extend(lock_tree(ddl, &default.name, stop).await?);
    }
    let mut changed = Collection::clone(&table);
    changed.properties.partition = Some(Partition {
        parent: parent.first_id(),
        bound,
    });
    ddl.replace(changed).await?;
    for (at, name) in checked.iter().enumerate() {
        let catalog = ddl.catalog();
        let table = catalog.require(name)?;
        let check = async |rows: &Arc<Collection>, stop: &mut Stop| {
            stop.unless(check_rows(ddl, table, rows.id, at >= own))
                .await?
        };
        if table.is_cold() {
            cold::check(&catalog, table)?;
            Box::pin(cold::inspect(ddl, table, &[], check, stop)).await?;
        } else {
            check(table, stop).await?;
        }
    }
    let attached = ddl.catalog().require(name)?.clone();
    Box::pin(stream_history::record_attached(
        ddl, &catalog, &attached, is_new,
    ))
    .await?;
    inherit::add_all(ddl, &parent, name, stop).await
}

/// Fails with 23514 unless all rows of a locked table are within its bounds. The collection `rows` has these rows.
pub(crate) async fn check_rows(
    ddl: &DdlContext,
    table: &Arc<Collection>,
    rows: nodedb_types::CollectionId,
    is_default: bool,
) -> Result<()> {
    let name = &table.name;
    let check = ddl.bind(|context| PartitionCheck::new(table, context))?;
    let columns = check
        .columns
        .iter()
        .copied()
        .map(OutputColumn::Column)
        .chain([OutputColumn::Shard]);
    let message = if is_default {
        format!(
            "updated partition constraint for default partition \"{name}\" would be violated by some row"
        )
    } else {
        format!("partition constraint of relation \"{name}\" is violated by some row")
    };
    entries::for_each_batch(ddl, rows, columns.collect(), async |batch| {
        let routines = ddl.context.rules_of(table);
        let holds = check.holds(&batch, &routines).await?;
        ddl.worker().runtime.yield_now().await;
        if holds {
            Ok(())
        } else {
            Err(Failure::new(SqlState::CheckViolation, message.clone()))
        }
    })
    .await
}

/// It keeps its constraints and indexes, and loses the triggers of its parent.
async fn detach(
    ddl: &DdlContext,
    parent: &RelationName,
    name: &RelationName,
    stop: &mut Stop,
) -> Result<()> {
    let parent = lock_parent(ddl, parent, stop).await?;
    let is_partition = |table: &Collection| {
        if ddl
            .catalog()
            .parent(table)
            .is_some_and(|own| own.id == parent.id)
        {
            Ok(())
        } else {
            let message = format!(
                "relation \"{name}\" is not a partition of relation \"{}\"",
                parent.name
            );
            Err(Failure::new(SqlState::UndefinedTable, message))
        }
    };
    // A deferred check that rows of the table refer to nothing would miss those of the partition.
    parent
        .references
        .iter()
        .try_for_each(|key| ddl.command.transaction.check_settled(key.to))?;
    let mut changed = Collection::clone(&*ddl.table(name, is_partition, stop).await?);
    referenced::check_detachable(ddl, &changed, stop).await?;
    changed.properties.partition = None;
    ddl.replace(changed).await?;
    let copies: Vec<_> = parent
        .triggers
        .iter()
        .filter(|own| own.is_per_row)
        .cloned()
        .collect();
    for name in lock_tree(ddl, name, stop)
        .await?
        .iter()
        .filter(|_| !copies.is_empty())
    {
        let table = ddl.catalog().require(name)?.clone();
        trigger::replace_copies(ddl, (&parent, table), (&copies, &[]), stop).await?;
    }
    let detached = ddl.catalog().require(name)?.id;
    Box::pin(stream_history::record_detached(ddl, &parent, detached)).await
}

/// Runs `ALTER INDEX … ATTACH PARTITION`, which only checks that the partition's `index` matches the index `parent`. No
/// link is stored, because two such indexes count as attached whenever their definitions match.
pub fn check_attached_index(
    ddl: &DdlContext,
    parent: &RelationName,
    index: &ObjectName,
) -> Result<Outcome> {
    let catalog = ddl.catalog();
    let name = catalog.relation(index)?;
    let table = |index: &RelationName| {
        let missing = || {
            Failure::new(
                SqlState::UndefinedTable,
                format!("relation \"{index}\" does not exist"),
            )
        };
        catalog.table_of_index(index).ok_or_else(missing)
    };
    let (above, below) = (table(parent)?, table(&name)?);
    ddl.owns(&above.access, "index", parent)?;
    let is_same = match (catalog.index(parent), catalog.index(&name)) {
        (Some(wanted), Some(own)) => nodedb_expr::partition::same_indexes(
            (above, std::slice::from_ref(wanted)),
            (below, vec![own.clone()]),
        )[0]
        .is_some(),
        (None, None) => nodedb_expr::partition::has_same_key(above, below),
        (Some(wanted), None) if wanted.unique.is_some() => {
            let of_index = wanted.columns.iter().map(|at| &above.columns[*at].name);
            if of_index.eq(below.key.iter().map(|at| &below.columns[*at].name)) {
                return Err(Failure::unsupported(
                    "attaching a primary key to a unique index",
                ));
            }
            false
        }
        _ => false,
    };
    let message = format!("cannot attach index \"{name}\" as a partition of index \"{parent}\"");
    match (
        catalog.parent(below).is_some_and(|own| own.id == above.id),
        is_same,
    ) {
        (true, true) => Ok(Outcome::Done),
        (true, false) => Err(invalid(message).with_detail("The index definitions do not match.")),
        (false, _) => Err(Failure::new(
            SqlState::ObjectNotInPrerequisiteState,
            message,
        )),
    }
}

/// Runs one `ALTER TABLE` operation on a table and its partitions.
pub async fn alter(
    ddl: &DdlContext,
    (name, is_only): (&RelationName, bool),
    operation: Operation,
    stop: &mut Stop,
) -> Result<Outcome> {
    match &operation {
        Operation::Attach(table, Some(bound)) => {
            return attach(
                ddl,
                name,
                &ddl.catalog().relation(table)?,
                bound,
                false,
                stop,
            )
            .await
            .map(|()| Outcome::Done);
        }
        Operation::Attach(..) => return Err(wrong_kind(format!("\"{name}\" is not an index"))),
        Operation::Detach(table) => {
            return detach(ddl, name, &ddl.catalog().relation(table)?, stop)
                .await
                .map(|()| Outcome::Done);
        }
        _ => {}
    }
    let table = ddl
        .table(
            name,
            |table| ddl.owns(&table.access, table.kind_name(), name),
            stop,
        )
        .await?;
    if !table.is_partitioned() && table.bound().is_none() {
        return super::alter::alter(ddl, name, operation, stop).await;
    }
    let below = lock_tree(ddl, name, stop).await?.split_off(1);
    check_operation(&table, &operation, is_only && !below.is_empty())?;
    let before = ddl.catalog();
    let outcome = super::alter::alter(ddl, name, operation.clone(), stop).await?;
    if matches!(operation, Operation::Rename(_) | Operation::SetSchema(_))
        || matches!(outcome, Outcome::Skipped(_))
    {
        return Ok(outcome);
    }
    check_engine(ddl.catalog().require(name)?)?;
    for partition in &below {
        if let Some(own) = inherit::column_operation(ddl, &table, partition, &operation, is_only)? {
            super::alter::alter(ddl, partition, own, stop).await?;
        }
    }
    inherit::follow(ddl, &before, (name, is_only), stop).await?;
    Ok(outcome)
}

/// Drops a column and its dependents as part of a cascade, unless the column is gone already. In a partition tree, the
/// column is dropped from all tables, parents first. Returns notices about the dependents.
pub(crate) async fn drop_column(
    ddl: &DdlContext,
    table: &Collection,
    name: &str,
    stop: &mut Stop,
) -> Result<Vec<Failure>> {
    let (catalog, mut notices) = (ddl.catalog(), Vec::new());
    let Some(column) = table.column(name).map(|at| &table.columns[at]) else {
        return Ok(notices);
    };
    let operation = Operation::DropColumn {
        name: ident(name),
        if_exists: true,
        cascade: true,
    };
    let mut root = table;
    while let Some(parent) = catalog.parent(root)
        && let Some(at) = parent.column(name)
    {
        if parent.columns[at].is_generated != column.is_generated {
            // Only this partition needs what is dropped.
            check_operation(root, &operation, false)?;
        }
        root = parent;
    }
    for own in lock_tree(ddl, &root.name, stop).await? {
        let outcome =
            super::alter::alter_if(ddl, &own, operation.clone(), &|_| Ok(()), stop).await?;
        if let Outcome::Noted(own) = outcome {
            notices.extend(own);
        }
    }
    Ok(notices)
}

/// Refuses what would make a partition differ from its parent. `leaves_partitions`: the statement says `ONLY`.
fn check_operation(
    table: &Collection,
    operation: &Operation,
    leaves_partitions: bool,
) -> Result<()> {
    let refused = |message: String| Err(Failure::new(SqlState::InvalidTableDefinition, message));
    let changes_columns = match operation {
        Operation::AddColumn { .. } if table.bound().is_some() => {
            return Err(wrong_kind("cannot add column to a partition"));
        }
        Operation::AddColumn { .. } => Some("add"),
        Operation::DropColumn { name, .. } => table.column(&fold(name)?).map(|_| "drop"),
        Operation::RenameColumn { from, .. } => table.column(&fold(from)?).map(|_| "rename"),
        Operation::AlterColumn {
            change:
                ColumnChange::SetType { .. }
                | ColumnChange::DropExpression { .. }
                | ColumnChange::SetMask(_)
                | ColumnChange::DropMask { .. },
            ..
        } => Some("alter"),
        Operation::AddConstraint(own) if leaves_partitions => match own.kind {
            ConstraintKind::Check(_) => {
                return refused("constraint must be added to child tables too".to_owned());
            }
            ConstraintKind::ForeignKey(_) => {
                return Err(wrong_kind(
                    "cannot use ONLY for foreign key on partitioned table",
                ));
            }
            _ => None,
        },
        _ => None,
    };
    match changes_columns {
        Some(verb) if table.bound().is_some() => refused(format!("cannot {verb} inherited column")),
        Some(verb) if leaves_partitions => refused(format!(
            "cannot {verb} a column of only the partitioned table when partitions exist"
        )),
        _ => Ok(()),
    }
}

/// Fails with 42P16 if the table's partition key depends on the column at position `at`.
pub(super) fn refuse_key_column(
    ddl: &DdlContext,
    table: &Arc<Collection>,
    at: usize,
    verb: &str,
) -> Result<()> {
    if !table.is_partitioned() {
        return Ok(());
    }
    let reads = ddl.bind(|context| nodedb_query::reads_of(table, context))?;
    let reads_it = |part: &usize| {
        *part == at
            || reads
                .generated
                .get(part)
                .is_some_and(|read| read.contains(&at))
    };
    if !table.partition_key().iter().any(reads_it) {
        return Ok(());
    }
    let (name, table) = (&table.columns[at].name, &table.name);
    let message = format!(
        "cannot {verb} column \"{name}\" because it is part of the partition key of relation \"{table}\""
    );
    Err(Failure::new(SqlState::InvalidTableDefinition, message))
}
