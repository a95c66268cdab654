//! An edge whose configuration may change while it runs.

use std::sync::Arc;

use meridian_config::edge::Edge as EdgeConfig;
use meridian_config::units::{Address, NodeName};
use meridian_control_node::reload::Reloads;
use meridian_control_tls::site_tls::SingleEdge;
use tokio::sync::watch;

use crate::control_plane::token_file::Token;
use crate::run::Bound;
use crate::run::certificates::Handle;

impl Bound {
    /// The replicas that this node follows. A new list takes effect at once.
    pub fn replicas(&self) -> Option<watch::Sender<Vec<(NodeName, Address)>>> {
        Some(self.registrar.as_ref()?.replicas.addresses.clone())
    }

    /// This edge with its current sites, for the task that orders its certificates.
    pub fn as_single_edge(&self) -> Arc<dyn SingleEdge> {
        Arc::new(Handle(Arc::downgrade(&self.edge)))
    }

    /// `reloads` changes the configuration from now on.
    #[must_use]
    pub fn reloaded_by(self, reloads: Arc<Reloads<EdgeConfig>>) -> Self {
        let (edge, book) = (Arc::downgrade(&self.edge), Arc::clone(&self.book));
        let token_file = self.registrar.as_ref().map(|registrar| Arc::clone(&registrar.token));
        reloads.taken_by(move |config| {
            let edge = edge.upgrade().ok_or("the edge has stopped")?;
            let token = config.control.as_ref().map(|control| Token::read(&control.token_file));
            let token = token.transpose().map_err(|error| error.to_string())?;
            book.reload(&edge, config)?;
            if let (Some(file), Some(token)) = (&token_file, token) {
                file.replace(token);
            }
            Ok(())
        });
        drop(self.edge.counters.problems.reloads.set(Arc::clone(&reloads)));
        Self { reloads, ..self }
    }
}
