//! Builds the Raft engine of a replica from its configuration.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use meridian_config::control::Control;
use meridian_control_node::sys;
use meridian_control_node::tokens::{Fingerprint, bearer_of};
use meridian_control_wire::secret::Secret;
use openraft::Config;
use openraft::alias::LogIdOf;
use openraft::errors::Fatal;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::error::{RunError, StoreError};
use crate::metrics::raft::RaftMetrics;
use crate::net::replica_client::Peers;
use crate::replication::command::Bounds;
use crate::replication::disk::Disk;
use crate::replication::disk::home::disk_of;
use crate::replication::disk::room::Room;
use crate::replication::edge_observer::EdgeWatcher;
use crate::replication::machine::Machine;
use crate::replication::machine::engine::Engine;
use crate::replication::raft::doubt::Doubts;
use crate::replication::raft::engine::{Replication, settings};
use crate::replication::raft::listener::Listener;
use crate::replication::raft::log::{LogWriter, RaftLog};
use crate::replication::raft::network::{Links, PeerClient};
use crate::replication::raft::proposer::{Proposer, proposer};
use crate::replication::raft::stalls::Stalls;
use crate::replication::raft::state::{Raft, StateMachine};
use crate::replication::raft::store::RaftStore;
use crate::replication::raft::types::TypeConfig;
use crate::replication::version::Stated;

/// Folder of snapshots, within `data`.
const SNAPSHOTS: &str = "snapshots";

/// Parts of the engine.
pub(crate) struct Parts {
    pub(crate) watcher: Arc<dyn EdgeWatcher>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) metrics: Arc<RaftMetrics>,
    pub(crate) secret: Option<Secret>,
    pub(crate) bounds: Bounds,
}

/// Tasks that must run.
#[derive(Debug)]
pub(crate) struct Runners {
    pub(crate) log: RaftLog,
    pub(crate) proposer: Proposer,
    pub(crate) writer: LogWriter,
}

/// Builds the engine. It contacts other replicas only after [`Replication::run`].
pub(crate) async fn open(
    config: &Control,
    parts: Parts,
) -> Result<(Arc<Replication>, Runners), RunError> {
    let Parts { watcher, peers, metrics, secret, bounds } = parts;
    let limits = config.raft.clone();
    let (disk, snapshots) = (disk_of(&config.data, &config.journal), config.data.join(SNAPSHOTS));
    let folder = snapshots.clone();
    let room = Room::of(&disk);
    let opened = sys::blocking(move || files(&disk, watcher, &folder));
    let (log, writer, machine, state) = opened.await??;
    let node = log.node();
    let promised = log.has_voted().then(|| sys::now() + limits.election_max.get());
    metrics.expect(config.replicas.iter().filter(|name| **name != config.name));
    let speaker = Arc::new(PeerClient {
        node,
        peers,
        machine: Arc::clone(&machine),
        limits: limits.clone(),
        bearer: secret.as_ref().and_then(|secret| bearer_of(secret.expose())),
        metrics,
        promised,
        stated: Stated::default(),
        doubts: Doubts::new(log.is_copy()),
        late_calls: Mutex::default(),
        stalls: Stalls::new(limits.election_max.get()),
    });
    let settings = settings(&limits, config.replicas.len()).validate();
    let settings: Config = settings.map_err(|error| RunError::Agreement(error.to_string()))?;
    let links = Links(Arc::clone(&speaker));
    let raft = Raft::build(node, Arc::new(settings), links, log.clone(), state).await;
    let raft = raft.map_err(|error| unbuilt(&error, &config.data))?;
    let listener = Arc::new(Listener {
        raft: raft.clone(),
        name: config.name.clone(),
        speaker: Arc::clone(&speaker),
        secret: secret.as_ref().map(|secret| Fingerprint::of(secret.expose())),
        folder: snapshots,
        body_size: body_size(config),
        leader_seen: Mutex::default(),
        receiving: tokio::sync::Mutex::default(),
        room: room.clone(),
        recovered: AtomicBool::new(false),
        ending: CancellationToken::new(),
        ended: AtomicBool::new(false),
    });
    let most = usize::try_from(config.journal.max_queue.get()).unwrap_or(usize::MAX);
    let (inbox, proposer) =
        proposer(raft.clone(), Arc::clone(&speaker), room.clone(), bounds, most);
    let store = Arc::new(RaftStore {
        raft: raft.clone(),
        machine,
        speaker: Arc::clone(&speaker),
        listener: Arc::clone(&listener),
        inbox,
        limits,
        room,
        seen: Mutex::default(),
    });
    let replication = Arc::new(Replication {
        raft,
        speaker,
        listener,
        store,
        entries: log.reader(),
        replicas: config.replicas.clone(),
        tasks: TaskTracker::new(),
    });
    Ok((replication, Runners { log, proposer, writer }))
}

/// Opens the log and the state machine. Blocks.
fn files(
    disk: &dyn Disk,
    watcher: Arc<dyn EdgeWatcher>,
    snapshots: &Path,
) -> Result<(RaftLog, LogWriter, Arc<Machine>, StateMachine), RunError> {
    let (log, mut writer) = RaftLog::open(disk, sys::random_u64())?;
    let machine = Arc::new(Machine::open(disk, Engine::Raft, watcher)?);
    let (follower, room) = (Arc::clone(&machine), Room::of(disk));
    let state = StateMachine::open(follower, log.reader(), room, snapshots);
    let state = state.map_err(|error| RunError::Agreement(error.to_string()))?;
    join(&log, &mut writer, state.last(), disk.folder())?;
    Ok((log, writer, machine, state))
}

fn unbuilt(error: &Fatal<TypeConfig>, folder: &Path) -> RunError {
    RunError::Agreement(format!(
        "{error}. If files are missing in {}, or come from different backups: remove that folder, \
         and this replica copies everything from the others",
        folder.display()
    ))
}

/// How the log of a replica fits its state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fit {
    Good,
    /// The state machine has entries that the log never got: a crash came after a snapshot was
    /// installed, or the log was put back from an older copy.
    Behind,
    /// They are of different histories.
    Bad,
}

/// Compares the ends of both, as position and index. `has_voted`: the log is not a new one.
fn fit<Id: Ord>(log: Option<(Id, u64)>, applied: Option<(Id, u64)>, has_voted: bool) -> Fit {
    let index = |end: &Option<(Id, u64)>| end.as_ref().map(|(_, index)| *index);
    let (log_index, applied_index) = (index(&log), index(&applied));
    match applied {
        None => Fit::Good,
        Some(_) if !has_voted => Fit::Bad,
        applied if log >= applied && log_index >= applied_index => Fit::Good,
        applied if log < applied && log_index < applied_index => Fit::Behind,
        Some(_) => Fit::Bad,
    }
}

/// Lets a log that is behind the state machine, which ends with `applied`, continue after it.
fn join(
    log: &RaftLog,
    writer: &mut LogWriter,
    applied: Option<LogIdOf<TypeConfig>>,
    folder: &Path,
) -> Result<(), StoreError> {
    let end = |id: Option<LogIdOf<TypeConfig>>| id.map(|id| (id, id.index));
    match (fit(end(log.last()), end(applied), log.has_voted()), applied) {
        (Fit::Behind, Some(applied)) => {
            tracing::warn!(%applied, "the log is behind the journal, and continues after it");
            let broken = |source| StoreError::File { file: folder.join("raft.redb"), source };
            writer.skip_to(applied).map_err(broken)
        }
        (Fit::Bad, _) => {
            let why =
                "missing, or not from the same point in time as journal.redb next to it".to_owned();
            Err(StoreError::Damaged { file: folder.join("raft.redb"), why })
        }
        (Fit::Good | Fit::Behind, _) => Ok(()),
    }
}

/// Limit of a message: every single entry fits.
fn body_size(config: &Control) -> usize {
    let entry = config.raft.batch_size.to_usize() + config.limits.body_size.to_usize();
    config.raft.message_size.to_usize().max(entry).saturating_mul(2)
}

#[cfg(test)]
mod tests {
    use super::{Fit, fit};

    #[test]
    fn logs_fit_their_journal() {
        // (term, index) of the last entry
        let end = |term: u64, index: u64| Some(((term, index), index));
        let rows = [
            (None, None, false, Fit::Good),
            (end(1, 5), None, true, Fit::Good), // the journal is read again from the log
            (end(1, 5), end(1, 4), true, Fit::Good),
            (end(1, 5), end(1, 5), true, Fit::Good),
            (end(1, 5), end(2, 9), true, Fit::Behind),
            (None, end(2, 9), true, Fit::Behind),
            (None, end(2, 9), false, Fit::Bad), // a new log
            (end(1, 5), end(2, 5), true, Fit::Bad),
            (end(1, 9), end(2, 5), true, Fit::Bad),
            (end(2, 5), end(1, 9), true, Fit::Bad),
        ];
        for (log, applied, has_voted, want) in rows {
            assert_eq!(fit(log, applied, has_voted), want, "{log:?} {applied:?} {has_voted}");
        }
    }
}
