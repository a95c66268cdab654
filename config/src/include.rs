//! `include`: finds and reads the files that a configuration includes, and detects changes of them.
//!
//! [`crate::document`] merges them.
//!
//! # Invariants
//! - The order is that of the patterns, then of the sorted matches. A file precedes its own includes.
//! - No file is read twice, also not through a link.
//! - The number, total size and depth of files are bounded.

mod glob;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::document::Document;
use crate::edge::site_file::{collect_files, may_refer_to_files};
use crate::file::{MAX_SIZE, read_text};
use crate::include::glob::{MAX_FILES, expand};
use crate::violation::{KeyPath, MAX_VIOLATIONS, Violation};

/// The name of the key.
pub(crate) const INCLUDE: &str = "include";

/// Max depth of includes within includes.
const MAX_DEPTH: usize = 8;

/// An included file.
pub(crate) struct IncludedFile {
    /// Its path, for messages.
    pub(crate) name: String,
    /// Its directory, relative to that of the main file unless it is absolute.
    pub(crate) dir: PathBuf,
    pub(crate) text: String,
}

/// Reads the files that `document`, the file at `path`, includes.
pub(crate) fn read_included(
    path: &Path,
    document: &Document<'_>,
) -> Result<Vec<IncludedFile>, Vec<Violation>> {
    let reader = IncludeReader::read(path, document);
    if reader.errors.is_empty() { Ok(reader.files) } else { Err(reader.errors) }
}

fn refers_to_files(text: &str) -> bool {
    text.contains(INCLUDE) || may_refer_to_files(text)
}

fn parent_dir(file: &Path) -> &Path {
    file.parent().unwrap_or(Path::new(""))
}

#[derive(Default)]
struct IncludeReader {
    /// The directory of the main file.
    base: PathBuf,
    files: Vec<IncludedFile>,
    /// Each pattern with the directory at which it starts.
    patterns: Vec<(PathBuf, PathBuf)>,
    /// The canonical paths of all files read so far.
    seen: BTreeSet<PathBuf>,
    parents: Vec<PathBuf>,
    size: usize,
    errors: Vec<Violation>,
}

impl IncludeReader {
    fn read(path: &Path, document: &Document<'_>) -> Self {
        let mut reader = Self {
            base: parent_dir(path).to_owned(),
            parents: vec![fs::canonicalize(path).unwrap_or_else(|_absent| path.to_owned())],
            size: document.size(),
            ..Self::default()
        };
        reader.follow_includes(&path.display().to_string(), Path::new(""), document);
        reader
    }

    /// Reads the files included by `document`, which is the file `name` in `dir`.
    fn follow_includes(&mut self, name: &str, dir: &Path, document: &Document<'_>) {
        let mut referenced = Vec::new();
        collect_files(document.root(), &mut referenced);
        self.patterns.extend(referenced.into_iter().map(|path| (self.base.join(dir), path)));
        let Some(value) = document.root().get(INCLUDE) else { return };
        let at = KeyPath::root(name).key(INCLUDE);
        let Some(patterns) = value.get_ref().as_array() else {
            let rule = "must be an array of paths, such as [\"sites/*.toml\"]";
            return self.errors.push(document.locate(at.error(rule)));
        };
        for (index, pattern) in patterns.iter().enumerate() {
            let reject = |rule: String| document.locate(at.index(index).error(rule));
            let paths = self.expand_pattern(dir, pattern.get_ref().as_str());
            for path in paths.map_err(|rule| self.errors.push(reject(rule))).unwrap_or_default() {
                if self.is_over_limit() || self.errors.len() >= MAX_VIOLATIONS {
                    return; // the reason has already been reported
                }
                if let Err(rule) = self.read_file(&dir.join(path)) {
                    self.errors.push(reject(rule));
                }
            }
        }
    }

    fn expand_pattern(
        &mut self,
        dir: &Path,
        pattern: Option<&str>,
    ) -> Result<Vec<PathBuf>, String> {
        let pattern = pattern.filter(|pattern| !pattern.is_empty());
        let pattern = pattern.ok_or("must be a path, such as \"sites/*.toml\"")?;
        if pattern.contains("**") || pattern.contains(['?', '[', '{']) {
            return Err("supports only the wildcard *, which matches within one name".to_owned());
        }
        let start = self.base.join(dir);
        let paths = expand(&start, Path::new(pattern));
        self.patterns.push((start, pattern.into()));
        paths
    }

    fn is_over_limit(&self) -> bool {
        self.size > MAX_SIZE.to_usize() || self.files.len() > MAX_FILES
    }

    /// Reads a file and its includes. An error is reported at the pattern that matched the file.
    fn read_file(&mut self, relative: &Path) -> Result<(), String> {
        let path = self.base.join(relative);
        let name = path.display().to_string();
        let canonical =
            fs::canonicalize(&path).map_err(|error| format!("cannot read {name}: {error}"))?;
        if !canonical.is_file() {
            return Err(format!("{name} is not a regular file")); // a pipe would block a reload
        } else if self.parents.contains(&canonical) {
            return Err(format!("makes {name} include itself"));
        } else if self.parents.len() > MAX_DEPTH {
            return Err(format!("must not be nested more than {MAX_DEPTH} levels deep"));
        } else if !self.seen.insert(canonical.clone()) {
            return Err(format!("{name} is already included"));
        }
        let text = read_text(&path).map_err(|errors| self.add_errors(errors)).unwrap_or_default();
        let dir = parent_dir(relative);
        // Most files include nothing, and are parsed only once, for the merge.
        let nested = refers_to_files(&text).then(|| text.clone());
        self.size += text.len();
        self.files.push(IncludedFile { name: name.clone(), dir: dir.to_owned(), text });
        if self.is_over_limit() {
            return Err(format!(
                "all files together must be at most {MAX_SIZE} and {MAX_FILES} files"
            ));
        }
        // The merge reports syntax errors.
        if let Some(Ok(document)) = nested.as_deref().map(|text| Document::parse_file(&name, text))
        {
            let before = self.errors.len();
            self.parents.push(canonical);
            self.follow_includes(&name, dir, &document);
            self.parents.pop();
            self.errors.iter_mut().skip(before).for_each(|errors| errors.is_included = true);
        }
        Ok(())
    }

    fn add_errors(&mut self, errors: impl IntoIterator<Item = Violation>) {
        self.errors.extend(errors.into_iter().map(Violation::mark_included));
    }
}

/// A hash that changes whenever a configuration file changes, or a file that it includes or reads.
///
/// Included files are compared by their metadata, because there may be thousands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fingerprint {
    hash: u64,
    patterns: Vec<(PathBuf, PathBuf)>,
}

impl Fingerprint {
    /// Computes the fingerprint of `file`. If nothing has changed since `last`, no file is parsed.
    /// Blocks.
    ///
    /// # Errors
    /// If `file` cannot be read, or is not a regular file.
    pub fn from_file(file: &Path, last: Option<Self>) -> io::Result<Self> {
        if !fs::metadata(file)?.is_file() {
            return Err(io::ErrorKind::InvalidInput.into()); // a pipe is read once, and may block
        }
        let mut content = Vec::new();
        File::open(file)?.take(2 * MAX_SIZE.get()).read_to_end(&mut content)?; // it may be UTF-16
        Ok(Self::compute(file, &content, last, || read_text(file).unwrap_or_default()))
    }

    /// Computes the fingerprint with `text` as the content of `file`, which need not exist.
    pub fn from_text(text: &str, file: &Path, last: Option<Self>) -> Self {
        Self::compute(file, text.as_bytes(), last, || text.to_owned())
    }

    fn compute(file: &Path, content: &[u8], last: Option<Self>, read: impl Fn() -> String) -> Self {
        if let Some(last) = last.filter(|last| last.hash == hash_files(content, &last.patterns)) {
            return last;
        }
        let text = Some(read()).filter(|text| refers_to_files(text)).unwrap_or_default();
        let patterns = Document::parse_file("", &text)
            .map(|document| IncludeReader::read(file, &document).patterns)
            .unwrap_or_default();
        Self { hash: hash_files(content, &patterns), patterns }
    }
}

fn hash_files(main: &[u8], patterns: &[(PathBuf, PathBuf)]) -> u64 {
    let mut hasher = DefaultHasher::new();
    main.hash(&mut hasher);
    for (start, pattern) in patterns {
        let paths = expand(start, pattern);
        paths.hash(&mut hasher);
        for path in paths.iter().flatten() {
            let file = fs::metadata(start.join(path)).ok();
            let stamp = file.map(|file| (file.ino(), file.len(), file.ctime(), file.ctime_nsec()));
            stamp.hash(&mut hasher);
        }
    }
    hasher.finish()
}
