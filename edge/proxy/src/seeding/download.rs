//! Fetches a page from the origin for a report, as a client without cookies would. No cache is read
//! or written.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, header};
use http_body_util::{BodyExt as _, Limited};
use meridian_control_wire::seed::SeedUrl;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_upstream::shield_protocol::BYPASSES_SHIELD;
use tokio::time::timeout;

use crate::fetch::priority::Priority;
use crate::fetch::request_head::Purpose;
use crate::fetch::resume::send_upstream;
use crate::seeding::prefetch::{Prefetcher, resolve_seed_url};
use crate::state::Core;

/// Larger bodies are compared by their `ETag`, so their content explains nothing.
const MAX_BODY: usize = 1 << 20;
/// Short, because the caller of the admin API waits.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The body of `url`. `None`: the origin has not sent a complete 2xx in time.
pub async fn download_page(core: &Arc<Core>, url: String) -> Option<Bytes> {
    let (target, mut headers, site) = resolve_seed_url(core, &SeedUrl::new(url).ok()?).ok()?;
    headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    headers.insert(header::USER_AGENT, HeaderValue::from_static("meridian-compare"));
    let fetcher = Prefetcher { core, site: &site, target: &target, pin: None, force: false };
    let mut client = Arc::into_inner(fetcher.prepare_request(&headers).ok()?.0)?;
    client.function_key = Some(BYPASSES_SHIELD.to_string().into());
    let context = fetcher.build_context(&Arc::new(client));
    let download = async {
        let priority = Priority::for_client(&context.client, true);
        let reply = send_upstream(&context, RequestBody::Empty, Purpose::Pass, priority).await;
        let response = reply.ok()?.response;
        if !response.status().is_success() {
            return None;
        }
        Some(Limited::new(response.into_body(), MAX_BODY).collect().await.ok()?.to_bytes())
    };
    timeout(TIMEOUT, download).await.ok()?
}
