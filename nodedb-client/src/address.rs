//! Parses a connection URL: `ndb://USER:PASSWORD@HOST:PORT/DATABASE`, or `ndbs://…` for TLS. With the user `token`, the password
//! can be an access token. The nodes of a cluster are `HOST:PORT,HOST:PORT`.
//!
//! With TLS, `?ca=FILE` names a PEM file that holds the server's certificate or the CA that signed it. The default is
//! the system's trusted roots. `cert=FILE&key=FILE` name a client certificate and its key, which can replace a password.

use std::fmt;
use std::path::PathBuf;

use nodedb_types::access_token;
use nodedb_types::role::OWNER;
use nodedb_types::{Failure, Result, SqlState};

const DEFAULT_PORT: u16 = 6433;

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) user: String,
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
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl Address {
    /// Whether the connection authenticates with an access token, which an eavesdropper could reuse.
    pub(crate) fn has_token(&self) -> bool {
        self.pass.starts_with(access_token::PREFIX)
    }

    /// Parses a URL that may list several hosts, separated by commas. Returns one address for each host.
    pub(crate) fn parse_all(url: &str) -> Result<Vec<Address>> {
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
        Address::read(url).ok_or_else(|| {
            Failure::new(
                SqlState::InvalidParameterValue,
                format!(
                    "\"{}\" is not a valid server address",
                    without_password(url)
                ),
            )
            .with_hint("Write ndb://USER@HOST:PORT, or ndbs://USER@HOST:PORT?ca=FILE for TLS.")
        })
    }

    fn read(url: &str) -> Option<Address> {
        let (rest, has_tls) = match url.split_once("://") {
            Some(("ndb", rest)) => (rest, false),
            Some(("ndbs", rest)) => (rest, true),
            Some(_) => return None,
            None => (url, false),
        };
        let (rest, parameters) = rest.split_once('?').unwrap_or((rest, ""));
        let (who, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = who.split_once(':').unwrap_or((who, ""));
        let user = if user.is_empty() { OWNER } else { user };
        let (rest, database) = rest.split_once('/').unwrap_or((rest, ""));
        let database = Some(decoded(database)?).filter(|name| !name.is_empty());
        let bracketed = rest.strip_prefix('[').and_then(|r| r.split_once(']'));
        let (host, port) = match (bracketed, rest.rsplit_once(':')) {
            (Some((host, "")), _) => (host, None),
            (Some((host, port)), _) => (host, Some(port.strip_prefix(':')?)),
            (None, Some((host, port))) => (host, Some(port)),
            (None, None) => (rest, None),
        };
        if host.is_empty() {
            return None;
        }
        let mut trusted = has_tls.then_some(Trusted::System);
        let (mut certificate, mut key) = (None, None);
        let mut pass = String::new();
        for parameter in parameters.split('&').filter(|p| !p.is_empty()) {
            if let Some(given) = parameter.strip_prefix("pass=") {
                pass = given.to_owned();
                continue;
            }
            let (name, file) = parameter.split_once('=').filter(|(_, f)| !f.is_empty())?;
            let (file, trusted) = (PathBuf::from(decoded(file)?), trusted.as_mut()?);
            match name {
                "ca" => *trusted = Trusted::File(file),
                "cert" => certificate = Some(file),
                "key" => key = Some(file),
                _ => return None,
            }
        }
        let identity = match (certificate, key) {
            (Some(certificate), Some(key)) => Some(Identity { certificate, key }),
            (None, None) => None,
            _ => return None,
        };
        let (user, mut password) = (decoded(user)?, decoded(password)?);
        // A role may have this name, and an ordinary password.
        if user == access_token::USER && access_token::role_of(&password).is_some() {
            pass = std::mem::take(&mut password);
        }
        Some(Address {
            user,
            password,
            pass,
            host: host.to_owned(),
            database,
            port: port.map_or(Some(DEFAULT_PORT), |port| port.parse().ok())?,
            trusted,
            identity,
        })
    }
}

/// An address as it may be shown.
fn without_password(url: &str) -> &str {
    url.rsplit_once('@').map_or(url, |(_, place)| place)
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
    fn addresses() {
        let plain = |host: &str, port: u16| Some((host.to_owned(), port));
        for (url, expected) in [
            ("ndb://h:1", plain("h", 1)),
            ("h", plain("h", 6433)),
            ("ndb://[::1]:7/", plain("::1", 7)),
            ("ndb://[::1]", plain("::1", 6433)),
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
            assert_eq!(read, expected, "{url}");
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
