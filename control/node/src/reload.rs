//! Reloads a changed configuration file while the node runs.
//!
//! # Invariants
//! - A file applies completely or not at all: it is validated first, and then either the node
//!   applies it or the previous configuration stays active.
//! - One reload at a time.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderValue, Response, StatusCode};
use meridian_config::file::read_text;
use meridian_config::include::Fingerprint;
use meridian_config::load::{check, parse};
use meridian_config::reload::{Changes, diff_config};
use meridian_config::role::Role;
use meridian_config::violation::Violations;
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use serde_json::Value;
use tracing::{info, warn};

use crate::problem::{self, ProblemBody};
use crate::sys;

/// Max keys named in a log line; the response lists all.
const MAX_LOGGED_KEYS: usize = 20;

/// Applies a configuration to a node: completely or, with an error, not at all. Returns
/// [`ReloadReport::dropped`].
pub type ApplyFn<C> = Box<dyn Fn(&C) -> Result<Vec<Value>, String> + Send>;

pub struct Reloader<C> {
    file: Option<PathBuf>,
    /// Used instead of the content of `file`. The files that it includes do exist.
    text: Option<String>,
    state: Mutex<State<C>>,
    /// Separate from `state`, whose lock a reload holds while it reads files.
    last: Mutex<LastReload>,
}

/// How the file differs from the running configuration, as of the last reload.
#[derive(Default)]
struct LastReload {
    failure: Option<String>,
    /// Keys that need a restart.
    restart: Vec<String>,
}

struct State<C> {
    /// The active configuration.
    running: C,
    /// Applies a configuration to the node; `None` until the node runs.
    node: Option<ApplyFn<C>>,
    /// Applies process-wide settings that cannot fail, such as the log level.
    process: Option<fn(&C)>,
    /// Adds what the node has besides its file.
    complete: Option<CompleteFn<C>>,
}

/// Adds to a configuration what is not in its file.
pub type CompleteFn<C> = Box<dyn Fn(&mut C) + Send>;

impl<C: Role> State<C> {
    fn new(running: C) -> Self {
        Self { running, node: None, process: None, complete: None }
    }
}

/// The keys that a reload changed: the response to `POST /v1/reload`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ReloadReport {
    /// Keys whose new value has taken effect.
    pub applied: Vec<String>,
    /// Keys whose new value takes effect after a restart.
    #[serde(rename = "needs_restart")]
    pub restart: Vec<String>,
    /// What an edge has purged because of changed sites.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dropped: Vec<Value>,
}

/// Why a reload failed. The previous configuration stays active.
#[derive(Debug, thiserror::Error)]
pub enum ReloadError {
    /// The node was configured by command-line arguments.
    #[error("this node runs without a configuration file")]
    NoFile,
    /// The node is still starting.
    #[error("this node is not ready to reload its configuration yet")]
    NotRunning,
    /// The file fails validation.
    #[error("{0}")]
    Violations(#[from] Violations),
    /// Something that the file names cannot be used.
    #[error("{0}")]
    Unusable(String),
}

impl<C> fmt::Debug for Reloader<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloader").field("file", &self.file).finish_non_exhaustive()
    }
}

impl<C: Role + Clone + Send + 'static> Reloader<C> {
    /// Creates a reloader for a node that starts with `running`, read from `file` if it has one.
    pub fn new(running: C, file: Option<&Path>) -> Arc<Self> {
        let state = Mutex::new(State::new(running));
        let last = Mutex::default();
        Arc::new(Self { file: file.map(Path::to_owned), text: None, state, last })
    }

    /// Creates a reloader for a configuration given as `text`, which may include files. Error
    /// messages use `name` as its file name.
    ///
    /// # Errors
    /// If the configuration is invalid.
    pub fn from_text(text: String, name: &Path) -> Result<Arc<Self>, Violations> {
        let state = Mutex::new(State::new(parse(&text, name)?));
        let last = Mutex::default();
        Ok(Arc::new(Self { file: Some(name.to_owned()), text: Some(text), state, last }))
    }

    /// Fingerprints the configuration files, to detect changes. `None` if there is no file, or it
    /// is being replaced. Blocks.
    pub fn take_fingerprint(&self, last: Option<Fingerprint>) -> Option<Fingerprint> {
        match &self.text {
            Some(text) => Some(Fingerprint::from_text(text, self.file()?, last)),
            None => Fingerprint::from_file(self.file()?, last).ok(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State<C>> {
        self.state.lock()
    }

    /// The path of the configuration file.
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// The active configuration. Waits for a reload in progress.
    pub fn running(&self) -> C {
        self.state().running.clone()
    }

    /// Reads a value from the active configuration; `None` during a reload.
    pub fn try_inspect<T>(&self, read: impl FnOnce(&C) -> T) -> Option<T> {
        self.state.try_lock().map(|state| read(&state.running))
    }

    /// Sets the function that applies each reloaded configuration to the node.
    pub fn set_handler(&self, node: impl Fn(&C) -> Result<(), String> + Send + 'static) {
        self.set_reporting_handler(Box::new(move |config: &C| node(config).map(|()| Vec::new())));
    }

    /// Like [`Self::set_handler`], for a node with a cache.
    pub fn set_reporting_handler(&self, node: ApplyFn<C>) {
        self.state().node = Some(node);
    }

    /// Applies `complete` to the active configuration, and to each reloaded one.
    pub fn set_completion(&self, complete: CompleteFn<C>) {
        let mut state = self.state();
        complete(&mut state.running);
        state.complete = Some(complete);
    }

    /// Sets a function that runs after the node has applied a configuration.
    pub fn set_process_hook(&self, process: fn(&C)) {
        self.state().process = Some(process);
    }

    /// Reads the file, and applies the changes. `by` names the trigger, for the log. Blocks.
    ///
    /// # Errors
    /// If the file cannot be applied. The previous configuration then stays active.
    pub fn reload(&self, by: &str) -> Result<ReloadReport, ReloadError> {
        let outcome = self.reload_and_record();
        match &outcome {
            Ok(ReloadReport { applied, restart, .. }) => {
                info!(target: "event", by, changed = format_keys(applied), "configuration reloaded");
                if !restart.is_empty() {
                    warn!(target: "event", keys = format_keys(restart), "a restart is needed for changed keys");
                }
            }
            Err(ReloadError::Violations(found)) => {
                for violation in found {
                    warn!(target: "event", by, %violation, "configuration not reloaded; the previous one stays active");
                }
            }
            Err(error) => {
                warn!(target: "event", by, %error, "configuration not reloaded; the previous one stays active");
            }
        }
        outcome
    }

    /// Like [`Self::reload`], on a thread for blocking work.
    ///
    /// # Errors
    /// As for [`Self::reload`].
    pub async fn reload_async(self: Arc<Self>, by: String) -> Result<ReloadReport, ReloadError> {
        let reloading = sys::blocking(move || self.reload(&by)).await;
        reloading.unwrap_or_else(|panicked| Err(ReloadError::Unusable(panicked.to_string())))
    }

    /// Codes and messages for the node's status, while its active configuration differs from its
    /// file.
    pub fn problems(&self) -> Vec<(&'static str, String)> {
        let last = self.last.lock();
        let failure = last.failure.iter().map(|why| {
            ("reload_failed", format!("the previous configuration stays active: {why}"))
        });
        let restart = (!last.restart.is_empty()).then(|| {
            ("restart_needed", format!("restart it to apply {}", format_keys(&last.restart)))
        });
        failure.chain(restart).collect()
    }

    fn reload_and_record(&self) -> Result<ReloadReport, ReloadError> {
        let file = self.file.as_ref().ok_or(ReloadError::NoFile)?;
        let mut state = self.state();
        let outcome = self.apply_file(file, &mut state);
        let mut last = self.last.lock();
        match &outcome {
            Ok(done) => *last = LastReload { failure: None, restart: done.restart.clone() },
            // Without the values: a token of scope `read` must not reveal secrets.
            Err(ReloadError::Violations(found)) => {
                let found = found.iter().take(MAX_LOGGED_KEYS).map(|one| {
                    let mut one = one.clone();
                    one.value = None;
                    one.to_string()
                });
                last.failure = Some(found.collect::<Vec<_>>().join("; "));
            }
            Err(error) => last.failure = Some(error.to_string()),
        }
        outcome
    }

    fn apply_file(&self, file: &Path, state: &mut State<C>) -> Result<ReloadReport, ReloadError> {
        let text = self.text.clone().map_or_else(|| read_text(file), Ok)?;
        let mut wanted: C = parse(&text, file)?;
        if let Some(complete) = &state.complete {
            complete(&mut wanted);
        }
        let changes = diff_config(&state.running, wanted);
        let changes = changes.map_err(|error| ReloadError::Unusable(error.to_string()))?;
        let Changes { effective, applied, restart } = changes;
        if !restart.is_empty() {
            // The applied changes must be valid together with the keys that keep their old values.
            check(
                &effective,
                &format!("{} without the changes that need a restart", file.display()),
            )?;
        }
        let apply = state.node.as_ref().ok_or(ReloadError::NotRunning)?;
        let dropped = apply(&effective).map_err(ReloadError::Unusable)?;
        if let Some(process) = state.process {
            process(&effective);
        }
        state.running = effective;
        Ok(ReloadReport { applied, restart, dropped })
    }
}

/// The response to `POST /v1/reload`, for all roles.
pub fn build_reload_response<B: From<Bytes>>(
    outcome: Result<ReloadReport, ReloadError>,
) -> Response<B> {
    let reloaded = match outcome {
        Ok(reloaded) => serde_json::to_vec(&reloaded).unwrap_or_default(),
        Err(error) => return error_response(&error).map(B::from),
    };
    let mut response = Response::new(Bytes::from(reloaded).into());
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// A problem document that lists all violations in the file.
#[derive(Serialize)]
struct RejectionBody<'a> {
    #[serde(flatten)]
    problem: ProblemBody<'a>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    violations: Vec<ViolationBody<'a>>,
}

#[derive(Serialize)]
struct ViolationBody<'a> {
    key: &'a str,
    value: Option<&'a str>,
    rule: String,
}

fn error_response(error: &ReloadError) -> Response<Bytes> {
    let (status, code) = match error {
        ReloadError::NoFile => (StatusCode::NOT_IMPLEMENTED, "not_offered"),
        ReloadError::NotRunning => (StatusCode::SERVICE_UNAVAILABLE, "not_ready"),
        ReloadError::Violations(_) | ReloadError::Unusable(_) => {
            (StatusCode::UNPROCESSABLE_ENTITY, "invalid_value")
        }
    };
    let (detail, violations) = match error {
        ReloadError::Violations(found) => {
            let bodies = found.iter().map(|one| ViolationBody {
                key: &one.key,
                value: one.value.as_deref(),
                rule: match (one.line, one.is_included) {
                    (Some(line), true) => format!("{} (line {line} of {})", one.rule, one.file),
                    (Some(line), false) => format!("{} (line {line})", one.rule),
                    (None, true) => format!("{} (in {})", one.rule, one.file),
                    (None, false) => one.rule.clone(),
                },
            });
            ("the file is not valid: see violations".to_owned(), bodies.collect())
        }
        error => (error.to_string(), Vec::new()),
    };
    let problem = ProblemBody::new(status, code, &detail);
    problem::response(status, &RejectionBody { problem, violations })
}

/// The first keys, and how many more there are.
fn format_keys(keys: &[String]) -> String {
    let first = keys.iter().take(MAX_LOGGED_KEYS).map(String::as_str).collect::<Vec<_>>().join(" ");
    match keys.len().saturating_sub(MAX_LOGGED_KEYS) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;
    use std::sync::Arc;

    use meridian_config::load::load;
    use meridian_config::origin::Origin;
    use parking_lot::Mutex;

    use super::{ReloadError, Reloader};

    const ORIGIN: &str =
        "name = 'o'\nregion = 'iad'\nlisten = '127.0.0.1:1'\nadmin = '127.0.0.1:2'\n";

    fn write(file: &Path, more: &str) {
        fs::write(file, format!("{ORIGIN}{more}")).unwrap();
    }

    #[test]
    fn a_file_counts_whole_or_not_at_all() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("origin.toml");
        write(&file, "[content]\nsample = true");
        let first: Origin = load(&file).unwrap();
        let reloads = Reloader::new(first.clone(), Some(&file));
        assert!(matches!(reloads.reload("test"), Err(ReloadError::NotRunning)));
        let taken: Arc<Mutex<Vec<Origin>>> = Arc::default();
        let seen = Arc::clone(&taken);
        reloads.set_handler(move |config| {
            if config.content.folder.is_some() {
                return Err("no such folder".to_owned());
            }
            seen.lock().push(config.clone());
            Ok(())
        });
        let reload = |more: &str| {
            write(&file, more);
            reloads.reload("test")
        };
        let broken = reload("[content]\nsample = true\n[limits]\nmax_held = 0\nmax_faults = 0");
        let Err(ReloadError::Violations(found)) = broken else { panic!("{broken:?}") };
        assert!(found.iter().count() > 1, "{found}");
        let unusable = reload("[content]\nfolder = 'f'").unwrap_err();
        assert_eq!(unusable.to_string(), "no such folder");
        assert_eq!(reloads.running(), first);
        assert!(taken.lock().is_empty());

        let rule = "[[rule]]\npath = '/*'\ncache_control = 'no-store'\n";
        let limits = "[limits]\nmax_held = 7\n";
        let reloaded = reload(&format!("{rule}{limits}[content]\nsample = true")).unwrap();
        assert_eq!((reloaded.applied, reloaded.restart.len()), (vec!["rule".to_owned()], 1));
        let now = reloads.running();
        assert_eq!((now.rule.len(), &now.limits), (1, &first.limits));
        assert_eq!(*taken.lock(), [now]);
    }
}
