//! `GRANT` and `REVOKE` on objects. Ownership is in [`super::owner`].
//!
//! A grantee is locked, so that it is not dropped before the commit ([`super::locks`]).

mod default_privileges;
mod membership;
mod system;

use std::sync::Arc;

use nodedb_expr::name::denied;
use nodedb_expr::routine::{Routine, RoutineKind};
use nodedb_sql::name::fold;
use nodedb_sql::statement::grant::{GrantStatement, Objects, Passing, Wanted, privileges};
use nodedb_transaction::catalog::model::Model;
use nodedb_transaction::catalog::object::{Kind, Ownership};
use nodedb_types::access::{
    Access, Authority, Grant, ObjectKind, Part, Privilege, Privileges, merge,
};
use nodedb_types::role::{DefaultGrant, Role};
use nodedb_types::{Collection, Failure, RelationName, Result, RoleId, SqlState, budget};
use sqlparser::ast::Ident;

use self::default_privileges::defaults;
use self::membership::memberships;
use super::change::{DdlContext, Outcome};
use super::object::routine;
use super::stop::Stop;
use super::{comment, namespace, owner, sequence};

pub(super) use self::membership::entered;

/// A catalog object that has an owner and grants.
#[derive(Clone, Debug)]
pub(super) enum Object {
    Table(RelationName),
    /// An object of `sys.objects` whose kind has [`Ownership::Privileges`], other than a routine.
    Stored(Kind, RelationName),
    Sequence(RelationName),
    /// A function or a procedure. Its definition is held because messages need its signature and its kind.
    Routine(Arc<Routine>),
    Schema(String),
    Database(String),
}

impl Object {
    pub(super) fn kind(&self) -> ObjectKind {
        match self {
            Object::Table(_) => ObjectKind::Table,
            Object::Stored(kind, _) => match kind.rules().ownership {
                Ownership::Privileges(kind) => kind,
                _ => unreachable!("a {} has no privileges", kind.name()),
            },
            Object::Sequence(_) => ObjectKind::Sequence,
            Object::Routine(_) => ObjectKind::Routine,
            Object::Schema(_) => ObjectKind::Schema,
            Object::Database(_) => ObjectKind::Database,
        }
    }

    /// Returns the object's kind and name, for use in messages.
    pub(super) fn shown(&self) -> (&'static str, &str) {
        match self {
            Object::Table(name) => ("table", name),
            Object::Stored(kind, name) => (kind.name(), name),
            Object::Sequence(name) => ("sequence", name),
            Object::Routine(routine) => (routine.kind.name(), &routine.name),
            Object::Schema(name) => ("schema", name),
            Object::Database(name) => ("database", name),
        }
    }
}

impl DdlContext {
    /// Returns the authority of the role that runs the schema change.
    pub(super) fn who(&self) -> Authority {
        self.catalog().authority(self.context.info.role)
    }

    /// Fails with 42501 unless the current role owns the object. `kind` is the word for it in the message, such as `table`.
    pub fn owns(&self, access: &Access, kind: &str, name: &str) -> Result<()> {
        if access.is_owned_by(&self.who()) {
            Ok(())
        } else {
            let message = format!("must be owner of {kind} {name}");
            Err(Failure::new(SqlState::InsufficientPrivilege, message))
        }
    }

    /// Checks that the current role may drop the relation `name`. Fails with 42501 unless the role owns the relation or the
    /// schema that contains it.
    pub fn may_drop(&self, name: &RelationName) -> Result<()> {
        let schema = self.catalog().schema(name.schema());
        if schema.is_some_and(|schema| schema.access.is_owned_by(&self.who())) {
            Ok(())
        } else {
            self.owns_relation(name)
        }
    }

    /// Fails with 42501 if a relation exists and belongs to another role. An index belongs to the owner of its table.
    pub(super) fn owns_relation(&self, name: &RelationName) -> Result<()> {
        let catalog = self.catalog();

        let found = if let Some(table) = catalog.collection(name) {
            Some((&table.access, table.kind_name()))
        } else if let Some(object) = catalog.relation_object(name) {
            Some((object.header().access, object.header().kind.name()))
        } else if let Some(sequence) = catalog.sequence(name) {
            Some((&sequence.definition.access, "sequence"))
        } else {
            let table = catalog.table_of_index(name);
            table.map(|table| (&table.access, "index"))
        };
        found.map_or(Ok(()), |(access, kind)| self.owns(access, kind, name))
    }

    /// Fails with 42501 unless the role has the `REFERENCES` privilege on these columns of a table, and sees them unmasked.
    pub(crate) fn may_refer(&self, to: &Collection, columns: &[usize]) -> Result<()> {
        let who = self.who();
        let may = |column: &usize| {
            let single = to.access.allows_part(Part::Column(*column), &who);
            single.has(Privilege::References)
        };
        let whole = to.access.allows(ObjectKind::Table, &who);
        if whole.has(Privilege::References) || columns.iter().all(may) {
            to.require_unmasked(columns.iter().copied(), &who, "A foreign key")
        } else {
            Err(denied("table", &to.name))
        }
    }

    /// Fails with 42501 unless the role may create objects in the schema.
    pub(super) fn may_create_in(&self, schema: &str) -> Result<()> {
        let (catalog, who) = (self.catalog(), self.who());
        if RelationName::new(schema, "").is_temporary() {
            let may = catalog.database().access.allows(ObjectKind::Database, &who);
            return if may.has(Privilege::Temporary) {
                Ok(())
            } else {
                Err(Failure::new(
                    SqlState::InsufficientPrivilege,
                    format!(
                        "permission denied to create temporary tables in database \"{}\"",
                        catalog.database().name
                    ),
                ))
            };
        }
        let Some(schema) = catalog.schema(schema) else {
            return Ok(());
        };
        let may = schema.access.allows(ObjectKind::Schema, &who);
        if may.has(Privilege::Create) {
            Ok(())
        } else {
            Err(denied("schema", &schema.name))
        }
    }

    /// Returns the owner and grants for an object that the current role creates in `schema`, with the role's default
    /// privileges applied.
    pub fn access_of_new(&self, kind: ObjectKind, schema: &str) -> Access {
        let catalog = self.catalog();
        let mut access = Access::of(self.context.info.role);
        let Some(role) = catalog.role_by_id(access.owner) else {
            return access;
        };
        let schema = catalog.schema(schema).map(|schema| schema.id);
        let is_for = |grant: &&DefaultGrant| {
            grant.kind == kind && (grant.schema.is_none() || grant.schema == schema)
        };
        let grants: Vec<Grant> = role
            .defaults_in(self.database())
            .filter(is_for)
            .map(|grant| Grant {
                part: Part::Whole,
                to: grant.to,
                by: access.owner,
                what: grant.what,
                passable: grant.passable,
            })
            .collect();
        if !grants.is_empty() {
            let mut whole = access.whole(kind);
            whole.retain(|grant| {
                grant.to != RoleId::PUBLIC || !role.withholds(self.database(), kind)
            });
            whole.extend(grants);
            merge(&mut whole);
            access.whole = Some(whole);
        }
        access
    }

    /// Looks up the role that an identifier in a statement refers to.
    pub(super) fn role(&self, name: &Ident) -> Result<Arc<Role>> {
        let (info, catalog) = (&self.context.info, self.catalog());
        let is = |words: &[&str]| {
            let mut words = words.iter();
            name.quote_style.is_none() && words.any(|word| name.value.eq_ignore_ascii_case(word))
        };
        let found = if is(&["current_user", "current_role"]) {
            catalog.role_by_id(info.role)
        } else if is(&["session_user"]) {
            catalog.role(&info.session_user)
        } else {
            catalog.role(&fold(name)?)
        };
        found.ok_or_else(|| nodedb_expr::name::no_role(&name.value))
    }

    /// Resolves a grantee's name to a role id. It accepts `PUBLIC` as well as the name of a role.
    pub(super) fn grantee(&self, name: &Ident) -> Result<RoleId> {
        if name.quote_style.is_none() && name.value.eq_ignore_ascii_case("public") {
            Ok(RoleId::PUBLIC)
        } else {
            Ok(self.role(name)?.id)
        }
    }
}

pub async fn run(ddl: &DdlContext, statement: GrantStatement, stop: &mut Stop) -> Result<Outcome> {
    if let GrantStatement::Privileges { change, .. } | GrantStatement::Roles { change, .. } =
        &statement
        && let Some(by) = &change.by
        && ddl.role(by)?.id != ddl.context.info.role
    {
        return Err(Failure::new(
            SqlState::FeatureNotSupported,
            "grantor must be current user",
        ));
    }
    if let GrantStatement::Privileges { what, .. } | GrantStatement::Defaults { what, .. } =
        &statement
        && what
            .iter()
            .any(|own| own.privilege == Some(Privilege::Unmask))
    {
        ddl.require_cluster_version(super::table::mask::MASKS_VERSION, "UNMASK")?;
    }
    match statement {
        GrantStatement::Privileges {
            what,
            on: Objects::Types(names),
            change,
        } => super::object::user_type::grant(ddl, &what, &names, &change),
        GrantStatement::Privileges { what, on, change } => {
            on_objects(ddl, &what, &on, &change, stop).await
        }
        GrantStatement::Roles { roles, change } => memberships(ddl, &roles, &change, stop).await,
        GrantStatement::Defaults {
            by,
            schemas,
            what,
            on,
            change,
        } => match on {
            Some(kind) => defaults(ddl, &by, &schemas, &what, (kind, &change), stop).await,
            None => Ok(Outcome::Done),
        },
        GrantStatement::Owner {
            object,
            to,
            if_exists,
        } => owner::give(ddl, &object, &to, if_exists, stop).await,
        GrantStatement::Reassign { from, to } => {
            let to = ddl.role(&to)?.id;
            for from in &from {
                stop.step().await?;
                owner::reassign(ddl, ddl.role(from)?.id, to, stop).await?;
            }
            Ok(Outcome::Done)
        }
        GrantStatement::DropOwned { by, cascade } => {
            let mut notices = Vec::new();
            for by in &by {
                stop.step().await?;
                notices.extend(owner::drop_owned(ddl, ddl.role(by)?.id, cascade, stop).await?);
            }
            Ok(Outcome::noted(notices))
        }
    }
}

/// Locks an object, and changes its owner or privileges.
pub(super) async fn change<T>(
    ddl: &DdlContext,
    object: &Object,
    change: impl Fn(&mut Access) -> Result<T>,
    stop: &mut Stop,
) -> Result<T> {
    // Before the lock, so that a role without rights cannot block others.
    if let Some(before) = access_of(&ddl.catalog(), object) {
        let mut after = before.clone();
        let done = change(&mut after)?;
        // A `GRANT` without the right to it only warns.
        if after == before && !before.is_owned_by(&ddl.who()) {
            return Ok(done);
        }
    }
    match object {
        Object::Table(name) => {
            let held = comment::held(ddl, name, "table", stop).await?;
            let mut changed = Collection::clone(&held);
            let done = change(&mut changed.access)?;
            ddl.replace(changed).await?;
            Ok(done)
        }
        Object::Stored(kind, name) => {
            let held = super::object::lock(ddl, *kind, name, stop).await?;
            let mut changed = held.ok_or_else(|| super::object::undefined(ddl, *kind, name))?;
            let done = change(changed.access_mut())?;
            super::object::replace(ddl, changed).await?;
            Ok(done)
        }
        Object::Sequence(name) => {
            sequence::change(ddl, name, |sequence| change(&mut sequence.access), stop).await
        }
        Object::Routine(named) => {
            let Some(held) = routine::lock(ddl, &named.key(), stop).await? else {
                let message = format!("function {} does not exist", named.signature());
                return Err(Failure::new(SqlState::UndefinedFunction, message));
            };
            let mut changed = Routine::clone(&held);
            let done = change(&mut changed.access)?;
            routine::replace(ddl, changed).await?;
            Ok(done)
        }
        Object::Schema(name) => {
            namespace::redefine(ddl, name, |schema| change(&mut schema.access), stop).await
        }
        Object::Database(name) => {
            super::database::redefine(ddl, name, |database| change(&mut database.access), stop)
                .await
        }
    }
}

pub(super) fn access_of(
    catalog: &nodedb_transaction::catalog::Snapshot,
    object: &Object,
) -> Option<Access> {
    Some(match object {
        Object::Table(name) => catalog.collection(name)?.access.clone(),
        Object::Stored(kind, name) => catalog.object(*kind, name)?.header().access.clone(),
        Object::Sequence(name) => catalog.sequence(name)?.definition.access.clone(),
        Object::Routine(routine) => catalog.routine(&routine.key())?.access.clone(),
        Object::Schema(name) => catalog.schema(name)?.access.clone(),
        Object::Database(name) => catalog.database_named(name).ok()?.access.clone(),
    })
}

/// Looks up a relation by name, and returns it as a table, a view or a sequence.
pub(super) fn relation(ddl: &DdlContext, name: RelationName) -> Result<Object> {
    let catalog = ddl.catalog();
    if catalog.view(&name).is_some() {
        Ok(Object::Stored(Kind::View, name))
    } else if catalog.sequence(&name).is_some() {
        Ok(Object::Sequence(name))
    } else {
        catalog.require(&name)?;
        Ok(Object::Table(name))
    }
}

pub(super) fn schema(name: &Ident) -> Result<Object> {
    Ok(Object::Schema(fold(name)?))
}

pub(super) fn database(name: &Ident) -> Result<Object> {
    Ok(Object::Database(fold(name)?))
}

/// Everything of a kind that lies in schemas.
fn all_in(ddl: &DdlContext, kind: ObjectKind, schemas: &[Ident]) -> Result<Vec<Object>> {
    let catalog = ddl.catalog();
    let mut found = Vec::new();
    for schema in schemas {
        let schema = fold(schema)?;
        if !catalog.has_namespace(&schema) {
            let message = format!("schema \"{schema}\" does not exist");
            return Err(Failure::new(SqlState::InvalidSchemaName, message));
        }
        catalog.check_uses(Some(&schema))?;
        let is_in = |name: &&RelationName| name.schema() == schema;
        match kind {
            ObjectKind::Routine => {
                let routines = catalog
                    .all_routines()
                    .filter(|routine| is_in(&&routine.name) && !routine.kind.is_indirect());
                found.extend(routines.cloned().map(Object::Routine));
            }
            ObjectKind::Sequence => {
                let names = catalog.all_sequences().map(|s| &s.definition.name);
                found.extend(names.filter(is_in).cloned().map(Object::Sequence));
            }
            _ => {
                let names = catalog.all_collections().map(|c| &c.name);
                found.extend(names.filter(is_in).cloned().map(Object::Table));
                let names = catalog.all_views().map(|v| &v.name);
                found.extend(
                    names
                        .filter(is_in)
                        .map(|name| Object::Stored(Kind::View, name.clone())),
                );
            }
        }
    }
    Ok(found)
}

async fn on_objects(
    ddl: &DdlContext,
    what: &[Wanted],
    on: &Objects,
    passing: &Passing,
    stop: &mut Stop,
) -> Result<Outcome> {
    let to = passing.roles.iter().map(|role| ddl.grantee(role));
    let to: Vec<RoleId> = to.collect::<Result<_>>()?;
    for role in &to {
        ddl.keep_role(*role, stop).await?;
    }
    if let Objects::Streams(names) = on {
        return on_streams(ddl, what, names, &to, passing, stop).await;
    }
    let catalog = ddl.catalog();
    let relations = |names: &[sqlparser::ast::ObjectName]| {
        let mut found = Vec::new();
        for name in names {
            let name = catalog.relation(name)?;
            match relation(ddl, name.clone()) {
                // Everybody may read the relations of an extension, and nobody can change them.
                Err(_) if passing.is_grant && catalog.is_extension_relation(&name) => {}
                object => found.push(object?),
            }
        }
        Ok::<_, Failure>(found)
    };
    let granted = if passing.is_grant && !passing.option {
        what
    } else {
        &[]
    };
    let objects = match &system::other_objects(&catalog, on, granted)? {
        Objects::Tables(names) | Objects::Sequences(names) => relations(names)?,
        Objects::Schemas(names) => names.iter().map(schema).collect::<Result<_>>()?,
        Objects::Databases(names) => names.iter().map(database).collect::<Result<_>>()?,
        Objects::AllIn(kind, schemas) => all_in(ddl, *kind, schemas)?,
        Objects::Models(names) => names
            .iter()
            .map(|name| fold(name).map(|name| Object::Stored(Kind::Model, Model::key(&name))))
            .collect::<Result<_>>()?,
        Objects::Tablespaces(names) => {
            let stored = |name| Object::Stored(Kind::Tablespace, RelationName::new("", name));
            names
                .iter()
                .map(|name| fold(name).map(stored))
                .collect::<Result<_>>()?
        }
        Objects::Routines(signatures) => {
            let routines = signatures
                .iter()
                .map(|signature| routine::find(ddl, signature));
            routines
                .map(|found| found.map(Object::Routine))
                .collect::<Result<_>>()?
        }
        Objects::RoutinesIn(kind, schemas) => {
            let is_other = |of: RoutineKind| kind.is_some_and(|kind| !kind.includes(of));
            let mut all = all_in(ddl, ObjectKind::Routine, schemas)?;
            all.retain(
                |object| !matches!(object, Object::Routine(routine) if is_other(routine.kind)),
            );
            all
        }
        Objects::Streams(_) | Objects::Types(_) => Vec::new(),
    };
    let mut notices = Vec::new();
    for object in &objects {
        let (whole, columns) = privileges(what, object.kind(), passing.is_grant)?;
        let mut parts = vec![(Part::Whole, whole)];
        for (privileges, name) in columns {
            parts.push((Part::Column(column(ddl, object, name)?), privileges));
        }
        let who = ddl.who();
        let pass = |access: &mut Access| {
            budget::scope(|| {
                let mut notices = Vec::new();
                for (part, what) in &parts {
                    budget::spend(to.len() + access.parts.len());
                    notices.extend(pass(access, object, *part, *what, &to, passing, &who)?);
                }
                Ok(notices)
            })
        };
        notices.extend(change(ddl, object, pass, stop).await?);
    }
    Ok(Outcome::noted(notices))
}

/// The position of a column of a table or a view.
fn column(ddl: &DdlContext, object: &Object, name: &Ident) -> Result<usize> {
    let (name, catalog) = (fold(name)?, ddl.catalog());
    let (found, of) = match object {
        Object::Table(of) => (catalog.require(of)?.column(&name), of),
        Object::Stored(Kind::View, of) => {
            let view = catalog.view(of);
            let mut columns = view.iter().flat_map(|view| &view.columns);
            (columns.position(|(known, _)| *known == name), of)
        }
        _ => return Err(Failure::internal("a column of no relation")),
    };
    found.ok_or_else(|| {
        if nodedb_query::SYSTEM_COLUMNS
            .iter()
            .any(|(own, _)| *own == name)
        {
            return Failure::unsupported("a privilege on a system column");
        }
        let message = format!("column \"{name}\" of relation \"{of}\" does not exist");
        Failure::new(SqlState::UndefinedColumn, message)
    })
}

async fn on_streams(
    ddl: &DdlContext,
    what: &[Wanted],
    names: &[Ident],
    to: &[RoleId],
    passing: &Passing,
    stop: &mut Stop,
) -> Result<Outcome> {
    let (whole, _) = privileges(what, ObjectKind::Stream, passing.is_grant)?;
    let mut notices = Vec::new();
    for name in names {
        let (name, catalog) = (fold(name)?, ddl.catalog());
        let all = catalog.captured(&name);
        if all.is_empty() {
            let message = format!("change stream \"{name}\" does not exist");
            return Err(Failure::new(SqlState::UndefinedObject, message));
        }
        for one in all {
            let (object, who) = (Object::Table(one.table.name.clone()), ddl.who());
            let part = Part::Stream(one.stream.id);
            let pass = |access: &mut Access| pass(access, &object, part, whole, to, passing, &who);
            notices.extend(change(ddl, &object, pass, stop).await?);
        }
    }
    Ok(Outcome::noted(notices))
}

/// Grants or revokes privileges for an object or a part of it; gives warnings.
fn pass(
    access: &mut Access,
    object: &Object,
    part: Part,
    what: Privileges,
    to: &[RoleId],
    passing: &Passing,
    who: &Authority,
) -> Result<Vec<Failure>> {
    if what.is_empty() {
        return Ok(Vec::new());
    }
    let (kind, name) = object.shown();
    let by = grantor(access, part, what, who);
    let mine = if by == access.owner {
        what
    } else {
        what.common(passable_by(access, part, by))
    };
    let mut notices = Vec::new();
    let any = access
        .allows(object.kind(), who)
        .and(access.allows_part(part, who));
    if mine.is_empty() && any.is_empty() {
        return Err(denied(kind, name));
    }
    if passing.is_grant && passing.option && to.contains(&RoleId::PUBLIC) {
        let message = "grant options can only be granted to roles";
        return Err(Failure::new(SqlState::InvalidGrantOperation, message));
    }
    if mine.is_empty() {
        let (code, verb) = if passing.is_grant {
            (SqlState::PrivilegeNotGranted, "granted")
        } else {
            (SqlState::PrivilegeNotRevoked, "revoked")
        };
        let message = format!("no privileges could be {verb} for \"{name}\"");
        notices.push(Failure::new(code, message));
        return Ok(notices);
    }
    let mut whole = access.whole(object.kind());
    match (passing.is_grant, part) {
        (true, part) => {
            let grants = to.iter().map(|to| Grant {
                part,
                to: *to,
                by,
                what: mine,
                passable: if passing.option {
                    mine
                } else {
                    Privileges::NONE
                },
            });
            match part {
                Part::Whole => whole.extend(grants),
                _ => access.parts.extend(grants),
            }
        }
        (false, part) => {
            let of_columns = |grant: &Grant| {
                part == Part::Whole && matches!(grant.part, Part::Column(_)) || grant.part == part
            };
            let all = whole.iter_mut().chain(&mut access.parts);
            for grant in all.filter(|g| g.by == by && to.contains(&g.to) && of_columns(g)) {
                grant.passable = grant.passable.without(mine);
                if !passing.option {
                    grant.what = grant.what.without(mine);
                }
            }
            settle(access.owner, &mut whole, &mut access.parts, passing.cascade)?;
        }
    }
    merge(&mut whole);
    merge(&mut access.parts);
    // Grants for a part leave the whole as it is.
    if part == Part::Whole {
        access.whole = Some(whole);
    }
    Ok(notices)
}

/// What a role may pass on by what it was granted itself.
fn passable_by(access: &Access, part: Part, role: RoleId) -> Privileges {
    let all = access.whole.iter().flatten().chain(&access.parts);
    let own = all.filter(|g| g.to == role && (g.part == Part::Whole || g.part == part));
    own.fold(Privileges::NONE, |all, grant| all.and(grant.passable))
}

/// In whose name somebody grants: the owner's, else that of the role which may pass on most of it, the own one
/// first.
fn grantor(access: &Access, part: Part, what: Privileges, who: &Authority) -> RoleId {
    if access.is_owned_by(who) {
        return access.owner;
    }
    let all = access.whole.iter().flatten().chain(&access.parts);
    let others = all.map(|grant| grant.to).filter(|role| who.has_role(*role));
    let (mut best, mut most) = (who.role, 0);
    for role in [who.role].into_iter().chain(others) {
        let passable = what.common(passable_by(access, part, role)).iter().count();
        if passable > most {
            (best, most) = (role, passable);
        }
    }
    best
}

/// Revokes the privileges that have lost their basis: no chain of grants from the owner still gives their grantor the grant
/// option. Without `cascade`, it fails with 2BP01 instead if there are any.
pub(super) fn settle(
    owner: RoleId,
    whole: &mut [Grant],
    parts: &mut [Grant],
    cascade: bool,
) -> Result<()> {
    let all: Vec<Grant> = whole.iter().chain(&*parts).copied().collect();
    let none = (Privileges::NONE, Privileges::NONE);
    let mut right = vec![none; all.len()];
    loop {
        let held = |by: RoleId, part: Part| {
            let known = all.iter().zip(&right);
            let own =
                known.filter(|(g, _)| g.to == by && (g.part == Part::Whole || g.part == part));
            own.fold(Privileges::NONE, |all, (_, (_, passable))| {
                all.and(*passable)
            })
        };
        let next = all.iter().map(|grant| {
            if grant.by == owner {
                (grant.what, grant.passable)
            } else {
                let held = held(grant.by, grant.part);
                (grant.what.common(held), grant.passable.common(held))
            }
        });
        let next: Vec<_> = next.collect();
        if next == right {
            break;
        }
        right = next;
    }
    let is_right = |(grant, right): (&Grant, &(Privileges, Privileges))| grant.what == right.0;
    if !cascade && !all.iter().zip(&right).all(is_right) {
        let message = "dependent privileges exist";
        return Err(Failure::new(SqlState::DependentObjectsStillExist, message)
            .with_hint("Use CASCADE to revoke them too."));
    }
    for (grant, (what, passable)) in whole.iter_mut().chain(parts).zip(right) {
        (grant.what, grant.passable) = (what, passable);
    }
    Ok(())
}

fn gone() -> Failure {
    Failure::new(SqlState::UndefinedObject, "the current role does not exist")
}
