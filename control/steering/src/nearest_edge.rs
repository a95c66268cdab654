//! Chooses the edge for a client: the region by round-trip time, the edge within it by URL. Pure.
//!
//! The caller provides the health of edges and the location of clients.
//!
//! # Invariants
//! - Only healthy edges in regions that are not drained are chosen. If there are none, unhealthy
//!   edges that the caller can reach are used.
//! - The nearest region with such an edge is used, or the next one if all its edges are full. If
//!   all edges everywhere are full, fullness is ignored.
//! - Within a region each URL has a fixed order of preference among the edges (rendezvous hashing),
//!   equal in every process. Adding or removing an edge moves only its own URLs.
//! - No edge gets more than [`EdgeLoads::cap`] of the recent assignments of its region.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_config::places::{
    estimate_round_trip, find_place, great_circle_km, measured_round_trip, round_trip,
};
use meridian_config::shared::Location;
use meridian_config::units::{NodeName, Region};
use meridian_control_wire::base_url::BaseUrl;
use meridian_control_wire::peers::rendezvous_score;
use meridian_control_wire::steering::{RankedEdge, RoundTripBasis};
use meridian_control_wire::{EdgeState, EdgeView, Intent};
use parking_lot::RwLock;

use crate::client_location::ClientLocation;

/// The edges by region.
#[derive(Debug, Default)]
pub struct EdgeMap {
    /// Caches the order of regions by round-trip time, keyed by the bits of the client's location.
    /// Sorting them would cost more than proxying a request.
    order_cache: RwLock<BTreeMap<[u64; 2], RegionOrder>>,
    regions: Vec<RegionEdges>,
}

/// A region and its edges.
#[derive(Debug, PartialEq)]
pub struct RegionEdges {
    pub region: Region,
    location: Location,
    edges: Vec<Candidate>,
}

/// An edge.
#[derive(Debug, PartialEq)]
pub struct Candidate {
    pub name: NodeName,
    pub url: BaseUrl,
    /// The edge's URL for HTTPS clients.
    pub(crate) https: Option<BaseUrl>,
    availability: Availability,
}

/// Whether an edge may be chosen, and if not, why.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Availability {
    Usable,
    Unhealthy,
    /// The edge has reached its limit of active requests.
    Full,
    /// The edge refuses connections, but the control plane has not noticed yet.
    Refusing,
    Drained,
}

/// Local observations about edges, in addition to the control plane's.
#[derive(Debug, Default)]
pub struct LocalHealth {
    /// Edges that refuse connections.
    pub refusing: BTreeSet<NodeName>,
    /// Unhealthy edges that accept connections.
    pub reachable: BTreeSet<NodeName>,
    /// An edge with this many active requests is full.
    pub full_at: Option<NonZeroU32>,
}

/// The distance between a region and a client.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Distance {
    /// Great-circle distance.
    km: f64,
    /// The round trip, measured or estimated.
    round_trip: Duration,
    basis: RoundTripBasis,
}

/// Max locations whose order of regions is cached.
const MAX_CACHED_ORDERS: usize = 4_096;

#[derive(Debug)]
struct RegionOrder {
    label: Option<Region>,
    indices: Arc<[usize]>,
}

impl PartialEq for EdgeMap {
    fn eq(&self, other: &Self) -> bool {
        self.regions == other.regions
    }
}

impl EdgeMap {
    /// The edges of `views` by region, without local observations.
    #[cfg(test)]
    pub(crate) fn of(views: &[EdgeView]) -> Self {
        Self::new(views, &LocalHealth::default())
    }

    /// The edges of `views` by region, with the local observations `health`.
    pub fn new(views: &[EdgeView], health: &LocalHealth) -> Self {
        let reported = Self::group_by_region(views, |view| Availability::from_view(view, health));
        if reported.is_usable() || health.reachable.is_empty() {
            return reported;
        }
        // If all edges become unhealthy together, the replicas are probably cut off from them.
        Self::group_by_region(views, |view| {
            if health.reachable.contains(&view.name) {
                let healthy = EdgeView { state: EdgeState::Healthy, ..view.clone() };
                Availability::from_view(&healthy, health)
            } else {
                Availability::from_view(view, health)
            }
        })
    }

    fn group_by_region(views: &[EdgeView], judge: impl Fn(&EdgeView) -> Availability) -> Self {
        let mut regions: BTreeMap<&Region, Vec<&EdgeView>> = BTreeMap::new();
        for view in views {
            regions.entry(&view.region).or_default().push(view);
        }
        let groups = regions.into_iter().filter_map(|(region, mut views)| {
            views.sort_by(|a, b| a.name.cmp(&b.name));
            let reported = views.first()?.location;
            let location = find_place(region.as_str()).map_or(reported, |place| place.location);
            let edges = views.into_iter().map(|view| Candidate {
                name: view.name.clone(),
                url: view.url.clone(),
                https: Some(&view.url)
                    .filter(|url| url.is_https())
                    .or(view.https.as_ref())
                    .cloned(),
                availability: judge(view),
            });
            let edges = edges.collect();
            Some(RegionEdges { region: region.clone(), location, edges })
        });
        Self { regions: groups.collect(), order_cache: RwLock::default() }
    }

    /// The location of a region.
    pub fn locate(&self, region: &Region) -> Option<Location> {
        self.regions.iter().find(|group| group.region == *region).map(|group| group.location)
    }

    /// The first region by label, used for clients without a known location.
    pub fn first_location(&self) -> Option<ClientLocation> {
        let group = self.regions.first()?;
        Some(ClientLocation { label: Some(group.region.clone()), location: group.location })
    }

    /// The regions by label, and whether each has a usable edge.
    pub fn regions(&self) -> impl Iterator<Item = (&Region, bool)> {
        self.regions.iter().map(|group| (&group.region, group.is_usable()))
    }

    /// Whether any edge is usable.
    pub fn is_usable(&self) -> bool {
        self.regions.iter().any(RegionEdges::is_usable)
    }

    /// Whether any usable edge passes the filter.
    pub fn has_usable(&self, filter: impl Fn(&Candidate) -> bool) -> bool {
        self.regions
            .iter()
            .flat_map(|group| &group.edges)
            .any(|edge| edge.is_usable() && filter(edge))
    }

    /// The edge and region for `asker` and the URL `key` (path and query), counted in `loads`.
    /// `None` if no edge is usable.
    #[cfg(test)]
    pub(crate) fn choose(
        &self,
        asker: &ClientLocation,
        key: &str,
        loads: &mut EdgeLoads,
    ) -> Option<(&RegionEdges, &Candidate)> {
        self.choose_edge(asker, key, loads, |_| true)
    }

    /// Chooses the edge for `key` among those that pass the filter, and records the assignment.
    pub fn choose_edge(
        &self,
        client: &ClientLocation,
        key: &str,
        loads: &mut EdgeLoads,
        filter: impl Fn(&Candidate) -> bool,
    ) -> Option<(&RegionEdges, &Candidate)> {
        let (group, edges) = self.nearest_region(client, filter)?;
        let total = edges.iter().map(|edge| loads.load(edge)).fold(0, u64::saturating_add);
        let cap = EdgeLoads::cap(total, edges.len());
        let chosen = edges
            .into_iter()
            .filter(|edge| loads.load(edge) < cap)
            .max_by_key(|edge| (rendezvous_score(edge.name.as_str(), key), &edge.name))?;
        loads.record_assignment(chosen);
        Some((group, chosen))
    }

    /// All edges that pass the filter in the nearest region that has any, the best for `key` first.
    pub fn nearest_edges(
        &self,
        client: &ClientLocation,
        key: &str,
        filter: impl Fn(&Candidate) -> bool,
    ) -> Vec<&Candidate> {
        let mut edges =
            self.nearest_region(client, filter).map(|(_, edges)| edges).unwrap_or_default();
        edges.sort_by_key(|edge| Reverse((rendezvous_score(edge.name.as_str(), key), &edge.name)));
        edges
    }

    /// The nearest region and its usable edges that pass the filter. Full edges are used only if
    /// all are full.
    fn nearest_region(
        &self,
        client: &ClientLocation,
        filter: impl Fn(&Candidate) -> bool,
    ) -> Option<(&RegionEdges, Vec<&Candidate>)> {
        let order = self.sort_regions(client);
        [Availability::Usable, Availability::Full].into_iter().find_map(|availability| {
            order.iter().filter_map(|index| self.regions.get(*index)).find_map(|group| {
                let is_eligible =
                    |edge: &&Candidate| edge.availability == availability && filter(edge);
                let edges: Vec<&Candidate> = group.edges.iter().filter(is_eligible).collect();
                (!edges.is_empty()).then_some((group, edges))
            })
        })
    }

    /// The indices of the regions by round trip, and then by label.
    fn sort_regions(&self, client: &ClientLocation) -> Arc<[usize]> {
        let key = [client.location.0, client.location.1].map(f64::to_bits);
        if let Some(cached) =
            self.order_cache.read().get(&key).filter(|cached| cached.label == client.label)
        {
            return Arc::clone(&cached.indices);
        }
        let round_trips =
            self.regions.iter().map(|group| measure_distance(client, group).round_trip);
        let mut sorted: Vec<_> = round_trips.zip(0..).collect();
        sorted.sort_unstable();
        let indices: Arc<[usize]> = sorted.into_iter().map(|(_, index)| index).collect();
        let mut order_cache = self.order_cache.write();
        if order_cache.len() < MAX_CACHED_ORDERS {
            let label = client.label.clone();
            order_cache.insert(key, RegionOrder { label, indices: Arc::clone(&indices) });
        }
        indices
    }

    /// All edges, the best first, with the reason for their position. Ignores loads, which matter
    /// only when an edge is overloaded.
    pub fn ranking(&self, client: &ClientLocation, key: &str) -> Vec<RankedEdge> {
        let order = self.sort_regions(client);
        let has_capacity = |group: &RegionEdges| {
            group.edges.iter().any(|edge| edge.availability == Availability::Usable)
        };
        let best = if self.regions.iter().any(has_capacity) {
            Availability::Usable
        } else {
            Availability::Full
        };
        let mut chosen_from: Option<&Region> = None;
        let mut ranking = Vec::new();
        for group in order.iter().filter_map(|index| self.regions.get(*index)) {
            let distance = measure_distance(client, group);
            let is_drained =
                group.edges.iter().all(|edge| edge.availability == Availability::Drained);
            let mut edges: Vec<_> = group.edges.iter().collect();
            edges.sort_by_key(|edge| {
                Reverse((rendezvous_score(edge.name.as_str(), key), &edge.name))
            });
            for edge in edges {
                let usable = edge.availability == best;
                let reason = match (edge.availability, chosen_from) {
                    (Availability::Unhealthy, _) => "unhealthy",
                    (Availability::Refusing, _) => "refuses connections",
                    (Availability::Drained, _) if is_drained => "its region is drained",
                    (Availability::Drained, _) => "drained",
                    (Availability::Full, _) if !usable => "full",
                    (Availability::Usable | Availability::Full, None) => {
                        "chosen: nearest, and first for this URL"
                    }
                    (Availability::Usable | Availability::Full, Some(region))
                        if *region == group.region =>
                    {
                        "another edge of the region comes first for this URL"
                    }
                    (Availability::Usable | Availability::Full, Some(_)) => "farther",
                };
                if usable {
                    chosen_from = chosen_from.or(Some(&group.region));
                }
                ranking.push(RankedEdge {
                    edge: edge.name.clone(),
                    region: group.region.clone(),
                    url: edge.url.clone(),
                    distance_km: round_to_tenths(distance.km),
                    rtt_ms: round_to_tenths(distance.round_trip.as_secs_f64() * 1_000.0),
                    basis: distance.basis,
                    usable,
                    reason: reason.to_owned(),
                });
            }
        }
        ranking
    }
}

impl Candidate {
    fn is_usable(&self) -> bool {
        matches!(self.availability, Availability::Usable | Availability::Full)
    }

    /// The edge's URL for an HTTPS or a plain HTTP client.
    pub fn url_for(&self, is_https: bool) -> Option<&BaseUrl> {
        if is_https { self.https.as_ref() } else { Some(&self.url) }
    }
}

impl RegionEdges {
    fn is_usable(&self) -> bool {
        self.edges.iter().any(Candidate::is_usable)
    }
}

impl Availability {
    fn from_view(view: &EdgeView, health: &LocalHealth) -> Self {
        let is_full = |max: NonZeroU32| view.active_requests >= u64::from(max.get());
        match (view.intent, view.state) {
            (Intent::Drained, _) => Self::Drained,
            (Intent::Active, EdgeState::Unhealthy) => Self::Unhealthy,
            (Intent::Active, EdgeState::Healthy) if health.refusing.contains(&view.name) => {
                Self::Refusing
            }
            (Intent::Active, EdgeState::Healthy) if health.full_at.is_some_and(is_full) => {
                Self::Full
            }
            (Intent::Active, EdgeState::Healthy) => Self::Usable,
        }
    }
}

/// The distance between `group` and `client`: measured if both are in the table, else estimated.
fn measure_distance(client: &ClientLocation, group: &RegionEdges) -> Distance {
    let km = great_circle_km(client.location, group.location);
    let from = client.label.as_ref().map(Region::as_str);
    let to = group.region.as_str();
    let by_table = from.and_then(|from| {
        if from == to { round_trip(from, to) } else { measured_round_trip(from, to) }
    });
    match by_table {
        Some(round_trip) => Distance { km, round_trip, basis: RoundTripBasis::Table },
        None => {
            Distance { km, round_trip: estimate_round_trip(km), basis: RoundTripBasis::GreatCircle }
        }
    }
}

fn round_to_tenths(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

/// Recent assignments per edge, so that one popular URL does not overload an edge while others are
/// idle.
#[derive(Debug)]
pub struct EdgeLoads {
    recent: BTreeMap<NodeName, u64>,
    halved_at: Instant,
}

impl EdgeLoads {
    /// Half-life of assignments.
    const HALF_LIFE: Duration = Duration::from_secs(1);

    /// An edge with fewer recent assignments is never considered overloaded. With little traffic,
    /// keeping a URL on one edge matters more than even loads.
    const MIN_CAP: u64 = 128;

    pub fn new(now: Instant) -> Self {
        Self { recent: BTreeMap::new(), halved_at: now }
    }

    /// Halves the counts once per elapsed half-life.
    pub fn decay(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(self.halved_at).as_millis();
        let halvings = u32::try_from(elapsed / Self::HALF_LIFE.as_millis()).unwrap_or(u32::MAX);
        if halvings == 0 {
            return;
        }
        self.halved_at = now;
        for count in self.recent.values_mut() {
            *count = count.checked_shr(halvings).unwrap_or(0);
        }
        self.recent.retain(|_, count| *count > 0);
    }

    /// The max load per edge when `edges` edges share `total` assignments plus the next one: 1.25
    /// times the average, rounded up, but at least `MIN_CAP`.
    fn cap(total: u64, edges: usize) -> u64 {
        let edges = u64::try_from(edges).unwrap_or(u64::MAX).max(1);
        let five_quarters = total.saturating_add(1).saturating_mul(5);
        Self::MIN_CAP.max(five_quarters.div_ceil(edges.saturating_mul(4)))
    }

    fn load(&self, edge: &Candidate) -> u64 {
        self.recent.get(&edge.name).copied().unwrap_or(0)
    }

    fn record_assignment(&mut self, edge: &Candidate) {
        match self.recent.get_mut(&edge.name) {
            Some(count) => *count = count.saturating_add(1),
            None => drop(self.recent.insert(edge.name.clone(), 1)),
        }
    }
}
