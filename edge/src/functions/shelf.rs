//! The code that this edge has: from the control plane, and from files that it watches.
//!
//! # Invariants
//! - Code has the name of its content, so that what a name means never changes.
//! - Only files that the configuration of this edge names are read.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use arc_swap::ArcSwap;
use meridian_config::text::text_in;
use meridian_config::units::{CODE, CodeName};
use meridian_control_node::sys;
use meridian_edge_function::call::ScriptError;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Notify;

use crate::functions::code_parts::{MAX_CODE_SIZE, join_parts, list_parts};
use crate::functions::record::Record;
use crate::functions::runtime::Runtime;
use crate::functions::version::{Text, short};

/// Replaces code whose parts cannot be joined, which then fails like any code that does not load.
const INVALID_PARTS: &str = "throw new Error('the parts of this code are invalid, or exceed 5MiB')";
/// A larger file is read again only if its size or modification time has changed.
const SMALL_FILE: u64 = 64 << 10;

/// Why code cannot be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Broken {
    pub(crate) message: String,
    pub(crate) line: Option<u32>,
    pub(crate) column: Option<u32>,
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(line) = self.line {
            write!(f, "{line}:{}: ", self.column.unwrap_or(1))?;
        }
        f.write_str(&self.message)
    }
}

impl From<ScriptError> for Broken {
    fn from(ScriptError { message, place }: ScriptError) -> Self {
        let at = place.as_ref().map(|place| (place.line, place.column));
        Self { message, line: at.map(|at| at.0), column: at.map(|at| at.1) }
    }
}

/// See the module.
#[derive(Default)]
pub(crate) struct Shelf {
    known: Mutex<Known>,
    queued: Notify,
    saved: ArcSwap<BTreeMap<PathBuf, Arc<Saved>>>,
}

#[derive(Default)]
struct Known {
    told: BTreeMap<CodeName, Arc<str>>,
    /// The code of indexes that are in use, or were joined last.
    joined: BTreeMap<CodeName, Arc<str>>,
    /// Code that is being loaded in the background, with its site.
    loading: BTreeMap<CodeName, String>,
    /// What came of loading it, as far as that was tried.
    judged: BTreeMap<CodeName, Option<Broken>>,
    records: BTreeMap<String, Arc<Record>>,
    refused: BTreeMap<String, Refused>,
}

/// A change of a site that does not count because of its function.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Refused {
    pub(crate) code: CodeName,
    /// `None`: the code has not come yet.
    pub(crate) broken: Option<Broken>,
    /// The site, as the control plane has told it.
    pub(crate) site: Value,
}

/// A file with code.
pub(crate) struct Saved {
    pub(crate) path: PathBuf,
    /// The last content that could be loaded, or the first one.
    pub(crate) text: ArcSwap<Text>,
    /// What is in the file now, and why that cannot be used.
    refused: Mutex<Option<(CodeName, Broken)>>,
    /// What was looked at last.
    seen: Mutex<Option<CodeName>>,
    /// Why the file could not be read at the last look.
    pub(crate) unreadable: Mutex<Option<String>>,
    /// The size and modification time at the last read.
    modified: Mutex<Option<(u64, SystemTime)>>,
    /// The logs of the sites that use it.
    pub(crate) records: Mutex<BTreeMap<String, Arc<Record>>>,
}

/// What to add to the error of `file`, if its name shows that it is not plain JavaScript.
pub fn suggest_bundling(file: &str) -> String {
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

fn log_broken(record: &Record, code: &CodeName, broken: &Broken) {
    record.say(short(code), format!("error: not loaded: {broken}"), UNIX_EPOCH + sys::wall());
}

fn read(path: &Path) -> io::Result<Text> {
    text_in(path, MAX_CODE_SIZE).map(|text| Text::of(&text)).map_err(io::Error::other)
}

impl Saved {
    /// The name of the file.
    pub(crate) fn name(&self) -> String {
        let name = self.path.file_name().map(|name| name.to_string_lossy().into_owned());
        name.unwrap_or_default()
    }

    /// Why the present content of the file is not used.
    pub(crate) fn refused(&self) -> Option<(CodeName, Broken)> {
        self.refused.lock().clone()
    }

    /// Why the file cannot be read or loaded, for the status.
    pub(crate) fn describe_error(&self) -> Option<String> {
        let unreadable = self.unreadable.lock().clone();
        let why = unreadable.or_else(|| Some(self.refused()?.1.to_string()))?;
        Some(format!("{} cannot be loaded: {why}", self.name()))
    }

    /// Takes over what is in the file now, if that can be loaded. `None`: nothing has changed since the last look.
    ///
    /// # Errors
    /// Why it cannot be loaded.
    pub(crate) async fn look(
        &self,
        text: Text,
        runtime: &dyn Runtime,
    ) -> Option<Result<CodeName, Broken>> {
        if text.source.trim().is_empty() {
            return None; // an editor is writing it
        }
        let name = text.name.clone();
        if self.seen.lock().replace(name.clone()).is_some_and(|last| last == name) {
            return None;
        }
        let mut loaded =
            runtime.check(&text.code("", &self.name(), None)).await.map_err(Broken::from);
        if let Err(broken) = &mut loaded {
            broken.message += &suggest_bundling(&self.name());
            self.records.lock().values().for_each(|record| log_broken(record, &name, broken));
        }
        *self.refused.lock() = loaded.clone().err().map(|broken| (name.clone(), broken));
        if loaded.is_ok() {
            self.text.store(Arc::new(text));
        }
        Some(loaded.map(|()| name))
    }
}

impl Known {
    /// The parts of an index; empty for ordinary code. `None`: something has not arrived.
    fn find_parts(&self, name: &CodeName) -> Option<Vec<Arc<str>>> {
        list_parts(self.told.get(name)?).iter().map(|part| self.told.get(part).cloned()).collect()
    }
}

impl Shelf {
    /// With the files that the configuration names. Blocks. One that cannot be read is like an empty one, and is
    /// looked at again.
    pub(crate) fn with_files<'f>(files: impl IntoIterator<Item = &'f PathBuf>) -> Self {
        let shelf = Self::default();
        shelf.name_files(files);
        shelf
    }

    /// The configuration names these files, and no others. Blocks.
    pub(crate) fn name_files<'f>(&self, files: impl IntoIterator<Item = &'f PathBuf>) {
        let known = self.saved.load();
        let saved = files.into_iter().map(|path| {
            if let Some(known) = known.get(path) {
                return (path.clone(), Arc::clone(known));
            }
            let text = read(path).unwrap_or_else(|_unreadable| Text::of(""));
            let (text, refused) = (ArcSwap::from_pointee(text), Mutex::default());
            let (seen, unreadable) = (Mutex::default(), Mutex::default());
            let (modified, records) = (Mutex::default(), Mutex::default());
            let saved =
                Saved { path: path.clone(), text, refused, seen, unreadable, modified, records };
            (path.clone(), Arc::new(saved))
        });
        self.saved.store(Arc::new(saved.collect()));
    }

    /// All files, to be watched.
    pub(crate) fn files(&self) -> Vec<Arc<Saved>> {
        self.saved.load().values().cloned().collect()
    }

    pub(crate) fn file(&self, path: &Path) -> Option<Arc<Saved>> {
        self.saved.load().get(path).cloned()
    }

    /// The control plane has told the value of a register; `None`: it was removed.
    pub(crate) fn tell(&self, key: &str, source: Option<&str>) {
        let Some(Ok(name)) = key.strip_prefix(CODE).map(str::parse::<CodeName>) else { return };
        let mut known = self.known.lock();
        match source {
            Some(source) => drop(known.told.insert(name, source.into())),
            None => {
                known.told.remove(&name);
                known.judged.remove(&name);
                known.joined.remove(&name);
            }
        }
    }

    /// Forgets code whose register is not in `keys`.
    pub(crate) fn keep_only(&self, keys: &BTreeSet<String>) {
        let mut known = self.known.lock();
        let Known { told, joined, judged, refused, .. } = &mut *known;
        told.retain(|name, _| keys.contains(&name.register()));
        joined.retain(|name, _| told.contains_key(name));
        judged.retain(|name, _| told.contains_key(name));
        refused.retain(|site, _| keys.contains(&format!("site/{site}")));
    }

    /// Code from the control plane, if all of its parts have arrived.
    pub(crate) fn told(&self, name: &CodeName) -> Option<Text> {
        let known = self.known.lock();
        if let Some(source) = known.joined.get(name) {
            return Some(Text { name: name.clone(), source: Arc::clone(source) });
        }
        let (mut source, parts) = (Arc::clone(known.told.get(name)?), known.find_parts(name)?);
        drop(known);
        if !parts.is_empty() {
            source = join_parts(&parts).as_deref().unwrap_or(INVALID_PARTS).into();
            let joined = &mut self.known.lock().joined;
            joined.retain(|_, source| Arc::strong_count(source) > 1);
            joined.insert(name.clone(), Arc::clone(&source));
        }
        Some(Text { name: name.clone(), source })
    }

    /// Queues code for [`Self::wait_for_queued`] if it has parts and was not loaded before.
    pub(crate) fn queue_if_large(&self, site: &str, name: &CodeName) -> bool {
        let mut known = self.known.lock();
        let is_queued = !known.judged.contains_key(name)
            && known.find_parts(name).is_some_and(|parts| !parts.is_empty());
        if is_queued {
            known.loading.insert(name.clone(), site.to_owned());
            self.queued.notify_one();
        }
        is_queued
    }

    /// The next code to load, with its site. It stays queued until [`Self::dequeue`].
    pub(crate) async fn wait_for_queued(&self) -> (CodeName, String) {
        loop {
            if let Some((name, site)) = self.known.lock().loading.first_key_value() {
                return (name.clone(), site.clone());
            }
            self.queued.notified().await;
        }
    }

    pub(crate) fn is_queued(&self, name: &CodeName) -> bool {
        self.known.lock().loading.contains_key(name)
    }

    pub(crate) fn dequeue(&self, name: &CodeName) {
        self.known.lock().loading.remove(name);
    }

    /// Loads code that was not loaded before, so that [`Self::broken`] knows it.
    pub(crate) async fn judge(
        self: &Arc<Self>,
        site: &str,
        name: &CodeName,
        runtime: &dyn Runtime,
    ) {
        if self.known.lock().judged.contains_key(name) {
            return;
        }
        // Joining and hashing would delay the heartbeats and purges of this thread.
        let (shelf, wanted, owner) = (Arc::clone(self), name.clone(), site.to_owned());
        let build = move || Some(shelf.told(&wanted)?.code(&owner, &format!("{owner}.js"), None));
        let Ok(Some(code)) = sys::blocking(build).await else { return };
        let broken = runtime.check(&code).await.err().map(Broken::from);
        if let Some(broken) = &broken {
            log_broken(&self.record(site), name, broken);
        }
        self.known.lock().judged.insert(name.clone(), broken);
    }

    /// Why code cannot be loaded, if that was tried.
    pub(crate) fn broken(&self, name: &CodeName) -> Option<Broken> {
        self.known.lock().judged.get(name)?.clone()
    }

    /// A change of a site does not count, or one did.
    pub(crate) fn refuse(&self, site: &str, refused: Option<Refused>) {
        let mut known = self.known.lock();
        match refused {
            Some(refused) => drop(known.refused.insert(site.to_owned(), refused)),
            None => drop(known.refused.remove(site)),
        }
    }

    /// The last change of a site, if that does not count because of its function.
    pub(crate) fn refused(&self, site: &str) -> Option<Refused> {
        self.known.lock().refused.get(site).cloned()
    }

    /// The sites that wait for code or for a part of it, with their values.
    pub(crate) fn waiting_for(&self, code: &CodeName) -> Vec<(String, Value)> {
        let known = self.known.lock();
        let has_part = |name: &CodeName| {
            known.told.get(name).is_some_and(|index| list_parts(index).contains(code))
        };
        let waits = |refused: &&Refused| {
            refused.broken.is_none() && (refused.code == *code || has_part(&refused.code))
        };
        let waiting = known.refused.iter().filter(|(_, refused)| waits(refused));
        waiting.map(|(site, refused)| (site.clone(), refused.site.clone())).collect()
    }

    /// What the functions of a site have said and done.
    pub(crate) fn record(&self, site: &str) -> Arc<Record> {
        let mut known = self.known.lock();
        Arc::clone(known.records.entry(site.to_owned()).or_default())
    }
}

/// What is in the file of `saved` now, unless it is known to be unchanged. Blocks.
///
/// # Errors
/// If it cannot be read, as while an editor replaces it.
pub(crate) fn content(saved: &Saved) -> io::Result<Option<Text>> {
    let file = saved.path.metadata().ok().filter(|file| file.len() > SMALL_FILE);
    let modified = file.and_then(|file| Some((file.len(), file.modified().ok()?)));
    if modified.is_some() && *saved.modified.lock() == modified {
        return Ok(None);
    }
    let text = read(&saved.path)?;
    *saved.modified.lock() = modified;
    Ok(Some(text))
}
