//! The `Content-Type` of each file in a release, detected on its first request.

use std::collections::HashMap;

use http::header::HeaderValue;
use parking_lot::Mutex;

use crate::media::{content_type, is_text};
use crate::open_file::{OpenFile, ReadError};

/// The detected types by path, for one snapshot of the releases.
#[derive(Debug, Default)]
pub(crate) struct ContentTypes(Mutex<HashMap<String, HeaderValue>>);

impl ContentTypes {
    /// The type of the file at `path`, whose content is `file`. Blocks.
    pub(crate) fn get_or_detect(
        &self,
        path: &str,
        file: &OpenFile,
    ) -> Result<HeaderValue, ReadError> {
        if !is_text(path) {
            return Ok(content_type(path, &[], 0));
        }
        let cache = || self.0.lock();
        if let Some(value) = cache().get(path) {
            return Ok(value.clone());
        }
        let start = file.read_blocking(0, file.examined_length())?;
        let value = content_type(path, &start, file.version.length());
        cache().insert(path.to_owned(), value.clone());
        Ok(value)
    }
}
