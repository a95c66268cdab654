//! Counts a forwarded request under exactly one cause.

use std::time::Duration;

use http::{Method, StatusCode};
use meridian_control_wire::traffic::{Cause, SERVED_STALE, SERVER_ERROR, TopList};
use meridian_edge_base::message::cookies::Cookie;
use meridian_edge_base::message::host::without_port;
use meridian_edge_cache::purge::selector::TARGET_SEPARATOR;
use meridian_edge_semantics::decide::Fwd;
use meridian_edge_site::identity::Requester;

use crate::downstream::client_request::ClientRequest;
use crate::site::Site;
use crate::state::Core;
use crate::traffic::findings::{Findings, MissDetail};
use crate::traffic::inputs::filter_name;

/// Max cookie names recorded for one request.
const MAX_REQUEST_COOKIES: usize = 16;

/// Counts a miss and returns its cause. `None`: the request is excluded from statistics.
pub(super) fn count_miss(
    core: &Core,
    site: &Site,
    client: &ClientRequest,
    reason: Fwd,
    status: StatusCode,
    waited: Duration,
) -> Option<Cause> {
    let counters = core.counters(site)?;
    let mut miss = choose_cause(site, client, reason, status);
    // Drop the details for a replaced site: the advice that they lead to may have been applied
    // already.
    if site.retired.get().is_some() {
        match miss.cause {
            Cause::NotStored => miss.detail = "site-changed".into(),
            Cause::Expired | Cause::Query | Cause::Variant => miss.detail = "".into(),
            _ => {}
        }
    }
    let micros = u64::try_from(waited.as_micros()).unwrap_or(u64::MAX);
    counters.count_miss(miss.cause, micros);
    if miss.detail == SERVED_STALE && client.owner_outcome.lock().is_some() {
        core.count_stale(site); // the owner has served it, and does not count
    }
    if !miss.detail.is_empty() {
        record_miss(&mut site.traffic.findings.lock(), site, client, &miss);
    }
    let weight = u64::from(core.edge.traffic.sample_miss(core.index));
    let errors = u64::from(status.is_server_error());
    if weight + errors == 0 {
        return Some(miss.cause);
    }
    // Like the other top lists, these use the client's URL rather than the rewritten one.
    let host = client.authority.as_deref().and_then(without_port).unwrap_or_default();
    let name = [host, strip_query(find_client_target(client))].map(str::as_bytes);
    let amounts = [
        (TopList::Misses, weight),
        (TopList::OriginTime, weight * micros),
        (TopList::Errors, errors),
    ];
    core.edge.traffic.top_lists.add(&site.name, name, &amounts);
    Some(miss.cause)
}

/// Adds `miss` to the findings of `site`, with the names of the cookies that have caused it.
pub(crate) fn record_miss(
    findings: &mut Findings,
    site: &Site,
    client: &ClientRequest,
    miss: &MissDetail,
) {
    findings.add_miss(miss, strip_query(&client.target));
    if matches!(&*miss.detail, "cookie" | "vary-cookie") {
        let requester = Requester::new(site, client.plan.rules(), &client.headers);
        add_cookies(findings, requester.list_unkeyed_cookies());
    }
}

pub(crate) fn add_cookies<'c>(findings: &mut Findings, cookies: impl Iterator<Item = Cookie<'c>>) {
    let names = cookies.filter_map(|cookie| cookie.value.and(filter_name(cookie.name)));
    names.take(MAX_REQUEST_COOKIES).for_each(|name| findings.add_cookie(name));
}

/// The target that the client sent, before any rewrite.
pub(crate) fn find_client_target(client: &ClientRequest) -> &str {
    let targets = client.plan.client_targets();
    let original = targets.and_then(|targets| targets.as_str().rsplit(TARGET_SEPARATOR).next());
    original.unwrap_or(&client.target)
}

pub fn strip_query(target: &str) -> &str {
    target.split_once('?').map_or(target, |(path, _)| path)
}

/// Precedence: why the request bypassed the cache, then a failure, then why its response was not
/// cached, then why an earlier response is gone.
pub(super) fn choose_cause(
    site: &Site,
    client: &ClientRequest,
    reason: Fwd,
    status: StatusCode,
) -> MissDetail {
    let fallback = match reason {
        Fwd::Method => return MissDetail::new(Cause::Method, name_method(&client.method)),
        Fwd::Bypass if site.rules.bypasses(client.plan.rules()) => {
            return MissDetail::new(Cause::Rule, "bypass");
        }
        Fwd::Bypass if site.control_loss(client.plan.rules(), client.received_at).is_some() => {
            return MissDetail::new(Cause::Rule, "control-loss");
        }
        Fwd::Bypass => return MissDetail::new(Cause::Rule, "uncacheable-request"),
        Fwd::Request => return MissDetail::new(Cause::Rule, "request-cache-control"),
        _ if status.is_server_error() => return MissDetail::new(Cause::Failed, SERVER_ERROR),
        _ if client.method == Method::HEAD => MissDetail::new(Cause::Method, "HEAD"),
        Fwd::Stale => MissDetail::new(Cause::Expired, ""),
        Fwd::VaryMiss => MissDetail::new(Cause::Variant, ""),
        Fwd::Partial => MissDetail::new(Cause::First, "range"),
        Fwd::UriMiss | Fwd::ForOthers => MissDetail::new(Cause::First, ""),
    };
    client.miss.lock().take().unwrap_or(fallback)
}

/// Clients can invent methods, so only the usual ones get a row.
fn name_method(method: &Method) -> &'static str {
    let common = ["POST", "PUT", "PATCH", "DELETE", "OPTIONS"];
    common.into_iter().find(|name| *name == method.as_str()).unwrap_or("other")
}
