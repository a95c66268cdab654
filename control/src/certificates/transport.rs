//! The connection to a CA: one request each, over TLS, limited in time and size.
//!
//! instant-acme's own client needs the certificate store of the system, which small images do not have.

use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::HOST;
use http::uri::PathAndQuery;
use http::{HeaderValue, Request, Response, Uri};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use meridian_control_node::sys;
use meridian_control_tls::config::for_origins;
use meridian_control_tls::error::TlsError;
use meridian_control_tls::roots;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

/// Time for one request. CAs check nothing while a client waits.
const PATIENCE: Duration = Duration::from_secs(30);

/// The largest response: a long chain of certificates.
const MAX_RESPONSE: usize = 1 << 20;

/// Sends requests to a CA.
#[derive(Clone)]
pub(crate) struct Transport(TlsConnector);

/// Why a CA does not answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unanswered {
    #[error("cannot connect to {0}: {1}")]
    Connect(String, std::io::Error),
    #[error("{0} did not answer within {PATIENCE:?}")]
    Overdue(String),
    #[error("the connection to {0} broke: {1}")]
    Broken(String, hyper::Error),
    #[error("{0} sent no usable answer: {1}")]
    Answer(String, Box<dyn std::error::Error + Send + Sync>),
    #[error("{0} is not an https URL with a host")]
    Address(String),
}

impl Transport {
    /// Accepts certificates of the authorities in `file`, or of those that the system knows. Blocks.
    ///
    /// # Errors
    /// If there is no authority.
    pub(crate) fn new(file: Option<&Path>) -> Result<Self, TlsError> {
        let roots = file.map_or_else(roots::system, roots::file)?;
        Ok(Self(TlsConnector::from(Arc::new(for_origins(roots, None, false)?))))
    }

    async fn exchange(
        self,
        mut request: Request<BodyWrapper<Bytes>>,
        host: String,
    ) -> Result<Response<Full<Bytes>>, Unanswered> {
        let uri = std::mem::replace(request.uri_mut(), Uri::from_static("/"));
        let bad = || Unanswered::Address(uri.to_string());
        let name = uri.host().filter(|_| uri.scheme_str() == Some("https")).ok_or_else(bad)?;
        let port = uri.port_u16().unwrap_or(443);
        let server = ServerName::try_from(name.trim_matches(['[', ']']).to_owned());
        let server = server.map_err(|_invalid| bad())?;
        let failed = |error| Unanswered::Connect(host.clone(), error);
        let stream = sys::connect(&format!("{name}:{port}")).await.map_err(failed)?;
        let stream = self.0.connect(server, stream).await.map_err(failed)?;

        let target = uri.path_and_query().map_or("/", PathAndQuery::as_str);
        *request.uri_mut() = target.parse().map_err(|_invalid| bad())?;
        let authority = uri.authority().map_or(name, |authority| authority.as_str());
        let authority = HeaderValue::from_str(authority).map_err(|_invalid| bad())?;
        request.headers_mut().insert(HOST, authority);

        let broken = |error| Unanswered::Broken(host.clone(), error);
        let (mut sender, connection) = handshake(TokioIo::new(stream)).await.map_err(broken)?;
        let mut driver = JoinSet::new(); // ends with this function
        driver.spawn(async move { drop(connection.await) });
        let (head, body) = sender.send_request(request).await.map_err(broken)?.into_parts();
        let body = Limited::new(body, MAX_RESPONSE).collect().await;
        let body = body.map_err(|error| Unanswered::Answer(host.clone(), error))?;
        Ok(Response::from_parts(head, Full::new(body.to_bytes())))
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let host = request.uri().host().unwrap_or("the CA").to_owned();
        let exchange = self.clone().exchange(request, host.clone());
        Box::pin(async move {
            let answer = tokio::time::timeout(PATIENCE, exchange).await;
            let answer = answer.unwrap_or_else(|_elapsed| Err(Unanswered::Overdue(host)));
            answer.map(BytesResponse::from).map_err(|error| Error::Other(Box::new(error)))
        })
    }
}
