//! Privileges: whether the statement's role may read and write the objects that the statement names.
//!
//! Reading needs SELECT on each relation, or on all of its columns that the statement names, so it is
//! checked after binding. A view reads with the rights of its owner. Every [`Bound`](super::Bound)
//! statement holds a [`Permitted`], which only this check can create, so no plan can skip the check.

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_expr::name::denied;
use nodedb_expr::rel::{ColumnId, Rel};
use nodedb_types::access::{Access, Authority, ObjectKind, Part, Privilege};
use nodedb_types::name::NameResolver;
use nodedb_types::schema::View;
use nodedb_types::{Collection, Failure, RelationName, Result, RoleId};

use super::end_user::{self, DirectUses};
use super::name::{NamedColumn, NamedRelation};
use super::select::search::own_scans;
use super::{Binder, variable};

/// Proof that the privilege check of a statement has passed.
pub(super) struct Permitted(DirectUses);

impl Permitted {
    pub(super) fn direct(&self) -> &DirectUses {
        &self.0
    }
}

/// Maps each owning role to the name of one object that it owns.
pub(super) type Owners = BTreeMap<RoleId, RelationName>;

/// A read of a relation on which the role lacks table-level `SELECT`. Column privileges are checked for it after binding.
struct Reading {
    who: Arc<Authority>,
    relation: Relation,
    /// Of its columns, by position.
    columns: Vec<ColumnId>,
    /// The number of columns that were named before it was.
    since: usize,
    /// It is written: without a column that is named nothing is read.
    is_written: bool,
}

#[derive(Clone)]
pub(super) enum Relation {
    Table(Arc<Collection>),
    View(Arc<View>),
}

impl Relation {
    fn access(&self) -> &Access {
        match self {
            Relation::Table(table) => &table.access,
            Relation::View(view) => &view.access,
        }
    }

    fn denied(&self) -> Failure {
        match self {
            Relation::Table(table) => denied("table", &table.name),
            Relation::View(view) => denied("view", &view.name),
        }
    }
}

/// The information that the binder collects for checking column privileges afterwards: the relations to check, and the
/// columns that the statement references.
#[derive(Default)]
pub(super) struct Permissions {
    readings: Vec<Reading>,
    /// The outermost view being bound of which its reader may read no column.
    closed_view: Option<Arc<View>>,
    pub direct: DirectUses,
    pub masked: super::mask::Masked,
    /// The statement's column references, in binding order. They are recorded only for column privilege checks, or if
    /// `notes_names` is set. `None` stands for a reference in a table's own definition, which needs no privilege.
    pub named: Vec<Option<ColumnId>>,
    /// Whether to always record in `named` which columns the statement refers to. If false, they are recorded only when a
    /// privilege check needs them. It is set for writes to views and under row policies, for example.
    pub notes_names: bool,
    /// The relations that the statement itself reads, each with the ids of its columns. They are recorded only if this is
    /// not `None`, together with `notes_names`.
    pub read: Option<Vec<(Relation, Vec<ColumnId>)>>,
}

impl Permissions {
    /// Records that the statement references a column, for the privilege check.
    pub(super) fn names(&mut self, column: ColumnId) {
        if self.notes_names || !self.readings.is_empty() {
            self.named.push(Some(column));
        }
    }

    pub(super) fn names_all<'c>(&mut self, columns: impl IntoIterator<Item = &'c NamedColumn>) {
        if self.notes_names || !self.readings.is_empty() {
            self.named
                .extend(columns.into_iter().map(|column| Some(column.id)));
        }
    }

    /// Whether the statement has referenced any of `columns`.
    pub(super) fn has_named(&self, columns: &[ColumnId]) -> bool {
        self.named
            .iter()
            .flatten()
            .any(|id| columns.contains(&self.masked.plain(*id)))
    }

    /// Returns the relation and the name of each column that the statement refers to. See [`Permissions::read`].
    pub(super) fn used_columns(&self) -> Vec<(RelationName, String)> {
        let mut used = Vec::new();
        for (relation, ids) in self.read.iter().flatten() {
            let (own, names): (&RelationName, Vec<String>) = match relation {
                Relation::Table(table) => {
                    let names = table.columns.iter().map(|column| column.name.to_string());
                    (&table.name, names.collect())
                }
                Relation::View(view) => {
                    let names = view.columns.iter().map(|(name, _)| name.to_string());
                    (&view.name, names.collect())
                }
            };
            for (name, id) in names.into_iter().zip(ids) {
                let column = (own.clone(), name);
                if self.named.contains(&Some(*id)) && !used.contains(&column) {
                    used.push(column);
                }
            }
        }
        used
    }

    /// Checks the read privileges of the bound statement. Fails with 42501 if the role lacks `SELECT` on something that it
    /// reads.
    pub(super) fn check(&self) -> Result<Permitted> {
        self.masked.check(&self.named)?;
        for reading in &self.readings {
            let access = reading.relation.access();
            let may = |column: usize| {
                let allowed = access.allows_part(Part::Column(column), &reading.who);
                allowed.has(Privilege::Select)
            };
            let named = &self.named[reading.since..];
            let columns = reading.columns.iter().enumerate();
            let mut own = columns
                .filter(|(_, id)| named.contains(&Some(self.masked.shown(**id))))
                .peekable();
            let is_allowed = match own.peek() {
                Some(_) => own.all(|(at, _)| may(at)),
                // Their number tells something as well.
                None => reading.is_written || (0..reading.columns.len()).any(may),
            };
            if !is_allowed {
                return Err(reading.relation.denied());
            }
        }
        Ok(Permitted(self.direct.clone()))
    }
}

impl Binder<'_> {
    /// Returns the role whose privileges apply. Inside a view without `security_invoker`, that is the view's owner.
    /// So it is in the action of a rule. Otherwise it is the statement's role.
    pub(super) fn who(&self) -> Arc<Authority> {
        match self.lender() {
            Some(role) => Arc::new(self.context.catalog.authority(role)),
            None => self.context.catalog.who(),
        }
    }

    /// The owner of the view or the rule whose privileges apply in place of those of the statement's role.
    pub(super) fn lender(&self) -> Option<RoleId> {
        match &self.source.view {
            Some(view) => (!view.options.is_invoker()).then_some(view.access.owner),
            None => self.source.lender,
        }
    }

    /// Notes the owner of a table, a view or a routine that the statement uses.
    pub(super) fn note_owner(&mut self, access: &Access, name: &RelationName) {
        let entry = self.statement.effects.owners.entry(access.owner);
        entry.or_insert_with(|| name.clone());
    }

    /// Records that the statement reads a relation, for the privilege check after binding. The check ignores column
    /// references that were bound before this call. Fails with 42501 if the relation is closed to a restricted session.
    pub(super) fn reads(
        &mut self,
        relation: Relation,
        columns: &[ColumnId],
        is_written: bool,
    ) -> Result<()> {
        if let Some(read) = &mut self.statement.permissions.read
            && self.source.view.is_none()
        {
            read.push((relation.clone(), columns.to_vec()));
        }
        let who = self.who();
        if matches!(&relation, Relation::Table(table) if who.unrestricted_tables.contains(&table.name))
        {
            return Ok(());
        }
        end_user::check_relation(self, &relation)?;
        let allowed = relation.access().allows(ObjectKind::Table, &who);
        if !allowed.has(Privilege::Select) {
            self.statement.permissions.readings.push(Reading {
                who,
                relation,
                columns: columns.to_vec(),
                since: self.statement.permissions.named.len(),
                is_written,
            });
        }
        Ok(())
    }

    /// Runs `bind`, which binds the query of a view, and tells [`Binder::may_open_files`] whether the role may read the view.
    pub(super) fn reading_view<T>(
        &mut self,
        view: &Arc<View>,
        bind: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let (access, who) = (&view.access, self.who());
        let may = |at: usize| {
            access
                .allows_part(Part::Column(at), &who)
                .has(Privilege::Select)
        };
        // A schema change also binds views that it does not read. During the load of a dump their owners lack privileges.
        let is_open = self.source.view.is_some()
            && self.context.session.inputs.schema_change_us.is_some()
            || access
                .allows(ObjectKind::Table, &who)
                .has(Privilege::Select)
            || (0..view.columns.len()).any(may);
        if is_open || self.statement.permissions.closed_view.is_some() {
            return bind(self);
        }
        self.statement.permissions.closed_view = Some(view.clone());
        let bound = bind(self);
        self.statement.permissions.closed_view = None;
        bound
    }

    /// Fails with 42501 inside a view that the role may not read. The check after binding would come too late, because
    /// opening files sends requests, and its errors describe them.
    pub(super) fn may_open_files(&self) -> Result<()> {
        match &self.statement.permissions.closed_view {
            Some(view) => Err(denied("view", &view.name)),
            None => Ok(()),
        }
    }

    /// Marks the scans in `rel` whose primary key the role cannot read through `relation`. `columns` are the relation's.
    pub(super) fn hide_keys(&self, relation: &Relation, columns: &[ColumnId], rel: &mut Rel) {
        let (access, who) = (relation.access(), self.who());
        let reads_all = access
            .allows(ObjectKind::Table, &who)
            .has(Privilege::Select);
        let hides_nothing = match relation {
            Relation::Table(table) => reads_all || who.unrestricted_tables.contains(&table.name),
            Relation::View(view) => view.options.is_invoker() || access.is_owned_by(&who),
        };
        if hides_nothing {
            return;
        }
        let may = |at| {
            reads_all
                || access
                    .allows_part(Part::Column(at), &who)
                    .has(Privilege::Select)
        };
        let is_shown = |id: &ColumnId| columns.iter().position(|own| own == id).is_some_and(may);
        own_scans(rel, &mut |scan| {
            // The order of an index would tell about its hidden columns.
            scan.hints.is_oblivious |= self.context.session.inputs.is_restricted;
            scan.hints.is_key_hidden |= if scan.collection.has_key() {
                !scan.row_key().iter().all(|(id, _)| is_shown(id))
            } else {
                !scan.has_unique_keys()
            };
        });
    }

    /// Runs `bind` to bind an expression from a relation's own definition. References to that relation's columns need no
    /// privileges there.
    pub(super) fn defining<T>(
        &mut self,
        relation: &NamedRelation,
        bind: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let before = self.statement.permissions.named.len();
        let around = std::mem::replace(&mut self.statement.rows.is_in_definition, true);
        let bound = variable::without_variables(self, bind);
        self.statement.rows.is_in_definition = around;
        let own = |id: &ColumnId| {
            relation.document == Some(*id) || relation.columns.iter().any(|column| column.id == *id)
        };
        // Their positions stay, since readings count them.
        for named in &mut self.statement.permissions.named[before..] {
            named.take_if(|id| own(id));
        }
        bound
    }

    /// Fails with 42501 unless the role has the privilege `how` on the whole table or on the given columns.
    pub(super) fn may_write(
        &self,
        collection: &Collection,
        how: Privilege,
        columns: &[usize],
    ) -> Result<()> {
        if how == Privilege::Truncate && end_user::is_restricted(self) {
            return Err(crate::restricted::refused("DELETE HISTORY"));
        }
        end_user::check_written(self, collection, columns)?;
        let (access, who) = (&collection.access, self.who());
        (self.context.session.inputs).check_subscriber(collection, &self.context.catalog.who())?;
        if access.allows(ObjectKind::Table, &who).has(how)
            || who.unrestricted_tables.contains(&collection.name)
        {
            return Ok(());
        }
        let may = |column: &usize| access.allows_part(Part::Column(*column), &who).has(how);
        let may_all = match columns {
            // DEFAULT VALUES: no column is named, and one that it may write is enough.
            [] if how == Privilege::Insert => collection.shown().any(|(at, _)| may(&at)),
            [] => false,
            some => some.iter().all(may),
        };
        if may_all {
            Ok(())
        } else {
            Err(denied("table", &collection.name))
        }
    }

    /// Fails with 42501 unless the role may lock rows of the table. `UPDATE` on any one column is enough.
    pub(super) fn may_lock(&self, collection: &Collection) -> Result<()> {
        let single = |at| self.may_write(collection, Privilege::Update, &[at]);
        if collection.shown().any(|(at, _)| single(at).is_ok()) {
            Ok(())
        } else {
            Err(denied("table", &collection.name))
        }
    }

    /// Fails with 42501 unless the role may read the current value of a sequence.
    pub(super) fn may_read_sequence(&self, name: &RelationName) -> Result<()> {
        let who = self.who();
        if who.is_superuser {
            return Ok(());
        }
        let mut all = self.context.catalog.sequences().into_iter();
        let found = all.find(|sequence| sequence.definition.name == *name);
        let is_allowed = found.is_some_and(|sequence| {
            let allowed = sequence
                .definition
                .access
                .allows(ObjectKind::Sequence, &who);
            allowed.has(Privilege::Select)
        });
        if is_allowed {
            Ok(())
        } else {
            Err(denied("sequence", name))
        }
    }

    /// Whether the text being bound is a stored definition. Its names were checked with the privileges of its author.
    pub(super) fn has_checked_names(&self) -> bool {
        self.source.path.is_of_definitions()
            || self.statement.rows.is_in_definition
            || self.statement.routines.is_in_row_expression()
            || self.is_in_resolved_body()
    }

    /// Fails with 42501 for a name in a schema that the role may not use. The schemas in an unquoted body were checked when its
    /// routine was created.
    pub(super) fn may_use(&self, schema: &str) -> Result<()> {
        if self.is_in_resolved_body() || self.uses(schema) {
            Ok(())
        } else {
            Err(denied("schema", schema))
        }
    }

    /// The names of a view or a policy, and of any stored definition that is resolved again, were looked up when it was created.
    fn uses(&self, schema: &str) -> bool {
        let who = self.context.catalog.who();
        let mut unrestricted = who.unrestricted_tables.iter();
        if self.source.view.is_some()
            || self.source.policy_reads.is_some()
            || self.source.path.is_of_definitions() && self.definition.is_resolving()
            || self.statement.routines.is_unchecked_body()
            || who.is_superuser
            || unrestricted.any(|t| t.schema() == schema)
        {
            return true;
        }
        let access = self.context.catalog.schema_access(schema);
        access.is_none_or(|access| {
            let allowed = access.allows(ObjectKind::Schema, &who);
            allowed.has(Privilege::Usage)
        })
    }

    /// Returns the resolver of the names in the text being bound. With `is_stored` they need no privileges.
    pub(super) fn names(&self, is_stored: bool) -> NameResolver<'_, impl Fn(&str) -> bool> {
        (self.source.path).resolver(move |schema| is_stored || self.uses(schema))
    }
}
