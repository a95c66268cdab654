//! Checks of a control replica and a front door that types cannot express.

use std::num::{NonZeroU16, NonZeroU32};
use std::path::Path;

use crate::checks::{
    check_admin_port, check_listener, check_path, check_peer, check_proxy_protocol, check_range,
    check_read_token, check_replicas, check_timeout, check_tokens, check_unique,
    reject_site_tokens,
};
use crate::control::consistency::Engine;
use crate::control::etcd::CpEngine;
use crate::control::{Control, Front, Health, Journal, Limits, Prefix, Stream};
use crate::load::parse_role;
use crate::reload;
use crate::role::{Role, resolve};
use crate::tls;
use crate::units::{ByteSize, HumanDuration, NodeName};
use crate::violation::{KeyPath, Violation, Violations};

/// More replicas add delay to every change, but hardly any safety.
const MAX_REPLICAS: usize = 9;

impl Role for Control {
    const NAME: &'static str = "control";
    const RELOADABLE: &'static [&'static str] = reload::CONTROL;

    fn parse(text: &str, path: &Path) -> Result<Self, Violations> {
        parse_role(text, path)
    }

    fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        check_tokens(at, &self.token, errors);
        check_read_token(at, self.require_read_token, &self.token, errors);
        if self.require_read_token
            && self.replicas.len() > 1
            && self.identity.is_none()
            && self.cp.engine != CpEngine::Raft
        {
            let rule = "needs [identity] with this engine: replicas read from each other";
            errors.push(at.key("require_read_token").invalid(&true, rule));
        }
        check_path(&at.key("data"), &self.data, errors);
        self.check_replicas(at, errors);
        check_prefixes(at, &self.prefix, errors);
        self.steering.check(&at.key("steering"), errors);
        self.raft.check(&at.key("raft"), errors);
        self.ap.check(&at.key("ap"), errors);
        self.check_consistency(at, errors);
        self.etcd.check(self.cp.engine, &at.key("etcd"), errors);
        self.check_raft(at, errors);
        self.check_join(at, errors);
        self.health.check(&at.key("health"), errors);
        self.journal.check(&at.key("journal"), errors);
        self.stream.check(&at.key("stream"), errors);
        self.seeds.check(&at.key("seeds"), errors);
        if let Some(identity) = &self.identity {
            identity.check(&at.key("identity"), errors);
        }
        self.limits.check(&at.key("limits"), errors);
        if let Some(file) = &self.encryption_key_file {
            let here = at.key("encryption_key_file");
            check_path(&here, file, errors);
            if self.acme.as_ref().is_some_and(|acme| acme.encryption_key_file != *file) {
                let rule = "must equal acme.encryption_key_file or be omitted: all nodes share one key file";
                errors.push(
                    here.invalid(file, rule).with(&at.key("acme").key("encryption_key_file")),
                );
            }
        }
        if let Some(acme) = &self.acme {
            acme.check(self.consistency, at, errors);
        }
        self.telemetry.check(&at.key("telemetry"), errors);
    }

    fn resolve(&mut self, dir: &Path) {
        for token in &mut self.token {
            resolve(&mut token.file, dir);
        }
        resolve(&mut self.data, dir);
        if let Some(join) = &mut self.join {
            resolve(&mut join.directory, dir);
        }
        if let Some(file) = &mut self.encryption_key_file {
            resolve(file, dir);
        }
        if let Some(acme) = &mut self.acme {
            acme.resolve(dir);
        }
        self.steering.resolve(dir);
        self.telemetry.resolve(dir);
        if let Some(identity) = &mut self.identity {
            identity.resolve(dir);
        }
        if let Some(secret) = &mut self.raft.secret {
            resolve(secret, dir);
        }
        if let Some(password) = &mut self.etcd.password {
            resolve(password, dir);
        }
    }
}

impl Control {
    /// Checks that AP is used only with the Raft engine, and that `ap.quorum_timeout` is below
    /// `limits.call_timeout`.
    fn check_consistency(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        if self.consistency.uses(Engine::Ap) && self.cp.engine != CpEngine::Raft {
            let rule = "must be \"raft\" if a class of [consistency] is \"ap\": the etcd engine \
                        does not support that mode";
            let engine = at.key("cp").key("engine");
            errors.push(engine.invalid(&"etcd", rule).with(&at.key("consistency")));
        }
        let call_timeout = self.limits.call_timeout;
        if self.ap.quorum_timeout >= call_timeout {
            let rule = format!("must be below limits.call_timeout = \"{call_timeout}\"");
            let ap = at.key("ap").key("quorum_timeout");
            let violation = ap.invalid(&self.ap.quorum_timeout, rule);
            errors.push(violation.with(&at.key("limits").key("call_timeout")));
        }
    }

    fn check_join(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let Some(join) = &self.join else { return };
        check_path(&at.key("join").key("directory"), &join.directory, errors);
        let is_raft = self.cp.engine == CpEngine::Raft && self.consistency.config == Engine::Cp;
        let is_listed = !self.replicas.is_empty() && self.peers.contains_key(&self.name);
        let rules = [
            (is_raft, "needs the Raft engine, and consistency.config = \"cp\""),
            (self.raft.secret.is_some(), "needs raft.secret"),
            (
                self.identity.as_ref().is_some_and(|identity| identity.strict),
                "needs identity.strict = true",
            ),
            (is_listed, "needs this replica in replicas and in [peers]"),
        ];
        let violated = rules.into_iter().filter(|(is_met, _)| !is_met);
        errors.extend(violated.map(|(_, rule)| at.key("join").error(rule)));
    }

    /// Checks `[raft]` and `[etcd]` against other tables.
    fn check_raft(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let raft = at.key("raft");
        let call_timeout = self.limits.call_timeout;
        if self.raft.quorum_timeout >= call_timeout {
            let rule = format!("must be below limits.call_timeout = \"{call_timeout}\"");
            let violation = raft.key("quorum_timeout").invalid(&self.raft.quorum_timeout, rule);
            errors.push(violation.with(&at.key("limits").key("call_timeout")));
        }
        if self.etcd.quorum_timeout >= call_timeout {
            let rule = format!("must be below limits.call_timeout = \"{call_timeout}\"");
            let etcd = at.key("etcd").key("quorum_timeout");
            let violation = etcd.invalid(&self.etcd.quorum_timeout, rule);
            errors.push(violation.with(&at.key("limits").key("call_timeout")));
        }
        let uses_raft = self.cp.engine == CpEngine::Raft && self.replicas.len() > 1;
        if uses_raft && self.raft.secret.is_none() {
            let rule = "is required with several replicas: anyone could otherwise act as one";
            errors.push(raft.key("secret").error(rule).with(&at.key("replicas")));
        }
    }

    fn check_replicas(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let here = at.key("replicas");
        check_unique(&here, None, self.replicas.iter().map(NodeName::as_str), errors);
        if !self.replicas.is_empty() && !self.replicas.contains(&self.name) {
            let rule = format!("must include this replica, {}", self.name);
            errors.push(here.invalid(&self.replicas, rule).with(&at.key("name")));
        }
        if self.replicas.len() > MAX_REPLICAS {
            let rule = format!("must name at most {MAX_REPLICAS} replicas");
            errors.push(here.invalid(&self.replicas, rule));
        }
        for (index, name) in
            self.replicas.iter().enumerate().filter(|(_, name)| **name != self.name)
        {
            check_peer(at, &here.index(index), name, &self.peers, errors);
        }
    }
}

impl Health {
    fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let hour = HumanDuration::secs(3_600); // slower failover would be useless
        check_timeout(&at.key("heartbeat_timeout"), self.heartbeat_timeout, hour, errors);
        check_range(&at.key("lease"), self.lease, HumanDuration::millis(100), hour, errors);
        check_range(
            &at.key("edge_recovery"),
            self.edge_recovery,
            HumanDuration::millis(0),
            hour,
            errors,
        );
        let max = HumanDuration::secs(365 * 86_400); // the edge registry would only grow
        check_timeout(&at.key("edge_expiry"), self.edge_expiry, max, errors);
        if self.edge_expiry <= self.heartbeat_timeout {
            let rule =
                format!("must be above health.heartbeat_timeout = \"{}\"", self.heartbeat_timeout);
            let violation = at.key("edge_expiry").invalid(&self.edge_expiry, rule);
            errors.push(violation.with(&at.key("heartbeat_timeout")));
        }
    }
}

impl Journal {
    fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        let key = |name: &str| at.key(name);
        let one = NonZeroU32::MIN;
        check_range(&key("keep"), self.keep, one, count(10_000_000), errors); // gigabytes of disk
        let min = ByteSize::mib(1);
        let max = ByteSize::gib(16);
        check_range(&key("keep_size"), self.keep_size, min, max, errors);
        check_range(&key("max_folded"), self.max_folded, one, count(1_000_000), errors); // the selectors are kept in memory
        let max = HumanDuration::secs(365 * 86_400);
        check_timeout(&key("key_expiry"), self.key_expiry, max, errors);
        if let Some(delay) = self.repeat_after {
            check_timeout(&key("repeat_after"), delay, HumanDuration::secs(600), errors);
        }
        check_range(&key("max_keys"), self.max_keys, one, count(100_000_000), errors);
        check_range(&key("max_registers"), self.max_registers, one, count(100_000), errors);
        check_range(&key("site_revisions"), self.site_revisions, count(2), count(1_000), errors);
        // A value must fit into one frame of the change stream, together with its key.
        let min = ByteSize::kib(1);
        let max = ByteSize::mib(1);
        check_range(&key("register_size"), self.register_size, min, max, errors);
        check_range(
            &key("page_cache"),
            self.page_cache,
            ByteSize::mib(1),
            ByteSize::gib(4),
            errors,
        );
        check_range(&key("min_free"), self.min_free, ByteSize::bytes(0), ByteSize::tib(1), errors);
    }
}

impl Stream {
    fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        let key = |name: &str| at.key(name);
        let minute = HumanDuration::secs(60);
        check_timeout(&key("heartbeat"), self.heartbeat, minute, errors);
        check_range(
            &key("batch_delay"),
            self.batch_delay,
            HumanDuration::secs(0),
            HumanDuration::secs(1),
            errors,
        );
        check_range(&key("queue"), self.queue, NonZeroU32::MIN, count(1_024), errors);
        check_timeout(&key("send_timeout"), self.send_timeout, minute, errors);
        check_timeout(&key("max_wait"), self.max_wait, HumanDuration::secs(3_600), errors);
    }
}

impl Limits {
    fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let count = |n: u32| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        let one = NonZeroU32::MIN;
        let key = |name: &str| at.key(name);
        if let Some(limit) = self.max_connections {
            check_range(&key("max_connections"), limit, one, count(1_000_000), errors);
        }
        let min = ByteSize::kib(8);
        let max = ByteSize::mib(1); // same as for an edge
        check_range(&key("max_header_size"), self.max_header_size, min, max, errors);
        let max = NonZeroU16::new(4_096).unwrap_or(NonZeroU16::MAX);
        check_range(&key("max_headers"), self.max_headers, NonZeroU16::MIN, max, errors);
        check_range(&key("max_streams"), self.max_streams, one, count(65_536), errors);
        check_timeout(
            &key("header_timeout"),
            self.header_timeout,
            HumanDuration::secs(300),
            errors,
        );
        // An edge's registration must fit. Larger bodies are content, which belongs on an origin.
        let min = ByteSize::kib(4);
        let max = ByteSize::mib(64);
        check_range(&key("body_size"), self.body_size, min, max, errors);
        check_range(&key("max_edges"), self.max_edges, one, count(100_000), errors);
        check_timeout(&key("call_timeout"), self.call_timeout, HumanDuration::secs(300), errors);
        let max = HumanDuration::secs(3_600);
        check_range(
            &key("drain_timeout"),
            self.drain_timeout,
            HumanDuration::millis(0),
            max,
            errors,
        );
        if self.lame_duck > self.drain_timeout {
            let rule = format!("must be at most limits.drain_timeout = \"{}\"", self.drain_timeout);
            let violation = key("lame_duck").invalid(&self.lame_duck, rule);
            errors.push(violation.with(&key("drain_timeout")));
        }
    }
}

impl Role for Front {
    const NAME: &'static str = "front";
    const RELOADABLE: &'static [&'static str] = reload::FRONT;

    fn parse(text: &str, path: &Path) -> Result<Self, Violations> {
        parse_role(text, path)
    }

    fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        check_admin_port(at, self.listen, self.admin, errors);
        check_tokens(at, &self.token, errors);
        reject_site_tokens(at, &self.token, errors);
        check_read_token(at, self.require_read_token, &self.token, errors);
        check_proxy_protocol(at, self.proxy_protocol, &self.trusted_proxies, errors);
        if let Some(file) = &self.token_file {
            check_path(&at.key("token_file"), file, errors);
        }
        let mut listeners = vec![("listen", self.listen), ("admin", self.admin)];
        for (key, address) in [("site", self.site), ("site_alias", self.site_alias)] {
            let Some(address) = address else { continue };
            for (other, used) in &listeners {
                check_listener(at, key, address, other, *used, errors);
            }
            listeners.push((key, address));
        }
        if let (Some(alias), None) = (self.site_alias, self.site) {
            errors.push(at.key("site_alias").invalid(&alias, "needs site").with(&at.key("site")));
        }
        let tls = self.tls.as_ref();
        let has_encryption_key = self.encryption_key_file.is_some();
        tls::check(
            at,
            tls,
            &self.certificate,
            &listeners,
            "encryption_key_file",
            has_encryption_key,
            errors,
        );
        for (key, file) in
            [("encryption_key_file", &self.encryption_key_file), ("state", &self.state)]
        {
            if let Some(file) = file {
                check_path(&at.key(key), file, errors);
            }
        }
        check_range(&at.key("cores"), self.cores.get(), 1, 1_024, errors);
        for (key, timeout) in [
            ("site_timeout", self.site_timeout),
            ("probe_timeout", self.probe_timeout),
            ("resume_timeout", self.resume_timeout),
        ] {
            check_timeout(&at.key(key), timeout, HumanDuration::secs(3_600), errors);
        }
        self.memory.check(&at.key("memory"), errors);
        if let Some(secret_file) = &self.secret_file {
            check_path(&at.key("secret_file"), secret_file, errors);
        }
        check_replicas(at, &at.key("replicas"), &self.replicas, &self.peers, errors);
        check_prefixes(at, &self.prefix, errors);
        check_timeout(&at.key("poll"), self.poll, HumanDuration::secs(60), errors);
        self.steering.check(&at.key("steering"), errors);
        if let Some(dns) = &self.dns {
            dns.check(self.listen, &at.key("dns"), errors);
        }
        if let Some(identity) = &self.identity {
            identity.check(&at.key("identity"), errors);
        }
        self.limits.check(&at.key("limits"), errors);
        self.telemetry.check(&at.key("telemetry"), errors);
    }

    fn resolve(&mut self, dir: &Path) {
        self.steering.resolve(dir);
        self.telemetry.resolve(dir);
        if let Some(identity) = &mut self.identity {
            identity.resolve(dir);
        }
        tls::resolve_files(self.tls.as_mut(), &mut self.certificate, dir);
        let files = [
            &mut self.holder,
            &mut self.secret_file,
            &mut self.encryption_key_file,
            &mut self.state,
        ];
        for file in files.into_iter().chain([&mut self.token_file]).flatten() {
            resolve(file, dir);
        }
        for token in &mut self.token {
            resolve(&mut token.file, dir);
        }
    }
}

/// Checks `[[prefix]]`: unique networks with valid locations.
fn check_prefixes(root: &KeyPath<'_>, prefixes: &[Prefix], errors: &mut Vec<Violation>) {
    let at = root.key("prefix");
    check_unique(&at, Some("net"), prefixes.iter().map(|prefix| prefix.net.as_str()), errors);
    for (index, prefix) in prefixes.iter().enumerate() {
        prefix.check(&at.index(index), errors);
    }
}

impl Prefix {
    fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        if let Err(rule) = self.network() {
            errors.push(at.key("net").invalid(&self.net, rule));
        }
        if self.location().is_none() {
            let rule = "must be a place such as \"fra\", a country such as \"DE\", or \"lat,lon\"";
            errors.push(at.key("from").invalid(&self.from, rule));
        }
    }
}
