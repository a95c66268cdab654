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

use arc_swap::ArcSwap;
use meridian_config::text::text_in;
use meridian_config::units::{CODE, CodeName};
use meridian_edge_function::call::ScriptError;
use parking_lot::Mutex;
use serde_json::Value;

use crate::functions::record::Record;
use crate::functions::runtime::Runtime;
use crate::functions::version::Text;

/// Size limit of a file with code: as much as a large bundle has.
const LARGEST_FILE: u64 = 4 << 20;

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
    saved: ArcSwap<BTreeMap<PathBuf, Arc<Saved>>>,
}

#[derive(Default)]
struct Known {
    told: BTreeMap<CodeName, Arc<str>>,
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
}

fn read(path: &Path) -> io::Result<Text> {
    text_in(path, LARGEST_FILE).map(|text| Text::of(&text)).map_err(io::Error::other)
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
        let loaded = load(runtime, &text, "", &self.name()).await;
        *self.refused.lock() = loaded.clone().err().map(|broken| (name.clone(), broken));
        if loaded.is_ok() {
            self.text.store(Arc::new(text));
        }
        Some(loaded.map(|()| name))
    }
}

/// Whether code can be loaded. `site` and `file` are those that it will have.
async fn load(runtime: &dyn Runtime, text: &Text, site: &str, file: &str) -> Result<(), Broken> {
    runtime.check(&text.code(site, file, None)).await.map_err(Broken::from)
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
            let saved = Saved { path: path.clone(), text, refused, seen, unreadable };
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
            }
        }
    }

    /// Forgets code whose register is not in `keys`.
    pub(crate) fn keep_only(&self, keys: &BTreeSet<String>) {
        let mut known = self.known.lock();
        let Known { told, judged, refused, .. } = &mut *known;
        told.retain(|name, _| keys.contains(&name.register()));
        judged.retain(|name, _| told.contains_key(name));
        refused.retain(|site, _| keys.contains(&format!("site/{site}")));
    }

    /// Code that the control plane has told.
    pub(crate) fn told(&self, name: &CodeName) -> Option<Text> {
        let source = Arc::clone(self.known.lock().told.get(name)?);
        Some(Text { name: name.clone(), source })
    }

    /// Loads code that was not loaded before, so that [`Self::broken`] knows it.
    pub(crate) async fn judge(&self, site: &str, name: &CodeName, runtime: &dyn Runtime) {
        let Some(text) = self.told(name) else { return };
        if self.known.lock().judged.contains_key(name) {
            return;
        }
        let broken = load(runtime, &text, site, &format!("{site}.js")).await.err();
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

    /// The sites that wait for code, with their values.
    pub(crate) fn waiting_for(&self, code: &CodeName) -> Vec<(String, Value)> {
        let known = self.known.lock();
        let waits = |refused: &&Refused| refused.broken.is_none() && refused.code == *code;
        let waiting = known.refused.iter().filter(|(_, refused)| waits(refused));
        waiting.map(|(site, refused)| (site.clone(), refused.site.clone())).collect()
    }

    /// What the functions of a site have said and done.
    pub(crate) fn record(&self, site: &str) -> Arc<Record> {
        let mut known = self.known.lock();
        Arc::clone(known.records.entry(site.to_owned()).or_default())
    }
}

/// What is in the file of `saved` now. Blocks.
///
/// # Errors
/// If it cannot be read, as while an editor replaces it.
pub(crate) fn content(saved: &Saved) -> io::Result<Text> {
    read(&saved.path)
}
