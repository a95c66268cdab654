//! Finds the paths to request if the origin does not list them: those that the edges have cached, or
//! else the pages of the site's sitemap.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use http::Uri;
use meridian_control_wire::seed::SeedUrl;
use meridian_load::options::ListedObject;
use meridian_origin_trace::path::key_to_path;
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use meridian_support::crawling::{SITEMAPS, parse_robots};
use meridian_support::error::{CommandError, error_chain};
use meridian_support::output::print_notice;
use meridian_support::url_list;

use crate::cli::load::LoadRunArgs;

const ROBOTS: &str = "/robots.txt";

/// The paths of one host: a run sends one `Host`.
#[derive(Debug)]
pub(super) struct HostPaths {
    /// `None` if the site is served for any host.
    pub(super) host: Option<String>,
    pub(super) paths: Vec<ListedObject>,
}

/// Finds paths in the caches of the edges, or else in the site's sitemap. `admins` are the edges'
/// admin listeners, `cache_url` is the client URL of one edge, and `site_host` the host that
/// visitors use. Returns `None` if there are no paths, and the options allow visitors instead.
pub(super) async fn discover_paths(
    args: &LoadRunArgs,
    admins: &[Client],
    cache_url: &str,
    site_host: Option<&str>,
) -> Result<Option<HostPaths>, CommandError> {
    let host = args.foreign.host.as_deref();
    let mut tried = Vec::new();
    if !admins.is_empty() {
        let mut urls = list_cached_urls(admins, &mut tried).await;
        // Skip `robots.txt` and sitemaps, which an earlier run has fetched. If nothing else is
        // cached, they would be used instead of the pages that they list.
        urls.retain(|url| url.path() != ROBOTS && !is_sitemap(url.path()));
        urls.retain(|url| host.is_none_or(|host| url.host().is_none() || has_host(url, host)));
        if let Some(found) = select_host(&urls, host, "that the edges have cached") {
            return Ok(Some(found));
        }
        let for_host = host.map(|host| format!(" for {host}")).unwrap_or_default();
        tried.push(format!("the edges list no cached URL{for_host}"));
    }
    let mut cache = Client::for_site(cache_url, args.foreign.ca.as_deref())?;
    if let Some(host) = host.or(site_host) {
        cache = cache.with_host(host);
    }
    for path in list_sitemap_paths(&cache).await {
        match url_list::read_pages_at(&cache, &path).await {
            Ok(pages) => return select_pages(&pages, host, &path).map(Some),
            Err(error) => tried.push(format!("{path}: {}", describe_failure(&error))),
        }
    }
    if args.find_list_option().is_none() {
        return Ok(None);
    }
    if args.steps {
        let text = "Nothing is cached yet, and the site has no sitemap: send visitors instead.";
        return Err(CommandError::Usage(text.to_owned())); // the console has no options for files
    }
    let cause = if admins.is_empty() {
        ""
    } else {
        "\n`meridian traffic misses` shows why the pages that you have opened are not cached."
    };
    Err(CommandError::Usage(format!(
        "found no URLs to request ({}).{cause}\nTo name URLs, use --sitemap, --paths or --trace",
        tried.join("; ")
    )))
}

/// The pages of the sitemap at `source`: a file or a URL.
pub(super) async fn read_sitemap(
    args: &LoadRunArgs,
    source: &str,
) -> Result<HostPaths, CommandError> {
    let pages = url_list::read_pages(source, args.foreign.ca.as_deref()).await?;
    select_pages(&pages, args.foreign.host.as_deref(), source)
}

/// The paths of the list in `file`, whatever hosts it names.
pub(super) async fn read_paths(
    args: &LoadRunArgs,
    file: &Path,
) -> Result<Vec<ListedObject>, CommandError> {
    let listed = url_list::read_pages(&file.to_string_lossy(), args.foreign.ca.as_deref()).await?;
    let to_object =
        |entry: SeedUrl| Ok(ListedObject { path: key_to_path(&entry.url)?, size: None });
    listed.into_iter().map(to_object).collect::<Result<_, String>>().map_err(CommandError::Usage)
}

/// Lists the URLs that the edges have cached. Adds the errors of edges that do not respond to
/// `failures`.
async fn list_cached_urls(admins: &[Client], failures: &mut Vec<String>) -> Vec<Uri> {
    let mut urls = Vec::new();
    for admin in admins {
        match admin.get::<Vec<SeedUrl>>("/v1/stored").await {
            Ok(cached) => urls.extend(parse_urls(&cached)),
            Err(error) => failures.push(error_chain(&error)),
        }
    }
    urls
}

fn parse_urls(urls: &[SeedUrl]) -> Vec<Uri> {
    urls.iter().filter_map(|url| url.url.parse().ok()).collect()
}

fn is_sitemap(path: &str) -> bool {
    path.contains("sitemap") && [".xml", ".xml.gz", ".txt"].iter().any(|end| path.ends_with(end))
}

fn has_host(url: &Uri, host: &str) -> bool {
    let names = [url.host(), url.authority().map(|authority| authority.as_str())];
    names.into_iter().flatten().any(|name| name.eq_ignore_ascii_case(host))
}

/// The sitemaps that `robots.txt` names, then the conventional ones. Only their paths are used: a
/// copy of a site often names the host of the original.
async fn list_sitemap_paths(cache: &Client) -> Vec<String> {
    let robots = cache.get_bytes(ROBOTS).await.unwrap_or_default();
    let mut paths = parse_robots(&String::from_utf8_lossy(&robots));
    paths.retain(|path| !SITEMAPS.contains(&path.as_str()));
    paths.extend(SITEMAPS.map(str::to_owned));
    paths
}

fn describe_failure(error: &CommandError) -> String {
    match error {
        CommandError::Client(ClientError::Rejected { status, .. }) => status.to_string(),
        other => error_chain(other),
    }
}

fn select_pages(
    pages: &[SeedUrl],
    host: Option<&str>,
    sitemap: &str,
) -> Result<HostPaths, CommandError> {
    select_host(&parse_urls(pages), host, &format!("in the sitemap {sitemap}"))
        .ok_or_else(|| CommandError::Usage(format!("the sitemap {sitemap} lists no valid URL")))
}

/// Selects the URLs of the `wanted` host if there are any, or else of the host with the most URLs,
/// in their order, and prints the choice. Sizes stay unknown, because those of generated pages change.
fn select_host(urls: &[Uri], wanted: Option<&str>, source: &str) -> Option<HostPaths> {
    let is_wanted = |url: &Uri| wanted.is_some_and(|host| has_host(url, host));
    let has_wanted = urls.iter().any(is_wanted);
    let mut by_host: BTreeMap<Option<&str>, Vec<&str>> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for url in urls.iter().filter(|url| !has_wanted || is_wanted(url)) {
        let path = url.path_and_query().map_or("/", |path| path.as_str());
        let host = url.authority().map(|host| host.as_str());
        if seen.insert((host, path)) {
            by_host.entry(host).or_default().push(path);
        }
    }
    let (host, paths) = by_host.iter().min_by_key(|(_, paths)| Reverse(paths.len()))?;
    let host = wanted.or(*host);
    let with_host = host.map(|host| format!(", with Host: {host}")).unwrap_or_default();
    print_notice(&format!("requesting the {} URLs {source}{with_host}", paths.len()));
    if by_host.len() > 1 {
        print_notice("URLs of other hosts are left out: choose a host with --host");
    }
    let paths = paths.iter().filter_map(|path| path.parse().ok());
    let paths = paths.map(|path| ListedObject { path, size: None }).collect();
    Some(HostPaths { host: host.map(str::to_owned), paths })
}

#[cfg(test)]
mod tests {
    use meridian_support::crawling::parse_robots;

    use super::select_host;

    #[test]
    fn selects_the_wanted_host_or_the_one_with_most_urls() {
        let urls = ["http://a/1", "https://a/1", "http://b:81/2?x", "http://b:81", "/3"];
        let urls = urls.map(|url| url.parse().unwrap());
        let select = |wanted| {
            let found = select_host(&urls, wanted, "").unwrap();
            let paths: Vec<_> = found.paths.iter().map(|one| one.path.as_str()).collect();
            format!("{} {}", found.host.unwrap(), paths.join(" "))
        };
        assert_eq!(select(None), "b:81 /2?x /");
        assert_eq!(select(Some("A")), "A /1");
        assert_eq!(select(Some("staging")), "staging /2?x /");
        assert!(select_host(&[], None, "").is_none());
    }

    #[test]
    fn reads_sitemap_paths_from_robots_txt() {
        let text = "Disallow: /a\r\nSITEMAP: https://a.example/m.xml?p=1 # all\r\nSitemap:\n";
        assert_eq!(parse_robots(text), ["/m.xml?p=1"]);
    }
}
