//! Regularly removes purged responses from the store, so that their purges can be forgotten.
//!
//! No request waits for this: a purged response is unusable from the moment of its purge. A sweep
//! reads every stored response, so it runs rarely (`purge.sweep_pause`).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::error::RunError;
use crate::state::Edge;

/// See the module.
pub(crate) struct Sweeper(pub(crate) Arc<Edge>);

impl Sweeper {
    /// # Errors
    /// If a sweep panics.
    pub(crate) async fn run(
        self,
        pause: Duration,
        stop: CancellationToken,
    ) -> Result<(), RunError> {
        let mut swept = (0, None);
        while stop.run_until_cancelled(sleep(pause)).await.is_some() {
            let epochs = &self.0.epochs;
            let now = (epochs.current(), self.0.store.oldest_behind());
            // What purges concern on disk goes with its file, however often the store is swept.
            let waits_for_disk = now.1.is_some();
            if now == swept && (waits_for_disk || epochs.selectors() == 0) {
                continue;
            }
            let dropped = self.0.sweep(stop.clone()).await?;
            debug!(dropped, selectors = epochs.selectors(), "swept the cache");
            swept = now;
        }
        Ok(())
    }
}
