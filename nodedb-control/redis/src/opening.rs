//! Chooses the worker of a connection that has begun on the listener, because no control worker is responsive (B2).
//!
//! The listener runs no command. It only looks whether the client is a superuser, and puts back what it has read. The worker
//! then answers the first request as usual. A right password is remembered, so it is not hashed twice.

use bytes::{Bytes, BytesMut};
use nodedb_control::worker::pool::Purpose;
use nodedb_protocol::login::{self, Demand};
use nodedb_protocol::stream::Stream;
use nodedb_transaction::node::Node;
use nodedb_transaction::node::activity::Protocol;
use nodedb_types::role::OWNER;
use tokio::io::AsyncReadExt;

use super::request::{Parser, UNKNOWN, Words};
use super::words::is;

/// Returns the name of the role that a client means by `user`.
pub(super) fn role_name<'a>(node: &Node, user: &'a str) -> &'a str {
    // What clients call the user of a server that has one password.
    let is_default = user == "default" && node.catalogs.shared().role(user).is_none();
    if is_default { OWNER } else { user }
}

/// Returns the purpose of the client's session, or `None` if the client is too slow.
pub(super) async fn purpose(node: &Node, stream: &mut Stream) -> Option<Purpose> {
    let (origin, certified) = (stream.origin(node, Protocol::Resp), stream.certified());
    let certified = certified.as_deref();
    let demand = login::demand(node, certified.unwrap_or(OWNER), origin, certified);
    if let Ok(Demand::Nothing(principal)) = demand {
        return Some(Purpose::of(principal.claimant()));
    }
    // reason: a client that does not say who it is holds a connection.
    let words = tokio::time::timeout(login::AUTHENTICATION_TIMEOUT, first_request(stream));
    let words = words.await.ok()?;
    let Some((user, password)) = words.as_deref().and_then(credentials) else {
        return Some(Purpose::Session);
    };
    let (admission, user) = (&stream.admission, role_name(node, user));
    let principal = login::with_password(node, admission, user, password, origin, certified).await;
    Some(principal.map_or(Purpose::Session, |own| Purpose::of(own.claimant())))
}

/// Returns the client's first request, and leaves it in the stream. Returns `None` if it is invalid, incomplete or too long.
async fn first_request(stream: &mut Stream) -> Option<Words> {
    let mut received = BytesMut::with_capacity(login::MESSAGE_BYTES_MAX);
    let mut parsed = Ok(None);
    while matches!(parsed, Ok(None))
        && received.len() < login::MESSAGE_BYTES_MAX
        && matches!(stream.read_buf(&mut received).await, Ok(1..))
    {
        parsed = Parser::default().next(&mut received.clone(), UNKNOWN);
    }
    stream.unread(received.freeze());
    parsed.ok().flatten()
}

/// Returns the user and the password of an `AUTH`, or of a `HELLO` that begins with that option.
fn credentials(words: &[Bytes]) -> Option<(&str, &str)> {
    let (user, password): (&[u8], &[u8]) = match words {
        [name, password] if is(name, "auth") => (&b"default"[..], &password[..]),
        [name, user, password] if is(name, "auth") => (&user[..], &password[..]),
        [name, _, option, user, password, ..] if is(name, "hello") && is(option, "auth") => {
            (&user[..], &password[..])
        }
        _ => return None,
    };
    Some((
        std::str::from_utf8(user).ok()?,
        std::str::from_utf8(password).ok()?,
    ))
}
