//! Builds the AP engine of a replica from its configuration.

use std::sync::Arc;

use meridian_config::control::Control;
use meridian_config::control::consistency::Consistency;
use meridian_config::control::consistency::Engine::{Ap, Cp};
use meridian_control_node::sys;
use meridian_control_wire::secret::Secret;

use crate::ap::exchange::{Exchange, is_id_of};
use crate::ap::log::{Limits, Log};
use crate::ap::store::ApStore;
use crate::ap::vector::replica_id;
use crate::ap::writer::{Writer, new_writer};
use crate::command::StateLimits;
use crate::disk::Disk;
use crate::disk::select::disk_for_dir;
use crate::edge_observer::EdgeWatcher;
use crate::error::{RunError, StoreError};
use crate::log_retention::LogSize;
use crate::machine::engine::Engine;
use crate::net::replica_client::ReplicaClient;
use crate::store::MAX_QUEUE;

/// Contains its own creation time, which no tool can copy. Each start creates it again.
const MARKER_FILE: &str = "ap.mark";

/// The `Engine` that marks the replica's file, by which data classes are AP. A replica keeps the
/// choice that it started with.
fn select_engine(classes: Consistency) -> Engine {
    match (classes.purges, classes.config, classes.health) {
        (Ap, Ap, Ap) => Engine::Ap,
        (Ap, Cp, Cp) => Engine::ApPurges,
        (Ap, Ap, Cp) => Engine::ApConfig,
        (Ap, Cp, Ap) => Engine::ApHealth,
        (Cp, Ap, Cp) => Engine::ApConfigOnly,
        (Cp, Ap, Ap) => Engine::ApExceptPurges,
        (Cp, Cp, _) => Engine::ApHealthOnly,
    }
}

/// Opens the AP store of a replica. It contacts other replicas only after [`Exchange::run`].
pub async fn open(
    config: &Control,
    watcher: Arc<dyn EdgeWatcher>,
    peers: Arc<ReplicaClient>,
    secret: Option<Secret>,
    bounds: StateLimits,
) -> Result<(Arc<ApStore>, Writer), RunError> {
    let name = config.name.clone();
    let disk = disk_for_dir(&config.data, &config.journal);
    let limits = Limits {
        bounds,
        absent: LogSize {
            entries: config.ap.keep_absent.get().into(),
            bytes: config.ap.keep_absent_size.get(),
        },
        rules: Arc::new(config.ap.merge.clone()),
    };
    let id = replica_id(&name, sys::random_u64());
    let engine = select_engine(config.consistency);
    let is_single = config.join.is_none() && config.replicas.iter().all(|replica| *replica == name);
    let log = sys::blocking(move || {
        let mut log = Log::open(&disk, engine, &id, |old| is_id_of(old, &name), limits, watcher)?;
        if is_single {
            log.begin_incarnation()?;
        } else {
            renew_id_if_copied(&disk, &log, &id)?;
        }
        Ok::<_, StoreError>(log)
    });
    let log = Arc::new(log.await??);
    let (inbox, writer) = new_writer(Arc::clone(&log), MAX_QUEUE);
    let others = config.replicas.iter().filter(|name| **name != config.name).cloned();
    let name = config.name.clone();
    let exchange = Exchange::new(
        name,
        others,
        Arc::clone(&log),
        inbox,
        peers,
        config.ap.clone(),
        secret.as_ref(),
    );
    Ok((Arc::new(ApStore { log, exchange: Arc::new(exchange) }), writer))
}

/// Gives `log` the new `id` unless its files are known to be the originals. Its peers may be down, or
/// copies too, and then cannot report which sequence numbers are already used. Blocks.
fn renew_id_if_copied(disk: &dyn Disk, log: &Log, id: &str) -> Result<(), StoreError> {
    let read_time = || disk.metadata(MARKER_FILE).unwrap_or_default().created_ns.to_be_bytes();
    let mut recorded = [0; 8];
    let is_read = disk.open_raw(MARKER_FILE)?.read(0, &mut recorded).is_ok();
    if !is_read || recorded != read_time() {
        log.set_id(id)?;
    }
    let file_error = |source| StoreError::File { file: disk.dir().join(MARKER_FILE), source };
    disk.create_empty(MARKER_FILE).map_err(file_error)?;
    let marker = disk.open_raw(MARKER_FILE)?;
    let written = marker.set_len(8).and_then(|()| marker.write(0, &read_time()));
    written.and_then(|()| marker.sync_data()).map_err(|error| file_error(error.into()))
}

#[cfg(test)]
mod tests {
    use meridian_config::control::Journal;

    use super::*;
    use crate::disk::FsDisk;
    use crate::edge_observer::Unwatched;
    use crate::machine::tests::BOUNDS;

    #[test]
    fn only_a_directory_with_its_own_marker_keeps_the_id() {
        let folder = tempfile::tempdir().unwrap();
        let disk = FsDisk::new(folder.path().to_owned(), &Journal::default());
        let absent = LogSize { entries: 1, bytes: u64::MAX };
        let limits = Limits { bounds: BOUNDS, absent, rules: Arc::default() };
        let log =
            Log::open(&disk, Engine::Ap, "c.1", |_| false, limits, Arc::new(Unwatched)).unwrap();
        let start = |id| renew_id_if_copied(&disk, &log, id).map(|()| log.id()).unwrap();
        assert_eq!(["c.2", "c.3"].map(start), ["c.2"; 2]);
        std::fs::write(folder.path().join(MARKER_FILE), 1_u64.to_be_bytes()).unwrap();
        assert_eq!(["c.4", "c.5"].map(start), ["c.4"; 2]);
    }

    #[test]
    fn other_data_classes_need_another_file() {
        let rows = [
            ("ap", Engine::Ap),
            ("purges=ap", Engine::ApPurges),
            ("purges=ap,config=ap", Engine::ApConfig),
            ("purges=ap,health=ap", Engine::ApHealth),
            ("config=ap", Engine::ApConfigOnly),
            ("health=ap", Engine::ApHealthOnly),
            ("config=ap,health=ap", Engine::ApExceptPurges),
        ];
        for (classes, want) in rows {
            assert_eq!(select_engine(classes.parse().unwrap()), want, "{classes}");
        }
    }
}
