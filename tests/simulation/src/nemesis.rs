//! Faults and their schedule: broken links, replicas and edges that fail and restart, disks that are
//! full or put back from an older copy, clocks that jump, and replicas that swap their addresses.

use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use meridian_config::control::consistency::Consistency;
use meridian_control_replication::disk::simulated::{crash, set_full};
use meridian_control_replication::fault_injection::{jump_clocks, swap_addresses};
use rand::RngExt;
use rand::rngs::StdRng;
use turmoil::Sim;

use crate::cluster::{TROUBLE, controls, edges};
use crate::recorder::{Recorder, count};
use crate::relapse::Relapse;

/// Longest normal latency, and that of a slow link, which exceeds a heartbeat.
pub(crate) const LATENCY: Duration = Duration::from_millis(30);
const SLOW: Duration = Duration::from_millis(400);

/// Injects faults during the run.
pub(crate) struct Nemesis {
    chance: StdRng,
    next: Duration,
    /// Current faults, and when they end.
    harm: Vec<(Duration, Harm)>,
    healed: bool,
    /// Folder with the replicas' data.
    folder: PathBuf,
    classes: Consistency,
    /// The clocks have jumped.
    jumped: bool,
    /// A replica has forgotten something, or is about to: once in a run, and not if clocks jump. Then
    /// clients wait so long that replicas restart twice, and a key may expire before its answer.
    relapsed: bool,
    /// Hosts that start in this step. No replica starts on a full disk.
    starting: Vec<&'static str>,
}

/// A fault.
enum Harm {
    /// The link between the two is cut.
    Cut(&'static str, &'static str),
    /// The link between the two is slow.
    Slow(&'static str, &'static str),
    /// The host is down.
    Dead(&'static str),
    /// Its disk is full.
    Full(&'static str),
    /// The names of two replicas lead to each other.
    Swapped,
    /// A replica is about to forget.
    Relapse(Box<Relapse>),
}

/// Splits the hosts alternately.
fn halves(all: impl Iterator<Item = &'static str>) -> (Vec<&'static str>, Vec<&'static str>) {
    let (one, other): (Vec<_>, Vec<_>) = all.enumerate().partition(|(at, _)| at % 2 == 0);
    let names = |half: Vec<(usize, _)>| half.into_iter().map(|(_, name)| name).collect();
    (names(one), names(other))
}

impl Nemesis {
    pub(crate) fn new(chance: StdRng, folder: PathBuf, classes: Consistency) -> Self {
        // Before that the replicas elect a leader, and the edges register.
        let next = Duration::from_secs(3);
        Self {
            chance,
            next,
            harm: Vec::new(),
            healed: false,
            folder,
            classes,
            jumped: false,
            relapsed: false,
            starting: Vec::new(),
        }
    }

    /// Starts and ends faults that are due.
    pub(crate) fn act(&mut self, sim: &mut Sim<'_>, recorder: &Rc<Recorder>) {
        let now = sim.elapsed();
        let is_over = now >= TROUBLE;
        let (due, left) =
            std::mem::take(&mut self.harm).into_iter().partition(|(end, _)| is_over || *end <= now);
        self.harm = left;
        self.starting.clear();
        for (_, harm) in Vec::from_iter::<Vec<_>>(due) {
            match harm {
                Harm::Cut(one, other) => sim.repair(one, other),
                Harm::Slow(one, other) => {
                    sim.set_link_max_message_latency(one, other, LATENCY);
                }
                Harm::Dead(host) => {
                    self.starting.push(host);
                    sim.bounce(host);
                }
                Harm::Full(host) => set_full(&self.folder.join(host), false, false),
                Harm::Swapped => swap_addresses(None),
                Harm::Relapse(_) if is_over => {}
                Harm::Relapse(relapse) => self.forget(&relapse, now, sim, recorder),
            }
        }
        if is_over {
            if !self.healed {
                self.healed = true;
                recorder.moment("everything is healed");
            }
            if let Some(host) = recorder.restart.take() {
                self.kill(host, now, sim, recorder);
            }
            return;
        }
        if now >= self.next {
            if !self.relapsed && !self.jumped && self.chance.random_bool(0.2) {
                self.prepare_relapse(now, sim, recorder);
            } else {
                self.disturb(now, sim, recorder);
            }
            self.next = now + Duration::from_millis(self.chance.random_range(300..2_500));
        }
    }

    fn disturb(&mut self, now: Duration, sim: &mut Sim<'_>, recorder: &Rc<Recorder>) {
        let end = now + Duration::from_millis(self.chance.random_range(200..5_000));
        let control = controls()[self.chance.random_range(0..controls().len())];
        let others = controls().iter().copied().filter(|other| *other != control);
        let everybody = others.clone().chain(edges().iter().copied());
        count(&recorder.counts.disturbances);
        if self.chance.random_bool(0.25) {
            return self.disturb_host(control, end, recorder);
        }
        match self.chance.random_range(0..13) {
            0 => {
                recorder.moment(&format!("{control} is cut off from everybody"));
                everybody.for_each(|other| self.cut(control, other, end, sim));
            }
            1 => {
                recorder.moment(&format!("{control} is cut off from the other replicas"));
                others.for_each(|other| self.cut(control, other, end, sim));
            }
            2 => {
                recorder.moment(&format!("the others do not hear {control}"));
                for other in others {
                    sim.partition_oneway(control, other);
                    self.harm.push((end, Harm::Cut(control, other)));
                }
            }
            3 => {
                recorder.moment(&format!("{control} does not hear the others"));
                for other in others {
                    sim.partition_oneway(other, control);
                    self.harm.push((end, Harm::Cut(other, control)));
                }
            }
            4 | 5 => self.kill(control, end, sim, recorder),
            6 => {
                // All at once, and back before another election.
                let end = now + Duration::from_millis(self.chance.random_range(10..400));
                for control in controls() {
                    self.kill(control, end, sim, recorder);
                }
            }
            7 => {
                let edge = edges()[self.chance.random_range(0..edges().len())];
                self.kill(edge, end, sim, recorder);
            }
            8 => {
                let edge = edges()[self.chance.random_range(0..edges().len())];
                recorder.moment(&format!("{edge} is cut off from the replicas"));
                controls().iter().for_each(|control| self.cut(control, edge, end, sim));
            }
            9 => {
                recorder.moment(&format!("two halves, one of them with {control}"));
                let (one, other) = halves(everybody.chain([control]));
                self.part(&one, &other, end, sim);
            }
            10 => {
                recorder.moment(&format!("only {control} reaches all other replicas"));
                let (one, other) = halves(others);
                self.part(&one, &other, end, sim);
            }
            11 => {
                let Some(other) = others.clone().next() else { return };
                recorder
                    .moment(&format!("{control} and {other} restart with each other's address"));
                swap_addresses(Some([control, other]));
                self.harm.push((end, Harm::Swapped));
                let back = now + Duration::from_millis(self.chance.random_range(10..200));
                self.kill(control, back, sim, recorder);
                self.kill(other, back, sim, recorder);
            }
            _ => {
                recorder.moment(&format!("the links of {control} are slow"));
                for other in everybody {
                    sim.set_link_max_message_latency(control, other, SLOW);
                    self.harm.push((end, Harm::Slow(control, other)));
                }
            }
        }
    }

    /// Fills disks, or lets the clocks jump.
    fn disturb_host(&mut self, control: &'static str, end: Duration, recorder: &Rc<Recorder>) {
        if !self.relapsed && self.chance.random_bool(0.4) {
            self.jumped = true;
            recorder.moment("the clocks jump");
            return jump_clocks(self.chance.random());
        }
        // Replicas may share a disk, and may not see that it fills.
        let (shared, short) = (self.chance.random_bool(0.3), self.chance.random_bool(0.5));
        for host in controls().iter().copied().filter(|host| shared || *host == control) {
            if !self.is_dead(host) && !self.starting.contains(&host) {
                recorder.moment(&format!("the disk of {host} is full"));
                set_full(&self.folder.join(host), true, short);
                self.harm.push((end, Harm::Full(host)));
            }
        }
    }

    fn is_dead(&self, host: &str) -> bool {
        self.harm.iter().any(|(_, harm)| matches!(harm, Harm::Dead(dead) if *dead == host))
    }

    /// Cuts off half of the other replicas, until one is put back as it is now.
    fn prepare_relapse(&mut self, now: Duration, sim: &mut Sim<'_>, recorder: &Rc<Recorder>) {
        self.relapsed = true;
        let Some(relapse) = Relapse::prepare(&self.folder, self.classes) else { return };
        recorder.moment(&format!("{:?} are cut off, {} is copied", relapse.behind, relapse.victim));
        let end = now + Duration::from_millis(self.chance.random_range(2_000..4_000));
        let ahead: Vec<_> = relapse.ahead.iter().copied().chain([relapse.victim]).collect();
        self.part(&ahead, &relapse.behind, end, sim);
        self.harm.push((end, Harm::Relapse(Box::new(relapse))));
    }

    fn forget(
        &mut self,
        relapse: &Relapse,
        now: Duration,
        sim: &mut Sim<'_>,
        recorder: &Rc<Recorder>,
    ) {
        for host in &relapse.ahead {
            let end = now + Duration::from_millis(self.chance.random_range(3_000..5_000));
            self.kill(host, end, sim, recorder);
        }
        let end = now + Duration::from_millis(self.chance.random_range(10..400));
        self.kill(relapse.victim, end, sim, recorder);
        relapse.put_back(self.chance.random_bool(0.5));
        recorder.moment(&format!("{} is put back from its copy", relapse.victim));
    }

    /// Cuts all links between two sides.
    fn part(
        &mut self,
        side: &[&'static str],
        others: &[&'static str],
        end: Duration,
        sim: &mut Sim<'_>,
    ) {
        for one in side {
            others.iter().for_each(|other| self.cut(one, other, end, sim));
        }
    }

    fn cut(&mut self, one: &'static str, other: &'static str, end: Duration, sim: &mut Sim<'_>) {
        if edges().contains(&one) && edges().contains(&other) {
            return; // turmoil does not retransmit, so requests between them would hang after the repair
        }
        sim.partition(one, other);
        self.harm.push((end, Harm::Cut(one, other)));
    }

    fn kill(
        &mut self,
        host: &'static str,
        end: Duration,
        sim: &mut Sim<'_>,
        recorder: &Rc<Recorder>,
    ) {
        if self.is_dead(host) {
            return;
        }
        recorder.moment(&format!("{host} dies"));
        set_full(&self.folder.join(host), false, false); // no replica starts on a full disk
        // Keeps none or some of the unsynced writes.
        let luck = if self.chance.random_bool(0.5) { 0 } else { self.chance.random() };
        crash(&self.folder.join(host), luck);
        sim.crash(host);
        self.harm.push((end, Harm::Dead(host)));
    }
}
