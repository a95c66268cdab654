//! Keeps the `Retry-After` of a CA's error responses (RFC 8555 §6.6), which instant-acme would drop.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient, Problem};
use meridian_control_client::retry_after::parse_retry_after;
use meridian_control_node::sys;

/// A 429 or 5xx with `Retry-After`. It passes through instant-acme as [`Error::Other`].
#[derive(Debug, thiserror::Error)]
#[error("the CA answered {status}")]
pub(crate) struct Throttled {
    status: StatusCode,
    pub(crate) retry_after: Duration,
    pub(crate) problem: Option<Problem>,
}

/// Wraps an HTTP client, and turns a 429 or 5xx with `Retry-After` into a [`Throttled`] error.
pub(crate) struct ThrottleAware(pub(crate) Box<dyn HttpClient>);

impl HttpClient for ThrottleAware {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let response = self.0.request(request);
        Box::pin(async move {
            let mut response = response.await?;
            let status = response.parts.status;
            let is_busy = status == StatusCode::TOO_MANY_REQUESTS || status.is_server_error();
            let retry_after = parse_retry_after(&response.parts.headers, sys::wall());
            let Some(retry_after) = retry_after.filter(|_| is_busy) else { return Ok(response) };
            let body = response.body.into_bytes().await.unwrap_or_default();
            let problem = serde_json::from_slice(&body).ok();
            Err(Error::Other(Box::new(Throttled { status, retry_after, problem })))
        })
    }
}
