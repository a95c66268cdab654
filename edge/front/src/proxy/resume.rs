//! Requests the rest of a download whose edge has stopped, died or hangs. `BodyWatch` decides
//! whether the response continues it.
//!
//! # Invariants
//! - The request has the client's own headers, so the next edge applies its access rules again.

use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;
use http::{Response, StatusCode, header};
use meridian_control_client::liveness::body::Refetch;
use meridian_control_client::liveness::resume::Remainder;
use meridian_control_node::backoff::Backoff;
use meridian_control_node::sys;
use meridian_edge_http::client_body::ClientBody;
use tokio::time::{sleep, timeout};

use crate::proxy::edge_body::EdgeBody;
use crate::proxy::failover::{Failover, ProxiedRequest};
use crate::proxy::upload::Upload;
use crate::redirect::SteeringInput;

/// Bounds on the delay between two attempts.
const MIN_DELAY: Duration = Duration::from_millis(50);
const MAX_DELAY: Duration = Duration::from_secs(2);

struct Download {
    failover: Arc<Failover>,
    input: SteeringInput,
    head: Parts,
}

pub(super) fn build_refetch(
    failover: Arc<Failover>,
    input: SteeringInput,
    mut head: Parts,
) -> Refetch<EdgeBody> {
    head.extensions.clear(); // no interim response may follow
    let download = Arc::new(Download { failover, input, head });
    Box::new(move |remainder| {
        let download = Arc::clone(&download);
        Box::pin(async move {
            let limit = download.failover.front.config.resume_timeout.get();
            timeout(limit, download.request_remainder(&remainder)).await.ok()
        })
    })
}

impl Download {
    /// Tries the nearest edges in turn, again and again: while the origin is down, the only one
    /// that has the response may be restarting.
    async fn request_remainder(&self, remainder: &Remainder) -> Response<EdgeBody> {
        let Self { failover, input, .. } = self;
        let head = &mut self.build_head(remainder);
        let upload = &Upload::new(ClientBody::None);
        let mut request = ProxiedRequest { input, head, upload, tried: Vec::new() };
        let mut backoff = Backoff::new(MIN_DELAY, MAX_DELAY);
        loop {
            failover.front.metrics.proxy_retries.inc();
            failover.edges.report_hung(&mut request.head.headers);
            match failover.send_request(&mut request, None).await {
                Ok(response) if should_retry(&response, remainder) => {
                    request.tried.push(response.body().edge.name.clone());
                }
                Ok(mut response) => {
                    // Bytes that the client already has are skipped at full speed.
                    if failover.front.memory.is_crowded() {
                        response.body_mut().conn.shrink_buffers(true);
                    }
                    return response.map(|active| failover.open_body(&request, active));
                }
                Err(_no_edge_left) => request.tried.clear(),
            }
            sleep(sys::jittered(backoff.next_delay())).await;
        }
    }

    fn build_head(&self, remainder: &Remainder) -> Parts {
        let mut head = self.head.clone();
        // `Authorization` may be a signature over the headers, so leave them unchanged in that
        // case. The edge then sends its response again, and the delivered bytes are skipped.
        if !head.headers.contains_key(header::AUTHORIZATION)
            && let Some(range) = remainder.format_range()
        {
            head.headers.insert(header::RANGE, range);
            head.headers.remove(header::IF_RANGE);
            if let Some(validator) = remainder.find_if_range() {
                head.headers.insert(header::IF_RANGE, validator.clone());
            }
        }
        head
    }
}

/// Whether another edge, or a later request, may get a better response.
fn should_retry<B>(response: &Response<B>, remainder: &Remainder) -> bool {
    match response.status() {
        // An edge compresses a response after the first request for that encoding.
        StatusCode::OK => remainder.lacks_encoding(response.headers()),
        StatusCode::TOO_MANY_REQUESTS => true,
        status => status.is_server_error(),
    }
}
