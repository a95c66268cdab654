//! The registers of a single edge: those below `tls/` in a file, those below `site/` in memory.
//!
//! # Invariants
//! - Only the process that holds the lock writes. It holds it until its last write has ended.
//! - A change takes effect only after it is on disk.
//! - A file that cannot be read is an error, never an empty one: that would order every certificate again.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use meridian_config::control::acme::Challenge;
use meridian_control_node::sys;
use meridian_control_replication::command::{
    CommandRejection, Condition, RegisterChange, Revision,
};
use meridian_control_replication::store::{OperationError, StoreFuture};
use meridian_control_tls::site_tls::{StandaloneEdge, is_for_edges};
use meridian_control_tls::ticket_key_store::write_secret;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::certificates::records::{Registers, Seconds, describe_site};
use crate::certificates::store::{AcmeStore, BoolFuture, WaitFuture};

/// Name of the state file in the directory `acme.state`.
pub(super) const FILE_NAME: &str = "certificates.json";
const VERSION: u64 = 1;

/// How often an edge polls its sites, and the state file while another process holds the lock.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The content of the file.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct StateFile {
    version: u64,
    /// Encrypted values by key.
    #[serde(default)]
    registers: BTreeMap<String, Arc<Revision>>,
}

impl StateFile {
    /// Reads the file in the directory `state`. Blocks.
    pub(super) fn read(state: &Path) -> io::Result<Self> {
        let to_error = |reason| io::Error::other(format!("cannot read {FILE_NAME}: {reason}"));
        let stored: Self = match fs::read(state.join(FILE_NAME)) {
            Ok(text) => {
                serde_json::from_slice(&text).map_err(|error| to_error(error.to_string()))?
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Self { version: VERSION, registers: BTreeMap::new() }
            }
            Err(error) => return Err(to_error(error.to_string())),
        };
        if stored.version != VERSION {
            return Err(to_error(format!(
                "a newer Meridian wrote it in format {}",
                stored.version
            )));
        }
        Ok(stored)
    }

    /// Gives `edge` the certificates, challenge responses and ticket secrets. Blocks.
    pub(super) fn publish(&self, edge: &dyn StandaloneEdge) {
        let registers = self.registers.iter().filter(|(key, _)| is_for_edges(key));
        let values =
            registers.filter_map(|(key, entry)| Some((key.as_str(), entry.value.as_ref()?)));
        edge.replace_secrets(&values.collect());
    }
}

pub(super) struct FileStore {
    file: PathBuf,
    edge: Arc<dyn StandaloneEdge>,
    /// Replaced after each write, so that readers do not wait for the disk.
    stored: Mutex<StateFile>,
    sites: Mutex<Registers>,
    /// Held during a change.
    write_lock: Mutex<()>,
    /// Why the last write failed.
    pub(super) write_error: Mutex<Option<String>>,
    /// The newest revision.
    last_seq: watch::Sender<u64>,
    _lock: File,
}

impl FileStore {
    /// `stored` must have been read after `lock` was taken.
    pub(super) fn new(
        state: &Path,
        lock: File,
        stored: StateFile,
        edge: Arc<dyn StandaloneEdge>,
    ) -> Self {
        let last_seq = stored.registers.values().map(|entry| entry.seq).max().unwrap_or_default();
        Self {
            file: state.join(FILE_NAME),
            edge,
            stored: Mutex::new(stored),
            sites: Mutex::default(),
            write_lock: Mutex::default(),
            write_error: Mutex::default(),
            last_seq: watch::Sender::new(last_seq),
            _lock: lock,
        }
    }

    /// Replaces the list of sites that need a certificate. Blocks.
    pub(super) fn set_sites(&self, hosts: &BTreeMap<String, Vec<String>>, challenge: Challenge) {
        let _guard = self.write_lock.lock();
        let seq = *self.last_seq.borrow() + 1;
        let sites = hosts.iter().map(|(name, hosts)| {
            let value = Some(describe_site(hosts, challenge));
            (format!("site/{name}"), Arc::new(Revision { value, seq }))
        });
        *self.sites.lock() = sites.collect();
        self.last_seq.send_replace(seq);
    }

    /// Applies `change` if its condition is met: writes the file, then publishes the result to the
    /// edge. Blocks.
    fn write_change(&self, change: RegisterChange) -> Result<Arc<Revision>, OperationError> {
        let _guard = self.write_lock.lock();
        let mut next = self.stored.lock().clone();
        let found = next.registers.remove(&change.key).map(|entry| entry.seq);
        let is_met = match &change.condition {
            Condition::Any => true,
            Condition::Exists => found.is_some(),
            Condition::Absent => found.is_none(),
            Condition::Revisions(expected) => found.is_some_and(|found| expected.contains(&found)),
        };
        if !is_met {
            return Err(CommandRejection::Conflict { found }.into());
        }
        let revision = Arc::new(Revision { value: change.value, seq: *self.last_seq.borrow() + 1 });
        if revision.value.is_some() {
            next.registers.insert(change.key, Arc::clone(&revision));
        }
        let text = serde_json::to_string(&next).map_err(io::Error::from);
        let error = text.and_then(|text| write_secret(&self.file, &text)).err();
        let error = error.map(|error| format!("cannot write {}: {error}", self.file.display()));
        self.write_error.lock().clone_from(&error);
        if let Some(error) = error {
            tracing::error!(error, "cannot store the state of certificate orders");
            self.last_seq.send_modify(|_same| ()); // wake the status reporter
            return Err(OperationError::Unsupported("acme.state cannot be written"));
        }
        next.publish(&*self.edge);
        *self.stored.lock() = next;
        self.last_seq.send_replace(revision.seq);
        Ok(revision)
    }
}

impl AcmeStore for Arc<FileStore> {
    fn is_leader(&self) -> bool {
        true // this process holds the file lock
    }

    fn registers(&self, prefix: &str) -> Registers {
        let sites = self.sites.lock();
        let stored = self.stored.lock();
        let all = sites.iter().map(|(key, entry)| (key, entry)).chain(&stored.registers);
        let found = all.filter(|(key, _)| key.starts_with(prefix));
        found.map(|(key, entry)| (key.clone(), Arc::clone(entry))).collect()
    }

    fn change(&self, change: RegisterChange) -> StoreFuture<'_, Arc<Revision>> {
        let store = Arc::clone(self);
        let written = sys::blocking(move || store.write_change(change));
        Box::pin(async { written.await.unwrap_or(Err(OperationError::Unknown)) })
    }

    fn watch_log(&self) -> watch::Receiver<u64> {
        self.last_seq.subscribe()
    }

    fn majority_uses<'b>(&'b self, _directory: &'b str) -> BoolFuture<'b> {
        Box::pin(async { true })
    }

    /// This process has already applied the change. But with `--take-over`, the CA may reach
    /// another process, which needs time to poll the file.
    fn wait_applied(&self, _seq: u64, timeout: Duration) -> WaitFuture<'_> {
        self.delay(timeout.min(2 * POLL_INTERVAL))
    }

    fn now(&self) -> Seconds {
        sys::wall().as_secs()
    }

    fn delay(&self, duration: Duration) -> WaitFuture<'_> {
        Box::pin(tokio::time::sleep(duration))
    }
}
