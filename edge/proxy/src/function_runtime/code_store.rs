//! The function code that this edge has: from the control plane, and from files that it watches.
//!
//! # Invariants
//! - Code is named by its content hash, so the meaning of a name never changes.
//! - Only files that the configuration of this edge names are read.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use arc_swap::ArcSwap;
use meridian_config::text::read_text_file;
use meridian_config::units::{CODE_PREFIX, CodeName};
use meridian_control_node::sys;
use meridian_edge_function::call::ScriptError;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Notify;

use crate::function_runtime::activity::FunctionActivity;
use crate::function_runtime::code_parts::{MAX_CODE_SIZE, join_parts, list_parts};
use crate::function_runtime::runtime::Runtime;
use crate::function_runtime::version::{SourceCode, short_name};

/// Replaces code whose parts cannot be joined, which then fails like any code that does not load.
const INVALID_PARTS: &str = "throw new Error('the parts of this code are invalid, or exceed 5MiB')";
/// A larger file is read again only if its size or modification time has changed.
const SMALL_FILE: u64 = 64 << 10;

/// Why code cannot be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CodeError {
    pub message: String,
    pub line: Option<u32>,
    pub column: Option<u32>,
}

impl fmt::Display for CodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(line) = self.line {
            write!(f, "{line}:{}: ", self.column.unwrap_or(1))?;
        }
        f.write_str(&self.message)
    }
}

impl From<ScriptError> for CodeError {
    fn from(ScriptError { message, position }: ScriptError) -> Self {
        let location = position.as_ref().map(|position| (position.line, position.column));
        Self {
            message,
            line: location.map(|location| location.0),
            column: location.map(|location| location.1),
        }
    }
}

#[derive(Default)]
pub struct CodeStore {
    state: Mutex<State>,
    queued: Notify,
    files: ArcSwap<BTreeMap<PathBuf, Arc<WatchedFile>>>,
}

#[derive(Default)]
struct State {
    received: BTreeMap<CodeName, Arc<str>>,
    /// Code assembled from its parts, while it is in use or was assembled last.
    assembled: BTreeMap<CodeName, Arc<str>>,
    /// Code that is being loaded in the background, with its site.
    loading: BTreeMap<CodeName, String>,
    /// The result of each load attempt; `None`: it loaded.
    load_results: BTreeMap<CodeName, Option<CodeError>>,
    activity: BTreeMap<String, Arc<FunctionActivity>>,
    rejected: BTreeMap<String, RejectedUpdate>,
}

/// A site update that was not applied because of its function.
#[derive(Debug, Clone, PartialEq)]
pub struct RejectedUpdate {
    pub code: CodeName,
    /// `None`: the code has not arrived yet.
    pub error: Option<CodeError>,
    /// The site, as the control plane sent it.
    pub site: Value,
}

/// A watched file with function code.
pub struct WatchedFile {
    pub path: PathBuf,
    /// The last content that loaded, or else the initial one.
    pub(crate) source_code: ArcSwap<SourceCode>,
    /// The current content of the file and its error, if it does not load.
    rejected: Mutex<Option<(CodeName, CodeError)>>,
    /// The hash of the content that was checked last.
    last_checked: Mutex<Option<CodeName>>,
    /// Why the last read of the file failed.
    pub(crate) read_error: Mutex<Option<String>>,
    /// The size and modification time at the last read.
    modified: Mutex<Option<(u64, SystemTime)>>,
    /// The logs of the sites that use it.
    pub(crate) activity: Mutex<BTreeMap<String, Arc<FunctionActivity>>>,
}

/// A hint to append to a syntax error of `file`, if its extension shows that it is not plain
/// JavaScript.
pub fn suggest_bundling(file: &str, message: &str) -> String {
    if !message.starts_with("SyntaxError") {
        return String::new();
    }
    let language = match file.rsplit('.').next().unwrap_or_default().to_ascii_lowercase().as_str() {
        "ts" | "mts" | "cts" | "tsx" => "TypeScript",
        "jsx" => "JSX",
        _ => return String::new(),
    };
    format!(
        "; {language} must be compiled first: npx esbuild {file:?} --bundle --format=esm \
         --outfile=function.js"
    )
}

fn log_load_error(activity: &FunctionActivity, code: &CodeName, error: &CodeError) {
    activity.push_line(
        short_name(code),
        format!("error: not loaded: {error}"),
        UNIX_EPOCH + sys::wall(),
    );
}

fn read_source(path: &Path) -> io::Result<SourceCode> {
    read_text_file(path, MAX_CODE_SIZE)
        .map(|source_code| SourceCode::new(&source_code))
        .map_err(io::Error::other)
}

impl WatchedFile {
    pub(crate) fn name(&self) -> String {
        let name = self.path.file_name().map(|name| name.to_string_lossy().into_owned());
        name.unwrap_or_default()
    }

    /// The current content of the file and its error, if it does not load.
    pub fn rejected_code(&self) -> Option<(CodeName, CodeError)> {
        self.rejected.lock().clone()
    }

    /// Why the file cannot be read or loaded, for the status.
    pub(crate) fn describe_error(&self) -> Option<String> {
        let read_error = self.read_error.lock().clone();
        let reason = read_error.or_else(|| Some(self.rejected_code()?.1.to_string()))?;
        Some(format!("{} cannot be loaded: {reason}", self.name()))
    }

    /// Switches to `source_code` if it loads. `None`: nothing has changed since the last check.
    ///
    /// # Errors
    /// Why it cannot be loaded.
    pub(crate) async fn try_reload(
        &self,
        source_code: SourceCode,
        runtime: &dyn Runtime,
    ) -> Option<Result<CodeName, CodeError>> {
        if source_code.source.trim().is_empty() {
            return None; // an editor is still writing the file
        }
        let name = source_code.name.clone();
        if self.last_checked.lock().replace(name.clone()).is_some_and(|last| last == name) {
            return None;
        }
        let mut loaded = runtime
            .check(&source_code.to_function_code("", &self.name(), None))
            .await
            .map_err(CodeError::from);
        if let Err(error) = &mut loaded {
            error.message += &suggest_bundling(&self.name(), &error.message);
            self.activity
                .lock()
                .values()
                .for_each(|activity| log_load_error(activity, &name, error));
        }
        *self.rejected.lock() = loaded.clone().err().map(|error| (name.clone(), error));
        if loaded.is_ok() {
            self.source_code.store(Arc::new(source_code));
        }
        Some(loaded.map(|()| name))
    }
}

impl State {
    /// The parts of an index; empty for ordinary code. `None`: something has not arrived.
    fn find_parts(&self, name: &CodeName) -> Option<Vec<Arc<str>>> {
        list_parts(self.received.get(name)?)
            .iter()
            .map(|part| self.received.get(part).cloned())
            .collect()
    }
}

impl CodeStore {
    /// Creates a store with the files that the configuration names. Blocks. An unreadable file is
    /// treated as empty, and is checked again later.
    pub fn with_files<'f>(files: impl IntoIterator<Item = &'f PathBuf>) -> Self {
        let store = Self::default();
        store.set_files(files);
        store
    }

    /// Replaces the set of watched files. Blocks.
    pub fn set_files<'f>(&self, files: impl IntoIterator<Item = &'f PathBuf>) {
        let existing = self.files.load();
        let watched = files.into_iter().map(|path| {
            if let Some(existing) = existing.get(path) {
                return (path.clone(), Arc::clone(existing));
            }
            let source_code = read_source(path).unwrap_or_else(|_unreadable| SourceCode::new(""));
            let source_code = ArcSwap::from_pointee(source_code);
            let rejected = Mutex::default();
            let last_checked = Mutex::default();
            let read_error = Mutex::default();
            let modified = Mutex::default();
            let activity = Mutex::default();
            let watched = WatchedFile {
                path: path.clone(),
                source_code,
                rejected,
                last_checked,
                read_error,
                modified,
                activity,
            };
            (path.clone(), Arc::new(watched))
        });
        self.files.store(Arc::new(watched.collect()));
    }

    /// All files, to be watched.
    pub fn files(&self) -> Vec<Arc<WatchedFile>> {
        self.files.load().values().cloned().collect()
    }

    pub fn file(&self, path: &Path) -> Option<Arc<WatchedFile>> {
        self.files.load().get(path).cloned()
    }

    /// Applies the value of a code register from the control plane; `None`: it was removed.
    pub fn apply_register(&self, key: &str, source: Option<&str>) {
        let Some(Ok(name)) = key.strip_prefix(CODE_PREFIX).map(str::parse::<CodeName>) else {
            return;
        };
        let mut state = self.state.lock();
        match source {
            Some(source) => drop(state.received.insert(name, source.into())),
            None => {
                state.received.remove(&name);
                state.load_results.remove(&name);
                state.assembled.remove(&name);
            }
        }
    }

    /// Forgets code whose register is not in `keys`.
    pub fn retain_keys(&self, keys: &BTreeSet<String>) {
        let mut state = self.state.lock();
        let State { received, assembled, load_results, rejected, .. } = &mut *state;
        received.retain(|name, _| keys.contains(&name.register_key()));
        assembled.retain(|name, _| received.contains_key(name));
        load_results.retain(|name, _| received.contains_key(name));
        rejected.retain(|site, _| keys.contains(&format!("site/{site}")));
    }

    /// Code from the control plane, if all of its parts have arrived.
    pub fn get(&self, name: &CodeName) -> Option<SourceCode> {
        let state = self.state.lock();
        if let Some(source) = state.assembled.get(name) {
            return Some(SourceCode { name: name.clone(), source: Arc::clone(source) });
        }
        let mut source = Arc::clone(state.received.get(name)?);
        let parts = state.find_parts(name)?;
        drop(state);
        if !parts.is_empty() {
            source = join_parts(&parts).as_deref().unwrap_or(INVALID_PARTS).into();
            let assembled = &mut self.state.lock().assembled;
            assembled.retain(|_, source| Arc::strong_count(source) > 1);
            assembled.insert(name.clone(), Arc::clone(&source));
        }
        Some(SourceCode { name: name.clone(), source })
    }

    /// Queues code for [`Self::wait_for_queued`] if it has parts and was not loaded before.
    pub fn queue_if_large(&self, site: &str, name: &CodeName) -> bool {
        let mut state = self.state.lock();
        let is_queued = !state.load_results.contains_key(name)
            && state.find_parts(name).is_some_and(|parts| !parts.is_empty());
        if is_queued {
            state.loading.insert(name.clone(), site.to_owned());
            self.queued.notify_one();
        }
        is_queued
    }

    /// The next code to load, with its site. It stays queued until [`Self::dequeue`].
    pub async fn wait_for_queued(&self) -> (CodeName, String) {
        loop {
            if let Some((name, site)) = self.state.lock().loading.first_key_value() {
                return (name.clone(), site.clone());
            }
            self.queued.notified().await;
        }
    }

    pub fn is_queued(&self, name: &CodeName) -> bool {
        self.state.lock().loading.contains_key(name)
    }

    pub fn dequeue(&self, name: &CodeName) {
        self.state.lock().loading.remove(name);
    }

    /// Test-loads code that was not loaded before, and records the result for [`Self::load_error`].
    pub async fn load_and_check(
        self: &Arc<Self>,
        site: &str,
        name: &CodeName,
        runtime: &dyn Runtime,
    ) {
        if self.state.lock().load_results.contains_key(name) {
            return;
        }
        // Joining and hashing would delay the heartbeats and purges of this thread.
        let store = Arc::clone(self);
        let wanted = name.clone();
        let owner = site.to_owned();
        let build = move || {
            Some(store.get(&wanted)?.to_function_code(&owner, &format!("{owner}.js"), None))
        };
        let Ok(Some(code)) = sys::blocking(build).await else { return };
        let error = runtime.check(&code).await.err().map(CodeError::from);
        if let Some(error) = &error {
            log_load_error(&self.activity(site), name, error);
        }
        self.state.lock().load_results.insert(name.clone(), error);
    }

    /// Why code cannot be loaded, if that was tried.
    pub fn load_error(&self, name: &CodeName) -> Option<CodeError> {
        self.state.lock().load_results.get(name)?.clone()
    }

    /// Sets or clears the rejected update of a site.
    pub fn set_rejected_update(&self, site: &str, rejected: Option<RejectedUpdate>) {
        let mut state = self.state.lock();
        match rejected {
            Some(rejected) => drop(state.rejected.insert(site.to_owned(), rejected)),
            None => drop(state.rejected.remove(site)),
        }
    }

    /// The last update of a site, if it was rejected because of its function.
    pub fn rejected_update(&self, site: &str) -> Option<RejectedUpdate> {
        self.state.lock().rejected.get(site).cloned()
    }

    /// The sites that wait for code or for a part of it, with their values.
    pub fn sites_waiting_for(&self, code: &CodeName) -> Vec<(String, Value)> {
        let state = self.state.lock();
        let has_part = |name: &CodeName| {
            state.received.get(name).is_some_and(|index| list_parts(index).contains(code))
        };
        let waits = |rejected: &&RejectedUpdate| {
            rejected.error.is_none() && (rejected.code == *code || has_part(&rejected.code))
        };
        let waiting = state.rejected.iter().filter(|(_, rejected)| waits(rejected));
        waiting.map(|(site, rejected)| (site.clone(), rejected.site.clone())).collect()
    }

    /// The log and counters of a site's functions.
    pub fn activity(&self, site: &str) -> Arc<FunctionActivity> {
        let mut state = self.state.lock();
        Arc::clone(state.activity.entry(site.to_owned()).or_default())
    }
}

/// Reads the file of `watched`, unless it is known to be unchanged. Blocks.
///
/// # Errors
/// If it cannot be read, as while an editor replaces it.
pub(crate) fn read_if_changed(watched: &WatchedFile) -> io::Result<Option<SourceCode>> {
    let file = watched.path.metadata().ok().filter(|file| file.len() > SMALL_FILE);
    let modified = file.and_then(|file| Some((file.len(), file.modified().ok()?)));
    if modified.is_some() && *watched.modified.lock() == modified {
        return Ok(None);
    }
    let source_code = read_source(&watched.path)?;
    *watched.modified.lock() = modified;
    Ok(Some(source_code))
}
