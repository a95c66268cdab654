//! Watches function files: a saved change takes effect as soon as it loads.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use meridian_control_node::sys;
use tokio::time::sleep;
use tracing::{error, info, warn};

use crate::function_runtime::code_store::{CodeStore, WatchedFile, read_if_changed};
use crate::function_runtime::runtime::Runtime;
use crate::function_runtime::version::short_name;

/// Short, because developers notice a longer wait after they save.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Reloads changed files, forever.
pub async fn watch_function_files(
    code_store: Arc<CodeStore>,
    runtime: Arc<dyn Runtime>,
) -> Option<!> {
    loop {
        for watched in code_store.files() {
            reload_file(&watched, &*runtime).await;
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn reload_file(watched: &Arc<WatchedFile>, runtime: &dyn Runtime) {
    let file = Arc::clone(watched);
    let text = match sys::blocking(move || read_if_changed(&file)).await {
        Ok(Ok(text)) => text,
        Ok(Err(error)) => return warn_once(watched, &error),
        Err(error) => return error!(%error, "cannot check the file of a function"),
    };
    *watched.read_error.lock() = None;
    let Some(text) = text else { return };
    let file = watched.name();
    match watched.try_reload(text, runtime).await {
        None => {}
        Some(Ok(version)) => {
            info!(target: "event", file, version = short_name(&version), "function loaded");
        }
        Some(Err(error)) => {
            warn!(target: "event", file, %error, "function not loaded; the last good one stays active");
        }
    }
}

/// Logs a read error only once: editors replace a file in two steps, so it may be missing briefly.
fn warn_once(watched: &WatchedFile, error: &io::Error) {
    if watched.read_error.lock().replace(error.to_string()).is_none() {
        let file = watched.path.display();
        warn!(target: "event", %file, %error, "cannot read the function; the last good one stays active");
    }
}
