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
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::error::CommandError;
use crate::service_manager;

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

/// Debounces changes of a polled file. An editor may still be writing it, so a change is reported
/// only after two consecutive polls see the same content.
#[derive(Debug)]
pub(crate) struct Debouncer<T> {
    /// The content that was last loaded or rejected.
    loaded: Option<T>,
    /// The content at the last poll.
    pub(crate) last: Option<T>,
}

impl<T: Clone + PartialEq> Debouncer<T> {
    /// `initial` is the content that the node was started with.
    pub(crate) fn new(initial: Option<T>) -> Self {
        Self { loaded: initial.clone(), last: initial }
    }

    /// Records that the node is loading `content` now.
    fn mark_loaded(&mut self, content: Option<T>) {
        self.loaded.clone_from(&content);
        self.last = content;
    }

    /// Records a poll. Returns whether `content` is a stable change that should be loaded.
    pub(crate) fn observe(&mut self, content: T) -> bool {
        let is_stable = self.last.as_ref() == Some(&content);
        let is_loaded = self.loaded.as_ref().is_none_or(|loaded| *loaded == content);
        if is_stable || self.loaded.is_none() {
            self.loaded = Some(content.clone());
        }
        self.last = Some(content);
        is_stable && !is_loaded
    }
}

#[cfg(test)]
mod tests {
    use super::Debouncer;

    #[test]
    fn a_file_counts_when_it_is_written() {
        let mut watched = Debouncer { loaded: None, last: None };
        let looks = [
            ("one", false), // what the node has started with
            ("one", false),
            ("two: ha", false), // an editor writes
            ("two: half", false),
            ("two: half", true),
            ("two: half", false),
            ("three", false),
            ("two: half", false), // taken back
            ("two: half", false),
            ("", false),
            ("", true), // refused, which is said once
            ("", false),
        ];
        for (look, (content, counts)) in looks.into_iter().enumerate() {
            assert_eq!(watched.observe(content), counts, "look {look}: {content}");
        }
    }
}
