//! Checks of an origin's configuration that types cannot express.

use std::num::NonZeroU32;
use std::path::Path;

use crate::checks::{
    check_admin_port, check_listener_auth, check_path, check_range, check_timeout, check_tokens,
    reject_site_tokens,
};
use crate::load::parse_role;
use crate::origin::{Content, Limits, Orders, Origin, Releases, Rule};
use crate::reload;
use crate::role::{Role, resolve};
use crate::units::{ByteSize, HumanDuration};
use crate::violation::{KeyPath, Violation, Violations};

impl Role for Origin {
    const NAME: &'static str = "origin";
    const RELOADABLE: &'static [&'static str] = reload::ORIGIN;

    fn parse(text: &str, path: &Path) -> Result<Self, Violations> {
        parse_role(text, path)
    }

    fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        check_admin_port(at, self.listen, self.admin, errors);
        check_listener_auth(at, "admin", self.admin, &self.token, errors);
        check_tokens(at, &self.token, errors);
        reject_site_tokens(at, &self.token, errors);
        self.content.check(&at.key("content"), errors);
        for (index, rule) in self.rule.iter().enumerate() {
            rule.check(&at.key("rule").index(index), errors);
        }
        self.orders.check(&at.key("orders"), errors);
        self.releases.check(&at.key("releases"), errors);
        if self.releases.folder.is_some() && self.token.is_empty() {
            let rule = "needs a [[token]] with the scope \"publish\": without one, publishing is impossible";
            errors.push(at.key("releases").error(rule).with(&at.key("token")));
        }
        if let Some(identity) = &self.identity {
            identity.check(&at.key("identity"), errors);
        }
        self.limits.check(&at.key("limits"), errors);
        self.telemetry.check(&at.key("telemetry"), errors);
    }

    fn resolve(&mut self, dir: &Path) {
        for token in &mut self.token {
            resolve(&mut token.file, dir);
        }
        self.telemetry.resolve(dir);
        let content = &mut self.content;
        let storage = [&mut self.orders.file, &mut self.releases.folder];
        content.folder = content.folder.take().map(|folder| dir.join(folder));
        for path in storage.into_iter().chain([&mut content.trace]).flatten() {
            resolve(path, dir);
        }
        if let Some(identity) = &mut self.identity {
            identity.resolve(dir);
        }
    }
}

impl Content {
    fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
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
            errors.push(at.error(rule));
        }
        for (key, named) in [("folder", &self.folder), ("trace", &self.trace)] {
            if let Some(named) = named {
                check_path(&at.key(key), named, errors);
            }
        }
        if let Some(size) = self.default_size {
            if self.trace.is_none() {
                let rule = "requires content.trace";
                errors.push(at.key("default_size").invalid(&size, rule).with(&at.key("trace")));
            }
            let max = ByteSize::gib(1); // generated on request; larger ones belong in the trace
            check_range(&at.key("default_size"), size, ByteSize::bytes(0), max, errors);
        }
    }
}

impl Rule {
    fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        if self.cache_control.is_none() && self.surrogate_key.is_none() {
            let rule = "sets nothing: give it cache_control, surrogate_key or both";
            let violation = at.error(rule).with(&at.key("cache_control"));
            errors.push(violation.with(&at.key("surrogate_key")));
        }
        let headers =
            [("cache_control", &self.cache_control), ("surrogate_key", &self.surrogate_key)];
        for (key, value) in headers {
            let Some(value) = value else { continue };
            // RFC 9110 §5.5: no control characters, and no leading or trailing whitespace.
            let visible = value.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic());
            if value.is_empty() || !visible || value.trim() != value {
                let rule = "must be visible ASCII characters, with spaces only between them";
                errors.push(at.key(key).invalid(value, rule));
            }
        }
    }
}

impl Orders {
    fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        let zero = HumanDuration::secs(0);
        let one = NonZeroU32::MIN;
        if let Some(file) = &self.file {
            check_path(&at.key("file"), file, errors);
        }
        check_range(&at.key("max_keys"), self.max_keys, one, count(100_000_000), errors);
        check_range(&at.key("max_orders"), self.max_orders, one, count(100_000_000), errors);
        check_range(&at.key("work"), self.work, zero, HumanDuration::secs(3_600), errors);
    }
}

impl Releases {
    fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        if let Some(dir) = &self.folder {
            check_path(&at.key("folder"), dir, errors);
        }
        // With only one, open pages would lose their assets at the next release.
        check_range(&at.key("keep"), self.keep, count(2), count(1_000), errors);
        check_range(&at.key("max_files"), self.max_files, count(1), count(1_000_000), errors);
        let one = ByteSize::kib(1);
        let tib = ByteSize::tib(1);
        check_range(&at.key("max_file"), self.max_file, one, tib, errors);
        check_range(&at.key("max_manifest"), self.max_manifest, one, ByteSize::gib(1), errors);
    }
}

impl Limits {
    fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        let one = NonZeroU32::MIN;
        let key = |name: &str| at.key(name);
        check_range(&key("max_connections"), self.max_connections, one, count(1_000_000), errors);
        let min = ByteSize::kib(8);
        let max = ByteSize::mib(1); // same as for an edge
        check_range(&key("max_header_size"), self.max_header_size, min, max, errors);
        check_timeout(
            &key("header_timeout"),
            self.header_timeout,
            HumanDuration::secs(300),
            errors,
        );
        check_timeout(&key("idle_timeout"), self.idle_timeout, HumanDuration::secs(3_600), errors);
        check_timeout(&key("send_timeout"), self.send_timeout, HumanDuration::secs(3_600), errors);
        let min = ByteSize::kib(1);
        let max = ByteSize::mib(1);
        check_range(&key("body_size"), self.body_size, min, max, errors);
        let max = count(10_000_000); // at some 100 bytes each, a gigabyte
        check_range(&key("max_hashed_files"), self.max_hashed_files, one, max, errors);
        check_range(&key("max_held"), self.max_held, one, count(1_000_000), errors);
        let max = HumanDuration::secs(3_600);
        check_range(
            &key("drain_timeout"),
            self.drain_timeout,
            HumanDuration::millis(0),
            max,
            errors,
        );
    }
}
