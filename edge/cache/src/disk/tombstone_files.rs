//! Keeps [tombstones](crate::store::tombstones) across restarts, like the copies that they void at
//! other edges.
//!
//! Each table has a file that is replaced whole, so a crawler's 404s do not delay the tombstones of
//! cached pages. It has [`VERSION`], the boot id and the records in postcard, then an XXH3 checksum.
//!
//! # Invariants
//! - No header or cookie of a client is written, and no query of a URL that was never cached.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_config::atomic_file::{OWNER_ONLY, write_atomically};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::warn;
use xxhash_rust::xxh3::xxh3_64;

use crate::disk::record::Timestamp;
use crate::store::tombstones::{Tombstone, Tombstones, redact_name};

const VERSION: u8 = 1;
/// Max bytes per second for each file, which limits flash wear. A full table takes about a minute.
const MAX_WRITE_RATE: u64 = 64 << 10;
const RETRY_DELAY: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
struct TombstoneRecord {
    name: String,
    at: [u64; 2],
    spared: Option<u16>,
}

pub(super) struct TombstoneFiles {
    pub(super) tombstones: Arc<Tombstones>,
    /// Empty once closed, because another process may have the directory.
    files: Mutex<Vec<TableFile>>,
}

impl TombstoneFiles {
    pub(super) fn new(dir: &Path) -> Self {
        let build = |name: &str, was_cached| TableFile {
            path: dir.join(name),
            was_cached,
            saved_revision: 0,
            paused_until: None,
        };
        let files = vec![build("cached.tombstones", true), build("uncached.tombstones", false)];
        Self { tombstones: Arc::default(), files: Mutex::new(files) }
    }

    pub(super) fn load(&self, timestamp: &Timestamp) {
        for file in &*self.files.lock() {
            if let Err(error) = file.load(&self.tombstones, timestamp)
                && error.kind() != ErrorKind::NotFound
            {
                warn!(%error, file = %file.path.display(), "cannot read the list of withdrawn pages");
            }
        }
    }

    pub(super) fn save_due(&self, read_clocks: impl Fn() -> Timestamp) {
        for file in &mut *self.files.lock() {
            if file.paused_until <= Some(read_clocks().now.mono) {
                file.save(&self.tombstones, &read_clocks);
            }
        }
    }

    pub(super) fn close(&self, read_clocks: impl Fn() -> Timestamp) {
        for mut file in self.files.lock().drain(..) {
            file.save(&self.tombstones, &read_clocks);
        }
    }
}

struct TableFile {
    path: PathBuf,
    was_cached: bool,
    saved_revision: u64,
    paused_until: Option<Instant>,
}

impl TableFile {
    fn load(&self, tombstones: &Tombstones, timestamp: &Timestamp) -> io::Result<()> {
        let (boot, mut records) =
            decode_file(&fs::read(&self.path)?).ok_or(ErrorKind::InvalidData)?;
        records.sort_unstable_by_key(|record| record.at); // so that the oldest are displaced first
        for TombstoneRecord { name, at, spared } in records {
            // If the clock has gone back, use an age of zero, so that the tombstone voids all
            // copies so far.
            let age = timestamp.elapsed_since(at, boot).unwrap_or_default();
            let tombstone = Tombstone::from_age(timestamp.now.mono, age, spared, self.was_cached);
            tombstones.record(&name.as_str().into(), tombstone);
        }
        Ok(())
    }

    fn save(&mut self, tombstones: &Tombstones, read_clocks: &dyn Fn() -> Timestamp) {
        let revision = tombstones.read_revision(self.was_cached);
        if revision == self.saved_revision {
            return;
        }
        let table = tombstones.list_table(self.was_cached);
        let timestamp = read_clocks(); // after the list, so that no tombstone is in its future
        let mut records = Vec::new();
        for (name, tombstone) in table {
            if self.was_cached || !name.resource().target.contains('?') {
                records.push(TombstoneRecord {
                    name: redact_name(name.as_str()).unwrap_or(name).to_string(),
                    at: timestamp.encode_instant(tombstone.at),
                    spared: tombstone.spared.map(u16::from),
                });
            }
        }
        let bytes = encode_file(timestamp.boot, &records);
        if let Err(error) = write_atomically(&self.path, &bytes, OWNER_ONLY) {
            warn!(%error, file = %self.path.display(), "cannot write the list of withdrawn pages");
            self.paused_until = Some(timestamp.now.mono + RETRY_DELAY);
            return;
        }
        self.saved_revision = revision;
        let pause = Duration::from_millis(bytes.len() as u64 * 1_000 / MAX_WRITE_RATE);
        self.paused_until = Some(timestamp.now.mono + pause);
    }
}

fn encode_file(boot: [u8; 16], records: &[TombstoneRecord]) -> Vec<u8> {
    let mut bytes = postcard::to_vec(&(VERSION, boot, records)).expect("all lengths are known");
    let checksum = xxh3_64(&bytes);
    bytes.extend(checksum.to_le_bytes());
    bytes
}

fn decode_file(bytes: &[u8]) -> Option<([u8; 16], Vec<TombstoneRecord>)> {
    let (content, checksum) = bytes.split_last_chunk::<8>()?;
    if xxh3_64(content) != u64::from_le_bytes(*checksum) {
        return None;
    }
    postcard::from_bytes(content.strip_prefix(&[VERSION])?).ok()
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use meridian_edge_http::clock::{SystemClock, TimeSource as _};
    use meridian_edge_semantics::time::Now;

    use super::*;

    #[test]
    fn tombstones_outlast_a_reboot_and_a_restart_without_credentials() {
        let dir = tempfile::tempdir().unwrap();
        let at = SystemClock.mono();
        let read_clocks = |seconds: u64, boot| {
            let elapsed = Duration::from_secs(seconds);
            let wall = UNIX_EPOCH + Duration::from_secs(1_000) + elapsed;
            let now = Now { wall, mono: at + elapsed };
            let since_boot = Duration::from_secs(5);
            Timestamp { now, since_boot, boot: [boot; 16], clock_went_back: false }
        };
        let keys = ["s http;cookie=id=secret  /a", "s http  /b", "s http  /c?secret"];
        let files = TombstoneFiles::new(dir.path());
        for key in keys {
            files.tombstones.record(&key.into(), Tombstone { at, spared: None, was_cached: false });
        }
        files.save_due(|| read_clocks(1, 1));
        let bytes = fs::read(dir.path().join("uncached.tombstones")).unwrap();
        assert!(!String::from_utf8_lossy(&bytes).contains("secret"));
        for _ in 0..2 {
            let files = TombstoneFiles::new(dir.path());
            files.load(&read_clocks(100, 2));
            assert_eq!(
                keys.map(|key| files.tombstones.find_latest(key)),
                [Some(at), Some(at), None]
            );
            assert_eq!(files.tombstones.find_latest("s http;cookie=id=other  /a"), None);
            files.close(|| read_clocks(100, 2));
        }
    }

    #[test]
    fn reads_version_1_of_tombstones_unless_damaged() {
        let content = b"\x01boot-id-16-bytes\x01\x07s *  /a\x09\x05\x01\x94\x03";
        let mut bytes = content.to_vec();
        bytes.extend(xxh3_64(content).to_le_bytes());
        let (_boot, records) = decode_file(&bytes).unwrap();
        let TombstoneRecord { name, at, spared } = &records[0];
        assert_eq!((name.as_str(), *at, *spared), ("s *  /a", [9, 5], Some(404)));
        bytes[20] ^= 1;
        assert!(decode_file(&bytes).is_none());
    }
}
