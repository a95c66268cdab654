//! Checks of `[shield]` that types cannot express.

use std::num::NonZeroU32;

use crate::checks::{check_path, check_range, check_timeout, check_unique};
use crate::edge::Edge;
use crate::edge::shield::Shield;
use crate::origin_url::OriginRef;
use crate::units::{HumanDuration, NodeName};
use crate::violation::{KeyPath, Violation};

/// Max number of shields: each fetch hashes all their names.
const MAX_NODES: usize = 64;

impl Shield {
    pub(super) fn check(&self, edge: &Edge, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let here = at.key("shield");
        check_path(&here.key("secret_file"), &self.secret_file, errors);
        let max = HumanDuration::secs(10); // a longer wait costs more than an origin fetch
        check_range(&here.key("catch_up"), self.catch_up, HumanDuration::millis(0), max, errors);
        check_timeout(
            &here.key("probe_timeout"),
            self.probe_timeout,
            HumanDuration::secs(3_600),
            errors,
        );
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        check_range(
            &here.key("max_cursors"),
            self.max_cursors,
            count(16),
            count(10_000_000),
            errors,
        );
        let nodes = here.key("nodes");
        check_unique(&nodes, None, self.nodes.iter().map(NodeName::as_str), errors);
        if self.nodes.len() > MAX_NODES {
            let rule = format!("must name at most {MAX_NODES} edges");
            errors.push(nodes.invalid(&self.nodes, rule));
        }
        for (index, name) in self.nodes.iter().enumerate() {
            let entry = nodes.index(index);
            if *name == edge.name {
                let rule = "is this edge itself: it cannot be its own shield";
                errors.push(entry.invalid(name, rule).with(&at.key("name")));
            }
            if !edge.origin.iter().any(|origin| origin.name == *name) {
                let rule = format!("names no [[origin]]: add one with name = \"{name}\"");
                errors.push(entry.invalid(name, rule).with(&at.key("origin")));
            }
            if edge.origin.iter().any(|origin| origin.name == *name && origin.tls.is_some()) {
                let rule = "has [origin.tls], which is for origins: edges use [identity] for TLS";
                errors.push(entry.invalid(name, rule).with(&at.key("origin")));
            }
            if edge.origin.iter().any(|origin| origin.name == *name && origin.h2c) {
                let rule = "has h2c, which is for origins: edges use HTTP/1.1 between each other";
                errors.push(entry.invalid(name, rule).with(&at.key("origin")));
            }
            if edge.origin.iter().any(|origin| origin.name == *name && origin.url.is_some()) {
                let rule = "has url, which is for origins: the address of an edge is in [peers]";
                errors.push(entry.invalid(name, rule).with(&at.key("origin")));
            }
            if edge.origin.iter().any(|origin| origin.name == *name && origin.s3.is_some()) {
                let rule = "has [origin.s3], which is for origins: a shield signs with its own key";
                errors.push(entry.invalid(name, rule).with(&at.key("origin")));
            }
            self.check_not_origin(edge, name, &entry, at, errors);
        }
    }

    /// Checks that the shield `name` is not also an origin of a site: the two are contacted
    /// differently.
    fn check_not_origin(
        &self,
        edge: &Edge,
        name: &NodeName,
        entry: &KeyPath<'_>,
        at: &KeyPath<'_>,
        errors: &mut Vec<Violation>,
    ) {
        for (index, site) in edge.site.iter().enumerate() {
            let is_shield = |origin: &&OriginRef| {
                origin.as_str() == name.as_str() && site.find_url(origin).is_none()
            };
            if site.ordered_origins().iter().any(is_shield) {
                let rule = format!("is an origin of site {}: remove it there", site.name);
                errors.push(entry.invalid(name, rule).with(&at.key("site").index(index)));
            }
        }
    }
}
