//! Looks at files with code: what is saved counts as soon as it can be loaded.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use meridian_control_node::sys;
use tokio::time::sleep;
use tracing::{error, info, warn};

use crate::functions::runtime::Runtime;
use crate::functions::shelf::{Saved, Shelf, content};
use crate::functions::version::short;

/// Interval of the looks: people notice a longer wait after they save.
const LOOK: Duration = Duration::from_millis(250);

/// Takes over what is saved, forever.
pub(crate) async fn watch(shelf: Arc<Shelf>, runtime: Arc<dyn Runtime>) -> Option<Infallible> {
    loop {
        for saved in shelf.files() {
            look(&saved, &*runtime).await;
        }
        sleep(LOOK).await;
    }
}

async fn look(saved: &Arc<Saved>, runtime: &dyn Runtime) {
    let file = Arc::clone(saved);
    let text = match sys::blocking(move || content(&file)).await {
        Ok(Ok(text)) => text,
        Ok(Err(error)) => return warn_once(saved, &error),
        Err(error) => return error!(%error, "cannot check the file of a function"),
    };
    *saved.unreadable.lock() = None;
    let Some(text) = text else { return };
    let file = saved.name();
    match saved.look(text, runtime).await {
        None => {}
        Some(Ok(version)) => {
            info!(target: "event", file, version = short(&version), "function loaded");
        }
        Some(Err(error)) => {
            warn!(target: "event", file, %error, "function not loaded; the last good one stays active");
        }
    }
}

/// Editors replace a file in two steps, so that it may be missing for a moment: that is said, too, but once.
fn warn_once(saved: &Saved, error: &io::Error) {
    if saved.unreadable.lock().replace(error.to_string()).is_none() {
        let file = saved.path.display();
        warn!(target: "event", %file, %error, "cannot read the function; the last good one stays active");
    }
}
