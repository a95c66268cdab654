//! Reloads a node's configuration on SIGHUP and, with `watch = true`, when the file or an included
//! file changes.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use meridian_config::include::Fingerprint;
use meridian_config::load::load;
use meridian_config::role::Role;
use meridian_control_node::reload::Reloader;
use meridian_control_node::sys;
use meridian_support::debounce::Debouncer;
use meridian_support::error::CommandError;
use meridian_support::service_manager;
use tokio::sync::Notify;
use tokio::time::sleep;

/// Poll interval for a watched file.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Loads a node's configuration from `file`.
///
/// # Errors
/// If the file is invalid.
pub(crate) fn load_config<C: Role + Clone + Send + 'static>(
    file: &Path,
) -> Result<Arc<Reloader<C>>, CommandError> {
    Ok(Reloader::new(load(file)?, Some(file)))
}

/// The fingerprint of the configuration file that was just loaded. Blocks.
pub(super) fn fingerprint_blocking<C: Role + Clone + Send + 'static>(
    reloader: &Reloader<C>,
) -> Option<Fingerprint> {
    reloader.take_fingerprint(None)
}

/// Reloads when `sighup` is notified, and when the file changes while `is_watched` returns true.
/// `initial` is the fingerprint at startup. Never completes.
pub(super) async fn reload_loop<C: Role + Clone + Send + 'static>(
    reloader: Arc<Reloader<C>>,
    initial: Option<Fingerprint>,
    sighup: Arc<Notify>,
    is_watched: fn(&C) -> bool,
) -> ! {
    let mut debouncer = Debouncer::new(initial);
    loop {
        tokio::select! {
            () = sighup.notified() => {
                debouncer.mark_loaded(read_fingerprint(&reloader, None).await);
                service_manager::notify_reloading();
                reload(&reloader, "SIGHUP").await;
                service_manager::notify_reloaded();
            }
            // Keeps ticking while the file is not watched: `POST /v1/reload` may turn `watch` on.
            () = sleep(POLL_INTERVAL) => {
                if reloader.try_inspect(is_watched) != Some(false)
                    && read_fingerprint(&reloader, debouncer.last.clone()).await.is_some_and(|content| debouncer.observe(content))
                {
                    reload(&reloader, "watch").await;
                }
            }
        }
    }
}

/// Reloads the configuration. The result is only logged.
async fn reload<C: Role + Clone + Send + 'static>(reloader: &Arc<Reloader<C>>, trigger: &str) {
    drop(Arc::clone(reloader).reload_async(trigger.to_owned()).await);
}

/// The current fingerprint of the file; `None` if there is no file, or it is being replaced.
async fn read_fingerprint<C: Role + Clone + Send + 'static>(
    reloader: &Arc<Reloader<C>>,
    last: Option<Fingerprint>,
) -> Option<Fingerprint> {
    let reloader = Arc::clone(reloader);
    sys::blocking(move || reloader.take_fingerprint(last)).await.ok()?
}
