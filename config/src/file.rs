//! Reads the text of one configuration file, with its environment variables inserted.

use std::path::Path;

use crate::environment::expanded;
use crate::text::{TextError, text_in};
use crate::units::ByteSize;
use crate::violation::{KeyPath, Violations};

/// Max size of a file together with the files that it includes. 10,000 sites of 2 KiB each and
/// 100,000 IPv6 networks fit.
pub(crate) const MAX_SIZE: ByteSize = ByteSize::mib(32);

/// Reads the text of a file.
pub fn read_text(path: &Path) -> Result<String, Violations> {
    let file = path.display().to_string();
    let text = text_in(path, MAX_SIZE.get()).map_err(|error| {
        let rule = match error {
            TextError::TooLong { .. } => format!("must be at most {MAX_SIZE}"),
            error => error.to_string(),
        };
        Violations::from(KeyPath::root(&file).lacks(rule))
    })?;
    expanded(&file, &text, |name| std::env::var(name).ok())
}

/// Reads a file that a configuration refers to.
pub(crate) fn read_regular_file(path: &Path) -> Result<String, String> {
    // A pipe would block a reload.
    if path.exists() && !path.is_file() {
        return Err(format!("{} is not a regular file", path.display()));
    }
    text_in(path, MAX_SIZE.get()).map_err(|error| format!("{}: {error}", path.display()))
}
