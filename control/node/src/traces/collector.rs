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
use meridian_control_tls::config::for_origins;
use meridian_control_tls::connect::Connector;
use meridian_control_tls::error::TlsError;
use meridian_control_tls::roots;
use opentelemetry_http::{HttpClient, HttpError};
use parking_lot::Mutex;

use crate::client::pool::{Pool, Retry};
use crate::client::{ApiClient, CallError};
use crate::retry_after::parse_retry_after;
use crate::sys;

/// Time limit of a request, including the connection: what OpenTelemetry recommends.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// Size limit of a response, which says next to nothing.
const LARGEST: usize = 1 << 16;

/// The port for OTLP over gRPC.
const GRPC: u16 = 4317;

/// Why the last batch was not taken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) cause: String,
    /// Whether the same batch may be taken later.
    pub(super) may_repeat: bool,
    /// How long the collector wants no requests.
    pub(super) retry_after: Option<Duration>,
}

/// Shared with the exporter, to which the library does not pass the cause on.
pub(super) type LastFailure = Arc<Mutex<Option<Failure>>>;

/// See the module.
#[derive(Debug)]
pub(super) struct Collector {
    client: ApiClient,
    pool: Pool,
    is_grpc: bool,
    path: Uri,
    fields: HeaderMap,
    failure: LastFailure,
}

impl Collector {
    pub(super) fn new(endpoint: &Endpoint, fields: HeaderMap) -> Result<Self, TlsError> {
        let Endpoint { host, port, path, is_https } = endpoint;
        let address = format!("{host}:{port}");
        let client = if *is_https {
            let config = for_origins(roots::system()?, None, false)?;
            ApiClient::with_connector(&address, Connector::new(config, host.as_str())?)
        } else {
            ApiClient::plain(&address)
        };
        Ok(Self {
            client,
            pool: Pool::new(Retry::Always),
            is_grpc: *port == GRPC,
            path: path.parse().unwrap_or_default(),
            fields,
            failure: LastFailure::default(),
        })
    }

    pub(super) fn last_failure(&self) -> LastFailure {
        Arc::clone(&self.failure)
    }

    /// The request of the library with the fields of this client.
    fn request(&self, made: Request<Bytes>) -> Request<Bytes> {
        let (mut head, body) = made.into_parts();
        let made = std::mem::replace(&mut head.headers, self.fields.clone());
        for name in [CONTENT_TYPE, CONTENT_ENCODING] {
            head.headers.extend(made.get(&name).map(|value| (name, value.clone())));
        }
        head.uri = self.path.clone();
        Request::from_parts(head, body)
    }

    fn failure_of(&self, outcome: &Result<Response<Bytes>, CallError>) -> Option<Failure> {
        let (mut cause, may_repeat) = match outcome {
            Ok(response) if response.status().is_success() => return None,
            Ok(response) => {
                let status = response.status();
                (format!("it answered {status}"), may_repeat(status))
            }
            Err(error) => (chain(error), true),
        };
        if self.is_grpc {
            cause.push_str("; port 4317 is usually for gRPC, and 4318 for HTTP");
        }
        let response = outcome.as_ref().ok().filter(|_| may_repeat);
        let retry_after = response.and_then(|one| parse_retry_after(one.headers(), sys::wall()));
        Some(Failure { cause, may_repeat, retry_after })
    }
}

/// The statuses after which OTLP allows another attempt.
fn may_repeat(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::TOO_MANY_REQUESTS
            | StatusCode::BAD_GATEWAY
            | StatusCode::SERVICE_UNAVAILABLE
            | StatusCode::GATEWAY_TIMEOUT
    )
}

/// An error with its causes.
fn chain(error: &dyn Error) -> String {
    let (mut text, mut cause) = (error.to_string(), error.source());
    while let Some(error) = cause {
        let message = error.to_string();
        if !text.contains(&message) {
            write!(text, ": {message}").expect("writing to a String does not fail");
        }
        cause = error.source();
    }
    text
}

type Sending<'f> = Pin<Box<dyn Future<Output = Result<Response<Bytes>, HttpError>> + Send + 'f>>;

impl HttpClient for Collector {
    fn send_bytes<'c, 'f>(&'c self, request: Request<Bytes>) -> Sending<'f>
    where
        'c: 'f,
        Self: 'f,
    {
        Box::pin(async move {
            let request = self.request(request);
            let deadline = sys::now() + TIMEOUT;
            let outcome =
                self.pool.call("collector", &self.client, request, LARGEST, deadline).await;
            let failure = self.failure_of(&outcome);
            *self.failure.lock() = failure;
            Ok(outcome?)
        })
    }
}
