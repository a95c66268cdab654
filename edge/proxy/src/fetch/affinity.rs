//! Session affinity (`site.affinity_cookie`): a cookie names the origin that a client has used.
//!
//! # Invariants
//! - The cookie is set only on a response for a single client, so it is never cached.

use http::{Extensions, HeaderValue, Response};
use meridian_edge_base::message::cookies::find_cookies;
use meridian_edge_base::message::withheld_headers::WithheldHeaders;
use meridian_edge_upstream::server::Upstream;
use xxhash_rust::xxh3::xxh3_64;

use crate::downstream::client_request::ClientRequest;
use crate::site::Site;

/// The `Set-Cookie` that a response gets if it is not cached.
#[derive(Clone)]
pub(super) struct NewCookie(pub(super) HeaderValue);

/// The cookie value for `origin`. It is the same at every edge, and does not contain the origin's
/// address.
fn format_token(origin: &Upstream) -> String {
    format!("{:016x}", xxh3_64(origin.name.as_bytes()))
}

/// Whether the client's cookie names `origin`.
pub(super) fn is_chosen(
    site: &Site,
    client: &ClientRequest,
    withheld: &WithheldHeaders,
    origin: &Upstream,
) -> bool {
    let Some(name) = &site.config.affinity_cookie else { return false };
    let headers = withheld.restore(&client.headers);
    let token = format_token(origin);
    find_cookies(&headers, name).any(|value| value == token.as_bytes())
}

/// Records an affinity cookie for `origin` in the response's extensions, if the client needs one.
pub(super) fn offer_cookie(
    site: &Site,
    client: &ClientRequest,
    withheld: &WithheldHeaders,
    origin: &Upstream,
    extensions: &mut Extensions,
) {
    let Some(name) = &site.config.affinity_cookie else { return };
    let choices = site.origins_for(client.plan.rules());
    // Offer a cookie only for one of several origins, not for a shield or `fallback_origin`.
    if choices.len() < 2
        || !choices.iter().any(|choice| choice.name == origin.name)
        || is_chosen(site, client, withheld, origin)
    {
        return;
    }
    let secure = if client.scheme == "https" { "; Secure" } else { "" };
    let line = format!("{name}={}; Path=/; HttpOnly; SameSite=Lax{secure}", format_token(origin));
    if let Ok(line) = line.try_into() {
        extensions.insert(NewCookie(line));
    }
}

/// The `Set-Cookie` for a response that is not cached.
pub(crate) fn take_cookie<B>(response: &mut Response<B>) -> Option<HeaderValue> {
    response.extensions_mut().remove().map(|NewCookie(line)| line)
}
