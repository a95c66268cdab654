//! Regularly removes purged responses from the store, so that their purges can be forgotten.
//!
//! No request waits for this: a purged response is unusable from the moment of its purge. A sweep
//! reads every stored response, so it runs rarely, or when visitors have caused
//! many invalidations. Only then does it include the disk.

use std::sync::Arc;
use std::time::Duration;

use meridian_control_node::sys;
use meridian_edge_base::error::RunError;
use meridian_edge_proxy::state::Edge;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::debug;

/// Sweeping a million responses takes a second.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// How often the number of invalidations is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Sweeper(pub(crate) Arc<Edge>);

impl Sweeper {
    /// # Errors
    /// If a sweep panics.
    pub(crate) async fn run(self, stop: CancellationToken) -> Result<(), RunError> {
        let urgent = async {
            stop.run_until_cancelled(self.sweep_invalidations(&stop)).await.unwrap_or(Ok(()))
        };
        tokio::try_join!(self.sweep_regularly(&stop), urgent).map(drop)
    }

    /// Removes invalidations before they fill their table, forever.
    async fn sweep_invalidations(&self, stop: &CancellationToken) -> Result<(), RunError> {
        loop {
            sleep(sys::align_period(CHECK_INTERVAL)).await;
            if self.0.epochs.selector_count() == 0 {
                continue;
            }
            let edge = Arc::clone(&self.0);
            let is_urgent = sys::blocking(move || {
                edge.disk.iter().for_each(|disk| disk.sweep_if_due());
                edge.epochs.is_sweep_urgent(edge.store.oldest_persisted_stamp())
            });
            if is_urgent.await.map_err(|error| RunError::Panicked(error.to_string()))? {
                self.0.sweep(stop.clone()).await?;
            }
        }
    }

    async fn sweep_regularly(&self, stop: &CancellationToken) -> Result<(), RunError> {
        let mut last_swept = (0, None);
        while stop.run_until_cancelled(sleep(SWEEP_INTERVAL)).await.is_some() {
            let epochs = &self.0.epochs;
            let state = (epochs.current(), self.0.store.oldest_persisted_stamp());
            // Purged responses on disk are only removed with their file, so another sweep would not
            // help.
            let waits_for_disk = state.1.is_some();
            if state == last_swept && (waits_for_disk || epochs.selector_count() == 0) {
                continue;
            }
            let dropped = self.0.sweep(stop.clone()).await?;
            debug!(dropped, selectors = epochs.selector_count(), "swept the cache");
            last_swept = state;
        }
        Ok(())
    }
}
