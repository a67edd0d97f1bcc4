//! Checks `CREATE PROPERTY GRAPH`, fills in its defaults, and builds the query that stores its SQL.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nodedb_expr::coercion::{is_integer, plain};
use nodedb_expr::name::schema_and_name;
use nodedb_expr::property_graph::{Element, Label, PropertyGraph};
use nodedb_sql::build::Sql;
use nodedb_sql::name::{fold, ident};
use nodedb_sql::statement::property_graph::{CreateGraph, ElementTable, End, Properties};
use nodedb_sql::{parse, print, sql};
use nodedb_types::{Collection, DataType, Failure, RelationName, Result, SqlState, budget, key};
use sqlparser::ast;

use crate::bind::name::{NamedColumn, NamedRelation};
use crate::bind::{Binder, resolution, view_of};
use crate::context::BindContext;

/// An element table with its defaults filled in.
struct Table<'a> {
    written: &'a ElementTable,
    relation: NamedRelation,
    key: Vec<NamedColumn>,
}

/// The labels and properties of the element tables so far.
#[derive(Default)]
struct Declared {
    labels: BTreeMap<String, BTreeSet<String>>,
    types: BTreeMap<String, DataType>,
}

fn invalid(message: String) -> Failure {
    Failure::new(SqlState::InvalidObjectDefinition, message)
}

/// Builds a property graph from `CREATE PROPERTY GRAPH`. The graph's id and owner are not set yet. Fails with 42P17 if the
/// definition is incomplete or contradicts itself.
pub fn graph_of(
    name: RelationName,
    statement: &CreateGraph,
    context: &BindContext<'_>,
) -> Result<PropertyGraph> {
    let mut binder = resolution::recording(context);
    let mut tables: Vec<Table> = Vec::new();
    for written in &statement.tables {
        let table = element_table(&mut binder, written)?;
        let alias = &table.relation.name;
        if tables.iter().any(|other| other.relation.name == *alias) {
            let message = format!("alias \"{alias}\" used more than once as element table");
            return Err(Failure::new(SqlState::DuplicateTable, message));
        }
        tables.push(table);
    }
    let (mut elements, mut subqueries) = (Vec::new(), Vec::new());
    let (mut declared, mut count) = (Declared::default(), 0);
    for table in &tables {
        let (mut columns, mut ends) = (table.key.clone(), Vec::new());
        for end in table.written.ends.iter().flatten() {
            let (vertex, key) = end_of(table, end, &tables)?;
            ends.push(vertex);
            columns.extend(key);
        }
        let (labels, properties) = element_labels(&mut binder, table, &mut declared)?;
        let columns = columns.iter().map(|column| Sql::name(&column.name));
        let values = columns.chain(properties.iter().map(|(_, value)| item(value)));
        let items = values.map(|value| {
            count += 1;
            sql!("{} AS {}", value, Sql::name(&format!("c{count}")))
        });
        subqueries.push(sql!(
            "(SELECT {} FROM {} AS {}) AS {}",
            Sql::list(items),
            Sql::written(&table.written.table),
            Sql::name(&table.relation.name),
            Sql::name(&format!("e{}", elements.len() + 1)),
        ));
        elements.push(Element {
            alias: table.relation.name.clone(),
            key_width: table.key.len(),
            ends: ends.try_into().ok(),
            labels,
            properties: properties.into_iter().map(|(name, _)| name).collect(),
        });
    }
    let tree = sql!("SELECT * FROM {}", Sql::list(subqueries)).tree()?;
    // Names are resolved by their positions, and only a parsed tree has these.
    let query = parse::query(&print::text(&tree))?;
    Ok(PropertyGraph {
        view: Arc::new(view_of(name, &query, &[], context)?),
        elements,
    })
}

/// A property's value as an item of the stored query.
fn item(value: &ast::Expr) -> Sql {
    match value {
        ast::Expr::Identifier(name) => Sql::written(&name.clone().into()),
        ast::Expr::CompoundIdentifier(parts) => Sql::written(&parts.clone().into()),
        ast::Expr::Nested(inner) => item(inner),
        other => Sql::expression(other),
    }
}

impl Table<'_> {
    fn collection(&self) -> Option<&Collection> {
        self.relation.scan.as_ref().map(|scan| &*scan.collection)
    }

    fn column(&self, name: &str) -> Result<NamedColumn> {
        let found = self.relation.columns.iter().find(|c| c.name == name);
        found.cloned().ok_or_else(|| {
            let table = &self.relation.name;
            let message = format!("column \"{name}\" of element table \"{table}\" does not exist");
            Failure::new(SqlState::UndefinedColumn, message)
        })
    }

    /// The columns of a key that the statement lists.
    fn listed(&self, names: &[ast::Ident]) -> Result<Vec<NamedColumn>> {
        let mut columns: Vec<NamedColumn> = Vec::new();
        for name in names {
            budget::tick();
            let column = self.column(&fold(name)?)?;
            if columns.iter().any(|other| other.id == column.id) {
                let message = format!("column \"{}\" appears twice in a key", column.name);
                return Err(Failure::new(SqlState::DuplicateColumn, message));
            }
            if !key::is_key_type(&column.data_type) {
                let of = column.data_type.plain_name();
                let message = format!("a key of a property graph cannot have the type {of}");
                return Err(Failure::new(SqlState::DatatypeMismatch, message));
            }
            columns.push(column);
        }
        Ok(columns)
    }

    /// The columns at these positions of its collection.
    fn at(&self, positions: &[usize]) -> Result<Vec<NamedColumn>> {
        let columns = self.collection().map_or(&[][..], |table| &table.columns);
        let each = positions.iter().map(|at| self.column(&columns[*at].name));
        each.collect()
    }
}

/// The position of the vertex table at one end of an edge table, and the edge's columns in the order of the vertex key.
fn end_of(edge: &Table, end: &End, tables: &[Table]) -> Result<(usize, Vec<NamedColumn>)> {
    let (alias, own) = (fold(&end.vertex)?, &edge.relation.name);
    let is_it = |table: &Table| table.written.ends.is_none() && table.relation.name == alias;
    let at = tables.iter().position(is_it).ok_or_else(|| {
        let message = format!("vertex table \"{alias}\" of edge table \"{own}\" does not exist");
        Failure::new(SqlState::UndefinedObject, message)
    })?;
    let vertex = &tables[at];
    let (columns, references) = match (&end.key[..], &end.references[..]) {
        ([], _) => foreign_key(edge, vertex)?,
        (key, []) => (edge.listed(key)?, vertex.key.clone()),
        (key, references) => (edge.listed(key)?, vertex.listed(references)?),
    };
    if columns.len() != references.len() {
        return Err(invalid(format!(
            "the numbers of referencing and referenced columns of edge table \"{own}\" differ"
        )));
    }
    let referencing = |part: &NamedColumn| {
        let at = references.iter().position(|column| column.id == part.id)?;
        Some(columns[at].clone())
    };
    let ordered: Option<Vec<_>> = vertex.key.iter().map(referencing).collect();
    let Some(ordered) = ordered.filter(|key| key.len() == columns.len()) else {
        let what = "an edge that references columns other than the key of its vertex table";
        return Err(Failure::unsupported(what).with_hint(format!(
            "Name these columns in the KEY clause of \"{alias}\"."
        )));
    };
    for (column, part) in ordered.iter().zip(&vertex.key) {
        let (from, to) = (plain(column.data_type), plain(part.data_type));
        if from != to && !(is_integer(from) && is_integer(to)) {
            let (from, to) = (from.plain_name(), to.plain_name());
            let message = format!(
                "column \"{}\" of edge table \"{own}\" has the type {from}, but references one of type {to}",
                column.name
            );
            return Err(Failure::new(SqlState::DatatypeMismatch, message));
        }
    }
    Ok((at, ordered))
}

/// The referencing and the referenced columns of the only foreign key between two tables.
fn foreign_key(edge: &Table, vertex: &Table) -> Result<(Vec<NamedColumn>, Vec<NamedColumn>)> {
    let to = vertex.collection().map(|table| table.id);
    let keys = edge.collection().into_iter().flat_map(|t| &t.references);
    let keys: Vec<_> = keys.filter(|key| Some(key.to) == to).collect();
    let (from, to) = (&edge.relation.name, &vertex.relation.name);
    let count = match keys[..] {
        [key] => return Ok((edge.at(&key.columns)?, vertex.at(&key.to_columns)?)),
        [] => "no",
        _ => "more than one",
    };
    let message = format!("edge table \"{from}\" has {count} foreign key to vertex table \"{to}\"");
    Err(invalid(message).with_hint(format!("Write KEY (column) REFERENCES {}.", ident(to))))
}

/// The names and values of a label's properties.
fn properties_of(table: &Table, written: &Properties) -> Result<Vec<(String, ast::Expr)>> {
    let mut all = Vec::new();
    match written {
        Properties::AllExcept(except) => {
            let except = except.iter().map(|name| Ok(table.column(&fold(name)?)?.id));
            let except = except.collect::<Result<Vec<_>>>()?;
            let columns = table.relation.columns.iter();
            for column in columns.filter(|column| !except.contains(&column.id)) {
                let value = ast::Ident::with_quote('"', &column.name);
                all.push((column.name.clone(), ast::Expr::Identifier(value)));
            }
        }
        Properties::Listed(listed) => {
            for property in listed {
                let name = match (&property.name, &property.value) {
                    (Some(name), _) | (None, ast::Expr::Identifier(name)) => Some(name),
                    (None, ast::Expr::CompoundIdentifier(parts)) => parts.last(),
                    _ => None,
                };
                let name = name.ok_or_else(|| {
                    let message = "a property that is an expression needs a name";
                    Failure::new(SqlState::SyntaxError, message).with_hint("Add AS and a name.")
                })?;
                all.push((fold(name)?, property.value.clone()));
            }
        }
    }
    Ok(all)
}

/// The labels of an element table, and the names and values of all their properties.
type Labels = (Vec<Label>, Vec<(String, ast::Expr)>);

fn element_table<'t>(binder: &mut Binder<'_>, written: &'t ElementTable) -> Result<Table<'t>> {
    let (schema, name, span) = schema_and_name(&written.table)?;
    let alias = written.alias.as_ref().map_or(Ok(name.clone()), fold)?;
    let (_, mut relation) = binder.table(&written.table, None)?;
    let (catalog, name) = (
        &binder.context.catalog,
        binder.relation_name(schema.as_deref(), &name),
    );
    if name.is_temporary() {
        return Err(Failure::unsupported(
            "a temporary table in a property graph",
        ));
    }
    if catalog.collection(&name).is_none() && catalog.view(&name).is_none() {
        let message = format!("\"{name}\" is not a table or a view of a user");
        return Err(binder.at(Failure::new(SqlState::WrongObjectType, message), span));
    }
    if let Some(table) = catalog.collection(&name) {
        table.refuse_partitioned("a property graph")?;
        table.refuse_cold("a property graph")?;
    }
    (relation.name, relation.schema) = (alias, None);
    let mut table = Table {
        written,
        relation,
        key: Vec::new(),
    };
    table.key = match table.collection() {
        _ if !written.key.is_empty() => table.listed(&written.key)?,
        Some(of) if of.has_primary_key() => table.at(&of.key)?,
        // Its rows have an identity of their own.
        Some(_) if written.ends.is_some() => Vec::new(),
        _ => {
            let alias = &table.relation.name;
            let message = format!("element table \"{alias}\" has no primary key");
            return Err(invalid(message).with_hint("Add a KEY clause."));
        }
    };
    Ok(table)
}

fn element_labels(
    binder: &mut Binder<'_>,
    table: &Table,
    declared: &mut Declared,
) -> Result<Labels> {
    let (alias, mut labels) = (&table.relation.name, Vec::<Label>::new());
    let (mut values, mut bound) = (Vec::new(), BTreeMap::new());
    for label in &table.written.labels {
        let name = label.name.as_ref().map_or(Ok(alias.clone()), fold)?;
        if labels.iter().any(|other| other.name == name) {
            let message = format!("label \"{name}\" specified more than once");
            return Err(Failure::new(SqlState::DuplicateObject, message));
        }
        let (mut properties, mut names) = (Vec::new(), BTreeSet::new());
        for (property, written) in properties_of(table, &label.properties)? {
            if !names.insert(property.clone()) {
                let message = format!("property \"{property}\" specified more than once");
                return Err(Failure::new(SqlState::DuplicateObject, message));
            }
            let value = super::over_element(binder, table.relation.clone(), |b| b.typed(&written))?;
            declared.check_type(&property, plain(value.data_type()))?;
            match bound.get(&property) {
                Some(earlier) if value.is_equivalent(earlier) => {}
                Some(_) => {
                    return Err(invalid(format!(
                        "property \"{property}\" of element table \"{alias}\" has different expressions"
                    )));
                }
                None => {
                    bound.insert(property.clone(), value);
                    values.push((property.clone(), written));
                }
            }
            properties.push(property);
        }
        if *declared.labels.entry(name.clone()).or_insert(names.clone()) != names {
            return Err(invalid(format!(
                "label \"{name}\" has different properties in different element tables"
            )));
        }
        labels.push(Label { name, properties });
    }
    Ok((labels, values))
}

impl Declared {
    fn check_type(&mut self, property: &str, found: DataType) -> Result<()> {
        let earlier = *self.types.entry(property.to_owned()).or_insert(found);
        if earlier == found {
            return Ok(());
        }
        let (earlier, found) = (earlier.plain_name(), found.plain_name());
        let message = format!("property \"{property}\" has the types {earlier} and {found}");
        Err(invalid(message)
            .with_detail("A property has one type in all element tables of a graph.")
            .with_hint("Cast or rename it in a PROPERTIES clause."))
    }
}
