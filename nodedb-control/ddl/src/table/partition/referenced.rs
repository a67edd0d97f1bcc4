//! Schema changes of a partitioned table that foreign keys refer to.

use nodedb_expr::catalog::is_referable;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_transaction::execute::nested::RunAs;
use nodedb_types::schema::Reference;
use nodedb_types::{Collection, Failure, Result, SqlState};

use crate::change::DdlContext;
use crate::stop::Stop;
use crate::table::rewrite::lock_referring;

/// Locks the partitions of the locked table `to`, which is about to become the target of `key`. Their writers must see the
/// new foreign key. Fails with 42830 if a partition lacks the unique index, as it can after `CREATE INDEX … ON ONLY`.
pub(crate) async fn lock_leaves(
    ddl: &DdlContext,
    to: &Collection,
    key: &Reference,
    stop: &mut Stop,
) -> Result<()> {
    if !to.is_partitioned() {
        return Ok(());
    }
    for name in super::lock_tree(ddl, &to.name, stop).await? {
        let catalog = ddl.catalog();
        let table = catalog.require(&name)?;
        ddl.lock_exclusive(table.id, stop).await?;
        table.refuse_cold("a referenced key")?;
        if super::aging::cold_after(table)?.is_some() {
            return Err(Failure::unsupported(
                "a foreign key to a table with cold_after",
            ));
        }
        let key = catalog.narrowed(key, table);
        let mut indexes = catalog.indexes_of(table.id);
        if !key.is_to(&table.key)
            && !indexes.any(|own| is_referable(own) && key.is_to_index(table, own))
        {
            let message = format!(
                "there is no unique constraint matching given keys for referenced table \"{name}\""
            );
            return Err(Failure::new(SqlState::InvalidForeignKey, message));
        }
    }
    Ok(())
}

/// Fails with 23503 if a row refers to a row of the locked `partition` through a table above it.
pub(super) async fn check_detachable(
    ddl: &DdlContext,
    partition: &Collection,
    stop: &mut Stop,
) -> Result<()> {
    let is_inherited = |key: &Reference| key.to != partition.id;
    if !ddl
        .catalog()
        .references_reaching(partition)
        .any(|(_, key)| is_inherited(key))
    {
        return Ok(());
    }
    lock_referring(ddl, partition.id, stop).await?;
    let catalog = ddl.catalog();
    let keys = catalog.references_reaching(partition);
    // The leaves of a partitioned table have copies of its foreign keys.
    for (of, key) in keys.filter(|(of, key)| is_inherited(key) && !of.is_partitioned()) {
        let key = catalog.narrowed(key, partition);
        let equal = key.columns.iter().zip(&key.to_columns).map(|(own, other)| {
            let (own, other) = (&of.columns[*own], &partition.columns[*other]);
            let value = nodedb_transaction::write::compared(
                sql!("referring.{}", Sql::name(&own.name)),
                own,
                other,
            );
            sql!("referenced.{} = {}", Sql::name(&other.name), value)
        });
        let query = sql!(
            "SELECT 1 FROM {} AS referring JOIN {} AS referenced ON {} LIMIT 1",
            Sql::relation(&of.name),
            Sql::relation(&partition.name),
            Sql::join(" AND ", equal)
        );
        let owner = RunAs::owner_of(of).with_table(&partition.name);
        if stop
            .unless(owner.first_row(&ddl.reader(), &query))
            .await??
            .is_some()
        {
            let message = format!(
                "removing partition \"{}\" violates foreign key constraint \"{}\"",
                partition.name, key.name
            );
            return Err(
                Failure::new(SqlState::ForeignKeyViolation, message).with_detail(format!(
                    "A key is still referenced from table \"{}\".",
                    of.name
                )),
            );
        }
    }
    Ok(())
}
