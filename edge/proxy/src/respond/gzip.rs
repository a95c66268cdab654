//! Gzips a response while it is sent: a cacheable one that has no compressed copy yet, one from a
//! function, or any other with `compression.uncacheable`.

use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Version, header};
use http_body::Body as _;
use meridian_edge_semantics::coding::{AcceptEncoding, Coding};
use meridian_edge_semantics::derived::{derive_encoded_tag, forbids_transformation};
use meridian_edge_semantics::identity::ClientIdentity;
use meridian_edge_semantics::validate::{EntityTag, Validators};

use crate::downstream::body::Body;
use crate::downstream::client_request::ClientRequest;
use crate::downstream::gzip_stream::GzipStream;
use crate::site::Site;
use crate::state::Core;

/// Whether a response that is still arriving must keep its length, and so stay uncompressed.
/// Otherwise only the end of the connection would show an HTTP/1.0 client a cut, and a TCP proxy may
/// hide that. A front door reports its client's version in `Via`.
pub(crate) fn must_keep_length(client: &ClientRequest, response: &Response<Body>) -> bool {
    let via = client.headers.get_all(header::VIA).iter().next_back();
    let last_hop = via.and_then(|line| line.as_bytes().rsplit(|byte| *byte == b',').next());
    let is_http10 = client.version == Version::HTTP_10
        || last_hop.is_some_and(|hop| hop.trim_ascii().starts_with(b"1.0 "));
    is_http10 && response.body().size_hint().exact().is_some()
}

/// Whether the compressed length of a response could reveal a secret of its client (BREACH). One
/// that `is_shared` has none.
pub(crate) fn may_reveal_secret(site: &Site, client: &ClientIdentity, is_shared: bool) -> bool {
    !is_shared && client.may_get_secrets() && !site.config.compression.uncacheable
}

/// Gzips a response for which [`crate::respond::negotiate`] has selected a stream.
pub(crate) fn compress_cacheable(core: &Core, site: &Site, response: &mut Response<Body>) {
    if response.status() != StatusCode::OK {
        return; // a condition of the client has changed it
    }
    // The tag stays strong, so that the client can use it in `If-Match`. The bytes depend on how
    // the body arrives, so no other response may have the same.
    compress_body(core, site, response, |tag| {
        derive_encoded_tag(&tag, Coding::Gzip, rand::random())
    });
}

/// Gzips an origin's response. A strong tag stays strong for `If-Match`, and is the same each time,
/// since clients compare it to detect changes. No range is ever served for it.
pub(crate) fn compress_uncached(
    core: &Core,
    site: &Site,
    method: &Method,
    request: &HeaderMap,
    response: &mut Response<Body>,
) {
    compress_if_allowed(core, site, method, request, response, |tag| {
        if tag.weak { tag } else { derive_encoded_tag(&tag, Coding::Gzip, 0) }
    });
}

/// Gzips a body that a function has created. The function would not recognise a derived tag.
pub(crate) fn compress_created(
    core: &Core,
    site: &Site,
    method: &Method,
    request: &HeaderMap,
    response: &mut Response<Body>,
) {
    compress_if_allowed(core, site, method, request, response, |tag| EntityTag {
        weak: true,
        ..tag
    });
}

/// Gzips the response if the site and the client allow it. It already varies by `Accept-Encoding`
/// if it may be compressed: see [`crate::pass::prepare_uncached`].
fn compress_if_allowed(
    core: &Core,
    site: &Site,
    method: &Method,
    request: &HeaderMap,
    response: &mut Response<Body>,
    change_tag: fn(EntityTag) -> EntityTag,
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
    if is_wanted {
        compress_body(core, site, response, change_tag);
        if response.headers().contains_key(header::CONTENT_ENCODING) {
            response.headers_mut().remove(header::ACCEPT_RANGES);
        }
    }
}

fn compress_body(
    core: &Core,
    site: &Site,
    response: &mut Response<Body>,
    change_tag: fn(EntityTag) -> EntityTag,
) {
    let Some(settings) = &site.compression else { return };
    let Some(stream) = GzipStream::try_new(&core.edge.compressor, settings.levels.gzip) else {
        return;
    };
    response.body_mut().compress(stream);
    let headers = response.headers_mut();
    match Validators::from_headers(headers).etag {
        Some(tag) => headers.insert(header::ETAG, change_tag(tag).to_value()),
        None => headers.remove(header::ETAG), // an invalid one would identify two encodings
    };
    for name in ["content-length", "content-digest", "content-md5", "digest", "repr-digest"] {
        headers.remove(name);
    }
    headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
}
