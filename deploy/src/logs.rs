//! `meridian logs`: the last lines of the nodes, in order of time.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use crate::cli::LogsArgs;
use crate::error::CommandError;
use crate::output::{notice, write_text};
use crate::running;

/// The folder of the logs in that of a cluster.
const FOLDER: &str = "log";

/// Bytes read of each log at once.
const MAX_READ: u64 = 256 << 10;

/// Pause between two looks for new lines.
const LOOK: Duration = Duration::from_millis(200);

/// Prints the last lines of one node or all, also of a cluster that has ended.
pub(crate) fn logs(args: &LogsArgs) -> Result<(), CommandError> {
    let own = args.dir.join(FOLDER);
    let folder = if own.exists() { own } else { running::folder(&args.dir)?.join(FOLDER) };
    let files = files(&folder);
    let names = Vec::from_iter(files.iter().map(|(name, _)| name.clone())).join(", ");
    if files.is_empty() {
        return Err(CommandError::Usage(format!("there are no logs in {}", folder.display())));
    }
    let is_wanted = |name: &str| args.node.as_deref().is_none_or(|node| is_named(name, node));
    let wanted: Vec<_> = files.into_iter().filter(|(name, _)| is_wanted(name)).collect();
    if wanted.is_empty() {
        let node = args.node.as_deref().unwrap_or_default();
        return Err(CommandError::Usage(format!("there is no node {node}; there are {names}")));
    }
    let logs = wanted.into_iter().map(|(node, file)| Log { node, file, read: 0 });
    let mut logs = Vec::from_iter(logs);
    notice(&format!("the last lines; all are in {}", folder.display()));
    write_text(&merged(&read(&mut logs)?, args.last))?;
    if !args.follow {
        return Ok(());
    }
    loop {
        sleep(LOOK);
        let new = merged(&read(&mut logs)?, usize::MAX);
        if !new.is_empty() {
            write_text(&new)?;
        }
    }
}

/// Whether `typed` names the node: by its name, or without the number that ends it, so that `fra` and
/// `control` name all of their nodes.
fn is_named(node: &str, typed: &str) -> bool {
    let typed = typed.trim().to_lowercase();
    node == typed || node.rsplit_once('-').is_some_and(|(kind, _number)| kind == typed)
}

/// A log that is read while its node writes it.
struct Log {
    node: String,
    file: PathBuf,
    /// Number of bytes read.
    read: u64,
}

/// The new lines of each log, with its node.
fn read(logs: &mut [Log]) -> Result<Vec<(String, String)>, CommandError> {
    let each = logs.iter_mut().map(|log| {
        let text = log.next().map_err(|error| {
            CommandError::Failed(format!("cannot read {}: {error}", log.file.display()))
        })?;
        Ok((log.node.clone(), text))
    });
    each.collect()
}

impl Log {
    /// The lines since the last call, of the last [`MAX_READ`] bytes.
    fn next(&mut self) -> io::Result<String> {
        let mut file = File::open(&self.file)?;
        let length = file.metadata()?.len();
        if length < self.read {
            self.read = 0; // a full log was renamed, and this is the next one
        }
        let from = self.read.max(length.saturating_sub(MAX_READ));
        file.seek(SeekFrom::Start(from))?;
        let mut bytes = Vec::new();
        file.take(length - from).read_to_end(&mut bytes)?;
        let whole = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        bytes.truncate(whole); // the rest of an unfinished line comes with the next call
        self.read = from + u64::try_from(whole).unwrap_or_default();
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

/// The logs in `folder` by node.
fn files(folder: &Path) -> Vec<(String, PathBuf)> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let logs = entries.filter_map(|entry| {
        let node = entry.file_name().to_str()?.strip_suffix(".log")?.to_owned();
        Some((node, entry.path()))
    });
    let mut logs = Vec::from_iter(logs);
    logs.sort();
    logs
}

/// The last `most` lines of the `logs`, each a node and its text, by time.
fn merged(logs: &[(String, String)], most: usize) -> String {
    let mut lines = Vec::new();
    for (node, text) in logs {
        let mut time = "";
        let all: Vec<&str> = text.lines().collect();
        for line in all.iter().skip(all.len().saturating_sub(most)) {
            let first = line.split(' ').next().unwrap_or_default();
            if first.ends_with('Z') && first.contains('T') {
                time = first; // other lines belong to the one before
            }
            lines.push((time, node.as_str(), *line));
        }
    }
    lines.sort_by_key(|(time, _, _)| *time); // stable: lines of one node keep their order
    let width = logs.iter().map(|(node, _)| node.len()).max().unwrap_or_default();
    let last = lines.iter().skip(lines.len().saturating_sub(most));
    last.map(|(_, node, line)| {
        let line: String = line.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
        format!("{node:<width$}  {line}\n")
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use std::fs::OpenOptions;
    use std::io::Write;

    use super::{Log, is_named, merged};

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
            assert_eq!(is_named(node, typed), want, "{node}, {typed}");
        }
    }

    #[test]
    fn follows_a_log_line_by_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut log = Log { node: "fra-1".to_owned(), file: file.path().to_owned(), read: 0 };
        let write = |text: &str| {
            let mut file = OpenOptions::new().append(true).open(file.path()).unwrap();
            file.write_all(text.as_bytes()).unwrap();
        };
        write("one\ntw");
        assert_eq!(log.next().unwrap(), "one\n");
        assert_eq!(log.next().unwrap(), "");
        write("o\n");
        assert_eq!(log.next().unwrap(), "two\n");
        file.as_file().set_len(0).unwrap();
        write("new\n");
        assert_eq!(log.next().unwrap(), "new\n");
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
        let text = merged(&logs, 4);
        let lines: Vec<&str> = text.lines().collect();
        let want = [
            "front  2026-01-01T00:00:02Z b",
            "fra-1  2026-01-01T00:00:03Z c",
            "fra-1    more [31m",
            "front  2026-01-01T00:00:04Z d",
        ];
        assert_eq!(lines, want);
    }
}
