//! Views, and the changes of a table that they prevent.
//!
//! A view stores its query with resolved names, and is bound wherever it is named. `ALTER TABLE` binds the views of its
//! table again. A change that would give them other columns or another meaning is refused, or drops them with `CASCADE`.

use std::sync::Arc;

use nodedb_expr::property_graph::PropertyGraph;
use nodedb_planner::plan::Command;
use nodedb_query::{CallSite, Rename};
use nodedb_sql::name::fold;
use nodedb_sql::statement::alter_table::{ColumnChange, Operation};
use nodedb_sql::statement::view::CreateView;
use nodedb_transaction::catalog::dependency::Address;
use nodedb_transaction::catalog::mentions::Mentions;
use nodedb_transaction::catalog::object::{Kind, Object};
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::{Snapshot, serial, type_use};
use nodedb_types::access::{Authority, ObjectKind};
use nodedb_types::schema::View;
use nodedb_types::{Collection, Failure, RelationName, Result, SqlState};

use crate::cascade;
use crate::change::{DdlContext, Outcome, duplicate};
use crate::stop::Stop;
use crate::table::readers::Readers;
use crate::table::rename;

/// The error for a view in a permanent schema that depends on a temporary relation, of which it reads `width` columns.
/// PostgreSQL accepts a relation that is only named, as in `nextval('pg_temp.s')`, and drops the view with the session.
fn not_temporary(width: usize) -> Failure {
    if width == 0 {
        return Failure::unsupported("a permanent view that names a temporary relation");
    }
    let message = "cannot create temporary relation in non-temporary schema";
    Failure::new(SqlState::InvalidTableDefinition, message)
}

pub async fn create(ddl: &DdlContext, statement: &CreateView, stop: &mut Stop) -> Result<Outcome> {
    let mut name = ddl.catalog().new_relation(&statement.name)?;
    let names = statement.columns.iter().map(nodedb_sql::name::fold);
    let names = &names.collect::<Result<Vec<_>>>()?;
    let (query, replace) = (&statement.query, statement.or_replace);
    let bind = || {
        ddl.bind_as(ddl.who(), |context| {
            nodedb_query::view_of(name.clone(), query, names, context)
        })
    };
    let reads = || {
        let view = bind()?;
        // Two concurrent replacements could close a cycle, unless each locks all views below it.
        Ok(if replace {
            all_reads(&ddl.catalog(), &view)
        } else {
            view.reads.into_iter().map(|(name, _)| name).collect()
        })
    };
    if let Some(old) = ddl.catalog().view(&name).filter(|_| replace) {
        ddl.owns(&old.access, "view", &name)?;
    }
    ddl.lock_reads(reads, stop).await?;
    let mut new = bind()?;
    set_options(&mut new, &statement.options)?;
    check_updatable(ddl, &new)?;
    let mut notices = Vec::new();
    let temporary = new.reads.iter().filter(|(read, _)| read.is_temporary());
    let widest = temporary.max_by_key(|(_, width)| *width);
    if let Some((read, width)) = widest.filter(|_| !name.is_temporary()) {
        if statement.name.0.len() > 1 {
            return Err(not_temporary(*width));
        }
        let notice = format!("view \"{name}\" will be a temporary view");
        notices.push(Failure::new(SqlState::SuccessfulCompletion, notice));
        name = read.beside(&*name);
        new.name = name.clone();
    }
    if replace && let Some(old) = lock(ddl, &name, stop).await? {
        ddl.owns(&old.access, "view", &name)?;
        check_columns(&old, &new)?;
        new.id = old.id;
        new.access.clone_from(&old.access);
        new.comments.clone_from(&old.comments);
        new.triggers.clone_from(&old.triggers);
        new.defaults.clone_from(&old.defaults);
        if all_reads(&ddl.catalog(), &new).contains(&name) {
            let message = format!("infinite recursion in view \"{name}\"");
            return Err(Failure::new(SqlState::InvalidObjectDefinition, message));
        }
        self::replace(ddl, new).await?;
        return Ok(Outcome::noted(notices));
    }
    if ddl.catalog().has_relation(&name) {
        if replace {
            return Err(not_a_view(&name));
        }
        return Err(duplicate(SqlState::DuplicateTable, "relation", &name));
    }
    new.id = super::reserve(ddl, &name, stop).await?;
    new.access = ddl.access_of_new(ObjectKind::Table, name.schema());
    super::insert(ddl, Object::View(Arc::new(new))).await?;
    Ok(Outcome::noted(notices))
}

pub fn not_a_view(name: &RelationName) -> Failure {
    let message = format!("\"{name}\" is not a view");
    Failure::new(SqlState::WrongObjectType, message)
}

/// Runs any form of `ALTER VIEW` except `OWNER TO`.
pub async fn alter(
    ddl: &DdlContext,
    name: &RelationName,
    operation: Operation,
    stop: &mut Stop,
) -> Result<Outcome> {
    if let Some(view) = ddl.catalog().view(name) {
        ddl.owns(&view.access, "view", name)?;
    }
    let old = lock(ddl, name, stop).await?;
    let mut view = Arc::unwrap_or_clone(old.ok_or_else(|| not_a_view(name))?);
    ddl.owns(&view.access, "view", name)?;
    match operation {
        Operation::SetOptions(options) => set_options(&mut view, &options)?,
        Operation::ResetOptions(names) => names
            .iter()
            .try_for_each(|name| view.options.set(name, None))?,
        Operation::Rename(to) => {
            return self::rename(ddl, view, name.beside(fold(&to)?), stop).await;
        }
        Operation::SetSchema(to) if fold(&to)? == name.schema() => {}
        Operation::SetSchema(to) => {
            return self::rename(ddl, view, rename::moved(ddl, name, &fold(&to)?)?, stop).await;
        }
        Operation::RenameColumn { from, to } => {
            return rename_column(ddl, view, &fold(&from)?, fold(&to)?, stop).await;
        }
        Operation::AlterColumn {
            name,
            change: ColumnChange::SetDefault(value),
        } => {
            let at = position(&view, &fold(&name)?)?;
            set_default(ddl, &mut view, at, &value)?;
        }
        Operation::AlterColumn {
            name,
            change: ColumnChange::DropDefault,
        } => {
            let at = position(&view, &fold(&name)?)?;
            view.defaults.remove(&at);
        }
        _ => return Err(Failure::unsupported("this change of a view")),
    }
    check_updatable(ddl, &view)?;
    replace(ddl, view).await?;
    Ok(Outcome::Done)
}

async fn rename(
    ddl: &DdlContext,
    view: View,
    to: RelationName,
    stop: &mut Stop,
) -> Result<Outcome> {
    let from = view.name.clone();
    rename::relation(ddl, &from, &to, stop).await?;
    let store = async |_: &mut Stop| {
        ddl.note(Change::DropObject(Object::View(Arc::new(view.clone()))));
        replace(
            ddl,
            View {
                name: to.clone(),
                ..view
            },
        )
        .await
    };
    rename::with_readers(ddl, &Rename::of_relation(&from, &to), store, stop).await?;
    super::routine::follow_rename(ddl, &from, &to, stop).await?;
    Ok(Outcome::Done)
}

async fn rename_column(
    ddl: &DdlContext,
    view: View,
    from: &str,
    to: String,
    stop: &mut Stop,
) -> Result<Outcome> {
    let mut names: Vec<String> = view.columns.iter().map(|(name, _)| name.clone()).collect();
    let at = position(&view, from)?;
    if names.contains(&to) {
        let message = format!(
            "column \"{to}\" of relation \"{}\" already exists",
            view.name
        );
        return Err(Failure::new(SqlState::DuplicateColumn, message));
    }
    if !view.triggers.is_empty() {
        return Err(Failure::unsupported(
            "renaming a column of a view with triggers",
        ));
    }
    names[at].clone_from(&to);
    let (query, stored) = (
        nodedb_sql::parse::query(&view.query)?,
        ddl.with_info(|info| info.inputs.path = Arc::default()),
    );
    let new = stored.bind_as(Authority::of_node(), |context| {
        nodedb_query::view_of(view.name.clone(), &query, &names, context)
    })?;
    let rename = Rename {
        table: view.name.clone(),
        column: Some(at),
        to,
        schema: None,
    };
    let store = async |_: &mut Stop| {
        replace(
            ddl,
            View {
                query: new.query,
                columns: new.columns,
                ..view
            },
        )
        .await
    };
    rename::with_readers(ddl, &rename, store, stop).await?;
    Ok(Outcome::Done)
}

fn position(view: &View, column: &str) -> Result<usize> {
    let at = view.columns.iter().position(|(name, _)| name == column);
    at.ok_or_else(|| {
        let message = format!("column \"{column}\" does not exist");
        Failure::new(SqlState::UndefinedColumn, message)
    })
}

/// Sets the default of a column. Fails with 0A000 if it needs another object, because it would not follow that object's changes.
fn set_default(
    ddl: &DdlContext,
    view: &mut View,
    at: usize,
    value: &sqlparser::ast::Expr,
) -> Result<()> {
    let (mut table, catalog) = (view.as_table(), ddl.catalog());
    table.columns[at].default =
        crate::table::create::default_of(&table.columns[at], value, &catalog)?;
    crate::literals::fix_table(ddl, &mut table)?;
    let (of, table) = (table.columns[at].data_type, Arc::new(table));
    let Some(text) = &table.columns[at].default else {
        view.defaults.remove(&at);
        return Ok(());
    };
    let routines = ddl.bind(|context| {
        nodedb_query::check_definitions(&table, None, context)?;
        Ok(CallSite::Default(text).routines(context))
    })?;
    let mentions = Mentions::of(text);
    let is_alone = routines.is_empty()
        && mentions.literals.is_empty()
        && mentions.collations.is_empty()
        && serial::called(text, serial::kept).0.is_empty()
        && type_use::named(&catalog, text, false).is_empty();
    if !is_alone || of.needs_definition() {
        let what = "a default of a view's column that needs a sequence, or a user-defined function or type,";
        return Err(Failure::unsupported(what));
    }
    view.defaults.insert(at, text.clone());
    Ok(())
}

fn set_options(view: &mut View, options: &[(String, String)]) -> Result<()> {
    for (at, (name, value)) in options.iter().enumerate() {
        if options[..at].iter().any(|(earlier, _)| earlier == name) {
            let message = format!("parameter \"{name}\" specified more than once");
            return Err(Failure::new(SqlState::InvalidParameterValue, message));
        }
        view.options.set(name, Some(value))?;
    }
    Ok(())
}

/// Fails with 0A000 for a check option on a view that cannot be written.
fn check_updatable(ddl: &DdlContext, view: &View) -> Result<()> {
    if view.options.check.is_none() {
        return Ok(());
    }
    let view = Arc::new(view.clone());
    match ddl.bind(|context| nodedb_query::updatable_columns(&view, Command::Update, true, context))
    {
        Err(failure) if failure.code() == SqlState::ObjectNotInPrerequisiteState => {
            let message = "WITH CHECK OPTION is supported only on automatically updatable views";
            let refusal = Failure::new(SqlState::FeatureNotSupported, message);
            Err(refusal.with_hint(failure.detail().unwrap_or_default()))
        }
        other => other.map(drop),
    }
}

/// Locks a view until the transaction ends. Returns the definition that is current once the lock is held, or `None` if the
/// view does not exist.
pub async fn lock(
    ddl: &DdlContext,
    name: &RelationName,
    stop: &mut Stop,
) -> Result<Option<Arc<View>>> {
    let object = super::lock(ddl, Kind::View, name, stop).await?;
    Ok(object.as_ref().and_then(Object::as_view).cloned())
}

/// Replaces the stored definition of a locked view, or the query of a locked materialized view or property graph.
pub async fn replace(ddl: &DdlContext, view: View) -> Result<()> {
    if let Some(mut table) = ddl
        .catalog()
        .collection(&view.name)
        .map(|t| Collection::clone(t))
        && let Some(materialized) = table.materialized.as_mut().map(Arc::make_mut)
    {
        (materialized.query, materialized.reads) = (view.query, view.reads);
        return ddl.replace(table).await;
    }
    let view = Arc::new(view);
    let object = match ddl.catalog().graph(&view.name) {
        Some(old) => Object::Graph(Arc::new(PropertyGraph {
            view,
            elements: old.elements.clone(),
        })),
        None => Object::View(view),
    };
    super::replace(ddl, object).await
}

/// Returns new definitions for the views and materialized views that read a table, when that table or one of its
/// columns is renamed. The definitions use the new name. It locks the views, but does not store the definitions.
pub async fn renamed_readers(
    ddl: &DdlContext,
    rename: &Rename,
    stop: &mut Stop,
) -> Result<Vec<View>> {
    let readers = || ddl.catalog().views_over(&rename.table);
    let addresses = || readers().iter().map(|view| address(ddl, view)).collect();
    cascade::lock_all(ddl, addresses, stop).await?;
    // The previous holder of a lock may have replaced its view.
    let renamed = |view| {
        ddl.bind_as(Authority::of_node(), |context| {
            nodedb_query::renamed_view(view, rename, context)
        })
    };
    readers().iter().map(renamed).collect()
}

/// What others know of a view stays when it gets another query.
fn check_columns(old: &View, new: &View) -> Result<()> {
    let refused = |message: String| Err(Failure::new(SqlState::InvalidTableDefinition, message));
    if new.columns.len() < old.columns.len() {
        return refused("cannot drop columns from view".to_owned());
    }
    for (at, ((old_name, old_type), (name, data_type))) in
        old.columns.iter().zip(&new.columns).enumerate()
    {
        if old_name != name {
            return refused(format!(
                "cannot change name of view column \"{old_name}\" to \"{name}\""
            ));
        }
        if old.declared(at) != new.declared(at) {
            return refused(format!(
                "cannot change data type of view column \"{name}\" from {} to {}",
                old_type.name(),
                data_type.name()
            ));
        }
    }
    Ok(())
}

/// The relations that a view names, and the views that it reads through them.
fn all_reads(catalog: &Snapshot, view: &View) -> Vec<RelationName> {
    let mut all: Vec<RelationName> = view.reads.iter().map(|(name, _)| name.clone()).collect();
    let mut at = 0;
    while let Some(name) = all.get(at) {
        at += 1;
        for (read, _) in catalog
            .view_definition(name)
            .iter()
            .flat_map(|view| &view.reads)
        {
            if catalog.view_definition(read).is_some() && !all.contains(read) {
                all.push(read.clone());
            }
        }
    }
    all
}

/// Returns the address that identifies a view, a materialized view or a property graph in the dependency graph.
pub(super) fn address(ddl: &DdlContext, view: &View) -> Address {
    let catalog = ddl.catalog();
    match catalog.collection(&view.name) {
        Some(_) => Address::Table(view.name.clone()),
        None => catalog.address_of_query(view),
    }
}

/// The kind of change that `ALTER TABLE` has made. It decides what happens to the views that the change breaks.
pub enum Altering {
    /// A column, a constraint or an index is dropped. With `cascade`, the dependent views are dropped too.
    Drop {
        what: Address,
        cascade: bool,
    },
    Type,
    Other,
}

/// Checks whether an `ALTER TABLE` has broken a view of the table, by changing the view's column types or what its
/// names refer to. `meanings` has the state from before the change. A broken view is an error, except that a drop with
/// `CASCADE` drops the view too. Returns notices about the dropped views.
pub async fn revalidate(
    ddl: &DdlContext,
    meanings: &Readers,
    altering: Altering,
    stop: &mut Stop,
) -> Result<Vec<Failure>> {
    let is_broken = |view: &Arc<View>| {
        meanings.is_view_retyped(ddl, view) || meanings.is_view_changed(ddl, view)
    };
    let broken = || {
        let mut views = ddl.catalog().views_over(&meanings.table_after);
        views.retain(is_broken);
        views
    };
    let above = || matches!(altering, Altering::Type).then(|| meanings.invalid_view(ddl))?;
    let Some(first) = broken().into_iter().next().or_else(above) else {
        return Ok(Vec::new());
    };
    let (kind, title) = match ddl.catalog().graph(&first.name) {
        Some(_) => ("property graph", "Property graph"),
        None => ("view", "View"),
    };
    let refused = |what: String| {
        Err(Failure::unsupported(what)
            .with_detail(format!("{title} {} reads it.", first.name))
            .with_hint(format!(
                "Drop the {kind} first, and create it again afterwards."
            )))
    };
    match altering {
        Altering::Drop { what, cascade } => {
            let views = || broken().iter().map(|view| address(ddl, view)).collect();
            cascade::drop_dependents(ddl, &what, views, cascade, stop).await
        }
        Altering::Type => refused(format!("altering the type of a column that a {kind} reads")),
        Altering::Other => refused(format!("changing a table that a {kind} reads in this way")),
    }
}
