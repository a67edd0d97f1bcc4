//! `REINDEX`: drops indexes and builds them again from the rows, in one transaction.

use nodedb_sql::name::fold;
use nodedb_sql::statement::index::Reindex;
use nodedb_types::{Collection, Failure, Index, IndexId, RelationName, Result, SqlState};

use crate::change::{self, DdlContext, Outcome};
use crate::stop::Stop;
use crate::table::derived;
use crate::table::partition::inherit::counterparts;

pub async fn run(ddl: &DdlContext, what: &Reindex, stop: &mut Stop) -> Result<Outcome> {
    let catalog = ddl.catalog();
    let tables_in = |schema: Option<&str>| -> Vec<RelationName> {
        let names = catalog.all_collections().map(|table| &table.name);
        names
            .filter(|name| schema.map_or(!name.is_temporary(), |schema| name.schema() == schema))
            .cloned()
            .collect()
    };
    let (tables, only) = match what {
        // The system's relations have no indexes.
        Reindex::Table(name) if catalog.is_provided(name)? => (Vec::new(), None),
        Reindex::Schema(name) if matches!(&*fold(name)?, "pg_catalog" | "information_schema") => {
            (Vec::new(), None)
        }
        Reindex::Index(name) => {
            let name = catalog.relation(name)?;
            let table = catalog.table_of_index(&name).ok_or_else(|| {
                if catalog.has_relation(&name) {
                    Failure::new(
                        SqlState::WrongObjectType,
                        format!("\"{name}\" is not an index"),
                    )
                } else {
                    nodedb_expr::name::no_relation(&name.wanted())
                }
            })?;
            (vec![table.name.clone()], Some(name))
        }
        Reindex::Table(name) => (vec![catalog.relation(name)?], None),
        Reindex::Schema(name) => {
            let name = fold(name)?;
            let schema = catalog.schema(&name).ok_or_else(|| {
                Failure::new(
                    SqlState::InvalidSchemaName,
                    format!("schema \"{name}\" does not exist"),
                )
            })?;
            ddl.owns(&schema.access, "schema", &name)?;
            (tables_in(Some(&name)), None)
        }
        Reindex::Clustered => (Vec::new(), None),
        Reindex::Database(name) | Reindex::System(name) => {
            let database = catalog.database();
            if *database.name != fold(name)? {
                return Err(Failure::unsupported(
                    "REINDEX of a database other than the current one",
                ));
            }
            ddl.owns(&database.access, "database", &database.name)?;
            (
                if matches!(what, Reindex::System(_)) {
                    Vec::new()
                } else {
                    tables_in(None)
                },
                None,
            )
        }
    };
    let is_named = matches!(what, Reindex::Index(_) | Reindex::Table(_));
    for name in &tables {
        let may = |table: &Collection| {
            if is_named {
                ddl.owns(&table.access, "table", name)
            } else {
                Ok(())
            }
        };
        rebuild(
            ddl,
            &*ddl.table(name, may, stop).await?,
            (only.as_ref(), is_named),
            stop,
        )
        .await?;
    }
    Ok(Outcome::Done)
}

/// Builds the indexes of a locked table again, or `only` one. `has_partitions`: also those that correspond to them.
async fn rebuild(
    ddl: &DdlContext,
    table: &Collection,
    (only, has_partitions): (Option<&RelationName>, bool),
    stop: &mut Stop,
) -> Result<()> {
    let catalog = ddl.catalog();
    for partition in catalog.partitions(table).filter(|_| has_partitions) {
        let partition = ddl.table(&partition.name, |_| Ok(()), stop).await?;
        let same = counterparts(&ddl.catalog(), table, &partition)
            .into_iter()
            .find(|(index, _)| Some(&index.name) == only);
        let own = same.and_then(|(_, own)| own);
        if only.is_none() || own.is_some() {
            Box::pin(rebuild(
                ddl,
                &partition,
                (own.as_ref().map(|own| &own.name), true),
                stop,
            ))
            .await?;
        }
    }
    // A primary key is the order of the rows themselves.
    let mut indexes = catalog.indexes_by_age(table.id);
    indexes.retain(|index| only.is_none_or(|only| *only == index.name));
    if derived::reindex(ddl, table, &indexes, stop).await? {
        return Ok(());
    }
    for index in indexes {
        // Writers of these tables hold locks on the entries that are replaced.
        let referring =
            Vec::from_iter(change::references_by(&ddl.catalog(), index).map(|(of, _)| of.id));
        for id in referring.into_iter().filter(|id| *id != table.id) {
            ddl.lock_exclusive(id, stop).await?;
        }
        if table.bound().is_some() && index.unique.is_some() {
            crate::table::rewrite::lock_referring(ddl, table.id, stop).await?;
        }
        if change::delete_index(ddl, index).await? {
            let index = Index {
                id: IndexId(0),
                ..Index::clone(index)
            };
            change::build_index(ddl, table, index, stop).await?;
        }
    }
    Ok(())
}
