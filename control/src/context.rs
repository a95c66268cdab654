//! The shared state of a replica's API resources.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use arc_swap::ArcSwap;
use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{Request, Uri};
use meridian_config::control::Control;
use meridian_config::control::consistency::{DataClass, Engine};
use meridian_config::control::etcd::CpEngine;
use meridian_control_node::identity::Identity;
use meridian_control_node::reload::Reloader;
use meridian_control_node::tokens::{CurrentTokens, format_bearer};
use meridian_control_replication::ap::store::ApStore;
use meridian_control_replication::command::Revision;
use meridian_control_replication::data_classes::Stores;
use meridian_control_replication::net::replica_client::ReplicaClient;
use meridian_control_replication::quorum_status::ReplicationView;
use meridian_control_replication::raft::engine::Replication;
use meridian_control_replication::store::ControlStore;
use meridian_control_steering::seed_schedule::SeedScheduler;
use meridian_control_steering::settings::SteeringSettings;
use meridian_control_tls::encryption::Keyring;
use meridian_control_wire::secret::Secret;
use parking_lot::{Mutex, MutexGuard};

use crate::edges::edge_registry::EdgeRegistry;
use crate::edges::feed::Broadcaster;
use crate::edges::limit_relay::LimitRelay;
use crate::front_contacts::FrontContacts;
use crate::joins::Joins;
use crate::metrics::ControlMetrics;
use crate::metrics::pacelc::Pacelc;
use crate::policy_cache::PolicyCache;
use crate::rollout_plan::StageMonitor;

/// The state of a running replica.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) config: Control,
    pub(crate) registry: Arc<EdgeRegistry>,
    pub(crate) identity: Identity,
    /// `None`: there is no `[join]`.
    pub(crate) joins: Option<Arc<Joins>>,
    pub(crate) tokens: CurrentTokens,
    pub(crate) steering: ArcSwap<SteeringSettings>,
    pub(crate) policies: PolicyCache,
    /// Applies a changed configuration file, if there is one.
    pub(crate) reloads: OnceLock<Arc<Reloader<Control>>>,
    pub(crate) stores: Stores,
    /// The store shared by all data classes that are in `ap` mode.
    pub(crate) ap: Option<Arc<ApStore>>,
    pub(crate) broadcaster: Arc<Broadcaster>,
    pub(crate) metrics: Arc<ControlMetrics>,
    pub(crate) pacelc: Pacelc,
    pub(crate) peers: Arc<ReplicaClient>,
    /// `raft.secret`, if this replica uses it.
    pub(crate) replica_secret: Option<Secret>,
    /// `None`: this replica is alone, or uses another engine.
    pub(crate) raft: Option<Arc<Replication>>,
    /// Encrypts the secrets of sites, and the registers below `tls/`. `None`: there is no
    /// encryption key.
    pub(crate) keyring: Option<Arc<Keyring>>,
    /// The seed tasks of the edges, while this replica is the leader.
    pub(crate) seeds: Mutex<SeedScheduler>,
    /// The rate limit counters that edges share with each other.
    pub(crate) limits: Mutex<LimitRelay>,
    /// Serializes the changes of a site and its history. The locks are sharded by the hash of the
    /// site name.
    pub(crate) site_locks: [tokio::sync::Mutex<()>; 32],
    /// Held while a site is parsed, which bounds the threads and the memory for that.
    pub(crate) site_parser: Arc<tokio::sync::Mutex<()>>,
    /// The current stage of each running rollout by site, while this replica is the leader.
    pub(crate) stages: Mutex<BTreeMap<String, StageMonitor>>,
    pub(crate) front_contacts: Mutex<FrontContacts>,
    pub(crate) started: Instant,
}

impl Context {
    /// Locks the seed scheduler. Hold the lock only for short operations in memory.
    pub(crate) fn scheduler(&self) -> MutexGuard<'_, SeedScheduler> {
        self.seeds.lock()
    }

    /// Locks the shared rate limit counters. Hold the lock only for short operations in memory.
    pub(crate) fn limit_relay(&self) -> MutexGuard<'_, LimitRelay> {
        self.limits.lock()
    }

    /// Builds a GET for another replica. It carries the replica secret in place of a token.
    pub(crate) fn replica_request(&self, path: &'static str) -> Request<Bytes> {
        let mut request = Request::new(Bytes::new());
        *request.uri_mut() = Uri::from_static(path);
        let bearer = self.replica_secret.as_ref().and_then(|secret| format_bearer(secret.expose()));
        request.headers_mut().extend(bearer.map(|bearer| (AUTHORIZATION, bearer)));
        request
    }

    /// The store of a class of data.
    pub(crate) fn store(&self, class: DataClass) -> &dyn ControlStore {
        &**self.stores.get(class)
    }

    /// The store of a class of data if that is in `ap` mode.
    pub(crate) fn ap_store(&self, class: DataClass) -> Option<&Arc<ApStore>> {
        self.ap.as_ref().filter(|_| self.config.consistency.engine(class) == Engine::Ap)
    }

    /// The configuration registers with this key prefix. A register in conflict yields its
    /// effective value.
    pub(crate) fn list_config(&self, prefix: &str) -> Vec<(String, Arc<Revision>)> {
        let Some(store) = self.ap_store(DataClass::Config) else {
            return self.store(DataClass::Config).registers(prefix);
        };
        let all = store.log.all_registers();
        let found =
            all.iter().filter(|(key, register)| key.starts_with(prefix) && register.exists());
        let found = found.map(|(key, register)| {
            let value = store.log.effective_value(key, register);
            let seq = store.log.revision(register);
            (key.clone(), Arc::new(Revision { value, seq }))
        });
        found.collect()
    }

    /// The state of the replication with other replicas, including the staleness of `ap` data;
    /// `None`: this replica is alone.
    pub(crate) fn replication_view(&self) -> Option<ReplicationView> {
        let ap_view = match &self.ap {
            Some(ap) => ap.replication_view(),
            None => self.store(DataClass::Purges).replication_view(),
        };
        let Some(raft) = &self.raft else { return ap_view };
        let mut view = raft.view();
        for other in ap_view.into_iter().flat_map(|ap_view| ap_view.peers) {
            if let Some(peer) = view.peers.iter_mut().find(|peer| peer.name == other.name) {
                peer.reachable = peer.reachable.or(other.reachable);
                peer.staleness = other.staleness;
            }
        }
        Some(view)
    }

    /// Whether there is no other replica.
    pub(crate) fn is_standalone(&self) -> bool {
        self.raft.is_none() && self.config.cp.engine == CpEngine::Raft
    }
}
