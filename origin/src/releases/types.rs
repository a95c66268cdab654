//! The `Content-Type` of each file in a release, detected on its first request.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

use http::header::HeaderValue;
use parking_lot::Mutex;

use crate::charset::Probe;
use crate::media::{content_type, is_text};

/// Bytes read at once.
const CHUNK: usize = 64 << 10;

/// Known types by path, for one state of the releases.
#[derive(Debug, Default)]
pub(crate) struct Types(Mutex<HashMap<String, HeaderValue>>);

impl Types {
    /// The type of the file at `path`, whose content is `file`. Blocks.
    pub(crate) fn of(&self, path: &str, file: &File) -> io::Result<HeaderValue> {
        if !is_text(path) {
            return Ok(content_type(path, &Probe::default()));
        }
        let known = || self.0.lock();
        if let Some(found) = known().get(path) {
            return Ok(found.clone());
        }
        let found = content_type(path, &read(file)?);
        known().insert(path.to_owned(), found.clone());
        Ok(found)
    }
}

/// Reads enough of `file` to detect its charset.
fn read(file: &File) -> io::Result<Probe> {
    let (mut probe, mut chunk, mut at) = (Probe::default(), vec![0; CHUNK], 0);
    while !probe.is_full() {
        match file.read_at(&mut chunk, at) {
            Ok(0) => break,
            Ok(read) => {
                probe.push(chunk.get(..read).unwrap_or_default());
                at += u64::try_from(read).unwrap_or_default();
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(probe)
}
