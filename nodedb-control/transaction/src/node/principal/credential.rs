//! What a client has shown to log in, and whether that would still be accepted.

use std::sync::{Arc, Mutex, PoisonError};

use nodedb_types::role::{Right, Role};
use nodedb_types::scram::Verifier;
use nodedb_types::{Failure, Result, RoleId, SqlState};

use crate::node::Node;

type Fingerprint = Option<[u8; 32]>;

/// How a client has proved its right to a role.
#[derive(Clone)]
pub enum Credential {
    /// The server's own process needs no proof.
    Internal,
    /// The client is root or the server's user of the operating system, and the superuser had no password.
    LocalUser,
    Certificate,
    /// The fingerprints of the role's password at the login, and of the last one that this login has set itself.
    Password(Arc<Mutex<[Fingerprint; 2]>>),
    /// The hash of an access token.
    Token([u8; 32]),
    /// The terms of a restricted login say what it depends on.
    EndUser,
}

fn fingerprint(role: &Role) -> Fingerprint {
    role.password.as_ref().map(Verifier::fingerprint)
}

impl Credential {
    /// The credential of a client that knows the present password of `role`.
    pub fn password_of(role: &Role) -> Credential {
        Credential::Password(Arc::new(Mutex::new([fingerprint(role); 2])))
    }

    /// Keeps a login valid that has changed the password of its own role from `old` to `new`, whether or not that commits.
    pub fn change_password(&self, old: &Role, new: &Role) {
        if let Credential::Password(known) = self {
            let mut known = known.lock().unwrap_or_else(PoisonError::into_inner);
            // Another session may have changed it first.
            if known.contains(&fingerprint(old)) {
                *known = [fingerprint(old), fingerprint(new)];
            }
        }
    }

    /// Whether time alone can end the login.
    pub fn can_expire(&self) -> bool {
        !matches!(self, Credential::Internal | Credential::LocalUser)
    }

    /// Fails with 28000 if the credential of this role has expired or was revoked. Fails with 57P03 if the node's group may
    /// have missed that.
    pub fn check(&self, node: &Node, role: RoleId) -> Result<()> {
        let inherited = &node.sessions.inherited;
        match self {
            Credential::Internal => return Ok(()),
            Credential::LocalUser if node.group() == 0 && !inherited.has_limits() => return Ok(()),
            _ => {}
        }
        let (catalog, now_us) = (node.catalogs.shared(), node.clock.time().unix_us());
        let ended = |what: &str| {
            let message = format!("the login has ended: {what}");
            Err(Failure::new(SqlState::InvalidAuthorization, message))
        };
        let Some(role) = catalog.role_by_id(role) else {
            return ended("its role was dropped");
        };
        let head = catalog.directory().head.as_ref();
        if head.is_some_and(|head| head.is_cut_off) && !role.has(Right::Superuser) {
            let message = "this group admits only superusers, because it cannot reach group 0";
            return Err(Failure::new(SqlState::CannotConnectNow, message)
                .with_detail("Its copy of the roles may have logins that were revoked."));
        }
        match self {
            _ if self.can_expire() && role.valid_until.is_some_and(|until| until <= now_us) => {
                ended("its role has expired")
            }
            Credential::Password(known)
                if !(known.lock().unwrap_or_else(PoisonError::into_inner))
                    .contains(&fingerprint(&role)) =>
            {
                ended("its password was changed")
            }
            Credential::Token(hash) if !role.tokens.iter().any(|own| own.fits(hash, now_us)) => {
                ended("its token has expired or was dropped")
            }
            _ if !inherited.admits(&role, self, now_us) => {
                ended("the source of this fork no longer accepts it")
            }
            _ => Ok(()),
        }
    }
}
