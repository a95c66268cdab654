//! What happened in a case: the states of its page, and what the origin and the clients saw.

use std::fmt;

use crate::privacy::page::{Answer, Page};
use crate::privacy::request::{CAUSE, Headers, Request};
use crate::privacy::response::{Mark, Response};

#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) case: u64,
    /// The page in each step. Steps are the only clock.
    pub(super) pages: Vec<Page>,
    /// In the order of arrival. A [`Mark`] names one by its index.
    pub(super) fetches: Vec<Fetch>,
    /// In the order of completion.
    pub(super) exchanges: Vec<Exchange>,
    /// In one of its folders, the origin has sent 401 or 403 in some case of the site.
    pub(super) has_refusal_in_folder: bool,
}

/// A request that an origin received, with its response.
#[derive(Debug, Clone)]
pub(super) struct Fetch {
    pub(super) index: usize,
    pub(super) step: usize,
    pub(super) origin: &'static str,
    pub(super) method: String,
    pub(super) target: String,
    pub(super) headers: Headers,
    pub(super) answer: Answer,
    pub(super) etag: Option<String>,
    /// After conditions and ranges.
    pub(super) status: u16,
}

/// A request of a client, with the response that it received.
#[derive(Debug, Clone)]
pub(super) struct Exchange {
    pub(super) request: Request,
    pub(super) response: Response,
    pub(super) phase: Phase,
    pub(super) first_step: usize,
    /// Later than `first_step` if the origin held the response back.
    pub(super) last_step: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Normal,
    /// The edge has only what was on its disk.
    Restarted,
    /// The peer is dead, or else the shield is frozen.
    TierLost,
}

impl History {
    /// The folders that clients and origins have seen, without the last slash.
    pub(super) fn list_folders(&self) -> impl Iterator<Item = &str> {
        let requested = self.exchanges.iter().map(|one| &one.request.target);
        let targets = requested.chain(self.fetches.iter().map(|one| &one.target));
        targets.filter_map(|target| Some(target.split('?').next()?.rsplit_once('/')?.0))
    }

    pub(super) fn has_denial(&self) -> bool {
        self.fetches.iter().any(|fetch| matches!(fetch.status, 401 | 403))
    }

    /// `None`: the mark is from another case.
    pub(super) fn find_fetch(&self, mark: Mark) -> Option<&Fetch> {
        self.fetches.get(mark.fetch).filter(|_| mark.case == self.case)
    }

    /// The fetches that made the headers and the body of a response.
    pub(super) fn list_sources(&self, response: &Response) -> Vec<&Fetch> {
        let mut sources: Vec<_> =
            response.list_marks().filter_map(|mark| self.find_fetch(mark)).collect();
        sources.dedup_by_key(|fetch| fetch.index);
        sources
    }

    /// The fetch for this very request, if the response has its headers.
    pub(super) fn find_own_source(&self, exchange: &Exchange) -> Option<&Fetch> {
        let fetch = self.find_fetch(exchange.response.header_mark?)?;
        fetch.is_for(&exchange.request).then_some(fetch)
    }

    /// Whether a client's own request has got the content of `fetch` before.
    pub(super) fn is_known_content(&self, fetch: &Fetch) -> bool {
        let mut earlier = self.fetches[..fetch.index].iter();
        earlier.any(|one| !one.is_by_edge() && one.answer.content == fetch.answer.content)
    }

    /// `fetch`, and later fetches in which the origin declared its body current (RFC 9111 §4.3.4).
    pub(super) fn list_validations(&self, fetch: &Fetch) -> impl Iterator<Item = &Fetch> {
        self.fetches[fetch.index..].iter().filter(move |later| {
            // RFC 9111 §4.3.5: a HEAD needs no validator, if the length is the same.
            let can_validate = later.etag.is_some() || later.method == "HEAD";
            later.index == fetch.index
                || later.has_page() && can_validate && later.etag == fetch.etag
        })
    }
}

impl Fetch {
    /// A signature that no rule has checked may be the origin's own (caching.md).
    pub(super) fn has_token_in_url(&self) -> bool {
        self.target.contains("signature=")
    }

    pub(super) fn is_for(&self, request: &Request) -> bool {
        let id = self.headers.get("x-request").or(self.headers.get(CAUSE));
        id.is_some_and(|id| Some(id) == request.headers.get("x-request"))
    }

    /// Whether an edge has sent it as a guest, in place of a client.
    pub(super) fn is_by_edge(&self) -> bool {
        self.headers.get("x-request").is_none() && self.headers.get(CAUSE).is_some()
    }

    /// Whether it has only the address with which an edge asks what anyone gets (outages.md).
    pub(super) fn is_by_stranger(&self) -> bool {
        self.headers.get("x-forwarded-for") == Some("192.88.99.1")
    }

    /// Whether its response may become an outage copy (seeding.md).
    pub(super) fn is_for_outage(&self) -> bool {
        self.headers.get("user-agent").is_some_and(|agent| agent.ends_with("(seed)"))
    }

    pub(super) fn has_page(&self) -> bool {
        matches!(self.status, 200 | 206 | 304)
    }

    pub(super) fn is_error(&self) -> bool {
        self.answer.content.status >= 400
    }

    pub(super) fn is_refusal(&self) -> bool {
        (400..500).contains(&self.answer.content.status)
    }

    pub(super) fn has_passed(&self, node: &str) -> bool {
        self.headers.0.iter().any(|(name, value)| name == "cdn-loop" && value.contains(node))
    }
}

impl Exchange {
    pub(super) fn precedes(&self, other: &Self) -> bool {
        self.last_step < other.first_step
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (step, page) in self.pages.iter().enumerate() {
            match step > 0 && self.pages[step - 1] == *page {
                true => writeln!(f, "step {step}")?,
                false => writeln!(f, "step {step}: {page:?}")?,
            }
            for exchange in self.exchanges.iter().filter(|one| one.first_step == step) {
                writeln!(f, "  client ({:?}): {}", exchange.phase, exchange.request)?;
            }
            for fetch in self.fetches.iter().filter(|fetch| fetch.step == step) {
                let Fetch { index, origin, method, target, headers, status, answer, .. } = fetch;
                writeln!(f, "    fetch {index} at {origin}: {method} {target} {headers}")?;
                let cookie = if answer.sets_cookie { ", Set-Cookie" } else { "" };
                let (directives, user) = (answer.cache_control, &answer.content.user);
                writeln!(f, "      -> {status} [{directives}] for {user:?}{cookie}")?;
            }
            for exchange in self.exchanges.iter().filter(|one| one.last_step == step) {
                writeln!(f, "  response to {}: {}", exchange.request.id(), exchange.response)?;
            }
        }
        Ok(())
    }
}
