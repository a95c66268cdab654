//! `meridian seed --crawl` and `--visit`: finds the URLs to seed, by requesting the site as a guest.
//!
//! # Invariants
//! - It sends only GETs, with no cookie but those of `--header`, and only for the hosts of the given URLs.
//! - It connects to an edge. Only an `https` URL is requested at its own address, where its
//!   certificate is served.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method};
use indicatif::{ProgressBar, ProgressStyle};
use meridian_control_wire::edge_status::EdgeStatus;
use meridian_control_wire::seed::{SeedUrl, Seeds};
use meridian_edge_base::message::header_line::{format_headers, is_seed_header};
use meridian_load::crawl::{Crawl, FetchResult, MAX_BODY, Resource, Response, extract_path};
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use meridian_support::crawling::decode_response;
use meridian_support::error::{CommandError, error_chain};
use meridian_support::output::print_notice;
use meridian_support::visit::Visitors;
use tokio::time::{Instant, sleep, sleep_until};
use url::Url;

use crate::cli::seed::SeedArgs;
use crate::commands::seed::popular::list_popular_pages;
use crate::commands::seed::retry::with_retries;
use crate::commands::seed::target::{SeedTarget, SeededEdge};

/// Timeout of one request. Longer than the default origin timeouts, whose errors say more.
const TIMEOUT: Duration = Duration::from_secs(90);
/// Time for a repeated purge to reach the edges.
const PURGE_DELIVERY: Duration = Duration::from_secs(1);
/// Browsers request it without a reference.
const FAVICON: &str = "/favicon.ico";
/// Requests at a time without `--rate`: as many as a browser sends over HTTP/1.1.
const CONCURRENCY: usize = 6;

/// The cacheable or, for an outage, the public pages and assets that `starts` lead to, or else `/`.
pub(super) async fn crawl_sites(
    starts: &[SeedUrl],
    headers: &HeaderMap,
    args: &SeedArgs,
    target: &SeedTarget,
) -> Result<Vec<SeedUrl>, CommandError> {
    let edges = target.list_edges(&args.regions).await?;
    let Some(first_edge) = edges.first() else { return Ok(Vec::new()) };
    let edge = &first_edge.address.url;
    let default_site = find_default_site(target, first_edge).await;
    let mut starts = Vec::from_iter(starts.iter().map(|start| start.url.as_str()));
    if starts.is_empty() {
        starts.push("/");
    }
    // Group the URLs by what precedes their paths in a seed, which is nothing for the default site.
    let mut sites: BTreeMap<String, Vec<Url>> = BTreeMap::new();
    for start in starts {
        let is_path = start.starts_with('/');
        let url = if is_path { format!("{default_site}{start}") } else { start.to_owned() };
        let Some(url) = Url::parse(&url).ok().filter(|url| !url.authority().contains('@')) else {
            let text = "--crawl needs valid URLs, without a user or password";
            return Err(CommandError::Usage(text.to_owned()));
        };
        let prefix = if is_path { String::new() } else { url.origin().ascii_serialization() };
        sites.entry(prefix).or_default().push(url);
    }
    wait_for_repeated_purge(&target.api).await?;
    let mut urls = Vec::new();
    for (prefix, starts) in sites {
        let Some((first, others)) = starts.split_first() else { continue };
        let guest = Guest::connect(first, edge, args)?;
        let mut pages = Vec::from_iter(others.iter().map(extract_path));
        if args.for_outage.is_some() && first.path() == "/" {
            pages.extend(list_popular_pages(&edges, first).await);
        }
        let mut crawl = crawl_site(&guest, headers, first, pages, args).await?;
        urls.extend(select_urls(&mut crawl, &prefix, args.for_outage.is_some()));
        crawl.list_notes().iter().for_each(|note| print_notice(note));
    }
    refuse_empty(urls, "crawl")
}

fn refuse_empty(urls: Vec<SeedUrl>, source: &str) -> Result<Vec<SeedUrl>, CommandError> {
    if urls.is_empty() {
        let text =
            format!("the {source} found nothing that may be cached: `meridian tune` writes rules");
        return Err(CommandError::Failed(text));
    }
    Ok(urls)
}

/// Like [`crawl_sites`] for the requests of recorded visits. Each URL has its headers.
pub(super) async fn probe_visits(
    visitors: &mut Visitors,
    args: &SeedArgs,
    target: &SeedTarget,
) -> Result<Vec<SeedUrl>, CommandError> {
    let edges = target.list_edges(&args.regions).await?;
    let Some(edge) = edges.first() else { return Ok(Vec::new()) };
    let admins = Vec::from_iter(edges.iter().map(|edge| edge.admin.clone()));
    let listed = visitors.find_listed_site(&admins).await?;
    let prefix = listed.map(|site| site.origin().ascii_serialization()).unwrap_or_default();
    let site =
        if prefix.is_empty() { find_default_site(target, edge).await } else { prefix.clone() };
    visitors.move_to_site(&site);
    let site =
        Url::parse(&site).map_err(|error| CommandError::Failed(format!("{site}: {error}")))?;
    wait_for_repeated_purge(&target.api).await?;
    let guest = Guest::connect(&site, &edge.address.url, args)?;
    let mut crawl = Crawl::new(&site, "");
    let mut known = BTreeSet::new();
    let mut urls = Vec::new();
    for request in visitors.list_requests() {
        let recorded = visitors.merge_headers(request);
        let allowed = recorded.iter().filter(|(name, _)| is_seed_header(name));
        let headers =
            HeaderMap::from_iter(allowed.map(|(name, value)| (name.clone(), value.clone())));
        let lines = format_headers(&headers);
        // Ignore the headers that say how a visitor got to a page, or it would be probed several
        // times.
        let is_steady = |line: &&String| {
            !["sec-fetch-site:", "sec-fetch-user:"].iter().any(|it| line.starts_with(it))
        };
        let steady = Vec::from_iter(lines.iter().filter(is_steady).cloned());
        if !known.insert((request.target.as_str(), steady)) {
            continue;
        }
        crawl
            .visit_url(request.target.to_string(), async |path| guest.fetch(path, &headers).await)
            .await;
        for url in select_urls(&mut crawl, &prefix, args.for_outage.is_some()) {
            let is_start = url.is_start && known.len() == 1;
            urls.push(
                SeedUrl { is_start, ..url }
                    .with_headers(lines.clone())
                    .map_err(CommandError::Usage)?,
            );
        }
    }
    guest.progress.finish_and_clear();
    crawl.list_notes().iter().for_each(|note| print_notice(note));
    refuse_empty(urls, "visit")
}

/// The scheme and host that a path stands for.
async fn find_default_site(target: &SeedTarget, edge: &SeededEdge) -> String {
    let cluster = target.as_cluster().and_then(|target| target.cluster.as_ref());
    if let Some(site) = cluster.and_then(|cluster| cluster.site.clone()) {
        return site;
    }
    let status = edge.admin.get::<EdgeStatus>("/v1/status").await.ok();
    status.and_then(|status| status.site_url).unwrap_or_else(|| edge.address.url.clone())
}

/// A crawl usually follows a purge. Its repetition would make the seeded responses stale, and until
/// then the old version of the application may answer.
async fn wait_for_repeated_purge(control: &Client) -> Result<(), CommandError> {
    let seeds: Seeds = with_retries(async || control.get("/v1/seeds").await).await?;
    if let Some(delay) = seeds.repeat_after_ms.map(Duration::from_millis) {
        let delay = delay + PURGE_DELIVERY;
        print_notice(&format!("waiting {delay:?}, as journal.repeat_after may repeat a purge"));
        sleep(delay).await;
    }
    Ok(())
}

/// Requests one site, at the rate of the seed.
struct Guest {
    client: Client,
    interval: Duration,
    progress: ProgressBar,
}

impl Guest {
    /// `edge` is the URL of the listener for a `site` without HTTPS.
    fn connect(site: &Url, edge: &str, args: &SeedArgs) -> Result<Self, CommandError> {
        let origin = site.origin().ascii_serialization();
        let address = if site.scheme() == "https" { &origin } else { edge };
        let client = Client::for_site(address, args.ca.as_deref())?;
        let client = client.with_host(site.authority()).with_timeout(TIMEOUT);
        let client = client.with_max_size(MAX_BODY.to_usize()).with_keep_alive(CONCURRENCY);
        let interval =
            args.rate.map(|rate| Duration::from_secs_f64(1.0 / rate)).unwrap_or_default();
        let progress = ProgressBar::no_length();
        if let Ok(style) = ProgressStyle::with_template("{human_pos} URLs  {wide_msg}") {
            progress.set_style(style);
        }
        Ok(Self { client, interval, progress })
    }

    async fn fetch(&self, path: &str, headers: &HeaderMap) -> FetchResult {
        self.progress.set_message(path.to_owned());
        let next_turn = Instant::now() + self.interval;
        let result = fetch_as_guest(&self.client, path, headers).await;
        self.progress.inc(1);
        if !self.interval.is_zero() && !result.as_ref().is_ok_and(is_hit) {
            sleep_until(next_turn).await;
        }
        result
    }
}

async fn crawl_site(
    guest: &Guest,
    headers: &HeaderMap,
    first: &Url,
    pages: Vec<String>,
    args: &SeedArgs,
) -> Result<Crawl, CommandError> {
    let fetch = async |path: &str| guest.fetch(path, headers).await;
    print_notice(&format!("crawling up to {} pages from {first}", args.max_pages));
    let mut crawl = Crawl::new(first, "");
    if args.rate.is_none() {
        crawl = crawl.with_concurrency(CONCURRENCY);
    }
    if args.for_outage.is_some() {
        crawl = crawl.with_first_nofollow_links();
    }
    pages.into_iter().for_each(|path| crawl.queue_page(path));
    let started = crawl.visit_start(extract_path(first), &fetch).await;
    started.map_err(|cause| {
        let hint = if cause.contains("421") { ". Give the full URL of the site" } else { "" };
        CommandError::Failed(format!("cannot crawl {first}: {cause}{hint}"))
    })?;
    crawl.visit_pages(vec![FAVICON.to_owned()], &fetch).await;
    crawl.follow_links(args.max_pages, &fetch).await;
    guest.progress.finish_and_clear();
    Ok(crawl)
}

fn is_hit(response: &Response) -> bool {
    let lines = response.headers.get_all("cache-status").iter();
    lines.filter_map(|line| line.to_str().ok()).any(|line| has_parameter(line, &["hit"]))
}

async fn fetch_as_guest(client: &Client, path: &str, named: &HeaderMap) -> FetchResult {
    let agent = concat!("meridian/", env!("CARGO_PKG_VERSION"), " (seed)");
    let mut headers = HeaderMap::from_iter([
        (USER_AGENT, HeaderValue::from_static(agent)),
        (ACCEPT, HeaderValue::from_static("text/html,*/*;q=0.8")),
    ]);
    headers.extend(named.clone());
    match client.exchange(Method::GET, path, &headers, Bytes::new()).await {
        Ok((status, headers, body)) => decode_response(Response { status, headers, body }),
        Err(ClientError::Url { .. }) => Err("the URL is invalid".to_owned()),
        Err(ClientError::Protocol { .. } | ClientError::InvalidBody { .. }) => {
            Err(format!("the response is incomplete or larger than {MAX_BODY}"))
        }
        Err(error) => Err(error_chain(&error)),
    }
}

/// Most sites link to a login or a missing page, which must not fail the seed. A server error must,
/// unless the edges' own attempts succeed.
fn select_urls(crawl: &mut Crawl, prefix: &str, is_for_outage: bool) -> Vec<SeedUrl> {
    let mut urls = Vec::new();
    let resources = take(&mut crawl.resources);
    // The crawl has followed the redirects of the start URL first.
    let starts = resources.iter().take_while(|resource| resource.status.is_redirection()).count();
    for (index, resource) in resources.into_iter().enumerate() {
        let status = resource.status;
        if status.is_server_error() {
            print_notice(&format!("{} answered {status}: its links are unknown", resource.path));
        }
        let is_start = is_for_outage && index < starts;
        let obstacle = match status {
            _ if status.is_client_error() => Some(format!("the response is {status}")),
            _ if status.is_server_error() => None,
            _ if is_for_outage => find_copy_obstacle(&resource, is_start).map(str::to_owned),
            _ if is_cacheable(&resource) => None,
            _ => Some("they may not be cached (see `meridian explain URL`)".to_owned()),
        };
        let url = SeedUrl::new(format!("{prefix}{}", resource.path));
        let cause = match (obstacle, url) {
            (Some(obstacle), _) => obstacle,
            (None, Err(_)) => "the URL is too long".to_owned(),
            (None, Ok(url)) => {
                urls.push(SeedUrl { is_start, ..url });
                continue;
            }
        };
        if resource.path != FAVICON {
            crawl.skip_path(resource.path, &cause);
        }
    }
    urls
}

/// Why `resource` gets no outage copy.
fn find_copy_obstacle(resource: &Resource, is_start: bool) -> Option<&'static str> {
    if has_parameter(&resource.cache_status, &["fwd=bypass"]) {
        return Some("they bypass the cache");
    }
    match resource.status.as_u16() {
        200 | 301 | 308 => None,
        302 | 303 | 307 if is_start => None,
        302 | 303 | 307 => Some("a temporary redirect may lead to a login"),
        _ => Some("the response is neither a 200 nor a redirect"),
    }
}

/// Without `Cache-Status`, only the seed can tell.
fn is_cacheable(resource: &Resource) -> bool {
    if resource.cache_status.is_empty() {
        return resource.status.is_success();
    }
    has_parameter(&resource.cache_status, &["hit", "stored", "collapsed"])
}

fn has_parameter(cache_status: &str, wanted: &[&str]) -> bool {
    cache_status.split([';', ',']).any(|parameter| wanted.contains(&parameter.trim()))
}
