//! Where an experiment takes place: the cluster of the console, or one of its own that is started on demand.
//!
//! # Invariants
//! - A cluster of its own leaves no process, however the console ends: `up` stops when its standard input closes.

use std::env;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method, Request};
use meridian_config::places::named_place;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::sys;
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use crate::calls::Calls;
use crate::cluster::{Cluster, DescribeAt, Node, Role};
use crate::lab::home::Home;
use crate::lab::record::words;
use crate::nodes::{Known, Nodes};

/// Time until a cluster of its own is ready.
const READY_WITHIN: Duration = Duration::from_secs(80);

/// Time from closing its input until it is killed.
const ENDS_WITHIN: Duration = Duration::from_secs(25);

/// Pause between looks at it.
const LOOK: Duration = Duration::from_millis(50);

/// The largest answer.
const LARGEST: usize = 1 << 20;

/// Its regions.
const REGIONS: &str = "iad,fra,nrt";

/// How to start a cluster.
#[derive(Clone)]
pub(crate) struct Starter {
    pub(crate) program: PathBuf,
    pub(crate) describe_at: DescribeAt,
    pub(crate) calls: Arc<Calls>,
}

/// See the module.
pub(crate) struct Stage {
    pub(crate) nodes: Arc<Nodes>,
    own: Mutex<Option<Own>>,
}

struct Own {
    up: Child,
    home: Home,
}

/// What a node answered.
#[derive(Debug, Default)]
pub(crate) struct Told {
    /// 0: it did not answer.
    pub(crate) status: u16,
    pub(crate) body: Value,
    /// The body, if it is not JSON.
    pub(crate) text: String,
    pub(crate) tag: Option<String>,
    pub(crate) consistency: String,
    pub(crate) cache_status: String,
    pub(crate) took: Duration,
}

impl Told {
    pub(crate) fn is_done(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// The node is not there, or not yet: this says nothing about what it would answer.
    pub(crate) fn is_silent(&self) -> bool {
        let code = self.body.get("code").and_then(Value::as_str);
        self.status == 0 || code == Some("not_ready")
    }

    /// Whether a change counts is not known.
    pub(crate) fn is_unsure(&self) -> bool {
        self.is_silent() || self.status == 504
    }

    /// The refusal in few words: `503 no_quorum`.
    pub(crate) fn refusal(&self) -> String {
        let code = self.body.get("code").and_then(Value::as_str).unwrap_or_default();
        if self.status == 0 {
            "no answer".to_owned()
        } else {
            format!("{} {code}", self.status).trim_end().to_owned()
        }
    }

    /// The refusal, and how long it took.
    pub(crate) fn refused_after(&self) -> String {
        format!("{} after {}", self.refusal(), words(self.took))
    }
}

/// A request with the body `body`, if there is one.
pub(crate) fn request(
    method: Method,
    target: &str,
    fields: &[(&'static str, &str)],
    body: Option<&Value>,
) -> Result<Request<Bytes>, Problem> {
    let bad = |error: &dyn std::fmt::Display| {
        Problem::new(Code::BadRequest, format!("{target}: {error}"))
    };
    let bytes = body.map(Value::to_string).unwrap_or_default();
    let mut request = Request::new(Bytes::from(bytes));
    *request.method_mut() = method;
    *request.uri_mut() = target.parse().map_err(|error| bad(&error))?;
    for (name, value) in fields {
        let value = HeaderValue::from_str(value).map_err(|error| bad(&error))?;
        request.headers_mut().insert(HeaderName::from_static(name), value);
    }
    if body.is_some() {
        let kind = HeaderValue::from_static("application/json");
        request.headers_mut().insert(http::header::CONTENT_TYPE, kind);
    }
    Ok(request)
}

impl Stage {
    /// The cluster of the console.
    pub(crate) fn main(nodes: Arc<Nodes>) -> Self {
        Self { nodes, own: Mutex::default() }
    }

    /// Starts a cluster; `make` writes files to its home folder and gives more arguments for `up`.
    pub(crate) async fn own(
        starter: &Starter,
        make: impl FnOnce(&Path) -> io::Result<Vec<String>>,
    ) -> Result<Self, Problem> {
        let failed = |why: &dyn std::fmt::Display| {
            let detail = format!("a cluster for this experiment cannot be started: {why}");
            Problem::new(Code::Conflict, detail)
        };
        let mut own = Own::start(starter, make).map_err(|error| failed(&error))?;
        let cluster = timeout(READY_WITHIN, own.ready(&starter.describe_at)).await;
        let Some(cluster) = cluster.ok().flatten() else {
            let why = own.home.last_words();
            own.end().await;
            return Err(failed(&why));
        };
        let nodes = Nodes::new(Arc::clone(&starter.calls));
        nodes.know(Known { cluster: Arc::new(cluster), ..Known::default() });
        Ok(Self { nodes: Arc::new(nodes), own: Mutex::new(Some(own)) })
    }

    fn held(&self) -> MutexGuard<'_, Option<Own>> {
        self.own.lock()
    }

    pub(crate) fn is_own(&self) -> bool {
        self.held().is_some()
    }

    /// The home folder of a cluster of its own.
    pub(crate) fn home(&self) -> Option<PathBuf> {
        self.held().as_ref().map(|own| own.home.path().to_owned())
    }

    /// Where `meridian` finds that cluster.
    pub(crate) fn dir(&self) -> Option<String> {
        self.held().as_ref().map(|own| own.home.cluster().display().to_string())
    }

    /// The first node of a role, which the experiment needs.
    pub(crate) fn first(&self, role: Role) -> Result<Node, Problem> {
        let missing = || format!("this cluster has no {}", role.word());
        self.of(role).into_iter().next().ok_or_else(|| Problem::new(Code::Conflict, missing()))
    }

    pub(crate) fn of(&self, role: Role) -> Vec<Node> {
        self.nodes.cluster().nodes.iter().filter(|node| node.role == role).cloned().collect()
    }

    /// Asks the API of a node, with the token of the cluster.
    pub(crate) async fn ask(
        &self,
        node: &Node,
        request: Request<Bytes>,
        patience: Duration,
    ) -> Told {
        let began = sys::now();
        let answer = self.nodes.send(node, request, patience).await;
        told(answer.ok(), sys::now().saturating_duration_since(began))
    }

    /// Asks a node as a client does. A cluster of its own has no other clients, and counts these.
    pub(crate) async fn visit(
        &self,
        node: &Node,
        request: Request<Bytes>,
        patience: Duration,
    ) -> Told {
        let nodes = &self.nodes;
        if !self.is_own() {
            let visited = nodes.visit(node, request, LARGEST, patience).await;
            return told(visited.answer.ok(), visited.took);
        }
        let began = sys::now();
        let answer = nodes.calls.send(node.role, &node.url, request, LARGEST, patience).await;
        told(answer.ok(), sys::now().saturating_duration_since(began))
    }

    /// Ends a cluster of its own.
    pub(crate) async fn end(&self) {
        let own = self.held().take();
        if let Some(own) = own {
            own.end().await;
        }
    }
}

fn told(answer: Option<http::Response<Bytes>>, took: Duration) -> Told {
    let Some(answer) = answer else { return Told { took, ..Told::default() } };
    let field = |name: &str| {
        let lines = answer.headers().get_all(name).iter().filter_map(|line| line.to_str().ok());
        lines.collect::<Vec<_>>().join(", ")
    };
    Told {
        status: answer.status().as_u16(),
        body: serde_json::from_slice(answer.body()).unwrap_or_default(),
        text: String::from_utf8_lossy(answer.body()).trim().to_owned(),
        tag: Some(field("etag")).filter(|tag| !tag.is_empty()),
        consistency: field("meridian-consistency"),
        cache_status: field("cache-status"),
        took,
    }
}

impl Own {
    fn start(
        starter: &Starter,
        make: impl FnOnce(&Path) -> io::Result<Vec<String>>,
    ) -> io::Result<Self> {
        let home = Home::new(&env::temp_dir())?;
        let more = make(home.path())?;
        let mut command = Command::new(&starter.program);
        command.args(["up", "--supervised", "--fresh", "--port", "0", "--regions", REGIONS]);
        command.args(["--console", "off", "--disk", "off", "--dir"]).arg(home.cluster()).args(more);
        // A signal to the console must not reach it: it ends with its input.
        command.env_remove("MERIDIAN_DIR").stdin(Stdio::piped()).process_group(0);
        command.stdout(home.log()?).stderr(home.log()?).kill_on_drop(true);
        Ok(Self { up: command.spawn()?, home })
    }

    /// The description of the cluster, once all of its nodes are ready; `None` if it has ended.
    async fn ready(&mut self, describe_at: &DescribeAt) -> Option<Cluster> {
        let dir = self.home.cluster();
        loop {
            if let Some(cluster) = describe_at(&dir) {
                return Some(cluster);
            }
            if !matches!(self.up.try_wait(), Ok(None)) {
                return None;
            }
            sleep(LOOK).await;
        }
    }

    async fn end(mut self) {
        drop(self.up.stdin.take());
        if timeout(ENDS_WITHIN, self.up.wait()).await.is_err()
            && let Err(error) = self.up.kill().await
        {
            tracing::warn!(%error, "cannot stop the cluster of an experiment");
        }
        drop(self.home);
    }
}

/// The city of a node.
pub(crate) fn city(node: &Node) -> String {
    let region = node.region.as_deref().unwrap_or(&node.name);
    named_place(region).map_or(region, |place| place.city).to_owned()
}
