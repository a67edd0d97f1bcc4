//! The views of `information_schema` that say which object uses which.

use std::collections::HashMap;
use std::sync::Arc;

use nodedb_expr::oid::rule_oid;
use nodedb_types::{Collection, Column};

use super::depend::{Edge, Object, edges};
use super::pg_class::all_views;
use super::stored::columns_in;
use super::{Row, Snapshot, Table, constraint, named, routine_oid};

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
    named("column_column_usage", generated_columns),
    named("column_domain_usage", domains_of_columns),
    named("column_udt_usage", types_of_columns),
    named("domain_udt_usage", types_of_domains),
    named("triggered_update_columns", triggered_columns),
];

/// The columns that name each object of one kind. `other`: the kind at the other end of the dependency.
fn identities(
    snapshot: &Snapshot,
    kind: &str,
    other: &str,
    is_required: bool,
) -> HashMap<i64, Row> {
    let (database, who) = (snapshot.database(), snapshot.catalog.who());
    match kind {
        "pg_rewrite" => all_views(snapshot).into_iter().map(|(oid, view)| (rule_oid(oid), match other {
            "pg_class" => row! { view_catalog: database, view_schema: view.name.schema(), view_name: &*view.name },
            _ => snapshot.table_identity(&view.name),
        })).collect(),
        "pg_constraint" => constraint::all(&snapshot.catalog).into_iter().map(|own| {
            (own.oid, row! { constraint_catalog: database, constraint_schema: own.name.schema(), constraint_name: &*own.name })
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

/// The rows that `rows` gives for each column of the role's own tables, with the table's name.
fn of_columns(
    snapshot: &Snapshot,
    rows: impl Fn(&Arc<Collection>, &Column) -> Vec<Row>,
) -> Vec<Row> {
    let (mut all, who) = (Vec::new(), snapshot.catalog.who());
    for table in snapshot
        .plain_tables()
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
