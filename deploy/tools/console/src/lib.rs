//! The console: a web UI that shows the running cluster and changes it.
//!
//! Reports and polling are in `meridian_report`, which the command line shares.
//!
//! - [`error`] startup errors
//! - `service` handles requests by the table in `routes` · `access` access control · `assets`
//!   static files · `state` shared state
//! - `event_feed` the event stream · `subscriptions` API paths that streams watch · `test_request`
//!   a request as a client · `nodes` proxies requests to nodes · `edges` views of all edges ·
//!   `partitions` the links between regions · [`load_tests`] load tests · `lab` experiments ·
//!   `purges` the purge form · `drains` confirms the last drain · `site_host` the host of a path
//! - `edge_traffic` the reports about all edges · `sites` the site editor · `events` the marks of charts
//!
//! # Invariants
//! - Every API request needs the key of this console process.
//! - The cluster's token is never sent to a browser.
//!
//! The console stores no data of its own: everything that it shows comes from the nodes.

pub mod error;
pub mod load_tests;

mod access;
mod assets;
mod drains;
mod edge_traffic;
mod edges;
mod event_feed;
mod events;
mod lab;
mod nodes;
mod partitions;
mod purges;
mod routes;
mod service;
mod site_host;
mod sites;
mod state;
mod subscriptions;
mod test_request;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use meridian_config::units::Host;
use meridian_control_node::sys::{self, TcpListener};
use meridian_edge_http::server::api::serve_api;
use meridian_edge_http::server::limits::Limits;
use meridian_edge_http::server::service_listener::ListenerConfig;
use meridian_report::changes::Change;
use meridian_report::cluster::{DescribeCluster, DescribeClusterAt};
use meridian_report::problems::ProblemSource;
use meridian_report::request_rates::RequestCounts;
use meridian_report::series::SeriesSource;
use meridian_report::view::ClusterView;
use meridian_report::watch::ClusterWatcher;
use serde::Serialize;
use tokio_util::sync::CancellationToken;

use crate::access::AccessControl;
use crate::assets::Assets;
use crate::error::ConsoleError;
use crate::event_feed::{CHANGE_EVENT, CLUSTER_EVENT, EventFeed, SECOND_EVENT};
use crate::events::EventSource;
use crate::lab::Lab;
use crate::lab::cluster::Launcher;
use crate::load_tests::{LoadCommand, LoadTests};
use crate::nodes::Nodes;
use crate::service::Service;
use crate::sites::trials::Trials;
use crate::state::Console;
use crate::subscriptions::Subscriptions;

/// Max open connections, enough for several tabs, phones and scripts.
const MAX_CONNECTIONS: usize = 256;

/// Time for requests in flight after shutdown begins.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The configuration of the console.
#[derive(Clone)]
pub struct Settings {
    /// The listen address. Port 0 selects any free port.
    pub listen: SocketAddr,
    /// Accepted host names, besides IP addresses and `localhost`.
    pub hosts: Vec<Host>,
    /// The console key, which every API request needs.
    pub key: String,
    /// Describes the cluster; `None` while it is not known. Called once a second.
    pub describe: DescribeCluster,
    /// A directory that replaces the embedded static files, for development.
    pub web_dir: Option<PathBuf>,
    /// Describes the private clusters of experiments, which are started with the same program as
    /// load tests.
    pub describe_at: DescribeClusterAt,
    /// A file that records injected faults, so that a killed console can undo them after its
    /// restart.
    pub recovery_file: Option<PathBuf>,
    /// How to run a load test.
    pub load: LoadCommand,
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings").field("listen", &self.listen).finish_non_exhaustive()
    }
}

/// A console that has bound its listener, but does not serve yet.
#[derive(Debug)]
pub struct BoundConsole {
    listener: TcpListener,
    address: SocketAddr,
    settings: Settings,
}

/// The OpenAPI document of the console.
pub fn openapi() -> serde_json::Value {
    routes::build_openapi()
}

/// Opens the listener.
///
/// # Errors
/// If the address cannot be used.
pub async fn bind(settings: Settings) -> Result<BoundConsole, ConsoleError> {
    let listen = settings.listen;
    let to_error = |source| ConsoleError::Listen { address: listen, source };
    let listener = sys::listen(listen).await.map_err(to_error)?;
    let address = listener.local_addr().map_err(to_error)?;
    Ok(BoundConsole { listener, address, settings })
}

impl BoundConsole {
    /// The address with its actual port.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves requests until `stop`.
    pub async fn serve(self, stop: CancellationToken) {
        tracing::info!(address = %self.address, "console ready");
        let settings = self.settings;
        let feed = EventFeed::new(stop.clone());
        let nodes = Arc::new(Nodes::default());
        let subscriptions = Arc::new(Subscriptions::new(Arc::clone(&feed), stop.clone()));
        let launcher =
            Launcher { program: settings.load.program.clone(), describe_at: settings.describe_at };
        let lab = Lab::new(
            launcher,
            Arc::clone(&nodes),
            Arc::clone(&feed),
            Arc::clone(&subscriptions),
            settings.recovery_file,
        );
        let console = Arc::new(Console {
            access: AccessControl::new(self.address, &settings.hosts, &settings.key),
            assets: Assets::new(settings.web_dir),
            nodes,
            subscriptions,
            loads: Arc::new(LoadTests::new(settings.load, Arc::clone(&feed), stop.clone())),
            feed,
            trials: Trials::default(),
            lab,
            problems: ProblemSource::new(Arc::clone(&settings.describe)),
            series: SeriesSource::default(),
            events: EventSource::new(),
        });
        let publishing = publish_cluster(&console, ClusterWatcher::new(settings.describe));
        let service = Arc::new(Service(Arc::clone(&console)));
        tokio::join!(
            stop.run_until_cancelled(publishing),
            stop.run_until_cancelled(console.lab.run_cleanup()),
            serve_api(self.listener, configure_listener(), service, stop.clone()),
        );
        tokio::join!(
            console.feed.join(),
            console.subscriptions.join(),
            console.loads.join(),
            console.lab.shutdown(),
        );
    }
}

/// Limits of the listener.
fn configure_listener() -> ListenerConfig {
    let limits = Limits { drain_timeout: DRAIN_TIMEOUT, ..Limits::default() };
    ListenerConfig { connections: MAX_CONNECTIONS, tls: None, limits }
}

/// The payload of a `second` event.
#[derive(Serialize)]
struct SecondEvent<'s> {
    at: f64,
    edges: &'s BTreeMap<String, RequestCounts>,
}

/// The payload of a `change` event.
#[derive(Serialize)]
struct ChangeEvent<'c> {
    at: f64,
    #[serde(flatten)]
    change: &'c Change,
}

/// Publishes the state and the statistics of the cluster every second.
async fn publish_cluster(console: &Console, mut watcher: ClusterWatcher) {
    let mut published = ClusterView::default();
    loop {
        let tick = watcher.next_tick().await;
        console.nodes.set_topology(watcher.topology());
        let mut view = tick.view;
        if view.nodes.is_empty() {
            continue; // the cluster is not known yet
        }
        console.problems.observe(&watcher, &view);
        console.series.record_failures(&tick.front_failures);
        view.broken.extend(console.lab.active_faults());
        let feed = &console.feed;
        if view != published {
            feed.publish(CLUSTER_EVENT, None, &view);
            published = view;
        }
        for change in &tick.changes {
            feed.publish(CHANGE_EVENT, None, &ChangeEvent { at: feed.uptime(), change });
        }
        feed.publish(SECOND_EVENT, None, &SecondEvent { at: feed.uptime(), edges: &tick.edges });
    }
}
