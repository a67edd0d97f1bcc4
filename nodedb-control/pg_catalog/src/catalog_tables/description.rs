//! `pg_description` and the lookups of the functions that read comments.

use std::sync::Arc;

use nodedb_expr::catalog::Catalog;
use nodedb_expr::oid::{
    check_oid, collection_oid, constraint_oid, index_oid, key_index_oid, namespace_oid,
    reference_oid, sequence_oid, table_oid, unique_oid,
};
use nodedb_types::comment::{Comments, Described};

use super::{Row, Snapshot, Table, named};

/// A `COMMENT ON` text, with its object identified as in `pg_description`.
pub struct Description {
    pub object: i64,
    /// The `pg_catalog` table that lists the object of this `COMMENT`, such as `pg_class` for a table.
    pub class: &'static str,
    /// For a `COMMENT ON COLUMN`, the column's one-based number in its table. 0 for a comment on any other object.
    pub column: i32,
    pub text: String,
}

pub(super) static TABLES: &[Table] = &[
    named("pg_description", |snapshot| rows(snapshot, false)),
    named("pg_shdescription", |snapshot| rows(snapshot, true)),
];

const DATABASE: &str = "pg_database";
const ROLE: &str = "pg_authid";
const RELATION: &str = "pg_class";
const NAMESPACE: &str = "pg_namespace";
const TYPE: &str = "pg_type";
const TRIGGER: &str = "pg_trigger";
const EXTENSION: &str = "pg_extension";
const CONSTRAINT: &str = "pg_constraint";

/// Returns all comments on the objects in the catalog.
pub fn descriptions(catalog: &Arc<dyn Catalog>) -> Vec<Description> {
    let mut all = Vec::new();
    let mut add = |comments: &Comments, place: &dyn Fn(&Described) -> Option<Place>| {
        for (what, text) in comments {
            if let Some((object, class, column)) = place(what) {
                all.push(Description {
                    object,
                    class,
                    column,
                    text: text.clone(),
                });
            }
        }
    };
    for collection in catalog.collections() {
        add(&collection.comments, &|what| place_in(&collection, what));
        for index in catalog.indexes(collection.id) {
            add(&index.comments, &|what| match what {
                Described::Key => Some((unique_oid(&index), CONSTRAINT, 0)),
                _ => Some((index_oid(&index), RELATION, 0)),
            });
        }
    }
    for (_, trigger) in super::trigger::all(catalog) {
        let comments = trigger
            .comment
            .iter()
            .map(|text| (Described::Object, text.clone()));
        add(&comments.collect(), &|_| {
            Some((collection_oid(trigger.id), TRIGGER, 0))
        });
    }
    for view in catalog.views() {
        add(&view.comments, &|what| match what {
            Described::Column(at) => Some((collection_oid(view.id), RELATION, *at as i32 + 1)),
            _ => Some((collection_oid(view.id), RELATION, 0)),
        });
    }
    for own in catalog.user_types() {
        add(&own.comments, &|what| match what {
            Described::Constraint(name) => {
                let at = own
                    .as_domain()?
                    .checks
                    .iter()
                    .position(|check| check.name == *name)?;
                Some((
                    nodedb_expr::oid::domain_check_oid(own.id, at),
                    CONSTRAINT,
                    0,
                ))
            }
            // The slot of a dropped attribute is not used again.
            Described::Column(slot) => match &own.body {
                nodedb_expr::user_type::Body::Composite(of)
                    if of.fields().iter().any(|field| field.slot == *slot) =>
                {
                    Some((collection_oid(own.id), RELATION, *slot as i32 + 1))
                }
                _ => None,
            },
            _ => Some((own.oid().into(), TYPE, 0)),
        });
    }
    for namespace in catalog.namespaces() {
        add(&namespace.comments, &|_| {
            Some((namespace_oid(&namespace), NAMESPACE, 0))
        });
    }
    for sequence in catalog.sequences() {
        let definition = &sequence.definition;
        add(&definition.comments, &|_| {
            Some((sequence_oid(definition), RELATION, 0))
        });
    }
    for routine in catalog.routines().iter().chain(catalog.indirect_routines()) {
        add(&routine.comments, &|_| {
            Some((super::routine_oid(routine), routine.class(), 0))
        });
    }
    all.extend(outside_of_schemas(catalog));
    all.extend(single_comments(catalog));
    all
}

/// Finds the part of a table that a comment describes.
fn place_in(collection: &nodedb_types::Collection, what: &Described) -> Option<Place> {
    let own = table_oid(collection);
    match what {
        Described::Object => Some((own, RELATION, 0)),
        Described::Column(at) => Some((own, RELATION, *at as i32 + 1)),
        Described::Key => Some((constraint_oid(collection), CONSTRAINT, 0)),
        Described::KeyIndex => Some((key_index_oid(collection), RELATION, 0)),
        Described::Policy(name) => {
            let at = collection
                .policies
                .all
                .iter()
                .position(|own| own.name == *name)?;
            Some((nodedb_expr::oid::policy_oid(collection, at), "pg_policy", 0))
        }
        Described::Constraint(name) => {
            let mut checks = collection.checks.iter();
            let mut references = collection.references.iter();
            let check = checks.position(|check| check.name == *name);
            let check = check.map(|at| check_oid(collection, at));
            let id = check.or_else(|| {
                let at = references.position(|reference| reference.name == *name)?;
                Some(reference_oid(collection, at))
            });
            Some((id?, CONSTRAINT, 0))
        }
    }
}

/// The comments of roles, collations, statistics objects and text search configurations.
fn single_comments(catalog: &Arc<dyn Catalog>) -> impl Iterator<Item = Description> {
    let roles = catalog.roles().into_iter();
    let roles = roles.map(|own| (i64::from(own.id.0), ROLE, own.comment.clone()));
    let collations = catalog.collations().into_iter();
    let collations = collations.map(|own| {
        (
            nodedb_expr::collation::oid(&nodedb_expr::name::qualified(&own.name)),
            "pg_collation",
            own.comment.clone(),
        )
    });
    let statistics = super::extended_statistics::all(catalog).into_iter();
    let statistics =
        statistics.map(|(_, own)| (collection_oid(own.id), "pg_statistic_ext", own.comment));
    let configurations = catalog.configurations().into_iter();
    let configurations = configurations.map(|own| (own.oid(), "pg_ts_config", own.comment.clone()));
    let all = roles
        .chain(collations)
        .chain(statistics)
        .chain(configurations);
    all.filter_map(|(object, class, text)| {
        Some(Description {
            object,
            class,
            column: 0,
            text: text?,
        })
    })
}

/// The comments of databases and extensions, and that which the schema `public` begins with.
fn outside_of_schemas(catalog: &Arc<dyn Catalog>) -> Vec<Description> {
    let mut all = Vec::new();
    all.extend(catalog.databases().iter().filter_map(|own| {
        Some(Description {
            object: own.id.oid().into(),
            class: DATABASE,
            column: 0,
            text: own.comment.clone()?,
        })
    }));
    if catalog
        .namespaces()
        .iter()
        .all(|own| own.id != nodedb_types::NamespaceId::PUBLIC)
        && catalog.schema_access(nodedb_types::name::PUBLIC).is_some()
    {
        all.push(Description {
            object: nodedb_expr::oid::PUBLIC_OID,
            class: NAMESPACE,
            column: 0,
            text: "standard public schema".to_owned(),
        });
    }
    all.extend(catalog.extensions().iter().filter_map(|extension| {
        Some(Description {
            object: super::extension::extension_oid(extension),
            class: EXTENSION,
            column: 0,
            text: extension.comment.clone()?,
        })
    }));
    all
}

/// The object, the catalog's table and the column that a comment is about.
type Place = (i64, &'static str, i32);

/// `is_shared`: of the objects that all databases have.
fn rows(snapshot: &Snapshot, is_shared: bool) -> Vec<Row> {
    let row = |one: Description| {
        let mut row = row! { objoid: one.object, classoid: super::Layout::class(one.class), description: one.text };
        row.extend((!is_shared).then(|| ("objsubid", one.column.into())));
        row
    };
    descriptions(&snapshot.catalog)
        .into_iter()
        .filter(|one| [DATABASE, ROLE].contains(&one.class) == is_shared)
        .map(row)
        .collect()
}
