//! Authentication, shared by all protocols.
//!
//! While the superuser has no password, the local clients of root and of the server's own user of the operating system are
//! trusted ([`super::local_user`]). One that names a role without a password gets that role, and one that gives an unknown
//! name other than `token` gets the superuser. Every other client needs a role's password or a certificate
//! ([`crate::client_certificate`]). An unknown user is asked for a password too, so clients cannot probe for names.
//!
//! After failed logins, all answers to that address or IPv6 network are delayed. The delay grows with each failure.
//! The Unix socket counts as an address of its own. A client with the right password is not evicted during the delay (B2).
//!
//! Passwords that clients send are checked on threads of their own, which are divided among the addresses (B2). Costly
//! verifiers of the roles of one payer get one thread of an address, so they leave threads to its other users.
//!
//! A client can send an access token instead ([`with_token`]). It is always checked, even if no password is required.

use std::collections::HashMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use nodedb_bridge::budget::log::Author;
use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::offload::Offload;
use nodedb_control::session::Session;
use nodedb_sql::build::Sql;
use nodedb_sql::parse::without_secrets;
use nodedb_sql::sql;
use nodedb_transaction::execute::bulk;
use nodedb_transaction::node::activity::{Origin, Protocol, Via, now_us};
use nodedb_transaction::node::principal::{Basis, Credential, Principal, Restricted};
use nodedb_transaction::node::{Node, Worker};
use nodedb_transaction::random::random;
use nodedb_types::limits::PASSWORD_CHECKS_MAX;
use nodedb_types::role::{OWNER, Right, Role};
use nodedb_types::scram::{Exchange, Verifier, authenticated, is_same};
use nodedb_types::{DatabaseId, Failure, Result, RoleId, SqlState, access_token};

use super::jwt;
use super::key_set::KeySets;
use crate::admission::{Admission, claimant_of_origin};
use crate::shared::Listening;

/// The maximum size in bytes of a message from a client that has not authenticated yet.
pub const MESSAGE_BYTES_MAX: usize = 16 << 10;
/// The time within which a client must authenticate.
pub const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(10);
const SET_PASSWORD_MAX: Duration = Duration::from_secs(10);

/// The first failure costs this; each further one doubles it.
const DELAY: Duration = Duration::from_millis(100);
const DOUBLED_MAX: u32 = 4;
/// Failures are forgotten after this time without another.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);
/// Addresses whose failures are counted, and passwords that are remembered as right.
const REMEMBERED_MAX: usize = 10_000;

/// A node's authentication state, such as the failed attempts of each address and a cache of verified passwords.
#[derive(Default)]
pub struct Logins {
    /// Random bytes of this start.
    secret: OnceLock<[u8; 32]>,
    failures: Mutex<HashMap<Claimant, Failed>>,
    /// By a keyed hash of user and password, the verifier that it fits.
    right: Mutex<HashMap<[u8; 32], Verifier>>,
    /// The threads that check passwords. The first check starts them.
    checks: Mutex<Option<Offload>>,
    /// The checks of one queue from one address run one after the other, so they delay no other queue.
    turns: Mutex<HashMap<(Claimant, Queue), Weak<Turn>>>,
    pub(super) key_sets: KeySets,
    /// See [`Logins::admit_only`].
    admitted: OnceLock<Vec<KnownLogin>>,
    /// The built-in superuser's password in the catalog, and the one that replaces it.
    replaced: OnceLock<(Option<Verifier>, Option<Verifier>)>,
}

type Turn = tokio::sync::Mutex<()>;

#[derive(PartialEq, Eq, Hash)]
enum Queue {
    /// The checks for one user name.
    User(String),
    /// The checks against costly verifiers, for all roles of one payer.
    Costly(Claimant),
}

struct Failed {
    times: u32,
    last: Instant,
}

/// The authentication that is required of a client: none, or a password.
#[expect(clippy::large_enum_variant, reason = "there is one for each login")]
pub enum Demand {
    Nothing(Principal),
    Password(Asked),
}

/// A pending password authentication of a client for one user.
pub struct Asked {
    user: String,
    origin: Origin,
    /// `None` where there is nobody who could connect.
    role: Option<Arc<Role>>,
    /// The payer of the role that has `verifier`, even if that role cannot connect.
    payer: Option<Claimant>,
    verifier: Verifier,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A role for [`Logins::admit_only`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KnownLogin {
    pub id: RoleId,
    pub name: String,
    pub password: Option<Verifier>,
}

impl Logins {
    /// Refuses all tokens, and treats all roles as unknown except these and the built-in superuser. The given passwords
    /// replace those in the catalog. It is for a node whose catalog has logins that were revoked since. Only the first call
    /// counts.
    pub fn admit_only(&self, roles: &[KnownLogin]) {
        self.admitted.get_or_init(|| roles.to_vec());
    }

    /// Makes the built-in superuser log in with this password, until it gets a new one. The catalog does not show it. Only the
    /// first call counts.
    pub fn replace_superuser_password(&self, node: &Node, password: Option<Verifier>) {
        let stored = node.catalogs.shared().owner().password.clone();
        self.replaced.get_or_init(|| (stored, password));
    }

    /// Whether the built-in superuser needs a password.
    pub fn has_superuser_password(&self, node: &Node) -> bool {
        self.password_of(&node.catalogs.shared().owner()).is_some()
    }

    fn password_of<'a>(&'a self, role: &'a Role) -> Option<&'a Verifier> {
        match self.replaced.get() {
            Some((stored, new)) if role.id == RoleId::OWNER && *stored == role.password => {
                new.as_ref()
            }
            _ => role.password.as_ref(),
        }
    }

    /// Returns the role that may log in as `user`, and its password.
    fn find(&self, node: &Node, user: &str) -> Option<(Arc<Role>, Option<Verifier>)> {
        let role = node.catalogs.shared().role(user)?;
        // A certificate has only a name, which may have passed to another role.
        let is_same = |own: &&KnownLogin| own.id == role.id && own.name == user;
        let password = match self.admitted.get().filter(|_| role.id != RoleId::OWNER) {
            Some(admitted) => admitted.iter().find(is_same)?.password.clone(),
            None => self.password_of(&role).cloned(),
        };
        Some((role, password))
    }

    fn secret(&self) -> Result<&[u8; 32]> {
        if self.secret.get().is_none() {
            let bytes = random()?;
            // Another thread may have been first.
            let _ = self.secret.set(bytes);
        }
        let secret = self.secret.get();
        secret.ok_or_else(|| Failure::internal("a secret that was set is not there"))
    }

    /// Returns a secret with which a client inside the server's own process logs in as the superuser, without a password.
    pub fn pass(&self) -> Result<String> {
        let pass = authenticated(self.secret()?, b"the node's own process");
        Ok(pass.iter().map(|byte| format!("{byte:02x}")).collect())
    }

    fn checks(&self) -> Result<Offload> {
        let mut checks = lock(&self.checks);
        let started = checks
            .take()
            .map_or_else(|| Offload::named("password", PASSWORD_CHECKS_MAX), Ok);
        let started = started.map_err(|error| {
            Failure::new(
                SqlState::InsufficientResources,
                "could not start a thread to check the password",
            )
            .with_detail(error.to_string())
        })?;
        Ok(checks.insert(started).clone())
    }

    fn turn(&self, from: Claimant, queue: Queue) -> Arc<Turn> {
        let (mut turns, key) = (lock(&self.turns), (from, queue));
        turns.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let turn = Arc::default();
            turns.retain(|_, other| other.strong_count() > 0);
            turns.insert(key, Arc::downgrade(&turn));
            turn
        })
    }

    /// Whether a password of this user from this address is being checked.
    fn is_checking(&self, from: Claimant, user: &str) -> bool {
        let turns = lock(&self.turns);
        turns
            .get(&(from, Queue::User(user.to_owned())))
            .is_some_and(|turn| turn.strong_count() > 0)
    }

    /// How long an address has to wait for an answer to a password.
    fn delay(&self, from: Claimant) -> Duration {
        let failures = lock(&self.failures);
        let failed = failures.get(&from);
        let recent = failed.filter(|failed| failed.last.elapsed() < FORGOTTEN_AFTER);
        recent.map_or(Duration::ZERO, |failed| {
            DELAY * 2_u32.pow((failed.times - 1).min(DOUBLED_MAX))
        })
    }

    fn note_failure(&self, from: Claimant) {
        let mut failures = lock(&self.failures);
        if failures.len() >= REMEMBERED_MAX {
            failures.retain(|_, failed| failed.last.elapsed() < FORGOTTEN_AFTER);
        }
        if failures.len() >= REMEMBERED_MAX {
            return;
        }
        let new = Failed {
            times: 0,
            last: Instant::now(),
        };
        let failed = failures.entry(from).or_insert(new);
        if failed.last.elapsed() >= FORGOTTEN_AFTER {
            failed.times = 0;
        }
        failed.times = failed.times.saturating_add(1);
        failed.last = Instant::now();
    }
}

/// Fails with 28000 if a connection is neither local nor encrypted. A trusted proxy is responsible for the encryption of its
/// clients.
pub fn check_encrypted(origin: Origin) -> Result<()> {
    let is_secure = match origin.via {
        Via::Proxy { is_secure } | Via::ForeignPage { is_secure, .. } => is_secure,
        Via::Direct | Via::UnixSocket => is_local(origin) || origin.encryption.is_some(),
    };
    if is_secure {
        Ok(())
    } else {
        Err(Failure::new(
            SqlState::InvalidAuthorization,
            "connections from other machines have to be encrypted",
        )
        .with_hint("Use sslmode=verify-ca with psql and drivers, https:// with HTTP, and ndbs:// with ndb."))
    }
}

/// Whether a client is on this machine, and does not come through a proxy.
pub(crate) fn is_local(origin: Origin) -> bool {
    let address = origin.client.map(|client| client.ip().to_canonical());
    match origin.via {
        Via::Direct | Via::UnixSocket => address.is_some_and(|address| address.is_loopback()),
        Via::Proxy { .. } => false,
        Via::ForeignPage { is_local, .. } => is_local,
    }
}

/// Whether the node lets local clients in without a password.
pub(crate) fn trusts_local_clients(node: &Node) -> bool {
    !node.shared().logins.has_superuser_password(node)
        && !node.is_on_network.load(Ordering::Relaxed)
}

/// Decides whether a client that logs in as `user` must give a password. `certified` is the user name in its TLS
/// certificate.
pub fn demand(node: &Node, user: &str, origin: Origin, certified: Option<&str>) -> Result<Demand> {
    let catalog = node.catalogs.shared();
    check_encrypted(origin)?;
    let owner = catalog.owner();
    let is_open = is_local(origin) && !origin.is_other_user && trusts_local_clients(node);
    let (found, password) = node.shared().logins.find(node, user).unzip();
    let now = now_us(&node.clock);
    let is_valid = |role: &Arc<Role>| role.valid_until.is_none_or(|until| now < until);
    if certified == Some(user)
        && let Some(role) = found.clone().filter(is_valid)
    {
        return admit(node, Credential::Certificate, role).map(Demand::Nothing);
    }
    let password = password.flatten();
    // The client means the rights of a token, so it must not become the superuser.
    let means_token = user == access_token::USER && found.is_none();
    if is_open && password.is_none() && !means_token {
        return admit(node, Credential::LocalUser, found.unwrap_or(owner)).map(Demand::Nothing);
    }
    // The same after a restart and in each Raft group, as a user's own is.
    let shared = (catalog.directory().head.as_ref()).and_then(|head| head.salt_seed);
    let key = shared.unwrap_or(node.config.key_seed);
    let seed = authenticated(&key.to_le_bytes(), user.as_bytes());
    Ok(Demand::Password(Asked {
        user: user.to_owned(),
        origin,
        payer: found.as_deref().map(Claimant::of_role),
        role: found.filter(is_valid).filter(|_| password.is_some()),
        verifier: match password {
            Some(password) => password,
            None => Verifier::of_nobody(&seed),
        },
    }))
}

/// Returns the principal of a client that has shown `credential`. Fails unless its role may log in with that.
fn admit(node: &Node, credential: Credential, role: Arc<Role>) -> Result<Principal> {
    check(&role)?;
    let principal = Principal::proved_by(credential, role);
    principal.check(node).map(|()| principal)
}

/// Explains a refusal to a local client that only its user of the operating system keeps out.
pub(crate) fn explained(node: &Node, origin: Origin, refusal: Failure) -> Failure {
    if !(origin.is_other_user && is_local(origin) && trusts_local_clients(node)) {
        return refusal;
    }
    refusal.with_detail(
        "A server without a password admits only root and the user of the operating system that runs it.",
    )
}

/// Fails with 28000 when the role is no user.
fn check(role: &Role) -> Result<()> {
    if role.has(Right::Login) {
        Ok(())
    } else {
        Err(Failure::new(
            SqlState::InvalidAuthorization,
            format!("role \"{}\" is not permitted to log in", role.name),
        ))
    }
}

impl Asked {
    /// Begins a SCRAM exchange with the client's first message. `certificate` is the hash of the server's certificate, for
    /// channel binding.
    pub fn exchange(&self, first: &str, certificate: Option<&[u8]>) -> Result<Exchange> {
        Exchange::begin(first, self.verifier.clone(), random()?, certificate)
    }

    /// Completes a password authentication. Returns the principal if the client has proved its password (`is_right`), and
    /// otherwise fails with 28P01. `admission` is that of the client's connection.
    pub async fn shown(
        self,
        node: &Node,
        admission: &Admission,
        is_right: bool,
    ) -> Result<Principal> {
        let delay = delay_of(node, self.origin);
        if !delay.is_zero() {
            if let Some(role) = self
                .role
                .as_ref()
                .filter(|own| is_right && check(own).is_ok())
            {
                admission.keep(node, role);
            }
            let mut guess = Guess::begin(node, self.origin, &self.user);
            wait(delay).await;
            guess.end();
        }
        self.judged(node, is_right)
    }

    fn judged(self, node: &Node, is_right: bool) -> Result<Principal> {
        if let Some(role) = self.role.filter(|_| is_right) {
            return admit(node, Credential::password_of(&role), role);
        }
        note_failure(node, self.origin, &self.user);
        let message = format!("password authentication failed for user \"{}\"", self.user);
        let refusal = Failure::new(SqlState::InvalidPassword, message);
        Err(explained(node, self.origin, refusal))
    }
}

/// Returns the delay that the failed logins from the client's address demand.
fn delay_of(node: &Node, origin: Origin) -> Duration {
    node.shared().logins.delay(claimant_of_origin(origin))
}

async fn wait(delay: Duration) {
    if !delay.is_zero() {
        // reason: a client that guesses passwords waits for each answer, and learns nothing by giving up early.
        tokio::time::sleep(delay).await;
    }
}

/// Counts and logs a failed login.
fn note_failure(node: &Node, origin: Origin, user: &str) {
    if origin.client.is_some() {
        node.shared()
            .logins
            .note_failure(claimant_of_origin(origin));
    }
    let client = origin.client.map(|client| client.to_string());
    let protocol = origin.protocol.name();
    let target = node.catalogs.shared().role(user).map(|role| role.id);
    let author = Author::of_client(origin.client).trying(target);
    author.logs(|| tracing::warn!(user, client, protocol, "a login has failed"));
}

/// Authenticates a client by its plaintext password, and returns its principal. HTTP clients log in this way on each
/// request.
pub async fn with_password(
    node: &Node,
    admission: &Admission,
    user: &str,
    password: &str,
    origin: Origin,
    certified: Option<&str>,
) -> Result<Principal> {
    let asked = match demand(node, user, origin, certified)? {
        Demand::Nothing(principal) => return Ok(principal),
        Demand::Password(asked) => asked,
    };
    let both = format!("{}:{user}{password}", user.len());
    let known = authenticated(node.shared().logins.secret()?, both.as_bytes());
    let verifier = asked.verifier.clone();
    let (logins, from) = (&node.shared().logins, claimant_of_origin(origin));
    let is_remembered = || lock(&logins.right).get(&known) == Some(&verifier);
    // A remembered password is answered at once, so a slow answer reveals a wrong guess. Therefore each guess waits for
    // the check of the previous one.
    if !logins.is_checking(from, user) && is_remembered() {
        return asked.judged(node, true);
    }
    let turn = logins.turn(from, Queue::User(user.to_owned()));
    let turn = turn.lock_owned().await;
    if is_remembered() {
        return asked.judged(node, true);
    }
    let costly = match asked.payer.filter(|_| verifier.is_costly()) {
        Some(payer) => Some(logins.turn(from, Queue::Costly(payer)).lock_owned().await),
        None => None,
    };
    let (tried, password) = (verifier.clone(), password.to_owned());
    // The turns last as long as the computation, also if the client goes.
    let fits = move || Ok((tried.fits(&password), (turn, costly)));
    let account = node.account(from);
    let check = logins.checks()?.start(account, fits)?;
    let mut guess = Guess::begin(node, origin, user);
    let (is_right, turns) = check.await?;
    if is_right {
        let mut right = lock(&node.shared().logins.right);
        if right.len() >= REMEMBERED_MAX {
            right.clear();
        }
        right.insert(known, verifier);
    }
    drop(turns);
    guess.end();
    asked.shown(node, admission, is_right).await
}

/// A password that is being checked. It counts as a failed login if the client goes or is evicted before the answer.
struct Guess<'a> {
    node: &'a Node,
    origin: Origin,
    user: &'a str,
    is_judged: bool,
}

impl<'a> Guess<'a> {
    fn begin(node: &'a Node, origin: Origin, user: &'a str) -> Guess<'a> {
        Guess {
            node,
            origin,
            user,
            is_judged: false,
        }
    }

    fn end(&mut self) {
        self.is_judged = true;
    }
}

impl Drop for Guess<'_> {
    fn drop(&mut self) {
        if !self.is_judged {
            note_failure(self.node, self.origin, self.user);
        }
    }
}

/// Returns `origin` with the database of this name, or with the default database if there is none. So a client cannot
/// find out before its login which databases exist.
pub fn in_database(node: &Node, origin: Origin, name: Option<&str>) -> Origin {
    let database = name.and_then(|name| Some(node.catalogs.shared().database_named(name).ok()?.id));
    Origin { database, ..origin }
}

/// Authenticates a client by an access token, or by a JSON Web Token for the database of `origin`. A wrong token and an
/// expired one fail with the same 28P01.
pub async fn with_token(node: &Node, token: &str, origin: Origin) -> Result<Principal> {
    check_encrypted(origin)?;
    if node.shared().logins.admitted.get().is_some() {
        let message = "a fork from the past accepts no tokens";
        return Err(Failure::new(SqlState::InvalidAuthorization, message)
            .with_hint("Log in as a superuser of its source, with a password or a certificate."));
    }
    if access_token::is_jwt(token) {
        // Such tokens expire all the time, so a failure does not delay the other clients of the address.
        let verified = jwt::verify(node, token, origin.database.unwrap_or(DatabaseId::DEFAULT));
        return Box::pin(verified).await.inspect_err(|failure| {
            let client = origin.client.map(|client| client.to_string());
            let detail = failure.detail();
            Author::of_client(origin.client)
                .logs(|| tracing::info!(client, detail, "a JSON Web Token was refused"));
        });
    }
    let catalog = node.catalogs.shared();
    let role = access_token::role_of(token).and_then(|id| catalog.role_by_id(id));
    let (hash, now) = (access_token::hash(token), now_us(&node.clock));
    if let Some(role) = &role
        && has_token(role, &hash, now)
    {
        // Without a delay, because nobody can guess a token.
        check(role)?;
        let own = role.tokens.iter().find(|own| own.fits(&hash, now));
        let restricted = own.and_then(|own| {
            Some(Arc::new(Restricted {
                restriction: own.restriction.clone()?,
                subject: None,
                claims: None,
                expires_us: own.valid_until,
                basis: Basis::Token(hash),
            }))
        });
        let principal = Principal {
            role: role.clone(),
            credential: Credential::Token(hash),
            restricted,
        };
        return principal.check(node).map(|()| principal);
    }
    wait(delay_of(node, origin)).await;
    let user = role.as_ref().map_or("", |role| &role.name);
    note_failure(node, origin, user);
    Err(Failure::new(
        SqlState::InvalidPassword,
        "token authentication failed",
    ))
}

/// The expiry of an HTTP login session: its deadline, and whether it has been ended early.
pub struct Lifetime {
    end: Instant,
    has_ended: AtomicBool,
}

impl Lifetime {
    pub fn until(end: Instant) -> Lifetime {
        let has_ended = AtomicBool::new(false);
        Lifetime { end, has_ended }
    }

    pub fn end(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
    }

    pub fn left(&self, now: Instant) -> Duration {
        if self.has_ended.load(Ordering::Relaxed) {
            Duration::ZERO
        } else {
            self.end.saturating_duration_since(now)
        }
    }
}

/// A record of a successful login. Long-running responses and login sessions keep this record, so that they can check later
/// whether the login is still valid.
#[derive(Clone)]
pub struct Admitted {
    /// The role whose credentials the client has sent, as it was defined then. Sessions are opened for `principal`.
    role: Arc<Role>,
    /// The fingerprint of the password that the role had then.
    password: Option<[u8; 32]>,
    pub principal: Principal,
    pub origin: Origin,
    /// The user name in the client's TLS certificate, if it has presented one.
    pub certified: Option<Arc<str>>,
    /// Hash of the access token, if the client sent one.
    pub token: Option<[u8; 32]>,
    /// The expiry of the client's HTTP login session. `None` if the client has not authenticated through such a session.
    pub session: Option<Arc<Lifetime>>,
}

impl Admitted {
    /// Records a login. `token` is the token that the client has sent, if it has.
    pub fn new(
        principal: Principal,
        origin: Origin,
        certified: Option<Arc<str>>,
        token: Option<&str>,
    ) -> Admitted {
        Admitted {
            role: principal.role.clone(),
            password: fingerprint(&principal.role),
            principal,
            origin,
            certified,
            token: token.map(access_token::hash),
            session: None,
        }
    }

    /// Returns a copy that is only good for [`Admitted::resumed`]. It keeps little of the role's definition, which can be large
    /// and for which nobody is charged once it has changed.
    pub fn to_resume(&self) -> Admitted {
        let mut role = Role {
            id: self.role.id,
            name: self.role.name.clone(),
            rights: self.role.rights.clone(),
            ..Role::owner()
        };
        role.budget.payer = self.role.budget.payer;
        let mut login = self.clone();
        login.role = Arc::new(role);
        login.principal.role = login.role.clone();
        login
    }

    /// Returns the login for a later request from `origin`, with the current definition of its role. Fails with 28000 if the
    /// login is no longer valid.
    pub fn resumed(mut self, node: &Node, origin: Origin) -> Result<Admitted> {
        self.origin = origin;
        self.role = self.current_role(node)?;
        self.principal.role = self.role.clone();
        Ok(self)
    }

    /// Checks that the login is still valid. Fails with 28000 if its credentials would now be refused.
    pub fn check(&self, node: &Node) -> Result<()> {
        self.current_role(node).map(drop)
    }

    /// Returns the current catalog entry of the logged-in role. Fails with 28000 if the login is no longer valid.
    pub fn current_role(&self, node: &Node) -> Result<Arc<Role>> {
        self.principal.check(node)?;
        let is_end_user = matches!(
            self.principal.basis(),
            Some(Basis::Provider(..) | Basis::Anonymous)
        );
        let role = match &self.token {
            _ if is_end_user => node.catalogs.shared().role_by_id(self.role.id),
            Some(hash) => {
                let (role, now) = (
                    node.catalogs.shared().role_by_id(self.role.id),
                    now_us(&node.clock),
                );
                role.filter(|role| has_token(role, hash, now))
            }
            None => match demand(
                node,
                &self.role.name,
                self.origin,
                self.certified.as_deref(),
            )? {
                Demand::Nothing(principal) => Some(principal.role),
                Demand::Password(asked) => {
                    asked.role.filter(|role| fingerprint(role) == self.password)
                }
            },
        };
        let goes_on = |role: &Role| match &self.session {
            Some(lifetime) => {
                !lifetime.left(Instant::now()).is_zero() && fingerprint(role) == self.password
            }
            None => true,
        };
        match role.filter(|role| role.id == self.role.id && goes_on(role)) {
            Some(role) if is_end_user => Ok(role),
            Some(role) => check(&role).map(|()| role),
            None => Err(Failure::new(
                SqlState::InvalidAuthorization,
                format!(
                    "credentials of role \"{}\" are no longer valid",
                    self.role.name
                ),
            )),
        }
    }
}

fn fingerprint(role: &Role) -> Option<[u8; 32]> {
    role.password.as_ref().map(Verifier::fingerprint)
}

/// Whether the role is valid and has a valid access token with this hash.
fn has_token(role: &Role, hash: &[u8; 32], now_us: i64) -> bool {
    role.valid_until.is_none_or(|until| now_us < until)
        && role.tokens.iter().any(|known| known.fits(hash, now_us))
}

/// Logs in a client from the server's own process, and returns the superuser role. `pass` must be the internal secret
/// that [`Logins::pass`] returns.
pub fn with_pass(node: &Node, pass: &str) -> Result<Arc<Role>> {
    if is_same(node.shared().logins.pass()?.as_bytes(), pass.as_bytes()) {
        Ok(node.catalogs.shared().owner())
    } else {
        Err(Failure::new(
            SqlState::InvalidPassword,
            "the internal login secret is not valid for this run of the node",
        ))
    }
}

/// Sets the superuser's password. Does nothing if the password is unchanged.
pub async fn set_password(worker: &Rc<Worker>, password: String) -> Result<()> {
    let owner = worker.node.catalogs.shared().owner();
    // Another group's copy of the password may be outdated.
    let known = owner.password.clone().filter(|_| worker.node.group() == 0);
    let salt = random()?;
    let new = bulk::aside(worker, move || {
        let is_known = known.is_some_and(|known| known.fits(&password));
        (!is_known).then(|| Verifier::new(&password, salt))
    });
    let Some(verifier) = new.await? else {
        return Ok(());
    };
    let origin = Origin {
        database: None,
        protocol: Protocol::Native,
        ..Origin::default()
    };
    let mut session = Session::new(worker, origin, &owner, [], Vec::new())?;
    // In a cluster, another session may hold the role's lock.
    session.set_timeout_ns(Some(SET_PASSWORD_MAX.as_nanos() as u64));
    let verifier = Sql::string(&verifier.to_string());
    let mut parsed = sql!("ALTER ROLE {} PASSWORD {}", Sql::name(OWNER), verifier).statement()?;
    parsed.text = without_secrets(&parsed.text).into();
    let prepared = session.prepare(&Arc::new(parsed), &[]).await?;
    session.run(&prepared, &Arc::default()).await?;
    Ok(())
}

/// The credentials in an `Authorization` header.
#[derive(PartialEq)]
pub(crate) enum Credentials {
    /// A user name and a password, from the `Basic` scheme.
    Password { user: String, password: String },
    /// An access token, from the `Bearer` scheme.
    Token(String),
}

impl Credentials {
    /// Parses an `Authorization` header. Returns `None` if it is malformed or has an unknown scheme.
    pub(crate) fn read(header: &[u8]) -> Option<Credentials> {
        let (scheme, credentials) = std::str::from_utf8(header).ok()?.split_once(' ')?;
        let credentials = credentials.trim();
        if scheme.eq_ignore_ascii_case("bearer") {
            return Some(Credentials::Token(credentials.to_owned()));
        }
        // Clients of InfluxDB send a token, or a user and a password.
        if scheme.eq_ignore_ascii_case("token") {
            return Some(match credentials.split_once(':') {
                Some((user, password)) => Credentials::Password {
                    user: user.to_owned(),
                    password: password.to_owned(),
                },
                None => Credentials::Token(credentials.to_owned()),
            });
        }
        if !scheme.eq_ignore_ascii_case("basic") {
            return None;
        }
        let credentials = String::from_utf8(STANDARD.decode(credentials).ok()?).ok()?;
        let (user, password) = credentials.split_once(':')?;
        Some(Credentials::Password {
            user: user.to_owned(),
            password: password.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stream::UNIX_CLIENT;

    #[test]
    fn failures_delay_a_whole_ipv6_network() {
        let logins = Logins::default();
        let [first, neighbour, other] = ["2001:db8::1", "2001:db8::2", "2001:db8:0:1::1"]
            .map(|address| Claimant::of_address(address.parse().unwrap()));
        logins.note_failure(first);
        assert_eq!(logins.delay(neighbour), DELAY);
        assert_eq!(logins.delay(other), Duration::ZERO);
    }

    #[test]
    fn failures_over_tcp_do_not_delay_the_unix_socket() {
        let logins = Logins::default();
        let claimant = |client, via| {
            claimant_of_origin(Origin {
                client: Some(client),
                via,
                ..Origin::default()
            })
        };
        for client in ["127.0.0.1:1", "[::1]:1"] {
            logins.note_failure(claimant(client.parse().unwrap(), Via::Direct));
        }
        logins.note_failure(claimant(UNIX_CLIENT, Via::Proxy { is_secure: true }));
        let local = claimant(UNIX_CLIENT, Via::UnixSocket);
        assert_eq!(logins.delay(local), Duration::ZERO);
        assert_eq!(local, crate::admission::claimant_of(Some(UNIX_CLIENT)));
    }
}
