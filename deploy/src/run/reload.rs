//! When a node reads its configuration again: at SIGHUP, and with `watch = true` after a change of the file
//! or of one that it includes.

use std::convert::Infallible;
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

/// Interval of the looks at a watched file.
const LOOK: Duration = Duration::from_secs(1);

/// A node that runs with the configuration in `file`.
///
/// # Errors
/// If the file is invalid.
pub(crate) fn from_file<C: Role + Clone + Send + 'static>(
    file: &Path,
) -> Result<Arc<Reloader<C>>, CommandError> {
    Ok(Reloader::new(load(file)?, Some(file)))
}

/// What is in the file of a node that has just read it. Blocks.
pub(super) fn read<C: Role + Clone + Send + 'static>(reloads: &Reloader<C>) -> Option<Fingerprint> {
    reloads.take_fingerprint(None)
}

/// Reloads when `asked` says so, and when the file has changed while `watches` says that it counts by itself. `read` is
/// what the node has started with. Never completes.
pub(super) async fn follow<C: Role + Clone + Send + 'static>(
    reloads: Arc<Reloader<C>>,
    read: Option<Fingerprint>,
    asked: Arc<Notify>,
    watches: fn(&C) -> bool,
) -> Infallible {
    let mut watched = Watched::new(read);
    loop {
        tokio::select! {
            () = asked.notified() => {
                watched.counts(seen(&reloads, None).await);
                service_manager::reloading();
                reload(&reloads, "SIGHUP").await;
                service_manager::reloaded();
            }
            // Also while the file is not watched: `POST /v1/reload` may change that.
            () = sleep(LOOK) => {
                if reloads.try_inspect(watches) != Some(false)
                    && seen(&reloads, watched.last.clone()).await.is_some_and(|content| watched.saw(content))
                {
                    reload(&reloads, "watch").await;
                }
            }
        }
    }
}

/// What came of it is in the log.
async fn reload<C: Role + Clone + Send + 'static>(reloads: &Arc<Reloader<C>>, by: &str) {
    drop(Arc::clone(reloads).reload_async(by.to_owned()).await);
}

/// What is in the file. `None`: there is none, or it is just being replaced.
async fn seen<C: Role + Clone + Send + 'static>(
    reloads: &Arc<Reloader<C>>,
    last: Option<Fingerprint>,
) -> Option<Fingerprint> {
    let reloads = Arc::clone(reloads);
    sys::blocking(move || reloads.take_fingerprint(last)).await.ok()?
}

/// A file that is looked at again and again. An editor may be writing it: a change counts when two looks have seen
/// the same.
#[derive(Debug)]
pub(crate) struct Watched<T> {
    /// What counts, or was refused.
    known: Option<T>,
    /// What the last look saw.
    pub(crate) last: Option<T>,
}

impl<T: Clone + PartialEq> Watched<T> {
    /// `read` is what the file had when it was loaded.
    pub(crate) fn new(read: Option<T>) -> Self {
        Self { known: read.clone(), last: read }
    }

    /// The node reads it now.
    fn counts(&mut self, content: Option<T>) {
        self.known.clone_from(&content);
        self.last = content;
    }

    /// Whether `content` is a change that counts.
    pub(crate) fn saw(&mut self, content: T) -> bool {
        let is_settled = self.last.as_ref() == Some(&content);
        let is_known = self.known.as_ref().is_none_or(|known| *known == content);
        if is_settled || self.known.is_none() {
            self.known = Some(content.clone());
        }
        self.last = Some(content);
        is_settled && !is_known
    }
}

#[cfg(test)]
mod tests {
    use super::Watched;

    #[test]
    fn a_file_counts_when_it_is_written() {
        let mut watched = Watched { known: None, last: None };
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
            assert_eq!(watched.saw(content), counts, "look {look}: {content}");
        }
    }
}
