//! The logins that a fork has got from its source. Each holds only as long as it does in the source (F5).
//!
//! A login depends on some *facts*: that its role exists, that the role may log in, and on its password, token or provider.
//! The source tells the fork all its present facts. The fork knows which facts it has inherited, so those that were made in
//! the fork are not affected. A fact is named by a hash, which is no credential.
//!
//! A role's logins also end while the source has revoked one of its [`privileges`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use nodedb_types::role::{Right, Role};
use nodedb_types::{DatabaseId, RoleId, Value, access_token};

use super::{Credential, privileges};
use crate::catalog::object::{AuthProvider, Object};
use crate::node::Node;

/// The names of facts, each with the time at which it ends, in microseconds since 1970.
pub type Expiries = BTreeMap<String, i64>;

enum Fact<'a> {
    Role(RoleId),
    Login(RoleId),
    Password(RoleId, [u8; 32]),
    Token(&'a [u8; 32]),
    Provider(DatabaseId, &'a Arc<AuthProvider>),
}

impl Fact<'_> {
    /// The fact of a role's password. The built-in superuser has none, because a fork takes its password from the source.
    fn password_of(role: &Role) -> Option<Fact<'_>> {
        let password = role.password.as_ref().filter(|_| role.id != RoleId::OWNER);
        password.map(|own| Fact::Password(role.id, own.fingerprint()))
    }

    /// Forks store it, so it never changes.
    fn name(&self) -> String {
        let hex = |bytes: &[u8]| String::from_iter(bytes.iter().map(|own| format!("{own:02x}")));
        let text = match self {
            Fact::Role(role) => format!("role {}", role.0),
            Fact::Login(role) => format!("login {}", role.0),
            Fact::Password(role, fingerprint) => {
                format!("password {} {}", role.0, hex(fingerprint))
            }
            Fact::Token(hash) => format!("token {}", hex(&hash[..])),
            Fact::Provider(database, provider) => {
                let row = Object::AuthProvider(Arc::clone(provider)).row(*database);
                match row.as_deref() {
                    Ok([.., Value::Jsonb(stored)]) => {
                        format!("provider {} {stored}", provider.id.0)
                    }
                    _ => format!("provider {}", provider.id.0),
                }
            }
        };
        hex(&access_token::hash(&text)[..16])
    }
}

/// Returns the facts of all logins that a node's catalog has.
pub fn facts_of(node: &Node) -> Expiries {
    let lasting = |name: String| (name, i64::MAX);
    let shared = privileges::shared_facts(&node.catalogs.shared());
    let mut all = Expiries::from_iter(shared.into_iter().map(lasting));
    for role in node.catalogs.shared().all_roles() {
        let until_us = role.valid_until.unwrap_or(i64::MAX);
        let login = role.has(Right::Login).then_some(Fact::Login(role.id));
        let tokens = role.tokens.iter().map(|own| Fact::Token(&own.hash));
        let others = tokens.chain(login).chain(Fact::password_of(&role));
        all.extend(others.map(|fact| (fact.name(), i64::MAX)));
        all.insert(Fact::Role(role.id).name(), until_us);
    }
    for catalog in node.catalogs.snapshots() {
        all.extend(
            privileges::database_facts(&catalog)
                .into_iter()
                .map(lasting),
        );
        let fact = |own| Fact::Provider(catalog.database_id(), own);
        all.extend((catalog.auth_providers()).map(|own| (fact(own).name(), i64::MAX)));
    }
    all
}

/// The inherited facts that have ended in the source, or will end. There are none outside of a fork.
#[derive(Default)]
pub struct Inherited {
    has_limits: AtomicBool,
    limits: RwLock<Expiries>,
}

impl Inherited {
    /// Takes over the `present` facts of the source, and ends the sessions that they no longer allow.
    pub fn update(node: &Node, inherited: &BTreeSet<String>, present: &Expiries) {
        let until = |name: &String| (name.clone(), present.get(name).map_or(i64::MIN, |us| *us));
        let mut limits =
            Expiries::from_iter(inherited.iter().map(until).filter(|own| own.1 < i64::MAX));
        let revoked = privileges::revoked_roles(&node.catalogs.shared(), inherited, present);
        limits.extend(
            revoked
                .into_iter()
                .map(|id| (Fact::Role(id).name(), i64::MIN)),
        );
        let (own, has_limits) = (&node.sessions.inherited, !limits.is_empty());
        *own.limits.write().unwrap_or_else(PoisonError::into_inner) = limits;
        own.has_limits.store(has_limits, Ordering::SeqCst);
        node.sessions.end_revoked(&node.catalogs.shared());
    }

    pub(super) fn has_limits(&self) -> bool {
        self.has_limits.load(Ordering::SeqCst)
    }

    fn holds(&self, fact: &Fact<'_>, now_us: i64) -> bool {
        let limits = self.limits.read().unwrap_or_else(PoisonError::into_inner);
        (limits.get(&fact.name())).is_none_or(|until_us| now_us < *until_us)
    }

    pub(super) fn admits(&self, role: &Role, credential: &Credential, now_us: i64) -> bool {
        if !self.has_limits() {
            return true;
        }
        let login = (!matches!(credential, Credential::EndUser)).then_some(Fact::Login(role.id));
        let shown = match credential {
            Credential::Password(_) => Fact::password_of(role),
            Credential::Token(hash) => Some(Fact::Token(hash)),
            _ => None,
        };
        let facts = [Some(Fact::Role(role.id)), login, shown];
        facts.iter().flatten().all(|fact| self.holds(fact, now_us))
    }

    pub(super) fn admits_provider(
        &self,
        database: DatabaseId,
        provider: &Arc<AuthProvider>,
        now_us: i64,
    ) -> bool {
        !self.has_limits() || self.holds(&Fact::Provider(database, provider), now_us)
    }
}
