//! `ALTER TABLE`: its operations. Those on constraints are in `constraints`.
//!
//! The change holds an exclusive table lock until its transaction ends ([`relation`]), so the rows that it has
//! validated stay valid. Readers go on.
//!
//! [`relation`]: nodedb_transaction::transaction::locks::table

mod constraints;

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::plan::SchemaStep;
use nodedb_bridge::port::TableEvent;
use nodedb_expr::catalog::Files;
use nodedb_query::BindContext;
use nodedb_sql::build::Sql;
use nodedb_sql::name;
use nodedb_sql::statement::alter_table::{ColumnChange, Operation, TemporalChange};
use nodedb_transaction::catalog::dependency::{self, Address};
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::snapshot::SessionCatalog;
use nodedb_transaction::catalog::{Snapshot, key_value, system};
use nodedb_transaction::execute::nested::RunAs;
use nodedb_transaction::persist::cores::everywhere;
use nodedb_transaction::persist::store;
use nodedb_types::access::Authority;
use nodedb_types::schema::EXPIRES_AT;
use nodedb_types::{Collection, Failure, RelationName, Result, SqlState};

use self::constraints::{add, drop, validate};
use super::readers::{NewName, Readers};
use super::{columns, history, options, period, rename, rewrite, timeseries};
use crate::attempt::Definition;
use crate::change::{self, DdlContext, Outcome};
use crate::index::collated;
use crate::object::routine;
use crate::object::view::{self, Altering};
use crate::stop::Stop;
use crate::{cascade, comment, policy, stream_history};

pub(super) use self::constraints::{
    change_key, enforce, foreign_keys_to, holds, no_constraint, orphans, refers,
};
pub use self::constraints::{first_orphan, first_violation};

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
            super::validation::refuse_older_snapshots(ddl, &collection);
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
        | Operation::SetTablespace(_)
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
        if changed.is_cold() {
            rewrite::cold::check(&catalog, changed)?;
        }
        if let Some(old) = catalog.collection_by_id(changed.id)
            && !self.who().is_superuser
        {
            super::sync::refuse_new_columns(old, changed)?;
        }
        super::sync::invalidate_references(changed, &catalog);
        collated::check_key(&catalog, changed)?;
        nodedb_transaction::catalog::type_use::qualify_table(&catalog, changed);
        if let Some(old) = catalog.collection_by_id(changed.id) {
            super::derived::check(self, old, changed)?;
            super::sync::note_former_names(old, changed, || self.worker().node.clock.next().0);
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
