//! The registered edges, their heartbeats, and operators' intents for regions. Pure state.
//!
//! Neither checks permissions nor stores anything.
//!
//! # Invariants
//! - Uses neither clock nor randomness.
//! - Never more than `max_edges` edges.
//! - A heartbeat is accepted only with the latest secret and a higher sequence number.
//! - An edge counts as lost or as back only if a majority of the observers agrees.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use meridian_config::places::find_place;
use meridian_config::shared::Location;
use meridian_config::units::{NodeName, Region};
use meridian_control_node::sys::millis;
use meridian_control_node::tokens::Fingerprint;
use meridian_control_wire::node_problem::{NodeProblem, summarize};
use meridian_control_wire::observation::{Observation, Observations, Observers};
use meridian_control_wire::replica_status::EdgeCount;
use meridian_control_wire::rollout::RolloutReport;
use meridian_control_wire::{
    DiskHistory, EdgeState, EdgeView, Intent, Ping, RegionView, Registration,
};

use crate::edges::health::{HealthRules, Liveness, region_state};
use crate::edges::origin_loss::OriginLoss;
use crate::edges::verdict::{Reports, majority_state};

/// One replica's table of edges.
#[derive(Debug)]
pub(crate) struct EdgeTable {
    members: BTreeMap<NodeName, Member>,
    intents: BTreeMap<Region, Intent>,
    rules: HealthRules,
    expiry: Duration,
    max_edges: usize,
    /// Number of replicas that observe the edges, including this one.
    observers: usize,
    /// The observations of the other replicas.
    reports: Reports,
}

/// A registered edge and its health state.
#[derive(Debug, Clone)]
pub(crate) struct Member {
    pub(crate) registration: Registration,
    pub(crate) secret: Fingerprint,
    /// The state on disk; the one in memory may be newer.
    pub(crate) persisted: EdgeState,
    /// This replica's observation.
    liveness: Liveness,
    /// The effective state; `None` if it is not known yet.
    verdict: Option<EdgeState>,
    ping: Ping,
    /// Sequence number of the edge's last ping to this replica.
    ping_seq: Option<u64>,
    /// Sequence number of the edge's last heartbeat to this replica.
    heartbeat_seq: Option<u64>,
    silence: Silence,
    /// The edge was still catching up when it registered, and has not yet reported that it is done.
    is_catching_up: bool,
    /// The edge is reported as unhealthy because it is catching up, so that it gets no clients.
    is_withheld: bool,
    origin_loss: OriginLoss,
}

/// Kinds of messages that show that an edge is alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EdgeSignal {
    /// A heartbeat.
    Heartbeat,
    /// A ping to this replica, which needs a response.
    Ping,
    /// A ping forwarded by another replica. It does not show that the edge can reach this replica.
    ForwardedPing,
}

/// How long an edge has been silent, across a restart of this replica.
#[derive(Debug, Clone, Copy)]
struct Silence {
    /// The time of the edge's last heartbeat, or of this replica's start.
    since: Instant,
    /// Lower bound of how long the edge was already silent at `since`.
    before: Duration,
}

impl Member {
    /// An edge that has just registered is healthy immediately, because its listeners are open.
    pub(crate) fn new(registration: Registration, secret: Fingerprint, now: Instant) -> Self {
        Self {
            is_catching_up: registration.catching_up,
            is_withheld: registration.catching_up,
            origin_loss: OriginLoss::default(),
            registration,
            secret,
            persisted: EdgeState::Healthy,
            liveness: Liveness::Alive { last: now },
            verdict: Some(EdgeState::Healthy),
            ping: Ping::default(),
            ping_seq: None,
            heartbeat_seq: None,
            silence: Silence { since: now, before: Duration::ZERO },
        }
    }

    /// An edge that was registered before the restart of this replica.
    pub(crate) fn from_stored(
        registration: Registration,
        secret: Fingerprint,
        persisted: EdgeState,
        silent_for: Duration,
        now: Instant,
    ) -> Self {
        let (liveness, verdict, before) = match persisted {
            // Rows are not written at every heartbeat, so the last one may be later than stored.
            EdgeState::Healthy => (Liveness::Unconfirmed { since: now }, None, Duration::ZERO),
            EdgeState::Unhealthy => (Liveness::Lost, Some(persisted), silent_for),
        };
        let silence = Silence { since: now, before };
        Self { persisted, liveness, verdict, silence, ..Self::new(registration, secret, now) }
    }

    fn record_heartbeat(&mut self, rules: HealthRules, now: Instant) {
        self.liveness = self.liveness.after_heartbeat(rules, now);
        self.silence = Silence { since: now, before: Duration::ZERO };
    }

    /// The state by its heartbeats.
    fn state(&self) -> EdgeState {
        self.verdict.filter(|_| !self.is_withheld).unwrap_or(EdgeState::Unhealthy)
    }

    /// The origin that this edge reports as `reachable`, or as not.
    fn find_probed_origin(&self, reachable: bool) -> Option<&String> {
        let probe = self.ping.origin_probe.as_ref()?;
        (probe.reachable == reachable && self.state() == EdgeState::Healthy)
            .then_some(&probe.origin)
    }

    /// The origin that it has lost, until it may have its clients back.
    fn find_lost_origin(&self) -> Option<&String> {
        self.origin_loss.origin.as_ref().filter(|_| self.state() == EdgeState::Healthy)
    }

    /// Whether other edges may fetch from it. After a restart of this replica, the stored state
    /// applies until there is a newer one: a change of members would move URLs to other caches.
    fn can_serve_peers(&self) -> bool {
        let is_withheld = match self.liveness {
            Liveness::Unconfirmed { .. } => self.ping.catching_up,
            _ => self.is_withheld,
        };
        !is_withheld && self.verdict.unwrap_or(self.persisted) == EdgeState::Healthy
    }

    /// The edge's cache capacity in bytes, or its pin capacity if `pinned`. `None` if unknown.
    pub(crate) fn capacity(&self, pinned: bool) -> Option<u64> {
        let Ping { store_capacity, pin_capacity, .. } = self.ping;
        (store_capacity > 0).then_some(if pinned { pin_capacity } else { store_capacity })
    }

    /// The edge's disk history, as of its last heartbeat.
    pub(crate) fn disk(&self) -> Option<DiskHistory> {
        self.ping.disk
    }

    /// Time since the edge's last heartbeat.
    pub(crate) fn silent_for(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.silence.since).saturating_add(self.silence.before)
    }
}

/// The state of an edge with respect to the rollout of one site.
#[derive(Debug, Clone)]
pub(crate) struct RolloutEdge {
    pub(crate) name: NodeName,
    pub(crate) region: Region,
    pub(crate) is_silent: bool,
    pub(crate) report: Option<RolloutReport>,
}

/// Why a message from an edge is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EdgeAuthError {
    /// The edge is not registered.
    UnknownEdge,
    /// The secret is not the latest.
    WrongSecret,
}

/// A state change of an edge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StateChange {
    pub(crate) edge: NodeName,
    pub(crate) region: Region,
    pub(crate) state: EdgeState,
    pub(crate) silent_for: Duration,
}

impl EdgeTable {
    /// An empty table; `observers` replicas receive heartbeats.
    pub(crate) fn new(
        rules: HealthRules,
        expiry: Duration,
        max_edges: usize,
        observers: usize,
    ) -> Self {
        let members = BTreeMap::new();
        let intents = BTreeMap::new();
        Self { members, intents, rules, expiry, max_edges, observers, reports: Reports::default() }
    }

    /// Only these replicas observe the edges from now on.
    pub(crate) fn set_observers(&mut self, replicas: &[NodeName]) {
        self.observers = replicas.len().max(1);
        self.reports.retain(replicas);
    }

    /// Whether registering `name` stays within the limit.
    pub(crate) fn has_capacity_for(&self, name: &NodeName) -> bool {
        self.members.contains_key(name) || self.members.len() < self.max_edges
    }

    /// Adds an edge, or replaces the one with the same name.
    pub(crate) fn insert(&mut self, member: Member) {
        self.members.insert(member.registration.name.clone(), member);
    }

    /// The member that results from this registration, and whether its name already existed.
    ///
    /// An existing edge keeps its liveness state: registering again does not skip the recovery
    /// time.
    pub(crate) fn build_member(
        &self,
        registration: Registration,
        secret: Fingerprint,
        now: Instant,
    ) -> (Member, bool) {
        let mut member = Member::new(registration, secret, now);
        let existing = self.members.get(&member.registration.name);
        if let Some(existing) = existing {
            member.liveness = existing.liveness.after_heartbeat(self.rules, now);
            (member.verdict, member.persisted) = (existing.verdict, existing.persisted);
        }
        (member, existing.is_some())
    }

    /// Replaces all members. An edge with an unchanged registration keeps its heartbeats.
    pub(crate) fn restore(&mut self, members: impl IntoIterator<Item = Member>) {
        let mut existing = std::mem::take(&mut self.members);
        self.intents.clear();
        for mut member in members {
            let before = existing.remove(&member.registration.name);
            if let Some(before) = before.filter(|before| before.secret == member.secret) {
                member = Member { persisted: member.persisted, ..before };
            }
            self.insert(member);
        }
    }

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

    pub(crate) fn list_registrations(&self) -> Vec<Registration> {
        self.members.values().map(|member| member.registration.clone()).collect()
    }

    /// The edges that other edges may fetch from, by name.
    pub(crate) fn list_serving(&mut self, now: Instant) -> impl Iterator<Item = &Registration> {
        self.advance_to(now);
        let serving = self.members.values().filter(|member| member.can_serve_peers());
        let serving = serving.filter(|member| self.find_unreachable_origin(member).is_none());
        serving.map(|member| &member.registration)
    }

    /// Records a message of an edge. `false` for a late duplicate.
    pub(crate) fn record_signal(
        &mut self,
        name: &str,
        secret: &str,
        signal: EdgeSignal,
        mut ping: Ping,
        now: Instant,
    ) -> Result<bool, EdgeAuthError> {
        let member = self.members.get_mut(name).ok_or(EdgeAuthError::UnknownEdge)?;
        if !member.secret.matches_secret(secret) {
            return Err(EdgeAuthError::WrongSecret);
        }
        let last = match signal {
            EdgeSignal::Heartbeat => &mut member.heartbeat_seq,
            EdgeSignal::Ping | EdgeSignal::ForwardedPing => &mut member.ping_seq,
        };
        if last.is_some_and(|last| ping.sequence <= last) {
            return Ok(false);
        }
        *last = Some(ping.sequence);
        ping.problems = summarize(&ping.problems);
        member.is_catching_up &= ping.catching_up; // a late message cannot set it again
        member.ping = ping;
        if signal != EdgeSignal::ForwardedPing {
            member.record_heartbeat(self.rules, now);
        }
        self.update_origin_loss(name, now);
        Ok(true)
    }

    fn update_origin_loss(&mut self, name: &str, now: Instant) {
        let Some(member) = self.members.get(name) else { return };
        let failing = member.find_probed_origin(false).cloned();
        let is_replaced = self.find_unreachable_origin(member).is_some();
        if let Some(member) = self.members.get_mut(name) {
            member.origin_loss.update(failing, is_replaced, now);
        }
    }

    /// This replica's observations, for the other replicas.
    pub(crate) fn observations(&self, observer: NodeName, now: Instant) -> Observations {
        let observe = |(name, member): (&NodeName, &Member)| {
            let state = member.liveness.observed_state(self.rules, now)?;
            let heard_ms_ago = millis(member.silent_for(now));
            Some((name.clone(), Observation { state, heard_ms_ago }))
        };
        let edges = self.members.iter().filter_map(observe).collect();
        Observations { observer, edges, problems: Vec::new() }
    }

    /// Whether an edge's state may be about to change: it is unknown, or an observer disagrees with it.
    pub(crate) fn has_disputed_edge(&self, now: Instant) -> bool {
        self.members.iter().any(|(name, member)| {
            let local = member.liveness.observed_state(self.rules, now);
            let mut others = self.reports.for_edge(name, self.rules.timeout, now);
            local.is_none()
                || local != member.verdict
                || others.any(|(state, _)| Some(state) != local)
        })
    }

    /// The problems of the replicas and edges that currently reach this replica.
    pub(crate) fn reported_problems(&self, now: Instant) -> Vec<(NodeName, Vec<NodeProblem>)> {
        let edges =
            self.members.iter().filter(|(_, entry)| entry.silent_for(now) <= self.rules.timeout);
        let edges = edges.map(|(name, member)| (name, &member.ping.problems));
        let all = self.reports.list_problems(self.rules.timeout, now).chain(edges);
        let all = all.filter(|(_, problems)| !problems.is_empty());
        all.map(|(name, problems)| (name.clone(), problems.clone())).collect()
    }

    /// All edges, each with its last report on the rollout of `site`.
    pub(crate) fn list_rollout_edges(&self, site: &str, now: Instant) -> Vec<RolloutEdge> {
        let edges = self.members.iter().map(|(name, member)| RolloutEdge {
            name: name.clone(),
            region: member.registration.region.clone(),
            is_silent: member.silent_for(now) > self.rules.timeout,
            report: member.ping.rollouts.iter().find(|entry| entry.site == site).cloned(),
        });
        edges.collect()
    }

    /// The edges that a majority considers healthy although their heartbeats do not reach this
    /// replica.
    pub(crate) fn list_unreachable(&mut self, now: Instant) -> Vec<NodeName> {
        self.advance_to(now);
        let unreachable = self.members.iter().filter(|(_, member)| {
            member.liveness == Liveness::Lost && member.verdict == Some(EdgeState::Healthy)
        });
        unreachable.map(|(name, _)| name.clone()).collect()
    }

    /// Whether `replica` has sent its observations recently.
    pub(crate) fn has_report_from(&self, replica: &NodeName, now: Instant) -> bool {
        self.reports.list_problems(self.rules.timeout, now).any(|(name, _)| name == replica)
    }

    /// Records the observations of a replica that were requested at `requested_at`.
    pub(crate) fn record_report(&mut self, reported: Observations, requested_at: Instant) {
        self.reports.record(reported, requested_at);
    }

    /// How many observers the current states are based on; `None` for a single replica.
    pub(crate) fn observers(&self, now: Instant) -> Option<Observers> {
        let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        let received = self.reports.count(self.rules.timeout, now) + 1;
        let received = count(received);
        let all = count(self.observers);
        (all > 1).then_some(Observers { heard: received, all })
    }

    /// The operator's intent for `region`.
    pub(crate) fn intent(&self, region: &Region) -> Intent {
        self.intents.get(region).copied().unwrap_or_default()
    }

    /// Sets the operator's intent. `Active` is the default and takes no memory.
    pub(crate) fn set_intent(&mut self, region: Region, intent: Intent) {
        match intent {
            Intent::Active => self.intents.remove(&region),
            Intent::Drained => self.intents.insert(region, intent),
        };
    }

    /// Whether all other observers have reported recently.
    pub(crate) fn has_all_reports(&self, now: Instant) -> bool {
        self.reports.count(self.rules.timeout / 2, now) + 1 >= self.observers
    }

    /// Updates the effective states.
    pub(crate) fn advance_to(&mut self, now: Instant) {
        let timeout = self.rules.timeout;
        for (name, member) in &mut self.members {
            member.liveness = member.liveness.advanced_to(self.rules, now);
            let others = self.reports.for_edge(name, timeout, now).map(|(state, _)| state);
            let states = member.liveness.observed_state(self.rules, now).into_iter().chain(others);
            member.verdict = majority_state(member.verdict, states, self.observers);
            // If the edge's heartbeats do not reach this replica, it would never see the catch-up
            // end, so the majority decides instead.
            member.is_withheld = member.is_catching_up && member.silent_for(now) <= timeout;
        }
    }

    /// Edges whose effective state differs from the one on disk.
    pub(crate) fn unpersisted_changes(&mut self, now: Instant) -> Vec<StateChange> {
        self.advance_to(now);
        let to_change = |(name, member): (&NodeName, &Member)| {
            let state = member.verdict.filter(|state| *state != member.persisted)?;
            let edge = name.clone();
            let region = member.registration.region.clone();
            Some(StateChange {
                edge,
                region,
                state,
                silent_for: self.silent_for(name, member, now),
            })
        };
        self.members.iter().filter_map(to_change).collect()
    }

    /// Time since any observer received a heartbeat of an edge.
    fn silent_for(&self, name: &NodeName, member: &Member, now: Instant) -> Duration {
        let local = member.silent_for(now);
        let others = self
            .reports
            .for_edge(name, self.rules.timeout, now)
            .map(|(_, silent_for)| silent_for)
            .min();
        match (member.liveness.observed_state(self.rules, now), others) {
            (Some(_), Some(others)) => local.min(others),
            (None, Some(others)) => others, // this replica was not running yet
            (_, None) => local,
        }
    }

    /// Records that `state` of `name` is on disk.
    pub(crate) fn mark_persisted(&mut self, name: &NodeName, state: EdgeState) {
        if let Some(member) = self.members.get_mut(name) {
            member.persisted = state;
        }
    }

    /// Edges that were silent for too long.
    pub(crate) fn expired_edges(&self, now: Instant) -> Vec<NodeName> {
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

    /// An origin that an edge cannot reach, if there is another edge that might.
    pub(crate) fn find_suspect_origin(&self) -> Option<String> {
        let suspect = self.members.values().find_map(|member| member.find_probed_origin(false));
        let suspect = suspect.or_else(|| self.members.values().find_map(Member::find_lost_origin));
        suspect.filter(|_| self.members.len() > 1).cloned()
    }

    /// The origin that `member` cannot reach, if an edge that may take its clients can. Otherwise
    /// they stay, because their edge has the copies of their pages.
    fn find_unreachable_origin<'m>(&self, member: &'m Member) -> Option<&'m String> {
        let failing = member.find_probed_origin(false);
        let origin = failing.or_else(|| member.find_lost_origin())?;
        let can_take_over = |other: &Member| {
            // An edge that is waiting itself is better only than one that fails.
            other.find_probed_origin(true) == Some(origin)
                && (failing.is_some() || other.find_lost_origin().is_none())
                && self.intent(&other.registration.region) == Intent::Active
        };
        self.members.values().any(can_take_over).then_some(origin)
    }

    /// Whether the region of `edge` is drained, or only other edges reach its origin.
    pub(crate) fn is_withdrawn(&self, edge: &str) -> bool {
        self.member(edge).is_some_and(|member| {
            self.intent(&member.registration.region) == Intent::Drained
                || self.find_unreachable_origin(member).is_some()
        })
    }

    /// The state that clients are steered by.
    fn find_state(&self, member: &Member) -> EdgeState {
        if self.find_unreachable_origin(member).is_some() {
            return EdgeState::Unhealthy;
        }
        member.state()
    }

    fn view(&self, member: &Member, now: Instant) -> EdgeView {
        let Registration { name, region, city, location, url, https, admin, peer_url, .. } =
            member.registration.clone();
        let silent_ms =
            member.verdict.map(|_| millis(self.silent_for(&member.registration.name, member, now)));
        let ping = member.heartbeat_seq.or(member.ping_seq).map(|_| &member.ping);
        EdgeView {
            id: name.clone(),
            name,
            city,
            location,
            url,
            https,
            admin,
            peer_url,
            region_cache: member.registration.region_cache,
            shield: member.registration.shield,
            state: self.find_state(member),
            heard_ms_ago: silent_ms,
            intent: self.intent(&region),
            region,
            active_requests: member.ping.active_requests,
            requests_total: member.ping.requests_total,
            hits_total: ping.map(|ping| ping.hits_total),
            stale_total: ping.map(|ping| ping.stale_total),
            errors_total: ping.map(|ping| ping.errors_total),
            attempts_total: ping.map(|ping| ping.attempts_total),
            breakers_open: ping.map(|ping| ping.breakers_open),
            breakers_half_open: ping.map(|ping| ping.breakers_half_open),
            store_bytes: member.ping.store_bytes,
            store_entries: member.ping.store_entries,
            own_purges: member.ping.disk.map(|disk| disk.own_purges),
            handed_over: member.ping.handed_over,
            unreachable_origin: self.find_unreachable_origin(member).cloned(),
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

    /// The view of one region, which need not have edges. Uses the edge states of the last
    /// `advance_to`.
    pub(crate) fn region(&self, region: &Region) -> RegionView {
        let mut edges = EdgeCount::default();
        let mut first: Option<&Registration> = None;
        for member in self.members.values().filter(|m| m.registration.region == *region) {
            edges.total = edges.total.saturating_add(1);
            if self.find_state(member) == EdgeState::Healthy {
                edges.healthy = edges.healthy.saturating_add(1);
            }
            first = first.or(Some(&member.registration));
        }
        let (city, location) = region_location(region, first);
        let intent = self.intent(region);
        let state = region_state(edges, intent);
        RegionView { region: region.clone(), city, location, state, intent, edges }
    }
}

/// Location of a region: from its first edge, else from the table of places.
fn region_location(region: &Region, edge: Option<&Registration>) -> (String, Option<Location>) {
    match (edge, find_place(region.as_str())) {
        (Some(edge), _) => (edge.city.clone(), Some(edge.location)),
        (None, Some(place)) => (place.city.to_owned(), Some(place.location)),
        (None, None) => (String::new(), None),
    }
}
