//! `ALTER TABLE`: its operations, and those on constraints.
//!
//! The change holds an exclusive table lock until its transaction ends ([`relation`]), so the rows that it has
//! validated stay valid. Readers go on.
//!
//! [`relation`]: nodedb_transaction::transaction::locks::table

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::plan::SchemaStep;
use nodedb_bridge::port::TableEvent;
use nodedb_expr::catalog::Files;
use nodedb_query::BindContext;
use nodedb_sql::build::Sql;
use nodedb_sql::statement::alter_table::{ColumnChange, Operation, TemporalChange};
use nodedb_sql::statement::table::{Constraint, ConstraintKind};
use nodedb_sql::{name, sql};
use nodedb_transaction::catalog::dependency::{self, Address};
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::snapshot::SessionCatalog;
use nodedb_transaction::catalog::{Snapshot, key_value, system};
use nodedb_transaction::execute::nested::{RunAs, as_stored};
use nodedb_transaction::persist::cores::everywhere;
use nodedb_transaction::persist::store;
use nodedb_transaction::transaction::StatementContext;
use nodedb_types::access::Authority;
use nodedb_types::arrow_map::value_at;
use nodedb_types::failure::Object;
use nodedb_types::schema::{Check, EXPIRES_AT, Reference};
use nodedb_types::{Collection, Failure, Index, RelationName, Result, SqlState, Value};

use super::readers::{NewName, Readers};
use super::{
    columns, constraint, create, definition, history, options, period, rename, rewrite, timeseries,
};
use crate::attempt::Definition;
use crate::change::{self, DdlContext, Outcome};
use crate::index::collated;
use crate::index::computed;
use crate::object::routine;
use crate::object::view::{self, Altering};
use crate::stop::Stop;
use crate::{cascade, comment, policy, stream_history};

/// Runs one operation of an `ALTER TABLE`, and checks that the views and row policies that read the table are still
/// valid. The current role must own the table.
pub async fn alter(
    ddl: &DdlContext,
    table: &RelationName,
    operation: Operation,
    stop: &mut Stop,
) -> Result<Outcome> {
    let owns = |found: &Collection| ddl.owns(&found.access, found.kind_name(), table);
    alter_if(ddl, table, operation, &owns, stop).await
}

/// Runs one `ALTER TABLE` operation, with `may` as the privilege check. The caller supplies the check because a cascade,
/// for example, needs no privilege on the table.
pub(crate) async fn alter_if(
    ddl: &DdlContext,
    table: &RelationName,
    operation: Operation,
    may: &dyn Fn(&Collection) -> Result<()>,
    stop: &mut Stop,
) -> Result<Outcome> {
    let altering = match &operation {
        Operation::DropColumn { name, cascade, .. } => Altering::Drop {
            what: Address::part(table, dependency::Part::Column, &name::fold(name)?),
            cascade: *cascade,
        },
        Operation::DropConstraint { name, cascade, .. } => Altering::Drop {
            what: Address::part(table, dependency::Part::Constraint, &name::fold(name)?),
            cascade: *cascade,
        },
        Operation::AlterColumn { .. } => Altering::Type,
        _ => Altering::Other,
    };
    let cascade = matches!(altering, Altering::Drop { cascade: true, .. });
    let is_allowed = |found: &Collection| {
        may(found)?;
        super::topic::check_operation(found, &operation)?;
        super::array::check_operation(found, &operation)?;
        super::typed::check_operation(found, &operation)?;
        super::materialized::check_operation(found, &operation)
    };
    let mut collection = ddl.table(table, is_allowed, stop).await?;
    let operation = match super::array::repeated_key(&collection, &operation) {
        Some(to) if name::fold(to)? == collection.key_name() => return Ok(Outcome::Done),
        Some(to) => Operation::RenameConstraint {
            from: name::ident(&collection.key_name()),
            to: to.clone(),
        },
        None => operation,
    };
    if collection.is_topic() && !matches!(operation, Operation::Rename(_) | Operation::SetSchema(_))
    {
        return super::topic::change_options(ddl, &collection, operation).await;
    }
    // A deferred check finds its table, columns and index by their ids. A foreign key has only its name.
    if !matches!(
        operation,
        Operation::RenameColumn { .. } | Operation::Rename(_)
    ) {
        ddl.command.transaction.check_settled(collection.id)?;
    }
    if ends_expiry(&collection, &operation)? {
        // Expired rows that are still stored would become visible again. A rewrite copies only the others.
        rewrite::as_owner(ddl, &collection, Collection::clone(&collection), stop).await?;
        collection = ddl.catalog().require(table)?.clone();
    }
    if let Operation::SetSchema(to) = &operation {
        return rename::table(
            ddl,
            &collection,
            rename::moved(ddl, table, &name::fold(to)?)?,
            stop,
        )
        .await;
    }
    let broken = ddl.broken_policies();
    let readers = Readers::of(ddl, &collection, new_name(&operation)?);
    let broken_bodies = routine::broken_over(ddl, table);
    let mut notices = match carry_out(ddl, collection, operation, stop).await? {
        Outcome::Done => Vec::new(),
        Outcome::Noted(notices) => notices,
        skipped @ Outcome::Skipped(_) => return Ok(skipped),
    };
    notices.extend(revalidate_bodies(ddl, table, &broken_bodies, &altering, stop).await?);
    notices.extend(view::revalidate(ddl, &readers, altering, stop).await?);
    notices.extend(ddl.revalidate_policies(&broken, cascade, stop).await?);
    let changed = || readers.changed_policies(ddl);
    let dropped = ddl.drop_dependent_policies(changed, cascade, stop);
    notices.extend(dropped.await?);
    Ok(Outcome::noted(notices))
}

/// Fails if a change of a table has broken a function with a SQL-standard (unquoted) body. With `CASCADE` it drops the
/// function instead. `before` lists the functions that were invalid already.
pub(crate) async fn revalidate_bodies(
    ddl: &DdlContext,
    table: &RelationName,
    before: &[Address],
    altering: &Altering,
    stop: &mut Stop,
) -> Result<Vec<Failure>> {
    let broken = || {
        let mut all = routine::broken_over(ddl, table);
        all.retain(|routine| !before.contains(routine));
        all
    };
    if let Altering::Drop { what, cascade } = altering {
        return cascade::drop_dependents(ddl, what, broken, *cascade, stop).await;
    }
    match broken().first() {
        None => Ok(Vec::new()),
        Some(routine) => Err(Failure::unsupported("changing a table in this way")
            .with_detail(format!("The unquoted body of {routine} depends on it."))
            .with_hint("Drop the function, and create it again afterwards.")),
    }
}

/// The name that an operation gives to the table or to a column.
fn new_name(operation: &Operation) -> Result<Option<NewName>> {
    Ok(match operation {
        Operation::AddColumn { column, .. } => Some(NewName::Added(name::fold(&column.name)?)),
        Operation::RenameColumn { to, .. } => Some(NewName::Renamed(name::fold(to)?)),
        Operation::Rename(to) => Some(NewName::Table(name::fold(to)?)),
        _ => None,
    })
}

/// Whether an `ALTER TABLE` operation drops or renames the column that decides when rows expire.
pub(super) fn ends_expiry(table: &Collection, operation: &Operation) -> Result<bool> {
    let column = match operation {
        Operation::DropColumn { name, .. } | Operation::RenameColumn { from: name, .. } => {
            Some(name)
        }
        _ => None,
    };
    let column = column.map(name::fold).transpose()?;
    Ok(table.expiry().is_some() && column.as_deref() == Some(EXPIRES_AT))
}

async fn carry_out(
    ddl: &DdlContext,
    collection: Arc<Collection>,
    operation: Operation,
    stop: &mut Stop,
) -> Result<Outcome> {
    let catalog = ddl.catalog();
    match operation {
        Operation::AddConstraint(constraint) => {
            for constraint in period::without_overlaps(&collection, constraint)? {
                let catalog = ddl.catalog();
                add(
                    ddl,
                    &catalog,
                    catalog.require(&collection.name)?.clone(),
                    constraint,
                    stop,
                )
                .await?;
            }
            Ok(Outcome::Done)
        }
        Operation::DropConstraint {
            name,
            if_exists,
            cascade,
        } => {
            drop(
                ddl,
                &catalog,
                &collection,
                &name::fold(&name)?,
                if_exists,
                cascade,
                stop,
            )
            .await
        }
        Operation::AddColumn {
            column,
            if_not_exists,
        } => columns::add(ddl, &collection, &column, if_not_exists, stop).await,
        Operation::DropColumn {
            name,
            if_exists,
            cascade,
        } => {
            columns::drop(
                ddl,
                &collection,
                &name::fold(&name)?,
                if_exists,
                cascade,
                stop,
            )
            .await
        }
        Operation::AlterColumn { name, change } => {
            let name = name::fold(&name)?;
            if matches!(
                change,
                ColumnChange::SetMask(_) | ColumnChange::DropMask { .. }
            ) {
                return Box::pin(super::mask::alter(ddl, &collection, &name, change)).await;
            }
            columns::refuse_document(&collection, &name)?;
            let at = columns::require(&collection, &name)?;
            if matches!(change, ColumnChange::SetType { .. }) {
                crate::stream::check_unfiltered(&catalog, &collection, at)?;
            }
            columns::alter(ddl, &collection, at, change, stop).await
        }
        Operation::RenameColumn { from, to } => {
            let (old, new) = (name::fold(&from)?, name::fold(&to)?);
            columns::refuse_document(&collection, &old)?;
            columns::refuse_document(&collection, &new)?;
            let at = columns::require(&collection, &old)?;
            columns::refuse_field(ddl, &collection, &new).await?;
            rename::column(ddl, &collection, at, new, stop).await
        }
        Operation::Rename(to) if name::fold(&to)? == *collection.name => Err(change::duplicate(
            SqlState::DuplicateTable,
            "relation",
            &collection.name,
        )),
        Operation::Rename(to) => {
            rename::table(
                ddl,
                &collection,
                collection.name.beside(name::fold(&to)?),
                stop,
            )
            .await
        }
        Operation::ValidateConstraint(name) => {
            validate(ddl, &collection, &name::fold(&name)?).await
        }
        Operation::AlterConstraint { name, timing } => {
            let name = name::fold(&name)?;
            let set = super::unchecked::set_timing(ddl, &collection, &name, timing, stop);
            Box::pin(set).await.map(|()| Outcome::Done)
        }
        Operation::SetSchema(_)
        | Operation::Owner(_)
        | Operation::Attach(..)
        | Operation::Detach(_) => Err(Failure::internal(
            "an operation on any relation has reached a table",
        )),
        Operation::SetLogged(_)
        | Operation::ReplicaIdentity(_)
        | Operation::ClusterOn(_)
        | Operation::Keep => super::property::alter(ddl, &collection, operation).await,
        Operation::RenameConstraint { from, to } => {
            rename::constraint(
                ddl,
                &collection,
                &name::fold(&from)?,
                name::fold(&to)?,
                stop,
            )
            .await
        }
        Operation::Temporal(change) => Box::pin(change_temporal(ddl, &collection, change, stop))
            .await
            .map(|()| Outcome::Done),
        Operation::Triggers(switch) => crate::trigger::switch(ddl, collection, &switch).await,
        Operation::OfType(name) => super::typed::set(ddl, &collection, name.as_ref())
            .await
            .map(|()| Outcome::Done),
        Operation::RowSecurity(change) => policy::switch(ddl, &collection, change).await,
        Operation::SetOptions(given) => {
            options::alter(
                ddl,
                &collection,
                options::set(&given, collection.engine)?,
                stop,
            )
            .await
        }
        Operation::ResetOptions(names) => {
            options::alter(
                ddl,
                &collection,
                options::reset(&names, collection.engine)?,
                stop,
            )
            .await
        }
    }
}

async fn change_temporal(
    ddl: &DdlContext,
    table: &Arc<Collection>,
    change: TemporalChange,
    stop: &mut Stop,
) -> Result<()> {
    match change {
        TemporalChange::AddVersioning(source) => history::add(ddl, table, source, stop).await,
        TemporalChange::DropVersioning => history::remove(ddl, table).await,
        TemporalChange::AddPeriod(new) => period::add(ddl, table, &new).await,
        TemporalChange::DropPeriod(name) => period::remove(ddl, table, &name::fold(&name)?).await,
    }
}

impl DdlContext {
    /// Returns the privileges with which an internal query validates a table's rows. They are the current role's privileges
    /// plus full access to the table. The role must own the table.
    pub(super) fn validating(&self, table: &RelationName) -> RunAs {
        RunAs::role_of(&self.context).with_table(table)
    }

    /// Runs a query that validates `table` over the newest committed rows, and returns its first row, if any.
    pub async fn first_row(
        &self,
        table: &RelationName,
        query: &Sql,
    ) -> Result<Option<RecordBatch>> {
        let reader = match self.catalog().collection(table) {
            Some(known) => self.reader().testing(known),
            None => self.reader(),
        };
        self.validating(table).first_row(&reader, query).await
    }

    /// Calls `bind` with a binder context for validating definitions. The context resolves every name but reads no file.
    /// Nothing that is bound in this context may be executed.
    pub fn bind<T>(&self, bind: impl FnOnce(&BindContext<'_>) -> Result<T>) -> Result<T> {
        self.bind_with(Authority::of_node(), None, bind)
    }

    /// Calls `bind` with a binder context for validating definitions. The context has the privileges of `who`, such as a
    /// view's owner.
    pub(crate) fn bind_as<T>(
        &self,
        who: Authority,
        bind: impl FnOnce(&BindContext<'_>) -> Result<T>,
    ) -> Result<T> {
        self.bind_with(who, self.files(), bind)
    }

    pub(crate) fn bind_with<T>(
        &self,
        who: Authority,
        files: Option<Arc<dyn Files>>,
        bind: impl FnOnce(&BindContext<'_>) -> Result<T>,
    ) -> Result<T> {
        self.bind_over(self.catalog(), who, files, bind)
    }

    /// Works like [`DdlContext::bind`], but resolves names in the given earlier catalog.
    pub(crate) fn bind_in<T>(
        &self,
        catalog: &Arc<Snapshot>,
        bind: impl FnOnce(&BindContext<'_>) -> Result<T>,
    ) -> Result<T> {
        self.bind_over(catalog.clone(), Authority::of_node(), None, bind)
    }

    fn bind_over<T>(
        &self,
        snapshot: Arc<Snapshot>,
        who: Authority,
        files: Option<Arc<dyn Files>>,
        bind: impl FnOnce(&BindContext<'_>) -> Result<T>,
    ) -> Result<T> {
        let context = BindContext {
            catalog: Arc::new(SessionCatalog {
                snapshot,
                settings: Vec::new(),
                sessions: self.context.worker.node.sessions.clone(),
                files,
                who: Arc::new(who),
            }),
            session: &self.context.info,
            text: "",
        };
        nodedb_types::budget::scope(|| bind(&context))
    }

    /// Validates the expressions in a changed table definition by binding them.
    pub(crate) fn check_definitions(&self, changed: &Collection) -> Result<()> {
        let (changed, catalog) = (Arc::new(changed.clone()), self.catalog());
        let before = catalog.collection(&changed.name).map(|own| &**own);
        let before = before.filter(|own| own.id == changed.id);
        self.bind(|context| nodedb_query::check_definitions(&changed, before, context))
    }

    /// Checks that the engine of an existing collection supports the changed definition, and fails if not. It also tidies
    /// `changed`: it removes options that no longer apply, and qualifies type names in new expressions with their schemas.
    pub(super) fn fit_to_engine(&self, changed: &mut Collection) -> Result<()> {
        timeseries::check(changed)?;
        changed.check_sharding()?;
        super::sync::fit(changed, || self.worker().node.clock.next().0)?;
        super::embedding::fit(changed)?;
        history::check(changed)?;
        period::check(changed)?;
        super::topic::check(changed)?;
        key_value::drop_void_ttl(changed);
        let catalog = self.catalog();
        if let Some(old) = catalog.collection_by_id(changed.id)
            && !self.who().is_superuser
        {
            super::sync::refuse_new_columns(old, changed)?;
        }
        super::sync::invalidate_references(changed, &catalog);
        collated::check_keys(&catalog, changed)?;
        nodedb_transaction::catalog::type_use::qualify_table(&catalog, changed);
        if let Some(old) = catalog.collection_by_id(changed.id) {
            super::derived::check(self, old, changed)?;
            super::statistics::fit(self, old, changed)?;
        }
        let indexes = catalog.indexes_of(changed.id);
        key_value::check_constraints(changed, indexes.map(|index| &**index))?;
        if catalog.references_to(changed.id).next().is_some() {
            key_value::check_referred(changed)?;
        }
        Ok(())
    }

    /// Locks a collection's definition and replaces it in the catalog with `changed`.
    pub async fn replace(&self, mut changed: Collection) -> Result<()> {
        super::mask::fit(self, &mut changed)?;
        self.replace_reworded(changed).await
    }

    /// Like [`DdlContext::replace`], for a rename that has changed only the text of expressions. It does not validate
    /// masks, because the new names may not exist yet.
    pub(crate) async fn replace_reworded(&self, mut changed: Collection) -> Result<()> {
        self.lock(Definition::Table(changed.id)).await?;
        self.fit_to_engine(&mut changed)?;
        comment::prune(&mut changed);
        let row = store::row_replace(
            system::COLLECTIONS,
            &system::collection_row(&changed, self.database())?,
        )?;
        self.write(system::COLLECTIONS, vec![row]).await?;
        if let Some(old) = self.catalog().collection_by_id(changed.id) {
            // A pending check finds its foreign key by name, so no key may get a name until the check has run.
            let is_known = |name: &String| old.references.iter().any(|key| key.name == *name);
            if !changed.references.iter().all(|key| is_known(&key.name)) {
                self.command.transaction.check_settled(old.id)?;
            }
            self.redefine(old.of_cores(), changed.of_cores()).await?;
            if let (Some(old), Some(new)) = (old.history(), changed.history()) {
                self.redefine(old.of_cores(), new.of_cores()).await?;
            }
            if !stream_history::has_same_columns(old, &changed) {
                stream_history::record(self, old.id, old.id, TableEvent::Reset).await?;
            }
        }
        self.note(Change::ChangeCollection(Arc::new(changed)));
        Ok(())
    }

    /// Sends the `new` definition of a collection to all cores, if it differs from `old`.
    pub(super) async fn redefine(&self, old: Collection, new: Collection) -> Result<()> {
        if old == new {
            return Ok(());
        }
        self.note(Change::Redefine(Arc::new(old)));
        let step = SchemaStep::CreateCollection(Arc::new(new));
        everywhere(self.worker(), &step).await
    }
}

async fn add(
    ddl: &DdlContext,
    catalog: &Snapshot,
    collection: Arc<Collection>,
    added: Constraint,
    stop: &mut Stop,
) -> Result<Outcome> {
    match &added.kind {
        ConstraintKind::Check(condition) => {
            let mut changed = Collection::clone(&collection);
            if let Some(name) = &added.name {
                constraint::check_name_is_free(&collection, catalog, &name::fold(name)?)?;
            }
            let mut check = create::check_of(&collection, added.name.as_ref(), condition, catalog)?;
            check.is_valid = !added.attributes.is_not_valid;
            changed.checks.push(check);
            crate::literals::fix_table(ddl, &mut changed)?;
            ddl.check_definitions(&changed)?;
            if let Some(check) = changed.checks.last().filter(|check| check.is_valid) {
                holds(ddl, &collection, check).await?;
            }
            ddl.replace(changed).await?;
        }
        ConstraintKind::UsingIndex { index, is_primary } => {
            let index = collection.name.beside(name::fold(index)?);
            let name = added
                .name
                .as_ref()
                .map_or(Ok(index.to_string()), name::fold)?;
            using_index(ddl, &collection, (&index, name), *is_primary, stop).await?;
        }
        ConstraintKind::Unique(_) | ConstraintKind::ForeignKey(_) | ConstraintKind::Exclude(_) => {
            let (indexes, references) =
                constraint::constraints([&added].into_iter(), &collection, catalog)?;
            let name = collection.name.clone();
            enforce(ddl, collection, indexes, references, stop).await?;
            super::exclusion::add(ddl, &name, &added, stop).await?;
        }
        ConstraintKind::PrimaryKey(columns) => {
            let changed = definition::with_key(&collection, added.name.as_ref(), columns, catalog)?;
            change_key(ddl, &collection, changed, stop).await?;
            history::add_with_key(ddl, &collection.name, &added.attributes.options, stop).await?;
        }
    }
    Ok(Outcome::Done)
}

/// Makes a unique index the primary key, or a constraint of this name.
async fn using_index(
    ddl: &DdlContext,
    table: &Arc<Collection>,
    (name, label): (&RelationName, String),
    is_primary: bool,
    stop: &mut Stop,
) -> Result<()> {
    let catalog = ddl.catalog();
    let index = catalog.index(name).ok_or_else(|| {
        Failure::new(
            SqlState::UndefinedObject,
            format!("index \"{name}\" does not exist"),
        )
    })?;
    let problem = if index.collection != table.id {
        Some((
            SqlState::ObjectNotInPrerequisiteState,
            "does not belong to the table",
        ))
    } else if index.is_constraint() {
        Some((
            SqlState::ObjectNotInPrerequisiteState,
            "is already associated with a constraint",
        ))
    } else if index.unique.is_none() {
        Some((SqlState::WrongObjectType, "is not a unique index"))
    } else if index.condition.is_some()
        || computed::uses(&catalog, index)
        || !index.orders.is_empty()
    {
        Some((
            SqlState::WrongObjectType,
            "has a condition, an expression or an order of its own",
        ))
    } else {
        None
    };
    if let Some((code, problem)) = problem {
        return Err(Failure::new(code, format!("index \"{name}\" {problem}")));
    }
    constraint::check_name_is_free(table, &catalog, &label)?;
    let name_of = |at: &usize| name::ident(&table.columns[*at].name);
    let columns = Vec::from_iter(index.columns.iter().map(name_of));
    // Unlike an index, a constraint cannot repeat a column.
    constraint::positions(table, &columns, "key")?;
    if is_primary {
        let changed = definition::with_key(table, Some(&name::ident(&label)), &columns, &catalog)?;
        // Foreign keys to these columns refer to the key from now on.
        change::delete_index(ddl, index).await?;
        ddl.unname(vec![name.clone()]).await?;
        return change_key(ddl, table, changed, stop).await;
    }
    let mut changed = Index::clone(index);
    changed
        .unique
        .iter_mut()
        .for_each(|unique| unique.is_constraint = true);
    ddl.replace_index(changed).await?;
    match label == **name {
        true => Ok(()),
        false => rename::index(ddl, name, label, false, stop)
            .await
            .map(|_| ()),
    }
}

/// The error for a name that no constraint of the `wanted` kinds has.
pub(super) fn no_constraint(
    ddl: &DdlContext,
    table: &Collection,
    name: &str,
    wanted: &str,
) -> Failure {
    let what = format!("constraint \"{name}\" of relation \"{}\"", table.name);
    match constraint::check_name_is_free(table, &ddl.catalog(), name) {
        Ok(()) => Failure::new(SqlState::UndefinedObject, format!("{what} does not exist")),
        Err(_) => Failure::new(
            SqlState::WrongObjectType,
            format!("{what} is not a {wanted} constraint"),
        ),
    }
}

/// `VALIDATE CONSTRAINT`.
async fn validate(ddl: &DdlContext, table: &Collection, name: &str) -> Result<Outcome> {
    let mut changed = table.clone();
    if let Some(check) = changed.checks.iter_mut().find(|check| check.name == name) {
        if !std::mem::replace(&mut check.is_valid, true) {
            holds(ddl, table, check).await?;
        }
    } else if let Some(key) = changed.references.iter_mut().find(|key| key.name == name) {
        if !std::mem::replace(&mut key.is_valid, true) {
            refers(ddl, table, key).await?;
        }
    } else {
        return Err(no_constraint(ddl, table, name, "foreign key or check"));
    }
    ddl.replace(changed).await.map(|()| Outcome::Done)
}

/// Builds a query that finds a row which violates a check constraint.
pub fn first_violation(of: &Collection, check: &Check) -> Result<Sql> {
    let (from, condition) = (Sql::relation(&of.name), Sql::stored(&check.condition)?);
    Ok(sql!(
        "SELECT 1 FROM {} WHERE NOT {} LIMIT 1",
        from,
        condition
    ))
}

/// Fails with 23514 if a row of the table violates the check constraint.
pub(super) async fn holds(ddl: &DdlContext, of: &Collection, check: &Check) -> Result<()> {
    let (table, name) = (&of.name, &check.name);
    let broken = first_violation(of, check)?;
    if ddl.first_row(table, &broken).await?.is_none() {
        return Ok(());
    }
    let message =
        format!("check constraint \"{name}\" of relation \"{table}\" is violated by some row");
    let object = Object {
        table: Some(table.clone()),
        column: None,
        constraint: Some(name.clone()),
    };
    Err(Failure::new(SqlState::CheckViolation, message).with_object(object))
}

/// Changes or removes the primary key of a collection. The table is rewritten, because a row's key decides where it is
/// stored.
pub(super) async fn change_key(
    ddl: &DdlContext,
    collection: &Arc<Collection>,
    changed: Collection,
    stop: &mut Stop,
) -> Result<()> {
    if collection.has_primary_key() {
        let name = collection.name.beside(collection.key_name());
        ddl.unname(vec![name]).await?;
    }
    if changed.has_primary_key() {
        let name = changed.name.beside(changed.key_name());
        ddl.name(vec![name], stop).await?;
    }
    let columns = changed.kept();
    let values = rewrite::same(
        collection,
        columns.filter(|at| *at < collection.columns.len()),
    );
    let rewritten = rewrite::replace(ddl, collection, changed, Some(&values), stop).await;
    rewritten.map_err(|failure| rewrite::nulls_in(collection, failure))
}

/// Adds unique indexes and foreign keys to a collection. Fails if existing rows violate them.
pub(super) async fn enforce(
    ddl: &DdlContext,
    collection: Arc<Collection>,
    mut indexes: Vec<Index>,
    mut references: Vec<Reference>,
    stop: &mut Stop,
) -> Result<()> {
    let collection = Box::pin(collated::prepare(
        ddl,
        collection,
        &mut indexes,
        &mut references,
        stop,
    ))
    .await?;
    for index in indexes {
        change::create_index(ddl, index, false, stop).await?;
    }
    if references.is_empty() {
        return Ok(());
    }
    let mut changed = Collection::clone(&collection);
    for reference in references {
        let to = ddl.lock_exclusive(reference.to, stop).await?;

        key_value::check_referred(&to)?;
        ddl.may_refer(&to, &reference.to_columns)?;
        super::partition::referenced::lock_leaves(ddl, &to, &reference, stop).await?;
        if reference.is_valid {
            refers(ddl, &collection, &reference).await?;
        }
        changed.references.push(reference);
    }
    ddl.replace(changed).await
}

/// Builds the `FROM … WHERE …` clauses that select the rows which violate a foreign key of the table `of`. `from` is the
/// `FROM` item that supplies the rows, and must have the same name as that table.
pub(super) fn orphans(of: &Collection, from: &Sql, reference: &Reference, to: &Collection) -> Sql {
    // The table may refer to itself.
    let parent = Sql::name(if &*of.name == "parent" {
        "other"
    } else {
        "parent"
    });
    let own = |at: &usize| {
        sql!(
            "{}.{}",
            Sql::name(&of.name),
            Sql::name(&of.columns[*at].name)
        )
    };
    let known = reference
        .columns
        .iter()
        .map(|at| sql!("{} IS NOT NULL", own(at)));
    let pairs = reference.columns.iter().zip(&reference.to_columns);
    let same = pairs.map(|(at, other)| {
        sql!(
            "{}.{} = {}",
            parent,
            Sql::name(&to.columns[*other].name),
            nodedb_transaction::write::compared(own(at), &of.columns[*at], &to.columns[*other])
        )
    });
    // Under `MATCH FULL`, a key that is partly NULL needs a row too, and cannot have one.
    let known = match reference.is_match_full {
        true => Sql::join(" OR ", known),
        false => Sql::join(" AND ", known),
    };
    sql!(
        "FROM {} WHERE ({}) AND NOT EXISTS (SELECT 1 FROM {} AS {} WHERE {})",
        from,
        known,
        Sql::relation(&to.name),
        parent,
        Sql::join(" AND ", same),
    )
}

/// Fails with 23503 if a row of the table violates the foreign key.
pub(super) async fn refers(ddl: &DdlContext, of: &Collection, reference: &Reference) -> Result<()> {
    let catalog = ddl.catalog();
    let to = catalog.collection_by_id(reference.to);
    let to = to.ok_or_else(|| Failure::internal("a foreign key refers to no collection"))?;
    let Some(row) = first_orphan(&ddl.reader(), of, to, reference).await? else {
        return Ok(());
    };
    let value = |(at, column): (usize, &usize)| {
        let data_type = &of.columns[*column].data_type;
        value_at(RecordBatch::column(&row, at), 0, data_type)
    };
    let values = reference.columns.iter().enumerate().map(value);
    let values = values.collect::<Result<Vec<_>>>()?;
    if values.iter().any(Value::is_null) {
        return Err(nodedb_transaction::write::mixes_nulls(of, reference));
    }
    Err(nodedb_transaction::write::not_present(
        of, reference, to, &values,
    ))
}

/// Finds a row of the table `of` whose foreign key `reference` has no match in the referenced table `to`. Returns the
/// row's foreign key columns, or `None` if no row violates the foreign key.
pub async fn first_orphan(
    context: &StatementContext,
    of: &Collection,
    to: &Collection,
    reference: &Reference,
) -> Result<Option<RecordBatch>> {
    let columns = reference.columns.iter().map(|at| &of.columns[*at]);
    let columns = Sql::list(columns.map(|own| as_stored(Sql::name(&own.name), own)));
    let query = sql!(
        "SELECT {} {} LIMIT 1",
        columns,
        orphans(of, &Sql::relation(&of.name), reference, to)
    );
    let run_as = RunAs::owner_of(of).with_table(&to.name);
    run_as.first_row(context, &query).await
}

/// Returns the foreign keys that reference the table `to` and satisfy the predicate `is_meant`.
pub(super) fn foreign_keys_to(
    ddl: &DdlContext,
    to: &Collection,
    is_meant: impl Fn(&Collection, &Reference) -> bool,
) -> Vec<Address> {
    let catalog = ddl.catalog();
    let keys = catalog
        .references_to(to.id)
        .filter(|(of, key)| is_meant(of, key));
    keys.map(|(of, key)| Address::part(&of.name, dependency::Part::Constraint, &key.name))
        .collect()
}

async fn drop(
    ddl: &DdlContext,
    catalog: &Snapshot,
    collection: &Arc<Collection>,
    name: &str,
    if_exists: bool,
    cascade: bool,
    stop: &mut Stop,
) -> Result<Outcome> {
    let mut changed = Collection::clone(collection);
    changed.checks.retain(|check| check.name != name);
    changed
        .references
        .retain(|reference| reference.name != name);
    if changed != **collection {
        ddl.replace(changed).await?;
        return Ok(Outcome::Done);
    }
    let what = Address::part(&collection.name, dependency::Part::Constraint, name);
    if collection.has_primary_key() && name == collection.key_name() {
        let is_to_key = |_: &Collection, r: &Reference| r.is_to(&collection.key);
        let keys = || foreign_keys_to(ddl, collection, is_to_key);
        let notices = cascade::drop_dependents(ddl, &what, keys, cascade, stop).await?;
        let now = ddl.catalog().require(&collection.name)?.clone();
        let changed = Collection {
            key: Vec::new(),
            key_name: None,
            ..Collection::clone(&now)
        };
        change_key(ddl, &now, changed, stop).await?;
        return Ok(Outcome::noted(notices));
    }
    let index = catalog
        .index(&collection.name.beside(name))
        .filter(|index| {
            let is_constraint = index.is_constraint();
            index.collection == collection.id && is_constraint
        });
    if let Some(index) = index {
        let is_to_index =
            |_: &Collection, r: &Reference| !r.is_to(&collection.key) && r.is_to(&index.columns);
        let keys = || foreign_keys_to(ddl, collection, is_to_index);
        let notices = cascade::drop_dependents(ddl, &what, keys, cascade, stop).await?;
        change::remove_index(ddl, &ddl.catalog(), index).await?;
        return Ok(Outcome::noted(notices));
    }
    change::missing(
        SqlState::UndefinedObject,
        &format!("constraint \"{name}\" of relation"),
        &collection.name,
        if_exists,
    )
}
