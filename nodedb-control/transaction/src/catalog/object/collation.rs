//! The stored form of a collation, and the definitions that use one.

use std::sync::Arc;

use nodedb_expr::collation::{UserCollation, checked_collation, is_built_in, resolve, written};
use nodedb_expr::name::{name_parts, qualified};
use nodedb_sql::print::Edits;
use nodedb_types::{Collection, DataType, RelationName, Result};
use serde_json::{Map, Value as Json, json};
use sqlparser::ast::{Expr, ObjectName};

use super::entry::{Entry, Namespace, OnDrop, Ownership, Rules};
use super::{Header, Kind, Object, Stored};
use crate::catalog::Snapshot;
use crate::catalog::dependency::{Address, Part};
use crate::catalog::mentions::Mentions;
use crate::catalog::model;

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

    /// Looks up a collation along the search path, and returns its stored name. Fails with 42501 or 42704.
    pub fn collation_name(&self, written: &ObjectName) -> Result<String> {
        resolve(written, self.collations(), self.path(), |schema| {
            self.check_uses(Some(schema))
        })
    }

    /// Returns what a column or a domain of the type `of` stores for a `COLLATE` clause. See [`checked_collation`].
    pub fn declared_collation(&self, written: &ObjectName, of: DataType) -> Result<Option<String>> {
        checked_collation(self.collation_name(written)?, of, |name| {
            self.order_of(name)
        })
    }

    /// Adds the schema to the name of each user-defined collation in an expression, before it is stored (Q2).
    pub fn with_collation_schemas(&self, expression: Expr) -> Result<Expr> {
        let mut edits = Edits::default();
        Edits::default().text_with(&expression, &mut |part| {
            if let Expr::Collate { collation, .. } = part
                && let [only] = name_parts(collation).ok()?[..]
            {
                let stored = self.collation_name(collation).ok();
                let full = written(&stored.filter(|own| !is_built_in(own))?);
                edits.names.insert(
                    only.span.start,
                    name_parts(&full).ok()?.into_iter().cloned().collect(),
                );
            }
            None
        });
        if edits.names.is_empty() {
            Ok(expression)
        } else {
            nodedb_sql::parse::expression(&edits.text(&expression))
        }
    }

    /// Returns the built-in collation that stands behind a stored name, if a user has created that collation.
    pub fn order_of(&self, stored: &str) -> Option<String> {
        self.collations()
            .find(|own| own.is_stored_as(stored))
            .map(|own| own.order.clone())
    }
}

fn dependents(catalog: &Snapshot, name: &RelationName) -> Vec<Address> {
    let name = &qualified(name);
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
    for own in &table.properties.embeddings {
        if model::expression(table, own).is_some_and(uses) {
            all.push(model::address(table, own));
        }
    }
    let checks = table.checks.iter().filter(|check| uses(&check.condition));
    all.extend(checks.map(|check| part(Part::Constraint, &check.name)));
    let masks = table.declared_masks().filter(|(_, text)| uses(text));
    all.extend(masks.map(|(at, _)| part(Part::Mask, &table.columns[at].name)));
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
