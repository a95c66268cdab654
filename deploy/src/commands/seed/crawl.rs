//! `meridian seed --crawl`: finds the URLs to seed, by requesting the site as a guest.
//!
//! # Invariants
//! - It sends only GETs without cookies or tokens, and only for the hosts of the given URLs.
//! - It connects to an edge. Only an `https` URL is requested at its own address, where its
//!   certificate is served.

use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method};
use meridian_control_wire::seed::{SeedUrl, Seeds};
use meridian_load::crawl::{Crawl, FetchResult, MAX_BODY, Resource, Response, extract_path};
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use tokio::time::sleep;
use url::Url;

use crate::cli::seed::SeedArgs;
use crate::commands::seed::retry::with_retries;
use crate::error::{CommandError, error_chain};
use crate::output::print_notice;
use crate::target::Target;

/// Timeout of one request. Longer than the default origin timeouts, whose errors say more.
const TIMEOUT: Duration = Duration::from_secs(90);
/// Time for a repeated purge to reach the edges.
const PURGE_DELIVERY: Duration = Duration::from_secs(1);
/// Browsers request it without a reference.
const FAVICON: &str = "/favicon.ico";

/// The cacheable pages and assets that `starts` lead to, or else `/`.
pub(super) async fn crawl_sites(
    starts: &[SeedUrl],
    args: &SeedArgs,
    target: &Target,
) -> Result<Vec<SeedUrl>, CommandError> {
    let edges = target.edges_in(args.regions.first().map(|region| region.as_str())).await?;
    let edge = edges.first().map_or("", |edge| &edge.url);
    let default_site =
        target.cluster.as_ref().and_then(|cluster| cluster.site.as_deref()).unwrap_or(edge);
    let mut starts = Vec::from_iter(starts.iter().map(|start| start.url.as_str()));
    if starts.is_empty() {
        starts.push("/");
    }
    // By what precedes their paths in a seed: nothing for the default site.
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
    wait_for_repeated_purge(&target.control).await?;
    let mut urls = Vec::new();
    for (prefix, starts) in sites {
        let Some((first, others)) = starts.split_first() else { continue };
        let is_direct = prefix.starts_with("https:");
        let client = Client::for_site(if is_direct { &prefix } else { edge }, args.ca.as_deref())?;
        let mut crawl = crawl_site(client, first, others, args).await?;
        urls.extend(select_urls(&mut crawl, &prefix));
        crawl.list_notes().iter().for_each(|note| print_notice(note));
    }
    if urls.is_empty() {
        let text = "the crawl found nothing that may be cached: `meridian tune` writes rules";
        return Err(CommandError::Failed(text.to_owned()));
    }
    Ok(urls)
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

async fn crawl_site(
    client: Client,
    first: &Url,
    others: &[Url],
    args: &SeedArgs,
) -> Result<Crawl, CommandError> {
    let client = client.with_host(first.authority()).with_timeout(TIMEOUT);
    let client = client.with_max_size(MAX_BODY.to_usize()).with_keep_alive(1);
    let fetch = async |path: &str| fetch_as_guest(&client, path).await;
    print_notice(&format!("crawling up to {} pages from {first}", args.max_pages));
    let mut crawl = Crawl::new(first, "");
    others.iter().for_each(|url| crawl.queue_page(extract_path(url)));
    let started = crawl.visit_start(extract_path(first), &fetch).await;
    started.map_err(|cause| CommandError::Failed(format!("cannot crawl {first}: {cause}")))?;
    crawl.visit_page(FAVICON.to_owned(), &fetch).await;
    crawl.follow_links(args.max_pages, &fetch).await;
    Ok(crawl)
}

async fn fetch_as_guest(client: &Client, path: &str) -> FetchResult {
    let agent = concat!("meridian/", env!("CARGO_PKG_VERSION"), " (seed)");
    let headers = HeaderMap::from_iter([
        (USER_AGENT, HeaderValue::from_static(agent)),
        (ACCEPT, HeaderValue::from_static("text/html,*/*;q=0.8")),
    ]);
    match client.exchange(Method::GET, path, &headers, Bytes::new()).await {
        Ok((status, headers, body)) => Ok(Response { status, headers, body }),
        Err(ClientError::Url { .. }) => Err("the URL is invalid".to_owned()),
        Err(ClientError::Protocol { .. } | ClientError::InvalidBody { .. }) => {
            Err(format!("the response is incomplete or larger than {MAX_BODY}"))
        }
        Err(error) => Err(error_chain(&error)),
    }
}

/// Most sites link to a login or a missing page, which must not fail the seed. A server error must,
/// unless the edges' own attempts succeed.
fn select_urls(crawl: &mut Crawl, prefix: &str) -> Vec<SeedUrl> {
    let mut urls = Vec::new();
    for resource in take(&mut crawl.resources) {
        let status = resource.status;
        if status.is_server_error() {
            print_notice(&format!("{} answered {status}: its links are unknown", resource.path));
        }
        let cause = if status.is_client_error() {
            format!("the response is {status}")
        } else if !status.is_server_error() && !is_cacheable(&resource) {
            "they may not be cached (see `meridian explain URL`)".to_owned()
        } else if let Ok(url) = SeedUrl::new(format!("{prefix}{}", resource.path)) {
            urls.push(url);
            continue;
        } else {
            "the URL is too long".to_owned()
        };
        if resource.path != FAVICON {
            crawl.skip_path(resource.path, &cause);
        }
    }
    urls
}

/// Without `Cache-Status`, only the seed can tell.
fn is_cacheable(resource: &Resource) -> bool {
    if resource.cache_status.is_empty() {
        return resource.status.is_success();
    }
    let mut parameters = resource.cache_status.split([';', ',']).map(str::trim);
    parameters.any(|it| ["hit", "stored", "collapsed"].contains(&it))
}
