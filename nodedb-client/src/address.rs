//! Parses a connection URL: `ndb://USER:PASSWORD@HOST:PORT/DATABASE`, or `ndbs://…` for TLS. With the user `token`, the password
//! can be an access token. The nodes of a cluster are `HOST:PORT,HOST:PORT`.
//!
//! With TLS, `?ca=FILE` names a PEM file that holds the server's certificate or the CA that signed it. The default is
//! the system's trusted roots. `cert=FILE&key=FILE` name a client certificate and its key, which can replace a password.
//!
//! `postgres://` URLs and their parameters mean what they mean to libpq. In every URL, a host that begins with `/` is the
//! directory of a Unix socket. libpq's form `host=… port=…` counts as a `postgres://` URL.

mod keywords;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use nodedb_types::access_token;
use nodedb_types::role::OWNER;
use nodedb_types::{Failure, Result, SqlState};

const DEFAULT_PORT: u16 = 6433;
/// The port in the name of a server's Unix socket, by default.
const DEFAULT_SOCKET_PORT: u16 = 6432;
const POSTGRES_PORT: u16 = 5432;

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) user: String,
    /// Whether the URL names the user. Otherwise the user is the superuser.
    pub(crate) names_user: bool,
    pub(crate) password: String,
    /// The token that authenticates the connection, or an empty string. It is either an access token, or the token for
    /// connecting to a node that runs in this process.
    pub(crate) pass: String,
    pub(crate) host: String,
    pub(crate) port: u16,
    /// The database to connect to. `None` selects the node's default database.
    pub(crate) database: Option<String>,
    /// The certificates that verify the server. `None` for a connection without TLS.
    pub(crate) trusted: Option<Trusted>,
    pub(crate) identity: Option<Identity>,
    /// Whether TLS is left out for a server on this machine, as with `sslmode=prefer`.
    pub(crate) is_tls_optional: bool,
    pub(crate) connect_timeout: Option<Duration>,
    /// The session's settings, in the form of libpq's parameter `options`.
    pub(crate) options: Option<String>,
}

/// The PEM files of the client's certificate chain and of its private key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Identity {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
}

/// Certificates by which a server is verified.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Trusted {
    /// The operating system's trusted root certificates.
    System,
    File(PathBuf),
    /// The certificates of a file, without a check of the server's name (`sslmode=verify-ca`).
    FileForAnyName(PathBuf),
    /// The server is not verified (`sslmode=require`).
    Anyone,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.socket() {
            Some(path) => f.write_str(&path),
            None => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

impl Address {
    /// The path of the Unix socket, if the host is a directory.
    pub(crate) fn socket(&self) -> Option<String> {
        let Address { host, port, .. } = self;
        host.starts_with('/')
            .then(|| format!("{host}/.s.PGSQL.{port}"))
    }

    /// Sets the user and the password. With the user `token`, the password can be an access token.
    pub(crate) fn set_login(&mut self, user: &str, password: &str) {
        (self.user, self.password) = (user.to_owned(), password.to_owned());
        // A role may have this name, and an ordinary password.
        if user == access_token::USER
            && (access_token::role_of(password).is_some() || access_token::is_jwt(password))
        {
            self.pass = std::mem::take(&mut self.password);
        }
    }

    /// Whether the connection authenticates with an access token, which an eavesdropper could reuse.
    pub(crate) fn has_token(&self) -> bool {
        self.pass.starts_with(access_token::PREFIX) || access_token::is_jwt(&self.pass)
    }

    /// Parses a URL that may list several hosts, separated by commas. Returns one address for each host.
    pub(crate) fn parse_all(url: &str) -> Result<Vec<Address>> {
        if keywords::is_keyword_form(url) {
            // The text is not shown, because it may contain a password.
            let url = keywords::to_url(url).ok_or_else(|| {
                Failure::new(
                    SqlState::InvalidParameterValue,
                    "the server address is malformed",
                )
                .with_hint(
                    "Write host=HOST port=PORT, and put a value with spaces in single quotes.",
                )
            })?;
            return Address::parse_all(&url);
        }
        let end = url.find('?').unwrap_or(url.len());
        let after_user = url[..end].rfind('@').map(|at| at + 1);
        let start = after_user.or(url[..end].find("://").map(|at| at + 3));
        let (before, hosts) = url[..end].split_at(start.unwrap_or(0));
        let (hosts, end) = match hosts.split_once('/') {
            Some((hosts, _)) => (hosts, before.len() + hosts.len()),
            None => (hosts, end),
        };
        let of = |host| Address::parse(&format!("{before}{host}{}", &url[end..]));
        hosts.split(',').map(of).collect()
    }

    /// Parses a connection URL. Fails with 22023 if it is not a valid address.
    pub(crate) fn parse(url: &str) -> Result<Address> {
        Address::read(url).map_err(|why| {
            let message = format!(
                "\"{}\" is not a valid server address",
                without_password(url)
            );
            Failure::new(SqlState::InvalidParameterValue, message)
                .with_detail(why)
                .with_hint("Write ndb://USER@HOST:PORT, or ndbs://USER@HOST:PORT?ca=FILE for TLS.")
        })
    }

    /// The error is a sentence that says what is wrong. It contains no value, which could be a part of a password.
    fn read(url: &str) -> Result<Address, String> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("ndb", url));
        let mut parts = Parts::of(rest).ok_or("The URL is malformed.")?;
        let is_postgres = matches!(scheme, "postgres" | "postgresql");
        let (trusted, is_tls_optional) = match scheme {
            "ndb" => (None, false),
            "ndbs" => (
                Some(parts.file("ca").map_or(Trusted::System, Trusted::File)),
                false,
            ),
            _ if is_postgres => parts.ssl_mode()?,
            _ => return Err("The scheme must be ndb, ndbs or postgres.".to_owned()),
        };
        let files = match scheme {
            "ndb" => (None, None),
            "ndbs" => (parts.file("cert"), parts.file("key")),
            _ => (parts.file("sslcert"), parts.file("sslkey")),
        };
        let identity = match files {
            (Some(certificate), Some(key)) => Some(Identity { certificate, key }),
            (None, None) => None,
            _ => return Err("A certificate and its key must be given together.".to_owned()),
        };
        let host = parts.take("host").ok_or("The host is missing.")?;
        let port = match parts.number("port")? {
            Some(port) => port,
            None if is_postgres => POSTGRES_PORT,
            None if host.starts_with('/') => DEFAULT_SOCKET_PORT,
            None => DEFAULT_PORT,
        };
        let seconds = parts
            .number("connect_timeout")?
            .filter(|seconds| *seconds > 0);
        let (user, password) = (parts.take("user"), parts.take("password"));
        let mut address = Address {
            user: String::new(),
            names_user: user.is_some(),
            password: String::new(),
            pass: parts.take("pass").unwrap_or_default(),
            host,
            port,
            database: parts.take("dbname"),
            trusted,
            is_tls_optional: is_tls_optional && identity.is_none(),
            identity,
            connect_timeout: seconds.map(|seconds| Duration::from_secs(seconds.into())),
            options: parts.take("options"),
        };
        address.set_login(
            user.as_deref().unwrap_or(OWNER),
            &password.unwrap_or_default(),
        );
        match parts
            .0
            .iter()
            .find(|(name, value)| !has_no_effect(name, value))
        {
            Some((name, _)) => Err(format!("The parameter \"{name}\" is not supported here.")),
            None => Ok(address),
        }
    }
}

/// Whether a parameter of libpq can be ignored, because it changes neither a result nor the security of a connection.
fn has_no_effect(name: &str, value: &str) -> bool {
    match name {
        "application_name" | "tcp_user_timeout" | "sslnegotiation" => true,
        "gssencmode" | "channel_binding" => value != "require",
        // Every node relays its clients to the leader.
        "target_session_attrs" => matches!(value, "any" | "read-write" | "primary"),
        _ => name.starts_with("keepalives"),
    }
}

/// The decoded parts and parameters of a URL that have not been used yet, under libpq's names.
struct Parts(BTreeMap<String, String>);

impl Parts {
    /// Splits what follows the scheme. A parameter replaces the part of the same name.
    fn of(rest: &str) -> Option<Parts> {
        let (rest, parameters) = rest.split_once('?').unwrap_or((rest, ""));
        let (who, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = who.split_once(':').unwrap_or((who, ""));
        let (rest, database) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = match rest.strip_prefix('[').and_then(|r| r.split_once(']')) {
            Some((host, "")) => (host, ""),
            Some((host, port)) => (host, port.strip_prefix(':')?),
            None => rest.rsplit_once(':').unwrap_or((rest, "")),
        };
        if host.contains([' ', '=']) {
            return None;
        }
        let mut parts = vec![
            ("user", user),
            ("password", password),
            ("host", host),
            ("port", port),
            ("dbname", database),
        ];
        parts.retain(|(_, value)| !value.is_empty());
        for parameter in parameters.split('&').filter(|p| !p.is_empty()) {
            parts.push(
                parameter
                    .split_once('=')
                    .filter(|(_, value)| !value.is_empty())?,
            );
        }
        let mut all = BTreeMap::new();
        for (name, value) in parts {
            all.insert(name.to_owned(), decoded(value)?);
        }
        Some(Parts(all))
    }

    fn take(&mut self, name: &str) -> Option<String> {
        self.0.remove(name)
    }

    fn file(&mut self, name: &str) -> Option<PathBuf> {
        self.take(name).map(PathBuf::from)
    }

    fn number(&mut self, name: &str) -> Result<Option<u16>, String> {
        let number = self.take(name).map(|text| text.parse()).transpose();
        number.map_err(|_| format!("The {name} is not a number from 0 to 65535."))
    }

    /// Reads `sslmode` and `sslrootcert`. Returns how the server is verified, and whether TLS is optional.
    fn ssl_mode(&mut self) -> Result<(Option<Trusted>, bool), String> {
        let (mode, roots) = (self.take("sslmode"), self.take("sslrootcert"));
        let mode = mode.as_deref().unwrap_or("prefer");
        if ![
            "disable",
            "allow",
            "prefer",
            "require",
            "verify-ca",
            "verify-full",
        ]
        .contains(&mode)
        {
            return Err("The sslmode is unknown.".to_owned());
        }
        let trusted = match (mode, roots.as_deref()) {
            ("disable", _) => return Ok((None, false)),
            ("allow" | "prefer", None) => return Ok((Some(Trusted::Anyone), true)),
            ("require", None) => Trusted::Anyone,
            (_, None | Some("system")) => Trusted::System,
            ("verify-full", Some(file)) => Trusted::File(file.into()),
            (_, Some(file)) => Trusted::FileForAnyName(file.into()),
        };
        Ok((Some(trusted), false))
    }
}

/// Returns the part of a URL that may be shown: without the login, and without the parameters.
fn without_password(url: &str) -> &str {
    let before = url.split("password=").next().unwrap_or_default();
    let place = before.rsplit_once('@').map_or(before, |(_, place)| place);
    place.split('?').next().unwrap_or_default()
}

/// The text that a part of a URL stands for: `%20` is a space.
fn decoded(part: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(part.len());
    let mut rest = part.bytes();
    while let Some(byte) = rest.next() {
        let mut digit = || char::from(rest.next()?).to_digit(16);
        bytes.push(match byte {
            b'%' => (digit()? * 16 + digit()?) as u8,
            _ => byte,
        });
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use nodedb_types::RoleId;

    use super::*;

    #[test]
    fn hosts_share_the_rest_of_a_url() {
        let all = Address::parse_all("ndbs://u:p,w@a:1,[::1],c:3/?ca=x,y").expect("addresses");
        let shown: Vec<String> = all.iter().map(Address::to_string).collect();
        assert_eq!(shown, ["a:1", "::1:6433", "c:3"]);
        let file = Some(Trusted::File("x,y".into()));
        assert!(
            all.iter()
                .all(|one| one.password == "p,w" && one.trusted == file)
        );
        assert!(Address::parse_all("ndb://a:1,").is_err());
    }

    #[test]
    fn keywords_and_values() {
        let text = r" host=a,::1,/run port = 7 user='' password='p@ \'&?' dbname=x\ y ";
        let all = Address::parse_all(text).expect("addresses");
        let shown: Vec<String> = all.iter().map(Address::to_string).collect();
        assert_eq!(shown, ["a:7", "::1:7", "/run/.s.PGSQL.7"]);
        assert_eq!((&*all[2].user, &*all[2].password), ("nodedb", "p@ '&?"));
        assert_eq!(all[2].database.as_deref(), Some("x y"));
        assert_eq!(Address::parse_all("host=a").expect("a host")[0].port, 5432);
        for rest in ["", "host='a", "host=a b", "host=a port=1,2", "host=a x=y"] {
            let refused = Address::parse_all(&format!("password = secret {rest}"));
            assert!(
                refused.is_err_and(|failure| !failure.to_string().contains("secret")),
                "{rest}"
            );
        }
    }

    #[test]
    fn addresses() {
        let plain = |host: &str, port: u16| Some((host.to_owned(), port));
        for (url, expected) in [
            ("ndb://h:1", plain("h", 1)),
            ("h", plain("h", 6433)),
            ("ndb://[::1]:7/", plain("::1", 7)),
            ("ndb://[::1]", plain("::1", 6433)),
            ("postgres://h", plain("h", 5432)),
            ("postgresql://:7/x?host=/run", plain("/run", 7)),
            ("ndb://%2Frun", plain("/run", 6432)),
            ("postgres://h?sslmode=verify", None),
            ("postgres://h?channel_binding=require", None),
            ("ndb://h?sslmode=require", None),
            ("ndb://", None),
            ("ndb://h:x", None),
            ("ndb://[::1]7", None),
            ("ndb://h/x", plain("h", 6433)),
            ("http://h:1", None),
            ("ndb://h:1?ca=x", None),
            ("ndbs://h:1?cert=x", None),
            ("ndbs://h:1?key=x", None),
            ("ndbs://h:1?cert=x&key=", None),
            ("ndbs://h:1?cert=x&key=y", plain("h", 1)),
            ("ndb://h:1?cert=x&key=y", None),
            ("ndbs://h:1?ca=", None),
            ("ndbs://h:1?ca=%2", None),
        ] {
            let read = Address::read(url).map(|address| (address.host, address.port));
            assert_eq!(read.ok(), expected, "{url}");
        }
    }

    #[test]
    fn users_and_passwords() {
        for (url, user, password) in [
            ("h", "nodedb", ""),
            ("ndb://ada@h", "ada", ""),
            ("ndbs://ada:p%40ss%3a@h:1", "ada", "p@ss:"),
        ] {
            let address = Address::read(url).expect(url);
            assert_eq!((&*address.user, &*address.password), (user, password));
        }
        let failure = Address::parse("ndb://ada:secret@h:x")
            .err()
            .expect("no port");
        assert!(!failure.to_string().contains("secret"));
    }

    #[test]
    fn tokens() {
        let token = access_token::new_text(RoleId(7), [7; access_token::SECRET_BYTES]);
        let read = |who: &str| Address::read(&format!("ndbs://{who}@h")).expect(who);
        for spelled in [token.clone(), token.replace('_', "%5f")] {
            let address = read(&format!("token:{spelled}"));
            assert!(address.pass == token && address.password.is_empty() && address.has_token());
        }
        for (user, password) in [("token", "secret"), ("ada", &*token)] {
            let address = read(&format!("{user}:{password}"));
            assert!(address.password == password && !address.has_token());
        }
    }

    #[test]
    fn addresses_with_tls() {
        for (url, trusted) in [
            ("ndbs://h", Trusted::System),
            ("ndbs://h:6433?ca=a/b.pem", Trusted::File("a/b.pem".into())),
            ("ndbs://h/?ca=/a%20b", Trusted::File("/a b".into())),
        ] {
            let address = Address::parse(url).expect(url);
            assert_eq!((&*address.host, address.port), ("h", 6433), "{url}");
            assert_eq!(address.trusted, Some(trusted), "{url}");
        }
    }
}
