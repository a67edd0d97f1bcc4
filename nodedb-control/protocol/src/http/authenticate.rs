//! Finds out as which role a request comes: by its `Authorization` header, its login session or its certificate.
//!
//! Credentials that are sent are always checked, so a request with stale ones never runs as the superuser of a node without
//! passwords.

use axum::Extension;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use nodedb_bridge::budget::throttle::Throttle;
use nodedb_bridge::schedule::thread_cpu_ns;
use nodedb_control::session::may_connect;
use nodedb_transaction::node::activity::{Origin, Via};
use nodedb_transaction::node::principal::Principal;
use nodedb_transaction::node::{Node, cluster};
use nodedb_transaction::persist::follower;
use nodedb_types::role::OWNER;
use nodedb_types::role_budget::Limit;
use nodedb_types::{DatabaseId, Failure, SqlState};

use super::forwarded::is_forwarded;
use super::listener::{Certified, HEALTH_PATHS};
use super::{DATABASE_HEADER, Server, failed, problem, rest, routes, sessions};
use crate::admission::Admission;
use crate::listener::jwt;
use crate::login::{self, Admitted, Credentials, Demand};

/// Carries the claims of the end user as whom a superuser runs a request.
pub(super) const RUN_AS_HEADER: &str = "run-as";

/// The method by which a client has authenticated.
#[derive(Clone, Copy)]
pub(super) enum How {
    Nothing,
    Password,
    Token,
    Certificate,
    Session,
}

impl How {
    pub(super) fn name(self) -> &'static str {
        match self {
            How::Nothing => "none",
            How::Password => "password",
            How::Token => "token",
            How::Certificate => "certificate",
            How::Session => "session",
        }
    }
}

/// Middleware that authenticates a request. It passes the principal, the [`Admitted`] login and the authentication method
/// ([`How`]) on to the handlers.
pub(super) async fn authenticate(
    State(server): State<Server>,
    ConnectInfo(origin): ConnectInfo<Origin>,
    Extension(certified): Extension<Certified>,
    Extension(admission): Extension<Admission>,
    mut request: Request,
    next: Next,
) -> Response {
    let (path, headers) = (request.uri().path(), request.headers());
    if HEALTH_PATHS.contains(&path) {
        return next.run(request).await;
    }
    if let Some(cluster) = server.node.cluster()
        && cluster.role() != cluster::Role::Leading
        && !follower::has_catalog(cluster).await
    {
        return failed(&crate::relay::no_leader());
    }
    if let Err(failure) = server.node.check_directory() {
        return failed(&failure);
    }
    if let Err(failure) = login::check_encrypted(origin) {
        // Without a challenge and without the console: nobody should send a password now.
        return problem(StatusCode::FORBIDDEN, &failure);
    }
    let is_proxied = is_forwarded(headers) || request.extensions().get::<PublicHost>().is_some();
    if is_proxied && login::trusts_local_clients(&server.node) {
        let message = "requests through a proxy need a user and a password";
        let failure = Failure::new(SqlState::InvalidAuthorization, message)
            .with_hint("Set the superuser's password with ndb passwd.");
        return problem(StatusCode::FORBIDDEN, &failure);
    }
    let is_of_session = path == sessions::PATH;
    if routes::is_public(path) || is_of_session && request.method() != Method::GET {
        return next.run(request).await;
    }
    let is_rest = rest::has(path);
    let admitted = if is_rest && rest::login::is_anonymous(headers, &certified) {
        rest::login::anonymous(&server.node, &server.rest, headers, origin)
            .map(|own| (own, How::Nothing))
    } else {
        admit(&server, &admission, headers, origin, certified).await
    };
    match admitted {
        Ok((mut login, how)) => {
            if let Err(failure) = admission.count_http(&server.node, &login.principal) {
                return failed(&failure);
            }
            if let Some(claims) = headers.get(RUN_AS_HEADER) {
                login.principal =
                    match jwt::run_as(&server.node, &login.principal, claims.as_bytes()) {
                        Ok(principal) => principal,
                        Err(failure) => return failed(&failure),
                    };
            }
            if is_rest && let Err(failure) = rest::login::restrict(&mut login) {
                return failed(&failure);
            }
            let principal = login.principal.clone();
            login.origin.database = match database_of(&server.node, headers) {
                Ok(database) => database,
                Err(failure) => return failed(&failure),
            };
            let known = request.extensions_mut();
            known.insert(ConnectInfo(login.origin));
            // A handler that extracts a `Role` opens an unrestricted session. For a restricted login, that extraction fails.
            if !principal.is_restricted() {
                known.insert(principal.role.clone());
            }
            known.insert(principal.clone());
            known.insert(how);
            known.insert(login);
            within_budget(&server.node, &principal, next.run(request)).await
        }
        Err(_) if is_of_session && !headers.contains_key(header::AUTHORIZATION) => {
            next.run(request).await
        }
        Err(failure) => {
            let is_of_script = headers.contains_key(sessions::HEADER)
                || matches!(origin.via, Via::ForeignPage { .. })
                || headers
                    .get("sec-fetch-mode")
                    .is_some_and(|mode| mode != "navigate");
            unauthorized(&failure, !is_of_script)
        }
    }
}

/// Counts a request against the budget of its principal, and runs it if that allows. Every refusal by the budget is delayed.
pub(super) async fn within_budget(
    node: &Node,
    principal: &Principal,
    answer: impl Future<Output = Response>,
) -> Response {
    let allowance = principal.allowance(node);
    let Some(allowance) = allowance.filter(|own| own.counts_requests()) else {
        return answer.await;
    };
    let spent = allowance.spend(Limit::RequestsPerSecond, node.clock.time().monotonic_ns());
    let response = match spent {
        Ok(()) => charged(allowance.throttle(node.clock.time()), answer).await,
        Err(failure) => failed(&failure),
    };
    if response.status() == StatusCode::TOO_MANY_REQUESTS {
        let pause_ns = allowance.refuse(node.clock.time().monotonic_ns());
        // reason: a client that ignores Retry-After must not keep the server busy.
        tokio::time::sleep(std::time::Duration::from_nanos(pause_ns)).await;
    }
    response
}

/// Runs `work`, and charges the CPU time that it takes on this thread, as for decoding a body, to `throttle`.
async fn charged<T>(throttle: Option<Throttle>, work: impl Future<Output = T>) -> T {
    let Some(throttle) = throttle else {
        return work.await;
    };
    let mut work = std::pin::pin!(work);
    std::future::poll_fn(|cx| {
        let from_ns = thread_cpu_ns();
        let polled = work.as_mut().poll(cx);
        throttle.charge(thread_cpu_ns() - from_ns);
        polled
    })
    .await
}

/// Authenticates a client by a token, for the database that its request names.
pub(super) async fn with_token(
    node: &Node,
    token: &str,
    origin: Origin,
    headers: &HeaderMap,
) -> Result<Principal, Failure> {
    let database = database_of(node, headers).ok().flatten();
    login::with_token(node, token, Origin { database, ..origin }).await
}

async fn admit(
    server: &Server,
    admission: &Admission,
    headers: &HeaderMap,
    origin: Origin,
    Certified(certified): Certified,
) -> Result<(Admitted, How), Failure> {
    let (node, user) = (&server.node, certified.as_deref());
    let refused = |message, hint: &str| {
        let refusal = Failure::new(SqlState::InvalidAuthorization, message).with_hint(hint);
        Err(login::explained(node, origin, refusal))
    };
    let header = headers.get(header::AUTHORIZATION);
    let (principal, token, how) = match header.map(|header| Credentials::read(header.as_bytes())) {
        Some(Some(Credentials::Password {
            user: name,
            password,
        })) => {
            let principal =
                login::with_password(node, admission, &name, &password, origin, user).await?;
            (principal, None, How::Password)
        }
        Some(Some(Credentials::Token(token))) => {
            let principal = with_token(node, &token, origin, headers).await?;
            (principal, Some(token), How::Token)
        }
        Some(None) => {
            return refused(
                "invalid Authorization header",
                "Basic needs a user and a password. Bearer needs a token.",
            );
        }
        None if headers.contains_key(sessions::HEADER) => {
            return Ok((server.sessions.resume(node, headers, origin)?, How::Session));
        }
        None => match login::demand(node, user.unwrap_or(OWNER), origin, user)? {
            Demand::Nothing(principal) => (
                principal,
                None,
                user.map_or(How::Nothing, |_| How::Certificate),
            ),
            Demand::Password(_) if matches!(origin.via, Via::ForeignPage { .. }) => {
                let hint = "A page of another origin needs a token (Authorization: Bearer) or a login session.";
                return refused("authentication required", hint);
            }
            Demand::Password(_) => {
                let hint = "Send a user and a password (curl -u user), or a token (Authorization: Bearer).";
                return refused("authentication required", hint);
            }
        },
    };
    let login = Admitted::new(principal, origin, certified, token.as_deref());
    Ok((login, how))
}

/// Creates a 401 response. `offers_basic` adds the `Basic` challenge, which makes a browser show its own login dialog.
pub(super) fn unauthorized(failure: &Failure, offers_basic: bool) -> Response {
    // Other credentials would not help.
    if failure.code() == SqlState::CannotConnectNow {
        return failed(failure);
    }
    let mut response = problem(StatusCode::UNAUTHORIZED, failure);
    for wanted in &CHALLENGES[usize::from(!offers_basic)..] {
        let wanted = header::HeaderValue::from_static(wanted);
        response
            .headers_mut()
            .append(header::WWW_AUTHENTICATE, wanted);
    }
    response
}

/// The database that a request names. 3D000 if there is none of that name.
fn database_of(node: &Node, headers: &HeaderMap) -> Result<Option<DatabaseId>, Failure> {
    let id_of = |name: &header::HeaderValue| {
        Ok(node
            .catalogs
            .shared()
            .database_named(&String::from_utf8_lossy(name.as_bytes()))?
            .id)
    };
    let named = headers.get(DATABASE_HEADER).map(id_of).transpose()?;
    Ok(named.filter(|id| *id != DatabaseId::DEFAULT))
}

/// Fails with 42501 unless the role may connect to the request's database, and with 57P03 unless this group serves it (G2).
/// It is for requests that open no session.
pub(super) fn check_connect(node: &Node, login: &Admitted) -> Result<(), Failure> {
    let database = login.origin.database.unwrap_or(DatabaseId::DEFAULT);
    node.check_served(database)?;
    node.catalogs.get(database).map_or(Ok(()), |catalog| {
        may_connect(&catalog.load(), &login.principal.role)
    })
}

/// Marks a request that names a server on the loopback address by one of its `host_names`. It has come through a proxy.
#[derive(Clone)]
pub(super) struct PublicHost;

/// What a client that is not known may send, each in a header of its own.
const CHALLENGES: [&str; 2] = [
    "Basic realm=\"nodedb\", charset=\"UTF-8\"",
    "Bearer realm=\"nodedb\"",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials() {
        let token = |text: &str| Some(Credentials::Token(text.to_owned()));
        let password = Some(Credentials::Password {
            user: "ada".to_owned(),
            password: "a:b".to_owned(),
        });
        for (header, expected) in [
            ("Bearer ndbt_1", token("ndbt_1")),
            ("bearer  x ", token("x")),
            ("Token x", token("x")),
            ("Basic YWRhOmE6Yg==", password),
            ("Basic YWRh", None),
            ("Basic !", None),
            ("Digest x", None),
            ("Bearer", None),
        ] {
            assert!(Credentials::read(header.as_bytes()) == expected, "{header}");
        }
    }
}
