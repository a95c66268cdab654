//! What a response leads to: its redirect, its assets and its links. Visitors follow a few of them,
//! and a [`Crawl`] all, for `seed --crawl` and the demos with a URL. Its caller sends the requests.
//!
//! # Invariants
//! - Every path is on the site, and is percent-encoded, so it is safe to print in a terminal.
//! - A crawl follows each path once. It takes as many pages as it may request at a time, and
//!   fetches their assets before the next pages, so a limit leaves only those incomplete.
//! - Skipped URLs are reported in the notes.
//! - Its memory is bounded, whatever the pages contain.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::NonZeroU32;

use bytes::Bytes;
use futures_util::future::join_all;
use http::{HeaderMap, StatusCode};
use meridian_config::units::ByteSize;
use meridian_control_wire::seed::MAX_URL;
use meridian_origin_release::browser::{Document, list_requests};
use meridian_origin_release::references::{Reference, Syntax, list_references};
use url::{Position, Url};

/// A crawl skips larger responses.
pub const MAX_BODY: ByteSize = ByteSize::mib(16);
/// Max redirects in a row.
pub const MAX_REDIRECTS: usize = 5;
/// Max URLs that a crawl queues, and that it requests.
const MAX_URLS: usize = 100_000;
/// Max memory for the paths and headers that a crawl keeps.
const MAX_MEMORY: ByteSize = ByteSize::mib(128);
/// The memory of a path in addition to its text, with its copy in a queue.
const PATH_OVERHEAD: usize = 96;

/// A response to a crawl.
#[derive(Debug)]
pub struct Response {
    /// Its status.
    pub status: StatusCode,
    /// Its headers.
    pub headers: HeaderMap,
    /// Its body, without a content coding.
    pub body: Bytes,
}

impl Response {
    /// The values of the header `name`; empty if it is missing.
    fn read_header(&self, name: &str) -> String {
        let values = self.headers.get_all(name).iter();
        Vec::from_iter(values.map(|value| String::from_utf8_lossy(value.as_bytes()))).join(", ")
    }

    /// Where this response for `path` redirects to, if that is another path on the site.
    pub fn resolve_redirect(&self, site: &Url, path: &str) -> Option<String> {
        let next = resolve_url(site, path, &self.read_header("location"));
        next.filter(|next| self.status.is_redirection() && next != path)
    }
}

/// The error is a phrase that completes "URLs left out because ...".
pub type FetchResult = Result<Response, String>;

/// A URL that a crawl has requested.
#[derive(Debug)]
pub struct Resource {
    /// Includes the query string.
    pub path: String,
    /// The status of its response.
    pub status: StatusCode,
    /// HTML, CSS or JavaScript, by `Content-Type`. Only set for a successful response.
    pub syntax: Option<Syntax>,
    /// Its `Cache-Control`, or nothing.
    pub cache_control: String,
    /// Its `Cache-Status`, or nothing.
    pub cache_status: String,
    location: String,
    /// The paths that it redirects to and, if the crawl keeps them, that it loads.
    pub dependencies: BTreeSet<String>,
}

/// A page or a subresource that a crawl is about to request.
struct QueuedPath {
    path: String,
    /// The redirects in a row that have led to it.
    redirects: usize,
    is_page: bool,
}

impl QueuedPath {
    /// Requests it after `earlier` other URLs, unless it exceeds a limit.
    async fn request(
        &self,
        earlier: usize,
        fetch: impl AsyncFn(&str) -> FetchResult,
    ) -> FetchResult {
        if self.redirects > MAX_REDIRECTS {
            Err(format!("it takes more than {MAX_REDIRECTS} redirects"))
        } else if self.path.len() > MAX_URL {
            Err(format!("the path is longer than {MAX_URL} bytes"))
        } else if earlier >= MAX_URLS {
            Err(format!("the limit of {MAX_URLS} URLs was reached"))
        } else {
            fetch(&self.path).await
        }
    }
}

/// Follows the links of one site, breadth first.
#[derive(Debug)]
pub struct Crawl {
    site: Url,
    /// Ends the messages about other hosts.
    host_hint: &'static str,
    pages: VecDeque<String>,
    /// Every path that was ever queued in `pages`.
    queued: BTreeSet<String>,
    visited: BTreeSet<String>,
    /// In the order of their requests.
    pub resources: Vec<Resource>,
    /// Skipped URLs, grouped by cause.
    skipped: BTreeMap<String, BTreeSet<String>>,
    keeps_assets: bool,
    /// See [`Self::with_first_nofollow_links`]. It ends with the first page.
    follows_any_link: bool,
    /// Max requests at a time.
    concurrency: usize,
    /// An estimate of all that it has kept.
    memory: usize,
}

impl Crawl {
    /// `site` is any URL with the scheme and host that visitors use.
    pub fn new(site: &Url, host_hint: &'static str) -> Self {
        Self {
            site: site.clone(),
            host_hint,
            pages: VecDeque::new(),
            queued: BTreeSet::new(),
            visited: BTreeSet::new(),
            resources: Vec::new(),
            skipped: BTreeMap::new(),
            keeps_assets: false,
            follows_any_link: false,
            concurrency: 1,
            memory: 0,
        }
    }

    /// Lists the assets of each page among its `dependencies`.
    #[must_use]
    pub fn with_assets(self) -> Self {
        Self { keeps_assets: true, ..self }
    }

    /// Also follows the first page's links with `rel="nofollow"`, which lead to pages such as a login.
    #[must_use]
    pub fn with_first_nofollow_links(self) -> Self {
        Self { follows_any_link: true, ..self }
    }

    /// Sends up to this many requests at a time, in place of one.
    #[must_use]
    pub fn with_concurrency(self, requests: usize) -> Self {
        Self { concurrency: requests.max(1), ..self }
    }

    /// Counts the memory for `text`. `false`: there is none left.
    fn reserve_memory(&mut self, text: &str) -> bool {
        self.memory = self.memory.saturating_add(2 * text.len() + PATH_OVERHEAD);
        !self.is_full()
    }

    fn is_full(&self) -> bool {
        self.memory > MAX_MEMORY.to_usize()
    }

    /// Whether `path` is new, and may be requested.
    fn claim_path(&mut self, path: &str) -> bool {
        !self.visited.contains(path)
            && self.reserve_memory(path)
            && self.visited.insert(path.to_owned())
    }

    /// Requests the first page with its assets.
    ///
    /// # Errors
    /// Why it leads to no successful response.
    pub async fn visit_start(
        &mut self,
        path: String,
        fetch: impl AsyncFn(&str) -> FetchResult,
    ) -> Result<(), String> {
        self.visit_pages(vec![path], fetch).await;
        self.follows_any_link = false;
        if self.resources.iter().any(|resource| resource.status.is_success()) {
            return Ok(());
        }
        let reason = self.resources.last().map(|Resource { path, status, location, .. }| {
            if status.is_redirection() {
                format!("{path} redirects to {location:?}: use that URL{}", self.host_hint)
            } else {
                format!("{path} answered {status}")
            }
        });
        Err(self.skipped.keys().next().cloned().or(reason).unwrap_or_default())
    }

    /// Requests the queued pages and those that they link to. The first page counts as one.
    pub async fn follow_links(
        &mut self,
        max_pages: NonZeroU32,
        fetch: impl AsyncFn(&str) -> FetchResult,
    ) {
        let mut pages_left = max_pages.get() as usize - 1;
        while pages_left > 0 && !self.pages.is_empty() {
            let count = self.concurrency.min(pages_left).min(self.pages.len());
            let paths = self.pages.drain(..count).collect();
            pages_left -= self.visit_pages(paths, &fetch).await;
        }
        while let Some(path) = self.pages.pop_front() {
            if !self.visited.contains(&path) {
                self.skip_path(path, &format!("--max-pages {max_pages} was reached"));
            }
        }
    }

    /// Requests pages and all their subresources, and queues their links. Returns how many of the
    /// pages were new and have responded.
    pub async fn visit_pages(
        &mut self,
        paths: Vec<String>,
        fetch: impl AsyncFn(&str) -> FetchResult,
    ) -> usize {
        let new = paths.into_iter().filter(|path| self.claim_path(path));
        let mut queue: VecDeque<_> =
            new.map(|path| QueuedPath { path, redirects: 0, is_page: true }).collect();
        let mut pages = 0;
        while !queue.is_empty() && !self.is_full() {
            let batch = Vec::from_iter(queue.drain(..self.concurrency.min(queue.len())));
            let numbered = batch.iter().zip(self.resources.len()..);
            let results = join_all(numbered.map(|(queued, number)| queued.request(number, &fetch)));
            let results = results.await;
            for (queued, result) in batch.into_iter().zip(results) {
                match result {
                    Ok(response) => {
                        pages += usize::from(queued.is_page);
                        self.add_response(queued, &response, &mut queue);
                    }
                    Err(cause) => self.skip_path(queued.path, &cause),
                }
            }
        }
        pages
    }

    /// Records a response, and adds what it loads or redirects to to `queue`.
    fn add_response(
        &mut self,
        queued: QueuedPath,
        response: &Response,
        queue: &mut VecDeque<QueuedPath>,
    ) {
        let is_redirect = response.status.is_redirection();
        let redirects = if is_redirect { queued.redirects + 1 } else { 0 };
        let mut resource = self.describe_response(queued.path, response, true);
        let new = resource.dependencies.iter().filter(|path| self.claim_path(path));
        queue.extend(new.map(|path| QueuedPath { path: path.clone(), redirects, is_page: false }));
        let is_kept = self.keeps_assets || is_redirect;
        resource.dependencies.retain(|path| is_kept && self.reserve_memory(path));
        self.resources.push(resource);
    }

    /// Requests only `path`, even if it has been requested with other headers before.
    pub async fn visit_url(
        &mut self,
        path: String,
        mut fetch: impl AsyncFnMut(&str) -> FetchResult,
    ) {
        if !self.reserve_memory(&path) {
            return;
        }
        match fetch(&path).await {
            Ok(response) => {
                let mut resource = self.describe_response(path, &response, false);
                let keeps_assets = self.keeps_assets;
                resource.dependencies.retain(|path| keeps_assets && self.reserve_memory(path));
                self.resources.push(resource);
            }
            Err(cause) => self.skip_path(path, &cause),
        }
    }

    /// Builds the resource for a response. With `follows`, also queues its links.
    fn describe_response(&mut self, path: String, response: &Response, follows: bool) -> Resource {
        let status = response.status;
        let syntax = Syntax::from_content_type(&response.read_header("content-type"));
        let syntax = syntax.filter(|_| status.is_success());
        let mut dependencies = BTreeSet::from_iter(response.resolve_redirect(&self.site, &path));
        if let Some(syntax) = syntax {
            let text = String::from_utf8_lossy(&response.body);
            let found = find_references(&self.site, &path, syntax, &text);
            dependencies.extend(found.assets);
            if follows {
                let nofollow =
                    if self.follows_any_link { found.nofollow_links } else { Vec::new() };
                found.links.into_iter().chain(nofollow).for_each(|link| self.queue_page(link));
                found.external.into_iter().for_each(|url| self.skip_other_host(url));
            }
        }
        let [cache_control, cache_status, location] =
            ["cache-control", "cache-status", "location"].map(|name| response.read_header(name));
        self.memory +=
            size_of::<Resource>() + cache_control.len() + cache_status.len() + location.len();
        Resource { path, status, syntax, cache_control, cache_status, location, dependencies }
    }

    /// The path of `url`, if it is on the site. If not, the notes report it.
    pub fn resolve_or_skip(&mut self, url: &str) -> Option<String> {
        let path = resolve_url(&self.site, "/", url);
        if path.is_none()
            && let Ok(url) = self.site.join(url)
            && url.has_host()
        {
            self.skip_other_host(url.into());
        }
        path
    }

    /// Adds a page for [`Self::follow_links`].
    pub fn queue_page(&mut self, path: String) {
        if self.queued.len() < MAX_URLS
            && !self.queued.contains(&path)
            && self.reserve_memory(&path)
        {
            self.queued.insert(path.clone());
            self.pages.push_back(path);
        }
    }

    /// `cause` completes "URLs left out because ...".
    pub fn skip_path(&mut self, path: String, cause: &str) {
        self.skipped.entry(cause.to_owned()).or_default().insert(path);
    }

    fn skip_other_host(&mut self, url: String) {
        let cause = format!("the host is not the site's{}", self.host_hint);
        if !self.skipped.get(&cause).is_some_and(|urls| urls.contains(&url))
            && self.reserve_memory(&url)
        {
            self.skip_path(url, &cause);
        }
    }

    /// A sentence for each cause of skipped URLs.
    pub fn list_notes(&self) -> Vec<String> {
        let notes = self.skipped.iter().filter_map(|(cause, paths)| {
            let first = paths.first()?;
            Some(format!("URLs left out because {cause}: {}, such as {first}", paths.len()))
        });
        let end = format!("The crawl ended early, because its URLs take more than {MAX_MEMORY}.");
        notes.chain(self.is_full().then_some(end)).collect()
    }
}

/// The URLs in a response.
#[derive(Debug, Default)]
pub struct References {
    /// The paths that it loads.
    pub assets: BTreeSet<String>,
    /// The paths that it links to, in order.
    pub links: Vec<String>,
    /// Those with `rel="nofollow"`.
    nofollow_links: Vec<String>,
    /// The URLs that it loads from other hosts.
    pub external: BTreeSet<String>,
}

/// All that any browser may need for the response at `path`. `site` is any URL with the scheme and
/// host that visitors use.
fn find_references(site: &Url, path: &str, syntax: Syntax, text: &str) -> References {
    let base = path.split('?').next().unwrap_or_default();
    resolve_references(site, list_references(syntax, base, text))
}

/// Like `find_references`, but only what one desktop browser requests.
pub(crate) fn find_requests(site: &Url, path: &str, document: Document, text: &str) -> References {
    let base = path.split('?').next().unwrap_or_default();
    resolve_references(site, list_requests(document, base, text))
}

fn resolve_references(site: &Url, references: Vec<Reference>) -> References {
    let mut found = References::default();
    for reference in references {
        let path = resolve_url(site, &reference.base, &reference.url);
        if reference.is_nofollow {
            found.nofollow_links.extend(path);
        } else if reference.is_link {
            found.links.extend(path);
        } else if let Some(path) = path {
            found.assets.insert(path);
        } else {
            found
                .external
                .extend(site.join(&reference.url).ok().filter(Url::has_host).map(Into::into));
        }
    }
    found
}

/// The path and query of `url` in a document at `base`, or `None` if it leaves the site.
pub fn resolve_url(site: &Url, base: &str, url: &str) -> Option<String> {
    let url = site.join(base).ok()?.join(url).ok()?;
    let is_same_site =
        matches!(url.scheme(), "http" | "https") && url.authority() == site.authority();
    is_same_site.then(|| extract_path(&url))
}

/// Returns the path and query.
pub fn extract_path(url: &Url) -> String {
    url[Position::BeforePath..Position::AfterQuery].to_owned()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::FutureExt as _;
    use http::header::CONTENT_TYPE;
    use http::{HeaderMap, StatusCode};

    use super::{Crawl, MAX_MEMORY, Response};

    fn build_page(html: String) -> Response {
        let headers = HeaderMap::from_iter([(CONTENT_TYPE, "text/html".parse().unwrap())]);
        Response { status: StatusCode::OK, headers, body: html.into() }
    }

    /// A crawl of a site whose pages all have the body that `write_page` returns for their number.
    fn crawl_pages(write_page: impl Fn(usize) -> String) -> Crawl {
        let mut crawl = Crawl::new(&"http://shop.example/".parse().unwrap(), "");
        let count = Cell::new(0);
        let fetch = async |_path: &str| {
            count.update(|count| count + 1);
            Ok(build_page(write_page(count.get())))
        };
        crawl.visit_pages(vec!["/".to_owned()], fetch).now_or_never().unwrap();
        crawl
    }

    #[tokio::test]
    async fn concurrent_requests_reach_the_same_pages_and_keep_the_limit() {
        let crawl_site = async |concurrency| {
            let (running, peak) = (Cell::new(0), Cell::new(0));
            let fetch = async |path: &str| {
                running.update(|running| running + 1);
                peak.set(peak.get().max(running.get()));
                tokio::task::yield_now().await;
                running.update(|running| running - 1);
                Ok(build_page(match path {
                    "/" => (0..20).map(|number| format!("<a href=/{number}>")).collect(),
                    _ if path.ends_with(".png") => String::new(),
                    _ => format!("<img src={path}.png>"),
                }))
            };
            let site = "http://shop.example/".parse().unwrap();
            let mut crawl = Crawl::new(&site, "").with_concurrency(concurrency);
            crawl.visit_start("/".to_owned(), &fetch).await.unwrap();
            crawl.follow_links(11.try_into().unwrap(), &fetch).await;
            (peak.get(), crawl.list_notes(), crawl.visited)
        };

        let (serial_peak, serial_notes, serial_paths) = crawl_site(1).await;
        let (peak, notes, paths) = crawl_site(4).await;

        assert_eq!((serial_peak, peak), (1, 4));
        assert_eq!(paths.len(), 1 + 10 * 2, "the first page, and ten with their images");
        assert_eq!((notes, paths), (serial_notes, serial_paths));
    }

    #[test]
    fn a_long_base_is_not_copied_for_each_reference() {
        let page = format!("<base href=/{}/>{}", "b".repeat(100_000), "<img src=a>".repeat(1_000));

        let crawl = crawl_pages(|_| page.clone());

        assert_eq!(crawl.resources.len(), 1);
        assert!(crawl.memory < 1_000, "{}", crawl.memory);
    }

    #[test]
    fn a_crawl_ends_when_its_paths_fill_the_memory() {
        let frames: String = (0..2_000).map(|number| format!("<img src={number}>")).collect();

        let crawl =
            crawl_pages(|page| format!("<base href=/{page}/{}/>{frames}", "b".repeat(2_000)));

        assert!(crawl.visited.iter().map(String::len).sum::<usize>() < MAX_MEMORY.to_usize());
        assert!(crawl.list_notes().concat().contains("ended early"), "{:?}", crawl.list_notes());
    }
}
