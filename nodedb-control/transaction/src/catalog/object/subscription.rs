//! The stored form of a subscription. Its connection string is stored as it is, because every connection needs the password.

use std::sync::Arc;

use nodedb_types::properties::Connection;
use nodedb_types::replication::PgLsn;
use nodedb_types::{CollectionId, RelationName};
use serde_json::{Map, Value as Json, from_value, json};

use super::entry::{Entry, Namespace, OnDrop, Ownership, Rules};
use super::{Header, Kind, Object, Stored};
use crate::catalog::Snapshot;
use crate::catalog::subscription::{Member, Subscription};

pub(super) static ENTRY: Entry<Subscription> = Entry {
    rules: Rules {
        name: "subscription",
        namespace: Namespace::Database,
        // It shares its names, and their locks, with the subscriptions of offline sync.
        has_name_lock: false,
        ownership: Ownership::OwnerOnly,
        dependents: |_, _| Vec::new(),
        on_drop: OnDrop::DeleteWithState(crate::catalog::system::GROUP_POSITIONS),
    },
    header,
    access_mut: |own| &mut own.access,
    requires: |_, _| false,
    source: |_| None,
    encode,
    decode,
};

impl Snapshot {
    /// Iterates over the subscriptions to publications, in the order of their names.
    pub fn all_subscriptions(&self) -> impl Iterator<Item = &Arc<Subscription>> {
        self.objects_of(Kind::Subscription)
            .filter_map(|object| match object {
                Object::Subscription(own) => Some(own),
                _ => None,
            })
    }

    pub fn subscription(&self, name: &str) -> Option<&Arc<Subscription>> {
        self.all_subscriptions().find(|own| *own.name == *name)
    }

    pub fn subscription_by_id(&self, id: CollectionId) -> Option<&Arc<Subscription>> {
        self.all_subscriptions().find(|own| own.id == id)
    }
}

fn header(own: &Subscription) -> Header<'_> {
    Header {
        kind: Kind::Subscription,
        id: own.id,
        name: &own.name,
        access: &own.access,
    }
}

fn encode<'a>(own: &'a Subscription, definition: &mut Map<String, Json>) -> &'a str {
    let table = |member: &Member| {
        json!([
            member.number,
            member.table.0,
            member.remote.schema(),
            &*member.remote,
            member.remote_oid,
            member.wants_copy
        ])
    };
    let members = [
        ("version", json!(own.version)),
        ("publications", json!(own.publications)),
        ("options", json!(own.options)),
        ("skip", json!(own.skip.to_string())),
        ("tables", own.tables.iter().map(table).collect()),
        ("next_number", json!(own.next_number)),
    ];
    definition.extend(members.map(|(name, value)| (name.to_owned(), value)));
    &own.connection.0
}

fn member(stored: &Json) -> Option<Member> {
    let (number, table, schema, name, remote_oid, wants_copy): (_, _, String, String, _, _) =
        from_value(stored.clone()).ok()?;
    Some(Member {
        number,
        table: CollectionId(table),
        remote: RelationName::new(&schema, name),
        remote_oid,
        wants_copy,
    })
}

fn decode(stored: Stored<'_>) -> Option<Object> {
    let definition = stored.definition;
    let tables = definition["tables"].as_array()?.iter().map(member);
    Some(Object::Subscription(Arc::new(Subscription {
        id: stored.id,
        name: stored.name,
        access: stored.access,
        version: definition["version"].as_u64()?,
        connection: Connection(stored.source.to_owned()),
        publications: from_value(definition["publications"].clone()).ok()?,
        options: from_value(definition["options"].clone()).ok()?,
        skip: PgLsn::parse(definition["skip"].as_str()?)?,
        tables: tables.collect::<Option<_>>()?,
        next_number: from_value(definition["next_number"].clone()).ok()?,
    })))
}

#[cfg(test)]
mod tests {
    use nodedb_types::DatabaseId;

    use super::*;
    use crate::catalog::subscription::Options;

    #[test]
    fn a_row_keeps_a_subscription() {
        let object = Object::Subscription(Arc::new(Subscription {
            id: CollectionId(1040),
            name: RelationName::new("", "shop"),
            access: Default::default(),
            version: 3,
            connection: Connection("host=h user=u password=secret".to_owned()),
            publications: vec!["a \"b\"".to_owned()],
            options: Options {
                slot: None,
                is_enabled: false,
                disables_on_error: true,
                is_binary: true,
                is_streaming: false,
                synchronous_commit: "off".to_owned(),
            },
            skip: PgLsn(u64::MAX),
            tables: vec![Member {
                number: 4,
                table: CollectionId(1041),
                remote: RelationName::new("a.b", "c.d"),
                remote_oid: u32::MAX,
                wants_copy: true,
            }],
            next_number: 5,
        }));
        assert!(!format!("{object:?}").contains("secret"));
        let row = object.row(DatabaseId(7)).expect("a row");
        assert_eq!(Object::from_row(&row), Ok((DatabaseId(7), object)));
    }
}
