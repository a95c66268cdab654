//! Input and output: a site, the options, and the release.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_config::pattern::PathPattern;

use crate::report::Report;

/// A SHA-256.
pub type Digest = [u8; 32];

/// The files of a site by decoded path: `/css/app.css`.
pub type Site = BTreeMap<String, Content>;

/// Content of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// Text that may contain references.
    Text(String),
    /// Other content, known only by its hash.
    Opaque(Digest),
}

/// Options of a release.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// Adds hashes to elements that load files (Subresource Integrity).
    pub integrity: bool,
    /// Patterns of files that get no versioned name.
    pub keep: Vec<PathPattern>,
    /// Files whose names already contain a version: they are immutable and stay unchanged.
    pub hashed: Vec<PathPattern>,
}

/// The files to publish, and a report on their references.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Release {
    /// The files, by decoded path.
    pub files: BTreeMap<String, File>,
    /// Which references were rewritten, and which were not.
    pub report: Report,
}

/// A file of a release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File {
    /// The path of the source file in the site.
    pub source: String,
    /// The rewritten text, if it differs from the source.
    pub text: Option<Arc<str>>,
    /// SHA-256 of its content.
    pub sha256: Digest,
    /// Whether the content of this name never changes.
    pub is_immutable: bool,
}
