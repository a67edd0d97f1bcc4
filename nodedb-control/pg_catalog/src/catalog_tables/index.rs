//! `pg_index`, `pg_indexes` and the definitions of indexes.

use std::sync::Arc;

use nodedb_expr::catalog::Catalog;
use nodedb_expr::oid::{index_oid, key_index_oid, table_oid};
use nodedb_sql::name::lowered;
use nodedb_types::properties::ReplicaIdentity;
use nodedb_types::quote::quoted;
use nodedb_types::schema::{IndexState, ReferenceTiming, Unique};
use nodedb_types::{Collection, DataType, Index, IndexId};
use sqlparser::ast;

use super::lookup::quoted_columns;
use super::node_tree::Place;
use super::pg_class::collation_of;
use super::stored::bare;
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
    let declared = |index: Arc<Index>| {
        let columns = nodedb_expr::collation::declared_columns(table, &index.declared().columns);
        if columns == index.columns {
            return index;
        }
        Arc::new(Index {
            columns,
            ..index.declared().into_owned()
        })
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
    /// Whether it is the index of a `PRIMARY KEY`. A deferrable or collated one is an index like any other, and not `is_primary`.
    pub fn is_declared_primary(&self) -> bool {
        self.is_primary || self.index.is_primary()
    }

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
        match collated(&self.table, column) {
            Some((plain, _)) => plain as i16 + 1,
            None if self.table.columns[column].is_hidden => 0,
            None => column as i16 + 1,
        }
    }

    /// Returns the names that `pg_attribute` gives to the columns of the index. A repeated name gets a number.
    pub fn column_names(&self, snapshot: &Snapshot) -> Vec<String> {
        let mut names = Vec::new();
        for column in self.columns() {
            let own = self.column_name(snapshot, column);
            let numbered = (1..).map(|number: usize| format!("{own}{number}"));
            let free = std::iter::once(own.clone())
                .chain(numbered)
                .find(|name| !names.contains(name));
            names.extend(free);
        }
        names
    }

    fn column_name(&self, snapshot: &Snapshot, column: usize) -> String {
        let plain = collated(&self.table, column).map_or(column, |(plain, _)| plain);
        let own = &self.table.columns[plain];
        if !own.is_hidden {
            return own.name.clone();
        }
        let tree = nodedb_sql::parse::expression(&bare(&own.name));
        let name = tree.ok().map(|tree| snapshot.binder.output_name(&tree));
        name.filter(|name| name != "?column?")
            .unwrap_or_else(|| "expr".to_owned())
    }

    /// Returns the SQL text of each index column that is an expression.
    pub fn expressions(&self) -> impl Iterator<Item = &str> {
        let columns = self.index.columns.iter().map(|at| &self.table.columns[*at]);
        columns
            .filter(|column| column.is_hidden)
            .map(|column| &*column.name)
    }

    /// Returns the `CREATE INDEX` statement of the index.
    pub fn definition(&self, snapshot: &Snapshot, is_pretty: bool) -> String {
        let (table, index) = (&self.table, &self.index);
        let columns = (0..index.columns.len()).map(|at| self.element(snapshot, at, is_pretty));
        // reason: this is catalog text for clients, and the server never parses it.
        let mut text = format!(
            "CREATE {}INDEX {} ON {}{} USING {} ({}){}",
            if self.is_unique() { "UNIQUE " } else { "" },
            quoted(&index.name),
            if table.is_partitioned() { "ONLY " } else { "" },
            snapshot.name_in_definition(&table.name, is_pretty),
            index.declared_method(),
            columns.collect::<Vec<_>>().join(", "),
            included(table, index),
        );
        if index.unique.is_some_and(|unique| unique.nulls_are_equal) {
            text.push_str(" NULLS NOT DISTINCT");
        }
        text.push_str(&options(index));
        if let Some(condition) = &index.condition {
            text.push_str(" WHERE ");
            text.push_str(&snapshot.printed_condition(table, condition, is_pretty));
        }
        text
    }

    /// Returns the SQL for the key at position `at`: its column or expression, collation, operator class and sort order.
    pub fn element(&self, snapshot: &Snapshot, at: usize, is_pretty: bool) -> String {
        let column = self.index.columns[at];
        let (mut text, collation) = value(snapshot, &self.table, column, is_pretty);
        text.extend(collation.map(|name| format!(" COLLATE {name}")));
        let class = self.index.declared_class(at);
        let class =
            class.filter(|class| !is_default_class(class, self.table.columns[column].data_type));
        text.extend(class.map(|class| match snapshot.schema_of_class(class) {
            Some(schema) => format!(" {}.{class}", quoted(&schema)),
            None => format!(" {class}"),
        }));
        let order = self.index.declared_order(at);
        text + match (order.descending, order.nulls_first) {
            (false, false) => "",
            (false, true) => " NULLS FIRST",
            (true, true) => " DESC",
            (true, false) => " DESC NULLS LAST",
        }
    }
}

/// If a hidden column stands for `column COLLATE name`, returns the position of that column and the name.
pub(super) fn collated(table: &Collection, column: usize) -> Option<(usize, String)> {
    let own = &table.columns[column];
    if !own.is_hidden || !own.name.contains("COLLATE") {
        return None;
    }
    let tree = nodedb_sql::parse::expression(&bare(&own.name)).ok()?;
    let ast::Expr::Collate { expr, collation } = tree else {
        return None;
    };
    let mut operand = *expr;
    while let ast::Expr::Nested(inner) = operand {
        operand = *inner;
    }
    let ast::Expr::Identifier(name) = operand else {
        return None;
    };
    let (schema, own) = nodedb_sql::name::relation(&collation).ok()?;
    let collation = nodedb_expr::collation::stored_name(schema.as_deref(), &own);
    Some((table.column(&lowered(&name))?, collation))
}

/// Whether an index on a column of the type `of` has this operator class unless it names another one.
fn is_default_class(class: &str, of: DataType) -> bool {
    match of {
        _ if built_in::is_named_default(class) => true,
        DataType::Array(_) => class == "array_ops",
        DataType::Text(_) => class == "text_ops",
        _ => class.strip_suffix("_ops") == Some(&*of.catalog_name()),
    }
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
    let string =
        |(name, value): &(String, String)| format!("{name}='{}'", value.replace('\'', "''"));
    let storage = index.properties.storage.iter().map(|own| {
        if quoted(&own.1) == own.1 {
            format!("{}={}", own.0, own.1)
        } else {
            string(own)
        }
    });
    let all: Vec<String> = index.options.iter().map(string).chain(storage).collect();
    if all.is_empty() {
        String::new()
    } else {
        format!(" WITH ({})", all.join(", "))
    }
}

/// Returns the SQL for a key of an index or a partitioned table, and the collation that the key names. A hidden column
/// gives its expression. If that is a document field that has since become a column, it gives the column's name.
pub(super) fn value(
    snapshot: &Snapshot,
    table: &Collection,
    column: usize,
    is_pretty: bool,
) -> (String, Option<String>) {
    let column = &table.columns[column];
    if !column.is_hidden {
        return (quoted(&column.name), None);
    }
    let name = match nodedb_sql::parse::expression(&bare(&column.name)) {
        Ok(ast::Expr::Identifier(name)) => nodedb_sql::name::fold(&name).ok(),
        _ => None,
    };
    match name.filter(|name| table.column(name).is_some()) {
        Some(name) => (quoted(&name), None),
        None => {
            let key = snapshot.printed_key(table, &column.name, is_pretty);
            (key.element, key.collation)
        }
    }
}

fn indexes(snapshot: &Snapshot, asked: &Keys<'_>) -> Vec<Row> {
    let row = |listed: &Listed| {
        let (table, index) = (&listed.table, &listed.index);
        let keys = || index.columns.iter().map(|at| &table.columns[*at]);
        let collation = |at: &usize| match collated(table, *at) {
            Some((_, name)) => nodedb_expr::collation::oid(&name),
            None => collation_of(&table.columns[*at]),
        };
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
        row! {
            indexrelid: listed.oid,
            indrelid: table_oid(table),
            indnatts: listed.columns().count() as i16,
            indnkeyatts: index.columns.len() as i16,
            indisunique: listed.is_unique(),
            indnullsnotdistinct: index.unique.is_some_and(|unique| unique.nulls_are_equal),
            indisprimary: listed.is_declared_primary(),
            indisexclusion: index.properties.exclusion.as_ref().is_some_and(|own| !own.is_unique),
            indimmediate: listed.timing() == ReferenceTiming::Always,
            indisclustered: table.properties.clustered_on.as_deref() == Some(&*index.name),
            indisvalid: index.state == IndexState::Public && listed.is_complete(&snapshot.catalog),
            indisready: true,
            indislive: true,
            indisreplident: matches!(&table.properties.replica_identity, ReplicaIdentity::Index(name) if *name == *index.name),
            indkey: numbers(listed.columns().map(|column| listed.number(column))),
            indcollation: numbers(index.columns.iter().map(collation)),
            indclass: numbers(keys().enumerate().map(class)),
            indoption: numbers((0..index.columns.len()).map(option)),
            indexprs: Place::IndexKeys.value(listed.oid, 0, index.columns.iter().any(|at| listed.number(*at) == 0)),
            indpred: Place::IndexCondition.value(listed.oid, 0, index.condition.is_some()),
        }
    };
    let (catalog, mut tables) = (&snapshot.catalog, snapshot.catalog.collections());
    tables.retain(|table| is_asked(catalog, table, asked));
    let listed = tables.iter().flat_map(|table| of_table(catalog, table));
    listed.map(|own| row(&own)).collect()
}

fn index_view(snapshot: &Snapshot) -> Vec<Row> {
    let row = |listed: Listed| {
        row! {
            schemaname: listed.table.name.schema(),
            tablename: &*listed.table.name,
            indexname: &*listed.index.name,
            indexdef: listed.definition(snapshot, false),
        }
    };
    all(&snapshot.catalog).into_iter().map(row).collect()
}
