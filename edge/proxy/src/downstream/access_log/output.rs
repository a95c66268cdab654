//! The destinations of the access log: standard output, a file, or the syslog socket.
//!
//! # Invariants
//! - A file that was renamed or removed is recreated before the next lines are written.
//! - With `rotate_size`, lines are dropped if the file cannot be rotated: it must not fill the disk.
//! - After an error that truncated a line, the next one starts on a new line.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::num::NonZeroU8;
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process;

use memchr::memchr_iter;
use meridian_config::edge::access_log::{AccessLog, Destination};
use rustix::fs::{Mode, OFlags};

/// Facility `local7` and severity `info`, as usual for web servers.
const PRIORITY: &str = "<190>";

const DEFAULT_ROTATE_KEEP: u8 = 5;

#[derive(Debug)]
pub(super) enum Output {
    Off,
    LineWriter(LineWriter),
    File(LogFile),
    /// A file for which the disk has had no room so far.
    PendingFile {
        path: PathBuf,
        rotation: Option<Rotation>,
    },
    Syslog(Syslog),
}

/// A failed write, and the number of lines that it dropped.
#[derive(Debug)]
pub(super) struct WriteError {
    pub(super) lines: u64,
    pub(super) cause: io::Error,
}

impl WriteError {
    fn for_lines(lines: &[u8], cause: io::Error) -> Self {
        Self { lines: memchr_iter(b'\n', lines).count() as u64, cause }
    }
}

fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

impl Output {
    /// Opens the destination. Blocks.
    pub(super) fn open(config: &AccessLog) -> io::Result<Self> {
        Ok(match &config.to {
            Destination::Stdout => {
                let stdout = io::stdout().as_fd().try_clone_to_owned()?;
                Self::LineWriter(LineWriter { file: stdout.into(), has_partial_line: false })
            }
            Destination::File(path) => {
                let keep = config.rotate_keep.map_or(DEFAULT_ROTATE_KEEP, NonZeroU8::get);
                let rotation = config.rotate_size.map(|size| Rotation { size: size.get(), keep });
                match LogFile::open(path, rotation) {
                    Err(error) if is_disk_full(&error) => {
                        Self::PendingFile { path: path.clone(), rotation }
                    }
                    opened => Self::File(opened?),
                }
            }
            Destination::Syslog(path) => {
                let (path, socket) = (path.clone(), connect_syslog(path)?);
                Self::Syslog(Syslog { path, socket })
            }
        })
    }

    /// Writes complete lines. Blocks.
    ///
    /// # Errors
    /// If some of them are dropped.
    pub(super) fn write(&mut self, lines: &[u8]) -> Result<(), WriteError> {
        match self {
            Self::Off => Ok(()),
            Self::LineWriter(stream) => stream.write(lines),
            Self::PendingFile { path, rotation } => {
                let opened = LogFile::open(path, *rotation);
                *self = Self::File(opened.map_err(|cause| WriteError::for_lines(lines, cause))?);
                self.write(lines)
            }
            Self::File(file) => match file.reopen_if_rotated() {
                Ok(()) => file.stream.write(lines),
                Err(cause) => Err(WriteError::for_lines(lines, cause)),
            },
            Self::Syslog(syslog) => syslog.write(lines),
        }
    }
}

#[derive(Debug)]
pub(super) struct LineWriter {
    file: File,
    /// The last line lacks its newline.
    has_partial_line: bool,
}

impl LineWriter {
    fn write(&mut self, lines: &[u8]) -> Result<(), WriteError> {
        if self.has_partial_line {
            self.file.write_all(b"\n").map_err(|cause| WriteError::for_lines(lines, cause))?;
            self.has_partial_line = false;
        }
        let mut rest = lines;
        while !rest.is_empty() {
            let error = match self.file.write(rest) {
                Ok(0) => io::ErrorKind::WriteZero.into(),
                Ok(written) => {
                    rest = rest.get(written..).unwrap_or_default();
                    continue;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => error,
            };
            let written = lines.strip_suffix(rest).unwrap_or_default();
            self.has_partial_line = written.last().is_some_and(|byte| *byte != b'\n');
            return Err(WriteError::for_lines(rest, error));
        }
        Ok(())
    }
}

#[derive(Debug)]
pub(super) struct LogFile {
    path: PathBuf,
    stream: LineWriter,
    /// Device and inode of the open file.
    id: (u64, u64),
    rotation: Option<Rotation>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Rotation {
    size: u64,
    keep: u8,
}

impl Rotation {
    /// Renames the file to `PATH.1`, after each older file has moved up. The oldest is replaced.
    fn rotate(self, path: &Path) -> io::Result<()> {
        let numbered = |number: u8| path.with_added_extension(number.to_string());
        for number in (1..self.keep).rev() {
            match fs::rename(numbered(number), numbered(number + 1)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        fs::rename(path, numbered(1))
    }
}

impl LogFile {
    fn open(path: &Path, rotation: Option<Rotation>) -> io::Result<Self> {
        // Without `NONBLOCK`, opening a FIFO would wait for its reader.
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::APPEND | OFlags::CLOEXEC;
        let mode = Mode::RUSR | Mode::WUSR | Mode::RGRP;
        let file = rustix::fs::open(path, flags | OFlags::NONBLOCK, mode)?;
        rustix::fs::fcntl_setfl(&file, OFlags::APPEND)?;
        let file = File::from(file);
        let metadata = file.metadata()?;
        let path = path.to_owned();
        let id = (metadata.dev(), metadata.ino());
        Ok(Self { path, stream: LineWriter { file, has_partial_line: false }, id, rotation })
    }

    /// Rotates the file if it is full, and recreates it if it was renamed or removed.
    fn reopen_if_rotated(&mut self) -> io::Result<()> {
        if let Ok(metadata) = fs::metadata(&self.path)
            && (metadata.dev(), metadata.ino()) == self.id
        {
            match self.rotation.filter(|rotation| metadata.len() >= rotation.size) {
                Some(rotation) => rotation.rotate(&self.path)?,
                None => return Ok(()),
            }
        }
        match Self::open(&self.path, self.rotation) {
            Ok(file) => *self = file,
            // The file was renamed, and the edge cannot create a new one: keep writing to the old
            // one.
            Err(_) if self.stream.file.metadata().is_ok_and(|metadata| metadata.nlink() > 0) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

#[derive(Debug)]
pub(super) struct Syslog {
    path: PathBuf,
    socket: UnixDatagram,
}

fn connect_syslog(path: &Path) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.connect(path)?;
    Ok(socket)
}

impl Syslog {
    /// Sends one message per line, in the local syslog format: the receiver adds time and host.
    fn write(&mut self, lines: &[u8]) -> Result<(), WriteError> {
        let prefix = format!("{PRIORITY}meridian[{}]: ", process::id());
        let mut failure: Option<WriteError> = None;
        for line in lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            if let Err(cause) = self.send(&[prefix.as_bytes(), line].concat()) {
                let lines = failure.map_or(0, |failure| failure.lines) + 1;
                failure = Some(WriteError { lines, cause });
            }
        }
        failure.map_or(Ok(()), Err)
    }

    fn send(&mut self, message: &[u8]) -> io::Result<()> {
        if self.socket.send(message).is_ok() {
            return Ok(());
        }
        self.socket = connect_syslog(&self.path)?; // the syslog daemon may have restarted
        self.socket.send(message).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::net::UnixDatagram;

    use super::{AccessLog, LineWriter, Output};

    fn open(to: &str) -> Output {
        Output::open(&AccessLog { to: to.parse().unwrap(), ..AccessLog::default() }).unwrap()
    }

    #[test]
    fn a_pending_file_is_created_once_that_is_possible() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log/access.log");
        let mut output = Output::PendingFile { path: path.clone(), rotation: None };
        assert_eq!(output.write(b"1\n2\n").unwrap_err().lines, 2);
        fs::create_dir(folder.path().join("log")).unwrap();
        output.write(b"3\n").unwrap();
        assert_eq!(fs::read_to_string(path).unwrap(), "3\n");
    }

    #[test]
    fn a_full_file_is_rotated_and_the_oldest_dropped() {
        let folder = tempfile::tempdir().unwrap();
        let config = AccessLog {
            to: folder.path().join("access.log").to_str().unwrap().parse().unwrap(),
            rotate_size: Some("4B".parse().unwrap()),
            rotate_keep: Some(2.try_into().unwrap()),
            ..AccessLog::default()
        };
        let mut output = Output::open(&config).unwrap();
        for line in 'a'..='g' {
            output.write(format!("{line}\n").as_bytes()).unwrap();
        }
        let read = |name: &str| fs::read_to_string(folder.path().join(name)).unwrap();
        let files = ["access.log", "access.log.1", "access.log.2"];
        assert_eq!(files.map(read), ["g\n", "e\nf\n", "c\nd\n"]);
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 3);
    }

    #[test]
    fn files_are_made_anew_after_they_were_renamed_or_removed() {
        let folder = tempfile::tempdir().unwrap();
        let (path, old) = (folder.path().join("access.log"), folder.path().join("access.log.1"));
        let mut output = open(path.to_str().unwrap());
        output.write(b"a\n").unwrap();
        fs::rename(&path, &old).unwrap();
        output.write(b"b\n").unwrap();
        assert_eq!(fs::read_to_string(&old).unwrap(), "a\n");
        assert_eq!(fs::read_to_string(&path).unwrap(), "b\n");
        fs::remove_file(&path).unwrap();
        output.write(b"c\n").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "c\n");
    }

    #[test]
    fn lines_are_lost_while_their_folder_is_gone() {
        let folder = tempfile::tempdir().unwrap();
        let inner = folder.path().join("a");
        fs::create_dir(&inner).unwrap();
        let path = inner.join("access.log");
        let mut output = open(path.to_str().unwrap());
        fs::remove_dir_all(&inner).unwrap();
        assert_eq!(output.write(b"a\nb\n").unwrap_err().lines, 2);
        fs::create_dir(&inner).unwrap();
        output.write(b"c\n").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "c\n");
    }

    /// `/dev/full` takes nothing, as a full disk.
    #[test]
    fn a_full_disk_loses_lines_and_cuts_no_later_one() {
        let mut output = open("/dev/full");
        assert_eq!(output.write(b"a\nb\nc\n").unwrap_err().lines, 3);
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("f");
        fs::write(&path, "half a li").unwrap();
        let file = File::options().append(true).open(&path).unwrap();
        LineWriter { file, has_partial_line: true }.write(b"a\n").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "half a li\na\n");
    }

    #[test]
    fn each_line_is_a_message_for_syslog() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        let listen = || UnixDatagram::bind(&path).unwrap();
        let read = |socket: &UnixDatagram| {
            let mut room = [0; 256];
            let length = socket.recv(&mut room).unwrap();
            String::from_utf8(room[..length].to_vec()).unwrap()
        };
        let socket = listen();
        let to = format!("syslog:{}", path.display());
        let mut output = open(&to);
        output.write(b"a b\nc\n").unwrap();
        let start = format!("<190>meridian[{}]: ", std::process::id());
        assert_eq!([read(&socket), read(&socket)], [format!("{start}a b"), format!("{start}c")]);
        drop(socket);
        fs::remove_file(&path).unwrap();
        assert_eq!(output.write(b"lost\n").unwrap_err().lines, 1);
        let socket = listen();
        output.write(b"again\n").unwrap();
        assert_eq!(read(&socket), format!("{start}again"));
    }
}
