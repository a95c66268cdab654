//! Checks of `[shield]` that types cannot express.

use crate::checks::{check_path, check_range, check_timeout, check_unique};
use crate::edge::Edge;
use crate::edge::shield::{Shield, check_peer_url};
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
        self.check_listing(edge, at, errors);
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
            if edge
                .origin
                .iter()
                .any(|origin| origin.name == *name && origin.buffer_uploads == Some(true))
            {
                let rule = "has buffer_uploads, which is for origins: set it there on every edge";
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
            if edge
                .origin
                .iter()
                .any(|origin| origin.name == *name && origin.retry.wait_for_restart.is_some())
            {
                let rule = "has retry.wait_for_restart, which is for origins: a shield is skipped";
                errors.push(entry.invalid(name, rule).with(&at.key("origin")));
            }
            if edge
                .origin
                .iter()
                .any(|origin| origin.name == *name && origin.retry.idempotency_keys)
            {
                let rule =
                    "has retry.idempotency_keys, which is for origins: set it there on every edge";
                errors.push(entry.invalid(name, rule).with(&at.key("origin")));
            }
            self.check_not_origin(edge, name, &entry, at, errors);
        }
    }

    /// Checks the keys with which the control plane lists this edge for others.
    fn check_listing(&self, edge: &Edge, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let here = at.key("shield");
        for (key, is_set) in [("region_cache", self.region_cache), ("announce", self.announce)] {
            if is_set && edge.control.is_none() {
                let rule = "needs [control]: edges learn of each other from the control plane";
                errors.push(here.key(key).invalid(&true, rule));
            }
        }
        if self.announce && !self.nodes.is_empty() {
            let rule = "cannot be combined with nodes: a shield has no shields of its own";
            errors.push(here.key("announce").invalid(&true, rule).with(&here.key("nodes")));
        }
        if let Some(timeout) = self.handover_timeout {
            let key = here.key("handover_timeout");
            check_range(&key, timeout, HumanDuration::secs(0), HumanDuration::secs(3_600), errors);
            if !self.is_listed() && !timeout.get().is_zero() {
                errors
                    .push(key.invalid(&timeout, "has no effect without region_cache or announce"));
            }
        }
        let key = here.key("peer_url");
        match &self.peer_url {
            Some(url) if self.is_listed() => {
                errors.extend(check_peer_url(url).err().map(|rule| key.invalid(url, rule)));
            }
            Some(url) => {
                errors.push(key.invalid(url, "has no effect without region_cache or announce"));
            }
            None if self.is_listed() => {
                let mut listen = edge.listen;
                listen.set_port(listen.port().max(1)); // port 0 is replaced when the edge starts
                let default = self.find_peer_url(listen, edge.admin_url.as_deref());
                if default.is_none_or(|url| check_peer_url(&url).is_err()) {
                    let rule = "is required: neither listen nor admin_url names a host at which \
                                other edges reach this one";
                    errors.push(key.error(rule).with(&at.key("listen")));
                }
            }
            None => {}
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
