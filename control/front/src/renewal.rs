//! Looks after the certificates, session tickets and the seal of a front door.

use std::sync::Arc;
use std::time::Duration;

use meridian_control_node::sys;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::door::Door;

/// How often files are looked at.
const LOOK: Duration = Duration::from_secs(10);

/// Runs until `stop`.
pub(crate) async fn look(door: Arc<Door>, stop: CancellationToken) {
    let forever = async {
        loop {
            sleep(LOOK).await;
            let door = Arc::clone(&door);
            if let Err(error) = sys::blocking(move || renew(&door)).await {
                tracing::error!(%error, "cannot check the certificates for renewal");
            }
        }
    };
    stop.run_until_cancelled(forever).await;
}

/// Reads files.
fn renew(door: &Door) {
    if let Some(ordered) = &door.ordered {
        ordered.refresh();
    }
    if let Some((tls, _)) = &door.tls {
        tls.shown.renew(sys::wall());
        if let Some(ordered) = &door.ordered {
            ordered.show(&tls.shown);
        }
    }
}
