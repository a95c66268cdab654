//! Warms the cache gently: the first page, the pages that it links to, those of the sitemap, then
//! further links.
//!
//! # Invariants
//! - Every request, including those for `robots.txt` and sitemaps, is subject to the rate limit and
//!   the bounds of a [`Fetcher`].

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use http::StatusCode;
use meridian_config::text::read_all_text;
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_load::crawl::{Crawl, FetchResult, MAX_BODY, MAX_REDIRECTS, Response, extract_path};
use meridian_report::client::error::ClientError;
use meridian_support::crawling::{SITEMAPS, decode_response, parse_robots};
use meridian_support::error::CommandError;
use meridian_support::output::print_notice;
use meridian_support::url_list;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout_at};
use url::Url;

use crate::args::OwnSiteArgs;
use crate::own_site::cdn::Cdn;
use crate::own_site::robots::Robots;
use crate::own_site::target::Target;

/// Max total size of the crawled bodies: half of the edge's cache, so that nothing is evicted.
const MAX_BYTES: ByteSize = ByteSize::mib(128);
const MAX_REQUESTS: usize = 10_000;
const MAX_SITEMAPS: usize = 10;
/// Requests between two lines of progress.
const PROGRESS_STEP: usize = 50;

/// Sends one request at a time to the site.
pub(super) struct Fetcher {
    robots: Robots,
    /// The min time between two requests.
    interval: Duration,
    last: Instant,
    deadline: Instant,
    requests: usize,
    bytes: usize,
    /// Why the fetcher has stopped sending requests.
    pub(super) stopped: Option<String>,
}

impl Fetcher {
    pub(super) fn new(interval: Duration, max_time: HumanDuration) -> Self {
        let last = Instant::now();
        Self {
            robots: Robots::default(),
            interval,
            last,
            deadline: last + max_time.get(),
            requests: 0,
            bytes: 0,
            stopped: None,
        }
    }

    /// Fetches `path` within the limits.
    pub(super) async fn fetch(&mut self, cdn: &Cdn, path: &str) -> FetchResult {
        if !self.robots.allows(path) {
            return Err("robots.txt disallows it (see --ignore-robots)".to_owned());
        }
        if self.requests >= MAX_REQUESTS || self.bytes >= MAX_BYTES.to_usize() {
            self.stopped =
                Some(format!("the limit of {MAX_REQUESTS} requests or {MAX_BYTES} was reached"));
        }
        if let Some(cause) = &self.stopped {
            return Err(cause.clone());
        }
        match timeout_at(self.deadline, self.send_paced(cdn, path)).await {
            Ok(Ok(response)) if response.status == StatusCode::TOO_MANY_REQUESTS => {
                Err(self.stopped.insert("the site answered 429 (lower --rate)".to_owned()).clone())
            }
            Ok(Ok(response)) => {
                self.bytes += response.body.len();
                decode_response(response)
            }
            Ok(Err(ClientError::Url { .. })) => Err("the URL is invalid".to_owned()),
            Ok(Err(_)) => {
                self.bytes += MAX_BODY.to_usize(); // an upper bound of what has arrived
                Err(format!("the response is incomplete or larger than {MAX_BODY}"))
            }
            Err(_elapsed) => Err(self.stopped.insert("--max-time was reached".to_owned()).clone()),
        }
    }

    async fn send_paced(&mut self, cdn: &Cdn, path: &str) -> Result<Response, ClientError> {
        sleep(self.interval.saturating_sub(self.last.elapsed())).await;
        self.last = Instant::now();
        self.requests += 1;
        if self.requests.is_multiple_of(PROGRESS_STEP) {
            print_notice(&format!("  {} requests", self.requests));
        }
        cdn.get(path).await
    }

    /// Fetches a text file, following redirects within the site. Returns `None` if the site has no
    /// such file.
    async fn fetch_text(
        &mut self,
        cdn: &Cdn,
        site: &Url,
        path: &str,
    ) -> Result<Option<String>, String> {
        let mut next = Some(path.to_owned());
        for _ in 0..=MAX_REDIRECTS {
            let Some(path) = next else { break };
            let response = self.fetch(cdn, &path).await?;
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
            next = response.resolve_redirect(site, &path);
        }
        Ok(None)
    }

    /// Applies `robots.txt`, unless it is ignored. Returns the sitemaps that it names.
    async fn read_robots(
        &mut self,
        cdn: &Cdn,
        site: &Url,
        is_ignored: bool,
    ) -> Result<Vec<String>, String> {
        let robots = self.fetch_text(cdn, site, "/robots.txt").await;
        if !is_ignored {
            // RFC 9309 §2.3.1.4: a server error disallows everything.
            let text = robots.as_ref().map_err(|cause| format!("robots.txt: {cause}"))?;
            self.robots = Robots::parse(text.as_deref().unwrap_or_default());
        }
        if self.robots.delay > self.interval {
            self.interval = self.robots.delay;
            print_notice(&format!(
                "  robots.txt sets a Crawl-delay of {:?} (see --ignore-robots)",
                self.robots.delay
            ));
        }
        Ok(parse_robots(&robots.ok().flatten().unwrap_or_default()))
    }

    /// Queues the pages of the `declared` sitemaps, or else of the first default one that exists.
    async fn read_sitemaps(
        &mut self,
        cdn: &Cdn,
        site: &Url,
        declared: Vec<String>,
        crawl: &mut Crawl,
    ) {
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
            let Some(path) = crawl.resolve_or_skip(&url).filter(|path| seen.insert(path.clone()))
            else {
                continue;
            };
            if seen.len() > MAX_SITEMAPS {
                crawl.skip_path(path, &format!("at most {MAX_SITEMAPS} sitemaps are read"));
                continue;
            }
            let text = self.fetch_text(cdn, site, &path).await.ok().flatten();
            match text.and_then(|text| url_list::parse_list(&text).ok()) {
                Some(map) => {
                    guesses.clear();
                    maps.extend(map.nested.into_iter().take(MAX_REQUESTS));
                    for page in &map.urls {
                        if let Some(path) = crawl.resolve_or_skip(&page.url) {
                            crawl.queue_page(path);
                        }
                    }
                }
                None if is_guess => {}
                None => crawl.skip_path(path, "the sitemap cannot be read"),
            }
        }
    }
}

/// A browser has sent these requests, so `robots.txt` does not apply.
async fn repeat_visit(
    cdn: &Cdn,
    target: &Target,
    fetcher: &mut Fetcher,
    crawl: &mut Crawl,
) -> Result<(), String> {
    for (path, _) in &target.recorded {
        crawl.visit_url(path.clone(), async |path| fetcher.fetch(cdn, path).await).await;
    }
    if crawl.resources.iter().any(|resource| resource.status.is_success()) {
        return Ok(());
    }
    let first = crawl.resources.first().map(|it| format!("{} answered {}", it.path, it.status));
    Err(first.unwrap_or_else(|| crawl.list_notes().concat()))
}

/// The function with which a crawl sends its requests. They take turns at the fetcher.
fn share_fetcher(fetcher: &mut Fetcher, cdn: &Cdn) -> impl AsyncFn(&str) -> FetchResult {
    let fetcher = Mutex::new(fetcher);
    async move |path: &str| fetcher.lock().await.fetch(cdn, path).await
}

/// Crawls the site through `cdn`, or repeats its recorded visit. Also returns the min time between two requests.
pub(super) async fn warm_cache(
    cdn: &Cdn,
    target: &Target,
    args: &OwnSiteArgs,
) -> Result<(Crawl, Duration), CommandError> {
    let site = &target.start;
    let mut fetcher = Fetcher::new(Duration::from_secs(1) / args.rate.get(), args.max_time);
    let mut crawl = Crawl::new(site, " (see --host)").with_assets();
    let start = async {
        if !target.recorded.is_empty() {
            return repeat_visit(cdn, target, &mut fetcher, &mut crawl).await.map(|()| None);
        }
        let sitemaps = fetcher.read_robots(cdn, site, args.ignore_robots).await?;
        crawl.visit_start(extract_path(site), share_fetcher(&mut fetcher, cdn)).await?;
        Ok::<_, String>(Some(sitemaps))
    };
    let sitemaps = match start.await {
        Ok(Some(sitemaps)) => sitemaps,
        Ok(None) => return Ok((crawl, fetcher.interval)),
        // The edge only connects to the relay, so its error cannot point out a wrong address.
        Err(cause) => {
            let diagnosis = target.server.check_reachable().await.map(|text| format!("\n{text}"));
            let text = format!("cannot crawl {site}: {cause}{}", diagnosis.unwrap_or_default());
            return Err(CommandError::Failed(text));
        }
    };
    fetcher.read_sitemaps(cdn, site, sitemaps, &mut crawl).await;
    crawl.follow_links(args.max_pages, share_fetcher(&mut fetcher, cdn)).await;
    Ok((crawl, fetcher.interval))
}
