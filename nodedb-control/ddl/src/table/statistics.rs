//! Statistics objects. Each is a part of its table's definition, so it has the schema and the owner of that table.

use std::sync::Arc;

use nodedb_query::CallSite;
use nodedb_sql::name::{fold, ident, lowered};
use nodedb_sql::print::{self, Edits};
use nodedb_sql::statement::statistics::{CreateStatistics, StatisticsChange, StatisticsStatement};
use nodedb_sql::stored::stored_expression;
use nodedb_sql::{parse, query};
use nodedb_transaction::catalog::Snapshot;
use nodedb_types::name::Sought;
use nodedb_types::properties::ExtendedStatistics;
use nodedb_types::{Collection, Failure, RelationName, Result, SqlState};
use sqlparser::ast::{Expr, ObjectName};

use crate::change::{DdlContext, Outcome, duplicate, exists, missing};
use crate::stop::Stop;
use crate::{index, object};

const WHAT: &str = "statistics object";
/// The most columns and expressions of a statistics object, as in PostgreSQL.
const PARTS_MAX: usize = 8;
const TARGET_MAX: i32 = 10_000;

pub async fn run(
    ddl: &DdlContext,
    statement: StatisticsStatement,
    stop: &mut Stop,
) -> Result<Outcome> {
    match statement {
        StatisticsStatement::Create(new) => create(ddl, &new, stop).await,
        StatisticsStatement::Alter {
            name,
            if_exists,
            change,
        } => {
            edit(
                ddl,
                &name,
                if_exists,
                |table, at| alter(ddl, table, at, &change),
                stop,
            )
            .await
        }
        StatisticsStatement::Drop { names, if_exists } => {
            let mut notices = Vec::new();
            for name in &names {
                let remove = |table: &mut Collection, at| {
                    table.properties.statistics.remove(at);
                    Ok(())
                };
                notices.extend(
                    edit(ddl, name, if_exists, remove, stop)
                        .await?
                        .into_notices(),
                );
            }
            Ok(Outcome::noted(notices))
        }
    }
}

/// `COMMENT ON STATISTICS`.
pub async fn describe(
    ddl: &DdlContext,
    name: &ObjectName,
    text: Option<String>,
    stop: &mut Stop,
) -> Result<()> {
    let set = |table: &mut Collection, at: usize| {
        table.properties.statistics[at].comment = text;
        Ok(())
    };
    edit(ddl, name, false, set, stop).await.map(drop)
}

/// The table that has a statistics object, and the object's position there.
fn find<'a>(catalog: &'a Snapshot, name: &RelationName) -> Option<(&'a Arc<Collection>, usize)> {
    let mut tables = catalog
        .all_collections()
        .filter(|table| table.name.schema() == name.schema());
    tables.find_map(|table| {
        Some((
            table,
            table
                .properties
                .statistics
                .iter()
                .position(|own| own.name == **name)?,
        ))
    })
}

/// Locks the table of a statistics object, and stores what `change` makes of it.
async fn edit(
    ddl: &DdlContext,
    written: &ObjectName,
    if_exists: bool,
    change: impl FnOnce(&mut Collection, usize) -> Result<()>,
    stop: &mut Stop,
) -> Result<Outcome> {
    let catalog = ddl.catalog();
    let (schema, name) = catalog.schema_and_name(written)?;
    catalog.check_uses(schema.as_deref())?;
    let name = catalog
        .names()
        .find(Sought::Other, schema.as_deref(), &name, |name| {
            find(&catalog, name).is_some()
        });
    let Some((table, at)) = find(&catalog, &name) else {
        return missing(SqlState::UndefinedObject, WHAT, &name, if_exists);
    };
    ddl.owns(&table.access, WHAT, &name)?;
    let mut changed = Arc::unwrap_or_clone(ddl.hold(table.id, stop).await?);
    change(&mut changed, at)?;
    ddl.replace(changed).await.map(|()| Outcome::Done)
}

fn alter(
    ddl: &DdlContext,
    table: &mut Collection,
    at: usize,
    change: &StatisticsChange,
) -> Result<()> {
    let own = &mut table.properties.statistics[at];
    match change {
        StatisticsChange::Rename(to) => {
            own.name = fold(to)?;
            if find(&ddl.catalog(), &table.name.beside(&*own.name)).is_some() {
                return Err(duplicate(SqlState::DuplicateObject, WHAT, &own.name));
            }
        }
        StatisticsChange::Target(target) if *target < -1 => {
            let message = format!("statistics target {target} is too low");
            return Err(Failure::new(SqlState::InvalidParameterValue, message));
        }
        StatisticsChange::Target(target) => own.target = TARGET_MAX.min(*target),
        StatisticsChange::SetSchema(to) if fold(to)? == table.name.schema() => {}
        StatisticsChange::Owner(to) if ddl.role(to)?.id == table.access.owner => {}
        StatisticsChange::SetSchema(_) | StatisticsChange::Owner(_) => {
            return Err(apart_from_table());
        }
    }
    Ok(())
}

fn apart_from_table() -> Failure {
    Failure::unsupported("a statistics object with another schema or owner than its table")
}

async fn create(ddl: &DdlContext, new: &CreateStatistics, stop: &mut Stop) -> Result<Outcome> {
    let catalog = ddl.catalog();
    let (schema, name) = catalog.schema_and_name(&new.name)?;
    let table = catalog.require(&catalog.relation(&new.table)?)?;
    ddl.owns(&table.access, "table", &table.name)?;
    if schema.is_some_and(|schema| schema != table.name.schema()) {
        return Err(apart_from_table());
    }
    let table = ddl.hold(table.id, stop).await?;
    if find(&ddl.catalog(), &table.name.beside(&*name)).is_some() {
        return exists(
            duplicate(SqlState::DuplicateObject, WHAT, &name),
            new.if_not_exists,
        );
    }
    let mut own = ExtendedStatistics {
        id: object::new_id(ddl, stop).await?,
        name,
        columns: Vec::new(),
        expressions: Vec::new(),
        kinds: new.kinds.iter().map(fold).collect::<Result<_>>()?,
        target: -1,
        comment: None,
    };
    if let Some(kind) = own
        .kinds
        .iter()
        .find(|kind| !["ndistinct", "dependencies", "mcv"].contains(&kind.as_str()))
    {
        return Err(Failure::new(
            SqlState::SyntaxError,
            format!("unrecognized statistics kind \"{kind}\""),
        ));
    }
    if new.parts.len() > PARTS_MAX {
        let message = format!("cannot have more than {PARTS_MAX} columns in statistics");
        return Err(Failure::new(SqlState::TooManyColumns, message));
    }
    for part in new.parts.iter().map(index::bare) {
        match part {
            Expr::Identifier(name) => own
                .columns
                .push(super::columns::require(&table, &fold(name)?)?),
            other => own.expressions.push(expression(ddl, &table, other)?),
        }
    }
    own.columns.sort_unstable();
    if own.columns.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(Failure::new(
            SqlState::DuplicateColumn,
            "duplicate column name in statistics definition",
        ));
    }
    let texts = &own.expressions;
    if (0..texts.len()).any(|at| texts[..at].contains(&texts[at])) {
        return Err(Failure::new(
            SqlState::DuplicateColumn,
            "duplicate expression in statistics definition",
        ));
    }
    if own.columns.is_empty() && texts.len() == 1 && !own.kinds.is_empty() {
        let message = "when building statistics on a single expression, statistics kinds may not be specified";
        return Err(Failure::new(SqlState::FeatureNotSupported, message));
    }
    if own.columns.len() == 1 && own.expressions.is_empty() {
        return Err(Failure::new(
            SqlState::InvalidObjectDefinition,
            "extended statistics require at least 2 columns",
        ));
    }
    let mut changed = Collection::clone(&table);
    changed.properties.statistics.push(own);
    ddl.replace(changed).await.map(|()| Outcome::Done)
}

/// The stored text of an expression. It may need nothing but the table's columns, because it has no dependencies.
fn expression(ddl: &DdlContext, table: &Arc<Collection>, written: &Expr) -> Result<String> {
    let catalog = ddl.catalog();
    let row = nodedb_query::Operands::Row(table);
    let text = stored_expression(&catalog.with_routine_schemas(written, row)?)?;
    ddl.bind_as(ddl.who(), |context| {
        nodedb_query::type_over(table, &text, context)
    })?;
    let mut needs_more = text.contains("COLLATE")
        || !ddl
            .bind(|context| Ok(CallSite::OfRow(table, &text).routines(context)))?
            .is_empty()
        || query::names_in(written)
            .iter()
            .any(|name| table.column(name).is_none());
    print::with_type_names(written, &mut |name| {
        needs_more |= catalog
            .type_name(name)
            .is_ok_and(|name| catalog.user_type(&name).is_some());
        None
    });
    if needs_more {
        Err(Failure::unsupported(
            "a user-defined object or a qualified name in a statistics expression",
        ))
    } else {
        Ok(text)
    }
}

/// Makes the statistics objects of a table follow a change of its columns. An object is dropped with any of its columns.
pub(super) fn fit(ddl: &DdlContext, old: &Collection, changed: &mut Collection) -> Result<()> {
    if changed.properties.statistics.is_empty() || old.columns == changed.columns {
        return Ok(());
    }
    let (table, mut kept) = (Arc::new(changed.clone()), Vec::new());
    let is_there = |at: &usize| {
        table
            .columns
            .get(*at)
            .is_some_and(|column| !column.is_hidden)
    };
    for mut own in std::mem::take(&mut changed.properties.statistics) {
        let mut is_whole = own.columns.iter().all(is_there);
        for text in &mut own.expressions {
            *text = Edits::default().text_with(&parse::expression(text)?, &mut |part| {
                let Expr::Identifier(name) = part else {
                    return None;
                };
                let at = old.column(&lowered(name))?;
                is_whole &= is_there(&at);
                let name = &table.columns.get(at)?.name;
                (*name != old.columns[at].name).then(|| Expr::Identifier(ident(name)))
            });
        }
        if is_whole {
            for text in &own.expressions {
                ddl.bind(|context| nodedb_query::type_over(&table, text, context))?;
            }
            kept.push(own);
        }
    }
    changed.properties.statistics = kept;
    Ok(())
}
