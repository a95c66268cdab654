//! The running cluster that `meridian site test --live` tests.
//!
//! # Invariants
//! - An outage is a rehearsal, so no visitor notices it.
//! - A step that cannot work here is refused before the first one runs.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use http::Uri;
use meridian_config::shared::Scope;
use meridian_control_wire::Edges;
use meridian_control_wire::edge_status::EdgeStatus;
use meridian_control_wire::outage::{Rehearsal, RehearsalRequest};
use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::wait::PurgeWait;
use meridian_report::client::Client;
use meridian_report::edges::Edge;
use meridian_report::explain::find_entrances;
use meridian_support::error::CommandError;
use meridian_support::purging::{check_outcome, random_key, send_purge};
use meridian_support::site_loss::check_purge;
use meridian_support::target::{EdgeAddress, Target};
use meridian_support::test_edge::{MAX_BODY, TIMEOUT};

use crate::cli::site::SiteTestArgs;
use crate::commands::site::test::client::{EdgeClient, EdgeKind};
use crate::commands::site::test::file::{Expect, Step, Test, TestRequest};

/// The value of `region` that repeats a step in each region.
const ALL_REGIONS: &str = "all";

const PURGE_TIMEOUT: Duration = Duration::from_mins(1);

/// The outcomes that `Cache-Status` shows.
const VISIBLE_OUTCOMES: [&str; 11] = [
    "hit",
    "hit-stale",
    "collapsed",
    "bypass",
    "method",
    "uri-miss",
    "vary-miss",
    "miss",
    "request",
    "stale",
    "partial",
];

pub(super) struct LiveCdn {
    target: Target,
    addresses: Vec<EdgeAddress>,
    /// In the order of `addresses`.
    edges: Vec<Edge>,
    /// The scheme and host for requests that give only a path.
    site: Uri,
    ca: Option<PathBuf>,
    is_forced: bool,
}

impl LiveCdn {
    pub(super) async fn connect(args: &SiteTestArgs) -> Result<Self, CommandError> {
        let target = Target::find(&args.target)?;
        let addresses = target.edges_in(None).await?;
        let edges = target.connect_edges(&addresses, Scope::Read)?;
        let local = target.cluster.as_ref().and_then(|cluster| cluster.site.clone());
        let site = match (&args.host, local, edges.first().zip(addresses.first())) {
            (Some(host), ..) => format!("http://{host}"),
            (None, None, Some((edge, address))) => {
                let status: EdgeStatus = edge.api.get("/v1/status").await?;
                status.site_url.unwrap_or_else(|| address.url.clone())
            }
            (None, local, _) => local.unwrap_or_default(),
        };
        let site = site.parse().map_err(|error| CommandError::Usage(format!("{site}: {error}")))?;
        Ok(Self { target, addresses, edges, site, ca: args.ca.clone(), is_forced: args.force })
    }

    /// The first part of `test` that cannot work here: the byte offset of its step, and the rule.
    pub(super) fn check_test(&self, test: &Test) -> Result<(), (Option<usize>, String)> {
        if test.private.is_some() {
            return Err((
                None,
                "private empties the cache for each client: run it without --live".to_owned(),
            ));
        }
        test.steps.iter().try_for_each(|step| {
            self.check_step(step.get_ref()).map_err(|rule| (Some(step.span().start), rule))
        })
    }

    fn check_step(&self, step: &Step) -> Result<(), String> {
        let refuse = |rule: &str| Err(rule.to_owned());
        let (request, Expect { outcome, origin_requests, .. }) = match step {
            Step::Age(_) => {
                return refuse("age does not work with --live: real responses age only with time");
            }
            Step::Purge(_) if !self.is_forced && !self.target.is_run_by_up() => {
                return refuse("this purge affects the visitors of the cluster: add --force");
            }
            Step::Purge(_) | Step::Origin(_) | Step::Run(_) => return Ok(()),
            Step::Request(pair) => &**pair,
        };
        if origin_requests.is_some() {
            return refuse(
                "origin_requests does not work with --live, where others send requests too: use outcome",
            );
        }
        if let Some(outcome) = outcome.as_deref().filter(|it| !VISIBLE_OUTCOMES.contains(it)) {
            return Err(format!("with --live, the outcome {outcome} is not visible: use status"));
        }
        if let Some(region) =
            request.region.as_ref().filter(|_| self.select_regions(request).is_empty())
        {
            let regions = BTreeSet::from_iter(self.edges.iter().map(|edge| edge.region.as_str()));
            return Err(format!(
                "region {region:?} must be all, or one of {}",
                Vec::from_iter(regions).join(", ")
            ));
        }
        Ok(())
    }

    /// Without a `region`, the first one.
    fn select_regions(&self, request: &TestRequest) -> BTreeSet<&str> {
        let regions = self.edges.iter().map(|edge| edge.region.as_str());
        match request.region.as_deref() {
            None => regions.take(1).collect(),
            Some(ALL_REGIONS) => regions.collect(),
            Some(wanted) => regions.filter(|region| *region == wanted).collect(),
        }
    }

    pub(super) async fn purge(&self, spec: &PurgeSpec) -> Result<(), CommandError> {
        if !self.is_forced {
            check_purge(&self.target, spec).await?;
        }
        let outcome =
            send_purge(&self.target, spec, random_key(), &PurgeWait::Effective, PURGE_TIMEOUT)
                .await?;
        check_outcome(&outcome, &humantime::format_duration(PURGE_TIMEOUT).to_string())
    }

    /// In each region of `request`, the edge to which a front door sends its URL.
    pub(super) async fn connect_edges(
        &self,
        request: &TestRequest,
        is_down: bool,
    ) -> Result<Vec<(&str, EdgeClient<'_>)>, CommandError> {
        let site = if request.url.authority().is_some() { &request.url } else { &self.site };
        let scheme = site.scheme_str().unwrap_or("http");
        let origin = format!("{scheme}://{}", site.authority().map_or("", |host| host.as_str()));
        let url = format!(
            "{origin}{}",
            request.url.path_and_query().map_or("/", |target| target.as_str())
        );
        let registry =
            self.target.control.get_edge_state::<Edges>("/v1/edges").await.map(|it| it.edges);
        let entrances = find_entrances(&self.edges, &registry.unwrap_or_default(), &url).await;
        let regions = self.select_regions(request);
        let base = (
            self.site.scheme_str().unwrap_or("http"),
            self.site.authority().map_or("", |host| host.as_str()),
        );
        let mut clients = Vec::new();
        for (edge, address) in self.edges.iter().zip(&self.addresses) {
            if !entrances.contains(&edge.name) || !regions.contains(edge.region.as_str()) {
                continue;
            }
            let rehearsal =
                if is_down { Some(self.start_rehearsal(address, &url).await?) } else { None };
            let listener = self
                .connect_listener(address, &origin)?
                .with_timeout(TIMEOUT)
                .with_max_size(MAX_BODY);
            let kind = EdgeKind::Live { name: &edge.name, rehearsal };
            clients.push((
                edge.region.as_str(),
                EdgeClient { listener, admin: &edge.api, base, kind },
            ));
        }
        Ok(clients)
    }

    fn connect_listener(&self, edge: &EdgeAddress, origin: &str) -> Result<Client, CommandError> {
        let ca = self.ca.as_deref();
        let url = edge.url.parse::<Uri>().ok();
        match url.as_ref().and_then(Uri::host).filter(|_| origin.starts_with("https:")) {
            Some(host) => Ok(Client::for_site(origin, ca)?.with_server(host)?),
            None => Ok(Client::for_site(&edge.url, ca)?),
        }
    }

    async fn start_rehearsal(&self, edge: &EdgeAddress, url: &str) -> Result<String, CommandError> {
        let request = RehearsalRequest { url: url.to_owned(), seconds: None };
        let rehearsal: Rehearsal =
            self.target.edge_operator(edge)?.post("/v1/rehearsals", &request).await?;
        Ok(rehearsal.mark)
    }
}
