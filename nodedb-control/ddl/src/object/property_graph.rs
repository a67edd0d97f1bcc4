//! `CREATE PROPERTY GRAPH` and `ALTER PROPERTY GRAPH`.
//!
//! A graph has an owner and no privileges: a query needs those of its tables. The adjacency indexes that its creation
//! builds are ordinary indexes of the edge tables. No result depends on them, and they outlive the graph.

use std::sync::Arc;

use nodedb_expr::property_graph::PropertyGraph;
use nodedb_query::Rename;
use nodedb_sql::name;
use nodedb_sql::statement::index::{CreateIndex, Element};
use nodedb_sql::statement::property_graph::{CreateGraph, GraphChange, GraphStatement};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::object::{Kind, Object};
use nodedb_transaction::catalog::pending::Change;
use nodedb_types::access::Access;
use nodedb_types::comment::Comments;
use nodedb_types::schema::IndexState;
use nodedb_types::{Collection, Failure, RelationName, Result, SqlState};
use sqlparser::ast::{Expr, Ident};

use super::{owned, routine, view};
use crate::change::{DdlContext, Outcome, duplicate, exists, missing};
use crate::index::computed;
use crate::stop::Stop;
use crate::table::rename;

pub async fn run(ddl: &DdlContext, statement: GraphStatement, stop: &mut Stop) -> Result<Outcome> {
    let (name, if_exists, change) = match statement {
        GraphStatement::Create(new) => return create(ddl, &new, stop).await,
        GraphStatement::Alter {
            name,
            if_exists,
            change,
        } => (ddl.catalog().relation(&name)?, if_exists, change),
    };
    let kind = Kind::Graph;
    let locked = owned::lock_own(ddl, (kind, &name), |_| false, stop).await?;
    let Some(Object::Graph(graph)) = locked else {
        return match ddl.catalog().of_other_kind(&name, kind.name()) {
            Some(other) => Err(Failure::new(other.code(), other.message())),
            None => missing(SqlState::UndefinedTable, kind.name(), &name, if_exists),
        };
    };
    match change {
        GraphChange::Rename(to) => rename_graph(ddl, graph, name::fold(&to)?, stop).await?,
        GraphChange::Owner(to) => {
            let to = ddl.role(&to)?;
            owned::check_member(ddl, &to)?;
            owned::give(ddl, Object::Graph(graph), to.id, stop).await?;
        }
    }
    Ok(Outcome::Done)
}

async fn create(ddl: &DdlContext, statement: &CreateGraph, stop: &mut Stop) -> Result<Outcome> {
    let name = ddl.catalog().new_relation(&statement.name)?;
    if name.is_temporary() {
        return Err(Failure::unsupported("a temporary property graph"));
    }
    let creates_indexes = creates_indexes(statement)?;
    if ddl.catalog().has_relation(&name) {
        let failure = duplicate(SqlState::DuplicateTable, "relation", &name);
        return exists(failure, statement.if_not_exists);
    }
    ddl.may_create_in(name.schema())?;
    let bind = || {
        ddl.bind_as(ddl.who(), |context| {
            nodedb_query::graph_of(name.clone(), statement, context)
        })
    };
    let reads = || Ok(bind()?.view.reads.iter().map(|r| r.0.clone()).collect());
    ddl.lock_reads(reads, stop).await?;
    let mut graph = bind()?;
    let view = Arc::make_mut(&mut graph.view);
    if view.reads.iter().any(|(read, _)| read.is_temporary()) {
        return Err(Failure::unsupported(
            "a temporary table in a property graph",
        ));
    }
    let tables = Vec::from_iter(view.reads.iter().map(|(name, _)| name.clone()));
    stop.unless(Box::pin(crate::table::unchecked::check_between(
        ddl, &tables,
    )))
    .await??;
    view.access = Access::of(ddl.context.info.role);
    view.id = match super::reserve(ddl, &name, stop).await {
        Err(failure) if failure.code() == SqlState::DuplicateTable => {
            return exists(failure, statement.if_not_exists);
        }
        id => id?,
    };
    let definition = graph.definition()?;
    super::insert(ddl, Object::Graph(Arc::new(graph))).await?;
    if creates_indexes {
        create_indexes(ddl, &definition, stop).await
    } else {
        Ok(Outcome::Done)
    }
}

/// The option `indexes`, which is on by default.
fn creates_indexes(statement: &CreateGraph) -> Result<bool> {
    let invalid = |message: String| Err(Failure::new(SqlState::InvalidParameterValue, message));
    let mut is_on = true;
    for (name, value) in &statement.options {
        is_on = match (&**name, &*value.to_lowercase()) {
            ("indexes", "true" | "on") => true,
            ("indexes", "false" | "off") => false,
            ("indexes", _) => {
                return invalid(format!(
                    "invalid value for boolean option \"{name}\": {value}"
                ));
            }
            _ => return invalid(format!("unrecognized parameter \"{name}\"")),
        };
    }
    Ok(is_on)
}

/// Creates the missing indexes on (source, destination) and on (destination, source) of each edge table.
async fn create_indexes(ddl: &DdlContext, graph: &CreateGraph, stop: &mut Stop) -> Result<Outcome> {
    let mut notices = Vec::new();
    for edge in &graph.tables {
        let Some([source, destination]) = &edge.ends else {
            continue;
        };
        // The stored query names the tables of `public` without a schema.
        let (schema, table) = name::relation(&edge.table)?;
        let table = schema.map_or((&*table).into(), |of| RelationName::new(&of, &*table));
        for (first, second) in [(source, destination), (destination, source)] {
            let mut columns = first.key.clone();
            columns.extend(
                second
                    .key
                    .iter()
                    .filter(|c| !first.key.contains(c))
                    .cloned(),
            );
            let catalog = ddl.catalog();
            let found = catalog.collection(&table).filter(|found| !found.is_topic());
            let Some(found) = found.filter(|found| !has_index(&catalog, found, &columns)) else {
                continue;
            };
            if !found.access.is_owned_by(&ddl.who()) {
                let message = format!("no adjacency index is created on \"{table}\"");
                let notice = Failure::new(SqlState::SuccessfulCompletion, message);
                notices.push(notice.with_detail("Only the owner of a table can create an index."));
                break;
            }
            computed::create_index(ddl, &index_on(&table, columns), Comments::new(), stop).await?;
        }
    }
    Ok(Outcome::noted(notices))
}

/// Whether an ordered index of all rows begins with these columns.
fn has_index(catalog: &Snapshot, table: &Collection, columns: &[Ident]) -> bool {
    let positions = columns.iter().map(|c| table.column(&name::lowered(c)));
    let positions: Vec<usize> = positions.flatten().collect();
    catalog.indexes_of(table.id).any(|index| {
        let is_whole = index.state == IndexState::Public && index.condition.is_none();
        is_whole && index.method == "btree" && index.columns.starts_with(&positions)
    })
}

fn index_on(table: &RelationName, columns: Vec<Ident>) -> CreateIndex {
    let element = |column| Element {
        value: Expr::Identifier(column),
        operator_class: None,
        class_options: Vec::new(),
        is_descending: None,
        are_nulls_first: None,
    };
    CreateIndex {
        nulls_are_equal: false,
        name: None,
        table: name::written(table),
        is_unique: false,
        if_not_exists: false,
        is_only: false,
        method: None,
        elements: columns.into_iter().map(element).collect(),
        included: Vec::new(),
        options: Vec::new(),
        condition: None,
    }
}

/// Renames a locked graph, also in the views and policies that name it.
async fn rename_graph(
    ddl: &DdlContext,
    old: Arc<PropertyGraph>,
    to: String,
    stop: &mut Stop,
) -> Result<()> {
    let name = old.name().beside(&*to);
    rename::relation(ddl, old.name(), &name, stop).await?;
    let rename = Rename::of_relation(old.name(), &name);
    let tables = rename::others_renamed(ddl, old.view.id, &rename, stop).await?;
    let views = view::renamed_readers(ddl, &rename, stop).await?;
    let mut new = PropertyGraph::clone(&old);
    Arc::make_mut(&mut new.view).name = name.clone();
    ddl.note(Change::DropObject(Object::Graph(old)));
    super::replace(ddl, Object::Graph(Arc::new(new))).await?;
    for table in tables {
        ddl.replace(table).await?;
    }
    for view in views {
        view::replace(ddl, view).await?;
    }
    routine::follow_rename(ddl, &rename.table, &name, stop).await
}
