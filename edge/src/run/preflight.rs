//! The checks that `meridian check` runs without starting the edge.

use std::sync::Arc;

use meridian_config::edge::Edge as EdgeConfig;
use meridian_control_node::identity::Identity;
use meridian_edge_base::error::RunError;
use meridian_edge_base::sys::clock::SharedClock;
use meridian_edge_http::clock::SystemClock;
use meridian_edge_proxy::site::settings::EdgeSettings;
use meridian_edge_proxy::tls::read_client_roots;

/// Reads the tokens, the GeoIP database, the TLS files of origins and the client CAs, as a start
/// does. Opens no socket and writes nothing. Blocks.
///
/// # Errors
/// The first file that the edge would reject.
pub fn check_files(config: &EdgeConfig, identity: &Identity) -> Result<(), RunError> {
    let clock: SharedClock = Arc::new(SystemClock);
    config.site.iter().try_for_each(|site| read_client_roots(site).map(drop))?;
    EdgeSettings::read(config, identity, 1, &clock).map(drop)
}
