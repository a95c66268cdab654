//! An edge whose configuration may change while it runs.

use std::sync::Arc;

use meridian_config::edge::Edge as EdgeConfig;
use meridian_control_node::reload::Reloads;
use meridian_control_tls::site_tls::SingleEdge;
use tokio_util::sync::CancellationToken;

use crate::control_plane::token_file::Token;
use crate::error::RunError;
use crate::run::certificates::Handle;
use crate::run::{Bound, bind};

/// Like [`crate::run()`], with the configuration of `reloads` and all that it takes over later.
///
/// # Errors
/// As for [`crate::run()`].
pub async fn run_reloading(
    reloads: Arc<Reloads<EdgeConfig>>,
    stop: CancellationToken,
) -> Result<(), RunError> {
    bind(&reloads.running())?.reloaded_by(reloads).serve(stop).await
}

impl Bound {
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
