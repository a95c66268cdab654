//! `meridian logs`: prints the last log lines of the nodes, sorted by time.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use meridian_support::args::DEFAULT_DIR;
use meridian_support::discovery;
use meridian_support::discovery::Search;
use meridian_support::error::CommandError;
use meridian_support::output::{escape_line, print_notice, write_text};

use crate::cli::LogsArgs;

/// The log directory inside a cluster directory.
const LOG_DIR: &str = "log";

/// The directory of the access logs inside a cluster directory.
const ACCESS_LOG_DIR: &str = "log/access";

/// Max bytes read from each log per poll.
const MAX_READ: u64 = 256 << 10;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Prints the last lines of one node or of all, even if the cluster has stopped.
pub(crate) fn print_logs(args: &LogsArgs) -> Result<(), CommandError> {
    let stopped = Some(Path::new(DEFAULT_DIR)).filter(|dir| dir.join(LOG_DIR).exists());
    let dir = discovery::find_dir(args.dir.as_deref().or(stopped), Search::Machine)?;
    let dir = dir.join(if args.access { ACCESS_LOG_DIR } else { LOG_DIR });
    let files = list_log_files(&dir);
    let names = Vec::from_iter(files.iter().map(|(name, _)| name.clone())).join(", ");
    if files.is_empty() {
        let hint = if args.access { "; see --access-log in `meridian up --help`" } else { "" };
        return Err(CommandError::Usage(format!("there are no logs in {}{hint}", dir.display())));
    }
    let is_wanted = |name: &str| args.node.as_deref().is_none_or(|node| matches_node(name, node));
    let wanted: Vec<_> = files.into_iter().filter(|(name, _)| is_wanted(name)).collect();
    if wanted.is_empty() {
        let node = args.node.as_deref().unwrap_or_default();
        return Err(CommandError::Usage(format!("there is no node {node}; there are {names}")));
    }
    let logs = wanted.into_iter().map(|(node, file)| LogReader { node, file, offset: 0 });
    let mut logs = Vec::from_iter(logs);
    print_notice(&format!("showing the last lines; the full logs are in {}", dir.display()));
    write_text(&merge_lines(&read_all_new(&mut logs)?, args.last))?;
    if !args.follow {
        return Ok(());
    }
    loop {
        sleep(POLL_INTERVAL);
        let new = merge_lines(&read_all_new(&mut logs)?, usize::MAX);
        if !new.is_empty() {
            write_text(&new)?;
        }
    }
}

/// Whether `pattern` names the node: by its name, or without the number that ends it, so that `fra` and
/// `control` name all of their nodes.
fn matches_node(node: &str, pattern: &str) -> bool {
    let pattern = pattern.trim().to_lowercase();
    node == pattern || node.rsplit_once('-').is_some_and(|(kind, _number)| kind == pattern)
}

/// A log that is read while its node writes it.
struct LogReader {
    node: String,
    file: PathBuf,
    /// Number of bytes read.
    offset: u64,
}

/// The new lines of each log, with its node.
fn read_all_new(logs: &mut [LogReader]) -> Result<Vec<(String, String)>, CommandError> {
    let results = logs.iter_mut().map(|log| {
        let text = log.read_new().map_err(|error| {
            CommandError::Failed(format!("cannot read {}: {error}", log.file.display()))
        })?;
        let lines = text.split_inclusive('\n').filter(|line| !is_probe(line));
        Ok((log.node.clone(), lines.collect()))
    });
    results.collect()
}

/// Whether a line of an access log is about a probe from another node, which no visitor sent.
fn is_probe(line: &str) -> bool {
    line.split_once('"').is_some_and(|(_, request)| request.starts_with("OPTIONS *"))
}

impl LogReader {
    /// Reads the complete lines since the last call, limited to the last [`MAX_READ`] bytes.
    fn read_new(&mut self) -> io::Result<String> {
        let mut file = match File::open(&self.file) {
            // Rotation has renamed it, and the new file does not exist yet.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.offset = 0;
                return Ok(String::new());
            }
            opened => opened?,
        };
        let length = file.metadata()?.len();
        if length < self.offset {
            self.offset = 0; // the log was rotated
        }
        let from = self.offset.max(length.saturating_sub(MAX_READ));
        file.seek(SeekFrom::Start(from))?;
        let mut bytes = Vec::new();
        file.take(length - from).read_to_end(&mut bytes)?;
        let complete_len = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        bytes.truncate(complete_len); // the rest of an unfinished line comes with the next call
        self.offset = from + u64::try_from(complete_len).unwrap_or_default();
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

/// The logs in `dir` by node.
fn list_log_files(dir: &Path) -> Vec<(String, PathBuf)> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let logs = entries.filter_map(|entry| {
        let node = entry.file_name().to_str()?.strip_suffix(".log")?.to_owned();
        Some((node, entry.path()))
    });
    let mut logs = Vec::from_iter(logs);
    logs.sort();
    logs
}

/// Merges `logs`, each a node name and its text, by timestamp, and returns the last `max` lines.
fn merge_lines(logs: &[(String, String)], max: usize) -> String {
    let mut lines = Vec::new();
    for (node, text) in logs {
        let mut time = "";
        let all: Vec<&str> = text.lines().collect();
        for line in all.iter().skip(all.len().saturating_sub(max)) {
            let first = line.split(' ').next().unwrap_or_default();
            if first.ends_with('Z') && first.contains('T') {
                time = first; // lines without a timestamp inherit the previous one
            }
            lines.push((time, node.as_str(), *line));
        }
    }
    lines.sort_by_key(|(time, _, _)| *time); // stable: lines of one node keep their order
    let width = logs.iter().map(|(node, _)| node.len()).max().unwrap_or_default();
    let last = lines.iter().skip(lines.len().saturating_sub(max));
    last.map(|(_, node, line)| {
        let line = escape_line(line);
        format!("{node:<width$}  {line}\n")
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use std::fs::OpenOptions;
    use std::io::Write;

    use super::{LogReader, is_probe, matches_node, merge_lines};

    #[test]
    fn hides_only_probes() {
        assert!(is_probe(r#"2026-01-01T00:00:01Z 127.0.0.1 "OPTIONS *" 204 - 0 0.1"#));
        assert!(!is_probe(r#"127.0.0.1 - - [now] "GET / HTTP/1.1" 200 1 "-" "OPTIONS *""#));
    }

    #[test]
    fn nodes_are_named_one_by_one_or_together() {
        for (node, typed, want) in [
            ("fra-1", "fra-1", true),
            ("fra-1", "FRA", true),
            ("control-2", "control", true),
            ("front", "front", true),
            ("fra-1", "fr", false),
            ("fra-1", "fra-2", false),
        ] {
            assert_eq!(matches_node(node, typed), want, "{node}, {typed}");
        }
    }

    #[test]
    fn follows_a_log_line_by_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut log =
            LogReader { node: "fra-1".to_owned(), file: file.path().to_owned(), offset: 0 };
        let write = |text: &str| {
            let mut file = OpenOptions::new().append(true).open(file.path()).unwrap();
            file.write_all(text.as_bytes()).unwrap();
        };
        write("one\ntw");
        assert_eq!(log.read_new().unwrap(), "one\n");
        assert_eq!(log.read_new().unwrap(), "");
        write("o\n");
        assert_eq!(log.read_new().unwrap(), "two\n");
        file.as_file().set_len(0).unwrap();
        write("new\n");
        assert_eq!(log.read_new().unwrap(), "new\n");
    }

    #[test]
    fn merges_logs_by_time() {
        let logs = [
            (
                "fra-1".to_owned(),
                "2026-01-01T00:00:01Z a\n2026-01-01T00:00:03Z c\n  more\u{1b}[31m\n".to_owned(),
            ),
            ("front".to_owned(), "2026-01-01T00:00:02Z b\n2026-01-01T00:00:04Z d\n".to_owned()),
        ];
        let text = merge_lines(&logs, 4);
        let lines: Vec<&str> = text.lines().collect();
        let want = [
            "front  2026-01-01T00:00:02Z b",
            "fra-1  2026-01-01T00:00:03Z c",
            r"fra-1    more\u001b[31m",
            "front  2026-01-01T00:00:04Z d",
        ];
        assert_eq!(lines, want);
    }
}
