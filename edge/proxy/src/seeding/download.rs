//! Fetches a page from the origin for a report, as a client without cookies would. No cache is read
//! or written.
//!
//! # Invariants
//! - It returns only what any client could read, since the report shows a part of it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Uri, header};
use http_body_util::{BodyExt as _, Limited};
use meridian_control_wire::seed::SeedUrl;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_site::plan::match_rules;
use meridian_edge_site::visitor::Visitor;
use tokio::time::timeout;

use crate::fetch::attempts::send_upstream;
use crate::fetch::request_head::Purpose;
use crate::fetch::send_options::SendOptions;
use crate::seeding::prefetch::{Prefetcher, resolve_seed_url};
use crate::site::Site;
use crate::site::protection::{Protection, find_protection};
use crate::state::Core;
use crate::trials::shadow::is_private;

/// Larger bodies are compared by their `ETag`, so their content explains nothing.
const MAX_BODY: usize = 1 << 20;
/// Short, because the caller of the admin API waits.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The body of `url`. `None`: it is not public, or the origin has not sent a complete 2xx in time.
pub async fn download_page(core: &Arc<Core>, url: String) -> Option<Bytes> {
    let (target, mut headers, site) = resolve_seed_url(core, &SeedUrl::new(url).ok()?).ok()?;
    headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    headers.insert(header::USER_AGENT, HeaderValue::from_static("meridian-compare"));
    let fetcher = Prefetcher::new(core, &site, &target);
    let seed = fetcher.prepare_request(&headers).ok()?.0;
    if is_guarded(&site, &target, &headers) || is_guarded(&site, &seed.to_uri()?, &headers) {
        return None;
    }
    // Fetch as a stranger: a seed has the loopback address, which the origin may trust.
    let mut client = seed.to_stranger(seed.plan.clone(), seed.headers.clone(), core.mono());
    client.facts.bypasses_shield = true;
    let context = fetcher.build_context(&Arc::new(client));
    let download = async {
        let options = SendOptions::for_client(&context.client, true);
        let reply = send_upstream(&context, RequestBody::Empty, Purpose::Pass, options).await;
        let response = reply.ok()?.response;
        if !response.status().is_success() || is_private(response.headers()) {
            return None;
        }
        Some(Limited::new(response.into_body(), MAX_BODY).collect().await.ok()?.to_bytes())
    };
    timeout(TIMEOUT, download).await.ok()?
}

/// Whether an access rule or the site's function decides who may read `url`.
fn is_guarded(site: &Site, url: &Uri, headers: &HeaderMap) -> bool {
    let target = &Destination::resolve(url);
    let visitor = &Visitor::UNKNOWN;
    let matched = match_rules(site, &Method::GET, target, headers, visitor);
    find_protection(site, matched, &Method::GET, target, headers, visitor) == Protection::All
}
