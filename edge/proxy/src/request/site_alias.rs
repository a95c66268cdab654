//! Makes a local edge's own address stand for that of the site.
//!
//! With `preserve_host`, each port of a local CDN would have its own responses, and edges would
//! share nothing with their shield. The request itself is changed, so the cache key still has the
//! host that the origin gets, and that host is the same for every method.
//!
//! Only the port changes. Cookies ignore ports but not names, so a link from `localhost` to
//! `127.0.0.1` would lose a login.

use http::header::{HOST, ORIGIN, REFERER};
use http::uri::Authority;
use http::{HeaderValue, Request, Uri};
use meridian_edge_base::message::host;
use meridian_edge_base::message::signed::is_signed;

use crate::downstream::request_state::RequestState;
use crate::site::Site;
use crate::state::Edge;

pub(super) fn apply_site_alias<B>(
    edge: &Edge,
    site: &Site,
    request: &mut Request<B>,
    state: &RequestState<'_>,
) {
    // Leave the host of a proxy or another edge unchanged: it is the one that its client has used.
    if edge.site_aliases.is_empty() || state.peer.trusted {
        return;
    }
    let Some(own) = host::authority(request.uri(), request.headers()) else { return };
    let Some(alias) = edge.find_site_alias(site, own) else { return };
    // A signature may cover the host.
    let is_presigned = request.uri().query().is_some_and(|it| it.contains("X-Amz-Signature="));
    if is_presigned || is_signed(request.headers()) {
        return;
    }
    let own_url = format!("http://{own}");
    replace_authority(request, alias);
    // Rewrite these too if they name this site, because applications compare them with `Host`.
    for name in [ORIGIN, REFERER] {
        let url =
            request.headers().get(&name).and_then(|value| str::from_utf8(value.as_bytes()).ok());
        let path = url.and_then(|url| url.strip_prefix(&own_url));
        let path = path.filter(|path| path.is_empty() || path.starts_with('/'));
        if let Some(Ok(url)) =
            path.map(|it| HeaderValue::from_bytes(format!("http://{alias}{it}").as_bytes()))
        {
            request.headers_mut().insert(name, url);
        }
    }
}

fn replace_authority<B>(request: &mut Request<B>, authority: &Authority) {
    if let Some(header) = request.headers_mut().get_mut(HOST)
        && let Ok(value) = HeaderValue::from_str(authority.as_str())
    {
        *header = value;
    }
    let mut parts = request.uri().clone().into_parts();
    parts.authority = parts.authority.map(|_| authority.clone());
    if let Ok(uri) = Uri::from_parts(parts) {
        *request.uri_mut() = uri;
    }
}
