//! The stored form of a view, and the views of a snapshot.

use std::sync::Arc;

use nodedb_types::access::ObjectKind;
use nodedb_types::schema::View;
use nodedb_types::view::ColumnDomain;
use nodedb_types::view::ViewOptions;
use nodedb_types::{DataType, RelationName};
use serde_json::{Map, Value as Json, json};

use super::entry::{Entry, Namespace, OnDrop, Ownership, Rules};
use super::{Header, Kind, Object, Stored};
use crate::catalog::{Snapshot, access, comment, dependency, uses};

pub(super) static ENTRY: Entry<View> = Entry {
    rules: Rules {
        name: "view",
        namespace: Namespace::Relations,
        has_name_lock: false,
        ownership: Ownership::Privileges(ObjectKind::Table),
        dependents: dependency::readers,
        on_drop: OnDrop::Delete,
    },
    header,
    access_mut: |own| &mut own.access,
    requires,
    source: |_| None,
    encode,
    decode,
};

pub(super) fn header(view: &View) -> Header<'_> {
    Header {
        kind: Kind::View,
        id: view.id,
        name: &view.name,
        access: &view.access,
    }
}

pub(super) fn requires(view: &View, relation: &RelationName) -> bool {
    view.reads.iter().any(|(read, _)| read == relation)
}

/// Writes a view's columns, options and other properties into its JSON `definition`. Returns the text of the view's query.
pub(super) fn encode<'a>(view: &'a View, definition: &mut Map<String, Json>) -> &'a str {
    let columns = view.columns.iter();
    let columns = columns.map(|(name, data_type)| json!([name, data_type.spelling()]));
    definition.insert("columns".to_owned(), columns.collect());
    if !view.domains.is_empty() {
        let domain = |own: &ColumnDomain| json!([own.at, own.domain.0, own.is_array]);
        definition.insert(
            "domains".to_owned(),
            view.domains.iter().map(domain).collect(),
        );
    }
    for (key, texts) in [
        ("defaults", &view.defaults),
        ("collations", &view.collations),
    ] {
        if !texts.is_empty() {
            let pairs = texts.iter().map(|(at, text)| json!([at, text]));
            definition.insert(key.to_owned(), pairs.collect());
        }
    }
    definition.insert("reads".to_owned(), access::put_reads(&view.reads));
    definition.insert("comments".to_owned(), comment::json(&view.comments));
    let options = view.options.list();
    if !options.is_empty() {
        definition.insert("options".to_owned(), json!(options));
    }
    crate::catalog::trigger::put(definition, &view.triggers);
    uses::put(definition, &view.uses);
    &view.query
}

pub(super) fn decode(stored: Stored<'_>) -> Option<Object> {
    let column = |pair: &Json| {
        let data_type = DataType::from_spelling(pair.get(1)?.as_str()?)?;
        Some((pair.get(0)?.as_str()?.to_owned(), data_type))
    };
    let columns = stored.definition.get("columns")?.as_array()?;
    let domain = |own: &Json| {
        Some(ColumnDomain {
            at: own[0].as_u64()? as usize,
            domain: nodedb_types::CollectionId(own[1].as_u64()? as u32),
            is_array: own[2].as_bool()?,
        })
    };
    let domains = stored.definition.get("domains").and_then(Json::as_array);
    let texts = |key: &str| {
        let text = |pair: &Json| Some((pair[0].as_u64()? as usize, pair[1].as_str()?.to_owned()));
        let pairs = stored.definition.get(key).and_then(Json::as_array);
        pairs.into_iter().flatten().map(text).collect::<Option<_>>()
    };
    let mut options = ViewOptions::default();
    let stored_options = stored.definition.get("options").and_then(Json::as_array);
    for pair in stored_options.into_iter().flatten() {
        let (name, value) = (pair.get(0)?.as_str()?, pair.get(1)?.as_str()?);
        options.set(name, Some(value)).ok()?;
    }
    Some(Object::View(Arc::new(View {
        id: stored.id,
        name: stored.name,
        query: stored.source.to_owned(),
        columns: columns.iter().map(column).collect::<Option<_>>()?,
        domains: domains
            .into_iter()
            .flatten()
            .map(domain)
            .collect::<Option<_>>()?,
        collations: texts("collations")?,
        defaults: texts("defaults")?,
        reads: access::reads(stored.definition)?,
        comments: comment::member(stored.definition)?,
        access: stored.access,
        triggers: crate::catalog::trigger::member(stored.definition)?,
        options,
        uses: uses::member(stored.definition)?,
    })))
}

impl Object {
    pub fn as_view(&self) -> Option<&Arc<View>> {
        match self {
            Object::View(view) => Some(view),
            _ => None,
        }
    }
}

impl Snapshot {
    pub fn view(&self, name: &RelationName) -> Option<&Arc<View>> {
        self.object(Kind::View, name)?.as_view()
    }

    pub fn all_views(&self) -> impl Iterator<Item = &Arc<View>> {
        self.all_objects().filter_map(Object::as_view)
    }

    /// Returns the definition of the view, materialized view or property graph called `name`. For all three, the query is
    /// returned as a `View`.
    pub fn view_definition(&self, name: &RelationName) -> Option<Arc<View>> {
        let materialized = || self.collection(name)?.defining_view().map(Arc::new);
        let graph = self.graph(name).map(|graph| &graph.view);
        self.view(name).or(graph).cloned().or_else(materialized)
    }

    /// Returns the definitions of all views, materialized views and property graphs whose queries name `relation`.
    pub fn views_over(&self, relation: &RelationName) -> Vec<Arc<View>> {
        let materialized = self.all_collections().filter_map(|c| c.defining_view());
        let all = self
            .stored_queries()
            .cloned()
            .chain(materialized.map(Arc::new));
        all.filter(|view| requires(view, relation)).collect()
    }
}
