//! Who a client is: a role, and for a restricted login also its subject, its claims and its expiry.
//!
//! Listeners open sessions for a [`Principal`], and key what a client owns by its [`PrincipalId`]. A subject exists only inside
//! [`Restricted`], so no end user can have a session without the allow lists (S4).
//!
//! A principal remembers its [`Credential`], and [`Principal::check`] is the one test of whether its login still holds. Each
//! statement runs it. Sessions that are idle or streaming get it after each change of a role, and twice a second.

mod credential;
pub mod inherited;
pub mod privileges;

use std::sync::Arc;

use nodedb_bridge::budget::meter::Allowance;
use nodedb_bridge::budget::share::Claimant;
use nodedb_types::access_token::Restriction;
use nodedb_types::role::{Right, Role, Subject};
use nodedb_types::{DatabaseId, Failure, Result, RoleId, SqlState};

use super::Node;
use crate::catalog::object::AuthProvider;
pub use credential::Credential;

/// An authenticated client.
#[derive(Clone)]
pub struct Principal {
    /// The role as it was defined at the login.
    pub role: Arc<Role>,
    pub credential: Credential,
    pub restricted: Option<Arc<Restricted>>,
}

/// The terms of a login whose sessions are restricted.
pub struct Restricted {
    pub restriction: Restriction,
    pub subject: Option<Subject>,
    /// The claims, as the text of a `jsonb`.
    pub claims: Option<String>,
    /// When the login ends, in microseconds since 1970.
    pub expires_us: i64,
    pub basis: Basis,
}

/// What a restricted login depends on. The login ends when this is dropped or changed.
pub enum Basis {
    /// The access token with this hash.
    Token([u8; 32]),
    /// A provider of this database, which has signed the client's JSON Web Token.
    Provider(DatabaseId, Arc<AuthProvider>),
    /// The superuser who runs a request as an end user.
    Superuser(RoleId),
    /// A login with a password or a certificate, which a listener has restricted.
    Login,
    /// The setting that gives clients without credentials a role.
    Anonymous,
}

/// Identifies the owner of a transaction, a stored reply or a running request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct PrincipalId {
    pub role: RoleId,
    /// For a restricted login, a hash of its subject, or else of its token.
    pub within: Option<u128>,
}

impl Principal {
    /// The principal of the server's own process, with all rights of its role.
    pub fn unrestricted(role: Arc<Role>) -> Principal {
        Principal::proved_by(Credential::Internal, role)
    }

    /// The principal of a client with all rights of its role.
    pub fn proved_by(credential: Credential, role: Arc<Role>) -> Principal {
        Principal {
            role,
            credential,
            restricted: None,
        }
    }

    pub fn is_restricted(&self) -> bool {
        self.restricted.is_some()
    }

    /// Whether the login can never write, because of its token.
    pub fn is_read_only(&self) -> bool {
        let terms = self.restricted.as_ref();
        terms.is_some_and(|own| own.restriction.is_read_only)
    }

    pub fn subject(&self) -> Option<&Subject> {
        self.restricted.as_ref()?.subject.as_ref()
    }

    pub fn basis(&self) -> Option<&Basis> {
        self.restricted.as_ref().map(|own| &own.basis)
    }

    /// Whether the role must have the attribute `LOGIN`. That of an end user need not.
    pub fn needs_login(&self) -> bool {
        matches!(self.basis(), None | Some(Basis::Token(_) | Basis::Login))
    }

    pub fn id(&self) -> PrincipalId {
        let within = self.basis().map(|basis| match (self.subject(), basis) {
            (Some(subject), _) => subject.id,
            (None, Basis::Token(hash)) => u128::from_le_bytes(std::array::from_fn(|at| hash[at])),
            (None, _) => 0,
        });
        PrincipalId {
            role: self.role.id,
            within,
        }
    }

    /// Returns whose fair share of the node the client uses (B2).
    pub fn claimant(&self) -> Claimant {
        match self.subject() {
            Some(subject) => Claimant::Subject(self.role.payer(), subject.id as u64),
            None => Claimant::of_role(&self.role),
        }
    }

    /// Returns the client's budget. Only a superuser has none.
    pub fn allowance(&self, node: &Node) -> Option<Allowance> {
        let is_restricted = self.is_restricted();
        if !is_restricted && self.role.has(Right::Superuser) {
            return None;
        }
        let (meters, now_ns) = (&node.sessions.meters, node.clock.time().monotonic_ns());
        Some(meters.allowance(&self.payer(node), self.subject(), is_restricted, now_ns))
    }

    /// Returns the role whose budget applies to the client.
    pub fn payer(&self, node: &Node) -> Arc<Role> {
        let payer = (self.role.budget.payer).and_then(|id| node.catalogs.shared().budget_of(id));
        payer.unwrap_or_else(|| self.role.clone())
    }

    /// Returns the time of the monotonic clock at which a restricted login has expired.
    pub fn expires_ns(&self, node: &Node) -> Option<u64> {
        let time = node.clock.time();
        let left_us = self
            .restricted
            .as_ref()?
            .expires_us
            .saturating_sub(time.unix_us());
        let left_ns = left_us.max(0).cast_unsigned().checked_mul(1000)?;
        time.monotonic_ns().checked_add(left_ns)
    }

    /// Fails with 28000 if the login has expired or was revoked, and with 57P03 if this node cannot know that.
    pub fn check(&self, node: &Node) -> Result<()> {
        if let Some(own) = &self.restricted {
            self.check_terms(node, own)?;
        }
        self.credential.check(node, self.role.id)
    }

    fn check_terms(&self, node: &Node, own: &Restricted) -> Result<()> {
        let (shared, now_us) = (node.catalogs.shared(), node.clock.time().unix_us());
        let has_basis = |role: &Role| match &own.basis {
            Basis::Token(hash) => role.tokens.iter().any(|token| token.fits(hash, now_us)),
            Basis::Provider(database, provider) => {
                let catalog = node.catalogs.get(*database);
                catalog.is_some_and(|own| own.load().auth_providers().any(|now| now == provider))
                    && (node.sessions.inherited).admits_provider(*database, provider, now_us)
            }
            Basis::Superuser(id) => shared.authority(*id).is_superuser,
            Basis::Login | Basis::Anonymous => true,
        };
        let message = match shared.role_by_id(self.role.id) {
            _ if now_us >= own.expires_us => "the token has expired",
            Some(role) if role.has(Right::Superuser) => {
                "a superuser cannot have a restricted session"
            }
            Some(role)
                if has_basis(&role) && role.valid_until.is_none_or(|until| now_us < until) =>
            {
                return Ok(());
            }
            _ => "the token is no longer valid",
        };
        Err(Failure::new(SqlState::InvalidAuthorization, message))
    }
}
