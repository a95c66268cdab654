//! The registered edges, their heartbeats, and operators' intents for regions. Pure state.
//!
//! Neither checks permissions nor stores anything.
//!
//! # Invariants
//! - Uses neither clock nor randomness.
//! - Never more than `most` edges.
//! - A heartbeat counts only with the latest secret and a higher sequence number.
//! - The state of an edge changes only if a majority of the observers agrees.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use meridian_config::places::find_place;
use meridian_config::shared::Location;
use meridian_config::units::{NodeName, Region};
use meridian_control_node::sys::millis;
use meridian_control_node::tokens::Fingerprint;
use meridian_control_wire::node_problem::NodeProblem;
use meridian_control_wire::observation::{Observation, Observations, Observers};
use meridian_control_wire::replica_status::EdgeCount;
use meridian_control_wire::rollout::RolloutReport;
use meridian_control_wire::{
    DiskHistory, EdgeState, EdgeView, Intent, Ping, RegionView, Registration,
};

use crate::edges::health::{Pulse, Rules, region_state};
use crate::edges::verdict::{Reports, accept_problems, verdict};

/// The register of one replica.
#[derive(Debug)]
pub(crate) struct Register {
    members: BTreeMap<NodeName, Member>,
    intents: BTreeMap<Region, Intent>,
    rules: Rules,
    expiry: Duration,
    most: usize,
    /// Number of replicas that observe the edges, including this one.
    observers: usize,
    /// Observations of the others.
    reports: Reports,
}

/// One edge.
#[derive(Debug, Clone)]
pub(crate) struct Member {
    pub(crate) registration: Registration,
    pub(crate) secret: Fingerprint,
    /// The state on disk; the one in memory may be newer.
    pub(crate) recorded: EdgeState,
    /// This replica's observation.
    pulse: Pulse,
    /// The effective state; `None` if it is not known yet.
    verdict: Option<EdgeState>,
    ping: Ping,
    /// From its last heartbeat here. Pings have none.
    problems: Vec<NodeProblem>,
    /// The same. `None`: its version ignores rollouts.
    rollouts: Option<Vec<RolloutReport>>,
    /// Sequence number of its last ping here.
    pinged: Option<u64>,
    /// Sequence number of its last heartbeat here.
    beaten: Option<u64>,
    silence: Silence,
    /// It registered while catching up, and no heartbeat has reported the end of that.
    is_catching_up: bool,
    /// It is shown as unhealthy for that reason, so that it gets no clients.
    is_withheld: bool,
}

/// Kinds of messages that show that an edge is alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sign {
    /// A heartbeat.
    Beat,
    /// A ping to this replica, which needs an answer.
    Ping,
    /// A ping forwarded by another replica: only that one received it directly.
    PassedOn,
}

/// How long an edge has been silent, across a restart of this replica.
#[derive(Debug, Clone, Copy)]
struct Silence {
    /// Its last heartbeat, or the start of this replica.
    since: Instant,
    /// Minimum silence before `since`.
    before: Duration,
}

impl Member {
    /// An edge that has just registered is healthy at once, because its listeners are open.
    pub(crate) fn new(registration: Registration, secret: Fingerprint, now: Instant) -> Self {
        Self {
            is_catching_up: registration.catching_up,
            is_withheld: registration.catching_up,
            registration,
            secret,
            recorded: EdgeState::Healthy,
            pulse: Pulse::Steady { last: now },
            verdict: Some(EdgeState::Healthy),
            ping: Ping::default(),
            problems: Vec::new(),
            rollouts: Some(Vec::new()),
            pinged: None,
            beaten: None,
            silence: Silence { since: now, before: Duration::ZERO },
        }
    }

    /// An edge that was registered before the restart of this replica.
    pub(crate) fn restored(
        registration: Registration,
        secret: Fingerprint,
        recorded: EdgeState,
        unheard: Duration,
        now: Instant,
    ) -> Self {
        let (pulse, verdict, before) = match recorded {
            // Rows are not written at every heartbeat, so the last one may be later than stored.
            EdgeState::Healthy => (Pulse::Unproven { since: now }, None, Duration::ZERO),
            EdgeState::Unhealthy => (Pulse::Lost, Some(recorded), unheard),
        };
        let silence = Silence { since: now, before };
        Self { recorded, pulse, verdict, silence, ..Self::new(registration, secret, now) }
    }

    fn record_beat(&mut self, rules: Rules, now: Instant) {
        self.pulse = self.pulse.beaten(rules, now);
        self.silence = Silence { since: now, before: Duration::ZERO };
    }

    /// The state that clients are steered by.
    fn state(&self) -> EdgeState {
        self.verdict.filter(|_| !self.is_withheld).unwrap_or(EdgeState::Unhealthy)
    }

    /// How many bytes it can store, or pin; `None` if unknown.
    pub(crate) fn room(&self, pinned: bool) -> Option<u64> {
        let Ping { store_capacity, pin_capacity, .. } = self.ping;
        (store_capacity > 0).then_some(if pinned { pin_capacity } else { store_capacity })
    }

    /// The history of its disk, as of its last heartbeat.
    pub(crate) fn disk(&self) -> Option<DiskHistory> {
        self.ping.disk
    }

    /// Time since its last heartbeat.
    pub(crate) fn silent_for(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.silence.since).saturating_add(self.silence.before)
    }
}

/// An edge as the rollout of one site sees it.
#[derive(Debug, Clone)]
pub(crate) struct RolloutEdge {
    pub(crate) name: NodeName,
    pub(crate) region: Region,
    /// Its version ignores rollouts.
    pub(crate) is_old: bool,
    pub(crate) is_silent: bool,
    pub(crate) report: Option<RolloutReport>,
}

/// Why a heartbeat is ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeadBeat {
    /// The edge is not registered.
    UnknownEdge,
    /// The secret is not the latest.
    WrongSecret,
}

/// A state change of an edge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Turn {
    pub(crate) edge: NodeName,
    pub(crate) region: Region,
    pub(crate) state: EdgeState,
    pub(crate) unheard: Duration,
}

impl Register {
    /// An empty register; `observers` replicas receive heartbeats.
    pub(crate) fn new(rules: Rules, expiry: Duration, most: usize, observers: usize) -> Self {
        let (members, intents) = (BTreeMap::new(), BTreeMap::new());
        Self { members, intents, rules, expiry, most, observers, reports: Reports::default() }
    }

    /// Only these replicas observe the edges from now on.
    pub(crate) fn set_observers(&mut self, replicas: &[NodeName]) {
        self.observers = replicas.len().max(1);
        self.reports.retain(replicas);
    }

    /// Whether registering `name` stays within the limit.
    pub(crate) fn has_room_for(&self, name: &NodeName) -> bool {
        self.members.contains_key(name) || self.members.len() < self.most
    }

    /// Adds an edge; also used after a restart.
    pub(crate) fn insert(&mut self, member: Member) {
        self.members.insert(member.registration.name.clone(), member);
    }

    /// The member `name` after registering now, and whether it was known.
    ///
    /// A known edge keeps its pulse: registering again does not skip the recovery time.
    pub(crate) fn enrolled(
        &self,
        registration: Registration,
        secret: Fingerprint,
        now: Instant,
    ) -> (Member, bool) {
        let mut member = Member::new(registration, secret, now);
        let known = self.members.get(&member.registration.name);
        if let Some(known) = known {
            member.pulse = known.pulse.beaten(self.rules, now);
            (member.verdict, member.recorded) = (known.verdict, known.recorded);
        }
        (member, known.is_some())
    }

    /// Replaces all members. An edge with an unchanged registration keeps its heartbeats.
    pub(crate) fn restore(&mut self, members: impl IntoIterator<Item = Member>) {
        let mut known = std::mem::take(&mut self.members);
        self.intents.clear();
        for mut member in members {
            let before = known.remove(&member.registration.name);
            if let Some(before) = before.filter(|before| before.secret == member.secret) {
                member = Member { recorded: member.recorded, ..before };
            }
            self.insert(member);
        }
    }

    /// Removes an edge.
    pub(crate) fn remove(&mut self, name: &NodeName) -> Option<Member> {
        self.members.remove(name)
    }

    pub(crate) fn member(&self, name: &str) -> Option<&Member> {
        self.members.get(name)
    }

    /// All edges with their regions, by name.
    pub(crate) fn members(&self) -> Vec<(NodeName, Region)> {
        let member = |(name, member): (&NodeName, &Member)| {
            (name.clone(), member.registration.region.clone())
        };
        self.members.iter().map(member).collect()
    }

    /// Records a message of an edge. `false` for a late duplicate.
    pub(crate) fn record(
        &mut self,
        name: &str,
        secret: &str,
        sign: Sign,
        mut ping: Ping,
        now: Instant,
    ) -> Result<bool, DeadBeat> {
        let member = self.members.get_mut(name).ok_or(DeadBeat::UnknownEdge)?;
        if !member.secret.fits(secret) {
            return Err(DeadBeat::WrongSecret);
        }
        let last = match sign {
            Sign::Beat => &mut member.beaten,
            Sign::Ping | Sign::PassedOn => &mut member.pinged,
        };
        if last.is_some_and(|last| ping.sequence <= last) {
            return Ok(false);
        }
        *last = Some(ping.sequence);
        let problems = ping.problems.take();
        if sign == Sign::Beat {
            member.problems = accept_problems(problems.as_deref());
            member.rollouts = ping.rollouts.take();
        }
        member.is_catching_up &= ping.catching_up; // a late message cannot bring it back
        member.ping = ping;
        if sign != Sign::PassedOn {
            member.record_beat(self.rules, now);
        }
        Ok(true)
    }

    /// This replica's observations, for the other replicas.
    pub(crate) fn observations(&self, observer: NodeName, now: Instant) -> Observations {
        let seen = |(name, member): (&NodeName, &Member)| {
            let state = member.pulse.opinion(self.rules, now)?;
            let heard_ms_ago = millis(member.silent_for(now));
            Some((name.clone(), Observation { state, heard_ms_ago }))
        };
        let edges = self.members.iter().filter_map(seen).collect();
        Observations { observer, edges, problems: None }
    }

    /// Whether an edge's state may be about to change: it is unknown, or an observer disagrees with it.
    pub(crate) fn has_disputed_edge(&self, now: Instant) -> bool {
        self.members.iter().any(|(name, member)| {
            let own = member.pulse.opinion(self.rules, now);
            let mut others = self.reports.of(name, self.rules.lapse, now);
            own.is_none() || own != member.verdict || others.any(|(state, _)| Some(state) != own)
        })
    }

    /// The problems of the replicas and edges that currently reach this replica.
    pub(crate) fn list_reported(&self, now: Instant) -> Vec<(NodeName, Vec<NodeProblem>)> {
        let edges = self.members.iter().filter(|(_, one)| one.silent_for(now) <= self.rules.lapse);
        let edges = edges.map(|(name, member)| (name, &member.problems));
        let all = self.reports.list_problems(self.rules.lapse, now).chain(edges);
        let all = all.filter(|(_, problems)| !problems.is_empty());
        all.map(|(name, problems)| (name.clone(), problems.clone())).collect()
    }

    /// All edges, with what they last reported about the rollout of `site`.
    pub(crate) fn list_rollout_edges(&self, site: &str, now: Instant) -> Vec<RolloutEdge> {
        let edges = self.members.iter().map(|(name, member)| RolloutEdge {
            name: name.clone(),
            region: member.registration.region.clone(),
            is_old: member.rollouts.is_none(),
            is_silent: member.silent_for(now) > self.rules.lapse,
            report: member.rollouts.iter().flatten().find(|one| one.site == site).cloned(),
        });
        edges.collect()
    }

    /// The edges that count as healthy although their heartbeats do not reach this replica.
    pub(crate) fn list_unheard(&mut self, now: Instant) -> Vec<NodeName> {
        self.advance_to(now);
        let unheard = self.members.iter().filter(|(_, member)| {
            member.pulse == Pulse::Lost && member.verdict == Some(EdgeState::Healthy)
        });
        unheard.map(|(name, _)| name.clone()).collect()
    }

    /// Whether `replica` has sent its observations recently.
    pub(crate) fn has_report_of(&self, replica: &NodeName, now: Instant) -> bool {
        self.reports.list_problems(self.rules.lapse, now).any(|(name, _)| name == replica)
    }

    /// Records the observations of a replica that was asked at `asked`.
    pub(crate) fn report(&mut self, reported: Observations, asked: Instant) {
        self.reports.take(reported, asked);
    }

    /// How many observers the current answers rely on; `None` for a single replica.
    pub(crate) fn observers(&self, now: Instant) -> Option<Observers> {
        let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        let received = self.reports.count(self.rules.lapse, now) + 1;
        let (received, all) = (count(received), count(self.observers));
        (all > 1).then_some(Observers { heard: received, all })
    }

    /// The operator's intent for `region`.
    pub(crate) fn intent(&self, region: &Region) -> Intent {
        self.intents.get(region).copied().unwrap_or_default()
    }

    /// Sets the operator's intent. `Active` is the default and takes no memory.
    pub(crate) fn intend(&mut self, region: Region, intent: Intent) {
        match intent {
            Intent::Active => self.intents.remove(&region),
            Intent::Drained => self.intents.insert(region, intent),
        };
    }

    /// Whether all other observers have reported recently.
    pub(crate) fn is_in_touch(&self, now: Instant) -> bool {
        self.reports.count(self.rules.lapse / 2, now) + 1 >= self.observers
    }

    /// Updates the effective states.
    pub(crate) fn advance_to(&mut self, now: Instant) {
        let lapse = self.rules.lapse;
        for (name, member) in &mut self.members {
            member.pulse = member.pulse.advanced_to(self.rules, now);
            let others = self.reports.of(name, lapse, now).map(|(state, _)| state);
            let opinions = member.pulse.opinion(self.rules, now).into_iter().chain(others);
            member.verdict = verdict(member.verdict, opinions, self.observers);
            // Without its heartbeats this replica would never see it catch up: the others decide.
            member.is_withheld = member.is_catching_up && member.silent_for(now) <= lapse;
        }
    }

    /// Edges whose effective state differs from the one on disk.
    pub(crate) fn unrecorded(&mut self, now: Instant) -> Vec<Turn> {
        self.advance_to(now);
        let turned = |(name, member): (&NodeName, &Member)| {
            let state = member.verdict.filter(|state| *state != member.recorded)?;
            let (edge, region) = (name.clone(), member.registration.region.clone());
            Some(Turn { edge, region, state, unheard: self.silent_for(name, member, now) })
        };
        self.members.iter().filter_map(turned).collect()
    }

    /// Time since any observer received a heartbeat of an edge.
    fn silent_for(&self, name: &NodeName, member: &Member, now: Instant) -> Duration {
        let here = member.silent_for(now);
        let others = self.reports.of(name, self.rules.lapse, now).map(|(_, unheard)| unheard).min();
        match (member.pulse.opinion(self.rules, now), others) {
            (Some(_), Some(others)) => here.min(others),
            (None, Some(others)) => others, // this replica was not running yet
            (_, None) => here,
        }
    }

    /// Records that `state` of `name` is on disk.
    pub(crate) fn recorded(&mut self, name: &NodeName, state: EdgeState) {
        if let Some(member) = self.members.get_mut(name) {
            member.recorded = state;
        }
    }

    /// Edges that were silent for too long.
    pub(crate) fn expired(&self, now: Instant) -> Vec<NodeName> {
        self.members
            .iter()
            .filter(|(name, member)| self.silent_for(name, member, now) > self.expiry)
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// All edges, by name.
    pub(crate) fn edges(&mut self, now: Instant) -> Vec<EdgeView> {
        self.advance_to(now);
        self.members.values().map(|member| self.view(member, now)).collect()
    }

    fn view(&self, member: &Member, now: Instant) -> EdgeView {
        let Registration { name, region, city, location, url, https, admin, .. } =
            member.registration.clone();
        let received =
            member.verdict.map(|_| millis(self.silent_for(&member.registration.name, member, now)));
        EdgeView {
            id: name.clone(),
            name,
            city,
            location,
            url,
            https,
            admin,
            state: member.state(),
            heard_ms_ago: received,
            intent: self.intent(&region),
            region,
            active_requests: member.ping.active_requests,
            requests_total: member.ping.requests_total,
            hits_total: member.ping.hits_total,
            stale_total: member.ping.stale_total,
            errors_total: member.ping.errors_total,
            attempts_total: member.ping.attempts_total,
            breakers_open: member.ping.breakers_open,
            breakers_half_open: member.ping.breakers_half_open,
            store_bytes: member.ping.store_bytes,
            store_entries: member.ping.store_entries,
            own_purges: member.ping.disk.map(|disk| disk.own_purges),
        }
    }

    /// All regions with an edge or an intent, by label.
    pub(crate) fn regions(&mut self, now: Instant) -> Vec<RegionView> {
        self.advance_to(now);
        let labels: BTreeSet<&Region> = self
            .members
            .values()
            .map(|member| &member.registration.region)
            .chain(self.intents.keys())
            .collect();
        labels.into_iter().map(|region| self.region(region)).collect()
    }

    /// One region, known or not, with the states as last updated.
    pub(crate) fn region(&self, region: &Region) -> RegionView {
        let mut edges = EdgeCount::default();
        let mut first: Option<&Registration> = None;
        for member in self.members.values().filter(|m| m.registration.region == *region) {
            edges.total = edges.total.saturating_add(1);
            if member.state() == EdgeState::Healthy {
                edges.healthy = edges.healthy.saturating_add(1);
            }
            first = first.or(Some(&member.registration));
        }
        let (city, location) = whereabouts(region, first);
        let intent = self.intent(region);
        let state = region_state(edges, intent);
        RegionView { region: region.clone(), city, location, state, intent, edges }
    }
}

/// Location of a region: from its first edge, else from the table of places.
fn whereabouts(region: &Region, edge: Option<&Registration>) -> (String, Option<Location>) {
    match (edge, find_place(region.as_str())) {
        (Some(edge), _) => (edge.city.clone(), Some(edge.location)),
        (None, Some(place)) => (place.city.to_owned(), Some(place.location)),
        (None, None) => (String::new(), None),
    }
}
