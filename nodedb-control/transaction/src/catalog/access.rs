//! Owners, grants and row policies as the rows of the catalog store them.
//!
//! A definition has the member `access` unless the superuser owns it without grants. A table has `policies` if there
//! are any.

use nodedb_types::access::{
    Access, Condition, Grant, Mask, Masks, ObjectKind, Part, Policies, Policy, PolicyCommand,
    Privileges,
};
use nodedb_types::name::PUBLIC;
use nodedb_types::role::{DefaultGrant, Membership};
use nodedb_types::{NamespaceId, RelationName, RoleId, StreamId};
use serde_json::{Map, Value as Json, json};

fn grant_json(grant: &Grant) -> Json {
    let (part, which) = match grant.part {
        Part::Whole => ("whole", 0),
        Part::Column(at) => ("column", at),
        Part::Stream(id) => ("stream", id.0 as usize),
    };
    let letters = (grant.what.letters(), grant.passable.letters());
    json!([part, which, grant.to.0, grant.by.0, letters.0, letters.1])
}

fn role(json: &Json) -> Option<RoleId> {
    Some(RoleId(u32::try_from(json.as_u64()?).ok()?))
}

fn privileges(json: &Json) -> Option<Privileges> {
    Privileges::from_letters(json.as_str()?)
}

fn read_grant(json: &Json) -> Option<Grant> {
    let [part, which, to, by, what, passable] = &json.as_array()?[..] else {
        return None;
    };
    let which = which.as_u64()?;
    Some(Grant {
        part: match part.as_str()? {
            "whole" => Part::Whole,
            "column" => Part::Column(which as usize),
            "stream" => Part::Stream(StreamId(which as u32)),
            _ => return None,
        },
        to: role(to)?,
        by: role(by)?,
        what: privileges(what)?,
        passable: privileges(passable)?,
    })
}

fn read_grants(json: &Json) -> Option<Vec<Grant>> {
    json.as_array()?.iter().map(read_grant).collect()
}

/// Adds the owner and the grants to a JSON definition, unless they are the default.
pub fn put(definition: &mut Map<String, Json>, access: &Access) {
    if *access == Access::default() {
        return;
    }
    let list = |grants: &Vec<Grant>| grants.iter().map(grant_json).collect::<Json>();
    let mut json = json!({"owner": access.owner.0, "parts": list(&access.parts)});
    if let Some(whole) = &access.whole {
        json["whole"] = list(whole);
    }
    if !access.opened.is_empty() {
        let stream = |part: &Part| match part {
            Part::Stream(id) => Some(id.0),
            _ => None,
        };
        json["opened"] = access.opened.iter().map(stream).collect();
    }
    definition.insert("access".to_owned(), json);
}

/// Reads the owner and the grants from a JSON definition. Returns `None` if they are malformed.
pub(crate) fn member(definition: &Json) -> Option<Access> {
    let Some(access) = definition.get("access") else {
        return Some(Access::default());
    };
    Some(Access {
        owner: role(access.get("owner")?)?,
        whole: match access.get("whole") {
            None => None,
            Some(whole) => Some(read_grants(whole)?),
        },
        parts: read_grants(access.get("parts")?)?,
        opened: access["opened"]
            .as_array()
            .into_iter()
            .flatten()
            .map(opened_part)
            .collect(),
    })
}

/// What is open to restricted sessions is stored as the id of a change stream, or as null for the whole object.
fn opened_part(json: &Json) -> Part {
    json.as_u64()
        .map_or(Part::Whole, |id| Part::Stream(StreamId(id as u32)))
}

fn put_condition(condition: &Condition) -> Json {
    json!({"text": condition.text, "reads": put_reads(&condition.reads)})
}

fn read_condition(json: &Json) -> Option<Condition> {
    Some(Condition {
        text: json.get("text")?.as_str()?.to_owned(),
        reads: reads(json)?,
    })
}

/// Encodes the list of relations that a stored definition reads as JSON. Each entry has the relation's name and column
/// count, and its schema unless that is `public`.
pub(super) fn put_reads(reads: &[(RelationName, usize)]) -> Json {
    let reads = reads.iter().map(|(name, width)| match name.schema() {
        PUBLIC => json!([&**name, width]),
        schema => json!([&**name, width, schema]),
    });
    reads.collect()
}

/// Decodes the relations that a stored definition reads, with their column counts. Returns `None` if the list is malformed.
pub(super) fn reads(definition: &Json) -> Option<Vec<(RelationName, usize)>> {
    let read = |read: &Json| {
        let schema = read.get(2).map_or(Some(PUBLIC), Json::as_str)?;
        let name = RelationName::new(schema, read.get(0)?.as_str()?);
        Some((name, read.get(1)?.as_u64()? as usize))
    };
    let reads = definition.get("reads")?.as_array()?;
    reads.iter().map(read).collect()
}

pub(super) fn put_policies(definition: &mut Map<String, Json>, policies: &Policies) {
    if *policies == Policies::default() {
        return;
    }
    let policy = |policy: &Policy| {
        let roles = policy.roles.iter().map(|role| role.0);
        json!({
            "name": policy.name,
            "command": policy.command.word(),
            "permissive": policy.is_permissive,
            "roles": roles.collect::<Vec<u32>>(),
            "using": policy.using.as_ref().map(put_condition),
            "check": policy.check.as_ref().map(put_condition),
        })
    };
    let all: Json = policies.all.iter().map(policy).collect();
    let mut json = json!({
        "enabled": policies.is_enabled,
        "forced": policies.is_forced,
        "all": all,
    });
    if !policies.masks.is_empty() {
        let mask = |(at, mask): (&usize, &Mask)| match mask {
            Mask::Declared(text) => json!([at, text]),
            Mask::Derived(sources) => json!([at, sources]),
        };
        // A release without masks cannot read this form, so it never serves the plain values.
        json = json!({"rows": json, "masks": policies.masks.iter().map(mask).collect::<Json>()});
    }
    definition.insert("policies".to_owned(), json);
}

fn read_masks(json: &Json) -> Option<Masks> {
    let read = |pair: &Json| {
        let mask = match pair.get(1)? {
            Json::String(text) => Mask::Declared(text.clone()),
            sources => Mask::Derived(serde_json::from_value(sources.clone()).ok()?),
        };
        Some((pair.get(0)?.as_u64()? as usize, mask))
    };
    json.as_array()?.iter().map(read).collect()
}

fn read_policy(json: &Json) -> Option<Policy> {
    let condition = |name: &str| match json.get(name)? {
        Json::Null => Some(None),
        said => read_condition(said).map(Some),
    };
    let word = json.get("command")?.as_str()?;
    let mut commands = PolicyCommand::ALL.into_iter();
    Some(Policy {
        name: json.get("name")?.as_str()?.to_owned(),
        command: commands.find(|command| command.word() == word)?,
        is_permissive: json.get("permissive")?.as_bool()?,
        roles: json
            .get("roles")?
            .as_array()?
            .iter()
            .map(role)
            .collect::<Option<_>>()?,
        using: condition("using")?,
        check: condition("check")?,
    })
}

pub(super) fn policies(definition: &Json) -> Option<Policies> {
    let Some(policies) = definition.get("policies") else {
        return Some(Policies::default());
    };
    let (policies, masks) = match policies.get("masks") {
        Some(masks) => (policies.get("rows")?, read_masks(masks)?),
        None => (policies, Masks::new()),
    };
    let all = policies.get("all")?.as_array()?.iter();
    Some(Policies {
        is_enabled: policies.get("enabled")?.as_bool()?,
        is_forced: policies.get("forced")?.as_bool()?,
        all: all.map(read_policy).collect::<Option<_>>()?,
        masks,
    })
}

pub(crate) fn memberships_json(memberships: &[Membership]) -> Json {
    let one = |m: &Membership| json!([m.of.0, m.by.0, m.is_admin]);
    memberships.iter().map(one).collect()
}

/// Reads the role memberships from a role's JSON definition. Returns `None` if they are malformed.
pub(crate) fn memberships(definition: &Json) -> Option<Vec<Membership>> {
    let all = definition.get("member_of")?;
    let one = |json: &Json| match &json.as_array()?[..] {
        [of, by, is_admin] => Some(Membership {
            of: role(of)?,
            by: role(by)?,
            is_admin: is_admin.as_bool()?,
        }),
        _ => None,
    };
    all.as_array()?.iter().map(one).collect()
}

const KINDS: [(ObjectKind, &str); 4] = [
    (ObjectKind::Routine, "routine"),
    (ObjectKind::Table, "table"),
    (ObjectKind::Sequence, "sequence"),
    (ObjectKind::Schema, "schema"),
];

pub(crate) fn defaults_json(defaults: &[DefaultGrant]) -> Json {
    let one = |grant: &DefaultGrant| {
        let kind = KINDS.iter().find(|(kind, _)| *kind == grant.kind);
        json!({
            "database": grant.database.0,
            "schema": grant.schema.map(|schema| schema.0),
            "kind": kind.map(|(_, word)| word),
            "to": grant.to.0,
            "what": grant.what.letters(),
            "passable": grant.passable.letters(),
        })
    };
    defaults.iter().map(one).collect()
}

pub fn defaults(definition: &Json) -> Option<Vec<DefaultGrant>> {
    let all = definition.get("defaults")?;
    let one = |json: &Json| {
        let word = json.get("kind")?.as_str()?;
        Some(DefaultGrant {
            database: super::database::member(json),
            schema: match json.get("schema")? {
                Json::Null => None,
                id => Some(NamespaceId(u32::try_from(id.as_u64()?).ok()?)),
            },
            kind: KINDS.iter().find(|(_, known)| *known == word)?.0,
            to: role(json.get("to")?)?,
            what: privileges(json.get("what")?)?,
            passable: privileges(json.get("passable")?)?,
        })
    };
    all.as_array()?.iter().map(one).collect()
}

#[cfg(test)]
mod tests {
    use nodedb_types::access::Privilege;

    use super::*;

    #[test]
    fn definitions_give_back_what_they_were_made_of() {
        let select = Privileges::of(Privilege::Select);
        let grant = |part| Grant {
            part,
            to: RoleId::PUBLIC,
            by: RoleId(16_384),
            what: select.with(Privilege::Update),
            passable: select,
        };
        let access = Access {
            opened: vec![Part::Whole, Part::Stream(StreamId(3))],
            owner: RoleId(16_384),
            whole: Some(vec![grant(Part::Whole)]),
            parts: vec![grant(Part::Column(3)), grant(Part::Stream(StreamId(7)))],
        };
        let policies = Policies {
            is_enabled: true,
            is_forced: false,
            masks: [
                (1, Mask::Declared("0".into())),
                (2, Mask::Derived([1].into())),
            ]
            .into(),
            all: vec![Policy {
                name: "own".into(),
                command: PolicyCommand::Update,
                is_permissive: true,
                roles: vec![RoleId::PUBLIC],
                using: Some(Condition {
                    text: "tenant = current_user".into(),
                    reads: vec![(RelationName::new("s", "t"), 3)],
                }),
                check: None,
            }],
        };
        let mut definition = Map::new();
        put(&mut definition, &Access::default());
        put_policies(&mut definition, &Policies::default());
        assert!(definition.is_empty());
        put(&mut definition, &access);
        put_policies(&mut definition, &policies);
        let json = Json::Object(definition);
        assert_eq!(member(&json), Some(access));
        assert_eq!(super::policies(&json), Some(policies));
        let memberships = [Membership {
            of: RoleId(1),
            by: RoleId(2),
            is_admin: true,
        }];
        let defaults = [DefaultGrant {
            database: nodedb_types::DatabaseId::DEFAULT,
            schema: Some(NamespaceId(3)),
            kind: ObjectKind::Table,
            to: RoleId::PUBLIC,
            what: select,
            passable: Privileges::NONE,
        }];
        let json = json!({
            "member_of": memberships_json(&memberships),
            "defaults": defaults_json(&defaults),
        });
        assert_eq!(super::memberships(&json).as_deref(), Some(&memberships[..]));
        assert_eq!(super::defaults(&json).as_deref(), Some(&defaults[..]));
    }
}
