//! The `Content-Type` of each file in a release, detected on its first request.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

use http::header::HeaderValue;
use parking_lot::Mutex;

use crate::charset::CharsetDetector;
use crate::media::{content_type, is_text};

/// Bytes per read.
const CHUNK_SIZE: usize = 64 << 10;

/// The detected types by path, for one snapshot of the releases.
#[derive(Debug, Default)]
pub(crate) struct ContentTypes(Mutex<HashMap<String, HeaderValue>>);

impl ContentTypes {
    /// The type of the file at `path`, whose content is `file`. Blocks.
    pub(crate) fn get_or_detect(&self, path: &str, file: &File) -> io::Result<HeaderValue> {
        if !is_text(path) {
            return Ok(content_type(path, &CharsetDetector::default()));
        }
        let cache = || self.0.lock();
        if let Some(value) = cache().get(path) {
            return Ok(value.clone());
        }
        let value = content_type(path, &detect_charset(file)?);
        cache().insert(path.to_owned(), value.clone());
        Ok(value)
    }
}

/// Reads enough of `file` to detect its charset.
fn detect_charset(file: &File) -> io::Result<CharsetDetector> {
    let mut detector = CharsetDetector::default();
    let mut chunk = vec![0; CHUNK_SIZE];
    let mut offset = 0;
    while !detector.is_done() {
        match file.read_at(&mut chunk, offset) {
            Ok(0) => break,
            Ok(len) => {
                detector.push(chunk.get(..len).unwrap_or_default());
                offset += u64::try_from(len).unwrap_or_default();
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(detector)
}
