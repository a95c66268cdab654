//! Secrets of session tickets that one node makes for itself, and keeps in a file: sessions resume after a
//! restart.
//!
//! Nodes that are to resume the sessions of each other need shared secrets instead ([`Tickets::turn`]).
//!
//! # Invariants
//! - The file is readable by its owner alone, and is replaced as a whole.
//! - A secret is at most three periods old, also after a long stop.
//!
//! [`Tickets::turn`]: crate::tickets::Tickets::turn

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use meridian_config::atomic_file::{OWNER_ONLY, write_atomically};
use meridian_config::hex;

use crate::certificate::read_secret;
use crate::error::TlsError;
use crate::tickets::{Secrets, TURN};

/// The first line of the file, with the number of its format.
const HEAD: &str = "meridian ticket secrets 1";

/// Secrets, and when they were turned.
#[derive(Debug)]
pub struct KeptSecrets {
    path: Option<PathBuf>,
    secrets: Secrets,
    turned: Duration,
}

impl KeptSecrets {
    /// Reads them from `path`, if there is one. Returns also why they could not be read: then they are new.
    ///
    /// # Errors
    /// If the system has no random numbers.
    pub fn open(
        path: Option<PathBuf>,
        now: Duration,
    ) -> Result<(Self, Option<TlsError>), TlsError> {
        let read = path.as_deref().map(read).transpose();
        let (known, problem) = match read {
            Ok(known) => (known, None),
            Err(TlsError::Read { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                (None, None)
            }
            Err(problem) => (None, Some(problem)),
        };
        let is_new = known.is_none();
        let (secrets, turned) = match known {
            Some(known) => known,
            None => (Secrets::random()?, now),
        };
        let mut kept = Self { path, secrets, turned: turned.min(now) };
        let unsaved = if is_new { kept.save().err() } else { kept.turn(now).err() };
        Ok((kept, problem.or(unsaved)))
    }

    /// The secrets that count now.
    pub const fn secrets(&self) -> Secrets {
        self.secrets
    }

    /// Turns them as often as is due at the time `now`, since 1970. Returns whether they have changed.
    ///
    /// # Errors
    /// If they cannot be saved. They count nevertheless.
    pub fn turn(&mut self, now: Duration) -> Result<bool, TlsError> {
        self.turned = self.turned.min(now); // the clock may have gone back
        let due = now.saturating_sub(self.turned).as_secs() / TURN.as_secs();
        if due == 0 {
            return Ok(false);
        }
        for _ in 0..due.min(3) {
            self.secrets = self.secrets.turned()?;
        }
        self.turned = now;
        self.save()?;
        Ok(true)
    }

    fn save(&self) -> Result<(), TlsError> {
        let Some(path) = &self.path else { return Ok(()) };
        let failed = |source| TlsError::Write { path: path.clone(), source };
        write_secret(path, &self.text()).map_err(failed)
    }

    fn text(&self) -> String {
        let Secrets { next, present, last } = self.secrets;
        let lines = [next, present, last].map(|secret| hex::encode(&secret));
        format!("{HEAD}\n{}\n{}\n", self.turned.as_secs(), lines.join("\n"))
    }
}

/// Replaces the file as a whole, readable only by its owner. Blocks.
///
/// # Errors
/// If it cannot be written.
pub fn write_secret(path: &Path, text: &str) -> io::Result<()> {
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder)?;
    }
    write_atomically(path, text.as_bytes(), OWNER_ONLY)
}

fn read(path: &Path) -> Result<(Secrets, Duration), TlsError> {
    let text = read_secret(path)?;
    let known = str::from_utf8(&text).ok().and_then(parse);
    known.ok_or_else(|| TlsError::File { path: path.to_owned(), source: TlsError::Secrets.into() })
}

fn parse(text: &str) -> Option<(Secrets, Duration)> {
    let mut lines = text.strip_prefix(HEAD)?.trim().lines();
    let turned = Duration::from_secs(lines.next()?.parse().ok()?);
    let mut secret = || hex::decode(lines.next()?);
    Some((Secrets { next: secret()?, present: secret()?, last: secret()? }, turned))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    use super::*;

    const NOW: Duration = Duration::from_secs(1_800_000_000);

    fn open(path: &Path, now: Duration) -> Secrets {
        let (kept, problem) = KeptSecrets::open(Some(path.to_owned()), now).unwrap();
        assert!(problem.is_none(), "{problem:?}");
        kept.secrets()
    }

    #[test]
    fn a_restart_keeps_and_turns_them() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state/tickets");
        let first = open(&path, NOW);
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert!(open(&path, NOW + TURN / 2) == first);
        let second = open(&path, NOW + TURN);
        assert!(second.present == first.next && second.last == first.present);
        assert!(open(&path, NOW) == second, "a clock that goes back changes nothing");
        let late = open(&path, NOW + TURN * 100);
        let old = [second.next, second.present, second.last];
        assert!(![late.next, late.present, late.last].iter().any(|one| old.contains(one)));
        let (mut kept, _) = KeptSecrets::open(None, NOW + TURN * 9).unwrap();
        assert!(!kept.turn(NOW).unwrap(), "the clock has gone back");
        assert!(kept.turn(NOW + TURN).unwrap());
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
            let (kept, problem) = KeptSecrets::open(Some(path.clone()), NOW).unwrap();
            assert!(problem.unwrap().to_string().contains("tickets"));
            assert!(kept.secrets() != first && open(&path, NOW) == kept.secrets());
        }
        let (kept, problem) = KeptSecrets::open(None, NOW).unwrap();
        assert!(problem.is_none() && kept.secrets() != first);
    }

    #[test]
    fn opens_files_of_this_format() {
        let text =
            format!("{HEAD}\n7\n{}\n{}\n{}\n", "01".repeat(32), "0a".repeat(32), "ff".repeat(32));
        let (secrets, turned) = parse(&text).unwrap();
        assert_eq!(turned, Duration::from_secs(7));
        assert!(secrets == Secrets { next: [1; 32], present: [10; 32], last: [255; 32] });
    }
}
