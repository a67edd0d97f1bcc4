//! The stored form of a property graph: that of a view, and its elements.

use std::sync::Arc;

use nodedb_expr::property_graph::{Element, Label, PropertyGraph};
use nodedb_types::RelationName;
use nodedb_types::schema::View;
use serde_json::{Map, Value as Json, json};

use super::entry::{Entry, Namespace, OnDrop, Ownership, Rules};
use super::{Header, Kind, Object, Stored, view};
use crate::catalog::Snapshot;
use crate::catalog::dependency::{self, Address};

pub(super) static ENTRY: Entry<PropertyGraph> = Entry {
    rules: Rules {
        name: "property graph",
        namespace: Namespace::Relations,
        has_name_lock: false,
        ownership: Ownership::OwnerOnly,
        dependents: dependency::readers,
        on_drop: OnDrop::Delete,
    },
    header,
    access_mut: |own| &mut Arc::make_mut(&mut own.view).access,
    requires: |own, relation| view::requires(&own.view, relation),
    source: |_| None,
    encode,
    decode,
};

fn header(graph: &PropertyGraph) -> Header<'_> {
    Header {
        kind: Kind::Graph,
        ..view::header(&graph.view)
    }
}

fn encode<'a>(graph: &'a PropertyGraph, definition: &mut Map<String, Json>) -> &'a str {
    let elements = graph.elements.iter().map(|element| {
        let labels = element.labels.iter();
        let labels: Json = labels.map(|l| json!([l.name, l.properties])).collect();
        json!({
            "alias": element.alias,
            "key_width": element.key_width,
            "ends": element.ends,
            "labels": labels,
            "properties": element.properties,
        })
    });
    definition.insert("elements".to_owned(), elements.collect());
    view::encode(&graph.view, definition)
}

fn decode(stored: Stored<'_>) -> Option<Object> {
    let elements = list(&stored.definition["elements"], element)?;
    let view = view::decode(stored)?.as_view()?.clone();
    Some(Object::Graph(Arc::new(PropertyGraph { view, elements })))
}

fn list<T>(stored: &Json, item: impl Fn(&Json) -> Option<T>) -> Option<Vec<T>> {
    stored.as_array()?.iter().map(item).collect()
}

fn element(stored: &Json) -> Option<Element> {
    let name = |stored: &Json| stored.as_str().map(str::to_owned);
    let number = |stored: &Json| usize::try_from(stored.as_u64()?).ok();
    let label = |pair: &Json| {
        Some(Label {
            name: name(&pair[0])?,
            properties: list(&pair[1], name)?,
        })
    };
    Some(Element {
        alias: name(&stored["alias"])?,
        key_width: number(&stored["key_width"])?,
        ends: match &stored["ends"] {
            Json::Null => None,
            ends => Some(list(ends, number)?.try_into().ok()?),
        },
        labels: list(&stored["labels"], label)?,
        properties: list(&stored["properties"], name)?,
    })
}

impl Object {
    /// Returns the object's query as a view definition, if the object is a view or a property graph.
    pub fn stored_query(&self) -> Option<&Arc<View>> {
        self.as_view().or(self.as_graph().map(|graph| &graph.view))
    }

    pub fn as_graph(&self) -> Option<&Arc<PropertyGraph>> {
        match self {
            Object::Graph(graph) => Some(graph),
            _ => None,
        }
    }
}

impl Snapshot {
    pub fn graph(&self, name: &RelationName) -> Option<&Arc<PropertyGraph>> {
        self.object(Kind::Graph, name)?.as_graph()
    }

    pub fn all_graphs(&self) -> impl Iterator<Item = &Arc<PropertyGraph>> {
        self.objects_of(Kind::Graph).filter_map(Object::as_graph)
    }

    /// Whether a property graph reads this table.
    pub fn is_in_graph(&self, table: &RelationName) -> bool {
        self.objects_of(Kind::Graph)
            .any(|graph| graph.requires(table))
    }

    /// Iterates over the stored queries of all views and property graphs. Both store their query as a `View`.
    pub fn stored_queries(&self) -> impl Iterator<Item = &Arc<View>> {
        self.all_objects().filter_map(Object::stored_query)
    }

    /// Returns the dependency graph's node for the object that `query` belongs to. The object is a view or a property
    /// graph, since both store their query as a `View`.
    pub fn address_of_query(&self, query: &View) -> Address {
        let kind = self.graph(&query.name).map_or(Kind::View, |_| Kind::Graph);
        Address::Object(kind, query.name.clone())
    }
}
