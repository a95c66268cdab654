//! The register without sockets, disk and clock.

use std::time::{Duration, Instant};

use meridian_control_node::sys;
use meridian_control_node::tokens::Fingerprint;
use meridian_control_wire::EdgeState::{self, Healthy, Unhealthy};
use meridian_control_wire::observation::{Observation, Observations, Observers};
use meridian_control_wire::{Intent, OriginProbe, Ping, RegionState, Registration};

use super::{EdgeAuthError, EdgeSignal, EdgeTable, Member};
use crate::edges::health::HealthRules;

const SECRET: &str = "0123456789abcdef";

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

fn register(most: usize) -> EdgeTable {
    let rules = HealthRules { timeout: ms(1_000), recovery: ms(500) };
    EdgeTable::new(rules, ms(10_000), most, 1)
}

fn registration(name: &str, region: &str) -> Registration {
    let text = format!(
        r#"{{"name":"{name}","region":"{region}","city":"","location":[1.0,2.0],
            "url":"http://{name}","admin":"http://{name}:1"}}"#
    );
    serde_json::from_str(&text).unwrap()
}

fn restored(name: &str, recorded: EdgeState, unheard: Duration, now: Instant) -> Member {
    let secret = Fingerprint::from_secret(SECRET);
    Member::from_stored(registration(name, "fra"), secret, recorded, unheard, now)
}

fn beat(register: &mut EdgeTable, sequence: u64, now: Instant) -> Result<bool, EdgeAuthError> {
    register.record_signal(
        "a",
        SECRET,
        EdgeSignal::Heartbeat,
        Ping { sequence, ..Ping::default() },
        now,
    )
}

fn state(register: &mut EdgeTable, now: Instant) -> (EdgeState, Option<u64>) {
    let edge = register.edges(now).remove(0);
    (edge.state, edge.heard_ms_ago)
}

#[test]
fn unknown_states_after_a_restart_are_neither_reported_nor_stored() {
    let t = sys::now();
    let mut register = register(10);
    register.insert(restored("a", Healthy, ms(5_000), t));
    assert_eq!(state(&mut register, t + ms(1_000)), (Unhealthy, None));
    assert!(
        register.unpersisted_changes(t + ms(1_000)).is_empty(),
        "a second restart knows no less"
    );
    // Silent for a lapse: now the state is known.
    let later = t + ms(1_001);
    assert_eq!(state(&mut register, later), (Unhealthy, Some(1_001)));
    let unrecorded = register.unpersisted_changes(later);
    assert_eq!(unrecorded.iter().map(|turn| turn.state).collect::<Vec<_>>(), [Unhealthy]);
    register.mark_persisted(&"a".parse().unwrap(), Unhealthy);
    assert!(register.unpersisted_changes(later).is_empty());
    // It has to recover like any other edge.
    assert_eq!(beat(&mut register, 1, later), Ok(true));
    assert_eq!(state(&mut register, later), (Unhealthy, Some(0)));
    assert_eq!(beat(&mut register, 2, later + ms(500)), Ok(true));
    assert_eq!(state(&mut register, later + ms(500)), (Healthy, Some(0)));
    assert_eq!(register.unpersisted_changes(later + ms(500)).len(), 1);
}

#[test]
fn silence_counts_across_restarts() {
    let t = sys::now();
    let mut register = register(10);
    register.insert(restored("a", Unhealthy, ms(9_000), t));
    assert_eq!(state(&mut register, t), (Unhealthy, Some(9_000)));
    assert!(register.expired_edges(t + ms(1_000)).is_empty());
    assert_eq!(register.expired_edges(t + ms(1_001)), ["a".parse().unwrap()]);
    assert_eq!(beat(&mut register, 1, t + ms(1_001)), Ok(true));
    assert!(register.expired_edges(t + ms(11_001)).is_empty(), "a beat starts it anew");
    assert_eq!(register.expired_edges(t + ms(11_002)).len(), 1);
}

#[test]
fn state_changes_are_reported_until_stored() {
    let t = sys::now();
    let mut register = register(10);
    let name = "a".parse().unwrap();
    let secret = Fingerprint::from_secret(SECRET);
    register.insert(Member::new(registration("a", "fra"), secret, t));
    let turns = |register: &mut EdgeTable, at: u64| {
        let turns = register.unpersisted_changes(t + ms(at));
        turns.into_iter().map(|turn| (turn.state, turn.silent_for)).collect::<Vec<_>>()
    };
    assert_eq!(turns(&mut register, 1_000), []);
    assert_eq!(turns(&mut register, 1_001), [(Unhealthy, ms(1_001))]);
    assert_eq!(turns(&mut register, 5_000), [(Unhealthy, ms(5_000))]);
    register.mark_persisted(&name, Unhealthy);
    assert_eq!(turns(&mut register, 5_000), []);
    assert_eq!(beat(&mut register, 1, t + ms(5_000)), Ok(true));
    assert_eq!(beat(&mut register, 2, t + ms(5_500)), Ok(true));
    assert_eq!(turns(&mut register, 5_500), [(Healthy, ms(0))]);
    register.remove(&name);
    assert_eq!(turns(&mut register, 9_000), [], "who left does not turn");
}

/// Another replica's observation of the edge `a`.
fn says(observer: &str, state: EdgeState, heard_ms_ago: u64) -> Observations {
    let edges = [("a".parse().unwrap(), Observation { state, heard_ms_ago })];
    Observations { observer: observer.parse().unwrap(), edges: edges.into(), problems: Vec::new() }
}

#[test]
fn edges_that_others_observe_stay_healthy() {
    let t = sys::now();
    let mut register = EdgeTable { observers: 3, ..register(10) };
    register.insert(Member::new(registration("a", "fra"), Fingerprint::from_secret(SECRET), t));
    let reported = |register: &mut EdgeTable, at: u64, second: EdgeState, third: EdgeState| {
        register.record_report(says("control-2", second, 30), t + ms(at));
        register.record_report(says("control-3", third, 40), t + ms(at));
        state(register, t + ms(at))
    };
    assert_eq!(reported(&mut register, 5_000, Healthy, Healthy), (Healthy, Some(30)));
    assert!(register.unpersisted_changes(t + ms(5_000)).is_empty());
    assert_eq!(reported(&mut register, 6_000, Unhealthy, Healthy).0, Unhealthy, "two of three");
    // One replica reports it healthy, one has stopped reporting: the state stays.
    register.record_report(says("control-2", Healthy, 0), t + ms(8_000));
    assert_eq!(state(&mut register, t + ms(8_000)).0, Unhealthy);
    assert_eq!(register.observers(t + ms(8_000)), Some(Observers { heard: 2, all: 3 }));
    assert_eq!(reported(&mut register, 8_100, Healthy, Healthy).0, Healthy);
}

#[test]
fn an_edge_is_disputed_while_any_observer_disagrees() {
    let t = sys::now();
    let mut register = EdgeTable { observers: 3, ..register(10) };
    register.insert(restored("a", Healthy, ms(0), t));
    assert!(register.has_disputed_edge(t), "this replica has no opinion yet");
    assert_eq!(beat(&mut register, 1, t), Ok(true));
    let rows = [
        // milliseconds since the last heartbeat here, the two other observers, disputed
        (0, Healthy, Healthy, false),
        (100, Healthy, Unhealthy, true),
        (1_100, Healthy, Healthy, true),
        (1_200, Unhealthy, Healthy, true),
        (1_300, Unhealthy, Unhealthy, false),
    ];
    for (at, second, third, want) in rows {
        register.record_report(says("control-2", second, 0), t + ms(at));
        register.record_report(says("control-3", third, 0), t + ms(at));
        register.advance_to(t + ms(at));
        assert_eq!(register.has_disputed_edge(t + ms(at)), want, "after {at} ms");
    }
}

#[test]
fn a_restarted_replica_relies_on_the_others() {
    let t = sys::now();
    let mut register = EdgeTable { observers: 3, ..register(10) };
    register.insert(restored("a", Healthy, ms(5_000), t));
    let observer = || "control-1".parse().unwrap();
    assert!(register.observations(observer(), t).edges.is_empty());
    assert_eq!(state(&mut register, t), (Unhealthy, None));
    register.record_report(says("control-2", Healthy, 10), t);
    register.record_report(says("control-3", Healthy, 20), t);
    assert_eq!(state(&mut register, t), (Healthy, Some(10)));
    assert_eq!(beat(&mut register, 1, t + ms(5)), Ok(true));
    let seen = register.observations(observer(), t + ms(7)).edges;
    assert_eq!(
        seen.values().copied().collect::<Vec<_>>(),
        [Observation { state: Healthy, heard_ms_ago: 2 }]
    );
}

#[test]
fn forwarded_pings_are_not_local_observations() {
    let t = sys::now();
    let mut register = register(10);
    register.insert(Member::new(registration("a", "fra"), Fingerprint::from_secret(SECRET), t));
    let mut hear = |sign, sequence, at| {
        let ping = Ping { sequence, ..Ping::default() };
        assert_eq!(register.record_signal("a", SECRET, sign, ping, t + ms(at)), Ok(true));
        state(&mut register, t + ms(at)).1
    };
    assert_eq!(hear(EdgeSignal::ForwardedPing, 5, 100), Some(100));
    assert_eq!(hear(EdgeSignal::Heartbeat, 1, 200), Some(0), "beats have a sequence of their own");
    assert_eq!(hear(EdgeSignal::Ping, 6, 300), Some(0));
}

#[test]
fn regions_need_an_edge_or_an_intent() {
    let t = sys::now();
    let mut register = register(10);
    let (fra, lab) = ("fra".parse().unwrap(), "lab".parse().unwrap());
    assert!(register.regions(t).is_empty());
    for (name, region) in [("a", "fra"), ("b", "fra"), ("c", "lab")] {
        let secret = Fingerprint::from_secret(SECRET);
        register.insert(Member::new(registration(name, region), secret, t));
    }
    register.set_intent("lab".parse().unwrap(), Intent::Drained);
    assert_eq!(beat(&mut register, 1, t + ms(900)), Ok(true));
    let regions = register.regions(t + ms(1_500)); // a had a heartbeat, b had none
    let reported: Vec<_> = regions
        .iter()
        .map(|view| (view.region.as_str(), view.state, view.edges.total, view.edges.healthy))
        .collect();
    assert_eq!(
        reported,
        [("fra", RegionState::Degraded, 2, 1), ("lab", RegionState::Drained, 1, 0)]
    );

    register.remove(&"c".parse().unwrap());
    let known =
        |register: &mut EdgeTable| register.regions(t).iter().any(|view| view.region == lab);
    assert!(known(&mut register), "the intent stays when the edge is gone");
    assert_eq!(register.region(&lab).location, None);
    register.set_intent("lab".parse().unwrap(), Intent::Active);
    assert!(!known(&mut register));
    for name in ["a", "b"] {
        register.remove(&name.parse().unwrap());
    }
    let empty = register.region(&fra);
    assert_eq!(empty.city, "Frankfurt", "the table of places knows where it is");
    assert_eq!(empty.state, RegionState::Down);
}

#[test]
fn registers_edges_up_to_its_limit() {
    let t = sys::now();
    let mut register = register(2);
    for name in ["a", "b"] {
        assert!(register.has_capacity_for(&name.parse().unwrap()));
        let secret = Fingerprint::from_secret(SECRET);
        register.insert(Member::new(registration(name, "fra"), secret, t));
    }
    assert!(register.has_capacity_for(&"a".parse().unwrap()));
    assert!(!register.has_capacity_for(&"c".parse().unwrap()));
}

#[test]
fn an_edge_gets_no_clients_until_it_has_caught_up() {
    let (mut register, now) = (register(9), sys::now());
    let registration = Registration { catching_up: true, ..registration("a", "fra") };
    let (member, _) = register.build_member(registration, Fingerprint::from_secret(SECRET), now);
    register.insert(member);
    assert_eq!(state(&mut register, now).0, Unhealthy);
    assert_eq!(register.regions(now)[0].edges.healthy, 0);
    assert_eq!(register.unpersisted_changes(now), [], "it has not failed");
    let rows = [
        (EdgeSignal::Heartbeat, 1, true, Unhealthy),
        (EdgeSignal::Heartbeat, 2, false, Healthy),
        (EdgeSignal::Ping, 1, true, Healthy), // delayed on its way
    ];
    for (sign, sequence, catching_up, want) in rows {
        let ping = Ping { sequence, catching_up, ..Ping::default() };
        register.record_signal("a", SECRET, sign, ping, now).unwrap();
        assert_eq!(state(&mut register, now).0, want, "{sign:?} {sequence}");
    }
}

#[test]
fn clients_leave_an_edge_only_for_one_that_reaches_its_origin() {
    let rows = [
        // What the edge in iad reports, its intent; the state of the edge in fra
        (None, Intent::Active, Healthy),
        (Some(("app", false)), Intent::Active, Healthy),
        (Some(("other", true)), Intent::Active, Healthy),
        (Some(("app", true)), Intent::Drained, Healthy),
        (Some(("app", true)), Intent::Active, Unhealthy),
    ];
    for row @ (reported, intent, want) in rows {
        let now = sys::now();
        let mut table = register(10);
        table.intents.insert("iad".parse().unwrap(), intent);
        for (region, probe) in [("fra", Some(("app", false))), ("iad", reported)] {
            let secret = Fingerprint::from_secret(SECRET);
            table.insert(Member::new(registration(region, region), secret, now));
            let origin_probe = probe
                .map(|(origin, reachable)| OriginProbe { origin: origin.to_owned(), reachable });
            let ping = Ping { sequence: 1, origin_probe, ..Ping::default() };
            table.record_signal(region, SECRET, EdgeSignal::Heartbeat, ping, now).unwrap();
        }
        let states: Vec<_> = table.edges(now).iter().map(|edge| edge.state).collect();
        assert_eq!(states, [want, Healthy], "{row:?}");
        assert_eq!(table.regions(now)[0].edges.healthy == 1, want == Healthy, "{row:?}");
        assert_eq!(table.list_serving(now).count() == 2, want == Healthy, "{row:?}");
        assert_eq!(table.find_suspect_origin().as_deref(), Some("app"));
    }
}

/// Edges in `fra` and `iad` that report their probes of one origin once a second.
struct Probers {
    table: EdgeTable,
    now: Instant,
    sequence: u64,
}

impl Probers {
    fn new() -> Self {
        let now = sys::now();
        let rules = HealthRules { timeout: ms(3_000), recovery: ms(500) };
        let mut table = EdgeTable::new(rules, ms(10_000), 10, 1);
        for region in ["fra", "iad"] {
            let secret = Fingerprint::from_secret(SECRET);
            table.insert(Member::new(registration(region, region), secret, now));
        }
        Self { table, now, sequence: 0 }
    }

    /// Lets a second pass, and returns the states of both edges.
    fn report(&mut self, fra: bool, iad: bool) -> Vec<EdgeState> {
        self.now += ms(1_000);
        self.sequence += 1;
        for (name, reachable) in [("iad", iad), ("fra", fra)] {
            let origin_probe = Some(OriginProbe { origin: "app".to_owned(), reachable });
            let ping = Ping { sequence: self.sequence, origin_probe, ..Ping::default() };
            self.table.record_signal(name, SECRET, EdgeSignal::Heartbeat, ping, self.now).unwrap();
        }
        self.table.edges(self.now).iter().map(|edge| edge.state).collect()
    }

    /// Cuts and heals `fra`, and returns the seconds until it has its clients back.
    fn measure_wait(&mut self) -> usize {
        assert_eq!(self.report(false, true), [Unhealthy, Healthy]);
        (1..1_000).find(|_| self.report(true, true) == [Healthy, Healthy]).unwrap()
    }
}

#[test]
fn each_relapse_lengthens_the_wait_for_clients() {
    let mut edges = Probers::new();
    assert_eq!([(); 8].map(|()| edges.measure_wait()), [1, 15, 30, 60, 120, 240, 300, 300]);
    assert_eq!(edges.table.find_suspect_origin(), None);
    for _ in 0..600 {
        edges.report(true, true);
    }
    assert_eq!(edges.measure_wait(), 1, "ten good minutes end the series");
}

#[test]
fn an_edge_with_a_flapping_link_gets_clients_only_if_no_other_is_better() {
    let mut edges = Probers::new();
    edges.measure_wait();
    for second in 0..90 {
        assert_eq!(edges.report(second % 15 >= 12, true), [Unhealthy, Healthy], "{second}");
        assert_eq!(edges.table.find_suspect_origin().as_deref(), Some("app"), "{second}");
    }
    assert_eq!(edges.report(true, false), [Healthy, Unhealthy]);
}

#[test]
fn outages_of_the_origin_itself_delay_no_edge() {
    let mut edges = Probers::new();
    for _ in 0..3 {
        assert_eq!(edges.report(false, false), [Healthy, Healthy]);
    }
    assert_eq!(edges.report(true, true), [Healthy, Healthy]);
    assert_eq!(edges.table.find_suspect_origin(), None);
}
