//! The rows of `sys.roles`. A role's access tokens are part of its row.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use nodedb_types::DatabaseId;
use nodedb_types::RelationName;
use nodedb_types::access_token::{AccessToken, Restriction};
use nodedb_types::role::{Right, Role};
use nodedb_types::role_budget::{Budget, Limit, Limits};
use nodedb_types::scram::Verifier;
use nodedb_types::{Result, RoleId, Value};
use serde_json::{Value as Json, json};

use super::{access, system};

pub fn row(role: &Role) -> Result<Vec<Value>> {
    let rights: Vec<&str> = role.rights.iter().map(|right| right.word()).collect();
    let settings = role
        .settings
        .iter()
        .map(|(of, own)| json!([of.map(|id| id.0), own]));
    let definition = json!({
        "rights": rights,
        "connections_max": role.connections_max,
        "valid_until": role.valid_until,
        "password": role.password.as_ref().map(ToString::to_string),
        "member_of": access::memberships_json(&role.member_of),
        "defaults": access::defaults_json(&role.defaults),
        "tokens": tokens_json(&role.tokens),
        "budget": limits_json(&role.budget.each),
        "total_budget": limits_json(&role.budget.total),
        "payer": role.budget.payer.map(|id| id.0),
        "comment": role.comment,
        "settings": settings.collect::<Json>(),
    });
    Ok(vec![
        Value::Text(role.name.to_string()),
        Value::Int8(i64::from(role.id.0)),
        system::jsonb(definition)?,
    ])
}

pub fn read(row: &[Value]) -> Result<Role> {
    let bad = || system::corrupt("sys.roles");
    let [name, id, definition] = row else {
        return Err(bad());
    };
    let definition = system::json_of(definition)?;
    let rights = definition["rights"].as_array().ok_or_else(bad)?.iter();
    let right = |word: &Json| Right::ALL.into_iter().find(|right| *word == right.word());
    let password = match &definition["password"] {
        Json::Null => None,
        password => Some(
            password
                .as_str()
                .and_then(Verifier::parse)
                .ok_or_else(bad)?,
        ),
    };
    let settings = definition["settings"].as_array().ok_or_else(bad)?.iter();
    let settings = settings.map(|own| {
        Some((
            own[0].as_u64().map(|id| DatabaseId(id as u32)),
            super::database::pairs(&own[1])?,
        ))
    });
    Ok(Role {
        settings: settings.collect::<Option<_>>().ok_or_else(bad)?,
        id: RoleId(system::integer(id)? as u32),
        name: system::text(name)?.into(),
        rights: rights.map(right).collect::<Option<_>>().ok_or_else(bad)?,
        connections_max: definition["connections_max"]
            .as_u64()
            .map(|most| most as u32),
        valid_until: definition["valid_until"].as_i64(),
        password,
        member_of: access::memberships(&definition).ok_or_else(bad)?,
        defaults: access::defaults(&definition).ok_or_else(bad)?,
        tokens: read_tokens(&definition["tokens"]).ok_or_else(bad)?,
        budget: Budget {
            each: read_limits(&definition["budget"]).ok_or_else(bad)?,
            total: read_limits(&definition["total_budget"]).ok_or_else(bad)?,
            payer: definition["payer"].as_u64().map(|id| RoleId(id as u32)),
        },
        comment: definition["comment"].as_str().map(str::to_owned),
    })
}

/// Tokens as the definition of a role has them.
fn tokens_json(tokens: &[AccessToken]) -> Json {
    let definition = |token: &AccessToken| {
        json!({
            "name": token.name,
            hash_field(token.restriction.is_some()): STANDARD.encode(token.hash),
            "created": token.created,
            "parent": token.parent.map(|hash| STANDARD.encode(hash)),
            "valid_until": token.valid_until,
            "restriction": token.restriction.as_ref().map(restriction_json),
        })
    };
    tokens.iter().map(definition).collect()
}

/// A release without restrictions finds no hash in a restricted token, so it cannot accept it with all rights of the role.
fn hash_field(is_restricted: bool) -> &'static str {
    if is_restricted {
        "restricted_sha256"
    } else {
        "sha256"
    }
}

/// Inverse of [`tokens_json`].
fn read_tokens(definitions: &Json) -> Option<Vec<AccessToken>> {
    let token = |definition: &Json| {
        let field = hash_field(!definition["restriction"].is_null());
        let hash = STANDARD.decode(definition[field].as_str()?).ok()?;
        Some(AccessToken {
            name: definition["name"].as_str()?.to_owned(),
            hash: hash.try_into().ok()?,
            parent: match definition["parent"].as_str() {
                Some(own) => Some(STANDARD.decode(own).ok()?.try_into().ok()?),
                None => None,
            },
            created: definition["created"].as_i64()?,
            valid_until: definition["valid_until"].as_i64()?,
            restriction: match &definition["restriction"] {
                Json::Null => None,
                own => Some(read_restriction(own)?),
            },
        })
    };
    definitions.as_array()?.iter().map(token).collect()
}

fn limits_json(limits: &Limits) -> Json {
    limits
        .iter()
        .map(|(limit, value)| (limit.name(), *value))
        .collect()
}

fn read_limits(json: &Json) -> Option<Limits> {
    let all = json.as_object().into_iter().flatten();
    all.map(|(name, value)| Limit::named(name).ok().zip(value.as_u64()))
        .collect()
}

fn restriction_json(own: &Restriction) -> Json {
    let routines = own
        .routines
        .iter()
        .map(|name| json!([name.schema(), &**name]));
    json!({"read_only": own.is_read_only, "routines": routines.collect::<Json>()})
}

fn read_restriction(json: &Json) -> Option<Restriction> {
    let name = |pair: &Json| Some(RelationName::new(pair[0].as_str()?, pair[1].as_str()?));
    Some(Restriction {
        is_read_only: json["read_only"].as_bool()?,
        routines: json["routines"]
            .as_array()?
            .iter()
            .map(name)
            .collect::<Option<_>>()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_read_as_they_are_written() {
        let token = |name: &str| AccessToken {
            restriction: Some(Restriction::default()),
            name: name.to_owned(),
            hash: [7; 32],
            parent: Some([8; 32]),
            created: 1,
            valid_until: 2,
        };
        let tokens = vec![token("ci"), token("The \"other\"")];
        assert_eq!(read_tokens(&tokens_json(&tokens)), Some(tokens));
        assert_eq!(read_tokens(&tokens_json(&[])), Some(Vec::new()));
        for other in [
            Json::Null,
            json!({}),
            json!([{}]),
            json!([{"name": "x", "sha256": "AA=="}]),
        ] {
            assert_eq!(read_tokens(&other), None, "{other}");
        }
    }
}
