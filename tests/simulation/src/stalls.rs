//! Frozen processes and dropped packets, in a third of the runs. One edge is then the shield of the others.
//!
//! turmoil cannot suspend a host, so a frozen one has its messages held, in both directions, while its timers run. Nor does it
//! retransmit: a dropped packet leaves its connection silent for good, which only links to replicas must survive.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use turmoil::Sim;

use crate::client::Ask;
use crate::cluster::{CHILD, PEER, SHIELD, TROUBLE, controls, edge, edges, has_peer};
use crate::recorder::{Recorder, count};
use crate::script::{READERS, WRITERS};

/// The longest wait of a GET, whatever happens to the shield and the owner. The owner may wait for a frozen shield and
/// then die, which the child needs as long again to detect.
fn max_wait() -> Duration {
    Duration::from_secs(if has_peer() { 5 } else { 3 })
}

/// The share of packets that a lossy link drops.
const LOSS: f64 = 0.02;

#[derive(Clone, Copy)]
enum Stall {
    Frozen(&'static str),
    Lossy(&'static str),
}

/// Injects one stall at a time, in addition to the other faults.
pub(crate) struct Stalls {
    chance: StdRng,
    current: Option<Stall>,
    /// The edges that are yet to freeze for longer than a GET may wait, from the last.
    unfrozen: Vec<&'static str>,
    /// When the current stall ends, or the next begins.
    due: Duration,
    /// The child has responded since it was last down.
    is_child_up: Rc<Cell<bool>>,
}

impl Stalls {
    /// Starts a client that checks how long the child makes it wait.
    pub(crate) fn begin(sim: &mut Sim<'_>, recorder: &Rc<Recorder>, seed: u64) -> Self {
        let is_child_up = Rc::default();
        sim.client("visitor", request_misses(Rc::clone(recorder), Rc::clone(&is_child_up)));
        let (chance, due) = (StdRng::seed_from_u64(!seed), Duration::from_secs(4));
        let mut unfrozen = vec![SHIELD];
        if has_peer() {
            // The faults may end before the second one has its turn.
            unfrozen.insert(usize::from(seed % 12 == 5), PEER);
        }
        Self { chance, current: None, unfrozen, due, is_child_up }
    }

    /// Starts or ends a stall that is due.
    pub(crate) fn act(&mut self, sim: &mut Sim<'_>, recorder: &Recorder) {
        if !sim.is_host_running(CHILD) {
            self.is_child_up.set(false);
        }
        let now = sim.elapsed();
        if now < self.due.min(TROUBLE) {
            return;
        }
        self.due = now + Duration::from_millis(self.chance.random_range(500..4_500));
        if let Some(stall) = self.current.take() {
            return set_stall(sim, recorder, stall, false);
        }
        if now < TROUBLE {
            let replica = controls()[self.chance.random_range(0..controls().len())];
            let stall = match (self.unfrozen.pop(), self.chance.random_range(0..5)) {
                (Some(host), _) => {
                    self.due = self.due.max(now + max_wait() + Duration::from_secs(1));
                    Stall::Frozen(host)
                }
                (None, 0) => Stall::Frozen(SHIELD),
                (None, 1 | 2) => Stall::Frozen(replica),
                (None, _) => Stall::Lossy(replica),
            };
            count(&recorder.counts.disturbances);
            set_stall(sim, recorder, stall, true);
            self.current = Some(stall);
        }
    }
}

fn set_stall(sim: &mut Sim<'_>, recorder: &Recorder, stall: Stall, is_on: bool) {
    let nodes = controls().iter().copied().chain(edges().iter().copied());
    match stall {
        Stall::Frozen(host) => {
            recorder.moment(&format!("{host} {}", if is_on { "freezes" } else { "thaws" }));
            let writers = (0..WRITERS).map(|number| format!("writer-{number}"));
            let readers = (0..READERS).map(|number| format!("reader-{number}"));
            let others = nodes.chain(["origin"]).filter(|other| *other != host).map(str::to_owned);
            for other in others.chain(writers).chain(readers) {
                if is_on { sim.hold(host, other) } else { sim.release(host, other) }
            }
        }
        Stall::Lossy(host) => {
            let loss = if is_on { LOSS } else { 0.0 };
            recorder.moment(&format!("the links of {host} drop {loss} of their packets"));
            for other in nodes.filter(|other| *other != host) {
                sim.set_link_fail_rate(host, other, loss);
            }
        }
    }
}

/// Requests new URLs from the child, which go to their owner and the shield.
async fn request_misses(recorder: Rc<Recorder>, is_child_up: Rc<Cell<bool>>) -> turmoil::Result {
    let limit = max_wait();
    for number in 0_u32.. {
        tokio::time::sleep(Duration::from_millis(100)).await;
        if turmoil::sim_elapsed().unwrap_or_default() >= TROUBLE {
            break;
        }
        let path = format!("/miss/{number}");
        let status = Ask::new("GET", &edge(CHILD), &path).send(limit).await.map(|got| got.status);
        if status != Some(200) && is_child_up.get() {
            recorder.fault(format!("{CHILD} answers {path} with {status:?} within {limit:?}"));
        }
        is_child_up.set(status == Some(200));
    }
    Ok(())
}
