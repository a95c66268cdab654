//! The hosts: control replicas, edges, and an origin whose bodies are version numbers.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use meridian_config::control::Control;
use meridian_config::control::consistency::{Consistency, Engine};
use meridian_config::edge::Edge;
use meridian_config::load::parse;
use meridian_control_replication::fault_injection;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio_util::sync::CancellationToken;
use turmoil::Sim;

use crate::recorder::{Recorder, count};

/// Duration of the faults, and time limit of the recovery after them.
pub(crate) const TROUBLE: Duration = Duration::from_secs(20);
pub(crate) const PEACE: Duration = Duration::from_secs(40);

/// Names of the control replicas.
const REPLICAS: [&str; 5] = ["control-1", "control-2", "control-3", "control-4", "control-5"];

/// Number of replicas in this run.
static PRESENT: AtomicUsize = AtomicUsize::new(3);

/// Whether this run has a region cache.
static HAS_PEER: AtomicBool = AtomicBool::new(false);

/// The hosts by role.
pub(crate) fn controls() -> &'static [&'static str] {
    REPLICAS.get(..PRESENT.load(Ordering::Relaxed)).unwrap_or(&REPLICAS)
}
pub(crate) fn edges() -> &'static [&'static str] {
    if has_peer() { &[SHIELD, CHILD, PEER] } else { &[SHIELD, CHILD] }
}
/// Their roles in runs with stalls.
pub(crate) const SHIELD: &str = "fra-1";
pub(crate) const CHILD: &str = "nrt-1";
/// The other member of the child's region cache.
pub(crate) const PEER: &str = "nrt-2";
const REGIONS: [&str; 3] = ["fra", "nrt", "nrt"];

pub(crate) fn has_peer() -> bool {
    HAS_PEER.load(Ordering::Relaxed)
}

/// Their addresses.
pub(crate) fn control(name: &str) -> String {
    format!("{name}:8090")
}
pub(crate) fn edge(name: &str) -> String {
    format!("{name}:8080")
}

/// The ports of the two origins of the quiet period.
pub(crate) const OLD_ORIGIN: u16 = 8071;
pub(crate) const NEW_ORIGIN: u16 = 8072;

/// The only token, for everything.
pub(crate) const TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// Sets the hosts for `seed`: five replicas in a quarter of the runs with agreement, else three; and
/// a peer in half of all runs, with stalls and without.
pub(crate) fn choose_hosts(seed: u64, classes: Consistency) {
    let count =
        if !classes.uses(Engine::Ap) && seed.is_multiple_of(4) { REPLICAS.len() } else { 3 };
    PRESENT.store(count, Ordering::Relaxed);
    HAS_PEER.store(seed % 6 >= 3, Ordering::Relaxed);
}

/// Deliberate faults, as negative controls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Broken {
    /// Nothing.
    Nothing,
    /// Clients treat local reads as linearizable.
    LocalReads,
    /// Disks report syncs that did not happen.
    LyingDisks,
    /// Clients ignore the reported staleness.
    NoStaleness,
    /// Of conflicting values only the latest counts.
    LastWriteWins,
    /// Edges do not notice a frozen shield.
    NoProbes,
    /// The operator adds an origin instead of replacing the old one, so edges keep its pages.
    OldOriginKept,
    /// A fault within the replicas.
    Replicas(fault_injection::InjectedFault),
}

/// All faults by name.
const BROKEN: [(&str, Broken); 16] = [
    ("local-reads", Broken::LocalReads),
    ("lying-disks", Broken::LyingDisks),
    ("bookmark-first", Broken::Replicas(fault_injection::InjectedFault::BookmarkFirst)),
    ("keys-beside", Broken::Replicas(fault_injection::InjectedFault::LocalKeys)),
    ("vote-in-memory", Broken::Replicas(fault_injection::InjectedFault::VoteInMemory)),
    ("promise-forgotten", Broken::Replicas(fault_injection::InjectedFault::LeaseIgnored)),
    ("never-reopened", Broken::Replicas(fault_injection::InjectedFault::NeverReopened)),
    ("hasty-clock", Broken::Replicas(fault_injection::InjectedFault::WallClockExpiry)),
    ("vote-at-once", Broken::Replicas(fault_injection::InjectedFault::VoteWithoutRecovery)),
    ("blind-rollouts", Broken::Replicas(fault_injection::InjectedFault::BlindRollouts)),
    ("no-lineage", Broken::Replicas(fault_injection::InjectedFault::NoLineage)),
    ("size-ignored", Broken::Replicas(fault_injection::InjectedFault::SizeIgnored)),
    ("old-origin-kept", Broken::OldOriginKept),
    ("no-probes", Broken::NoProbes),
    ("no-staleness", Broken::NoStaleness),
    ("last-write-wins", Broken::LastWriteWins),
];

impl Broken {
    /// The faults that apply to this consistency and scenario.
    pub(crate) fn names(classes: Consistency, is_distant: bool) -> Vec<&'static str> {
        if is_distant {
            return vec!["size-ignored"];
        }
        [Self::names_of_mode(classes), &["never-reopened", "hasty-clock", "no-probes"]].concat()
    }

    /// Seeds that are likely to catch a variant that few do. They only shorten the search.
    pub(crate) fn list_likely_seeds(name: &str) -> &'static [u64] {
        match name {
            "hasty-clock" => &[26, 6, 16],
            "never-reopened" => &[8, 7, 13],
            "no-probes" | "no-lineage" | "old-origin-kept" => &[2],
            _ => &[],
        }
    }

    fn names_of_mode(classes: Consistency) -> &'static [&'static str] {
        match (classes.purges, classes.config) {
            (Engine::Ap, Engine::Ap) => &["no-staleness", "last-write-wins", "lying-disks"],
            (Engine::Cp, Engine::Ap) => &["last-write-wins", "lying-disks", "bookmark-first"],
            (Engine::Ap, Engine::Cp) => &["local-reads", "lying-disks"],
            (Engine::Cp, Engine::Cp) => &[
                "vote-at-once",
                "local-reads",
                "lying-disks",
                "bookmark-first",
                "keys-beside",
                "vote-in-memory",
                "blind-rollouts",
                "no-lineage",
                "old-origin-kept",
            ],
        }
    }

    pub(crate) fn named(name: Option<&str>) -> Option<Self> {
        let Some(name) = name else { return Some(Self::Nothing) };
        BROKEN.into_iter().find(|(other, _)| *other == name).map(|(_, broken)| broken)
    }
}

/// A temporary folder. Its name uses no random numbers, which belong to the run.
pub(crate) struct Folder(pub(crate) PathBuf);

impl Folder {
    pub(crate) fn made() -> Self {
        let name = format!("meridian-simulation-{}", std::process::id());
        let folder = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&folder).expect("the folder for temporary files takes one more");
        Self(folder)
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        drop(std::fs::remove_dir_all(&self.0));
    }
}

/// Adds the hosts to `sim`; their files are in `folder`.
pub(crate) fn hosts(
    sim: &mut Sim<'_>,
    folder: &Path,
    recorder: &Rc<Recorder>,
    seed: u64,
    broken: Broken,
    classes: Consistency,
) {
    std::fs::write(folder.join("token"), TOKEN).expect("the folder is ours");
    for name in controls() {
        add_replica(sim, control_config(name, folder, seed, classes));
    }
    for (&name, region) in edges().iter().zip(REGIONS) {
        let shield = format_shield(name, folder, seed, broken);
        add_edge(sim, edge_config(name, region, folder, &shield));
    }
    let recorder = Rc::clone(recorder);
    sim.host("origin", move || origin(Rc::clone(&recorder), seed));
}

pub(crate) fn add_replica(sim: &mut Sim<'_>, config: Control) {
    sim.host(config.name.to_string(), move || {
        let config = config.clone();
        async move {
            meridian_control::run(config, CancellationToken::new()).await?;
            Ok(())
        }
    });
}

pub(crate) fn add_edge(sim: &mut Sim<'_>, config: Edge) {
    sim.host(config.name.to_string(), move || {
        let config = config.clone();
        async move {
            meridian_edge::run(config, CancellationToken::new()).await?;
            Ok(())
        }
    });
}

/// Whether replicas keep so few operations in this run that cuts outlast their logs.
pub(crate) fn is_forgetful(seed: u64, classes: Consistency) -> bool {
    classes.purges == Engine::Ap && seed.is_multiple_of(4)
}

/// Whether hosts freeze and links drop packets in this run.
pub(crate) fn has_stalls(seed: u64) -> bool {
    seed % 3 == 2
}

/// The tables that make the edge `name` the shield, its child, or a member of the region cache.
fn format_shield(name: &str, folder: &Path, seed: u64, broken: Broken) -> String {
    if !has_stalls(seed) && !has_peer() {
        return String::new();
    }
    let mut tables = format!("[shield]\nsecret_file = \"{}/token\"\n", folder.display());
    if name == SHIELD {
        return tables;
    }
    if has_peer() {
        tables += "region_cache = true\n";
    }
    if broken == Broken::NoProbes {
        tables += "probe_timeout = \"1h\"\n";
    }
    if has_stalls(seed) {
        tables += &format!("nodes = [\"{SHIELD}\"]\n[[origin]]\nname = \"{SHIELD}\"\n");
    }
    tables
}

pub(crate) fn control_config(
    name: &str,
    folder: &Path,
    seed: u64,
    classes: Consistency,
) -> Control {
    let (keep, absent) = match (classes.purges, is_forgetful(seed, classes)) {
        (Engine::Cp, _) => (400, 1),
        (Engine::Ap, false) => (100_000, 1),
        (Engine::Ap, true) => (16, 4),
    };
    let (replicas, folder) = (format!("{:?}", controls()), folder.display());
    let peers: String =
        controls().iter().map(|peer| format!("{peer} = \"{}\"\n", control(peer))).collect();
    let text = format!(
        "name = \"{name}\"\nregion = \"iad\"\nlisten = \"0.0.0.0:8090\"\n\
         data = \"{folder}/{name}\"\nreplicas = {replicas}\n[peers]\n{peers}\
         [raft]\nsecret = \"{folder}/token\"\nsnapshot_every = 200\nkeep_entries = 50\n\
         allow_local_reads = true\n[journal]\nkeep = {keep}\n[ap]\nkeep_absent = {absent}\n\
         [[token]]\nname = \"all\"\nfile = \"{folder}/token\"\n\
         scopes = [\"purge\", \"publish\", \"config\", \"operate\", \"edge\"]\n"
    );
    let config = parse(&text, Path::new("control.toml"));
    Control { consistency: classes, ..config.expect("the text above is a configuration") }
}

pub(crate) fn edge_config(name: &str, region: &str, folder: &Path, shield: &str) -> Edge {
    let (replicas, folder) = (format!("{:?}", controls()), folder.display());
    let peers: String =
        controls().iter().map(|peer| format!("{peer} = \"{}\"\n", control(peer))).collect();
    let text = format!(
        "name = \"{name}\"\nregion = \"{region}\"\ncores = 1\nlisten = \"0.0.0.0:8080\"\n\
         admin = \"0.0.0.0:8081\"\npublic_url = \"http://{name}:8080\"\n\
         admin_url = \"http://{name}:8081\"\n\
         [control]\nreplicas = {replicas}\ntoken_file = \"{folder}/token\"\n\
         origin_networks = [\"192.168.0.0/16\"]\n\
         [peers]\n{peers}origin = \"origin:8070\"\n{SHIELD} = \"{SHIELD}:8080\"\n\
         [[origin]]\nname = \"origin\"\n{shield}\
         [[site]]\nname = \"default\"\ndefault = true\norigins = [\"origin\"]\n\
         [[token]]\nname = \"all\"\nfile = \"{folder}/token\"\nscopes = [\"operate\"]\n"
    );
    parse(&text, Path::new("edge.toml")).expect("the text above is a configuration")
}

/// Answers with the current version of a path, after a delay.
async fn origin(recorder: Rc<Recorder>, seed: u64) -> turmoil::Result {
    for port in [OLD_ORIGIN, NEW_ORIGIN] {
        tokio::task::spawn_local(serve_quiet_origin(Rc::clone(&recorder), port));
    }
    let listener = turmoil::net::TcpListener::bind("0.0.0.0:8070").await?;
    let chance = Rc::new(std::cell::RefCell::new(StdRng::seed_from_u64(seed ^ 0x0_0519)));
    loop {
        let (stream, _) = listener.accept().await?;
        let (recorder, chance) = (Rc::clone(&recorder), Rc::clone(&chance));
        let service = service_fn(move |request: Request<Incoming>| {
            let path = request.uri().path().to_owned();
            let version = recorder.versions.borrow().get(&path).copied().unwrap_or_default();
            count(&recorder.counts.reads);
            let delay = chance.borrow_mut().random_range(0..400);
            let tag = path.trim_start_matches('/').replace('/', "-");
            async move {
                tokio::time::sleep(Duration::from_millis(delay)).await;
                Response::builder()
                    .header("cache-control", "max-age=3600")
                    .header("surrogate-key", tag)
                    .body(Full::new(Bytes::from(version.to_string())))
            }
        });
        tokio::task::spawn_local(async move {
            let serving = hyper::server::conn::http1::Builder::new();
            drop(serving.serve_connection(TokioIo::new(stream), service).await);
        });
    }
}

/// An origin of the quiet period: counts requests, and answers with its port.
async fn serve_quiet_origin(recorder: Rc<Recorder>, port: u16) -> turmoil::Result {
    let listener = turmoil::net::TcpListener::bind(("0.0.0.0", port)).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        let recorder = Rc::clone(&recorder);
        let service = service_fn(move |request: Request<Incoming>| {
            *recorder.fetches.borrow_mut().entry(request.uri().path().to_owned()).or_default() += 1;
            let response = Response::builder().header("cache-control", "max-age=3600");
            std::future::ready(response.body(Full::new(Bytes::from(port.to_string()))))
        });
        tokio::task::spawn_local(async move {
            let serving = hyper::server::conn::http1::Builder::new();
            drop(serving.serve_connection(TokioIo::new(stream), service).await);
        });
    }
}
