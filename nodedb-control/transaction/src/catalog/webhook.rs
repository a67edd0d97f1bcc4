//! Webhooks as data: what they read, and where and how they send it.

use std::fmt;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use nodedb_types::access::Access;
use nodedb_types::{CollectionId, Failure, RelationName, Result, SqlState};

use super::Snapshot;
use super::group::Source;
use super::object::{Kind, Object};

#[derive(Clone, PartialEq, Debug)]
pub struct Webhook {
    pub id: CollectionId,
    /// The webhook's name. [`Webhook::key`] wraps it in a `RelationName`, the type by which the catalog looks up objects.
    pub name: RelationName,
    pub source: Source,
    /// Many URLs are secrets themselves. It is empty until it is set, and so is `secret`.
    pub url: nodedb_types::secret::Secret,
    pub secret: Secret,
    pub options: Options,
    pub access: Access,
}

impl Webhook {
    /// Whether it has a URL and a secret. One that comes from a dump of the schema has neither.
    pub fn is_complete(&self) -> bool {
        !self.url.0.is_empty() && !self.secret.0.is_empty()
    }

    /// Returns the catalog key for a webhook's name. Like change streams, webhooks are in no schema.
    pub fn key(name: &str) -> RelationName {
        RelationName::new("", name)
    }
}

/// The secret key with which a webhook signs its requests.
#[derive(Clone, PartialEq)]
pub struct Secret(pub Vec<u8>);

impl Secret {
    /// Parses a secret in the Standard Webhooks format. The error does not quote the text.
    pub fn parse(text: &str) -> Result<Secret> {
        let key = STANDARD
            .decode(text.strip_prefix("whsec_").unwrap_or(text))
            .ok();
        key.filter(|key| (24..=64).contains(&key.len())).map(Secret).ok_or_else(|| {
            Failure::new(SqlState::InvalidParameterValue, "invalid webhook secret")
                .with_hint("Write whsec_ and then 24 to 64 random bytes in base64, as from: openssl rand -base64 32")
        })
    }

    /// Returns `None` if the secret is not set.
    pub fn text(&self) -> Option<String> {
        (!self.0.is_empty()).then(|| format!("whsec_{}", STANDARD.encode(&self.0)))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Options {
    /// The maximum number of events that a webhook sends in one HTTP request.
    pub batch_size: u32,
    /// The maximum number of times that a webhook tries to send one batch of events. If all attempts fail, the events are
    /// stored as undeliverable (dead letters).
    pub max_attempts: u32,
    /// The timeout in milliseconds for a whole request, including the time to connect.
    pub timeout_ms: u32,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            batch_size: 100,
            max_attempts: 100,
            timeout_ms: 15_000,
        }
    }
}

impl Options {
    pub fn list(self) -> [(&'static str, u32); 3] {
        [
            ("batch_size", self.batch_size),
            ("max_attempts", self.max_attempts),
            ("timeout_ms", self.timeout_ms),
        ]
    }

    /// Sets a webhook option by name. Fails with 22023 for an unknown name or a value out of range.
    pub fn set(&mut self, name: &str, value: &str) -> Result<()> {
        let invalid = |message: String| Failure::new(SqlState::InvalidParameterValue, message);
        let (option, most) = match name {
            "batch_size" => (&mut self.batch_size, 1000),
            "max_attempts" => (&mut self.max_attempts, 1_000_000),
            "timeout_ms" => (&mut self.timeout_ms, 60_000),
            _ => {
                let failure = invalid(format!("unrecognized parameter \"{name}\""));
                return Err(
                    failure.with_hint("A webhook has batch_size, max_attempts and timeout_ms.")
                );
            }
        };
        let number = value
            .parse()
            .ok()
            .filter(|number| (1..=most).contains(number));
        *option =
            number.ok_or_else(|| invalid(format!("{name} must be an integer from 1 to {most}")))?;
        Ok(())
    }
}

impl Snapshot {
    pub fn all_webhooks(&self) -> impl Iterator<Item = &Arc<Webhook>> {
        self.objects_of(Kind::Webhook)
            .filter_map(|object| match object {
                Object::Webhook(webhook) => Some(webhook),
                _ => None,
            })
    }
}
