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
use crate::edge::site_file::{collect_files, may_name_files};
use crate::file::{MAX_SIZE, read_text};
use crate::include::glob::{MAX_FILES, expand};
use crate::violation::{KeyPath, MAX_VIOLATIONS, Violation};

/// The key.
pub(crate) const INCLUDE: &str = "include";

/// Max depth of includes within includes.
const MAX_DEPTH: usize = 8;

/// An included file.
pub(crate) struct Included {
    /// Its path, for messages.
    pub(crate) name: String,
    /// Its directory, relative to that of the main file unless it is absolute.
    pub(crate) folder: PathBuf,
    pub(crate) text: String,
}

/// Reads the files that `document`, the file at `path`, includes.
pub(crate) fn read_included(
    path: &Path,
    document: &Document<'_>,
) -> Result<Vec<Included>, Vec<Violation>> {
    let reader = Reader::read(path, document);
    if reader.found.is_empty() { Ok(reader.files) } else { Err(reader.found) }
}

fn names_files(text: &str) -> bool {
    text.contains(INCLUDE) || may_name_files(text)
}

fn find_folder(file: &Path) -> &Path {
    file.parent().unwrap_or(Path::new(""))
}

#[derive(Default)]
struct Reader {
    /// The directory of the main file.
    base: PathBuf,
    files: Vec<Included>,
    /// Each pattern with the directory at which it starts.
    patterns: Vec<(PathBuf, PathBuf)>,
    /// The canonical paths of all files, and of those that include the current one.
    seen: BTreeSet<PathBuf>,
    parents: Vec<PathBuf>,
    size: usize,
    found: Vec<Violation>,
}

impl Reader {
    fn read(path: &Path, document: &Document<'_>) -> Self {
        let mut reader = Self {
            base: find_folder(path).to_owned(),
            parents: vec![fs::canonicalize(path).unwrap_or_else(|_absent| path.to_owned())],
            size: document.size(),
            ..Self::default()
        };
        reader.follow_includes(&path.display().to_string(), Path::new(""), document);
        reader
    }

    /// Reads what `document` includes. It is the file `name` in `folder`.
    fn follow_includes(&mut self, name: &str, folder: &Path, document: &Document<'_>) {
        let mut named = Vec::new();
        collect_files(document.root(), &mut named);
        self.patterns.extend(named.into_iter().map(|path| (self.base.join(folder), path)));
        let Some(value) = document.root().get(INCLUDE) else { return };
        let at = KeyPath::root(name).key(INCLUDE);
        let Some(patterns) = value.get_ref().as_array() else {
            let rule = "must be an array of paths, such as [\"sites/*.toml\"]";
            return self.found.push(document.locate(at.lacks(rule)));
        };
        for (index, pattern) in patterns.iter().enumerate() {
            let reject = |rule: String| document.locate(at.index(index).lacks(rule));
            let paths = self.expand_pattern(folder, pattern.get_ref().as_str());
            for path in paths.map_err(|rule| self.found.push(reject(rule))).unwrap_or_default() {
                if self.is_over_limit() || self.found.len() >= MAX_VIOLATIONS {
                    return; // a violation already has the reason
                }
                if let Err(rule) = self.read_file(&folder.join(path)) {
                    self.found.push(reject(rule));
                }
            }
        }
    }

    fn expand_pattern(
        &mut self,
        folder: &Path,
        pattern: Option<&str>,
    ) -> Result<Vec<PathBuf>, String> {
        let pattern = pattern.filter(|pattern| !pattern.is_empty());
        let pattern = pattern.ok_or("must be a path, such as \"sites/*.toml\"")?;
        if pattern.contains("**") || pattern.contains(['?', '[', '{']) {
            return Err("supports only the wildcard *, which matches within one name".to_owned());
        }
        let start = self.base.join(folder);
        let paths = expand(&start, Path::new(pattern));
        self.patterns.push((start, pattern.into()));
        paths
    }

    fn is_over_limit(&self) -> bool {
        self.size > MAX_SIZE.to_usize() || self.files.len() > MAX_FILES
    }

    /// Reads a file and its includes. An error is about the pattern that names it.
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
        let text = read_text(&path).map_err(|found| self.add_included(found)).unwrap_or_default();
        let folder = find_folder(relative);
        // Most files include nothing, and are parsed only once, for the merge.
        let nested = names_files(&text).then(|| text.clone());
        self.size += text.len();
        self.files.push(Included { name: name.clone(), folder: folder.to_owned(), text });
        if self.is_over_limit() {
            return Err(format!(
                "all files together must be at most {MAX_SIZE} and {MAX_FILES} files"
            ));
        }
        // The merge reports syntax errors.
        if let Some(Ok(document)) = nested.as_deref().map(|text| Document::parse_file(&name, text))
        {
            let before = self.found.len();
            self.parents.push(canonical);
            self.follow_includes(&name, folder, &document);
            self.parents.pop();
            self.found.iter_mut().skip(before).for_each(|found| found.is_included = true);
        }
        Ok(())
    }

    fn add_included(&mut self, found: impl IntoIterator<Item = Violation>) {
        self.found.extend(found.into_iter().map(Violation::mark_included));
    }
}

/// Differs after a change of a configuration file or of the files that it includes or reads.
///
/// Included files are compared by their metadata, because there may be thousands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fingerprint {
    hash: u64,
    patterns: Vec<(PathBuf, PathBuf)>,
}

impl Fingerprint {
    /// Takes that of `file`. If nothing has changed since `last`, no file is parsed. Blocks.
    ///
    /// # Errors
    /// If `file` cannot be read, or is not a regular file.
    pub fn take(file: &Path, last: Option<Self>) -> io::Result<Self> {
        if !fs::metadata(file)?.is_file() {
            return Err(io::ErrorKind::InvalidInput.into()); // a pipe is read once, and may block
        }
        let mut content = Vec::new();
        File::open(file)?.take(2 * MAX_SIZE.get()).read_to_end(&mut content)?; // it may be UTF-16
        Ok(Self::take_with(file, &content, last, || read_text(file).unwrap_or_default()))
    }

    /// The same for `text` in place of the content of `file`, which need not exist.
    pub fn take_of_text(text: &str, file: &Path, last: Option<Self>) -> Self {
        Self::take_with(file, text.as_bytes(), last, || text.to_owned())
    }

    fn take_with(
        file: &Path,
        content: &[u8],
        last: Option<Self>,
        read: impl Fn() -> String,
    ) -> Self {
        if let Some(last) = last.filter(|last| last.hash == hash_files(content, &last.patterns)) {
            return last;
        }
        let text = Some(read()).filter(|text| names_files(text)).unwrap_or_default();
        let patterns = Document::parse_file("", &text)
            .map(|document| Reader::read(file, &document).patterns)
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
