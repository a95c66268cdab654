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
use crate::disk::select::disk_for_dir;
use crate::edge_observer::EdgeWatcher;
use crate::error::RunError;
use crate::log_retention::LogSize;
use crate::machine::engine::Engine;
use crate::net::replica_client::ReplicaClient;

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
        rules: Arc::new(config.ap.merge_rules()),
    };
    let id = replica_id(&name, sys::random_u64());
    let engine = select_engine(config.consistency);
    let log = sys::blocking(move || {
        Log::open(&disk, engine, &id, |old| is_id_of(old, &name), limits, watcher)
    });
    let log = Arc::new(log.await??);
    let capacity = usize::try_from(config.journal.max_queue.get()).unwrap_or(usize::MAX);
    let (inbox, writer) = new_writer(Arc::clone(&log), capacity);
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
    Ok((Arc::new(ApStore { first_id: log.id(), log, exchange: Arc::new(exchange) }), writer))
}

#[cfg(test)]
mod tests {
    use super::{Engine, select_engine};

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
