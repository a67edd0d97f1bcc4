//! The tools `list_tables` and `describe_table`.
//!
//! An ordinary session queries `pg_catalog`. A restricted session cannot, and gets a description without any expression
//! that an owner has written: no defaults, checks, conditions or options of indexes. Both then get the embeddings and graphs.

use nodedb_control::session::Session;
use nodedb_expr::name::qualified;
use nodedb_types::comment::{Comments, Described};
use nodedb_types::quote::quoted;
use nodedb_types::schema::IndexState;
use nodedb_types::{Collection, RelationName, Result};
use serde::Deserialize;
use serde_json::{Value as Json, json};

use super::graphs;
use super::rows::objects;
use super::search::Rankings;
use crate::client_schema::ClientSchema;
use crate::http::visible::{Visible, no_table};

/// The SQL query that lists the tables and views of which the role may read at least one column.
const TABLES: &str = "\
SELECT n.nspname::text AS schema, c.relname::text AS name,
  CASE c.relkind WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized view' ELSE 'table' END AS kind,
  pg_catalog.obj_description(c.oid, 'pg_class') AS comment
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p', 'v', 'm') AND NOT c.relispartition AND c.relpersistence <> 't'
  AND n.nspname NOT IN ('pg_catalog', 'information_schema') AND ($1::text IS NULL OR n.nspname = $1)
  AND pg_catalog.has_schema_privilege(n.oid, 'USAGE') AND pg_catalog.has_any_column_privilege(c.oid, 'SELECT')
ORDER BY 1, 2";
const TABLE: &str = "\
SELECT c.oid::int8 AS oid, n.nspname::text AS schema, c.relname::text AS name,
  pg_catalog.obj_description(c.oid, 'pg_class') AS comment
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p', 'v', 'm') AND c.relname = $1::text
  AND CASE WHEN $2::text IS NULL THEN pg_catalog.pg_table_is_visible(c.oid) ELSE n.nspname = $2 END
  AND pg_catalog.has_schema_privilege(n.oid, 'USAGE') AND pg_catalog.has_any_column_privilege(c.oid, 'SELECT')";
/// The lists in the description of the table with the OID `$1`.
const PARTS: [(&str, &str); 3] = [
    (
        "columns",
        "SELECT a.attname::text AS name, pg_catalog.format_type(a.atttypid, a.atttypmod) AS type,
           NOT a.attnotnull AS nullable, pg_catalog.pg_get_expr(d.adbin, d.adrelid) AS \"default\",
           pg_catalog.col_description(a.attrelid, a.attnum) AS comment
         FROM pg_catalog.pg_attribute a LEFT JOIN pg_catalog.pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
         WHERE a.attrelid = $1::int8::oid AND a.attnum > 0 AND NOT a.attisdropped
           AND pg_catalog.has_column_privilege(a.attrelid, a.attnum, 'SELECT') ORDER BY a.attnum",
    ),
    (
        "constraints",
        "SELECT conname::text AS name, pg_catalog.pg_get_constraintdef(oid) AS definition
         FROM pg_catalog.pg_constraint WHERE conrelid = $1::int8::oid ORDER BY 1",
    ),
    (
        "indexes",
        "SELECT pg_catalog.pg_get_indexdef(indexrelid) AS definition
         FROM pg_catalog.pg_index WHERE indrelid = $1::int8::oid ORDER BY 1",
    ),
];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OfSchema {
    schema: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OfTable {
    table: String,
    schema: Option<String>,
}

pub(super) async fn list(session: &mut Session, OfSchema { schema }: OfSchema) -> Result<Json> {
    let visible = Visible::to(session);
    let is_wanted = |own: &str| schema.as_deref().is_none_or(|wanted| wanted == own);
    let (mut tables, is_cut) = if visible.who.is_restricted {
        let all = ClientSchema::describe(session).tables.into_iter();
        let wanted = all.filter(|own| is_wanted(&own.schema));
        let names = wanted.map(|own| RelationName::new(&own.schema, &*own.name));
        (
            names.map(|name| open_entry(&visible, &name)).collect(),
            false,
        )
    } else {
        objects(session, TABLES, vec![schema.clone().into()]).await?
    };
    for entry in &mut tables {
        if let Some(table) = visible.catalog.collection(&name_of(entry)) {
            add_search(&visible, table, entry);
        }
    }
    let mut listed = json!({"tables": tables, "truncated": is_cut});
    let graphs = graphs::describe(&visible, |graph| is_wanted(graph.name().schema()), None)?;
    add_list(&mut listed, "graphs", graphs);
    Ok(listed)
}

pub(super) async fn table(session: &mut Session, wanted: OfTable) -> Result<Json> {
    let visible = Visible::to(session);
    let mut described = if visible.who.is_restricted {
        describe_open(session, &visible, &wanted)?
    } else {
        describe_by_queries(session, wanted).await?
    };
    let name = name_of(&described);
    if let Some(table) = visible.catalog.collection(&name) {
        for column in described["columns"].as_array_mut().into_iter().flatten() {
            add_to_column(&visible, table, column)?;
        }
        add_search(&visible, table, &mut described);
    }
    let graphs = graphs::describe(&visible, |_| true, Some(&name))?;
    add_list(&mut described, "graphs", graphs);
    Ok(described)
}

fn name_of(described: &Json) -> RelationName {
    let text = |member: &str| described[member].as_str().unwrap_or_default();
    RelationName::new(text("schema"), text("name"))
}

fn add_list(object: &mut Json, member: &str, list: Vec<Json>) {
    if !list.is_empty() {
        object[member] = list.into();
    }
}

fn add_comment(object: &mut Json, comments: &Comments, of: &Described) {
    if let Some(comment) = comments.get(of) {
        object["comment"] = comment.as_str().into();
    }
}

fn add_search(visible: &Visible, table: &Collection, described: &mut Json) {
    if let Ok(rankings) = Rankings::of(visible, table) {
        described["search"] = rankings.json(table);
    }
}

/// Adds the mask and the `EMBED` clause of a column. Of a model it tells only the name.
fn add_to_column(visible: &Visible, table: &Collection, column: &mut Json) -> Result<()> {
    let at = column["name"].as_str().and_then(|name| table.column(name));
    let Some(at) = at.filter(|at| visible.may_read(&table.access, *at)) else {
        return Ok(());
    };
    if table.masks_column(at, &visible.who) {
        column["masked"] = true.into();
    }
    let mut embeddings = table.properties.embeddings.iter();
    if let Some(embedding) = embeddings.find(|own| own.column == at) {
        let (model, mut described) = (visible.catalog.model_of(embedding)?, json!({}));
        let expression = nodedb_transaction::catalog::model::expression(table, embedding);
        // Like a default, an expression is not for end users.
        let is_private = expression.is_some() && visible.who.is_restricted;
        if visible.may_read(&table.access, embedding.source) && !is_private {
            described["source"] = expression
                .unwrap_or(&table.columns[embedding.source].name)
                .into();
        }
        if !visible.who.is_restricted || model.check_usage(&visible.who).is_ok() {
            described["model"] = str::to_owned(&model.name).into();
        }
        column["embedding"] = described;
    }
    Ok(())
}

async fn describe_by_queries(
    session: &mut Session,
    OfTable { table, schema }: OfTable,
) -> Result<Json> {
    let (mut found, _) =
        objects(session, TABLE, vec![table.as_str().into(), schema.into()]).await?;
    let Some(Json::Object(mut described)) = found.pop() else {
        return Err(no_table(&table));
    };
    let oid = described.shift_remove("oid").unwrap_or_default();
    for (name, sql) in PARTS {
        let (part, _) = objects(session, sql, vec![oid.clone()]).await?;
        described.insert(name.to_owned(), part.into());
    }
    Ok(described.into())
}

/// Returns a table's entry in the list of a restricted session.
fn open_entry(visible: &Visible, name: &RelationName) -> Json {
    let table = visible.catalog.collection(name);
    let kind = table.map_or("view", |own| own.kind_name());
    let mut entry = json!({"schema": name.schema(), "name": str::to_owned(name), "kind": kind});
    if let Some((_, comments)) = visible.relation(name) {
        add_comment(&mut entry, comments, &Described::Object);
    }
    entry
}

/// Describes a table to a restricted session.
fn describe_open(
    session: &Session,
    visible: &Visible,
    OfTable { table, schema }: &OfTable,
) -> Result<Json> {
    let name = visible.catalog.find(schema.as_deref(), table);
    let mut all = ClientSchema::describe(session).tables.into_iter();
    let found = all.find(|own| own.name == *table && own.schema == name.schema());
    let (Some(found), Some((access, comments))) = (found, visible.relation(&name)) else {
        return Err(no_table(table));
    };
    let (mut described, table) = (json!(found), visible.catalog.collection(&name));
    add_comment(&mut described, comments, &Described::Object);
    let positions = match table {
        Some(table) => Vec::from_iter(table.shown().map(|(at, _)| at)),
        None => Vec::from_iter(0..found.columns.len()),
    };
    let columns = described["columns"].as_array_mut().into_iter().flatten();
    for (column, at) in columns.zip(positions) {
        if visible.may_read(access, at) {
            add_comment(column, comments, &Described::Column(at));
        }
    }
    if let Some(table) = table {
        described["constraints"] = open_foreign_keys(visible, table);
        described["indexes"] = open_indexes(visible, table);
    }
    Ok(described)
}

/// Returns the quoted names of columns, or `None` if one is an expression or cannot be read.
fn readable_names(visible: &Visible, table: &Collection, columns: &[usize]) -> Option<Vec<String>> {
    let name = |at: &usize| {
        let column = &table.columns[*at];
        (!column.is_hidden && visible.may_read(&table.access, *at)).then(|| quoted(&column.name))
    };
    columns.iter().map(name).collect()
}

/// Lists the foreign keys of which a restricted session can read both ends.
fn open_foreign_keys(visible: &Visible, table: &Collection) -> Json {
    let keys = table.references.iter().filter_map(|key| {
        let to = visible.catalog.collection_by_id(key.to)?;
        visible.relation(&to.name)?;
        let definition = format!(
            "FOREIGN KEY ({}) REFERENCES {}({})",
            readable_names(visible, table, &key.columns)?.join(", "),
            qualified(&to.name),
            readable_names(visible, to, &key.to_columns)?.join(", "),
        );
        Some(json!({"name": key.name, "definition": definition}))
    });
    keys.collect()
}

/// Lists the indexes without a condition whose columns a restricted session can read.
fn open_indexes(visible: &Visible, table: &Collection) -> Json {
    let all = visible.catalog.indexes_by_age(table.id).into_iter();
    let whole = all.filter(|own| own.state == IndexState::Public && own.condition.is_none());
    let indexes = whole.filter_map(|index| {
        let mut columns = readable_names(visible, table, &index.columns)?;
        for (at, column) in columns.iter_mut().enumerate() {
            column.extend(index.declared_class(at).map(|class| format!(" {class}")));
        }
        // reason: this is text for clients, and the server never parses it.
        let definition = format!(
            "CREATE {}INDEX {} ON {} USING {} ({})",
            if index.unique.is_some() {
                "UNIQUE "
            } else {
                ""
            },
            quoted(&index.name),
            qualified(&table.name),
            index.declared_method(),
            columns.join(", "),
        );
        Some(json!({"definition": definition}))
    });
    indexes.collect()
}
