//! The site, and what a client may get for each page.
//!
//! A request can itself move a page to its new owner, which would hide a failed handover. So only
//! the busy groups are requested between the steps, and the others at the end.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Write as _;

use bytes::Bytes;
use futures_util::future::join_all;
use http::Method;
use meridian_tests::client::{Client, ClientError, Reply};
use meridian_tests::origin::{ReceivedRequest, Script, ScriptedOrigin, ok, status};

pub(super) const HOST: &str = "site.example";

const BUSY_GROUPS: usize = 2;

/// The min size for two slices.
const SLICED_SIZE: usize = (64 << 10) + 1;

/// The keys of a site file that the pages need.
pub(super) const SITE: &str = "
slice_above = '64KiB'
slice_size = '64KiB'
";

pub(super) const RULES: &str = "
[[rule]]
last_resort = '1d'
[[rule]]
when.path = ['/RequestRule/*']
when.header = [{ name = 'x-theme', equals = 'dark' }]
request_set = ['X-Rule: dark']
[[rule]]
when.path = ['/ResponseRule/*']
when.status = ['200']
ttl = '1h'
";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Fresh,
    Stale,
    /// A last-resort copy without caching headers.
    Plain,
    /// A last-resort copy with a validator.
    NoCache,
    Vary,
    Sliced,
    RequestRule,
    ResponseRule,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Available,
    /// A purge or a withdrawal has started, so the page may be served or not.
    Leaving,
    Purged,
    Withdrawn,
}

/// One variant of a URL.
pub(super) struct Page {
    pub(super) kind: Kind,
    pub(super) group: usize,
    pub(super) path: String,
    pub(super) state: Cell<State>,
    pub(super) theme: &'static str,
}

impl Page {
    pub(super) fn is_busy(&self) -> bool {
        self.group < BUSY_GROUPS
    }

    pub(super) fn is_available(&self) -> bool {
        self.state.get() == State::Available
    }

    /// Whether every request for it goes to the origin.
    pub(super) fn is_expired(&self) -> bool {
        matches!(self.kind, Kind::Stale | Kind::Plain | Kind::NoCache)
    }

    pub(super) async fn request(&self, edge: &str) -> Result<Reply, ClientError> {
        let headers = [("host", HOST), ("x-theme", self.theme)];
        let url = format!("{edge}{}", self.path);
        Client::try_request(Method::GET, &url, &headers, Bytes::new()).await
    }

    /// Requests it from another address than the visitors have. A client that gets 403 loses the
    /// copies without a TTL in that folder.
    pub(super) async fn request_as_outsider(&self, edge: &str) -> Result<Reply, ClientError> {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
        let address = edge.trim_start_matches("http://").parse().unwrap();
        let stream = socket.connect(address).await.unwrap();
        let request =
            http::Request::get(&self.path).header("host", HOST).header("x-theme", self.theme);
        let mut client = Client::http1_over("http", HOST, stream).await?;
        client.send(request.body(Bytes::new()).unwrap()).await
    }

    /// `before` is its state at the start of the request.
    fn find_violation(&self, before: State, reply: Option<&Reply>) -> Option<&'static str> {
        let Some(reply) = reply.filter(|reply| reply.status == 200) else {
            return self.is_available().then_some("lost");
        };
        if reply.body != build_body(self.kind, &self.path, self.theme) {
            return Some("wrong body");
        }
        match before {
            State::Available | State::Leaving => None,
            State::Purged => Some("served after its purge"),
            State::Withdrawn => Some("served after its withdrawal"),
        }
    }
}

pub(super) struct Pages {
    pub(super) all: Vec<Page>,
    /// The first response for each violation and path.
    violations: RefCell<BTreeMap<&'static str, BTreeMap<String, String>>>,
}

impl Pages {
    /// Each of the `groups` has one page of each kind.
    pub(super) fn publish(origin: &ScriptedOrigin, groups: usize) -> Self {
        use Kind::{Fresh, NoCache, Plain, RequestRule, ResponseRule, Sliced, Stale, Vary};

        let mut all = Vec::new();
        for group in 0..groups {
            for kind in [Fresh, Stale, Plain, NoCache, Vary, Sliced, RequestRule, ResponseRule] {
                let path = format!("/{kind:?}/{group}");
                origin.script_fn(&path, move |request| {
                    build_response(kind, request).header("cache-tag", &format!("group-{group}"))
                });
                let variants = if matches!(kind, Vary | RequestRule) { 2 } else { 1 };
                for theme in ["light", "dark"].into_iter().take(variants) {
                    let state = Cell::new(State::Available);
                    all.push(Page { kind, group, path: path.clone(), state, theme });
                }
            }
        }
        Self { all, violations: RefCell::default() }
    }

    /// Requests the selected pages from the edge `name` at `url`, and records the violations.
    pub(super) async fn visit(&self, name: &str, url: &str, select: impl Fn(&Page) -> bool) {
        let selected: Vec<_> = self.all.iter().filter(|page| select(page)).collect();
        for batch in selected.chunks(5) {
            join_all(batch.iter().map(|page| self.check_page(page, name, url))).await;
        }
    }

    pub(super) async fn check_page(&self, page: &Page, name: &str, url: &str) {
        let before = page.state.get();
        let reply = page.request(url).await;
        let Some(violation) = page.find_violation(before, reply.as_ref().ok()) else { return };
        let response = match reply {
            Ok(reply) => format!("{} {}", reply.status.as_u16(), reply.cache_statuses()),
            Err(error) => format!("{error:?}"),
        };
        let mut violations = self.violations.borrow_mut();
        let entry = violations.entry(violation).or_default().entry(page.path.clone());
        entry.or_insert(format!("({}) at {name}: {response}", page.theme));
    }

    /// Fails with the violations so far.
    pub(super) fn report_violations(&self) -> Result<(), String> {
        let mut report = String::new();
        for (violation, responses) in self.violations.borrow().iter() {
            let paths = Vec::from_iter(responses.keys().map(String::as_str)).join(" ");
            writeln!(report, "{} {violation}: {paths}", responses.len()).unwrap();
            for (path, response) in responses.iter().take(3) {
                writeln!(report, "  {path} {response}").unwrap();
            }
        }
        if report.is_empty() { Ok(()) } else { Err(report) }
    }
}

fn build_body(kind: Kind, path: &str, theme: &str) -> Bytes {
    let line = format!("{path} in {theme}\n");
    if kind == Kind::Sliced {
        return Bytes::from(line.repeat(SLICED_SIZE.div_ceil(line.len())));
    }
    line.into()
}

fn build_response(kind: Kind, request: &ReceivedRequest) -> Script {
    let theme = request.header(if kind == Kind::RequestRule { "x-rule" } else { "x-theme" });
    let body = build_body(kind, &request.path, theme.unwrap_or("light"));
    let fresh = |script: Script| script.header("cache-control", "max-age=3600");
    match kind {
        Kind::Fresh | Kind::RequestRule => fresh(ok(body)),
        Kind::Stale => fresh(ok(body)).header("age", "4000").header("etag", "\"1\""),
        Kind::Plain | Kind::ResponseRule => ok(body),
        Kind::NoCache => ok(body).header("cache-control", "no-cache").header("etag", "\"1\""),
        Kind::Vary => fresh(ok(body)).header("vary", "x-theme"),
        Kind::Sliced => fresh(select_range(body, request.header("range")))
            .header("accept-ranges", "bytes")
            .header("etag", "\"1\""),
    }
}

fn select_range(body: Bytes, range: Option<&str>) -> Script {
    let Some(range) = range else { return ok(body) };
    let (first, last) = range.trim_start_matches("bytes=").split_once('-').unwrap();
    let first: usize = first.parse().unwrap();
    let last = last.parse().unwrap_or(usize::MAX).min(body.len() - 1);
    let content_range = format!("bytes {first}-{last}/{}", body.len());
    status(206).header("content-range", &content_range).body(body.slice(first..=last))
}
