//! One visit: its pages, and the requests that a browser sends for them.

use std::collections::{BTreeSet, HashMap};
use std::io::Read as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use flate2::read::GzDecoder;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use meridian_origin_release::browser::{Document, FAVICON};
use meridian_origin_release::references::Syntax;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::ChaCha8Rng;
use rand::seq::IteratorRandom;
use tokio::time::{Instant, sleep};

use crate::client::{BrowserRequest, MAX_KEPT_BODY, RequestError};
use crate::counters::{Exchange, RequestTiming};
use crate::crawl::{References, find_requests};
use crate::hash::hash;
use crate::recorded::RecordedRequest;
use crate::redirects::{MAX_REDIRECTS, Redirect, resolve_redirect};
use crate::visitors::browser_cache::{CachedContent, Content};
use crate::visitors::cookies::CookieJar;
use crate::visitors::crowd::Crowd;
use crate::visitors::route::Route;
use crate::workers::{REFUSED_PAUSE, RunContext, draw_pause};
use crate::workload::{Job, ObjectKind};

/// Pages that a visitor opens before leaving.
pub(crate) const PAGES_PER_VISIT: usize = 5;
/// Requests at a time, as in browsers over HTTP/1.1.
pub(super) const MAX_CONNECTIONS: usize = 6;
/// Max assets of one page.
const MAX_ASSETS: usize = 500;
const MAX_PARSED_BODIES: usize = 1_000;

pub(super) struct Visit<'a> {
    crowd: &'a Crowd,
    context: &'a RunContext,
    region: usize,
    number: u64,
    cookies: Mutex<CookieJar>,
    cache: Mutex<HashMap<String, CachedContent>>,
    /// The current page did not come from `cache`.
    has_requested_page: AtomicBool,
    route: Route<'a>,
}

/// The requests for one URL and its redirects, each with what it has returned.
type Chain = Vec<(Exchange, Option<Content>)>;

impl<'a> Visit<'a> {
    pub(super) fn new(
        crowd: &'a Crowd,
        context: &'a RunContext,
        region: usize,
        number: u64,
    ) -> Self {
        Self {
            crowd,
            context,
            region,
            number,
            cookies: Mutex::new(CookieJar::from_headers(&crowd.options.headers)),
            cache: Mutex::default(),
            has_requested_page: AtomicBool::new(false),
            route: Route::new(crowd, region, number),
        }
    }

    /// Counts the visit, and returns the source of its random choices.
    pub(super) fn start_visit(&self) -> ChaCha8Rng {
        self.crowd.counters.lock().visits += 1;
        ChaCha8Rng::seed_from_u64(hash(&(self.crowd.options.seed, self.number)))
    }

    /// Whether the run sends no more requests.
    pub(super) fn is_over(&self) -> bool {
        self.context.stop.is_cancelled() || !self.crowd.has_requests_left()
    }

    /// Waits for the time between two pages.
    pub(super) async fn pause(&self, random: &mut ChaCha8Rng) {
        let pause = draw_pause(self.crowd.options.pacing.think_time(), random);
        self.context.stop.run_until_cancelled(sleep(pause)).await;
    }

    pub(super) fn record_page(&self, elapsed: Duration, references: &References) {
        let is_timed = self.has_requested_page.swap(false, Ordering::Relaxed) && !self.is_over();
        self.crowd.counters.lock().record_page(is_timed.then_some(elapsed), references);
    }

    pub(super) async fn browse(&self) {
        let mut random = self.start_visit();
        let mut path = "/".to_owned();
        let mut links = BTreeSet::new();
        for number in 1..=PAGES_PER_VISIT {
            // After an error, a download or a dead end, the visitor goes back to the last page.
            if let Some(found) = self.load_page(&path).await.filter(|found| !found.is_empty()) {
                links = found;
            }
            links.remove(&path);
            let next = links.iter().choose(&mut random).filter(|_| number < PAGES_PER_VISIT);
            let Some(next) = next else { return };
            path.clone_from(next);
            self.pause(&mut random).await;
        }
    }

    /// Loads a page with its assets, and returns its links.
    async fn load_page(&self, path: &str) -> Option<BTreeSet<String>> {
        let started = Instant::now();
        self.has_requested_page.store(false, Ordering::Relaxed);
        let (path, page) = self.follow_redirects(path.to_owned(), true).await?;
        if !page.status.is_success() {
            return None;
        }
        let mut known = page.references.assets.clone();
        let mut waiting = Vec::from_iter(known.iter().rev().cloned());
        let mut running = FuturesUnordered::new();
        loop {
            while running.len() < MAX_CONNECTIONS
                && let Some(asset) = waiting.pop()
            {
                running.push(self.follow_redirects(asset, false));
            }
            let Some(loaded) = running.next().await else { break };
            for asset in loaded.iter().flat_map(|(_, content)| &content.references.assets) {
                if known.len() < MAX_ASSETS && known.insert(asset.clone()) {
                    waiting.push(asset.clone());
                }
            }
        }
        self.record_page(started.elapsed(), &page.references);
        Some(page.references.links.iter().filter(|link| **link != path).cloned().collect())
    }

    /// Returns the last path on the site, with its content.
    async fn follow_redirects(&self, mut path: String, is_page: bool) -> Option<(String, Content)> {
        let mut chain = Chain::new();
        let mut found = None;
        for redirects in 0..=MAX_REDIRECTS {
            let Some(content) = self.load_content(&path, is_page, &mut chain).await else { break };
            let location = content.read_header("location");
            if !content.status.is_redirection() || location.is_empty() {
                found = Some((path, content));
                break;
            }
            self.crowd.counters.lock().last_redirect = Some(location.to_owned());
            let Some(next) = resolve_redirect(&self.crowd.site, &path, location) else { break };
            path = next;
            let state =
                if redirects < MAX_REDIRECTS { Redirect::Followed } else { Redirect::Endless };
            chain.iter_mut().for_each(|(exchange, _)| exchange.mark_redirect(state.clone()));
        }
        self.record_chain(chain, is_page);
        found
    }

    /// Sends a request of a recorded visit, and returns the status that the browser acts on.
    pub(super) async fn repeat_request(&self, recorded: &RecordedRequest) -> Option<StatusCode> {
        let RecordedRequest { target, headers, is_head, is_page, is_conditional } = recorded;
        let path = target.as_str();
        let cached = self.cache.lock().get(path).map(|cached| cached.content.clone());
        let method = if *is_head { Method::HEAD } else { Method::GET };
        let request = BrowserRequest { method, headers: HeaderMap::clone(headers) };
        let mut chain = Chain::new();
        let cached = cached.filter(|_| *is_conditional);
        let content = self.request_content(path, *is_page, request, cached, &mut chain).await;
        if let Some(content) = content.as_ref().filter(|content| content.status.is_redirection()) {
            let location = content.read_header("location");
            self.crowd.counters.lock().last_redirect = Some(location.to_owned());
            if resolve_redirect(&self.crowd.site, path, location).is_some() {
                chain
                    .iter_mut()
                    .for_each(|(exchange, _)| exchange.mark_redirect(Redirect::Followed));
            }
        }
        self.record_chain(chain, *is_page);
        Some(content?.status)
    }

    /// Counts the requests of a chain. Only its end shows whether they have failed.
    fn record_chain(&self, chain: Chain, is_page: bool) {
        let is_third_party = self.crowd.options.is_third_party;
        for (exchange, content) in chain {
            if let (Ok(summary), Some(content)) = (&exchange.outcome, &content) {
                let path = exchange.job.path.as_str();
                let mut counters = self.crowd.counters.lock();
                counters.record_response(path, is_page, summary, content, is_third_party);
                counters.moved_requests += u64::from(exchange.job.region != self.region);
            }
            self.context.counters.record(exchange);
        }
    }

    /// Takes a response from the browser's cache, or else requests it.
    async fn load_content(&self, path: &str, is_page: bool, chain: &mut Chain) -> Option<Content> {
        let now = SystemTime::now();
        let cookie = self.cookies.lock().format_header(path, now);
        let cached = match self.cache.lock().get(path) {
            // Browsers remember that a site has no icon.
            Some(cached) if path == FAVICON && cached.content.status == StatusCode::NOT_FOUND => {
                return None;
            }
            Some(cached) if cached.is_fresh(&cookie, now) => return Some(cached.content.clone()),
            cached => cached.map(|cached| cached.content.clone()),
        };
        self.request_content(path, is_page, build_request(is_page), cached, chain).await
    }

    /// Sends `request` with the visitor's cookies, and with the validators of `cached`. Stores what
    /// the response brings.
    async fn request_content(
        &self,
        path: &str,
        is_page: bool,
        mut request: BrowserRequest,
        cached: Option<Content>,
        chain: &mut Chain,
    ) -> Option<Content> {
        let cookie = self.cookies.lock().format_header(path, SystemTime::now());
        request.headers.extend(self.crowd.options.headers.clone());
        add_state(&mut request.headers, &cookie, cached.as_ref());
        let (exchange, content) = self.send_request(path, &request, is_page).await?;
        chain.push((exchange, content.clone()));
        let mut content = content?;
        let received = SystemTime::now();
        let headers = content.headers.get_all("set-cookie");
        for header in headers.iter().filter_map(|header| header.to_str().ok()) {
            self.cookies.lock().store_cookie(path, header, received);
        }
        if let Some(mut cached) = cached.filter(|_| content.status == StatusCode::NOT_MODIFIED) {
            cached.headers.remove("age");
            cached.headers.extend(content.headers);
            content = cached;
        }
        let cached = CachedContent { content: content.clone(), cookie, received };
        self.cache.lock().insert(path.to_owned(), cached);
        Some(content)
    }

    /// Sends one request. `None` if the run is over.
    async fn send_request(
        &self,
        path: &str,
        request: &BrowserRequest,
        is_page: bool,
    ) -> Option<(Exchange, Option<Content>)> {
        let target = path.parse().ok()?;
        let members = self.crowd.members.get(self.region)?;
        if self.context.stop.is_cancelled() || !self.crowd.take_request() {
            return None;
        }
        self.has_requested_page.fetch_or(is_page, Ordering::Relaxed);
        let sent_at = Instant::now();
        let (sender, outcome) = self.route.fetch(&target, request).await;
        let latency = sent_at.elapsed();

        let mut content = None;
        let outcome = outcome.map(|(summary, headers, body)| {
            let references = self.parse_body(path, is_page, summary.status, &headers, &body);
            content = Some(Content { status: summary.status, headers, references });
            members.apply_source_claim(summary)
        });
        if matches!(outcome, Err(RequestError::Connect(_))) {
            sleep(REFUSED_PAUSE).await;
        }
        let job = Job {
            region: sender.region,
            edge: sender.edge,
            path: target,
            size: None,
            key: hash(path),
            due: None,
            kind: if path == FAVICON { ObjectKind::Missing } else { ObjectKind::Cacheable },
            logged: None,
        };
        let lag = Duration::ZERO;
        let timing = RequestTiming { sent_at, response_time: latency, latency, lag, queued: false };
        Some((Exchange { job, timing, outcome }, content))
    }

    fn parse_body(
        &self,
        path: &str,
        is_page: bool,
        status: StatusCode,
        headers: &HeaderMap,
        body: &[u8],
    ) -> Arc<References> {
        if self.crowd.select_visit(self.number).is_some() {
            return Arc::default();
        }
        let content_type = headers.get("content-type").and_then(|value| value.to_str().ok());
        let syntax = content_type.and_then(Syntax::from_content_type);
        let document = match syntax.filter(|_| status.is_success()) {
            Some(Syntax::Html) if is_page => Document::Page,
            Some(Syntax::Html) => Document::Frame,
            Some(Syntax::Css) => Document::Styles,
            // Which of its imports a script loads shows only when it runs.
            Some(Syntax::JavaScript) | None => return Arc::default(),
        };
        let key = hash(&(path, document, body));
        if let Some(known) = self.crowd.parsed.lock().get(&key) {
            return Arc::clone(known);
        }
        let mut decoded = Vec::new();
        let is_gzip = headers.get("content-encoding").is_some_and(|coding| coding == "gzip");
        if is_gzip {
            // The start of a body that is too large still has references.
            let _incomplete =
                GzDecoder::new(body).take(MAX_KEPT_BODY as u64).read_to_end(&mut decoded);
        }
        let text = String::from_utf8_lossy(if is_gzip { &decoded } else { body });
        let mut references = find_requests(&self.crowd.site, path, document, &text);
        references.assets = references.assets.into_iter().take(MAX_ASSETS).collect();
        let references = Arc::new(references);
        let mut parsed = self.crowd.parsed.lock();
        if parsed.len() < MAX_PARSED_BODIES {
            parsed.insert(key, Arc::clone(&references));
        }
        references
    }
}

/// The request of a visitor who follows links.
fn build_request(is_page: bool) -> BrowserRequest {
    let headers = [
        (header::ACCEPT, if is_page { "text/html,application/xhtml+xml,*/*;q=0.8" } else { "*/*" }),
        (header::ACCEPT_ENCODING, "gzip"),
        (header::ACCEPT_LANGUAGE, "en-US,en;q=0.9"),
    ];
    let headers = headers.map(|(name, value)| (name, HeaderValue::from_static(value)));
    BrowserRequest { method: Method::GET, headers: HeaderMap::from_iter(headers) }
}

/// Sets the headers that depend on earlier responses.
fn add_state(headers: &mut HeaderMap, cookie: &str, cached: Option<&Content>) {
    let cached = cached.filter(|cached| cached.find_member("cache-control", "no-store").is_none());
    let validator = |name| cached.map_or("", |cached| cached.read_header(name));
    headers.remove(header::COOKIE); // the visitor's cookies include those of the options
    for (name, value) in [
        (header::COOKIE, cookie),
        (header::IF_NONE_MATCH, validator("etag")),
        (header::IF_MODIFIED_SINCE, validator("last-modified")),
    ] {
        if let Some(value) =
            HeaderValue::from_bytes(value.as_bytes()).ok().filter(|it| !it.is_empty())
        {
            headers.insert(name, value);
        }
    }
}
