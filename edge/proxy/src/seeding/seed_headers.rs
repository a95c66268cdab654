//! The request headers that a seed names for a URL.
//!
//! # Invariants
//! - A seed is no user: its only credentials are cookies that the site calls harmless, or has in its key.

use http::HeaderMap;
use http::header::COOKIE;
use meridian_control_wire::seed::{SeedOutcome, SeedUrl};
use meridian_edge_base::message::header_line::{is_seed_header, parse_headers};
use meridian_edge_semantics::identity::is_credential_header;

use crate::seeding::prefetch::{Prefetcher, permanent_failure};

/// Adds the headers of `url` to those that any seed of it has.
pub(super) fn add_seed_headers(
    fetcher: &Prefetcher<'_>,
    mut headers: HeaderMap,
    url: &SeedUrl,
) -> Result<HeaderMap, SeedOutcome> {
    if url.headers.is_empty() {
        return Ok(headers);
    }
    let site = fetcher.site;
    let named = parse_headers(&url.headers).map_err(permanent_failure)?;
    for name in named.keys() {
        let is_credential =
            is_credential_header(name) && *name != COOKIE || site.auth.is_identity_header(name);
        if is_credential || !is_seed_header(name) {
            return Err(permanent_failure(format!("a seed cannot send the header {name}")));
        }
    }
    headers.extend(named);
    site.languages.negotiate(&mut headers);
    let (client, _) = Prefetcher { pin: None, ..*fetcher }.prepare_request(&headers)?;
    if !fetcher.build_context(&client).identity().is_anonymous() {
        return Err(permanent_failure(
            "its cookie is neither in harmless_cookies nor in key_cookies",
        ));
    }
    Ok(headers)
}
