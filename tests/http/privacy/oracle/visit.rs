//! An exchange in its context: the site, the history, and what the site makes of the request.

use crate::privacy::effective::{Effective, compute_effective, meets_condition};
use crate::privacy::history::{Exchange, Fetch, History, Phase};
use crate::privacy::page::Page;
use crate::privacy::request::{LOGIN_HEADERS, Request};
use crate::privacy::response::Response;
use crate::privacy::site::{Action, Site};

/// In place of a status.
pub(super) const NO_ANSWER: u16 = 0;

pub(super) struct Visit<'a> {
    pub(super) site: &'a Site,
    pub(super) history: &'a History,
    pub(super) exchange: &'a Exchange,
    pub(super) request: &'a Request,
    pub(super) response: &'a Response,
    pub(super) effective: Effective<'a>,
    /// The fetches whose marks are in the response.
    pub(super) sources: Vec<&'a Fetch>,
    /// All by which the site tells requests apart.
    key: Vec<Option<String>>,
}

impl<'a> Visit<'a> {
    pub(super) fn new(site: &'a Site, history: &'a History, exchange: &'a Exchange) -> Self {
        let (request, response) = (&exchange.request, &exchange.response);
        let effective =
            compute_effective(site, request, request.method, response.function.as_deref());
        let (sources, key) = (history.list_sources(response), list_key(site, request, &effective));
        Self { site, history, exchange, request, response, effective, sources, key }
    }

    /// Whether the site gives no reason to cache the responses to the two requests separately. What
    /// an edge learns from one of them, it then knows for the other.
    pub(super) fn has_same_key(&self, other: &Self) -> bool {
        self.key == other.key
    }

    /// The states of the page while the request was in flight.
    pub(super) fn list_pages(&self) -> &'a [Page] {
        &self.history.pages[self.exchange.first_step..=self.exchange.last_step]
    }

    /// The fetches that the request caused, also in the background.
    pub(super) fn list_own_fetches(&self) -> impl Iterator<Item = &'a Fetch> {
        self.history.fetches.iter().filter(|fetch| fetch.is_for(self.request))
    }

    /// A rule may remove a credential, but a preset can still bypass the cache for it.
    pub(super) fn is_anonymous(&self, fetch: &Fetch) -> bool {
        let harmless = self.site.harmless_cookie;
        fetch.headers.is_anonymous(harmless)
            && (self.site.preset.is_none() || self.request.headers.is_anonymous(harmless))
    }

    /// Whether the edge may have found its origin failing or slow.
    pub(super) fn may_lack_origin(&self) -> bool {
        self.site.serves_stale_early || self.may_meet_failure()
    }

    pub(super) fn may_meet_failure(&self) -> bool {
        self.list_failures().next().is_some()
    }

    /// The statuses of the failures that the edge may have met.
    pub(super) fn list_failures(&self) -> impl Iterator<Item = u16> {
        // An edge may remember a failure, so an outage that has ended counts too.
        let pages = self.history.pages[..=self.exchange.last_step].iter();
        let lacks_answer = self.request.is_rehearsal
            || self.site.origin == "down"
            || self.exchange.phase == Phase::TierLost;
        (pages.filter_map(|page| page.outage.map(|outage| outage.status)))
            .chain(lacks_answer.then_some(NO_ANSWER))
            .chain((self.site.origin == "failing").then_some(503))
    }

    /// Whether it has a login that no setting makes that of a guest. If in doubt, it has not.
    pub(super) fn is_user(&self) -> bool {
        let is_guest_cookie = self.site.serves_cookies()
            || self.site.has_action(|action| matches!(action, Action::KeyCookie(_)));
        let mut names = LOGIN_HEADERS.iter().filter(|name| **name != "cookie" || !is_guest_cookie);
        // A bucket gets no credentials of clients.
        self.site.origin != "bucket"
            && names.any(|name| self.effective.headers.read_user(name).is_some())
    }
}

/// Errs on the side of different keys, which only excuses the edge.
fn list_key(site: &Site, request: &Request, effective: &Effective<'_>) -> Vec<Option<String>> {
    let (sent, url) = (&request.headers, &effective.hops[0]);
    let mut key = vec![Some(request.host.as_str()), Some(&request.target)];
    // rules.md: a rule that depends on anything but the path adds its name to the key.
    key.extend(site.rules.iter().map(|rule| {
        meets_condition(rule.condition, url, request.method, sent).then_some(rule.feature)
    }));
    for rule in &site.rules {
        key.push(match rule.action {
            Action::KeyHeader(name) => effective.headers.get(name),
            Action::KeyCookie(name) => effective.headers.cookie(name),
            Action::SendCountry(_) => sent.get("x-country"),
            Action::ImageTypes => sent.get("accept"),
            action if action.copies_user() => sent.cookie("session"),
            _ => None,
        });
    }
    // functions.md: the key has every header that the function set.
    match site.function.as_ref().map(|function| function.style) {
        None | Some("none") => {}
        Some("object") => key.push(Some(request.id())),
        Some(_) => key.push(sent.cookie("session")),
    }
    key.extend(["x-original-url", "x-http-method-override", "connection"].map(|one| sent.get(one)));
    key.into_iter().map(|part| part.map(str::to_owned)).collect()
}
