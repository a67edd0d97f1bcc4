//! `CREATE PUBLICATION` and `ALTER PUBLICATION`, and what other schema changes do to publications.
//!
//! A publication refers to tables and schemas by id. It locks their definitions while it adds them, but never their writers.

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_expr::name::denied;
use nodedb_expr::publication::{Actions, Member, Publication, is_publishable};
use nodedb_sql::name::fold;
use nodedb_sql::statement::publication::{Action, PublicationStatement, Published};
use nodedb_sql::stored::stored_expression;
use nodedb_transaction::catalog::object::{Kind, Object};
use nodedb_transaction::catalog::publication::REPLICATION_VERSION;
use nodedb_transaction::catalog::{Snapshot, type_use};
use nodedb_types::access::{Access, ObjectKind, Privilege};
use nodedb_types::{Collection, CollectionId, Failure, NamespaceId, Result, SqlState, budget};
use sqlparser::ast::{Expr, Ident, ObjectName};

use super::owned;
use crate::change::{DdlContext, Outcome};
use crate::namespace;
use crate::replication_history::changed_tables;
use crate::stop::Stop;

const KIND: Kind = Kind::Publication;

pub(super) async fn run(
    ddl: &DdlContext,
    statement: PublicationStatement,
    stop: &mut Stop,
) -> Result<Outcome> {
    let name = fold(&statement.name)?;
    let mut own = match &statement.action {
        Action::Create { .. } => reserve(ddl, &name, stop).await?,
        _ => lock_own(ddl, &name, stop).await?,
    };
    match &statement.action {
        Action::Create {
            is_for_all_tables,
            objects,
            options,
        } => {
            own.is_for_all_tables = *is_for_all_tables;
            if *is_for_all_tables {
                check_superuser(ddl, "create FOR ALL TABLES publication")?;
            }
            set_options(&mut own, options)?;
            add(ddl, &mut own, objects, stop).await?;
        }
        Action::Add(_) | Action::Set(_) | Action::Drop(_) if own.is_for_all_tables => {
            let message = format!("publication \"{name}\" is defined as FOR ALL TABLES");
            return Err(Failure::new(
                SqlState::ObjectNotInPrerequisiteState,
                message,
            ));
        }
        Action::Add(objects) => add(ddl, &mut own, objects, stop).await?,
        Action::Set(objects) => {
            (own.tables, own.schemas) = Default::default();
            add(ddl, &mut own, objects, stop).await?;
        }
        Action::Drop(objects) => remove(ddl, &mut own, objects)?,
        Action::SetOptions(options) => set_options(&mut own, options)?,
        Action::Rename(to) => {
            check_may_create(ddl)?;
            let to = Publication::key(&fold(to)?);
            owned::reserve_name(ddl, (KIND, &to), stop).await?;
            super::delete(ddl, KIND, &own.name).await?;
            own.name = to;
        }
        Action::Owner(to) => {
            let to = ddl.role(to)?;
            owned::check_member(ddl, &to)?;
            let is_wide = own.is_for_all_tables || !own.schemas.is_empty();
            if is_wide && !ddl.catalog().authority(to.id).is_superuser {
                check_superuser(
                    ddl,
                    "give such a publication to a role that is no superuser",
                )?;
            }
            ddl.keep_role(to.id, stop).await?;
            own.access.give_to(to.id);
        }
    }
    check_members(&ddl.catalog(), &own)?;
    let object = Object::Publication(Arc::new(own));
    match statement.action {
        Action::Create { .. } | Action::Rename(_) => super::insert(ddl, object).await?,
        _ => super::replace(ddl, object).await?,
    }
    Ok(Outcome::Done)
}

fn check_may_create(ddl: &DdlContext) -> Result<()> {
    let database = ddl.catalog().database();
    let allowed = database.access.allows(ObjectKind::Database, &ddl.who());
    if allowed.has(Privilege::Create) {
        Ok(())
    } else {
        Err(denied("database", &database.name))
    }
}

fn check_superuser(ddl: &DdlContext, action: &str) -> Result<()> {
    if ddl.who().is_superuser {
        return Ok(());
    }
    let message = format!("must be superuser to {action}");
    Err(Failure::new(SqlState::InsufficientPrivilege, message))
}

/// Reserves a name, and returns an empty publication with it.
async fn reserve(ddl: &DdlContext, name: &str, stop: &mut Stop) -> Result<Publication> {
    ddl.require_cluster_version(REPLICATION_VERSION, "a publication")?;
    check_may_create(ddl)?;
    let (name, owner) = (Publication::key(name), ddl.who().role);
    owned::reserve_name(ddl, (KIND, &name), stop).await?;
    ddl.keep_role(owner, stop).await?;
    Ok(Publication {
        id: super::new_id(ddl, stop).await?,
        name,
        access: Access::of(owner),
        is_for_all_tables: false,
        tables: Vec::new(),
        schemas: Vec::new(),
        actions: Actions::ALL,
        is_via_root: false,
    })
}

async fn lock_own(ddl: &DdlContext, name: &str, stop: &mut Stop) -> Result<Publication> {
    match owned::require_own(ddl, KIND, &Publication::key(name), stop).await? {
        Object::Publication(own) => Ok(Arc::unwrap_or_clone(own)),
        _ => Err(Failure::internal("an object of another kind")),
    }
}

fn set_options(own: &mut Publication, options: &[(String, String)]) -> Result<()> {
    let syntax = |message: String| Failure::new(SqlState::SyntaxError, message);
    for (at, (name, value)) in options.iter().enumerate() {
        if options[..at].iter().any(|(earlier, _)| earlier == name) {
            return Err(syntax("conflicting or redundant options".to_owned()));
        }
        match (name.as_str(), value.to_lowercase().as_str()) {
            ("publish", _) => {
                own.actions = Actions::parse(value).map_err(|unknown| {
                    syntax(format!("unrecognized \"publish\" value: \"{unknown}\""))
                })?;
            }
            ("publish_via_partition_root", "true" | "on" | "1") => own.is_via_root = true,
            ("publish_via_partition_root", "false" | "off" | "0") => own.is_via_root = false,
            ("publish_via_partition_root", _) => {
                return Err(syntax(format!("{name} requires a Boolean value")));
            }
            _ => {
                return Err(syntax(format!(
                    "unrecognized publication parameter: \"{name}\""
                )));
            }
        }
    }
    Ok(())
}

/// Returns the name and the id of a schema. `None` stands for the current one.
fn find_schema(catalog: &Snapshot, name: Option<&Ident>) -> Result<(String, NamespaceId)> {
    let name = match name {
        Some(name) => fold(name)?,
        None => catalog.creation_schema(&ObjectName::from(vec![Ident::new("t")]))?,
    };
    match catalog.schema(&name) {
        Some(schema) => Ok((name, schema.id)),
        None => {
            let message = format!("schema \"{name}\" does not exist");
            Err(Failure::new(SqlState::InvalidSchemaName, message))
        }
    }
}

async fn add(
    ddl: &DdlContext,
    own: &mut Publication,
    objects: &[Published],
    stop: &mut Stop,
) -> Result<()> {
    let (earlier_tables, earlier_schemas) = (own.tables.len(), own.schemas.len());
    let publication = own.name.clone();
    let duplicate = |kind: &str, name: &str| {
        let message =
            format!("{kind} \"{name}\" is already member of publication \"{publication}\"");
        Err(Failure::new(SqlState::DuplicateObject, message))
    };
    for object in objects {
        match object {
            Published::Schema(name) => {
                check_superuser(ddl, "add or set schemas")?;
                let (name, id) = find_schema(&ddl.catalog(), name.as_ref())?;
                namespace::share(ddl, &name, stop).await?;
                match own.schemas.iter().position(|known| *known == id) {
                    Some(at) if at < earlier_schemas => return duplicate("schema", &name),
                    Some(_) => {}
                    None => own.schemas.push(id),
                }
            }
            Published::Table {
                name,
                columns,
                filter,
            } => {
                let table = hold_table(ddl, name, stop).await?;
                let member = member(ddl, &table, columns, filter.as_deref())?;
                let is_plain = |own: &Member| own.columns.is_none() && own.filter.is_none();
                match (own.tables.iter()).position(|known| known.table == member.table) {
                    // One statement may name a table twice.
                    Some(at)
                        if at >= earlier_tables
                            && is_plain(&member)
                            && is_plain(&own.tables[at]) => {}
                    Some(_) => return duplicate("relation", &table.name),
                    None => own.tables.push(member),
                }
            }
        }
    }
    Ok(())
}

/// Locks the definition of a table that the role owns and that can be published.
async fn hold_table(
    ddl: &DdlContext,
    name: &ObjectName,
    stop: &mut Stop,
) -> Result<Arc<Collection>> {
    let catalog = ddl.catalog();
    let name = catalog.relation(name)?;
    let table = catalog.collection(&name);
    if catalog.has_relation(&name) && !table.is_some_and(|own| is_publishable(own)) {
        let message = format!("cannot add relation \"{name}\" to publication");
        return Err(Failure::new(SqlState::InvalidParameterValue, message)
            .with_detail("Only permanent tables can be published."));
    }
    let table = catalog.require(&name)?;
    ddl.owns(&table.access, "table", &name)?;
    ddl.hold(table.id, stop).await
}

fn member(
    ddl: &DdlContext,
    table: &Arc<Collection>,
    columns: &[Ident],
    filter: Option<&Expr>,
) -> Result<Member> {
    let mut listed = Vec::new();
    for name in columns {
        let name = fold(name)?;
        let (code, message) = match table.column(&name) {
            None => (
                SqlState::UndefinedColumn,
                format!(
                    "column \"{name}\" of relation \"{}\" does not exist",
                    table.name
                ),
            ),
            Some(at) if table.columns[at].is_generated => (
                SqlState::InvalidColumnReference,
                format!("cannot use generated column \"{name}\" in publication column list"),
            ),
            Some(at) if listed.contains(&at) => (
                SqlState::DuplicateObject,
                format!("duplicate column \"{name}\" in publication column list"),
            ),
            Some(at) => {
                listed.push(at);
                continue;
            }
        };
        return Err(Failure::new(code, message));
    }
    listed.sort_unstable();
    let filter = filter.map(|own| row_filter(ddl, table, own)).transpose()?;
    let (filter, filtered_columns) = filter.unzip();
    Ok(Member {
        table: table.first_id(),
        columns: (!listed.is_empty()).then_some(listed),
        filter,
        filtered_columns: filtered_columns.unwrap_or_default(),
    })
}

/// Checks a row filter. Returns its text, and the columns that it reads.
///
/// A slot evaluates it later with the rights of its reader. So it must not use anything that a user can define (S2).
fn row_filter(
    ddl: &DdlContext,
    table: &Arc<Collection>,
    filter: &Expr,
) -> Result<(String, Vec<usize>)> {
    let catalog = ddl.catalog();
    let filter = catalog.with_collation_schemas(filter.clone())?;
    let filter = catalog.with_bare_built_in_types(filter)?;
    let text = type_use::qualified(&catalog, &stored_expression(&filter)?);
    let environment = ddl.worker().environment(&ddl.context.info);
    let bind =
        || ddl.bind(|context| nodedb_query::stream_filter(table, &text, context, environment));
    let reworded = |failure: Failure| match failure
        .message()
        .replace("a change stream", "a publication")
    {
        message if message == failure.message() => failure,
        message => Failure::new(SqlState::FeatureNotSupported, message),
    };
    let columns = budget::scope(bind).map_err(reworded)?.columns().to_vec();
    let has_user_type = |at: &usize| table.columns[*at].declared().object().is_some();
    if columns.iter().any(has_user_type) || !type_use::named(&catalog, &text, false).is_empty() {
        let what = "a user-defined type in the row filter of a publication";
        return Err(Failure::unsupported(what));
    }
    Ok((text, columns))
}

fn remove(ddl: &DdlContext, own: &mut Publication, objects: &[Published]) -> Result<()> {
    let catalog = ddl.catalog();
    for object in objects {
        let count = own.tables.len() + own.schemas.len();
        let subject = match object {
            Published::Schema(name) => {
                let (name, id) = find_schema(&catalog, name.as_ref())?;
                own.schemas.retain(|known| *known != id);
                format!("tables from schema \"{name}\" are")
            }
            Published::Table {
                name,
                columns,
                filter: None,
            } if columns.is_empty() => {
                let table = catalog.require(&catalog.relation(name)?)?;
                own.tables.retain(|known| known.table != table.first_id());
                format!("relation \"{}\" is", table.name)
            }
            Published::Table { .. } => {
                let message = "a table that is removed from a publication has no column list and no WHERE clause";
                return Err(Failure::new(SqlState::SyntaxError, message));
            }
        };
        if own.tables.len() + own.schemas.len() == count {
            let message = format!("{subject} not part of the publication");
            return Err(Failure::new(SqlState::UndefinedObject, message));
        }
    }
    Ok(())
}

/// Fails with 22023 for a column list or a row filter that would not apply.
fn check_members(catalog: &Snapshot, own: &Publication) -> Result<()> {
    let partitioned = catalog.all_collections().filter(|own| own.is_partitioned());
    let partitioned = BTreeMap::from_iter(partitioned.map(|own| (own.first_id(), own)));
    for member in &own.tables {
        let has_clauses = member.columns.is_some() || member.filter.is_some();
        let message = match partitioned.get(&member.table) {
            Some(table) if has_clauses && !own.is_via_root => format!(
                "a column list or a WHERE clause for partitioned table \"{}\" needs publish_via_partition_root",
                table.name
            ),
            _ if member.columns.is_some() && !own.schemas.is_empty() => format!(
                "publication \"{}\" cannot have both a column list and TABLES IN SCHEMA",
                own.name
            ),
            _ => continue,
        };
        return Err(Failure::new(SqlState::InvalidParameterValue, message));
    }
    Ok(())
}

/// Applies `reword` to the row filters of a locked table. It is called for a rename.
pub(crate) async fn reword(
    ddl: &DdlContext,
    table: CollectionId,
    reword: impl Fn(&str) -> Result<String>,
    stop: &mut Stop,
) -> Result<()> {
    let catalog = ddl.catalog();
    for old in catalog.all_publications() {
        let mut new = Publication::clone(old);
        for member in new.tables.iter_mut().filter(|own| own.table == table) {
            member.filter = member.filter.as_deref().map(&reword).transpose()?;
        }
        update(ddl, old, new, stop).await?;
    }
    Ok(())
}

/// Lets the publications of a schema follow it to the id that it gets when it is renamed.
pub(crate) async fn follow_schema(
    ddl: &DdlContext,
    from: NamespaceId,
    to: NamespaceId,
    stop: &mut Stop,
) -> Result<()> {
    for old in ddl.catalog().all_publications() {
        let mut new = Publication::clone(old);
        new.schemas
            .iter_mut()
            .filter(|id| **id == from)
            .for_each(|id| *id = to);
        update(ddl, old, new, stop).await?;
    }
    Ok(())
}

/// Takes the tables and schemas that a statement has dropped out of the publications. Fails if it has changed a table so that
/// a publication no longer fits. `before` is the catalog at its beginning.
pub(crate) async fn after_statement(
    ddl: &DdlContext,
    before: &Snapshot,
    stop: &mut Stop,
) -> Result<()> {
    let catalog = ddl.catalog();
    if catalog.all_publications().next().is_none() {
        return Ok(());
    }
    let changed = changed_tables(ddl, before);
    let mut schemas = Vec::from_iter(catalog.all_namespaces().iter().map(|own| own.id));
    schemas.extend(catalog.public().map(|own| own.id));
    for old in catalog.all_publications() {
        let mut new = Publication::clone(old);
        new.schemas.retain(|id| schemas.contains(id));
        new.tables
            .retain(|own| !matches!(changed.get(&own.table), Some((_, None))));
        for member in &new.tables {
            if let Some((Some(earlier), Some(table))) = changed.get(&member.table) {
                check_fits(old, member, earlier, table)?;
            }
        }
        update(ddl, old, new, stop).await?;
    }
    Ok(())
}

async fn update(
    ddl: &DdlContext,
    old: &Publication,
    new: Publication,
    stop: &mut Stop,
) -> Result<()> {
    if new == *old {
        return Ok(());
    }
    super::lock(ddl, KIND, &old.name, stop).await?;
    super::replace(ddl, Object::Publication(Arc::new(new))).await
}

fn check_fits(
    own: &Publication,
    member: &Member,
    old: &Collection,
    new: &Collection,
) -> Result<()> {
    let (name, table) = (&own.name, &new.name);
    let is_dropped = |at: &&usize| new.columns.get(**at).is_none_or(|own| own.is_hidden);
    let is_retyped = |at: &&usize| {
        let [old, new] = [old, new].map(|of| of.columns.get(**at).map(|own| own.declared()));
        old != new
    };
    let (listed, filtered) = (member.columns.iter().flatten(), &member.filtered_columns);
    let (code, message) = if !is_publishable(new) {
        (
            SqlState::ObjectNotInPrerequisiteState,
            format!(
                "cannot change table \"{table}\" to unlogged because it is part of a publication"
            ),
        )
    } else if let Some(at) = listed.chain(filtered).find(is_dropped) {
        let column = &old.columns[*at].name;
        (
            SqlState::DependentObjectsStillExist,
            format!(
                "cannot drop column {column} of table {table} because publication {name} uses it"
            ),
        )
    } else if filtered.iter().any(|at| is_retyped(&at)) {
        (
            SqlState::FeatureNotSupported,
            "cannot alter type of a column used by a publication WHERE clause".to_owned(),
        )
    } else {
        return Ok(());
    };
    Err(Failure::new(code, message).with_hint(format!("Alter publication {name} first.")))
}
