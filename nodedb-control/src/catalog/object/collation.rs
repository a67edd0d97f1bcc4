//! The stored form of a collation, and the definitions that use one.

use std::sync::Arc;

use nodedb_expr::collation::{UserCollation, check_written, is_alias_of_itself};
use nodedb_types::{Collection, RelationName, Result};
use serde_json::{Map, Value as Json, json};

use super::entry::{Entry, Namespace, OnDrop, Ownership, Rules};
use super::{Header, Kind, Object, Stored};
use crate::catalog::Snapshot;
use crate::catalog::dependency::{Address, Part};
use crate::catalog::mentions::Mentions;

pub(super) static ENTRY: Entry<UserCollation> = Entry {
    rules: Rules {
        name: "collation",
        namespace: Namespace::Schema,
        has_name_lock: true,
        ownership: Ownership::OwnerOnly,
        dependents,
        on_drop: OnDrop::Delete,
    },
    header,
    access_mut: |own| &mut own.access,
    requires: |_, _| false,
    source: |_| None,
    encode,
    decode,
};

fn header(own: &UserCollation) -> Header<'_> {
    Header {
        kind: Kind::Collation,
        id: own.id,
        name: &own.name,
        access: &own.access,
    }
}

fn encode<'a>(own: &'a UserCollation, definition: &mut Map<String, Json>) -> &'a str {
    definition.insert("comment".to_owned(), json!(own.comment));
    &own.order
}

fn decode(stored: Stored<'_>) -> Option<Object> {
    Some(Object::Collation(Arc::new(UserCollation {
        id: stored.id,
        name: stored.name,
        order: stored.source.to_owned(),
        access: stored.access,
        comment: stored.definition["comment"].as_str().map(str::to_owned),
    })))
}

impl Snapshot {
    /// Iterates over the collations that users have created.
    pub fn collations(&self) -> impl Iterator<Item = &Arc<UserCollation>> {
        self.objects_of(Kind::Collation)
            .filter_map(|object| match object {
                Object::Collation(own) => Some(own),
                _ => None,
            })
    }

    /// Fails with 42501 or 42704 unless the role can name a collation in this way. See [`check_written`].
    pub fn check_collation(&self, written: &sqlparser::ast::ObjectName) -> Result<()> {
        check_written(written, self.collations(), |schema| {
            self.check_uses(Some(schema))
        })
    }

    /// Returns the built-in collation that stands behind `name`, if a user has created that name in any schema.
    pub fn order_of(&self, name: &str) -> Option<String> {
        self.collations()
            .find(|own| *own.name == *name)
            .map(|own| own.order.clone())
    }
}

fn dependents(catalog: &Snapshot, name: &RelationName) -> Vec<Address> {
    if catalog
        .order_of(name)
        .is_some_and(|order| is_alias_of_itself(name, &order))
    {
        return Vec::new();
    }
    let uses = |text: &str| Mentions::of(text).collations.contains(&**name);
    let views = catalog.stored_queries().filter(|view| uses(&view.query));
    let mut all = Vec::from_iter(views.map(|view| catalog.address_of_query(view)));
    let routines = catalog
        .all_routines()
        .filter(|own| own.bound_texts().any(uses));
    all.extend(routines.map(|own| Address::Object(Kind::Routine, own.key())));
    for own in catalog.all_types() {
        let Some(domain) = own.as_domain() else {
            continue;
        };
        let checks = domain.checks.iter().filter(|check| uses(&check.condition));
        all.extend(
            checks.map(|check| {
                Address::OfType(own.name.clone(), Part::Constraint, check.name.clone())
            }),
        );
        if domain.collation.as_deref() == Some(&**name)
            || domain.default.as_deref().is_some_and(uses)
        {
            all.push(Address::Object(Kind::Type, own.name.clone()));
        }
    }
    let views = catalog.all_views().filter(|view| !view.triggers.is_empty());
    for table in catalog
        .all_collections()
        .cloned()
        .chain(views.map(|view| Arc::new(view.as_table())))
    {
        all.extend(parts_of(catalog, &table, name, &uses));
    }
    all
}

/// The parts of a table that have the collation `name`, or a text for which `uses` is true.
fn parts_of(
    catalog: &Snapshot,
    table: &Collection,
    name: &str,
    uses: &dyn Fn(&str) -> bool,
) -> Vec<Address> {
    let part = |part, name: &str| Address::part(&table.name, part, name);
    let is_computed = |at: &usize| table.columns[*at].default.as_deref().is_some_and(uses);
    let has_column = table
        .columns
        .iter()
        .any(|own| own.collation.as_deref() == Some(name));
    if table
        .defining_view()
        .is_some_and(|view| has_column || uses(&view.query))
        || table.partition_key().iter().any(is_computed)
    {
        return vec![Address::Table(table.name.clone())];
    }
    let mut all = Vec::new();
    for (at, column) in table.shown() {
        if column.collation.as_deref() == Some(name) || column.is_generated && is_computed(&at) {
            all.push(part(Part::Column, &column.name));
        } else if is_computed(&at) {
            all.push(part(Part::Default, &column.name));
        }
    }
    for index in catalog.indexes_of(table.id) {
        let mut hidden = index
            .columns
            .iter()
            .filter(|at| table.columns[**at].is_hidden);
        if hidden.any(is_computed) || index.condition.as_deref().is_some_and(uses) {
            all.push(part(Part::Index, &index.name));
        }
    }
    let checks = table.checks.iter().filter(|check| uses(&check.condition));
    all.extend(checks.map(|check| part(Part::Constraint, &check.name)));
    let policies = table.policies.all.iter();
    let policies = policies.filter(|own| {
        own.using
            .iter()
            .chain(&own.check)
            .any(|own| uses(&own.text))
    });
    all.extend(policies.map(|own| part(Part::Policy, &own.name)));
    let triggers = table
        .triggers
        .iter()
        .filter(|own| own.condition.as_deref().is_some_and(uses));
    all.extend(triggers.map(|own| part(Part::Trigger, &own.name)));
    all
}
