//! The configuration files of new nodes. Their paths are relative, so a directory can be moved.

use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use meridian_config::control::{Control, Front};
use meridian_config::edge::Edge;
use meridian_config::edge::acme::LETS_ENCRYPT;
use meridian_config::load::parse;
use meridian_config::role::Role;
use meridian_config::shared::Peers;
use meridian_config::units::{Address, NodeName, Region};
use meridian_control_wire::join::{JoinResponse, JoinRole};
use meridian_support::error::CommandError;
use serde_json::{Map, Value, json};

use crate::cli::join::{InitArgs, JoinOptions};
use crate::commands::join::settings::read_table;
use crate::commands::run::edge_flags::read_listener;

pub(crate) const FIRST_REPLICA: &str = "control-1";
pub(crate) const ACME_ROOTS: &str = "acme-roots.pem";
const ENCRYPTION_KEY: &str = "secrets/encryption-key";

pub(crate) fn to_failure(error: impl Display) -> CommandError {
    CommandError::Failed(error.to_string())
}

/// Where a joining node listens. Only edges and front doors have listeners for clients.
pub(crate) struct Listeners {
    admin: String,
    http: SocketAddr,
    https: SocketAddr,
    public_url: Option<String>,
}

impl Listeners {
    /// `address` is the one that the node announces.
    pub(crate) fn parse(
        args: &JoinOptions,
        role: JoinRole,
        address: &Address,
    ) -> Result<Self, CommandError> {
        if role == JoinRole::Control && (args.listen.is_some() || args.https.is_some()) {
            return Err(CommandError::Usage(
                "a replica has no --listen or --https: use --port".to_owned(),
            ));
        }
        if role != JoinRole::Edge && args.public_url.is_some() {
            return Err(CommandError::Usage("--public-url is only for edges".to_owned()));
        }
        let is_ipv6 = address.as_str().starts_with('[');
        let read = |option: &str, text: &str| -> Result<SocketAddr, CommandError> {
            let mut listener: SocketAddr =
                read_listener(option, text)?.parse().map_err(to_failure)?;
            if is_ipv6 && text.starts_with(':') {
                listener.set_ip(Ipv6Addr::UNSPECIFIED.into());
            }
            Ok(listener)
        };
        Ok(Self {
            admin: choose_listener(address, args.node.bind),
            http: read("--listen", args.listen.as_deref().unwrap_or(":80"))?,
            https: read("--https", args.https.as_deref().unwrap_or(":443"))?,
            public_url: args.public_url.as_ref().map(ToString::to_string),
        })
    }

    /// Whether the nodes that reach this one at `address` also reach its listener for HTTP.
    pub(crate) fn is_reachable(&self, address: &Address) -> bool {
        let address = address.as_str();
        let is_local = address.starts_with("localhost:")
            || address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback());
        is_local || !self.http.ip().is_loopback()
    }
}

/// The host and the port of `address`.
pub(crate) fn split_address(address: &Address) -> (&str, &str) {
    address.as_str().rsplit_once(':').unwrap_or_default()
}

/// The listen address for `address`. For a host name it is `0.0.0.0` by default, as the name may
/// resolve to any interface.
pub(crate) fn choose_listener(address: &Address, bind: Option<IpAddr>) -> String {
    let (_, port) = split_address(address);
    let announced = address.as_str().parse().ok().map(|address: SocketAddr| address.ip());
    match bind.or(announced).unwrap_or(Ipv4Addr::UNSPECIFIED.into()) {
        IpAddr::V4(ip) => format!("{ip}:{port}"),
        IpAddr::V6(ip) => format!("[{ip}]:{port}"),
    }
}

fn build_token(name: &str, scopes: &[&str], file: &str) -> Value {
    json!({"name": name, "scopes": scopes, "file": format!("secrets/{file}")})
}

/// The configuration keys that all roles share.
fn build_common(name: &str) -> Value {
    json!({
        "name": name,
        "require_read_token": true,
        "identity": {"own": "node", "authority": "secrets/ca.pem", "strict": true},
        "token": [
            build_token("operator", &["read", "operate", "publish"], "admin-token"),
            build_token("reader", &["read"], "read-token"),
        ],
    })
}

/// Merges the JSON objects in `layers` into a validated TOML file. Top-level keys of later objects
/// replace earlier ones.
fn render<C: Role>(layers: &[Value]) -> Result<String, CommandError> {
    let keys: Map<String, Value> =
        layers.iter().filter_map(Value::as_object).flat_map(Map::clone).collect();
    let text = toml::to_string(&keys).map_err(to_failure)?;
    let text = format!("# `meridian config example {}` explains every key.\n{text}", C::NAME);
    parse::<C>(&text, Path::new(&format!("{}.toml", C::NAME)))?;
    Ok(text)
}

pub(crate) fn render_first_replica(
    args: &InitArgs,
    address: &Address,
) -> Result<String, CommandError> {
    let networks = match args.origin_networks.as_slice() {
        [] => json!(["public"]),
        networks => json!(networks),
    };
    let specific = json!({
        "region": args.region,
        "listen": choose_listener(address, args.node.bind),
        "data": "data",
        "encryption_key_file": ENCRYPTION_KEY,
        "replicas": [FIRST_REPLICA],
        "peers": {FIRST_REPLICA: address},
        "join": {"directory": ".", "origin_networks": networks},
        "token": [
            build_token("operator", &["read", "purge", "publish", "config", "operate"], "token"),
            build_token("edges", &["edge"], "edge-token"),
            build_token("reader", &["read"], "read-token"),
        ],
    });
    let acme = (args.email.is_some() || args.acme_directory.is_some()).then(|| {
        let directory = args.acme_directory.as_deref().unwrap_or(LETS_ENCRYPT);
        let roots = args.acme_roots.as_ref().map(|_| format!("secrets/{ACME_ROOTS}"));
        let keys = [
            ("contact", args.email.as_deref()),
            ("directory", Some(directory)),
            ("encryption_key_file", Some(ENCRYPTION_KEY)),
            ("roots", roots.as_deref()),
        ];
        let keys = keys.into_iter().filter_map(|(key, value)| Some((key, value?)));
        json!({"acme": keys.collect::<Value>()})
    });
    let mut timers: Value = toml::from_str(include_str!("timers.toml")).map_err(to_failure)?;
    if let Some(raft) = timers.get_mut("raft").and_then(Value::as_object_mut) {
        raft.insert("secret".to_owned(), json!("secrets/replica-secret"));
    }
    render::<Control>(&[build_common(FIRST_REPLICA), specific, timers, acme.unwrap_or_default()])
}

pub(crate) fn render_joined(
    role: JoinRole,
    is_shield: bool,
    joined: &JoinResponse,
    address: &Address,
    listeners: &Listeners,
) -> Result<String, CommandError> {
    let JoinResponse { name, region, replicas, origin_networks, .. } = joined;
    let names: Vec<_> = replicas.keys().filter(|other| *other != name).collect();
    let serving =
        json!({"admin": listeners.admin, "tls": {"listen": listeners.https}, "peers": replicas});
    match role {
        JoinRole::Edge => {
            let (host, _) = split_address(address);
            let url = match &listeners.public_url {
                Some(url) => url.clone(),
                None if listeners.http.ip().is_unspecified() => {
                    format!("http://{host}:{}", listeners.http.port())
                }
                None => format!("http://{}", listeners.http),
            };
            let secret_file = "secrets/node-secret";
            // A shield asks no owner, which would fetch the URL from the shield again.
            let shield = if is_shield {
                json!({"secret_file": secret_file, "announce": true})
            } else {
                json!({"secret_file": secret_file, "region_cache": listeners.is_reachable(address)})
            };
            let specific = json!({
                "region": region,
                "listen": listeners.http,
                "public_url": url,
                "admin_url": format!("https://{address}"),
                "disk": {"folder": "disk", "capacity": "10GiB"},
                "shield": shield,
                "control": {
                    "replicas": names,
                    "token_file": "secrets/edge-token",
                    "encryption_key_file": ENCRYPTION_KEY,
                    "origin_networks": origin_networks,
                    "state": "state",
                    "heartbeat_interval": "2s",
                },
                "access_log": {"to": "access.log", "rotate_size": "100MiB"},
            });
            render::<Edge>(&[build_common(name.as_str()), serving, specific])
        }
        JoinRole::Front => {
            let specific = json!({
                "listen": "127.0.0.1:0", // the redirecting listener is required, but not used
                "site": listeners.http,
                "default_from": region,
                "limits": {"drain_timeout": "10s"}, // as at edges; the default is for API calls
                "replicas": names,
                "secret_file": "secrets/node-secret",
                "encryption_key_file": ENCRYPTION_KEY,
                "state": "state",
            });
            render::<Front>(&[build_common(name.as_str()), serving, specific])
        }
        JoinRole::Control => {
            let leader = joined.control_file.as_deref().unwrap_or_default();
            render_replica(leader, name, region, address, &listeners.admin, replicas)
        }
    }
}

/// The configuration of a replica next to `others`, from the file `template` of another replica.
pub(crate) fn render_replica(
    template: &str,
    name: &NodeName,
    region: &Region,
    address: &Address,
    listen: &str,
    others: &Peers,
) -> Result<String, CommandError> {
    // The new replica goes last, because the first replica in the list bootstraps a new cluster.
    let names: Vec<_> = others.keys().filter(|other| *other != name).chain([name]).collect();
    let mut peers = others.clone();
    peers.insert(name.clone(), address.clone());
    let specific = json!({
        "name": name,
        "region": region,
        "listen": listen,
        "data": "data",
        "replicas": names,
        "peers": peers,
    });
    render::<Control>(&[toml::from_str(template).map_err(to_failure)?, specific])
}

/// The file `config` of a first replica, with the `[consistency]` of the file `settings`. It must
/// be the same at all replicas, and those that join get only `config`.
pub(crate) fn copy_consistency(config: String, settings: &Path) -> Result<String, CommandError> {
    let Some(consistency) = read_table(settings)?.remove("consistency") else { return Ok(config) };
    let own = toml::from_str(&config).map_err(to_failure)?;
    render::<Control>(&[own, json!({ "consistency": consistency })])
}
