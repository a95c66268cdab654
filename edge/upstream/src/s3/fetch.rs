//! Fetches an object from a bucket. One attempt takes a second request where S3 differs from a web
//! server.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use http::{HeaderValue, Method, Response, StatusCode, header};
use meridian_edge_access::target::split_query;
use meridian_edge_base::error::FetchError;
use tokio_util::task::TaskTracker;
use tracing::warn;

use crate::exchange::{ConnectionLease, ExchangeFailure, map_exchange_error, send_request};
use crate::request::OriginRequest;
use crate::resilience::deadline::Deadline;
use crate::resilience::permit::BulkheadPermit;
use crate::resilience::slow_call::CallTimer;
use crate::s3::Bucket;
use crate::s3::response::{
    Fault, classify_error, filter_error_headers, filter_object_headers, is_directory, is_listing,
};
use crate::server::Upstream;

/// Max size of an error body.
const MAX_ERROR_SIZE: usize = 64 << 10;

/// Like [`send_request`], for the `bucket` of `upstream`. Errors have no body.
pub async fn fetch_object(
    bucket: &Bucket,
    upstream: &Arc<Upstream>,
    core: usize,
    permit: BulkheadPermit,
    mut request: OriginRequest<'_>,
    timer: &mut CallTimer<'_>,
    tasks: &TaskTracker,
) -> Result<(Response<()>, ConnectionLease), ExchangeFailure> {
    let rejected = |cause| FetchError::BucketRejected { upstream: upstream.name.clone(), cause };
    let sign = |request: &OriginRequest<'_>| {
        bucket.sign_request(&upstream.authority, upstream.clock.now().wall, request)
    };
    let signed = sign(&request)?;
    let (mut response, mut lease) =
        send_request(upstream, core, permit, signed, &|_, _| {}, timer, tasks).await?;
    // Only the body distinguishes a missing object from a wrong key or bucket.
    let needs_code =
        request.method == Method::HEAD && matches!(response.status().as_u16(), 400 | 403 | 404);
    if needs_code || has_ignored_if_range(&request, &response) {
        request.headers.remove(&header::IF_RANGE);
        request.headers.remove(&header::RANGE);
        if needs_code {
            request.method = Method::GET;
            request.headers.set(&header::RANGE, &HeaderValue::from_static("bytes=0-0"));
        }
        let first_status = response.status();
        let signed = sign(&request)?;
        let permit = lease.into_permit(upstream.clock.mono());
        upstream.counters.requests.fetch_add(1, Ordering::Relaxed);
        (response, lease) =
            send_request(upstream, core, permit, signed, &|_, _| {}, timer, tasks).await?;
        if needs_code && response.status().is_success() {
            // The object was created between the two requests, or the client's range caused the
            // error.
            *response.status_mut() = if first_status == StatusCode::FORBIDDEN {
                StatusCode::NOT_FOUND
            } else {
                first_status
            };
        }
    }
    let status =
        if is_directory(response.headers()) { StatusCode::NOT_FOUND } else { response.status() };
    if status.is_success() && is_listing(response.headers()) {
        return Err(
            rejected("XML without an ETag, which is no object: check s3.style".to_owned()).into()
        );
    } else if status.is_success() || status == StatusCode::NOT_MODIFIED {
        bucket.has_served.store(true, Ordering::Relaxed);
        *response.headers_mut() = filter_object_headers(response.headers());
    } else {
        let body = read_error(upstream, &mut lease, timer.deadline).await?;
        *response.status_mut() =
            map_error(bucket, upstream, &request, status, &body).map_err(rejected)?;
        *response.headers_mut() = filter_error_headers(response.headers());
    }
    Ok((response, lease))
}

/// Maps an error of S3 to the status for the client, and logs it if that status hides its cause.
///
/// # Errors
/// The cause, if the key, the bucket or a setting is at fault.
fn map_error(
    bucket: &Bucket,
    upstream: &Upstream,
    request: &OriginRequest<'_>,
    status: StatusCode,
    body: &[u8],
) -> Result<StatusCode, String> {
    let (code, fault) = classify_error(status, body);
    let is_revalidation = ["if-none-match", "if-modified-since"]
        .iter()
        .any(|name| request.headers.get(name).is_some());
    let missing = StatusCode::NOT_FOUND;
    let (status, advice) = match fault {
        Fault::Bucket(advice) => return Err(format!("{} {code}: check {advice}", status.as_u16())),
        Fault::Request(status) => return Ok(status),
        Fault::Object(status, advice) => (status, advice),
        Fault::Denied if is_revalidation => {
            (missing, "it was readable before: unless it was deleted, check the key's policy")
        }
        Fault::Denied if !bucket.has_served.load(Ordering::Relaxed) => {
            (missing, "no object was readable yet: if it exists, check the key's policy")
        }
        Fault::Denied => return Ok(missing),
    };
    if bucket.claim_warning(advice, upstream.clock.mono()) {
        let path = split_query(&request.target).0;
        warn!(target: "event", origin = upstream.name, path, code, advice, "bucket refused an object");
    }
    Ok(status)
}

/// Whether the server sent a range of another version despite `If-Range`, which is not part of the
/// S3 API.
fn has_ignored_if_range(request: &OriginRequest<'_>, response: &Response<()>) -> bool {
    let is_current = |value: &[u8]| {
        [header::ETAG, header::LAST_MODIFIED]
            .iter()
            .any(|name| response.headers().get(name).is_some_and(|current| current == value))
    };
    matches!(response.status(), StatusCode::PARTIAL_CONTENT | StatusCode::RANGE_NOT_SATISFIABLE)
        && !request.headers.get_all("if-range").all(is_current)
}

async fn read_error(
    upstream: &Upstream,
    lease: &mut ConnectionLease,
    deadline: Deadline,
) -> Result<Vec<u8>, FetchError> {
    let reading = async {
        let mut body = Vec::new();
        while !lease.is_end_stream()
            && let Some(frame) = poll_fn(|context| lease.poll_frame(context)).await
        {
            let frame = frame.map_err(|error| map_exchange_error(upstream, error))?;
            body.extend_from_slice(&frame.into_data().unwrap_or_default());
            if body.len() > MAX_ERROR_SIZE {
                let reason = "its error document is larger than 64KiB";
                return Err(FetchError::HttpProtocolError {
                    upstream: upstream.name.clone(),
                    reason,
                });
            }
        }
        Ok(body)
    };
    let read =
        deadline.timeout(upstream.clock.mono(), upstream.limits.between_bytes, reading).await;
    read.map_err(|limit| FetchError::HttpResponseTimeout {
        upstream: upstream.name.clone(),
        limit,
    })?
}
