//! Describes property graphs, with the labels and properties that a pattern can name.
//!
//! A graph has no privileges of its own. So a description has only the vertex and edge tables that the session may read.

use nodedb_expr::property_graph::{Element, PropertyGraph};
use nodedb_types::name::PUBLIC;
use nodedb_types::{RelationName, Result};
use serde_json::{Value as Json, json};

use crate::http::visible::Visible;

/// Describes the wanted graphs. With `table`, only those that read this table.
pub(super) fn describe(
    visible: &Visible,
    is_wanted: impl Fn(&PropertyGraph) -> bool,
    table: Option<&RelationName>,
) -> Result<Vec<Json>> {
    let mut described = Vec::new();
    for graph in visible.catalog.all_graphs() {
        let mut read = graph.view.reads.iter().map(|(name, _)| name);
        if is_wanted(graph)
            && visible.may_look_up(graph.name())
            && read.any(|name| table.is_none_or(|own| own == name) && visible.may_read_any(name))
        {
            described.extend(of_graph(visible, graph)?);
        }
    }
    Ok(described)
}

/// Returns `None` if the session can read no vertex.
fn of_graph(visible: &Visible, graph: &PropertyGraph) -> Result<Option<Json>> {
    let mut tables = Vec::new();
    for query in graph.element_queries()? {
        let (schema, name) = nodedb_sql::name::relation(&query.table)?;
        tables.push(RelationName::new(
            schema.as_deref().unwrap_or(PUBLIC),
            &*name,
        ));
    }
    let (mut vertices, mut edges) = (Vec::new(), Vec::new());
    for (element, table) in graph.elements.iter().zip(&tables) {
        let mut ends = element.ends.iter().flatten();
        if !visible.may_read_any(table) || !ends.all(|end| visible.may_read_any(&tables[*end])) {
            continue;
        }
        let mut described = of_element(visible, element, table);
        match element.ends {
            Some([source, destination]) => {
                described["source"] = graph.elements[source].alias.as_str().into();
                described["destination"] = graph.elements[destination].alias.as_str().into();
                edges.push(described);
            }
            None => vertices.push(described),
        }
    }
    let (schema, name) = (graph.name().schema(), str::to_owned(graph.name()));
    Ok((!vertices.is_empty())
        .then(|| json!({"schema": schema, "name": name, "vertices": vertices, "edges": edges})))
}

fn of_element(visible: &Visible, element: &Element, name: &RelationName) -> Json {
    let table = visible.catalog.collection(name);
    let is_denied = |property: &str| {
        table.is_some_and(|own| {
            own.column(property)
                .is_some_and(|at| !visible.may_read(&own.access, at))
        })
    };
    let labels = element.labels.iter().map(|label| {
        let properties = Vec::from_iter(label.properties.iter().filter(|own| !is_denied(own)));
        json!({"name": label.name, "properties": properties})
    });
    json!({"name": element.alias, "table": str::to_owned(name), "labels": labels.collect::<Json>()})
}
