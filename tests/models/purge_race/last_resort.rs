//! The same race for a response that is kept only as a last-resort copy.
//!
//! Every request goes upstream alone. Its response is copied while the client reads it, which ends after the fetch. If
//! the origin fails, the shield's copy answers, or else the one that the edge found when the request arrived.

use stateright::{Checker, Model, Property};

use crate::purge_race::{Cache, Epoch, Stored};

const PURGES: Epoch = 2;
const REQUESTS: u8 = 3;
const NOTHING_PURGED: &str = "no purged copy is served";
const SERVED: &str = "a copy is served after the last purge";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Design {
    Meridian,
    /// A copy gets its stamp when the client has read the body.
    StampsAfterCopying,
    /// The copy is compared with the purges only when the request arrives.
    ChecksOnlyAtLookup,
    /// A shield serves its copy although it lacks a purge of the edge.
    ShieldIgnoresPosition,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct World {
    /// The origin's version, and the number of accepted purges.
    published: Epoch,
    edge: Cache,
    shield: Cache,
    requests: Vec<Request>,
    /// The newest version that was served as a copy.
    served: Epoch,
    is_wrong: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Request {
    Sent { stamp: Epoch, copy: Option<Stored> },
    Copying(Stored),
    Done,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Publish,
    EdgeApplies,
    ShieldApplies,
    Arrive,
    Succeed(usize),
    Fail(usize),
}

fn find_copy(cache: Cache) -> Option<Stored> {
    cache.stored.filter(|copy| copy.stamp >= cache.applied)
}

impl Design {
    fn fail_request(self, world: &mut World, stamp: Epoch, own: Option<Stored>) {
        let may_use_shield = world.shield.applied >= stamp || self == Self::ShieldIgnoresPosition;
        let of_shield =
            find_copy(world.shield).filter(|_| may_use_shield).map(|copy| (copy, stamp));
        let applied = world.edge.applied;
        let own = own.filter(|copy| copy.stamp >= applied || self == Self::ChecksOnlyAtLookup);
        if let Some((copy, required)) = of_shield.or(own.map(|copy| (copy, applied))) {
            world.is_wrong |= copy.version < required;
            world.served = world.served.max(copy.version);
        }
    }

    fn advance_request(self, world: &mut World, request: Request) -> Option<Request> {
        let version = world.published;
        match request {
            Request::Sent { stamp, .. } => {
                world.shield.stored = Some(Stored { version, stamp: world.shield.applied });
                Some(Request::Copying(Stored { version, stamp }))
            }
            Request::Copying(copy) => {
                let stamp =
                    if self == Self::StampsAfterCopying { world.edge.applied } else { copy.stamp };
                world.edge.stored = Some(Stored { stamp, ..copy });
                Some(Request::Done)
            }
            Request::Done => None,
        }
    }
}

impl Model for Design {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        let rows = [
            (world.published < PURGES, Step::Publish),
            (world.edge.applied < world.published, Step::EdgeApplies),
            (world.shield.applied < world.published, Step::ShieldApplies),
            (world.requests.len() < REQUESTS.into(), Step::Arrive),
        ];
        steps
            .extend(rows.into_iter().filter_map(|(is_possible, step)| is_possible.then_some(step)));
        steps.extend((0..world.requests.len()).flat_map(|at| [Step::Succeed(at), Step::Fail(at)]));
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        let mut next = world.clone();
        match step {
            Step::Publish => next.published += 1,
            Step::EdgeApplies => next.edge.applied += 1,
            Step::ShieldApplies => next.shield.applied += 1,
            Step::Arrive => next
                .requests
                .push(Request::Sent { stamp: world.edge.applied, copy: find_copy(world.edge) }),
            Step::Succeed(at) => {
                next.requests[at] = self.advance_request(&mut next, world.requests[at])?
            }
            Step::Fail(at) => {
                let Request::Sent { stamp, copy } = world.requests[at] else { return None };
                self.fail_request(&mut next, stamp, copy);
                next.requests[at] = Request::Done;
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NOTHING_PURGED, |_, world: &World| !world.is_wrong),
            Property::sometimes(SERVED, |_, world: &World| world.served == PURGES),
        ]
    }
}

#[test]
fn only_the_real_design_never_serves_a_purged_copy() {
    use Design::{ChecksOnlyAtLookup, Meridian, ShieldIgnoresPosition, StampsAfterCopying};

    for design in [Meridian, StampsAfterCopying, ChecksOnlyAtLookup, ShieldIgnoresPosition] {
        let found = design.checker().spawn_bfs().join().discoveries();
        assert!(found.contains_key(SERVED), "{design:?}");
        assert_eq!(found.contains_key(NOTHING_PURGED), design != Meridian, "{design:?}");
    }
}
