//! Three regions that are far apart, each with a replica and an edge, and the timers that
//! `meridian init` writes. [`links`] connects them.
//!
//! After each fault, the cluster must report no problem in time, and from then on refuse nothing.
//! While a large site is on its way, purges may be late, but must not fail.

mod links;

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use meridian_config::control::Control;
use meridian_config::control::consistency::{Consistency, Engine};
use meridian_config::load::parse;
use meridian_config::shared::Peers;
use meridian_config::units::HumanDuration;
use meridian_control_replication::disk::simulated::crash;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tokio::time::{sleep, timeout};
use turmoil::Sim;

use crate::client::Ask;
use crate::cluster::{TOKEN, add_edge, add_replica, control_config, controls, edge, edge_config};
use crate::distance::links::{Links, REGIONS, RELAY, choose_port};
use crate::quiet::find_leader;
use crate::recorder::{Recorder, count};
use crate::script::{TIMEOUT, to};

const TIMERS: &str = include_str!("../../../deploy/src/commands/join/timers.toml");
const EDGES: [(&str, &str); REGIONS] = [("iad-1", "iad"), ("fra-1", "fra"), ("nrt-1", "nrt")];
const HOST: &str = "shop.example";

/// Time limit of a run.
pub(crate) const DURATION: Duration = Duration::from_secs(900);
/// Time limit of a recovery, and of a call while the links are full.
const RECOVERY: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// The links of a region stall for a few seconds.
    Stall,
    LeaderRestart,
    LargeSite,
    /// A region misses a large site, and so many purges that it needs a snapshot.
    Absence,
}

fn list_peers(region: usize) -> Peers {
    let build_peer = |(to, name): (usize, &&str)| {
        let address = format!("{RELAY}:{}", choose_port(region, to));
        (name.parse().expect("it is a name"), address.parse().expect("it is an address"))
    };
    controls().iter().enumerate().map(build_peer).collect()
}

fn add_hosts(sim: &mut Sim<'_>, folder: &Path, classes: Consistency) {
    std::fs::write(folder.join("token"), TOKEN).expect("the folder is ours");
    let text = format!("name = 'a'\nregion = 'iad'\nlisten = '0.0.0.0:1'\ndata = 'a'\n{TIMERS}");
    let timers: Control = parse(&text, Path::new("timers.toml")).expect("`init` writes them");
    for (region, (name, label)) in EDGES.into_iter().enumerate() {
        let usual = control_config(controls()[region], folder, 1, classes);
        let mut config = Control {
            peers: list_peers(region),
            raft: timers.raft.clone(),
            health: timers.health.clone(),
            stream: timers.stream.clone(),
            ..usual.clone()
        };
        config.raft.secret = usual.raft.secret;
        config.raft.snapshot_every = 8.try_into().expect("it is not zero");
        config.raft.keep_entries = 2.try_into().expect("it is not zero");
        add_replica(sim, config);

        let mut config = edge_config(name, label, folder, "");
        config.peers.extend(list_peers(region));
        if let Some(control) = &mut config.control {
            control.heartbeat_interval = HumanDuration::secs(2);
        }
        add_edge(sim, config);
    }
    sim.host("origin", std::future::pending);
}

/// Runs `seed`. The faults that it finds are in `recorder`.
pub(crate) fn play_distance(
    sim: &mut Sim<'_>,
    folder: &Path,
    recorder: &Rc<Recorder>,
    seed: u64,
    classes: Consistency,
) {
    let mut chance = StdRng::seed_from_u64(seed);
    let links = Rc::new(Links::draw(&mut chance));
    sim.set_max_message_latency(Duration::from_millis(1));
    add_hosts(sim, folder, classes);
    let relay = Rc::clone(&links);
    sim.host(RELAY, move || Rc::clone(&relay).serve());
    let mut operator = Operator { recorder: Rc::clone(recorder), links, classes, chance };
    sim.client("operator", async move {
        if let Err(fault) = operator.run().await {
            operator.recorder.fault(fault);
        }
        Ok(())
    });
    loop {
        if let Some(host) = recorder.restart.take() {
            crash(&folder.join(host), 0);
            sim.bounce(host);
        }
        match sim.step() {
            Ok(false) => {}
            Ok(true) => return,
            Err(error) => return recorder.fault(format!("the run broke off: {error}")),
        }
    }
}

struct Operator {
    recorder: Rc<Recorder>,
    links: Rc<Links>,
    classes: Consistency,
    chance: StdRng,
}

impl Operator {
    async fn run(&mut self) -> Result<(), String> {
        self.check_progress().await.map_err(|fault| format!("at the start, {fault}"))?;
        let mut faults = [Fault::Stall, Fault::LeaderRestart, Fault::LargeSite, Fault::Absence];
        faults.shuffle(&mut self.chance);
        for fault in faults {
            let region = self.chance.random_range(0..REGIONS);
            self.recorder.moment(&format!("{fault:?} in region {region}"));
            count(&self.recorder.counts.disturbances);
            self.inject(fault, region).await.map_err(|why| format!("in {fault:?}, {why}"))?;
            self.check_progress().await.map_err(|why| format!("after {fault:?}, {why}"))?;
        }
        self.check_latency().await
    }

    async fn inject(&mut self, fault: Fault, region: usize) -> Result<(), String> {
        match fault {
            Fault::Stall => {
                let time = Duration::from_millis(self.chance.random_range(1_000..6_000));
                self.links.stall(region, time);
                sleep(time).await;
            }
            Fault::LeaderRestart => {
                self.recorder.restart.set(Some(find_leader().await));
                sleep(PAUSE).await;
            }
            Fault::LargeSite => {
                let version = tokio::select! {
                    biased;
                    version = self.put_large_site(region) => version?,
                    fault = self.purge_steadily((region + 1) % REGIONS) => return Err(fault),
                };
                wait_for_site(version).await?;
            }
            Fault::Absence => {
                let leader = find_leader().await;
                let present = controls().iter().position(|name| *name == leader).unwrap_or(0);
                let absent = (present + 1 + region % 2) % REGIONS;
                self.links.stall(absent, Duration::from_secs(40));
                let (version, ()) =
                    tokio::join!(self.put_large_site(present), sleep(Duration::from_secs(30)));
                for _ in 0..12 {
                    self.purge(present, "none").await?;
                }
                wait_for_site(version?).await?;
            }
        }
        Ok(())
    }

    /// Returns the number of edges that have applied the purge.
    async fn purge(&self, region: usize, ack: &str) -> Result<u64, String> {
        let replica = controls()[region];
        count(&self.recorder.counts.calls);
        let tag = format!("t{}", self.recorder.moment(&format!("a purge at {replica}")));
        let request = to(replica, "POST", format!("/v1/purges?ack={ack}&timeout=10s"));
        match request.body(&json!({ "tag": tag })).send(RECOVERY).await {
            Some(answer) if answer.status == 202 => {
                Ok(answer.json()["edges"]["acked"].as_u64().unwrap_or_default())
            }
            answer => Err(format!("a purge at {replica} fails: {answer:?}")),
        }
    }

    async fn purge_steadily(&self, region: usize) -> String {
        loop {
            sleep(PAUSE).await;
            if let Err(fault) = self.purge(region, "none").await {
                return fault;
            }
        }
    }

    /// Stores a site with 10,000 redirects, and returns the number in their targets.
    async fn put_large_site(&self, region: usize) -> Result<u64, String> {
        let replica = controls()[region];
        let version = self.recorder.moment(&format!("a large site at {replica}"));
        let format_row = |row| format!("/archive/article-{row},/{version}/articles/{row},301\n");
        let rule = json!({"redirects": String::from_iter((0..10_000).map(format_row))});
        let origin = format!("http://{}:8070", turmoil::lookup("origin"));
        let site = json!({"hosts": [HOST], "origins": [origin], "rule": [rule]});
        let target = "/v1/config/site/shop";
        let mut request = to(replica, "PUT", target).body(&json!({ "value": site }));
        // The tag keeps AP replicas from adding a sibling.
        let old = to(replica, "GET", target).send(RECOVERY).await;
        if let Some(tag) = old.as_ref().and_then(|old| old.headers.get("etag")?.to_str().ok()) {
            request = request.field("if-match", tag);
        }
        match request.send(RECOVERY).await {
            Some(answer) if answer.status < 300 => Ok(version),
            answer => Err(format!("a large site at {replica} fails: {answer:?}")),
        }
    }

    async fn check_progress(&self) -> Result<(), String> {
        let mut problem = None;
        let recovery = async {
            loop {
                problem = self.find_problem().await.err();
                if problem.is_none() {
                    return;
                }
                sleep(PAUSE).await;
            }
        };
        if timeout(RECOVERY, recovery).await.is_err() {
            return Err(format!("it does not recover: {}", problem.unwrap_or_default()));
        }
        for region in 0..REGIONS {
            self.purge_everywhere(region).await?;
        }
        Ok(())
    }

    async fn purge_everywhere(&self, region: usize) -> Result<(), String> {
        match self.purge(region, "effective").await? {
            acked if acked == REGIONS as u64 => Ok(()),
            acked => Err(format!("a purge at {} reaches {acked} edges", controls()[region])),
        }
    }

    async fn find_problem(&self) -> Result<(), String> {
        for (region, replica) in controls().iter().enumerate() {
            self.purge_everywhere(region).await?;
            let status = to(replica, "GET", "/v1/status").send(TIMEOUT).await;
            let problems = status.map(|status| status.json()["problems"].take());
            if problems != Some(json!([])) {
                return Err(format!("{replica} reports {problems:?}"));
            }
        }
        Ok(())
    }

    /// An occasional purge takes at most 1.3 times as long as its round trips. A rare one meets a
    /// message that is in its way, so this checks the median.
    async fn check_latency(&mut self) -> Result<(), String> {
        sleep(RECOVERY).await; // edges choose their replicas
        let leader = find_leader().await;
        let leader = controls().iter().position(|name| *name == leader).unwrap_or(0);
        let list_round_trips = |from| {
            let mut all = [0, 1, 2].map(|to| self.links.find_round_trip(from, to));
            all.sort_unstable();
            all
        };
        for region in 0..REGIONS {
            let needed = match (self.classes.purges, self.classes.health) {
                (Engine::Ap, Engine::Ap) => list_round_trips(region)[2],
                (Engine::Cp, Engine::Cp) => {
                    let [_, commit, farthest] = list_round_trips(leader);
                    self.links.find_round_trip(region, leader) + commit + farthest
                }
                _ => return Ok(()), // the list of edges takes further round trips
            };
            let mut times = Vec::new();
            for _ in 0..3 {
                sleep(Duration::from_millis(self.chance.random_range(2_000..12_000))).await;
                let start = turmoil::elapsed();
                self.purge_everywhere(region).await?;
                times.push(turmoil::elapsed().saturating_sub(start));
            }
            times.sort_unstable();
            if times[1] > needed.mul_f64(1.3) {
                return Err(format!("purges in region {region} take {times:?} for {needed:?}"));
            }
        }
        Ok(())
    }
}

async fn wait_for_site(version: u64) -> Result<(), String> {
    let target = format!("/{version}/articles/7");
    for (name, _) in EDGES {
        let waiting = async {
            loop {
                let request = Ask::new("GET", &edge(name), "/archive/article-7");
                let answer = request.field("host", HOST).send(TIMEOUT).await;
                if answer
                    .is_some_and(|it| it.headers.get("location").is_some_and(|to| *to == target))
                {
                    return;
                }
                sleep(PAUSE).await;
            }
        };
        timeout(RECOVERY, waiting).await.map_err(|_late| format!("{name} lacks the large site"))?;
    }
    Ok(())
}
