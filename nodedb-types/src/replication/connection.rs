//! The connection string of a PostgreSQL, for subscriptions and imports, in both forms of libpq: a URL, or
//! `keyword=value` pairs.
//!
//! It may contain a password, also in a wrong place. So no error quotes a part of it that is not a known keyword.

use std::collections::BTreeMap;

use crate::secret::Secret;
use crate::{Failure, Result, SqlState};

const DEFAULT_PORT: u16 = 5432;
const DEFAULT_TIMEOUT_SECONDS: u32 = 30;

/// Keywords of libpq that cannot change what a subscription reads, or how it is protected.
const IGNORED: &str = "client_encoding fallback_application_name keepalives keepalives_count keepalives_idle \
    keepalives_interval load_balance_hosts replication sslcompression sslsni tcp_user_timeout";
const UNSUPPORTED: &str = "gssdelegation gssencmode gsslib hostaddr krbsrvname passfile require_auth requirepeer \
    service ssl_max_protocol_version ssl_min_protocol_version sslcertmode sslcrl sslcrldir \
    sslnegotiation sslpassword target_session_attrs";
/// Values that ask for nothing of a keyword that is not supported.
const HARMLESS: [(&str, &str); 5] = [
    ("gssencmode", "disable"),
    ("gssencmode", "prefer"),
    ("ssl_min_protocol_version", "TLSv1.2"),
    ("sslnegotiation", "postgres"),
    ("target_session_attrs", "any"),
];

/// libpq's `sslmode`, from the weakest to the strongest. `allow` counts as `prefer`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SslMode {
    Disable,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// Whether a SCRAM login is bound to the server's TLS certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChannelBinding {
    Disable,
    Prefer,
    Require,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Address {
    /// A name or an IP address, without brackets.
    pub host: String,
    pub port: u16,
}

impl Address {
    /// Whether the host is the folder of a Unix socket.
    pub fn is_socket(&self) -> bool {
        self.host.starts_with('/')
    }
}

/// A parsed connection string.
#[derive(Clone)]
pub struct ConnectionString {
    /// They are tried in this order. There is at least one.
    pub addresses: Vec<Address>,
    pub user: String,
    pub password: Option<Secret>,
    pub database: String,
    pub ssl_mode: SslMode,
    /// A PEM file with the trusted authorities. `None` stands for those of the system.
    pub root_certificate: Option<String>,
    /// The PEM files of the client's certificate and of its key.
    pub identity: Option<[String; 2]>,
    pub channel_binding: ChannelBinding,
    pub timeout_seconds: u32,
    pub application_name: Option<String>,
    pub options: Option<String>,
}

type Pairs = BTreeMap<String, String>;

fn invalid(why: &str) -> Failure {
    let message = format!("invalid connection string: {why}");
    Failure::new(SqlState::SyntaxError, message).with_hint(
        "Write postgres://user:password@host:port/database, or host=... user=... dbname=...",
    )
}

fn percent_decoded(text: &str) -> Result<String> {
    let wrong = || invalid("a percent sign is not followed by a valid code");
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let (digits, rest) = part.split_at_checked(2).ok_or_else(wrong)?;
        bytes.extend(hex::decode(digits).map_err(|_| wrong())?);
        bytes.extend(rest.bytes());
    }
    let decoded = String::from_utf8(bytes).ok();
    decoded.filter(|own| !own.contains('\0')).ok_or_else(wrong)
}

/// Reads what follows the scheme of a URL.
fn pairs_of_url(text: &str) -> Result<Pairs> {
    let (text, query) = text.split_once('?').unwrap_or((text, ""));
    let (authority, database) = text.split_once('/').unwrap_or((text, ""));
    if database.contains('@') {
        return Err(invalid("a slash in a password must be written as %2F"));
    }
    let (login, addresses) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (mut hosts, mut ports) = (Vec::new(), Vec::new());
    for address in addresses.split(',') {
        let (host, port) = match address.rsplit_once(':') {
            Some(split) if !address.ends_with(']') => split,
            _ => (address, ""),
        };
        hosts.push(host.trim_matches(['[', ']']));
        ports.push(port);
    }
    let (hosts, ports) = (hosts.join(","), ports.join(","));
    let mut all = vec![
        ("user", user),
        ("password", password),
        ("host", &*hosts),
        ("port", &*ports),
        ("dbname", database),
    ];
    for parameter in query.split('&').filter(|own| !own.is_empty()) {
        let pair = parameter.split_once('=');
        all.push(pair.ok_or_else(|| invalid("a parameter has no value"))?);
    }
    let decoded = |(keyword, value)| Ok((percent_decoded(keyword)?, percent_decoded(value)?));
    all.into_iter().map(decoded).collect()
}

fn pairs_of_keywords(text: &str) -> Result<Pairs> {
    let (mut pairs, mut rest) = (Pairs::new(), text.trim_start());
    while !rest.is_empty() {
        let pair = rest.split_once('=');
        let (keyword, after) = pair.ok_or_else(|| invalid("a keyword has no value"))?;
        let (mut letters, mut value) = (after.trim_start().chars(), String::new());
        let is_quoted = letters.as_str().starts_with('\'') && letters.next().is_some();
        loop {
            match letters.next() {
                None if is_quoted => return Err(invalid("a quote is not closed")),
                None => break,
                Some('\\') => value.extend(letters.next()),
                Some('\'') if is_quoted => break,
                Some(blank) if blank.is_ascii_whitespace() && !is_quoted => break,
                Some(letter) => value.push(letter),
            }
        }
        pairs.insert(keyword.trim_end().to_owned(), value);
        rest = letters.as_str().trim_start();
    }
    Ok(pairs)
}

fn needs_host() -> Failure {
    Failure::unsupported("a subscription over a Unix socket")
        .with_hint("Give the name or the address of a host.")
}

fn addresses(hosts: &str, ports: &str) -> Result<Vec<Address>> {
    let (count, ports) = (hosts.split(',').count(), Vec::from_iter(ports.split(',')));
    if ports.len() != 1 && ports.len() != count {
        return Err(invalid("the numbers of hosts and ports differ"));
    }
    let address = |(host, port): (&str, &&str)| {
        if host.is_empty() || host.starts_with('@') {
            return Err(needs_host());
        }
        let port = match *port {
            "" => DEFAULT_PORT,
            digits => (digits.parse().ok()).ok_or_else(|| invalid("a port is malformed"))?,
        };
        let host = host.to_owned();
        Ok(Address { host, port })
    };
    let pairs = hosts.split(',').zip(ports.iter().cycle());
    pairs.map(address).collect()
}

/// Fails for the keywords that are left over, unless they can be ignored.
fn check_others(pairs: &Pairs) -> Result<()> {
    for (keyword, value) in pairs {
        let is_in = |list: &str| list.split_whitespace().any(|known| known == keyword);
        if is_in(IGNORED) || HARMLESS.contains(&(keyword.as_str(), value.as_str())) {
            continue;
        }
        return Err(if is_in(UNSUPPORTED) {
            Failure::unsupported(format!("the connection option \"{keyword}\""))
        } else {
            invalid("it has an unknown keyword")
        });
    }
    Ok(())
}

impl ConnectionString {
    /// Parses the string of a subscription. It takes no default from the environment, and refuses Unix sockets.
    pub fn parse(text: &str) -> Result<ConnectionString> {
        let own = ConnectionString::parse_with(text, Vec::new())?;
        if own.addresses.iter().any(Address::is_socket) {
            return Err(needs_host());
        }
        Ok(own)
    }

    /// Fails with 42601 if the text is malformed, and with 0A000 for what only libpq can do. A keyword that the text lacks
    /// has its first value in `defaults`.
    pub fn parse_with(text: &str, defaults: Vec<(&str, String)>) -> Result<ConnectionString> {
        let url = text.strip_prefix("postgresql://");
        let mut pairs = match url.or_else(|| text.strip_prefix("postgres://")) {
            Some(rest) => pairs_of_url(rest)?,
            None => pairs_of_keywords(text)?,
        };
        pairs.retain(|_, value| !value.is_empty());
        for (keyword, value) in defaults.into_iter().filter(|(_, value)| !value.is_empty()) {
            pairs.entry(keyword.to_owned()).or_insert(value);
        }
        let mut take = |keyword: &str| pairs.remove(keyword);
        let (hosts, ports) = (take("host"), take("port"));
        let (user, database) = (take("user"), take("dbname"));
        let roots = take("sslrootcert");
        let ssl_mode = match (take("sslmode").as_deref(), roots.as_deref()) {
            (Some("verify-full"), _) | (None, Some("system")) => SslMode::VerifyFull,
            (_, Some("system")) => return Err(invalid("sslrootcert=system needs verify-full")),
            (Some("verify-ca"), None) => return Err(invalid("verify-ca needs sslrootcert")),
            (Some("verify-ca" | "require"), Some(_)) => SslMode::VerifyCa,
            (Some("require"), None) => SslMode::Require,
            (None | Some("allow" | "prefer"), _) => SslMode::Prefer,
            (Some("disable"), _) => SslMode::Disable,
            _ => return Err(invalid("sslmode is unknown")),
        };
        let channel_binding = match take("channel_binding").as_deref() {
            Some("disable") => ChannelBinding::Disable,
            None | Some("prefer") => ChannelBinding::Prefer,
            Some("require") => ChannelBinding::Require,
            _ => return Err(invalid("channel_binding is unknown")),
        };
        let timeout_seconds = match take("connect_timeout").map(|text| text.parse()) {
            None | Some(Ok(0)) => DEFAULT_TIMEOUT_SECONDS,
            Some(Ok(seconds)) => seconds,
            Some(Err(_)) => return Err(invalid("connect_timeout is malformed")),
        };
        let identity = match (take("sslcert"), take("sslkey")) {
            (Some(certificate), Some(key)) => Some([certificate, key]),
            (Some(_), None) => return Err(invalid("sslcert needs sslkey")),
            (None, _) => None,
        };
        let (password, options) = (take("password").map(Secret), take("options"));
        let application_name = take("application_name");
        check_others(&pairs)?;
        let addresses = addresses(&hosts.unwrap_or_default(), &ports.unwrap_or_default())?;
        let user = user.ok_or_else(|| invalid("it has no user"))?;
        Ok(ConnectionString {
            addresses,
            database: database.unwrap_or_else(|| user.clone()),
            user,
            password,
            ssl_mode,
            root_certificate: roots.filter(|path| path != "system"),
            identity,
            channel_binding,
            timeout_seconds,
            application_name,
            options,
        })
    }

    /// Returns `keyword='value'` pairs that mean the same. They have the password, if there is one.
    pub fn to_text(&self) -> String {
        let each = |part: fn(&Address) -> String| {
            Vec::from_iter(self.addresses.iter().map(part)).join(",")
        };
        let ssl_mode = match self.ssl_mode {
            SslMode::Disable => Some("disable"),
            SslMode::Prefer => None,
            SslMode::Require => Some("require"),
            SslMode::VerifyCa => Some("verify-ca"),
            SslMode::VerifyFull => Some("verify-full"),
        };
        let channel_binding = match self.channel_binding {
            ChannelBinding::Disable => Some("disable"),
            ChannelBinding::Prefer => None,
            ChannelBinding::Require => Some("require"),
        };
        let identity = |at: usize| self.identity.as_ref().map(|files| files[at].clone());
        let timeout = Some(self.timeout_seconds).filter(|own| *own != DEFAULT_TIMEOUT_SECONDS);
        let pairs = [
            ("host", Some(each(|own| own.host.clone()))),
            ("port", Some(each(|own| own.port.to_string()))),
            ("user", Some(self.user.clone())),
            ("dbname", Some(self.database.clone())),
            ("password", self.password.as_ref().map(|own| own.0.clone())),
            ("sslmode", ssl_mode.map(str::to_owned)),
            ("sslrootcert", self.root_certificate.clone()),
            ("sslcert", identity(0)),
            ("sslkey", identity(1)),
            ("channel_binding", channel_binding.map(str::to_owned)),
            ("connect_timeout", timeout.map(|own| own.to_string())),
            ("application_name", self.application_name.clone()),
            ("options", self.options.clone()),
        ];
        let pair = |(keyword, value): (&str, Option<String>)| {
            let value = value?.replace('\\', "\\\\").replace('\'', "\\'");
            Some(format!("{keyword}='{value}'"))
        };
        Vec::from_iter(pairs.into_iter().filter_map(pair)).join(" ")
    }

    /// Returns a connection string without its password.
    pub fn without_password(text: &str) -> String {
        match ConnectionString::parse(text) {
            Ok(own) if own.password.is_none() => text.to_owned(),
            Ok(own) => ConnectionString {
                password: None,
                ..own
            }
            .to_text(),
            Err(_) => String::new(),
        }
    }

    /// Returns `host:port/database`, which has no secret.
    pub fn source(&self) -> String {
        let shown = |own: &Address| format!("{}:{}", own.host, own.port);
        let addresses = Vec::from_iter(self.addresses.iter().map(shown));
        format!("{}/{}", addresses.join(","), self.database)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> ConnectionString {
        ConnectionString::parse(text).unwrap_or_else(|failure| panic!("{text}: {failure}"))
    }

    #[test]
    fn both_forms_mean_the_same() {
        for text in [
            "postgres://ann:a%20b'%2F@db1,[::1]:6000/shop?sslmode=require&keepalives=1",
            r"host = db1,::1 port=,6000 user=ann password='a b\'/' dbname=shop sslmode=require",
        ] {
            let own = parsed(&parsed(text).to_text());
            assert_eq!(own.source(), "db1:5432,::1:6000/shop");
            assert_eq!(own.password, Some(Secret("a b'/".to_owned())));
            assert_eq!((&*own.user, own.ssl_mode), ("ann", SslMode::Require));
        }
    }

    #[test]
    fn authorities_make_the_check_stronger() {
        let mode = |more: &str| parsed(&format!("host=h user=u {more}")).ssl_mode;
        assert_eq!(mode(""), SslMode::Prefer);
        assert_eq!(mode("sslmode=require sslrootcert=a.pem"), SslMode::VerifyCa);
        assert_eq!(mode("sslrootcert=system"), SslMode::VerifyFull);
    }

    #[test]
    fn an_error_quotes_no_secret() {
        for text in [
            "host=h user=u password=a secret",
            "host=h user=u password=a secret=b",
            "host=h user=u password='secret",
            "host=h user=u sslmode=secret",
            "host=h user=u sslpassword=secret",
            "postgres://u:1/secret@h/d",
            "postgres://u:secret?@h/d",
            "postgres://u:secret%00@h/d",
            "postgres://u:secret",
            "https://u:secret@h/d",
            "user=u password=secret",
        ] {
            let failure = ConnectionString::parse(text).err().expect(text);
            assert!(!format!("{failure:?}").contains("secret"), "{failure:?}");
        }
    }
}
