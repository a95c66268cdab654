//! Compresses a response that is not cached: from a function, or with `compression.uncacheable`.

use http::{HeaderMap, HeaderValue, Method, Response, header};
use http_body::Body as _;
use meridian_edge_semantics::coding::{AcceptEncoding, Coding};
use meridian_edge_semantics::derived::forbids_transformation;
use meridian_edge_semantics::validate::{EntityTag, Validators};

use crate::downstream::body::Body;
use crate::downstream::gzip_stream::GzipStream;
use crate::site::Site;

/// Gzips the response if the site and the client allow it. It already varies by `Accept-Encoding`
/// if it may be compressed: see [`crate::fetch::prepare_uncached`].
pub(crate) fn compress(
    site: &Site,
    method: &Method,
    request: &HeaderMap,
    response: &mut Response<Body>,
) {
    let Some(settings) = &site.compression else { return };
    let is_wanted = method != Method::HEAD
        && AcceptEncoding::from_headers(request).accepts(Coding::Gzip)
        && !forbids_transformation(request, &header::CACHE_CONTROL)
        && !response.body().is_end_stream()
        && settings.applies_to(
            response.status(),
            response.headers(),
            response.body().size_hint().exact(),
        );
    let Some(stream) = is_wanted.then(|| GzipStream::try_new(settings.levels.gzip)).flatten()
    else {
        return;
    };
    response.body_mut().compress(stream);
    let headers = response.headers_mut();
    // The bytes depend on how the body arrives, so they have no strong validator and no ranges.
    if let Some(tag) = Validators::from_headers(headers).etag {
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
