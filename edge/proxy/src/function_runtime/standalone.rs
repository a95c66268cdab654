//! The edge's decisions about a function's calls, for `meridian function test`, which has no edge.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use http::HeaderMap;
use meridian_control_node::sys;
use meridian_edge_function::call::{
    CacheAction, CacheCall, FunctionBody, FunctionRequest, FunctionResponse,
};
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::identity::ClientIdentity;
use meridian_edge_semantics::policy::Policy;
use meridian_edge_semantics::stored::StoredHead;
use meridian_edge_semantics::time::Now;
use meridian_edge_semantics::verdict::{Request, Source, judge};

use crate::function_runtime::cache_entry::{
    build_entry_policy, explain_rejection, filter_entry_headers, format_put_warning,
    remove_encodings,
};
use crate::function_runtime::cache_options::CacheOptions;
pub use crate::function_runtime::external::{is_at_origin, remove_client_headers};
pub use crate::function_runtime::request_cf::format_request_cf;

/// Reports the options of a `fetch()` that are not supported to `warn`.
///
/// # Errors
/// If one is invalid.
pub fn check_options(call: &FunctionRequest, warn: &dyn Fn(&str)) -> Result<(), String> {
    CacheOptions::parse(call, warn).map(drop)
}

/// The name of a cache, and a URL.
type Key = (Option<String>, String);

/// The Cache API for one request.
#[derive(Debug, Default)]
pub struct LocalCache(BTreeMap<Key, Vec<(StoredHead, Bytes)>>);

impl LocalCache {
    /// Runs one operation.
    pub fn run(&mut self, call: CacheCall, warn: &dyn Fn(&str)) -> Option<FunctionResponse> {
        let now = Now { mono: sys::now(), wall: UNIX_EPOCH + sys::wall() };
        let variants = self.0.entry((call.name, call.url)).or_default();
        let request = remove_encodings(call.headers);
        match call.action {
            CacheAction::Match => {
                let (head, body) =
                    variants.iter().rfind(|(head, _)| head.vary.matches(&request))?;
                (head.ttl(now) > 0).then(|| build_reply(head, body))
            }
            CacheAction::Put(reply) => {
                let body = if let FunctionBody::Bytes(body) = &reply.body {
                    body.clone()
                } else {
                    Bytes::new()
                };
                match build_entry_head(&request, reply, now) {
                    Ok(head) => variants.push((head, body)),
                    Err(reason) => warn(&format_put_warning(reason)),
                }
                None
            }
            CacheAction::Delete => {
                std::mem::take(variants).pop().map(|(head, body)| build_reply(&head, &body))
            }
        }
    }
}

/// Builds an entry's head as a site without rules would for an anonymous client.
fn build_entry_head(
    request: &HeaderMap,
    reply: FunctionResponse,
    now: Now,
) -> Result<StoredHead, &'static str> {
    let identity = &ClientIdentity::default();
    let policy = build_entry_policy(&Policy::cdn(), false);
    let request =
        Request { headers: request, identity, keeps_codings: false, has_site_authorization: false };
    let headers = filter_entry_headers(reply.headers)?;
    let response = ResponseView { status: reply.status, headers: &headers };
    let times = ExchangeTimes { sent: now, received: now, is_age_reliable: false };
    let verdict = judge(&request, Source::CacheApi, &response, &policy, &times);
    let draft = verdict.new.map_err(|reason| explain_rejection(reason, &policy))?;
    Ok(draft.finish(|| headers).into_head())
}

fn build_reply(head: &StoredHead, body: &Bytes) -> FunctionResponse {
    FunctionResponse {
        status: head.status,
        headers: head.headers.clone(),
        body: FunctionBody::Bytes(body.clone()),
    }
}
