//! A violation of a law.

use std::fmt;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Breach {
    /// The file, relative to the root of the workspace.
    pub(crate) path: String,
    /// The line, starting at 1; 0 for the whole file.
    pub(crate) line: usize,
    /// The violation.
    pub(crate) what: String,
    /// The rule.
    pub(crate) law: &'static str,
}

impl Breach {
    pub(crate) fn new(path: &str, line: usize, what: impl Into<String>, law: &'static str) -> Self {
        Self { path: path.to_owned(), line, what: what.into(), law }
    }
}

/// `edge/src/request/serve.rs:12: a function of 90 lines: a function has at most 70`.
impl fmt::Display for Breach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.path)?;
        if self.line > 0 {
            write!(f, ":{}", self.line)?;
        }
        write!(f, ": {}: {}", self.what, self.law)
    }
}
