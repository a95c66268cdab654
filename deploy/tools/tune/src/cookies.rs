//! Finds the cookies that a script has set during a visit, and that have changed no page.
//!
//! A script can set a login too, so this is only a reason to ask the user.

use std::collections::{BTreeMap, BTreeSet};

use http::header::{COOKIE, SET_COOKIE};
use meridian_config::tracking::{is_session_cookie, is_tracking_cookie};
use meridian_edge::recording::Exchange;
use meridian_edge_base::message::cookies::list_cookies;
use meridian_edge_semantics::content_kind::ContentKind;
use meridian_edge_semantics::identity::is_credential_header;

use crate::compare::{Evidence, Finding, is_comparable};
use crate::names::filter_cookie_name;

/// Max cookies to ask about.
const MAX_COOKIES: usize = 8;

#[derive(Clone)]
pub(crate) struct ScriptCookie {
    pub(crate) name: String,
    /// The number of pages that were the same with it and without it.
    pub(crate) pages: u64,
}

/// The cookies and credential headers of a request, each with the hash of its value.
pub(crate) type Credentials = BTreeMap<String, Vec<u8>>;

/// A page that the visitor has requested.
struct PageView<'e> {
    target: &'e str,
    credentials: Credentials,
    is_like_guests: bool,
}

/// The names of the cookies of a request that may be shown.
pub(crate) fn list_cookie_names(exchange: &Exchange) -> Vec<String> {
    let headers = exchange.request_headers();
    let names = list_cookies(&headers).filter_map(|cookie| filter_cookie_name(cookie.name));
    names.map(str::to_owned).collect()
}

pub(crate) fn collect_credentials(exchange: &Exchange) -> Credentials {
    let headers = exchange.request_headers();
    let mut credentials = Credentials::new();
    for cookie in list_cookies(&headers) {
        let name = String::from_utf8_lossy(cookie.name).into_owned();
        credentials.insert(name, cookie.value.unwrap_or_default().to_vec());
    }
    for (name, value) in &headers {
        if name != COOKIE && is_credential_header(name) {
            credentials.insert(format!("{name}:"), value.as_bytes().to_vec());
        }
    }
    credentials
}

pub(crate) fn find_script_cookies(evidence: &Evidence) -> Vec<ScriptCookie> {
    let mut names = BTreeSet::from_iter(evidence.visit.iter().flat_map(list_cookie_names));
    // Cookies ignore ports, so one from before the visit may be a login to the same application.
    for name in evidence.visit.first().map(list_cookie_names).unwrap_or_default() {
        names.remove(&name);
    }
    for exchange in &evidence.visit {
        for name in exchange.response_headers().get_all(SET_COOKIE) {
            names.remove(String::from_utf8_lossy(name.as_bytes()).trim());
        }
    }
    names.retain(|name| !is_session_cookie(name));

    let mut views = Vec::new();
    for exchange in &evidence.visit {
        let Some(resource) = evidence.resources.get(&exchange.target) else { continue };
        if resource.kind == ContentKind::Page
            && !matches!(resource.finding, Finding::Unstable | Finding::Skipped)
            && is_comparable(exchange)
        {
            let credentials = collect_credentials(exchange);
            let is_like_guests = resource.matches(exchange);
            views.push(PageView { target: &exchange.target, credentials, is_like_guests });
        }
    }
    let unchanged = names.into_iter().filter_map(|name| {
        let pages = count_unchanged_pages(&name, &views)?;
        Some(ScriptCookie { name, pages })
    });
    unchanged.take(MAX_COOKIES).collect()
}

/// `None`: the cookie `name` may have changed a page. A page that differs from the guest's does not
/// count against it if another credential has appeared or changed since its first page.
fn count_unchanged_pages(name: &str, views: &[PageView<'_>]) -> Option<u64> {
    let mut with_cookie = views.iter().filter(|view| view.credentials.contains_key(name));
    let first = with_cookie.next().filter(|first| first.is_like_guests)?;
    let is_other_cause = |(other, value): (&String, &Vec<u8>)| {
        other != name && !is_tracking_cookie(other) && first.credentials.get(other) != Some(value)
    };
    let mut pages = BTreeSet::from([first.target]);
    for view in with_cookie {
        if view.is_like_guests {
            pages.insert(view.target);
        } else if !view.credentials.iter().any(is_other_cause) {
            return None;
        }
    }
    Some(pages.len() as u64)
}
