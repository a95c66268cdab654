//! Selects the store of each data class: `[consistency]`.
//!
//! - `purges`: purges, their streams, positions of edges, and pings
//! - `config`: registers, and seed orders, which are registers
//! - `health`: registered edges and operators' intents. Heartbeats are not stored: each replica
//!   receives them itself
//!
//! Each class follows its engine: the leader or any replica responds, with the engine's consistency
//! levels. Edges get all changes in the stream of purges, even if the classes use different
//! engines: see `ap/config_forwarder.rs` and the `feed` module.

use std::sync::Arc;
use std::time::Instant;

use meridian_config::control::consistency::{Consistency, DataClass, Engine};

use crate::store::ControlStore;

/// The store of each data class. If all classes use one engine, they share one store.
#[derive(Debug, Clone)]
pub struct Stores {
    purges: Arc<dyn ControlStore>,
    config: Arc<dyn ControlStore>,
    health: Arc<dyn ControlStore>,
}

impl Stores {
    /// One store for all classes.
    pub fn uniform(store: Arc<dyn ControlStore>) -> Self {
        Self { purges: Arc::clone(&store), config: Arc::clone(&store), health: store }
    }

    /// One store for AP classes, another for CP classes.
    pub fn mixed(
        classes: Consistency,
        ap: &Arc<dyn ControlStore>,
        cp: &Arc<dyn ControlStore>,
    ) -> Self {
        let store = |class| match classes.engine(class) {
            Engine::Ap => Arc::clone(ap),
            Engine::Cp => Arc::clone(cp),
        };
        Self {
            purges: store(DataClass::Purges),
            config: store(DataClass::Config),
            health: store(DataClass::Health),
        }
    }

    /// The store of `class`.
    pub fn get(&self, class: DataClass) -> &Arc<dyn ControlStore> {
        match class {
            DataClass::Purges => &self.purges,
            DataClass::Config => &self.config,
            DataClass::Health => &self.health,
        }
    }

    /// Whether the last write of each store reached the disk, and there is space for the next one.
    pub fn is_healthy(&self) -> bool {
        [&self.purges, &self.config, &self.health].iter().all(|store| store.state().is_healthy)
    }

    /// Checks the free space of the disks.
    pub fn check_disk_space(&self, now: Instant) {
        [&self.purges, &self.config, &self.health]
            .iter()
            .for_each(|store| store.check_disk_space(now));
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use meridian_config::control::Control;
    use meridian_config::control::consistency::{Consistency, DataClass};
    use meridian_config::load::parse;

    use super::Stores;
    use crate::edge_observer::Unwatched;
    use crate::single;
    use crate::store::ControlStore;

    #[test]
    fn each_class_uses_its_engine() {
        let folder = tempfile::tempdir().unwrap();
        let store = |name: &str| -> Arc<dyn ControlStore> {
            let data = folder.path().join(name);
            let text = format!(
                "name = 'c'\nregion = 'iad'\nlisten = '127.0.0.1:0'\ndata = '{}'\n",
                data.display()
            );
            let config: Control = parse(&text, Path::new("/x.toml")).unwrap();
            Arc::new(single::open(&config, Arc::new(Unwatched)).unwrap().0)
        };
        let (exchanged, agreed) = (store("exchanged"), store("agreed"));
        for (classes, exchanges) in [
            ("purges=ap", [true, false, false]),
            ("purges=ap,config=ap", [true, true, false]),
            ("purges=ap,health=ap", [true, false, true]),
            ("config=ap", [false, true, false]),
            ("config=ap,health=ap", [false, true, true]),
        ] {
            let classes: Consistency = classes.parse().unwrap();
            let stores = Stores::mixed(classes, &exchanged, &agreed);
            let found = [DataClass::Purges, DataClass::Config, DataClass::Health]
                .map(|class| Arc::ptr_eq(stores.get(class), &exchanged));
            assert_eq!(found, exchanges, "{classes}");
        }
    }
}
