//! Decides whether a response that is not cached is compressed for its client (`compression.uncacheable`).

use http::{HeaderValue, Method, Response, header};
use http_body::Body as _;
use meridian_edge_rules::coding::{Accepted, Coding};
use meridian_edge_rules::derived::forbids_transformation;
use meridian_edge_rules::validate::{EntityTag, Validators};

use crate::downstream::body::Body;
use crate::downstream::client_request::ClientRequest;
use crate::downstream::gzip_stream::GzipStream;
use crate::site::Site;

/// The response already varies by `Accept-Encoding` if it may be compressed: see [`crate::fetch::for_client`].
pub(super) fn compress(site: &Site, client: &ClientRequest, response: &mut Response<Body>) {
    let Some(plan) = &site.compression else { return };
    // Another edge may cache it, and compresses for its own client.
    let is_wanted = client.child.is_none()
        && client.method != Method::HEAD
        && Accepted::of(&client.headers).accepts(Coding::Gzip)
        && !forbids_transformation(&client.headers, &header::CACHE_CONTROL)
        && !client.is_signed()
        && !response.body().is_end_stream()
        && plan.concerns(
            response.status(),
            response.headers(),
            response.body().size_hint().exact(),
        );
    let Some(stream) = is_wanted.then(|| GzipStream::begin(plan.levels.gzip)).flatten() else {
        return;
    };
    response.body_mut().compress(stream);
    let headers = response.headers_mut();
    // The bytes depend on how the body arrives, so they have no strong validator and no ranges.
    if let Some(tag) = Validators::of(headers).etag {
        headers.insert(header::ETAG, EntityTag { weak: true, ..tag }.to_value());
    }
    for name in [
        "accept-ranges",
        "content-length",
        "content-digest",
        "content-md5",
        "digest",
        "repr-digest",
    ] {
        headers.remove(name);
    }
    headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
}
