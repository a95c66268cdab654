//! The processes of a case. Nothing here waits for a handover: pages must be served during one.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::time::Instant;

use meridian_tests::client::{Client, metric};
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::ports::{bound_address, reserve_port};
use meridian_tests::process::{Process, Signal, is_meridian_process, send_signal, wait_for_exits};
use meridian_tests::replica::{Replica, wait_for_members};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::Value;
use socket2::Socket;
use tempfile::TempDir;

use crate::outage_steps::case::{Id, Setup};
use crate::outage_steps::pages::{HOST, RULES, SITE};

pub(super) const MAX_SELECTORS: usize = 1_000;
pub(super) const DOWNLOAD_HOST: &str = "downloads.example";

pub(super) struct Nodes {
    pub(super) edges: BTreeMap<Id, Edge>,
    pub(super) replica: Replica,
    /// Where the edges that start from now on find the replica.
    pub(super) replica_address: SocketAddr,
    /// The origin of a second site, which has no outage.
    pub(super) downloads: ScriptedOrigin,
    origin_address: String,
    /// Applies to the edges that start from now on.
    pub(super) setup: Setup,
    /// Their disks have less than `keep_free`.
    pub(super) has_full_file_system: bool,
    home: TempDir,
}

pub(super) struct Edge {
    pub(super) url: String,
    pub(super) is_drained: bool,
    pub(super) admin: String,
    /// `None` while it is stopped. After an upgrade, this is no longer the id of `process`.
    pid: Option<u32>,
    process: Option<Process>,
    _ports: [Socket; 2],
    home: TempDir,
}

impl Nodes {
    /// Starts all but the edges.
    pub(super) async fn start(setup: Setup, origin: &ScriptedOrigin) -> Self {
        let replica = Replica::start().await;
        let nodes = Self {
            edges: BTreeMap::new(),
            replica_address: replica.address(),
            replica,
            downloads: ScriptedOrigin::start().await,
            origin_address: origin.address(),
            setup,
            has_full_file_system: false,
            home: tempfile::tempdir().unwrap(),
        };
        if !setup.has_site_in_file {
            nodes.put_site(RULES).await;
        }
        nodes
    }

    /// Returns when all edges use these rules.
    pub(super) async fn put_site(&self, rules: &str) {
        let file = self.home.path().join("site.toml");
        fs::write(&file, format_site(rules)).unwrap();
        let stored =
            self.replica.control().send(http::Method::GET, "/v1/config/site/pages", &[], "").await;
        if self.setup.has_site_in_file && stored.unwrap().status == 404 {
            self.replica.run(&["site", "move", "pages"]).await;
        }
        self.replica.run(&["site", "put", "pages", file.to_str().unwrap()]).await;
    }

    pub(super) async fn start_edge(&mut self, id: Id) {
        let mut edge = self.edges.remove(&id).unwrap_or_else(|| self.prepare_edge(id));
        edge.start("/readyz").await;
        self.edges.insert(id, edge);
    }

    /// The timeouts that differ from the defaults are those that a stall of the machine would reach.
    fn prepare_edge(&self, id: Id) -> Edge {
        let ports = [reserve_port(), reserve_port()];
        let [listen, admin] = ports.each_ref().map(bound_address);
        let mut config = format!(
            "name = '{name}'\nregion = '{region}'\nlisten = '{listen}'\nadmin = '{admin}'\n\
             cores = 1\naccept.drain_timeout = '10m'\npurge.max_selectors = {MAX_SELECTORS}\n\
             [shield]\nsecret_file = 'secret'\n{role} = true\nprobe_timeout = '1m'\n\
             [control]\n{control}\
             [peers]\ncontrol-1 = '{replica}'\norigin-1 = '{origin}'\ndownloads = '{downloads}'\n\
             [[origin]]\nname = 'origin-1'\nconnect_timeout = '30s'\n\
             [[origin]]\nname = 'downloads'\nbetween_bytes_timeout = '10m'\nrate_grace = '10m'\n\
             [[site]]\nname = 'downloads'\nhosts = ['{DOWNLOAD_HOST}']\norigins = ['downloads']\n\
             shielded = false\n",
            name = id.name(),
            region = self.setup.find_region(id),
            role = if matches!(id, Id::Shield(_)) { "announce" } else { "region_cache" },
            control = self.replica.format_table(),
            replica = self.replica_address,
            origin = self.origin_address,
            downloads = self.downloads.address(),
        );
        if self.setup.has_site_in_file {
            config += "[[site]]\nname = 'pages'\n";
            config += &format_site(RULES).replace("[[rule]]", "[[site.rule]]");
        }
        if self.setup.has_disks {
            let keep_free = if self.has_full_file_system { "1TiB" } else { "1MiB" };
            config += "[disk]\nfolder = 'disk'\ncapacity = '1GiB'\n";
            config += &format!("keep_free = '{keep_free}'\n");
        }
        if self.setup.has_full_memory {
            config += "[cache]\ncapacity = '1MiB'\nmax_body = '256KiB'\n";
        }
        let home = tempfile::tempdir().unwrap();
        fs::write(home.path().join("secret"), "a-secret-of-all-the-nodes").unwrap();
        fs::write(home.path().join("edge.toml"), config).unwrap();
        Edge {
            url: format!("http://{listen}"),
            is_drained: false,
            admin: format!("http://{admin}"),
            pid: None,
            process: None,
            _ports: ports,
            home,
        }
    }

    pub(super) fn edge_mut(&mut self, id: Id) -> &mut Edge {
        self.edges.get_mut(&id).unwrap()
    }

    fn list_running(&self) -> impl Iterator<Item = (Id, &Edge)> {
        self.edges.iter().filter(|(_, edge)| edge.pid.is_some()).map(|(id, edge)| (*id, edge))
    }

    /// The edges that have clients, with their URLs.
    pub(super) fn list_entrances(&self) -> Vec<(Id, String)> {
        let edges = self.list_running().filter(|(id, _)| !matches!(id, Id::Shield(_)));
        edges.map(|(id, edge)| (id, edge.url.clone())).collect()
    }

    pub(super) async fn wait_for_membership(&self) {
        let count_active = |select: &dyn Fn(Id) -> bool| {
            let active = self.list_running().filter(|(id, edge)| !edge.is_drained && select(*id));
            u32::try_from(active.count()).unwrap()
        };
        let shields = f64::from(count_active(&|id| matches!(id, Id::Shield(_))));
        let has_had_shields = self.edges.keys().any(|id| matches!(id, Id::Shield(_)));
        for (id, _) in self.list_entrances() {
            let admin = &self.edges[&id].admin;
            let region = self.setup.find_region(id);
            let members = count_active(&|other| self.setup.find_region(other) == region);
            wait_for_members(admin, members).await;
            if !has_had_shields {
                continue;
            }
            eventually(format!("{id:?} has {shields} shields"), WAIT_TIMEOUT, async || {
                (metric(admin, "edge_shields").await == shields).then_some(())
            })
            .await;
        }
    }

    pub(super) async fn wait_for_handovers(&self) {
        for (id, edge) in self.list_running() {
            eventually(format!("the handovers to {id:?} end"), WAIT_TIMEOUT, async || {
                (metric(&edge.admin, "edge_handovers_running").await == 0.0).then_some(())
            })
            .await;
        }
    }

    /// Fills the small memory cache of each edge with responses that do not move.
    pub(super) async fn fill_memory(&self) {
        self.downloads.script_default(ok(vec![0; 50_000]).header("cache-control", "max-age=3600"));
        for (_, edge) in self.list_running() {
            for number in 0..22 {
                Client::get_with(&format!("{}/{number}", edge.url), &[("host", DOWNLOAD_HOST)])
                    .await;
            }
        }
    }

    pub(super) async fn restore_replica(&mut self) {
        let file = self.home.path().join("backup.json");
        let backup = file.to_str().unwrap();
        self.replica.run(&["backup", backup]).await;
        self.replica.replace_from_backup(backup).await;
        fs::remove_file(&file).unwrap();
        // A purge that only some edges have makes them bypass the others, so no step comes earlier.
        let restored = Instant::now();
        for (id, edge) in self.list_running() {
            eventually(format!("{id:?} follows the new replica"), WAIT_TIMEOUT, async || {
                let elapsed = restored.elapsed().as_secs_f64();
                let status = Client::get(&format!("{}/v1/status", edge.admin)).await.json();
                (status["control"]["staleness_seconds"].as_f64()? < elapsed).then_some(())
            })
            .await;
        }
    }

    /// The lines about handovers in the logs of all edges.
    pub(super) fn format_handovers(&self) -> String {
        let mut lines = Vec::new();
        for (id, edge) in &self.edges {
            let log = edge.process.as_ref().unwrap().stderr();
            let found = log.lines().filter(|line| line.contains("handover"));
            lines.extend(found.map(|line| format!("    {}: {line}\n", id.name())));
        }
        lines.concat()
    }
}

fn format_site(rules: &str) -> String {
    format!("hosts = ['{HOST}']\norigins = ['origin-1']\nserve_stale_after = '30s'{SITE}{rules}")
}

impl Edge {
    /// Returns when the admin route `probe` succeeds.
    pub(super) async fn start(&mut self, probe: &str) {
        let file = self.home.path().join("edge.toml");
        let arguments = ["edge", "--config", file.to_str().unwrap()];
        let process = self.process.insert(Process::start(self.home.path(), &arguments));
        self.pid = Some(process.pid());
        let ready = format!("{}{probe}", self.admin);
        eventually("the edge is ready", WAIT_TIMEOUT, async || {
            assert!(process.is_running(), "the edge has ended");
            Client::try_get(&ready).await.ok().filter(|reply| reply.status == 200)
        })
        .await;
    }

    pub(super) async fn stop(&mut self) {
        let pid = self.pid.unwrap();
        assert!(is_meridian_process(pid), "the edge has ended, or is not named `meridian`");
        send_signal(pid, Signal::TERM);
        wait_for_exits(&[pid]).await;
        self.pid = None;
    }

    /// Returns the id of the old process, which may still run.
    pub(super) async fn upgrade(&mut self) -> u32 {
        let ended = Process::run(&["upgrade", &self.admin, "--json"]).await;
        assert!(ended.status.success(), "{ended:?}");
        let result: Value = serde_json::from_str(&ended.stdout).unwrap();
        self.pid.replace(result["process"].as_u64().unwrap().try_into().unwrap()).unwrap()
    }
}

impl Drop for Edge {
    fn drop(&mut self) {
        if let Some(pid) = self.pid {
            send_signal(pid, Signal::KILL); // SIGTERM would start another handover
        }
    }
}
