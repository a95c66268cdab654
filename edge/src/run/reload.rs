//! Configuration reloads of a running edge.

use std::sync::Arc;

use meridian_config::edge::Edge as EdgeConfig;
use meridian_config::units::{Address, NodeName};
use meridian_control_node::identity::Identity;
use meridian_control_node::reload::Reloader;
use meridian_control_tls::site_tls::StandaloneEdge;
use meridian_edge_upstream::shield_protocol::read_secrets;
use tokio::sync::watch;

use crate::control_plane::token_file::Token;
use crate::run::BoundEdge;
use crate::run::certificates::EdgeHandle;

impl BoundEdge {
    /// The replicas that this node follows. A new list takes effect immediately.
    pub fn replicas(&self) -> Option<watch::Sender<Vec<(NodeName, Address)>>> {
        Some(self.registrar.as_ref()?.replicas.addresses.clone())
    }

    /// Its certificate, and the nodes that it rejects.
    pub fn identity(&self) -> Identity {
        self.edge.certificate.clone()
    }

    /// This edge with its current sites, for the task that orders its certificates.
    pub fn as_single_edge(&self) -> Arc<dyn StandaloneEdge> {
        Arc::new(EdgeHandle(Arc::downgrade(&self.edge)))
    }

    /// Applies the configurations that `reloader` delivers from now on.
    #[must_use]
    pub fn with_reloader(self, reloader: Arc<Reloader<EdgeConfig>>) -> Self {
        let edge = Arc::downgrade(&self.edge);
        let registry = Arc::clone(&self.registry);
        let token_file = self.registrar.as_ref().map(|registrar| Arc::clone(&registrar.token));
        reloader.set_reporting_handler(Box::new(move |config: &EdgeConfig| {
            let edge = edge.upgrade().ok_or("the edge has stopped")?;
            let token = config.control.as_ref().map(|control| Token::read(&control.token_file));
            let token = token.transpose().map_err(|error| error.to_string())?;
            let secrets = config.shield.as_ref().map(read_secrets);
            let secrets = secrets.transpose().map_err(|error| error.to_string())?;
            let dropped = registry.reload(&edge, config)?;
            if let (Some(file), Some(token)) = (&token_file, token) {
                file.replace(token);
            }
            if let (Some(protocol), Some(secrets)) = (&edge.shield_protocol, secrets) {
                protocol.secrets.store(Arc::new(secrets));
            }
            Ok(dropped.iter().map(|paths| serde_json::json!(paths)).collect())
        }));
        drop(self.edge.counters.problems.reloader.set(Arc::clone(&reloader)));
        Self { reloader, ..self }
    }
}
