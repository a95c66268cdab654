//! Three replicas on their own threads, with links that can be cut and disks that can be lost.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Mutex;

use meridian_config::control::Control;
use meridian_control::replica;
use serde_json::{Value, json};
use socket2::Socket;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

use crate::faulty_link::Cable;
use crate::harness::{
    Ask, CONFIGURER, DEADLINE, PURGER, ask, control_config, eventually, ms, timer,
};
use crate::ports::reserved;

/// A cluster of replicas with the names `control-1` and so on; their indices start at 0.
pub(crate) struct Cluster {
    configs: Vec<Control>,
    addresses: Vec<SocketAddr>,
    /// From the connecting replica to the other one.
    cables: BTreeMap<(usize, usize), Cable>,
    running: Vec<Mutex<Option<Running>>>,
    _folders: Vec<TempDir>,
    _ports: Vec<Socket>,
}

/// A replica with its own runtime: killing it stops everything at once.
struct Running {
    runtime: Option<Runtime>,
    stop: CancellationToken,
    ended: tokio::sync::oneshot::Receiver<()>,
}

impl Running {
    /// Ends its threads and waits for them: until then they may lock or write its files.
    async fn join(mut self) {
        let runtime = self.runtime.take().unwrap();
        tokio::task::spawn_blocking(move || runtime.shutdown_timeout(DEADLINE)).await.unwrap();
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Cluster {
    /// Starts `count` replicas and waits until each knows a leader.
    pub(crate) async fn start(count: usize) -> Self {
        Self::start_with(count, |_| ()).await
    }

    pub(crate) async fn start_with(count: usize, change: impl Fn(&mut Control)) -> Self {
        let cluster = Self::configured(count, change).await;
        for n in 0..count {
            cluster.resume(n);
        }
        cluster.leader().await;
        for n in 0..count {
            let knows = async || cluster.status(n).await.filter(|one| one["leader"].is_string());
            eventually("each replica knows a leader", knows).await;
        }
        cluster
    }

    /// Prepares a cluster without starting it.
    pub(crate) async fn configured(count: usize, change: impl Fn(&mut Control)) -> Self {
        let (mut folders, mut ports, mut addresses) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..count {
            folders.push(tempfile::tempdir().unwrap());
            let (socket, address) = reserved();
            ports.push(socket);
            addresses.push(address);
        }
        let mut cables = BTreeMap::new();
        for from in 0..count {
            for to in (0..count).filter(|to| *to != from) {
                cables.insert((from, to), Cable::to(addresses[to]).await);
            }
        }
        let names: Vec<_> = (0..count).map(|n| name(n).parse().unwrap()).collect();
        let config = |n: usize| {
            let mut config = control_config(folders[n].path());
            config.name = name(n).parse().unwrap();
            config.listen = addresses[n];
            config.limits.drain_timeout = ms(500); // pings to the last replica wait for a quorum
            config.replicas.clone_from(&names);
            for to in (0..count).filter(|to| *to != n) {
                let cable: &Cable = &cables[&(n, to)];
                let address = cable.address.to_string().parse().unwrap();
                config.peers.insert(name(to).parse().unwrap(), address);
            }
            change(&mut config);
            config
        };
        let configs = (0..count).map(config).collect();
        let running = (0..count).map(|_| Mutex::new(None)).collect();
        Self { configs, addresses, cables, running, _folders: folders, _ports: ports }
    }

    /// Changes the configuration of the replica `n`, for its next start.
    pub(crate) fn change(&mut self, n: usize, change: impl FnOnce(&mut Control)) {
        change(&mut self.configs[n]);
    }

    /// Records what all links carry.
    pub(crate) fn record(&self) {
        self.cables.values().for_each(Cable::record);
    }

    /// Whether any link has carried `text` since then.
    pub(crate) fn has_carried(&self, text: &str) -> bool {
        assert!(self.cables.values().any(Cable::is_used), "nothing was carried");
        self.cables.values().any(|cable| cable.has_carried(text))
    }

    /// Starts the replica `n` at its previous address.
    pub(crate) fn resume(&self, n: usize) {
        let config = self.configs[n].clone();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let stop = CancellationToken::new();
        let (tell, ended) = tokio::sync::oneshot::channel();
        let stopped = stop.clone();
        runtime.spawn(async move {
            let bound = replica::bind(config).await.unwrap();
            bound.serve(stopped).await.unwrap();
            let _told: Result<(), ()> = tell.send(());
        });
        let running = Running { runtime: Some(runtime), stop, ended };
        *self.running[n].lock().unwrap() = Some(running);
    }

    /// Kills the replica `n`.
    pub(crate) async fn kill(&self, n: usize) {
        let running = self.running[n].lock().unwrap().take().unwrap();
        running.join().await;
    }

    /// Stops the replica `n` gracefully.
    pub(crate) async fn stop(&self, n: usize) {
        let mut running = self.running[n].lock().unwrap().take().unwrap();
        running.stop.cancel();
        let limit = DEADLINE;
        tokio::time::timeout(limit, &mut running.ended).await.unwrap().unwrap();
        running.join().await;
    }

    pub(crate) async fn stop_all(self) {
        for n in 0..self.running.len() {
            if self.runs(n) {
                self.stop(n).await;
            }
        }
    }

    fn runs(&self, n: usize) -> bool {
        self.running[n].lock().unwrap().is_some()
    }

    pub(crate) fn data(&self, n: usize) -> PathBuf {
        self.configs[n].data.clone()
    }

    pub(crate) fn address(&self, n: usize) -> SocketAddr {
        self.addresses[n]
    }

    pub(crate) fn len(&self) -> usize {
        self.addresses.len()
    }

    /// Cuts or heals the links between the replica `n` and the others.
    pub(crate) fn isolate(&self, n: usize, cut: bool) {
        for ((from, to), cable) in &self.cables {
            if *from == n || *to == n {
                cable.set_cut(cut);
            }
        }
    }

    pub(crate) fn ask(&self, n: usize, method: &str, target: &str) -> Ask {
        let request = ask(self.addresses[n], method, target);
        if target.starts_with("/raft/") || target.starts_with("/ap/") {
            return request.header("meridian-to-replica", &name(n));
        }
        request
    }

    pub(crate) fn get(&self, n: usize, target: &str) -> Ask {
        self.ask(n, "GET", target)
    }

    pub(crate) fn purge(&self, n: usize, tag: &str) -> Ask {
        self.ask(n, "POST", "/v1/purges").bearer(PURGER).body(json!({ "tag": tag }))
    }

    pub(crate) fn put(&self, n: usize, key: &str, value: &Value) -> Ask {
        let target = format!("/v1/config/{key}");
        self.ask(n, "PUT", &target).bearer(CONFIGURER).body(json!({ "value": value }))
    }

    /// The status of the replica `n`, if it answers.
    pub(crate) async fn status(&self, n: usize) -> Option<Value> {
        self.get(n, "/v1/status").try_send().await.map(|answer| answer.json())
    }

    /// Waits for a leader with a quorum, and returns it.
    pub(crate) async fn leader(&self) -> usize {
        self.leader_but(usize::MAX).await
    }

    /// Waits for a leader with a quorum other than `other`, and returns it.
    pub(crate) async fn leader_but(&self, other: usize) -> usize {
        eventually("there is a leader", async || {
            let mut votes = BTreeMap::new();
            for n in (0..self.len()).filter(|n| *n != other && self.runs(*n)) {
                if let Some(name) =
                    self.status(n).await.and_then(|s| s["leader"].as_str().map(str::to_owned))
                {
                    *votes.entry(name).or_insert(0) += 1;
                }
            }
            let (name, count) = votes.into_iter().max_by_key(|(_, count)| *count)?;
            let leader = (0..self.len()).find(|n| self::name(*n) == name)?;
            (count * 2 > self.len() && leader != other).then_some(leader)
        })
        .await
    }

    /// The current purges of the replica `n`, once it has a quorum.
    pub(crate) async fn history(&self, n: usize) -> Vec<Value> {
        let (mut purges, mut after) = (Vec::new(), String::new());
        loop {
            let target = format!("/v1/purges{after}");
            let read =
                async || self.get(n, &target).try_send().await.filter(|page| page.status != 503);
            let answer = eventually("a replica answers reads", read).await;
            assert_eq!(answer.status, 200, "{answer:?}");
            let page = answer.json();
            purges.extend(page["purges"].as_array().unwrap().iter().cloned());
            let Some(next) = page["next"].as_str() else { return purges };
            after = format!("?after={next}");
        }
    }

    /// Waits until every running replica answers reads, and checks that their answers are equal.
    pub(crate) async fn agree(&self) -> Vec<Value> {
        let mut all = Vec::new();
        for n in (0..self.len()).filter(|n| self.runs(*n)) {
            all.push(self.history(n).await);
        }
        let first = all.pop().unwrap();
        assert!(all.iter().all(|other| *other == first), "{all:?} {first:?}");
        first
    }
}

/// For a replica that a test expects to refuse requests for lack of a quorum.
pub(crate) fn shorten_timeouts(config: &mut Control) {
    config.raft.quorum_timeout = timer(1_700);
    config.etcd.quorum_timeout = timer(1_700);
    config.etcd.lease = ms(2_000);
}

pub(crate) fn name(n: usize) -> String {
    format!("control-{}", n + 1)
}
