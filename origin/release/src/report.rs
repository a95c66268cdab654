//! Reports rewritten and unchanged references, with reasons.

use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;

/// Which references of a site were rewritten, and which were not.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    /// Number of references that were rewritten to versioned names.
    pub rewritten: u64,
    /// Unchanged references and unreadable files. Links between pages and to other hosts are not
    /// included.
    pub left: BTreeSet<Skipped>,
}

/// An unchanged reference, or an unreadable file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Skipped {
    /// The file with the reference.
    pub file: String,
    /// The reference, or the code that computes it; `None` for a whole file.
    pub reference: Option<String>,
    /// The reason.
    pub why: SkipReason,
}

/// Why a reference stays unchanged.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum SkipReason {
    /// The site has no file with this path: the reference is broken.
    Missing,
    /// The URL is computed at run time.
    Computed,
    /// A bare module specifier, possibly from an import map.
    Bare,
    /// A link, whose URL must stay stable.
    Link,
    /// The target keeps its name: a page, web manifest, service worker, directory, or excluded
    /// file.
    KeepsName,
    /// The file cannot be parsed as the language that its extension indicates.
    Unreadable(String),
}

impl SkipReason {
    /// Whether something may be broken, so that a person should check it.
    pub fn is_suspicious(&self) -> bool {
        matches!(self, Self::Missing | Self::Unreadable(_))
    }
}

impl fmt::Display for SkipReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => f.write_str("matches no file of the site"),
            Self::Computed => f.write_str("is computed at run time"),
            Self::Bare => f.write_str("is a module name, not a path"),
            Self::Link => f.write_str("is a link, whose URL must stay the same"),
            Self::KeepsName => f.write_str("points to a file that keeps its name"),
            Self::Unreadable(reason) => write!(f, "cannot be read: {reason}"),
        }
    }
}
