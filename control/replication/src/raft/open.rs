//! Builds the Raft engine of a replica from its configuration.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use meridian_config::control::Control;
use meridian_control_node::replica_names::record_name;
use meridian_control_node::sys;
use meridian_control_node::tokens::{Fingerprint, format_bearer};
use meridian_control_wire::secret::Secret;
use openraft::Config;
use openraft::alias::LogIdOf;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::command::StateLimits;
use crate::disk::Disk;
use crate::disk::select::disk_for_dir;
use crate::disk::space::DiskSpace;
use crate::edge_observer::EdgeWatcher;
use crate::error::{RunError, StoreError};
use crate::machine::Machine;
use crate::machine::engine::Engine;
use crate::metrics::RaftMetrics;
use crate::net::replica_client::ReplicaClient;
use crate::raft::engine::{Replication, raft_config};
use crate::raft::listener::RaftListener;
use crate::raft::log::{LogWriter, RaftLog};
use crate::raft::network::{ConnectionFactory, PeerClient};
use crate::raft::proposer::{MAX_BATCH_SIZE, Proposer, new_proposer};
use crate::raft::stalls::Stalls;
use crate::raft::state::{Raft, StateMachine};
use crate::raft::store::RaftStore;
use crate::raft::types::TypeConfig;
use crate::raft::vote_guard::VoteGuard;
use crate::store::MAX_QUEUE;
use crate::version::PeerVersions;

/// Directory of snapshots, within `data`.
const SNAPSHOTS: &str = "snapshots";

/// What the engine needs from the rest of the replica.
pub struct RaftDependencies {
    pub watcher: Arc<dyn EdgeWatcher>,
    pub peers: Arc<ReplicaClient>,
    pub metrics: Arc<RaftMetrics>,
    pub secret: Option<Secret>,
    pub bounds: StateLimits,
}

/// The tasks that the caller must run.
#[derive(Debug)]
pub struct RaftTasks {
    pub log: RaftLog,
    pub proposer: Proposer,
    pub writer: LogWriter,
}

/// Builds the engine. It contacts other replicas only after [`Replication::run`].
pub async fn open(
    config: &Control,
    dependencies: RaftDependencies,
) -> Result<(Arc<Replication>, RaftTasks), RunError> {
    let RaftDependencies { watcher, peers, metrics, secret, bounds } = dependencies;
    let limits = config.raft.clone();
    let disk = disk_for_dir(&config.data, &config.journal);
    let snapshots = config.data.join(SNAPSHOTS);
    let dir = snapshots.clone();
    let space = DiskSpace::new(&disk);
    let opened = sys::blocking(move || open_files(&disk, watcher, &dir));
    let (log, writer, machine, state) = opened.await??;
    let node = log.node();
    record_name(node, &config.name);
    let lease_until = log.has_voted().then(|| sys::now() + limits.election_max.get());
    metrics.init_peers(config.replicas.iter().filter(|name| **name != config.name));
    let client = Arc::new(PeerClient {
        node,
        peers,
        machine: Arc::clone(&machine),
        limits: limits.clone(),
        bearer: secret.as_ref().and_then(|secret| format_bearer(secret.expose())),
        metrics,
        lease_until,
        peer_versions: PeerVersions::default(),
        vote_guard: VoteGuard::new(log.is_copy()),
        overdue_index: AtomicU64::default(),
        stalls: Stalls::new(limits.election_max.get()),
    });
    let settings = raft_config(&limits, config.replicas.len()).validate();
    let settings: Config = settings.map_err(|error| RunError::Replication(error.to_string()))?;
    let network = ConnectionFactory(Arc::clone(&client));
    let raft = Raft::build(node, Arc::new(settings), network, log.clone(), state).await;
    let raft = raft.map_err(|error| startup_error(&error, &config.data))?;
    let listener = Arc::new(RaftListener {
        raft: raft.clone(),
        name: config.name.clone(),
        client: Arc::clone(&client),
        secret: secret.as_ref().map(|secret| Fingerprint::from_secret(secret.expose())),
        dir: snapshots,
        body_size: max_body_size(config),
        last_leader_contact: Mutex::default(),
        receiving: tokio::sync::Mutex::default(),
        space: space.clone(),
        recovered: AtomicBool::new(false),
        shutdown: CancellationToken::new(),
        is_stopped: AtomicBool::new(false),
    });
    let (queue, proposer) =
        new_proposer(raft.clone(), Arc::clone(&client), space.clone(), bounds, MAX_QUEUE);
    let store = Arc::new(RaftStore {
        raft: raft.clone(),
        machine,
        client: Arc::clone(&client),
        listener: Arc::clone(&listener),
        queue,
        limits,
        space,
        confirmed_at: Mutex::default(),
    });
    let replication = Arc::new(Replication {
        raft,
        client,
        listener,
        store,
        entries: log.reader(),
        replicas: config.replicas.clone(),
        tasks: TaskTracker::new(),
    });
    Ok((replication, RaftTasks { log, proposer, writer }))
}

/// Opens the log and the state machine. Blocks.
fn open_files(
    disk: &dyn Disk,
    watcher: Arc<dyn EdgeWatcher>,
    snapshots: &Path,
) -> Result<(RaftLog, LogWriter, Arc<Machine>, StateMachine), RunError> {
    let (log, mut writer) = RaftLog::open(disk, sys::random_u64())?;
    let machine = Arc::new(Machine::open(disk, Engine::Raft, watcher)?);
    let follower = Arc::clone(&machine);
    let space = DiskSpace::new(disk);
    let state = StateMachine::open(follower, log.reader(), space, snapshots);
    let state = state.map_err(|error| RunError::Replication(error.to_string()))?;
    align_log(&log, &mut writer, state.last(), disk.dir())?;
    Ok((log, writer, machine, state))
}

fn startup_error(error: &dyn std::error::Error, dir: &Path) -> RunError {
    RunError::Replication(format!(
        "{error}. If files are missing in {}, or come from different backups: remove that folder, \
         and this replica copies everything from the others",
        dir.display()
    ))
}

/// How the log of a replica relates to its state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LogAlignment {
    Consistent,
    /// The state machine has entries that the log never got: a crash came after a snapshot was
    /// installed, or the log was restored from an older copy.
    Behind,
    /// The log and the state machine belong to different histories.
    Diverged,
}

/// Compares the last entries of the log and the state machine, each given as ID and index.
/// `has_voted` is false for a newly created log.
fn compare_ends<Id: Ord>(
    log: Option<(Id, u64)>,
    applied: Option<(Id, u64)>,
    has_voted: bool,
) -> LogAlignment {
    let index = |end: &Option<(Id, u64)>| end.as_ref().map(|(_, index)| *index);
    let log_index = index(&log);
    let applied_index = index(&applied);
    match applied {
        None => LogAlignment::Consistent,
        Some(_) if !has_voted => LogAlignment::Diverged,
        applied if log >= applied && log_index >= applied_index => LogAlignment::Consistent,
        applied if log < applied && log_index < applied_index => LogAlignment::Behind,
        Some(_) => LogAlignment::Diverged,
    }
}

/// If the log is behind the state machine, skips it forward to `applied`. Fails if they have
/// diverged.
fn align_log(
    log: &RaftLog,
    writer: &mut LogWriter,
    applied: Option<LogIdOf<TypeConfig>>,
    dir: &Path,
) -> Result<(), StoreError> {
    let end = |id: Option<LogIdOf<TypeConfig>>| id.map(|id| (id, id.index));
    match (compare_ends(end(log.last()), end(applied), log.has_voted()), applied) {
        (LogAlignment::Behind, Some(applied)) => {
            tracing::warn!(%applied, "the log is behind the journal, and continues after it");
            let file_error = |source| StoreError::File { file: dir.join("raft.redb"), source };
            writer.skip_to(applied).map_err(file_error)
        }
        (LogAlignment::Diverged, _) => {
            let reason =
                "missing, or not from the same point in time as journal.redb next to it".to_owned();
            Err(StoreError::Corrupt { file: dir.join("raft.redb"), reason })
        }
        (LogAlignment::Consistent | LogAlignment::Behind, _) => Ok(()),
    }
}

/// Max size of a message body, large enough for any single entry.
fn max_body_size(config: &Control) -> usize {
    let entry = MAX_BATCH_SIZE + config.max_history_size();
    config.raft.message_size.to_usize().max(entry).saturating_mul(2)
}

#[cfg(test)]
mod tests {
    use super::{LogAlignment, compare_ends};

    #[test]
    fn logs_fit_their_journal() {
        // (term, index) of the last entry
        let end = |term: u64, index: u64| Some(((term, index), index));
        let rows = [
            (None, None, false, LogAlignment::Consistent),
            (end(1, 5), None, true, LogAlignment::Consistent), // the journal is read again from the log
            (end(1, 5), end(1, 4), true, LogAlignment::Consistent),
            (end(1, 5), end(1, 5), true, LogAlignment::Consistent),
            (end(1, 5), end(2, 9), true, LogAlignment::Behind),
            (None, end(2, 9), true, LogAlignment::Behind),
            (None, end(2, 9), false, LogAlignment::Diverged), // a new log
            (end(1, 5), end(2, 5), true, LogAlignment::Diverged),
            (end(1, 9), end(2, 5), true, LogAlignment::Diverged),
            (end(2, 5), end(1, 9), true, LogAlignment::Diverged),
        ];
        for (log, applied, has_voted, want) in rows {
            assert_eq!(
                compare_ends(log, applied, has_voted),
                want,
                "{log:?} {applied:?} {has_voted}"
            );
        }
    }
}
