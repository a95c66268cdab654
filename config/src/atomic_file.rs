//! Replaces a file atomically: readers see the old or the new content, never a part.
//!
//! The content goes to `NAME.new`, which is then renamed. That name is fixed so that the next write
//! removes what a crash left behind. Callers must not write the same file concurrently.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// File mode for secrets: only the owner can read and write.
pub const OWNER_ONLY: u32 = 0o600;

/// The mode that `File::create` uses: only the umask restricts it.
pub const DEFAULT_MODE: u32 = 0o666;

/// Replaces the file at `path` with one that has `mode` from its creation, and blocks until the
/// change would survive a power failure.
///
/// # Errors
/// If the file cannot be written or synced. It then has its old or its new content.
pub fn write_atomically(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let (temp_path, file) = write_temp_file(path, content, mode)?;
    file.sync_all()?;
    fs::rename(temp_path, path)?;
    sync_parent_dir(path)
}

/// Like [`write_atomically`], but faster, for files that may be lost in a power failure.
///
/// # Errors
/// If the file cannot be written. It then has its old content.
pub fn write_without_sync(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let (temp_path, _file) = write_temp_file(path, content, mode)?;
    fs::rename(temp_path, path)
}

/// Makes the creation or renaming of the file at `path` durable, where the directory allows it.
///
/// # Errors
/// If the disk fails.
pub fn sync_parent_dir(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let dir = File::open(parent.unwrap_or(Path::new(".")));
    dir.and_then(|dir| dir.sync_all()).or_else(|error| match error.kind() {
        // A directory may be write-only, and some network file systems cannot sync one.
        ErrorKind::PermissionDenied | ErrorKind::InvalidInput | ErrorKind::Unsupported => Ok(()),
        _ => Err(error),
    })
}

fn write_temp_file(path: &Path, content: &[u8], mode: u32) -> io::Result<(PathBuf, File)> {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".new");
    let temp_path = path.with_file_name(name);
    // A leftover file would keep its own permissions.
    match fs::remove_file(&temp_path) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&temp_path)?;
    file.write_all(content)?;
    Ok((temp_path, file))
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn replaces_the_file_and_a_leftover_with_wider_permissions() {
        for write in [write_atomically, write_without_sync] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("ca.key");
            let leftover = dir.path().join("ca.key.new");
            for file in [&path, &leftover] {
                fs::write(file, "old content").unwrap();
                fs::set_permissions(file, Permissions::from_mode(0o644)).unwrap();
            }
            write(&path, b"new", OWNER_ONLY).unwrap();
            assert_eq!(fs::read(&path).unwrap(), b"new");
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
            assert!(!leftover.exists());
        }
    }

    #[test]
    fn keeps_the_old_content_after_a_failure() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        fs::write(&path, "old").unwrap();
        fs::create_dir(dir.path().join("a.new")).unwrap();
        assert!(write_atomically(&path, b"new", DEFAULT_MODE).is_err());
        assert_eq!(fs::read(&path).unwrap(), b"old");
    }

    #[test]
    fn syncs_the_current_directory_for_a_bare_name() {
        sync_parent_dir(Path::new("backup.json")).unwrap();
    }
}
