//! Starts and stops a replica that uses etcd.

use std::sync::Arc;

use meridian_config::control::Control;
use meridian_control_node::sys;
use meridian_control_node::tokens::read_secret;
use meridian_control_wire::secret::Secret;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::disk::FsDisk;
use crate::disk::space::DiskSpace;
use crate::edge_observer::EdgeWatcher;
use crate::error::RunError;
use crate::etcd::applied::AppliedPosition;
use crate::etcd::driver::Driver;
use crate::etcd::history::History;
use crate::etcd::log::Log;
use crate::etcd::observer::Candidate;
use crate::etcd::queue::command_channel;
use crate::etcd::shared::Shared;
use crate::etcd::store::EtcdStore;
use crate::machine::Machine;
use crate::machine::engine::Engine;
use crate::single;
use crate::steady_clock::SteadyClock;
use crate::store::MAX_QUEUE;

/// Directory for temporary snapshot files, within `data`.
const SNAPSHOTS: &str = "snapshots";

/// The tasks that the caller must run.
#[derive(Debug)]
pub struct EtcdTasks {
    driver: Driver,
    candidate: Candidate,
}

/// Opens the store. It contacts etcd only after [`EtcdTasks::run`].
pub async fn open(
    config: &Control,
    watcher: Arc<dyn EdgeWatcher>,
) -> Result<(Arc<EtcdStore>, EtcdTasks), RunError> {
    let limits = config.etcd.clone();
    let disk = FsDisk::new(config.data.clone(), &config.journal);
    let password = limits.password.clone();
    let space = DiskSpace::new(&disk);
    let opened = sys::blocking(move || {
        let password = password.map(|file| {
            let password_error = |reason| RunError::Password { file: file.clone(), reason };
            read_secret(&file).and_then(Secret::new).map_err(password_error)
        });
        let password: Option<Secret> = password.transpose()?;
        let machine = Machine::open(&disk, Engine::Etcd, watcher)?;
        let position = AppliedPosition::load(&machine);
        Ok::<_, RunError>((password, Arc::new(machine), position))
    });
    let (password, machine, position) = opened.await??;
    let log = Arc::new(Log::new(&limits, limits.user.clone().zip(password)));
    let shared = Arc::new(Shared::new(position.index, space.clone()));
    let timeout = limits.quorum_timeout.get();
    let (queue, commands) =
        command_channel(MAX_QUEUE, limits.request_size.to_usize(), timeout, space);
    let history = History {
        log: Arc::clone(&log),
        machine: Arc::clone(&machine),
        shared: Arc::clone(&shared),
        dir: config.data.join(SNAPSHOTS),
        position,
        base: None,
        bytes: 0,
        synced: position.index,
    };
    let bounds = single::state_limits(config);
    let state_ms = machine.clock_ms();
    let date_ms = machine.date_ms();
    let clock = SteadyClock::resume(state_ms, date_ms, bounds.key_expiry_ms, sys::now());
    let driver = Driver {
        name: config.name.clone(),
        history,
        commands,
        limits: limits.clone(),
        bounds,
        clock,
        incarnation_term: None,
        confirmed_at: None,
        snapshot_task: JoinSet::new(),
        next_snapshot_at: None,
    };
    let candidate = Candidate {
        log: Arc::clone(&log),
        shared: Arc::clone(&shared),
        name: config.name.clone(),
        lease: limits.lease.get(),
    };
    let store = EtcdStore {
        name: config.name.clone(),
        replicas: config.replicas.clone(),
        log,
        machine,
        shared,
        queue,
        limits,
    };
    Ok((Arc::new(store), EtcdTasks { driver, candidate }))
}

impl EtcdTasks {
    /// Follows etcd until `stop`. When it returns, all applied entries are on disk.
    pub async fn run(self, stop: CancellationToken) {
        let mut tasks = JoinSet::new();
        tasks.spawn(self.driver.run(stop.clone()));
        tasks.spawn(self.candidate.run(stop));
        while let Some(ended) = tasks.join_next().await {
            if let Err(error) = ended {
                tracing::error!(%error, "etcd engine task failed");
            }
        }
    }
}
