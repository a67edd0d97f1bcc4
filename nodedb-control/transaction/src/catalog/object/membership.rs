//! Which objects belong to an extension that consists of scripts.
//!
//! An extension and its members are dropped together, so each depends on the other. These edges count only for a drop.
//! While a script of the extension runs, it may drop members, so they are left out then.

use nodedb_expr::extension::{Extension, Member, Scripted};
use nodedb_types::RelationName;

use super::{Kind, Object};
use crate::catalog::Snapshot;
use crate::catalog::dependency::Address;

/// Iterates over the installed extensions that consist of scripts.
pub fn scripted(catalog: &Snapshot) -> impl Iterator<Item = (&Extension, &Scripted)> {
    catalog
        .objects_of(Kind::Extension)
        .filter_map(|object| match object {
            Object::Extension(own) => Some((&**own, own.scripted.as_ref()?)),
            _ => None,
        })
}

/// Returns the extension whose script this transaction is running.
pub fn running(catalog: &Snapshot) -> Option<(&Extension, &Scripted)> {
    scripted(catalog).find(|(_, own)| own.before_script.is_some())
}

/// Iterates over all schemas, tables, objects and sequences, except for extensions and what is temporary.
pub fn candidates(catalog: &Snapshot) -> impl Iterator<Item = (Member, Address)> {
    let schemas = catalog.all_namespaces().into_iter();
    let schemas = schemas.map(|own| {
        (
            Member::Schema(own.id),
            Address::Schema(own.name.to_string()),
        )
    });
    let tables = catalog.all_collections();
    let tables = tables.map(|own| {
        (
            Member::Object(own.first_id()),
            Address::Table(own.name.clone()),
        )
    });
    let objects = catalog
        .all_objects()
        .filter(|own| own.header().kind != Kind::Extension);
    let objects = objects.map(|own| (Member::Object(own.header().id), Address::of(own)));
    let sequences = catalog.all_sequences().map(|own| &own.definition);
    let sequences = sequences.map(|own| {
        (
            Member::Sequence(own.id),
            Address::Sequence(own.name.clone()),
        )
    });
    let all = schemas.chain(tables).chain(objects).chain(sequences);
    all.filter(|(_, address)| !address.is_temporary())
}

/// Returns the id of an object, unless it is missing or only a part of another.
pub fn member_at(catalog: &Snapshot, address: &Address) -> Option<Member> {
    Some(match address {
        Address::Schema(name) => Member::Schema(catalog.schema(name)?.id),
        Address::Table(name) => Member::Object(catalog.collection(name)?.first_id()),
        Address::Sequence(name) => Member::Sequence(catalog.sequence(name)?.definition.id),
        Address::Object(kind, name) => Member::Object(catalog.object(*kind, name)?.header().id),
        Address::Part(..) | Address::OfType(..) => return None,
    })
}

/// Returns the address of the table, view or sequence with this name.
pub fn relation_at(catalog: &Snapshot, name: RelationName) -> Address {
    match catalog.relation_object(&name) {
        Some(object) => Address::of(object),
        None if catalog.sequence(&name).is_some() => Address::Sequence(name),
        None => Address::Table(name),
    }
}

/// Returns the extension that has this member, unless it is running a script.
pub fn extension_of<'a>(catalog: &'a Snapshot, address: &Address) -> Option<&'a Extension> {
    let mut all = scripted(catalog).peekable();
    let member = all.peek().and_then(|_| member_at(catalog, address))?;
    let found = all.find(|(_, own)| own.before_script.is_none() && own.members.contains(&member));
    found.map(|(extension, _)| extension)
}

pub fn address(extension: &Extension) -> Address {
    Address::Object(Kind::Extension, extension.name.clone())
}

/// Returns the members of the extension at `address`, or none for any other object. The sequence of a column is left out,
/// because it is dropped with its table.
pub fn members(catalog: &Snapshot, address: &Address) -> Vec<Address> {
    let Some((_, own)) = scripted(catalog).find(|(own, _)| self::address(own) == *address) else {
        return Vec::new();
    };
    let goes_with_table = |member: &Member| {
        let Member::Sequence(id) = member else {
            return false;
        };
        let owner = catalog
            .sequence_by_id(*id)
            .and_then(|own| own.definition.owner);
        let table = owner.and_then(|owner| catalog.collection_by_id(owner.collection));
        table.is_some_and(|table| own.members.contains(&Member::Object(table.first_id())))
    };
    candidates(catalog)
        .filter(|(member, _)| own.members.contains(member) && !goes_with_table(member))
        .map(|(_, address)| address)
        .collect()
}

/// Returns what must be dropped with an object because of extensions: the extension of a member, or the members of an
/// extension and the extensions that require it.
pub(in crate::catalog) fn dependents(catalog: &Snapshot, of: &Address) -> Vec<Address> {
    let Address::Object(Kind::Extension, name) = of else {
        return Vec::from_iter(extension_of(catalog, of).map(address));
    };
    let requiring =
        scripted(catalog).filter(|(_, own)| own.requires.iter().any(|own| *own == **name));
    let requiring = requiring.map(|(extension, _)| address(extension));
    requiring.chain(members(catalog, of)).collect()
}
