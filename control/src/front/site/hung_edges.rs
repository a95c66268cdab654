//! Which edges hang, as far as proxied requests show. It needs no control plane.
//!
//! Redirects and DNS ignore it: their clients do not use this node's path to an edge.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::uri::Authority;
use http::{HeaderMap, HeaderValue};
use meridian_config::units::NodeName;
use meridian_control_node::liveness::{HUNG_EDGE, Liveness, Peer};
use meridian_control_wire::EdgeState;
use parking_lot::RwLock;

use crate::front::door::Door;
use crate::steering::nearest_edge::Candidate;

/// Edges that one request names as hung.
const MAX_REPORTED: usize = 4;

/// See the module.
#[derive(Debug)]
pub(super) struct HungEdges {
    door: Arc<Door>,
    /// The edges that requests were sent to.
    watched: RwLock<BTreeMap<NodeName, Watched>>,
}

#[derive(Debug)]
struct Watched {
    authority: String,
    liveness: Liveness,
}

impl HungEdges {
    pub(super) fn new(door: &Arc<Door>) -> Self {
        Self { door: Arc::clone(door), watched: RwLock::default() }
    }

    pub(super) fn contains(&self, edge: &Candidate) -> bool {
        self.watched.read().get(&edge.name).is_some_and(|watched| {
            watched.liveness.is_hung()
                && find_authority(&self.door, edge).as_ref() == Some(&watched.authority)
        })
    }

    /// The registered edges that hang.
    pub(super) fn list(&self) -> Vec<NodeName> {
        let (watched, view) = (self.watched.read(), self.door.view.load());
        let is_hung =
            |name: &&NodeName| watched.get(*name).is_some_and(|one| one.liveness.is_hung());
        view.edges.iter().map(|edge| &edge.name).filter(is_hung).cloned().collect()
    }

    /// Names the edges that hang in the headers of a moved request.
    pub(super) fn report(&self, headers: &mut HeaderMap) {
        let hung = self.list();
        let names = hung.iter().filter_map(|name| HeaderValue::from_str(name.as_str()).ok());
        headers.extend(names.take(MAX_REPORTED).map(|name| (HUNG_EDGE, name)));
    }

    /// The liveness of the edge `name` at `authority`.
    pub(super) fn watch(&self, name: &NodeName, authority: &str) -> Liveness {
        let find = |watched: &BTreeMap<NodeName, Watched>| {
            let known = watched.get(name).filter(|known| known.authority == authority);
            known.map(|known| known.liveness.clone())
        };
        if let Some(liveness) = find(&self.watched.read()) {
            return liveness;
        }
        let mut watched = self.watched.write();
        find(&watched).unwrap_or_else(|| {
            let registered = self.door.whereabouts();
            watched.retain(|name, _| registered.contains_key(name));
            let liveness = Liveness::new(self.describe_peer(name, authority));
            let new = Watched { authority: authority.to_owned(), liveness: liveness.clone() };
            watched.insert(name.clone(), new);
            liveness
        })
    }

    fn describe_peer(&self, name: &NodeName, authority: &str) -> Peer {
        let has_port = authority.parse::<Authority>().is_ok_and(|parsed| parsed.port().is_some());
        let (door, edge) = (Arc::clone(&self.door), name.clone());
        Peer {
            name: name.to_string(),
            address: if has_port { authority.to_owned() } else { format!("{authority}:80") },
            identity: door.identity.clone(),
            probe_timeout: door.config.probe_timeout.get(),
            is_marked_unhealthy: Box::new(move || {
                let view = door.view.load();
                view.edges.iter().any(|one| one.name == edge && one.state == EdgeState::Unhealthy)
            }),
        }
    }
}

/// Where requests for `edge` go. `None`: it only has an address for HTTPS.
pub(super) fn find_authority(door: &Door, edge: &Candidate) -> Option<String> {
    let own = || (!edge.url.is_https()).then(|| edge.url.authority().to_owned());
    door.config.peers.get(&edge.name).map(ToString::to_string).or_else(own)
}
