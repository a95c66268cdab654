//! The files in which container runtimes wrap the lines of another format. Docker's `json-file`:
//!
//! `{"log":"10.0.0.1 - - [10/Oct/2000:13:55:36 -0700] ...\n","stream":"stdout","time":"..."}`
//!
//! And that of Kubernetes: `2000-10-10T20:55:36.0Z stdout F 10.0.0.1 - - ...`

use std::mem::take;

use meridian_config::rows::MAX_ROW_SIZE;
use serde_json::Value;

/// Docker splits longer lines. A shorter one without a line end was stored by another program.
const CHUNK_SIZE: usize = 16 << 10;

/// A line of a container's output, or a part of one.
pub(crate) struct Chunk {
    text: String,
    is_stderr: bool,
    is_partial: bool,
}

impl Chunk {
    /// `None` if `line` is not wrapped.
    pub(crate) fn parse(line: &str) -> Option<Self> {
        if line.starts_with("{\"log\":") {
            let entry: Value = serde_json::from_str(line).ok()?;
            let text = entry.get("log")?.as_str()?;
            return Some(Self {
                text: text.trim_end_matches(['\r', '\n']).replace('\n', " "),
                is_stderr: entry.get("stream")? == "stderr",
                is_partial: text.len() >= CHUNK_SIZE && !text.ends_with('\n'),
            });
        }
        let mut words = line.splitn(4, ' ').skip(1);
        let stream = words.next().filter(|stream| matches!(*stream, "stdout" | "stderr"))?;
        let tag = words.next().filter(|tag| matches!(*tag, "F" | "P"))?;
        let text = words.next().unwrap_or_default().to_owned();
        Some(Self { text, is_stderr: stream == "stderr", is_partial: tag == "P" })
    }
}

/// The unfinished line of each stream. Their chunks may alternate.
#[derive(Default)]
pub(crate) struct ChunkJoiner {
    stdout: String,
    stderr: String,
}

impl ChunkJoiner {
    /// The line that `chunk` ends. An oversized one stops growing once it exceeds the limit.
    pub(crate) fn add_chunk(&mut self, chunk: &Chunk) -> Option<String> {
        let line = if chunk.is_stderr { &mut self.stderr } else { &mut self.stdout };
        if line.len() <= MAX_ROW_SIZE {
            line.push_str(&chunk.text);
        }
        (!chunk.is_partial).then(|| take(line))
    }

    /// A line that the end of the file has cut off.
    pub(crate) fn take_unfinished(&mut self) -> Option<String> {
        [&mut self.stdout, &mut self.stderr].into_iter().find(|line| !line.is_empty()).map(take)
    }
}
