//! An etcd server for a test, with its own folder and port.
//!
//! Debian's version is old and inconsistent under partitions between its members. These tests use
//! one member and only check how replicas use etcd.

use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use meridian_config::control::Control;
use meridian_config::control::etcd::CpEngine;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::ports::reserve_port;

/// A server that is killed on drop.
pub(crate) struct EtcdServer {
    child: Child,
    pub(crate) address: SocketAddr,
    folder: TempDir,
    options: Vec<&'static str>,
}

impl Drop for EtcdServer {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// The status of the server.
async fn health(address: SocketAddr) -> Option<String> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    stream.write_all(b"GET /health HTTP/1.0\r\n\r\n").await.ok()?;
    let mut reported = String::new();
    stream.read_to_string(&mut reported).await.ok()?;
    Some(reported)
}

/// Whether `MERIDIAN_ENGINE=etcd` is set: then each single replica uses its own etcd, which must be
/// installed, since no test is skipped.
pub(crate) fn is_demanded() -> bool {
    std::env::var("MERIDIAN_ENGINE").is_ok_and(|engine| engine == "etcd")
}

/// The program; `None`: etcd is not installed and not required.
fn program() -> Option<&'static str> {
    let there = Command::new("etcd").arg("--version").stdout(Stdio::null()).status();
    match there {
        Ok(status) if status.success() => Some("etcd"),
        other => {
            assert!(!is_demanded(), "MERIDIAN_ENGINE=etcd, but etcd does not run: {other:?}");
            eprintln!("skipped: etcd is not installed (apt-get install etcd-server)");
            None
        }
    }
}

fn spawned(program: &str, folder: &TempDir, address: SocketAddr, options: &[&str]) -> Child {
    let log = std::fs::File::create(folder.path().join("log")).unwrap();
    let (client, peer) = (format!("http://{address}"), "http://127.0.0.1:1");
    Command::new(program)
        .args(["--data-dir", folder.path().join("data").to_str().unwrap()])
        .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
        // It is the only member, so this address is never used.
        .args(["--listen-peer-urls", "http://127.0.0.1:0", "--initial-advertise-peer-urls", peer])
        .args(["--initial-cluster", &format!("default={peer}")])
        .args(["--heartbeat-interval", "50", "--election-timeout", "500"])
        .args(options)
        .stdin(Stdio::null())
        .stdout(log.try_clone().unwrap())
        .stderr(log)
        .spawn()
        .unwrap()
}

/// The address for clients, from its log.
fn served(log: &str) -> Option<SocketAddr> {
    let said = log.lines().find(|line| line.contains("serving") && line.contains("client"))?;
    let (_, address) = said.split_once("127.0.0.1:")?;
    let port = address.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()?;
    Some(SocketAddr::from(([127, 0, 0, 1], port)))
}

impl EtcdServer {
    /// Starts a server; `None`: not installed, see [`program`].
    pub(crate) async fn start() -> Option<Self> {
        Self::start_with(Vec::new()).await
    }

    /// Starts one with more `options`.
    pub(crate) async fn start_with(options: Vec<&'static str>) -> Option<Self> {
        let program = program()?;
        let folder = tempfile::tempdir().unwrap();
        let address = SocketAddr::from(([127, 0, 0, 1], 0)); // port 0: any free port
        let child = spawned(program, &folder, address, &options);
        let mut server = Self { child, address, folder, options };
        server.until_ready().await;
        Some(server)
    }

    async fn until_ready(&mut self) {
        let mut look = tokio::time::interval(Duration::from_millis(20));
        for _ in 0..1_000 {
            look.tick().await;
            let log = std::fs::read_to_string(self.folder.path().join("log")).unwrap();
            if let Some(status) = self.child.try_wait().unwrap() {
                panic!("etcd ended with {status}: {log}");
            }
            if self.address.port() == 0 {
                let Some(address) = served(&log) else { continue };
                self.address = address;
            }
            if health(self.address).await.is_some_and(|reported| reported.contains("true")) {
                return;
            }
        }
        panic!("etcd does not answer");
    }

    /// Kills it, removes its data, and starts it empty.
    pub(crate) async fn lose_everything(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
        let _port = reserve_port(self.address);
        std::fs::remove_dir_all(self.folder.path().join("data")).unwrap();
        self.child = spawned("etcd", &self.folder, self.address, &self.options);
        self.until_ready().await;
    }

    /// Configures the replica of `config` to use it.
    pub(crate) fn order_for(&self, config: &mut Control) {
        order_at(self.address, config);
    }
}

/// Configures the replica of `config` to use the etcd at `address`.
pub(crate) fn order_at(address: SocketAddr, config: &mut Control) {
    config.cp.engine = CpEngine::Etcd;
    config.etcd.endpoints = vec![address.to_string().parse().unwrap()];
    config.etcd.allow_local_reads = true;
}

/// Starts one for the replica of `config`, if the environment requires it.
pub(crate) async fn demanded(config: &mut Control) -> Option<EtcdServer> {
    if !is_demanded() {
        return None;
    }
    let server = EtcdServer::start().await;
    server.iter().for_each(|server| server.order_for(config));
    server
}
