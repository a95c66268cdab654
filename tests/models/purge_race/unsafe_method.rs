//! The race between a POST and running fetches, at an edge, the owner of the URL and optionally a shield.
//!
//! The POST changes the page from version 0 to 1. It passes the shield but not the owner, which gets a message of its
//! own. Clients of all tiers request the page meanwhile. The property: after its response to the POST, the edge never
//! serves version 0 to a new request.
//!
//! Absent on purpose: other edges, whose copies last until they expire or are purged; and an owner that the message
//! never reaches, which is a documented limit.

use crate::search::{Found, Step, Verdict, search};

const EDGE: usize = 0;
const OWNER: usize = 1;
const SHIELD: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Design {
    Meridian,
    /// The edge invalidates its own cache before the owner has done so.
    EdgeFirst,
    /// The owner only deletes its copy, so that an older fetch stores it again.
    OwnerDeletes,
    /// The edge goes on to use an owner that has not acknowledged the message in time.
    TrustsLateOwner,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct World {
    /// The origin's version.
    published: u8,
    tiers: [Tier; 3],
    /// The edge has sent its message to the owner.
    is_sent: bool,
    wait: Wait,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Tier {
    is_invalidated: bool,
    stored: Option<u8>,
    /// One that started before the invalidation, and one after it.
    fetches: [Option<Fetch>; 2],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Fetch {
    SentTo(usize),
    /// It waits for this fetch of this tier.
    Joined(usize, usize),
    Answered(u8),
}

/// The edge's wait for the owner.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Wait {
    #[default]
    Running,
    TimedOut,
    Acknowledged,
}

impl Tier {
    /// The index of the fetch that a new request starts or joins.
    fn find_current(self) -> usize {
        usize::from(self.is_invalidated)
    }

    const fn invalidate(&mut self) {
        self.is_invalidated = true;
        self.stored = None;
    }
}

#[derive(Debug, Clone, Copy)]
struct System {
    design: Design,
    /// The number of tiers, and so the index of the origin.
    origin: usize,
}

impl System {
    fn select_upstream(self, world: &World, tier: usize) -> usize {
        let is_late = world.wait == Wait::TimedOut && self.design != Design::TrustsLateOwner;
        if tier == EDGE && is_late { OWNER + 1 } else { tier + 1 }
    }

    /// Starts a fetch at `tier` unless one is running, and returns its index.
    fn join_fetch(self, world: &mut World, tier: usize) -> usize {
        let index = world.tiers[tier].find_current();
        let upstream = self.select_upstream(world, tier);
        world.tiers[tier].fetches[index].get_or_insert(Fetch::SentTo(upstream));
        index
    }

    fn advance_fetch(self, world: &mut World, tier: usize, index: usize) -> Option<&'static str> {
        let (name, next) = match world.tiers[tier].fetches[index]? {
            Fetch::Joined(..) => return None,
            Fetch::SentTo(upstream) if upstream == self.origin => {
                ("the origin responds", Some(Fetch::Answered(world.published)))
            }
            Fetch::SentTo(upstream) => match world.tiers[upstream].stored {
                Some(version) => ("the next tier has a hit", Some(Fetch::Answered(version))),
                None => {
                    let joined = Fetch::Joined(upstream, self.join_fetch(world, upstream));
                    ("the next tier misses", Some(joined))
                }
            },
            Fetch::Answered(version) => {
                let only_deletes = tier == OWNER && self.design == Design::OwnerDeletes;
                if index == world.tiers[tier].find_current() || only_deletes {
                    world.tiers[tier].stored = Some(version);
                }
                let others = world.tiers.iter_mut().flat_map(|tier| &mut tier.fetches).flatten();
                for waiting in others.filter(|fetch| **fetch == Fetch::Joined(tier, index)) {
                    *waiting = Fetch::Answered(version);
                }
                ("a response arrives", None)
            }
        };
        world.tiers[tier].fetches[index] = next;
        Some(name)
    }

    fn list_steps(self, world: &World) -> Vec<Step<World>> {
        let mut steps = Vec::new();
        let mut add = |name, is_possible: bool, change: &dyn Fn(&mut World)| {
            let mut next = world.clone();
            change(&mut next);
            steps.extend((is_possible && next != *world).then_some((name, next)));
        };
        let World { published, tiers: [edge, owner, shield], is_sent, wait } = *world;
        add("the origin gets the POST", true, &|next| next.published = 1);
        let is_at_shield = published == 1 && self.origin > SHIELD && !shield.is_invalidated;
        add("the shield invalidates", is_at_shield, &|next| next.tiers[SHIELD].invalidate());
        let is_at_edge = published == 1 && !is_at_shield;
        add("the edge sends its message", is_at_edge, &|next| next.is_sent = true);
        let is_due = is_sent && !owner.is_invalidated;
        add("the owner invalidates", is_due, &|next| next.tiers[OWNER].invalidate());
        add("it is acknowledged", owner.is_invalidated, &|next| next.wait = Wait::Acknowledged);
        let is_waiting = is_sent && wait == Wait::Running;
        add("the wait times out", is_waiting, &|next| next.wait = Wait::TimedOut);
        let may_invalidate = is_sent && (!is_waiting || self.design == Design::EdgeFirst);
        let is_due = may_invalidate && !edge.is_invalidated;
        add("the edge invalidates", is_due, &|next| next.tiers[EDGE].invalidate());
        for (tier, cache) in world.tiers.iter().enumerate().take(self.origin) {
            add("a client misses", cache.stored.is_none(), &|next| {
                self.join_fetch(next, tier);
            });
        }
        for (tier, index) in (0..self.origin).flat_map(|tier| [(tier, 0), (tier, 1)]) {
            let mut next = world.clone();
            steps.extend(self.advance_fetch(&mut next, tier, index).map(|name| (name, next)));
        }
        steps
    }

    fn explore(self) -> Found {
        let judge = |world: &World| {
            let edge = world.tiers[EDGE];
            let has_responded = edge.is_invalidated && world.wait != Wait::Running;
            Verdict {
                is_wrong: has_responded && edge.stored == Some(0),
                is_useful: has_responded && edge.stored == Some(1),
            }
        };
        let found = search(World::default(), |world| self.list_steps(world), judge);
        eprintln!("{self:?}: {} states, {:?}", found.states, found.wrong);
        found
    }
}

#[test]
fn only_the_real_order_never_serves_the_page_from_before_a_post() {
    use Design::{EdgeFirst, Meridian, OwnerDeletes, TrustsLateOwner};

    for origin in [OWNER + 1, SHIELD + 1] {
        let found = System { design: Meridian, origin }.explore();
        assert_eq!(found.wrong, None, "{origin} tiers");
        assert!(found.is_useful, "{origin} tiers: the edge never has the new page");
        for design in [EdgeFirst, OwnerDeletes, TrustsLateOwner] {
            assert!(System { design, origin }.explore().wrong.is_some(), "{design:?}");
        }
    }
}
