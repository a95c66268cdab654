//! The HTTP client of the exporter: one connection to the collector, kept between batches.

use std::error::Error;
use std::fmt::Write;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use http::{HeaderMap, Request, Response, StatusCode, Uri};
use meridian_config::shared::traces::Endpoint;
use meridian_control_node::sys;
use meridian_control_tls::config::for_origins;
use meridian_control_tls::connect::Connector;
use meridian_control_tls::error::TlsError;
use meridian_control_tls::roots;
use opentelemetry_http::{HttpClient, HttpError};
use parking_lot::Mutex;

use crate::client::pool::{Pool, Retry};
use crate::client::{ApiClient, CallError};
use crate::retry_after::parse_retry_after;

/// Timeout of a request, including connecting, as OpenTelemetry recommends.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// Max size of a response, which is normally almost empty.
const MAX_RESPONSE_SIZE: usize = 1 << 16;

/// The port for OTLP over gRPC.
const GRPC_PORT: u16 = 4317;

/// Why the last batch was not accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) cause: String,
    /// Whether the same batch may be accepted later.
    pub(super) is_retryable: bool,
    /// The delay that the collector requested.
    pub(super) retry_after: Option<Duration>,
}

/// Shared with the exporter, because the OTLP library does not pass on the cause of a failure.
pub(super) type LastFailure = Arc<Mutex<Option<Failure>>>;

#[derive(Debug)]
pub(super) struct Collector {
    client: ApiClient,
    pool: Pool,
    is_grpc: bool,
    path: Uri,
    headers: HeaderMap,
    failure: LastFailure,
}

impl Collector {
    pub(super) fn new(endpoint: &Endpoint, headers: HeaderMap) -> Result<Self, TlsError> {
        let Endpoint { host, port, path, is_https } = endpoint;
        let address = format!("{host}:{port}");
        let client = if *is_https {
            let config = for_origins(roots::system_roots()?, None, false)?;
            ApiClient::with_connector(&address, Connector::new(config, host.as_str())?)
        } else {
            ApiClient::plain(&address)
        };
        Ok(Self {
            client,
            pool: Pool::new(Retry::Always),
            is_grpc: *port == GRPC_PORT,
            path: path.parse().unwrap_or_default(),
            headers,
            failure: LastFailure::default(),
        })
    }

    pub(super) fn last_failure(&self) -> LastFailure {
        Arc::clone(&self.failure)
    }

    /// Rewrites the OTLP library's request to use this client's path and headers.
    fn build_request(&self, original: Request<Bytes>) -> Request<Bytes> {
        let (mut head, body) = original.into_parts();
        let original = std::mem::replace(&mut head.headers, self.headers.clone());
        for name in [CONTENT_TYPE, CONTENT_ENCODING] {
            head.headers.extend(original.get(&name).map(|value| (name, value.clone())));
        }
        head.uri = self.path.clone();
        Request::from_parts(head, body)
    }

    fn classify_failure(&self, outcome: &Result<Response<Bytes>, CallError>) -> Option<Failure> {
        let (mut cause, is_retryable) = match outcome {
            Ok(response) if response.status().is_success() => return None,
            Ok(response) => {
                let status = response.status();
                (format!("it answered {status}"), is_retryable(status))
            }
            Err(error) => (format_error_chain(error), true),
        };
        if self.is_grpc {
            cause.push_str("; port 4317 is usually for gRPC, and 4318 for HTTP");
        }
        let response = outcome.as_ref().ok().filter(|_| is_retryable);
        let retry_after = response.and_then(|one| parse_retry_after(one.headers(), sys::wall()));
        Some(Failure { cause, is_retryable, retry_after })
    }
}

/// The statuses after which OTLP allows another attempt.
fn is_retryable(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::TOO_MANY_REQUESTS
            | StatusCode::BAD_GATEWAY
            | StatusCode::SERVICE_UNAVAILABLE
            | StatusCode::GATEWAY_TIMEOUT
    )
}

/// Formats an error with its chain of causes.
fn format_error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let message = error.to_string();
        if !text.contains(&message) {
            write!(text, ": {message}").expect("writing to a String does not fail");
        }
        cause = error.source();
    }
    text
}

type ResponseFuture<'f> =
    Pin<Box<dyn Future<Output = Result<Response<Bytes>, HttpError>> + Send + 'f>>;

impl HttpClient for Collector {
    fn send_bytes<'c, 'f>(&'c self, request: Request<Bytes>) -> ResponseFuture<'f>
    where
        'c: 'f,
        Self: 'f,
    {
        Box::pin(async move {
            let request = self.build_request(request);
            let deadline = sys::now() + TIMEOUT;
            let outcome = self
                .pool
                .call("collector", &self.client, request, MAX_RESPONSE_SIZE, deadline)
                .await;
            let failure = self.classify_failure(&outcome);
            *self.failure.lock() = failure;
            Ok(outcome?)
        })
    }
}
