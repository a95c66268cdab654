//! Reads the text of one configuration file, and expands its environment variables.

use std::path::Path;

use crate::environment::expand_variables;
use crate::own_paths;
use crate::parse_limits::check_parse_limits;
use crate::text::read_text_file;
use crate::units::ByteSize;
use crate::violation::{KeyPath, Violations};

/// Max size of a file together with the files that it includes. 10,000 sites of 2 KiB each and
/// 100,000 IPv6 networks fit.
pub(crate) const MAX_SIZE: ByteSize = ByteSize::mib(32);

/// Reads the text of a file.
pub fn read_text(path: &Path) -> Result<String, Violations> {
    own_paths::record(path);
    let file = path.display().to_string();
    let invalid = |rule: String| Violations::from(KeyPath::root(&file).error(rule));
    let text = read_text_file(path, MAX_SIZE.get()).map_err(|error| invalid(error.to_string()))?;
    check_parse_limits(&text).map_err(invalid)?;
    expand_variables(&file, &text, |name| std::env::var(name).ok())
}

/// Reads a file that a configuration refers to.
pub(crate) fn read_regular_file(path: &Path) -> Result<String, String> {
    read_limited_file(path, MAX_SIZE)
}

/// Like [`read_regular_file`], for a file with its own size limit.
pub(crate) fn read_limited_file(path: &Path, limit: ByteSize) -> Result<String, String> {
    // A pipe would block a reload.
    if path.exists() && !path.is_file() {
        return Err(format!("{} is not a regular file", path.display()));
    }
    read_text_file(path, limit.get()).map_err(|error| format!("{}: {error}", path.display()))
}
