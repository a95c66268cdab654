//! Warms the cache: the first page, the pages that it links to, those of the sitemap, then further
//! links.
//!
//! # Invariants
//! - Every request, including those for `robots.txt` and sitemaps, is subject to the rate limit and
//!   the bounds of a [`Fetcher`].
//! - The assets of a page are fetched before the next page, so a limit leaves at most one page
//!   incomplete.
//! - Skipped URLs are reported in the notes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use http::StatusCode;
use meridian_config::text::read_all_text;
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_load::crawl::{extract_path, find_references, resolve_url};
use meridian_origin_release::references::Syntax;
use meridian_report::client::error::ClientError;
use tokio::time::{Instant, sleep, timeout_at};

use crate::cli::demo::OwnSiteArgs;
use crate::commands::demo::own_site::cdn::{Cdn, MAX_BODY, Response};
use crate::commands::demo::own_site::robots::Robots;
use crate::commands::demo::own_site::target::Target;
use crate::commands::load::paths::{SITEMAPS, parse_robots};
use crate::commands::seed::sitemap;
use crate::error::CommandError;
use crate::output::print_notice;

/// Max total size of the crawled bodies: half of the edge's cache, so that nothing is evicted.
const MAX_BYTES: ByteSize = ByteSize::mib(128);
const MAX_REQUESTS: usize = 10_000;
const MAX_PATH: usize = 2_048;
const MAX_SITEMAPS: usize = 10;
const MAX_REDIRECTS: usize = 5;
/// Requests between two lines of progress.
const PROGRESS_STEP: usize = 50;
const OTHER_HOST: &str = "the host is not the site's (see --host)";

/// Sends one request at a time to the site.
pub(super) struct Fetcher<'a> {
    cdn: &'a Cdn,
    interval: Duration,
    last: Instant,
    deadline: Instant,
    requests: usize,
    bytes: usize,
    /// Why the fetcher has stopped sending requests.
    pub(super) stopped: Option<String>,
}

impl<'a> Fetcher<'a> {
    pub(super) fn new(cdn: &'a Cdn, interval: Duration, max_time: HumanDuration) -> Self {
        let last = Instant::now();
        Self {
            cdn,
            interval,
            last,
            deadline: last + max_time.get(),
            requests: 0,
            bytes: 0,
            stopped: None,
        }
    }

    /// Fetches `path` within the limits. The error is a phrase that completes "URLs left out
    /// because ...".
    pub(super) async fn fetch(&mut self, path: &str) -> Result<Response, String> {
        if self.requests >= MAX_REQUESTS || self.bytes >= MAX_BYTES.to_usize() {
            self.stopped =
                Some(format!("the limit of {MAX_REQUESTS} requests or {MAX_BYTES} was reached"));
        }
        if let Some(cause) = &self.stopped {
            return Err(cause.clone());
        }
        match timeout_at(self.deadline, self.send_paced(path)).await {
            Ok(Ok(response)) if response.status == StatusCode::TOO_MANY_REQUESTS => {
                Err(self.stopped.insert("the site answered 429 (lower --rate)".to_owned()).clone())
            }
            Ok(Ok(response)) => {
                self.bytes += response.body.len();
                Ok(response)
            }
            Ok(Err(ClientError::Url { .. })) => Err("the URL is invalid".to_owned()),
            Ok(Err(_)) => {
                self.bytes += MAX_BODY.to_usize(); // an upper bound of what has arrived
                Err(format!("the response is incomplete or larger than {MAX_BODY}"))
            }
            Err(_elapsed) => Err(self.stopped.insert("--max-time was reached".to_owned()).clone()),
        }
    }

    async fn send_paced(&mut self, path: &str) -> Result<Response, ClientError> {
        sleep(self.interval.saturating_sub(self.last.elapsed())).await;
        self.last = Instant::now();
        self.requests += 1;
        if self.requests.is_multiple_of(PROGRESS_STEP) {
            print_notice(&format!("  {} requests", self.requests));
        }
        self.cdn.get(path).await
    }
}

/// A URL and its response before the outage.
pub(super) struct Resource {
    /// Includes the query string.
    pub(super) path: String,
    pub(super) status: StatusCode,
    /// HTML, CSS or JavaScript, by `Content-Type`. Only set for a successful response.
    pub(super) syntax: Option<Syntax>,
    pub(super) cache_control: String,
    location: String,
    /// The paths that it loads, or redirects to.
    pub(super) dependencies: BTreeSet<String>,
}

/// The result of a crawl.
pub(super) struct Crawl {
    pub(super) resources: Vec<Resource>,
    pub(super) notes: Vec<String>,
    /// The min time between two requests.
    pub(super) interval: Duration,
}

struct Crawler<'a> {
    target: &'a Target,
    fetcher: Fetcher<'a>,
    robots: Robots,
    pages: VecDeque<String>,
    /// Every path that was ever queued in `pages`.
    queued: BTreeSet<String>,
    visited: BTreeSet<String>,
    resources: Vec<Resource>,
    /// Skipped paths, grouped by cause.
    skipped: BTreeMap<String, BTreeSet<String>>,
}

pub(super) async fn crawl_site(
    cdn: &Cdn,
    target: &Target,
    args: &OwnSiteArgs,
) -> Result<Crawl, CommandError> {
    let mut crawler = Crawler {
        target,
        fetcher: Fetcher::new(cdn, Duration::from_secs(1) / args.rate.get(), args.max_time),
        robots: Robots::default(),
        pages: VecDeque::new(),
        queued: BTreeSet::new(),
        visited: BTreeSet::new(),
        resources: Vec::new(),
        skipped: BTreeMap::new(),
    };
    let sitemaps = match crawler.visit_start(args.ignore_robots).await {
        Ok(sitemaps) => sitemaps,
        // The edge only connects to the relay, so its error cannot point out a wrong address.
        Err(cause) => {
            let diagnosis = target.server.check_reachable().await.map(|text| format!("\n{text}"));
            let text =
                format!("cannot crawl {}: {cause}{}", target.start, diagnosis.unwrap_or_default());
            return Err(CommandError::Failed(text));
        }
    };
    crawler.read_sitemaps(sitemaps).await;
    let mut pages = 1;
    while let Some(path) = crawler.pages.pop_front() {
        if pages < args.max_pages.get() {
            let before = crawler.resources.len();
            crawler.visit_page(path).await;
            pages += u32::from(crawler.resources.len() > before);
        } else if !crawler.visited.contains(&path) {
            crawler.skip_path(path, "--max-pages was reached");
        }
    }
    let notes = crawler.skipped.iter().filter_map(|(cause, paths)| {
        Some(format!("URLs left out because {cause}: {}, such as {}", paths.len(), paths.first()?))
    });
    Ok(Crawl {
        notes: notes.collect(),
        resources: crawler.resources,
        interval: crawler.fetcher.interval,
    })
}

impl Crawler<'_> {
    /// Reads `robots.txt` and the first page. Returns the sitemaps that `robots.txt` names.
    async fn visit_start(&mut self, ignore_robots: bool) -> Result<Vec<String>, String> {
        let robots = self.fetch_text("/robots.txt").await;
        if !ignore_robots {
            // RFC 9309 §2.3.1.4: a server error disallows everything.
            let text = robots.as_ref().map_err(|cause| format!("robots.txt: {cause}"))?;
            self.robots = Robots::parse(text.as_deref().unwrap_or_default());
        }
        if self.robots.delay > self.fetcher.interval {
            self.fetcher.interval = self.robots.delay;
            print_notice(&format!(
                "  robots.txt sets a Crawl-delay of {:?} (see --ignore-robots)",
                self.robots.delay
            ));
        }
        self.visit_page(extract_path(&self.target.start)).await;
        if self.resources.iter().any(|resource| resource.status.is_success()) {
            return Ok(parse_robots(&robots.ok().flatten().unwrap_or_default()));
        }
        let reason = self.resources.last().map(|Resource { path, status, location, .. }| {
            if status.is_redirection() {
                format!(
                    "{path} redirects to {location:?}: use that URL, or name its host with --host"
                )
            } else {
                format!("{path} answered {status}")
            }
        });
        Err(self.skipped.keys().next().cloned().or(reason).unwrap_or_default())
    }

    /// Fetches a text file, following redirects within the site. Returns `None` if the site has no
    /// such file.
    async fn fetch_text(&mut self, path: &str) -> Result<Option<String>, String> {
        let mut next = Some(path.to_owned());
        for _ in 0..=MAX_REDIRECTS {
            let Some(path) = next.filter(|path| self.robots.allows(path)) else { break };
            let response = self.fetcher.fetch(&path).await?;
            if response.status.is_success() {
                let decoded = read_all_text(&*response.body, MAX_BODY.get());
                return Ok(Some(
                    decoded
                        .unwrap_or_else(|_| String::from_utf8_lossy(&response.body).into_owned()),
                ));
            }
            if response.status.is_server_error() {
                return Err(format!("the response is {}", response.status));
            }
            next = self.resolve_redirect(&path, &response);
        }
        Ok(None)
    }

    fn resolve_redirect(&self, path: &str, response: &Response) -> Option<String> {
        let next = resolve_url(&self.target.start, path, &response.read_header("location"));
        next.filter(|next| response.status.is_redirection() && next != path)
    }

    /// Queues the pages of the `declared` sitemaps, or else of the first default one that exists.
    async fn read_sitemaps(&mut self, declared: Vec<String>) {
        let mut guesses =
            if declared.is_empty() { VecDeque::from(SITEMAPS) } else { VecDeque::new() };
        let mut maps = VecDeque::from(declared);
        let mut seen = BTreeSet::new();
        loop {
            let is_guess = maps.is_empty();
            let Some(url) = maps.pop_front().or_else(|| guesses.pop_front().map(str::to_owned))
            else {
                return;
            };
            let Some(path) = self.resolve_or_skip(&url).filter(|path| seen.insert(path.clone()))
            else {
                continue;
            };
            if seen.len() > MAX_SITEMAPS {
                self.skip_path(path, &format!("at most {MAX_SITEMAPS} sitemaps are read"));
                continue;
            }
            let text = self.fetch_text(&path).await.ok().flatten();
            match text.and_then(|text| sitemap::parse_sitemap(&text).ok()) {
                Some(map) => {
                    guesses.clear();
                    maps.extend(map.nested.into_iter().take(MAX_REQUESTS));
                    for page in &map.pages {
                        if let Some(path) = self.resolve_or_skip(&page.url) {
                            self.queue_page(path);
                        }
                    }
                }
                None if is_guess => {}
                None => self.skip_path(path, "the sitemap cannot be read"),
            }
        }
    }

    fn resolve_or_skip(&mut self, url: &str) -> Option<String> {
        let path = resolve_url(&self.target.start, "/", url);
        if path.is_none()
            && let Ok(url) = self.target.start.join(url)
            && url.has_host()
        {
            self.skip_path(url.into(), OTHER_HOST);
        }
        path
    }

    fn queue_page(&mut self, path: String) {
        if self.queued.len() < MAX_REQUESTS && self.queued.insert(path.clone()) {
            self.pages.push_back(path);
        }
    }

    fn skip_path(&mut self, path: String, cause: &str) {
        self.skipped.entry(cause.to_owned()).or_default().insert(path);
    }

    /// Requests a page and all its subresources.
    async fn visit_page(&mut self, path: String) {
        let mut queue = VecDeque::from([(path, 0)]);
        while let Some((path, redirects)) = queue.pop_front() {
            if !self.visited.insert(path.clone()) {
                continue;
            }
            let response = if redirects > MAX_REDIRECTS {
                Err(format!("it takes more than {MAX_REDIRECTS} redirects"))
            } else if path.len() > MAX_PATH {
                Err(format!("the path is longer than {MAX_PATH} bytes"))
            } else if self.robots.allows(&path) {
                self.fetcher.fetch(&path).await
            } else {
                Err("robots.txt disallows it (see --ignore-robots)".to_owned())
            };
            match response {
                Ok(response) => {
                    let resource = self.read_response(path, &response);
                    let redirects =
                        if response.status.is_redirection() { redirects + 1 } else { 0 };
                    queue
                        .extend(resource.dependencies.iter().map(|path| (path.clone(), redirects)));
                    self.resources.push(resource);
                }
                Err(cause) => self.skip_path(path, &cause),
            }
        }
    }

    /// Builds the resource for a response, and queues its links.
    fn read_response(&mut self, path: String, response: &Response) -> Resource {
        let syntax = Syntax::from_content_type(&response.read_header("content-type"));
        let syntax = syntax.filter(|_| response.status.is_success());
        let mut dependencies: BTreeSet<_> =
            self.resolve_redirect(&path, response).into_iter().collect();
        if let Some(syntax) = syntax {
            let text = String::from_utf8_lossy(&response.body);
            let found = find_references(&self.target.start, &path, syntax, &text);
            dependencies.extend(found.assets);
            found.links.into_iter().for_each(|link| self.queue_page(link));
            found.external.into_iter().for_each(|url| self.skip_path(url, OTHER_HOST));
        }
        let cache_control = response.read_header("cache-control");
        let location = response.read_header("location");
        Resource { path, status: response.status, syntax, cache_control, location, dependencies }
    }
}
