//! Notices origins that send large text uncompressed, for `meridian traffic misses`.

use std::sync::atomic::Ordering;

use http::{Response, header};
use http_body::Body as _;
use meridian_control_wire::traffic::LARGE_TEXT;
use meridian_edge_semantics::coding::{AcceptEncoding, Coding};
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::server::Upstream;

use crate::downstream::client_request::ClientRequest;
use crate::site::Site;

pub(super) fn record_encoding(
    site: &Site,
    client: &ClientRequest,
    origin: &Upstream,
    response: &mut Response<UpstreamBody>,
) {
    let count = &site.traffic.uncompressed;
    let headers = response.headers();
    if count.load(Ordering::Relaxed) > 0 && headers.contains_key(header::CONTENT_ENCODING) {
        count.store(0, Ordering::Relaxed); // the origin's settings have changed
    }
    let Some(settings) = &site.compression else { return };
    let length = response.body().size_hint().exact();
    if length.is_some_and(|length| length < LARGE_TEXT)
        || !settings.applies_to(response.status(), headers, length)
    {
        return;
    }
    // Buckets and directories leave compression to the edge, and deltas need the original.
    let is_intended = origin.has_only_files()
        || headers.get(header::SERVER).is_some_and(|server| server == "meridian-origin")
        || site.rules.find_delta_pattern(client.all_targets()).is_some();
    if !is_intended && AcceptEncoding::from_headers(&client.headers).accepts(Coding::Gzip) {
        response.body_mut().count_at_length(LARGE_TEXT, count);
    }
}
