//! The race between a purge and a running fetch, in every possible order.
//!
//! The system: an origin that publishes versions, an edge, optionally a shield, clients of both,
//! and purges that edge and shield apply independently. Purge `n` is accepted after version `n` was
//! published. The property: a request that begins after the edge has applied `n` purges never gets
//! a version before `n`.
//!
//! Absent on purpose: soft purges, which allow stale answers; several selectors, which only select
//! purges; time; and lost messages. A failed fetch answers no request, except with a last-resort
//! copy ([`last_resort`]). [`owner`] adds the region cache and soft purges, and [`unsafe_method`] a POST.

mod last_resort;
mod owner;
mod unsafe_method;

use stateright::{Checker, Model, Property};

/// A number of purges, also used as a stamp.
type Epoch = u8;

/// A design: how a node avoids using purged responses.
#[derive(Debug, Clone, Copy)]
struct Design {
    purging: Purging,
    joining: Joining,
    tiers: Tiers,
}

/// Effect of a purge, and what a stored response remembers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purging {
    /// A purge deletes stored responses; later arrivals are always stored.
    Deletes,
    /// A stored response has the epoch at the end of its fetch.
    StampsAtTheEnd,
    /// A stored response has the epoch at the start of its fetch.
    StampsAtTheStart,
}

/// Which running fetches a request may join.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Joining {
    /// Any.
    Any,
    /// Those whose stamp includes every purge applied before the request.
    Covered,
    /// Any, because tags are unknown before the answer; then requests that are too new ask again.
    CheckedAtTheEnd,
}

/// Where the edge sends its requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Tiers {
    /// The origin.
    One,
    /// A shield, with this protocol.
    Two(Agreement),
}

/// The protocol between edge and shield.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Agreement {
    /// None: each uses its own stamps.
    Nothing,
    /// The shield sends the stamp of its answer; the edge uses the lower one.
    Stamp,
    /// The edge also sends its position, including announced purges; a shield that is behind asks
    /// the origin.
    StampAndNeed,
    /// The same, but the edge counts a purge only after applying it.
    StampAndLateNeed,
    /// The edge sends its position, but ignores the shield's stamp.
    NeedAlone,
}

impl Tiers {
    /// Whether the position that the edge sends changes before a purge is applied; `None` if it
    /// sends none.
    fn announces(self) -> Option<bool> {
        match self {
            Self::Two(Agreement::StampAndNeed | Agreement::NeedAlone) => Some(true),
            Self::Two(Agreement::StampAndLateNeed) => Some(false),
            Self::One | Self::Two(Agreement::Nothing | Agreement::Stamp) => None,
        }
    }
}

/// A design in a system of limited size.
#[derive(Debug, Clone, Copy)]
struct Race {
    design: Design,
    /// Number of versions, each with a purge.
    purges: Epoch,
    /// Number of requests to the edge.
    requests: u8,
}

/// A state of the system.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct World {
    /// The current version of the origin.
    published: Epoch,
    /// Number of accepted purges.
    accepted: Epoch,
    edge: Cache,
    /// The position that the edge sends.
    edge_tells: Epoch,
    shield: Cache,
    edge_flights: Vec<EdgeFlight>,
    /// At most one per stamp.
    shield_flights: Vec<ShieldFlight>,
    requests_left: u8,
    /// Violations so far.
    wrong: Wrong,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Cache {
    applied: Epoch,
    stored: Option<Stored>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Stored {
    version: Epoch,
    stamp: Epoch,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct EdgeFlight {
    /// Purges applied at the edge before it left.
    stamp: Epoch,
    /// The position that the edge sent.
    need: Epoch,
    at: Stage,
    /// Waiting requests: the purges applied when each arrived, sorted.
    waiters: Vec<Epoch>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Stage {
    Sent,
    /// Waits for the shield's fetch with this stamp; `required` was applied when it arrived there.
    AtShield {
        flight: Epoch,
        required: Epoch,
    },
    Answered {
        version: Epoch,
        /// The stamp from the shield; from the origin, that of the fetch itself.
        stamp: Epoch,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct ShieldFlight {
    stamp: Epoch,
    /// The version from the origin, once it has answered.
    version: Option<Epoch>,
}

/// Which requests got a version from before their purges.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Wrong {
    from_the_store: bool,
    from_a_flight: bool,
}

/// The next event. Numbers are indexes of fetches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Publish,
    AcceptPurge,
    EdgeTells,
    EdgeApplies,
    ShieldApplies,
    ClientAsksEdge,
    StrangerAsksShield,
    ReachesUpstream(usize),
    AnswerReachesEdge(usize),
    OriginAnswersShield(usize),
    AnswerReachesShield(usize),
}

const NOTHING_OLD_FROM_THE_STORE: &str = "nothing purged is served from the store";
const NOTHING_OLD_FROM_A_FLIGHT: &str = "nothing purged is served from a flight";
const OVERTAKEN: &str = "a purge is applied while an older fetch is in flight";
const USABLE: &str = "after the last purge the edge has a response that it may use";

impl Model for Race {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![World {
            published: 0,
            accepted: 0,
            edge: Cache::default(),
            edge_tells: 0,
            shield: Cache::default(),
            edge_flights: Vec::new(),
            shield_flights: Vec::new(),
            requests_left: self.requests,
            wrong: Wrong::default(),
        }]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        let shielded = self.design.tiers != Tiers::One;
        let rows = [
            (world.published < self.purges, Step::Publish),
            (world.accepted < world.published, Step::AcceptPurge),
            (self.edge_may_tell(world), Step::EdgeTells),
            (self.edge_may_apply(world), Step::EdgeApplies),
            (shielded && world.shield.applied < world.accepted, Step::ShieldApplies),
            (world.requests_left > 0, Step::ClientAsksEdge),
            (shielded && self.shield_would_fetch(world), Step::StrangerAsksShield),
        ];
        steps.extend(rows.iter().filter(|(possible, _)| *possible).map(|(_, step)| *step));
        steps.extend(world.edge_flights.iter().enumerate().filter_map(
            |(at, flight)| match flight.at {
                Stage::Sent => Some(Step::ReachesUpstream(at)),
                Stage::AtShield { .. } => None,
                Stage::Answered { .. } => Some(Step::AnswerReachesEdge(at)),
            },
        ));
        steps.extend(world.shield_flights.iter().enumerate().map(
            |(at, flight)| match flight.version {
                None => Step::OriginAnswersShield(at),
                Some(_) => Step::AnswerReachesShield(at),
            },
        ));
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        let mut world = world.clone();
        match step {
            Step::Publish => world.published += 1,
            Step::AcceptPurge => world.accepted += 1,
            Step::EdgeTells => world.edge_tells += 1,
            Step::EdgeApplies => {
                self.apply(&mut world.edge);
                if self.design.tiers.announces().is_none() {
                    world.edge_tells = world.edge.applied;
                }
            }
            Step::ShieldApplies => self.apply(&mut world.shield),
            Step::ClientAsksEdge => self.client_asks(&mut world),
            Step::StrangerAsksShield => {
                let stamp = world.shield.applied;
                world.shield_flights.push(ShieldFlight { stamp, version: None });
            }
            Step::ReachesUpstream(at) => self.reach_upstream(&mut world, at),
            Step::AnswerReachesEdge(at) => self.answer_edge(&mut world, at),
            Step::OriginAnswersShield(at) => {
                world.shield_flights[at].version = Some(world.published);
            }
            Step::AnswerReachesShield(at) => self.answer_shield(&mut world, at),
        }
        // Fetches are interchangeable, so sort them to merge equal states.
        world.edge_flights.sort_unstable();
        world.shield_flights.sort_unstable();
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NOTHING_OLD_FROM_THE_STORE, |_, world: &World| {
                !world.wrong.from_the_store
            }),
            Property::always(NOTHING_OLD_FROM_A_FLIGHT, |_, world: &World| {
                !world.wrong.from_a_flight
            }),
            // These two prove that the interesting events happen.
            Property::sometimes(OVERTAKEN, |_, world: &World| {
                world.edge_flights.iter().any(|flight| flight.stamp < world.edge.applied)
            }),
            Property::sometimes(USABLE, |race: &Race, world: &World| {
                world.edge.applied == race.purges && race.usable(world.edge)
            }),
        ]
    }
}

impl Race {
    fn apply(&self, cache: &mut Cache) {
        cache.applied += 1;
        if self.design.purging == Purging::Deletes {
            cache.stored = None;
        }
    }

    fn edge_may_tell(&self, world: &World) -> bool {
        match self.design.tiers.announces() {
            None => false,
            Some(true) => world.edge_tells < world.accepted,
            Some(false) => world.edge_tells < world.edge.applied,
        }
    }

    fn edge_may_apply(&self, world: &World) -> bool {
        match self.design.tiers.announces() {
            Some(true) => world.edge.applied < world.edge_tells,
            None | Some(false) => world.edge.applied < world.accepted,
        }
    }

    /// Whether a stored response may answer a new request.
    fn usable(&self, cache: Cache) -> bool {
        match (self.design.purging, cache.stored) {
            (_, None) => false,
            (Purging::Deletes, Some(_)) => true,
            (_, Some(stored)) => stored.stamp >= cache.applied,
        }
    }

    /// Whether a request that arrived after `applied` purges may join a fetch.
    fn may_join(&self, flight_stamp: Epoch, applied: Epoch) -> bool {
        match self.design.joining {
            Joining::Any | Joining::CheckedAtTheEnd => true,
            Joining::Covered => flight_stamp >= applied,
        }
    }

    fn client_asks(&self, world: &mut World) {
        world.requests_left -= 1;
        let need = world.edge.applied;
        match world.edge.stored.filter(|_| self.usable(world.edge)) {
            Some(stored) => world.wrong.from_the_store |= stored.version < need,
            None => self.wait_at_edge(world, need),
        }
    }

    /// Joins a suitable fetch for a request that requires `need`, or starts one.
    fn wait_at_edge(&self, world: &mut World, need: Epoch) {
        let joined = world.edge_flights.iter_mut().find(|flight| self.may_join(flight.stamp, need));
        match joined {
            Some(flight) => {
                flight.waiters.push(need);
                flight.waiters.sort_unstable();
            }
            None => {
                let (stamp, tells) = (world.edge.applied, world.edge_tells);
                let (at, waiters) = (Stage::Sent, vec![need]);
                world.edge_flights.push(EdgeFlight { stamp, need: tells, at, waiters });
            }
        }
    }

    fn joinable_at_shield(&self, world: &World) -> Option<Epoch> {
        let stamps = world.shield_flights.iter().map(|flight| flight.stamp);
        stamps.into_iter().find(|stamp| self.may_join(*stamp, world.shield.applied))
    }

    fn shield_would_fetch(&self, world: &World) -> bool {
        !self.usable(world.shield) && self.joinable_at_shield(world).is_none()
    }

    fn reach_upstream(&self, world: &mut World, at: usize) {
        let EdgeFlight { stamp, need, .. } = world.edge_flights[at];
        let from_origin = Stage::Answered { version: world.published, stamp };
        world.edge_flights[at].at = match (self.design.tiers, world.shield.stored) {
            (Tiers::One, _) => from_origin,
            // Bypasses both its store and its fetches.
            (tiers, _) if tiers.announces().is_some() && world.shield.applied < need => from_origin,
            (Tiers::Two(_), Some(stored)) if self.usable(world.shield) => {
                Stage::Answered { version: stored.version, stamp: stored.stamp }
            }
            (Tiers::Two(_), _) => {
                let required = world.shield.applied;
                let flight = self.joinable_at_shield(world).unwrap_or_else(|| {
                    world.shield_flights.push(ShieldFlight { stamp: required, version: None });
                    required
                });
                Stage::AtShield { flight, required }
            }
        };
    }

    fn answer_edge(&self, world: &mut World, at: usize) {
        let flight = world.edge_flights.remove(at);
        let Stage::Answered { version, stamp: upstream } = flight.at else {
            unreachable!("only an answered flight lands")
        };
        let stamp = match (self.design.purging, self.design.tiers) {
            (Purging::Deletes | Purging::StampsAtTheEnd, _) => world.edge.applied,
            (
                Purging::StampsAtTheStart,
                Tiers::One | Tiers::Two(Agreement::Nothing | Agreement::NeedAlone),
            ) => flight.stamp,
            (Purging::StampsAtTheStart, Tiers::Two(_)) => flight.stamp.min(upstream),
        };
        world.edge.stored = Some(Stored { version, stamp });
        for need in flight.waiters {
            if self.design.joining == Joining::CheckedAtTheEnd && stamp < need {
                self.wait_at_edge(world, need);
            } else {
                world.wrong.from_a_flight |= version < need;
            }
        }
    }

    fn answer_shield(&self, world: &mut World, at: usize) {
        let landed = world.shield_flights.remove(at);
        let version = landed.version.expect("only an answered flight lands");
        let stamp = match self.design.purging {
            Purging::Deletes | Purging::StampsAtTheEnd => world.shield.applied,
            Purging::StampsAtTheStart => landed.stamp,
        };
        world.shield.stored = Some(Stored { version, stamp });
        for waiter in &mut world.edge_flights {
            let Stage::AtShield { flight, required } = waiter.at else { continue };
            if flight != landed.stamp {
                continue;
            }
            let late = self.design.joining == Joining::CheckedAtTheEnd && stamp < required;
            waiter.at = if late { Stage::Sent } else { Stage::Answered { version, stamp } };
        }
    }
}

/// The properties that `design` violates in some order of events.
fn broken_laws(design: Design, purges: Epoch) -> Vec<&'static str> {
    let race = Race { design, purges, requests: 3 };
    let checker = race.checker().spawn_bfs().join();
    let found = checker.discoveries();
    for example in [OVERTAKEN, USABLE] {
        assert!(found.contains_key(example), "{design:?}: it never happens that {example}");
    }
    let mut broken: Vec<_> =
        found.into_iter().filter(|(law, _)| law.starts_with("nothing")).collect();
    broken.sort_by_key(|(law, _)| *law);
    for (law, path) in &broken {
        eprintln!("{design:?} breaks \"{law}\": {:?}", path.clone().into_actions());
    }
    eprintln!("{design:?}, {purges} purges: {} states", checker.unique_state_count());
    broken.into_iter().map(|(law, _)| law).collect()
}

const SAFE: [&str; 0] = [];
const BOTH: [&str; 2] = [NOTHING_OLD_FROM_A_FLIGHT, NOTHING_OLD_FROM_THE_STORE];

fn one_tier(purging: Purging, joining: Joining) -> Design {
    Design { purging, joining, tiers: Tiers::One }
}

fn two_tiers(joining: Joining, agreement: Agreement) -> Design {
    Design { purging: Purging::StampsAtTheStart, joining, tiers: Tiers::Two(agreement) }
}

/// Meridian's design. Storing needs neither lock nor check, because the stamp shows that an answer
/// is too old.
#[test]
fn stamps_from_before_the_fetch_are_safe() {
    for joining in [Joining::Covered, Joining::CheckedAtTheEnd] {
        let design = one_tier(Purging::StampsAtTheStart, joining);
        for purges in 1..=3 {
            assert_eq!(broken_laws(design, purges), SAFE, "{design:?}, {purges} purges");
        }
    }
}

/// The edge sends its position: a shield that is behind asks the origin, and its answer contains a
/// minimum stamp.
#[test]
fn a_shield_that_respects_the_position_is_safe() {
    for joining in [Joining::Covered, Joining::CheckedAtTheEnd] {
        let design = two_tiers(joining, Agreement::StampAndNeed);
        for purges in 1..=meridian_tests::size::choose_size(1, 2) {
            assert_eq!(broken_laws(design, purges), SAFE, "{design:?}, {purges} purges");
        }
    }
}

/// The position is read after the stamp, so it must include a purge before any reader sees its
/// effect. Otherwise a shield that is behind would be asked for too little.
#[test]
fn detects_positions_that_lag_behind_applied_purges() {
    let design = two_tiers(Joining::Covered, Agreement::StampAndLateNeed);
    assert_eq!(broken_laws(design, 1), [NOTHING_OLD_FROM_A_FLIGHT]);
}

/// If the shield respects the position, its stamp is redundant here. It protects against faulty
/// shields, and transmits soft purges, which this model omits.
#[test]
fn the_position_alone_is_sufficient() {
    let design = two_tiers(Joining::Covered, Agreement::NeedAlone);
    assert_eq!(broken_laws(design, 1), SAFE);
}

/// The purge deletes the response, and then an older fetch stores it again permanently.
#[test]
fn detects_that_deleting_is_not_enough() {
    let design = one_tier(Purging::Deletes, Joining::Covered);
    assert_eq!(broken_laws(design, 1), [NOTHING_OLD_FROM_THE_STORE]);
}

/// Also, requests between purge and answer get the old content from the fetch.
#[test]
fn detects_deleting_with_unrestricted_joining() {
    let design = one_tier(Purging::Deletes, Joining::Any);
    assert_eq!(broken_laws(design, 1), BOTH);
}

/// The stamp has the time of arrival, not of the origin's answer, so the purge in between seems
/// older.
#[test]
fn detects_stamps_taken_at_the_end() {
    let design = one_tier(Purging::StampsAtTheEnd, Joining::Covered);
    assert_eq!(broken_laws(design, 1), [NOTHING_OLD_FROM_THE_STORE]);
}

/// Stored responses are correct, but a request after the purge joins an older fetch and gets its
/// content.
#[test]
fn detects_joining_of_older_fetches() {
    let design = one_tier(Purging::StampsAtTheStart, Joining::Any);
    assert_eq!(broken_laws(design, 1), [NOTHING_OLD_FROM_A_FLIGHT]);
}

/// The shield is behind and serves an old response, and the edge stamps it as new.
#[test]
fn detects_a_shield_without_any_protocol() {
    let design = two_tiers(Joining::Covered, Agreement::Nothing);
    assert_eq!(broken_laws(design, 1), BOTH);
}

/// The lower stamp prevents reuse of the old response, but the first client has already got it.
#[test]
fn detects_that_the_shields_stamp_alone_is_too_late() {
    let design = two_tiers(Joining::Covered, Agreement::Stamp);
    assert_eq!(broken_laws(design, 1), [NOTHING_OLD_FROM_A_FLIGHT]);
}

/// The protocol between tiers does not protect within one tier.
#[test]
fn detects_joining_of_older_fetches_behind_a_shield() {
    let design = two_tiers(Joining::Any, Agreement::StampAndNeed);
    assert_eq!(broken_laws(design, 1), [NOTHING_OLD_FROM_A_FLIGHT]);
}
