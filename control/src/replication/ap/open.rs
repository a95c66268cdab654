//! Builds the AP engine of a replica from its configuration.

use std::sync::Arc;

use meridian_config::control::Control;
use meridian_config::control::consistency::{Consistency, Engine as Choice};
use meridian_control_node::sys;
use meridian_control_wire::secret::Secret;

use crate::error::RunError;
use crate::net::replica_client::Peers;
use crate::replication::ap::exchange::{Exchange, belongs};
use crate::replication::ap::log::{Limits, Log};
use crate::replication::ap::store::ApStore;
use crate::replication::ap::vector::replica_id;
use crate::replication::ap::writer::{Writer, writer};
use crate::replication::command::Bounds;
use crate::replication::disk::home::disk_of;
use crate::replication::edge_observer::EdgeWatcher;
use crate::replication::log_extent::Extent;
use crate::replication::machine::engine::Engine;

/// The owner of its file. A replica keeps the data classes that it began with.
fn owner(classes: Consistency) -> Engine {
    match (classes.purges, classes.config, classes.health) {
        (Choice::Ap, Choice::Ap, Choice::Ap) => Engine::Ap,
        (Choice::Ap, Choice::Cp, Choice::Cp) => Engine::ApPurges,
        (Choice::Ap, Choice::Ap, Choice::Cp) => Engine::ApConfig,
        (Choice::Ap, Choice::Cp, Choice::Ap) => Engine::ApHealth,
        (Choice::Cp, Choice::Ap, Choice::Cp) => Engine::ApConfigAlone,
        (Choice::Cp, Choice::Ap, Choice::Ap) => Engine::ApBesidePurges,
        (Choice::Cp, Choice::Cp, _) => Engine::ApHealthAlone,
    }
}

/// Opens its log. It contacts other replicas only after [`Exchange::run`].
pub(crate) async fn open(
    config: &Control,
    watcher: Arc<dyn EdgeWatcher>,
    peers: Arc<Peers>,
    secret: Option<Secret>,
    bounds: Bounds,
) -> Result<(Arc<ApStore>, Writer), RunError> {
    let (name, disk) = (config.name.clone(), disk_of(&config.data, &config.journal));
    let limits = Limits {
        bounds,
        absent: Extent {
            entries: config.ap.keep_absent.get().into(),
            bytes: config.ap.keep_absent_size.get(),
        },
        rules: Arc::new(config.ap.merge_rules()),
    };
    let (id, engine) = (replica_id(&name, sys::random_u64()), owner(config.consistency));
    let log = sys::blocking(move || {
        Log::open(&disk, engine, &id, |old| belongs(old, &name), limits, watcher)
    });
    let log = Arc::new(log.await??);
    let most = usize::try_from(config.journal.max_queue.get()).unwrap_or(usize::MAX);
    let (inbox, writer) = writer(Arc::clone(&log), most);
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

#[cfg(test)]
mod tests {
    use super::{Engine, owner};

    #[test]
    fn other_data_classes_need_another_file() {
        let rows = [
            ("ap", Engine::Ap),
            ("purges=ap", Engine::ApPurges),
            ("purges=ap,config=ap", Engine::ApConfig),
            ("purges=ap,health=ap", Engine::ApHealth),
            ("config=ap", Engine::ApConfigAlone),
            ("health=ap", Engine::ApHealthAlone),
            ("config=ap,health=ap", Engine::ApBesidePurges),
        ];
        for (classes, want) in rows {
            assert_eq!(owner(classes.parse().unwrap()), want, "{classes}");
        }
    }
}
