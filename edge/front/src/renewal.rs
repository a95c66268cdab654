//! Periodically refreshes the certificates, session ticket keys and encryption keys of a front
//! door.

use std::sync::Arc;
use std::time::Duration;

use meridian_control_node::sys;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::state::FrontState;

/// How often the files are checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until `stop`.
pub(crate) async fn run_renewal(front: Arc<FrontState>, stop: CancellationToken) {
    let forever = async {
        loop {
            sleep(CHECK_INTERVAL).await;
            let front = Arc::clone(&front);
            if let Err(error) = sys::blocking(move || renew(&front)).await {
                tracing::error!(%error, "cannot check the certificates for renewal");
            }
        }
    };
    stop.run_until_cancelled(forever).await;
}

/// Blocks on file I/O.
fn renew(front: &FrontState) {
    if let Some(acme) = &front.acme {
        acme.reload_keys();
    }
    if let Some((tls, _)) = &front.tls {
        tls.certs.renew(sys::wall());
        if let Some(acme) = &front.acme {
            acme.install(&tls.certs);
        }
    }
}
