//! The session ticket keys that one node generates for itself. They are persisted, so that sessions
//! resume after a restart.
//!
//! To resume each other's sessions, nodes need shared keys instead ([`Ticketer::set_keys`]).
//!
//! # Invariants
//! - Only its owner can read the file, and it is replaced atomically.
//! - A key is at most three periods old, even after a long downtime.
//!
//! [`Ticketer::set_keys`]: crate::tickets::Ticketer::set_keys

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use meridian_config::atomic_file::{OWNER_ONLY, write_atomically};
use meridian_config::hex;

use crate::certificate::read_secret;
use crate::error::TlsError;
use crate::tickets::{ROTATION_PERIOD, TicketKeys};

/// The first line of the file, with its format version.
const FILE_HEADER: &str = "meridian ticket secrets 1";

/// Ticket keys, and the time of their last rotation.
#[derive(Debug)]
pub struct TicketKeyStore {
    path: Option<PathBuf>,
    secrets: TicketKeys,
    rotated_at: Duration,
}

impl TicketKeyStore {
    /// Loads the keys from `path`, if given. If that fails, generates new ones and also returns the
    /// error.
    ///
    /// # Errors
    /// If the system has no random numbers.
    pub fn open(
        path: Option<PathBuf>,
        now: Duration,
    ) -> Result<(Self, Option<TlsError>), TlsError> {
        let read = path.as_deref().map(load).transpose();
        let (stored, problem) = match read {
            Ok(stored) => (stored, None),
            Err(TlsError::Read { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                (None, None)
            }
            Err(problem) => (None, Some(problem)),
        };
        let is_new = stored.is_none();
        let (secrets, rotated_at) = match stored {
            Some(stored) => stored,
            None => (TicketKeys::random()?, now),
        };
        let mut store = Self { path, secrets, rotated_at: rotated_at.min(now) };
        let save_error = if is_new { store.save().err() } else { store.rotate(now).err() };
        Ok((store, problem.or(save_error)))
    }

    /// The keys in use.
    pub const fn secrets(&self) -> TicketKeys {
        self.secrets
    }

    /// Performs the rotations that are due at the Unix time `now`. Returns whether the keys have
    /// changed.
    ///
    /// # Errors
    /// If the keys cannot be saved. They take effect nevertheless.
    pub fn rotate(&mut self, now: Duration) -> Result<bool, TlsError> {
        self.rotated_at = self.rotated_at.min(now); // the clock may have gone back
        let due = now.saturating_sub(self.rotated_at).as_secs() / ROTATION_PERIOD.as_secs();
        if due == 0 {
            return Ok(false);
        }
        // Three rotations replace every key, so more would be pointless.
        for _ in 0..due.min(3) {
            self.secrets = self.secrets.rotated()?;
        }
        self.rotated_at = now;
        self.save()?;
        Ok(true)
    }

    fn save(&self) -> Result<(), TlsError> {
        let Some(path) = &self.path else { return Ok(()) };
        let to_error = |source| TlsError::Write { path: path.clone(), source };
        write_secret(path, &self.serialize()).map_err(to_error)
    }

    fn serialize(&self) -> String {
        let TicketKeys { next, current, previous } = self.secrets;
        let lines = [next, current, previous].map(|secret| hex::encode(&secret));
        format!("{FILE_HEADER}\n{}\n{}\n", self.rotated_at.as_secs(), lines.join("\n"))
    }
}

/// Replaces the file atomically, readable only by its owner. Blocks.
///
/// # Errors
/// If it cannot be written.
pub fn write_secret(path: &Path, text: &str) -> io::Result<()> {
    if let Some(dir) = path.parent() {
        fs::create_dir_all(dir)?;
    }
    write_atomically(path, text.as_bytes(), OWNER_ONLY)
}

fn load(path: &Path) -> Result<(TicketKeys, Duration), TlsError> {
    let text = read_secret(path)?;
    let stored = str::from_utf8(&text).ok().and_then(parse);
    stored.ok_or_else(|| TlsError::File {
        path: path.to_owned(),
        source: TlsError::TicketKeys.into(),
    })
}

fn parse(text: &str) -> Option<(TicketKeys, Duration)> {
    let mut lines = text.strip_prefix(FILE_HEADER)?.trim().lines();
    let rotated_at = Duration::from_secs(lines.next()?.parse().ok()?);
    let mut secret = || hex::decode(lines.next()?);
    Some((TicketKeys { next: secret()?, current: secret()?, previous: secret()? }, rotated_at))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    use super::*;

    const NOW: Duration = Duration::from_secs(1_800_000_000);

    fn open(path: &Path, now: Duration) -> TicketKeys {
        let (kept, problem) = TicketKeyStore::open(Some(path.to_owned()), now).unwrap();
        assert!(problem.is_none(), "{problem:?}");
        kept.secrets()
    }

    #[test]
    fn a_restart_keeps_and_turns_them() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state/tickets");
        let first = open(&path, NOW);
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert!(open(&path, NOW + ROTATION_PERIOD / 2) == first);
        let second = open(&path, NOW + ROTATION_PERIOD);
        assert!(second.current == first.next && second.previous == first.current);
        assert!(open(&path, NOW) == second, "a clock that goes back changes nothing");
        let late = open(&path, NOW + ROTATION_PERIOD * 100);
        let old = [second.next, second.current, second.previous];
        assert!(![late.next, late.current, late.previous].iter().any(|one| old.contains(one)));
        let (mut kept, _) = TicketKeyStore::open(None, NOW + ROTATION_PERIOD * 9).unwrap();
        assert!(!kept.rotate(NOW).unwrap(), "the clock has gone back");
        assert!(kept.rotate(NOW + ROTATION_PERIOD).unwrap());
    }

    #[test]
    fn unreadable_files_are_told_and_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tickets");
        let first = open(&path, NOW);
        let whole = fs::read_to_string(&path).unwrap();
        for (text, mode) in [(&whole[..whole.len() - 9], 0o600), ("", 0o600), (&whole, 0o644)] {
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            let (kept, problem) = TicketKeyStore::open(Some(path.clone()), NOW).unwrap();
            assert!(problem.unwrap().to_string().contains("tickets"));
            assert!(kept.secrets() != first && open(&path, NOW) == kept.secrets());
        }
        let (kept, problem) = TicketKeyStore::open(None, NOW).unwrap();
        assert!(problem.is_none() && kept.secrets() != first);
    }

    #[test]
    fn opens_files_of_this_format() {
        let text = format!(
            "{FILE_HEADER}\n7\n{}\n{}\n{}\n",
            "01".repeat(32),
            "0a".repeat(32),
            "ff".repeat(32)
        );
        let (secrets, turned) = parse(&text).unwrap();
        assert_eq!(turned, Duration::from_secs(7));
        assert!(secrets == TicketKeys { next: [1; 32], current: [10; 32], previous: [255; 32] });
    }
}
