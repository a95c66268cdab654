//! A single edge in front of a scripted origin, without a control plane.

use std::net::SocketAddr;
use std::path::Path;

use meridian_config::edge::origin_tls::OriginTls;
use meridian_config::edge::shield::default_probe_timeout;
use meridian_config::edge::{Edge, Profile, Site, Upstream};
use meridian_config::tls::CertificateFiles;
use meridian_config::units::HumanDuration;
use rustix::process::Signal;
use socket2::Socket;
use tempfile::TempDir;

use crate::binary::meridian_binary;
use crate::client::{Client, Reply, metric};
use crate::origin::ScriptedOrigin;
use crate::process::{IS_PORTABLE, Process};
use crate::tls;
use crate::tls_relay::{CloseMode, TestAuthority, TlsRelay, with_http2};
use crate::variant::{has_http2_origins, has_https_clients, has_tls_origins};
use crate::wait::{WAIT_TIMEOUT, eventually, timer};

pub use crate::ports::{bound_address, reserve_port};

/// The protocol that clients use to reach an edge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientProtocol {
    /// `http`.
    ClearText,
    /// `https`, with HTTP/1.1.
    Tls,
    /// `https`, with HTTP/2.
    Http2,
}

/// An edge process.
#[derive(Debug)]
pub struct EdgeProcess {
    process: Process,
    way: ClientProtocol,
    url: String,
    address: String,
    https: String,
    admin: String,
    /// Reserve the ports.
    _ports: [Socket; 3],
    home: TempDir,
    /// TLS before the origins.
    _origins: Option<(TestAuthority, Vec<TlsRelay>)>,
}

impl EdgeProcess {
    /// Starts an edge `fra-1` in front of `origin`, with a configuration changed by `change`, and
    /// waits until it is ready.
    pub async fn start(origin: &ScriptedOrigin, change: impl FnOnce(&mut Edge)) -> Self {
        Self::in_front_of(&origin.address(), change).await
    }

    /// Like [`Self::start`], in front of any server at `origin` (`host:port`).
    pub async fn in_front_of(origin: &str, change: impl FnOnce(&mut Edge)) -> Self {
        let way = if has_https_clients() { ClientProtocol::Tls } else { ClientProtocol::ClearText };
        Self::with_protocol(way, origin, change).await
    }

    /// Like [`Self::in_front_of`], for clients with this protocol: [`Self::url`] is the listener
    /// for them.
    pub async fn with_protocol(
        way: ClientProtocol,
        origin: &str,
        change: impl FnOnce(&mut Edge),
    ) -> Self {
        match way {
            ClientProtocol::ClearText => Self::with(origin, &[], change).await,
            ClientProtocol::Tls | ClientProtocol::Http2 => {
                let edge = Self::with(origin, &[&["127.0.0.1"]], change).await;
                Self { way, url: edge.https.clone(), ..edge }
            }
        }
    }

    /// Like [`Self::start`], with HTTPS and a certificate for each of these lists of names: `0.pem`
    /// with `0.key` in [`Self::home`], and so on.
    pub async fn with_tls(
        origin: &ScriptedOrigin,
        certificates: &[&[&str]],
        change: impl FnOnce(&mut Edge),
    ) -> Self {
        Self::with(&origin.address(), certificates, change).await
    }

    /// Like [`Self::with_tls`], in front of any server at `origin`, and with HTTP/3 enabled.
    pub async fn with_http3(
        origin: &str,
        certificates: &[&[&str]],
        change: impl FnOnce(&mut Edge),
    ) -> Self {
        Self::with(origin, certificates, |edge| {
            edge.tls.as_mut().unwrap().http3 = true;
            change(edge);
        })
        .await
    }

    async fn with(origin: &str, certificates: &[&[&str]], change: impl FnOnce(&mut Edge)) -> Self {
        let home = tempfile::tempdir().unwrap();
        let ports = [reserve_port(), reserve_port(), reserve_port()];
        let [listen, admin, tls] = ports.each_ref().map(bound_address);
        let mut config = configuration(listen, admin, origin);
        if !certificates.is_empty() {
            config.tls = Some(toml::from_str(&format!("listen = \"{tls}\"")).unwrap());
        }
        for (number, names) in certificates.iter().enumerate() {
            let (chain, key) = tls::save_certificate(home.path(), &number.to_string(), names);
            config.certificate.push(CertificateFiles { chain, key });
        }
        change(&mut config);
        for site in config.site.iter_mut().filter(|site| site.profile == Profile::Rfc) {
            // This profile has no such timer by default.
            site.serve_stale_after.take_if(|time| *time == outlast_stall());
        }
        let shield = config.shield.as_mut();
        if let Some(shield) =
            shield.filter(|shield| shield.probe_timeout == default_probe_timeout())
        {
            shield.probe_timeout = outlast_stall();
        }
        let origins = if has_tls_origins() { Some(secure(&mut config).await) } else { None };
        let file = home.path().join("edge.toml");
        std::fs::write(&file, toml::to_string(&config).unwrap()).unwrap();

        let arguments = ["edge", "--config", file.to_str().unwrap()];
        let process = Process::start(home.path(), &arguments);
        let (url, admin) = (format!("http://{listen}"), format!("http://{admin}"));
        let https = format!("https://{tls}");
        let way = ClientProtocol::ClearText;
        let mut edge = Self {
            process,
            way,
            url,
            address: listen.to_string(),
            https,
            admin,
            _ports: ports,
            home,
            _origins: origins,
        };
        edge.ready().await;
        edge
    }

    /// Stops the process with a signal, and starts it again with the same configuration and
    /// directories.
    pub async fn restart(&mut self, signal: Signal) {
        self.process.signal(signal);
        self.process.wait().await;
        self.start_again().await;
    }

    /// Starts the process again after it has exited.
    pub async fn start_again(&mut self) {
        self.start_again_as(&meridian_binary(), &[]).await;
    }

    /// Like [`Self::start_again`], with another binary and these environment variables.
    pub async fn start_again_as(&mut self, program: &Path, variables: &[(&str, &str)]) {
        let file = self.home.path().join("edge.toml");
        let arguments = ["edge", "--config", file.to_str().unwrap()];
        self.process = Process::start_as(program, self.home.path(), &arguments, variables);
        self.ready().await;
    }

    async fn ready(&mut self) {
        let ready = format!("{}/readyz", self.admin);
        eventually("the edge is ready", WAIT_TIMEOUT, async || {
            assert!(self.process.is_running(), "the edge has ended:\n{}", self.process.stderr());
            Client::try_get(&ready).await.ok().filter(|reply| reply.status == 200)
        })
        .await;
    }

    /// Its listener for clients.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// `host:port` of its listener without TLS, for raw sockets and for edges that use it as their shield.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The protocol of [`Self::url`].
    pub fn client_protocol(&self) -> ClientProtocol {
        self.way
    }

    /// Its listener for clients over TLS, if it was started with one.
    pub fn https(&self) -> &str {
        &self.https
    }

    /// The directory of its configuration.
    pub fn home(&self) -> &Path {
        self.home.path()
    }

    /// Its admin listener.
    pub fn admin(&self) -> &str {
        &self.admin
    }

    /// Its process.
    pub fn process(&mut self) -> &mut Process {
        &mut self.process
    }

    /// Requests a path over a new connection.
    pub async fn get(&self, path: &str) -> Reply {
        Client::get(&format!("{}{path}", self.url)).await
    }

    /// Requests a path with these headers.
    pub async fn get_with(&self, path: &str, headers: &[(&str, &str)]) -> Reply {
        Client::get_with(&format!("{}{path}", self.url), headers).await
    }

    /// The value of a metric without labels, or the sum over them.
    pub async fn metric(&self, name: &str) -> f64 {
        metric(&self.admin, name).await
    }
}

/// Puts TLS before each origin that is not a shield.
async fn secure(config: &mut Edge) -> (TestAuthority, Vec<TlsRelay>) {
    let http2 = has_http2_origins();
    let (authority, mut relays) = (TestAuthority::new(), Vec::new());
    let shields = config.shield.as_ref().map(|shield| shield.nodes.clone()).unwrap_or_default();
    let origins = config.origin.iter_mut();
    for origin in origins.filter(|one| one.tls.is_none() && !shields.contains(&one.name)) {
        let Some(address) = config.peers.get_mut(&origin.name) else { continue };
        let server = authority.server("origin.example");
        let server = if http2 { with_http2(server) } else { server };
        let relay = TlsRelay::in_front_of(address.as_str(), server, CloseMode::Clean).await;
        origin.authority.get_or_insert_with(|| address.clone());
        let name = Some("origin.example".parse().unwrap());
        origin.tls = Some(OriginTls { name, http2, ..authority.origin_tls() });
        *address = relay.address().parse().unwrap();
        relays.push(relay);
    }
    (authority, relays)
}

/// A timeout that a stall of the machine does not reach, up to the max of `connect_timeout`.
fn outlast_stall() -> HumanDuration {
    timer(5_000).min(HumanDuration::secs(60))
}

/// The configuration of a single edge: the defaults, except for timeouts that a stall would reach.
fn configuration(listen: SocketAddr, admin: SocketAddr, origin: &str) -> Edge {
    let text = format!(
        "name = \"fra-1\"\nregion = \"fra\"\nlisten = \"{listen}\"\nadmin = \"{admin}\"\ncores = 1\n\
         [peers]\norigin-1 = \"{origin}\"\n"
    );
    let mut edge: Edge = toml::from_str(&text).unwrap();
    edge.origin.push(Upstream {
        connect_timeout: outlast_stall(),
        queue_timeout: outlast_stall(),
        ..toml::from_str("name = \"origin-1\"").unwrap()
    });
    let site = "name = \"default\"\ndefault = true\norigins = [\"origin-1\"]";
    edge.site
        .push(Site { serve_stale_after: Some(outlast_stall()), ..toml::from_str(site).unwrap() });
    // A test that waits for the end of its edge does not drive its HTTP/2 connections meanwhile.
    edge.accept.drain_timeout = timer(1_000);
    edge.functions.allow_unsandboxed = IS_PORTABLE;
    edge
}
