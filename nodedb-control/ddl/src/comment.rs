//! `COMMENT ON`. A comment is stored in the definition of its object.

use std::sync::Arc;

use nodedb_expr::user_type::{Body, UserType};
use nodedb_sql::name::{fold, relation};
use nodedb_sql::statement::comment::{Comment, Subject};
use nodedb_transaction::catalog::Snapshot;
use nodedb_types::comment::{Comments, Described};
use nodedb_types::schema::View;
use nodedb_types::{Collection, Failure, Index, RelationName, Result, SqlState};
use sqlparser::ast::ObjectName;

use super::change::{DdlContext, Outcome};
use super::object::{routine, user_type, view};
use super::stop::Stop;
use super::{namespace, sequence};

pub(super) fn set(comments: &mut Comments, what: Described, text: Option<String>) {
    match text {
        Some(text) => comments.insert(what, text),
        None => comments.remove(&what),
    };
}

/// Removes the comments on parts that a collection no longer has, such as dropped columns or constraints.
pub(super) fn prune(collection: &mut Collection) {
    let mut comments = std::mem::take(&mut collection.comments);
    comments.retain(|what, _| match what {
        Described::Object => true,
        Described::Column(at) => collection.columns.get(*at).is_some_and(|c| !c.is_hidden),
        Described::Constraint(name) => {
            let checks = collection.checks.iter().map(|check| &check.name);
            let references = collection
                .references
                .iter()
                .map(|reference| &reference.name);
            checks.chain(references).any(|known| known == name)
        }
        Described::Key | Described::KeyIndex => collection.has_primary_key(),
        Described::Policy(name) => collection.policies.all.iter().any(|own| own.name == *name),
    });
    collection.comments = comments;
}

fn undefined(code: SqlState, message: String) -> Failure {
    Failure::new(code, message)
}

/// Returns the error for a relation of the kind `wanted` that was not found: 42809 if `name` is another kind of relation,
/// and 42P01 otherwise.
pub(super) fn absent(catalog: &Snapshot, name: &RelationName, wanted: &str) -> Failure {
    match catalog.of_other_kind(name, wanted) {
        Some(other) => Failure::new(other.code(), other.message()),
        None => undefined(
            SqlState::UndefinedTable,
            format!("relation \"{}\" does not exist", name.wanted()),
        ),
    }
}

pub async fn comment(ddl: &DdlContext, comment: Comment, stop: &mut Stop) -> Result<Outcome> {
    let text = comment.text;
    let catalog = ddl.catalog();
    check_may(ddl, &catalog, &comment.subject)?;
    let relation = |name| catalog.relation(name);
    match &comment.subject {
        Subject::Table(name) => {
            let name = relation(name)?;
            let collection = held(ddl, &name, "table", stop).await?;
            if !collection.is_topic() {
                collection.require_table()?;
            }
            of_collection(ddl, &collection, Described::Object, text).await?;
        }
        Subject::MaterializedView(name) => {
            let name = relation(name)?;
            let view = held(ddl, &name, "materialized view", stop).await?;
            if view.materialized.is_none() {
                return Err(super::table::materialized::not_materialized(&name));
            }
            of_collection(ddl, &view, Described::Object, text).await?;
        }
        Subject::Type(name) | Subject::Domain(name) => {
            let is_domain = matches!(comment.subject, Subject::Domain(_));
            of_type(
                ddl,
                (name, is_domain),
                |_| Ok(Described::Object),
                text,
                stop,
            )
            .await?;
        }
        Subject::Column(name) => column(ddl, name, text, stop).await?,
        Subject::Trigger { name, table } => {
            super::trigger::describe(ddl, &relation(table)?, &fold(name)?, text, stop).await?
        }
        Subject::Index(name) => index(ddl, &relation(name)?, text, stop).await?,
        Subject::Constraint { name, table } => {
            let (name, table) = (fold(name)?, relation(table)?);
            constraint(ddl, &name, &table, text, stop).await?;
        }
        Subject::View(name) => view(ddl, &relation(name)?, None, text, stop).await?,
        Subject::Routine(signature) => {
            let mut changed = Arc::unwrap_or_clone(routine::owned(ddl, signature, stop).await?);
            set(&mut changed.comments, Described::Object, text);
            routine::replace(ddl, changed).await?;
        }
        Subject::Extension(name) => {
            super::object::extension::describe(ddl, &fold(name)?, text, stop).await?;
        }
        Subject::Collation(name) => {
            super::object::collation::describe(ddl, name, text, stop).await?
        }
        Subject::Configuration(name) => {
            super::object::configuration::describe(ddl, name, text, stop).await?
        }
        Subject::Statistics(name) => {
            super::table::statistics::describe(ddl, name, text, stop).await?
        }
        Subject::Role(name) => super::role::describe(ddl, &fold(name)?, text, stop).await?,
        Subject::Policy { name, table } => {
            policy(ddl, fold(name)?, &relation(table)?, text, stop).await?
        }
        Subject::DomainConstraint { name, domain } => {
            let name = fold(name)?;
            let find = |own: &UserType| {
                let mut checks = own.as_domain().into_iter().flat_map(|own| &own.checks);
                let message = format!(
                    "constraint \"{name}\" for domain {} does not exist",
                    own.name
                );
                let found = checks
                    .any(|check| check.name == name)
                    .then(|| Described::Constraint(name.clone()));
                found.ok_or_else(|| undefined(SqlState::UndefinedObject, message))
            };
            of_type(ddl, (domain, true), find, text, stop).await?;
        }
        Subject::Schema(name) => namespace::describe(ddl, &fold(name)?, text, stop).await?,
        Subject::Database(name) => {
            let describe = |database: &mut nodedb_types::database::Database| {
                database.comment.clone_from(&text);
                ddl.owns(&database.access, "database", &database.name)
            };
            let result = super::database::redefine(ddl, &fold(name)?, describe, stop).await;
            match result {
                // As in PostgreSQL, so that a dump loads into a database with another name.
                Err(missing) if missing.sqlstate() == "3D000" => {
                    return Ok(Outcome::noted(vec![missing]));
                }
                other => other?,
            };
        }
        Subject::Sequence(name) => {
            sequence::describe(ddl, &relation(name)?, text, stop).await?;
        }
    }
    Ok(Outcome::Done)
}

/// Sets the comment of a type, or of the part of it that `find` returns.
async fn of_type(
    ddl: &DdlContext,
    (name, is_domain): (&ObjectName, bool),
    find: impl FnOnce(&UserType) -> Result<Described>,
    text: Option<String>,
    stop: &mut Stop,
) -> Result<()> {
    let may = |own: &UserType| ddl.owns(&own.access, "type", &own.name);
    let held = user_type::find_and_lock(ddl, name, is_domain, may, stop).await?;
    let mut changed = Arc::unwrap_or_clone(held.ok_or_else(|| user_type::undefined(name))?);
    let what = find(&changed)?;
    set(&mut changed.comments, what, text);
    user_type::replace(ddl, changed).await
}

async fn policy(
    ddl: &DdlContext,
    name: String,
    table: &RelationName,
    text: Option<String>,
    stop: &mut Stop,
) -> Result<()> {
    let collection = held(ddl, table, "table", stop).await?;
    if !collection.policies.all.iter().any(|own| own.name == name) {
        let message = format!("policy \"{name}\" for table \"{table}\" does not exist");
        return Err(undefined(SqlState::UndefinedObject, message));
    }
    of_collection(ddl, &collection, Described::Policy(name), text).await
}

/// Fails with 42501 unless the role owns the object. It is called before anything is locked.
fn check_may(ddl: &DdlContext, catalog: &Snapshot, subject: &Subject) -> Result<()> {
    let name = match subject {
        Subject::Table(name) | Subject::View(name) | Subject::Index(name) => name.clone(),
        Subject::MaterializedView(name) | Subject::Policy { table: name, .. } => name.clone(),
        Subject::Sequence(name) | Subject::Constraint { table: name, .. } => name.clone(),
        Subject::Column(name) => {
            let mut of = name.clone();
            of.0.pop();
            of
        }
        Subject::Type(_)
        | Subject::Domain(_)
        | Subject::Extension(_)
        | Subject::Schema(_)
        | Subject::Database(_)
        | Subject::Routine(_)
        | Subject::Collation(_)
        | Subject::Configuration(_)
        | Subject::Statistics(_)
        | Subject::Role(_)
        | Subject::DomainConstraint { .. }
        | Subject::Trigger { .. } => {
            return Ok(());
        }
    };
    if name.0.is_empty() {
        Ok(())
    } else {
        ddl.owns_relation(&catalog.relation(&name)?)
    }
}

/// Locks the definition of a collection until the transaction ends.
pub(super) async fn held(
    ddl: &DdlContext,
    name: &RelationName,
    wanted: &str,
    stop: &mut Stop,
) -> Result<Arc<Collection>> {
    let catalog = ddl.catalog();
    let found = catalog
        .collection(name)
        .ok_or_else(|| absent(&catalog, name, wanted))?;
    ddl.hold(found.id, stop).await
}

async fn of_collection(
    ddl: &DdlContext,
    collection: &Collection,
    what: Described,
    text: Option<String>,
) -> Result<()> {
    ddl.owns(&collection.access, "table", &collection.name)?;
    let mut changed = collection.clone();
    set(&mut changed.comments, what, text);
    ddl.replace(changed).await
}

async fn column(
    ddl: &DdlContext,
    name: &ObjectName,
    text: Option<String>,
    stop: &mut Stop,
) -> Result<()> {
    let mut of = name.clone();
    let column =
        of.0.pop()
            .filter(|_| !of.0.is_empty())
            .ok_or_else(|| Failure::new(SqlState::SyntaxError, "column name must be qualified"))?;
    let catalog = ddl.catalog();
    let (written, of) = (&of, catalog.relation(&of)?);
    let (_, column) = relation(&ObjectName(vec![column]))?;
    let as_type = catalog.type_name(written).ok();
    let as_type = as_type.and_then(|name| catalog.user_type(&name));
    if as_type.is_some_and(|own| matches!(own.body, Body::Composite(_))) {
        let find = |own: &UserType| {
            let message = format!("column \"{column}\" of relation \"{of}\" does not exist");
            let slot = own
                .attribute(&column)
                .map(|field| Described::Column(field.slot));
            slot.ok_or_else(|| undefined(SqlState::UndefinedColumn, message))
        };
        return of_type(ddl, (written, false), find, text, stop).await;
    }
    if ddl.catalog().view(&of).is_some() {
        return view(ddl, &of, Some(&column), text, stop).await;
    }
    let collection = held(ddl, &of, "table, view, or collection", stop).await?;
    let at = super::table::columns::require(&collection, &column)?;
    of_collection(ddl, &collection, Described::Column(at), text).await
}

async fn index(
    ddl: &DdlContext,
    name: &RelationName,
    text: Option<String>,
    stop: &mut Stop,
) -> Result<()> {
    let catalog = ddl.catalog();
    let mut keyed = catalog.all_collections().filter(|c| c.has_primary_key());
    if let Some(of) = keyed.find(|c| c.name.beside(c.key_name()) == *name) {
        let collection = ddl.hold(of.id, stop).await?;
        return of_collection(ddl, &collection, Described::KeyIndex, text).await;
    }
    let index = catalog
        .index(name)
        .ok_or_else(|| absent(&catalog, name, "index"))?;
    ddl.hold(index.collection, stop).await?;
    of_index(ddl, name, Described::Object, text).await
}

/// The collection of the index is held.
async fn of_index(
    ddl: &DdlContext,
    name: &RelationName,
    what: Described,
    text: Option<String>,
) -> Result<()> {
    let catalog = ddl.catalog();
    let index = catalog
        .index(name)
        .ok_or_else(|| absent(&catalog, name, "index"))?;
    ddl.owns_relation(name)?;
    let mut changed = Index::clone(index);
    set(&mut changed.comments, what, text);
    ddl.replace_index(changed).await
}

async fn constraint(
    ddl: &DdlContext,
    name: &str,
    table: &RelationName,
    text: Option<String>,
    stop: &mut Stop,
) -> Result<()> {
    let collection = held(ddl, table, "table", stop).await?;
    let checks = collection.checks.iter().map(|check| &check.name);
    let references = collection
        .references
        .iter()
        .map(|reference| &reference.name);
    if checks.chain(references).any(|known| known == name) {
        let what = Described::Constraint(name.to_owned());
        return of_collection(ddl, &collection, what, text).await;
    }
    if collection.has_primary_key() && collection.key_name() == name {
        return of_collection(ddl, &collection, Described::Key, text).await;
    }
    let catalog = ddl.catalog();
    let mut unique = catalog.indexes_of(collection.id);
    let is_meant = |i: &Arc<Index>| *i.name == *name && i.is_constraint();
    if unique.any(is_meant) {
        of_index(ddl, &table.beside(name), Described::Key, text).await
    } else {
        Err(undefined(
            SqlState::UndefinedObject,
            format!("constraint \"{name}\" for table \"{table}\" does not exist"),
        ))
    }
}

/// Of a view, or of one of its columns.
async fn view(
    ddl: &DdlContext,
    name: &RelationName,
    column: Option<&str>,
    text: Option<String>,
    stop: &mut Stop,
) -> Result<()> {
    let view = held_view(ddl, name, stop).await?;
    let what = match column {
        None => Described::Object,
        Some(column) => {
            let at = view.columns.iter().position(|(known, _)| known == column);
            Described::Column(at.ok_or_else(|| {
                let message = format!("column \"{column}\" of relation \"{name}\" does not exist");
                undefined(SqlState::UndefinedColumn, message)
            })?)
        }
    };
    ddl.owns(&view.access, "view", name)?;
    let mut changed = View::clone(&view);
    set(&mut changed.comments, what, text);
    view::replace(ddl, changed).await
}

/// Locks a view until the transaction ends.
async fn held_view(ddl: &DdlContext, name: &RelationName, stop: &mut Stop) -> Result<Arc<View>> {
    let locked = view::lock(ddl, name, stop).await?;
    locked.ok_or_else(|| absent(&ddl.catalog(), name, "view"))
}
