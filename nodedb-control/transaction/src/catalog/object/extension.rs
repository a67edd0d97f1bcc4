//! The stored form of an extension, and the extensions of a snapshot.

use std::sync::Arc;

use nodedb_bridge::op::inverted::{self, Class};
use nodedb_expr::extension::{Extension, Member, PLPGSQL, POSTGIS, Package, Scripted};
use nodedb_expr::routine::{Declared, Language};
use nodedb_types::{
    Collection, CollectionId, Index, NamespaceId, RelationName, RoleId, SequenceId,
};
use serde_json::{Map, Value as Json, json};

use super::entry::{Entry, Namespace, OnDrop, Ownership, Rules};
use super::{Header, Kind, Object, Stored};
use crate::catalog::Snapshot;
use crate::catalog::dependency::{Address, Part};

pub(super) static ENTRY: Entry<Extension> = Entry {
    rules: Rules {
        name: "extension",
        namespace: Namespace::Database,
        has_name_lock: false,
        ownership: Ownership::Custom,
        dependents: |catalog, name| dependents(catalog, name),
        on_drop: OnDrop::Tombstone(tombstone),
    },
    header,
    access_mut: |own| &mut own.access,
    requires: |_, _| false,
    source: |_| None,
    encode,
    decode,
};

fn header(extension: &Extension) -> Header<'_> {
    Header {
        kind: Kind::Extension,
        id: extension.id(),
        name: &extension.name,
        access: &extension.access,
    }
}

/// Adds the extension's fields to the JSON `definition`. Returns an empty string, because an extension has no source text.
fn encode<'a>(extension: &'a Extension, definition: &mut Map<String, Json>) -> &'a str {
    definition.insert("comment".to_owned(), json!(extension.comment));
    definition.insert("dropped".to_owned(), json!(extension.is_dropped));
    if let Some(own) = &extension.scripted {
        let dumped = own.dumped.iter();
        let dumped = dumped.map(|(member, condition)| json!([member_json(member), condition]));
        let scripted = json!({
            "version": own.version,
            "relocatable": own.is_relocatable,
            "requires": own.requires,
            "members": Vec::from_iter(own.members.iter().map(member_json)),
            "dumped": Vec::from_iter(dumped),
        });
        definition.insert("scripted".to_owned(), scripted);
    }
    ""
}

fn member_json(member: &Member) -> Json {
    match member {
        Member::Schema(id) => json!(["schema", id.0]),
        Member::Sequence(id) => json!(["sequence", id.0]),
        Member::Object(id) => json!(["object", id.0]),
    }
}

fn decode_member(stored: &Json) -> Option<Member> {
    let id = u32::try_from(stored[1].as_u64()?).ok()?;
    match stored[0].as_str()? {
        "schema" => Some(Member::Schema(NamespaceId(id))),
        "sequence" => Some(Member::Sequence(SequenceId(id))),
        "object" => Some(Member::Object(CollectionId(id))),
        _ => None,
    }
}

fn decode_scripted(id: CollectionId, stored: &Json) -> Option<Scripted> {
    let text = |own: &Json| own.as_str().map(str::to_owned);
    let list = |name: &str| stored[name].as_array().map(|all| all.iter());
    let dumped = |own: &Json| decode_member(&own[0]).zip(text(&own[1]));
    Some(Scripted {
        id,
        version: text(&stored["version"])?,
        is_relocatable: stored["relocatable"].as_bool()?,
        requires: list("requires")?.map(text).collect::<Option<_>>()?,
        members: list("members")?.map(decode_member).collect::<Option<_>>()?,
        dumped: list("dumped")?.map(dumped).collect::<Option<_>>()?,
        before_script: None,
    })
}

fn decode(stored: Stored<'_>) -> Option<Object> {
    let definition = stored.definition;
    let mut own = match definition.get("scripted") {
        Some(scripted) => {
            let scripted = decode_scripted(stored.id, scripted)?;
            Extension::of_scripts(stored.name, stored.access, scripted)
        }
        None => Extension {
            access: stored.access,
            ..Extension::new(
                Package::named(&stored.name)?,
                stored.name.schema(),
                RoleId::OWNER,
            )
        },
    };
    own.comment = definition.get("comment")?.as_str().map(str::to_owned);
    own.is_dropped = definition.get("dropped")?.as_bool()?;
    Some(Object::Extension(Arc::new(own)))
}

/// `plpgsql` is installed unless a row says that it is dropped.
fn tombstone(catalog: &Snapshot, name: &RelationName) -> Option<Object> {
    let mut all = catalog.extensions().into_iter();
    let language = all.find(|own| own.package.name == &**name && *own.package == PLPGSQL)?;
    let mut dropped = Arc::unwrap_or_clone(language);
    dropped.is_dropped = true;
    Some(Object::Extension(Arc::new(dropped)))
}

impl Snapshot {
    pub fn extensions(&self) -> Vec<Arc<Extension>> {
        installed(self.objects_of(Kind::Extension))
    }

    pub fn extension(&self, name: &str) -> Option<Arc<Extension>> {
        self.extensions().into_iter().find(|own| *own.name == *name)
    }

    /// Whether an installed extension has a relation of this name, such as `spatial_ref_sys`.
    pub fn is_extension_relation(&self, name: &RelationName) -> bool {
        let is_home = |own: &Arc<Extension>| {
            own.package.id == POSTGIS.id && own.name.schema() == name.schema()
        };
        POSTGIS.relations.contains(&&**name) && self.extensions().iter().any(is_home)
    }
}

/// The definitions that call a function of an extension, read one of its relations, have one of its types, or are
/// written in its language.
fn dependents(catalog: &Snapshot, name: &str) -> Vec<Address> {
    let Some(package) = Package::named(name) else {
        return Vec::new();
    };
    let names = [package.functions, package.relations].concat();
    let mut all = crate::catalog::routines::callers(catalog, package.id, &names);
    let has_type =
        |declared: &Declared| matches!(declared, Declared::Is(of) if package.has_type(*of));
    let routines = catalog.all_routines().filter(|routine| {
        let mut types = routine
            .parameters
            .iter()
            .map(|parameter| &parameter.declared);
        *package == PLPGSQL && routine.language == Language::PlPgSql
            || has_type(&routine.returns)
            || types.any(has_type)
    });
    all.extend(routines.map(|routine| Address::Object(Kind::Routine, routine.key())));
    for table in catalog.all_collections() {
        let columns = table
            .shown()
            .filter(|(_, column)| package.has_type(column.data_type));
        all.extend(columns.map(|(_, column)| match table.materialized {
            Some(_) => Address::Table(table.name.clone()),
            None => Address::part(&table.name, Part::Column, &column.name),
        }));
        let indexes = catalog
            .indexes_of(table.id)
            .filter(|index| needs(table, index, package));
        all.extend(indexes.map(|index| Address::part(&table.name, Part::Index, &index.name)));
    }
    let views = catalog.stored_queries();
    let views = views.filter(|view| view.columns.iter().any(|(_, of)| package.has_type(*of)));
    all.extend(views.map(|view| catalog.address_of_query(view)));
    all
}

/// Whether `index` has an operator class of `package`.
fn needs(table: &Collection, index: &Index, package: &Package) -> bool {
    let is_of_package = |(class, at): (&Class, &usize)| {
        class.extension(&index.method, table.columns[*at].data_type) == Some(package.name)
    };
    inverted::is_its(index)
        && Class::of_columns(table, index)
            .is_ok_and(|classes| classes.iter().zip(&index.columns).any(is_of_package))
}

/// The extensions that are installed, given those that are stored.
fn installed<'a>(stored: impl Iterator<Item = &'a Object>) -> Vec<Arc<Extension>> {
    let stored = stored.filter_map(|object| match object {
        Object::Extension(extension) => Some(extension.clone()),
        _ => None,
    });
    let mut all: Vec<_> = stored.collect();
    if all.iter().all(|extension| *extension.package != PLPGSQL) {
        all.push(Arc::new(Extension::new(
            &PLPGSQL,
            "pg_catalog",
            RoleId::OWNER,
        )));
    }
    all.retain(|extension| !extension.is_dropped);
    all.sort_by_key(|extension| match &extension.scripted {
        Some(own) => (own.id, std::cmp::Reverse(own.id)),
        None => (CollectionId(0), std::cmp::Reverse(extension.id())),
    });
    all
}
