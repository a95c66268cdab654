//! Checks of an origin's configuration that types cannot express.

use std::num::NonZeroU32;
use std::path::Path;

use crate::limits::{
    guarded, listeners_differ, path, refuse_site_tokens, time_limit, tokens, within,
};
use crate::load::parse_role;
use crate::origin::{Content, Limits, Orders, Origin, Releases, Rule};
use crate::reload;
use crate::role::{Role, resolve};
use crate::units::{ByteSize, HumanDuration};
use crate::violation::{KeyPath, Violation, Violations};

/// One year: a later repetition is a new order.
const MAX_EXPIRY: HumanDuration = HumanDuration::secs(365 * 86_400);

impl Role for Origin {
    const NAME: &'static str = "origin";
    const LIVE: &'static [&'static str] = reload::ORIGIN;

    fn parse(text: &str, path: &Path) -> Result<Self, Violations> {
        parse_role(text, path)
    }

    fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        listeners_differ(at, self.listen, self.admin, found);
        guarded(at, "admin", self.admin, &self.token, found);
        tokens(at, &self.token, found);
        refuse_site_tokens(at, &self.token, found);
        self.content.check(&at.key("content"), found);
        for (index, rule) in self.rule.iter().enumerate() {
            rule.check(&at.key("rule").index(index), found);
        }
        self.orders.check(&at.key("orders"), found);
        self.releases.check(&at.key("releases"), found);
        if self.releases.folder.is_some() && self.token.is_empty() {
            let rule = "needs a [[token]] with the scope \"publish\": without one, publishing is impossible";
            found.push(at.key("releases").lacks(rule).with(&at.key("token")));
        }
        if let Some(identity) = &self.identity {
            identity.check(&at.key("identity"), found);
        }
        self.limits.check(&at.key("limits"), found);
        self.telemetry.check(&at.key("telemetry"), found);
    }

    fn resolve(&mut self, folder: &Path) {
        for token in &mut self.token {
            resolve(&mut token.file, folder);
        }
        self.telemetry.resolve(folder);
        let content = &mut self.content;
        let kept = [&mut self.orders.file, &mut self.releases.folder];
        let paths = [&mut content.folder, &mut content.trace].into_iter().chain(kept);
        for path in paths.flatten() {
            resolve(path, folder);
        }
        if let Some(identity) = &mut self.identity {
            identity.resolve(folder);
        }
    }
}

impl Content {
    fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let sources = [
            ("folder", self.folder.is_some()),
            ("trace", self.trace.is_some()),
            ("sample", self.sample),
        ];
        let named: Vec<&str> =
            sources.iter().filter(|(_, set)| *set).map(|(key, _)| *key).collect();
        if named.len() != 1 {
            let reported = if named.is_empty() { "none".to_owned() } else { named.join(" and ") };
            let rule = format!("must have exactly one of folder, trace and sample, not {reported}");
            found.push(at.lacks(rule));
        }
        for (key, named) in [("folder", &self.folder), ("trace", &self.trace)] {
            if let Some(named) = named {
                path(&at.key(key), named, found);
            }
        }
        if let Some(size) = self.default_size {
            if self.trace.is_none() {
                let rule = "requires content.trace";
                found.push(at.key("default_size").breaks(&size, rule).with(&at.key("trace")));
            }
            let max = ByteSize::gib(1); // generated on request; larger ones belong in the trace
            within(&at.key("default_size"), size, ByteSize::bytes(0), max, found);
        }
    }
}

impl Rule {
    fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        if self.cache_control.is_none() && self.surrogate_key.is_none() {
            let rule = "sets nothing: give it cache_control, surrogate_key or both";
            let violation = at.lacks(rule).with(&at.key("cache_control"));
            found.push(violation.with(&at.key("surrogate_key")));
        }
        let fields =
            [("cache_control", &self.cache_control), ("surrogate_key", &self.surrogate_key)];
        for (key, value) in fields {
            let Some(value) = value else { continue };
            // RFC 9110 §5.5: no control characters, nothing at the ends that would be stripped.
            let visible = value.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic());
            if value.is_empty() || !visible || value.trim() != value {
                let rule = "must be visible ASCII characters, with spaces only between them";
                found.push(at.key(key).breaks(value, rule));
            }
        }
    }
}

impl Orders {
    fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        let (none, one) = (HumanDuration::secs(0), NonZeroU32::MIN);
        if let Some(file) = &self.file {
            path(&at.key("file"), file, found);
        }
        time_limit(&at.key("max_wait"), self.max_wait, HumanDuration::secs(3_600), found);
        time_limit(&at.key("key_expiry"), self.key_expiry, MAX_EXPIRY, found);
        within(&at.key("max_keys"), self.max_keys, one, count(100_000_000), found);
        within(&at.key("max_orders"), self.max_orders, one, count(100_000_000), found);
        within(&at.key("work"), self.work, none, HumanDuration::secs(3_600), found);
    }
}

impl Releases {
    fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        if let Some(folder) = &self.folder {
            path(&at.key("folder"), folder, found);
        }
        // With only one, open pages would lose their assets at the next release.
        within(&at.key("keep"), self.keep, count(2), count(1_000), found);
        within(&at.key("max_files"), self.max_files, count(1), count(1_000_000), found);
        let (one, tib) = (ByteSize::kib(1), ByteSize::tib(1));
        within(&at.key("max_file"), self.max_file, one, tib, found);
        within(&at.key("max_manifest"), self.max_manifest, one, ByteSize::gib(1), found);
        let min = ByteSize::mib(4); // what `meridian publish` sends in one request
        within(&at.key("max_piece"), self.max_piece, min, ByteSize::gib(1), found);
        within(&at.key("max_uploads"), self.max_uploads, count(1), count(1_000), found);
    }
}

impl Limits {
    fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        let one = NonZeroU32::MIN;
        let key = |name: &str| at.key(name);
        within(&key("max_connections"), self.max_connections, one, count(1_000_000), found);
        let (min, max) = (ByteSize::kib(8), ByteSize::mib(1)); // same as for an edge
        within(&key("max_header_size"), self.max_header_size, min, max, found);
        time_limit(&key("header_timeout"), self.header_timeout, HumanDuration::secs(300), found);
        time_limit(&key("idle_timeout"), self.idle_timeout, HumanDuration::secs(3_600), found);
        time_limit(&key("send_timeout"), self.send_timeout, HumanDuration::secs(3_600), found);
        within(&key("max_streams"), self.max_streams, one, count(10_000), found);
        let (min, max) = (ByteSize::kib(1), ByteSize::mib(1));
        within(&key("body_size"), self.body_size, min, max, found);
        // RFC 9110 §17.15: many small ranges cost more than the whole.
        within(&key("max_ranges"), self.max_ranges, one, count(1_000), found);
        let max = count(10_000_000); // at some 100 bytes each, a gigabyte
        within(&key("max_counted_paths"), self.max_counted_paths, one, max, found);
        within(&key("max_counted_edges"), self.max_counted_edges, one, count(10_000), found);
        within(&key("max_hashed_files"), self.max_hashed_files, one, max, found);
        // Each request is compared with each of them.
        within(&key("max_faults"), self.max_faults, one, count(1_000), found);
        within(&key("max_held"), self.max_held, one, count(1_000_000), found);
        let max = HumanDuration::secs(3_600);
        within(&key("drain_timeout"), self.drain_timeout, HumanDuration::millis(0), max, found);
    }
}
