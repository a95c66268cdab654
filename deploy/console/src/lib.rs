//! The console: a web page that shows the running cluster and changes it.
//!
//! - [`cluster`] what the program knows of the cluster · [`error`] why the console cannot start
//! - [`mod@watch`] looks at the cluster each second: `gather` asks the nodes · [`view`] their state ·
//!   [`figures`] what clients got · [`changes`] what is new
//! - `service` answers requests by the table in `routes` · `access` who may ask · `files` the page · `state` what
//!   requests share
//! - `feed` the live stream · `answers` what it repeats of the API · `ask` a request as a client · `nodes` hands
//!   requests on to nodes · `edges` what they say together · `cuts` the links between regions · [`loads`] load
//!   tests · `lab` experiments · `calls` connections to nodes
//! - `edge_traffic` fetches the traffic reports and the tails of all edges, through `edge_admin` · [`outage`] what
//!   survives an origin outage · `sites` the editor of sites
//!
//! # Invariants
//! - Every change needs the key of this start. Without it only a browser on this machine may read.
//! - The token of the cluster never leaves this process towards a browser.
//!
//! Absent on purpose: data of its own. All that it shows comes from the nodes.

pub mod changes;
pub mod cluster;
pub mod error;
pub mod figures;
pub mod loads;
pub mod outage;
pub mod traffic;
pub mod view;
pub mod watch;

mod access;
mod answers;
mod ask;
mod calls;
mod cuts;
mod edge_admin;
mod edge_traffic;
mod edges;
mod feed;
mod files;
mod gather;
mod lab;
mod nodes;
mod routes;
mod service;
mod sites;
mod state;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use meridian_config::units::Host;
use meridian_control_node::client::ClusterCa;
use meridian_control_node::listener::api::serve_api;
use meridian_control_node::listener::limits::Limits;
use meridian_control_node::sys::{self, TcpListener};
use serde::Serialize;
use tokio_util::sync::CancellationToken;

use crate::access::Access;
use crate::answers::Answers;
use crate::calls::Calls;
use crate::changes::Change;
use crate::cluster::{Describe, DescribeAt};
use crate::error::ConsoleError;
use crate::feed::{CHANGE, CLUSTER, Feed, SECOND};
use crate::figures::Counts;
use crate::files::Files;
use crate::lab::Lab;
use crate::lab::cluster::Launcher;
use crate::loads::{LoadCommand, Loads};
use crate::nodes::Nodes;
use crate::service::Service;
use crate::state::Console;
use crate::view::View;
use crate::watch::Watch;

/// Open connections: of a browser with several tabs, of phones, of scripts.
const MAX_CONNECTIONS: usize = 256;

/// Size limit of the head of a request.
const LARGEST_HEAD: usize = 64 << 10;

/// Header fields of a request; browsers send about 20.
const HEAD_FIELDS: usize = 100;

/// Streams of one HTTP/2 connection.
const STREAMS: u32 = 100;

/// Time limit for the head of a request, and for a client that reads nothing.
const PATIENCE: Duration = Duration::from_secs(10);

/// How long a connection stays open without a request.
const IDLE: Duration = Duration::from_secs(60);

/// Time for running requests after the stop.
const DRAIN: Duration = Duration::from_secs(1);

/// What the console needs to know.
#[derive(Clone)]
pub struct Settings {
    /// Where it listens. Port 0 takes any free port.
    pub listen: SocketAddr,
    /// Names that it answers to, besides addresses and `localhost`.
    pub hosts: Vec<Host>,
    /// What changes need, and, beyond loopback, everything.
    pub key: String,
    /// Describes the cluster; `None` while it is not known. Called once a second.
    pub describe: Describe,
    /// A folder with the files of the page, in place of those in the program: to work on them.
    pub web: Option<PathBuf>,
    /// Describes clusters that experiments start by the program of the load tests.
    pub describe_at: DescribeAt,
    /// A file for what a killed console has left to be healed after its restart.
    pub left: Option<PathBuf>,
    /// How to run a load test.
    pub load: LoadCommand,
    /// The authority of the cluster, if its nodes speak HTTPS.
    pub trusted: Option<ClusterCa>,
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings").field("listen", &self.listen).finish_non_exhaustive()
    }
}

/// A console that listens, but does not answer yet.
#[derive(Debug)]
pub struct Bound {
    listener: TcpListener,
    address: SocketAddr,
    settings: Settings,
}

/// The OpenAPI document of the console.
pub fn openapi() -> serde_json::Value {
    routes::document()
}

/// Opens the listener.
///
/// # Errors
/// If the address cannot be used.
pub async fn bind(settings: Settings) -> Result<Bound, ConsoleError> {
    let listen = settings.listen;
    let failed = |source| ConsoleError::Listen { address: listen, source };
    let listener = sys::listen(listen).await.map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    Ok(Bound { listener, address, settings })
}

impl Bound {
    /// The address with its actual port.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Answers until `stop`.
    pub async fn serve(self, stop: CancellationToken) {
        tracing::info!(address = %self.address, "console ready");
        let settings = self.settings;
        let calls = Arc::new(Calls::new(settings.trusted));
        let feed = Feed::new(stop.clone());
        let nodes = Arc::new(Nodes::new(Arc::clone(&calls)));
        let answers = Arc::new(Answers::new(Arc::clone(&feed), stop.clone()));
        let launcher = Launcher {
            program: settings.load.program.clone(),
            describe_at: settings.describe_at,
            calls: Arc::clone(&calls),
        };
        let lab = Lab::new(
            launcher,
            Arc::clone(&nodes),
            Arc::clone(&feed),
            Arc::clone(&answers),
            settings.left,
        );
        let console = Arc::new(Console {
            access: Access::new(self.address, &settings.hosts, &settings.key),
            files: Files::new(settings.web),
            nodes,
            answers,
            loads: Arc::new(Loads::new(settings.load, Arc::clone(&feed), stop.clone())),
            feed,
            lab,
        });
        let watching = watch(&console, Watch::with(calls, settings.describe));
        let service = Arc::new(Service(Arc::clone(&console)));
        tokio::join!(
            stop.run_until_cancelled(watching),
            stop.run_until_cancelled(console.lab.run_cleanup()),
            serve_api(self.listener, limits(), service, stop.clone()),
        );
        tokio::join!(
            console.feed.ended(),
            console.answers.ended(),
            console.loads.ended(),
            console.lab.shutdown(),
        );
    }
}

/// Limits of the listener.
fn limits() -> Limits {
    Limits {
        connections: MAX_CONNECTIONS,
        head_size: LARGEST_HEAD,
        max_headers: HEAD_FIELDS,
        streams: STREAMS,
        head_timeout: PATIENCE,
        idle_timeout: IDLE,
        send_timeout: PATIENCE,
        lame_duck: Duration::ZERO,
        drain_timeout: DRAIN,
        tls: None,
    }
}

/// The event `second`.
#[derive(Serialize)]
struct Second<'s> {
    at: f64,
    edges: &'s BTreeMap<String, Counts>,
}

/// The event `change`.
#[derive(Serialize)]
struct Changed<'c> {
    at: f64,
    #[serde(flatten)]
    change: &'c Change,
}

/// Tells the page each second of the cluster.
async fn watch(console: &Console, mut watch: Watch) {
    let mut told = View::default();
    loop {
        let moment = watch.next().await;
        console.nodes.know(watch.known());
        let mut view = moment.view;
        if view.nodes.is_empty() {
            continue; // the cluster is not known yet
        }
        view.broken.extend(console.lab.active_faults());
        let feed = &console.feed;
        if view != told {
            feed.tell(CLUSTER, None, &view);
            told = view;
        }
        for change in &moment.changes {
            feed.tell(CHANGE, None, &Changed { at: feed.at(), change });
        }
        feed.tell(SECOND, None, &Second { at: feed.at(), edges: &moment.edges });
    }
}
