//! Adds `Content-MD5` to each upload, so that the store refuses a body that was damaged on the way.
//!
//! The signature has a SHA-256 of the body too, but not every store compares it: SeaweedFS 4.18 does not. Reading the object
//! back would be too late for a backup's list, because the damaged list has replaced the good one by then.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
    ReqwestConnector,
};
use object_store::{Certificate, ClientOptions};
use tokio_rustls::rustls::RootCertStore;

#[derive(Debug)]
pub(super) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        // The library takes the provider of the process. This fails only if there already is one.
        let _ = nodedb_protocol::tls::provider().install_default();
        let plain = ReqwestConnector::default().connect(&with_system_roots(options))?;
        Ok(HttpClient::new(WithDigest(plain)))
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
struct WithDigest(HttpClient);

#[async_trait::async_trait]
impl HttpService for WithDigest {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // In object_store 0.14, `is_empty` is true for a payload that is not empty.
        if request.method() == "PUT" && request.body().content_length() > 0 {
            let body = HttpResponseBody::new(request.body().clone())
                .bytes()
                .await?;
            let digest = STANDARD.encode(Md5::digest(&body));
            let digest = digest.parse().expect("base64 is valid in a header");
            request.headers_mut().insert("content-md5", digest);
        }
        self.0.execute(request).await
    }
}
