//! Lets commands find an edge without a control plane from its folder, also if it has no `edge.toml`.
//!
//! Each such edge keeps a record locked in the data directory of its account, so that it writes
//! nothing into a folder that may be served or under version control.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::local_authority::find_data_dir;

#[derive(Debug, Serialize, Deserialize)]
pub struct RunningEdge {
    /// The URL of its admin listener.
    pub admin: String,
    /// Its configuration file, unless it has only flags and site files.
    pub file: Option<PathBuf>,
    /// Where it was started, and where its files are.
    pub folders: Vec<PathBuf>,
}

fn find_records_dir() -> Option<PathBuf> {
    Some(find_data_dir()?.join("meridian/edges"))
}

impl RunningEdge {
    /// The record is valid while the result is open. The lock is shared, because two processes run
    /// during an upgrade.
    pub fn write_record(&self) -> io::Result<File> {
        let dir = find_records_dir().ok_or(io::ErrorKind::NotFound)?;
        fs::create_dir_all(&dir)?;
        let mut record = File::create(dir.join(self.admin.replace(['/', ':'], "-")))?;
        record.write_all(&serde_json::to_vec(self)?)?;
        record.lock_shared()?;
        Ok(record)
    }
}

/// The edges of this account that run in `folder`.
pub(crate) fn list_running_edges(folder: &Path) -> Vec<RunningEdge> {
    let Ok(folder) = folder.canonicalize() else { return Vec::new() };
    let records = find_records_dir().and_then(|dir| fs::read_dir(dir).ok());
    let edges =
        records.into_iter().flatten().flatten().filter_map(|entry| read_record(&entry.path()));
    edges.filter(|edge| edge.folders.contains(&folder)).collect()
}

/// `None` if its edge has stopped.
fn read_record(path: &Path) -> Option<RunningEdge> {
    let record = File::open(path).ok()?;
    let Err(TryLockError::WouldBlock) = record.try_lock() else { return None };
    serde_json::from_reader(io::BufReader::new(record)).ok()
}
