//! Decides which Raft group answers a request. `docs/reference/routing.md` lists the rules for users.
//!
//! The group of the header `Database` does, unless [`EXCEPTIONS`] has the route. These rules only choose a group. That group
//! checks everything, so a request that is malformed or forged gets its error there.

use axum::http::{Method, Request, header};
use nodedb_transaction::catalog::directory::GroupId;
use nodedb_transaction::node::Node;
use nodedb_transaction::random::random;
use nodedb_types::Result;

use crate::http::listener::NODE_PATHS;
use crate::http::url::{decoded, parameters};
use crate::http::{DATABASE_HEADER, Origins, live, routes, sessions, transactions};
use crate::listener::groups::others;
use crate::relay::Destination;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Rule {
    /// The group of the header `Database`, or else that of the default database.
    Database,
    /// The group in the token of the header `Transaction`. Without a token it is [`Rule::Database`].
    Transaction,
    /// The group of `?database=`. Without it, it is [`Rule::Database`].
    Parameter,
    /// The group in the id that ends the path.
    Upload,
    /// The group in the link that ends the path.
    Link,
    /// The group of the database that the path names as its Iceberg namespace.
    Namespace,
    /// All groups. With `?parent=` it is the group of that namespace.
    Namespaces,
    /// All groups. With the header `Database` it is [`Rule::Database`].
    Cancel,
    /// All groups give the same answer. With a database or a login session it is [`Rule::Database`].
    AnyGroup,
}

/// The paths that do not follow [`Rule::Database`]. One that ends with `/` stands for all paths that begin with it.
const EXCEPTIONS: [(&str, Rule); 11] = [
    ("/v1/query", Rule::Transaction),
    ("/v1/transactions/commit", Rule::Transaction),
    ("/v1/transactions/rollback", Rule::Transaction),
    ("/v1/queries/", Rule::Cancel),
    (live::PATH, Rule::Parameter),
    ("/v1/uploads/", Rule::Upload),
    (crate::http::value::link::PREFIX, Rule::Link),
    ("/iceberg/v1/namespaces", Rule::Namespaces),
    ("/iceberg/v1/namespaces/", Rule::Namespace),
    ("/iceberg/v1/config", Rule::AnyGroup),
    ("/ping", Rule::AnyGroup),
];

/// Where a request goes.
pub(in crate::http) enum Target {
    Database(String),
    Group(GroupId),
    AllGroups,
}

impl Target {
    /// Returns `None` for [`Target::AllGroups`].
    pub(super) fn destination(&self) -> Option<Destination<'_>> {
        match self {
            Target::Database(name) => Some(Destination::Database(name)),
            Target::Group(group) => Some(Destination::Group(*group)),
            Target::AllGroups => None,
        }
    }
}

/// Returns the rule of a path, and what follows the rule's own part of it.
fn rule_of(path: &str) -> (Rule, &str) {
    let found = EXCEPTIONS.iter().find_map(|(start, rule)| {
        let rest = path.strip_prefix(start)?;
        (start.ends_with('/') || rest.is_empty()).then_some((*rule, rest))
    });
    found.unwrap_or((Rule::Database, ""))
}

/// Returns where a request goes, or `None` if the node that has it answers it.
pub(super) fn target<B>(node: &Node, origins: &Origins, request: &Request<B>) -> Option<Target> {
    let (path, method, headers) = (request.uri().path(), request.method(), request.headers());
    // A browser sends it without the header `Database`. It must not need group 0.
    let is_preflight = method == Method::OPTIONS
        && headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
        && origins.of_request(headers).is_some();
    if is_preflight || NODE_PATHS.contains(&path) || routes::is_public(path) {
        return None;
    }
    let parameter = |wanted: &'static str| {
        let all = parameters(request.uri().query().unwrap_or_default()).unwrap_or_default();
        let named = all.into_iter().filter(move |(name, _)| name == wanted);
        named.map(|(_, value)| value)
    };
    let of_group = |group: Option<GroupId>| {
        let exists = |group: &GroupId| *group == node.group() || others(node).contains(group);
        group.filter(exists).map(Target::Group)
    };
    let database = headers.get(DATABASE_HEADER);
    let exception = match rule_of(path) {
        (Rule::Transaction, _) => {
            let token = headers.get(transactions::HEADER);
            of_group(token.and_then(|token| group_of_id(token.to_str().ok()?)))
        }
        (Rule::Parameter, _) => parameter(DATABASE_HEADER).next_back().map(Target::Database),
        // An import needs the group of its database.
        (Rule::Upload, id) => of_group(group_of_id(id)),
        (Rule::Link, link) => of_group(split_link(link).map(|(group, _)| group)),
        (Rule::Namespace, rest) => {
            let name = rest.split('/').next().unwrap_or_default();
            let name = decoded(&name.replace('+', "%2B")).ok();
            name.map(|name| of_namespace(node, name))
        }
        (Rule::Namespaces, _) if method == Method::GET => {
            let parent = parameter("parent").find(|parent| !parent.is_empty());
            Some(parent.map_or(Target::AllGroups, |name| of_namespace(node, name)))
        }
        (Rule::Cancel, _) if method == Method::DELETE && database.is_none() => {
            Some(Target::AllGroups)
        }
        (Rule::AnyGroup, _) if database.is_none() && !headers.contains_key(sessions::HEADER) => {
            return None;
        }
        _ => None,
    };
    let named = || Some(String::from_utf8_lossy(database?.as_bytes()).into_owned());
    let target = exception.or_else(|| named().map(Target::Database));
    Some(target.unwrap_or(Target::Group(0)))
}

/// Trino sends every name in lower case, so that matches too, unless it is ambiguous.
fn of_namespace(node: &Node, name: String) -> Target {
    let catalog = node.routing_catalog();
    let names = catalog.all_databases().map(|database| &database.name);
    let mut alike = names.filter(|own| own.to_lowercase() == name);
    Target::Database(match (alike.next(), alike.next()) {
        (Some(only), None) => only.to_string(),
        _ => name.clone(),
    })
}

/// Returns a random id for a transaction or an upload. Its first two bytes name this node's group.
pub(in crate::http) fn random_id(node: &Node) -> Result<[u8; 16]> {
    let mut id = random::<16>()?;
    id[..2].copy_from_slice(&node.group().to_be_bytes());
    Ok(id)
}

/// The group in an id of [`random_id`], which is written in hexadecimal digits.
pub(in crate::http) fn group_of_id(id: &str) -> Option<GroupId> {
    GroupId::from_str_radix(id.get(..4).filter(|_| id.len() == 32)?, 16).ok()
}

/// What a link of this node's group begins with: the group and a dot, or nothing for group 0.
pub(in crate::http) fn link_prefix(node: &Node) -> String {
    match node.group() {
        0 => String::new(),
        group => format!("{group}."),
    }
}

/// Splits a link into its group and its encrypted part.
pub(in crate::http) fn split_link(link: &str) -> Option<(GroupId, &str)> {
    match link.split_once('.') {
        Some((group, rest)) => Some((group.parse().ok()?, rest)),
        None => Some((0, link)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_exception_is_the_rule_of_a_route() {
        let rules = Vec::from_iter(routes::paths().map(|path| rule_of(path).0));
        for (path, rule) in EXCEPTIONS {
            let is_served = |own: &str| own == path || path.ends_with('/') && own.starts_with(path);
            assert!(routes::paths().any(is_served), "{path}");
            assert!(rules.contains(&rule), "{path}");
        }
    }

    #[test]
    fn ids_and_links_name_their_group() {
        let id = format!("003f{}", "a".repeat(28));
        assert_eq!(group_of_id(&id), Some(63));
        assert_eq!(group_of_id(&format!("{id}/import")), None);
        assert_eq!(group_of_id(&"é".repeat(16)), None);
        let links = ["7.x-_", "x-_", "x.y"].map(split_link);
        assert_eq!(links, [Some((7, "x-_")), Some((0, "x-_")), None]);
    }
}
