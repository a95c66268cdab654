//! Buffers a request body before the first attempt, so that no breaker or permit waits for a slow
//! client, and a body without a length gets one.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use http_body::Body as _;
use meridian_edge_base::error::{BodyError, FetchError, UploadLimit};
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_base::message::unsized_body::{
    BufferLimits, Buffering, buffer_unsized, is_stream,
};

use crate::fetch::upstream_order::is_read;
use crate::state::request_context::RequestContext;

pub(super) async fn buffer_body(
    context: &RequestContext,
    mut body: RequestBody,
) -> Result<RequestBody, FetchError> {
    let RequestContext { core, site, client, .. } = context;
    let retry_buffer = site.origins.iter().map(|upstream| upstream.retry_buffer).max().unwrap_or(0);
    let memory = &core.edge.body_memory;
    if body.open_ended_rate().is_none() {
        return body.buffer(retry_buffer, memory).await.map_err(map_body_error);
    }
    let settings = || {
        let origins = site.list_reachable_origins(client.plan.rules());
        origins.filter(|origin| !origin.has_only_files()).map(|origin| origin.buffer_uploads)
    };
    // Do not buffer streams, or the body from a child edge, which has waited for it already.
    if client.is_from_edge() || is_stream(&client.headers) || settings().all(|it| it == Some(false))
    {
        return Ok(body);
    }
    let needs_length = settings().any(|it| it == Some(true));
    // Stop waiting for a GET that has shown no body by now: some clients never end one.
    if is_read(client) && !needs_length && is_silent(&mut body).await? {
        return Ok(body);
    }
    let limits = BufferLimits { retry_buffer, memory, disk: &core.edge.body_disk };
    let outcome = Box::pin(buffer_unsized(&mut body, limits)).await.map_err(map_body_error)?;
    let Buffering::Refused(limit) = outcome else { return Ok(body) };
    let key = match limit {
        UploadLimit::Share | UploadLimit::Total => "accept.body_disk",
        UploadLimit::KeepFree => "disk.keep_free",
        UploadLimit::WriteError => "free disk space for uploads",
    };
    core.edge.report_limit(key, site, "upload without a length refused");
    Err(FetchError::UploadNotBuffered(limit))
}

/// Whether nothing of `request` has arrived yet.
async fn is_silent(request: &mut RequestBody) -> Result<bool, FetchError> {
    let RequestBody::Client { body, .. } = request else { return Ok(false) };
    let polled = poll_fn(|context| Poll::Ready(Pin::new(&mut *body).poll_frame(context))).await;
    let Poll::Ready(frame) = polled else { return Ok(true) };
    let frame = frame.transpose().map_err(|_gone| map_body_error(BodyError::ClientGone))?;
    body.unread(frame.and_then(|frame| frame.into_data().ok()).unwrap_or_default());
    Ok(false)
}

const fn map_body_error(error: BodyError) -> FetchError {
    match error {
        BodyError::TooLarge(limit) => FetchError::RequestTooLarge { limit },
        BodyError::Incomplete
        | BodyError::Stalled(_)
        | BodyError::TooSlow(..)
        | BodyError::ClientGone
        | BodyError::Changed
        | BodyError::Abandoned => {
            FetchError::HttpRequestError { reason: "its body was incomplete" }
        }
    }
}
