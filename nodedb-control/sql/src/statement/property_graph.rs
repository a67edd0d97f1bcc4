//! `CREATE PROPERTY GRAPH` and `ALTER PROPERTY GRAPH` (SQL/PGQ).

use sqlparser::ast::{Expr, Ident, ObjectName};
use sqlparser::parser::Parser;

use super::Statement;
use super::object::ObjectStatement;
use super::table::{Options, options, put_options};
use crate::grammar::{Grammar, ParseResult};
use crate::print::{Print, Printer, clause, items, when};

#[derive(Debug, Clone, PartialEq)]
pub enum GraphStatement {
    Create(CreateGraph),
    Alter {
        name: ObjectName,
        if_exists: bool,
        change: GraphChange,
    },
}

#[derive(Debug, Clone, PartialEq)]
pub enum GraphChange {
    Rename(Ident),
    Owner(Ident),
}

#[derive(Debug, Clone, PartialEq)]
pub struct CreateGraph {
    pub name: ObjectName,
    pub if_not_exists: bool,
    /// The vertex tables, then the edge tables.
    pub tables: Vec<ElementTable>,
    pub options: Options,
}

#[derive(Debug, Clone, PartialEq)]
pub struct ElementTable {
    pub table: ObjectName,
    pub alias: Option<Ident>,
    /// The columns that identify a vertex or edge in this table of a property graph. Empty means the table's primary key.
    pub key: Vec<Ident>,
    /// For an edge table, the `SOURCE` and `DESTINATION` clauses that link it to vertex tables. `None` for a vertex table.
    pub ends: Option<[End; 2]>,
    /// The labels by which graph patterns match this table's vertices or edges. There is at least one.
    pub labels: Vec<Label>,
}

/// The `SOURCE` or `DESTINATION` clause in a property graph definition. It says how the rows of an edge table reference
/// the vertex at that end of the edge.
#[derive(Debug, Clone, PartialEq)]
pub struct End {
    /// The `KEY` columns of the edge table, which reference the vertex table. Empty if they are omitted, in which case the
    /// columns of a foreign key are used.
    pub key: Vec<Ident>,
    /// The alias of the vertex table that this end of the edge references.
    pub vertex: Ident,
    /// The referenced columns of the vertex table. Empty means the vertex table's key.
    pub references: Vec<Ident>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Label {
    /// The name of the vertex or edge label. `None` means the default label, which is named after the table's alias in the
    /// property graph.
    pub name: Option<Ident>,
    pub properties: Properties,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Properties {
    AllExcept(Vec<Ident>),
    /// An explicit list of properties. It is empty for `NO PROPERTIES`.
    Listed(Vec<Property>),
}

#[derive(Debug, Clone, PartialEq)]
pub struct Property {
    pub value: Expr,
    pub name: Option<Ident>,
}

pub(super) fn create(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("create")?;
    let modifiers = ["or replace", "temp", "temporary", "local", "global"];
    parser.refuse(&modifiers, " in CREATE PROPERTY GRAPH")?;
    parser.need("property graph")?;
    let if_not_exists = parser.eat("if not exists");
    let name = parser.qualified_name()?;
    if !parser.eat("node tables") {
        parser.need("vertex tables")?;
    }
    let mut tables = element_tables(parser, false)?;
    if parser.eat("edge tables") || parser.eat("relationship tables") {
        tables.extend(element_tables(parser, true)?);
    }
    let new = CreateGraph {
        name,
        if_not_exists,
        tables,
        options: parser.after("with", options)?.unwrap_or_default(),
    };
    Ok(ObjectStatement::Graph(GraphStatement::Create(new)).into())
}

fn element_tables(parser: &mut Parser, are_edges: bool) -> ParseResult<Vec<ElementTable>> {
    parser.in_parentheses(|parser| parser.list(|parser| element_table(parser, are_edges)))
}

fn element_table(parser: &mut Parser, is_edge: bool) -> ParseResult<ElementTable> {
    Ok(ElementTable {
        table: parser.qualified_name()?,
        alias: parser.after("as", Grammar::name)?,
        key: parser.after("key", Grammar::names)?.unwrap_or_default(),
        ends: if is_edge {
            Some([end(parser, "source")?, end(parser, "destination")?])
        } else {
            None
        },
        labels: labels(parser)?,
    })
}

fn end(parser: &mut Parser, word: &str) -> ParseResult<End> {
    parser.need(word)?;
    let (mut key, mut references) = (Vec::new(), Vec::new());
    if parser.sees("key (") {
        parser.skip();
        key = parser.names()?;
        parser.need("references")?;
    }
    let vertex = parser.name()?;
    if !key.is_empty() {
        references = parser.optional_names()?;
    }
    Ok(End {
        key,
        vertex,
        references,
    })
}

fn labels(parser: &mut Parser) -> ParseResult<Vec<Label>> {
    let mut labels = Vec::new();
    loop {
        let name = parser.after("label", Grammar::name)?;
        let is_written = name.is_some() || parser.eat("default label");
        if is_written || labels.is_empty() {
            let properties = properties(parser)?;
            labels.push(Label { name, properties });
        }
        if !is_written {
            return Ok(labels);
        }
    }
}

fn properties(parser: &mut Parser) -> ParseResult<Properties> {
    if parser.eat("no properties") {
        return Ok(Properties::Listed(Vec::new()));
    }
    if !parser.eat("properties") {
        return Ok(Properties::AllExcept(Vec::new()));
    }
    if !parser.sees("(") {
        parser.eat("are");
        parser.need("all columns")?;
        let except = parser.after("except", Grammar::names)?;
        return Ok(Properties::AllExcept(except.unwrap_or_default()));
    }
    let property = |parser: &mut Parser| {
        Ok(Property {
            value: parser.expr()?,
            name: parser.after("as", Grammar::name)?,
        })
    };
    let listed = parser.in_parentheses(|parser| parser.list(property))?;
    Ok(Properties::Listed(listed))
}

pub(super) fn alter(parser: &mut Parser) -> ParseResult<Statement> {
    parser.need("alter property graph")?;
    let if_exists = parser.eat("if exists");
    let name = parser.qualified_name()?;
    let others = ["add", "drop", "alter", "set schema"];
    parser.refuse(&others, " in ALTER PROPERTY GRAPH")?;
    let change = match parser.after("rename to", Grammar::name)? {
        Some(to) => GraphChange::Rename(to),
        None => {
            parser.need("owner to")?;
            GraphChange::Owner(parser.name()?)
        }
    };
    let statement = GraphStatement::Alter {
        name,
        if_exists,
        change,
    };
    Ok(ObjectStatement::Graph(statement).into())
}

impl Print for GraphStatement {
    fn print(&self, out: &mut Printer<'_>) {
        match self {
            GraphStatement::Create(new) => out.put(new),
            GraphStatement::Alter {
                name,
                if_exists,
                change,
            } => {
                let condition = when(*if_exists, "IF EXISTS ");
                out.put(("ALTER PROPERTY GRAPH ", condition, name));
                match change {
                    GraphChange::Rename(to) => out.put((" RENAME TO ", to)),
                    GraphChange::Owner(to) => out.put((" OWNER TO ", to)),
                }
            }
        }
    }
}

impl Print for CreateGraph {
    fn print(&self, out: &mut Printer<'_>) {
        let condition = when(self.if_not_exists, "IF NOT EXISTS ");
        out.put(("CREATE PROPERTY GRAPH ", condition, &self.name));
        let vertices = self.tables.partition_point(|table| table.ends.is_none());
        let (vertices, edges) = self.tables.split_at(vertices);
        out.put(items(" VERTEX TABLES (", vertices, ")"));
        out.put(items(" EDGE TABLES (", edges, ")"));
        put_options(" WITH (", &self.options, out);
    }
}

impl Print for ElementTable {
    fn print(&self, out: &mut Printer<'_>) {
        out.put((&self.table, clause(" AS ", &self.alias)));
        out.put(items(" KEY (", &self.key, ")"));
        if let Some([source, destination]) = &self.ends {
            out.put((" SOURCE ", source, " DESTINATION ", destination));
        }
        self.labels.iter().for_each(|label| out.put(label));
    }
}

impl Print for End {
    fn print(&self, out: &mut Printer<'_>) {
        out.put((items("KEY (", &self.key, ") REFERENCES "), &self.vertex));
        out.put(items(" (", &self.references, ")"));
    }
}

impl Print for Label {
    fn print(&self, out: &mut Printer<'_>) {
        match &self.name {
            Some(name) => out.put((" LABEL ", name)),
            None => out.put(" DEFAULT LABEL"),
        }
        match &self.properties {
            Properties::AllExcept(columns) => {
                out.put((" PROPERTIES ALL COLUMNS", items(" EXCEPT (", columns, ")")));
            }
            Properties::Listed(none) if none.is_empty() => out.put(" NO PROPERTIES"),
            Properties::Listed(listed) => out.put((" PROPERTIES (", listed, ")")),
        }
    }
}

impl Print for Property {
    fn print(&self, out: &mut Printer<'_>) {
        out.put((&self.value, clause(" AS ", &self.name)));
    }
}
