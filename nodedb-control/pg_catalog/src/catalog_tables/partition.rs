//! `pg_inherits`, `pg_partitioned_table`, and the definitions of partition keys and bounds.

use std::sync::Arc;

use nodedb_expr::catalog::Catalog;
use nodedb_expr::oid::table_oid;
use nodedb_expr::partition::{has_same_key, key_types, same_indexes};
use nodedb_types::partition::{Bound, Limit, Strategy};
use nodedb_types::quote::quoted;
use nodedb_types::text::{Style, format_in};
use nodedb_types::{Collection, Value};

use super::deparse::constant_text;
use super::index::{self, Listed};
use super::node_tree::Place;
use super::pg_class::collation_of;
use super::{Row, Snapshot, Table, built_in, named, numbers};

pub(super) static TABLES: &[Table] = &[
    named("pg_inherits", inherits),
    named("pg_partitioned_table", partitioned_tables),
];

/// Pairs of an index of a table and the one of its partition that corresponds to it.
fn index_pairs(
    catalog: &Arc<dyn Catalog>,
    parent: &Arc<Collection>,
    table: &Arc<Collection>,
) -> Vec<(Listed, Listed)> {
    let (above, below) = (
        index::of_table(catalog, parent),
        index::of_table(catalog, table),
    );
    let indexes = catalog.indexes(parent.id);
    let same = same_indexes((parent, &indexes), (table, catalog.indexes(table.id)));
    let pair = |listed: Listed| {
        let at = indexes
            .iter()
            .position(|index| !listed.is_primary && index.id == listed.index.id);
        let own = below.iter().find(|own| match at {
            Some(at) => {
                !own.is_primary
                    && same[at]
                        .as_ref()
                        .is_some_and(|index| index.id == own.index.id)
            }
            None => own.is_primary && has_same_key(parent, table),
        });
        Some((listed, own?.clone()))
    };
    above.into_iter().filter_map(pair).collect()
}

impl Listed {
    /// For an index on a partition, returns the corresponding index on the parent table.
    pub fn parent(&self, catalog: &Arc<dyn Catalog>) -> Option<Listed> {
        let pairs = index_pairs(catalog, &catalog.parent(&self.table)?, &self.table);
        pairs
            .into_iter()
            .find(|(_, own)| own.oid == self.oid)
            .map(|(parent, _)| parent)
    }

    /// Whether every partition of the indexed table has a matching index.
    pub fn is_complete(&self, catalog: &Arc<dyn Catalog>) -> bool {
        catalog.partitions(&self.table).iter().all(|table| {
            index_pairs(catalog, &self.table, table)
                .iter()
                .any(|(parent, own)| parent.oid == self.oid && own.is_complete(catalog))
        })
    }
}

fn inherits(snapshot: &Snapshot) -> Vec<Row> {
    let (catalog, mut rows) = (&snapshot.catalog, Vec::new());
    let row = |parent: i64, own: i64| row! { inhrelid: own, inhparent: parent, inhseqno: 1 };
    for table in catalog.collections() {
        if let Some(parent) = catalog.parent(&table) {
            rows.push(row(table_oid(&parent), table_oid(&table)));
            rows.extend(
                index_pairs(catalog, &parent, &table)
                    .iter()
                    .map(|(parent, own)| row(parent.oid, own.oid)),
            );
        }
    }
    rows
}

fn partitioned_tables(snapshot: &Snapshot) -> Vec<Row> {
    let row = |table: Arc<Collection>| {
        let own = table.properties.partitioning.as_ref()?;
        let (partitions, key) = (snapshot.catalog.partitions(&table), || {
            own.key.iter().map(|at| &table.columns[*at])
        });
        let default = partitions
            .iter()
            .find(|other| other.bound() == Some(&Bound::Default));
        let method = if own.strategy == Strategy::Hash {
            "hash"
        } else {
            "btree"
        };
        Some(row! {
            partrelid: table_oid(&table),
            partstrat: own.strategy.name()[..1].to_lowercase(),
            partnatts: own.key.len() as i16,
            partdefid: default.map_or(0, |own| table_oid(own)),
            partattrs: numbers(own.key.iter().map(|at| if table.columns[*at].is_hidden { 0 } else { at + 1 })),
            partclass: numbers(key().map(|column| built_in::class_oid(method, None, column.data_type))),
            partcollation: numbers(key().map(collation_of)),
            partexprs: Place::PartitionKeys.value(table_oid(&table), 0, key().any(|column| column.is_hidden)),
        })
    };
    snapshot
        .catalog
        .collections()
        .into_iter()
        .filter_map(row)
        .collect()
}

/// Returns a table's partition key as the SQL text that follows `PARTITION BY`.
pub(super) fn key_definition(snapshot: &Snapshot, table: &Collection) -> Option<String> {
    let strategy = table.properties.partitioning.as_ref()?.strategy;
    let part = |at: &usize| match index::value(snapshot, table, *at, false) {
        (value, Some(collation)) => format!("{value} COLLATE {collation}"),
        (value, None) => value,
    };
    let parts: Vec<String> = table.partition_key().iter().map(part).collect();
    Some(format!("{} ({})", strategy.name(), parts.join(", ")))
}

/// A bound with its values as literals.
fn literals(parent: &Collection, bound: &Bound<Vec<u8>>, style: &Style) -> Option<Bound<String>> {
    let literal = |_, value: &Value| {
        let mut text = String::new();
        format_in(value, style, &mut text);
        let of = match value {
            Value::Bool(_) => "bool",
            Value::Int4(_) => "int4",
            Value::Numeric(_) => "numeric",
            _ => "",
        };
        Ok(constant_text(&text, of).0)
    };
    bound
        .decoded(&key_types(parent))
        .ok()?
        .try_map(literal)
        .ok()
}

fn limit_text(limit: &Limit<String>) -> &str {
    match limit {
        Limit::Min => "MINVALUE",
        Limit::Value(literal) => literal,
        Limit::Max => "MAXVALUE",
    }
}

/// Returns a partition's bound as SQL: `FOR VALUES …` or `DEFAULT`.
pub(super) fn bound_definition(snapshot: &Snapshot, table: &Collection) -> Option<String> {
    let limits = |all: &[Limit<String>]| all.iter().map(limit_text).collect::<Vec<_>>().join(", ");
    let parent = snapshot.catalog.parent(table)?;
    Some(
        match literals(&parent, table.bound()?, &snapshot.session.inputs.style)? {
            Bound::Default => "DEFAULT".to_owned(),
            Bound::List(all) => {
                let all: Vec<&str> = all
                    .iter()
                    .map(|item| item.as_deref().unwrap_or("NULL"))
                    .collect();
                format!("FOR VALUES IN ({})", all.join(", "))
            }
            Bound::Range(from, to) => {
                format!("FOR VALUES FROM ({}) TO ({})", limits(&from), limits(&to))
            }
            Bound::Hash { modulus, remainder } => {
                format!("FOR VALUES WITH (modulus {modulus}, remainder {remainder})")
            }
        },
    )
}

/// Returns a partition's constraint as SQL: the condition that all of its rows satisfy.
pub(super) fn constraint_definition(snapshot: &Snapshot, table: &Collection) -> Option<String> {
    let mut terms = Vec::new();
    add_constraint(&snapshot.catalog, table, &mut terms);
    (!terms.is_empty()).then(|| snapshot.printed_condition(table, &terms.join(" AND "), false))
}

/// Adds the conditions of a partition to `terms`, in the form of a stored check. Those of its ancestors come first.
fn add_constraint(catalog: &Arc<dyn Catalog>, table: &Collection, terms: &mut Vec<String>) {
    let Some(parent) = catalog.parent(table) else {
        return;
    };
    add_constraint(catalog, &parent, terms);
    let part = |at: &usize| match &parent.columns[*at] {
        column if column.is_hidden => column.name.clone(),
        column => quoted(&column.name),
    };
    let key: Vec<String> = parent.partition_key().iter().map(part).collect();
    let style = Style::in_zone(Default::default());
    let condition =
        |of: &Collection| condition(&parent, &key, literals(&parent, of.bound()?, &style)?);
    terms.extend(condition(table).or_else(|| {
        let others = catalog.partitions(&parent);
        let others: Vec<String> = others.iter().filter_map(|other| condition(other)).collect();
        (!others.is_empty()).then(|| format!("(NOT (({})))", others.join(") OR (")))
    }));
}

/// `None` for the default partition.
fn condition(parent: &Collection, key: &[String], bound: Bound<String>) -> Option<String> {
    let mut terms: Vec<String> = key
        .iter()
        .map(|part| format!("({part} IS NOT NULL)"))
        .collect();
    match bound {
        Bound::Default => return None,
        Bound::Hash { modulus, remainder } => {
            let (oid, key) = (table_oid(parent), key.join(", "));
            return Some(format!(
                "satisfies_hash_partition('{oid}'::oid, {modulus}, {remainder}, {key})"
            ));
        }
        Bound::List(all) => {
            let values: Vec<String> = all.iter().flatten().cloned().collect();
            terms.push(if values.is_empty() {
                "false".to_owned()
            } else {
                format!("({} IN ({}))", key[0], values.join(", "))
            });
            if all.contains(&None) {
                return Some(format!("(({} IS NULL) OR {})", key[0], terms[1]));
            }
        }
        Bound::Range(from, to) => {
            for (limits, operators) in [(from, [">=", ">"]), (to, ["<", "<="])] {
                let values: Vec<&str> = limits
                    .iter()
                    .take_while(|own| matches!(own, Limit::Value(_)))
                    .map(limit_text)
                    .collect();
                let operator = operators[usize::from(limits.contains(&Limit::Max))];
                terms.extend(match &values[..] {
                    [] => None,
                    [only] => Some(format!("({} {operator} {only})", key[0])),
                    _ => Some(format!(
                        "(({}) {operator} ({}))",
                        key[..values.len()].join(", "),
                        values.join(", ")
                    )),
                });
            }
        }
    }
    Some(terms.join(" AND "))
}
