//! `ALTER TABLE`: its operations, and those on constraints.
//!
//! The change has the collection alone until its transaction ends ([`relation`]), so what it has found true
//! of the rows stays so. Readers go on.
//!
//! [`relation`]: crate::transaction::locks::table

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::plan::SchemaStep;
use nodedb_bridge::port::TableEvent;
use nodedb_query::catalog::{Files, qualified, quoted};
use nodedb_query::{BindContext, denied};
use nodedb_sql::name;
use nodedb_types::access::{Authority, ObjectKind, Part, Privilege};
use nodedb_types::arrow_map::value_at;
use nodedb_types::failure::Object;
use nodedb_types::schema::{Check, EXPIRES_AT, Reference};
use nodedb_types::{Collection, Failure, Index, RelationName, Result, SqlState};
use sqlparser::ast::{AlterTableOperation, DropBehavior, RenameTableNameKind, TableConstraint};

use super::readers::{NewName, Readers};
use super::{columns, constraint, create, definition, rename, rewrite, timeseries};
use crate::catalog::pending::Change;
use crate::catalog::snapshot::SessionCatalog;
use crate::catalog::{Snapshot, key_value, system};
use crate::ddl::change::{self, DdlContext, Outcome};
use crate::ddl::stop::Stop;
use crate::ddl::view::{self, Altering};
use crate::ddl::{comment, policy, stream_history};
use crate::execute::nested::RunAs;
use crate::persist::cores::everywhere;
use crate::persist::store;
use crate::transaction::StatementContext;

/// Carries out one operation on a table, and looks after its views.
pub async fn alter(
    ddl: &DdlContext,
    table: &RelationName,
    operation: AlterTableOperation,
    stop: &mut Stop,
) -> Result<Outcome> {
    let altering = match &operation {
        AlterTableOperation::DropColumn {
            column_names,
            drop_behavior,
            ..
        } => {
            let name = column_names.first().map(name::fold).transpose()?;
            Altering::Column {
                name: name.unwrap_or_default(),
                cascade: *drop_behavior == Some(DropBehavior::Cascade),
            }
        }
        AlterTableOperation::AlterColumn { .. } => Altering::Type,
        _ => Altering::Other,
    };
    let cascade = matches!(altering, Altering::Column { cascade: true, .. });
    let owns = |found: &Collection| ddl.owns(&found.access, "table", table);
    let mut collection = ddl.table(table, owns, stop).await?;
    // A deferred check finds its table and columns by their ids, and its constraint by the name.
    if !matches!(
        operation,
        AlterTableOperation::RenameColumn { .. } | AlterTableOperation::RenameTable { .. }
    ) {
        ddl.command.open.check_settled(collection.id)?;
    }
    if ends_expiry(&collection, &operation)? {
        // Expired rows that are still stored would become visible again. A rewrite copies only the others.
        let (same, all) = (
            Collection::clone(&collection),
            rewrite::same(&collection, collection.kept()),
        );
        rewrite::replace(ddl, &collection, same, Some(&all), stop).await?;
        collection = ddl.catalog().require(table)?.clone();
    }
    let broken = ddl.broken_policies();
    let readers = Readers::of(ddl, &collection, new_name(&operation)?);
    let mut notices = match carry_out(ddl, collection, operation, stop).await? {
        Outcome::Done => Vec::new(),
        Outcome::Noted(notices) => notices,
        skipped @ Outcome::Skipped(_) => return Ok(skipped),
    };
    notices.extend(view::settle(ddl, table, &readers, altering).await?);
    notices.extend(ddl.settle_policies(&broken, cascade, stop).await?);
    let changed = readers.changed_policies(ddl);
    let dropped = ddl.drop_dependent_policies(changed, cascade, stop);
    notices.extend(dropped.await?);
    Ok(Outcome::noted(notices))
}

/// The name that an operation gives to a column.
fn new_name(operation: &AlterTableOperation) -> Result<Option<NewName>> {
    Ok(match operation {
        AlterTableOperation::AddColumn { column_def, .. } => {
            Some(NewName::Added(name::fold(&column_def.name)?))
        }
        AlterTableOperation::RenameColumn {
            new_column_name, ..
        } => Some(NewName::Renamed(name::fold(new_column_name)?)),
        _ => None,
    })
}

/// Whether an operation drops or renames the column by which rows expire.
pub(super) fn ends_expiry(table: &Collection, operation: &AlterTableOperation) -> Result<bool> {
    let column = match operation {
        AlterTableOperation::DropColumn { column_names, .. } => column_names.first(),
        AlterTableOperation::RenameColumn {
            old_column_name, ..
        } => Some(old_column_name),
        _ => None,
    };
    let column = column.map(name::fold).transpose()?;
    Ok(table.expiry().is_some() && column.as_deref() == Some(EXPIRES_AT))
}

async fn carry_out(
    ddl: &DdlContext,
    collection: Arc<Collection>,
    operation: AlterTableOperation,
    stop: &mut Stop,
) -> Result<Outcome> {
    let catalog = ddl.catalog();
    let is_cascade = |behavior| behavior == Some(DropBehavior::Cascade);
    match operation {
        AlterTableOperation::AddConstraint {
            constraint,
            not_valid: false,
        } => add(ddl, &catalog, collection, constraint, stop).await,
        AlterTableOperation::DropConstraint {
            if_exists,
            name,
            drop_behavior,
        } => {
            let (name, cascade) = (name::fold(&name)?, is_cascade(drop_behavior));
            drop(ddl, &catalog, &collection, &name, if_exists, cascade, stop).await
        }
        AlterTableOperation::AddColumn {
            if_not_exists,
            column_def,
            column_position: None,
            ..
        } => columns::add(ddl, &collection, &column_def, if_not_exists, stop).await,
        AlterTableOperation::DropColumn {
            column_names,
            if_exists,
            drop_behavior,
            ..
        } => {
            let cascade = is_cascade(drop_behavior);
            let [name] = &column_names[..] else {
                return Err(Failure::unsupported("DROP COLUMN with several names"));
            };
            columns::drop(
                ddl,
                &collection,
                &name::fold(name)?,
                if_exists,
                cascade,
                stop,
            )
            .await
        }
        AlterTableOperation::AlterColumn { column_name, op } => {
            let name = name::fold(&column_name)?;
            columns::refuse_document(&collection, &name)?;
            let at = columns::require(&collection, &name)?;
            columns::alter(ddl, &collection, at, op, stop).await
        }
        AlterTableOperation::RenameColumn {
            old_column_name,
            new_column_name,
        } => {
            let (old, new) = (name::fold(&old_column_name)?, name::fold(&new_column_name)?);
            columns::refuse_document(&collection, &old)?;
            columns::refuse_document(&collection, &new)?;
            let at = columns::require(&collection, &old)?;
            columns::refuse_field(ddl, &collection, &new).await?;
            rename::column(ddl, &collection, at, new).await
        }
        AlterTableOperation::RenameTable {
            table_name: RenameTableNameKind::To(name),
        } => match name::relation(&name)? {
            (None, name) => rename::table(ddl, &collection, name, stop).await,
            (Some(_), _) => Err(Failure::new(
                SqlState::SyntaxError,
                "a new name for a table has no schema",
            )),
        },
        AlterTableOperation::RenameConstraint { old_name, new_name } => {
            let (old, new) = (name::fold(&old_name)?, name::fold(&new_name)?);
            rename::constraint(ddl, &collection, &old, new, stop).await
        }
        AlterTableOperation::EnableRowLevelSecurity => {
            policy::switch(ddl, &collection, |policies| policies.is_enabled = true).await
        }
        AlterTableOperation::DisableRowLevelSecurity => {
            policy::switch(ddl, &collection, |policies| policies.is_enabled = false).await
        }
        AlterTableOperation::ForceRowLevelSecurity => {
            policy::switch(ddl, &collection, |policies| policies.is_forced = true).await
        }
        AlterTableOperation::NoForceRowLevelSecurity => {
            policy::switch(ddl, &collection, |policies| policies.is_forced = false).await
        }
        AlterTableOperation::SetOptionsParens { options } => {
            let changed = definition::with_options(&collection, &options)?;
            if changed.key != collection.key {
                ddl.check_definitions(&changed)?;
                change_key(ddl, &collection, changed, stop).await?;
            } else if changed != *collection {
                ddl.replace(changed).await?;
            }
            Ok(Outcome::Done)
        }
        other => Err(Failure::unsupported(format!("ALTER TABLE … {other}"))),
    }
}

impl DdlContext {
    /// Fails with 42501 unless the role may refer to these columns of a table.
    pub(crate) fn may_refer(&self, to: &Collection, columns: &[usize]) -> Result<()> {
        let who = self.who();
        let may = |column: &usize| {
            let single = to.access.allows_part(Part::Column(*column), &who);
            single.has(Privilege::References)
        };
        let whole = to.access.allows(ObjectKind::Table, &who);
        match whole.has(Privilege::References) || columns.iter().all(may) {
            true => Ok(()),
            false => Err(denied("table", &to.name)),
        }
    }

    /// The rights of a statement that validates the rows of a table which the role owns.
    pub(super) fn validating(&self, table: &RelationName) -> RunAs {
        RunAs::role_of(&self.caller).with_table(table)
    }

    /// The first row of such a statement, over the newest committed rows.
    pub(super) async fn first_row(
        &self,
        table: &RelationName,
        text: &str,
    ) -> Result<Option<RecordBatch>> {
        self.validating(table).first_row(&self.reader(), text).await
    }

    /// Calls `bind` with the context in which definitions are checked. It resolves every name but reads no file, and
    /// nothing that is bound in it may be run.
    pub(crate) fn bind<T>(&self, bind: impl FnOnce(&BindContext<'_>) -> Result<T>) -> Result<T> {
        self.bind_with(Authority::of_node(), None, bind)
    }

    /// The same for the query of a view, with the rights of somebody.
    pub(crate) fn bind_as<T>(
        &self,
        who: Authority,
        bind: impl FnOnce(&BindContext<'_>) -> Result<T>,
    ) -> Result<T> {
        self.bind_with(who, self.caller.worker.node.files.get().cloned(), bind)
    }

    fn bind_with<T>(
        &self,
        who: Authority,
        files: Option<Arc<dyn Files>>,
        bind: impl FnOnce(&BindContext<'_>) -> Result<T>,
    ) -> Result<T> {
        let context = BindContext {
            catalog: Arc::new(SessionCatalog {
                snapshot: self.catalog(),
                settings: Vec::new(),
                sessions: self.caller.worker.node.sessions.clone(),
                files,
                who: Arc::new(who),
            }),
            session: &self.caller.info,
            text: "",
        };
        nodedb_types::budget::scope(|| bind(&context))
    }

    /// Binds the expressions of a changed definition.
    pub(crate) fn check_definitions(&self, changed: &Collection) -> Result<()> {
        let changed = Arc::new(changed.clone());
        self.bind(|context| nodedb_query::check_definitions(&changed, context))
    }

    /// Fails unless the engine of an existing collection supports its changed definition. Removes options that the
    /// change has made void.
    pub(super) fn fit_to_engine(&self, changed: &mut Collection) -> Result<()> {
        timeseries::check(changed)?;
        key_value::drop_void_ttl(changed);
        let catalog = self.catalog();
        let indexes = catalog.indexes_of(changed.id);
        key_value::check_constraints(changed, indexes.map(|index| &**index))?;
        if catalog.references_to(changed.id).next().is_some() {
            key_value::check_referred(changed)?;
        }
        Ok(())
    }

    /// Another definition of a collection.
    pub(crate) async fn replace(&self, mut changed: Collection) -> Result<()> {
        self.fit_to_engine(&mut changed)?;
        comment::prune(&mut changed);
        let row = store::row_replace(system::COLLECTIONS, &system::collection_row(&changed)?)?;
        self.write(system::COLLECTIONS, vec![row]).await?;
        if let Some(old) = self.catalog().collection_by_id(changed.id) {
            self.redefine(old.of_cores(), changed.of_cores()).await?;
            if !stream_history::has_same_columns(old, &changed) {
                stream_history::record(self, old.id, old.id, TableEvent::Reset).await?;
            }
        }
        self.note(Change::ChangeCollection(Arc::new(changed)));
        Ok(())
    }

    /// Tells the cores what they know otherwise.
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
    added: TableConstraint,
    stop: &mut Stop,
) -> Result<Outcome> {
    match &added {
        TableConstraint::Check(check) => {
            let mut changed = Collection::clone(&collection);
            if let Some(name) = &check.name {
                constraint::check_name_is_free(&collection, catalog, &name::fold(name)?)?;
            }
            let check = create::check_of(&collection, check)?;
            changed.checks.push(check.clone());
            ddl.check_definitions(&changed)?;
            holds(ddl, &collection, &check).await?;
            ddl.replace(changed).await?;
        }
        TableConstraint::Unique(_) | TableConstraint::ForeignKey(_) => {
            let all = std::slice::from_ref(&added);
            let (indexes, references) = constraint::constraints(&[], all, &collection, catalog)?;
            enforce(ddl, collection, indexes, references, stop).await?;
        }
        TableConstraint::PrimaryKey(_) => {
            let changed = definition::with_key(&collection, &added, catalog)?;
            change_key(ddl, &collection, changed, stop).await?;
        }
        _ => return Err(Failure::unsupported(format!("ALTER TABLE … ADD {added}"))),
    }
    Ok(Outcome::Done)
}

/// 23514 when a row breaks a condition.
pub(super) async fn holds(ddl: &DdlContext, of: &Collection, check: &Check) -> Result<()> {
    let (table, name) = (&of.name, &check.name);
    let (from, condition) = (qualified(table), &check.condition);
    let broken = format!("SELECT 1 FROM {from} WHERE NOT ({condition}) LIMIT 1");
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

/// Gives a collection another primary key, or none: every row moves to where its new key belongs.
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

/// Gives a collection unique indexes and foreign keys, if its rows satisfy them.
pub(super) async fn enforce(
    ddl: &DdlContext,
    collection: Arc<Collection>,
    indexes: Vec<Index>,
    references: Vec<Reference>,
    stop: &mut Stop,
) -> Result<()> {
    for index in indexes {
        change::create_index(ddl, index, false, stop).await?;
    }
    if references.is_empty() {
        return Ok(());
    }
    let mut changed = Collection::clone(&collection);
    for reference in references {
        let to = ddl.lock_exclusive(reference.to, stop).await?;
        let to = to.ok_or_else(change::dropped)?;
        key_value::check_referred(&to)?;
        ddl.may_refer(&to, &reference.to_columns)?;
        refers(ddl, &collection, &reference).await?;
        changed.references.push(reference);
    }
    ddl.replace(changed).await
}

/// `FROM … WHERE …` of the rows that refer to nothing. `from`: what they are read from, under the name of their
/// collection.
pub(super) fn orphans(
    of: &Collection,
    from: &str,
    reference: &Reference,
    to: &Collection,
) -> String {
    let table = quoted(&of.name);
    let own = |at: &usize| format!("{table}.{}", quoted(&of.columns[*at].name));
    let other = |at: &usize| format!("\"........to........\".{}", quoted(&to.columns[*at].name));
    let columns: Vec<String> = reference.columns.iter().map(own).collect();
    let known = columns.iter().map(|column| format!("{column} IS NOT NULL"));
    let pairs = columns.iter().zip(&reference.to_columns);
    let same = pairs.map(|(column, to)| format!("{} = {column}", other(to)));
    format!(
        "FROM {from} WHERE {} AND NOT EXISTS (SELECT 1 FROM {} AS \"........to........\" WHERE {})",
        known.collect::<Vec<_>>().join(" AND "),
        qualified(&to.name),
        same.collect::<Vec<_>>().join(" AND "),
    )
}

/// 23503 when a row refers to nothing.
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
    Err(crate::write::not_present(of, reference, to, &values))
}

/// The foreign key's values in a row that refers to nothing, if there is one.
pub async fn first_orphan(
    caller: &StatementContext,
    of: &Collection,
    to: &Collection,
    reference: &Reference,
) -> Result<Option<RecordBatch>> {
    let columns = reference.columns.iter();
    let columns: Vec<String> = columns.map(|at| quoted(&of.columns[*at].name)).collect();
    let rows = orphans(of, &qualified(&of.name), reference, to);
    let text = format!("SELECT {} {rows} LIMIT 1", columns.join(", "));
    let run_as = RunAs::owner_of(of).with_table(&to.name);
    run_as.first_row(caller, &text).await
}

/// Drops the foreign keys that `is_meant` of them, which are in the way of `what`; fails unless `cascade`.
pub(super) async fn unrefer(
    ddl: &DdlContext,
    to: &Collection,
    what: &str,
    cascade: bool,
    is_meant: impl Fn(&Collection, &Reference) -> bool,
    stop: &mut Stop,
) -> Result<Vec<Failure>> {
    let catalog = ddl.catalog();
    let mut notices = Vec::new();
    for (of, reference) in catalog.references_to(to.id) {
        if !is_meant(of, reference) {
            continue;
        }
        if !cascade {
            let by = format!("constraint {} on table {}", reference.name, of.name);
            return Err(change::needed(what, &by));
        }
        let Some(now) = ddl.lock_exclusive(of.id, stop).await? else {
            continue;
        };
        let mut changed = Collection::clone(&now);
        changed.references.retain(|r| r.name != reference.name);
        ddl.replace(changed).await?;
        let (name, table) = (&reference.name, &of.name);
        notices.push(Failure::new(
            SqlState::SuccessfulCompletion,
            format!("drop cascades to constraint {name} on table {table}"),
        ));
    }
    Ok(notices)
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
    let what = format!("constraint {name} on table {}", collection.name);
    if collection.has_primary_key() && name == collection.key_name() {
        let is_to_key = |_: &Collection, r: &Reference| r.is_to(&collection.key);
        let notices = unrefer(ddl, collection, &what, cascade, is_to_key, stop).await?;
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
            let is_constraint = index.unique.is_some_and(|unique| unique.is_constraint);
            index.collection == collection.id && is_constraint
        });
    if let Some(index) = index {
        let is_to_index =
            |_: &Collection, r: &Reference| !r.is_to(&collection.key) && r.is_to(&index.columns);
        let notices = unrefer(ddl, collection, &what, cascade, is_to_index, stop).await?;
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
