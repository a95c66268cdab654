//! An in-process edge that reaches the site only through a [`Link`].

use std::collections::HashMap;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, HeaderName, RANGE, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method};
use meridian_config::edge::{Site, Upstream};
use meridian_config::load::parse_unchecked;
use meridian_config::origin_url::OriginRef;
use meridian_config::units::HumanDuration;
use meridian_control_wire::outage::{MAX_URLS, OutageQuery, OutageVerdicts, Verdict};
use meridian_control_wire::seed::{RATES, SeedOrder, SeedState, SeedUrl, SeedView};
use meridian_load::crawl::{MAX_BODY, Response};
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use meridian_support::error::CommandError;
use meridian_support::test_edge::TestEdge;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::own_site::link::{Link, LinkState};
use crate::own_site::target::Target;

/// The origin settings. Retries are off, as they would exceed `--rate`; timeouts are long, so that
/// a busy machine does not look like a failing origin.
const UPSTREAM: &str = r#"
name = "origin"
connect_timeout = "30s"
breaker.refuse_after_errors = true
breaker.slow_share = 0.8
retry.enabled = false
"#;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Cdn {
    edge: TestEdge,
    link: Link,
    client: Client,
    headers: HeaderMap,
    /// What a recorded visit adds for each of its paths.
    recorded: HashMap<String, HeaderMap>,
    /// The scheme and host of all URLs.
    base: String,
}

/// What an edge adds to the site's own settings.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Setup {
    /// For an outage, whose results must not depend on time.
    Outage,
    /// Nothing: it reacts to failures as in production.
    Protected,
    /// It serves no stale responses, and has no circuit breaker.
    Unprotected,
}

/// The status of a request during the outage, and the edge's explanation.
pub(super) struct Observation {
    pub(super) status: u16,
    pub(super) verdict: Verdict,
}

impl Cdn {
    /// Starts the edge and its link.
    pub(super) async fn start(target: &Target, setup: Setup) -> Result<Self, CommandError> {
        let link = Link::open(target.server.address.as_str()).map_err(map_link_error)?;
        let upstream = Upstream {
            authority: Some(target.server.address.clone()),
            tls: target.server.tls.clone(),
            ..parse_toml(UPSTREAM)?
        };
        let peers = parse_toml(&format!("{} = \"{}\"", upstream.name, link.address))?;
        let site = adapt_site(&target.site, &OriginRef::Name(upstream.name.clone()), setup)?;
        let edge = TestEdge::start_with(&site, None, |config| {
            config.origin = vec![upstream];
            config.peers = peers;
            config.cache.max_body = MAX_BODY;
            for tested in config.site.iter_mut().filter(|_| setup == Setup::Protected) {
                tested.failure_ttl = site.failure_ttl;
                tested.serve_stale_after = site.serve_stale_after;
            }
        })?;
        if setup == Setup::Protected {
            // A test edge starts with its breakers held closed.
            edge.admin.put("/v1/origins/origin/breaker", &json!({ "state": "auto" })).await?;
        }
        let scheme = if target.start.scheme() == "https" { "https" } else { "http" };
        let headers = [
            (USER_AGENT, concat!("meridian/", env!("CARGO_PKG_VERSION"), " (demo)")),
            (ACCEPT, "text/html,*/*;q=0.8"),
            (HeaderName::from_static("x-forwarded-proto"), scheme),
        ];
        let mut headers = HeaderMap::from_iter(
            headers.map(|(name, value)| (name, HeaderValue::from_static(value))),
        );
        headers.extend(target.headers.clone());
        Ok(Self {
            client: edge
                .listener
                .clone()
                .with_host(target.start.authority())
                .with_max_size(MAX_BODY.to_usize()),
            headers,
            recorded: target.recorded.iter().cloned().collect(),
            base: target.start.origin().ascii_serialization(),
            edge,
            link,
        })
    }

    /// Sends a GET with the headers of the site's visitors.
    pub(super) async fn get(&self, path: &str) -> Result<Response, ClientError> {
        let mut sent = self.headers.clone();
        sent.extend(self.recorded.get(path).cloned().unwrap_or_default());
        sent.remove(RANGE); // an outage needs the whole response
        let (status, headers, body) =
            self.client.exchange(Method::GET, path, &sent, Bytes::new()).await?;
        Ok(Response { status, headers, body })
    }

    /// Keeps a copy of each path for `time`, with one request in each `interval`. The flag marks a
    /// start URL. The seed is cancelled after `max_time`, or if the site asks for fewer requests.
    pub(super) async fn seed_for_outage(
        &self,
        paths: impl Iterator<Item = (&str, bool)>,
        time: HumanDuration,
        interval: Duration,
        max_time: HumanDuration,
    ) -> Result<SeedView, CommandError> {
        let build_url = |(path, is_start)| {
            Some(SeedUrl { is_start, ..SeedUrl::new(format!("{}{path}", self.base)).ok()? })
        };
        let order = SeedOrder {
            urls: paths.filter_map(build_url).collect(),
            for_outage_seconds: Some(time.get().as_secs()),
            rate: Some((1.0 / interval.as_secs_f64()).clamp(*RATES.start(), *RATES.end())),
            ..SeedOrder::default()
        };
        let admin = &self.edge.admin;
        let deadline = Instant::now() + max_time.get();
        let mut seed: SeedView = admin.post("/v1/seeds", &order).await?;
        let target = format!("/v1/seeds/{}", seed.id);
        while seed.state == SeedState::Running {
            let is_limited = seed.failures.iter().any(|failure| failure.why.contains("429"));
            if is_limited || Instant::now() >= deadline {
                return Ok(admin.delete(&target).await?);
            }
            sleep(POLL_INTERVAL).await;
            seed = admin.get(&target).await?;
        }
        Ok(seed)
    }

    /// The path of a seeded URL.
    pub(super) fn find_path<'u>(&self, url: &'u str) -> &'u str {
        url.strip_prefix(&self.base).unwrap_or(url)
    }

    pub(super) async fn cut_link(&mut self) -> Result<(), CommandError> {
        self.link.cut().await;
        self.wait_idle().await
    }

    pub(super) async fn wait_idle(&self) -> Result<(), CommandError> {
        self.edge.wait_idle().await.map_err(CommandError::Failed)
    }

    /// Returns the number of connections that the link has accepted in its previous state.
    pub(super) async fn switch_link(&mut self, state: LinkState) -> Result<usize, CommandError> {
        self.link.switch(state).await.map_err(map_link_error)
    }

    /// Makes all cached responses older, once no fetch is running.
    pub(super) async fn add_age(&self, age: Duration) -> Result<(), CommandError> {
        self.wait_idle().await?;
        self.edge.bench.add_age(age);
        Ok(())
    }

    /// Requests each path, and gets the edge's verdict on it. Not rate-limited, so call it only
    /// after `cut_link`.
    pub(super) async fn observe_all(
        &self,
        paths: &[&str],
    ) -> Result<Vec<Observation>, CommandError> {
        let mut all = Vec::new();
        for paths in paths.chunks(MAX_URLS) {
            let urls = paths.iter().map(|path| format!("{}{path}", self.base)).collect();
            let query = OutageQuery { urls, ..OutageQuery::default() };
            let verdicts: OutageVerdicts = self.edge.admin.post("/v1/outage", &query).await?;
            for (path, verdict) in paths.iter().zip(verdicts.urls) {
                all.push(Observation { status: self.get(path).await?.status.as_u16(), verdict });
            }
        }
        Ok(all)
    }

    pub(super) async fn stop(self) -> Result<(), CommandError> {
        self.edge.stop().await
    }
}

fn map_link_error(source: io::Error) -> CommandError {
    CommandError::System { action: "listen on a local port", source }
}

fn adapt_site(site: &Site, link: &OriginRef, setup: Setup) -> Result<Site, CommandError> {
    // The application must write the crawled host into its links.
    let mut site = Site { preserve_host: true, default_host: None, ..site.clone() };
    let rule_origins = site.rule.iter_mut().flat_map(|rule| &mut rule.origin);
    site.origin.iter_mut().chain(rule_origins).for_each(|origin| origin.clone_from(link));
    if setup != Setup::Unprotected {
        return Ok(site);
    }
    site.stale_max = Some(HumanDuration::secs(0));
    site.stale_if_error = site.stale_max;
    site.stale_if_disconnected = site.stale_max;
    let settings = "last_resort = \"0s\"\nstale_if_error = \"0s\"";
    // Without a path, validation would reject this rule for overriding an earlier one.
    site.rule.push(parse_toml(&format!("name = \"demo\"\nwhen.path_regex = [\"^\"]\n{settings}"))?);
    Ok(site)
}

fn parse_toml<T: DeserializeOwned>(text: &str) -> Result<T, CommandError> {
    Ok(parse_unchecked(text, "demo")?)
}
