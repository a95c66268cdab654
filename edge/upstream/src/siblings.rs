//! The siblings of an edge: the other members of its region cache and, for an announced shield, the
//! other shields. Cached responses move between siblings when their owners change.
//!
//! A [`Roster`] collects what the control plane and the siblings report. Requests read an immutable
//! [`SiblingView`] of it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_control_wire::peers::{MAX_PEERS, Peer, PeerList};
use xxhash_rust::xxh3::xxh3_64;

use crate::owner_key::OwnerKey;
use crate::server::Upstream;

/// How long the control plane may take to list an edge that has just started.
const LISTING_TIMEOUT: Duration = Duration::from_secs(5);

/// What is known of another edge from messages.
#[derive(Debug, Clone, Default)]
pub struct Contact {
    /// Identifies its process.
    pub process: Option<u64>,
    /// When that process first reported.
    pub started_at: Option<Instant>,
    /// The hashes of the groups for which it has nothing left for this edge.
    pub finished: Vec<u64>,
    /// It is stopping, and owns nothing although the control plane still lists it.
    pub leaving_until: Option<Instant>,
    /// It has failed, so no client waits for it.
    pub skipped_until: Option<Instant>,
    /// Handovers are off there. Ends when it answers a status.
    pub is_unsupported: bool,
}

/// The part that this edge has in its groups.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Role {
    /// It is starting, or counts as unhealthy. It keeps its cache for its return.
    #[default]
    Unlisted,
    Owner,
    Drained,
    Leaving,
}

#[derive(Debug, Default)]
pub struct Roster {
    pub(crate) own_name: String,
    pub(crate) list: PeerList,
    pub is_leaving: bool,
    contacts: BTreeMap<String, Contact>,
}

impl Roster {
    pub fn edit_contact(&mut self, name: &str) -> &mut Contact {
        self.contacts.entry(name.to_owned()).or_default()
    }

    pub(crate) fn has_left(&self, name: &str) -> bool {
        if name == self.own_name {
            return self.is_leaving;
        }
        self.contacts.get(name).is_some_and(|contact| contact.leaving_until.is_some())
    }

    /// Forgets edges that are gone, and departures that did not happen.
    pub(crate) fn expire(&mut self, now: Instant) {
        let groups = &self.list.groups;
        self.contacts.retain(|name, contact| {
            contact.leaving_until.take_if(|until| *until <= now);
            let mut listed =
                groups.iter().flat_map(|group| group.owners.iter().chain(&group.drained));
            listed.any(|edge| edge.name.as_str() == name)
                || contact.started_at.is_some_and(|at| now < at + LISTING_TIMEOUT)
        });
    }

    pub(crate) fn build_view(
        &self,
        previous: &SiblingView,
        connect: impl Fn(&Peer) -> Option<Arc<Upstream>>,
        now: Instant,
    ) -> SiblingView {
        let mut view = SiblingView { own_name: self.own_name.clone(), ..SiblingView::default() };
        for listed in &self.list.groups {
            let listed_owners = listed.owners.iter().take(MAX_PEERS);
            let names = listed_owners.clone().map(|edge| edge.name.to_string());
            let owners: Vec<_> = names.filter(|name| !self.has_left(name)).collect();
            let hash = xxh3_64(owners.join(" ").as_bytes());
            for edge in listed_owners.chain(listed.drained.iter().take(MAX_PEERS)) {
                let name = edge.name.as_str();
                let is_owner = owners.iter().any(|owner| owner == name);
                if name == self.own_name {
                    view.role = if is_owner { Role::Owner } else { Role::Drained };
                } else if let Some(known) = view.siblings.iter_mut().find(|it| it.name() == name) {
                    known.groups.push(hash);
                } else if let Some(upstream) = connect(edge) {
                    let contact = self.contacts.get(name).cloned().unwrap_or_default();
                    view.siblings.push(Sibling { upstream, contact, is_owner, groups: vec![hash] });
                }
            }
            view.groups.push(Group { hash, owners });
        }
        if self.is_leaving {
            view.role = Role::Leaving;
        }
        view.expects_sibling = self.contacts.iter().any(|(name, contact)| {
            contact.leaving_until.is_none() && view.find_sibling(name).is_none()
        });
        view.changed_at =
            if view.groups == previous.groups { previous.changed_at } else { Some(now) };
        view
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Group {
    /// Equal at edges that agree on the owners.
    hash: u64,
    owners: Vec<String>,
}

impl Group {
    fn find_owner(&self, key: OwnerKey<'_>) -> Option<&str> {
        self.owners.iter().map(String::as_str).max_by_key(|name| key.rank(name))
    }
}

#[derive(Debug, Clone)]
pub struct Sibling {
    pub upstream: Arc<Upstream>,
    pub contact: Contact,
    pub is_owner: bool,
    /// The hashes of the groups that it shares with this edge.
    groups: Vec<u64>,
}

impl Sibling {
    pub fn name(&self) -> &str {
        &self.upstream.name
    }

    /// Whether the group hashes that it has reported stand for the same owners as here.
    pub fn agrees_on_owners(&self, reported: &[u64]) -> bool {
        self.groups.iter().all(|hash| reported.contains(hash))
    }

    /// Whether it may still have responses that belong to this edge.
    pub fn is_handing_over(&self) -> bool {
        !self.contact.is_unsupported && !self.agrees_on_owners(&self.contact.finished)
    }

    /// Whether a client may wait for it.
    fn is_available(&self, now: Instant) -> bool {
        !self.contact.is_unsupported
            && self.contact.skipped_until.is_none_or(|until| until <= now)
            && self.upstream.guard.is_up(now)
    }
}

#[derive(Debug, Default)]
pub struct SiblingView {
    own_name: String,
    groups: Vec<Group>,
    pub role: Role,
    pub siblings: Vec<Sibling>,
    /// An edge has started that the control plane does not list yet.
    pub expects_sibling: bool,
    /// When the owners last changed.
    pub changed_at: Option<Instant>,
}

impl SiblingView {
    pub fn find_sibling(&self, name: &str) -> Option<&Sibling> {
        self.siblings.iter().find(|sibling| sibling.name() == name)
    }

    pub fn list_group_hashes(&self) -> Vec<u64> {
        self.groups.iter().map(|group| group.hash).collect()
    }

    /// Whether both views call for the same handovers.
    pub fn has_same_edges(&self, other: &Self) -> bool {
        let is_same = |(ours, theirs): (&Sibling, &Sibling)| {
            Arc::ptr_eq(&ours.upstream, &theirs.upstream)
                && ours.contact.process == theirs.contact.process
                && ours.contact.is_unsupported == theirs.contact.is_unsupported
        };
        self.role == other.role
            && self.groups == other.groups
            && self.siblings.len() == other.siblings.len()
            && self.siblings.iter().zip(&other.siblings).all(is_same)
    }

    /// The owner of the cache key `key` in each group.
    pub fn list_owners<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        let key = OwnerKey::from_cache_key(key);
        self.groups.iter().filter_map(move |group| group.find_owner(key))
    }

    pub fn owns(&self, key: &str) -> bool {
        self.list_owners(key).any(|owner| owner == self.own_name)
    }

    /// Whether the edge `name` owns `key`, or will once it is listed.
    pub fn would_own(&self, name: &str, key: &str) -> bool {
        let key = OwnerKey::from_cache_key(key);
        let mut owners = self.groups.iter().map(|group| group.find_owner(key));
        owners.any(|owner| owner.is_none_or(|owner| key.rank(name) >= key.rank(owner)))
    }

    /// The siblings that may have `key`, in the order in which to ask them. With `is_thorough`,
    /// also those that can only have a hot copy.
    pub fn list_sources(&self, key: &str, is_thorough: bool, now: Instant) -> Vec<&Sibling> {
        // Include the owner: an edge with another list of owners may send its request here instead.
        let owner = if self.owns(key) { None } else { self.list_owners(key).next() };
        let is_owner = |sibling: &Sibling| owner == Some(sibling.name());
        let candidates =
            self.siblings.iter().filter(|it| is_thorough || it.is_handing_over() || is_owner(it));
        let mut sources: Vec<_> = candidates.filter(|sibling| sibling.is_available(now)).collect();
        // The owner comes last: the response may move there between two requests.
        let key = OwnerKey::from_cache_key(key);
        sources
            .sort_by_cached_key(|&sibling| (is_owner(sibling), Reverse(key.rank(sibling.name()))));
        sources
    }
}
