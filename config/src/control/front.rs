//! The front door, which steers clients to edges.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Deserializer, Serialize};

use crate::control::steering::{Dns, Steering};
use crate::control::{Limits, Prefix};
use crate::identity::Identity;
use crate::network::{Network, ProxyProtocol};
use crate::shared::traces::Traces;
use crate::shared::{Log, Peers, Token};
use crate::tls::{CertificateFiles, Tls};
use crate::units::{Host, HumanDuration, NodeName, Region, listen_address, some_listen_address};

/// A front door redirects each client (307) to the nearest healthy edge that is not drained. It can
/// also proxy requests to that edge, and answer DNS queries.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct Front {
    /// The name of this front door.
    /// Example: `"front-1"`
    pub name: NodeName,
    /// Reloads this file automatically once a change has been stable for a second. Otherwise SIGHUP
    /// or `meridian reload` applies changes.
    #[serde(default)]
    pub watch: bool,
    /// The listener that redirects clients. Port 0 selects a free port.
    /// Example: `"127.0.0.1:8080"`
    #[serde(deserialize_with = "listen_address")]
    pub listen: SocketAddr,
    /// A listener that browsers stay on: it proxies each request to the nearest edge, including
    /// WebSockets. Browsers that open a page at `listen` are redirected here.
    /// Example: `"127.0.0.1:8081"`
    #[serde(
        default,
        deserialize_with = "some_listen_address",
        skip_serializing_if = "Option::is_none"
    )]
    pub site: Option<SocketAddr>,
    /// How long a client of `site` waits for the response to start, after the last byte of its
    /// request. Edges time out sooner, so this only covers an edge that hangs.
    /// Range: 10ms to 1h.
    #[serde(default = "default_site_timeout")]
    pub site_timeout: HumanDuration,
    /// The file with the secret that the edges have in `shield.secret_file`. With it, they trust
    /// what `site` reports of a client's address, scheme and host. Without it, they see the front
    /// door as the client.
    /// Example: `"node-secret"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_file: Option<PathBuf>,
    /// Networks or addresses of load balancers and TLS proxies in front of `site`. Their
    /// `X-Forwarded-*` and `Forwarded` headers are kept and extended, and they may name the client
    /// in a PROXY protocol header.
    /// Example: `["10.0.0.0/8"]`
    #[serde(default)]
    pub trusted_proxies: Vec<Network>,
    /// Whether trusted proxies send a PROXY protocol header. Use `"required"` behind a TCP load
    /// balancer: if it sends no header, a client could send its own. Use `"off"` behind an HTTP
    /// proxy.
    #[serde(default, skip_serializing_if = "ProxyProtocol::is_default")]
    pub proxy_protocol: ProxyProtocol,
    /// The admin listener: metrics and health checks. It must be on loopback unless there is a
    /// `[[token]]`.
    /// Example: `"127.0.0.1:9080"`
    #[serde(deserialize_with = "listen_address")]
    pub admin: SocketAddr,
    /// Additional host names for `admin`. On loopback, browsers may otherwise only use an IP
    /// address or `localhost`, because a web page could reach the listener under any other name
    /// (DNS rebinding). Programs other than browsers, and listeners beyond loopback, are not
    /// restricted.
    #[serde(default)]
    pub admin_hosts: Vec<Host>,
    /// Requires a `[[token]]` with the scope `read` for all reads at `admin` except `/healthz` and
    /// `/readyz`, also on loopback.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub require_read_token: bool,
    /// The socket at which `meridian hold` hands over the sockets of `listen`, `site`, `tls.listen`
    /// and `dns.listen`. They stay open when this process exits, so clients wait for the next
    /// process, or reach another one that has them too. If it is unset or empty, the front door
    /// opens its own sockets.
    /// Example: `"holder"`
    #[serde(default, deserialize_with = "unless_empty", skip_serializing_if = "Option::is_none")]
    pub holder: Option<PathBuf>,
    /// The control replicas, by their names in `[peers]`, in the order in which they are tried.
    /// Example: `["control-1"]`
    pub replicas: Vec<NodeName>,
    /// The file with a token of scope `read`, for replicas with `require_read_token`. It is not
    /// needed with `[identity]`.
    /// Example: `"read-token"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// The addresses (`host:port`) of the control replicas, by name.
    /// Example: `{ control-1 = "127.0.0.1:8090" }`
    #[serde(default)]
    pub peers: Peers,
    /// Trusts the location in a client's `Meridian-From` header. Use it only if all clients are
    /// trusted.
    #[serde(default)]
    pub trust_from: bool,
    /// See [`Prefix`].
    #[serde(default)]
    pub prefix: Vec<Prefix>,
    /// The region of clients whose location is unknown.
    /// Default: the first region by label.
    /// Example: `"iad"`
    #[serde(default)]
    pub default_from: Option<Region>,
    /// Time between requests to the control plane for the list of edges.
    /// Range: 10ms to 1m.
    #[serde(default = "default_poll")]
    pub poll: HumanDuration,
    /// See [`Steering`].
    #[serde(default)]
    pub steering: Steering,
    /// See [`Tls`]. HTTPS requests are handled as at `site`, or as at `listen` if there is no
    /// `site`. Those two listeners also accept HTTPS on their own ports. Clients that arrive over
    /// HTTPS are sent to the HTTPS listeners of edges.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,
    /// See [`CertificateFiles`].
    #[serde(default)]
    pub certificate: Vec<CertificateFiles>,
    /// The file with the key that encrypts private keys and other secrets of the control plane: the
    /// same as `acme.encryption_key_file` of the replicas. If it is unset or empty, only edges
    /// serve the certificates that the control plane orders, and only they answer ACME challenges.
    /// Example: `"encryption-key"`
    #[serde(default, deserialize_with = "unless_empty", skip_serializing_if = "Option::is_none")]
    #[serde(alias = "seal_file")]
    pub encryption_key_file: Option<PathBuf>,
    /// The directory for these certificates and for TLS session secrets, so that HTTPS can start
    /// without the control plane. No other node may use the same one. An empty string means none.
    /// Example: `"state"`
    #[serde(default, deserialize_with = "unless_empty", skip_serializing_if = "Option::is_none")]
    pub state: Option<PathBuf>,
    /// See [`Dns`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<Dns>,
    /// See [`Identity`]. With `strict`, it makes no cleartext connections to other nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<Identity>,
    /// See [`Limits`].
    #[serde(default)]
    pub limits: Limits,
    /// See [`Token`].
    #[serde(default)]
    pub token: Vec<Token>,
    /// See [`Log`].
    #[serde(default)]
    pub log: Log,
    /// See [`Traces`].
    #[serde(default)]
    pub telemetry: Traces,
}

fn default_site_timeout() -> HumanDuration {
    HumanDuration::secs(300) // edges give up sooner: this is for one that hangs
}

fn default_poll() -> HumanDuration {
    HumanDuration::millis(200)
}

/// Reads an empty path as `None`, because an environment variable cannot omit a key.
fn unless_empty<'de, D: Deserializer<'de>>(from: D) -> Result<Option<PathBuf>, D::Error> {
    let path = PathBuf::deserialize(from)?;
    Ok((!path.as_os_str().is_empty()).then_some(path))
}
