//! The connection to a CA: one request each, over TLS, limited in time and size.
//!
//! instant-acme's own client needs the certificate store of the system, which small images do not have.

use std::path::Path;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use http::header::HOST;
use http::uri::PathAndQuery;
use http::{HeaderValue, Request, Response, Uri};
use http_body_util::{BodyExt, Full, Limited};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use meridian_control_client::client::{ApiClient, CallError, ClusterCa};
use meridian_control_node::sys;
use meridian_control_tls::error::TlsError;
use tokio_rustls::rustls::pki_types::ServerName;

/// Timeout of one request. CAs validate asynchronously, never while a client waits.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Max size of a response: enough for a long certificate chain.
const MAX_RESPONSE_SIZE: usize = 1 << 20;

/// Sends requests to a CA.
#[derive(Clone)]
pub(crate) struct Transport(ClusterCa);

/// Why a request to a CA failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TransportError {
    #[error("cannot connect to {0}: {1}")]
    Connect(String, std::io::Error),
    #[error("{0} did not answer within {TIMEOUT:?}")]
    TimedOut(String),
    #[error("the connection to {0} broke: {1}")]
    ConnectionLost(String, hyper::Error),
    #[error("{0} sent no usable answer: {1}")]
    BadResponse(String, Box<dyn std::error::Error + Send + Sync>),
    #[error("{0} is not an https URL with a host")]
    InvalidUrl(String),
}

impl Transport {
    /// Trusts the root certificates in `file`, or else those of the system. Blocks.
    ///
    /// # Errors
    /// If there is no root certificate.
    pub(crate) fn new(file: Option<&Path>) -> Result<Self, TlsError> {
        ClusterCa::read_or_system(file).map(Self)
    }

    async fn send_request(
        self,
        mut request: Request<BodyWrapper<Bytes>>,
        host: String,
    ) -> Result<Response<Full<Bytes>>, TransportError> {
        let uri = std::mem::replace(request.uri_mut(), Uri::from_static("/"));
        let invalid_url = || TransportError::InvalidUrl(uri.to_string());
        let name =
            uri.host().filter(|_| uri.scheme_str() == Some("https")).ok_or_else(invalid_url)?;
        let port = uri.port_u16().unwrap_or(443);
        let server = ServerName::try_from(name.trim_matches(['[', ']']).to_owned());
        let server = server.map_err(|_invalid| invalid_url())?;
        let client = ApiClient::with_ca(&format!("{name}:{port}"), self.0, server);

        let target = uri.path_and_query().map_or("/", PathAndQuery::as_str);
        *request.uri_mut() = target.parse().map_err(|_invalid| invalid_url())?;
        let authority = uri.authority().map_or(name, |authority| authority.as_str());
        let authority = HeaderValue::from_str(authority).map_err(|_invalid| invalid_url())?;
        request.headers_mut().insert(HOST, authority);

        let (head, body) = request.into_parts();
        let Ok(body) = body.collect().await;
        let request = Request::from_parts(head, body.to_bytes());

        let connect_error = |error| match error {
            CallError::Connect(source) => TransportError::Connect(host.clone(), source),
            CallError::Broken { source, .. } => {
                TransportError::ConnectionLost(host.clone(), source)
            }
            CallError::TimedOut { .. } => TransportError::TimedOut(host.clone()),
            CallError::TooLarge { .. } => TransportError::BadResponse(host.clone(), error.into()),
        };
        let deadline = sys::now() + TIMEOUT;
        let mut connection = client.connect(deadline).await.map_err(connect_error)?;
        let (head, body) =
            connection.send(request, deadline).await.map_err(connect_error)?.into_parts();
        let body = Limited::new(body, MAX_RESPONSE_SIZE).collect().await;
        let body = body.map_err(|error| TransportError::BadResponse(host.clone(), error))?;
        Ok(Response::from_parts(head, Full::new(body.to_bytes())))
    }
}

impl HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let host = request.uri().host().unwrap_or("the CA").to_owned();
        let sending = self.clone().send_request(request, host.clone());
        Box::pin(async move {
            let response = tokio::time::timeout(TIMEOUT, sending).await;
            let response = response.unwrap_or_else(|_elapsed| Err(TransportError::TimedOut(host)));
            response.map(BytesResponse::from).map_err(|error| Error::Other(Box::new(error)))
        })
    }
}
