//! Auth providers and their stored form. A secret is stored as it is, because verifying a token needs it.

use std::sync::Arc;

use nodedb_sql::statement::end_user::Keys;
use nodedb_types::access::Access;
use nodedb_types::secret::Secret;
use nodedb_types::{CollectionId, RelationName, RoleId};
use serde_json::{Map, Value as Json, json};

use super::entry::{Entry, Namespace, OnDrop, Ownership, Rules};
use super::{Header, Kind, Object, Stored};
use crate::catalog::Snapshot;

/// An identity provider whose JSON Web Tokens log end users in to one database.
#[derive(Clone, PartialEq, Debug)]
pub struct AuthProvider {
    pub id: CollectionId,
    /// Its schema part is empty, because providers belong to no schema.
    pub name: RelationName,
    pub issuer: String,
    pub audience: String,
    pub keys: Keys,
    /// The roles that a token can choose. One that names none gets the first.
    pub roles: Vec<RoleId>,
    /// The name of the claim that chooses the role.
    pub role_claim: String,
    /// A disabled provider accepts no token. The copies of a database begin so.
    pub is_enabled: bool,
    /// The id of the restored data directory in which it was created or enabled before `RESUME JOBS`.
    pub enabled_in_copy: Option<u64>,
    pub access: Access,
}

impl Snapshot {
    pub fn auth_providers(&self) -> impl Iterator<Item = &Arc<AuthProvider>> {
        self.objects_of(Kind::AuthProvider)
            .filter_map(|object| match object {
                Object::AuthProvider(own) => Some(own),
                _ => None,
            })
    }
}

pub(super) static ENTRY: Entry<AuthProvider> = Entry {
    rules: Rules {
        name: "auth provider",
        namespace: Namespace::Database,
        has_name_lock: true,
        ownership: Ownership::OwnerOnly,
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

fn header(own: &AuthProvider) -> Header<'_> {
    Header {
        kind: Kind::AuthProvider,
        id: own.id,
        name: &own.name,
        access: &own.access,
    }
}

fn encode<'a>(own: &'a AuthProvider, definition: &mut Map<String, Json>) -> &'a str {
    let members = [
        ("issuer", json!(own.issuer)),
        ("audience", json!(own.audience)),
        ("roles", own.roles.iter().map(|role| role.0).collect()),
        ("role_claim", json!(own.role_claim)),
        ("enabled", json!(own.is_enabled)),
        match &own.keys {
            Keys::Set(set) => ("jwks", json!(set)),
            Keys::Secret(Secret(secret)) => ("secret", json!(secret)),
            Keys::Hidden => ("secret", Json::Null),
        },
    ];
    definition.extend(members.map(|(name, value)| (name.to_owned(), value)));
    definition.extend(
        own.enabled_in_copy
            .map(|id| ("enabled_in_copy".to_owned(), json!(id))),
    );
    ""
}

fn decode(stored: Stored<'_>) -> Option<Object> {
    let text = |name: &str| stored.definition[name].as_str().map(str::to_owned);
    let role = |id: &Json| id.as_u64().map(|id| RoleId(id as u32));
    let roles = stored.definition["roles"].as_array()?.iter().map(role);
    Some(Object::AuthProvider(Arc::new(AuthProvider {
        issuer: text("issuer")?,
        audience: text("audience")?,
        keys: match text("jwks") {
            Some(set) => Keys::Set(set),
            None => text("secret")
                .map(Secret)
                .map_or(Keys::Hidden, Keys::Secret),
        },
        roles: roles.collect::<Option<_>>()?,
        role_claim: text("role_claim")?,
        is_enabled: stored.definition["enabled"] != false,
        enabled_in_copy: stored.definition["enabled_in_copy"].as_u64(),
        id: stored.id,
        name: stored.name,
        access: stored.access,
    })))
}
