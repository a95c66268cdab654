//! Checks of `[shield]` that types cannot express.

use std::num::NonZeroU32;

use crate::edge::Edge;
use crate::edge::shield::Shield;
use crate::limits::{path, time_limit, unique, within};
use crate::origin_url::OriginRef;
use crate::units::{HumanDuration, NodeName};
use crate::violation::{KeyPath, Violation};

/// Each fetch hashes the name of each of them.
const MAX_NODES: usize = 64;

impl Shield {
    pub(super) fn check(&self, edge: &Edge, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let here = at.key("shield");
        path(&here.key("secret_file"), &self.secret_file, found);
        let max = HumanDuration::secs(10); // a longer wait costs more than asking the origin
        within(&here.key("catch_up"), self.catch_up, HumanDuration::millis(0), max, found);
        time_limit(
            &here.key("probe_timeout"),
            self.probe_timeout,
            HumanDuration::secs(3_600),
            found,
        );
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        within(&here.key("max_cursors"), self.max_cursors, count(16), count(10_000_000), found);
        let nodes = here.key("nodes");
        unique(&nodes, None, self.nodes.iter().map(NodeName::as_str), found);
        if self.nodes.len() > MAX_NODES {
            let rule = format!("must name at most {MAX_NODES} edges");
            found.push(nodes.breaks(&self.nodes, rule));
        }
        for (index, name) in self.nodes.iter().enumerate() {
            let place = nodes.index(index);
            if *name == edge.name {
                let rule = "is this edge itself: it cannot be its own shield";
                found.push(place.breaks(name, rule).with(&at.key("name")));
            }
            if !edge.origin.iter().any(|origin| origin.name == *name) {
                let rule = format!("names no [[origin]]: add one with name = \"{name}\"");
                found.push(place.breaks(name, rule).with(&at.key("origin")));
            }
            if edge.origin.iter().any(|origin| origin.name == *name && origin.tls.is_some()) {
                let rule = "has [origin.tls], which is for origins: edges use [identity] for TLS";
                found.push(place.breaks(name, rule).with(&at.key("origin")));
            }
            if edge.origin.iter().any(|origin| origin.name == *name && origin.h2c) {
                let rule = "has h2c, which is for origins: edges use HTTP/1.1 between each other";
                found.push(place.breaks(name, rule).with(&at.key("origin")));
            }
            if edge.origin.iter().any(|origin| origin.name == *name && origin.url.is_some()) {
                let rule = "has url, which is for origins: the address of an edge is in [peers]";
                found.push(place.breaks(name, rule).with(&at.key("origin")));
            }
            if edge.origin.iter().any(|origin| origin.name == *name && origin.s3.is_some()) {
                let rule = "has [origin.s3], which is for origins: a shield signs with its own key";
                found.push(place.breaks(name, rule).with(&at.key("origin")));
            }
            self.check_apart(edge, name, &place, at, found);
        }
    }

    /// Shields and origins are contacted differently, so no node can be both.
    fn check_apart(
        &self,
        edge: &Edge,
        name: &NodeName,
        place: &KeyPath<'_>,
        at: &KeyPath<'_>,
        found: &mut Vec<Violation>,
    ) {
        for (index, site) in edge.site.iter().enumerate() {
            let is_shield = |origin: &&OriginRef| {
                origin.as_str() == name.as_str() && site.find_url(origin).is_none()
            };
            if site.ordered_origins().iter().any(is_shield) {
                let rule = format!("is an origin of site {}: remove it there", site.name);
                found.push(place.breaks(name, rule).with(&at.key("site").index(index)));
            }
        }
    }
}
