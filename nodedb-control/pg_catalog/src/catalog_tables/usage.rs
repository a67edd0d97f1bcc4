//! The views of `information_schema` that say which object uses which.

use std::collections::HashMap;
use std::sync::Arc;

use nodedb_expr::oid::{rule_oid, sequence_oid};
use nodedb_types::{Collection, Column, RelationName, Value};

use super::depend::{Edge, Object, edges};
use super::pg_class::all_views;
use super::stored::columns_in;
use super::{Row, Snapshot, Table, constraint, named, routine_oid, rows_of};

pub(super) static TABLES: &[Table] = &[
    named("view_table_usage", |snapshot| {
        uses(snapshot, "pg_rewrite", "pg_class")
    }),
    named("view_routine_usage", |snapshot| {
        uses(snapshot, "pg_rewrite", "pg_proc")
    }),
    named("routine_table_usage", |snapshot| {
        uses(snapshot, "pg_proc", "pg_class")
    }),
    named("routine_routine_usage", |snapshot| {
        uses(snapshot, "pg_proc", "pg_proc")
    }),
    named("check_constraint_routine_usage", |snapshot| {
        uses(snapshot, "pg_constraint", "pg_proc")
    }),
    named("routine_sequence_usage", sequences_of_routines),
    named("view_column_usage", columns_of_views),
    named("routine_column_usage", columns_of_routines),
    named("data_type_privileges", described_types),
    named("column_column_usage", generated_columns),
    named("column_domain_usage", domains_of_columns),
    named("column_udt_usage", types_of_columns),
    named("domain_udt_usage", types_of_domains),
    named("triggered_update_columns", triggered_columns),
];

/// The kind of the relations of `pg_class` that are sequences.
const SEQUENCES: &str = "sequences";

/// The columns that name each object of one kind. `other`: the kind at the other end of the dependency.
fn identities(
    snapshot: &Snapshot,
    kind: &str,
    other: &str,
    is_required: bool,
) -> HashMap<i64, Row> {
    let (database, who) = (snapshot.database(), snapshot.catalog.who());
    match kind {
        "pg_rewrite" => all_views(snapshot).into_iter().filter(|(_, view)| snapshot.catalog.view(&view.name).is_some()).map(|(oid, view)| (rule_oid(oid), match other {
            "pg_class" => row! { view_catalog: database, view_schema: view.name.schema(), view_name: &*view.name },
            _ => snapshot.table_identity(&view.name),
        })).collect(),
        "pg_constraint" => constraint::all(&snapshot.catalog).into_iter().map(|own| {
            (own.oid, row! { constraint_catalog: database, constraint_schema: own.name.schema(), constraint_name: &*own.name })
        }).collect(),
        SEQUENCES => snapshot.catalog.sequences().into_iter().map(|state| state.definition).filter(|own| own.access.is_owned_by(&who)).map(|own| {
            (sequence_oid(&own), row! { sequence_catalog: database, sequence_schema: own.name.schema(), sequence_name: &*own.name })
        }).collect(),
        "pg_class" => {
            let all = super::privilege::relations(&snapshot.catalog).into_iter().filter(|(_, own)| own.has_rows() && own.access().is_owned_by(&who));
            all.map(|(oid, own)| (oid, snapshot.table_identity(&own.name))).collect()
        }
        _ => snapshot.catalog.routines().iter().filter(|own| !is_required || own.access.is_owned_by(&who)).map(|own| {
            let (schema, specific) = (own.name.schema(), super::routine::specific_name(own));
            let as_specific = row! { specific_catalog: database, specific_schema: schema, specific_name: &*specific };
            let as_routine = |name: &str| row! { routine_catalog: database, routine_schema: schema, routine_name: name };
            (routine_oid(own), match other {
                "pg_class" => [as_specific, as_routine(&own.name)].concat(),
                "pg_proc" if is_required => as_routine(&specific),
                _ => as_specific,
            })
        }).collect(),
    }
}

/// The dependencies between two kinds of objects, where the role owns the required one.
fn uses(snapshot: &Snapshot, dependent: &str, required: &str) -> Vec<Row> {
    let (from, to) = (
        identities(snapshot, dependent, required, false),
        identities(snapshot, required, dependent, true),
    );
    pairs(snapshot, (dependent, &from), (required, &to))
}

fn sequences_of_routines(snapshot: &Snapshot) -> Vec<Row> {
    let from = identities(snapshot, "pg_proc", "pg_class", false);
    let to = identities(snapshot, SEQUENCES, "pg_proc", true);
    pairs(snapshot, ("pg_proc", &from), ("pg_class", &to))
}

/// Joins the identities of the objects at both ends of each dependency between two classes.
fn pairs(
    snapshot: &Snapshot,
    (dependent, from): (&str, &HashMap<i64, Row>),
    (required, to): (&str, &HashMap<i64, Row>),
) -> Vec<Row> {
    let pair = |edge: Edge| match (edge.dependent, edge.required) {
        (Object(a, own, _), Object(b, other, _))
            if (a, b) == (dependent, required) && own != rule_oid(other) =>
        {
            Some((own, other))
        }
        _ => None,
    };
    let pairs: std::collections::BTreeSet<(i64, i64)> =
        edges(snapshot).into_iter().filter_map(pair).collect();
    pairs
        .iter()
        .filter_map(|(own, other)| Some([from.get(own)?.clone(), to.get(other)?.clone()].concat()))
        .collect()
}

/// One row for each of the columns that an object uses, where the role owns the column's relation.
fn used_columns(
    snapshot: &Snapshot,
    object: &Row,
    columns: Vec<(RelationName, String)>,
) -> Vec<Row> {
    let (catalog, who) = (&snapshot.catalog, snapshot.catalog.who());
    let is_own = |name: &RelationName| match catalog.collection(name) {
        Some(table) => table.access.is_owned_by(&who),
        None => catalog
            .view(name)
            .is_some_and(|view| view.access.is_owned_by(&who)),
    };
    let own = columns.into_iter().filter(|(table, _)| is_own(table));
    own.map(|(table, column)| {
        [
            object.clone(),
            snapshot.table_identity(&table),
            row! { column_name: column },
        ]
        .concat()
    })
    .collect()
}

fn columns_of_views(snapshot: &Snapshot) -> Vec<Row> {
    let mut rows = Vec::new();
    for view in snapshot.catalog.views() {
        let name = &view.name;
        let object = row! { view_catalog: snapshot.database(), view_schema: name.schema(), view_name: &**name };
        let columns = snapshot.binder.columns_of_view(&view, snapshot);
        rows.extend(used_columns(snapshot, &object, columns));
    }
    rows
}

fn columns_of_routines(snapshot: &Snapshot) -> Vec<Row> {
    let (mut rows, objects) = (
        Vec::new(),
        identities(snapshot, "pg_proc", "pg_class", false),
    );
    for own in snapshot.catalog.routines().iter() {
        if let Some(object) = objects.get(&routine_oid(own))
            && !own.requires.relations.is_empty()
        {
            let columns = snapshot.binder.columns_of_body(own, snapshot);
            rows.extend(used_columns(snapshot, object, columns));
        }
    }
    rows
}

/// The views that describe data types: the kind of their objects, and the columns that name an object.
const DESCRIBING: [(&str, &str, [&str; 2]); 5] = [
    (
        "attributes",
        "USER-DEFINED TYPE",
        ["udt_schema", "udt_name"],
    ),
    ("columns", "TABLE", ["table_schema", "table_name"]),
    ("domains", "DOMAIN", ["domain_schema", "domain_name"]),
    (
        "parameters",
        "ROUTINE",
        ["specific_schema", "specific_name"],
    ),
    ("routines", "ROUTINE", ["specific_schema", "specific_name"]),
];

fn described_types(snapshot: &Snapshot) -> Vec<Row> {
    let mut rows = Vec::new();
    for (view, kind, [schema, name]) in DESCRIBING {
        for row in rows_of(view, snapshot) {
            let get = |wanted: &str| {
                let found = row.iter().find(|(column, _)| *column == wanted);
                found.map_or(Value::Null, |(_, value)| value.clone())
            };
            rows.push(row! {
                object_catalog: snapshot.database(), object_schema: get(schema), object_name: get(name), object_type: kind,
                dtd_identifier: get("dtd_identifier"),
            });
        }
    }
    rows
}

/// The rows that `rows` gives for each column of the role's own tables, with the table's name.
fn of_columns(
    snapshot: &Snapshot,
    rows: impl Fn(&Arc<Collection>, &Column) -> Vec<Row>,
) -> Vec<Row> {
    let (mut all, who) = (Vec::new(), snapshot.catalog.who());
    for table in snapshot
        .tables_and_views()
        .iter()
        .filter(|table| table.access.is_owned_by(&who))
    {
        let own = table.shown().flat_map(|(_, column)| rows(table, column));
        all.extend(own.map(|row| [snapshot.table_identity(&table.name), row].concat()));
    }
    all
}

fn generated_columns(snapshot: &Snapshot) -> Vec<Row> {
    of_columns(snapshot, |table, column| {
        let read = column
            .default
            .iter()
            .filter(|_| column.is_generated)
            .flat_map(|text| columns_in(table, text));
        read.map(
            |at| row! { column_name: &*table.columns[at].name, dependent_column: &*column.name },
        )
        .collect()
    })
}

fn domains_of_columns(snapshot: &Snapshot) -> Vec<Row> {
    of_columns(snapshot, |_, column| {
        let domain = column.domain.and_then(|id| snapshot.catalog.type_by_id(id));
        domain
            .iter()
            .map(|domain| {
                [
                    snapshot.domain_identity(&domain.name),
                    row! { column_name: &*column.name },
                ]
                .concat()
            })
            .collect()
    })
}

fn types_of_columns(snapshot: &Snapshot) -> Vec<Row> {
    of_columns(snapshot, |_, column| {
        vec![
            [
                snapshot.type_identity(column),
                row! { column_name: &*column.name },
            ]
            .concat(),
        ]
    })
}

fn types_of_domains(snapshot: &Snapshot) -> Vec<Row> {
    let all = snapshot.catalog.user_types().into_iter();
    all.filter_map(|own| {
        let base = Column::new("", own.as_domain()?.base.data_type);
        Some(
            [
                snapshot.type_identity(&base),
                snapshot.domain_identity(&own.name),
            ]
            .concat(),
        )
    })
    .collect()
}

fn triggered_columns(snapshot: &Snapshot) -> Vec<Row> {
    let (mut rows, database) = (Vec::new(), snapshot.database());
    for (table, trigger) in super::trigger::all(&snapshot.catalog) {
        let shown = trigger
            .columns
            .iter()
            .filter(|at| snapshot.shows_column(&table.access, **at));
        rows.extend(shown.map(|at| row! {
            trigger_catalog: database, trigger_schema: table.name.schema(), trigger_name: &*trigger.name,
            event_object_catalog: database, event_object_schema: table.name.schema(), event_object_table: &*table.name,
            event_object_column: &*table.columns[*at].name,
        }));
    }
    rows
}
