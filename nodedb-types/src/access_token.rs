//! Access tokens: what scripts and services send in place of a user's name and password.
//!
//! A token is `ndbt_`, the id of its role, `_` and 32 random bytes in hexadecimal digits. So the server compares
//! it with the tokens of one role only, and programs that look for leaked secrets find tokens. The server keeps
//! a hash of each. A fast hash is enough, because 2^256 tokens cannot be tried. Random bytes come from the caller.

use std::fmt::Write;

use sha2::{Digest, Sha256};

use crate::RelationName;
use crate::RoleId;
use crate::scram::is_same;

/// The prefix with which every access token begins.
pub const PREFIX: &str = "ndbt_";
/// The special user name for a login by access token. In a connection URL with this user, the password is the token.
pub const USER: &str = "token";
/// The number of random bytes in a token.
pub const SECRET_BYTES: usize = 32;

/// The server's record of an access token. It holds a hash, not the token itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AccessToken {
    /// The token's name, which is unique among the tokens of its role.
    pub name: String,
    /// SHA-256 of the token's text.
    pub hash: [u8; 32],
    /// The time at which the token was created, in microseconds since 1970.
    pub created: i64,
    /// The time at which the token expires, in microseconds since 1970.
    pub valid_until: i64,
    /// Set if the token's sessions are restricted.
    pub restriction: Option<Restriction>,
    /// The hash of the token of the same role whose session has created this one. Both are dropped together.
    pub parent: Option<[u8; 32]>,
}

/// How a restricted session is limited beyond the lists that hold for all such sessions.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Restriction {
    pub is_read_only: bool,
    /// If there are any, the client's statements can use only the routines of these names, and no relation.
    pub routines: Vec<RelationName>,
}

impl AccessToken {
    /// Whether `hash` matches this token's hash and the token has not expired at `now_us`.
    pub fn fits(&self, hash: &[u8; 32], now_us: i64) -> bool {
        is_same(&self.hash, hash) && now_us < self.valid_until
    }
}

/// Builds the string that a client presents as its access token. It contains the id of `role` and the random bytes in
/// `secret`.
pub fn new_text(role: RoleId, secret: [u8; SECRET_BYTES]) -> String {
    let mut text = format!("{PREFIX}{}_", role.0);
    for byte in secret {
        // Writing to a string cannot fail.
        let _ = write!(text, "{byte:02x}");
    }
    text
}

/// Returns the role id that is embedded in an access token. `None` if the text is not a token.
pub fn role_of(text: &str) -> Option<RoleId> {
    let (role, secret) = text.strip_prefix(PREFIX)?.split_once('_')?;
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let is_secret = secret.len() == 2 * SECRET_BYTES && secret.bytes().all(is_digit);
    let is_number = role.bytes().all(|byte| byte.is_ascii_digit());
    (is_secret && is_number)
        .then(|| role.parse().ok().map(RoleId))
        .flatten()
}

/// Returns the SHA-256 hash of a token's text, which the server stores and compares.
pub fn hash(text: &str) -> [u8; 32] {
    Sha256::digest(text).into()
}

/// Whether a text has the form of a signed JSON Web Token: three parts, of which the first encodes a JSON object.
pub fn is_jwt(text: &str) -> bool {
    (text.starts_with("ey") || text.starts_with("ew")) && text.matches('.').count() == 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_names_its_role() {
        let text = new_text(RoleId(16_384), [0xAB; SECRET_BYTES]);
        assert_eq!(text, format!("ndbt_16384_{}", "ab".repeat(SECRET_BYTES)));
        assert_eq!(role_of(&text), Some(RoleId(16_384)));
        for other in [
            "",
            "ndbt_",
            "ndbt_16384_",
            "ndbt_16384_ab",
            &text[1..],
            &text[..text.len() - 1],
            &format!("{text}0"),
            &text.to_uppercase(),
            &text.replace("16384", ""),
            &text.replace("16384", "+1638"),
            &text.replace("16384", "99999999999"),
        ] {
            assert_eq!(role_of(other), None, "{other}");
        }
    }

    #[test]
    fn a_token_fits_its_hash_until_it_expires() {
        let text = new_text(RoleId::OWNER, [1; SECRET_BYTES]);
        let token = AccessToken {
            restriction: None,
            parent: None,
            name: "ci".to_owned(),
            hash: hash(&text),
            created: 0,
            valid_until: 10,
        };
        assert!(token.fits(&hash(&text), 9));
        assert!(!token.fits(&hash(&text), 10));
        let other = new_text(RoleId::OWNER, [2; SECRET_BYTES]);
        assert!(!token.fits(&hash(&other), 9));
    }
}
