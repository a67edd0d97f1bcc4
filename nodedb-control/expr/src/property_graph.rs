//! A property graph in the catalog: vertices and edges that are the rows of ordinary tables (SQL/PGQ).
//!
//! All SQL of a graph is in one query, [`PropertyGraph::view`], which is stored like that of a view and never run:
//!
//! ```text
//! SELECT e1.c1, … FROM (SELECT pkg.id AS c1, pkg.name AS c2 FROM pkg AS pkg) AS e1, (SELECT … FROM dep AS dep) AS e2
//! ```
//!
//! It has one subquery for each element table. Its items are the key, the source key, the destination key and the
//! properties, in this order. So the code that keeps views right when tables, types and functions change does the same
//! for graphs. The rest of the definition refers to these items by position.

use std::sync::Arc;

use nodedb_sql::name::{ident, lowered};
use nodedb_sql::parse;
use nodedb_sql::statement::property_graph as syntax;
use nodedb_types::schema::View;
use nodedb_types::{DataType, Failure, RelationName, Result};
use sqlparser::ast;

#[derive(Clone, PartialEq, Debug)]
pub struct PropertyGraph {
    /// The graph's catalog entry, with its id, name, owner and dependencies. The catalog stores a property graph as a view.
    pub view: Arc<View>,
    /// The vertex tables, then the edge tables.
    pub elements: Vec<Element>,
}

/// A table that supplies vertices or edges to a property graph.
#[derive(Clone, PartialEq, Debug)]
pub struct Element {
    /// The name of this vertex or edge table within the property graph. No other table of the graph has the same alias.
    pub alias: String,
    /// The number of columns in the key of this vertex or edge table. It is 0 for an edge table without a key.
    pub key_width: usize,
    /// For an edge table, the positions of its source and destination vertex tables in the graph's list of elements.
    pub ends: Option<[usize; 2]>,
    /// The graph labels that the vertices or edges of this table carry. There is at least one.
    pub labels: Vec<Label>,
    /// The names of all properties of this vertex or edge table, whichever of its labels they belong to.
    pub properties: Vec<String>,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Label {
    pub name: String,
    pub properties: Vec<String>,
}

impl Element {
    pub fn is_edge(&self) -> bool {
        self.ends.is_some()
    }

    pub fn has_label(&self, name: &str) -> bool {
        self.labels.iter().any(|label| label.name == name)
    }
}

/// The subquery that defines one vertex table or edge table of a property graph.
pub struct ElementQuery {
    pub table: ast::ObjectName,
    pub alias: Option<ast::TableAlias>,
    pub key: Vec<ast::Expr>,
    /// For an edge table of a property graph, the expressions that give the key of an edge's source vertex, and those for
    /// its destination vertex. Both lists are empty for a vertex table.
    pub ends: [Vec<ast::Expr>; 2],
    pub properties: Vec<ast::Expr>,
}

impl PropertyGraph {
    pub fn name(&self) -> &RelationName {
        &self.view.name
    }

    /// The number of columns of an element's source key and destination key.
    fn end_widths(&self, element: &Element) -> [usize; 2] {
        let widths = |ends: [usize; 2]| ends.map(|end| self.elements[end].key_width);
        element.ends.map_or([0, 0], widths)
    }

    /// Returns the key column types of the vertex or edge table at position `element`, as
    /// `[own key, source vertex key, destination vertex key]`. The last two lists are empty for a vertex table.
    pub fn key_types(&self, element: usize) -> [Vec<DataType>; 3] {
        let width = |e: &Element| {
            e.key_width + self.end_widths(e).iter().sum::<usize>() + e.properties.len()
        };
        let start: usize = self.elements[..element].iter().map(width).sum();
        let mut types = self.view.columns[start..].iter().map(|column| column.1);
        let element = &self.elements[element];
        let [source, destination] = self.end_widths(element);
        [element.key_width, source, destination].map(|count| types.by_ref().take(count).collect())
    }

    /// Returns the type of the property `name`, without length or precision. The type is the same in every vertex or edge
    /// table that has the property. Returns `None` if no table has it.
    pub fn property_type(&self, name: &str) -> Option<DataType> {
        let mut start = 0;
        for element in &self.elements {
            start += element.key_width + self.end_widths(element).iter().sum::<usize>();
            if let Some(at) = element.properties.iter().position(|own| own == name) {
                return Some(crate::coercion::plain(self.view.columns[start + at].1));
            }
            start += element.properties.len();
        }
        None
    }

    /// Returns the defining subquery of each vertex table and edge table, taken from the graph's stored query.
    pub fn element_queries(&self) -> Result<Vec<ElementQuery>> {
        let query = parse::query(&self.view.query)?;
        let items = select_of(query).map(|select| select.from);
        let pairs = self.elements.iter().zip(items.unwrap_or_default());
        let all = pairs.filter_map(|(element, item)| self.element_query(element, item.relation));
        let all: Vec<_> = all.collect();
        if all.len() == self.elements.len() {
            Ok(all)
        } else {
            Err(Failure::internal("a property graph has an invalid query"))
        }
    }

    fn element_query(&self, element: &Element, item: ast::TableFactor) -> Option<ElementQuery> {
        let ast::TableFactor::Derived { subquery, .. } = item else {
            return None;
        };
        let mut select = select_of(*subquery)?;
        let ast::TableFactor::Table { name, alias, .. } = select.from.pop()?.relation else {
            return None;
        };
        let mut items = select.projection.into_iter().filter_map(|item| match item {
            ast::SelectItem::ExprWithAlias { expr, .. } => Some(expr),
            _ => None,
        });
        let mut take = |count: usize| items.by_ref().take(count).collect::<Vec<_>>();
        Some(ElementQuery {
            table: name,
            alias,
            key: take(element.key_width),
            ends: self.end_widths(element).map(&mut take),
            properties: take(element.properties.len()),
        })
    }

    /// Returns the statement that creates the graph, with all defaults written out.
    pub fn definition(&self) -> Result<syntax::CreateGraph> {
        let queries = self.element_queries()?;
        let mut tables = Vec::new();
        for (element, query) in self.elements.iter().zip(&queries) {
            let end = |side: usize, vertex: usize| syntax::End {
                key: column_names(&query.ends[side]),
                vertex: ident(&self.elements[vertex].alias),
                references: column_names(&queries[vertex].key),
            };
            let label = |label: &Label| {
                let values = label.properties.iter().filter_map(|name| {
                    let at = element.properties.iter().position(|own| own == name)?;
                    let (value, name) = (tidied(&query.properties[at]), Some(ident(name)));
                    Some(syntax::Property { value, name })
                });
                syntax::Label {
                    name: Some(ident(&label.name)),
                    properties: syntax::Properties::Listed(values.collect()),
                }
            };
            tables.push(syntax::ElementTable {
                table: tidied_name(&query.table),
                alias: Some(ident(&element.alias)),
                key: column_names(&query.key),
                ends: element.ends.map(|[from, to]| [end(0, from), end(1, to)]),
                labels: element.labels.iter().map(label).collect(),
            });
        }
        Ok(syntax::CreateGraph {
            name: vec![ident(self.name().schema()), ident(self.name())].into(),
            if_not_exists: false,
            tables,
            options: Vec::new(),
        })
    }
}

fn select_of(query: ast::Query) -> Option<ast::Select> {
    match *query.body {
        ast::SetExpr::Select(select) => Some(*select),
        _ => None,
    }
}

/// A column's name without needless quotes, so that a definition is the same after it was dumped and loaded.
fn tidied(value: &ast::Expr) -> ast::Expr {
    match value {
        ast::Expr::CompoundIdentifier(parts) => {
            ast::Expr::CompoundIdentifier(parts.iter().map(|part| ident(&lowered(part))).collect())
        }
        other => other.clone(),
    }
}

/// A table's name without needless quotes.
fn tidied_name(name: &ast::ObjectName) -> ast::ObjectName {
    let parts = name.0.iter().filter_map(ast::ObjectNamePart::as_ident);
    Vec::from_iter(parts.map(|part| ident(&lowered(part)))).into()
}

/// The names of the columns of a key, without their table.
fn column_names(key: &[ast::Expr]) -> Vec<ast::Ident> {
    let plain = |name: &ast::Ident| ident(&lowered(name));
    let name = |column: &ast::Expr| match column {
        ast::Expr::Identifier(name) => Some(plain(name)),
        ast::Expr::CompoundIdentifier(parts) => parts.last().map(plain),
        _ => None,
    };
    key.iter().filter_map(name).collect()
}
