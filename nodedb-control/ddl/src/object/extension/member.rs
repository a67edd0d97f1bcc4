//! The members of an extension that consists of scripts: which objects become one, and what a member forbids.

use std::collections::BTreeSet;

use nodedb_expr::extension::{Member, Scripted};
use nodedb_expr::oid::{sequence_of_oid, table_oid};
use nodedb_sql::name::fold;
use nodedb_sql::statement::collation::{Action as CollationAction, CollationStatement};
use nodedb_sql::statement::comment::Subject;
use nodedb_sql::statement::object::ObjectStatement;
use nodedb_sql::statement::schema::SchemaStatement;
use nodedb_sql::statement::sequence::{Action, SequenceStatement};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::dependency::Address;
use nodedb_transaction::catalog::object::{Kind, membership};
use nodedb_types::{Failure, Result, SqlState};

use super::{lock_own, redefine};
use crate::cascade;
use crate::change::{DdlContext, Outcome, missing};
use crate::object::routine;
use crate::stop::Stop;

/// The kinds of `sys.objects` that dumps leave to their extension.
const KINDS: [&str; 7] = [
    "cast",
    "collation",
    "function",
    "operator",
    "text search configuration",
    "type",
    "view",
];

fn not_a_member(what: &str, extension: &str) -> Failure {
    let message = format!("{what} is not a member of extension \"{extension}\"");
    Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
}

/// Fails with 0A000 for an object that cannot belong to an extension.
fn check_kind(catalog: &Snapshot, address: &Address) -> Result<()> {
    let is_allowed = match address {
        Address::Object(kind, _) => KINDS.contains(&kind.name()),
        Address::Table(name) => !catalog.collection(name).is_some_and(|own| own.is_topic()),
        _ => true,
    };
    if is_allowed && !address.is_temporary() {
        return Ok(());
    }
    Err(Failure::unsupported(format!(
        "{} in an extension",
        address.describe(catalog)
    )))
}

/// Returns the members after a script: the old ones that still exist, and what the script has created.
pub(super) fn after_script(ddl: &DdlContext, own: &Scripted) -> Result<BTreeSet<Member>> {
    // In this order, because the transaction also sees what others have committed meanwhile.
    let (catalog, committed) = (ddl.catalog(), ddl.worker().catalog.load());
    let mut others = BTreeSet::from_iter(membership::candidates(&committed).map(|own| own.0));
    others.extend(own.before_script.iter().flat_map(|all| all.iter()));
    membership::candidates(&catalog)
        .filter(|(member, _)| own.members.contains(member) || !others.contains(member))
        .map(|(member, address)| check_kind(&catalog, &address).map(|()| member))
        .collect()
}

/// Returns the member with this OID, for `pg_extension_config_dump`.
pub(super) fn dumped(catalog: &Snapshot, own: &Scripted, oid: i64) -> Result<Member> {
    let table = catalog.all_collections().find(|own| table_oid(own) == oid);
    let table = table.map(|own| Member::Object(own.first_id()));
    let found = table.or_else(|| sequence_of_oid(oid).map(Member::Sequence));
    found
        .filter(|member| own.members.contains(member))
        .ok_or_else(|| {
            let message = format!("OID {oid} is not a table or a sequence of the extension");
            Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
        })
}

/// Returns the object that a statement of a script creates, replaces or finds to exist. `None` outside of a script.
pub fn target(statement: &SchemaStatement, catalog: &Snapshot) -> Result<Option<Address>> {
    if membership::running(catalog).is_none() {
        return Ok(None);
    }
    let relation = match statement {
        SchemaStatement::CreateTable(own) => &own.name,
        SchemaStatement::CreateView(own) => &own.name,
        SchemaStatement::CreateMaterializedView(own) => &own.name,
        SchemaStatement::Sequence(SequenceStatement {
            name,
            action: Action::Create { .. },
            ..
        }) => name,
        SchemaStatement::CreateSchema { name, .. } => {
            return Ok(Some(Address::Schema(fold(name)?)));
        }
        SchemaStatement::Object(ObjectStatement::Collation(CollationStatement {
            name,
            action: CollationAction::Create { .. },
        })) => {
            return Ok(Some(Address::Object(
                Kind::Collation,
                catalog.new_relation(name)?,
            )));
        }
        _ => return Ok(None),
    };
    Ok(Some(Address::Table(catalog.new_relation(relation)?)))
}

/// Fails with 55000 if a script has replaced an object of somebody else, or takes it for its own. Its owner could change it
/// later, and so run code as the users of the extension (S3). `committed` is the newest committed catalog.
pub fn check_own(catalog: &Snapshot, committed: &Snapshot, target: Address) -> Result<()> {
    let Some((extension, own)) = membership::running(catalog) else {
        return Ok(());
    };
    let target = match target {
        Address::Table(name) => membership::relation_at(catalog, name),
        other => other,
    };
    let Some(member) = membership::member_at(catalog, &target) else {
        return Ok(());
    };
    let is_older = own
        .before_script
        .as_ref()
        .is_some_and(|all| all.contains(&member))
        || membership::member_at(committed, &target) == Some(member);
    if is_older && !own.members.contains(&member) {
        return Err(not_a_member(&target.describe(catalog), &extension.name)
            .with_detail("An extension may replace or reuse only its own objects."));
    }
    Ok(())
}

/// Fails with 2BP01 if one of `targets` is a member of an extension that is not among them.
pub(crate) fn check_droppable(catalog: &Snapshot, targets: &[Address]) -> Result<()> {
    for target in targets {
        let extension = membership::extension_of(catalog, target).map(membership::address);
        if let Some(extension) = extension.filter(|own| !targets.contains(own)) {
            let what = target.describe(catalog);
            let message = format!("cannot drop {what} because {extension} requires it");
            return Err(Failure::new(SqlState::DependentObjectsStillExist, message)
                .with_hint(format!("You can drop {extension} instead.")));
        }
    }
    Ok(())
}

/// Finds an object of the current role.
fn find_own(ddl: &DdlContext, subject: &Subject) -> Result<Address> {
    let catalog = ddl.catalog();
    let (kind, name) = match subject {
        Subject::Table(name)
        | Subject::View(name)
        | Subject::MaterializedView(name)
        | Subject::Sequence(name) => {
            let name = catalog.relation(name)?;
            let address = membership::relation_at(&catalog, name.clone());
            if membership::member_at(&catalog, &address).is_none() {
                return Err(nodedb_expr::name::no_relation(&name.wanted()));
            }
            return ddl.owns_relation(&name).map(|()| address);
        }
        Subject::Schema(name) => {
            let name = fold(name)?;
            match catalog.schema(&name) {
                Some(schema) => ddl.owns(&schema.access, "schema", &name)?,
                None => missing(SqlState::InvalidSchemaName, "schema", &name, false).map(drop)?,
            }
            return Ok(Address::Schema(name));
        }
        Subject::Routine(signature) => (Kind::Routine, routine::find(ddl, signature)?.key()),
        Subject::Type(name) | Subject::Domain(name) => (Kind::Type, catalog.type_name(name)?),
        Subject::Collation(name) => (Kind::Collation, catalog.object_name(Kind::Collation, name)?),
        Subject::Configuration(name) => (
            Kind::Configuration,
            catalog.object_name(Kind::Configuration, name)?,
        ),
        _ => {
            return Err(Failure::unsupported(
                "this kind of object in ALTER EXTENSION",
            ));
        }
    };
    let object = catalog.object(kind, &name);
    let object = object.ok_or_else(|| crate::object::undefined(ddl, kind, &name))?;
    ddl.owns(object.header().access, kind.name(), &name)?;
    Ok(Address::of(object))
}

/// Runs `ALTER EXTENSION … ADD`, or `DROP`. The role must own the extension and the object.
pub(super) async fn change(
    ddl: &DdlContext,
    name: &str,
    (subject, is_added): (&Subject, bool),
    stop: &mut Stop,
) -> Result<Outcome> {
    let Some(old) = lock_own(ddl, name, stop).await? else {
        return missing(SqlState::UndefinedObject, "extension", name, false);
    };
    let Some(mut new) = old.scripted.clone() else {
        return Err(Failure::unsupported(
            "changing the members of a built-in extension",
        ));
    };
    let address = find_own(ddl, subject)?;
    cascade::lock_all(ddl, || vec![address.clone()], stop).await?;
    let (address, catalog) = (find_own(ddl, subject)?, ddl.catalog());
    let what = address.describe(&catalog);
    let member = membership::member_at(&catalog, &address).ok_or_else(|| ddl.outdated())?;
    if is_added {
        check_kind(&catalog, &address)?;
        let other = membership::scripted(&catalog).find(|(_, own)| own.members.contains(&member));
        let message = match other {
            Some((other, _)) => Some(format!(
                "{what} is already a member of extension \"{}\"",
                other.name
            )),
            None => (address == Address::Schema(old.name.schema().to_owned())).then(|| {
                format!(
                    "cannot add {what} to extension \"{name}\" because it contains the extension"
                )
            }),
        };
        if let Some(message) = message {
            return Err(Failure::new(
                SqlState::ObjectNotInPrerequisiteState,
                message,
            ));
        }
        new.members.insert(member);
    } else if new.members.remove(&member) {
        new.dumped.retain(|(table, _)| *table != member);
    } else {
        return Err(not_a_member(&what, name));
    }
    redefine(ddl, &old, |own| own.scripted = Some(new)).await?;
    Ok(Outcome::Done)
}

/// Gives the extensions of a copied database the ids that their sequences have in the copy.
pub(crate) async fn follow_copy(ddl: &DdlContext, template: &Snapshot) -> Result<()> {
    let catalog = ddl.catalog();
    let copied = |member: &Member| match member {
        Member::Sequence(id) => {
            let name = &template.sequence_by_id(*id)?.definition.name;
            Some(Member::Sequence(catalog.sequence(name)?.definition.id))
        }
        other => Some(*other),
    };
    for (old, scripted) in membership::scripted(template) {
        let dumped = scripted.dumped.iter();
        let new = Scripted {
            members: scripted.members.iter().filter_map(copied).collect(),
            dumped: dumped
                .filter_map(|(own, text)| Some((copied(own)?, text.clone())))
                .collect(),
            ..scripted.clone()
        };
        redefine(ddl, old, |own| own.scripted = Some(new)).await?;
    }
    Ok(())
}
