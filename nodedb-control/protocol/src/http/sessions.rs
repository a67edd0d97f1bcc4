//! Login sessions for browsers: `POST`, `GET` and `DELETE /v1/session`.
//!
//! A session has two random halves, and a request needs both. One is an HttpOnly cookie, which scripts cannot steal. The other
//! comes with the reply to the login and goes into the header `X-CSRF-Token`, which other sites cannot send. A browser sends a
//! cookie to every port of its host, so the cookie alone must give nothing, not even the second half.
//!
//! Only a hash of the two is kept, in memory. So sessions end with the process, and in a cluster with the leader's tenure.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use axum::Extension;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use nodedb_bridge::budget::share::{allowance, exceeded};
use nodedb_transaction::node::Node;
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::random::random;
use nodedb_types::role::Right;
use nodedb_types::{DatabaseId, Failure, Result, SqlState, access_token};
use serde::Deserialize;
use serde_json::{Value as Json, json};

use super::authenticate::{How, unauthorized, within_budget};
use super::listener::{Certified, Scope};
use super::{Server, failed, hex, received};
use crate::admission::Admission;
use crate::login::{self, Admitted, Lifetime};

pub(super) const PATH: &str = "/v1/session";
pub(super) const HEADER: &str = "x-csrf-token";
/// The port follows, so that two servers on one host do not replace each other's cookie. Then comes the Raft group, unless
/// it is group 0, because each group has its own sessions.
pub(super) const COOKIE: &str = "ndb_session_";

/// How long a session lasts at most, and without a request.
const LIFETIME: Duration = Duration::from_secs(12 * 3600);
const IDLE_MAX: Duration = Duration::from_secs(2 * 3600);
/// Beyond its fair share of these, a login fails with 53300 (B2).
const SESSIONS_MAX: usize = 10_000;
/// Beyond this, a login ends the role's session that was used longest ago.
const OF_ROLE_MAX: usize = 100;
/// The sessions of all restricted logins, and those of one subject. They leave room for other logins, and each role
/// has a fair share of them (B2).
const RESTRICTED_MAX: usize = SESSIONS_MAX / 4 * 3;
const OF_SUBJECT_MAX: usize = 10;
/// The session cookies of a request that are tried. Each costs a hash. Browsers keep no more cookies for one host.
const COOKIES_MAX: usize = 180;

type Key = [u8; 32];

#[derive(Default)]
pub(super) struct Sessions(Mutex<HashMap<Key, Entry>>);

struct Entry {
    login: Admitted,
    lifetime: Arc<Lifetime>,
    used: Instant,
}

impl Entry {
    fn is_over(&self, now: Instant) -> bool {
        self.lifetime.left(now).is_zero() || now.saturating_duration_since(self.used) >= IDLE_MAX
    }
}

fn key_of(cookie: &str, token: &str) -> Key {
    access_token::hash(&format!("{cookie};{token}"))
}

/// The end of the name of the cookie that the pages of an allowed origin get.
fn suffix_of_page(origin: &HeaderValue) -> String {
    format!("_{:x}", xxhash_rust::xxh3::xxh3_64(origin.as_bytes()))
}

/// The cookies of a request, each as `name=value`.
pub(super) fn cookies(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    let lines = headers.get_all(header::COOKIE).into_iter();
    lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'))
}

/// Returns a `Cookie` header with only those cookies of a request that the pages of `origin` have got.
pub(super) fn cookies_of_page(headers: &HeaderMap, origin: &HeaderValue) -> Option<HeaderValue> {
    let suffix = suffix_of_page(origin);
    let is_own = |cookie: &&[u8]| {
        let name = cookie.split(|byte| *byte == b'=').next();
        name.is_some_and(|name| name.ends_with(suffix.as_bytes()))
    };
    let own: Vec<&[u8]> = cookies(headers).filter(is_own).collect();
    HeaderValue::from_bytes(&own.join(&b';')).ok()
}

/// Returns a key for each of the first [`COOKIES_MAX`] session cookies of a request.
fn keys(headers: &HeaderMap) -> Vec<Key> {
    let token = headers.get(HEADER).and_then(|token| token.to_str().ok());
    let key = |cookie: &[u8]| {
        let own = std::str::from_utf8(cookie)
            .ok()?
            .trim()
            .strip_prefix(COOKIE)?;
        Some(key_of(
            own.split_once('=')?.1,
            token.filter(|token| token.len() == 64)?,
        ))
    };
    cookies(headers).filter_map(key).take(COOKIES_MAX).collect()
}

impl Sessions {
    fn lock(&self) -> MutexGuard<'_, HashMap<Key, Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin(&self, key: Key, login: &mut Admitted, now: Instant, lasts: Duration) -> Result<()> {
        let mut all = self.lock();
        all.retain(|_, entry| !entry.is_over(now));
        let (most, most_own) = if login.principal.is_restricted() {
            (RESTRICTED_MAX, OF_SUBJECT_MAX)
        } else {
            (SESSIONS_MAX, OF_ROLE_MAX)
        };
        let own = || {
            all.iter()
                .filter(|(_, entry)| entry.login.principal.id() == login.principal.id())
        };
        let oldest = own()
            .min_by_key(|(_, entry)| entry.used)
            .map(|(key, _)| *key);
        let oldest = oldest.filter(|_| own().count() >= most_own);
        if let Some(entry) = oldest.and_then(|key| all.remove(&key)) {
            entry.lifetime.end();
        }
        let role = login.principal.claimant().group();
        let of_role = all
            .values()
            .filter(|entry| entry.login.principal.claimant().group() == role);
        if allowance(role, most, all.len(), of_role.count()) == 0 {
            let failure = Failure::new(SqlState::TooManyConnections, "too many login sessions");
            return Err(failure.with_detail(exceeded(most)));
        }
        let lifetime = Arc::new(Lifetime::until(now + lasts.min(LIFETIME)));
        login.session = Some(lifetime.clone());
        let entry = Entry {
            login: login.to_resume(),
            lifetime,
            used: now,
        };
        all.insert(key, entry);
        Ok(())
    }

    /// The login of a request's session, which counts as a use.
    fn find(&self, headers: &HeaderMap, now: Instant) -> Option<Admitted> {
        let (keys, mut all) = (keys(headers), self.lock());
        let key = keys.iter().find(|key| all.contains_key(*key))?;
        let entry = all.get_mut(key).filter(|entry| !entry.is_over(now))?;
        entry.used = now;
        Some(entry.login.clone())
    }

    /// Returns the login of a request's session, with the current definition of its role. Fails with 28000 if there is no
    /// such session, or if it has ended.
    pub(super) fn resume(
        &self,
        node: &Node,
        headers: &HeaderMap,
        origin: Origin,
    ) -> Result<Admitted> {
        let ended = || {
            Failure::new(
                SqlState::InvalidAuthorization,
                "the login session has ended",
            )
            .with_hint("Log in again with POST /v1/session.")
        };
        let login = self.find(headers, Instant::now()).ok_or_else(ended)?;
        match login.clone().resumed(node, origin) {
            Ok(login) => Ok(login),
            Err(_) => {
                // Undoing the change of the role does not bring it back.
                login.session.iter().for_each(|lifetime| lifetime.end());
                Err(ended())
            }
        }
    }
}

fn described(node: &Node, login: &Admitted, how: How) -> Json {
    let database = node
        .catalogs
        .get(login.origin.database.unwrap_or(DatabaseId::DEFAULT));
    let mut json = json!({
        "user": &*login.principal.role.name,
        "superuser": login.principal.role.has(Right::Superuser),
        "authentication": how.name(),
        "database": database.map(|catalog| catalog.load().database().name.to_string()),
        "version": env!("CARGO_PKG_VERSION"),
    });
    if node.has_groups() {
        json["raft_group"] = node.group().into();
    }
    if login.principal.is_restricted() {
        json["restricted"] = true.into();
        json["subject"] = json!(login.principal.subject().map(|own| &*own.name));
    }
    if let Some(lifetime) = &login.session {
        json["expires_in_ms"] = (lifetime.left(Instant::now()).as_millis() as u64).into();
    }
    json
}

/// Handles `GET /v1/session`: reports as which user the client is logged in. Without a login the user is `null`, which is
/// not an error.
pub(super) async fn show(State(server): State<Server>, request: Request) -> Response {
    let known = request.extensions();
    let json = match known.get::<Admitted>().zip(known.get::<How>()) {
        Some((login, how)) => described(&server.node, login, *how),
        None => json!({ "user": null }),
    };
    axum::Json(json).into_response()
}

#[derive(Deserialize)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = "it needs \"user\" and \"password\", or \"token\""
)]
enum Credentials {
    Password {
        user: String,
        #[serde(default)]
        password: String,
    },
    Token {
        token: String,
    },
}

/// The header that sets the cookie.
fn cookie(
    server: &Server,
    (scope, origin): (Scope, Origin),
    headers: &HeaderMap,
    value: &str,
) -> [(header::HeaderName, String); 1] {
    let port = scope.address(server.address).port();
    let seconds = if value.is_empty() {
        0
    } else {
        LIFETIME.as_secs()
    };
    // A proxy may have ended the encryption.
    let page = headers.get(header::ORIGIN);
    let is_secure = origin.encryption.is_some()
        || page.is_some_and(|page| page.as_bytes().starts_with(b"https:"));
    let other = server.origins.of_request(headers);
    let is_cross_site = other.is_some()
        && headers
            .get("sec-fetch-site")
            .is_some_and(|own| own == "cross-site");
    let attributes = match (is_cross_site, is_secure) {
        (true, _) => "None; Secure; Partitioned",
        (false, true) => "Strict; Secure",
        (false, false) => "Strict",
    };
    // The pages of each origin have their own cookie, so they do not end each other's sessions.
    let of_page = other.map_or_else(String::new, suffix_of_page);
    let of_group = match server.node.group() {
        0 => String::new(),
        group => format!("_g{group}"),
    };
    let line = format!(
        "{COOKIE}{port}{of_group}{of_page}={value}; Path=/; Max-Age={seconds}; HttpOnly; SameSite={attributes}"
    );
    [(header::SET_COOKIE, line)]
}

pub(super) async fn log_in(
    State(server): State<Server>,
    ConnectInfo(origin): ConnectInfo<Origin>,
    Extension(scope): Extension<Scope>,
    Extension(Certified(certified)): Extension<Certified>,
    Extension(admission): Extension<Admission>,
    headers: HeaderMap,
    request: Request,
) -> Response {
    let node = &server.node;
    let read = received::json(request, &server, login::MESSAGE_BYTES_MAX);
    // reason: a client that is not known yet must not hold a connection.
    let (principal, token) = match tokio::time::timeout(login::AUTHENTICATION_TIMEOUT, read).await {
        Ok(Ok((Credentials::Password { user, password }, _))) => {
            let certified = certified.as_deref();
            let principal =
                login::with_password(node, &admission, &user, &password, origin, certified);
            (principal.await, None)
        }
        Ok(Ok((Credentials::Token { token }, _))) => {
            let principal = super::authenticate::with_token(node, &token, origin, &headers).await;
            (principal, Some(token))
        }
        Ok(Err((status, failure))) => return super::problem(status, &failure),
        Err(_) => return failed(&received::incomplete()),
    };
    let mut login = match principal {
        Ok(principal) => Admitted::new(principal, origin, certified, token.as_deref()),
        Err(failure) => return unauthorized(&failure, false),
    };
    let counted = within_budget(node, &login.principal, async {
        StatusCode::OK.into_response()
    })
    .await;
    if counted.status() != StatusCode::OK {
        return counted;
    }
    let left = |ns: u64| Duration::from_nanos(ns.saturating_sub(node.clock.time().monotonic_ns()));
    let lasts = login.principal.expires_ns(node).map_or(LIFETIME, left);
    let begun = random::<64>().and_then(|bytes| {
        let (value, token) = (hex(&bytes[..32]), hex(&bytes[32..]));
        server
            .sessions
            .begin(key_of(&value, &token), &mut login, Instant::now(), lasts)?;
        Ok((value, token))
    });
    match begun {
        Ok((value, token)) => {
            let mut json = described(node, &login, How::Session);
            json["csrf_token"] = token.into();
            let cookie = cookie(&server, (scope, origin), &headers, &value);
            (StatusCode::CREATED, cookie, axum::Json(json)).into_response()
        }
        Err(failure) => failed(&failure),
    }
}

pub(super) async fn log_out(
    State(server): State<Server>,
    ConnectInfo(origin): ConnectInfo<Origin>,
    Extension(scope): Extension<Scope>,
    headers: HeaderMap,
) -> Response {
    let (keys, mut all) = (keys(&headers), server.sessions.lock());
    let Some(entry) = keys.iter().find_map(|key| all.remove(key)) else {
        return StatusCode::NO_CONTENT.into_response();
    };
    entry.lifetime.end();
    (
        StatusCode::NO_CONTENT,
        cookie(&server, (scope, origin), &headers, ""),
    )
        .into_response()
}

#[cfg(test)]
mod tests {
    use nodedb_transaction::node::principal::Principal;
    use nodedb_types::RoleId;
    use nodedb_types::role::Role;

    use super::*;

    fn begun(sessions: &Sessions, number: usize, now: Instant) -> HeaderMap {
        let (value, token) = (format!("{number}"), "0".repeat(64));
        let mut login = Admitted::new(
            Principal::unrestricted(Arc::new(Role::owner())),
            Origin::default(),
            None,
            None,
        );
        sessions
            .begin(key_of(&value, &token), &mut login, now, LIFETIME)
            .expect("room");
        let mut headers = HeaderMap::new();
        let cookies = format!("other=1; {COOKIE}1=x; {COOKIE}2={value}");
        headers.insert(header::COOKIE, cookies.parse().expect("a header"));
        headers.insert(HEADER, token.parse().expect("a header"));
        headers
    }

    #[test]
    fn created_roles_share_the_sessions_of_their_payer() {
        let (sessions, now) = (Sessions::default(), Instant::now());
        let login = |id: u32, payer: u32| {
            let mut role = Role::owner();
            (role.id, role.rights) = (RoleId(id), vec![Right::Login]);
            (role.budget.payer, role.comment) = (Some(RoleId(payer)), Some("long".to_owned()));
            let principal = Principal::unrestricted(Arc::new(role));
            Admitted::new(principal, Origin::default(), None, None)
        };
        let begin = |id: u32, payer: u32| {
            sessions.begin(
                key_of(&id.to_string(), ""),
                &mut login(id, payer),
                now,
                LIFETIME,
            )
        };
        // Each login looks at all sessions, so most of them are inserted directly.
        for id in 1..7500_u32 {
            let entry = Entry {
                login: login(id + 100, 7),
                lifetime: Arc::new(Lifetime::until(now + LIFETIME)),
                used: now,
            };
            sessions.lock().insert(key_of("", &id.to_string()), entry);
        }
        begin(20, 7).expect("the last of the share");
        assert_eq!(
            begin(21, 7).unwrap_err().code(),
            SqlState::TooManyConnections
        );
        begin(22, 8).expect("another payer");
        begun(&sessions, 1, now);
        let kept = sessions.lock()[&key_of("22", "")].login.clone();
        assert_eq!(kept.principal.role.comment, None);
    }

    #[test]
    fn a_request_costs_a_limited_number_of_hashes() {
        let mut headers = begun(&Sessions::default(), 1, Instant::now());
        let cookies = format!("{COOKIE}=;").repeat(4000);
        headers.insert(header::COOKIE, cookies.parse().expect("a header"));
        assert_eq!(keys(&headers).len(), COOKIES_MAX);
    }

    #[test]
    fn sessions_expire() {
        let (sessions, start) = (Sessions::default(), Instant::now());
        let (busy, idle) = (begun(&sessions, 1, start), begun(&sessions, 2, start));
        for hours in 1..=12 {
            let now = start + Duration::from_secs(hours * 3600);
            assert_eq!(sessions.find(&busy, now).is_some(), hours < 12);
        }
        assert!(sessions.find(&idle, start + IDLE_MAX).is_none());
    }

    #[test]
    fn the_oldest_session_of_a_role_makes_room() {
        let (sessions, start) = (Sessions::default(), Instant::now());
        let at = |number: usize| start + Duration::from_secs(number as u64);
        let all: Vec<_> = (0..=OF_ROLE_MAX)
            .map(|n| begun(&sessions, n, at(n)))
            .collect();
        assert!(sessions.find(&all[0], at(200)).is_none());
        assert!(sessions.find(&all[1], at(200)).is_some());
    }
}
