//! The HTTP clients for a store and for the service of its credentials, with the headers that the library lacks.
//!
//! Each upload gets `Content-MD5`, so that the store refuses a body that was damaged on the way. The signature has a SHA-256
//! of the body too, but not every store compares it: SeaweedFS 4.18 does not. Reading the object back would be too late for a
//! backup's list, because the damaged list has replaced the good one by then. Amazon refuses a digest that is not signed,
//! so the request is then signed again.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};
use object_store::aws::AwsAuthorizer;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService, ReqwestConnector,
};
use object_store::{Certificate, ClientOptions, CredentialProvider};
use tokio_rustls::rustls::RootCertStore;

use super::credentials::Credentials;

#[derive(Debug)]
pub(super) enum Connector {
    Plain,
    /// For a container's service of credentials, whose token is in the environment.
    OfContainer,
    OfStore(Signer),
}

#[derive(Clone, Debug)]
pub(super) struct Signer {
    pub credentials: Arc<Credentials>,
    pub region: String,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        // The library takes the provider of the process. This fails only if there already is one.
        let _ = nodedb_protocol::tls::provider().install_default();
        let plain = ReqwestConnector::default().connect(&with_system_roots(options))?;
        Ok(match self {
            Connector::Plain => plain,
            Connector::OfContainer => HttpClient::new(WithToken(plain)),
            Connector::OfStore(signer) => HttpClient::new(WithDigest(plain, signer.clone())),
        })
    }
}

/// The library's own lookup fails on a machine without certificates, even for an endpoint without TLS.
fn with_system_roots(options: &ClientOptions) -> ClientOptions {
    let found = rustls_native_certs::load_native_certs().certs.into_iter();
    found
        .filter(|root| RootCertStore::empty().add(root.clone()).is_ok())
        .filter_map(|root| Certificate::from_der(&root).ok())
        .fold(
            options.clone().with_no_system_certificates(true),
            ClientOptions::with_root_certificate,
        )
}

#[derive(Debug)]
struct WithToken(HttpClient);

#[async_trait::async_trait]
impl HttpService for WithToken {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let headers = request.headers_mut();
        if headers
            .get("authorization")
            .is_some_and(|own| own.is_empty())
        {
            let token = std::env::var("AWS_CONTAINER_AUTHORIZATION_TOKEN").ok();
            match token.and_then(|token| token.parse().ok()) {
                Some(token) => headers.insert("authorization", token),
                None => headers.remove("authorization"),
            };
        }
        self.0.execute(request).await
    }
}

impl Signer {
    /// Replaces the signature of a request, so that it covers all headers. The hash of the body is reused.
    async fn sign_again(&self, request: &mut HttpRequest) -> object_store::Result<()> {
        let credential = self.credentials.get_credential().await?;
        let headers = request.headers_mut();
        // The credentials may have been renewed since the first signature.
        headers.remove("x-amz-security-token");
        let hash = headers.get("x-amz-content-sha256");
        let hash = hash.and_then(|own| hex::decode(own.as_bytes()).ok());
        AwsAuthorizer::new(&credential, "s3", &self.region)
            .with_sign_payload(hash.is_some())
            .try_authorize(request, hash.as_deref())
    }
}

#[derive(Debug)]
struct WithDigest(HttpClient, Signer);

#[async_trait::async_trait]
impl HttpService for WithDigest {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // In object_store 0.14, `is_empty` is true for a payload that is not empty.
        let is_upload = request.method() == "PUT" && request.body().content_length() > 0;
        // A directory bucket has credentials of its own, and compares the SHA-256.
        if is_upload && !request.headers().contains_key("x-amz-s3session-token") {
            let body = HttpResponseBody::new(request.body().clone())
                .bytes()
                .await?;
            let digest = STANDARD.encode(Md5::digest(&body));
            let digest = digest.parse().expect("base64 is valid in a header");
            request.headers_mut().insert("content-md5", digest);
            if request.headers().contains_key("authorization") {
                let signed = self.1.sign_again(&mut request).await;
                signed.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
            }
        }
        self.0.execute(request).await
    }
}
