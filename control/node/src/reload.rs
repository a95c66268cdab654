//! Takes over a changed configuration file while the node runs.
//!
//! # Invariants
//! - A file counts as a whole or not at all: it is checked first, and then the node takes it, or the last one goes on.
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
use meridian_config::renamed::respell_reloaded;
use meridian_config::role::Role;
use meridian_config::violation::Violations;
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use tracing::{info, warn};

use crate::problem::{self, Members};
use crate::sys;

/// Keys that a line of the log names; the answer has all.
const LOGGED: usize = 20;

/// Makes a node use a configuration, all of it or, with an error, nothing.
pub type Take<C> = Box<dyn Fn(&C) -> Result<(), String> + Send>;

/// See the module.
pub struct Reloads<C> {
    file: Option<PathBuf>,
    /// Takes the place of the content of `file`, and includes the files that do exist.
    text: Option<String>,
    state: Mutex<State<C>>,
    /// Has its own lock, because a reload holds the other one while it reads files.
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
    /// What counts now.
    running: C,
    /// The node; `None` until it runs.
    node: Option<Take<C>>,
    /// What cannot fail, such as the level of the log.
    process: Option<fn(&C)>,
}

/// What a reload has changed, as `POST /v1/reload` answers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Reloaded {
    /// Keys whose new value counts.
    pub applied: Vec<String>,
    /// Keys whose new value counts after a restart.
    #[serde(rename = "needs_restart")]
    pub restart: Vec<String>,
}

/// Why the last configuration goes on.
#[derive(Debug, thiserror::Error)]
pub enum ReloadError {
    /// It was made from arguments.
    #[error("this node runs without a configuration file")]
    NoFile,
    /// It is starting.
    #[error("this node is not ready to reload its configuration yet")]
    NotRunning,
    /// The file breaks rules.
    #[error("{0}")]
    Violations(#[from] Violations),
    /// Something that the file names cannot be used.
    #[error("{0}")]
    Unusable(String),
}

impl<C> fmt::Debug for Reloads<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reloads").field("file", &self.file).finish_non_exhaustive()
    }
}

impl<C: Role + Clone + Send + 'static> Reloads<C> {
    /// For a node that starts with `running`, from `file` if it has one.
    pub fn new(running: C, file: Option<&Path>) -> Arc<Self> {
        let state = State { running, node: None, process: None };
        let (state, last) = (Mutex::new(state), Mutex::default());
        Arc::new(Self { file: file.map(Path::to_owned), text: None, state, last })
    }

    /// For a node whose configuration is `text` with the files that it includes. Errors call it `name`.
    ///
    /// # Errors
    /// If it is invalid.
    pub fn of_text(text: String, name: &Path) -> Result<Arc<Self>, Violations> {
        let state = State { running: parse(&text, name)?, node: None, process: None };
        let (state, last) = (Mutex::new(state), Mutex::default());
        Ok(Arc::new(Self { file: Some(name.to_owned()), text: Some(text), state, last }))
    }

    /// Tells changes of its files. `None`: there is no file, or it is just being replaced. Blocks.
    pub fn take_fingerprint(&self, last: Option<Fingerprint>) -> Option<Fingerprint> {
        match &self.text {
            Some(text) => Some(Fingerprint::from_text(text, self.file()?, last)),
            None => Fingerprint::from_file(self.file()?, last).ok(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State<C>> {
        self.state.lock()
    }

    /// The file.
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref()
    }

    /// The configuration that counts now. Waits for a reload.
    pub fn running(&self) -> C {
        self.state().running.clone()
    }

    /// Something of the configuration that counts now; `None` while another one is taken over.
    pub fn look<T>(&self, at: impl FnOnce(&C) -> T) -> Option<T> {
        self.state.try_lock().map(|state| at(&state.running))
    }

    /// `node` takes each configuration from now on.
    pub fn taken_by(&self, node: impl Fn(&C) -> Result<(), String> + Send + 'static) {
        self.state().node = Some(Box::new(node));
    }

    /// `process` takes each configuration that the node has taken.
    pub fn then(&self, process: fn(&C)) {
        self.state().process = Some(process);
    }

    /// Reads the file, and applies what has changed. `by` is the cause, for the log. Blocks.
    ///
    /// # Errors
    /// Why nothing has changed.
    pub fn reload(&self, by: &str) -> Result<Reloaded, ReloadError> {
        let outcome = self.reloaded();
        match &outcome {
            Ok(Reloaded { applied, restart }) => {
                info!(target: "event", by, changed = listed(applied), "configuration reloaded");
                if !restart.is_empty() {
                    warn!(target: "event", keys = listed(restart), "a restart is needed for changed keys");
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

    /// The same on a thread for blocking work.
    ///
    /// # Errors
    /// As for [`Self::reload`].
    pub async fn reload_apart(self: Arc<Self>, by: String) -> Result<Reloaded, ReloadError> {
        let reloading = sys::blocking(move || self.reload(&by)).await;
        reloading.unwrap_or_else(|panicked| Err(ReloadError::Unusable(panicked.to_string())))
    }

    /// Codes and messages for the status of the node, while it does not run with its file.
    pub fn problems(&self) -> Vec<(&'static str, String)> {
        let last = self.last.lock();
        let failure = last.failure.iter().map(|why| {
            ("reload_failed", format!("the previous configuration stays active: {why}"))
        });
        let restart = (!last.restart.is_empty())
            .then(|| ("restart_needed", format!("restart it to apply {}", listed(&last.restart))));
        failure.chain(restart).collect()
    }

    fn reloaded(&self) -> Result<Reloaded, ReloadError> {
        let file = self.file.as_ref().ok_or(ReloadError::NoFile)?;
        let mut state = self.state();
        let outcome = self.apply_file(file, &mut state);
        let mut last = self.last.lock();
        match &outcome {
            Ok(done) => *last = LastReload { failure: None, restart: done.restart.clone() },
            // Without the values: reading the status may need no token.
            Err(ReloadError::Violations(found)) => {
                let found = found.iter().take(LOGGED).map(|one| {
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

    fn apply_file(&self, file: &Path, state: &mut State<C>) -> Result<Reloaded, ReloadError> {
        let text = self.text.clone().map_or_else(|| read_text(file), Ok)?;
        let wanted: C = parse(&text, file)?;
        let changes = diff_config(&state.running, wanted);
        let changes = changes.map_err(|error| ReloadError::Unusable(error.to_string()))?;
        let Changes { effective, mut applied, mut restart } = changes;
        respell_reloaded(&mut applied, &text);
        respell_reloaded(&mut restart, &text);
        if !restart.is_empty() {
            // The rest has to fit what stays as it was.
            check(&effective, &format!("{} without the changes that need a restart", file.display()))?;
        }
        let take = state.node.as_ref().ok_or(ReloadError::NotRunning)?;
        take(&effective).map_err(ReloadError::Unusable)?;
        if let Some(process) = state.process {
            process(&effective);
        }
        state.running = effective;
        Ok(Reloaded { applied, restart })
    }
}

/// The answer to `POST /v1/reload`, for all roles.
pub fn answer<B: From<Bytes>>(outcome: Result<Reloaded, ReloadError>) -> Response<B> {
    let reloaded = match outcome {
        Ok(reloaded) => serde_json::to_vec(&reloaded).unwrap_or_default(),
        Err(error) => return refusal(&error).map(B::from),
    };
    let mut response = Response::new(Bytes::from(reloaded).into());
    let fields = response.headers_mut();
    fields.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    fields.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// A problem with all violations of the file.
#[derive(Serialize)]
struct Refused<'a> {
    #[serde(flatten)]
    problem: Members<'a>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    violations: Vec<Broken<'a>>,
}

#[derive(Serialize)]
struct Broken<'a> {
    key: &'a str,
    value: Option<&'a str>,
    rule: String,
}

fn refusal(error: &ReloadError) -> Response<Bytes> {
    let (status, code) = match error {
        ReloadError::NoFile => (StatusCode::NOT_IMPLEMENTED, "not_offered"),
        ReloadError::NotRunning => (StatusCode::SERVICE_UNAVAILABLE, "not_ready"),
        ReloadError::Violations(_) | ReloadError::Unusable(_) => {
            (StatusCode::UNPROCESSABLE_ENTITY, "invalid_value")
        }
    };
    let (detail, violations) = match error {
        ReloadError::Violations(found) => {
            let broken = found.iter().map(|one| Broken {
                key: &one.key,
                value: one.value.as_deref(),
                rule: match (one.line, one.is_included) {
                    (Some(line), true) => format!("{} (line {line} of {})", one.rule, one.file),
                    (Some(line), false) => format!("{} (line {line})", one.rule),
                    (None, true) => format!("{} (in {})", one.rule, one.file),
                    (None, false) => one.rule.clone(),
                },
            });
            ("the file is not valid: see violations".to_owned(), broken.collect())
        }
        error => (error.to_string(), Vec::new()),
    };
    let problem = Members::new(status, code, &detail);
    problem::response(status, &Refused { problem, violations })
}

/// The first keys, and how many more there are.
fn listed(keys: &[String]) -> String {
    let first = keys.iter().take(LOGGED).map(String::as_str).collect::<Vec<_>>().join(" ");
    match keys.len().saturating_sub(LOGGED) {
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

    use super::{ReloadError, Reloads};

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
        let reloads = Reloads::new(first.clone(), Some(&file));
        assert!(matches!(reloads.reload("test"), Err(ReloadError::NotRunning)));
        let taken: Arc<Mutex<Vec<Origin>>> = Arc::default();
        let seen = Arc::clone(&taken);
        reloads.taken_by(move |config| {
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
