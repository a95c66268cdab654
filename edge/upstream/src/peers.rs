//! The edges that the control plane announces: the members of the region cache, and shields.
//!
//! Each URL has one owner among the members. The others fetch it from there as from a shield.
//!
//! # Invariants
//! - Edges with the same list and the same view of its health choose the same owner.
//! - When a member is added or removed, only its own URLs change their owner.

use std::num::{NonZeroU16, NonZeroU32};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, Guard};
use meridian_config::edge::resilience::FirstByte;
use meridian_config::edge::{Edge as EdgeConfig, Upstream as UpstreamConfig};
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_control_node::identity::Identity;
use meridian_control_wire::peers::{MAX_PEERS, Peer, PeerList};
use meridian_edge_base::sys::clock::SharedClock;
use meridian_edge_base::sys::default_limits::derive_max_requests;
use meridian_edge_base::sys::open_files;
use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::warn;

use crate::backlog::Backlogs;
use crate::owner_key::OwnerKey;
use crate::server::{Discovered, LocalEdge, Upstream};
use crate::shields::Shields;
use crate::siblings::{Roster, SiblingView};

/// An edge stores one in this many hits of owners. So a popular URL is soon at every edge, while
/// rare ones take up memory only at their owner.
const HITS_PER_COPY: u64 = 10;

/// How long invalidations are kept for an edge that has left the lists.
const MAX_ABSENCE: Duration = Duration::from_hours(1);

/// The current lists, and what is needed to connect to their edges.
pub struct PeerTable {
    current: ArcSwap<Peers>,
    roster: Mutex<Roster>,
    sibling_changes: watch::Sender<()>,
    has_region_cache: bool,
    uses_announced_shields: bool,
    local: LocalEdge,
    /// Responses that were candidates for a copy.
    candidates: AtomicU64,
    pub counters: PeerCounters,
    pub backlogs: Backlogs,
}

/// Counters of this edge's requests to owners.
#[derive(Debug, Default)]
pub struct PeerCounters {
    pub hits: AtomicU64,
    pub misses: AtomicU64,
    /// Fetches without a response, which went on to a shield or an origin.
    pub failures: AtomicU64,
    pub invalidations_confirmed: AtomicU64,
    /// Invalidations that were not confirmed in time.
    pub invalidations_unconfirmed: AtomicU64,
}

/// One version of the lists.
#[derive(Debug, Default)]
pub struct Peers {
    /// The name of this edge, unless it owns no URL.
    own_name: Option<String>,
    /// The other members of the region cache.
    pub others: Vec<Arc<Upstream>>,
    /// The announced shields.
    pub shields: Shields,
    /// The edges of earlier lists, the latest first.
    departed: Vec<DepartedEdge>,
    pub siblings: Arc<SiblingView>,
}

/// An edge that is stopped or drained, and may return with its cache.
#[derive(Debug, Clone)]
struct DepartedEdge {
    name: String,
    role: Discovered,
    left_at: Instant,
}

impl PeerTable {
    /// Creates a table without any edge.
    pub fn new(
        config: &EdgeConfig,
        identity: &Identity,
        cores: usize,
        clock: &SharedClock,
    ) -> Self {
        let shield = config.shield.as_ref();
        Self {
            current: ArcSwap::default(),
            roster: Mutex::default(),
            sibling_changes: watch::Sender::new(()),
            has_region_cache: shield.is_some_and(|shield| shield.region_cache),
            uses_announced_shields: shield.is_some_and(|shield| !shield.announce),
            local: LocalEdge {
                identity: identity.clone(),
                probe_timeout: shield.map_or(Duration::ZERO, |shield| shield.probe_timeout.get()),
                cores,
                clock: Arc::clone(clock),
            },
            candidates: AtomicU64::new(0),
            counters: PeerCounters::default(),
            backlogs: Backlogs::default(),
        }
    }

    pub fn load(&self) -> Guard<Arc<Peers>> {
        self.current.load()
    }

    /// Like `load`, for use across an `await`.
    pub fn load_full(&self) -> Arc<Peers> {
        self.current.load_full()
    }

    /// Replaces the lists of the edge `own_name`. An unchanged edge keeps its connections and its
    /// health state.
    pub fn replace(&self, own_name: &str, list: &PeerList) {
        self.update(|roster| {
            own_name.clone_into(&mut roster.own_name);
            roster.list = list.clone();
        });
    }

    /// Notifies of changes that call for a handover.
    pub fn watch_siblings(&self) -> watch::Receiver<()> {
        self.sibling_changes.subscribe()
    }

    /// Applies `change`, and builds the lists again.
    pub fn update(&self, change: impl FnOnce(&mut Roster)) {
        let mut roster = self.roster.lock();
        change(&mut roster);
        let now = self.local.clock.mono();
        roster.expire(now);
        let Roster { own_name, list, .. } = &*roster;
        let old = self.load_full();
        let mut members = if self.has_region_cache { list.peers.clone() } else { Vec::new() };
        members.retain(|member| !roster.has_left(member.name.as_str()));
        let shields = if self.uses_announced_shields { &list.shields[..] } else { &[] };
        let connect = |edges: &[Peer], role, existing: &[Arc<Upstream>]| -> Vec<_> {
            let others = edges.iter().take(MAX_PEERS).filter(|edge| edge.name.as_str() != own_name);
            others.filter_map(|edge| self.find_or_build(edge, role, existing)).collect()
        };
        let is_member = members.iter().any(|member| member.name.as_str() == own_name);
        let shields = connect(shields, Discovered::Shield, old.shields.all());
        let others = connect(&members, Discovered::Peer, &old.others);
        let former_siblings = old.siblings.siblings.iter().map(|sibling| &sibling.upstream);
        let known: Vec<_> = others.iter().chain(former_siblings).cloned().collect();
        let connect_sibling = |edge: &Peer| self.find_or_build(edge, Discovered::Peer, &known);
        let siblings = Arc::new(roster.build_view(&old.siblings, connect_sibling, now));
        let has_changed = !siblings.has_same_edges(&old.siblings);

        let former = old.others.iter().chain(old.shields.all()).filter_map(|edge| {
            Some(DepartedEdge { name: edge.name.clone(), role: edge.discovered?, left_at: now })
        });
        let mut departed: Vec<_> = former.chain(old.departed.iter().cloned()).collect();
        departed.retain(|gone| !others.iter().chain(&shields).any(|edge| edge.name == gone.name));
        departed.truncate(MAX_PEERS);
        self.current.store(Arc::new(Peers {
            own_name: is_member.then(|| own_name.to_owned()),
            others,
            shields: Shields::from_upstreams(&shields),
            departed,
            siblings,
        }));
        if has_changed {
            self.sibling_changes.send_replace(());
        }
    }

    /// The names of the edges that have recently left a list.
    pub fn list_departed(&self, role: Discovered) -> Vec<String> {
        let now = self.local.clock.mono();
        let peers = self.load();
        let recent = peers
            .departed
            .iter()
            .filter(|edge| edge.role == role && now < edge.left_at + MAX_ABSENCE);
        recent.map(|edge| edge.name.clone()).collect()
    }

    fn find_or_build(
        &self,
        edge: &Peer,
        role: Discovered,
        existing: &[Arc<Upstream>],
    ) -> Option<Arc<Upstream>> {
        let default_port = if edge.url.is_https() { 443 } else { 80 };
        let address = format!("{}:{}", edge.url.host(), edge.url.port().unwrap_or(default_port));
        let is_same =
            |old: &&Arc<Upstream>| old.name == edge.name.as_str() && old.address == address;
        if let Some(old) = existing.iter().find(is_same) {
            return Some(Arc::clone(old));
        }
        Upstream::for_edge(&build_config(edge), &address, role, &self.local)
            .inspect_err(|error| warn!(edge = %edge.name, %error, "cannot use an announced edge"))
            .ok()
    }

    /// Whether to store this hit of an owner.
    pub fn admit_copy(&self) -> bool {
        (self.candidates.fetch_add(1, Ordering::Relaxed) + 1).is_multiple_of(HITS_PER_COPY)
    }
}

/// The limits for an announced edge. They are wide, because that edge applies those of the origin,
/// which no limit here may undercut. Probes detect an edge that hangs.
fn build_config(edge: &Peer) -> UpstreamConfig {
    let hour = HumanDuration::secs(3_600);
    let count = |count| NonZeroU32::new(count).unwrap_or(NonZeroU32::MIN);
    // Stay within the open file limit, or the edge would warn of a key that nobody has set.
    let files = u32::try_from(open_files::for_origins() / 2).unwrap_or(u32::MAX);
    let max_requests = count(derive_max_requests().max(4_096).min(files));
    UpstreamConfig {
        first_byte_timeout: Some(FirstByte::Fixed(hour)),
        between_bytes_timeout: hour,
        min_rate: ByteSize::bytes(0),
        max_requests: Some(max_requests),
        max_slow_requests: Some(max_requests),
        max_idle: count(256),
        max_header_size: ByteSize::kib(256),
        max_headers: NonZeroU16::new(1_024).unwrap_or(NonZeroU16::MIN),
        ..UpstreamConfig::from_name(edge.name.as_str())
    }
}

impl Peers {
    /// The number of members, with this edge.
    pub fn count_members(&self) -> usize {
        self.others.len() + usize::from(self.own_name.is_some())
    }

    /// The shields to use: those of the configuration, or else the announced ones.
    pub fn select_shields<'a>(&'a self, configured: &'a Shields) -> &'a Shields {
        if configured.is_empty() { &self.shields } else { configured }
    }

    /// Whether there is an owner or a shield, or one may return.
    pub fn has_parents(&self, configured: &Shields) -> bool {
        !(self.others.is_empty()
            && self.departed.is_empty()
            && self.select_shields(configured).is_empty())
    }

    /// Whether this edge owns URLs.
    pub fn is_member(&self) -> bool {
        self.own_name.is_some()
    }

    /// The owner of `key`; `None`: this edge.
    pub fn find_owner(&self, key: OwnerKey<'_>, now: Instant) -> Option<&Arc<Upstream>> {
        let own = self.own_name.as_deref().map(|name| key.rank(name));
        let better = self.others.iter().filter(|member| Some(key.rank(&member.name)) > own);
        better.filter(|member| member.guard.is_up(now)).max_by_key(|&member| key.rank(&member.name))
    }
}
