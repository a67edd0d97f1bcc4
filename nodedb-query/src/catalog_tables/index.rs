//! `pg_index`, `pg_indexes` and the definitions of indexes.

use std::sync::Arc;

use nodedb_expr::catalog::Catalog;
use nodedb_expr::name::qualified;
use nodedb_expr::oid::{index_oid, key_index_oid, table_oid};
use nodedb_types::properties::ReplicaIdentity;
use nodedb_types::quote::quoted;
use nodedb_types::schema::{IndexState, ReferenceTiming, Unique};
use nodedb_types::{Collection, Index, IndexId};
use sqlparser::ast;

use super::lookup::quoted_columns;
use super::pg_class::collation_of;
use super::stored::{bare, parenthesized};
use super::{Keys, Row, Snapshot, Table, built_in, keyed, named, numbers};

pub(super) static TABLES: &[Table] = &[
    keyed("pg_index", &["indrelid", "indexrelid"], indexes),
    named("pg_indexes", index_view),
];

/// An index as the catalog tables list it. It may be the implicit index that PostgreSQL would have for a primary key.
#[derive(Clone)]
pub(super) struct Listed {
    pub oid: i64,
    pub table: Arc<Collection>,
    pub index: Arc<Index>,
    pub is_primary: bool,
}

pub(super) fn all(catalog: &Arc<dyn Catalog>) -> Vec<Listed> {
    catalog
        .collections()
        .iter()
        .flat_map(|table| of_table(catalog, table))
        .collect()
}

pub(super) fn of_table(catalog: &Arc<dyn Catalog>, table: &Arc<Collection>) -> Vec<Listed> {
    let listed = |oid, index, is_primary| Listed {
        oid,
        table: table.clone(),
        index,
        is_primary,
    };
    let key = table
        .has_primary_key()
        .then(|| listed(key_index_oid(table), Arc::new(key_index(table)), true));
    let declared = |index: Arc<Index>| match index.properties.condition_columns {
        0 => index,
        _ => Arc::new(index.declared().into_owned()),
    };
    let others = catalog.indexes(table.id).into_iter().map(declared);
    key.into_iter()
        .chain(others.map(|index| listed(index_oid(&index), index, false)))
        .collect()
}

/// Whether `keys` has the OID or the name of a table or of one of its indexes.
pub(super) fn is_asked(catalog: &Arc<dyn Catalog>, table: &Collection, keys: &Keys<'_>) -> bool {
    let is_named = |index: &Arc<Index>| keys.has(index_oid(index), &index.name);
    keys.has(table_oid(table), &table.name)
        || keys.has_oid(key_index_oid(table)) && keys.has(key_index_oid(table), &table.key_name())
        || catalog.indexes(table.id).iter().any(is_named)
}

fn key_index(table: &Collection) -> Index {
    Index {
        id: IndexId(0),
        name: table.name.beside(table.key_name()),
        collection: table.id,
        method: "btree".to_owned(),
        columns: table.key.clone(),
        orders: Vec::new(),
        operator_class: None,
        options: Vec::new(),
        state: IndexState::Public,
        unique: Some(Unique {
            entries: table.id,
            is_constraint: true,
            guard: None,
            nulls_are_equal: false,
        }),
        condition: None,
        included: Vec::new(),
        comments: Default::default(),
        properties: Default::default(),
    }
}

impl Listed {
    pub fn is_unique(&self) -> bool {
        self.index.unique.is_some()
            || self
                .index
                .properties
                .exclusion
                .as_ref()
                .is_some_and(|own| own.is_unique)
    }

    pub fn timing(&self) -> ReferenceTiming {
        self.index
            .properties
            .exclusion
            .as_ref()
            .map_or(ReferenceTiming::Always, |own| own.timing)
    }

    /// Returns the positions of the index's key columns, followed by those of its `INCLUDE` columns.
    pub fn columns(&self) -> impl Iterator<Item = usize> {
        self.index
            .columns
            .iter()
            .chain(&self.index.included)
            .copied()
    }

    /// Converts the position of an indexed column in its table to the one-based number in `pg_index.indkey`. Returns 0 for
    /// a hidden column, which stands for an index expression.
    pub fn number(&self, column: usize) -> i16 {
        if self.table.columns[column].is_hidden {
            0
        } else {
            column as i16 + 1
        }
    }

    /// Returns the SQL text of each index column that is an expression.
    pub fn expressions(&self) -> impl Iterator<Item = &str> {
        let columns = self.index.columns.iter().map(|at| &self.table.columns[*at]);
        columns
            .filter(|column| column.is_hidden)
            .map(|column| &*column.name)
    }
}

/// A function that formats the text of a stored expression for display.
pub(super) type Show<'a> = &'a dyn Fn(&str) -> String;

/// Returns the `CREATE INDEX` statement of an index.
pub fn index_definition(table: &Collection, index: &Index) -> String {
    definition(
        table,
        &qualified(&table.name),
        &index.declared(),
        &str::to_owned,
        None,
    )
}

/// Returns the `CREATE INDEX` statement of an index. `trigram_schema` is the schema with which to qualify the operator
/// classes of `pg_trgm`.
pub(super) fn definition(
    table: &Collection,
    table_name: &str,
    index: &Index,
    show: Show<'_>,
    trigram_schema: Option<&str>,
) -> String {
    let columns: Vec<String> = (0..index.columns.len())
        .map(|at| element(table, index, at, show, trigram_schema))
        .collect();
    let is_unique = index.unique.is_some()
        || index
            .properties
            .exclusion
            .as_ref()
            .is_some_and(|own| own.is_unique);
    // reason: this is catalog text for clients, and the server never parses it.
    let mut text = format!(
        "CREATE {}INDEX {} ON {}{table_name} USING {} ({}){}",
        if is_unique { "UNIQUE " } else { "" },
        quoted(&index.name),
        if table.is_partitioned() { "ONLY " } else { "" },
        index.declared_method(),
        columns.join(", "),
        included(table, index),
    );
    if index.unique.is_some_and(|unique| unique.nulls_are_equal) {
        text.push_str(" NULLS NOT DISTINCT");
    }
    text.push_str(&options(index));
    text.extend(
        index
            .condition
            .iter()
            .map(|condition| format!(" WHERE ({})", bare(&show(condition)))),
    );
    text
}

/// Returns the ` INCLUDE (…)` clause of an index, or an empty string if it has none.
pub(super) fn included(table: &Collection, index: &Index) -> String {
    match &index.included[..] {
        [] => String::new(),
        columns => format!(" INCLUDE ({})", quoted_columns(table, columns)),
    }
}

/// Returns the ` WITH (…)` clause of an index, or an empty string if it has none.
pub(super) fn options(index: &Index) -> String {
    let all = index.options.iter().chain(&index.properties.storage);
    let all: Vec<String> = all
        .map(|(name, value)| format!("{name}='{}'", value.replace('\'', "''")))
        .collect();
    if all.is_empty() {
        String::new()
    } else {
        format!(" WITH ({})", all.join(", "))
    }
}

/// Returns the SQL for the index element at position `at`: its column or expression, operator class and sort order.
pub(super) fn element(
    table: &Collection,
    index: &Index,
    at: usize,
    show: Show<'_>,
    trigram_schema: Option<&str>,
) -> String {
    let class = index.declared_class(at).map(|class| match trigram_schema {
        Some(schema) if class.ends_with("_trgm_ops") => format!(" {}.{class}", quoted(schema)),
        _ => format!(" {class}"),
    });
    let order = index.declared_order(at);
    let words = match (order.descending, order.nulls_first) {
        (false, false) => "",
        (false, true) => " NULLS FIRST",
        (true, true) => " DESC",
        (true, false) => " DESC NULLS LAST",
    };
    [
        &value(table, index.columns[at], show),
        &class.unwrap_or_default(),
        words,
    ]
    .concat()
}

/// Returns the SQL for an index column: the quoted name of an ordinary column, or the expression of a hidden one. If that
/// expression is a document field that has since become a column, returns the column's name.
pub(super) fn value(table: &Collection, column: usize, show: Show<'_>) -> String {
    let column = &table.columns[column];
    if !column.is_hidden {
        return quoted(&column.name);
    }
    let name = match nodedb_sql::parse::expression(&bare(&column.name)) {
        Ok(ast::Expr::Identifier(name)) => nodedb_sql::name::fold(&name).ok(),
        _ => None,
    };
    match name.filter(|name| table.column(name).is_some()) {
        Some(name) => quoted(&name),
        None => show(&column.name),
    }
}

fn indexes(snapshot: &Snapshot, asked: &Keys<'_>) -> Vec<Row> {
    let row = |listed: &Listed| {
        let (table, index) = (&listed.table, &listed.index);
        let keys = || index.columns.iter().map(|at| &table.columns[*at]);
        let option = |at| {
            let order = index.declared_order(at);
            u8::from(order.descending) | u8::from(order.nulls_first) << 1
        };
        let class = |(at, column): (usize, &nodedb_types::Column)| {
            built_in::class_oid(
                index.declared_method(),
                index.declared_class(at),
                column.data_type,
            )
        };
        let expressions: Vec<String> = listed
            .expressions()
            .map(|text| parenthesized(&snapshot.expression(text)))
            .collect();
        row! {
            indexrelid: listed.oid,
            indrelid: table_oid(table),
            indnatts: listed.columns().count() as i16,
            indnkeyatts: index.columns.len() as i16,
            indisunique: listed.is_unique(),
            indnullsnotdistinct: index.unique.is_some_and(|unique| unique.nulls_are_equal),
            indisprimary: listed.is_primary,
            indisexclusion: index.properties.exclusion.as_ref().is_some_and(|own| !own.is_unique),
            indimmediate: listed.timing() == ReferenceTiming::Always,
            indisclustered: table.properties.clustered_on.as_deref() == Some(&*index.name),
            indisvalid: index.state == IndexState::Public && listed.is_complete(&snapshot.catalog),
            indisready: true,
            indislive: true,
            indisreplident: matches!(&table.properties.replica_identity, ReplicaIdentity::Index(name) if *name == *index.name),
            indkey: numbers(listed.columns().map(|column| listed.number(column))),
            indcollation: numbers(keys().map(collation_of)),
            indclass: numbers(keys().enumerate().map(class)),
            indoption: numbers((0..index.columns.len()).map(option)),
            indexprs: (!expressions.is_empty()).then(|| expressions.join(", ")),
            indpred: index.condition.as_ref().map(|text| parenthesized(&snapshot.expression(text))),
        }
    };
    let (catalog, mut tables) = (&snapshot.catalog, snapshot.catalog.collections());
    tables.retain(|table| is_asked(catalog, table, asked));
    let listed = tables.iter().flat_map(|table| of_table(catalog, table));
    listed.map(|own| row(&own)).collect()
}

fn index_view(snapshot: &Snapshot) -> Vec<Row> {
    let row = |Listed { table, index, .. }| {
        row! {
            schemaname: table.name.schema(),
            tablename: &*table.name,
            indexname: &*index.name,
            indexdef: definition(&table, &qualified(&table.name), &index, &|text| snapshot.expression(text), snapshot.trigram_schema().as_deref()),
        }
    };
    all(&snapshot.catalog).into_iter().map(row).collect()
}
