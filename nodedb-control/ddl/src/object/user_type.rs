//! `CREATE`, `ALTER` and `DROP` of enums, composite types and domains.
//!
//! Few changes of a type touch stored values ([`values`]). A statement that changes a type locks it exclusively, and a statement that
//! makes something use it takes the shared lock ([`hold_used`]).

pub(super) mod definitions;
pub mod domain;
mod values;

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_expr::collation::is_by_code_point;
use nodedb_expr::user_type::{Body, Composite, UserType};
use nodedb_sql::name::fold;
use nodedb_sql::statement::grant::{Passing, Wanted};
use nodedb_sql::statement::user_type::{
    Action, Attribute, AttributeChange, Definition, LabelChange, TypeStatement,
};
use nodedb_transaction::catalog::dependency::{Address, Part};
use nodedb_transaction::catalog::object::{Kind, Object};
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::uses::implied_types;
use nodedb_transaction::catalog::{Snapshot, type_use};
use nodedb_types::access::{Access, Privilege};
use nodedb_types::datatype::{Enum, Field, Label, oid};
use nodedb_types::limits::ROW_DEPTH_MAX;
use nodedb_types::schema::check_width;
use nodedb_types::{DataType, Failure, RelationName, Result, SqlState};
use sqlparser::ast::ObjectName;

use super::recorded;
use crate::attempt;
use crate::change::{DdlContext, Outcome, duplicate, exists, missing};
use crate::stop::Stop;
use crate::table::{derived, revalidate, typed};
use crate::{grant, owner};

pub async fn run(ddl: &DdlContext, statement: TypeStatement, stop: &mut Stop) -> Result<Outcome> {
    if let Action::Create(definition) = &statement.action {
        let name = ddl.catalog().new_relation(&statement.name)?;
        return create(ddl, name, definition, stop).await;
    }
    let may = |own: &UserType| ddl.owns(&own.access, "type", &own.name);
    let old = find_and_lock(ddl, &statement.name, statement.is_domain, may, stop).await?;
    let old = old.ok_or_else(|| undefined(&statement.name))?;
    match statement.action {
        Action::Create(_) => Ok(Outcome::Done),
        Action::Rename(to) => rename(ddl, &old, old.name.beside(fold(&to)?), stop).await,
        Action::SetSchema(schema) => {
            let to = ObjectName::from(vec![schema, nodedb_sql::name::ident(&old.name)]);
            match ddl.catalog().new_relation(&to)? {
                same if same == old.name => Ok(Outcome::Done),
                to => rename(ddl, &old, to, stop).await,
            }
        }
        Action::Owner(to) => {
            let object = grant::Object::Stored(Kind::Type, old.name.clone());
            owner::give_object(ddl, object, &*ddl.role(&to)?, stop).await
        }
        Action::Label(change) => change_label(ddl, &old, change, stop).await,
        Action::Attributes(changes, cascade) => {
            let (tables, mut notices) =
                Box::pin(typed::follow_type(ddl, &old, &changes, cascade, stop)).await?;
            notices.extend(
                change_attributes(ddl, &old, &changes, stop)
                    .await?
                    .into_notices(),
            );
            typed::restore_type(ddl, &tables, old.id).await?;
            Ok(Outcome::noted(notices))
        }
        Action::Domain(change) => domain::alter(ddl, &old, change, stop).await,
    }
}

/// `GRANT` and `REVOKE` on types. `PUBLIC` always has `USAGE` on a type, so only revoking that could change anything.
pub fn grant(
    ddl: &DdlContext,
    what: &[Wanted],
    names: &[ObjectName],
    change: &Passing,
) -> Result<Outcome> {
    let catalog = ddl.catalog();
    for name in names {
        let (schema, own) = nodedb_sql::name::relation(name)?;
        let is_built_in = schema.is_none_or(|schema| schema == nodedb_expr::name::PG_CATALOG)
            && nodedb_expr::user_type::is_built_in(&own);
        if !is_built_in && catalog.named_type(&catalog.type_name(name)?)?.is_none() {
            return Err(undefined(name));
        }
    }
    if let Some(other) = what
        .iter()
        .filter_map(|own| own.privilege)
        .find(|own| *own != Privilege::Usage)
    {
        let message = format!("invalid privilege type {} for type", other.word());
        return Err(Failure::new(SqlState::InvalidGrantOperation, message));
    }
    for role in &change.roles {
        if ddl.grantee(role)? == nodedb_types::RoleId::PUBLIC && !change.is_grant && !change.option
        {
            return Err(Failure::unsupported(
                "revoking the use of a type from PUBLIC",
            ));
        }
    }
    Ok(Outcome::Done)
}

/// Returns the 42704 error for an unknown type name.
pub fn undefined(written: &ObjectName) -> Failure {
    let parts = written.0.iter().filter_map(|part| part.as_ident());
    let parts: Vec<String> = parts.map(nodedb_sql::name::lowered).collect();
    let message = format!("type \"{}\" does not exist", parts.join("."));
    Failure::new(SqlState::UndefinedObject, message)
}

fn wrong_kind(own: &RelationName, wanted: &str) -> Failure {
    Failure::new(SqlState::WrongObjectType, format!("{own} is not {wanted}"))
}

/// Finds and locks the user-defined type named `written`, or returns `None` if there is none. With `is_domain`, it is
/// an error if the type is not a domain. The privilege check `may` is called both before and after taking the lock.
pub async fn find_and_lock(
    ddl: &DdlContext,
    written: &ObjectName,
    is_domain: bool,
    may: impl Fn(&UserType) -> Result<()>,
    stop: &mut Stop,
) -> Result<Option<Arc<UserType>>> {
    let catalog = ddl.catalog();
    let name = catalog.type_name(written)?;
    if catalog.collection(&name).is_some() || catalog.view(&name).is_some() {
        let message = format!("{name} is the row type of a relation");
        return Err(Failure::new(SqlState::WrongObjectType, message));
    }
    let check = |own: &Arc<UserType>| {
        if is_domain && own.as_domain().is_none() {
            Err(wrong_kind(&name, "a domain"))
        } else {
            may(own)
        }
    };
    catalog.user_type(&name).map(check).transpose()?;
    let locked = lock(ddl, &name, stop).await?;
    locked.as_ref().map(check).transpose()?;
    Ok(locked)
}

pub async fn lock(
    ddl: &DdlContext,
    name: &RelationName,
    stop: &mut Stop,
) -> Result<Option<Arc<UserType>>> {
    let object = super::lock(ddl, Kind::Type, name, stop).await?;
    Ok(object.as_ref().and_then(Object::as_type).cloned())
}

/// Replaces the stored definition of a locked type.
pub async fn replace(ddl: &DdlContext, changed: UserType) -> Result<()> {
    super::replace(ddl, Object::Type(Arc::new(changed))).await
}

/// Locks the types that a statement's new definitions use, so that they are not changed or dropped before the commit. The
/// statement starts over if such a type has changed since `before`, the catalog at the start of the statement.
pub async fn hold_used(ddl: &DdlContext, before: &Snapshot, stop: &mut Stop) -> Result<()> {
    if before.all_types().next().is_none() {
        return Ok(());
    }
    let (mut uses, mut own) = (Vec::new(), BTreeSet::new());
    let now = ddl.catalog();
    // Names are looked up among the types of `before`, because another transaction may have dropped one since.
    let known = before
        .all_types()
        .filter(|old| now.type_by_id(old.id).is_none() && now.user_type(&old.name).is_none());
    let known = known.fold(Snapshot::clone(&now), |all, old| {
        all.with_object(Object::Type(old.clone()))
    });
    for change in ddl
        .command
        .transaction
        .schema
        .since(ddl.command.transaction_ref.command)
    {
        match &change {
            Change::MakeCollection(table) | Change::ChangeCollection(table) => {
                uses.extend(
                    now.collection_by_id(table.id)
                        .into_iter()
                        .flat_map(|t| type_use::of_table(&known, t)),
                );
            }
            Change::MakeIndex(index) => {
                uses.extend(
                    now.collection_by_id(index.collection)
                        .into_iter()
                        .flat_map(|t| type_use::of_table(&known, t)),
                );
            }
            Change::PutObject(object) if let Some(view) = object.stored_query() => {
                uses.extend(type_use::of_view(&known, view));
            }
            Change::PutObject(Object::Type(new)) => uses.extend(type_use::of_type(&known, new)),
            Change::PutObject(Object::Routine(new)) => {
                uses.extend(type_use::of_routine(&known, &new.routine))
            }
            _ => {}
        }
        if let Change::PutObject(object) | Change::DropObject(object) = &change {
            own.insert(object.header().id);
        }
    }

    let named = BTreeSet::from_iter(uses.into_iter().map(|(_, id)| id));
    let holders = recorded::holders(&recorded::changes(ddl), &now);
    let mut ids = &named | &implied_types(&known, &holders);
    ids.retain(|id| !own.contains(id));
    for id in ids {
        if let Some(old) = before.type_by_id(id) {
            ddl.rely_on(
                attempt::Definition::Object(Kind::Type, old.name.clone()),
                stop,
            )
            .await?;
        }
        let (old, catalog) = (before.type_by_id(id), ddl.catalog());
        let is_same = match (old, catalog.type_by_id(id)) {
            (Some(old), Some(new)) => old.name == new.name && keeps_meaning(&old.body, &new.body),
            _ => false,
        };
        // An implied type may contain one that the statement itself has changed.
        if !is_same && (named.contains(&id) || ddl.has_catalog_changed()) {
            return Err(ddl.outdated());
        }
    }
    Ok(())
}

/// Whether what was checked against the old definition is right for the new one.
fn keeps_meaning(old: &Body, new: &Body) -> bool {
    match (old, new) {
        (Body::Enum(old), Body::Enum(new)) => old
            .labels()
            .iter()
            .all(|label| new.labels().contains(label)),
        (Body::Composite(old), Body::Composite(new)) => old.fields() == new.fields(),
        _ => old == new,
    }
}

/// Fails with 42710 if a type, a table or a view has the name.
fn check_free(catalog: &Snapshot, name: &RelationName) -> Result<()> {
    if name.is_temporary() {
        return Err(Failure::unsupported("a temporary type"));
    }
    if catalog.user_type(name).is_some()
        || catalog.collection(name).is_some()
        || catalog.view(name).is_some()
    {
        Err(duplicate(SqlState::DuplicateObject, "type", name))
    } else {
        Ok(())
    }
}

async fn create(
    ddl: &DdlContext,
    name: RelationName,
    definition: &Definition,
    stop: &mut Stop,
) -> Result<Outcome> {
    check_free(&ddl.catalog(), &name)?;
    if ddl.catalog().has_relation(&name) && !matches!(definition, Definition::Composite(_)) {
        return Err(Failure::unsupported(
            "a type with the name of an index or a sequence",
        ));
    }
    let id = super::reserve(ddl, &name, stop).await?;
    let body = match definition {
        Definition::Enum(texts) => {
            let mut labels: Vec<Label> = Vec::with_capacity(texts.len());
            for (at, text) in texts.iter().enumerate() {
                if texts[..at].contains(text) {
                    let message = format!("enum label \"{text}\" is given twice");
                    return Err(Failure::new(SqlState::UniqueViolation, message));
                }
                Label::insert(&mut labels, at, text)?;
            }
            Body::Enum(Enum::new(oid::of_type(id), name.clone(), labels))
        }
        Definition::Composite(attributes) => {
            let mut fields = Vec::with_capacity(attributes.len());
            for (slot, attribute) in attributes.iter().enumerate() {
                fields.push(field(&ddl.catalog(), attribute, slot, &fields)?);
            }
            Body::Composite(Composite::new(id, &name, fields, attributes.len())?)
        }
        Definition::Domain(base, clauses) => {
            Body::Domain(domain::define(ddl, &name, base, clauses)?)
        }
    };
    let new = UserType {
        id,
        name,
        body,
        access: Access::of(ddl.context.info.role),
        comments: Default::default(),
    };
    super::insert(ddl, Object::Type(Arc::new(new))).await?;
    Ok(Outcome::Done)
}

/// A new attribute beside `others`.
fn field(
    catalog: &Snapshot,
    attribute: &Attribute,
    slot: usize,
    others: &[Field],
) -> Result<Field> {
    check_width(slot + 1)?;
    let name = fold(&attribute.name)?;
    if others.iter().any(|other| other.name == name) {
        let message = format!("column \"{name}\" specified more than once");
        return Err(Failure::new(SqlState::DuplicateColumn, message));
    }

    let declared = catalog.declared(&attribute.data_type)?.stored();
    let data_type = declared.data_type;
    if domain::collation_of(catalog, declared)?.is_some_and(|name| !is_by_code_point(&name)) {
        return Err(Failure::unsupported(
            "an attribute of a domain with this collation",
        ));
    }
    // The text of a row is read without the catalog.
    if data_type.needs_names() {
        let what = format!("an attribute of type {}", data_type.name());
        return Err(Failure::unsupported(what)
            .with_hint("Use text, and cast it where the object is needed."));
    }
    nodedb_query::check_column_type(&name, data_type)?;
    Ok(Field::new(name, slot, declared, None))
}

pub(crate) async fn rename(
    ddl: &DdlContext,
    old: &UserType,
    to: RelationName,
    stop: &mut Stop,
) -> Result<Outcome> {
    check_free(&ddl.catalog(), &to)?;
    ddl.name(vec![to.clone()], stop).await?;
    ddl.unname(vec![old.name.clone()]).await?;
    definitions::rename_type(ddl, &old.name, &to, stop).await?;
    super::routine::follow_rename(ddl, &old.name, &to, stop).await?;
    // A domain may name itself.
    let now = ddl.catalog().type_by_id(old.id).cloned();
    replace(ddl, now.as_deref().unwrap_or(old).renamed(to)?).await?;
    Ok(Outcome::Done)
}

async fn change_label(
    ddl: &DdlContext,
    old: &UserType,
    change: LabelChange,
    stop: &mut Stop,
) -> Result<Outcome> {
    let Body::Enum(own) = &old.body else {
        return Err(wrong_kind(&old.name, "an enum"));
    };
    let position = |text: &str| {
        own.position(text).ok_or_else(|| {
            let message = format!("\"{text}\" is not an existing enum label");
            Failure::new(SqlState::InvalidParameterValue, message)
        })
    };
    let taken = |text: &str| duplicate(SqlState::DuplicateObject, "enum label", text);
    let mut labels = own.labels().to_vec();
    match &change {
        LabelChange::Add {
            label,
            if_not_exists,
            beside,
        } => {
            Label::check(label)?;
            if own.position(label).is_some() {
                return exists(taken(label), *if_not_exists);
            }
            let at = match beside {
                Some((is_after, other)) => position(other)? + usize::from(*is_after),
                None => labels.len(),
            };
            Label::insert(&mut labels, at, label)?;
        }
        LabelChange::Rename(from, to) => {
            Label::check(to)?;
            labels[position(from)?].text = to.as_str().into();
            if own.position(to).is_some() {
                return Err(taken(to));
            }
        }
    }
    let changed = own.changed(old.name.clone(), labels);
    let new = UserType {
        body: Body::Enum(changed.clone()),
        ..old.clone()
    };
    match change {
        LabelChange::Add { .. } => {
            replace(ddl, new).await?;
            if !changed.renumbered().is_empty() {
                Box::pin(values::renumber(ddl, old, &changed, stop)).await?;
            }
        }
        LabelChange::Rename(..) => {
            Box::pin(values::refuse_cold(ddl, old, stop)).await?;
            definitions::replace_with_literals(ddl, new, None, stop).await?;
            Box::pin(revalidate::after_type_change(ddl, old, stop)).await?;
        }
    }
    Ok(Outcome::Done)
}

async fn change_attributes(
    ddl: &DdlContext,
    old: &UserType,
    changes: &[AttributeChange],
    stop: &mut Stop,
) -> Result<Outcome> {
    let Body::Composite(own) = &old.body else {
        return Err(wrong_kind(&old.name, "a composite type"));
    };
    if !changes
        .iter()
        .all(|own| matches!(own, AttributeChange::Rename(..)))
    {
        Box::pin(values::refuse_cold(ddl, old, stop)).await?;
    }
    let (catalog, relation) = (ddl.catalog(), &old.name);
    let (mut fields, mut slots, mut notices) = (own.fields().to_vec(), own.slots, Vec::new());
    let position =
        |fields: &[Field], name: &str| fields.iter().position(|field| field.name == name);
    let column = |name: &str| format!("column \"{name}\" of relation");
    for change in changes {
        match change {
            AttributeChange::Add(Attribute { name, .. }) | AttributeChange::Rename(_, name)
                if position(&fields, &fold(name)?).is_some() =>
            {
                return Err(duplicate(
                    SqlState::DuplicateColumn,
                    &column(&fold(name)?),
                    relation,
                ));
            }
            AttributeChange::Add(attribute) => {
                let added = field(&catalog, attribute, slots, &fields)?;
                check_nesting(&catalog, old, added.data_type)?;
                fields.push(added);
                slots += 1;
            }
            AttributeChange::SetType(attribute) => {
                let name = fold(&attribute.name)?;
                let Some(at) = position(&fields, &name) else {
                    return missing(SqlState::UndefinedColumn, &column(&name), relation, false);
                };
                check_unused(ddl, old)?;
                fields[at] = field(&catalog, attribute, fields[at].slot, &[])?;
                check_nesting(&catalog, old, fields[at].data_type)?;
            }
            AttributeChange::Drop { name, if_exists } => match position(&fields, &fold(name)?) {
                Some(at) => drop(fields.remove(at)),
                None => {
                    let skipped = missing(
                        SqlState::UndefinedColumn,
                        &column(&fold(name)?),
                        relation,
                        *if_exists,
                    )?;
                    notices.extend(skipped.into_notices());
                }
            },
            AttributeChange::Rename(from, to) => match position(&fields, &fold(from)?) {
                Some(at) => fields[at].name = fold(to)?,
                None => return missing(SqlState::UndefinedColumn, "column", &fold(from)?, false),
            },
        }
    }
    let is_retyped = changes
        .iter()
        .any(|change| matches!(change, AttributeChange::SetType(_)));
    if is_retyped || (fields.len(), slots) != (own.fields().len(), own.slots) {
        derived::refuse_other_fields(ddl, &ddl.catalog(), old, &dropped_fields(own, &fields))?;
    }
    let new = UserType {
        body: Body::Composite(Composite::new(old.id, relation, fields, slots)?),
        ..old.clone()
    };
    check_depth(&catalog, &new)?;
    definitions::replace_with_literals(ddl, new, None, stop).await?;
    Box::pin(revalidate::after_type_change(ddl, old, stop)).await?;
    Ok(Outcome::noted(notices))
}

/// Fails with 0A000 if anything but a routine uses a composite type. Stored values cannot get another type for a field.
fn check_unused(ddl: &DdlContext, own: &UserType) -> Result<()> {
    let mut users = type_use::dependents(&ddl.catalog(), &own.name).into_iter();
    match users.find(|user| !matches!(user, Address::Object(Kind::Routine, _))) {
        None => Ok(()),
        Some(user) => {
            let message = format!("cannot alter type \"{}\" because {user} uses it", own.name);
            Err(Failure::new(SqlState::FeatureNotSupported, message))
        }
    }
}

/// Fails with 42P16 for an attribute that would make a type contain itself.
fn check_nesting(catalog: &Snapshot, own: &UserType, added: DataType) -> Result<()> {
    if !values::contains(catalog, added, own) {
        return Ok(());
    }
    let message = format!(
        "composite type {} cannot be made a member of itself",
        own.name
    );
    Err(Failure::new(SqlState::InvalidTableDefinition, message))
}

/// Fails with 54001 if the new version of a composite type would make a type that contains it too deep.
fn check_depth(catalog: &Snapshot, new: &UserType) -> Result<()> {
    let after = catalog
        .clone()
        .with_object(Object::Type(Arc::new(new.clone())));
    let is_stale = |own: &Arc<UserType>| {
        own.parts()
            .iter()
            .any(|part| after.linked(part.data_type).is_some())
    };
    if !after.all_types().any(is_stale) {
        return Ok(());
    }
    let message = format!("rows can be nested at most {ROW_DEPTH_MAX} levels deep");
    Err(Failure::new(SqlState::StatementTooComplex, message))
}

/// Deletes a composite type's attribute or a domain's constraint, as part of a cascading drop. `of` is the containing
/// type, and must be locked. Returns notices about any views that are dropped too.
pub async fn delete_part(
    ddl: &DdlContext,
    of: &RelationName,
    (part, name): (Part, &str),
    stop: &mut Stop,
) -> Result<Vec<Failure>> {
    let Some(mut changed) = ddl.catalog().user_type(of).map(|own| UserType::clone(own)) else {
        return Ok(Vec::new());
    };
    match (&mut changed.body, part) {
        (Body::Composite(own), Part::Column) => {
            let mut fields = own.fields().to_vec();
            fields.retain(|field| field.name != name);
            *own = Composite::new(changed.id, of, fields, own.slots)?;
            let dropped = Address::OfType(of.clone(), part, name.to_owned());
            return definitions::replace_with_literals(ddl, changed, Some(&dropped), stop).await;
        }
        (Body::Domain(own), Part::Constraint) => own.checks.retain(|check| check.name != name),
        _ => {}
    }
    replace(ddl, changed).await.map(|()| Vec::new())
}

/// The positions of the attributes that are not among `kept`, or have another type there.
fn dropped_fields(old: &Composite, kept: &[Field]) -> Vec<usize> {
    let before = old.fields();
    let is_dropped = |at: &usize| {
        kept.iter()
            .all(|field| (field.slot, field.data_type) != (before[*at].slot, before[*at].data_type))
    };
    (0..before.len()).filter(is_dropped).collect()
}

/// Validates the composite types that have lost attributes through `DROP … CASCADE`, with the same checks as
/// `ALTER TYPE … DROP ATTRIBUTE` (C1). `before` is the catalog at the start of the statement. Call it last, because the
/// statement may also drop the tables that use these types.
pub async fn check_cascaded(
    ddl: &DdlContext,
    before: &Arc<Snapshot>,
    stop: &mut Stop,
) -> Result<()> {
    let changes = ddl
        .command
        .transaction
        .schema
        .since(ddl.command.transaction_ref.command);
    if !changes
        .iter()
        .any(|change| matches!(change, Change::DropObject(_)))
    {
        return Ok(());
    }
    let now = ddl.catalog();
    for change in &changes {
        if let Change::PutObject(Object::Type(changed)) = change
            && let (Some(old), Some(new)) =
                (before.type_by_id(changed.id), now.type_by_id(changed.id))
            && let (Body::Composite(all), Body::Composite(kept)) = (&old.body, &new.body)
            && kept.fields().len() < all.fields().len()
        {
            if ddl.has_catalog_changed() {
                // A table may have come to use the type before it was locked.
                let users = |catalog: &Snapshot| type_use::dependents(catalog, &old.name);
                let known = users(before);
                if !users(&now).iter().all(|user| known.contains(user)) {
                    return Err(ddl.outdated());
                }
            }
            derived::refuse_other_fields(ddl, before, old, &dropped_fields(all, &kept.fields()))?;
            revalidate::after_type_change(ddl, old, stop).await?;
        }
    }
    Ok(())
}
