//! Who a REST request runs as. Its session is restricted whatever its credentials are (S4), and never a superuser's.

use std::sync::Arc;

use axum::http::{HeaderMap, header};
use nodedb_bridge::budget::share::Claimant;
use nodedb_transaction::node::Node;
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::node::principal::{Basis, Credential, Principal, Restricted};
use nodedb_types::role::{Right, Subject};
use nodedb_types::{Failure, SqlState};
use serde_json::json;

use super::Settings;
use super::error::Error;
use crate::admission::claimant_of_origin;
use crate::http::listener::Certified;
use crate::http::{DATABASE_HEADER, sessions};
use crate::listener::jwt;
use crate::login::{Admitted, Credentials};

const NO_ANONYMOUS_ROLE: &str = "Anonymous access is disabled";

fn restricted(of: Principal, basis: Basis, visitor: Option<(Subject, String)>) -> Principal {
    let (subject, claims) = visitor.unzip();
    let terms = Restricted {
        restriction: Default::default(),
        subject,
        claims,
        expires_us: i64::MAX,
        basis,
    };
    Principal {
        restricted: Some(Arc::new(terms)),
        ..of
    }
}

/// Whether a request says nothing of who sends it.
pub(in crate::http) fn is_anonymous(headers: &HeaderMap, certified: &Certified) -> bool {
    let names = [header::AUTHORIZATION.as_str(), sessions::HEADER];
    certified.0.is_none() && !names.iter().any(|name| headers.contains_key(*name))
}

/// Logs a client in as the anonymous role, to the default database. Fails with 28000 if there is no such role, or if it is a
/// superuser.
pub(in crate::http) fn anonymous(
    node: &Node,
    settings: &Settings,
    headers: &HeaderMap,
    origin: Origin,
) -> Result<Admitted, Failure> {
    let refused = Failure::new(SqlState::InvalidAuthorization, NO_ANONYMOUS_ROLE);
    let Some(name) = &settings.anonymous_role else {
        return Err(refused);
    };
    // Every role may connect to a new database, but the setting was made for one.
    if headers.contains_key(DATABASE_HEADER) {
        return Err(refused.with_hint("A request with the header Database needs a token."));
    }
    let role = node.catalogs.shared().role(name);
    let Some(role) = role.filter(|role| !role.has(Right::Superuser)) else {
        let hint = "The role of --rest-anonymous-role must exist, and must not be a superuser.";
        return Err(refused.with_hint(hint));
    };
    let claims = format!("{{\"role\": {}}}", json!(*role.name));
    // Each address has its own budget and shares, so that one visitor cannot stop the others (B2).
    let address = match claimant_of_origin(origin) {
        Claimant::Address(address) => address.to_string(),
        _ => String::new(),
    };
    let subject = Subject::new("\0anonymous", &address);
    let principal = Principal::proved_by(Credential::EndUser, role);
    let principal = restricted(principal, Basis::Anonymous, Some((subject, claims)));
    Ok(Admitted::new(principal, origin, None, None))
}

/// Restricts a login that is not restricted yet. Fails with 42501 for a superuser.
pub(in crate::http) fn restrict(login: &mut Admitted) -> Result<(), Failure> {
    let role = &login.principal.role;
    if role.has(Right::Superuser) {
        let message = "a superuser cannot use the REST API";
        return Err(Failure::new(SqlState::InsufficientPrivilege, message)
            .with_hint("Send a token of another role, or add the header Run-As."));
    }
    if !login.principal.is_restricted() {
        let basis = login.token.map_or(Basis::Login, Basis::Token);
        login.principal = restricted(login.principal.clone(), basis, None);
    }
    Ok(())
}

/// The error for a request whose login has failed. `authorization` is its header of that name.
pub(super) fn refusal(failure: &Failure, authorization: Option<&[u8]>) -> Error {
    let is_empty =
        authorization.is_some_and(|own| own.trim_ascii().eq_ignore_ascii_case(b"bearer"));
    let parts = match authorization.and_then(Credentials::read) {
        Some(Credentials::Token(token))
            if !token.starts_with(nodedb_types::access_token::PREFIX) =>
        {
            token.split('.').count()
        }
        _ => 3,
    };
    let invalid = |message: &str| ("PGRST301", message.to_owned(), None);
    let of_claims = |message: &str| ("PGRST303", message.to_owned(), None);
    let (code, message, details) = match failure.detail() {
        _ if failure.message() == NO_ANONYMOUS_ROLE => {
            return Error::new(401, "PGRST302", NO_ANONYMOUS_ROLE)
                .with_hint(failure.hint().map(str::to_owned));
        }
        _ if is_empty => invalid("Empty JWT is sent in Authorization header"),
        _ if parts != 3 => invalid(&format!("Expected 3 parts in JWT; got {parts}")),
        Some(jwt::MALFORMED) => invalid("JWT cryptographic operation failed"),
        Some(jwt::WRONG_KEY) => (
            "PGRST301",
            "No suitable key or wrong key type".to_owned(),
            Some("None of the keys was able to decode the JWT"),
        ),
        Some(jwt::EXPIRED) => of_claims("JWT expired"),
        Some(jwt::NOT_YET_VALID) => of_claims("JWT not yet valid"),
        Some(jwt::NO_PROVIDER) => of_claims("JWT not in audience"),
        details @ Some(jwt::MISSING_CLAIMS) => {
            ("PGRST303", "Parsing claims failed".to_owned(), details)
        }
        details => ("PGRST301", failure.message().to_owned(), details),
    };
    let challenge = format!(
        "Bearer error=\"invalid_token\", error_description={}",
        json!(message)
    );
    let error = Error::new(401, code, message).with_details(details);
    error.with_header(header::WWW_AUTHENTICATE, &challenge)
}
