//! The stored form of an enum, a composite type or a domain. Each has one member in the definition:
//!
//! | member | holds |
//! |---|---|
//! | `labels` | pairs of a number and a text |
//! | `attributes`, `slots` | lists of a name, a type, a slot and a domain; the number of slots that were ever used |
//! | `domain` | an object of `type`, `over`, `not_null`, `default` and `checks` |

use std::sync::Arc;

use nodedb_expr::user_type::{Body, Composite, Declared, Domain, UserType};
use nodedb_types::access::ObjectKind;
use nodedb_types::datatype::{Enum, Field, Label, oid};
use nodedb_types::schema::Check;
use nodedb_types::{CollectionId, DataType};
use serde_json::{Map, Value as Json, json};

use super::entry::{Entry, Namespace, OnDrop, Ownership, Rules};
use super::{Header, Kind, Object, Stored};
use crate::catalog::comment;

pub(super) static ENTRY: Entry<UserType> = Entry {
    rules: Rules {
        name: "type",
        namespace: Namespace::Types,
        has_name_lock: false,
        // No statement grants a privilege on a type, but its owner changes like that of a table.
        ownership: Ownership::Privileges(ObjectKind::Table),
        dependents: crate::catalog::type_use::dependents,
        on_drop: OnDrop::Delete,
    },
    header,
    access_mut: |own| &mut own.access,
    requires: |_, _| false,
    source: |_| None,
    encode,
    decode,
};

fn header(own: &UserType) -> Header<'_> {
    Header {
        kind: Kind::Type,
        id: own.id,
        name: &own.name,
        access: &own.access,
    }
}

/// Adds the type's fields to the JSON `definition`. Returns an empty string, because a type has no source text.
fn encode<'a>(own: &'a UserType, definition: &mut Map<String, Json>) -> &'a str {
    let mut put = |name: &str, member: Json| definition.insert(name.to_owned(), member);
    put("comments", comment::json(&own.comments));
    match &own.body {
        Body::Enum(own) => {
            let labels = own.labels().iter();
            put(
                "labels",
                labels
                    .map(|label| json!([label.number, &*label.text]))
                    .collect(),
            )
        }
        Body::Composite(own) => {
            let fields = own.fields();
            let fields = fields.iter().map(|f| {
                json!([
                    f.name,
                    f.data_type.spelling(),
                    f.slot,
                    f.domain.map(|(id, is_array)| (id.0, is_array))
                ])
            });
            put("slots", json!(own.slots));
            put("attributes", fields.collect())
        }
        Body::Domain(own) => {
            let checks = own
                .checks
                .iter()
                .map(|check| json!([check.name, check.condition, check.is_valid]));
            let mut domain = json!({
                "type": own.base.data_type.spelling(),
                "over": own.base.domain.map(|id| id.0),
                "collation": own.collation,
                "not_null": own.not_null,
                "default": own.default,
                "checks": checks.collect::<Json>(),
            });
            if let Json::Object(members) = &mut domain {
                crate::catalog::uses::put(members, &own.uses);
            }
            put("domain", domain)
        }
    };
    ""
}

/// Decodes a stored user-defined type. The other types that it refers to are not resolved to their definitions yet.
fn decode(stored: Stored<'_>) -> Option<Object> {
    let (id, definition) = (stored.id, stored.definition);
    let body = if let Some(labels) = definition.get("labels") {
        Body::Enum(Enum::new(
            oid::of_type(id),
            stored.name.clone(),
            each(labels, label)?,
        ))
    } else if let Some(fields) = definition.get("attributes") {
        let slots = definition.get("slots")?.as_u64()? as usize;
        Body::Composite(Composite::new(id, &stored.name, each(fields, field)?, slots).ok()?)
    } else {
        Body::Domain(domain(definition.get("domain")?)?)
    };
    Some(Object::Type(Arc::new(UserType {
        id,
        name: stored.name,
        body,
        access: stored.access,
        comments: comment::member(definition)?,
    })))
}

impl Object {
    pub fn as_type(&self) -> Option<&Arc<UserType>> {
        match self {
            Object::Type(own) => Some(own),
            _ => None,
        }
    }
}

fn each<T>(list: &Json, read: fn(&Json) -> Option<T>) -> Option<Vec<T>> {
    list.as_array()?.iter().map(read).collect()
}

fn label(pair: &Json) -> Option<Label> {
    Some(Label {
        number: pair[0].as_i64()?,
        text: pair[1].as_str()?.into(),
    })
}

fn field(list: &Json) -> Option<Field> {
    let domain = list[3][0].as_u64();
    Some(Field {
        name: list[0].as_str()?.to_owned(),
        data_type: DataType::from_spelling(list[1].as_str()?)?,
        slot: list[2].as_u64()? as usize,
        domain: domain.map(|id| (CollectionId(id as u32), list[3][1] == true)),
        collation: None,
    })
}

fn check(pair: &Json) -> Option<Check> {
    Some(Check {
        is_valid: pair[2] != false,
        name: pair[0].as_str()?.to_owned(),
        condition: pair[1].as_str()?.to_owned(),
    })
}

fn domain(own: &Json) -> Option<Domain> {
    Some(Domain {
        base: Declared {
            data_type: DataType::from_spelling(own["type"].as_str()?)?,
            domain: own["over"].as_u64().map(|id| CollectionId(id as u32)),
            is_domain_array: false,
        },
        collation: own["collation"].as_str().map(str::to_owned),
        not_null: own["not_null"].as_bool()?,
        default: own["default"].as_str().map(str::to_owned),
        checks: each(&own["checks"], check)?,
        uses: crate::catalog::uses::member(own)?,
    })
}
