//! A single control replica, for edges that a test starts itself.

use std::net::SocketAddr;
use std::path::Path;

use http::Method;
use socket2::Socket;
use tempfile::TempDir;

use crate::client::{Client, metric};
use crate::control::Control;
use crate::ports::{bound_address, reserve_port};
use crate::process::{Process, Signal};
use crate::wait::{WAIT_TIMEOUT, eventually};

const TOKEN: &str = "a-token-for-everything";

/// Edges stay healthy during stalls, so only a test changes the members of a region.
const SETTINGS: &str = "
name = 'control-1'
region = 'fra'
data = 'data'
health = { heartbeat_timeout = '1h', edge_recovery = '0s', lease = '1h' }
token = [{ name = 'all', scopes = ['purge', 'config', 'operate', 'edge'], file = 'token' }]
";

/// The replica `control-1`.
#[derive(Debug)]
pub struct Replica {
    process: Process,
    port: Socket,
    home: TempDir,
}

impl Replica {
    /// Starts it, and waits until it is ready.
    pub async fn start() -> Self {
        let home = tempfile::tempdir().unwrap();
        let port = reserve_port();
        std::fs::write(home.path().join("token"), TOKEN).unwrap();
        let process = start_process(home.path(), bound_address(&port)).await;
        Self { process, port, home }
    }

    /// Runs a command of `meridian` against it, which must succeed.
    pub async fn run(&self, words: &[&str]) {
        self.run_for_output(words).await;
    }

    /// The same, and returns its standard output.
    pub async fn run_for_output(&self, words: &[&str]) -> String {
        let url = format!("http://{}", self.address());
        let arguments = [words, &["--control", &url]].concat();
        let ended = Process::run_with(&[("MERIDIAN_TOKEN", TOKEN)], &arguments).await;
        assert!(ended.status.success(), "{words:?}: {ended:?}");
        ended.stdout
    }

    /// Kills it, and starts a new control plane at its address. As after `init --restore`, edges
    /// reach that only once it has the backup.
    pub async fn replace_from_backup(&mut self, file: &str) {
        self.kill().await;
        let mut successor = Self::start().await;
        successor.run(&["restore", file]).await;
        successor.process.signal(Signal::TERM);
        successor.process.wait().await;
        let data = self.home.path().join("data");
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::rename(successor.home.path().join("data"), data).unwrap();
        self.start_again().await;
    }

    /// Kills it, and keeps its address and data.
    pub async fn kill(&mut self) {
        self.process.signal(Signal::KILL);
        self.process.wait().await;
    }

    /// Starts it after [`Self::kill`], and waits until it is ready.
    pub async fn start_again(&mut self) {
        self.process = start_process(self.home.path(), self.address()).await;
    }

    /// The value of `peers.control-1` for its edges.
    pub fn address(&self) -> SocketAddr {
        bound_address(&self.port)
    }

    /// The keys of `[control]` for its edges.
    pub fn format_table(&self) -> String {
        let token = self.home.path().join("token");
        format!(
            "replicas = ['control-1']\ntoken_file = {token:?}\n\
             heartbeat_interval = '1s'\nready_after = '5m'\n"
        )
    }

    /// A client of its API.
    pub fn control(&self) -> Control {
        Control::for_url(&format!("http://{}", self.address()), TOKEN)
    }

    /// Drains the edge `name`. It still uses its region cache, but owns no URL.
    pub async fn drain_edge(&self, name: &str) {
        let control = self.control();
        let target = format!("/v1/edges/{name}/intent");
        let headers = [("content-type", "application/json")];
        let reply = control.call(Method::PUT, &target, &headers, r#"{"state":"drained"}"#).await;
        assert_eq!(reply.status, 204, "{}", reply.text());
    }
}

async fn start_process(home: &Path, address: SocketAddr) -> Process {
    let file = home.join("control.toml");
    std::fs::write(&file, format!("listen = '{address}'{SETTINGS}")).unwrap();
    let mut process = Process::start(home, &["control", "--config", file.to_str().unwrap()]);
    let ready = format!("http://{address}/readyz");
    eventually("the replica is ready", WAIT_TIMEOUT, async || {
        assert!(process.is_running(), "the replica has ended:\n{}", process.stderr());
        Client::try_get(&ready).await.ok().filter(|reply| reply.status == 200)
    })
    .await;
    process
}

/// Waits until the edge with this admin listener uses `count` members, itself included if it is one.
pub async fn wait_for_members(admin: &str, count: u32) {
    eventually(format!("{admin} has {count} members"), WAIT_TIMEOUT, async || {
        (metric(admin, "edge_peers").await == f64::from(count)).then_some(())
    })
    .await;
}
