//! The output of nodes: writes every line to a log file, and shows important ones.
//!
//! # Invariants
//! - A log takes at most twice [`MAX_FILE_SIZE`] on disk, and a line at most [`MAX_LINE_LEN`].
//! - Lines on the terminal are rate-limited, with a count of the omitted ones; the file contains
//!   all.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use meridian_support::output::escape_line;
use meridian_support::telemetry::{FUNCTION_TARGET, LogLine};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncRead, BufReader};

/// A larger log file is renamed to `NAME.log.1`.
const MAX_FILE_SIZE: u64 = 16 << 20;

/// Longer lines are split.
const MAX_LINE_LEN: usize = 16 << 10;

/// Max burst of lines shown for one node.
const BURST: f64 = 20.0;

/// Lines shown per second once the burst is used up.
const PER_SECOND: f64 = 2.0;

/// Longer lines are truncated on the terminal.
const MAX_SHOWN_LEN: usize = 300;

#[derive(Debug)]
pub(crate) struct LogFile {
    path: PathBuf,
    /// `None` until a line can open it.
    file: Option<File>,
    size: u64,
    max_size: u64,
}

impl LogFile {
    /// Appends to the file at `path`.
    pub(crate) fn new(path: &Path) -> Self {
        Self::with_limit(path, MAX_FILE_SIZE)
    }

    fn with_limit(path: &Path, max_size: u64) -> Self {
        let size = fs::metadata(path).map_or(0, |metadata| metadata.len());
        Self { path: path.to_owned(), file: None, size, max_size }
    }

    pub(crate) fn write(&mut self, line: &str) -> io::Result<()> {
        let length = line.len() as u64 + 1;
        if self.size > 0 && self.size + length > self.max_size {
            match fs::rename(&self.path, self.path.with_added_extension("1")) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {} // logrotate may have moved it
            }
            *self = Self::with_limit(&self.path, self.max_size);
        }
        let file = match self.file.take() {
            Some(file) => file,
            None => OpenOptions::new().create(true).append(true).open(&self.path)?,
        };
        self.file.insert(file).write_all(format!("{line}\n").as_bytes())?;
        self.size += length;
        Ok(())
    }
}

/// The last `count` lines of the log at `path`.
pub(crate) fn read_tail(path: &Path, count: usize) -> Vec<String> {
    let text = fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    let from = lines.len().saturating_sub(count);
    lines.iter().skip(from).map(|line| truncate_line(line)).collect()
}

/// Reads the output of a node line by line until its end. Replaces invalid UTF-8.
pub(crate) async fn read_lines<R: AsyncRead + Unpin>(reader: R, mut on_line: impl FnMut(&str)) {
    let mut reader = BufReader::new(reader);
    let mut line = Vec::new();
    while let Ok(ReadState::More) = read_chunk(&mut reader, &mut line).await {
        if line.last() == Some(&b'\n') || line.len() >= MAX_LINE_LEN {
            on_line(String::from_utf8_lossy(&line).trim_end());
            line.clear();
        }
    }
    if !line.is_empty() {
        on_line(String::from_utf8_lossy(&line).trim_end());
    }
}

enum ReadState {
    More,
    End,
}

/// Adds available bytes to `line`, up to the end of the line.
async fn read_chunk<R: AsyncBufRead + Unpin>(
    reader: &mut R,
    line: &mut Vec<u8>,
) -> io::Result<ReadState> {
    let buffered = reader.fill_buf().await?;
    if buffered.is_empty() {
        return Ok(ReadState::End);
    }
    let to_end =
        buffered.iter().position(|byte| *byte == b'\n').map_or(buffered.len(), |at| at + 1);
    let take = to_end.min(MAX_LINE_LEN.saturating_sub(line.len()).max(1));
    line.extend(buffered.iter().take(take));
    reader.consume(take);
    Ok(ReadState::More)
}

/// The prefix of errors on the terminal.
pub(crate) const ERROR_PREFIX: &str = "error: ";

/// The prefix of warnings on the terminal.
pub(crate) const WARNING_PREFIX: &str = "warning: ";

/// The part of a line to show on the terminal, if it is important.
pub(crate) fn terminal_message(line: &str) -> Option<String> {
    match LogLine::parse(line) {
        Some(parsed) if parsed.target == FUNCTION_TARGET => Some(parsed.text.to_owned()),
        Some(parsed) if !parsed.is_important() || is_breaker_step(parsed.text) => None,
        Some(parsed) if parsed.level == "INFO" => Some(truncate_line(parsed.text)),
        Some(parsed) if parsed.level == "WARN" => {
            Some(truncate_line(&format!("{WARNING_PREFIX}{}", parsed.text)))
        }
        Some(parsed) => {
            Some(truncate_line(&format!("{}: {}", parsed.level.to_lowercase(), parsed.text)))
        }
        None if line.is_empty() => None,
        None => Some(truncate_line(line)), // output from before logging was initialized, such as a startup error
    }
}

/// Whether a breaker only probes its origin again or ends its ramp. The terminal shows when an
/// outage starts and when it ends.
fn is_breaker_step(text: &str) -> bool {
    let Some(fields) = text.strip_prefix("breaker state changed") else { return false };
    let read = |name: &str| {
        fields
            .split(' ')
            .find_map(|field| field.strip_prefix(name))
            .unwrap_or_default()
            .trim_matches('"')
    };
    let change = (read("from="), read("to="));
    read("reason=") != "operator"
        && matches!(change, (_, "half-open") | ("half-open", "open") | ("ramping-up", "closed"))
}

fn truncate_line(line: &str) -> String {
    let mut shown = escape_line(&line.chars().take(MAX_SHOWN_LEN).collect::<String>());
    if line.chars().nth(MAX_SHOWN_LEN).is_some() {
        shown.push('…');
    }
    shown
}

/// Limits the shown lines of a node, as a token bucket.
#[derive(Debug)]
pub(crate) struct LineLimiter {
    tokens: f64,
    /// The tokens that a line takes.
    cost: f64,
    updated_at: Instant,
    omitted: u64,
}

impl LineLimiter {
    /// A full bucket.
    pub(crate) fn new(now: Instant) -> Self {
        Self { tokens: BURST, cost: 1.0, updated_at: now, omitted: 0 }
    }

    /// A limiter for function logs, which allows 25 times as many lines.
    pub(crate) fn for_functions(now: Instant) -> Self {
        Self { cost: 0.04, ..Self::new(now) }
    }

    /// Returns `None` to omit a line, or else the number of lines omitted before it.
    pub(crate) fn admit(&mut self, now: Instant) -> Option<u64> {
        let elapsed: Duration = now.saturating_duration_since(self.updated_at);
        self.tokens = (self.tokens + elapsed.as_secs_f64() * PER_SECOND).min(BURST);
        self.updated_at = now;
        if self.tokens < self.cost {
            self.omitted += 1;
            return None;
        }
        self.tokens -= self.cost;
        Some(std::mem::take(&mut self.omitted))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::{Duration, Instant};

    use super::{
        BURST, LineLimiter, LogFile, MAX_LINE_LEN, read_lines, read_tail, terminal_message,
    };

    #[test]
    fn bounds_the_log_and_keeps_the_newest_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        let mut log = LogFile::with_limit(&path, 100);
        for number in 0..100 {
            log.write(&format!("line number {number:03}")).unwrap(); // 16 bytes with the newline
        }
        drop(log);
        assert_eq!(read_tail(&path, 1), ["line number 099"]);
        let size = |name: &str| fs::metadata(dir.path().join(name)).unwrap().len();
        assert!(size("a.log") <= 100 && size("a.log.1") <= 100);
        assert_eq!(size("a.log.1"), 96, "six lines fit into a hundred bytes");
        // A new run appends to the existing file and counts its size.
        let mut log = LogFile::with_limit(&path, 100);
        for _ in 0..6 {
            log.write("line number 100").unwrap();
        }
        assert!(size("a.log") <= 100);
    }

    #[tokio::test]
    async fn splits_endless_lines() {
        let endless = "x".repeat(MAX_LINE_LEN + 10);
        let text = format!("one\n\ntwo\r\n{endless}\nlast");
        let mut lines = Vec::new();
        read_lines(text.as_bytes(), |line| lines.push(line.to_owned())).await;
        let lengths: Vec<usize> = lines.iter().map(String::len).collect();
        assert_eq!(lengths, [3, 0, 3, MAX_LINE_LEN, 10, 4]);
        assert_eq!(lines.last().map(String::as_str), Some("last"));
    }

    #[test]
    fn shows_warnings_events_and_unparsed_lines() {
        let line = |level: &str, target: &str| {
            terminal_message(&format!(
                "2026-01-31T12:00:00.000000Z {level:<5} {target}: it happened"
            ))
        };
        assert_eq!(line("INFO", "meridian_edge::fetch"), None);
        assert_eq!(line("DEBUG", "meridian_edge::fetch"), None);
        assert_eq!(line("INFO", "event").as_deref(), Some("it happened"));
        assert_eq!(line("WARN", "meridian_edge::fetch").as_deref(), Some("warning: it happened"));
        assert_eq!(line("WARN", "event").as_deref(), Some("warning: it happened"));
        assert_eq!(line("WARN", "openraft::vote"), None, "in the words of a library");
        assert_eq!(line("ERROR", "openraft::vote").as_deref(), Some("error: it happened"));
        assert_eq!(terminal_message("fatal runtime error").as_deref(), Some("fatal runtime error"));
        assert_eq!(terminal_message(""), None);
        assert!(terminal_message(&"x".repeat(10_000)).unwrap().chars().count() <= 301);
    }

    #[test]
    fn shows_few_of_many_lines() {
        let start = Instant::now();
        let mut attention = LineLimiter::new(start);
        let shown = (0..1_000).filter(|_| attention.admit(start).is_some()).count();
        assert_eq!(shown as f64, BURST);
        assert_eq!(attention.admit(start + Duration::from_secs(1)), Some(980));
        assert_eq!(attention.admit(start + Duration::from_secs(2)), Some(0));
    }
}
