//! The stored form of a text search configuration. The member `mapping` has a list of dictionaries for each kind of token.

use std::sync::Arc;

use nodedb_expr::name::{qualified, relation_name};
use nodedb_expr::text_search::TextSettings;
use nodedb_expr::text_search::configuration::UserConfiguration;
use nodedb_types::datatype::Registry;
use nodedb_types::datatype::table::regconfig::Dictionary;
use nodedb_types::name::Sought;
use nodedb_types::{Failure, RelationName, Result, SqlState};
use serde_json::{Map, Value as Json, json};

use super::entry::{Entry, Namespace, OnDrop, Ownership, Rules};
use super::{Header, Kind, Object, Stored};
use crate::catalog::Snapshot;

pub(super) static ENTRY: Entry<UserConfiguration> = Entry {
    rules: Rules {
        name: "text search configuration",
        namespace: Namespace::Schema,
        has_name_lock: true,
        ownership: Ownership::OwnerOnly,
        // Definitions name it in literals, whose edges all kinds share.
        dependents: |_, _| Vec::new(),
        on_drop: OnDrop::Delete,
    },
    header,
    access_mut: |own| &mut own.access,
    requires: |_, _| false,
    source: |_| None,
    encode,
    decode,
};

fn header(own: &UserConfiguration) -> Header<'_> {
    Header {
        kind: Kind::Configuration,
        id: own.id,
        name: &own.name,
        access: &own.access,
    }
}

fn encode<'a>(own: &'a UserConfiguration, definition: &mut Map<String, Json>) -> &'a str {
    let names = own
        .mapping
        .iter()
        .map(|all| all.iter().map(|one| one.name()).collect::<Json>());
    definition.insert("mapping".to_owned(), names.collect());
    definition.insert("comment".to_owned(), json!(own.comment));
    ""
}

fn decode(stored: Stored<'_>) -> Option<Object> {
    let dictionaries = |names: &Json| -> Option<Vec<Dictionary>> {
        let names = names.as_array()?.iter();
        names
            .map(|name| Dictionary::named(name.as_str()?).ok())
            .collect()
    };
    let mapping = stored.definition["mapping"].as_array()?.iter();
    Some(Object::Configuration(Arc::new(UserConfiguration {
        id: stored.id,
        name: stored.name,
        mapping: mapping.map(dictionaries).collect::<Option<_>>()?,
        access: stored.access,
        comment: stored.definition["comment"].as_str().map(str::to_owned),
    })))
}

impl Snapshot {
    /// Iterates over the text search configurations that users have created.
    pub fn configurations(&self) -> impl Iterator<Item = &Arc<UserConfiguration>> {
        self.objects_of(Kind::Configuration)
            .filter_map(|object| match object {
                Object::Configuration(own) => Some(own),
                _ => None,
            })
    }

    /// Returns the value that `SET default_text_search_config` stores. Fails with 22023 for an unknown configuration.
    pub fn default_configuration(&self, value: &str) -> Result<String> {
        let built_in = Registry::Configuration
            .built_in_oid(value)
            .map(|oid| Registry::Configuration.value(oid));
        match self.configuration_named(value) {
            Some(own) => Ok(qualified(&own.name)),
            None if built_in.is_some_and(|own| Dictionary::of(&own).is_ok()) => {
                Ok(value.to_owned())
            }
            None => {
                let message = format!(
                    "invalid value for parameter \"{}\": \"{value}\"",
                    TextSettings::CONFIGURATION
                );
                Err(Failure::new(SqlState::InvalidParameterValue, message))
            }
        }
    }

    /// Looks up the text of a `regconfig` along the search path. Returns `None` for a built-in configuration, for an unknown
    /// name, and for a schema that the role may not use.
    pub fn configuration_named(&self, text: &str) -> Option<&Arc<UserConfiguration>> {
        if Registry::Configuration.built_in_oid(text).is_some() {
            return None;
        }
        let (schema, name) = relation_name(text).ok()?;
        let exists = |name: &RelationName| self.object(Kind::Configuration, name).is_some();
        let found = self
            .names()
            .find(Sought::Other, schema.as_deref(), &name, exists);
        self.check_uses(Some(found.schema())).ok()?;
        self.configurations().find(|own| own.name == found)
    }
}
