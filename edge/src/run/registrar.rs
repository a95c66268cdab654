//! Builds the connection to the control plane from the configuration.

use std::net::SocketAddr;
use std::sync::Arc;

use meridian_config::edge::{ControlPlane, Edge as EdgeConfig};
use meridian_config::shared::Location;
use meridian_control_wire::Registration;
use meridian_control_wire::base_url::BaseUrl;
use meridian_edge_base::error::RunError;
use meridian_edge_proxy::state::Edge;
use tokio::sync::watch;

use crate::control_plane::purge_stream::ChangeStream;
use crate::control_plane::registration::Registrar;
use crate::control_plane::replica_connection::ReplicaList;
use crate::control_plane::seeder::Seeder;
use crate::run::public_addresses::https_port;

pub(super) fn build_registrar(
    config: &EdgeConfig,
    control: &ControlPlane,
    edge: &Arc<Edge>,
    stream: ChangeStream,
    listen: SocketAddr,
    admin: SocketAddr,
) -> Result<Registrar, RunError> {
    let config_error =
        |key: &str, value: String, rule| RunError::Config { key: key.to_owned(), value, rule };
    let url = |key: &str, configured: &Option<String>, address: SocketAddr| {
        let url = configured.clone().unwrap_or_else(|| format!("http://{address}"));
        url.parse::<BaseUrl>()
            .map_err(|_rule| config_error(key, url, "must be scheme://host, without a path"))
    };
    let replicas = control.replicas.iter().map(|name| {
        let address = config.peers.get(name).ok_or_else(|| {
            config_error("control.replicas", name.to_string(), "must be a name in [peers]")
        })?;
        Ok::<_, RunError>((name.clone(), address.clone()))
    });
    let public = url("public_url", &config.public_url, listen)?;
    let has_https = config.tls.is_some() && !public.is_https();
    let https = has_https.then(|| format!("https://{}:{}", public.host(), https_port(config)));
    let shield = config.shield.as_ref().filter(|shield| shield.is_listed());
    let peer_url = shield
        .map(|shield| shield.find_peer_url(listen, config.admin_url.as_deref()))
        .map(|peer_url| url("shield.peer_url", &peer_url, listen));
    let registration = Registration {
        name: config.name.clone(),
        region: config.region.clone(),
        city: config.effective_city().unwrap_or_default().to_owned(),
        location: config.effective_location().unwrap_or(Location(0.0, 0.0)),
        https: https.and_then(|url| url.parse().ok()),
        url: public,
        admin: url("admin_url", &config.admin_url, admin)?,
        disk: None,
        catching_up: false,
        peer_url: peer_url.transpose()?,
        region_cache: shield.is_some_and(|shield| shield.region_cache),
        shield: shield.is_some_and(|shield| shield.announce),
    };
    let addresses = watch::Sender::new(replicas.collect::<Result<_, _>>()?);
    let replicas = ReplicaList { addresses, certificate: edge.certificate.clone() };
    let seeder = Seeder::new(Arc::clone(edge), &config.seeding);
    let edge = Arc::clone(edge);
    let interval = control.heartbeat_interval.get();
    Registrar::new(edge, stream, seeder, registration, replicas, &control.token_file, interval)
}
