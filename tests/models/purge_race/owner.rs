//! The same race through the owner of a URL in a region, with or without a shield behind it.
//!
//! The system: one request at an edge, other clients of the owner, and purges that all tiers apply
//! independently. Purge `n` follows version `n`. It is hard, soft or for another URL. The properties:
//!
//! 1. A request never gets a version from before a hard purge that its edge had applied. The one exception is the
//!    marked response of a restarted shield that reaches neither the control plane nor the origin.
//! 2. No edge has a version that it takes for fresh after any purge of it, or for usable after a hard one.
//!
//! Absent on purpose: the races within the first edge and within the shield, which the parent module has.

use crate::purge_race::{Cache, Epoch, Stored};
use crate::search::{Found, Step, Verdict, search};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purge {
    Hard,
    Soft,
    Unrelated,
}

/// What the owner does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Design {
    Meridian,
    /// It uses its cache although it lacks a purge of the edge.
    IgnoresCursor,
    /// It bypasses its cache then, but sends the shield its own, older cursor.
    SendsOwnCursor,
    /// It lets the edge join a fetch from before a purge.
    JoinsAnyFetch,
    /// It confirms the cursor for a response that a soft purge has made stale.
    ConfirmsStale,
    /// It confirms the cursor although its shield returned an older one.
    ConfirmsOlder,
    /// It confirms the cursor although its shield returned an unknown one.
    ConfirmsUnknown,
    /// It does not confirm the cursor, but stamps its own copy as new.
    StampsAsNew,
}

#[derive(Debug, Clone, Copy)]
struct System {
    design: Design,
    has_shield: bool,
    purges: &'static [Purge],
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct World {
    /// The origin's version, and the number of accepted purges.
    published: Epoch,
    edge_applied: Epoch,
    owner: Cache,
    request: Request,
    /// The purges applied at the edge when the request arrived, which is also the cursor that it needs.
    need: Epoch,
    /// The owner's fetch for its own clients.
    own_fetch: Option<Fetch>,
    is_wrong: bool,
}

/// Where the request of the edge is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Request {
    #[default]
    Unsent,
    Sent,
    /// It waits for `own_fetch`.
    Following,
    Leading(Fetch),
    Answered(Reply),
}

/// A fetch of the owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Fetch {
    /// `None`: it bypasses the cache.
    stamp: Option<Epoch>,
    need: Epoch,
    reply: Option<Reply>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Reply {
    version: Epoch,
    /// The fill cursor; `None`: unknown.
    cursor: Option<Epoch>,
    is_marked: bool,
}

impl Reply {
    const fn new(version: Epoch, cursor: Epoch) -> Self {
        Self { version, cursor: Some(cursor), is_marked: false }
    }

    /// The stamp at an edge that has needed `need`. It does not know a cursor that it has not reached.
    fn find_stamp(self, need: Epoch, applied: Epoch) -> Option<Epoch> {
        self.cursor.filter(|cursor| *cursor == need || *cursor <= applied).map(|one| one.min(need))
    }
}

impl System {
    /// The newest of the first `applied` purges that has one of these kinds.
    fn find_newest(self, applied: Epoch, kinds: &[Purge]) -> Epoch {
        let is_match = |number: &Epoch| kinds.contains(&self.purges[usize::from(number - 1)]);
        (1..=applied).rfind(is_match).unwrap_or(0)
    }

    fn is_fresh(self, stamp: Epoch, applied: Epoch) -> bool {
        stamp >= self.find_newest(applied, &[Purge::Hard, Purge::Soft])
    }

    fn is_usable(self, stamp: Epoch, applied: Epoch) -> bool {
        stamp >= self.find_newest(applied, &[Purge::Hard])
    }

    /// The second property.
    fn is_misjudged(self, Stored { version, stamp }: Stored, applied: Epoch) -> bool {
        self.is_fresh(stamp, applied) && !self.is_fresh(version, applied)
            || self.is_usable(stamp, applied) && !self.is_usable(version, applied)
    }

    /// A hit, fresh or stale, for an edge that needs `need`.
    fn serve_cached(self, cache: Cache, need: Epoch) -> Option<Reply> {
        let stored = cache.stored.filter(|one| self.is_usable(one.stamp, cache.applied))?;
        let cursor = if self.is_fresh(stored.stamp, cache.applied) { need } else { stored.stamp };
        Some(Reply::new(stored.version, cursor))
    }

    /// All that a fetch may get from the tiers behind the owner.
    fn list_replies(self, world: &World, need: Epoch) -> Vec<Step<Reply>> {
        let mut replies = vec![("the origin responds", Reply::new(world.published, need))];
        if !self.has_shield {
            return replies;
        }
        // A shield that lacks `need` bypasses its cache. Any other may be in any state that the parent module allows.
        for applied in need..=world.published {
            for version in 0..=world.published {
                for stamp in 0..=version.min(applied) {
                    let shield = Cache { applied, stored: Some(Stored { version, stamp }) };
                    let hit = self.serve_cached(shield, need);
                    let is_new = |hit: &Reply| replies.iter().all(|(_, other)| other != hit);
                    replies.extend(hit.filter(is_new).map(|hit| ("the shield has a hit", hit)));
                }
            }
        }
        let unconfirmed = Reply { version: 0, cursor: None, is_marked: true };
        replies.push(("a restarted shield replaces an error", unconfirmed));
        replies
    }

    /// All that the owner may do with the request of the edge.
    fn list_receptions(self, world: &World) -> Vec<Step<Request>> {
        let World { owner, need, .. } = *world;
        let lead = |stamp, need| Request::Leading(Fetch { stamp, need, reply: None });
        if owner.applied < need && self.design != Design::IgnoresCursor {
            let need = if self.design == Design::SendsOwnCursor { owner.applied } else { need };
            return vec![("the owner lags and bypasses", lead(None, need))];
        }
        let mut steps = vec![("the owner fetches", lead(Some(owner.applied), owner.applied))];
        if let Some(mut reply) = self.serve_cached(owner, need) {
            if self.design == Design::ConfirmsStale {
                reply.cursor = Some(need);
            }
            steps.push(("the owner has a hit", Request::Answered(reply)));
        }
        let may_join =
            |stamp| self.is_fresh(stamp, owner.applied) || self.design == Design::JoinsAnyFetch;
        if world.own_fetch.and_then(|fetch| fetch.stamp).is_some_and(may_join) {
            steps.push(("the edge joins the owner's fetch", Request::Following));
        }
        steps
    }

    /// Stores the response to `fetch` at the owner, and returns the reply for the edge.
    fn finish_fetch(self, world: &mut World, fetch: Fetch, reply: Reply) -> Reply {
        let filled = reply.find_stamp(fetch.need, world.owner.applied);
        if let Some((own, filled)) = fetch.stamp.zip(filled) {
            let stamp = if self.design == Design::StampsAsNew { own } else { filled };
            let stored = Stored { version: reply.version, stamp };
            world.is_wrong |= self.is_misjudged(stored, world.owner.applied);
            world.owner.stored = Some(stored);
        }
        let is_confirmed = match filled {
            Some(filled) => filled == fetch.need || self.design == Design::ConfirmsOlder,
            None => self.design == Design::ConfirmsUnknown,
        };
        let older = filled.filter(|_| fetch.stamp.is_some());
        Reply { cursor: if is_confirmed { Some(world.need) } else { older }, ..reply }
    }

    /// Judges a reply that reaches the edge now. The edge may keep a copy of any reply with a known cursor.
    fn judge_reply(self, world: &World, reply: Reply) -> Verdict {
        let Reply { version, is_marked, .. } = reply;
        let stamp = reply.find_stamp(world.need, world.edge_applied);
        let is_misjudged = |stamp| self.is_misjudged(Stored { version, stamp }, world.edge_applied);
        Verdict {
            is_wrong: !is_marked && !self.is_usable(version, world.need)
                || stamp.is_some_and(is_misjudged),
            is_useful: usize::from(world.need) == self.purges.len() && stamp == Some(world.need),
        }
    }

    fn list_steps(self, world: &World) -> Vec<Step<World>> {
        let mut steps = Vec::new();
        let mut add = |name, is_possible: bool, change: &dyn Fn(&mut World)| {
            if is_possible {
                let mut next = world.clone();
                change(&mut next);
                steps.push((name, next));
            }
        };
        let World { published, edge_applied, owner, request, own_fetch, .. } = *world;
        add("a purge", usize::from(published) < self.purges.len(), &|next| next.published += 1);
        add("the edge applies it", edge_applied < published, &|next| next.edge_applied += 1);
        add("the owner applies it", owner.applied < published, &|next| next.owner.applied += 1);
        add("a client of the owner misses", own_fetch.is_none(), &|next| {
            let need = owner.applied;
            next.own_fetch = Some(Fetch { stamp: Some(need), need, reply: None });
        });
        add("a client of the edge misses", request == Request::Unsent, &|next| {
            next.request = Request::Sent;
            next.need = edge_applied;
        });
        if request == Request::Sent {
            for (name, request) in self.list_receptions(world) {
                add(name, true, &|next| next.request = request);
            }
        }
        let led = if let Request::Leading(fetch) = request { Some(fetch) } else { None };
        for (fetch, is_own) in [(own_fetch, true), (led, false)] {
            let Some(fetch) = fetch else { continue };
            let Some(reply) = fetch.reply else {
                for (name, reply) in self.list_replies(world, fetch.need) {
                    let fetch = Fetch { reply: Some(reply), ..fetch };
                    add(name, is_own, &|next| next.own_fetch = Some(fetch));
                    add(name, !is_own, &|next| next.request = Request::Leading(fetch));
                }
                continue;
            };
            add("the response reaches the owner", true, &|next| {
                let reply = self.finish_fetch(next, fetch, reply);
                next.own_fetch.take_if(|_| is_own);
                if !is_own || request == Request::Following {
                    next.request = Request::Answered(reply);
                }
            });
        }
        // Only the edge can still change what becomes of its reply.
        if matches!(request, Request::Answered(_)) {
            steps.retain(|(_, next)| next.edge_applied != edge_applied);
        }
        steps
    }

    fn explore(self) -> Found {
        let judge = |world: &World| match world.request {
            Request::Answered(reply) if !world.is_wrong => self.judge_reply(world, reply),
            _ => Verdict { is_wrong: world.is_wrong, is_useful: false },
        };
        let found = search(World::default(), |world| self.list_steps(world), judge);
        eprintln!("{self:?}: {} states, {:?}", found.states, found.wrong);
        found
    }
}

#[test]
fn an_owner_that_passes_cursors_on_is_safe() {
    use Purge::{Hard, Soft, Unrelated};

    for purges in [&[Hard, Soft], &[Soft, Hard], &[Soft, Unrelated]] {
        for has_shield in [false, true] {
            let found = System { design: Design::Meridian, has_shield, purges }.explore();
            assert_eq!(found.wrong, None, "{purges:?}, with a shield: {has_shield}");
            assert!(found.is_useful, "{purges:?}: the edge never gets a current response");
        }
    }
}

/// Four of the faults show only with a shield behind the owner.
#[test]
fn detects_broken_owners() {
    let rows: [(Design, &[Purge], bool); 7] = [
        (Design::IgnoresCursor, &[Purge::Hard], false),
        (Design::JoinsAnyFetch, &[Purge::Hard], false),
        (Design::ConfirmsStale, &[Purge::Soft], false),
        (Design::SendsOwnCursor, &[Purge::Hard], true),
        (Design::ConfirmsOlder, &[Purge::Soft], true),
        (Design::ConfirmsUnknown, &[Purge::Hard], true),
        (Design::StampsAsNew, &[Purge::Soft], true),
    ];
    for (design, purges, needs_shield) in rows {
        for has_shield in [false, true] {
            let found = System { design, has_shield, purges }.explore();
            assert_eq!(found.wrong.is_some(), has_shield || !needs_shield, "{design:?}");
        }
    }
}
