//! Constraints in `pg_constraint` and `information_schema`, and their definitions.

use std::collections::HashMap;
use std::sync::Arc;

use nodedb_expr::catalog::Catalog;
use nodedb_expr::oid::{
    check_oid, constraint_oid, domain_check_oid, reference_oid, table_oid, unique_oid,
};
use nodedb_expr::user_type::UserType;
use nodedb_sql::statement::table::timing_words;
use nodedb_types::access::{ObjectKind, Privilege, Privileges};
use nodedb_types::schema::{Check, Reference, ReferenceAction, ReferenceTiming};
use nodedb_types::{Collection, RelationName, Value};

use super::index::{self, Listed};
use super::lookup::{namespace_of, quoted_columns};
use super::node_tree::Place;
use super::stored::columns_in;
use super::{Keys, Row, Snapshot, Table, built_in, keyed, list_or_null, named, yes_or_no};

pub(super) static TABLES: &[Table] = &[
    keyed("pg_constraint", &["conrelid"], constraints),
    named("table_constraints", table_constraints),
    named("check_constraints", check_constraints),
    named("domain_constraints", domain_constraints),
    named("key_column_usage", key_columns),
    named("referential_constraints", referential_constraints),
    named("constraint_column_usage", |snapshot| usage(snapshot, true)),
    named("constraint_table_usage", |snapshot| usage(snapshot, false)),
];

pub(super) struct Constraint {
    pub oid: i64,
    /// The constraint's name, in the schema of its table or domain.
    pub name: RelationName,
    pub kind: Kind,
}

pub(super) enum Kind {
    /// A constraint that is backed by an index: `PRIMARY KEY`, `UNIQUE` or `EXCLUDE`.
    Indexed(Listed),
    Check(Arc<Collection>, Check),
    /// A foreign key, with its table and the index that it references.
    Foreign(Arc<Collection>, Reference, Listed),
    OfDomain(Arc<UserType>, Check),
}

pub(super) fn oid_of_index(listed: &Listed) -> i64 {
    if listed.is_primary {
        constraint_oid(&listed.table)
    } else {
        unique_oid(&listed.index)
    }
}

pub(super) fn all(catalog: &Arc<dyn Catalog>) -> Vec<Constraint> {
    of_tables(catalog, &Keys::All)
}

/// The constraints of the tables that `keys` names. Those of domains have the table OID 0.
fn of_tables(catalog: &Arc<dyn Catalog>, keys: &Keys<'_>) -> Vec<Constraint> {
    let (mut all, tables) = (Vec::new(), catalog.collections());
    let by_id: HashMap<_, _> = tables.iter().map(|table| (table.id, table)).collect();
    for table in tables.iter().filter(|own| keys.has_oid(table_oid(own))) {
        let mut add = |oid, name: &str, kind| {
            all.push(Constraint {
                oid,
                name: table.name.beside(name),
                kind,
            })
        };
        for listed in index::of_table(catalog, table)
            .into_iter()
            .filter(|listed| listed.index.is_constraint())
        {
            add(
                oid_of_index(&listed),
                &listed.index.clone().name,
                Kind::Indexed(listed),
            );
        }
        for (at, check) in table.checks.iter().enumerate() {
            add(
                check_oid(table, at),
                &check.name,
                Kind::Check(table.clone(), check.clone()),
            );
        }
        for (at, key) in table.references.iter().enumerate() {
            let mut indexes = by_id
                .get(&key.to)
                .into_iter()
                .flat_map(|to| index::of_table(catalog, to));
            if let Some(to) = indexes.find(|to| {
                nodedb_expr::catalog::is_referable(&to.index) && key.is_to(&to.index.columns)
            }) {
                add(
                    reference_oid(table, at),
                    &key.name,
                    Kind::Foreign(table.clone(), key.clone(), to),
                );
            }
        }
    }
    if !keys.has_oid(0) {
        return all;
    }
    for domain in catalog.user_types() {
        for (at, check) in domain
            .as_domain()
            .into_iter()
            .flat_map(|own| &own.checks)
            .enumerate()
        {
            let kind = Kind::OfDomain(domain.clone(), check.clone());
            all.push(Constraint {
                oid: domain_check_oid(domain.id, at),
                name: domain.name.beside(&*check.name),
                kind,
            });
        }
    }
    all
}

impl Constraint {
    pub fn table(&self) -> Option<&Arc<Collection>> {
        match &self.kind {
            Kind::Indexed(Listed { table, .. })
            | Kind::Check(table, _)
            | Kind::Foreign(table, ..) => Some(table),
            Kind::OfDomain(..) => None,
        }
    }

    /// The OID of the constraint of a partitioned table that it is a copy of.
    fn parent(&self, catalog: &Arc<dyn Catalog>) -> Option<i64> {
        let parent = catalog.parent(self.table()?)?;
        match &self.kind {
            Kind::Indexed(listed) => listed
                .parent(catalog)
                .filter(|own| own.index.is_constraint())
                .map(|own| oid_of_index(&own)),
            Kind::Check(_, check) => Some(check_oid(
                &parent,
                parent
                    .checks
                    .iter()
                    .position(|own| own.name == check.name)?,
            )),
            Kind::Foreign(table, key, _) => Some(reference_oid(
                &parent,
                nodedb_expr::partition::parent_reference(&parent, table, key)?,
            )),
            Kind::OfDomain(..) => None,
        }
    }

    /// Returns the positions of the constraint's columns.
    pub fn columns(&self) -> Vec<usize> {
        match &self.kind {
            Kind::Indexed(listed) => listed.index.columns.clone(),
            Kind::Check(table, check) => columns_in(table, &check.condition),
            Kind::Foreign(_, key, _) => key.columns.clone(),
            Kind::OfDomain(..) => Vec::new(),
        }
    }

    /// `contype`, and the kind's name in SQL.
    fn kind_names(&self) -> (&'static str, &'static str) {
        match &self.kind {
            Kind::Indexed(listed) if listed.is_declared_primary() => ("p", "PRIMARY KEY"),
            Kind::Indexed(listed) if listed.is_unique() => ("u", "UNIQUE"),
            Kind::Indexed(_) => ("x", "EXCLUDE"),
            Kind::Check(..) | Kind::OfDomain(..) => ("c", "CHECK"),
            Kind::Foreign(..) => ("f", "FOREIGN KEY"),
        }
    }

    fn timing(&self) -> ReferenceTiming {
        match &self.kind {
            Kind::Indexed(listed) => listed.timing(),
            Kind::Foreign(_, key, _) => key.timing,
            Kind::Check(..) | Kind::OfDomain(..) => ReferenceTiming::Always,
        }
    }

    fn is_valid(&self) -> bool {
        match &self.kind {
            Kind::Indexed(_) => true,
            Kind::Foreign(_, key, _) => key.is_valid,
            Kind::Check(_, check) | Kind::OfDomain(_, check) => check.is_valid,
        }
    }

    /// Returns the condition of a `CHECK` constraint.
    pub fn condition(&self, snapshot: &Snapshot, is_pretty: bool) -> Option<String> {
        Some(match &self.kind {
            Kind::Check(table, own) => snapshot.printed_condition(table, &own.condition, is_pretty),
            Kind::OfDomain(domain, own) => {
                snapshot.printed_domain_check(domain.as_domain()?, &own.condition, is_pretty)
            }
            _ => return None,
        })
    }

    /// Returns the constraint's SQL definition, as `pg_get_constraintdef` prints it.
    pub fn definition(&self, snapshot: &Snapshot, is_pretty: bool) -> String {
        let words = self.kind_names().1;
        let body = match &self.kind {
            Kind::Check(..) | Kind::OfDomain(..) => {
                format!(
                    "({})",
                    self.condition(snapshot, is_pretty).unwrap_or_default()
                )
            }
            Kind::Foreign(table, key, to) => reference_definition(snapshot, table, key, &to.table),
            Kind::Indexed(listed @ Listed { table, index, .. }) => match index
                .properties
                .exclusion
                .as_ref()
                .filter(|own| !own.is_unique)
            {
                Some(own) => {
                    let element = |(at, operator)| {
                        format!(
                            "{} WITH {operator}",
                            listed.element(snapshot, at, is_pretty)
                        )
                    };
                    let elements: Vec<String> =
                        own.operators.iter().enumerate().map(element).collect();
                    let filter = index.condition.as_ref().map(|text| {
                        format!(
                            " WHERE ({})",
                            snapshot.printed_condition(table, text, is_pretty)
                        )
                    });
                    let more = [
                        index::included(table, index),
                        index::options(index),
                        filter.unwrap_or_default(),
                    ]
                    .concat();
                    format!(
                        "USING {} ({}){more}",
                        index.declared_method(),
                        elements.join(", ")
                    )
                }
                None => {
                    let nulls = if index.unique.is_some_and(|unique| unique.nulls_are_equal) {
                        "NULLS NOT DISTINCT "
                    } else {
                        ""
                    };
                    format!(
                        "{nulls}({}){}",
                        quoted_columns(table, &index.columns),
                        index::included(table, index)
                    )
                }
            },
        };
        format!(
            "{words} {body}{}{}",
            timing_words(self.timing()),
            if self.is_valid() { "" } else { " NOT VALID" }
        )
    }

    /// The columns of `information_schema` that name it.
    fn identity(&self, snapshot: &Snapshot) -> Row {
        identity(snapshot, &self.name)
    }
}

fn identity(snapshot: &Snapshot, name: &RelationName) -> Row {
    row! { constraint_catalog: snapshot.database(), constraint_schema: name.schema(), constraint_name: &**name }
}

fn reference_definition(
    snapshot: &Snapshot,
    table: &Collection,
    key: &Reference,
    to: &Collection,
) -> String {
    let (own, other) = (
        quoted_columns(table, &key.columns),
        quoted_columns(to, &key.to_columns),
    );
    let mut text = format!(
        "({own}) REFERENCES {}({other})",
        snapshot.shown_name(&to.name)
    );
    if key.is_match_full {
        text.push_str(" MATCH FULL");
    }
    for (on, action) in [("UPDATE", key.on_update), ("DELETE", key.on_delete)] {
        if action != ReferenceAction::NoAction {
            text.push_str(&format!(" ON {on} {}", action.name()));
        }
    }
    if !key.set_columns.is_empty() {
        text.push_str(&format!(" ({})", quoted_columns(table, &key.set_columns)));
    }
    text
}

/// Numbers of columns, an `int2[]`.
fn array_of(columns: &[usize]) -> Value {
    list_or_null(columns.iter().map(|at| *at as i16 + 1))
}

fn letter(action: ReferenceAction) -> &'static str {
    match action {
        ReferenceAction::NoAction => "a",
        ReferenceAction::Restrict => "r",
        ReferenceAction::Cascade => "c",
        ReferenceAction::SetNull => "n",
        ReferenceAction::SetDefault => "d",
    }
}

fn constraints(snapshot: &Snapshot, keys: &Keys<'_>) -> Vec<Row> {
    let row = |own: &Constraint| {
        let (letter_of_kind, parent) = (own.kind_names().0, own.parent(&snapshot.catalog));
        let mut row = row! {
            oid: own.oid,
            conname: &*own.name,
            connamespace: namespace_of(&snapshot.catalog, &own.name),
            contype: letter_of_kind,
            condeferrable: own.timing() != ReferenceTiming::Always,
            condeferred: own.timing() == ReferenceTiming::Deferred,
            convalidated: own.is_valid(),
            conrelid: own.table().map_or(0, |table| table_oid(table)),
            confupdtype: " ", confdeltype: " ", confmatchtype: " ",
            conislocal: parent.is_none(),
            coninhcount: i32::from(parent.is_some()),
            conparentid: parent.filter(|_| letter_of_kind != "c").unwrap_or(0),
            connoinherit: letter_of_kind != "c" && parent.is_none(),
            conkey: array_of(&own.columns()),
        };
        row.extend(match &own.kind {
            Kind::Indexed(listed) => {
                let operators = listed.index.properties.exclusion.iter().filter(|own| !own.is_unique).flat_map(|own| &own.operators);
                let types = listed.index.columns.iter().map(|at| listed.table.columns[*at].data_type);
                row! {
                    conindid: listed.oid,
                    conkey: list_or_null(listed.index.columns.iter().map(|at| listed.number(*at))),
                    conexclop: list_or_null(operators.zip(types).map(|(name, of)| built_in::operator_oid(name, of))),
                }
            }
            Kind::Check(..) => row! { conbin: Place::Check.value(own.oid, 0, true) },
            Kind::OfDomain(domain, _) => row! { contypid: i64::from(domain.oid()), conbin: Place::Check.value(own.oid, 0, true) },
            Kind::Foreign(_, key, to) => {
                let equal = list_or_null(key.to_columns.iter().map(|at| built_in::operator_oid("=", to.table.columns[*at].data_type)));
                row! {
                    conindid: to.oid,
                    confrelid: table_oid(&to.table),
                    confupdtype: letter(key.on_update),
                    confdeltype: letter(key.on_delete),
                    confmatchtype: if key.is_match_full { "f" } else { "s" },
                    confkey: array_of(&key.to_columns),
                    conpfeqop: equal.clone(), conppeqop: equal.clone(), conffeqop: equal,
                    confdelsetcols: array_of(&key.set_columns),
                }
            }
        });
        row
    };
    of_tables(&snapshot.catalog, keys).iter().map(row).collect()
}

/// Whether a table's constraints are shown: to roles that may do more than read it.
fn is_shown(snapshot: &Snapshot, table: &Collection) -> bool {
    let what = ObjectKind::Table
        .all()
        .without(Privileges::of(Privilege::Select));
    snapshot.shows(ObjectKind::Table, &table.access, what)
}

/// The standard has `NOT NULL` as a check constraint. Each with its table, its name and its column.
fn not_nulls(snapshot: &Snapshot) -> Vec<(Arc<Collection>, RelationName, String)> {
    let mut all = Vec::new();
    for table in snapshot.plain_tables() {
        let prefix = format!(
            "{}_{}",
            namespace_of(&snapshot.catalog, &table.name),
            table_oid(&table)
        );
        for (at, column) in table.shown().filter(|(_, column)| column.not_null) {
            all.push((
                table.clone(),
                table.name.beside(format!("{prefix}_{}_not_null", at + 1)),
                column.name.clone(),
            ));
        }
    }
    all
}

fn deferral(timing: ReferenceTiming) -> Row {
    row! { is_deferrable: yes_or_no(timing != ReferenceTiming::Always), initially_deferred: yes_or_no(timing == ReferenceTiming::Deferred) }
}

fn table_constraints(snapshot: &Snapshot) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut add = |name: &RelationName, table: &Collection, timing, more: Row| {
        if is_shown(snapshot, table) {
            rows.push(
                [
                    identity(snapshot, name),
                    snapshot.table_identity(&table.name),
                    deferral(timing),
                    row! { enforced: "YES" },
                    more,
                ]
                .concat(),
            );
        }
    };
    for own in all(&snapshot.catalog) {
        let (letter, words) = own.kind_names();
        let are_distinct = !matches!(&own.kind, Kind::Indexed(listed) if listed.index.unique.is_some_and(|unique| unique.nulls_are_equal));
        if let Some(table) = own.table().filter(|_| letter != "x") {
            add(
                &own.name,
                table,
                own.timing(),
                row! { constraint_type: words, nulls_distinct: (letter == "u").then(|| yes_or_no(are_distinct)) },
            );
        }
    }
    for (table, name, _) in not_nulls(snapshot) {
        add(
            &name,
            &table,
            ReferenceTiming::Always,
            row! { constraint_type: "CHECK" },
        );
    }
    rows
}

fn check_constraints(snapshot: &Snapshot) -> Vec<Row> {
    let (mut rows, who) = (Vec::new(), snapshot.catalog.who());
    for own in all(&snapshot.catalog) {
        let access = match &own.kind {
            Kind::Check(table, _) => &table.access,
            Kind::OfDomain(domain, _) => &domain.access,
            _ => continue,
        };
        if access.is_owned_by(&who) {
            let definition = own.definition(snapshot, false);
            rows.push(
                [
                    own.identity(snapshot),
                    row! { check_clause: definition.trim_start_matches("CHECK ") },
                ]
                .concat(),
            );
        }
    }
    for (_, name, column) in not_nulls(snapshot)
        .into_iter()
        .filter(|(table, ..)| table.access.is_owned_by(&who))
    {
        rows.push(
            [
                identity(snapshot, &name),
                row! { check_clause: format!("{column} IS NOT NULL") },
            ]
            .concat(),
        );
    }
    rows
}

fn domain_constraints(snapshot: &Snapshot) -> Vec<Row> {
    let row = |own: Constraint| {
        let Kind::OfDomain(domain, _) = &own.kind else {
            return None;
        };
        Some(
            [
                own.identity(snapshot),
                snapshot.domain_identity(&domain.name),
                deferral(own.timing()),
            ]
            .concat(),
        )
    };
    all(&snapshot.catalog).into_iter().filter_map(row).collect()
}

fn key_columns(snapshot: &Snapshot) -> Vec<Row> {
    let mut rows = Vec::new();
    for own in all(&snapshot.catalog) {
        let Some(table) = own
            .table()
            .filter(|_| !matches!(own.kind_names().0, "c" | "x"))
        else {
            continue;
        };
        for (at, column) in own
            .columns()
            .into_iter()
            .enumerate()
            .filter(|(_, column)| snapshot.shows_column(&table.access, *column))
        {
            let in_target = match &own.kind {
                Kind::Foreign(_, key, to) => to
                    .index
                    .columns
                    .iter()
                    .position(|other| *other == key.to_columns[at]),
                _ => None,
            };
            let place = row! {
                column_name: &*table.columns[column].name,
                ordinal_position: at as i32 + 1,
                position_in_unique_constraint: in_target.map(|at| at as i32 + 1),
            };
            rows.push(
                [
                    own.identity(snapshot),
                    snapshot.table_identity(&table.name),
                    place,
                ]
                .concat(),
            );
        }
    }
    rows
}

fn referential_constraints(snapshot: &Snapshot) -> Vec<Row> {
    let row = |own: Constraint| {
        let Kind::Foreign(table, key, to) = &own.kind else {
            return None;
        };
        let unique = to.index.is_constraint().then_some(&to.index.name);
        let rules = row! {
            unique_constraint_catalog: unique.map(|_| snapshot.database()),
            unique_constraint_schema: unique.map(RelationName::schema),
            unique_constraint_name: unique.map(|name| &**name),
            match_option: if key.is_match_full { "FULL" } else { "NONE" },
            update_rule: key.on_update.name(),
            delete_rule: key.on_delete.name(),
        };
        is_shown(snapshot, table).then(|| [own.identity(snapshot), rules].concat())
    };
    all(&snapshot.catalog).into_iter().filter_map(row).collect()
}

/// The tables or the columns that constraints use: for a foreign key those that it refers to.
fn usage(snapshot: &Snapshot, has_columns: bool) -> Vec<Row> {
    let (mut rows, who) = (Vec::new(), snapshot.catalog.who());
    for own in all(&snapshot.catalog) {
        let (table, columns) = match &own.kind {
            Kind::Foreign(_, key, to) => (&to.table, key.to_columns.clone()),
            Kind::Indexed(listed) if listed.is_unique() => (&listed.table, own.columns()),
            Kind::Check(table, _) if has_columns => (table, own.columns()),
            _ => continue,
        };
        let both = [snapshot.table_identity(&table.name), own.identity(snapshot)].concat();
        if !table.access.is_owned_by(&who) {
            continue;
        }
        if has_columns {
            rows.extend(columns.iter().map(|at| {
                [
                    both.clone(),
                    row! { column_name: &*table.columns[*at].name },
                ]
                .concat()
            }))
        } else {
            rows.push(both)
        }
    }
    rows
}
