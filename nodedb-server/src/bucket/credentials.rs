//! The credentials of requests to buckets, and their renewal.
//!
//! The library fetches those of an instance, a task or a pod, and again five minutes before they expire. Two cases are added
//! here. While their service is away, the last ones are used, because they may be valid for some minutes more. And when the
//! store refuses them, new ones are fetched, because they may have been revoked early.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use object_store::aws::{AmazonS3Builder, AwsCredential, AwsCredentialProvider};
use object_store::{CredentialProvider, Error, Result};

use super::connector::Connector;

/// The service of the credentials is asked at most this often because of refusals.
const RENEW_EVERY: Duration = Duration::from_millis(250);

/// The service of the credentials has given none.
#[derive(Debug)]
pub(super) struct Unavailable {
    /// Whether it has given some before. Otherwise the machine probably has no such service.
    pub has_worked: bool,
    cause: Error,
}

impl fmt::Display for Unavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("there are no credentials")
    }
}

impl std::error::Error for Unavailable {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.cause)
    }
}

pub(super) struct Credentials {
    builder: AmazonS3Builder,
    state: Mutex<State>,
}

struct State {
    source: AwsCredentialProvider,
    made: Instant,
    /// The last credentials, unless the store has refused them.
    last: Option<Arc<AwsCredential>>,
    has_worked: bool,
}

/// Shows nothing, because the builder has the secret key (O6).
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}

/// Whether the environment has the credentials themselves, which then cannot be renewed.
pub(super) fn are_fixed() -> bool {
    std::env::var_os("AWS_ACCESS_KEY_ID").is_some()
}

impl Credentials {
    /// Sends no request. It adds those of Amazon's variables that the library does not know to `builder`.
    pub fn new(mut builder: AmazonS3Builder) -> Result<Credentials> {
        let variable = |name| std::env::var(name).ok();
        if let Some(endpoint) = variable("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
            builder = builder.with_metadata_endpoint(endpoint.trim_end_matches('/'));
        }
        let mut connector = Connector::Plain;
        if variable("AWS_CONTAINER_CREDENTIALS_FULL_URI").is_some()
            && variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE").is_none()
        {
            // Without a file, the library would ignore the URI, and take the role of the machine.
            let key = object_store::aws::AmazonS3ConfigKey::ContainerAuthorizationTokenFile;
            builder = builder.with_config(key, "/dev/null");
            connector = Connector::OfContainer;
        }
        let builder = builder.with_http_connector(connector);
        let state = Mutex::new(State {
            source: builder.clone().build()?.credentials().clone(),
            made: Instant::now(),
            last: None,
            has_worked: false,
        });
        Ok(Credentials { builder, state })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the next request fetch new credentials.
    pub fn renew(&self) {
        let mut state = self.state();
        if are_fixed() || state.made.elapsed() < RENEW_EVERY {
            return;
        }
        // The library's cache cannot be emptied, so it is replaced.
        if let Ok(client) = self.builder.clone().build() {
            state.source = client.credentials().clone();
            (state.made, state.last) = (Instant::now(), None);
        }
    }
}

#[async_trait::async_trait]
impl CredentialProvider for Credentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> Result<Arc<AwsCredential>> {
        let source = self.state().source.clone();
        let fetched = source.get_credential().await;
        let mut state = self.state();
        match fetched {
            Ok(new) => {
                state.has_worked = true;
                Ok(state.last.insert(new).clone())
            }
            Err(cause) => state.last.clone().ok_or_else(|| Error::Generic {
                store: "S3",
                source: Box::new(Unavailable {
                    has_worked: state.has_worked,
                    cause,
                }),
            }),
        }
    }
}
