//! A cluster from `meridian init` and `meridian join`, as operators build it: strict mTLS, tokens
//! for reads, and a process and directory for each node.
//!
//! All nodes are on loopback, where strict mode also accepts tokens over plain HTTP. `tests/packaging/join`
//! runs the same cluster on separate hosts.

use std::fs;
use std::path::{Path, PathBuf};

use meridian_config::units::HumanDuration;
use serde_json::Value;
use socket2::Socket;
use tempfile::TempDir;
use toml::Table;

use crate::client::{Client, Reply};
use crate::ports::{bound_address, reserve_port};
use crate::process::{IS_PORTABLE, Process, ProcessOutput, Signal};
use crate::wait::{WAIT_TIMEOUT, eventually, timer};

/// A running cluster. Dropping it stops its nodes.
#[derive(Debug)]
pub struct InitCluster {
    /// In the order in which they joined.
    pub nodes: Vec<InitNode>,
    /// Commands find the cluster in the directory of this replica.
    pub operator: String,
    has_default_timeouts: bool,
    first_settings: &'static str,
    ports: Vec<Socket>,
    home: TempDir,
}

#[derive(Debug)]
pub struct InitNode {
    pub name: String,
    /// `control`, `edge` or `front`.
    pub role: String,
    pub dir: PathBuf,
    /// The `http://` URL of the API or admin listener. The same port speaks TLS.
    pub admin: String,
    /// The URL for clients of an edge or front door.
    pub url: String,
    pub https: String,
    process: Option<Process>,
}

impl InitNode {
    pub fn config(&self) -> PathBuf {
        self.dir.join(format!("{}.toml", self.role))
    }

    /// The content of a file in `secrets`.
    pub fn read_secret(&self, name: &str) -> String {
        fs::read_to_string(self.dir.join("secrets").join(name)).unwrap().trim().to_owned()
    }

    /// Merges TOML `settings` into the configuration file, table by table.
    pub fn edit_config(&self, settings: &str) {
        let mut config: Table = fs::read_to_string(self.config()).unwrap().parse().unwrap();
        merge_tables(&mut config, settings.parse().unwrap());
        fs::write(self.config(), config.to_string()).unwrap();
    }

    pub fn process(&self) -> &Process {
        self.process.as_ref().expect("the node runs")
    }

    /// A `GET` at the API or admin listener, with the token for reads.
    pub async fn get_admin(&self, path: &str) -> Reply {
        let bearer = format!("Bearer {}", self.read_secret("read-token"));
        Client::get_with(&format!("{}{path}", self.admin), &[("authorization", &bearer)]).await
    }

    /// A `GET` as a client of `shop.example`.
    pub async fn get(&self, path: &str) -> Reply {
        Client::get_with(&format!("{}{path}", self.url), &[("host", "shop.example")]).await
    }

    /// Starts the process, and waits until it listens.
    pub async fn spawn(&mut self) {
        let config = self.config();
        let arguments = [self.role.as_str(), "--config", config.to_str().unwrap()];
        let process = self.process.insert(Process::start(&self.dir, &arguments));
        let url = format!("{}/healthz", self.admin);
        eventually(format!("{} listens", self.name), WAIT_TIMEOUT, async || {
            assert!(process.is_running(), "the node has ended:\n{}", process.stderr());
            Client::try_get(&url).await.ok()
        })
        .await;
    }

    /// Starts the process, and waits until it is ready.
    pub async fn start(&mut self) {
        self.spawn().await;
        let url = format!("{}/readyz", self.admin);
        eventually(format!("{} is ready", self.name), WAIT_TIMEOUT, async || {
            Client::try_get(&url).await.ok().filter(|reply| reply.status == 200)
        })
        .await;
    }

    pub async fn stop(&mut self, signal: Signal) -> ProcessOutput {
        let mut process = self.process.take().expect("the node runs");
        process.signal(signal);
        process.wait().await
    }
}

impl InitCluster {
    /// Starts `control-1` and the edge `fra-1`, with timeouts that are long enough for a stall of
    /// the machine.
    pub async fn start() -> Self {
        Self::begin(false, "").await
    }

    /// Like [`Self::start`], with the timeouts that `init` and `join` write.
    pub async fn with_default_timeouts() -> Self {
        Self::begin(true, "").await
    }

    /// Like [`Self::start`], with TOML `settings` in the file of the first replica.
    pub async fn with_settings(settings: &'static str) -> Self {
        Self::begin(false, settings).await
    }

    async fn begin(has_default_timeouts: bool, first_settings: &'static str) -> Self {
        let mut cluster = Self {
            nodes: Vec::new(),
            operator: "control-1".to_owned(),
            has_default_timeouts,
            first_settings,
            ports: Vec::new(),
            home: tempfile::tempdir().unwrap(),
        };
        let init = ["init", "127.0.0.1", "--region", "fra", "--origin-networks", "127.0.0.0/8"];
        cluster.create("control", &init).await;
        cluster.add("edge", "fra").await;
        cluster
    }

    /// Invites a node, lets it join, and waits until the cluster uses it. Returns its name.
    pub async fn add(&mut self, role: &str, region: &str) -> String {
        self.add_with(role, &["--region", region]).await
    }

    /// Like [`Self::add`], with these arguments for `invite`.
    pub async fn add_with(&mut self, role: &str, arguments: &[&str]) -> String {
        let invited = self.run_json(&[&["invite", role], arguments].concat()).await;
        let field = |name: &str| invited.get(name).and_then(Value::as_str).unwrap();
        let token = self.home.path().join("join-token");
        fs::write(&token, field("token")).unwrap();
        let join = ["join", field("url"), "--token-file", token.to_str().unwrap()];
        let name = self.create(role, &join).await;
        match role {
            "control" => self.wait_for_state(&name, &["leader", "follower"]).await,
            "edge" => self.wait_for_state(&name, &["healthy"]).await,
            _ => {}
        }
        name
    }

    /// Creates a node in a new directory with `command`, and starts it. Returns its name.
    pub async fn create(&mut self, role: &str, command: &[&str]) -> String {
        let dir = self.home.path().join(format!("{role}-{}", self.ports.len()));
        let [admin, http, https] = [(); 3].map(|()| {
            let port = reserve_port();
            let address = bound_address(&port);
            self.ports.push(port);
            address
        });
        let port = admin.port().to_string();
        let listeners = [http.to_string(), https.to_string()];
        let mut arguments = command.to_vec();
        arguments.extend(["--json", "--dir", dir.to_str().unwrap(), "--port", &port]);
        if role != "control" {
            arguments.extend(["--listen", &listeners[0], "--https", &listeners[1]]);
        }
        let created = parse_output(&Process::run(&arguments).await);
        let name = created.get("name").and_then(Value::as_str).unwrap().to_owned();
        let mut node = InitNode {
            name: name.clone(),
            role: role.to_owned(),
            dir,
            admin: format!("http://{admin}"),
            url: format!("http://{http}"),
            https: format!("https://{https}"),
            process: None,
        };
        if role == "control" && !self.has_default_timeouts {
            node.edit_config(&format_generous_timeouts());
        }
        if self.nodes.is_empty() {
            node.edit_config(self.first_settings);
        }
        if role == "edge" && IS_PORTABLE {
            node.edit_config("functions.allow_unsandboxed = true"); // macOS has no sandbox
        }
        node.start().await;
        self.nodes.push(node);
        name
    }

    /// Waits until `node list` shows the node in one of these states.
    pub async fn wait_for_state(&self, name: &str, states: &[&str]) {
        eventually(format!("{name} is one of {states:?}"), WAIT_TIMEOUT, async || {
            let listed = self.run(&["node", "list", "--json"]).await;
            let listed: Value = serde_json::from_str(&listed.stdout).ok()?;
            let mut nodes = listed.get("nodes")?.as_array()?.iter();
            let node = nodes.find(|node| node.get("name").is_some_and(|its| its == name))?;
            states.contains(&node.get("state")?.as_str()?).then_some(())
        })
        .await;
    }

    /// The newest node of that name.
    pub fn node(&self, name: &str) -> &InitNode {
        self.nodes.iter().rfind(|node| node.name == name).expect("the node exists")
    }

    pub fn node_mut(&mut self, name: &str) -> &mut InitNode {
        self.nodes.iter_mut().rfind(|node| node.name == name).expect("the node exists")
    }

    /// A directory for the files of a test.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// Runs a command with `MERIDIAN_DIR` set to the operator's replica.
    pub async fn run(&self, arguments: &[&str]) -> ProcessOutput {
        let dir = self.node(&self.operator).dir.to_str().unwrap();
        Process::run_with(&[("MERIDIAN_DIR", dir)], arguments).await
    }

    /// Runs a command with `--json`. It must succeed.
    pub async fn run_json(&self, arguments: &[&str]) -> Value {
        parse_output(&self.run(&[arguments, &["--json"]].concat()).await)
    }

    /// Puts the site `shop` for the host `shop.example`, with further TOML `settings`, and waits
    /// until the edges have it.
    pub async fn put_site(&self, origin: &str, settings: &str) {
        let file = self.home.path().join("site.toml");
        let site =
            format!("name = 'shop'\nhosts = ['shop.example']\norigin = '{origin}'\n{settings}");
        fs::write(&file, site).unwrap();
        self.run_json(&["site", "put", "shop", file.to_str().unwrap()]).await;
        // Edges apply sites and purges in the order of the log.
        self.run_json(&["purge", "--tag", "none", "--wait", "effective", "--timeout", "30s"]).await;
    }

    /// Adds a second replica and kills it, so that the operator's replica runs without a majority.
    /// Returns its name.
    pub async fn lose_quorum(&mut self) -> String {
        // Commands would time out before a replica with generous timeouts refuses them.
        let operator = self.operator.clone();
        let replica = self.node_mut(&operator);
        replica.edit_config("raft.quorum_timeout = '1s'");
        replica.stop(Signal::TERM).await;
        replica.start().await;
        let name = self.add("control", "iad").await;
        self.node_mut(&name).stop(Signal::KILL).await;
        eventually("the replica reports no quorum", WAIT_TIMEOUT, async || {
            let status = self.node(&self.operator).get_admin("/v1/status").await;
            status.text().contains(r#""no_quorum""#).then_some(())
        })
        .await;
        name
    }
}

fn parse_output(ended: &ProcessOutput) -> Value {
    assert!(ended.status.success(), "{ended:?}");
    serde_json::from_str(&ended.stdout).unwrap_or_else(|error| panic!("{error}: {ended:?}"))
}

fn merge_tables(base: &mut Table, other: Table) {
    for (key, value) in other {
        match (base.get_mut(&key), value) {
            (Some(toml::Value::Table(base)), toml::Value::Table(other)) => {
                merge_tables(base, other);
            }
            (_, value) => drop(base.insert(key, value)),
        }
    }
}

/// Each value stays within its range at any time scale.
fn format_generous_timeouts() -> String {
    let quorum = timer(4_000).min(HumanDuration::secs(60));
    let call = timer(8_000).min(HumanDuration::secs(120));
    let heartbeat = timer(8_000).min(HumanDuration::secs(60));
    format!(
        "raft.quorum_timeout = '{quorum}'\nlimits.call_timeout = '{call}'\n\
         health.heartbeat_timeout = '{heartbeat}'\n"
    )
}
